//! Downloads a member's snapshot, discards it, and prints the throughput.
//!
//! With `FILE`, it also does the minimum work of saving a snapshot: one thread computes the
//! SHA-256, and another writes the file.
//!
//! `cargo run --release -p xtask-programs --bin drain -- ENDPOINT [FILE]`

use std::error::Error;
use std::fs::File;
use std::io::Write;
use std::sync::Arc;
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};
use std::thread::JoinHandle;
use std::time::Instant;

use bytes::Bytes;
use rekindle_client::{Client, Config};
use ring::digest::{Context, SHA256};

/// Size in bytes of a batch that is sent to a consumer thread.
const BATCH: usize = 2 << 20;
/// Maximum number of batches that are queued for each consumer thread.
const QUEUE_LENGTH: usize = 4;

type Batch = Arc<Vec<Bytes>>;

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Box<dyn Error>> {
    let client = Client::new(Config::new(std::env::args().nth(1)))?;
    let begin = Instant::now();
    let (consumers, threads): (Vec<_>, Vec<_>) = match std::env::args().nth(2) {
        Some(file) => {
            let (mut digest, mut file) = (Context::new(&SHA256), File::create(file)?);
            let digesting = spawn_consumer(move |bytes| {
                digest.update(bytes);
                Ok(())
            });
            [digesting, spawn_consumer(move |bytes| file.write_all(bytes))].into_iter().unzip()
        }
        None => Default::default(),
    };
    let mut stream = client.members()[0].snapshot().await?;
    let (mut batch, mut size) = (Vec::new(), 0);
    while let Some(chunk) = stream.next().await? {
        size += chunk.blob.len();
        batch.push(chunk.blob);
        if size >= BATCH {
            send_batch(&consumers, &mut batch)?;
            size = 0;
        }
    }
    send_batch(&consumers, &mut batch)?;
    drop(consumers);
    for thread in threads {
        thread.join().map_err(|_| "a thread has panicked")??;
    }
    let (bytes, elapsed) = (stream.received(), begin.elapsed());
    let rate = bytes as f64 / elapsed.as_secs_f64() / 1e6;
    println!("{bytes} bytes in {:.2} s: {rate:.0} MB/s", elapsed.as_secs_f64());
    Ok(())
}

fn send_batch(
    consumers: &[SyncSender<Batch>],
    batch: &mut Vec<Bytes>,
) -> Result<(), Box<dyn Error>> {
    let batch = Arc::new(std::mem::take(batch));
    Ok(consumers.iter().try_for_each(|consumer| consumer.send(Arc::clone(&batch)))?)
}

/// Starts a thread that calls `consume` for each chunk that it receives.
fn spawn_consumer(
    mut consume: impl FnMut(&[u8]) -> std::io::Result<()> + Send + 'static,
) -> (SyncSender<Batch>, JoinHandle<std::io::Result<()>>) {
    let (sender, batches): (_, Receiver<Batch>) = sync_channel(QUEUE_LENGTH);
    let work =
        move || batches.iter().try_for_each(|batch| batch.iter().try_for_each(|it| consume(it)));
    (sender, std::thread::spawn(work))
}
