//! Formats the plan and the result of a recovery.

use super::source::RecoveryBackup;
use super::transport::Transport;
use super::verify::HashVerification;
use super::wal_only::UnappliedWal;
use crate::member::{HostReport, NewerKeyCounts, Obstacle, StagedSummary};
use crate::plan::recover::RecoverySource;
use rekindle_ops::error::Failure;
use rekindle_ops::text;
use rekindle_ops::text::group_digits;
use rekindle_ops::time::now;
use rekindle_os::text::escape_controls;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write;

/// Prefix of the source label for a member's data. Hosts store the label, and a resumed recovery
/// compares it, so it must not change.
pub(super) const MEMBER_LABEL_PREFIX: &str = "the data of ";
/// Maximum number of Kubernetes kinds to list.
const KINDS_SHOWN: usize = 6;

pub(super) fn member_source_label(name: &str) -> String {
    format!("{MEMBER_LABEL_PREFIX}{name}")
}

pub(super) fn ensure_distinct(reports: &[HostReport]) -> Result<(), Failure> {
    let names: BTreeSet<_> = reports.iter().map(|report| &report.name).collect();
    if names.len() == reports.len() {
        return Ok(());
    }
    Err(Failure::usage("duplicate member: two hosts report the same member name")
        .remedy("check member.name and member.peerUrls in the configuration of each host"))
}

/// All members in the format of etcd's `--initial-cluster`.
pub(super) fn initial_cluster(reports: &[HostReport]) -> String {
    let pairs = reports
        .iter()
        .flat_map(|it| it.peer_urls.iter().map(move |url| format!("{}={url}", it.name)));
    pairs.collect::<Vec<_>>().join(",")
}

/// The inputs for the text of a recovery plan.
pub(super) struct RecoveryPlanText<'a> {
    pub id: &'a str,
    pub reports: &'a [HostReport],
    pub hosts: &'a [Transport],
    /// Indexes of the hosts whose data is intact and shares one history.
    pub startable: &'a [usize],
    /// For each host, the lines of its manifest that will change.
    pub changes: &'a [Vec<String>],
    pub source: RecoverySource,
    pub backup: Option<&'a RecoveryBackup>,
    /// Entries that are only in the WAL of the restore source.
    pub unapplied_wal: Option<UnappliedWal>,
    /// Whether this is a dry run, which leaves running members running.
    pub is_dry_run: bool,
    /// Whether the data of every host is older than the backup.
    pub is_older_than_backup: bool,
    /// Voting members that are not on the given hosts.
    pub omitted_voters: &'a [String],
    /// Whether the user chose a revision bump, which may be 0.
    pub has_bump: bool,
    /// Whether the restored cluster is a copy, beside its original.
    pub is_copy: bool,
    /// Whether members that cannot be started will be replaced.
    pub replaces: bool,
    /// What the survey could not find out.
    pub warnings: Vec<String>,
}

impl RecoveryPlanText<'_> {
    pub(super) fn render(&self) -> String {
        let mut text = format!("Recovery plan ({}):\n", self.id);
        for (report, host) in self.reports.iter().zip(self.hosts) {
            let _ = writeln!(
                text,
                "  {} ({}, {}): {}",
                escape_controls(&report.name),
                host.name(),
                report.data_dir.display(),
                format_host_state(report)
            );
        }
        text += &self.running_note();
        text += &self.backup_section();
        for (flag, values) in differing_flags(self.reports) {
            let _ = writeln!(text, "  warning: --{flag} differs between the hosts: {values}");
        }
        text.extend(self.reports.iter().flat_map(|it| &it.obstacles).map(Obstacle::warning));
        for warning in &self.warnings {
            let _ = writeln!(text, "  warning: {warning}");
        }
        match self.source {
            RecoverySource::Restart => return text + &self.start_section(),
            RecoverySource::Host(at) => text += &self.host_section(at),
            RecoverySource::BackupFacts => text += &self.data_loss(),
        }
        if !self.has_bump {
            text += "  unless the data is that of Kubernetes, its revision is not bumped, and \
                     clients that watch keys (such as APISIX or Patroni) can miss changes. Restart \
                     them afterwards, or add --bump-revision 1000000000 --mark-compacted\n";
        }
        if !self.omitted_voters.is_empty() {
            let _ = writeln!(
                text,
                "  excluded members: {}. Their data was not inspected, and etcd must never start \
                 with that data again",
                self.omitted_voters.join(", ")
            );
        }
        for (at, report) in self.reports.iter().enumerate() {
            let _ = writeln!(
                text,
                "  {}: will stop etcd ({}), move the data directory aside, restore, and start \
                 etcd ({})",
                report.name, report.stops, report.starts
            );
            for line in self.changes.get(at).into_iter().flatten() {
                let _ = writeln!(text, "    {line}");
            }
        }
        text
    }

    /// In a dry run, notes that running members will be stopped and inspected again.
    fn running_note(&self) -> String {
        let running =
            self.reports.iter().filter(|it| self.is_dry_run && it.is_running && !it.is_activated);
        let names: Vec<_> = running.map(|it| &*it.name).collect();
        match names.is_empty() {
            true => String::new(),
            false => format!(
                "  etcd is running on {}. It will be stopped first, and its data inspected again\n",
                names.join(", ")
            ),
        }
    }

    fn backup_section(&self) -> String {
        let Some(RecoveryBackup { name, revision, time, is_salvaged: false, .. }) = self.backup
        else {
            return String::new();
        };
        let age = time.map(|time| format_age(now().0.saturating_sub(time.0)));
        let age = age.map(|age| format!(", {age} ago")).unwrap_or_default();
        format!("  backup ({name}): revision {revision}{age}\n")
    }

    fn start_section(&self) -> String {
        let mut text =
            "The members with intact data form a quorum and will be started. No restore is \
             needed, and no data will be lost.\n"
                .to_owned();
        let all = self.reports.iter().enumerate();
        for (_, report) in all.filter(|(at, _)| !self.startable.contains(at)) {
            if report.data.is_some() && report.fault.is_none() {
                let _ = writeln!(
                    text,
                    "  {} will not be started: its data has a different history, because it was \
                     started empty or from older data",
                    report.name
                );
            }
            let name = &report.name;
            let _ = if self.replaces {
                writeln!(text, "  {name} will then be replaced, and copy the data from the others")
            } else {
                writeln!(text, "  afterwards, run `rekindle replace` on the host of {name}")
            };
        }
        text
    }

    fn host_section(&self, at: usize) -> String {
        let report = &self.reports[at];
        let mut text =
            format!("All members will be restored from {}.\n", member_source_label(&report.name));
        text += &self.unapplied_wal.as_ref().map(UnappliedWal::text).unwrap_or_default();
        text += "  any writes that the cluster committed but this member did not receive will be \
             lost\n";
        if let Some((backup, own)) = self.backup.zip(report.data.as_ref()) {
            let lost = own.replayed_revision() - backup.revision;
            let _ = writeln!(
                text,
                "  restoring the backup instead would lose {lost} more revisions{}",
                format_newer_keys(report)
            );
        }
        text
    }

    /// Describes the known data loss of restoring the backup.
    fn data_loss(&self) -> String {
        let Some(backup) = self.backup else { return String::new() };
        if backup.is_salvaged {
            return format!(
                "All members will be restored from {}.\n  the report above lists what is lost or \
                 uncertain\n",
                backup.name
            );
        }
        let mut text = "All members will be restored from the backup.\n".to_owned();
        text += &self.unapplied_wal.as_ref().map(UnappliedWal::text).unwrap_or_default();
        if self.is_copy {
            if self.reports.iter().any(|it| it.is_running || it.data.is_some()) {
                text += "  none of the hosts' own data is kept in the cluster. It will be moved aside\n";
            }
            return text
                + "  the restored cluster is a copy. The original cluster will not be changed\n";
        }
        if self.is_older_than_backup {
            text += "  the hosts' data is older than the backup, so they were started empty or \
                 restored from older data. Their data will be moved aside\n";
        } else {
            let newest = self.reports.iter().filter(|it| it.data.is_some());
            let revision =
                |it: &&HostReport| it.data.as_ref().map_or(0, |data| data.to_facts().revision);
            match newest.max_by_key(revision) {
                None if self.reports.iter().any(|it| it.is_running) => {
                    text += "  any writes after this backup will be lost. etcd is running, and its \
                         data will be moved aside without inspection\n";
                }
                None => {
                    text += "  any writes after this backup will be lost. Their number is unknown, \
                         because no member has data left\n";
                }
                Some(report) if revision(&report) > backup.revision => {
                    let lost = revision(&report) - backup.revision;
                    let name = &report.name;
                    let _ = writeln!(
                        text,
                        "  {lost} revisions on {name} will be lost{}",
                        format_newer_keys(report)
                    );
                }
                Some(_) => {}
            }
        }
        for line in &backup.later_changes {
            let _ = writeln!(text, "  {line}");
        }
        text
    }
}

/// Summarises the key changes that a host's data has and the backup lacks.
fn format_newer_keys(report: &HostReport) -> String {
    let newer = report.data.as_ref().and_then(|data| data.newer.as_ref());
    let Some(NewerKeyCounts { created, deleted, written, kinds }) = newer else {
        return String::new();
    };
    let counts = [(created, "created"), (deleted, "deleted"), (written, "modified")];
    let counts = counts.into_iter().filter(|(count, _)| **count > 0);
    let counts: Vec<_> =
        counts.map(|(count, word)| format!("{} {word}", group_digits(*count))).collect();
    let kinds = top_kinds(kinds);
    match (counts.is_empty(), kinds.is_empty()) {
        (true, _) => String::new(),
        (false, true) => format!(" (keys: {})", counts.join(", ")),
        (false, false) => {
            format!(
                " (keys: {}; Kubernetes objects created or deleted: {kinds})",
                counts.join(", ")
            )
        }
    }
}

/// Lists the kinds that have the most objects.
fn top_kinds(kinds: &BTreeMap<String, u64>) -> String {
    let mut most: Vec<_> = kinds.iter().filter(|(kind, _)| !kind.is_empty()).collect();
    most.sort_by_key(|(_, count)| std::cmp::Reverse(**count));
    let shown = most
        .iter()
        .take(KINDS_SHOWN)
        .map(|(kind, count)| format!("{} {kind}", group_digits(**count)));
    let mut shown = shown.collect::<Vec<_>>().join(", ");
    if most.len() > KINDS_SHOWN {
        let _ = write!(shown, " and {} more kinds", most.len() - KINDS_SHOWN);
    }
    shown
}

fn format_age(milliseconds: i64) -> String {
    let seconds = milliseconds / 1000;
    match seconds {
        ..120 => format!("{seconds} s"),
        120..7200 => format!("{} min", seconds / 60),
        7200..172_800 => format!("{} h", seconds / 3600),
        _ => format!("{} days", seconds / 86400),
    }
}

/// The flags that differ between hosts, each with the value on every host.
fn differing_flags(reports: &[HostReport]) -> Vec<(&str, String)> {
    let known: Vec<_> =
        reports.iter().filter_map(|it| Some((it.flags.as_ref()?, &it.name))).collect();
    let flags: BTreeSet<_> = known.iter().flat_map(|(flags, _)| flags.keys()).collect();
    let mut found = Vec::new();
    for flag in flags {
        let values: Vec<_> = known.iter().map(|(flags, name)| (flags.get(flag), *name)).collect();
        let differ = values.iter().any(|(value, _)| *value != values[0].0);
        let by_host = values.iter().map(|(value, name)| {
            format!("{name} {}", value.map_or("etcd's default", String::as_str))
        });
        if differ {
            found.push((&**flag, by_host.collect::<Vec<_>>().join(", ")));
        }
    }
    found
}

fn format_host_state(report: &HostReport) -> String {
    let fault = report.fault.clone().unwrap_or_default();
    match (report.is_activated, &report.data) {
        (true, _) => "already restored and in place".to_owned(),
        (false, Some(data)) if report.fault.is_none() => {
            let facts = data.to_facts();
            format!(
                "intact data of cluster {:x} up to revision {}, WAL up to index {}",
                facts.cluster, facts.revision, facts.last_entry.1
            )
        }
        (false, Some(data)) => format!("data up to revision {}, but {fault}", data.revision),
        (false, None) => fault,
    }
}

/// Describes the restored data and how many members verified it.
pub(super) fn format_restored(staged: &StagedSummary, verification: &HashVerification) -> String {
    let StagedSummary { revision, hash, kinds, .. } = staged;
    let keys = group_digits(kinds.values().sum::<u64>());
    let HashVerification { verified, unverified } = verification;
    let all = verified + unverified.len();
    let mut rows = vec![
        ("restored", format!("{keys} keys, revision {revision}, HashKV {hash}")),
        ("verified", format!("{verified} of {all} members report this HashKV")),
    ];
    rows.extend(unverified.iter().map(|why| ("not verified", why.clone())));
    let mut text = text::key_value_lines(&rows);
    let kinds: Vec<_> = kinds.iter().filter(|(kind, _)| !kind.is_empty()).collect();
    if !kinds.is_empty() {
        let rows: Vec<_> = kinds
            .into_iter()
            .map(|(kind, count)| vec![kind.clone(), group_digits(*count)])
            .collect();
        text = text::table(&["KIND", "OBJECTS"], &rows) + &text;
    }
    text
}
