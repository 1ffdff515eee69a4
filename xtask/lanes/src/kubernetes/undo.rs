//! Undoes deletions and changes under a real controller manager.

mod accounting;
mod chains;
mod churn;
mod helm;
mod machines;
mod pruning;
mod revert;
mod services;

use std::collections::BTreeMap;
use std::fs;
use std::io::Write;
use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use rekindle_k8s::Decoder;
use serde_json::{Value, json};
use xtask::interrupt::Interrupt;
use xtask::{checkout, etcd, tools};

use super::first_difference;
use super::server::{ApiServer, Process};

const OBJECTS: &str = include_str!("objects/undo.yaml");
const WIDGETS: usize = 100;
const WITHIN: Duration = Duration::from_secs(180);
/// Time for which the controllers act on the restored objects before those are compared.
const SETTLE_TIME: Duration = Duration::from_secs(60);
/// Resources whose objects Kubernetes creates again by itself.
const REWRITTEN: [&str; 5] = ["events", "pods", "endpoints", "endpointslices", "apiservices"];

fn encryption(secret: &str) -> String {
    let keys = json!({"keys": [{"name": "key1", "secret": secret.repeat(32)}]});
    let rule = json!({"resources": ["secrets"], "providers": [{"aescbc": keys}]});
    let version = "apiserver.config.k8s.io/v1";
    json!({"apiVersion": version, "kind": "EncryptionConfiguration", "resources": [rule]})
        .to_string()
}

/// The parts of the lane. `namespace` is the last, because it reuses the name of a deleted claim, which would
/// fail the undo of a later deletion in the same burst.
pub const PARTS: [&str; 9] = [
    "churn",
    "pruning",
    "machines",
    "helm",
    "revert",
    "accounting",
    "chains",
    "services",
    "namespace",
];

pub fn check(version: &str, parts: &[&str], interrupt: &Interrupt) -> Result<()> {
    let rekindle = checkout::build_workspace("rekindle")?;
    let mut server = ApiServer::start(version, Some(&encryption("A")), interrupt)?;
    let flag = |name: &str, file: &str| format!("--{name}={}", server.path(file).display());
    let arguments = [
        flag("kubeconfig", "kubeconfig"),
        flag("service-account-private-key-file", "sa.key"),
        flag("root-ca-file", "ca.crt"),
        "--leader-elect=false".to_owned(),
        "--secure-port=0".to_owned(),
    ];
    // As in k3s, the name of the controllers' field manager does not show what they are.
    server.start_program_as("k3s", "kube-controller-manager", &arguments)?;
    let mut scene = Scene { rekindle, server, interrupt };
    scene.rekindle(0, "archive init archive --generate-keys key.txt")?;
    let mut capture = scene.command("capture --archive archive --flush-interval 1s --spool spool");
    let _capture = Process(capture.stdout(Stdio::null()).stderr(Stdio::null()).spawn()?);
    let _churn = scene.start_churn(version)?;
    for part in PARTS.into_iter().filter(|part| parts.contains(part)) {
        println!("{part}");
        match part {
            "churn" => scene.find_accidents()?,
            "pruning" => scene.undo_beside_pruning()?,
            "machines" => {
                scene.undo_registered_node()?;
                scene.undo_terminating_claim()?;
            }
            "helm" => scene.undo_helm_uninstall()?,
            "revert" => scene.revert_a_change()?,
            "accounting" => scene.account_for_changes()?,
            "chains" => scene.undo_chains()?,
            "services" => scene.undo_services()?,
            _ => {
                scene.fill()?;
                scene.undo_namespace_and_crd()?;
                scene.undo_terminating()?;
                scene.put_back()?;
                scene.drill()?;
                scene.read_the_past(version)?;
            }
        }
    }
    Ok(())
}

struct Scene<'a> {
    rekindle: PathBuf,
    server: ApiServer,
    interrupt: &'a Interrupt,
}

impl Scene<'_> {
    fn command(&self, line: &str) -> Command {
        let mut command = etcd::command(&[self.rekindle.as_os_str()]);
        command.args(line.split(' ')).current_dir(self.server.path(""));
        command.env("KUBECONFIG", self.server.path("kubeconfig"));
        command.env("ETCDCTL_ENDPOINTS", self.server.endpoint()).stdin(Stdio::null());
        command
    }

    /// Runs rekindle, checks its exit code, and returns all its output.
    fn rekindle(&self, code: i32, line: &str) -> Result<String> {
        let output = self.command(line).output()?;
        let text = String::from_utf8_lossy(&[output.stderr, output.stdout].concat()).into_owned();
        ensure!(output.status.code() == Some(code), "rekindle {line}: {}\n{text}", output.status);
        Ok(text)
    }

    fn kubectl(&self, line: &str) -> Result<String> {
        self.server.kubectl(&line.split(' ').collect::<Vec<_>>())
    }

    fn create(&self, items: Vec<Value>) -> Result<Vec<Value>> {
        let path = self.server.path("list.json");
        fs::write(&path, json!({"apiVersion": "v1", "kind": "List", "items": items}).to_string())?;
        let created = self.kubectl(&format!("create -o json -f {}", path.display()))?;
        Ok(serde_json::Deserializer::from_str(&created).into_iter().collect::<Result<_, _>>()?)
    }

    fn fill(&self) -> Result<()> {
        let path = self.server.path("objects.yaml");
        fs::write(&path, OBJECTS)?;
        self.kubectl(&format!("create -f {}", path.display()))?;
        self.kubectl("wait --for=condition=Established crd --all")?;
        let custom = |kind: &str, namespace: Option<&str>, number: usize| {
            let metadata = json!({"name": format!("n{number}"), "namespace": namespace});
            json!({"apiVersion": "shop.example/v1", "kind": kind, "metadata": metadata})
        };
        let widgets = (0..WIDGETS).map(|number| custom("Widget", Some("shop"), number));
        let owners =
            self.create(widgets.chain((0..20).map(|it| custom("Gadget", None, it))).collect())?;
        let owned = |(owner, kind): (&Value, &str)| {
            let (name, uid) = (&owner["metadata"]["name"], &owner["metadata"]["uid"]);
            let reference = json!({"apiVersion": "shop.example/v1", "kind": owner["kind"], "name": name, "uid": uid});
            let namespace = owner["metadata"]["namespace"].as_str().unwrap_or("other");
            let metadata =
                json!({"name": name, "namespace": namespace, "ownerReferences": [reference]});
            json!({"apiVersion": "v1", "kind": kind, "metadata": metadata, "data": {"a": "Yg=="}})
        };
        self.create(
            owners.iter().flat_map(|it| [(it, "ConfigMap"), (it, "Secret")]).map(owned).collect(),
        )?;
        self.kubectl(r#"-n shop patch widget n0 --subresource=status --type=merge -p {"status":{"stock":7}}"#)?;
        let chart = self.server.path("chart");
        fs::create_dir_all(chart.join("templates"))?;
        fs::write(chart.join("Chart.yaml"), "{apiVersion: v2, name: till, version: 1.0.0}")?;
        fs::write(
            chart.join("templates/a.yaml"),
            "apiVersion: v1\nkind: ConfigMap\nmetadata: {name: till}\n",
        )?;
        self.helm("install till chart -n shop")?;
        // The garbage collector learns of a new CRD only after a while.
        self.kubectl("delete gadget n19")?;
        self.kubectl("-n other wait --for=delete cm/n19 secret/n19 --timeout=3m")?;
        self.wait_until_bound()?;
        self.kubectl("-n shop wait --for=jsonpath={.status.replicas}=2 deploy/web --timeout=3m")
            .map(drop)
    }

    fn helm(&self, line: &str) -> Result<()> {
        let mut helm = Command::new(tools::folder("helm")?.join("helm"));
        helm.args(line.split(' ')).current_dir(self.server.path(""));
        checkout::run_quietly(helm.env("KUBECONFIG", self.server.path("kubeconfig"))).map(drop)
    }

    /// The number of objects that `kubectl get` lists.
    fn count(&self, what: &str) -> Result<usize> {
        Ok(self.kubectl(&format!("get {what} -o name"))?.lines().count())
    }

    fn wait_until_bound(&self) -> Result<()> {
        self.kubectl(
            "-n shop wait --for=jsonpath={.status.phase}=Bound pvc/data pv/data --timeout=3m",
        )
        .map(drop)
    }

    /// Waits until the archive has everything that etcd has now, and returns that revision.
    fn wait_for_archive(&self) -> Result<i64> {
        let revision = self.server.records("/registry/")?.iter().map(|it| it.mod_revision).max();
        let revision = revision.context("etcd is empty")?;
        let status =
            format!("get archive@{revision} /registry/namespaces/default --identity key.txt");
        self.interrupt
            .until("the archive is current", WITHIN, || Ok(self.rekindle(0, &status).ok()))?;
        Ok(revision)
    }

    fn delete(&self, what: &str) -> Result<()> {
        self.kubectl(&format!("delete {what} --timeout=3m"))?;
        // A deletion leaves no key with its revision, so a later write marks it.
        self.kubectl(&format!(
            "-n other annotate --overwrite cm/edited deleted={}",
            what.replace(' ', ",")
        ))?;
        self.wait_for_archive().map(drop)
    }

    /// The objects of the test, without their resource versions. A Secret is compared by its bytes.
    fn objects(&self) -> Result<BTreeMap<String, Value>> {
        let (decoder, mut objects) = (Decoder::default(), BTreeMap::new());
        for record in self.server.records("/registry/")? {
            let key = String::from_utf8(record.key.clone())?;
            let is_ours =
                ["shop", "/other/n", "/persistentvolumes/"].iter().any(|it| key.contains(it));
            if !is_ours
                || decoder.key(&record.key).is_none_or(|it| REWRITTEN.contains(&&*it.resource))
            {
                continue;
            }
            let decoded = decoder.decode(&record.key, &record.value, 0);
            let mut value = decoded.map_or_else(|_| json!(record.value), |object| object.value);
            // Controllers report these again, with a new time: the pods are new, and the volume was released.
            if ["/deployments/", "/replicasets/", "/persistentvolumes/"]
                .iter()
                .any(|it| key.contains(it))
            {
                forget_times(&mut value);
            }
            objects.insert(key, value);
        }
        Ok(objects)
    }

    fn ensure_equals(&self, before: &BTreeMap<String, Value>) -> Result<()> {
        let began = Instant::now();
        self.interrupt.until("a minute has passed", 2 * SETTLE_TIME, || {
            Ok((began.elapsed() > SETTLE_TIME).then_some(()))
        })?;
        let after = self.objects()?;
        let differs = |(key, then): (&String, &Value)| {
            let now = after.get(key).unwrap_or(&Value::Null);
            (now != then).then(|| first_difference(now, then, key))
        };
        let wrong: Vec<_> = before.iter().filter_map(differs).collect();
        ensure!(
            wrong.is_empty() && after.len() == before.len(),
            "objects differ:\n{}",
            wrong.join("\n")
        );
        println!("  a minute later, all {} objects equal the originals", before.len());
        Ok(())
    }

    fn undo_namespace_and_crd(&self) -> Result<()> {
        let set_finalizers = |finalizers: &[&str]| {
            let patch = json!({"metadata": {"finalizers": finalizers}});
            self.kubectl(&format!("patch crd/gadgets.shop.example --type=merge -p {patch}"))
        };
        // The garbage collector keeps an object whose owner's kind is unknown, so the CRD must go last.
        set_finalizers(&["shop.example/hold"])?;
        let (before, revision) = (self.objects()?, self.wait_for_archive()?);
        let began = now()?;
        self.kubectl("delete namespace/shop crd/gadgets.shop.example --wait=false")?;
        self.interrupt.until("the owned objects are collected", WITHIN, || {
            Ok((!self.objects()?.keys().any(|key| key.contains("/other/"))).then_some(()))
        })?;
        set_finalizers(&[])?;
        self.delete("namespace/shop crd/gadgets.shop.example --ignore-not-found")?;
        self.kubectl("-n other label cm/edited later=yes")?;
        let plan = self.rekindle(
            0,
            &format!("restore archive@{revision} --identity key.txt --data-dir d --dry-run"),
        )?;
        ensure!(
            plan.contains("100 widgets.shop.example") && plan.contains("rekindle undo"),
            "{plan}"
        );
        let history = self.rekindle(0, "history archive gadget/n0 --identity key.txt")?;
        ensure!(history.contains("deleted"), "{history}");
        // The archive has no host files yet, so the Secrets cannot be decrypted.
        self.kubectl("-n other create secret generic later")?;
        let undo = format!("undo archive --identity key.txt --yes --since {began}");
        print!("{}", self.rekindle(0, &undo)?);
        self.ensure_equals(&before)?;
        ensure!(
            self.kubectl("-n other get cm -l later=yes -o name")?.contains("edited"),
            "an edit was reverted"
        );
        self.helm("status till -n shop")?;
        self.kubectl("get secrets -A")?;
        let again = self.rekindle(0, "undo archive --identity key.txt -n shop --yes")?;
        ensure!(again.contains("nothing to restore"), "{again}");
        Ok(())
    }

    fn undo_terminating(&self) -> Result<()> {
        self.kubectl(r#"-n shop patch widget n1 --type=merge -p {"metadata":{"finalizers":["shop.example/hold"]}}"#)?;
        let mut before = self.objects()?;
        self.kubectl("delete namespace shop --wait=false")?;
        self.interrupt.until("the sweep has begun", WITHIN, || {
            Ok((self.objects()?.len() < before.len()).then_some(()))
        })?;
        self.wait_for_archive()?;
        let undo =
            "undo archive --identity key.txt --encryption-config encryption.yaml ns/shop --yes";
        let refusal = self.rekindle(4, undo)?;
        ensure!(refusal.contains("--include-terminating"), "{refusal}");
        print!("{}", self.rekindle(0, &format!("{undo} --include-terminating"))?);
        // A deletion that is still under way can remove these again, and Kubernetes then creates new ones.
        let now = self.objects()?;
        for name in ["serviceaccounts/shop/default", "configmaps/shop/kube-root-ca.crt"] {
            let key = format!("/registry/{name}");
            if let Some((original, now)) = before.get_mut(&key).zip(now.get(&key)) {
                original["metadata"] = now["metadata"].clone();
            }
        }
        self.ensure_equals(&before)?;
        self.kubectl(r#"-n shop patch widget n1 --type=merge -p {"metadata":{"finalizers":null}}"#)
            .map(drop)
    }

    /// `put-back` refuses a terminating namespace, writes owners first, and lets a retained volume bind.
    fn put_back(&self) -> Result<()> {
        let (count, revision) = (self.objects()?.len(), self.wait_for_archive()?);
        self.kubectl("delete namespace shop --wait=false")?;
        let marked =
            self.server.records("/registry/namespaces/shop")?.pop().context("no namespace")?;
        self.delete("namespace/shop --ignore-not-found")?;
        let put_back = |revision: i64, what: &str| {
            format!("put-back archive@{revision} --identity key.txt --yes {what}")
        };
        self.rekindle(4, &put_back(marked.mod_revision, "--as raw --prefix /registry/"))?;
        self.rekindle(0, &put_back(revision, "--as raw -n shop"))?;
        self.wait_until_bound()?;
        self.delete("pvc/data -n shop")?;
        self.kubectl("wait --for=jsonpath={.status.phase}=Released pv/data --timeout=3m")?;
        self.rekindle(0, &put_back(revision, "pvc/data -n shop"))?;
        self.wait_until_bound()?;
        let now = self.objects()?.len();
        ensure!(now == count, "{now} of {count} objects have survived put-back");
        println!("  put-back: all {count} objects survived, and the retained volume is bound");
        Ok(())
    }

    fn drill(&self) -> Result<()> {
        let drill = "drill archive --identity key.txt --spool drill-spool";
        ensure!(
            self.rekindle(0, drill)?.contains("aescbc:key1: not checked"),
            "no result for the key"
        );
        let save = |secret: &str| {
            let path = self.server.path("saved.yaml");
            fs::write(&path, encryption(secret))?;
            self.rekindle(0, &format!("save-files archive --spool files-spool {}", path.display()))
        };
        save("B")?;
        ensure!(
            self.rekindle(3, drill)?.contains("lack the key aescbc:key1"),
            "the key is not named"
        );
        save("A")?;
        ensure!(
            self.rekindle(0, drill)?.contains("aescbc:key1: decrypted"),
            "the key was not used"
        );
        let secret =
            self.rekindle(0, "get archive secret/n0 -n shop --identity key.txt --show-secrets")?;
        ensure!(secret.contains("a: Yg=="), "{secret}");
        println!("  a drill fails until the archive has the at-rest key");
        Ok(())
    }

    /// Runs the manual's recipe for kubectl on a restore point.
    fn read_the_past(&self, version: &str) -> Result<()> {
        let page = fs::read_to_string(checkout::root().join("docs/inspect.md"))?;
        let section = page.split_once("## Use kubectl on the past").context("no recipe")?.1;
        let recipe = section
            .split("```")
            .nth(1)
            .and_then(|it| it.strip_prefix("sh"))
            .context("no commands")?;
        let recipe = recipe
            .replace("s3://bucket/etcd@10m", "archive")
            .replace("/etc/kubernetes/encryption.yaml", "../encryption.yaml");
        let folders = [tools::folder(version)?, tools::folder("etcd-3.6")?];
        let folders = folders.iter().map(|it| &**it).chain(self.rekindle.parent());
        let path =
            folders.fold(std::env::var("PATH")?, |path, it| format!("{}:{path}", it.display()));
        let mut shell = Command::new("timeout");
        shell.args(["180", "bash"]).current_dir(self.server.path("")).env("PATH", path);
        let mut shell =
            shell.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn()?;
        let checks = "kubectl -n shop get secret n0 -o name\nkubectl delete namespace shop\n";
        shell.stdin.take().context("no input")?.write_all((recipe + checks).as_bytes())?;
        let output = shell.wait_with_output()?;
        let text = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
        ensure!(text.contains("secret/n0") && text.contains("cannot delete resource"), "{text}");
        println!("  kubectl reads a restore point, and cannot change it");
        Ok(())
    }
}

fn now() -> Result<String> {
    let now = checkout::run_quietly(Command::new("date").args(["-u", "+%FT%T.%3NZ"]))?.stdout;
    Ok(String::from_utf8(now)?.trim().to_owned())
}

/// Removes the times at which an object's status was written, and the list that is sorted by them.
fn forget_times(value: &mut Value) {
    match value {
        Value::Object(fields) => {
            fields.retain(|name, _| {
                name != "managedFields" && !(name.starts_with("last") && name.ends_with("Time"))
            });
            fields.values_mut().for_each(forget_times);
        }
        Value::Array(items) => items.iter_mut().for_each(forget_times),
        _ => {}
    }
}
