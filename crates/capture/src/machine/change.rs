//! Converts watch events to the changes that a segment stores.

use rekindle_archive::Change;
use rekindle_client::{Event, EventType};
use rekindle_etcd::{KeyValue, Revision};

/// Returns the revision of a watch event.
pub(super) fn revision_of(event: &Event) -> Revision {
    let revision = event.kv.as_ref().map_or(0, |kv| kv.mod_revision);
    Revision::new(revision).unwrap_or_default()
}

/// Converts a watch event to a segment change. Returns `None` if the event has no key.
pub(super) fn change_of(event: &Event) -> Option<Change<'_>> {
    let kv = event.kv.as_ref()?;
    let is_delete = event.r#type == EventType::Delete as i32;
    let kv = KeyValue {
        key: &kv.key,
        create_revision: kv.create_revision,
        mod_revision: kv.mod_revision,
        version: kv.version,
        value: &kv.value,
        lease: kv.lease,
    };
    Some(Change { kv, is_delete })
}
