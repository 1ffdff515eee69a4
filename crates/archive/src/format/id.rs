//! 16-byte identifiers, displayed as 32 hexadecimal digits.

use std::fmt;

macro_rules! id {
    ($(#[$doc:meta])* $name:ident) => {
        $(#[$doc])*
        #[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
        pub struct $name(pub [u8; 16]);

        impl $name {
            /// Parses an ID from 32 lower-case hexadecimal digits.
            pub fn parse(text: &str) -> Option<Self> {
                parse_hex(text).map(Self)
            }
        }

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                write_hex(f, &self.0)
            }
        }

        impl fmt::Debug for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                fmt::Display::fmt(self, f)
            }
        }
    };
}

id! {
    /// The ID of an archive, chosen at random when the archive is created.
    ArchiveId
}
id! {
    /// The ID of a timeline, derived from the cluster ID and the point at which the timeline
    /// starts.
    TimelineId
}
id! {
    /// The ID that makes an object's name unique.
    ObjectId
}

impl ObjectId {
    /// Returns an ID that sorts after `other`: its first half is that of `other` plus one, and its
    /// second half comes from `self`.
    #[must_use]
    pub(crate) fn sorted_after(self, other: Self) -> Self {
        let next = (u128::from_be_bytes(other.0) >> 64).wrapping_add(1) << 64;
        let own = u128::from_be_bytes(self.0) & u128::from(u64::MAX);
        Self((next | own).to_be_bytes())
    }
}

pub(super) fn write_hex(f: &mut fmt::Formatter<'_>, bytes: &[u8]) -> fmt::Result {
    bytes.iter().try_for_each(|byte| write!(f, "{byte:02x}"))
}

/// Encodes bytes as lower-case hexadecimal digits.
pub(crate) fn hex(bytes: &[u8]) -> String {
    // The input may be a secret. Preallocate, because reallocation would leave an unwiped copy in
    // memory.
    let mut text = String::with_capacity(bytes.len() * 2);
    let digits = bytes.iter().flat_map(|byte| [byte >> 4, byte & 15]);
    text.extend(digits.filter_map(|digit| char::from_digit(digit.into(), 16)));
    text
}

/// Decodes exactly `N` bytes from lower-case hexadecimal digits. Returns `None` for any other
/// input.
pub(crate) fn parse_hex<const N: usize>(text: &str) -> Option<[u8; N]> {
    let digit = |byte: &u8| match byte {
        b'0'..=b'9' => Some(byte - b'0'),
        b'a'..=b'f' => Some(byte - b'a' + 10),
        _ => None,
    };
    let (pairs, []) = text.as_bytes().as_chunks::<2>() else { return None };
    let mut digits = pairs.iter().map(|[high, low]| Some(digit(high)? << 4 | digit(low)?));
    let mut bytes = [0; N];
    for byte in &mut bytes {
        *byte = digits.next()??;
    }
    digits.next().is_none().then_some(bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ids_are_32_digits() {
        let text = "000102030405060708090a0b0c0d0eff";
        assert_eq!(ArchiveId::parse(text).unwrap().to_string(), text);
        for bad in ["", "00", &text[1..], &format!("{text}0"), &format!("{text}00")] {
            assert_eq!(ArchiveId::parse(bad), None, "{bad}");
        }
        assert_eq!(ArchiveId::parse(&text.to_uppercase()), None);
        assert_eq!(ArchiveId::parse(&text.replace("ff", "é")), None);
    }
}
