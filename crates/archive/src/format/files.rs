//! The format of a backup of host files: the certificates, manifests and other files that are
//! needed to restore etcd and Kubernetes on a host.
//!
//! ```text
//! files
//!    sized   host name
//!    varint  number of requested paths and notes
//!    sized   each requested path or [`Note`]
//!    varint  number of missing or unreadable paths
//!    sized   each missing or unreadable path
//!    varint  number of entries
//!    for each entry, sorted by path
//!       1       type: 1 directory, 2 file, 3 symbolic link
//!       sized   absolute path
//!       varint  permissions, with set-ID and sticky bits
//!       varint  user ID
//!       varint  group ID
//!       sized   file content or link target
//! ```
//!
//! An object stores this data compressed: the uncompressed size as a varint, then a zstd frame.
//!
//! Invariant: no path can escape the target directory, either directly or through a symbolic link
//! in the same backup.

use super::cursor::{Cursor, EncodeExt};
use super::error::FormatError;

/// Maximum uncompressed size of one backup of host files, in bytes.
pub const MAX_FILES_BYTES: usize = 64 << 20;
/// Mask of the valid permission bits, including the set-ID and sticky bits.
const MODE_MASK: u64 = 0o7777;
/// Maximum length of a host name, as in DNS.
const MAX_HOST_LEN: usize = 253;

/// One backup of a host's files.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct HostFilesBackup {
    /// Name of the host that the files were read from.
    pub host: String,
    /// The paths that were requested, and the encoded notes. Directories are included recursively.
    pub requested: Vec<String>,
    /// Paths that were skipped because they were missing or unreadable, or exceeded the limit.
    pub skipped: Vec<String>,
    /// The saved files, directories and links, sorted by path.
    pub entries: Vec<FileEntry>,
}

/// A fact that a host recorded with its files. It is stored among the requested paths, where a
/// reader that does not know it sees a relative path that does not exist.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Note<'a> {
    /// The host runs this etcd member.
    Member {
        /// The member's name. Empty if it is unknown.
        name: &'a str,
        /// The member's peer URLs, separated by commas. Empty if they are unknown.
        peer_urls: &'a str,
    },
    /// The host runs no member of the cluster.
    NoMember,
    /// The host needs this path, which was not requested.
    Needed(&'a str),
    /// This path was left out on purpose.
    Excluded(&'a str),
}

impl<'a> Note<'a> {
    fn parse(text: &'a str) -> Option<Self> {
        match text.split_once(':')? {
            ("member", "") => Some(Self::NoMember),
            ("member", member) => {
                member.rsplit_once('=').map(|(name, peer_urls)| Self::Member { name, peer_urls })
            }
            ("needed", path) => Some(Self::Needed(path)),
            ("excluded", path) => Some(Self::Excluded(path)),
            _ => None,
        }
    }

    fn encode(self) -> String {
        match self {
            Self::Member { name, peer_urls } => format!("member:{name}={peer_urls}"),
            Self::NoMember => "member:".to_owned(),
            Self::Needed(path) => format!("needed:{path}"),
            Self::Excluded(path) => format!("excluded:{path}"),
        }
    }
}

/// A saved file, directory or symbolic link.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FileEntry {
    /// Absolute path, without a trailing slash.
    pub path: String,
    /// Permission bits, including the set-ID and sticky bits.
    pub mode: u32,
    /// User ID of the owner.
    pub uid: u32,
    /// Group ID of the owner.
    pub gid: u32,
    /// The entry's type and content.
    pub kind: FileKind,
}

/// The type and content of a [`FileEntry`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum FileKind {
    /// A directory. Its children are separate entries.
    Directory,
    /// A regular file and its content.
    File(Vec<u8>),
    /// A symbolic link and its target.
    Link(String),
}

/// Whether `text` is a valid host name: only letters, digits, `.`, `-` and `_`, and no leading dot.
pub fn is_valid_host(text: &str) -> bool {
    let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b".-_".contains(&byte);
    !text.is_empty()
        && text.len() <= MAX_HOST_LEN
        && !text.starts_with('.')
        && text.bytes().all(is_plain)
}

impl HostFilesBackup {
    /// The paths that were requested.
    pub fn requested_paths(&self) -> impl Iterator<Item = &str> {
        self.requested.iter().map(String::as_str).filter(|text| text.starts_with('/'))
    }

    /// The notes that this version knows.
    pub fn notes(&self) -> impl Iterator<Item = Note<'_>> {
        self.requested.iter().filter_map(|text| Note::parse(text))
    }

    /// Records a note.
    pub fn add_note(&mut self, note: Note<'_>) {
        self.requested.push(note.encode());
    }

    /// Serializes the backup, without compression. `entries` must be sorted by path.
    pub fn encode(&self) -> Vec<u8> {
        let mut out = Vec::new();
        out.put_length_prefixed(self.host.as_bytes());
        for paths in [&self.requested, &self.skipped] {
            out.put_varint(paths.len() as u64);
            paths.iter().for_each(|path| out.put_length_prefixed(path.as_bytes()));
        }
        out.put_varint(self.entries.len() as u64);
        for entry in &self.entries {
            let (kind, bytes): (u8, &[u8]) = match &entry.kind {
                FileKind::Directory => (1, &[]),
                FileKind::File(bytes) => (2, bytes),
                FileKind::Link(target) => (3, target.as_bytes()),
            };
            out.push(kind);
            out.put_length_prefixed(entry.path.as_bytes());
            for number in [entry.mode, entry.uid, entry.gid] {
                out.put_varint(number.into());
            }
            out.put_length_prefixed(bytes);
        }
        out
    }

    /// Parses the output of [`Self::encode`].
    ///
    /// # Errors
    /// Fails if the data is malformed, or if a path is out of order, contains `..`, or is below a
    /// file or link.
    pub fn parse(bytes: &[u8]) -> Result<Self, FormatError> {
        let mut cursor = Cursor::new(bytes, "the backup of host files");
        let host = parse_string(&mut cursor)?;
        if !is_valid_host(&host) {
            return Err(cursor.invalid());
        }
        let [asked, left_out] = [parse_strings(&mut cursor)?, parse_strings(&mut cursor)?];
        let mut entries: Vec<FileEntry> = Vec::new();
        // Paths of files and links. No other entry may be below one of them.
        let mut ends = std::collections::BTreeSet::new();
        for _ in 0..cursor.varint()? {
            let entry = FileEntry::parse(&mut cursor)?;
            let is_in_order = entries.last().is_none_or(|last| last.path < entry.path);
            let above = entry.path.match_indices('/').map(|(at, _)| at);
            let is_below = |at: usize| entry.path.get(..at).is_some_and(|it| ends.contains(it));
            if !is_in_order || !is_normalized_path(&entry.path) || above.into_iter().any(is_below) {
                return Err(cursor.invalid());
            }
            if entry.kind != FileKind::Directory {
                ends.insert(entry.path.clone());
            }
            entries.push(entry);
        }
        cursor.expect_end()?;
        Ok(Self { host, requested: asked, skipped: left_out, entries })
    }
}

impl FileEntry {
    fn parse(cursor: &mut Cursor<'_>) -> Result<Self, FormatError> {
        let [kind] = cursor.array()?;
        let path = parse_string(cursor)?;
        let (mode, owner, group) = (cursor.varint()?, cursor.varint()?, cursor.varint()?);
        let bytes = cursor.length_prefixed()?;
        let what = match kind {
            1 if bytes.is_empty() => FileKind::Directory,
            2 => FileKind::File(bytes.to_vec()),
            3 => FileKind::Link(utf8(bytes).ok_or_else(|| cursor.invalid())?),
            _ => return Err(cursor.invalid()),
        };
        let number = |number: u64| u32::try_from(number).map_err(|_| cursor.invalid());
        let mode = number(mode).and_then(|it| match u64::from(it) & !MODE_MASK {
            0 => Ok(it),
            _ => Err(cursor.invalid()),
        })?;
        Ok(Self { path, mode, uid: number(owner)?, gid: number(group)?, kind: what })
    }
}

fn parse_strings(cursor: &mut Cursor<'_>) -> Result<Vec<String>, FormatError> {
    let mut found = Vec::new();
    for _ in 0..cursor.varint()? {
        found.push(parse_string(cursor)?);
    }
    Ok(found)
}

fn parse_string(cursor: &mut Cursor<'_>) -> Result<String, FormatError> {
    let bytes = cursor.length_prefixed()?;
    utf8(bytes).ok_or_else(|| cursor.invalid())
}

fn utf8(bytes: &[u8]) -> Option<String> {
    std::str::from_utf8(bytes).ok().filter(|text| !text.contains('\0')).map(str::to_owned)
}

/// Whether `path` is absolute and normalized: it has no empty, `.` or `..` component.
fn is_normalized_path(path: &str) -> bool {
    let is_step = |step: &str| !["", ".", ".."].contains(&step);
    path.strip_prefix('/').is_some_and(|rest| rest.split('/').all(is_step))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn entry(path: &str, what: FileKind) -> FileEntry {
        FileEntry { path: path.to_owned(), mode: 0o640, uid: 1, gid: 70_000, kind: what }
    }

    fn files(entries: Vec<FileEntry>) -> HostFilesBackup {
        HostFilesBackup {
            host: "node-1.example".to_owned(),
            requested: vec!["/etc/a".to_owned()],
            skipped: vec!["/etc/b".to_owned()],
            entries,
        }
    }

    fn sample_files() -> HostFilesBackup {
        files(vec![
            entry("/etc/a", FileKind::Directory),
            entry("/etc/a/key", FileKind::File(b"secret".to_vec())),
            entry("/etc/a/link", FileKind::Link("../b".to_owned())),
        ])
    }

    #[test]
    fn files_round_trip_and_reject_invalid_input() {
        let bytes = sample_files().encode();
        assert_eq!(HostFilesBackup::parse(&bytes), Ok(sample_files()));
        assert_eq!(HostFilesBackup::parse(&files(Vec::new()).encode()), Ok(files(Vec::new())));
        for length in 0..bytes.len() {
            HostFilesBackup::parse(&bytes[..length]).unwrap_err();
        }
        HostFilesBackup::parse(&[&bytes[..], &[0]].concat()).unwrap_err();
    }

    #[test]
    fn notes_round_trip_beside_the_requested_paths() {
        let member = Note::Member { name: "a=b", peer_urls: "https://a:1,https://b:1" };
        let notes = [member, Note::NoMember, Note::Needed("/a:b"), Note::Excluded("/c")];
        let mut files = sample_files();
        notes.into_iter().for_each(|note| files.add_note(note));
        files.requested.push("later:note".to_owned());
        let read = HostFilesBackup::parse(&files.encode()).unwrap();
        assert_eq!(read.notes().collect::<Vec<_>>(), notes);
        assert_eq!(read.requested_paths().collect::<Vec<_>>(), ["/etc/a"]);
    }

    #[test]
    fn rejects_path_traversal() {
        let check = |entries: Vec<FileEntry>| {
            HostFilesBackup::parse(&files(entries).encode()).unwrap_err();
        };
        let file = |path: &str| entry(path, FileKind::File(Vec::new()));
        for bad in ["", "/", "etc/a", "/etc/../a", "/etc/./a", "/etc//a", "/etc/a/", "..", "/a\0"] {
            check(vec![file(bad)]);
        }
        check(vec![file("/b"), file("/a")]);
        check(vec![file("/a"), file("/a")]);
        check(vec![file("/a"), file("/a/b")]);
        // An entry that sorts between a link and a path below the link must not hide the conflict.
        check(vec![
            entry("/a", FileKind::Link("/etc".to_owned())),
            file("/a-b"),
            file("/a/passwd"),
        ]);
        HostFilesBackup::parse(&files(vec![file("/a"), file("/a-b"), file("/a1/b")]).encode())
            .unwrap();
    }

    #[test]
    fn validates_host_names() {
        assert!(is_valid_host("node-1.example.com") && is_valid_host("N_1"));
        for bad in ["", ".", "..", ".a", "a/b", "a b", "ä", &"a".repeat(254)] {
            assert!(!is_valid_host(bad), "{bad}");
        }
        let mut bad = sample_files();
        bad.host = "../x".to_owned();
        HostFilesBackup::parse(&bad.encode()).unwrap_err();
    }
}
