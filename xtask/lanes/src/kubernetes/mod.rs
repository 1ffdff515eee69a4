//! Commands that generate the Kubernetes type table and test object decoding and `put-back`.

mod live;
mod put_back;
mod samples;
mod schema;
mod server;
mod undo;
mod yaml;

use std::process::ExitCode;

use anyhow::Result;
use lexopt::{Arg, Parser};
use serde_json::Value;
use xtask::interrupt::Interrupt;

use crate::Command;

pub const OBJECTS: Command = Command {
    name: "kubernetes-objects",
    help: "
Usage: cargo xtask kubernetes-objects [--samples] [KUBERNETES...]

Runs three checks:
  1. Compares our YAML output with that of the library that kubectl uses.
  2. Decodes the samples that Kubernetes publishes (every kind, with every field set) and compares their JSON and YAML.
  3. Starts a real API server for each KUBERNETES (default: kubernetes-1.34) and creates an object of every resource.
     Compares the objects in etcd with kubectl's output, both unencrypted and with each encryption provider.

  --samples  Skip the third check",
    run: run_objects,
};

pub const PUT_BACK: Command = Command {
    name: "put-back",
    help: "
Usage: cargo xtask put-back [KUBERNETES]

Starts a real API server (default: kubernetes-1.34), creates an object of every resource, backs up its etcd and
deletes a namespace. Then runs `rekindle put-back`, kills it midway, and reruns it until nothing is left to restore.
Compares every field of every object with the original, and checks that all other keys are unchanged.
Finally, checks that an object modified after the plan was shown is not overwritten.",
    run: run_put_back,
};

fn run_put_back(mut args: Parser) -> Result<ExitCode> {
    let mut version = "kubernetes-1.34".to_owned();
    while let Some(arg) = args.next()? {
        match arg {
            Arg::Value(name) => version = name.to_string_lossy().into_owned(),
            other => return Err(other.unexpected().into()),
        }
    }
    put_back::check(&version, &Interrupt::listen()?)?;
    Ok(ExitCode::SUCCESS)
}

pub const UNDO: Command = Command {
    name: "undo",
    help: "
Usage: cargo xtask undo [PART...] [KUBERNETES]

Requires root. Starts a real API server and controller manager (default: kubernetes-1.34), and a client that deletes Secrets
and ConfigMaps throughout. Runs all or the named parts:

  churn      Finds two bad patches with `history --since`. Undoes a deletion, but not an earlier one in that namespace.
  pruning    Undoes deletions in a namespace in which Helm prunes old revisions. With only those, `undo` must refuse.
  machines   Gives a Node that has registered again its label and taint. Stops the deletion of a claim that would lose its disk.
  namespace  Deletes a namespace and a CRD. A minute after `rekindle undo`, every object must equal the original. Repeats
             this while the namespace is terminating. Then checks `put-back`, the drill of encrypted Secrets, and the
             manual's recipe for kubectl on a restore point.
  helm       Undoes `helm uninstall` of an operator, with and without --keep-history, and upgrades the release.
  revert     Reverts a change to 200 objects with `put-back --until`, and keeps later edits.
  accounting Reverts a period with a Node's label and taint, an autoscaler, finished work, immutable fields and a CRD's new
             storage version. Each change is reverted or listed, and the printed commands work.
  chains     Deletes the CRDs of 50 chains of owners five times. No object may be lost after the undo, or after a change
             to its owner references. Fails too if the garbage collector no longer needs its reset.
  services   Restores 25 dual-stack Services under two API servers. No new Service may get their addresses or node ports.",
    run: run_undo,
};

fn run_undo(mut args: Parser) -> Result<ExitCode> {
    let (mut version, mut parts) = ("kubernetes-1.34".to_owned(), Vec::new());
    while let Some(arg) = args.next()? {
        let Arg::Value(name) = arg else { return Err(arg.unexpected().into()) };
        match undo::PARTS.into_iter().find(|part| name == *part) {
            Some(part) => parts.push(part),
            None => version = name.to_string_lossy().into_owned(),
        }
    }
    let parts = if parts.is_empty() { &undo::PARTS[..] } else { &parts };
    undo::check(&version, parts, &Interrupt::listen()?)?;
    Ok(ExitCode::SUCCESS)
}

pub const TYPES: Command = Command {
    name: "kubernetes-types",
    help: "
Usage: cargo xtask kubernetes-types

Generates crates/k8s/src/types.txt from the Go types that Kubernetes publishes. The table has the number, name and
encoding of every field. tools/go/kubernetes-types pins the newest minor version. Older versions add the types and
fields that have since been removed. Takes a few minutes.",
    run: run_types,
};

fn run_types(mut args: Parser) -> Result<ExitCode> {
    if let Some(arg) = args.next()? {
        return Err(arg.unexpected().into());
    }
    schema::make()?;
    Ok(ExitCode::SUCCESS)
}

fn run_objects(mut args: Parser) -> Result<ExitCode> {
    let (mut versions, mut only_samples) = (Vec::new(), false);
    while let Some(arg) = args.next()? {
        match arg {
            Arg::Long("samples") => only_samples = true,
            Arg::Value(name) => versions.push(name.to_string_lossy().into_owned()),
            other => return Err(other.unexpected().into()),
        }
    }
    if versions.is_empty() {
        versions.push("kubernetes-1.34".to_owned());
    }
    yaml::check()?;
    samples::check()?;
    let interrupt = Interrupt::listen()?;
    for version in versions.iter().filter(|_| !only_samples) {
        live::check(version, &interrupt)?;
    }
    Ok(ExitCode::SUCCESS)
}

/// Describes the first difference between two values, with its path.
fn first_difference(ours: &Value, theirs: &Value, path: &str) -> String {
    if let (Value::Object(ours), Value::Object(theirs)) = (ours, theirs) {
        for name in ours.keys().chain(theirs.keys()) {
            let none = Value::String("(nothing)".to_owned());
            let (a, b) = (ours.get(name).unwrap_or(&none), theirs.get(name).unwrap_or(&none));
            if a != b {
                return first_difference(a, b, &format!("{path}.{name}"));
            }
        }
    }
    if let (Value::Array(ours), Value::Array(theirs)) = (ours, theirs)
        && let Some(at) = ours.iter().zip(theirs).position(|(a, b)| a != b)
    {
        return first_difference(&ours[at], &theirs[at], &format!("{path}[{at}]"));
    }
    let short = |value: &Value| value.to_string().chars().take(200).collect::<String>();
    format!("{path} is {}, not {}", short(ours), short(theirs))
}
