//! A new host gets the files of a lost one, and its etcd never starts empty.

use super::host::{ARCHIVE, Host, NAME};
use super::kubeadm::{DATA_DIR, LOCAL, MANIFEST, PKI, stacked, write_manifest};
use rekindle_testkit::Version;
use serde_json::Value;
use std::fs;

const HELD: &str = "/etc/kubernetes/rekindle-held/etcd.yaml";
const KEY: &str = "--identity=/etc/rekindle/recovery-key.txt";
const OTHERS: &str = "--endpoints=https://127.0.0.12:2379,https://127.0.0.13:2379";
const UNIT: &str = "/etc/systemd/system/etcd.service";
const DROP_IN: &str = "/etc/systemd/system/etcd.service.d/90-rekindle-held.conf";
/// Stand-in for systemctl with a stopped kubelet. `start` only evaluates the unit's assertion.
const SYSTEMCTL: &str = r#"#!/bin/sh
unit=/etc/systemd/system/etcd.service
case "$*" in
*LoadState*--value*kubelet*) echo loaded;;
*ActiveState*--value*kubelet*) echo inactive;;
list-unit*) [ ! -e $unit ] || echo etcd.service;;
show*etcd.service*) [ ! -e $unit ] ||
    sed -n 's/^\(ExecStart[a-zA-Z]*\)=\([^ ]*\)\(.*\)/\1={ path=\2 ; argv[]=\2\3 ; ignore_errors=no }/p' $unit;;
'start etcd.service') path=$(sed -n 's/^AssertPathExists=//p' $unit.d/*.conf); test -e "${path:-/}";;
esac
"#;
const WITH_SYSTEMCTL: &str = "PATH=/var/lib/systemd-bin:$PATH";

fn restore_files() -> String {
    format!("rekindle restore-files {ARCHIVE} {KEY} --host {NAME} --to / --replace")
}

fn back_up(host: &Host) {
    host.etcdctl(LOCAL, &["put", "/key", "value"]);
    host.rekindle(0, &["init", ARCHIVE, "--yes", "--listen=off"]);
    host.paste("mv /etc/rekindle/config.yaml /etc/rekindle/config.yaml.old");
    host.write("/var/lib/systemd-bin/systemctl", SYSTEMCTL);
}

/// Removes etcd's manifest and data. The kubelet keeps running.
fn lose(host: &Host) {
    fs::remove_file(host.path(MANIFEST)).unwrap();
    host.wait_until_etcd_has_exited();
    fs::remove_dir_all(host.path(DATA_DIR)).unwrap();
}

#[track_caller]
fn check_has_the_key(host: &Host) {
    assert_eq!(host.etcdctl(LOCAL, &["get", "/key", "--print-value-only"]).trim(), "value");
    assert!(!host.path(HELD).exists());
}

/// Three members. The manifest lists only this host, as on kubeadm's first node.
fn first_node() -> Host {
    let host = stacked(Version::V3_6, PKI, 3);
    host.etcdctl(LOCAL, &["put", "/key", "value"]);
    write_manifest(&host, PKI, 1);
    host
}

#[test]
fn the_first_node_is_held_until_it_is_replaced() {
    let host = first_node();
    back_up(&host);
    host.paste(&restore_files());
    check_has_the_key(&host);

    lose(&host);
    for _ in 0..2 {
        host.paste(&restore_files());
        assert!(host.path(HELD).exists() && !host.path(MANIFEST).exists());
    }
    host.rekindle(0, &["replace", "--yes", OTHERS]);
    check_has_the_key(&host);
}

#[test]
fn restore_and_recover_release_a_held_manifest() {
    let host = stacked(Version::V3_5, PKI, 1);
    back_up(&host);
    let by_hand = format!(
        "restore --name={NAME} --data-dir={DATA_DIR} --initial-advertise-peer-urls=https://127.0.0.11:2380"
    );
    for command in ["restore --local-etcd", &by_hand, "recover --yes"] {
        lose(&host);
        host.paste(&restore_files());
        host.paste(&format!("rm -rf other; rekindle restore {ARCHIVE} {KEY} --data-dir other"));
        assert!(!host.path(MANIFEST).exists());
        host.paste(&format!("rekindle {command} {ARCHIVE} {KEY}"));
        check_has_the_key(&host);
    }
}

#[test]
fn a_restored_unit_starts_only_with_data() {
    let host = stacked(Version::V3_6, PKI, 1);
    let unit = format!(
        "[Service]\nExecStart=/usr/bin/etcd --name={NAME} --data-dir={DATA_DIR} \
         --initial-advertise-peer-urls=https://127.0.0.11:2380\n"
    );
    back_up(&host);
    lose(&host);
    let run = |line: &str| host.paste(&format!("{WITH_SYSTEMCTL}; {line}"));
    let save_and_restore = |text: &str| {
        host.write(UNIT, text);
        run(&format!("rekindle save-files {ARCHIVE} {UNIT} --force; rm {UNIT}"));
        run(&restore_files());
    };
    save_and_restore(&format!("{unit}ExecStartPre=/usr/bin/rekindle reconfigure\n"));
    assert!(!host.path(DROP_IN).exists());

    save_and_restore(&unit);
    run("if systemctl start etcd.service; then exit 1; fi");
    run(&format!("rekindle restore {ARCHIVE} {KEY} --local-etcd; systemctl start etcd.service"));
    assert!(!host.path(DROP_IN).exists());
    save_and_restore(&unit);
    assert!(!host.path(DROP_IN).exists());
}

/// The manifest came back without `restore-files`.
#[test]
fn replace_never_advises_a_start_of_an_empty_etcd() {
    let host = first_node();
    host.write("/var/lib/systemd-bin/systemctl", SYSTEMCTL);
    lose(&host);
    // Only a process with this name counts as the kubelet.
    host.paste(
        "for p in /proc/[0-9]*; do if grep -qx kubelet $p/comm; then kill -9 ${p#/proc/}; fi; done",
    );
    for path in [MANIFEST, "/etc/kubernetes/etcd.yaml"] {
        write_manifest(&host, PKI, 1);
        fs::rename(host.path(MANIFEST), host.path(path)).unwrap();
        host.paste(&format!(
            "{WITH_SYSTEMCTL}; rekindle replace --yes {OTHERS} 2>refusal || test $? = 4"
        ));
        let refusal = fs::read_to_string(host.path("/var/lib/refusal")).unwrap();
        host.paste(&format!("{WITH_SYSTEMCTL}; {}", refusal.split('`').nth(1).unwrap()));
        assert!(!host.path(MANIFEST).exists(), "{refusal}");
        fs::remove_file(host.path(HELD)).unwrap();
    }
}

/// The remedy of the finding with this name.
fn doctor_remedy(host: &Host, name: &str) -> Option<String> {
    let output = host.rekindle(0, &["doctor", "-w=json"]);
    let report: Value = serde_json::from_slice(&output.stdout).unwrap();
    let finding = report["findings"].as_array().unwrap().iter().find(|it| it["name"] == name)?;
    Some(finding["remedy"].as_str().unwrap().to_owned())
}

#[test]
fn doctors_fix_keeps_the_first_node_from_founding_a_cluster() {
    let host = first_node();
    let original = fs::read_to_string(host.path(MANIFEST)).unwrap();
    let with_flag =
        |flag: &str| original.replacen("- --name", &format!("- {flag}\n    - --name"), 1);
    assert_eq!(doctor_remedy(&host, "ForceNewCluster"), None);
    // The stand-in for the kubelet does not restart etcd when the manifest changes.
    host.write(MANIFEST, &with_flag("--force-new-cluster"));
    assert!(doctor_remedy(&host, "ForceNewCluster").unwrap().contains(MANIFEST));

    host.write(MANIFEST, &original);
    let remedy = doctor_remedy(&host, "ListsOnlyItself").unwrap();
    let fixed = with_flag(remedy.split(' ').nth(1).unwrap());
    fs::remove_file(host.path(MANIFEST)).unwrap();
    host.wait_until_etcd_has_exited();
    host.write(MANIFEST, &fixed);
    check_has_the_key(&host);
    assert_eq!(doctor_remedy(&host, "ListsOnlyItself"), None);

    lose(&host);
    host.write("/var/lib/fixed.yaml", &fixed);
    host.paste(
        "timeout 60 etcd $(sed -n 's/^ *- \\(--.*\\)/\\1/p' fixed.yaml) 2>exit.log || test $? = 1",
    );
    let log = fs::read_to_string(host.path("/var/lib/exit.log")).unwrap();
    assert!(log.contains("cannot fetch cluster info from peer urls"), "{log}");
    host.write(MANIFEST, &fixed);
    host.rekindle(0, &["replace", "--yes", OTHERS]);
    check_has_the_key(&host);
}
