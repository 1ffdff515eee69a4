//! Drills: the restored data must match the archive, and any mismatch must fail the drill.

use crate::agent::harness::{Guarding, Place};
use crate::agent::init::Host;
use crate::harness::{done, exits, failed, rekindle, told};
use jiff::Timestamp;
use rekindle_agent::jobs::records::{AgentIdentity, JobRun};
use rekindle_archive::format::header::Moment;
use rekindle_archive::format::witness::WitnessBody;
use rekindle_archive::{Archive, MemberHash, Store};
use rekindle_testkit::Version;
use rekindle_testkit::certs::{Ca, Leaf};
use rekindle_testkit::content::program;
use rekindle_testkit::etcd::{Cluster, Members};
use serde_json::Value;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Output;

fn etcd() -> String {
    Version::LATEST.binary("etcd").display().to_string()
}

/// Saves two base backups to the archive, adding one key before each.
fn archived(place: &Place, cluster: &Cluster) {
    let endpoints = cluster.client_urls().join(",");
    for key in ["/shop/1", "/shop/2"] {
        cluster.etcdctl(["put", key, "x"]);
        let (archive, spool) = (place.path("archive"), place.path("spool"));
        done(["save", &archive, "--spool", &spool, "--endpoints", &endpoints]);
    }
}

fn drill(place: &Place, more: &[&str]) -> Output {
    drill_with(place, &etcd(), more)
}

fn drill_with(place: &Place, etcd: &str, more: &[&str]) -> Output {
    let (archive, spool) = (place.path("archive"), place.path("drills"));
    let words = ["drill", &archive, "--spool", &spool, "--etcd", etcd, "-w=json"];
    rekindle(words.iter().chain(more)).output().unwrap()
}

#[track_caller]
fn report(output: &Output) -> Value {
    assert!(output.status.success(), "{}", told(output));
    serde_json::from_slice(&output.stdout).unwrap()
}

/// Lists the files under `directory` whose names end with `end`.
fn files(directory: &Path, end: &str) -> Vec<PathBuf> {
    let mut found = Vec::new();
    for entry in fs::read_dir(directory).unwrap() {
        let path = entry.unwrap().path();
        match path.is_dir() {
            true => found.extend(files(&path, end)),
            false if path.display().to_string().ends_with(end) => found.push(path),
            false => {}
        }
    }
    found
}

#[test]
fn drill_restores_archive_contents() {
    let cluster = Cluster::start(Version::LATEST, Members(1));
    let place = Place::new();
    archived(&place, &cluster);
    let told_of = report(&drill(&place, &["--probe=/shop/=2"]));
    assert_eq!((&told_of["verdict"], &told_of["revision"]), (&Value::from("OK"), &Value::from(3)));
    assert_eq!(told_of["probes"][0]["keys"], 2);
    // With two base backups, a random restore point is at revision 2 or later.
    let older = report(&drill(&place, &["--random"]));
    assert!(older["revision"].as_i64().unwrap() >= 2, "{older}");
    let missing = drill(&place, &["--probe=/shop/=3"]);
    assert_eq!(missing.status.code(), Some(3), "{}", told(&missing));
    assert!(told(&missing).contains("has 2 keys with prefix /shop/"), "{}", told(&missing));
    let slow = drill(&place, &["--max-duration=1ms"]);
    assert_eq!(slow.status.code(), Some(1), "{}", told(&slow));
    let none = drill_with(&place, "/nowhere/etcd", &[]);
    assert!(told(&none).contains("--etcd"), "{}", told(&none));
    // If etcd exits immediately, the error includes its output.
    let broken = place.path("etcd");
    program(broken.as_ref(), "echo it is broken >&2\nexit 7");
    let ended = drill_with(&place, &broken, &[]);
    assert_eq!(ended.status.code(), Some(3), "{}", told(&ended));
    assert!(told(&ended).contains("it is broken"), "{}", told(&ended));
    let left: Vec<_> = fs::read_dir(place.path("drills")).unwrap().flatten().collect();
    assert_eq!(left.len(), 1, "only the lock file may remain: {left:?}");
}

/// The temporary etcd has no TLS, so a user without a password cannot log in to it.
#[test]
fn a_drill_that_cannot_log_in_checks_the_files() {
    let ca = Ca::new("ca");
    let server = ca.issue("server", &Leaf::server());
    let cluster = Cluster::with(Version::LATEST).mutual_tls(&ca, &server).start();
    for line in [
        "put /shop/1 x",
        "put /shop/2 x",
        "del /shop/2",
        "user add reader:secret",
        "user add root --no-password",
        "user grant-role root root",
        "auth enable",
    ] {
        cluster.etcdctl(line.split(' '));
    }
    let root = ca.issue("root", &Leaf::client("root"));
    let host = Host::new();
    let mut init = host.init("archive");
    init.args(["--yes", "--endpoints", cluster.member(0).client_url()]);
    init.arg("--cacert").arg(ca.path()).arg("--cert").arg(&root.cert).arg("--key").arg(&root.key);
    host.expect(0, &mut init);
    let drill = |flag| host.command(["drill", "--config=etc/config.yaml", "--etcd", &etcd(), flag]);
    let passed = done(drill("--probe=/shop/"));
    assert!(
        passed.contains("OK: the restored files") && passed.contains("could not log in"),
        "{passed}"
    );
    assert_eq!(host.expect(0, &mut drill("-w=json"))["booted"], false);
    let missing = exits(3, drill("--probe=/shop/=2")).stdout;
    assert!(
        missing.lines().next().unwrap().contains("FAILED: the restored data has 1 "),
        "{missing}"
    );
    assert!(failed(1, drill("--user=reader:secret")).contains("lacks the root role"));
    assert!(failed(1, drill("--user=root:secret")).contains("rejected the login"));
}

/// A scheduled drill names no cluster ID, so it must work on an archive that contains several.
#[test]
fn an_archive_of_several_clusters_is_drilled() {
    let place = Place::new();
    let clusters = [(); 2].map(|()| Cluster::start(Version::LATEST, Members(1)));
    archived(&place, &clusters[0]);
    archived(&place, &clusters[1]);
    archived(&place, &clusters[0]);
    let told_of = report(&drill(&place, &["--probe=/shop/=2"]));
    assert_eq!((&told_of["verdict"], &told_of["revision"]), (&Value::from("OK"), &Value::from(5)));
}

/// Corruption of any object that a restore needs fails the next drill.
#[test]
fn corruption_fails_drill() {
    let cluster = Cluster::start(Version::LATEST, Members(1));
    let place = Place::new();
    archived(&place, &cluster);
    let archive = PathBuf::from(place.path("archive"));
    for end in [".base", ".pack", ".seg", "timeline.json"] {
        for damage in ["flipped", "cut", "gone"] {
            let files = files(&archive, end);
            let kept: Vec<_> = files.iter().map(|path| fs::read(path).unwrap()).collect();
            for (path, bytes) in files.iter().zip(&kept) {
                let mut bytes = bytes.clone();
                let middle = bytes.len() / 2;
                match damage {
                    "flipped" => bytes[middle] ^= 1,
                    "cut" => bytes.truncate(middle),
                    _ => {}
                }
                fs::remove_file(path).unwrap();
                if damage != "gone" {
                    fs::write(path, bytes).unwrap();
                }
            }
            let drilled = drill(&place, &[]);
            // A restore does not need the timeline's metadata.
            let is_needed = end != "timeline.json";
            assert_eq!(drilled.status.success(), !is_needed, "{end} {damage}: {}", told(&drilled));
            for (path, bytes) in files.iter().zip(kept) {
                fs::write(path, bytes).unwrap();
            }
        }
    }
    report(&drill(&place, &[]));
}

/// Runs a drill without `--etcd`. Tests have no etcd in PATH either.
fn drill_natively(place: &Place, more: &[&str]) -> Output {
    let (archive, spool) = (place.path("archive"), place.path("drills"));
    let words = ["drill", &archive, "--spool", &spool];
    rekindle(words.iter().chain(more)).output().unwrap()
}

#[test]
fn drill_without_etcd_verifies_offline() {
    let cluster = Cluster::start(Version::LATEST, Members(1));
    let place = Place::new();
    archived(&place, &cluster);
    let in_words = drill_natively(&place, &[]);
    assert!(in_words.status.success(), "{}", told(&in_words));
    assert!(told(&in_words).contains("etcd was not started"), "{}", told(&in_words));
    let json = || report(&drill_natively(&place, &["-w=json"]));
    let seen = json();
    assert_eq!((&seen["booted"], &seen["verdict"]), (&Value::from(false), &Value::from("OK")));
    assert_eq!((&seen["level"], &seen["witnessRevision"]), (&Value::from("read"), &Value::Null));
    assert_eq!(report(&drill(&place, &[]))["booted"], true);
    report(&drill_natively(&place, &["--random", "-w=json"]));
    // Probes require a running etcd, so they are refused.
    let probed = drill_natively(&place, &["--probe=/shop/"]);
    assert_eq!(probed.status.code(), Some(2), "{}", told(&probed));
    assert!(told(&probed).contains("needs an etcd binary for --probe"), "{}", told(&probed));
    // A recorded member hash is checked, even if the archive is internally consistent.
    let hash = u32::try_from(seen["hash"].as_u64().unwrap()).unwrap();
    witness(&place, hash);
    let seen = json();
    assert_eq!((&seen["level"], &seen["witnessRevision"]), (&"proven".into(), &Value::from(3)));
    witness(&place, hash ^ 1);
    let other = drill_natively(&place, &[]);
    assert_eq!(other.status.code(), Some(3), "{}", told(&other));
    assert!(told(&other).contains("HashKV mismatch at revision 3"), "{}", told(&other));
    change(Path::new(&place.path("archive")), ".pack", |bytes| flip(bytes, 2));
    let damaged = drill_natively(&place, &[]);
    assert_eq!(damaged.status.code(), Some(3), "{}", told(&damaged));
}

/// Records `hash` as a member hash for the archive's newest restore point.
fn witness(place: &Place, hash: u32) {
    let store = Store::directory(Path::new(&place.path("archive"))).unwrap();
    let archive = Archive::open(store).unwrap();
    let listing = archive.list().unwrap();
    let facts = &listing.bases.last().unwrap().header.facts;
    let at = Moment(facts.state_at.0 + archive.witnesses().unwrap().len() as i64);
    let printed = MemberHash {
        cluster: facts.cluster,
        member: facts.member,
        term: facts.term,
        etcd_version: facts.etcd_version.clone(),
        revision: facts.last,
        compact: facts.compact,
        at,
        response: WitnessBody { hash, duration_ms: 1 },
    };
    archive.add_witness(facts.timeline, &printed, at).unwrap();
}

/// Both `agent --check` and the job run state whether a drill starts etcd.
#[test]
fn agent_reports_missing_etcd_binary() {
    let cluster = Cluster::start(Version::LATEST, Members(1));
    let place = Place::new();
    archived(&place, &cluster);
    let configure = |drill: &str| {
        let capture = "  capture: {enabled: false, bases: '@every 1000h'}";
        let archives = format!("  archives:\n  - place: HERE/archive\n    drill: {{{drill}}}");
        place.configure("agent", &cluster, "", &format!("{archives}\n{capture}\n"))
    };
    let check = |config: &Path| {
        let words = ["agent", "--check", "--config", config.to_str().unwrap()];
        rekindle(words).output().unwrap()
    };
    let named = check(&configure(&format!("etcd: {}", etcd())));
    assert!(told(&named).contains(&format!("starts {}", etcd())), "{}", told(&named));
    let probed = check(&configure("probes: [/shop/]"));
    assert_eq!(probed.status.code(), Some(2), "{}", told(&probed));
    assert!(told(&probed).contains("needs an etcd binary for --probe"), "{}", told(&probed));
    let config = configure("schedule: '@every 1s'");
    let checked = check(&config);
    assert!(told(&checked).contains("without starting etcd"), "{}", told(&checked));
    let mut agent = Guarding::start(&config);
    let line = agent.wait_for("drill-main: job succeeded");
    assert!(line.contains("only the files were checked"), "{line}");
    agent.stop();
    let records = place.records();
    let record = records.iter().find(|record| record["job"] == "drill-main").unwrap();
    assert_eq!(record["output"]["booted"], false, "{record}");
}

/// Each kind of corruption fails the next scheduled drill, and drills succeed again after the
/// repair.
#[test]
fn agent_runs_drills_and_raises_alerts() {
    std::thread::scope(|threads| {
        for damages in DAMAGES.chunks(DAMAGES.len() / 2) {
            threads.spawn(move || drill_and_alarm(damages));
        }
    });
}

/// Claims today's backup after a loss, so that the agent does not replace deleted data before a drill
/// has found it missing.
fn use_up_early_backup(place: &Place) {
    let (store, now) =
        (Store::directory(place.path("archive").as_ref()).unwrap(), Timestamp::now());
    let slot = now.to_zoned(jiff::tz::TimeZone::UTC).start_of_day().unwrap().timestamp();
    let run = JobRun { cluster: "prod".into(), job: "base-after-loss".into(), slot, attempt: 1 };
    let agent = AgentIdentity { id: "other".into(), host: "other".into() };
    assert!(run.claim(&store, &agent, now).unwrap());
}

fn drill_and_alarm(damages: &[Damage]) {
    let cluster = Cluster::start(Version::LATEST, Members(1));
    let place = Place::new();
    archived(&place, &cluster);
    let etcd = etcd();
    let config = place.configure(
        "agent",
        &cluster,
        "",
        &format!(
            "  archives:
  - place: HERE/archive
    drill: {{schedule: '@every 1s', etcd: {etcd}, probes: [/shop/]}}
  capture: {{enabled: false, bases: '@every 1000h'}}
"
        ),
    );
    use_up_early_backup(&place);
    let mut agent = Guarding::start(&config);
    agent.wait_for("drill-main: job succeeded");
    let records = place.records();
    let record = records.iter().find(|record| record["job"] == "drill-main").unwrap();
    assert_eq!(record["output"]["level"], "drilled", "{record}");
    let archive = PathBuf::from(place.path("archive"));
    for (kind, damage) in damages {
        let whole = files(&archive, "");
        let whole: Vec<_> =
            whole.into_iter().map(|path| (fs::read(&path).unwrap(), path)).collect();
        eprintln!("damage: {kind}");
        damage(&archive);
        // The next scheduled drill must report it. A file that the agent has written back before
        // that drill is deleted again.
        let reports = ["drill-main: job was refused", "drill-main: job failed after", "Wrote back"];
        while agent.wait_for_any(&reports).contains("Wrote back") {
            damage(&archive);
        }
        for (bytes, path) in
            whole.iter().filter(|(_, path)| !path.starts_with(archive.join("records")))
        {
            fs::write(path, bytes).unwrap();
        }
        agent.wait_for("drill-main: job succeeded");
    }
    let printed = agent.stop();
    let alarms =
        printed.iter().filter(|line| line.contains("ALERT prod: Job failed (JobFailed drill-main"));
    assert!(alarms.count() >= damages.len() / 2, "{printed:#?}");
}

/// A description of a corruption, and a function that applies it to an archive.
type Damage = (&'static str, fn(&Path));

/// Corruptions that failing disks or human errors can cause.
const DAMAGES: [Damage; 12] = [
    ("flipped bit in the base backups", |archive| change(archive, ".base", |bytes| flip(bytes, 2))),
    ("flipped bit in a header", |archive| change(archive, ".base", |bytes| flip(bytes, 100))),
    ("truncated base backups", |archive| {
        change(archive, ".base", |bytes| bytes.truncate(bytes.len() / 2));
    }),
    ("deleted base backups", |archive| remove(archive, ".base")),
    ("flipped bit in the packs", |archive| change(archive, ".pack", |bytes| flip(bytes, 2))),
    ("empty packs", |archive| change(archive, ".pack", Vec::clear)),
    ("extra bytes in the packs", |archive| change(archive, ".pack", |bytes| bytes.extend(b"more"))),
    ("deleted packs", |archive| remove(archive, ".pack")),
    ("zeroed packs", |archive| change(archive, ".pack", |bytes| bytes.fill(0))),
    ("swapped packs", |archive| {
        let packs = files(archive, ".pack");
        let first = fs::read(&packs[0]).unwrap();
        let last = fs::read(packs.last().unwrap()).unwrap();
        fs::write(&packs[0], last).unwrap();
        fs::write(packs.last().unwrap(), first).unwrap();
        // With only one pack, replace it with another file.
        if packs.len() == 1 {
            fs::copy(&files(archive, ".base")[0], &packs[0]).unwrap();
        }
    }),
    ("deleted archive.json and its copies", |archive| remove(archive, "archive.json")),
    ("invalid archive.json", |archive| fs::write(archive.join("archive.json"), "{}").unwrap()),
];

fn change(archive: &Path, end: &str, change: impl Fn(&mut Vec<u8>)) {
    for path in files(archive, end) {
        let mut bytes = fs::read(&path).unwrap();
        change(&mut bytes);
        fs::write(path, bytes).unwrap();
    }
}

fn flip(bytes: &mut [u8], part: usize) {
    let at = if part == 2 { bytes.len() / 2 } else { part };
    bytes[at] ^= 1;
}

fn remove(archive: &Path, end: &str) {
    files(archive, end).iter().for_each(|path| fs::remove_file(path).unwrap());
}
