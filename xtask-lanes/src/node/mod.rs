//! Tests a real Kubernetes node with a kubeadm layout: its etcd is continuously backed up, destroyed and recovered.
//!
//! Each printed line reports an observed result. The test stops at the first failure.

mod deletion;
pub mod machine;
mod steps;

use std::process::ExitCode;

use anyhow::Result;
use lexopt::Parser;
use xtask::interrupt::Interrupt;
use xtask::{checkout, tools};

use crate::Command;
use machine::Node;
use steps::Trial;

pub const COMMAND: Command = Command {
    name: "node",
    help: "
Usage: cargo xtask node

Requires root. Installs the Debian packages containerd, runc, containernetworking-plugins and iptables if they are
missing. The first run builds Kubernetes from its Go module (about 15 minutes). The node runs in separate namespaces
and stops when this command exits.

The test uses the commands in docs/incident.md:
  1. An agent continuously backs up the node's etcd while objects are created.
  2. The etcd data is deleted, and the kubelet starts an empty cluster.
  3. An invalid flag prevents etcd from starting, and the recovery attempt is rolled back.
  4. `rekindle recover` restores the state just before the data loss, and every object is compared.
  5. `rekindle undo` and `rekindle put-back` restore a deleted namespace and a deleted or changed object.",
    run,
};

pub const ETCD: &str = "etcd-3.6";
pub const KUBERNETES: &str = "kubernetes-1.34";

fn run(mut args: Parser) -> Result<ExitCode> {
    if let Some(arg) = args.next()? {
        return Err(arg.unexpected().into());
    }
    let interrupt = Interrupt::listen()?;
    machine::install_packages()?;
    let programs = [tools::folder(KUBERNETES)?, tools::folder(ETCD)?];
    let rekindle = checkout::build_workspace("rekindle")?;
    interrupt.check()?;
    let node = Node::begin(&programs, "", &interrupt)?;
    let trial = Trial::new(node, rekindle, interrupt)?;
    match trial.run() {
        Ok(()) => Ok(ExitCode::SUCCESS),
        Err(error) => {
            eprintln!("{}\nerror: {error:#}", trial.said().trim_end());
            Ok(ExitCode::FAILURE)
        }
    }
}
