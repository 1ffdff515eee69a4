//! Watches all keys and discards the events, until it is killed. This measures the minimum load
//! that a watcher puts on a cluster, and whether etcd's watch keeps up with its writes.
//!
//! `cargo run --release -p xtask-programs --bin drain_watch -- ENDPOINT`

use std::error::Error;
use std::time::{Duration, Instant};

use rekindle_client::{Client, Config, WatchMessage, WatchRequest};

const WAIT: Duration = Duration::from_secs(60);
/// The lag is reported if the server is more than this many revisions ahead of the watch events.
const LAG_THRESHOLD: i64 = 1000;

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Box<dyn Error>> {
    let Some(endpoint) = std::env::args().nth(1) else {
        return Err("usage: drain_watch ENDPOINT".into());
    };
    let client = Client::new(Config::new([endpoint]))?;
    let newest = client.linearizable_revision().await?;
    let mut watch = client.watch(WatchRequest::from_revision(newest)).await?;
    eprintln!("watching");
    let (mut last_check, mut max_lag) = (Instant::now(), 0);
    loop {
        if let Some(WatchMessage::Changes(changes)) = watch.next(WAIT).await? {
            let last = changes.events.last().and_then(|event| event.kv.as_ref());
            let last = last.map_or(0, |kv| kv.mod_revision);
            max_lag = max_lag.max(changes.header.revision - last);
        }
        if last_check.elapsed() >= Duration::from_secs(1) {
            if max_lag > LAG_THRESHOLD {
                eprintln!("{max_lag} revisions behind");
            }
            (last_check, max_lag) = (Instant::now(), 0);
        }
    }
}
