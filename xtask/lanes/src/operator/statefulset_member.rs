//! Tests the replacement of one member of a StatefulSet.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::process::Command;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;

use anyhow::{Context, Result, anyhow, ensure};
use serde_json::{Value, json};

use super::node::output_of;
use super::statefulset::{ADMIN, Restores, find_inode, message};
use super::statefulset_cluster::{Cluster, DATA, MEMBERS, NAMESPACE, Shape};
use super::steps::WITHIN;

macro_rules! chart {
    ($name:literal) => {
        include_str!(concat!("../../../../crates/operator/tests/charts/", $name, ".yaml"))
    };
}

/// The charts other than that of the main cluster, and whether they have a preStop hook.
const CHARTS: [(&str, Shape, bool); 5] = [
    ("ten", Shape::Bitnami(chart!("bitnami-10")), true),
    ("eleven", Shape::Bitnami(chart!("bitnami-11")), false),
    ("apisix", Shape::Bitnami(chart!("apisix")), false),
    ("milvus", Shape::Bitnami(chart!("milvus")), true),
    ("kamaji", Shape::Kamaji(chart!("kamaji")), false),
];
const OLDER_CRDS: &str = include_str!("../../../../crates/cli/tests/golden/17d1e281/crds.json");

impl Cluster<'_> {
    fn restart(&self, member: usize) -> Result<()> {
        self.kubectl(&["delete", "pod", &self.pod(member), "--timeout=60s"]).map(drop)
    }

    /// Overwrites the database of a member, and restarts it. Returns the file's inode number.
    fn corrupt(&self, member: usize) -> Result<u64> {
        let data = if matches!(self.shape, Shape::Kamaji(_)) { "" } else { DATA };
        let database = self.volume(member)?.join(data).join("member/snap/db");
        let owner = fs::metadata(&database)?;
        fs::remove_file(&database)?;
        fs::write(&database, "not a database")?;
        std::os::unix::fs::chown(&database, Some(owner.uid()), Some(owner.gid()))?;
        self.restart(member)?;
        Ok(fs::metadata(&database)?.ino())
    }

    /// Waits until a pod is on the node, and another member has a quorum without it.
    fn until_scheduled(&self, member: usize) -> Result<()> {
        self.trial.interrupt.until("the pod is scheduled", WITHIN, || {
            let pod = self.json(&["get", "pod", &self.pod(member)]).ok();
            Ok(pod.filter(|pod| pod["spec"]["nodeName"].is_string()).map(drop))
        })?;
        self.keys((member + 1) % MEMBERS).map(drop)
    }

    fn remove_member(&self, member: usize) -> Result<()> {
        let other = (member + 1) % MEMBERS;
        let list = self.etcdctl(other, &["member", "list"])?;
        let mut members = list["members"].as_array().into_iter().flatten();
        let id =
            members.find(|it| it["name"] == *self.pod(member)).and_then(|it| it["ID"].as_u64());
        let id = format!("{:x}", id.context("the member is not listed")?);
        // etcd removes a member only when the others have been connected for some seconds.
        self.trial.interrupt.until("the member is removed", WITHIN, || {
            Ok(self.etcdctl(other, &["member", "remove", &id]).ok().map(drop))
        })
    }

    /// What a replacement of `member` must leave alone.
    fn others(&self, member: usize) -> Result<Value> {
        let set = self.json(&["get", "statefulset", self.name])?;
        let mut pods = self.pods()?;
        pods.retain(|pod| pod["metadata"]["name"] != *self.pod(member));
        let state = |pod: &Value| {
            json!([pod["metadata"]["uid"], pod["status"]["containerStatuses"][0]["restartCount"]])
        };
        Ok(json!([set["metadata"]["generation"], Vec::from_iter(pods.iter().map(state))]))
    }
}

impl Restores<'_> {
    /// Runs `replace` under constant writes through another member. Every write must succeed.
    fn while_writing(
        &self,
        cluster: Cluster,
        member: usize,
        replace: impl FnOnce() -> Result<()>,
    ) -> Result<usize> {
        cluster.until_scheduled(member)?;
        let (other, before) = ((member + 1) % MEMBERS, cluster.others(member)?);
        let (keys, is_over) = (cluster.keys(other)?.len(), AtomicBool::new(false));
        let put = ["put", "--command-timeout=20s", "--dial-timeout=20s"];
        let put = cluster.etcdctl_command(other, &put);
        let writes = thread::scope(|threads| {
            let writer = threads.spawn(|| {
                let mut count = 0;
                while !is_over.load(Ordering::Relaxed) {
                    let key = format!("/during/{keys}/{count}");
                    let mut command = Command::new(put.get_program());
                    output_of(command.args(put.get_args()).args([&key, "value"]))?;
                    count += 1;
                    thread::sleep(std::time::Duration::from_secs(2));
                }
                anyhow::Ok(count)
            });
            let replaced = replace();
            is_over.store(true, Ordering::Relaxed);
            replaced.and(writer.join().map_err(|_| anyhow!("the writer panicked"))?)
        })?;
        let after = cluster.keys(other)?;
        ensure!(
            after.len() == keys + writes,
            "{} keys after {keys} and {writes} writes",
            after.len()
        );
        cluster.ensure_keys(&after)?;
        let list = cluster.etcdctl(other, &["member", "list"])?;
        let members = list["members"].as_array().into_iter().flatten();
        ensure!(members.filter(|it| it["isLearner"] != true).count() == MEMBERS, "{list}");
        ensure!(cluster.others(member)? == before, "the StatefulSet or another pod has changed");
        self.ensure_cleaned_up()?;
        Ok(writes)
    }

    fn replace(&self, cluster: Cluster, member: usize, flags: &[&str]) -> Result<usize> {
        let pod = cluster.pod(member);
        let flags = [&["--member", &pod, "--yes"], flags].concat();
        self.while_writing(cluster, member, || {
            self.kubectl_restore(cluster, &flags).map(|printed| eprintln!("{printed}"))
        })
    }

    /// Returns the output of a replacement that must be refused.
    fn refused(&self, cluster: Cluster, member: usize) -> Result<String> {
        let result = self.kubectl_restore(cluster, &["--member", &cluster.pod(member), "--yes"]);
        let printed = format!("{:#}", result.err().context("the replacement was not refused")?);
        ensure!(printed.contains("exit status: 4"), "{printed}");
        Ok(printed)
    }

    pub fn replace_members(&self) -> Result<String> {
        let cluster = self.cluster;
        let printed = self.refused(cluster, 0)?;
        ensure!(printed.contains("is healthy"), "{printed}");
        let database = cluster.corrupt(0)?;
        let mut writes = self.replace(cluster, 0, &[])?;
        let old = find_inode(&cluster.volume(0)?, database)?;

        fs::remove_dir_all(cluster.volume(1)?.join(DATA))?;
        cluster.restart(1)?;
        writes += self.replace(cluster, 1, &[])?;

        cluster.remove_member(2)?;
        cluster.kubectl(&["delete", "pvc", &cluster.claim(2), "--wait=false"])?;
        cluster.offer_volume(2, "new-member")?;
        cluster.restart(2)?;
        writes += self.replace(cluster, 2, &[])?;
        ensure!(cluster.volume(2)?.ends_with("new-member"), "the claim kept its old volume");
        cluster.until_ready(MEMBERS)?;
        Ok(format!(
            "a healthy member was refused; 3 were replaced during {writes} writes; the corrupt \
             database is {}",
            old.display()
        ))
    }

    pub fn replace_plain_member(&self) -> Result<String> {
        let shape = Shape::Plain("Parallel");
        let cluster = Cluster { name: "plain", shape, first_address: 50, ..self.cluster };
        cluster.create(MEMBERS)?;
        cluster.put("/key", "value")?;
        cluster.until_ready(MEMBERS)?;
        cluster.remove_member(1)?;
        let writes = self.replace(cluster, 1, &[])?;

        (1..MEMBERS).try_for_each(|member| cluster.corrupt(member).map(drop))?;
        cluster.until_ready(0)?;
        let printed = self.refused(cluster, 1)?;
        let advice = printed.split('`').nth(1);
        let advice = advice.with_context(|| format!("no command in: {printed}"))?;
        let plugins = self.path("plugins");
        let script = format!("PATH={plugins}:$PATH KUBECONFIG={ADMIN} timeout 300 {advice} --yes");
        output_of(&mut self.trial.node.enter(["sh", "-c", &script]))?;
        cluster.until_ready(MEMBERS)?;
        cluster.delete()?;
        Ok(format!(
            "a removed member returned during {writes} writes; without quorum, `{advice}` restored all"
        ))
    }

    fn member_request(name: &str, cluster: Cluster, more: &Value) -> String {
        let mut spec = more.clone();
        spec["statefulSet"] = json!({"name": cluster.name, "namespace": NAMESPACE});
        spec["member"] = json!({"pod": cluster.pod(1), "configuration": "etcd"});
        let restore = json!({
            "apiVersion": "rekindle.dev/v1alpha1", "kind": "EtcdRestore",
            "metadata": {"name": name}, "spec": spec,
        });
        restore.to_string()
    }

    /// The older CRD prunes `spec.member`, also from a request that exists already.
    pub fn reject_member_with_older_crd(&self) -> Result<String> {
        let (node, path) = (&self.trial.node, self.path("older.json"));
        let before = self.observe()?;
        let request =
            |name| Self::member_request(name, self.cluster, &json!({"allowLiveCluster": true}));
        self.trial.apply(&request("stored"))?;
        self.until_phase("stored", "Refused")?;
        let crds: Vec<Value> = serde_json::from_str(OLDER_CRDS)?;
        let crd = crds.iter().find(|crd| crd["spec"]["names"]["kind"] == "EtcdRestore");
        fs::write(&path, crd.context("no EtcdRestore in the older release")?.to_string())?;
        let apply =
            |path: &str| node.kubectl(&["apply", "--server-side", "--force-conflicts", "-f", path]);
        apply(&path)?;
        let pruned = self.trial.interrupt.until("the stored request is pruned", WITHIN, || {
            let status = self.status("stored")?;
            Ok(message(&status).contains("not found").then_some(status))
        })?;
        ensure!(pruned["phase"] == "Refused", "{pruned}");
        fs::write(&path, request("pruned"))?;
        let created = self.trial.kubectl(&["create", "--validate=false", "-f", &path]);
        let rejection = created.err().context("the older CRD accepted the request")?;
        let command =
            self.kubectl_restore(self.cluster, &["--member", &self.cluster.pod(1), "--yes"]);
        ensure!(command.is_err_and(|error| error.to_string().contains("exit status: 2")));
        apply(&self.path("manifests.yaml"))?;
        self.delete("stored")?;
        ensure!(self.observe()? == before, "the cluster has changed");
        Ok(format!("a stored request was refused, and a new one rejected: {rejection}"))
    }

    pub fn replace_in_charts(&self) -> Result<String> {
        let enforce = |level: &str| {
            let label = format!("pod-security.kubernetes.io/enforce={level}");
            self.trial.node.kubectl(&["label", "--overwrite", "namespace", NAMESPACE, &label])
        };
        enforce("baseline")?;
        for (number, (name, shape, has_hook)) in CHARTS.into_iter().enumerate() {
            let cluster = Cluster { name, shape, first_address: 60 + 10 * number, ..self.cluster };
            self.replace_in_chart(cluster, has_hook).with_context(|| format!("chart {name}"))?;
            eprintln!("replaced a member in chart {name}");
        }
        enforce("restricted")?;
        Ok("Bitnami 10 and 11, APISIX, Milvus and Kamaji (TLS), without their start scripts"
            .to_owned())
    }

    fn replace_in_chart(&self, cluster: Cluster, has_hook: bool) -> Result<()> {
        cluster.create(MEMBERS)?;
        cluster.ensure_keys(&[])?;
        cluster.corrupt(1)?;
        let mut more = json!({"allowPreStopHook": has_hook});
        if has_hook {
            cluster.until_scheduled(1)?;
            ensure!(self.refused(cluster, 1)?.contains("--allow-pre-stop-hook"));
        }
        if let Shape::Kamaji(_) = cluster.shape {
            more["etcd"] = json!({"tlsSecretRef": {"name": format!("{}-certs", cluster.name)}});
        }
        self.while_writing(cluster, 1, || {
            self.trial.apply(&Self::member_request(cluster.name, cluster, &more))?;
            self.confirm_plan(cluster.name)?;
            self.until_phase(cluster.name, "Done").map(drop)
        })?;
        self.delete(cluster.name)?;
        cluster.delete()
    }
}
