//! The part of [feasible to the end](super::feasible) that concerns etcd's version: no plan relies on an etcd that
//! is too old for the data which it would get.

use super::super::{Draft, Kind, Objection, Planner, Reason, Source, Step, Stop};
use crate::engine::backup::Backup;
use crate::engine::survey::{Survey, SurveyedHost};
use crate::member::StateAfterUndo;
use crate::plan::members::is_quorum;
use rekindle_etcd::{Boots, Line, Version};
use rekindle_ops::runtime::error::Failure;
use rekindle_os::advice;

pub(super) fn check(planner: Planner<'_>, draft: &Draft) -> Result<(), Stop> {
    let survey = planner.survey;
    let accepts = |at: &usize| accepts_own_data(&survey.hosts[*at]);
    match &draft.kind {
        Kind::Restore(Source::Backup(backup)) => {
            let Some(why) = planner.newer_backup(backup, Boots::No) else { return Ok(()) };
            let failure = Failure::refused(format!("etcd cannot start with this backup\n{why}"));
            let remedy = "choose one:\n  - Install the backup's etcd version on all hosts\n  \
                - Restore a backup that was taken with the installed version";
            Err(Objection::new(Reason::BackupTooNew, failure.remedy(remedy)).into())
        }
        // Before 3.6, etcd starts on a restore of newer data.
        Kind::Restore(Source::Host(at))
            if survey.hosts[*at]
                .installed
                .as_ref()
                .is_some_and(|it| it.line() >= Some(Line::V3_6)) =>
        {
            accepts(at)
        }
        // The other members start if they are a quorum.
        Kind::Start => {
            let started = draft.released(StateAfterUndo::Started);
            let able = started.iter().filter(|at| accepts(at).is_ok()).count();
            let voters =
                started.iter().filter_map(|at| Some(survey.hosts[*at].facts()?.voters.len()));
            if is_quorum(able, voters.min().unwrap_or_default()) {
                return Ok(());
            }
            started.iter().try_for_each(accepts)
        }
        _ => draft.steps.iter().try_for_each(|step| match step {
            Step::Start(at) if !survey.hosts[*at].is_activated => accepts(at),
            Step::Replace(at) => can_join(survey, &survey.hosts[*at]),
            Step::AddLearner | Step::Join { has_data: false, .. } => {
                can_join(survey, &survey.hosts[0])
            }
            _ => Ok(()),
        }),
    }
}

/// A cluster has the version of its oldest member, and no older one can join.
fn can_join(survey: &Survey, host: &SurveyedHost) -> Result<(), Stop> {
    let cluster = &survey.cluster;
    // A member that is down may be older. etcd decides that case itself, unless it starts with a WAL.
    let is_known = host.fixed_settings.is_some()
        || cluster.voters().all(|it| it.is_serving() || host.has(&it.identity));
    let oldest = cluster.oldest_version.as_deref().filter(|_| is_known).and_then(Version::parse);
    let Some((installed, line)) = host.installed.as_ref().zip(oldest.map(Version::line)) else {
        return Ok(());
    };
    if installed.line().is_none_or(|own| own >= line) {
        return Ok(());
    }
    let failure = Failure::refused(format!(
        "etcd cannot join the cluster: the other members have etcd {line}, but the host of {} has etcd {}",
        host.name, installed.version
    ))
    .remedy(advice!(format!("install etcd {line} on that host"), advice::run_again()));
    Err(Objection::new(Reason::ClusterTooNew, failure).into())
}

fn accepts_own_data(host: &SurveyedHost) -> Result<(), Stop> {
    let Some(installed) = &host.installed else { return Ok(()) };
    let Some(line) = &installed.newer_data else { return Ok(()) };
    let failure = Failure::refused(format!(
        "the installed etcd is too old: the data of {} is from etcd {line}, but its host has etcd {}",
        host.name, installed.version
    ))
    .remedy(advice!(format!("install etcd {line} on that host again"), advice::run_again()));
    Err(Objection::new(Reason::DataTooNew, failure).into())
}

impl Planner<'_> {
    /// A sentence if the etcd of a host treats the backup as `boots` says.
    pub(in super::super) fn newer_backup(&self, backup: &Backup, boots: Boots) -> Option<String> {
        let writer = backup.marks.written_by()?;
        self.survey.hosts.iter().find_map(|host| {
            let (name, installed) = (&host.name, host.installed.as_ref()?);
            (backup.marks.boots_on(installed.line()?) == boots).then(|| {
                let own = &installed.version;
                format!("the backup is from etcd {writer}, but the host of {name} has etcd {own}")
            })
        })
    }
}
