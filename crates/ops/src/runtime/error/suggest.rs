//! The commands that many failures suggest.
//!
//! Code that fails rarely knows which archive or backup the user named, so these commands have an
//! [`Input`] in its place. [`crate::source::completion`] supplies it, and adds the user's access flags.

use rekindle_os::command::{Input, ShellCommand};
use rekindle_protocol::suggestion::Suggestion;

const NEW_ARCHIVE: Input =
    Input::new("NEW_ARCHIVE", "an empty directory or prefix for the archive");
const NEW_SNAPSHOT: Input = Input::new("NEW_FILE", "the path of the snapshot file to write");
/// A public key in a suggested command.
pub const PUBLIC_KEY: Input = Input::new("KEY", "a public key");
/// Follows a suggested `archive init`, for a user who has no key yet.
pub const RECIPIENT_HINT: &str =
    ". KEY is your public key. If you have none, use --generate-keys FILE instead of --recipient";

fn on_archive(subcommand: &'static str) -> ShellCommand {
    ShellCommand::rekindle(subcommand).input(Input::ARCHIVE)
}

/// `rekindle archive list`.
pub(crate) fn list_points() -> Suggestion {
    on_archive("archive list").purpose("list the restore points")
}

/// `rekindle archive verify`.
pub(crate) fn verify_archive() -> Suggestion {
    on_archive("archive verify").purpose("find the corrupt and missing objects")
}

/// `rekindle archive verify --level proven`.
pub(crate) fn prove_archive() -> Suggestion {
    on_archive("archive verify")
        .args(["--level", "proven"])
        .purpose("compare the backups with the hashes that etcd reported")
}

/// `rekindle archive repair`.
pub(crate) fn repair_archive() -> Suggestion {
    on_archive("archive repair")
        .input_flag("--from", Input::COPY)
        .purpose("repair the archive from a copy")
}

/// `rekindle archive repair --accept-loss`.
pub(crate) fn accept_loss() -> Suggestion {
    on_archive("archive repair").arg("--accept-loss").purpose("give up the lost restore points")
}

/// `rekindle archive init`, for another archive than the one in use.
pub fn create_archive() -> Suggestion {
    ShellCommand::rekindle("archive init")
        .input(NEW_ARCHIVE)
        .input_flag("--recipient", PUBLIC_KEY)
        .purpose("create an encrypted archive")
}

/// `rekindle save ARCHIVE --full`.
pub(crate) fn save_base_backup() -> Suggestion {
    on_archive("save").arg("--full").purpose("take a base backup that needs no earlier object")
}

/// `rekindle save NEW_FILE`.
pub fn save_snapshot() -> Suggestion {
    ShellCommand::rekindle("save").input(NEW_SNAPSHOT).purpose("take a snapshot")
}

/// `rekindle save NEW_FILE --allow-no-quorum`.
pub(crate) fn save_without_quorum() -> Suggestion {
    ShellCommand::rekindle("save")
        .input(NEW_SNAPSHOT)
        .arg("--allow-no-quorum")
        .purpose("save the data of one member")
}

/// `rekindle status`.
pub(crate) fn inspect_backup() -> Suggestion {
    ShellCommand::rekindle("status")
        .input(Input::BACKUP)
        .purpose("show the contents and the problems of the backup")
}

/// `rekindle check`.
pub fn check_cluster() -> Suggestion {
    ShellCommand::rekindle("check").purpose("show the state of each member")
}

/// `rekindle replace`.
pub(crate) fn replace_member() -> Suggestion {
    ShellCommand::rekindle("replace").purpose("rebuild this host's member from the other members")
}
