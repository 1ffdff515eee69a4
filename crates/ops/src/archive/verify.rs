//! `rekindle archive verify`: reports which restore points are intact, and any problems.

use super::list::{LogSummary, summarize_log};
use crate::access::key_files::unlock;
use crate::runtime::context::Context;
use crate::runtime::error::Failure;
use crate::runtime::error::FailureKind;
use crate::runtime::error::suggest;
use crate::runtime::options::{ReadKeyOptions, StorageOptions};
use crate::runtime::outcome::Outcome;
use crate::runtime::report::{Field, Report, Tone};
use crate::runtime::text::{self, group_digits};
use crate::runtime::time::{format_time, now};
use crate::source::point::{names_latest, parse_source};
use crate::source::resolve_point;
use clap::ValueEnum;
use rekindle_archive::points::{Catalog, ResolvedPoint, Selector};
use rekindle_archive::{
    Archive, ArchiveCheck, Finding, FindingKind, PointResult as RestorePoint, Traffic, Verdict,
    Verification, VerificationLevel, VerifyProgress, VerifyRequest,
};
use rekindle_os::advice;
use rekindle_protocol::exit::Code;
use rekindle_protocol::jobs::{SkippedComparison, VerifiedPoint, VerifyFinding, VerifyOutput};
use serde::Serialize;
use std::sync::atomic::{AtomicU64, Ordering};

/// The options of `rekindle archive verify`.
#[derive(Clone, Debug, clap::Args)]
pub struct VerifyOptions {
    /// Archive to verify, or one of its restore points: ARCHIVE[@POINT].
    pub archive: String,
    /// Verification level.
    #[arg(long, value_enum, default_value_t = VerifyLevel::Read)]
    pub level: VerifyLevel,
    /// Verify only the newest restore point.
    #[arg(long)]
    pub latest: bool,
    /// Object storage settings.
    #[command(flatten)]
    pub store: StorageOptions,
    /// Private keys and the expected fingerprint.
    #[command(flatten)]
    pub keys: ReadKeyOptions,
}

/// How thoroughly an archive is verified.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum VerifyLevel {
    /// Check that every required object exists and has the right size.
    Listed,
    /// Read every required object and verify its checksums.
    Read,
    /// Also rebuild each keyspace and compare its HashKV with that of the original snapshot.
    Proven,
}

/// Verifies the archive. The status is an error if a restore point is affected.
pub fn run(context: &Context, options: &VerifyOptions) -> Result<Outcome, Failure> {
    let (archive, point) = open_with_point(context, &options.archive, &options.store)?;
    let archive = unlock(context, archive, &options.keys)?;
    let point = match (point, options.latest) {
        (Some(_), true) => {
            return Err(Failure::usage(
                "--latest cannot be used together with a restore point (ARCHIVE@POINT)",
            ));
        }
        (point, false) => point,
        (None, true) => Some(Selector::default()),
    };
    let level = level_from_flag(options.level);
    let only =
        point.as_ref().map(|point| required_objects(context, &archive, point)).transpose()?;
    let request = VerifyRequest { level, only, now: now() };
    let mut verdict = run_verification(context, &archive, &request)?;
    if let Some(point) = point.filter(|_| level >= VerificationLevel::Read) {
        let catalog = Catalog::read(&archive)?;
        let resolved = resolve_point(context, &catalog, &point)?;
        let report =
            archive.check_point(catalog.listing(), &resolved.entry, resolved.revision())?;
        verdict.add_consistency(report);
    }
    let log = request.only.is_none().then(|| summarize_log(&Catalog::read(&archive)?));
    if !archive.store().is_read_only()
        && let Err(error) = save_result(&archive, &request, &verdict)
    {
        context.info(format!("note: cannot store the verification result in the archive: {error}"));
    }

    let log = log.transpose()?;
    let status = ensure_intact(&verdict).map_err(|failure| {
        let delayed = verdict.findings.iter().find(|it| it.kind == FindingKind::Unavailable);
        match delayed.filter(|_| failure.code == Code::Transient) {
            Some(found) => unreadable_failure(&archive, found, failure.message),
            None => failure,
        }
    });
    Ok(Outcome::new(&VerifyReport { verdict: &verdict, level, log }, status))
}

/// Runs a verification, and shows its progress.
pub(super) fn run_verification(
    context: &Context,
    archive: &Archive,
    request: &VerifyRequest,
) -> Result<Verdict, Failure> {
    let stop = context.stop_flag()?;
    let verification = Verification::begin(archive, request)?;
    let (done, total) = (AtomicU64::new(0), verification.bytes());
    let progress = VerifyProgress { done: &done, stop: &stop };
    // `done` counts complete objects, too rarely to move the bar on a slow link.
    let start = Traffic::total();
    let position = || done.load(Ordering::Relaxed).max(Traffic::since(start).downloaded);
    Ok(context.with_progress("verifying", Some(total), position, || verification.run(progress))?)
}

/// The failure for an object that the storage did not return. It is temporary, unless the object is
/// in Glacier or needs a permission.
pub(super) fn unreadable_failure(archive: &Archive, found: &Finding, message: String) -> Failure {
    match archive.store().read_refusal(&found.object) {
        Some(refusal) => Failure { message: format!("{message}: {refusal}"), ..refusal.into() },
        None => Failure::new(Code::Transient, message),
    }
}

/// Stores the result for each restore point, and whether the whole archive has passed.
pub(super) fn save_result(
    archive: &Archive,
    request: &VerifyRequest,
    verdict: &Verdict,
) -> Result<(), rekindle_archive::Error> {
    archive.save_verdict(verdict, now())?;
    let check = match request.level {
        _ if request.only.is_some() || ensure_intact(verdict).is_err() => return Ok(()),
        VerificationLevel::Listed => return Ok(()),
        VerificationLevel::Read => ArchiveCheck::Read,
        VerificationLevel::HashVerified => ArchiveCheck::HashVerified,
    };
    archive.save_passed_check(check, request.now, None)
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
    context: &Context,
    archive: &Archive,
    point: &Selector,
) -> Result<Vec<String>, Failure> {
    let catalog = Catalog::read(archive)?;
    let ResolvedPoint { entry, target: to, .. } = resolve_point(context, &catalog, point)?;
    let following = catalog.log_after(&entry)?;
    let log = to.into_iter().flat_map(|to| following.segment_names(to)).map(str::to_owned);
    Ok(log.chain([entry.name.clone()]).collect())
}

/// Opens the archive in `ARCHIVE[@POINT]`, and returns the restore point if one was given.
pub(super) fn open_with_point(
    context: &Context,
    text: &str,
    store: &StorageOptions,
) -> Result<(Archive, Option<Selector>), Failure> {
    let text = &store.location(Some(text))?;
    match parse_source(context, text, store)? {
        // `Latest` is only the parser's default here, not the user's choice.
        Some((archive, point)) if point == Selector::default() && !names_latest(text) => {
            Ok((archive, None))
        }
        Some((archive, point)) => Ok((archive, Some(point))),
        None => Ok((crate::access::archive::open_archive_at(context, text, store)?, None)),
    }
}

pub(super) fn level_name(level: VerificationLevel) -> &'static str {
    match level {
        VerificationLevel::Listed => "listed",
        VerificationLevel::Read => "read",
        VerificationLevel::HashVerified => "proven",
    }
}

/// The result of a verification.
struct VerifyReport<'a> {
    verdict: &'a Verdict,
    level: VerificationLevel,
    /// The state of the change log, unless only one restore point was verified.
    log: Option<LogSummary>,
}

impl Report for VerifyReport<'_> {
    const FIELDS: &'static [Field] = &[
        ("verdict", "Verdict"),
        ("level", "Level"),
        ("restorePointsGood", "Restore points good"),
        ("restorePointsVerified", "Restore points verified"),
        ("witnesses", "Witnesses that agree"),
        ("log", "Log"),
        ("gaps", "Gaps"),
        ("disputed", "Disputed"),
    ];
    const COLUMNS: &'static [&'static str] =
        &["verdict", "restorePointsGood", "restorePointsVerified"];

    fn json(&self) -> impl Serialize {
        let verdict = self.verdict;
        let log = self.log.as_ref();
        let skipped = |(object, why): (&String, &String)| SkippedComparison {
            object: object.clone(),
            why: why.clone(),
        };
        VerifyOutput {
            verdict: verdict_word(verdict),
            level: level_name(self.level).to_owned(),
            restore_points_good: verdict
                .points
                .iter()
                .filter(|point| point.level.is_some())
                .count(),
            restore_points_verified: verdict.points.len(),
            witnesses: verdict.matching_witnesses,
            witnesses_not_compared: verdict.incomparable_witnesses,
            restore_points: verdict.points.iter().map(verified_point).collect(),
            findings: verdict.findings.iter().map(verify_finding).collect(),
            not_compared: verdict.not_compared.iter().map(skipped).collect(),
            log: log.map(|log| log.ranges.clone()),
            gaps: log.map(|log| log.gaps.clone()),
            disputed: log.map(|log| log.disputes.clone()),
        }
    }

    fn text(&self) -> String {
        let log_rows = self.log.as_ref().map(|log| log.rows.clone()).unwrap_or_default();
        verdict_text(self.verdict, self.level, log_rows)
    }

    fn highlights(&self) -> Vec<(String, Tone)> {
        let tone = match worst_finding(self.verdict) {
            None => Tone::Good,
            Some(FindingKind::Unavailable) => Tone::Warning,
            Some(_) => Tone::Bad,
        };
        vec![(verdict_word(self.verdict), tone)]
    }
}

fn verdict_word(verdict: &Verdict) -> String {
    worst_finding(verdict).map_or_else(|| "OK".to_owned(), |word| word.to_string())
}

/// Describes the comparison with the member hashes. Mismatches are listed as findings.
fn member_hashes_line(verdict: &Verdict) -> String {
    let mut line = match verdict.matching_witnesses {
        0 if verdict.has(FindingKind::HashMismatch) => "none matches the archive".to_owned(),
        0 => "not checked (not an error): the archive has no usable HashKV value from etcd.\nThe \
             restore points were checked only against their own checksums"
            .to_owned(),
        count => format!(
            "the backups match {} from etcd (checked up to revision {})",
            text::count(count, "HashKV value"),
            verdict.newest_witness
        ),
    };
    if verdict.incomparable_witnesses > 0 {
        let count = text::count(verdict.incomparable_witnesses, "value");
        line += &format!(
            ". {count} could not be compared, because these restore points lack the key \
             versions that were hashed"
        );
    }
    line
}

/// Formats the summary rows and the change log rows `log` as one aligned block, then the findings.
fn verdict_text(
    verdict: &Verdict,
    level: VerificationLevel,
    log: Vec<(&'static str, String)>,
) -> String {
    let intact: Vec<_> = verdict.points.iter().filter(|point| point.level.is_some()).collect();
    let mut rows =
        vec![("verdict", verdict_word(verdict)), ("level", level_name(level).to_owned())];
    rows.push(("restore points", points_line(verdict, &intact)));
    if level == VerificationLevel::HashVerified {
        rows.push(("etcd HashKV", member_hashes_line(verdict)));
    }
    let erased = intact.iter().filter(|point| point.entry.header.facts.has_erased).count();
    if erased > 0 {
        let line = format!(
            "`rekindle archive forget` erased etcd keys from {}. Only the remaining data was verified",
            text::count(erased, "restore point")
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
            [first, .., last] => {
                format!(": the oldest is {}, the newest is {}", show(first), show(last))
            }
        }
    };
    match (remain.len(), all) {
        (_, 0) => "none".to_owned(),
        (0, all) => format!("NONE can be restored ({} checked)", group_digits(all)),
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
        0 if found.is_history_record() => "which history is restored".to_owned(),
        0 => "nothing".to_owned(),
        count => text::count(count, "restore point"),
    };
    vec![found.kind.to_string(), revisions, takes, found.object.clone(), found.reason.clone()]
}

fn verify_finding(found: &Finding) -> VerifyFinding {
    VerifyFinding {
        found: found.kind.to_string(),
        object: found.object.clone(),
        why: found.reason.clone(),
        first_revision: found.revisions.map(|(first, _)| first.get()),
        last_revision: found.revisions.map(|(_, last)| last.get()),
        takes_away: found.affected_bases.clone(),
    }
}

fn verified_point(point: &RestorePoint) -> VerifiedPoint {
    let facts = &point.entry.header.facts;
    VerifiedPoint {
        time: format_time(facts.state_at),
        revision: facts.last.get(),
        cluster: facts.cluster.to_string(),
        timeline: facts.timeline.to_string(),
        object: point.entry.name.clone(),
        level: point.level.map(|level| level_name(level).to_owned()),
        erased: facts.has_erased,
    }
}

pub(super) fn ensure_intact(verdict: &Verdict) -> Result<(), Failure> {
    let count =
        |word: FindingKind| verdict.findings.iter().filter(|found| found.kind == word).count();
    match worst_finding(verdict) {
        Some(FindingKind::Lost) => {
            let objects = count(FindingKind::Lost);
            let message = format!(
                "{} in the archive {} missing or corrupt",
                text::count(objects, "object"),
                if objects == 1 { "is" } else { "are" }
            );
            let repair = advice!(
                "choose one:\n  - If you have a copy of the archive (COPY is its path or URL), run ",
                suggest::repair_archive()
            );
            let mut lost = verdict.findings.iter().filter(|found| found.kind == FindingKind::Lost);
            let remedy = if lost.all(Finding::is_name_or_record) {
                advice!(repair, "\n  - If you have no copy, give up what is lost with ")
            } else {
                advice!(
                    repair,
                    "\n  - If you have no copy, take a new backup with ",
                    suggest::save_base_backup(),
                    ". Then give up what is lost with "
                )
            };
            let remedy = remedy.then(suggest::accept_loss());
            Err(Failure::new(Code::BadData, message)
                .of_kind(FailureKind::CorruptArchive)
                .remedy(remedy))
        }
        Some(FindingKind::HashMismatch) => {
            let message = "HashKV mismatch: a member reported a different hash than the archived \
                 data has";
            Err(Failure::new(Code::BadData, message).remedy(
                "do not replace any member yet. The member that differs may have the only \
                 complete copy. Run `rekindle doctor` on a member's host. Until you know the \
                 cause, trust neither that member nor the backup",
            ))
        }
        Some(FindingKind::Forked) => {
            let message = "conflicting histories: the archive contains different data for the same \
                        revisions";
            Err(Failure::new(Code::BadData, message).remedy(advice!(
                "run ",
                suggest::save_base_backup(),
                " to create a restore point of the current cluster. A restore of the conflicting \
                 revisions is refused. You can still restore each base backup"
            )))
        }
        Some(_) => {
            let delayed = text::count(count(FindingKind::Unavailable), "object");
            let message = format!(
                "cannot verify {delayed} in the archive: the storage backend did not return the \
                 data"
            );
            Err(Failure::new(Code::Transient, message))
        }
        None if verdict.points.is_empty() => {
            Err(Failure::new(Code::NotFound, "the archive contains no restore points")
                .remedy(advice!("create the first backup with ", suggest::save_base_backup())))
        }
        None => Ok(()),
    }
}
