//! Scenarios in which hosts are replaced by hand, by new ones with the same name and address.

use anyhow::{Result, ensure};

use super::checks;
use super::lab::{HOSTS, Host, Lab};
use super::manual::{AGENT, Administrator, OTHER_MEMBERS, RECOVERY_KEY, line_of};
use crate::runbooks;

const KUBELET_CONF: &str = "/etc/kubernetes/kubelet.conf";
/// The link that the kubelet moves to each new client certificate.
pub const ROTATED: &str = "/var/lib/kubelet/pki/kubelet-client-current.pem";

pub fn first(admin: &Administrator) -> Result<String> {
    replace_hosts(admin, &[AGENT])?;
    admin.lab.run(AGENT, "systemctl start kubelet.service")?;
    let printed =
        admin.confirm(AGENT, &format!("rekindle replace --endpoints {}", OTHER_MEMBERS.1))?;
    finish(admin, &[AGENT])?;
    line_of(&printed, "Replaced cp1").map(str::to_owned)
}

pub fn all(admin: &Administrator) -> Result<String> {
    replace_hosts(admin, &HOSTS)?;
    let [mut restore] = runbooks::by_hand(runbooks::HOST_DATA, &[])?;
    // The flags that a refusal prints are added on every host.
    for host in HOSTS {
        let mut plan = admin.lab.attempt(host, &format!("{restore} --dry-run"))?;
        // A recovery that was rolled back has used the default bump.
        if plan.printed.contains("revision bump is too small") {
            let bump = runbooks::between(&plan.printed, "restore every host with ", ".")?;
            restore = format!("{restore} {bump}");
            plan = admin.lab.attempt(host, &format!("{restore} --dry-run"))?;
        }
        if plan.code != Some(0) {
            let members = runbooks::between(&plan.printed, "--initial-cluster=", " ")?;
            restore = format!("{restore} --initial-cluster={members}");
        }
    }
    for host in HOSTS {
        admin.confirm(host, &restore)?;
    }
    for host in HOSTS {
        admin.lab.run(host, "systemctl enable --now kubelet.service")?;
    }
    finish(admin, &HOSTS)?;
    Ok("three new hosts were restored from the archive and the recovery key".to_owned())
}

/// Discards the hosts, and restores their files on new ones.
fn replace_hosts(admin: &Administrator, hosts: &[Host]) -> Result<()> {
    let lab = admin.lab;
    lab.replace(hosts)?;
    for &host in hosts {
        admin.install(host)?;
        lab.upload(&lab.path(RECOVERY_KEY), host, RECOVERY_KEY)?;
        let name = lab.name(host);
        let [protect, list, restore, move_config, reload] =
            runbooks::by_hand(runbooks::HOST_FILES, &[("node-1", &name)])?;
        for command in [protect, list, restore] {
            admin.run(host, &command)?;
        }
        // The other hosts never had a configuration.
        if host == AGENT {
            lab.run(host, &move_config)?;
        }
        lab.run(host, &reload)?;
        for command in runbooks::by_hand::<2>(runbooks::KUBELET_CERTIFICATE, &[])? {
            lab.run(host, &command)?;
        }
    }
    Ok(())
}

/// Follows the rest of the page, once the data is restored.
fn finish(admin: &Administrator, hosts: &[Host]) -> Result<()> {
    let lab = admin.lab;
    checks::wait_for_api_servers(lab)?;
    for &host in hosts {
        let [exists, configure, restart] = runbooks::by_hand(runbooks::KUBELET_ROTATION, &[])?;
        lab.wait_for("the kubelet has stored its certificate", || lab.query(host, &exists))?;
        lab.run(host, &configure)?;
        lab.run(host, &restart)?;
        uses_rotated_certificate(lab, host)?;
    }
    let [copy_key, init, check, list] = runbooks::by_hand(runbooks::RESUME_BACKUPS, &[])?;
    lab.run(AGENT, &copy_key)?;
    admin.start_agent(AGENT, &admin.confirm(AGENT, &init)?)?;
    for host in hosts {
        lab.run(*host, &format!("rm {RECOVERY_KEY}"))?;
    }
    lab.wait_for("the new agent has taken over the change log", || lab.query(AGENT, &check))?;
    admin.run(AGENT, &list).map(drop)
}

pub fn uses_rotated_certificate(lab: &Lab, host: Host) -> Result<()> {
    let users = "config view --raw --output jsonpath={.users[*].user}";
    let users = lab.query(host, &format!("kubectl --kubeconfig {KUBELET_CONF} {users}"))?;
    let expected = serde_json::json!({"client-certificate": ROTATED, "client-key": ROTATED});
    let expected = expected.to_string();
    ensure!(users == expected, "{KUBELET_CONF} does not use only {ROTATED}");
    Ok(())
}
