//! `rekindle save-files` and `rekindle restore-files`: backups of a host's certificates, manifests
//! and configuration.

mod restore;
mod save;

pub(crate) use restore::{RestoreFilesArgs, run as restore};
pub(crate) use save::{SaveFilesArgs, run as save};

use crate::failure::Failure;
use rekindle_archive::Error;
use rekindle_archive::format::files::is_host;

/// This machine's host name, under which its files are saved by default.
fn this_host() -> String {
    rustix::system::uname().nodename().to_string_lossy().into_owned()
}

/// Validates a `--host` value.
fn parse_host(text: &str) -> Result<String, String> {
    match is_host(text) {
        true => Ok(text.to_owned()),
        false => Err("a host name can contain only letters, digits, dots, hyphens and underscores"
            .to_owned()),
    }
}

/// Converts an archive's rejection of host files into a failure with a remedy; `None` for other
/// errors.
pub(crate) fn refused(error: &Error) -> Option<Failure> {
    let what = error.to_string();
    match error {
        Error::FilesUnsealed { .. } => Some(Failure::refused(what).remedy(
            "use an encrypted archive (rekindle archive init ARCHIVE --recipient age1...), \
             because these files give full control of the cluster",
        )),
        Error::FilesTooLarge { .. } => Some(Failure::usage(what).remedy("save fewer paths")),
        Error::NoHost { .. } => {
            Some(Failure::usage(what).remedy("set a valid host name with --host"))
        }
        _ => None,
    }
}
