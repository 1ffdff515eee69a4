//! Converts other tools' settings to a configuration for the agent or the operator.
//!
//! Each tool's settings are read into [`Settings`], which holds the schedule, destinations and
//! retention, and a note for each setting that was not converted. The output is written from that.

mod brctl;
mod container;
mod cron;
mod document;
mod flags;
mod normalize;
mod rancher;
mod render;
mod resource;
mod resources;

use document::Document;
use serde_json::Value;
use std::collections::BTreeSet;

/// The output format of a conversion.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum OutputForm {
    /// The configuration of `rekindle agent`.
    #[default]
    Agent,
    /// An `EtcdBackupConfiguration` for `rekindle operator`.
    Resource,
}

/// The reason why the input could not be converted.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum ConvertError {
    /// The input matches no supported tool.
    #[error(
        "unrecognized input: expected an etcd-druid Etcd resource, etcdbrctl flags or \
             configuration, a k3s or rke2 configuration, an OpenShift Backup resource or CronJob, \
             an Alauda EtcdBackupConfiguration, or a CronJob, crontab or script that runs etcdctl \
             snapshot save"
    )]
    Unknown,
    /// The input was recognised, but configures no usable backup.
    #[error("found {tool}, but {what}")]
    Empty {
        /// Description of the recognised input.
        tool: &'static str,
        /// The missing or disabled setting.
        what: &'static str,
    },
}

/// One backup job of another tool, in a common form.
#[derive(Debug, Default)]
struct Settings {
    /// Description of the input, for the output's header.
    tool: &'static str,
    cluster: Cluster,
    /// The reason why the job is paused, if it is.
    paused: Option<String>,
    job: Job,
    notes: Vec<Note>,
}

/// A comment in the output about a setting that needs the user's attention.
#[derive(Debug)]
enum Note {
    /// A note that applies to both an agent configuration and an operator resource.
    Any(String),
    /// A note only for an agent configuration.
    Agent(String),
}

impl Note {
    /// Returns the note's text if it applies to `form`.
    fn text_for(&self, form: OutputForm) -> Option<&str> {
        match self {
            Self::Any(text) => Some(text),
            Self::Agent(text) => (form == OutputForm::Agent).then_some(text),
        }
    }
}

impl From<&str> for Note {
    fn from(text: &str) -> Self {
        Self::Any(text.to_owned())
    }
}

impl From<String> for Note {
    fn from(text: String) -> Self {
        Self::Any(text)
    }
}

/// Returns a note that lists each of `names` once, if there are any.
fn list_note(title: &str, mut names: Vec<String>) -> Option<Note> {
    let mut seen = BTreeSet::new();
    names.retain(|name| !name.is_empty() && seen.insert(name.clone()));
    (!names.is_empty()).then(|| format!("{title}: {}", names.join(", ")).into())
}

/// Appends `parts` to a path or URL, without the empty and `.` segments that object storage rejects.
fn join_location(root: &str, parts: &[&str]) -> String {
    let start = root.find("://").map_or(usize::from(root.starts_with('/')), |at| at + "://".len());
    let (start, root) = root.split_at(start);
    let segments = std::iter::once(root).chain(parts.iter().copied()).flat_map(|it| it.split('/'));
    let segments: Vec<_> = segments.filter(|it| !it.is_empty() && *it != ".").collect();
    format!("{start}{}", segments.join("/"))
}

/// Escapes text for use in a date pattern.
fn literal(text: &str) -> String {
    text.replace('%', "%%")
}

/// Placeholder for a bucket that the input does not name.
const UNKNOWN_BUCKET: &str = "UNRESOLVED_BUCKET";

/// Connection settings of the cluster.
#[derive(Debug, Default, PartialEq)]
struct Cluster {
    endpoints: Vec<String>,
    /// Path of the static pod manifest that provides the other settings.
    manifest: Option<&'static str>,
    cacert: Option<String>,
    cert: Option<String>,
    key: Option<String>,
}

/// Schedule, destinations and retention of a backup job.
#[derive(Debug, Default)]
struct Job {
    schedule: String,
    time_zone: Option<String>,
    /// Paths or URLs of the snapshot files, or of the archive.
    destinations: Vec<String>,
    store: Bucket,
    /// Retention rules as name and value. `ttl` is in seconds.
    retention: Vec<(&'static str, String)>,
    /// Flush interval for continuous backup, or `None` for plain snapshots.
    flush_interval: Option<String>,
}

/// Connection settings of the object storage.
#[derive(Debug, Default)]
struct Bucket {
    endpoint_url: Option<String>,
    region: Option<String>,
    ca: Option<String>,
    /// Names of the credential variables that the user must supply.
    credential_vars: &'static [&'static str],
    /// Names of the Kubernetes Secrets with the credentials and with the CA certificate.
    secret: Option<String>,
    ca_secret: Option<String>,
    /// Whether TLS certificate verification is disabled.
    skip_tls_verify: bool,
}

/// Note for settings that disable TLS certificate verification.
const UNVERIFIED_TLS_NOTE: &str = "The storage server's TLS certificate is not verified. Prefer a CA certificate in \
     storage.cacert (operator: caSecretRef).";

const S3_CREDENTIAL_VARS: &[&str] = &["AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY"];

/// Converts another tool's settings to YAML. `path` is the input's file name, which distinguishes
/// k3s from rke2.
///
/// # Errors
/// Returns a [`ConvertError`] if the input is not recognised or configures no backup.
pub fn convert(text: &str, path: &str, form: OutputForm) -> Result<String, ConvertError> {
    let (mut known, mut skipped) = (Vec::new(), Vec::new());
    for document in parse_documents(text) {
        let mut found = from_document(&document, path);
        if found.is_empty() {
            skipped.push(
                document.text("/kind").unwrap_or_else(|| "a document without a kind".to_owned()),
            );
        }
        if let Some(first) = found.iter_mut().flatten().next() {
            first.notes.extend(document.unconverted());
        }
        known.extend(found);
    }
    if known.is_empty() {
        skipped.clear();
        known = cron::from_text(text, path);
    }
    if known.is_empty() {
        known.push(brctl::from_text(text).ok_or(ConvertError::Unknown));
    }
    let (mut settings, mut faults) = (Vec::new(), Vec::new());
    for one in known {
        match one {
            Ok(one) => settings.push(one),
            Err(fault) => faults.push(fault),
        }
    }
    let Some(first) = settings.first_mut() else {
        return Err(faults.into_iter().next().unwrap_or(ConvertError::Unknown));
    };
    first.notes.extend(faults.iter().map(|fault| Note::from(format!("Skipped: {fault}"))));
    first.notes.extend(list_note("Documents that were not converted", skipped));
    settings.iter_mut().for_each(normalize::normalize);
    Ok(match form {
        OutputForm::Agent => render::to_yaml(&settings),
        OutputForm::Resource => resource::to_yaml(&settings),
    })
}

/// Returns a unique name for item `index`: `name`, `name-2`, and so on.
fn indexed_name(name: &str, index: usize) -> String {
    match index {
        0 => name.to_owned(),
        _ => format!("{name}-{}", index + 1),
    }
}

/// Returns the mappings in a YAML stream, or nothing if `text` is not YAML.
fn parse_documents(text: &str) -> Vec<Document> {
    let found: Vec<Value> = serde_saphyr::from_multiple(text).unwrap_or_default();
    let items = |it: Value| match it.get("items").and_then(Value::as_array) {
        // A kubectl `List` contains several documents.
        Some(items) => items.clone(),
        // A bare list is an excerpt of a container's arguments.
        None if it.is_array() => vec![serde_json::json!({ "args": it })],
        None => vec![it],
    };
    found.into_iter().flat_map(items).filter(Value::is_object).map(Document::new).collect()
}

fn from_document(document: &Document, path: &str) -> Vec<Result<Settings, ConvertError>> {
    // Velero also has a kind named Backup.
    let is_velero = document.text("/apiVersion").is_some_and(|it| it.contains("velero"));
    match document.peek("/kind").as_str() {
        Some("Etcd") => vec![brctl::from_druid(document)],
        Some("Backup") if !is_velero => vec![resources::from_openshift(document)],
        Some("EtcdBackupConfiguration") => vec![resources::from_alauda(document)],
        Some("CronJob") => cron::from_cron_job(document),
        None if brctl::is_config(document) => vec![Ok(brctl::from_config(document))],
        None if rancher::is_rancher_config(document) => vec![rancher::from_config(document, path)],
        _ => brctl::from_workload(document).map(Ok).into_iter().collect(),
    }
}

#[cfg(test)]
mod tests;
