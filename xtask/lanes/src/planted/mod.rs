//! Mutation testing with deliberately planted bugs. The test suite must detect each one.

mod bugs;
mod disasters;

use std::collections::BTreeSet;
use std::fs;
use std::path::PathBuf;
use std::process::{Command as Process, ExitCode, Stdio};
use std::time::{Instant, SystemTime};

use anyhow::{Context, Result, bail};
use lexopt::{Arg, Parser};
use xtask::checkout;

use crate::Command;
use bugs::{BUGS, Bug};

pub const COMMAND: Command = Command {
    name: "planted",
    help: "
Usage: cargo xtask planted [--disasters] [WORD...]

Copies the files tracked by git to target/planted, plants one bug at a time there, and runs the
tests that must detect it. Fails if any bug goes undetected. With WORDs, plants only the bugs whose
name contains one of them. Takes a few minutes to start, then up to several minutes per bug.

--disasters plants faults of the recovery procedures instead, and runs up to five seeds of the
disaster test that can reach each. It requires root, and takes a few minutes per bug.",
    run,
};

fn run(mut args: Parser) -> Result<ExitCode> {
    let mut words = Vec::new();
    let mut runs_disasters = false;
    while let Some(arg) = args.next()? {
        match arg {
            Arg::Long("disasters") => runs_disasters = true,
            Arg::Value(word) => words.push(word.to_string_lossy().into_owned()),
            other => return Err(other.unexpected().into()),
        }
    }
    let wanted =
        |bug: &&Bug| words.is_empty() || words.iter().any(|it| bug.name.contains(it.as_str()));
    let all = if runs_disasters { disasters::BUGS } else { BUGS };
    let bugs: Vec<_> = all.iter().filter(wanted).collect();
    let copy = Copy::make(runs_disasters)?;
    // Tests that already fail without a bug cannot detect one.
    let tests = bugs.iter().filter(|_| !runs_disasters).map(|bug| bug.tests);
    for tests in tests.collect::<BTreeSet<_>>() {
        if copy.fail(tests)? {
            bail!("these tests fail without a planted bug: {}", tests.join(" "));
        }
    }
    let mut missed = 0;
    for bug in &bugs {
        let began = Instant::now();
        let found = copy.finds(bug)?;
        missed += usize::from(!found);
        let word = if found { "found" } else { "NOT FOUND" };
        println!("{word} after {:.0} s: {}", began.elapsed().as_secs_f64(), bug.name);
    }
    println!("{} of {} planted bugs found", bugs.len() - missed, bugs.len());
    Ok(if missed == 0 { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

/// A copy of the checkout in which bugs are planted.
struct Copy {
    folder: PathBuf,
    /// Whether a bug's tests are seeds of the disaster test.
    runs_disasters: bool,
}

impl Copy {
    fn make(runs_disasters: bool) -> Result<Self> {
        let folder = checkout::root().join("target/planted");
        let source = folder.join("checkout");
        if source.exists() {
            fs::remove_dir_all(&source)?;
        }
        let mut git = Process::new("git");
        git.args(["ls-files", "-z"]).current_dir(checkout::root());
        let listed = checkout::run_quietly(&mut git)?.stdout;
        for name in listed.split(|byte| *byte == 0).filter(|name| !name.is_empty()) {
            let name = String::from_utf8(name.to_vec())?;
            let (from, to) = (checkout::root().join(&name), source.join(&name));
            // git also lists files whose deletion is not committed yet.
            if from.is_file() {
                fs::create_dir_all(to.parent().unwrap_or(&source))?;
                // Preserve the modification time, so that cargo does not rebuild unchanged files.
                let status = Process::new("cp").arg("-p").args([&from, &to]).status()?;
                if !status.success() {
                    bail!("copying {name} failed");
                }
            }
        }
        // An earlier run's last build contains a bug, and is newer than the copied file.
        for bug in BUGS.iter().chain(disasters::BUGS) {
            fs::File::open(source.join(bug.file))?.set_modified(SystemTime::now())?;
        }
        Ok(Self { folder, runs_disasters })
    }

    fn cargo(&self) -> Process {
        let mut cargo = checkout::cargo();
        cargo.current_dir(self.folder.join("checkout"));
        cargo.env("CARGO_TARGET_DIR", self.folder.join("target"));
        cargo
    }

    /// Plants a bug, runs its tests, and restores the file. Returns whether the tests failed.
    fn finds(&self, bug: &Bug) -> Result<bool> {
        let path = self.folder.join("checkout").join(bug.file);
        let right = fs::read_to_string(&path).with_context(|| format!("reading {}", bug.file))?;
        fs::write(&path, plant(&right, bug)?)?;
        let found =
            if self.runs_disasters { self.fail_seeds(bug.tests) } else { self.fail(bug.tests) };
        let found = found.with_context(|| format!("planting \"{}\"", bug.name));
        fs::write(&path, right)?;
        found
    }

    /// Returns whether a selected seed fails with the copy's binary, and passes with the checkout's.
    fn fail_seeds(&self, selection: &[&str]) -> Result<bool> {
        let mut build = self.cargo();
        build.args(["build", "--locked", "--quiet", "--bin", "rekindle"]).args(checkout::TESTED);
        checkout::run_quietly(&mut build)?;
        let control = format!("--control={}", checkout::build_workspace("rekindle")?.display());
        let args = [selection, &["--seeds=5", "--fail-fast", &control]].concat();
        Ok(!xtask::disasters::pass(&self.folder.join("target/debug/rekindle"), &args)?)
    }

    /// Returns whether the tests fail. A build failure is an error and does not count as a
    /// detection.
    fn fail(&self, tests: &[&str]) -> Result<bool> {
        let packages: &[&str] = if tests.contains(&"--package") { &[] } else { &checkout::TESTED };
        let mut build = self.cargo();
        build.args(["test", "--locked", "--no-run", "--quiet"]).args(packages).args(tests);
        checkout::run_quietly(&mut build)?;
        let mut test = self.cargo();
        test.args(["test", "--locked", "--quiet"]).args(packages).args(tests);
        test.stdout(Stdio::null()).stderr(Stdio::null());
        Ok(!test.status().with_context(|| checkout::missing(&test))?.success())
    }
}

/// Returns `text` with the bug applied. The code to replace must occur exactly once.
fn plant(text: &str, bug: &Bug) -> Result<String> {
    match text.matches(bug.right).count() {
        1 => Ok(text.replace(bug.right, bug.wrong)),
        count => bail!(
            "\"{}\": the code to replace occurs {count} times in {}: update xtask/lanes/src/planted/bugs.rs",
            bug.name,
            bug.file
        ),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn text_of(file: &str) -> String {
        fs::read_to_string(checkout::root().join(file)).unwrap()
    }

    /// Keeps the list of bugs in step with the code.
    #[test]
    fn every_bug_can_be_planted() {
        for bug in BUGS.iter().chain(disasters::BUGS) {
            let planted = plant(&text_of(bug.file), bug).unwrap();
            assert_ne!(planted, text_of(bug.file), "{}", bug.name);
        }
        let names: BTreeSet<_> = BUGS.iter().map(|bug| bug.name).collect();
        assert_eq!(names.len(), BUGS.len());
        assert!(BUGS.len() >= 20);
    }
}
