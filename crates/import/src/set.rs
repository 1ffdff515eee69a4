//! A backup of etcdbrctl: a full snapshot, and objects with the changes since.
//!
//! ```text
//! <Full|Incr>-<first revision>-<last revision>-<seconds since 1970>[.gz|.zlib|.Z][.final]
//! ```
//!
//! They lie below `v2/`, or in older buckets in a folder for each full snapshot (gardener etcd-backup-restore
//! `pkg/snapstore/snapshot.go`). A snapshot may hold more than its name says: it was asked for before it was streamed.

use crate::packing::Packing;
use rekindle_etcd::Revision;

/// What an object holds.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Kind {
    /// A snapshot.
    Full,
    /// The changes between two revisions.
    Delta,
}

/// What the name of such an object says.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SetName {
    /// The whole name.
    pub name: String,
    /// What it holds.
    pub kind: Kind,
    /// The first revision that it adds; 0 of a snapshot.
    pub first: Revision,
    /// The last one.
    pub last: Revision,
    /// When it was made, in seconds since 1970.
    pub made: i64,
    /// How its bytes are packed.
    pub packing: Packing,
}

impl SetName {
    /// Reads a name, with or without folders before it.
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

/// What brings a cluster back to a revision: a snapshot, and the changes behind it without a gap.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Set {
    /// The snapshot.
    pub full: SetName,
    /// The changes, in their order. They may overlap, and begin within the snapshot.
    pub deltas: Vec<SetName>,
    /// Objects that lead nowhere, because one before them is missing.
    pub unreachable: Vec<SetName>,
}

/// Why objects bring nothing back.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum SetFault {
    /// None of them is a snapshot.
    #[error("found delta snapshots, but no full snapshot to apply them to")]
    NoFull,
    /// None of them is a snapshot from before that revision.
    #[error(
        "no full snapshot exists at or before revision {wanted}: the oldest is at revision \
             {first}"
    )]
    TooEarly {
        /// The revision that is wanted.
        wanted: Revision,
        /// That of the first snapshot.
        first: Revision,
    },
    /// What leads there is not whole.
    #[error(
        "cannot restore revision {to}: the delta snapshot that contains revision {missing} is \
             missing"
    )]
    Gap {
        /// The first revision that no object has.
        missing: Revision,
        /// The revision that is wanted.
        to: Revision,
    },
}

impl Set {
    /// Chooses what leads to a revision, or as far as anything leads.
    ///
    /// # Errors
    /// [`SetFault`].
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

    /// All that there is, in as few pieces as gaps allow, the oldest first. Snapshots to which changes lead anyway are in
    /// none of them.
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

    /// What goes on from a snapshot, up to a revision.
    fn behind(full: &SetName, objects: &[SetName], before: Revision) -> Self {
        let mut later: Vec<_> = objects
            .iter()
            .filter(|it| it.kind == Kind::Delta && it.last > full.last && it.first <= before)
            .collect();
        // Of two that go on from the same place, the one that goes further is taken.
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

    /// The last revision that the names speak of.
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

    /// What is chosen of these objects: a letter, and first and last revision.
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
        // Doubled, overlapping, and within others.
        check_choice("F0-10 I11-20 I11-20 I11-25 I15-18 I20-30", 0, "10 11-25 20-30");
        // One is missing: what leads on from there is named.
        check_choice("F0-10 I11-20 I31-40 I41-50", 0, "10 11-20 lost 31-40 lost 41-50");
        check_choice("F0-10 I11-20 I31-40", 35, "gap at 21");
        check_choice("F0-10 I11-20", 21, "gap at 21");
        check_choice("I11-20", 0, "no full");
        check_choice("F0-20 F0-10", 9, "only from 10");
    }
}
