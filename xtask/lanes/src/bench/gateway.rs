//! A write load that goes through etcd's JSON gateway, so that it needs no program besides xtask.

use std::fs::File;
use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpStream;
use std::ops::Range;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, anyhow, ensure};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use xtask::interrupt::Interrupt;

/// Total size of the distinct random values. It exceeds the archive's largest block, so values do not compress.
const DISTINCT_BYTES: usize = 16 << 20;
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(60);
const LOAD_TIMEOUT: Duration = Duration::from_secs(1800);

/// The shape of a load.
#[derive(Clone, Copy, Debug)]
pub struct Plan {
    /// Number of distinct keys, which are written in turn.
    pub keys: u64,
    pub value_bytes: usize,
    /// Total number of puts.
    pub puts: u64,
    pub puts_per_transaction: u64,
    /// Puts per second. `None` writes as fast as etcd responds.
    pub rate: Option<u64>,
    pub connections: usize,
}

impl Plan {
    /// Single puts of 1 KB at a steady rate, until the load is stopped.
    pub fn steady(rate: u64, keys: u64) -> Self {
        let rate = Some(rate);
        Self {
            keys,
            value_bytes: 1000,
            puts: u64::MAX,
            puts_per_transaction: 1,
            rate,
            connections: 8,
        }
    }
}

/// A running load. It stops when this handle is dropped.
pub struct Writers {
    state: Arc<State>,
    threads: Vec<JoinHandle<Result<()>>>,
}

struct State {
    plan: Plan,
    /// Random values in base64.
    values: Vec<String>,
    started: Instant,
    next_put: AtomicU64,
    /// The newest acknowledged revision.
    revision: AtomicI64,
    latencies: Mutex<Vec<Duration>>,
    is_stopped: AtomicBool,
}

impl Writers {
    pub fn start(endpoint: &str, plan: Plan) -> Result<Self> {
        let mut random = vec![0; DISTINCT_BYTES];
        File::open("/dev/urandom")?.read_exact(&mut random)?;
        let values = random.chunks_exact(plan.value_bytes).map(|value| STANDARD.encode(value));
        let state = Arc::new(State {
            plan,
            values: values.collect(),
            started: Instant::now(),
            next_put: AtomicU64::new(0),
            revision: AtomicI64::new(0),
            latencies: Mutex::default(),
            is_stopped: AtomicBool::new(false),
        });
        let mut writers = Self { state, threads: Vec::new() };
        for _ in 0..plan.connections {
            let (state, connection) = (Arc::clone(&writers.state), Connection::open(endpoint)?);
            writers.threads.push(thread::spawn(move || state.write(connection)));
        }
        Ok(writers)
    }

    /// The newest acknowledged revision.
    pub fn revision(&self) -> i64 {
        self.state.revision.load(Ordering::Relaxed)
    }

    /// Returns the latencies of the requests that completed since the last call.
    pub fn take_latencies(&self) -> Vec<Duration> {
        std::mem::take(&mut self.state.latencies.lock().unwrap_or_else(PoisonError::into_inner))
    }

    /// Waits for all puts of the plan, and returns the puts per second.
    pub fn finish(self, interrupt: &Interrupt) -> Result<f64> {
        let is_done = || Ok(self.threads.iter().all(JoinHandle::is_finished).then_some(()));
        interrupt.until("the load did not finish", LOAD_TIMEOUT, is_done)?;
        let rate = self.state.plan.puts as f64 / self.state.started.elapsed().as_secs_f64();
        self.stop().map(|_| rate)
    }

    /// Stops the load and returns the newest acknowledged revision. Fails if any request failed.
    pub fn stop(mut self) -> Result<i64> {
        self.state.is_stopped.store(true, Ordering::Relaxed);
        for thread in self.threads.drain(..) {
            thread.join().map_err(|_| anyhow!("the load panicked"))??;
        }
        Ok(self.revision())
    }
}

impl Drop for Writers {
    fn drop(&mut self) {
        self.state.is_stopped.store(true, Ordering::Relaxed);
    }
}

impl State {
    fn write(&self, mut connection: Connection) -> Result<()> {
        let Plan { puts, puts_per_transaction, rate, .. } = self.plan;
        loop {
            let first = self.next_put.fetch_add(puts_per_transaction, Ordering::Relaxed);
            if first >= puts || self.is_stopped.load(Ordering::Relaxed) {
                return Ok(());
            }
            if let Some(rate) = rate {
                let due = Duration::from_secs_f64(first as f64 / rate as f64);
                thread::sleep(due.saturating_sub(self.started.elapsed()));
            }
            let (path, body) = self.request(first..puts.min(first + puts_per_transaction));
            let sent = Instant::now();
            let response = connection.post(path, &body)?;
            let latency = sent.elapsed();
            self.latencies.lock().unwrap_or_else(PoisonError::into_inner).push(latency);
            let revision = revision_of(&response).context("etcd returned no revision")?;
            self.revision.fetch_max(revision, Ordering::Relaxed);
        }
    }

    /// Returns the path and the body of the request for the puts with these numbers.
    fn request(&self, numbers: Range<u64>) -> (&'static str, String) {
        let put = |number: u64| {
            let key = STANDARD.encode(format!("/bench/{:09}", number % self.plan.keys));
            let value = &self.values[number as usize % self.values.len()];
            format!(r#"{{"key":"{key}","value":"{value}"}}"#)
        };
        if self.plan.puts_per_transaction == 1 {
            return ("/v3/kv/put", put(numbers.start));
        }
        let puts: Vec<_> = numbers.map(|n| format!(r#"{{"requestPut":{}}}"#, put(n))).collect();
        ("/v3/kv/txn", format!(r#"{{"success":[{}]}}"#, puts.join(",")))
    }
}

/// Requests a compaction, without waiting for it to finish.
pub fn compact(endpoint: &str, revision: i64) -> Result<()> {
    let body = format!(r#"{{"revision":"{revision}"}}"#);
    Connection::open(endpoint)?.post("/v3/kv/compaction", &body).map(drop)
}

/// Finds the first revision in a response. xtask is not optimised, so parsing all the JSON would slow the load.
fn revision_of(response: &str) -> Option<i64> {
    response.split_once(r#""revision":"#)?.1.split('"').nth(1)?.parse().ok()
}

/// A persistent HTTP/1.1 connection.
struct Connection(BufReader<TcpStream>);

impl Connection {
    fn open(endpoint: &str) -> Result<Self> {
        let stream = TcpStream::connect(endpoint)?;
        stream.set_nodelay(true)?;
        stream.set_read_timeout(Some(RESPONSE_TIMEOUT))?;
        Ok(Self(BufReader::new(stream)))
    }

    fn post(&mut self, path: &str, body: &str) -> Result<String> {
        let length = body.len();
        let request = format!(
            "POST {path} HTTP/1.1\r\nHost: localhost\r\nContent-Length: {length}\r\n\r\n{body}"
        );
        self.0.get_mut().write_all(request.as_bytes())?;
        read_response(&mut self.0)
    }
}

/// Reads one response and returns its body. Fails unless the status is 200.
fn read_response(input: &mut impl BufRead) -> Result<String> {
    let head = read_headers(input)?;
    let mut body = String::new();
    match head.iter().find_map(|line| line.strip_prefix("Content-Length: ")) {
        Some(length) => _ = input.take(length.parse()?).read_to_string(&mut body)?,
        None => loop {
            let length = u64::from_str_radix(&read_line(input)?, 16)?;
            input.take(length).read_to_string(&mut body)?;
            // An empty line ends each chunk. After the last chunk, trailers may precede it.
            read_headers(input)?;
            if length == 0 {
                break;
            }
        },
    }
    let is_ok = head.first().is_some_and(|status| status.contains(" 200 "));
    ensure!(is_ok, "etcd rejected a request: {body}");
    Ok(body)
}

/// Reads lines up to and including an empty one.
fn read_headers(input: &mut impl BufRead) -> Result<Vec<String>> {
    let mut lines = Vec::new();
    loop {
        match read_line(input)? {
            line if line.is_empty() => return Ok(lines),
            line => lines.push(line),
        }
    }
}

fn read_line(input: &mut impl BufRead) -> Result<String> {
    Ok(input.lines().next().context("etcd closed the connection")??)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn responses_are_read_in_sequence() {
        let mut input: &[u8] = b"HTTP/1.1 200 OK\r\nContent-Length: 16\r\n\r\n{\"revision\":\"7\"}\
            HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n1\r\na\r\n2\r\nbc\r\n0\r\nA: b\r\n\r\n\
            HTTP/1.1 429 Too Many Requests\r\nContent-Length: 4\r\n\r\nbusy";
        assert_eq!(revision_of(&read_response(&mut input).unwrap()), Some(7));
        assert_eq!(read_response(&mut input).unwrap(), "abc");
        assert!(read_response(&mut input).unwrap_err().to_string().ends_with("busy"));
        assert!(read_response(&mut input).is_err());
    }
}
