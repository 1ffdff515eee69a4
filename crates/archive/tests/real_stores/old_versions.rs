//! Old versions on MinIO: an archive that was overwritten and deleted can be read and undeleted.

use crate::keyspaces::{
    Keyspace, all_of, forget, now, prepare, revision, told, unwatched, verdict,
};
use crate::real_object_lock::S3;
use rekindle_archive::format::TimelineId;
use rekindle_archive::format::header::Moment;
use rekindle_archive::undelete::{self, UndeleteRequest};
use rekindle_archive::{
    Archive, EncryptionMode, Identity, Location, Omission, Protection, Store, StoreOptions,
};
use rekindle_testkit::proxy::{Fault, Proxy};
use rekindle_testkit::stores::Minio;

fn overwrite(store: &Store, name: &str, bytes: Vec<u8>) {
    let mut upload = store.upload(name);
    upload.write(bytes.into()).unwrap();
    upload.complete().unwrap();
}

/// Overwrites every object, deletes every second one, and adds a base backup and a key generation.
fn destroy(store: &Store, archive: &Archive) {
    let base = archive.list_base_objects().unwrap().pop().unwrap().name;
    for (index, object) in store.list("").unwrap().into_iter().enumerate() {
        overwrite(store, &object.name, vec![b'x'; usize::try_from(object.bytes).unwrap()]);
        if index % 2 == 0 {
            store.remove(&object.name).unwrap();
        }
    }
    overwrite(store, &base.replace(".base", "0.base"), b"junk".to_vec());
    let forged = format!(r#"{{"format": 1, "archive": "{}"}}"#, archive.id());
    overwrite(store, "keys/00000000000000000002.json", forged.into_bytes());
}

#[test]
fn destroyed_archive_comes_back_without_its_erased_records() {
    let minio = Minio::start();
    let bucket = S3::with_locked_bucket(&minio).bucket;
    let open_store = |old_versions| {
        let options = StoreOptions {
            endpoint_url: Some(bucket.endpoint_url.clone()),
            variables: bucket.variables.iter().cloned().collect(),
            old_versions,
            ..StoreOptions::default()
        };
        Store::open(&Location::parse(&bucket.url("backups")).unwrap(), &options).unwrap()
    };
    let (store, identities) = (open_store(false), [Identity::generate()]);
    let open = |store: Store| Archive::open(store).unwrap().with_identities(&identities).unwrap();
    let encryption = EncryptionMode::Recipients(vec![identities[0].public()]);
    Archive::init(store.clone(), Moment(0), &Protection { encryption, signers: Vec::new() })
        .unwrap();
    let (archive, mut keyspace) = (open(store.clone()), Keyspace::new());
    for key in ["/key/1", "/key/2"] {
        keyspace.write(&[("/secret", false)], 100);
        keyspace.write(&[(key, false)], 100);
        prepare(&archive, &keyspace, None, &now, |prepared| prepared.publish(now())).unwrap();
    }
    assert_eq!(forget(&archive, &all_of("/secret"), &now).unwrap().bases, 2);
    assert_eq!(store.hidden_objects().unwrap(), None);
    let want = told(&archive).unwrap();
    let check = |archive: &Archive| {
        assert_eq!(told(archive).unwrap(), want);
        let points = verdict(archive, now()).unwrap().points;
        assert!(points.len() == 2 && points.iter().all(|point| point.level.is_some()));
    };

    destroy(&store, &archive);
    assert!(store.hidden_objects().unwrap().unwrap().includes_archive_json);
    let view = open(open_store(true));
    check(&view);
    let refused = view.store().create("a", Vec::new()).unwrap_err();
    assert!(view.store().is_read_only() && refused.cause.contains("read-only"), "{refused}");

    let request = UndeleteRequest::default();
    let erased_at = undelete::plan(&store, &request).unwrap().erased_at;
    let earlier =
        undelete::plan(&store, &UndeleteRequest { before: erased_at, ..request }).unwrap();
    assert!(earlier.undone_erasure.is_some() && earlier.undone_rekey.is_some());
    let plan = undelete::plan(&store, &request).unwrap();
    assert_eq!((plan.undone_erasure, plan.undone_rekey), (None, None));
    assert!(plan.omitted.iter().any(|object| object.reason == Omission::Erased));
    assert!(undelete::execute(&store, &plan, unwatched()).unwrap().removed >= 2);
    check(&open(store.clone()));
    assert_eq!(undelete::plan(&store, &request).unwrap().changes, []);
}

#[test]
fn deleted_objects_under_legacy_keys_come_back() {
    let minio = Minio::start();
    let bucket = S3::with_locked_bucket(&minio).bucket;
    let open = |prefix: &str, old_versions| {
        let options = StoreOptions {
            endpoint_url: Some(bucket.endpoint_url.clone()),
            variables: bucket.variables.iter().cloned().collect(),
            old_versions,
            ..StoreOptions::default()
        };
        Store::open(&Location::parse(&bucket.url(prefix)).unwrap(), &options).unwrap()
    };
    let undelete = |prefix| {
        let store = open(prefix, false);
        let plan = undelete::plan(&store, &UndeleteRequest::default()).unwrap();
        undelete::execute(&store, &plan, unwatched()).unwrap();
        plan
    };
    let encryption = EncryptionMode::Recipients(vec![Identity::generate().public()]);
    let legacy = open("%C3%BC", false);
    Archive::init(legacy.clone(), Moment(0), &Protection { encryption, signers: Vec::new() })
        .unwrap();
    legacy.list("").unwrap().iter().for_each(|object| legacy.remove(&object.name).unwrap());
    Archive::open(open("ü", true)).unwrap();
    undelete("ü");
    Archive::open(legacy).unwrap();

    let legacy = open("o%7E", false);
    for content in ["old", "new"] {
        overwrite(&legacy, "live.db", content.into());
        overwrite(&legacy, "x%7E.db", content.into());
    }
    legacy.remove("x%7E.db").unwrap();
    assert!(open("o~", false).has_versions_of("x~.db").unwrap());
    assert_eq!(open("o~", true).read("x~.db", 9).unwrap(), "new");
    let plan = undelete("o~");
    assert_eq!(plan.changes.len(), 1);
    assert_eq!(plan.overwritten_snapshots, ["live.db", "x~.db"]);
    for name in ["live.db", "x~.db"] {
        assert_eq!(open("o~", false).read(name, 9).unwrap(), "new");
    }
    assert!(undelete("o~").is_empty());
}

#[test]
fn the_search_for_deleted_backups_skips_the_earlier_log() {
    let minio = Minio::start();
    let bucket = S3::with_locked_bucket(&minio).bucket;
    let open = |endpoint_url| {
        let (endpoint_url, variables) =
            (Some(endpoint_url), bucket.variables.iter().cloned().collect());
        let options = StoreOptions { endpoint_url, variables, ..StoreOptions::default() };
        Store::open(&Location::parse(&bucket.url("backups")).unwrap(), &options).unwrap()
    };
    let (store, timeline) = (&open(bucket.endpoint_url.clone()), TimelineId([1; 16]));
    let name =
        |at: i64| format!("timelines/{timeline}/log/0/{:020}-{at:020}-{at:020}-{timeline}.seg", 1);
    std::thread::scope(|scope| {
        for first in 1..=4 {
            let share = (first..=2100).step_by(4);
            scope.spawn(move || share.for_each(|at| store.create(&name(at), vec![1]).unwrap()));
        }
    });
    store.remove(&name(2100)).unwrap();
    let proxy = Proxy::start(&bucket.endpoint_url, Fault::Latency(std::time::Duration::ZERO));
    let deleted = open(proxy.url()).deleted_revision_after(timeline, revision(2099)).unwrap();
    assert_eq!(deleted, Some(revision(2100)));
    let requests = proxy.take_requests();
    assert_eq!(requests.iter().filter(|line| line.contains("versions")).count(), 2, "{requests:?}");
}
