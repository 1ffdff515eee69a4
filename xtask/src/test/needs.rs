//! What the lanes and their tests need from the machine.
//!
//! A missing program stops the run before it begins. A test that needs a privilege says so in its
//! name, and is reported as skipped on a machine that cannot grant it.

use std::process::Command;

use anyhow::Result;

use super::libtest::{self, Skipped};
use crate::prerequisites::{self, C_COMPILER, GO, Prerequisite};
use crate::{checkout, disasters, packages, tools};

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
        "setup" => {
            let mut needed = vec![C_COMPILER];
            needed.extend(tools::prerequisites_for_tests()?);
            if is_root().is_err() || prerequisites::find("apt-get").is_none() {
                needed.push(IP);
            }
            needed
        }
        "fmt" => vec![GO, GOFMT],
        "clippy" => vec![C_COMPILER, GO, NODE],
        "unit" => vec![C_COMPILER, GIT, OPENSSL],
        "doc" | "seeds" => vec![C_COMPILER],
        "real" => vec![C_COMPILER, NODE, OPENSSL, SCRIPT, UNSHARE],
        _ => Vec::new(),
    })
}

/// Something that only some machines can give a test.
struct Privilege {
    /// The start of the name of each test that needs it.
    prefix: &'static str,
    /// Fails with the reason if this machine cannot give it.
    check: fn() -> Result<()>,
}

const ROOT: Privilege = Privilege { prefix: "needs_root_", check: is_root };
const SSHD: Privilege = Privilege { prefix: "needs_sshd_", check: disasters::machine_is_fit };

fn is_root() -> Result<()> {
    packages::require_root("requires root")
}

/// The tests that this machine cannot run: for each prefix of their names, the reason.
pub struct Exclusions(Vec<(&'static str, String)>);

impl Exclusions {
    /// For tests without real servers.
    pub fn for_unit_tests() -> Self {
        Self::of(&[ROOT])
    }

    pub fn for_real_tests() -> Self {
        Self::of(&[ROOT, SSHD])
    }

    fn of(privileges: &[Privilege]) -> Self {
        let missing = |privilege: &Privilege| {
            Some((privilege.prefix, format!("{:#}", (privilege.check)().err()?)))
        };
        Self(privileges.iter().filter_map(missing).collect())
    }

    /// Makes `cargo`, a `cargo test` command that ends with the arguments of the test harness, leave
    /// these tests out. Returns those that it would have run.
    pub fn apply(&self, cargo: &mut Command) -> Result<Vec<Skipped>> {
        if self.0.is_empty() {
            return Ok(Vec::new());
        }
        let mut list = checkout::cargo();
        let listing = checkout::run_quietly(list.args(cargo.get_args()).arg("--list"))?;
        for (prefix, _) in &self.0 {
            cargo.args(["--skip", prefix]);
        }
        Ok(self.select(&String::from_utf8_lossy(&listing.stdout)))
    }

    /// Selects the listed tests that `--skip` leaves out. It matches any part of a name.
    fn select(&self, listing: &str) -> Vec<Skipped> {
        let skipped = |test: &str| {
            let (_, reason) = self.0.iter().find(|(prefix, _)| test.contains(prefix))?;
            Some(Skipped { test: test.to_owned(), reason: reason.clone() })
        };
        libtest::listed(listing).filter_map(skipped).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::test::lanes::LANES;
    use anyhow::bail;

    #[test]
    fn only_the_tests_of_a_missing_privilege_are_skipped() {
        let exclusions = Exclusions::of(&[
            Privilege { check: || Ok(()), ..ROOT },
            Privilege { check: || bail!("no sshd"), ..SSHD },
        ]);
        let listing = "a::needs_root_one: test\nb::needs_sshd_two: test\nc::three: test\n\n3 tests, 0 benchmarks\n";
        let expected = Skipped { test: "b::needs_sshd_two".into(), reason: "no sshd".into() };
        assert_eq!(exclusions.select(listing), [expected]);
    }

    #[test]
    fn a_machine_with_every_privilege_runs_the_command_unchanged() {
        let mut cargo = Command::new("cargo");
        assert_eq!(Exclusions(Vec::new()).apply(&mut cargo).unwrap(), []);
        assert_eq!(cargo.get_args().count(), 0);
    }

    #[test]
    fn every_lane_that_builds_states_its_programs() {
        for lane in LANES.iter().filter(|lane| lane.name != "shell") {
            assert!(!programs(lane.name).unwrap().is_empty(), "{}", lane.name);
        }
    }
}
