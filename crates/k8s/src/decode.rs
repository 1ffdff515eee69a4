//! Decodes an etcd value into a Kubernetes object.

use rekindle_etcd::wire::Fields;
use serde_json::{Map, Value};

use crate::conversion::as_served;
use crate::key::API_SERVER_STATE;
use crate::protobuf::{Reader, text};
use crate::{Fault, Keys, Object, ObjectKey, scalar};

/// The prefix of values that Kubernetes stores as protobuf.
pub(crate) const PROTOBUF: &[u8] = b"k8s\0";

/// The prefix of self-described CBOR.
pub(crate) const CBOR: &[u8] = &[0xd9, 0xd9, 0xf7];

/// Fields of `ObjectMeta`: the number in protobuf, and the name in JSON.
const DELETION_TIMESTAMP: (u32, &str) = (9, "deletionTimestamp");
const OWNER_REFERENCES: (u32, &str) = (13, "ownerReferences");

/// The key prefixes of OpenShift's own API servers, the longest first.
const OPENSHIFT_PREFIXES: [&str; 2] = ["/openshift.io/oauth", "/openshift.io"];

/// Decodes the keys and values of one Kubernetes cluster.
#[derive(Clone, Debug)]
pub struct Decoder {
    prefix: String,
    /// The prefixes of the other clusters in the same etcd.
    others: Vec<String>,
    keys: Keys,
}

impl Default for Decoder {
    /// A decoder for the default prefix, `/registry`.
    fn default() -> Self {
        Self::new("/registry")
    }
}

impl Decoder {
    /// A decoder for a cluster whose API server has this `--etcd-prefix`.
    pub fn new(prefix: &str) -> Self {
        let prefix = prefix.trim_end_matches('/').to_owned();
        Self { prefix, others: Vec::new(), keys: Keys::default() }
    }

    /// Sets the prefixes of the other clusters in the same etcd. Their keys are no objects of this one.
    #[must_use]
    pub fn beside<'a>(mut self, others: impl IntoIterator<Item = &'a String>) -> Self {
        self.others = others.into_iter().cloned().collect();
        self
    }

    /// Whether `key` belongs to another cluster in the same etcd.
    pub fn is_foreign(&self, key: &[u8]) -> bool {
        self.others.iter().any(|other| {
            is_under(key, other)
                && (other.len() >= self.prefix.len() || !is_under(key, &self.prefix))
        })
    }

    /// Sets the keys for decrypting values that are encrypted at rest.
    #[must_use]
    pub fn with_keys(mut self, keys: Keys) -> Self {
        self.keys = keys;
        self
    }

    /// The key prefix of the cluster's objects, such as `/registry`.
    pub fn prefix(&self) -> &str {
        &self.prefix
    }

    /// The key prefix of OpenShift's own objects, if they would belong to this cluster.
    pub fn openshift_prefix(&self) -> Option<&'static str> {
        ["/registry", "/kubernetes.io"].contains(&self.prefix()).then_some(OPENSHIFT_PREFIXES[1])
    }

    /// Parses an etcd key. Returns `None` if it is not the key of an object of this cluster.
    pub fn key(&self, key: &[u8]) -> Option<ObjectKey> {
        if self.is_foreign(key) {
            return None;
        }
        ObjectKey::parse(key, &self.prefix).or_else(|| {
            self.openshift_prefix()?;
            OPENSHIFT_PREFIXES.iter().find_map(|prefix| ObjectKey::parse(key, prefix))
        })
    }

    /// Whether `key` holds an API server's own state, such as its lease.
    pub fn is_internal(&self, key: &[u8]) -> bool {
        let mut parts =
            key.strip_prefix(self.prefix.as_bytes()).unwrap_or_default().split(|it| *it == b'/');
        parts.nth(1).is_some_and(|first| API_SERVER_STATE.iter().any(|it| it.as_bytes() == first))
    }

    /// Whether `key` is that of a Secret or ConfigMap that holds a revision of a Helm release.
    pub fn is_helm_release(key: &[u8]) -> bool {
        let name = key.rsplit(|byte| *byte == b'/').next().unwrap_or_default();
        name.starts_with(b"sh.helm.release.v1.")
    }

    /// Whether a value is an object that is marked for deletion, by Kubernetes or by `helm uninstall`.
    /// It is much faster than decoding. `None` if the value cannot be read.
    pub fn is_terminating(&self, key: &[u8], value: &[u8]) -> Option<bool> {
        if Self::is_helm_release(key) {
            let object = self.decode(key, value, 0).ok()?;
            return Some(object.is_terminating() || object.helm_status() == Some("uninstalling"));
        }
        self.has_metadata(key, value, DELETION_TIMESTAMP, |json| {
            Some(decode_json(json).ok()?.is_terminating())
        })
    }

    /// Whether a value may be an object with owner references. It is much faster than decoding.
    pub fn may_have_owners(&self, key: &[u8], value: &[u8]) -> bool {
        self.has_metadata(key, value, OWNER_REFERENCES, |_| Some(true)) == Some(true)
    }

    /// Whether the object's metadata has a field. `confirm` decides for JSON that has its name anywhere.
    fn has_metadata(
        &self,
        key: &[u8],
        value: &[u8],
        (number, name): (u32, &str),
        confirm: impl Fn(&[u8]) -> Option<bool>,
    ) -> Option<bool> {
        let decrypted = self.keys.decrypt(key, value).ok()?;
        let value = decrypted.as_deref().unwrap_or(value);
        let Some(envelope) = value.strip_prefix(PROTOBUF) else {
            return Some(std::str::from_utf8(value).ok()?.contains(name) && confirm(value)?);
        };
        // The object is field 2 of the envelope, and has its metadata in field 1.
        let metadata = find_field(find_field(envelope, 2)?, 1)?;
        Some(find_field(metadata, number).is_some())
    }

    /// Decodes the value of `key`. `mod_revision` becomes the object's resourceVersion, as in the
    /// API.
    ///
    /// # Errors
    /// The value is not an object, cannot be decrypted, or is corrupt.
    pub fn decode(&self, key: &[u8], value: &[u8], mod_revision: i64) -> Result<Object, Fault> {
        let decrypted = self.keys.decrypt(key, value)?;
        let value = decrypted.as_deref().unwrap_or(value);
        let mut object = if let Some(message) = value.strip_prefix(PROTOBUF) {
            decode_protobuf(message)?
        } else if value.starts_with(CBOR) {
            return Err(Fault::Cbor);
        } else {
            decode_json(value)?
        };
        if let Some(metadata) = object.value.get_mut("metadata").and_then(Value::as_object_mut) {
            metadata.insert("resourceVersion".to_owned(), mod_revision.to_string().into());
        }
        as_served(&mut object);
        object.value.sort_all_objects();
        Ok(object)
    }
}

/// Whether `key` is below `prefix`, which has no slash at its end.
pub(crate) fn is_under(key: &[u8], prefix: &str) -> bool {
    key.strip_prefix(prefix.as_bytes()).is_some_and(|rest| rest.starts_with(b"/"))
}

/// The bytes of a length-delimited field.
pub(crate) fn find_field(message: &[u8], number: u32) -> Option<&[u8]> {
    Fields::of(message).map_while(Result::ok).find(|field| field.number == number)?.bytes().ok()
}

fn decode_json(value: &[u8]) -> Result<Object, Fault> {
    if value.first() != Some(&b'{') {
        return Err(Fault::Foreign);
    }
    let value: Value = serde_json::from_slice(value)
        .map_err(|error| Fault::Json { line: error.line(), column: error.column() })?;
    let value = scalar::with_whole_numbers(value);
    let text = |name| Some(value.get(name)?.as_str()?.to_owned());
    let (Some(api_version), Some(kind)) = (text("apiVersion"), text("kind")) else {
        return Err(Fault::Foreign);
    };
    Ok(Object { api_version, kind, value, is_whole: true })
}

/// Decodes the protobuf envelope, which has the type in field 1 and the object in field 2.
fn decode_protobuf(message: &[u8]) -> Result<Object, Fault> {
    let (mut api_version, mut kind, mut raw) = (String::new(), String::new(), None);
    for field in Fields::of(message) {
        let field = field?;
        match field.number {
            1 => (api_version, kind) = decode_type_meta(field.bytes()?)?,
            2 => raw = Some(field.bytes()?),
            _ => {}
        }
    }
    // Every object has metadata, so an envelope without field 2 is truncated.
    let raw = raw.ok_or(Fault::Foreign)?;
    let mut reader = Reader::new();
    let mut fields = match reader.object(&api_version, &kind, raw)? {
        Some(fields) => fields,
        None => Map::from_iter([("metadata".to_owned(), reader.metadata(raw).into())]),
    };
    fields.insert("apiVersion".to_owned(), api_version.as_str().into());
    fields.insert("kind".to_owned(), kind.as_str().into());
    Ok(Object { api_version, kind, value: fields.into(), is_whole: reader.is_whole })
}

/// Parses a TypeMeta, which has the API version in field 1 and the kind in field 2.
fn decode_type_meta(message: &[u8]) -> Result<(String, String), Fault> {
    let (mut version, mut kind) = (String::new(), String::new());
    for field in Fields::of(message) {
        let field = field?;
        match field.number {
            1 => version = text(field.bytes()?),
            2 => kind = text(field.bytes()?),
            _ => {}
        }
    }
    Ok((version, kind))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Encodes a string or an embedded message.
    fn field(number: u8, value: impl AsRef<[u8]>) -> Vec<u8> {
        let value = value.as_ref();
        let len = u8::try_from(value.len()).unwrap();
        assert!(len < 0x80 && number < 16, "one byte for each");
        [&[number << 3 | 2, len], value].concat()
    }

    /// Encodes an integer field.
    fn number(number: u8, value: u8) -> Vec<u8> {
        vec![number << 3, value]
    }

    fn an_object(api_version: &str, kind: &str, message: &[Vec<u8>]) -> Vec<u8> {
        let of = [field(1, api_version), field(2, kind)].concat();
        let envelope = [field(1, of), field(2, message.concat()), field(3, ""), field(4, "")];
        [PROTOBUF, &envelope.concat()].concat()
    }

    fn decode(value: &[u8]) -> Result<Object, Fault> {
        Decoder::default().decode(b"/registry/x/y", value, 7)
    }

    #[track_caller]
    fn check_yaml(value: &[u8], is_whole: bool, expected: &str) {
        let object = decode(value).unwrap();
        assert_eq!(object.to_yaml(), expected);
        assert_eq!(object.is_whole, is_whole);
    }

    fn named(name: &str) -> Vec<u8> {
        let time = [number(1, 60), number(2, 0)].concat();
        field(1, [field(1, name), field(3, "shop"), field(8, time)].concat())
    }

    #[test]
    fn protobuf_is_decoded_as_by_the_api_server() {
        let port = [
            field(1, "http"),
            number(3, 80),
            field(4, [number(1, 1), number(2, 0), field(3, "web")].concat()),
        ];
        check_yaml(
            &an_object("v1", "Service", &[named("web"), field(2, field(1, port.concat()))]),
            true,
            "apiVersion: v1\nkind: Service\nmetadata:\n  creationTimestamp: \"1970-01-01T00:01:00Z\"\n  name: web\n  \
             namespace: shop\n  resourceVersion: \"7\"\nspec:\n  ports:\n  - name: http\n    port: 80\n    \
             targetPort: web\n",
        );
        let entry = |key, value: &str| field(2, [field(1, key), field(2, value)].concat());
        check_yaml(
            &an_object(
                "v1",
                "ConfigMap",
                &[field(1, ""), entry("b", "yes"), entry("a", "one\ntwo\n")],
            ),
            true,
            "apiVersion: v1\ndata:\n  a: |\n    one\n    two\n  b: \"yes\"\nkind: ConfigMap\nmetadata:\n  \
             resourceVersion: \"7\"\n",
        );
    }

    #[test]
    fn unknown_kind_or_field_still_gives_the_metadata() {
        let metadata = "metadata:\n  creationTimestamp: \"1970-01-01T00:01:00Z\"\n  name: web\n  namespace: shop\n  \
                        resourceVersion: \"7\"\n";
        let later = an_object("new/v9", "Thing", &[named("web"), field(2, "anything")]);
        check_yaml(&later, false, &format!("apiVersion: new/v9\nkind: Thing\n{metadata}"));
        let later = an_object("v1", "ConfigMap", &[named("web"), field(15, "a field of tomorrow")]);
        check_yaml(&later, false, &format!("apiVersion: v1\nkind: ConfigMap\n{metadata}"));
    }

    #[test]
    fn json_is_decoded() {
        let value = br#"{"kind":"Widget","apiVersion":"shop.example/v1","metadata":{"name":"w"},"size":1.0}"#;
        check_yaml(
            value,
            true,
            "apiVersion: shop.example/v1\nkind: Widget\nmetadata:\n  name: w\n  resourceVersion: \"7\"\nsize: 1\n",
        );
    }

    #[test]
    fn values_that_are_not_objects_are_rejected() {
        assert_eq!(decode(b""), Err(Fault::Foreign));
        assert_eq!(decode(b"{}"), Err(Fault::Foreign));
        assert_eq!(decode(b"{\"a\":"), Err(Fault::Json { line: 1, column: 5 }));
        assert_eq!(decode(b"\xd9\xd9\xf7\xa0"), Err(Fault::Cbor));
        let encrypted = Fault::Encrypted { provider: "aesgcm".to_owned(), key: "k".to_owned() };
        assert_eq!(decode(b"k8s:enc:aesgcm:v1:k:????"), Err(encrypted));
    }

    #[test]
    fn truncated_message_is_rejected() {
        let whole = an_object("v1", "ConfigMap", &[named("web")]);
        // The last fields of the envelope are empty.
        for len in PROTOBUF.len() + 1..whole.len() - 4 {
            assert!(decode(&whole[..len]).is_err(), "{len}");
        }
    }

    #[test]
    fn excessive_nesting_is_rejected() {
        // A schema's `not` is a schema.
        let schemas = |depth: usize| {
            let mut message = Vec::new();
            for _ in 0..depth {
                let mut outer = vec![28 << 3 | 2 | 0x80, 1];
                let len = message.len();
                outer.extend([
                    u8::try_from(len & 0x7f).unwrap() | 0x80,
                    u8::try_from(len >> 7).unwrap(),
                ]);
                outer.extend(&message);
                message = outer;
            }
            message
        };
        let of_schema = |depth| {
            let types = crate::schema::Types::get();
            Reader::new().fields(types.schema, &schemas(depth), 0)
        };
        assert!(of_schema(100).is_ok());
        assert_eq!(of_schema(200), Err(Fault::Deep { depth_max: 128 }));
    }
}
