//! Tests automatic recovery under random faults: lost disks, cut links, killed agents and frozen
//! storage, while a client writes. After each night there must be one cluster with one history, and
//! no avoidable data loss.

use crate::scene::Scene;
use rekindle_testkit::Version;
use rekindle_testkit::etcd::Host;
use rustix::process::{Pid, Signal, kill_process};
use serde_json::{Value, json};
use std::collections::BTreeSet;
use std::fs::{self, File};
use std::process::{Child, Stdio};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

/// Writes this close to a disaster may be lost. The archive is flushed every second, and the
/// machine may be busy.
const MAY_BE_LOST: Duration = Duration::from_secs(5);
/// Duration of writes before the faults begin.
const WRITES_FOR: Duration = Duration::from_secs(8);
/// Duration of writes after the cluster has recovered.
const WRITES_AFTER: Duration = Duration::from_secs(2);
/// Possible durations, in seconds, for which links stay cut and the storage stays frozen after the
/// other faults.
const OUTAGES: [u64; 6] = [1, 4, 10, 20, 40, 120];
const MORNING: Duration = Duration::from_secs(150);
const LOOK_EVERY: Duration = Duration::from_millis(300);
/// Timeout of each write.
const WRITE_WITHIN: &str = "--command-timeout=2s";

/// A write that a cluster has acknowledged.
struct Write {
    number: usize,
    cluster: String,
    began: Instant,
    ended: Instant,
}

/// A pseudo-random generator that is deterministic for a seed.
struct Chance(u64);

impl Chance {
    fn below(&mut self, count: usize) -> usize {
        self.0 =
            self.0.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        (self.0 >> 33) as usize % count
    }

    /// A random subset of `0..of`.
    fn some(&mut self, of: usize) -> BTreeSet<usize> {
        (0..of).filter(|_| self.below(2) == 0).collect()
    }
}

/// The hosts that lose their disks, and the hosts that are cut off. Consecutive nights cover all
/// combinations (56 for three members, 992 for five), in an order that varies quickly.
fn shape(night: u64, members: usize) -> [BTreeSet<usize>; 2] {
    let (night, disks) = (night * 13, 1 << members);
    // Cutting off all hosts is equivalent to cutting off all but one.
    [night % disks, night / disks % (disks - 1)]
        .map(|set| (0..members).filter(|host| set >> host & 1 == 1).collect())
}

/// The hosts' agents.
pub struct Agents<'a> {
    scene: &'a Scene,
    running: Vec<Option<Child>>,
    /// The host list in the agents' configuration.
    hosts: Vec<Value>,
}

impl<'a> Agents<'a> {
    /// Starts the agents. `told` holds cluster settings in addition to the required ones.
    pub fn new(scene: &'a Scene, members: usize, told: &Value) -> Self {
        let hosts: Vec<Value> = scene
            .hosts
            .iter()
            .enumerate()
            .map(|(number, host)| {
                let made = scene.here_alone(&["unattended", "--generate-key", &key(scene, number)]);
                let key = String::from_utf8_lossy(&made.stdout).trim().to_owned();
                json!({"name": host.name, "peerUrls": [host.peer_url], "key": key})
            })
            .collect();
        let mut this = Self { scene, running: (0..members).map(|_| None).collect(), hosts };
        this.begin_anew(told);
        this
    }

    /// Restarts all agents with another configuration.
    pub fn begin_anew(&mut self, told: &Value) {
        for (number, host) in self.scene.hosts.iter().enumerate() {
            let mut told = told.clone();
            let fields = [
                ("signingKey", json!(key(self.scene, number))),
                ("hosts", json!(self.hosts)),
                ("etcd", json!(Version::LATEST.binary("etcd"))),
            ];
            fields.into_iter().for_each(|(name, value)| told["unattended"][name] = value);
            self.scene.configure(host, &told);
        }
        for host in 0..self.running.len() {
            self.kill(host);
            self.begin(host);
        }
    }

    fn log(&self, host: usize) -> String {
        self.scene.path(&format!("m{host}.agent"))
    }

    fn begin(&mut self, host: usize) {
        let log = File::options().create(true).append(true).open(self.log(host)).unwrap();
        let mut agent = self.scene.agent(host);
        agent.stdout(log.try_clone().unwrap()).stderr(log);
        self.running[host] = Some(agent.spawn().unwrap());
    }

    /// Kills all of the agent's processes at once, as systemd does.
    fn kill(&mut self, host: usize) {
        let Some(mut agent) = self.running[host].take() else { return };
        let mut all = vec![agent.id()];
        for at in 0.. {
            let Some(parent) = all.get(at) else { break };
            // Each thread has children of its own.
            for task in fs::read_dir(format!("/proc/{parent}/task")).into_iter().flatten().flatten()
            {
                let children = fs::read_to_string(task.path().join("children")).unwrap_or_default();
                all.extend(children.split_whitespace().filter_map(|pid| pid.parse::<u32>().ok()));
            }
        }
        for pid in all {
            let pid = Pid::from_raw(pid as i32).unwrap();
            let _ = kill_process(pid, Signal::KILL);
        }
        let _ = agent.wait();
        // Its last status must not be mistaken for that of the next agent.
        let _ = fs::remove_file(self.standing_of(host));
    }

    fn standing_of(&self, host: usize) -> String {
        self.scene.path(&format!("state-m{host}/clusters/prod/unattended.standing.json"))
    }

    /// Each agent's automatic recovery status.
    pub fn standing(&self) -> Vec<String> {
        let of = |host| fs::read_to_string(self.standing_of(host)).unwrap_or_default();
        (0..self.running.len()).map(of).collect()
    }

    fn said(&self) -> String {
        let of = |host| {
            let log = fs::read_to_string(self.log(host)).unwrap_or_default();
            let lines: Vec<_> = log.lines().rev().take(25).collect();
            let lines: Vec<_> = lines.into_iter().rev().collect();
            format!("--- m{host}\n{}\n", lines.join("\n"))
        };
        let logs: String = (0..self.running.len()).map(of).collect();
        format!("{}\n{logs}", self.standing().join(""))
    }

    pub fn are_ready(&self) {
        self.scene.eventually("they would bring it back", || {
            let ready = self.standing().iter().filter(|it| it.contains("\"ready\"")).count();
            if ready == self.running.len() { Ok(()) } else { Err(self.said()) }
        });
    }

    /// Waits until the agents are ready and a new write has reached the archive.
    pub fn follow(&self) {
        self.are_ready();
        let all: Vec<_> = (0..self.running.len()).collect();
        self.scene.eventually("it is written", || {
            self.scene.etcdctl(&all, &["put", "/morning", "value"]).map(drop)
        });
        let last = self.scene.revision();
        self.scene.eventually("the archive has it", || {
            let has_it = self.scene.has_log(last, last);
            has_it.map_err(|listed| format!("{last} is not in {listed}\n{}", self.said()))
        });
    }
}

impl Drop for Agents<'_> {
    fn drop(&mut self) {
        (0..self.running.len()).for_each(|host| self.kill(host));
    }
}

/// Path of a host's signing key.
fn key(scene: &Scene, host: usize) -> String {
    scene.path(&format!("m{host}.key"))
}

/// Runs `runs` nights on one cluster. `seed` selects the faults.
pub fn nights(program: &str, members: usize, runs: usize, seed: u64) {
    let scene = Scene::with_store(program, members);
    let told = json!({
        "capture": {"flushInterval": "1s"},
        "unattended": {"after": "5s", "afterBoot": "0s", "within": "30s"},
    });
    let mut agents = Agents::new(&scene, members, &told);
    let (mut told, mut restored, mut lost, mut first) = (0, 0, 0, 0);
    let mut known = BTreeSet::new();
    for run in 0..runs {
        agents.follow();
        let began = Instant::now();
        let night = night(&scene, &mut agents, seed + run as u64, first);
        println!(
            "{members} members, night {}: {}; one again after {:.0} s; {} writes, {} lost, of the last {:.1} s",
            seed + run as u64,
            night.what,
            began.elapsed().as_secs_f64(),
            night.writes,
            night.lost,
            night.lost_for.as_secs_f64(),
        );
        let missing: Vec<_> = known.difference(&night.kept).collect();
        assert!(
            missing.is_empty(),
            "writes of earlier nights are lost: {missing:?}\n{}",
            agents.said()
        );
        known = night.kept;
        (told, lost, first) = (told + night.writes, lost + night.lost, night.last);
        restored += usize::from(night.is_new);
    }
    println!(
        "{runs} nights of {members} members: {restored} restored, no second history; {told} writes, {lost} lost, none where a quorum of \
         disks was good"
    );
}

struct Night {
    what: String,
    writes: usize,
    lost: usize,
    /// Time between the first lost write and the start of the faults.
    lost_for: Duration,
    /// Number of the last acknowledged write.
    last: usize,
    is_new: bool,
    /// Numbers of all writes that exist after the recovery.
    kept: BTreeSet<usize>,
}

fn night(scene: &Scene, agents: &mut Agents<'_>, number: u64, first: usize) -> Night {
    let members = agents.running.len();
    let ends = AtomicBool::new(false);
    let (what, broke, good, writes) = std::thread::scope(|threads| {
        let writing = threads.spawn(|| write(scene, members, first, &ends));
        // Write some data that could be lost.
        pass(WRITES_FOR);
        let broke = Instant::now();
        let (what, good) = trouble(scene, agents, number);
        let outcome = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| {
            morning(scene, agents, Instant::now());
        }));
        // The first write after the recovery shows which cluster is serving.
        pass(WRITES_AFTER);
        ends.store(true, Ordering::SeqCst);
        let writes = writing.join().unwrap();
        if let Err(why) = outcome {
            eprintln!("{what}");
            std::panic::resume_unwind(why);
        }
        (what, broke, good, writes)
    });
    let is_new = one_history(&writes);
    let kept = kept(scene);
    let missing: Vec<_> = writes.iter().filter(|write| !kept.contains(&write.number)).collect();
    let is_quorum = good > members / 2;
    for write in &missing {
        let is_young = write.ended + MAY_BE_LOST > broke;
        let said =
            format!("write {} is lost: {what}, {good} good disks\n{}", write.number, agents.said());
        assert!(!is_quorum && is_young, "{said}");
    }
    let last = writes.last().map_or(first, |write| write.number);
    let lost_for = missing.first().map(|write| broke.saturating_duration_since(write.ended));
    let (lost, lost_for) = (missing.len(), lost_for.unwrap_or_default());
    Night { what, writes: writes.len(), lost, lost_for, last, is_new, kept }
}

/// Waits for the given time.
fn pass(time: Duration) {
    let until = Instant::now() + time;
    // `park_timeout` may return early.
    while let left = until.saturating_duration_since(Instant::now())
        && !left.is_zero()
    {
        std::thread::park_timeout(left);
    }
}

/// Writes through each member in turn, and returns the acknowledged writes.
fn write(scene: &Scene, members: usize, first: usize, ends: &AtomicBool) -> Vec<Write> {
    let (mut writes, mut number) = (Vec::new(), first);
    while !ends.load(Ordering::SeqCst) {
        number += 1;
        let began = Instant::now();
        let words = ["put", &format!("/night/{number}"), "value", "-w=json", WRITE_WITHIN];
        let Ok(said) = scene.etcdctl(&[number % members], &words) else { continue };
        let said: Value = serde_json::from_str(&said).unwrap();
        let cluster = said["header"]["cluster_id"].to_string();
        writes.push(Write { number, cluster, began, ended: Instant::now() });
    }
    writes
}

/// Injects one night's faults. Returns their description and the number of intact disks.
fn trouble(scene: &Scene, agents: &mut Agents<'_>, night: u64) -> (String, usize) {
    let members = agents.running.len();
    let [lost, cut] = shape(night, members);
    let mut chance = Chance(night);
    // The first value is similar for all seeds.
    chance.below(2);
    let mut what = Vec::new();
    if chance.below(3) == 0 {
        scene.store().freeze();
        what.push("the store is frozen".to_owned());
    }
    // Hosts are cut off either from each other only, or from the storage too.
    let is_parted = chance.below(3) == 0;
    let parted: Vec<_> = (0..members)
        .flat_map(|one| (0..one).map(move |other| (one, other)))
        .filter(|(one, other)| is_parted && (cut.contains(one) || cut.contains(other)))
        .collect();
    parted.iter().for_each(|(one, other)| scene.network.part(*one, *other));
    for host in &cut {
        match is_parted {
            true => what.push(format!("m{host} does not hear the others")),
            false => {
                scene.network.cut(*host);
                what.push(format!("m{host} is cut off"));
            }
        }
    }
    let off = chance.some(members);
    for host in 0..members {
        if lost.contains(&host) {
            scene.hosts.host(host).lose();
            what.push(format!("m{host} loses its disk"));
        } else if off.contains(&host) {
            scene.hosts.host(host).end();
            what.push(format!("m{host} ends"));
        }
    }
    for _ in 0..chance.below(3) {
        pass(Duration::from_millis(2000 + 1000 * chance.below(8) as u64));
        let host = chance.below(members);
        agents.kill(host);
        agents.begin(host);
        what.push(format!("the agent of m{host} is killed"));
    }
    let lasts = Duration::from_secs(OUTAGES[chance.below(OUTAGES.len())]);
    if !cut.is_empty() || what.iter().any(|it| it.contains("store")) {
        pass(lasts);
        what.push(format!("for {} s", lasts.as_secs()));
    }
    parted.iter().for_each(|(one, other)| scene.network.join(*one, *other));
    cut.iter().filter(|_| !is_parted).for_each(|host| scene.network.mend(*host));
    scene.store().thaw();
    (what.join(", "), members - lost.len())
}

/// Waits until all members form one cluster again. If a quorum is available, it runs `replace` on
/// the other hosts.
fn morning(scene: &Scene, agents: &Agents<'_>, mended: Instant) {
    let mut stood = BTreeSet::new();
    loop {
        let Err(why) = scene.is_one() else { return };
        stood.extend(agents.standing());
        let all = || stood.iter().map(|it| it.trim()).collect::<Vec<_>>().join("\n");
        assert!(mended.elapsed() < MORNING, "{why}\n{}\n{}", all(), agents.said());
        let serves = |host: &Host| {
            let number = host.name.trim_start_matches('m').parse().unwrap();
            scene.etcdctl(&[number], &["get", "/", WRITE_WITHIN]).is_ok()
        };
        let (well, ill): (Vec<_>, Vec<_>) = scene.hosts.iter().partition(|host| serves(host));
        if well.len() > agents.running.len() / 2 {
            for host in ill {
                let number = host.name.trim_start_matches('m').parse().unwrap();
                // A persistent failure is reported by the timeout above.
                let _ =
                    scene.command_on(number, &["replace", "--yes"]).stderr(Stdio::null()).output();
            }
        }
        std::thread::park_timeout(LOOK_EVERY);
    }
}

/// Asserts that no old cluster acknowledges a write after a newer one has. Returns whether a new
/// cluster appeared.
fn one_history(writes: &[Write]) -> bool {
    let mut clusters: Vec<&str> = Vec::new();
    for write in writes {
        if clusters.last() != Some(&&*write.cluster) {
            let is_old = clusters.contains(&&*write.cluster);
            assert!(
                !is_old,
                "write {}, begun {:?} ago, went to a cluster that was",
                write.number,
                write.began.elapsed()
            );
            clusters.push(&write.cluster);
        }
    }
    clusters.len() > 1
}

/// The numbers of the writes that exist in the cluster.
fn kept(scene: &Scene) -> BTreeSet<usize> {
    let mut said = String::new();
    scene.eventually("it is read", || {
        scene.etcdctl(&[0], &["get", "--prefix", "/night/", "--keys-only"]).map(|it| said = it)
    });
    said.lines().filter_map(|line| line.strip_prefix("/night/")?.parse().ok()).collect()
}
