//! `rekindle archive verify`: reports which restore points are intact, and any problems.

use super::list::add_log_ranges;
use crate::args::{StoreArgs, VerifyArgs, VerifyLevel};
use crate::color::Tone;
use crate::ops::access::archive::parse_source;
use crate::ops::access::key_files::unlock;
use crate::ops::error::Failure;
use crate::ops::source::point::{PointSpec, ResolvedPoint};
use crate::ops::text::{self, group_digits};
use crate::ops::time::{format_time, now};
use crate::output::Output;
use crate::terminal;
use rekindle_archive::{
    Archive, Finding, FindingKind, PointResult as RestorePoint, Traffic, Verdict, Verification,
    VerificationLevel, VerifyProgress, VerifyRequest,
};
use rekindle_protocol::exit::Code;
use serde_json::{Value, json};
use std::sync::atomic::{AtomicU64, Ordering};

pub(super) fn run(args: &VerifyArgs) -> Result<(), Failure> {
    let (archive, point) = open_with_point(&args.archive, &args.store)?;
    let archive = unlock(archive, &args.keys)?;
    let point = match (point, args.latest) {
        (Some(_), true) => {
            return Err(Failure::usage(
                "--latest cannot be used together with a restore point (ARCHIVE@POINT)",
            ));
        }
        (point, false) => point,
        (None, true) => Some(PointSpec::Latest),
    };
    let level = level_from_flag(args.level);
    let only = point.as_ref().map(|point| required_objects(&archive, point)).transpose()?;
    let request = VerifyRequest { level, only, now: now() };
    let stop = terminal::stop_flag()?;
    let verification = Verification::begin(&archive, &request)?;
    let (done, total) = (AtomicU64::new(0), verification.bytes());
    let progress = VerifyProgress { done: &done, stop: &stop };
    // `done` counts complete objects, too rarely to move the bar on a slow link.
    let start = Traffic::total();
    let position = || done.load(Ordering::Relaxed).max(Traffic::since(start).downloaded);
    let mut verdict =
        terminal::watching("verifying", Some(total), position, || verification.run(progress))?;
    if let Some(point) = point.filter(|_| level >= VerificationLevel::Read) {
        let listing = archive.list()?;
        let ResolvedPoint { entry, target: to, .. } = point.resolve(&archive, &listing)?;
        let to = to.unwrap_or(entry.header.facts.last);
        verdict.add_consistency(archive.check_point(&listing, &entry, to)?);
    }
    if let Err(error) = archive.save_verdict(&verdict, now()) {
        eprintln!("note: cannot store the verification result in the archive: {error}");
    }
    let mut out = verdict_output(&verdict, level);
    let log = match request.only {
        None => add_log_ranges(&mut out, &archive, &archive.list()?)?,
        Some(_) => Vec::new(),
    };
    out.text = text(&verdict, level, log);
    out.print(args.output.format())?;
    ensure_intact(&verdict)
}

pub(super) fn level_from_flag(level: VerifyLevel) -> VerificationLevel {
    match level {
        VerifyLevel::Listed => VerificationLevel::Listed,
        VerifyLevel::Read => VerificationLevel::Read,
        VerifyLevel::Proven => VerificationLevel::HashVerified,
    }
}

/// Names of the objects that a restore point needs: its base backup and the following change log
/// segments.
pub(super) fn required_objects(
    archive: &Archive,
    point: &PointSpec,
) -> Result<Vec<String>, Failure> {
    let ResolvedPoint { entry, target: to, .. } = point.resolve(archive, &archive.list()?)?;
    let following = archive.log_after(&entry)?;
    let log = to.into_iter().flat_map(|to| following.segment_names(to)).map(str::to_owned);
    Ok(log.chain([entry.name.clone()]).collect())
}

/// Opens the archive in `ARCHIVE[@POINT]`, and returns the restore point if one was given.
pub(super) fn open_with_point(
    text: &str,
    store: &StoreArgs,
) -> Result<(Archive, Option<PointSpec>), Failure> {
    let text = &store.location(Some(text))?;
    match parse_source(text, store)? {
        // `Latest` is only the parser's default here, not the user's choice.
        Some((archive, PointSpec::Latest)) if !text.ends_with("@latest") => Ok((archive, None)),
        Some((archive, point)) => Ok((archive, Some(point))),
        None => Ok((crate::ops::access::archive::open_archive_at(text, store)?, None)),
    }
}

pub(super) fn level_name(level: VerificationLevel) -> &'static str {
    match level {
        VerificationLevel::Listed => "listed",
        VerificationLevel::Read => "read",
        VerificationLevel::HashVerified => "proven",
    }
}

fn verdict_output(verdict: &Verdict, level: VerificationLevel) -> Output {
    let good = verdict.points.iter().filter(|point| point.level.is_some()).count();
    let (all, word) = (verdict.points.len(), verdict_word(verdict));
    let mut out = Output { simple: format!("{word}, {good}, {all}"), ..Output::default() };
    let tone = match worst_finding(verdict) {
        None => Tone::Good,
        Some(FindingKind::Unavailable) => Tone::Warning,
        Some(_) => Tone::Bad,
    };
    out.highlight(&word, tone);
    out.add("verdict", "Verdict", word);
    out.add("level", "Level", level_name(level));
    out.add("restorePointsGood", "Restore points good", good);
    out.add("restorePointsVerified", "Restore points verified", all);
    out.add("witnesses", "Witnesses that agree", verdict.matching_witnesses);
    let points: Vec<Value> = verdict.points.iter().map(point_json).collect();
    out.json.insert("restorePoints".to_owned(), points.into());
    let findings: Vec<Value> = verdict.findings.iter().map(finding_json).collect();
    out.json.insert("findings".to_owned(), findings.into());
    let not_compared = verdict.not_compared.iter();
    let not_compared = not_compared.map(|(object, why)| json!({ "object": object, "why": why }));
    out.json.insert("notCompared".to_owned(), not_compared.collect());
    out
}

fn verdict_word(verdict: &Verdict) -> String {
    worst_finding(verdict).map_or_else(|| "OK".to_owned(), |word| word.to_string())
}

/// Formats the summary rows and the change log rows `log` as one aligned block, then the findings.
fn text(verdict: &Verdict, level: VerificationLevel, log: Vec<(&'static str, String)>) -> String {
    let intact: Vec<_> = verdict.points.iter().filter(|point| point.level.is_some()).collect();
    let mut rows =
        vec![("verdict", verdict_word(verdict)), ("level", level_name(level).to_owned())];
    rows.push(("restore points", points_line(verdict, &intact)));
    if verdict.matching_witnesses > 0 {
        let line = format!(
            "the archive matches {} HashKV value(s) reported by etcd members",
            group_digits(verdict.matching_witnesses)
        );
        rows.push(("member hashes", line));
    }
    let erased = intact.iter().filter(|point| point.entry.header.facts.has_erased).count();
    if erased > 0 {
        let line = format!(
            "{} restore points had keys erased by archive forget; only their remaining data was \
             verified",
            group_digits(erased)
        );
        rows.push(("erased keys", line));
    }
    for (object, why) in &verdict.not_compared {
        rows.push(("not compared", format!("{object}: {why}")));
    }
    rows.extend(log);
    let mut text = text::key_value_lines(&rows);
    if !verdict.findings.is_empty() {
        let rows: Vec<_> = verdict.findings.iter().map(finding_row).collect();
        text += &text::table(&["FINDING", "REVISIONS", "AFFECTS", "OBJECT", "REASON"], &rows);
    }
    text
}

/// The most severe finding that affects restore points, if any.
fn worst_finding(verdict: &Verdict) -> Option<FindingKind> {
    let words = [
        FindingKind::Lost,
        FindingKind::HashMismatch,
        FindingKind::Forked,
        FindingKind::Unavailable,
    ];
    words.into_iter().find(|word| verdict.has(*word))
}

fn points_line(verdict: &Verdict, remain: &[&RestorePoint]) -> String {
    let all = verdict.points.len();
    let ends = |points: &[&RestorePoint]| {
        let show = |point: &&RestorePoint| {
            let facts = &point.entry.header.facts;
            format!("revision {} ({})", facts.last, format_time(facts.state_at))
        };
        match points {
            [] => String::new(),
            [one] => format!(": {}", show(one)),
            [first, .., last] => format!(": {} to {}", show(first), show(last)),
        }
    };
    match (remain.len(), all) {
        (_, 0) => "none".to_owned(),
        (0, all) => format!("NONE of {} restore point(s) can be restored", group_digits(all)),
        (good, all) if good == all => format!("{} intact{}", group_digits(good), ends(remain)),
        (good, all) => {
            format!("{} of {} intact{}", group_digits(good), group_digits(all), ends(remain))
        }
    }
}

fn finding_row(found: &Finding) -> Vec<String> {
    let revisions =
        found.revisions.map_or_else(|| "-".to_owned(), |(first, last)| format!("{first}-{last}"));
    let takes = match found.affected_bases.len() {
        0 if found.object.ends_with("/log") => "the rest of the change log".to_owned(),
        0 => "nothing".to_owned(),
        1 => "1 restore point".to_owned(),
        count => format!("{} restore points", group_digits(count)),
    };
    vec![found.kind.to_string(), revisions, takes, found.object.clone(), found.reason.clone()]
}

fn finding_json(found: &Finding) -> Value {
    json!({
        "found": found.kind.to_string(),
        "object": found.object,
        "why": found.reason,
        "firstRevision": found.revisions.map(|(first, _)| first.get()),
        "lastRevision": found.revisions.map(|(_, last)| last.get()),
        "takesAway": found.affected_bases,
    })
}

fn point_json(point: &RestorePoint) -> Value {
    let facts = &point.entry.header.facts;
    json!({
        "time": format_time(facts.state_at),
        "revision": facts.last.get(),
        "cluster": facts.cluster.to_string(),
        "timeline": facts.timeline.to_string(),
        "object": point.entry.name,
        "level": point.level.map(level_name),
        "erased": facts.has_erased,
    })
}

fn ensure_intact(verdict: &Verdict) -> Result<(), Failure> {
    let count =
        |word: FindingKind| verdict.findings.iter().filter(|found| found.kind == word).count();
    match worst_finding(verdict) {
        Some(FindingKind::Lost) => {
            let message = format!(
                "{} objects in the archive are missing or corrupt",
                group_digits(count(FindingKind::Lost))
            );
            Err(Failure::new(Code::BadData, message).remedy(
                "repair the archive from a copy with rekindle archive repair ARCHIVE --from \
                 OTHER, or run rekindle save --full to create a new restore point that does not \
                 depend on these objects",
            ))
        }
        Some(FindingKind::HashMismatch) => {
            let message = "HashKV mismatch: the hash that a member reported differs from the hash of the \
                 archived data";
            Err(Failure::new(Code::BadData, message).remedy(
                "compare the members with etcdctl endpoint hashkv --cluster --rev REVISION, and \
                 replace any member that differs; until then, do not rely on either the member or \
                 the backup",
            ))
        }
        Some(FindingKind::Forked) => {
            let message = "conflicting histories: a timeline contains different data for the same \
                        revisions";
            Err(Failure::new(Code::BadData, message).remedy(
                "run rekindle save --full to create a restore point of the current cluster. \
                 Restores of the conflicting revisions are refused, but each base backup is still \
                 valid by itself",
            ))
        }
        Some(_) => {
            let delayed = group_digits(count(FindingKind::Unavailable));
            let message = format!(
                "cannot verify {delayed} object(s) in the archive: the storage backend did not \
                 return them"
            );
            Err(Failure::new(Code::Transient, message))
        }
        None if verdict.points.is_empty() => {
            Err(Failure::new(Code::NotFound, "the archive contains no restore points")
                .remedy("create the first backup with rekindle save or rekindle capture"))
        }
        None => Ok(()),
    }
}
