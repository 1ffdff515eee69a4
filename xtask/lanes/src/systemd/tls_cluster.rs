//! Three members with TLS. They need addresses of their own, so they run on the hosts of the `kubeadm` lane.

use std::fs;

use anyhow::Result;

use crate::kubeadm::lab::{HOSTS, Host, Lab, OUTSIDE};
use crate::kubeadm::manual::{AGENT, Administrator, RECOVERY_KEY};
use crate::kubeadm::rebuild;

pub const DATA: &str = "/var/lib/etcd/default";

/// Runs etcdctl against all members.
pub fn etcdctl(lab: &Lab, arguments: &str) -> Result<String> {
    let endpoints = HOSTS.map(|host| format!("https://{}:2379", lab.address(host))).join(",");
    let tls = "--cacert ca.crt --cert client.crt --key client.key";
    lab.query(OUTSIDE, &format!("etcdctl --endpoints {endpoints} {tls} {arguments}"))
}

/// Boots hosts with etcd's package, whose user gets the ID `user`.
pub fn fresh_hosts(admin: &Administrator, hosts: &[Host], user: u32) -> Result<()> {
    rebuild::fresh_hosts(admin, hosts)?;
    for host in hosts {
        admin.lab.run(OUTSIDE, &format!("bash members.sh install_package {host} {user}"))?;
    }
    Ok(())
}

/// Gives a host a certificate and settings for the hosts' present addresses.
pub fn configure(lab: &Lab, host: Host) -> Result<String> {
    let addresses = HOSTS.map(|host| lab.address(host)).join(" ");
    lab.run(OUTSIDE, &format!("bash members.sh configure {host} {addresses}"))
}

/// Starts the cluster, with an agent on every host.
pub fn set_up(admin: &Administrator) -> Result<()> {
    let lab = admin.lab;
    fs::write(lab.path("members.sh"), include_str!("members.sh"))?;
    lab.run(OUTSIDE, "bash members.sh issue client 127.0.0.2")?;
    fresh_hosts(admin, &HOSTS, 901)?;
    for host in HOSTS {
        configure(lab, host)?;
        lab.run(
            host,
            &format!("systemctl stop etcd; rm -r {DATA}; systemctl start --no-block etcd"),
        )?;
    }
    lab.wait_for("all members are healthy", || etcdctl(lab, "endpoint health"))?;
    for host in HOSTS {
        admin.set_up_agent(host)?;
    }
    let key =
        lab.query(AGENT, &format!("cd /etc/rekindle; cat {RECOVERY_KEY}; rm {RECOVERY_KEY}"))?;
    fs::write(lab.path(RECOVERY_KEY), key)?;
    rebuild::prepare_bastion(admin)
}
