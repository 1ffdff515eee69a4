//! kubeadm's own procedures, which the agent must survive without help.

use anyhow::{Result, ensure};

use super::checks;
use super::lab::HOSTS;
use super::manual::{AGENT, Administrator};

const CONTROL_PLANE: [&str; 4] =
    ["etcd", "kube-apiserver", "kube-controller-manager", "kube-scheduler"];

/// The agent's host loses its member, manifests and certificates, and gets new ones. It keeps the
/// files outside /etc/kubernetes, and joins with the edits of the API server's manifest.
pub fn reset_and_join(admin: &Administrator) -> Result<String> {
    let printed = admin.lab.run(AGENT, "kubeadm reset --force")?;
    // kubeadm only warns, and leaves the member in the cluster.
    ensure!(!printed.contains("Unable to fetch"), "kubeadm lacks its configuration:\n{printed}");
    admin.lab.kubectl("delete node cp1")?;
    admin.lab.control(&["join", "1", "2"])?;
    Ok("cp1 left the cluster and joined it again".to_owned())
}

pub fn renew_certificates(admin: &Administrator) -> Result<String> {
    let lab = admin.lab;
    for host in HOSTS {
        let before = lab.query(host, "cat /etc/kubernetes/pki/etcd/server.crt")?;
        lab.run(host, "kubeadm certs renew all")?;
        let after = lab.query(host, "cat /etc/kubernetes/pki/etcd/server.crt")?;
        ensure!(before != after, "kubeadm did not renew etcd's certificate on cp{host}");
        for container in CONTROL_PLANE {
            lab.signal(host, container, "KILL")?;
        }
        checks::wait_for_control_plane(admin)?;
    }
    admin.save_files()?;
    Ok("renewed the certificates and restarted the control plane, one node at a time".to_owned())
}
