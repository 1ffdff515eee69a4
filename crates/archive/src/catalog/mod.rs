//! Creates, opens and lists an archive, and manages its keys and timelines.

mod cached_listing;
mod condensed;
pub(crate) mod dependencies;
pub(crate) mod dispute;
pub(crate) mod history_record;
pub(crate) mod host_files;
pub(crate) mod index;
pub(crate) mod inventory;
pub(crate) mod loss;
pub(crate) mod marks;
pub(crate) mod object;
mod old_versions;
pub(crate) mod point_names;
pub(crate) mod recorded_log;
pub(crate) mod small_files;
pub(crate) mod timeline;
pub(crate) mod verified;
pub(crate) mod witness;

use crate::error::Error;
use crate::format::header::{MAX_HEADER_LEN, Moment};
use crate::format::{ArchiveId, Fingerprint, FormatError, Generation, ObjectKind, TimelineId};
use crate::json::{FORMAT_VERSION, MAX_JSON_BYTES, format_time, from_json, to_json};
use crate::keys::{
    self, ArchiveKeys, EncryptionMode, GenerationKeys, Identity, Keys, Protection, Recipient,
    RekeyPlan, RekeyRequest, Secret, Secrets, Signer, SigningKey,
};
use crate::names::{self, KeyName};
use crate::plan::entry::BaseEntry;
use crate::plan::order;
use crate::store::{Copies, ListedObject, Store, StoreErrorKind};
use cached_listing::CachedListing;
use inventory::Inventory;
use rekindle_etcd::Revision;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::sync::Arc;

/// An open archive: its store, its ID and the keys available to this process.
#[derive(Clone, Debug)]
pub struct Archive {
    store: Store,
    id: ArchiveId,
    keys: Arc<Keys>,
    /// See [`Self::with_cached_listing`].
    cached: Option<Arc<CachedListing>>,
    /// Whether `archive.json` was missing or unreadable, so that a copy of it was read.
    is_from_copy: bool,
}

/// The contents of `archive.json`. Unknown fields are ignored.
#[derive(Debug, Serialize, Deserialize)]
struct ArchiveFile {
    /// The archive's format version. Checked first, because another version may have different
    /// fields.
    format: u16,
    /// Features that a reader must support. An unencrypted archive lists `unencrypted` explicitly.
    requires: Vec<String>,
    archive: String,
    created: String,
    /// Whether this location is used without conditional writes. It is not in `requires`, because
    /// readers may ignore it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    single_writer: bool,
    #[serde(flatten)]
    keys: ArchiveKeys,
}

impl ArchiveFile {
    /// Like [`Self::read`], but also lists the copies of the small files, and returns the store that
    /// uses them. The flag is set if the original cannot be used.
    fn read_or_copy(store: Store) -> Result<(Store, Self, ArchiveId, bool), Error> {
        let original = match Self::read(&store.without_copies()) {
            Err(Error::NoArchive { .. } | Error::Json { .. }) => None,
            Err(Error::Store(error)) if error.is_cold() => None,
            read => Some(read?),
        };
        if original.is_some() {
            store.list_ahead(&[
                names::COPIES,
                names::KEYS,
                names::PRUNE,
                names::TIMELINES,
                names::VERIFIED,
            ]);
        }
        let copies = Copies::list(&store).or_else(|error| {
            use StoreErrorKind::{Throttled, Unavailable, Unreachable};
            // A host may lack the permission to list. Any other lasting error recurs where it matters.
            let may_pass = matches!(error.kind, Throttled | Unavailable | Unreachable);
            if may_pass { Err(error) } else { Ok(Copies::default()) }
        })?;
        let (store, is_from_copy) =
            (store.with_copies(copies, small_files::is_well_formed), original.is_none());
        let (file, id) = original.map_or_else(|| Self::read(&store), Ok)?;
        Ok((store, file, id, is_from_copy))
    }

    /// Reads `archive.json` from a store, and parses the archive ID in it.
    fn read(store: &Store) -> Result<(Self, ArchiveId), Error> {
        let bytes = match store.read(names::ARCHIVE, MAX_JSON_BYTES) {
            Err(error) if error.kind == StoreErrorKind::NotFound => {
                return Err(Error::NoArchive { place: store.location().to_owned() });
            }
            read => read?,
        };
        let object = store.full_name(names::ARCHIVE);
        let file: Self = from_json(&object, &bytes)?;
        match ArchiveId::parse(&file.archive) {
            Some(id) => Ok((file, id)),
            None => Err(Error::Json { object, fault: "the archive ID is invalid".to_owned() }),
        }
    }
}

/// The base backups of an archive.
#[derive(Debug, Default)]
pub struct Listing {
    /// The readable base backups, oldest first. Within a timeline, raft order takes precedence over
    /// clocks.
    pub bases: Vec<BaseEntry>,
    /// One error for each base backup whose header cannot be read.
    pub unreadable: Vec<Error>,
}

impl Listing {
    /// The errors of unreadable base backups, except those whose names show that they are older
    /// than `base` in the same timeline.
    pub fn unreadable_not_older_than<'a>(
        &'a self,
        base: &'a BaseEntry,
    ) -> impl Iterator<Item = &'a Error> {
        let own = format!("{}/", names::bases(base.header.facts.timeline));
        let is_older = move |error: &Error| {
            let name = error.object().filter(|name| name.contains(&own));
            name.and_then(names::parse_base).is_some_and(|last| last < base.header.facts.last)
        };
        self.unreadable.iter().filter(move |error| !is_older(error))
    }

    /// The errors of unreadable base backups that may have this revision, judging by their names.
    pub fn unreadable_at(&self, revision: Revision) -> impl Iterator<Item = &Error> {
        let is_other = move |error: &&Error| {
            error.object().and_then(names::parse_base).is_some_and(|last| last != revision)
        };
        self.unreadable.iter().filter(move |error| !is_other(error))
    }
}

impl Archive {
    /// Creates an unencrypted archive in an empty location.
    pub fn init_unencrypted(store: Store, created: Moment) -> Result<Self, Error> {
        let protection =
            Protection { encryption: EncryptionMode::Unencrypted, signers: Vec::new() };
        Self::init(store, created, &protection)
    }

    /// Creates an archive in an empty location. The archive's secret key exists only in the store,
    /// encrypted to the recipients. The returned archive has only the public keys.
    pub fn init(store: Store, created: Moment, protection: &Protection) -> Result<Self, Error> {
        let place = store.location().to_owned();
        match store.read(names::ARCHIVE, MAX_JSON_BYTES) {
            Ok(_) => return Err(Error::ArchiveExists { place }),
            Err(error) if error.kind == StoreErrorKind::NotFound => {}
            Err(error) => return Err(error.into()),
        }
        if !Self::can_init(&store)? {
            return Err(Error::NotEmpty { place });
        }
        let id = ArchiveId(object::random_id()?.0);
        let secret = match &protection.encryption {
            EncryptionMode::Unencrypted => None,
            EncryptionMode::Recipients(recipients) if recipients.is_empty() => {
                return Err(Error::NoRecipients);
            }
            EncryptionMode::Recipients(recipients) => {
                Some(Secret { identity: Identity::generate(), recipients: recipients.clone() })
            }
        };
        let identity = secret.as_ref().map(|secret| &secret.identity);
        let public = GenerationKeys::derive(id, None, identity, &protection.signers);
        // Store the secret key before anything can be encrypted to it.
        let seal = |secret| keys::create_key_file(&store, id, Generation::FIRST, secret);
        let key_object = secret.as_ref().map(seal).transpose()?;
        let file = ArchiveFile {
            format: FORMAT_VERSION,
            requires: public.requires(),
            archive: id.to_string(),
            created: format_time(created),
            single_writer: store.is_single_writer(),
            keys: ArchiveKeys::from_generation(&public),
        };
        match store.create(names::ARCHIVE, to_json(&file)) {
            Err(error) if error.kind == StoreErrorKind::Exists => {
                // The unused key decrypts nothing, so a failure to remove it is harmless.
                key_object.into_iter().for_each(|name| drop(store.remove(&name)));
                Err(Error::ArchiveExists { place })
            }
            done => {
                done?;
                let keys = Arc::new(Keys::new(public, Vec::new()));
                Ok(Self { store, id, keys, cached: None, is_from_copy: false })
            }
        }
    }

    /// Whether an archive can be created in the store. The store must be empty, or contain only the
    /// unused key files of an interrupted initialisation and test objects that could not be deleted.
    pub fn can_init(store: &Store) -> Result<bool, Error> {
        store.check_storage_class()?;
        let is_key = |name: &str| matches!(names::parse_key(name), Some(KeyName::Secret(..)));
        Ok(store.all_names_match(|name| is_key(name) || name.starts_with("probe/"))?)
    }

    /// Whether the store contains timelines. If it has no `archive.json`, that file was lost.
    pub fn has_timelines(store: &Store) -> Result<bool, Error> {
        Ok(!store.list(names::TIMELINES)?.is_empty())
    }

    /// Opens an archive with its public keys only. That is enough to list and write, and to read an
    /// unencrypted archive.
    ///
    /// # Errors
    /// [`Error::NoArchive`] only if the store has neither `archive.json` nor a copy of it;
    /// [`Error::UnsupportedVersion`]; [`Error::UnsupportedFeature`]; [`Error::Json`]; [`Error::Unendorsed`];
    /// [`Error::Store`].
    pub fn open(store: Store) -> Result<Self, Error> {
        let (store, file, id, is_from_copy) = ArchiveFile::read_or_copy(store)?;
        store.check_storage_class()?;
        let store = store.with_single_writer(file.single_writer);
        let object = store.full_name(names::ARCHIVE);
        let first = file.keys.check(&object, id, &file.requires, None)?;
        let later = match first.recipient {
            Some(_) => old_versions::load_generations(&store, id, &first)?,
            None => Vec::new(),
        };
        Self { store, id, keys: Arc::new(Keys::new(first, later)), cached: None, is_from_copy }
            .without_incomplete_bases()
    }

    /// Decrypts the archive's secret keys with these private keys. Does nothing if the archive is
    /// unencrypted.
    ///
    /// # Errors
    /// [`Error::WrongIdentity`]; [`Error::KeyFileMissing`]; [`Error::InvalidKeyFile`], [`Error::KeyMismatch`]
    /// or [`Error::Misplaced`] if no other key file can be decrypted; [`Error::Store`].
    pub fn with_identities(self, identities: &[Identity]) -> Result<Self, Error> {
        let own = self.store.clone();
        self.with_decrypted_keys(&[&own], identities)
    }

    /// Like [`Self::with_identities`], but also reads the key files of a copy, in case this archive
    /// has lost its own.
    pub fn with_identities_or_copy(
        self,
        identities: &[Identity],
        copy: &Store,
    ) -> Result<Self, Error> {
        let own = self.store.clone();
        self.with_decrypted_keys(&[&own, copy], identities)
    }

    /// Adds the secret keys that `identities` can decrypt from the key files in `stores`.
    fn with_decrypted_keys(
        self,
        stores: &[&Store],
        identities: &[Identity],
    ) -> Result<Self, Error> {
        if !self.keys.is_encrypted() {
            return Ok(self);
        }
        let secrets = Secrets::open(stores, self.keys.generations(), identities)?;
        let mut keys = Keys::clone(&self.keys);
        keys.secrets = secrets;
        Self { keys: Arc::new(keys), ..self }.without_incomplete_bases()
    }

    /// Sets the key that signs new objects. Does nothing if the archive has no signers.
    pub fn with_signing_key(self, key: SigningKey) -> Result<Self, Error> {
        if self.signers().is_empty() {
            return Ok(self);
        }
        let signer = key.public();
        if !self.signers().contains(&signer) {
            let (place, signer) = (self.store.location().to_owned(), signer.to_string());
            return Err(Error::UntrustedSigningKey { place, signer });
        }
        let mut keys = Keys::clone(&self.keys);
        keys.signing = Some(key);
        Ok(Self { keys: Arc::new(keys), ..self })
    }

    /// Checks that a signing key is set if the archive requires signatures.
    pub fn check_writable(&self) -> Result<(), Error> {
        match self.signers().is_empty() || self.keys.signing.is_some() {
            true => Ok(()),
            false => Err(Error::NoSigningKey { place: self.store.location().to_owned() }),
        }
    }

    /// Checks that new objects will be readable by the current recipients and by no removed
    /// recipient. An intact key file must exist for this generation, and no newer generation may
    /// exist.
    pub(crate) fn check_recipients_current(&self) -> Result<(), Error> {
        if !self.is_encrypted() {
            return Ok(());
        }
        let (newest, place) = (self.generation(), || self.store.location().to_owned());
        let keys = self.store.list(names::KEYS)?;
        let mut found = Err(Error::KeyFileMissing { place: place() });
        for key in &keys {
            match names::parse_key(&key.name) {
                Some(KeyName::Public(generation)) if generation > newest => {
                    return Err(Error::KeysChanged { place: place() });
                }
                Some(KeyName::Secret(generation, _)) if generation == newest && found.is_err() => {
                    found = match self.store.read(&key.name, MAX_JSON_BYTES) {
                        // A client that only writes backups may lack permission to read key files.
                        Err(error) if error.is_read_refused() => Ok(()),
                        sealed => keys::check_key_file(&self.store.full_name(&key.name), &sealed?),
                    };
                }
                _ => {}
            }
        }
        found
    }

    /// Checks with a single request that no newer key generation exists.
    pub(crate) fn check_newest_keys(&self) -> Result<(), Error> {
        if !self.is_encrypted() {
            return Ok(());
        }
        match self.store.has_appeared(&names::public_keys(self.generation().next()))? {
            true => Err(Error::KeysChanged { place: self.store.location().to_owned() }),
            false => Ok(()),
        }
    }

    /// Checks that the location still holds this archive. After an unmount, the same path refers to
    /// the directory under the mount point.
    pub fn check_location(&self) -> Result<(), Error> {
        let existing = match ArchiveFile::read(&self.store) {
            // The copies that this handle knows may have been pruned.
            Err(Error::NoArchive { .. }) => ArchiveFile::read_or_copy(self.store.clone())?.2,
            read => read?.1,
        };
        match existing == self.id {
            true => Ok(()),
            false => Err(Error::Misplaced {
                object: self.store.full_name(names::ARCHIVE),
                got: format!("archive {existing}"),
                want: format!("archive {}", self.id),
            }),
        }
    }

    /// Whether this process can read objects written with the newest key generation.
    pub fn can_decrypt(&self) -> bool {
        !self.is_encrypted() || self.keys.secret("", self.generation()).is_ok()
    }

    /// Whether the archive is encrypted, so that reading requires a private key.
    pub fn is_encrypted(&self) -> bool {
        self.keys.is_encrypted()
    }

    /// The public keys that may sign new objects. Empty if the archive is unsigned.
    pub fn signers(&self) -> &[Signer] {
        &self.keys.newest().signers
    }

    /// The fingerprint that identifies the archive's public keys, including all earlier
    /// generations.
    pub fn fingerprint(&self) -> Fingerprint {
        self.keys.newest().fingerprint
    }

    /// Whether the current or an earlier key generation has this fingerprint. If so, the current
    /// keys were endorsed by a holder of that generation's secret key.
    pub fn has_fingerprint(&self, fingerprint: &Fingerprint) -> bool {
        self.keys.generations().any(|public| public.fingerprint == *fingerprint)
    }

    /// The key generation that new objects are encrypted to. Always the first if the archive is
    /// unencrypted.
    pub fn generation(&self) -> Generation {
        self.keys.newest().keys.generation
    }

    /// The recipients who can read new objects. Empty if no given private key decrypts the newest
    /// generation.
    pub fn recipients(&self) -> &[Recipient] {
        let newest = self.keys.secrets.get(self.generation());
        newest.map_or(&[], |secret| &secret.recipients)
    }

    /// Plans a key change. Requires a private key that decrypts the newest generation.
    pub fn plan_rekey(&self, request: &RekeyRequest) -> Result<RekeyPlan, Error> {
        keys::plan(&self.keys, self.store.location(), request)
    }

    /// Executes a key change, and returns the archive reopened with public keys only.
    ///
    /// # Errors
    /// [`RekeyError::ConcurrentChange`](crate::RekeyError::ConcurrentChange); [`Error::Store`]. After an error,
    /// the newest keys are either unchanged or as planned.
    pub fn rekey(&self, plan: &RekeyPlan, now: Moment) -> Result<Self, Error> {
        keys::execute(&self.store, self.id, &self.keys, plan, now)?;
        let archive = Self::open(self.store.clone())?;
        archive.copy_small_files(None);
        Ok(archive)
    }

    pub(crate) fn keys(&self) -> &Keys {
        &self.keys
    }

    /// Creates a copy with the same archive ID in an empty location, or opens an existing copy.
    ///
    /// # Errors
    /// [`Error::NotEmpty`]; [`Error::Misplaced`] if the location holds another archive; the errors
    /// of [`Self::open`].
    pub fn open_or_init_copy(&self, store: Store) -> Result<Self, Error> {
        let existing = match Self::open(store.clone()) {
            Err(Error::NoArchive { place }) => {
                if !Self::can_init(&store)? {
                    return Err(Error::NotEmpty { place });
                }
                // As in `init`, the key files are written before `archive.json`.
                self.copy_keys(&store, |name| !name.ends_with(".json"))?;
                store.create(names::ARCHIVE, self.archive_file_for(&store)?)?;
                Self::open(store.clone())?
            }
            opened => opened?,
        };
        if existing.id != self.id {
            return Err(Error::Misplaced {
                object: existing.store.full_name(names::ARCHIVE),
                got: format!("archive {}", existing.id),
                want: format!("archive {}", self.id),
            });
        }
        let store = existing.store;
        // Copy the secret keys first: once a public key exists, data may be encrypted to it.
        self.copy_keys(&store, |name| !name.ends_with(".json"))?;
        self.copy_keys(&store, |name| name.ends_with(".json"))?;
        Self::open(store)
    }

    /// The contents of `archive.json` for a copy. Single-writer mode is a property of the location,
    /// so the copy takes it from `destination`.
    fn archive_file_for(&self, destination: &Store) -> Result<Vec<u8>, Error> {
        let bytes = self.store.read(names::ARCHIVE, MAX_JSON_BYTES)?;
        let file: ArchiveFile = from_json(&self.store.full_name(names::ARCHIVE), &bytes)?;
        Ok(match destination.is_single_writer() {
            single_writer if single_writer == file.single_writer => bytes.into(),
            single_writer => to_json(&ArchiveFile { single_writer, ..file }),
        })
    }

    /// This archive with its keys, but accessed through another store.
    pub(crate) fn with_store(&self, store: Store) -> Self {
        Self { store, ..self.uncached() }
    }

    /// Whether public keys were lost: a key file exists for a generation later than the newest
    /// known one.
    pub fn lacks_public_keys(&self) -> Result<bool, Error> {
        let keys = self.store.list(names::KEYS)?;
        let mut keys = keys.iter().filter_map(|key| names::parse_key(&key.name));
        let newest = self.generation();
        Ok(keys.any(|key| matches!(key, KeyName::Secret(it, _) if it > newest)))
    }

    /// Restores missing or corrupt public key files in `place`, a copy of this archive, and returns
    /// their number. Valid files are not replaced, and a replacement that does not validate is
    /// undone.
    ///
    /// # Errors
    /// [`Error::Misplaced`] if `place` holds another archive; the error from opening `place` if a
    /// restored file does not validate.
    pub fn repair_public_keys(&self, place: &Store) -> Result<usize, Error> {
        let (_, existing) = ArchiveFile::read(place)?;
        if existing != self.id {
            let object = place.full_name(names::ARCHIVE);
            let (got, want) = (format!("archive {existing}"), format!("archive {}", self.id));
            return Err(Error::Misplaced { object, got, want });
        }
        let is_public =
            |it: &ListedObject| matches!(names::parse_key(&it.name), Some(KeyName::Public(_)));
        let mut repaired = 0;
        for found in self.store.list(names::KEYS)?.into_iter().filter(is_public) {
            let bytes = self.store.read(&found.name, MAX_JSON_BYTES)?;
            let before = match place.read(&found.name, MAX_JSON_BYTES) {
                Ok(theirs) if theirs == bytes => continue,
                Err(fault) if fault.kind == StoreErrorKind::NotFound => None,
                theirs => Some(theirs?),
            };
            let full_name = place.full_name(&found.name);
            let is_bad = |opened: &Result<Self, Error>| {
                opened.as_ref().is_err_and(|error| error.object() == Some(&full_name))
            };
            if before.is_some() && !is_bad(&Self::open(place.clone())) {
                continue;
            }
            place.replace(&found.name, bytes)?;
            let opened = Self::open(place.clone());
            if is_bad(&opened) {
                match before {
                    Some(before) => place.replace(&found.name, before)?,
                    None => place.remove(&found.name)?,
                }
                return opened.map(|_| repaired);
            }
            repaired += 1;
        }
        Ok(repaired)
    }

    /// Copies the selected key files. Corrupt files are skipped here and reported by
    /// [`Transfer`](crate::Transfer).
    fn copy_keys(&self, to: &Store, wanted: impl Fn(&str) -> bool) -> Result<(), Error> {
        for key in self.store.list(names::KEYS)?.into_iter().filter(|found| wanted(&found.name)) {
            let bytes = self.store.read(&key.name, MAX_JSON_BYTES)?;
            let is_sealed = matches!(names::parse_key(&key.name), Some(KeyName::Secret(..)));
            if !is_sealed || keys::check_key_file(&key.name, &bytes).is_ok() {
                to.create(&key.name, bytes.into())?;
            }
        }
        Ok(())
    }

    /// Whether `archive.json` was missing or unreadable when the archive was opened, so that its copy was read.
    pub fn lacks_archive_json(&self) -> bool {
        self.is_from_copy
    }

    /// The archive's ID, which its copies share.
    pub fn id(&self) -> ArchiveId {
        self.id
    }

    /// The store that holds the archive's objects.
    pub fn store(&self) -> &Store {
        &self.store
    }

    /// Lists all base backups, reading only their headers.
    ///
    /// # Errors
    /// [`Error::Store`] if the store cannot be listed. Unreadable base backups are reported in the
    /// listing.
    pub fn list(&self) -> Result<Listing, Error> {
        self.read_base_headers(self.list_base_objects()?)
    }

    /// Reads the headers of the given base backups only, so that a caller can skip those it already
    /// knows.
    pub fn read_base_headers(&self, found: Vec<ListedObject>) -> Result<Listing, Error> {
        let starts = self.store.read_starts(found.clone(), MAX_HEADER_LEN as u64);
        let (mut listing, mut gone) = (Listing::default(), Vec::new());
        for (found, start) in found.into_iter().zip(starts) {
            match start {
                Err(fault) if fault.kind == StoreErrorKind::NotFound => gone.push((found, fault)),
                start => {
                    match start.map_err(Error::from).and_then(|it| self.base_entry(found, &it)) {
                        Ok(base) => listing.bases.push(base),
                        Err(error) => listing.unreadable.push(error),
                    }
                }
            }
        }
        if !gone.is_empty() {
            // A base backup that is no longer listed was pruned concurrently, which is not an
            // error.
            let existing = self.list_base_objects()?;
            gone.retain(|(found, _)| existing.contains(found));
            listing.unreadable.extend(gone.into_iter().map(|(_, fault)| fault.into()));
        }
        order::sort(&mut listing.bases);
        Ok(listing)
    }

    /// The names and sizes of all base backups. No object is read.
    pub fn list_base_objects(&self) -> Result<Vec<ListedObject>, Error> {
        self.list_bases_in(names::TIMELINES)
    }

    /// Whether `error` is that of a base backup in cold storage which is not later than `base`. Its header
    /// cannot be read, so its name decides within a timeline, and otherwise the time when it was stored.
    pub(crate) fn is_cold_before(&self, error: &Error, base: &BaseEntry) -> bool {
        let object = error.object().filter(|_| error.is_cold());
        let Some(name) = object.and_then(|full| full.get(full.rfind(names::TIMELINES)?..)) else {
            return false;
        };
        if names::timeline_of(name) == Some(base.timeline()) {
            return names::parse_base(name).is_some_and(|last| last <= base.revision());
        }
        // An undelete stores `base` again, and its writer's clock may have been ahead.
        let written = self.store.modified(&base.name).ok().min(Some(base.header.facts.ended_at));
        self.store.modified(name).is_ok_and(|cold| Some(cold) <= written)
    }

    fn list_bases_in(&self, folder: &str) -> Result<Vec<ListedObject>, Error> {
        let mut found = self.list_without_unmerged(folder)?;
        found.retain(|found| found.name.ends_with(".base"));
        Ok(found)
    }

    /// The highest revision in any timeline of any cluster. Taken from object names, which is
    /// sufficient because no data is restored from it.
    pub fn highest_revision(&self) -> Result<Revision, Error> {
        let listed = self.list_condensed(names::TIMELINES, None)?;
        let last_of = |name: &str| {
            let of_log = || names::parse_segment(name).map(|segment| segment.last);
            names::parse_base(name).or_else(of_log)
        };
        Ok(listed.iter().filter_map(|found| last_of(&found.name)).max().unwrap_or_default())
    }

    fn base_entry(&self, found: ListedObject, start: &[u8]) -> Result<BaseEntry, Error> {
        let name = self.store.full_name(&found.name);
        let header = object::parse(self, &name, ObjectKind::Base, start)?;
        let facts = &header.facts;
        let own = names::base(facts.timeline, facts.last, facts.index, facts.id);
        if own != found.name {
            let (got, want) = (format!("the object name {own}"), "this name".to_owned());
            return Err(Error::Misplaced { object: name, got, want });
        }
        let want = (header.size() as u64).saturating_add(header.body_bytes);
        if found.bytes < want {
            return Err(Error::corrupt(&name, FormatError::Truncated { what: "the object body" }));
        }
        Ok(BaseEntry { name: found.name, bytes: found.bytes, header })
    }

    /// Lists the packs and segments of these timelines without reading them.
    pub(crate) fn inventory(
        &self,
        timelines: impl Iterator<Item = TimelineId>,
    ) -> Result<Inventory, Error> {
        let mut listed = Vec::new();
        for timeline in timelines.collect::<BTreeSet<_>>() {
            std::thread::scope(|scope| {
                let packs = cached_listing::spawn(scope, || {
                    Ok(self.store.list(&names::packs(timeline))?)
                })?;
                listed.append(&mut self.store.list(&names::log(timeline))?);
                listed.append(&mut cached_listing::join(packs)?);
                Ok::<_, Error>(())
            })?;
        }
        Ok(Inventory::from_listing(listed))
    }

    /// Extends the object lock of the `needed` objects to that of a new object. Also extends the
    /// locks of `archive.json` and the keys, because nothing can be read without them.
    pub(crate) fn lock_with_keys(&self, mut needed: BTreeSet<String>) -> Result<(), Error> {
        if !self.store.has_object_lock() {
            return Ok(());
        }
        needed.insert(names::ARCHIVE.to_owned());
        needed.extend(self.store.list(names::KEYS)?.into_iter().map(|key| key.name));
        Ok(self.store.extend_locks(&Vec::from_iter(needed))?)
    }
}

/// The current time by this host's clock.
pub fn now() -> Moment {
    Moment(jiff::Timestamp::now().as_millisecond())
}

/// Whether `moment` is so far in the future that the clock that recorded it must have been wrong.
pub(crate) fn is_in_future(moment: Moment) -> bool {
    /// The tolerated clock skew between hosts, in milliseconds.
    const DIFFER: i64 = 5 * 60_000;
    moment.0 > now().0.saturating_add(DIFFER)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn memory_archive() -> Archive {
        Archive::init_unencrypted(Store::memory().unwrap(), Moment(0)).unwrap()
    }

    #[test]
    fn init_rejects_existing_archive() {
        let archive = memory_archive();
        let store = archive.store().clone();
        assert_eq!(Archive::open(store.clone()).unwrap().id(), archive.id());
        let again = Archive::init_unencrypted(store, Moment(0)).unwrap_err();
        assert!(matches!(again, Error::ArchiveExists { .. }), "{again}");

        let store = Store::memory().unwrap();
        let none = Archive::open(store.clone()).unwrap_err();
        assert!(matches!(none, Error::NoArchive { .. }), "{none}");
        store.create("something/else", Vec::new()).unwrap();
        let other = Archive::init_unencrypted(store, Moment(0)).unwrap_err();
        assert!(matches!(other, Error::NotEmpty { .. }), "{other}");
    }

    #[test]
    fn open_rejects_invalid_archives() {
        let check = |json: &str, want: &str| {
            let store = Store::memory().unwrap();
            store.create(names::ARCHIVE, json.as_bytes().to_vec()).unwrap();
            let got = Archive::open(store).unwrap_err().to_string();
            assert!(got.contains(want), "{got}");
        };
        let id = ArchiveId([1; 16]);
        let newer = r#"{"format": 2, "shape": "unheard of"}"#;
        check(newer, "unsupported format version 2");
        check("", "EOF");
        check(r#"{"format": 0}"#, "format version 0 is invalid");
        check(r#"{"format": 1}"#, "missing field `requires`");
        check(r#"{"format": 1, "requires": ["magic"]}"#, "feature \"magic\"");
        let bare = format!(r#"{{"format": 1, "requires": [], "archive": "{id}", "created": ""}}"#);
        check(&bare, "must contain exactly one of");
        let rest = r#""requires": ["unencrypted"], "created": """#;
        check(&format!(r#"{{"format": 1, "archive": "x", {rest}}}"#), "the archive ID is invalid");
        let more = format!(r#"{{"format": 1, "archive": "{id}", "x": 1, {rest}}}"#);
        let store = Store::memory().unwrap();
        store.create(names::ARCHIVE, more.into_bytes()).unwrap();
        assert_eq!(Archive::open(store).unwrap().id(), id, "unknown fields are ignored");
    }
}
