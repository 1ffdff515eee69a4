//! Measures a health check, a member replacement and a cluster recovery, with local etcd members
//! that hold 1 GB. `cargo xtask recovery-times` builds and runs it, and prints the table for
//! docs/internals/recovery-times.md.
//!
//! Usage: `recovery_times REKINDLE [recover [MEGABYTES]]`. `recover` measures only the cluster
//! recovery.

use bytes::Bytes;
use rekindle_client::{Client, Config, Op, Put, Txn};
use rekindle_testkit::Version;
use rekindle_testkit::etcd::{Host, Hosts, Members};

use rustix::process::Signal;
use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

/// Bytes per value. A transaction of `OPS` values writes one megabyte.
const VALUE: usize = 64 << 10;
const OPS: usize = 16;
const MEGABYTES: usize = 1000;
/// Number of runs of each short measurement.
const RUNS: usize = 5;
/// Number of replacements per method. etcd's copy time varies by a factor of two between runs.
const REPLACED: usize = 9;
/// Timeout for one recovery.
const TIMEOUT: Duration = Duration::from_mins(5);
/// Timeout for one write. A write that reaches a member without a leader may otherwise wait for
/// seconds after the election.
const WRITE_TIMEOUT: Duration = Duration::from_millis(500);
const WRITE_INTERVAL: Duration = Duration::from_millis(50);
/// The names of the archive and of its private key.
const ARCHIVE: &str = "archive";
const IDENTITY: &str = "identity";

fn main() {
    let mut args = std::env::args().skip(1);
    let program = &args.next().expect("recovery_times REKINDLE [recover [MEGABYTES]]");
    let is_complete = args.next().inspect(|only| assert_eq!(only, "recover")).is_none();
    let megabytes = args.next().map_or(MEGABYTES, |size| size.parse().expect("a number"));
    println!("| what | took | beside it | ratio |\n|---|---|---|---|");
    if is_complete {
        check(program);
    }
    let directory = tempfile::tempdir().unwrap();
    let archive = directory.path().join(ARCHIVE).display().to_string();
    let identity = directory.path().join(IDENTITY).display().to_string();
    let setup = Hosts::with(Version::LATEST, Members(3)).flag("--quota-backend-bytes=2147483648");
    let hosts = setup.supervised().start();
    fill(&hosts, megabytes);
    run(program, &["archive", "init", &archive, "--generate-keys", &identity]);
    run(program, &["save", &archive, "--endpoints", &hosts.endpoints()]);
    if is_complete {
        replace(program, &hosts);
    }
    recover(program, &hosts, directory.path(), megabytes);
}

fn row(what: &str, duration: Duration, baseline: Option<(&str, Duration)>) {
    let (baseline, ratio) = match baseline {
        Some((name, other)) => {
            let ratio = duration.as_secs_f64() / other.as_secs_f64();
            (format!("{name}: {:.2} s", other.as_secs_f64()), format!("{ratio:.2}"))
        }
        None => (String::new(), String::new()),
    };
    println!("| {what} | {:.2} s | {baseline} | {ratio} |", duration.as_secs_f64());
}

fn run(program: &str, words: &[&str]) -> Duration {
    let began = Instant::now();
    let mut command = Command::new(program);
    let output = command.args(words).stdin(Stdio::null()).output().unwrap();
    let stderr = String::from_utf8_lossy(&output.stderr).into_owned();
    assert!(output.status.success() || words[0] == "check", "{words:?}: {stderr}");
    began.elapsed()
}

fn median(mut times: Vec<Duration>) -> Duration {
    times.sort_unstable();
    times[times.len() / 2]
}

fn check(program: &str) {
    let hosts = Hosts::start(Version::LATEST, Members(5), false);
    let endpoints = hosts.endpoints();
    let run_check = || run(program, &["check", "--endpoints", &endpoints]);
    row("check of 5 members", median((0..RUNS).map(|_| run_check()).collect()), None);
    hosts.iter().for_each(|host| host.signal(Signal::STOP));
    row("check of 5 members that all hang", median((0..RUNS).map(|_| run_check()).collect()), None);
    hosts.iter().for_each(|host| host.signal(Signal::CONT));
}

fn runtime() -> tokio::runtime::Runtime {
    tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap()
}

fn fill(hosts: &Hosts, megabytes: usize) {
    rekindle_testkit::install_crypto_provider();
    runtime().block_on(async {
        let client = Client::new(Config::new([hosts.endpoints()])).unwrap();
        let mut state = 1_u64;
        for number in 0..megabytes {
            let put = |at: usize| {
                let mut value = Vec::with_capacity(VALUE);
                while value.len() < VALUE {
                    // Incompressible data.
                    state ^= state << 13;
                    state ^= state >> 7;
                    state ^= state << 17;
                    value.extend_from_slice(&state.to_le_bytes());
                }
                Op::Put(Put::new(format!("/{number:06}/{at:02}"), Bytes::from(value)))
            };
            let txn = (0..OPS).map(put).fold(Txn::default(), Txn::then);
            client.txn(txn).await.unwrap();
        }
    });
}

fn member(hosts: &Hosts, host: &Host) -> Vec<String> {
    let data_dir = host.data_dir.display();
    vec![
        format!("--endpoints={}", hosts.endpoints()),
        format!("--name={}", host.name),
        format!("--data-dir={data_dir}"),
        format!("--initial-advertise-peer-urls={}", host.peer_url),
        format!("--start-command={}", host.start),
        format!("--stop-command={}", host.stop),
    ]
}

/// Times `rekindle replace` and the manual etcdctl procedure alternately.
fn replace(program: &str, hosts: &Hosts) {
    let (mut ours, mut manual) = (Vec::new(), Vec::new());
    for _ in 0..REPLACED {
        hosts.host(1).lose();
        let member_flags = member(hosts, hosts.host(1));
        let words: Vec<_> = ["replace", "--yes"]
            .into_iter()
            .chain(member_flags.iter().map(String::as_str))
            .collect();
        ours.push(run(program, &words));
        hosts.wait_until_they_serve();
        manual.push(replace_manually(hosts, hosts.host(1)));
        hosts.wait_until_they_serve();
    }
    row(
        "replace a member, 1 GB",
        median(ours),
        Some(("etcdctl member remove, add, promote by hand", median(manual))),
    );
}

fn replace_manually(hosts: &Hosts, host: &Host) -> Duration {
    let list = hosts.etcdctl_json(&["member", "list"]);
    let is_host = |it: &&serde_json::Value| it["name"] == host.name;
    let id =
        list["members"].as_array().unwrap().iter().find(is_host).unwrap()["ID"].as_u64().unwrap();
    host.lose();
    let began = Instant::now();
    let retry = |words: &[&str]| while hosts.try_etcdctl(words).is_err() {};
    retry(&["member", "remove", &format!("{id:x}")]);
    retry(&["member", "add", &host.name, "--learner", &format!("--peer-urls={}", host.peer_url)]);
    let initial: Vec<_> = hosts.iter().map(Host::initial).collect();
    host.begin_as(&initial.join(","), "existing");
    let list = hosts.etcdctl_json(&["member", "list"]);
    let is_learner = |it: &&serde_json::Value| it["isLearner"] == serde_json::Value::Bool(true);
    let id = list["members"].as_array().unwrap().iter().find(is_learner).unwrap()["ID"]
        .as_u64()
        .unwrap();
    retry(&["member", "promote", &format!("{id:x}")]);
    // Wait as `replace` does: the member may be promoted before it has opened its database.
    hosts.wait_until_serving(&[&host.name]);
    began.elapsed()
}

/// Writes a configuration for each host. Returns a stand-in for ssh, whose target selects a
/// configuration, and the arguments that recover all hosts.
fn recover_command(program: &str, hosts: &Hosts, directory: &Path) -> (PathBuf, Vec<String>) {
    for host in hosts.iter() {
        let member_config = serde_json::json!({
            "name": host.name, "peerUrls": [host.peer_url], "dataDir": host.data_dir,
            "start": host.start, "stop": stop_command(host),
        });
        let (endpoints, archive) =
            (hosts.endpoints(), directory.join(ARCHIVE).display().to_string());
        let text = format!(
            "clusters:\n- name: prod\n  endpoints: [{endpoints}]\n  member: {member_config}\n  archives: [{{place: {archive}}}]\n"
        );
        fs::write(directory.join(format!("{}.yaml", host.name)), text).unwrap();
    }
    let ssh = directory.join("ssh");
    fs::write(&ssh, "export HOST=$1\nexec /bin/sh -c \"$2\"\n").unwrap();
    let words = vec![
        "recover".to_owned(),
        "--yes".to_owned(),
        format!("--endpoints={}", hosts.endpoints()),
        format!("--ssh=/bin/sh {}", ssh.display()),
        format!("--remote-command={program} --config {}/$HOST.yaml", directory.display()),
        format!("--identity={}", directory.join(IDENTITY).display()),
        "--host=m0,m1,m2".to_owned(),
    ];
    (ssh, words)
}

/// Returns a stop command that waits for etcd to exit by itself, as a service manager does.
fn stop_command(host: &Host) -> String {
    format!("PATIENCE=100000 {}", host.stop)
}

/// Times `rekindle recover` and the manual procedures in turn. All reach the hosts through the same
/// stand-in for ssh.
fn recover(program: &str, hosts: &Hosts, directory: &Path, megabytes: usize) {
    let snapshot = directory.join("snapshot.db");
    run(program, &["save", snapshot.to_str().unwrap(), "--endpoints", &hosts.endpoints()]);
    let (ssh, words) = recover_command(program, hosts, directory);
    let archive = format!("{}@latest", directory.join(ARCHIVE).display());
    let recover = |more: &[&str]| {
        let words = words.iter().map(String::as_str).chain([&*archive]).chain(more.iter().copied());
        run(program, &Vec::from_iter(words))
    };
    let measure = |method: &dyn Fn()| {
        // Flush dirty pages, so that the previous method does not slow down this one.
        rustix::fs::sync();
        let pauses = pauses_during(hosts, method);
        hosts.wait_until_they_serve();
        let count = hosts.etcdctl(&["get", "--prefix", "/", "--count-only", "-w=fields"]);
        assert!(count.contains(&format!("\"Count\" : {}\n", megabytes * OPS)), "{count}");
        hosts.iter().for_each(delete_old_data);
        pauses
    };
    let after_loss = |method: &dyn Fn()| {
        hosts.iter().for_each(Host::lose);
        measure(method)[0]
    };
    let [mut ours, mut parallel, mut outage, mut stall, mut restart] = [(); 5].map(|()| Vec::new());
    for _ in 0..RUNS {
        ours.push(after_loss(&|| _ = recover(&[])));
        parallel.push(after_loss(&|| with_etcdutl(hosts, &ssh, &snapshot)));
        let pauses = measure(&|| _ = recover(&["--allow-healthy-cluster"]));
        let longest = (0..pauses.len()).max_by_key(|at| pauses[*at]).unwrap();
        outage.push(pauses[longest]);
        stall.push(pauses[..longest].iter().copied().max().unwrap_or_default());
        let leader = leader(hosts);
        restart.push(measure(&|| restart_all(hosts, leader)).into_iter().max().unwrap());
    }
    let what = format!("three lost members, {megabytes} MB, until the first write");
    row(&what, median(ours), Some(("etcdutl, all hosts at once", median(parallel))));
    let what = format!("a healthy cluster of {megabytes} MB returns to its backup, without writes");
    row(&what, median(outage), Some(("restart of all members", median(restart))));
    row("the longest pause between two writes before that", median(stall), None);
}

fn delete_old_data(host: &Host) {
    for entry in host.data_dir.parent().unwrap().read_dir().unwrap().map(Result::unwrap) {
        match entry.file_name().to_str().unwrap() {
            "snapshot.db" => fs::remove_file(entry.path()).unwrap(),
            name if name.contains(".fenced-") => fs::remove_dir_all(entry.path()).unwrap(),
            _ => {}
        }
    }
}

/// Runs `method` while a client writes to every member. Returns the intervals between accepted
/// writes, from the start of `method` until the first write after its end.
fn pauses_during(hosts: &Hosts, method: &dyn Fn()) -> Vec<Duration> {
    let (began, has_ended) = (Instant::now(), Arc::new(AtomicBool::new(false)));
    let write = |endpoint: String, has_ended: Arc<AtomicBool>| async move {
        let mut accepted = Vec::new();
        loop {
            let is_last = has_ended.load(Ordering::Relaxed);
            // A new client does not back off.
            let client = Client::new(Config::new([endpoint.clone()])).unwrap();
            let put = client.txn(Txn::default().then(Op::Put(Put::new("accepted", "1"))));
            if let Ok(Ok(_)) = tokio::time::timeout(WRITE_TIMEOUT, put).await {
                accepted.push(Instant::now());
                if is_last {
                    return accepted;
                }
            }
            assert!(began.elapsed() < TIMEOUT, "{endpoint} accepts no writes");
            tokio::time::sleep(WRITE_INTERVAL).await;
        }
    };
    let start = |host: &Host| {
        let writes = write(host.client_url.clone(), Arc::clone(&has_ended));
        std::thread::spawn(|| runtime().block_on(writes))
    };
    let writers: Vec<_> = hosts.iter().map(start).collect();
    method();
    has_ended.store(true, Ordering::Relaxed);
    let mut accepted =
        Vec::from_iter(writers.into_iter().flat_map(|writer| writer.join().unwrap()));
    accepted.push(began);
    accepted.sort_unstable();
    accepted.windows(2).map(|pair| pair[1] - pair[0]).collect()
}

/// Runs a shell command for each of `hosts` at the same time.
fn on_all<'a>(hosts: impl Iterator<Item = &'a Host>, command: impl Fn(&Host) -> Command + Sync) {
    std::thread::scope(|threads| {
        for host in hosts {
            threads.spawn(|| {
                let output = command(host).output().unwrap();
                assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
            });
        }
    });
}

fn leader(hosts: &Hosts) -> &Host {
    let statuses = hosts.etcdctl_json(&["endpoint", "status"]);
    let is_leader =
        |it: &&serde_json::Value| it["Status"]["leader"] == it["Status"]["header"]["member_id"];
    let endpoint = &statuses.as_array().unwrap().iter().find(is_leader).unwrap()["Endpoint"];
    hosts.iter().find(|host| *endpoint == host.client_url).unwrap()
}

/// Stops the followers and then the leader, which is the fastest order, and starts all members.
fn restart_all(hosts: &Hosts, leader: &Host) {
    let shell = |line: &str| {
        let mut command = Command::new("/bin/sh");
        command.args(["-c", line]);
        command
    };
    on_all(hosts.iter().filter(|host| host.name != leader.name), |host| shell(&stop_command(host)));
    on_all([leader].into_iter(), |host| shell(&stop_command(host)));
    on_all(hosts.iter(), |host| shell(&host.start));
}

/// Copies the snapshot to each host, restores it and starts etcd, on all hosts at once.
fn with_etcdutl(hosts: &Hosts, ssh: &Path, snapshot: &Path) {
    let initial = hosts.iter().map(Host::initial).collect::<Vec<_>>().join(",");
    on_all(hosts.iter(), |host| {
        let script = format!(
            "cat >{copy} && {etcdutl} snapshot restore {copy} --name={} --data-dir={} \
             --initial-cluster={initial} --initial-advertise-peer-urls={} && {}",
            host.name,
            host.data_dir.display(),
            host.peer_url,
            host.start,
            copy = host.data_dir.with_file_name("snapshot.db").display(),
            etcdutl = Version::LATEST.binary("etcdutl").display(),
        );
        let mut command = Command::new("/bin/sh");
        command.arg(ssh).args([&host.name, &script]).stdin(File::open(snapshot).unwrap());
        command
    });
}
