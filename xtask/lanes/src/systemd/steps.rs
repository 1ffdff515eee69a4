//! The test steps for the systemd units, and their expected results.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use rekindle_testkit::etcd::{Cluster, Members};
use serde_json::Value;
use xtask::checkout;
use xtask::etcd::{self, Site};

use super::machine::Machine;

const AGENT: &str = "rekindle.service";
const DROP_IN: &str = "/etc/systemd/system/rekindle.service.d/test.conf";
const CONFIG: &str = "/etc/rekindle/config.yaml";
const ARCHIVE: &str = "/backup/etcd";
/// The revision of an etcd with ten keys.
const REVISION: i64 = 11;
/// The snapshot that the agent saves after it reloads its configuration.
const SNAPSHOT: &str = "/backup/agent.db";
const SAVE: &str = "rekindle-save@.service";
const TIMER: &str = "rekindle-save@one.timer";

/// Drop-in that makes the backup directory writable, as the unit's comments advise.
const SETTINGS: &str = "[Service]\nReadWritePaths=/backup\nRestartSec=1\n";
/// Shortens the watchdog timeout so that the test does not wait a minute.
const WATCHDOG: &str = "WatchdogSec=3\n";

/// Timeout for any wait that a unit's own timeout does not cover.
pub(super) const WITHIN: Duration = Duration::from_secs(60);
/// The unit's `TimeoutStopSec`.
const STOP_WITHIN: Duration = Duration::from_secs(120);
/// Maximum exposure level (0 to 10) from `systemd-analyze security` for each unit. The standalone save unit has a
/// higher limit because it runs as root; it differs in little else.
const EXPOSURE_MAX: [(&str, f64); 2] = [(AGENT, 2.0), (SAVE, 2.2)];

/// The test machine, and an etcd that runs outside it.
pub struct Trial {
    pub(super) machine: Machine,
    pub(super) programs: PathBuf,
    pub(super) cluster: Cluster,
    pub(super) rekindle: PathBuf,
}

impl Trial {
    /// Starts etcd and writes some keys.
    pub fn begin(machine: Machine, programs: &Path, rekindle: &Path) -> Self {
        let cluster = Cluster::start(super::ETCD, Members(1));
        for key in 1..REVISION {
            cluster.etcdctl(["put", &format!("/key/{key}"), "value"]);
        }
        Self { machine, programs: programs.to_owned(), cluster, rekindle: rekindle.to_owned() }
    }

    /// Runs etcdctl against a member and returns its stdout.
    pub(super) fn etcdctl(&self, site: &Site, words: &[&str]) -> Result<String> {
        let etcdctl = self.programs.join("etcdctl").display().to_string();
        let endpoint = site.endpoint();
        let words = [&[&*etcdctl, "--endpoints", &endpoint], words].concat();
        let output = checkout::run_quietly(&mut etcd::command(&words))?;
        Ok(String::from_utf8_lossy(&output.stdout).into_owned())
    }

    /// Runs all steps and prints the result of each.
    pub fn run(&self) -> Result<()> {
        type Step = fn(&Trial) -> Result<String>;
        const STEPS: &[(&str, Step)] = &[
            ("init", Trial::runs_as_init_prints),
            ("installed", Trial::install),
            ("exposure", Trial::is_little_exposed),
            ("deaf", Trial::is_not_active_while_nobody_hears_it),
            ("ready", Trial::is_active_once_it_says_so),
            ("status", Trial::says_how_it_is),
            ("killed", Trial::is_restarted_when_killed),
            ("frozen", Trial::is_restarted_when_frozen),
            ("backup", Trial::makes_a_backup),
            ("reload", Trial::reads_its_configuration_anew),
            ("stop", Trial::stops_with_all_it_started),
            ("timer", Trial::timer_saves_a_snapshot),
            ("confined", Trial::saves_write_where_they_may),
            ("recovered", Trial::brings_a_member_back),
            ("recovered, three", Trial::brings_a_cluster_back),
        ];
        for (name, step) in STEPS {
            println!("{name:<10} {}", step(self).with_context(|| format!("step `{name}`"))?);
        }
        Ok(())
    }

    /// Installs rekindle and its units as described in docs/agent.md.
    fn install(&self) -> Result<String> {
        let machine = &self.machine;
        machine.run(&["useradd", "--system", "rekindle"])?;
        let binary = machine.path("/usr/local/bin/rekindle");
        fs::copy(&self.rekindle, &binary).context("cannot install rekindle")?;
        let units = checkout::root().join("dist/systemd");
        for unit in fs::read_dir(&units).context("cannot list dist/systemd")? {
            let unit = unit?;
            let name = unit.file_name().to_string_lossy().into_owned();
            machine
                .write(&format!("/etc/systemd/system/{name}"), &fs::read_to_string(unit.path())?)?;
        }
        self.configure("")?;
        machine
            .run(&["install", "-d", "-o", "rekindle", "-g", "rekindle", "-m", "0700", "/backup"])?;
        self.as_user(&["rekindle", "archive", "init", ARCHIVE, "--unencrypted"])?;
        let verify = "systemd-analyze verify --man=no /etc/systemd/system/rekindle* 2>&1";
        let complaints = machine.run(&["sh", "-c", verify])?;
        ensure!(complaints.is_empty(), "systemd-analyze verify: {complaints}");
        Ok("systemd-analyze verify reports no problems in the units".to_owned())
    }

    fn configure(&self, snapshots: &str) -> Result<()> {
        let endpoint = self.cluster.member(0).client_address();
        let config = format!(
            "listen: off\nclusters:\n- name: one\n  endpoints: ['{endpoint}']\n  \
             archives: [{{place: {ARCHIVE}}}]\n{snapshots}"
        );
        self.machine.write(CONFIG, &config)
    }

    fn is_little_exposed(&self) -> Result<String> {
        let mut levels = Vec::new();
        for (name, most) in EXPOSURE_MAX {
            let unit = format!("/etc/systemd/system/{name}");
            let analyze = ["systemd-analyze", "security", "--offline=true", "--no-pager", &unit];
            let report = self.machine.run(&analyze)?;
            let level = exposure(&report).with_context(|| format!("no exposure in: {report}"))?;
            ensure!(level <= most, "{name}: {level} is more than {most}:\n{report}");
            levels.push(format!("{name} {level} of 10"));
        }
        Ok(levels.join(", "))
    }

    /// With `Type=notify`, the unit must not become active until systemd receives READY.
    fn is_not_active_while_nobody_hears_it(&self) -> Result<String> {
        self.set(&format!(
            "{SETTINGS}UnsetEnvironment=NOTIFY_SOCKET\nTimeoutStartSec=3\nRestart=no\n"
        ))?;
        let started = self.machine.run(&["systemctl", "start", AGENT]);
        ensure!(started.is_err(), "the agent became active although systemd did not receive READY");
        let result = self.property("Result")?;
        ensure!(result == "timeout", "without READY the start ended with {result}");
        Ok("the unit does not become active without READY".to_owned())
    }

    fn is_active_once_it_says_so(&self) -> Result<String> {
        self.set(SETTINGS)?;
        self.machine.run(&["systemctl", "reset-failed", AGENT])?;
        self.machine.run(&["systemctl", "enable", "--now", AGENT])?;
        let state = self.property("ActiveState")?;
        ensure!(state == "active", "the agent is {state}");
        let [began, active] = ["ExecMainStartTimestampMonotonic", "ActiveEnterTimestampMonotonic"]
            .map(|name| self.property(name));
        let took = active?.parse::<u64>()?.saturating_sub(began?.parse()?);
        let watchdog = self.property("WatchdogUSec")?;
        ensure!(watchdog != "0" && watchdog != "infinity", "{AGENT} has no watchdog");
        Ok(format!("active {} ms after start; watchdog timeout: {watchdog}", took / 1000))
    }

    fn says_how_it_is(&self) -> Result<String> {
        self.machine.wait_for("the agent reports a status", WITHIN, |_| {
            Ok(Some(self.property("StatusText")?).filter(|text| !text.is_empty()))
        })
    }

    fn is_restarted_when_killed(&self) -> Result<String> {
        self.is_restarted_after("KILL", "signal")
    }

    fn is_restarted_when_frozen(&self) -> Result<String> {
        self.set(&[SETTINGS, WATCHDOG].concat())?;
        self.machine.run(&["systemctl", "restart", AGENT])?;
        self.is_restarted_after("STOP", "watchdog")
    }

    fn is_restarted_after(&self, signal: &str, result: &str) -> Result<String> {
        let (pid, restarts) = (self.property("MainPID")?, self.property("NRestarts")?);
        let began = Instant::now();
        let signal = format!("--signal={signal}");
        self.machine.run(&["systemctl", "kill", "--kill-whom=main", &signal, AGENT])?;
        let line = format!("Failed with result '{result}'");
        self.machine.wait_for(&format!("the journal contains {line}"), WITHIN, |_| {
            Ok(self.journal()?.contains(&line).then_some(()))
        })?;
        let new = self.machine.wait_for("the agent is active again", WITHIN, |_| {
            let new = self.property("MainPID")?;
            let is_other = new != pid && self.property("NRestarts")? != restarts;
            Ok((is_other && self.property("ActiveState")? == "active").then_some(new))
        })?;
        let seconds = began.elapsed().as_secs_f64();
        Ok(format!("{line}; PID {pid} was replaced after {seconds:.1} s by PID {new}"))
    }

    fn makes_a_backup(&self) -> Result<String> {
        self.machine.wait_for("the archive has a base backup", WITHIN, |_| {
            let listed = self.as_user(&["rekindle", "archive", "list", ARCHIVE, "-w", "json"])?;
            let listed: Value = serde_json::from_str(&listed).context("rekindle archive list")?;
            let Some(base) = listed["restorePoints"].get(0) else { return Ok(None) };
            ensure!(base["revision"] == REVISION, "the base backup has the wrong revision: {base}");
            Ok(Some(format!("base backup at revision {REVISION} in {ARCHIVE}")))
        })
    }

    fn reads_its_configuration_anew(&self) -> Result<String> {
        let pid = self.property("MainPID")?;
        let to =
            format!("  snapshots: [{{name: often, schedule: '@every 2s', to: [{SNAPSHOT}]}}]\n");
        self.configure(&to)?;
        self.machine.run(&["systemctl", "reload", AGENT])?;
        self.machine.wait_for("the newly configured snapshot exists", WITHIN, |machine| {
            Ok(machine.path(SNAPSHOT).is_file().then_some(()))
        })?;
        let line = "reloaded the configuration";
        ensure!(self.journal()?.contains(line), "the journal does not contain \"{line}\"");
        let now = self.property("MainPID")?;
        ensure!(now == pid, "the agent's PID changed from {pid} to {now}");
        Ok(format!("{line}; the same process saved {SNAPSHOT}"))
    }

    fn stops_with_all_it_started(&self) -> Result<String> {
        let group = self.property("ControlGroup")?;
        let processes = self.machine.path(&format!("/sys/fs/cgroup{group}/cgroup.procs"));
        let count = || fs::read_to_string(&processes).unwrap_or_default().lines().count();
        let before = self.machine.wait_for("the agent has a child process", WITHIN, |_| {
            Ok(Some(count()).filter(|count| *count > 1))
        })?;
        let began = Instant::now();
        self.machine.run(&["systemctl", "stop", AGENT])?;
        let took = began.elapsed();
        ensure!(took < STOP_WITHIN, "it took {} s to stop", took.as_secs());
        let (state, result) = (self.property("ActiveState")?, self.property("Result")?);
        ensure!(
            (&*state, &*result) == ("inactive", "success"),
            "after stop, the unit is {state}: {result}"
        );
        ensure!(count() == 0, "{} of its processes are left", count());
        let seconds = took.as_secs_f64();
        Ok(format!("{before} processes before, none after {seconds:.1} s; {result}"))
    }

    fn timer_saves_a_snapshot(&self) -> Result<String> {
        let machine = &self.machine;
        let endpoint = self.cluster.member(0).client_address();
        let target = "/backup/etcd-%Y%m%dT%H%M%SZ.db";
        let settings = format!("TARGET={target}\nETCDCTL_ENDPOINTS={endpoint}\n");
        machine.write("/etc/rekindle/save-one.env", &settings)?;
        machine.run(&["chmod", "600", "/etc/rekindle/save-one.env"])?;
        // The empty `OnCalendar=` clears the unit's own schedule.
        let soon =
            "[Timer]\nOnCalendar=\nOnCalendar=*:*:0/5\nRandomizedDelaySec=0\nAccuracySec=100ms\n";
        machine.write(&format!("/etc/systemd/system/{TIMER}.d/test.conf"), soon)?;
        machine.run(&["systemctl", "daemon-reload"])?;
        machine.run(&["systemctl", "enable", "--now", TIMER])?;
        let file = machine.wait_for("the timer has saved a snapshot", WITHIN, |machine| {
            let names = machine.run(&["ls", "/backup"])?;
            Ok(names
                .lines()
                .find(|name| name.starts_with("etcd-") && name.ends_with(".db"))
                .map(|it| format!("/backup/{it}")))
        })?;
        machine.run(&["systemctl", "stop", TIMER])?;
        let status = machine.run(&["rekindle", "status", &file, "--write-out=json"])?;
        let status: Value = serde_json::from_str(&status).context("rekindle status")?;
        let is_good = status["revision"] == REVISION && status["sound"] == true;
        ensure!(is_good, "{file} is corrupt or has the wrong revision: {status}");
        Ok(format!("{file}: intact, at revision {REVISION}"))
    }

    /// The save unit can write to a directory only after a drop-in allows it.
    fn saves_write_where_they_may(&self) -> Result<String> {
        let (machine, unit, file) = (&self.machine, "rekindle-save@two.service", "/srv/etcd.db");
        let settings = format!(
            "TARGET={file}\nETCDCTL_ENDPOINTS={}\n",
            self.cluster.member(0).client_address()
        );
        machine.write("/etc/rekindle/save-two.env", &settings)?;
        let started = machine.run(&["systemctl", "start", unit]);
        let is_there = || machine.path(file).exists();
        ensure!(started.is_err() && !is_there(), "{unit} was not prevented from writing {file}");
        let drop_in = format!("/etc/systemd/system/{unit}.d/test.conf");
        machine.write(&drop_in, "[Service]\nReadWritePaths=/srv\n")?;
        machine.run(&["systemctl", "daemon-reload"])?;
        machine.run(&["systemctl", "start", unit])?;
        ensure!(is_there(), "{unit} has not written {file}, which its drop-in allows");
        Ok(format!("{file} is written once a drop-in allows it, and not before"))
    }

    /// Installs `settings` as the agent's drop-in.
    fn set(&self, settings: &str) -> Result<()> {
        self.machine.write(DROP_IN, settings)?;
        self.machine.run(&["systemctl", "daemon-reload"]).map(drop)
    }

    /// Runs a command as the agent's user.
    fn as_user(&self, words: &[&str]) -> Result<String> {
        let user = ["setpriv", "--reuid=rekindle", "--regid=rekindle", "--init-groups"];
        self.machine.run(&[&user, words].concat())
    }

    fn property(&self, name: &str) -> Result<String> {
        let value =
            self.machine.run(&["systemctl", "show", "--value", "--property", name, AGENT])?;
        Ok(value.trim().to_owned())
    }

    fn journal(&self) -> Result<String> {
        self.machine.run(&["journalctl", "--no-pager", "--unit", AGENT])
    }
}

/// Parses the overall exposure level from the output of `systemd-analyze security`.
fn exposure(report: &str) -> Option<f64> {
    let line = report.lines().find(|line| line.contains("Overall exposure level"))?;
    line.rsplit(": ").next()?.split(' ').next()?.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeSet;

    /// The standalone save unit has the same sandboxing as the agent, except for what root needs.
    #[test]
    fn saves_are_confined_as_the_agent_is() {
        let settings = |unit: &str| {
            let settings = unit.lines().skip_while(|line| *line != "[Service]");
            let confines = |line: &&str| {
                let names = [
                    "Lock", "Memory", "NoNew", "Private", "Proc", "Protect", "Restrict", "System",
                    "UMask",
                ];
                names.iter().any(|name| line.starts_with(name)) && !line.starts_with("Restart")
            };
            settings.filter(confines).map(str::to_owned).collect::<BTreeSet<_>>()
        };
        let agent = settings(include_str!("../../../../dist/systemd/rekindle.service"));
        let save = settings(include_str!("../../../../dist/systemd/rekindle-save@.service"));
        let missing: Vec<_> = agent.difference(&save).collect();
        // In a private user namespace, root cannot read other users' certificates. The save unit also runs no drills.
        assert_eq!(missing, ["PrivateUsers=yes", "SystemCallFilter=capset"]);
        assert!(agent.len() > 20 && save.is_subset(&agent));
    }

    #[test]
    fn the_exposure_is_read() {
        let report = "✓ PrivateUsers=  0.1\n\n→ Overall exposure level for a.service: 1.4 OK :-)\n";
        assert_eq!(exposure(report), Some(1.4));
        assert_eq!(exposure("Failed to load a.service: 1.4"), None);
    }
}
