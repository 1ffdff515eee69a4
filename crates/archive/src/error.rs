//! The error type of archive operations.

use crate::format::{FormatError, Generation};
use crate::store::{StoreError, StoreErrorKind};
use rekindle_etcd::{RecordKey, Revision};
use std::fmt;

/// The failure of an archive operation.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// A storage request failed.
    #[error(transparent)]
    Store(#[from] StoreError),
    /// An object is corrupt, or is not in a supported format.
    #[error("cannot read {object}: {fault}")]
    Corrupt {
        /// The object's full path or URL.
        object: String,
        /// The defect that was found.
        fault: FormatError,
    },
    /// The location has no `archive.json`.
    #[error("no archive found at {place}")]
    NoArchive {
        /// The archive's location.
        place: String,
    },
    /// An archive cannot be created because the location already holds one.
    #[error("an archive already exists at {place}")]
    ArchiveExists {
        /// The archive's location.
        place: String,
    },
    /// An archive cannot be created because the location holds other data.
    #[error("cannot create an archive at {place}: the location is not empty")]
    NotEmpty {
        /// The archive's location.
        place: String,
    },
    /// A file has a format version from a later release.
    #[error(
        "unsupported format version {got} in {object}: this version of rekindle supports format \
         versions up to {newest}"
    )]
    UnsupportedVersion {
        /// The file's full path or URL.
        object: String,
        /// The file's format version.
        got: u16,
        /// The newest format version that this release supports.
        newest: u16,
    },
    /// A file requires a feature from a later release.
    #[error(
        "unsupported archive feature \"{what}\": {object} requires a newer version of rekindle"
    )]
    UnsupportedFeature {
        /// The file's full path or URL.
        object: String,
        /// The name of the unsupported feature.
        what: String,
    },
    /// A JSON file of the archive is invalid.
    #[error("invalid file {object}: {fault}")]
    Json {
        /// The object's full path or URL.
        object: String,
        /// The defect that was found.
        fault: String,
    },
    /// An object's contents belong to another archive, timeline or object name.
    #[error("misplaced object {object}: its contents belong to {got}, not to {want}")]
    Misplaced {
        /// The object's full path or URL.
        object: String,
        /// The archive, timeline or name that the contents belong to.
        got: String,
        /// The expected archive, timeline or name.
        want: String,
    },
    /// The secret key that decrypts an object is unavailable.
    #[error(
        "cannot decrypt a backup file: {why}. File: {object} (encryption key generation {generation})"
    )]
    KeyUnavailable {
        /// The object's full path or URL.
        object: String,
        /// The key generation that the object is encrypted to.
        generation: Generation,
        /// The reason why the secret key is unavailable.
        why: KeyUnavailableReason,
    },
    /// None of the given private keys decrypts any of the archive's key files.
    #[error(
        "cannot decrypt archive {place}: none of the private keys (--identity) belongs to this \
         archive"
    )]
    WrongIdentity {
        /// The archive's location.
        place: String,
    },
    /// The archive is encrypted, but the key file with its secret key is missing.
    #[error("an encryption key file is missing from the keys/ directory of archive {place}")]
    KeyFileMissing {
        /// The archive's location.
        place: String,
    },
    /// The archive's keys were rotated after the writer opened it.
    #[error(
        "the keys of archive {place} have changed since it was opened. Writing stopped, \
             because a removed recipient could still decrypt data written with the old keys"
    )]
    KeysChanged {
        /// The archive's location.
        place: String,
    },
    /// A key file is corrupt or does not match its name.
    #[error("invalid key file {object}: {fault}")]
    InvalidKeyFile {
        /// The object's full path or URL.
        object: String,
        /// The defect that was found.
        fault: String,
    },
    /// The archive's public key does not match the secret key in its key file.
    #[error(
        "key mismatch: the archive's public key for generation {generation} does not match \
             the secret key in {object}; an attacker may have replaced the public key"
    )]
    KeyMismatch {
        /// The key file's full path or URL.
        object: String,
        /// The affected key generation.
        generation: Generation,
    },
    /// A generation's public keys are not endorsed by the previous generation.
    #[error(
        "untrusted keys in {object}: the new keys are not signed by the archive's previous \
             key; an attacker may have added them"
    )]
    Unendorsed {
        /// The full path or URL of the public key file.
        object: String,
    },
    /// An encrypted archive contains an unencrypted object.
    #[error("unencrypted object in an encrypted archive: {object} does not belong to this archive")]
    NotEncrypted {
        /// The object's full path or URL.
        object: String,
    },
    /// An archive that requires signatures contains an unsigned object.
    #[error(
        "unsigned object in an archive that requires signatures: {object} does not belong to this \
         archive"
    )]
    Unsigned {
        /// The object's full path or URL.
        object: String,
    },
    /// An object's signature does not match any of the archive's signers.
    #[error(
        "invalid signature on {object}: the file was not signed with a key that this archive trusts"
    )]
    WrongSignature {
        /// The object's full path or URL.
        object: String,
    },
    /// The archive requires signatures, but no signing key was given.
    #[error(
        "signing key required: archive {place} accepts only signed objects, and no signing key \
         was given"
    )]
    NoSigningKey {
        /// The archive's location.
        place: String,
    },
    /// The given signing key is not one of the archive's signers.
    #[error("untrusted signing key: {signer} is not a signer of archive {place}")]
    UntrustedSigningKey {
        /// The archive's location.
        place: String,
        /// The public half of the signing key.
        signer: String,
    },
    /// Encryption was requested without any recipient.
    #[error("no recipients given: an encrypted archive requires at least one public key")]
    NoRecipients,
    /// Host files can be saved only to an encrypted archive.
    #[error(
        "cannot save host files to {place}: the archive is not encrypted, and host files contain \
         private keys"
    )]
    FilesNeedEncryption {
        /// The archive's location.
        place: String,
    },
    /// The host files exceed the size limit.
    #[error("the host files exceed the size limit of {max} bytes")]
    FilesTooLarge {
        /// The size limit for host files in bytes.
        max: usize,
    },
    /// A host name cannot be used in an object name.
    #[error("invalid host name \"{host}\"")]
    InvalidHost {
        /// The invalid host name.
        host: String,
    },
    /// A requested key change is invalid or could not be applied.
    #[error(transparent)]
    Rekey(#[from] RekeyError),
    /// Encryption failed.
    #[error("cannot encrypt {what}: {cause}")]
    Encryption {
        /// A description of the data that was being encrypted.
        what: &'static str,
        /// The error message from age.
        cause: String,
    },
    /// The snapshot is not a valid etcd database.
    #[error(transparent)]
    InvalidSnapshot(#[from] rekindle_etcd::Error),
    /// A base backup's frame, the bbolt file that holds every bucket except the records, cannot be
    /// written.
    #[error("cannot write etcd's metadata buckets (members, leases, users): {0}")]
    Frame(#[from] rekindle_bolt::BulkError),
    /// The buckets other than `key` exceed the size limit of a base backup's frame (its small bbolt
    /// file).
    #[error(
        "invalid snapshot: etcd's metadata buckets (members, leases, users) exceed the limit of \
         {max} bytes"
    )]
    FrameTooLarge {
        /// The size limit for the metadata buckets in bytes.
        max: usize,
    },
    /// A record cannot be stored in a block.
    #[error("cannot store key version {record}: {fault}")]
    Record {
        /// The record's position, or a description of where it is.
        record: String,
        /// The reason why the record was rejected.
        fault: FormatError,
    },
    /// The operating system did not provide a resource, such as random bytes or a thread.
    #[error("{what}: {cause}")]
    Os {
        /// The operation that failed.
        what: &'static str,
        /// The operating system's error message.
        cause: String,
    },
    /// A worker thread panicked, or an internal invariant was violated.
    #[error("internal error: a worker thread panicked; this is a bug in rekindle")]
    Panicked,
    /// An object that a base backup depends on is missing.
    #[error("missing object {object}: a base backup cannot be restored without this file")]
    Missing {
        /// The full path or URL of the missing object.
        object: String,
    },
    /// A range of the change log that a restore depends on is missing.
    #[error(
        "cannot restore a base backup: part of its data is stored in the change log, where \
         revision {missing} is missing. Backup file: {base}"
    )]
    LogMissing {
        /// The name of the affected base backup.
        base: String,
        /// The first missing revision.
        missing: Revision,
    },
    /// An erasure replaced a base backup with a rewritten one.
    #[error("base backup {base} was replaced by {by} when keys were erased from the archive")]
    Replaced {
        /// The name of the original base backup.
        base: String,
        /// The name of the replacement base backup.
        by: String,
    },
    /// Two objects of one timeline have different records for the same revision.
    #[error("conflicting histories in one timeline: {} and {} differ at revision {revision}", objects[0], objects[1])]
    Forked {
        /// The names of the two objects.
        objects: [String; 2],
        /// The first revision at which the two objects differ.
        revision: Revision,
    },
    /// A range of the change log does not match the digest in a base backup.
    #[error(
        "change log mismatch: base backup {base} depends on {}, but the archive now has \
         different data there",
        rekindle_os::text::revision_range(.first, .last)
    )]
    LogMismatch {
        /// The name of the affected base backup.
        base: String,
        /// The first revision of the range.
        first: Revision,
        /// The last revision of the range.
        last: Revision,
    },
    /// The snapshot contradicts the cluster's last base backup.
    #[error(
        "the snapshot and the last base backup have different data for the same revisions: {0}"
    )]
    Contradiction(Contradiction),
    /// The snapshot is older than the newest base backup, and there is no evidence that the cluster
    /// was rolled back.
    #[error(
        "the snapshot is older than the newest base backup. Either the cluster was rolled back, \
         or this member is lagging. Rekindle cannot determine which, because the cluster did not \
         answer a linearizable read, which needs a quorum"
    )]
    Lagging,
    /// Writing the base backup took so long that the objects it reuses may have been pruned.
    #[error("the base backup exceeded the time limit of 12 hours")]
    TimeLimitExceeded,
    /// While a base backup or merged segment was being written, data that it depends on was pruned
    /// or erased.
    #[error(
        "cannot complete the backup: {object} was pruned or erased while the backup was being \
         written"
    )]
    Vanished {
        /// The name of the pruned or erased object.
        object: String,
    },
    /// This host's clock is too far ahead of the store's to determine the age of objects.
    #[error("clock skew: this host's clock is {} minutes ahead of the storage clock at {place}, \
             so nothing was deleted", ahead / 60_000)]
    ClockAhead {
        /// The archive's location.
        place: String,
        /// The time by which this host's clock is ahead of the store's, in milliseconds.
        ahead: i64,
    },
    /// Another writer has claimed the change log.
    #[error("another writer is active: the change log of {place} is now written by {host}")]
    WriterSuperseded {
        /// The archive's location.
        place: String,
        /// The host name of the writer that holds the newer claim.
        host: String,
    },
    /// Another writer is active on the change log of a single-writer archive.
    #[error(
        "another writer is active: {host} writes to {place}. The archive was created with \
         --single-writer, so a second host cannot wait to take over"
    )]
    SecondWriter {
        /// The archive's location.
        place: String,
        /// The host name of the active writer.
        host: String,
    },
    /// This writer's claim on the change log no longer exists.
    #[error(
        "missing writer claim {object}: this file records which host writes the change log. \
             The file was deleted, or the location now points to different storage"
    )]
    ClaimMissing {
        /// The full path or URL of the missing object.
        object: String,
    },
    /// Captured changes cannot be read from this host's journal or from the archive.
    #[error("cannot read the captured changes at {path}: {cause}")]
    Journal {
        /// The file, object or revision that cannot be read.
        path: String,
        /// The underlying error message.
        cause: String,
    },
    /// A file in the spool cannot be read or written.
    #[error("{path}: {cause}")]
    Spool {
        /// The file's path.
        path: String,
        /// The operating system's error message.
        cause: String,
    },
    /// The caller asked the operation to stop.
    #[error("interrupted")]
    Interrupted,
}

impl Error {
    /// The full path or URL of the object that the error is about, if any.
    pub fn object(&self) -> Option<&str> {
        match self {
            Self::Store(StoreError { object, .. })
            | Self::Corrupt { object, .. }
            | Self::UnsupportedVersion { object, .. }
            | Self::UnsupportedFeature { object, .. }
            | Self::Json { object, .. }
            | Self::NotEncrypted { object }
            | Self::Unsigned { object }
            | Self::WrongSignature { object }
            | Self::Unendorsed { object }
            | Self::Missing { object }
            | Self::KeyUnavailable { object, .. }
            | Self::Misplaced { object, .. } => Some(object),
            _ => None,
        }
    }

    /// Whether an object is missing or corrupt, or its encryption key is lost, so that another
    /// object with the same data may be used instead. False for unreachable storage and for formats
    /// of later releases.
    pub(crate) fn is_corrupt_or_missing(&self) -> bool {
        match self {
            Self::Corrupt { fault: error, .. } => !error.is_too_new(),
            Self::Store(error) => {
                matches!(error.kind, StoreErrorKind::NotFound | StoreErrorKind::TooLarge)
            }
            Self::KeyUnavailable { why, .. } => why.is_lost(),
            Self::Missing { .. }
            | Self::Misplaced { .. }
            | Self::NotEncrypted { .. }
            | Self::Unsigned { .. }
            | Self::WrongSignature { .. } => true,
            _ => false,
        }
    }

    /// Whether the object is in cold storage. Like a corrupt one, it cannot serve as evidence, and must
    /// not block a restore point that does not need it.
    pub fn is_cold(&self) -> bool {
        matches!(self, Self::Store(error) if error.is_cold())
    }

    /// Converts a failure to read an object that a base backup depends on.
    pub(crate) fn from_read_error(error: StoreError) -> Self {
        match error.kind {
            StoreErrorKind::NotFound => Self::Missing { object: error.object },
            _ => error.into(),
        }
    }

    pub(crate) fn corrupt(object: &str, error: FormatError) -> Self {
        Self::Corrupt { object: object.to_owned(), fault: error }
    }
}

/// Evidence that a snapshot does not continue an older base backup.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Contradiction {
    /// The first record found to be inconsistent.
    pub record: RecordKey,
    /// The kind of inconsistency.
    pub kind: ContradictionKind,
}

/// The way in which a record contradicts an older base backup.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ContradictionKind {
    /// The record is in the older base backup but not in the snapshot.
    Missing,
    /// The record is in the snapshot but not in the older base backup.
    Added,
    /// The record is in both the snapshot and the older base backup, with different contents.
    Changed,
    /// Records are missing between this record and the previous one in the snapshot.
    Gap,
}

impl fmt::Display for Contradiction {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let what = match self.kind {
            ContradictionKind::Missing => {
                "is in the archive but missing from the snapshot, although compaction cannot have \
                 removed it"
            }
            ContradictionKind::Added => "is in the snapshot but not in the archive",
            ContradictionKind::Changed => "differs between the snapshot and the archive",
            ContradictionKind::Gap => "does not directly follow the previous write in the snapshot",
        };
        let RecordKey { revision, sub, tombstone } = self.record;
        let change = if tombstone { "deletion" } else { "write" };
        write!(f, "the {change} at revision {revision} (sub-revision {sub}) {what}")
    }
}

impl Contradiction {
    /// The last revision before the contradicting record.
    pub(crate) fn last_agreed(&self) -> Revision {
        Revision::new(self.record.revision.get() - 1).unwrap_or_default()
    }
}

/// The reason why the private key of a generation is unavailable.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum KeyUnavailableReason {
    /// No identity was given.
    NoIdentity,
    /// The generation's key is encrypted to other recipients than the given identities.
    OtherRecipients {
        /// The generations that the given identities do decrypt.
        open: Vec<Generation>,
    },
    /// The archive has no such generation.
    UnknownGeneration,
    /// All key files of the generation are missing.
    Missing,
    /// The generation's key file is corrupt.
    Corrupt {
        /// The error from reading the key file.
        fault: String,
    },
}

impl KeyUnavailableReason {
    /// Whether the key is lost, as opposed to being accessible only with a different identity.
    pub(crate) fn is_lost(&self) -> bool {
        matches!(self, Self::Missing | Self::Corrupt { .. })
    }
}

impl fmt::Display for KeyUnavailableReason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::NoIdentity => f.write_str("no private key (--identity) was given"),
            Self::OtherRecipients { open } => {
                let open: Vec<_> = open.iter().map(ToString::to_string).collect();
                write!(
                    f,
                    "it needs another private key (--identity), because `rekindle archive rekey` \
                     has changed the encryption keys. Your private keys work only for generation \
                     {}",
                    open.join(" or ")
                )
            }
            Self::UnknownGeneration => {
                f.write_str("the archive has no encryption key with this generation number")
            }
            Self::Missing => f.write_str(
                "the file with this encryption key is missing from the archive's keys/ \
                 directory",
            ),
            Self::Corrupt { fault: error } => {
                write!(f, "the key file of this generation is unusable: {error}")
            }
        }
    }
}

/// The reason why a key change is rejected.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum RekeyError {
    /// The request neither adds nor removes a key.
    #[error("nothing to change: specify a key to add or remove")]
    NoChange,
    /// A key to be added is already a recipient or signer.
    #[error("cannot add key {who}: the key is already a recipient or signer of the archive")]
    AlreadyPresent {
        /// The public key that was to be added.
        who: String,
    },
    /// A key to be removed is not a current recipient or signer.
    #[error("cannot remove key {who}: the key is not a current recipient or signer of the archive")]
    NotPresent {
        /// The public key that was to be removed.
        who: String,
    },
    /// The request would remove every recipient.
    #[error("cannot remove the last recipient: no private key could decrypt new backups")]
    LastRecipient,
    /// The archive is not encrypted, so it has no keys to change.
    #[error("cannot change the archive's keys: the archive is not encrypted")]
    Unencrypted,
    /// The archive's keys changed after the plan was computed.
    #[error("another process changed the archive's keys while this command was running")]
    ConcurrentChange,
}
