//! The slow lane that runs the storage tests against independent S3 servers and FUSE mounts.

use std::process::ExitCode;

use anyhow::{Context, Result, bail};
use lexopt::{Arg, Parser};
use xtask::{checkout, packages, tools};

use crate::Command;

/// Names in `tools/versions`, which are also the values of [`SELECTOR`].
const SERVERS: [&str; 3] = ["seaweedfs", "ceph", "garage"];
/// The variable by which `crates/testkit` selects its S3 server.
const SELECTOR: &str = "REKINDLE_TEST_S3";
/// Filters for the storage tests that use the selected server.
const TESTS: [&str; 3] = ["standard_s3", "main_job", "undelete::"];
/// The same for Garage, which has neither conditional writes nor versions.
const GARAGE_TESTS: [&str; 2] = ["single_writer::one_capture", "standard_s3::plain_snapshot"];
/// The name that selects the tests on FUSE mounts.
const MOUNTS: &str = "mounts";
/// The variable by which `real/stores/mounts.rs` selects the mounts, and all of its values.
const MOUNTS_SELECTOR: (&str, &str) = ("REKINDLE_TEST_MOUNTS", "rclone,rclone-cached,bindfs,sshfs");

pub const COMMAND: Command = Command {
    name: "stores",
    help: "
Usage: cargo xtask stores [seaweedfs] [ceph] [garage] [mounts]

Runs the tests that `cargo xtask test --all` runs against MinIO behind a proxy: every kind of request,
encrypted and signed archives from save to prune, the recovery of a whole cluster, and the
recovery of a deleted archive from a bucket with object lock.
Garage has no conditional writes, so it runs the tests of single-writer mode and plain snapshots.
`mounts` saves and restores snapshots and archives on rclone, bindfs and sshfs. It requires root and
/dev/fuse, and installs Debian packages. Without an argument, everything is tested.

SeaweedFS and Garage come from conda-forge and require micromamba. Ceph comes from the packages of
Debian 12, which are unpacked into the tool cache, not installed.",
    run,
};

fn run(mut args: Parser) -> Result<ExitCode> {
    let known: Vec<_> = SERVERS.into_iter().chain([MOUNTS]).collect();
    let mut chosen = Vec::new();
    while let Some(arg) = args.next()? {
        let Arg::Value(name) = arg else { return Err(arg.unexpected().into()) };
        match known.iter().find(|known| name == **known) {
            Some(name) => chosen.push(*name),
            None => bail!("unknown storage {}; expected {}", name.display(), known.join(" or ")),
        }
    }
    if chosen.is_empty() {
        chosen = known;
    }
    let mut labels = Vec::new();
    for name in &chosen {
        labels.push(install(name)?);
    }
    tools::install_for_tests()?;
    let mut results = Vec::new();
    for (name, label) in chosen.into_iter().zip(labels) {
        eprintln!("\n== {name}");
        results.push((label, tests_pass(name)?));
    }
    for (label, passed) in &results {
        let verdict = if *passed { "passed" } else { "FAILED" };
        println!("{label}: {verdict}");
    }
    let all_passed = results.iter().all(|(_, passed)| *passed);
    Ok(if all_passed { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

/// Installs a server or the FUSE file systems, and returns a label for the report.
fn install(name: &str) -> Result<String> {
    if name != MOUNTS {
        tools::folder(name)?;
        return Ok(format!("{name} {}", tools::version(name)?));
    }
    packages::require_root("the tests on FUSE mounts require root")?;
    packages::install(&[
        ("fuse3", "/usr/bin/fusermount3"),
        ("rclone", "/usr/bin/rclone"),
        ("bindfs", "/usr/bin/bindfs"),
        ("sshfs", "/usr/bin/sshfs"),
        ("openssh-sftp-server", "/usr/lib/openssh/sftp-server"),
    ])?;
    Ok(MOUNTS_SELECTOR.1.replace(',', ", "))
}

fn tests_pass(name: &str) -> Result<bool> {
    let mut cargo = checkout::cargo();
    cargo.args(["test", "--locked", "--no-fail-fast"]).args(checkout::TESTED);
    cargo.args(["--test", "real", "--test", "real_stores", "--"]);
    match name {
        MOUNTS => cargo.arg("stores::mounts::").env(MOUNTS_SELECTOR.0, MOUNTS_SELECTOR.1),
        "garage" => cargo.args(GARAGE_TESTS).env(SELECTOR, name),
        _ => cargo.args(TESTS).env(SELECTOR, name),
    };
    Ok(cargo.status().with_context(|| checkout::missing(&cargo))?.success())
}
