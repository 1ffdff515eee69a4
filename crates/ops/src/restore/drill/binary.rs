//! Chooses the etcd binary that a drill starts.

use crate::local_etcd::{LocalEtcd, Purpose, Selector, discover, static_pod_binary};
use crate::runtime::context::Context;
use crate::runtime::error::Failure;
use rekindle_config::Cluster;
use rekindle_os::exec::{find_in_path, is_executable};
use std::path::{Path, PathBuf};

const SET_ETCD: &str =
    "set --etcd (or drill.etcd in the configuration) to an etcd binary of the cluster's version";

/// The result of the search for an etcd binary.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum EtcdBinary {
    /// The binary that the user has named, or `etcd` in PATH.
    Installed(PathBuf),
    /// The binary in the container of this host's member.
    StaticPod(PathBuf),
    /// This host may have a static pod, but its binary cannot be used, for this reason.
    Unusable(String),
    /// This host has neither a binary nor a static pod.
    Missing,
}

/// Finds the etcd binary: `named` if given, else `etcd` in PATH, else that of the static pod that is
/// this host's member of `cluster`.
///
/// # Errors
/// The named binary does not exist.
pub fn find_etcd(
    context: &Context,
    cluster: Option<&Cluster>,
    named: Option<&Path>,
) -> Result<EtcdBinary, Failure> {
    if let Some(named) = named {
        return find_program(named).map(EtcdBinary::Installed);
    }
    Ok(match find_in_path(Path::new("etcd")) {
        Some(path) => EtcdBinary::Installed(path),
        None => find_in_static_pod(context, cluster).unwrap_or_else(EtcdBinary::Unusable),
    })
}

impl EtcdBinary {
    /// Why a drill cannot start etcd. `None` if it can.
    pub fn missing_reason(&self) -> Option<String> {
        match self {
            Self::Installed(_) | Self::StaticPod(_) => None,
            Self::Unusable(reason) => Some(format!(
                "etcd was not found in PATH. Rekindle also tried the etcd binary of the static \
                 pod: {reason}"
            )),
            Self::Missing => Some("etcd was not found in PATH".to_owned()),
        }
    }

    /// Fails if there is no binary, which probes require.
    pub(crate) fn ensure_runs_probes(&self) -> Result<(), Failure> {
        self.missing_reason().map_or(Ok(()), |reason| {
            Err(Failure::usage(format!("the drill needs an etcd binary for --probe, but {reason}"))
                .remedy(format!("choose one:\n  - {SET_ETCD}\n  - remove the probes")))
        })
    }
}

fn find_in_static_pod(context: &Context, cluster: Option<&Cluster>) -> Result<EtcdBinary, String> {
    let endpoints = cluster.map(|cluster| cluster.endpoints.join(","));
    let selector = Selector {
        from_manifest: cluster.and_then(|cluster| cluster.manifest.as_deref()),
        local_etcd: cluster.and_then(|cluster| cluster.local_etcd.as_deref()),
        unit: None,
        endpoints: endpoints.as_deref(),
        purpose: Purpose::Connect,
    };
    let local = discover(&context.without_config(), selector).map_err(|failure| failure.message)?;
    let local = local.filter(|local| cluster.is_none_or(|cluster| is_member(local, cluster)));
    match local.as_ref().and_then(LocalEtcd::manifest) {
        Some(manifest) => static_pod_binary(manifest).map(EtcdBinary::StaticPod),
        None => Ok(EtcdBinary::Missing),
    }
}

/// Whether the configuration names this etcd or one of its URLs. The etcd of another cluster may
/// have a version that cannot start on the data.
fn is_member(local: &LocalEtcd, cluster: &Cluster) -> bool {
    let lists = ["listen-client-urls", "advertise-client-urls"].map(|name| local.flag(name));
    let mut urls = lists.into_iter().flatten().flat_map(|list| list.split(','));
    cluster.manifest.is_some()
        || cluster.local_etcd.is_some()
        || urls.any(|url| cluster.endpoints.iter().any(|endpoint| endpoint == url))
}

fn find_program(named: &Path) -> Result<PathBuf, Failure> {
    let is_path = named.components().count() > 1 || named.is_absolute();
    let found = match is_path {
        true => Some(named.to_owned()).filter(|path| is_executable(path)),
        false => find_in_path(named),
    };
    found.ok_or_else(|| {
        let place = if is_path { "" } else { " in PATH" };
        Failure::usage(format!("executable {} not found{place}", named.display())).remedy(SET_ETCD)
    })
}
