//! `replace --host`, which puts a fresh host in the place of one lost host.

use super::host::Host;
use super::site::{
    ARCHIVE, CONFIG, DATA, INIT_LOG, NODES, RECOVERY_KEY, Site, check_cluster, check_successor,
};
use crate::compatibility::assert_kubeadm_report;
use crate::harness::{DEADLINE, done, exits};
use rekindle_testkit::poll_again;
use serde_json::{Value, json};
use std::time::Instant;

const SECRET: &str = "/registry/secrets/default/old";

fn replace_args(name: &str, new: &Host) -> String {
    format!("replace --name={name} --host={} --yes", new.address)
}

/// The arguments of the command with which `doctor` offers a new host for the member that is down.
fn advised_replacement(host: &Host) -> String {
    let report = host.report(10, "doctor");
    let mut findings = report["findings"].as_array().unwrap().iter();
    let down = findings.find(|finding| finding["name"] == "Down").unwrap();
    let commands = down["remedy"].as_str().unwrap().split('`');
    let mut replacements = commands.filter_map(|it| it.strip_prefix("rekindle replace"));
    format!("replace{}", replacements.rfind(|it| it.contains("--host")).unwrap())
}

/// The archive's public keys and the private key of the host's agent.
fn keys(host: &Host) -> String {
    host.run(&format!("cd {ARCHIVE}; sha256sum archive.json keys/* /etc/rekindle/identity.txt"))
}

/// Everything in Kubernetes's data that a replacement of `cp2` by `new2` must leave alone.
fn other_objects(host: &Host) -> Vec<Value> {
    let prefixes =
        ["configmaps/", "minions/cp1", "minions/cp3", "minions/worker", "pods/default/on-worker"];
    prefixes.iter().flat_map(|prefix| host.records(&format!("/registry/{prefix}"))).collect()
}

/// Runs `work` while a client writes new keys through the member of `host`. Returns the names below
/// [`DATA`] whose writes etcd has acknowledged.
fn while_writing(host: &Host, work: impl FnOnce() + Send) -> Vec<String> {
    let deadline = Instant::now() + 5 * DEADLINE;
    std::thread::scope(|threads| {
        let worker = threads.spawn(work);
        let mut acknowledged = Vec::new();
        for number in 0.. {
            let name = format!("write-{number}");
            let put = host.etcdctl(&["put", &format!("{DATA}{name}"), &name]).output().unwrap();
            acknowledged.extend(put.status.success().then_some(name));
            if worker.is_finished() || !poll_again(deadline) {
                break;
            }
        }
        acknowledged
    })
}

#[test]
fn needs_sshd_a_lost_host_is_replaced_under_constant_writes() {
    let site = Site::new();
    let hosts = site.cluster::<3>();
    site.back_up(&hosts);
    let [first, second, third] = hosts;
    let new = site.fresh_host("new2", 22);
    let replace = replace_args("cp2", &new);
    let untouched = || (first.etcd_pid(), third.etcd_pid(), keys(&first), other_objects(&first));
    let before = untouched();
    let members = first.members();

    // The old member still answers.
    exits(4, first.shell(&format!("rekindle {replace}")));
    site.lose(second);
    [&first, &third].into_iter().for_each(Host::wait_until_healthy);
    let advised = advised_replacement(&first).replace("ADDRESS", &new.address.to_string());
    assert_eq!(first.report(0, &format!("{advised} --dry-run"))["dryRun"], true);
    assert_eq!(first.members(), members);
    assert!(new.is_fresh());

    let acknowledged = while_writing(&third, || {
        let report = first.report(0, &replace);
        assert_eq!(report["backups"], "running");
        assert_kubeadm_report("replace --host", &report);
    });
    let stored = new.names(DATA);
    assert!(acknowledged.len() > 1);
    assert_eq!(acknowledged.iter().find(|name| !stored.contains(name)), None, "a write was lost");
    check_cluster(&[&first, &new, &third], &first.records(DATA));
    check_successor(&new, "cp2");
    assert_eq!(first.names(NODES), ["cp1", "cp3", "new2", "worker"]);
    assert_eq!(first.names("/registry/pods/default/"), ["on-cp1", "on-cp3", "on-worker"]);
    // The new host's agent runs, and its key opens the archive.
    new.run("kill -0 $(cat /run/rekindle.pid); rekindle keys");
    assert_eq!(untouched(), before);

    let state = || (first.members(), new.etcd_pid(), first.records(NODES));
    let replaced = state();
    assert_eq!(first.report(0, &replace)["plan"]["steps"], json!([]));
    assert_eq!(state(), replaced);
    assert_eq!(untouched(), before);
}

/// Archives a Secret whose key for encryption at rest the host's API server does not have.
fn archive_secret_with_retired_key(host: &Host) {
    done(host.etcdctl(&["put", SECRET, "k8s:enc:aescbc:v1:retired:ciphertext"]));
    host.run(&format!("rekindle save --config={CONFIG} {ARCHIVE}"));
    let key = json!({"name": "present", "secret": "MDEyMzQ1Njc4OWFiY2RlZg=="});
    let resource = json!({"resources": ["secrets"], "providers": [{"aescbc": {"keys": [key]}}]});
    let config = json!({"kind": "EncryptionConfiguration", "resources": [resource]});
    let path = "/etc/kubernetes/pki/encryption.yaml";
    host.write(path, &config.to_string());
    host.run(&format!(
        "sed -i '/--secure-port/{{p;s|secure-port=6443|encryption-provider-config={path}|}}' \
         /etc/kubernetes/manifests/kube-apiserver.yaml"
    ));
}

/// The fresh host has the name and the address of the former member. Kubernetes's CA is external, but etcd's is not.
#[test]
fn needs_sshd_a_removed_member_comes_back_but_no_host_is_replaced_without_a_quorum() {
    let site = Site::new();
    let hosts = site.cluster::<2>();
    for host in &hosts {
        host.run("rm /etc/kubernetes/pki/ca.key");
    }
    site.back_up(&hosts);
    let [first, second] = hosts;
    let printed = first.run(&format!("cat {INIT_LOG}"));
    assert!(printed.contains("/etc/kubernetes/pki/ca.crt"), "{printed}");
    archive_secret_with_retired_key(&first);
    let members = first.members();
    let [first_id, second_id] =
        [0, 1].map(|at| format!("{:x}", members[at]["ID"].as_u64().unwrap()));
    // A leader that is removed may exit before the other member learns of the commit.
    let other_endpoint = format!("--endpoints=https://{}:2379", second.address);
    done(first.etcdctl(&["move-leader", &first_id, &other_endpoint]));
    done(first.etcdctl(&["member", "remove", &second_id]));
    site.lose(second);
    done(first.etcdctl(&["del", &format!("{NODES}cp2")]));
    done(first.etcdctl(&["put", &format!("{DATA}unsaved"), "after the removal"]));
    let data = first.records(DATA);
    let process = first.etcd_pid();

    let new = site.fresh_host("cp2", 12);
    first.write(RECOVERY_KEY, &site.workstation.run(&format!("cat {RECOVERY_KEY}")));
    let access =
        format!("--identity={RECOVERY_KEY} --ssh='ssh -l root' --remote-command='env rekindle'");
    let replace = format!("{} {access}", replace_args("cp2", &new));
    // Only the running cluster decides whether the retired key is still needed.
    exits(4, first.shell(&format!("rekindle {replace}")));
    done(first.etcdctl(&["del", SECRET]));
    first.report(0, &replace);
    assert_eq!(keys(&new), keys(&first), "the recovery key must not reach the new host");
    check_cluster(&[&first, &new], &data);
    assert!(new.runs_controllers());
    new.run(
        "cd /etc/kubernetes/pki; test ! -e ca.key && openssl verify -CAfile ca.crt apiserver.crt",
    );
    let labels = &first.object("minions/cp2")["metadata"]["labels"];
    assert_eq!(labels["node-role.kubernetes.io/control-plane"], "", "{labels}");
    assert_eq!(first.etcd_pid(), process);

    // One of two members is no quorum.
    let members = first.members();
    site.lose(new);
    let new = site.fresh_host("new2", 22);
    exits(4, first.shell(&format!("rekindle {}", replace_args("cp2", &new))));
    assert_eq!((first.members(), first.etcd_pid()), (members, process));
    assert!(new.is_fresh());
}

/// The lost host's saved configuration has no user, and the hosts' certificates may not change the membership.
#[test]
fn needs_sshd_the_new_host_joins_with_the_password_of_the_command() {
    let site = Site::new();
    let hosts = site.cluster::<3>();
    site.back_up(&hosts);
    let [first, second, third] = hosts;
    site.lose(second);
    [&first, &third].into_iter().for_each(Host::wait_until_healthy);
    let etcdctl = |line: &str| done(first.etcdctl(&Vec::from_iter(line.split(' '))));
    etcdctl("role add keys");
    etcdctl("role grant-permission keys --prefix readwrite /");
    // The new host's certificates keep the user of the lost host's.
    for user in ["cp1", "cp2", "cp3"] {
        etcdctl(&format!("user add {user} --no-password"));
        etcdctl(&format!("user grant-role {user} keys"));
    }
    etcdctl("user add root:password");
    etcdctl("user grant-role root root");
    etcdctl("auth enable");

    let new = site.fresh_host("new2", 22);
    // The stand-in for the API server cannot log in to etcd, so the later steps cannot succeed.
    let replace = replace_args("cp2", &new);
    first.run(&format!("setsid -f rekindle {replace} --user=root:password >/var/log/replace 2>&1"));
    new.wait_for("grep -q '\"restored\"' /var/lib/rekindle-rebuild.json");
    check_cluster(&[&first, &new, &third], &first.records(DATA));
}
