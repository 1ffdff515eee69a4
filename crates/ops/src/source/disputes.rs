//! Checks a restore point in the change log against problems that continuous backup recorded.

use super::AuthPolicy;
use super::point::PointSpec;
use super::restarts::histories_among;
use crate::context::Context;
use crate::error::Failure;
use crate::time::format_time;
use rekindle_archive::format::base::Base;
use rekindle_archive::{
    Archive, BaseEntry, Dispute, Error, Listing, StoreErrorKind, Tail, UsersSource,
};

/// Refuses to restore a part of the change log that the next snapshot contradicted. Naming the
/// timeline overrides this, because the member's disk may be at fault instead.
pub(super) fn ensure_undisputed(
    context: &Context,
    archive: &Archive,
    listing: &Listing,
    tail: &Tail,
    point: &PointSpec,
    policy: AuthPolicy,
) -> Result<(), Failure> {
    let mut disputes = archive.disputes(listing)?.into_iter();
    let found = disputes.find(|it| it.timeline == tail.timeline && it.first <= tail.to);
    let Some(dispute @ Dispute { timeline, first, disputed_by: by }) = found else { return Ok(()) };
    if point.selects_timeline() || !matches!(policy, AuthPolicy::Enforce(_)) {
        context.warn(dispute);
        return Ok(());
    }
    let (to, before) = (tail.to, first.get() - 1);
    Err(Failure::refused(dispute.to_string()).remedy(format!(
        "append one of these to the archive name. @{by}:{to} restores the data from the later \
         snapshot (unless that revision was compacted). @{timeline}:{before} restores the last \
         revision before the conflict. @{timeline}:{to} restores from the change log despite the \
         conflict"
    )))
}

/// The last base backup before a change of users or roles that no base backup of the history of
/// `entry` contains. `None` if there is no such change.
fn base_before_lost_auth_change<'a>(
    archive: &Archive,
    listing: &'a Listing,
    entry: &'a BaseEntry,
) -> Result<Option<&'a BaseEntry>, Error> {
    let (own, cluster) = (entry.header.facts.timeline, entry.header.facts.cluster);
    let timeline = |base: &BaseEntry| base.header.facts.timeline;
    let newest_first = listing.bases.iter().rev().filter(|it| it.header.facts.cluster == cluster);
    let last = newest_first.clone().find(|it| timeline(it) == own).unwrap_or(entry);
    let later: Vec<_> = newest_first.take_while(|it| timeline(it) != own).collect();
    let histories = |other| histories_among(archive, listing, &[own, other]);
    if archive.users_changed_after(last)? {
        // After a restart of `capture`, the next timeline's first base backup has the change.
        match later.last().map(|it| timeline(it)) {
            Some(next) if histories(next)?.is_confirmed(own, next) => {}
            _ => return Ok(Some(last)),
        }
    }
    let Some(&newest) = later.first() else { return Ok(None) };
    let is_lost = archive.users_changed_after(newest)?
        && histories(timeline(newest))?.newest_of(own) == timeline(newest);
    Ok(is_lost.then_some(newest))
}

/// Checks whether users or roles changed after the history's last base backup. The change log
/// records that they changed, but not how. `base` holds the users that would be restored.
pub(super) fn check_auth_changes_in_log(
    context: &Context,
    archive: &Archive,
    listing: &Listing,
    entry: &BaseEntry,
    base: &Base,
    policy: AuthPolicy,
) -> Result<(), Failure> {
    if matches!(policy, AuthPolicy::Unchecked | AuthPolicy::Enforce(Some(UsersSource::Point))) {
        return Ok(());
    }
    let last = match base_before_lost_auth_change(archive, listing, entry) {
        Ok(Some(last)) => last,
        Ok(None) => return Ok(()),
        Err(Error::Store(error)) if error.kind != StoreErrorKind::NotFound => {
            return Err(error.into());
        }
        // Later data that is corrupt, or encrypted to newer keys, must not block an earlier restore
        // point.
        Err(error) => {
            context.warn(format!(
                "cannot determine whether users or roles changed after the last base \
                 backup: {error}"
            ));
            return Ok(());
        }
    };
    let since = format_time(last.header.facts.state_at);
    if base.is_auth_enabled()? {
        context.warn(format!(
            "users or roles were changed after the base backup of {since}, and no \
                   backup contains that change; repeat the change after the restore"
        ));
        return Ok(());
    }
    let message = format!(
        "authentication was enabled after the base backup of {since}, and no backup contains that \
         change: any client that can reach the restored cluster could read and change all data"
    );
    if matches!(policy, AuthPolicy::Warn) {
        context.warn(message);
        return Ok(());
    }
    Err(Failure::refused(message).remedy(
        "add --accept-auth-from point to restore without authentication, then create the users \
         and run etcdctl auth enable before clients can reach the cluster",
    ))
}
