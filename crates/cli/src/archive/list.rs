//! `rekindle archive list`: prints an archive's restore points.

use super::verify::level_name;
use super::{open_at, shown};
use crate::args::ListArgs;
use crate::failure::{Code, Failure};
use crate::output::{self, Output, grouped};
use rekindle_archive::{Archive, BaseEntry, Dispute, Listing, LogRange, Verified};
use rekindle_etcd::Revision;
use serde_json::{Value, json};
use std::collections::BTreeMap;

/// Stored verification results, keyed by the object name of the base backup.
type Found = BTreeMap<String, Verified>;

pub(super) fn run(args: &ListArgs) -> Result<(), Failure> {
    let place = args.store.place(args.archive.as_deref())?;
    let archive = open_at(&place, &args.store)?;
    super::key_files::check_fingerprint(&archive, args.fingerprint)?;
    let listing = archive.list()?;
    for error in &listing.unreadable {
        eprintln!("warning: {error}");
    }
    // Verification results are unsigned, so anyone with write access could forge them. They are
    // ignored if the archive requires signatures.
    let verified = if archive.signers().is_empty() { archive.verified() } else { Ok(Found::new()) };
    let verified = verified.unwrap_or_else(|error| {
        eprintln!("warning: cannot show the verification results: {error}");
        Found::new()
    });
    let mut out = listing_output(&listing, &verified);
    let log = add_log(&mut out, &archive, &listing)?;
    out.text += &output::lines(&log);
    out.add("encrypted", "Encrypted", archive.is_sealed());
    out.add("signed", "Signed", !archive.signers().is_empty());
    out.add("fingerprint", "Fingerprint", archive.fingerprint().to_string());
    out.print(args.output.format())?;
    match listing.unreadable.len() {
        0 => Ok(()),
        count => {
            let what = format!("cannot read {count} object(s) in the archive");
            Err(Failure::new(Code::BadData, what).remedy(
                "recover earlier versions of these objects if the storage backend keeps them; the \
                 listed restore points do not need these objects",
            ))
        }
    }
}

/// Adds the change log's ranges, gaps and disputes to `out`. Every revision in a range is a restore
/// point.
///
/// Returns the text rows, so that the caller can align them with its own.
pub(super) fn add_log(
    out: &mut Output,
    archive: &Archive,
    listing: &Listing,
) -> Result<Vec<(&'static str, String)>, Failure> {
    let (mut rows, mut told, log) = (Vec::new(), Vec::new(), archive.log_of(listing)?);
    for of_timeline in log.chunk_by(|one, next| one.timeline == next.timeline) {
        for (place, range) in of_timeline.iter().enumerate() {
            // Only a timeline's last range needs an end time: a later range shows that the others
            // ended.
            let until = match place + 1 == of_timeline.len() {
                true => archive.log_until(range)?.map(shown),
                false => None,
            };
            let (first, last) = (grouped(range.first), grouped(range.last));
            let as_of = until.as_ref().map_or_else(String::new, |until| format!(", until {until}"));
            let timeline = range.timeline.to_string();
            rows.push((
                "change log",
                format!("revisions {first} to {last}{as_of} (timeline {timeline})"),
            ));
            let (first, last) = (range.first.get(), range.last.get());
            told.push(
                json!({ "timeline": timeline, "first": first, "last": last, "until": until }),
            );
        }
    }
    let (mut gaps, mut disputes) = (Vec::new(), Vec::new());
    for LogRange { timeline, first, last } in listing.gaps(&log) {
        let (from, to) = (grouped(first), grouped(last));
        rows.push((
            "gap",
            format!(
                "revisions {from} to {to} cannot be restored: they were not captured, or were \
                 pruned (timeline {timeline})"
            ),
        ));
        gaps.push(
            json!({ "timeline": timeline.to_string(), "first": first.get(), "last": last.get() }),
        );
    }
    for dispute @ Dispute { timeline, first, by } in archive.disputes(listing)? {
        rows.push(("disputed", dispute.to_string()));
        disputes.push(
            json!({ "timeline": timeline.to_string(), "first": first.get(), "by": by.to_string() }),
        );
    }
    out.add("log", "Log", told);
    out.add("gaps", "Gaps", gaps);
    out.add("disputed", "Disputed", disputes);
    Ok(rows)
}

fn listing_output(listing: &Listing, verified: &Found) -> Output {
    let mut out = Output::default();
    let mut rows = Vec::new();
    for base in &listing.bases {
        let facts = &base.header.facts;
        let time = shown(facts.state);
        let revision = facts.last.get();
        out.simple += &format!("{time}, {revision}, {}, {}\n", base.bytes, facts.etcd);
        rows.push(vec![
            time,
            revision.to_string(),
            grouped(facts.records),
            output::bytes(facts.logical_bytes),
            output::bytes(facts.new_bytes.saturating_add(base.bytes)),
            level(base, verified.get(&base.name)),
            facts.etcd.clone(),
            facts.cluster.to_string(),
            facts.timeline.to_string(),
        ]);
    }
    out.simple = out.simple.trim_end().to_owned();
    let points = listing.bases.iter().map(|base| to_json(base, verified.get(&base.name)));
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
        false => output::table(head, &rows),
    };
    out
}

/// Formats the LEVEL column: the verification level and its date. Erased restore points are
/// flagged, because they no longer equal the cluster's data.
fn level(base: &BaseEntry, verified: Option<&Verified>) -> String {
    let known = match verified {
        Some(Verified { at, level, .. }) => {
            let (at, level) = (shown(*at), level.map_or("corrupt", level_name));
            format!("{level} {}", at.split('T').next().unwrap_or_default())
        }
        None => level_name_of(None).to_owned(),
    };
    if base.header.facts.erased { known + ", erased" } else { known }
}

fn level_name_of(verified: Option<&Verified>) -> &'static str {
    verified.map_or("listed", |verified| verified.level.map_or("damaged", level_name))
}

fn to_json(base: &BaseEntry, verified: Option<&Verified>) -> Value {
    let facts = &base.header.facts;
    json!({
        "time": shown(facts.state),
        "ended": shown(facts.ended),
        "revision": facts.last.get(),
        "compactRevision": facts.compact.map_or(-1, Revision::get),
        "raftTerm": facts.term.0,
        "raftIndex": facts.index.0,
        "records": facts.records,
        "keys": facts.keys,
        "size": facts.logical_bytes,
        "newBytes": facts.new_bytes.saturating_add(base.bytes),
        "level": level_name_of(verified),
        "verified": verified.map(|verified| shown(verified.at)),
        "erased": facts.erased,
        "etcdVersion": facts.etcd,
        "cluster": facts.cluster.to_string(),
        "timeline": facts.timeline.to_string(),
        "object": base.name,
    })
}
