//! Checks that the cluster has the past that `past.sh` gives it, and that the backup copes with it.

use anyhow::{Result, ensure};

use super::at_rest;
use super::lab::HOSTS;
use super::manual::{AGENT, Administrator};
use crate::runbooks::{ARCHIVE, CONFIG};

/// Files without which a host cannot be rebuilt.
const NEEDED: [&str; 3] =
    ["/etc/kubernetes/pki/ca.key", at_rest::PROVIDERS, "/etc/audit-policy/policy.yaml"];
const AUDIT_LOG: &str = "/var/log/kubernetes/audit/audit.log";
/// The database in the copy of etcd's data that an upgrade leaves.
const OLD_DATABASE: &str = "/etc/kubernetes/tmp/kubeadm-backup-etcd-*/etcd/member/snap/db";

pub fn check(admin: &Administrator) -> Result<()> {
    let lab = admin.lab;
    let stored = lab.etcdctl("get /registry/secrets/shop/password")?;
    ensure!(stored.contains("k8s:enc:aescbc:v1:key1:"), "the Secret is not encrypted at rest");
    for host in HOSTS {
        lab.run(host, &format!("test -s {AUDIT_LOG}"))?;
        let name = lab.name(host);
        let list =
            format!("rekindle restore-files {ARCHIVE} --config {CONFIG} --host {name} --list");
        let listed = admin.run(AGENT, &format!("{list} --write-out json 2>/dev/null"))?;
        let listed: serde_json::Value = serde_json::from_str(&listed)?;
        let files = listed["files"].as_array().into_iter().flatten();
        let saved: Vec<_> = files.filter_map(|file| file["path"].as_str()).collect();
        for path in NEEDED.into_iter().filter(|path| !saved.contains(path)) {
            admin.report(format!("the archive lacks {path} of {name}"));
        }
        // A host that was rebuilt has no such copy.
        let databases = lab.query(host, &format!("compgen -G '{OLD_DATABASE}' || true"))?;
        for path in databases.lines().chain([AUDIT_LOG]).filter(|path| saved.contains(path)) {
            admin.report(format!("the archive has {path} of {name}, which no restore needs"));
        }
    }
    Ok(())
}
