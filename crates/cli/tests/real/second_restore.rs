//! Tests repeated restores. The revision must keep increasing, and the right cluster of an archive
//! must be selected.

use crate::harness::{exits, rekindle};
use crate::restore::command::{BUMP, KEEP_REVISION};
use rekindle_bolt::{BulkWriter, Layout};
use rekindle_datadir::SnapshotDigest;
use rekindle_etcd::{KeyValue, RecordKey, Revision, schema};
use serde_json::Value;
use std::fs;
use std::path::PathBuf;
use std::time::{Duration, SystemTime};
use tempfile::TempDir;

/// The revision of the backup.
const SAVED: i64 = 42;
/// The revision that the cluster reached after its first restore.
const SEEN: i64 = 1_000_009_000;

/// Builds a Kubernetes database at `revision`, with some applied raft entries. Authentication is
/// enabled if `users` is not empty.
fn a_database(revision: i64, users: &[&str]) -> Vec<u8> {
    a_database_under("/registry", b"v", revision, users)
}

fn a_database_under(prefix: &str, value: &[u8], revision: i64, users: &[&str]) -> Vec<u8> {
    a_database_with(prefix, value, &[revision - 1, revision], users)
}

/// A database with one key for each of at most four `revisions`.
fn a_database_with(prefix: &str, value: &[u8], revisions: &[i64], users: &[&str]) -> Vec<u8> {
    let layout = Layout::new(4096, 4096).unwrap();
    let mut writer = BulkWriter::new(Vec::new(), layout).unwrap();
    let buckets = [
        schema::AUTH,
        schema::AUTH_ROLES,
        schema::AUTH_USERS,
        schema::CLUSTER,
        schema::KEY,
        schema::LEASE,
        schema::MEMBERS,
        schema::MEMBERS_REMOVED,
        schema::META,
    ];
    for name in buckets {
        let mut bucket = writer.bucket(name).unwrap();
        if name == schema::KEY {
            let keys = ["o", "p", "q", "r"].map(|name| format!("{prefix}/pods/default/{name}"));
            for (key, &revision) in keys.iter().map(String::as_bytes).zip(revisions) {
                let record = RecordKey::first_of(Revision::new(revision).unwrap());
                let kv = KeyValue {
                    key,
                    create_revision: revision,
                    mod_revision: revision,
                    version: 1,
                    value,
                    lease: 0,
                };
                bucket.put(&record.to_bytes(), &kv.to_bytes()).unwrap();
            }
        }
        if name == schema::AUTH {
            let is_on = [u8::from(!users.is_empty())];
            bucket.put(schema::auth::ENABLED, &is_on).unwrap();
        }
        if name == schema::AUTH_USERS {
            users.iter().for_each(|user| bucket.put(user.as_bytes(), b"secret").unwrap());
        }
        if name == schema::META {
            bucket.put(schema::meta::CONSISTENT_INDEX, &500_u64.to_be_bytes()).unwrap();
            bucket.put(schema::meta::TERM, &3_u64.to_be_bytes()).unwrap();
        }
        writer = bucket.finish().unwrap();
    }
    let finished = writer.finish().unwrap();
    let mut bytes = finished.out;
    bytes[..finished.metas.len()].copy_from_slice(&finished.metas);
    bytes
}

fn a_snapshot(revision: i64, users: &[&str]) -> Vec<u8> {
    with_digest(a_database(revision, users))
}

fn with_digest(mut bytes: Vec<u8>) -> Vec<u8> {
    let mut digest = SnapshotDigest::new();
    digest.update(&bytes);
    bytes.extend(digest.of_all().0);
    bytes
}

/// The time `hours` hours ago.
fn before(hours: u64) -> SystemTime {
    SystemTime::now() - Duration::from_secs(hours * 3600)
}

/// A host with a backup.
struct Host(TempDir);

impl Host {
    fn new() -> Self {
        let host = Self(tempfile::tempdir().unwrap());
        fs::write(host.path("saved.db"), a_snapshot(SAVED, &[])).unwrap();
        host
    }

    fn path(&self, name: &str) -> PathBuf {
        self.0.path().join(name)
    }

    /// Runs `rekindle`, asserts exit code `code`, and returns its standard output and error.
    #[track_caller]
    fn run(&self, code: i32, args: &[&str]) -> String {
        exits(code, rekindle(args).current_dir(self.0.path())).all()
    }

    #[track_caller]
    fn restore(&self, code: i32, source: &str, more: &[&str]) -> String {
        let flags =
            ["restore", source, "--data-dir=data", "--name=a", "--yes", "--allow-live-peers"];
        self.run(code, &[&flags, more].concat())
    }

    /// Imports snapshots into the host's archive. Each is (age in hours, cluster ID, revision,
    /// users).
    #[track_caller]
    fn archive(&self, snapshots: &[(u64, u64, i64, &[&str])]) {
        if !self.path("archive").exists() {
            self.run(0, &["archive", "init", "archive", "--unencrypted"]);
        }
        for (hours, cluster, revision, users) in snapshots {
            self.import(*hours, *cluster, &a_snapshot(*revision, users));
        }
    }

    #[track_caller]
    fn import(&self, hours: u64, cluster: u64, snapshot: &[u8]) {
        let name = format!("{hours}.db");
        fs::write(self.path(&name), snapshot).unwrap();
        let file = fs::File::options().append(true).open(self.path(&name)).unwrap();
        file.set_modified(before(hours)).unwrap();
        let cluster = format!("--cluster-id={cluster}");
        self.run(0, &["archive", "import", &name, "archive", &cluster, "--spool=spool"]);
    }

    /// Simulates that the restored cluster ran and reached [`SEEN`].
    fn go_on(&self) {
        fs::write(self.path("data/member/snap/db"), a_database(SEEN, &[])).unwrap();
    }
}

#[track_caller]
fn check_raised(plan: &str, by: &str) {
    assert!(plan.contains(&format!("{SAVED}, will be bumped by {by} to ")), "{plan}");
}

fn cluster_of(plan: &str) -> String {
    let line = plan.lines().find(|line| line.contains("is the new cluster ID")).unwrap();
    line.split_whitespace().nth(1).unwrap().to_owned()
}

/// Members with the same ID and different revisions would form one inconsistent cluster.
#[test]
fn an_automatic_bump_enters_the_cluster_id_with_any_token() {
    for token in [&[][..], &["--initial-cluster-token=mine"]] {
        let host = Host::new();
        let id = |more: &[&str]| cluster_of(&host.restore(0, "saved.db", &[token, more].concat()));
        let [declined, first] = [id(&[KEEP_REVISION]), id(&[])];
        assert_eq!(id(&[]), first);
        host.go_on();
        let second = id(&[]);
        assert!(declined != first && first != second && second != declined, "{token:?}");
    }
}

#[test]
fn second_restore_bumps_above_served_revisions() {
    let host = Host::new();
    check_raised(&host.restore(0, "saved.db", &[]), "1,000,000,000");
    // No client has seen the restored data yet, so a repeated restore uses the same bump.
    check_raised(&host.restore(0, "saved.db", &["--dry-run"]), "1,000,000,000");
    host.go_on();
    let asked = ["--bump-revision=1000000000", "--mark-compacted", "--dry-run"];
    let told = host.restore(0, "saved.db", &asked);
    assert!(told.contains(&format!("had already reached revision {SEEN}")), "{told}");
    check_raised(&host.restore(0, "saved.db", &[]), "2,000,000,000");
    // Restore again before starting etcd. The highest revision is now in a directory that was moved
    // aside.
    check_raised(&host.restore(0, "saved.db", &["--dry-run"]), "2,000,000,000");
}

/// Otherwise, each host would compute a different bump from its own disk.
#[test]
fn separately_restored_hosts_are_given_the_bump_amount() {
    let host = Host::new();
    let members = "--initial-cluster=a=http://127.0.0.1:1,b=http://127.0.0.1:2";
    host.restore(0, "saved.db", &[members]);
    host.go_on();
    let told = host.restore(4, "saved.db", &[members]);
    let flags = ["--bump-revision", "2000000000", "--mark-compacted"];
    assert!(told.contains(&flags.join(" ")), "{told}");
    check_raised(&host.restore(0, "saved.db", &[&[members], &flags[..]].concat()), "2,000,000,000");
}

#[test]
fn archive_supplies_highest_revision_if_disk_is_lost() {
    let host = Host::new();
    // The restored cluster has a new cluster ID.
    host.archive(&[(1, 1, SAVED, &[]), (0, 2, SEEN, &[])]);
    let told = host.restore(0, "archive@0000000000000001:latest", &[]);
    check_raised(&told, "2,000,000,000");
    // Without a cluster ID, the successor is selected.
    for point in ["0000000000000002:latest", "latest"] {
        let told = host.restore(0, &format!("archive@{point}"), &["--dry-run"]);
        assert!(told.contains("bumped by 1,000,000,000 to 2000009000"), "{point}: {told}");
    }
    let told = host.restore(0, "archive@10m", &["--dry-run"]);
    assert!(
        told.contains(&format!("{SAVED}, will be bumped by")),
        "the first one was there then: {told}"
    );
}

/// Each restore adds a cluster ID, so the note must not grow with their number.
#[test]
fn the_note_on_the_chosen_cluster_names_only_the_latest_other_one() {
    let host = Host::new();
    host.archive(&[(9, 1, 40, &[]), (6, 2, 50, &[]), (3, 3, 60, &[]), (0, 4, 70, &[])]);
    let told = host.restore(0, "archive@latest", &["--dry-run"]);
    let note = told.lines().find(|line| line.contains("using cluster 4")).expect(&told);
    assert!(note.contains("revision 60") && note.matches("revision").count() == 1, "{note}");
}

/// Users are also compared with those of successor clusters, so a user who was removed after a
/// restore is not silently reinstated.
#[test]
fn user_removed_after_restore_is_not_restored() {
    let host = Host::new();
    let both: &[&str] = &["mallory", "root"];
    host.archive(&[(9, 1, 40, both), (8, 1, 50, both), (3, 2, 60, both), (2, 2, 70, &["root"])]);
    let told = host.restore(4, "archive@8h30m", &[]);
    assert!(told.contains("user mallory"), "{told}");
    assert!(told.contains("from the newer cluster 2)"), "{told}");
    let has_user = |name: &str| {
        let database = fs::read(host.path("data/member/snap/db")).unwrap();
        database.windows(name.len()).any(|bytes| bytes == name.as_bytes())
    };
    host.restore(0, "archive@8h30m", &["--accept-auth-from=point"]);
    assert!(has_user("mallory"));
    host.restore(0, "archive@8h30m", &["--accept-auth-from=latest"]);
    assert!(has_user("root") && !has_user("mallory"));
}

/// An etcd that is started on an empty directory also counts as a new cluster.
#[test]
fn successor_without_auth_does_not_disable_auth() {
    let host = Host::new();
    let both: &[&str] = &["mallory", "root"];
    host.archive(&[(9, 1, 40, both), (8, 1, 50, &["root"]), (3, 2, 60, &[])]);
    let told = host.restore(4, "archive@8h30m", &[]);
    assert!(told.contains("user mallory"), "{told}");
    let told = host.restore(0, "archive@8h30m", &["--accept-auth-from=latest"]);
    assert!(told.contains("authentication is enabled"), "{told}");
}

/// An abandoned restore must not make the archive's default cluster ambiguous forever.
#[test]
fn selects_original_cluster_after_rollback() {
    let host = Host::new();
    host.archive(&[(240, 1, 40, &[]), (120, 2, SEEN, &[])]);
    // The original cluster continues its history.
    host.import(24, 1, &with_digest(a_database_with("/registry", b"v", &[39, 40, 41, 42], &[])));
    for point in ["", "@10m", "@200h"] {
        let told = host.restore(0, &format!("archive{point}"), &["--dry-run"]);
        assert!(told.contains("of cluster 1"), "{point}: {told}");
    }
}

/// A time of day is also CLUSTER:REVISION, but only if the archive has that cluster.
#[test]
fn time_without_date_is_today_unless_it_names_a_cluster() {
    let host = Host::new();
    host.archive(&[(72, 1, 40, &[]), (48, 1, 50, &[])]);
    let told = host.restore(0, "archive@00:00", &["--dry-run"]);
    assert!(told.contains("at revision 50"), "{told}");
    let told = host.restore(0, "archive@2.5d", &["--dry-run", "--quota-backend-bytes=1.5Gi"]);
    assert!(told.contains("at revision 40"), "{told}");
    let told = host.restore(4, "archive@01:40", &["--dry-run"]);
    assert!(told.contains("revision 40 exists more than once"), "{told}");
}

/// If the backups from the requested time were pruned, the predecessor cluster must not be restored
/// instead.
#[test]
fn pruned_time_does_not_select_another_cluster() {
    let host = Host::new();
    host.archive(&[(120, 1, 50, &[]), (24, 2, 70, &[])]);
    let began = jiff::Timestamp::try_from(before(48)).unwrap();
    for timeline in fs::read_dir(host.path("archive/timelines")).unwrap() {
        let path = timeline.unwrap().path().join("timeline.json");
        let mut file: Value = serde_json::from_slice(&fs::read(&path).unwrap()).unwrap();
        if file["cluster"].as_str().unwrap().ends_with('2') {
            file["began"] = began.to_string().into();
            fs::write(&path, file.to_string()).unwrap();
        }
    }
    let told = host.restore(6, "archive@47h", &["--dry-run"]);
    assert!(told.contains("using cluster 2") && told.contains("from before"), "{told}");
}

/// A time before a successor's first base backup may already belong to the successor, so the user
/// is warned.
#[test]
fn time_between_clusters_notes_possible_successor_data() {
    let host = Host::new();
    host.archive(&[(120, 1, 50, &[]), (48, 2, 60, &[])]);
    let told = host.restore(0, "archive@49h", &["--dry-run"]);
    for part in ["of cluster 2, at revision 60 (", "use ARCHIVE@2:REVISION"] {
        assert!(told.contains(part), "{told}");
    }
    let told = host.restore(0, "archive@2:59", &["--dry-run"]);
    assert!(told.contains("rolled back to revision 59"), "{told}");
}

/// The plan must mention later clusters, not only later revisions of the same cluster.
#[test]
fn plan_reports_omitted_successor_cluster() {
    let host = Host::new();
    host.archive(&[(120, 1, 50, &[]), (24, 2, 70, &[])]);
    let later = "the backups of a newer cluster, 2 (";
    for point in ["1:49", "1:latest", "30h"] {
        let told = host.restore(0, &format!("archive@{point}"), &["--dry-run"]);
        assert!(told.contains("not restored") && told.contains(later), "{point}: {told}");
    }
    let told = host.restore(0, "archive", &["--dry-run"]);
    assert!(!told.contains("not restored"), "{told}");
}

/// The time of such a revision is unknown, so the plan shows neither an estimate nor a duration.
#[test]
fn revision_before_first_base_has_no_time() {
    let host = Host::new();
    host.archive(&[(1, 1, 40, &[])]);
    let told = host.restore(0, "archive@39", &["--dry-run"]);
    assert!(told.contains("rolled back to revision 39 (some time before "), "{told}");
    assert!(told.contains("1 later revision; the newest revision"), "{told}");
    // Scripts may match this text of version 0.2.
    let status = host.run(0, &["status", "archive@39", "-w=json"]);
    assert!(status.contains(" of some time before "), "{status}");
}

/// Hosts that are restored one after another must compute the same cluster ID, even if the first
/// ones have already backed up to the archive.
#[test]
fn a_later_cluster_with_the_same_users_does_not_change_the_id() {
    let host = Host::new();
    host.archive(&[(5, 1, 50, &["root"])]);
    let first = cluster_of(&host.restore(0, "archive", &["--dry-run"]));
    host.archive(&[(4, 2, 60, &["root"])]);
    let second = cluster_of(&host.restore(0, "archive@1:latest", &["--dry-run"]));
    assert_eq!(first, second);
}

#[test]
fn any_data_is_bumped_unless_that_is_declined() {
    for (flags, want) in [(&[][..], SAVED + BUMP), (&[KEEP_REVISION], SAVED)] {
        let host = Host::new();
        let snapshot = with_digest(a_database_under("/app", b"other", SAVED, &[]));
        fs::write(host.path("saved.db"), snapshot).unwrap();
        host.archive(&[]);
        host.run(
            0,
            &["archive", "import", "saved.db", "archive", "--cluster-id=1", "--spool=spool"],
        );
        for source in ["saved.db", "archive"] {
            host.restore(0, source, flags);
            let status = host.run(0, &["status", "data", "-w=json"]);
            let status: Value = serde_json::from_str(&status).unwrap();
            assert_eq!(status["revision"], want, "{source}");
            fs::remove_dir_all(host.path("data")).unwrap();
        }
    }
}

#[test]
fn a_relative_time_is_refused_for_one_member_of_several() {
    let host = Host::new();
    host.archive(&[(2, 1, 40, &[]), (0, 1, 50, &[])]);
    let members = "--initial-cluster=a=http://127.0.0.1:1,b=http://127.0.0.1:2";
    for (source, flags) in
        [("archive@1h", &[][..]), ("archive@1:1h", &[]), ("archive", &["--to-time=1h"])]
    {
        let told = host.restore(4, source, &[&[members], flags].concat());
        assert!(!host.path("data").exists());
        let advice = told.split_whitespace().skip_while(|word| *word != "--to-revision");
        let advice: Vec<_> = advice.collect();
        assert_eq!(advice[1], "40");
        host.restore(0, "archive", &[&[members, "--dry-run"], &advice[..]].concat());
    }
    // A single command for all members resolves the relative time only once.
    host.run(0, &["restore", "archive@1h", "--members=all", members, "--allow-live-peers"]);
}

#[test]
fn a_manifest_that_does_not_determine_the_member_needs_flags() {
    let host = Host::new();
    let flags = ["--name=a", "--data-dir=data", "--initial-advertise-peer-urls=http://127.0.0.1:1"];
    let restore =
        ["restore", "saved.db", "--from-manifest=etcd.yaml", "--allow-live-peers", "--yes"];
    for container in [
        "command: [etcd, --config-file=/etcd.yml]",
        "command: [sh, -c, 'exec etcd --name=a'], env: [{name: ETCD_DATA_DIR, value: /proc/none}]",
        "command: [etcd, --name=a, '--initial-advertise-peer-urls=http://$(POD_IP):2380']",
        "command: [etcd]",
    ] {
        let yaml = format!("kind: Pod\nspec: {{containers: [{{name: etcd, {container}}}]}}");
        fs::write(host.path("etcd.yaml"), yaml).unwrap();
        host.run(4, &restore);
        assert_eq!(fs::read_dir(host.path("")).unwrap().count(), 2, "{container}");
        host.run(0, &[&restore[..], &flags, &["--dry-run"]].concat());
    }
}

#[test]
fn a_wal_directory_or_quota_that_a_manifest_hides_needs_its_flag() {
    let host = Host::new();
    let restore = [
        "restore",
        "saved.db",
        "--from-manifest=etcd.yaml",
        "--allow-live-peers",
        "--dry-run",
        "--name=a",
        "--data-dir=data",
        "--initial-advertise-peer-urls=http://127.0.0.1:1",
    ];
    for (container, flag) in [
        ("command: [sh, -c, 'exec etcd --wal-dir=$W']", "--wal-dir=wal"),
        (
            "command: [sh, -c, 'exec etcd --quota-backend-bytes=$Q']",
            "--quota-backend-bytes=9000000",
        ),
        (
            "command: [etcd, --name=a, --data-dir=/d], volumeMounts: [{name: w, mountPath: /d/member/wal}]",
            "--wal-dir=wal",
        ),
    ] {
        let yaml = format!("kind: Pod\nspec: {{containers: [{{name: etcd, {container}}}]}}");
        fs::write(host.path("etcd.yaml"), yaml).unwrap();
        host.run(4, &restore);
        host.run(0, &[&restore[..], &[flag]].concat());
    }
}

#[test]
fn the_quota_of_the_configured_manifest_applies() {
    let host = Host::new();
    let pod = "kind: Pod\nspec: {containers: [{command: [etcd, --quota-backend-bytes=10]}]}";
    fs::write(host.path("etcd.yaml"), pod).unwrap();
    let manifest = host.path("etcd.yaml").display().to_string();
    let config =
        format!("clusters: [{{name: a, manifest: {manifest}, archives: [{{place: /a}}]}}]");
    fs::write(host.path("config.yaml"), config).unwrap();
    let restore =
        ["restore", "saved.db", "--config=config.yaml", "--allow-live-peers", "--dry-run"];
    host.run(4, &restore);
    host.run(0, &[&restore[..], &["--quota-backend-bytes=9000000"]].concat());
}
