//! Measures a health check, a member replacement and a cluster recovery, with local etcd members
//! that hold 1 GB. `cargo xtask recovery-times` builds and runs it, and prints the table for
//! docs/internals/recovery-times.md.
//!
//! Usage: `recovery_times REKINDLE [recover [MEGABYTES]]`. `recover` measures only the cluster
//! recovery.

use bytes::Bytes;
use rekindle_client::{Client, Config, Op, Put, Txn};
use rekindle_testkit::etcd::{Host, Hosts, Members};
use rekindle_testkit::{Version, poll_again};
use rustix::process::Signal;
use std::fs::{self, File};
use std::net::TcpStream;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

/// Bytes per value. A transaction of `OPS` values writes one megabyte.
const VALUE: usize = 64 << 10;
const OPS: usize = 16;
const MEGABYTES: usize = 1000;
/// Number of runs of each short measurement.
const RUNS: usize = 5;
/// Number of replacements per method. etcd's copy time varies by a factor of two between runs.
const REPLACED: usize = 9;
/// Timeout for a restored member to listen for clients.
const START_TIMEOUT: Duration = Duration::from_mins(2);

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
    let archive = directory.path().join("archive").display().to_string();
    let hosts = Hosts::start(Version::LATEST, Members(3), true);
    fill(&hosts, megabytes);
    run(program, &["archive", "init", &archive, "--unencrypted"]);
    run(program, &["save", &archive, "--endpoints", &hosts.endpoints()]);
    if is_complete {
        replace(program, &hosts);
    }
    recover(program, &hosts, &archive, megabytes);
}

fn row(what: &str, took: Duration, beside: Option<(&str, Duration)>) {
    let (beside, ratio) = match beside {
        Some((name, other)) => {
            let ratio = took.as_secs_f64() / other.as_secs_f64();
            (format!("{name}: {:.2} s", other.as_secs_f64()), format!("{ratio:.2}"))
        }
        None => (String::new(), String::new()),
    };
    println!("| {what} | {:.2} s | {beside} | {ratio} |", took.as_secs_f64());
}

fn run(program: &str, words: &[&str]) -> Duration {
    let began = Instant::now();
    let mut command = Command::new(program);
    let output = command.args(words).stdin(Stdio::null()).output().unwrap();
    let said = String::from_utf8_lossy(&output.stderr).into_owned();
    assert!(output.status.success() || words[0] == "check", "{words:?}: {said}");
    began.elapsed()
}

fn median(mut times: Vec<Duration>) -> Duration {
    times.sort_unstable();
    times[times.len() / 2]
}

fn check(program: &str) {
    let hosts = Hosts::start(Version::LATEST, Members(5), false);
    let endpoints = hosts.endpoints();
    let look = || run(program, &["check", "--endpoints", &endpoints]);
    row("check of 5 members", median((0..RUNS).map(|_| look()).collect()), None);
    hosts.iter().for_each(|host| host.signal(Signal::STOP));
    row("check of 5 members that all hang", median((0..RUNS).map(|_| look()).collect()), None);
    hosts.iter().for_each(|host| host.signal(Signal::CONT));
}

fn fill(hosts: &Hosts, megabytes: usize) {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    rekindle_testkit::install_crypto_provider();
    runtime.block_on(async {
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
    let (mut ours, mut theirs) = (Vec::new(), Vec::new());
    for _ in 0..REPLACED {
        hosts.host(1).lose();
        let own = member(hosts, hosts.host(1));
        let words: Vec<_> =
            ["replace", "--yes"].into_iter().chain(own.iter().map(String::as_str)).collect();
        ours.push(run(program, &words));
        hosts.wait_until_they_serve();
        theirs.push(by_hand(hosts, hosts.host(1)));
        hosts.wait_until_they_serve();
    }
    row(
        "replace a member, 1 GB",
        median(ours),
        Some(("etcdctl member remove, add, promote by hand", median(theirs))),
    );
}

fn by_hand(hosts: &Hosts, host: &Host) -> Duration {
    let list = hosts.etcdctl_json(&["member", "list"]);
    let own = |it: &&serde_json::Value| it["name"] == host.name;
    let id = list["members"].as_array().unwrap().iter().find(own).unwrap()["ID"].as_u64().unwrap();
    host.lose();
    let began = Instant::now();
    let until = |words: &[&str]| while hosts.try_etcdctl(words).is_err() {};
    until(&["member", "remove", &format!("{id:x}")]);
    until(&["member", "add", &host.name, "--learner", &format!("--peer-urls={}", host.peer_url)]);
    let initial: Vec<_> = hosts.iter().map(Host::initial).collect();
    host.begin_as(&initial.join(","), "existing");
    let list = hosts.etcdctl_json(&["member", "list"]);
    let learns = |it: &&serde_json::Value| it["isLearner"] == serde_json::Value::Bool(true);
    let id =
        list["members"].as_array().unwrap().iter().find(learns).unwrap()["ID"].as_u64().unwrap();
    until(&["member", "promote", &format!("{id:x}")]);
    // Wait as `replace` does: the member may be promoted before it has opened its database.
    hosts.wait_until_serving(&[&host.name]);
    began.elapsed()
}

/// Times `rekindle recover` and the manual etcdutl procedure in turn, each after the loss of all
/// three disks. Both reach all hosts through the same stand-in for ssh.
fn recover(program: &str, hosts: &Hosts, archive: &str, megabytes: usize) {
    let directory = tempfile::tempdir().unwrap();
    let snapshot = directory.path().join("snapshot.db");
    run(program, &["save", snapshot.to_str().unwrap(), "--endpoints", &hosts.endpoints()]);
    for host in hosts.iter() {
        let own = serde_json::json!({
            "name": host.name, "peerUrls": [host.peer_url], "dataDir": host.data_dir,
            "start": host.start, "stop": host.stop,
        });
        let text = format!(
            "clusters:\n- name: prod\n  endpoints: [{}]\n  member: {own}\n  archives: [{{place: {archive}}}]\n",
            hosts.endpoints()
        );
        fs::write(directory.path().join(format!("{}.yaml", host.name)), text).unwrap();
    }
    // A stand-in for ssh, whose target selects a configuration file.
    let remote = format!("{program} --config {}/$HOST.yaml", directory.path().display());
    let ssh = directory.path().join("ssh");
    fs::write(&ssh, "export HOST=$1\nexec /bin/sh -c \"$2\"\n").unwrap();
    let words = [
        "recover".to_owned(),
        "--yes".to_owned(),
        format!("--endpoints={}", hosts.endpoints()),
        format!("--ssh=/bin/sh {}", ssh.display()),
        format!("--remote-command={remote}"),
        "--host=m0".to_owned(),
        "--host=m1".to_owned(),
        "--host=m2".to_owned(),
        archive.to_owned(),
    ];
    let words: Vec<_> = words.iter().map(String::as_str).collect();
    let after_loss = |method: &dyn Fn() -> Duration| {
        hosts.iter().for_each(Host::lose);
        // No method pays for the unwritten pages of the previous one.
        rustix::fs::sync();
        let took = method();
        hosts.wait_until_they_serve();
        let count = hosts.etcdctl(&["get", "--prefix", "/", "--count-only", "-w=fields"]);
        assert!(count.contains(&format!("\"Count\" : {}\n", megabytes * OPS)), "{count}");
        took
    };
    let (mut ours, mut parallel, mut serial) = (Vec::new(), Vec::new(), Vec::new());
    for _ in 0..RUNS {
        ours.push(after_loss(&|| run(program, &words)));
        parallel.push(after_loss(&|| with_etcdutl(hosts, &ssh, &snapshot, hosts.iter().len())));
        serial.push(after_loss(&|| with_etcdutl(hosts, &ssh, &snapshot, 1)));
    }
    let (what, ours) = (format!("recover three lost members, {megabytes} MB"), median(ours));
    row(&what, ours, Some(("etcdutl, all hosts at once", median(parallel))));
    row(&what, ours, Some(("etcdutl, one host after another", median(serial))));
    let target = directory.path().join("restored").display().to_string();
    let times = (0..3).map(|number| {
        run(program, &["restore", archive, "--yes", "--data-dir", &format!("{target}{number}")])
    });
    row("of which restoring one of them, alone on this machine", median(times.collect()), None);
}

/// Copies the snapshot to each host, restores it and starts etcd, on `at_once` hosts at a time.
/// Returns the time until the first write is accepted, for which two members are enough.
fn with_etcdutl(hosts: &Hosts, ssh: &Path, snapshot: &Path, at_once: usize) -> Duration {
    let initial = hosts.iter().map(Host::initial).collect::<Vec<_>>().join(",");
    let copy_on = |host: &Host| host.data_dir.with_file_name("snapshot.db");
    let restore = |host: &Host| {
        let script = format!(
            "cat >{copy} && {etcdutl} snapshot restore {copy} --name={} --data-dir={} \
             --initial-cluster={initial} --initial-advertise-peer-urls={} && {}",
            host.name,
            host.data_dir.display(),
            host.peer_url,
            host.start,
            copy = copy_on(host).display(),
            etcdutl = Version::LATEST.binary("etcdutl").display(),
        );
        let mut command = Command::new("/bin/sh");
        command.arg(ssh).args([&host.name, &script]).stdin(File::open(snapshot).unwrap());
        let output = command.output().unwrap();
        assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    };
    let began = Instant::now();
    for group in hosts.iter().as_slice().chunks(at_once) {
        std::thread::scope(|threads| {
            for host in group {
                threads.spawn(|| restore(host));
            }
        });
    }
    // A request waits at a listening member until it is ready, whereas etcdctl would back off.
    let deadline = Instant::now() + START_TIMEOUT;
    while TcpStream::connect(hosts.host(0).client_url.trim_start_matches("http://")).is_err() {
        assert!(poll_again(deadline), "etcd did not start");
    }
    hosts.put("accepted", "1");
    let took = began.elapsed();
    hosts.iter().for_each(|host| fs::remove_file(copy_on(host)).unwrap());
    took
}
