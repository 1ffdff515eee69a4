//! The lanes of both tiers, and their time budgets.

use std::process::{Command, Stdio};
use std::sync::OnceLock;
use std::time::Duration;

use anyhow::{Context, Result, bail};

use super::catalog::{self, Test};
use super::report::{Count, Remainder};
use super::tier::{self, FIRST_TIER_TOOLS, Tier};
use super::{libtest, needs, runner};
use crate::{checkout, disasters, packages, protection, tools};

/// One step of `cargo xtask test`.
pub struct Lane {
    pub name: &'static str,
    pub tier: Tier,
    pub role: Role,
    pub budget: Duration,
    /// Fails with the reason if this machine cannot run the lane. The lane is then skipped.
    pub requires: fn() -> Result<()>,
    pub run: fn(&Run) -> Result<Count>,
    /// The preceding lane, if both run at the same time because this one mostly waits.
    pub beside: Option<&'static str>,
}

/// What a lane is for.
#[derive(Clone, Copy, PartialEq)]
pub enum Role {
    /// It provides what later lanes need. Its failure ends the run.
    Setup,
    /// It runs the tests that the filters select.
    Tests,
    /// It has no names to select, so a run with filters leaves it out.
    Check,
}

const fn lane(
    name: &'static str,
    tier: Tier,
    role: Role,
    seconds: u64,
    run: fn(&Run) -> Result<Count>,
) -> Lane {
    let budget = Duration::from_secs(seconds);
    Lane { name, tier, role, budget, requires: || Ok(()), run, beside: None }
}

/// All lanes, in execution order.
pub const LANES: &[Lane] = &[
    lane("build", Tier::First, Role::Setup, 600, build),
    lane("unit", Tier::First, Role::Tests, 300, unit),
    lane("real", Tier::First, Role::Tests, 300, real),
    lane("tools", Tier::Second, Role::Setup, 400, install_tools),
    lane("fmt", Tier::Second, Role::Check, 20, fmt),
    lane("clippy", Tier::Second, Role::Check, 300, clippy),
    Lane {
        requires: || packages::install(&[("shellcheck", "/usr/bin/shellcheck")]),
        ..lane("shell", Tier::Second, Role::Check, 20, shell)
    },
    lane("doc", Tier::Second, Role::Check, 40, doc),
    lane("rest", Tier::Second, Role::Tests, 1500, rest),
    Lane {
        requires: disasters::machine_is_fit,
        beside: Some("rest"),
        ..lane("seeds", Tier::Second, Role::Check, 300, seeds)
    },
];

/// What the lanes of one run share.
pub struct Run {
    filters: Vec<String>,
    /// The tiers of the lanes that run.
    tiers: Vec<Tier>,
    selected: OnceLock<Vec<Test>>,
}

impl Run {
    pub fn new(lanes: &[&Lane], filters: Vec<String>) -> Self {
        let tiers = lanes.iter().map(|lane| lane.tier).collect();
        Self { filters, tiers, selected: OnceLock::new() }
    }

    /// Returns the tests of both tiers that the filters select. The first call compiles them.
    fn selected(&self) -> Result<&[Test]> {
        if let Some(selected) = self.selected.get() {
            return Ok(selected);
        }
        let mut tests = catalog::build_and_list()?;
        tier::check_list(&tests)?;

        if !self.filters.is_empty() {
            tests.retain(|test| self.filters.iter().any(|text| test.to_string().contains(text)));
        }
        if tests.is_empty() {
            bail!("no test's name contains {}", self.filters.join(" or "));
        }
        if !tests.iter().any(|test| self.tiers.iter().any(|tier| tier.has(test))) {
            bail!("the selected tests are all in the other tier: add --all");
        }
        Ok(self.selected.get_or_init(|| tests))
    }

    fn tests_of(&self, tier: Tier) -> Result<Vec<Test>> {
        Ok(self.selected()?.iter().filter(|test| tier.has(test)).cloned().collect())
    }

    /// Counts the selected tests of the second tier, if that tier does not run.
    pub fn remainder(&self) -> Option<Remainder> {
        if self.tiers.contains(&Tier::Second) {
            return None;
        }
        let second = self.selected.get()?.iter().filter(|test| Tier::Second.has(test));
        let (seeded, others): (Vec<_>, Vec<_>) = second.partition(|test| Tier::First.has(test));
        Some(Remainder { tests: others.len(), seeded_tests: seeded.len() })
    }
}

fn build(run: &Run) -> Result<Count> {
    run.selected()?;
    Ok(Count::default())
}

fn unit(run: &Run) -> Result<Count> {
    let mut tests = run.tests_of(Tier::First)?;
    tests.retain(|test| !test.runs_real_servers());
    Ok(run_possible(tests, Tier::First))
}

fn real(run: &Run) -> Result<Count> {
    let mut tests = run.tests_of(Tier::First)?;
    tests.retain(Test::runs_real_servers);
    if !tests.is_empty() {
        tools::install_named(&FIRST_TIER_TOOLS)?;
        needs::install_iproute2()?;
    }

    Ok(run_possible(tests, Tier::First))
}

fn rest(run: &Run) -> Result<Count> {
    Ok(run_possible(run.tests_of(Tier::Second)?, Tier::Second))
}

/// Runs the tests, and reports those that this machine cannot run as skipped.
fn run_possible(mut tests: Vec<Test>, tier: Tier) -> Count {
    let skipped = needs::skip_impossible(&mut tests);
    Count { skipped, ..runner::run(tests, tier) }
}

fn install_tools(run: &Run) -> Result<Count> {
    run.selected()?;
    tools::install_for_tests()?;
    needs::install_iproute2()?;
    // faketime shifts the clocks of commands. The manual's commands use jq.
    packages::install(&[("faketime", "/usr/bin/faketime"), ("jq", "/usr/bin/jq")])?;
    Ok(Count::default())
}

fn fmt(_: &Run) -> Result<Count> {
    let mut cargo = checkout::cargo();
    cargo.args(["fmt", "--all", "--check"]);
    must_succeed(cargo)?;
    let mut gofmt = Command::new("gofmt");
    gofmt.args(["-l", "tools/go"]).current_dir(checkout::root());
    let output = checkout::run_quietly(&mut gofmt)?;
    if !output.stdout.is_empty() {
        let files = String::from_utf8_lossy(&output.stdout).into_owned();
        bail!("not formatted; run `gofmt -w` on\n{}", files.trim_end());
    }
    Ok(Count::default())
}

fn clippy(_: &Run) -> Result<Count> {
    let mut cargo = checkout::cargo();
    cargo
        .args(["clippy", "--workspace", "--all-targets", "--locked", "--", "-D", "warnings"])
        // Nothing is linked here, and building libFuzzer would take a C++ compiler.
        .env("CUSTOM_LIBFUZZER_PATH", "/unused/libfuzzer.a");
    must_succeed(cargo)?;
    let mut vet = tools::go("vet", "oracle");
    vet.arg(".");
    must_succeed(vet)?;
    let mut oxlint = Command::new(tools::folder("oxlint")?.join("oxlint"));
    oxlint.args(["--deny-warnings", "crates"]).current_dir(checkout::root());
    must_succeed(oxlint)
}

fn shell(_: &Run) -> Result<Count> {
    let mut find = Command::new("find");
    find.args(["crates", "dist", "xtask", "-name", "*.sh", "-exec"]);
    find.args(["shellcheck", "--severity=warning", ".ci/run", "{}", "+"])
        .current_dir(checkout::root());
    must_succeed(find)
}

fn doc(_: &Run) -> Result<Count> {
    let mut cargo = catalog::cargo_test();
    cargo.args(["--doc", "--no-fail-fast"]).stderr(Stdio::inherit());
    let output = cargo.output().with_context(|| checkout::missing(&cargo))?;
    let printed = String::from_utf8_lossy(&output.stdout);
    print!("{printed}");

    let count = libtest::count(&printed);
    if !output.status.success() && count.failed == 0 {
        bail!("`{}` failed ({})", checkout::show(&cargo), output.status);
    }
    Ok(count)
}

/// The seeds of the disaster test that every run includes: two lost members beside a learner, two
/// lost static pods, a changed password and key with a wrong first command, and a rollback before
/// the loss of all disks.
const DISASTER_SEEDS: &[&str] = &["4", "9", "22", "24"];
/// The seed of the protection test that every run includes: the writer, its member and the store
/// stop at once.
const PROTECTION_SEEDS: &[&str] = &["32"];

fn seeds(_: &Run) -> Result<Count> {
    let rekindle = checkout::build_workspace("rekindle")?;
    let tests = [
        (disasters::command(&rekindle)?, DISASTER_SEEDS),
        (protection::command(&rekindle)?, PROTECTION_SEEDS),
    ];
    // Seeds mostly wait, so both tests run at the same time.
    let mut running = Vec::new();
    for (mut test, seeds) in tests {
        running.push((test.args(["--only", &seeds.join(",")]).spawn()?, seeds));
    }
    let (mut passed, mut failed) = (0, 0);
    for (mut test, seeds) in running {
        if test.wait()?.success() {
            passed += seeds.len() as u64;
        } else {
            failed += 1;
        }
    }
    Ok(Count::new(passed, failed))
}

/// Runs a command without capturing its output, and fails if the command fails.
fn must_succeed(mut command: Command) -> Result<Count> {
    let status = command.status().with_context(|| checkout::missing(&command))?;
    if !status.success() {
        bail!("`{}` failed ({status})", checkout::show(&command));
    }
    Ok(Count::default())
}
