//! Runs a scenario's command up to its confirmation.

#![cfg(test)]

use super::super::{Description, Kind, Plan, Reason};
use super::facts::Facts;
use super::world::{ARCHIVE, ScenarioWorld};
use crate::engine::survey::Survey;
use crate::engine::world::World;
use crate::engine::{Goal, Intent, RecoverOptions, decide};
use crate::member::BackupLabel;
use crate::replace::ReplaceOptions;
use clap::Parser;
use rekindle_ops::runtime::error::Failure;
use rekindle_ops::runtime::recording::{Answer, RecordingUi};
use rekindle_os::command::ShellCommand;
use rekindle_os::hosts::LOCAL_HOST;

/// The ID of the scenario's recovery.
const ID: &str = "recover-1";

#[derive(Parser)]
#[command(no_binary_name = true)]
enum Command {
    Recover(Box<RecoverOptions>),
    Replace(Box<ReplaceOptions>),
}

/// What a command prints, and the reasons if the planner refuses it.
#[derive(Default)]
pub(super) struct Output {
    pub text: String,
    pub reasons: Vec<Reason>,
    pub failure: Option<Failure>,
}

fn goal(facts: &Facts, line: &str) -> Result<Goal, clap::Error> {
    let archives = Vec::from_iter(facts.archive.as_ref().map(|_| ARCHIVE.to_owned()));
    let mut options = match Command::try_parse_from(line.split_whitespace())? {
        Command::Recover(options) => *options,
        Command::Replace(options) => {
            let etcdctl = Some(ShellCommand::new("etcdctl"));
            return Ok(Goal { has_local_member: true, etcdctl, ..Goal::from(*options) });
        }
    };
    if options.copy {
        options.data.from = Some("backup".to_owned());
    }
    let is_recalled = facts.cluster.recalled;
    let source = options.source.as_ref().map(|source| source.display().to_string());
    let selects_point = source.as_ref().is_some_and(|source| source.contains('@'));
    options.interrupted.source_label = source.filter(|_| is_recalled).map(BackupLabel::new);
    let targets = &options.hosts.targets;
    Ok(Goal {
        intent: if options.interrupted.rollback { Intent::Rollback } else { Intent::Recover },
        id: options.interrupted.id.clone().unwrap_or_else(|| ID.to_owned()),
        has_local_member: !facts.cluster.bastion
            && (targets.is_empty() || targets.iter().any(|host| host == LOCAL_HOST)),
        selects_point,
        names_point: selects_point,
        is_recalled,
        archives,
        options,
        ..Goal::default()
    })
}

/// Runs the command `line`. The error is a mistake in the scenario.
pub(super) fn run(facts: &Facts, line: &str) -> Result<Output, String> {
    let goal = goal(facts, line).map_err(|error| error.to_string())?;
    let (_, ui) = RecordingUi::with_context(Answer::No);
    let mut output = Output::default();
    let world = ScenarioWorld { facts, goal: &goal, ui: &ui, clock: &Default::default() };
    if let Err(failure) = plan(world, &mut output) {
        output.text += &format!("{failure}[exit code {}]", failure.code as u8);
        output.failure = Some(failure);
    }
    if !world.elapsed().is_zero() {
        output.text += &format!("\n[the command has waited {} s]", world.elapsed().as_secs());
    }
    Ok(output)
}

fn plan(world: ScenarioWorld<'_>, output: &mut Output) -> Result<(), Failure> {
    let mut goal = world.goal.clone();
    let mut survey = Survey::take(&world, world.ui, &mut goal)?;
    let mut plan = plan_once(world, &mut survey, &goal, output)?;
    if let Kind::Inspect = plan.kind {
        output.text += "[etcd is stopped, so that its data can be inspected]\n";
        let mut facts = world.facts.clone();
        for host in &survey.hosts {
            facts.hosts.get_mut(&host.name).unwrap().recovery.get_or_insert("held".to_owned());
        }
        let world = ScenarioWorld { facts: &facts, ..world };
        survey.refresh(&world, &goal)?;
        plan = plan_once(world, &mut survey, &goal, output)?;
    }
    output.text += plan.text(&survey, &goal).text();
    // The text of the other plans lists their steps.
    if matches!(plan.kind, Kind::Repair) {
        let steps: Vec<_> =
            plan.steps.iter().map(|step| Plan::describe(step, &survey, &goal)).collect();
        output.text += &format!("[steps: {}]", steps.join("; "));
    }
    Ok(())
}

fn plan_once(
    world: ScenarioWorld<'_>,
    survey: &mut Survey,
    goal: &Goal,
    output: &mut Output,
) -> Result<Plan, Failure> {
    let (_, ui) = RecordingUi::with_context(Answer::No);
    decide(&world, &ui, survey, goal)?.map_err(|refusal| {
        output.text.extend(refusal.draft.iter().map(Description::text));
        output.reasons.extend(refusal.objections.iter().map(|objection| objection.reason));
        refusal.into_failure(|remedy| world.advise(remedy, &survey.cluster))
    })
}
