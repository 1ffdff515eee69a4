//! Converts other tools' settings to a configuration for the agent or the operator.
//!
//! Each tool's settings are read into [`Settings`], which holds the schedule, destinations and
//! retention, and a note for each setting that was not converted. The output is written from that.

mod brctl;
mod cron;
mod rancher;
mod render;
mod resource;
mod resources;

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
        "unrecognized input: expected an etcd-druid Etcd resource, etcdbrctl flags, a k3s or \
             rke2 configuration, an OpenShift Backup resource, an Alauda EtcdBackupConfiguration, \
             or a CronJob or crontab line that runs etcdctl snapshot save"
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

/// Returns a note that lists the settings in `present` that are not in `carried`, if there are any.
fn unconverted_note(present: impl Iterator<Item = String>, carried: &[&str]) -> Option<Note> {
    let others: BTreeSet<_> = present.filter(|name| !carried.contains(&name.as_str())).collect();
    let others = others.into_iter().collect::<Vec<_>>().join(", ");
    (!others.is_empty()).then(|| format!("Settings that were not converted: {others}").into())
}

/// Returns the keys of a mapping.
fn mapping_keys(mapping: &Value) -> impl Iterator<Item = String> {
    mapping.as_object().into_iter().flat_map(|fields| fields.keys().cloned())
}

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
    let mut known: Vec<_> =
        parse_documents(text).iter().filter_map(|it| from_document(it, path)).collect();
    if known.is_empty() {
        known = cron::from_crontab(text);
    }
    if known.is_empty() {
        known.push(brctl::from_flags(text).ok_or(ConvertError::Unknown));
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
fn parse_documents(text: &str) -> Vec<Value> {
    let found: Vec<Value> = serde_saphyr::from_multiple(text).unwrap_or_default();
    // A kubectl `List` contains several documents.
    let items = |it: Value| match value_at(&it, "/items").as_array() {
        Some(items) => items.clone(),
        None => vec![it],
    };
    found.into_iter().flat_map(items).filter(Value::is_object).collect()
}

fn from_document(document: &Value, path: &str) -> Option<Result<Settings, ConvertError>> {
    match value_at(document, "/kind").as_str() {
        Some("Etcd") => Some(brctl::from_druid(document)),
        // Velero also has a kind named Backup.
        Some("Backup")
            if !as_text(value_at(document, "/apiVersion"))
                .is_some_and(|it| it.contains("velero")) =>
        {
            Some(resources::from_openshift(document))
        }
        Some("EtcdBackupConfiguration") => Some(resources::from_alauda(document)),
        Some("CronJob") => Some(cron::from_cron_job(document)),
        Some(_) => None,
        None => rancher::is_rancher_config(document).then(|| rancher::from_config(document, path)),
    }
}

/// Returns the value at a JSON pointer, or null if there is none.
fn value_at<'a>(value: &'a Value, path: &str) -> &'a Value {
    value.pointer(path).unwrap_or(&Value::Null)
}

/// Returns a string, number or boolean as text. Returns `None` for an empty string or any other
/// value.
fn as_text(value: &Value) -> Option<String> {
    let text = match value {
        Value::String(text) => text.clone(),
        Value::Number(_) | Value::Bool(_) => value.to_string(),
        _ => return None,
    };
    (!text.is_empty()).then_some(text)
}

#[cfg(test)]
mod tests;
