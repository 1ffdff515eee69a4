//! Compares a snapshot with the headers of segments, which are readable without the private key.

use crate::error::Error;
use crate::format::ObjectFacts;
use crate::log::{Change, SegmentBuilder, SourceMember};
use rekindle_bolt::{ReadAt, Scan};
use rekindle_etcd::{Backend, RecordKey, read_record, schema};

/// Whether the snapshot has the same number of records and bytes as a segment, within the segment's
/// revisions.
///
/// The segment must not be merged, and the snapshot must not have compacted any of its revisions.
pub(super) fn has_same_size<S: ReadAt>(
    backend: &Backend<S>,
    segment: &ObjectFacts,
) -> Result<bool, Error> {
    let Some(bucket) = backend.bucket(schema::KEY)? else { return Ok(false) };
    let start = RecordKey::first_of(segment.first).to_bytes();
    let mut records = Vec::new();
    let mut scan = Scan::starting_at(backend.db(), &bucket, &start);
    let mut bytes = 0;
    'segment: while let Some(leaf) = scan.next_leaf().map_err(rekindle_etcd::Error::from)? {
        for pair in leaf.pairs().filter(|pair| pair.key >= start.as_slice()) {
            let Ok((key, _)) = read_record(pair) else { return Ok(false) };
            if key.revision > segment.last {
                break 'segment;
            }
            bytes += pair.value.len() as u64;
            if bytes > segment.logical_bytes {
                return Ok(false);
            }
            records.push((key, pair.value.to_vec()));
        }
    }
    let mut builder = SegmentBuilder::new(segment.first);
    for revision in records.chunk_by(|(one, _), (next, _)| one.revision == next.revision) {
        let changes = revision.iter().filter_map(|(key, value)| {
            let kv = rekindle_etcd::KeyValue::parse(value).ok()?;
            Some(Change { kv, is_delete: key.tombstone })
        });
        builder.add(&changes.collect::<Vec<_>>(), segment.state_at)?;
    }
    let pending = builder.take_segment(SourceMember::default(), segment.state_at)?;
    Ok((pending.records, pending.logical_bytes) == (segment.records, segment.logical_bytes))
}
