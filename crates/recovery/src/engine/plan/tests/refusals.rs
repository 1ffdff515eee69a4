//! Checks that each reason for a refusal has a scenario, and that no refusal begins with an override.

#![cfg(test)]

use super::super::Reason;
use super::{TESTDATA, run, scenario_files, scenarios};
use rekindle_ops::runtime::error::overrides::{is_override, with_safe_command_first};
use rekindle_ops::runtime::recording::{Answer, RecordingUi};
use rekindle_os::command::ShellCommand;
use std::fs::read_to_string;

#[test]
fn every_refusal_has_a_scenario() {
    let mut missing = Reason::ALL.to_vec();
    for path in scenario_files(TESTDATA) {
        for (scenario, _) in scenarios(&read_to_string(path).unwrap()) {
            let reasons = run(scenario).unwrap().reasons;
            missing.retain(|reason| !reasons.contains(reason));
        }
    }
    assert!(missing.is_empty(), "no scenario has these refusals: {missing:#?}");
}

/// The first command repeats at most the overrides that the user has given.
#[test]
fn no_refusal_begins_with_an_override() {
    let (_, context) = RecordingUi::with_context(Answer::No);
    for path in scenario_files(TESTDATA) {
        for (scenario, _) in scenarios(&read_to_string(path).unwrap()) {
            let output = run(scenario).unwrap();
            let Some(failure) = output.failure else { continue };
            let line = scenario.rsplit_once("\n$ ").unwrap().1;
            let given = Vec::from_iter(line.split([' ', '=']).map(str::to_owned));
            let advice =
                with_safe_command_first(&context, failure, &given).remedy.unwrap_or_default();
            let first = match advice.suggestions().next() {
                Some(command) => ShellCommand::from(command).words(),
                None => advice.flags().take(1).map(str::to_owned).collect(),
            };
            let mut flags = first.iter().filter_map(|word| word.split('=').next());
            let added = flags.find(|flag| is_override(flag) && !given.iter().any(|it| it == flag));
            assert_eq!(added, None, "{:?}: {scenario}", output.reasons);
        }
    }
}
