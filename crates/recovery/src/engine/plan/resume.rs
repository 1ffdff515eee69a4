//! Drafts the rest of a restore whose data is in place on some host.
//!
//! All hosts have restored the data before any moves it into place, so the source is not needed again.
//! Until then, a resumed recovery is planned like a new one.

use super::{Draft, Expected, Kind, Planner, Step, Stop};
use crate::engine::survey::SurveyedHost;
use crate::member::StateAfterUndo;
use crate::member::data_dir::DataDirState;
use crate::plan::recover::Voter;

impl Planner<'_> {
    pub(super) fn resume(&self) -> Result<Draft, Stop> {
        let Self { survey, goal } = *self;
        let voters = survey.restored_voters();
        // A member may have been removed since, and its host is then left alone.
        let is_member = |host: &SurveyedHost| {
            voters.is_empty() || voters.iter().any(|it| it.has_any_url(&host.peer_urls))
        };
        let activated = survey.select(|host| is_member(host) && self.has_restored_data(host));
        let mut steps =
            vec![Step::Activate(activated.clone()), Step::StartClients(activated.clone())];
        // Any other fence is lifted, so that the member can be replaced.
        let held = survey
            .select(|host| host.is_held() && !(is_member(host) && self.has_restored_data(host)));
        if !held.is_empty() {
            steps.push(Step::Release(
                held.into_iter().map(|at| (at, StateAfterUndo::Stopped)).collect(),
            ));
        }
        let is_gone = |voter: &&Voter| goal.is_excluded(voter);
        steps.extend(survey.absent(&voters).into_iter().filter(is_gone).cloned().map(Step::Remove));
        let serving = survey.select(is_member);
        let is_lost = |at: &&usize| !activated.contains(at) && !self.serves_restored(**at);
        steps.extend(serving.iter().filter(is_lost).copied().map(Step::Replace));
        let expected = Expected {
            cluster: survey.restored_cluster(),
            serving,
            revision: 1,
            ..Expected::default()
        };
        Ok(Draft::new(Kind::Resume, steps, expected))
    }

    /// Whether the host has this recovery's data, in place or next to its fence.
    pub(super) fn has_restored_data(&self, host: &SurveyedHost) -> bool {
        if !host.is_activated {
            return host.restored_from.is_some();
        }
        // Both are unknown if this run has put the data in place.
        let is_member = host.contents.is_none_or(|it| matches!(it, DataDirState::Member(_)));
        is_member
            && host.restored_cluster.is_none_or(|own| Some(own) == self.survey.restored_cluster())
    }

    /// Whether the host's member has joined the restored cluster later, and serves.
    pub(super) fn serves_restored(&self, at: usize) -> bool {
        let survey = self.survey;
        survey.cluster.id == survey.restored_cluster()
            && survey.member_of(at).is_some_and(crate::etcd_calls::MemberView::is_available)
    }
}
