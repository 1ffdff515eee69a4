//! Classifies the objects of an archive, and checks whether a version has valid content. The checks
//! need no keys.

use super::Version;
use crate::format::header::MAX_HEADER_LEN;
use crate::format::{ArchiveId, DigestDomain, Header, hex};
use crate::names::{self, KeyName};
use crate::store::error::classify_error;
use crate::store::{StoreErrorKind, probe};
use bytes::Bytes;
use object_store::path::Path;
use object_store::{GetOptions, ObjectStore};
use serde::Deserialize;
use std::ops::Range;

/// Maximum size of a version that is read whole to check it, in bytes.
const MAX_CHECKED_BYTES: u64 = 256 << 20;
/// Maximum size of a key file, or of a JSON file other than a deletion mark, in bytes.
const MAX_SMALL_BYTES: u64 = 1 << 20;

/// The role of an object in an archive.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    /// `archive.json` or the public keys of a later generation.
    PublicKeys,
    KeyFile,
    /// A timeline's file or a writer's claim.
    TimelineJson,
    Base,
    /// A pack, a segment with records, or a member hash.
    Data,
    Heartbeat,
    HostFiles,
    /// The name of a restore point. It can be removed, and given to another backup.
    PointName,
    Mark,
    Verified,
    /// A copy of a small file.
    Copy,
    /// A probe object or a liveness marker.
    Temporary,
    /// A name that an archive does not use.
    Foreign,
}

impl Kind {
    pub(super) fn of(name: &str) -> Self {
        let (folder, _) = name.split_once('/').unwrap_or_default();
        let (_, extension) = name.rsplit_once('.').unwrap_or_default();
        match (folder, extension, names::parse_key(name)) {
            _ if name == names::ARCHIVE => Self::PublicKeys,
            (_, _, Some(KeyName::Public(_))) => Self::PublicKeys,
            (_, _, Some(KeyName::Secret(..))) => Self::KeyFile,
            (names::TIMELINES, "json", _) => Self::TimelineJson,
            (names::TIMELINES, "base", _) => Self::Base,
            (names::TIMELINES, "seg", _)
                if names::parse_segment(name).is_some_and(|it| it.first > it.last) =>
            {
                Self::Heartbeat
            }
            (names::TIMELINES, "pack" | "seg" | "witness", _) => Self::Data,
            (names::TIMELINES, "alive", _) | (probe::FOLDER, _, _) => Self::Temporary,
            (names::HOSTS, "files", _) => Self::HostFiles,
            _ if names::parse_point_name(name).is_some() => Self::PointName,
            (names::PRUNE, _, _) => Self::Mark,
            (names::VERIFIED, _, _) => Self::Verified,
            _ if names::parse_copy(name).is_some() => Self::Copy,
            _ => Self::Foreign,
        }
    }

    /// Whether objects of this kind start with a binary header.
    pub(super) fn has_header(self) -> bool {
        matches!(self, Self::Base | Self::Data | Self::Heartbeat | Self::HostFiles)
    }
}

/// What a valid version says about itself.
#[derive(Clone, Debug, Default)]
pub(super) struct Content {
    /// The archive that it belongs to, if it names one.
    pub archive: Option<ArchiveId>,
    /// Whether an erasure wrote it.
    pub erased: bool,
    /// The objects that a deletion mark lists.
    pub objects: Vec<String>,
    /// The base backup that a name selects.
    pub base: Option<String>,
}

/// The fields of an archive's JSON files that the selection of versions needs.
#[derive(Deserialize)]
struct JsonFile {
    format: u16,
    archive: Option<String>,
    #[serde(default)]
    erased: bool,
    #[serde(default)]
    objects: Vec<String>,
}

/// The field of a name's file that the selection of versions needs.
#[derive(Deserialize)]
struct NameFile {
    base: String,
}

/// Reads a range of one version of an object.
pub(super) async fn read(
    store: &dyn ObjectStore,
    name: &str,
    version: &Version,
    range: Range<u64>,
) -> object_store::Result<Bytes> {
    if range.is_empty() {
        return Ok(Bytes::new());
    }
    let (range, version) = (Some(range.into()), Some(version.id.to_string()));
    let options = GetOptions { range, version, ..GetOptions::default() };
    store.get_opts(&Path::parse(name)?, options).await?.bytes().await
}

/// Checks a version, and returns `None` if it is invalid or has expired. The body that follows a
/// header is read only if `with_body` is set.
pub(super) async fn inspect(
    store: &dyn ObjectStore,
    name: &str,
    version: &Version,
    with_body: bool,
) -> object_store::Result<Option<Content>> {
    let (kind, size) = (Kind::of(name), version.bytes.unwrap_or_default());
    let max_bytes = if kind == Kind::Mark { MAX_CHECKED_BYTES } else { MAX_SMALL_BYTES };
    let len = match kind.has_header() {
        true if with_body && size <= MAX_CHECKED_BYTES => size,
        true => size.min(MAX_HEADER_LEN as u64),
        false if size > max_bytes => return Ok(None),
        false => size,
    };
    match read(store, name, version, 0..len).await {
        Ok(bytes) => Ok(check(name, size, &bytes)),
        Err(object_store::Error::InvalidPath { .. }) => Ok(None),
        Err(error) => match classify_error("", String::new(), &error).kind {
            StoreErrorKind::NotFound => Ok(None),
            _ => Err(error),
        },
    }
}

/// Checks an object of `size` bytes that starts with `bytes`.
fn check(name: &str, size: u64, bytes: &[u8]) -> Option<Content> {
    let kind = Kind::of(name);
    if kind == Kind::KeyFile {
        let Some(KeyName::Secret(_, id)) = names::parse_key(name) else { return None };
        let digest = hex(&DigestDomain::KeyFile.digest(&[bytes]));
        return digest.starts_with(&id.to_string()).then(Content::default);
    }
    if !kind.has_header() {
        let JsonFile { format, archive, erased, objects } = serde_json::from_slice(bytes).ok()?;
        let archive = archive.as_deref().and_then(ArchiveId::parse);
        let is_valid = format > 0 && (archive.is_some() || kind != Kind::PublicKeys);
        let mut content = Content { archive, erased, objects, base: None };
        if kind == Kind::PointName {
            let NameFile { base } = serde_json::from_slice(bytes).ok()?;
            names::timeline_of(&base).and(names::parse_base(&base))?;
            content = Content { base: Some(base), ..Content::default() };
        }
        return is_valid.then_some(content);
    }
    let header = match Header::parse(bytes) {
        Ok(header) => header,
        Err(error) => return error.is_too_new().then(Content::default),
    };
    let is_valid = name.contains(&header.facts.id.to_string())
        && (header.size() as u64).checked_add(header.body_bytes) == Some(size)
        && ((bytes.len() as u64) < size || header.body(bytes).is_ok());
    let (archive, erased) = (Some(header.facts.archive), header.facts.has_erased);
    is_valid.then(|| Content { archive, erased, ..Content::default() })
}
