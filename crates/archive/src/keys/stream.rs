//! The age payload encryption: 64 KiB chunks, each with a nonce that holds its index and a
//! last-chunk flag.
//!
//! The age crate implements the same format, and tests check that the two interoperate. This module
//! exists because a restore decrypts all data through it: ring's cipher is several times faster,
//! and the chunks of a body are decrypted on several threads.
//!
//! Invariants: plaintext is returned only after its tag is verified. A truncated, extended or
//! reordered payload is always rejected.

use ring::aead::{Aad, CHACHA20_POLY1305, LessSafeKey, Nonce, Tag, UnboundKey};
use ring::hkdf::{HKDF_SHA256, Salt};
use std::ops::Range;
use std::thread;

/// Plaintext size of a full chunk, in bytes.
pub(super) const CHUNK_LEN: usize = 64 << 10;
/// Length of the authentication tag that follows each chunk, in bytes.
pub(super) const TAG_LEN: usize = 16;
/// Length of the key that age generates for each file, in bytes.
pub(super) const FILE_KEY_LEN: usize = 16;
/// Length of the nonce at the start of a payload, in bytes.
pub(super) const PAYLOAD_NONCE_LEN: usize = 16;
/// Minimum number of chunks per thread. Decrypting this many takes longer than starting a thread.
const MIN_CHUNKS_PER_THREAD: usize = 16;
/// Maximum number of threads that decrypt one payload.
const MAX_THREADS: usize = 4;

/// The ChaCha20-Poly1305 key of one payload.
pub(super) struct PayloadKey(LessSafeKey);

/// The error for a payload that is corrupt or truncated.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct CorruptPayload;

impl PayloadKey {
    pub(super) fn new(
        file_key: &[u8; FILE_KEY_LEN],
        nonce: &[u8; PAYLOAD_NONCE_LEN],
    ) -> Result<Self, CorruptPayload> {
        let secret = Salt::new(HKDF_SHA256, nonce).extract(file_key);
        let key = secret.expand(&[b"payload"], &CHACHA20_POLY1305).map_err(|_| CorruptPayload)?;
        Ok(Self(LessSafeKey::new(UnboundKey::from(key))))
    }

    /// Encrypts `bytes[start..]` in place, and inserts `head` before the ciphertext.
    pub(super) fn encrypt(
        &self,
        head: &[u8],
        bytes: &mut Vec<u8>,
        start: usize,
    ) -> Result<(), CorruptPayload> {
        let end = bytes.len();
        let pieces = end.checked_sub(start).ok_or(CorruptPayload)?.div_ceil(CHUNK_LEN).max(1);
        append_zeros(bytes, head.len() + pieces * TAG_LEN);
        // Start with the last chunk: each one shifts towards the end, into space that the later
        // chunks have vacated.
        for number in (0..pieces).rev() {
            let from = start + number * CHUNK_LEN;
            let (len, to) = (CHUNK_LEN.min(end - from), from + head.len() + number * TAG_LEN);
            bytes.copy_within(from..from + len, to);
            let (piece, room) =
                bytes.get_mut(to..to + len + TAG_LEN).ok_or(CorruptPayload)?.split_at_mut(len);
            let nonce = nonce(number, number + 1 == pieces);
            let tag = self.0.seal_in_place_separate_tag(nonce, Aad::empty(), piece);
            room.copy_from_slice(tag.map_err(|_| CorruptPayload)?.as_ref());
        }
        bytes.get_mut(start..start + head.len()).ok_or(CorruptPayload)?.copy_from_slice(head);
        Ok(())
    }

    /// Decrypts a payload and appends the plaintext to `out`. An empty payload is rejected, because
    /// Rekindle never writes one.
    pub(super) fn decrypt(
        &self,
        ciphertext: &[u8],
        out: &mut Vec<u8>,
    ) -> Result<(), CorruptPayload> {
        let pieces = ciphertext.len().div_ceil(CHUNK_LEN + TAG_LEN);
        let last = ciphertext.chunks(CHUNK_LEN + TAG_LEN).next_back().unwrap_or_default();
        if last.len() <= TAG_LEN {
            return Err(CorruptPayload);
        }
        let start = out.len();
        append_zeros(out, ciphertext.len() - pieces * TAG_LEN);
        let out = out.get_mut(start..).unwrap_or_default();
        let threads = thread::available_parallelism().map_or(1, usize::from).min(MAX_THREADS);
        let share = pieces.div_ceil(threads).max(MIN_CHUNKS_PER_THREAD);
        let shares =
            ciphertext.chunks(share * (CHUNK_LEN + TAG_LEN)).zip(out.chunks_mut(share * CHUNK_LEN));
        let mut shares = shares.enumerate().map(|(index, (ciphertext, out))| {
            let first = index * share;
            move || self.decrypt_chunks(first..pieces, ciphertext, out)
        });
        // The current thread decrypts the first share of the chunks.
        let Some(mut mine) = shares.next() else { return Err(CorruptPayload) };
        thread::scope(|scope| {
            let others: Vec<_> = shares.map(|work| scope.spawn(work)).collect();
            let done = mine();
            let others =
                others.into_iter().map(|other| other.join().unwrap_or(Err(CorruptPayload)));
            others.fold(done, Result::and)
        })
    }

    /// Decrypts a payload in place. Returns the length of the plaintext, which starts at the
    /// beginning of the buffer.
    pub(super) fn decrypt_in_place(&self, ciphertext: &mut [u8]) -> Result<usize, CorruptPayload> {
        self.decrypt_part(0..ciphertext.len().div_ceil(CHUNK_LEN + TAG_LEN), ciphertext)
    }

    /// Like [`Self::decrypt_in_place`], for some consecutive chunks of a payload. `numbers.start`
    /// is the index of the first chunk in `ciphertext`, and `numbers.end` is the payload's total
    /// number of chunks.
    pub(super) fn decrypt_part(
        &self,
        numbers: Range<usize>,
        ciphertext: &mut [u8],
    ) -> Result<usize, CorruptPayload> {
        let (pieces, here) = (numbers.end, ciphertext.len().div_ceil(CHUNK_LEN + TAG_LEN));
        let (mut rest, mut opened) = (ciphertext, 0);
        for (before, number) in numbers.take(here).enumerate() {
            // The tags of the earlier chunks leave a gap between the plaintext and this chunk.
            let gap = before * TAG_LEN;
            let end = rest.len().min(gap + CHUNK_LEN + TAG_LEN);
            let piece = rest.get_mut(..end).unwrap_or_default();
            let (piece, tag) = piece.split_last_chunk_mut::<TAG_LEN>().ok_or(CorruptPayload)?;
            let len = piece.len().checked_sub(gap).filter(|len| *len > 0).ok_or(CorruptPayload)?;
            let (nonce, tag) = (nonce(number, number + 1 == pieces), Tag::from(*tag));
            let done = self.0.open_in_place_separate_tag(nonce, Aad::empty(), tag, piece, gap..);
            done.map_err(|_| CorruptPayload)?;
            opened += len;
            rest = rest.get_mut(len..).unwrap_or_default();
        }
        if opened == 0 { Err(CorruptPayload) } else { Ok(opened) }
    }

    /// Decrypts consecutive chunks into `out`. `numbers.start` is the index of the first chunk in
    /// `ciphertext`, and `numbers.end` is the payload's total number of chunks.
    fn decrypt_chunks(
        &self,
        numbers: Range<usize>,
        ciphertext: &[u8],
        out: &mut [u8],
    ) -> Result<(), CorruptPayload> {
        let last = numbers.end.saturating_sub(1);
        let pieces =
            numbers.zip(ciphertext.chunks(CHUNK_LEN + TAG_LEN).zip(out.chunks_mut(CHUNK_LEN)));
        for (number, (ciphertext, out)) in pieces {
            let split = ciphertext.split_last_chunk::<TAG_LEN>();
            let (ciphertext, tag) =
                split.filter(|(piece, _)| piece.len() == out.len()).ok_or(CorruptPayload)?;
            out.copy_from_slice(ciphertext);
            let (nonce, tag) = (nonce(number, number == last), Tag::from(*tag));
            let opened = self.0.open_in_place_separate_tag(nonce, Aad::empty(), tag, out, 0..);
            opened.map_err(|_| CorruptPayload)?;
        }
        Ok(())
    }
}

/// Builds a chunk's nonce: an 11-byte counter, then one byte that is 1 for the last chunk.
fn nonce(number: usize, last: bool) -> Nonce {
    let counter = (number as u128) << 8 | u128::from(last);
    let [_, _, _, _, nonce @ ..] = counter.to_be_bytes();
    Nonce::assume_unique_for_key(nonce)
}

/// `Vec::resize` writes one byte at a time unless it is optimised for speed.
fn append_zeros(bytes: &mut Vec<u8>, count: usize) {
    static ZEROS: [u8; 4096] = [0; 4096];
    let end = bytes.len() + count;
    bytes.reserve(count);
    while bytes.len() < end {
        bytes.extend_from_slice(ZEROS.get(..end - bytes.len()).unwrap_or(&ZEROS));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sample_key() -> PayloadKey {
        PayloadKey::new(&[1; FILE_KEY_LEN], &[2; PAYLOAD_NONCE_LEN]).unwrap()
    }

    /// Decrypts both in place and into a separate buffer, and asserts that the results are equal.
    fn decrypt_both_ways(ciphertext: &[u8]) -> Result<Vec<u8>, CorruptPayload> {
        let mut out = b"before".to_vec();
        let opened = sample_key().decrypt(ciphertext, &mut out).map(|()| out.split_off(6));
        let mut place = ciphertext.to_vec();
        let in_place = sample_key().decrypt_in_place(&mut place).map(|len| place[..len].to_vec());
        assert!(in_place == opened);
        opened
    }

    #[test]
    fn any_number_of_chunks_round_trips() {
        let many = MIN_CHUNKS_PER_THREAD * MAX_THREADS * CHUNK_LEN;
        for len in [
            1,
            2,
            CHUNK_LEN - 1,
            CHUNK_LEN,
            CHUNK_LEN + 1,
            5 * CHUNK_LEN,
            many,
            many + CHUNK_LEN + 7,
        ] {
            let bytes: Vec<u8> = (0..len).map(|at| (at % 251) as u8).collect();
            let mut all = [b"before", &bytes[..]].concat();
            sample_key().encrypt(b", head", &mut all, 6).unwrap();
            let ciphertext = all.split_off(12);
            assert_eq!(all, b"before, head");
            assert_eq!(ciphertext.len(), len + len.div_ceil(CHUNK_LEN) * TAG_LEN);
            assert!(decrypt_both_ways(&ciphertext).unwrap() == bytes, "{len}");
        }
    }

    #[test]
    fn rejects_reordered_truncated_or_extra_chunks() {
        let len = (MIN_CHUNKS_PER_THREAD * 2 + 3) * CHUNK_LEN + 100;
        let mut ciphertext = vec![9; len];
        sample_key().encrypt(&[], &mut ciphertext, 0).unwrap();
        let refused = |bytes: &[u8], what: &str| {
            assert_eq!(decrypt_both_ways(bytes), Err(CorruptPayload), "{what}");
        };
        for number in 0..ciphertext.len() / (CHUNK_LEN + TAG_LEN) {
            let at = number * (CHUNK_LEN + TAG_LEN);
            let (before, rest) = ciphertext.split_at(at);
            refused(before, "cut between pieces");
            refused(&[before, &rest[CHUNK_LEN + TAG_LEN..]].concat(), "without a piece");
            refused(&[before, &rest[..CHUNK_LEN + TAG_LEN], rest].concat(), "with a piece twice");
            let mut changed = ciphertext.clone();
            changed[at] ^= 1;
            refused(&changed, "changed");
        }
        refused(&ciphertext[..ciphertext.len() - 1], "cut");
        refused(&ciphertext[..ciphertext.len() - 100], "cut to a tag");
        refused(&[&ciphertext[..], &[0]].concat(), "longer");
        refused(&[&ciphertext[..], &[0; TAG_LEN]].concat(), "longer by a tag");
        refused(&[], "nothing");
        let mut empty = Vec::new();
        sample_key().encrypt(&[], &mut empty, 0).unwrap();
        refused(&empty, "empty");
    }
}
