//! Compares `status`, `hashkv` and `restore` with etcdutl on etcd-shaped databases that the real
//! bbolt wrote.
//!
//! `REKINDLE_DATABASES` sets the number of databases. `cargo xtask soak --oracles` uses more.

use crate::harness;
use rekindle_bolt::Scan;
use rekindle_etcd::{Backend, KeyValue, RecordKey, schema};
use rekindle_testkit::{Version, oracle};
use serde_json::{Value, json};
use sha2::{Digest, Sha256};
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::{Command, Output};
use std::sync::{Arc, Mutex, Weak};
use tempfile::TempDir;

/// Default number of generated databases. Each has a different shape.
const DATABASES: u64 = 80;

/// One generated database, and the directory for its test outputs.
struct Case {
    seed: u64,
    source: PathBuf,
    directory: PathBuf,
    /// Revisions, counts and shape, as reported by the generator.
    facts: Value,
}

impl Case {
    fn path(&self, name: &str) -> PathBuf {
        self.directory.join(format!("{}-{name}", self.seed))
    }

    fn has(&self, bucket: &str) -> bool {
        let missing = self.facts["shape"]["missing"].as_array().unwrap();
        !missing.iter().any(|name| name == bucket)
    }

    fn number(&self, name: &str) -> i64 {
        self.facts[name].as_i64().unwrap()
    }

    /// The compact revision that a server would report; 0 if there is none.
    fn compact(&self) -> i64 {
        self.number("scheduled_compact_revision").max(self.number("finished_compact_revision"))
    }

    /// Whether this case is restored with a revision bump. Every second case is.
    fn is_bumped(&self) -> bool {
        self.seed.is_multiple_of(2)
    }
}

struct Databases {
    cases: Vec<Case>,
    _directory: TempDir,
}

/// The databases, shared by concurrent tests because generating them takes longer than checking
/// them.
fn databases() -> Arc<Databases> {
    static MADE: Mutex<Weak<Databases>> = Mutex::new(Weak::new());
    let mut made = MADE.lock().unwrap();
    made.upgrade().unwrap_or_else(|| {
        let databases = Arc::new(generate());
        *made = Arc::downgrade(&databases);
        databases
    })
}

fn generate() -> Databases {
    let directory = TempDir::new().unwrap();
    let path = |seed: u64| directory.path().join(format!("{seed}.db"));
    let count = std::env::var("REKINDLE_DATABASES").map_or(DATABASES, |text| text.parse().unwrap());
    let paths: Vec<_> = (0..count).map(|seed| (path(seed), seed)).collect();
    let jobs = paths.iter().map(|(path, seed)| (path.as_path(), *seed));
    let facts = oracle::generate(jobs, &json!({}));
    let case = |((source, seed), facts)| Case {
        seed,
        source,
        directory: directory.path().to_owned(),
        facts,
    };
    let cases = paths.into_iter().zip(facts).map(case).collect();
    Databases { cases, _directory: directory }
}

fn rekindle(args: &[&str]) -> Output {
    harness::rekindle(args).output().unwrap()
}

/// Runs etcdutl 3.7. Version 3.6 panics in `hashkv` if a record has a lease.
fn etcdutl(args: &[&str]) -> Output {
    Command::new(Version::V3_7.binary("etcdutl")).args(args).output().unwrap()
}

fn json_of(output: &Output) -> Value {
    serde_json::from_slice(&output.stdout).unwrap_or_else(|_| panic!("{output:?}"))
}

fn text(path: &Path) -> &str {
    path.to_str().unwrap()
}

#[test]
fn status_matches_etcdutl() {
    let databases = databases();
    for case in &databases.cases {
        let ours = rekindle(&["status", text(&case.source), "-w", "json"]);
        // A database without the `key` bucket is not an etcd database.
        if !case.has("key") {
            assert_eq!(ours.status.code(), Some(3), "seed {}", case.seed);
            continue;
        }
        let ours = json_of(&ours);
        assert_eq!(ours["sound"], true, "seed {}: {}", case.seed, ours["findings"]);
        assert_eq!(ours["records"], case.facts["records"], "seed {}", case.seed);
        let theirs = etcdutl(&["snapshot", "status", text(&case.source), "-w", "json"]);
        if !case.has("meta") {
            // etcdutl needs the `meta` bucket to read the version.
            assert!(!theirs.status.success(), "seed {}", case.seed);
            continue;
        }
        let theirs = json_of(&theirs);
        for field in ["hash", "revision", "totalKey", "totalSize"] {
            assert_eq!(ours[field], theirs[field], "seed {}, {field}", case.seed);
        }
        let version = theirs["version"].as_str().unwrap_or_default();
        assert_eq!(ours["version"], version, "seed {}", case.seed);
    }
}

#[test]
fn hashkv_matches_etcdutl() {
    let databases = databases();
    for case in &databases.cases {
        if !case.has("key") {
            continue;
        }
        let (latest, compact) = (case.number("revision"), case.compact());
        let others = [(latest + compact) / 2, compact, compact - 1, latest + 1];
        for revision in [0, others[case.seed as usize % others.len()].max(0)] {
            let revision = format!("--rev={revision}");
            let ours = rekindle(&["hashkv", text(&case.source), "-w", "json", &revision]);
            // etcdutl opens its input for writing, and compacts it.
            let copy = case.path("copy.db");
            std::fs::copy(&case.source, &copy).unwrap();
            let theirs = etcdutl(&["hashkv", text(&copy), "-w", "json", &revision]);
            let what = format!("seed {}, {revision}: {ours:?} {theirs:?}", case.seed);
            assert_eq!(ours.status.success(), theirs.status.success(), "{what}");
            if ours.status.success() {
                assert_eq!(json_of(&ours), json_of(&theirs), "{what}");
            }
        }
    }
}

const MEMBERS: &[&str] = &[
    "--name=b",
    "--initial-cluster=a=http://127.0.0.1:1,b=http://127.0.0.1:2,b=http://127.0.0.1:3",
    "--initial-advertise-peer-urls=http://127.0.0.1:3,http://127.0.0.1:2",
    "--initial-cluster-token=token",
    "--skip-hash-check",
];

/// Restores a case with both tools. Returns both data directories, or `None` if the case is not
/// restorable by both.
fn restore(case: &Case) -> Option<(PathBuf, PathBuf)> {
    let run = |program: fn(&[&str]) -> Output, verb: &[&'static str], directory: &Path| {
        let data_dir = format!("--data-dir={}", directory.display());
        let mut args = verb.to_vec();
        args.extend([text(&case.source), &data_dir]);
        args.extend(MEMBERS);
        match case.is_bumped() {
            true => args.extend(["--bump-revision=1000000", "--mark-compacted"]),
            false => args.push("--bump-revision=0"),
        }
        program(&args)
    };
    let (ours, theirs) = (case.path("ours"), case.path("theirs"));
    let made = run(rekindle, &["restore"], &ours);
    if !case.has("key") {
        assert_eq!(made.status.code(), Some(3), "seed {}", case.seed);
        assert!(!ours.exists(), "seed {}", case.seed);
        return None;
    }
    assert!(made.status.success(), "seed {}: {made:?}", case.seed);
    let made = run(etcdutl, &["snapshot", "restore"], &theirs);
    made.status.success().then_some((ours, theirs))
}

#[test]
fn restored_content_matches_etcdutl() {
    let databases = databases();
    let mut restored = Vec::new();
    for case in &databases.cases {
        if let Some((ours, theirs)) = restore(case) {
            assert_eq!(listing(&ours), listing(&theirs), "seed {}", case.seed);
            // Hundreds of WALs with 64 MB preallocated each would fill many disks.
            for data_dir in [&ours, &theirs] {
                std::fs::remove_dir_all(data_dir.join("member/wal")).unwrap();
            }
            restored.push((case, ours, theirs));
        }
    }
    // etcdutl cannot restore those that lack a bucket it needs; most must remain.
    assert!(restored.len() > databases.cases.len() / 2, "only {} were restored", restored.len());
    let db = |directory: &PathBuf| directory.join("member/snap/db");
    let ours: Vec<_> = restored.iter().map(|(_, ours, _)| db(ours)).collect();
    let theirs: Vec<_> = restored.iter().map(|(_, _, theirs)| db(theirs)).collect();
    for (answer, path) in oracle::check(ours.iter().map(PathBuf::as_path)).iter().zip(&ours) {
        assert_eq!(answer.verdict, Ok(()), "bbolt check of {}", path.display());
    }
    let dumps = oracle::dump(ours.iter().map(PathBuf::as_path))
        .into_iter()
        .zip(oracle::dump(theirs.iter().map(PathBuf::as_path)));
    for ((case, _, their_directory), (ours, mut theirs)) in restored.iter().zip(dumps) {
        if case.is_bumped() {
            let (count, sha256) = live_records(&db(their_directory));
            let key = theirs.get_mut("key").unwrap();
            (key["count"], key["sha256"]) = (count.into(), sha256.into());
        }
        check_content(case, ours, theirs);
    }
}

/// The count and the oracle's digest of the records that remain of etcdutl's bumped database once etcd has compacted it.
fn live_records(database: &Path) -> (usize, String) {
    let backend = Backend::open(std::fs::read(database).unwrap()).unwrap();
    let bucket = backend.bucket(schema::KEY).unwrap().unwrap();
    let (mut scan, mut records) = (Scan::new(backend.db(), &bucket), Vec::new());
    while let Some(leaf) = scan.next_leaf().unwrap() {
        records.extend(leaf.pairs().map(|pair| (pair.key.to_vec(), pair.value.to_vec())));
    }
    let bump = records.pop().unwrap();
    let by_name =
        |record: (Vec<u8>, Vec<u8>)| (KeyValue::parse(&record.1).unwrap().key.to_vec(), record);
    let newest: BTreeMap<_, _> = records.into_iter().map(by_name).collect();
    let is_put = |(key, _): &(Vec<u8>, Vec<u8>)| !RecordKey::parse(key).unwrap().tombstone;
    let live: BTreeMap<_, _> = newest.into_values().filter(is_put).chain([bump]).collect();
    let mut digest = Sha256::new();
    for bytes in live.iter().flat_map(|(key, value)| [key, value]) {
        digest.update((bytes.len() as u64).to_be_bytes());
        digest.update(bytes);
    }
    (live.len(), digest.finalize().iter().map(|byte| format!("{byte:02x}")).collect())
}

type Buckets = BTreeMap<String, Value>;

/// Checks that both databases are equal, except for entries that we deliberately change and etcdutl
/// keeps.
fn check_content(case: &Case, mut ours: Buckets, mut theirs: Buckets) {
    for bucket in ["meta", "cluster", "alarm"] {
        let pairs = |dump: &mut Buckets| {
            let pairs = dump.remove(bucket).map_or(json!([]), |bucket| bucket["pairs"].clone());
            let pairs: Option<Vec<(String, String)>> = serde_json::from_value(pairs).unwrap();
            let mut pairs = pairs.unwrap_or_default();
            pairs.retain(|(key, _)| !is_changed(case, bucket, key));
            pairs
        };
        assert_eq!(pairs(&mut ours), pairs(&mut theirs), "seed {}, {bucket}", case.seed);
    }
    // If the compact revision is above the newest record, we bump from the higher of the two.
    if case.is_bumped() && case.compact() >= case.number("revision") {
        ours.remove("key");
        theirs.remove("key");
    }
    assert_eq!(ours, theirs, "seed {}", case.seed);
}

fn is_changed(case: &Case, bucket: &str, key: &str) -> bool {
    let hex = |text: &str| text.bytes().map(|byte| format!("{byte:02x}")).collect::<String>();
    match bucket {
        // The old cluster's voters, which etcdutl leaves.
        "meta" if key == hex("confState") => true,
        "meta" => {
            case.is_bumped()
                && ["scheduledCompactRev", "finishedCompactRev"].map(hex).contains(&key.to_owned())
        }
        "cluster" => key == hex("downgrade"),
        // NOSPACE (kind 1) is cleared where the database fits its quota.
        "alarm" => key.ends_with("1001"),
        _ => false,
    }
}

/// Lists each path under `directory` with its mode and file type.
fn listing(directory: &Path) -> Vec<String> {
    let found =
        Command::new("find").args([text(directory), "-printf", "%P %m %y\n"]).output().unwrap();
    let found = String::from_utf8(found.stdout).unwrap();
    let mut lines: Vec<_> = found.lines().map(str::to_owned).collect();
    lines.sort();
    lines
}
