//! Backup and restore of host files, such as certificates and manifests.
//!
//! Invariants of a restore: no file is written outside the target directory, no existing file is
//! lost, no secret is readable by other users at any point, and no empty etcd starts.

mod certificates;
mod collect;
mod defaults;
mod empty_etcd;
mod restore;
mod save;
mod write;

pub use certificates::certificates_in_file;
pub(crate) use defaults::has_etcd_files;
pub use restore::{RestoreFilesOptions, restore};
pub use save::{SaveFilesOptions, save};

/// This machine's host name, under which its files are saved by default.
pub fn local_hostname() -> String {
    rustix::system::uname().nodename().to_string_lossy().into_owned()
}

/// Validates a `--host` value.
fn parse_host(text: &str) -> Result<String, &'static str> {
    if !rekindle_archive::format::files::is_valid_host(text) {
        return Err("a host name can contain only letters, digits, dots, hyphens and underscores");
    }
    Ok(text.to_owned())
}
