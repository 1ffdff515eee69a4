//! Derives from a verification what must be given up.

use super::prefix::{IntactPrefix, last_intact_revision};
use super::slices::intact_slices;
use super::{GiveUpPlan, LostKind, LostObject, Obstacle};
use crate::catalog::{Archive, marks};
use crate::error::Error;
use crate::format::TimelineId;
use crate::format::base::{Part, PartKind};
use crate::format::header::{Header, MAX_HEADER_LEN, Moment};
use crate::log::IDLE_HEARTBEAT_INTERVAL;
use crate::names;
use crate::plan::cover::{
    LogRange, SegmentEntry, contiguous_ranges, cover, cover_from, merge_ranges, subtract_ranges,
};
use crate::plan::entry::BaseEntry;
use crate::plan::log_needs::{Range, restorable_revisions};
use crate::plan::verdict::{Finding, FindingKind, ObjectState, Verdict, VerificationLevel};
use crate::read::read_base;
use crate::store::{ListedObject, StoreErrorKind};
use crate::verify::{Verification, VerifyProgress, VerifyRequest};
use rekindle_etcd::Revision;
use std::collections::BTreeSet;

/// The time after its last object for which a writer that has not released its claim may still be
/// running, in milliseconds.
const WRITER_SILENCE_MS: i64 = (IDLE_HEARTBEAT_INTERVAL.as_secs() as i64 + 60) * 1000;

/// Verifies the archive and makes a plan. With `suspects`, all other objects are only listed.
pub(super) fn plan(
    archive: &Archive,
    suspects: Option<&BTreeSet<String>>,
    now: Moment,
    progress: VerifyProgress<'_>,
) -> Result<GiveUpPlan, Error> {
    let request = VerifyRequest { level: VerificationLevel::HashVerified, only: None, now };
    let mut verification = Verification::begin(archive, &request)?;
    if let Some(suspects) = suspects {
        verification.read_only_these(suspects);
    }
    let verdict = verification.find_losses(progress)?;
    let refusal = |obstacle| Ok(GiveUpPlan { obstacle: Some(obstacle), ..GiveUpPlan::default() });
    if let Some(found) = verdict.findings.iter().find(|it| it.kind == FindingKind::Unavailable) {
        return refusal(Obstacle::Unreadable(found.clone()));
    }
    let mark = verdict.findings.iter().find(|found| found.object.starts_with(names::PRUNE));
    let erased = match (marks::erased_objects(archive), mark) {
        (Err(Error::Json { .. }), Some(mark)) => {
            return refusal(Obstacle::CorruptMark(mark.clone()));
        }
        (erased, _) => erased?,
    };
    let mut planner = Planner::new(&verification, &verdict, erased);
    planner.ensure_decryptable()?;
    planner.add_corrupt_segments(progress)?;
    planner.add_lost_objects();
    planner.add_names()?;
    if planner.plan.intact_bases == 0 {
        planner.plan.obstacle = Some(Obstacle::NothingIntact);
    }
    for timeline in planner.affected_timelines() {
        planner.add_timeline(timeline, now, progress)?;
    }
    Ok(planner.finish())
}

struct Planner<'a> {
    verification: &'a Verification<'a>,
    verdict: &'a Verdict,
    /// The objects that an erasure has marked for deletion.
    erased: BTreeSet<String>,
    /// The names of the base backups that are given up.
    lost_bases: BTreeSet<&'a str>,
    /// The base backups that remain, oldest first.
    kept_bases: Vec<&'a BaseEntry>,
    /// The names of the objects that must stay for `kept_bases`.
    needed: BTreeSet<&'a str>,
    plan: GiveUpPlan,
}

impl<'a> Planner<'a> {
    fn new(
        verification: &'a Verification<'a>,
        verdict: &'a Verdict,
        erased: BTreeSet<String>,
    ) -> Self {
        let lost = || verdict.findings.iter().filter(|found| found.kind == FindingKind::Lost);
        let affected = || lost().flat_map(|found| &found.affected_bases);
        // A large object is read in slices, so a base backup may not need its corrupt part.
        let lost_bases = affected().filter(|name| !verification.hash_verified.contains(*name));
        let lost_bases: BTreeSet<_> = lost_bases.map(String::as_str).collect();
        let points = verification.observed.points.iter();
        let kept: Vec<_> = points.filter(|it| !lost_bases.contains(&*it.entry.name)).collect();
        let plan = GiveUpPlan {
            intact_bases: kept.len(),
            suspects: lost().map(|found| &found.object).chain(affected()).cloned().collect(),
            ..GiveUpPlan::default()
        };
        Self {
            verification,
            verdict,
            erased,
            lost_bases,
            kept_bases: kept.iter().map(|point| &point.entry).collect(),
            needed: kept.iter().flat_map(|point| &point.needs).map(|name| &**name).collect(),
            plan,
        }
    }

    fn archive(&self) -> &'a Archive {
        self.verification.archive
    }

    fn lost_findings(&self) -> impl Iterator<Item = &'a Finding> + use<'a> {
        self.verdict.findings.iter().filter(|found| found.kind == FindingKind::Lost)
    }

    fn state(&self, name: &str) -> Option<&'a ObjectState> {
        self.verification.observed.objects.get(name)
    }

    /// Whether the object itself is missing or corrupt.
    fn is_lost(&self, name: &str) -> bool {
        matches!(self.state(name), Some(ObjectState::Lost(_)))
    }

    fn give_up(&mut self, kind: LostKind, name: &str) {
        self.plan.objects.push(LostObject { kind, name: name.to_owned() });
    }

    /// Fails if an object counts as lost for lack of its key file. The object itself may be intact.
    fn ensure_decryptable(&self) -> Result<(), Error> {
        let (archive, store) = (self.archive(), self.archive().store());
        let existing = self.plan.suspects.iter().filter_map(|name| {
            Some(ListedObject { name: name.clone(), bytes: *self.verification.listed.get(name)? })
        });
        let existing: Vec<_> = existing.filter(|_| archive.is_encrypted()).collect();
        let starts = store.read_starts(existing.clone(), MAX_HEADER_LEN as u64);
        for (object, start) in existing.iter().zip(starts) {
            let start = match start {
                Err(error) if error.kind == StoreErrorKind::NotFound => continue,
                start => start?,
            };
            let Ok(header) = Header::parse(&start) else { continue };
            let mut generations = archive.keys().generations();
            if generations.any(|public| public.keys.generation == header.generation) {
                archive.keys().secret(&store.full_name(&object.name), header.generation)?;
            }
        }
        Ok(())
    }

    /// Adds the corrupt segments of the timelines that have lost something, and their intact slices.
    fn add_corrupt_segments(&mut self, progress: VerifyProgress<'_>) -> Result<(), Error> {
        for timeline in self.affected_timelines() {
            let mut intact = self.usable_log(timeline);
            intact.retain(|segment| !self.is_lost(&segment.name));
            for segment in self.verification.inventory.log(timeline) {
                let name = &*segment.name;
                if !self.is_lost(name) || self.erased.contains(name) {
                    continue;
                }
                let mut slices = intact_slices(self.archive(), segment, progress)?;
                // The base backups that have passed need only these slices.
                if !slices.is_empty() {
                    self.needed.remove(name);
                }
                let is_alike = |other: &&SegmentEntry| {
                    (other.epoch, other.is_redacted()) == (segment.epoch, segment.is_redacted())
                };
                slices
                    .retain(|it| cover(intact.iter().filter(is_alike), it.first, it.last).is_err());
                self.plan.slices.extend(slices);
                if !self.needed.contains(name) {
                    self.give_up(LostKind::Segment, name);
                }
            }
        }
        Ok(())
    }

    fn affected_timelines(&self) -> BTreeSet<TimelineId> {
        self.plan.suspects.iter().filter_map(|name| names::timeline_of(name)).collect()
    }

    /// Adds the base backups, and the corrupt objects other than names and segments.
    fn add_lost_objects(&mut self) {
        for name in self.lost_bases.clone() {
            if self.state(name).is_some() {
                self.give_up(LostKind::Base, name);
            } else {
                self.give_up(LostKind::MissingBase, name);
                self.plan.lacking.insert(name.to_owned());
            }
        }
        for found in self.lost_findings() {
            let name = &*found.object;
            if !self.is_lost(name) || names::parse_point_name(name).is_some() {
                continue;
            }
            self.plan.lacking.insert(name.to_owned());
            let is_own_timeline = |base: &&BaseEntry| names::timeline(base.timeline()) == name;
            if self.needed.contains(name)
                || name.starts_with(names::KEYS)
                || self.kept_bases.iter().any(is_own_timeline)
            {
                self.plan.left.push(found.clone());
            } else if names::parse_witness(name).is_some() {
                self.give_up(LostKind::MemberHash, name);
            } else if names::parse_files(name).is_some() {
                self.give_up(LostKind::HostFiles, name);
            } else if names::is_history_record(name) {
                self.give_up(LostKind::HistoryMarker, name);
            }
        }
    }

    /// Adds the names that are corrupt, or whose base backup is lost.
    fn add_names(&mut self) -> Result<(), Error> {
        for object in self.verification.listed.keys() {
            let Some(name) = names::parse_point_name(object) else { continue };
            let base = match self.archive().named_point(name) {
                Ok(Some(point)) => point.base,
                Ok(None) => continue,
                Err(error @ Error::Store(_)) if !error.is_corrupt_or_missing() => {
                    return Err(error);
                }
                Err(_) if self.is_lost(object) => {
                    self.plan.lacking.insert(object.clone());
                    self.give_up(LostKind::Name, object);
                    continue;
                }
                Err(error) => return Err(error),
            };
            let is_named = |other: &str| names::is_same_backup(&base, other);
            if self.kept_bases.iter().any(|kept| is_named(&kept.name)) {
                continue;
            }
            if self.lost_bases.iter().any(|lost| is_named(lost)) {
                self.give_up(LostKind::Name, object);
            } else if self.is_lost(object) {
                self.give_up(LostKind::Name, object);
                self.plan.lacking.insert(base);
            }
        }
        Ok(())
    }

    /// The segments of a timeline that can be read.
    fn usable_log(&self, timeline: TimelineId) -> Vec<SegmentEntry> {
        let is_usable = |name: &str| {
            !self.erased.contains(name) && (!self.is_lost(name) || self.needed.contains(name))
        };
        let log = self.verification.inventory.log(timeline).iter();
        let slices = self.plan.slices.iter();
        let slices = slices.filter(|slice| names::timeline_of(&slice.name) == Some(timeline));
        log.filter(|segment| is_usable(&segment.name)).chain(slices).cloned().collect()
    }

    /// The compact revision and the revision of each base backup that a timeline will have.
    fn remaining_bases(&self, timeline: TimelineId) -> Vec<(Option<Revision>, Revision)> {
        let prefixes = self.plan.prefixes.iter().map(|prefix| &prefix.entry);
        let all = self.kept_bases.iter().copied().chain(prefixes);
        let own = all.filter(|base| base.timeline() == timeline);
        own.map(|base| (base.header.facts.compact, base.revision())).collect()
    }

    /// Plans the changes to a timeline that has lost something.
    fn add_timeline(
        &mut self,
        timeline: TimelineId,
        now: Moment,
        progress: VerifyProgress<'_>,
    ) -> Result<(), Error> {
        let (verification, log) = (self.verification, self.usable_log(timeline));
        let mut wanted = self.add_prefixes(timeline, &log, progress)?;
        let remaining = self.remaining_bases(timeline);
        let listed = verification.inventory.log(timeline);
        // A listing may include only the later of two concurrent flushes, so only the segments that
        // the first listing had show how far the log has reached.
        let settled = listed.iter().filter(|segment| {
            verification.listed.contains_key(&segment.name) && !self.erased.contains(&segment.name)
        });
        let lost = self.lost_bases.iter().filter(|it| names::timeline_of(it) == Some(timeline));
        let lost: Vec<_> = lost.filter_map(|name| names::parse_base(name)).collect();
        let highest = settled.map(|segment| segment.last).chain(lost.iter().copied()).max();
        let newest_base = remaining.iter().map(|(_, revision)| *revision).max();
        let end = newest_base.map(|base| self.add_tail(&log, base, highest));
        if end < highest
            && self.plan.obstacle.is_none()
            && let Some(host) = self.active_writer(timeline, now)?
        {
            self.plan.obstacle = Some(Obstacle::ActiveWriter(host));
        }
        let after_end = end.and_then(|end| end.later(1)).zip(highest);
        let after_end = after_end.filter(|(first, last)| first <= last);
        wanted.extend(after_end);
        let logged: Vec<_> = contiguous_ranges(&log).collect();
        let in_timeline = |(first, last): Range| LogRange { timeline, first, last };
        let holes = subtract_ranges(&merge_ranges(wanted), &logged);
        self.plan.holes.extend(holes.into_iter().map(in_timeline));

        let points = verification.observed.points.iter().map(|point| &point.entry.header.facts);
        let points = points.filter(|facts| facts.timeline == timeline);
        let mut bases: Vec<_> = points.map(|facts| (facts.compact, facts.last)).collect();
        bases.extend(lost.iter().map(|revision| (Some(*revision), *revision)));
        let mut had = restorable_revisions(listed, &bases);
        had.extend(after_end);
        had.retain(|(first, last)| first <= last);
        let gone = subtract_ranges(&merge_ranges(had), &restorable_revisions(&log, &remaining));
        self.plan.revisions.extend(gone.into_iter().map(in_timeline));
        Ok(())
    }

    /// Preserves the revisions that only the intact start of a lost base backup provides. Returns
    /// the log ranges that the timeline's lost base backups refer to.
    fn add_prefixes(
        &mut self,
        timeline: TimelineId,
        log: &[SegmentEntry],
        progress: VerifyProgress<'_>,
    ) -> Result<Vec<Range>, Error> {
        let points = self.verification.observed.points.iter().map(|point| &point.entry);
        let readable = |base: &&BaseEntry| base.timeline() == timeline && !self.is_lost(&base.name);
        let readable: Vec<_> = points.filter(readable).collect();
        let mut ranges = Vec::new();
        for &lost in &readable {
            if !self.lost_bases.contains(&*lost.name) {
                continue;
            }
            let base = read_base(self.archive(), lost)?;
            let of_log = base.parts.iter().filter(|part| matches!(part.kind, PartKind::Log { .. }));
            ranges.extend(of_log.map(|part| (part.first.revision, part.last.revision)));
            let is_intact = |part: &Part| match part.kind {
                PartKind::Pack { id, .. } => !self.is_lost(&names::pack(part.timeline, id)),
                PartKind::Log { .. } => {
                    let original = log.iter().filter(|segment| !segment.is_redacted());
                    cover(original, part.first.revision, part.last.revision).is_ok()
                }
            };
            let to = last_intact_revision(&base.parts, is_intact);
            let Some(to) = to.filter(|to| lost.holds_earlier(*to)) else { continue };
            let provided = restorable_revisions(&[], &[(lost.header.facts.compact, to)]);
            let remaining = restorable_revisions(log, &self.remaining_bases(timeline));
            if subtract_ranges(&provided, &remaining).is_empty() {
                continue;
            }
            let before = readable.iter().copied().rfind(|base| base.revision() < to);
            let prefix = IntactPrefix::cut(self.archive(), (lost, base), to, before, progress)?;
            self.plan.prefixes.extend(prefix);
        }
        Ok(ranges)
    }

    /// Keeps the log that continues a timeline's newest remaining base backup, and gives up the
    /// segments after a gap. Returns the last restorable revision.
    fn add_tail(
        &mut self,
        log: &[SegmentEntry],
        base: Revision,
        highest: Option<Revision>,
    ) -> Revision {
        let tail = base.later(1).map(|next| cover_from(log, next)).unwrap_or_default();
        let end = tail.last().map_or(base, |slice| slice.to);
        let marked = &self.verification.observed.marked;
        let used = tail.iter().map(|slice| &slice.segment.name);
        self.plan.needed_again.extend(used.filter(|name| marked.contains(*name)).cloned());
        for segment in log.iter().filter(|_| Some(end) < highest) {
            let is_stranded = end.later(1).is_some_and(|next| segment.first > next);
            if !is_stranded || self.needed.contains(&*segment.name) {
                continue;
            }
            if self.is_lost(&segment.name) {
                self.plan.slices.retain(|slice| slice != segment);
            } else {
                self.give_up(LostKind::StrandedSegment, &segment.name);
            }
        }
        end
    }

    /// The host whose continuous backup may still be writing to a timeline.
    fn active_writer(&self, timeline: TimelineId, now: Moment) -> Result<Option<String>, Error> {
        let activity = self.archive().activity(timeline)?;
        // A writer that moves to a new timeline may leave its claim behind.
        let has_moved = self.kept_bases.iter().any(|base| {
            base.timeline() != timeline && base.header.facts.ended_at >= activity.written_at
        });
        let is_recent = marks::age(now, activity.written_at).saturating_abs() < WRITER_SILENCE_MS;
        let claim = activity.claim.filter(|claim| !claim.is_released && is_recent && !has_moved);
        Ok(claim.map(|claim| claim.host))
    }

    fn finish(mut self) -> GiveUpPlan {
        self.plan.newest = self.kept_bases.last().map(|base| {
            let log = self.usable_log(base.timeline());
            let tail = base.revision().later(1).map(|next| cover_from(&log, next));
            tail.and_then(|tail| Some(tail.last()?.to)).unwrap_or(base.revision())
        });
        self.plan.objects.sort();
        // A segment that is marked for deletion has no finding, even if it is corrupt.
        self.plan.suspects.extend(self.plan.objects.iter().map(|object| object.name.clone()));
        self.plan
    }
}
