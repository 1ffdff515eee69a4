//! Runs `rekindle init` and the systemd commands that it prints, on a machine without the unit or its user.

use std::fs;

use anyhow::{Context, Result, ensure};
use serde_json::Value;

use super::steps::{Trial, WITHIN};

const PROGRAM: &str = "/opt/rekindle";
/// The home directory of root in the test machine.
const HOME: &str = "/root";
/// Restores the state of a fresh machine.
const UNINSTALL: &str = "systemctl disable --now rekindle && userdel rekindle && rm -rf /backup ~root/setup \
    /etc/rekindle /var/lib/rekindle /etc/systemd/system/rekindle.service* && systemctl daemon-reload";

impl Trial {
    pub(super) fn runs_as_init_prints(&self) -> Result<String> {
        fs::copy(&self.rekindle, self.machine.path(PROGRAM)).context("cannot install rekindle")?;
        self.set_up(&["/backup/etcd"])?;
        // Only root can enter this directory, and the names need quoting in the shell and in the unit.
        self.set_up(&[
            &format!("{HOME}/setup/100% etcd"),
            &format!("--write-config={HOME}/setup/my config.yaml"),
            &format!("--state-dir={HOME}/setup/state"),
        ])?;
        Ok("the service took a backup with the default paths, and with paths below /root"
            .to_owned())
    }

    fn set_up(&self, flags: &[&str]) -> Result<()> {
        let (machine, endpoint) = (&self.machine, self.cluster.member(0).client_address());
        let init =
            [PROGRAM, "init", "--yes", "-w=json", "--listen=127.0.0.1:0", "--endpoints", &endpoint];
        let init = || -> Result<Value> {
            Ok(serde_json::from_str(&machine.run(&[&init, flags].concat())?)?)
        };
        let result = init()?;
        for command in result["systemdCommands"].as_array().context("init printed no commands")? {
            machine.run(&["sh", "-ec", command.as_str().unwrap_or_default()])?;
        }
        // A second run must add nothing that the service's user cannot read.
        let again = init()?;
        ensure!(again["revision"].is_null() && again["verified"] == false, "second run: {again}");
        let config = result["config"].as_str().context("init printed no configuration path")?;
        let timeout = format!("--timeout={}s", WITHIN.as_secs());
        machine.run(&[PROGRAM, "agent", "--config", config, "backup-now", "--wait", &timeout])?;
        machine.run(&["sh", "-ec", UNINSTALL]).map(drop)
    }
}
