//! Tests the artifacts: the binary in an empty chroot, and the package on a machine with systemd.

use std::fs;
use std::path::Path;
use std::process::Command as Process;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use rekindle_testkit::Version;
use xtask::interrupt::Interrupt;
use xtask::{checkout, tools};

use super::Release;
use super::layout::Layout;
use crate::runbooks::CONFIG;
use crate::systemd::deployment::{ARCHIVE, Deployment};
use crate::systemd::layouts::LAYOUTS;
use crate::systemd::machine::{self, Machine};

const AGENT: &str = "rekindle.service";
/// The version of the package that is upgraded if no released one is given.
const BEFORE: &str = "0.0.1~before";
const WITHIN: Duration = Duration::from_secs(30);

/// `released` is the package of an earlier release.
pub fn run(release: &Release, layout: &Layout, released: Option<&Path>) -> Result<()> {
    println!("{:<10} {}", "alone", alone(release)?);
    let package = release.debian_package_path(&release.version);
    on_a_machine(|host| host.installs(&package))?;
    if let Some(released) = released {
        return on_a_machine(|host| host.upgrades(released, &package));
    }
    let before = release.debian_package(layout, BEFORE)?;
    let result = on_a_machine(|host| host.upgrades(&before, &package));
    fs::remove_file(before)?;
    result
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

/// Runs `test` on a new machine that has etcd, but not Rekindle.
fn on_a_machine(test: impl FnOnce(&Host<'_>) -> Result<()>) -> Result<()> {
    let machine = Machine::boot(&machine::root()?, &Interrupt::listen()?)?;
    let programs = tools::folder(Version::LATEST.tool_name())?;
    let layout = LAYOUTS.iter().find(|layout| layout.has_tls).context("no layout has TLS")?;
    let etcd = Deployment::install(&machine, layout, &programs)?;
    etcd.start_new_cluster(1)?;
    etcd.etcdctl(&["put", "/first", "1"])?;
    let result = test(&Host { machine: &machine, etcd: &etcd });
    if result.is_err() {
        eprintln!("{}", machine.journal_end()?.trim_end());
    }
    result
}

struct Host<'a> {
    machine: &'a Machine,
    etcd: &'a Deployment<'a>,
}

impl Host<'_> {
    fn installs(&self, package: &Path) -> Result<()> {
        let version = self.install(package)?;
        ensure!(self.state()? == "inactive", "the agent was started without a configuration");
        let unit = format!("/usr/lib/systemd/system/{AGENT}");
        self.machine.run(&["systemd-analyze", "verify", "--man=no", &unit])?;
        self.etcd.set_up_backups()?;
        self.restore(&["/first"])?;
        println!("{:<10} {version} ran init, a backup and a restore", "installed");

        let kept = self.machine.run(&["find", "/etc/rekindle", "-type", "f"])?;
        self.machine.run(&["dpkg", "--purge", "rekindle"])?;
        ensure!(self.state()? != "active", "the agent still runs");
        ensure!(!self.machine.path("/usr/bin/rekindle").exists(), "the binary is still there");
        for file in kept.lines().chain(["/var/lib/rekindle"]) {
            ensure!(self.machine.path(file).exists(), "the purge removed {file}");
        }
        println!("{:<10} the agent is stopped, and its keys and state are kept", "removed");
        Ok(())
    }

    fn upgrades(&self, before: &Path, package: &Path) -> Result<()> {
        let old = self.install(before)?;
        self.etcd.set_up_backups()?;
        let (pid, settings) = (self.pid()?, fs::read(self.machine.path(CONFIG))?);
        self.etcd.etcdctl(&["put", "/second", "2"])?;

        let new = self.install(package)?;
        self.machine.run(&["dpkg", "--compare-versions", &new, "gt", &old])?;
        self.machine.wait_for("the agent of the new package runs", WITHIN, |_| {
            Ok((self.pid()? != pid && self.state()? == "active").then_some(()))
        })?;
        ensure!(fs::read(self.machine.path(CONFIG))? == settings, "{CONFIG} was changed");
        self.etcd.etcdctl(&["put", "/third", "3"])?;
        self.etcd.back_up_now()?;
        self.machine.run(&["rekindle", "archive", "verify", ARCHIVE, "--config", CONFIG])?;
        self.restore(&["/first", "/second", "/third"])?;
        println!("{:<10} {old} to {new} with the agent running, and restored", "upgraded");
        Ok(())
    }

    /// Installs a package, and returns its version.
    fn install(&self, package: &Path) -> Result<String> {
        fs::copy(package, self.machine.path("/rekindle.deb"))
            .with_context(|| format!("cannot read {}", package.display()))?;
        self.machine.run(&["dpkg", "--install", "/rekindle.deb"])?;
        self.machine.run(&["dpkg-query", "--show", "--showformat=${Version}", "rekindle"])
    }

    /// Deletes etcd's data, and restores it from the archive. It must have exactly `keys`.
    fn restore(&self, keys: &[&str]) -> Result<()> {
        self.etcd.lose_data()?;
        self.machine.run(&["rekindle", "restore", ARCHIVE, "--local-etcd", "--yes"])?;
        self.machine.run(&["systemctl", "start", "etcd"])?;
        let found = self.etcd.etcdctl(&["get", "--prefix", "/", "--keys-only"])?;
        ensure!(found.split_whitespace().eq(keys.iter().copied()), "etcd has {found}");
        Ok(())
    }

    fn state(&self) -> Result<String> {
        Ok(self.machine.output(&["systemctl", "is-active", AGENT])?.trim().to_owned())
    }

    fn pid(&self) -> Result<String> {
        self.machine.run(&["systemctl", "show", "--value", "--property=MainPID", AGENT])
    }
}
