//! The format of a witness: a HashKV that a member reported. The object's header holds the
//! revision, the member's compact revision and etcd version, and the time of the request.
//!
//! ```text
//! witness
//!    4       HashKV (CRC-32C)
//!    varint  duration of the request in milliseconds
//! ```

use super::cursor::{Cursor, EncodeExt};
use super::error::FormatError;

/// The content of a stored member hash (witness): one member's response to a HashKV request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct WitnessBody {
    /// The HashKV that the member reported.
    pub hash: u32,
    /// Duration of the HashKV request, in milliseconds. If it caused a scan, the member's writes
    /// were blocked during this time.
    pub duration_ms: u64,
}

impl WitnessBody {
    /// Serializes the content of a stored member hash (witness).
    pub fn encode(self) -> Vec<u8> {
        let mut out = self.hash.to_le_bytes().to_vec();
        out.put_varint(self.duration_ms);
        out
    }

    /// Parses the content of a stored member hash (witness).
    ///
    /// # Errors
    /// Fails if the content is malformed, truncated or too long.
    pub fn parse(content: &[u8]) -> Result<Self, FormatError> {
        let mut cursor = Cursor::new(content, "the stored member hash");
        let hash = u32::from_le_bytes(cursor.array()?);
        let took_ms = cursor.varint()?;
        cursor.expect_end()?;
        Ok(Self { hash, duration_ms: took_ms })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn witness_round_trips_and_rejects_invalid_input() {
        for testimony in [
            WitnessBody { hash: 0, duration_ms: 0 },
            WitnessBody { hash: u32::MAX, duration_ms: u64::MAX },
        ] {
            let content = testimony.encode();
            assert_eq!(WitnessBody::parse(&content), Ok(testimony));
            for length in 0..content.len() {
                assert!(WitnessBody::parse(&content[..length]).is_err());
            }
            assert!(WitnessBody::parse(&[&content[..], &[0]].concat()).is_err());
        }
    }
}
