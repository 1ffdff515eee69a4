//! Follows docs/start.md with the service user, and then administers the host as root. Backups must keep running.
//!
//! The commands come from the manual and from the text that `rekindle init` prints.

use std::collections::BTreeSet;
use std::fs;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};

use super::deployment::{ARCHIVE, Deployment};
use super::layouts::CERTIFICATES;
use super::machine::Machine;
use super::steps::WITHIN;
use crate::runbooks::{self, CONFIG, between};

/// The endpoint in the page's examples.
const EXAMPLE_ENDPOINT: &str = "https://10.0.0.1:2379";
const METRICS: &str = "http://127.0.0.1:8379/metrics";
const REQUESTS: &str = "/var/lib/rekindle/clusters/main/requests";
const ETCD_USER: &str = "backup";
const FIRST_PASSWORD: &str = "first-password";
const SECOND_PASSWORD: &str = "second-password";
/// The jobs that `init` schedules on an etcd member.
const JOBS: [&str; 5] = ["base", "drill-main", "files-main", "prune-main", "verify-main"];
/// Timeout for a wait that includes one of the agent's intervals of a minute.
const SLOW_WITHIN: Duration = Duration::from_secs(180);

/// A machine that runs etcd with TLS and authentication.
pub struct GettingStarted<'a> {
    pub machine: &'a Machine,
    pub etcd: &'a Deployment<'a>,
}

impl GettingStarted<'_> {
    /// Runs all steps and prints the result of each.
    pub fn run(&self) -> Result<()> {
        let step = |name: &str, result: Result<String>| {
            let line = result.with_context(|| format!("step `{name}`"))?;
            println!("{name:<12} {line}");
            anyhow::Ok(())
        };
        self.start_etcd().context("starting etcd")?;
        step("start.md", self.follow_page())?;
        step("root", self.write_as_root())?;
        step("credentials", self.change_credentials())?;
        step("restore", self.restore_new_write())?;
        step("jobs", self.run_every_job())?;
        step("alerts", self.only_one_destination_fires())?;
        step("two archives", self.add_archive())
    }

    fn start_etcd(&self) -> Result<()> {
        self.etcd.start_new_cluster(1)?;
        // `admin` is the name in the client certificate.
        for user in ["root", "admin", ETCD_USER] {
            self.etcd.etcdctl(&["user", "add", &format!("{user}:{FIRST_PASSWORD}")])?;
            self.etcd.etcdctl(&["user", "grant-role", user, "root"])?;
        }
        self.etcd.etcdctl(&["auth", "enable"])?;
        self.etcd.etcdctl(&["put", "/first", "1"]).map(drop)
    }

    fn follow_page(&self) -> Result<String> {
        let endpoint = self.etcd.endpoint();
        let [init, agent, _, _, _, check, list, verify, keys, drill, plan, save, status] =
            runbooks::getting_started(&[
                (EXAMPLE_ENDPOINT, &endpoint),
                (runbooks::EXAMPLE_TLS_FLAGS, ""),
            ])?;
        let printed = self.confirm_on_terminal(&init)?;
        ensure!(!printed.contains("--spool"), "init advises a flag that it lacks:\n{printed}");
        let recovery_key = between(&printed, "Move ", " off this host")?;
        self.machine.run(&["mv", recovery_key, "/srv/"])?;

        self.machine.run(&["systemd-run", "--unit=rekindle-trial", "sh", "-c", &agent])?;
        self.wait_until_restorable(ARCHIVE, "/foreground")?;
        self.machine.run(&["systemctl", "stop", "rekindle-trial"])?;
        for command in between(&printed, "As a systemd service:", "Or in the foreground:")?.lines()
        {
            self.shell(command)?;
        }
        let user = self.shell("ps -o user= -p $(systemctl show --value -p MainPID rekindle)")?;
        ensure!(user.trim() == "rekindle", "the agent runs as {user}");
        self.wait_until_restorable(ARCHIVE, "/service")?;

        for command in [check, list, verify] {
            self.shell(&command)?;
        }
        let minute = "the archive has a restore point that is a minute old";
        self.machine.wait_for(minute, SLOW_WITHIN, |_| Ok(self.shell(&keys).ok()))?;
        self.shell(&drill)?;
        self.shell(&format!("{plan} && exit 1 || test $? = 4"))?;
        self.shell(&format!("{}; {save}; {status}", etcdctl_variables()))?;
        self.shell(&format!(
            "rekindle restore-files {ARCHIVE} --config {CONFIG} --host $(uname -n) --diff"
        ))?;
        Ok("the commands for one archive worked, and the agent runs as the user rekindle"
            .to_owned())
    }

    /// Runs a command on a terminal and confirms its plan. Returns what the terminal shows.
    fn confirm_on_terminal(&self, command: &str) -> Result<String> {
        let script =
            format!("{}; echo yes | NO_COLOR=1 script -qec \"$0\" /dev/null", etcdctl_variables());
        Ok(self.machine.run(&["sh", "-ec", &script, command])?.replace('\r', ""))
    }

    fn write_as_root(&self) -> Result<String> {
        self.shell("rekindle archive init /srv/unused --generate-keys /srv/new-key.txt")?;
        let public_key = |file: &str| -> Result<String> {
            let text = fs::read_to_string(self.machine.path(file))?;
            let key = text.split_whitespace().find(|word| word.starts_with("age1"));
            Ok(key.with_context(|| format!("{file} has no public key"))?.to_owned())
        };
        let added = public_key("/srv/new-key.txt")?;
        let removed = public_key("/srv/recovery-key.txt")?;
        self.etcd.etcdctl(&["put", "/root", "1"])?;
        for command in [
            format!("save {ARCHIVE}"),
            format!("save-files {ARCHIVE} --force"),
            format!("drill {ARCHIVE}"),
            format!("archive prune {ARCHIVE} --keep-last=1 --pitr-window=0 --yes"),
            format!("archive verify {ARCHIVE} --level proven"),
            format!("archive rekey {ARCHIVE} --add {added} --remove {removed} --yes"),
        ] {
            self.shell(&format!("rekindle {command} --config {CONFIG}"))?;
        }
        Ok("save, save-files, drill, prune, verify and rekey succeeded".to_owned())
    }

    fn change_credentials(&self) -> Result<String> {
        let [store_password] =
            runbooks::section_commands("agent", "Change passwords and certificates", &[])?;
        self.etcd.change_password(ETCD_USER, SECOND_PASSWORD)?;
        self.shell(&format!("NEW_PASSWORD={SECOND_PASSWORD}; {store_password}"))?;
        // After the restart, etcd trusts only the new CA.
        self.etcd.issue_certificates()?;
        self.machine.run(&["systemctl", "restart", "etcd"])?;
        Ok("changed etcd's password, CA and client certificate, without signalling the agent"
            .to_owned())
    }

    fn restore_new_write(&self) -> Result<String> {
        self.wait_until_restorable(ARCHIVE, "/last")?;
        // A drill starts etcd on the restored data. Only the new key and the agent's can decrypt it.
        self.shell(&format!("rekindle drill {ARCHIVE} --identity /srv/new-key.txt --probe /last"))?;
        Ok("a new write was restored with the new recovery key".to_owned())
    }

    /// Has the agent run each job now, instead of waiting up to a week for its schedule.
    fn run_every_job(&self) -> Result<String> {
        let scheduled = self.label_values("rekindle_job_period_seconds", "job_name")?;
        ensure!(scheduled.iter().eq(JOBS), "the agent schedules {scheduled:?}");
        self.machine.run(&["install", "-d", "-o", "rekindle", REQUESTS])?;
        for job in JOBS {
            let asked = self.shell("date -u +%FT%T.%3NZ")?;
            let request = json!({"asked": asked.trim(), "job": job});
            self.shell(&format!("umask 022; echo '{request}' >{REQUESTS}/{job}.json"))?;
            let reply = self.machine.path(&format!("{REQUESTS}/{job}.done"));
            let finished = format!("job {job} has finished");
            let runs =
                self.machine.wait_for(&finished, SLOW_WITHIN, |_| Ok(fs::read(&reply).ok()))?;
            let runs: Value = serde_json::from_slice(&runs)?;
            ensure!(runs[0]["outcome"] == "done", "job {job} failed: {runs}");
        }
        Ok(format!("succeeded: {}", JOBS.join(", ")))
    }

    fn only_one_destination_fires(&self) -> Result<String> {
        let mut firing = BTreeSet::new();
        let settled = self.machine.wait_for("only OneDestination is firing", WITHIN, |_| {
            firing = self.label_values("rekindle_alarm", "name")?;
            Ok(firing.iter().eq(["OneDestination"]).then_some(()))
        });
        settled.with_context(|| format!("firing: {firing:?}"))?;
        let restarts = self.shell("systemctl show --value -p NRestarts rekindle")?;
        ensure!(restarts.trim() == "0", "the agent was restarted {restarts} times");
        Ok("only OneDestination is firing".to_owned())
    }

    fn add_archive(&self) -> Result<String> {
        let [_, _, init, reload, restart, ..] = runbooks::getting_started(&[])?;
        let second = init.split(' ').nth(2).context("the command names no archive")?;
        self.shell(&format!("echo yes | script -qec '{init}' /dev/null; {reload}; {restart}"))?;
        self.wait_until_restorable(ARCHIVE, "/both")?;
        self.wait_until_restorable(second, "/both")?;
        Ok(format!("the agent also writes to {second}"))
    }

    /// Writes a key, and waits until continuous backup has stored it.
    fn wait_until_restorable(&self, archive: &str, key: &str) -> Result<()> {
        self.etcd.etcdctl(&["put", key, "written"])?;
        let get = ["rekindle", "get", archive, key, "--config", CONFIG];
        self.machine.wait_for(&format!("the archive has {key}"), SLOW_WITHIN, |machine| {
            Ok(machine.output(&get)?.contains("written").then_some(()))
        })
    }

    /// The values of one label of a metric.
    fn label_values(&self, metric: &str, label: &str) -> Result<BTreeSet<String>> {
        let page = self.machine.run(&["curl", "--silent", "--fail", METRICS])?;
        let samples = page.lines().filter(|line| line.starts_with(&format!("{metric}{{")));
        samples.map(|line| Ok(between(line, &format!("{label}=\""), "\"")?.to_owned())).collect()
    }

    fn shell(&self, command: &str) -> Result<String> {
        self.machine.run(&["sh", "-ec", command])
    }
}

/// The shell command that sets the variables with which the page reaches an etcd that has TLS and a login.
fn etcdctl_variables() -> String {
    format!(
        "export ETCDCTL_CACERT={CERTIFICATES}/ca.pem ETCDCTL_CERT={CERTIFICATES}/admin.pem \
         ETCDCTL_KEY={CERTIFICATES}/admin-key.pem ETCDCTL_USER={ETCD_USER}:{FIRST_PASSWORD}"
    )
}
