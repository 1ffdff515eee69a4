//! Chooses the users, roles and passwords of a restore point, so that a restore does not bring back
//! access that was revoked.

use crate::runtime::context::Context;
use crate::runtime::error::{Failure, FailureKind, suggest};
use crate::runtime::time::format_time;
use rekindle_archive::format::TimelineId;
use rekindle_archive::format::base::Base;
use rekindle_archive::format::header::Moment;
use rekindle_archive::points::{Catalog, ClusterSpan};
use rekindle_archive::{
    Archive, BaseEntry, Error, StoreErrorKind, UsersDrift, UsersSource, read_base,
};
use rekindle_etcd::{ClusterId, Revision};
use rekindle_os::advice;

/// How to handle users, roles and passwords that changed after the restore point.
#[derive(Clone, Copy, Debug)]
pub enum AuthPolicy {
    /// Use those of the restore point without checks. For commands whose result never serves
    /// clients.
    Unchecked,
    /// Use the given `--accept-auth-from` choice. Without one, use those of the restore point, and
    /// refuse if they grant access that was later revoked.
    Enforce(Option<UsersSource>),
}

/// Applies `policy` to the users and roles of `base`. Also returns their time if they come from a
/// later backup.
pub(super) fn apply_policy(
    context: &Context,
    catalog: &Catalog<'_>,
    base: Base,
    entry: &BaseEntry,
    newer: Vec<&BaseEntry>,
    policy: AuthPolicy,
) -> Result<(Base, Option<Moment>), Failure> {
    match policy {
        AuthPolicy::Unchecked => Ok((base, None)),
        AuthPolicy::Enforce(accepted) => {
            apply_auth_choice(context, catalog, base, entry, newer, accepted)
        }
    }
}

/// The base backups after a restore point, from its cluster and from successor clusters, newest
/// first. Includes `base` itself if the restore point is earlier than it (`is_before`).
pub(super) fn newer_bases<'a>(
    catalog: &'a Catalog<'_>,
    base: &BaseEntry,
    is_before: bool,
    after: &[ClusterSpan],
) -> Vec<&'a BaseEntry> {
    let position = catalog.bases().iter().position(|other| other.name == base.name);
    let is_newer = |(at, other): &(usize, &BaseEntry)| {
        let cluster = other.cluster();
        after.iter().any(|span| span.cluster == cluster)
            || cluster == base.cluster()
                && (Some(*at) > position || is_before && Some(*at) == position)
    };
    let newer = catalog.bases().iter().enumerate().rev().filter(is_newer);
    newer.map(|(_, other)| other).collect()
}

/// The newest readable base backup at or before revision `to` in the history of `base`.
pub(super) fn base_before<'a>(
    context: &Context,
    catalog: &'a Catalog<'_>,
    base: &BaseEntry,
    to: Revision,
) -> Result<Option<&'a BaseEntry>, Failure> {
    let position = |base: &&BaseEntry| (base.revision(), base.header.facts.index);
    let own = catalog.bases_of_timeline(base.timeline());
    let mut before: Vec<_> = own.filter(|other| other.revision() <= to).collect();
    before.sort_by_key(position);
    if before.is_empty() {
        before.extend(base_before_restart(catalog, base, to)?);
    }
    for base in before.into_iter().rev() {
        match read_base(catalog.archive(), base) {
            Ok(_) => return Ok(Some(base)),
            Err(Error::Store(error)) if error.kind != StoreErrorKind::NotFound => {
                return Err(error.into());
            }
            Err(error) => context.warn(format!(
                "cannot read etcd's users and roles from one base backup. Rekindle will try to \
                 read them from an older one\n  cause: {error}"
            )),
        }
    }
    Ok(None)
}

/// The last base backup of the timeline that `base` is confirmed to continue, unless it is after
/// revision `to`.
fn base_before_restart<'a>(
    catalog: &'a Catalog<'_>,
    base: &BaseEntry,
    to: Revision,
) -> Result<Option<&'a BaseEntry>, Error> {
    let own = &base.header.facts;
    let earlier = catalog.bases().iter().take_while(|other| other.timeline() != own.timeline);
    let last = earlier.filter(|other| other.cluster() == own.cluster).last();
    let Some(last) = last.filter(|other| other.revision() <= to) else { return Ok(None) };
    let previous = last.timeline();
    let histories = catalog.histories_among([previous, own.timeline])?;
    Ok(histories.is_confirmed(previous, own.timeline).then_some(last))
}

/// Like [`newest_comparable_base`], but also accepts a base backup without authentication if its
/// timeline is confirmed to continue the restore point's. Authentication was then really disabled.
fn newest_auth_base<'a>(
    context: &Context,
    catalog: &Catalog<'_>,
    (base, own): (&Base, TimelineId),
    newer: Vec<&'a BaseEntry>,
    accepted: Option<UsersSource>,
) -> Result<Option<(&'a BaseEntry, Base)>, Failure> {
    let archive = catalog.archive();
    let mut without_auth = Vec::new();
    let found =
        newest_comparable_base(context, archive, (base, own), newer, accepted, &mut without_auth)?;
    // Comparing timelines is expensive, and changes nothing if authentication was never enabled.
    let compared = found.as_ref().map_or(base, |(_, later)| later);
    let matters = accepted == Some(UsersSource::Latest) || compared.is_auth_enabled()?;
    if without_auth.is_empty() || !matters {
        return Ok(found);
    }
    let histories = catalog.histories()?;
    match without_auth.into_iter().find(|other| histories.is_confirmed(own, other.timeline())) {
        Some(entry) => Ok(Some((entry, read_base(archive, entry)?))),
        None => Ok(found),
    }
}

/// The newest readable base backup in `newer` whose users can be compared with the restore point's;
/// `None` if there is none. `without_auth` receives the newest base backup of each skipped timeline.
fn newest_comparable_base<'a>(
    context: &Context,
    archive: &Archive,
    (base, own): (&Base, TimelineId),
    newer: Vec<&'a BaseEntry>,
    accepted: Option<UsersSource>,
    without_auth: &mut Vec<&'a BaseEntry>,
) -> Result<Option<(&'a BaseEntry, Base)>, Failure> {
    let mut unread = None;
    for entry in newer {
        let timeline = entry.timeline();
        if without_auth.iter().any(|other| other.timeline() == timeline) {
            continue;
        }
        match read_base(archive, entry) {
            // An etcd that was started empty creates a timeline without authentication, whatever
            // its IDs. That does not revoke any access.
            Ok(later) if timeline != own && !later.is_auth_enabled()? => {
                without_auth.push(entry);
            }
            // An older base backup does not show what the unreadable one has revoked.
            Ok(_) if unread.is_some() && accepted.is_none() && base.has_users()? => break,
            Ok(later) => return Ok(Some((entry, later))),
            Err(Error::Store(error)) if error.kind != StoreErrorKind::NotFound => {
                return Err(error.into());
            }
            Err(error) if accepted == Some(UsersSource::Latest) => return Err(error.into()),
            Err(error) => {
                context.warn(format!(
                    "cannot check whether users or passwords changed after this restore point, \
                     because a later base backup is unreadable\n  cause: {error}"
                ));
                unread = Some(error);
            }
        }
    }
    match unread {
        // If the restore point has no users, unreadable later backups must not block the restore.
        Some(error) if accepted.is_none() && base.has_users()? => {
            let message = format!(
                "cannot check whether users or passwords were changed after this restore point, \
                 because the newest base backup is unreadable.\nCause: {error}"
            );
            Err(Failure::refused(message)
                .remedy(advice!(
                    "do one of these:",
                    advice::alternative(
                        "\n  - To restore anyway, with the users and passwords of this restore \
                         point, add --accept-auth-from=point"
                    ),
                    "\n  - If you have a copy of the archive (COPY), repair the archive with ",
                    suggest::repair_archive()
                ))
                .of_kind(FailureKind::RevokedAccess)
                .or_again_with(
                    ["--accept-auth-from", "point"],
                    "restore the users of the restore point",
                ))
        }
        _ => Ok(None),
    }
}

/// Applies the `accepted` choice of users, roles and passwords to `base`. Without a choice, refuses
/// if the restore point grants access that a `newer` base backup has revoked. Also returns the time
/// of the users if they come from a later backup.
fn apply_auth_choice(
    context: &Context,
    catalog: &Catalog<'_>,
    base: Base,
    entry: &BaseEntry,
    newer: Vec<&BaseEntry>,
    accepted: Option<UsersSource>,
) -> Result<(Base, Option<Moment>), Failure> {
    let own = &entry.header.facts;
    let Some((newest, later)) =
        newest_auth_base(context, catalog, (&base, own.timeline), newer, accepted)?
    else {
        return Ok((base, None));
    };
    match (base.users_drift(&later)?, accepted) {
        (_, Some(UsersSource::Latest)) => {
            let auth_time = newest.time();
            Ok((base.with_users(UsersSource::Latest, &later)?, Some(auth_time)))
        }
        (_, Some(UsersSource::Point)) | (None, None) => {
            Ok((base.with_users(UsersSource::Point, &later)?, None))
        }
        (Some(drift), None) => Err(revoked_access_error(&drift, own.cluster, newest)),
    }
}

/// The refusal for a restore point that grants more access than the `newest` base backup.
fn revoked_access_error(drift: &UsersDrift, own: ClusterId, newest: &BaseEntry) -> Failure {
    let message = match drift.disables_auth {
        true => {
            "this backup is from before authentication was enabled. After a restore, any client \
             could read and change all data"
                .to_owned()
        }
        false => format!(
            "this restore would bring back old passwords or permissions. These users or roles \
             were removed or changed after the restore point: {}",
            drift.reverted.join(", ")
        ),
    };
    let facts = &newest.header.facts;
    let of = match facts.cluster == own {
        true => String::new(),
        false => format!(", from the newer cluster {}", facts.cluster),
    };
    Failure::refused(message)
        .remedy(advice!(
            "choose which users, roles and passwords to restore.",
            advice::alternative(format!(
                "\n  - To take them from the newest backup ({}{of}), add --accept-auth-from=latest\
                 \n  - To take them from this restore point, add --accept-auth-from=point",
                format_time(facts.state_at)
            ))
        ))
        .of_kind(FailureKind::RevokedAccess)
        .or_again_with(["--accept-auth-from", "latest"], "restore the users of the latest backup")
        .or_again_with(["--accept-auth-from", "point"], "restore the users of the restore point")
}
