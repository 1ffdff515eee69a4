//! Replaces one host of the cluster with TLS, while a client writes.

use std::sync::atomic::{AtomicU64, Ordering};

use anyhow::Result;

use super::tls_cluster::{configure, etcdctl, fresh_hosts};
use crate::kubeadm::lab::{HOSTS, Host, SPARE};
use crate::kubeadm::manual::{Administrator, DEGRADED};
use crate::kubeadm::probes;
use crate::kubeadm::replace::{self, Replacement};

const LOST: Host = 2;
/// The lost host's member. The host has another name.
const MEMBER: &str = "m2";
/// The ID of etcd's user on the new host. The saved files belong to another.
const USER: u32 = 900;

pub fn at_same_address(admin: &Administrator) -> Result<String> {
    under_writes(admin, || {
        fresh_hosts(admin, &[SPARE], USER)?;
        Replacement::new(admin, MEMBER, SPARE)?.is_refused(&["answers"])?;
        fresh_hosts(admin, &[LOST], USER)?;
        admin.diagnose(DEGRADED)?;
        Replacement::new(admin, MEMBER, LOST)?.finish()
    })
}

/// The saved certificate and settings have the old address, so the user must provide new ones.
pub fn at_new_address(admin: &Administrator) -> Result<String> {
    under_writes(admin, || {
        admin.lab.rename(LOST)?;
        fresh_hosts(admin, &[LOST], USER)?;
        admin.diagnose(DEGRADED)?;
        let replacement = Replacement::new(admin, MEMBER, LOST)?;
        replacement.is_refused(&["/etc/etcd/member.crt", "/etc/default/etcd"])?;
        configure(admin.lab, LOST)?;
        replacement.finish()
    })
}

/// Runs `replace` while a client writes, and checks the cluster. The new member must survive a restart.
fn under_writes(admin: &Administrator, replace: impl FnOnce() -> Result<String>) -> Result<String> {
    let lab = admin.lab;
    let count = AtomicU64::new(0);
    let write = || {
        let key = format!("/written/{}", count.fetch_add(1, Ordering::Relaxed));
        etcdctl(lab, &format!("put {key} x")).map(|_| key)
    };
    let list = || {
        let tls =
            "--cacert /etc/etcd/ca.crt --cert /etc/etcd/member.crt --key /etc/etcd/member.key";
        let get = "--endpoints https://127.0.0.1:2379 get --prefix --keys-only /written/";
        let keys = lab.query(LOST, &format!("etcdctl {tls} {get}"))?;
        Ok(keys.lines().map(str::to_owned).collect())
    };
    let (replaced, writes) = probes::keeps_writes(write, list, replace)?;
    etcdctl(lab, "del --prefix /written/")?;
    lab.run(LOST, "systemctl is-enabled etcd; systemctl restart etcd")?;
    lab.wait_for("all members are healthy", || etcdctl(lab, "endpoint health"))?;
    replace::check_cluster(admin, &etcdctl(lab, "member list --write-out json")?, &HOSTS)?;
    Ok(format!("{replaced} None of {writes} writes was lost"))
}
