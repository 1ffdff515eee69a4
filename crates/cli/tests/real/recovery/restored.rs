//! Tests that restore points and `doctor` follow a restored cluster.

use crate::harness::{done, rekindle, told};
use crate::recovery::scene::Scene;
use crate::restore::command::KEEP_REVISION;
use serde_json::Value;

/// The revision and the number of keys of a source.
#[track_caller]
fn status(source: &str) -> (i64, i64) {
    let output = rekindle(["status", source, "-w=json"]).output().unwrap();
    assert!(output.status.success(), "{}", told(&output));
    let status: Value = serde_json::from_slice(&output.stdout).unwrap();
    (status["revision"].as_i64().unwrap(), status["totalKey"].as_i64().unwrap())
}

/// The findings of `doctor` about the archive's clusters.
#[track_caller]
fn findings(scene: &Scene) -> Vec<String> {
    let config = format!("--config={}", scene.path("m0.yaml"));
    let output = rekindle(["doctor", "-w=json", "--timeout=3s", &config]).output().unwrap();
    let report: Value = serde_json::from_slice(&output.stdout).unwrap();
    let names = report["findings"].as_array().unwrap().iter().filter_map(|it| it["name"].as_str());
    let relevant = ["ArchiveAway", "WentBack", "NewCluster", "AmbiguousLatest"];
    names.filter(|name| relevant.contains(name)).map(str::to_owned).collect()
}

#[test]
fn follows_two_recoveries_and_recommends_the_last_after_etcd_is_emptied() {
    let scene = Scene::new(1);
    let archive = scene.path("archive");
    let recover = |revision: i64| {
        // Without a bump, the clusters have different data at the same revisions.
        done(scene.recover(&[
            &format!("{archive}@{revision}"),
            "--allow-healthy-cluster",
            KEEP_REVISION,
        ]));
    };
    scene.fill(0, 20);
    scene.save();
    recover(13);
    assert_eq!(status(&archive), (13, 12));
    assert_eq!(findings(&scene), ["NewCluster"]);
    // Unlike the original cluster at these revisions, this one creates no keys.
    scene.fill(0, 3);
    scene.save();
    assert_eq!(status(&archive), (16, 12));
    assert_eq!(findings(&scene), [""; 0]);
    recover(15);
    scene.save();
    assert_eq!(status(&archive), (15, 12));
    assert_eq!(status(&format!("{archive}@20")), (20, 19));

    let host = scene.hosts.host(0);
    host.lose();
    host.begin_new();
    scene.hosts.wait_until_they_serve();
    scene.save();
    assert_eq!(findings(&scene), ["WentBack", "AmbiguousLatest"]);
    let output = rekindle(["status", &archive]).output().unwrap();
    let refusal = told(&output);
    assert_eq!(output.status.code(), Some(4), "{refusal}");
    let listed: Vec<_> = refusal.lines().filter(|line| line.contains(", last revision ")).collect();
    assert_eq!(listed.len(), 2, "the recoveries gave up the others: {refusal}");
    for (line, (revision, keys)) in listed.iter().zip([(15, 12), (1, 0)]) {
        // Like etcdutl, `status` reports revision 0 for a database without records.
        let (selected, counted) = status(line.split_whitespace().next().unwrap());
        assert_eq!((selected.max(1), counted), (revision, keys));
        assert!(line.contains(&format!("last revision {revision}, {keys} keys")), "{refusal}");
        assert_eq!(line.ends_with("(recommended)"), revision == 15, "{refusal}");
    }
}
