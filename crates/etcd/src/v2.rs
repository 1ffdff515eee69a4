//! Reads the v2 store, whose keys exist only in a member's WAL and raft snapshots.
//!
//! The v2 store keeps the membership below `/0` and users' keys below `/1`. Source: etcd 3.5
//! `server/etcdserver/{server,v2_server}.go`, `api/etcdserverpb/etcdserver.proto` (Request).

use crate::wire::Fields;
use serde_json::Value;

/// How the JSON form of the v2 store introduces a node below `/1`. Quotes in values are escaped, so
/// a value cannot contain this.
const KEY_NODE: &[u8] = b"\"Path\":\"/1/";

/// Whether the data of a raft snapshot holds a user's key or directory.
pub fn store_has_keys(store: &[u8]) -> bool {
    store.windows(KEY_NODE.len()).any(|window| window == KEY_NODE)
}

/// The peer URLs of the members in the data of a raft snapshot. Invalid data has none.
pub fn peer_urls(store: &[u8]) -> Vec<String> {
    let store: Value = serde_json::from_slice(store).unwrap_or_default();
    let members =
        store.pointer("/Root/Children/0/Children/members/Children").and_then(Value::as_object);
    let urls = |member: &Value| -> Option<Vec<String>> {
        let attributes = member.pointer("/Children/raftAttributes/Value")?.as_str()?;
        let attributes: Value = serde_json::from_str(attributes).ok()?;
        Some(
            attributes
                .get("peerURLs")?
                .as_array()?
                .iter()
                .filter_map(Value::as_str)
                .map(str::to_owned)
                .collect(),
        )
    };
    members.into_iter().flat_map(|members| members.values()).filter_map(urls).flatten().collect()
}

/// Whether the data of a raft entry is a v2 request that writes a user's key.
pub(crate) fn is_key_write(entry: &[u8]) -> bool {
    let text = |number| {
        let mut fields = Fields::of(entry).map_while(Result::ok);
        fields.find(|field| field.number == number)?.bytes().ok()
    };
    matches!(text(2), Some(b"PUT" | b"POST")) && text(3).is_some_and(|path| path.starts_with(b"/1"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Member, MemberId, snap, wire};

    #[test]
    fn only_writes_of_user_keys_count() {
        for (method, path, want) in [
            ("PUT", "/1/service/leader", true),
            ("POST", "/1/queue", true),
            ("PUT", "/0/members/1/attributes", false),
            ("QGET", "/1/service/leader", false),
            ("SYNC", "", false),
        ] {
            let mut entry = Vec::new();
            wire::put_uint64(&mut entry, 1, 7);
            wire::put_bytes(&mut entry, 2, method.as_bytes());
            wire::put_bytes(&mut entry, 3, path.as_bytes());
            assert_eq!(is_key_write(&entry), want, "{method} {path}");
        }
        assert!(!is_key_write(&[0xff; 9]));
    }

    #[test]
    fn reads_the_peer_urls_of_a_store() {
        let urls = vec!["https://10.0.0.1:2380".to_owned(), "https://m1:2380".to_owned()];
        let member = Member { peer_urls: urls.clone(), ..Member::with_id(MemberId(7)) };
        assert_eq!(peer_urls(snap::v2_store(&[member]).as_bytes()), urls);
        assert!(peer_urls(b"{\"Root\":[").is_empty());
    }

    #[test]
    fn a_store_with_only_the_membership_has_no_keys() {
        assert!(!store_has_keys(snap::v2_store(&[]).as_bytes()));
        assert!(store_has_keys(br#"{"Path":"/1","Children":{"a":{"Path":"/1/a"}}}"#));
    }
}
