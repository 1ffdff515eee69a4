//! Clients that observe the cluster while a scenario runs.

use std::collections::BTreeSet;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, anyhow, ensure};
use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use serde_json::{Value, json};

use super::lab::{HOSTS, Lab, OUTSIDE};

/// The pause between two requests of a probe.
const INTERVAL: Duration = Duration::from_millis(300);

/// Runs `work`, and repeats `probe` meanwhile. Returns the probe's results too.
pub fn observe<T, R: Send>(
    probe: impl Fn() -> R + Sync,
    work: impl FnOnce() -> Result<T>,
) -> Result<(T, Vec<R>)> {
    let is_done = AtomicBool::new(false);
    let first = probe();
    thread::scope(|scope| {
        let prober = scope.spawn(|| {
            let mut results = vec![first];
            while !is_done.load(Ordering::Relaxed) {
                thread::sleep(INTERVAL);
                results.push(probe());
            }
            results
        });
        let result = work();
        is_done.store(true, Ordering::Relaxed);
        let results = prober.join().map_err(|_| anyhow!("the probe panicked"))?;
        Ok((result?, results))
    })
}

/// Runs `work` while a client repeats `write`, which returns the name of what it has created.
/// Afterwards, `list` must have every name that was acknowledged. Returns their number too.
pub fn keeps_writes<T>(
    write: impl Fn() -> Result<String> + Sync,
    list: impl FnOnce() -> Result<BTreeSet<String>>,
    work: impl FnOnce() -> Result<T>,
) -> Result<(T, usize)> {
    let (result, writes) = observe(write, work)?;
    let attempts = writes.len();
    let acknowledged: BTreeSet<_> = writes.into_iter().flatten().collect();
    let count = acknowledged.len();
    ensure!(count > attempts / 2, "only {count} of {attempts} writes were acknowledged");
    let stored = list()?;
    let lost: Vec<_> = acknowledged.difference(&stored).collect();
    ensure!(lost.is_empty(), "acknowledged writes were lost: {lost:?}");
    Ok((result, count))
}

/// Runs `work`, and returns the IDs of the members that answered from an empty cluster meanwhile.
///
/// The probe makes the linearizable read of an API server, with its certificate. It looks for
/// the lane's own namespace, because an API server recreates those of Kubernetes.
pub fn empty_answers<T>(
    lab: &Lab,
    work: impl FnOnce() -> Result<T>,
) -> Result<(T, BTreeSet<String>)> {
    let key = BASE64_STANDARD.encode("/registry/namespaces/witness");
    let request = json!({"key": key, "count_only": true});
    // The hosts may move meanwhile.
    let read = || {
        let urls =
            HOSTS.map(|host| format!("https://{}:2379/v3/kv/range", lab.address(host))).join(" ");
        format!(
            "curl --silent --parallel --parallel-immediate --max-time 1 --cacert pki/etcd/ca.crt \
         --cert pki/apiserver-etcd-client.crt --key pki/apiserver-etcd-client.key \
         --data '{request}' {urls} || true"
        )
    };
    let (result, answers) = observe(|| lab.query(OUTSIDE, &read()).unwrap_or_default(), work)?;
    let answers = answers.iter().flat_map(|text| {
        serde_json::Deserializer::from_str(text).into_iter::<Value>().map_while(Result::ok)
    });
    // etcd omits a count of zero. An error has no header.
    let empty = answers.filter(|answer| answer["count"].is_null());
    let ids = empty.filter_map(|answer| answer["header"]["member_id"].as_str().map(str::to_owned));
    Ok((result, ids.collect()))
}

/// Runs `work`, and returns the longest time between two successful writes of kubectl through the
/// load balancer. `work` must start and end with a cluster that accepts writes.
pub fn outage<T>(lab: &Lab, work: impl FnOnce() -> Result<T>) -> Result<(T, Duration)> {
    let write = || write(lab);
    let first = write()?;
    let ((result, last), writes) =
        observe(write, || Ok((work()?, lab.wait_for("kubectl can write", write)?)))?;
    let mut times: Vec<_> = writes.into_iter().flatten().chain([first, last]).collect();
    times.sort();
    let longest = times.windows(2).map(|pair| pair[1] - pair[0]).max();
    Ok((result, longest.context("kubectl wrote nothing")?))
}

/// Runs `work`, and returns the time from its start to kubectl's first write through the load balancer.
pub fn first_write<T>(lab: &Lab, work: impl FnOnce() -> Result<T>) -> Result<(T, Duration)> {
    let first = OnceLock::new();
    let probe = || match first.get() {
        Some(time) => Ok(*time),
        None => write(lab).map(|time| *first.get_or_init(|| time)),
    };
    let ((began, result), _) = observe(probe, || Ok((Instant::now(), work()?)))?;
    Ok((result, lab.wait_for("kubectl can write", probe)? - began))
}

/// Writes through the load balancer, and returns the time.
fn write(lab: &Lab) -> Result<Instant> {
    let patch = r#""{\"metadata\": {\"annotations\": {\"time\": \"$EPOCHREALTIME\"}}}""#;
    lab.kubectl(&format!("patch namespace witness --request-timeout 2s --patch {patch}"))?;
    Ok(Instant::now())
}
