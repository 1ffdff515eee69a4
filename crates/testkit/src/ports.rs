//! Loopback ports for servers that require a fixed port number.
//!
//! Ports are below the kernel's ephemeral range, so no outgoing connection can take one while its
//! server is down. A bound socket reserves each port until just before its server starts. A process
//! never allocates the same port twice, and takes its ports from blocks that other test processes
//! leave alone. Another program can still bind the port in that short gap: etcd then reports it, and
//! the whole start is retried.

use std::hash::{BuildHasher, RandomState};
use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::ops::Range;
use std::sync::{Mutex, PoisonError};

use socket2::{Domain, Socket, Type};

/// Below Linux's default `ip_local_port_range`, which begins at 32768.
const PORTS: Range<u16> = 12_000..32_000;
/// The number of ports in a block. The process that has bound the first one owns the others.
const BLOCK_LEN: u16 = 100;

static BLOCKS: Mutex<Blocks> = Mutex::new(Blocks { owned: Vec::new(), unused: 0..0 });

/// The blocks of ports that this process owns.
struct Blocks {
    /// The socket at the first port of each block.
    owned: Vec<Socket>,
    /// The ports of the newest block that were not given out yet.
    unused: Range<u16>,
}

impl Blocks {
    fn next_port(&mut self) -> u16 {
        loop {
            if let Some(port) = self.unused.next() {
                return port;
            }
            // A random start avoids the ports that an earlier process has just closed.
            let starts = PORTS.step_by(BLOCK_LEN.into());
            let count = starts.len();
            let skipped = RandomState::new().hash_one(0) as usize % count;
            let mut starts = starts.cycle().skip(skipped).take(count);
            let found = starts.find_map(|start| Some((start, bind(start).ok()?)));
            let (start, socket) = found.unwrap_or_else(|| panic!("no free port in {PORTS:?}"));
            self.owned.push(socket);
            self.unused = start + 1..start + BLOCK_LEN;
        }
    }
}

/// A loopback port that is reserved until this value is dropped. Nothing listens on it, so
/// connections are refused.
#[derive(Debug)]
pub struct HeldPort {
    socket: Socket,
    port: u16,
}

impl Default for HeldPort {
    fn default() -> Self {
        Self::new()
    }
}

impl HeldPort {
    /// Finds and holds a free port.
    pub fn new() -> Self {
        let mut blocks = BLOCKS.lock().unwrap_or_else(PoisonError::into_inner);
        loop {
            let port = blocks.next_port();
            if let Ok(socket) = bind(port) {
                return Self { socket, port };
            }
        }
    }

    /// The port's number.
    pub fn number(&self) -> u16 {
        self.port
    }

    /// Releases the port for the server that is about to start.
    pub fn release(self) {
        drop(self.socket);
    }
}

/// Binds without `SO_REUSEADDR`, which would let others bind the port while nothing listens on it.
fn bind(port: u16) -> io::Result<Socket> {
    let socket = Socket::new(Domain::IPV4, Type::STREAM, None)?;
    socket.bind(&SocketAddr::from((Ipv4Addr::LOCALHOST, port)).into())?;
    Ok(socket)
}
