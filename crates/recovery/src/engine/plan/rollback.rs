//! Drafts the return to the state before a recovery.

use super::{Draft, Expected, Kind, Objection, Planner, Reason, Step, Stop};
use crate::engine::survey::{Survey, SurveyedHost};
use crate::etcd_calls::MemberView;
use crate::member::StateAfterUndo;
use crate::plan::members::is_quorum;
use crate::plan::recover::Voter;
use rekindle_ops::runtime::error::{Failure, FailureKind};
use rekindle_os::advice;
use rekindle_os::advice::Advice;
use rekindle_os::text::escape_controls;
use rekindle_protocol::exit::Code;
use std::cmp::Reverse;
use std::collections::BTreeMap;

impl Planner<'_> {
    /// Stops the restored cluster, including the members that joined it later, and moves the old data back.
    pub(super) fn rollback(&self) -> Result<Draft, Stop> {
        let Self { survey, goal } = *self;
        if survey.reports().all(|report| report.was_running.is_none() && !report.is_prepared)
            && survey.later_recovery.is_none()
        {
            if let Some(named) = survey.unreached(goal).iter().find(|host| host.member.is_none()) {
                return Err(Objection::passed_on(named.failure.clone()).into());
            }
            let message = format!("recovery {} was not found on these hosts", goal.id);
            let remedy = "check the ID. It is in the output of the recovery, and in the names of the \
                          old data directories (*.fenced-ID)";
            return Err(Objection::new(
                Reason::RecoveryNotFound,
                Failure::new(Code::NotFound, message).remedy(remedy),
            )
            .into());
        }
        let voters = survey.restored_voters();
        let is_member =
            |host: &SurveyedHost| voters.iter().any(|it| it.has_any_url(&host.peer_urls));
        let returns = |host: &SurveyedHost| host.was_running.is_some() && !host.lacks_old_data();
        // In this order, no old cluster gets a quorum while the restored one has one: the members of the
        // restored cluster first, and among them those whose old cluster is the largest.
        let mut groups = BTreeMap::<_, Vec<_>>::new();
        for (at, host) in survey.hosts.iter().enumerate() {
            if self.stays_stopped(host) {
                groups.entry(None).or_default().push((at, StateAfterUndo::Stopped));
            } else if returns(host) {
                // An emptied member may have founded a cluster of its own, which must end first.
                let is_alone = host.restored.as_ref().is_some_and(|data| data.voters.len() == 1);
                let order = (
                    !(is_alone && host.is_running),
                    !is_member(host),
                    Reverse(host.data.as_ref().map_or(usize::MAX, |it| it.members.len())),
                );
                groups.entry(Some(order)).or_default().push((at, self.state_after_undo(host)));
            } else if host.is_prepared {
                groups.entry(None).or_default().push((at, StateAfterUndo::AsBefore));
            }
        }
        let mut steps: Vec<_> = groups.into_values().map(Step::Release).collect();
        let has_clients_ahead = self.has_served();
        let is_kubernetes =
            |host: &SurveyedHost| host.restarts_control_plane || host.has_restored_kubernetes;
        if has_clients_ahead
            && survey.hosts.iter().any(|host| host.is_activated && is_kubernetes(host))
        {
            steps.push(Step::RestartKubelets(survey.select(|_| true)));
        }
        Ok(Draft::new(
            Kind::Rollback,
            steps,
            Expected { has_clients_ahead, ..self.expect_previous() },
        ))
    }

    /// Whether clients may have seen the restored data. They then wait for changes after its
    /// revision, which the old data has not reached. The old data is never edited, so they must restart.
    fn has_served(&self) -> bool {
        let is_serving = self.survey.cluster.is_serving;
        let mut activated = self.survey.reports().filter(|host| host.is_activated);
        activated.any(|host| is_serving || host.restored.as_ref().is_none_or(|it| it.has_served))
    }

    /// The advice that returns to the newest old data with a revision bump, which a rollback cannot apply.
    pub(super) fn restore_old_data(&self) -> Option<Advice> {
        let Self { survey, goal } = *self;
        let kept = survey
            .select(|host| host.is_activated && host.fault.is_none() && !host.lacks_old_data());
        let host = &survey.hosts[*survey.histories(kept).first()?.first()?];
        let command = goal.same_hosts().location(host.set_aside.display());
        let command = command.arg("--allow-healthy-cluster");
        Some(advice!(
            format!(
                "restore the old data as a new cluster. On the host of {}, run ",
                escape_controls(&host.name)
            ),
            host.host.locate(command.purpose("recover the cluster from its old data"))
        ))
    }

    /// The lines of a rollback's plan about the clients that must restart.
    pub(super) fn clients_text(&self, draft: &Draft) -> String {
        let step = draft.steps.iter().find(|step| matches!(step, Step::RestartKubelets(_)));
        let text = step.map(|step| {
            format!(
                "  the rollback lowers the revision, so Kubernetes clients will miss changes \
                 until they restart\n  Rekindle will {}\n  afterwards, you must restart \
                 the other kubelets, kube-proxy, controllers and other watchers\n",
                self.describe(step)
            )
        });
        let others = draft.expected.has_clients_ahead.then(|| {
            "  the rollback lowers the revision, so you must restart the clients that watch keys\n".to_owned()
        });
        text.or(others).unwrap_or_default()
    }

    /// Moves the old data back on every host. No restored data is in place, so nothing can be lost.
    pub(super) fn abandon(&self) -> Draft {
        let hosts = self.survey.hosts.iter().map(|host| self.state_after_undo(host)).enumerate();
        Draft::new(Kind::Rollback, vec![Step::Release(hosts.collect())], self.expect_previous())
    }

    /// A member stays stopped if it would be a second cluster, or if a later recovery has left it out.
    pub(super) fn state_after_undo(&self, host: &SurveyedHost) -> StateAfterUndo {
        let survey = self.survey;
        let has_rival = match survey.given_up_quorum() {
            Some(given_up) if host.has_replaced(given_up) => false,
            Some(given_up) if host.evidence().is_some_and(|own| own.cluster == given_up) => {
                let returns =
                    |it: &SurveyedHost| it.has_replaced(given_up) && it.was_running == Some(true);
                survey.is_activated() && survey.hosts.iter().any(returns)
            }
            _ => host.is_alone() && self.has_rival(host),
        };
        if survey.later_recovery.is_some() || has_rival {
            StateAfterUndo::Stopped
        } else {
            StateAfterUndo::AsBefore
        }
    }

    /// Whether another cluster will be available after the rollback: that of another recovery, one that
    /// lists the host's member, or a single member with a higher revision.
    fn has_rival(&self, host: &SurveyedHost) -> bool {
        let Survey { hosts, cluster, .. } = self.survey;
        let will_run = |it: &&SurveyedHost| {
            it.was_running.unwrap_or(it.is_running)
                && it.name != host.name
                && it.fault_kind() != Some(FailureKind::NotFound)
        };
        let others = hosts.iter().filter(will_run);
        let is_up = |member: &&Voter| {
            let serves = cluster.member_at(&member.peer_urls).is_some_and(MemberView::is_serving);
            !host.has(member)
                && ((serves && !host.is_activated) || others.clone().any(|it| it.has(member)))
        };
        let listed = cluster.voters().map(|member| member.identity.clone()).collect();
        let lists = others.clone().flat_map(|it| &it.data).map(|data| data.members.clone());
        let rank = |it: &SurveyedHost| (it.evidence().map(|own| own.revision), it.name.clone());
        let is_other_serving = cluster.id != self.survey.restored_cluster()
            && cluster.is_restored
            && cluster.healthy().any(|member| !host.has(&member.identity));
        is_other_serving
            || lists
                .chain((!host.is_activated).then_some(listed))
                .filter(|list| list.iter().any(|it| host.has(it)))
                .any(|list| is_quorum(list.iter().filter(is_up).count(), list.len()))
            || others
                .clone()
                .any(|it| it.was_running.is_some() && it.is_alone() && rank(it) > rank(host))
    }

    fn expect_previous(&self) -> Expected {
        let survey = self.survey;
        let serving = survey.select(|host| {
            host.was_serving
                && host.fault.is_none()
                && !self.stays_stopped(host)
                && self.state_after_undo(host) == StateAfterUndo::AsBefore
        });
        let was_serving = self.goal.was_serving || survey.reports().any(|host| host.was_serving);
        Expected {
            gone: survey.restored_cluster(),
            revision: i64::from(was_serving && survey.later_recovery.is_none()),
            serving,
            ..Expected::default()
        }
    }

    /// Whether the host has no old data to return to, but a member of the restored cluster, or a cluster of
    /// its own beside the one that returns.
    pub(super) fn stays_stopped(&self, host: &SurveyedHost) -> bool {
        let cluster = self.survey.restored_cluster();
        let is_listed =
            || self.survey.restored_voters().iter().any(|it| it.has_any_url(&host.peer_urls));
        let is_member = cluster.is_some()
            && host.evidence().map_or_else(is_listed, |own| {
                Some(own.cluster) == cluster || (host.is_alone() && is_listed())
            });
        let is_stray = || host.is_running && host.is_founded_alone && self.has_rival(host);
        host.lacks_old_data()
            || (host.was_running.is_none() && host.fenced_by.is_none() && (is_member || is_stray()))
    }
}
