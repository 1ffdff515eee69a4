//! Reads the tar file that OpenShift stores next to its snapshot, with the manifests and
//! certificates of static pods.

use std::collections::BTreeMap;
use std::io::{self, Read};
use std::path::{Component, Path};
use tar::EntryType;

/// Maximum path length on Linux, in bytes.
const PATH_MAX: usize = 4096;

/// The contents of a tar file. Every kept path is relative and stays inside the root.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TarContents {
    /// The kept entries, by path.
    pub entries: BTreeMap<String, TarEntry>,
    /// Paths of the skipped entries: devices, sockets and paths outside the root.
    pub skipped: Vec<String>,
}

/// One entry of a tar file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TarEntry {
    /// Permissions, with set-id and sticky bits.
    pub mode: u32,
    /// User ID of the owner.
    pub uid: u32,
    /// Group ID of the owner.
    pub gid: u32,
    /// Type and contents of the entry.
    pub kind: TarKind,
}

/// Type and contents of a tar entry.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum TarKind {
    /// A directory.
    Directory,
    /// A regular file with its contents.
    File(Vec<u8>),
    /// A symbolic link with its target.
    Link(String),
}

/// Reads a tar file into memory.
///
/// # Errors
/// Fails if the input is unreadable or corrupt, or if its files total more than `max_bytes` bytes.
pub fn untar(input: impl Read, max_bytes: u64) -> io::Result<TarContents> {
    let (mut found, mut left) = (TarContents::default(), max_bytes);
    for entry in tar::Archive::new(input).entries()? {
        let mut entry = entry?;
        let named = entry.path_bytes().into_owned();
        let header = entry.header();
        let (mode, kind) = (header.mode()? & 0o7777, header.entry_type());
        let number = |id: u64| u32::try_from(id).unwrap_or(0);
        let (owner, group) = (number(header.uid()?), number(header.gid()?));
        let target = || -> Option<String> {
            let link = entry.link_name_bytes()?;
            String::from_utf8(link.into_owned()).ok()
        };
        let mut charge = |bytes: usize| {
            let rest = left.checked_sub(bytes as u64);
            left = rest.ok_or_else(|| {
                io::Error::other(format!("the tar file contains more than {max_bytes} bytes"))
            })?;
            Ok::<_, io::Error>(())
        };
        let what = match kind {
            EntryType::Directory => Some(TarKind::Directory),
            EntryType::Symlink => target().map(TarKind::Link),
            // A hard link becomes a copy of its target.
            EntryType::Link => {
                let first = target().and_then(|it| safe_relative_path(it.as_bytes()));
                let what = first.and_then(|it| Some(found.entries.get(&it)?.kind.clone()));
                if let Some(TarKind::File(bytes)) = &what {
                    charge(bytes.len())?;
                }
                what
            }
            EntryType::Regular | EntryType::Continuous => {
                let mut bytes = Vec::new();
                entry.by_ref().take(max_bytes.saturating_add(1)).read_to_end(&mut bytes)?;
                charge(bytes.len())?;
                Some(TarKind::File(bytes))
            }
            _ => None,
        };
        match safe_relative_path(&named).zip(what) {
            // Skip the root directory.
            Some((path, _)) if path.is_empty() => {}
            Some((path, what)) => {
                found.entries.insert(path, TarEntry { mode, uid: owner, gid: group, kind: what });
            }
            None => found.skipped.push(String::from_utf8_lossy(&named).into_owned()),
        }
    }
    Ok(found)
}

/// Normalises a relative path. Returns `None` if it is absolute, contains `..`, is too long or is
/// not UTF-8.
fn safe_relative_path(path: &[u8]) -> Option<String> {
    let mut parts = Vec::new();
    for part in Path::new(std::str::from_utf8(path).ok()?).components() {
        match part {
            Component::Normal(part) => parts.push(part.to_str()?),
            Component::CurDir => {}
            _ => return None,
        }
    }
    Some(parts.join("/")).filter(|path| path.len() < PATH_MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn make_tar(entries: &[(&str, EntryType, &[u8])]) -> Vec<u8> {
        let mut archive = tar::Builder::new(Vec::new());
        for (name, kind, bytes) in entries {
            let mut header = tar::Header::new_gnu();
            header.as_mut_bytes()[..name.len()].copy_from_slice(name.as_bytes());
            header.set_entry_type(*kind);
            header.set_mode(0o600);
            header.set_uid(0);
            header.set_gid(0);
            let is_link = matches!(kind, EntryType::Symlink | EntryType::Link);
            if is_link {
                header.set_link_name(std::str::from_utf8(bytes).unwrap()).unwrap();
            }
            let content = if is_link { &[][..] } else { *bytes };
            header.set_size(content.len() as u64);
            header.set_cksum();
            archive.append(&header, content).unwrap();
        }
        archive.into_inner().unwrap()
    }

    #[test]
    fn reads_files_and_links_and_skips_escaping_paths() {
        let tar = make_tar(&[
            ("./pods/", EntryType::Directory, b""),
            ("./pods/a.yaml", EntryType::Regular, b"kind: Pod"),
            ("pods/b.yaml", EntryType::Symlink, b"a.yaml"),
            ("pods/c.yaml", EntryType::Link, b"pods/a.yaml"),
            ("../etc/passwd", EntryType::Regular, b"root"),
            ("/etc/passwd", EntryType::Regular, b"root"),
            ("pods/device", EntryType::Block, b""),
        ]);
        let found = untar(&*tar, 100).unwrap();
        let names: Vec<_> = found.entries.keys().map(String::as_str).collect();
        assert_eq!(names, ["pods", "pods/a.yaml", "pods/b.yaml", "pods/c.yaml"]);
        assert_eq!(found.entries["pods/c.yaml"].kind, TarKind::File(b"kind: Pod".to_vec()));
        assert_eq!(found.skipped, ["../etc/passwd", "/etc/passwd", "pods/device"]);
        assert!(untar(&*tar, 10).unwrap_err().to_string().contains("more than 10 bytes"));
        assert!(untar(&tar[..600], 100).is_err());
    }
}
