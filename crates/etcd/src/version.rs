//! etcd versions: which one wrote a database, which ones can start on it, and their known bugs.

use std::fmt;

/// A version of etcd, such as 3.6.16. A database records only the major and minor version.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Version {
    /// The major version, so far always 3.
    pub major: u32,
    /// The minor version.
    pub minor: u32,
    /// The patch version, which is 0 in the versions that etcd stores.
    pub patch: u32,
}

impl Version {
    /// Creates a version from its three numbers.
    pub const fn new(major: u32, minor: u32, patch: u32) -> Self {
        Self { major, minor, patch }
    }

    /// Parses a version such as `3.6.16`. A leading `v` and a suffix after `-` or `+` are ignored.
    pub fn parse(text: &str) -> Option<Self> {
        let text = text.trim().trim_start_matches('v');
        let numbers = text.split(['-', '+']).next()?;
        let mut parts = numbers.split('.').map(|part| part.parse().ok());
        let version = Self::new(parts.next()??, parts.next()??, parts.next().unwrap_or(Some(0))?);
        parts.next().is_none().then_some(version)
    }

    /// The release line, such as 3.6.
    pub const fn line(self) -> Line {
        Line { major: self.major, minor: self.minor }
    }
}

impl fmt::Display for Version {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}.{}", self.major, self.minor, self.patch)
    }
}

/// A release line of etcd, such as 3.6.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Line {
    /// The major version, so far always 3.
    pub major: u32,
    /// The minor version.
    pub minor: u32,
}

impl Line {
    /// etcd 3.4.
    pub const V3_4: Self = Self { major: 3, minor: 4 };
    /// etcd 3.5.
    pub const V3_5: Self = Self { major: 3, minor: 5 };
    /// etcd 3.6.
    pub const V3_6: Self = Self { major: 3, minor: 6 };
    /// etcd 3.7.
    pub const V3_7: Self = Self { major: 3, minor: 7 };
}

impl fmt::Display for Line {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}", self.major, self.minor)
    }
}

/// The metadata that shows which etcd version wrote a database.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Marks {
    /// `storageVersion` of bucket `meta` (since 3.6).
    pub storage: Option<Version>,
    /// `clusterVersion` of bucket `cluster`.
    pub cluster: Option<Version>,
    /// Whether the `meta` bucket has the key `term` (since 3.5).
    pub has_term: bool,
}

impl Marks {
    /// The release line of the database's schema (etcd `server/storage/schema/schema.go`,
    /// UnsafeDetectSchemaVersion). This is the storage version if there is one, otherwise 3.5 if a
    /// term is stored, and otherwise 3.4.
    pub fn format(&self) -> Line {
        match (self.storage, self.has_term) {
            (Some(version), _) => version.line(),
            (None, true) => Line::V3_5,
            (None, false) => Line::V3_4,
        }
    }

    /// The release line that the cluster ran: the newer of the storage and the cluster version.
    /// `None` if neither identifies it, because all lines up to 3.4 have the same schema.
    pub fn written_by(&self) -> Option<Line> {
        let format = Some(self.format()).filter(|line| *line > Line::V3_4);
        // Every cluster starts at version 3.0, until its members have agreed on their own.
        let cluster = self.cluster.map(Version::line).filter(|line| line.minor > 0);
        // A restore stores a term, which is all that marks the schema of 3.5, and 3.4 ignores it.
        cluster.filter(|_| self.storage.is_none()).or(format.max(cluster))
    }

    /// Whether etcd of release line `line` starts on a data directory restored from this database.
    ///
    /// Each combination was tested: 3.6 refuses a newer storage version, and 3.7 a newer cluster
    /// version. 3.4 and 3.5 check neither, but etcd does not support such a downgrade.
    pub fn boots_on(&self, line: Line) -> Boots {
        let from = self.written_by().unwrap_or(self.format());
        if line >= from {
            Boots::Yes
        } else if line >= Line::V3_6 {
            Boots::No
        } else {
            Boots::Unsupported
        }
    }
}

/// Whether a release line of etcd starts on a database.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Boots {
    /// etcd starts.
    Yes,
    /// etcd starts, but does not support this downgrade.
    Unsupported,
    /// etcd refuses to start.
    No,
}

/// A known bug of some etcd versions that affects backups.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Advisory {
    /// The effect of the bug, and the recommended action.
    pub text: &'static str,
    /// The etcd issue, pull request or CVE that describes the bug.
    pub reference: &'static str,
    /// The ranges of affected versions, each as the first affected and the first fixed version.
    affected: &'static [(Version, Version)],
}

const fn from_to(minor: u32, from: u32, fixed: u32) -> (Version, Version) {
    (Version::new(3, minor, from), Version::new(3, minor, fixed))
}

/// The bugs that cause a warning when a member with an affected version is backed up.
const ADVISORIES: [Advisory; 5] = [
    Advisory {
        text: "members of this version can silently become inconsistent after a crash. Compare \
               the HashKV of all members, and upgrade etcd",
        reference: "postmortem v3.5-data-inconsistency, issue 13766",
        affected: &[from_to(5, 0, 3)],
    },
    Advisory {
        text: "in this version, a crash during defragmentation can leave a member with an \
               inconsistent revision. Upgrade etcd",
        reference: "PR 14733",
        affected: &[from_to(5, 0, 6)],
    },
    Advisory {
        text: "in this version, the revision can decrease after a crash during compaction. \
               Upgrade etcd",
        reference: "issue 17780",
        affected: &[from_to(4, 0, 32), from_to(5, 0, 14)],
    },
    Advisory {
        text: "this version has a bug that can lose a deletion during compaction, so that \
               watchers miss it. Upgrade etcd",
        reference: "issues 18089, 19179",
        affected: &[from_to(4, 0, 36), from_to(5, 0, 18)],
    },
    Advisory {
        text: "in this version, transactions can bypass role-based access control to read keys. \
               Upgrade etcd",
        reference: "CVE-2026-44283",
        affected: &[from_to(4, 0, 44), from_to(5, 0, 30), from_to(6, 0, 11)],
    },
];

/// The advisories that apply to `version`.
pub fn advisories(version: Version) -> impl Iterator<Item = &'static Advisory> {
    let hit = move |range: &(Version, Version)| range.0 <= version && version < range.1;
    ADVISORIES.iter().filter(move |advisory| advisory.affected.iter().any(hit))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn versions_are_read() {
        assert_eq!(Version::parse("3.6.16"), Some(Version::new(3, 6, 16)));
        assert_eq!(Version::parse("v3.7.0-rc.1"), Some(Version::new(3, 7, 0)));
        assert_eq!(Version::parse("3.5"), Some(Version::new(3, 5, 0)));
        for bad in ["", "3", "3.x.1", "3.6.1.2", "3.6."] {
            assert_eq!(Version::parse(bad), None, "{bad}");
        }
    }

    #[test]
    fn database_starts_on_its_own_and_later_release_lines() {
        let marks = |storage: &str, cluster: &str, has_term| Marks {
            storage: Version::parse(storage),
            cluster: Version::parse(cluster),
            has_term,
        };
        let boots = |marks: Marks| {
            [Line::V3_4, Line::V3_5, Line::V3_6, Line::V3_7].map(|line| marks.boots_on(line))
        };
        use Boots::{No, Unsupported, Yes};
        assert_eq!(boots(marks("", "3.4.0", false)), [Yes; 4]);
        assert_eq!(boots(marks("", "3.4.0", true)), [Yes; 4]);
        assert_eq!(boots(marks("", "3.5.0", true)), [Unsupported, Yes, Yes, Yes]);
        assert_eq!(boots(marks("3.6.0", "3.6.0", true)), [Unsupported, Unsupported, Yes, Yes]);
        assert_eq!(boots(marks("3.7.0", "3.7.0", true)), [Unsupported, Unsupported, No, Yes]);
        // During an upgrade, the storage version is still the older one.
        assert_eq!(boots(marks("3.6.0", "3.7.0", true)), [Unsupported, Unsupported, No, Yes]);
        assert_eq!(marks("", "", false).format(), Line::V3_4);
        assert_eq!(marks("", "", true).format(), Line::V3_5);
        assert_eq!(marks("", "3.2.0", false).written_by(), Some(Line { major: 3, minor: 2 }));
        assert_eq!(marks("", "3.0.0", true).written_by(), Some(Line::V3_5));
        assert_eq!(marks("", "", false).written_by(), None);
    }

    #[test]
    fn advisories_end_at_the_fixed_version() {
        let references = |text: &str| -> Vec<_> {
            advisories(Version::parse(text).unwrap()).map(|a| a.reference).collect()
        };
        assert_eq!(references("3.5.2").len(), 5);
        assert_eq!(references("3.5.3").len(), 4);
        assert_eq!(references("3.6.10"), ["CVE-2026-44283"]);
        assert_eq!(references("3.6.11"), [""; 0]);
        assert_eq!(references("3.7.3"), [""; 0]);
    }
}
