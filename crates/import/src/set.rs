//! An etcdbrctl backup: a full snapshot and the delta snapshots after it.
//!
//! ```text
//! <Full|Incr>-<first revision>-<last revision>-<seconds since 1970>[.gz|.zlib|.Z][.final]
//! ```
//!
//! The objects are stored under `v2/`, or in older buckets in one directory per full snapshot (see
//! `pkg/snapstore/snapshot.go` in Gardener's etcd-backup-restore). A full snapshot may contain
//! later revisions than its name says, because the revision is read before the snapshot is taken.

use crate::packing::Codec;
use rekindle_etcd::Revision;

/// The type of an etcdbrctl object.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum SnapshotKind {
    /// A full snapshot.
    Full,
    /// A delta snapshot: the changes between two revisions.
    Delta,
}

/// The parsed name of an etcdbrctl object.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SnapshotName {
    /// The full object name, including directories.
    pub name: String,
    /// Whether the object is a full or a delta snapshot.
    pub kind: SnapshotKind,
    /// First revision of a delta snapshot. 0 for a full snapshot.
    pub first: Revision,
    /// Last revision according to the name.
    pub last: Revision,
    /// Creation time in seconds since 1970.
    pub created_secs: i64,
    /// Compression of the object.
    pub codec: Codec,
}

impl SnapshotName {
    /// Parses an object name, with or without leading directories.
    pub fn parse(name: &str) -> Option<Self> {
        let file_name = name.rsplit('/').next()?;
        let file_name = file_name.strip_suffix(".final").unwrap_or(file_name);
        let (stem, packing) = Codec::split_extension(file_name)?;
        let mut parts = stem.split('-');
        let kind = match parts.next()? {
            "Full" => SnapshotKind::Full,
            "Incr" => SnapshotKind::Delta,
            _ => return None,
        };
        let mut number = || {
            let text = parts.next().filter(|text| text.bytes().all(|b| b.is_ascii_digit()))?;
            text.parse::<i64>().ok()
        };
        let (first, last) = (Revision::new(number()?)?, Revision::new(number()?)?);
        let made = number()?;
        let is_valid = parts.next().is_none() && first <= last;
        is_valid.then(|| Self {
            name: name.to_owned(),
            kind,
            first,
            last,
            created_secs: made,
            codec: packing,
        })
    }
}

/// A restorable chain: a full snapshot and the delta snapshots that follow it without a gap.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SnapshotChain {
    /// The full snapshot that the chain starts with.
    pub full: SnapshotName,
    /// The delta snapshots in order. They may overlap each other and the full snapshot.
    pub deltas: Vec<SnapshotName>,
    /// Delta snapshots that cannot be applied, because an earlier one is missing.
    pub unreachable: Vec<SnapshotName>,
}

/// The reason why no restorable chain exists.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum ChainError {
    /// There is no full snapshot.
    #[error("found delta snapshots, but no full snapshot to apply them to")]
    NoFullSnapshot,
    /// Every full snapshot is newer than the requested revision.
    #[error("cannot restore revision {wanted}. The oldest full snapshot is at revision {first}")]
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

impl SnapshotChain {
    /// Selects the chain that reaches revision `to`, or the newest chain if `to` is `None`.
    ///
    /// # Errors
    /// Returns a [`ChainError`] if no chain reaches the revision.
    pub fn choose(objects: &[SnapshotName], to: Option<Revision>) -> Result<Self, ChainError> {
        let before = to.unwrap_or(Revision::MAX);
        let fulls = || objects.iter().filter(|it| it.kind == SnapshotKind::Full);
        let first = fulls().map(|it| it.last).min().ok_or(ChainError::NoFullSnapshot)?;
        let full =
            fulls().filter(|it| it.last <= before).max_by_key(|it| (it.last, it.created_secs));
        let full = full.ok_or(ChainError::TooEarly { wanted: before, first })?;
        let set = Self::starting_at(full, objects, before);
        match to {
            Some(to) if to > set.last_revision() => {
                let missing = set.last_revision().later(1).unwrap_or(to);
                Err(ChainError::Gap { missing, to })
            }
            _ => Ok(set),
        }
    }

    /// Covers all objects with as few chains as the gaps allow, oldest first. A full snapshot that
    /// an earlier chain already reaches is omitted.
    pub fn all(objects: &[SnapshotName]) -> Vec<Self> {
        let mut fulls: Vec<_> = objects.iter().filter(|it| it.kind == SnapshotKind::Full).collect();
        fulls.sort_by_key(|it| (it.last, it.created_secs));
        let mut sets: Vec<Self> = Vec::new();
        for full in fulls {
            if sets.last().is_none_or(|set| full.last > set.last_revision()) {
                sets.push(Self::starting_at(full, objects, Revision::MAX));
            }
        }
        sets
    }

    /// Builds the chain from `full` up to revision `before`.
    fn starting_at(full: &SnapshotName, objects: &[SnapshotName], before: Revision) -> Self {
        let mut later: Vec<_> = objects
            .iter()
            .filter(|it| {
                it.kind == SnapshotKind::Delta && it.last > full.last && it.first <= before
            })
            .collect();
        // Of two deltas with the same first revision, prefer the longer.
        later.sort_by_key(|it| (it.first, std::cmp::Reverse(it.last), it.created_secs));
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
    pub fn last_revision(&self) -> Revision {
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
    fn parses_etcdbrctl_object_names() {
        let parse = |name: &str| {
            SnapshotName::parse(name)
                .map(|it| (it.kind, it.first.get(), it.last.get(), it.created_secs, it.codec))
        };
        assert_eq!(
            parse("v2/Full-00000000-00004711-1786000000.gz"),
            Some((SnapshotKind::Full, 0, 4711, 1_786_000_000, Codec::Gzip))
        );
        assert_eq!(
            parse("Backup-1786000000/Incr-00004712-100004800-1786000060"),
            Some((SnapshotKind::Delta, 4712, 100_004_800, 1_786_000_060, Codec::Plain))
        );
        assert_eq!(parse("Full-00000000-00000001-1.Z.final").map(|it| it.4), Some(Codec::Lzw));
        assert_eq!(parse("Full-00000000-00000001-1.zlib").map(|it| it.4), Some(Codec::Zlib));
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
            SnapshotName::parse(&format!("{kind}-{range}-1")).unwrap()
        };
        let objects: Vec<_> = objects.split(' ').map(object).collect();
        let to = (to > 0).then(|| revision(to));
        let found = match SnapshotChain::choose(&objects, to) {
            Ok(set) => {
                let deltas = set.deltas.iter().map(|it| format!(" {}-{}", it.first, it.last));
                let lost =
                    set.unreachable.iter().map(|it| format!(" lost {}-{}", it.first, it.last));
                format!("{}{}", set.full.last, deltas.chain(lost).collect::<String>())
            }
            Err(ChainError::NoFullSnapshot) => "no full".to_owned(),
            Err(ChainError::TooEarly { first, .. }) => format!("only from {first}"),
            Err(ChainError::Gap { missing, .. }) => format!("gap at {missing}"),
        };
        assert_eq!(found, want);
    }

    #[test]
    fn chains_cover_each_object_once() {
        let object = |name: &str| SnapshotName::parse(name).unwrap();
        let objects = [
            "Full-0-10-1",
            "Incr-11-20-2",
            "Full-0-20-2",
            "Incr-21-30-3",
            "Incr-41-50-5",
            "Full-0-45-4",
        ];
        let sets = SnapshotChain::all(&objects.map(object));
        let pieces: Vec<_> = sets
            .iter()
            .map(|it| (it.full.last.get(), it.deltas.len(), it.last_revision().get()))
            .collect();
        assert_eq!(pieces, [(10, 2, 30), (45, 1, 50)]);
    }

    #[test]
    fn chooses_shortest_chain_without_gap() {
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
