//! An etcdbrctl backup: a full snapshot and the delta snapshots after it.
//!
//! ```text
//! <Full|Incr>-<first revision>-<last revision>-<seconds since 1970>[.gz|.zlib|.Z][.final]
//! ```
//!
//! The objects are stored under `v2/`, or in older buckets in one directory per full snapshot (see
//! `pkg/snapstore/snapshot.go` in Gardener's etcd-backup-restore). A full snapshot may contain
//! later revisions than its name says, because the revision is read before the snapshot is taken.

use crate::packing::Packing;
use rekindle_etcd::Revision;

/// The type of an etcdbrctl object.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Kind {
    /// A full snapshot.
    Full,
    /// A delta snapshot: the changes between two revisions.
    Delta,
}

/// The parsed name of an etcdbrctl object.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SetName {
    /// The full object name, including directories.
    pub name: String,
    /// Whether the object is a full or a delta snapshot.
    pub kind: Kind,
    /// First revision of a delta snapshot. 0 for a full snapshot.
    pub first: Revision,
    /// Last revision according to the name.
    pub last: Revision,
    /// Creation time in seconds since 1970.
    pub made: i64,
    /// Compression of the object.
    pub packing: Packing,
}

impl SetName {
    /// Parses an object name, with or without leading directories.
    #[must_use]
    pub fn parse(name: &str) -> Option<Self> {
        let own = name.rsplit('/').next()?;
        let own = own.strip_suffix(".final").unwrap_or(own);
        let (stem, packing) = Packing::of_name(own)?;
        let mut parts = stem.split('-');
        let kind = match parts.next()? {
            "Full" => Kind::Full,
            "Incr" => Kind::Delta,
            _ => return None,
        };
        let mut number = || {
            let text = parts.next().filter(|text| text.bytes().all(|b| b.is_ascii_digit()))?;
            text.parse::<i64>().ok()
        };
        let (first, last) = (Revision::new(number()?)?, Revision::new(number()?)?);
        let made = number()?;
        let is_whole = parts.next().is_none() && first <= last;
        is_whole.then(|| Self { name: name.to_owned(), kind, first, last, made, packing })
    }
}

/// A restorable chain: a full snapshot and the delta snapshots that follow it without a gap.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Set {
    /// The full snapshot that the chain starts with.
    pub full: SetName,
    /// The delta snapshots in order. They may overlap each other and the full snapshot.
    pub deltas: Vec<SetName>,
    /// Delta snapshots that cannot be applied, because an earlier one is missing.
    pub unreachable: Vec<SetName>,
}

/// The reason why no restorable chain exists.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum SetFault {
    /// There is no full snapshot.
    #[error("found delta snapshots, but no full snapshot to apply them to")]
    NoFull,
    /// Every full snapshot is newer than the requested revision.
    #[error(
        "no full snapshot exists at or before revision {wanted}: the oldest is at revision \
             {first}"
    )]
    TooEarly {
        /// The requested revision.
        wanted: Revision,
        /// Revision of the oldest full snapshot.
        first: Revision,
    },
    /// The delta snapshots have a gap before the requested revision.
    #[error(
        "cannot restore revision {to}: the delta snapshot that contains revision {missing} is \
             missing"
    )]
    Gap {
        /// The first revision that no object contains.
        missing: Revision,
        /// The requested revision.
        to: Revision,
    },
}

impl Set {
    /// Selects the chain that reaches revision `to`, or the newest chain if `to` is `None`.
    ///
    /// # Errors
    /// Returns a [`SetFault`] if no chain reaches the revision.
    pub fn choose(objects: &[SetName], to: Option<Revision>) -> Result<Self, SetFault> {
        let before = to.unwrap_or(Revision::MAX);
        let fulls = || objects.iter().filter(|it| it.kind == Kind::Full);
        let first = fulls().map(|it| it.last).min().ok_or(SetFault::NoFull)?;
        let full = fulls().filter(|it| it.last <= before).max_by_key(|it| (it.last, it.made));
        let full = full.ok_or(SetFault::TooEarly { wanted: before, first })?;
        let set = Self::behind(full, objects, before);
        match to {
            Some(to) if to > set.last() => {
                let missing = set.last().later(1).unwrap_or(to);
                Err(SetFault::Gap { missing, to })
            }
            _ => Ok(set),
        }
    }

    /// Covers all objects with as few chains as the gaps allow, oldest first. A full snapshot that
    /// an earlier chain already reaches is omitted.
    #[must_use]
    pub fn all(objects: &[SetName]) -> Vec<Self> {
        let mut fulls: Vec<_> = objects.iter().filter(|it| it.kind == Kind::Full).collect();
        fulls.sort_by_key(|it| (it.last, it.made));
        let mut sets: Vec<Self> = Vec::new();
        for full in fulls {
            if sets.last().is_none_or(|set| full.last > set.last()) {
                sets.push(Self::behind(full, objects, Revision::MAX));
            }
        }
        sets
    }

    /// Builds the chain from `full` up to revision `before`.
    fn behind(full: &SetName, objects: &[SetName], before: Revision) -> Self {
        let mut later: Vec<_> = objects
            .iter()
            .filter(|it| it.kind == Kind::Delta && it.last > full.last && it.first <= before)
            .collect();
        // Of two deltas with the same first revision, prefer the longer.
        later.sort_by_key(|it| (it.first, std::cmp::Reverse(it.last), it.made));
        let (mut deltas, mut unreachable, mut reached) = (Vec::new(), Vec::new(), full.last);
        for delta in later {
            let joins = reached.later(1).is_some_and(|next| delta.first <= next);
            match joins {
                true if delta.last <= reached => {}
                true => {
                    reached = delta.last;
                    deltas.push(delta.clone());
                }
                false => unreachable.push(delta.clone()),
            }
        }
        Self { full: full.clone(), deltas, unreachable }
    }

    /// Returns the chain's last revision according to the object names.
    #[must_use]
    pub fn last(&self) -> Revision {
        self.deltas.last().map_or(self.full.last, |delta| delta.last)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn revision(number: i64) -> Revision {
        Revision::new(number).unwrap()
    }

    #[test]
    fn names_as_etcdbrctl_makes_them() {
        let parse = |name: &str| {
            SetName::parse(name)
                .map(|it| (it.kind, it.first.get(), it.last.get(), it.made, it.packing))
        };
        assert_eq!(
            parse("v2/Full-00000000-00004711-1786000000.gz"),
            Some((Kind::Full, 0, 4711, 1_786_000_000, Packing::Gzip))
        );
        assert_eq!(
            parse("Backup-1786000000/Incr-00004712-100004800-1786000060"),
            Some((Kind::Delta, 4712, 100_004_800, 1_786_000_060, Packing::Plain))
        );
        assert_eq!(parse("Full-00000000-00000001-1.Z.final").map(|it| it.4), Some(Packing::Lzw));
        assert_eq!(parse("Full-00000000-00000001-1.zlib").map(|it| it.4), Some(Packing::Zlib));
        for other in [
            "",
            "Full",
            "Full-1-2",
            "Full-1-2-3-4",
            "Full-2-1-3",
            "Full-+1-2-3",
            "Half-1-2-3",
            "Full-1-2-3.xz",
            "Full-99999999999999999999-2-3",
        ] {
            assert_eq!(parse(other), None, "{other}");
        }
    }

    /// Checks the selected chain. Each object is a letter (`F` for full, `I` for delta) and a
    /// revision range.
    #[track_caller]
    fn check_choice(objects: &str, to: i64, want: &str) {
        let object = |text: &str| {
            let (kind, range) = text.split_at(1);
            let kind = if kind == "F" { "Full" } else { "Incr" };
            SetName::parse(&format!("{kind}-{range}-1")).unwrap()
        };
        let objects: Vec<_> = objects.split(' ').map(object).collect();
        let to = (to > 0).then(|| revision(to));
        let found = match Set::choose(&objects, to) {
            Ok(set) => {
                let deltas = set.deltas.iter().map(|it| format!(" {}-{}", it.first, it.last));
                let lost =
                    set.unreachable.iter().map(|it| format!(" lost {}-{}", it.first, it.last));
                format!("{}{}", set.full.last, deltas.chain(lost).collect::<String>())
            }
            Err(SetFault::NoFull) => "no full".to_owned(),
            Err(SetFault::TooEarly { first, .. }) => format!("only from {first}"),
            Err(SetFault::Gap { missing, .. }) => format!("gap at {missing}"),
        };
        assert_eq!(found, want);
    }

    #[test]
    fn all_is_taken_once() {
        let object = |name: &str| SetName::parse(name).unwrap();
        let objects = [
            "Full-0-10-1",
            "Incr-11-20-2",
            "Full-0-20-2",
            "Incr-21-30-3",
            "Incr-41-50-5",
            "Full-0-45-4",
        ];
        let sets = Set::all(&objects.map(object));
        let pieces: Vec<_> =
            sets.iter().map(|it| (it.full.last.get(), it.deltas.len(), it.last().get())).collect();
        assert_eq!(pieces, [(10, 2, 30), (45, 1, 50)]);
    }

    #[test]
    fn the_shortest_way_without_a_gap_is_taken() {
        check_choice("F0-10 I11-20 I21-30", 0, "10 11-20 21-30");
        check_choice("F0-10 I11-20 F0-20 I21-30", 0, "20 21-30");
        check_choice("F0-10 I11-20 F0-20 I21-30", 15, "10 11-20");
        // Duplicate, overlapping and nested deltas.
        check_choice("F0-10 I11-20 I11-20 I11-25 I15-18 I20-30", 0, "10 11-25 20-30");
        // A delta is missing, so the later ones are reported as unreachable.
        check_choice("F0-10 I11-20 I31-40 I41-50", 0, "10 11-20 lost 31-40 lost 41-50");
        check_choice("F0-10 I11-20 I31-40", 35, "gap at 21");
        check_choice("F0-10 I11-20", 21, "gap at 21");
        check_choice("I11-20", 0, "no full");
        check_choice("F0-20 F0-10", 9, "only from 10");
    }
}
