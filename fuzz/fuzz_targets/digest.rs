//! Fuzzes the verification of a snapshot's SHA-256. The result must not depend on how the input is
//! split into chunks. After a mismatch, storing the computed digest must make the snapshot valid.
#![no_main]

use libfuzzer_sys::fuzz_target;
use rekindle_datadir::SnapshotDigest;
use rekindle_etcd::digest::{DIGEST_BYTES, DigestFault, Sha256Digest, has_digest};

fuzz_target!(|bytes: &[u8]| {
    let Some((sizes, file)) = bytes.split_first_chunk::<4>() else { return };
    let verdict = digest(file, &[usize::MAX]);
    assert_eq!(
        digest(file, &sizes.map(usize::from)),
        verdict,
        "chunk sizes must not change the result"
    );
    assert_eq!(has_digest(file.len() as u64), !matches!(verdict, Err(DigestFault::Length { .. })));
    if let Err(DigestFault::Mismatch { computed, .. }) = verdict {
        let repaired = [&file[..file.len() - DIGEST_BYTES], &computed.0].concat();
        assert_eq!(digest(&repaired, &sizes.map(usize::from)), Ok(computed));
    }
});

/// Verifies a file that arrives in chunks. The chunk sizes cycle through `sizes`.
fn digest(file: &[u8], sizes: &[usize]) -> Result<Sha256Digest, DigestFault> {
    let (mut digest, mut rest) = (SnapshotDigest::new(), file);
    for size in sizes.iter().cycle() {
        // A chunk may be empty, but the loop would not end if all were.
        let size = if sizes.iter().all(|size| *size == 0) { 1 } else { *size };
        let (chunk, left) = rest.split_at(size.min(rest.len()));
        digest.update(chunk);
        rest = left;
        if rest.is_empty() {
            break;
        }
    }
    assert_eq!(digest.length(), file.len() as u64);
    digest.finish()
}
