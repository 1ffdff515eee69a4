//! Snapshots for the tests of workflows.

use rekindle_bolt::{BulkWriter, Layout};
use rekindle_datadir::SnapshotDigest;
use rekindle_etcd::{KeyValue, RecordKey, Revision, schema};

/// The value of every key in [`snapshot`].
const VALUE: &[u8] = b"the stored value";

/// A snapshot with a valid checksum, and one new key at each revision from 2 to `revision`.
pub fn snapshot(revision: i64) -> Vec<u8> {
    let mut writer = BulkWriter::new(Vec::new(), Layout::new(4096, 4096).unwrap()).unwrap();
    let buckets = [
        schema::ALARM,
        schema::AUTH,
        schema::AUTH_ROLES,
        schema::AUTH_USERS,
        schema::CLUSTER,
        schema::KEY,
        schema::LEASE,
        schema::MEMBERS,
        schema::MEMBERS_REMOVED,
        schema::META,
    ];
    for name in buckets {
        let mut bucket = writer.bucket(name).unwrap();
        for revision in (2..=revision).filter(|_| name == schema::KEY) {
            let key = format!("/app/{revision}");
            let record = KeyValue {
                key: key.as_bytes(),
                create_revision: revision,
                mod_revision: revision,
                version: 1,
                value: VALUE,
                lease: 0,
            };
            let position = RecordKey::first_of(Revision::new(revision).unwrap());
            bucket.put(&position.to_bytes(), &record.to_bytes()).unwrap();
        }
        if name == schema::META {
            bucket.put(schema::meta::CONSISTENT_INDEX, &500_u64.to_be_bytes()).unwrap();
            bucket.put(schema::meta::TERM, &3_u64.to_be_bytes()).unwrap();
        }
        writer = bucket.finish().unwrap();
    }
    let finished = writer.finish().unwrap();
    let mut bytes = finished.out;
    bytes[..finished.metas.len()].copy_from_slice(&finished.metas);
    let mut digest = SnapshotDigest::new();
    digest.update(&bytes);
    bytes.extend(digest.of_all().0);
    bytes
}

/// A [`snapshot`] in which one value is changed. Only the checksum shows the damage.
pub(crate) fn corrupt_snapshot(revision: i64) -> Vec<u8> {
    let mut bytes = snapshot(revision);
    let offset = bytes.windows(VALUE.len()).position(|window| window == VALUE).unwrap();
    bytes[offset] ^= 1;
    bytes
}
