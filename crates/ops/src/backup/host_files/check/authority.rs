//! Compares Kubernetes's CA in the saved files with the one that the cluster publishes in its data.

use super::keys::pems;
use super::{ClusterFacts, SavedFiles, SavedHost, config_map_field};
use crate::backup::host_files::certificates::plain_and_embedded_pems;
use crate::backup::host_files::tree::FileTree;
use rekindle_client::is_issued_by;
use rekindle_protocol::host_files::{Gap, GapKind};
use std::collections::BTreeSet;
use std::path::Path;
use x509_parser::pem::Pem;

/// The ConfigMaps with the CA, each with its field. The first one that exists applies. Kubernetes
/// has `kube-root-ca.crt` since 1.20.
const CONFIG_MAPS: [(&str, &str); 5] = [
    ("kube-system/kube-root-ca.crt", "ca.crt"),
    ("default/kube-root-ca.crt", "ca.crt"),
    ("kube-public/kube-root-ca.crt", "ca.crt"),
    ("kube-public/cluster-info", "kubeconfig"),
    ("kube-system/extension-apiserver-authentication", "client-ca-file"),
];
/// Where kubeadm, k0s, k3s and RKE2 keep the CA.
const STANDARD_PATHS: [&str; 4] = [
    "/etc/kubernetes/pki/ca.crt",
    "/var/lib/k0s/pki/ca.crt",
    "/var/lib/rancher/k3s/server/tls/server-ca.crt",
    "/var/lib/rancher/rke2/server/tls/server-ca.crt",
];

/// The etcd keys that may have the CA, each with the field of its ConfigMap.
fn keys_and_fields(hosts: &[SavedHost]) -> Vec<(String, &'static str)> {
    let named = hosts.iter().filter_map(|host| host.files()?.needs.etcd_prefix.as_deref());
    let prefixes: BTreeSet<_> = named.chain(["/registry"]).collect();
    let of_map = |(name, field): (&'static str, &'static str)| {
        prefixes.iter().map(move |prefix| (format!("{prefix}/configmaps/{name}"), field))
    };
    CONFIG_MAPS.into_iter().flat_map(of_map).collect()
}

pub(super) fn keys(hosts: &[SavedHost]) -> Vec<String> {
    keys_and_fields(hosts).into_iter().map(|(key, _)| key).collect()
}

/// The gaps of the `current` hosts that have another CA than the data. The error is the reason why
/// they cannot be compared.
pub(super) fn other_authorities(
    hosts: &[SavedHost],
    current: &[&SavedHost],
    cluster: &ClusterFacts,
) -> Result<Vec<Gap>, String> {
    let saved = current.iter().filter_map(|host| Some((host, authority_of(host.files()?)?)));
    let saved: Vec<_> = saved.collect();
    let Some(values) = &cluster.values else {
        return if saved.is_empty() {
            Ok(Vec::new())
        } else {
            Err("the backup of etcd's data was not read".to_owned())
        };
    };
    let mut stored = keys_and_fields(hosts).into_iter();
    let stored = stored.find_map(|(key, field)| Some((values.get(&key)?, key, field)));
    let (value, key, field) = match (stored, saved.is_empty()) {
        (None, true) => return Ok(Vec::new()),
        (None, false) => return Err("etcd's data has no ConfigMap with the CA".to_owned()),
        (Some(_), true) => return Err("no host has saved the CA file at a known path".to_owned()),
        (Some(stored), false) => stored,
    };
    let published = published_authority(hosts, &key, value, field)?;
    let mut gaps = Vec::new();
    for (host, (path, certificates)) in saved {
        if !certificates.iter().any(|own| published.iter().any(|other| is_same(own, other))) {
            let (shown, name) = (path.display(), &host.name);
            let message =
                format!("{shown} of host {name} is not the CA that the cluster has in {key}");
            gaps.push(host.gap(GapKind::OtherCa, path, message));
        }
    }
    Ok(gaps)
}

/// The path and the certificates of a host's CA file.
fn authority_of(saved: &SavedFiles) -> Option<(&Path, Vec<Pem>)> {
    let named = saved.needs.root_ca.as_deref();
    let standard = STANDARD_PATHS.map(Path::new).into_iter().filter(|_| named.is_none());
    named.into_iter().chain(standard).find_map(|path| Some((path, pems(&saved.tree().read(path)?))))
}

/// The certificates in a ConfigMap.
fn published_authority(
    hosts: &[SavedHost],
    key: &str,
    value: &[u8],
    field: &str,
) -> Result<Vec<Pem>, String> {
    let text = config_map_field(hosts, key, value, field)?;
    let mut certificates = plain_and_embedded_pems(text.unwrap_or_default().as_bytes());
    certificates.retain(|pem| pem.parse_x509().is_ok());
    if certificates.is_empty() {
        return Err(format!("{key} has no certificate"));
    }
    Ok(certificates)
}

/// Whether `own` is the published CA, a renewal of it, or an intermediate CA below it.
fn is_same(own: &Pem, published: &Pem) -> bool {
    let (Ok(own), Ok(published)) = (own.parse_x509(), published.parse_x509()) else { return false };
    own.public_key().raw == published.public_key().raw || is_issued_by(&own, &published)
}
