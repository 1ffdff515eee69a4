//! Compares the replay of a WAL with etcd: an older database plus the WAL of a random workload must
//! give the HashKV, the leases, the users and the roles of the server that ran the workload. Both
//! `salvage` and `restore` are compared.

use super::database::{Database, read_buckets};
use super::oracle::{Case, Form, Restorer};
use super::workload::{Original, Random, Writer};
use crate::harness::done;
use crate::restore::booted::{current_database, hashes};
use crate::restore::command::{KEEP_REVISION, database, only, restore_alone};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use rekindle_etcd::digest::DIGEST_BYTES;
use rekindle_etcd::{Revision, schema};
use rekindle_testkit::Version;
use rekindle_testkit::etcd::{Cluster, Members, ROOT_PASSWORD, ROOT_USER, Sites};
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::fs;
use std::io::{Read, Write};
use std::net::TcpStream;

/// Few keys, values and leases, so that requests collide and comparisons go both ways.
const KEYS: usize = 12;
const VALUES: usize = 3;
const LEASES: usize = 4;
const REQUESTS_PER_ROUND: usize = 200;
/// The users and roles that the workload creates, changes and deletes.
const USERS: [&str; 3] = ["ann", "bob", "eve"];
const ROLES: [&str; 3] = ["a", "b", "c"];
/// A user who may read and write all keys, without the root role.
const WRITER: &str = "writer";

/// Sends random requests through etcd's JSON gateway, which accepts every form of request.
struct Workload {
    address: String,
    random: Random,
    revision: usize,
    /// Whether puts may keep the value or the lease. etcd panics if the same transaction has deleted
    /// the key, and does not refuse that if the range has no end. Such requests have no such range.
    may_keep: bool,
    version: Version,
    /// The user who sends the requests; `None` while authentication is off.
    user: Option<&'static str>,
    /// The last token of each user. Every change of users or roles makes it outdated.
    tokens: BTreeMap<&'static str, String>,
}

impl Workload {
    /// Sends a request. etcd may refuse it, before or after it is written to the WAL.
    fn send(&mut self, path: &str, request: &Value) -> Value {
        let body = request.to_string();
        let token = self.user.and_then(|user| self.tokens.get(user));
        let token = token.map(|token| format!("Authorization: {token}\r\n")).unwrap_or_default();
        let head = format!("POST /v3/{path} HTTP/1.0\r\nHost: {}\r\n{token}", self.address);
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
        body
    }

    /// Continues as `user`, with a new token if that user exists.
    fn log_in(&mut self, user: &'static str) {
        self.user = None;
        let answer =
            self.send("auth/authenticate", &json!({"name": user, "password": ROOT_PASSWORD}));
        self.tokens.extend(answer["token"].as_str().map(|token| (user, token.to_owned())));
        self.user = Some(user);
    }

    /// Whether the user may lack permissions that only some patch releases check in a transaction.
    fn depends_on_release(&self) -> bool {
        self.version != Version::V3_7 && self.user.is_some_and(|user| user != WRITER)
    }

    /// Changes a user or a role. Most changes grant access, so that many writes succeed.
    fn administer(&mut self) {
        let (name, role) = (self.random.pick(&USERS), self.random.pick(&ROLES));
        let first = self.random.within(0..KEYS);
        let end = match self.random.within(0..4) {
            0 => Vec::new(),
            1 => vec![0],
            more => format!("{:02}", first + 2 * more).into_bytes(),
        };
        let (key, end) = (STANDARD.encode(format!("{first:02}")), STANDARD.encode(end));
        let kind = self.random.pick(&["READ", "WRITE", "READWRITE", "READWRITE"]);
        let (path, request) = match self.random.within(0..24) {
            0..3 => ("user/add", json!({"name": name, "password": ROOT_PASSWORD})),
            3 => ("user/delete", json!({"name": self.random.pick(&[name, ROOT_USER])})),
            4 => ("user/changepw", json!({"name": name, "password": ROOT_PASSWORD})),
            5..10 => ("user/grant", json!({"user": name, "role": role})),
            10 => ("user/revoke", json!({"name": name, "role": role})),
            11..13 => ("role/add", json!({"name": role})),
            13 => ("role/delete", json!({"role": role})),
            14..16 => {
                let held = self.send("auth/role/get", &json!({"role": role}))["perm"][0].clone();
                (
                    "role/revoke",
                    json!({"role": role, "key": held["key"], "range_end": held["range_end"]}),
                )
            }
            _ => {
                let permission = json!({"permType": kind, "key": key, "range_end": end});
                ("role/grant", json!({"name": role, "perm": permission}))
            }
        };
        self.send(&format!("auth/{path}"), &request);
    }

    /// Sends the requests of several users, some with outdated tokens, between changes of their rights.
    fn round_of_users(&mut self) {
        for _ in 0..REQUESTS_PER_ROUND / 5 {
            // An ordinary user's change is refused.
            let administrator = self.random.pick(&[ROOT_USER, ROOT_USER, ROOT_USER, WRITER]);
            self.log_in(administrator);
            self.administer();
            for _ in 0..2 {
                let user = self.random.pick(&[USERS[0], USERS[1], USERS[2], WRITER]);
                self.user = Some(user);
                if self.random.within(0..6) > 0 {
                    self.log_in(user);
                }
                (0..3).for_each(|_| self.step());
            }
        }
        self.user = None;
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
        let key = self.name(KEYS);
        // Whether etcd permits a range that ends before its start depends on the shape of a tree.
        let is_reversed = |end: &[u8]| end.len() > 1 && *end < *STANDARD.decode(&key).unwrap();
        let is_dropped = self.user.is_some() && is_reversed(&STANDARD.decode(&end).unwrap());
        json!({"key": key, "range_end": if is_dropped { "" } else { &end }})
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

    /// Sometimes asks for the previous values, which needs the permission to read.
    fn with_previous(&mut self, request: fn(&mut Self) -> Value) -> Value {
        let mut request = request(self);
        request["prev_kv"] = json!(self.random.within(0..4) == 0);
        request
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
            1 => json!({"request_delete_range": self.with_previous(Self::keys)}),
            _ if self.depends_on_release() => json!({"request_put": {"key": self.name(KEYS)}}),
            2 if depth < 2 => json!({"request_txn": self.txn(depth + 1)}),
            _ => json!({"request_put": self.with_previous(Self::put)}),
        };
        (0..count).map(op).collect()
    }

    fn txn(&mut self, depth: usize) -> Value {
        let compares: Vec<_> = (0..self.random.within(0..3)).map(|_| self.compare()).collect();
        json!({"compare": compares, "success": self.branch(depth), "failure": self.branch(depth)})
    }

    fn step(&mut self) {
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
            6..8 => ("kv/deleterange", self.with_previous(Self::keys)),
            8..14 => ("kv/put", self.with_previous(Self::put)),
            _ => ("kv/txn", self.txn(0)),
        };
        self.send(path, &request);
    }

    fn round(&mut self) {
        (0..REQUESTS_PER_ROUND).for_each(|_| self.step());
        // At the compact revision itself, etcd's versions report different hashes.
        self.send("kv/put", &json!({"key": STANDARD.encode("last")}));
    }
}

/// A value of `authUsers`. In etcd 3.4 each member hashes a password with its own salt, which is cut out.
fn without_salt(version: Version, user: &[u8]) -> Vec<u8> {
    match user.windows(4).position(|part| part == b"$2a$") {
        Some(at) if version == Version::V3_4 => [&user[..at], &user[at + 60..]].concat(),
        _ => user.to_vec(),
    }
}

fn check_version(version: Version) {
    let seeds = std::env::var("REKINDLE_SALVAGE_SEEDS").map_or(1, |seeds| seeds.parse().unwrap());
    let shift = Version::ALL.iter().position(|each| *each == version).unwrap() as u64;
    (0..seeds).for_each(|seed: u64| check_seed(version, seed << 8 | shift));
}

fn check_seed(version: Version, seed: u64) {
    let directory = tempfile::tempdir().unwrap();
    let [key, snapshot] = ["key", "snapshot"].map(|name| directory.path().join(name));
    fs::write(&key, "signs the tokens").unwrap();
    // Unlike a simple token, a JWT keeps the auth revision of its login.
    let tokens = format!("--auth-token=jwt,sign-method=HS256,priv-key={}", key.display());
    let (cluster, _) =
        Writer::start(Cluster::with(version).flag("--bcrypt-cost=4").flag(tokens), seed);
    let root = format!("{ROOT_USER}:{ROOT_PASSWORD}");
    let address = cluster.member(0).client_address();
    let mut workload = Workload {
        address,
        random: Random(seed),
        revision: 1,
        may_keep: false,
        version,
        user: None,
        tokens: BTreeMap::new(),
    };
    let mut older = Vec::new();
    for _ in 0..2 {
        older.push(current_database(&cluster));
        workload.round();
    }
    // A replay of etcd 3.4 hashes passwords at the cost of this one.
    cluster.etcdctl(["user", "add", &root]);
    for (name, role) in USERS.into_iter().zip(ROLES).chain([(WRITER, WRITER)]) {
        workload.send("auth/user/add", &json!({"name": name, "password": ROOT_PASSWORD}));
        workload.send("auth/role/add", &json!({"name": role}));
        workload.send("auth/user/grant", &json!({"user": name, "role": role}));
    }
    cluster.etcdctl(["role", "grant-permission", WRITER, "--from-key", "readwrite", "0"]);
    (0..20).for_each(|_| workload.administer());
    workload.send("auth/user/add", &json!({"name": ROOT_USER, "password": ROOT_PASSWORD}));
    cluster.etcdctl(["user", "grant-role", ROOT_USER, "root"]);
    cluster.etcdctl(["auth", "enable"]);
    cluster.etcdctl(["--user", &root, "snapshot", "save", snapshot.to_str().unwrap()]);
    let saved = fs::read(&snapshot).unwrap();
    older.push(saved[..saved.len() - DIGEST_BYTES].to_vec());
    let before = workload.revision;
    workload.round_of_users();
    assert!(workload.revision > before + 20, "most requests of the users were refused");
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
        for name in [schema::LEASE, schema::AUTH, schema::AUTH_ROLES] {
            assert_eq!(found[name], truth[name], "{}", name.escape_ascii());
        }
        let [found, truth] = [found, truth].map(|buckets| {
            let users = buckets[schema::AUTH_USERS].iter();
            users.map(|(_, user)| without_salt(version, user)).collect::<Vec<_>>()
        });
        assert_eq!(found, truth);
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
        restored.etcdctl(["auth", "enable"]);
        restored.etcdctl(["--user", &format!("{WRITER}:{ROOT_PASSWORD}"), "put", "by", "a user"]);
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
