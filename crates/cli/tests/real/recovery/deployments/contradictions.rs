//! Hosts whose etcd is not what their settings and backups say.

use super::host::{ADDRESSES, ARCHIVE, Host, NAME};
use super::kubeadm::{DATA_DIR, LOCAL, MANIFEST, PKI, member_flags, stacked, write_manifest};
use rekindle_testkit::Version;
use serde_json::{Value, json};
use std::fs;

fn backed_up() -> Host {
    let host = stacked(Version::V3_6, PKI, 1);
    host.etcdctl(LOCAL, &["put", "/key", "value"]);
    host.rekindle(0, &["init", ARCHIVE, "--yes", "--listen=off"]);
    host
}

fn report(host: &Host, command: &str) -> Value {
    serde_json::from_slice(&host.rekindle(10, &[command, "-w=json"]).stdout).unwrap()
}

#[test]
fn a_data_directory_outside_the_volumes_is_critical_and_stops_a_recovery() {
    let host = backed_up();
    let manifest = fs::read_to_string(host.path(MANIFEST)).unwrap();
    fs::remove_file(host.path(MANIFEST)).unwrap();
    host.wait_until_etcd_has_exited();
    let flag = format!("--data-dir={DATA_DIR}");
    host.write(MANIFEST, &manifest.replace(&flag, &format!("{flag}-restored")));
    host.etcdctl(LOCAL, &["put", "/later", "value"]);

    for command in ["doctor", "check"] {
        let findings = report(&host, command)["findings"].clone();
        assert_eq!(findings[0]["name"], "DataNotPersistent", "{findings:#}");
    }
    let remedy = report(&host, "doctor")["remedy"].as_str().unwrap().to_owned();
    host.paste(remedy.split('`').nth(1).unwrap());
    assert!(host.path("/var/lib/running.db").exists());
    host.rekindle(1, &["agent", "--check", "--strict"]);
    host.rekindle(4, &["recover", "--yes", "--allow-healthy-cluster", &format!("{flag}-restored")]);
    host.etcdctl(LOCAL, &["put", "/still-running", "value"]);
}

#[test]
fn doctor_names_rebuild_after_a_reset_of_the_only_node() {
    let host = backed_up();
    fs::remove_dir_all(host.path("/etc/kubernetes")).unwrap();
    host.wait_until_etcd_has_exited();
    fs::remove_dir_all(host.path(DATA_DIR)).unwrap();

    let argv = report(&host, "doctor")["suggestions"][0]["argv"].clone();
    let words = argv.as_array().unwrap();
    assert_eq!(
        (&words[1], words.last()),
        (&json!("rebuild"), Some(&json!(format!("--host={NAME}=here"))))
    );
    // This host cannot run a rebuild, but the command finds the archive, its key and the saved host.
    let words: Vec<_> = words[1..words.len() - 1].iter().map(|it| it.as_str().unwrap()).collect();
    host.rekindle(0, &words);
}

#[test]
fn a_described_member_is_compared_with_its_settings_too() {
    let mut host = stacked(Version::V3_6, PKI, 1);
    let mut alone = member_flags(PKI, 1, 2);
    *alone.last_mut().unwrap() = format!("--initial-cluster=node2=https://{}:2380", ADDRESSES[1]);
    host.start_remote_etcd(&alone);
    host.etcdctl(&format!("{}:2379", ADDRESSES[1]), &["put", "/key", "other"]);
    host.etcdctl(LOCAL, &["put", "/key", "own"]);
    fs::remove_file(host.path(MANIFEST)).unwrap();
    host.wait_until_etcd_has_exited();
    write_manifest(&host, PKI, 2);
    host.etcdctl(LOCAL, &["put", "/key", "later"]);

    let peer_url = format!("--initial-advertise-peer-urls=https://{}:2380", ADDRESSES[0]);
    let doctor = ["doctor", "-w=json", "--name=node1", "--data-dir", DATA_DIR, &peer_url];
    let report: Value = serde_json::from_slice(&host.rekindle(10, &doctor).stdout).unwrap();
    assert_eq!(report["findings"][0]["name"], "Split", "{report:#}");
}
