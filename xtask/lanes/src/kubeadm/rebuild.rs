//! Runs `rekindle rebuild` on the bastion, as docs/incident.md describes. The `systemd` lane uses it too.

use anyhow::{Result, ensure};

use super::lab::{BASTION, HOSTS, Host};
use super::manual::{Administrator, RECOVERY_KEY, line_of};
use crate::runbooks;

/// Boots a bastion that has only Rekindle and the recovery key.
pub fn prepare_bastion(admin: &Administrator) -> Result<()> {
    fresh_hosts(admin, &[BASTION])?;
    admin.lab.upload(&admin.lab.path(RECOVERY_KEY), BASTION, RECOVERY_KEY)?;
    admin.lab.run(BASTION, &format!("chmod 600 {RECOVERY_KEY}")).map(drop)
}

pub fn fresh_hosts(admin: &Administrator, hosts: &[Host]) -> Result<()> {
    admin.lab.replace(hosts)?;
    hosts.iter().try_for_each(|host| admin.install(*host))
}

/// Lists the old hosts, and completes the printed command with the hosts' present addresses.
pub fn command(admin: &Administrator) -> Result<String> {
    let [list, example] = runbooks::commands(runbooks::ALL_HOSTS_GONE, &[])?;
    let printed = admin.run(BASTION, &list)?;
    line_of(&printed, "The archive has the restore point and all host files")?;
    let template = line_of(&printed, "  rekindle rebuild")?.trim();
    ensure!(template.matches("--host").count() == example.matches("--host").count(), "{printed}");
    let fill = |line: String, host| line.replacen("ADDRESS", &admin.lab.address(host), 1);
    Ok(HOSTS.into_iter().fold(template.to_owned(), fill))
}

/// Checks that `command` is refused on `host`, with all of these `reasons` at once.
pub fn is_refused(
    admin: &Administrator,
    host: Host,
    command: &str,
    reasons: &[&str],
) -> Result<()> {
    let printed = admin.lab.expect(4, host, &format!("{command} --yes"))?;
    let missing: Vec<_> = reasons.iter().filter(|reason| !printed.contains(**reason)).collect();
    ensure!(missing.is_empty(), "the refusal lacks {missing:?}:\n{printed}");
    Ok(())
}

/// Starts `command` on `host`, and kills it when the shell command `condition` succeeds on the second host.
pub fn kill_when(admin: &Administrator, host: Host, command: &str, condition: &str) -> Result<()> {
    let watch = format!(
        "ssh -n {} 'until {condition}; do sleep 0.05; done' &>/dev/null",
        admin.lab.address(HOSTS[1])
    );
    let line = format!(
        "trap 'cat killed.log' EXIT; {command} --yes &>killed.log & pid=$!; {watch} & wait -n; kill -KILL $pid"
    );
    admin.lab.run(host, &line).map(drop)
}

/// Runs `command` to its end, and returns what it has printed.
pub fn finish(admin: &Administrator, command: &str) -> Result<String> {
    let printed = admin.confirm(BASTION, command)?;
    line_of(&printed, "Backups are running")?;
    Ok(printed)
}

/// Checks that no key has stayed in a wrong place, and that a repetition does nothing.
pub fn check_afterwards(admin: &Administrator, command: &str) -> Result<()> {
    let lab = admin.lab;
    let places = "/etc /root /tmp /var/tmp /var/lib/rekindle* /var/log /run/rekindle*";
    let find = format!("grep -rlsF -D skip -f - {places} || true");
    for host in HOSTS {
        let address = lab.address(host);
        let line = format!("grep AGE-SECRET-KEY {RECOVERY_KEY} | ssh {address} '{find}'");
        let found = lab.query(BASTION, &line)?;
        ensure!(found.is_empty(), "host {host} has the recovery key in {found}");
    }
    let line = format!("printf 'BEGIN %sPRIVATE KEY\\n' '' 'RSA ' 'EC ' | {find}");
    let found = lab.query(BASTION, &line)?;
    ensure!(found.is_empty(), "the bastion has the cluster's keys in {found}");
    let again = admin.confirm(BASTION, command)?;
    ensure!(again.contains("has already finished"), "{again}");
    Ok(())
}
