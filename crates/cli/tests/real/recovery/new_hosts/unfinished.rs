//! A rebuild that stops halfway, and how it is continued.

use super::host::{Host, REGISTRY_IS_DOWN};
use super::site::{
    ARCHIVE, DATA, NODES, RECOVERY_KEY, Site, check_cluster, check_successor, rebuild_args,
};
use crate::harness::{Logged, done, failed};
use rekindle_testkit::node::MANIFEST;
use serde_json::{Value, json};

const WEBHOOK: &str = "validatingwebhookconfigurations/policy";
const WEBHOOK_NAME: &str = "validate.policy.example.test";

/// The finding of `doctor` about an unfinished rebuild, or null.
fn finding(host: &Host) -> Value {
    let output = host.shell("rekindle doctor -w=json").output().unwrap();
    let report: Value = serde_json::from_slice(&output.stdout).unwrap();
    let mut findings = report["findings"].as_array().unwrap().iter();
    findings.find(|finding| finding["name"] == "UnfinishedRebuild").cloned().unwrap_or_default()
}

/// `recover` would start etcd, but not the controllers. Only the rebuild can finish its work.
#[test]
fn needs_sshd_doctor_leads_back_to_a_rebuild_whose_etcd_did_not_start() {
    let site = Site::new();
    let mut data = Vec::new();
    let new = site.lose_only_host(|old| data = old.records(DATA));
    new.write(REGISTRY_IS_DOWN, "");
    let rebuild = format!("rekindle {} --yes", rebuild_args(&[("cp1", &new)]));
    let error = failed(1, site.workstation.shell(&format!("{rebuild} --ready-timeout=2s")));
    assert!(error.contains("ErrImagePull"), "the kubelet's error is missing:\n{error}");

    let unfinished = finding(&new);
    assert!(!unfinished.is_null());
    new.write(RECOVERY_KEY, &site.workstation.run(&format!("cat {RECOVERY_KEY}")));
    let recover = format!("rekindle recover {ARCHIVE} --identity={RECOVERY_KEY} --yes");
    let refusal = failed(4, new.shell(&recover));
    let command = unfinished["remedy"].as_str().unwrap().split('`').nth(1).unwrap();
    assert!(refusal.contains(command), "{command}\n{refusal}");

    new.run(&format!("rm {REGISTRY_IS_DOWN}"));
    done(site.workstation.shell(&format!("{command} --yes")));
    check_cluster(&[&new], &data);
    check_successor(&new, "cp1");
    assert_eq!(finding(&new), Value::Null);
}

/// The webhook's own pods need the controllers, so a rebuild starts them and reports what is left.
#[test]
fn needs_sshd_a_webhook_that_is_down_does_not_keep_the_controllers_and_backups_off() {
    let site = Site::new();
    let hook =
        json!({"name": WEBHOOK_NAME, "failurePolicy": "Fail", "rules": [{"resources": ["pods"]}]});
    let webhook = json!({
        "apiVersion": "admissionregistration.k8s.io/v1",
        "kind": "ValidatingWebhookConfiguration",
        "metadata": {"name": "policy"},
        "webhooks": [hook],
    });
    let new = site.lose_only_host(|old| old.put_object(WEBHOOK, &webhook));
    let rebuild = format!("{} --yes", rebuild_args(&[("cp1", &new)]));

    let report = site.workstation.report(1, &rebuild);
    check_successor(&new, "cp1");
    assert_eq!(report["backups"], "running");
    let mut steps = report["nextSteps"].as_array().unwrap().iter();
    let step = steps.find(|step| step["topic"] == "admission").unwrap();
    assert!(step["description"].as_str().unwrap().contains(WEBHOOK_NAME));
    assert_eq!(new.object(WEBHOOK), webhook);
    assert!(!finding(&new).is_null());

    done(new.etcdctl(&["del", &format!("/registry/{WEBHOOK}")]));
    site.workstation.report(0, &rebuild);
    assert_eq!(new.names(NODES), ["new1", "worker"]);
    assert_eq!(new.names("/registry/pods/default/"), ["on-worker"]);
    assert_eq!(finding(&new), Value::Null);
}

/// The wait for etcd cannot end while the registry is down, so the answer does not depend on it.
#[test]
fn needs_sshd_an_interrupt_is_answered_while_a_rebuild_waits() {
    let site = Site::new();
    let new = site.lose_only_host(|_| {});
    new.write(REGISTRY_IS_DOWN, "");
    let rebuild = format!("rekindle {} --yes", rebuild_args(&[("cp1", &new)]));
    let script = format!("echo $$ >/run/rebuild.pid; exec {rebuild} --ready-timeout=1h");
    let mut running = Logged::start(site.workstation.shell(&script));
    new.wait_for(&format!("test -e {MANIFEST}"));

    site.workstation.run("kill -INT $(cat /run/rebuild.pid)");
    running.wait_for("interrupt");

    new.run(&format!("rm {REGISTRY_IS_DOWN}"));
    // The null signal has no effect, so the command ends because of the one interrupt.
    running.end("-0", 130);
    assert!(!new.runs_controllers());
    assert!(!finding(&new).is_null());
}
