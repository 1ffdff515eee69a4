//! The host's mount points.

use crate::runtime::error::Failure;
use std::path::{Path, PathBuf};

/// The list of the file systems that are mounted at boot.
pub(crate) const FSTAB: &str = "/etc/fstab";

/// All mount points, from the fifth field of `/proc/self/mountinfo` (see proc(5)).
pub(crate) fn mount_points() -> Result<Vec<PathBuf>, Failure> {
    let path = Path::new("/proc/self/mountinfo");
    let text =
        std::fs::read_to_string(path).map_err(|error| Failure::io("reading", path, &error))?;
    Ok(text.lines().filter_map(|line| line.split(' ').nth(4)).map(unescape).collect())
}

/// The mount points in fstab(5): the second field of each line.
pub(crate) fn fstab_mount_points(fstab: &str) -> impl Iterator<Item = PathBuf> {
    let lines = fstab.lines().filter(|line| !line.trim_start().starts_with('#'));
    let points = lines.filter_map(|line| line.split_whitespace().nth(1)).map(unescape);
    points.filter(|point| point.is_absolute() && point.parent().is_some())
}

/// Decodes the octal escapes in a field of mountinfo or fstab(5).
pub(crate) fn unescape(field: &str) -> PathBuf {
    let mut text = String::new();
    let mut rest = field;
    while let Some((before, after)) = rest.split_once('\\') {
        text += before;
        let code = after.get(..3).and_then(|digits| u8::from_str_radix(digits, 8).ok());
        match code {
            Some(code) => {
                text.push(char::from(code));
                rest = &after[3..];
            }
            None => {
                text.push('\\');
                rest = after;
            }
        }
    }
    PathBuf::from(text + rest)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn mount_points_are_unescaped() {
        assert_eq!(unescape("/mnt/a\\040b\\134c"), Path::new("/mnt/a b\\c"));
        assert_eq!(unescape("/var/lib/etcd"), Path::new("/var/lib/etcd"));
    }
}
