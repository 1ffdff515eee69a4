//! Reads ranges of keys with `get --prefix`, and returns them to a restore point with `put-back --delete`.

use crate::capture::harness::{Place, Terminal, Writer, numbered, put, transaction};
use crate::harness::{done, endpoints, exits, failed, rekindle, told};
use crate::restore::command::restore_alone;
use crate::restore::salvage::workload::Random;
use rekindle_testkit::Version;
use rekindle_testkit::etcd::{Cluster, Members, Sites};
use serde_json::Value;
use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::io::{BufRead, BufReader};
use std::os::unix::fs::PermissionsExt;
use std::process::{Command, Stdio};
use std::sync::atomic::{AtomicBool, Ordering};

struct Scene {
    cluster: Cluster,
    place: Place,
    etcd: Writer,
}

impl Scene {
    fn of(cluster: Cluster) -> Self {
        Self { etcd: Writer::to(&cluster), cluster, place: Place::new() }
    }

    fn new() -> Self {
        Self::of(Cluster::start(Version::LATEST, Members(1)))
    }

    fn snapshot(&self, name: &str) -> String {
        let path = self.place.path().join(name).display().to_string();
        done(["save", &path, "--endpoints", &endpoints(&self.cluster)]);
        path
    }

    fn put_back(&self, source: &str, more: &[&str]) -> Command {
        let endpoints = endpoints(&self.cluster);
        let mut command =
            rekindle(["put-back", source, "--as=raw", "--prefix", "--endpoints", &endpoints]);
        command.args(more).current_dir(self.place.path());
        command
    }

    #[track_caller]
    fn report(&self, code: i32, source: &str, more: &[&str]) -> Value {
        let command = self.put_back(source, &[more, &["--yes", "-w=json"]].concat());
        serde_json::from_str(&exits(code, command).stdout).unwrap()
    }

    fn revision(&self) -> i64 {
        self.cluster.etcdctl_json(["get", "any"])["header"]["revision"].as_i64().unwrap()
    }
}

/// The reason for each skipped key.
fn skipped(report: &Value) -> BTreeMap<&str, &str> {
    let items = report["items"].as_array().unwrap().iter();
    items.filter_map(|it| it["name"].as_str().zip(it["reason"].as_str())).collect()
}

#[test]
fn a_range_returns_in_one_revision_and_its_values_are_saved() {
    for version in Version::OLDEST_AND_LATEST {
        let scene = Scene::of(Cluster::start(version, Members(1)));
        let (etcd, added) = (&scene.etcd, numbered("/registry/routes/new-", 0..100));
        let point = etcd.put(numbered("/registry/routes/", 0..40), "good", 0);
        let snapshot = scene.snapshot("before.db");
        etcd.put(
            added.iter().cloned().chain(["/registry/routes".into(), "/registry/routes0".into()]),
            "bad",
            0,
        );
        let damage = || {
            etcd.put(numbered("/registry/routes/", 0..14), "bad", 0);
            etcd.delete(numbered("/registry/routes/", 14..28));
        };
        damage();
        let printed = exits(0, scene.put_back(&snapshot, &["/registry/routes/", "--yes"])).stderr;
        assert!(
            added.iter().all(|key| printed.matches(&format!("{key}\n")).count() == 2),
            "{printed}"
        );
        assert_eq!(etcd.values("/registry/routes/", 0).len(), 140);

        damage();
        let before = scene.revision();
        let replaced = scene.cluster.etcdctl_json(["get", "--prefix", "/registry/routes/"]);
        scene.report(0, &snapshot, &["/registry/routes/", "--delete", "--dry-run"]);
        let report = scene.report(0, &snapshot, &["/registry/routes/", "--delete"]);
        assert_eq!((&report["restored"], &report["deleted"]), (&28.into(), &100.into()));
        assert_eq!(etcd.values("/registry/routes/", 0), etcd.values("/registry/routes/", point));
        assert_eq!((scene.revision(), etcd.values("/", 0).len()), (before + 1, 42));

        let file = scene.place.path().join(report["savedTo"].as_str().unwrap());
        assert_eq!(fs::metadata(&file).unwrap().permissions().mode() & 0o777, 0o600);
        let saved: Value = serde_json::from_slice(&fs::read(file).unwrap()).unwrap();
        let set =
            |kvs: &Value| BTreeSet::from_iter(kvs.as_array().unwrap().iter().map(Value::to_string));
        assert!(
            set(&saved["kvs"]).len() == 114 && set(&saved["kvs"]).is_subset(&set(&replaced["kvs"]))
        );
        assert_eq!(scene.report(0, &snapshot, &["/registry/routes/", "--delete"])["planned"], 0);
    }
}

#[test]
fn the_size_of_a_transaction_is_the_servers() {
    for (limit, transactions) in [(20, 19), (1000, 1)] {
        let setup = Cluster::with(Version::LATEST).flag(format!("--max-txn-ops={limit}"));
        let scene = Scene::of(setup.start());
        let point = put(&scene.cluster, "/a/kept", "1");
        let snapshot = scene.snapshot("before.db");
        numbered("/a/", 0..300)
            .chunks(20)
            .for_each(|keys| _ = scene.etcd.put(keys.to_vec(), "x", 0));
        let before = scene.revision();
        let plan = done(scene.put_back(&snapshot, &["/a/", "--delete", "--dry-run"]));
        assert_eq!(plan.contains(&snapshot), transactions > 1, "{plan}");
        scene.report(0, &snapshot, &["/a/", "--delete"]);
        assert_eq!(scene.revision(), before + transactions);
        assert_eq!(scene.etcd.values("/", 0), scene.etcd.values("/", point));
    }
}

#[test]
fn only_what_the_plan_showed_is_deleted() {
    let scene = Scene::new();
    let (etcd, cluster) = (&scene.etcd, &scene.cluster);
    transaction(cluster, "put /a/old 1\nput /a/same 1\nput /a/taken 1\nput /a/x 2\n");
    let snapshot = scene.snapshot("before.db");
    transaction(cluster, "put /a/old 2\nput /a/new 2\nput /a/busy 2\n");
    etcd.put(["/a/leader".into(), "/a/taken".into(), "/a/x".into()], "2", etcd.grant(600));
    let (endpoints, directory) = (endpoints(cluster), scene.place.path());
    let words = [
        "put-back",
        &snapshot,
        "/a/",
        "--prefix",
        "--as=raw",
        "--delete",
        "--endpoints",
        &endpoints,
    ];
    let mut terminal = Terminal::run_in(directory, &words);
    terminal.wait_for("Type yes to continue: ");
    transaction(cluster, "put /a/busy 3\nput /a/later 3\nput /a/same 3\n");
    let before = scene.revision();
    let (code, seen) = terminal.answer("yes");
    let (_, result) = seen.split_once("Type yes to continue: ").unwrap();
    let left = ["/a/busy", "/a/later", "/a/leader", "/a/same", "/a/taken"];
    assert!(code == Some(1) && left.iter().all(|key| result.contains(key)), "{seen}");
    assert_eq!(Vec::from_iter(etcd.values("/a/", 0).values()), ["3", "3", "2", "1", "3", "2", "2"]);
    assert_eq!(scene.revision(), before + 1);

    let report = scene.report(0, &snapshot, &["/a/", "--delete", "--drop-leases"]);
    assert_eq!(
        skipped(&report),
        [("/a/leader", "lease"), ("/a/taken", "lease"), ("/a/x", "lease")].into()
    );
    assert_eq!(Vec::from_iter(etcd.values("/a/", 0).values()), ["2", "1", "1", "2", "2"]);
}

#[test]
fn an_archive_keeps_what_a_period_has_added() {
    let scene = Scene::new();
    let (etcd, cluster, place) = (&scene.etcd, &scene.cluster, &scene.place);
    let mut capture = place.capture(cluster, "host", &[]);
    capture.wait_for("writing to archive");
    let point = place.at(put(cluster, "/a/old", "good"));
    let until = etcd.put(["old", "bad", "edited"].map(|it| format!("/a/{it}")), "bad", 0);
    place.wait_until_it_has(etcd.put(["/a/edited".into(), "/a/later".into()], "later", 0));
    let (damaged, until) = (etcd.values("/", 0), format!("--until={until}"));
    let report = scene.report(1, &point, &["/a/", "--delete", &until]);
    assert_eq!(skipped(&report), [("/a/edited", "changedLater"), ("/a/later", "created")].into());
    assert_eq!(Vec::from_iter(etcd.values("/a/", 0).values()), ["later", "later", "good"]);
    assert_eq!(report["savedTo"], Value::Null);
    let archive = place.archive().display().to_string();
    done(["undo", &archive, "--prefix=/a/", "--yes", "--endpoints", &endpoints(cluster)]);
    place.wait_until_it_has(put(cluster, "/a/old", "bad"));
    assert_eq!(etcd.values("/", 0), damaged);

    let printed = exits(0, scene.put_back(&point, &["/a/", "--delete", "--yes"])).stderr;
    assert_eq!(etcd.values("/", 0).len(), 1);
    let revert = printed.split('`').find(|part| part.starts_with("rekindle put-back")).unwrap();
    done(revert.split(' ').skip(1).chain(["--yes"]));
    assert_eq!(etcd.values("/", 0), damaged);

    capture.stop();
    put(cluster, "/a/unarchived", "1");
    assert!(scene.report(0, &point, &["/a/", "--delete"])["savedTo"].is_string());
}

#[test]
fn nothing_is_deleted_for_a_wrong_range_or_backup() {
    let (scene, other) = (Scene::new(), Scene::new());
    let map = r#"{"kind":"ConfigMap","apiVersion":"v1","metadata":{"name":"m"}}"#;
    for scene in [&scene, &other] {
        put(&scene.cluster, "/a/1", "x");
        put(&scene.cluster, "/registry/configmaps/shop/m", map);
    }
    let (snapshot, foreign) = (scene.snapshot("own.db"), other.snapshot("other.db"));
    let foreign_archive = other.place.archive().display().to_string();
    done(["save", &foreign_archive, "--endpoints", &endpoints(&other.cluster)]);
    transaction(&scene.cluster, "put /a/2 x\nput /b/1 x\nput /registry/configmaps/shop/n x\n");
    let before = scene.revision();
    for (code, source, prefixes) in [
        (2, &snapshot, &[""][..]),
        (4, &snapshot, &["/"]),
        (4, &snapshot, &["/registry/configmaps/"]),
        (6, &snapshot, &["/b/"]),
        (6, &snapshot, &["/a/", "/b/"]),
        (4, &foreign, &["/a/"]),
        (4, &foreign_archive, &["/a/"]),
    ] {
        failed(code, scene.put_back(source, &[prefixes, &["--delete", "--yes"]].concat()));
    }
    failed(2, ["put-back", &snapshot, "/a/", "--prefix", "--delete", "--yes"]);
    assert_eq!(scene.revision(), before);
    scene.cluster.etcdctl(["compact", &before.to_string()]);
    assert_eq!(scene.report(0, &snapshot, &["/a/", "--delete"])["deleted"], 1);
}

/// A restored cluster has a new ID, and here it has no key that is as old as the backup.
#[test]
fn a_restored_cluster_does_not_pass_for_any_other() {
    let (scene, other) = (Scene::new(), Scene::new());
    put(&other.cluster, "/a/1", "other");
    put(&scene.cluster, "/gone", "x");
    transaction(&scene.cluster, "del /gone\nput /a/1 x\nput /a/2 x\n");
    let (own, foreign) = (scene.snapshot("own.db"), other.snapshot("other.db"));
    let sites = Sites::new(Members(1));
    done(restore_alone(own.as_ref(), &sites, &["--yes"]));
    let restored = Cluster::with(Version::LATEST).on(sites).start();
    let put_back = |source: &str| {
        rekindle([
            "put-back",
            source,
            "/a/",
            "--prefix",
            "--as=raw",
            "--delete",
            "--dry-run",
            "--endpoints",
            &endpoints(&restored),
        ])
    };
    done(put_back(&own));
    failed(4, put_back(&foreign));
}

/// Changes random keys, each in one of the ranges `/0/` to `/3/`.
fn change(etcd: &Writer, random: &mut Random, ranges: std::ops::Range<usize>, count: usize) {
    let mut keys = |count| {
        let mut key =
            || format!("/{}/{:x<120}", random.within(ranges.clone()), random.within(0..700));
        BTreeSet::from_iter((0..count).map(|_| key()))
    };
    let (written, deleted) = (keys(count), keys(count / 2));
    etcd.delete(deleted);
    etcd.put(written, &random.within(0..1_000_000).to_string(), 0);
}

/// `REKINDLE_SEEDS` sets the number of seeds.
#[test]
fn a_random_range_returns_beside_writers_and_after_kills() {
    let scene = Scene::new();
    let etcd = &scene.etcd;
    for seed in rekindle_testkit::seeds(6) {
        let mut random = Random(seed);
        let prefix = format!("/{}/{}", random.within(0..2), random.pick(&["", "", "1", "2"]));
        change(etcd, &mut random, 0..4, 1500);
        let point = put(&scene.cluster, &format!("{prefix}-"), "kept");
        let snapshot = scene.snapshot(&format!("{seed}.db"));
        let count = random.pick(&[20, 2000, 4000]);
        change(etcd, &mut random, 0..4, count);
        etcd.put([format!("{prefix}leader-{seed}")], "x", etcd.grant(600));
        let (start, is_busy) = (scene.revision(), seed % 3 > 0);
        let is_done = AtomicBool::new(false);
        let output = std::thread::scope(|scope| {
            scope.spawn(|| {
                let (etcd, mut random) = (Writer::to(&scene.cluster), Random(!seed));
                while is_busy && !is_done.load(Ordering::Relaxed) {
                    let key = format!("/{}/{:x<120}", random.within(0..3), random.within(0..800));
                    etcd.put([key], "concurrent", 0);
                }
            });
            for _ in 0..random.within(0..3) {
                let mut command = scene.put_back(&snapshot, &[&prefix, "--delete", "--yes"]);
                let mut child =
                    command.stdout(Stdio::piped()).stderr(Stdio::null()).spawn().unwrap();
                let mut lines = BufReader::new(child.stdout.take().unwrap()).lines();
                lines.nth(random.within(0..100));
                child.kill().unwrap();
                child.wait().unwrap();
            }
            let output =
                scene.put_back(&snapshot, &[&prefix, "--delete", "--yes", "-w=json"]).output();
            is_done.store(true, Ordering::Relaxed);
            output.unwrap()
        });
        let report: Value = serde_json::from_slice(&output.stdout)
            .unwrap_or_else(|_| panic!("{seed}: {}", told(&output)));
        let items = report["items"].as_array().unwrap().iter();
        let left = items.filter(|it| it["action"] == "skip" || it["result"] == "conflict");
        let named = BTreeSet::from_iter(left.clone().map(|it| it["name"].as_str().unwrap()));
        let is_exact = left.clone().all(|it| it["reason"] == "lease");
        assert_eq!(output.status.code(), Some((!is_exact).into()), "{seed}");
        assert!(is_exact || is_busy, "{seed}");

        let (then, before, now) =
            (etcd.values("/", point), etcd.read("/", start), etcd.read("/", 0));
        let revision = report["revision"].as_i64().unwrap();
        let returned = etcd.values(&prefix, revision);
        for key in then.keys().chain(returned.keys()).filter(|key| key.starts_with(&prefix)) {
            assert!(then.get(key) == returned.get(key) || named.contains(&**key), "{seed}: {key}");
        }
        let is_foreign = |key: &&String| !key.starts_with(&prefix) || key.contains("leader");
        for key in before.keys().chain(now.keys()).filter(is_foreign) {
            let is_concurrent = now.get(key).is_some_and(|it| it.0 == "concurrent");
            assert!(before.get(key) == now.get(key) || is_concurrent, "{seed}: {key}");
        }
    }
}

#[test]
fn get_prints_a_range_as_etcdctl_does() {
    for version in Version::OLDEST_AND_LATEST {
        let scene = Scene::of(Cluster::start(version, Members(1)));
        let (etcd, cluster) = (&scene.etcd, &scene.cluster);
        etcd.put(numbered("/a/", 0..300), "two\nlines", 0);
        etcd.put(["/a/empty".into()], "", 0);
        etcd.put(["/a/leased".into(), "/b".into()], "\u{e4}\0", etcd.grant(600));
        etcd.delete(numbered("/a/", 7..20));
        let archive = scene.place.archive().display().to_string();
        done(["save", &archive, "--endpoints", &endpoints(cluster)]);
        let live = format!("--endpoints={}", endpoints(cluster));
        for source in [&[&*scene.snapshot("s.db")][..], &[&archive], &["live", &live]] {
            for prefix in ["/a/", "/a/1", "", "/none"] {
                let get =
                    |more: &[&str]| done([&["get"], source, &[prefix, "--prefix"], more].concat());
                let mut wanted = cluster.etcdctl_json(["get", "--prefix", prefix]);
                wanted["header"].as_object_mut().unwrap().retain(|name, _| name == "revision");
                assert_eq!(serde_json::from_str::<Value>(&get(&["-w=json"])).unwrap(), wanted);
                assert_eq!(get(&[]), cluster.etcdctl(["get", "--prefix", prefix]));
            }
        }
    }
}

#[test]
fn a_range_shows_no_secret_unless_asked() {
    let scene = Scene::new();
    let secret =
        r#"{"apiVersion":"v1","kind":"Secret","metadata":{"name":"s"},"data":{"p":"aHVzaA=="}}"#;
    put(&scene.cluster, "/registry/secrets/shop/s", secret);
    put(&scene.cluster, "/z", "plain");
    let snapshot = scene.snapshot("s.db");
    let get = |more: &[&str]| rekindle([&["get", &snapshot, "/", "--prefix"], more].concat());
    assert!(
        !done(get(&[])).contains("aHVzaA") && done(get(&["--show-secrets"])).contains("aHVzaA")
    );
    for format in ["-w=simple", "-w=fields", "-o=raw"] {
        let printed = exits(4, get(&[format]));
        assert!(printed.stdout.contains("plain") && !printed.all().contains("aHVzaA"));
    }
    let count =
        |text: &str| serde_json::from_str::<Value>(text).unwrap()["kvs"].as_array().unwrap().len();
    assert_eq!(count(&exits(4, get(&["-w=json"])).stdout), 1);
    assert_eq!(count(&done(get(&["-w=json", "--show-secrets"]))), 2);
}
