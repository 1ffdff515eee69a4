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
pub(super) const PIECE: usize = 64 << 10;
/// Length of the authentication tag that follows each chunk, in bytes.
pub(super) const TAG: usize = 16;
/// Length of the key that age generates for each file, in bytes.
pub(super) const FILE_KEY: usize = 16;
/// Length of the nonce at the start of a payload, in bytes.
pub(super) const NONCE: usize = 16;
/// Minimum number of chunks per thread. Decrypting this many takes longer than starting a thread.
const PIECES_A_THREAD: usize = 16;
/// Maximum number of threads that decrypt one payload.
const THREADS_MAX: usize = 4;

/// The ChaCha20-Poly1305 key of one payload.
pub(super) struct PayloadKey(LessSafeKey);

/// The error for a payload that is corrupt or truncated.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Changed;

impl PayloadKey {
    pub(super) fn new(file_key: &[u8; FILE_KEY], nonce: &[u8; NONCE]) -> Result<Self, Changed> {
        let secret = Salt::new(HKDF_SHA256, nonce).extract(file_key);
        let key = secret.expand(&[b"payload"], &CHACHA20_POLY1305).map_err(|_| Changed)?;
        Ok(Self(LessSafeKey::new(UnboundKey::from(key))))
    }

    /// Encrypts `bytes[start..]` in place, and inserts `head` before the ciphertext.
    pub(super) fn seal(
        &self,
        head: &[u8],
        bytes: &mut Vec<u8>,
        start: usize,
    ) -> Result<(), Changed> {
        let end = bytes.len();
        let pieces = end.checked_sub(start).ok_or(Changed)?.div_ceil(PIECE).max(1);
        bytes.resize(end + head.len() + pieces * TAG, 0);
        // Start with the last chunk: each one shifts towards the end, into space that the later
        // chunks have vacated.
        for number in (0..pieces).rev() {
            let from = start + number * PIECE;
            let (len, to) = (PIECE.min(end - from), from + head.len() + number * TAG);
            bytes.copy_within(from..from + len, to);
            let (piece, room) = bytes.get_mut(to..to + len + TAG).ok_or(Changed)?.split_at_mut(len);
            let nonce = nonce(number, number + 1 == pieces);
            let tag = self.0.seal_in_place_separate_tag(nonce, Aad::empty(), piece);
            room.copy_from_slice(tag.map_err(|_| Changed)?.as_ref());
        }
        bytes.get_mut(start..start + head.len()).ok_or(Changed)?.copy_from_slice(head);
        Ok(())
    }

    /// Decrypts a payload and appends the plaintext to `out`. An empty payload is rejected, because
    /// Rekindle never writes one.
    pub(super) fn open(&self, sealed: &[u8], out: &mut Vec<u8>) -> Result<(), Changed> {
        let pieces = sealed.len().div_ceil(PIECE + TAG);
        let last = sealed.chunks(PIECE + TAG).next_back().unwrap_or_default();
        if last.len() <= TAG {
            return Err(Changed);
        }
        let start = out.len();
        out.resize(start + sealed.len() - pieces * TAG, 0);
        let out = out.get_mut(start..).unwrap_or_default();
        let threads = thread::available_parallelism().map_or(1, usize::from).min(THREADS_MAX);
        let share = pieces.div_ceil(threads).max(PIECES_A_THREAD);
        let shares = sealed.chunks(share * (PIECE + TAG)).zip(out.chunks_mut(share * PIECE));
        let mut shares = shares.enumerate().map(|(index, (sealed, out))| {
            let first = index * share;
            move || self.open_pieces(first..pieces, sealed, out)
        });
        // The current thread decrypts the first share of the chunks.
        let Some(mut mine) = shares.next() else { return Err(Changed) };
        thread::scope(|scope| {
            let others: Vec<_> = shares.map(|work| scope.spawn(work)).collect();
            let done = mine();
            let others = others.into_iter().map(|other| other.join().unwrap_or(Err(Changed)));
            others.fold(done, Result::and)
        })
    }

    /// Decrypts a payload in place. Returns the length of the plaintext, which starts at the
    /// beginning of the buffer.
    pub(super) fn open_in_place(&self, sealed: &mut [u8]) -> Result<usize, Changed> {
        self.open_part(0..sealed.len().div_ceil(PIECE + TAG), sealed)
    }

    /// Like [`Self::open_in_place`], for some consecutive chunks of a payload. `numbers.start` is
    /// the index of the first chunk in `sealed`, and `numbers.end` is the payload's total number of
    /// chunks.
    pub(super) fn open_part(
        &self,
        numbers: Range<usize>,
        sealed: &mut [u8],
    ) -> Result<usize, Changed> {
        let (pieces, here) = (numbers.end, sealed.len().div_ceil(PIECE + TAG));
        let (mut rest, mut opened) = (sealed, 0);
        for (before, number) in numbers.take(here).enumerate() {
            // The tags of the earlier chunks leave a gap between the plaintext and this chunk.
            let gap = before * TAG;
            let end = rest.len().min(gap + PIECE + TAG);
            let piece = rest.get_mut(..end).unwrap_or_default();
            let (piece, tag) = piece.split_last_chunk_mut::<TAG>().ok_or(Changed)?;
            let len = piece.len().checked_sub(gap).filter(|len| *len > 0).ok_or(Changed)?;
            let (nonce, tag) = (nonce(number, number + 1 == pieces), Tag::from(*tag));
            let done = self.0.open_in_place_separate_tag(nonce, Aad::empty(), tag, piece, gap..);
            done.map_err(|_| Changed)?;
            opened += len;
            rest = rest.get_mut(len..).unwrap_or_default();
        }
        if opened == 0 { Err(Changed) } else { Ok(opened) }
    }

    /// Decrypts consecutive chunks into `out`. `numbers.start` is the index of the first chunk in
    /// `sealed`, and `numbers.end` is the payload's total number of chunks.
    fn open_pieces(
        &self,
        numbers: Range<usize>,
        sealed: &[u8],
        out: &mut [u8],
    ) -> Result<(), Changed> {
        let last = numbers.end.saturating_sub(1);
        let pieces = numbers.zip(sealed.chunks(PIECE + TAG).zip(out.chunks_mut(PIECE)));
        for (number, (sealed, out)) in pieces {
            let split = sealed.split_last_chunk::<TAG>();
            let (sealed, tag) =
                split.filter(|(piece, _)| piece.len() == out.len()).ok_or(Changed)?;
            out.copy_from_slice(sealed);
            let (nonce, tag) = (nonce(number, number == last), Tag::from(*tag));
            let opened = self.0.open_in_place_separate_tag(nonce, Aad::empty(), tag, out, 0..);
            opened.map_err(|_| Changed)?;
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

#[cfg(test)]
mod tests {
    use super::*;

    fn a_key() -> PayloadKey {
        PayloadKey::new(&[1; FILE_KEY], &[2; NONCE]).unwrap()
    }

    /// Decrypts both in place and into a separate buffer, and asserts that the results are equal.
    fn opened(sealed: &[u8]) -> Result<Vec<u8>, Changed> {
        let mut out = b"before".to_vec();
        let opened = a_key().open(sealed, &mut out).map(|()| out.split_off(6));
        let mut place = sealed.to_vec();
        let in_place = a_key().open_in_place(&mut place).map(|len| place[..len].to_vec());
        assert!(in_place == opened);
        opened
    }

    #[test]
    fn pieces_come_back_however_many_there_are() {
        let many = PIECES_A_THREAD * THREADS_MAX * PIECE;
        for len in [1, 2, PIECE - 1, PIECE, PIECE + 1, 5 * PIECE, many, many + PIECE + 7] {
            let bytes: Vec<u8> = (0..len).map(|at| (at % 251) as u8).collect();
            let mut all = [b"before", &bytes[..]].concat();
            a_key().seal(b", head", &mut all, 6).unwrap();
            let sealed = all.split_off(12);
            assert_eq!(all, b"before, head");
            assert_eq!(sealed.len(), len + len.div_ceil(PIECE) * TAG);
            assert!(opened(&sealed).unwrap() == bytes, "{len}");
        }
    }

    #[test]
    fn pieces_that_were_moved_cut_or_added_are_noticed() {
        let len = (PIECES_A_THREAD * 2 + 3) * PIECE + 100;
        let mut sealed = vec![9; len];
        a_key().seal(&[], &mut sealed, 0).unwrap();
        let refused = |bytes: &[u8], what: &str| assert_eq!(opened(bytes), Err(Changed), "{what}");
        for number in 0..sealed.len() / (PIECE + TAG) {
            let at = number * (PIECE + TAG);
            let (before, rest) = sealed.split_at(at);
            refused(before, "cut between pieces");
            refused(&[before, &rest[PIECE + TAG..]].concat(), "without a piece");
            refused(&[before, &rest[..PIECE + TAG], rest].concat(), "with a piece twice");
            let mut changed = sealed.clone();
            changed[at] ^= 1;
            refused(&changed, "changed");
        }
        refused(&sealed[..sealed.len() - 1], "cut");
        refused(&sealed[..sealed.len() - 100], "cut to a tag");
        refused(&[&sealed[..], &[0]].concat(), "longer");
        refused(&[&sealed[..], &[0; TAG]].concat(), "longer by a tag");
        refused(&[], "nothing");
        let mut empty = Vec::new();
        a_key().seal(&[], &mut empty, 0).unwrap();
        refused(&empty, "empty");
    }
}
