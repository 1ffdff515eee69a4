//! Writes converted settings as an agent configuration for the user to edit.

use super::{Bucket, Cluster, Job, OutputForm, Settings, indexed_name};
use rekindle_os::text::yaml_quote;
use std::collections::BTreeSet;
use std::fmt::Write;

/// Writes the agent configuration. `docs/configuration.md` describes the fields.
pub(super) fn to_yaml(settings: &[Settings]) -> String {
    let mut text = header(settings, OutputForm::Agent, "rekindle agent --config FILE --check");
    text += "clusters:\n";
    let mut clusters: Vec<Vec<&Settings>> = Vec::new();
    for one in settings {
        let is_it = |known: &&mut Vec<&Settings>| known.iter().all(|it| can_share_cluster(it, one));
        match clusters.iter_mut().find(is_it) {
            Some(known) => known.push(one),
            None => clusters.push(vec![one]),
        }
    }
    for (index, same) in clusters.iter().enumerate() {
        let Some(Settings { cluster, paused, job, .. }) = same.first() else { continue };
        write_line(&mut text, 2, &format!("- name: {}", indexed_name("main", index)));
        write_cluster(&mut text, cluster);
        write_field(&mut text, 4, "paused", paused.as_deref());
        match &job.flush_interval {
            Some(flush) => write_archive(&mut text, job, flush),
            None => write_snapshots(&mut text, same),
        }
    }
    text
}

/// Whether two snapshot jobs can share one cluster entry, each with its own schedule.
fn can_share_cluster(one: &Settings, other: &Settings) -> bool {
    let is_plain = one.job.flush_interval.is_none() && other.job.flush_interval.is_none();
    let is_distinct = one.job.destinations.iter().all(|to| !other.job.destinations.contains(to));
    is_plain && is_distinct && one.cluster == other.cluster && one.paused == other.paused
}

/// Writes the header comment: the input's origin, the command that validates the file, and the
/// notes.
pub(super) fn header(settings: &[Settings], form: OutputForm, check: &str) -> String {
    let once = |mut all: Vec<String>| {
        let mut known = BTreeSet::new();
        all.retain(|it| known.insert(it.clone()));
        all
    };
    let tools = once(settings.iter().map(|it| it.tool.to_owned()).collect()).join(" and ");
    let mut text = format!("# Converted from {tools}. Review this file, then run: {check}\n");
    let notes = settings.iter().flat_map(|it| &it.notes).filter_map(|note| note.text_for(form));
    for note in once(notes.map(str::to_owned).collect()) {
        write_line(&mut text, 0, &format!("# - {note}"));
    }
    text
}

fn write_cluster(text: &mut String, cluster: &Cluster) {
    write_list(text, 4, "endpoints", &cluster.endpoints);
    write_field(text, 4, "manifest", cluster.manifest);
    write_field(text, 4, "cacert", cluster.cacert.as_deref());
    write_field(text, 4, "cert", cluster.cert.as_deref());
    write_field(text, 4, "key", cluster.key.as_deref());
}

fn write_archive(text: &mut String, job: &Job, flush: &str) {
    let place = job.destinations.first().map_or("", String::as_str);
    write_line(text, 4, "archives:");
    let init = "rekindle archive init --generate-keys one.txt --generate-keys other.txt";
    write_line(text, 6, &format!("# Create the archive first: {init} {place}"));
    write_line(text, 6, &format!("- url: {}", yaml_quote(place)));
    write_store(text, 8, &job.store);
    if !job.retention.is_empty() {
        write_line(text, 8, "prune:");
        write_retention(text, 10, job);
    }
    write_line(text, 4, "capture:");
    write_field(text, 6, "flushInterval", Some(flush));
    write_field(text, 6, "baseBackupSchedule", Some(&job.schedule));
    write_field(text, 6, "timeZone", job.time_zone.as_deref());
}

fn write_snapshots(text: &mut String, settings: &[&Settings]) {
    write_line(text, 4, "snapshots:");
    for (index, Settings { job, .. }) in settings.iter().enumerate() {
        write_line(text, 6, &format!("- name: {}", indexed_name("snapshots", index)));
        write_field(text, 8, "schedule", Some(&job.schedule));
        write_field(text, 8, "timeZone", job.time_zone.as_deref());
        write_list(text, 8, "destinations", &job.destinations);
        write_store(text, 8, &job.store);
        write_retention(text, 8, job);
    }
}

fn write_store(text: &mut String, indent: usize, bucket: &Bucket) {
    let Bucket { endpoint_url, region, ca, credential_vars: secrets, skip_tls_verify, .. } = bucket;
    if endpoint_url.is_none() && region.is_none() && ca.is_none() && secrets.is_empty() {
        return;
    }
    write_line(text, indent, "storage:");
    write_field(text, indent + 2, "endpointUrl", endpoint_url.as_deref());
    write_field(text, indent + 2, "region", region.as_deref());
    write_field(text, indent + 2, "cacert", ca.as_deref());
    if *skip_tls_verify {
        write_line(text, indent + 2, "skipTlsVerify: true");
    }
    if !secrets.is_empty() {
        write_line(
            text,
            indent + 2,
            "# ${NAME} is read from the agent's environment. Use file:PATH to read a value from a \
             file.",
        );
        write_line(text, indent + 2, "env:");
    }
    for name in *secrets {
        write_field(text, indent + 4, name, Some(&format!("${{{name}}}")));
    }
}

fn write_retention(text: &mut String, indent: usize, job: &Job) {
    if job.retention.is_empty() {
        return;
    }
    write_line(text, indent, "retention:");
    for (rule, value) in &job.retention {
        match *rule {
            "ttl" => write_line(text, indent + 2, &format!("maxAge: {value}s")),
            rule => write_line(text, indent + 2, &format!("{rule}: {value}")),
        }
    }
}

pub(super) fn write_list(text: &mut String, indent: usize, name: &str, values: &[String]) {
    if values.is_empty() {
        return;
    }
    write_line(text, indent, &format!("{name}:"));
    for value in values {
        write_line(text, indent + 2, &format!("- {}", yaml_quote(value)));
    }
}

pub(super) fn write_field(text: &mut String, indent: usize, name: &str, value: Option<&str>) {
    if let Some(value) = value {
        write_line(text, indent, &format!("{name}: {}", yaml_quote(value)));
    }
}

pub(super) fn write_line(text: &mut String, indent: usize, content: &str) {
    // A line break from the input would end a comment.
    let content = content.replace(char::is_control, " ");
    let _ = writeln!(text, "{:indent$}{content}", "");
}
