//! The reasons why there is no plan, and the command that answers all of them.

use super::{Description, Planner, Reason};
use crate::advice::flags::flag;
use crate::engine::goal::{Goal, Intent, Statement};
use crate::engine::survey::{Answer, Question, Survey, UnreachedHost};
use crate::plan::members::is_quorum;
use crate::plan::reconfigure::{compare_data_remedy, keep_data_remedy};
use crate::plan::recover::Voter;
use crate::remedy::{Action, Remedy};
use rekindle_ops::runtime::error::Failure;
use rekindle_os::advice;
use rekindle_os::advice::Advice;
use rekindle_os::command::{ShellCommand, quote_for_display};
use rekindle_os::text::escape_controls;
use rekindle_protocol::exit::Code;

/// One reason against a draft.
#[derive(Clone, Debug)]
pub(crate) struct Objection {
    pub reason: Reason,
    /// The members that the reason names, in the order of the message.
    #[cfg_attr(not(test), expect(dead_code, reason = "only the simulator reads them"))]
    pub members: Vec<String>,
    pub failure: Failure,
    /// The advice, if its commands are not complete yet. It replaces that of `failure`.
    pub remedy: Option<Remedy>,
    /// What the user can state to get past this objection.
    pub statement: Option<Statement>,
}

/// All reasons against a goal.
#[derive(Debug)]
pub(crate) struct Refusal {
    /// There is at least one. Each later one remains after the statements of the earlier ones.
    pub objections: Vec<Objection>,
    /// The goal with all of these statements.
    pub(super) stated: Goal,
    /// The draft that was refused, for people.
    pub draft: Option<Description>,
}

impl Objection {
    pub(crate) fn new(reason: Reason, failure: Failure) -> Self {
        Self { reason, members: Vec::new(), failure, remedy: None, statement: None }
    }

    /// See [`Reason::PassedOn`].
    pub(super) fn passed_on(failure: Failure) -> Self {
        Self::new(Reason::PassedOn, failure)
    }

    pub(super) fn advising(reason: Reason, failure: Failure, remedy: Remedy) -> Self {
        Self { remedy: Some(remedy), ..Self::new(reason, failure) }
    }

    pub(super) fn naming(self, members: impl IntoIterator<Item = impl Into<String>>) -> Self {
        Self { members: members.into_iter().map(Into::into).collect(), ..self }
    }

    pub(super) fn unless(self, statement: Statement) -> Self {
        Self { statement: Some(statement), ..self }
    }
}

impl Refusal {
    /// The failure with which the command ends. `advise` completes a remedy.
    pub(crate) fn into_failure(self, advise: impl Fn(&Remedy) -> Advice) -> Failure {
        let mut failures = self.objections.into_iter().map(|objection| match &objection.remedy {
            Some(remedy) => objection.failure.remedy(advise(remedy)),
            None => objection.failure,
        });
        let mut first = failures.next().unwrap_or_else(|| Failure::refused("no plan"));
        let later: Vec<_> = failures.collect();
        if later.is_empty() {
            return first;
        }
        let total = later.len() + 1;
        let mut problems = Vec::new();
        let mut remedy = if matches!(self.stated.intent, Intent::Recover | Intent::Rollback) {
            let command =
                self.stated.same_command().purpose("continue with all of the suggested flags");
            advice!(
                "if you accept the risks of all problems above, continue with ",
                command,
                "\nOtherwise, solve each problem:"
            )
        } else {
            Advice::from("solve each problem:")
        };
        for (at, failure) in std::iter::once(&first).chain(&later).enumerate() {
            let number = at + 1;
            problems.push(format!("problem {number} of {total}: {}", failure.message));
            if let Some(own) = failure.remedy.clone() {
                let own = own.map_text(|text| text.replace('\n', "\n   "));
                remedy = advice!(remedy, format!("\n  {number}. "), own);
            }
        }
        first.message = problems.join("\n");
        first.remedy(remedy)
    }
}

/// The objection if a member whose host could not be asked is not serving requests.
pub(crate) fn still_down(survey: &Survey, goal: &Goal) -> Option<Objection> {
    let down = survey.absent_down(goal);
    let is_unreached = down.iter().any(|(_, host)| host.is_some());
    let reason =
        if is_unreached { Reason::DownMemberUnreached } else { Reason::DownMemberNotAsked };
    let describe = |(member, host): (&Voter, Option<&UnreachedHost>)| {
        let name = member.label();
        let not_asked = || format!("the host of {name} was not asked");
        let cause = host.map_or_else(not_asked, UnreachedHost::describe);
        (name, cause)
    };
    let (mut names, causes): (Vec<_>, Vec<_>) = down.into_iter().map(describe).unzip();
    names.sort_unstable();
    let message = format!(
        "the cluster is serving requests, but a member is still down\n{}",
        causes.join("\n")
    );
    let reach =
        "run this command again when the hosts are reachable with ssh, or give their ssh addresses";
    let failure = Failure::new(Code::Failed, message);
    (!names.is_empty())
        .then(|| Planner { survey, goal }.without_hosts(reason, failure, reach, names))
}

/// The sorted labels of the hosts' members.
fn labels(hosts: &[&UnreachedHost]) -> Vec<String> {
    let mut names: Vec<_> = hosts.iter().flat_map(|host| &host.member).map(Voter::label).collect();
    names.sort_unstable();
    names
}

impl Planner<'_> {
    /// Adds the choices for the members `names`, whose hosts take no part. `reach` begins the advice.
    pub(super) fn without_hosts(
        &self,
        reason: Reason,
        failure: Failure,
        reach: &str,
        names: Vec<String>,
    ) -> Objection {
        let goal = self.goal;
        let flags =
            names.iter().map(|name| format!("--exclude-member {}", quote_for_display(name)));
        let all = if goal.all_members() { "--all-members " } else { "" };
        let (hosts, verb) = if names.len() == 1 { ("host", "is") } else { ("hosts", "are") };
        let has_new_host = |name: &String| self.survey.hosts.iter().any(|it| it.name == *name);
        let old = if names.iter().all(has_new_host) { "old " } else { "" };
        let text = format!(
            "{reach} with --host\n  - Only if the {old}{hosts} of {} {verb} permanently switched \
             off, add {all}{}",
            escape_controls(&names.join(", ")),
            flags.collect::<Vec<_>>().join(" ")
        );
        let without = goal.same_command().args(names.iter().map(|it| flag("exclude-member", it)));
        let named = goal.options.hosts.targets.is_empty().then(|| goal.with_named_hosts());
        let advice = Advice::from(text)
            .describing(named)
            .describing([without.purpose("recover without these members")]);
        Objection::new(reason, failure.remedy(advice))
            .naming(&names)
            .unless(Statement::Exclude(names))
    }

    /// A sentence if the archives receive the cluster's writes, which proves that it has a quorum.
    pub(super) fn live_quorum(&self) -> Result<Option<String>, Question> {
        let Self { survey, goal } = *self;
        if goal.options.offline.allow_live_peers
            || goal.options.copy
            || goal.intent != Intent::Recover
        {
            return Ok(None);
        }
        let answer = survey.answer(&Question::Commits).ok_or(Question::Commits)?;
        let Ok(Answer::Commits(commits)) = answer else { return Ok(None) };
        Ok(Some(commits.to_string()))
    }

    /// Withdraws the offer to exclude members that form a live quorum.
    pub(super) fn withdraw_exclusion(&self, objection: &mut Objection) -> Result<(), Question> {
        let Self { survey, goal } = *self;
        let Some(exclusion @ Statement::Exclude(_)) = &objection.statement else { return Ok(()) };
        let (stated, voters) = (goal.stating(exclusion), survey.roster(goal).voters);
        let excluded = voters.iter().filter(|voter| stated.is_excluded(voter)).count();
        // A host that has none of the members is offered a copy instead.
        if !is_quorum(excluded, voters.len()) || excluded == voters.len() {
            return Ok(());
        }
        if let Some(evidence) = self.live_quorum()? {
            let remedy = Advice::from(
                "find out why this host cannot reach the other members\n  - If this host is cut \
                 off, repair the network\n  - If the network works but ssh fails, make the other \
                 members' hosts reachable with ssh, or give their ssh addresses with --host",
            );
            let failure = objection.failure.clone().append(&evidence);
            objection.failure = failure.remedy(remedy.describing([goal.with_named_hosts()]));
            objection.statement = None;
        }
        Ok(())
    }

    /// The command that rolls back the recovery `id`. It names the hosts, because it opens no backup to find them.
    pub(super) fn rollback_command(&self, id: &str) -> rekindle_protocol::suggestion::Suggestion {
        let [_, rollback] = self.survey.with_present_hosts(self.goal).resume_or_rollback(id);
        rollback
    }

    /// The objection to continuing without the hosts that could not be asked.
    pub(super) fn unreached_objection(&self) -> Objection {
        let hosts = self.survey.unreached(self.goal);
        if let [only] = &*hosts
            && self.survey.hosts.is_empty()
            && self.goal.options.hosts.targets.is_empty()
            && self.survey.roster(self.goal).voters.len() == 1
        {
            let remedy = Advice::from(
                "run this command on the host of the cluster's only member. If etcd runs in a container \
                 there, set `member` in the configuration, or add --name, --data-dir, \
                 --initial-advertise-peer-urls, --start-command and --stop-command",
            );
            let remedy = remedy.describing([self.goal.with_named_hosts()]);
            return Objection::new(
                Reason::OnlyHostUnreached,
                Failure::refused(only.describe()).remedy(remedy),
            );
        }
        let reasons: Vec<_> = hosts.iter().map(|host| host.describe()).collect();
        let failure = Failure::refused(format!(
            "two clusters could run at the same time: Rekindle cannot check or stop etcd on the \
             hosts below. etcd may still accept writes there, or have newer data\n{}",
            reasons.join("\n")
        ));
        let reach = "make these hosts reachable with ssh, or give their ssh addresses";
        self.without_hosts(Reason::HostsUnreached, failure, reach, labels(&hosts))
    }

    /// The objection to keeping a cluster at `revision`, because `source` has the higher one `newer`.
    pub(super) fn outdated_cluster(
        &self,
        reason: Reason,
        revision: i64,
        source: &str,
        newer: i64,
    ) -> Objection {
        let failure = Failure::refused(format!(
            "the cluster is serving requests at revision {revision}, but {source} has revision \
             {newer}. The cluster was started with an empty or old data directory"
        ));
        self.keep_or_discard(reason, failure, source, None)
    }

    /// Adds the choice between restoring the cluster from `source`, which is the data of `member` if that
    /// must be named, and continuing without it.
    pub(super) fn keep_or_discard(
        &self,
        reason: Reason,
        failure: Failure,
        source: &str,
        member: Option<&str>,
    ) -> Objection {
        const DISCARD: &str = "\n  - To continue anyway, and lose the writes that are not in the \
             cluster, repeat your command with --accept-loss";
        let goal = self.goal;
        let discard_purpose = "continue without those writes";
        let discard = ShellCommand::again().arg("--accept-loss").purpose(discard_purpose);
        if goal.intent == Intent::Replace {
            let remedy = remedy![
                if member.is_some() { compare_data_remedy() } else { keep_data_remedy() },
                Advice::from(DISCARD).describing([discard])
            ];
            return Objection::advising(reason, failure, remedy).unless(Statement::AcceptLoss);
        }
        let mut flags =
            Vec::from_iter(member.map(|name| format!("--from {}", quote_for_display(name))));
        let mut restore = goal.with_source(member);
        if !goal.options.allow_healthy_cluster && !self.survey.is_unavailable(goal) {
            flags.push("--allow-healthy-cluster".to_owned());
            restore = restore.arg("--allow-healthy-cluster");
        }
        let text = format!("add {} to restore the cluster from {source}{DISCARD}", flags.join(" "));
        // The members that were stopped for inspection may serve again. That must not decide which writes are lost.
        let (text, discard) = if self.survey.holds_any_host() && !goal.options.allow_healthy_cluster
        {
            let flags = ["--accept-loss", "--allow-healthy-cluster"];
            (
                text + " --allow-healthy-cluster",
                ShellCommand::again().args(flags).purpose(discard_purpose),
            )
        } else {
            (text, discard)
        };
        let advice = Advice::from(text)
            .describing([restore.purpose(Action::RecoverNewest.purpose()), discard]);
        let objection = Objection::new(reason, failure.remedy(advice));
        Objection {
            statement: member.is_none().then_some(Statement::AllowHealthyCluster),
            ..objection
        }
    }
}
