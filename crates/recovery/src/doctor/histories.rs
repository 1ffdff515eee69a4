//! Asks the archives which of the diverged members are right.

use crate::archived::Histories;
use crate::health::{Finding, ObservedCluster, ObservedMember};
use crate::remedy::Action;
use rekindle_archive::points::{Position, Selector};
use rekindle_archive::{Archive, BaseEntry, BaseRecords};
use rekindle_client::{Client, EtcdFault, Keys, Member, Range};
use rekindle_etcd::{KeyValue, RecordKey, Records};
use rekindle_ops::runtime::context::Context;
use rekindle_ops::runtime::options::ReadKeyOptions;
use rekindle_ops::source::{ArchivePoint, AuthPolicy};
use std::collections::{BTreeMap, BTreeSet};

/// Number of keys of each timeline that the members are asked for.
const SAMPLE_KEYS_MAX: usize = 200;

impl Histories {
    /// The oldest keys of each timeline.
    pub(super) fn sample_keys(&self, context: &Context, keys: &ReadKeyOptions) -> KeySample {
        let read = |(archive, entry): &(Archive, BaseEntry)| {
            let latest = Selector::in_timeline(entry.timeline(), Position::Latest);
            let ArchivePoint { archive, entry, base, tail, .. } = &ArchivePoint::open_as_listed(
                context,
                archive.clone(),
                keys,
                &latest,
                AuthPolicy::Unchecked,
            )
            .ok()?;
            let mut records = BaseRecords::with_tail(archive, entry, base, tail.as_ref()).ok()?;
            let mut sample = BTreeMap::new();
            while sample.len() < SAMPLE_KEYS_MAX
                && let Ok(Some(pair)) = records.next_record()
            {
                let (record, kv) = (RecordKey::parse(pair.key), KeyValue::parse(pair.value));
                if let (Ok(record), Ok(kv)) = (record, kv)
                    && !record.tombstone
                    && !kv.key.is_empty()
                {
                    sample.insert(kv.key.to_vec(), kv.create_revision);
                }
            }
            Some(sample)
        };
        KeySample(self.bases.iter().filter_map(read).flatten().collect())
    }
}

/// Archived keys, each with the revision at which it was created.
pub(super) struct KeySample(BTreeSet<(Vec<u8>, i64)>);

/// What a member knows of an archived key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum KeyState {
    /// The member has the key, which was created at the archived revision.
    Present,
    /// The member lacks the key, and lacked it at that revision too.
    NeverCreated,
    /// The member lacks the key, and has compacted that revision.
    Absent,
    /// The member has deleted the key, has created it at another revision, or did not answer.
    Other,
}

impl KeySample {
    /// Adds to the `finding` about diverged members which of them the archive confirms, if any.
    pub(super) async fn settle(
        &self,
        client: &Client,
        observed: &ObservedCluster,
        finding: &mut Finding,
    ) {
        let serving: Vec<_> = observed.members.iter().filter(|it| it.is_serving()).collect();
        let endpoints = serving.iter().filter_map(|member| Some(&member.best_probe()?.endpoint));
        let Ok(all) = client.with_more(endpoints) else { return };
        let mut members = Vec::new();
        for member in serving {
            let Some(probe) = member.best_probe().filter(|probe| !probe.is_proxy) else { return };
            let own = all.members().iter().find(|it| it.endpoint().to_string() == probe.endpoint);
            let Some((own, status)) = own.zip(member.status()) else { return };
            members.push((member, status.header.revision, self.states_on(own).await));
        }
        let lacks_keys = |revision: i64, states: &[KeyState]| {
            members.iter().any(|(_, other_revision, others)| {
                // A member that skipped a deletion also has a key that the others lack, but it has
                // the lower revision.
                let is_behind = revision < *other_revision;
                states.iter().zip(others).any(|pair| match pair {
                    (KeyState::NeverCreated, KeyState::Present) => true,
                    (KeyState::Absent, KeyState::Present) => is_behind,
                    _ => false,
                })
            })
        };
        let (lacking, complete): (Vec<_>, Vec<_>) =
            members.iter().partition(|(_, revision, states)| lacks_keys(*revision, states));
        let has_keys = |states: &[KeyState]| states.contains(&KeyState::Present);
        let Some((source, ..)) = complete.iter().find(|(.., states)| has_keys(states)) else {
            return;
        };
        if lacking.is_empty() {
            return;
        }
        let lacking: Vec<_> = lacking.iter().map(|it| ObservedMember::label(it.0)).collect();
        let (source, lacking) = (source.label(), lacking.join(", "));
        finding.what += &format!(". {source} has backed-up keys that are missing on {lacking}");
        finding.remedy = remedy![
            &*format!(
                "do not replace {source}. Restore the cluster from the data of {source} instead. \
                 Writes that exist only on {lacking} will be lost.\n  Run "
            ),
            Action::RecoverDiverged
        ];
        finding.subject = Some(source);
    }

    /// The states of the keys, up to the first request that fails.
    async fn states_on(&self, member: &Member) -> Vec<KeyState> {
        let mut states = Vec::new();
        for (key, created) in &self.0 {
            let range = Range::new(Keys::one(key.clone())).keys_only().serializable();
            let Ok(now) = member.range(range.clone()).await else { break };
            states.push(match now.kvs.first() {
                Some(kv) if kv.create_revision == *created => KeyState::Present,
                Some(_) => KeyState::Other,
                None => match member.range(range.at_revision(*created)).await {
                    Ok(then) if then.kvs.is_empty() => KeyState::NeverCreated,
                    Ok(_) => KeyState::Other,
                    Err(error) => match error.etcd_fault() {
                        Some(EtcdFault::FutureRevision) => KeyState::NeverCreated,
                        Some(EtcdFault::Compacted) => KeyState::Absent,
                        _ => break,
                    },
                },
            });
        }
        states
    }
}
