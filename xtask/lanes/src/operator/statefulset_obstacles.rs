//! Tests restores of a StatefulSet against what a platform puts in their way: network policies,
//! admission control, and the ordered management of pods.

use std::fs;

use anyhow::{Result, ensure};
use serde_json::json;

use super::node::output_of;
use super::statefulset::{Restores, message};
use super::statefulset_cluster::{Cluster, DATA, MEMBERS, Shape};

impl Restores<'_> {
    /// Drops the traffic from other pods to the client port, as a NetworkPolicy would.
    pub fn refuse_unreachable(&self) -> Result<String> {
        self.cluster.until_ready(MEMBERS)?;
        let rule = ["FORWARD", "-p", "tcp", "--dport", "2379", "-j", "DROP"];
        let iptables =
            |verb| output_of(&mut self.trial.node.enter([&["iptables", verb][..], &rule].concat()));
        iptables("-I")?;
        self.create("unreachable", &json!({}))?;
        let message = message(&self.until_phase("unreachable", "Refused")?);
        iptables("-D")?;
        ensure!(message.contains("cannot reach ready pods"), "{message}");
        self.delete("unreachable")?;
        Ok(message)
    }

    /// Confirms a plan while etcd is down. etcd returns before the check, and later goes down again.
    pub fn spend_confirmation(&self) -> Result<String> {
        const NAME: &str = "armed";
        let cluster = self.cluster;
        let scale = |replicas: usize| {
            cluster.kubectl(&[
                "scale",
                "statefulset",
                cluster.name,
                &format!("--replicas={replicas}"),
            ])?;
            cluster.until_ready(replicas)
        };
        let keys = cluster.keys(0)?;
        scale(0)?;
        self.create(NAME, &json!({}))?;
        self.until_phase(NAME, "AwaitingConfirmation")?;
        scale(MEMBERS)?;
        self.confirm_plan(NAME)?;
        let until = |phase: &str| {
            let condition = format!("--for=jsonpath={{.status.phase}}={phase}");
            self.trial.kubectl(&["wait", "etcdrestore", NAME, &condition, "--timeout=120s"])
        };
        until("Refused")?;
        scale(0)?;
        // The plan that the scaling caused may have found the members before they stopped.
        cluster.kubectl(&["rollout", "restart", "statefulset", cluster.name])?;
        until("AwaitingConfirmation")?;
        let message = message(&self.status(NAME)?);
        ensure!(message.contains("valid only once"), "{message}");
        self.delete(NAME)?;
        scale(MEMBERS)?;
        cluster.ensure_keys(&keys)?;
        Ok(message)
    }

    pub fn survive_rejected_jobs(&self) -> Result<String> {
        let before = self.observe()?;
        self.create("as-root", &json!({"allowLiveCluster": true, "overrides": {"user": 0}}))?;
        let refusal = message(&self.until_phase("as-root", "Refused")?);
        ensure!(refusal.contains("violates PodSecurity"), "{refusal}");
        self.delete("as-root")?;
        ensure!(self.observe()? == before, "a refused restore changed the cluster");

        // This policy admits the dry runs, like one that is added during a restore.
        let admission = "admissionregistration.k8s.io/v1";
        let pods = json!({"apiGroups": [""], "apiVersions": ["v1"], "operations": ["CREATE"], "resources": ["pods"]});
        let rule = "!has(object.metadata.generateName) || !object.metadata.generateName.matches('stage|reinstate')";
        self.cluster.create_object(&json!({
            "apiVersion": admission, "kind": "ValidatingAdmissionPolicy", "metadata": {"name": "no-jobs"},
            "spec": {"matchConstraints": {"resourceRules": [pods]}, "validations": [{"expression": rule}]},
        }))?;
        self.cluster.create_object(&json!({
            "apiVersion": admission, "kind": "ValidatingAdmissionPolicyBinding", "metadata": {"name": "no-jobs"},
            "spec": {"policyName": "no-jobs", "validationActions": ["Deny"]},
        }))?;
        let keys = self.cluster.keys(0)?;
        self.create("rejected", &json!({"allowLiveCluster": true, "startTimeoutSeconds": 10}))?;
        self.confirm_plan("rejected")?;
        let result = message(&self.until_phase("rejected", "RolledBack")?);
        ensure!(result.contains("no-jobs"), "{result}");
        self.cluster.kubectl(&["delete", "validatingadmissionpolicybinding", "no-jobs"])?;
        self.cluster.ensure_keys(&keys)?;
        self.delete("rejected")?;
        Ok(format!("{refusal}\n              {result}"))
    }

    /// The readiness probe needs quorum, so the controller neither starts nor stops these pods.
    pub fn restore_ordered(&self) -> Result<String> {
        let shape = Shape::Plain("OrderedReady");
        let cluster = Cluster { name: "ordered", shape, first_address: 40, ..self.cluster };
        cluster.create(0)?;
        self.kubectl_restore(cluster, &["--yes"])?;
        let keys = cluster.keys(0)?;
        cluster.until_ready(MEMBERS)?;
        for member in 1..MEMBERS {
            let database = cluster.volume(member)?.join(DATA).join("member/snap/db");
            fs::remove_file(&database)?;
            fs::write(&database, "not a database")?;
            let process = format!("--name={} ", cluster.pod(member));
            output_of(&mut self.trial.node.enter(["pkill", "-KILL", "-f", "--", &process]))?;
        }
        cluster.until_ready(0)?;
        self.kubectl_restore(cluster, &["--yes"])?;
        cluster.ensure_keys(&keys)?;
        cluster.until_ready(MEMBERS)?;
        cluster.delete()?;
        Ok("started from nothing, and restored again with two crashing members".to_owned())
    }
}
