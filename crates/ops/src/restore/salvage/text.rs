//! The result of a salvage for people.

use super::json::auth_name;
use super::summary::{Object, Summary};
use crate::runtime::report::{Report, Tone};
use crate::runtime::text::{count, group_digits, key_value_lines, revision_range};
use rekindle_browse::printable;
use rekindle_etcd::restore::UNKNOWN_LEASE_S;
use rekindle_etcd::salvage::{
    AuthOutcome, Checksum, Corruption, Doubt, Origin, Revisions, UncertainKey,
};
use rekindle_os::command::ShellCommand;
use rekindle_os::text::escape_controls;
use serde::Serialize;
use std::cmp::Reverse;
use std::collections::BTreeMap;

/// Number of lines after which a list is cut.
const LIST_LINES_MAX: usize = 10;

impl Report for Summary {
    fn json(&self) -> impl Serialize {
        self.document()
    }

    /// The fields are not taken from the JSON, whose list of keys can be very long.
    fn fields(&self) -> Vec<(String, String)> {
        let report = &self.report;
        let fields = [
            ("Output", self.output.clone().unwrap_or_default()),
            ("Revision", report.revision.to_string()),
            ("Keys", report.keys.to_string()),
            ("Has loss", report.has_loss().to_string()),
            ("Missing ranges", report.missing.len().to_string()),
            ("Uncertain keys", report.uncertain_counts.values().sum::<u64>().to_string()),
            ("Authentication", auth_name(report.auth).to_owned()),
        ];
        fields.map(|(label, value)| (label.to_owned(), value)).into()
    }

    fn simple(&self) -> String {
        format!("{}, {}, {}", self.report.revision, self.report.keys, self.report.has_loss())
    }

    fn highlights(&self) -> Vec<(String, Tone)> {
        vec![("WARNING".to_owned(), Tone::Bad)]
    }

    fn text(&self) -> String {
        let output = escape_controls(self.output.as_deref().unwrap_or("not written"));
        format!("{}\n{}", self.sections(&output), self.conclusion())
    }
}

impl Summary {
    /// The report without the output file and the advice, for a caller that restores the result.
    pub fn findings(&self) -> String {
        self.sections("")
    }

    fn sections(&self, output: &str) -> String {
        let report = &self.report;
        let filled = report.filled.iter();
        let filled = filled
            .map(|(range, origin)| format!("{} from {}", revisions(range), self.origin(*origin)));
        let recovered = format!("{} at revision {}", count(report.keys, "key"), report.revision);
        // A row without text is left out.
        let rows = [
            ("source", escape_controls(&self.source).into_owned()),
            ("corruption", self.corruption()),
            ("recovered", recovered),
            ("filled", list(filled)),
            ("missing", self.missing()),
            ("values", self.values()),
            ("buckets", self.buckets()),
            ("leases", self.leases()),
            ("WAL", self.wal()),
            (
                "authentication",
                if report.auth == AuthOutcome::On { "on".into() } else { String::new() },
            ),
            ("output", output.to_owned()),
        ];
        let mut sections = vec![self.verdict(), key_value_lines(&rows)];
        sections.extend(self.missing_keys());
        let doubts = report.uncertain_counts.iter();
        sections.extend(doubts.filter_map(|(doubt, total)| self.uncertain_keys(*doubt, *total)));
        sections.extend(auth_warning(report.auth).map(str::to_owned));
        sections.join("\n")
    }

    fn verdict(&self) -> String {
        let report = &self.report;
        let keys = count(report.keys, "key");
        let loss = match report.missing_keys {
            0 => "some data may be missing, outdated or corrupt (see below)".to_owned(),
            keys => format!("data is lost, including {} that the WAL names", count(keys, "key")),
        };
        match (&self.output, report.has_loss()) {
            (Some(_), false) => format!("Salvaged {keys}. No loss was found.\n"),
            (Some(_), true) => format!("Salvaged {keys}, but {loss}.\n"),
            (None, _) => {
                format!("{keys} can be recovered, but {loss}. No file was written yet.\n")
            }
        }
    }

    fn corruption(&self) -> String {
        if self.report.is_source_empty {
            return "none: the database is empty".into();
        }
        let found = self.report.corruption;
        let lines = present([
            (self.checksum == Checksum::Invalid, "the snapshot's SHA-256 does not match".into()),
            (
                found.meta_pages > 0,
                format!("{} of 2 database headers (meta pages) invalid", found.meta_pages),
            ),
            (found.is_root_lost, "the root page is invalid or outdated".into()),
            (
                found.tree_pages > 0,
                format!("{} of the key tree invalid or outdated", count(found.tree_pages, "page")),
            ),
            (
                found.truncated_pages > 0,
                format!("the file is truncated by {}", count(found.truncated_pages, "page")),
            ),
        ]);
        if lines.is_empty() {
            "none found in the structure of the database file (this check does not cover the WAL)"
                .into()
        } else {
            lines
        }
    }

    fn missing(&self) -> String {
        let report = &self.report;
        let compact = report.compact_revision.unwrap_or_default();
        let is_compacted = |range: &Revisions| Some(range.first) <= report.compact_revision;
        present([
            (!report.missing.is_empty(), list(report.missing.iter().map(revisions))),
            (
                report.missing.iter().any(is_compacted),
                format!(
                    "keys that were last written in a missing range at or below the compact\n\
                     revision ({compact}) are missing, and only the WAL can name them"
                ),
            ),
            (
                report.missing.iter().any(|range| Some(range.last) > report.compact_revision),
                "keys that were created in a missing range may be missing too".into(),
            ),
            (
                report.is_end_uncertain,
                format!("changes after revision {} may be lost", report.revision),
            ),
            (
                !self.end_doubts.is_empty(),
                list(self.end_doubts.iter().map(|doubt| escape_controls(doubt).into_owned())),
            ),
        ])
    }

    fn values(&self) -> String {
        let report = &self.report;
        let (replaced, unchecked) = (report.replaced_values, report.unchecked_values);
        present([
            (
                replaced > 0,
                format!(
                    "{} replaced from a --fill-from copy or the WAL",
                    count(replaced, "corrupt value")
                ),
            ),
            (
                report.has_unexplained_checksum,
                "any value may be corrupt, because the SHA-256 does not match".into(),
            ),
            (
                unchecked > 0,
                format!(
                    "{} not checked: only a second copy can reveal corruption",
                    count(unchecked, "large value")
                ),
            ),
        ])
    }

    fn buckets(&self) -> String {
        let buckets = self.report.buckets.iter();
        let notable: Vec<_> = buckets
            .filter(|bucket| bucket.is_loss || bucket.origin.is_some_and(|it| it != Origin::Tree))
            .collect();
        list(notable.into_iter().map(|bucket| {
            let name = escape_controls(&bucket.name);
            match (bucket.origin.map(|origin| self.origin(origin)), bucket.is_loss) {
                (Some(origin), true) => {
                    format!("{name}: from {origin}; may be incomplete or outdated")
                }
                (Some(origin), false) => format!("{name}: from {origin}"),
                (None, _) => format!("{name}: lost"),
            }
        }))
    }

    fn leases(&self) -> String {
        match self.report.unknown_leases {
            0 => String::new(),
            leases => format!(
                "{} with an unknown TTL: attached keys expire {UNKNOWN_LEASE_S} s after etcd\n\
                 starts, unless a client renews the lease",
                count(leases, "lease")
            ),
        }
    }

    fn wal(&self) -> String {
        let Some(wal) = &self.report.wal else {
            return "not read. Writes that were only in the WAL are missing.\n\
                    If the member's WAL is in another directory, set --wal-dir"
                .into();
        };
        if wal.applied == 0 && wal.not_applied == 0 && wal.first_not_applied.is_none() {
            return "0 entries applied (no new write could be read from the WAL)".into();
        }
        let (applied, not_applied) = (group_digits(wal.applied), group_digits(wal.not_applied));
        let mut text = format!("readable entries: {applied} applied, {not_applied} not applied");
        if let Some((index, reason)) = wal.first_not_applied {
            text += &format!("\nfirst entry not applied: index {}, {reason}", index.0);
        }
        text
    }

    fn origin(&self, origin: Origin) -> String {
        match origin {
            Origin::Tree => "the current tree".into(),
            Origin::OlderTree => "an earlier transaction".into(),
            Origin::Fill(index) => escape_controls(&self.fills[index]).into_owned(),
            Origin::UnreachablePages => "unreachable pages".into(),
            Origin::Wal => "the WAL".into(),
        }
    }

    /// The section for the keys that the WAL names, and that the output lacks.
    fn missing_keys(&self) -> Option<String> {
        let keys = self.report.uncertain_keys.iter().filter(|key| key.revision.is_none());
        let heading = "Missing, because the WAL entry that may have written them was not applied";
        key_section(heading, self.report.missing_keys, keys)
    }

    /// The section for the keys of the output that have this doubt.
    fn uncertain_keys(&self, doubt: Doubt, mut total: u64) -> Option<String> {
        let reason = match doubt {
            Doubt::CorruptValue => "Value may be corrupt",
            Doubt::MaybeDeleted => {
                "Found only in older data, and may have been deleted or updated since"
            }
            Doubt::ChangedInWal => "May have been changed by a WAL entry that was not applied",
            Doubt::MaybeOutdated => "May have been updated or deleted in a missing revision",
        };
        let keys = self.report.uncertain_keys.iter().filter(|key| key.doubt == doubt);
        if doubt == Doubt::ChangedInWal {
            total = total.saturating_sub(self.report.missing_keys);
        }
        key_section(reason, total, keys.filter(|key| key.revision.is_some()))
    }

    fn conclusion(&self) -> String {
        if self.is_restore_equivalent() {
            let unchecked = match self.fills.is_empty() {
                true => {
                    "corrupt values may go unnoticed. To check the values against a second copy, add --fill-from with a \
                         backup or another member's data directory"
                }
                false => "a value may still be corrupt unless another copy confirms it",
            };
            let wal_dir = self.wal_dir.as_ref().filter(|_| self.is_data_dir);
            let command = ShellCommand::rekindle("restore")
                .location(&self.source)
                .optional_flag("--source-wal-dir", wal_dir)
                .args(self.is_db_file.then_some("--skip-hash-check"));
            return format!(
                "The database's structure is intact, so you can also restore the original \
                 directly, without `rekindle salvage`.\nValues have no checksum, so \
                 {unchecked}.\n{}",
                self.restore_advice(command)
            );
        }
        let caveat = "A salvaged snapshot cannot be verified against the original.";
        let Some(output) = &self.output else { return format!("{caveat}\n") };
        let command = ShellCommand::rekindle("restore").location(output);
        format!("{caveat} Keep the original.\n{}", self.restore_advice(command))
    }

    /// Completes a `restore` command, and says where to run it.
    fn restore_advice(&self, command: ShellCommand) -> String {
        let mut text =
            format!("Restore on the member's host:\n  {}\n", command.arg("--local-etcd"));
        // `doctor` advises a recovery only for a directory on which etcd cannot start.
        let is_corrupt = self.report.corruption != Corruption::default();
        if self.is_data_dir && (is_corrupt || !self.end_doubts.is_empty()) {
            let doctor = ShellCommand::rekindle("doctor")
                .flag("--data-dir", &self.source)
                .optional_flag("--wal-dir", self.wal_dir.as_ref());
            text += &format!(
                "To get the command that recovers the whole cluster in place, run:\n  {doctor}\n"
            );
        }
        text
    }
}

/// A heading with the number of keys, their kinds and the first of them. `None` if `total` is 0.
fn key_section<'a>(
    heading: &str,
    total: u64,
    listed: impl Iterator<Item = &'a UncertainKey>,
) -> Option<String> {
    let keys: Vec<_> = listed.map(|uncertain| uncertain.key.as_slice()).collect();
    let mut text = format!("{heading}: {}\n", count(total, "key"));
    if let Some(kinds) = count_kinds(&keys) {
        let is_cut = (keys.len() as u64) < total;
        let scope =
            if is_cut { format!(" (first {})", group_digits(keys.len())) } else { String::new() };
        text += &format!("  by kind{scope}: {kinds}\n");
    }
    for line in list(keys.into_iter().map(describe_key)).lines() {
        text += &format!("  {line}\n");
    }
    (total > 0).then_some(text)
}

fn auth_warning(auth: AuthOutcome) -> Option<&'static str> {
    match auth {
        AuthOutcome::Off | AuthOutcome::On => None,
        AuthOutcome::OnIncomplete => Some(
            "WARNING: authentication is on, but users or roles may be missing or outdated.\n\
             Before clients connect, review `etcdctl user list` and `etcdctl role list`.\n",
        ),
        AuthOutcome::TurnedOff => Some(
            "WARNING: authentication was on, and is OFF in the snapshot, because the root user is lost.\n\
             Any client can read and write all keys. Before clients connect, create the root user and\n\
             the other users and roles again, and run `etcdctl auth enable`.\n",
        ),
        AuthOutcome::Unknown => Some(
            "WARNING: authentication is OFF in the snapshot, and whether it was on is unknown.\n\
             Any client can read and write all keys. If the cluster used authentication, create its\n\
             users and roles again, and run `etcdctl auth enable` before clients connect.\n",
        ),
    }
}

fn describe_key(key: &[u8]) -> String {
    let Some(Object { kind, namespace, name, .. }) = Object::of_key(key) else {
        return printable(key);
    };
    let namespace = namespace.map(|namespace| namespace + "/").unwrap_or_default();
    printable(format!("{kind} {namespace}{name}").as_bytes())
}

/// The most frequent kinds of the Kubernetes objects among `keys`, with their counts.
fn count_kinds(keys: &[&[u8]]) -> Option<String> {
    let mut kinds = BTreeMap::<_, u64>::new();
    for object in keys.iter().filter_map(|key| Object::of_key(key)) {
        *kinds.entry(object.kind).or_default() += 1;
    }
    let mut kinds: Vec<_> = kinds.into_iter().collect();
    kinds.sort_by_key(|(_, number)| Reverse(*number));
    let shown = kinds.iter().take(LIST_LINES_MAX);
    let shown = shown
        .map(|(kind, number)| format!("{} {}", group_digits(number), printable(kind.as_bytes())));
    let more = if kinds.len() > LIST_LINES_MAX { ", ..." } else { "" };
    (!kinds.is_empty()).then(|| shown.collect::<Vec<_>>().join(", ") + more)
}

/// Joins lines, and cuts a long list.
fn list(lines: impl ExactSizeIterator<Item = String>) -> String {
    let more = lines.len().saturating_sub(LIST_LINES_MAX);
    let rest = (more > 0).then(|| format!("and {} more (see -w json)", group_digits(more)));
    lines.take(LIST_LINES_MAX).chain(rest).collect::<Vec<_>>().join("\n")
}

/// Joins the lines whose condition holds.
fn present<const N: usize>(lines: [(bool, String); N]) -> String {
    let lines = lines.into_iter().filter_map(|(holds, line)| holds.then_some(line));
    lines.collect::<Vec<_>>().join("\n")
}

fn revisions(Revisions { first, last }: &Revisions) -> String {
    revision_range(first, last)
}
