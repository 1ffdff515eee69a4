//! Tests the operator on a Kubernetes node with a real API server, kubelet and etcd.
//!
//! Each printed line reports an observed result. The test stops at the first failure.

mod disaster;
mod fleet;
mod hardship;
mod image;
mod interposed;
mod resources;
mod steps;
mod storage;

use std::path::Path;
use std::process::ExitCode;
use std::time::Duration;

use anyhow::Result;
use lexopt::{Arg, Parser, ValueExt};

use crate::interrupt::Interrupt;
use crate::node::machine::{self, Node};
use crate::node::{ETCD, KUBERNETES};
use crate::{Command, checkout, tools};
use image::Packaged;
use steps::Trial;

pub const COMMAND: Command = Command {
    name: "operator",
    summary: "Install the operator on a real Kubernetes node and test it, including disaster recovery",
    help: "
Usage: cargo xtask operator [--fleet | --away MINUTES] [--image FILE]

Has the same requirements as `cargo xtask node`, plus MinIO. The test:
  - installs the operator from its own manifests, creates a configuration and waits for the first backup record
  - requests backups to the node and to a bucket, with a missing, a wrong and a correct Secret
  - applies invalid resources
  - kills the operator at each of its API calls, and runs two replicas
  - deletes a namespace and restores it with put-back
  - stops the API server, destroys etcd's data and recovers it with the files on the node
  - reboots the node

  --away MINUTES  Duration of the API server outage (default: 1)
  --fleet         Instead of the test, measure the cost of 200 configurations for 10 clusters
  --image FILE    Import and use an image from `cargo xtask package` (rekindle-VERSION-ARCH.oci.tar).
                  By default, the operator and its agents run the binary that was just built.",
    run,
};

fn run(mut args: Parser) -> Result<ExitCode> {
    let (mut of_fleet, mut away, mut packaged) = (false, 1, None);
    while let Some(arg) = args.next()? {
        match arg {
            Arg::Long("fleet") => of_fleet = true,
            // Internal: the test runs this inside the node.
            Arg::Long("interposed") => return interposed::run(args.raw_args()?),
            Arg::Long("away") => away = args.value()?.parse()?,
            Arg::Long("image") => packaged = Some(Packaged::read(Path::new(&args.value()?))?),
            other => return Err(other.unexpected().into()),
        }
    }
    let interrupt = Interrupt::listen()?;
    machine::install_packages()?;
    let programs = [tools::folder(KUBERNETES)?, tools::folder(ETCD)?, tools::folder("minio")?];
    let rekindle = checkout::build_workspace("rekindle")?;
    interrupt.check()?;
    let made = if packaged.is_some() { String::new() } else { image::built(&rekindle)? };
    let node = Node::begin(&programs, &made, &interrupt)?;
    let image = match packaged {
        Some(packaged) => packaged.import(&node)?,
        None => image::BUILT.to_owned(),
    };
    let trial = Trial::new(node, image, rekindle, interrupt, Duration::from_secs(60 * away));
    match if of_fleet { trial.fleet() } else { trial.run() } {
        Ok(()) => Ok(ExitCode::SUCCESS),
        Err(error) => {
            eprintln!("{}\nerror: {error:#}", trial.said());
            Ok(ExitCode::FAILURE)
        }
    }
}
