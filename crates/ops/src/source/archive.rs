//! Opens a restore point of an archive: a base backup, the change log after it, and the users and
//! roles to restore.

use super::alternatives::{remedy_before_corruption, suggest_intact_point};
use super::auth::{AuthPolicy, apply_policy, base_before, newer_bases};
use super::conflicts::check_one_history;
use super::disputes::{check_auth_changes_in_log, ensure_undisputed};
use super::idle::describe_idle_capture;
use super::point::{explain_time, point_text};
use super::resolution::resolve_point;
use super::staleness::{
    check_no_displaced_history, deleted_newer_backups, ensure_no_later_data_missing,
};
use super::{Omission, Source};
use crate::access::key_files::{BackupKind, unlock, with_default_identities};
use crate::runtime::context::{ArchiveUse, Context};
use crate::runtime::error::Failure;
use crate::runtime::options::ReadKeyOptions;
use crate::runtime::text;
use crate::runtime::time::{format_time, now};
use jiff::tz::TimeZone;
use jiff::{SignedDuration, Timestamp};
use rekindle_archive::format::base::Base;
use rekindle_archive::format::header::Moment;
use rekindle_archive::points::{Catalog, Position, ResolvedPoint, Selector};
use rekindle_archive::position::Relation;
use rekindle_archive::{
    Archive, BaseEntry, Error, HistoryReader, StoreErrorKind, Tail, TruncatedBase, objects_to_read,
    read_base,
};
use rekindle_etcd::{Changed, ClusterId, Revision};
use rekindle_os::advice;
use rekindle_os::advice::Advice;
use rekindle_protocol::exit::Code;
use std::collections::BTreeSet;

/// Maximum bytes of change log that are read to list the changes after a restore point.
pub(crate) const MAX_CHANGE_SCAN_BYTES: u64 = 64 << 20;
/// Maximum number of later timelines that are compared to list the changes after a restore point.
const MAX_CHANGE_SCAN_TIMELINES: usize = 16;
/// Tolerated clock difference between hosts, in milliseconds.
const MAX_CLOCK_SKEW_MS: i64 = 5 * 60_000;

/// An opened restore point of an archive. Its database holds only the small buckets; the key
/// versions are read separately.
#[derive(Clone, Debug)]
pub struct ArchivePoint {
    /// The unlocked archive, with the listing from which this point was resolved. Use
    /// [`Archive::uncached`] to see later backups.
    pub archive: Archive,
    /// The base backup that is read.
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
    /// Whether `newest` belongs to this restore point's history.
    is_newest_history: bool,
    /// The newest base backup of each cluster that succeeded this one in the archive.
    successors: Vec<BaseEntry>,
    /// The newest base backup of this cluster and its successors.
    pub(crate) newest_in_lineage: BaseEntry,
    /// The cluster that preceded this one in the archive. A host that is restored after the other
    /// hosts must use the predecessor's backup, as they did.
    pub(crate) predecessor: Option<ClusterId>,
    /// The time of the restored users, roles and passwords, if they may differ from those at the
    /// restore point.
    pub auth_time: Option<Moment>,
    /// `BASE:REVISION`, set if the timeline holds two histories and only the base backup's name identifies this point.
    pub pinned_spec: Option<String>,
    /// What the user asked for.
    pub(crate) selector: Selector,
    /// The data that belongs into this restore point, and that it lacks.
    pub(super) omitted: Vec<Omission>,
}

/// Whether nothing shows a restore or a rollback between two base backups. Only messages depend on
/// the result, so unreadable later data does not block an earlier restore point.
fn is_one_history(catalog: &Catalog<'_>, one: &BaseEntry, other: &BaseEntry) -> bool {
    let histories = catalog.histories_among([one.timeline(), other.timeline()]).unwrap_or_default();
    histories.newest_of(one.timeline()) == histories.newest_of(other.timeline())
}

/// Warns if `archive forget` erased data from the restore point.
fn warn_of_erased_data(context: &Context, base: &Base, tail: Option<&Tail>, revision: Revision) {
    if tail.is_some_and(|tail| tail.has_erased) {
        context.warn(
            "some key versions in the change log before this restore point were erased \
             by `rekindle archive forget`",
        );
    }
    if base.erased > 0 {
        context.warn(format!(
            "an earlier `rekindle archive forget` erased {}, so this restore point does not \
             contain all data that the cluster had at revision {revision}",
            text::count(base.erased, "key version")
        ));
    }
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
    context: &Context,
    catalog: &Catalog<'_>,
    lost: &BTreeSet<String>,
    resolved: &ResolvedPoint,
) -> Option<(ResolvedPoint, Base)> {
    let revision = resolved.revision();
    let others =
        catalog.filtered(|base| base.name != resolved.entry.name && !lost.contains(&base.name));
    let same = Selector::in_timeline(resolved.timeline(), Position::Revision(revision));
    let other = resolve_point(context, &others, &same).ok()?;
    let base = read_base(catalog.archive(), &other.entry).ok()?;
    context.warn(format!(
        "a base backup is corrupt, so revision {revision} is read from another backup\n  corrupt \
         file: {}\n  file used instead: {}",
        resolved.entry.name, other.entry.name
    ));
    Some((ResolvedPoint { entry: other.entry, target: other.target, ..*resolved }, base))
}

/// Resolves a selector and reads its base backup. `None` if a concurrent prune has deleted it.
fn resolve_and_read(
    context: &Context,
    catalog: &Catalog<'_>,
    selector: &Selector,
) -> Result<Option<(ResolvedPoint, Base)>, Failure> {
    let archive = catalog.archive();
    let lost = known_corrupt_bases(archive);
    let resolved = resolve_point(context, catalog, selector)?;
    let entry = &resolved.entry;
    let read = read_base(archive, entry);
    let is_corrupt = match &read {
        Err(Error::Store(error))
            if error.kind == StoreErrorKind::NotFound && !archive.list()?.bases.contains(entry) =>
        {
            return Ok(None);
        }
        // A storage error does not mean that the base backup is corrupt.
        Err(Error::Store(_)) => false,
        Err(_) => true,
        Ok(_) => lost.contains(&entry.name),
    };
    if is_corrupt
        && selector.base.is_none()
        && let Some(other) = find_fallback_base(context, catalog, &lost, &resolved)
    {
        return Ok(Some(other));
    }
    let base = read.map_err(|error| suggest_intact_point(context, error.into(), archive, entry))?;
    Ok(Some((resolved, base)))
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
        context: &Context,
        catalog: &Catalog<'_>,
        entry: BaseEntry,
        base: Base,
        to: Option<Revision>,
    ) -> Result<Self, Failure> {
        let archive = catalog.archive();
        let own_revision = entry.revision();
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
            let (base, tail) = catalog.log_after(&entry)?.plan_restore(base, to)?;
            let is_time_estimated = tail.is_estimated;
            let unknown_leases_from = Some(tail.from);
            let auth_time = Some(entry.time());
            return Ok(Self {
                entry,
                base,
                tail: Some(tail),
                is_time_estimated,
                is_before_base_time: false,
                unknown_leases_from,
                auth_time,
            });
        }
        let before = base_before(context, catalog, &entry, to)?;
        if before.is_none() {
            context.warn(format!(
                "users, roles and passwords will come from revision {own_revision}, which is \
                 newer than this restore point. The archive has no readable older copy of them"
            ));
        }
        let unknown_leases_from = before.and_then(|before| before.revision().later(1));
        let compact = entry.header.facts.compact;
        let own_state = entry.time();
        let auth_time = Some(before.map_or(own_state, BaseEntry::time));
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
        let is_before = is_time_estimated && before.is_none() && entry.time() == own_state;
        Ok(Self {
            entry,
            base,
            tail: None,
            is_time_estimated,
            is_before_base_time: is_before,
            unknown_leases_from,
            auth_time,
        })
    }
}

impl ArchivePoint {
    /// Unlocks the archive, resolves the selector, and checks that the point is safe to use.
    pub fn open(
        context: &Context,
        archive: Archive,
        keys: &ReadKeyOptions,
        selector: &Selector,
        policy: AuthPolicy,
    ) -> Result<Self, Failure> {
        let archive = if archive.has_cached_listing() { archive.uncached() } else { archive };
        Self::open_as_listed(context, archive, keys, selector, policy)
    }

    /// Like [`Self::open`], but uses the archive's cached listing, and so ignores later backups.
    pub fn open_as_listed(
        context: &Context,
        archive: Archive,
        keys: &ReadKeyOptions,
        selector: &Selector,
        policy: AuthPolicy,
    ) -> Result<Self, Failure> {
        let keys = if archive.is_encrypted() {
            &with_default_identities(context, archive.store().location(), BackupKind::Archive, keys)
        } else {
            keys
        };
        let mut archive = unlock(context, archive, keys)?;
        if let Position::Time(requested) = selector.at
            && requested.0 > now().0.saturating_add(MAX_CLOCK_SKEW_MS)
        {
            let message = format!("the requested time {} is in the future", format_time(requested));
            let remedy = "use --latest to select the newest restore point";
            return Err(explain_time(selector, Failure::usage(message).remedy(remedy)));
        }
        loop {
            let listed = archive.with_cached_listing()?;
            let catalog = Catalog::read(&listed)?
                .with_evidence(context.evidence())
                .with_peer_urls(context.peer_urls());
            if let Some(found) = resolve_and_read(context, &catalog, selector)? {
                return Self::check(context, &catalog, selector, found, policy);
            }
            archive = listed.uncached();
        }
    }

    /// Extends or cuts back the base backup to the resolved point, and checks the result.
    fn check(
        context: &Context,
        catalog: &Catalog<'_>,
        selector: &Selector,
        (resolved, base): (ResolvedPoint, Base),
        policy: AuthPolicy,
    ) -> Result<Self, Failure> {
        let archive = catalog.archive();
        let pinned_spec = check_one_history(context, catalog, selector, &resolved)?;
        let ResolvedPoint { entry, target, uncertain_until, has_given_up_later } = resolved;
        let own_revision = entry.revision();
        let adjusted = AdjustedBase::at_revision(context, catalog, entry.clone(), base, target)
            .map_err(|failure| {
                match remedy_before_corruption(context, &failure, archive, &entry) {
                    Some(remedy) => failure.remedy(remedy),
                    None => failure,
                }
            })?;
        let AdjustedBase { entry, base, tail, .. } = adjusted;
        let base_revision = Some(own_revision).filter(|own| *own > entry.revision());
        warn_of_erased_data(context, &base, tail.as_ref(), entry.revision());
        let mut omitted = Vec::new();
        if selector.at == Position::Latest && !selector.names_timeline() && !has_given_up_later {
            let last = tail.as_ref().map_or(entry.revision(), |tail| tail.to);
            omitted.extend(ensure_no_later_data_missing(context, catalog, &entry, last)?);
            check_no_displaced_history(context, catalog, selector, &entry, last, policy)?;
            if matches!(policy, AuthPolicy::Enforce(_)) {
                omitted.extend(deleted_newer_backups(context, archive.store(), &entry, last));
            }
        }
        if let Some(tail) = &tail {
            ensure_undisputed(context, catalog, tail, selector, policy)?;
        }
        let lineage = &catalog.lineage_of(&entry, now())?;
        let newest_of = |cluster| lineage.bases_of_cluster(cluster).next_back();
        let newest = newest_of(entry.cluster()).unwrap_or(&entry).clone();
        let successors = lineage.successors_of(entry.cluster());
        let newer = newer_bases(lineage, &entry, base_revision.is_some(), &successors);
        let (base, later_auth_time) = apply_policy(context, catalog, base, &entry, newer, policy)?;
        omitted.extend(check_auth_changes_in_log(context, catalog, &entry, &base, policy)?);
        let opened = Self {
            archive: archive.clone(),
            is_newest_history: is_one_history(catalog, &entry, &newest),
            predecessor: lineage.predecessor_of(entry.cluster()),
            newest_in_lineage: lineage.bases().last().unwrap_or(&entry).clone(),
            entry,
            base,
            tail,
            base_revision,
            is_time_estimated: adjusted.is_time_estimated,
            is_before_base_time: adjusted.is_before_base_time,
            unknown_leases_from: adjusted.unknown_leases_from,
            newest,
            successors: successors.iter().filter_map(|it| newest_of(it.cluster)).cloned().collect(),
            auth_time: later_auth_time.or(adjusted.auth_time),
            pinned_spec,
            selector: selector.clone(),
            omitted,
        };
        if let (Position::Time(requested), false) = (selector.at, has_given_up_later) {
            opened.report_time_match(context, requested, uncertain_until, catalog)?;
            opened.warn_of_displaced_history(context, catalog)?;
        }
        context.record_store(archive.store(), ArchiveUse::PointOpened);
        Ok(opened)
    }

    /// Reports how closely the selected revision matches the requested time.
    fn report_time_match(
        &self,
        context: &Context,
        requested: Moment,
        uncertain_until: Option<Revision>,
        catalog: &Catalog<'_>,
    ) -> Result<(), Error> {
        let uncertain_until =
            uncertain_until.filter(|uncertain_until| *uncertain_until > self.revision());
        let unknown = self.unknown_revision_warning(requested, catalog)?;
        let is_certain = uncertain_until.is_none() && unknown.is_none() && !self.is_time_estimated;
        context.info(self.describe_time_gap(requested, is_certain));
        if let Some(uncertain_until) = uncertain_until {
            context.warn(self.uncertain_revisions_warning(uncertain_until));
        }
        let Some(warning) = unknown else { return Ok(()) };
        let is_newest = self.entry.name == self.newest.name && self.successors.is_empty();
        let idle = is_newest.then(|| describe_idle_capture(catalog, &self.entry, now()));
        match idle.and_then(Result::ok).flatten() {
            Some(note) => context.info(note),
            None => context.warn_with_advice(warning),
        }
        Ok(())
    }

    /// Warns if the restore point is on the newest timeline and an older history has writes that it
    /// lacks. At the requested time, etcd may already have been empty.
    fn warn_of_displaced_history(
        &self,
        context: &Context,
        catalog: &Catalog<'_>,
    ) -> Result<(), Failure> {
        if self.newest.timeline() != self.entry.timeline() {
            return Ok(());
        }
        let last = catalog.log_after(&self.newest)?.last();
        let anywhere = &Selector::default();
        check_no_displaced_history(
            context,
            catalog,
            anywhere,
            &self.entry,
            last,
            AuthPolicy::Unchecked,
        )
    }

    /// The `ARCHIVE@POINT` argument that selects exactly this data on another host. A bare revision
    /// or a time could resolve differently there.
    pub(crate) fn exact_argument(&self) -> String {
        let at = Position::Revision(self.revision());
        let selector = if self.base_revision.is_some() && self.pinned_spec.is_none() {
            // Every host resolves this timeline and revision to the same later base backup.
            Selector::in_timeline(self.entry.timeline(), at)
        } else {
            Selector::in_base(&self.entry, at)
        };
        format!("{}@{}", self.archive.store().location(), point_text(&selector))
    }

    /// `ARCHIVE@TIMELINE:REVISION`, unless only a base backup's name identifies this point.
    pub(crate) fn timeline_argument(&self) -> String {
        if self.pinned_spec.is_some() {
            return self.exact_argument();
        }
        let at = Selector::in_timeline(self.entry.timeline(), Position::Revision(self.revision()));
        format!("{}@{}", self.archive.store().location(), point_text(&at))
    }

    /// Refuses to choose between the newest points of two archives if each has writes of one cluster
    /// that the other lacks.
    pub fn ensure_same_history(&self, other: &Self) -> Result<(), Failure> {
        if self.entry.cluster() != other.entry.cluster() {
            return Ok(());
        }
        let relation = Source::of_point(self).relation_to(&Source::of_point(other))?;
        let Relation::Forked { at } = relation else { return Ok(()) };
        let message = format!(
            "the archives have different histories after revision {at}: {} and {}. etcd was \
             started with an empty or old data directory",
            self.exact_argument(),
            other.exact_argument()
        );
        Err(Failure::refused(message).remedy("compare these restore points, and recover from one"))
    }

    /// Describes the cluster's changes after this restore point; `None` if the archive has none.
    pub(crate) fn describe_later_changes(&self) -> Option<String> {
        let facts = &self.newest.header.facts;
        // Unreadable later data must not block an earlier restore point.
        let newest_in_log = self.archive.log_after(&self.newest).and_then(|log| log.newest());
        let newest_in_log = newest_in_log.ok().flatten().map(|it| (it.revision, it.at));
        let (revision, at) = newest_in_log.unwrap_or((facts.last, facts.state_at));
        if !self.is_newest_history {
            return Some(format!(
                "newer backups in a separate series (timeline ID {}), up \
                 to revision {revision} ({})",
                facts.timeline,
                format_time(at)
            ));
        }
        let count = revision.get().abs_diff(self.revision().get());
        let since = SignedDuration::from_millis(at.0.saturating_sub(self.time().0).max(0));
        let time = if self.is_before_base_time {
            String::new()
        } else {
            format!(" ({} of writes)", rounded(since))
        };
        (revision > self.revision()).then(|| {
            format!(
                "{}{time}; the newest revision in the archive is {revision} ({})",
                text::count(count, "later revision"),
                format_time(at)
            )
        })
    }

    /// The newest base backup of this point's cluster, and of each cluster that succeeded it.
    pub(crate) fn newest_of_each_generation(&self) -> impl Iterator<Item = &BaseEntry> {
        std::iter::once(&self.newest).chain(&self.successors)
    }

    /// Describes each successor cluster. None of their data is in this restore point.
    pub(crate) fn describe_successors(&self) -> impl Iterator<Item = String> {
        self.successors.iter().map(|newest| {
            let (cluster, until) = (newest.cluster(), format_time(newest.time()));
            format!(
                "the backups of a newer cluster, {cluster} (its last base backup is from {until})"
            )
        })
    }

    /// Formats the restore point's time, with a qualifier if it is not exact.
    /// The wording must not change, because `status -w json` includes it.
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
        Ok(format!(
            "{} will be read from the archive (at most {})",
            text::count(objects.len(), "file"),
            text::format_bytes(bytes)
        ))
    }

    /// The keys that changed after this restore point; `None` if more than [`MAX_CHANGE_SCAN_BYTES`]
    /// would have to be read.
    pub(crate) fn changed_since(&self) -> Result<Option<Changed>, Error> {
        let timeline = self.entry.timeline();
        let revision = self.revision();
        if self.newest.timeline() == timeline {
            let following = self.archive.log_after(&self.entry)?;
            return following.changes_after(revision, MAX_CHANGE_SCAN_BYTES);
        }
        let catalog =
            self.catalog_up_to(&self.archive, Revision::MAX, MAX_CHANGE_SCAN_TIMELINES)?;
        let history = HistoryReader::new(&catalog)?;
        history.changes_after(timeline, revision, MAX_CHANGE_SCAN_BYTES)
    }

    /// The catalogue of this restore point's timeline, and of at most `max_timelines` others of its
    /// cluster that have a base backup between this point and revision `to`.
    /// `archive` must have been listed after that revision was written.
    pub(crate) fn catalog_up_to<'a>(
        &self,
        archive: &'a Archive,
        to: Revision,
        max_timelines: usize,
    ) -> Result<Catalog<'a>, Error> {
        let catalog = Catalog::read(archive)?;
        let mut timelines = BTreeSet::from([self.entry.timeline()]);
        for base in catalog.bases_of_cluster(self.entry.cluster()) {
            if (self.revision()..=to).contains(&base.revision()) && timelines.len() <= max_timelines
            {
                timelines.insert(base.timeline());
            }
        }
        Ok(catalog.filtered(|base| timelines.contains(&base.timeline())))
    }

    /// Whether the restore point is exactly the base backup, neither extended nor cut back.
    pub(crate) fn is_exactly_base(&self) -> bool {
        self.tail.is_none() && self.base_revision.is_none()
    }

    /// The revision of the restore point.
    pub fn revision(&self) -> Revision {
        self.tail.as_ref().map_or(self.entry.revision(), |tail| tail.to)
    }

    /// The time at which the cluster was at this restore point.
    pub fn time(&self) -> Moment {
        self.tail.as_ref().map_or(self.entry.time(), |tail| tail.at)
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
        requested: Moment,
        catalog: &Catalog<'_>,
    ) -> Result<Option<Advice>, Error> {
        let following = catalog.log_after(&self.entry)?;
        let revision = self.revision();
        // Later data already shows when this revision was current and when it was superseded.
        if self.base_revision.is_some() || following.last() > revision {
            return Ok(None);
        }
        let (until, in_log) = following.end_time_and_gap()?;
        if until.is_some_and(|until| requested <= until) || requested <= self.time() {
            return Ok(None);
        }
        let timeline = self.entry.timeline();
        // After a restart of `capture`, the next base backup starts another timeline.
        let resumed = catalog.bases().iter().find(|base| base.time() > requested);
        let resumed = resumed
            .filter(|base| is_one_history(catalog, &self.entry, base))
            .map(|base| &base.header.facts);
        if resumed.is_some_and(|facts| facts.last == revision) {
            return Ok(None);
        }
        let own = catalog.bases_of_timeline(timeline).map(|base| &base.header.facts);
        let later = own.chain(resumed).filter(|facts| facts.last > revision);
        let next = later.map(|facts| facts.last).chain(in_log).min();
        Ok(Some(match next {
            // The next known revision follows directly, so this one was current until then.
            Some(next) if Some(next) == revision.later(1) => return Ok(None),
            Some(next) => advice!(
                format!(
                    "the archive has no timestamps between revisions {revision} and {next}, and \
                     the requested time falls in this range"
                ),
                advice::alternative(
                    ". You may be able to restore one of these revisions with --to-revision"
                )
            ),
            None => {
                let until = format_time(until.unwrap_or(self.time()).max(self.time()));
                let next = self.successor_overlap_note(requested, catalog).unwrap_or_default();
                format!("the selected backups end at {until}, before the requested time{next}")
                    .into()
            }
        }))
    }

    /// A note that the successor cluster may have revisions from before the requested time.
    fn successor_overlap_note(&self, requested: Moment, catalog: &Catalog<'_>) -> Option<String> {
        let first_of = |newest: &BaseEntry| {
            catalog.bases_of_cluster(newest.cluster()).min_by_key(|it| it.time())
        };
        let first = self.successors.iter().filter_map(first_of).find(|it| it.time() > requested)?;
        let next = first.cluster();
        Some(format!(
            "\n  The next backup is of cluster {next}, at revision {} ({}).\n  That backup may \
             have a revision that is closer to the requested time. It does not record when each \
             revision was written.\n  To select one of its revisions, use ARCHIVE@{next}:REVISION",
            first.revision(),
            format_time(first.time())
        ))
    }

    /// A warning that later revisions, up to `uncertain_until`, may also precede the requested time.
    fn uncertain_revisions_warning(&self, uncertain_until: Revision) -> String {
        let next = self.revision().later(1).unwrap_or(uncertain_until);
        format!(
            "this restore point does not include {}. It is unknown whether those writes were made \
             before or after the requested time. To include them, select revision \
             {uncertain_until} instead of a time",
            text::revision_range(next, uncertain_until)
        )
    }

    /// Describes how the selected revision relates to the requested time. `is_certain` means that
    /// nothing was written between the two.
    fn describe_time_gap(&self, requested: Moment, is_certain: bool) -> String {
        let (revision, at) = (self.revision(), self.time());
        let before = SignedDuration::from_millis(requested.0.saturating_sub(at.0));
        let when = match (before.is_positive(), is_certain) {
            (true, true) => {
                format!("the last write before that time ({} earlier)", rounded(before))
            }
            (true, false) => {
                let about = if self.is_time_estimated { "about " } else { "" };
                format!("which was written {about}{} before that time", rounded(before))
            }
            (false, _) => "the cluster's revision at that time".to_owned(),
        };
        let requested = with_local_time(requested, &TimeZone::system());
        format!("requested time {requested}: selected revision {revision}, {when}")
    }
}

/// Formats a duration in whole seconds.
fn rounded(duration: SignedDuration) -> String {
    match duration.as_secs() {
        0 => "less than 1s".to_owned(),
        seconds => format!("{:#}", SignedDuration::from_secs(seconds)),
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
