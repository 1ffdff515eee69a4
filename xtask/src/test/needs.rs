//! What the lanes and their tests need from the machine.
//!
//! A missing program stops the run before it begins. A test that needs a privilege says so in its
//! name, and is reported as skipped on a machine that cannot grant it.

use anyhow::Result;

use super::catalog::Test;
use super::report::Skipped;
use super::tier::FIRST_TIER_TOOLS;
use crate::prerequisites::{self, C_COMPILER, GO, Prerequisite};
use crate::{disasters, packages, tools};

const GIT: Prerequisite = Prerequisite::new("git", "install Git (Debian package: git)");
const GOFMT: Prerequisite = Prerequisite::new("gofmt", "add the bin directory of Go to PATH");
const IP: Prerequisite = Prerequisite::new("/usr/sbin/ip", "install the package iproute2");
const NODE: Prerequisite = Prerequisite {
    oldest: Some(("--version", (20, 19))),
    ..Prerequisite::new("node", "install Node.js 20.19 or newer (https://nodejs.org)")
};
const OPENSSL: Prerequisite = Prerequisite::new("openssl", "install the package openssl");
const SCRIPT: Prerequisite =
    Prerequisite::new("script", "install util-linux's script (Debian package: bsdutils)");
const UNSHARE: Prerequisite = Prerequisite::new("unshare", "install the package util-linux");

/// Returns the programs that a lane needs and cannot fetch.
pub fn programs(lane: &str) -> Result<Vec<Prerequisite>> {
    Ok(match lane {
        "build" | "doc" | "seeds" => vec![C_COMPILER],
        "unit" => vec![C_COMPILER, GIT, OPENSSL],
        "real" => {
            let mut needed = vec![C_COMPILER, UNSHARE];
            needed.extend(tools::prerequisites(&FIRST_TIER_TOOLS)?);
            needed.extend(unless_installable(IP));
            needed
        }
        "tools" => [tools::prerequisites(&[])?, Vec::from_iter(unless_installable(IP))].concat(),
        "fmt" => vec![GO, GOFMT],
        "clippy" => vec![C_COMPILER, GO, NODE],
        "rest" => vec![C_COMPILER, NODE, OPENSSL, SCRIPT, UNSHARE],
        _ => Vec::new(),
    })
}

/// Returns the program unless a lane can install its Debian package.
fn unless_installable(program: Prerequisite) -> Option<Prerequisite> {
    (is_root().is_err() || prerequisites::find("apt-get").is_none()).then_some(program)
}

/// Installs `ip`, with which tests set up their network namespaces.
pub fn install_iproute2() -> Result<()> {
    packages::install(&[("iproute2", IP.program)])
}

/// Something that only some machines can give a test.
struct Privilege {
    /// The start of the name of each test that needs it.
    prefix: &'static str,
    /// Fails with the reason if this machine cannot give it.
    check: fn() -> Result<()>,
}

const ROOT: Privilege = Privilege { prefix: "needs_root_", check: can_administer_network };
const SSHD: Privilege = Privilege { prefix: "needs_sshd_", check: disasters::machine_is_fit };

fn is_root() -> Result<()> {
    packages::require_root("requires root")
}

/// Some of the tests that need root create network interfaces.
fn can_administer_network() -> Result<()> {
    is_root()?;
    install_iproute2()
}

/// Removes the tests that this machine cannot run, and returns them.
pub fn skip_impossible(tests: &mut Vec<Test>) -> Vec<Skipped> {
    skip_without(&[ROOT, SSHD], tests)
}

fn skip_without(privileges: &[Privilege], tests: &mut Vec<Test>) -> Vec<Skipped> {
    let mut skipped = Vec::new();
    for privilege in privileges {
        let needs_it = |test: &Test| test.name.contains(privilege.prefix);
        // A check can install packages, so it runs only if a test needs it.
        if tests.iter().any(needs_it)
            && let Err(reason) = (privilege.check)()
        {
            let skip = |test: Test| Skipped { test: test.name, reason: format!("{reason:#}") };
            skipped.extend(tests.extract_if(.., |test| needs_it(test)).map(skip));
        }
    }
    skipped
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::test::catalog::example;
    use crate::test::lanes::LANES;
    use crate::test::tier::Tier;
    use anyhow::bail;

    #[test]
    fn only_the_tests_of_a_missing_privilege_are_skipped() {
        let privileges = [
            Privilege { check: || Ok(()), ..ROOT },
            Privilege { check: || bail!("no sshd"), ..SSHD },
        ];
        let names =
            ["cli/real a::needs_root_one", "cli/real b::needs_sshd_two", "cli/real c::three"];
        let mut tests = names.map(example).to_vec();

        let skipped = skip_without(&privileges, &mut tests);

        assert_eq!(
            skipped,
            [Skipped { test: "b::needs_sshd_two".into(), reason: "no sshd".into() }]
        );
        assert_eq!(Vec::from_iter(tests.iter().map(Test::to_string)), [names[0], names[2]]);
    }

    #[test]
    fn every_lane_that_builds_states_its_programs() {
        for lane in LANES.iter().filter(|lane| !["shell", "tools"].contains(&lane.name)) {
            assert!(!programs(lane.name).unwrap().is_empty(), "{}", lane.name);
        }
    }

    #[test]
    fn the_first_tier_needs_no_node_js() {
        for lane in LANES.iter().filter(|lane| lane.tier == Tier::First) {
            let needed = programs(lane.name).unwrap();
            assert!(!needed.contains(&NODE) && !needed.contains(&prerequisites::NPM));
        }
    }
}
