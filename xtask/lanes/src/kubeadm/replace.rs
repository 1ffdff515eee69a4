//! Runs `rekindle replace --host` on the first host, as docs/incident.md describes. The `systemd` lane uses it too.

use std::collections::BTreeSet;
use std::fs;

use anyhow::{Result, ensure};

use super::lab::{Host, Lab};
use super::manual::{AGENT, Administrator, line_of};
use super::rebuild;
use crate::runbooks;

/// The archive's key objects, in the directory of the lab's MinIO. Each change of the keys adds one.
const ARCHIVE_KEYS: &str = "minio/bucket/etcd/keys";

/// The replacement of one member by a new host.
pub struct Replacement<'a> {
    admin: &'a Administrator<'a>,
    host: Host,
    dry_run: String,
    pub command: String,
    before: Unchanged,
}

/// What a replacement must leave alone.
#[derive(Debug, PartialEq, Eq)]
struct Unchanged {
    archive_keys: BTreeSet<String>,
    /// The process ID of etcd on the host that runs the command.
    own_etcd: String,
}

impl Unchanged {
    fn read(lab: &Lab) -> Result<Self> {
        let names = fs::read_dir(lab.path(ARCHIVE_KEYS))?
            .map(|entry| Ok(entry?.file_name().to_string_lossy().into_owned()));
        Ok(Self {
            archive_keys: names.collect::<Result<_>>()?,
            own_etcd: lab.query(AGENT, "pgrep --exact --oldest etcd")?,
        })
    }
}

impl<'a> Replacement<'a> {
    /// `name` is that of the lost member or its host. `host` takes its place.
    pub fn new(admin: &'a Administrator<'a>, name: &str, host: Host) -> Result<Self> {
        let address = admin.lab.address(host);
        let [dry_run, command] =
            runbooks::commands(runbooks::HOST_LOST, &[("cp2", name), ("10.1.0.22", &address)])?;
        Ok(Self { admin, host, dry_run, command, before: Unchanged::read(admin.lab)? })
    }

    /// Checks that the command is refused for all of these `reasons`, and has written no record to the new host.
    pub fn is_refused(&self, reasons: &[&str]) -> Result<()> {
        let lab = self.admin.lab;
        let record = "cat /var/lib/rekindle-rebuild.json 2>/dev/null || true";
        let before = lab.query(self.host, record)?;
        rebuild::is_refused(self.admin, AGENT, &self.command, reasons)?;
        ensure!(lab.query(self.host, record)? == before, "the refused command changed the host");
        Ok(())
    }

    /// Runs the dry run and the command, and checks the new host. Returns the line of the result.
    pub fn finish(&self) -> Result<String> {
        let (admin, lab) = (self.admin, self.admin.lab);
        admin.run(AGENT, &self.dry_run)?;
        let printed = admin.confirm(AGENT, &self.command)?;
        line_of(&printed, "Backups are running")?;
        let (before, after) = (&self.before, Unchanged::read(lab)?);
        ensure!(after == *before, "{before:?} became {after:?}");
        admin.check_service_user(self.host)?;
        let key = "sha256sum /etc/rekindle/identity.txt; systemctl is-enabled rekindle";
        ensure!(lab.query(self.host, key)? == lab.query(AGENT, key)?, "the agent has another key");
        line_of(&printed, "Replaced").map(str::to_owned)
    }
}

/// Checks that the cluster has three voters and no learner, and that `doctor` exits with 0 on these hosts.
///
/// `members` is the output of `etcdctl member list --write-out json`.
pub fn check_cluster(admin: &Administrator, members: &str, hosts: &[Host]) -> Result<()> {
    let list: serde_json::Value = serde_json::from_str(members)?;
    let all = list["members"].as_array().into_iter().flatten();
    let is_voter: Vec<_> = all.map(|member| member["isLearner"] != true).collect();
    ensure!(is_voter == [true; 3], "the members are {members}");
    let [doctor] = runbooks::commands(runbooks::DIAGNOSE, &[])?;
    hosts.iter().try_for_each(|host| admin.run(*host, &doctor).map(drop))
}
