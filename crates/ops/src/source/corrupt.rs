//! The failures for a corrupt or lost database.

use super::{STDIN_PATH, Source, SourceKind};
use crate::runtime::error::{Failure, FailureKind};
use rekindle_bolt::salvage::Pages;
use rekindle_etcd::{Backend, Error};
use rekindle_os::advice;
use rekindle_os::advice::Advice;
use rekindle_os::command::ShellCommand;
use std::path::Path;

/// The output file in suggested `salvage` commands.
pub const SALVAGED_FILE: &str = "salvaged.db";

/// The command that salvages the database at `source`.
pub fn salvage_command(source: &Path) -> ShellCommand {
    ShellCommand::rekindle("salvage").location(source.display()).flag("--output", SALVAGED_FILE)
}

impl Source {
    /// Whether `salvage` can read this source. It cannot read an archive or standard input.
    pub(super) fn is_salvageable(&self) -> bool {
        !matches!(self.kind, SourceKind::Base(_)) && !self.path.starts_with(STDIN_PATH)
    }

    /// Whether the file has no bytes, or is a database without data.
    pub fn is_empty_database(&self) -> bool {
        Backend::open(self).is_err_and(|error| error.is_empty_database())
    }

    /// The failure for a database that cannot be opened.
    pub(super) fn open_failure(&self, error: Error) -> Failure {
        use rekindle_bolt::Error::NotBolt;
        let is_data_dir = matches!(self.kind, SourceKind::DataDir(_));
        // The rest of the database can be intact if only the meta pages are lost.
        let lost_meta_pages = matches!(error, Error::Bolt(NotBolt { .. }))
            && (is_data_dir || Pages::open(self).is_ok());
        let is_lost = is_data_dir && error.is_empty_database();
        let failure = Failure::from(error).with_path(&self.path);
        if lost_meta_pages {
            failure.of_kind(FailureKind::CorruptDatabase).remedy("use another backup")
        } else if is_lost {
            failure.remedy(lost_database_remedy(&self.path))
        } else {
            failure
        }
    }
}

/// The advice for a data directory whose database is empty or missing.
pub(super) fn lost_database_remedy(data_dir: &Path) -> Advice {
    let doctor = ShellCommand::rekindle("doctor")
        .flag("--data-dir", data_dir.display())
        .purpose("find out how to recover the member");
    advice!("the member's database is lost; run ", doctor, " to find out how to recover the member")
}
