//! Tests of repair decisions, driven by `table.txt`.

use super::*;
use std::collections::BTreeSet;

const TABLE: &str = include_str!("table.txt");
const FAILURE_THRESHOLD: u32 = 3;

fn member(number: usize, letter: char, times: u32) -> MemberFacts {
    let state = match letter {
        's' | 'l' => MemberState::Serving,
        'w' => MemberState::Slow,
        'q' | 'm' => MemberState::Unresponsive,
        'u' => MemberState::UnreachableFromHere,
        'C' => MemberState::Crashed,
        'x' => MemberState::DataLost,
        'k' => MemberState::Corrupt,
        'n' => MemberState::NeverStarted,
        other => panic!("{other}"),
    };
    MemberFacts {
        name: number.to_string(),
        is_voter: !matches!(letter, 'l' | 'm'),
        state,
        consecutive_checks: times,
    }
}

fn members(text: &str) -> Vec<MemberFacts> {
    let mut found: Vec<MemberFacts> = Vec::new();
    for letter in text.chars() {
        match (letter.to_digit(10), found.last_mut()) {
            (Some(times), Some(last)) => last.consecutive_checks = times,
            _ => found.push(member(found.len() + 1, letter, FAILURE_THRESHOLD)),
        }
    }
    found
}

fn parse(text: &str) -> RepairInputs {
    let mut words = text.split_whitespace();
    let members = members(words.next().unwrap());
    let mut situation = RepairInputs { members, ..RepairInputs::default() };
    for word in words {
        match word {
            "upgrade" => situation.is_upgrading = true,
            "clocks" => situation.has_clock_skew = true,
            "elections" => situation.has_unstable_leader = true,
            other => panic!("{other}"),
        }
    }
    situation
}

fn format_decision(decision: &RepairDecision) -> String {
    match decision {
        RepairDecision::NoAction => "nothing".to_owned(),
        RepairDecision::Wait(_) => "wait".to_owned(),
        RepairDecision::Execute(step) => format!("do {step}"),
        RepairDecision::NeedsApproval(_, step) => format!("ask {step}"),
    }
}

#[test]
fn every_situation_is_decided_as_the_table_says() {
    let lines = TABLE.lines().filter(|line| !line.is_empty() && !line.starts_with('#'));
    let (mut seen, mut wrong) = (BTreeSet::new(), Vec::new());
    for line in lines {
        let (text, want) = line.split_once(" => ").unwrap();
        assert!(seen.insert(text), "{text} is there twice");
        let situation = parse(text);
        let is = format_decision(&decide(&situation, FAILURE_THRESHOLD));
        if is != want {
            wrong.push(format!("{text} => {want}, and not {is}"));
        }
    }
    assert!(wrong.is_empty(), "{wrong:#?}");
    assert!(seen.len() >= 140, "{}", seen.len());
}

/// In every situation, automatic steps never discard intact data. Without a quorum, they only
/// restart crashed members.
#[test]
fn automatic_steps_lose_no_data() {
    let letters: Vec<char> = "swquCxknlm".chars().collect();
    let flags = ["", "upgrade", "clocks", "elections"];
    let mut count = 0;
    for size in 1..=4_u32 {
        for number in 0..letters.len().pow(size) {
            let places = (0..size).map(|place| number / letters.len().pow(place) % letters.len());
            let text: String = places.map(|place| letters[place]).collect();
            for flag in flags {
                let situation = parse(&format!("{text} {flag}"));
                check_loses_nothing(&situation, &format!("{text} {flag}"));
                count += 1;
            }
        }
    }
    assert!(count > 40_000, "{count}");
}

#[track_caller]
fn check_loses_nothing(situation: &RepairInputs, case: &str) {
    let RepairDecision::Execute(step) = decide(situation, FAILURE_THRESHOLD) else { return };
    let named = |name: &String| situation.members.iter().find(|it| it.name == *name).unwrap();
    let voters = situation.members.iter().filter(|member| member.is_voter);
    let alive = voters.clone().filter(|member| member.is_healthy()).count();
    let all = voters.count();
    match &step {
        RepairStep::Restart(name) => {
            assert_eq!(named(name).state, MemberState::Crashed, "{case}: {step}");
        }
        RepairStep::Replace(name) => {
            let is_gone = named(name).state == MemberState::DataLost;
            assert!(is_gone && alive > all / 2 && named(name).is_voter, "{case}: {step}");
            assert!(
                situation.members.iter().all(|member| member.is_voter),
                "{case}: one at a time"
            );
            // The remaining members have a quorum.
            assert!(alive > (all - 1) / 2, "{case}: {step}");
        }
        RepairStep::FinishReplacement(name) => {
            assert!(!named(name).is_voter && alive > all / 2, "{case}: {step}");
        }
        RepairStep::Remove(_) | RepairStep::Compare(_) | RepairStep::Recover => {
            panic!("{case}: {step}")
        }
    }
}
