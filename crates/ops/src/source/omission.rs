//! The data that a source or this host visibly has, and that a restore or an export would lack.
//!
//! Every command that turns a source into a database refuses a non-empty list, until the user accepts
//! the loss. A restore point or a snapshot file that the user chose omits nothing after it.

use super::{AppliedState, Source, SourceKind, WalFault, v2_keys};
use crate::runtime::error::Failure;
use crate::runtime::text::count;
use rekindle_etcd::replay::{Outcome, Stop};
use rekindle_os::advice;
use rekindle_os::advice::Advice;

/// The flags that accept omissions.
#[derive(Clone, Copy, Debug, Default, clap::Args)]
pub struct LossOptions {
    /// Continue although the result lacks data that the source or this host has. The refusal lists
    /// that data.
    #[arg(long)]
    pub accept_loss: bool,
    /// Like --accept-loss, but only for the entries of a data directory's WAL that cannot be read or
    /// applied. They may include acknowledged writes.
    #[arg(long)]
    pub allow_wal_loss: bool,
}

impl LossOptions {
    /// For a restore whose source a recovery has already chosen and checked.
    pub const DECIDED: Self = Self { accept_loss: true, allow_wal_loss: true };
}

/// Data that the result would lack.
#[derive(Clone, Debug)]
pub struct Omission {
    /// What is missing, and why.
    pub description: String,
    /// How to get the data.
    remedy: Advice,
    /// Whether the data is in a member's WAL, so that `--allow-wal-loss` accepts its loss too.
    is_in_wal: bool,
}

impl Omission {
    /// An omission with the advice that gets the data, or that selects a source without omissions.
    pub fn new(description: impl Into<String>, remedy: impl Into<Advice>) -> Self {
        Self { description: description.into(), remedy: remedy.into(), is_in_wal: false }
    }

    fn in_wal(description: String, remedy: &str) -> Self {
        Self { is_in_wal: true, ..Self::new(description, remedy) }
    }
}

/// Everything that one result would lack.
#[derive(Clone, Debug, Default)]
#[must_use = "the user must accept each omission"]
pub struct Omissions(Vec<Omission>);

impl Extend<Omission> for Omissions {
    fn extend<I: IntoIterator<Item = Omission>>(&mut self, more: I) {
        self.0.extend(more);
    }
}

impl Omissions {
    /// The omissions other than the entries of a WAL.
    pub fn without_wal(mut self) -> Self {
        self.0.retain(|omission| !omission.is_in_wal);
        self
    }

    /// Whether the result lacks nothing.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// One description for each omission.
    pub fn descriptions(&self) -> impl Iterator<Item = String> {
        self.0.iter().map(|omission| omission.description.clone())
    }

    /// Refuses unless the list is empty, or the user has given `--accept-loss`.
    ///
    /// # Errors
    /// A refusal that lists each omission with its remedy.
    pub fn ensure_accepted(&self, accept_loss: bool) -> Result<(), Failure> {
        if accept_loss || self.is_empty() {
            return Ok(());
        }
        let is_wal_only = self.0.iter().all(|omission| omission.is_in_wal);
        let flag = if is_wal_only { "--allow-wal-loss" } else { "--accept-loss" };
        let remedies = self.0.iter().fold(advice!("choose one:"), |all, omission| {
            advice!(all, "\n  - ", omission.remedy.clone())
        });
        let descriptions: Vec<_> = self.descriptions().collect();
        Err(Failure::refused(format!("data would be lost: {}", descriptions.join("\n")))
            .remedy(advice!(remedies, format!("\n  - To continue without this data, add {flag}")))
            .or_again_with([flag], "continue without this data"))
    }
}

impl Source {
    /// Adds an omission that was found while the source was opened.
    pub(crate) fn omit(&mut self, omission: Omission) {
        self.omitted.push(omission);
    }

    /// What a database that is built from this source would lack.
    ///
    /// # Errors
    /// The database of a data directory cannot be read.
    pub fn omissions(&self) -> Result<Omissions, Failure> {
        let mut omissions = Omissions(self.omitted.clone());
        omissions.extend(self.wal_omission()?);
        omissions.extend(v2_keys::of_source(self));
        Ok(omissions)
    }

    /// Refuses the `omissions` of a result from this source, unless the user has accepted them.
    pub(crate) fn ensure_accepted(
        &self,
        omissions: Omissions,
        accepted: LossOptions,
    ) -> Result<(), Failure> {
        let omissions = if accepted.allow_wal_loss { omissions.without_wal() } else { omissions };
        omissions.ensure_accepted(accepted.accept_loss).map_err(|failure| failure.about(&self.path))
    }

    /// The entries of a data directory's WAL that cannot be read, or that the replay has not applied.
    fn wal_omission(&self) -> Result<Option<Omission>, Failure> {
        const OTHER_SOURCE: &str =
            "To lose less, use another member's data directory or a newer backup";
        let SourceKind::DataDir(log) = &self.kind else { return Ok(None) };
        let database = AppliedState::of(&self.backend()?.facts()?);
        let at_risk = |cause: String| format!("{cause}. The WAL may have acknowledged writes");
        if log.segments == 0 {
            let remedy = "If the WAL is in another directory, add --source-wal-dir DIR";
            return Ok(Some(Omission::in_wal(at_risk(WalFault::Missing.to_string()), remedy)));
        }
        if let Some(fault) = log.loss(&database) {
            return Ok(Some(Omission::in_wal(at_risk(fault.to_string()), OTHER_SOURCE)));
        }
        Ok(match self.replayed.as_ref().map(|wal| wal.outcome) {
            Some(Outcome { stop: Some(stop @ Stop::Missing(_)), .. }) => {
                Some(Omission::in_wal(at_risk(stop.to_string()), OTHER_SOURCE))
            }
            Some(Outcome { not_applied: entries @ 1.., stop: Some(stop), .. }) => {
                let entries = count(entries, "entry");
                Some(Omission::in_wal(
                    at_risk(format!("{entries} at the end of the WAL cannot be applied: {stop}")),
                    "To apply them, start etcd on a copy of the source directory, stop it, and use \
                     that copy as the source",
                ))
            }
            _ => None,
        })
    }
}
