//! Backups of host files. They are stored outside the timelines and are always encrypted.

use super::{Archive, object};
use crate::error::Error;
use crate::format::files::{HostFilesBackup, MAX_FILES_BYTES, is_valid_host};
use crate::format::header::{MAX_HEADER_LEN, Moment, ObjectFacts};
use crate::format::{FormatError, ObjectKind, TimelineId};
use crate::names;
use crate::store::ListedObject;
use rekindle_etcd::{ClusterId, MemberId, RaftIndex, RaftTerm, Revision};
use std::collections::{BTreeMap, BTreeSet};

/// The zstd level for host file backups. The level can be high because host files are small.
const ZSTD_LEVEL: i32 = 9;

/// One backup of a host's files, as listed in the archive.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HostFilesEntry {
    /// The object name, relative to the archive.
    pub name: String,
    /// The size of the object in bytes.
    pub bytes: u64,
    /// The host name, taken from the object name. The contents repeat it.
    pub host: String,
    /// The time when the files were saved.
    pub saved_at: Moment,
    /// The number of files, directories and links.
    pub count: u64,
    /// The uncompressed size in bytes.
    pub logical_bytes: u64,
}

impl Archive {
    /// Saves a host's files, and returns the object name.
    ///
    /// # Errors
    /// [`Error::FilesNeedEncryption`] if the archive is not encrypted; [`Error::FilesTooLarge`];
    /// [`Error::Store`].
    pub fn add_host_files(&self, files: &HostFilesBackup, now: Moment) -> Result<String, Error> {
        if !self.is_encrypted() {
            return Err(Error::FilesNeedEncryption { place: self.store().location().to_owned() });
        }
        if !is_valid_host(&files.host) {
            return Err(Error::InvalidHost { host: files.host.clone() });
        }
        let raw = files.encode();
        // Never write an object that a reader would reject.
        HostFilesBackup::parse(&raw)
            .map_err(|error| Error::corrupt("the host file backup", error))?;
        if raw.len() > MAX_FILES_BYTES {
            return Err(Error::FilesTooLarge { max: MAX_FILES_BYTES });
        }
        let facts = ObjectFacts {
            kind: ObjectKind::Files,
            archive: self.id(),
            timeline: TimelineId([0; 16]),
            id: object::random_id()?,
            first: Revision::default(),
            last: Revision::default(),
            compact: None,
            term: RaftTerm(0),
            index: RaftIndex::default(),
            state_at: now,
            ended_at: now,
            records: files.entries.len() as u64,
            keys: 0,
            logical_bytes: raw.len() as u64,
            new_bytes: 0,
            cluster: ClusterId(0),
            member: MemberId(0),
            etcd_version: String::new(),
            has_erased: false,
        };
        let built = object::build(self, &facts, &[&compress(&raw)?])?;
        let name = names::files(&files.host, facts.ended_at, facts.id);
        self.lock_with_keys(BTreeSet::new())?;
        self.store().create(&name, built.bytes)?;
        Ok(name)
    }

    /// Lists the host file backups, sorted by host and time, and the names of the unreadable ones.
    pub fn list_host_files(&self) -> Result<(Vec<HostFilesEntry>, Vec<String>), Error> {
        let mut listed = self.store().list(names::HOSTS)?;
        listed.retain(|found| names::parse_files(&found.name).is_some());
        let starts = self.store().read_starts(listed.clone(), MAX_HEADER_LEN as u64);
        let (mut found, mut unreadable) = (Vec::new(), Vec::new());
        for (listed, start) in listed.into_iter().zip(starts) {
            match start.ok().and_then(|start| self.host_files_entry(&listed, &start)) {
                Some(entry) => found.push(entry),
                None => unreadable.push(listed.name),
            }
        }
        found.sort_by(|a, b| (&a.host, a.saved_at, &a.name).cmp(&(&b.host, b.saved_at, &b.name)));
        Ok((found, unreadable))
    }

    /// The newest backup of each host, by host name. No object is read.
    pub fn newest_host_files(&self) -> Result<BTreeMap<String, ListedObject>, Error> {
        let mut listed = self.store().list(names::HOSTS)?;
        listed.sort_by(|a, b| a.name.cmp(&b.name));
        let with_host =
            |found: ListedObject| Some((names::parse_files(&found.name)?.to_owned(), found));
        Ok(listed.into_iter().filter_map(with_host).collect())
    }

    /// The time of a listed backup, unless its header shows that it is corrupt. A host that only
    /// saves may list these objects, but not read them.
    pub fn host_files_time(&self, listed: &ListedObject) -> Option<Moment> {
        let start = self.store().read_starts(vec![listed.clone()], MAX_HEADER_LEN as u64);
        let start = start.into_iter().next()?.ok();
        let is_usable = start.and_then(|start| self.host_files_entry(listed, &start)).is_some()
            || self.store().read_refusal(&listed.name).is_some();
        names::parse_files_time(&listed.name).filter(|_| is_usable)
    }

    /// Describes a listed backup. `None` if the header in `start` is corrupt.
    fn host_files_entry(&self, listed: &ListedObject, start: &[u8]) -> Option<HostFilesEntry> {
        let ListedObject { name, bytes } = listed;
        let full_name = self.store().full_name(name);
        let header = object::parse(self, &full_name, ObjectKind::Files, start).ok()?;
        let whole = (header.size() as u64).saturating_add(header.body_bytes);
        let ObjectFacts { ended_at: saved_at, records: count, logical_bytes, .. } = header.facts;
        let host = names::parse_files(name)?.to_owned();
        let name = name.clone();
        let entry = HostFilesEntry { name, bytes: *bytes, host, saved_at, count, logical_bytes };
        (whole == *bytes).then_some(entry)
    }

    /// Reads a listed backup. Returns `None` if it is corrupt.
    ///
    /// # Errors
    /// [`Error::Store`]; [`Error::KeyUnavailable`] if no private key for it was given.
    pub fn read_listed_host_files(
        &self,
        listed: &ListedObject,
    ) -> Result<Option<HostFilesBackup>, Error> {
        let bytes = self.store().read(&listed.name, listed.bytes)?;
        match check(self, &listed.name, bytes) {
            Err(error) if error.is_corrupt_or_missing() => Ok(None),
            read => read.map(Some),
        }
    }

    /// Reads a host file backup. Requires a private key.
    ///
    /// # Errors
    /// [`Error::Corrupt`]; [`Error::Store`]; [`Error::KeyUnavailable`] if the key is unavailable.
    pub fn read_host_files(&self, entry: &HostFilesEntry) -> Result<HostFilesBackup, Error> {
        let bytes = self.store().read(&entry.name, entry.bytes)?;
        check(self, &entry.name, bytes)
    }
}

fn compress(raw: &[u8]) -> Result<Vec<u8>, Error> {
    use crate::format::EncodeExt;
    let mut content = Vec::new();
    content.put_varint(raw.len() as u64);
    let packed = zstd::bulk::compress(raw, ZSTD_LEVEL)
        .map_err(|error| Error::Os { what: "compressing host files", cause: error.to_string() })?;
    content.extend(packed);
    Ok(content)
}

/// Verifies and parses a host file backup.
pub(crate) fn check(
    archive: &Archive,
    name: &str,
    bytes: bytes::Bytes,
) -> Result<HostFilesBackup, Error> {
    let full_name = archive.store().full_name(name);
    let damaged = |error| Error::corrupt(&full_name, error);
    let opened = object::open(archive, &full_name, ObjectKind::Files, bytes)?;
    let files = parse(&opened.content).map_err(damaged)?;
    let facts = &opened.header.facts;
    match names::files(&files.host, facts.ended_at, facts.id) == name {
        true => Ok(files),
        false => Err(damaged(FormatError::Invalid { what: "the object name" })),
    }
}

fn parse(content: &[u8]) -> Result<HostFilesBackup, FormatError> {
    let what = "the host file backup";
    let mut cursor = crate::format::Cursor::new(content, what);
    let len = cursor.length()?;
    if len > MAX_FILES_BYTES {
        return Err(FormatError::Invalid { what });
    }
    let raw =
        zstd::bulk::decompress(cursor.rest(), len).map_err(|_| FormatError::Invalid { what })?;
    match raw.len() == len {
        true => HostFilesBackup::parse(&raw),
        false => Err(FormatError::Invalid { what }),
    }
}

/// The host file backups that prune may delete. For each host, these are the backups before the
/// last one saved at or before `oldest`, the time of the oldest restore point. A host's newest
/// backup is always kept, and all are kept if there is no restore point.
pub(crate) fn prunable(listed: &[ListedObject], oldest: Option<Moment>) -> Vec<ListedObject> {
    let Some(oldest) = oldest else { return Vec::new() };
    let mut hosts: BTreeMap<&str, Vec<(Moment, &ListedObject)>> = BTreeMap::new();
    for found in listed {
        let parsed = names::parse_files(&found.name).zip(names::parse_files_time(&found.name));
        if let Some((host, at)) = parsed {
            hosts.entry(host).or_default().push((at, found));
        }
    }
    let mut unneeded = Vec::new();
    for mut of_host in hosts.into_values() {
        of_host.sort_by_key(|(at, found)| (*at, found.name.clone()));
        let stays_from = of_host.iter().rposition(|(at, _)| *at <= oldest).unwrap_or(0);
        unneeded.extend(of_host.into_iter().take(stays_from).map(|(_, found)| found.clone()));
    }
    unneeded
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::format::ObjectId;

    #[test]
    fn keeps_files_that_a_restore_point_may_need() {
        let listed = |host: &str, at: i64| {
            let name = names::files(host, Moment(at), ObjectId([1; 16]));
            ListedObject { name, bytes: 1 }
        };
        let all = [listed("a", 10), listed("a", 20), listed("a", 30), listed("b", 5)];
        let check = |oldest: Option<i64>, want: &[usize]| {
            let want: Vec<_> = want.iter().map(|at| all[*at].clone()).collect();
            assert_eq!(prunable(&all, oldest.map(Moment)), want, "{oldest:?}");
        };
        check(Some(4), &[]);
        check(Some(19), &[]);
        check(Some(20), &[0]);
        check(Some(29), &[0]);
        check(Some(99), &[0, 1]);
        check(None, &[]);
    }
}
