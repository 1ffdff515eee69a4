//! `rekindle archive list`: prints an archive's restore points.

use super::verify::level_name;
use crate::args::keys::parse_fingerprint;
use crate::args::{OutputArgs, StoreArgs};
use crate::output::print_report;
use clap::Args as ClapArgs;
use rekindle_archive::{Archive, BaseEntry, Dispute, Listing, LogRange, VerificationRecord};
use rekindle_etcd::Revision;
use rekindle_ops::access::archive::open_archive_at;
use rekindle_ops::context::Context;
use rekindle_ops::error::Failure;
use rekindle_ops::options::StorageOptions;
use rekindle_ops::report::Output;
use rekindle_ops::text;
use rekindle_ops::text::group_digits;
use rekindle_ops::time::format_time;
use rekindle_protocol::exit::Code;
use rekindle_protocol::jobs::{LogDispute, LogGap, LogSpan};
use serde_json::{Value, json};
use std::collections::BTreeMap;

/// List the restore points of an archive.
#[derive(Debug, ClapArgs)]
pub(crate) struct ListArgs {
    /// Expected fingerprint of the archive's keys. An archive with other keys is refused.
    #[arg(long, value_name = "FINGERPRINT", value_parser = parse_fingerprint)]
    pub fingerprint: Option<rekindle_archive::format::Fingerprint>,
    /// Archive directory or URL.
    #[arg(required_unless_present = "storage_provider")]
    pub archive: Option<String>,
    #[command(flatten)]
    pub store: StoreArgs,
    #[command(flatten)]
    pub output: OutputArgs,
}

/// Stored verification results, keyed by the object name of the base backup.
type VerificationResults = BTreeMap<String, VerificationRecord>;

pub(super) fn run(context: &Context, args: &ListArgs) -> Result<(), Failure> {
    let storage = StorageOptions::from(&args.store);
    let location = storage.location(args.archive.as_deref())?;
    let archive = open_archive_at(context, &location, &storage)?;
    rekindle_ops::access::key_files::check_fingerprint(&archive, args.fingerprint)?;
    let listing = archive.list()?;
    for error in &listing.unreadable {
        eprintln!("warning: {error}");
    }
    // Verification results are unsigned, so anyone with write access could forge them. They are
    // ignored if the archive requires signatures.
    let verified = if archive.signers().is_empty() {
        archive.verified()
    } else {
        Ok(VerificationResults::new())
    };
    let verified = verified.unwrap_or_else(|error| {
        eprintln!("warning: cannot show the verification results: {error}");
        VerificationResults::new()
    });
    let mut out = listing_output(&listing, &verified);
    let log = summarize_log(&archive, &listing)?;
    out.add("log", "Log", json!(log.ranges));
    out.add("gaps", "Gaps", json!(log.gaps));
    out.add("disputed", "Disputed", json!(log.disputes));
    out.text += &text::key_value_lines(&log.rows);
    out.add("encrypted", "Encrypted", archive.is_encrypted());
    out.add("signed", "Signed", !archive.signers().is_empty());
    out.add("fingerprint", "Fingerprint", archive.fingerprint().to_string());
    print_report(&out, args.output.format())?;
    match listing.unreadable.len() {
        0 => Ok(()),
        count => {
            let message = format!("cannot read {count} object(s) in the archive");
            Err(Failure::new(Code::BadData, message).remedy(
                "recover earlier versions of these objects if the storage backend keeps them; the \
                 listed restore points do not need these objects",
            ))
        }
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

pub(super) fn summarize_log(archive: &Archive, listing: &Listing) -> Result<LogSummary, Failure> {
    let (mut rows, mut ranges, log) =
        (Vec::new(), Vec::new(), archive.restorable_log_ranges(listing)?);
    for of_timeline in log.chunk_by(|one, next| one.timeline == next.timeline) {
        for (index, range) in of_timeline.iter().enumerate() {
            // Only a timeline's last range needs an end time: a later range shows that the others
            // ended.
            let until = match index + 1 == of_timeline.len() {
                true => archive.log_end_time(range)?.map(format_time),
                false => None,
            };
            let (first, last) = (group_digits(range.first), group_digits(range.last));
            let as_of = until.as_ref().map_or_else(String::new, |until| format!(", until {until}"));
            let timeline = range.timeline.to_string();
            rows.push((
                "change log",
                format!("revisions {first} to {last}{as_of} (timeline {timeline})"),
            ));
            let (first, last) = (range.first.get(), range.last.get());
            ranges.push(LogSpan { timeline, first, last, until });
        }
    }
    let (mut gaps, mut disputes) = (Vec::new(), Vec::new());
    for LogRange { timeline, first, last } in listing.gaps(&log) {
        let (from, to) = (group_digits(first), group_digits(last));
        rows.push((
            "gap",
            format!(
                "revisions {from} to {to} cannot be restored: they were not captured, or were \
                 pruned (timeline {timeline})"
            ),
        ));
        gaps.push(LogGap { timeline: timeline.to_string(), first: first.get(), last: last.get() });
    }
    for dispute @ Dispute { timeline, first, disputed_by: by } in archive.disputes(listing)? {
        rows.push(("disputed", dispute.to_string()));
        disputes.push(LogDispute {
            timeline: timeline.to_string(),
            first: first.get(),
            by: by.to_string(),
        });
    }
    Ok(LogSummary { ranges, gaps, disputes, rows })
}

fn listing_output(listing: &Listing, verified: &VerificationResults) -> Output {
    let mut out = Output::default();
    let mut rows = Vec::new();
    for base in &listing.bases {
        let facts = &base.header.facts;
        let time = format_time(facts.state_at);
        let revision = facts.last.get();
        out.simple += &format!("{time}, {revision}, {}, {}\n", base.bytes, facts.etcd_version);
        rows.push(vec![
            time,
            revision.to_string(),
            group_digits(facts.records),
            text::format_bytes(facts.logical_bytes),
            text::format_bytes(facts.new_bytes.saturating_add(base.bytes)),
            format_level(base, verified.get(&base.name)),
            facts.etcd_version.clone(),
            facts.cluster.to_string(),
            facts.timeline.to_string(),
        ]);
    }
    out.simple = out.simple.trim_end().to_owned();
    let points = listing.bases.iter().map(|base| base_json(base, verified.get(&base.name)));
    out.add("restorePoints", "Restore points", points.collect::<Vec<_>>());
    out.add("unreadable", "Unreadable", listing.unreadable.len());
    let head =
        ["TIME", "REVISION", "RECORDS", "SIZE", "NEW", "LEVEL", "ETCD", "CLUSTER", "TIMELINE"];
    let mut timelines = listing.bases.iter().map(|base| base.header.facts.timeline);
    let first = timelines.next();
    // Omit the TIMELINE column if all base backups share one timeline.
    let shown = if timelines.all(|it| Some(it) == first) { head.len() - 1 } else { head.len() };
    rows.iter_mut().for_each(|row| row.truncate(shown));
    let head = head.get(..shown).unwrap_or(&head);
    out.text = match rows.is_empty() {
        true => "The archive contains no backups.\n".to_owned(),
        false => text::table(head, &rows),
    };
    out
}

/// Formats the LEVEL column: the verification level and its date. Erased restore points are
/// flagged, because they no longer equal the cluster's data.
fn format_level(base: &BaseEntry, verified: Option<&VerificationRecord>) -> String {
    let known = match verified {
        Some(VerificationRecord { at, level, .. }) => {
            let (at, level) = (format_time(*at), level.map_or("corrupt", level_name));
            format!("{level} {}", at.split('T').next().unwrap_or_default())
        }
        None => verification_level_name(None).to_owned(),
    };
    if base.header.facts.has_erased { known + ", erased" } else { known }
}

fn verification_level_name(verified: Option<&VerificationRecord>) -> &'static str {
    verified.map_or("listed", |verified| verified.level.map_or("damaged", level_name))
}

fn base_json(base: &BaseEntry, verified: Option<&VerificationRecord>) -> Value {
    let facts = &base.header.facts;
    json!({
        "time": format_time(facts.state_at),
        "ended": format_time(facts.ended_at),
        "revision": facts.last.get(),
        "compactRevision": facts.compact.map_or(-1, Revision::get),
        "raftTerm": facts.term.0,
        "raftIndex": facts.index.0,
        "records": facts.records,
        "keys": facts.keys,
        "size": facts.logical_bytes,
        "newBytes": facts.new_bytes.saturating_add(base.bytes),
        "level": verification_level_name(verified),
        "verified": verified.map(|verified| format_time(verified.at)),
        "erased": facts.has_erased,
        "etcdVersion": facts.etcd_version,
        "cluster": facts.cluster.to_string(),
        "timeline": facts.timeline.to_string(),
        "object": base.name,
    })
}
