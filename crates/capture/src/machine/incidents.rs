//! Counts the deletions of each incident in the watch, for the dashboard and the alert `MassDeletion`.

use crate::status::{FirstDelete, MassDeletion, WriteActivity};
use rekindle_archive::Change;
use rekindle_archive::format::header::Moment;
use rekindle_browse::undo::IncidentStream;
use rekindle_etcd::RecordKey;
use rekindle_k8s::Decoder;
use std::collections::BTreeMap;
use std::sync::LazyLock;

/// The number of objects that makes an incident a mass deletion.
const OBJECTS_MIN: u64 = 25;
/// Maximum number of incidents that can still grow.
const TRACKED_MAX: usize = 1000;

static KUBERNETES: LazyLock<Decoder> = LazyLock::new(Decoder::default);
static OPENSHIFT: LazyLock<Decoder> = LazyLock::new(|| Decoder::new("/kubernetes.io"));

#[derive(Debug)]
struct Incident {
    first: FirstDelete,
    keys: u64,
    /// The deletions that count for the alert.
    objects: u64,
}

#[derive(Debug, Default)]
pub(super) struct Incidents {
    stream: IncidentStream,
    recent: BTreeMap<usize, Incident>,
}

impl Incidents {
    /// Adds a change of the revision `received`, and reports its incident in `activity`.
    pub(super) fn add(
        &mut self,
        Change { kv, is_delete }: &Change<'_>,
        received: FirstDelete,
        activity: &mut WriteActivity,
    ) {
        let FirstDelete { at, revision, is_delayed } = received;
        let is_openshift = kv.key.starts_with(OPENSHIFT.prefix().as_bytes());
        let decoder = if is_openshift { &OPENSHIFT } else { &KUBERNETES };
        let record = RecordKey { tombstone: *is_delete, ..RecordKey::first_of(revision) };
        let Some((number, deletion)) = self.stream.add(decoder, (record, kv), at.0) else { return };
        // After a pause of the watch, delayed deletions arrive at once, and would look like a mass deletion.
        let counts = deletion.name.is_some() && !deletion.is_routine && !is_delayed;
        if self.recent.len() > TRACKED_MAX {
            self.recent.pop_first();
        }
        let first =
            FirstDelete { at: Moment(deletion.at), revision: deletion.revision, is_delayed };
        let incident = self.recent.entry(number).or_insert(Incident { first, keys: 0, objects: 0 });
        incident.keys += 1;
        incident.objects += u64::from(counts);
        if activity.incident.is_none_or(|(_, keys)| keys < incident.keys) {
            activity.incident = Some((incident.first, incident.keys));
        }
        if counts && incident.objects >= OBJECTS_MIN {
            let grown = MassDeletion { began: incident.first.at, objects: incident.objects };
            activity.mass_deletion = activity.mass_deletion.max(Some(grown));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use rekindle_etcd::{KeyValue, Revision};

    /// Runs for 15 minutes, in which three keys of `churn` come and go each second. `accident` returns the keys that
    /// are deleted in a second. Returns the activity of each second.
    fn watch(churn: &str, accident: impl Fn(i64) -> Vec<String>) -> Vec<WriteActivity> {
        let mut incidents = Incidents::default();
        let run = |second: i64| {
            let mut activity = WriteActivity::default();
            let revision = Revision::new(second).unwrap();
            let received = FirstDelete { at: Moment(second * 1000), revision, is_delayed: false };
            let builds =
                (0..3).flat_map(|n| [false, true].map(|it| (format!("{churn}/{second}-{n}"), it)));
            for (key, is_delete) in builds.chain(accident(second).into_iter().map(|it| (it, true)))
            {
                let version = (!is_delete).into();
                let kv = KeyValue { key: key.as_bytes(), version, ..KeyValue::default() };
                incidents.add(&Change { kv, is_delete }, received, &mut activity);
            }
            activity
        };
        (0..900).map(run).collect()
    }

    #[test]
    fn churn_is_no_mass_deletion_and_hides_none() {
        let seconds = watch("/registry/secrets/ci", |second| {
            let is_due = (300..325).contains(&second) || (600..625).contains(&second);
            Vec::from_iter(is_due.then(|| format!("/registry/configmaps/team-{second}/a")))
        });
        let wanted = [300_000, 600_000].map(|at| MassDeletion { began: Moment(at), objects: 25 });
        assert_eq!(Vec::from_iter(seconds.iter().filter_map(|it| it.mass_deletion)), wanted);
    }

    #[test]
    fn an_incident_of_other_keys_has_only_its_own_deletions() {
        let seconds = watch("/app/jobs", |second| {
            let count = if [300, 305].contains(&second) { 50 } else { 0 };
            (0..count).map(|n| format!("/app/orders/{second}-{n}")).collect()
        });
        let found = seconds[1..].iter().filter_map(|it| it.incident);
        let found = Vec::from_iter(found.map(|(first, keys)| (first.revision.get(), keys)));
        assert_eq!(found, [(300, 50), (300, 100)]);
        assert!(seconds.iter().all(|it| it.mass_deletion.is_none()));
    }
}
