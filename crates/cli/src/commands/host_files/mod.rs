//! `rekindle save-files` and `rekindle restore-files`: backups of a host's certificates, manifests
//! and configuration.

pub(crate) mod restore;
pub(crate) mod save;

pub(crate) use restore::RestoreFilesArgs;
pub(crate) use save::SaveFilesArgs;

use rekindle_archive::format::files::is_valid_host;

/// Validates a `--host` value.
fn parse_host(text: &str) -> Result<String, String> {
    match is_valid_host(text) {
        true => Ok(text.to_owned()),
        false => Err("a host name can contain only letters, digits, dots, hyphens and underscores"
            .to_owned()),
    }
}
