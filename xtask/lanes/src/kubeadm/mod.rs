//! Follows the manual on a kubeadm cluster of three control-plane nodes, through one incident after another.
//!
//! Each printed line reports an observed result. The lane stops at the first scenario that fails.

mod at_rest;
mod checks;
mod deletion;
mod drill;
mod earlier_time;
pub mod lab;
mod lost_disks;
mod lost_hosts;
mod lost_site;
mod maintenance;
pub mod manual;
mod messages;
mod new_hosts;
mod past;
pub mod probes;
pub mod rebuild;
pub mod replace;
mod start;

use std::fs;
use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Instant;

use anyhow::{Context, Result};
use lexopt::{Arg, Parser, ValueExt};
use xtask::interrupt::Interrupt;
use xtask::{checkout, packages};

use crate::Command;
use lab::Lab;
use manual::Administrator;

pub const COMMAND: Command = Command {
    name: "kubeadm",
    help: "
Usage: cargo xtask kubeadm [SCENARIO...] [--rekindle FILE] [--keep DIR]

Requires root, hybrid cgroups, and Debian 12 with systemd, dbus, OpenSSH, iproute2, procps, curl and gcc. Installs no
package. Without micromamba, the first run builds Kubernetes from its Go module (about 15 minutes).

Boots three hosts in separate namespaces, each with systemd, sshd, containerd and a kubelet, and joins them with kubeadm
behind a load balancer. The hosts have the leftovers of an upgrade. Encryption at rest and an audit policy were added to
their manifests by hand, with files outside /etc/kubernetes.

Runs `start`, and then the commands of docs/incident.md in the other scenarios, or only in the named ones, in the given
order:

  start         docs/start.md on the first host, with the service user; the agent's drill starts the static pod's etcd,
                not that of a look-alike pod, and the archive has the files that each host needs
  before-fix    all disks are lost while the first node has kubeadm's manifest, so it starts an empty cluster
  one-disk      the second node's disk is lost, and then the first node's
  two-disks     the disks of the first two nodes are lost
  kubelets      the same, and then all kubelets restart without an API server
  three-disks   all disks are lost
  earlier-time  the healthy cluster returns to an earlier time; measures how long kubectl cannot write
  by-hand       the same with a script of the usual manual procedure, for comparison
  rollback      a finished return to an earlier time is rolled back; a new pod starts on every node without further help
  certificates  kubeadm renews all certificates
  first-node    the first node is gone, with its agent, and is restored by hand
  all-nodes     all nodes are gone, and are restored by hand
  rejoin        the first node runs kubeadm reset, and joins again
  undo          a namespace with running pods is deleted, a Deployment is deleted, and one is changed
  same-name     every host gets an agent; the second is gone, and `rekindle replace --host` replaces it under constant writes
  new-name      the same with a new name and address, after a rotation of the encryption key, and killed once
  grow-back     two nodes are gone; `recover` excludes them, and `replace --host` adds two new ones under constant writes
  same-site     all nodes are gone; measures the time until kubectl writes, with a script and then with `rekindle rebuild`
  new-site      `rekindle rebuild` with new names, addresses and endpoint, killed three times. It must be the last scenario

After each, no object is missing, a Deployment scales on every node, every API server gives the same answer, and backups
have resumed. Except in before-fix, no member may answer from an empty cluster at any time.

  --rekindle FILE  Test this binary instead of building one. Use a release build to measure.
  --keep DIR       Create the cluster in DIR and leave it running, or use the one that runs there. DIR/transcript.log has
                   the commands and their output. `DIR/lab.sh on 1 bash` opens a shell, and `DIR/lab.sh down` stops all.",
    run,
};

/// Causes an incident and repairs it. Returns what was observed.
type Scenario = fn(&Administrator) -> Result<String>;

/// The scenario that always runs first.
const START: &str = "start";
/// The only scenario in which a member starts an empty cluster.
const BEFORE_FIX: &str = "before-fix";

const SCENARIOS: [(&str, Scenario); 18] = [
    (BEFORE_FIX, lost_disks::all_before_fix),
    ("one-disk", lost_disks::one),
    ("two-disks", lost_disks::two),
    ("kubelets", lost_disks::two_with_new_kubelets),
    ("three-disks", lost_disks::three),
    ("earlier-time", earlier_time::with_recover),
    ("by-hand", earlier_time::by_hand),
    ("rollback", earlier_time::roll_back),
    ("certificates", maintenance::renew_certificates),
    ("first-node", lost_hosts::first),
    ("all-nodes", lost_hosts::all),
    // After the restore of the hosts, this also shows that kubeadm finds all its files.
    ("rejoin", maintenance::reset_and_join),
    ("undo", deletion::undo),
    // The scenarios above expect the first names, and an agent only on the first host.
    ("same-name", new_hosts::with_same_name),
    ("new-name", new_hosts::with_new_name),
    ("grow-back", new_hosts::grow_back),
    ("same-site", lost_site::with_same_names),
    ("new-site", lost_site::with_new_names),
];

fn run(mut args: Parser) -> Result<ExitCode> {
    let (mut scenarios, mut rekindle, mut keep) = (Vec::new(), None, None);
    let mut names_start = false;
    while let Some(arg) = args.next()? {
        match arg {
            Arg::Long("rekindle") => {
                let file = PathBuf::from(args.value()?);
                let found = fs::canonicalize(&file);
                rekindle = Some(found.with_context(|| format!("cannot find {}", file.display()))?);
            }
            Arg::Long("keep") => keep = Some(PathBuf::from(args.value()?)),
            Arg::Value(name) if name == START => names_start = true,
            Arg::Value(name) => scenarios.push(scenario(&name.string()?)?),
            other => return Err(other.unexpected().into()),
        }
    }
    if scenarios.is_empty() && !names_start {
        scenarios.extend(SCENARIOS);
    }
    packages::require_root("the test cluster requires root")?;
    let rekindle = rekindle.map_or_else(|| checkout::build_workspace("rekindle"), Ok)?;
    let lab = Lab::open(keep.as_deref(), Interrupt::listen()?)?;
    let admin = Administrator::new(&lab, rekindle);
    let result = run_scenarios(&admin, &scenarios);
    if result.is_err() {
        eprintln!("{}", lab.diagnostics());
    }
    let faults = admin.faults.take();
    for fault in &faults {
        eprintln!("error: {fault}");
    }
    result.map(|()| if faults.is_empty() { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

fn scenario(name: &str) -> Result<(&'static str, Scenario)> {
    let found = SCENARIOS.into_iter().find(|(known, _)| *known == name);
    let names = SCENARIOS.map(|(name, _)| name).join(", ");
    found.with_context(|| format!("unknown scenario `{name}`; the scenarios are {START}, {names}"))
}

fn run_scenarios(admin: &Administrator, scenarios: &[(&str, Scenario)]) -> Result<()> {
    step(admin.lab, START, || start::prepare(admin))?;
    for (name, scenario) in scenarios {
        step(admin.lab, name, || {
            let before = checks::objects(admin.lab)?;
            let (observed, empty) = probes::empty_answers(admin.lab, || scenario(admin))?;
            // That the probe finds the empty cluster in one scenario shows that it works.
            anyhow::ensure!(
                empty.is_empty() != (*name == BEFORE_FIX),
                "the members that answered from an empty cluster are {empty:?}"
            );
            checks::cluster_works(admin, &before)?;
            Ok(observed)
        })?;
    }
    Ok(())
}

fn step(lab: &Lab, name: &str, work: impl FnOnce() -> Result<String>) -> Result<()> {
    lab.note(&format!("===== {name}"));
    let began = Instant::now();
    let observed = work().with_context(|| format!("scenario `{name}`"))?;
    println!("{name:<12} {:>4} s  {observed}", began.elapsed().as_secs());
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_help_lists_every_scenario() {
        for (name, _) in SCENARIOS {
            assert!(COMMAND.help.contains(&format!("\n  {name} ")), "{name}");
        }
    }
}
