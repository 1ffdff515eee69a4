//! What other tools were told, as the configuration of our agent or of our operator.
//!
//! Each tool's settings are read into [`Settings`], and written from there: what is scheduled, where it goes, what stays,
//! and a note for each thing that is not carried over.

mod brctl;
mod line;
mod rancher;
mod resource;
mod resources;
mod written;

use serde_json::Value;
use std::collections::BTreeSet;

/// What is made of the settings.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Form {
    /// The configuration of `rekindle agent`.
    #[default]
    Agent,
    /// An `EtcdBackupConfiguration` for `rekindle operator`.
    Resource,
}

/// Why nothing came of it.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum ConvertFault {
    /// Nothing in it is known.
    #[error(
        "unrecognized input: expected an etcd-druid Etcd resource, etcdbrctl flags, a k3s or \
             rke2 configuration, an OpenShift Backup resource, an Alauda EtcdBackupConfiguration, \
             or a CronJob or crontab line that runs etcdctl snapshot save"
    )]
    Unknown,
    /// It is known, and tells nothing that could be done.
    #[error("found {tool}, but {what}")]
    Empty {
        /// Whose it is.
        tool: &'static str,
        /// What is missing.
        what: &'static str,
    },
}

/// What a tool was told.
#[derive(Debug, Default)]
struct Settings {
    /// Whose it is, for people.
    tool: &'static str,
    cluster: Cluster,
    /// Why nothing is to be done for now.
    paused: Option<String>,
    job: Job,
    notes: Vec<Note>,
}

/// What is not carried over, or to be looked at.
#[derive(Debug)]
enum Note {
    /// Whatever is made.
    Any(String),
    /// In the configuration of an agent: it names fields of that, or what a resource does not need.
    Agent(String),
}

impl Note {
    /// What it says where this is made.
    fn of(&self, form: Form) -> Option<&str> {
        match self {
            Self::Any(text) => Some(text),
            Self::Agent(text) => (form == Form::Agent).then_some(text),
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

/// Names what a tool was told beside what is carried over, if it was told more.
fn not_carried(said: impl Iterator<Item = String>, carried: &[&str]) -> Option<Note> {
    let others: BTreeSet<_> = said.filter(|name| !carried.contains(&name.as_str())).collect();
    let others = others.into_iter().collect::<Vec<_>>().join(", ");
    (!others.is_empty()).then(|| format!("Settings that were not converted: {others}").into())
}

/// The names of what a mapping has.
fn names(mapping: &Value) -> impl Iterator<Item = String> {
    mapping.as_object().into_iter().flat_map(|fields| fields.keys().cloned())
}

/// How the cluster is reached.
#[derive(Debug, Default, PartialEq)]
struct Cluster {
    endpoints: Vec<String>,
    /// The static pod that says the rest.
    manifest: Option<&'static str>,
    cacert: Option<String>,
    cert: Option<String>,
    key: Option<String>,
}

/// What is done for it.
#[derive(Debug, Default)]
struct Job {
    schedule: String,
    time_zone: Option<String>,
    /// Where it goes: files or URLs; of an archive its place.
    to: Vec<String>,
    store: Bucket,
    /// Rules of `keep`, as they are written.
    keep: Vec<(&'static str, String)>,
    /// Each revision is kept, written so often; else plain snapshots are.
    follows: Option<String>,
}

/// How a store is reached.
#[derive(Debug, Default)]
struct Bucket {
    endpoint_url: Option<String>,
    region: Option<String>,
    ca: Option<String>,
    /// Variables of its provider whose values somebody has to give.
    secrets: &'static [&'static str],
    /// Secrets of Kubernetes with these values, and with its authority.
    secret: Option<String>,
    ca_secret: Option<String>,
    /// Nobody looks whose certificate it has.
    skip_tls_verify: bool,
}

/// What is said where a store's certificate was not looked at.
const UNVERIFIED: &str = "The storage server's TLS certificate is not verified. Prefer a CA certificate in \
     storage.cacert (operator: caSecretRef).";

const S3_SECRETS: &[&str] = &["AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY"];

/// Makes a configuration of another tool's. `path` is what the file is called, which tells k3s from rke2.
///
/// # Errors
/// [`ConvertFault`].
pub fn convert(text: &str, path: &str, form: Form) -> Result<String, ConvertFault> {
    let mut known: Vec<_> = documents(text).iter().filter_map(|it| of_document(it, path)).collect();
    if known.is_empty() {
        known = line::of_crontab(text);
    }
    if known.is_empty() {
        known.push(brctl::of_flags(text).ok_or(ConvertFault::Unknown));
    }
    let (mut settings, mut faults) = (Vec::new(), Vec::new());
    for one in known {
        match one {
            Ok(one) => settings.push(one),
            Err(fault) => faults.push(fault),
        }
    }
    let Some(first) = settings.first_mut() else {
        return Err(faults.into_iter().next().unwrap_or(ConvertFault::Unknown));
    };
    first.notes.extend(faults.iter().map(|fault| Note::from(format!("Skipped: {fault}"))));
    Ok(match form {
        Form::Agent => written::yaml(&settings),
        Form::Resource => resource::yaml(&settings),
    })
}

/// What the one of this index is called.
fn nth(name: &str, index: usize) -> String {
    match index {
        0 => name.to_owned(),
        _ => format!("{name}-{}", index + 1),
    }
}

/// The documents of a YAML file that say anything; none where it is something else.
fn documents(text: &str) -> Vec<Value> {
    let found: Vec<Value> = serde_saphyr::from_multiple(text).unwrap_or_default();
    // A list of kubectl has more of them.
    let items = |it: Value| match at(&it, "/items").as_array() {
        Some(items) => items.clone(),
        None => vec![it],
    };
    found.into_iter().flat_map(items).filter(Value::is_object).collect()
}

fn of_document(document: &Value, path: &str) -> Option<Result<Settings, ConvertFault>> {
    match at(document, "/kind").as_str() {
        Some("Etcd") => Some(brctl::of_druid(document)),
        // Others have Backups, too.
        Some("Backup")
            if !text(at(document, "/apiVersion")).is_some_and(|it| it.contains("velero")) =>
        {
            Some(resources::of_openshift(document))
        }
        Some("EtcdBackupConfiguration") => Some(resources::of_alauda(document)),
        Some("CronJob") => Some(line::of_cron_job(document)),
        Some(_) => None,
        None => rancher::is_one(document).then(|| rancher::of(document, path)),
    }
}

/// What lies at a path of fields; null where nothing does.
fn at<'a>(value: &'a Value, path: &str) -> &'a Value {
    value.pointer(path).unwrap_or(&Value::Null)
}

/// A text, number or truth as text; none where it is empty.
fn text(value: &Value) -> Option<String> {
    let text = match value {
        Value::String(text) => text.clone(),
        Value::Number(_) | Value::Bool(_) => value.to_string(),
        _ => return None,
    };
    (!text.is_empty()).then_some(text)
}

#[cfg(test)]
mod tests;
