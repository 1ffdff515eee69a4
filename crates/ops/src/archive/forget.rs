//! `rekindle archive forget`: erases a key from every restore point.

use super::prune::{undeleted_objects, undeleted_text};
use crate::access::archive::open_archive;
use crate::access::key_files::{unlock, with_signing_key};
use crate::runtime::context::Context;
use crate::runtime::error::Failure;
use crate::runtime::options::{ReadKeyOptions, StorageOptions, WriteKeyOptions};
use crate::runtime::outcome::Outcome;
use crate::runtime::report::{Field, Report};
use crate::runtime::text;
use crate::runtime::text::group_digits;
use crate::runtime::time::{format_time, now};
use rekindle_archive::format::header::Moment;
use rekindle_archive::{
    ForgetPlan, ForgetPoint, ForgetRequest, ForgetSummary, GRACE_PERIOD_MS, KeySelector,
    VerifyProgress, plan_forget,
};
use rekindle_etcd::Revision;
use rekindle_os::advice;
use rekindle_os::command::ShellCommand;
use rekindle_os::fs::set_private_umask;
use rekindle_protocol::exit::Code;
use rekindle_protocol::jobs::UndeletedObject;
use serde::Serialize;
use std::path::PathBuf;
use std::sync::atomic::{AtomicU64, Ordering};

/// The options of `rekindle archive forget`.
#[derive(Clone, Debug, clap::Args)]
pub struct ForgetOptions {
    /// Path or URL of the archive
    pub archive: String,
    /// Key to erase
    pub key: String,
    /// Erase all keys that have KEY as a prefix
    #[arg(long)]
    pub prefix: bool,
    /// Erase only the key versions up to this revision
    #[arg(long, value_name = "REVISION", value_parser = clap::value_parser!(i64).range(1..))]
    pub to_revision: Option<i64>,
    /// Print the plan without erasing anything
    #[arg(long)]
    pub dry_run: bool,
    /// Skip the confirmation prompt
    #[arg(long)]
    pub yes: bool,
    /// Signing key file, required if the archive accepts only signed objects [default:
    /// REKINDLE_SIGNING_KEY]
    #[arg(long, value_name = "FILE", help_heading = "Keys")]
    pub signing_key: Option<PathBuf>,
    /// Object storage settings.
    #[command(flatten)]
    pub store: StorageOptions,
    /// Private keys and the expected fingerprint.
    #[command(flatten)]
    pub keys: ReadKeyOptions,
}

/// Plans and executes an erasure. The status is an error if the storage refused a deletion.
pub fn run(context: &Context, options: &ForgetOptions) -> Result<Outcome, Failure> {
    if options.key.is_empty() {
        return Err(Failure::usage("the key must not be empty")
            .remedy("name a key or a prefix; to erase all data, delete the archive itself"));
    }
    let archive =
        unlock(context, open_archive(context, &options.archive, &options.store)?, &options.keys)?;
    let signing = WriteKeyOptions { signing_key: options.signing_key.clone(), fingerprint: None };
    let archive =
        if options.dry_run { archive } else { with_signing_key(context, archive, &signing)? };
    set_private_umask();
    let to = options.to_revision.and_then(Revision::new);
    let what = KeySelector {
        key: options.key.clone().into_bytes(),
        is_prefix: options.prefix,
        max_revision: to,
    };
    let (done, stop) = (AtomicU64::new(0), context.stop_flag()?);
    let progress = VerifyProgress { done: &done, stop: &stop };
    let request = ForgetRequest { selector: &what, now: &now, progress };
    let position = || done.load(Ordering::Relaxed);
    let plan =
        context.with_progress("searching", None, position, || plan_forget(&archive, &request))?;
    if plan.is_empty() && !options.prefix && options.key.ends_with('/') {
        let prefix = KeySelector { is_prefix: true, key: what.key.clone(), ..what };
        let search = || plan_forget(&archive, &ForgetRequest { selector: &prefix, ..request });
        if !context.with_progress("searching", None, position, search)?.is_empty() {
            return Err(prefix_refusal(options));
        }
    }
    if options.dry_run || plan.is_empty() {
        return Ok(Outcome::new(&ForgetPlanReport(&plan), Ok(())));
    }
    if !options.yes {
        context.show(&ForgetPlanReport(&plan).text());
        context.confirm("These key versions will be erased permanently.")?;
    }
    let points: Vec<_> = plan.points().map(point_json).collect();
    let carry_out = || plan.execute(&archive, &request);
    let forgot = context.with_progress("erasing", None, position, carry_out).map_err(|error| {
        Failure::from(error).append(
            "the erasure is incomplete: each restore point is either unchanged or no longer \
             contains the key. Run the command again to finish",
        )
    })?;
    let deletable_after = format_time(Moment(now().0.saturating_add(GRACE_PERIOD_MS)));
    let status = match forgot.undeletable.len() {
        0 => Ok(()),
        count => {
            let what = format!(
                "cannot delete {}: the storage backend refused the deletion",
                text::count(count, "old restore point")
            );
            Err(Failure::new(Code::Failed, what).remedy(
                "run the command again after the retention period or hold ends, or delete \
                 permission is granted. Until then, the key is still in the archive",
            ))
        }
    };
    Ok(Outcome::new(&ForgetReport { forgot: &forgot, points, deletable_after }, status))
}

/// The refusal for a key that exists only as the prefix of other keys.
fn prefix_refusal(options: &ForgetOptions) -> Failure {
    let erase = ShellCommand::rekindle("archive forget")
        .location(&options.archive)
        .arg("--prefix")
        .optional_flag("--to-revision", options.to_revision)
        .args(options.dry_run.then_some("--dry-run"))
        .args(["--", &options.key]);
    let message =
        format!("nothing was erased: {} is not a key, but the prefix of other keys", options.key);
    Failure::refused(message).remedy(advice!(
        "to erase those keys, run ",
        erase.purpose("erase all keys with the prefix")
    ))
}

/// A restore point that contains matching keys.
#[derive(Serialize)]
struct PointJson {
    object: String,
    time: String,
    revision: i64,
    cluster: String,
    records: u64,
    keys: u64,
}

fn point_json(point: &ForgetPoint) -> PointJson {
    let facts = &point.entry.header.facts;
    PointJson {
        object: point.entry.name.clone(),
        time: format_time(facts.state_at),
        revision: facts.last.get(),
        cluster: facts.cluster.to_string(),
        records: point.records,
        keys: point.keys,
    }
}

/// What an erasure would rewrite and delete.
struct ForgetPlanReport<'a>(&'a ForgetPlan);

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct ForgetPlanJson {
    objects: usize,
    bytes: u64,
    segments: usize,
    unreadable: usize,
    unreadable_bytes: u64,
    restore_points: Vec<PointJson>,
}

impl Report for ForgetPlanReport<'_> {
    const FIELDS: &'static [Field] = &[
        ("objects", "Objects"),
        ("bytes", "Bytes"),
        ("segments", "Segments"),
        ("unreadable", "Unreadable"),
        ("unreadableBytes", "Unreadable bytes"),
    ];

    fn json(&self) -> impl Serialize {
        let Self(plan) = self;
        let (objects, bytes) = plan.objects();
        let (unreadable, unreadable_bytes) = plan.unreadable();
        ForgetPlanJson {
            objects,
            bytes,
            segments: plan.segments().len(),
            unreadable,
            unreadable_bytes,
            restore_points: plan.points().map(point_json).collect(),
        }
    }

    fn simple(&self) -> String {
        let (objects, _) = self.0.objects();
        format!("{}, {objects}", self.0.points().len())
    }

    fn text(&self) -> String {
        let Self(plan) = self;
        if plan.is_empty() {
            return "The archive contains no matching keys.\n".to_owned();
        }
        let (objects, bytes) = plan.objects();
        let (unreadable, unreadable_bytes) = plan.unreadable();
        let row = |point: &ForgetPoint| {
            let facts = &point.entry.header.facts;
            let (time, revision) = (format_time(facts.state_at), facts.last.get().to_string());
            vec![
                time,
                revision,
                facts.cluster.to_string(),
                group_digits(point.records),
                group_digits(point.keys),
            ]
        };
        let rows: Vec<_> = plan.points().map(row).collect();
        let head = ["TIME", "REVISION", "CLUSTER", "VERSIONS ERASED", "KEYS REMOVED"];
        let written = format!(
            "the matching keys are stored in {} ({})",
            text::count(objects, "archive object"),
            text::format_bytes(bytes)
        );
        let mut lines = vec![("data", written)];
        if let Some(log) = describe_log_rewrite(plan) {
            lines.push(("change log", log));
        }
        if unreadable > 0 {
            let corrupt = text::count(unreadable, "corrupt object");
            let bytes = text::format_bytes(unreadable_bytes);
            let line = format!(
                "{corrupt} ({bytes}) will also be deleted. No base backup is affected, but a part \
                 of the change log will be lost. If you have an intact copy of the archive, first \
                 run: rekindle archive repair ARCHIVE --from COPY"
            );
            lines.push(("corrupt", line));
        }
        text::table(&head, &rows) + &text::key_value_lines(&lines)
    }
}

/// Describes the change log segments that will be rewritten; `None` if there are none.
fn describe_log_rewrite(plan: &ForgetPlan) -> Option<String> {
    let count = plan.segments().len();
    let first = plan.segments().map(|it| it.first).min()?;
    let last = plan.segments().map(|it| it.last).max()?;
    Some(format!(
        "{} ({}) will be rewritten without the erased keys",
        text::count(count, "file"),
        text::revision_range(first, last)
    ))
}

/// The result of an erasure.
struct ForgetReport<'a> {
    forgot: &'a ForgetSummary,
    points: Vec<PointJson>,
    /// The time after which a prune deletes the old objects.
    deletable_after: String,
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct ForgetJson<'a> {
    rewritten: usize,
    packs: usize,
    segments: usize,
    marked: usize,
    marked_bytes: u64,
    goes_after: &'a str,
    restore_points: &'a [PointJson],
    held: Vec<UndeletedObject>,
}

impl Report for ForgetReport<'_> {
    const FIELDS: &'static [Field] = &[
        ("rewritten", "Rewritten"),
        ("packs", "Packs"),
        ("segments", "Segments"),
        ("marked", "Marked"),
        ("markedBytes", "Marked bytes"),
        ("goesAfter", "Goes after"),
    ];
    const COLUMNS: &'static [&'static str] = &["rewritten", "packs", "marked"];

    fn json(&self) -> impl Serialize {
        let forgot = self.forgot;
        ForgetJson {
            rewritten: forgot.bases,
            packs: forgot.packs,
            segments: forgot.segments,
            marked: forgot.marked,
            marked_bytes: forgot.marked_bytes,
            goes_after: &self.deletable_after,
            restore_points: &self.points,
            held: undeleted_objects(&forgot.undeletable),
        }
    }

    fn text(&self) -> String {
        let Self { forgot, deletable_after: goes, .. } = self;
        let marked = text::count(forgot.marked, "archive object");
        let bytes = text::format_bytes(forgot.marked_bytes);
        text::key_value_lines(&[
        (
            "erased",
            format!(
                "removed the matching etcd keys from {} and {}",
                text::count(forgot.bases, "restore point"),
                text::count(forgot.segments, "change log file")
            ),
        ),
        (
            "old data",
            format!(
                "not deleted yet: {marked} ({bytes}) that may still contain the erased \
                 keys.\nAfter {goes}, run `rekindle archive prune` to delete the old \
                 data.\nBucket versioning or Object Lock can delay the deletion."
            ),
        ),
        (
            "next backup",
            "If etcd still has the key, delete it there too. Otherwise, the next backup will \
             contain it again.\nThe next backup may take longer, because it may have to upload \
             all data again."
                .into(),
        ),
        (
            "other copies",
            "Hosts that run continuous backup may still have the erased etcd key on their disk \
             for up to two days.\nA host that could not reach this archive may later upload \
             backups that contain the erased key.\nRun this command again after that host has \
             reconnected."
                .into(),
        ),
]) + &undeleted_text(&forgot.undeletable)
    }
}
