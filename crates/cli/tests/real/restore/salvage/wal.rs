//! Tests what a salvage takes from the WAL: the writes of Kubernetes, all keys, and values.

use super::oracle::{Case, Form, Restorer};
use super::workload::{Original, committing_every};
use crate::harness::done;
use crate::restore::booted::current_database;
use crate::restore::command::restore_alone;
use rekindle_bolt::{BulkWriter, Layout};
use rekindle_client::{Client, Compare, CompareIs, Config, Op, Put, Txn};
use rekindle_etcd::schema;
use rekindle_testkit::Version;
use rekindle_testkit::content::noise;
use rekindle_testkit::etcd::{Cluster, Members, Sites};
use std::ops::Range;

const VERSION: Version = Version::LATEST;
const LARGE_KEY: &str = "/registry/secrets/default/release";

/// Puts each value if its key has that version, as an API server writes.
fn write_if(cluster: &Cluster, writes: impl IntoIterator<Item = (String, i64, Vec<u8>)>) {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    let client = Client::new(Config::new([cluster.member(0).client_url()])).unwrap();
    for (key, version, value) in writes {
        let condition = Compare::version(key.clone(), CompareIs::Equal, version);
        let txn = Txn::new().when(condition).then(Op::Put(Put::new(key, value)));
        runtime.block_on(client.txn(txn)).unwrap();
    }
}

fn create(cluster: &Cluster, numbers: Range<u64>) {
    let write = |number| (format!("/registry/configmaps/default/c{number}"), 0, noise(number, 300));
    write_if(cluster, numbers.map(write));
}

/// A database with these empty buckets.
fn database_with(buckets: &[&[u8]]) -> Vec<u8> {
    let mut writer = BulkWriter::new(Vec::new(), Layout::new(4096, 4096).unwrap()).unwrap();
    for name in buckets {
        writer = writer.bucket(name).unwrap().finish().unwrap();
    }
    let mut file = writer.finish().unwrap();
    file.out[..file.metas.len()].copy_from_slice(&file.metas);
    file.out
}

#[test]
fn conditional_writes_are_recovered_into_an_older_or_empty_database() {
    let cluster = Cluster::with(VERSION).flag("--snapshot-count=50").start();
    create(&cluster, 0..20);
    let older = current_database(&cluster);
    create(&cluster, 20..120);
    let original = Original::stop(&cluster);
    // etcd leaves only the bucket `meta` if it fails to start on a file without bytes.
    let empty = [Vec::new(), database_with(&[]), database_with(&[schema::META])];
    for bytes in empty.iter().cloned().chain([older]) {
        let description = format!("{} bytes", bytes.len());
        let mut case = Case::new(&original, bytes, Form::DataDir, &description);
        assert_eq!(case.salvage(&[]).hash, original.db.hash);
        assert!(!case.has_loss() && case.report["keys"] == 120);
    }
    let mut case = Case::new(&original, database_with(&[schema::META]), Form::DataDir, "boot");
    case.salvage(&[]);
    case.boot(Restorer::Etcdutl);

    for bytes in empty.into_iter().chain([database_with(&[schema::KEY, schema::META])]) {
        let mut case = Case::new(&original, bytes, Form::DbFile, "no WAL");
        let (code, stderr) = case.run(&[], &["--accept-loss"]);
        assert!(code == Some(3) && stderr.contains("no key can be recovered"), "{stderr}");
        assert!(!case.output().exists());
    }
}

/// Replaces every occurrence of `old`, also in freed pages, so that only the WAL reveals it.
fn overwrite(bytes: &[u8], old: &[u8], new: &[u8]) -> Vec<u8> {
    let places = bytes.windows(old.len()).enumerate().filter(|(_, found)| *found == old);
    let mut changed = bytes.to_vec();
    places.for_each(|(at, _)| changed[at..at + new.len()].copy_from_slice(new));
    assert!(changed != bytes, "the value was not found");
    changed
}

#[test]
fn the_wal_corrects_a_wrong_value() {
    let cluster = committing_every(VERSION, 1).start();
    let first = noise(1000, 40_000);
    let mut second = first.clone();
    second[20_000..20_100].copy_from_slice(&noise(1001, 100));
    create(&cluster, 0..5);
    write_if(&cluster, [(LARGE_KEY.to_owned(), 0, first.clone())]);
    create(&cluster, 5..10);
    write_if(&cluster, [(LARGE_KEY.to_owned(), 1, second.clone())]);
    create(&cluster, 10..15);
    let original = Original::stop(&cluster);
    let (block, small) = (20_000..20_100, noise(7, 300));
    for (old, new, description) in [
        (&second[block.clone()], &noise(1002, 100)[..], "other data"),
        (&second[block.clone()], &first[block], "the block of the previous version"),
        (&small[..], b"small", "a value inside a page"),
    ] {
        let mut damaged = overwrite(&original.db.bytes, old, new);
        damaged[..2 * original.db.meta.page_size].fill(0);
        let mut case = Case::new(&original, damaged, Form::DataDir, description);
        assert_eq!(case.salvage(&[]).hash, original.db.hash);
        assert_eq!([&case.report["replacedValues"], &case.report["uncheckedValues"]], [1, 0]);
    }
}

/// After a restore, a client repeats its creations, which all fail. They look like the entries that
/// wrote the records, so a value that differs must not be taken from them.
#[test]
fn a_refused_transaction_never_replaces_a_value() {
    let directory = tempfile::tempdir().unwrap();
    let snapshot = directory.path().join("snapshot.db");
    let bootstrap = |cluster: &Cluster, time: &str| {
        create(cluster, 0..5);
        write_if(cluster, [("started".to_owned(), 0, time.into())]);
    };
    let before = Cluster::with(VERSION).start();
    bootstrap(&before, "08:00");
    before.etcdctl(["snapshot", "save", snapshot.to_str().unwrap()]);
    let sites = Sites::new(Members(1));
    done(restore_alone(&snapshot, &sites, &["--bump-revision=0"]));
    let cluster = Cluster::with(VERSION).on(sites).start();
    bootstrap(&cluster, "09:00");
    let original = Original::stop(&cluster);
    let mut case = Case::new(&original, original.db.bytes.clone(), Form::DataDir, "repeated");
    assert_eq!(case.salvage(&[]).hash, original.db.hash);
    assert_eq!(case.doubt(b"started"), Some("corrupt-value"));
}
