//! Text for people that keeps its claims as values.
//!
//! Invariant: a claim enters a description only together with its sentence. The simulator checks the
//! claims, so it checks what the plan reports.

use super::Step;
use super::loss::{count, keys};
use super::text::member_source_label;
use crate::engine::survey::{Doubt, Surplus};
use std::fmt::{self, Display};
use std::ops::{Add, AddAssign};

/// A statement of a plan or a result on which the user relies.
#[derive(Clone, Debug)]
pub(crate) enum Claim {
    /// All members will be restored from the data of the member with this name.
    RestoresMember(String),
    /// All members will be restored from the salvaged data or the kept copy with this label.
    RestoresLabelled(String),
    /// All members will be restored from the backup.
    RestoresBackup,
    /// A step will be taken. The phrase describes it.
    #[cfg_attr(not(test), expect(dead_code, reason = "only the simulator reads the step"))]
    Step(Step, String),
    /// Revisions will be lost. `place` says where they are, as in "on m0".
    Loss { lost: Surplus, place: String, is_lower_bound: bool },
    /// A line of the backup's own account of the changes after its restore point.
    LaterChange(String),
    /// A copy could not be compared with the one that is kept.
    Uncompared { copy: String, kept: String },
    /// The restored data could not be compared with the data that a rollback returns to.
    UncomparedRollback,
    /// A fact could not be had.
    Doubt(Doubt),
    /// After a rollback, the members have their previous data.
    PreviousDataIsBack,
    /// After a rollback, the previous cluster is available.
    PreviousClusterServes,
}

impl Display for Claim {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        const RESTORED: &str = "All members will be restored from";
        match self {
            Self::RestoresMember(name) => write!(f, "{RESTORED} {}.", member_source_label(name)),
            Self::RestoresLabelled(label) => write!(f, "{RESTORED} {label}."),
            Self::RestoresBackup => write!(f, "{RESTORED} the backup."),
            Self::Step(_, text) | Self::LaterChange(text) => f.write_str(text),
            Self::Loss { lost, place, is_lower_bound } => {
                let bound = if *is_lower_bound { "at least " } else { "" };
                write!(f, "{bound}{} will be lost{}", count(lost, place), keys(lost))
            }
            Self::Uncompared { copy, kept } => {
                write!(f, "{copy} may have writes that {kept} lacks. The two could not be compared")
            }
            Self::UncomparedRollback => f.write_str(
                "all writes made since the recovery may be lost. The current data could not be \
                 compared with the old data",
            ),
            Self::Doubt(doubt) => doubt.fmt(f),
            Self::PreviousDataIsBack => f.write_str("The members have their previous data."),
            Self::PreviousClusterServes => {
                f.write_str("The previous cluster is serving requests again.")
            }
        }
    }
}

/// Text, with the claims that it makes. Text and claims are appended with `+`.
#[derive(Clone, Debug, Default)]
pub(crate) struct Description {
    text: String,
    claims: Vec<Claim>,
}

impl Description {
    /// An indented line.
    pub(super) fn line(content: impl Into<Self>) -> Self {
        Self::from("  ") + content + "\n"
    }

    /// An indented line with a warning.
    pub(super) fn warning(content: impl Into<Self>) -> Self {
        Self::line(Self::from("warning: ") + content)
    }

    pub(crate) fn text(&self) -> &str {
        &self.text
    }

    pub(crate) fn claims(&self) -> &[Claim] {
        &self.claims
    }
}

impl From<Claim> for Description {
    fn from(claim: Claim) -> Self {
        Self { text: claim.to_string(), claims: vec![claim] }
    }
}

impl From<String> for Description {
    fn from(text: String) -> Self {
        Self { text, claims: Vec::new() }
    }
}

impl From<&str> for Description {
    fn from(text: &str) -> Self {
        text.to_owned().into()
    }
}

impl<T: Into<Self>> AddAssign<T> for Description {
    fn add_assign(&mut self, more: T) {
        let Self { text, claims } = more.into();
        self.text += &text;
        self.claims.extend(claims);
    }
}

impl<T: Into<Self>> Add<T> for Description {
    type Output = Self;

    fn add(mut self, more: T) -> Self {
        self += more;
        self
    }
}

impl<T: Into<Self>> Extend<T> for Description {
    fn extend<I: IntoIterator<Item = T>>(&mut self, parts: I) {
        parts.into_iter().for_each(|part| *self += part);
    }
}

impl fmt::Write for Description {
    fn write_str(&mut self, text: &str) -> fmt::Result {
        self.text.write_str(text)
    }
}
