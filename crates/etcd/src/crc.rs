//! CRC-32C (Castagnoli), which etcd uses for HashKV, the WAL and `.snap` files.

use crc_fast::{CrcAlgorithm, Digest};

/// A running CRC-32C.
#[derive(Clone, Debug)]
pub struct Crc32c(Digest);

impl Default for Crc32c {
    fn default() -> Self {
        Self::new()
    }
}

impl Crc32c {
    /// The CRC of empty input.
    pub fn new() -> Self {
        Self(Digest::new(CrcAlgorithm::Crc32Iscsi))
    }

    /// Continues from an earlier CRC value, as each WAL segment does.
    pub(crate) fn resume(value: u32) -> Self {
        Self(Digest::new_with_init_state(CrcAlgorithm::Crc32Iscsi, u64::from(!value)))
    }

    /// Adds `bytes` to the input.
    pub fn update(&mut self, bytes: &[u8]) {
        self.0.update(bytes);
    }

    /// The CRC of the input so far.
    pub fn value(&self) -> u32 {
        // The upper 32 bits are always zero.
        u32::try_from(self.0.finalize()).unwrap_or_default()
    }
}

/// Computes the CRC of a byte string with its prefix replaced. Given `first` = CRC(A), `both` =
/// CRC(A + B), `other` = CRC(C) and `bytes` = the length of B, returns CRC(C + B).
pub(crate) fn replace_prefix(other: u32, first: u32, both: u32, bytes: u64) -> u32 {
    shift(other ^ first, bytes) ^ both
}

/// Advances a CRC over `bytes` zero bytes, excluding the contribution of the zeros alone. The CRC
/// is a polynomial modulo the generator, and is multiplied here by x to the power of 8 x `bytes`
/// (as in Mark Adler's `crc32_combine` in zlib).
fn shift(crc: u32, bytes: u64) -> u32 {
    let mut shifted = crc;
    let mut rest = bytes;
    for power in &POWERS {
        if rest == 0 {
            break;
        }
        if rest & 1 == 1 {
            shifted = multiply(*power, shifted);
        }
        rest >>= 1;
    }
    shifted
}

/// The generator polynomial of CRC-32C, in reversed bit order.
const POLYNOMIAL: u32 = 0x82f6_3b78;
/// Entry `n` is x to the power of 8 * 2^n, modulo the generator.
const POWERS: [u32; 64] = powers();

const fn powers() -> [u32; 64] {
    // x to the power of 8.
    let mut power = 1 << 23;
    let mut powers = [0; 64];
    let mut rest: &mut [u32] = &mut powers;
    while let Some((first, after)) = rest.split_first_mut() {
        *first = power;
        power = multiply(power, power);
        rest = after;
    }
    powers
}

/// Multiplies two polynomials modulo the generator.
const fn multiply(a: u32, mut b: u32) -> u32 {
    let (mut product, mut rest) = (0, a);
    while rest != 0 {
        if rest >> 31 == 1 {
            product ^= b;
        }
        rest <<= 1;
        b = b >> 1 ^ if b & 1 == 1 { POLYNOMIAL } else { 0 };
    }
    product
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_check_value_of_crc_32c() {
        // RFC 3720, B.4, and the catalogue's check value of "123456789".
        let of = |bytes: &[u8]| {
            let mut crc = Crc32c::new();
            crc.update(bytes);
            crc.value()
        };
        assert_eq!(of(b"123456789"), 0xe306_9283);
        assert_eq!(of(&[0; 32]), 0x8a91_36aa);
        assert_eq!(of(b""), 0);
    }

    #[test]
    fn resumes_from_an_earlier_value() {
        let mut crc = Crc32c::new();
        crc.update(b"12345");
        let mut crc = Crc32c::resume(crc.value());
        crc.update(b"6789");
        assert_eq!(crc.value(), 0xe306_9283);
    }

    #[test]
    fn replacing_a_prefix_equals_hashing_again() {
        let bytes: Vec<u8> = (0..3000_u32).map(|n| (n * n / 7) as u8).collect();
        let of = |bytes: &[u8]| {
            let mut crc = Crc32c::new();
            crc.update(bytes);
            crc.value()
        };
        for at in [0, 1, 2, 63, 64, 100, 1023, 1024, 2999, 3000] {
            let (first, after) = bytes.split_at(at);
            for other in ["", "x", "something else"] {
                let got =
                    replace_prefix(of(other.as_bytes()), of(first), of(&bytes), after.len() as u64);
                assert_eq!(got, of(&[other.as_bytes(), after].concat()), "{at}, {other}");
            }
        }
        // For a length that is too large to hash: two shifts equal one shift of twice the length.
        let half = shift(0x1234_5678, 1 << 40);
        assert_eq!(shift(half, 1 << 40), shift(0x1234_5678, 1 << 41));
    }
}
