//! A copy of the configured manifest in the state directory.
//!
//! A static pod is stopped by moving its manifest away. The copy still has the endpoint and the
//! certificate paths, so that monitoring and backups continue through the other members.

use super::Manifest;
use crate::runtime::context::Context;
use crate::runtime::error::Failure;
use rekindle_os::fs::{Durability, write_atomic};
use rekindle_protocol::exit::Code;
use std::path::Path;

const CACHE_FILE: &str = "manifest.yaml";

impl Manifest {
    /// Reads a manifest and keeps a copy in `state`. Uses that copy while the manifest is missing.
    /// Only for connecting: a command that changes data must read the manifest itself.
    pub(crate) fn read_or_cached(
        context: &Context,
        path: &Path,
        state: &Path,
    ) -> Result<Self, Failure> {
        // A copy of another path must not be used after the configuration changes.
        let heading = format!("# Copy of {path:?}\n");
        let copy = std::fs::read_to_string(state.join(CACHE_FILE)).unwrap_or_default();
        match (Self::read(path), copy.strip_prefix(&heading)) {
            (Ok(manifest), remembered) => {
                if remembered != Some(&manifest.yaml) {
                    // Without the copy, commands fail only while the manifest is missing. The
                    // copy is private, because a manifest may contain secrets.
                    let text = heading + &manifest.yaml;
                    let _ = write_atomic(&state.join(CACHE_FILE), text, 0o600, Durability::Cached);
                }
                Ok(manifest)
            }
            (Err(failure), Some(yaml)) if failure.code == Code::NotFound => {
                context.warn(format!(
                    "manifest {} is missing; using the endpoint and certificates from \
                     its last saved copy",
                    path.display()
                ));
                Self::parse(path, yaml)
            }
            (Err(failure), _) => Err(failure),
        }
    }
}
