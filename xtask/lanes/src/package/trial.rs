//! Tests the artifacts: the binary in an empty chroot, and the package on a machine with systemd.

use std::fs;
use std::path::Path;
use std::process::Command as Process;
use std::time::Duration;

use anyhow::{Result, ensure};
use xtask::checkout;
use xtask::interrupt::Interrupt;

use super::Release;
use super::layout::Layout;
use crate::systemd::machine::{self, Machine};

const AGENT: &str = "rekindle.service";
const CONFIG: &str = "/etc/rekindle/config.yaml";
/// A stand-in for a private key, which must survive the removal of the package.
const KEY: &str = "/etc/rekindle/one.txt";
/// The package version that the test upgrades from.
const BEFORE: &str = "0.0.1~before";
const WITHIN: Duration = Duration::from_secs(30);

/// Agent configuration with an unreachable cluster, so that this test requires no etcd.
/// `cargo xtask systemd` tests with a real one.
const SETTINGS: &str = "listen: off\nclusters:\n- name: one\n  endpoints: ['http://127.0.0.1:1']\n  \
                        archives: [{place: /var/lib/rekindle/archive}]\n";

pub fn run(release: &Release, layout: &Layout) -> Result<()> {
    println!("{:<10} {}", "alone", alone(release)?);
    let before = release.debian_package(layout, BEFORE)?;
    let tried = on_a_machine(release, &before);
    fs::remove_file(before)?;
    tried
}

/// Runs the binary in a chroot that contains no other file.
fn alone(release: &Release) -> Result<String> {
    let root = tempfile::Builder::new().prefix("rekindle-alone-").tempdir()?;
    fs::copy(&release.binary, root.path().join("rekindle"))?;
    let inside = |words: &[&str]| {
        // An absolute path is required, because the environment is cleared.
        let mut chroot = Process::new("/usr/sbin/chroot");
        chroot.arg(root.path()).arg("/rekindle").args(words).env_clear();
        checkout::run_quietly(&mut chroot)
    };
    inside(&["archive", "init", "/archive", "--unencrypted"])?;
    let listed = inside(&["archive", "list", "/archive", "-w", "json"])?;
    let listed: serde_json::Value = serde_json::from_slice(&listed.stdout)?;
    ensure!(listed["restorePoints"].as_array().is_some_and(Vec::is_empty), "{listed}");
    Ok("the static binary creates and reads an archive in an empty chroot".to_owned())
}

fn on_a_machine(release: &Release, before: &Path) -> Result<()> {
    let interrupt = Interrupt::listen()?;
    let machine = Machine::boot(&machine::root()?, &interrupt)?;
    let now =
        release.to.join(format!("rekindle_{}_{}.deb", release.version, release.architecture.name));
    for (from, to) in [(before, "/before.deb"), (&*now, "/now.deb")] {
        fs::copy(from, machine.path(to))?;
    }
    let tried = comes_and_goes(release, &machine);
    if tried.is_err() {
        eprintln!("{}", machine.journal_end()?.trim_end());
    }
    tried
}

fn comes_and_goes(release: &Release, machine: &Machine) -> Result<()> {
    machine.run(&["dpkg", "--install", "/before.deb"])?;
    ensure!(state(machine)? == "inactive", "the agent was started without a configuration");
    machine.run(&[
        "systemd-analyze",
        "verify",
        "--man=no",
        "/usr/lib/systemd/system/rekindle.service",
    ])?;
    println!("{:<10} {BEFORE}; nothing is started", "installed");

    machine.write(CONFIG, SETTINGS)?;
    machine.write(KEY, "a key")?;
    machine.run(&["systemctl", "enable", "--now", AGENT])?;
    let first = pid(machine)?;
    println!("{:<10} the agent is active, process {first}", "started");

    machine.run(&["dpkg", "--install", "/now.deb"])?;
    let second = machine.wait_for("the agent of the new package", WITHIN, |machine| {
        let new = pid(machine)?;
        Ok((new != first && state(machine)? == "active").then_some(new))
    })?;
    let kept = fs::read_to_string(machine.path(CONFIG))?;
    ensure!(kept == SETTINGS, "the configuration was changed: {kept}");
    println!(
        "{:<10} to {}: the agent is process {second}, the configuration is unchanged",
        "upgraded", release.version
    );

    machine.run(&["dpkg", "--purge", "rekindle"])?;
    ensure!(state(machine)? != "active", "the agent still runs");
    ensure!(!machine.path("/usr/bin/rekindle").exists(), "the binary is still there");
    ensure!(machine.path(KEY).exists(), "the purge removed a private key file");
    println!(
        "{:<10} the agent is stopped, /etc/rekindle and /var/lib/rekindle are kept",
        "removed"
    );
    Ok(())
}

fn state(machine: &Machine) -> Result<String> {
    Ok(machine.output(&["systemctl", "is-active", AGENT])?.trim().to_owned())
}

fn pid(machine: &Machine) -> Result<String> {
    let shown = machine.run(&["systemctl", "show", "--value", "--property=MainPID", AGENT])?;
    Ok(shown.trim().to_owned())
}
