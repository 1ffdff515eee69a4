//! `rekindle save-files` and `rekindle restore-files`: backups of a host's certificates, manifests
//! and configuration.

pub(crate) mod restore;
pub(crate) mod save;

pub(crate) use restore::{RestoreFilesArgs, run as restore};
pub(crate) use save::{SaveFilesArgs, run as save};

use crate::ops::error::Failure;
use rekindle_archive::Error;
use rekindle_archive::format::files::is_valid_host;

/// This machine's host name, under which its files are saved by default.
fn local_hostname() -> String {
    rustix::system::uname().nodename().to_string_lossy().into_owned()
}

/// Validates a `--host` value.
fn parse_host(text: &str) -> Result<String, String> {
    match is_valid_host(text) {
        true => Ok(text.to_owned()),
        false => Err("a host name can contain only letters, digits, dots, hyphens and underscores"
            .to_owned()),
    }
}

/// Converts an archive's rejection of host files into a failure with a remedy; `None` for other
/// errors.
pub(crate) fn host_files_failure(error: &Error) -> Option<Failure> {
    let message = error.to_string();
    match error {
        Error::FilesNeedEncryption { .. } => Some(Failure::refused(message).remedy(
            "use an encrypted archive (rekindle archive init ARCHIVE --recipient age1...), \
             because these files give full control of the cluster",
        )),
        Error::FilesTooLarge { .. } => Some(Failure::usage(message).remedy("save fewer paths")),
        Error::InvalidHost { .. } => {
            Some(Failure::usage(message).remedy("set a valid host name with --host"))
        }
        _ => None,
    }
}
