//! Runs `salvage` on a damaged source, and compares its output and report with the original.

use super::database::{Database, read_buckets};
use super::workload::{Directory, Original};
use crate::harness::{done, rekindle};
use crate::restore::command::{KEEP_REVISION, database, identity, only, restore_alone};
use crate::restore::listing::listing;
use rekindle_etcd::{KeyValue, schema};
use rekindle_testkit::etcd::{Cluster, Members, Sites, etcdutl};
use serde_json::Value;
use std::collections::BTreeSet;
use std::fs;
use std::ops::Range;
use std::path::{Path, PathBuf};

/// What `salvage` is given.
#[derive(Clone, Copy, Debug)]
pub enum Form {
    DbFile,
    /// The data directory, with its WAL.
    DataDir,
}

/// The program that restores the output.
#[derive(Clone, Copy, Debug)]
pub enum Restorer {
    Rekindle,
    Etcdutl,
}

/// One damaged source. If the test fails, the case prints its description and its report.
pub struct Case<'a> {
    original: &'a Original,
    description: String,
    damaged: Vec<u8>,
    directory: tempfile::TempDir,
    source: PathBuf,
    /// The last JSON report.
    pub report: Value,
}

impl<'a> Case<'a> {
    pub fn new(original: &'a Original, damaged: Vec<u8>, form: Form, description: &str) -> Self {
        let directory = tempfile::tempdir().unwrap();
        let data_dir = directory.path().join("source");
        let (source, db) = match form {
            Form::DbFile => {
                fs::create_dir(&data_dir).unwrap();
                (data_dir.join("db"), data_dir.join("db"))
            }
            Form::DataDir => {
                original.data_dir.write(&data_dir);
                (data_dir.clone(), database(&data_dir))
            }
        };
        fs::write(db, &damaged).unwrap();
        let description = format!("{}, {form:?}, {description}", original.version);
        Self { original, description, damaged, directory, source, report: Value::Null }
    }

    pub fn source(&self) -> &Path {
        &self.source
    }

    pub fn output(&self) -> PathBuf {
        self.directory.path().join("salvaged.db")
    }

    pub fn has_loss(&self) -> bool {
        self.report["hasLoss"].as_bool().unwrap()
    }

    /// Whether the report has a range that was filled from this kind of origin.
    pub fn is_filled_from(&self, origin: &str) -> bool {
        self.report["filled"].as_array().unwrap().iter().any(|range| range["origin"] == origin)
    }

    /// The reason for which the report lists a key as uncertain.
    pub fn doubt(&self, key: &[u8]) -> Option<&str> {
        let mut listed = self.report["uncertainKeys"].as_array().unwrap().iter();
        let entry = listed.find(|entry| entry["key"].as_str().map(str::as_bytes) == Some(key))?;
        entry["reason"].as_str()
    }

    /// Runs the command once, checks that the source is unchanged, and returns the exit code and
    /// the standard error.
    pub fn run(&mut self, fills: &[&Path], flags: &[&str]) -> (Option<i32>, String) {
        let source = self.directory.path().join("source");
        let before = listing(&source);
        let mut command = rekindle(["salvage", "-w=json"]);
        command.arg(&self.source).arg("--output").arg(self.output()).args(flags);
        for fill in fills {
            command.arg("--fill-from").arg(fill);
        }
        let output = command.output().unwrap();
        self.report = serde_json::from_slice(&output.stdout).unwrap_or_default();
        assert_eq!(listing(&source), before, "the source was changed");
        let db = if self.source == source { database(&source) } else { self.source.clone() };
        assert!(fs::read(db).unwrap() == self.damaged, "the source was changed");
        (output.status.code(), String::from_utf8(output.stderr).unwrap())
    }

    /// Salvages the source, with `--accept-loss` if that is required, and returns the output.
    pub fn salvage(&mut self, fills: &[&Path]) -> Database {
        let (code, stderr) = self.run(fills, &[]);
        assert!(self.report["hasLoss"].is_boolean(), "no report, exit {code:?}: {stderr}");
        assert_eq!(code, Some(if self.has_loss() { 4 } else { 0 }), "{stderr}");
        if self.has_loss() {
            assert!(!self.output().exists() && self.report["output"].is_null());
            let mut refused = self.report.take();
            let (code, stderr) = self.run(fills, &["--accept-loss", "--allow-no-auth"]);
            assert_eq!(code, Some(0), "{stderr}");
            refused["output"] = self.report["output"].clone();
            assert_eq!(refused, self.report, "--accept-loss changed the report");
        }
        Database::new(fs::read(self.output()).unwrap())
    }

    /// Salvages the source, checks the output and the report against the original, and returns the
    /// output.
    pub fn check(&mut self, fills: &[&Path]) -> Database {
        let output = self.salvage(fills);
        let truth = &self.original.db;
        assert_eq!(self.report["revision"], output.hash.revision.get());
        let existing = output.last.keys().filter(|key| output.value(key).is_some());
        assert_eq!(self.report["keys"], existing.count());
        self.check_intact_records(&output);
        self.check_buckets(&output);
        for key in truth.last.keys().chain(output.last.keys()).collect::<BTreeSet<_>>() {
            assert!(
                truth.value(key) == output.value(key) || self.covers(key, &output),
                "{} differs, and is not reported: original {:?}, output {:?}",
                key.escape_ascii(),
                truth.last.get(key),
                output.last.get(key),
            );
        }
        let is_unchecked = truth.records.values().any(|record| self.is_unchecked(&record.leaf));
        if !self.has_loss() && !is_unchecked {
            assert_eq!(output.hash, truth.hash, "no loss is reported");
        }
        output
    }

    /// Whether the report lists a bucket as lost or uncertain.
    pub fn is_bucket_lost(&self, name: &[u8]) -> bool {
        let mut buckets = self.report["buckets"].as_array().unwrap().iter();
        buckets
            .any(|bucket| bucket["name"] == str::from_utf8(name).unwrap() && bucket["loss"] == true)
    }

    /// Checks that the report explains every difference in authentication, and every lost lease.
    fn check_buckets(&self, output: &Database) {
        let [truth, found] = [&self.original.db, output].map(|db| read_buckets(&db.bytes));
        // Changes after the last recovered key are reported as an uncertain end.
        let is_short = output.hash.revision < self.original.db.hash.revision;
        for name in [schema::AUTH, schema::AUTH_ROLES, schema::AUTH_USERS, schema::LEASE] {
            let has_all = truth[name].iter().all(|pair| found[name].contains(pair));
            let is_explained = self.is_bucket_lost(name) || (is_short && self.has_loss());
            assert!(has_all || is_explained, "{} differs", name.escape_ascii());
        }
    }

    /// Checks that the output has every live record of the undamaged leaves.
    fn check_intact_records(&self, output: &Database) {
        let truth = &self.original.db;
        for (at, record) in &truth.records {
            let key = KeyValue::parse(&record.message).unwrap().key;
            let is_current = !at.tombstone && truth.last[key] == *at;
            let is_live = is_current || at.revision.get() > truth.compact_revision();
            if is_live && self.is_intact(record.leaf.clone()) {
                let found = output.records.get(at).map(|found| &found.message);
                let page = record.leaf.start;
                assert!(found == Some(&record.message), "{at:?} of intact page {page} is lost");
            }
        }
    }

    /// Whether the report explains why a key differs from the original.
    fn covers(&self, key: &[u8], output: &Database) -> bool {
        let (truth, report) = (&self.original.db, &self.report);
        let last = truth.last.get(key);
        // A key without a record was deleted at the compact revision or earlier.
        let changed = last.map_or(truth.compact_revision(), |at| at.revision.get());
        let is_missing = report["missing"].as_array().unwrap().iter().any(|range| {
            (range["first"].as_i64().unwrap()..=range["last"].as_i64().unwrap()).contains(&changed)
        });
        let is_end_open =
            report["endUncertain"] == true || report["wal"]["notApplied"].as_u64() > Some(0);
        let is_same_version = last == output.last.get(key);
        self.doubt(key).is_some()
            || (is_missing && output.value(key).is_none())
            || (is_end_open && changed > output.hash.revision.get())
            || (is_same_version && self.is_unchecked(&truth.records[last.unwrap()].leaf))
    }

    fn is_intact(&self, pages: Range<usize>) -> bool {
        let at = self.original.db.offsets(pages);
        self.damaged.get(at.clone()) == Some(&self.original.db.bytes[at])
    }

    /// Whether an overflow page of a leaf has damage that only a second copy could reveal, and the
    /// report says that there are unchecked values.
    fn is_unchecked(&self, leaf: &Range<usize>) -> bool {
        let is_garbled = |page: usize| {
            let bytes = self.damaged.get(self.original.db.offsets(page..page + 1));
            !self.is_intact(page..page + 1)
                && bytes.is_some_and(|bytes| bytes.iter().any(|byte| *byte != 0))
        };
        self.report["uncheckedValues"].as_u64() > Some(0) && leaf.clone().skip(1).any(is_garbled)
    }

    /// Restores the output for one member, and checks the database with bbolt's own checker.
    pub fn restore(&self, restorer: Restorer) -> Sites {
        let (sites, output) = (Sites::new(Members(1)), self.output());
        let data_dir = only(&sites).data_dir();
        match restorer {
            Restorer::Rekindle => done(restore_alone(&output, &sites, &[KEEP_REVISION])),
            Restorer::Etcdutl => {
                let (output, data_dir) = (output.to_str().unwrap(), data_dir.to_str().unwrap());
                let args = ["snapshot", "restore", output, "--data-dir", data_dir];
                let args = args.map(str::to_owned).into_iter();
                etcdutl(self.original.version, args.chain(identity(&sites, only(&sites))))
            }
        };
        let answers = rekindle_testkit::oracle::check([database(data_dir).as_path()]);
        assert_eq!(answers[0].verdict, Ok(()));
        sites
    }

    /// Checks that etcd starts on the restored output, and accepts a write at the next revision.
    pub fn boot(&self, restorer: Restorer) {
        let cluster = Cluster::with(self.original.version).on(self.restore(restorer)).start();
        let put = cluster.etcdctl_json(["put", "written", "after the salvage"]);
        let next = self.report["revision"].as_i64().unwrap() + 1;
        assert_eq!(put["header"]["revision"], next, "restored with {restorer:?}");
    }
}

impl Drop for Case<'_> {
    fn drop(&mut self) {
        if !std::thread::panicking() {
            return;
        }
        let mut report = self.report.clone();
        if let Some(keys) = report.get_mut("uncertainKeys").and_then(Value::as_array_mut) {
            keys.truncate(10);
        }
        eprintln!("failed case: {}\nreport, with the first keys: {report}", self.description);
        if let Some(keep) = std::env::var_os("REKINDLE_KEEP") {
            let name = self.description.replace(|c: char| !c.is_ascii_alphanumeric(), "-");
            let kept = Path::new(&keep).join(name);
            Directory::read(self.directory.path()).write(&kept);
            fs::write(kept.join("original.db"), &self.original.db.bytes).unwrap();
            eprintln!("the files are kept in {}", kept.display());
        }
    }
}
