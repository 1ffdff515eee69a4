//! Tests of the steps of a save that need no cluster.

use super::*;
use crate::fixtures;
use crate::runtime::options::SpoolOptions;
use crate::runtime::recording::{Answer, RecordingUi, UiEvent};
use rekindle_etcd::digest::Sha256Digest;
use std::fs;

/// Verifies `bytes` as if a member had sent them, and publishes them as `etcd.db` in `directory`.
fn save_bytes(
    context: &Context,
    directory: &Path,
    bytes: &[u8],
    min_revision: i64,
) -> Result<Outcome, Failure> {
    let pattern = directory.join("etcd.db").display().to_string();
    let options = SaveOptions {
        target: Some(pattern.clone()),
        spool: SpoolOptions::at(directory.join("spool")),
        ..SaveOptions::default()
    };
    let target = SaveTarget::new(context, &options, pattern.clone(), &[], Timestamp::now())?;
    let previous = target.previous(context, &pattern, &options)?;
    let attempt = SaveAttempt {
        context,
        target: &target,
        recipients: &[],
        previous: previous.as_ref(),
        pattern: &pattern,
        store: &options.store,
        min_revision,
        calls: &context.calls()?,
        met_defragmentation: false.into(),
        sharing: None,
    };
    let mut snapshot = attempt.create_file()?;
    snapshot.write(&[bytes::Bytes::copy_from_slice(bytes)])?;
    snapshot.close()?;
    let saved = SavedSnapshot {
        digest: Sha256Digest(*bytes.last_chunk().unwrap()),
        checked: attempt.check(&snapshot)?,
        size: bytes.len() as u64,
        stream_duration: Duration::from_secs(1),
        endpoint: "member".to_owned(),
        role: "follower".to_owned(),
        version: "3.6.0".to_owned(),
    };
    attempt.publish(UnpublishedSnapshot { snapshot, upload: None, crc: 0 }, saved)
}

#[test]
fn a_stale_snapshot_does_not_replace_the_previous_one() {
    let directory = tempfile::tempdir().unwrap();
    let (_, context) = RecordingUi::with_context(Answer::No);
    let first = fixtures::snapshot(42);
    let outcome = save_bytes(&context, directory.path(), &first, 42).unwrap();
    assert_eq!(outcome.report.json["revision"], 42);
    let failure = save_bytes(&context, directory.path(), &fixtures::snapshot(43), 44).unwrap_err();
    assert_eq!(failure.code, Code::Transient);
    assert_eq!(fs::read(directory.path().join("etcd.db")).unwrap(), first);
}

#[test]
fn the_snapshot_from_before_a_rollback_is_kept() {
    let directory = tempfile::tempdir().unwrap();
    let (ui, context) = RecordingUi::with_context(Answer::No);
    let (before, after) = (fixtures::snapshot(42), fixtures::snapshot(5));
    save_bytes(&context, directory.path(), &before, 0).unwrap();
    let report = save_bytes(&context, directory.path(), &after, 0).unwrap().report;
    assert_eq!(fs::read(directory.path().join("etcd.db")).unwrap(), after);
    assert_eq!(fs::read(report.json["previousKept"].as_str().unwrap()).unwrap(), before);
    assert!(ui.events().iter().any(|event| matches!(event, UiEvent::Warning(_))));
}

#[test]
fn a_file_that_is_no_snapshot_is_not_overwritten() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("etcd.db");
    fs::write(&path, "notes").unwrap();
    let (_, context) = RecordingUi::with_context(Answer::Yes);
    let failure = save_bytes(&context, directory.path(), &fixtures::snapshot(42), 0).unwrap_err();
    assert_eq!(failure.code, Code::Refused);
    assert_eq!(fs::read_to_string(&path).unwrap(), "notes");
}
