//! Gathers this host's files for one save, and explains what is not among them.

use super::collect::{CollectedFiles, collect};
use super::defaults::{RequiredFiles, default_files, find_etcd, listed_files};
use super::exclude::Exclusion;
use super::local_member;
use super::needs::{Importance, MemberIdentity, Needs};
use super::tree::LocalTree;
use crate::access::agent::is_agent_job;
use crate::local_etcd::{LocalEtcd, Selector, discover};
use crate::runtime::context::Context;
use crate::runtime::error::Failure;
use crate::runtime::text::format_bytes;
use rekindle_archive::format::files::HostFilesBackup;
use rekindle_archive::format::files::{MAX_FILES_BYTES, Note};
use rekindle_protocol::exit::Code;
use std::path::Path;

/// Maximum number of paths that are named for each reason.
const PATHS_SHOWN_MAX: usize = 20;

pub(super) struct LocalFiles {
    pub found: CollectedFiles,
    pub etcd: Option<LocalEtcd>,
    /// The paths that must exist.
    listed: Vec<String>,
    /// The selected files that a component needs.
    needed: Vec<String>,
    required: RequiredFiles,
}

/// The files that `save-files` saves by default, and those of `paths` that exist.
pub fn read_local(context: &Context, host: &str, paths: &[String]) -> HostFilesBackup {
    let (needs, etcd) = (Needs::of(&LocalTree), find_etcd(context));
    let (mut selection, _) = default_files(context, etcd.as_ref(), &needs);
    let existing = paths.iter().filter(|path| path.starts_with('/') && Path::new(path).exists());
    selection.listed.extend(existing.cloned());
    selection.listed.sort();
    selection.listed.dedup();
    let mut files = collect(host, &selection).files;
    local_member::record(&mut files, &needs, etcd.as_ref(), None);
    files
}

impl LocalFiles {
    /// Reads `paths`, or the default files if there are none. `members` is the cluster's list.
    pub(super) fn read(
        context: &Context,
        host: &str,
        paths: &[String],
        members: Option<&[MemberIdentity]>,
    ) -> Self {
        let needs = Needs::of(&LocalTree);
        let etcd = match paths {
            [] => find_etcd(context),
            _ => discover(context, Selector::default()).ok().flatten(),
        };
        let (selection, required) = match paths {
            [] => default_files(context, etcd.as_ref(), &needs),
            _ => (listed_files(context, paths, &needs), RequiredFiles::new()),
        };
        let mut found = collect(host, &selection);
        local_member::record(&mut found.files, &needs, etcd.as_ref(), members);
        // Without the manifests among the files, nothing else would show what the list omits.
        for (path, _) in needs.at_least(Importance::Required) {
            let real = path.canonicalize().unwrap_or_else(|_| path.clone());
            let is_saved = found.files.entries.iter().any(|entry| Path::new(&entry.path) == real);
            if let Some(path) =
                path.to_str().filter(|it| !is_saved && !selection.needed.contains(*it))
            {
                found.files.add_note(Note::Needed(path));
            }
        }
        let needed = selection.needed.into_iter().collect();
        Self { found, etcd, listed: selection.listed, needed, required }
    }

    pub(super) fn nothing_to_save(&self) -> Failure {
        let CollectedFiles { unreadable, excluded, too_large, .. } = &self.found;
        let why = if let Some((path, why)) = unreadable.first() {
            format!("cannot read {path}: {why}")
        } else if let Some((path, why)) = excluded.first() {
            format!("{path} is {}", why.describe())
        } else if let Some(path) = too_large.first() {
            return Failure::usage(format!("cannot save {path}: {}", limit_text()));
        } else if self.listed.is_empty() {
            "this host has none of the default paths".to_owned()
        } else {
            format!("none of {} exists on this host", self.listed.join(", "))
        };
        Failure::new(Code::NotFound, format!("no files to save: {why}"))
            .remedy("list the files or directories to save as arguments")
    }

    /// Names the paths that were not saved.
    pub(super) fn report_left_out(&self, context: &Context) {
        let CollectedFiles { unreadable, excluded, too_large, .. } = &self.found;
        for (path, why) in unreadable.iter().take(PATHS_SHOWN_MAX) {
            context.warn(format!("skipped {path}: {why}"));
        }
        for path in too_large.iter().take(PATHS_SHOWN_MAX) {
            context.warn(format!("left out {path}: {}", limit_text()));
        }
        // The agent would log the same lines at every run.
        let shown =
            excluded.iter().filter(|(_, why)| *why != Exclusion::OldRevision && !is_agent_job());
        for (path, why) in shown.take(PATHS_SHOWN_MAX) {
            context.info(format!("Left out {path}, which is {}", why.describe()));
        }
    }

    /// Fails if a listed path was missing, unreadable or too large. Called after the other files
    /// are saved.
    pub(super) fn ensure_complete(&self) -> Result<(), Failure> {
        ensure_required(&self.required)?;
        let CollectedFiles { unreadable, missing, too_large, .. } = &self.found;
        if let Some((path, why)) = unreadable.first() {
            return Err(cannot_save(Code::Failed, path, why)
                .remedy("run the command as a user who can read this path"));
        }
        if let Some(path) = too_large.iter().find(|path| self.listed.contains(path)) {
            return Err(cannot_save(Code::Usage, path, &limit_text()).remedy("select fewer paths"));
        }
        if missing.is_empty() {
            return Ok(());
        }
        let message =
            format!("cannot save {}: not found (all other files were saved)", missing.join(", "));
        Err(Failure::new(Code::NotFound, message).remedy(
            "mount or restore the missing paths, or remove them from the list of paths to save",
        ))
    }

    /// Fails if a file that a manifest, unit or kubeconfig names could not be saved.
    pub(super) fn ensure_needed(&self) -> Result<(), Failure> {
        for path in &self.needed {
            let (code, why) = match std::fs::metadata(path) {
                Ok(_) if self.found.too_large.contains(path) => (Code::Failed, limit_text()),
                Ok(_) => continue,
                Err(error) if error.kind() == std::io::ErrorKind::NotFound => {
                    (Code::NotFound, error.to_string())
                }
                Err(error) => (Code::Failed, error.to_string()),
            };
            return Err(cannot_save(code, path, &why).remedy(
                "restore the file, or remove the setting that names it. etcd or a Kubernetes component needs the file to start",
            ));
        }
        Ok(())
    }
}

fn limit_text() -> String {
    format!("the host files exceed the limit of {}", format_bytes(MAX_FILES_BYTES as u64))
}

fn cannot_save(code: Code, path: &str, why: &str) -> Failure {
    Failure::new(code, format!("cannot save {path} (all other files were saved): {why}"))
}

/// Fails if a path that a restore needs is missing or unreadable, or is a link to such a path.
fn ensure_required(required: &[(&str, &str)]) -> Result<(), Failure> {
    for (path, why) in required {
        let Err(error) = std::fs::File::open(path) else { continue };
        let (code, remedy) = match error.kind() {
            std::io::ErrorKind::NotFound => {
                (Code::NotFound, "restore the missing path, or list the paths to save")
            }
            _ => (Code::Failed, "run the command as a user who can read this path"),
        };
        let message = format!(
            "cannot save {path} (all other files were saved): {error}. A restore needs it, because {why}"
        );
        return Err(Failure::new(code, message).remedy(remedy));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_dangling_link_does_not_count_as_a_required_file() {
        let directory = tempfile::tempdir().unwrap();
        let token = directory.path().join("token");
        std::os::unix::fs::symlink("node-token", &token).unwrap();
        let required = [(token.to_str().unwrap(), "it decrypts the snapshot")];
        let failure = ensure_required(&required).unwrap_err();
        assert_eq!(failure.code, Code::NotFound);
        assert!(failure.message.ends_with("it decrypts the snapshot"), "{}", failure.message);
        std::fs::write(directory.path().join("node-token"), "secret").unwrap();
        ensure_required(&required).unwrap();
    }
}
