//! Rewrites what other tools accept, but Rekindle does not, in converted settings.

use super::Settings;
use rekindle_launch::UNRESOLVED;

/// Makes the settings valid, and pauses a job that still contains a placeholder.
pub(super) fn normalize(settings: &mut Settings) {
    let Settings { cluster, paused, job, notes, .. } = settings;
    let zoned = job.schedule.strip_prefix("CRON_TZ=").or(job.schedule.strip_prefix("TZ="));
    if let Some((zone, schedule)) = zoned.and_then(|rest| rest.split_once(' ')) {
        (job.time_zone, job.schedule) = (Some(zone.to_owned()), schedule.trim().to_owned());
    }
    job.schedule = job.schedule.replace("@midnight", "@daily");
    if job.schedule.starts_with("@every") && job.time_zone.take().is_some() {
        notes.push(
            "The time zone was not converted, because an @every schedule has no time zone.".into(),
        );
    }
    // The other tools read a limit of zero as no limit.
    job.retention.retain(|(_, value)| value != "0");
    for url in cluster.endpoints.iter_mut().chain(&mut job.store.endpoint_url) {
        if let Some((before, host)) = url.rsplit_once('@') {
            let scheme = before.split_inclusive("://").next().filter(|it| it.ends_with("://"));
            *url = format!("{}{host}", scheme.unwrap_or_default());
            notes.push("The credentials in a URL were not converted.".into());
        }
    }
    if let Some(url) = job.store.endpoint_url.as_mut().filter(|url| !url.contains("://")) {
        url.insert_str(0, "https://");
    }
    for endpoint in cluster.endpoints.iter_mut().filter(|it| it.contains(UNRESOLVED)) {
        let port = endpoint.rsplit_once(':').and_then(|(_, port)| port.parse::<u16>().ok());
        if port.is_none() {
            let host_end = endpoint.rfind(&format!(":{UNRESOLVED}")).unwrap_or(endpoint.len());
            let (host, port) = endpoint.split_at(host_end);
            *endpoint = format!("{host}{}:2379", port.replace(':', "."));
        }
    }
    for path in &mut job.destinations {
        if path.starts_with(UNRESOLVED) {
            path.insert(0, '/');
        } else if !path.starts_with('/') && !path.contains("://") {
            *path = format!("/{UNRESOLVED}PWD/{path}");
        }
    }
    let files = [&cluster.cacert, &cluster.cert, &cluster.key, &job.store.endpoint_url];
    let mut values = files.into_iter().flatten().chain(&cluster.endpoints).chain(&job.destinations);
    if values.any(|value| value.contains(UNRESOLVED)) {
        let note = format!("Replace each {UNRESOLVED}NAME with its value, and remove `paused`.");
        notes.push(note.into());
        paused.get_or_insert_with(|| "some values could not be resolved".to_owned());
    }
}
