//! Backs up and recovers the etcd of one unit layout, without connection or member flags.

use std::fs;
use std::path::Path;
use std::process::Command;

use anyhow::{Context, Result, ensure};
use serde_json::Value;
use tempfile::TempDir;
use xtask::checkout;
use xtask::etcd::{self, Etcd, Site};

use super::layouts::{CERTIFICATES, Layout, Settings};
use super::machine::Machine;
use super::steps::WITHIN;

pub const ARCHIVE: &str = "/backup/etcd";
const DROP_IN: &str = "/etc/systemd/system/etcd.service.d/rekindle.conf";
const SNAPSHOT: &str = "/var/tmp/snapshot.db";

/// A fresh machine with one layout. Its member is the first site; the others run outside it.
pub struct Deployment<'a> {
    machine: &'a Machine,
    layout: &'a Layout,
    programs: &'a Path,
    sites: [Site; 3],
    /// Holds the certificates, and the data of the other members.
    outside: TempDir,
}

impl<'a> Deployment<'a> {
    /// Installs the etcd in `programs`, without starting it.
    pub fn install(machine: &'a Machine, layout: &'a Layout, programs: &'a Path) -> Result<Self> {
        fs::copy(programs.join("etcd"), machine.path("/usr/local/bin/etcd"))?;
        let outside = tempfile::Builder::new().prefix("rekindle-layout-").tempdir()?;
        let Layout { user, service, .. } = layout;
        machine.run(&["useradd", "--system", "etcd"])?;
        machine.run(&["install", "-d", "-o", user, "-m", "700", "/var/lib/etcd"])?;
        let unit = format!("[Service]\nUser={user}\n{service}\nRestart=always\nRestartSec=1\n");
        machine.write("/etc/systemd/system/etcd.service", &unit)?;
        machine.run(&["systemctl", "daemon-reload"])?;
        let sites = Site::find(["m1", "m2", "m3"])?;
        let deployment = Self { machine, layout, programs, sites, outside };
        if layout.has_tls {
            deployment.issue_certificates()?;
        }
        Ok(deployment)
    }

    /// Creates a new CA and its certificates, and installs them in the machine.
    pub(super) fn issue_certificates(&self) -> Result<()> {
        let mut script = Command::new("sh");
        script.args(["-c", include_str!("certificates.sh"), "sh"]).arg(self.outside.path());
        checkout::run_quietly(&mut script)?;
        let installed = self.machine.path(CERTIFICATES);
        fs::create_dir_all(&installed)?;
        for file in fs::read_dir(self.outside.path())? {
            let file = file?;
            fs::copy(file.path(), installed.join(file.file_name()))?;
        }
        Ok(())
    }

    /// The client URL of the machine's member.
    pub(super) fn endpoint(&self) -> String {
        self.client_url(&self.sites[0])
    }

    /// Changes the password of an etcd user.
    pub(super) fn change_password(&self, user: &str, password: &str) -> Result<()> {
        // etcdctl reads a new password only from standard input.
        let input = self.outside.path().join("password");
        fs::write(&input, format!("{password}\n"))?;
        let mut etcdctl = self.etcdctl_command();
        etcdctl
            .args(["user", "passwd", user, "--interactive=false"])
            .stdin(fs::File::open(&input)?);
        let output = etcdctl.output()?;
        ensure!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
        Ok(fs::remove_file(input)?)
    }

    pub fn run(&self) -> Result<String> {
        self.start_new_cluster(1)?;
        self.backs_up().context("backup")?;
        self.reconfigures().context("reconfigure")?;
        // The remaining commands must work without a configuration.
        fs::remove_dir_all(self.machine.path("/etc/rekindle"))?;
        self.restores().context("restore and recover")?;
        self.replaces().context("replace")?;
        Ok("save, check, doctor, init, the agent, reconfigure, restore, recover and replace found the unit".to_owned())
    }

    fn backs_up(&self) -> Result<()> {
        self.etcdctl(&["put", "/saved", "1"])?;
        self.rekindle(&["save", SNAPSHOT])?;
        self.rekindle(&["check"])?;
        let doctor = self.rekindle(&["doctor"])?;
        ensure!(doctor.contains(self.layout.data_dir), "{doctor}");
        self.set_up_backups()?;
        self.machine.run(&["systemctl", "disable", "--now", "rekindle"]).map(drop)
    }

    /// Runs `init` and the commands that it prints, and lets the agent take a backup.
    pub fn set_up_backups(&self) -> Result<()> {
        let init = self.rekindle(&["init", ARCHIVE, "--yes", "--listen=off", "-w=json"])?;
        let init: Value = serde_json::from_str(&init)?;
        for command in init["systemdCommands"].as_array().context("init printed no commands")? {
            self.machine.run(&["sh", "-ec", command.as_str().unwrap_or_default()])?;
        }
        self.back_up_now()
    }

    pub fn back_up_now(&self) -> Result<()> {
        self.rekindle(&["agent", "backup-now", "--wait", "--timeout=60s"]).map(drop)
    }

    /// Stops the machine's member, and deletes its data.
    pub fn lose_data(&self) -> Result<()> {
        self.machine.run(&["systemctl", "stop", "etcd"])?;
        Ok(fs::remove_dir_all(self.machine.path(self.layout.data_dir).join("member"))?)
    }

    /// With the drop-in of docs/recovery-protocol.md, etcd starts on intact data, and lost data is restored.
    fn reconfigures(&self) -> Result<()> {
        let page = fs::read_to_string(checkout::root().join("docs/recovery-protocol.md"))?;
        let drop_in = page.split("```").find_map(|block| block.strip_prefix("ini\n"));
        let drop_in = drop_in.context("docs/recovery-protocol.md has no drop-in")?;
        let members = etcd::initial_cluster(&self.sites[..1]);
        let drop_in = drop_in.replace("m1=https://10.0.0.1:2380,...", &members);
        self.machine.write(DROP_IN, &drop_in.replace("/usr/bin/", "/usr/local/bin/"))?;
        self.machine.run(&["systemctl", "daemon-reload"])?;
        self.machine.run(&["systemctl", "restart", "etcd"])?;
        self.lose_data()?;
        self.machine.run(&["systemctl", "start", "etcd"])?;
        fs::remove_file(self.machine.path(DROP_IN))?;
        self.machine.run(&["systemctl", "daemon-reload"])?;
        self.ensure_has_only("/saved", &self.read_settings()?)
    }

    fn restores(&self) -> Result<()> {
        let settings = self.read_settings()?;
        self.etcdctl(&["put", "/lost", "1"])?;
        self.machine.run(&["systemctl", "stop", "etcd"])?;
        self.rekindle(&["restore", SNAPSHOT, "--local-etcd", "--yes"])?;
        self.machine.run(&["systemctl", "start", "etcd"])?;
        self.ensure_has_only("/saved", &settings)?;

        self.lose_data()?;
        let printed = self.rekindle(&["recover", SNAPSHOT, "--yes"])?;
        ensure!(!printed.contains("ExecStart"), "recover changed the unit's flags:\n{printed}");
        self.ensure_has_only("/saved", &settings)
    }

    fn replaces(&self) -> Result<()> {
        let _others = self.start_new_cluster(3)?;
        self.etcdctl(&["put", "/replicated", "1"])?;
        let (members, settings) = (self.etcdctl(&["member", "list"])?, self.read_settings()?);
        self.machine.run(&["systemctl", "stop", "etcd"])?;
        fs::write(self.machine.path(self.layout.data_dir).join("member/snap/db"), "corrupt")?;
        self.rekindle(&["replace", "--yes"])?;
        let now = self.etcdctl(&["member", "list"])?;
        ensure!(now != members && now.matches("false").count() == 3, "{members}\nbecame\n{now}");
        self.machine.run(&["systemctl", "restart", "etcd"])?;
        self.ensure_has_only("/replicated", &settings)
    }

    /// Checks the keys, and that the unit and its settings are unchanged.
    fn ensure_has_only(&self, key: &str, settings: &str) -> Result<()> {
        let keys = self.etcdctl(&["get", "--prefix", "/", "--keys-only"])?;
        ensure!(keys.trim() == key, "expected only {key}, found {keys}");
        ensure!(self.read_settings()? == settings, "{} was changed", self.layout.settings_file);
        let drop_ins =
            self.machine.run(&["systemctl", "show", "--value", "-p", "DropInPaths", "etcd"])?;
        ensure!(drop_ins.trim().is_empty(), "drop-ins are left: {drop_ins}");
        Ok(())
    }

    fn read_settings(&self) -> Result<String> {
        Ok(fs::read_to_string(self.machine.path(self.layout.settings_file))?)
    }

    /// Starts an empty cluster, and returns its members outside the machine.
    pub fn start_new_cluster(&self, size: usize) -> Result<Vec<Etcd>> {
        let Layout { data_dir, settings_file, render, .. } = self.layout;
        let (sites, outside) = (&self.sites[..size], self.outside.path().display().to_string());
        self.machine.run(&["systemctl", "stop", "etcd"])?;
        self.machine.run(&["rm", "-rf", &format!("{data_dir}/member")])?;
        let settings = self.settings(&sites[0], sites, data_dir, CERTIFICATES);
        self.machine.write(settings_file, &render(&settings))?;
        self.machine.run(&["chmod", "755", settings_file])?;
        self.machine.run(&["systemctl", "start", "--no-block", "etcd"])?;
        let start = |site: &Site| {
            let data_dir = format!("{outside}/{}", site.name);
            let mut command = etcd::command(&[self.programs.join("etcd")]);
            let settings = self.settings(site, sites, &data_dir, &outside);
            command.args(settings.iter().map(|(flag, value)| format!("--{flag}={value}")));
            Etcd::start(site, command, Path::new(&format!("{data_dir}.log")))
        };
        sites[1..].iter().map(start).collect()
    }

    fn settings(&self, site: &Site, all: &[Site], data_dir: &str, certificates: &str) -> Settings {
        let mut settings = vec![
            ("name", site.name.clone()),
            ("data-dir", data_dir.to_owned()),
            ("listen-client-urls", self.client_url(site)),
            ("advertise-client-urls", self.client_url(site)),
            ("listen-peer-urls", site.peer_url()),
            ("initial-advertise-peer-urls", site.peer_url()),
            ("initial-cluster", etcd::initial_cluster(all)),
            ("initial-cluster-state", "new".to_owned()),
        ];
        if self.layout.has_tls {
            settings.extend([
                ("client-cert-auth", "true".to_owned()),
                ("trusted-ca-file", format!("{certificates}/ca.pem")),
                ("cert-file", format!("{certificates}/member.pem")),
                ("key-file", format!("{certificates}/member-key.pem")),
            ]);
        }
        settings
    }

    fn client_url(&self, site: &Site) -> String {
        format!("{}://{}", if self.layout.has_tls { "https" } else { "http" }, site.endpoint())
    }

    fn rekindle(&self, words: &[&str]) -> Result<String> {
        self.machine.run(&[&["rekindle"], words].concat())
    }

    fn etcdctl_command(&self) -> Command {
        let mut etcdctl = etcd::command(&[self.programs.join("etcdctl")]);
        etcdctl.current_dir(self.outside.path()).args(["--endpoints", &self.endpoint()]);
        if self.layout.has_tls {
            etcdctl.args(["--cacert=ca.pem", "--cert=admin.pem", "--key=admin-key.pem"]);
        }
        etcdctl
    }

    /// Runs etcdctl against the machine's member, once that member is healthy.
    pub fn etcdctl(&self, words: &[&str]) -> Result<String> {
        let run = |words: &[&str]| checkout::run_quietly(self.etcdctl_command().args(words));
        self.machine
            .wait_for("etcd is healthy", WITHIN, |_| Ok(run(&["endpoint", "health"]).ok()))?;
        Ok(String::from_utf8_lossy(&run(words)?.stdout).into_owned())
    }
}
