//! Formats the result of a health check.

use crate::health::{
    DebouncedState, FindingKind, HashSource, Health, HealthHistory, ObservedCluster,
    ObservedMember, Severity, Verdict,
};
use crate::share::{IS, share, share_with_verb};
use rekindle_ops::runtime::report::Tone;
use rekindle_ops::runtime::text;
use rekindle_os::text::{escape_controls, escape_controls_in_lines};
use rekindle_protocol::health::{self as json, Finding, HealthReport, MemberHealth};

const COLUMNS: [&str; 10] = [
    "MEMBER",
    "ENDPOINT",
    "LATENCY",
    "VERSION",
    "ROLE",
    "TERM",
    "APPLIED",
    "LAG",
    "DB",
    "CERT EXPIRY",
];

/// Starts the line that names the members that could not be asked.
const NOT_CHECKED: &str = "not checked";
/// Stands for the verdict `healthy` if there are such members.
const PARTLY_CHECKED: &str = "partly checked";
/// Stands for the verdict `no quorum` if members that do not answer may have one.
const UNKNOWN: &str = "state unknown";

fn verdict_label(verdict: Verdict) -> &'static str {
    match verdict {
        Verdict::Healthy => "healthy",
        Verdict::Unknown => "unknown",
        Verdict::Degraded => "degraded",
        Verdict::NoQuorum => "no quorum",
        Verdict::Unreached => "unreached",
    }
}

/// The colours of the signs that mark critical findings and warnings.
pub(crate) fn finding_highlights() -> Vec<(String, Tone)> {
    vec![("!!".to_owned(), Tone::Bad), ("!".to_owned(), Tone::Warning)]
}

/// The colours of the status words in [`health_text`].
pub(crate) fn health_highlights(verdict: Verdict) -> Vec<(String, Tone)> {
    let tone = match verdict {
        Verdict::Healthy => Tone::Good,
        Verdict::Unknown | Verdict::Degraded => Tone::Warning,
        Verdict::NoQuorum | Verdict::Unreached => Tone::Bad,
    };
    let mut highlights = finding_highlights();
    highlights.push((verdict_label(verdict).to_owned(), tone));
    highlights.extend([NOT_CHECKED, PARTLY_CHECKED].map(|text| (text.to_owned(), Tone::Warning)));
    highlights.extend(["unreachable", UNKNOWN].map(|text| (text.to_owned(), Tone::Bad)));
    highlights
}

/// One line for each finding, after its `title`. Neighbours with the same remedy share one line for it. The remedy
/// that is `shown` already is left out.
pub(crate) fn findings_text(
    findings: &[Finding],
    title: impl Fn(&Finding) -> String,
    shown: Option<&str>,
) -> String {
    let mut out = String::new();
    for alike in findings.chunk_by(|one, next| one.remedy == next.remedy) {
        for finding in alike {
            let (sign, member) = (finding_sign(finding), member_prefix(finding));
            out += &format!("{sign} {}{member}{}\n", title(finding), finding_text(finding));
        }
        let remedy = alike.first().map(|it| &*it.remedy).filter(|remedy| shown != Some(remedy));
        out.extend(
            remedy.map(|remedy| format!("   what to do: {}\n", remedy.replace('\n', "\n   "))),
        );
    }
    out
}

/// The sign that starts a finding's line.
fn finding_sign(finding: &Finding) -> &'static str {
    if finding.severity == Severity::Urgent { "!!" } else { "! " }
}

/// `NAME: ` for a finding about one member, else empty.
pub(crate) fn member_prefix(finding: &Finding) -> String {
    finding
        .member
        .as_ref()
        .map(|member| format!("{}: ", escape_controls(member)))
        .unwrap_or_default()
}

/// A finding's description, escaped. Only a list of candidates has lines of its own.
fn finding_text(finding: &Finding) -> String {
    match finding.name {
        FindingKind::AmbiguousLatest => escape_controls_in_lines(&finding.what).into_owned(),
        _ => escape_controls(&finding.what).into_owned(),
    }
}

/// Which members could not be asked, then the members, findings and verdict of a check. `history`
/// adds which members count as failed. `unanswered` are the lines about the open questions.
pub(crate) fn health_text(
    observed: &ObservedCluster,
    health: &Health,
    findings: &[Finding],
    history: Option<&HealthHistory>,
    unanswered: &str,
) -> String {
    let Health { verdict, voters, serving, quorum, leader, .. } = health;
    let unasked = observed.describe_unasked();
    let is_partial = *verdict == Verdict::Healthy && unasked.is_some();
    let verdict = if is_partial { PARTLY_CHECKED } else { verdict_label(*verdict) };
    let rows: Vec<_> =
        observed.members.iter().map(|member| member_row(member, *leader, history)).collect();
    let lead = unasked.map(|unasked| format!("{NOT_CHECKED}: {}\n", escape_controls(&unasked)));
    let mut out = lead.unwrap_or_default() + &text::table(&COLUMNS, &rows);
    out += &findings_text(findings, |_| String::new(), None);
    out.extend(observed.unchecked_notes().map(|note| format!("note: {note}\n")));
    out += unanswered;
    out += &coverage_text(observed).unwrap_or_default();
    let unchecked =
        observed.members.iter().filter(|it| it.is_state_unknown() && it.is_voter).count();
    let available = share_with_verb(*serving, *voters, "voting member", IS);
    out += &match health.verdict {
        Verdict::Unreached => {
            "unreachable: cannot get the member list from any endpoint\n".to_owned()
        }
        Verdict::NoQuorum if observed.describe_silence().is_some() => format!(
            "{UNKNOWN}: the members that answer this host have no quorum. The other members may \
             still have one (quorum: {quorum})\n"
        ),
        _ if observed.split.is_some() => {
            format!("{verdict}: the endpoints belong to separate clusters\n")
        }
        _ if observed.is_behind_proxy() => format!(
            "{verdict}: only a gRPC proxy was asked, so \
         the members were not checked\n"
        ),
        _ if observed.has_only_learners() => format!("{verdict}: only a learner was checked\n"),
        _ if unchecked > 0 => format!(
            "{verdict}: {available} available, and {unchecked} could not be checked (quorum: {quorum})\n"
        ),
        // A member can respond without a quorum, so "0 available" would contradict the findings.
        Verdict::NoQuorum => {
            format!("{verdict}: {available} able to serve requests (quorum: {quorum})\n")
        }
        _ => format!("{verdict}: {available} available (quorum: {quorum})\n"),
    };
    out
}

fn hash_coverage(observed: &ObservedCluster) -> Option<json::HashCoverage> {
    let source = match observed.hash_source? {
        HashSource::Compaction => "compaction",
        HashSource::Scan => "scan",
    };
    let hashes =
        observed.members.iter().filter_map(|member| member.best_probe()?.hash.clone()?.ok());
    let revision = hashes.clone().next()?.revision;
    Some(json::HashCoverage { source: source.to_owned(), revision, members: hashes.count() })
}

/// States which revision a deep check hashed, and what that leaves out.
fn coverage_text(observed: &ObservedCluster) -> Option<String> {
    let json::HashCoverage { revision, members, .. } = hash_coverage(observed)?;
    let scope = match observed.hash_source? {
        HashSource::Compaction => {
            "during a compaction. Later writes and later corruption are not covered. To check \
             them, add --force-hash-scan, which blocks writes"
        }
        HashSource::Scan => "from a scan of all keys",
    };
    let members = share(members, observed.members.len(), "member");
    Some(format!("HashKV: {members} hashed at revision {revision}, {scope}\n"))
}

fn member_row(
    member: &ObservedMember,
    leader: Option<u64>,
    history: Option<&HealthHistory>,
) -> Vec<String> {
    let best = member.best_probe();
    let status = member.status();
    let or_dash = |text: Option<String>| text.unwrap_or_else(|| "-".to_owned());
    let latency = match best.map(|probe| &probe.read) {
        Some(Ok(duration)) => format!("{:.0} ms", duration.as_secs_f64() * 1000.0),
        _ if member.is_state_unknown() => "unknown".to_owned(),
        _ => "unavailable".to_owned(),
    };
    let failing = history.map(|history| history.streak(&member.label()));
    let latency = match failing.filter(|streak| streak.state == DebouncedState::Fails) {
        Some(_) => format!("{latency}, marked as failed"),
        None => latency,
    };
    let role = match (member.is_voter, member.id.is_some() && member.id == leader) {
        (false, _) if !member.is_listed() && !status.is_some_and(|status| status.is_learner) => "-",
        (false, _) => "learner",
        (true, true) => "leader",
        (true, false) => "follower",
    };
    vec![
        escape_controls(&member.label()).into_owned(),
        or_dash(best.map(|probe| probe.endpoint.clone())),
        latency,
        or_dash(status.map(|status| status.version.clone())),
        role.to_owned(),
        or_dash(status.map(|status| status.raft_term.to_string())),
        or_dash(status.map(|status| status.raft_applied_index.to_string())),
        or_dash(
            status.map(|status| {
                status.raft_index.saturating_sub(status.raft_applied_index).to_string()
            }),
        ),
        or_dash(status.map(|status| text::format_bytes(status.db_size))),
        or_dash(member.cert_expiry().map(|expires| expires.strftime("%Y-%m-%d").to_string())),
    ]
}

/// The result of a check as it is printed in JSON, without the optional parts.
pub(crate) fn health_json(
    observed: &ObservedCluster,
    health: &Health,
    findings: Vec<Finding>,
    history: Option<&HealthHistory>,
) -> HealthReport {
    HealthReport {
        verdict: verdict_label(health.verdict).to_owned(),
        cluster: observed.cluster.map(|id| format!("{id:x}")),
        voters: health.voters,
        serving: health.serving,
        quorum: health.quorum,
        leader: health.leader.map(|id| format!("{id:x}")),
        members: observed.members.iter().map(|member| member_json(member, history)).collect(),
        findings,
        hashed: hash_coverage(observed),
        ..HealthReport::default()
    }
}

fn member_json(member: &ObservedMember, history: Option<&HealthHistory>) -> MemberHealth {
    let best = member.best_probe();
    let status = member.status();
    MemberHealth {
        name: member.name.clone(),
        id: member.id.map(|id| format!("{id:x}")),
        endpoint: best.map(|probe| probe.endpoint.clone()),
        peer_urls: member.peer_urls.clone(),
        serves: member.is_serving(),
        unchecked: member.is_unchecked,
        votes: member.is_voter,
        read_seconds: best.and_then(|probe| Some(probe.read.as_ref().ok()?.as_secs_f64())),
        error: best
            .and_then(|probe| probe.status.as_ref().err().or(probe.read.as_ref().err()).cloned()),
        version: status.map(|status| status.version.clone()),
        term: status.map(|status| status.raft_term),
        revision: status.map(|status| status.header.revision),
        raft_index: status.map(|status| status.raft_index),
        applied_index: status.map(|status| status.raft_applied_index),
        db_size: status.map(|status| status.db_size),
        db_size_in_use: status.map(|status| status.db_size_in_use),
        db_size_quota: status.map(|status| status.db_size_quota),
        certificate_expires: member.cert_expiry(),
        clock_ahead_seconds: best.and_then(|probe| Some(probe.clock_skew?.as_secs_f64())),
        hash: best.and_then(|probe| Some(probe.hash.clone()?.ok()?.hash)),
        fails: history
            .map(|history| history.streak(&member.label()).state == DebouncedState::Fails),
        witness: None,
    }
}
