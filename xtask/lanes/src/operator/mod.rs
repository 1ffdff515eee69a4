//! Tests the operator on a Kubernetes node with a real API server, kubelet and etcd.
//!
//! Each printed line reports an observed result. The test stops at the first failure.

mod disaster;
mod fleet;
mod hardship;
mod helm;
mod image;
mod interposed;
mod node;
mod resources;
mod statefulset;
mod statefulset_cluster;
mod statefulset_faults;
mod statefulset_member;
mod statefulset_obstacles;
mod steps;
mod storage;
mod upgrade;

use std::path::Path;
use std::process::ExitCode;
use std::time::Duration;

use anyhow::{Result, ensure};
use lexopt::{Arg, Parser, ValueExt};
use xtask::interrupt::Interrupt;
use xtask::{checkout, tools};

use crate::Command;
use image::Packaged;
use node::Node;
use steps::Trial;

pub const COMMAND: Command = Command {
    name: "operator",
    help: "
Usage: cargo xtask operator [--away MINUTES | --fleet | --statefulset [--from STEP] | --upgrade FILE] [--image FILE] [--keep]

Requires root. Installs the Debian packages age, containerd, runc, containernetworking-plugins and iptables if they are
missing. Without micromamba, the first run builds Kubernetes from its Go module (about 15 minutes). The node runs in
separate namespaces and stops when this command exits.

The test:
  - installs the operator from its own manifests, creates a configuration and waits for the first backup record
  - requests backups to the node and to a bucket, with a missing, a wrong and a correct Secret
  - applies invalid resources
  - kills the operator at each of its API calls, and runs two replicas
  - deletes a namespace and restores it with put-back
  - stops the API server, destroys etcd's data and recovers it with the files on the node
  - reboots the node
  - installs, upgrades and uninstalls the Helm chart

  --away MINUTES  Duration of the API server outage (default: 1)
  --fleet         Instead of the test, measure the cost of 200 configurations for 10 clusters
  --statefulset   Instead of the test, restore a StatefulSet in the shape of Bitnami's chart. After the setup, the steps are:
                    quorum       a restore of a cluster with quorum is refused
                    unconfirmed  a plan that is not confirmed changes nothing
                    unreachable  a cluster that the Jobs cannot reach is refused
                    armed        a confirmation that led to a refusal does not start the restore later
                    rejected     Jobs that would be rejected are found early, or lead to a rollback without Jobs
                    destroyed    two volumes are destroyed, and kubectl rekindle restores to a chosen second
                    killed       the operator is killed in each phase, and the StatefulSet is scaled up meanwhile
                    rollback     the restored members cannot form a cluster, and the old data is put back
                    clone        the backup is restored into a new, empty StatefulSet
                    ordered      an OrderedReady StatefulSet without quorum is restored
                    member       single members are replaced: a corrupt, an emptied and a new volume, and a removed member
                    plain-member a removed member of a plain template returns; without quorum, the advice is run
                    older-crd    the previous release's CRD rejects the request for one member
                    charts       a member is replaced in the templates of the other tested charts
  --upgrade FILE  Instead of the test, upgrade an installation of the earlier release's binary FILE
  --from STEP     With --statefulset, skip the steps before this one
  --keep          After a failure, print the node's directory and keep the node running until Ctrl-C
  --image FILE    Import and use an image from `cargo xtask package` (rekindle-VERSION[-ARCH].oci.tar).
                  By default, the operator and its agents run the binary that was just built.",
    run,
};

const ETCD: &str = "etcd-3.6";
const KUBERNETES: &str = "kubernetes-1.34";

fn run(mut args: Parser) -> Result<ExitCode> {
    let (mut of_fleet, mut away, mut packaged) = (false, 1, None);
    let (mut of_statefulset, mut from, mut keep) = (false, None, false);
    let mut earlier = None;
    while let Some(arg) = args.next()? {
        match arg {
            Arg::Long("fleet") => of_fleet = true,
            Arg::Long("statefulset") => of_statefulset = true,
            Arg::Long("from") => from = Some(statefulset::scenario(&args.value()?.string()?)?),
            Arg::Long("upgrade") => earlier = Some(std::fs::canonicalize(args.value()?)?),
            Arg::Long("keep") => keep = true,
            // Internal: the test runs this inside the node.
            Arg::Long("interposed") => return interposed::run(args.raw_args()?),
            Arg::Long("away") => away = args.value()?.parse()?,
            Arg::Long("image") => packaged = Some(Packaged::read(Path::new(&args.value()?))?),
            other => return Err(other.unexpected().into()),
        }
    }
    ensure!(!(of_fleet && of_statefulset), "--fleet and --statefulset cannot be used together");
    ensure!(from.is_none() || of_statefulset, "--from requires --statefulset");
    let interrupt = Interrupt::listen()?;
    node::install_packages()?;
    let programs = [
        tools::folder(KUBERNETES)?,
        tools::folder(ETCD)?,
        tools::folder("minio")?,
        tools::folder("helm")?,
    ];
    let rekindle = checkout::build_workspace("rekindle")?;
    interrupt.check()?;
    let mut made =
        if packaged.is_some() { String::new() } else { image::built(image::BUILT, &rekindle)? };
    let scratch = tempfile::tempdir()?;
    if of_statefulset {
        made += &image::like_bitnami(&tools::folder(ETCD)?, scratch.path())?;
    }
    if let Some(earlier) = &earlier {
        made += &image::built(image::EARLIER, earlier)?;
    }
    let node = Node::begin(&programs, &made, &interrupt)?;
    let image = match packaged {
        Some(packaged) => packaged.import(&node)?,
        None => image::BUILT.to_owned(),
    };
    let trial = Trial::new(node, image, rekindle, interrupt, Duration::from_secs(60 * away));
    let result = if of_statefulset {
        statefulset::run(&trial, from.unwrap_or(0))
    } else if let Some(earlier) = &earlier {
        trial.upgrade(earlier)
    } else if of_fleet {
        trial.fleet()
    } else {
        trial.run()
    };
    let Err(error) = result else { return Ok(ExitCode::SUCCESS) };
    eprintln!("{}", trial.logs());
    if of_statefulset {
        eprintln!("{}", statefulset::diagnostics(&trial));
    }
    eprintln!("error: {error:#}");
    if keep {
        wait_for_interrupt(&trial);
    }
    Ok(ExitCode::FAILURE)
}

/// Keeps the node running until Ctrl-C, so that a failure can be examined.
fn wait_for_interrupt(trial: &Trial) {
    let directory = trial.node.path("");
    eprintln!(
        "The node is in {0}. Run {0}kubectl or {0}enter COMMAND. Press Ctrl-C to stop it.",
        directory.display()
    );
    while trial.interrupt.check().is_ok() {
        std::thread::sleep(Duration::from_millis(200));
    }
}
