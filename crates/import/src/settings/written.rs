//! Writes converted settings as an agent configuration for the user to edit.

use super::{Bucket, Cluster, Form, Job, Settings, nth};
use std::collections::BTreeSet;
use std::fmt::Write;

/// Writes the agent configuration. `docs/configuration.md` describes the fields.
pub(super) fn yaml(settings: &[Settings]) -> String {
    let mut text = head(settings, Form::Agent, "rekindle agent --config FILE --check");
    text += "clusters:\n";
    let mut clusters: Vec<Vec<&Settings>> = Vec::new();
    for one in settings {
        let is_it = |known: &&mut Vec<&Settings>| known.iter().all(|it| is_one_cluster(it, one));
        match clusters.iter_mut().find(is_it) {
            Some(known) => known.push(one),
            None => clusters.push(vec![one]),
        }
    }
    for (index, same) in clusters.iter().enumerate() {
        let Some(Settings { cluster, paused, job, .. }) = same.first() else { continue };
        line(&mut text, 2, &format!("- name: {}", nth("main", index)));
        of_cluster(&mut text, cluster);
        field(&mut text, 4, "paused", paused.as_deref());
        match &job.follows {
            Some(flush) => archive(&mut text, job, flush),
            None => snapshots(&mut text, same),
        }
    }
    text
}

/// Whether two snapshot jobs can share one cluster entry, each with its own schedule.
fn is_one_cluster(one: &Settings, other: &Settings) -> bool {
    let is_plain = one.job.follows.is_none() && other.job.follows.is_none();
    is_plain && one.cluster == other.cluster && one.paused == other.paused
}

/// Writes the header comment: the input's origin, the command that validates the file, and the
/// notes.
pub(super) fn head(settings: &[Settings], form: Form, check: &str) -> String {
    let once = |mut all: Vec<String>| {
        let mut known = BTreeSet::new();
        all.retain(|it| known.insert(it.clone()));
        all
    };
    let tools = once(settings.iter().map(|it| it.tool.to_owned()).collect()).join(" and ");
    let mut text = format!("# Converted from {tools}. Review this file, then run: {check}\n");
    let notes = settings.iter().flat_map(|it| &it.notes).filter_map(|note| note.of(form));
    for note in once(notes.map(str::to_owned).collect()) {
        let _ = writeln!(text, "# - {note}");
    }
    text
}

fn of_cluster(text: &mut String, cluster: &Cluster) {
    list(text, 4, "endpoints", &cluster.endpoints);
    field(text, 4, "manifest", cluster.manifest);
    field(text, 4, "cacert", cluster.cacert.as_deref());
    field(text, 4, "cert", cluster.cert.as_deref());
    field(text, 4, "key", cluster.key.as_deref());
}

fn archive(text: &mut String, job: &Job, flush: &str) {
    let place = job.to.first().map_or("", String::as_str);
    line(text, 4, "archives:");
    let init = "rekindle archive init --generate-keys one.txt --generate-keys other.txt";
    line(text, 6, &format!("# Create the archive first: {init} {place}"));
    line(text, 6, &format!("- url: {}", quoted(place)));
    store(text, 8, &job.store);
    if !job.keep.is_empty() {
        line(text, 8, "prune:");
        keep(text, 10, job);
    }
    line(text, 4, "capture:");
    field(text, 6, "flushInterval", Some(flush));
    field(text, 6, "baseBackupSchedule", Some(&job.schedule));
    field(text, 6, "timeZone", job.time_zone.as_deref());
}

fn snapshots(text: &mut String, settings: &[&Settings]) {
    line(text, 4, "snapshots:");
    for (index, Settings { job, .. }) in settings.iter().enumerate() {
        line(text, 6, &format!("- name: {}", nth("snapshots", index)));
        field(text, 8, "schedule", Some(&job.schedule));
        field(text, 8, "timeZone", job.time_zone.as_deref());
        list(text, 8, "destinations", &job.to);
        store(text, 8, &job.store);
        keep(text, 8, job);
    }
}

fn store(text: &mut String, indent: usize, bucket: &Bucket) {
    let Bucket { endpoint_url, region, ca, secrets, skip_tls_verify, .. } = bucket;
    if endpoint_url.is_none() && region.is_none() && ca.is_none() && secrets.is_empty() {
        return;
    }
    line(text, indent, "storage:");
    field(text, indent + 2, "endpointUrl", endpoint_url.as_deref());
    field(text, indent + 2, "region", region.as_deref());
    field(text, indent + 2, "cacert", ca.as_deref());
    if *skip_tls_verify {
        line(text, indent + 2, "skipTlsVerify: true");
    }
    if !secrets.is_empty() {
        line(
            text,
            indent + 2,
            "# ${NAME} is read from the agent's environment. Use file:PATH to read a value from a \
             file.",
        );
        line(text, indent + 2, "env:");
    }
    for name in *secrets {
        field(text, indent + 4, name, Some(&format!("${{{name}}}")));
    }
}

fn keep(text: &mut String, indent: usize, job: &Job) {
    if job.keep.is_empty() {
        return;
    }
    line(text, indent, "retention:");
    for (rule, value) in &job.keep {
        match *rule {
            "ttl" => line(text, indent + 2, &format!("maxAge: {value}s")),
            rule => line(text, indent + 2, &format!("{rule}: {value}")),
        }
    }
}

pub(super) fn list(text: &mut String, indent: usize, name: &str, values: &[String]) {
    if values.is_empty() {
        return;
    }
    line(text, indent, &format!("{name}:"));
    for value in values {
        line(text, indent + 2, &format!("- {}", quoted(value)));
    }
}

pub(super) fn field(text: &mut String, indent: usize, name: &str, value: Option<&str>) {
    if let Some(value) = value {
        line(text, indent, &format!("{name}: {}", quoted(value)));
    }
}

pub(super) fn line(text: &mut String, indent: usize, what: &str) {
    let _ = writeln!(text, "{:indent$}{what}", "");
}

/// Quotes any text for YAML. A JSON string is a valid YAML string.
pub(super) fn quoted(text: &str) -> String {
    serde_json::Value::from(text).to_string()
}
