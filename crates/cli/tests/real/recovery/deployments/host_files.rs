//! What `init` saves of a control-plane node that was upgraded and edited by hand, and the gaps
//! that it, `agent --check` and `doctor` report.

use super::host::{ARCHIVE, Host, NAME, manifest};
use super::kubeadm::{LOCAL, PKI, member_flags, stacked};
use crate::harness::{DEADLINE, told};
use rekindle_testkit::certs::Ca;
use rekindle_testkit::{Version, poll_again};
use serde_json::{Value, json};
use std::fs;
use std::time::Instant;

const CONFIG: &str = "--config=/etc/rekindle/config.yaml";
const INIT: [&str; 4] = ["init", ARCHIVE, "--yes", "--listen=off"];
const STATE_DIR: &str = "/var/lib/rekindle/clusters/main";
const POLICY: &str = "/var/lib/extra/audit-policy.yaml";
const KUBELET_PEM: &str = "/var/lib/kubelet/pki/kubelet-client-current.pem";

/// A node whose API server has files outside `/etc/kubernetes`, behind a link and another mount path.
fn control_plane(members: usize) -> Host {
    let host = stacked(Version::LATEST, PKI, members);
    host.install_ca(&format!("{PKI}/ca.crt"));
    host.install_server(&format!("{PKI}/apiserver"));
    let command = format!(
        "kube-apiserver --client-ca-file={PKI}/ca.crt --tls-cert-file={PKI}/apiserver.crt \
         --tls-private-key-file={PKI}/apiserver.key --audit-policy-file=/in-pod/audit-policy.yaml \
         --encryption-provider-config=/in-pod/keys.yaml --audit-log-path=/in-pod/audit"
    );
    let command: Vec<_> = command.split(' ').map(str::to_owned).collect();
    let mounts = [(PKI, PKI), ("/var/lib/extra", "/in-pod"), ("/etc/ssl/certs", "/etc/ssl/certs")];
    let pod = manifest("kube-apiserver", &command, &mounts);
    host.write("/etc/kubernetes/manifests/kube-apiserver.yaml", &pod);
    for name in ["audit-policy.yaml", "keys.yaml", "audit"] {
        host.write(&format!("/var/lib/disk/{name}"), name);
    }
    host.paste("ln -s disk extra");
    publish_ca(&host, &fs::read_to_string(host.path(&format!("{PKI}/ca.crt"))).unwrap());
    host
}

fn publish_ca(host: &Host, pem: &str) {
    let map = json!({"apiVersion": "v1", "kind": "ConfigMap", "data": {"ca.crt": pem}});
    let key = "/registry/configmaps/kube-system/kube-root-ca.crt";
    host.etcdctl(LOCAL, &["put", key, &map.to_string()]);
}

fn json_of(host: &Host, args: &[&str]) -> Value {
    serde_json::from_slice(&host.rekindle(0, &[args, &["-w=json"]].concat()).stdout).unwrap()
}

/// The findings of `doctor` about the host files.
fn gaps(host: &Host) -> Vec<Value> {
    let mut findings = json_of(host, &["doctor"])["findings"].as_array().unwrap().clone();
    findings.retain(|finding| finding["name"] == "HostFilesIncomplete");
    findings
}

fn member_id(host: &Host, name: &str) -> String {
    let members = host.etcdctl(LOCAL, &["member", "list"]);
    members.lines().find(|line| line.contains(name)).unwrap().split(',').next().unwrap().to_owned()
}

/// Runs `etcdctl member`. etcd refuses until it has been connected to its peers for five seconds.
fn change_members(host: &Host, endpoint: &str, args: &[&str]) {
    let deadline = Instant::now() + DEADLINE;
    while !host.try_etcdctl(endpoint, &[&["member"], args].concat()).status.success() {
        assert!(poll_again(deadline), "etcd refuses {args:?}");
    }
}

#[test]
fn needed_files_are_saved_beside_the_leftovers_of_an_upgrade() {
    let host = control_plane(1);
    host.install_client("/var/lib/client");
    host.write("/etc/ssl/certs/other.pem", "of the system");
    host.write("/etc/haproxy/haproxy.cfg", "global");
    let proxy = manifest("haproxy", &["haproxy".to_owned()], &[("/etc/haproxy", "/usr/local/etc")]);
    host.write("/etc/kubernetes/manifests/haproxy.yaml", &proxy);
    let user = json!({"client-certificate": KUBELET_PEM, "client-key": KUBELET_PEM});
    host.write("/etc/kubernetes/kubelet.conf", &json!({"users": [{"user": user}]}).to_string());
    host.write("/etc/default/kubelet", "ARGS=--image-credential-provider-config=/etc/images.yaml");
    host.write("/etc/images.yaml", "providers: []");
    let unit = "EnvironmentFile=-/etc/default/kubelet\nExecStart=/usr/bin/kubelet $ARGS\n";
    host.write("/etc/systemd/system/kubelet.service", unit);
    host.paste(&format!(
        "mkdir -p kubelet/pki; cat client.crt client.key >kubelet/pki/kubelet-client-1.pem
         ln -s kubelet-client-1.pem {KUBELET_PEM}
         cd /etc/kubernetes; mkdir -p tmp/kubeadm-backup-etcd-1; cp -r /var/lib/etcd tmp/kubeadm-backup-etcd-1
         cp /var/lib/etcd/member/snap/db renamed; gzip <renamed >packed; cp /bin/true program
         echo line >audit.log; truncate -s 70M large"
    ));
    let printed = told(&host.rekindle(0, &INIT));
    assert!(
        printed.contains("Setup is complete.") && printed.contains("kubernetes/large"),
        "{printed}"
    );

    host.paste("cp /etc/rekindle/identity.txt /etc/kubernetes/copied-key");
    let saved = json_of(&host, &["save-files", ARCHIVE, CONFIG]);
    assert_eq!((&saved["check"]["gaps"], &saved["check"]["notChecked"]), (&json!([]), &json!([])));
    let restore = ["restore-files", ARCHIVE, CONFIG, "--host", NAME, "--to=/var/lib/back"];
    let left_out = json_of(&host, &restore)["leftOut"].to_string();
    let is_restored = |path: &str| host.path(&format!("/var/lib/back{path}")).exists();
    for path in [
        "/etc/kubernetes/pki/apiserver.key",
        "/etc/haproxy/haproxy.cfg",
        "/etc/default/kubelet",
        "/etc/images.yaml",
        "/etc/systemd/system/kubelet.service",
        "/var/lib/extra/keys.yaml",
        POLICY,
        KUBELET_PEM,
    ] {
        assert!(is_restored(path), "{path}");
    }
    let copy = "tmp/kubeadm-backup-etcd-1/etcd/member";
    for name in [copy, "renamed", "packed", "program", "large", "copied-key"] {
        let path = format!("/etc/kubernetes/{name}");
        assert!(!is_restored(&path) && left_out.contains(&path), "{path}: {left_out}");
    }
    for path in ["/etc/kubernetes/audit.log", "/var/lib/disk/audit", "/etc/ssl", "/var/lib/etcd"] {
        assert!(!is_restored(path), "{path}");
    }
    // A list of paths is saved as it is, and the check names what it omits.
    let partial = json_of(&host, &["save-files", ARCHIVE, CONFIG, PKI]);
    assert!(partial["check"]["gaps"].to_string().contains(POLICY), "{partial}");
}

#[test]
fn the_ca_of_the_storage_is_saved() {
    let host = control_plane(1);
    host.rekindle(0, &INIT);
    host.paste(&format!("cp {PKI}/ca.crt /etc/rekindle/storage.pem"));
    let path = host.path("/etc/rekindle/config.yaml");
    let second = "{name: far, destinations: ['s3://bucket/%Y%m%d.db'], schedule: '@daily', storage: {cacert: /etc/rekindle/storage.pem}}";
    let config = fs::read_to_string(&path).unwrap();
    let line = config.lines().find(|line| line.trim() == "archives:").unwrap();
    let snapshots = line.replace("archives:", &format!("snapshots: [{second}]\n{line}"));
    fs::write(path, config.replace(line, &snapshots)).unwrap();
    host.rekindle(0, &["save-files", ARCHIVE, CONFIG]);
    host.rekindle(0, &["restore-files", ARCHIVE, CONFIG, "--host", NAME, "--to=/var/lib/back"]);
    host.paste(&format!("cmp {PKI}/ca.crt back/etc/rekindle/storage.pem"));
}

#[test]
fn a_control_plane_that_is_stopped_by_hand_keeps_its_complete_backup() {
    let host = control_plane(1);
    host.rekindle(0, &INIT);
    let save = ["save-files", ARCHIVE, CONFIG];
    let complete = json_of(&host, &save)["file"].clone();
    for (from, to) in [
        ("manifests/kube-apiserver.yaml", "/var/lib/kube-apiserver.yaml"),
        ("manifests/etcd.yaml", "etcd.yaml"),
        ("manifests", "stopped"),
    ] {
        host.paste(&format!("cd /etc/kubernetes; mv {from} {to}"));
        let refusal = told(&host.rekindle(4, &save));
        assert!(refusal.contains(from) && refusal.contains("add --force"), "{refusal}");
        host.paste(&format!("cd /etc/kubernetes; mv {to} {from}"));
        assert_eq!(json_of(&host, &save)["file"], complete);
    }
    // A recovery holds a manifest where a restore of the files finds it.
    host.paste("cd /etc/kubernetes; mkdir rekindle-held; mv manifests/etcd.yaml rekindle-held");
    host.rekindle(0, &save);
    host.paste("cd /etc/kubernetes; mv rekindle-held/etcd.yaml .");
    host.rekindle(4, &save);
    host.paste("cd /etc/kubernetes; mv etcd.yaml manifests");

    host.paste("rm /etc/kubernetes/manifests/kube-apiserver.yaml");
    host.rekindle(4, &save);
    host.rekindle(0, &["save-files", ARCHIVE, CONFIG, "--force"]);
    assert_eq!(json_of(&host, &save)["unchanged"], true);
}

#[test]
fn a_moved_manifest_is_noticed_after_a_failed_upload() {
    let host = control_plane(1);
    host.rekindle(0, &INIT);
    let save = ["save-files", ARCHIVE, CONFIG];
    host.write("/var/lib/disk/audit-policy.yaml", "changed");
    // A failed upload leaves the host's record, but no object.
    let object = json_of(&host, &save)["file"].as_str().unwrap().to_owned();
    host.paste(&format!("cd {ARCHIVE}; rm {object}"));
    host.paste("cd /etc/kubernetes; mv manifests stopped");
    host.rekindle(4, &save);
    host.paste("cd /etc/kubernetes; mv stopped manifests");
    assert_eq!(json_of(&host, &save)["unchanged"], false);
}

#[test]
fn init_is_complete_only_without_a_gap_and_names_the_remaining_hosts() {
    let host = control_plane(2);
    let key = format!("{PKI}/apiserver.key");
    host.paste(&format!("mv {POLICY} policy; mv {key} key; cp {PKI}/etcd/server.key {key}"));
    let printed = told(&host.rekindle(1, &INIT));
    assert!(printed.contains(POLICY) && printed.contains(&key), "{printed}");
    assert!(!printed.contains("Setup is complete"), "{printed}");
    let report = told(&host.rekindle(0, &["agent", CONFIG, "--check", "--strict"]));
    assert_eq!(report.matches("WARNING host files").count(), 3, "{report}");
    assert!(told(&host.rekindle(6, &["save-files", ARCHIVE, CONFIG])).contains(POLICY));

    host.paste(&format!("mv policy {POLICY}; mv key {key}"));
    assert_eq!(json_of(&host, &INIT)["remainingHosts"], json!(["node2 (127.0.0.12)"]));
    // The base backup still has the member.
    change_members(&host, LOCAL, &["remove", &member_id(&host, "node2")]);
    host.etcdctl(LOCAL, &["endpoint", "health"]);
    assert_eq!(gaps(&host), [] as [Value; 0]);
}

#[test]
fn doctor_reports_another_ca_and_corrupt_files_until_its_advice_is_followed() {
    let host = control_plane(1);
    host.rekindle(0, &INIT);
    let follow_advice = |named: &str| {
        let found = gaps(&host);
        assert!(found.len() == 1 && found[0].to_string().contains(named), "{found:#?}");
        host.paste(found[0]["remedy"].as_str().unwrap().split('`').nth(1).unwrap());
        assert_eq!(gaps(&host), [] as [Value; 0]);
    };
    let other = fs::read_to_string(Ca::new("kubernetes").path()).unwrap();
    publish_ca(&host, &other);
    host.rekindle(0, &["save", ARCHIVE, CONFIG]);
    host.write(&format!("{PKI}/ca.crt"), &other);
    follow_advice(&format!("{PKI}/ca.crt"));

    for object in fs::read_dir(host.path(&format!("{ARCHIVE}/host/{NAME}"))).unwrap() {
        let path = object.unwrap().path();
        let mut bytes = fs::read(&path).unwrap();
        *bytes.last_mut().unwrap() ^= 1;
        fs::remove_file(&path).unwrap();
        fs::write(path, bytes).unwrap();
    }
    follow_advice("corrupt");
}

#[test]
fn a_replaced_host_that_has_returned_saves_no_files() {
    const SURVIVOR: &str = "127.0.0.12:2379";
    const NEW_PEER_URL: &str = "https://127.0.0.13:2380";
    let mut host = control_plane(2);
    host.rekindle(0, &INIT);
    // The configuration has only this host's endpoint, and the agent's checks remember the others.
    let state = format!("--state={STATE_DIR}/health.json");
    host.paste(&format!("mkdir -p {STATE_DIR}; rekindle check {CONFIG} {state}"));
    change_members(&host, SURVIVOR, &["remove", &member_id(&host, NAME)]);
    change_members(&host, SURVIVOR, &["add", NAME, "--peer-urls", NEW_PEER_URL]);
    // The new member has not started, so it may still do so on this host.
    let save = ["save-files", ARCHIVE, CONFIG, "--force"];
    host.rekindle(0, &save);

    let mut flags = member_flags(PKI, 2, 0);
    flags.retain(|flag| !flag.starts_with("--name=") && !flag.starts_with("--initial-cluster="));
    flags.extend([
        format!("--name={NAME}"),
        format!("--initial-cluster=node2=https://127.0.0.12:2380,{NAME}={NEW_PEER_URL}"),
        "--initial-cluster-state=existing".to_owned(),
    ]);
    host.start_remote_etcd(&flags);
    host.etcdctl("127.0.0.13:2379", &["put", "/replaced", "1"]);
    let backups = || fs::read_dir(host.path(&format!("{ARCHIVE}/host/{NAME}"))).unwrap().count();
    let before = backups();
    let refusal = told(&host.rekindle(4, &save));
    assert!(refusal.contains(NEW_PEER_URL) && refusal.contains("this host off"), "{refusal}");
    assert_eq!(backups(), before);
}

#[test]
fn a_member_whose_peer_url_was_updated_saves_its_files() {
    let host = control_plane(1);
    host.rekindle(0, &INIT);
    let id = member_id(&host, NAME);
    change_members(&host, LOCAL, &["update", &id, "--peer-urls=https://127.0.0.13:2380"]);
    host.rekindle(0, &["save-files", ARCHIVE, CONFIG, "--force"]);
}
