//! Tests of `recover` and `doctor` on a kubeadm node with the manifests of the whole control plane.

use super::host::{Host, NAME, SNAPSHOT};
use super::kubeadm::{LOCAL, PKI, stacked, while_stopped};
use crate::compatibility::assert_kubeadm_report;
use crate::harness::{BINARY, told};
use rekindle_testkit::Version;
use serde_json::Value;

const API_SERVER: &str = "/etc/kubernetes/manifests/kube-apiserver.yaml";
const DATABASE: &str = "/var/lib/etcd/member/snap/db";
const KEYS: &str = "/etc/kubernetes/keys.yaml";
const GO_BACK: [&str; 4] = ["recover", SNAPSHOT, "--from=backup", "--allow-healthy-cluster"];

/// A node whose snapshot has `value` as a Secret. The pods beside etcd have no command, so no process is
/// awaited for them.
fn control_plane(value: &str) -> Host {
    let host = stacked(Version::LATEST, PKI, 1);
    for name in ["kube-controller-manager", "kube-scheduler"] {
        host.write(&format!("/etc/kubernetes/manifests/{name}.yaml"), "kind: Pod\n");
    }
    let probe = "readinessProbe: {httpGet: {host: 127.0.0.1, port: 6443, scheme: HTTPS}}";
    let text =
        format!("# --encryption-provider-config={KEYS}\nspec: {{containers: [{{{probe}}}]}}");
    host.write(API_SERVER, &text);
    let keys = "[{name: key2, secret: bWFkZS11cC1rZXktZm9yLXRoZS1vdGhlci1zZWNyZXQ=}]";
    let text = format!(
        "apiVersion: apiserver.config.k8s.io/v1\nkind: EncryptionConfiguration\nresources:\n\
         - resources: [secrets]\n  providers: [{{aescbc: {{keys: {keys}}}}}]\n"
    );
    host.write(KEYS, &text);
    host.etcdctl(LOCAL, &["put", "/registry/secrets/shop/a", value]);
    host.rekindle(0, &["save", SNAPSHOT]);
    host
}

/// Starts a server that answers `/readyz` over TLS at the API server's address.
fn start_api_server(host: &mut Host) {
    let flags = "--data-dir=/var/lib/remote --auto-tls --listen-peer-urls=http://127.0.0.1:6444 \
                 --listen-client-urls=https://127.0.0.1:6443 --advertise-client-urls=https://127.0.0.1:6443";
    host.start_remote_etcd(&Vec::from_iter(flags.split(' ').map(str::to_owned)));
}

#[test]
fn a_restore_from_before_a_key_rotation_needs_consent_and_reports_the_api_server() {
    let host = control_plane("k8s:enc:aescbc:v1:key1:0123456789abcdef0123456789abcdef");
    for mode in ["--dry-run", "--yes"] {
        let refusal = told(&host.rekindle(4, &[&GO_BACK[..], &[mode]].concat()));
        assert!(refusal.contains("aescbc:key1") && refusal.contains("--accept-loss"), "{refusal}");
    }
    let flags = ["--yes", "--accept-loss", "--ready-timeout=40s", "-w=json"];
    let output = host.rekindle(1, &[&GO_BACK[..], &flags].concat());
    let (text, json) = (told(&output), serde_json::from_slice::<Value>(&output.stdout).unwrap());
    assert_eq!(json["outcome"]["apiServers"]["ready"], false, "{text}");
    assert_kubeadm_report("recover", &json);
    assert!(text.contains("Kubernetes is not ready") && !text.contains("Recovered in"), "{text}");
    // The restored cluster was not rolled back.
    assert!(json["outcome"]["revision"].as_u64().unwrap() > 1_000_000_000, "{text}");
    assert!(
        host.etcdctl(LOCAL, &["endpoint", "status", "-w=json"]).contains("\"revision\":1000000")
    );
}

#[test]
fn replace_fails_if_the_api_server_is_not_ready_and_keeps_the_new_member() {
    let host = stacked(Version::LATEST, PKI, 3);
    let probe = "readinessProbe: {httpGet: {host: 127.0.0.1, port: 6443, scheme: HTTPS}}";
    host.write(API_SERVER, &format!("spec: {{containers: [{{{probe}}}]}}"));
    let before = host.etcdctl(LOCAL, &["member", "list"]);
    while_stopped(&host, || std::fs::write(host.path(DATABASE), "corrupt").unwrap());
    host.rekindle(1, &["replace", "--yes", "--ready-timeout=30s"]);
    let after = host.etcdctl(LOCAL, &["member", "list"]);
    assert!(after != before && after.matches("started").count() == 3, "{after}");
    host.etcdctl(LOCAL, &["put", "/key", "value"]);
}

#[test]
fn doctor_resumes_a_recovery_that_was_killed_before_it_started_the_api_server() {
    let mut host = control_plane("plain");
    let ssh = "#!/bin/sh\ncase \"$2\" in *' on-host finish '*) kill -9 $PPID;; *) exec sh -c \"$2\";; esac";
    host.write("/var/lib/bin/ssh", ssh);
    host.paste(&format!(
        "HOME=/var/lib/gone rekindle {} --resume=r1 --yes --host={NAME} --ssh=/var/lib/bin/ssh \
         --remote-command={BINARY} || test $? = 137",
        GO_BACK.join(" ")
    ));
    assert!(!host.path(API_SERVER).exists());

    let output = host.rekindle(10, &["doctor", "-w=json"]);
    let report: Value = serde_json::from_slice(&output.stdout).unwrap();
    let finding = &report["findings"][0];
    assert_eq!(finding["name"], "Unfinished", "{report}");
    assert!(finding["suggestions"][1].to_string().contains("--rollback"), "{report}");
    assert!(!report.to_string().contains("rekindle-held"), "{report}");

    start_api_server(&mut host);
    let resume = finding["remedy"].as_str().unwrap().split('`').nth(1).unwrap();
    host.paste(&format!("{resume} --yes >result"));
    let result = std::fs::read_to_string(host.path("/var/lib/result")).unwrap();
    assert!(
        result.contains("Recovered in") && result.contains("1 of 1 API server is ready"),
        "{result}"
    );
    assert!(host.path(API_SERVER).exists());
    host.rekindle(0, &["doctor"]);
}
