//! Helpers to list files, write scripts and generate test data.

use std::fs;
use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

/// All files below a directory, sorted.
pub fn files(directory: &Path) -> Vec<PathBuf> {
    let mut found = Vec::new();
    for entry in fs::read_dir(directory).expect("a directory") {
        let path = entry.expect("an entry").path();
        match path.is_dir() {
            true => found.extend(files(&path)),
            false => found.push(path),
        }
    }
    found.sort();
    found
}

/// Writes a script that can be run immediately.
///
/// A separate process writes the file. If this process had it open for writing, a child forked by
/// another thread could inherit the descriptor. Running the script would then fail with "Text file
/// busy".
///
/// # Panics
///
/// If the file cannot be written.
pub fn program(path: &Path, text: &str) {
    let mut install = Command::new("install");
    install.args(["-m", "755", "/dev/stdin"]).arg(path).stdin(Stdio::piped());
    let mut install = install.spawn().expect("install runs");
    let mut stdin = install.stdin.take().expect("it is piped");
    write!(stdin, "#!/bin/sh\n{text}\n").expect("install reads");
    drop(stdin);
    assert!(install.wait().expect("install ends").success(), "{}", path.display());
}

/// Incompressible bytes, deterministic for a given seed.
pub fn noise(seed: u64, len: usize) -> Vec<u8> {
    let mut state = seed.wrapping_mul(0x9e37_79b9_7f4a_7c15) | 1;
    let mut next = || {
        state ^= state << 13;
        state ^= state >> 7;
        state ^= state << 17;
        state.to_le_bytes()
    };
    let mut bytes = (0..len.div_ceil(8)).map(|_| next()).collect::<Vec<_>>().into_flattened();
    bytes.truncate(len);
    bytes
}
