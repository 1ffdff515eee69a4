//! Chooses the history that continues.
//!
//! A history that no recovery has given up ranks first, and then the longer one. It continues if no other
//! copy has writes of its own, or if an accident explains those writes. Otherwise the user chooses.

use super::{Objection, Planner, Reason, Stop};
use crate::engine::backup::Backup;
use crate::engine::goal::{FROM_KEPT, Statement};
use crate::engine::survey::{Answer, CopyId, Question, SurveyedHost};
use crate::plan::members::is_quorum;
use crate::plan::recover::{Continuation, HostFacts, MemberData, continuation};
use crate::remedy::Action;
use rekindle_archive::points::{ClusterEvidence, succession};
use rekindle_archive::position::Relation;
use rekindle_etcd::restore::DEFAULT_BUMP;
use rekindle_ops::runtime::error::Failure;
use rekindle_os::advice;
use rekindle_os::advice::Advice;
use rekindle_protocol::suggestion::Suggestion;
use std::cmp::Reverse;

const ACCIDENT: &str = "etcd was started with an empty or old data directory";

/// The intact members that have one history.
#[derive(Clone, Debug)]
pub(super) struct Side {
    pub hosts: Vec<usize>,
    pub continuation: Continuation,
    /// The host whose data stands for the side.
    pub at: usize,
    data: MemberData,
    /// The highest revision with which the side may continue.
    revision: i64,
    is_given_up: bool,
}

impl Side {
    pub(super) fn can_start(&self) -> bool {
        !matches!(self.continuation, Continuation::Restore(_))
    }
}

impl Planner<'_> {
    /// The side that continues. `None` means the backup, if there is one.
    pub(super) fn choose_history(&self, backup: Option<&Backup>) -> Result<Option<Side>, Stop> {
        let sides = self.ranked_sides(backup)?;
        let Some(best) = sides.first() else { return Ok(None) };
        let is_backup_given_up = backup.is_some_and(|it| self.is_backup_given_up(it, &sides));
        let longer = backup.filter(|backup| backup.revision > best.revision);
        let is_backup_first = match (is_backup_given_up, best.is_given_up) {
            (false, true) => backup.is_some(),
            (true, false) => false,
            _ => longer.is_some(),
        };
        let mut choices = Vec::new();
        for side in &sides {
            let may_go = match backup.filter(|_| is_backup_first) {
                Some(backup) => self.yields_to_backup(side, backup)?,
                None => side.at != best.at && self.yields_to_side(side, best, backup)?,
            };
            choices.extend((!may_go).then_some(side));
        }
        let has_backup = is_backup_first || longer.is_some();
        if choices.len() + usize::from(has_backup) == 1 {
            // An entry creates at most one revision. Only applying the WAL shows which copy is newer.
            let in_wal = best.revision.saturating_add_unsigned(best.data.unapplied_entries);
            if is_backup_first && !best.can_start() && longer.is_some_and(|it| it.revision < in_wal)
            {
                return Err(self.wal_may_be_newer(best.at).into());
            }
            return Ok(choices.pop().cloned());
        }
        // People tend to run the first command.
        let archived = backup.and_then(|backup| backup.cluster);
        choices.sort_by_key(|side| {
            (side.is_given_up, self.is_founded_alone(side), Some(side.data.cluster) != archived)
        });
        let mut copies: Vec<_> = choices.iter().map(|side| CopyId::Member(side.at)).collect();
        if has_backup {
            copies.insert(if is_backup_first { 0 } else { copies.len() }, CopyId::Backup);
        }
        let given_up = choices.iter().find(|side| side.is_given_up).map(|side| side.data.cluster);
        let given_up = given_up.or(archived.filter(|_| is_backup_given_up && has_backup));
        let (reason, cause) = given_up.map_or((Reason::MembersForked, ACCIDENT.to_owned()), |id| {
            (Reason::GivenUpClusterHasWrites, format!("An earlier recovery gave up cluster {id:x}"))
        });
        let failure = Failure::refused(self.conflict_text(&copies, &cause)?);
        copies
            .extend(backup.filter(|_| !has_backup && !is_backup_given_up).map(|_| CopyId::Backup));
        let remedy = copies.iter().fold(Advice::from("choose one:"), |remedy, copy| {
            let from = match copy {
                CopyId::Member(at) => &self.survey.hosts[*at].name,
                _ => self.backup_choice(),
            };
            let text = format!("\n  - To restore all members from {}, run ", self.copy_name(*copy));
            advice!(remedy, text, self.command_from(from))
        });
        let names = choices.iter().map(|side| &self.survey.hosts[side.at].name);
        Err(Objection::new(reason, failure.remedy(remedy)).naming(names).into())
    }

    /// Lets the user choose before any etcd is stopped or replaced, if the hosts can run both a cluster that
    /// a recovery has given up and its successor.
    pub(super) fn ensure_one_history(&self) -> Result<(), Stop> {
        let Self { survey, goal } = *self;
        let is_chosen = goal.chosen_source().is_some() || survey.is_backup_chosen(goal);
        if is_chosen || goal.accepts_loss() || survey.given_up_quorum().is_none() {
            return Ok(());
        }
        self.ask(Question::LiveData)?;
        self.choose_history(survey.backup()).map(drop)
    }

    /// The sides, by rank.
    fn ranked_sides(&self, backup: Option<&Backup>) -> Result<Vec<Side>, Stop> {
        let histories = self.survey.intact_histories().into_iter();
        let unranked: Vec<_> = histories.filter_map(|hosts| self.side_of(hosts)).collect();
        let current = backup.filter(|backup| !self.is_backup_given_up(backup, &unranked));
        let mut sides = unranked.clone();
        for side in &mut sides {
            let cluster = side.data.cluster;
            let is_archived = current.and_then(|it| it.cluster).is_none_or(|it| it == cluster);
            side.is_given_up = self.has_successor(&self.lineage(side), &unranked)
                || (!is_archived && self.is_true(Question::Succeeded { cluster, by: None })?);
        }
        sides.sort_by_key(|side| (side.is_given_up, Reverse(side.revision)));
        Ok(sides)
    }

    fn side_of(&self, mut hosts: Vec<usize>) -> Option<Side> {
        let all = &self.survey.hosts;
        let longest = *hosts.first()?;
        hosts.sort_unstable();
        let facts = |at: &usize| {
            Some(HostFacts { at: *at, data: all[*at].facts()?, has_moved: all[*at].has_moved })
        };
        let members: Vec<_> = hosts.iter().filter_map(facts).collect();
        let continuation = continuation(&members, all.len())?;
        let (at, revision) = match continuation {
            Continuation::Restore(at) => (at, all[at].facts()?.revision),
            _ => (longest, members.iter().map(|member| member.data.revision_max()).max()?),
        };
        Some(Side { hosts, continuation, at, data: all[at].facts()?, revision, is_given_up: false })
    }

    fn lineage(&self, side: &Side) -> ClusterEvidence {
        let hosts = side.hosts.iter().map(|at| &self.survey.hosts[*at]);
        let is_accident = side.revision <= 1 || self.is_founded_alone(side);
        ClusterEvidence { is_accident, ..SurveyedHost::lineage(side.data.cluster, hosts) }
    }

    /// Whether the hosts show that one of `sides` has taken the place of `cluster`.
    fn has_successor(&self, cluster: &ClusterEvidence, sides: &[Side]) -> bool {
        sides.iter().any(|side| succession(cluster, &self.lineage(side), &[]).is_some())
    }

    fn is_backup_given_up(&self, backup: &Backup, sides: &[Side]) -> bool {
        backup.cluster.is_some_and(|id| self.has_successor(&ClusterEvidence::of_id(id), sides))
    }

    /// Whether the side is a member that has started empty, as a cluster of its own.
    fn is_founded_alone(&self, side: &Side) -> bool {
        side.data.has_started_empty() && self.survey.hosts[side.at].is_founded_alone
    }

    /// Whether the hosts with the side's log are a quorum of its voters, and so could accept writes.
    fn is_own_quorum(&self, side: &Side) -> bool {
        let all = self.survey.hosts.iter().filter_map(SurveyedHost::facts);
        let voting = all.filter(|data| data.is_intact && side.data.voters.contains(&data.member));
        let following = voting.filter(|data| data.revision > 1 && data.fits_log_of(&side.data));
        is_quorum(following.count(), side.data.voters.len())
    }

    fn relation(&self, side: &Side, kept: CopyId) -> Result<Relation, Stop> {
        if side.revision <= 1 {
            return Ok(Relation::Behind);
        }
        Ok(self.compare(CopyId::Member(side.at), kept)?.relation)
    }

    /// Whether the backup may replace `side` although the user has not chosen that.
    fn yields_to_backup(&self, side: &Side, backup: &Backup) -> Result<bool, Stop> {
        Ok(match self.relation(side, CopyId::Backup)? {
            Relation::Same | Relation::Behind => true,
            _ if side.revision >= backup.revision => false,
            // Nothing in this command says that the source of a kept copy belongs to these members.
            _ if backup.kept.is_some() && backup.cluster != Some(side.data.cluster) => false,
            // Another cluster that shares the backup's first writes was not emptied or set back.
            // Neither was one with a bumped revision, whose shared writes no sample reaches.
            Relation::Forked { at }
                if (at > 1 || side.revision.unsigned_abs() >= DEFAULT_BUMP)
                    && backup.cluster.is_some_and(|id| id != side.data.cluster) =>
            {
                self.goal.accepts_loss() || (side.is_given_up && !self.is_own_quorum(side))
            }
            _ => true,
        })
    }

    /// Whether `kept` may replace `side` although the user has not chosen that.
    fn yields_to_side(
        &self,
        side: &Side,
        kept: &Side,
        backup: Option<&Backup>,
    ) -> Result<bool, Stop> {
        let Self { survey, goal } = *self;
        let relation = self.relation(side, CopyId::Member(kept.at))?;
        let is_same_cluster = side.data.cluster == kept.data.cluster;
        if matches!(relation, Relation::Same | Relation::Behind) {
            if side.is_given_up {
                // A quorum that runs may accept a write at any moment.
                let runs = side.hosts.iter().all(|at| survey.hosts[*at].is_running);
                return Ok(!runs
                    || goal.options.allow_healthy_cluster
                    || !self.is_own_quorum(side));
            }
            // A restore by hand may have gone back on purpose.
            return Ok(is_same_cluster || side.data.has_started_empty() || kept.can_start());
        }
        if side.revision > kept.revision {
            return Ok(false);
        }
        // Without --all-members, a start leaves the other hosts' data in place.
        let only_starts = goal.chosen_source().is_some() && !goal.all_members();
        let has_consent = goal.accepts_loss() || only_starts;
        if (has_consent && (is_same_cluster || kept.can_start()))
            || (self.is_founded_alone(side) && kept.data.voters.len() > 1)
        {
            return Ok(true);
        }
        if is_same_cluster {
            if relation == Relation::Unknown && !side.data.conflicts_with(&kept.data) {
                return Ok(true);
            }
            // Only a quorum that was emptied or set back can leave a minority's history. The data of a
            // removed member proves nothing, because it ends at its removal.
            let is_removed =
                kept.data.learners == 0 && !kept.data.voters.contains(&kept.data.member);
            let is_minority = !kept.can_start() && !self.is_own_quorum(kept);
            return Ok(is_minority && !is_removed && self.is_own_quorum(side));
        }
        if kept.can_start() {
            // A restore gives up writes on purpose, and a minority has accepted none since.
            return Ok(!kept.data.has_started_empty()
                && !survey.hosts[side.at].predecessors.contains(&kept.data.cluster)
                && (side.data.voters.len() == 1 || !self.is_own_quorum(side)));
        }
        let is_emptied = side.data.has_started_empty()
            && (relation == Relation::Forked { at: 1 }
                || (relation == Relation::Unknown && !side.is_given_up));
        let is_outdated = |backup: &Backup| {
            let is_other = backup.cluster.is_some_and(|id| id != side.data.cluster);
            (is_other || side.data.voters.len() == 1) && side.revision < backup.revision
        };
        Ok(is_emptied && backup.is_some_and(is_outdated))
    }

    /// Objects to continuing the data of the host at index `at` if the backup has another history. The
    /// longer side of a fork is not the newer one. `from` is the value of `--from` that keeps the host's data,
    /// unless the cluster keeps serving.
    pub(super) fn ensure_no_fork(&self, at: usize, from: Option<&str>) -> Result<(), Stop> {
        let Self { survey, goal } = *self;
        let Some(backup) = survey.backup() else { return Ok(()) };
        if goal.chosen_source().is_some() || goal.accepts_loss() {
            return Ok(());
        }
        let (host, own) = (&survey.hosts[at], CopyId::Member(at));
        // The user has asked for a proof that the host is newer. A resumed recovery has had it.
        let needs_proof = goal.options.data.unless_newer
            && goal.options.interrupted.id.is_none()
            && goal.names_point;
        let mut is_given_up = false;
        if let Some((archived, evidence)) = backup.cluster.zip(host.evidence())
            && archived != evidence.cluster
        {
            let is_succeeded =
                self.is_true(Question::Succeeded { cluster: evidence.cluster, by: None })?;
            // A restored cluster may lack the writes of its predecessor on purpose.
            if !is_succeeded
                && !needs_proof
                && host.facts().map_or(survey.cluster.is_restored, |data| !data.has_started_empty())
            {
                return Ok(());
            }
            is_given_up = is_succeeded && !host.has_replaced(archived);
        }
        let name = self.copy_name(own);
        let was_available = survey.first_cluster.healthy().any(|it| host.has(&it.identity));
        let (reason, message) = match self.compare(own, CopyId::Backup)?.relation {
            Relation::Forked { .. } => {
                (Reason::ForkedFromBackup, self.conflict_text(&[CopyId::Backup, own], ACCIDENT)?)
            }
            // Clients may have taken the cluster past the backup since the disk was read.
            Relation::Unknown | Relation::Behind if was_available && self.has_left_archive()? => (
                Reason::MemberLacksArchivedWrites,
                format!(
                    "cannot tell which data is correct: some writes in the backup are missing \
                     from {name}. {ACCIDENT}, perhaps on purpose"
                ),
            ),
            Relation::Unknown if needs_proof => (
                Reason::NotProvenNewer,
                format!(
                    "cannot tell whether {name} is newer than the backup: the revisions needed to \
                     compare them are compacted or unreadable"
                ),
            ),
            _ => return Ok(()),
        };
        let failure = Failure::refused(message);
        let restore =
            advice!("\n  - To restore the backup, run ", self.command_from(backup.choice()));
        if from.is_some()
            && backup.is_archive()
            && survey.served_revision().is_some()
            && !survey.holds_any_host()
        {
            // A restart of the serving members would decide nothing.
            let remedy = remedy![
                advice!("choose one:", restore),
                "\n  - To keep the members' data, and give up the writes that exist only in the \
                 backup, run ",
                Action::KeepData
            ];
            return Err(Objection::advising(reason, failure, remedy).naming([&host.name]).into());
        }
        let accept = goal.stating(&Statement::AcceptLoss).same_command();
        let accept = accept.purpose("continue without the backup's writes");
        let keep = advice!(
            "\n  - To keep the members' data, without the writes that exist only in the backup, run ",
            from.map_or(accept, |from| self.command_from(from))
        );
        let [first, second] = if is_given_up { [restore, keep] } else { [keep, restore] };
        let failure = failure.remedy(advice!("choose one:", first, second));
        Err(Objection::new(reason, failure).naming([&host.name]).into())
    }

    /// Whether etcd's API shows that the cluster lacks archived writes, or did so before it was stopped.
    pub(super) fn has_left_archive(&self) -> Result<bool, Stop> {
        let survey = self.survey;
        if survey.cluster.healthy().count() == 0 && survey.answer(&Question::Archived).is_none() {
            return Ok(false);
        }
        Ok(matches!(self.ask(Question::Archived)?, Answer::Archived(found) if found.left.is_some()))
    }

    /// The present command with this value of `--from`.
    fn command_from(&self, source: &str) -> Suggestion {
        let Self { survey, goal } = *self;
        let mut chosen = goal.stating(&Statement::From(source.to_owned()));
        chosen.options.data.unless_newer = false;
        chosen.options.allow_healthy_cluster |=
            survey.holds_any_host() || !survey.is_unavailable(goal);
        chosen.same_command().purpose(match source {
            "backup" | FROM_KEPT => Action::RecoverNewest.purpose(),
            "start" => "continue without the backup's writes",
            _ => Action::RecoverMember.purpose(),
        })
    }
}
