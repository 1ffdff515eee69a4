//! Builds and parses the names of an archive's objects.
//!
//! ```text
//! archive.json                                                the archive's format, ID and first keys
//! keys/<generation>.json                                      public keys, from generation 2 on
//! keys/<generation>-<id>.age                                  a generation's encrypted secret key
//! timelines/<id>/timeline.json                                a timeline's cluster and parent
//! timelines/<id>/packs/<id>.pack                              records written in bulk
//! timelines/<id>/writers/<epoch>.json                         a writer's claim on the log
//! timelines/<id>/writers/<epoch>-<id>.alive                   that writer's liveness marker
//! timelines/<id>/log/<level>/<epoch>-<first>-<last>-<id>.seg  a segment of the change log
//! timelines/<id>/bases/<revision>-<raft index>-<id>.base      a base backup
//! timelines/<id>/witnesses/<revision>-<id>.witness            a member hash
//! copies/<number>/<name>                                      a young copy of a small file
//! host/<host>/<time>-<id>.files                               host files
//! names/<name>.json                                           the name of a base backup
//! prune/<id>.json                                             a deletion mark
//! records/_history/<id>.record                                a history record
//! verified/<id>.json                                          verification results
//! ```
//!
//! Numbers other than levels have 20 digits, so that names sort numerically. Names exist for people
//! and for ordering. The object's header is authoritative.

use crate::format::files::is_valid_host;
use crate::format::header::Moment;
use crate::format::{Generation, ObjectId, TimelineId};
use rekindle_etcd::{RaftIndex, Revision};

/// The file that identifies a location as an archive.
pub(crate) const ARCHIVE: &str = "archive.json";
/// The directory of the archive's keys.
pub(crate) const KEYS: &str = "keys";
/// The directory of the timelines.
pub(crate) const TIMELINES: &str = "timelines";

/// Whether an archive stores objects in or below this folder, which is relative to its root.
pub fn is_archive_folder(folder: &str) -> bool {
    let parts: Vec<_> = folder.split('/').collect();
    match parts[..] {
        [KEYS | POINT_NAMES | PRUNE | VERIFIED | HOSTS | TIMELINES | "probe"] | [HOSTS, _] => true,
        [TIMELINES, id, ref below @ ..] if TimelineId::parse(id).is_some() => match below {
            [] | ["bases" | "log" | "packs" | "witnesses" | "writers"] => true,
            ["log", level] => level.parse::<u8>().is_ok(),
            _ => false,
        },
        // Job runs of agents, history records, and the statements of automatic recovery.
        ["records" | "recovery", ..] => true,
        [COPIES, ..] => true,
        _ => false,
    }
}

pub(crate) fn public_keys(generation: Generation) -> String {
    format!("{KEYS}/{:020}.json", generation.0)
}

pub(crate) fn key_file(generation: Generation, id: ObjectId) -> String {
    format!("{KEYS}/{:020}-{id}.age", generation.0)
}

/// The parsed name of a file in the keys directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum KeyName {
    Public(Generation),
    Secret(Generation, ObjectId),
}

/// Parses a name built by [`public_keys`] or [`key_file`].
pub(crate) fn parse_key(name: &str) -> Option<KeyName> {
    let stem = name.strip_prefix(KEYS)?.strip_prefix('/')?;
    let number = |text: &str| text.parse().ok().map(Generation);
    let (parsed, again) = match stem.strip_suffix(".json") {
        Some(generation) => {
            let generation = number(generation)?;
            (KeyName::Public(generation), public_keys(generation))
        }
        None => {
            let (generation, id) = stem.strip_suffix(".age")?.split_once('-')?;
            let (generation, id) = (number(generation)?, ObjectId::parse(id)?);
            (KeyName::Secret(generation, id), key_file(generation, id))
        }
    };
    (again == name).then_some(parsed)
}

pub(crate) fn timeline(id: TimelineId) -> String {
    format!("{TIMELINES}/{id}/timeline.json")
}

/// The timeline that an object belongs to.
pub(crate) fn timeline_of(name: &str) -> Option<TimelineId> {
    TimelineId::parse(name.strip_prefix(TIMELINES)?.strip_prefix('/')?.split('/').next()?)
}

/// The directory of a timeline's packs.
pub(crate) fn packs(timeline: TimelineId) -> String {
    format!("{TIMELINES}/{timeline}/packs")
}

pub(crate) fn pack(timeline: TimelineId, id: ObjectId) -> String {
    format!("{}/{id}.pack", packs(timeline))
}

/// The directory of the names of restore points.
pub(crate) const POINT_NAMES: &str = "names";

pub(crate) fn point_name(name: &str) -> String {
    format!("{POINT_NAMES}/{name}.json")
}

/// Parses a name built by [`point_name`].
pub(crate) fn parse_point_name(object: &str) -> Option<&str> {
    let name = object.strip_prefix(POINT_NAMES)?.strip_prefix('/')?.strip_suffix(".json")?;
    name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b".-".contains(&byte)).then_some(name)
}

/// The directory of the history records.
pub(crate) const HISTORY_RECORDS: &str = "records/_history";

pub(crate) fn history_record(id: ObjectId) -> String {
    format!("{HISTORY_RECORDS}/{id}.record")
}

/// Whether a name was built by [`history_record`].
pub(crate) fn is_history_record(name: &str) -> bool {
    let id = name.strip_suffix(".record").and_then(|stem| stem.rsplit('/').next());
    id.and_then(ObjectId::parse).is_some_and(|id| history_record(id) == name)
}

/// The directory of the copies of small files.
pub(crate) const COPIES: &str = "copies";

/// The name of a copy of the small file `original`. Later copies have higher numbers.
pub(crate) fn copy(number: u64, original: &str) -> String {
    format!("{COPIES}/{number:020}/{original}")
}

/// Parses the number and the original from a name built by [`copy`].
pub(crate) fn parse_copy(name: &str) -> Option<(u64, &str)> {
    let (number, original) = name.strip_prefix(COPIES)?.strip_prefix('/')?.split_once('/')?;
    let number = number.parse().ok().filter(|number| copy(*number, original) == name)?;
    is_small_file(original).then_some((number, original))
}

/// Whether this is one of the files that are written once, and that all later restore points need.
pub(crate) fn is_small_file(name: &str) -> bool {
    name == ARCHIVE
        || parse_key(name).is_some()
        || timeline_of(name).is_some_and(|id| timeline(id) == name)
        || is_history_record(name)
}

/// The directory of deletion marks.
pub(crate) const PRUNE: &str = "prune";

pub(crate) fn mark(id: ObjectId) -> String {
    format!("{PRUNE}/{id}.json")
}

/// The directory of verification results.
pub(crate) const VERIFIED: &str = "verified";

pub(crate) fn verified(id: ObjectId) -> String {
    format!("{VERIFIED}/{id}.json")
}

/// The directory of a timeline's change log.
pub(crate) fn log(timeline: TimelineId) -> String {
    format!("{TIMELINES}/{timeline}/log")
}

/// The sequence number of a writer's claim on a timeline's log. Each claim is one higher than the
/// last.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Epoch(pub u64);

impl Epoch {
    /// The writer epoch of segments that were written with a base backup instead of by `capture`.
    pub const NONE: Self = Self(0);

    /// The following epoch, or `None` on overflow.
    pub fn next(self) -> Option<Self> {
        self.0.checked_add(1).map(Self)
    }
}

impl std::fmt::Display for Epoch {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.0.fmt(f)
    }
}

/// The name of a liveness marker, which shows that the writer is running while it writes no
/// segments.
pub(crate) fn liveness_marker(timeline: TimelineId, epoch: Epoch, id: ObjectId) -> String {
    format!("{}/{:020}-{id}.alive", claims(timeline), epoch.0)
}

/// Parses the writer epoch from a name built by [`liveness_marker`].
pub(crate) fn parse_liveness_marker(name: &str) -> Option<Epoch> {
    let (_, stem) = name.strip_suffix(".alive")?.rsplit_once('/')?;
    stem.split_once('-')?.0.parse().ok().map(Epoch)
}

/// The directory of the writer claims on a timeline's log.
pub(crate) fn claims(timeline: TimelineId) -> String {
    format!("{TIMELINES}/{timeline}/writers")
}

pub(crate) fn claim(timeline: TimelineId, epoch: Epoch) -> String {
    format!("{}/{:020}.json", claims(timeline), epoch.0)
}

/// Parses the writer epoch from a name built by [`claim`].
pub(crate) fn parse_claim(name: &str) -> Option<Epoch> {
    let (rest, stem) = name.strip_suffix(".json")?.rsplit_once('/')?;
    let epoch = Epoch(stem.parse().ok().filter(|epoch| *epoch > 0)?);
    let is_own = rest.ends_with("/writers") && claim(timeline_of(name)?, epoch) == name;
    is_own.then_some(epoch)
}

/// The object name of a segment.
pub(crate) fn segment(timeline: TimelineId, name: SegmentName, id: ObjectId) -> String {
    let SegmentName { level, epoch, first, last } = name;
    let (log, epoch, first, last) = (log(timeline), epoch.0, first.get(), last.get());
    format!("{log}/{level}/{epoch:020}-{first:020}-{last:020}-{id}.seg")
}

/// The directory of a timeline's unmerged (level 0) segments.
pub(crate) fn unmerged_dir(timeline: TimelineId) -> String {
    format!("{}/0", log(timeline))
}

/// If `name` is an unmerged segment, a name that sorts between the unmerged and the merged segments
/// of its timeline.
pub(crate) fn after_unmerged(name: &str) -> Option<String> {
    parse_segment(name).filter(|segment| segment.level == 0)?;
    Some(format!("{}/1", log(timeline_of(name)?)))
}

/// A name that sorts just before all unmerged segments of `epoch` that start at revision `first` or
/// later.
pub(crate) fn unmerged_list_start(timeline: TimelineId, epoch: Epoch, first: Revision) -> String {
    level_list_start(timeline, 0, epoch, first)
}

/// Like [`unmerged_list_start`], for the segments of any merge level.
pub(crate) fn level_list_start(
    timeline: TimelineId,
    level: u8,
    epoch: Epoch,
    first: Revision,
) -> String {
    format!("{}/{level}/{:020}-{:020}", log(timeline), epoch.0, first.get())
}

/// The merge level of segments rewritten by an erasure. No base backup refers to such a segment.
pub(crate) const REDACTED: u8 = u8::MAX;

/// The fields encoded in a segment's name.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct SegmentName {
    /// The merge level, which is 0 for an unmerged segment.
    pub level: u8,
    /// The epoch of the writer that captured the records.
    pub epoch: Epoch,
    /// The first revision, or `last` + 1 if the segment is empty.
    pub first: Revision,
    /// The last revision.
    pub last: Revision,
}

/// Parses a name built by [`segment`].
pub(crate) fn parse_segment(name: &str) -> Option<SegmentName> {
    let (folder, stem) = name.strip_suffix(".seg")?.rsplit_once('/')?;
    let parts: Vec<_> = stem.split('-').collect();
    let revision = |text: &str| text.parse().ok().and_then(Revision::new);
    let [epoch, first, last, _] = parts[..] else { return None };
    Some(SegmentName {
        level: folder.rsplit('/').next()?.parse().ok()?,
        epoch: Epoch(epoch.parse().ok()?),
        first: revision(first)?,
        last: revision(last)?,
    })
}

pub(crate) fn base(
    timeline: TimelineId,
    revision: Revision,
    index: RaftIndex,
    id: ObjectId,
) -> String {
    format!("{}/{:020}-{:020}-{id}.base", bases(timeline), revision.get(), index.0)
}

/// Whether `object` is the base backup `base`. An erasure rewrites a backup under a name that differs
/// only in its last part, the random ID.
pub(crate) fn is_same_backup(base: &str, object: &str) -> bool {
    let stem = |name: &str| name.rsplit_once('-').map(|(stem, _)| stem.to_owned());
    object.ends_with(".base") && stem(base) == stem(object)
}

/// The directory of a timeline's base backups.
pub(crate) fn bases(timeline: TimelineId) -> String {
    format!("{TIMELINES}/{timeline}/bases")
}

/// Parses the revision from a name built by [`base`].
pub fn parse_base(name: &str) -> Option<Revision> {
    let (_, stem) = name.strip_suffix(".base")?.rsplit_once('/')?;
    stem.split_once('-')?.0.parse().ok().and_then(Revision::new)
}

/// The directory of a timeline's member hashes.
pub(crate) fn witnesses(timeline: TimelineId) -> String {
    format!("{TIMELINES}/{timeline}/witnesses")
}

pub(crate) fn witness(timeline: TimelineId, revision: Revision, id: ObjectId) -> String {
    format!("{}/{:020}-{id}.witness", witnesses(timeline), revision.get())
}

/// Parses the revision from a name built by [`witness`].
pub(crate) fn parse_witness(name: &str) -> Option<Revision> {
    let (_, stem) = name.strip_suffix(".witness")?.rsplit_once('/')?;
    stem.split_once('-')?.0.parse().ok().and_then(Revision::new)
}

/// The directory of host file backups.
pub(crate) const HOSTS: &str = "host";

pub(crate) fn files(host: &str, at: Moment, id: ObjectId) -> String {
    format!("{HOSTS}/{host}/{:020}-{id}.files", at.0.max(0))
}

/// Parses the host name from a name built by [`files`].
pub(crate) fn parse_files(name: &str) -> Option<&str> {
    let (host, stem) = name.strip_prefix(HOSTS)?.strip_prefix('/')?.split_once('/')?;
    let (time, id) = stem.strip_suffix(".files")?.split_once('-')?;
    let at = Moment(time.parse().ok()?);
    (is_valid_host(host) && files(host, at, ObjectId::parse(id)?) == name).then_some(host)
}

/// Parses the time from a name built by [`files`].
pub fn parse_files_time(name: &str) -> Option<Moment> {
    let (_, stem) = name.strip_suffix(".files")?.rsplit_once('/')?;
    stem.split_once('-')?.0.parse().ok().map(Moment)
}

/// Whether the name ends in a random ID, so that it cannot belong to an object with other content.
pub(crate) fn is_random(name: &str) -> bool {
    let (Some((top, _)), Some((stem, _))) = (name.split_once('/'), name.rsplit_once('.')) else {
        return false;
    };
    [TIMELINES, HOSTS, PRUNE, VERIFIED].contains(&top)
        && stem.rsplit(['/', '-']).next().and_then(ObjectId::parse).is_some()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn files_name_encodes_host_and_time() {
        let name = files("node-1.example", Moment(12), ObjectId([2; 16]));
        assert_eq!(parse_files(&name), Some("node-1.example"));
        assert_eq!(parse_files_time(&name), Some(Moment(12)));
        let bad =
            ["", "host/a/1-x.files", &name.replace("node-1", ".."), &name.replace("12-", "012-")];
        for bad in bad {
            assert_eq!(parse_files(bad), None, "{bad}");
        }
    }

    #[test]
    fn witness_name_encodes_revision() {
        let revision = Revision::new(12).unwrap();
        let name = witness(TimelineId([1; 16]), revision, ObjectId([2; 16]));
        assert_eq!(parse_witness(&name), Some(revision));
        assert_eq!(timeline_of(&name), Some(TimelineId([1; 16])));
        for bad in ["", ".witness", "a/.witness", "a/5.witness", "a/-5-x.witness", "a/x-5.witness"]
        {
            assert_eq!(parse_witness(bad), None, "{bad}");
        }
    }

    #[test]
    fn key_names_must_be_canonical() {
        let (generation, id) = (Generation(2), ObjectId([3; 16]));
        let public = public_keys(generation);
        assert_eq!(parse_key(&public), Some(KeyName::Public(generation)));
        let object = key_file(generation, id);
        assert_eq!(parse_key(&object), Some(KeyName::Secret(generation, id)));
        let short = public.replace("/0", "/");
        for other in ["", "keys", "keys/.json", "keys/2.json", "keys/x.age", &short, &public[1..]] {
            assert_eq!(parse_key(other), None, "{other}");
        }
    }

    #[test]
    fn claim_name_encodes_epoch() {
        let timeline = TimelineId([1; 16]);
        let name = claim(timeline, Epoch(7));
        assert_eq!(parse_claim(&name), Some(Epoch(7)));
        assert_eq!(parse_claim(&claim(timeline, Epoch::NONE)), None);
        for other in ["", "writers/7.json", &name[1..], &name.replace("00007", "7")] {
            assert_eq!(parse_claim(other), None, "{other}");
        }
    }

    #[test]
    fn names_sort_like_revisions() {
        let name = |revision| {
            let (timeline, id) = (TimelineId([1; 16]), ObjectId([2; 16]));
            base(timeline, Revision::new(revision).unwrap(), RaftIndex(7), id)
        };
        assert!(name(9) < name(10) && name(10) < name(i64::MAX));
        assert_eq!(parse_base(&name(10)), Revision::new(10));
        for bad in ["", ".base", "a/.base", "a/5.base", "a/-5-x.base", "a/x-5.base"] {
            assert_eq!(parse_base(bad), None, "{bad}");
        }
    }

    #[test]
    fn segment_name_encodes_revisions() {
        let revision = |number| Revision::new(number).unwrap();
        let (first, last) = (revision(7), revision(1200));
        let own = SegmentName { level: 2, epoch: Epoch(31), first, last };
        let name = segment(TimelineId([1; 16]), own, ObjectId([2; 16]));
        assert_eq!(parse_segment(&name), Some(own));
        assert_eq!(timeline_of(&name), Some(TimelineId([1; 16])));
        assert_eq!(timeline_of("timelines/x/log"), None);
        for bad in ["", "x.seg", "1-2-3", "0-1.seg", "0-1-2.seg", "0--1-5-x.seg", "a/b/0-x-5-y.seg"]
        {
            assert_eq!(parse_segment(bad), None, "{bad}");
        }
    }
}
