//! Primitives for reading and writing object bodies. All integers are little-endian. A *varint* is
//! a LEB128 number of at most 10 bytes, in its shortest form.

use super::error::FormatError;

/// A bounds-checked sequential reader over a byte slice.
#[derive(Clone, Copy)]
pub(crate) struct Cursor<'a> {
    rest: &'a [u8],
    /// Name of the structure being read, for error messages.
    subject: &'static str,
}

impl<'a> Cursor<'a> {
    pub(crate) fn new(bytes: &'a [u8], what: &'static str) -> Self {
        Self { rest: bytes, subject: what }
    }

    pub(crate) fn rest(&self) -> &'a [u8] {
        self.rest
    }

    pub(crate) fn bytes(&mut self, len: usize) -> Result<&'a [u8], FormatError> {
        let (taken, rest) =
            self.rest.split_at_checked(len).ok_or(FormatError::Truncated { what: self.subject })?;
        self.rest = rest;
        Ok(taken)
    }

    pub(crate) fn array<const N: usize>(&mut self) -> Result<[u8; N], FormatError> {
        let (taken, rest) = self
            .rest
            .split_first_chunk::<N>()
            .ok_or(FormatError::Truncated { what: self.subject })?;
        self.rest = rest;
        Ok(*taken)
    }

    pub(crate) fn varint(&mut self) -> Result<u64, FormatError> {
        let mut value = 0;
        for shift in (0..64).step_by(7) {
            let [byte] = self.array()?;
            let bits = u64::from(byte & 0x7f);
            if shift == 63 && bits > 1 {
                break;
            }
            value |= bits << shift;
            if byte < 0x80 {
                // Reject overlong encodings, so that each value has exactly one encoding.
                return match byte {
                    0 if shift > 0 => break,
                    _ => Ok(value),
                };
            }
        }
        Err(self.invalid())
    }

    /// Reads a varint that must fit into a `usize`, such as a length or a count.
    pub(crate) fn length(&mut self) -> Result<usize, FormatError> {
        let value = self.varint()?;
        usize::try_from(value).map_err(|_| self.invalid())
    }

    /// Reads a varint that must fit into an `i64`, such as a revision or a sub-revision.
    pub(crate) fn signed(&mut self) -> Result<i64, FormatError> {
        let value = self.varint()?;
        i64::try_from(value).map_err(|_| self.invalid())
    }

    /// Reads a varint length, followed by that number of bytes.
    pub(crate) fn length_prefixed(&mut self) -> Result<&'a [u8], FormatError> {
        let len = self.length()?;
        self.bytes(len)
    }

    pub(crate) fn expect_end(self) -> Result<(), FormatError> {
        match self.rest.len() {
            0 => Ok(()),
            extra => Err(FormatError::TrailingBytes { what: self.subject, extra }),
        }
    }

    pub(crate) fn invalid(&self) -> FormatError {
        FormatError::Invalid { what: self.subject }
    }
}

/// Writes the encodings that [`Cursor`] reads.
pub(crate) trait EncodeExt {
    fn put_varint(&mut self, value: u64);
    fn put_length_prefixed(&mut self, bytes: &[u8]);
}

impl EncodeExt for Vec<u8> {
    fn put_varint(&mut self, mut value: u64) {
        while value >= 0x80 {
            let [low, ..] = value.to_le_bytes();
            self.push(low | 0x80);
            value >>= 7;
        }
        let [low, ..] = value.to_le_bytes();
        self.push(low);
    }

    fn put_length_prefixed(&mut self, bytes: &[u8]) {
        self.put_varint(bytes.len() as u64);
        self.extend_from_slice(bytes);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn varints_must_be_canonical() {
        for value in
            [0, 1, 0x7f, 0x80, 0x3fff, 0x4000, u64::from(u32::MAX), u64::MAX >> 1, u64::MAX]
        {
            let mut bytes = Vec::new();
            bytes.put_varint(value);
            let mut cursor = Cursor::new(&bytes, "x");
            assert_eq!(cursor.varint(), Ok(value));
            assert_eq!(cursor.expect_end(), Ok(()));
            for len in 0..bytes.len() {
                let ends = Err(FormatError::Truncated { what: "x" });
                assert_eq!(Cursor::new(&bytes[..len], "x").varint(), ends);
            }
        }
        let nine = [0xff; 9];
        for bad in [&[0x80, 0][..], &[0xff, 0x80, 0], &[&nine[..], &[2]].concat(), &[0xff; 11]] {
            let senseless = Err(FormatError::Invalid { what: "x" });
            assert_eq!(Cursor::new(bad, "x").varint(), senseless, "{bad:x?}");
        }
    }
}
