//! `rekindle archive`: commands that create, inspect and maintain archives.

mod copy;
mod export;
mod failure;
mod forget;
mod init;
mod key_args;
mod key_files;
mod list;
mod pin;
mod place;
mod point;
mod probe;
mod prune;
mod rekey;
mod remains;
mod repair;
mod stats;
mod succession;
mod verify;

pub(crate) use forget::ForgetArgs;
pub(crate) use init::ensure_empty;
pub(crate) use key_args::parse_fingerprint;
pub(crate) use key_args::{
    CaptureKeyArgs, EncryptArgs, ProtectionArgs, ReadKeyArgs, RekeyArgs, WriteKeyArgs,
};
pub(crate) use key_files::{
    create_signing_key, load_identities, read_recipients, read_signing_key, unlock,
    with_signing_key,
};
pub(crate) use pin::KeyPin;
pub(crate) use place::{
    open_archive, open_archive_at, open_configured, parse_source, try_open_archive,
};
pub(crate) use point::{PointSpec, ResolvedPoint};
pub(crate) use probe::check_for_archive;
pub(crate) use prune::{PruneArgs, RetentionArgs};
pub(crate) use remains::suggest_intact_point;
pub(crate) use succession::{ClusterSpan, predecessor_of, successors_of};

use crate::args::ArchiveCommand;
use crate::failure::Failure;
use jiff::Timestamp;
use rekindle_archive::format::header::Moment;

pub(crate) fn run(command: &ArchiveCommand) -> Result<(), Failure> {
    match command {
        ArchiveCommand::Init(args) => init::run(args),
        ArchiveCommand::Probe(args) => probe::run(args),
        ArchiveCommand::List(args) => list::run(args),
        ArchiveCommand::Verify(args) => verify::run(args),
        ArchiveCommand::Export(args) => export::run(args),
        ArchiveCommand::Stats(args) => stats::run(args),
        ArchiveCommand::Copy(args) => copy::run(args),
        ArchiveCommand::Repair(args) => repair::run(args),
        ArchiveCommand::Rekey(args) => rekey::run(args),
        ArchiveCommand::Prune(args) => prune::run(args),
        ArchiveCommand::Forget(args) => forget::run(args),
        ArchiveCommand::Import(args) => crate::import::run(args),
    }
}

/// Sets the umask so that only the owner can read the files that this process creates.
pub(crate) fn set_private_umask() {
    rustix::process::umask(rustix::fs::Mode::from_raw_mode(0o077));
}

/// Formats a time as RFC 3339 in UTC. It keeps the milliseconds, so that the printed time selects
/// the same restore point.
pub(crate) fn format_time(moment: Moment) -> String {
    let at = Timestamp::from_millisecond(moment.0).unwrap_or_default();
    at.strftime("%Y-%m-%dT%H:%M:%S%.3fZ").to_string()
}

/// The current time, for object headers.
pub(crate) fn now() -> Moment {
    Moment(Timestamp::now().as_millisecond())
}
