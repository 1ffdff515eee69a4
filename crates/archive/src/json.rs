//! Encodes and parses the JSON files of an archive, and checks their version and features.

use crate::error::Error;
use crate::format::TimelineId;
use crate::format::header::Moment;
use rekindle_etcd::{ClusterId, Revision};
use serde::{Deserialize, Deserializer, Serialize, Serializer, de};

/// The `requires` entry of an unencrypted archive.
pub(crate) const UNENCRYPTED: &str = "unencrypted";

/// The `requires` entry of an archive whose object bodies are encrypted.
pub(crate) const ENCRYPTED: &str = "sealed";

/// The `requires` entry of an archive whose objects are signed.
pub(crate) const SIGNED: &str = "signed";

/// All `requires` entries that this version supports.
pub(crate) const SUPPORTED_FEATURES: [&str; 3] = [UNENCRYPTED, ENCRYPTED, SIGNED];

/// The format version of the archive's JSON files.
pub(crate) const FORMAT_VERSION: u16 = 1;

/// Maximum size of a JSON file, in bytes.
pub(crate) const MAX_JSON_BYTES: u64 = 1 << 20;

pub(crate) fn to_json(file: &impl Serialize) -> Vec<u8> {
    // Serializing a struct of strings and numbers cannot fail.
    let mut bytes = serde_json::to_vec_pretty(file).unwrap_or_default();
    bytes.push(b'\n');
    bytes
}

/// Parses a JSON file of the archive. An unsupported version or feature is reported before any
/// other error.
pub(crate) fn from_json<T: for<'a> Deserialize<'a>>(
    object: &str,
    bytes: &[u8],
) -> Result<T, Error> {
    #[derive(Deserialize)]
    struct Format {
        format: u16,
        #[serde(default)]
        requires: Vec<String>,
    }
    let json = |error: serde_json::Error| Error::Json {
        object: object.to_owned(),
        fault: error.to_string(),
    };
    let Format { format, requires } = serde_json::from_slice(bytes).map_err(json)?;
    if format == 0 {
        return Err(Error::Json {
            object: object.to_owned(),
            fault: "format version 0 is invalid".to_owned(),
        });
    }
    if format > FORMAT_VERSION {
        let (object, newest) = (object.to_owned(), FORMAT_VERSION);
        return Err(Error::UnsupportedVersion { object, got: format, newest });
    }
    if let Some(what) =
        requires.into_iter().find(|what| !SUPPORTED_FEATURES.contains(&what.as_str()))
    {
        return Err(Error::UnsupportedFeature { object: object.to_owned(), what });
    }
    serde_json::from_slice(bytes).map_err(json)
}

/// Formats a time as RFC 3339 for the JSON files.
pub(crate) fn format_time(moment: Moment) -> String {
    jiff::Timestamp::from_millisecond(moment.0).map_or_else(|_| String::new(), |at| at.to_string())
}

/// Defines a module for `#[serde(with)]` that stores a type in another form.
macro_rules! stored_as {
    ($(#[$doc:meta])* $module:ident: $type:ty => $stored:ty, $write:expr, $parse:expr) => {
        $(#[$doc])*
        pub(crate) mod $module {
            use super::*;

            pub(crate) fn serialize<S: Serializer>(value: &$type, to: S) -> Result<S::Ok, S::Error> {
                $write(*value).serialize(to)
            }

            pub(crate) fn deserialize<'a, D: Deserializer<'a>>(from: D) -> Result<$type, D::Error> {
                let invalid = || de::Error::custom(concat!("invalid ", stringify!($module)));
                $parse(<$stored>::deserialize(from)?).ok_or_else(invalid)
            }
        }
    };
}

stored_as! {
    /// A cluster ID in hexadecimal.
    cluster_id: ClusterId => String,
    |id: ClusterId| id.to_string(),
    |text: String| u64::from_str_radix(&text, 16).ok().map(ClusterId)
}
stored_as! {
    /// A time in RFC 3339.
    time: Moment => String,
    format_time,
    |text: String| text.parse().ok().map(|at: jiff::Timestamp| Moment(at.as_millisecond()))
}
stored_as! {
    /// A revision as a number.
    revision: Revision => i64, Revision::get, Revision::new
}

impl Serialize for TimelineId {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        to.collect_str(self)
    }
}

impl<'a> Deserialize<'a> for TimelineId {
    fn deserialize<D: Deserializer<'a>>(from: D) -> Result<Self, D::Error> {
        Self::parse(&String::deserialize(from)?)
            .ok_or_else(|| de::Error::custom("invalid timeline"))
    }
}
