//! Passes the result of a search to a container that cannot see the host's files.
//!
//! An export is a directory with the endpoints, the flags that are not paths, and copies of the
//! client's certificates. After a failed search it has the error instead.

use super::choice::Purpose;
use super::host::Host;
use super::model::{ClientSettings, LocalEtcd, Supervisor};
use super::search::search;
use super::settings::{HostPath, SettingSource, Settings};
use crate::runtime::error::Failure;
use rekindle_os::fs::{Durability, write_private_if_changed};
use rekindle_protocol::exit::Code;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

/// The variable with the directory of an export, which `auto` then reads instead of searching.
pub const EXPORT_VAR: &str = "REKINDLE_ETCD_EXPORT";
/// The file of an export that is written last.
pub const EXPORT_FILE: &str = "etcd.json";
/// Names of the copies of the CA, the client certificate and its key.
const TLS_FILES: [&str; 3] = ["ca.crt", "client.crt", "client.key"];

#[derive(Debug, Serialize, Deserialize)]
struct ExportedEtcd {
    endpoints: Vec<String>,
    flags: BTreeMap<String, String>,
    /// Why flags may be missing.
    incomplete: Option<String>,
    /// Whether the client uses each of [`TLS_FILES`].
    has_tls_file: [bool; 3],
}

/// Searches the host whose directories are mounted below `root`, and exports the result to `directory`. A failed search is exported as its
/// message followed by `advice`. Returns what was found, or that message.
///
/// # Errors
/// The directory cannot be written.
pub fn export(root: &Path, directory: &Path, advice: &str) -> Result<String, Failure> {
    export_from(&Host::mounted_at(root), directory, advice)
}

pub(super) fn export_from(host: &Host, directory: &Path, advice: &str) -> Result<String, Failure> {
    let found = search(host, Purpose::Connect, None).map(|found| found.map(|it| it.chosen));
    // A manifest is moved away to stop etcd. The other members can still be backed up.
    if matches!(found, Ok(None)) && read(directory).is_ok() {
        return Ok("no etcd found on this host; keeping the previous settings".to_owned());
    }
    let (summary, exported) = match found.and_then(|etcd| copy_client(host, etcd, directory)) {
        Ok((summary, etcd)) => (summary, Ok(etcd)),
        Err(failure) => {
            let words: Vec<_> = failure.message.split_whitespace().collect();
            let message = format!("{}; {advice}", words.join(" "));
            (message.clone(), Err(message))
        }
    };
    let json = serde_json::to_string(&exported).unwrap_or_default();
    write_file(&directory.join(EXPORT_FILE), &json)?;
    Ok(summary)
}

fn not_found(message: String) -> Failure {
    Failure::new(Code::NotFound, message)
}

fn copy_client(
    host: &Host,
    etcd: Option<LocalEtcd>,
    directory: &Path,
) -> Result<(String, ExportedEtcd), Failure> {
    let etcd = etcd.ok_or_else(|| not_found("no etcd found on this host".to_owned()))?;
    let (exported, files) = read_client(host, &etcd)?;
    for (name, text) in files {
        write_file(&directory.join(name), &text)?;
    }
    let summary =
        format!("using etcd at {}, from {}", exported.endpoints.join(","), etcd.description());
    Ok((summary, exported))
}

/// The settings to export, and the contents of the client's files by their names in [`TLS_FILES`].
fn read_client(
    host: &Host,
    etcd: &LocalEtcd,
) -> Result<(ExportedEtcd, BTreeMap<&'static str, String>), Failure> {
    let ClientSettings { endpoints, cacert, cert, key, .. } = etcd.client();
    if endpoints.is_empty() {
        let cause = etcd.unreadable().map(|it| format!(": {}", it.message)).unwrap_or_default();
        return Err(not_found(format!("no client URL found in {}{cause}", etcd.description())));
    }
    let paths = [cacert, cert, key];
    let mut files = BTreeMap::new();
    for (name, path) in TLS_FILES.into_iter().zip(paths) {
        if let Some(path) = path {
            files.insert(name, host.read(path)?);
        }
    }
    let flags = etcd.settings.values.iter().filter(|(_, setting)| setting.on_host.is_none());
    let exported = ExportedEtcd {
        endpoints: endpoints.clone(),
        flags: flags.map(|(name, setting)| (name.clone(), setting.value.clone())).collect(),
        incomplete: etcd.settings.incomplete.clone(),
        has_tls_file: paths.map(Option::is_some),
    };
    Ok((exported, files))
}

fn write_file(path: &Path, text: &str) -> Result<(), Failure> {
    write_private_if_changed(path, text.as_bytes(), Durability::Cached)
        .map_err(|error| Failure::io("writing", path, &error))?;
    Ok(())
}

/// Reads the export in `directory`. Fails with the exported error, if there is one.
pub(super) fn read(directory: &Path) -> Result<LocalEtcd, Failure> {
    let path = directory.join(EXPORT_FILE);
    let exported: Result<ExportedEtcd, String> = serde_json::from_str(&Host::local().read(&path)?)
        .unwrap_or_else(|error| Err(format!("cannot parse {}: {error}", path.display())));
    let ExportedEtcd { endpoints, flags, incomplete, has_tls_file } =
        exported.map_err(|message| Failure::new(Code::NotFound, message))?;
    let source = SettingSource::File(path);
    let mut settings = Settings { incomplete, ..Settings::default() };
    for (name, value) in &flags {
        settings.set(name, value, &source, &|path| HostPath::resolve(path, None));
    }
    let [cacert, cert, key]: [Option<PathBuf>; 3] =
        std::array::from_fn(|index| has_tls_file[index].then(|| directory.join(TLS_FILES[index])));
    let client = ClientSettings { endpoints, cacert, cert, key, ..ClientSettings::default() };
    Ok(LocalEtcd { client, ..LocalEtcd::new(source, Supervisor::Unknown, settings) })
}
