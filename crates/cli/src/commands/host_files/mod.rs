//! `rekindle save-files` and `rekindle restore-files`: backups of a host's certificates, manifests
//! and configuration.

pub(crate) mod restore;
pub(crate) mod save;

pub(crate) use restore::RestoreFilesArgs;
pub(crate) use save::SaveFilesArgs;
