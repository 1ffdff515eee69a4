//! Drains a member's snapshot into nothing and says how fast it came. With a file, it also does the least that whoever
//! keeps a snapshot must do: SHA-256 over all of it, and writing it, each in a thread of its own.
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

/// Bytes that a thread gets at once, and so many times these may wait for it.
const BATCH: usize = 2 << 20;
const WAITING: usize = 4;

type Batch = Arc<Vec<Bytes>>;

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Box<dyn Error>> {
    let client = Client::new(Config::new(std::env::args().nth(1)))?;
    let begin = Instant::now();
    let (takers, threads): (Vec<_>, Vec<_>) = match std::env::args().nth(2) {
        Some(file) => {
            let (mut digest, mut file) = (Context::new(&SHA256), File::create(file)?);
            let digesting = taker(move |bytes| {
                digest.update(bytes);
                Ok(())
            });
            [digesting, taker(move |bytes| file.write_all(bytes))].into_iter().unzip()
        }
        None => Default::default(),
    };
    let mut stream = client.members()[0].snapshot().await?;
    let (mut batch, mut size) = (Vec::new(), 0);
    while let Some(chunk) = stream.next().await? {
        size += chunk.blob.len();
        batch.push(chunk.blob);
        if size >= BATCH {
            hand_out(&takers, &mut batch)?;
            size = 0;
        }
    }
    hand_out(&takers, &mut batch)?;
    drop(takers);
    for thread in threads {
        thread.join().map_err(|_| "a thread has panicked")??;
    }
    let (bytes, took) = (stream.received(), begin.elapsed());
    let rate = bytes as f64 / took.as_secs_f64() / 1e6;
    println!("{bytes} bytes in {:.2} s: {rate:.0} MB/s", took.as_secs_f64());
    Ok(())
}

fn hand_out(takers: &[SyncSender<Batch>], batch: &mut Vec<Bytes>) -> Result<(), Box<dyn Error>> {
    let batch = Arc::new(std::mem::take(batch));
    Ok(takers.iter().try_for_each(|taker| taker.send(Arc::clone(&batch)))?)
}

/// A thread that takes all that comes.
fn taker(
    mut take: impl FnMut(&[u8]) -> std::io::Result<()> + Send + 'static,
) -> (SyncSender<Batch>, JoinHandle<std::io::Result<()>>) {
    let (sender, batches): (_, Receiver<Batch>) = sync_channel(WAITING);
    let work =
        move || batches.iter().try_for_each(|batch| batch.iter().try_for_each(|it| take(it)));
    (sender, std::thread::spawn(work))
}
