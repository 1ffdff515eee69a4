//! Layouts in which the administrator owns the membership, and hosts with several etcds.

use super::host::{
    ADDRESS, ADDRESSES, Host, NAME, SNAPSHOT, api_server_manifest, etcd_flags, manifest,
};
use crate::harness::told;
use rekindle_testkit::Version;
use std::fs;

pub(super) const MANIFEST: &str = "/etc/kubernetes/manifests/etcd.yaml";
pub(super) const DATA_DIR: &str = "/var/lib/etcd";
pub(super) const PKI: &str = "/etc/kubernetes/pki";
pub(super) const LOCAL: &str = "127.0.0.1:2379";

/// The flags of member `index` of a cluster with `size` members. Member 0 is on the host.
pub(super) fn member_flags(pki: &str, index: usize, size: usize) -> Vec<String> {
    let (address, name) = (ADDRESSES[index], format!("node{}", index + 1));
    let (data_dir, client) = match index {
        0 => (DATA_DIR.to_owned(), format!("https://{LOCAL},https://{address}:2379")),
        _ => (format!("/var/lib/remote/{name}"), format!("https://{address}:2379")),
    };
    let (ca, server) = (format!("{pki}/etcd/ca.crt"), format!("{pki}/etcd/server"));
    let peer = format!("https://{address}:2380");
    let mut flags = etcd_flags(&name, &data_dir, [&client, &peer], &ca, &server);
    let members = (0..size).map(|at| format!("node{}=https://{}:2380", at + 1, ADDRESSES[at]));
    flags.push(format!("--initial-cluster={}", members.collect::<Vec<_>>().join(",")));
    flags
}

pub(super) fn write_manifest(host: &Host, pki: &str, size: usize) {
    let command = [vec!["etcd".to_owned()], member_flags(pki, 0, size)].concat();
    let certificates = format!("{pki}/etcd");
    let mounts = [(DATA_DIR, DATA_DIR), (&*certificates, &*certificates)];
    host.write(MANIFEST, &manifest("etcd", &command, &mounts));
}

pub(super) fn stacked(version: Version, pki: &str, size: usize) -> Host {
    let mut host = Host::new(version);
    host.install_ca(&format!("{pki}/etcd/ca.crt"));
    host.install_server(&format!("{pki}/etcd/server"));
    write_manifest(&host, pki, size);
    host.write("/var/lib/bin/kubelet", include_str!("kubelet.sh"));
    host.start("/var/lib/bin/kubelet", &[]);
    (1..size).for_each(|index| host.start_remote_etcd(&member_flags(pki, index, size)));
    host
}

/// Runs `work` while the manifest is out of the kubelet's directory.
pub(super) fn while_stopped(host: &Host, work: impl FnOnce()) {
    let held = host.path("/etc/kubernetes/etcd.yaml");
    fs::rename(host.path(MANIFEST), &held).unwrap();
    host.wait_until_etcd_has_exited();
    work();
    fs::rename(held, host.path(MANIFEST)).unwrap();
}

#[track_caller]
fn check_has_only_the_backup(host: &Host) {
    let keys = host.etcdctl(LOCAL, &["get", "--prefix", "/", "--keys-only"]);
    assert_eq!(keys.trim(), "/registry/saved");
    host.etcdctl(LOCAL, &["put", "/after-the-backup", "1"]);
}

fn check_restore_and_recover(version: Version, pki: &str) {
    let host = stacked(version, pki, 1);
    assert!(host.check_works_without_flags(LOCAL).contains(MANIFEST));
    host.write("/var/lib/etcd/notes.txt", "not etcd's");
    host.etcdctl(LOCAL, &["put", "/after-the-backup", "1"]);

    let recovered = host
        .rekindle(0, &["recover", SNAPSHOT, "--yes", "--allow-healthy-cluster", "--from=backup"]);
    assert!(told(&recovered).contains("kubelet"), "{}", told(&recovered));
    check_has_only_the_backup(&host);
    while_stopped(&host, || {
        host.rekindle(0, &["restore", SNAPSHOT, "--yes", "--local-etcd=/etc/kubernetes/etcd.yaml"]);
    });
    check_has_only_the_backup(&host);
    assert!(host.path("/var/lib/etcd/notes.txt").exists());
}

#[test]
fn kubeadm_with_stacked_etcd() {
    check_restore_and_recover(Version::V3_6, PKI);
}

#[test]
fn kubespray_in_kubeadm_mode() {
    check_restore_and_recover(Version::V3_5_16, "/etc/kubernetes/ssl");
}

/// After `kubeadm upgrade`, the manifest lists only the local member.
#[test]
fn replace_finds_the_other_members_on_kubeadm() {
    let host = stacked(Version::V3_5, PKI, 3);
    host.etcdctl(LOCAL, &["put", "/key", "value"]);
    let before = host.etcdctl(LOCAL, &["member", "list"]);
    while_stopped(&host, || {
        fs::write(host.path("/var/lib/etcd/member/snap/db"), "corrupt").unwrap();
    });
    write_manifest(&host, PKI, 1);

    host.rekindle(0, &["replace", "--yes"]);
    let after = host.etcdctl(LOCAL, &["member", "list"]);
    assert!(
        after != before && after.matches("started").count() == 3 && after.contains(NAME),
        "{after}"
    );
    assert_eq!(host.etcdctl(LOCAL, &["get", "/key", "--print-value-only"]).trim(), "value");
}

/// Without the manifest's certificates, the healthy members would seem to be down.
#[test]
fn doctor_finds_the_quorum_while_the_manifest_is_moved_away() {
    let host = stacked(Version::V3_6, PKI, 3);
    host.etcdctl(LOCAL, &["put", "/key", "value"]);
    let cluster = |endpoint: &str| {
        let reply = host.etcdctl(endpoint, &["put", "/probe", "1", "-w=json"]);
        serde_json::from_str::<serde_json::Value>(&reply).unwrap()["header"]["cluster_id"].clone()
    };
    host.paste(&format!("mkdir /etc/kubernetes/stopped; mv {MANIFEST} /etc/kubernetes/stopped"));
    host.wait_until_etcd_has_exited();
    fs::write(host.path("/var/lib/etcd/member/snap/db"), "corrupt").unwrap();
    let healthy = cluster("127.0.0.12:2379");
    cluster("127.0.0.13:2379");

    let report = told(&host.rekindle(10, &["doctor", "--data-dir", DATA_DIR]));
    assert!(report.contains("is corrupt; 2 of 3 voting members are available"), "{report}");
    assert!(!report.contains("rekindle restore"), "{report}");
    host.paste(&format!("{} --yes", report.split('`').nth(1).unwrap()));
    assert_eq!(cluster(LOCAL), healthy);
    assert_eq!(host.etcdctl(LOCAL, &["get", "/key", "--print-value-only"]).trim(), "value");
}

#[test]
fn kubeadm_with_external_etcd() {
    let mut host = Host::new(Version::LATEST);
    let (ca, client) = (format!("{PKI}/etcd/ca.crt"), format!("{PKI}/apiserver-etcd-client"));
    host.install_ca(&ca);
    host.install_client(&client);
    host.install_server("/var/lib/remote/server");
    let (url, peer) = ("https://127.0.0.12:2379", "https://127.0.0.12:2380");
    let mut flags =
        etcd_flags("e1", "/var/lib/remote/e1", [url, peer], &ca, "/var/lib/remote/server");
    flags.push(format!("--initial-cluster=e1={peer}"));
    host.start_remote_etcd(&flags);
    host.write(
        "/etc/kubernetes/manifests/kube-apiserver.yaml",
        &api_server_manifest(url, &ca, &client),
    );

    assert!(host.check_works_without_flags("127.0.0.12:2379").contains("kube-apiserver.yaml"));
    // The members are recovered on their own hosts.
    assert!(told(&host.rekindle(4, &["replace", "--yes"])).contains("external"));
}

#[test]
fn several_etcds_are_refused_until_one_is_selected() {
    let mut host = Host::new(Version::V3_4);
    host.install_ca("/etc/tls/ca.crt");
    host.install_server("/etc/tls/server");
    for (name, port) in [("one", 12379), ("two", 22379)] {
        let [client, peer] = [port, port + 1].map(|port| format!("https://{ADDRESS}:{port}"));
        let data_dir = format!("/var/lib/{name}");
        let mut flags =
            etcd_flags(name, &data_dir, [&client, &peer], "/etc/tls/ca.crt", "/etc/tls/server");
        flags.push(format!("--initial-cluster={name}={peer}"));
        host.start("etcd", &flags);
        host.etcdctl(&format!("{ADDRESS}:{port}"), &["put", "/name", &format!("cluster-{name}")]);
    }

    let refusal = told(&host.rekindle(4, &["save", SNAPSHOT]));
    let choices =
        refusal.split([' ', '\n', '`', ',', ';']).filter(|word| word.starts_with("--local-etcd="));
    let saved = choices.enumerate().map(|(number, choice)| {
        let file = format!("/var/lib/{number}.db");
        host.rekindle(0, &["save", &file, choice]);
        told(&host.rekindle(0, &["get", &file, "/name"]))
    });
    let saved: String = saved.collect();
    assert!(saved.contains("cluster-one") && saved.contains("cluster-two"), "{refusal}\n{saved}");
}
