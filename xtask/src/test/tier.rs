//! Divides the tests into two tiers.
//!
//! The first tier has every test without real servers, and the tests in [`LIST`]. The second tier has
//! the other tests of real servers. A seeded test is in both, and runs other seeds in each.

use anyhow::{Result, bail};

use super::catalog::Test;

/// The tests of real servers that are in the first tier.
const LIST: &str = include_str!("../../first-tier.txt");

/// The only servers that the tests of the first tier can start.
pub const FIRST_TIER_TOOLS: [&str; 3] = ["etcd-3.4", crate::quickstart::PINNED_ETCD, "minio"];

/// The start of the name of a test that divides its seeds between the tiers.
const SEEDED: &str = "seeded_";

#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Tier {
    First,
    Second,
}

impl Tier {
    /// Returns whether this tier runs the test.
    pub fn has(self, test: &Test) -> bool {
        let is_in_first =
            !test.runs_real_servers() || listed().any(|name| name == test.to_string());
        match self {
            Self::First => is_in_first,
            Self::Second => !is_in_first || is_seeded(test),
        }
    }

    /// The variables that tell `rekindle_testkit` which seeds and servers a test may use.
    pub fn variables(self, test: &Test) -> Vec<(&'static str, String)> {
        let mut variables = Vec::new();
        if self == Self::First {
            variables.push(("REKINDLE_TEST_TOOLS", FIRST_TIER_TOOLS.join(",")));
        }
        if Self::First.has(test) && Self::Second.has(test) {
            let part = if self == Self::First { "first" } else { "remaining" };
            variables.push(("REKINDLE_TEST_SEEDS", part.to_owned()));
        }
        variables
    }
}

fn is_seeded(test: &Test) -> bool {
    test.name.rsplit("::").next().is_some_and(|function| function.starts_with(SEEDED))
}

/// The tests in [`LIST`], without the commands that follow them.
fn listed() -> impl Iterator<Item = &'static str> {
    let lines = LIST.lines().filter(|line| !line.starts_with(['#', ' ']));
    lines.filter(|line| !line.is_empty())
}

/// Fails if [`LIST`] names a test that does not exist, so that a renamed test cannot leave the first
/// tier unnoticed.
pub fn check_list(tests: &[Test]) -> Result<()> {
    let names = Vec::from_iter(tests.iter().map(Test::to_string));
    let unknown = Vec::from_iter(listed().filter(|line| names.iter().all(|name| name != line)));
    if !unknown.is_empty() {
        bail!("xtask/first-tier.txt names tests that do not exist:\n  {}", unknown.join("\n  "));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::test::catalog::example;

    fn tiers(displayed: &str) -> Vec<Tier> {
        [Tier::First, Tier::Second]
            .into_iter()
            .filter(|tier| tier.has(&example(displayed)))
            .collect()
    }

    #[test]
    fn each_test_is_in_one_tier_unless_it_divides_its_seeds() {
        assert_eq!(tiers("archive/src a::new_test"), [Tier::First]);
        assert_eq!(tiers("archive/archive a::new_test"), [Tier::First]);
        assert_eq!(tiers(listed().next().unwrap()), [Tier::First]);
        assert_eq!(tiers("cli/real a::new_test"), [Tier::Second]);
        assert_eq!(tiers("archive/real_stores a::seeded_new_test"), [Tier::Second]);
        assert_eq!(tiers("archive/archive seeded_module::new_test"), [Tier::First]);
        assert_eq!(tiers("archive/archive a::seeded_new_test"), [Tier::First, Tier::Second]);
    }

    #[test]
    fn a_seeded_test_that_is_only_in_the_second_tier_runs_all_seeds() {
        assert_eq!(Tier::Second.variables(&example("cli/real a::seeded_test")), []);
        assert_eq!(Tier::Second.variables(&example("cli/src a::seeded_test")).len(), 1);
    }

    #[test]
    fn a_listed_test_must_exist() {
        let tests = Vec::from_iter(listed().map(example));
        assert!(check_list(&tests).is_ok());
        assert!(check_list(&tests[1..]).is_err());
    }
}
