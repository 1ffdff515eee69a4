//! Writes what etcdbrctl leaves behind a snapshot: itself, and changes of 1 KB in five packed objects.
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
/// Keys that are written over and over.
const KEYS: u64 = 10_000;
/// When the snapshot was made, in seconds since 1970, and how many changes came in a second.
const BEGAN: u64 = 1_790_000_000;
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
    let name = format!("Full-00000000-{full:08}-{BEGAN}.gz");
    let mut packed = packer(&folder.join(name))?;
    packed.write_all(&bytes)?;
    packed.finish()?.flush()?;
    let each = changes.parse::<u64>()?.div_ceil(OBJECTS);
    for object in 0..OBJECTS {
        let first = full + 1 + object * each;
        write(&folder, full, first, first + each - 1)?;
    }
    Ok(())
}

fn packer(path: &Path) -> io::Result<GzEncoder<BufWriter<File>>> {
    Ok(GzEncoder::new(BufWriter::new(File::create(path)?), Compression::fast()))
}

fn write(folder: &Path, full: u64, first: u64, last: u64) -> Result<(), Box<dyn Error>> {
    let made = BEGAN + (last - full) / CHANGES_PER_S;
    let mut packed = packer(&folder.join(format!("Incr-{first:08}-{last:08}-{made}.gz")))?;
    let mut digest = Sha256::new();
    for revision in first..=last {
        let text = change(full, revision)?;
        let text = format!("{}{text}", if revision == first { '[' } else { ',' });
        digest.update(&text);
        packed.write_all(text.as_bytes())?;
    }
    digest.update("]");
    packed.write_all(b"]")?;
    packed.write_all(&digest.finalize())?;
    packed.finish()?.flush()?;
    Ok(())
}

/// One put, as etcdbrctl notes it.
fn change(full: u64, revision: u64) -> Result<String, Box<dyn Error>> {
    let number = revision - full - 1;
    let key = STANDARD.encode(format!("/changed/{:06}", number % KEYS));
    let (create, version) = (full + 1 + number % KEYS, number / KEYS + 1);
    let value = STANDARD.encode(noise(revision));
    let at = jiff::Timestamp::from_second(i64::try_from(BEGAN + number / CHANGES_PER_S)?)?;
    Ok(format!(
        r#"{{"etcdEvent":{{"kv":{{"key":"{key}","create_revision":{create},"mod_revision":{revision},"version":{version},"value":"{value}"}}}},"time":"{at}"}}"#
    ))
}

/// Bytes that do not compress (xorshift64).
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
