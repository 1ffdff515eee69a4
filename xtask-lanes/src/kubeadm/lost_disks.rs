//! Scenarios in which members lose their data, and the kubelet restarts them.

use anyhow::{Result, ensure};

use super::checks;
use super::lab::{HOSTS, Host, Lab, address};
use super::manual::{AGENT, Administrator, OTHER_MEMBERS, line_of};
use crate::runbooks::{self, CONFIG};

const MANIFEST: &str = "/etc/kubernetes/manifests/etcd.yaml";
/// The finding of `doctor` for kubeadm's first node.
const FINDING: &str = "ListsOnlyItself";
/// The flag that `doctor` advises for it.
const FIX: &str = "--initial-cluster-state=existing";
/// Exit codes of `check`.
const DEGRADED: i32 = 10;
const NO_QUORUM: i32 = 11;

/// Whether the first node's manifest has [`FIX`].
#[derive(Clone, Copy)]
enum FirstNode {
    Unchanged,
    Fixed,
}

/// The first node starts an empty cluster, which looks healthy.
pub fn all_before_fix(admin: &Administrator) -> Result<String> {
    write_kubeadm_manifests(admin, FirstNode::Unchanged)?;
    let time = admin.now()?;
    admin.wait_for_backup()?;
    lose_disks(admin.lab, &HOSTS)?;
    let [check, doctor] = runbooks::commands(runbooks::DIAGNOSE, &[])?;
    admin.lab.wait_for("the empty cluster serves", || {
        admin.lab.query(AGENT, &format!("({check} || true) | grep '1 of 1 voting members'"))
    })?;
    let findings = admin.lab.attempt(AGENT, &doctor)?.printed;
    ensure!(findings.contains("WentBack"), "doctor does not find the loss:\n{findings}");
    let [plan, recover] = runbooks::commands(runbooks::EARLIER_TIME, &[(runbooks::TIME, &time)])?;
    recover_with(admin, &plan, &recover)
}

pub fn one(admin: &Administrator) -> Result<String> {
    follow_doctor(admin)?;
    // The second node has no configuration.
    let without_config = format!(" --config {CONFIG}");
    let [plan, replace, _] = runbooks::commands(runbooks::MEMBER_DOWN, &[(&without_config, "")])?;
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
    lose_quorum(admin, &[1, 2])
}

pub fn three(admin: &Administrator) -> Result<String> {
    lose_quorum(admin, &HOSTS)
}

fn lose_quorum(admin: &Administrator, hosts: &[Host]) -> Result<String> {
    write_kubeadm_manifests(admin, FirstNode::Fixed)?;
    lose_disks(admin.lab, hosts)?;
    admin.diagnose(NO_QUORUM)?;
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
        lab.run(*host, "rm -r /var/lib/etcd/member")?;
    }
    hosts.iter().try_for_each(|host| lab.signal(*host, "etcd", "KILL"))
}

/// Gives the manifests the members that kubeadm writes, which `recover` and `replace` change: each
/// node lists itself and those that joined before it. The third node's list is complete anyway.
fn write_kubeadm_manifests(admin: &Administrator, first: FirstNode) -> Result<()> {
    let [one, two] = [1, 2].map(|host| format!("cp{host}=https://{}:2380", address(host)));
    let state = match first {
        FirstNode::Unchanged => String::new(),
        FirstNode::Fixed => format!("\\n    - {FIX}"),
    };
    let list = |members: &str| format!("s|--initial-cluster=.*|--initial-cluster={members}|");
    edit_manifest(admin.lab, 2, &list(&format!("{two},{one}")))?;
    edit_manifest(admin.lab, 1, &format!("/--initial-cluster-state/d; {}", list(&(one + &state))))?;
    checks::wait_for_control_plane(admin)
}

/// Checks that `doctor` advises [`FIX`] for kubeadm's manifest, and applies it.
fn follow_doctor(admin: &Administrator) -> Result<()> {
    write_kubeadm_manifests(admin, FirstNode::Unchanged)?;
    let findings = admin.diagnose(0)?;
    let advice = format!("set {FIX} in manifest {MANIFEST}");
    ensure!(findings.contains(&advice), "doctor does not advise to {advice}:\n{findings}");
    write_kubeadm_manifests(admin, FirstNode::Fixed)?;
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
