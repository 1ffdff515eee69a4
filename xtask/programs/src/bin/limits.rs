//! Measures the lower bounds for a restore on this machine: the raw work on the same bytes.
//!
//! Run `cargo run --release -p xtask-programs --bin limits -- COMMAND`. The commands are:
//!
//! - `sha256 FILE` computes only the digest, with the code that the product uses.
//! - `scan FILE` reads the file and accesses each byte once.
//! - `write FILE BYTES` creates a file, preallocates it, writes it and syncs it.

use std::error::Error;
use std::fs::File;
use std::io::{Read, Write};
use std::path::Path;

use rekindle_datadir::SnapshotDigest;
use rustix::fs::{FallocateFlags, fallocate};

/// The buffer size in bytes. A larger buffer is no faster, and this one fits in a core's cache.
const BUFFER: usize = 256 << 10;

fn main() -> Result<(), Box<dyn Error>> {
    let args: Vec<String> = std::env::args().skip(1).collect();
    match args.iter().map(String::as_str).collect::<Vec<_>>()[..] {
        ["sha256", file] => sha256(file.as_ref()),
        ["scan", file] => scan(file.as_ref()),
        ["write", file, bytes] => write(file.as_ref(), bytes.parse()?),
        _ => Err("usage: limits sha256 FILE | scan FILE | write FILE BYTES".into()),
    }
}

fn sha256(file: &Path) -> Result<(), Box<dyn Error>> {
    let mut digest = SnapshotDigest::new();
    for_each_chunk(file, |chunk| digest.update(chunk))?;
    println!("{}", digest.finish()?);
    Ok(())
}

fn scan(file: &Path) -> Result<(), Box<dyn Error>> {
    let mut sum = 0_u64;
    for_each_chunk(file, |chunk| {
        for word in chunk.as_chunks::<8>().0 {
            sum = sum.wrapping_add(u64::from_le_bytes(*word));
        }
    })?;
    println!("{sum:x}");
    Ok(())
}

fn for_each_chunk(file: &Path, mut visit: impl FnMut(&[u8])) -> Result<(), Box<dyn Error>> {
    let mut file = File::open(file)?;
    let mut buffer = vec![0; BUFFER];
    loop {
        match file.read(&mut buffer)? {
            0 => return Ok(()),
            read => visit(&buffer[..read]),
        }
    }
}

fn write(file: &Path, bytes: u64) -> Result<(), Box<dyn Error>> {
    let mut file = File::create_new(file)?;
    fallocate(&file, FallocateFlags::empty(), 0, bytes)?;
    let buffer = vec![1; BUFFER];
    let mut left = bytes;
    while left > 0 {
        let chunk = left.min(BUFFER as u64);
        file.write_all(&buffer[..usize::try_from(chunk)?])?;
        left -= chunk;
    }
    Ok(file.sync_all()?)
}
