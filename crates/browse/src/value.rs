//! Prepares values for display: decodes Kubernetes objects and hides the contents of Secrets.

use crate::changes::{FieldChange, field_changes, object_changes};
use crate::text::printable_text;
use rekindle_k8s::{Decoder, Object};
use serde_json::Value;

/// Whether the contents of Secrets may be shown.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Secrets {
    /// The contents of Secrets are shown.
    Shown,
    /// The contents of Secrets are masked.
    Hidden,
}

/// A value as stored in etcd, with its key.
#[derive(Clone, Copy, Debug)]
pub struct StoredValue<'a> {
    /// The etcd key.
    pub key: &'a [u8],
    /// The raw value.
    pub value: &'a [u8],
    /// Revision at which the value was written.
    pub mod_revision: i64,
}

/// The displayable form of a value.
#[derive(Clone, Debug, PartialEq)]
pub enum Content {
    /// A Kubernetes object, already masked if secrets are hidden.
    Object(Box<Object>),
    /// Any other value, whose raw bytes may be shown.
    Bytes,
    /// An undecodable value that may be a Secret, and must not be shown.
    Hidden,
}

/// Prefix of Kubernetes' protobuf values and of values that are encrypted at rest.
const KUBERNETES_PREFIX: &[u8] = b"k8s";

impl StoredValue<'_> {
    /// Returns the displayable form of the value.
    pub fn content(&self, decoder: &Decoder, secrets: Secrets) -> Content {
        match (self.decode(decoder), secrets) {
            (Some(object), Secrets::Shown) => Content::Object(Box::new(object)),
            (Some(object), Secrets::Hidden) => Content::Object(Box::new(object.masked())),
            (None, Secrets::Hidden) if self.may_be_secret(decoder) => Content::Hidden,
            (None, _) => Content::Bytes,
        }
    }

    /// Whether the raw bytes could reveal a Secret.
    pub fn may_be_secret(&self, decoder: &Decoder) -> bool {
        let names_secret =
            |key: rekindle_k8s::ObjectKey| key.resource == "secrets" && key.group.is_none();
        match self.decode(decoder) {
            Some(object) => object.kind == "Secret",
            // An undecodable Kubernetes value could be a Secret.
            None => {
                self.value.starts_with(KUBERNETES_PREFIX)
                    || decoder.key(self.key).is_some_and(names_secret)
            }
        }
    }

    fn decode(&self, decoder: &Decoder) -> Option<Object> {
        decoder.decode(self.key, self.value, self.mod_revision).ok()
    }

    /// Returns the changes from this value to `after`: field by field if both are objects or JSON,
    /// otherwise as one change.
    pub fn changes(&self, after: &Self, decoder: &Decoder, secrets: Secrets) -> Vec<FieldChange> {
        if self.value == after.value {
            return Vec::new();
        }
        if let (Some(one), Some(other)) = (self.decode(decoder), after.decode(decoder)) {
            return object_changes(&one, &other, secrets);
        }
        let json = |stored: &Self| serde_json::from_slice::<Value>(stored.value).ok();
        let is_hidden = secrets == Secrets::Hidden
            && (self.may_be_secret(decoder) || after.may_be_secret(decoder));
        match (json(self), json(after)) {
            (Some(one), Some(other)) if !is_hidden => field_changes(&one, &other),
            _ => {
                let text = |stored: &Self| Some(Value::String(stored.text(is_hidden)));
                vec![FieldChange { path: String::new(), before: text(self), after: text(after) }]
            }
        }
    }

    fn text(&self, is_hidden: bool) -> String {
        match str::from_utf8(self.value) {
            Ok(_) if !is_hidden => printable_text(self.value),
            _ => format!("({} bytes)", self.value.len()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn stored<'a>(key: &'a str, value: &'a [u8]) -> StoredValue<'a> {
        StoredValue { key: key.as_bytes(), value, mod_revision: 7 }
    }

    const SECRET: &[u8] =
        br#"{"apiVersion":"v1","kind":"Secret","metadata":{"name":"s"},"data":{"p":"aHVzaA=="}}"#;
    const OTHER_SECRET: &[u8] =
        br#"{"apiVersion":"v1","kind":"Secret","metadata":{"name":"s"},"data":{"p":"aHVzaHUx"}}"#;

    #[test]
    fn hides_secrets_under_any_key() {
        let decoder = Decoder::default();
        for key in ["/registry/secrets/shop/s", "/elsewhere/s"] {
            let text = |secrets| format!("{:?}", stored(key, SECRET).content(&decoder, secrets));
            assert!(text(Secrets::Shown).contains("aHVzaA=="));
            assert!(!text(Secrets::Hidden).contains("aHVzaA=="));
            assert!(stored(key, SECRET).may_be_secret(&decoder));
            let found =
                stored(key, SECRET).changes(&stored(key, OTHER_SECRET), &decoder, Secrets::Hidden);
            assert_eq!(found.len(), 1);
            assert!(
                found[0].path == "data.p" && !format!("{found:?}").contains("aHV"),
                "{found:?}"
            );
        }
        // An undecodable value could be a Secret.
        for (key, value) in
            [("/registry/secrets/shop/s", &b"{\"data\": hush"[..]), ("/else/s", b"k8s\0\xffhush")]
        {
            let damaged = stored(key, value);
            assert_eq!(damaged.content(&decoder, Secrets::Hidden), Content::Hidden);
            assert_eq!(damaged.content(&decoder, Secrets::Shown), Content::Bytes);
            let found = damaged.changes(&stored(key, b"hush hush"), &decoder, Secrets::Hidden);
            assert!(!format!("{found:?}").contains("hush"), "{found:?}");
        }
        assert_eq!(
            stored("/registry/x", b"hush").content(&decoder, Secrets::Hidden),
            Content::Bytes
        );
    }

    #[test]
    fn diffs_non_kubernetes_values() {
        let (decoder, hidden) = (Decoder::default(), Secrets::Hidden);
        let check = |before: &[u8], after: &[u8], want: &str| {
            let found = stored("k", before).changes(&stored("k", after), &decoder, hidden);
            let text =
                |value: &Option<Value>| value.as_ref().map_or("-".to_owned(), Value::to_string);
            let shown =
                |it: &FieldChange| format!("{}:{}>{}", it.path, text(&it.before), text(&it.after));
            assert_eq!(found.iter().map(shown).collect::<Vec<_>>().join(" "), want);
        };
        check(b"one", b"one", "");
        check(b"one", b"t\x1bwo", r#":"one">"t\\x1bwo""#);
        check(b"\xff", b"{", r#":"(1 bytes)">"{""#);
        check(br#"{"a": 1, "b": 2}"#, br#"{"a": 1, "b": 3}"#, "b:2>3");
    }
}
