//! Executes the plan of a rebuild, or of a host's replacement. Each host records how far it has come, so nothing is rolled back.

use super::Permit;
use crate::engine::plan::ApiServers;
use crate::engine::rebuild::{Observed, Plan, Step, observe};
use crate::engine::world::{HostChange, OnInterrupt, World, all_or_first_failure, for_each};
use crate::engine::{self, RealWorld, RecoveryReport};
use crate::etcd_calls::ClusterView;
use crate::member::HostStep;
use crate::member::rebuild::{AgentStart, AgentState, Files, Progress, Request, Stage};
use rekindle_archive::{Identity, Recipient, RekeyRequest};
use rekindle_ops::access::archive::open_archive;
use rekindle_ops::access::key_files::unlock;
use rekindle_ops::runtime::context::Context;
use rekindle_ops::runtime::error::Failure;
use rekindle_os::advice;
use serde::de::DeserializeOwned;
use std::time::Duration;

/// One run of a rebuild, on the coordinating host.
struct Rebuild<'a> {
    world: &'a RealWorld,
    ui: &'a Context,
    plan: &'a Plan<'a>,
    /// The ID of the rebuilt cluster.
    cluster: Option<u64>,
    observed: Observed,
}

pub(in crate::engine) fn rebuild(
    world: &RealWorld,
    ui: &Context,
    plan: &Plan<'_>,
) -> Result<Observed, Failure> {
    world.on_interrupt(OnInterrupt::Stop);
    let began = world.elapsed();
    let mut run = Rebuild { world, ui, plan, cluster: None, observed: Observed::default() };
    let done = plan.steps.iter().zip(1..).try_for_each(|(step, number): (_, u32)| {
        ui.info(format!("step {number} of {}: {}", plan.steps.len(), plan.describe(*step)));
        run.step(*step)
    });
    done.and_then(|()| run.accept()).map_err(|failure| {
        let first = failure.remedy.clone().map(|remedy| advice!(remedy, ". Then "));
        let (operation, command) = plan.names();
        let remedy = advice!(
            first.unwrap_or_default(),
            format!(
                "run the same `rekindle {command}` command again. It continues the {operation}"
            )
        );
        failure.remedy(remedy).with_progress(&format!("the {operation} has not finished"))
    })?;
    Ok(Observed { took: world.elapsed().saturating_sub(began), ..run.observed })
}

impl Rebuild<'_> {
    fn step(&mut self, step: Step) -> Result<(), Failure> {
        let plan = self.plan;
        let hosts = &plan.survey.hosts;
        match step {
            Step::InstallFiles => {
                let key = Identity::generate();
                let requests: Result<Vec<_>, _> =
                    (0..hosts.len()).map(|at| plan.installation(at, &key)).collect();
                let requests = requests?;
                self.advance(Stage::Installed, |at| {
                    (!hosts[at].has_reached(Stage::Installed))
                        .then(|| Request::Install(requests[at].clone().into()))
                })
            }
            Step::Restore => self.restore(),
            Step::ReplaceMember => self.replace_member(),
            Step::RegisterNodes => {
                self.advance(Stage::Registered, |at| plan.adoption(at).map(Request::AdoptNode))
            }
            Step::RetireNodes => self.advance(Stage::Retired, |at| {
                plan.retirement().filter(|_| at == 0).map(Request::Retire)
            }),
            Step::StartControllers => {
                self.advance(Stage::Running, |_| Some(Request::StartControllers))
            }
            Step::ResumeBackups => self.resume_backups(),
        }
    }

    /// Sends each host its request, if it has one, and returns the replies.
    fn ask<T: DeserializeOwned + Send>(
        &self,
        request: impl Fn(usize) -> Option<Request>,
    ) -> Result<Vec<T>, Failure> {
        self.world.pause(Duration::ZERO)?;
        let hosts = self.plan.survey.hosts.iter().enumerate();
        let requests: Vec<_> =
            hosts.filter_map(|(at, new)| Some((&new.host, request(at)?))).collect();
        let replies = for_each(self.world, &requests, |(host, request)| {
            self.world.change_new_host(&Permit(()), host, request)
        });
        all_or_first_failure(self.ui, replies)
    }

    /// Sends the requests that lead to `stage`.
    fn advance(
        &mut self,
        stage: Stage,
        request: impl Fn(usize) -> Option<Request>,
    ) -> Result<(), Failure> {
        for mut progress in self.ask::<Progress>(request)? {
            self.observed.recipients.extend(progress.recipient);
            let rejected = progress.postponed.remove(&stage);
            self.observed.rejections.extend(rejected.unwrap_or_default());
        }
        Ok(())
    }

    fn restore(&mut self) -> Result<(), Failure> {
        let goal = self.plan.recovery();
        let report = engine::run(&RealWorld::of_new_hosts(self.ui, &goal)?, self.ui, goal)?;
        let planned = report.outcome.as_ref().zip(report.plan.as_ref());
        self.cluster = planned.and_then(|(outcome, plan)| outcome.cluster(plan));
        self.accept_members(report)
    }

    /// Records that the members need no second restore or replacement. The later steps need the API servers.
    fn accept_members(&mut self, report: RecoveryReport) -> Result<(), Failure> {
        self.advance(Stage::Restored, |_| Some(Request::Reach(Stage::Restored)))?;
        let servers = report.outcome.as_ref().and_then(|outcome| outcome.api_servers.as_ref());
        let details = servers.map(ApiServers::text).unwrap_or_default();
        report.status().map_err(|failure| failure.append(details.trim_end()))?;
        self.observed.etcd = report.outcome;
        Ok(())
    }

    fn replace_member(&mut self) -> Result<(), Failure> {
        let plan = self.plan;
        // The confirmation may have come late.
        let cluster = observe(self.world)?;
        plan.lost().map(|lost| lost.ensure_is_silent(&cluster)).transpose()?;
        self.cluster = cluster.id;
        let report = RealWorld::recover(self.ui, plan.recovery())?;
        // An earlier run may have ended between the promotion and the start of the API server.
        for new in plan.survey.hosts.iter().filter(|new| plan.survey.old_host(new).is_static_pod())
        {
            let finish = HostStep::Finish { id: plan.choices.id.clone() };
            self.world.change_host(&Permit(()), &new.host, HostChange::Step(finish))?;
        }
        self.accept_members(report)
    }

    /// The cluster is available by now, so a problem here becomes part of the result.
    fn resume_backups(&mut self) -> Result<(), Failure> {
        let Plan { survey, options, choices, .. } = self.plan;
        let files: Vec<[Files; 1]> = self.ask(|at| {
            let (new, place) = (&survey.hosts[at], &choices.hosts[at]);
            let old = survey.old_host(new);
            // The operator saves the files under the Node's name.
            let host = if old.node_name() == place.name { old.name() } else { &new.facts.hostname };
            Some(Request::ReadFiles {
                host: host.to_owned(),
                paths: old.files.requested_paths().map(str::to_owned).collect(),
            })
        })?;
        self.observed
            .archive_problems
            .extend(self.write_to_archive(&files).err().map(|failure| failure.message));
        // One backup proves the way to the archive. After a replacement, it has the cluster already.
        for turn in 0..survey.hosts.len() {
            let backs_up = self.plan.lost().is_none()
                && !self
                    .observed
                    .agents
                    .iter()
                    .any(|agent| agent.is_configured && agent.problem.is_none());
            let start = AgentStart {
                archive: survey.old.location.clone(),
                backs_up,
                timeout: options.ready_timeout,
            };
            let state = self
                .ask::<AgentState>(|at| (at == turn).then(|| Request::StartAgent(start.clone())))?;
            self.observed.agents.extend(state);
        }
        Ok(())
    }

    /// Adds the agents' key, and the files of every host. Some hosts may have no agent that would save them.
    fn write_to_archive(&self, files: &[[Files; 1]]) -> Result<(), Failure> {
        let Plan { survey, options, .. } = self.plan;
        let archive = unlock(
            self.ui,
            open_archive(self.ui, &survey.old.location, &options.store)?,
            &options.keys,
        )?;
        let keys = self.observed.recipients.iter().filter_map(|key| key.parse::<Recipient>().ok());
        let add: Vec<_> = keys.filter(|key| !archive.recipients().contains(key)).collect();
        if !add.is_empty() {
            archive.rekey(
                &archive.plan_rekey(&RekeyRequest { add, ..RekeyRequest::default() })?,
                self.world.now(),
            )?;
        }
        for [Files(files)] in files {
            archive.add_host_files(files, self.world.now())?;
        }
        Ok(())
    }

    /// Checks the controllers, and reads from the archive whether it has the new cluster.
    fn accept(&mut self) -> Result<(), Failure> {
        let plan = self.plan;
        self.observed.nodes = self.ask(|at| plan.api(at).map(Request::CheckNode))?;
        let cluster = ClusterView {
            id: self.cluster,
            is_restored: plan.lost().is_none(),
            ..ClusterView::default()
        };
        let archives = self.world.read_archives(&cluster, &[], Some(&plan.survey.old.backup));
        self.observed.archived_revision =
            archives.iter().flatten().filter_map(|it| Some(it.newest?.0)).max();
        if plan.is_complete(&self.observed) {
            self.advance(Stage::Finished, |_| Some(Request::Reach(Stage::Finished)))?;
        }
        Ok(())
    }
}
