//! The steps of the manual that several scenarios share.

use std::cell::{Cell, RefCell};
use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context, Result, ensure};

use super::lab::{HOSTS, Host, Lab, Outcome};
use super::messages;
use crate::runbooks::{self, ARCHIVE, CHECK, CONFIG};

/// The host that always has a configuration and runs an agent. It is kubeadm's first node.
pub const AGENT: Host = 1;
/// The name of the recovery key, in the lab's directory and in root's home directory.
pub const RECOVERY_KEY: &str = "recovery-key.txt";
/// The endpoints in the incident page's example for `replace`, and those of the lab.
pub const OTHER_MEMBERS: (&str, &str) = (
    "https://10.0.0.2:2379,https://10.0.0.3:2379",
    "https://192.168.77.12:2379,https://192.168.77.13:2379",
);
/// Exit codes of `check`.
pub const DEGRADED: i32 = 10;
pub const NO_QUORUM: i32 = 11;
pub const UNREACHABLE: i32 = 12;

/// Types the manual's commands as root, and checks what they print.
pub struct Administrator<'a> {
    pub lab: &'a Lab,
    rekindle: PathBuf,
    /// Wrong messages and leftover files. They fail the lane, but do not stop it.
    pub faults: RefCell<Vec<String>>,
    /// How long kubectl could not write during `recover`, once that has been measured.
    pub outage: Cell<Option<Duration>>,
}

impl<'a> Administrator<'a> {
    pub fn new(lab: &'a Lab, rekindle: PathBuf) -> Self {
        Self { lab, rekindle, faults: RefCell::default(), outage: Cell::default() }
    }

    pub fn install(&self, host: Host) -> Result<()> {
        self.lab.upload(&self.rekindle, host, "/usr/local/bin/rekindle")
    }

    pub fn report(&self, fault: String) {
        self.lab.note(&format!("fault: {fault}"));
        let mut faults = self.faults.borrow_mut();
        if !faults.contains(&fault) {
            faults.push(fault);
        }
    }

    /// Runs a command that must succeed, and checks its messages.
    pub fn run(&self, host: Host, line: &str) -> Result<String> {
        let printed = self.lab.run(host, line)?;
        for fault in messages::faults(&printed, self.lab.has_kubernetes) {
            self.report(format!("`{line}` {fault}"));
        }
        Ok(printed)
    }

    /// Runs a command and confirms its plan. The directories that it names for old data must exist.
    pub fn confirm(&self, host: Host, line: &str) -> Result<String> {
        let printed = self.run(host, &format!("{line} --yes"))?;
        for suffix in messages::fenced_suffixes(&printed) {
            let find = format!("find /var/lib -maxdepth 2 -name '*{suffix}' | grep -q .");
            if !HOSTS.into_iter().any(|host| self.lab.query(host, &find).is_ok()) {
                self.report(format!("`{line}` names *{suffix}, which is on no host"));
            }
        }
        Ok(printed)
    }

    /// Runs `check`, which must exit with `code`, and then `doctor`. Returns what `doctor` prints.
    pub fn diagnose(&self, code: i32) -> Result<String> {
        let [doctor] = runbooks::commands(runbooks::DIAGNOSE, &[])?;
        self.lab.wait_for(&format!("check exits with {code}"), || {
            self.lab.query(AGENT, &format!("code=0; {CHECK} >&2 || code=$?; test $code = {code}"))
        })?;
        let Outcome { printed, .. } = self.lab.attempt(AGENT, &doctor)?;
        Ok(printed)
    }

    /// Restarts the kubelets, if the output of a recovery says so.
    pub fn restart_clients(&self, printed: &str) -> Result<()> {
        const RESTART: &str = "systemctl restart kubelet";
        for host in HOSTS.into_iter().filter(|_| printed.contains(RESTART)) {
            self.lab.run(host, RESTART)?;
        }
        Ok(())
    }

    /// Runs the systemd commands in the output of `init`.
    pub fn start_agent(&self, host: Host, printed: &str) -> Result<()> {
        let commands =
            runbooks::between(printed, "As a systemd service:", "Or in the foreground:")?;
        for command in commands.trim().lines() {
            self.lab.run(host, command.trim())?;
        }
        Ok(())
    }

    /// Runs `init` and starts the agent. A further host first gets the key, as docs/start.md describes.
    pub fn set_up_agent(&self, host: Host) -> Result<()> {
        if host != AGENT {
            let key = format!("{}:/etc/rekindle/identity.txt", self.lab.address(AGENT));
            self.lab.run(host, &format!("mkdir -p /etc/rekindle; scp -p {key} /etc/rekindle"))?;
        }
        self.start_agent(host, &self.confirm(host, &format!("rekindle init {ARCHIVE}"))?)
    }

    /// Checks that the agent runs, and not as root.
    pub fn check_service_user(&self, host: Host) -> Result<()> {
        let owner = "ps -o user= -p $(systemctl show --value -p MainPID rekindle)";
        let user = self.lab.query(host, owner)?;
        ensure!(user.trim() == "rekindle", "the agent on host {host} runs as {user}");
        Ok(())
    }

    /// Saves the files of the other hosts, as docs/host-files.md describes.
    pub fn save_files(&self) -> Result<()> {
        let [save] = runbooks::section_commands("host-files", "Save", &[])?;
        for host in HOSTS.into_iter().filter(|host| *host != AGENT) {
            self.run(host, &save)?;
        }
        Ok(())
    }

    /// Creates a ConfigMap, and waits until the archive's newest point has it, and so all earlier
    /// writes. Returns its name.
    pub fn wait_for_backup(&self) -> Result<String> {
        let mark =
            r#"{"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"generateName": "mark-"}}"#;
        let create = format!("create --filename - --output name <<<'{mark}'");
        let created = self.lab.kubectl(&create)?;
        let name = created.trim().strip_prefix("configmap/").context("kubectl printed no name")?;
        let get =
            format!("rekindle get {ARCHIVE} /registry/configmaps/default/{name} --config {CONFIG}");
        self.lab.wait_for(&format!("the archive has {name}"), || {
            ensure!(self.lab.query(AGENT, &get)?.contains(name), "`{get}` does not print it");
            Ok(())
        })?;
        Ok(name.to_owned())
    }

    /// The present time, as a restore point.
    pub fn now(&self) -> Result<String> {
        Ok(self.lab.query(AGENT, "date --utc +%FT%T.%3NZ")?.trim().to_owned())
    }
}

/// The line of a command's output that starts with `start`.
pub fn line_of<'a>(printed: &'a str, start: &str) -> Result<&'a str> {
    let found = printed.lines().find(|line| line.starts_with(start));
    found.with_context(|| format!("no line starts with `{start}` in:\n{printed}"))
}
