//! The label of a backup. Hosts store it, and a resumed recovery compares it, so its text must not change.

use serde::{Deserialize, Serialize};
use std::fmt::{self, Display};
use std::ops::Deref;

/// Separates a restore point from its time.
const BEFORE_TIME: &str = " of ";

/// The name of a backup, or `ARCHIVE@REVISION of TIME` for a restore point.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "String", into = "String")]
pub struct BackupLabel {
    text: String,
    /// The length in bytes of the location, with which `text` begins.
    location_len: usize,
}

impl BackupLabel {
    /// A label that has no time.
    pub(crate) fn new(name: String) -> Self {
        Self { location_len: name.len(), text: name }
    }

    /// The label of a restore point.
    pub(crate) fn of_point(archive: &str, revision: i64, time: &str) -> Self {
        let location = format!("{archive}@{revision}");
        Self { location_len: location.len(), text: format!("{location}{BEFORE_TIME}{time}") }
    }

    /// The file, or `ARCHIVE@REVISION`.
    pub(crate) fn location(&self) -> &str {
        &self.text[..self.location_len]
    }
}

/// Reads a label that any release has stored or sent.
impl From<String> for BackupLabel {
    fn from(text: String) -> Self {
        let has_revision = |point: &&str| {
            point.rsplit_once('@').is_some_and(|(_, revision)| revision.parse::<u64>().is_ok())
        };
        let point = text.rsplit_once(BEFORE_TIME).map(|(point, _)| point).filter(has_revision);
        Self { location_len: point.unwrap_or(&text).len(), text }
    }
}

impl From<BackupLabel> for String {
    fn from(label: BackupLabel) -> Self {
        label.text
    }
}

impl Deref for BackupLabel {
    type Target = str;

    fn deref(&self) -> &str {
        &self.text
    }
}

impl Display for BackupLabel {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn labels_keep_their_released_text() {
        let point = BackupLabel::of_point("/copy of x", 71, "2026-01-02 03:04:05 UTC");
        let file = BackupLabel::new("/copy of x.db".to_owned());
        for (label, json, location) in [
            (point, r#""/copy of x@71 of 2026-01-02 03:04:05 UTC""#, "/copy of x@71"),
            (file, r#""/copy of x.db""#, "/copy of x.db"),
        ] {
            assert_eq!(serde_json::to_string(&label).unwrap(), json);
            assert_eq!(serde_json::from_str::<BackupLabel>(json).unwrap(), label);
            assert_eq!(label.location(), location);
        }
    }
}
