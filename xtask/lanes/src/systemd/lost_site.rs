//! Loses the hosts of the cluster with TLS, and rebuilds them.

use std::path::{Path, PathBuf};

use anyhow::{Result, ensure};
use xtask::interrupt::Interrupt;
use xtask::packages;

use super::lost_host;
use super::tls_cluster::{DATA, configure, etcdctl, fresh_hosts, set_up};
use crate::kubeadm::lab::{BASTION, HOSTS, Lab, SPARE};
use crate::kubeadm::manual::{AGENT, Administrator, RECOVERY_KEY, line_of};
use crate::kubeadm::{probes, rebuild};
use crate::runbooks::{self, ARCHIVE};

pub fn run(rekindle: PathBuf, keep: Option<&Path>, interrupt: Interrupt) -> Result<()> {
    packages::require_root("the test hosts require root")?;
    let lab = Lab::open_plain("etcd-3.4", keep, interrupt)?;
    let admin = Administrator::new(&lab, rekindle);
    let client =
        || etcdctl(&lab, "put /busy/$RANDOM x").and_then(|_| etcdctl(&lab, "del --prefix /busy/1"));
    let scenarios = || {
        set_up(&admin)?;
        println!("{:<12} {}", "same-host", lost_host::at_same_address(&admin)?);
        println!("{:<12} {}", "same-site", at_same_addresses(&admin)?);
        println!("{:<12} {}", "new-site", at_new_addresses(&admin)?);
        println!("{:<12} {}", "new-host", lost_host::at_new_address(&admin)?);
        println!("{:<12} {}", "one-host", on_this_host(&admin)?);
        Ok(())
    };
    probes::observe(client, scenarios).inspect_err(|_| eprintln!("{}", lab.diagnostics()))?;
    let faults = admin.faults.take();
    ensure!(faults.is_empty(), "{}", faults.join("\n"));
    Ok(())
}

/// Writes `mark`, and waits until the archive has it. It must still be there after `disaster`.
fn keeps<T>(lab: &Lab, mark: &str, disaster: impl FnOnce() -> Result<T>) -> Result<T> {
    etcdctl(lab, &format!("put /mark {mark}"))?;
    let get = format!("rekindle get {ARCHIVE} /mark --identity {RECOVERY_KEY} | grep -x {mark}");
    lab.wait_for("the archive has the write", || lab.query(BASTION, &get))?;
    let result = disaster()?;
    etcdctl(lab, &format!("get /mark | grep -x {mark}"))?;
    Ok(result)
}

fn at_same_addresses(admin: &Administrator) -> Result<String> {
    let lab = admin.lab;
    let (command, printed) = keeps(lab, "first", || {
        let command = rebuild::command(admin)?;
        rebuild::is_refused(
            admin,
            BASTION,
            &command,
            &["is not fresh", "the old cluster may be running"],
        )?;
        fresh_hosts(admin, &[SPARE], 902)?;
        let beside =
            format!("rekindle rebuild {ARCHIVE} --identity {RECOVERY_KEY} --host cp1=cp{SPARE}");
        lab.run(SPARE, "etcdctl user add someone:password; systemctl stop etcd")?;
        rebuild::is_refused(admin, BASTION, &beside, &["a server answers at", "has etcd users"])?;
        fresh_hosts(admin, &HOSTS, 902)?;
        rebuild::finish(admin, &command).map(|printed| (command, printed))
    })?;
    check(admin, &command)?;
    line_of(&printed, "Rebuilt the cluster").map(str::to_owned)
}

fn at_new_addresses(admin: &Administrator) -> Result<String> {
    let lab = admin.lab;
    let command = keeps(lab, "second", || {
        lab.control(&["move"])?;
        fresh_hosts(admin, &HOSTS, 903)?;
        let command = rebuild::command(admin)?;
        rebuild::is_refused(
            admin,
            BASTION,
            &command,
            &["/etc/etcd/member.crt", "/etc/default/etcd"],
        )?;
        for host in HOSTS {
            configure(lab, host)?;
        }
        rebuild::kill_when(admin, BASTION, &command, "test -e /var/lib/rekindle-rebuild.json")?;
        rebuild::kill_when(admin, BASTION, &command, &format!("ls -d {DATA}.fenced-*"))?;
        rebuild::finish(admin, &command).map(|_| command)
    })?;
    check(admin, &command)?;
    Ok("with the files that the refusal listed, the same command continued after two kills"
        .to_owned())
}

/// Only one new host is left, and the command runs on it.
fn on_this_host(admin: &Administrator) -> Result<String> {
    let lab = admin.lab;
    keeps(lab, "third", || {
        lab.replace(&HOSTS[1..])?;
        fresh_hosts(admin, &[AGENT], 904)?;
        lab.upload(&lab.path(RECOVERY_KEY), AGENT, RECOVERY_KEY)?;
        let command = format!(
            "chmod 600 {RECOVERY_KEY}; rekindle rebuild {ARCHIVE} --identity {RECOVERY_KEY} --host node1=here"
        );
        line_of(&admin.confirm(AGENT, &command)?, "Backups are running").map(str::to_owned)
    })
}

/// The agents run, a member can join, and the cluster can be recovered from the new backups.
fn check(admin: &Administrator, command: &str) -> Result<()> {
    let lab = admin.lab;
    rebuild::check_afterwards(admin, command)?;
    for host in HOSTS {
        lab.run(host, "pgrep --euid rekindle rekindle; systemctl is-enabled etcd")?;
    }
    admin.run(AGENT, "rekindle doctor")?;
    let lose_disk = |host| lab.run(host, &format!("systemctl stop etcd; rm -r {DATA}/member"));
    lose_disk(3)?;
    let [_, replace, _] = runbooks::commands(runbooks::MEMBER_DOWN, &[])?;
    admin.confirm(3, &replace)?;
    keeps(lab, "rebuilt", || {
        HOSTS.into_iter().try_for_each(|host| lose_disk(host).map(drop))?;
        let [_, recover] = runbooks::commands(runbooks::QUORUM_LOST, &[])?;
        admin.confirm(AGENT, &recover).map(drop)
    })
}
