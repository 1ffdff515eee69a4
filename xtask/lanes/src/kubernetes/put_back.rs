//! Deletes a namespace that holds an object of every resource on a real API server, and restores it with `put-back`.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::io::{BufRead, BufReader, Read, Write};
use std::path::PathBuf;
use std::process::{Command, Stdio};

use anyhow::{Context, Result, bail, ensure};
use rekindle_k8s::Decoder;
use serde_json::Value;
use xtask::interrupt::Interrupt;
use xtask::{checkout, etcd};

use super::server::{ApiServer, Record};

const NAMESPACE: &str = "shop";

/// Suffixes of the field paths that may change when an object is recreated. `controller-uid` is the label by which a
/// Job selects its pods.
const MAY_DIFFER: &[&str] = &[
    "metadata.uid",
    "metadata.resourceVersion",
    "metadata.creationTimestamp",
    "metadata.generation",
    ".uid",
    "controller-uid",
];

/// Key prefixes that the API server writes on its own, in the background or when it allocates a Service address.
const OF_SERVER: &[&str] = &[
    "/registry/leases/kube-system/",
    "/registry/masterleases/",
    "/registry/ranges/",
    "/registry/ipaddresses/",
    "/registry/peerserverleases/",
    "/registry/services/endpoints/default/",
    "/registry/endpointslices/default/",
    "/registry/events/default/",
    "/registry/storageversions/",
    "/registry/apiregistration.k8s.io/",
    "/registry/configmaps/kube-system/",
];

/// Number of objects restored before `put-back` is killed.
const KILLED_AFTER: usize = 10;

pub fn check(version: &str, interrupt: &Interrupt) -> Result<()> {
    let rekindle = checkout::build_workspace("rekindle")?;
    println!("{version}");
    let server = ApiServer::start(version, None, interrupt)?;
    server.fill()?;
    let scene = Scene { rekindle, archive: server.path("archive"), server };
    let archive = scene.archive.display().to_string();
    scene.rekindle(&["archive", "init", &archive, "--unencrypted"])?;
    let spool = scene.server.path("spool").display().to_string();
    scene.rekindle(&[
        "save",
        &archive,
        "--endpoints",
        &scene.server.endpoint(),
        "--spool",
        &spool,
    ])?;
    let before = scene.records()?;
    scene.delete()?;
    let deleted = scene.records()?;
    let gone = before.keys().filter(|key| is_ours(key) && !deleted.contains_key(*key)).count();
    println!("  {gone} objects deleted");
    ensure!(!deleted.keys().any(|key| is_ours(key)), "the namespace was not fully deleted");
    interrupt.check()?;
    scene.put_back_and_kill()?;
    scene.put_back(&[])?;
    // These resources are skipped unless they are named.
    scene.put_back(&["events,leases,leasecandidates,secrets,jobs,pods"])?;
    let after = scene.records()?;
    compare(&before, &after)?;
    let strangers =
        |key: &&String| !is_ours(key) && !OF_SERVER.iter().any(|prefix| key.starts_with(prefix));
    let all: BTreeSet<&String> = deleted.keys().chain(after.keys()).collect();
    let touched: Vec<_> = all
        .into_iter()
        .filter(strangers)
        .filter(|key| deleted.get(*key) != after.get(*key))
        .collect();
    ensure!(touched.is_empty(), "unrelated keys were modified: {touched:?}");
    println!("  no unrelated key was modified ({} keys in total)", after.len());
    ensure!(
        scene.put_back(&[])?.contains("nothing to restore"),
        "a repeated run found objects to restore"
    );
    ensure!(
        scene
            .records()?
            .iter()
            .all(|(key, record)| !is_ours(key) || after.get(key) == Some(record)),
        "a repeated run modified objects"
    );
    println!("  repeated run: nothing to restore");
    scene.change_meanwhile()
}

fn is_ours(key: &str) -> bool {
    key.contains(&format!("/{NAMESPACE}/")) || key == format!("/registry/namespaces/{NAMESPACE}")
}

struct Scene {
    rekindle: PathBuf,
    archive: PathBuf,
    server: ApiServer,
}

impl Scene {
    fn command(&self, words: &[&str]) -> Command {
        let mut command = etcd::command(&[self.rekindle.as_os_str()]);
        command.args(words).env("KUBECONFIG", self.server.path("kubeconfig"));
        command
    }

    /// Runs rekindle and returns its stdout followed by its stderr. Fails if rekindle fails.
    fn rekindle(&self, words: &[&str]) -> Result<String> {
        let output = checkout::run_quietly(&mut self.command(words))?;
        Ok(String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned())
    }

    fn put_back_words<'a>(archive: &'a str, what: &[&'a str]) -> Vec<&'a str> {
        [&["put-back", archive], what, &["--namespace", NAMESPACE]].concat()
    }

    fn put_back(&self, what: &[&str]) -> Result<String> {
        let archive = format!("{}@latest", self.archive.display());
        let mut words = Self::put_back_words(&archive, what);
        words.push("--yes");
        self.rekindle(&words)
    }

    fn records(&self) -> Result<BTreeMap<String, Record>> {
        let named = |record: Record| (String::from_utf8_lossy(&record.key).into_owned(), record);
        Ok(self.server.records("/registry/")?.into_iter().map(named).collect())
    }

    /// Deletes the namespace as the namespace controller would. That controller does not run in this test.
    fn delete(&self) -> Result<()> {
        let path = self.server.path("namespace.json");
        let shop = ["-n", NAMESPACE];
        let listed = self.server.kubectl(&[
            "api-resources",
            "--namespaced",
            "--verbs=delete,list",
            "-o",
            "name",
        ])?;
        let kinds = listed.lines().collect::<Vec<_>>().join(",");
        let all = ["delete", &kinds, "--all", "--grace-period=0", "--force", "--wait=false"];
        self.server.kubectl(&[&shop[..], &all].concat())?;
        let held = self.server.kubectl(&[&shop[..], &["get", &kinds, "-o", "name"]].concat())?;
        for held in held.lines() {
            let patch =
                ["patch", held, "--type=merge", "-p", r#"{"metadata":{"finalizers":null}}"#];
            self.server.kubectl(&[&shop[..], &patch].concat())?;
        }
        self.server.kubectl(&["delete", "namespace", NAMESPACE, "--wait=false"])?;
        let mut namespace: Value = serde_json::from_str(&self.server.kubectl(&[
            "get",
            "namespace",
            NAMESPACE,
            "-o",
            "json",
        ])?)?;
        namespace["spec"]["finalizers"] = Value::Array(Vec::new());
        fs::write(&path, namespace.to_string())?;
        let finalize = format!("/api/v1/namespaces/{NAMESPACE}/finalize");
        self.server.kubectl(&["replace", "--raw", &finalize, "-f", &path.display().to_string()])?;
        Ok(())
    }

    /// Starts `put-back` and kills it midway.
    fn put_back_and_kill(&self) -> Result<()> {
        let archive = format!("{}@latest", self.archive.display());
        let mut words = Self::put_back_words(&archive, &[]);
        words.push("--yes");
        let mut running =
            self.command(&words).stdout(Stdio::piped()).stderr(Stdio::null()).spawn()?;
        let lines = BufReader::new(running.stdout.take().context("no output")?).lines();
        let seen = lines.take(KILLED_AFTER).count();
        running.kill()?;
        running.wait()?;
        ensure!(seen == KILLED_AFTER, "only {seen} objects were restored");
        println!("  killed after {seen} objects were restored");
        Ok(())
    }

    /// An object modified while the plan awaits confirmation must be left unchanged and reported.
    fn change_meanwhile(&self) -> Result<()> {
        let set = |value: &str| {
            let patch = format!(r#"{{"data":{{"number":"{value}"}}}}"#);
            self.server.kubectl(&[
                "-n",
                NAMESPACE,
                "patch",
                "configmap",
                "settings",
                "--type=merge",
                "-p",
                &patch,
            ])
        };
        set("wrong")?;
        let line = format!(
            "'{}' put-back '{}@latest' configmap/settings -n {NAMESPACE}",
            self.rekindle.display(),
            self.archive.display()
        );
        // `put-back` asks for confirmation only on a terminal.
        let mut script = Command::new("script");
        script.args(["--quiet", "--return", "--command", &line, "/dev/null"]);
        script
            .env("KUBECONFIG", self.server.path("kubeconfig"))
            .stdin(Stdio::piped())
            .stdout(Stdio::piped());
        let mut running = script.spawn().with_context(|| checkout::missing(&script))?;
        let mut answers = running.stdin.take().context("no input")?;
        let mut output = running.stdout.take().context("no output")?;
        let mut printed = read_until(&mut output, "Type yes")?;
        set("newer")?;
        answers.write_all(b"yes\n")?;
        output.read_to_string(&mut printed)?;
        let status = running.wait()?;
        ensure!(
            printed.contains("number: wrong -> 0123"),
            "the plan does not show the difference:\n{printed}"
        );
        ensure!(
            !status.success() && printed.contains("after the plan was created"),
            "a newer change was not detected:\n{printed}"
        );
        let now = self.server.kubectl(&[
            "-n",
            NAMESPACE,
            "get",
            "configmap",
            "settings",
            "-o",
            "jsonpath={.data.number}",
        ])?;
        ensure!(now == "newer", "a newer change was overwritten: {now}");
        println!("  an object modified after the plan was not overwritten");
        self.put_back(&["configmap/settings"])?;
        let now = self.server.kubectl(&[
            "-n",
            NAMESPACE,
            "get",
            "configmap",
            "settings",
            "-o",
            "jsonpath={.data.number}",
        ])?;
        ensure!(now == "0123", "a new plan did not restore the object: {now}");
        println!("  a new plan restored the object");
        Ok(())
    }
}

fn read_until(output: &mut impl Read, end: &str) -> Result<String> {
    let (mut printed, mut byte) = (Vec::new(), [0]);
    while !printed.ends_with(end.as_bytes()) {
        ensure!(
            output.read(&mut byte)? == 1,
            "output ended early: {}",
            String::from_utf8_lossy(&printed)
        );
        printed.push(byte[0]);
    }
    Ok(String::from_utf8_lossy(&printed).into_owned())
}

/// Checks that every object of the namespace exists and equals the original.
fn compare(before: &BTreeMap<String, Record>, after: &BTreeMap<String, Record>) -> Result<()> {
    let decode = |record: &Record| {
        Decoder::default().decode(&record.key, &record.value, record.mod_revision)
    };
    let (mut count, mut different, mut wrong) = (0, BTreeSet::new(), Vec::new());
    for (key, then) in before.iter().filter(|(key, _)| is_ours(key)) {
        let Some(now) = after.get(key) else { bail!("{key} was not restored") };
        let (then, now) = (decode(then)?, decode(now)?);
        count += 1;
        for path in differences(&then.value, &now.value, "") {
            // The API server rejects changes to a ControllerRevision's managed fields. An Event may be restored through
            // a different API group than the one that created it.
            let may = path.starts_with("status")
                || MAY_DIFFER.iter().any(|end| path.ends_with(end))
                || (["ControllerRevision", "Event"].contains(&then.kind.as_str())
                    && path.starts_with("metadata.managedFields"));
            if may {
                different.insert(path)
            } else {
                wrong.push(format!("{key}: {path}"));
                false
            };
        }
    }
    ensure!(wrong.is_empty(), "these fields differ:\n{}", wrong.join("\n"));
    println!(
        "  {count} objects restored, identical except for {}",
        different.into_iter().collect::<Vec<_>>().join(", ")
    );
    Ok(())
}

/// Returns the paths of the fields that differ.
fn differences(one: &Value, other: &Value, path: &str) -> Vec<String> {
    match (one, other) {
        _ if one == other => Vec::new(),
        (Value::Object(a), Value::Object(b)) => {
            let names: BTreeSet<&String> = a.keys().chain(b.keys()).collect();
            let below = |name: &String| {
                let path = if path.is_empty() { name.clone() } else { format!("{path}.{name}") };
                differences(
                    a.get(name).unwrap_or(&Value::Null),
                    b.get(name).unwrap_or(&Value::Null),
                    &path,
                )
            };
            names.into_iter().flat_map(below).collect()
        }
        (Value::Array(a), Value::Array(b)) if a.len() == b.len() => {
            a.iter().zip(b).flat_map(|(a, b)| differences(a, b, path)).collect()
        }
        _ => vec![path.to_owned()],
    }
}
