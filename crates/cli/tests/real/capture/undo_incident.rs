//! Tests that `rekindle undo` and `put-back --until` count against a whole incident. The objects are
//! written to a real etcd as an API server stores them.

use crate::capture::harness::{Capturing, Place, put};
use crate::harness::{DEADLINE, Logged, done, endpoints, exits, failed, rekindle};
use rekindle_testkit::etcd::{Cluster, Members};
use rekindle_testkit::{Version, poll_again};
use serde_json::{Value, json};
use std::time::Instant;

struct Scene {
    capture: Capturing,
    cluster: Cluster,
    place: Place,
    prefix: &'static str,
}

impl Scene {
    fn new(prefix: &'static str) -> Self {
        let (cluster, place) = (Cluster::start(Version::V3_6, Members(1)), Place::new());
        for name in ["kube-system", "shop"] {
            let key = format!("{prefix}/namespaces/{name}");
            put(&cluster, &key, &object("Namespace", &key, name, &json!({})));
        }
        let mut capture = place.capture(&cluster, "host", &[]);
        capture.wait_for("saved base backup");
        Self { capture, cluster, place, prefix }
    }

    fn key(&self, path: &str) -> String {
        if path.starts_with('/') { path.to_owned() } else { format!("{}/{path}", self.prefix) }
    }

    fn put(&self, path: &str, kind: &str, uid: &str, more: &Value) {
        put(&self.cluster, &self.key(path), &object(kind, path, uid, more));
    }

    fn delete(&self, paths: &[&str]) {
        paths.iter().for_each(|path| _ = self.cluster.etcdctl(["del", &self.key(path)]));
    }

    fn get(&self, path: &str) -> String {
        self.cluster
            .etcdctl(["get", "--prefix", &self.key(path), "--print-value-only"])
            .trim()
            .to_owned()
    }

    fn undo(&self, more: &[&str]) -> Vec<String> {
        let (archive, endpoints) = (self.place.archive(), endpoints(&self.cluster));
        let words = ["undo", archive.to_str().unwrap(), "--endpoints", &endpoints];
        words.iter().chain(more).map(ToString::to_string).collect()
    }

    /// Deletes a ConfigMap and one that it owns.
    fn delete_chain(&self) {
        let owner = json!({"apiVersion": "v1", "kind": "ConfigMap", "name": "owner", "uid": "1"});
        self.put("configmaps/shop/owner", "ConfigMap", "1", &json!({}));
        self.put(
            "configmaps/shop/owned",
            "ConfigMap",
            "2",
            &json!({"metadata": {"ownerReferences": [owner]}}),
        );
        self.delete(&["configmaps/shop/owner", "configmaps/shop/owned"]);
    }
}

fn object(kind: &str, path: &str, uid: &str, more: &Value) -> String {
    let mut object = more.clone();
    (object["apiVersion"], object["kind"]) = ("v1".into(), kind.into());
    object["metadata"]["uid"] = uid.into();
    object["metadata"]["name"] = path.rsplit('/').next().into();
    object.to_string()
}

#[test]
fn the_result_counts_against_the_burst_and_names_the_command_for_the_rest() {
    let (scene, none) = (Scene::new("/kubernetes.io"), json!({}));
    let release =
        |status: &str| json!({"metadata": {"labels": {"owner": "helm", "status": status}}});
    let objects = [
        ("secrets/shop/sh.helm.release.v1.web.v1", "Secret", release("deployed")),
        ("/openshift.io/routes/shop/web", "Route", none.clone()),
        ("clusterroles/operator", "ClusterRole", none.clone()),
        ("volumeattachments/csi-1", "VolumeAttachment", json!({"status": {"attached": true}})),
        ("/tenant/configmaps/shop/foreign", "ConfigMap", none.clone()),
        ("configmaps/shop/a", "ConfigMap", none.clone()),
        ("secrets/shop/password", "Secret", none.clone()),
        (
            "persistentvolumeclaims/shop/data",
            "PersistentVolumeClaim",
            json!({"spec": {"volumeName": "old"}}),
        ),
    ];
    scene.put("/tenant/namespaces/kube-system", "Namespace", "tenant", &none);
    objects.iter().for_each(|(path, kind, more)| scene.put(path, kind, path, more));
    scene.put(objects[0].0, "Secret", objects[0].0, &release("uninstalling"));
    scene.delete(&objects.each_ref().map(|(path, ..)| *path));
    objects[5..].iter().for_each(|(path, kind, _)| scene.put(path, kind, "new", &none));

    let undo = |more: &[&str]| scene.undo(&[more, &["--etcd-prefix=/kubernetes.io"]].concat());
    let plan: Value =
        serde_json::from_str(&done(undo(&["-n=shop", "--dry-run", "-w=json"]))).unwrap();
    let counts = ["total", "returning", "leftToControllers", "notRestored", "outsideSelection"];
    assert_eq!(
        counts.map(|name| plan["incident"][name].as_i64().unwrap()),
        [7, 2, 1, 3, 1],
        "{plan:#}"
    );
    assert_eq!(plan["planned"], 2);
    assert!(done(undo(&["route/web", "-n=shop", "--dry-run"])).contains("create  1 route\n"));

    let printed = exits(1, undo(&["-n=shop", "--yes"]));
    assert!(!printed.stderr.contains("Not selected"), "printed twice: {}", printed.stderr);
    let result = printed.stdout;
    let lines: Vec<_> = result.lines().collect();
    assert!(
        lines[0].contains("were NOT restored")
            && lines[1].contains("volume \"old\"")
            && lines[2].contains("password"),
        "{result}"
    );
    assert!(
        result.contains("Restored 2 of 7 objects") && result.contains("1 clusterrole"),
        "{result}"
    );
    assert!(
        scene.get(objects[0].0).contains("deployed") && scene.get(objects[1].0).contains("Route")
    );
    assert_eq!(scene.get("clusterroles/"), "");

    let put_back = lines.iter().find(|line| line.contains("rekindle put-back")).unwrap();
    done(put_back.split_whitespace().skip(1).chain(["--as=manifest", "--show-secrets"]));

    let rest = lines.last().unwrap().split_whitespace().skip(1);
    assert!(exits(1, rest.chain(["--yes"])).stdout.contains("Restored 1 of 7 objects"));
    assert_ne!(scene.get("clusterroles/"), "");
    assert_eq!(scene.get("volumeattachments/") + &scene.get("/tenant/configmaps/"), "");
}

#[test]
fn only_what_is_still_there_counts_as_restored() {
    let scene = Scene::new("/registry");
    let paths = ["configmaps/shop/stays", "jobs/shop/goes", "configmaps/shop/edited"];
    scene.put(paths[0], "ConfigMap", "1", &json!({}));
    scene.put(paths[1], "Job", "2", &json!({}));
    // The UID of an encrypted object is unknown.
    let encrypted = |path: &str, text: &str| {
        put(&scene.cluster, &scene.key(path), &format!("k8s:enc:aescbc:v1:k:{text}"))
    };
    encrypted(paths[2], "one");
    encrypted("configmaps/shop/other", "one");
    scene.put("configmaps/shop/plain", "ConfigMap", "3", &json!({}));
    scene.delete(&paths);
    let undo = scene.undo(&["-n=shop", "--yes", "--skip-gc-reset"]);
    let printed = std::thread::scope(|threads| {
        let running = threads.spawn(|| exits(1, undo));
        let deadline = Instant::now() + DEADLINE;
        while paths.iter().any(|path| scene.get(path).is_empty()) {
            assert!(poll_again(deadline));
        }
        scene.delete(&paths[1..2]);
        encrypted(paths[2], "two");
        running.join().unwrap()
    });
    assert!(printed.stdout.contains("Restored 2 of 3 objects"), "{}", printed.all());
    assert!(
        printed
            .stderr
            .contains("deleted again after they were restored: jobs.batch/goes -n shop\n")
    );
}

/// `cargo xtask undo chains` tests this with a real garbage collector.
#[test]
fn owners_are_written_after_the_collector_has_deleted_the_lease() {
    let scene = Scene::new("/registry");
    scene.delete_chain();
    let (leases, deadline) = ("leases/kube-system/rekindle-", Instant::now() + DEADLINE);
    let start = || {
        let mut undo = Logged::start(rekindle(scene.undo(&["-n=shop", "--yes"])));
        undo.wait_for("will first make sure that the Kubernetes garbage collector");
        while scene.get(leases).is_empty() {
            assert!(poll_again(deadline));
        }
        undo
    };
    start().end("-INT", 130);
    assert_eq!(scene.get(leases), "");

    let mut undo = start();
    let stored = scene.cluster.etcdctl_json(["get", "--prefix", &scene.key(leases)]);
    assert!(stored["kvs"][0]["lease"].is_number(), "the Lease must expire after a crash");
    let lease: Value = serde_json::from_str(&scene.get(leases)).unwrap();
    assert!(lease["metadata"]["ownerReferences"].as_array().unwrap().len() > 500);
    assert_eq!(scene.get("configmaps/"), "");
    scene.cluster.etcdctl(["del", "--prefix", &scene.key(leases)]);
    undo.wait_for("whether Kubernetes keeps the objects");
    assert_eq!(scene.get("configmaps/").lines().count(), 2);
}

#[test]
fn no_plain_lease_is_written_among_encrypted_ones() {
    let scene = Scene::new("/registry");
    put(&scene.cluster, &scene.key("leases/kube-system/leader"), "k8s:enc:aescbc:v1:k:x");
    scene.delete_chain();
    let mut undo = rekindle(scene.undo(&["-n=shop", "--yes"]));
    undo.env("KUBECONFIG", scene.place.path().join("missing"));
    let refusal = failed(4, undo);
    assert!(
        refusal.contains("restart the controller manager") && refusal.contains("--skip-gc-reset"),
        "{refusal}"
    );
    assert_eq!(
        (scene.get("leases/").lines().count(), scene.get("configmaps/")),
        (1, String::new())
    );
    assert!(done(scene.undo(&["-n=shop", "--yes", "--skip-gc-reset"])).contains("Restored 2 of 2"));
}

#[test]
fn the_loss_of_a_disk_is_announced_and_reported() {
    let scene = Scene::new("/registry");
    let (claim, volume) = ("persistentvolumeclaims/shop/data", "persistentvolumes/disk");
    let spec = json!({"claimRef": {"uid": "1"}, "persistentVolumeReclaimPolicy": "Delete"});
    scene.put(volume, "PersistentVolume", "2", &json!({"spec": spec}));
    let mut bound = json!({"spec": {"volumeName": "disk"}});
    scene.put(claim, "PersistentVolumeClaim", "1", &bound);
    bound["metadata"]["deletionTimestamp"] = "2026-11-20T10:00:00Z".into();
    scene.put(claim, "PersistentVolumeClaim", "1", &bound);
    let refused = exits(4, scene.undo(&["-n=shop", "--yes", "-w=json"]));
    let plan: Value = serde_json::from_str(refused.stdout.lines().next().unwrap()).unwrap();
    assert_eq!(plan["items"][0]["note"], "volumeAtRisk");
    scene.delete(&[claim, volume]);
    let result = done(scene.undo(&["-n=shop", "--yes"]));
    assert!(result.contains("persistentvolumes/disk"), "{result}");
}

#[test]
fn keys_are_not_written_into_another_cluster() {
    let (place, clusters) =
        (Place::new(), [(); 2].map(|()| Cluster::start(Version::V3_5, Members(1))));
    let mut capture = place.capture(&clusters[0], "host", &[]);
    capture.wait_for("saved base backup");
    for cluster in &clusters {
        put(cluster, "/app/kept", "1");
        put(cluster, "/app/gone", "1");
        cluster.etcdctl(["del", "/app/gone"]);
    }
    place.wait_until_it_has(4);
    let undo = |cluster| {
        ["undo", &place.at("latest"), "--prefix=/app/", "--yes", "--endpoints", &endpoints(cluster)]
            .map(str::to_owned)
    };
    assert!(failed(4, undo(&clusters[1])).contains("its cluster ID is"));
    done(undo(&clusters[0]));
}

#[test]
fn a_user_with_rights_on_one_prefix_undoes_its_latest_deletion() {
    let scene = Scene::new("/registry");
    let setup = [
        "user add root:pw",
        "user grant-role root root",
        "role add app",
        "role grant-permission app --prefix readwrite /app/",
        "user add app:pw",
        "user grant-role app app",
        "put /app/1 x",
        "put /other x",
        "del /other",
        "del /app/1",
    ];
    setup.iter().for_each(|line| _ = scene.cluster.etcdctl(line.split(' ')));
    scene.place.wait_until_it_has(put(&scene.cluster, "mark", "1"));
    scene.cluster.etcdctl(["auth", "enable"]);
    let undo = scene.undo(&["--prefix=/app/", "--user=app:pw", "--yes"]);
    assert!(done(&undo).contains("Restored 1 of 2 keys"));
    drop(scene.capture);
    scene.cluster.etcdctl(["--user=root:pw", "del", "/app/1"]);
    assert!(failed(4, undo).contains("newest deletions may be missing"));
}

#[test]
fn a_raw_revert_keeps_the_keys_that_changed_again() {
    let scene = Scene::new("/registry");
    let set = |names: &[&str], value: &str| {
        names.iter().map(|name| put(&scene.cluster, &format!("/app/{name}"), value)).max().unwrap()
    };
    let before = set(&["bad", "deleted", "later", "twice"], "good");
    scene.delete(&["/app/deleted"]);
    scene.place.wait_until_it_has(set(&["bad", "created", "twice"], "bad"));
    let until = format!("--until={:.3}", jiff::Timestamp::now());
    scene.place.wait_until_it_has(put(&scene.cluster, "mark", "1"));
    set(&["later", "twice"], "kept");
    let (point, endpoints) = (scene.place.at(before), endpoints(&scene.cluster));
    let put_back = |more: &[&str]| {
        let words = [
            "put-back",
            &point,
            "--as=raw",
            "--prefix",
            "/app/",
            "--yes",
            "--endpoints",
            &endpoints,
        ];
        rekindle(words.iter().chain(more))
    };
    failed(2, put_back(&[&format!("--until={}", before - 1)]));
    failed(2, put_back(&[&until, "--manager=kubectl"]));
    let printed = failed(1, put_back(&[&until]));
    assert!(printed.contains("because of a conflict: /app/twice"), "{printed}");
    assert_eq!(Vec::from_iter(scene.get("/app/").lines()), ["good", "bad", "good", "kept", "kept"]);
    set(&["twice"], "good");
    done(put_back(&[&until]));
}

#[test]
fn the_changes_of_a_period_are_listed_without_values() {
    let scene = Scene::new("/registry");
    let secret = |value: &str, manager: &str| {
        let managed = json!([{"manager": manager, "fieldsV1": {"f:data": {"f:password": {}}}}]);
        json!({"metadata": {"managedFields": managed}, "data": {"password": value}})
    };
    scene.put("secrets/shop/db", "Secret", "1", &secret("b2xkLXZhbHVl", "helm"));
    scene.put("minions/one", "Node", "2", &json!({}));
    scene.put("rolebindings/shop/admin", "RoleBinding", "3", &json!({}));
    put(&scene.cluster, "/app/mode", "good");
    scene.put("configmaps/ci/earlier-build", "ConfigMap", "5", &json!({}));
    let since = scene.cluster.etcdctl_json(["get", "x"])["header"]["revision"].to_string();
    scene.delete(&["configmaps/ci/earlier-build"]);
    for number in 0..6 {
        let path = format!("configmaps/ci/build-{number}");
        scene.put(&path, "ConfigMap", &path, &json!({}));
        scene.put("leases/kube-node-lease/one", "Lease", "4", &json!({"spec": number}));
        scene.put("minions/one", "Node", "2", &json!({"status": number}));
        scene.delete(&[&path]);
    }
    scene.put("secrets/shop/db", "Secret", "1", &secret("bmV3LXZhbHVl", "script"));
    put(&scene.cluster, "/app/mode", "bad");
    scene.delete(&["rolebindings/shop/admin"]);
    // `undo` waits for the archive.
    let plan = done(scene.undo(&["-n=shop", "--dry-run"]));
    assert!(plan.contains("Z  rolebindings.rbac.authorization.k8s.io/admin -n shop\n"), "{plan}");

    let archive = scene.place.archive();
    let history = |more: &[&str]| {
        done([&["history", archive.to_str().unwrap(), "--since", &since], more].concat())
    };
    let listed = history(&[]);
    for part in [
        "created and deleted  configmaps/",
        "changed  secrets/db -n shop  (client: script)  (fields: data.password)",
        "deleted  rolebindings",
        "leases (6), status (6)",
        "  rekindle undo ",
        "--namespace shop secrets/db\n",
        "--as raw /app/mode\n",
    ] {
        assert!(listed.contains(part), "{part} is not in {listed}");
    }
    assert_eq!(listed.lines().count(), 10, "{listed}");
    let json = history(&["-n=shop", "-w=json"]);
    assert!(!(listed + &json).contains("LXZhbHVl"));
    assert_eq!(
        serde_json::from_str::<Value>(&json).unwrap()["changes"].as_array().unwrap().len(),
        2
    );
    let of_shop = history(&["-n=shop"]);
    let undo = of_shop.lines().find_map(|line| line.strip_prefix("  rekindle ")).unwrap();
    let plan =
        done(undo.split(' ').chain(["--dry-run", "--endpoints", &endpoints(&scene.cluster)]));
    assert!(plan.contains("create  1 rolebinding\n"), "{plan}");
    let of_keys = history(&["/app/"]);
    let revert = of_keys.lines().last().unwrap().split_whitespace().skip(1);
    done(revert.chain(["--yes", "--endpoints", &endpoints(&scene.cluster)]));
    assert_eq!(scene.get("/app/mode"), "good");
}

#[test]
fn keys_that_were_created_or_deleted_in_the_period_return_to_their_good_values() {
    let scene = Scene::new("/registry");
    let since = put(&scene.cluster, "/app/old", "good").to_string();
    put(&scene.cluster, "/app/new", "good");
    put(&scene.cluster, "/app/lost", "good");
    for key in ["/app/old", "/app/new"] {
        put(&scene.cluster, key, "bad");
    }
    scene.delete(&["/app/old", "/app/lost"]);
    scene.place.wait_until_it_has(put(&scene.cluster, "mark", "1"));
    let listed =
        done(["history", scene.place.archive().to_str().unwrap(), "/app/", "--since", &since]);
    for command in listed.lines().filter_map(|line| line.strip_prefix("  rekindle ")) {
        done(command.split(' ').chain(["--yes", "--endpoints", &endpoints(&scene.cluster)]));
    }
    assert_eq!(scene.get("/app/"), "good\ngood\ngood", "{listed}");
}

/// The table does not grow with an object's status updates, and its last line reverts the latest real change.
#[test]
fn the_history_of_a_key_folds_status_updates_and_ends_with_the_revert() {
    let scene = Scene::new("/registry");
    let archive = scene.place.archive();
    let history = |more: &[&str]| {
        scene.place.wait_until_it_has(put(&scene.cluster, "mark", "1"));
        done([&["history", archive.to_str().unwrap()], more].concat())
    };
    let revert = |table: &str, more: &[&str]| {
        let command = table.lines().last().unwrap().split_whitespace().skip(1);
        let words = command.chain(more.iter().copied());
        done(words.chain(["--yes", "--endpoints", &endpoints(&scene.cluster)]));
    };
    let (path, web) = ("deployments/shop/web", ["deploy/web", "-n=shop"]);
    let write = |image: &str, status: u8| {
        let more = json!({"spec": {"image": image}, "status": {"replicas": status}});
        scene.put(path, "Deployment", "1", &more);
    };
    let image = || serde_json::from_str::<Value>(&scene.get(path)).unwrap()["spec"]["image"].take();
    for (image, status) in [("old", 0), ("good", 0), ("good", 1), ("bad", 1), ("bad", 2)] {
        write(image, status);
    }
    let short = history(&web);
    (3..9).for_each(|status| write("bad", status));
    assert_eq!(history(&web).lines().count(), short.lines().count(), "{short}");
    let all: Value = serde_json::from_str(&history(&["deploy/web", "-n=shop", "-w=json"])).unwrap();
    assert_eq!(all["versions"].as_array().unwrap().len(), 11);
    assert_eq!(history(&["deploy/web", "-n=shop", "-w=simple"]).lines().count(), 11);

    // Without an API server, only the whole value of the change can be reverted.
    write("bad", 1);
    revert(&history(&web), &["--as=raw"]);
    assert_eq!(image(), "good");
    scene.delete(&[path]);
    revert(&history(&web), &[]);
    assert_eq!(image(), "good");
    let marked = json!({"metadata": {"deletionTimestamp": "2026-11-20T10:00:00Z"}});
    scene.put(path, "Deployment", "1", &marked);
    revert(&history(&web), &[]);
    assert_eq!(image(), "good");

    for value in ["good", "bad", "bad"] {
        put(&scene.cluster, "/app/a", value);
    }
    revert(&history(&["/app/a"]), &[]);
    put(&scene.cluster, "/app/ab", "unwanted");
    scene.cluster.etcdctl(["del", "--prefix", "/app/a"]);
    revert(&history(&["/app/a"]), &[]);
    assert_eq!(scene.get("/app/"), "good");
}

#[test]
fn only_hand_written_endpoints_are_in_the_commands_of_a_period() {
    let scene = Scene::new("/registry");
    let write = |name: &str, more: &Value| {
        scene.put(&format!("services/endpoints/shop/{name}"), "Endpoints", name, more);
    };
    let with_address = |address: Value| json!({"subsets": [{"addresses": [address]}]});
    let slice = |address: &str| {
        let owner = json!({"apiVersion": "a/v1", "kind": "Mesh", "name": "m", "uid": "m", "controller": true});
        let more = json!({"metadata": {"ownerReferences": [owner]}, "endpoints": [address]});
        scene.put("endpointslices/shop/mesh", "EndpointSlice", "mesh", &more);
    };
    write("pods", &with_address(json!({"ip": "192.0.2.1", "targetRef": {"kind": "Pod"}})));
    write("manual", &with_address(json!({"ip": "192.0.2.2"})));
    slice("192.0.2.3");
    let since = put(&scene.cluster, "mark", "1").to_string();
    write("pods", &json!({}));
    write("manual", &json!({}));
    slice("192.0.2.4");
    scene.place.wait_until_it_has(put(&scene.cluster, "mark", "2"));
    let archive = scene.place.archive();
    let listed =
        done(["history", archive.to_str().unwrap(), "-n=shop", "--since", &since, "-w=json"]);
    let listed: Value = serde_json::from_str(&listed).unwrap();
    assert_eq!(listed["changes"].as_array().unwrap().len(), 1, "{listed:#}");
    assert_eq!(listed["commands"][0].as_array().unwrap().last().unwrap(), "endpoints/manual");
}

#[test]
fn a_long_plan_names_the_oldest_deletions_and_those_that_grant_access() {
    let scene = Scene::new("/registry");
    let mut paths = Vec::from_iter((10..35).map(|number| format!("configmaps/shop/c{number}")));
    paths.push("rolebindings/shop/admin".to_owned());
    paths.iter().for_each(|path| scene.put(path, "Object", path, &json!({})));
    for resource in ["configmaps/", "rolebindings/"] {
        scene.cluster.etcdctl(["del", "--prefix", &scene.key(resource)]);
    }
    let plan = done(scene.undo(&["-n=shop", "--since=1h", "--dry-run"]));
    assert!(plan.contains("/admin -n shop\n") && plan.contains("-w json lists all"), "{plan}");
    let all = done(scene.undo(&["-n=shop", "--since=1h", "--dry-run", "-w=json"]));
    let all: Value = serde_json::from_str(&all).unwrap();
    let dated = all["items"].as_array().unwrap().iter().filter(|it| it["deletedAt"].is_string());
    assert_eq!(dated.count(), paths.len(), "{all:#}");
}

/// Both objects are older than the change log, and the owner's finalizer takes longer than a pause.
#[test]
fn the_late_deletion_of_a_dependent_leads_to_its_owner() {
    let (cluster, place) = (Cluster::start(Version::V3_6, Members(1)), Place::new());
    let owner = json!({"apiVersion": "v1", "kind": "ConfigMap", "name": "owner", "uid": "1"});
    let owned = json!({"metadata": {"ownerReferences": [owner]}});
    for (path, kind, uid, more) in [
        ("namespaces/shop", "Namespace", "0", json!({})),
        ("configmaps/shop/owner", "ConfigMap", "1", json!({})),
        ("secrets/shop/owned", "Secret", "2", owned),
        ("namespaces/kube-system", "Namespace", "3", json!({})),
    ] {
        put(&cluster, &format!("/registry/{path}"), &object(kind, path, uid, &more));
    }
    let mut capture = place.capture(&cluster, "host", &[]);
    capture.wait_for("saved base backup");
    let mut scene = Scene { capture, cluster, place, prefix: "/registry" };
    scene.delete(&["configmaps/shop/owner"]);
    scene.capture.listen_for(std::time::Duration::from_secs(12));
    scene.delete(&["secrets/shop/owned"]);
    let plan = done(scene.undo(&["-n=shop", "--dry-run"]));
    assert!(plan.contains("Will restore 2 of 2 objects"), "{plan}");

    let listed = exits(0, ["history", scene.place.archive().to_str().unwrap(), "--since=1h"]);
    assert!(listed.stderr.contains("backups start at that time"), "{}", listed.stderr);
    assert!(listed.stdout.contains("deleted  secrets/owned -n shop"), "{}", listed.stdout);
}
