//! Cluster events during continuous backup. The change log either continues or reports what is
//! missing.

use crate::capture::harness::{Capturing, Place, archived_hash, hash, put, put_at};
use crate::harness::{DEADLINE, done, exits, rekindle};
use rekindle_client::{Client, Config, Put};
use rekindle_testkit::Version;
use rekindle_testkit::certs::{Ca, Leaf};
use rekindle_testkit::etcd::{Cluster, Hosts, Member, Members, etcdutl};
use std::fs;
use std::path::Path;

/// If the watched member stops receiving updates, its silence is the only symptom.
#[test]
fn fails_over_from_silent_member() {
    let cluster = Cluster::start(Version::LATEST, Members(3));
    let place = Place::new();
    let mut capturing = place.capture(&cluster, "host", &[]);
    capturing.wait_for("writing to archive");
    let before = put(&cluster, "a", "1");
    // Capture tries this member first.
    cluster.take_down(0, Member::freeze);
    put_at(&cluster, 1, "a", "2");
    place.wait_until_it_has(before + 1);
    cluster.member(0).thaw();
    cluster.wait_until_they_serve();
    let last = put(&cluster, "a", "3");
    capturing.prove();
    let printed = capturing.stop();
    assert!(!printed.iter().any(|line| line.contains("cannot be restored")), "{printed:#?}");
    assert_eq!(archived_hash(&place.at(last)), hash(&cluster, last));
}

/// No change is lost while the databases fill up, are compacted and defragmented, and accept writes
/// again.
#[test]
fn capture_continues_when_database_is_full() {
    let quota = "--quota-backend-bytes=16777216";
    let cluster = Cluster::with(Version::LATEST).members(Members(3)).flag(quota).start();
    let place = Place::new();
    let mut capturing = place.capture(&cluster, "host", &[]);
    capturing.wait_for("writing to archive");
    let value = "x".repeat(100_000);
    let takes_more = || {
        let output = cluster.etcdctl_command().args(["put", "large", &value]).output().unwrap();
        let told = String::from_utf8_lossy(&output.stderr).into_owned();
        assert!(output.status.success() || told.contains("database space exceeded"), "{told}");
        output.status.success()
    };
    while takes_more() {}
    let revision = |cluster: &Cluster| {
        cluster.etcdctl_json(["get", "large"])["header"]["revision"].as_i64().unwrap()
    };
    let full = revision(&cluster);
    let at_full = hash(&cluster, full);
    place.wait_until_it_has(full);
    cluster.etcdctl(["compact", "--physical", &full.to_string()]);
    cluster.etcdctl(["defrag"]);
    cluster.etcdctl(["alarm", "disarm"]);
    let last = put(&cluster, "small", "1");
    capturing.prove();
    let printed = capturing.stop();
    assert!(!printed.iter().any(|line| line.contains("cannot be restored")), "{printed:#?}");
    assert_eq!(archived_hash(&place.at(full)), at_full);
    let verdict = done(["archive", "verify", "--level=proven", place.archive().to_str().unwrap()]);
    assert!(verdict.contains("OK"), "{verdict}");
    place.wait_until_it_has(last);
}

/// The certificate files are replaced with ones from another CA, without notifying capture.
#[test]
fn certificates_are_renewed() {
    let (ca, renewed) = (Ca::new("etcd-ca"), Ca::new("another-ca"));
    let server = ca.issue("server", &Leaf::server());
    let client = ca.issue("client", &Leaf::client("capture"));
    let cluster =
        Cluster::with(Version::LATEST).members(Members(3)).mutual_tls(&ca, &server).start();
    let place = Place::new();
    let flag = |name: &str, path: &Path| format!("--{name}={}", path.display());
    let flags = [flag("cacert", &ca.path()), flag("cert", &client.cert), flag("key", &client.key)];
    let flags: Vec<_> = flags.iter().map(String::as_str).collect();
    let mut capturing = place.capture(&cluster, "host", &flags);
    capturing.wait_for("writing to archive");
    put(&cluster, "a", "1");
    cluster.members().iter().for_each(Member::kill);
    let copy = |from: &Path| fs::copy(from, ca.path().with_file_name(from.file_name().unwrap()));
    copy(&renewed.path()).unwrap();
    for (name, leaf) in [
        ("server", Leaf::server()),
        ("client", Leaf::client("capture")),
        ("harness", Leaf::client("harness")),
    ] {
        let files = renewed.issue(name, &leaf);
        copy(&files.cert).unwrap();
        copy(&files.key).unwrap();
    }
    cluster.member(2).start_unready();
    cluster.member(1).start();
    cluster.member(0).start();
    let last = put(&cluster, "a", "2");
    place.wait_until_it_has(last);
    capturing.prove();
    let printed = capturing.stop();
    assert_eq!(archived_hash(&place.at(last)), hash(&cluster, last), "{printed:#?}");
}

/// Revisions compacted while capture was down form a gap. The gap is reported and listed, and a
/// restore into it is refused. Later revisions are complete.
#[test]
fn compaction_during_downtime_leaves_gap() {
    let cluster = Cluster::start(Version::LATEST, Members(1));
    let place = Place::new();
    let mut capturing = place.capture(&cluster, "host", &[]);
    capturing.wait_for("writing to archive");
    let before = put(&cluster, "a", "before");
    let at_before = hash(&cluster, before);
    place.wait_until_it_has(before);
    capturing.stop();
    let gone = put(&cluster, "a", "gone");
    put(&cluster, "b", "gone");
    let kept = put(&cluster, "a", "kept");
    cluster.etcdctl(["compact", "--physical", &kept.to_string()]);
    let mut capturing = place.capture(&cluster, "host", &[]);
    let told = capturing.wait_for("cannot be restored from");
    let range = format!("revisions {gone} to {}", kept - 1);
    assert!(told.contains(&range), "{told}, and not {range}");
    let last = put(&cluster, "a", "last");
    place.wait_until_it_has(last);
    capturing.stop();
    assert_eq!(archived_hash(&place.at(before)), at_before);
    assert_eq!(archived_hash(&place.at(last)), hash(&cluster, last));
    let listed = place.listed();
    let holds = |revision: i64| {
        let mut ranges = listed["log"].as_array().unwrap().iter();
        ranges.any(|range| {
            let end = |name: &str| range[name].as_i64().unwrap();
            (end("first")..=end("last")).contains(&revision)
        })
    };
    assert_eq!([before, gone, last].map(holds), [true, false, true], "{listed}");
    let gap = &listed["gaps"][0];
    assert!(gap["first"] == gone && gap["last"] == kept - 1, "{listed}");
    let refused = rekindle(["hashkv", &place.at(gone)]).output().unwrap();
    assert_eq!(refused.status.code(), Some(6));
}

/// The restore plan lists the keys that the restore will remove and those that it will recreate.
#[test]
fn restore_plan_lists_unrestored_changes() {
    let cluster = Cluster::start(Version::LATEST, Members(1));
    let place = Place::new();
    let mut capturing = place.capture(&cluster, "host", &[]);
    capturing.wait_for("writing to archive");
    put(&cluster, "/registry/secrets/shop/password", "1");
    let then = put(&cluster, "/registry/configmaps/shop/colours", "1");
    cluster.etcdctl(["del", "/registry/secrets/shop/password"]);
    put(&cluster, "/registry/pods/shop/later", "1");
    let volume =
        r#"{"apiVersion":"v1","kind":"PersistentVolume","spec":{"csi":{"volumeHandle":"vol-1"}}}"#;
    put(&cluster, "/registry/persistentvolumes/disk", volume);
    let last = put(&cluster, "/registry/configmaps/shop/colours", "2");
    place.wait_until_it_has(last);
    capturing.stop();
    let data_dir = place.path().join("restored");
    let restore = |revision: i64| {
        done([
            "restore",
            "--dry-run",
            place.archive().to_str().unwrap(),
            &format!("--to-revision={revision}"),
            &format!("--data-dir={}", data_dir.display()),
        ])
    };
    let plan = restore(then);
    for want in [
        "not restored".to_owned(),
        format!("{} later revisions", last - then),
        format!("compared with revision {last}:"),
        "PersistentVolumes that will be missing in Kubernetes, although their storage may still exist: disk (vol-1)".to_owned(),
        "Kubernetes objects that will exist again: 1 secret".to_owned(),
        "Kubernetes objects that will revert to their older content: 1 configmap".to_owned(),
    ] {
        assert!(plan.contains(&want), "{want}: {plan}");
    }
    assert!(!restore(last).contains("not restored"));
}

/// Backups of a cluster that was restored during capture must carry the new cluster ID. Under the
/// old ID, a search for the new cluster's latest restore point finds none, and recovery falls back
/// to its initial state.
#[test]
fn cluster_restored_during_capture_is_saved_as_new_cluster() {
    let hosts = Hosts::start(Version::LATEST, Members(1), true);
    let (place, host) = (Place::new(), hosts.host(0));
    let mut capture =
        rekindle(["capture", "--flush-interval=1s", "--endpoints", &hosts.endpoints()]);
    capture.arg("--spool").arg(place.path().join("host")).arg("--archive").arg(place.archive());
    hosts.put("/a", "1");
    let mut capturing = Capturing::start(capture);
    capturing.wait_for("writing to archive");
    let id = || hosts.etcdctl_json(&["member", "list"])["header"]["cluster_id"].as_u64().unwrap();
    let before = id();
    host.lose();
    let initial = host.initial();
    host.begin_with(&[
        ("ETCD_INITIAL_CLUSTER", &initial),
        ("ETCD_INITIAL_CLUSTER_TOKEN", "another"),
    ]);
    hosts.wait_until_they_serve();
    hosts.put("/b", "1");
    capturing.wait_for("saved base backup");
    capturing.wait_for("writing to archive");
    capturing.stop();
    let listed = place.listed();
    let points = listed["restorePoints"].as_array().unwrap();
    let clusters: Vec<_> = points.iter().map(|it| it["cluster"].as_str().unwrap()).collect();
    assert_eq!(clusters, [format!("{before:x}"), format!("{:x}", id())]);
}

/// The archive is unreachable while the cluster is lost and recreated. The pending changes on the
/// host must survive the start of the next timeline, whether or not the cluster keeps its IDs.
#[test]
fn pending_changes_survive_loss_of_cluster() {
    for (token, is_killed) in [("etcd-cluster", false), ("another", false), ("another", true)] {
        let hosts = Hosts::start(Version::LATEST, Members(1), true);
        let (place, host) = (Place::new(), hosts.host(0));
        let capture = || {
            let endpoints = hosts.endpoints();
            let mut capture =
                rekindle(["capture", "--flush-interval=1s", "--endpoints", &endpoints]);
            capture.arg("--spool").arg(place.path().join("host")).arg("--archive");
            capture.arg(place.archive());
            Capturing::start(capture)
        };
        hosts.put("/a", "1");
        let mut capturing = capture();
        capturing.wait_for("writing to archive");
        let away = place.path().join("away");
        fs::rename(place.archive(), &away).unwrap();
        (2..=9).for_each(|number| hosts.put("/a", &number.to_string()));
        capturing.wait_for("cannot write to archive");
        let told = hosts.etcdctl_json(&["get", "/a"]);
        let last = told["header"]["revision"].as_i64().unwrap();
        host.lose();
        let initial = host.initial();
        host.begin_with(&[
            ("ETCD_INITIAL_CLUSTER", &initial),
            ("ETCD_INITIAL_CLUSTER_TOKEN", token),
        ]);
        hosts.wait_until_they_serve();
        hosts.put("/b", "1");
        capturing.wait_for("differs from what was recorded");
        let mut capturing = match is_killed {
            true => {
                capturing.kill();
                capture()
            }
            false => capturing,
        };
        fs::rename(&away, place.archive()).unwrap();
        place.wait_until_it_has(last);
        if !is_killed {
            let got = format!("up to revision {last}");
            capturing.wait_for_all(&["wrote the missing changes", &got, "saved base backup"]);
        }
        capturing.stop();
    }
}

/// After a restart, an archive that lags does not make the others wait for a new base backup.
#[test]
fn up_to_date_archive_continues_while_another_is_unreachable() {
    let hosts = Hosts::start(Version::LATEST, Members(1), true);
    let (place, host) = (Place::new(), hosts.host(0));
    let archives = [place.archive(), place.path().join("other")];
    done(["archive", "init", "--unencrypted", archives[1].to_str().unwrap()]);
    let capture = || {
        let endpoints = hosts.endpoints();
        let mut capture = rekindle(["capture", "--flush-interval=1s", "--endpoints", &endpoints]);
        capture.arg("--spool").arg(place.path().join("host"));
        archives.iter().for_each(|archive| _ = capture.arg("--archive").arg(archive));
        Capturing::start(capture)
    };
    hosts.put("/a", "1");
    let mut capturing = capture();
    archives.iter().for_each(|_| _ = capturing.wait_for("writing to archive"));
    fs::rename(&archives[1], place.path().join("away")).unwrap();
    (2..=9).for_each(|number| hosts.put("/a", &number.to_string()));
    capturing.wait_for("cannot write to archive");
    host.lose();
    host.begin_with(&[
        ("ETCD_INITIAL_CLUSTER", &host.initial()),
        ("ETCD_INITIAL_CLUSTER_TOKEN", "another"),
    ]);
    hosts.wait_until_they_serve();
    hosts.put("/b", "1");
    capturing.wait_for("differs from what was recorded");
    capturing.wait_for_all(&["saved base backup", "writing to archive"]);
    capturing.stop_with(5);
    let mut capturing = capture();
    capturing.wait_for("writing to archive");
    hosts.put("/b", "2");
    let printed = capturing.stop_with(5);
    let is_needless = |line: &&String| {
        line.contains("saved base backup") || line.contains("wrote the missing changes")
    };
    assert_eq!(printed.iter().find(is_needless), None, "{printed:#?}");
}

/// Failover never switches to an endpoint of another cluster.
#[test]
fn distinguishes_endpoints_of_two_clusters() {
    let (cluster, other) =
        (Cluster::start(Version::LATEST, Members(3)), Cluster::start(Version::LATEST, Members(1)));
    let place = Place::new();
    let capture = |endpoints: &str| {
        let mut capture = rekindle(["capture", "--flush-interval=1s", "--endpoints", endpoints]);
        capture.arg("--spool").arg(place.path().join("host")).arg("--archive").arg(place.archive());
        capture
    };
    let (own, strange) = (cluster.client_urls(), other.client_urls().join(","));
    let refused = capture(&format!("{strange},{}", own[0])).output().unwrap();
    let told = String::from_utf8(refused.stderr).unwrap();
    assert_eq!(refused.status.code(), Some(2), "{told}");
    assert!(told.contains("belong to different clusters"), "{told}");
    // The cluster with the majority of the endpoints is selected.
    let mut capturing = Capturing::start(capture(&format!("{strange},{}", own.join(","))));
    capturing.wait_for("ignoring endpoints");
    capturing.wait_for("writing to archive");
    let last = put(&cluster, "a", "1");
    capturing.stop();
    assert_eq!(archived_hash(&place.at(last)), hash(&cluster, last));
}

/// An endpoint of another cluster is not used during an outage, even if it was down when capture
/// started.
#[test]
fn another_cluster_does_not_take_over_from_one_that_is_down() {
    let [cluster, other] = [(); 2].map(|()| Cluster::start(Version::LATEST, Members(1)));
    let place = Place::new();
    let endpoints = [other.client_urls(), cluster.client_urls()].concat().join(",");
    other.member(0).kill();
    let mut capture = rekindle(["capture", "--flush-interval=1s", "--endpoints", &endpoints]);
    capture.arg("--spool").arg(place.path().join("host")).arg("--archive").arg(place.archive());
    let mut capturing = Capturing::start(capture);
    capturing.wait_for("writing to archive");
    place.wait_until_it_has(put(&cluster, "a", "1"));
    cluster.member(0).kill();
    other.member(0).start();
    let told = capturing.wait_for("ignoring endpoints");
    assert!(told.contains(&other.client_urls().join(",")), "{told}");
    cluster.member(0).start();
    let last = put(&cluster, "a", "2");
    place.wait_until_it_has(last);
    let printed = capturing.stop();
    assert!(
        !printed.iter().any(|line| line.contains("differs from what was recorded")),
        "{printed:#?}"
    );
    assert_eq!(archived_hash(&place.at(last)), hash(&cluster, last));
}

/// A backup that starts during an outage does not take the cluster at a wrong endpoint for its own.
/// A cluster that is rebuilt at the right endpoint needs no flag.
#[test]
fn a_start_beside_only_a_foreign_endpoint_backs_up_nothing() {
    let hosts = Hosts::start(Version::LATEST, Members(1), true);
    let (place, other) = (Place::new(), Cluster::start(Version::LATEST, Members(1)));
    let (archive, file) = (place.archive(), place.path().join("snapshot.db"));
    let endpoints = format!("--endpoints={},{}", other.client_urls()[0], hosts.endpoints());
    let command = |words: &[&str], target: &Path, spool: &str| {
        let mut command = rekindle(words);
        command.arg(target).arg(&endpoints).arg("--spool").arg(place.path().join(spool));
        command
    };
    let capture =
        |spool| command(&["capture", "--flush-interval=1s", "--archive"], &archive, spool);
    let clusters = || {
        let listed = place.listed();
        let points = listed["restorePoints"].as_array().unwrap().iter();
        points.map(|it| it["cluster"].to_string()).collect::<std::collections::BTreeSet<_>>().len()
    };
    other.member(0).kill();
    hosts.put("/a", "1");
    let mut capturing = Capturing::start(capture("host"));
    capturing.wait_for("writing to archive");
    hosts.put("/a", "2");
    capturing.stop();
    done(command(&["save"], &file, "cron"));
    let saved = fs::read(&file).unwrap();

    // The foreign cluster answers after capture has started, and then before.
    hosts.host(0).lose();
    let mut capturing = Capturing::start(capture("host"));
    capturing.wait_for("waiting for the cluster");
    other.member(0).start();
    capturing.wait_for("ignoring endpoints");
    capturing.kill();
    for spool in ["host", "empty"] {
        exits(4, capture(spool));
        exits(4, command(&["save"], &archive, spool));
    }
    exits(4, command(&["save"], &file, "cron"));
    assert_eq!(clusters(), 1);
    assert!(fs::read(&file).unwrap() == saved);

    other.member(0).kill();
    let initial = hosts.host(0).initial();
    hosts.host(0).begin_with(&[
        ("ETCD_INITIAL_CLUSTER", &initial),
        ("ETCD_INITIAL_CLUSTER_TOKEN", "another"),
    ]);
    hosts.wait_until_they_serve();
    done(command(&["save"], &file, "cron"));
    done(command(&["save"], &archive, "empty"));
    Capturing::start(capture("host")).wait_for("writing to archive");
    assert_eq!(clusters(), 2);
}

/// Writes many revisions quickly and returns the last one.
fn flood(cluster: &Cluster, count: usize, bytes: usize) -> i64 {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    let mut config = Config::new(cluster.client_urls());
    config.timeouts.command = DEADLINE;
    let client = Client::new(config).unwrap();
    let put = || runtime.block_on(client.put(Put::new("flood", vec![0; bytes]))).unwrap().revision;
    (0..count).fold(0, |_, _| put())
}

/// etcd repeatedly rereads its history for a lagging watch. Capture instead reads all the missing
/// revisions from a snapshot.
#[test]
fn lagging_capture_catches_up_by_snapshot() {
    let (place, cluster) = (Place::new(), Cluster::start(Version::LATEST, Members(1)));
    let mut capturing = place.capture(&cluster, "host", &[]);
    capturing.wait_for("writing to archive");
    let before = put(&cluster, "a", "1");
    capturing.stop();
    let last = flood(&cluster, 2100, 1);
    let mut capturing = place.capture(&cluster, "host", &[]);
    capturing.wait_for_all(&["reduce the load on etcd", "consistent with the archive"]);
    capturing.stop();
    for revision in [before, before + 1, before + 1000, last] {
        assert_eq!(archived_hash(&place.at(revision)), hash(&cluster, revision));
    }
}

/// More is written than a member buffers for an unread watch, and it is compacted before the watch
/// delivers it.
#[test]
fn a_compaction_that_outruns_capture_leaves_a_named_gap() {
    let (place, cluster) = (Place::new(), Cluster::start(Version::LATEST, Members(3)));
    let mut capturing = place.capture(&cluster, "host", &[]);
    capturing.wait_for("writing to archive");
    place.wait_until_it_has(put(&cluster, "a", "1"));
    capturing.freeze();
    let compact = flood(&cluster, 500, 10_000);
    cluster.etcdctl(["compact", "--physical", &compact.to_string()]);
    capturing.thaw();
    capturing.wait_for_all(&["cannot be restored from", "consistent with the archive"]);
    let last = put(&cluster, "a", "2");
    capturing.stop();
    assert_eq!(place.listed()["gaps"][0]["last"], compact - 1);
    assert_eq!(archived_hash(&place.at(last)), hash(&cluster, last));
}

/// A cluster restored with the same token and URLs keeps its IDs, and a bumped revision hides the
/// rollback. This must start a new timeline, not look like a gap of a billion revisions.
#[test]
fn restore_with_same_ids_starts_timeline() {
    let (place, cluster) = (Place::new(), Cluster::start(Version::LATEST, Members(1)));
    let mut capturing = place.capture(&cluster, "host", &[]);
    capturing.wait_for("writing to archive");
    let kept = put(&cluster, "a", "kept");
    put(&cluster, "b", "undone");
    capturing.stop();
    let member = cluster.member(0);
    member.stop();
    fs::remove_dir_all(member.data_dir()).unwrap();
    let file = place.path().join("snapshot.db").display().to_string();
    done(["archive", "export", &place.at(kept), &file]);
    etcdutl(
        Version::LATEST,
        [
            "snapshot",
            "restore",
            &file,
            &format!("--initial-advertise-peer-urls={}", member.peer_url()),
            &format!("--name={}", member.name()),
            &format!("--initial-cluster={}", cluster.sites().initial_cluster()),
            &format!("--data-dir={}", member.data_dir().display()),
            "--initial-cluster-token=testkit",
            "--bump-revision=1000000000",
            "--mark-compacted",
        ],
    );
    member.start();
    // Advance the raft index past its value before the restore.
    let last = flood(&cluster, 30, 1);
    let mut capturing = place.capture(&cluster, "host", &[]);
    capturing.wait_for("saved base backup");
    capturing.stop();
    let listed = place.listed();
    let [before, after] = [0, 1].map(|base| &listed["restorePoints"][base]);
    assert_eq!(before["cluster"], after["cluster"]);
    assert_ne!(before["timeline"], after["timeline"]);
    assert_eq!(archived_hash(&place.at("latest")), hash(&cluster, last));
}
