//! Turns the members' responses into findings and a verdict. Pure.

use super::alarms::Alarm;
use super::finding::Finding;
use super::member_list::find_conflicts;
use super::observe::{EndpointProbe, HashError, ObservedCluster, ObservedMember};
use super::split::Split;
use crate::remedy::{
    Action, Host, Remedy, check_silent_members, make_room_for_keys, recover_cluster, regain_quorum,
};
use crate::share::{IS, share_with_verb};
use jiff::{SignedDuration, Timestamp};
use rekindle_client::Status;
use rekindle_etcd::Version;
use rekindle_ops::access::topology::{V2_KEYS_REMEDY, V2_KEYS_WARNING};
use rekindle_protocol::health::{FindingKind, Severity};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

/// Maximum number of unapplied raft entries. etcd rejects writes above 5,000
/// (`maxGapBetweenApplyAndCommitIndex` in `server/etcdserver/v3_server.go`).
const APPLY_LAG_MAX: u64 = 5000;
/// Quota usage, in percent, that causes a warning. `QUOTA_CRITICAL_PERCENT` causes a critical finding.
const QUOTA_WARNING_PERCENT: u64 = 80;
const QUOTA_CRITICAL_PERCENT: u64 = 95;
/// etcd's quota without `--quota-backend-bytes`.
const DEFAULT_QUOTA_BYTES: u64 = 2 << 30;
/// Remaining certificate lifetime that causes a warning. `CERT_EXPIRY_CRITICAL` causes a critical finding.
const CERT_EXPIRY_WARNING: SignedDuration = SignedDuration::from_hours(28 * 24);
const CERT_EXPIRY_CRITICAL: SignedDuration = SignedDuration::from_hours(7 * 24);
/// Maximum clock difference. A member reports its time only in whole seconds.
const CLOCK_SKEW_MAX: SignedDuration = SignedDuration::from_secs(3);
/// A linearizable read that takes longer than this causes a warning.
const SLOW_READ_THRESHOLD: std::time::Duration = std::time::Duration::from_secs(1);

/// The overall health of a cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Verdict {
    /// All members that could be asked are available, and no finding is critical.
    Healthy,
    /// No finding is critical, but a question has no answer.
    Unknown,
    /// The cluster is available, but has a critical finding.
    Degraded,
    /// No member serves linearizable reads.
    NoQuorum,
    /// No endpoint has ever answered, so it is unknown whether a cluster exists.
    Unreached,
}

/// The result of a health check.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Health {
    /// The overall verdict.
    pub verdict: Verdict,
    /// Number of voting members.
    pub voters: usize,
    /// Number of voting members that serve linearizable reads.
    pub serving: usize,
    /// Number of voting members that form a quorum.
    pub quorum: usize,
    /// The leader's ID, if all members that report a leader agree.
    pub leader: Option<u64>,
    /// All findings, the most severe first.
    pub findings: Vec<Finding>,
}

/// Evaluates one observation of a cluster.
pub(crate) fn evaluate(observed: &ObservedCluster) -> Health {
    let voters: Vec<_> = observed.members.iter().filter(|member| member.is_voter).collect();
    let serving = voters.iter().filter(|member| member.is_serving()).count();
    let leaders: BTreeSet<_> = statuses(observed).map(|(_, status)| status.leader).collect();
    let known: Vec<_> = leaders.iter().copied().filter(|leader| *leader != 0).collect();
    let leader = match &*known {
        [leader] => Some(*leader),
        _ => None,
    };
    let mut judge = Evaluator { at: observed.at, findings: Vec::new() };
    judge.check_cluster(observed, serving, &known);
    observed
        .members
        .iter()
        .filter(|it| !it.is_unchecked)
        .for_each(|member| judge.check_member(member, observed));
    judge.check_alarms(observed);
    judge.compare_members(observed);
    let mut findings = judge.findings;
    findings.extend(find_conflicts(observed));
    findings.sort_by_key(|finding| finding.severity);
    let verdict = match (serving, findings.first().map(|finding| finding.severity)) {
        _ if observed.is_unreachable() => Verdict::Unreached,
        (0, _) if !observed.has_only_learners() => Verdict::NoQuorum,
        (_, Some(Severity::Urgent)) => Verdict::Degraded,
        _ => Verdict::Healthy,
    };
    let quorum = voters.len() / 2 + 1;
    Health { verdict, voters: voters.len(), serving, quorum, leader, findings }
}

fn statuses(observed: &ObservedCluster) -> impl Iterator<Item = (&ObservedMember, &Status)> {
    observed.members.iter().filter_map(|member| Some((member, member.status()?)))
}

/// The remedy for inconsistent members. Comparing them cannot show which is correct, because a
/// majority that was emptied agrees with itself.
pub(crate) fn inconsistency_remedy() -> Remedy {
    remedy![
        "do not replace any member yet. One of them may have the only complete copy of the \
         data.\n  1. Save a snapshot of each member to its own file. Example: ",
        Action::SaveMember,
        "\n  2. Verify the archive with ",
        Action::ArchiveVerify,
        "\n  3. Find the member whose data matches the backups. Compare each file with the archive. Example: ",
        Action::Diff
    ]
}

/// The finding about `split`. Each side may have writes that the others lack, so the user chooses.
pub(crate) fn split_finding(split: &Split) -> Finding {
    let sides = split.sides.iter().map(|side| {
        let name = Some(side.name.clone()).filter(|name| !name.is_empty());
        let facts = name.into_iter().chain(side.revision.map(|it| format!("revision {it}")));
        format!("{} ({})", side.endpoint, facts.collect::<Vec<_>>().join(", "))
    });
    let message = format!(
        "the cluster is split: separate clusters answer at {}. They may have been started from \
         copies of one data directory, or before they had their settings. Details: {}",
        sides.collect::<Vec<_>>().join(", "),
        split.evidence
    );
    let repair = if split.has_only_lone_members() {
        let rename = if split.sides.iter().any(|side| split.shares_name(side)) {
            "\n     Afterwards, stop etcd on each host, and give each member its own name and \
             peer URL"
        } else {
            ""
        };
        remedy![
            rename,
            "\n  3. Choose the member whose data you want to keep. Writes to the other members \
             will be lost\n  4. To form one cluster, run this command, with that member's name as \
             MEMBER: ",
            Action::RecoverSplit
        ]
    } else {
        remedy![
            "\n  3. Stop etcd in all clusters but the one to keep, and remove their endpoints \
             from all clients\n  4. If a stopped host must be a member, run ",
            Action::ReplaceSeparated.on(Host::OfMember),
            " there, with an endpoint of the cluster that you keep"
        ]
    };
    let remedy = remedy![
        "stop the clients, because each cluster keeps its own writes. Then:\n  1. Save each \
         cluster with ",
        Action::SaveSplit,
        "\n  2. Compare the snapshots, as in ",
        Action::DiffSplit,
        repair
    ];
    Finding::new(FindingKind::Split, message, remedy)
}

/// The finding about a cluster in which no voter serves, and `answering` voters tell their status.
fn no_quorum_finding(observed: &ObservedCluster, answering: usize) -> Finding {
    if let Some(message) = observed.describe_silence() {
        return Finding::new(FindingKind::NoQuorum, message, check_silent_members());
    }
    let voters = observed.members.iter().filter(|member| member.is_voter);
    let is_hidden = |it: &&ObservedMember| it.is_state_unknown() && observed.proof(it).is_none();
    let unchecked = voters.clone().filter(is_hidden).count();
    let voters = voters.count();
    let responding = share_with_verb(answering, voters, "voting member", ("responds", "respond"));
    let message = if answering > voters / 2 {
        format!("{responding}, but no member can serve a linearizable read")
    } else if answering + unchecked > voters / 2 {
        format!(
            "no member that this host can reach has a quorum. {} not reachable from here, so the \
             cluster may still have a quorum",
            share_with_verb(unchecked, voters, "voting member", IS)
        )
    } else {
        format!("the quorum is lost: only {responding}")
    };
    Finding::new(FindingKind::NoQuorum, message, regain_quorum())
}

/// The remedy for members that this client lacks the TLS files to ask.
const CREDENTIALS_REMEDY: &str = "set --cacert to etcd's CA. Set --cert and --key to a client \
 certificate that all members trust. You need read access to the files. You can also set them in \
 the configuration";

/// The remedy for a CORRUPT alarm that names `member`.
fn corruption_remedy(observed: &ObservedCluster, member: Option<u64>) -> Remedy {
    let has_left =
        |id| observed.cluster.is_some() && !observed.members.iter().any(|it| it.id == Some(id));
    match member {
        Some(id) if observed.corrupt_minority().contains(&id) => recover_cluster(),
        Some(id) if id != 0 && has_left(id) => remedy![
            "the alarm is for a member that has left the cluster. Clear the alarm with ",
            Action::AlarmDisarm,
            ". If the cluster was restored from that member's data, the data may be wrong: compare \
             it with a backup first"
        ],
        _ => inconsistency_remedy(),
    }
}

struct Evaluator {
    at: Timestamp,
    findings: Vec<Finding>,
}

impl Evaluator {
    fn add_finding(
        &mut self,
        kind: FindingKind,
        member: Option<&ObservedMember>,
        message: impl Into<String>,
        remedy: impl Into<Remedy>,
    ) {
        self.add(member, Finding::new(kind, message, remedy));
    }

    fn add(&mut self, member: Option<&ObservedMember>, finding: Finding) {
        self.findings.push(Finding { member: member.map(ObservedMember::label), ..finding });
    }

    fn check_cluster(&mut self, observed: &ObservedCluster, serving: usize, leaders: &[u64]) {
        let answering = statuses(observed).filter(|(member, _)| member.is_voter).count();
        if observed.is_unreachable() {
            let message = if observed.describe_silence().is_some() {
                "no endpoint is reachable. The cause may be wrong endpoints, a network fault, or \
                 stalled or stopped members"
            } else {
                "no endpoint is reachable: the endpoints are wrong, or no member is running"
            };
            let remedy = remedy![
                "check --endpoints, --cacert, --cert, --key and --user. If they are correct, run ",
                Action::EtcdStatus.on(Host::Each),
                " or ",
                Action::ListContainers.on(Host::Each),
                " on each host"
            ];
            return self.add_finding(FindingKind::Unreached, None, message, remedy);
        }
        self.check_member_list(observed);
        self.check_separation(observed);
        self.check_credentials(observed);
        if observed.members.iter().flat_map(|it| &it.probes).any(|probe| probe.has_v2_keys) {
            self.add_finding(FindingKind::V2Keys, None, V2_KEYS_WARNING, V2_KEYS_REMEDY);
        }
        if serving == 0 && !observed.has_only_learners() {
            self.findings.push(no_quorum_finding(observed, answering));
        }
        if answering > 0 && leaders.is_empty() {
            let remedy = "check the members' logs. If leader elections keep repeating, the disk or network \
                 is probably slow";
            self.add_finding(FindingKind::NoLeader, None, "the cluster has no leader", remedy);
        }
        if leaders.len() > 1 && observed.split.is_none() {
            let seen: Vec<_> = leaders.iter().map(|leader| format!("{leader:x}")).collect();
            let message = format!("members report different leaders: {}", seen.join(", "));
            let remedy = remedy![
                "run the check again, because an election takes a few seconds. If the result is \
                 the same, the members belong to different clusters: ",
                recover_cluster()
            ];
            self.add_finding(FindingKind::Leaders, None, message, remedy);
        }
    }

    fn check_member(&mut self, member: &ObservedMember, observed: &ObservedCluster) {
        let Some(best) = member.best_probe() else {
            let message = "the member was added but has not started, so it has no client URL";
            let remedy = remedy![
                "start the member with --initial-cluster-state=existing, or ",
                recover_cluster(),
                ". If the member is not wanted, remove it with ",
                Action::MemberRemove
            ];
            return self.add_finding(FindingKind::NotStarted, Some(member), message, remedy);
        };
        match (&best.status, &best.read) {
            (Err(why), Ok(_)) => {
                let message =
                    format!("the member serves reads, but its status request failed: {why}");
                let remedy = "add --user with the name and password of an etcd user that may read the \
                     status, or set both in the configuration";
                self.add_finding(FindingKind::Unasked, Some(member), message, remedy);
            }
            (Err(why), Err(_)) if observed.is_former_endpoint(member) => {
                let message = format!(
                    "no member of the cluster has this address, and the address does not respond ({why})"
                );
                let remedy = remedy![
                    "if the host is no longer used, remove its URL from the endpoints. To add the \
                     host as a member instead, run ",
                    Action::ReplaceOther.on(Host::OfMember),
                    " on that host"
                ];
                self.add_finding(FindingKind::Down, Some(member), message, remedy);
            }
            (Err(_), Err(why)) if member.is_listed() && best.lacks_credentials => {
                let message = format!("cannot query the member: {why}");
                let remedy = remedy![
                    "check the member's certificate and its trusted CA. If they are correct, ",
                    CREDENTIALS_REMEDY
                ];
                self.add_finding(FindingKind::Unasked, Some(member), message, remedy);
            }
            (Err(why), Err(_)) => {
                let message = if why.contains(&best.endpoint) {
                    format!("the member does not respond: {why}")
                } else {
                    format!("the member does not respond at {}: {why}", best.endpoint)
                };
                let remedy = remedy![
                    "run ",
                    Action::EtcdStatus.on(Host::OfMember),
                    ", or ",
                    Action::ListContainers.on(Host::OfMember),
                    " and ",
                    Action::ContainerLog.on(Host::OfMember),
                    ", on the member's host. If etcd crashed and its data is intact, restart it \
                     instead of replacing it"
                ];
                self.add_finding(FindingKind::Down, Some(member), message, remedy);
            }
            (Ok(status), Err(why)) if !status.is_learner => {
                let message =
                    format!("the member responds, but a linearizable read failed ({why})");
                let remedy = remedy![
                    "check the member's log, its disk and its network connection to its peers. If \
                     you find no cause, ",
                    recover_cluster()
                ];
                self.add_finding(FindingKind::NotServing, Some(member), message, remedy);
            }
            (Ok(_), Ok(took)) if *took > SLOW_READ_THRESHOLD => {
                let message = format!("a linearizable read took {:.1} s", took.as_secs_f64());
                let remedy = "check the metric etcd_disk_wal_fsync_duration_seconds and the network \
                     between the members";
                self.add_finding(FindingKind::Slow, Some(member), message, remedy);
            }
            _ => {}
        }
        if let Ok(status) = &best.status {
            self.check_status(member, status);
            self.check_quota(member, best, status);
        }
        self.check_cert_and_clock(member, best);
    }

    fn check_status(&mut self, member: &ObservedMember, status: &Status) {
        for complaint in status.errors.iter().filter(|it| Alarm::parse(it).is_none()) {
            let message = format!("the member reports \"{complaint}\"");
            self.add_finding(
                FindingKind::Complains,
                Some(member),
                message,
                "check etcd's log on the member's host",
            );
        }
        let lag = status.raft_index.saturating_sub(status.raft_applied_index);
        if lag > APPLY_LAG_MAX {
            let message = format!(
                "the member rejects writes, because {lag} raft entries are not applied yet"
            );
            let remedy = "check the member's disk and CPU load. A restart does not help";
            self.add_finding(FindingKind::Lags, Some(member), message, remedy);
        }
        if status.is_learner {
            let message =
                "the member is a learner, so it does not vote or count towards the quorum";
            let remedy = remedy!["run ", Action::MemberPromote, " when the learner has caught up"];
            self.add_finding(FindingKind::Learner, Some(member), message, remedy);
        }
    }

    fn check_quota(&mut self, member: &ObservedMember, probe: &EndpointProbe, status: &Status) {
        let quota = match probe.is_quota_unknown {
            // A larger database without an alarm shows that the quota was raised.
            true if status.db_size > DEFAULT_QUOTA_BYTES => return,
            true => DEFAULT_QUOTA_BYTES,
            false => status.db_size_quota,
        };
        let share = status.db_size.saturating_mul(100).checked_div(quota);
        let Some(share) = share.filter(|share| *share >= QUOTA_WARNING_PERCENT) else { return };
        let mut message = format!("the database uses {share}% of its quota");
        if probe.is_quota_unknown {
            message += ", assuming etcd's default of 2.1 GB because the member does not report it";
        }
        let is_critical = share >= QUOTA_CRITICAL_PERCENT && !probe.is_quota_unknown;
        let severity = if is_critical { Severity::Urgent } else { Severity::Warning };
        let remedy = if probe.is_full_of_live_keys() {
            make_room_for_keys()
        } else {
            remedy![
                "see how much of the database is used (etcdctl endpoint status). If much of it is \
                 unused, run ",
                Action::DefragmentAll,
                ". Otherwise, find the client that writes the \
                 most, or raise --quota-backend-bytes"
            ]
        };
        let finding = Finding::new(FindingKind::Quota, message, remedy);
        self.add(Some(member), Finding { severity, ..finding });
    }

    /// Warns of members that only this client's TLS files keep from being checked. They are
    /// running, so the cluster's own clients may have no problem.
    fn check_credentials(&mut self, observed: &ObservedCluster) {
        let unchecked = observed.members.iter().filter(|member| member.is_unchecked);
        let (names, errors): (Vec<_>, Vec<_>) =
            unchecked.filter_map(|it| Some((it.label(), it.credentials_error()?))).unzip();
        let Some(why) = errors.first() else { return };
        let message = format!("cannot query {}: {why}", names.join(", "));
        let finding = Finding::new(FindingKind::Unasked, message, CREDENTIALS_REMEDY);
        self.add(None, Finding { severity: Severity::Warning, ..finding });
    }

    fn check_separation(&mut self, observed: &ObservedCluster) {
        // The remembered members also show which side is the original.
        if observed.separated_peers.is_empty() {
            self.findings.extend(observed.split.as_ref().map(split_finding));
            return;
        }
        let listed = observed.members.iter().filter(|member| member.is_listed());
        let names: Vec<_> = listed.map(ObservedMember::label).collect();
        let message = format!(
            "the cluster is split: {} formed a separate cluster, for example after starting on an \
             empty data directory. The original cluster still serves at {}",
            names.join(", "),
            observed.separated_peers.join(", ")
        );
        let remedy = remedy![
            "stop etcd on the separated member, and run ",
            Action::ReplaceSeparated.on(Host::Each),
            " on its host. To keep that member's data, stop the original members instead"
        ];
        self.add_finding(FindingKind::Split, None, message, remedy);
    }

    /// Reports why there is no member list.
    fn check_member_list(&mut self, observed: &ObservedCluster) {
        let Some(why) = &observed.list_error else { return };
        if observed.is_behind_proxy() {
            let message = "the endpoint is a gRPC proxy that hides the members, so only the cluster \
                 as a whole was checked";
            let remedy = "set --endpoints to the members' client URLs to check each member";
            return self.add_finding(FindingKind::Proxy, None, message, remedy);
        }
        let (why, remedy) = if observed.has_only_learners() {
            let why = "the endpoint is a learner, which knows neither the members nor the quorum";
            (why, remedy!["add the client URL of a voting member to --endpoints"])
        } else {
            let remedy = remedy![
                "check --endpoints, and --user if authentication is enabled. Then run ",
                Action::EtcdStatus.on(Host::Each),
                " or ",
                Action::ListContainers.on(Host::Each),
                " on each host"
            ];
            (why.as_str(), remedy)
        };
        let message = format!("cannot get the member list: {why}");
        self.add_finding(FindingKind::Unlisted, None, message, remedy);
    }

    /// Reports each alarm once, although every member lists the alarms of the whole cluster.
    fn check_alarms(&mut self, observed: &ObservedCluster) {
        let mut probes = observed.members.iter().flat_map(|member| &member.probes);
        let is_full_of_live_keys = probes.any(EndpointProbe::is_full_of_live_keys);
        for Alarm { member, kind } in observed.alarms() {
            let whose = observed.members.iter().find(|it| member.is_some() && it.id == member);
            let (finding, remedy) = match kind {
                "NOSPACE" if is_full_of_live_keys => (FindingKind::NoSpace, make_room_for_keys()),
                "NOSPACE" => (
                    FindingKind::NoSpace,
                    remedy![
                        "run ",
                        Action::ClearNoSpace,
                        ". It discards old key versions and keeps the current values. etcd \
                         rejects writes until the alarm is cleared"
                    ],
                ),
                "CORRUPT" => (FindingKind::Corrupt, corruption_remedy(observed, member)),
                _ => (FindingKind::Complains, remedy!["check etcd's log on the member's host"]),
            };
            let cause =
                if kind == "NOSPACE" { ": the database has reached its size quota" } else { "" };
            self.add_finding(
                finding,
                whose,
                format!("etcd has raised the {kind} alarm{cause}"),
                remedy,
            );
        }
    }

    fn check_cert_and_clock(&mut self, member: &ObservedMember, seen: &EndpointProbe) {
        let remedy = || {
            remedy![
                "renew the certificate. With kubeadm, run ",
                Action::RenewCertificates.on(Host::OfMember),
                ". Otherwise, ask the certificate's issuer",
                rekindle_protocol::health::AFTER_RENEWAL
            ]
        };
        // A plain listener answers although the clients that use TLS fail.
        let outdated = member.probes.iter().find(|it| it.is_cert_outdated && seen.has_responded());
        if let Some(why) = outdated.and_then(|probe| probe.read.as_ref().err()) {
            self.add_finding(FindingKind::Certificate, Some(member), why, remedy());
        } else if let Some(expires) = member.cert_expiry() {
            let left = expires.duration_since(self.at);
            let severity = match left {
                left if left < CERT_EXPIRY_CRITICAL => Some(Severity::Urgent),
                left if left < CERT_EXPIRY_WARNING => Some(Severity::Warning),
                _ => None,
            };
            if let Some(severity) = severity {
                let word = if left.is_negative() { "expired" } else { "expires" };
                let message = format!("the member's certificate {word} at {expires}");
                let finding = Finding::new(FindingKind::Certificate, message, remedy());
                self.add(Some(member), Finding { severity, ..finding });
            }
        }
        if let Some(ahead) = seen.clock_skew.filter(|ahead| ahead.abs() > CLOCK_SKEW_MAX) {
            let word = if ahead.is_negative() { "behind" } else { "ahead of" };
            let message =
                format!("the member's clock is {:#} {word} this host's clock", ahead.abs());
            let remedy = remedy![
                "check time synchronisation on both hosts with ",
                Action::ShowClockSync.on(Host::OfMember),
                " or ",
                Action::ShowClock.on(Host::OfMember)
            ];
            self.add_finding(FindingKind::Clock, Some(member), message, remedy);
        }
    }

    /// Reports problems that only a comparison of members shows.
    fn compare_members(&mut self, observed: &ObservedCluster) {
        let newest = statuses(observed).map(|(_, status)| status.raft_applied_index).max();
        let newest = newest.unwrap_or_default();
        let versions: BTreeSet<_> = statuses(observed)
            .filter_map(|(_, status)| Version::parse(&status.version))
            .map(|version| (version.major, version.minor))
            .collect();
        if versions.len() > 1 {
            let shown: Vec<_> =
                versions.iter().map(|(major, minor)| format!("{major}.{minor}")).collect();
            let message = format!("members run different etcd versions: {}", shown.join(" and "));
            let remedy = "finish the upgrade. Mixed versions are supported only during an upgrade";
            self.add_finding(FindingKind::Versions, None, message, remedy);
        }
        for (member, status) in statuses(observed) {
            if observed.cluster.is_some_and(|cluster| cluster != status.header.cluster_id) {
                let message = format!(
                    "cluster ID mismatch: the member belongs to another cluster ({:x})",
                    status.header.cluster_id
                );
                let cause = if member.is_listed() {
                    "the member was started with the wrong data: "
                } else {
                    "this cluster does not list the member. If a recovery has left it out, stop its etcd. \
                     If this cluster is the wrong one, "
                };
                let remedy = remedy![cause, recover_cluster()];
                self.add_finding(FindingKind::Foreign, Some(member), message, remedy);
            } else if newest.saturating_sub(status.raft_applied_index) > APPLY_LAG_MAX {
                let behind = newest - status.raft_applied_index;
                let message =
                    format!("the member is {behind} raft entries behind the other members");
                let remedy = "check the member's disk and network. It catches up automatically if they are \
                     fast enough";
                self.add_finding(FindingKind::Behind, Some(member), message, remedy);
            }
        }
        if let Some(divergence) = &observed.divergence {
            self.add_finding(FindingKind::Diverged, None, divergence, inconsistency_remedy());
        }
        self.compare_hashes(observed);
    }

    fn add_unhashed(
        &mut self,
        member: &ObservedMember,
        severity: Severity,
        why: &str,
        remedy: impl Into<Remedy>,
    ) {
        let message = format!("the member's data was not compared, because {why}");
        let finding = Finding::new(FindingKind::Unhashed, message, remedy);
        self.add(Some(member), Finding { severity, ..finding });
    }

    fn compare_hashes(&mut self, observed: &ObservedCluster) {
        // Group by revision and compact revision, because the hash depends on both.
        let mut hashes = BTreeMap::<_, BTreeSet<_>>::new();
        for member in &observed.members {
            match member.best_probe().and_then(|seen| seen.hash.as_ref()) {
                Some(Ok(hash)) => {
                    let of = (hash.revision, hash.compact_revision);
                    hashes.entry(of).or_default().insert(hash.hash);
                }
                // A learner is still catching up.
                Some(Err(HashError::MissingRevision(_))) if !member.is_voter => {}
                Some(Err(HashError::MissingRevision(revision))) => {
                    let message = format!(
                        "the member does not have revision {revision}, but another member does. \
                         This member is far behind, or was restored from a different backup"
                    );
                    self.add_finding(
                        FindingKind::Hashes,
                        Some(member),
                        message,
                        inconsistency_remedy(),
                    );
                }
                Some(Err(HashError::Failed(why))) => {
                    let why = format!("its HashKV request failed: {why}");
                    self.add_unhashed(member, Severity::Warning, &why, "run the check again");
                }
                Some(Err(HashError::NeedsScan)) => {
                    let why = "no hash of a recent compaction is available, and a scan could \
                               block writes for 50 ms or more";
                    let remedy = remedy![
                        "run ",
                        Action::DeepCheck,
                        " to scan anyway, or rely on continuous backup, which compares each base \
                         backup with the change log"
                    ];
                    // A single member has nothing to be compared with.
                    let is_alone = observed.members.len() == 1;
                    let severity = if is_alone { Severity::Warning } else { Severity::Urgent };
                    self.add_unhashed(member, severity, why, remedy);
                }
                Some(Err(HashError::Learner)) => {
                    let why = "a learner does not serve HashKV";
                    let remedy = "run the check again after the learner is promoted";
                    self.add_unhashed(member, Severity::Warning, why, remedy);
                }
                Some(Err(HashError::Proxy)) => {
                    let why = "its endpoint is a gRPC proxy";
                    let remedy = "set --endpoints to the members' client URLs";
                    self.add_unhashed(member, Severity::Urgent, why, remedy);
                }
                None => {}
            }
        }
        if !hashes.is_empty() {
            for member in observed.members.iter().filter(|member| member.is_unchecked) {
                let why = "it is unreachable from this host";
                let remedy = "add an endpoint of this member to --endpoints";
                self.add_unhashed(member, Severity::Urgent, why, remedy);
            }
        }
        if hashes.values().any(|hashes| hashes.len() > 1) {
            let message = "HashKV mismatch: members have different data at the same revision";
            self.add_finding(FindingKind::Hashes, None, message, inconsistency_remedy());
        }
        if hashes.len() > 1 {
            let message = "the data of some members could not be compared, because the members are \
                 compacted to different revisions";
            let remedy = "run the check again. A compaction reaches all members within seconds";
            self.add_finding(FindingKind::Unhashed, None, message, remedy);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use rekindle_client::{HashKv, Header};
    use std::time::Duration;

    fn at(second: i64) -> Timestamp {
        Timestamp::from_second(1_800_000_000 + second).unwrap()
    }

    fn healthy_probe(id: u64) -> EndpointProbe {
        let header = Header { cluster_id: 7, member_id: id, revision: 9, raft_term: 3 };
        let status = Status {
            header,
            version: "3.6.16".to_owned(),
            db_size: 50,
            db_size_quota: 100,
            leader: 1,
            raft_index: 10_000,
            raft_applied_index: 10_000,
            ..Status::default()
        };
        EndpointProbe {
            is_learner: false,
            endpoint: format!("https://m{id}:2379"),
            identity: Some(header.into()),
            status: Ok(status),
            read: Ok(Duration::from_millis(3)),
            cert_expiry: Some(at(90 * 86_400)),
            clock_skew: Some(SignedDuration::from_secs(1)),
            is_rejected: false,
            proof: None,
            lacks_credentials: false,
            is_cert_outdated: false,
            hash: None,
            is_proxy: false,
            is_quota_unknown: false,
            has_v2_keys: false,
            is_fully_compacted: false,
        }
    }

    fn cluster(count: u64) -> ObservedCluster {
        let member = |id| ObservedMember {
            id: Some(id),
            name: format!("m{id}"),
            is_voter: true,
            probes: vec![healthy_probe(id)],
            ..ObservedMember::default()
        };
        let members = (1..=count).map(member).collect();
        ObservedCluster { cluster: Some(7), members, at: at(0), ..ObservedCluster::default() }
    }

    fn take_down(member: &mut ObservedMember) {
        member.probes[0].status = Err("refused".to_owned());
        member.probes[0].read = Err("refused".to_owned());
        member.probes[0].proof = Some(crate::health::Proof::Refused);
    }

    #[track_caller]
    fn check(change: impl FnOnce(&mut ObservedCluster), verdict: Verdict, want: &[&str]) {
        let mut observed = cluster(3);
        change(&mut observed);
        let health = evaluate(&observed);
        let names: Vec<_> = health.findings.iter().map(|finding| finding.kind.as_str()).collect();
        assert_eq!((health.verdict, &*names), (verdict, want), "{:#?}", health.findings);
        assert!(
            health.findings.iter().all(|it| !it.what.is_empty() && !it.remedy.parts().is_empty())
        );
    }

    /// Changes the status of the second member.
    fn status(change: fn(&mut Status)) -> impl FnOnce(&mut ObservedCluster) {
        move |observed| change(observed.members[1].probes[0].status.as_mut().unwrap())
    }

    fn change_probe(change: fn(&mut EndpointProbe)) -> impl FnOnce(&mut ObservedCluster) {
        move |observed| change(&mut observed.members[1].probes[0])
    }

    use Verdict::{Degraded, Healthy, NoQuorum};

    #[test]
    fn verdict_follows_serving_members() {
        check(|_| (), Healthy, &[]);
        for count in 1..=7 {
            let health = evaluate(&cluster(count));
            let want = usize::try_from(count).unwrap();
            assert_eq!((health.voters, health.serving, health.quorum), (want, want, want / 2 + 1));
            assert_eq!((health.verdict, health.leader), (Healthy, Some(1)));
        }
        check(|it| take_down(&mut it.members[1]), Degraded, &["Down"]);
        let two_down = |observed: &mut ObservedCluster| {
            observed.members[1..].iter_mut().for_each(take_down);
            observed.members[0].probes[0].read = Err("no answer".to_owned());
            observed.members[0].probes[0].status.as_mut().unwrap().leader = 0;
        };
        check(two_down, NoQuorum, &["NoQuorum", "NoLeader", "NotServing", "Down", "Down"]);
        let gone = |observed: &mut ObservedCluster| observed.members.iter_mut().for_each(take_down);
        check(gone, NoQuorum, &["NoQuorum", "Down", "Down", "Down"]);
        check(change_probe(|it| it.read = Err("no answer".to_owned())), Degraded, &["NotServing"]);
        check(change_probe(|it| it.read = Ok(Duration::from_millis(1001))), Healthy, &["Slow"]);
        check(|it| it.list_error = Some("no answer".to_owned()), Degraded, &["Unlisted"]);
        // Wrong endpoints are not reported as a lost quorum.
        let unreached = |observed: &mut ObservedCluster| {
            gone(observed);
            observed.list_error = Some("refused".to_owned());
        };
        check(unreached, Verdict::Unreached, &["Unreached", "Down", "Down", "Down"]);
        check(|it| it.members[1].probes.clear(), Degraded, &["NotStarted"]);
        check(
            change_probe(|it| it.status = Err("wrong password".to_owned())),
            Degraded,
            &["Unasked"],
        );
        // A member is available if any of its endpoints answers.
        let second = |observed: &mut ObservedCluster| {
            take_down(&mut observed.members[1]);
            observed.members[1].probes.push(healthy_probe(2));
        };
        check(second, Healthy, &[]);
    }

    #[test]
    fn reports_problems_in_member_status() {
        check(|it| it.divergence = Some("diverged".to_owned()), Degraded, &["Diverged"]);
        check(status(|it| it.leader = 2), Degraded, &["Leaders"]);
        check(alarm("memberID:3 alarm:NOSPACE "), Degraded, &["NoSpace"]);
        check(alarm("memberID:3  alarm:CORRUPT"), Degraded, &["Corrupt"]);
        check(alarm("alarm:CORRUPT"), Degraded, &["Corrupt"]);
        check(
            status(|it| it.errors = vec!["etcdserver: no leader".to_owned()]),
            Degraded,
            &["Complains"],
        );
        check(status(|it| it.raft_applied_index = 5000), Healthy, &[]);
        check(status(|it| it.raft_applied_index = 4999), Degraded, &["Lags", "Behind"]);
        let behind = status(|it| (it.raft_index, it.raft_applied_index) = (4999, 4999));
        check(behind, Degraded, &["Behind"]);
        let learner = |observed: &mut ObservedCluster| {
            observed.members[1].is_voter = false;
            observed.members[1].probes[0].read = Err("not supported".to_owned());
            observed.members[1].probes[0].status.as_mut().unwrap().is_learner = true;
        };
        check(learner, Healthy, &["Learner"]);
        check(status(|it| it.db_size = 79), Healthy, &[]);
        check(status(|it| it.db_size = 80), Healthy, &["Quota"]);
        check(status(|it| it.db_size = 95), Degraded, &["Quota"]);
        check(status(|it| it.db_size_quota = 0), Healthy, &[]);
        check(status(|it| it.version = "3.5.1".to_owned()), Healthy, &["Versions"]);
        check(status(|it| it.header.cluster_id = 8), Degraded, &["Foreign"]);
    }

    #[test]
    fn an_assumed_quota_causes_at_most_a_warning() {
        for (mebibytes, want) in
            [(1600, &[][..]), (1700, &["Quota"]), (2040, &["Quota"]), (3000, &[])]
        {
            let change = |observed: &mut ObservedCluster| {
                let probe = &mut observed.members[1].probes[0];
                probe.is_quota_unknown = true;
                let status = probe.status.as_mut().unwrap();
                (status.db_size, status.db_size_quota) = (mebibytes << 20, 0);
            };
            check(change, Healthy, want);
        }
    }

    /// Makes every member report the same alarm.
    fn alarm(text: &'static str) -> impl FnOnce(&mut ObservedCluster) {
        move |observed| {
            let seen = observed.members.iter_mut().flat_map(|member| &mut member.probes);
            seen.for_each(|seen| seen.status.as_mut().unwrap().errors = vec![text.to_owned()]);
        }
    }

    /// Two emptied members agree with each other, while the third has all the data.
    #[test]
    fn never_advises_replacing_the_only_complete_copy() {
        let mut observed = cluster(3);
        alarm("memberID:3 alarm:CORRUPT ")(&mut observed);
        for (member, hash) in observed.members.iter_mut().zip([1, 1, 2]) {
            let header = Header::default();
            let hash = HashKv { header, hash, revision: 9, compact_revision: 5 };
            member.probes[0].hash = Some(Ok(hash));
        }
        let findings = evaluate(&observed).findings;
        let names: Vec<_> =
            findings.iter().map(|it| (it.kind.as_str(), it.member.as_deref())).collect();
        assert_eq!(names, [("Corrupt", Some("m3")), ("Hashes", None)]);
        for finding in findings {
            assert!(finding.remedy.suggests(Action::SaveMember));
            assert!(!finding.remedy.actions().any(Action::changes_members));
        }
    }

    #[test]
    fn reports_certificate_clock_and_hash_problems() {
        let expires = |days: i64| {
            move |observed: &mut ObservedCluster| {
                observed.members[1].probes[0].cert_expiry = Some(at(days * 86_400 - 1));
            }
        };
        check(expires(29), Healthy, &[]);
        check(expires(28), Healthy, &["Certificate"]);
        check(expires(7), Degraded, &["Certificate"]);
        check(expires(-1), Degraded, &["Certificate"]);
        let failed = EndpointProbe::failed("https://m2:2379".to_owned(), "expired".to_owned());
        for with_tls in [
            EndpointProbe { cert_expiry: Some(at(60)), ..healthy_probe(2) },
            EndpointProbe { is_cert_outdated: true, ..failed },
        ] {
            let plain = EndpointProbe { cert_expiry: None, ..healthy_probe(2) };
            check(|it| it.members[1].probes = vec![plain, with_tls], Degraded, &["Certificate"]);
        }
        check(
            change_probe(|it| it.clock_skew = Some(SignedDuration::from_secs(-4))),
            Healthy,
            &["Clock"],
        );
        check(change_probe(|it| it.clock_skew = None), Healthy, &[]);
        let hashes = |hashes: [(u32, i64); 3]| {
            move |observed: &mut ObservedCluster| {
                for (member, (hash, compact_revision)) in observed.members.iter_mut().zip(hashes) {
                    let header = Header::default();
                    let hash = HashKv { header, hash, revision: 9, compact_revision };
                    member.probes[0].hash = Some(Ok(hash));
                }
            }
        };
        check(hashes([(1, 5), (1, 5), (1, 5)]), Healthy, &[]);
        check(hashes([(1, 5), (1, 5), (2, 5)]), Degraded, &["Hashes"]);
        // Hashes with different compact revisions are not comparable.
        check(hashes([(1, 5), (2, 6), (3, 7)]), Healthy, &["Unhashed"]);
        check(hashes([(1, 5), (2, 6), (3, 5)]), Degraded, &["Hashes", "Unhashed"]);
        check(
            change_probe(|it| it.hash = Some(Err(HashError::MissingRevision(9)))),
            Degraded,
            &["Hashes"],
        );
        let learner = |observed: &mut ObservedCluster| {
            observed.members[1].is_voter = false;
            observed.members[1].probes[0].hash = Some(Err(HashError::MissingRevision(9)));
        };
        check(learner, Healthy, &[]);
        let failed = |it: &mut EndpointProbe| {
            it.hash = Some(Err(HashError::Failed("no answer".to_owned())));
        };
        check(change_probe(failed), Healthy, &["Unhashed"]);
        let unscanned = |it: &mut EndpointProbe| it.hash = Some(Err(HashError::NeedsScan));
        check(change_probe(unscanned), Degraded, &["Unhashed"]);
    }
}
