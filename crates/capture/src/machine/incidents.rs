//! Finds mass deletions of Kubernetes objects in the watch, by the rules of `undo`.

use super::activity::is_lasting_object;
use crate::status::MassDeletion;
use rekindle_archive::Change;
use rekindle_archive::format::header::Moment;
use rekindle_browse::undo::{DeletionLog, Grouping};
use rekindle_etcd::schema::KUBERNETES_PREFIXES;
use rekindle_etcd::{RecordKey, Revision};
use rekindle_k8s::Decoder;
use std::collections::BTreeMap;

/// The number of objects that makes an incident a mass deletion.
const OBJECTS_MIN: u64 = 25;
/// Maximum number of incidents that can still grow.
const INCIDENTS_MAX: usize = 1000;
/// The only updates that matter are those that begin the deletion of a namespace or a CRD.
const CONTAINERS: [&[u8]; 2] = [b"namespaces/", b"apiextensions.k8s.io/"];

#[derive(Debug, Default)]
pub(super) struct Incidents {
    log: DeletionLog,
    grouping: Grouping,
    recent: BTreeMap<usize, MassDeletion>,
}

impl Incidents {
    /// Returns the mass deletion that `change` belongs to. After a pause of the watch, delayed deletions arrive
    /// at once, and would look like one.
    pub(super) fn add(
        &mut self,
        revision: Revision,
        change: &Change<'_>,
        at: Moment,
        is_delayed: bool,
    ) -> Option<MassDeletion> {
        let Change { kv, is_delete } = change;
        let (prefix, path) =
            KUBERNETES_PREFIXES.iter().find_map(|it| Some((*it, kv.key.strip_prefix(*it)?)))?;
        let matters =
            *is_delete || kv.version == 1 || CONTAINERS.iter().any(|it| path.starts_with(it));
        if !matters || !is_lasting_object(kv.key) {
            return None;
        }
        let record = RecordKey { tombstone: *is_delete, ..RecordKey::first_of(revision) };
        let decoder = Decoder::new(str::from_utf8(prefix).ok()?);
        let deletion = self.log.add(&decoder, (record, kv), at.0).filter(|_| !is_delayed)?;
        if self.recent.len() > INCIDENTS_MAX {
            self.recent.pop_first();
        }
        let incident = self
            .recent
            .entry(self.grouping.add(&deletion)?)
            .or_insert(MassDeletion { began: at, objects: 0 });
        incident.objects += 1;
        (incident.objects >= OBJECTS_MIN).then_some(*incident)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use rekindle_etcd::KeyValue;

    #[test]
    fn churn_is_no_mass_deletion_and_hides_none() {
        let mut incidents = Incidents::default();
        let mut write = |second: i64, path: String, is_delete: bool| {
            let key = format!("/registry/{path}");
            let kv = KeyValue { key: key.as_bytes(), version: 1, ..KeyValue::default() };
            incidents.add(
                Revision::default(),
                &Change { kv, is_delete },
                Moment(second * 1000),
                false,
            )
        };
        let mut found = Vec::new();
        for second in (0..900).step_by(2) {
            found.extend(
                [false, true]
                    .map(|is_delete| write(second, format!("secrets/ci/{second}"), is_delete)),
            );
            if (300..350).contains(&second) || (600..650).contains(&second) {
                found.push(write(second, format!("configmaps/team-{second}/a"), true));
            }
        }
        let wanted = [300_000, 600_000].map(|at| MassDeletion { began: Moment(at), objects: 25 });
        assert_eq!(Vec::from_iter(found.into_iter().flatten()), wanted);
    }
}
