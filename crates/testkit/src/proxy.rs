//! A TCP proxy that injects network faults into a real server's responses.

use std::io::{ErrorKind, Read, Write};
use std::net::{Ipv4Addr, Shutdown, SocketAddr, TcpListener, TcpStream};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::thread::{self, JoinHandle};
use std::time::Duration;

/// The fault to inject once the server has sent the given number of bytes on a connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Fault {
    /// Nothing more is passed on; the connection stays open.
    StallAfter(u64),
    /// The connection is closed.
    CutAfter(u64),
    /// One bit is flipped, as by a faulty network card. The bit is in the first run of equal bytes
    /// after the offset, so that it hits payload and not protocol framing.
    FlipAfter(u64),
    /// Each response takes this much longer, as from a distant server. Requests must be small,
    /// because each read from the client is delayed.
    Latency(Duration),
}

/// A run of this many equal bytes is assumed to be payload.
const RUN: usize = 256;

/// A running proxy. Its connections end with it.
#[derive(Debug)]
pub struct Proxy {
    address: SocketAddr,
    shared: Arc<Shared>,
    acceptor: Option<JoinHandle<()>>,
}

#[derive(Debug)]
struct Shared {
    server: SocketAddr,
    fault: Fault,
    stopping: AtomicBool,
    /// Both ends of every connection, to be closed at the end.
    open: Mutex<Vec<TcpStream>>,
    /// The first line of each request that was delayed.
    requests: Mutex<Vec<String>>,
}

impl Proxy {
    /// Starts a proxy in front of the server at this loopback URL.
    pub fn start(server_url: &str, fault: Fault) -> Self {
        let (_, authority) = server_url.split_once("://").expect("a URL");
        let server = authority.parse().expect("an address and port");
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).expect("a port");
        let address = listener.local_addr().expect("it is bound");
        let shared = Shared {
            server,
            fault,
            stopping: AtomicBool::new(false),
            open: Mutex::default(),
            requests: Mutex::default(),
        };
        let shared = Arc::new(shared);
        let acceptor = Arc::clone(&shared);
        let acceptor = thread::spawn(move || acceptor.accept(&listener));
        Self { address, shared, acceptor: Some(acceptor) }
    }

    /// Its URL.
    pub fn url(&self) -> String {
        format!("http://{}", self.address)
    }

    /// The first line of each request that [`Fault::Latency`] has delayed since the last call.
    pub fn take_requests(&self) -> Vec<String> {
        std::mem::take(&mut self.shared.requests.lock().unwrap_or_else(PoisonError::into_inner))
    }
}

impl Drop for Proxy {
    fn drop(&mut self) {
        self.shared.stopping.store(true, Ordering::SeqCst);
        // Wake the acceptor. The result of the connection does not matter.
        drop(TcpStream::connect(self.address));
        if let Some(acceptor) = self.acceptor.take() {
            let _ = acceptor.join();
        }
    }
}

impl Shared {
    fn accept(&self, listener: &TcpListener) {
        thread::scope(|threads| {
            while let Ok((client, _)) = listener.accept() {
                if self.stopping.load(Ordering::SeqCst) {
                    break;
                }
                let Ok(server) = TcpStream::connect(self.server) else { continue };
                self.remember([&client, &server]);
                let (Ok(from_client), Ok(to_server)) = (client.try_clone(), server.try_clone())
                else {
                    continue;
                };
                let (request, response) = match self.fault {
                    Fault::Latency(_) => (Some(self.fault), None),
                    fault => (None, Some(fault)),
                };
                threads.spawn(move || pass(from_client, to_server, request, &self.requests));
                threads.spawn(move || pass(server, client, response, &self.requests));
            }
            // Ends the threads, which wait for bytes.
            let mut open = self.open.lock().unwrap_or_else(PoisonError::into_inner);
            open.drain(..).for_each(close);
        });
    }

    fn remember(&self, streams: [&TcpStream; 2]) {
        let mut open = self.open.lock().unwrap_or_else(PoisonError::into_inner);
        open.extend(streams.into_iter().filter_map(|stream| stream.try_clone().ok()));
    }
}

fn close(stream: TcpStream) {
    // It may have been closed by its peer already.
    let _ = stream.shutdown(Shutdown::Both);
}

/// Copies one direction of a connection until it ends.
fn pass(
    mut from: TcpStream,
    mut to: TcpStream,
    mut fault: Option<Fault>,
    delayed: &Mutex<Vec<String>>,
) {
    let mut buffer = vec![0; 64 << 10];
    let mut position = 0;
    // Without this, the end of a message may wait for an acknowledgement.
    let _ = to.set_nodelay(true);
    loop {
        let count = match from.read(&mut buffer) {
            Ok(0) => break,
            Ok(count) => count,
            Err(error) if error.kind() == ErrorKind::Interrupted => continue,
            Err(_) => break,
        };
        let bytes = &mut buffer[..count];
        position += count as u64;
        match fault {
            // Other handles keep the connection open.
            Some(Fault::StallAfter(limit)) if position > limit => return,
            Some(Fault::CutAfter(limit)) if position > limit => break,
            Some(Fault::FlipAfter(limit)) if position > limit && flip(bytes) => fault = None,
            Some(Fault::Latency(latency)) => {
                let line = String::from_utf8_lossy(bytes).lines().next().map(str::to_owned);
                delayed.lock().unwrap_or_else(PoisonError::into_inner).extend(line);
                thread::sleep(latency);
            }
            _ => {}
        }
        if to.write_all(bytes).is_err() {
            break;
        }
    }
    close(from);
    close(to);
}

/// Flips one payload bit. Returns whether `bytes` contained any payload.
fn flip(bytes: &mut [u8]) -> bool {
    let run = bytes.windows(RUN).position(|run| run.iter().all(|byte| *byte == run[0]));
    run.map(|start| bytes[start + RUN / 2] ^= 1).is_some()
}
