//! `rekindle archive list`: prints an archive's restore points.

use super::verify::level_name;
use crate::access::archive::open_archive_at;
use crate::access::key_files::{check_fingerprint, unlock};
use crate::runtime::context::Context;
use crate::runtime::error::Failure;
use crate::runtime::options::{ReadKeyOptions, StorageOptions};
use crate::runtime::outcome::Outcome;
use crate::runtime::report::{Field, Report};
use crate::runtime::text;
use crate::runtime::text::group_digits;
use crate::runtime::time::format_time;
use rekindle_archive::points::Catalog;
use rekindle_archive::{
    Archive, BaseEntry, Dispute, Histories, HistoryEvent, HistoryPoint, HistoryRecord, Listing,
    LogRange, NamedPoint, VerificationLevel, VerificationRecord,
};
use rekindle_etcd::Revision;
use rekindle_protocol::exit::Code;
use rekindle_protocol::jobs::{LogDispute, LogGap, LogSpan};
use serde::Serialize;
use std::collections::BTreeMap;

/// The options of `rekindle archive list`.
#[derive(Clone, Debug, clap::Args)]
pub struct ListOptions {
    /// Archive directory or URL.
    #[arg(required_unless_present = "storage_provider")]
    pub archive: Option<String>,
    /// Object storage settings.
    #[command(flatten)]
    pub store: StorageOptions,
    /// Private keys and the expected fingerprint.
    #[command(flatten)]
    pub keys: ReadKeyOptions,
}

/// Stored verification results, keyed by the object name of the base backup.
type VerificationResults = BTreeMap<String, VerificationRecord>;

/// Lists the restore points. The status is an error if an object is unreadable.
pub fn run(context: &Context, options: &ListOptions) -> Result<Outcome, Failure> {
    let storage = &options.store;
    let location = storage.location(options.archive.as_deref())?;
    let archive = open_archive_at(context, &location, &storage.with_read_cache())?;
    check_fingerprint(&archive, options.keys.fingerprint)?;
    let listing = archive.list()?;
    for error in &listing.unreadable {
        context.warn(error);
    }
    // Verification results are unsigned, so anyone with write access could forge them. They are
    // ignored if the archive requires signatures.
    let verified = if archive.signers().is_empty() {
        archive.verified()
    } else {
        Ok(VerificationResults::new())
    };
    let verified = verified.unwrap_or_else(|error| {
        context.warn(format!("cannot show the verification results: {error}"));
        VerificationResults::new()
    });
    let is_split =
        listing.bases.array_windows().any(|[one, next]| one.timeline() != next.timeline());
    // A missing or unusable private key must not prevent the listing.
    let unlocked = (is_split && archive.is_encrypted())
        .then(|| unlock(context, archive.clone(), &options.keys));
    let (readable, locked) = match &unlocked {
        Some(Ok(unlocked)) => (unlocked, None),
        Some(Err(failure)) => (&archive, Some(failure)),
        None => (&archive, None),
    };
    let catalog = Catalog::new(readable, listing);
    let listing = catalog.listing();
    let mut log = summarize_log(&catalog)?;
    log.rows.extend(restart_rows(&catalog, locked)?);
    let mut names = archive.named_points().unwrap_or_else(|error| {
        context.warn(format!("cannot show the names of restore points: {error}"));
        Vec::new()
    });
    names.retain(|point| !point.has_expired(crate::runtime::time::now()));
    let names: Vec<_> =
        names.iter().filter_map(|it| Some((it, it.find(&listing.bases)?))).collect();
    log.rows.extend(names.iter().map(|(point, base)| {
        let until = point.expires.map_or("its name is removed".to_owned(), format_time);
        let (revision, time) = (group_digits(base.revision()), format_time(base.time()));
        ("name", format!("{}: revision {revision} of {time}, kept until {until}", point.name))
    }));
    match catalog.records() {
        Ok(records) => {
            log.rows.extend(records.valid.iter().map(|it| ("past event", describe_record(it))));
        }
        Err(error) => context.warn(format!("cannot list the earlier restores: {error}")),
    }
    let report = ListReport {
        names: &names,
        archive: &archive,
        listing,
        histories: catalog.histories()?,
        has_several_histories: catalog.newest_bases()?.len() > 1,
        verified: &verified,
        log: &log,
    };
    // With unreadable objects, the failure has this note.
    if (listing.bases.is_empty() || !log.gaps.is_empty())
        && listing.unreadable.is_empty()
        && let Some(note) = crate::access::old_versions::note(context, archive.store())
    {
        context.info(format!("note: {note}"));
    }
    let status = match listing.unreadable.len() {
        0 => Ok(()),
        count => {
            let message = format!("cannot read {} in the archive", text::count(count, "object"));
            Err(Failure::new(Code::BadData, message).remedy(
                "recover an earlier version of each unreadable object, if the storage keeps \
                 versions. The listed restore points are not affected",
            ))
        }
    };
    Ok(Outcome::new(&report, status))
}

fn describe_record(record: &HistoryRecord) -> String {
    let what = match record.event {
        HistoryEvent::Restore => "was restored during a recovery",
        HistoryEvent::Start => "was kept with its existing data",
        HistoryEvent::Rollback => "was rolled back",
        HistoryEvent::Origin => "was restored",
        HistoryEvent::Copy => "was restored as a copy",
    };
    let mut text = format!("{}: cluster {} {what}", format_time(record.time), record.cluster);
    if let Some(HistoryPoint { timeline, revision }) = record.continues_from {
        text += &format!(
            ".\nThe cluster's data came from the backup at revision {revision} (timeline ID {timeline})"
        );
    }
    let cluster = &record.cluster;
    let given_up = record.given_up.iter().filter_map(|history| Some(history.timeline?.to_string()));
    match given_up.collect::<Vec<_>>().join(" or ") {
        none if none.is_empty() => text,
        timelines => format!(
            "{text}.\nCluster {cluster} may lack some writes that are in the older backups \
             (timeline ID {timelines})"
        ),
    }
}

/// The state of the change log. Every revision in a range is a restore point.
pub(super) struct LogSummary {
    pub ranges: Vec<LogSpan>,
    pub gaps: Vec<LogGap>,
    pub disputes: Vec<LogDispute>,
    /// The same as text rows, which the caller aligns with its own.
    pub rows: Vec<(&'static str, String)>,
}

pub(super) fn summarize_log(catalog: &Catalog<'_>) -> Result<LogSummary, Failure> {
    let histories = catalog.histories()?;
    let history_of = |timeline| histories.newest_of(timeline).to_string();
    let mut ranges = Vec::new();
    let log = catalog.restorable_ranges()?;
    for of_timeline in log.chunk_by(|one, next| one.timeline == next.timeline) {
        for range in of_timeline {
            // Only a timeline's last range needs an end time: a later range shows that the others
            // ended.
            let is_last = of_timeline.last() == Some(range);
            let until = if is_last { catalog.last_current_time(range)? } else { None };
            ranges.push(LogSpan {
                timeline: range.timeline.to_string(),
                history: history_of(range.timeline),
                first: range.first.get(),
                last: range.last.get(),
                until: until.map(format_time),
            });
        }
    }
    let mut rows = Vec::new();
    for newest in catalog.newest_bases()? {
        let joined = catalog.continuous_ranges(newest.timeline())?;
        for range in &joined {
            let is_last = joined.last() == Some(range);
            let until = if is_last { end_time(catalog, range, &ranges)? } else { None };
            rows.push(("change log", range_text(range, until, catalog.count_unlogged(range)?)));
        }
    }
    let mut gaps = Vec::new();
    for LogRange { timeline, first, last } in catalog.gaps()? {
        let history = history_of(timeline);
        let revisions = format_revisions(first, last);
        let reason = if first == last {
            "it was not backed up, or was removed"
        } else {
            "they were not backed up, or were removed"
        };
        rows.push((
            "gap",
            format!("{revisions} cannot be restored: {reason} (timeline ID {history})"),
        ));
        gaps.push(LogGap {
            timeline: timeline.to_string(),
            history,
            first: first.get(),
            last: last.get(),
        });
    }
    let mut disputes = Vec::new();
    for dispute @ Dispute { timeline, first, disputed_by: by } in catalog.disputes()? {
        rows.push(("conflict", format!("{dispute}{}", dispute.flag_advice())));
        disputes.push(LogDispute {
            timeline: timeline.to_string(),
            first: first.get(),
            by: by.to_string(),
        });
    }
    Ok(LogSummary { ranges, gaps, disputes, rows })
}

fn format_revisions(first: Revision, last: Revision) -> String {
    text::revision_range(group_digits(first), group_digits(last))
}

/// Describes a range of a history. `unlogged` is the number of its revisions without a timestamp.
fn range_text(range: &LogRange, until: Option<String>, unlogged: u64) -> String {
    let revisions = format_revisions(range.first, range.last);
    let as_of = until.map_or_else(String::new, |until| format!(", up to {until}"));
    let untimed = match unlogged {
        0 => String::new(),
        1 => ". One revision has no timestamp, and can be selected only with --to-revision"
            .to_owned(),
        count => format!(
            ". {} revisions have no timestamp, and can be selected only with --to-revision",
            group_digits(count)
        ),
    };
    format!("{revisions}{as_of} (timeline ID {}){untimed}", range.timeline)
}

/// The last time at which the end of a history's `range` is known to have been current. `spans` has
/// the ranges of the individual timelines.
fn end_time(
    catalog: &Catalog<'_>,
    range: &LogRange,
    spans: &[LogSpan],
) -> Result<Option<String>, Failure> {
    let history = range.timeline.to_string();
    let at_end =
        spans.iter().filter(|span| span.history == history && span.last == range.last.get());
    if let Some(own) = at_end.clone().find(|span| span.timeline == history) {
        return Ok(own.until.clone());
    }
    // The newest timeline has no changes of its own, but it may have heartbeats.
    let idle = catalog.last_current_time(range)?;
    Ok(idle.map(format_time).or_else(|| at_end.filter_map(|span| span.until.clone()).max()))
}

/// A row for each history whose timelines were joined without proof. `locked` is the reason why the
/// archive could not be decrypted, if any.
fn restart_rows(
    catalog: &Catalog<'_>,
    locked: Option<&Failure>,
) -> Result<Vec<(&'static str, String)>, Failure> {
    let histories = catalog.histories()?;
    let row = |newest: &BaseEntry| {
        let newest = newest.timeline();
        let links = histories.back_from(newest).filter_map(|timeline| histories.link(timeline));
        let count = links.filter(|link| !link.is_confirmed).count();
        let restarts = text::count(count, "restart");
        let text = match locked {
            Some(failure) => format!(
                "not compared across {restarts} of continuous backup (timeline ID {newest}): {}",
                failure.message
            ),
            None => format!(
                "not confirmed across {restarts} of continuous backup (timeline ID {newest}): the \
                 archive has too little data to compare from before and after the restart"
            ),
        };
        (count > 0).then_some(("continuity", text))
    };
    Ok(catalog.newest_bases()?.into_iter().filter_map(row).collect())
}

/// The base backups and the change log of an archive.
struct ListReport<'a> {
    names: &'a [(&'a NamedPoint, &'a BaseEntry)],
    archive: &'a Archive,
    listing: &'a Listing,
    histories: &'a Histories,
    has_several_histories: bool,
    verified: &'a VerificationResults,
    log: &'a LogSummary,
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct ListJson<'a> {
    restore_points: Vec<BaseJson>,
    unreadable: usize,
    log: &'a [LogSpan],
    gaps: &'a [LogGap],
    disputed: &'a [LogDispute],
    encrypted: bool,
    signed: bool,
    fingerprint: String,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    names: Vec<NameJson<'a>>,
}

#[derive(Serialize)]
struct NameJson<'a> {
    name: &'a str,
    object: &'a str,
    revision: i64,
    expires: Option<String>,
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct BaseJson {
    time: String,
    ended: String,
    revision: i64,
    compact_revision: i64,
    raft_term: u64,
    raft_index: u64,
    records: u64,
    keys: u64,
    size: u64,
    new_bytes: u64,
    level: &'static str,
    verified: Option<String>,
    erased: bool,
    etcd_version: String,
    cluster: String,
    timeline: String,
    history: String,
    object: String,
}

impl Report for ListReport<'_> {
    const FIELDS: &'static [Field] = &[
        ("restorePoints", "Restore points"),
        ("unreadable", "Unreadable"),
        ("log", "Log"),
        ("gaps", "Gaps"),
        ("disputed", "Disputed"),
        ("encrypted", "Encrypted"),
        ("signed", "Signed"),
        ("fingerprint", "Fingerprint"),
    ];

    fn json(&self) -> impl Serialize {
        let base =
            |base: &BaseEntry| base_json(base, self.histories, self.verified.get(&base.name));
        ListJson {
            restore_points: self.listing.bases.iter().map(base).collect(),
            unreadable: self.listing.unreadable.len(),
            log: &self.log.ranges,
            gaps: &self.log.gaps,
            disputed: &self.log.disputes,
            encrypted: self.archive.is_encrypted(),
            signed: !self.archive.signers().is_empty(),
            fingerprint: self.archive.fingerprint().to_string(),
            names: Vec::from_iter(self.names.iter().map(|(point, base)| NameJson {
                name: &point.name,
                object: &base.name,
                revision: base.revision().get(),
                expires: point.expires.map(format_time),
            })),
        }
    }

    fn text(&self) -> String {
        let mut head = vec![
            "TIME",
            "REVISION",
            "KEY VERSIONS",
            "SIZE",
            "NEW DATA",
            "VERIFICATION",
            "ETCD",
            "CLUSTER",
        ];
        head.extend(self.has_several_histories.then_some("TIMELINE"));
        let mut rows = Vec::new();
        for base in &self.listing.bases {
            let facts = &base.header.facts;
            let mut row = vec![
                format_time(facts.state_at),
                facts.last.to_string(),
                group_digits(facts.records),
                text::format_bytes(facts.logical_bytes),
                text::format_bytes(facts.new_bytes.saturating_add(base.bytes)),
                format_verification(base, self.verified.get(&base.name)),
                facts.etcd_version.clone(),
                facts.cluster.to_string(),
            ];
            if self.has_several_histories {
                row.push(self.histories.newest_of(facts.timeline).to_string());
            }
            rows.push(row);
        }
        let bases = if rows.is_empty() {
            "The archive contains no backups.\n".to_owned()
        } else {
            text::table(&head, &rows)
        };
        bases + &text::key_value_lines(&self.log.rows)
    }

    fn simple(&self) -> String {
        let line = |base: &BaseEntry| {
            let facts = &base.header.facts;
            let time = format_time(facts.state_at);
            format!("{time}, {}, {}, {}\n", facts.last, base.bytes, facts.etcd_version)
        };
        self.listing.bases.iter().map(line).collect::<String>().trim_end().to_owned()
    }
}

/// Formats the VERIFICATION column: what was verified, and the date. Erased restore points are
/// flagged, because they no longer equal the cluster's data.
fn format_verification(base: &BaseEntry, verified: Option<&VerificationRecord>) -> String {
    let known = match verified {
        Some(VerificationRecord { at, level, .. }) => {
            let result = match level {
                Some(VerificationLevel::Listed) => "sizes OK",
                Some(VerificationLevel::Read) => "checksums OK",
                Some(VerificationLevel::HashVerified) => "HashKV OK",
                None => "corrupt",
            };
            let at = format_time(*at);
            format!("{result} {}", at.split('T').next().unwrap_or_default())
        }
        None => "no result".to_owned(),
    };
    if base.header.facts.has_erased { known + ", keys erased" } else { known }
}

fn verification_level_name(verified: Option<&VerificationRecord>) -> &'static str {
    verified.map_or("listed", |verified| verified.level.map_or("damaged", level_name))
}

fn base_json(
    base: &BaseEntry,
    histories: &Histories,
    verified: Option<&VerificationRecord>,
) -> BaseJson {
    let facts = &base.header.facts;
    BaseJson {
        time: format_time(facts.state_at),
        ended: format_time(facts.ended_at),
        revision: facts.last.get(),
        compact_revision: facts.compact.map_or(-1, Revision::get),
        raft_term: facts.term.0,
        raft_index: facts.index.0,
        records: facts.records,
        keys: facts.keys,
        size: facts.logical_bytes,
        new_bytes: facts.new_bytes.saturating_add(base.bytes),
        level: verification_level_name(verified),
        verified: verified.map(|verified| format_time(verified.at)),
        erased: facts.has_erased,
        etcd_version: facts.etcd_version.clone(),
        cluster: facts.cluster.to_string(),
        timeline: facts.timeline.to_string(),
        history: histories.newest_of(facts.timeline).to_string(),
        object: base.name.clone(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use rekindle_archive::format::TimelineId;

    #[test]
    fn describes_single_revisions_and_missing_timestamps() {
        let timeline = TimelineId([0; 16]);
        for (first, last, unlogged, start, end) in [
            (12, 12, 0, "revision 12", ""),
            (
                3,
                50,
                1,
                "revisions 3 to 50",
                ". One revision has no timestamp, and can be selected only with --to-revision",
            ),
            (
                3,
                50,
                3,
                "revisions 3 to 50",
                ". 3 revisions have no timestamp, and can be selected only with --to-revision",
            ),
        ] {
            let [first, last] = [first, last].map(|it| Revision::new(it).unwrap());
            let text = range_text(&LogRange { timeline, first, last }, None, unlogged);
            assert_eq!(text, format!("{start} (timeline ID {timeline}){end}"));
        }
    }
}
