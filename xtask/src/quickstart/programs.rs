//! Finds or builds the programs that the demonstration runs.

use std::env;
use std::ops::RangeInclusive;
use std::path::PathBuf;
use std::process::Command;
use std::thread;

use anyhow::{Result, anyhow};

use crate::prerequisites::{self, C_COMPILER, GO, Prerequisite, Release};
use crate::{checkout, tools};

const SUPPORTED_ETCD: RangeInclusive<Release> = (3, 4)..=(3, 7);

/// The entry in `tools/versions` that is used if `PATH` has no supported etcd. Most tests use it too.
pub const PINNED_ETCD: &str = "etcd-3.7";

const GO_FOR_ETCD: Prerequisite = Prerequisite {
    advice: "put etcd 3.4 to 3.7 in PATH, or install Go 1.26 or newer (https://go.dev/dl) to build it",
    ..GO
};

/// The paths of the two binaries.
pub struct Programs {
    pub rekindle: PathBuf,
    pub etcd: PathBuf,
}

/// Checks for missing tools, and then builds rekindle and, if there is none, etcd.
pub fn get() -> Result<Programs> {
    let etcd = match etcd_in_path() {
        Some(etcd) => Some(etcd),
        None => tools::installed(PINNED_ETCD)?.map(|folder| folder.join("etcd")),
    };
    let needed: &[_] = if etcd.is_some() { &[C_COMPILER] } else { &[C_COMPILER, GO_FOR_ETCD] };
    prerequisites::check("quickstart", needed)?;
    let built = if etcd.is_some() { "rekindle" } else { "rekindle and etcd" };
    println!("Building {built}. The first build takes 10 to 20 minutes on 2 cores.");
    thread::scope(|threads| {
        let etcd = threads.spawn(|| etcd.map_or_else(build_etcd, Ok));
        let rekindle = checkout::build_workspace("rekindle")?;
        let etcd = etcd.join().map_err(|_| anyhow!("building etcd panicked"))??;
        Ok(Programs { rekindle, etcd })
    })
}

/// Returns the etcd in `PATH` if it is supported, and otherwise prints why it is not used.
fn etcd_in_path() -> Option<PathBuf> {
    let etcd = prerequisites::find("etcd")?;
    // The members also run without the user's variables, which a wrapper script may depend on.
    let mut version = Command::new(&etcd);
    version.arg("--version").env_clear().envs(env::var_os("PATH").map(|path| ("PATH", path)));
    match check_supported(prerequisites::release_of(&mut version)) {
        Ok(()) => Some(etcd),
        Err(reason) => {
            println!("Not using {}: {reason}.", etcd.display());
            None
        }
    }
}

fn check_supported(release: Option<Release>) -> Result<(), String> {
    match release {
        Some(release) if SUPPORTED_ETCD.contains(&release) => Ok(()),
        Some((major, minor)) => Err(format!("etcd {major}.{minor} is not supported")),
        None => Err("it does not report its version".to_owned()),
    }
}

/// Builds etcd in another process, whose progress would otherwise mix with cargo's.
fn build_etcd() -> Result<PathBuf> {
    checkout::run_quietly(Command::new(env::current_exe()?).args(["tools", PINNED_ETCD]))?;
    let folder = tools::installed(PINNED_ETCD)?;
    Ok(folder.ok_or_else(|| anyhow!("{PINNED_ETCD} was not installed"))?.join("etcd"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_etcd_3_4_to_3_7_is_taken_from_path() {
        for release in [(3, 4), (3, 7)] {
            assert_eq!(check_supported(Some(release)), Ok(()));
        }
        for release in [None, Some((2, 5)), Some((3, 3)), Some((3, 8)), Some((4, 5))] {
            assert!(check_supported(release).is_err(), "{release:?}");
        }
    }
}
