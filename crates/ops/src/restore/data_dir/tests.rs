//! Tests of whole restores, in process.

use super::*;
use crate::fixtures::{corrupt_snapshot, snapshot};
use crate::runtime::options::SpoolOptions;
use crate::runtime::recording::{Answer, RecordingUi, UiEvent};
use rekindle_etcd::{HashKv, HashRequest};
use rekindle_protocol::exit::Code;
use rekindle_testkit::content::files;
use std::fs;
use std::path::PathBuf;
use tempfile::TempDir;

/// A host with a backup, and a data directory that was restored from an older one.
struct Host(TempDir);

impl Host {
    fn new() -> Self {
        let host = Self(tempfile::tempdir().unwrap());
        fs::write(host.path("backup.db"), snapshot(5)).unwrap();
        let (ui, context) = RecordingUi::with_context(Answer::No);
        restore(&context, &host.options()).unwrap();
        assert_eq!(ui.questions(), 0, "a new data directory needs no confirmation");
        fs::write(host.path("backup.db"), snapshot(42)).unwrap();
        host
    }

    fn path(&self, name: &str) -> PathBuf {
        self.0.path().join(name)
    }

    fn options(&self) -> RestoreOptions {
        RestoreOptions {
            source: Some(self.path("backup.db")),
            spool: SpoolOptions::at(self.path("spool")),
            target: TargetOptions { data_dir: Some(self.path("data")), ..TargetOptions::default() },
            // The tests identify data by its HashKV.
            revisions: RevisionOptions { bump_revision: Some(0), ..RevisionOptions::default() },
            checks: SafetyCheckOptions {
                // Skips the probe of the default peer URL.
                allow_live_peers: true,
                ..SafetyCheckOptions::default()
            },
            ..RestoreOptions::default()
        }
    }

    fn hash(&self, name: &str) -> HashKv {
        Source::open(&self.path(name), None).unwrap().hash_kv(&HashRequest::default()).unwrap()
    }

    /// The path, size and modification time of every file.
    fn files(&self) -> Vec<(PathBuf, u64, std::time::SystemTime)> {
        let describe = |path: PathBuf| {
            let metadata = path.metadata().unwrap();
            (path, metadata.len(), metadata.modified().unwrap())
        };
        files(self.0.path()).into_iter().map(describe).collect()
    }
}

#[test]
fn a_dry_run_prints_the_plan_and_changes_nothing() {
    let host = Host::new();
    let before = host.files();
    let (ui, context) = RecordingUi::with_context(Answer::Yes);
    restore(&context, &RestoreOptions { dry_run: true, ..host.options() }).unwrap();
    let events = ui.events();
    assert!(matches!(&events[..], [UiEvent::Printed(_)]), "{events:?}");
    assert_eq!(host.files(), before);
}

#[test]
fn a_declined_restore_changes_nothing() {
    let host = Host::new();
    let before = host.files();
    let (ui, context) = RecordingUi::with_context(Answer::No);
    assert_eq!(restore(&context, &host.options()), Err(Failure::not_confirmed()));
    let events = ui.events();
    assert!(matches!(&events[..], [UiEvent::Printed(_), UiEvent::Question(_)]), "{events:?}");
    assert_eq!(host.files(), before);
}

#[test]
fn a_confirmed_restore_has_the_hash_of_its_source_and_can_be_rolled_back() {
    let host = Host::new();
    let old_hash = host.hash("data");
    let (ui, context) = RecordingUi::with_context(Answer::Yes);
    restore(&context, &host.options()).unwrap();
    assert_eq!(ui.questions(), 1);
    assert_eq!(host.hash("data"), host.hash("backup.db"));
    assert_ne!(host.hash("data"), old_hash);

    restore(&context, &RestoreOptions { source: None, rollback: true, ..host.options() }).unwrap();
    assert_eq!(ui.questions(), 2);
    assert_eq!(host.hash("data"), old_hash);
}

#[test]
fn a_corrupt_snapshot_does_not_replace_the_data() {
    let host = Host::new();
    let old_hash = host.hash("data");
    fs::write(host.path("backup.db"), corrupt_snapshot(42)).unwrap();
    let (_, context) = RecordingUi::with_context(Answer::Yes);
    assert_eq!(restore(&context, &host.options()).unwrap_err().code, Code::BadData);
    assert_eq!(host.hash("data"), old_hash);
}

/// A directory from the future stands for one from the same second: the clock has not passed it.
#[test]
fn restores_and_rollbacks_keep_their_order_whatever_the_clock_says() {
    let host = Host::new();
    let (_, context) = RecordingUi::with_context(Answer::Yes);
    fs::rename(host.path("data"), host.path("data.before-29991231T235959Z")).unwrap();
    let mut hashes = vec![host.hash("data.before-29991231T235959Z")];
    for keys in [6, 7, 8] {
        fs::write(host.path("backup.db"), snapshot(keys)).unwrap();
        restore(&context, &host.options()).unwrap();
        hashes.push(host.hash("data"));
    }
    assert!(host.path("data.before-30000101T000001Z").is_dir());
    let rollback = RestoreOptions { source: None, rollback: true, ..host.options() };
    for hash in hashes.iter().rev().skip(1) {
        restore(&context, &rollback).unwrap();
        assert_eq!(host.hash("data"), *hash);
    }
}
