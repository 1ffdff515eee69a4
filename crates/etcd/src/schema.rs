//! The names of etcd's buckets, and of the keys in its metadata buckets.
//!
//! Source: etcd `server/storage/schema/*.go`; 3.4: `mvcc/kvstore.go`, `auth/store.go`. The names
//! are the same in 3.4 to 3.7, and any bucket may be missing.

use crate::kv::KeyValue;

/// The bucket of records, keyed by revision.
pub const KEY: &[u8] = b"key";
/// The bucket with the raft index, the compaction state and the storage version.
pub const META: &[u8] = b"meta";
/// The bucket of leases, keyed by ID.
pub const LEASE: &[u8] = b"lease";
/// The bucket of active alarms.
pub const ALARM: &[u8] = b"alarm";
/// The bucket with the cluster version and the downgrade state.
pub const CLUSTER: &[u8] = b"cluster";
/// The bucket of members, keyed by hexadecimal ID.
pub const MEMBERS: &[u8] = b"members";
/// The bucket of removed member IDs, which may not join again.
pub const MEMBERS_REMOVED: &[u8] = b"members_removed";
/// The bucket with the authentication flag and the auth revision.
pub const AUTH: &[u8] = b"auth";
/// The bucket of users, keyed by name.
pub const AUTH_USERS: &[u8] = b"authUsers";
/// The bucket of roles, keyed by name.
pub const AUTH_ROLES: &[u8] = b"authRoles";

/// Keys of [`META`].
pub mod meta {
    /// The index of the last applied raft entry: 8 bytes, big-endian.
    pub const CONSISTENT_INDEX: &[u8] = b"consistent_index";
    /// The raft term of that index (since 3.5): 8 bytes, big-endian.
    pub const TERM: &[u8] = b"term";
    /// The raft configuration as JSON (since 3.5).
    pub const CONF_STATE: &[u8] = b"confState";
    /// The schema's version, such as `3.6.0` (since 3.6).
    pub const STORAGE_VERSION: &[u8] = b"storageVersion";
    /// The revision of the last requested compaction, encoded as a record key.
    pub const SCHEDULED_COMPACTION: &[u8] = b"scheduledCompactRev";
    /// The revision of the last completed compaction, encoded as a record key.
    pub const FINISHED_COMPACTION: &[u8] = b"finishedCompactRev";
}

/// Keys of [`CLUSTER`].
pub mod cluster {
    /// The cluster version, which all members support, such as `3.6.0`.
    pub const VERSION: &[u8] = b"clusterVersion";
    /// The downgrade state, as JSON.
    pub const DOWNGRADE: &[u8] = b"downgrade";
}

/// Keys of [`AUTH`].
pub mod auth {
    /// One byte, which is 1 if authentication is enabled.
    pub const ENABLED: &[u8] = b"authEnabled";
    /// The auth revision: 8 bytes, big-endian. Each change of users or roles increases it.
    pub const REVISION: &[u8] = b"authRevision";
}

/// Where Kubernetes keeps its objects: the API server's default, and OpenShift's.
pub const KUBERNETES_PREFIXES: [&[u8]; 3] = [b"/registry/", b"/kubernetes.io/", b"/openshift.io/"];

/// Whether `key` has one of the [`KUBERNETES_PREFIXES`].
pub fn is_kubernetes(key: &[u8]) -> bool {
    KUBERNETES_PREFIXES.iter().any(|prefix| key.starts_with(prefix))
}

/// The key that the API server's compactor writes, outside any `--etcd-prefix`.
const KUBERNETES_COMPACTOR_KEY: &[u8] = b"compact_rev_key";
/// How the API server's values start: protobuf, and encryption at rest.
const KUBERNETES_VALUE_PREFIXES: [&[u8]; 2] = [b"k8s\0", b"k8s:enc:"];

/// Whether a Kubernetes API server wrote the record, under any `--etcd-prefix`.
pub fn is_kubernetes_record(kv: &KeyValue<'_>) -> bool {
    is_kubernetes(kv.key)
        || kv.key == KUBERNETES_COMPACTOR_KEY
        || KUBERNETES_VALUE_PREFIXES.iter().any(|prefix| kv.value.starts_with(prefix))
        || is_core_object_as_json(kv.value)
}

/// Only the core group counts: other programs, such as Calico, store objects of their own groups in the same form.
fn is_core_object_as_json(value: &[u8]) -> bool {
    value.strip_prefix(b"{\"kind\":\"").is_some_and(|rest| {
        let kind = rest.iter().take_while(|byte| byte.is_ascii_alphanumeric()).count();
        rest.get(kind..)
            .is_some_and(|rest| rest.starts_with(b"\",\"apiVersion\":\"v1\",\"metadata\""))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn kubernetes_is_recognised_by_keys_and_by_values() {
        for (key, value, want) in [
            ("/registry/pods/a/b", "", true),
            ("/kubernetes.io/pods/a/b", "", true),
            ("/openshift.io/routes/a/b", "", true),
            ("compact_rev_key", "7", true),
            ("/tenant/pods/a/b", "k8s\0\n\t", true),
            ("/tenant/secrets/a/b", "k8s:enc:aescbc:v1:key:", true),
            ("/tenant/pods/a/b", r#"{"kind":"Pod","apiVersion":"v1","metadata":{}}"#, true),
            ("/calico/a", r#"{"kind":"Node","apiVersion":"projectcalico.org/v3"}"#, false),
            ("/service/platform", "k8s", false),
        ] {
            let kv =
                KeyValue { key: key.as_bytes(), value: value.as_bytes(), ..KeyValue::default() };
            assert_eq!(is_kubernetes_record(&kv), want, "{key}");
        }
    }
}
