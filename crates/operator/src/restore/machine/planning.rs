//! The phases before the first change: planning, confirmation, the second check, and refusal.

use super::{Machine, short_hash, waiting};
use crate::resources::{EtcdRestore, PlannedMember, RestorePhase, RestorePlan, RestoreTask};
use crate::restore::refusal::Refusal;
use crate::restore::target::Target;
use k8s_openapi::api::apps::v1::StatefulSet;
use kube::ResourceExt;
use rekindle_protocol::failure_kind::FailureKind;
use rekindle_protocol::restore_job::{Backup, Outcome, Task};
use serde_json::json;

/// What a plan is computed from.
struct Inputs<'a> {
    set: &'a StatefulSet,
    target: &'a Target,
    /// Changes whenever a refusal may no longer hold.
    hash: String,
}

impl<'a> Machine<'a> {
    /// Advances a restore that has not changed anything yet.
    pub(super) fn prepare(&mut self) {
        let phase = self.status.phase;
        if matches!(phase, RestorePhase::AwaitingConfirmation | RestorePhase::Refused) {
            self.clean_up();
        }
        let inputs = match self.inputs() {
            Ok(inputs) => inputs,
            Err(refusal) => {
                self.status.inputs_hash = None;
                return self.refuse(refusal);
            }
        };
        let is_unchanged = self.status.inputs_hash.as_ref() == Some(&inputs.hash);
        let plan = self.status.plan.clone();
        let plan = plan.filter(|plan| plan.id == plan_id(&plan.backup(), &inputs));
        match (phase, plan) {
            (RestorePhase::Refused, _) if is_unchanged => {}
            (RestorePhase::Planning, _) if is_unchanged => self.plan(&inputs),
            (RestorePhase::AwaitingConfirmation, Some(plan)) => self.confirm(&plan, &inputs),
            (RestorePhase::Checking, Some(plan)) if is_unchanged => self.check(&plan, &inputs),
            (RestorePhase::Checking, Some(plan)) => self.confirm(&plan, &inputs),
            _ => {
                self.begin(RestoreTask::Plan, &inputs);
                self.enter(RestorePhase::Planning, "Planning the restore.");
            }
        }
    }

    fn refuse(&mut self, refusal: Refusal) {
        self.enter(RestorePhase::Refused, refusal.message);
        self.status.refusal_kind = Some(refusal.kind);
    }

    fn inputs(&self) -> Result<Inputs<'a>, Refusal> {
        let observed = self.observed;
        if let Some(reason) = &observed.forbidden {
            return Err(reason.clone().into());
        }
        let set = observed.stateful_set.as_ref();
        let set = set.filter(|set| set.metadata.deletion_timestamp.is_none());
        let set = set.ok_or_else(|| format!("{} was not found", self.set_name()))?;
        let target = observed.target.as_ref().map_err(Refusal::clone)?;
        let source = observed.source.as_ref().map_err(String::clone)?;
        let versions = (self.restore.metadata.generation, set.metadata.generation);
        let hash = short_hash(&json!([versions, set.metadata.uid, target, source]).to_string());
        Ok(Inputs { set, target, hash })
    }

    /// Records a new Plan or Check Job, which the following call creates.
    fn begin(&mut self, kind: RestoreTask, inputs: &Inputs) {
        self.status.inputs_hash = Some(inputs.hash.clone());
        self.new_attempt(kind, &Task::Plan, inputs.target);
    }

    fn plan(&mut self, inputs: &Inputs) {
        if let Some(plan) = self.query(RestoreTask::Plan, inputs) {
            self.enter(RestorePhase::AwaitingConfirmation, self.confirmation_request(&plan));
        }
    }

    fn confirm(&mut self, plan: &RestorePlan, inputs: &Inputs) {
        if self.restore.spec.confirm.as_ref() != Some(&plan.id) {
            self.enter(RestorePhase::AwaitingConfirmation, self.confirmation_request(plan));
        } else if !self.yield_to_other_restore() {
            self.begin(RestoreTask::Check, inputs);
            self.enter(RestorePhase::Checking, "Checking the quorum and the backup again.");
        }
    }

    fn check(&mut self, confirmed: &RestorePlan, inputs: &Inputs) {
        if self.yield_to_other_restore() {
            return;
        }
        let Some(plan) = self.query(RestoreTask::Check, inputs) else { return };
        if plan.id != confirmed.id || self.restore.spec.confirm.as_ref() != Some(&plan.id) {
            return self
                .enter(RestorePhase::AwaitingConfirmation, self.confirmation_request(&plan));
        }
        self.status.target = serde_json::to_value(inputs.target).ok();
        self.status.stateful_set_uid = inputs.set.uid();
        self.status.original_replicas = Some(self.replicas());
        self.enter(RestorePhase::Stopping, format!("Stopping {}.", self.set_name()));
    }

    /// Runs the Plan or Check Job, and stores its plan. Returns the plan unless it is refused.
    fn query(&mut self, kind: RestoreTask, inputs: &Inputs) -> Option<RestorePlan> {
        self.record_outcome(kind, None, false);
        let Some(record) = self.record(kind, None).cloned() else {
            self.begin(kind, inputs);
            return None;
        };
        if let Some(error) = record.error {
            self.refuse(error.into());
            return None;
        }
        let Some(job) = self.job(&record.name) else {
            self.status.message = format!("Creating Job {}.", record.name);
            self.create_job(record.name, &Task::Plan, inputs.target);
            return None;
        };
        let Some(Outcome::Planned { backup, cluster, warnings }) = &job.outcome else {
            let state = waiting::describe_job(job);
            self.status.message = format!("Waiting for the {kind:?} Job: {state}.");
            return None;
        };
        // The restore point is resolved once, so that `latest` cannot move after it was shown.
        let backup = self.status.plan.as_ref().map_or_else(|| backup.clone(), RestorePlan::backup);
        let target = inputs.target;
        let members = target.members.iter().map(|member| {
            let mut claims: Vec<_> = member.volumes.iter().map(|it| it.claim.clone()).collect();
            claims.dedup();
            let (pod, name) = (member.pod.clone(), member.name.clone());
            PlannedMember { pod, name, peer_urls: member.peer_urls.clone(), claims }
        });
        let plan = RestorePlan {
            id: plan_id(&backup, inputs),
            source: backup.source,
            revision: backup.revision,
            time: backup.time,
            bump_revision: backup.bump_revision.cast_signed(),
            latest_revision: cluster.latest_revision,
            has_quorum: cluster.has_quorum,
            members: members.collect(),
            data_dir: target.data_dir.clone(),
            wal_dir: target.wal_dir.clone(),
            warnings: warnings.iter().chain(&target.warnings).cloned().collect(),
        };
        self.status.plan = Some(plan.clone());
        if let Some(refusal) = self.quorum_refusal(cluster.has_quorum) {
            self.refuse(refusal);
            return None;
        }
        Some(plan)
    }

    fn quorum_refusal(&self, has_quorum: Option<bool>) -> Option<Refusal> {
        let reason = match has_quorum {
            _ if self.restore.spec.allow_live_cluster => return None,
            Some(false) => return None,
            Some(true) => "The cluster still has quorum, and a restore discards its newer writes.",
            None => {
                "The cluster may still have quorum: a member accepts connections but cannot be \
                 queried. Correct the Secrets with etcd's credentials, or create a new EtcdRestore \
                 with others in spec.etcd."
            }
        };
        let command = self.patch_command(r#"{"spec":{"allowLiveCluster":true}}"#);
        let message = format!("{reason} To restore anyway, set allowLiveCluster: {command}");
        Some(Refusal { kind: FailureKind::LiveCluster, message })
    }

    fn confirmation_request(&self, plan: &RestorePlan) -> String {
        let id = &plan.id;
        let command = self.patch_command(&json!({"spec": {"confirm": id}}).to_string());
        let mismatch = match self.restore.spec.confirm.as_deref() {
            Some(wrong) if wrong != id && !wrong.is_empty() => {
                format!("spec.confirm is {wrong:?}, but the plan's ID is {id}. ")
            }
            _ => String::new(),
        };
        format!("{mismatch}Review status.plan, then confirm it: {command}")
    }

    /// Waits for confirmation again if another restore of the StatefulSet has precedence.
    fn yield_to_other_restore(&mut self) -> bool {
        let rank = |it: &EtcdRestore| (it.metadata.creation_timestamp.clone(), it.name_any());
        let (own, is_checking) = (self.restore, self.status.phase == RestorePhase::Checking);
        let other = self.observed.other_restores.iter().find(|other| {
            let phase = other.status.as_ref().map(|status| status.phase).unwrap_or_default();
            // If two were confirmed at the same time, the older one continues.
            let is_ahead =
                phase == RestorePhase::Checking && (!is_checking || rank(other) < rank(own));
            other.metadata.uid != own.metadata.uid
                && other.target_namespace() == own.target_namespace()
                && other.spec.stateful_set.name == own.spec.stateful_set.name
                && (phase.is_changing() || is_ahead)
        });
        let Some(other) = other else { return false };
        let (name, set) = (other.name_any(), self.set_name());
        let message = format!("Waiting for EtcdRestore {name}, which is restoring {set}.");
        self.enter(RestorePhase::AwaitingConfirmation, message);
        true
    }
}

/// Hashes what the user confirms: the backup, the members, their directories and the StatefulSet.
fn plan_id(backup: &Backup, Inputs { set, target, .. }: &Inputs) -> String {
    let members = target.members.iter();
    let members: Vec<_> =
        members.map(|it| (&it.pod, &it.name, &it.peer_urls, &it.volumes)).collect();
    let parts = json!([backup, members, target.data_dir, target.wal_dir, set.metadata.uid]);
    short_hash(&parts.to_string())
}
