//! Checks that the archived host files decrypt the values that Kubernetes encrypts at rest.

use crate::restore::data_dir::is_kubernetes;
use crate::runtime::error::Failure;
use crate::source::at_rest::{EncryptedSamples, archived_keys, is_kms};
use crate::source::{Source, SourceKind};
use rekindle_browse::printable;
use rekindle_os::advice;
use rekindle_os::command::{Input, ShellCommand};
use rekindle_protocol::exit::Code;
use rekindle_protocol::jobs::AtRestKey;
use std::path::Path;

/// Decrypts one value for each encryption key that the restored data in `data_dir` uses.
pub(super) fn check(source: &Source, data_dir: &Path) -> Result<Vec<AtRestKey>, Failure> {
    if !is_kubernetes(source, &source.backend()?)? {
        return Ok(Vec::new());
    }
    let samples = EncryptedSamples::read(&Source::open(data_dir, None)?.with_read_ahead())?;
    let mut missing: Option<Vec<&str>> = None;
    if let SourceKind::Base(point) = &source.kind
        && samples.names().any(|name| !is_kms(name))
    {
        for (_, keys) in archived_keys(point) {
            let lacking = samples.missing_from(&keys);
            let missing = missing.get_or_insert_with(|| lacking.clone());
            missing.retain(|name| lacking.contains(name));
            if missing.is_empty() {
                break;
            }
        }
    }
    let result = |name: &String| AtRestKey {
        name: printable(name.as_bytes()),
        decrypts: missing.as_ref().filter(|_| !is_kms(name)).map(|it| !it.contains(&name.as_str())),
    };
    Ok(samples.names().map(result).collect())
}

pub(super) fn describe(key: &AtRestKey) -> String {
    let result = match key.decrypts {
        Some(true) => "decrypted a value with the archived host files",
        Some(false) => "the archived host files do not decrypt the values that use this key",
        None if is_kms(&key.name) => "not checked, because the key is in a KMS",
        None => "not checked, because the backup has no host files with an EncryptionConfiguration",
    };
    format!("{}: {result}", key.name)
}

pub(super) fn ensure_all_decrypt(keys: &[AtRestKey]) -> Result<(), Failure> {
    let Some(key) = keys.iter().find(|key| key.decrypts == Some(false)) else { return Ok(()) };
    let message = format!(
        "cannot decrypt the restored Kubernetes objects: the archived host files lack the key {}",
        key.name
    );
    let save = ShellCommand::rekindle("save-files").input(Input::ARCHIVE);
    Err(Failure::new(Code::BadData, message).remedy(advice!(
        "run ",
        save.purpose("save the host's files"),
        " on a control-plane node whose EncryptionConfiguration has that key"
    )))
}
