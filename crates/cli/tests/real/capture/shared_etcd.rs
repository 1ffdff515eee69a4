//! Tests that no command mistakes one Kubernetes cluster for another one in the same etcd.

use crate::capture::api_server;
use crate::capture::harness::{Capturing, Place, put};
use crate::harness::{done, endpoints, exits, failed, rekindle};
use rekindle_testkit::etcd::{Cluster, Members};
use rekindle_testkit::{HeldPort, Version};
use serde_json::{Value, json};

/// The default prefix, one inside it whose keys look like custom objects, and one that starts like it.
const PREFIXES: [&str; 3] = ["/registry", "/registry/a.b", "/registry-two"];

struct Scene {
    _capture: Capturing,
    cluster: Cluster,
    place: Place,
    archive: String,
    endpoints: String,
}

impl Scene {
    /// The clusters start after the base backup. Each has a ConfigMap with its prefix.
    fn new() -> Self {
        let (cluster, place) = (Cluster::start(Version::LATEST, Members(1)), Place::new());
        let mut capture = place.capture(&cluster, "host", &[]);
        capture.wait_for("saved base backup");
        let archive = place.archive().display().to_string();
        let endpoints = format!("--endpoints={}", endpoints(&cluster));
        let scene = Self { _capture: capture, cluster, place, archive, endpoints };
        for prefix in PREFIXES {
            for name in ["kube-system", "shop"] {
                let metadata = json!({"name": name, "uid": format!("{prefix}/{name}")});
                let value = json!({"apiVersion": "v1", "kind": "Namespace", "metadata": metadata});
                put(&scene.cluster, &format!("{prefix}/namespaces/{name}"), &value.to_string());
            }
            scene.set(prefix, prefix);
        }
        scene.wait();
        scene
    }

    fn set(&self, prefix: &str, owner: &str) -> i64 {
        let metadata = json!({"name": "web", "namespace": "shop", "uid": prefix});
        let value = json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": metadata, "data": {"owner": owner}});
        put(&self.cluster, &key(prefix), &value.to_string())
    }

    /// Waits for the archive, and returns its revision.
    fn wait(&self) -> i64 {
        let revision = put(&self.cluster, "/app/mark", "1");
        self.place.wait_until_it_has(revision);
        revision
    }

    /// The owner in the ConfigMap of each cluster, or nothing if it is missing.
    fn owners(&self) -> [String; 3] {
        PREFIXES.map(|prefix| {
            let value = self.cluster.etcdctl(["get", &key(prefix), "--print-value-only"]);
            let value: Value = serde_json::from_str(&value).unwrap_or_default();
            value["data"]["owner"].as_str().unwrap_or_default().to_owned()
        })
    }
}

fn key(prefix: &str) -> String {
    format!("{prefix}/configmaps/shop/web")
}

fn owner_in(json: &str) -> Value {
    serde_json::from_str::<Value>(json).unwrap()["data"]["owner"].take()
}

#[test]
fn objects_are_selected_only_with_their_prefix() {
    let scene = Scene::new();
    let (archive, endpoints) = (&*scene.archive, &*scene.endpoints);
    let snapshot = scene.place.path().join("snapshot.db").display().to_string();
    done(["save", &snapshot, endpoints]);
    let deleted_since = format!("--since={:.3}", jiff::Timestamp::now());
    PREFIXES.iter().for_each(|prefix| _ = scene.cluster.etcdctl(["del", &key(prefix)]));
    scene.wait();
    for words in [
        &["get", &snapshot, "cm/web", "-n=shop"][..],
        &["get", "live", "ns/shop", endpoints],
        &["history", archive, "cm/web", "-n=shop"],
        &["history", archive, "--since=1h"],
        &["history", archive, "--prefix", "/registry/"],
        &["put-back", &snapshot, "-n=shop", "--as=manifest"],
        &["put-back", &snapshot, "-n=shop", "--as=raw", "--yes", endpoints],
        &["put-back", &snapshot, "--prefix", "/", "--as=raw", "--yes", endpoints],
        &["undo", archive, "-n=shop", "--yes", endpoints],
        &["undo", archive, "--prefix=/registry", "--yes", endpoints],
        &["undo", archive, &deleted_since, "--whole-burst", "--dry-run", endpoints],
    ] {
        let refusal = failed(4, words);
        assert!(refusal.contains("--etcd-prefix /registry/a.b"), "{words:?}: {refusal}");
    }
    assert_eq!(scene.owners(), ["", "", ""]);

    // The API server adds the first slash to its flag.
    let get = ["get", &snapshot, "cm/web", "-n=shop", "-o=json", "--etcd-prefix=registry-two/"];
    assert_eq!(owner_in(&done(get)), PREFIXES[2]);
    assert_eq!(owner_in(&done(["get", &snapshot, &key(PREFIXES[1]), "-o=json"])), PREFIXES[1]);
    done(["history", archive, "/app/", "--since=1h"]);
    done(["diff", &snapshot, archive]);

    let raw = ["put-back", &snapshot, "--as=raw", "--yes", endpoints, "--etcd-prefix=/registry"];
    failed(2, [&raw[..], &[&key(PREFIXES[1])]].concat());
    let result = done([&raw[..], &["-n=shop", "-w=json"]].concat());
    assert_eq!(serde_json::from_str::<Value>(&result).unwrap()["etcdPrefix"], "/registry");
    assert_eq!(scene.owners(), [PREFIXES[0], "", ""]);
    let undone = exits(0, ["undo", archive, "--prefix=/registry-two/", "--yes", endpoints]);
    assert!(undone.stderr.contains("key prefix /registry-two"), "{}", undone.stderr);
    assert_eq!(scene.owners(), [PREFIXES[0], "", PREFIXES[2]]);
}

#[test]
fn printed_commands_select_the_same_cluster() {
    let scene = Scene::new();
    let (archive, endpoints) = (&*scene.archive, &*scene.endpoints);
    scene.set(PREFIXES[2], "wrong");
    scene.wait();
    let table = done(["history", archive, &key(PREFIXES[2])]);
    let revert = table.lines().last().unwrap().split_whitespace().skip(1);
    done(revert.chain(["--as=raw", "--yes", endpoints]));
    assert_eq!(scene.owners(), PREFIXES);

    // Alerts and the dashboard give only the time of an incident.
    let since = format!("--since={:.3}", jiff::Timestamp::now());
    put(&scene.cluster, "/registry/events/shop/old", "x");
    scene.cluster.etcdctl(["del", "/registry/events/shop/old"]);
    scene.cluster.etcdctl(["del", &key(PREFIXES[1])]);
    let plan = done(["undo", archive, &since, "--whole-burst", "--dry-run", "-w=json", endpoints]);
    let plan: Value = serde_json::from_str(&plan).unwrap();
    assert_eq!((&plan["etcdPrefix"], &plan["planned"]), (&PREFIXES[1].into(), &1.into()));
}

#[test]
fn the_api_server_of_the_host_decides_unless_the_kubeconfig_is_of_another_cluster() {
    let scene = Scene::new();
    let manifest = scene.place.path().join("kube-apiserver.yaml");
    let servers = format!("--etcd-servers={}", scene.cluster.member(0).client_url());
    let command = ["kube-apiserver", &servers, "--etcd-prefix=/registry-two"];
    let spec = json!({"containers": [{"name": "kube-apiserver", "command": command}]});
    std::fs::write(&manifest, json!({"kind": "Pod", "spec": spec}).to_string()).unwrap();
    let on_host = |words: &[&str]| {
        let mut command = rekindle(words);
        command.env("REKINDLE_LOCAL_ETCD", &manifest);
        command
    };
    let get = || on_host(&["get", &scene.archive, "cm/web", "-n=shop", "-o=json"]);
    assert_eq!(owner_in(&done(get())), PREFIXES[2]);
    let other = HeldPort::new();
    failed(4, get().env("ETCDCTL_ENDPOINTS", format!("http://127.0.0.1:{}", other.number())));

    let kubeconfig = scene.place.path().join("kubeconfig");
    let kept = api_server::serve(&kubeconfig);
    let serve_as = |prefix: &str| {
        let metadata = json!({"name": "kube-system", "uid": format!("{prefix}/kube-system")});
        let system = json!({"apiVersion": "v1", "kind": "Namespace", "metadata": metadata});
        kept.lock().unwrap().objects.insert("/api/v1/namespaces/kube-system".into(), system);
    };
    let flag = format!("--kubeconfig={}", kubeconfig.display());
    let words = |point| ["put-back", point, "cm/web", "-n=shop", "--yes", &flag];
    serve_as(PREFIXES[0]);
    failed(4, on_host(&words(&scene.archive)));
    // At this point, only the first cluster existed.
    let early = scene.place.at(4);
    serve_as(PREFIXES[2]);
    failed(4, words(&early));
    assert!(kept.lock().unwrap().written.is_empty());
    done(on_host(&words(&scene.archive)));
    let written = kept.lock().unwrap().objects["/api/v1/namespaces/shop/configmaps/web"].clone();
    assert_eq!(written["data"]["owner"], PREFIXES[2]);
}
