//! Opens a restore point of an archive: a base backup, the change log after it, and the users and
//! roles to restore.

use super::alternatives::suggest_intact_point;
use super::conflicts::check_one_history;
use super::disputes::{check_auth_changes_in_log, ensure_undisputed};
use super::lineage::{ClusterSpan, predecessor_of, successors_of};
use super::point::{PointSpec, ResolvedPoint};
use super::staleness::{ensure_no_later_data_missing, point_argument, remedy_before_corruption};
use crate::ops::error::Failure;
use crate::ops::text;
use crate::ops::text::group_digits;
use crate::ops::time::{format_time, now};
use jiff::tz::TimeZone;
use jiff::{SignedDuration, Timestamp};
use rekindle_archive::format::TimelineId;
use rekindle_archive::format::base::Base;
use rekindle_archive::format::header::Moment;
use rekindle_archive::{
    Archive, BaseEntry, Error, Listing, StoreErrorKind, Tail, TruncatedBase, UsersDrift,
    UsersSource, objects_to_read, read_base,
};
use rekindle_etcd::{Changed, ClusterId, Revision};
use rekindle_protocol::exit::Code;
use std::collections::{BTreeMap, BTreeSet};

/// Maximum bytes of change log that are read to list the changes after a restore point.
pub(crate) const MAX_CHANGE_SCAN_BYTES: u64 = 64 << 20;
/// Tolerated clock difference between hosts, in milliseconds.
const MAX_CLOCK_SKEW_MS: i64 = 5 * 60_000;

/// How to handle users, roles and passwords that changed after the restore point.
#[derive(Clone, Copy, Debug)]
pub(crate) enum AuthPolicy {
    /// Use those of the restore point without checks. For commands whose result never serves
    /// clients.
    Unchecked,
    /// Use those of the restore point, and warn if they grant access that was later revoked. For
    /// results that may serve clients later.
    Warn,
    /// Use the given `--accept-auth-from` choice. Without one, use those of the restore point, and
    /// refuse if they grant access that was later revoked.
    Enforce(Option<UsersSource>),
}

/// An opened restore point of an archive. Its database holds only the small buckets; the key
/// versions are read separately.
#[derive(Debug)]
pub(crate) struct ArchivePoint {
    pub archive: Archive,
    pub entry: BaseEntry,
    /// The base backup's contents, updated with the last record of `tail` if there is one.
    pub base: Base,
    /// The change log from the base backup to the restore point.
    pub tail: Option<Tail>,
    /// The base backup's own revision, set only if the restore point is earlier than that.
    pub base_revision: Option<Revision>,
    /// Whether the restore point's time is estimated rather than observed.
    pub is_time_estimated: bool,
    /// Whether the restore point's time is known only to be earlier than the base backup's.
    pub is_before_base_time: bool,
    /// The first revision after the last base backup that recorded all leases. `None` if the
    /// restore point is the base backup itself, or if no earlier base backup exists.
    pub unknown_leases_from: Option<Revision>,
    /// The cluster's newest base backup, on any timeline.
    newest: BaseEntry,
    /// The clusters that succeeded this one in the archive.
    successors: Vec<ClusterSpan>,
    /// The time of the restored users, roles and passwords, if they may differ from those at the
    /// restore point.
    pub auth_time: Option<Moment>,
    /// `BASE:REVISION`, set if the timeline holds two histories and only the base backup's name identifies this point.
    pub pinned_spec: Option<String>,
}

/// The newest base backup of the cluster that `base` belongs to, on any timeline.
fn newest_base<'a>(listing: &'a Listing, base: &'a BaseEntry) -> &'a BaseEntry {
    let same = |other: &&BaseEntry| other.header.facts.cluster == base.header.facts.cluster;
    // The listing is already in chronological order, and that order does not depend on a clock that
    // was once wrong.
    listing.bases.iter().rfind(same).unwrap_or(base)
}

/// The base backups after a restore point, from its cluster and from successor clusters, newest
/// first. Includes `base` itself if the restore point is earlier than it (`is_before`).
fn newer_bases<'a>(
    listing: &'a Listing,
    base: &BaseEntry,
    is_before: bool,
    after: &[ClusterSpan],
) -> Vec<&'a BaseEntry> {
    let place = listing.bases.iter().position(|other| other.name == base.name);
    let is_newer = |(at, other): &(usize, &BaseEntry)| {
        let cluster = other.header.facts.cluster;
        after.iter().any(|life| life.cluster == cluster)
            || cluster == base.header.facts.cluster
                && (Some(*at) > place || is_before && Some(*at) == place)
    };
    let newer = listing.bases.iter().enumerate().rev().filter(is_newer);
    newer.map(|(_, other)| other).collect()
}

/// The newest readable base backup at or before revision `to` on the timeline of `base`.
fn base_before<'a>(
    archive: &Archive,
    listing: &'a Listing,
    base: &BaseEntry,
    to: Revision,
) -> Result<Option<&'a BaseEntry>, Failure> {
    let timeline = base.header.facts.timeline;
    let position = |base: &&BaseEntry| (base.header.facts.last, base.header.facts.index);
    let own = listing.bases.iter().filter(|it| it.header.facts.timeline == timeline);
    let mut before: Vec<_> = own.filter(|it| it.header.facts.last <= to).collect();
    before.sort_by_key(position);
    for base in before.into_iter().rev() {
        match read_base(archive, base) {
            Ok(_) => return Ok(Some(base)),
            Err(Error::Store(fault)) if fault.kind != StoreErrorKind::NotFound => {
                return Err(fault.into());
            }
            Err(error) => eprintln!(
                "warning: cannot read users and roles from base backup {}, so it is skipped: \
                 {error}",
                base.name
            ),
        }
    }
    Ok(None)
}

/// The newest readable base backup in `newer` whose users can be compared with the restore point's;
/// `None` if there is none.
fn newest_auth_base<'a>(
    archive: &Archive,
    (base, own): (&Base, TimelineId),
    newer: Vec<&'a BaseEntry>,
    accepted: Option<UsersSource>,
) -> Result<Option<(&'a BaseEntry, Base)>, Failure> {
    let (mut open, mut unread) = (BTreeSet::new(), None);
    for entry in newer {
        let timeline = entry.header.facts.timeline;
        if open.contains(&timeline) {
            continue;
        }
        match read_base(archive, entry) {
            // An etcd that was started empty creates a timeline without authentication, whatever
            // its IDs. That does not revoke any access.
            Ok(later) if timeline != own && !later.is_auth_enabled()? => {
                open.insert(timeline);
            }
            Ok(later) => return Ok(Some((entry, later))),
            Err(Error::Store(fault)) if fault.kind != StoreErrorKind::NotFound => {
                return Err(fault.into());
            }
            Err(error) if accepted == Some(UsersSource::Latest) => return Err(error.into()),
            Err(error) => {
                eprintln!(
                    "warning: cannot compare users and passwords with a later base backup: {error}"
                );
                unread = Some(error);
            }
        }
    }
    match unread {
        // If the restore point has no users, unreadable later backups must not block the restore.
        Some(error) if accepted.is_none() && base.has_users()? => {
            let message = format!(
                "cannot check whether this restore would grant access that was later revoked, \
                 because no later base backup is readable: {error}"
            );
            Err(Failure::refused(message).remedy(
                "add --accept-auth-from point to restore the users of this restore point anyway, \
                 or repair the archive from a copy with rekindle archive repair",
            ))
        }
        _ => Ok(None),
    }
}

/// Applies the `accepted` choice of users, roles and passwords to `base`. Without a choice, refuses
/// if the restore point grants access that a `newer` base backup has revoked. Also returns the time
/// of the users if they come from a later backup.
fn apply_auth_choice(
    archive: &Archive,
    base: Base,
    entry: &BaseEntry,
    newer: Vec<&BaseEntry>,
    accepted: Option<UsersSource>,
) -> Result<(Base, Option<Moment>), Failure> {
    let own = &entry.header.facts;
    let Some((newest, later)) = newest_auth_base(archive, (&base, own.timeline), newer, accepted)?
    else {
        return Ok((base, None));
    };
    match (base.users_drift(&later)?, accepted) {
        (_, Some(UsersSource::Latest)) => {
            let users_of = newest.header.facts.state_at;
            Ok((base.with_users(UsersSource::Latest, &later)?, Some(users_of)))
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
            "authentication was disabled at this restore point and enabled later: any client that \
             can reach the restored cluster could read and change all data"
                .to_owned()
        }
        false => format!(
            "this restore would reinstate users or roles that were later removed or changed, \
             including passwords and permissions that may have been revoked: {}",
            drift.reverted.join(", ")
        ),
    };
    let facts = &newest.header.facts;
    let of = match facts.cluster == own {
        true => String::new(),
        false => format!(" in the later cluster {}", facts.cluster),
    };
    Failure::refused(message).remedy(format!(
        "add --accept-auth-from latest to restore the users, roles and passwords as of {}{of}, or \
         --accept-auth-from point to use those of this restore point anyway",
        format_time(facts.state_at)
    ))
}

/// Returns a refusal if another timeline of the cluster reached a higher revision than `last`. etcd
/// started on an empty directory creates a nearly empty timeline, which is unlikely to be the one
/// to restore.
fn longer_timeline_error(
    archive: &Archive,
    listing: &Listing,
    entry: &BaseEntry,
    last: Revision,
) -> Result<Option<Failure>, Failure> {
    let own = &entry.header.facts;
    let mut newest = BTreeMap::new();
    for base in &listing.bases {
        let facts = &base.header.facts;
        if facts.cluster == own.cluster && facts.timeline != own.timeline {
            let known = newest.entry(facts.timeline).or_insert(base);
            if known.header.facts.last < facts.last {
                *known = base;
            }
        }
    }
    for (timeline, base) in newest {
        let reached = archive.log_after(base)?.last().max(base.header.facts.last);
        if reached > last {
            let since = format_time(timeline_start(listing, own.timeline).unwrap_or(own.state_at));
            let message = format!(
                "the cluster's newest timeline (started {since}) reached only revision {last}, \
                 but an older timeline reached revision {reached}: etcd was started empty, or \
                 restored from older data"
            );
            let remedy = format!(
                "select a timeline by appending it to the archive name: @{timeline}:latest has \
                 the higher revision, and @{}:latest is the newest timeline. Alternatively, \
                 select a restore point by time",
                own.timeline
            );
            return Ok(Some(Failure::refused(message).remedy(remedy)));
        }
    }
    Ok(None)
}

/// Checks whether an older timeline reached a higher revision. A restore is refused; other commands
/// only warn.
fn check_no_longer_timeline(
    archive: &Archive,
    listing: &Listing,
    entry: &BaseEntry,
    last: Revision,
    users: AuthPolicy,
) -> Result<(), Failure> {
    match (longer_timeline_error(archive, listing, entry, last)?, users) {
        (Some(failure), AuthPolicy::Enforce(_)) => return Err(failure),
        (Some(failure), AuthPolicy::Unchecked | AuthPolicy::Warn) => {
            eprintln!("warning: {}", failure.message)
        }
        (None, _) => {}
    }
    Ok(())
}

/// If `failure` concerns a corrupt change log segment, adds a remedy that names the last restore
/// point before it.
fn suggest_earlier_point(failure: Failure, archive: &Archive, entry: &BaseEntry) -> Failure {
    match remedy_before_corruption(&failure, archive, entry) {
        Some(remedy) => failure.remedy(remedy),
        None => failure,
    }
}

/// Warns if the restore point's users grant access that was later revoked.
fn warn_of_revoked_access(
    archive: &Archive,
    base: Base,
    entry: &BaseEntry,
    newer: Vec<&BaseEntry>,
) -> Result<(), Failure> {
    match apply_auth_choice(archive, base, entry, newer, None) {
        Err(Failure { code: Code::Refused, message, remedy, .. }) => {
            eprintln!("warning: {message}; {}", remedy.unwrap_or_default());
            Ok(())
        }
        formatted => formatted.map(drop),
    }
}

/// Warns if `archive forget` erased data from the restore point.
fn warn_of_erased_data(base: &Base, tail: Option<&Tail>, revision: Revision) {
    if tail.is_some_and(|tail| tail.has_erased) {
        eprintln!(
            "warning: some key versions in the change log before this restore point were erased \
             by archive forget"
        );
    }
    if base.erased > 0 {
        eprintln!(
            "warning: {} key versions were erased by archive forget, so this restore point does \
             not contain all data that the cluster had at revision {revision}",
            group_digits(base.erased)
        );
    }
}

/// The time of a timeline's first base backup.
fn timeline_start(listing: &Listing, timeline: TimelineId) -> Option<Moment> {
    let on_timeline = listing.bases.iter().filter(|base| base.header.facts.timeline == timeline);
    on_timeline.map(|base| base.header.facts.state_at).min()
}

/// Names of the base backups that the last verification found corrupt. Empty for a signed archive,
/// because verification results are unsigned.
fn known_corrupt_bases(archive: &Archive) -> BTreeSet<String> {
    let verified = if archive.signers().is_empty() { archive.verified().ok() } else { None };
    let lost = verified.unwrap_or_default().into_iter().filter(|(_, found)| found.level.is_none());
    lost.map(|(name, _)| name).collect()
}

/// Finds another base backup that provides the same revision on the same timeline, to replace a
/// corrupt one: an earlier one plus the change log, or a later one that still contains the
/// revision.
fn find_fallback_base(
    archive: &Archive,
    (listing, lost): (&Listing, &BTreeSet<String>),
    point: &PointSpec,
    resolved: &ResolvedPoint,
) -> Option<(ResolvedPoint, Base)> {
    if matches!(point, PointSpec::FromBase(..))
        || matches!(point.unscoped(), PointSpec::BaseName(_))
    {
        return None;
    }
    let facts = &resolved.entry.header.facts;
    let revision = resolved.target.unwrap_or(facts.last);
    let is_good =
        |base: &&BaseEntry| base.name != resolved.entry.name && !lost.contains(&base.name);
    let bases = listing.bases.iter().filter(is_good).cloned().collect();
    let others = Listing { bases, unreadable: Vec::new() };
    let same = PointSpec::InTimeline(facts.timeline, Box::new(PointSpec::Revision(revision)));
    let other = same.resolve(archive, &others).ok()?;
    let base = read_base(archive, &other.entry).ok()?;
    eprintln!(
        "warning: base backup {} is corrupt; using {} instead, which also provides revision \
         {revision}",
        resolved.entry.name, other.entry.name
    );
    Some((ResolvedPoint { uncertain_until: resolved.uncertain_until, ..other }, base))
}

/// Resolves `point` and reads its base backup. Also returns the listing that was used.
fn resolve_and_read(
    archive: &Archive,
    point: &PointSpec,
) -> Result<(Listing, ResolvedPoint, Base), Failure> {
    let lost = known_corrupt_bases(archive);
    loop {
        let listing = archive.list()?;
        let resolved = point.resolve(archive, &listing)?;
        let entry = &resolved.entry;
        let (resolved, base) = match read_base(archive, entry) {
            // A concurrent prune deleted the base backup, so resolve the restore point again.
            Err(Error::Store(fault))
                if fault.kind == StoreErrorKind::NotFound
                    && !archive.list()?.bases.contains(entry) =>
            {
                continue;
            }
            // A storage error does not mean that the base backup is corrupt, so do not substitute
            // another.
            Err(error @ Error::Store(_)) => {
                return Err(suggest_intact_point(error.into(), archive, entry));
            }
            Ok(base) if !lost.contains(&entry.name) => (resolved, base),
            read => {
                match (find_fallback_base(archive, (&listing, &lost), point, &resolved), read) {
                    (Some(other), _) => other,
                    (None, Ok(base)) => (resolved, base),
                    (None, Err(error)) => {
                        return Err(suggest_intact_point(error.into(), archive, entry));
                    }
                }
            }
        };
        return Ok((listing, resolved, base));
    }
}

/// A base backup, extended or cut back to the requested revision.
struct AdjustedBase {
    entry: BaseEntry,
    base: Base,
    tail: Option<Tail>,
    is_time_estimated: bool,
    is_before_base_time: bool,
    unknown_leases_from: Option<Revision>,
    /// The time of the users and roles, if it is not the restore point's. The change log does not
    /// record them.
    auth_time: Option<Moment>,
}

impl AdjustedBase {
    /// Extends or cuts back `base` to revision `to`. With `None`, uses the base backup unchanged.
    fn at_revision(
        archive: &Archive,
        listing: &Listing,
        entry: BaseEntry,
        base: Base,
        to: Option<Revision>,
    ) -> Result<Self, Failure> {
        let own_revision = entry.header.facts.last;
        let Some(to) = to else {
            return Ok(Self {
                entry,
                base,
                tail: None,
                is_time_estimated: false,
                is_before_base_time: false,
                unknown_leases_from: None,
                auth_time: None,
            });
        };
        if to >= own_revision {
            let (base, tail) = archive.log_after(&entry)?.plan_restore(base, to)?;
            let (is_time_estimated, leased_from) = (tail.is_estimated, Some(tail.from));
            let (tail, is_before) = (Some(tail), false);
            let users_before = Some(entry.header.facts.state_at);
            return Ok(Self {
                entry,
                base,
                tail,
                is_time_estimated,
                is_before_base_time: is_before,
                unknown_leases_from: leased_from,
                auth_time: users_before,
            });
        }
        let before = base_before(archive, listing, &entry, to)?;
        if before.is_none() {
            eprintln!(
                "warning: users, roles and passwords are taken from the later revision \
                       {own_revision}, because there is no earlier base backup"
            );
        }
        let leased_from = before.and_then(|before| before.header.facts.last.later(1));
        let (compact, own_state) = (entry.header.facts.compact, entry.header.facts.state_at);
        let users_before = Some(before.map_or(own_state, |before| before.header.facts.state_at));
        let earlier =
            archive.truncate_base(&entry, base, to, before).map_err(|error| match error {
                // Some etcd versions keep no trace of the compacted revision if it was a deletion.
                Error::LogMissing { .. } if Some(to) == compact => Failure::new(
                    Code::NotFound,
                    format!("revision {to} is not in the archive"),
                )
                .remedy(
                    "use the next higher revision, because compaction removed the requested \
                     revision",
                ),
                error => error.into(),
            });
        let TruncatedBase { entry, base, is_estimated: is_time_estimated } = earlier?;
        let is_before =
            is_time_estimated && before.is_none() && entry.header.facts.state_at == own_state;
        Ok(Self {
            entry,
            base,
            tail: None,
            is_time_estimated,
            is_before_base_time: is_before,
            unknown_leases_from: leased_from,
            auth_time: users_before,
        })
    }
}

impl ArchivePoint {
    /// Resolves `point` in the archive, and checks that it is safe to use.
    pub(super) fn open(
        archive: Archive,
        point: &PointSpec,
        users: AuthPolicy,
    ) -> Result<Self, Failure> {
        if let PointSpec::Time(asked) = point.unscoped()
            && asked.0 > now().0.saturating_add(MAX_CLOCK_SKEW_MS)
        {
            let message = format!("the requested time {} is in the future", format_time(*asked));
            let remedy = "use --latest to select the newest restore point";
            return Err(point.explain_time(Failure::usage(message).remedy(remedy)));
        }
        let (listing, resolved, base) = resolve_and_read(&archive, point)?;
        let pinned = check_one_history(&archive, &listing, point, &resolved)?;
        let ResolvedPoint { entry, target: to, uncertain_until } = resolved;
        let own_revision = entry.header.facts.last;
        let taken = AdjustedBase::at_revision(&archive, &listing, entry.clone(), base, to);
        let taken = taken.map_err(|failure| suggest_earlier_point(failure, &archive, &entry));
        let AdjustedBase {
            entry,
            base,
            tail,
            is_time_estimated,
            is_before_base_time: is_before,
            unknown_leases_from: leased_from,
            auth_time: users_before,
        } = taken?;
        let own_revision = Some(own_revision).filter(|own| *own > entry.header.facts.last);
        warn_of_erased_data(&base, tail.as_ref(), entry.header.facts.last);
        if *point.unscoped() == PointSpec::Latest && !point.selects_timeline() {
            let last = tail.as_ref().map_or(entry.header.facts.last, |tail| tail.to);
            ensure_no_later_data_missing(&archive, &entry, last)?;
            check_no_longer_timeline(&archive, &listing, &entry, last, users)?;
        }
        if let Some(tail) = &tail {
            ensure_undisputed(&archive, &listing, tail, point, users)?;
        }
        let newest = newest_base(&listing, &entry).clone();
        let after = successors_of(&listing, entry.header.facts.cluster);
        let newer = newer_bases(&listing, &entry, own_revision.is_some(), &after);
        let (base, users_of) = match users {
            AuthPolicy::Unchecked => (base, None),
            AuthPolicy::Warn => {
                warn_of_revoked_access(&archive, base.clone(), &entry, newer)?;
                (base, None)
            }
            AuthPolicy::Enforce(accepted) => {
                apply_auth_choice(&archive, base, &entry, newer, accepted)?
            }
        };
        check_auth_changes_in_log(&archive, &listing, &entry, &base, users)?;
        let users_of = users_of.or(users_before);
        let base = Self {
            archive,
            entry,
            base,
            tail,
            base_revision: own_revision,
            is_time_estimated,
            is_before_base_time: is_before,
            unknown_leases_from: leased_from,
            newest,
            successors: after,
            auth_time: users_of,
            pinned_spec: pinned,
        };
        if let PointSpec::Time(asked) = point.unscoped() {
            base.report_time_match(*asked, uncertain_until, &listing)?;
            base.warn_of_longer_timeline(&listing)?;
        }
        Ok(base)
    }

    /// Reports how closely the selected revision matches the requested time.
    fn report_time_match(
        &self,
        requested: Moment,
        uncertain_until: Option<Revision>,
        listing: &Listing,
    ) -> Result<(), Error> {
        let uncertain_until =
            uncertain_until.filter(|uncertain_until| *uncertain_until > self.revision());
        let unknown = self.unknown_revision_warning(requested, listing)?;
        let is_certain = uncertain_until.is_none() && unknown.is_none() && !self.is_time_estimated;
        eprintln!("{}", self.describe_time_gap(requested, is_certain));
        if let Some(uncertain_until) = uncertain_until {
            eprintln!("warning: {}", self.uncertain_revisions_warning(uncertain_until));
        }
        if let Some(warning) = unknown {
            eprintln!("warning: {warning}");
        }
        Ok(())
    }

    /// Warns if the restore point is on the newest timeline and an older timeline reached a higher
    /// revision. At the requested time, etcd may already have been empty.
    fn warn_of_longer_timeline(&self, listing: &Listing) -> Result<(), Failure> {
        if self.newest.header.facts.timeline != self.entry.header.facts.timeline {
            return Ok(());
        }
        let last = self.archive.log_after(&self.newest)?.last();
        check_no_longer_timeline(&self.archive, listing, &self.entry, last, AuthPolicy::Warn)
    }

    /// The `ARCHIVE@POINT` argument that selects exactly this data on another host. A bare revision
    /// or a time could resolve differently there.
    pub(crate) fn exact_argument(&self) -> String {
        match self.base_revision {
            // Every host resolves this timeline and revision to the same later base backup.
            Some(_) if self.pinned_spec.is_none() => {
                point_argument(&self.archive, &self.entry, self.revision())
            }
            _ => {
                let base = self.entry.name.rsplit('/').next().unwrap_or_default();
                format!("{}@{base}:{}", self.archive.store().location(), self.revision())
            }
        }
    }

    /// Describes the cluster's changes after this restore point; `None` if the archive has none.
    pub(crate) fn describe_later_changes(&self) -> Option<String> {
        let facts = &self.newest.header.facts;
        // Unreadable later data must not block an earlier restore point.
        let behind = self.archive.log_after(&self.newest).and_then(|behind| behind.newest());
        let behind = behind.ok().flatten().map(|it| (it.revision, it.at));
        let (revision, at) = behind.unwrap_or((facts.last, facts.state_at));
        if facts.timeline != self.entry.header.facts.timeline {
            return Some(format!(
                "all changes on the cluster's newer timeline {}, which diverged from this \
                 timeline and reaches revision {revision} ({})",
                facts.timeline,
                format_time(at)
            ));
        }
        let count = revision.get().abs_diff(self.revision().get());
        let since = SignedDuration::from_millis(at.0.saturating_sub(self.time().0).max(0));
        let time =
            if self.is_before_base_time { String::new() } else { format!(" (spanning {since:#})") };
        let noun = if count == 1 { "revision" } else { "revisions" };
        (revision > self.revision()).then(|| {
            format!(
                "{} later {noun}{time}; the archive reaches revision {revision} ({})",
                group_digits(count),
                format_time(at)
            )
        })
    }

    /// Describes each successor cluster. None of their data is in this restore point.
    pub(crate) fn describe_successors(&self) -> impl Iterator<Item = String> {
        self.successors.iter().map(|life| {
            let (cluster, until) = (life.cluster, format_time(life.last_seen));
            format!(
                "all data of the later cluster {cluster}, whose newest base backup is from {until}"
            )
        })
    }

    /// The ID of the predecessor cluster. A host that is restored after the others must use that
    /// cluster's backup, as they did.
    pub(crate) fn predecessor(&self) -> Option<ClusterId> {
        predecessor_of(&self.archive.list().ok()?, self.entry.header.facts.cluster)
    }

    /// Formats the restore point's time, with a qualifier if it is not exact.
    pub(crate) fn describe_time(&self) -> String {
        let certainty = match (self.is_before_base_time, self.is_time_estimated) {
            (true, _) => "some time before ",
            (false, true) => "about ",
            (false, false) => "",
        };
        certainty.to_owned() + &format_time(self.time())
    }

    /// Describes the number and size of the objects that a restore downloads.
    pub(crate) fn describe_downloads(&self) -> Result<String, Error> {
        let objects = objects_to_read(&self.archive, &self.entry, &self.base, self.tail.as_ref())?;
        let bytes = objects.iter().map(|object| object.bytes).sum();
        let noun = if objects.len() == 1 { "object" } else { "objects" };
        Ok(format!(
            "{} {noun} from the archive, at most {}",
            group_digits(objects.len()),
            text::format_bytes(bytes)
        ))
    }

    /// The keys that changed after this restore point; `None` if more than [`MAX_CHANGE_SCAN_BYTES`]
    /// would have to be read.
    pub(crate) fn changed_since(&self) -> Result<Option<Changed>, Error> {
        let following = self.archive.log_after(&self.entry)?;
        following.changes_after(self.revision(), MAX_CHANGE_SCAN_BYTES)
    }

    /// Whether the restore point is exactly the base backup, neither extended nor cut back.
    pub(crate) fn is_exactly_base(&self) -> bool {
        self.tail.is_none() && self.base_revision.is_none()
    }

    /// The revision of the restore point.
    pub(crate) fn revision(&self) -> Revision {
        self.tail.as_ref().map_or(self.entry.header.facts.last, |tail| tail.to)
    }

    /// The time at which the cluster was at this restore point.
    pub(crate) fn time(&self) -> Moment {
        self.tail.as_ref().map_or(self.entry.header.facts.state_at, |tail| tail.at)
    }

    /// Upper bounds of the number of key versions and of their total size in bytes.
    pub(crate) fn max_size(&self) -> (u64, u64) {
        let facts = &self.entry.header.facts;
        let (records, bytes) = self.tail.as_ref().map_or((0, 0), |tail| (tail.records, tail.bytes));
        (facts.records.saturating_add(records), facts.logical_bytes.saturating_add(bytes))
    }

    /// A warning if the archive does not determine the cluster's revision at the requested time.
    fn unknown_revision_warning(
        &self,
        asked: Moment,
        listing: &Listing,
    ) -> Result<Option<String>, Error> {
        let following = self.archive.log_after(&self.entry)?;
        let revision = self.revision();
        // Later data already shows when this revision was current and when it was superseded.
        if self.base_revision.is_some() || following.last() > revision {
            return Ok(None);
        }
        let (until, in_log) = following.end_time_and_gap()?;
        if until.is_some_and(|until| asked <= until) || asked <= self.time() {
            return Ok(None);
        }
        let timeline = self.entry.header.facts.timeline;
        let bases = listing.bases.iter().map(|base| &base.header.facts);
        let later = bases.filter(|facts| facts.timeline == timeline && facts.last > revision);
        let next = later.map(|facts| facts.last).chain(in_log).min();
        Ok(Some(match next {
            // The next known revision follows directly, so this one was current until then.
            Some(next) if Some(next) == revision.later(1) => return Ok(None),
            Some(next) => format!(
                "the archive has no timestamps between revisions {revision} and {next}, and the \
                 requested time falls in this range. You may be able to restore one of these \
                 revisions with --to-revision"
            ),
            None => {
                let until = format_time(until.unwrap_or(self.time()).max(self.time()));
                let next = self.successor_overlap_note(asked, listing).unwrap_or_default();
                format!("the archive has no data for this timeline after {until}{next}")
            }
        }))
    }

    /// A note that the successor cluster may have revisions from before the requested time.
    fn successor_overlap_note(&self, asked: Moment, listing: &Listing) -> Option<String> {
        let next = self.successors.iter().find(|life| life.first_seen > asked)?.cluster;
        let bases = listing.bases.iter().map(|base| &base.header.facts);
        let first = bases.filter(|it| it.cluster == next).min_by_key(|it| it.state_at)?;
        Some(format!(
            "; the next cluster is {next}, and its first base backup is at revision {} ({}). The \
             earlier revisions of that cluster have no timestamps, and some may be older than the \
             requested time. Use @{next}:REVISION to select any of them that was not compacted",
            first.last,
            format_time(first.state_at)
        ))
    }

    /// A warning that later revisions, up to `perhaps`, may also precede the requested time.
    fn uncertain_revisions_warning(&self, uncertain_until: Revision) -> String {
        let next = self.revision().later(1).unwrap_or(uncertain_until);
        format!(
            "the timestamps of revisions {next} to {uncertain_until} are uncertain, so some of these \
                 revisions may also have been written before the requested time. Use \
                 --to-revision to select one of them"
        )
    }

    /// Describes how the selected revision relates to the requested time. `is_certain` means that
    /// nothing was written between the two.
    fn describe_time_gap(&self, requested: Moment, is_certain: bool) -> String {
        let (revision, at) = (self.revision(), self.time());
        let before = SignedDuration::from_millis(requested.0.saturating_sub(at.0));
        let when = match (before.is_positive(), is_certain) {
            (true, true) => format!(
                "the cluster's revision at that time (no writes in the preceding {before:#})"
            ),
            (true, false) => {
                let about = if self.is_time_estimated { "about " } else { "" };
                format!("written {about}{before:#} earlier")
            }
            (false, _) => "the cluster's revision at that time".to_owned(),
        };
        let requested = with_local_time(requested, &TimeZone::system());
        format!("requested time {requested}: selected revision {revision}, {when}")
    }
}

/// Formats a time in UTC and in `zone`, so that the user can check how their input was interpreted.
fn with_local_time(moment: Moment, zone: &TimeZone) -> String {
    let local = Timestamp::from_millisecond(moment.0).map(|it| it.to_zoned(zone.clone()));
    match local.ok().filter(|local| !local.offset().is_zero()) {
        Some(local) => {
            format!("{} ({} on this host)", format_time(moment), local.strftime("%F %T %Z"))
        }
        None => format_time(moment),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn formats_time_in_local_zone() {
        let formatted = with_local_time(Moment(0), &TimeZone::posix("CET-1").unwrap());
        assert_eq!(formatted, "1970-01-01T00:00:00.000Z (1970-01-01 01:00:00 CET on this host)");
        assert_eq!(with_local_time(Moment(0), &TimeZone::UTC), "1970-01-01T00:00:00.000Z");
    }
}
