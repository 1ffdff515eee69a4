//! What can go wrong with an archive.

use crate::format::{FormatFault, Generation};
use crate::keys::{Closed, RekeyFault};
use crate::store::{StoreFault, StoreFaultKind};
use crate::write::Contradiction;
use rekindle_etcd::Revision;

/// Why an archive did not do what it was asked.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// The store failed.
    #[error(transparent)]
    Store(#[from] StoreFault),
    /// An object is damaged, or none of ours.
    #[error("cannot read {object}: {fault}")]
    Damaged {
        /// Where it lies.
        object: String,
        /// What is wrong with it.
        fault: FormatFault,
    },
    /// A place that should be an archive holds no `archive.json`.
    #[error("no archive found at {place}")]
    NoArchive {
        /// The place.
        place: String,
    },
    /// A place that should become an archive is one.
    #[error("an archive already exists at {place}")]
    IsArchive {
        /// The place.
        place: String,
    },
    /// A place that should become an archive holds something else.
    #[error("cannot create an archive at {place}: the location is not empty")]
    NotEmpty {
        /// The place.
        place: String,
    },
    /// The archive was written by a later version of this program.
    #[error(
        "unsupported format version {got} in {object}: this version of rekindle supports format \
         versions up to {newest}"
    )]
    TooNew {
        /// Where it says so.
        object: String,
        /// What it says.
        got: u16,
        /// What this program knows.
        newest: u16,
    },
    /// The archive needs something that only a later version of this program has.
    #[error(
        "unsupported archive feature \"{what}\": {object} requires a newer version of rekindle"
    )]
    Requires {
        /// Where it says so.
        object: String,
        /// What it needs.
        what: String,
    },
    /// A JSON file that is not what it should be.
    #[error("invalid file {object}: {fault}")]
    Json {
        /// Where it lies.
        object: String,
        /// What is wrong with it.
        fault: String,
    },
    /// An object says that it belongs to something else.
    #[error("misplaced object {object}: its contents belong to {got}, not to {want}")]
    Stranger {
        /// Where it lies.
        object: String,
        /// What it says.
        got: String,
        /// What it should say.
        want: String,
    },
    /// An object's key is not at hand.
    #[error("cannot decrypt {object} (key generation {generation}): {why}")]
    Closed {
        /// Where it lies.
        object: String,
        /// Whose secret would open it.
        generation: Generation,
        /// Why that is not at hand.
        why: Closed,
    },
    /// The identities that were given open none of the archive's keys.
    #[error(
        "cannot decrypt archive {place}: none of the private keys (--identity) matches its \
         recipients"
    )]
    WrongIdentity {
        /// The archive.
        place: String,
    },
    /// No sealed key is there.
    #[error(
        "missing encryption key: archive {place} is encrypted, but its key file is missing from \
         keys/"
    )]
    KeysGone {
        /// The archive.
        place: String,
    },
    /// Whoever writes knows older keys than the archive has.
    #[error(
        "the keys of archive {place} have changed: data written with the old keys could be \
             read by a removed recipient"
    )]
    KeysChanged {
        /// The archive.
        place: String,
    },
    /// A sealed key that was damaged, or is not what its place says.
    #[error("invalid key file {object}: {fault}")]
    KeyObject {
        /// Where it lies.
        object: String,
        /// What is wrong with it.
        fault: String,
    },
    /// The archive states another public key than the one whose secret its owners hold.
    #[error(
        "key mismatch: the archive's public key for generation {generation} does not match \
             the secret key in {object}; an attacker may have replaced the public key"
    )]
    SwappedKey {
        /// Where the secret lies.
        object: String,
        /// Of which generation.
        generation: Generation,
    },
    /// Public keys that nobody who held the secret of the generation before has endorsed.
    #[error(
        "untrusted keys in {object}: the new keys are not signed by the archive's previous \
             key; an attacker may have added them"
    )]
    Unendorsed {
        /// Where they stand.
        object: String,
    },
    /// An object is not sealed, though the archive is.
    #[error("unencrypted object in an encrypted archive: {object} does not belong to this archive")]
    NotSealed {
        /// Where it lies.
        object: String,
    },
    /// An object is not signed, though the archive demands it.
    #[error(
        "unsigned object in an archive that requires signatures: {object} does not belong to this \
         archive"
    )]
    Unsigned {
        /// Where it lies.
        object: String,
    },
    /// An object's signature is by none of those whom the archive trusts.
    #[error(
        "invalid signature on {object}: the object was not signed by any of the archive's signers"
    )]
    WrongSignature {
        /// Where it lies.
        object: String,
    },
    /// The archive wants signatures, and there is nothing to make them with.
    #[error(
        "signing key required: archive {place} accepts only signed objects, and no signing key \
         was given"
    )]
    NoSigningKey {
        /// The archive.
        place: String,
    },
    /// A signing key that the archive does not trust.
    #[error("untrusted signing key: {signer} is not a signer of archive {place}")]
    ForeignSigningKey {
        /// The archive.
        place: String,
        /// Its public key.
        signer: String,
    },
    /// Something should be sealed, and to nobody.
    #[error("no recipients given: an encrypted archive requires at least one public key")]
    NoRecipients,
    /// Files of a host are kept in encrypted archives only.
    #[error(
        "cannot save host files to {place}: the archive is not encrypted, and host files contain \
         private keys"
    )]
    FilesUnsealed {
        /// The place.
        place: String,
    },
    /// Too much for files of a host.
    #[error("the host files exceed the size limit of {} MiB", max >> 20)]
    FilesTooLarge {
        /// Most bytes.
        max: usize,
    },
    /// A host that cannot be called so.
    #[error("invalid host name \"{host}\"")]
    NoHost {
        /// What it is called.
        host: String,
    },
    /// A change of keys that makes no sense.
    #[error(transparent)]
    Rekey(#[from] RekeyFault),
    /// Something could not be sealed.
    #[error("cannot encrypt {what}: {cause}")]
    Sealing {
        /// What it is.
        what: &'static str,
        /// What age said.
        cause: String,
    },
    /// The snapshot cannot be read as a keyspace.
    #[error(transparent)]
    Source(#[from] rekindle_etcd::Error),
    /// The frame of small buckets cannot be written.
    #[error("cannot write etcd's metadata buckets (members, leases, users): {0}")]
    Frame(#[from] rekindle_bolt::BulkError),
    /// A small bucket has grown out of all proportion.
    #[error(
        "invalid snapshot: etcd's metadata buckets (members, leases, users) exceed the limit of \
         {max} bytes"
    )]
    FrameTooLarge {
        /// The most that is archived.
        max: usize,
    },
    /// A record that no block takes.
    #[error("cannot store key version {record}: {fault}")]
    Record {
        /// Its revision.
        record: String,
        /// What is wrong with it.
        fault: FormatFault,
    },
    /// The machine gives no randomness, threads or the like.
    #[error("{what}: {cause}")]
    Machine {
        /// What was wanted.
        what: &'static str,
        /// What the machine said.
        cause: String,
    },
    /// A thread of ours has panicked.
    #[error("internal error: a worker thread panicked; this is a bug in rekindle")]
    Panicked,
    /// An object that a base needs is not there.
    #[error("missing object {object}: a base backup requires this object")]
    Missing {
        /// Where it should lie.
        object: String,
    },
    /// A range of the log that a base needs is not there.
    #[error(
        "gap in the change log: no segment contains revision {missing}, which is required by {base}"
    )]
    LogMissing {
        /// The base.
        base: String,
        /// The first revision that is missing.
        missing: Revision,
    },
    /// Records were erased from a base, and another one stands for it.
    #[error("base backup {base} was replaced by {by} when keys were erased from the archive")]
    Replaced {
        /// The base.
        base: String,
        /// The other one.
        by: String,
    },
    /// Two segments of the log have a revision in different ways.
    #[error("conflicting histories in one timeline: {} and {} differ at revision {revision}", objects[0], objects[1])]
    Forked {
        /// Both of them.
        objects: [String; 2],
        /// The first revision of which they differ.
        revision: Revision,
    },
    /// The records of a part are not those that a base means.
    #[error(
        "change log mismatch: revisions {first} to {last} in the archive differ from the data \
             that base backup {base} was created from"
    )]
    Log {
        /// The base.
        base: String,
        /// The first revision.
        first: Revision,
        /// The last one.
        last: Revision,
    },
    /// The snapshot contradicts the cluster's last base.
    #[error("the snapshot contradicts the last base backup: {0}")]
    Contradiction(Contradiction),
    /// The snapshot is older than what the archive has, and nothing says that the cluster went back.
    #[error(
        "the snapshot is older than the newest base backup: without a linearizable read, \
             rekindle cannot determine whether the cluster was rolled back or this member is \
             lagging"
    )]
    Lagging,
    /// The base took so long that what it shares with older ones may have been pruned.
    #[error("the base backup exceeded the time limit of 12 hours")]
    TooLate,
    /// What the base shares with an older one was pruned meanwhile, or something was erased that the base may still have.
    #[error(
        "cannot complete the backup: {object} was pruned or erased while the backup was being \
         written"
    )]
    Vanished {
        /// What is gone.
        object: String,
    },
    /// What is old cannot be told.
    #[error("clock skew: this host's clock is {} minutes ahead of the storage clock at {place}, \
             so nothing was deleted", ahead / 60_000)]
    ClockAhead {
        /// The archive.
        place: String,
        /// By so many milliseconds.
        ahead: i64,
    },
    /// Another one writes the log now.
    #[error("another writer is active: the change log of {place} is now written by {host}")]
    Overtaken {
        /// The archive.
        place: String,
        /// On which host.
        host: String,
    },
    /// What says whose turn it is to write the log is not there any more.
    #[error(
        "missing writer claim {object}: the file was deleted, or the location now points to \
         different storage"
    )]
    ClaimGone {
        /// Where it should lie.
        object: String,
    },
    /// What was followed cannot be read where it was put, in the journal of this host or in the archive.
    #[error("cannot read the captured changes at {path}: {cause}")]
    Journal {
        /// The file.
        path: String,
        /// Why.
        cause: String,
    },
    /// A file of the spool cannot be read or written.
    #[error("{path}: {cause}")]
    Spool {
        /// The file.
        path: String,
        /// What the system says.
        cause: String,
    },
    /// Whoever asked has asked to stop.
    #[error("interrupted")]
    Stopped,
}

impl Error {
    /// The object that it is about, with its place, if it is about one.
    pub(crate) fn object(&self) -> Option<&str> {
        match self {
            Self::Store(StoreFault { object, .. })
            | Self::Damaged { object, .. }
            | Self::TooNew { object, .. }
            | Self::Requires { object, .. }
            | Self::Json { object, .. }
            | Self::NotSealed { object }
            | Self::Unsigned { object }
            | Self::WrongSignature { object }
            | Self::Unendorsed { object }
            | Self::Missing { object }
            | Self::Closed { object, .. }
            | Self::Stranger { object, .. } => Some(object),
            _ => None,
        }
    }

    /// Whether an object is gone, or is not what it was, or the key that it was sealed to is lost; whoever has the same
    /// may stand in for it. Nothing else fails of that kind: a store that is away, or what only a later version of this
    /// program knows.
    pub(crate) fn is_damage(&self) -> bool {
        match self {
            Self::Damaged { fault, .. } => !fault.is_too_new(),
            Self::Store(fault) => {
                matches!(fault.kind, StoreFaultKind::NotFound | StoreFaultKind::TooLarge)
            }
            Self::Closed { why, .. } => why.is_lost(),
            Self::Missing { .. }
            | Self::Stranger { .. }
            | Self::NotSealed { .. }
            | Self::Unsigned { .. }
            | Self::WrongSignature { .. } => true,
            _ => false,
        }
    }

    /// Of reading an object that a base needs.
    pub(crate) fn reading(fault: StoreFault) -> Self {
        match fault.kind {
            StoreFaultKind::NotFound => Self::Missing { object: fault.object },
            _ => fault.into(),
        }
    }

    pub(crate) fn damaged(object: &str, fault: FormatFault) -> Self {
        Self::Damaged { object: object.to_owned(), fault }
    }
}
