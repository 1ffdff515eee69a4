//! An archive's restore points by time: its base backups, and the ranges that its change log covers
//! without a gap.

use jiff::{SignedDuration, Timestamp};
use schemars::JsonSchema;
use serde::Serialize;
use std::sync::Arc;

/// The restore points of an archive, as of its last listing.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct ArchivePoints {
    /// Base backups, oldest first.
    pub bases: Arc<Vec<BasePoint>>,
    /// Time ranges in which any second can be restored, oldest first. The time between two ranges
    /// need not be a gap: a base backup may have its revisions, or another history may follow.
    pub spans: Vec<Span>,
    /// The gaps that `rekindle archive list` shows, oldest first.
    pub gaps: Vec<GapPeriod>,
    /// The names of base backups, each with the object name of its backup.
    pub names: Vec<rekindle_archive::NamedPoint>,
    /// Stored bytes of the archive, by object type.
    pub stored: Stored,
    /// Number of objects that could not be read.
    pub unreadable: usize,
    /// Whether the archive is encrypted, so that restoring requires a private key.
    pub is_encrypted: bool,
}

/// Summary of one base backup.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BasePoint {
    /// Hash of the object's name and size, which identifies the base backup between listings.
    pub id: u64,
    /// Time of the cluster state in the base backup.
    pub at: Timestamp,
    /// Revision of the base backup.
    pub revision: i64,
    /// Size of the key versions in the base backup, in bytes before compression.
    pub size: u64,
    /// Bytes that the base backup added to the archive.
    pub new_bytes: u64,
    /// Whether key versions were erased by `rekindle archive forget`.
    pub erased: bool,
}

/// A time range in which the cluster can be restored to any second.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct Span {
    /// Start of the time range.
    pub from: Timestamp,
    /// End of the time range.
    pub to: Timestamp,
    /// Revision at the start of the time range.
    pub first: i64,
    /// Revision at the end of the time range.
    pub last: i64,
}

/// Revisions that cannot be restored, and the time in which they were written.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct GapPeriod {
    /// Last restorable time before the gap.
    pub from: Timestamp,
    /// Time of the first base backup after the gap.
    pub to: Timestamp,
    /// First missing revision.
    pub first: i64,
    /// Last missing revision.
    pub last: i64,
}

/// Stored bytes of an archive, by object type.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct Stored {
    /// Bytes of packs, which hold the key versions of base backups.
    pub packs: u64,
    /// Bytes of change log segments.
    pub log: u64,
    /// Bytes of base backup metadata, which lists the key versions in each base backup.
    pub bases: u64,
    /// Bytes of all other objects, such as member hashes.
    pub others: u64,
}

impl Stored {
    /// Returns the stored bytes of all object types together.
    pub fn total(&self) -> u64 {
        [self.packs, self.log, self.bases, self.others].into_iter().fold(0, u64::saturating_add)
    }

    /// Adds an object's size to the total for its file extension.
    pub fn add(&mut self, name: &str, bytes: u64) {
        let kind = match name.rsplit('.').next() {
            Some("pack") => &mut self.packs,
            Some("seg") => &mut self.log,
            Some("base") => &mut self.bases,
            _ => &mut self.others,
        };
        *kind = kind.saturating_add(bytes);
    }
}

/// A restore point, or an estimate of it from a listing of the archive.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct Restorable {
    /// Time of the cluster state that will be restored: the requested time or an earlier time.
    pub at: Timestamp,
    /// Lowest revision that the restore point can have. A restore reports the exact revision.
    pub revision: i64,
    /// Highest revision that the restore point can have.
    pub revision_max: i64,
    /// Whether the cluster can be restored to any second around this time.
    pub continuous: bool,
}

impl ArchivePoints {
    /// Returns the restore points extended by newer changes: the change log reaches revision
    /// `written` without a gap, and was complete at time `at`.
    pub(crate) fn extended_to(&self, written: i64, at: Timestamp) -> Self {
        let mut points = self.clone();
        let Some(base) = self.bases.last() else { return points };
        match points.spans.last_mut().filter(|span| span.last >= base.revision) {
            Some(span) if written >= span.last => {
                (span.last, span.to) = (written, span.to.max(at));
            }
            None if written >= base.revision && at > base.at => {
                let (from, first) = (base.at, base.revision);
                points.spans.push(Span { from, to: at, first, last: written });
            }
            _ => {}
        }
        points
    }

    /// Returns the newest restore point.
    pub fn newest(&self) -> Option<Restorable> {
        self.at(Timestamp::MAX)
    }

    /// Returns the time of the oldest restore point.
    pub fn oldest(&self) -> Option<Timestamp> {
        self.bases.first().map(|base| base.at)
    }

    /// Returns the latest restore point at or before `moment`, or `None` if all restore points are
    /// later.
    pub fn at(&self, moment: Timestamp) -> Option<Restorable> {
        let base = self.base_at(moment);
        let of_base = base.map(|base| Restorable {
            at: base.at,
            revision: base.revision,
            revision_max: base.revision,
            continuous: false,
        });
        let span = self.spans.iter().rev().find(|span| span.from <= moment);
        let of_span = span.map(|span| {
            let after = self.bases.partition_point(|it| it.at < moment);
            let mut later = self.bases.get(after..).unwrap_or_default().iter();
            let next = later.find(|it| it.revision <= span.last);
            let before = base.map_or(span.first, |base| base.revision.max(span.first));
            let is_last = moment >= span.to;
            Restorable {
                at: moment.min(span.to),
                revision: if is_last { span.last } else { before.min(span.last) },
                revision_max: next.map_or(span.last, |next| next.revision).max(before),
                continuous: !is_last,
            }
        });
        let is_newer = |it: &Restorable| of_base.is_none_or(|base| it.at >= base.at);
        of_span.filter(is_newer).or(of_base)
    }

    /// Returns the latest base backup at or before `moment`.
    fn base_at(&self, moment: Timestamp) -> Option<&BasePoint> {
        let after = self.bases.partition_point(|base| base.at <= moment);
        self.bases.get(after.checked_sub(1)?)
    }

    /// Returns the times of the restore points before and after the revisions `first` to `last`.
    pub(crate) fn around(&self, first: i64, last: i64) -> (Option<Timestamp>, Option<Timestamp>) {
        let bases = self.bases.iter().map(|base| (base.revision, base.at));
        let ends = bases.clone().chain(self.spans.iter().map(|span| (span.last, span.to)));
        let before = ends.filter(|(revision, _)| *revision < first).map(|(_, at)| at).max();
        let after = bases.filter(|(revision, at)| *revision >= last && Some(*at) > before);
        (before, after.map(|(_, at)| at).min())
    }

    /// Divides a time range into `columns` equal columns, and returns the inclusive runs of columns
    /// that contain base backups.
    pub fn columns(&self, from: Timestamp, to: Timestamp, columns: u32) -> Vec<(u32, u32)> {
        let mut runs: Vec<(u32, u32)> = Vec::new();
        for base in self.bases_within(from, to) {
            let Some(column) = column(base.at, from, to, columns) else { continue };
            match runs.last_mut() {
                Some((_, last)) if column <= last.saturating_add(1) => *last = column,
                _ => runs.push((column, column)),
            }
        }
        runs
    }

    /// Returns the base backups in an inclusive time range.
    pub(crate) fn bases_within(&self, from: Timestamp, to: Timestamp) -> &[BasePoint] {
        let begin = self.bases.partition_point(|base| base.at < from);
        let end = self.bases.partition_point(|base| base.at <= to);
        self.bases.get(begin..end).unwrap_or_default()
    }
}

/// Returns the index of the column that contains `at`, with the range divided into `columns` equal
/// columns. The last column includes `to`.
pub fn column(at: Timestamp, from: Timestamp, to: Timestamp, columns: u32) -> Option<u32> {
    let (whole, part) = (to.duration_since(from), at.duration_since(from));
    if part < SignedDuration::ZERO || part > whole || whole <= SignedDuration::ZERO {
        return None;
    }
    let column = part.as_millis() * i128::from(columns) / whole.as_millis().max(1);
    u32::try_from(column).ok().map(|column| column.min(columns.saturating_sub(1)))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(second: i64) -> Timestamp {
        Timestamp::from_second(1_000_000 + second).unwrap()
    }

    fn base(second: i64, revision: i64) -> BasePoint {
        BasePoint {
            id: revision.unsigned_abs(),
            at: at(second),
            revision,
            size: 1,
            new_bytes: 1,
            erased: false,
        }
    }

    /// Two old base backups whose change log was pruned, followed by a change log with a gap.
    fn points() -> ArchivePoints {
        let bases = [(0, 10), (100, 20), (200, 30), (300, 60), (500, 90)];
        let span = |from, to, first, last| Span { from: at(from), to: at(to), first, last };
        ArchivePoints {
            bases: Arc::new(bases.map(|(second, revision)| base(second, revision)).to_vec()),
            spans: vec![span(200, 350, 30, 70), span(500, 600, 90, 120)],
            ..ArchivePoints::default()
        }
    }

    #[track_caller]
    fn check(moment: i64, want: Option<(i64, i64, i64, bool)>) {
        let found = points().at(at(moment));
        let told = |it: Restorable| {
            (it.at.as_second() - 1_000_000, it.revision, it.revision_max, it.continuous)
        };
        assert_eq!(found.map(told), want, "at {moment}");
    }

    #[test]
    fn time_resolves_to_point_at_or_before() {
        check(-1, None);
        check(0, Some((0, 10, 10, false)));
        check(99, Some((0, 10, 10, false)));
        check(199, Some((100, 20, 20, false)));
        // Every second within the change log is restorable.
        check(250, Some((250, 30, 60, true)));
        check(320, Some((320, 60, 70, true)));
        // A time in the gap resolves to the last restore point before it.
        check(400, Some((350, 70, 70, false)));
        check(550, Some((550, 90, 120, true)));
        check(9999, Some((600, 120, 120, false)));
        assert_eq!(points().newest().unwrap().revision, 120);
        assert_eq!(ArchivePoints::default().newest(), None);
    }

    /// A listing can be minutes old, so newer changes are added from the capture status.
    #[test]
    fn capture_status_extends_listing() {
        let newest = |points: ArchivePoints| points.newest().map(|it| (it.at, it.revision));
        assert_eq!(newest(points().extended_to(130, at(700))), Some((at(700), 130)));
        assert_eq!(newest(points().extended_to(110, at(700))), Some((at(600), 120)));
        let only = |revision| ArchivePoints {
            bases: Arc::new(vec![base(5, revision)]),
            ..ArchivePoints::default()
        };
        // With no writes since the base backup, it is still the cluster's current state.
        assert_eq!(newest(only(9).extended_to(9, at(700))), Some((at(700), 9)));
        assert_eq!(newest(only(9).extended_to(8, at(700))), Some((at(5), 9)));
        assert_eq!(newest(ArchivePoints::default().extended_to(8, at(700))), None);
    }

    /// The number of drawn shapes is bounded by the number of columns, however many base backups
    /// exist.
    #[test]
    fn bases_are_drawn_in_columns() {
        assert_eq!(points().columns(at(0), at(500), 5), [(0, 4)]);
        assert_eq!(
            points().columns(at(0), at(500), 50),
            [(0, 0), (10, 10), (20, 20), (30, 30), (49, 49)]
        );
        let many = ArchivePoints {
            bases: Arc::new((0..43_200).map(|minute| base(minute * 60, minute)).collect()),
            ..ArchivePoints::default()
        };
        assert_eq!(many.columns(at(0), at(43_200 * 60), 600).len(), 1);
        assert_eq!(many.bases_within(at(0), at(3600)).len(), 61);
        assert_eq!(column(at(5), at(5), at(5), 3), None);
    }
}
