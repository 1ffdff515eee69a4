//! Measures API latency under load.

use std::io::{BufRead, BufReader, Write};
use std::net::TcpStream;
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Result, anyhow, ensure};

use crate::pages::browser::body_of;

/// Number of concurrent clients. With one request per `EVERY` each, they make 200 requests per
/// second.
const CLIENTS: u32 = 10;
const EVERY: Duration = Duration::from_millis(50);
/// Number of requests per client.
const REQUESTS: u32 = 200;

/// Requests `path` 200 times per second for ten seconds and returns the p99 latency. Each latency
/// is measured from the request's scheduled time.
pub fn slowest_of_most(url: &str, path: &str, token: &str) -> Result<Duration> {
    let begins = Instant::now() + EVERY;
    let client = |number: u32| {
        let first = begins + EVERY * number / CLIENTS;
        move || ask(url, path, token, first)
    };
    let mut took = thread::scope(|scope| {
        let clients: Vec<_> = (0..CLIENTS).map(|number| scope.spawn(client(number))).collect();
        let joined =
            clients.into_iter().map(|it| it.join().map_err(|_| anyhow!("a client panicked"))?);
        joined.collect::<Result<Vec<_>>>()
    })?
    .concat();
    took.sort();
    Ok(took.get(took.len() * 99 / 100).copied().unwrap_or_default())
}

/// Requests `path` once and returns the response body.
pub fn get(url: &str, path: &str, token: &str) -> Result<String> {
    Ok(String::from_utf8(Asking::begin(url, token)?.get(path)?)?)
}

fn ask(url: &str, path: &str, token: &str, first: Instant) -> Result<Vec<Duration>> {
    let mut asking = Asking::begin(url, token)?;
    let mut took = Vec::new();
    for number in 0..REQUESTS {
        let due = first + EVERY * number;
        thread::sleep(due.saturating_duration_since(Instant::now()));
        asking.get(path)?;
        took.push(due.elapsed());
    }
    Ok(took)
}

/// A persistent HTTP connection.
struct Asking {
    host: String,
    token: String,
    stream: TcpStream,
    answers: BufReader<TcpStream>,
}

impl Asking {
    fn begin(url: &str, token: &str) -> Result<Self> {
        let host = url.trim_start_matches("http://").to_owned();
        let stream = TcpStream::connect(&host)?;
        let answers = BufReader::new(stream.try_clone()?);
        Ok(Self { host, token: token.to_owned(), stream, answers })
    }

    fn get(&mut self, path: &str) -> Result<Vec<u8>> {
        let Self { host, token, .. } = self;
        let request =
            format!("GET {path} HTTP/1.1\r\nHost: {host}\r\nAuthorization: Bearer {token}\r\n\r\n");
        self.stream.write_all(request.as_bytes())?;
        let mut status = String::new();
        self.answers.read_line(&mut status)?;
        ensure!(status.contains(" 200 "), "request for {path} failed: {}", status.trim());
        body_of(&mut self.answers)
    }
}
