//! Tests of drills that start no etcd.

use super::*;
use crate::fixtures::{corrupt_snapshot, snapshot};
use crate::runtime::options::SpoolOptions;
use crate::runtime::recording::{Answer, RecordingUi};

/// Drills a snapshot, and asserts that no restored data stays behind.
fn drill_snapshot(bytes: &[u8], within: Option<Duration>) -> Result<Outcome, Failure> {
    let directory = tempfile::tempdir().unwrap();
    let (path, spool) = (directory.path().join("backup.db"), directory.path().join("spool"));
    std::fs::write(&path, bytes).unwrap();
    let options = DrillOptions {
        source: Some(path.clone()),
        random: false,
        skip_hash_check: false,
        etcd: None,
        probes: Vec::new(),
        within,
        compact: false,
        quota_backend_bytes: None,
        start_timeout: Duration::ZERO,
        user: None,
        spool: SpoolOptions::at(spool.clone()),
        store: StorageOptions::default(),
        keys: ReadKeyOptions::default(),
    };
    let (ui, context) = RecordingUi::with_context(Answer::No);
    let settings = DrillSettings::new(&options, None, EtcdBinary::Missing);
    let outcome =
        restore_and_check(&context, &options, &settings, &context.calls().unwrap(), &path);
    assert_eq!(ui.questions(), 0);
    assert!(!spool.join("drill").exists());
    outcome
}

#[test]
fn an_intact_snapshot_passes() {
    let Outcome { report, status } = drill_snapshot(&snapshot(42), None).unwrap();
    assert_eq!(status, Ok(()));
    assert_eq!(report.json["verdict"], "OK");
    assert_eq!(report.json["revision"], 42);
    assert_eq!(report.json["booted"], false);
}

#[test]
fn a_corrupt_snapshot_fails() {
    assert_eq!(drill_snapshot(&corrupt_snapshot(42), None).unwrap_err().code, Code::BadData);
}

#[test]
fn a_slow_drill_fails_but_has_a_report() {
    let Outcome { report, status } = drill_snapshot(&snapshot(42), Some(Duration::ZERO)).unwrap();
    assert_eq!(status.unwrap_err().code, Code::Failed);
    assert_eq!(report.json["verdict"], "FAILED");
    let text = crate::runtime::report::Report::text(&report);
    assert!(text.lines().next().unwrap().contains("FAILED: the drill took"), "{text}");
}
