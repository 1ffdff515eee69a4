//! Installs the servers and tools listed in `tools/versions` into a cache outside the checkout.

mod cache;
mod digest;
mod recipe;
mod versions;

use std::io::{self, Write};
use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Instant;

use anyhow::{Result, bail};
use lexopt::{Arg, Parser};

use crate::prerequisites::Prerequisite;
use crate::{Command, checkout};
pub use cache::place;
use cache::{Cache, Place};
pub use digest::of_files as digest_of;
use recipe::Recipe;
pub use recipe::go;
pub use versions::{Pin, VERSIONS, parse};

pub(crate) const COMMAND: Command = Command {
    name: "tools",
    summary: "Install the pinned versions of the servers that the tests and the quickstart run",
    help: "
Usage: cargo xtask tools [NAME...]
       cargo xtask tools --pin

Installs the tools listed in `tools/versions`, each in a directory NAME-VERSION. The cache is
$REKINDLE_TOOLS if set, otherwise $XDG_CACHE_HOME/rekindle/tools or ~/.cache/rekindle/tools. Without
a NAME, installs everything that the tests need, which excludes Kubernetes, SeaweedFS, Ceph,
Garage, cargo-fuzz, promtool and axe-core. Tools that are already installed are skipped.

Requires Go, npm and the package registries. etcd 3.4 comes from Debian's packages, or from a Go
module (3.4.15) if those are unavailable. SeaweedFS and Garage require micromamba, and Ceph requires
Debian 12. MinIO, Helm and Kubernetes 1.34 come from conda-forge if micromamba is installed, and from
a Go module otherwise.

--pin writes the digest of tools/go/oracle to `tools/versions`. Run it after changing the oracle.",
    run,
};

fn run(mut args: Parser) -> Result<ExitCode> {
    let mut names = Vec::new();
    let mut pin = false;
    while let Some(arg) = args.next()? {
        match arg {
            Arg::Long("pin") => pin = true,
            Arg::Value(name) => names.push(name.to_string_lossy().into_owned()),
            other => return Err(other.unexpected().into()),
        }
    }
    if pin {
        return versions::pin_oracle().map(|()| ExitCode::SUCCESS);
    }
    install_named(&Vec::from_iter(names.iter().map(String::as_str)))?;
    Ok(ExitCode::SUCCESS)
}

/// Returns the directory of a tool's binaries, and installs the tool first if it is missing.
pub fn folder(name: &str) -> Result<PathBuf> {
    let pins = choose(&versions::read()?, &[name])?;
    install(&pins)
}

/// Returns the directory of a tool's binaries if the tool is installed.
pub(crate) fn installed(name: &str) -> Result<Option<PathBuf>> {
    let pins = choose(&versions::read()?, &[name])?;
    pins.first().map_or(Ok(None), |(pin, recipe)| cache::find(pin, recipe.binaries))
}

/// Returns the programs that [`install_named`] needs for the tools that are not installed yet.
pub(crate) fn prerequisites(names: &[&str]) -> Result<Vec<Prerequisite>> {
    let mut needed = Vec::new();
    for (pin, recipe) in choose(&versions::read()?, names)? {
        if cache::find(&pin, recipe.binaries)?.is_none() {
            needed.extend(recipe.prerequisite());
        }
    }
    Ok(needed)
}

/// The version at which a tool is pinned.
pub fn version(name: &str) -> Result<String> {
    let pins = choose(&versions::read()?, &[name])?;
    Ok(pins.into_iter().map(|(pin, _)| pin.version).collect())
}

/// Installs every tool that the tests need.
pub fn install_for_tests() -> Result<()> {
    install_named(&[])
}

/// Installs these tools. Without names, installs all that the tests need.
pub(crate) fn install_named(names: &[&str]) -> Result<()> {
    install(&choose(&versions::read()?, names)?).map(drop)
}

/// Selects the pins with these names. Without names, selects all that the tests need.
fn choose(pins: &[Pin], names: &[&str]) -> Result<Vec<(Pin, &'static Recipe)>> {
    if let Some(unknown) = names.iter().find(|name| !pins.iter().any(|pin| pin.name == **name)) {
        let known: Vec<&str> = pins.iter().map(|pin| pin.name.as_str()).collect();
        bail!("{VERSIONS} has no tool `{unknown}`; it has {}", known.join(", "));
    }
    let mut chosen = Vec::new();
    for pin in pins {
        let recipe = recipe::of(&pin.name)?;
        let wanted = if names.is_empty() { recipe.for_tests } else { names.contains(&&*pin.name) };
        if wanted {
            chosen.push((pin.clone(), recipe));
        }
    }
    Ok(chosen)
}

/// Builds each missing tool, and returns the directory of the last one.
fn install(pins: &[(Pin, &Recipe)]) -> Result<PathBuf> {
    let cache = Cache::open()?;
    let mut folder = PathBuf::new();
    eprintln!("tools in {}", cache.root().display());
    for (pin, recipe) in pins {
        eprint!("  {:<15} {:<17}", pin.name, pin.version);
        folder = cache.folder(pin);
        if cache.has(pin, recipe.binaries) {
            eprintln!(" already installed");
            continue;
        }
        let began = Instant::now();
        let build = |place: &Place| recipe.build(pin, place, &mut progress);
        versions::check_fresh(pin)
            .and_then(|()| cache.fill(pin, recipe.binaries, build))
            .inspect_err(|_| eprintln!())?;
        let megabytes = cache.size(pin)? / 1_000_000;
        eprintln!(" — {:.1} s, {megabytes} MB", began.elapsed().as_secs_f64());
    }
    Ok(folder)
}

/// Appends the current step to the tool's progress line.
fn progress(step: &str) {
    eprint!(" {step}");
    // A failure to show progress must not stop the build.
    let _ = io::stderr().flush();
}

/// Returns the directory of the oracle's sources.
fn oracle_sources() -> PathBuf {
    checkout::root().join("tools/go/oracle")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn pins(text: &str) -> Vec<Pin> {
        parse(text).unwrap()
    }

    #[track_caller]
    fn check_choice(names: &[&str], expected: Result<&[&str], &str>) {
        let pins = pins("etcd-3.6 3.6.16\noracle 1\ncargo-fuzz 0.13.2\n");
        let chosen = choose(&pins, names);
        match expected {
            Ok(expected) => {
                let chosen: Vec<String> =
                    chosen.unwrap().into_iter().map(|(pin, _)| pin.name).collect();
                assert_eq!(chosen, expected);
            }
            Err(part) => assert!(chosen.unwrap_err().to_string().contains(part)),
        }
    }

    #[test]
    fn tools_are_chosen_by_name_or_all_that_tests_need() {
        check_choice(&[], Ok(&["etcd-3.6", "oracle"]));
        check_choice(&["cargo-fuzz"], Ok(&["cargo-fuzz"]));
        check_choice(&["oracle", "etcd-3.6"], Ok(&["etcd-3.6", "oracle"]));
        check_choice(&["etcd-3.3"], Err("no tool `etcd-3.3`; it has etcd-3.6, oracle, cargo-fuzz"));
    }

    #[test]
    fn every_pinned_tool_has_a_recipe() {
        for pin in versions::read().unwrap() {
            assert!(recipe::of(&pin.name).is_ok(), "{}", pin.name);
        }
    }
}
