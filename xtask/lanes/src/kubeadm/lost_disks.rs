//! Scenarios in which members lose their data, and the kubelet restarts them.

use anyhow::{Result, ensure};

use super::checks;
use super::lab::{HOSTS, Host, Lab};
use super::manual::{
    AGENT, Administrator, DEGRADED, NO_QUORUM, OTHER_MEMBERS, UNREACHABLE, line_of,
};
use crate::runbooks::{self, CHECK};

const MANIFEST: &str = "/etc/kubernetes/manifests/etcd.yaml";
/// The finding of `doctor` for kubeadm's first node.
const FINDING: &str = "ListsOnlyItself";
/// The flag that `doctor` advises for it.
const FIX: &str = "--initial-cluster-state=existing";

/// Whether the first node's manifest has [`FIX`].
#[derive(Clone, Copy)]
enum FirstNode {
    Unchanged,
    Fixed,
}

/// The first node starts an empty cluster, which looks healthy.
pub fn all_before_fix(admin: &Administrator) -> Result<String> {
    reset_first_manifest(admin, FirstNode::Unchanged)?;
    let time = admin.now()?;
    admin.wait_for_backup()?;
    lose_disks(admin.lab, &HOSTS)?;
    let [doctor] = runbooks::commands(runbooks::DIAGNOSE, &[])?;
    admin.lab.wait_for("the empty cluster serves", || {
        admin.lab.query(AGENT, &format!("({CHECK} || true) | grep '1 of 1 voting member'"))
    })?;
    let findings = admin.lab.attempt(AGENT, &doctor)?.printed;
    ensure!(findings.contains("WentBack"), "doctor does not find the loss:\n{findings}");
    let [plan, recover] = runbooks::commands(runbooks::EARLIER_TIME, &[(runbooks::TIME, &time)])?;
    recover_with(admin, &plan, &recover)
}

pub fn one(admin: &Administrator) -> Result<String> {
    reset_second_manifest(admin.lab)?;
    follow_doctor(admin)?;
    // The second node has no configuration.
    let [plan, replace, _] = runbooks::commands(runbooks::MEMBER_DOWN, &[])?;
    lose_disks(admin.lab, &[2])?;
    admin.diagnose(DEGRADED)?;
    admin.run(2, &plan)?;
    let second = admin.confirm(2, &replace)?;
    checks::wait_for_control_plane(admin)?;

    let [_, _, replace] = runbooks::commands(runbooks::MEMBER_DOWN, &[OTHER_MEMBERS])?;
    lose_disks(admin.lab, &[AGENT])?;
    admin.diagnose(DEGRADED)?;
    let first = admin.confirm(AGENT, &replace)?;
    Ok(format!("{} {}", line_of(&second, "Replaced cp2")?, line_of(&first, "Replaced cp1")?))
}

pub fn two(admin: &Administrator) -> Result<String> {
    lose_two_disks(admin)?;
    recover_quorum(admin, NO_QUORUM)
}

/// A kubelet that has never reached an API server, as after a reboot without a quorum, does not
/// stop a static pod whose manifest is removed.
pub fn two_with_new_kubelets(admin: &Administrator) -> Result<String> {
    let lab = admin.lab;
    lose_two_disks(admin)?;
    for host in HOSTS {
        // Otherwise the kubelet gets its pods from the API server's cache.
        lab.signal(host, "kube-apiserver", "KILL")?;
        lab.run(host, "systemctl restart kubelet")?;
        let is_up = "curl --silent --fail http://127.0.0.1:10248/healthz";
        lab.wait_for("the kubelet has started", || lab.query(host, is_up))?;
    }
    recover_quorum(admin, NO_QUORUM)
}

pub fn three(admin: &Administrator) -> Result<String> {
    reset_first_manifest(admin, FirstNode::Fixed)?;
    lose_all_and_recover(admin)
}

pub fn lose_all_and_recover(admin: &Administrator) -> Result<String> {
    lose_disks(admin.lab, &HOSTS)?;
    recover_quorum(admin, UNREACHABLE)
}

fn lose_two_disks(admin: &Administrator) -> Result<()> {
    reset_second_manifest(admin.lab)?;
    reset_first_manifest(admin, FirstNode::Fixed)?;
    lose_disks(admin.lab, &[1, 2])
}

fn recover_quorum(admin: &Administrator, check_code: i32) -> Result<String> {
    admin.diagnose(check_code)?;
    let [plan, recover] = runbooks::commands(runbooks::QUORUM_LOST, &[])?;
    recover_with(admin, &plan, &recover)
}

fn recover_with(admin: &Administrator, plan: &str, recover: &str) -> Result<String> {
    admin.run(AGENT, plan)?;
    let printed = admin.confirm(AGENT, recover)?;
    admin.restart_clients(&printed)?;
    line_of(&printed, "Recovered in").map(str::to_owned)
}

fn lose_disks(lab: &Lab, hosts: &[Host]) -> Result<()> {
    for host in hosts {
        // Otherwise etcd may notice the loss and exit before it is killed.
        lab.signal(*host, "etcd", "STOP")?;
        lab.run(*host, "rm -r /var/lib/etcd/member")?;
    }
    hosts.iter().try_for_each(|host| lab.signal(*host, "etcd", "KILL"))
}

/// Gives the first node the flags that kubeadm writes, which `recover` and `replace` change.
fn reset_first_manifest(admin: &Administrator, first: FirstNode) -> Result<()> {
    let flags = match first {
        FirstNode::Unchanged => initial_cluster(admin.lab, &[1]),
        FirstNode::Fixed => format!("{}\\n    - {FIX}", initial_cluster(admin.lab, &[1])),
    };
    let script = format!("/--initial-cluster-state/d; s|--initial-cluster=.*|{flags}|");
    edit_manifest(admin.lab, 1, &script)?;
    checks::wait_for_control_plane(admin)
}

/// Gives the second node the two members that kubeadm writes, so that etcd exits without data.
/// With all three, it may instead get the data from a new leader, and need no repair.
fn reset_second_manifest(lab: &Lab) -> Result<()> {
    edit_manifest(lab, 2, &format!("s|--initial-cluster=.*|{}|", initial_cluster(lab, &[2, 1])))
}

fn initial_cluster(lab: &Lab, hosts: &[Host]) -> String {
    let members =
        hosts.iter().map(|host| format!("{}=https://{}:2380", lab.name(*host), lab.address(*host)));
    format!("--initial-cluster={}", members.collect::<Vec<_>>().join(","))
}

/// Checks that `doctor` advises [`FIX`] for kubeadm's manifest, and applies it.
fn follow_doctor(admin: &Administrator) -> Result<()> {
    reset_first_manifest(admin, FirstNode::Unchanged)?;
    let findings = admin.diagnose(0)?;
    let advice = format!("set {FIX} in manifest {MANIFEST}");
    ensure!(findings.contains(&advice), "doctor does not advise to {advice}:\n{findings}");
    reset_first_manifest(admin, FirstNode::Fixed)?;
    let findings = admin.diagnose(0)?;
    ensure!(!findings.contains(FINDING), "the fix did not clear the finding:\n{findings}");
    Ok(())
}

/// Runs a sed script on etcd's manifest, and waits until etcd serves with the new flags.
fn edit_manifest(lab: &Lab, host: Host, script: &str) -> Result<()> {
    // The kubelet would also read a temporary file in its directory.
    lab.run(host, &format!("sed '{script}' {MANIFEST} >etcd.yaml; mv etcd.yaml {MANIFEST}"))?;
    let flags = "grep -o -- '--initial-cluster[^ ]*'";
    let serves = format!(
        "diff <({flags} {MANIFEST}) <(ps -ww -o args= -C etcd | {flags}) >&2; \
         curl --silent --fail http://127.0.0.1:2381/readyz"
    );
    lab.wait_for("etcd has restarted", || lab.query(host, &serves)).map(drop)
}
