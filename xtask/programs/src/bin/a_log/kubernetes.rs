//! Compares the size of captured Kubernetes updates with their size as gzipped JSON.

use crate::{Failure, Merged, WITNESS, start};
use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use rekindle_archive::format::header::Moment;
use rekindle_archive::{Archive, Change, LogWriter, SegmentBuilder};
use rekindle_etcd::KeyValue;
use std::io::{Read, Write};
use std::path::Path;
use std::process::{Command, Stdio};

/// The default flush interval of capture, in milliseconds.
pub(crate) const FLUSH: i64 = 5_000;
/// The time span of one JSON file, in milliseconds.
const FILE: i64 = 20_000;
pub(crate) const MINUTE: i64 = 60_000;

/// The size of a set of updates in each format.
#[derive(Default)]
struct Bytes {
    updates: u64,
    /// Bytes of the segments as flushed, before merging.
    flushed: u64,
    /// Bytes of the raw records.
    records: u64,
    json: u64,
    gzipped: u64,
}

/// The part of capture that writes to the archive.
struct Capture {
    builder: SegmentBuilder,
    writer: LogWriter,
    log: Merged,
    bytes: Bytes,
    /// The JSON file that is being written. `None` if sizes are not compared.
    file: Option<String>,
}

/// Writes the records of the files, one file per minute, to the log of an empty archive. Returns
/// the resulting sizes.
pub(crate) fn run(
    archive: &Archive,
    spool: &Path,
    minutes: &[String],
    with_json: bool,
) -> Result<String, Failure> {
    let (writer, next) = start(archive, super::PREFIX, 1)?;
    let (builder, log) = (SegmentBuilder::new(next), Merged::new(spool)?);
    let (bytes, file) = (Bytes::default(), with_json.then(String::new));
    let mut capture = Capture { builder, writer, log, bytes, file };
    for (minute, path) in (1..).zip(minutes) {
        let records = std::fs::read(path)?;
        let records = split(&records)?;
        let (count, mut last) = (i64::try_from(records.len())?, minute * MINUTE);
        for (number, record) in (0..).zip(records) {
            let at = minute * MINUTE + number * MINUTE / count;
            capture.advance(last, at)?;
            capture.add_record(&record, Moment(at))?;
            last = at;
        }
        capture.advance(last, (minute + 1) * MINUTE)?;
    }
    let (log, objects) = capture.log.finish(archive, &capture.writer)?;
    let Bytes { updates, flushed, records, json, gzipped } = capture.bytes;
    Ok(format!(
        "{{\"updates\": {updates}, \"recordBytes\": {records}, \"flushedBytes\": {flushed}, \
         \"logBytes\": {log}, \"logObjects\": {objects}, \"jsonBytes\": {json}, \"gzippedBytes\": {gzipped}}}"
    ))
}

/// Splits a file into record values in etcd's encoding, each prefixed by a 4-byte length.
pub(crate) fn split(mut bytes: &[u8]) -> Result<Vec<KeyValue<'_>>, Failure> {
    let mut records = Vec::new();
    while let Some((len, rest)) = bytes.split_first_chunk::<4>() {
        let len = u32::from_le_bytes(*len) as usize;
        let (record, rest) = rest.split_at_checked(len).ok_or("truncated record")?;
        records.push(KeyValue::parse(record)?);
        bytes = rest;
    }
    Ok(records)
}

impl Capture {
    /// Advances the clock from `from` to `to`, flushing what is due.
    fn advance(&mut self, from: i64, to: i64) -> Result<(), Failure> {
        let passes = |length: i64| from.div_euclid(length) != to.div_euclid(length);
        if passes(FLUSH) && self.builder.bytes() > 0 {
            let (segment, now) = (self.builder.take_segment(WITNESS, Moment(from))?, Moment(to));
            self.bytes.records += segment.logical_bytes;
            self.bytes.flushed += self.log.append(&mut self.writer, &segment, now)?;
        }
        if let Some(file) = self.file.as_mut().filter(|file| passes(FILE) && !file.is_empty()) {
            let json = format!("[{}]", std::mem::take(file));
            self.bytes.json += json.len() as u64;
            self.bytes.gzipped += gzipped(json)?;
        }
        Ok(())
    }

    fn add_record(&mut self, record: &KeyValue<'_>, at: Moment) -> Result<(), Failure> {
        let is_delete = record.create_revision == 0;
        // Renumber the revisions, because the recorded ones are computed and have gaps.
        let revision = self.builder.next().get();
        let kv = KeyValue { create_revision: revision, mod_revision: revision, ..*record };
        self.bytes.updates += 1;
        if let Some(file) = &mut self.file {
            let comma = if file.is_empty() { "" } else { "," };
            *file += &format!("{comma}{}", json(&kv, is_delete, at));
        }
        Ok(self.builder.add(&[Change { kv, is_delete }], at)?)
    }
}

/// Encodes an update as etcdbrctl does: an event of etcd's Go client, as JSON.
fn json(kv: &KeyValue<'_>, is_delete: bool, at: Moment) -> String {
    let r#type = if is_delete { "\"type\":1," } else { "" };
    let key = BASE64_STANDARD.encode(kv.key);
    let rest = match is_delete {
        true => format!("\"mod_revision\":{}", kv.mod_revision),
        false => format!(
            "\"create_revision\":{},\"mod_revision\":{},\"version\":{},\"value\":\"{}\"",
            kv.create_revision,
            kv.mod_revision,
            kv.version,
            BASE64_STANDARD.encode(kv.value)
        ),
    };
    format!(
        "{{\"etcdEvent\":{{{type}\"kv\":{{\"key\":\"{key}\",{rest}}}}},\"time\":\"{}\"}}",
        jiff::Timestamp::from_millisecond(at.0).unwrap_or_default()
    )
}

/// The size of a file after gzip at its default level.
fn gzipped(json: String) -> Result<u64, Failure> {
    let mut gzip = Command::new("gzip");
    let mut gzip = gzip.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn()?;
    let mut input = gzip.stdin.take().ok_or("gzip has no stdin")?;
    let writing = std::thread::spawn(move || input.write_all(json.as_bytes()));
    let mut compressed = Vec::new();
    gzip.stdout.take().ok_or("gzip has no stdout")?.read_to_end(&mut compressed)?;
    writing.join().map_err(|_| "writing failed")??;
    match gzip.wait()?.success() {
        true => Ok(compressed.len() as u64),
        false => Err("gzip failed".into()),
    }
}
