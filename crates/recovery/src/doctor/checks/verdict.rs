//! Sums up a diagnosis in one line, and chooses the finding to act on first.

use crate::health::{Finding, FindingKind, ObservedCluster, ObservedMember, Severity};
use crate::remedy::{check_silent_members, recover_cluster, renew_member_list};
use crate::share::{IS, share_with_verb};
use rekindle_protocol::assessment::Question;

/// Findings that come before a repair of the members, most important first. The repair would fail,
/// or an administrator must decide which data to keep.
const PREREQUISITES: [FindingKind; 22] = [
    FindingKind::UnfinishedRebuild,
    FindingKind::FilesGone,
    FindingKind::DataNotPersistent,
    FindingKind::Fenced,
    FindingKind::Unfinished,
    FindingKind::KnowsMore,
    FindingKind::Split,
    FindingKind::Diverged,
    FindingKind::WentBack,
    FindingKind::Corrupt,
    FindingKind::Foreign,
    FindingKind::OtherCluster,
    FindingKind::NotWritable,
    FindingKind::DiskFull,
    FindingKind::NewerData,
    FindingKind::NoCertificate,
    FindingKind::Expired,
    FindingKind::NotYetValid,
    FindingKind::FailsToStart,
    FindingKind::PeerBlocked,
    FindingKind::HostReset,
    FindingKind::Connection,
];

/// The conclusion of a diagnosis.
#[derive(Debug)]
pub(crate) struct Verdict {
    /// The state of the cluster, in one line.
    pub summary: String,
    /// The critical finding whose remedy comes first.
    pub cause: Option<Finding>,
}

/// Reaches the verdict on `findings`, which are sorted by severity. If members must be repaired,
/// all findings that report an outage get the same remedy. `is_only_member` says whether this
/// host's data proves that there is no other member. `unknown` is the first question without an answer.
pub(crate) fn conclude(
    findings: &mut [Finding],
    observed: &ObservedCluster,
    is_only_member: bool,
    unknown: Option<Question>,
) -> Verdict {
    avoid_replacement_beside_stale_entries(findings);

    let state = describe_cluster(observed, is_only_member);
    let is_noted =
        |it: &Finding| it.kind == FindingKind::UnfinishedRebuild && it.severity != Severity::Urgent;
    let find = |kind: &FindingKind| findings.iter().find(|it| it.kind == *kind && !is_noted(it));
    if let Some(finding) = PREREQUISITES.iter().find_map(find) {
        return Verdict::of(finding);
    }
    let lost = findings.iter().find_map(|finding| Some((describe_loss(finding)?, finding.clone())));
    let outage = findings.iter().find(|finding| is_outage(finding, observed));
    let (summary, cause) = match (lost, outage) {
        (Some((loss, finding)), _) => (format!("Critical: {loss}; {state}."), finding),
        (None, Some(finding)) => {
            let is_known = is_only_member || observed.members.iter().any(ObservedMember::is_listed);
            let doubt = if is_known { "" } else { "check --endpoints. If they are correct, " };
            let is_silent = observed.describe_silence().is_some();
            let repair = if is_silent { check_silent_members() } else { recover_cluster() };
            let cause = Finding { remedy: remedy![doubt, repair], ..finding.clone() };
            (format!("Critical: {state}."), cause)
        }
        (None, None) => return without_outage(findings, observed, &state, unknown),
    };
    for finding in findings {
        // An endpoint that is not in the member list probably belongs to a member that is down.
        if member_down(finding, observed).is_some_and(|member| !member.is_state_unknown())
            || is_outage(finding, observed)
        {
            finding.remedy = cause.remedy.clone();
        }
    }
    Verdict { summary, cause: Some(cause) }
}

/// The planner replaces no member while the member list has stale entries. A member without usable
/// data then needs the recovery that writes a new list, from a member that is available.
fn avoid_replacement_beside_stale_entries(findings: &mut [Finding]) {
    let stale = findings.iter().find(|finding| finding.remedy == renew_member_list());
    let Some(source) = stale.and_then(|finding| finding.subject.clone()) else { return };

    for finding in findings {
        let is_loss = describe_loss(finding).is_some();
        if is_loss {
            finding.remedy = remedy![
                "do not start etcd on this host. Check that etcd's disk is mounted. If it is, \
                 stale entries prevent a replacement: ",
                renew_member_list()
            ];
        }
        // A member that is down gets the same remedy.
        if is_loss || finding.kind == FindingKind::Down {
            finding.subject = Some(source.clone());
        }
    }
}

impl Verdict {
    fn of(finding: &Finding) -> Self {
        let member = finding.member.as_ref().map(|name| format!("{name}: ")).unwrap_or_default();
        Self {
            summary: format!("Critical: {member}{}", finding.what),
            cause: Some(finding.clone()),
        }
    }
}

fn without_outage(
    findings: &[Finding],
    observed: &ObservedCluster,
    state: &str,
    unknown: Option<Question>,
) -> Verdict {
    let unreached = findings.iter().find(|finding| finding.kind == FindingKind::Unreached);
    if let Some((finding, why)) = unreached.zip(rejection(observed)) {
        let remedy = remedy!["check --endpoints, --cacert, --cert, --key and --user"];
        return Verdict {
            summary: format!("Critical: the members could not be checked: {why}"),
            cause: Some(Finding { remedy, ..finding.clone() }),
        };
    }
    let find = |kind| findings.iter().find(|finding| finding.kind == kind);
    if let Some(alarm) = find(FindingKind::NoSpace) {
        // A learner cannot be defragmented, and would raise the alarm again.
        let cause = find(FindingKind::Learner).unwrap_or(alarm);
        return Verdict { cause: Some(cause.clone()), ..Verdict::of(alarm) };
    }
    let word = if observed.describe_unasked().is_some() { "Partly checked" } else { "Healthy" };
    let summary = match (findings, unknown) {
        ([worst, ..], _) if worst.severity == Severity::Urgent => return Verdict::of(worst),
        (_, Some(question)) => format!("Unknown whether {}; {state}.", question.statement()),
        ([], _) => format!("{word}: {state}. No problems were found from this host."),
        ([_], _) => format!("{word}, with 1 warning: {state}."),
        _ => format!("{word}, with {} warnings: {state}.", findings.len()),
    };
    Verdict { summary, cause: None }
}

/// What has happened to this host's member, if `finding` says that its data is unusable.
fn describe_loss(finding: &Finding) -> Option<&'static str> {
    match finding.kind {
        FindingKind::Damaged => Some("the data of this host's member is corrupt"),
        FindingKind::NoData => Some("this host's member has no data"),
        FindingKind::Removed => Some("this host's member was removed from the cluster"),
        _ => None,
    }
}

/// Whether `finding` reports members that may need a repair. A member that rejects this client is
/// running, and so is one of the silent members if the cluster's quorum needs it.
fn is_outage(finding: &Finding, observed: &ObservedCluster) -> bool {
    let voters = observed.members.iter().filter(|member| member.is_voter && member.is_listed());
    let silent_member_votes = observed.members.iter().any(ObservedMember::is_serving)
        && voters.clone().filter(|member| member.is_down()).count() * 2 >= voters.count();
    let may_be_down = |member: &ObservedMember| {
        member.is_down() && (!silent_member_votes || observed.proof(member).is_some())
    };
    match finding.kind {
        FindingKind::NoQuorum => true,
        FindingKind::Unreached => rejection(observed).is_none(),
        _ => member_down(finding, observed).is_some_and(may_be_down),
    }
}

/// The member that does not respond according to `finding`.
fn member_down<'a>(finding: &Finding, observed: &'a ObservedCluster) -> Option<&'a ObservedMember> {
    let label = finding.member.as_ref().filter(|_| finding.kind == FindingKind::Down)?;
    observed.members.iter().find(|member| member.label() == *label)
}

/// The error of an endpoint that rejects this client.
fn rejection(observed: &ObservedCluster) -> Option<&String> {
    let mut probes = observed.members.iter().flat_map(|member| &member.probes);
    probes.find(|probe| probe.is_rejected)?.read.as_ref().err()
}

/// The state of the quorum. Members that could not be asked never count as down.
fn describe_cluster(observed: &ObservedCluster, is_only_member: bool) -> String {
    let voters = observed.members.iter().filter(|member| member.is_voter && member.is_listed());
    let count = |test: fn(&ObservedMember) -> bool| voters.clone().filter(|it| test(it)).count();
    let total = voters.clone().count();
    let quorum = total / 2 + 1;
    let serving = count(ObservedMember::is_serving);
    let down = count(ObservedMember::is_down);
    let silence = observed.describe_silence().filter(|_| total > 0 || is_only_member);
    let unknown = observed.describe_unasked().map(|it| format!(", and {it}")).unwrap_or_default();
    let of_voters = |part, verb| share_with_verb(part, total, "voting member", verb);
    if serving > 0 {
        format!("{} available{unknown} (quorum: {quorum})", of_voters(serving, IS))
    } else if observed.members.iter().any(ObservedMember::is_serving) {
        format!("the cluster is available{unknown}")
    } else if let Some(silence) = silence {
        silence
    } else if total == 0 && is_only_member {
        "the cluster's only member is down".to_owned()
    } else if total == 0 || observed.may_serve_undetected() {
        "the members could not be checked from this host, so the state of the cluster is unknown"
            .to_owned()
    } else if total - down < quorum {
        let stopped = voters.filter(|it| it.is_down() && observed.proof(it).is_some()).count();
        let cause = if total - stopped < quorum {
            format!("{} down", of_voters(stopped, IS))
        } else {
            format!(
                "{} not respond, and the rest of the cluster has no leader",
                of_voters(down, ("does", "do"))
            )
        };
        format!("the quorum is lost, because {cause}{unknown}")
    } else {
        format!("no member that responds has a quorum. {} down{unknown}", of_voters(down, IS))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::health::{EndpointProbe, Proof};
    use crate::remedy::Action;

    /// A cluster in which no member responds: `?` could not be asked, `-` is down, and `z` is silent.
    fn cluster(signs: &str) -> ObservedCluster {
        let probe = |sign| EndpointProbe {
            proof: (sign == '-').then_some(Proof::Refused),
            ..EndpointProbe::failed(String::new(), String::new())
        };
        let member = |(number, sign): (usize, char)| ObservedMember {
            name: format!("m{number}"),
            peer_urls: vec![format!("https://10.0.0.{number}:2380")],
            is_voter: true,
            is_unchecked: sign == '?',
            probes: vec![probe(sign)],
            ..ObservedMember::default()
        };
        let members = signs.chars().enumerate().map(member).collect();
        ObservedCluster { members, ..ObservedCluster::default() }
    }

    #[test]
    fn a_member_that_could_not_be_asked_is_not_down() {
        for (signs, is_only_member, want) in [
            ("--?", false, "the quorum is lost, because 2 of 3 voting members are down, and m2"),
            ("-??", false, "1 of 3 voting members is down, and m1, m2 could not be queried"),
            ("-zz", false, "the state of the cluster is unknown, because m1, m2 do not answer"),
            ("--z", false, "the quorum is lost, because 2 of 3 voting members are down"),
            ("", false, "the state of the cluster is unknown"),
            ("", true, "the cluster's only member is down"),
        ] {
            let state = describe_cluster(&cluster(signs), is_only_member);
            assert!(state.contains(want), "{signs}: {state}");
        }
    }

    #[test]
    fn silent_members_need_no_recovery_if_the_quorum_includes_one_of_them() {
        for (signs, want) in [("zzz", Action::Check), ("z-z", Action::Recover)] {
            let mut observed = cluster(signs);
            observed.members[0].probes[0].read = Ok(std::time::Duration::ZERO);
            let down = Finding::new(FindingKind::Down, "", Action::Check);
            let mut findings = [Finding { member: Some("m1".to_owned()), ..down }];
            let cause = conclude(&mut findings, &observed, false, None).cause.unwrap();
            assert_eq!(Vec::from_iter(cause.remedy.actions()), [want]);
        }
    }

    #[test]
    fn an_outage_comes_after_its_prerequisites_and_before_other_findings() {
        for (other, want) in
            [(FindingKind::Stale, Action::Recover), (FindingKind::Fenced, Action::Check)]
        {
            let mut findings =
                [other, FindingKind::Unreached].map(|kind| Finding::new(kind, "", Action::Check));
            let cause = conclude(&mut findings, &cluster("---"), false, None).cause.unwrap();
            assert_eq!(Vec::from_iter(cause.remedy.actions()), [want]);
        }
    }
}
