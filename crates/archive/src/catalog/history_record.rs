//! History records: what each recovery decided about the histories of an archive.
//!
//! A record is stored below `records/`, which the least-privilege policy of every release lets a
//! host read. No release takes it for a job run, because no cluster can be named `_history`.

use super::Archive;
use crate::error::Error;
use crate::format::header::Moment;
use crate::format::{DigestDomain, Generation, ObjectId, TimelineId};
use crate::json::{self, FORMAT_VERSION, MAX_JSON_BYTES, from_json, to_json};
use crate::keys::verify_statement;
use crate::names;
use crate::store::StoreErrorKind;
use rekindle_etcd::{ClusterId, Revision};
use serde::{Deserialize, Serialize};

/// What happened to the cluster that a record names.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum HistoryEvent {
    /// A recovery created the cluster, in place of the histories that it gave up.
    Restore,
    /// The cluster was kept, in place of members that had started empty or of its earlier history.
    Start,
    /// The recovery that created the cluster was rolled back.
    Rollback,
    /// A restore created the cluster. Nothing is known about the other histories.
    Origin,
    /// A restore created the cluster as a copy, beside its original.
    Copy,
}

/// One decision about the histories of an archive.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct HistoryRecord {
    /// What happened.
    pub event: HistoryEvent,
    /// The cluster that it happened to.
    #[serde(with = "json::cluster_id")]
    pub cluster: ClusterId,
    /// When it happened, by the clock of the host that recorded it.
    #[serde(with = "json::time")]
    pub time: Moment,
    /// The ID of the recovery. Empty for an offline restore.
    pub operation: String,
    /// The point from which the real history continues, if the archive has its history.
    pub continues_from: Option<HistoryPoint>,
    /// The timeline of the cluster's first backup, if that backup wrote the record.
    pub first_timeline: Option<TimelineId>,
    /// The histories that were given up.
    pub given_up: Vec<GivenUp>,
}

/// A revision in the history of a timeline.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct HistoryPoint {
    /// The timeline.
    pub timeline: TimelineId,
    /// The revision.
    #[serde(with = "json::revision")]
    pub revision: Revision,
}

/// A history that was given up, and how far it had come.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct GivenUp {
    /// The history's cluster.
    #[serde(with = "json::cluster_id")]
    pub cluster: ClusterId,
    /// The history's newest timeline. `None` for the data on a member's disk, which stands for
    /// every history of that cluster that began before the record.
    pub timeline: Option<TimelineId>,
    /// The raft term of its last write, or 0 if that is unknown.
    pub term: u64,
    /// When it was last seen, by the clock of the host that backed it up.
    #[serde(with = "json::time")]
    pub last_seen: Moment,
    /// Whether it was never the real history: it started empty, or its restore was rolled back.
    pub is_discarded: bool,
}

/// The contents of `records/_history/<id>.record`, after the signature if there is one.
#[derive(Serialize, Deserialize)]
struct RecordFile {
    format: u16,
    archive: String,
    /// The key generation whose signers may have signed the record.
    generation: u32,
    #[serde(flatten)]
    record: HistoryRecord,
}

/// The history records of an archive.
#[derive(Clone, Debug, Default)]
pub struct HistoryRecords {
    /// The valid records, oldest first.
    pub valid: Vec<HistoryRecord>,
    /// The reason why each other record is ignored.
    pub ignored: Vec<String>,
    /// The number of ignored records that are corrupt or unreadable, so that their decision is unknown.
    pub corrupt: usize,
}

impl Archive {
    /// Reads all history records. Needs no private key.
    ///
    /// # Errors
    /// [`Error::Store`], unless the permission to read a record is missing.
    pub fn history_records(&self) -> Result<HistoryRecords, Error> {
        let mut records = HistoryRecords::default();
        let mut listed = match self.store().list(names::HISTORY_RECORDS) {
            Err(error) if error.is_read_refused() => {
                records.ignored.push(error.to_string());
                return Ok(records);
            }
            listed => listed?,
        };
        listed.retain(|found| names::is_history_record(&found.name));
        let contents = self.store().read_each(&listed, MAX_JSON_BYTES);
        for (found, bytes) in listed.iter().zip(contents) {
            let bytes = match bytes {
                Err(error) if error.kind == StoreErrorKind::NotFound => continue,
                Err(error)
                    if !error.is_read_refused() && error.kind != StoreErrorKind::TooLarge =>
                {
                    return Err(error.into());
                }
                bytes => bytes.map_err(Error::from),
            };
            match bytes.and_then(|bytes| self.parse_history_record(&found.name, &bytes)) {
                Ok(record) => records.valid.push(record),
                Err(error) => {
                    let is_foreign = matches!(
                        error,
                        Error::Misplaced { .. }
                            | Error::Unsigned { .. }
                            | Error::WrongSignature { .. }
                    );
                    records.corrupt = records.corrupt.saturating_add(usize::from(!is_foreign));
                    records.ignored.push(error.to_string());
                }
            }
        }
        records.valid.sort_by_key(|record| record.time);
        Ok(records)
    }

    /// Stores a record, signed if the archive requires signatures.
    pub(crate) fn add_history_record(&self, record: &HistoryRecord) -> Result<(), Error> {
        self.check_writable()?;
        let message = to_json(&RecordFile {
            format: FORMAT_VERSION,
            archive: self.id().to_string(),
            generation: self.generation().0,
            record: record.clone(),
        });
        let name = record_name(&message);
        let signed = self.keys().signing.as_ref().map(|key| key.sign_statement(&name, &message));
        match self.store().create(&name, signed.unwrap_or(message)) {
            Err(error) if error.kind == StoreErrorKind::Exists => Ok(()),
            created => Ok(created?),
        }
    }

    /// Copies the valid records about the clusters that `copy` has backups of.
    ///
    /// # Errors
    /// [`Error::Store`].
    pub fn copy_history_records(&self, copy: &Self) -> Result<(), Error> {
        let listed = self.store().list(names::HISTORY_RECORDS)?;
        let bases = if listed.is_empty() { Vec::new() } else { copy.list()?.bases };
        for found in listed.iter().filter(|found| names::is_history_record(&found.name)) {
            let bytes = self.store().read(&found.name, MAX_JSON_BYTES)?;
            let Ok(record) = self.parse_history_record(&found.name, &bytes) else { continue };
            if bases.iter().any(|base| base.cluster() == record.cluster) {
                copy.store().create(&found.name, bytes.into())?;
            }
        }
        Ok(())
    }

    /// Parses the object `name`, and checks its digest and signature.
    pub(crate) fn parse_history_record(
        &self,
        name: &str,
        bytes: &[u8],
    ) -> Result<HistoryRecord, Error> {
        let object = self.store().full_name(name);
        let statement = verify_statement(name, bytes);
        let message = statement.as_ref().map_or(bytes, |(_, message)| message);
        if record_name(message) != name {
            let fault = "the file does not match its checksum".to_owned();
            return Err(Error::Json { object, fault });
        }
        let RecordFile { archive, generation, record, .. } = from_json(&object, message)?;
        if archive != self.id().to_string() {
            let want = format!("archive {}", self.id());
            return Err(Error::Misplaced { object, got: "another archive".to_owned(), want });
        }
        let mut generations = self.keys().generations();
        let keys = generations.find(|public| public.keys.generation == Generation(generation));
        match (keys.map(|public| &public.signers[..]), statement) {
            (Some([]), None) => Ok(record),
            (Some(signers), Some((signer, _))) if signers.contains(&signer) => Ok(record),
            (_, None) => Err(Error::Unsigned { object }),
            (_, Some(_)) => Err(Error::WrongSignature { object }),
        }
    }
}

/// Whether `bytes` match the digest in the name of a record.
pub(super) fn matches_name(name: &str, bytes: &[u8]) -> bool {
    record_name(verify_statement(name, bytes).map_or(bytes, |(_, message)| message)) == name
}

/// The object name of a record. It has a digest of the contents, so that any corruption shows.
fn record_name(message: &[u8]) -> String {
    let digest = DigestDomain::Statement.digest(&[message]);
    names::history_record(ObjectId(digest.first_chunk().copied().unwrap_or_default()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::keys::{EncryptionMode, Protection, SigningKey};
    use crate::store::Store;

    fn record() -> HistoryRecord {
        HistoryRecord {
            event: HistoryEvent::Restore,
            cluster: ClusterId(u64::MAX),
            time: Moment(5000),
            operation: "recover-1".to_owned(),
            continues_from: None,
            first_timeline: Some(TimelineId([1; 16])),
            given_up: Vec::new(),
        }
    }

    fn signed_archive(key: &SigningKey) -> Archive {
        let protection =
            Protection { encryption: EncryptionMode::Unencrypted, signers: vec![key.public()] };
        Archive::init(Store::memory().unwrap(), Moment(0), &protection).unwrap()
    }

    #[test]
    fn every_changed_byte_invalidates_a_record() {
        let key = SigningKey::generate().unwrap();
        let plain = Archive::init_unencrypted(Store::memory().unwrap(), Moment(0)).unwrap();
        for archive in [plain, signed_archive(&key).with_signing_key(key).unwrap()] {
            archive.add_history_record(&record()).unwrap();
            assert_eq!(archive.history_records().unwrap().valid, [record()]);
            let name = archive.store().list(names::HISTORY_RECORDS).unwrap().remove(0).name;
            let bytes = archive.store().read(&name, MAX_JSON_BYTES).unwrap();
            for at in 0..bytes.len() {
                let mut changed = bytes.to_vec();
                changed[at] ^= 1;
                assert!(archive.parse_history_record(&name, &changed).is_err(), "byte {at}");
                assert!(archive.parse_history_record(&name, &bytes[..at]).is_err(), "length {at}");
            }
        }
    }

    #[test]
    fn a_signed_archive_ignores_records_of_other_writers() {
        let archive = signed_archive(&SigningKey::generate().unwrap());
        assert!(matches!(archive.add_history_record(&record()), Err(Error::NoSigningKey { .. })));
        for (time, key) in [(1, None), (2, Some(SigningKey::generate().unwrap()))] {
            let record = HistoryRecord { time: Moment(time), ..record() };
            let file =
                RecordFile { format: 1, archive: archive.id().to_string(), generation: 1, record };
            let message = to_json(&file);
            let name = record_name(&message);
            let signed = key.map(|key| key.sign_statement(&name, &message));
            archive.store().create(&name, signed.unwrap_or(message)).unwrap();
        }
        let records = archive.history_records().unwrap();
        assert_eq!((records.valid.len(), records.ignored.len(), records.corrupt), (0, 2, 0));
    }
}
