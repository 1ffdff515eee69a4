//! Checks a restore point in the change log against problems that continuous backup recorded.

use super::resolution::refuse_with_candidates;
use super::{AuthPolicy, Omission};
use crate::runtime::context::Context;
use crate::runtime::error::Failure;
use crate::runtime::time::format_time;
use rekindle_archive::format::base::Base;
use rekindle_archive::points::{Catalog, Position, Selector};
use rekindle_archive::{BaseEntry, Dispute, Error, StoreErrorKind, Tail, UsersSource};
use rekindle_etcd::Revision;
use rekindle_os::advice;

/// Refuses to restore a part of the change log that the next snapshot contradicted. Naming the
/// timeline overrides this, because the member's disk may be at fault instead.
pub(super) fn ensure_undisputed(
    context: &Context,
    catalog: &Catalog<'_>,
    tail: &Tail,
    selector: &Selector,
    policy: AuthPolicy,
) -> Result<(), Failure> {
    let mut disputes = catalog.disputes()?.into_iter();
    let found =
        disputes.find(|dispute| dispute.timeline == tail.timeline && dispute.first <= tail.to);
    let Some(dispute @ Dispute { timeline, first, disputed_by: by }) = found else { return Ok(()) };
    if selector.names_timeline() || !matches!(policy, AuthPolicy::Enforce(_)) {
        context.warn_with_advice(advice!(dispute.to_string(), dispute.flag_advice()));
        return Ok(());
    }
    let to = tail.to;
    let before = Revision::new(first.get() - 1).unwrap_or_default();
    let candidates = [
        (by, to, "the data from the later snapshot"),
        (timeline, before, "the last revision before the conflict"),
        (timeline, to, "the data from the change log, despite the conflict"),
    ];
    let candidates = candidates.map(|(timeline, revision, description)| {
        (Selector::in_timeline(timeline, Position::Revision(revision)), description.to_owned())
    });
    let remedy = format!(
        "append one of these to the archive name. @{by}:{to} restores the data from the later \
         snapshot (unless that revision was compacted). @{timeline}:{before} restores the last \
         revision before the conflict. @{timeline}:{to} restores from the change log despite the \
         conflict"
    );
    Err(refuse_with_candidates(dispute.to_string(), candidates).remedy(remedy))
}

/// The last base backup before a change of users or roles that no base backup of the history of
/// `entry` contains. `None` if there is no such change.
fn base_before_lost_auth_change<'a>(
    catalog: &'a Catalog<'_>,
    entry: &'a BaseEntry,
) -> Result<Option<&'a BaseEntry>, Error> {
    let archive = catalog.archive();
    let own = entry.timeline();
    let last = catalog.bases_of_timeline(own).next_back().unwrap_or(entry);
    let newest_first = catalog.bases_of_cluster(entry.cluster()).rev();
    let later: Vec<_> = newest_first.take_while(|base| base.timeline() != own).collect();
    let histories = |other| catalog.histories_among([own, other]);
    if archive.users_changed_after(last)? {
        // After a restart of `capture`, the next timeline's first base backup has the change.
        match later.last().map(|base| base.timeline()) {
            Some(next) if histories(next)?.is_confirmed(own, next) => {}
            _ => return Ok(Some(last)),
        }
    }
    let Some(&newest) = later.first() else { return Ok(None) };
    let is_lost = archive.users_changed_after(newest)?
        && histories(newest.timeline())?.newest_of(own) == newest.timeline();
    Ok(is_lost.then_some(newest))
}

/// Checks whether users or roles changed after the history's last base backup. The change log
/// records that they changed, but not how. `base` holds the users that would be restored. Such a
/// change is an omission, but enabling authentication also stops an automatic recovery.
pub(super) fn check_auth_changes_in_log(
    context: &Context,
    catalog: &Catalog<'_>,
    entry: &BaseEntry,
    base: &Base,
    policy: AuthPolicy,
) -> Result<Option<Omission>, Failure> {
    if matches!(policy, AuthPolicy::Unchecked | AuthPolicy::Enforce(Some(UsersSource::Point))) {
        return Ok(None);
    }
    let last = match base_before_lost_auth_change(catalog, entry) {
        Ok(Some(last)) => last,
        Ok(None) => return Ok(None),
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
            return Ok(None);
        }
    };
    let since = format_time(last.time());
    if base.is_auth_enabled()? {
        return Ok(Some(Omission::new(
            format!(
                "users or roles were changed after the base backup of {since}, and no backup contains that change. Revoked access may return"
            ),
            "To restore the earlier users and roles, add --accept-auth-from=point, and repeat the change before clients connect",
        )));
    }
    let message = format!(
        "authentication was enabled after the base backup of {since}, and no backup contains that \
         change: any client that can reach the restored cluster could read and change all data"
    );
    Err(Failure::refused(message)
        .remedy(advice::alternative(
            "add --accept-auth-from=point to restore without authentication, then create the users \
         and run `etcdctl auth enable` before clients can reach the cluster",
        ))
        .or_again_with(["--accept-auth-from", "point"], "restore without authentication"))
}
