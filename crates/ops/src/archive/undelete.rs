//! Recovers the deleted and overwritten objects of an archive or a snapshot folder in a
//! versioned bucket.

use crate::access::key_files::{check_fingerprint, optional_identities};
use crate::runtime::context::Context;
use crate::runtime::error::Failure;
use crate::runtime::options::{ReadKeyOptions, StorageOptions};
use crate::runtime::report::{Field, Output, Report};
use crate::runtime::text::{self, format_bytes, group_digits};
use crate::runtime::time::{format_time, now};
use clap::Args;
use rekindle_archive::format::header::Moment;
use rekindle_archive::undelete::{
    self, ChangeGroup, ChangeKind, NameUse, ObjectChange, OmittedObject, ReusedName, UndeletePlan,
    UndeleteRequest,
};
use rekindle_archive::{
    Archive, Error, FindingKind, Identity, Location, Omission, Store, Verification,
    VerificationLevel, VerifyProgress, VerifyRequest,
};
use rekindle_os::advice;
use rekindle_os::command::{ShellCommand, quote_for_display};
use rekindle_protocol::exit::Code;
use serde::Serialize;
use std::sync::atomic::{AtomicU64, Ordering};

/// The options of `rekindle archive undelete`.
#[derive(Clone, Debug, Default, Args)]
pub struct UndeleteOptions {
    /// URL of the archive, or of a folder of snapshots.
    pub archive: String,
    /// Print the plan and change nothing.
    #[arg(long)]
    pub dry_run: bool,
    /// Do not ask for confirmation.
    #[arg(long)]
    pub yes: bool,
    /// Object storage settings. `versions_before` is the time at which the incident began.
    #[command(flatten)]
    pub store: StorageOptions,
    /// Optional private keys, for checking an encrypted archive.
    #[command(flatten)]
    pub keys: ReadKeyOptions,
}

/// Plans the undelete, asks for confirmation, executes it and checks the archive.
///
/// # Errors
/// The bucket has no versions of the location, the user declines, or a request fails.
pub fn run(context: &Context, options: &UndeleteOptions) -> Result<Output, Failure> {
    let storage = options.store.clone().current_versions();
    let location = Location::parse(&storage.location(Some(&options.archive))?)?;
    if let Location::Directory(_) = location {
        let message = format!("undelete requires a versioned S3 bucket, but {location} is a path");
        return Err(Failure::usage(message).remedy("specify s3://BUCKET/PREFIX"));
    }
    let store = storage.open(context, &location)?;
    let identities = optional_identities(context, &store, &options.keys)?;
    let before = options.store.versions_before.map(|time| Moment(time.as_millisecond()));
    let request = UndeleteRequest { before, identities: &identities };
    let plan = context.with_traffic("planning", || undelete::plan(&store, &request))?;
    if plan.is_empty() && plan.intact == 0 && plan.omitted.is_empty() {
        let message = format!("no object versions found at {location}");
        return Err(Failure::new(Code::NotFound, message).remedy("check the path"));
    }
    if let Some(expected) = context.fingerprint(options.keys.fingerprint, &store) {
        let original = StorageOptions { old_versions: true, ..options.store.clone() };
        check_fingerprint(&Archive::open(original.open(context, &location)?)?, Some(expected))?;
    }
    let mut report = UndeleteReport {
        location: store.location(),
        plan: &plan,
        is_dry_run: options.dry_run,
        is_plan_shown: false,
        next_steps: None,
        base_backups: None,
    };
    if options.dry_run || plan.is_empty() {
        return Ok(Output::of(&report));
    }
    if !options.yes {
        context.show(&report.text());
        context.confirm("These changes will be undone. No object version will be removed.")?;
        report.is_plan_shown = true;
    }
    execute(context, &store, &plan)?;
    if plan.is_archive {
        let bases = check(context, &store, &identities).map_err(|failure| {
            failure.with_progress("the objects were undeleted, but the check of the archive failed")
        })?;
        report.base_backups = Some(bases);
    }
    report.next_steps = Some(next_steps(context, &store, &plan));
    Ok(Output::of(&report))
}

fn execute(context: &Context, store: &Store, plan: &UndeletePlan) -> Result<(), Failure> {
    let (done, stop) = (AtomicU64::new(0), context.stop_flag()?);
    let position = || done.load(Ordering::Relaxed);
    let work = || undelete::execute(store, plan, VerifyProgress { done: &done, stop: &stop });
    match context.with_progress("undeleting", Some(plan.bytes()), position, work) {
        Ok(_) => Ok(()),
        Err(error) => Err(Failure::from(error).with_progress(
            "some objects may be recovered already. Run the same command to resume",
        )),
    }
}

/// Checks that the archive opens, and returns the number of its base backups. If its backups can be
/// read with `identities`, also checks that every required object exists.
fn check(context: &Context, store: &Store, identities: &[Identity]) -> Result<usize, Failure> {
    let mut archive = Archive::open(store.clone())?;
    let listing = archive.list()?;
    listing.unreadable.iter().for_each(|error| context.warn(error));
    if archive.is_encrypted() {
        if identities.is_empty() {
            return Ok(listing.bases.len());
        }
        archive = archive.with_identities(identities)?;
    }
    let request = VerifyRequest { level: VerificationLevel::Listed, only: None, now: now() };
    let (done, stop) = (AtomicU64::new(0), context.stop_flag()?);
    let verify = || -> Result<_, Error> {
        Verification::begin(&archive, &request)?.run(VerifyProgress { done: &done, stop: &stop })
    };
    if context.with_traffic("checking", verify)?.has(FindingKind::Lost) {
        let verify = ShellCommand::rekindle("archive verify").location(store.location());
        let message = "the archive is still damaged: some objects have no usable older version";
        return Err(Failure::new(Code::BadData, message).remedy(advice!(
            "run ",
            verify.purpose("find the usable restore points"),
            " to see which restore points are usable"
        )));
    }
    Ok(listing.bases.len())
}

fn next_steps(context: &Context, store: &Store, plan: &UndeletePlan) -> String {
    let mut steps = "\nNext steps:\n  If you do not know who deleted or overwrote the objects, \
                     replace the storage credentials: they may have been stolen.\n"
        .to_owned();
    if plan.is_archive {
        let verify = ShellCommand::rekindle("archive verify").location(store.location());
        steps += &format!(
            "  Verify the backups:\n    {}\n  Restart the \
             agent (or `rekindle capture`) that writes to this archive.\n",
            context.suggest(verify.flag("--level", "proven"))
        );
    }
    steps
}

/// The plan of an undelete and, once it has been executed, its result.
struct UndeleteReport<'a> {
    location: &'a str,
    plan: &'a UndeletePlan,
    is_dry_run: bool,
    /// Whether the user has already seen the plan, at the confirmation.
    is_plan_shown: bool,
    /// Advice for the user. Set once the plan has been executed.
    next_steps: Option<String>,
    /// Number of base backups in the recovered archive.
    base_backups: Option<usize>,
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct UndeleteJson<'a> {
    archive: &'a str,
    objects: usize,
    bytes: u64,
    intact: usize,
    plan: Vec<ChangeJson>,
    omitted: Vec<OmittedJson>,
    overwritten_snapshots: &'a [String],
    reused_names: Vec<ReusedNameJson<'a>>,
    undoes_forget: bool,
    undoes_rekey: bool,
    dry_run: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    base_backups: Option<usize>,
}

#[derive(Serialize)]
struct ChangeJson {
    object: String,
    change: &'static str,
    time: String,
    bytes: u64,
}

#[derive(Serialize)]
struct OmittedJson {
    object: String,
    reason: &'static str,
    time: String,
}

#[derive(Serialize)]
struct ReusedNameJson<'a> {
    name: &'a str,
    kept: NameUseJson<'a>,
    other: NameUseJson<'a>,
}

#[derive(Serialize)]
struct NameUseJson<'a> {
    object: &'a str,
    time: String,
}

impl<'a> ReusedNameJson<'a> {
    fn new(reused: &'a ReusedName) -> Self {
        let json = |it: &'a NameUse| NameUseJson { object: &it.base, time: format_time(it.at) };
        Self { name: &reused.name, kept: json(&reused.kept), other: json(&reused.other) }
    }
}

impl Report for UndeleteReport<'_> {
    const FIELDS: &'static [Field] = &[
        ("archive", "Archive"),
        ("objects", "Objects"),
        ("bytes", "Bytes"),
        ("intact", "Intact"),
        ("dryRun", "DryRun"),
        ("baseBackups", "BaseBackups"),
    ];

    fn json(&self) -> impl Serialize {
        let plan = self.plan;
        let change = |change: &ObjectChange| ChangeJson {
            object: change.name.clone(),
            change: change_name(change.kind),
            time: format_time(change.at),
            bytes: change.bytes,
        };
        let omitted = |object: &OmittedObject| OmittedJson {
            object: object.name.clone(),
            reason: omission(object.reason).0,
            time: format_time(object.at),
        };
        UndeleteJson {
            archive: self.location,
            objects: plan.changes.len(),
            bytes: plan.bytes(),
            intact: plan.intact,
            plan: plan.changes.iter().map(change).collect(),
            omitted: plan.omitted.iter().map(omitted).collect(),
            overwritten_snapshots: &plan.overwritten_snapshots,
            reused_names: plan.reused_names.iter().map(ReusedNameJson::new).collect(),
            undoes_forget: plan.undone_erasure.is_some(),
            undoes_rekey: plan.undone_rekey.is_some(),
            dry_run: self.is_dry_run,
            base_backups: self.base_backups,
        }
    }

    fn text(&self) -> String {
        let mut text = String::new();
        if !self.is_plan_shown {
            text += &plan_text(self.location, self.plan);
            text += &undone_text(self.plan);
        }
        let Some(next_steps) = &self.next_steps else { return text };
        let changes = text::count(self.plan.changes.len(), "object");
        text += &format!("Undid the changes to {changes}.\n");
        if let Some(bases) = self.base_backups {
            text += &format!("The archive has {}.\n", text::count(bases, "base backup"));
        }
        text + next_steps
    }

    fn simple(&self) -> String {
        format!("{}, {}, {}", self.plan.changes.len(), self.plan.bytes(), self.plan.omitted.len())
    }
}

fn plan_text(location: &str, plan: &UndeletePlan) -> String {
    let mut text = text::key_value_lines(&[
        ("location", location.to_owned()),
        ("intact objects", group_digits(plan.intact)),
        ("changed objects", group_digits(plan.changes.len())),
        ("to write", format_bytes(plan.bytes())),
    ]);
    let groups = plan.groups();
    let row = |group: &ChangeGroup| {
        let counts = [group.deleted, group.overwritten, group.added].map(group_digits);
        [group.first, group.last].map(format_time).into_iter().chain(counts).collect::<Vec<_>>()
    };
    text += &match groups.len() {
        0 => "Nothing to undelete.\n".to_owned(),
        _ => text::table(
            &["FROM", "UNTIL", "DELETED", "OVERWRITTEN", "ADDED"],
            &groups.iter().map(row).collect::<Vec<_>>(),
        ),
    };
    text += &snapshots_text(plan);
    text.extend(plan.reused_names.iter().map(reused_name_text));
    if plan.is_archive && groups.len() > 1 {
        text += "A normal prune may have made some of these deletions. To undo only the changes since a time, \
                 add --versions-before TIME.\n";
    }
    let mut omitted = std::collections::BTreeMap::<_, usize>::new();
    for object in &plan.omitted {
        *omitted.entry(omission(object.reason).1).or_default() += 1;
    }
    for (reason, count) in omitted {
        text += &format!("Left out {}: {reason}\n", text::count(count, "object"));
    }
    if let Some(at) = plan.unconfirmed_erasure {
        text += &format!(
            "Ignored a deletion mark of {} that claims an erasure. If you ran `rekindle archive \
             forget` at that time, run that command again after the undelete.\n",
            format_time(at)
        );
    }
    text
}

fn reused_name_text(ReusedName { name, kept, other }: &ReusedName) -> String {
    let backup = |it: &NameUse| {
        format!("{} (named at {})", quote_for_display(it.backup()), format_time(it.at))
    };
    format!(
        "The name \"{name}\" was given to several backups.\n  It selects:         {}\n  It does not select: {}\n",
        backup(kept),
        backup(other)
    )
}

/// Names the snapshot files that are restored, and those whose earlier versions are not.
fn snapshots_text(plan: &UndeletePlan) -> String {
    let mut text = String::new();
    for change in plan.changes.iter().filter(|_| !plan.is_archive) {
        let (name, kind) = (quote_for_display(&change.name), change_name(change.kind));
        text += &format!("To recover: {name} ({kind} at {})\n", format_time(change.at));
    }
    for name in &plan.overwritten_snapshots {
        text += &format!("Overwritten, last version kept: {}\n", quote_for_display(name));
    }
    if !plan.overwritten_snapshots.is_empty() {
        text += "To recover an earlier version of an overwritten snapshot, add \
                 --versions-before TIME.\n";
    }
    text
}

/// Warns of the erasure and the key change that `--versions-before` undoes.
fn undone_text(plan: &UndeletePlan) -> String {
    let undone = [
        (plan.undone_erasure, "forget", "the erased etcd keys become readable again"),
        (plan.undone_rekey, "rekey", "the removed private keys can decrypt new backups again"),
    ];
    let warning = |(at, command, effect): (Option<Moment>, &str, &str)| {
        Some(format!(
            "Warning: --versions-before also undoes `rekindle archive {command}` (run at {}), so \
             {effect}.\nAfter the undelete, run `rekindle archive {command}` again.\nTo avoid \
             this, set --versions-before to a time after the `{command}` finished.\n",
            format_time(at?)
        ))
    };
    undone.into_iter().filter_map(warning).collect()
}

fn change_name(kind: ChangeKind) -> &'static str {
    match kind {
        ChangeKind::Deleted => "deleted",
        ChangeKind::Overwritten => "overwritten",
        ChangeKind::Added => "added",
    }
}

/// The JSON name of a reason, and its explanation.
fn omission(reason: Omission) -> (&'static str, &'static str) {
    match reason {
        Omission::Erased => {
            ("erased", "may contain etcd keys that `rekindle archive forget` erased")
        }
        Omission::Incomplete => ("incomplete", "base backups whose data has partly expired"),
        Omission::Revoked => ("revoked", "key files that a key change removed"),
        Omission::Invalid => ("invalid", "no version has valid content"),
        Omission::NoBackup => ("noBackup", "names whose base backups are gone"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn plan_warns_of_an_undone_forget_and_rekey() {
        let mut plan = UndeletePlan::default();
        assert_eq!(undone_text(&plan), "");
        (plan.undone_erasure, plan.undone_rekey) = (Some(Moment(0)), Some(Moment(0)));
        let text = undone_text(&plan);
        assert!(text.contains("archive forget") && text.contains("archive rekey"), "{text}");
    }
}
