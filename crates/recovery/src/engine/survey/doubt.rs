//! The facts that a survey could not get. A plan warns about each.

use rekindle_os::text::escape_controls;
use std::fmt;

/// A copy or a server that could not be read.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Doubt {
    /// An archive or a journal was not read, as this message says.
    UnreadBackup(String),
    /// The cluster was not compared with its backups, for this cause.
    NotCompared(String),
    /// The archives were not watched for the writes of absent members, for this cause.
    NotWatched(String),
    /// Another cluster answers at these endpoints, but does not list its members.
    UnlistedRival(Vec<String>),
    /// The host of a former member could not be inspected.
    FormerMember { member: String, cause: String },
    /// A member's data may exist, but cannot be read.
    UnreadableDisk { member: String, cause: String },
}

impl fmt::Display for Doubt {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::UnreadBackup(message) => f.write_str(message),
            Self::NotCompared(cause) => {
                write!(f, "the cluster was not compared with its backups: {cause}")
            }
            Self::NotWatched(cause) => {
                write!(f, "cannot tell whether the absent members still commit writes: {cause}")
            }
            Self::UnlistedRival(endpoints) => write!(
                f,
                "another cluster answers at {}, but its members could not be listed",
                endpoints.join(", ")
            ),
            Self::FormerMember { member, cause } => write!(
                f,
                "the former member {member} may have other data, but its host could not be \
                 inspected ({cause})"
            ),
            Self::UnreadableDisk { member, cause } => write!(
                f,
                "the data of {} cannot be read, and may have newer writes. Cause: {cause}",
                escape_controls(member)
            ),
        }
    }
}
