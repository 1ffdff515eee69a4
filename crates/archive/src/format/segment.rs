//! A part of the log: all records of some revisions, and what is known of when they came.
//!
//! ```text
//! segment
//!    varint  sections
//!    one a section
//!       varint  sort: an even one may be passed over by who does not know it, an odd one may not
//!       sized   its bytes
//!    run
//!
//! section 2: times
//!    1       1 where what lies between two of them is reckoned and was not seen, else 0
//!    varint  how many
//!    one a time, in the order of their revisions
//!       varint  revision, less that of the one before (of the first: as it is)
//!       8       milliseconds since 1970 at which the cluster was at that revision
//!
//! section 4: leases that its records are the first to hang on, as far as whoever followed saw
//!    varint  how many
//!    one a lease
//!       8       its id
//!       varint  the seconds that it was granted
//!
//! section 6: revisions that were there already when whoever followed was told of them: he was away, or had just begun
//!    varint  how many ranges
//!    one a range, in order
//!       varint  its first revision, less the last one of the range before (of the first: as it is)
//!       varint  how many come behind that
//!
//! section 10: what whoever followed knew of users at its end
//!    1       1 where the cluster asked for passwords, else 0
//!    varint  the revision of its users and roles, at least
//!
//! section 12: compactions of the cluster: the newest one before the segment, and all later ones
//!    varint  how many
//!    one a compaction, in ascending order
//!       varint  the cluster's revision when the compaction was observed
//!       varint  that revision, less the compact revision
//!
//! section 8, the last one: for whoever reads the sections without the rest
//!    32      BLAKE3 of all bytes of the segment before these
//! ```
//!
//! One without a record says that nothing had come: its first revision is the one behind its last, and
//! its state is of when that was still so.

use super::cursor::{Cursor, Put};
use super::digest::{DIGEST, Domain};
use super::fault::FormatFault;
use super::header::Moment;
use rekindle_etcd::Revision;

/// The sort of the section of times.
const TIMES: u64 = 2;
/// The sort of the section of leases.
const LEASES: u64 = 4;
/// The sort of the section of revisions that nobody saw come.
const UNSEEN: u64 = 6;
/// The sort of the section with the digest of all sections.
const CHECKSUM: u64 = 8;
/// The sort of the section of authentication.
const AUTH: u64 = 10;
/// The sort of the section of compactions. Even, so that older readers skip it.
const COMPACTIONS: u64 = 12;

const WHAT: &str = "the change-log segment";

/// What a segment says beside its records.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Notes {
    /// When its revisions came.
    pub times: Times,
    /// Leases that its records are the first to hang on, as far as whoever followed saw.
    pub leases: Vec<LeaseGrant>,
    /// Revisions that were there already when whoever followed was told of them: the first and the last of each range.
    pub unseen: Vec<(Revision, Revision)>,
    /// What whoever followed knew of users at its end.
    pub auth: Option<Auth>,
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

/// All that etcd tells of its users without a snapshot (`Auth/AuthStatus`).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Auth {
    /// It asks for passwords.
    pub enabled: bool,
    /// Grows with each change of users and roles; it is at least this.
    pub revision: u64,
}

impl Notes {
    /// The highest compact revision that was observed while the cluster was at `revision` or below.
    #[must_use]
    pub fn compact_revision_at(&self, revision: Revision) -> Option<Revision> {
        let observed = self.compactions.iter().filter(|compaction| compaction.seen_at <= revision);
        observed.map(|compaction| compaction.revision).max()
    }

    /// The last revision of the range of those that nobody saw come, of which this is one.
    #[must_use]
    pub fn unseen_with(&self, revision: Revision) -> Option<Revision> {
        let mut unseen = self.unseen.iter();
        unseen.find(|(first, last)| *first <= revision && revision <= *last).map(|(_, last)| *last)
    }
}

/// A lease as it was granted.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct LeaseGrant {
    /// Its id.
    pub id: i64,
    /// The seconds that it lives when nobody keeps it alive.
    pub ttl_s: u64,
}

/// What a segment says of when its revisions came.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Times {
    /// Nobody watched between these: what lies between two of them is reckoned.
    pub reckoned: bool,
    /// At which moment the cluster was at which revision; revisions ascend.
    pub marks: Vec<(Revision, Moment)>,
}

/// A revision, and when the cluster was there.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Instant {
    /// The revision.
    pub revision: Revision,
    /// When.
    pub at: Moment,
    /// Nobody saw when: it is reckoned from what was seen before and afterwards.
    pub reckoned: bool,
}

/// What is known of where the cluster was at a moment.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct AtMoment {
    /// The newest revision at which it was then or before, for certain.
    pub seen: Option<Instant>,
    /// The newest one behind that at which it may have been: nobody saw when it came, or clocks contradict each other.
    pub perhaps: Option<Revision>,
}

impl AtMoment {
    /// Only what comes behind what is certain is open.
    pub(crate) fn of(seen: Option<Instant>, perhaps: Option<Revision>) -> Self {
        let perhaps = perhaps.filter(|it| seen.is_none_or(|seen| seen.revision < *it));
        Self { seen, perhaps }
    }
}

/// The place of the last of some moments before which none is later: those behind it a clock has told that had been set back,
/// and nobody knows when they were.
#[must_use]
pub fn last_certain(moments: impl IntoIterator<Item = Moment>) -> Option<usize> {
    let mut certain: Option<(usize, Moment)> = None;
    for (place, moment) in moments.into_iter().enumerate() {
        if certain.is_none_or(|(_, latest)| latest <= moment) {
            certain = Some((place, moment));
        }
    }
    certain.map(|(place, _)| place)
}

impl Times {
    /// What is known of a moment: nothing behind the first mark that is later is taken for certain, whatever a clock that
    /// was set back has told afterwards.
    #[must_use]
    pub fn newest_at(&self, moment: Moment) -> AtMoment {
        let is_later = |mark: &&(Revision, Moment)| mark.1 > moment;
        let later = self.marks.iter().position(|mark| is_later(&mark)).unwrap_or(self.marks.len());
        let (before, behind) = self.marks.split_at(later);
        let certain = last_certain(before.iter().map(|(_, at)| *at));
        let seen = certain.and_then(|place| before.get(place));
        let seen =
            seen.map(|(revision, at)| Instant { revision: *revision, at: *at, reckoned: false });
        let told = behind.iter().rfind(|mark| !is_later(mark));
        let told =
            told.max(before.last().filter(|last| seen.is_some_and(|it| it.revision < last.0)));
        let unseen = behind.first().filter(|_| self.reckoned);
        AtMoment { seen, perhaps: told.max(unseen).map(|(revision, _)| *revision) }
    }

    /// When the cluster was at a revision. None where nothing is known of that.
    #[must_use]
    pub fn of(&self, revision: Revision) -> Option<Instant> {
        let place = self.marks.iter().position(|(marked, _)| *marked >= revision)?;
        let (marked, at) = *self.marks.get(place)?;
        let seen = Instant { revision, at, reckoned: false };
        let before = place.checked_sub(1).and_then(|place| self.marks.get(place));
        let Some((before, earlier)) = before.filter(|_| marked > revision) else {
            return (marked == revision).then_some(seen);
        };
        // It came behind the one mark, and had come when the other was made.
        let whole = i128::from(marked.get()) - i128::from(before.get());
        let parts = i128::from(revision.get()) - i128::from(before.get());
        let time = i128::from(at.0) - i128::from(earlier.0);
        let since = i64::try_from(time.saturating_mul(parts) / whole.max(1)).unwrap_or_default();
        let reckoned = Moment(earlier.0.saturating_add(since));
        Some(if self.reckoned { Instant { at: reckoned, reckoned: true, ..seen } } else { seen })
    }
}

/// The content of a segment, but for its run, which comes behind it.
#[must_use]
pub fn encode(notes: &Notes) -> Vec<u8> {
    let mut out = Vec::new();
    let others = [
        !notes.leases.is_empty(),
        !notes.unseen.is_empty(),
        notes.auth.is_some(),
        !notes.compactions.is_empty(),
    ];
    out.put_varint(2 + others.into_iter().filter(|is_there| *is_there).count() as u64);
    out.put_varint(TIMES);
    out.put_sized(&encode_times(&notes.times));
    if !notes.leases.is_empty() {
        out.put_varint(LEASES);
        out.put_sized(&encode_leases(&notes.leases));
    }
    if !notes.unseen.is_empty() {
        out.put_varint(UNSEEN);
        out.put_sized(&encode_unseen(&notes.unseen));
    }
    if let Some(auth) = notes.auth {
        let mut section = vec![u8::from(auth.enabled)];
        section.put_varint(auth.revision);
        out.put_varint(AUTH);
        out.put_sized(&section);
    }
    if !notes.compactions.is_empty() {
        out.put_varint(COMPACTIONS);
        out.put_sized(&encode_compactions(&notes.compactions));
    }
    out.put_varint(CHECKSUM);
    out.put_varint(DIGEST as u64);
    let digest = Domain::Sections.digest(&[&out]);
    out.extend_from_slice(&digest);
    out
}

/// Reads all that stands before a segment's run, without the rest. None where that is damaged, or has no digest: only that of
/// the whole body tells which.
#[must_use]
pub fn parse_sections(sections: &[u8]) -> Option<Notes> {
    let (before, digest) = sections.split_last_chunk::<DIGEST>()?;
    let is_whole = Domain::Sections.digest(&[before]) == *digest;
    is_whole.then(|| parse(sections).ok())?.map(|(notes, _)| notes)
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

fn encode_unseen(unseen: &[(Revision, Revision)]) -> Vec<u8> {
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

fn encode_times(times: &Times) -> Vec<u8> {
    let mut section = vec![u8::from(times.reckoned)];
    section.put_varint(times.marks.len() as u64);
    let mut before = 0;
    for (revision, moment) in &times.marks {
        section.put_varint(revision.get().abs_diff(before));
        section.extend_from_slice(&moment.0.to_le_bytes());
        before = revision.get();
    }
    section
}

/// Reads the content of a segment: what it says beside its records, and its run.
///
/// # Errors
/// Whatever no writer writes.
pub fn parse(content: &[u8]) -> Result<(Notes, &[u8]), FormatFault> {
    let mut cursor = Cursor::new(content, WHAT);
    let mut notes = Notes::default();
    for _ in 0..cursor.varint()? {
        let sort = cursor.varint()?;
        let section = cursor.sized()?;
        match sort {
            TIMES => notes.times = parse_times(section)?,
            LEASES => notes.leases = parse_leases(section)?,
            UNSEEN => notes.unseen = parse_unseen(section)?,
            AUTH => notes.auth = Some(parse_auth(section)?),
            COMPACTIONS => notes.compactions = parse_compactions(section)?,
            unknown if unknown % 2 == 0 => {}
            _ => {
                return Err(FormatFault::NotYet {
                    what: "a change-log segment that has an unknown required section",
                });
            }
        }
    }
    Ok((notes, cursor.rest()))
}

fn parse_compactions(section: &[u8]) -> Result<Vec<Compaction>, FormatFault> {
    let mut cursor = Cursor::new(section, "the compaction list of the change-log segment");
    let mut compactions = Vec::new();
    for _ in 0..cursor.varint()? {
        let (seen_at, distance) = (cursor.varint()?, cursor.varint()?);
        let number = |number| Revision::default().later(number);
        let revisions = number(seen_at).zip(seen_at.checked_sub(distance).and_then(number));
        let (seen_at, revision) = revisions.ok_or_else(|| cursor.senseless())?;
        compactions.push(Compaction { seen_at, revision });
    }
    cursor.end()?;
    Ok(compactions)
}

fn parse_auth(section: &[u8]) -> Result<Auth, FormatFault> {
    let mut cursor = Cursor::new(section, "the authentication status of the change-log segment");
    let auth = Auth { enabled: parse_flag(&mut cursor)?, revision: cursor.varint()? };
    cursor.end().map(|()| auth)
}

fn parse_flag(cursor: &mut Cursor<'_>) -> Result<bool, FormatFault> {
    match cursor.array()? {
        [flag @ (0 | 1)] => Ok(flag == 1),
        _ => Err(cursor.senseless()),
    }
}

fn parse_leases(section: &[u8]) -> Result<Vec<LeaseGrant>, FormatFault> {
    let mut cursor = Cursor::new(section, "the lease list of the change-log segment");
    let mut leases = Vec::new();
    for _ in 0..cursor.varint()? {
        leases
            .push(LeaseGrant { id: i64::from_le_bytes(cursor.array()?), ttl_s: cursor.varint()? });
    }
    cursor.end()?;
    Ok(leases)
}

fn parse_unseen(section: &[u8]) -> Result<Vec<(Revision, Revision)>, FormatFault> {
    let mut cursor =
        Cursor::new(section, "the segment's list of revisions with unknown write times");
    let (mut unseen, mut before) = (Vec::new(), Revision::default());
    for number in 0..cursor.varint()? {
        let (step, behind) = (cursor.varint()?, cursor.varint()?);
        let first = before.later(step).filter(|_| step > 0 || number == 0);
        let range = first.and_then(|first| Some((first, first.later(behind)?)));
        let range = range.ok_or_else(|| cursor.senseless())?;
        unseen.push(range);
        before = range.1;
    }
    cursor.end()?;
    Ok(unseen)
}

fn parse_times(section: &[u8]) -> Result<Times, FormatFault> {
    let mut cursor = Cursor::new(section, "the timestamps of the change-log segment");
    let reckoned = parse_flag(&mut cursor)?;
    let mut marks: Vec<(Revision, Moment)> = Vec::new();
    let mut before = Revision::default();
    for number in 0..cursor.varint()? {
        let step = cursor.varint()?;
        let revision = before.later(step).filter(|_| step > 0 || number == 0);
        let revision = revision.ok_or_else(|| cursor.senseless())?;
        marks.push((revision, Moment(i64::from_le_bytes(cursor.array()?))));
        before = revision;
    }
    cursor.end()?;
    Ok(Times { reckoned, marks })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn some_times() -> Times {
        let mark = |revision, at| (Revision::new(revision).unwrap(), Moment(at));
        Times { reckoned: true, marks: vec![mark(5, 1000), mark(900, -3), mark(901, 70)] }
    }

    fn some_notes() -> Notes {
        let lease = |id, ttl_s| LeaseGrant { id, ttl_s };
        let range = |first, last| (Revision::new(first).unwrap(), Revision::new(last).unwrap());
        Notes {
            times: some_times(),
            leases: vec![lease(-7, 60), lease(i64::MAX, u64::MAX)],
            unseen: vec![range(5, 5), range(7, 900), range(902, i64::MAX)],
            auth: Some(Auth { enabled: true, revision: 300 }),
            compactions: [range(3, 4), range(700, 700)]
                .map(|(revision, seen_at)| Compaction { seen_at, revision })
                .into(),
        }
    }

    #[test]
    fn what_is_written_is_read() {
        let timed = Notes { times: some_times(), ..Notes::default() };
        let unseen = Notes { leases: Vec::new(), ..some_notes() };
        for notes in [some_notes(), unseen, timed, Notes::default()] {
            let content = [&encode(&notes)[..], b"run"].concat();
            assert_eq!(parse(&content).unwrap(), (notes, &b"run"[..]));
        }
    }

    #[test]
    fn sections_by_themselves_show_any_changed_byte() {
        let sections = encode(&some_notes());
        assert_eq!(parse_sections(&sections), Some(some_notes()));
        for at in 0..sections.len() {
            let mut changed = sections.clone();
            changed[at] ^= 2;
            assert_eq!(parse_sections(&changed), None, "byte {at}");
        }
    }

    #[test]
    fn revisions_have_their_times() {
        let mark = |revision, at| (Revision::new(revision).unwrap(), Moment(at));
        let marks = vec![mark(10, 1000), mark(20, 2000), mark(30, 2000), mark(31, 2500)];
        let newest_at = |reckoned, marks: &[_], at| {
            let AtMoment { seen, perhaps } =
                Times { reckoned, marks: marks.to_vec() }.newest_at(Moment(at));
            (seen.map(|it| (it.revision.get(), it.at.0)), perhaps.map(Revision::get))
        };
        let check = |reckoned, at, seen, perhaps: Option<i64>| {
            assert_eq!(newest_at(reckoned, &marks, at), (seen, perhaps), "{at}");
        };
        check(false, 999, None, None);
        check(false, 1999, Some((10, 1000)), None);
        check(false, 2000, Some((30, 2000)), None);
        check(false, 9999, Some((31, 2500)), None);
        // What nobody saw come may be from after a mistake.
        check(true, 999, None, Some(10));
        check(true, 1777, Some((10, 1000)), Some(20));
        check(true, 2499, Some((30, 2000)), Some(31));
        check(true, i64::MAX, Some((31, 2500)), None);
        // A clock was ahead, or was set back too far: nobody knows which.
        let back = [mark(10, 1000), mark(20, 5000), mark(30, 1500), mark(31, 2500), mark(40, 6000)];
        assert_eq!(newest_at(false, &back, 2600), (Some((10, 1000)), Some(31)));
        assert_eq!(newest_at(false, &back, 1400), (Some((10, 1000)), None));
        assert_eq!(newest_at(false, &back, 6000), (Some((40, 6000)), None));
        assert_eq!(newest_at(false, &back, 5500), (Some((20, 5000)), Some(31)), "it was set right");
        let of = |reckoned, revision| {
            let times = Times { reckoned, marks: marks.clone() };
            let got = times.of(Revision::new(revision).unwrap());
            got.map(|it| (it.at.0, it.reckoned))
        };
        assert_eq!(
            [9, 10, 15, 31, 32].map(|it| of(false, it)),
            [None, Some((1000, false)), Some((2000, false)), Some((2500, false)), None]
        );
        assert_eq!(of(true, 15), Some((1500, true)));
        let far =
            Times { reckoned: true, marks: vec![mark(0, i64::MIN), mark(i64::MAX, i64::MAX)] };
        assert!(far.of(Revision::new(1 << 62).unwrap()).unwrap().reckoned);
    }

    #[test]
    fn no_cut_is_a_segment() {
        let content = encode(&some_notes());
        for length in 0..content.len() {
            assert!(parse(&content[..length]).is_err(), "{length} bytes");
        }
    }

    #[test]
    fn sections_that_are_not_known() {
        let with = |sort| {
            let mut content = vec![1];
            content.put_varint(sort);
            content.put_sized(b"?");
            content
        };
        assert_eq!(parse(&with(40)).unwrap(), (Notes::default(), &b""[..]));
        assert!(parse(&with(41)).unwrap_err().is_too_new());
        let mut twice = some_notes();
        twice.times.marks[1].0 = twice.times.marks[0].0;
        assert!(matches!(parse(&encode(&twice)), Err(FormatFault::Senseless { .. })));
    }
}
