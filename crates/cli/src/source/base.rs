//! A base of an archive as a source, with what the log has behind it, and whose users it comes with.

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

/// So much of the log is read at most to say what is not brought back.
pub(crate) const CHANGED_BYTES_MAX: u64 = 64 << 20;
/// So many milliseconds a host's clock may be ahead of another's.
const CLOCKS_DIFFER: i64 = 5 * 60_000;

/// Whose users, roles and passwords of an archive are meant.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Users {
    /// Those of the point, whatever they may: nobody is to be served with it.
    OfPoint,
    /// The same, and it is told where anybody has more rights by them than he has now: somebody may be served with it
    /// later.
    Told,
    /// Those of the point, unless anybody has more rights by them than he has now; or those that were said.
    Accepted(Option<UsersFrom>),
}

/// A base of an archive. Its database has the small buckets only.
#[derive(Debug)]
pub(crate) struct ArchivedBase {
    pub archive: Archive,
    pub entry: BaseEntry,
    /// With the last record of the tail, where there is one.
    pub base: Base,
    /// What comes behind it in the log.
    pub tail: Option<Tail>,
    /// It is taken up to an earlier revision than its own, which is this one.
    pub own_revision: Option<Revision>,
    /// Nobody saw when the cluster was there.
    pub reckoned: bool,
    /// All that is known of that is that it was before this base.
    pub is_before: bool,
    /// The first revision behind the last base that knew all leases, where it is not this one's own.
    pub leased_from: Option<Revision>,
    /// The newest base of its cluster, in whichever of its histories.
    newest: BaseEntry,
    /// The clusters that came after its own.
    after: Vec<Life>,
    /// Users, roles and passwords are as they were then, and not, or not for certain, as at the point.
    pub users_of: Option<Moment>,
    /// `BASE:REVISION`, set if the timeline holds two histories and only the base backup's name identifies this point.
    pub pinned: Option<String>,
}

/// The newest base of a base's cluster, in whichever of its histories.
fn newest_base<'a>(listing: &'a Listing, base: &'a BaseEntry) -> &'a BaseEntry {
    let same = |other: &&BaseEntry| other.header.facts.cluster == base.header.facts.cluster;
    // They are listed in the order of time, which no clock that was wrong once decides.
    listing.bases.iter().rfind(same).unwrap_or(base)
}

/// Bases that are newer than a point, of its cluster and of those that came after it, the newest first: where the point is from
/// before the base that it is taken of, that one, too.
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

/// The newest base of the same history up to a revision that can be read.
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

/// The newest of these later bases that can be read; none where nothing later tells whose rights are whose.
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
            // An etcd that was started empty begins a history, whatever its ids, and has taken no rights from anybody.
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
        // Where there never were users, what cannot be read of later ones keeps nobody from an earlier one.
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

/// A base with users, roles and passwords that nobody gets more rights by than he has by `newer` ones, or with those
/// that were asked for.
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

/// Refuses users of a point who could do more by them than by those of the newest base.
fn gives_rights_back(drift: &UsersDrift, own: ClusterId, newest: &BaseEntry) -> Failure {
    let what = match drift.opens {
        true => {
            "authentication was disabled at this restore point and enabled later: any client that \
             can reach the restored cluster could read and change all data"
                .to_owned()
        }
        false => format!(
            "this restore would bring back users or roles that were later removed or changed, \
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

/// Another history of the cluster that has got further than the newest one: an etcd that is started on an emptied directory
/// begins one with next to nothing in it, and that is not what anybody wants back.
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
                "select a timeline: append @{timeline}:latest to the archive name for the one \
                 with the higher revision, or @{}:latest for the newest one; or select a restore \
                 point by time",
                own.timeline
            );
            return Ok(Some(Failure::refused(what).remedy(remedy)));
        }
    }
    Ok(None)
}

/// Nobody restores the newest history unasked where another got further.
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

/// Says what is there before what is damaged of the log.
fn with_what_is_before(failure: Failure, archive: &Archive, entry: &BaseEntry) -> Failure {
    match before_damage(&failure, archive, entry) {
        Some(remedy) => failure.remedy(remedy),
        None => failure,
    }
}

/// Warns where users of a point could give anybody rights that he has no more.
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

/// Warns where it is not all that the cluster had.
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

/// When the first base of a history was made.
fn first_of(listing: &Listing, timeline: TimelineId) -> Option<Moment> {
    let of_it = listing.bases.iter().filter(|base| base.header.facts.timeline == timeline);
    of_it.map(|base| base.header.facts.state).min()
}

/// Names of the bases that the last verification has found damaged, as far as anybody's word counts there.
fn known_as_lost(archive: &Archive) -> BTreeSet<String> {
    let verified = if archive.signers().is_empty() { archive.verified().ok() } else { None };
    let lost = verified.unwrap_or_default().into_iter().filter(|(_, found)| found.level.is_none());
    lost.map(|(name, _)| name).collect()
}

/// The very same revision of the same history by another base, where the one that is meant is damaged: the log leads there from
/// an earlier one, or a later one has it, too.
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

/// The base that a point stands on, and the listing in which it was found.
fn find(archive: &Archive, point: &Point) -> Result<(Listing, Meant, Base), Failure> {
    let lost = known_as_lost(archive);
    loop {
        let listing = archive.list()?;
        let meant = point.find(archive, &listing)?;
        let entry = &meant.entry;
        let (meant, base) = match read_base(archive, entry) {
            // A prune may have come between: then it is not listed any more, and another is meant.
            Err(Error::Store(fault))
                if fault.kind == StoreFaultKind::NotFound
                    && !archive.list()?.bases.contains(entry) =>
            {
                continue;
            }
            // What the store does not hand out now is not damaged.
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

/// A base, taken up to a revision.
struct Taken {
    entry: BaseEntry,
    base: Base,
    tail: Option<Tail>,
    reckoned: bool,
    is_before: bool,
    leased_from: Option<Revision>,
    /// Of when its users are, where that is not the point's own time: the log has none.
    users_before: Option<Moment>,
}

impl Taken {
    /// Without a revision it is taken as it is.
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
            // Some versions of etcd keep no sign of it where it was a delete.
            Error::LogMissing { .. } if Some(to) == compact => {
                Failure::new(Code::NotFound, format!("revision {to} is not in the archive"))
                    .remedy("use the next revision; this revision was removed by compaction")
            }
            error => error.into(),
        });
        let Earlier { entry, base, reckoned } = earlier?;
        let is_before = reckoned && before.is_none() && entry.header.facts.state == own_state;
        Ok(Self { entry, base, tail: None, reckoned, is_before, leased_from, users_before })
    }
}

impl ArchivedBase {
    /// Opens the base that a point of an archive stands on.
    pub(super) fn open(archive: Archive, point: &Point, users: Users) -> Result<Self, Failure> {
        if let Point::Time(asked) = point.bare()
            && asked.0 > now().0.saturating_add(CLOCKS_DIFFER)
        {
            let what = format!("the requested time {} is in the future", shown(*asked));
            return Err(
                Failure::usage(what).remedy("use --latest to select the newest restore point")
            );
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

    /// Tells how well it is what a time was asked for.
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

    /// Warns where it is of the newest history, and one before that got further: "ten minutes ago" etcd may have been empty already.
    fn tell_of_further(&self, listing: &Listing) -> Result<(), Failure> {
        if self.newest.header.facts.timeline != self.entry.header.facts.timeline {
            return Ok(());
        }
        let last = self.archive.following(&self.newest)?.last();
        check_none_got_further(&self.archive, listing, &self.entry, last, Users::Told)
    }

    /// What another host types to get the very same: not any base of that revision, and not a time, which may mean another one.
    pub(crate) fn named(&self) -> String {
        match self.own_revision {
            // Whoever looks for it finds the same later base.
            Some(_) if self.pinned.is_none() => named(&self.archive, &self.entry, self.revision()),
            _ => {
                let base = self.entry.name.rsplit('/').next().unwrap_or_default();
                format!("{}@{base}:{}", self.archive.store().place(), self.revision())
            }
        }
    }

    /// What the archive has beyond it, in words: revisions and time.
    pub(crate) fn left_out(&self) -> Option<String> {
        let facts = &self.newest.header.facts;
        // What cannot be read of later ones keeps nobody from an earlier one.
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
        (revision > self.revision()).then(|| {
            format!(
                "{} later revisions{time}; the archive reaches revision {revision} ({})",
                grouped(count),
                shown(at)
            )
        })
    }

    /// The clusters that came after its own, in words: nothing of them is in it.
    pub(crate) fn later_clusters(&self) -> impl Iterator<Item = String> {
        self.after.iter().map(|life| {
            let (cluster, until) = (life.cluster, shown(life.until));
            format!(
                "all data of the later cluster {cluster}, whose newest base backup is from {until}"
            )
        })
    }

    /// The cluster before its own: hosts that were not restored together with others are restored from that one, too.
    pub(crate) fn came_before(&self) -> Option<ClusterId> {
        came_before(&self.archive.list().ok()?, self.entry.header.facts.cluster)
    }

    /// When the cluster was there, in words.
    pub(crate) fn when(&self) -> String {
        let certainty = match (self.is_before, self.reckoned) {
            (true, _) => "some time before ",
            (false, true) => "about ",
            (false, false) => "",
        };
        certainty.to_owned() + &shown(self.time())
    }

    /// What is read of the archive for it, in words.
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

    /// What the log has changed since; none where more than [`CHANGED_BYTES_MAX`] would be read for that.
    pub(crate) fn changed_since(&self) -> Result<Option<Changed>, Error> {
        let following = self.archive.following(&self.entry)?;
        following.changed_behind(self.revision(), CHANGED_BYTES_MAX)
    }

    /// Whether it is what a snapshot was, no more and no less.
    pub(crate) fn is_as_saved(&self) -> bool {
        self.tail.is_none() && self.own_revision.is_none()
    }

    /// Its revision.
    pub(crate) fn revision(&self) -> Revision {
        self.tail.as_ref().map_or(self.entry.header.facts.last, |tail| tail.to)
    }

    /// When the cluster was there.
    pub(crate) fn time(&self) -> Moment {
        self.tail.as_ref().map_or(self.entry.header.facts.state, |tail| tail.at)
    }

    /// Records and their bytes at most.
    pub(crate) fn size_at_most(&self) -> (u64, u64) {
        let facts = &self.entry.header.facts;
        let (records, bytes) = self.tail.as_ref().map_or((0, 0), |tail| (tail.records, tail.bytes));
        (facts.records.saturating_add(records), facts.logical_bytes.saturating_add(bytes))
    }

    /// What is not known of the time that was asked for.
    fn unknown_at(&self, asked: Moment, listing: &Listing) -> Result<Option<String>, Error> {
        let following = self.archive.following(&self.entry)?;
        let revision = self.revision();
        // A later base has told when it was there, and when it was not there any more.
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
            // It was at this one until the other came.
            Some(next) if Some(next) == revision.later(1) => return Ok(None),
            Some(next) => format!(
                "the archive has no timestamps between revisions {revision} and {next}, and the \
                 requested time falls in this range; some of these revisions may be restorable \
                 with --to-revision"
            ),
            None => {
                let until = shown(until.unwrap_or(self.time()).max(self.time()));
                let next = self.perhaps_of_next(asked, listing).unwrap_or_default();
                format!("the archive has no data for this timeline after {until}{next}")
            }
        }))
    }

    /// What may be from before the time that was asked for of the cluster that came next.
    fn perhaps_of_next(&self, asked: Moment, listing: &Listing) -> Option<String> {
        let next = self.after.iter().find(|life| life.first > asked)?.cluster;
        let bases = listing.bases.iter().map(|base| &base.header.facts);
        let first = bases.filter(|it| it.cluster == next).min_by_key(|it| it.state)?;
        Some(format!(
            "; the next cluster is {next}, and its first base backup is at revision {} ({}). Its \
             earlier revisions have no timestamps, and some may be older than the requested time; \
             use @{next}:REVISION to select any that was not compacted",
            first.last,
            shown(first.state)
        ))
    }

    /// What of the log may be from before the time that was asked for, too.
    fn perhaps_later(&self, perhaps: Revision) -> String {
        let next = self.revision().later(1).unwrap_or(perhaps);
        format!(
            "the timestamps of revisions {next} to {perhaps} are uncertain, and some of these \
                 revisions may also be older than the requested time; use --to-revision to select \
                 one"
        )
    }

    /// How far it is from the time that was asked for. Where it `is_certain` what the cluster was at then, nothing was written
    /// since that revision.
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

/// A time in UTC, and as a clock in that zone shows it: whoever has typed it sees whether it was understood.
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
