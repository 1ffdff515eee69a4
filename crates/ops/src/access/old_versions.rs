//! Tells the user when a versioned bucket still holds what seems to be missing or corrupt.
//!
//! A bucket whose versions cannot be listed gives no hint: the original error matters more.

use crate::runtime::context::{ArchiveUse, Context};
use crate::runtime::error::Failure;
use crate::runtime::options::StorageOptions;
use crate::runtime::text::count;
use rekindle_archive::{HiddenObjects, Location, Store};
use rekindle_os::advice;
use rekindle_os::advice::Advice;
use rekindle_os::command::ShellCommand;
use rekindle_protocol::exit::Code;

/// Adds advice to a failure if deleted or overwritten objects of an archive can explain it. The
/// exit code stays the same.
pub(crate) fn explain(context: &Context, failure: Failure) -> Failure {
    // A location without archive.json is taken for a snapshot, which can be a usage error.
    if !matches!(failure.code, Code::NotFound | Code::BadData | Code::Usage | Code::Refused) {
        return failure;
    }
    context.archive_stores().iter().fold(failure, |failure, (store, used)| {
        let lacks_objects = match failure.code {
            Code::NotFound => *used != ArchiveUse::PointOpened,
            code => code == Code::BadData && *used != ArchiveUse::NotOpened,
        };
        let Some(hidden) = hidden_objects(store) else { return failure };
        let is_archive = hidden.includes_archive_json || *used != ArchiveUse::NotOpened;
        let read = if is_archive { "archive list" } else { "status" };
        let advice = recovery_advice(context, read, store.location(), store);
        let remedy = match &failure.remedy {
            // The original advice would be to create an archive, or to correct the flags.
            _ if hidden.includes_archive_json => advice,
            _ if !lacks_objects => return failure,
            Some(remedy) => advice!(remedy.clone(), ". Or ", advice),
            None => advice,
        };
        failure.append(&describe(store, &hidden)).remedy(remedy)
    })
}

/// Adds advice to the failure to find the snapshot `object`, if an older version of it exists.
pub(crate) fn explain_snapshot(
    context: &Context,
    object: &Location,
    storage: &StorageOptions,
    failure: Failure,
) -> Failure {
    let find = || {
        let (folder, name) = object.split_object()?;
        let store = storage.open(context, &folder).ok()?;
        store.has_versions_of(&name).ok()?.then_some(store)
    };
    match find() {
        Some(folder) => failure
            .append(&format!("older versions exist of {object}, which was deleted"))
            .remedy(recovery_advice(context, "status", &object.to_string(), &folder)),
        None => failure,
    }
}

/// A sentence about the deleted or overwritten objects in `store`, with advice. `None` if there
/// are none.
pub fn note(context: &Context, store: &Store) -> Option<String> {
    let hidden = hidden_objects(store)?;
    let advice = recovery_advice(context, "archive list", store.location(), store);
    Some(format!("{}; {advice}", describe(store, &hidden)))
}

/// Refuses to write to a location whose archive was deleted but can be recovered. [`explain`]
/// adds the advice.
///
/// # Errors
/// The bucket has a hidden version of archive.json at this location.
pub(crate) fn ensure_no_deleted_archive(context: &Context, store: &Store) -> Result<(), Failure> {
    if !hidden_objects(store).is_some_and(|hidden| hidden.includes_archive_json) {
        return Ok(());
    }
    context.record_store(store, ArchiveUse::NotOpened);
    Err(Failure::refused(format!(
        "{} holds a deleted archive that can still be recovered. For a new archive, choose \
         another prefix. To use this prefix anyway, add --ignore-deleted-archive to `rekindle archive init` or \
         `rekindle archive copy`",
        store.location()
    )))
}

fn hidden_objects(store: &Store) -> Option<HiddenObjects> {
    store.hidden_objects().ok()?
}

fn describe(store: &Store, hidden: &HiddenObjects) -> String {
    let changed = hidden.deleted + hidden.overwritten;
    format!(
        "at least {} {} deleted or overwritten{}, but older versions exist in {}",
        count(changed, "object"),
        if changed == 1 { "was" } else { "were" },
        if hidden.includes_archive_json { ", including archive.json" } else { "" },
        store.location(),
    )
}

/// How to read `source` with the subcommand `read`, and how to undelete the `store` that holds it.
fn recovery_advice(context: &Context, read: &'static str, source: &str, store: &Store) -> Advice {
    let read = context.suggest(ShellCommand::rekindle(read).location(source).arg("--old-versions"));
    let undelete =
        context.suggest(ShellCommand::rekindle("archive undelete").location(store.location()));
    advice!(
        "choose one:\n  - To read the deleted backups, run ",
        read.purpose("read the deleted and overwritten objects"),
        "\n  - To restore etcd directly from them, add --old-versions to `rekindle restore`\n  - \
         To undelete them, run ",
        undelete.purpose("recover the deleted and overwritten objects")
    )
}
