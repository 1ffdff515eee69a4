//! `rekindle archive prune`: deletes old base backups and, in a later run, the data that only they
//! needed.

use crate::access::archive::open_archive;
use crate::access::key_files::unlock;
use crate::runtime::context::Context;
use crate::runtime::error::suggest;
use crate::runtime::error::{Failure, split_name_file};
use crate::runtime::options::{ReadKeyOptions, RetentionOptions, StorageOptions};
use crate::runtime::outcome::Outcome;
use crate::runtime::report::{Field, Report};
use crate::runtime::text;
use crate::runtime::time::{format_time, now};
use rekindle_archive::{
    BaseEntry, Error, GRACE_PERIOD_MS, ListedObject, LogRange, PrunePlan, PruneRequest,
    PruneSummary, RetentionPolicy, RetentionReason, plan_prune,
};
use rekindle_os::advice;
use rekindle_os::command::ShellCommand;
use rekindle_os::fs::set_private_umask;
use rekindle_protocol::exit::Code;
use rekindle_protocol::jobs::{
    PruneOutput, PrunePlanOutput, RestorePointDecision, UndeletedObject,
};
use serde::Serialize;

/// The options of `rekindle archive prune`.
#[derive(Clone, Debug, clap::Args)]
pub struct PruneOptions {
    /// Path or URL of the archive
    pub archive: String,
    /// The retention rules.
    #[command(flatten)]
    pub rules: RetentionOptions,
    /// Maximum number of restore points to delete in one run, oldest first
    #[arg(long, value_name = "N", default_value_t = 1000)]
    pub max_removals: usize,
    /// Print the plan without deleting anything
    #[arg(long)]
    pub dry_run: bool,
    /// Skip the confirmation prompt
    #[arg(long)]
    pub yes: bool,
    /// Object storage settings.
    #[command(flatten)]
    pub store: StorageOptions,
    /// Private keys and the expected fingerprint.
    #[command(flatten)]
    pub keys: ReadKeyOptions,
}

/// Plans and executes a prune. The status is an error if the storage refused a deletion.
pub fn run(context: &Context, options: &PruneOptions) -> Result<Outcome, Failure> {
    let archive = open_archive(context, &options.archive, &options.store.with_read_cache())?;
    // A prune depends on the order of its listings.
    let archive = unlock(context, archive, &options.keys)?.uncached();
    set_private_umask();
    let (policy, bases_max) = (options.rules.policy().with_default_window(), options.max_removals);
    let keeps_log = policy.pitr_window.is_some();
    let request =
        PruneRequest { policy, max_deletions: bases_max, grace_ms: GRACE_PERIOD_MS, now: now() };
    let plan = plan_prune(&archive, &request).map_err(planning_error)?;
    if options.rules == RetentionOptions::default()
        || options.rules.policy() == RetentionPolicy::default()
    {
        context.info(
            "no retention rule applies to the backups, so all restore points are kept; add a rule \
             such as --keep-daily to delete old ones",
        );
    }
    if plan.kept_lost > 0 {
        let repair = ShellCommand::rekindle("archive repair").location(archive.store().location());
        context.warn(format!(
            "the prune keeps {} that cannot be restored, in addition to the intact ones. If no \
             copy of the archive has the lost data, run `{}`",
            text::count(plan.kept_lost, "base backup"),
            context.suggest(repair.arg("--accept-loss"))
        ));
    }
    let planned = PrunePlanReport { plan: &plan, keeps_log };
    if options.dry_run {
        return Ok(Outcome::new(&planned, Ok(())));
    }
    let to_delete = plan.bases_to_delete().count();
    if (to_delete > 0 || !plan.log.is_empty()) && !options.yes {
        context.show(&planned.text());
        let what = match to_delete {
            0 => "Part of the change log will be deleted.".to_owned(),
            to_delete => format!("{} will be deleted.", text::count(to_delete, "restore point")),
        };
        context.confirm(&what)?;
    }
    let bases: Vec<_> = plan.bases.iter().map(decision).collect();
    let done = plan.execute(&archive)?;
    if done.retained_erased > 0 {
        context.warn(format!(
            "erased data is still stored: the bucket retains {} with erased keys",
            text::count(done.retained_erased, "object")
        ));
    }
    let status = match done.undeletable.len() {
        0 => Ok(()),
        count => {
            let what = format!(
                "cannot delete {}: the storage backend refused the deletion",
                text::count(count, "object")
            );
            Err(Failure::new(Code::Failed, what).remedy(
                "run the prune again after the object lock expires or delete permission is granted",
            ))
        }
    };
    Ok(Outcome::new(&PruneReport { done: &done, decisions: bases }, status))
}

/// Wraps a planning error. Nothing may be deleted unless the dependencies of every base backup are
/// known.
fn planning_error(error: Error) -> Failure {
    let is_name = matches!(&error, Error::Json { object, .. } if split_name_file(object).is_some());
    let mut failure = Failure::from(error);
    failure.message = format!("prune failed, and nothing was deleted. Cause: {}", failure.message);
    let give_up = advice!("give up what is lost with ", suggest::accept_loss());
    match (failure.code, failure.remedy.clone()) {
        (Code::BadData, Some(remedy)) if is_name => {
            failure.remedy(advice!(remedy, "\n  - If backups are lost too, ", give_up))
        }
        (Code::BadData, _) => failure.remedy(advice!(
            "repair the archive from a copy with ",
            suggest::repair_archive(),
            ". If there is no copy, ",
            give_up
        )),
        _ => failure,
    }
}

fn decision((base, reason): &(BaseEntry, RetentionReason)) -> RestorePointDecision {
    let facts = &base.header.facts;
    RestorePointDecision {
        object: base.name.clone(),
        time: format_time(facts.state_at),
        revision: facts.last.get(),
        stays: reason.is_kept(),
        reason: reason.to_string(),
    }
}

/// What a prune would delete.
struct PrunePlanReport<'a> {
    plan: &'a PrunePlan,
    /// Whether the rules keep a period of the change log.
    keeps_log: bool,
}

impl Report for PrunePlanReport<'_> {
    const FIELDS: &'static [Field] = &[
        ("removed", "Removed"),
        ("marked", "Marked"),
        ("collected", "Collected"),
        ("unfinished", "Unfinished"),
        ("hostFiles", "Host files"),
        ("markedBytes", "Marked bytes"),
        ("collectedBytes", "Collected bytes"),
    ];
    const COLUMNS: &'static [&'static str] = &["removed", "marked", "collected"];

    fn json(&self) -> impl Serialize {
        let plan = self.plan;
        PrunePlanOutput {
            removed: plan.bases_to_delete().count(),
            marked: plan.marked.len(),
            collected: plan.collected.len(),
            unfinished: plan.staged,
            host_files: plan.files.len(),
            marked_bytes: total_bytes(&plan.marked),
            collected_bytes: total_bytes(&plan.collected),
            restore_points: plan.bases.iter().map(decision).collect(),
            log_going: plan.log.iter().map(|range| [range.first.get(), range.last.get()]).collect(),
        }
    }

    fn text(&self) -> String {
        plan_text(self.plan, self.keeps_log)
    }
}

fn total_bytes(objects: &[ListedObject]) -> u64 {
    objects.iter().map(|it| it.bytes).sum()
}

fn plan_text(plan: &PrunePlan, keeps_log: bool) -> String {
    let to_delete = plan.bases_to_delete().count();
    let row = |(base, reason): &(BaseEntry, RetentionReason)| {
        let facts = &base.header.facts;
        let action = if reason.is_kept() { "keep" } else { "delete" };
        let (time, revision) = (format_time(facts.state_at), facts.last.get().to_string());
        vec![time, revision, facts.cluster.to_string(), action.to_owned(), reason.to_string()]
    };
    let rows: Vec<_> = plan.bases.iter().map(row).collect();
    let table = text::table(&["TIME", "REVISION", "CLUSTER", "ACTION", "REASON"], &rows);
    table
        + &text::key_value_lines(&[
            (
                "base backups",
                format!("{} will be deleted", text::count(to_delete, "restore point")),
            ),
            ("change log", describe_log_pruning(plan, keeps_log)),
            (
                "unused data",
                format_objects(
                    plan.marked.len(),
                    total_bytes(&plan.marked),
                    "will be marked as unused now, and a prune can delete the data 24 hours later",
                ),
            ),
            (
                "marked data",
                format_objects(
                    plan.collected.len(),
                    total_bytes(&plan.collected),
                    "will be deleted (marked as unused by an earlier prune)",
                ),
            ),
            (
                "host files",
                format_objects(
                    plan.files.len(),
                    total_bytes(&plan.files),
                    "will be deleted (older than every restore point)",
                ),
            ),
            (
                "partial files",
                match plan.staged {
                    0 => "none".to_owned(),
                    count => format!(
                        "{} left by an interrupted process will be deleted",
                        text::count(count, "file")
                    ),
                },
            ),
        ])
}

/// Describes the change log ranges that will be deleted or will lose their timestamps.
fn describe_log_pruning(plan: &PrunePlan, keeps_log: bool) -> String {
    let remedy = match keeps_log {
        true => "older than --pitr-window",
        false => "--pitr-window is 0",
    };
    let dated = match format_ranges(&plan.undated) {
        None => String::new(),
        Some(ranges) => format!(
            "the timestamps of {ranges} will be deleted ({remedy}). You can then restore with \
             --to-revision, but not with --to-time"
        ),
    };
    match format_ranges(&plan.log) {
        None if dated.is_empty() => "nothing will be deleted".to_owned(),
        None => dated,
        Some(ranges) => format!(
            "{ranges} will be deleted, so these restore points between base backups will be \
             lost ({remedy}){}{dated}",
            if dated.is_empty() { "" } else { "\n" }
        ),
    }
}

/// Formats the first few ranges and the number of remaining ones; `None` if `ranges` is empty.
/// Ranges of different timelines are merged where they overlap.
fn format_ranges(ranges: &[LogRange]) -> Option<String> {
    const SHOWN: usize = 3;
    let mut ranges: Vec<_> = ranges.iter().map(|range| (range.first, range.last)).collect();
    ranges.sort_unstable();
    ranges.dedup_by(|next, kept| {
        let overlaps = next.0 <= kept.1;
        if overlaps {
            kept.1 = kept.1.max(next.1);
        }
        overlaps
    });
    if let [(first, last)] = ranges.as_slice() {
        return Some(text::revision_range(first, last));
    }
    let shown = ranges.iter().take(SHOWN).map(|(first, last)| {
        if first == last { first.to_string() } else { format!("{first} to {last}") }
    });
    let shown: Vec<_> = shown.collect();
    let more = match ranges.len().saturating_sub(SHOWN) {
        0 => String::new(),
        more => format!(" and {}", text::count(more, "more range")),
    };
    (!ranges.is_empty()).then(|| format!("revisions {}{more}", shown.join(", ")))
}

fn format_objects(count: usize, bytes: u64, which: &str) -> String {
    match count {
        0 => "none".to_owned(),
        _ => format!("{} ({}) {which}", text::count(count, "object"), text::format_bytes(bytes)),
    }
}

/// The result of a prune.
struct PruneReport<'a> {
    done: &'a PruneSummary,
    /// The decisions of the plan.
    decisions: Vec<RestorePointDecision>,
}

impl Report for PruneReport<'_> {
    const FIELDS: &'static [Field] = &[
        ("removed", "Removed"),
        ("marked", "Marked"),
        ("collected", "Collected"),
        ("collectedBytes", "Collected bytes"),
        ("unfinished", "Unfinished"),
    ];
    const COLUMNS: &'static [&'static str] = &["removed", "marked", "collected"];

    fn json(&self) -> impl Serialize {
        /// A retention policy can protect a month of segments, too many for a job record.
        const MAX_LISTED: usize = 100;
        let done = self.done;
        let mut restore_points = self.decisions.clone();
        for point in &mut restore_points {
            if done.retained.iter().any(|(name, _)| *name == point.object) {
                point.stays = true;
                "retained by the bucket".clone_into(&mut point.reason);
            }
        }
        let held = done.undeletable.iter().chain(done.retained.iter().take(MAX_LISTED));
        PruneOutput {
            removed: done.bases,
            marked: done.marked,
            collected: done.collected,
            collected_bytes: done.collected_bytes,
            unfinished: done.staged,
            restore_points,
            held: undeleted_objects(&held.cloned().collect::<Vec<_>>()),
            retained: done.retained.len(),
        }
    }

    fn text(&self) -> String {
        let done = self.done;
        let summary = text::key_value_lines(&[
            ("deleted", text::count(done.bases, "restore point")),
            (
                "marked",
                match done.marked {
                    0 => "0 unused archive objects for deletion".to_owned(),
                    count => format!(
                        "{} for deletion. Run `rekindle archive prune` again after 24 hours to \
                         free the space",
                        text::count(count, "unused archive object")
                    ),
                },
            ),
            (
                "freed",
                format_objects(
                    done.collected,
                    done.collected_bytes,
                    "deleted after being unused for 24 hours",
                ),
            ),
        ]);
        summary + &retained_text(done) + &undeleted_text(&done.undeletable)
    }
}

fn retained_text(done: &PruneSummary) -> String {
    let Some((name, reason)) = done.retained.first() else { return String::new() };
    let kept = format!(
        "{} protected by the bucket's retention policy or a hold. A later prune will try again",
        text::count(done.retained.len(), "object")
    );
    text::key_value_lines(&[("kept", kept), ("first", format!("{name}: {reason}"))])
}

/// The objects that the storage backend refused to delete, each with its reason.
pub(super) fn undeleted_objects(undeleted: &[(String, String)]) -> Vec<UndeletedObject> {
    undeleted.iter().cloned().map(|(object, reason)| UndeletedObject { object, reason }).collect()
}

/// Formats the same list as [`undeleted_objects`].
pub(super) fn undeleted_text(undeleted: &[(String, String)]) -> String {
    let line = |(name, reason): &(String, String)| ("not deleted", format!("{name}: {reason}"));
    text::key_value_lines(&undeleted.iter().map(line).collect::<Vec<_>>())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn merges_overlapping_ranges() {
        let ranges = [(1, 20, 30), (1, 2, 6), (2, 2, 11), (3, 4, 5)].map(|(id, first, last)| {
            let [first, last] = [first, last].map(|it| rekindle_etcd::Revision::new(it).unwrap());
            LogRange { timeline: rekindle_archive::format::TimelineId([id; 16]), first, last }
        });
        assert_eq!(format_ranges(&ranges).as_deref(), Some("revisions 2 to 11, 20 to 30"));
    }

    #[test]
    fn the_default_window_only_adds_to_the_rules() {
        const DAY_MS: i64 = 24 * 3600 * 1000;
        let limit = RetentionOptions { ttl: Some(30 * 24 * 3600), ..RetentionOptions::default() };
        let policy = limit.policy().with_default_window();
        assert_eq!((policy.pitr_window, policy.last), (Some(7 * DAY_MS), usize::MAX));
        let none = RetentionOptions { keep_log: Some(std::time::Duration::ZERO), ..limit.clone() };
        assert_eq!(none.policy().with_default_window(), limit.policy());
    }

    #[test]
    fn deletes_nothing_without_rules() {
        let policy = RetentionOptions::default().policy();
        assert_eq!(
            (policy.last, policy.pitr_window),
            (usize::MAX, Some(i64::MAX)),
            "nothing is deleted"
        );
        let policy = RetentionOptions { ttl: Some(3600), ..RetentionOptions::default() }.policy();
        assert_eq!(
            policy,
            RetentionPolicy { max_age: Some(3_600_000), ..RetentionPolicy::default() }
        );
    }
}
