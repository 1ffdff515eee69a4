//! The restore options that make every host keep the same history and check the same quota.

use super::RecoverOptions;
use super::source::RecoveryBackup;
use crate::member::HostReport;
use rekindle_ops::context::Context;
use rekindle_ops::error::Failure;
use rekindle_ops::restore::RestoreOptions;
use rekindle_os::command::quote_for_display;

/// The options for restoring `backup` with the compaction and quota that the user asked for.
pub(super) fn restore_options(options: &RecoverOptions, backup: &RecoveryBackup) -> RestoreOptions {
    let mut restore = backup.restore.clone();
    restore.copy = options.copy;
    restore.revisions.compact = options.compact;
    restore.revisions.bump_revision = options.bump_revision;
    restore.revisions.mark_compacted = options.mark_compacted;
    restore.checks.quota_backend_bytes = options.quota_backend_bytes;
    restore
}

/// The options for each host's restore. The recorded compaction applies only if all hosts support
/// it, because all hosts must end up with the same HashKV.
pub(super) fn host_restore_options(
    options: &RecoverOptions,
    hosts: &[HostReport],
    backup: &RecoveryBackup,
) -> RestoreOptions {
    let recorded = backup.compact_revision.filter(|_| hosts.iter().all(|host| host.compacts));
    let mut restore = restore_options(options, backup);
    restore.revisions.compact_revision = recorded;
    restore.copy &= hosts.iter().all(|host| host.copies);
    restore
}

/// Refuses `--compact`, or warns, if a host runs a release that cannot compact.
pub(super) fn ensure_hosts_can_compact(
    context: &Context,
    options: &RecoverOptions,
    hosts: &[HostReport],
    backup: Option<&RecoveryBackup>,
) -> Result<(), Failure> {
    let old: Vec<_> = hosts.iter().filter(|host| !host.compacts).map(|host| &*host.name).collect();
    if old.is_empty() {
        return Ok(());
    }
    let message = format!(
        "the rekindle version on the host of {} is too old to support --compact",
        old.join(", ")
    );
    if options.compact {
        return Err(Failure::refused(message)
            .remedy("upgrade rekindle on those hosts, or remove --compact"));
    }
    if backup.is_some_and(|backup| backup.compact_revision.is_some()) {
        context.warn(format!("{message}. All history since the base backup will be restored"));
    }
    Ok(())
}

/// The error for `--compact` in a recovery that only restarts the members and restores nothing.
pub(super) fn compact_without_restore(hosts: &[HostReport]) -> Failure {
    let intact = hosts.iter().filter(|host| host.fault.is_none());
    let newest = intact.max_by_key(|host| host.data.as_ref().map(|data| data.revision));
    let name = newest.map_or("backup", |host| &host.name);
    Failure::refused(
        "--compact has no effect: a quorum of members has intact data, so they would be \
         restarted, not restored",
    )
    .remedy(format!(
        "add --from={} to restore all members from that member's data, or remove --compact",
        quote_for_display(name)
    ))
}
