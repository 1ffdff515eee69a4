//! A copy of the configured manifest in the state directory.
//!
//! A static pod is stopped by moving its manifest away. The copy still has the endpoint and the
//! certificate paths, so that monitoring and backups continue through the other members.

use super::Manifest;
use crate::ops::error::Failure;
use rekindle_protocol::exit::Code;
use std::io::{self, Write};
use std::path::Path;

const CACHE_FILE: &str = "manifest.yaml";

impl Manifest {
    /// Reads a manifest and keeps a copy in `state`. Uses that copy while the manifest is missing.
    /// Only for connecting: a command that changes data must read the manifest itself.
    pub(crate) fn read_or_cached(path: &Path, state: &Path) -> Result<Self, Failure> {
        // A copy of another path must not be used after the configuration changes.
        let heading = format!("# Copy of {path:?}\n");
        let copy = std::fs::read_to_string(state.join(CACHE_FILE)).unwrap_or_default();
        match (Self::read(path), copy.strip_prefix(&heading)) {
            (Ok(manifest), remembered) => {
                if remembered != Some(&manifest.yaml) {
                    // Without the copy, commands fail only while the manifest is missing.
                    let _ = write_cache(state, &(heading + &manifest.yaml));
                }
                Ok(manifest)
            }
            (Err(failure), Some(yaml)) if failure.code == Code::NotFound => {
                eprintln!(
                    "warning: manifest {} is missing; using the endpoint and certificates from \
                     its last saved copy",
                    path.display()
                );
                Self::parse(path, yaml)
            }
            (Err(failure), _) => Err(failure),
        }
    }
}

/// Replaces the copy atomically. Its mode is 0600, because a manifest may contain secrets.
fn write_cache(state: &Path, text: &str) -> io::Result<()> {
    let mut file = tempfile::NamedTempFile::new_in(state)?;
    file.write_all(text.as_bytes())?;
    file.persist(state.join(CACHE_FILE))?;
    Ok(())
}
