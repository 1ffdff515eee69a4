//! Tests fill sources, the WAL, freed pages, authentication and refusals, on one etcd version.

use super::database::read_buckets;
use super::oracle::{Case, Form, Restorer};
use super::workload::{Original, Writer, committing_every, has_etcd_layout, key};
use crate::harness::done;
use crate::restore::booted::ask;
use crate::restore::command::{KEEP_REVISION, restore_alone};
use rekindle_etcd::{KeyValue, schema};
use rekindle_testkit::Version;
use rekindle_testkit::content::noise;
use rekindle_testkit::etcd::{Cluster, Member, Members, Sites};
use std::fs;
use std::path::Path;

const VERSION: Version = Version::LATEST;

#[test]
fn a_seed_always_gives_the_same_pages() {
    let [one, other] = [Original::of(VERSION), &Original::build(VERSION)];
    let verdict = |original: &Original| {
        let file = tempfile::NamedTempFile::new().unwrap();
        fs::write(&file, &original.db.bytes).unwrap();
        rekindle_testkit::oracle::check([file.path()]).remove(0).verdict
    };
    assert_eq!(verdict(other), Ok(()));
    // The root pages contain the members, whose ports and IDs differ.
    let pages = |original: &Original| {
        let roots = original.db.leaves_with(|name, _| name == schema::MEMBERS);
        (original.db.without(roots.clone()), roots)
    };
    assert!(has_etcd_layout() || pages(one) == pages(other));
}

#[test]
fn intact_database_has_no_loss() {
    let original = Original::of(VERSION);
    for form in [Form::DbFile, Form::DataDir] {
        let mut case = Case::new(original, original.db.bytes.clone(), form, "intact");
        assert_eq!(case.check(&[]).hash, original.db.hash);
        assert!(!case.has_loss());
    }
}

#[test]
fn existing_output_is_not_overwritten() {
    let original = Original::of(VERSION);
    let mut case = Case::new(original, original.db.bytes.clone(), Form::DbFile, "output exists");
    fs::write(case.output(), "precious").unwrap();
    let (code, stderr) = case.run(&[], &["--accept-loss"]);
    assert!(code != Some(0) && stderr.contains("exists"), "{code:?}: {stderr}");
    assert_eq!(fs::read(case.output()).unwrap(), b"precious");
}

#[test]
fn garbage_is_reported_as_corrupt() {
    for garbage in [noise(1, 100_000), vec![0; 65_536]] {
        let mut case = Case::new(Original::of(VERSION), garbage, Form::DbFile, "garbage");
        let (code, stderr) = case.run(&[], &["--accept-loss"]);
        assert_eq!(code, Some(3), "{stderr}");
        assert!(!case.output().exists());
    }
}

#[test]
fn only_sources_with_the_same_history_fill() {
    let directory = tempfile::tempdir().unwrap();
    let snapshot = directory.path().join("older.db");
    let (cluster, mut writer) = Writer::start(committing_every(VERSION, 1).members(Members(2)), 1);
    writer.commit_each(0..50, 1);
    ask(&cluster, cluster.member(0), &["snapshot", "save", snapshot.to_str().unwrap()]);
    writer.commit_each(40..70, 1);
    // A linearizable read waits until the member has applied, and so committed, every write.
    for member in cluster.members() {
        ask(&cluster, member, &["get", "any"]);
    }
    cluster.members().iter().for_each(Member::kill);
    let original = writer.finish(&cluster);
    let damaged = original.db.without(original.db.leaves_of(20..25));
    let case = |description| Case::new(&original, damaged.clone(), Form::DbFile, description);

    let mut unfilled = case("no fill source");
    unfilled.check(&[]);
    assert!(unfilled.has_loss());
    for (fill, name) in [(&*snapshot, "older snapshot"), (cluster.member(1).data_dir(), "member")] {
        let mut case = case(name);
        assert_eq!(case.check(&[fill]).hash, original.db.hash);
        assert!(!case.has_loss() && case.is_filled_from("fill-from"));
    }

    let sites = Sites::new(Members(1));
    done(restore_alone(&snapshot, &sites, &[KEEP_REVISION]));
    let fork = Cluster::with(VERSION).on(sites).start();
    Writer::new(&fork, 2).put_each(40..70);
    fork.member(0).stop();
    let other = Cluster::with(VERSION).start();
    Writer::new(&other, 3).put_each(0..50);
    other.member(0).stop();
    for (cluster, name) in [(&fork, "forked history"), (&other, "another cluster")] {
        let mut case = case(name);
        let (code, stderr) = case.run(&[cluster.member(0).data_dir()], &["--accept-loss"]);
        assert!(code == Some(4) && stderr.contains("different history"), "{code:?}: {stderr}");
        assert!(!case.output().exists());
    }
}

#[test]
fn wal_fills_the_last_leaf() {
    let original = Original::of(VERSION);
    let last = original.db.hash.revision.get();
    // Freed copies of the leaf are destroyed too, so that only the WAL has the last revision.
    let damaged = original.db.without(original.db.leaves_of(last..last + 1));
    let mut case = Case::new(original, damaged, Form::DataDir, "last leaf");
    assert_eq!(case.check(&[]).hash, original.db.hash);
    assert!(!case.has_loss() && case.is_filled_from("wal"));
}

#[test]
fn wal_of_a_killed_member_is_applied() {
    let cluster = committing_every(VERSION, 10_000).durable().start();
    let member = cluster.member(0);
    Writer::new(&cluster, 1).put_each(0..20);
    member.stop();
    member.start();
    let mut writer = Writer::new(&cluster, 2);
    writer.put_each(15..25);
    writer.put_conditionally(3);
    writer.put_conditionally(30);
    writer.put_each(31..32);
    member.kill();
    drop(writer);
    let killed = Original::stop(&cluster);
    assert_eq!(killed.db.value(key(24).as_bytes()), None, "the db file has the last writes");
    member.start();
    // A linearizable read waits until etcd has applied its WAL.
    cluster.etcdctl_json(["get", "any"]);
    let truth = Original::stop(&cluster).db;

    let mut case = Case::new(&killed, killed.db.bytes.clone(), Form::DataDir, "killed");
    let output = case.salvage(&[]);
    assert!(!case.has_loss());
    assert_eq!(output.hash, truth.hash);
    case.boot(Restorer::Rekindle);
}

#[test]
fn deleted_key_in_a_freed_page_never_returns_unlisted() {
    let (cluster, mut writer) = Writer::start(committing_every(VERSION, 1), 1);
    writer.commit_each(0..120, 10);
    (0..120).step_by(3).for_each(|number| writer.delete(number..number + 1));
    writer.commit_each(200..201, 1);
    writer.compact(0);
    writer.commit();
    writer.commit_each(201..210, 10);
    let original = writer.finish(&cluster);
    let db = &original.db;
    let is_deleted = |kv: KeyValue<'_>| kv.version > 0 && !db.last.contains_key(kv.key);
    let freed = db.leaves_with(|_, value| KeyValue::parse(value).is_ok_and(is_deleted));
    assert!(!freed.is_empty(), "no deleted key survives in a freed page");
    let is_tombstone = |at: &[u8], _: &[u8]| at.len() == 18 && at.ends_with(b"t");
    let (tombstones, leaves) = (db.leaves_with(is_tombstone), db.leaves());
    let tops = vec![0, 1, db.meta.root.0 as usize, db.branches()[0]];
    let older_leaves = leaves[..leaves.len() - 1].to_vec();
    for (pages, name) in [
        (older_leaves.clone(), "leaves"),
        ([older_leaves.clone(), tombstones.clone()].concat(), "leaves and tombstones"),
        ([tops.clone(), tombstones.clone()].concat(), "top pages and tombstones"),
        ([tops, older_leaves, tombstones].concat(), "top pages, leaves and tombstones"),
    ] {
        let mut case = Case::new(&original, db.without(pages), Form::DbFile, name);
        let output = case.check(&[]);
        for name in (0..120).step_by(3).map(key) {
            let is_listed = case.doubt(name.as_bytes()).is_some();
            assert!(output.value(name.as_bytes()).is_none() || is_listed, "{name}");
        }
    }
}

/// A database in which authentication was enabled after the first keys. A freed root page from
/// before that is still in the file.
fn secured_later() -> Original {
    let setup = committing_every(VERSION, 1).flag("--bcrypt-cost=4");
    let (mut cluster, mut writer) = Writer::start(setup, 1);
    writer.commit_each(0..30, 1);
    writer.layout.keeps_freed_pages = true;
    cluster.enable_auth();
    for value in ["1", "2", "3"] {
        cluster.etcdctl(["put", "protected", value]);
        writer.commit();
    }
    writer.finish(&cluster)
}

#[test]
fn authentication_is_never_turned_off_silently() {
    let original = secured_later();
    let db = &original.db;

    let root = db.meta.root.0 as usize;
    let mut case = Case::new(&original, db.without([root]), Form::DbFile, "root page");
    assert!(case.check(&[]).facts.auth.enabled);
    let restored = Cluster::with(VERSION).on(case.restore(Restorer::Rekindle));
    let restored = restored.auth_is_on().start();
    restored.etcdctl(["put", "written", "by root"]);
    assert!(restored.etcdctl(["auth", "status"]).contains("Authentication Status: true"));
    drop(case);

    // The `auth` bucket is stored inline, in the value of its name.
    let flag = schema::auth::ENABLED;
    let with_flag = db.leaves_with(|_, value| value.windows(flag.len()).any(|part| part == flag));
    let roots = db.leaves_with(|name, _| name == schema::AUTH);
    assert!(with_flag.contains(&root));
    for (pages, name) in [(with_flag, "root pages with authentication"), (roots, "all root pages")]
    {
        for form in [Form::DbFile, Form::DataDir] {
            let mut case = Case::new(&original, db.without(pages.clone()), form, name);
            let is_enabled = case.check(&[]).facts.auth.enabled;
            assert!(is_enabled || (case.has_loss() && case.report["auth"] != "off"));
        }
    }

    // Accepting the loss of data does not accept open access.
    let has_hash = |value: &[u8]| value.windows(4).any(|part| part == b"$2a$");
    let mut damaged = db.bytes.clone();
    for page in db.leaves_with(|_, value| has_hash(value)) {
        let page = &mut damaged[page * db.meta.page_size..][..db.meta.page_size];
        // The user keeps its name, and loses the root role.
        while let Some(at) = page.windows(6).position(|part| part == b"\x1a\x04root") {
            page[at + 2] = b'b';
        }
    }
    let mut case = Case::new(&original, damaged, Form::DbFile, "no administrator");
    assert_eq!(case.run(&[], &["--accept-loss"]).0, Some(4));
    assert!(!case.output().exists());
    assert!(!case.salvage(&[]).facts.auth.enabled);
}

#[test]
fn buckets_that_are_older_than_the_recovered_keys_are_uncertain() {
    let (cluster, mut writer) = Writer::start(committing_every(VERSION, 1), 1);
    writer.commit_each(0..30, 10);
    let directory = tempfile::tempdir().unwrap();
    let [older, newer] = ["older.db", "newer.db"].map(|name| directory.path().join(name));
    let save = |path: &Path| cluster.etcdctl(["snapshot", "save", path.to_str().unwrap()]);
    save(&older);
    writer.layout.keeps_freed_pages = true;
    cluster.etcdctl(["role", "add", "late-role"]);
    let lease = cluster.etcdctl_json(["lease", "grant", "36000"])["ID"].as_i64().unwrap();
    writer.commit_each(30..40, 5);
    save(&newer);
    let original = writer.finish(&cluster);
    let db = &original.db;
    let has_role = |value: &[u8]| value.windows(9).any(|part| part == b"late-role");
    let damaged = db.without(db.leaves_with(|_, value| has_role(value)));

    let buckets = [schema::AUTH, schema::AUTH_ROLES, schema::AUTH_USERS, schema::LEASE];
    for (form, fills) in
        [(Form::DbFile, vec![]), (Form::DataDir, vec![]), (Form::DbFile, vec![&*older])]
    {
        let mut case = Case::new(&original, damaged.clone(), form, "older root");
        assert_eq!(case.check(&fills).hash, db.hash, "the keys are in unreachable pages");
        assert!(buckets.iter().all(|name| case.is_bucket_lost(name)));
        assert_eq!(case.report["auth"], "unknown");
    }

    let mut case = Case::new(&original, damaged, Form::DbFile, "older root, newer fill source");
    let output = read_buckets(&case.check(&[&newer]).bytes);
    assert!(!buckets.iter().any(|name| case.is_bucket_lost(name)));
    assert_eq!(case.report["auth"], "off");
    assert_eq!(output[schema::AUTH_ROLES][0].0, b"late-role");
    assert_eq!(output[schema::LEASE][0].0, lease.to_be_bytes());
}

#[test]
fn wal_confirms_the_buckets_of_an_older_root() {
    let original = Original::of(VERSION);
    let damaged = original.db.without([original.db.meta.root.0 as usize]);
    for (form, auth) in [(Form::DbFile, "unknown"), (Form::DataDir, "off")] {
        let mut case = Case::new(original, damaged.clone(), form, "root page");
        assert_eq!(case.check(&[]).hash, original.db.hash);
        assert_eq!(case.report["auth"], auth);
        assert_eq!(case.has_loss(), auth == "unknown");
    }
}
