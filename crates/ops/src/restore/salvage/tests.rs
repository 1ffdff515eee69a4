use super::*;
use crate::fixtures::{corrupt_snapshot, snapshot};
use crate::runtime::recording::test_context;
use crate::runtime::report::Report as _;
use rekindle_etcd::raft::SnapshotMark;
use rekindle_etcd::salvage::{
    AuthOutcome, BucketReport, Doubt, Origin, Revisions, UncertainKey, WalReport,
};
use rekindle_etcd::{RaftIndex, Revision, snap};
use serde_json::{Value, json};
use std::fs;
use std::os::unix::fs::{PermissionsExt, symlink};
use std::path::Path;

fn summary(report: Report) -> Summary {
    Summary {
        source: "db".into(),
        output: Some("out file.db".into()),
        fills: vec!["old.db".into()],
        checksum: Checksum::Absent,
        is_db_file: true,
        wal_corruption: None,
        is_data_dir: false,
        wal_dir: None,
        end_doubts: Vec::new(),
        report,
    }
}

fn lossy_report() -> Report {
    let revision = |number| Revision::new(number).unwrap();
    let range = |first, last| Revisions { first: revision(first), last: revision(last) };
    let mut keys = vec![b"/registry/deployments/shop/web".to_vec(), b"a\n\x1b\xff".to_vec()];
    keys.extend((0..12).map(|pod| format!("/registry/pods/shop/web-{pod}").into_bytes()));
    let doubt = Doubt::MaybeOutdated;
    let uncertain = |key| UncertainKey { key, revision: Some(revision(3)), doubt };
    Report {
        revision: revision(90),
        compact_revision: Some(revision(20)),
        keys: 40,
        filled: vec![(range(30, 39), Origin::Fill(0))],
        missing: vec![range(5, 9), range(50, 50)],
        uncertain_keys: keys.into_iter().map(uncertain).collect(),
        uncertain_counts: [(doubt, 14)].into(),
        auth: AuthOutcome::TurnedOff,
        wal: Some(WalReport {
            applied: 2,
            not_applied: 1,
            first_not_applied: Some((RaftIndex(7), "a conditional transaction")),
        }),
        ..Report::default()
    }
}

#[test]
fn text_names_the_loss_and_the_next_command() {
    let text = summary(lossy_report()).text();
    for part in [
        "40 keys at revision 90",
        "revisions 30 to 39 from old.db",
        "revision (20) are missing, and only the WAL can name them",
        "by kind: 12 Pod, 1 Deployment\n  Deployment shop/web\n  a\\x0a\\x1b\\xff\n",
        "and 4 more (see -w json)",
        "index 7, a conditional transaction",
        "WARNING: authentication was on, and is OFF",
        "cannot be verified against the original",
    ] {
        assert!(text.contains(part), "{part} in {text}");
    }
    assert!(text.starts_with("Salvaged 40 keys, but some data may be missing"), "{text}");
    assert_eq!(text.matches("verified").count(), 1);
    let command = "rekindle restore 'out file.db' --local-etcd\n";
    assert!(text.ends_with(command), "{text}");
    let refused = Summary { output: None, ..summary(lossy_report()) };
    assert!(!refused.text().contains("rekindle restore"));
}

#[test]
fn keys_that_the_output_lacks_are_called_missing() {
    let doubt = Doubt::ChangedInWal;
    let key = |key: &str, revision| UncertainKey { key: key.into(), revision, doubt };
    let report = Report {
        keys: 5,
        uncertain_keys: vec![key("lost", None), key("old", Revision::new(3))],
        uncertain_counts: [(doubt, 2)].into(),
        missing_keys: 1,
        ..Report::default()
    };
    let text = Summary { output: None, ..summary(report) }.text();
    assert!(
        text.starts_with("5 keys can be recovered") && text.contains("No file was written"),
        "{text}"
    );
    let section = |heading| text.split("\n\n").find(|part| part.starts_with(heading)).unwrap();
    assert!(section("Missing").ends_with("1 key\n  lost"), "{text}");
    assert!(section("May have been changed").ends_with("1 key\n  old"), "{text}");
}

#[test]
fn an_intact_source_needs_only_a_restore() {
    let text = summary(Report::default()).text();
    assert!(text.ends_with("rekindle restore db --skip-hash-check --local-etcd\n"), "{text}");
    assert!(text.contains("structure is intact") && text.contains("Values have no checksum"));
    assert!(!text.contains("--fill-from"), "{text}");
}

#[test]
fn only_notable_buckets_get_a_line() {
    let bucket = |name: &str, origin, is_loss| BucketReport { name: name.into(), origin, is_loss };
    let buckets = vec![
        bucket("cluster", Some(Origin::Tree), false),
        bucket("alarm", None, false),
        bucket("lease", Some(Origin::Tree), true),
        bucket("authUsers", Some(Origin::Fill(0)), false),
    ];
    let text = summary(Report { buckets, ..Report::default() }).text();
    let is_shown = ["cluster:", "alarm:", "lease:", "authUsers:"].map(|name| text.contains(name));
    assert_eq!(is_shown, [false, false, true, true], "{text}");
}

#[test]
fn json_lists_every_key() {
    let json: Value = serde_json::to_value(summary(lossy_report()).json()).unwrap();
    let filled = json!([{"first": 30, "last": 39, "origin": "fill-from", "source": "old.db"}]);
    assert_eq!(json["filled"], filled);
    assert_eq!(json["uncertainKeyCounts"], json!({"maybe-outdated": 14}));
    assert_eq!((&json["hasLoss"], &json["auth"]), (&json!(true), &json!("turned-off")));
    let keys = json["uncertainKeys"].as_array().unwrap();
    assert_eq!((keys.len(), &keys[0]["object"]["kind"]), (14, &json!("Deployment")));
    let binary = json!({"keyBase64": "YQob/w==", "modRevision": 3, "reason": "maybe-outdated"});
    assert_eq!(keys[1], binary);
}

fn options(source: &Path, output: &Path) -> SalvageOptions {
    SalvageOptions { source: source.into(), output: output.into(), ..SalvageOptions::default() }
}

#[test]
fn loss_is_written_only_if_accepted() {
    let directory = tempfile::tempdir().unwrap();
    let [source, output] = ["a.db.part", "a.db"].map(|name| directory.path().join(name));
    fs::write(&source, corrupt_snapshot(9)).unwrap();
    let mut options = options(&source, &output);
    options.keys.identities.push("unused-key".into());
    let refusal = salvage(&test_context(), &options).unwrap().1.unwrap_err();
    assert_eq!(refusal.code, Code::Refused);
    assert_eq!(fs::read_dir(directory.path()).unwrap().count(), 1);

    options.accept_loss = true;
    salvage(&test_context(), &options).unwrap().1.unwrap();
    assert_eq!(fs::read(&source).unwrap(), corrupt_snapshot(9));
    assert_eq!(output.metadata().unwrap().permissions().mode() & 0o777, 0o600);
    let written = crate::source::Source::open(&output, None).unwrap();
    written.verify_digest(&false.into()).unwrap();
    assert_eq!(written.backend().unwrap().facts().unwrap().revision().get(), 9);
    assert_eq!(salvage(&test_context(), &options).unwrap_err().code, Code::Refused);
}

#[test]
fn a_data_directory_without_a_usable_wal_has_an_uncertain_end() {
    let directory = tempfile::tempdir().unwrap();
    let path = |name: &str| directory.path().join(name);
    fs::create_dir_all(path("data/member/snap")).unwrap();
    let bytes = snapshot(9);
    fs::write(path("data/member/snap/db"), &bytes[..bytes.len() - 32]).unwrap();
    let check = |reason: &str| {
        let options = options(&path("data"), &path("out.db"));
        let (summary, status) = salvage(&test_context(), &options).unwrap();
        assert!(status.unwrap_err().remedy_text().contains("restore it without salvaging"));
        assert!(summary.report.is_end_uncertain && !path("out.db").exists());
        let text = summary.text();
        for part in [reason, "rekindle restore ", "rekindle doctor --data-dir"] {
            assert!(text.contains(part), "{part} in {text}");
        }
    };
    check("set --wal-dir");
    fs::create_dir(path("data/member/wal")).unwrap();
    check("set --wal-dir");
    fs::write(path("data/member/wal/0000000000000000-0000000000000000.wal"), [0; 512]).unwrap();
    check("empty or zeroed");
    let mark = SnapshotMark { index: RaftIndex(1_000_000), ..SnapshotMark::empty() };
    let file = path("data/member/snap").join(snap::file_name(&mark));
    fs::write(file, snap::encode(&mark, b"{}")).unwrap();
    check("older than the raft snapshot (index 1000000)");
}

#[test]
fn a_start_that_looks_compressed_is_no_obstacle() {
    let directory = tempfile::tempdir().unwrap();
    let [source, output] = ["db", "out.db"].map(|name| directory.path().join(name));
    let mut bytes = snapshot(9);
    bytes[..8192].fill(0x8b);
    bytes[0] = 0x1f;
    fs::write(&source, bytes).unwrap();
    let (summary, _) = salvage(&test_context(), &options(&source, &output)).unwrap();
    assert_eq!(summary.report.keys, 8);
}

#[test]
fn a_data_directory_is_protected_and_its_snap_db_is_named() {
    let directory = tempfile::tempdir().unwrap();
    let path = |name| directory.path().join(name);
    fs::create_dir_all(path("data/member/snap")).unwrap();
    fs::write(path("data/member/snap/0000000000000009.snap.db"), snapshot(9)).unwrap();
    symlink(path("data"), path("link")).unwrap();
    let fail =
        |output| salvage(&test_context(), &options(&path("data"), &path(output))).unwrap_err();
    let missing = fail("out.db");
    fs::write(path("data/member/snap/db"), "").unwrap();
    for (failure, code) in [(missing, Code::NotFound), (fail("out.db"), Code::BadData)] {
        assert_eq!(failure.code, code);
        assert!(failure.remedy_text().contains("0000000000000009.snap.db"));
    }
    assert_eq!(fail("link/out.db").code, Code::Refused);
}
