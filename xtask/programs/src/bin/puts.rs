//! Puts 1 KB values at a constant rate, without waiting for responses, and prints the latencies.
//!
//! `cargo run --release -p xtask-programs --bin puts -- ENDPOINT RATE SECONDS [TOGETHER [FILE]]`
//!
//! `TOGETHER` is the number of puts per transaction. A transaction is one revision, and one message
//! to each watcher. With `FILE`, the load ends early when that file no longer exists.
//!
//! The output is JSON: `puts` (the number acknowledged), `perSecond`, `p50Ms`, `p99Ms`, `revision`
//! (of the last put), and `tenthsOfMs` (a latency histogram with buckets of 0.1 ms). If the server
//! becomes unreachable, the program exits without this output.

use std::error::Error;
use std::rc::Rc;
use std::sync::atomic::{AtomicI64, Ordering};
use std::time::Duration;

use rekindle_client::{Client, Config, Error as ClientError, Header, Op, Put, Txn};
use rekindle_testkit::content::noise;
use tokio::task::{JoinSet, LocalSet};
use tokio::time::{Instant, MissedTickBehavior};

const KEYS: u64 = 20_000;
const VALUE_BYTES: usize = 1000;
/// Maximum number of concurrent requests. etcd rejects requests when it is overloaded.
const CONCURRENCY: usize = 1000;
/// Interval at which the puts that are due are sent.
const TICK: Duration = Duration::from_millis(5);
/// The request timeout. A server under this load may respond slowly.
const TIMEOUT: Duration = Duration::from_secs(60);

type Failure = Box<dyn Error>;

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Failure> {
    LocalSet::new().run_until(puts()).await
}

async fn puts() -> Result<(), Failure> {
    let args: Vec<String> = std::env::args().skip(1).collect();
    let [endpoint, rate, seconds, more @ ..] = &args[..] else {
        return Err("usage: puts ENDPOINT RATE SECONDS [TOGETHER [FILE]]".into());
    };
    let (rate, seconds): (u64, u64) = (rate.parse()?, seconds.parse()?);
    let together: u64 = more.first().map_or(Ok(1), |together| together.parse())?;
    let all = rate * seconds / together * together;
    let mut config = Config::new([endpoint.clone()]);
    config.timeouts.command = TIMEOUT;
    let client = Rc::new(Client::new(config)?);
    let first = client.linearizable_revision().await?.cast_unsigned();
    let revision = Rc::new(AtomicI64::new(0));
    let mut in_flight: JoinSet<Result<Duration, ClientError>> = JoinSet::new();
    let mut latencies = Vec::new();
    let mut tick = tokio::time::interval(TICK);
    tick.set_missed_tick_behavior(MissedTickBehavior::Burst);
    let (began, mut sent) = (Instant::now(), 0);
    while sent < all && more.get(1).is_none_or(|file| std::path::Path::new(file).exists()) {
        tick.tick().await;
        let due = rate * u64::try_from(began.elapsed().as_millis())? / 1000;
        let due = due.min(all) / together * together;
        for number in (sent..due).step_by(usize::try_from(together)?) {
            while in_flight.len() >= CONCURRENCY
                && let Some(result) = in_flight.join_next().await
            {
                latencies.push(result??);
            }
            let (client, revision) = (Rc::clone(&client), Rc::clone(&revision));
            let put = |number: u64| {
                Put::new(format!("/load/{:09}", number % KEYS), noise(first + number, VALUE_BYTES))
            };
            let puts: Vec<_> = (number..number + together).map(put).collect();
            in_flight.spawn_local(async move {
                let began = Instant::now();
                let header = write(&client, &puts).await?;
                revision.fetch_max(header.revision, Ordering::Relaxed);
                Ok(began.elapsed())
            });
        }
        sent = sent.max(due);
        while let Some(result) = in_flight.try_join_next() {
            latencies.push(result??);
        }
    }
    while let Some(result) = in_flight.join_next().await {
        latencies.push(result??);
    }
    let puts = latencies.len() as u64 * together;
    let per_second = puts as f64 / began.elapsed().as_secs_f64();
    latencies.sort_unstable();
    let percentile = |percent: usize| {
        let at = (latencies.len() * percent / 100).min(latencies.len().saturating_sub(1));
        latencies.get(at).map_or(0.0, |latency| latency.as_secs_f64() * 1000.0)
    };
    let tenths = |latency: &Duration| latency.as_micros() / 100;
    let counts = latencies.chunk_by(|one, next| tenths(one) == tenths(next));
    let counts: Vec<_> = counts.map(|same| [tenths(&same[0]), same.len() as u128]).collect();
    println!(
        "{{\"puts\": {puts}, \"perSecond\": {per_second:.0}, \"p50Ms\": {:.3}, \"p99Ms\": {:.3}, \"revision\": {}, \
         \"tenthsOfMs\": {counts:?}}}",
        percentile(50),
        percentile(99),
        revision.load(Ordering::Relaxed)
    );
    Ok(())
}

/// Writes all `puts` in one request.
async fn write(client: &Client, puts: &[Put]) -> Result<Header, ClientError> {
    if let [put] = puts {
        return client.put(put.clone()).await;
    }
    let all = puts.iter().cloned().map(Op::Put).fold(Txn::new(), Txn::then);
    Ok(client.txn(all).await?.header)
}
