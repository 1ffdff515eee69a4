//! `rekindle archive`: commands that create, inspect and maintain archives.

mod copy;
mod export;
mod forget;
mod init;
mod list;
mod probe;
mod prune;
mod rekey;
mod repair;
mod stats;
mod verify;

pub(crate) use forget::ForgetArgs;
pub(crate) use init::ensure_empty;
pub(crate) use probe::check_for_archive;
pub(crate) use prune::{PruneArgs, RetentionArgs};

use crate::args::ArchiveCommand;
use crate::ops::error::Failure;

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
        ArchiveCommand::Import(args) => crate::ops::import::run(args),
    }
}
