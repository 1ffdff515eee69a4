//! Automatic recovery of three members with 1 GB of data, with a minimal agent configuration.

use crate::nights::Agents;
use crate::scene::Scene;
use rekindle_testkit::etcd::Host;
use serde_json::json;
use std::io::Read;
use std::time::{Duration, Instant};

const VALUES: usize = 1000;
const VALUE_BYTES: usize = 1_000_000;
/// Startup time to skip before storage requests are counted for `RESTS`, so that only idle requests
/// are measured.
const BEGINS: Duration = Duration::from_secs(60);
const RESTS: Duration = Duration::from_secs(180);
/// Maximum storage requests per minute of an idle agent.
const REQUESTS_MAX: f64 = 2.0;
/// Time limit from the start of the recovery until the cluster is available. `WHOLE_MAX` counts
/// from the disk loss until all members are healthy.
const SERVES_MAX: Duration = Duration::from_secs(30);
const WHOLE_MAX: Duration = Duration::from_secs(120);
/// Time limit for replacing a member: one minute, plus the time for etcd to copy 1 GB.
const REPLACED_MAX: Duration = Duration::from_secs(60 + 30);
const LOOK_EVERY: Duration = Duration::from_millis(100);
const WITHIN: Duration = Duration::from_secs(300);

pub fn gigabyte(program: &str) {
    let scene = Scene::with_store(program, 3);
    let mut value = vec![0; VALUE_BYTES];
    let mut chance = std::fs::File::open("/dev/urandom").unwrap();
    for number in 0..VALUES {
        chance.read_exact(&mut value).unwrap();
        scene.put_bytes(&format!("/value/{number}"), &value);
    }
    // This machine may have booted recently.
    let soon = json!({"afterBoot": "0s"});
    let alone =
        json!({"capture": {"enabled": false}, "check": {"enabled": false}, "unattended": soon});
    let mut agents = Agents::new(&scene, 3, &alone);
    agents.are_ready();
    until(BEGINS, || false);
    let before = scene.store().requests();
    until(RESTS, || false);
    let minutes = RESTS.as_secs_f64() / 60.0;
    let count = (scene.store().requests() - before) as f64 / minutes / 3.0;
    println!("at rest: {count:.1} requests a minute of each agent, to be ready to bring it back");
    assert!(count <= REQUESTS_MAX, "that is too much");
    agents.begin_anew(&json!({"capture": {}, "check": {"repair": true}, "unattended": soon}));
    agents.follow();
    let lost = Instant::now();
    scene.hosts.iter().for_each(Host::lose);
    let is_at_work = || agents.standing().iter().any(|it| it.contains("atWork"));
    let begins = until(WITHIN, is_at_work).expect("they begin");
    let written = || scene.etcdctl(&[0, 1, 2], &["put", "/morning", "value"]).is_ok();
    let serves = until(WITHIN, written).expect("it serves");
    let whole = until(WITHIN, || scene.is_one().is_ok()).expect("it is whole");
    let seconds = |from: Instant, to: Instant| to.duration_since(from).as_secs_f64();
    println!(
        "three disks with 1 GB lost: begun after {:.0} s; from there on it served within {:.1} s, and was whole within {:.1} s",
        seconds(lost, begins),
        seconds(begins, serves),
        seconds(begins, whole),
    );
    assert!(serves - begins <= SERVES_MAX && whole - lost <= WHOLE_MAX, "that is too long");
    agents.are_ready();
    let lost = Instant::now();
    scene.hosts.host(1).lose();
    let is_gone = || scene.etcdctl(&[1], &["get", "/morning"]).is_err();
    until(WITHIN, is_gone).expect("it is gone");
    let whole = until(WITHIN, || scene.is_one().is_ok()).expect("it is whole");
    println!(
        "one of three disks lost: replaced, with a copy of 1 GB, after {:.0} s",
        seconds(lost, whole)
    );
    assert!(whole - lost <= REPLACED_MAX, "that is too long");
}

/// Polls `came`, and returns the time at which it became true.
fn until(within: Duration, came: impl Fn() -> bool) -> Option<Instant> {
    let deadline = Instant::now() + within;
    while Instant::now() < deadline {
        if came() {
            return Some(Instant::now());
        }
        std::thread::park_timeout(LOOK_EVERY);
    }
    None
}
