//! The phases before the first change: planning, confirmation, the second check, and refusal.
//!
//! A confirmation is the ID of one plan of one resource. Whenever a confirmed restore does not start,
//! its plan gets a new ID, so the value in the spec can never start it later.

use super::{Machine, short_hash, waiting};
use crate::resources::{EtcdRestore, PlannedMember, RestorePhase, RestorePlan, RestoreTask};
use crate::restore::refusal::Refusal;
use crate::restore::target::Target;
use crate::settings::RESTORE_LABEL;
use k8s_openapi::api::apps::v1::StatefulSet;
use kube::ResourceExt;
use rekindle_protocol::failure_kind::FailureKind;
use rekindle_protocol::restore_job::{Backup, ClusterState, Outcome, Task};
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
        let plan =
            plan.filter(|plan| split_id(&plan.id).0 == self.plan_hash(&plan.backup(), &inputs));
        match (phase, plan) {
            (RestorePhase::Refused, _) if is_unchanged => {}
            (RestorePhase::Planning, _) if is_unchanged => self.plan(&inputs),
            (RestorePhase::AwaitingConfirmation, Some(plan)) => self.confirm(&plan, &inputs),
            (RestorePhase::Checking, Some(_)) if is_unchanged => self.check(&inputs),
            _ => {
                // A refused plan can be confirmed by the same edit that removes the obstacle.
                if phase != RestorePhase::Refused {
                    self.revoke_confirmation();
                }
                self.begin(RestoreTask::Plan, &inputs);
                self.enter(RestorePhase::Planning, "Planning the restore.");
            }
        }
    }

    fn revoke_confirmation(&mut self) {
        let confirmed = self.restore.spec.confirm.as_ref();
        if let Some(plan) = self.status.plan.as_mut().filter(|plan| Some(&plan.id) == confirmed) {
            plan.id = next_id(split_id(&plan.id).0, &plan.id);
        }
    }

    pub(super) fn refuse(&mut self, refusal: Refusal) {
        self.revoke_confirmation();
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
        if let Some(rejection) = &observed.rejection {
            return Err(rejection.clone().into());
        }
        if let Some(index) = target.replaced {
            self.ensure_job_can_run_beside(&target.members[index])?;
        }
        let versions = (self.restore.metadata.generation, set.metadata.generation);
        let hash = short_hash(&json!([versions, set.metadata.uid, target, source]).to_string());
        Ok(Inputs { set, target, hash })
    }

    /// Records a new Plan or Check Job, which the following call creates.
    fn begin(&mut self, kind: RestoreTask, inputs: &Inputs) {
        self.status.inputs_hash = Some(inputs.hash.clone());
        self.status.phase_time = Some(self.observed.now);
        self.new_attempt(kind, &self.plan_task(inputs.target), inputs.target);
    }

    fn plan_task(&self, target: &Target) -> Task {
        target.replaced.map_or(Task::Plan, |member| self.replace_task(member, true))
    }

    /// Whether the stored plan is still that of `target`.
    pub(super) fn is_planned(&self, set: &StatefulSet, target: &Target) -> bool {
        let inputs = Inputs { set, target, hash: String::new() };
        let plan = self.status.plan.as_ref();
        plan.is_some_and(|plan| split_id(&plan.id).0 == self.plan_hash(&plan.backup(), &inputs))
    }

    fn plan(&mut self, inputs: &Inputs) {
        if self.query(RestoreTask::Plan, inputs).is_some() {
            self.await_confirmation();
        }
    }

    fn confirm(&mut self, plan: &RestorePlan, inputs: &Inputs) {
        if self.restore.spec.confirm.as_ref() != Some(&plan.id) || self.rival().is_some() {
            self.revoke_confirmation();
            return self.await_confirmation();
        }
        self.begin(RestoreTask::Check, inputs);
        self.enter(RestorePhase::Checking, "Checking the plan again.");
    }

    fn check(&mut self, inputs: &Inputs) {
        if self.rival().is_some() {
            self.revoke_confirmation();
            return self.await_confirmation();
        }
        let Some(plan) = self.query(RestoreTask::Check, inputs) else { return };
        if self.restore.spec.confirm.as_ref() != Some(&plan.id) {
            return self.await_confirmation();
        }
        self.status.stateful_set_uid = inputs.set.uid();
        if let Some(member) = &self.restore.spec.member {
            // An older operator would continue with `status.target` as a restore of the whole set.
            return self.enter(RestorePhase::Activating, format!("Replacing {}.", member.pod));
        }
        self.status.target = serde_json::to_value(inputs.target).ok();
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
            self.create_job(record.name, &self.plan_task(inputs.target), inputs.target);
            return None;
        };
        let serving = ClusterState { has_quorum: Some(true), ..ClusterState::default() };
        let (backup, cluster, steps, warnings) = match &job.outcome {
            Some(Outcome::Planned { backup, cluster, warnings }) => {
                (backup, cluster, &[][..], warnings)
            }
            Some(Outcome::ReplacementPlanned { steps, warnings }) => {
                (&Backup::default(), &serving, &steps[..], warnings)
            }
            _ => {
                let state = waiting::describe_job(job);
                self.status.message = format!("Waiting for the {kind:?} Job: {state}.");
                return None;
            }
        };
        // The restore point is resolved once, so that `latest` cannot move after it was shown.
        let backup = self.status.plan.as_ref().map_or_else(|| backup.clone(), RestorePlan::backup);
        let target = inputs.target;
        let changed = target.replaced.map_or(&target.members[..], |at| &target.members[at..=at]);
        let members = changed.iter().map(|member| {
            let mut claims: Vec<_> = member.volumes.iter().map(|it| it.claim.clone()).collect();
            claims.dedup();
            let (pod, name) = (member.pod.clone(), member.name.clone());
            PlannedMember { pod, name, peer_urls: member.peer_urls.clone(), claims }
        });
        let hash = self.plan_hash(&backup, inputs);
        let id = match &self.status.plan {
            Some(earlier) if split_id(&earlier.id).0 == hash => earlier.id.clone(),
            Some(earlier) => next_id(&hash, &earlier.id),
            None => hash,
        };
        let unreached = self.ready_pods_except(target, &cluster.responding);
        let has_quorum = cluster.has_quorum.filter(|has| *has || unreached.is_empty());
        let plan = RestorePlan {
            id,
            source: backup.source,
            revision: backup.revision,
            time: backup.time,
            bump_revision: backup.bump_revision.cast_signed(),
            latest_revision: cluster.latest_revision,
            has_quorum,
            members: members.collect(),
            data_dir: target.data_dir.clone(),
            wal_dir: target.wal_dir.clone(),
            resets_root_password: target.resets_root_password,
            steps: steps.to_vec(),
            warnings: warnings.iter().chain(&target.warnings).cloned().collect(),
        };
        self.status.plan = Some(plan.clone());
        if let Some(refusal) = self.quorum_refusal(cluster.has_quorum, &unreached) {
            self.refuse(refusal);
            return None;
        }
        Some(plan)
    }

    /// The ready pods of the members that did not respond. A Job that cannot reach a member cannot
    /// tell that it is down.
    fn ready_pods_except(&self, target: &Target, responding: &[usize]) -> Vec<String> {
        let silent = target.members.iter().enumerate().filter(|(at, _)| !responding.contains(at));
        let is_ready = |name: &String| {
            self.observed.pods.iter().any(|pod| pod.name_any() == *name && waiting::is_ready(pod))
        };
        silent.map(|(_, member)| member.pod.clone()).filter(is_ready).collect()
    }

    fn quorum_refusal(&self, has_quorum: Option<bool>, unreached: &[String]) -> Option<Refusal> {
        let reason = match has_quorum {
            _ if self.restore.spec.allow_live_cluster => return None,
            _ if self.restore.spec.member.is_some() => return None,
            Some(false) if unreached.is_empty() => return None,
            Some(false) => format!(
                "The cluster may still have quorum: the Job cannot reach ready pods ({}). In any \
                 NetworkPolicy or service mesh, let pods with the label {RESTORE_LABEL} reach etcd's \
                 client port. Then create a new EtcdRestore. The final verification also needs this \
                 access.",
                unreached.join(", ")
            ),
            Some(true) => {
                "The cluster still has quorum, and a restore discards its newer writes.".to_owned()
            }
            None => {
                "The cluster may still have quorum: a member accepts connections but cannot be \
                     queried. Correct the Secrets with etcd's credentials, or create a new \
                     EtcdRestore with other credentials in spec.etcd."
                    .to_owned()
            }
        };
        let command = self.patch_command(r#"{"spec":{"allowLiveCluster":true}}"#);
        let message = format!("{reason} To restore anyway, set allowLiveCluster: {command}");
        Some(Refusal { kind: FailureKind::LiveCluster, message })
    }

    fn await_confirmation(&mut self) {
        let id = self.status.plan.as_ref().map_or("", |plan| &plan.id);
        let command = self.patch_command(&json!({"spec": {"confirm": id}}).to_string());
        let note = match (self.rival(), self.restore.spec.confirm.as_deref()) {
            (Some(other), _) => {
                format!("Wait for EtcdRestore {other}, which is restoring {}. ", self.set_name())
            }
            (None, Some(old)) if old != id && !old.is_empty() => format!(
                "spec.confirm is {old:?}, but the plan's ID is {id}. A confirmation is valid only \
                 once. "
            ),
            _ => String::new(),
        };
        let message = format!("{note}Review status.plan, then confirm it: {command}");
        self.enter(RestorePhase::AwaitingConfirmation, message);
    }

    /// The name of another restore of the StatefulSet that has precedence.
    fn rival(&self) -> Option<String> {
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
        other.map(ResourceExt::name_any)
    }

    /// Hashes what the user confirms: this resource, the backup, the members, their directories,
    /// the StatefulSet, and a new password for root.
    fn plan_hash(&self, backup: &Backup, Inputs { set, target, .. }: &Inputs) -> String {
        let members = target.members.iter();
        let members: Vec<_> =
            members.map(|it| (&it.pod, &it.name, &it.peer_urls, &it.volumes)).collect();
        let uids = [&self.restore.metadata.uid, &set.metadata.uid];
        let plan = json!([backup, members, target.data_dir, target.wal_dir, uids]);
        let password = if target.resets_root_password { "resetRootPassword" } else { "" };
        short_hash(&format!("{plan}{password}"))
    }
}

/// Splits the ID of a plan into its hash, and its position among the IDs of the restore.
fn split_id(id: &str) -> (&str, u32) {
    id.split_once('-').map_or((id, 1), |(hash, number)| (hash, number.parse().unwrap_or(1)))
}

/// Returns an ID that the restore has never had.
fn next_id(hash: &str, previous: &str) -> String {
    format!("{hash}-{}", split_id(previous).1.saturating_add(1))
}
