//! Restores that the released version left interrupted.

use crate::golden::{self, RECORDED_IN, Scratch};
use crate::schema::elements;
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::MetadataExt;

const DATABASE: &str = "member/snap/db";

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
fn interrupted(recorded: &Value) -> Scratch {
    let (scratch, mut identities) = (Scratch::new(), BTreeMap::new());
    let recorded = recorded.to_string().replace(RECORDED_IN, scratch.root());
    let mut recorded: Value = serde_json::from_str(&recorded).unwrap();
    let parent = scratch.path("member-dir");
    fs::create_dir(&parent).unwrap();
    for entry in elements(&recorded["entries"]) {
        let path = parent.join(entry["name"].as_str().unwrap());
        match entry["directory"].as_str() {
            Some(which) => {
                fs::create_dir_all(path.join("member/snap")).unwrap();
                fs::write(path.join(DATABASE), which).unwrap();
            }
            None => fs::write(&path, entry["text"].as_str().unwrap()).unwrap(),
        }
        let created = fs::metadata(&path).unwrap();
        let identity = json!({ "device": created.dev(), "inode": created.ino() });
        identities.insert(entry["inode"].as_u64().unwrap(), identity);
    }
    replace_identities(&mut recorded["journal"], &identities);
    fs::write(parent.join("etcd.restore.json"), recorded["journal"].to_string()).unwrap();
    scratch
}

/// Finishes an interrupted restore, and returns the database in place and all databases that remain.
fn finish(recorded: &Value, flag: &str) -> (String, Vec<String>) {
    let scratch = interrupted(recorded);
    let data_dir = scratch.path("member-dir/etcd");
    scratch.expect(0, &["restore", flag, "--yes", "--data-dir", data_dir.to_str().unwrap()]);
    assert!(!scratch.path("member-dir/etcd.restore.json").exists());
    let entries = fs::read_dir(scratch.path("member-dir")).unwrap();
    let all =
        entries.filter_map(|entry| fs::read_to_string(entry.ok()?.path().join(DATABASE)).ok());
    (fs::read_to_string(data_dir.join(DATABASE)).unwrap(), all.collect())
}

#[test]
fn an_interrupted_restore_is_rolled_back() {
    for recorded in golden::list("restore-journals.json") {
        assert_eq!(finish(&recorded, "--rollback").0, "old");
    }
}

#[test]
fn an_interrupted_exchange_is_resumed() {
    let mut exchanges = golden::list("restore-journals.json");
    exchanges.retain(|recorded| recorded["journal"]["state"] != "building");
    assert_eq!(exchanges.len(), 3);
    for recorded in exchanges {
        let (in_place, all) = finish(&recorded, "--resume");
        assert_eq!(in_place, "new");
        assert!(all.contains(&"old".to_owned()));
    }
}
