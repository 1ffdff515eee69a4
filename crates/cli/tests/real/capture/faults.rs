//! Failures during capture, and how it recovers from them.

use crate::capture::harness::{Capturing, Place, archived_hash, hash, opened_hash, put, put_at};
use crate::harness::{BINARY, done, rekindle};
use rekindle_testkit::Version;
use rekindle_testkit::etcd::{Cluster, Member, Members, Sites};
use serde_json::Value;
use std::io::Read;
use std::net::TcpListener;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

/// If the watched member dies, capture continues on another one without a gap.
#[test]
fn fails_over_from_dead_member() {
    let cluster = Cluster::start(Version::LATEST, Members(3));
    let place = Place::new();
    let mut capturing = place.capture(&cluster, "host", &[]);
    capturing.wait_for("writing to archive");
    for member in 0..3 {
        put(&cluster, "before", &member.to_string());
        cluster.take_down(member, Member::kill);
        for number in 0..5 {
            put_at(&cluster, (member + 1) % 3, &format!("key-{number}"), &member.to_string());
        }
        cluster.member(member).start();
    }
    let last = put(&cluster, "last", "");
    capturing.prove();
    capturing.stop();
    assert_eq!(archived_hash(&place.at(last)), hash(&cluster, last));
}

/// A second capture stands by, and takes over when the first stops responding.
#[test]
fn a_second_capture_takes_over() {
    let cluster = Cluster::start(Version::LATEST, Members(1));
    let place = Place::new();
    let mut first = place.capture(&cluster, "one", &[]);
    first.wait_for("writing to archive");
    // Only the archive has the changes from before the second capture starts.
    place.wait_until_it_has(put(&cluster, "a", "1"));
    let mut second = place.capture(&cluster, "two", &[]);
    second.wait_for("standing by");
    first.kill();
    put(&cluster, "a", "2");
    second.wait_for("writing to archive");
    let last = put(&cluster, "a", "3");
    second.stop();
    assert_eq!(archived_hash(&place.at(last)), hash(&cluster, last));
}

/// After a clean stop, neither a standby nor a new capture waits for a change or a timeout.
#[test]
fn clean_stop_releases_the_archive() {
    let cluster = Cluster::start(Version::LATEST, Members(1));
    let place = Place::new();
    let mut first = place.capture(&cluster, "one", &[]);
    first.wait_for("writing to archive");
    let mut second = place.capture(&cluster, "two", &[]);
    second.wait_for("standing by");
    first.stop();
    second.wait_for_all(&["writing to archive", "saved base backup"]);
    second.stop();
    let mut third = place.capture(&cluster, "three", &[]);
    third.wait_for_all(&["writing to archive", "saved base backup"]);
    let last = put(&cluster, "a", "1");
    let printed = third.stop();
    assert!(!printed.iter().any(|line| line.contains("standing by")), "{printed:#?}");
    assert_eq!(archived_hash(&place.at(last)), hash(&cluster, last));
}

/// The standby has observed the same revisions at the same times. With the private key, it confirms
/// that and continues the timeline without a gap.
#[test]
fn takeover_continues_encrypted_log() {
    take_over_encrypted_log(true);
}

/// Equal times do not show a common history. Readers join the two timelines, so no revision is lost.
#[test]
fn takeover_without_the_private_key_starts_a_timeline() {
    take_over_encrypted_log(false);
}

fn take_over_encrypted_log(has_key: bool) {
    let cluster = Cluster::start(Version::LATEST, Members(1));
    let keys = tempfile::tempdir().unwrap();
    let key = |name: &str| keys.path().join(name).display().to_string();
    let (one, other) = (key("one"), key("other"));
    let place = Place::with(&["--generate-keys", &one, "--generate-keys", &other]);
    let mut first = place.capture(&cluster, "one", &[]);
    first.wait_for("writing to archive");
    let mut standby = rekindle(["capture", "--flush-interval=1s", "--archive"]);
    standby.arg(place.archive()).arg("--spool").arg(place.path().join("two"));
    standby.args(["--endpoints", &cluster.client_urls().join(",")]);
    standby.envs(has_key.then_some(("REKINDLE_IDENTITY", &one)));
    let mut second = Capturing::start(standby);
    second.wait_for("standing by");
    let began = Instant::now();
    let mut revisions = Vec::new();
    while began.elapsed() < Duration::from_secs(6) {
        let revision = put(&cluster, "a", "x");
        place.wait_until_it_has(revision);
        revisions.push(revision);
    }
    first.kill();
    revisions.push(put(&cluster, "a", "only in the standby's journal"));
    second.wait_for("writing to archive");
    place.wait_until_restorable(*revisions.last().unwrap());
    revisions.push(put(&cluster, "a", "last"));
    place.wait_until_restorable(*revisions.last().unwrap());
    second.stop();
    let told = place.listed();
    let bases = told["restorePoints"].as_array().unwrap();
    assert_eq!(bases[0]["timeline"] == bases.last().unwrap()["timeline"], has_key, "{told:#}");
    assert!(!has_key || told["log"].as_array().unwrap().len() == 1, "{told:#}");
    assert!(told["log"][0]["until"].is_string(), "{told:#}");
    for revision in revisions {
        let there = opened_hash(&place.at(revision), &["--identity", &one]);
        assert_eq!(there, hash(&cluster, revision));
    }
}

/// A capture that resumes after a freeze finds that another one is writing, and stands by.
#[test]
fn a_capture_that_was_frozen_stands_by() {
    let cluster = Cluster::start(Version::LATEST, Members(1));
    let place = Place::new();
    let mut first = place.capture(&cluster, "one", &[]);
    first.wait_for("writing to archive");
    first.freeze();
    let mut second = place.capture(&cluster, "two", &[]);
    put(&cluster, "a", "1");
    second.wait_for("writing to archive");
    first.thaw();
    first.wait_for("standing by");
    let last = put(&cluster, "a", "2");
    second.stop();
    assert_eq!(archived_hash(&place.at(last)), hash(&cluster, last));
}

/// An unreachable archive does not delay the others, and catches up when it returns.
#[test]
fn an_archive_that_fails_catches_up() {
    let cluster = Cluster::start(Version::LATEST, Members(1));
    let place = Place::new();
    let ([archive, other], mut capturing) = place.capture_into_two(&cluster);
    let away = place.path().join("away");
    std::fs::rename(&other, &away).unwrap();
    let middle = put(&cluster, "a", "1");
    capturing.wait_for("cannot write to archive");
    assert!(!other.exists(), "nothing is made where a disk is not mounted");
    std::fs::rename(&away, &other).unwrap();
    capturing.wait_for(&format!("writing to archive {}", other.display()));
    let last = put(&cluster, "a", "2");
    capturing.stop();
    for archive in [&archive, &other] {
        for revision in [middle, last] {
            let point = format!("{}@{revision}", archive.display());
            assert_eq!(archived_hash(&point), hash(&cluster, revision), "{point}");
        }
    }
}

/// An archive that is unreachable at startup does not block the others. When it appears, it
/// receives the changes made in the meantime.
#[test]
fn archive_unreachable_at_startup_is_opened_later() {
    let cluster = Cluster::start(Version::LATEST, Members(1));
    let place = Place::new();
    let ([archive, other], capturing) = place.capture_into_two(&cluster);
    let archives = [&*other, &*archive];
    put(&cluster, "a", "0");
    capturing.stop();
    let away = place.path().join("away");
    std::fs::rename(&other, &away).unwrap();
    let mut capturing = place.capture_into(&cluster, "host", &archives, &[]);
    let failed = format!("cannot write to archive {}", other.display());
    let lost = "other, although this host has saved backups";
    capturing.wait_for_all(&[&failed, lost, "writing to archive"]);
    let middle = put(&cluster, "a", "1");
    std::fs::rename(&away, &other).unwrap();
    capturing.wait_for(&format!("writing to archive {}", other.display()));
    let last = put(&cluster, "a", "2");
    capturing.stop();
    for archive in archives {
        for revision in [middle, last] {
            let point = format!("{}@{revision}", archive.display());
            assert_eq!(archived_hash(&point), hash(&cluster, revision), "{point}");
        }
    }
}

/// After an outage, an archive catches up from the journal, which keeps the time of each revision.
#[test]
fn revision_times_survive_archive_outage() {
    let cluster = Cluster::start(Version::LATEST, Members(1));
    let place = Place::new();
    let ([archive, other], capturing) = place.capture_into_two(&cluster);
    let archives = [&*archive, &*other];
    put(&cluster, "a", "0");
    capturing.stop();
    // This compaction leaves a gap in the change log.
    put(&cluster, "a", "1");
    let compact = put(&cluster, "a", "2");
    cluster.etcdctl(["compact", "--physical", &compact.to_string()]);
    let away = place.path().join("away");
    std::fs::rename(&other, &away).unwrap();
    let mut capturing = place.capture_into(&cluster, "host", &archives, &[]);
    capturing.wait_for("saved base backup");
    let middle = put(&cluster, "a", "3");
    place.wait_until_it_has(middle);
    let time = jiff::Timestamp::now();
    put(&cluster, "a", "4");
    std::fs::rename(&away, &other).unwrap();
    capturing.wait_for(&format!("written) to {}: ", other.display()));
    put(&cluster, "a", "5");
    capturing.stop();
    for archive in archives {
        let point = format!("{}@{time}", archive.display());
        assert_eq!(archived_hash(&point), hash(&cluster, middle), "{point}");
    }
}

/// Changes journaled during an archive outage are written even if the cluster has been compacted
/// since.
#[test]
fn journal_is_written_before_a_gap() {
    let cluster = Cluster::start(Version::LATEST, Members(1));
    let place = Place::new();
    let (followed, away) = place.follow_while_away(&cluster);
    put(&cluster, "a", "lost");
    let compact = put(&cluster, "a", "later");
    cluster.etcdctl(["compact", "--physical", &compact.to_string()]);
    std::fs::rename(&away, place.archive()).unwrap();
    let mut capturing = place.capture(&cluster, "host", &[]);
    capturing.wait_for("saved base backup");
    capturing.stop();
    for (revision, hash) in followed {
        assert_eq!(archived_hash(&place.at(revision)), hash, "revision {revision}");
    }
}

/// Changes made while capture was down are not dated to the time of its restart.
#[test]
fn changes_during_downtime_have_no_observed_time() {
    let cluster = Cluster::start(Version::LATEST, Members(1));
    let place = Place::new();
    let mut capturing = place.capture(&cluster, "host", &[]);
    capturing.wait_for("writing to archive");
    let seen = put(&cluster, "a", "1");
    place.wait_until_it_has(seen);
    capturing.kill();
    let unseen = put(&cluster, "a", "2");
    let time = jiff::Timestamp::now();
    let capturing = place.capture(&cluster, "host", &[]);
    place.wait_until_it_has(unseen);
    let last = put(&cluster, "a", "3");
    place.wait_until_it_has(last);
    capturing.stop();
    let output = rekindle(["hashkv", &place.at(time)]).output().unwrap();
    let told = String::from_utf8(output.stderr).unwrap();
    assert!(told.contains(&format!("selected revision {seen}, ")), "{told}");
    let unseen = format!("does not include revision {unseen}.");
    assert!(told.contains(&unseen), "{told}");
}

#[test]
fn a_recent_time_warns_only_once_an_idle_capture_has_stopped() {
    let (place, cluster) = (Place::new(), Cluster::start(Version::LATEST, Members(1)));
    let mut capturing = place.capture(&cluster, "host", &[]);
    capturing.wait_for("writing to archive");
    place.wait_until_it_has(put(&cluster, "a", "1"));
    let warning = "the selected backups end at";
    let (code, told) = place.plan(jiff::Timestamp::now(), &[]);
    assert!(code == Some(0) && !told.contains(warning), "{told}");
    assert!(told.contains("was last confirmed as current"), "{told}");
    capturing.stop();
    let (code, told) = place.plan(jiff::Timestamp::now(), &[]);
    assert!(code == Some(0) && told.contains(warning), "{told}");
}

/// If no archive exists and waiting cannot help, capture reports that and exits.
#[test]
fn capture_fails_without_any_archive() {
    let directory = tempfile::tempdir().unwrap();
    let path = |name: &str| directory.path().join(name).display().to_string();
    let mut command =
        rekindle(["capture", "--endpoints", "127.0.0.1:1", "--spool", &path("spool")]);
    let output = command.args(["--archive", &path("one"), "--archive", &path("two")]).output();
    let output = output.unwrap();
    assert_eq!(output.status.code(), Some(6), "{output:?}");
    let printed = String::from_utf8(output.stderr).unwrap();
    assert!(printed.starts_with("error: ") && printed.contains("what to do: "), "{printed}");
}

/// A new member replaces all the members that capture was started with.
#[test]
fn members_are_replaced() {
    // The strict check would wait several seconds for the new member to prove stable.
    let hasty = "--strict-reconfig-check=false";
    let cluster = Cluster::with(Version::LATEST).members(Members(3)).flag(hasty).start();
    let place = Place::new();
    let mut capturing = place.capture(&cluster, "host", &[]);
    capturing.wait_for("writing to archive");
    put(&cluster, "a", "1");
    let sites = Sites::new(Members(1));
    let site = sites.iter().next().unwrap();
    let peer_urls = format!("--peer-urls={}", site.peer_url());
    cluster.etcdctl(["member", "add", "another", &peer_urls]);
    let all = format!("{},another={}", cluster.sites().initial_cluster(), site.peer_url());
    let another = Cluster::with(Version::LATEST)
        .on(sites)
        .flag("--name=another")
        .flag(format!("--initial-cluster={all}"))
        .flag("--initial-cluster-state=existing")
        .flag(hasty)
        .start();
    capturing.wait_for(another.member(0).client_url());
    // Leadership goes over first, or the first one's removal would wait for an election.
    let members = cluster.etcdctl_json(["member", "list"]);
    let id = |name: &str| {
        let members = members["members"].as_array().unwrap();
        let member = members.iter().find(|it| it["name"] == name).unwrap();
        format!("{:x}", member["ID"].as_u64().unwrap())
    };
    cluster.etcdctl(["move-leader", &id("another")]);
    for member in cluster.members() {
        another.etcdctl(["member", "remove", &id(member.name())]);
        member.kill();
    }
    let last = put(&another, "a", "2");
    capturing.prove();
    let printed = capturing.stop();
    assert_eq!(archived_hash(&place.at(last)), hash(&another, last), "{printed:#?}");
}

/// A changed byte on a follower's disk never becomes the newest state of the archive.
#[test]
fn snapshot_of_diverged_member_is_not_a_base() {
    let cluster = Cluster::start(Version::V3_6, Members(3));
    let place = Place::new();
    let mut capturing = place.capture(&cluster, "host", &["--hash-check-interval=0s"]);
    capturing.wait_for("writing to archive");
    let last = put(&cluster, "a", "canary-good");
    place.wait_until_it_has(last);
    let agreed = hash(&cluster, last);
    let is_follower = |member: &&Member| {
        let mut status = cluster.etcdctl_for(member);
        let status = status.args(["endpoint", "status", "-w=json"]).output().unwrap().stdout;
        let status: Value = serde_json::from_slice(&status).unwrap();
        let status = &status[0]["Status"];
        status["leader"] != status["header"]["member_id"]
    };
    // Snapshots are taken from the first follower.
    let bad = cluster.members().iter().find(is_follower).unwrap();
    bad.stop();
    let database = bad.data_dir().join("member/snap/db");
    let mut bytes = std::fs::read(&database).unwrap();
    let (good, changed) = (b"canary-good", b"canary-gone");
    let places = bytes.windows(good.len()).enumerate().filter(|(_, it)| it == good);
    let places: Vec<_> = places.map(|(at, _)| at).collect();
    assert!(!places.is_empty());
    places.iter().for_each(|at| bytes[*at..at + changed.len()].copy_from_slice(changed));
    std::fs::write(&database, bytes).unwrap();
    bad.start();
    capturing.make_base();
    capturing.wait_for("conflicts with the changes");
    capturing.wait_for("consistent with the archive");
    let printed = capturing.stop();
    // The snapshot is also rejected without a journal to compare it with. The other members
    // identify the diverged one.
    for entry in std::fs::read_dir(place.path().join("host")).unwrap().map(Result::unwrap) {
        if entry.file_name().to_string_lossy().starts_with("journal-") {
            std::fs::remove_dir_all(entry.path()).unwrap();
        }
    }
    let watching = |first: &Member, witnesses: &str| {
        let mut urls = cluster.client_urls();
        urls.sort_by_key(|url| *url != first.client_url());
        let mut command = rekindle(["capture", "--flush-interval=1s", witnesses]);
        command.args(["--endpoints", &urls.join(","), "--spool"]).arg(place.path().join("host"));
        command.arg("--archive").arg(place.archive());
        Capturing::start(command)
    };
    let leader = cluster.members().iter().find(|it| !is_follower(it)).unwrap();
    let mut capturing = watching(leader, "--hash-check-interval=1s");
    capturing.wait_for_all(&["conflicts with the changes", "consistent with the archive"]);
    let alarm = capturing.wait_for("members have inconsistent data");
    assert!(alarm.contains("Do not replace it yet"), "{alarm}");
    capturing.stop();
    assert_eq!(archived_hash(&place.at("latest")), agreed, "{printed:#?}");
    let listed = place.listed();
    let points = listed["restorePoints"].as_array().unwrap();
    assert!(points.iter().all(|it| it["timeline"] == points[0]["timeline"]), "{listed:#}");
    // Watching the diverged member must not make the cluster look restored.
    let capturing = watching(bad, "--hash-check-interval=0s");
    place.wait_until_it_has(put(&cluster, "b", "later"));
    let printed = capturing.stop();
    assert!(
        !printed.iter().any(|line| line.contains("differs from what was recorded")),
        "{printed:#?}"
    );
}

/// A host can write to an encrypted archive that it cannot decrypt.
#[test]
fn writes_encrypted_archive_without_identity() {
    let keys = tempfile::tempdir().unwrap();
    let [one, other] = ["one.key", "other.key"].map(|name| keys.path().join(name));
    let [generate, elsewhere] =
        [&one, &other].map(|it| format!("--generate-keys={}", it.display()));
    let cluster = Cluster::start(Version::LATEST, Members(1));
    let place = Place::with(&[&generate, &elsewhere]);
    let mut capturing = place.capture(&cluster, "host", &[]);
    capturing.wait_for("writing to archive");
    let middle = put(&cluster, "canary-of-a-key", "canary-of-a-value");
    let last = put(&cluster, "a", "2");
    capturing.stop();
    let identity = format!("--identity={}", one.display());
    for revision in [middle, last] {
        let point = place.at(revision);
        assert_eq!(opened_hash(&point, &[&identity]), hash(&cluster, revision));
    }
    let mut files = vec![place.archive()];
    while let Some(path) = files.pop() {
        match std::fs::read_dir(&path) {
            Ok(found) => files.extend(found.map(|it| it.unwrap().path())),
            Err(_) => {
                let bytes = std::fs::read(&path).unwrap();
                assert!(!bytes.windows(6).any(|it| it == b"canary"), "{}", path.display());
            }
        }
    }
}

/// Capture exits with an error if an archive is still missing changes. The next run writes them.
#[test]
fn reports_unwritten_changes_at_exit() {
    let cluster = Cluster::start(Version::LATEST, Members(1));
    let place = Place::new();
    let mut capturing = place.capture(&cluster, "host", &[]);
    capturing.wait_for("writing to archive");
    let away = place.path().join("away");
    std::fs::rename(place.archive(), &away).unwrap();
    let last = put(&cluster, "a", "1");
    capturing.wait_for("cannot write to archive");
    let printed = capturing.stop_with(5);
    assert!(
        printed.iter().any(|line| line.contains("changes were not written to")),
        "{printed:#?}"
    );
    std::fs::remove_dir_all(place.archive()).unwrap_or_default();
    std::fs::rename(&away, place.archive()).unwrap();
    place.capture(&cluster, "host", &[]).wait_for("writing to archive");
    let mut capturing = place.capture(&cluster, "host", &[]);
    capturing.wait_for("writing to archive");
    let printed = capturing.stop();
    assert!(!printed.iter().any(|line| line.contains("saved base backup")), "{printed:#?}");
    assert_eq!(archived_hash(&place.at(last)), hash(&cluster, last));
}

/// Captures a new cluster while the archive is unreachable, so that only the journal has revision
/// `last`.
fn follow_while_away(place: &Place, cluster: &Cluster, last: i64) {
    let mut capturing = place.capture(cluster, "host", &[]);
    capturing.wait_for("writing to archive");
    let away = place.path().join("away");
    std::fs::rename(place.archive(), &away).unwrap();
    while put(cluster, "key", "value") < last {}
    capturing.wait_for("cannot write to archive");
    capturing.stop_with(5);
    std::fs::rename(&away, place.archive()).unwrap();
}

/// Changes journaled during an archive outage must reach the archive even if the cluster has been
/// lost.
#[test]
fn journal_survives_loss_of_cluster() {
    let (place, cluster, last) = (Place::new(), Cluster::start(Version::LATEST, Members(1)), 10);
    follow_while_away(&place, &cluster, last);
    let was = hash(&cluster, last);
    cluster.member(0).stop();

    let (spool, archive) = (place.path().join("host"), place.archive());
    let restore = |point: &str| {
        let mut command = rekindle(["restore", point, "--name=a", "--dry-run", "--data-dir"]);
        let output = command.arg(place.path().join("data")).arg("--spool").arg(&spool).output();
        String::from_utf8(output.unwrap().stderr).unwrap()
    };
    let told = restore(archive.to_str().unwrap());
    assert!(told.contains(&format!("journal has changes up to revision {last}")), "{told}");
    let mut capturing = place.capture(&cluster, "host", &[]);
    capturing.wait_for("waiting for the cluster");
    place.wait_until_it_has(last);
    capturing.stop();
    assert_eq!(archived_hash(&place.at(last)), was);
    let told = restore(archive.to_str().unwrap());
    assert!(!told.contains("journal has changes"), "{told}");
}

fn cluster_id(cluster: &Cluster) -> u64 {
    cluster.etcdctl_json(["member", "list"])["header"]["cluster_id"].as_u64().unwrap()
}

/// The journal of a lost cluster is also written if capture starts on its successor immediately.
#[test]
fn journal_of_lost_cluster_is_written_alongside_successor() {
    let (place, cluster, last) = (Place::new(), Cluster::start(Version::LATEST, Members(1)), 10);
    follow_while_away(&place, &cluster, last);
    let (was, id) = (hash(&cluster, last), cluster_id(&cluster));
    drop(cluster);

    let next = Cluster::start(Version::LATEST, Members(1));
    let mut capturing = place.capture(&next, "host", &[]);
    capturing.wait_for("writing to archive");
    place.wait_until_it_has(last);
    assert_eq!(archived_hash(&place.at(format!("{id:016x}:{last}"))), was);
    place.wait_until_it_has(put(&next, "key", "3"));
    capturing.stop();
}

/// If the spool is full, the oldest part of the journal is deleted and capture continues.
#[test]
fn full_spool_does_not_stop_capture() {
    let cluster = Cluster::start(Version::LATEST, Members(1));
    let place = Place::new();
    let spool = place.path().join("small");
    std::fs::create_dir(&spool).unwrap();
    let script = "mount -t tmpfs -o size=70m none \"$1\" && shift && exec \"$@\"";
    let mut command = Command::new("unshare");
    command.args(["--map-root-user", "--mount", "sh", "-c", script, "sh"]).arg(&spool);
    command.arg(BINARY);
    command.args(["capture", "--flush-interval=1s", "--archive"]).arg(place.archive());
    command.arg(format!("--endpoints={}", cluster.client_urls().join(",")));
    command.arg("--spool").arg(&spool);
    let mut capturing = Capturing::start(command);
    capturing.wait_for("writing to archive");
    // The values are incompressible.
    let mut last = 0;
    for number in 0..100 {
        let mut noise = vec![0; 500_000];
        std::fs::File::open("/dev/urandom").unwrap().read_exact(&mut noise).unwrap();
        let text: String = noise.iter().map(|byte| char::from(b' ' + byte % 94)).collect();
        let mut command = cluster.etcdctl_for(cluster.member(0));
        let mut child = command.args(["put", &format!("noise-{}", number % 5), "-w=json"]);
        child = child.stdin(Stdio::piped()).stdout(Stdio::piped());
        let mut child = child.spawn().unwrap();
        std::io::Write::write_all(&mut child.stdin.take().unwrap(), text.as_bytes()).unwrap();
        let told = child.wait_with_output().unwrap();
        let told: Value = serde_json::from_slice(&told.stdout).unwrap();
        last = crate::capture::harness::revision_of(&told);
    }
    capturing.stop();
    assert_eq!(archived_hash(&place.at(last)), hash(&cluster, last));
}

/// A change of users while capture is down triggers a base backup. Otherwise a restore could
/// recreate a deleted user for up to an hour.
#[test]
fn auth_change_during_downtime_triggers_base() {
    let cluster = Cluster::start(Version::LATEST, Members(1));
    let place = Place::new();
    cluster.etcdctl(["user", "add", "eve:secret"]);
    let mut capturing = place.capture(&cluster, "host", &[]);
    capturing.wait_for("writing to archive");
    place.wait_until_it_has(put(&cluster, "key", "1"));
    capturing.stop();
    // Nothing has changed.
    let capturing = place.capture(&cluster, "host", &["--base-interval=1h"]);
    place.wait_until_it_has(put(&cluster, "key", "2"));
    assert!(!capturing.stop().iter().any(|line| line.contains("saved base backup")));
    cluster.etcdctl(["user", "delete", "eve"]);
    let mut capturing = place.capture(&cluster, "host", &["--base-interval=1h"]);
    capturing.wait_for("saved base backup");
    capturing.stop();
}

/// Other programs may fill the spool's disk. Capture must continue as long as the archive is
/// writable.
#[test]
fn spool_without_any_space_does_not_stop_capture() {
    let cluster = Cluster::start(Version::LATEST, Members(1));
    let place = Place::new();
    let [spool, fill, filled] = ["small", "fill", "filled"].map(|name| place.path().join(name));
    std::fs::create_dir(&spool).unwrap();
    assert!(Command::new("mkfifo").args([&fill, &filled]).status().unwrap().success());
    let script = "mount -t tmpfs -o size=90m none \"$1\" && \
                  (read _ <\"$2\"; cat /dev/zero >\"$1/other\"; echo >\"$3\") 2>/dev/null & shift 3 && exec \"$@\"";
    let mut command = Command::new("unshare");
    command.args(["--map-root-user", "--mount", "sh", "-c", script, "sh"]);
    command.args([&spool, &fill, &filled]).arg(BINARY);
    command.args(["capture", "--flush-interval=1s", "--archive"]).arg(place.archive());
    command.arg(format!("--endpoints={}", cluster.client_urls().join(",")));
    command.arg("--spool").arg(&spool);
    let mut capturing = Capturing::start(command);
    capturing.wait_for("writing to archive");
    std::fs::write(&fill, "\n").unwrap();
    std::fs::read(&filled).unwrap();
    let last = (0..5).fold(0, |_, _| put(&cluster, "key", &"value".repeat(20_000)));
    capturing.wait_for("(--spool) is full");
    place.wait_until_it_has(last);
    capturing.stop();
    assert_eq!(archived_hash(&place.at(last)), hash(&cluster, last));
}

/// A member's disk is rolled back and keeps its IDs, as with a VM snapshot. The states before and
/// after are two timelines, and both are restorable. This holds whether or not capture was running.
#[test]
fn cluster_rollback_starts_timeline() {
    goes_back(true);
}

#[test]
fn unobserved_cluster_rollback_starts_timeline() {
    goes_back(false);
}

fn goes_back(is_followed: bool) {
    let cluster = Cluster::start(Version::LATEST, Members(1));
    let place = Place::new();
    let mut capturing = place.capture(&cluster, "host", &[]);
    capturing.wait_for("writing to archive");
    put(&cluster, "a", "1");
    let member = cluster.member(0);
    let saved = place.path().join("saved");
    member.stop();
    copy_directory(member.data_dir(), &saved);
    member.start();
    put(&cluster, "a", "2");
    let before = put(&cluster, "a", "3");
    let was = hash(&cluster, before);
    place.wait_until_it_has(before);
    let mut capturing = match is_followed {
        true => Some(capturing),
        false => {
            capturing.stop();
            None
        }
    };
    member.stop();
    std::fs::remove_dir_all(member.data_dir()).unwrap();
    copy_directory(&saved, member.data_dir());
    member.start();
    put(&cluster, "b", "other");
    let mut capturing = capturing.take().unwrap_or_else(|| place.capture(&cluster, "host", &[]));
    capturing.wait_for("differs from what was recorded");
    capturing.wait_for("saved base backup");
    let last = (0..5).fold(0, |_, number: i64| put(&cluster, "c", &number.to_string()));
    let printed = capturing.stop();
    let archive = place.archive();
    let told = done(["archive", "list", "-w=json", archive.to_str().unwrap()]);
    let told: Value = serde_json::from_str(&told).unwrap();
    let points = told["restorePoints"].as_array().unwrap();
    let timelines: std::collections::BTreeSet<_> =
        points.iter().map(|point| point["timeline"].as_str().unwrap()).collect();
    assert_eq!(timelines.len(), 2, "{told}: {printed:#?}");
    let now = points.last().unwrap()["timeline"].as_str().unwrap();
    let then = timelines.iter().find(|timeline| **timeline != now).unwrap();
    assert_eq!(archived_hash(&place.at(format!("{then}:{before}"))), was, "{printed:#?}");
    assert_eq!(archived_hash(&place.at(format!("{now}:{last}"))), hash(&cluster, last));
    assert_ne!(archived_hash(&place.at(format!("{now}:{before}"))), was);
    // The plan for a restore to the old timeline warns that the newer one will be lost.
    let target = format!("--data-dir={}", place.path().join("restored").display());
    let point = place.at(format!("{then}:{before}"));
    let plan = done(["restore", &point, &target, "--dry-run"]);
    assert!(plan.contains("newer backups in a separate series") && plan.contains(now), "{plan}");
    let output = rekindle(["hashkv", &place.at(before)]).output().unwrap();
    assert_eq!(output.status.code(), Some(4));
    assert!(String::from_utf8(output.stderr).unwrap().contains("(recommended)"));
}

/// An interrupt stops capture while a member accepts requests but never answers.
#[test]
fn interrupted_before_first_change() {
    let place = Place::new();
    let member = TcpListener::bind("127.0.0.1:0").unwrap();
    let mut command = rekindle(["capture", "--endpoints"]);
    command.arg(member.local_addr().unwrap().to_string());
    command.arg("--spool").arg(place.path().join("spool")).arg("--archive").arg(place.archive());
    let capture = Capturing::start(command);
    let _call = member.accept().unwrap();
    let printed = capture.stop_with(130);
    assert!(
        printed.iter().any(|line| line.contains("interrupted; nothing was changed")),
        "{printed:#?}"
    );
}

fn copy_directory(from: &std::path::Path, to: &std::path::Path) {
    let done = Command::new("cp").arg("-a").args([from, to]).status().unwrap();
    assert!(done.success());
}

/// If part of the change log or the newest base backup is missing, an older point is not silently
/// treated as the latest.
#[test]
fn detects_missing_newest_restore_point() {
    let (place, cluster) = (Place::new(), Cluster::start(Version::LATEST, Members(1)));
    let mut capturing = place.capture(&cluster, "host", &[]);
    capturing.wait_for("writing to archive");
    let mut last = 0;
    for number in 0..4 {
        last = put(&cluster, "key", &number.to_string());
        place.wait_until_it_has(last);
    }
    capturing.stop();
    let archive = place.archive();
    let timeline = std::fs::read_dir(archive.join("timelines")).unwrap().next().unwrap().unwrap();
    let log = timeline.path().join("log/0");
    let holds = |path: &std::path::PathBuf| {
        let name = path.file_name().unwrap().to_str().unwrap().to_owned();
        name.split('-').nth(1).unwrap().parse::<i64>().unwrap() == last - 1
    };
    let mut segments = std::fs::read_dir(log).unwrap().map(|it| it.unwrap().path());
    let segment = segments.find(holds).unwrap();
    let newest = || rekindle(["hashkv", archive.to_str().unwrap()]).output().unwrap();
    assert!(newest().status.success());
    std::fs::rename(&segment, place.path().join("lost")).unwrap();
    let refused = newest();
    let told = String::from_utf8(refused.stderr).unwrap();
    assert_eq!(refused.status.code(), Some(3), "{told}");
    assert!(told.contains(&format!(":{}, the newest remaining", last - 2)), "{told}");
    done(["hashkv", &place.at(last - 2)]);
    let verified = rekindle(["archive", "verify", archive.to_str().unwrap()]).output().unwrap();
    let table = String::from_utf8(verified.stdout).unwrap();
    assert_eq!(verified.status.code(), Some(3), "{table}");
    let lost = table.lines().find(|row| row.contains(&format!("{0}-{0}", last - 1)));
    assert!(lost.is_some_and(|row| row.contains("the rest of the change log")), "{table}");
    std::fs::rename(place.path().join("lost"), &segment).unwrap();

    // A corrupt segment is detected when it is read, and the error reports what is still
    // restorable.
    let whole = std::fs::read(&segment).unwrap();
    let mut damaged = whole.clone();
    damaged[whole.len() / 2] ^= 1;
    std::fs::write(&segment, damaged).unwrap();
    let data = place.path().join("data").display().to_string();
    let restore = ["restore", archive.to_str().unwrap(), "--name=a", "--data-dir", &data];
    let refused = rekindle(restore).output().unwrap();
    let told = String::from_utf8(refused.stderr).unwrap();
    assert_eq!(refused.status.code(), Some(3), "{told}");
    assert!(told.contains(&format!(":{}, the newest restore point before", last - 2)), "{told}");
    std::fs::write(&segment, whole).unwrap();

    let spool = place.path().join("save").display().to_string();
    let endpoints = cluster.client_urls().join(",");
    put(&cluster, "key", "later");
    done(["save", archive.to_str().unwrap(), "--endpoints", &endpoints, "--spool", &spool]);
    done(["archive", "verify", archive.to_str().unwrap()]);
    let mut bases = std::fs::read_dir(timeline.path().join("bases")).unwrap();
    let newest_base = bases.by_ref().map(|it| it.unwrap().path()).max().unwrap();
    std::fs::remove_file(newest_base).unwrap();
    assert_eq!(newest().status.code(), Some(3));
}
