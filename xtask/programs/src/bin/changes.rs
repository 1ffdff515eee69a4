//! Writes a backup in etcdbrctl's format: a full snapshot, followed by 1 KB changes in five
//! compressed delta objects.
//!
//! `cargo run --release -p xtask-programs --bin changes -- SNAPSHOT DIRECTORY CHANGES`

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use flate2::Compression;
use flate2::write::GzEncoder;
use rekindle_etcd::Backend;
use sha2::{Digest, Sha256};
use std::error::Error;
use std::fs::{self, File};
use std::io::{self, BufWriter, Write};
use std::path::Path;

const OBJECTS: u64 = 5;
const VALUE_BYTES: usize = 1000;
/// Number of distinct keys that the changes cycle through.
const KEYS: u64 = 10_000;
/// The time of the snapshot, in seconds since the Unix epoch.
const SNAPSHOT_TIME: u64 = 1_790_000_000;
const CHANGES_PER_S: u64 = 100;

fn main() -> Result<(), Box<dyn Error>> {
    let args: Vec<_> = std::env::args().skip(1).collect();
    let [snapshot, directory, changes] = &args[..] else {
        return Err("usage: changes SNAPSHOT DIRECTORY CHANGES".into());
    };
    let folder = Path::new(directory).join("v2");
    fs::create_dir_all(&folder)?;
    let bytes = fs::read(snapshot)?;
    let full = u64::try_from(Backend::open(&bytes[..])?.facts()?.revision().get())?;
    let name = format!("Full-00000000-{full:08}-{SNAPSHOT_TIME}.gz");
    let mut gzip = create_gzip(&folder.join(name))?;
    gzip.write_all(&bytes)?;
    gzip.finish()?.flush()?;
    let per_object = changes.parse::<u64>()?.div_ceil(OBJECTS);
    for object in 0..OBJECTS {
        let first = full + 1 + object * per_object;
        write(&folder, full, first, first + per_object - 1)?;
    }
    Ok(())
}

fn create_gzip(path: &Path) -> io::Result<GzEncoder<BufWriter<File>>> {
    Ok(GzEncoder::new(BufWriter::new(File::create(path)?), Compression::fast()))
}

fn write(folder: &Path, full: u64, first: u64, last: u64) -> Result<(), Box<dyn Error>> {
    let created = SNAPSHOT_TIME + (last - full) / CHANGES_PER_S;
    let mut gzip = create_gzip(&folder.join(format!("Incr-{first:08}-{last:08}-{created}.gz")))?;
    let mut digest = Sha256::new();
    for revision in first..=last {
        let text = change(full, revision)?;
        let text = format!("{}{text}", if revision == first { '[' } else { ',' });
        digest.update(&text);
        gzip.write_all(text.as_bytes())?;
    }
    digest.update("]");
    gzip.write_all(b"]")?;
    gzip.write_all(&digest.finalize())?;
    gzip.finish()?.flush()?;
    Ok(())
}

/// Encodes one put as etcdbrctl does.
fn change(full: u64, revision: u64) -> Result<String, Box<dyn Error>> {
    let number = revision - full - 1;
    let key = STANDARD.encode(format!("/changed/{:06}", number % KEYS));
    let (create, version) = (full + 1 + number % KEYS, number / KEYS + 1);
    let value = STANDARD.encode(noise(revision));
    let at = jiff::Timestamp::from_second(i64::try_from(SNAPSHOT_TIME + number / CHANGES_PER_S)?)?;
    Ok(format!(
        r#"{{"etcdEvent":{{"kv":{{"key":"{key}","create_revision":{create},"mod_revision":{revision},"version":{version},"value":"{value}"}}}},"time":"{at}"}}"#
    ))
}

/// Returns incompressible bytes, generated with xorshift64.
fn noise(seed: u64) -> Vec<u8> {
    let mut state = seed.wrapping_mul(0x9E37_79B9_7F4A_7C15) | 1;
    let mut next = || {
        state ^= state << 13;
        state ^= state >> 7;
        state ^= state << 17;
        state.to_le_bytes()
    };
    (0..VALUE_BYTES.div_ceil(8)).flat_map(|_| next()).take(VALUE_BYTES).collect()
}
