//! Checks that each reason for a refusal has a scenario.

#![cfg(test)]

use super::super::Reason;
use super::{run, scenario_files, scenarios};
use std::fs::read_to_string;

#[test]
fn every_refusal_has_a_scenario() {
    let mut missing = Reason::ALL.to_vec();
    for path in scenario_files() {
        for (scenario, _) in scenarios(&read_to_string(path).unwrap()) {
            let reasons = run(scenario).unwrap().reasons;
            missing.retain(|reason| !reasons.contains(reason));
        }
    }
    assert!(missing.is_empty(), "no scenario has these refusals: {missing:#?}");
}
