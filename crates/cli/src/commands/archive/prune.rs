//! `rekindle archive prune`: deletes old base backups and, in a later run, the data that only they
//! needed.

use crate::args::keys::ReadKeyArgs;
use crate::args::{OutputArgs, StoreArgs};
use crate::ops::access::archive::open_archive;
use crate::ops::access::key_files::unlock;
use crate::ops::error::Failure;
use crate::ops::text::{self, group_digits};
use crate::ops::time::{format_time, now, parse_duration};
use crate::output::Output;
use crate::terminal;
use clap::Args as ClapArgs;
use rekindle_archive::{
    BaseEntry, Error, GRACE_PERIOD_MS, LogRange, PrunePlan, PruneRequest, PruneSummary,
    RetentionPolicy, RetentionReason, plan_prune,
};
use rekindle_os::fs::set_private_umask;
use rekindle_protocol::exit::Code;
use serde_json::{Value, json};
use std::time::Duration;

/// Delete old restore points from an archive according to retention rules
///
/// A restore point is kept if any --keep-* rule selects it. --ttl and --max-backups override those
/// rules. The newest restore point of each cluster is always kept, and so is the newest complete
/// one. Without any rule, no restore point is deleted.
///
/// Data that no restore point needs is marked first, and deleted by a prune that runs at least 24
/// hours later. Hours, days, weeks and months are in UTC. If any rule is given, the change log
/// between base backups is kept only for --pitr-window.
#[derive(Debug, ClapArgs)]
pub(crate) struct PruneArgs {
    /// Path or URL of the archive
    pub archive: String,
    #[command(flatten)]
    pub rules: RetentionArgs,
    /// Maximum number of restore points to delete in one run, oldest first
    #[arg(long, value_name = "N", default_value_t = 1000)]
    pub max_removals: usize,
    /// Print the plan without deleting anything
    #[arg(long)]
    pub dry_run: bool,
    /// Skip the confirmation prompt
    #[arg(long)]
    pub yes: bool,
    #[command(flatten)]
    pub store: StoreArgs,
    #[command(flatten)]
    pub keys: ReadKeyArgs,
    #[command(flatten)]
    pub output: OutputArgs,
}

/// Retention rules for restore points and snapshots.
#[derive(Clone, Debug, Default, PartialEq, Eq, ClapArgs)]
#[command(next_help_heading = "Retention rules")]
pub(crate) struct RetentionArgs {
    /// Keep the change log for this duration (for example, 7d), with the base backup that it needs
    #[arg(long = "pitr-window", alias = "keep-log", value_name = "DURATION", value_parser = parse_duration)]
    pub keep_log: Option<Duration>,
    /// Keep all backups newer than this duration (for example, 36h)
    #[arg(long, value_name = "DURATION", value_parser = parse_duration)]
    pub keep_within: Option<Duration>,
    /// Keep the newest backup per hour, for N hours
    #[arg(long, value_name = "N")]
    pub keep_hourly: Option<usize>,
    /// Keep the newest backup per day, for N days
    #[arg(long, value_name = "N")]
    pub keep_daily: Option<usize>,
    /// Keep the newest backup per week, for N weeks
    #[arg(long, value_name = "N")]
    pub keep_weekly: Option<usize>,
    /// Keep the newest backup per month, for N months
    #[arg(long, value_name = "N")]
    pub keep_monthly: Option<usize>,
    /// Keep the N newest backups
    #[arg(long, value_name = "N")]
    pub keep_last: Option<usize>,
    /// Delete backups older than this number of seconds, even if a --keep-* rule selects them
    #[arg(long, value_name = "SECONDS")]
    pub ttl: Option<u64>,
    /// Keep at most N backups of each cluster, even if --keep-* rules select more
    #[arg(long, value_name = "N")]
    pub max_backups: Option<usize>,
}

impl RetentionArgs {
    pub(crate) fn policy(&self) -> RetentionPolicy {
        if *self == Self::default() {
            return RetentionPolicy {
                last: usize::MAX,
                pitr_window: Some(i64::MAX),
                ..RetentionPolicy::default()
            };
        }
        let ms = |time: Duration| i64::try_from(time.as_millis()).unwrap_or(i64::MAX);
        RetentionPolicy {
            pitr_window: self.keep_log.map(ms),
            within: self.keep_within.map(ms),
            last: self.keep_last.unwrap_or_default(),
            hourly: self.keep_hourly.unwrap_or_default(),
            daily: self.keep_daily.unwrap_or_default(),
            weekly: self.keep_weekly.unwrap_or_default(),
            monthly: self.keep_monthly.unwrap_or_default(),
            max_age: self.ttl.map(|seconds| ms(Duration::from_secs(seconds))),
            max_bases: self.max_backups,
        }
    }
}

pub(super) fn run(args: &PruneArgs) -> Result<(), Failure> {
    let archive = unlock(open_archive(&args.archive, &args.store)?, &args.keys)?;
    set_private_umask();
    let (policy, bases_max) = (args.rules.policy(), args.max_removals);
    let request =
        PruneRequest { policy, max_deletions: bases_max, grace_ms: GRACE_PERIOD_MS, now: now() };
    let plan = plan_prune(&archive, &request).map_err(planning_error)?;
    if args.rules == RetentionArgs::default() || args.rules.policy() == RetentionPolicy::default() {
        eprintln!(
            "no retention rule limits the backups, so all restore points are kept; add a \
                   rule such as --keep-daily to delete old ones"
        );
    }
    if args.rules != RetentionArgs::default() && args.rules.keep_log.is_none() {
        eprintln!(
            "warning: these rules keep no change log, so the restore points between base \
                   backups will be deleted. Add --pitr-window 7d to keep a week of point-in-time \
                   recovery"
        );
    }
    if args.dry_run {
        return plan_output(&plan, args.rules.keep_log.is_some()).print(args.output.format());
    }
    let to_delete = plan.bases_to_delete().count();
    if (to_delete > 0 || !plan.log.is_empty()) && !args.yes {
        eprint!("{}", plan_output(&plan, args.rules.keep_log.is_some()).text);
        let what = match to_delete {
            0 => "Part of the change log will be deleted.".to_owned(),
            to_delete => format!("{} restore point(s) will be deleted.", group_digits(to_delete)),
        };
        terminal::confirm(&what)?;
    }
    let bases: Vec<_> = plan.bases.iter().map(base_json).collect();
    let done = plan.execute(&archive)?;
    result_output(&done, bases).print(args.output.format())?;
    match done.undeletable.len() {
        0 => Ok(()),
        count => {
            let what = format!(
                "cannot delete {count} object(s): the storage backend refused the deletion"
            );
            Err(Failure::new(Code::Failed, what).remedy(
                "run the prune again after the object lock expires or delete permission is granted",
            ))
        }
    }
}

/// Wraps a planning error. Nothing may be deleted unless the dependencies of every base backup are
/// known.
fn planning_error(error: Error) -> Failure {
    let mut failure = Failure::from(error);
    failure.message = format!("prune failed, and nothing was deleted: {}", failure.message);
    match failure.code {
        Code::BadData => failure.remedy(
            "repair the archive from a copy with rekindle archive repair. If there is no copy, \
             delete the unreadable object; a prune may then delete the data that only this object \
             needs",
        ),
        _ => failure,
    }
}

fn base_json((base, reason): &(BaseEntry, RetentionReason)) -> Value {
    let facts = &base.header.facts;
    json!({
        "object": base.name,
        "time": format_time(facts.state_at),
        "revision": facts.last.get(),
        "stays": reason.is_kept(),
        "reason": reason.to_string(),
    })
}

fn plan_output(plan: &PrunePlan, keeps_log: bool) -> Output {
    let to_delete = plan.bases_to_delete().count();
    let simple = format!("{to_delete}, {}, {}", plan.marked.len(), plan.collected.len());
    let mut out = Output { simple, ..Output::default() };
    out.add("removed", "Removed", to_delete);
    out.add("marked", "Marked", plan.marked.len());
    out.add("collected", "Collected", plan.collected.len());
    let size =
        |found: &[rekindle_archive::ListedObject]| found.iter().map(|it| it.bytes).sum::<u64>();
    out.add("unfinished", "Unfinished", plan.staged);
    out.add("hostFiles", "Host files", plan.files.len());
    out.add("markedBytes", "Marked bytes", size(&plan.marked));
    out.add("collectedBytes", "Collected bytes", size(&plan.collected));
    out.json.insert("restorePoints".to_owned(), plan.bases.iter().map(base_json).collect());
    let range = |range: &LogRange| json!([range.first.get(), range.last.get()]);
    out.json.insert("logGoing".to_owned(), plan.log.iter().map(range).collect());
    let row = |(base, reason): &(BaseEntry, RetentionReason)| {
        let facts = &base.header.facts;
        let fate = if reason.is_kept() { "keep" } else { "delete" };
        let (time, revision) = (format_time(facts.state_at), facts.last.get().to_string());
        vec![time, revision, facts.cluster.to_string(), fate.to_owned(), reason.to_string()]
    };
    let rows: Vec<_> = plan.bases.iter().map(row).collect();
    out.text = text::table(&["TIME", "REVISION", "CLUSTER", "ACTION", "REASON"], &rows);
    out.text += &text::key_value_lines(&[
        ("base backups", format!("{} restore point(s) will be deleted", group_digits(to_delete))),
        ("change log", describe_log_pruning(plan, keeps_log)),
        (
            "unused data",
            format_objects(
                plan.marked.len(),
                size(&plan.marked),
                "will be marked as unused now; a prune can delete them 24 hours later",
            ),
        ),
        (
            "marked data",
            format_objects(
                plan.collected.len(),
                size(&plan.collected),
                "will be deleted (an earlier prune marked them as unused)",
            ),
        ),
        (
            "host files",
            format_objects(
                plan.files.len(),
                size(&plan.files),
                "will be deleted (they are older than every restore point)",
            ),
        ),
        (
            "partial files",
            format!(
                "{} file(s) left by an interrupted process will be deleted",
                group_digits(plan.staged)
            ),
        ),
    ]);
    out
}

/// Describes the change log ranges that will be deleted or will lose their timestamps.
fn describe_log_pruning(plan: &PrunePlan, keeps_log: bool) -> String {
    let remedy = match keeps_log {
        true => "they are older than --pitr-window",
        false => "add --pitr-window DURATION to keep them",
    };
    let dated = match format_ranges(&plan.undated) {
        None => String::new(),
        Some(ranges) => format!(
            "revisions {ranges} will lose their timestamps, so they can be restored with \
             --to-revision but not with --to-time ({remedy})"
        ),
    };
    match format_ranges(&plan.log) {
        None if dated.is_empty() => "nothing will be deleted".to_owned(),
        None => dated,
        Some(ranges) => format!(
            "revisions {ranges} will be deleted, so these restore points between base backups \
             will be lost ({remedy}){}{dated}",
            if dated.is_empty() { "" } else { "; " }
        ),
    }
}

/// Formats the first few ranges and the number of remaining ones; `None` if `ranges` is empty.
fn format_ranges(ranges: &[LogRange]) -> Option<String> {
    const SHOWN: usize = 3;
    let shown = |range: &LogRange| format!("{} to {}", range.first, range.last);
    let shown: Vec<_> = ranges.iter().take(SHOWN).map(shown).collect();
    let more = match ranges.len().saturating_sub(SHOWN) {
        0 => String::new(),
        more => format!(" and {more} more ranges"),
    };
    (!ranges.is_empty()).then(|| shown.join(", ") + &more)
}

fn format_objects(count: usize, bytes: u64, which: &str) -> String {
    match count {
        0 => "none".to_owned(),
        _ => format!("{} objects ({}) {which}", group_digits(count), text::format_bytes(bytes)),
    }
}

fn result_output(done: &PruneSummary, bases: Vec<Value>) -> Output {
    let simple = format!("{}, {}, {}", done.bases, done.marked, done.collected);
    let mut out = Output { simple, ..Output::default() };
    out.add("removed", "Removed", done.bases);
    out.add("marked", "Marked", done.marked);
    out.add("collected", "Collected", done.collected);
    out.add("collectedBytes", "Collected bytes", done.collected_bytes);
    out.add("unfinished", "Unfinished", done.staged);
    out.json.insert("restorePoints".to_owned(), bases.into());
    out.text = text::key_value_lines(&[
        ("deleted", format!("{} restore points", group_digits(done.bases))),
        (
            "marked",
            format!(
                "{} unused object(s); a prune can delete them 24 hours from now",
                group_digits(done.marked)
            ),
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
    add_undeleted(&mut out, &done.undeletable);
    out
}

/// Adds the objects that the storage backend refused to delete, each with its reason.
pub(super) fn add_undeleted(out: &mut Output, undeleted: &[(String, String)]) {
    let json = |(name, reason): &(String, String)| json!({ "object": name, "reason": reason });
    out.json.insert("held".to_owned(), undeleted.iter().map(json).collect());
    let line = |(name, reason): &(String, String)| ("not deleted", format!("{name}: {reason}"));
    out.text += &text::key_value_lines(&undeleted.iter().map(line).collect::<Vec<_>>());
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn deletes_nothing_without_rules() {
        let policy = RetentionArgs::default().policy();
        assert_eq!(
            (policy.last, policy.pitr_window),
            (usize::MAX, Some(i64::MAX)),
            "nothing is deleted"
        );
        let policy = RetentionArgs { ttl: Some(3600), ..RetentionArgs::default() }.policy();
        assert_eq!(
            policy,
            RetentionPolicy { max_age: Some(3_600_000), ..RetentionPolicy::default() }
        );
    }
}
