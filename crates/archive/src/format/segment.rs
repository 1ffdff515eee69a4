//! The format of a change-log segment: all records in a range of revisions, and metadata such as
//! the times at which they were written.
//!
//! ```text
//! segment
//!    varint  number of sections
//!    for each section
//!       varint  type; a reader skips an unknown even type and rejects an unknown odd type
//!       sized   content
//!    run
//!
//! section 2: times
//!    1       1 if the times between entries are estimated rather than observed, else 0
//!    varint  number of entries
//!    for each entry, in revision order
//!       varint  revision minus the previous entry's revision (absolute for the first entry)
//!       8       time at which the cluster was at that revision, in milliseconds since 1970
//!
//! section 4: leases that this segment's records are the first to use, as far as the writer saw
//!    varint  number of leases
//!    for each lease
//!       8       lease ID
//!       varint  granted TTL in seconds
//!
//! section 6: revisions that the writer received late, because it was disconnected or starting
//!    varint  number of ranges
//!    for each range, in order
//!       varint  first revision minus the previous range's last (absolute for the first range)
//!       varint  number of further revisions in the range
//!
//! section 10: the last authentication status that the writer knew
//!    1       1 if authentication is enabled, else 0
//!    varint  lower bound of the revision of users and roles
//!
//! section 12: the newest compaction before the segment, and all later ones
//!    varint  number of compactions
//!    for each compaction, in ascending order
//!       varint  the cluster's revision when the compaction was observed
//!       varint  that revision minus the compact revision
//!
//! section 8, always last: lets a reader verify the sections without the rest of the body
//!    32      BLAKE3 of all preceding bytes of the segment
//! ```
//!
//! An empty segment records that nothing changed. Its first revision is its last revision plus one,
//! and its state time is a time at which that was still true.

use super::cursor::{Cursor, EncodeExt};
use super::digest::{DIGEST_LEN, DigestDomain};
use super::error::FormatError;
use super::header::Moment;
use rekindle_etcd::Revision;

/// Section type: the times at which revisions were written.
const SECTION_TIMES: u64 = 2;
/// Section type: lease grants.
const SECTION_LEASES: u64 = 4;
/// Section type: revisions whose write time was not observed.
const SECTION_UNOBSERVED: u64 = 6;
/// Section type: the digest of all sections.
const SECTION_CHECKSUM: u64 = 8;
/// Section type: the authentication status.
const SECTION_AUTH: u64 = 10;
/// Section type: compactions. The number is even, so older readers skip the section.
const SECTION_COMPACTIONS: u64 = 12;

const ERROR_SUBJECT: &str = "the change-log segment";

/// The metadata that a segment stores in addition to its records.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SegmentMeta {
    /// The times at which the segment's revisions were written.
    pub times: RevisionTimes,
    /// The leases that this segment's records are the first to use, as far as the writer observed.
    pub leases: Vec<LeaseGrant>,
    /// Inclusive ranges of revisions that already existed when the writer received them, so their
    /// write time is unknown.
    pub unobserved: Vec<(Revision, Revision)>,
    /// The last authentication status that the writer knew at the end of the segment.
    pub auth: Option<AuthState>,
    /// The newest compaction before the segment, and those observed since.
    pub compactions: Vec<Compaction>,
}

/// A compaction of the cluster that capture has observed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Compaction {
    /// The cluster's revision when the compaction was observed. Never below `revision`.
    pub seen_at: Revision,
    /// The compact revision.
    pub revision: Revision,
}

/// The cluster's authentication status (`Auth/AuthStatus`). etcd reports no more than this without
/// a snapshot.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct AuthState {
    /// Whether authentication is enabled.
    pub enabled: bool,
    /// A lower bound of the auth revision, which increases with each change to users or roles.
    pub revision: u64,
}

impl SegmentMeta {
    /// The highest compact revision that was observed while the cluster was at `revision` or below.
    pub fn compact_revision_at(&self, revision: Revision) -> Option<Revision> {
        let observed = self.compactions.iter().filter(|compaction| compaction.seen_at <= revision);
        observed.map(|compaction| compaction.revision).max()
    }

    /// If `revision` is in one of the [`Self::unobserved`] ranges, returns the last revision of that
    /// range.
    pub(crate) fn unobserved_range_end(&self, revision: Revision) -> Option<Revision> {
        let mut unseen = self.unobserved.iter();
        unseen.find(|(first, last)| *first <= revision && revision <= *last).map(|(_, last)| *last)
    }
}

/// A lease and the TTL that it was granted with.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct LeaseGrant {
    /// The etcd lease ID.
    pub id: i64,
    /// The granted time to live, in seconds.
    pub ttl_s: u64,
}

/// The mapping between a segment's revisions and wall-clock times.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RevisionTimes {
    /// Whether the times between two entries of `marks` are estimated, because the cluster was not
    /// being watched.
    pub is_estimated: bool,
    /// Pairs of a revision and a time at which the cluster was at that revision, in ascending order
    /// of revision.
    pub marks: Vec<(Revision, Moment)>,
}

/// A revision and the time at which the cluster was at that revision.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RevisionTime {
    /// The cluster's revision.
    pub revision: Revision,
    /// The time at which the cluster was at the revision.
    pub at: Moment,
    /// Whether the time was interpolated from the recorded times of neighbouring revisions instead
    /// of observed.
    pub is_estimated: bool,
}

/// The result of looking up the cluster's revision at a given time.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct RevisionAtTime {
    /// The newest revision that the cluster had certainly reached at the requested time.
    pub certain: Option<RevisionTime>,
    /// The newest later revision that the cluster may have reached at the requested time. Its write
    /// time was not observed, or the recorded times contradict each other.
    pub possible: Option<Revision>,
}

impl RevisionAtTime {
    /// Builds a result, keeping `perhaps` only if it is later than the certain revision.
    pub(crate) fn new(seen: Option<RevisionTime>, perhaps: Option<Revision>) -> Self {
        let perhaps = perhaps.filter(|it| seen.is_none_or(|seen| seen.revision < *it));
        Self { certain: seen, possible: perhaps }
    }
}

/// Returns the index of the last time that is not earlier than any time before it. The times after
/// the returned index came from a clock that was set back, and are unreliable.
pub fn last_monotonic_index(moments: impl IntoIterator<Item = Moment>) -> Option<usize> {
    let mut certain: Option<(usize, Moment)> = None;
    for (place, moment) in moments.into_iter().enumerate() {
        if certain.is_none_or(|(_, latest)| latest <= moment) {
            certain = Some((place, moment));
        }
    }
    certain.map(|(place, _)| place)
}

impl RevisionTimes {
    /// Finds the cluster's revision at `moment`. No entry of `marks` after the first one that is
    /// later than `moment` counts as certain, even if a clock that was set back gave it an earlier
    /// time.
    pub(crate) fn newest_at(&self, moment: Moment) -> RevisionAtTime {
        let is_later = |mark: &&(Revision, Moment)| mark.1 > moment;
        let later = self.marks.iter().position(|mark| is_later(&mark)).unwrap_or(self.marks.len());
        let (before, after) = self.marks.split_at(later);
        let certain = last_monotonic_index(before.iter().map(|(_, at)| *at));
        let seen = certain.and_then(|place| before.get(place));
        let seen = seen.map(|(revision, at)| RevisionTime {
            revision: *revision,
            at: *at,
            is_estimated: false,
        });
        let told = after.iter().rfind(|mark| !is_later(mark));
        let told =
            told.max(before.last().filter(|last| seen.is_some_and(|it| it.revision < last.0)));
        let unseen = after.first().filter(|_| self.is_estimated);
        RevisionAtTime { certain: seen, possible: told.max(unseen).map(|(revision, _)| *revision) }
    }

    /// The time at which the cluster was at `revision`, or `None` if the recorded times do not
    /// cover the revision.
    pub fn time_of(&self, revision: Revision) -> Option<RevisionTime> {
        let place = self.marks.partition_point(|(marked, _)| *marked < revision);
        let (marked, at) = *self.marks.get(place)?;
        let seen = RevisionTime { revision, at, is_estimated: false };
        let before = place.checked_sub(1).and_then(|place| self.marks.get(place));
        let Some((before, earlier)) = before.filter(|_| marked > revision) else {
            return (marked == revision).then_some(seen);
        };
        // The revision was written after the earlier mark, and no later than the next mark.
        let whole = i128::from(marked.get()) - i128::from(before.get());
        let parts = i128::from(revision.get()) - i128::from(before.get());
        let time = i128::from(at.0) - i128::from(earlier.0);
        let since = i64::try_from(time.saturating_mul(parts) / whole.max(1)).unwrap_or_default();
        let estimate = Moment(earlier.0.saturating_add(since));
        Some(if self.is_estimated {
            RevisionTime { at: estimate, is_estimated: true, ..seen }
        } else {
            seen
        })
    }
}

/// Serializes a segment's sections. The caller appends the record blocks and their index.
pub fn encode(meta: &SegmentMeta) -> Vec<u8> {
    let mut out = Vec::new();
    let others = [
        !meta.leases.is_empty(),
        !meta.unobserved.is_empty(),
        meta.auth.is_some(),
        !meta.compactions.is_empty(),
    ];
    out.put_varint(2 + others.into_iter().filter(|exists| *exists).count() as u64);
    out.put_varint(SECTION_TIMES);
    out.put_length_prefixed(&encode_times(&meta.times));
    if !meta.leases.is_empty() {
        out.put_varint(SECTION_LEASES);
        out.put_length_prefixed(&encode_leases(&meta.leases));
    }
    if !meta.unobserved.is_empty() {
        out.put_varint(SECTION_UNOBSERVED);
        out.put_length_prefixed(&encode_unobserved(&meta.unobserved));
    }
    if let Some(auth) = meta.auth {
        let mut section = vec![u8::from(auth.enabled)];
        section.put_varint(auth.revision);
        out.put_varint(SECTION_AUTH);
        out.put_length_prefixed(&section);
    }
    if !meta.compactions.is_empty() {
        out.put_varint(SECTION_COMPACTIONS);
        out.put_length_prefixed(&encode_compactions(&meta.compactions));
    }
    out.put_varint(SECTION_CHECKSUM);
    out.put_varint(DIGEST_LEN as u64);
    let digest = DigestDomain::Sections.digest(&[&out]);
    out.extend_from_slice(&digest);
    out
}

/// Parses and verifies a segment's sections without the rest of the body. Returns `None` if they
/// are corrupt or have no digest; only the digest of the entire body can distinguish these cases.
pub(crate) fn parse_sections(sections: &[u8]) -> Option<SegmentMeta> {
    let (before, digest) = sections.split_last_chunk::<DIGEST_LEN>()?;
    let is_whole = DigestDomain::Sections.digest(&[before]) == *digest;
    is_whole.then(|| parse(sections).ok())?.map(|(meta, _)| meta)
}

fn encode_compactions(compactions: &[Compaction]) -> Vec<u8> {
    let mut section = Vec::new();
    section.put_varint(compactions.len() as u64);
    for Compaction { seen_at, revision } in compactions {
        section.put_varint(seen_at.get().unsigned_abs());
        section.put_varint(seen_at.get().abs_diff(revision.get()));
    }
    section
}

fn encode_leases(leases: &[LeaseGrant]) -> Vec<u8> {
    let mut section = Vec::new();
    section.put_varint(leases.len() as u64);
    for lease in leases {
        section.extend_from_slice(&lease.id.to_le_bytes());
        section.put_varint(lease.ttl_s);
    }
    section
}

fn encode_unobserved(unseen: &[(Revision, Revision)]) -> Vec<u8> {
    let mut section = Vec::new();
    section.put_varint(unseen.len() as u64);
    let mut before = 0;
    for (first, last) in unseen {
        section.put_varint(first.get().abs_diff(before));
        section.put_varint(last.get().abs_diff(first.get()));
        before = last.get();
    }
    section
}

fn encode_times(times: &RevisionTimes) -> Vec<u8> {
    let mut section = vec![u8::from(times.is_estimated)];
    section.put_varint(times.marks.len() as u64);
    let mut before = 0;
    for (revision, moment) in &times.marks {
        section.put_varint(revision.get().abs_diff(before));
        section.extend_from_slice(&moment.0.to_le_bytes());
        before = revision.get();
    }
    section
}

/// Parses the content of a segment. Returns its metadata and the bytes of its record blocks and
/// their index.
///
/// # Errors
/// Fails if a section is malformed, or is both unknown and required.
pub fn parse(content: &[u8]) -> Result<(SegmentMeta, &[u8]), FormatError> {
    let mut cursor = Cursor::new(content, ERROR_SUBJECT);
    let mut meta = SegmentMeta::default();
    for _ in 0..cursor.varint()? {
        let sort = cursor.varint()?;
        let section = cursor.length_prefixed()?;
        match sort {
            SECTION_TIMES => meta.times = parse_times(section)?,
            SECTION_LEASES => meta.leases = parse_leases(section)?,
            SECTION_UNOBSERVED => meta.unobserved = parse_unobserved(section)?,
            SECTION_AUTH => meta.auth = Some(parse_auth(section)?),
            SECTION_COMPACTIONS => meta.compactions = parse_compactions(section)?,
            unknown if unknown % 2 == 0 => {}
            _ => {
                return Err(FormatError::Unsupported {
                    what: "a change-log segment that has an unknown required section",
                });
            }
        }
    }
    Ok((meta, cursor.rest()))
}

fn parse_compactions(section: &[u8]) -> Result<Vec<Compaction>, FormatError> {
    let mut cursor = Cursor::new(section, "the compaction list of the change-log segment");
    let mut compactions = Vec::new();
    for _ in 0..cursor.varint()? {
        let (seen_at, distance) = (cursor.varint()?, cursor.varint()?);
        let number = |number| Revision::default().later(number);
        let revisions = number(seen_at).zip(seen_at.checked_sub(distance).and_then(number));
        let (seen_at, revision) = revisions.ok_or_else(|| cursor.invalid())?;
        compactions.push(Compaction { seen_at, revision });
    }
    cursor.expect_end()?;
    Ok(compactions)
}

fn parse_auth(section: &[u8]) -> Result<AuthState, FormatError> {
    let mut cursor = Cursor::new(section, "the authentication status of the change-log segment");
    let auth = AuthState { enabled: parse_flag(&mut cursor)?, revision: cursor.varint()? };
    cursor.expect_end().map(|()| auth)
}

fn parse_flag(cursor: &mut Cursor<'_>) -> Result<bool, FormatError> {
    match cursor.array()? {
        [flag @ (0 | 1)] => Ok(flag == 1),
        _ => Err(cursor.invalid()),
    }
}

fn parse_leases(section: &[u8]) -> Result<Vec<LeaseGrant>, FormatError> {
    let mut cursor = Cursor::new(section, "the lease list of the change-log segment");
    let mut leases = Vec::new();
    for _ in 0..cursor.varint()? {
        leases
            .push(LeaseGrant { id: i64::from_le_bytes(cursor.array()?), ttl_s: cursor.varint()? });
    }
    cursor.expect_end()?;
    Ok(leases)
}

fn parse_unobserved(section: &[u8]) -> Result<Vec<(Revision, Revision)>, FormatError> {
    let mut cursor =
        Cursor::new(section, "the segment's list of revisions with unknown write times");
    let (mut unseen, mut before) = (Vec::new(), Revision::default());
    for number in 0..cursor.varint()? {
        let (step, after) = (cursor.varint()?, cursor.varint()?);
        let first = before.later(step).filter(|_| step > 0 || number == 0);
        let range = first.and_then(|first| Some((first, first.later(after)?)));
        let range = range.ok_or_else(|| cursor.invalid())?;
        unseen.push(range);
        before = range.1;
    }
    cursor.expect_end()?;
    Ok(unseen)
}

fn parse_times(section: &[u8]) -> Result<RevisionTimes, FormatError> {
    let mut cursor = Cursor::new(section, "the timestamps of the change-log segment");
    let is_estimated = parse_flag(&mut cursor)?;
    let mut marks: Vec<(Revision, Moment)> = Vec::new();
    let mut before = Revision::default();
    for number in 0..cursor.varint()? {
        let step = cursor.varint()?;
        let revision = before.later(step).filter(|_| step > 0 || number == 0);
        let revision = revision.ok_or_else(|| cursor.invalid())?;
        marks.push((revision, Moment(i64::from_le_bytes(cursor.array()?))));
        before = revision;
    }
    cursor.expect_end()?;
    Ok(RevisionTimes { is_estimated, marks })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sample_times() -> RevisionTimes {
        let mark = |revision, at| (Revision::new(revision).unwrap(), Moment(at));
        RevisionTimes {
            is_estimated: true,
            marks: vec![mark(5, 1000), mark(900, -3), mark(901, 70)],
        }
    }

    fn sample_meta() -> SegmentMeta {
        let lease = |id, ttl_s| LeaseGrant { id, ttl_s };
        let range = |first, last| (Revision::new(first).unwrap(), Revision::new(last).unwrap());
        SegmentMeta {
            times: sample_times(),
            leases: vec![lease(-7, 60), lease(i64::MAX, u64::MAX)],
            unobserved: vec![range(5, 5), range(7, 900), range(902, i64::MAX)],
            auth: Some(AuthState { enabled: true, revision: 300 }),
            compactions: [range(3, 4), range(700, 700)]
                .map(|(revision, seen_at)| Compaction { seen_at, revision })
                .into(),
        }
    }

    #[test]
    fn segment_round_trips() {
        let timed = SegmentMeta { times: sample_times(), ..SegmentMeta::default() };
        let unseen = SegmentMeta { leases: Vec::new(), ..sample_meta() };
        for meta in [sample_meta(), unseen, timed, SegmentMeta::default()] {
            let content = [&encode(&meta)[..], b"run"].concat();
            assert_eq!(parse(&content).unwrap(), (meta, &b"run"[..]));
        }
    }

    #[test]
    fn section_digest_detects_any_changed_byte() {
        let sections = encode(&sample_meta());
        assert_eq!(parse_sections(&sections), Some(sample_meta()));
        for at in 0..sections.len() {
            let mut changed = sections.clone();
            changed[at] ^= 2;
            assert_eq!(parse_sections(&changed), None, "byte {at}");
        }
    }

    #[test]
    fn maps_revisions_to_times() {
        let mark = |revision, at| (Revision::new(revision).unwrap(), Moment(at));
        let marks = vec![mark(10, 1000), mark(20, 2000), mark(30, 2000), mark(31, 2500)];
        let newest_at = |is_estimated, marks: &[_], at| {
            let RevisionAtTime { certain: seen, possible: perhaps } =
                RevisionTimes { is_estimated, marks: marks.to_vec() }.newest_at(Moment(at));
            (seen.map(|it| (it.revision.get(), it.at.0)), perhaps.map(Revision::get))
        };
        let check = |is_estimated, at, seen, perhaps: Option<i64>| {
            assert_eq!(newest_at(is_estimated, &marks, at), (seen, perhaps), "{at}");
        };
        check(false, 999, None, None);
        check(false, 1999, Some((10, 1000)), None);
        check(false, 2000, Some((30, 2000)), None);
        check(false, 9999, Some((31, 2500)), None);
        // A revision with an unobserved write time may be later than the mistake to undo.
        check(true, 999, None, Some(10));
        check(true, 1777, Some((10, 1000)), Some(20));
        check(true, 2499, Some((30, 2000)), Some(31));
        check(true, i64::MAX, Some((31, 2500)), None);
        // The clock was either ahead or set back too far; the marks do not show which.
        let back = [mark(10, 1000), mark(20, 5000), mark(30, 1500), mark(31, 2500), mark(40, 6000)];
        assert_eq!(newest_at(false, &back, 2600), (Some((10, 1000)), Some(31)));
        assert_eq!(newest_at(false, &back, 1400), (Some((10, 1000)), None));
        assert_eq!(newest_at(false, &back, 6000), (Some((40, 6000)), None));
        assert_eq!(newest_at(false, &back, 5500), (Some((20, 5000)), Some(31)), "it was set right");
        let of = |is_estimated, revision| {
            let times = RevisionTimes { is_estimated, marks: marks.clone() };
            let got = times.time_of(Revision::new(revision).unwrap());
            got.map(|it| (it.at.0, it.is_estimated))
        };
        assert_eq!(
            [9, 10, 15, 31, 32].map(|it| of(false, it)),
            [None, Some((1000, false)), Some((2000, false)), Some((2500, false)), None]
        );
        assert_eq!(of(true, 15), Some((1500, true)));
        let far = RevisionTimes {
            is_estimated: true,
            marks: vec![mark(0, i64::MIN), mark(i64::MAX, i64::MAX)],
        };
        assert!(far.time_of(Revision::new(1 << 62).unwrap()).unwrap().is_estimated);
    }

    #[test]
    fn rejects_truncated_segment() {
        let content = encode(&sample_meta());
        for length in 0..content.len() {
            assert!(parse(&content[..length]).is_err(), "{length} bytes");
        }
    }

    #[test]
    fn skips_even_and_rejects_odd_unknown_sections() {
        let with = |sort| {
            let mut content = vec![1];
            content.put_varint(sort);
            content.put_length_prefixed(b"?");
            content
        };
        assert_eq!(parse(&with(40)).unwrap(), (SegmentMeta::default(), &b""[..]));
        assert!(parse(&with(41)).unwrap_err().is_too_new());
        let mut twice = sample_meta();
        twice.times.marks[1].0 = twice.times.marks[0].0;
        assert!(matches!(parse(&encode(&twice)), Err(FormatError::Invalid { .. })));
    }
}
