//! One agent with many clusters: a failure of one cluster does not affect the others.
//!
//! With `REKINDLE_FLEET=N` (set by `cargo xtask soak --agent`), the test uses N clusters and
//! measures lag and memory.

use crate::agent::harness::{Guarding, Place};
use crate::harness::{DEADLINE, done};
use rekindle_testkit::Version;
use rekindle_testkit::etcd::{Cluster, Members};
use rekindle_testkit::poll_again;
use std::collections::BTreeMap;
use std::fs;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

/// Index of the cluster that is frozen. `FULL` is the cluster whose archive runs out of space.
const FROZEN: usize = 0;
const FULL: usize = 1;
/// Duration of the measurement.
const MEASURED: Duration = Duration::from_secs(60);
/// Memory limit for the agent and its processes with 20 clusters. `LAG_MAX` is in flush intervals.
const MEMORY_MAX: u64 = 512 << 20;
const LAG_MAX: f64 = 2.0;
const FLUSH: f64 = 5.0;

fn count() -> Option<usize> {
    std::env::var("REKINDLE_FLEET").ok()?.parse().ok()
}

fn configuration(place: &Place, clusters: &[Cluster], flush: &str) -> PathBuf {
    let mut yaml = format!("state: {}\nlisten: 127.0.0.1:0\nclusters:\n", place.path("agent"));
    for (number, cluster) in clusters.iter().enumerate() {
        let url = cluster.member(0).client_url();
        let archive = place.path(&format!("{}/archive", home(number)));
        yaml += &format!(
            "- name: c{number}\n  endpoints: ['{url}']\n  archives: [{{place: '{archive}'}}]\n  \
             capture: {{flushInterval: {flush}}}\n"
        );
    }
    let path = PathBuf::from(place.path("agent.yaml"));
    fs::write(&path, yaml).unwrap();
    path
}

fn home(number: usize) -> String {
    format!("home-{number}")
}

/// Starts the clusters and their agent. One archive is on a 2 MiB file system.
fn begin(place: &Place, count: usize, flush: &str) -> (Vec<Cluster>, Guarding) {
    let clusters: Vec<_> = std::thread::scope(|scope| {
        let start = || Cluster::start(Version::LATEST, Members(1));
        let started: Vec<_> = (0..count).map(|_| scope.spawn(start)).collect();
        started.into_iter().map(|cluster| cluster.join().unwrap()).collect()
    });
    for number in 0..count {
        fs::create_dir(place.path(&home(number))).unwrap();
        if number != FULL {
            let archive = place.path(&format!("{}/archive", home(number)));
            done(["archive", "init", &archive, "--unencrypted"]);
        }
    }
    let config = configuration(place, &clusters, flush);
    let full = place.path(&home(FULL));
    let agent = Guarding::start_with_little_room(&config, &full, &format!("{full}/archive"));
    (clusters, agent)
}

/// Returns the samples of a metric by cluster name.
fn samples(page: &str, metric: &str) -> BTreeMap<String, f64> {
    let of_metric =
        page.lines().filter_map(|line| line.strip_prefix(metric)?.strip_prefix("{cluster=\""));
    let read = |rest: &str| {
        let (cluster, rest) = rest.split_once('"')?;
        Some((cluster.to_owned(), rest.rsplit_once(' ')?.1.parse().ok()?))
    };
    of_metric.filter_map(read).collect()
}

/// Writes a key to each `healthy` cluster, and waits until its archive has that revision.
fn wait_until_archived(address: &str, clusters: &[Cluster], healthy: &[usize]) {
    let heads: Vec<_> = healthy
        .iter()
        .map(|number| {
            let put = clusters[*number].etcdctl_json(["put", "head", "x"]);
            (format!("c{number}"), put["header"]["revision"].as_i64().unwrap())
        })
        .collect();
    let deadline = Instant::now() + DEADLINE;
    loop {
        let page = Guarding::metrics(address);
        let written = samples(&page, "rekindle_archive_revision");
        #[expect(clippy::cast_precision_loss, reason = "test revisions are small")]
        let has = |(name, head): &(String, i64)| written.get(name) >= Some(&(*head as f64));
        if heads.iter().all(has) {
            return;
        }
        assert!(poll_again(deadline), "{heads:?}: {written:?}");
    }
}

#[test]
fn failing_cluster_does_not_affect_others() {
    let place = Place::new();
    let measured = count();
    let count = measured.unwrap_or(4);
    let flush = if measured.is_some() { "5s" } else { "1s" };
    let (clusters, mut agent) = begin(&place, count, flush);
    let address = agent.address();
    let healthy: Vec<_> = (0..count).filter(|number| ![FROZEN, FULL].contains(number)).collect();
    let all_but_full: Vec<_> = (0..count).filter(|number| *number != FULL).collect();
    wait_until_archived(&address, &clusters, &all_but_full);
    clusters[FROZEN].member(0).freeze();
    // Write more incompressible data than the archive has space for.
    for number in 0..40 {
        let value = noise(number, 100_000);
        clusters[FULL].etcdctl(["put", "much", &value]);
    }
    let full = place.path(&format!("{}/archive", home(FULL)));
    let unwritable = format!("cannot write to archive {full}");
    agent.wait_for_any(&[&unwritable, &format!("base backup to {full} failed")]);
    wait_until_archived(&address, &clusters, &healthy);
    if measured.is_some() {
        measure(&mut agent, &address, &clusters, &healthy);
    }
    clusters[FROZEN].member(0).thaw();
    wait_until_archived(&address, &clusters, &all_but_full);
    agent.stop();
}

/// Returns random printable text, which compresses poorly.
fn noise(seed: u64, len: usize) -> String {
    let bytes = rekindle_testkit::content::noise(seed, len);
    bytes.into_iter().map(|byte| char::from(b'0' + byte % 75)).collect()
}

/// Measures the maximum archive lag and memory use under continuous writes to each cluster.
fn measure(agent: &mut Guarding, address: &str, clusters: &[Cluster], healthy: &[usize]) {
    let over = AtomicBool::new(false);
    std::thread::scope(|scope| {
        scope.spawn(|| {
            while !over.load(Ordering::Relaxed) {
                for number in healthy {
                    clusters[*number].etcdctl(["put", "key", "value"]);
                }
            }
        });
        let (mut lag, mut memory) = (0.0_f64, 0);
        let until = Instant::now() + MEASURED;
        while Instant::now() < until {
            let lags = samples(&Guarding::metrics(address), "rekindle_archive_lag_seconds");
            let of_healthy = healthy.iter().filter_map(|number| lags.get(&format!("c{number}")));
            lag = of_healthy.fold(lag, |most, lag| most.max(*lag));
            memory = memory.max(agent.memory());
            agent.listen_for(Duration::from_secs(1));
        }
        over.store(true, Ordering::Relaxed);
        println!(
            "{} clusters: lag at most {lag:.1} s, memory at most {} MiB",
            clusters.len(),
            memory >> 20
        );
        assert!(lag <= LAG_MAX * FLUSH, "the lag reached {lag} s");
        assert!(memory <= MEMORY_MAX, "{memory} bytes of memory");
    });
}
