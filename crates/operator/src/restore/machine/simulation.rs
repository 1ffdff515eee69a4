//! Runs the state machine against a model of a cluster, with a fault at every step.

use super::jobs::{ATTEMPTS_MAX, member_of};
use super::*;
use crate::resources::EtcdRestoreSpec;
use crate::restore::target::{MemberVolume, TargetMember};
use RestorePhase::{AwaitingConfirmation, Done, Failed, Refused, RolledBack, Staging, Starting};
use k8s_openapi::api::apps::v1::StatefulSetSpec;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{ObjectMeta, Time};
use rekindle_protocol::failure_kind::FailureKind;
use rekindle_protocol::restore_job::{ClusterState, Restored};
use serde_json::{Value, json};

const MEMBERS: usize = 3;

/// What a member's data directory holds. In all states but `Old`, the old data is kept beside it.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Disk {
    Old,
    Fenced,
    Staged,
    New,
}

#[derive(Clone)]
struct ModelPod {
    /// The data that etcd opened. It keeps the files open even if they are renamed.
    runs: Option<Disk>,
    /// Ticks until a terminating pod is gone.
    grace: Option<u8>,
}

#[derive(Clone)]
struct ModelJob {
    order: JobOrder,
    age: usize,
    is_deleted: bool,
    outcome: Option<Outcome>,
}

#[derive(Clone)]
struct World {
    restore: EtcdRestore,
    others: Vec<EtcdRestore>,
    clock: i64,
    set_uid: Option<&'static str>,
    replicas: i32,
    data_dir: &'static str,
    has_quorum: Option<bool>,
    /// `None` if the claim does not exist.
    disks: [Option<Disk>; MEMBERS],
    pods: [Option<ModelPod>; MEMBERS],
    jobs: Vec<ModelJob>,
    has_secret: bool,
    /// Whether the user confirms any plan that is shown.
    confirms: bool,
    /// Jobs fail halfway if their name contains one of these.
    failing: Vec<&'static str>,
    /// Whether a Job fails if its member's pod exists, instead of working under it.
    pods_break_jobs: bool,
    /// Jobs get no pod if their name contains one of these.
    rejected: Vec<&'static str>,
    /// Whether the controller leaves the pods alone, as it does while an ordered pod is not ready.
    is_controller_blocked: bool,
    /// The data with which the kubelet reports a pod as ready.
    ready_with: Option<Disk>,
    /// The time at which the operator started.
    started: i64,
}

fn named(name: &str) -> ObjectMeta {
    let text = |text: &str| Some(text.to_owned());
    ObjectMeta { name: text(name), uid: text(name), namespace: text("db"), ..Default::default() }
}

fn parse<T: serde::de::DeserializeOwned>(value: Value) -> T {
    serde_json::from_value(value).unwrap()
}

impl World {
    fn new() -> Self {
        let mut spec = EtcdRestoreSpec::default();
        spec.stateful_set.name = "etcd".to_owned();
        Self {
            restore: EtcdRestore { metadata: named("first"), spec, status: None },
            others: Vec::new(),
            clock: 0,
            set_uid: Some("set"),
            replicas: 3,
            data_dir: "/data/etcd",
            has_quorum: Some(false),
            disks: [Some(Disk::Old); MEMBERS],
            pods: std::array::from_fn(|_| Some(ModelPod { runs: Some(Disk::Old), grace: None })),
            jobs: Vec::new(),
            has_secret: false,
            confirms: true,
            failing: Vec::new(),
            pods_break_jobs: false,
            rejected: Vec::new(),
            is_controller_blocked: false,
            ready_with: Some(Disk::New),
            started: 0,
        }
    }

    fn failing(names: &[&'static str]) -> Self {
        Self { failing: names.to_vec(), ..Self::new() }
    }

    fn status(&self) -> RestoreStatus {
        self.restore.status.clone().unwrap_or_default()
    }

    fn now(&self) -> Timestamp {
        Timestamp::from_second(self.clock).unwrap()
    }

    fn edit(&mut self, change: impl FnOnce(&mut EtcdRestoreSpec)) {
        change(&mut self.restore.spec);
        *self.restore.metadata.generation.get_or_insert(0) += 1;
    }

    fn delete(&mut self) {
        self.restore.metadata.deletion_timestamp = Some(Time(self.now()));
    }

    fn is_rejected(&self, job: &ModelJob) -> bool {
        self.rejected.iter().any(|name| job.order.name.contains(name))
    }

    fn observe(&self) -> Observed {
        let members = (0..MEMBERS).map(|index| TargetMember {
            pod: format!("etcd-{index}"),
            volumes: vec![MemberVolume { claim: format!("data-{index}"), ..Default::default() }],
            ..Default::default()
        });
        let pods = self.pods.iter().enumerate().filter_map(|(index, pod)| {
            let mut metadata = named(&format!("etcd-{index}"));
            metadata.deletion_timestamp = pod.as_ref()?.grace.map(|_| Time(self.now()));
            let is_ready = self.ready_with.is_some() && pod.as_ref()?.runs == self.ready_with;
            let ready = json!({"type": "Ready", "status": if is_ready { "True" } else { "False" }});
            let status = parse(json!({"phase": "Running", "podIP": "pod", "conditions": [ready]}));
            Some(Pod { metadata, status, spec: None })
        });
        let claims = (0..MEMBERS).filter(|&index| self.disks[index].is_some()).map(|index| {
            PersistentVolumeClaim {
                metadata: named(&format!("data-{index}")),
                ..Default::default()
            }
        });
        let jobs = self.jobs.iter().map(|job| ObservedJob {
            name: job.order.name.clone(),
            outcome: job.outcome.clone(),
            pods: Vec::new(),
            activity: match job.age {
                _ if self.is_rejected(job) => Activity::Idle,
                0 => Activity::Starting,
                _ => Activity::Started,
            },
            busy_until: None,
        });
        let spec = StatefulSetSpec {
            replicas: Some(self.replicas),
            pod_management_policy: (!self.is_controller_blocked).then(|| "Parallel".to_owned()),
            template: parse(
                json!({"spec": {"containers": [{"name": "etcd", "readinessProbe": {}}]}}),
            ),
            ..Default::default()
        };
        let data_dir = self.data_dir.to_owned();
        Observed {
            now: self.now(),
            watched_since: Timestamp::from_second(self.started).unwrap(),
            obstacle: None,
            rejection: None,
            forbidden: None,
            stateful_set: (self.set_uid).map(|uid| StatefulSet {
                metadata: named(uid),
                spec,
                status: None,
            }),
            target: Ok(Target {
                members: members.collect(),
                data_dir,
                resets_root_password: self.restore.spec.reset_root_password,
                ..Default::default()
            }),
            source: Ok(String::new()),
            pods: pods.collect(),
            claims: claims.collect(),
            jobs: jobs.collect(),
            has_secret: self.has_secret,
            other_restores: self.others.clone(),
        }
    }

    /// Runs the operator once, and kills it after `writes` writes. `race` runs after its reads.
    fn reconcile(&mut self, writes: usize, race: impl FnOnce(&mut Self)) {
        let observed = self.observe();
        let Step { status, actions } = next(&self.restore, &observed);
        race(self);
        if writes > 0 {
            self.restore.status = Some(status);
            actions.into_iter().take(writes - 1).for_each(|action| self.apply(action, &observed));
        }
    }

    fn apply(&mut self, action: Action, observed: &Observed) {
        let status = self.status();
        let assert_confirmed = || {
            assert!(status.phase.is_changing() && status.original_replicas.is_some());
            assert_eq!(self.restore.spec.confirm, status.plan.clone().map(|plan| plan.id));
            assert_eq!(self.set_uid, Some("set"));
        };
        match action {
            Action::AddFinalizer => self.restore.finalizers_mut().push(FINALIZER.to_owned()),
            Action::RemoveFinalizer => self.restore.finalizers_mut().clear(),
            Action::Scale(replicas) => {
                assert_confirmed();
                self.replicas = replicas;
            }
            Action::CreatePod(name) | Action::DeletePod(name) => {
                assert_confirmed();
                let slot = &mut self.pods[name["etcd-".len()..].parse::<usize>().unwrap()];
                match slot {
                    None if !status.stopped => *slot = Some(ModelPod { runs: None, grace: None }),
                    Some(pod) if status.stopped => _ = pod.grace.get_or_insert(1),
                    _ => {}
                }
            }
            Action::CreateClaim { claim, .. } => {
                assert_confirmed();
                self.disks[claim["data-".len()..].parse::<usize>().unwrap()]
                    .get_or_insert(Disk::Old);
            }
            Action::CreateJob(order) => {
                assert!(status.jobs.iter().any(|job| job.name == order.name));
                let phase_ends = status.deadline.map_or(0, |at| at.as_second() - self.clock);
                assert!(
                    order.deadline_seconds > phase_ends,
                    "{} ends before its phase",
                    order.name
                );
                assert!(order.name.len() <= 63 && !self.restore.finalizers().is_empty());
                if member_of(&order.task).is_some() {
                    assert_confirmed();
                    assert!(observed.pods.is_empty(), "{} starts beside a pod", order.name);
                    let kind = std::mem::discriminant::<Task>;
                    let mut running = self.jobs.iter().filter(|job| job.outcome.is_none());
                    assert!(running.all(|job| kind(&job.order.task) == kind(&order.task)));
                }
                self.has_secret = true;
                self.jobs.push(ModelJob {
                    order: *order,
                    age: 0,
                    is_deleted: false,
                    outcome: None,
                });
            }
            Action::DeleteJob(name) => {
                let jobs = self.jobs.iter_mut().filter(|job| job.order.name == name);
                jobs.for_each(|job| job.is_deleted = true);
            }
            Action::DeleteSecret => self.has_secret = false,
        }
    }

    /// Advances the user, the StatefulSet's controller, the pods and the Jobs by one step.
    fn tick(&mut self) {
        self.clock += 1;
        let id = self.status().plan.map(|plan| plan.id);
        if self.confirms && self.restore.spec.confirm != id {
            self.edit(|spec| spec.confirm = id);
        }
        for index in 0..MEMBERS {
            let is_wanted = index < self.replicas as usize;
            let slot = &mut self.pods[index];
            match slot {
                None if is_wanted && (index == 0 || !self.is_controller_blocked) => {
                    *slot = Some(ModelPod { runs: None, grace: None });
                }
                Some(ModelPod { grace: Some(0), .. }) => *slot = None,
                Some(ModelPod { grace: Some(ticks), .. }) => *ticks -= 1,
                Some(pod) if !is_wanted && !self.is_controller_blocked => {
                    pod.grace = Some(2 * index as u8);
                }
                _ => {}
            }
            if let Some(pod) = slot.as_mut().filter(|pod| pod.runs.is_none()) {
                let disk = *self.disks[index].get_or_insert(Disk::Old);
                pod.runs = matches!(disk, Disk::Old | Disk::New).then_some(disk);
            }
        }
        let mut jobs = std::mem::take(&mut self.jobs);
        jobs.retain(|job| !job.is_deleted || (job.outcome.is_none() && job.age < 2));
        jobs.retain(|job| !(job.is_deleted && self.is_rejected(job)));
        for job in jobs.iter_mut().filter(|job| job.outcome.is_none()) {
            if self.is_rejected(job) {
                continue;
            }
            job.age += 1;
            if job.age > member_of(&job.order.task).unwrap_or(1) {
                job.outcome = Some(self.work(&job.order));
            }
        }
        self.jobs = jobs;
        // Data that runs, or that would run if the pod were started now.
        let running = self.pods.iter().flatten().filter_map(|pod| pod.runs);
        let live: Vec<_> = running.chain(self.disks.into_iter().flatten()).collect();
        assert!(!(live.contains(&Disk::Old) && live.contains(&Disk::New)), "{:?}", self.status());
    }

    fn work(&mut self, order: &JobOrder) -> Outcome {
        let failed = Outcome::Failed { message: "injected".to_owned() };
        let mut fails = self.failing.iter().any(|name| order.name.contains(name));
        let Some(index) = member_of(&order.task) else {
            let runs_new = |pod: &Option<ModelPod>| {
                pod.as_ref().is_some_and(|pod| pod.runs == Some(Disk::New))
            };
            let backup = Backup { revision: self.clock, ..Default::default() };
            let cluster = ClusterState { has_quorum: self.has_quorum, ..Default::default() };
            return match order.task {
                _ if fails => failed,
                Task::Plan => Outcome::Planned { backup, cluster, warnings: Vec::new() },
                _ if self.pods.iter().all(runs_new) => Outcome::Done,
                _ => failed,
            };
        };
        fails |= self.pods_break_jobs && self.pods[index].is_some();
        let disk = self.disks[index].as_mut().unwrap();
        *disk = match (&order.task, *disk) {
            (Task::Stage(_) | Task::Reinstate(_), Disk::New) => {
                panic!("{} would replace the old data with new data", order.name)
            }
            (Task::Stage(_), _) if fails => Disk::Fenced,
            (Task::Stage(_), _) => Disk::Staged,
            // The rename is done, and the Job fails afterwards.
            (Task::Activate(_), Disk::Staged | Disk::New) => Disk::New,
            (Task::Activate(_), other) => panic!("{} finds {other:?}", order.name),
            (_, unchanged) if fails => unchanged,
            (Task::Deactivate(_), Disk::New) => Disk::Staged,
            (Task::Reinstate(_), _) => Disk::Old,
            (_, unchanged) => unchanged,
        };
        let hash = u32::from(index == 1 && self.failing.contains(&"hash"));
        match order.task {
            _ if fails => failed,
            Task::Stage(_) => Outcome::Staged(Restored {
                cluster_id: u64::MAX,
                revision: 7,
                compact_revision: -1,
                hash,
            }),
            _ => Outcome::Done,
        }
    }

    fn step(&mut self) {
        self.reconcile(usize::MAX, |_| {});
        self.tick();
    }

    fn run_until(&mut self, is_reached: impl Fn(&Self) -> bool) {
        for _ in 0..200 {
            if is_reached(self) {
                return;
            }
            self.step();
        }
        panic!("stuck: {:?}", self.status());
    }

    fn reach(&mut self, phase: RestorePhase) -> String {
        self.run_until(|world| world.status().phase == phase);
        self.status().message
    }

    fn is_released(&self) -> bool {
        let is_deleted = self.restore.metadata.deletion_timestamp.is_some();
        let is_over = self.status().phase.is_final() || is_deleted;
        (self.restore.finalizers().is_empty() && is_over) || self.keeps_only_failed_jobs()
    }

    fn keeps_only_failed_jobs(&self) -> bool {
        matches!(self.status().phase, RolledBack | Failed)
            && self.restore.metadata.deletion_timestamp.is_none()
            && !(self.has_secret || self.jobs.is_empty())
            && self.jobs.iter().all(|job| matches!(job.outcome, Some(Outcome::Failed { .. })))
    }

    /// Runs to the end, checks the data, and returns the last phase.
    fn finish(&mut self) -> RestorePhase {
        self.run_until(Self::is_released);
        assert!((self.jobs.is_empty() && !self.has_secret) || self.keeps_only_failed_jobs());
        let status = self.status();
        let expected = if status.phase == Done { Disk::New } else { Disk::Old };
        if status.phase != Failed {
            assert_eq!(self.disks, [Some(expected); MEMBERS], "{status:?}");
        }
        status.phase
    }

    /// Returns the state before each step of an undisturbed run.
    fn history(mut self) -> Vec<Self> {
        let mut states = Vec::new();
        while !self.is_released() {
            assert!(states.len() < 200, "stuck: {:?}", self.status());
            states.push(self.clone());
            self.step();
        }
        states
    }
}

/// A restore that succeeds, and one that is rolled back from the last phase.
fn scenarios() -> impl Iterator<Item = (World, RestorePhase)> {
    let runs = [(World::new(), Done), (World::failing(&["verify"]), RolledBack)];
    runs.into_iter().flat_map(|(world, end)| world.history().into_iter().map(move |it| (it, end)))
}

#[test]
fn the_operator_can_be_killed_around_every_write() {
    for (start, end) in scenarios() {
        for writes in 0..=next(&start.restore, &start.observe()).actions.len() + 1 {
            let mut world = start.clone();
            world.reconcile(writes, |_| {});
            (0..3).for_each(|_| world.tick());
            world.clock += 3600;
            world.started = world.clock;
            assert_eq!((world.finish(), world.replicas), (end, 3));
        }
    }
}

#[test]
fn a_scale_up_at_any_step_does_no_harm() {
    for (start, end) in scenarios() {
        for (pods_break_jobs, downtime) in [(false, 1), (true, 1), (false, 4), (true, 4)] {
            let mut world = World { pods_break_jobs, ..start.clone() };
            world.reconcile(usize::MAX, |world| world.replicas = 3);
            (0..downtime).for_each(|_| world.tick());
            assert_eq!((world.finish(), world.replicas), (end, 3));
        }
    }
}

#[test]
fn each_failed_job_is_rolled_back() {
    let members = ["stage-0", "stage-1", "stage-2", "-activate-0", "-activate-1", "-activate-2"];
    let single = members.into_iter().chain(["verify", "hash"]).map(|name| vec![name]);
    let repeated = ["deactivate-0-1", "deactivate-2-1", "reinstate-0-1", "reinstate-2-1"];
    for failing in single.chain(repeated.map(|name| vec!["verify", name])) {
        let mut world = World::failing(&failing);
        assert_eq!((world.finish(), world.replicas), (RolledBack, 3), "{failing:?}");
        assert!(world.status().failure.is_some());
    }
    for name in ["plan", "check"] {
        assert_eq!(World::failing(&[name]).reach(Refused), "injected");
    }
}

#[test]
fn a_failed_rollback_keeps_the_fences_and_a_deleted_resource() {
    for (name, replicas) in [("deactivate-1", 0), ("reinstate-1", 3)] {
        let mut world = World::failing(&["verify", name]);
        assert_eq!((world.finish(), world.replicas), (Failed, replicas));
        assert!(world.status().jobs.iter().any(|job| job.attempt == ATTEMPTS_MAX));
    }
    let mut world = World::failing(&["reinstate"]);
    world.reach(Starting);
    world.delete();
    assert!(world.reach(Failed).contains(r#"{"metadata":{"finalizers":null}}"#));
    (0..5).for_each(|_| world.step());
    assert!(!world.is_released() && !world.has_secret);
}

#[test]
fn deletion_rolls_back_only_an_unfinished_restore() {
    for mut world in World::new().history() {
        let phase = world.status().phase;
        world.delete();
        let end = if phase.is_changing() { RolledBack } else { phase };
        assert_eq!((world.finish(), world.replicas), (end, 3));
    }
}

#[test]
fn a_deleted_or_replaced_stateful_set_releases_the_finalizer() {
    for (start, _) in scenarios().filter(|(world, _)| world.status().phase.is_changing()) {
        for set_uid in [None, Some("other")] {
            let mut world = World { set_uid, ..start.clone() };
            world.delete();
            assert_eq!(world.finish(), Failed);
            assert!(world.status().message.contains("deleted or replaced"));
        }
    }
}

#[test]
fn an_empty_stateful_set_gets_claims_and_replicas() {
    let (disks, pods) = Default::default();
    let mut world = World { replicas: 0, disks, pods, ..World::new() };
    assert_eq!((world.finish(), world.replicas), (Done, 3));
    let message = world.status().message;
    assert!(message.contains(&restore_id(&world.restore)), "{message}");
}

#[test]
fn quorum_refuses_until_it_is_allowed() {
    for has_quorum in [Some(true), None] {
        for phase in [RestorePhase::Planning, RestorePhase::Checking] {
            let mut world = World::new();
            world.reach(phase);
            world.has_quorum = has_quorum;
            assert!(world.reach(Refused).contains("allowLiveCluster"));
            assert_eq!(world.status().refusal_kind, Some(FailureKind::LiveCluster));
            world.confirms = false;
            (0..20).for_each(|_| world.step());
            assert_eq!((world.status().phase, world.has_secret), (Refused, false));
            world.edit(|spec| spec.allow_live_cluster = true);
            // The confirmation from before the refusal no longer counts.
            assert!(world.reach(AwaitingConfirmation).contains("valid only once"));
            let id = world.status().plan.unwrap().id;
            world.edit(|spec| spec.confirm = Some(id.clone()));
            assert_eq!((world.finish(), world.status().plan.unwrap().id), (Done, id));
            assert_eq!(world.status().refusal_kind, None);
        }
    }
}

#[test]
fn only_the_current_plan_can_be_confirmed() {
    let mut world = World { confirms: false, ..World::new() };
    world.reach(AwaitingConfirmation);
    let first = world.status().plan.unwrap();
    world.edit(|spec| spec.confirm = Some(first.id.clone()));
    world.reach(RestorePhase::Checking);
    world.data_dir = "/data/other";
    assert!(world.reach(AwaitingConfirmation).contains("but the plan's ID is"));
    (0..20).for_each(|_| world.step());
    let status = world.status();
    assert_eq!(
        (status.phase, status.plan.unwrap().revision),
        (AwaitingConfirmation, first.revision)
    );
}

#[test]
fn one_restore_of_a_stateful_set_runs_at_a_time() {
    let mut world = World::new();
    world.reach(RestorePhase::Checking);
    for (name, phase, waits) in [
        ("earlier", RestorePhase::Checking, true),
        ("later", RestorePhase::Checking, false),
        ("later", Staging, true),
        ("earlier", Failed, false),
    ] {
        let status = Some(RestoreStatus { phase, ..Default::default() });
        let other = EtcdRestore { metadata: named(name), status, ..world.restore.clone() };
        let mut world = World { others: vec![other], confirms: false, ..world.clone() };
        (0..20).for_each(|_| world.step());
        world.others.clear();
        (0..20).for_each(|_| world.step());
        assert_eq!(world.status().phase == AwaitingConfirmation, waits, "{name} {phase:?}");
    }
}

#[test]
fn messages_name_what_blocks_the_restore() {
    let mut world = World::new();
    world.run_until(|world| world.pods[0].is_none());
    assert!(world.status().message.contains("pod etcd-2 is terminating"));
    world.reach(Staging);
    world.replicas = 3;
    world.step();
    assert!(world.status().message.contains("Something else scaled up"));

    world.reach(Starting);
    world.step();
    let mut observed = world.observe();
    let condition = json!({"type": "PodScheduled", "status": "False", "reason": "Unschedulable"});
    observed.pods[1].status = parse(json!({"conditions": [condition]}));
    for (seconds, phase) in [(0, Starting), (601, RestorePhase::RollingBack)] {
        observed.now = Timestamp::from_second(world.clock + seconds).unwrap();
        let status = next(&world.restore, &observed).status;
        assert!(status.message.contains("pod etcd-1 is waiting (Unschedulable)"));
        assert_eq!(status.phase, phase);
    }
}

#[test]
fn a_confirmation_is_valid_once_and_for_one_resource() {
    let mut world = World::new();
    world.reach(RestorePhase::Checking);
    (world.confirms, world.has_quorum) = (false, Some(true));
    world.reach(Refused);
    // A restart of the StatefulSet takes the quorum away, and causes a new plan.
    world.has_quorum = Some(false);
    world.edit(|_| {});
    assert!(world.reach(AwaitingConfirmation).contains("valid only once"));
    (0..20).for_each(|_| world.step());
    assert_eq!(world.status().phase, AwaitingConfirmation);

    let mut copy = World { confirms: false, ..World::new() };
    copy.restore.metadata.uid = Some("created again".to_owned());
    copy.restore.spec = world.restore.spec.clone();
    copy.reach(AwaitingConfirmation);
    (0..20).for_each(|_| copy.step());
    assert_eq!(copy.status().phase, AwaitingConfirmation);
}

#[test]
fn ready_pods_that_do_not_respond_may_have_quorum() {
    let mut world = World { ready_with: Some(Disk::Old), ..World::new() };
    assert!(world.reach(Refused).contains("cannot reach ready pods (etcd-0, etcd-1, etcd-2)"));
    assert_eq!(world.status().plan.unwrap().has_quorum, None);
}

#[test]
fn a_blocked_controller_delays_neither_a_restore_nor_a_rollback() {
    for (failing, end) in [(vec![], Done), (vec!["verify"], RolledBack)] {
        let mut world = World { is_controller_blocked: true, failing, ..World::new() };
        assert_eq!((world.finish(), world.replicas), (end, 3));
        assert!(world.pods.iter().all(Option::is_some));
    }
}

#[test]
fn jobs_that_never_start_end_at_a_deadline_with_etcd_running() {
    for (rejected, end) in [
        (vec!["stage", "reinstate"], RolledBack),
        (vec!["stage-1", "reinstate-1"], RolledBack),
        (vec!["activate"], RolledBack),
        (vec!["verify"], RolledBack),
        (vec!["activate", "reinstate"], Failed),
    ] {
        let mut world = World { rejected, ..World::new() };
        world.restore.spec.start_timeout_seconds = 10;
        assert_eq!((world.finish(), world.replicas), (end, 3), "{:?}", world.rejected);
        assert!(world.status().message.contains("made no progress"));
    }
    let mut world = World { rejected: vec!["plan"], ..World::new() };
    world.restore.spec.start_timeout_seconds = 10;
    (0..5).for_each(|_| world.step());
    let status = world.status();
    assert!(status.deadline.is_some() && status.conditions[0].reason == "WaitingForJobs");
    assert!(world.reach(Refused).contains("made no progress"));
}

#[test]
fn done_waits_for_ready_pods_and_reports_those_that_are_not() {
    for (timeout, ready_with, expected) in
        [(600, Some(Disk::New), "True"), (600, None, "False"), (1, None, "False")]
    {
        let mut world = World { ready_with: None, ..World::new() };
        world.reach(RestorePhase::Verifying);
        world.restore.spec.start_timeout_seconds = timeout;
        world.run_until(|world| world.status().conditions[0].reason == "WaitingForReadyPods");
        world.ready_with = ready_with;
        assert_eq!(world.finish(), Done);
        let RestoreStatus { message, conditions, .. } = world.status();
        assert_eq!((&*conditions[1].type_, &*conditions[1].status), ("PodsReady", expected));
        assert_eq!(message.contains("but 0 of 3 pods are ready"), expected == "False", "{message}");
    }
}

#[test]
fn a_confirmation_does_not_cover_a_later_reset_of_the_password() {
    let mut world = World { confirms: false, ..World::new() };
    world.reach(AwaitingConfirmation);
    let first = world.status().plan.unwrap();
    world.edit(|spec| (spec.confirm, spec.reset_root_password) = (Some(first.id.clone()), true));
    (0..20).for_each(|_| world.step());
    assert_eq!(world.status().phase, AwaitingConfirmation);
    assert!(world.status().plan.unwrap().resets_root_password && !first.resets_root_password);
}
