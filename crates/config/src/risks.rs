//! Detects setups in which one failure could destroy both the cluster and its backups or their
//! keys.

use crate::static_pod::host_path;
use crate::{Archive, Cluster, Store};
use rekindle_archive::Identity;
use rekindle_os::url::{host_of, is_loopback_host};
use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

/// Name of the second private key that `rekindle init` writes next to the agent's own. The user must move it off the host.
pub const RECOVERY_KEY_FILE: &str = "recovery-key.txt";

/// The kinds of risk. Each is reported as the alert and the finding of the same name.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RiskKind {
    /// All backups are on one disk or in one bucket.
    OneDestination,
    /// An archive depends on the cluster that it backs up.
    ArchiveInCluster,
    /// All private keys of an archive are on a member's host.
    IdentitiesOnHost,
    /// The keys for Kubernetes encryption at rest are not backed up.
    AtRestKeysUnsaved,
}

/// A risk in the setup. Backups still work.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SetupRisk {
    /// The kind of risk.
    pub kind: RiskKind,
    /// The archive or file that is at risk; empty for the entire cluster.
    pub subject: String,
    /// Description of the risk.
    pub summary: String,
    /// Advice for the user.
    pub remedy: &'static str,
}

/// Facts about the host and its archives, supplied by the caller.
#[derive(Clone, Copy)]
pub struct HostInfo<'a> {
    /// Path of the Kubernetes encryption configuration, if this host has one.
    pub at_rest: Option<&'a str>,
    /// Counts an archive's recipients whose private keys are not on this host. Returns `None` if
    /// that is unknown.
    pub other_recipients: &'a dyn Fn(&Archive) -> Option<usize>,
    /// Returns the device number of the disk that holds a path.
    pub device_id: &'a dyn Fn(&Path) -> Option<u64>,
}

/// Returns every risk in a cluster's setup.
pub fn find_risks(cluster: &Cluster, host_info: HostInfo<'_>) -> Vec<SetupRisk> {
    let mut found = Vec::new();
    if destinations(cluster, host_info).len() == 1 {
        found.push(SetupRisk {
            kind: RiskKind::OneDestination,
            subject: String::new(),
            summary: "all backups are stored on a single disk or in a single bucket".to_owned(),
            remedy: "add an archive in a second location with `rekindle init LOCATION`. If one location is \
                     enough, add `alerts: {accept: [OneDestination]}` instead",
        });
    }
    for archive in &cluster.archives {
        let place = &archive.place;
        if let Some(why) = colocation_reason(cluster, archive) {
            found.push(SetupRisk {
                kind: RiskKind::ArchiveInCluster,
                subject: place.clone(),
                summary: format!(
                    "archive {place} {why}, so a failure of the cluster can also destroy its \
                     backups"
                ),
                remedy: "add an archive at another site or in another account",
            });
        }
        if is_on_member(cluster) && (host_info.other_recipients)(archive) == Some(0) {
            found.push(SetupRisk {
                kind: RiskKind::IdentitiesOnHost,
                subject: place.clone(),
                summary: format!(
                    "all private keys of archive {place} are on this host, which also runs an \
                     etcd member. If the host is lost, no backup can be restored. If it is \
                     compromised, all backups can be read"
                ),
                remedy: "move recovery-key.txt (created by `rekindle init`) to another host. Or \
                         run `rekindle archive rekey --add` to add a public key whose private key \
                         is stored elsewhere",
            });
        }
    }
    let is_saved = |path: &str| {
        let files = cluster.archives.iter().filter_map(|archive| archive.host_files.as_ref());
        let covers = |above: &Path| Path::new(path).starts_with(above);
        files
            .into_iter()
            .any(|it| it.paths.is_empty() || it.paths.iter().any(|above| covers(above)))
    };
    if let Some(path) = host_info.at_rest.filter(|path| !is_saved(path)) {
        found.push(SetupRisk {
            kind: RiskKind::AtRestKeysUnsaved,
            subject: path.to_owned(),
            summary: format!(
                "the keys for Kubernetes encryption at rest in {path} are not backed up. Without \
                 them, restored Secrets cannot be decrypted"
            ),
            remedy: "add `hostFiles` to an encrypted archive in the configuration",
        });
    }
    found
}

/// The distinct disks and buckets that receive backups.
fn destinations(cluster: &Cluster, host_info: HostInfo<'_>) -> BTreeSet<String> {
    let archives = cluster.archives.iter().map(|archive| (&archive.place, &archive.store));
    let snapshots =
        cluster.snapshots.iter().flat_map(|job| job.to.iter().map(|to| (to, &job.store)));
    let destination = |(place, store): (&String, &Store)| {
        let path = place.strip_prefix("file://").unwrap_or(place);
        match path.split_once("://") {
            Some((scheme, rest)) => {
                let bucket = rest.split('/').next().unwrap_or_default();
                let endpoint = store.endpoint_url.as_deref().unwrap_or_default();
                format!("{scheme}://{}/{bucket}", host_of(endpoint))
            }
            None => (host_info.device_id)(Path::new(path))
                .map_or(path.to_owned(), |disk| disk.to_string()),
        }
    };
    archives.chain(snapshots).map(destination).collect()
}

/// Explains why an archive depends on the cluster that it backs up, if it does.
fn colocation_reason(cluster: &Cluster, archive: &Archive) -> Option<&'static str> {
    let host = host_of(archive.store.endpoint_url.as_deref()?);
    let in_cluster = [".svc", ".cluster.local"].iter().any(|end| host.ends_with(end));
    if in_cluster {
        return Some("is stored in a Kubernetes service inside the cluster");
    }
    let is_same = |endpoint: &String| host_of(endpoint) == host;
    cluster.endpoints.iter().any(is_same).then_some("is stored on the host of an etcd member")
}

/// Whether this host runs a member of the cluster.
fn is_on_member(cluster: &Cluster) -> bool {
    let is_own = |endpoint: &String| is_loopback_host(host_of(endpoint));
    cluster.names_local_etcd() || cluster.endpoints.iter().any(is_own)
}

/// Counts an archive's recipients whose private keys are not on this host. Returns `None` if this
/// host has no private key, or if `unlock` cannot decrypt the archive with its keys.
pub fn other_recipients(
    archive: &Archive,
    unlock: impl FnOnce(&[Identity]) -> Option<rekindle_archive::Archive>,
) -> Option<usize> {
    let own = read_identities(archive);
    if own.is_empty() {
        return None;
    }
    let opened = unlock(&own)?;
    let own: Vec<_> = own.iter().map(Identity::public).collect();
    let others = opened.recipients().iter().filter(|owner| !own.contains(owner)).count();
    // The agent may lack the permission to read the recovery key, so only its presence is checked.
    let is_here = |path: &PathBuf| path.with_file_name(RECOVERY_KEY_FILE).exists();
    Some(others.saturating_sub(usize::from(archive.identities.iter().any(is_here))))
}

/// Returns the private keys in those of an archive's `identityFiles` that can be read.
pub fn read_identities(archive: &Archive) -> Vec<Identity> {
    let read =
        |path: &PathBuf| Identity::parse_file(&rekindle_os::fs::read_small_text(path).ok()?).ok();
    archive.identities.iter().filter_map(read).flatten().collect()
}

/// Returns the path of the Kubernetes encryption-at-rest configuration, if the API server's
/// manifest is on this host.
pub fn at_rest_config() -> Option<String> {
    let manifest = crate::static_pod::current_manifest_path(APISERVER_MANIFEST.as_ref());
    parse_at_rest_path(&fs::read_to_string(manifest).ok()?)
}

/// The API server's manifest, whose `AT_REST_FLAG` flag names the encryption-at-rest configuration.
const APISERVER_MANIFEST: &str = "/etc/kubernetes/manifests/kube-apiserver.yaml";

/// The host's path of the encryption-at-rest configuration that an API server manifest names.
pub(crate) fn parse_at_rest_path(manifest: &str) -> Option<String> {
    let line =
        manifest.lines().find_map(|line| line.split_once(AT_REST_FLAG).map(|(_, rest)| rest))?;
    let path = line.trim().trim_matches(['"', '\'']);
    path.starts_with('/').then(|| host_path(manifest, path).unwrap_or_else(|| path.to_owned()))
}

const AT_REST_FLAG: &str = "--encryption-provider-config=";

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Config;

    #[track_caller]
    fn check(yaml: &str, at_rest: Option<&str>, recipients: Option<usize>, want: &[RiskKind]) {
        let names = names(
            yaml,
            HostInfo { at_rest, other_recipients: &|_| recipients, device_id: &|_| None },
        );
        let names: Vec<_> =
            names.into_iter().filter(|name| *name != RiskKind::OneDestination).collect();
        assert_eq!(names, want);
    }

    fn names(yaml: &str, host_info: HostInfo<'_>) -> Vec<RiskKind> {
        let config = Config::parse(&format!("clusters:\n- name: a\n{yaml}")).unwrap();
        let found = find_risks(&config.clusters[0], host_info);
        found.iter().map(|warning| warning.kind).collect()
    }

    #[test]
    fn same_disk_or_bucket_counts_as_one_destination() {
        let check = |first: &str, second: &str, want: bool| {
            let yaml = format!(
                "  endpoints: ['h:1']\n  archives: [{{place: '{first}'}}]\n  snapshots: [{{name: a, schedule: \
                 '@daily', to: ['{second}']}}]\n"
            );
            let disk = |path: &Path| Some(u64::from(path.starts_with("/mnt")));
            let host_info =
                HostInfo { at_rest: None, other_recipients: &|_| None, device_id: &disk };
            assert_eq!(
                names(&yaml, host_info) == [RiskKind::OneDestination],
                want,
                "{first} {second}"
            );
        };
        check("/a", "/b/%Y.db", true);
        check("/a", "file:///b/%Y.db", true);
        check("/a", "/mnt/b/%Y.db", false);
        check("/a", "s3://b/%Y.db", false);
        check("s3://b/etcd", "s3://b/snapshots/%Y.db", true);
        check("s3://b/etcd", "s3://c/%Y.db", false);
        check("s3://b/etcd", "gs://b/%Y.db", false);
    }

    #[test]
    fn warns_about_archive_inside_cluster() {
        let yaml = |endpoint: &str| {
            format!(
                "  endpoints: ['https://10.0.0.1:2379', '[fd00::1]:2379']
  archives: [{{place: 's3://b/etcd', store: {{endpointUrl: '{endpoint}'}}}}]\n"
            )
        };
        check(&yaml("https://minio.example:9000"), None, None, &[]);
        for inside in [
            "http://minio.storage.svc:9000",
            "http://minio.x.svc.cluster.local/",
            "https://10.0.0.1:9000",
            "http://[fd00::1]:9000",
        ] {
            check(&yaml(inside), None, None, &[RiskKind::ArchiveInCluster]);
        }
    }

    #[test]
    fn warns_about_keys_only_on_member_host() {
        let away = "  endpoints: ['10.0.0.1:2379']\n  archives: [{place: /a}]\n";
        let here = "  endpoints: ['127.0.0.1:2379']\n  archives: [{place: /a}]\n";
        check(away, None, Some(0), &[]);
        check(here, None, Some(1), &[]);
        check(here, None, None, &[]);
        check(here, None, Some(0), &[RiskKind::IdentitiesOnHost]);
        check(
            &here.replace("endpoints: ['127.0.0.1:2379']", "manifest: /m"),
            None,
            Some(0),
            &[RiskKind::IdentitiesOnHost],
        );
    }

    #[test]
    fn warns_about_unsaved_at_rest_keys() {
        let yaml = |files: &str| format!("  manifest: /m\n  archives: [{{place: /a{files}}}]\n");
        check(&yaml(""), None, None, &[]);
        let at_rest = Some("/etc/kubernetes/enc/keys.yaml");
        check(&yaml(""), at_rest, None, &[RiskKind::AtRestKeysUnsaved]);
        check(
            &yaml(", hostFiles: {paths: [/etc/kubernetes/pki]}"),
            at_rest,
            None,
            &[RiskKind::AtRestKeysUnsaved],
        );
        check(&yaml(", hostFiles: {paths: [/etc/kubernetes]}"), at_rest, None, &[]);
        check(&yaml(", hostFiles: {}"), at_rest, None, &[]);
    }

    #[test]
    fn finds_at_rest_config_in_manifest() {
        let manifest =
            "    - --etcd-servers=x\n    - --encryption-provider-config=/etc/k/enc.yaml\n";
        assert_eq!(parse_at_rest_path(manifest).as_deref(), Some("/etc/k/enc.yaml"));
        let mounted = "spec:
  containers:
  - command:
    - --encryption-provider-config=/etc/enc/p.yaml
    volumeMounts: [{name: all, mountPath: /etc}, {name: enc, mountPath: /etc/enc, subPath: k}]
  volumes: [{name: all, hostPath: {path: /etc}}, {name: enc, hostPath: {path: /srv}}]
";
        assert_eq!(parse_at_rest_path(mounted).as_deref(), Some("/srv/k/p.yaml"));
        assert_eq!(parse_at_rest_path("    - --etcd-servers=x\n"), None);
    }
}
