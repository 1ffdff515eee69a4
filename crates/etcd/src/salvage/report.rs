//! What a salvage recovered, and what it could not.

use crate::ids::RaftIndex;
use crate::revision::Revision;
use std::collections::BTreeMap;

/// Maximum number of keys that a report lists by name, for each kind of [`Doubt`].
pub const LISTED_KEYS_MAX: usize = 100_000;

/// The result of a salvage.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Report {
    /// The newest revision of the output.
    pub revision: Revision,
    /// The compact revision of the output.
    pub compact_revision: Option<Revision>,
    /// Number of keys that exist at [`Self::revision`].
    pub keys: u64,
    /// Number of key versions in the output.
    pub records: u64,
    /// What is wrong with the file's structure.
    pub corruption: Corruption,
    /// Whether the source was a database without data.
    pub is_source_empty: bool,
    /// The ranges that the tree did not have, and that were found elsewhere. Ascending.
    pub filled: Vec<(Revisions, Origin)>,
    /// The ranges in which changes are or may be missing. Ascending. At or below the compact
    /// revision, the keys that were last written in such a range are absent from the output.
    pub missing: Vec<Revisions>,
    /// Whether changes after [`Self::revision`] may have been lost.
    pub is_end_uncertain: bool,
    /// The keys that may differ from the original, up to [`LISTED_KEYS_MAX`] for each doubt.
    pub uncertain_keys: Vec<UncertainKey>,
    /// Number of uncertain keys, listed or not.
    pub uncertain_counts: BTreeMap<Doubt, u64>,
    /// Number of the keys with [`Doubt::ChangedInWal`] that the output lacks.
    pub missing_keys: u64,
    /// Number of values that were replaced with the differing copy of a verified fill source or of
    /// the WAL.
    pub replaced_values: u64,
    /// Number of values that are stored in overflow pages, and that no checksum or second
    /// copy confirms. Corruption inside them cannot be detected.
    pub unchecked_values: u64,
    /// Whether the source has a wrong SHA-256, and some key versions are confirmed by no verified
    /// fill source.
    pub has_unexplained_checksum: bool,
    /// The buckets other than `key` that were not read intact from the current tree.
    pub buckets: Vec<BucketReport>,
    /// The state of authentication.
    pub auth: AuthOutcome,
    /// Whether authentication is off in the output, although it was on in the source, or the source
    /// has traces of users and may have had it on.
    pub may_open_access: bool,
    /// Number of leases that keys are attached to, and that were granted again for
    /// [`crate::restore::UNKNOWN_LEASE_S`] because their TTL is unknown.
    pub unknown_leases: u64,
    /// What the WAL contributed, if there is one.
    pub wal: Option<WalReport>,
}

impl Report {
    /// Whether anything is lost or uncertain.
    pub fn has_loss(&self) -> bool {
        !self.missing.is_empty()
            || self.is_end_uncertain
            || !self.uncertain_counts.is_empty()
            || self.has_unexplained_checksum
            || self.buckets.iter().any(|bucket| bucket.is_loss)
            || !matches!(self.auth, AuthOutcome::Off | AuthOutcome::On)
            || self.unknown_leases > 0
            || self.wal.as_ref().is_some_and(|wal| wal.not_applied > 0)
    }
}

/// What is wrong with a file's structure.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Corruption {
    /// Number of invalid meta pages, of two.
    pub meta_pages: usize,
    /// Whether the root page that the newest valid meta page names is invalid or outdated.
    pub is_root_lost: bool,
    /// Number of places at which the `key` tree refers to an invalid or outdated page.
    pub tree_pages: u64,
    /// Number of pages by which the file is shorter than its meta page says.
    pub truncated_pages: u64,
}

/// An inclusive range of revisions.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Revisions {
    /// The first revision.
    pub first: Revision,
    /// The last revision.
    pub last: Revision,
}

/// Where data was found. Data that is in several places is reported under the lowest origin.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Origin {
    /// In the newest tree of the source.
    Tree,
    /// In the tree of an earlier transaction of the source.
    OlderTree,
    /// In the fill source with this index.
    Fill(usize),
    /// In pages of the source that no tree reaches.
    UnreachablePages,
    /// In the member's WAL.
    Wal,
}

/// Why a key may differ from the original. Ordered by how much attention it needs.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Doubt {
    /// A version of the key has a zeroed page, or differs from another copy or from the WAL.
    CorruptValue,
    /// The key was found only in a freed page or an older source, at or below the compact revision.
    /// It may have been deleted or updated since.
    MaybeDeleted,
    /// A WAL entry that was not applied may have changed or created the key.
    ChangedInWal,
    /// A missing range follows the key's last version, and may have changed the key.
    MaybeOutdated,
}

/// A key that may differ from the original.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct UncertainKey {
    /// The key.
    pub key: Vec<u8>,
    /// The mod revision of the version in question; `None` if the output does not have the key.
    pub revision: Option<Revision>,
    /// The reason.
    pub doubt: Doubt,
}

/// A bucket other than `key` that was not read intact from the current tree, or that is older than
/// the recovered keys.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BucketReport {
    /// The bucket's name.
    pub name: String,
    /// Where its content was found; `None` if it is empty in the output.
    pub origin: Option<Origin>,
    /// Whether the content may be incomplete or outdated in a way that a restore does not repair.
    pub is_loss: bool,
}

/// Authentication in the source and in the output.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum AuthOutcome {
    /// Authentication was off, and is off.
    #[default]
    Off,
    /// Authentication was on, and is on with the same users and roles.
    On,
    /// Authentication is on, but users or roles may be missing or outdated.
    OnIncomplete,
    /// Authentication was on, and is off because the root user is lost.
    TurnedOff,
    /// Authentication is off, and its state in the source is unknown.
    Unknown,
}

/// What the WAL contributed.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct WalReport {
    /// Number of entries that were applied.
    pub applied: u64,
    /// Number of entries that may have changed data, and that the output lacks.
    pub not_applied: u64,
    /// The first of those entries, and a short noun phrase for it, such as "a conditional
    /// transaction".
    pub first_not_applied: Option<(RaftIndex, &'static str)>,
}

impl WalReport {
    /// Counts an entry as not applied.
    pub(super) fn count(&mut self, index: u64, name: &'static str) {
        self.not_applied += 1;
        if self.first_not_applied.is_none_or(|(first, _)| index < first.0) {
            self.first_not_applied = Some((RaftIndex(index), name));
        }
    }
}
