//! The writes that a plan gives up, from comparisons of the copies' positions.

use super::{Claim, Description, Draft, Kind, Planner, Source, Step, Stop, member_source_label};
use crate::engine::Backup;
use crate::engine::goal::Intent;
use crate::engine::survey::{Answer, Comparison, CopyId, Question, Surplus};
use crate::member::data_dir::DataDirState;
use crate::member::{NewerKeyCounts, StateAfterUndo};
use rekindle_archive::position::Relation;
use rekindle_ops::runtime::text::object_counts;
use rekindle_ops::source::{Omissions, v2_keys};
use rekindle_os::text::escape_controls;
use std::fmt::Write;

/// A copy that the cluster does not continue, compared with the one that it `keeps`.
#[derive(Clone, Debug)]
pub(crate) struct Loss {
    pub copy: CopyId,
    pub kept: CopyId,
    pub comparison: Comparison,
}

impl Loss {
    /// The writes that the cluster will lack.
    pub(crate) fn lost(&self) -> Option<&Surplus> {
        self.comparison.surplus[0].as_ref()
    }
}

impl Planner<'_> {
    /// The data that `backup` or a host visibly has, and that a restore would lack.
    pub(super) fn omissions(&self, backup: Option<&Backup>) -> Omissions {
        let mut omissions = backup.map(|backup| backup.omissions.clone()).unwrap_or_default();
        let mut hosts = self.survey.reports().filter(|_| !self.goal.options.copy);
        let holder = hosts.find(|host| host.data.as_ref().is_some_and(|data| data.has_v2_keys));
        omissions.extend(holder.map(|host| v2_keys::omission(escape_controls(&host.name))));
        omissions
    }

    pub(super) fn compare(&self, copy: CopyId, other: CopyId) -> Result<Comparison, Stop> {
        // One comparison serves both directions.
        if copy == CopyId::Backup {
            return Ok(self.compare(other, copy)?.reversed());
        }
        Ok(match self.ask(Question::Compare([copy, other]))? {
            Answer::Comparison(comparison) => (**comparison).clone(),
            _ => Comparison::default(),
        })
    }

    /// Compares each copy that `draft` does not continue with the one that it does.
    pub(super) fn losses(&self, draft: &Draft) -> Result<Vec<Loss>, Stop> {
        let Self { survey, goal } = *self;
        let all = survey.select(|_| true);
        let (kept, others) = match &draft.kind {
            Kind::Replace if draft.steps.contains(&Step::SetAside) => {
                return Ok(Vec::from_iter(self.replacement_loss()?));
            }
            _ if goal.options.copy
                || !matches!(goal.intent, Intent::Recover | Intent::Rollback) =>
            {
                return Ok(Vec::new());
            }
            Kind::Restore(Source::Backup(backup)) if !backup.is_salvaged => (None, all),
            Kind::Restore(Source::Host(at)) => (Some(*at), all),
            Kind::Start => {
                let started = self.longest(draft.released(StateAfterUndo::Started));
                (started.first().copied(), draft.released(StateAfterUndo::Stopped))
            }
            Kind::Repair => (self.serving_host(), draft.replaced()),
            Kind::Rollback => return self.rollback_losses(),
            _ => return Ok(Vec::new()),
        };
        // A report has only a few facts about the data behind the fence of a replacement.
        let mut set_aside = survey.select(|host| {
            host.is_being_replaced() && host.data.is_none() && !host.writes.is_empty()
        });
        set_aside.splice(..0, self.longest(others));
        let mut copies: Vec<_> = set_aside.into_iter().map(CopyId::Member).collect();
        let kept = match kept {
            Some(at) => CopyId::Member(at),
            None if draft.source().is_some() => CopyId::Backup,
            // No disk of a serving member was read.
            None => {
                let unknown =
                    |copy| Loss { copy, kept: CopyId::Cluster, comparison: Comparison::default() };
                return Ok(copies.into_iter().map(unknown).collect());
            }
        };
        let is_passed_over = goal.chosen_source().is_some() && !goal.archives.is_empty();
        copies.extend((survey.backup().is_some() || is_passed_over).then_some(CopyId::Backup));
        copies.retain(|copy| *copy != kept);
        let loss = |copy| Ok(Loss { copy, kept, comparison: self.compare(copy, kept)? });
        copies.into_iter().map(loss).collect()
    }

    /// Compares this host's data with the available cluster. etcd's API does not show which keys differ.
    fn replacement_loss(&self) -> Result<Option<Loss>, Stop> {
        if self.survey.hosts[0].writes.is_empty() || self.survey.healthy_endpoints().is_empty() {
            return Ok(None);
        }
        let relation = self.relation_to_cluster(0)?;
        let comparison = Comparison { relation, ..Comparison::default() };
        Ok(Some(Loss { copy: CopyId::Member(0), kept: CopyId::Cluster, comparison }))
    }

    /// The largest loss of the restored data. The old data may have several histories, and any may return.
    fn rollback_losses(&self) -> Result<Vec<Loss>, Stop> {
        let survey = self.survey;
        let old = self.longest(survey.select(|host| host.is_activated && !host.lacks_old_data()));
        let restored = survey.select(|host| {
            let has_joined =
                host.evidence().is_some_and(|own| Some(own.cluster) == survey.restored_cluster());
            (host.is_activated || has_joined) && host.contents != Some(DataDirState::Empty)
        });
        let mut losses = Vec::new();
        for kept in old.into_iter().map(CopyId::Member) {
            for copy in restored.iter().copied().map(CopyId::Restored) {
                losses.push(Loss { copy, kept, comparison: self.compare(copy, kept)? });
            }
        }
        // A copy that could not be compared may lose more than the others.
        let is_lower_bound =
            losses.iter().any(|loss| loss.comparison.relation == Relation::Unknown);
        let revisions = |loss: &Loss| loss.lost().map(|lost| lost.until - lost.after);
        let mut largest = losses.into_iter().max_by_key(revisions);
        if let Some(loss) = largest.as_mut().filter(|_| is_lower_bound) {
            loss.comparison.relation = Relation::Unknown;
        }
        Ok(Vec::from_iter(largest))
    }

    /// Of the `hosts` that have data, the one with the most revisions in each history. The longest is first.
    fn longest(&self, hosts: Vec<usize>) -> Vec<usize> {
        self.survey.histories(hosts).iter().map(|hosts| hosts[0]).collect()
    }

    /// The host with the longest data among those whose members serve, if any data was read.
    pub(super) fn serving_host(&self) -> Option<usize> {
        let cluster = &self.survey.cluster;
        let serving = self.survey.select(|host| {
            cluster.healthy().any(|member| host.has(&member.identity))
                && host.facts().is_some_and(|data| Some(data.cluster) == cluster.id)
        });
        self.longest(serving).first().copied()
    }

    /// The message of a refusal to choose among `copies`. It compares the first with each of the others.
    pub(super) fn conflict_text(&self, copies: &[CopyId], cause: &str) -> Result<String, Stop> {
        let (mut differences, mut losses) = (Vec::new(), String::new());
        let Some((first, others)) = copies.split_first() else { return Ok(cause.to_owned()) };
        for other in others {
            let Comparison { relation, surplus } = self.compare(*other, *first)?;
            let names = format!("{} and {}", self.copy_name(*other), self.copy_name(*first));
            differences.push(match relation {
                Relation::Forked { at } => {
                    format!("{names} have different writes after revision {at}")
                }
                Relation::Unknown => format!("{names} may have different writes"),
                _ => format!("{names} have different writes"),
            });
            for ((kept, lost), surplus) in [(first, other), (other, first)].into_iter().zip(surplus)
            {
                let place = self.copy_place(*lost);
                let lost = match (surplus, relation == Relation::Unknown) {
                    (Some(lost), false) => describe(&lost, &place),
                    (Some(lost), true) => format!("at least {}", describe(&lost, &place)),
                    (None, false) => format!("no writes {place}"),
                    (None, true) => format!("an unknown number of writes {place}"),
                };
                let verb = if *kept == CopyId::Backup { "restoring" } else { "keeping" };
                let _ = write!(losses, "\n{verb} {} would lose {lost}", self.copy_name(*kept));
            }
        }
        Ok(format!(
            "cannot tell which data is correct: {}. {cause}{losses}",
            differences.join(", and ")
        ))
    }

    pub(super) fn copy_name(&self, copy: CopyId) -> String {
        match copy {
            CopyId::Member(at) => {
                member_source_label(&escape_controls(&self.survey.hosts[at].name))
            }
            CopyId::Restored(_) => "the recovered cluster".to_owned(),
            CopyId::Backup if self.survey.backup().is_some_and(|it| it.kept.is_some()) => {
                "the kept copy".to_owned()
            }
            CopyId::Backup => "the backup".to_owned(),
            CopyId::Cluster => "the cluster".to_owned(),
        }
    }

    /// Where the revisions of `copy` are, as in "4 revisions on m0".
    fn copy_place(&self, copy: CopyId) -> String {
        match copy {
            CopyId::Member(at) => format!("on {}", escape_controls(&self.survey.hosts[at].name)),
            _ => format!("of {}", self.copy_name(copy)),
        }
    }

    /// A line for each loss, and after a fork one for what the other choice would lose.
    pub(super) fn losses_text(&self, draft: &Draft) -> Description {
        let mut text = Description::default();
        let is_rollback = matches!(draft.kind, Kind::Rollback) && self.survey.is_activated();
        if is_rollback && draft.losses.is_empty() {
            text += Description::line(Claim::UncomparedRollback);
        }
        for loss in &draft.losses {
            let age = if is_rollback { " from before the recovery" } else { "" };
            let (name, kept) = (self.copy_name(loss.copy), self.copy_name(loss.kept) + age);
            let place = self.copy_place(loss.copy);
            let is_unknown = loss.comparison.relation == Relation::Unknown;
            if let Relation::Forked { at } = loss.comparison.relation {
                let _ = writeln!(text, "  after revision {at}, {name} differs from {kept}");
            } else if is_unknown {
                text += Description::line(Claim::Uncompared { copy: name.clone(), kept });
            }
            if let Some(lost) = loss.lost().cloned() {
                text += Description::line(Claim::Loss { lost, place, is_lower_bound: is_unknown });
            }
            let is_choice = matches!(loss.comparison.relation, Relation::Forked { .. })
                || (loss.copy == CopyId::Backup && draft.source().is_some());
            if let Some(saved) = loss.comparison.surplus[1].as_ref().filter(|_| is_choice) {
                let revisions = count(saved, &self.copy_place(loss.kept));
                let _ = writeln!(
                    text,
                    "  {revisions} will be kept{}. These writes are not in {name}",
                    keys(saved)
                );
            }
        }
        text
    }
}

fn describe(surplus: &Surplus, place: &str) -> String {
    count(surplus, place) + &keys(surplus)
}

/// The number of revisions, followed by `place`.
pub(super) fn count(surplus: &Surplus, place: &str) -> String {
    match surplus.revisions() {
        Some(1) => format!("1 revision {place}"),
        Some(revisions) => format!("{revisions} revisions {place}"),
        None => format!("the writes {place} after revision {}", surplus.after),
    }
}

/// Summarises the changed keys, in parentheses.
pub(super) fn keys(surplus: &Surplus) -> String {
    let Some(NewerKeyCounts { created, deleted, written, kinds }) = &surplus.keys else {
        return String::new();
    };
    let counts = [(created, "new key"), (deleted, "key deletion"), (written, "changed key")];
    let counts = counts.into_iter().filter(|(count, _)| **count > 0);
    let counts: Vec<_> =
        counts.map(|(count, noun)| rekindle_os::text::count(*count, noun)).collect();
    match (counts.join(", "), object_counts(kinds, &[])) {
        (counts, _) if counts.is_empty() => counts,
        (counts, kinds) if kinds.is_empty() => {
            format!(" (affected: {counts})")
        }
        (counts, kinds) => {
            format!(" (affected: {counts}; Kubernetes objects created or deleted: {kinds})")
        }
    }
}
