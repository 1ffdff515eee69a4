//! Fills etcd with keys that have incompressible 2 KB values. The same arguments produce the same
//! keys.
//!
//! `cargo run --release -p xtask-programs --bin fill -- ENDPOINT KEYS [compacted]`
//!
//! With `compacted`, every fourth key gets a second version, then every fiftieth key is deleted,
//! and then the entire history is compacted.

use std::cell::Cell;
use std::error::Error;
use std::rc::Rc;
use std::time::Duration;

use rekindle_client::{Client, Compaction, Config, Keys, Op, Put, Txn};
use tokio::task::{JoinSet, LocalSet};

const VALUE_BYTES: usize = 2000;

/// Number of changes per transaction, and number of concurrent transactions. Together they keep a
/// few megabytes in flight, which gives etcd's highest write throughput.
const BATCH: u64 = 32;
const CONCURRENCY: u64 = 16;

/// The request timeout. A server under this load may respond slowly.
const TIMEOUT: Duration = Duration::from_secs(60);

type Failure = Box<dyn Error>;

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Failure> {
    LocalSet::new().run_until(fill()).await
}

async fn fill() -> Result<(), Failure> {
    let mut args = std::env::args().skip(1);
    let (Some(endpoint), Some(keys)) = (args.next(), args.next()) else {
        return Err("usage: fill ENDPOINT KEYS [compacted]".into());
    };
    let keys: u64 = keys.parse()?;
    let mut config = Config::new([endpoint]);
    config.timeouts.command = TIMEOUT;
    let client = Rc::new(Client::new(config)?);
    change(&client, keys, |n| put(n, 1)).await?;
    if args.next().as_deref() == Some("compacted") {
        change(&client, keys / 4, |n| put(4 * n, 2)).await?;
        change(&client, keys / 50, |n| Op::Delete(Keys::one(key(50 * n)))).await?;
        let revision = client.linearizable_revision().await?;
        client.compact(revision, Compaction::Finished).await?;
    }
    println!("revision {}", client.linearizable_revision().await?);
    Ok(())
}

/// Applies `count` operations, numbered from 0.
async fn change(client: &Rc<Client>, count: u64, operation: fn(u64) -> Op) -> Result<(), Failure> {
    let next = Rc::new(Cell::new(0));
    let mut workers: JoinSet<Result<(), Failure>> = JoinSet::new();
    for _ in 0..CONCURRENCY {
        let (client, next) = (Rc::clone(client), Rc::clone(&next));
        workers.spawn_local(async move {
            loop {
                let first = next.replace(next.get() + BATCH);
                if first >= count {
                    return Ok(());
                }
                let numbers = first..count.min(first + BATCH);
                client.txn(numbers.fold(Txn::new(), |txn, n| txn.then(operation(n)))).await?;
            }
        });
    }
    while let Some(result) = workers.join_next().await {
        result??;
    }
    Ok(())
}

fn key(number: u64) -> String {
    format!("/bench/{number:09}")
}

fn put(number: u64, version: u64) -> Op {
    Op::Put(Put::new(key(number), value(number << 8 | version)))
}

/// Generates a value with splitmix64.
fn value(seed: u64) -> Vec<u8> {
    let mut state = seed.wrapping_mul(0xd134_2543_de82_ef95);
    let mut bytes = Vec::with_capacity(VALUE_BYTES);
    while bytes.len() < VALUE_BYTES {
        state = state.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut word = (state ^ (state >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        word = (word ^ (word >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        bytes.extend_from_slice(&(word ^ (word >> 31)).to_le_bytes());
    }
    bytes
}
