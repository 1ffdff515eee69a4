//! Measures automatic recovery of three members with 1 GB of data, with the default intervals.

use crate::choices::{Agents, Backup, Bootstrap, Deployment, Disk, Supervisor};
use crate::damage::damage;
use crate::disaster::wait_for_agents;
use crate::invariants::auto_recovery_status;
use crate::setup::Setup;
use crate::world::{WAIT_TIMEOUT, World, poll};
use crate::writer::Writer;
use rekindle_client::Put;
use rekindle_testkit::Version;
use serde_json::json;
use std::path::Path;
use std::time::{Duration, Instant};

const VALUES: usize = 1000;
const VALUE_BYTES: usize = 1_000_000;
/// The time after the agents' start in which storage requests are not counted.
const WARM_UP: Duration = Duration::from_secs(60);
const IDLE_MINUTES: u32 = 3;
const TIMEOUT: Duration = Duration::from_secs(300);

pub fn measure(rekindle: &Path) {
    let deployment = Deployment {
        voters: 3,
        has_learner: false,
        version: Version::LATEST,
        has_tls: true,
        has_auth: false,
        has_raft_snapshots: false,
        supervisor: Supervisor::Commands,
        bootstrap: Bootstrap::Static,
        backup: Backup::S3,
        agents: Agents::All,
        has_service_user: false,
        has_auto_recovery: true,
    };
    let world = &World::new(rekindle, deployment);
    // This machine may have booted recently.
    let automatic = json!({"bootGracePeriod": "0s"});
    let settings = json!({"capture": {"enabled": false}, "healthCheck": {"enabled": false}, "autoRecovery": automatic});
    let setup = Setup { world, quota: 2 << 30, settings };
    setup.install(3);
    let mut value = vec![0; VALUE_BYTES];
    getrandom::fill(&mut value).unwrap();
    let mut writer = Writer::new(world, 0);
    for number in 0..VALUES {
        let put = Put::new(format!("/value/{number}"), value.clone());
        poll(WAIT_TIMEOUT, || writer.call(async |client| client.put(put.clone()).await)).unwrap();
    }
    (0..3).for_each(|host| world.start_agent(host));
    count_idle_requests(world);
    (0..3).for_each(|host| world.kill_agent(host));
    let settings = json!({"healthCheck": {"autoRepair": true}, "autoRecovery": automatic});
    Setup { settings, ..setup }.configure();
    (0..3).for_each(|host| world.start_agent(host));
    world.back_up(world.write(0, 1)).unwrap();
    time_recoveries(world);
}

fn count_idle_requests(world: &World) {
    let (minio, _) = world.store.as_ref().unwrap();
    wait_for_agents(world).unwrap();
    std::thread::sleep(WARM_UP);
    let before = minio.requests();
    std::thread::sleep(Duration::from_mins(IDLE_MINUTES.into()));
    let rate = (minio.requests() - before) as f64 / f64::from(3 * IDLE_MINUTES);
    println!("storage requests that each agent makes to stay ready: {rate:.1} per minute");
}

fn time_recoveries(world: &World) {
    let lose = |hosts: &[usize]| {
        wait_for_agents(world).unwrap();
        hosts.iter().for_each(|host| world.node(*host).kill_etcd());
        hosts.iter().for_each(|host| damage(world, *host, Disk::Lost));
        Instant::now()
    };
    let time_of = |is_reached: &dyn Fn() -> bool| {
        let deadline = Instant::now() + TIMEOUT;
        while !is_reached() {
            assert!(rekindle_testkit::poll_again(deadline), "the recovery has not ended");
        }
        Instant::now()
    };
    let accepts_write = |host| Writer::new(world, host).write(0).is_ok();
    let lost = lose(&[0, 1, 2]);
    let began =
        time_of(&|| (0..3).any(|host| auto_recovery_status(world, host).contains("atWork")));
    let available = time_of(&|| (0..3).any(accepts_write));
    let all_available = time_of(&|| (0..3).all(accepts_write));
    println!(
        "three disks lost: the recovery began after {:.0?}; the cluster was available {:.0?} later, and all members {:.0?} later",
        began - lost,
        available - began,
        all_available - began,
    );
    let lost = lose(&[1]);
    println!(
        "one disk lost: the member was available after {:.0?}",
        time_of(&|| accepts_write(1)) - lost
    );
}
