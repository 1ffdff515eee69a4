//! Tests that a raw write of a Service reserves its addresses. `cargo xtask undo services` tests this with
//! real API servers.

use crate::capture::harness::{Capturing, Place, Terminal, put};
use crate::harness::{done, endpoints, exits, failed};
use rekindle_testkit::Version;
use rekindle_testkit::etcd::{Cluster, Members};
use serde_json::{Value, json};

const CREATED: &str = "2020-01-01T00:00:00Z";

struct Scene {
    _capture: Capturing,
    cluster: Cluster,
    place: Place,
    endpoints: String,
}

impl Scene {
    fn new() -> Self {
        let (cluster, place) = (Cluster::start(Version::LATEST, Members(1)), Place::new());
        let mut capture = place.capture(&cluster, "host", &[]);
        capture.wait_for("saved base backup");
        let endpoints = format!("--endpoints={}", endpoints(&cluster));
        let scene = Self { _capture: capture, cluster, place, endpoints };
        scene.put("namespaces/kube-system", "Namespace", json!({}));
        scene.put("namespaces/shop", "Namespace", json!({}));
        scene.put_range("servicenodeports", "30000-32767");
        scene
    }

    fn put(&self, path: &str, kind: &str, mut object: Value) -> i64 {
        let version = if kind == "IPAddress" { "networking.k8s.io/v1" } else { "v1" };
        (object["apiVersion"], object["kind"]) = (version.into(), kind.into());
        let name = path.rsplit('/').next();
        object["metadata"] = json!({"name": name, "uid": path, "creationTimestamp": CREATED});
        put(&self.cluster, &format!("/registry/{path}"), &object.to_string())
    }

    fn put_range(&self, name: &str, range: &str) {
        self.put(&format!("ranges/{name}"), "RangeAllocation", json!({"range": range}));
    }

    fn put_service(&self, name: &str, addresses: &[&str], port: u16) -> i64 {
        let spec = json!({"clusterIPs": addresses, "ports": [{"nodePort": port}]});
        self.put(&format!("services/specs/shop/{name}"), "Service", json!({"spec": spec}))
    }

    fn put_address(&self, address: &str, service: &str) {
        let parent = json!({"resource": "services", "namespace": "shop", "name": service});
        self.put(
            &format!("ipaddresses/{address}"),
            "IPAddress",
            json!({"spec": {"parentRef": parent}}),
        );
    }

    fn delete(&self, prefix: &str) {
        self.cluster.etcdctl(["del", "--prefix", &format!("/registry/{prefix}")]);
    }

    /// The stored object, or null.
    fn get(&self, path: &str) -> Value {
        let text =
            self.cluster.etcdctl(["get", &format!("/registry/{path}"), "--print-value-only"]);
        serde_json::from_str(&text).unwrap_or_default()
    }

    fn created_at(&self, path: &str) -> i64 {
        let found = self.cluster.etcdctl_json(["get", &format!("/registry/{path}")]);
        found["kvs"][0]["create_revision"].as_i64().unwrap()
    }
}

#[test]
fn addresses_are_reserved_before_their_service_unless_another_has_taken_them() {
    let scene = Scene::new();
    scene.put_service("web", &["10.0.0.5", "fd00::5"], 30009);
    scene.put_service("late", &["10.0.0.6"], 30001);
    scene.put_service("early", &["10.0.0.7"], 30002);
    for (address, service) in [("10.0.0.5", "web"), ("fd00::5", "web"), ("10.0.0.6", "late")] {
        scene.put_address(address, service);
    }
    scene.delete("services/");
    scene.delete("ipaddresses/");
    // The Service with this address is still being created.
    scene.put_address("10.0.0.7", "other");
    let archive = scene.place.archive();
    let mut undo = Terminal::run(&["undo", archive.to_str().unwrap(), &scene.endpoints, "-n=shop"]);
    undo.wait_for("will be undone");
    scene.put_service("new", &["10.0.0.8"], 30001);
    let (code, printed) = undo.answer("yes");
    assert!(
        code == Some(1) && printed.contains("another object has their IP address"),
        "{printed}"
    );
    for path in ["services/specs/shop/late", "services/specs/shop/early", "ipaddresses/10.0.0.6"] {
        assert_eq!(scene.get(path), Value::Null, "{path}");
    }
    for path in ["ipaddresses/10.0.0.5", "ipaddresses/fd00::5"] {
        let metadata = &scene.get(path)["metadata"];
        assert!(metadata["uid"] == path && metadata["creationTimestamp"] != CREATED, "{metadata}");
        assert!(scene.created_at(path) < scene.created_at("services/specs/shop/web"));
    }
    assert_eq!(scene.get("ranges/servicenodeports")["data"], "AgA=");
}

/// Before Kubernetes 1.33, addresses are bits in a range.
#[test]
fn a_raw_put_back_reserves_addresses_in_ranges() {
    let scene = Scene::new();
    scene.put_range("serviceips", "10.0.0.0/24");
    scene.put_range("secondaryserviceips", "fd00::/108");
    scene.put_service("taken", &["10.0.0.6"], 30001);
    let revision = scene.put_service("web", &["10.0.0.1", "fd00::2"], 30002);
    scene.delete("services/");
    scene.place.wait_until_it_has(scene.put_service("new", &["10.0.0.6"], 0));
    let point = scene.place.at(revision);
    let error = failed(1, ["put-back", &point, &scene.endpoints, "--as=raw", "-n=shop", "--yes"]);
    assert!(error.contains("node port: /registry/services/specs/shop/taken"), "{error}");
    assert_eq!(scene.get("services/specs/shop/taken"), Value::Null);
    let ranges = ["serviceips", "secondaryserviceips", "servicenodeports"];
    assert_eq!(
        ranges.map(|it| scene.get(&format!("ranges/{it}"))["data"].clone()),
        ["AQ==", "Ag==", "BA=="]
    );
}

#[test]
fn undo_succeeds_only_if_the_addresses_are_known_to_be_reserved() {
    let scene = Scene::new();
    let point = scene.place.at(scene.put_service("web", &["10.0.0.5"], 30001));
    scene.delete("services/");
    let archive = scene.place.archive();
    let undo = ["undo", archive.to_str().unwrap(), &scene.endpoints, "svc/web", "-n=shop", "--yes"];
    let put_back = ["put-back", &point, &scene.endpoints, "--as=raw", "-n=shop", "--yes"];
    done(undo);
    done(put_back);
    put(&scene.cluster, "/registry/ranges/servicenodeports", "k8s:enc:kms:v1:vault:x");
    assert!(exits(1, undo).stderr.contains("cannot be decrypted: services/web"));
    exits(1, put_back);
    scene.put_service("other", &["10.0.0.5"], 0);
    assert!(exits(1, undo).stderr.contains("share an IP address"));
}
