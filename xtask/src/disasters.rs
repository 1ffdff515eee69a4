//! Builds and runs the disaster test.

// The programs are built without their tests, so the tests of this module run here.
#[cfg(test)]
#[path = "../programs/src/bin/disasters/known_failures.rs"]
mod known_failures;

use std::ffi::OsStr;
use std::path::Path;
use std::process::{Command as Process, ExitCode};

use anyhow::{Context, Result};
use lexopt::Parser;

use crate::{Command, checkout, packages, tools};

pub(crate) const COMMAND: Command = Command {
    name: "disasters",
    summary: "Follow Rekindle's advice after random disasters on real clusters",
    help: "
Usage: cargo xtask disasters [--first-seed N] [--seeds N] [--with TEXT]... [--without TEXT]...
       cargo xtask disasters --only SEED,...
       cargo xtask disasters --gigabyte

Requires root. Each seed chooses a deployment, its earlier life and one or two disasters. The hosts
are namespaces with real etcd and sshd. A program may run a wrong command, and then does what
`rekindle doctor` suggests. The result must be one cluster with the newest data that survived.
A seed in known_failures.txt does not fail the run. See docs/internals/disaster-test.md.

  --first-seed N  The first seed (default 1)
  --seeds N       Number of seeds (default 10)
  --only SEED,... Run exactly these seeds
  --with TEXT     Skip the seeds whose choices lack this text
  --without TEXT  Skip the seeds whose choices have this text
  --list          Print the choices of the seeds, and run nothing
  --at-once N     Number of seeds that run at the same time (default 5)
  --fail-fast     Start no more seeds after a new failure
  --logs DIR      Directory for the log of each seed (default target/disasters)

--gigabyte measures two things with the default settings: the object storage requests of idle
agents, and the downtime of a three-member cluster with 1 GB of data that loses its disks.",
    run,
};

/// Required Debian packages, each with a file that shows that it is installed.
const PACKAGES: [(&str, &str); 4] = [
    ("iproute2", "/usr/sbin/ip"),
    ("openssh-server", "/usr/sbin/sshd"),
    ("openssh-client", "/usr/bin/ssh"),
    ("strace", "/usr/bin/strace"),
];
const TOOLS: [&str; 6] = ["etcd-3.4", "etcd-3.5-old", "etcd-3.5", "etcd-3.6", "etcd-3.7", "minio"];

fn run(mut args: Parser) -> Result<ExitCode> {
    let args: Vec<_> = args.raw_args()?.collect();
    let rekindle = if args.iter().any(|arg| arg == "--gigabyte") {
        checkout::build_rekindle()?
    } else {
        checkout::build_workspace("rekindle")?
    };
    Ok(if pass(&rekindle, &args)? { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

/// Returns whether the binary `rekindle` passes the selected seeds, apart from known failures.
pub fn pass(rekindle: &Path, args: &[impl AsRef<OsStr>]) -> Result<bool> {
    let mut test = command(rekindle)?;
    test.args(args);
    Ok(test.status().with_context(|| checkout::missing(&test))?.success())
}

/// Prepares the machine, builds the test's program, and returns the command that tests `rekindle`.
pub(crate) fn command(rekindle: &Path) -> Result<Process> {
    machine_is_fit()?;
    for tool in TOOLS {
        tools::folder(tool)?;
    }
    let mut test = Process::new(checkout::build_workspace("disasters")?);
    test.arg(rekindle).current_dir(checkout::root());
    Ok(test)
}

/// Fails if namespaces cannot be created or the required packages cannot be installed.
pub fn machine_is_fit() -> Result<()> {
    packages::require_root("network namespaces require root")?;
    packages::install(&PACKAGES)?;
    let mut unshare = Process::new("unshare");
    unshare.args(["--net", "--mount", "--pid", "--fork", "--mount-proc", "true"]);
    checkout::run_quietly(&mut unshare).map(drop)
}
