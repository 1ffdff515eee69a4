//! Tests fencing, recovery and member replacement for etcd run as a systemd unit. The commands come from docs/incident.md.

use std::fs;

use anyhow::{Context, Result, ensure};
use xtask::etcd::{Site, founding_arguments};

use super::steps::{Trial, WITHIN};
use crate::runbooks::{self, CHECK, CONFIG};

const UNIT: &str = "etcd.service";
const DATA_DIR: &str = "/var/lib/etcd";
const BACKUP: &str = "/backup/member.db";
const SETTINGS: &str = "/etc/systemd/system/etcd.service.d/zzz-rekindle.conf";
/// The archive in each host's configuration.
const ARCHIVE: &str = "/backup/units";
/// The stand-in for ssh, and the user that the members of the three-member cluster run as.
const SSH: &str = "/usr/local/bin/ssh";
const USER: &str = "etcd";
/// Number of keys written before the backup, and after it.
const KEPT: usize = 5;
const LOST: usize = 2;

fn unit_of(site: &Site) -> String {
    format!("etcd-{}.service", site.name)
}

fn data_of(site: &Site) -> String {
    format!("/var/lib/etcd-{}", site.name)
}

/// The manual's commands for a lost quorum, with a backup that the configuration does not name.
fn recovery_from_backup() -> Result<[String; 2]> {
    let with_backup = format!("--all-members {BACKUP} --config {CONFIG}");
    runbooks::commands(runbooks::QUORUM_LOST, &[("--all-members", &with_backup)])
}

impl Trial {
    /// Deletes a member's data, restores it from a snapshot, and checks its keys and its unit.
    pub(super) fn brings_a_member_back(&self) -> Result<String> {
        let [site] = Site::find(["one"])?;
        let [doctor] = runbooks::commands(runbooks::DIAGNOSE, &[])?;
        let [journal] = runbooks::commands(runbooks::WILL_NOT_START, &[])?;
        let [plan, recover] = recovery_from_backup()?;
        let [undo] = runbooks::commands(runbooks::ROLL_BACK, &[])?;
        self.install_member(&site)?;
        self.put(&site, 0..KEPT)?;
        let endpoint = site.endpoint();
        self.machine.run(&["rekindle", "save", BACKUP, "--endpoints", &endpoint])?;
        self.put(&site, KEPT..KEPT + LOST)?;
        self.nobody_starts_what_is_fenced(&site)?;
        ensure!(self.count(&site)? == KEPT + LOST, "keys were lost when the fence was removed");
        // The configured archive does not exist, so the cluster is degraded. That must not block a recovery.
        let degraded = |line: &str| format!("{line}; test $? = 10");
        for line in [degraded(CHECK), journal, degraded(&doctor)] {
            let printed = self.typed(&site, &line)?;
            ensure!(!printed.is_empty(), "`{line}` printed nothing");
        }
        self.machine.run(&["systemctl", "stop", UNIT])?;
        let planned = self.typed(&site, &plan)?;
        ensure!(planned.contains("no data will be lost"), "{planned}");
        self.typed(&site, &format!("{recover} --yes"))?;
        ensure!(self.count(&site)? == KEPT + LOST, "etcd did not restart with its existing keys");
        self.lose_data()?;
        let printed =
            self.on_member(&site, &["recover", BACKUP, "--yes", "--allow-healthy-cluster"])?;
        self.has_come_back(&site, &printed)?;
        self.lose_data()?;
        let printed = self.typed(&site, &format!("{recover} --yes --allow-healthy-cluster"))?;
        self.has_come_back(&site, &printed)?;
        let undo = runbooks::of_recovery(&undo, &printed)?;
        let planned = self.typed(&site, &format!("{undo} --dry-run"))?;
        ensure!(planned.contains("move the old data back"), "{planned}");
        Ok(format!("restored an etcd unit from {BACKUP} with {KEPT} keys; it restarts cleanly"))
    }

    /// Kills etcd and deletes its data. The unit then restarts etcd.
    fn lose_data(&self) -> Result<()> {
        self.machine.run(&["systemctl", "kill", "--signal=KILL", UNIT])?;
        fs::remove_dir_all(self.machine.path(DATA_DIR).join("member"))?;
        Ok(())
    }

    /// Checks that the member has the backup's keys and that its unit is unchanged.
    fn has_come_back(&self, site: &Site, printed: &str) -> Result<()> {
        ensure!(printed.contains("1 of 1 member reports this HashKV"), "{printed}");
        ensure!(self.count(site)? == KEPT, "the key count differs from the backup");
        ensure!(!printed.contains("--initial-cluster"), "recovery changed flags: {printed}");
        ensure!(!self.machine.path(SETTINGS).exists(), "recovery left a drop-in for the unit");
        self.machine.run(&["systemctl", "restart", UNIT])?;
        self.wait_for_member(site)
    }

    /// Recovers three members whose units run as a dedicated user, after all data directories were deleted.
    pub(super) fn brings_a_cluster_back(&self) -> Result<String> {
        let sites = Site::find(["m1", "m2", "m3"])?;
        let [plan_one, replace, _] = runbooks::commands(runbooks::MEMBER_DOWN, &[])?;
        let [plan, recover] = recovery_from_backup()?;
        let [plan_back, back] = runbooks::commands(runbooks::EARLIER_TIME, &[])?;
        let [undo] = runbooks::commands(runbooks::ROLL_BACK, &[])?;
        self.machine.run(&["useradd", "--system", USER])?;
        for site in &sites {
            self.install_host(site, &sites)?;
        }
        sites.iter().try_for_each(|site| self.wait_for_member(site))?;
        self.put(&sites[0], 0..KEPT)?;
        self.machine.run(&["rekindle", "save", BACKUP, "--endpoints", &sites[0].endpoint()])?;
        for site in &sites {
            self.machine.run(&["systemctl", "stop", &unit_of(site)])?;
            fs::remove_dir_all(self.machine.path(&data_of(site)))?;
        }
        let planned = self.typed(&sites[0], &plan)?;
        ensure!(planned.contains("All members will be restored"), "{planned}");
        let printed = self.typed(&sites[0], &format!("{recover} --yes"))?;
        ensure!(printed.contains("3 of 3 members report this HashKV"), "{printed}");
        // The order of the other hosts depends on their member IDs.
        let differs = [
            "--quota-backend-bytes differs between the hosts: m1 etcd's default,",
            "m2 4294967296",
        ];
        ensure!(differs.iter().all(|part| printed.contains(part)), "{printed}");
        for site in &sites {
            self.is_as_it_was(site)?;
            self.machine.run(&["systemctl", "restart", &unit_of(site)])?;
        }
        sites.iter().try_for_each(|site| self.wait_for_member(site))?;
        self.replaces_one(&sites, [CHECK, &plan_one, &replace])?;
        ensure!(self.count(&sites[1])? == KEPT, "the key count differs from the backup");
        self.goes_back_and_returns(&sites, [&plan_back, &back, &undo])?;
        Ok(format!(
            "restored three units of user {USER} with {KEPT} keys after deleting their data directories; replaced one \
             member; ran a point-in-time recovery and undid it"
        ))
    }

    /// Restores to a time before the last keys were written, then undoes that recovery.
    fn goes_back_and_returns(&self, sites: &[Site; 3], lines: [&str; 3]) -> Result<()> {
        let ([first, other, _], [plan, back, undo]) = (sites, lines);
        self.machine.run(&["rekindle", "archive", "init", ARCHIVE, "--unencrypted"])?;
        self.machine.run(&["rekindle", "save", ARCHIVE, "--endpoints", &first.endpoint()])?;
        let now = self.machine.run(&["date", "--utc", "+%Y-%m-%dT%H:%M:%S.%3NZ"])?;
        let [plan, back] = [plan, back].map(|line| line.replace(runbooks::TIME, now.trim()));
        self.put(first, KEPT..KEPT + LOST)?;
        let planned = self.typed(first, &plan)?;
        ensure!(planned.contains("All members will be restored"), "{planned}");
        let printed = self.typed(first, &format!("{back} --yes"))?;
        ensure!(printed.contains("3 of 3 members report this HashKV"), "{printed}");
        ensure!(self.count(other)? == KEPT, "the key count differs from the restore point");
        let undo = runbooks::of_recovery(undo, &printed)?;
        self.typed(first, &format!("{undo} --yes"))?;
        for site in sites {
            self.wait_for_member(site)?;
            self.is_as_it_was(site)?;
        }
        ensure!(self.count(other)? == KEPT + LOST, "undo did not restore the old data");
        Ok(())
    }

    /// Deletes one member's data and replaces that member while the others keep serving.
    fn replaces_one(&self, sites: &[Site; 3], lines: [&str; 3]) -> Result<()> {
        let ([first, _, site], [check, plan, replace]) = (sites, lines);
        self.machine.run(&["systemctl", "stop", &unit_of(site)])?;
        fs::remove_dir_all(self.machine.path(&data_of(site)).join("member"))?;
        let seen = self.typed(first, &format!("{check} || test $? = 10"))?;
        ensure!(seen.contains("degraded: 2 of 3 voting members are available"), "{seen}");
        self.refuses_units_that_cannot_join(first, site, replace)?;
        let planned = self.typed(site, plan)?;
        ensure!(planned.contains("as a learner"), "{planned}");
        let printed = self.typed(site, &format!("{replace} --yes"))?;
        ensure!(printed.contains("+ --initial-cluster=m"), "{printed}");
        self.wait_for_member(site)?;
        self.is_as_it_was(site)?;
        self.joins_with_unchanged_settings(site, replace)
    }

    /// A drop-in that systemd reads after Rekindle's sets the command, so no flag can be changed.
    fn joins_with_unchanged_settings(&self, site: &Site, replace: &str) -> Result<()> {
        let unit = format!("/etc/systemd/system/{}", unit_of(site));
        let command = self.machine.run(&["grep", "^ExecStart=", &unit])?;
        let path = format!("{unit}.d/zzzz.conf");
        self.machine.write(&path, &format!("[Service]\nExecStart=\n{command}\n"))?;
        self.machine.run(&["systemctl", "daemon-reload"])?;
        self.machine.run(&["systemctl", "stop", &unit_of(site)])?;
        fs::remove_dir_all(self.machine.path(&data_of(site)).join("member"))?;
        self.typed(site, &format!("{replace} --yes"))?;
        self.wait_for_member(site)?;
        fs::remove_file(self.machine.path(&path))?;
        self.machine.run(&["systemctl", "daemon-reload"])?;
        self.is_as_it_was(site)
    }

    /// `replace` exits with 4 and leaves the member in the cluster, if its unit would not start etcd.
    fn refuses_units_that_cannot_join(
        &self,
        other: &Site,
        site: &Site,
        replace: &str,
    ) -> Result<()> {
        let members = self.etcdctl(other, &["member", "list"])?;
        let command = |line: &str| format!("ExecStart=\nExecStart={line}");
        for text in [
            command("/missing/bin/etcd"),
            "User=no-such-user".to_owned(),
            "EnvironmentFile=/etc/missing.env".to_owned(),
            command("/usr/local/bin/etcd --config-file /etc/missing.yml"),
            "Environment=ETCD_CONFIG_FILE=/etc/missing.yml".to_owned(),
            command("/usr/local/bin/k3s server"),
        ] {
            let path = format!("/etc/systemd/system/{}.d/10-own.conf", unit_of(site));
            self.machine.write(&path, &format!("[Service]\n{text}\n"))?;
            self.machine.run(&["systemctl", "daemon-reload"])?;
            self.typed(site, &format!("{replace} --yes; test $? = 4"))
                .with_context(|| format!("replace did not refuse a unit with {text}"))?;
            let now = self.etcdctl(other, &["member", "list"])?;
            ensure!(now == members, "a refused replace changed the members: {now}");
            fs::remove_file(self.machine.path(&path))?;
        }
        self.machine.run(&["systemctl", "daemon-reload"]).map(drop)
    }

    /// Checks that the data belongs to the unit's user and that no drop-ins remain.
    fn is_as_it_was(&self, site: &Site) -> Result<()> {
        let database = format!("{}/member/snap/db", data_of(site));
        let owner = self.machine.run(&["stat", "--format=%U", &database])?;
        ensure!(owner.trim() == USER, "{database} belongs to {owner}");
        let left = format!("/etc/systemd/system/{}.d", unit_of(site));
        let left = self.machine.output(&["ls", &left])?;
        ensure!(left.trim().is_empty(), "drop-ins are left: {left}");
        let ignored = format!("/etc/systemd/system/etcd-{}.d", site.name);
        ensure!(!self.machine.path(&ignored).exists(), "systemd does not read {ignored}");
        Ok(())
    }

    /// Installs a member's unit, data directory and rekindle configuration.
    fn install_host(&self, site: &Site, all: &[Site]) -> Result<()> {
        let data = data_of(site);
        let words = [site.arguments(&data), founding_arguments(site, all)].concat().join(" ");
        let more = format!("/etc/default/{}", site.name);
        let quota = if site.name == "m2" { "ETCD_QUOTA_BACKEND_BYTES=4294967296\n" } else { "" };
        self.machine.write(&more, quota)?;
        let unit = format!(
            "[Service]\nType=notify\nUser={USER}\nRestart=always\nRestartSec=1\nEnvironmentFile={more}\n\
             ExecStart=/usr/local/bin/etcd {words}\n"
        );
        self.machine.write(&format!("/etc/systemd/system/{}", unit_of(site)), &unit)?;
        // Without the suffix, as people type it.
        self.configure_host(site, all, &data, unit_of(site).trim_end_matches(".service"))?;
        self.machine.run(&["install", "-d", "-o", USER, "-m", "700", &data])?;
        self.machine.run(&["systemctl", "daemon-reload"])?;
        self.machine.run(&["systemctl", "start", "--no-block", &unit_of(site)]).map(drop)
    }

    /// Writes the rekindle configuration for a member's host.
    fn configure_host(&self, site: &Site, all: &[Site], data: &str, unit: &str) -> Result<()> {
        let config = format!(
            "clusters:\n- name: units\n  endpoints: [{}]\n  member: {{name: {}, peerUrls: ['{}'], dataDir: {data}, unit: {unit}}}\n  \
             archives: [{{place: {ARCHIVE}}}]\n",
            all.iter().map(Site::endpoint).collect::<Vec<_>>().join(", "),
            site.name,
            site.peer_url(),
        );
        self.machine.write(&format!("/etc/rekindle/{}.yaml", site.name), &config)
    }

    /// Runs a shell command on a member's host and returns its stdout.
    fn typed(&self, site: &Site, line: &str) -> Result<String> {
        self.machine.run(&["ssh", "-o", "BatchMode=yes", &site.name, line])
    }

    /// Checks that a fenced member cannot be started, through its unit or by running etcd directly.
    fn nobody_starts_what_is_fenced(&self, site: &Site) -> Result<()> {
        self.on_member(site, &["on-host", "fence", "--id", "f1"])?;
        let started = self.machine.run(&["systemctl", "start", UNIT]);
        ensure!(started.is_err(), "{UNIT} can be started while it is fenced");
        let behind = self.machine.output(&[
            "sh",
            "-c",
            &format!("timeout 20 /usr/local/bin/etcd --data-dir {DATA_DIR}/member 2>&1; echo $?"),
        ])?;
        ensure!(!behind.trim_end().ends_with("124"), "etcd started manually despite the fence");
        self.on_member(site, &["on-host", "undo", "--id", "f1"])?;
        self.wait_for_member(site)?;
        ensure!(!self.machine.path(SETTINGS).exists(), "undo left a drop-in for the unit");
        Ok(())
    }

    fn install_member(&self, site: &Site) -> Result<()> {
        let binary = self.machine.path("/usr/local/bin/etcd");
        fs::copy(self.programs.join("etcd"), &binary).context("cannot install etcd")?;
        let words =
            [site.arguments(DATA_DIR), founding_arguments(site, std::slice::from_ref(site))];
        let unit = format!(
            "[Service]\nType=notify\nRestart=always\nRestartSec=1\nExecStart=/usr/local/bin/etcd {}\n",
            words.concat().join(" ")
        );
        self.machine.write(&format!("/etc/systemd/system/{UNIT}"), &unit)?;
        self.configure_host(site, std::slice::from_ref(site), DATA_DIR, UNIT)?;
        self.machine.write(SSH, include_str!("ssh.sh"))?;
        self.machine.run(&["chmod", "755", SSH])?;
        self.machine.run(&["systemctl", "daemon-reload"])?;
        self.machine.run(&["systemctl", "start", UNIT])?;
        self.wait_for_member(site)
    }

    fn on_member(&self, site: &Site, words: &[&str]) -> Result<String> {
        let flags = [
            format!("--unit={}", UNIT.trim_end_matches(".service")),
            format!("--name={}", site.name),
            format!("--data-dir={DATA_DIR}"),
            format!("--initial-advertise-peer-urls={}", site.peer_url()),
            format!("--endpoints={}", site.endpoint()),
        ];
        let flags: Vec<_> = flags.iter().map(String::as_str).collect();
        let (verb, rest) = words.split_at(1);
        self.machine.run(&[&["rekindle"], verb, &flags, rest].concat())
    }

    fn wait_for_member(&self, site: &Site) -> Result<()> {
        let endpoint = site.endpoint();
        self.machine.wait_for("etcd is healthy", WITHIN, |machine| {
            Ok(machine.run(&["rekindle", "check", "--endpoints", &endpoint]).ok().map(drop))
        })
    }

    fn put(&self, site: &Site, numbers: std::ops::Range<usize>) -> Result<()> {
        for number in numbers {
            self.etcdctl(site, &["put", &format!("/member/{number}"), "value"])?;
        }
        Ok(())
    }

    fn count(&self, site: &Site) -> Result<usize> {
        let keys = self.etcdctl(site, &["get", "--prefix", "/member/", "--keys-only"])?;
        Ok(keys.lines().filter(|line| !line.is_empty()).count())
    }
}
