//! A writer that has returned to the past with its memory must not extend the change log.

use crate::keyspaces::{CLUSTER, HOST, Keyspace, Saving, a_spool, cut, now};
use crate::real_stores::open;
use rekindle_archive::{Archive, Error, Store};
use rekindle_testkit::poll_again;
use rekindle_testkit::stores::S3Server;
use std::time::{Duration, Instant};

const TAKEOVER_TIMEOUT: Duration = Duration::from_secs(2);

#[test]
fn in_a_directory() {
    let directory = a_spool();
    check(&Store::directory(directory.path()).unwrap());
}

#[test]
fn in_a_bucket() {
    let server = S3Server::start();
    check(&open(&server.bucket("bucket"), "archive"));
}

fn check(store: &Store) {
    let archive = Archive::init_unencrypted(store.clone(), now()).unwrap();
    let mut keyspace = Keyspace::new();
    keyspace.write(&[("/common", false)], 100);
    let base = Saving { archive: archive.clone(), spool: a_spool() }.save(&keyspace);
    let mut writer = archive.claim(base.facts.timeline, HOST, "here", now()).unwrap();
    writer.set_takeover_timeout(TAKEOVER_TIMEOUT);
    let next = |keyspace: &mut Keyspace, key: &str, count: i64| {
        (0..count).for_each(|_| keyspace.write(&[(key, false)], 100));
        cut(keyspace, keyspace.revision - count + 1, keyspace.revision)
    };
    writer.append(&next(&mut keyspace, "/common", 1), now()).unwrap();
    let (mut reverted_writer, mut reverted) = (writer.clone(), keyspace.clone());
    wait_for_storage(store, TAKEOVER_TIMEOUT);
    writer.append(&next(&mut keyspace, "/before", 2), now()).unwrap();

    let segments = store.list("timelines").unwrap();
    let refused = reverted_writer.append(&next(&mut reverted, "/after", 5), now()).unwrap_err();
    assert!(matches!(refused, Error::WriterSuperseded { .. }), "{refused}");
    assert_eq!(store.list("timelines").unwrap(), segments);
    assert_eq!(archive.log_end(CLUSTER).unwrap().unwrap().last.get(), keyspace.revision);
}

/// Waits until `time` has passed on the storage's clock.
fn wait_for_storage(store: &Store, time: Duration) {
    let deadline = Instant::now() + Duration::from_secs(60);
    let read_clock = || {
        store.create("clock", Vec::new()).unwrap();
        let at = store.modified("clock").unwrap();
        store.remove("clock").map(|()| at.0).unwrap()
    };
    let start = read_clock();
    while read_clock() - start <= time.as_millis() as i64 {
        assert!(poll_again(deadline));
    }
}
