//! Executes the steps of automatic recovery on this host. Each step is safe to repeat after a
//! crash.
//!
//! Invariants: a host votes only while it is fenced, and after it has delivered its journal.
//! A fence is lifted only after the ledger allows it. etcd starts on restored data only after the
//! ledger records that start.

use super::advice::advise_about;
use super::local_state::FencePromise;
use super::messages::{
    BeginRecord, ClusterOrigin, DecisionRecord, DiskSummary, EpochRecords, LedgerContents,
    LedgerPoint, PlanRecord, Succession, Suspicion, Vote, invalid_object, origin_only,
};
use super::{AutoRecoveryHost, empty_start, restore_point};
use crate::member::copies::Origin;
use crate::member::steps::{self, StateAfterUndo};
use crate::member::{StagedSummary, data_dir};
use crate::plan::auto_recovery::{
    Decision, Epoch, FENCE_PREFIX, Plan, PlanSource, RestoreMark, Step, VoteData,
};
use crate::plan::members::share_url;
use crate::plan::recover::Voter;
use crate::remedy::Action;
use rekindle_archive::points::MemberEvidence;
use rekindle_archive::position::Relation;
use rekindle_datadir::{Fence, Fenced, RealDisk, fence_at};
use rekindle_etcd::Revision;
use rekindle_ops::restore::data_dir::{RestoreOptions, RevisionOptions, SafetyCheckOptions};
use rekindle_ops::restore::journal::Journals;
use rekindle_ops::runtime::error::Failure;
use rekindle_ops::runtime::options::{MomentOptions, PointOptions};
use rekindle_os::exec::find_in_path;
use rekindle_protocol::exit::Code;
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

/// The explanation that is written into the fence for administrators.
const FENCE_REASON: &str = "The Rekindle agents are recovering this cluster automatically. Do not change this data \
     directory. Run `rekindle check` to see their progress and whether they need help.";
/// Timeout for the etcd process to start. It does not include becoming available.
pub(super) const START_TIMEOUT: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// Marker file that identifies one copy of the data, and is lost together with it.
pub(super) const MARKER_FILE: &str = "member/rekindle-mark";

impl AutoRecoveryHost<'_> {
    /// The fence ID of a recovery attempt (epoch), which is also the token of the cluster that the
    /// attempt creates.
    pub(super) fn fence_id(&self, epoch: Epoch) -> String {
        format!("{FENCE_PREFIX}{}-{}", self.durable.ledger.as_deref().unwrap_or_default(), epoch.0)
    }

    /// The ID of the fence on this host, with the number of its recovery attempt if automatic
    /// recovery created the fence under the current ledger ID.
    pub(super) fn current_fence(&self) -> Result<Option<(String, Option<Epoch>)>, Failure> {
        let id = fence_at(&RealDisk, &self.local.paths)?;
        Ok(id.map(|id| {
            let own = id.strip_prefix(self.fence_id(Epoch(0)).trim_end_matches('0'));
            let epoch = own.and_then(|epoch| epoch.parse().ok()).map(Epoch);
            (id, epoch)
        }))
    }

    /// Stops etcd, and succeeds only if the data directory is then seen to be fenced.
    fn fence(&self, epoch: Epoch) -> Result<(), Failure> {
        let id = self.fence_id(epoch);
        steps::fence(&self.local, &id, FENCE_REASON)?;
        if fence_at(&RealDisk, &self.local.paths)? == Some(id) {
            return Ok(());
        }
        Err(Failure::new(
            Code::Failed,
            "etcd may still be running: its data directory is not fenced",
        ))
    }

    /// Reconciles the data directory's fence with this host's saved promise to keep etcd stopped. A
    /// missing fence is recreated unless the promise is already fulfilled.
    pub(super) fn reconcile_fence(&mut self, contents: &LedgerContents) -> Result<(), Failure> {
        let fence = self.current_fence()?;
        match (self.durable.fenced, &fence) {
            // The saved state was lost, but the fence still exists.
            (None, Some((_, Some(epoch)))) => self.save_promise(*epoch),
            (Some(FencePromise { is_kept: false, .. }), Some((_, Some(_)))) => Ok(()),
            (Some(FencePromise { epoch, is_kept: false }), None) => {
                let records = contents.epoch(Epoch(epoch));
                let decision = records.and_then(|records| records.decision.as_ref());
                if let Some(DecisionRecord::Resume | DecisionRecord::GiveUp) = decision {
                    // The next step releases the promise.
                    return Ok(());
                }
                // The member has new data: that of the current cluster, or that of a manual recovery
                // which has taken over after the decision. It is registered only when it is healthy.
                let is_new = |own: u64| {
                    contents.current_cluster() == Some(own)
                        || (decision.is_some()
                            && matches!(contents.origin(own), ClusterOrigin::Unknown))
                };
                if self.data_cluster_id().is_some_and(is_new) {
                    self.durable.fenced = None;
                    return self.durable.save(self.context);
                }
                // A manual recovery that takes over leaves an empty directory, just before it puts its own fence.
                let id = self.fence_id(Epoch(epoch));
                let state = Fence::locate(&RealDisk, &self.local.paths, &id)?.state(&RealDisk)?;
                if state == Fenced::Opened && self.data_cluster_id().is_none() {
                    return Ok(());
                }
                self.fence(Epoch(epoch))
            }
            (Some(FencePromise { epoch, is_kept: true }), None) => {
                self.finish_release(Epoch(epoch), contents)
            }
            _ => Ok(()),
        }
    }

    /// Completes a restart of etcd that was interrupted after the fence was lifted, when etcd may
    /// not have been started yet.
    fn finish_release(&mut self, epoch: Epoch, contents: &LedgerContents) -> Result<(), Failure> {
        let newest = contents.current_cluster();
        let own = self.data_cluster_id();
        if own.is_some() && (newest.is_none() || own == newest) {
            steps::restart(self.context, &self.local, START_TIMEOUT)?;
            self.observation.reset_leaderless();
            self.durable.unfinished = Some(self.fence_id(epoch));
        }
        self.durable.fenced = None;
        self.durable.save(self.context)
    }

    fn save_promise(&mut self, epoch: Epoch) -> Result<(), Failure> {
        self.durable.fenced = Some(FencePromise { epoch: epoch.0, is_kept: false });
        self.durable.save(self.context)
    }

    /// Marks this host's promise to keep etcd stopped as fulfilled, runs `start`, and then clears
    /// the promise.
    fn fulfill_promise(
        &mut self,
        start: impl FnOnce(&Self) -> Result<(), Failure>,
        id: String,
    ) -> Result<(), Failure> {
        self.ensure_keeps_members()?;
        if let Some(promise) = &mut self.durable.fenced {
            promise.is_kept = true;
            self.durable.save(self.context)?;
        }
        start(self)?;
        self.observation.reset_leaderless();
        (self.durable.fenced, self.durable.unfinished) = (None, Some(id));
        self.durable.save(self.context)
    }

    /// Waits for the etcd process, so that the next step does not start it a second time.
    fn wait_until_running(&self) -> Result<(), Failure> {
        let until = Instant::now() + START_TIMEOUT;
        let has_data = self.data_cluster_id().is_some();
        while has_data && !data_dir::is_running(&self.local.paths)? && Instant::now() < until {
            std::thread::sleep(POLL_INTERVAL);
        }
        Ok(())
    }

    /// The origin of this host's data, and the random ID of the restore that created it.
    pub(super) fn local_data(
        &self,
        contents: &LedgerContents,
    ) -> Result<(Option<VoteData<String>>, Option<RestoreMark>), Failure> {
        let (data, wal) = self.data_paths()?;
        let mark = read_mark(&data);
        if self.durable.emptied.is_some() && mark.is_none() {
            return Ok((None, None));
        }
        let Some(found) = data_dir::wal_metadata(&wal) else { return Ok((None, None)) };
        let ClusterOrigin::Plan(plan) = contents.origin(found.cluster.0) else {
            return Err(super::messages::unknown_cluster(&self.local.name, found.cluster.0));
        };
        Ok((Some(origin_only(plan)), Some(mark.unwrap_or_default())))
    }

    pub(super) fn data_cluster_id(&self) -> Option<u64> {
        let (_, wal) = self.data_paths().ok()?;
        data_dir::wal_metadata(&wal).map(|found| found.cluster.0)
    }

    /// The relevant data directory and its WAL: staged data if it is complete, else the data that a
    /// fence moved aside, else the data in place.
    fn data_paths(&self) -> Result<(PathBuf, PathBuf), Failure> {
        let paths = &self.local.paths;
        let Some((id, _)) = self.current_fence()? else {
            return Ok((paths.data_dir.clone(), data_dir::wal_directory(paths)));
        };
        let fence = Fence::locate(&RealDisk, paths, &id)?;
        let staged = fence.staged_data_dir();
        if read_mark(&staged).is_some() {
            let wal_dir = fence.staged_wal_dir().unwrap_or_else(|| staged.join("member/wal"));
            return Ok((staged, wal_dir));
        }
        let (data, wal) = steps::data_paths(&self.local, &fence)?;
        let wal_dir = data_dir::wal_directory_of(&data, wal.as_deref());
        Ok((data, wal_dir))
    }

    /// Records whether the fenced data can never return to the cluster. `recover` may then take over.
    pub(super) fn mark_left_out(&self, is_left_out: bool) -> Result<(), Failure> {
        let paths = &self.local.paths;
        if is_left_out == steps::excluded_marker_path(paths).exists()
            || !matches!(self.current_fence()?, Some((_, Some(_))))
        {
            return Ok(());
        }
        if is_left_out {
            steps::write_excluded_marker(paths)
        } else {
            steps::clear_excluded_marker(paths)
        }
    }

    /// Executes a step. Returns a log message, or `None` if the step requires no action.
    pub(super) fn run_step(
        &mut self,
        step: &Step<String>,
        contents: &LedgerContents,
    ) -> Result<Option<String>, Failure> {
        let own = self.local.name.clone();
        let done = match step {
            Step::Wait | Step::Join | Step::Escalate(_) => return Ok(None),
            Step::Suspect(epoch) | Step::Withdraw(epoch) => {
                let stuck = matches!(step, Step::Suspect(_));
                let number = contents.next_suspicion(*epoch, &own);
                self.ledger.publish(
                    &format!("{:05}/suspects/{own}/{number:05}", epoch.0),
                    &Suspicion { stuck },
                )?;
                if stuck { "the cluster has no leader" } else { "the cluster has a leader again" }
                    .to_owned()
            }
            Step::Fence(epoch) => {
                self.save_promise(*epoch)?;
                self.fence(*epoch)?;
                "stopped etcd, and blocked it from starting on the old data directory".to_owned()
            }
            Step::Vote(epoch) => self.vote(*epoch, contents)?,
            Step::Publish(epoch) => self.publish(*epoch, contents)?,
            Step::Decide(epoch, decision) => match self.decide(*epoch, decision, contents) {
                // Give up on a plan that cannot be restored, because no other point can be restored
                // manually while all members are fenced.
                Err(failure)
                    if matches!(decision, Decision::Plan(_))
                        && failure.code != Code::Interrupted
                        && self.has_wait_expired() =>
                {
                    self.context.info(format!(
                        "recovery attempt {}: cannot restore the cluster: {}",
                        epoch.0, failure.message
                    ));
                    self.decide(*epoch, &Decision::GiveUp, contents)?
                }
                decided => decided?,
            },
            Step::Release => self.release()?,
            Step::Restore(epoch) => self.restore(*epoch, contents)?,
            Step::Begin(epoch) => {
                let mark = read_mark(&self.data_paths()?.0).unwrap_or_default();
                self.ledger.publish(
                    &format!("{:05}/begun/{own}", epoch.0),
                    &BeginRecord { mark: mark.0 },
                )?;
                "registered this member in the restored cluster".to_owned()
            }
            Step::Start => {
                let epoch = self.durable.fenced.map_or(Epoch(0), |promise| Epoch(promise.epoch));
                let planned = require_plan(contents, epoch)?;
                let cluster = planned.initial_cluster.clone();
                let id = self.fence_id(epoch);
                // Clear this first, so that the restored data never counts as emptied after a crash.
                self.durable.emptied = None;
                self.fulfill_promise(
                    |host| steps::activate(&host.local, &id, &cluster, START_TIMEOUT),
                    id.clone(),
                )?;
                restore_point::record(self.context, &id, planned);
                "started etcd in the restored cluster".to_owned()
            }
        };
        Ok(Some(done))
    }

    fn release(&mut self) -> Result<String, Failure> {
        let epoch = self.durable.fenced.map_or(Epoch(0), |promise| Epoch(promise.epoch));
        if self.current_fence()?.is_none() && data_dir::is_running(&self.local.paths)? {
            // etcd was never stopped.
            self.durable.fenced = None;
            self.durable.save(self.context)?;
            return Ok("etcd was not stopped, and keeps running with its existing data".to_owned());
        }
        let id = self.fence_id(epoch);
        self.durable.resumed = Some(epoch.0 + 1);
        let start = |host: &Self| {
            steps::undo(host.context, &host.local, &id, StateAfterUndo::Started)?;
            host.wait_until_running()
        };
        self.fulfill_promise(start, id.clone())?;
        let state = if data_dir::is_running(&self.local.paths)? {
            "started etcd with its existing data"
        } else {
            "moved the existing data back, but etcd is not running"
        };
        Ok(state.to_owned())
    }

    fn vote(&mut self, epoch: Epoch, contents: &LedgerContents) -> Result<String, Failure> {
        let fence = self.fence_id(epoch);
        let (data, wal) =
            steps::data_paths(&self.local, &Fence::locate(&RealDisk, &self.local.paths, &fence)?)?;
        // etcd may have started on an empty directory just before it was fenced.
        let wal_dir = wal.clone().unwrap_or_else(|| data.join("member/wal"));
        self.update_emptied_state(&data, data_dir::wal_metadata(&wal_dir).is_some())?;
        let facts = data_dir::facts(&data, wal.as_deref(), None);
        let intact = facts.as_ref().ok().filter(|(_, fault)| fault.is_none());
        let revision = intact.map(|(found, _)| found.revision);
        match self.deliver_journal(revision.filter(|_| self.durable.emptied.is_none())) {
            // Give up, because a manual recovery is impossible while the members stay fenced.
            Err(failure) if failure.code != Code::Interrupted && self.has_wait_expired() => {
                self.context.info(format!("recovery attempt {}: {}", epoch.0, failure.message));
                return self.decide(epoch, &Decision::GiveUp, contents);
            }
            delivered => delivered?,
        }
        let vote = match facts {
            _ if self.durable.emptied.is_some() => Vote {
                data: None,
                fault: Some("etcd was started on an empty data directory".to_owned()),
            },
            Ok((found, None)) => {
                let mut disk = self.disk_summary(&found);
                self.compare_with_archives((&data, wal.as_deref()), &mut disk, contents)?;
                Vote { data: Some(disk), fault: None }
            }
            Ok((_, Some(fault))) => Vote { data: None, fault: Some(fault.message) },
            // A vote is final, so a disk with a temporary error must not be reported as lost.
            Err(failure) if is_transient(&failure) && !self.has_wait_expired() => {
                return Err(failure);
            }
            Err(failure) => Vote { data: None, fault: Some(failure.message) },
        };
        let message = match &vote.data {
            Some(DiskSummary { revision, conflicts_with_archive: true, .. }) => format!(
                "this member's data is intact up to revision {revision}, but this data and an \
                 archive each have writes that the other lacks"
            ),
            Some(DiskSummary { revision, continued_to: Some(archived), .. }) => format!(
                "this member's data is intact up to revision {revision}, and an archive has the \
                 later writes up to revision {archived}"
            ),
            Some(disk) => format!("this member's data is intact up to revision {}", disk.revision),
            None => {
                format!(
                    "this member has no usable data: {}",
                    vote.fault.as_deref().unwrap_or_default()
                )
            }
        };
        self.ledger.publish(&format!("{:05}/votes/{}", epoch.0, self.local.name), &vote)?;
        Ok(message)
    }

    /// Delivers this host's journal. A plan needs every host's vote, so its point is chosen after all
    /// deliveries. `revision` is that of the member's intact data.
    fn deliver_journal(&self, revision: Option<i64>) -> Result<(), Failure> {
        let journals = Journals::find(self.context);
        let is_ahead = journals.last_revision().map(Revision::get) > revision;
        // Data at a higher revision lacks the journal's writes only if it was set back. That is
        // unknown, so a failure must not keep the data from starting.
        match journals.deliver().ensure_settled() {
            Err(failure) if !is_ahead && failure.code != Code::Interrupted => {
                self.context.warn(failure.message);
                Ok(())
            }
            delivered => delivered,
        }
    }

    /// Adds to `disk` how the archives relate to the intact data and WAL in `paths`. An archive that
    /// cannot be compared proves nothing, and must not keep an intact quorum from starting.
    fn compare_with_archives(
        &self,
        paths: (&Path, Option<&Path>),
        disk: &mut DiskSummary,
        contents: &LedgerContents,
    ) -> Result<(), Failure> {
        for archive in &self.cluster.archives {
            // The vote itself needs this archive's storage, so waiting for it costs nothing.
            let may_wait = archive.name == self.settings.archive && !self.has_wait_expired();
            let warn = |why: &str| {
                let place = &archive.place;
                self.context.warn(format!("cannot compare this member's data with {place}: {why}"));
            };
            match restore_point::compare(self.context, archive, contents, paths, disk.cluster) {
                Ok(Some((Relation::Forked { .. }, _))) => disk.conflicts_with_archive = true,
                Ok(Some((Relation::Behind, archived))) if archived > disk.revision => {
                    disk.continued_to = disk.continued_to.max(Some(archived));
                }
                Ok(Some((Relation::Unknown, archived))) if archived > disk.revision => {
                    warn(
                        "the archive has later revisions, but no revision in common with the member",
                    );
                }
                Ok(_) => {}
                Err(failure) if failure.code == Code::Interrupted => return Err(failure),
                Err(failure) if failure.code == Code::Transient && may_wait => return Err(failure),
                Err(failure) => warn(&failure.message),
            }
        }
        Ok(())
    }

    fn disk_summary(&self, found: &data_dir::MemberDataReport) -> DiskSummary {
        let facts = found.to_facts();
        let mut memberships = BTreeSet::from([self.host_names(&found.members)]);
        memberships.extend(found.alternatives.iter().map(|voters| self.host_names(voters)));
        if facts.pending_conf_changes > 0 {
            // The result of pending membership changes is unknown. This placeholder matches no
            // host, so an administrator must decide.
            memberships.insert(BTreeSet::from(["a member that was being changed".to_owned()]));
        }
        let wal_only = i64::try_from(found.beyond).unwrap_or(i64::MAX);
        DiskSummary {
            cluster: facts.cluster,
            member: facts.member,
            term: facts.last_entry.0,
            index: facts.last_known_entry().1,
            revision: found.revision.saturating_add(wal_only),
            continued_to: None,
            conflicts_with_archive: false,
            memberships,
        }
    }

    /// Maps voters to the names of configured hosts. A voter without a host gets a name that
    /// matches no host.
    fn host_names(&self, members: &[Voter]) -> BTreeSet<String> {
        let host = |voter: &Voter| {
            let has = |urls: &[String]| share_url(urls, &voter.peer_urls);
            let hosts = &self.settings.hosts;
            let known = hosts.iter().find(|host| has(&host.peer_urls) || host.name == voter.name);
            known.map_or_else(
                || format!("{}, which is on no host", voter.label()),
                |host| host.name.clone(),
            )
        };
        members.iter().map(host).collect()
    }

    fn publish(&mut self, epoch: Epoch, contents: &LedgerContents) -> Result<String, Failure> {
        let own = &self.local.name;
        let records = contents.epoch(epoch);
        let disk = records.and_then(|records| records.disk(own)).ok_or_else(|| {
            invalid_object(
                "this host's report of its data",
                "the report says that this host has no etcd data",
            )
        })?;
        let archive =
            self.cluster.archives.iter().find(|archive| archive.name == self.settings.archive);
        let archive = archive.ok_or_else(|| {
            Failure::usage("autoRecovery.archive does not name a configured archive")
        })?;
        let etcd = self.settings.etcd.clone().or_else(|| find_in_path(Path::new("etcd")));
        let point = restore_point::publish(
            self.context,
            &self.local,
            &self.fence_id(epoch),
            disk,
            etcd.as_deref(),
            archive,
        )?;
        self.ledger.publish(&format!("{:05}/published/{own}", epoch.0), &point)?;
        Ok(format!(
            "saved this member's data to {}, up to revision {}",
            point.place, point.revision
        ))
    }

    fn decide(
        &mut self,
        epoch: Epoch,
        decision: &Decision<String>,
        contents: &LedgerContents,
    ) -> Result<String, Failure> {
        let (decided, message) = match decision {
            Decision::Resume => (
                DecisionRecord::Resume,
                "a quorum of members has intact data, so all members will start with their \
                 existing data"
                    .to_owned(),
            ),
            Decision::GiveUp => (
                DecisionRecord::GiveUp,
                "the recovery timed out, so all members will start with their existing data"
                    .to_owned(),
            ),
            Decision::Plan(plan) => {
                let planned = self.plan(epoch, plan, contents)?;
                let LedgerPoint { place, revision, .. } = &planned.point;
                let message =
                    format!("all members will be restored from revision {revision} of {place}");
                (DecisionRecord::Plan(planned), message)
            }
        };
        match self.ledger.publish(&format!("{:05}/decision", epoch.0), &decided)? {
            true => Ok(format!("decision: {message}")),
            false => Ok("another host has already decided how to recover the cluster".to_owned()),
        }
    }

    /// Builds the plan and restores it locally first, so that only a restorable plan is ever
    /// decided.
    fn plan(
        &mut self,
        epoch: Epoch,
        plan: &Plan<String>,
        contents: &LedgerContents,
    ) -> Result<PlanRecord, Failure> {
        let (member, point) = match &plan.source {
            PlanSource::Member(name) => {
                let records: Option<&EpochRecords> = contents.epoch(epoch);
                (
                    Some(name.clone()),
                    records.and_then(|records| records.published.get(name)).cloned(),
                )
            }
            PlanSource::Archive | PlanSource::Manual => (None, self.newest_point.clone()),
        };
        let point = point
            .ok_or_else(|| invalid_object("the recovery plan", "no restore point is available"))?;
        // If that member's WAL could not be applied, the archive may have a newer point.
        let is_newer =
            |other: &LedgerPoint| other.cluster == point.cluster && other.revision > point.revision;
        let (member, point) = match self.newest_point.clone().filter(is_newer) {
            Some(newer) => (None, newer),
            None => (member, point),
        };
        let members = self.settings.hosts.iter().filter(|host| plan.members.contains(&host.name));
        let pairs = members
            .flat_map(|host| host.peer_urls.iter().map(|url| format!("{}={url}", host.name)));
        let initial_cluster = pairs.collect::<Vec<_>>().join(",");
        let revision_bump = contents.revision_bump(epoch, &point);
        let restored = self.stage(epoch, &point, revision_bump, &initial_cluster, false)?;
        let fence = self.fence_id(epoch);
        let fence = Fence::locate(&RealDisk, &self.local.paths, &fence)?;
        let wal_dir =
            fence.staged_wal_dir().unwrap_or_else(|| fence.staged_data_dir().join("member/wal"));
        let found = data_dir::wal_metadata(&wal_dir)
            .ok_or_else(|| invalid_object("the restored data", "the WAL is missing"))?;
        let mut replaces = contents.clusters();
        replaces.insert(point.cluster);
        let succession = Succession { cluster: found.cluster.0, replaces };
        let members = plan.members.clone();
        Ok(PlanRecord { point, member, members, initial_cluster, succession, restored })
    }

    /// Restores `point` into the staging directory. Once the hosts have decided to restore, live
    /// peers are allowed: they can only be hosts that finished earlier, because all others are
    /// fenced.
    fn stage(
        &self,
        epoch: Epoch,
        point: &LedgerPoint,
        revision_bump: u64,
        initial_cluster: &str,
        is_decided: bool,
    ) -> Result<StagedSummary, Failure> {
        let id = self.fence_id(epoch);
        let LedgerPoint { place, timeline, revision, .. } = point;
        let from = format!("{place}@{revision} of timeline {timeline} as {initial_cluster}");
        if let Some(staged) = steps::staged_from(&self.local, &id, &from)? {
            return Ok(staged);
        }
        let options = RestoreOptions {
            source: Some(place.into()),
            point: PointOptions {
                moment: MomentOptions {
                    to_revision: Some(revision.to_string()),
                    ..MomentOptions::default()
                },
                timeline: Some(timeline.clone()),
            },
            revisions: RevisionOptions {
                // Watchers of the old cluster have seen later revisions than the restore point.
                bump_revision: Some(revision_bump),
                mark_compacted: true,
                ..RevisionOptions::default()
            },
            checks: SafetyCheckOptions {
                allow_live_peers: is_decided,
                ..SafetyCheckOptions::default()
            },
            ..RestoreOptions::default()
        };
        let origin = Origin {
            evidence: Some(MemberEvidence::of_status(point.cluster, *revision)),
            ..Origin::of_backup(&format!("{place}@{timeline}:{revision}"), *revision)
        };
        steps::stage(self.context, &self.local, &id, &from, origin, initial_cluster, &options)
    }

    fn restore(&mut self, epoch: Epoch, contents: &LedgerContents) -> Result<String, Failure> {
        let planned = require_plan(contents, epoch)?;
        if self.durable.fenced.is_none() {
            self.save_promise(epoch)?;
            self.fence(epoch)?;
        }
        let revision_bump = contents.revision_bump(epoch, &planned.point);
        let restored =
            self.stage(epoch, &planned.point, revision_bump, &planned.initial_cluster, true)?;
        if restored != planned.restored {
            let remedy = remedy![
                "run ",
                Action::ArchiveVerify,
                " to check the archive for corruption. etcd was not started on this host"
            ];
            return Err(Failure::new(
                Code::BadData,
                "the data restored on this host differs from the data restored on the other hosts",
            )
            .remedy(advise_about(self.context, &remedy, Some(&planned.point.place))));
        }
        let fence = self.fence_id(epoch);
        empty_start::write_marker(
            &Fence::locate(&RealDisk, &self.local.paths, &fence)?.staged_data_dir(),
        )?;
        Ok(format!("restored revision {} into a staging directory", restored.revision))
    }
}

fn require_plan(contents: &LedgerContents, epoch: Epoch) -> Result<&PlanRecord, Failure> {
    contents.plan(epoch).ok_or_else(|| {
        invalid_object(&format!("recovery attempt {}", epoch.0), "no recovery plan is recorded")
    })
}

fn is_transient(failure: &Failure) -> bool {
    !matches!(failure.code, Code::BadData | Code::NotFound)
}

pub(super) fn read_mark(data: &Path) -> Option<RestoreMark> {
    let text = std::fs::read_to_string(data.join(MARKER_FILE)).ok()?;
    u64::from_str_radix(text.trim(), 16).ok().map(RestoreMark)
}
