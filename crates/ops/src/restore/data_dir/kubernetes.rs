//! Whether a source holds the keyspace of a Kubernetes cluster.

use crate::runtime::error::Failure;
use crate::source::{Source, SourceKind};
use rekindle_etcd::restore::Records;
use rekindle_etcd::{Backend, read_record, schema};

/// What to restart after a Kubernetes cluster's etcd was restored. One sentence without a final period.
pub const RESTART_ADVICE: &str = "restart kube-apiserver, kube-controller-manager and \
     kube-scheduler on every control plane node. Then restart the kubelet on every node \
     (systemctl restart kubelet). Then restart kube-proxy, network plugins and other controllers. \
     They all keep cached objects from before the restore";

/// Like [`RESTART_ADVICE`], if the control-plane components have been restarted.
pub const RESTART_NODES_ADVICE: &str = "restart the kubelet on every node (systemctl restart \
     kubelet). Then restart kube-proxy, network plugins and other controllers. They all keep \
     cached objects from before the restore";

/// Number of records that are sampled from an archive. An API server writes its bootstrap objects first.
const SAMPLED_RECORDS: usize = 1000;

/// Whether `source`, whose database is `backend`, holds Kubernetes objects.
///
/// # Errors
/// The database is corrupt.
pub fn is_kubernetes(source: &Source, backend: &Backend<&Source>) -> Result<bool, Failure> {
    match &source.kind {
        // Earlier releases marked a base backup only by its keys, and so missed another `--etcd-prefix`.
        SourceKind::Base(base) => Ok(base.base.is_kubernetes || has_kubernetes_records(source)),
        _ => {
            backend.holds_kubernetes().map_err(|error| Failure::from(error).with_path(&source.path))
        }
    }
}

/// Whether any of the first [`SAMPLED_RECORDS`] records is a Kubernetes object. Read errors are
/// ignored here, because the restore reports them.
fn has_kubernetes_records(source: &Source) -> bool {
    let Ok(Some(mut records)) = source.records() else { return false };
    for _ in 0..SAMPLED_RECORDS {
        let Ok(Some(pair)) = Records::next_record(&mut records) else { break };
        if read_record(pair).is_ok_and(|(_, kv)| schema::is_kubernetes_record(&kv)) {
            return true;
        }
    }
    false
}
