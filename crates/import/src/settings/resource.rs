//! Writes converted settings as resources for the operator.

use super::render::{header, write_field, write_line, write_list};
use super::{Bucket, Cluster, Job, OutputForm, Settings, indexed_name};
use rekindle_os::command::quote_for_display;
use rekindle_os::provider::Provider;
use rekindle_os::text::yaml_quote;

/// Writes one `EtcdBackupConfiguration` per job. `kubectl explain ebc.spec` describes the fields.
pub(super) fn to_yaml(settings: &[Settings]) -> String {
    let mut text = header(settings, OutputForm::Resource, "kubectl apply --dry-run=server -f FILE");
    for (index, one) in settings.iter().enumerate() {
        if index > 0 {
            write_line(&mut text, 0, "---");
        }
        text += &format_resource(one, &indexed_name("main", index));
    }
    text
}

fn format_resource(settings: &Settings, name: &str) -> String {
    let Settings { cluster, paused, job, .. } = settings;
    let mut text = String::new();
    write_line(&mut text, 0, "apiVersion: rekindle.dev/v1alpha1");
    write_line(&mut text, 0, "kind: EtcdBackupConfiguration");
    write_line(&mut text, 0, "metadata:");
    write_line(&mut text, 2, &format!("name: {name}"));
    write_line(&mut text, 0, "spec:");
    let is_own = write_etcd(&mut text, cluster);
    if let Some(why) = paused {
        write_line(&mut text, 2, &format!("paused: true # {why}"));
    }
    if let Some(flush) = &job.flush_interval {
        write_line(&mut text, 2, "capture:");
        write_field(&mut text, 4, "flushInterval", Some(flush));
        write_field(&mut text, 4, "bases", Some(&job.schedule));
        write_line(&mut text, 2, "encryption:");
        write_line(
            &mut text,
            4,
            "# Public keys (age1...) used to encrypt the archive. Create at least two with \
             age-keygen.",
        );
        write_line(&mut text, 4, "recipients: []");
    } else {
        write_field(&mut text, 2, "schedule", Some(&job.schedule));
    }
    write_field(&mut text, 2, "timeZone", job.time_zone.as_deref());
    write_storage(&mut text, job, is_own);
    let has_local = is_own && job.destinations.iter().any(|to| !to.contains("://"));
    write_retention(&mut text, job, has_local);
    text
}

/// Writes the `etcd` section. Returns whether the endpoints refer to the Kubernetes cluster's own
/// etcd, which needs none.
fn write_etcd(text: &mut String, cluster: &Cluster) -> bool {
    let is_here =
        |url: &String| ["localhost", "127.0.0.1", "[::1]"].iter().any(|it| url.contains(it));
    if cluster.endpoints.iter().all(is_here) {
        write_line(
            text,
            2,
            "# The operator discovers this cluster's etcd from the static pods on the \
             control-plane nodes.",
        );
        write_line(
            text,
            2,
            "# k3s has no static pod for etcd: on k3s, set etcd.endpoints and etcd.tlsSecretRef, \
             and remove localStorage.",
        );
        return true;
    }
    write_line(text, 2, "etcd:");
    write_list(text, 4, "endpoints", &cluster.endpoints);
    let files =
        [("ca.crt", &cluster.cacert), ("tls.crt", &cluster.cert), ("tls.key", &cluster.key)];
    let files = files.iter().filter_map(|(name, path)| {
        Some(format!(" --from-file={name}={}", quote_for_display(path.as_deref()?)))
    });
    let files: String = files.collect();
    if !files.is_empty() {
        write_line(text, 4, &format!("# kubectl create secret generic etcd-tls{files}"));
    }
    if cluster.endpoints.iter().any(|url| url.starts_with("https://")) {
        write_line(text, 4, "tlsSecretRef: {name: etcd-tls}");
    }
    false
}

fn write_storage(text: &mut String, job: &Job, is_own: bool) {
    for to in &job.destinations {
        let to = &match job.flush_interval {
            Some(_) => to.clone(),
            None => without_dated_directories(to),
        };
        let Some((scheme, path)) = to.split_once("://") else {
            // The operator chooses the file names, so keep only the directory.
            let directory = match job.flush_interval {
                Some(_) => to,
                None => {
                    to.rsplit_once('/').map_or("/", |it| if it.0.is_empty() { "/" } else { it.0 })
                }
            };
            if is_own {
                write_line(text, 2, "localStorage:");
                write_field(text, 4, "path", Some(directory));
                let ttl = job.retention.iter().find(|(rule, _)| *rule == "ttl");
                if let Some((_, seconds)) = ttl {
                    write_line(text, 4, &format!("ttl: {seconds}"));
                }
            } else {
                write_line(
                    text,
                    2,
                    &format!(
                        "# The local directory {} cannot be used for an external etcd cluster. \
                         Set a bucket in remoteStorage.",
                        yaml_quote(directory)
                    ),
                );
            }
            continue;
        };
        let (bucket, name) = path.split_once('/').unwrap_or((path, ""));
        let directory = match job.flush_interval {
            Some(_) => name,
            None => name.rsplit_once('/').map_or("", |(directory, _)| directory),
        };
        let provider = Provider::from_scheme(scheme).unwrap_or(Provider::S3);
        write_remote(text, provider, bucket, directory, &job.store);
    }
}

/// Cuts a pattern before its first date field, and unescapes it. The operator expands no dates in
/// a directory.
fn without_dated_directories(pattern: &str) -> String {
    let escaped = pattern.replace("%%", "\0");
    escaped.split('%').next().unwrap_or_default().replace('\0', "%")
}

fn write_remote(
    text: &mut String,
    provider: Provider,
    bucket: &str,
    directory: &str,
    store: &Bucket,
) {
    let (name, values) = match provider {
        Provider::S3 => ("bucket", "--from-literal=ACCESS_KEY=... --from-literal=SECRET_KEY=..."),
        Provider::Gcs => ("bucket", "--from-file=key.json=FILE"),
        Provider::Azure => {
            ("container", "--from-literal=ACCOUNT=... --from-literal=ACCOUNT_KEY=...")
        }
    };
    write_line(text, 2, "remoteStorage:");
    write_line(text, 4, &format!("{}:", provider.resource_field()));
    write_field(text, 6, name, Some(bucket));
    write_field(text, 6, "dir", Some(directory).filter(|it| !it.is_empty()));
    if provider == Provider::S3 {
        write_field(text, 6, "endpoint", store.endpoint_url.as_deref());
        write_field(text, 6, "region", store.region.as_deref());
        if let Some(ca) = &store.ca {
            write_line(
                text,
                6,
                &format!(
                    "# kubectl create secret generic store-ca --from-file=ca.crt={}",
                    quote_for_display(ca)
                ),
            );
        }
        let ca = store.ca_secret.as_deref().or(store.ca.as_ref().map(|_| "store-ca"));
        if let Some(ca) = ca {
            write_line(text, 6, "caSecretRef:");
            write_field(text, 8, "name", Some(ca));
        }
    }
    if provider != Provider::S3 && (store.endpoint_url.is_some() || store.region.is_some()) {
        write_line(text, 6, "# The storage endpoint and region were not converted.");
    }
    if store.skip_tls_verify {
        write_line(text, 6, "skipTLSVerify: true");
    }
    if store.secret.is_none() {
        write_line(text, 6, &format!("# kubectl create secret generic etcd-backups {values}"));
    }
    write_line(text, 6, "secretRef:");
    write_field(text, 8, "name", Some(store.secret.as_deref().unwrap_or("etcd-backups")));
}

/// Writes the `retention` section. `ttl` is a field of `localStorage`; without local storage, it
/// becomes `within`.
fn write_retention(text: &mut String, job: &Job, has_local: bool) {
    let rule = |(rule, value): &(&str, String)| match *rule {
        "ttl" if has_local => None,
        "ttl" => Some(format!("within: {value}s")),
        rule => Some(format!("{rule}: {value}")),
    };
    let rules: Vec<_> = job.retention.iter().filter_map(rule).collect();
    if rules.is_empty() {
        return;
    }
    write_line(text, 2, "retention:");
    for rule in rules {
        write_line(text, 4, &rule);
    }
}
