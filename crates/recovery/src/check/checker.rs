//! Runs one health check: asks the members, and compares the cluster with its archives if that is due.

use super::CheckOptions;
use super::last_comparison::{Compared, LastComparison, Occasion, Subject};
use crate::assessment::{self, ArchiveReader, Depth};
use crate::health::{
    Finding, FindingKind, Health, HealthHistory, Membership, ObservedCluster, Rollback, Severity,
    Verdict, defer_to, evaluate, observe_with,
};
use crate::remedy::{Action, Host};
use jiff::{SignedDuration, Timestamp};
use rekindle_archive::HistoryEvent;
use rekindle_client::Client;
use rekindle_ops::access::cluster::connect;
use rekindle_ops::access::discovery;
use rekindle_ops::runtime::calls::CallRunner;
use rekindle_ops::runtime::context::Context;
use rekindle_ops::runtime::error::Failure;
use rekindle_ops::runtime::options::ReadKeyOptions;
use rekindle_protocol::assessment::{Answer, Assessment, Outcome, Question};
use std::path::Path;

/// The time for which a comparison of histories holds, if nothing happens to the cluster.
const COMPARISON_LIFETIME: SignedDuration = SignedDuration::from_hours(2);

/// Checks one cluster, once or repeatedly.
pub(super) struct Checker<'a> {
    pub context: &'a Context,
    pub options: &'a CheckOptions,
    pub calls: CallRunner,
    pub client: Client,
    /// The results of earlier checks, if they are kept.
    pub history: Option<HealthHistory>,
    pub last: LastComparison,
}

/// The result of one check, before its remedies are completed.
pub(super) struct Checked {
    pub observed: ObservedCluster,
    pub health: Health,
    pub assessment: Assessment,
    pub is_comparison_due: bool,
}

impl<'a> Checker<'a> {
    pub(super) fn new(context: &'a Context, options: &'a CheckOptions) -> Result<Self, Failure> {
        let (calls, client) = (context.calls()?, connect(context, &options.connect)?.client);
        Ok(Self { context, options, calls, client, history: None, last: LastComparison::default() })
    }

    /// `extra` finds a further problem of the observed cluster.
    pub(super) fn run(
        &mut self,
        extra: impl FnOnce(&ObservedCluster) -> Result<Option<Finding>, Failure>,
    ) -> Result<Checked, Failure> {
        let options = self.options;
        if let Some(history) = &mut self.history
            && history.membership != Membership::default()
            && history.membership.remembered_list(&self.client).is_none()
        {
            history.forget_revision();
        }
        let (observed, mut health) = self.ask_members()?;
        let history = self.history.as_mut().filter(|_| !observed.is_split());
        let rollback = history.and_then(|history| history.record_revision(&observed));
        let is_suspect = observed.is_split() || rollback.is_some();
        let subject = Subject::of(&observed, is_suspect, options.agent_epoch.clone());
        let occasion = Occasion { subject, now: observed.at, lifetime: self.lifetime() };
        let is_comparison_due = self.last.is_due(&occasion);
        // The agent compares in a process of its own, so that a slow storage delays no repair.
        let compares = is_comparison_due && (options.agent_epoch.is_none() || options.compare_only);
        if compares {
            self.last.record(&occasion, self.compare(observed.clone())?);
        }
        let compared = self.last.result(&occasion);
        if let Some(history) = &mut self.history {
            match rollback {
                Some(rollback) if compared.explains(rollback) => history.forget_revision(),
                Some(it) => {
                    health.findings.insert(0, rollback_finding(it, options.state.as_deref()));
                }
                // The member list of a cluster that has replaced the real one is not remembered.
                None if observed.is_split() => {}
                None => observed.remember(&self.client, &mut history.membership),
            }
        }
        add_findings(&compared, &mut health);
        health.findings.splice(..0, extra(&observed)?);
        if let Some(history) = &mut self.history {
            history.record(&observed, &mut health, options.thresholds());
        }
        // With a history, a member counts as failed only after enough checks, and for a while afterwards.
        let is_confirmed =
            |it: &&Finding| it.member.is_none() || health.verdict != Verdict::Healthy;
        let confirmed = health.findings.iter().filter(is_confirmed);
        let mut assessment = assessment::assess(&observed, compared.answers, confirmed);
        if health.verdict != Verdict::Healthy && assessment.verdict() == Outcome::Passed {
            assessment.add(Question::Members, Answer::failed(super::RECOVERING));
        }
        health.verdict = health.verdict.max(match assessment.verdict() {
            Outcome::Failed => Verdict::Degraded,
            Outcome::Unknown => Verdict::Unknown,
            Outcome::Passed | Outcome::NotApplicable => Verdict::Healthy,
        });
        Ok(Checked {
            observed,
            health,
            assessment,
            is_comparison_due: is_comparison_due && !compares,
        })
    }

    /// An answer about the lag of an archive holds only for the permitted lag.
    fn lifetime(&self) -> SignedDuration {
        let has_archives = self.context.cluster().is_some_and(|it| !it.archives.is_empty());
        let config =
            self.context.config().filter(|_| has_archives && self.options.agent_epoch.is_none());
        let max_lag = config.and_then(|(config, _)| config.alarms.behind.0.try_into().ok());
        max_lag.unwrap_or(COMPARISON_LIFETIME).min(COMPARISON_LIFETIME)
    }

    fn ask_members(&self) -> Result<(ObservedCluster, Health), Failure> {
        let Self { context, options, calls, client, .. } = self;
        let remembered = self.history.as_ref().map(|history| history.membership.clone());
        let members = remembered.unwrap_or_else(|| discovery::cached_members(context));
        let observation = observe_with(client, &members, options.timeout, options.scan_policy());
        let mut observed = calls.wait(async { Ok::<_, Failure>(observation.await) })?;
        observed.add_local_quota(context, &options.connect);
        let mut health = evaluate(&observed);
        if health.verdict != Verdict::Healthy {
            let local = assessment::related_member(context, &options.connect, &observed).1;
            let probes = assessment::check_peer_ports(client, local.as_ref(), &observed);
            if let Some(finding) = calls.wait(async { Ok::<_, Failure>(probes.await) })? {
                defer_to(&mut health.findings, &finding.kind);
                health.findings.insert(0, finding);
            }
        }
        Ok((observed, health))
    }

    fn compare(&self, mut observed: ObservedCluster) -> Result<Compared, Failure> {
        let Self { context, options, calls, client, .. } = self;
        let (etcd, local) = assessment::related_member(context, &options.connect, &observed);
        let lost = etcd.and_then(|etcd| assessment::check_persistence(&etcd, &observed));
        let (mut findings, local) = (Vec::from_iter(lost), local.as_ref());
        let depth = if options.agent_epoch.is_some() { Depth::Histories } else { Depth::Backups };
        let keys = ReadKeyOptions::default();
        let reader = ArchiveReader::new(context, depth, &keys, local, &observed, options.timeout);
        let found =
            assessment::compare(&reader, calls, Some(client), local, &mut observed, &mut findings)?;
        // An archive that does not answer is unknown. One that is gone is a finding.
        let is_gone = found.answers.readable.outcome == Outcome::Failed;
        let is_of_backups = |kind: &FindingKind| {
            matches!(kind, FindingKind::Stale | FindingKind::NoBackup | FindingKind::BackupLost)
                || is_gone && *kind == FindingKind::ArchiveAway
        };
        findings.retain(|Finding { kind, severity, .. }| {
            let is_asked = matches!(depth, Depth::Backups) && is_of_backups(kind);
            *severity == Severity::Urgent && (is_asked || kind.is_contradiction())
        });
        findings.sort_by_key(|finding| (is_of_backups(&finding.kind), finding.kind.clone()));
        // Each archive reports the same loss.
        findings.dedup_by(|one, other| one.kind == other.kind && one.kind.is_contradiction());
        let markers = |event| found.histories.markers.iter().filter(move |it| it.event == event);
        let kept = markers(HistoryEvent::Start).rfind(|it| Some(it.cluster.0) == observed.cluster);
        Ok(Compared {
            findings: findings.into_iter().map(|finding| (finding.kind, finding.what)).collect(),
            kept_at: kept.and_then(|marker| Timestamp::from_millisecond(marker.time.0).ok()),
            rolled_back: markers(HistoryEvent::Rollback).map(|marker| marker.cluster.0).collect(),
            answers: found.answers,
        })
    }
}

/// Adds the findings of a comparison. A contradiction takes the place of the findings that report the
/// same with less evidence.
fn add_findings(compared: &Compared, health: &mut Health) {
    for (kind, what) in compared.findings.iter().rev() {
        let steps = remedy![Action::Doctor, " on this host, which prints the steps"];
        if !kind.is_contradiction() {
            let at = health.findings.partition_point(|other| other.severity == Severity::Urgent);
            health.findings.insert(at, Finding::new(kind.clone(), what, remedy!["run ", steps]));
            continue;
        }
        let is_replaced = |other: &FindingKind| {
            other == kind || (*kind == FindingKind::Split && *other == FindingKind::WentBack)
        };
        health.findings.retain(|finding| !is_replaced(&finding.kind));
        defer_to(&mut health.findings, kind);
        let remedy = remedy!["do not restart or replace a member yet. Run ", steps];
        health.findings.insert(0, Finding::new(kind.clone(), what, remedy));
    }
}

fn rollback_finding(Rollback { from, to, .. }: Rollback, state: Option<&Path>) -> Finding {
    let kind = FindingKind::WentBack;
    let message = format!(
        "the cluster's revision went backwards from {from} to {to}: etcd was started on an empty \
         or outdated data directory"
    );
    match state.and_then(|path| std::path::absolute(path).ok()) {
        Some(path) => {
            let remedy = remedy![
                "run ",
                Action::Doctor.on(Host::Each),
                " on each member's host, and restore the lost data. If it was discarded on \
                 purpose, run ",
                Action::RemoveFile,
                " on this host"
            ];
            Finding::new(kind, message, remedy).about(&path.to_string_lossy())
        }
        None => {
            let remedy = remedy![
                "run ",
                Action::Doctor.on(Host::Each),
                " on each member's host, and restore the lost data"
            ];
            Finding::new(kind, message, remedy)
        }
    }
}
