//! Compares the replay of a WAL with etcd: an older database plus the WAL of a random workload must
//! give the HashKV, the leases and the authentication of the server that ran the workload. Both
//! `salvage` and `restore` are compared.

use super::database::{Database, read_buckets};
use super::oracle::{Case, Form, Restorer};
use super::workload::{Original, Random};
use crate::harness::done;
use crate::restore::booted::{current_database, hashes};
use crate::restore::command::{KEEP_REVISION, database, only, restore_alone};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use rekindle_etcd::{Revision, schema};
use rekindle_testkit::Version;
use rekindle_testkit::etcd::{Cluster, Members, ROOT_PASSWORD, ROOT_USER, Sites};
use serde_json::{Value, json};
use std::fs;
use std::io::{Read, Write};
use std::net::TcpStream;

/// Few keys, values and leases, so that requests collide and comparisons go both ways.
const KEYS: usize = 12;
const VALUES: usize = 3;
const LEASES: usize = 4;
const REQUESTS_PER_ROUND: usize = 200;

/// Sends random requests through etcd's JSON gateway, which accepts every form of request.
struct Workload {
    address: String,
    random: Random,
    revision: usize,
    /// Whether puts may keep the value or the lease. etcd panics if the same transaction has deleted
    /// the key, and does not refuse that if the range has no end. Such requests have no such range.
    may_keep: bool,
}

impl Workload {
    /// Sends a request. etcd may refuse it, before or after it is written to the WAL.
    fn send(&mut self, path: &str, request: &Value) {
        let body = request.to_string();
        let head = format!("POST /v3/{path} HTTP/1.0\r\nHost: {}\r\n", self.address);
        let request = format!("{head}Content-Length: {}\r\n\r\n{body}", body.len());
        let mut stream = TcpStream::connect(&self.address).unwrap();
        stream.write_all(request.as_bytes()).unwrap();
        let mut response = String::new();
        stream.read_to_string(&mut response).unwrap();
        let body = response.split_once("\r\n\r\n").unwrap().1;
        let body: Value = serde_json::from_str(body).unwrap_or_else(|_| panic!("{response}"));
        if let Some(revision) = body["header"]["revision"].as_str() {
            self.revision = revision.parse().unwrap();
        }
    }

    fn name(&mut self, count: usize) -> String {
        STANDARD.encode(format!("{:02}", self.random.within(0..count)))
    }

    /// A key, a range that may be empty, or all keys from one on.
    fn keys(&mut self) -> Value {
        let end = match self.random.within(0..12) {
            0 if !self.may_keep => STANDARD.encode([0]),
            1..3 => self.name(KEYS),
            _ => String::new(),
        };
        json!({"key": self.name(KEYS), "range_end": end})
    }

    fn put(&mut self) -> Value {
        let (key, value) = (self.name(KEYS), self.name(VALUES));
        let lease = self.random.within(1..LEASES + 1);
        match self.random.within(0..10) {
            0 if self.may_keep => json!({"key": key, "ignore_value": true}),
            1 if self.may_keep => json!({"key": key, "value": value, "ignore_lease": true}),
            2..5 => json!({"key": key, "value": value, "lease": lease}),
            _ => json!({"key": key, "value": value}),
        }
    }

    fn compare(&mut self) -> Value {
        let recent = self.revision.saturating_sub(self.random.within(0..10));
        let revision = self.random.pick(&[0, recent, recent]);
        let (target, field, operand) = match self.random.within(0..5) {
            0 => ("VERSION", "version", json!(self.random.within(0..3))),
            1 => ("CREATE", "create_revision", json!(revision)),
            2 => ("MOD", "mod_revision", json!(revision)),
            3 => ("LEASE", "lease", json!(self.random.within(0..LEASES))),
            _ => ("VALUE", "value", json!(self.name(VALUES))),
        };
        let mut compare = self.keys();
        compare["target"] = json!(target);
        compare[field] = operand;
        compare["result"] = json!(self.random.pick(&["EQUAL", "GREATER", "LESS", "NOT_EQUAL"]));
        compare
    }

    fn branch(&mut self, depth: usize) -> Vec<Value> {
        let count = self.random.within(0..4);
        let op = |_| match self.random.within(0..8) {
            0 => json!({"request_range": self.keys()}),
            1 => json!({"request_delete_range": self.keys()}),
            2 if depth < 2 => json!({"request_txn": self.txn(depth + 1)}),
            _ => json!({"request_put": self.put()}),
        };
        (0..count).map(op).collect()
    }

    fn txn(&mut self, depth: usize) -> Value {
        let compares: Vec<_> = (0..self.random.within(0..3)).map(|_| self.compare()).collect();
        json!({"compare": compares, "success": self.branch(depth), "failure": self.branch(depth)})
    }

    fn round(&mut self) {
        for _ in 0..REQUESTS_PER_ROUND {
            let lease = self.random.within(1..LEASES + 1);
            self.may_keep = self.random.pick(&[true, false]);
            let (path, request) = match self.random.within(0..30) {
                0..3 => ("lease/grant", json!({"ID": lease, "TTL": 36_000 + self.revision})),
                3..5 => ("lease/revoke", json!({"ID": lease})),
                5 => {
                    // The revision may be compacted already, or in the future.
                    let revision = (self.revision + 3).saturating_sub(self.random.within(0..40));
                    ("kv/compaction", json!({"revision": revision.max(1), "physical": true}))
                }
                6..8 => ("kv/deleterange", self.keys()),
                8..14 => ("kv/put", self.put()),
                _ => ("kv/txn", self.txn(0)),
            };
            self.send(path, &request);
        }
        // At the compact revision itself, etcd's versions report different hashes.
        self.send("kv/put", &json!({"key": STANDARD.encode("last")}));
    }
}

fn check_version(version: Version) {
    let seeds = std::env::var("REKINDLE_SALVAGE_SEEDS").map_or(1, |seeds| seeds.parse().unwrap());
    let shift = Version::ALL.iter().position(|each| *each == version).unwrap() as u64;
    (0..seeds).for_each(|seed: u64| check_seed(version, seed << 8 | shift));
}

fn check_seed(version: Version, seed: u64) {
    let cluster = Cluster::with(version).flag("--bcrypt-cost=4").start();
    let root = format!("{ROOT_USER}:{ROOT_PASSWORD}");
    cluster.etcdctl(["user", "add", &root]);
    cluster.etcdctl(["user", "grant-role", ROOT_USER, "root"]);
    let address = cluster.member(0).client_address();
    let mut workload = Workload { address, random: Random(seed), revision: 1, may_keep: false };
    let mut older = Vec::new();
    for _ in 0..3 {
        older.push(current_database(&cluster));
        workload.round();
    }
    cluster.etcdctl(["auth", "enable"]);
    cluster.etcdctl(["--user", &root, "put", "protected", "by root"]);
    cluster.etcdctl(["--user", &root, "auth", "disable"]);
    workload.round();
    let served = hashes(&cluster, workload.revision as i64)[0];
    let original = Original::stop(&cluster);
    assert!(workload.revision > REQUESTS_PER_ROUND, "most requests were refused");

    let check = |output: &Database| {
        let compact_revision = output.hash.compact_revision.map_or(-1, Revision::get);
        assert_eq!(output.hash.revision.get(), workload.revision as i64);
        assert_eq!(compact_revision, served.compact_revision);
        assert_eq!(u64::from(output.hash.hash), served.hash);
        let [found, truth] = [output, &original.db].map(|db| read_buckets(&db.bytes));
        for name in [schema::LEASE, schema::AUTH] {
            assert_eq!(found[name], truth[name], "{}", name.escape_ascii());
        }
    };
    for (round, bytes) in older.into_iter().enumerate() {
        let description = format!("seed {seed}, database before round {round}");
        let mut case = Case::new(&original, bytes, Form::DataDir, &description);
        let output = case.salvage(&[]);
        assert!(!case.has_loss());
        check(&output);

        let sites = Sites::new(Members(1));
        let plan = done(restore_alone(case.source(), &sites, &[KEEP_REVISION]));
        assert!(!plan.contains("will be lost"), "{plan}");
        check(&Database::new(fs::read(database(only(&sites).data_dir())).unwrap()));
        // etcd boots one result of each command.
        let sites = match round {
            0 => case.restore(Restorer::Rekindle),
            1 => sites,
            _ => continue,
        };
        let restored = Cluster::with(version).on(sites).start();
        assert_eq!(hashes(&restored, workload.revision as i64), [served]);
        restored.etcdctl(["put", "written", "after the replay"]);
    }
}

#[test]
fn replay_equals_etcd_3_4() {
    check_version(Version::V3_4);
}

#[test]
fn replay_equals_etcd_3_5() {
    check_version(Version::V3_5);
}

#[test]
fn replay_equals_etcd_3_6() {
    check_version(Version::V3_6);
}

#[test]
fn replay_equals_etcd_3_7() {
    check_version(Version::V3_7);
}
