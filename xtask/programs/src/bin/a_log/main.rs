//! Writes a base backup and a log to an empty archive, as capture would, for measurements.
//!
//! - `a_log DIRECTORY KEYS UPDATES` uses incompressible 1 KB values, in segments as large as those
//!   of a busy capture. With a trailing `--merged IDENTITY`, the archive is encrypted, the segments
//!   are merged, their inputs are pruned, and the number of remaining objects is printed. With a
//!   trailing `--registry`, the keys are under `/registry/`, so a restore treats them as Kubernetes
//!   data.
//! - `a_log DIRECTORY --kubernetes SPOOL FILE...` uses Kubernetes records, one minute per file, as
//!   written by `xtask/programs/src/bin/kubernetes`. It prints their sizes as JSON: `updates` and
//!   their `recordBytes`; `flushedBytes`, as written every 5 s; `logBytes` and `logObjects` after
//!   merging; and `jsonBytes` and `gzippedBytes` in etcdbrctl's format, with 20 s per file and
//!   without the checksum.
//! - `a_log DIRECTORY --encrypted-kubernetes IDENTITY FILE...` does the same for an encrypted
//!   archive, without the JSON.
//! - `a_log DIRECTORY --week IDENTITY FILE...` writes a week that ends now; see [`week`].
//! - `a_log DIRECTORY --upload URL ENDPOINT` copies every file to a bucket, including those marked
//!   for deletion.

mod kubernetes;
mod merged;
mod week;

use merged::Merged;
use rekindle_archive::format::header::Moment;
use rekindle_archive::format::{ObjectId, TimelineId};
use rekindle_archive::{
    Archive, BaseRequest, Change, Identity, JournalView, LogWriter, PendingSegment, SegmentBuilder,
    SnapshotOrigin, SourceMember, Store, WriteProgress, prepare_base,
};
use rekindle_bolt::{BulkWriter, Layout};
use rekindle_etcd::{
    Backend, ClusterId, KeyValue, MemberId, RaftTerm, RecordKey, Revision, schema,
};
use rekindle_testkit::content::noise;
use std::error::Error;
use std::path::Path;
use std::sync::atomic::{AtomicBool, AtomicU64};

type Failure = Box<dyn Error>;

const PREFIX: &str = "/bench/";
const PAGE: usize = 4096;
const VALUE_BYTES: usize = 1000;
/// The default segment size of capture.
const SEGMENT_BYTES: usize = 4 << 20;
const CLUSTER: ClusterId = ClusterId(1);
const MEMBER: MemberId = MemberId(2);
const TERM: RaftTerm = RaftTerm(5);
const WITNESS: SourceMember = SourceMember { cluster: CLUSTER, member: MEMBER, term: TERM };
/// Updates per millisecond.
const RATE: i64 = 10;

fn main() -> Result<(), Failure> {
    let args: Vec<_> = std::env::args().skip(1).collect();
    let open = |directory: &str| -> Result<Archive, Failure> {
        Ok(Archive::open(Store::directory(Path::new(directory))?)?)
    };
    match &args[..] {
        [directory, flag, spool, minutes @ ..] if flag == "--kubernetes" => {
            println!("{}", kubernetes::run(&open(directory)?, Path::new(spool), minutes, true)?);
            Ok(())
        }
        [directory, flag, identity, minutes @ ..] if flag == "--encrypted-kubernetes" => {
            let identities = Identity::parse_file(&std::fs::read_to_string(identity)?)?;
            let archive = open(directory)?.with_identities(&identities)?;
            println!("{}", kubernetes::run(&archive, tempfile::tempdir()?.path(), minutes, false)?);
            Ok(())
        }
        [directory, flag, identity, minutes @ ..] if flag == "--week" => {
            let identities = Identity::parse_file(&std::fs::read_to_string(identity)?)?;
            let archive = Archive::open(Store::scratch(Path::new(directory))?)?;
            let spool = tempfile::tempdir_in(format!("{directory}/.."))?;
            println!(
                "{}",
                week::run(&archive.with_identities(&identities)?, spool.path(), minutes)?
            );
            Ok(())
        }
        [directory, flag, url, endpoint] if flag == "--upload" => {
            week::upload(directory, url, endpoint)
        }
        [directory, keys, updates, flag @ ..] if flag.is_empty() || flag == ["--registry"] => {
            let prefix = if flag.is_empty() { PREFIX } else { "/registry/configmaps/bench/" };
            let append = |writer: &mut LogWriter, segment: &PendingSegment| {
                Ok(writer.append(segment, segment.state_at).map(drop)?)
            };
            write_updates(&open(directory)?, prefix, keys.parse()?, updates.parse()?, append)
                .map(drop)
        }
        [directory, keys, updates, flag, identity] if flag == "--merged" => {
            let identities = Identity::parse_file(&std::fs::read_to_string(identity)?)?;
            let (archive, spool) =
                (open(directory)?.with_identities(&identities)?, tempfile::tempdir()?);
            let mut log = Merged::new(spool.path())?;
            let append = |writer: &mut LogWriter, segment: &PendingSegment| {
                log.append(writer, segment, segment.state_at).map(drop)
            };
            let writer = write_updates(&archive, PREFIX, keys.parse()?, updates.parse()?, append)?;
            let (_, objects) = log.finish(&archive, &writer)?;
            println!("{objects}");
            Ok(())
        }
        _ => Err("a_log DIRECTORY KEYS UPDATES [--merged IDENTITY], \
                 or a_log DIRECTORY --kubernetes SPOOL FILE..."
            .into()),
    }
}

/// Writes a base backup with `keys` keys. Returns a log writer and the next revision.
fn start(archive: &Archive, prefix: &str, keys: i64) -> Result<(LogWriter, Revision), Failure> {
    let record = |number| {
        let (key, value, at) = (name(prefix, number), value(number), number + 2);
        let (create_revision, mod_revision) = (at, at);
        let kv = KeyValue {
            key: &key,
            value: &value,
            create_revision,
            mod_revision,
            version: 1,
            lease: 0,
        };
        (at, kv.to_bytes())
    };
    let backend = backend((0..keys).map(record), keys, None)?;
    let timeline = save(archive, &backend, Moment(0), None)?;
    let writer = archive.claim(timeline, ObjectId([7; 16]), "bench", Moment(1))?;
    Ok((writer, revision(keys + 2)?))
}

/// Saves a database as a base backup, and returns its timeline.
fn save(
    archive: &Archive,
    backend: &Backend<Vec<u8>>,
    state_at: Moment,
    local: Option<(&Path, &JournalView)>,
) -> Result<TimelineId, Failure> {
    let origin = SnapshotOrigin {
        cluster: CLUSTER,
        member: MEMBER,
        etcd_version: "3.6.16".to_owned(),
        state_at,
        is_linearizable: true,
    };
    let progress = WriteProgress { bytes_done: &AtomicU64::new(0), stop: &AtomicBool::new(false) };
    let (now, (table_dir, journal)) = (|| Moment(state_at.0 + 1), local.unzip());
    let request =
        BaseRequest { table_dir, journal, ..BaseRequest::new(archive, &origin, &now, progress) };
    Ok(prepare_base(&request, backend)?.publish(now())?.facts.timeline)
}

/// Writes a base backup with `keys` keys, then `updates` updates that cycle through the keys.
fn write_updates(
    archive: &Archive,
    prefix: &str,
    keys: i64,
    updates: i64,
    mut append: impl FnMut(&mut LogWriter, &PendingSegment) -> Result<(), Failure>,
) -> Result<LogWriter, Failure> {
    let (mut writer, next) = start(archive, prefix, keys)?;
    let mut builder = SegmentBuilder::new(next);
    for number in 0..updates {
        let (key, value) = (name(prefix, number % keys), value(keys + number));
        let kv = KeyValue {
            key: &key,
            value: &value,
            create_revision: number % keys + 2,
            mod_revision: keys + 2 + number,
            version: number / keys + 2,
            ..KeyValue::default()
        };
        let at = Moment(2 + number / RATE);
        builder.add(&[Change { kv, is_delete: false }], at)?;
        if builder.bytes() >= SEGMENT_BYTES || number + 1 == updates {
            append(&mut writer, &builder.take_segment(WITNESS, at)?)?;
        }
    }
    Ok(writer)
}

/// Builds a database from records, each given with its revision.
fn backend(
    records: impl Iterator<Item = (i64, impl AsRef<[u8]>)>,
    index: i64,
    compacted: Option<Revision>,
) -> Result<Backend<Vec<u8>>, Failure> {
    let mut writer =
        BulkWriter::new(Vec::new(), Layout::new(PAGE, PAGE).ok_or("invalid page size")?)?;
    let mut bucket = writer.bucket(schema::KEY)?;
    for (at, record) in records {
        bucket.put(&RecordKey::first_of(revision(at)?).to_bytes(), record.as_ref())?;
    }
    writer = bucket.finish()?;
    let mut bucket = writer.bucket(schema::META)?;
    bucket.put(schema::meta::CONSISTENT_INDEX, &index.to_be_bytes())?;
    if let Some(compacted) = compacted.map(|it| RecordKey::first_of(it).to_bytes()) {
        bucket.put(schema::meta::FINISHED_COMPACTION, &compacted)?;
        bucket.put(schema::meta::SCHEDULED_COMPACTION, &compacted)?;
    }
    bucket.put(schema::meta::TERM, &TERM.0.to_be_bytes())?;
    let finished = bucket.finish()?.finish()?;
    let mut bytes = finished.out;
    bytes.get_mut(..finished.metas.len()).ok_or("no meta pages")?.copy_from_slice(&finished.metas);
    Ok(Backend::open(bytes)?)
}

fn revision(number: i64) -> Result<Revision, Failure> {
    Revision::new(number).ok_or_else(|| format!("invalid revision {number}").into())
}

fn name(prefix: &str, number: i64) -> Vec<u8> {
    format!("{prefix}{number:09}").into_bytes()
}

fn value(seed: i64) -> Vec<u8> {
    noise(seed.cast_unsigned(), VALUE_BYTES)
}
