//! A restore of an old snapshot with etcd's own tools, as etcd's manual describes it.

use super::choices::{ClusterId, HOSTS};
use crate::setup::Setup;
use crate::world::{DATA_DIR, PASSWORDS, World};
use rekindle_testkit::etcd::etcdutl;
use std::fs;

/// The snapshot's path on the first host.
const SNAPSHOT: &str = "/var/tmp/old.db";

pub fn save_snapshot(setup: &Setup<'_>) {
    let has_auth = setup.world.deployment.has_auth;
    let user = if has_auth { format!("--user=root:{}", PASSWORDS[0]) } else { String::new() };
    setup.etcdctl(&format!("{user} snapshot save {SNAPSHOT}"));
}

/// Restores the snapshot on all hosts, and waits until the cluster accepts a write.
pub fn restore(world: &World, id: ClusterId) {
    let members: Vec<_> =
        (0..HOSTS).map(|host| format!("m{host}={}", world.peer_url(host))).collect();
    // etcd derives the IDs from the peer URLs and this token.
    let token = match id {
        ClusterId::SameId => "etcd-cluster",
        ClusterId::NewId => "restored",
    };
    (0..HOSTS).for_each(|host| world.node(host).kill_etcd());
    for host in 0..HOSTS {
        let data_dir = world.node(host).path(DATA_DIR);
        fs::remove_dir_all(&data_dir).unwrap();
        let args = [
            "snapshot".to_owned(),
            "restore".to_owned(),
            world.node(0).path(SNAPSHOT).display().to_string(),
            format!("--name=m{host}"),
            format!("--data-dir={}", data_dir.display()),
            format!("--initial-advertise-peer-urls={}", world.peer_url(host)),
            format!("--initial-cluster={}", members.join(",")),
            format!("--initial-cluster-token={token}"),
        ];
        etcdutl(world.deployment.version, args);
    }
    (0..HOSTS).for_each(|host| world.node(host).end_back_off());
    world.write(0, 1);
}
