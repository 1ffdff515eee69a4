//! The restore flags that make every host keep the same history and check the same quota.

use super::RecoverArgs;
use super::source::RecoveryBackup;
use crate::ops::error::Failure;
use crate::recovery::member::HostReport;
use std::ffi::OsString;

/// The flags of `recover` that `restore` has under the same name.
pub(super) fn user_flags(args: &RecoverArgs) -> impl Iterator<Item = OsString> {
    let quota = args.quota_backend_bytes.map(|bytes| format!("--quota-backend-bytes={bytes}"));
    args.compact.then(|| "--compact".to_owned()).into_iter().chain(quota).map(OsString::from)
}

/// The flags for each host's restore. The recorded compaction applies only if all hosts support it,
/// because all hosts must end up with the same HashKV.
pub(super) fn restore_flags(
    args: &RecoverArgs,
    hosts: &[HostReport],
    backup: &RecoveryBackup,
) -> Vec<OsString> {
    let recorded = backup.compact_revision.filter(|_| hosts.iter().all(|host| host.compacts));
    let recorded = recorded.map(|revision| format!("--compact-revision={revision}").into());
    user_flags(args).chain(recorded).collect()
}

/// Refuses `--compact`, or warns, if a host runs a release that cannot compact.
pub(super) fn ensure_hosts_can_compact(
    args: &RecoverArgs,
    hosts: &[HostReport],
    backup: Option<&RecoveryBackup>,
) -> Result<(), Failure> {
    let old: Vec<_> = hosts.iter().filter(|host| !host.compacts).map(|host| &*host.name).collect();
    if old.is_empty() {
        return Ok(());
    }
    let what = format!(
        "the rekindle version on the host of {} is too old to support --compact",
        old.join(", ")
    );
    if args.compact {
        return Err(
            Failure::refused(what).remedy("upgrade rekindle on those hosts, or remove --compact")
        );
    }
    if backup.is_some_and(|backup| backup.compact_revision.is_some()) {
        eprintln!("warning: {what}. All history since the base backup will be restored");
    }
    Ok(())
}

/// `--compact` was given, but the members would only be started again.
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
        super::shell_quote(name)
    ))
}
