//! Sets up the workload, and follows docs/start.md on the first node.

use std::collections::BTreeSet;
use std::fs;

use anyhow::{Result, ensure};
use xtask::tools;

use super::lab::{HOSTS, KUBERNETES};
use super::manual::{AGENT, Administrator, RECOVERY_KEY};
use super::{checks, drill, past};
use crate::runbooks::{self, ARCHIVE};

/// Brings a new or a kept cluster into the state in which every scenario starts.
pub fn prepare(admin: &Administrator) -> Result<String> {
    let lab = admin.lab;
    for host in HOSTS {
        admin.install(host)?;
    }
    let version = tools::version(KUBERNETES)?;
    let kubelets = lab.kubectl("get nodes --output jsonpath={..kubeletVersion}")?;
    ensure!(kubelets.split(' ').eq([&format!("v{version}"); 3]), "the kubelets are {kubelets}");
    let observed = if lab.path(RECOVERY_KEY).exists() {
        lab.run(AGENT, "systemctl restart rekindle")?;
        "restarted the agent of the running cluster"
    } else {
        fs::write(lab.path("workload.yaml"), include_str!("workload.yaml"))?;
        lab.kubectl("apply --filename workload.yaml")?;
        follow_page(admin)?;
        "the commands of docs/start.md for one archive worked"
    };
    checks::cluster_works(admin, &BTreeSet::new())?;
    drill::check(admin)?;
    past::check(admin)?;
    Ok(format!(
        "Kubernetes {version}: {observed}, and the agent's drill started the static pod's etcd"
    ))
}

fn follow_page(admin: &Administrator) -> Result<()> {
    let lab = admin.lab;
    // The page says to omit the endpoints on a control-plane node.
    let words = [
        (" --endpoints https://10.0.0.1:2379", ""),
        (runbooks::EXAMPLE_TLS_FLAGS, ""),
        ("/backup/etcd", ARCHIVE),
    ];
    // The systemd lane adds the optional second archive.
    let [init, agent, _, _, _, check, list, verify, keys, drill, plan, save, status] =
        runbooks::getting_started(&words)?;
    let printed = admin.confirm(AGENT, &init)?;
    let key = runbooks::between(&printed, "Move ", " off this host")?;
    fs::write(lab.path(RECOVERY_KEY), lab.query(AGENT, &format!("cat {key}; rm {key}"))?)?;
    // The backup is incomplete until every member's host has saved its files.
    admin.save_files()?;

    lab.run(AGENT, &format!("systemd-run --unit rekindle-trial {agent}"))?;
    admin.wait_for_backup()?;
    lab.run(AGENT, "systemctl stop rekindle-trial")?;
    admin.start_agent(AGENT, &printed)?;

    for command in [check, list, verify] {
        admin.run(AGENT, &command)?;
    }
    lab.wait_for("a restore point is a minute old", || lab.query(AGENT, &keys))?;
    let drilled = admin.run(AGENT, &drill)?;
    ensure!(drilled.contains("OK: etcd started"), "root's drill did not start etcd:\n{drilled}");
    lab.expect(4, AGENT, &plan)?;
    admin.run(AGENT, &save)?;
    admin.run(AGENT, &status).map(drop)
}
