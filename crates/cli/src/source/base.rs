//! Opens a restore point of an archive: a base backup, the change log after it, and the users and
//! roles to restore.

use super::conflicts::check_one_history;
use super::doubts::{check_is_undisputed, check_users_of_log};
use super::newest::{before_damage, check_nothing_is_missing, named};
use crate::archive::{Life, Meant, Point, came_after, came_before, now, shown, with_what_remains};
use crate::failure::{Code, Failure};
use crate::output::{self, grouped};
use jiff::tz::TimeZone;
use jiff::{SignedDuration, Timestamp};
use rekindle_archive::format::TimelineId;
use rekindle_archive::format::base::Base;
use rekindle_archive::format::header::Moment;
use rekindle_archive::{
    Archive, BaseEntry, Earlier, Error, Listing, StoreFaultKind, Tail, UsersDrift, UsersFrom,
    objects_of, read_base,
};
use rekindle_etcd::{Changed, ClusterId, Revision};
use std::collections::{BTreeMap, BTreeSet};

/// Maximum bytes of change log that are read to list the changes after a restore point.
pub(crate) const CHANGED_BYTES_MAX: u64 = 64 << 20;
/// Tolerated clock difference between hosts, in milliseconds.
const CLOCKS_DIFFER: i64 = 5 * 60_000;

/// How to handle users, roles and passwords that changed after the restore point.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Users {
    /// Use those of the restore point without checks. For commands whose result never serves
    /// clients.
    OfPoint,
    /// Use those of the restore point, and warn if they grant access that was later revoked. For
    /// results that may serve clients later.
    Told,
    /// Use the given `--accept-auth-from` choice. Without one, use those of the restore point, and
    /// refuse if they grant access that was later revoked.
    Accepted(Option<UsersFrom>),
}

/// An opened restore point of an archive. Its database holds only the small buckets; the key
/// versions are read separately.
#[derive(Debug)]
pub(crate) struct ArchivedBase {
    pub archive: Archive,
    pub entry: BaseEntry,
    /// The base backup's contents, updated with the last record of `tail` if there is one.
    pub base: Base,
    /// The change log from the base backup to the restore point.
    pub tail: Option<Tail>,
    /// The base backup's own revision, set only if the restore point is earlier than that.
    pub own_revision: Option<Revision>,
    /// Whether the restore point's time is estimated rather than observed.
    pub reckoned: bool,
    /// Whether the restore point's time is known only to be earlier than the base backup's.
    pub is_before: bool,
    /// The first revision after the last base backup that recorded all leases. `None` if the
    /// restore point is the base backup itself, or if no earlier base backup exists.
    pub leased_from: Option<Revision>,
    /// The cluster's newest base backup, on any timeline.
    newest: BaseEntry,
    /// The clusters that succeeded this one in the archive.
    after: Vec<Life>,
    /// The time of the restored users, roles and passwords, if they may differ from those at the
    /// restore point.
    pub users_of: Option<Moment>,
    /// `BASE:REVISION`, set if the timeline holds two histories and only the base backup's name identifies this point.
    pub pinned: Option<String>,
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
    after: &[Life],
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
            Err(Error::Store(fault)) if fault.kind != StoreFaultKind::NotFound => {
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
fn newest_users<'a>(
    archive: &Archive,
    (base, own): (&Base, TimelineId),
    newer: Vec<&'a BaseEntry>,
    accepted: Option<UsersFrom>,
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
            Ok(later) if timeline != own && !later.asks_for_passwords()? => {
                open.insert(timeline);
            }
            Ok(later) => return Ok(Some((entry, later))),
            Err(Error::Store(fault)) if fault.kind != StoreFaultKind::NotFound => {
                return Err(fault.into());
            }
            Err(error) if accepted == Some(UsersFrom::Latest) => return Err(error.into()),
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
            let what = format!(
                "cannot check whether this restore would grant access that was later revoked, \
                 because no later base backup is readable: {error}"
            );
            Err(Failure::refused(what).remedy(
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
fn with_users(
    archive: &Archive,
    base: Base,
    entry: &BaseEntry,
    newer: Vec<&BaseEntry>,
    accepted: Option<UsersFrom>,
) -> Result<(Base, Option<Moment>), Failure> {
    let own = &entry.header.facts;
    let Some((newest, later)) = newest_users(archive, (&base, own.timeline), newer, accepted)?
    else {
        return Ok((base, None));
    };
    match (base.users_drift(&later)?, accepted) {
        (_, Some(UsersFrom::Latest)) => {
            let users_of = newest.header.facts.state;
            Ok((base.with_users(UsersFrom::Latest, &later)?, Some(users_of)))
        }
        (_, Some(UsersFrom::Point)) | (None, None) => {
            Ok((base.with_users(UsersFrom::Point, &later)?, None))
        }
        (Some(drift), None) => Err(gives_rights_back(&drift, own.cluster, newest)),
    }
}

/// The refusal for a restore point that grants more access than the `newest` base backup.
fn gives_rights_back(drift: &UsersDrift, own: ClusterId, newest: &BaseEntry) -> Failure {
    let what = match drift.opens {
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
    Failure::refused(what).remedy(format!(
        "add --accept-auth-from latest to restore the users, roles and passwords as of {}{of}, or \
         --accept-auth-from point to use those of this restore point anyway",
        shown(facts.state)
    ))
}

/// Returns a refusal if another timeline of the cluster reached a higher revision than `last`. etcd
/// started on an empty directory creates a nearly empty timeline, which is unlikely to be the one
/// to restore.
fn further_history(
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
        let reached = archive.following(base)?.last().max(base.header.facts.last);
        if reached > last {
            let since = shown(first_of(listing, own.timeline).unwrap_or(own.state));
            let what = format!(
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
            return Ok(Some(Failure::refused(what).remedy(remedy)));
        }
    }
    Ok(None)
}

/// Checks whether an older timeline reached a higher revision. A restore is refused; other commands
/// only warn.
fn check_none_got_further(
    archive: &Archive,
    listing: &Listing,
    entry: &BaseEntry,
    last: Revision,
    users: Users,
) -> Result<(), Failure> {
    match (further_history(archive, listing, entry, last)?, users) {
        (Some(failure), Users::Accepted(_)) => return Err(failure),
        (Some(failure), Users::OfPoint | Users::Told) => eprintln!("warning: {}", failure.what),
        (None, _) => {}
    }
    Ok(())
}

/// If `failure` concerns a corrupt change log segment, adds a remedy that names the last restore
/// point before it.
fn with_what_is_before(failure: Failure, archive: &Archive, entry: &BaseEntry) -> Failure {
    match before_damage(&failure, archive, entry) {
        Some(remedy) => failure.remedy(remedy),
        None => failure,
    }
}

/// Warns if the restore point's users grant access that was later revoked.
fn tell_of_rights(
    archive: &Archive,
    base: Base,
    entry: &BaseEntry,
    newer: Vec<&BaseEntry>,
) -> Result<(), Failure> {
    match with_users(archive, base, entry, newer, None) {
        Err(Failure { code: Code::Refused, what, remedy, .. }) => {
            eprintln!("warning: {what}; {}", remedy.unwrap_or_default());
            Ok(())
        }
        told => told.map(drop),
    }
}

/// Warns if `archive forget` erased data from the restore point.
fn tell_of_erased(base: &Base, tail: Option<&Tail>, revision: Revision) {
    if tail.is_some_and(|tail| tail.erased) {
        eprintln!(
            "warning: some key versions in the change log before this restore point were erased \
             by archive forget"
        );
    }
    if base.erased > 0 {
        eprintln!(
            "warning: {} key versions were erased by archive forget, so this restore point does \
             not contain all data that the cluster had at revision {revision}",
            grouped(base.erased)
        );
    }
}

/// The time of a timeline's first base backup.
fn first_of(listing: &Listing, timeline: TimelineId) -> Option<Moment> {
    let of_it = listing.bases.iter().filter(|base| base.header.facts.timeline == timeline);
    of_it.map(|base| base.header.facts.state).min()
}

/// Names of the base backups that the last verification found corrupt. Empty for a signed archive,
/// because verification results are unsigned.
fn known_as_lost(archive: &Archive) -> BTreeSet<String> {
    let verified = if archive.signers().is_empty() { archive.verified().ok() } else { None };
    let lost = verified.unwrap_or_default().into_iter().filter(|(_, found)| found.level.is_none());
    lost.map(|(name, _)| name).collect()
}

/// Finds another base backup that provides the same revision on the same timeline, to replace a
/// corrupt one: an earlier one plus the change log, or a later one that still contains the
/// revision.
fn instead_of(
    archive: &Archive,
    (listing, lost): (&Listing, &BTreeSet<String>),
    point: &Point,
    meant: &Meant,
) -> Option<(Meant, Base)> {
    if matches!(point, Point::OfBase(..)) || matches!(point.bare(), Point::Object(_)) {
        return None;
    }
    let facts = &meant.entry.header.facts;
    let revision = meant.to.unwrap_or(facts.last);
    let is_good = |base: &&BaseEntry| base.name != meant.entry.name && !lost.contains(&base.name);
    let bases = listing.bases.iter().filter(is_good).cloned().collect();
    let others = Listing { bases, unreadable: Vec::new() };
    let same = Point::OfTimeline(facts.timeline, Box::new(Point::Revision(revision)));
    let other = same.find(archive, &others).ok()?;
    let base = read_base(archive, &other.entry).ok()?;
    eprintln!(
        "warning: base backup {} is corrupt; using {} instead, which also provides revision \
         {revision}",
        meant.entry.name, other.entry.name
    );
    Some((Meant { perhaps: meant.perhaps, ..other }, base))
}

/// Resolves `point` and reads its base backup. Also returns the listing that was used.
fn find(archive: &Archive, point: &Point) -> Result<(Listing, Meant, Base), Failure> {
    let lost = known_as_lost(archive);
    loop {
        let listing = archive.list()?;
        let meant = point.find(archive, &listing)?;
        let entry = &meant.entry;
        let (meant, base) = match read_base(archive, entry) {
            // A concurrent prune deleted the base backup, so resolve the restore point again.
            Err(Error::Store(fault))
                if fault.kind == StoreFaultKind::NotFound
                    && !archive.list()?.bases.contains(entry) =>
            {
                continue;
            }
            // A storage error does not mean that the base backup is corrupt, so do not substitute
            // another.
            Err(error @ Error::Store(_)) => {
                return Err(with_what_remains(error.into(), archive, entry));
            }
            Ok(base) if !lost.contains(&entry.name) => (meant, base),
            read => match (instead_of(archive, (&listing, &lost), point, &meant), read) {
                (Some(other), _) => other,
                (None, Ok(base)) => (meant, base),
                (None, Err(error)) => return Err(with_what_remains(error.into(), archive, entry)),
            },
        };
        return Ok((listing, meant, base));
    }
}

/// A base backup, extended or cut back to the requested revision.
struct Taken {
    entry: BaseEntry,
    base: Base,
    tail: Option<Tail>,
    reckoned: bool,
    is_before: bool,
    leased_from: Option<Revision>,
    /// The time of the users and roles, if it is not the restore point's. The change log does not
    /// record them.
    users_before: Option<Moment>,
}

impl Taken {
    /// Extends or cuts back `base` to revision `to`. With `None`, uses the base backup unchanged.
    fn up_to(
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
                reckoned: false,
                is_before: false,
                leased_from: None,
                users_before: None,
            });
        };
        if to >= own_revision {
            let (base, tail) = archive.following(&entry)?.up_to(base, to)?;
            let (reckoned, leased_from) = (tail.reckoned, Some(tail.from));
            let (tail, is_before) = (Some(tail), false);
            let users_before = Some(entry.header.facts.state);
            return Ok(Self { entry, base, tail, reckoned, is_before, leased_from, users_before });
        }
        let before = base_before(archive, listing, &entry, to)?;
        if before.is_none() {
            eprintln!(
                "warning: users, roles and passwords are taken from the later revision \
                       {own_revision}, because there is no earlier base backup"
            );
        }
        let leased_from = before.and_then(|before| before.header.facts.last.later(1));
        let (compact, own_state) = (entry.header.facts.compact, entry.header.facts.state);
        let users_before = Some(before.map_or(own_state, |before| before.header.facts.state));
        let earlier = archive.as_of(&entry, base, to, before).map_err(|error| match error {
            // Some etcd versions keep no trace of the compacted revision if it was a deletion.
            Error::LogMissing { .. } if Some(to) == compact => {
                Failure::new(Code::NotFound, format!("revision {to} is not in the archive")).remedy(
                    "use the next higher revision, because compaction removed the requested \
                     revision",
                )
            }
            error => error.into(),
        });
        let Earlier { entry, base, reckoned } = earlier?;
        let is_before = reckoned && before.is_none() && entry.header.facts.state == own_state;
        Ok(Self { entry, base, tail: None, reckoned, is_before, leased_from, users_before })
    }
}

impl ArchivedBase {
    /// Resolves `point` in the archive, and checks that it is safe to use.
    pub(super) fn open(archive: Archive, point: &Point, users: Users) -> Result<Self, Failure> {
        if let Point::Time(asked) = point.bare()
            && asked.0 > now().0.saturating_add(CLOCKS_DIFFER)
        {
            let what = format!("the requested time {} is in the future", shown(*asked));
            let remedy = "use --latest to select the newest restore point";
            return Err(point.explain_time(Failure::usage(what).remedy(remedy)));
        }
        let (listing, meant, base) = find(&archive, point)?;
        let pinned = check_one_history(&archive, &listing, point, &meant)?;
        let Meant { entry, to, perhaps } = meant;
        let own_revision = entry.header.facts.last;
        let taken = Taken::up_to(&archive, &listing, entry.clone(), base, to);
        let taken = taken.map_err(|failure| with_what_is_before(failure, &archive, &entry));
        let Taken { entry, base, tail, reckoned, is_before, leased_from, users_before } = taken?;
        let own_revision = Some(own_revision).filter(|own| *own > entry.header.facts.last);
        tell_of_erased(&base, tail.as_ref(), entry.header.facts.last);
        if *point.bare() == Point::Latest && !point.names_history() {
            let last = tail.as_ref().map_or(entry.header.facts.last, |tail| tail.to);
            check_nothing_is_missing(&archive, &entry, last)?;
            check_none_got_further(&archive, &listing, &entry, last, users)?;
        }
        if let Some(tail) = &tail {
            check_is_undisputed(&archive, &listing, tail, point, users)?;
        }
        let newest = newest_base(&listing, &entry).clone();
        let after = came_after(&listing, entry.header.facts.cluster);
        let newer = newer_bases(&listing, &entry, own_revision.is_some(), &after);
        let (base, users_of) = match users {
            Users::OfPoint => (base, None),
            Users::Told => {
                tell_of_rights(&archive, base.clone(), &entry, newer)?;
                (base, None)
            }
            Users::Accepted(accepted) => with_users(&archive, base, &entry, newer, accepted)?,
        };
        check_users_of_log(&archive, &listing, &entry, &base, users)?;
        let users_of = users_of.or(users_before);
        let base = Self {
            archive,
            entry,
            base,
            tail,
            own_revision,
            reckoned,
            is_before,
            leased_from,
            newest,
            after,
            users_of,
            pinned,
        };
        if let Point::Time(asked) = point.bare() {
            base.tell_of_time(*asked, perhaps, &listing)?;
            base.tell_of_further(&listing)?;
        }
        Ok(base)
    }

    /// Reports how closely the selected revision matches the requested time.
    fn tell_of_time(
        &self,
        asked: Moment,
        perhaps: Option<Revision>,
        listing: &Listing,
    ) -> Result<(), Error> {
        let perhaps = perhaps.filter(|perhaps| *perhaps > self.revision());
        let unknown = self.unknown_at(asked, listing)?;
        let is_certain = perhaps.is_none() && unknown.is_none() && !self.reckoned;
        eprintln!("{}", self.distance(asked, is_certain));
        if let Some(perhaps) = perhaps {
            eprintln!("warning: {}", self.perhaps_later(perhaps));
        }
        if let Some(warning) = unknown {
            eprintln!("warning: {warning}");
        }
        Ok(())
    }

    /// Warns if the restore point is on the newest timeline and an older timeline reached a higher
    /// revision. At the requested time, etcd may already have been empty.
    fn tell_of_further(&self, listing: &Listing) -> Result<(), Failure> {
        if self.newest.header.facts.timeline != self.entry.header.facts.timeline {
            return Ok(());
        }
        let last = self.archive.following(&self.newest)?.last();
        check_none_got_further(&self.archive, listing, &self.entry, last, Users::Told)
    }

    /// The `ARCHIVE@POINT` argument that selects exactly this data on another host. A bare revision
    /// or a time could resolve differently there.
    pub(crate) fn named(&self) -> String {
        match self.own_revision {
            // Every host resolves this timeline and revision to the same later base backup.
            Some(_) if self.pinned.is_none() => named(&self.archive, &self.entry, self.revision()),
            _ => {
                let base = self.entry.name.rsplit('/').next().unwrap_or_default();
                format!("{}@{base}:{}", self.archive.store().place(), self.revision())
            }
        }
    }

    /// Describes the cluster's changes after this restore point; `None` if the archive has none.
    pub(crate) fn left_out(&self) -> Option<String> {
        let facts = &self.newest.header.facts;
        // Unreadable later data must not block an earlier restore point.
        let behind = self.archive.following(&self.newest).and_then(|behind| behind.newest());
        let behind = behind.ok().flatten().map(|it| (it.revision, it.at));
        let (revision, at) = behind.unwrap_or((facts.last, facts.state));
        if facts.timeline != self.entry.header.facts.timeline {
            return Some(format!(
                "all changes on the cluster's newer timeline {}, which diverged from this \
                 timeline and reaches revision {revision} ({})",
                facts.timeline,
                shown(at)
            ));
        }
        let count = revision.get().abs_diff(self.revision().get());
        let since = SignedDuration::from_millis(at.0.saturating_sub(self.time().0).max(0));
        let time = if self.is_before { String::new() } else { format!(" (spanning {since:#})") };
        let noun = if count == 1 { "revision" } else { "revisions" };
        (revision > self.revision()).then(|| {
            format!(
                "{} later {noun}{time}; the archive reaches revision {revision} ({})",
                grouped(count),
                shown(at)
            )
        })
    }

    /// Describes each successor cluster. None of their data is in this restore point.
    pub(crate) fn later_clusters(&self) -> impl Iterator<Item = String> {
        self.after.iter().map(|life| {
            let (cluster, until) = (life.cluster, shown(life.until));
            format!(
                "all data of the later cluster {cluster}, whose newest base backup is from {until}"
            )
        })
    }

    /// The ID of the predecessor cluster. A host that is restored after the others must use that
    /// cluster's backup, as they did.
    pub(crate) fn came_before(&self) -> Option<ClusterId> {
        came_before(&self.archive.list().ok()?, self.entry.header.facts.cluster)
    }

    /// Formats the restore point's time, with a qualifier if it is not exact.
    pub(crate) fn when(&self) -> String {
        let certainty = match (self.is_before, self.reckoned) {
            (true, _) => "some time before ",
            (false, true) => "about ",
            (false, false) => "",
        };
        certainty.to_owned() + &shown(self.time())
    }

    /// Describes the number and size of the objects that a restore downloads.
    pub(crate) fn to_be_read(&self) -> Result<String, Error> {
        let objects = objects_of(&self.archive, &self.entry, &self.base, self.tail.as_ref())?;
        let bytes = objects.iter().map(|object| object.bytes).sum();
        let noun = if objects.len() == 1 { "object" } else { "objects" };
        Ok(format!(
            "{} {noun} from the archive, at most {}",
            grouped(objects.len()),
            output::bytes(bytes)
        ))
    }

    /// The keys that changed after this restore point; `None` if more than [`CHANGED_BYTES_MAX`]
    /// would have to be read.
    pub(crate) fn changed_since(&self) -> Result<Option<Changed>, Error> {
        let following = self.archive.following(&self.entry)?;
        following.changed_behind(self.revision(), CHANGED_BYTES_MAX)
    }

    /// Whether the restore point is exactly the base backup, neither extended nor cut back.
    pub(crate) fn is_as_saved(&self) -> bool {
        self.tail.is_none() && self.own_revision.is_none()
    }

    /// The revision of the restore point.
    pub(crate) fn revision(&self) -> Revision {
        self.tail.as_ref().map_or(self.entry.header.facts.last, |tail| tail.to)
    }

    /// The time at which the cluster was at this restore point.
    pub(crate) fn time(&self) -> Moment {
        self.tail.as_ref().map_or(self.entry.header.facts.state, |tail| tail.at)
    }

    /// Upper bounds of the number of key versions and of their total size in bytes.
    pub(crate) fn size_at_most(&self) -> (u64, u64) {
        let facts = &self.entry.header.facts;
        let (records, bytes) = self.tail.as_ref().map_or((0, 0), |tail| (tail.records, tail.bytes));
        (facts.records.saturating_add(records), facts.logical_bytes.saturating_add(bytes))
    }

    /// A warning if the archive does not determine the cluster's revision at the requested time.
    fn unknown_at(&self, asked: Moment, listing: &Listing) -> Result<Option<String>, Error> {
        let following = self.archive.following(&self.entry)?;
        let revision = self.revision();
        // Later data already shows when this revision was current and when it was superseded.
        if self.own_revision.is_some() || following.last() > revision {
            return Ok(None);
        }
        let (until, in_log) = following.end()?;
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
                let until = shown(until.unwrap_or(self.time()).max(self.time()));
                let next = self.perhaps_of_next(asked, listing).unwrap_or_default();
                format!("the archive has no data for this timeline after {until}{next}")
            }
        }))
    }

    /// A note that the successor cluster may have revisions from before the requested time.
    fn perhaps_of_next(&self, asked: Moment, listing: &Listing) -> Option<String> {
        let next = self.after.iter().find(|life| life.first > asked)?.cluster;
        let bases = listing.bases.iter().map(|base| &base.header.facts);
        let first = bases.filter(|it| it.cluster == next).min_by_key(|it| it.state)?;
        Some(format!(
            "; the next cluster is {next}, and its first base backup is at revision {} ({}). The \
             earlier revisions of that cluster have no timestamps, and some may be older than the \
             requested time. Use @{next}:REVISION to select any of them that was not compacted",
            first.last,
            shown(first.state)
        ))
    }

    /// A warning that later revisions, up to `perhaps`, may also precede the requested time.
    fn perhaps_later(&self, perhaps: Revision) -> String {
        let next = self.revision().later(1).unwrap_or(perhaps);
        format!(
            "the timestamps of revisions {next} to {perhaps} are uncertain, so some of these \
                 revisions may also have been written before the requested time. Use \
                 --to-revision to select one of them"
        )
    }

    /// Describes how the selected revision relates to the requested time. `is_certain` means that
    /// nothing was written between the two.
    fn distance(&self, asked: Moment, is_certain: bool) -> String {
        let (revision, at) = (self.revision(), self.time());
        let before = SignedDuration::from_millis(asked.0.saturating_sub(at.0));
        let when = match (before.is_positive(), is_certain) {
            (true, true) => format!(
                "the cluster's revision at that time (no writes in the preceding {before:#})"
            ),
            (true, false) => {
                let about = if self.reckoned { "about " } else { "" };
                format!("written {about}{before:#} earlier")
            }
            (false, _) => "the cluster's revision at that time".to_owned(),
        };
        let asked = with_local_time(asked, &TimeZone::system());
        format!("requested time {asked}: selected revision {revision}, {when}")
    }
}

/// Formats a time in UTC and in `zone`, so that the user can check how their input was interpreted.
fn with_local_time(moment: Moment, zone: &TimeZone) -> String {
    let local = Timestamp::from_millisecond(moment.0).map(|it| it.to_zoned(zone.clone()));
    match local.ok().filter(|local| !local.offset().is_zero()) {
        Some(local) => format!("{} ({} on this host)", shown(moment), local.strftime("%F %T %Z")),
        None => shown(moment),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_time_is_told_back_in_this_hosts_zone() {
        let told = with_local_time(Moment(0), &TimeZone::posix("CET-1").unwrap());
        assert_eq!(told, "1970-01-01T00:00:00.000Z (1970-01-01 01:00:00 CET on this host)");
        assert_eq!(with_local_time(Moment(0), &TimeZone::UTC), "1970-01-01T00:00:00.000Z");
    }
}
