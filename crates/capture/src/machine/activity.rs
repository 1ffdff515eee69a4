//! Counts the changes that the watch delivers, for status reports.

use super::Machine;
use super::events::EventTime;
use crate::status::{FirstDelete, WriteActivity};
use rekindle_archive::Change;
use rekindle_etcd::Revision;
use rekindle_etcd::schema::KUBERNETES_PREFIXES;
use rekindle_k8s::{ObjectKey, is_routine, is_transient};

impl WriteActivity {
    /// Counts the changes of a revision. `is_delayed` means that it was written before `now`.
    pub(super) fn count(
        &mut self,
        revision: Revision,
        changes: &[Change<'_>],
        is_delayed: bool,
        now: EventTime,
    ) {
        let deletes = changes.iter().filter(|change| change.is_delete).count();
        self.puts += (changes.len() - deletes) as u64;
        self.deletes += deletes as u64;
        // After a pause of the watch, old deletions arrive at once and would look like a burst.
        let timely = changes.iter().filter(|change| change.is_delete && !is_delayed);
        self.object_deletes +=
            timely.filter(|change| is_lasting_object(change.kv.key)).count() as u64;
        if deletes > 0 {
            self.first_delete.get_or_insert(FirstDelete { at: now.wall, revision, is_delayed });
        }
    }
}

/// Whether `key` is a Kubernetes object that is not deleted in normal operation.
fn is_lasting_object(key: &[u8]) -> bool {
    let mut prefixes =
        KUBERNETES_PREFIXES.iter().filter_map(|prefix| std::str::from_utf8(prefix).ok());
    let name = prefixes.find_map(|prefix| ObjectKey::parse(key, prefix));
    name.is_some_and(|name| !is_routine(&name) && !is_transient(&name))
}

impl Machine {
    /// Records which cluster is watched, or that changes can be missed.
    pub(super) fn track_observation(&mut self, now: EventTime) {
        if self.is_watch_verified() && !self.watch.is_stalled(now) {
            self.activity.cluster = Some(self.buffer.witness.cluster);
        } else {
            self.activity.observed_since = None;
        }
    }

    /// Returns the changes received since the last call, and starts a new period.
    pub fn take_activity(&mut self, now: EventTime) -> WriteActivity {
        let next = WriteActivity { observed_since: Some(now.wall), ..WriteActivity::default() };
        let ended = std::mem::replace(&mut self.activity, next);
        self.track_observation(now);
        WriteActivity { until: Some(now.wall), ..ended }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn routine_churn_is_not_counted() {
        let counts = |path: &str| is_lasting_object(format!("/registry/{path}").as_bytes());
        assert!(
            ["secrets/a/b", "namespaces/a", "shop.example/widgets/a/b"].into_iter().all(counts)
        );
        let churn = ["events/a/b", "pods/a/b", "replicasets/a/b", "leases/a/b", "masterleases/a"];
        assert!(!churn.into_iter().any(counts));
    }
}
