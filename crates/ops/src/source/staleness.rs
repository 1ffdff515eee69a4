//! Checks that an archive's newest restore point is the newest that it ever had.

use super::point::source_argument;
use super::resolution::ambiguity_failure;
use super::{AuthPolicy, Omission};
use crate::runtime::context::Context;
use crate::runtime::error::{Failure, FailureKind};
use crate::runtime::time::{format_time, now};
use rekindle_archive::points::{Catalog, Position, Selector, displaced_history};
use rekindle_archive::{Archive, BaseEntry, Store, base_revision};
use rekindle_etcd::Revision;
use rekindle_os::advice;
use rekindle_os::command::{Input, ShellCommand};
use rekindle_protocol::exit::Code;
use rekindle_protocol::suggestion::Suggestion;

/// Refuses the newest remaining restore point if later data is missing: part of the change log, or
/// a later base backup. Returns the missing base backups of other timelines that may have been newer.
pub(super) fn ensure_no_later_data_missing(
    context: &Context,
    catalog: &Catalog<'_>,
    entry: &BaseEntry,
    last: Revision,
) -> Result<Vec<Omission>, Failure> {
    let archive = catalog.archive();
    let mut omitted = Vec::new();
    for (name, at) in archive.known_lost_bases() {
        if name.contains(&entry.timeline().to_string()) {
            continue;
        }
        let finding = format!(
            "base backup {name} is missing: it existed at {} and was not pruned",
            format_time(at)
        );
        // The resolver has already preferred `entry` to the timelines that have a base backup left.
        let is_older = at < entry.time()
            || base_revision(&name) <= Some(last)
            || catalog.bases().iter().any(|base| name.contains(&base.timeline().to_string()));
        if is_older {
            context.warn(finding);
        } else {
            let repair = advice!("To get it from a copy, run ", repair_command(context, archive));
            omitted.push(Omission::new(format!("{finding}. It may have been newer"), repair));
        }
    }
    let Some(had) = archive.lost_revision_after(entry, last)? else { return Ok(omitted) };
    let message = format!(
        "backup data after revision {last} is missing: the archive previously contained this \
         cluster up to at least revision {had}"
    );
    let location = archive.store().location();
    let verify = context.suggest(ShellCommand::rekindle("archive verify").location(location));
    let left = Selector::in_timeline(entry.timeline(), Position::Revision(last));
    Err(Failure::new(Code::BadData, message).of_kind(FailureKind::CorruptArchive).remedy(advice!(
        "run ",
        verify.purpose("find the missing objects"),
        " to find the missing objects, then ",
        repair_command(context, archive),
        format!(
            " to restore them. Alternatively, use {}, the newest remaining restore point",
            source_argument(location, &left)
        )
    )))
}

/// The backups that were deleted after the latest restore point, which is the revision `latest`
/// reached from `base`. The remaining archive is valid, so nothing else shows the loss.
pub(super) fn deleted_newer_backups(
    context: &Context,
    store: &Store,
    base: &BaseEntry,
    latest: Revision,
) -> Option<Omission> {
    let deleted = store.deleted_revision_after(base.header.facts.timeline, latest).ok()??;
    let description = format!(
        "newer backups were deleted from {}. They reach revision {deleted}, but the remaining \
         backups end at revision {latest}. The bucket still has the deleted backups",
        store.location()
    );
    let undelete =
        context.suggest(ShellCommand::rekindle("archive undelete").location(store.location()));
    let remedy = advice!(
        "To get the deleted backups, run ",
        undelete.purpose("recover the deleted and overwritten objects"),
        advice::alternative(". To only read them, add --old-versions")
    );
    Some(Omission::new(description, remedy))
}

/// The command that repairs an archive from a copy.
pub(super) fn repair_command(context: &Context, archive: &Archive) -> Suggestion {
    let repair = ShellCommand::rekindle("archive repair").location(archive.store().location());
    context
        .suggest(repair.input_flag("--from", Input::COPY))
        .purpose("repair the archive from a copy")
}

/// Checks whether an older history has writes that the one which ends at `last` lacks. A restore is
/// refused; other commands only warn.
pub(super) fn check_no_displaced_history(
    context: &Context,
    catalog: &Catalog<'_>,
    selector: &Selector,
    entry: &BaseEntry,
    last: Revision,
    policy: AuthPolicy,
) -> Result<(), Failure> {
    let Some(ambiguity) = displaced_history(catalog, selector, entry, last, now())? else {
        return Ok(());
    };
    let failure = ambiguity_failure(context, catalog.archive().store().location(), &ambiguity);
    if matches!(policy, AuthPolicy::Enforce(_)) {
        return Err(failure);
    }
    context.warn(failure.message);
    Ok(())
}
