//! Scenarios in which all hosts are lost, and one command on a bastion rebuilds the cluster.

use std::fs;

use anyhow::{Result, ensure};

use super::lab::{BASTION, HOSTS, Lab, OUTSIDE, SPARE};
use super::lost_hosts::{ROTATED, uses_rotated_certificate};
use super::manual::{AGENT, Administrator, RECOVERY_KEY};
use super::{checks, lost_disks, past, probes, rebuild};
use crate::runbooks::ARCHIVE;

const SCRIPT: &str = "rebuild_by_hand.sh";
/// A static pod that announces the endpoint's address, as kube-vip does.
const VIP: &str = "---\n{apiVersion: v1, kind: Pod, metadata: {name: vip, namespace: kube-system}, spec: {hostNetwork: true, \
    containers: [{name: vip, image: 'localhost/pod:pinned', imagePullPolicy: Never, env: [{name: address, value: 192.168.77.1}]}]}}";
const READ_SECRET: &str =
    "--namespace shop get secret password --template '{{.data.password | base64decode}}'";

pub fn with_same_names(admin: &Administrator) -> Result<String> {
    let lab = admin.lab;
    prepare(admin)?;
    let command = rebuild::command(admin)?;
    rebuild::is_refused(admin, BASTION, &command, &["is not fresh", "rekindle recover"])?;

    rebuild::fresh_hosts(admin, &HOSTS)?;
    fs::write(lab.path(SCRIPT), include_str!("rebuild_by_hand.sh"))?;
    lab.upload(&lab.path(SCRIPT), BASTION, SCRIPT)?;
    let pairs = HOSTS.map(|host| format!("{}={}", lab.name(host), lab.address(host))).join(" ");
    let script = format!("./{SCRIPT} {ARCHIVE} ~/{RECOVERY_KEY} '' {pairs}");
    let (_, by_hand) = probes::first_write(lab, || lab.run(BASTION, &script))?;

    rebuild::fresh_hosts(admin, &HOSTS)?;
    let (_, took) = probes::first_write(lab, || rebuild::finish(admin, &command))?;
    check(admin, &command)?;
    Ok(format!(
        "kubectl wrote after {} s, and after {} s with the script ({:.2}x)",
        took.as_secs(),
        by_hand.as_secs(),
        took.div_duration_f64(by_hand)
    ))
}

pub fn with_new_names(admin: &Administrator) -> Result<String> {
    let lab = admin.lab;
    prepare(admin)?;
    let old = lab.balancer();
    lab.control(&["move"])?;
    let new = lab.balancer();
    rebuild::fresh_hosts(admin, &HOSTS)?;
    let command = format!("{} --control-plane-endpoint {new}", rebuild::command(admin)?);

    lab.run(1, "systemctl stop containerd")?;
    lab.run(3, "mount --bind /dev/null /usr/local/bin/kubeadm")?;
    rebuild::is_refused(
        admin,
        BASTION,
        &command,
        &["no container runtime", "kubeadm is not installed"],
    )?;
    lab.run(1, "systemctl start containerd")?;
    lab.run(3, "umount /usr/local/bin/kubeadm")?;

    for condition in [
        "test -e /etc/kubernetes/pki/ca.key",
        "test -e /var/lib/etcd/member/snap/db",
        "grep -q registered /var/lib/rekindle-rebuild.json",
    ] {
        rebuild::kill_when(admin, BASTION, &command, condition)?;
    }
    let printed = rebuild::finish(admin, &command)?;
    for left in ["Load balancer", "local-disk", "witness/bare"] {
        ensure!(printed.contains(left), "the result does not name {left}:\n{printed}");
    }
    let get = crate::runbooks::between(&printed, "Print each with `", "`")?;
    admin.run(BASTION, &get.replace("NAMESPACE", "witness").replace("NAME", "bare"))?;
    lab.run(OUTSIDE, &format!("sed -i s/{old}:/{new}:/ admin.conf"))?;
    check(admin, &command)?;
    Ok("the same command continued after each of three kills".to_owned())
}

/// Adds what must survive the loss, and waits until the archive has it.
fn prepare(admin: &Administrator) -> Result<()> {
    let lab = admin.lab;
    fs::write(lab.path("lost_site.yaml"), include_str!("lost_site.yaml"))?;
    lab.kubectl("apply --filename lost_site.yaml")?;
    lab.kubectl("label --overwrite nodes --all team=platform")?;
    lab.kubectl("--namespace shop create token default --duration 24h >token")?;
    lab.run(2, &format!("echo \"{VIP}\" >/etc/kubernetes/manifests/vip.yaml"))?;
    admin.save_files()?;
    admin.wait_for_backup()?;
    rebuild::prepare_bastion(admin)
}

fn check(admin: &Administrator, command: &str) -> Result<()> {
    let lab = admin.lab;
    rebuild::check_afterwards(admin, command)?;
    checks::wait_for_control_plane(admin)?;
    ensure!(lab.kubectl(READ_SECRET)? == "example", "the Secret has another value");
    let whoami = format!(
        "kubectl --server https://{}:6443 --certificate-authority pki/ca.crt --token $(cat token) auth whoami",
        lab.balancer()
    );
    ensure!(lab.run(OUTSIDE, &whoami)?.contains("system:serviceaccount:shop:default"));
    let nodes = lab.kubectl("get nodes --selector team=platform --output name")?;
    ensure!(nodes.lines().eq(HOSTS.map(|host| format!("node/{}", lab.name(host)))), "{nodes}");
    lab.wait_for("the static pod runs with the endpoint's address", || {
        let fields = "--output 'jsonpath={.status.phase} {..env[0].value}'";
        let pod = lab.kubectl(&format!("-n kube-system get pod vip-{} {fields}", lab.name(2)))?;
        ensure!(pod == format!("Running {}", lab.balancer()), "{pod}");
        Ok(())
    })?;
    checks::replace_pods(lab)?;
    past::check(admin)?;
    rotate_certificates(lab)?;
    join_and_leave(lab)?;
    // Only a base backup records that the member has left.
    admin.run(AGENT, "rekindle agent backup-now --wait")?;
    admin.wait_for_backup()?;
    lost_disks::lose_all_and_recover(admin).map(drop)
}

/// Gives each kubelet a certificate that is about to expire, and waits until it has got the next one.
fn rotate_certificates(lab: &Lab) -> Result<()> {
    let shorten = format!(
        "kubeadm kubeconfig user --org system:nodes --client-name system:node:$(hostname) --validity-period 100s >short; \
         awk '/client-.*-data/ {{print $2}}' short | base64 -d >{ROTATED}; cp {ROTATED} short; systemctl restart kubelet"
    );
    for host in HOSTS {
        uses_rotated_certificate(lab, host)?;
        lab.run(host, &shorten)?;
    }
    let is_rotated = format!(
        "if cmp short {ROTATED}; then false; fi; kubectl --kubeconfig /etc/kubernetes/kubelet.conf get node $(hostname)"
    );
    for host in HOSTS {
        lab.wait_for("the kubelet has rotated its certificate", || lab.query(host, &is_rotated))?;
    }
    Ok(())
}

/// A fourth control-plane node joins, with the files that were added by hand.
fn join_and_leave(lab: &Lab) -> Result<()> {
    let (number, address) = (SPARE.to_string(), lab.address(SPARE));
    lab.replace(&[SPARE])?;
    lab.run(
        1,
        &format!("tar -C / -c srv/kubernetes etc/audit-policy | ssh {address} tar -C / -x"),
    )?;
    lab.control(&["join", &number, "1"])?;
    let read = format!("--server https://{address}:6443 {READ_SECRET}");
    let secret = lab.wait_for("the new API server reads the Secret", || lab.kubectl(&read))?;
    ensure!(secret == "example", "the Secret has another value");
    lab.run(SPARE, "kubeadm reset phase remove-etcd-member")?;
    lab.control(&["wipe", &number])?;
    let name = lab.name(SPARE);
    lab.kubectl(&format!("delete pods -A --force --field-selector spec.nodeName={name}"))?;
    lab.kubectl(&format!("delete node {name}")).map(drop)
}
