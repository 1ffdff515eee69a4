//! Restores that a released version left interrupted.

use crate::compatibility::golden::{RECORDED_IN, Release, Scratch, for_each_release};
use crate::compatibility::schema::elements;
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::MetadataExt;

/// The directory that a restore exchanges, and the path of the database inside it.
fn swapped(recorded: &Value) -> (&'static str, &'static str) {
    match recorded["swapped"].as_str() {
        Some("etcd/member") => ("member-dir/etcd/member", "snap/db"),
        _ => ("member-dir/etcd", "member/snap/db"),
    }
}

/// A journal identifies files by device and inode, which differ in a copy.
fn replace_identities(value: &mut Value, identities: &BTreeMap<u64, Value>) {
    if let Some(inode) = value["inode"].as_u64() {
        *value = identities[&inode].clone();
    } else if let Some(fields) = value.as_object_mut() {
        fields.values_mut().for_each(|field| replace_identities(field, identities));
    } else if let Some(items) = value.as_array_mut() {
        items.iter_mut().for_each(|item| replace_identities(item, identities));
    }
}

/// Recreates an interrupted restore. Each database holds only the word `old` or `new`: finishing a restore reads neither.
fn interrupted(release: Release, recorded: &Value) -> Scratch {
    let (scratch, mut identities) = (Scratch::new(release), BTreeMap::new());
    let recorded = recorded.to_string().replace(RECORDED_IN, scratch.root());
    let mut recorded: Value = serde_json::from_str(&recorded).unwrap();
    let (target, database) = swapped(&recorded);
    let target = scratch.path(target);
    let parent = target.parent().unwrap();
    fs::create_dir_all(parent).unwrap();
    for entry in elements(&recorded["entries"]) {
        let path = parent.join(entry["name"].as_str().unwrap());
        match entry["directory"].as_str() {
            Some(which) => {
                fs::create_dir_all(path.join(database).parent().unwrap()).unwrap();
                fs::write(path.join(database), which).unwrap();
            }
            None => fs::write(&path, entry["text"].as_str().unwrap()).unwrap(),
        }
        let created = fs::metadata(&path).unwrap();
        let identity = json!({ "device": created.dev(), "inode": created.ino() });
        identities.insert(entry["inode"].as_u64().unwrap(), identity);
    }
    replace_identities(&mut recorded["journal"], &identities);
    fs::write(target.with_extension("restore.json"), recorded["journal"].to_string()).unwrap();
    scratch
}

/// Finishes an interrupted restore, and returns the database in place and all databases that remain.
fn finish(release: Release, recorded: &Value, flag: &str) -> (String, Vec<String>) {
    let scratch = interrupted(release, recorded);
    let data_dir = scratch.path("member-dir/etcd");
    scratch.expect(0, &["restore", flag, "--yes", "--data-dir", data_dir.to_str().unwrap()]);
    let (target, database) = swapped(recorded);
    let target = scratch.path(target);
    assert!(!target.with_extension("restore.json").exists());
    let entries = fs::read_dir(target.parent().unwrap()).unwrap();
    let all =
        entries.filter_map(|entry| fs::read_to_string(entry.ok()?.path().join(database)).ok());
    (fs::read_to_string(target.join(database)).unwrap(), all.collect())
}

fn an_interrupted_restore_is_rolled_back(release: Release) {
    for recorded in release.list("restore-journals.json") {
        assert_eq!(finish(release, &recorded, "--rollback").0, "old");
    }
}

fn an_interrupted_exchange_is_resumed(release: Release) {
    let mut exchanges = release.list("restore-journals.json");
    exchanges.retain(|recorded| recorded["journal"]["state"] != "building");
    assert_eq!(exchanges.len(), release.exchanges);
    for recorded in exchanges {
        let (in_place, all) = finish(release, &recorded, "--resume");
        assert_eq!(in_place, "new");
        assert!(all.contains(&"old".to_owned()));
    }
}

// The journals of later releases have the format of 17d1e281.
for_each_release!(
    [commit_474910f: FIRST, commit_9f43257c: SECOND, commit_ba051965: THIRD, commit_17d1e281: FOURTH],
    an_interrupted_restore_is_rolled_back,
    an_interrupted_exchange_is_resumed
);
