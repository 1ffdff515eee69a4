//! A lifecycle rule has moved objects to Glacier. They are not lost, and the next backup does not need them.

use super::expiry::{ARCHIVE, Scene};
use crate::agent::harness::Guarding;
use crate::agent::protection::{alert, wait_until};
use crate::harness::{done, told};
use rekindle_archive::{Location, Store, StoreOptions};
use serde_json::Value;

fn is_data(key: &str) -> bool {
    [".pack", ".seg"].iter().any(|ending| key.ends_with(ending))
}

#[test]
fn the_next_backup_is_restorable_and_nothing_is_given_up() {
    let rules: [fn(&str) -> bool; 3] =
        [is_data, |key| is_data(key) || key.ends_with(".base"), |key| !key.contains("/copies/")];
    for (is_moved, save) in rules.into_iter().zip([&["save"][..], &["save", "--full"], &["save"]]) {
        let scene = Scene::start();
        scene.cluster.etcdctl(["put", "old", "value"]);
        scene.init("--yes");
        scene.cluster.etcdctl(["put", "later", "value"]);
        done(scene.configured(&["save"]));
        scene.server.proxy().move_to_glacier(is_moved);
        for words in
            [&["doctor"][..], &["check"], &["archive", "verify"], &["get", "@latest", "old"]]
        {
            let output = scene.configured(words).output().unwrap();
            assert!(!matches!(output.status.code(), Some(0 | 3)), "{words:?}: {}", told(&output));
        }

        scene.cluster.etcdctl(["put", "new", "value"]);
        done(scene.configured(save));
        for key in ["old", "new"] {
            assert_eq!(done(scene.configured(&["get", "@latest", key])), "value");
        }
        done(scene.configured(&["restore", "--data-dir=restored", "--allow-live-peers", "--yes"]));
        let report: Value =
            serde_json::from_str(&done(scene.configured(&["doctor", "-w=json"]))).unwrap();
        assert_eq!(report["assessment"]["readable"]["answer"], "passed");

        scene.configured(&["archive", "repair", "--accept-loss", "--yes"]).output().unwrap();
        scene.server.proxy().move_to_glacier(|_| false);
        done(scene.configured(&["archive", "verify"]));
        assert_eq!(done(scene.configured(&["get", &format!("{ARCHIVE}@2"), "old"])), "value");
    }
}

#[test]
fn the_agent_takes_a_full_backup_and_reports_no_loss() {
    let scene = Scene::start();
    scene.cluster.etcdctl(["put", "old", "value"]);
    scene.init("--yes");
    scene.configure("alerts: {maxLag: 20s}");
    let mut agent = Guarding::run(scene.configured(&["agent"]));
    let address = agent.address();
    done(scene.configured(&["agent", "backup-now", "--wait"]));
    wait_until(&address, |view| view["protection"]["protected"] == true);
    scene.server.proxy().move_to_glacier(is_data);
    agent.wait_for("moved to cold storage");
    agent.wait_for("taking a base backup now");
    agent.wait_for("saved base backup");
    let revision = scene.cluster.etcdctl_json(["put", "new", "value"])["header"]["revision"].take();
    let view = wait_until(&address, |view| {
        view["protection"]["protected"] == true && view["newest"]["revision"] == revision
    });
    assert_eq!(done(scene.configured(&["get", "@latest", "new"])), "value");
    done(scene.configured(&["doctor"]));
    assert_eq!(alert(&view, "BackupLost"), None);
    assert_eq!(done(scene.configured(&["get", "@latest", "old"])), "value");
}

/// The pack has moved after the listing, or to an archive tier of S3 Intelligent-Tiering.
#[test]
fn the_agent_notices_a_cold_pack_that_the_listing_does_not_show() {
    let scene = Scene::start();
    scene.cluster.etcdctl(["put", "old", "value"]);
    scene.init("--yes");
    scene.server.proxy().reject(|head| {
        (head.starts_with("GET ") && head.contains(".pack ")).then_some((403, "InvalidObjectState"))
    });
    Guarding::run(scene.configured(&["agent"])).wait_for("moved to cold storage");
}

#[test]
fn an_undeleted_base_backup_does_not_pass_for_newer_than_a_cold_one() {
    let scene = Scene::start();
    scene.cluster.etcdctl(["put", "key", "old"]);
    scene.init("--yes");
    scene.cluster.etcdctl(["put", "key", "new"]);
    done(scene.configured(&["save"]));
    let options = StoreOptions {
        endpoint_url: Some(scene.bucket.endpoint_url.clone()),
        variables: scene.bucket.variables.iter().cloned().collect(),
        ..StoreOptions::default()
    };
    let store = Store::open(&Location::parse(ARCHIVE).unwrap(), &options).unwrap();
    let mut bases = store.list("timelines").unwrap();
    bases.retain(|object| object.name.ends_with(".base"));
    bases.sort_by_key(|object| object.name.rsplit('/').next().map(str::to_owned));
    let [older, newer] = &bases[..] else { panic!("{bases:?}") };
    let bytes = store.read(&older.name, older.bytes).unwrap();
    store.remove(&older.name).unwrap();
    store.create(&older.name, bytes.to_vec()).unwrap();
    scene.server.proxy().move_to_glacier(|key| key.ends_with(&newer.name));
    let output = scene.configured(&["get", "@latest", "key"]).output().unwrap();
    assert!(!output.status.success(), "{}", told(&output));
}
