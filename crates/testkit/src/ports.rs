//! Loopback ports for servers that require a fixed port number.
//!
//! Ports are below the kernel's ephemeral range, so no outgoing connection can take one while its
//! server is down. A bound socket reserves each port until just before its server starts. A process
//! never allocates the same port twice. Another process can still bind the port in that short gap:
//! etcd then reports it, and the whole start is retried.

use std::collections::HashSet;
use std::hash::{BuildHasher, RandomState};
use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::{LazyLock, Mutex, PoisonError};

use socket2::{Domain, Socket, Type};

/// Below Linux's default `ip_local_port_range`, which begins at 32768.
const PORTS: std::ops::Range<u16> = 12_000..32_000;

static GIVEN_OUT: LazyLock<Mutex<HashSet<u16>>> = LazyLock::new(Mutex::default);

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
        let mut given_out = GIVEN_OUT.lock().unwrap_or_else(PoisonError::into_inner);
        let count = usize::from(PORTS.end - PORTS.start);
        // Test processes start at different places, so that they seldom try the same ports.
        let first = RandomState::new().hash_one(0) % u64::from(PORTS.end - PORTS.start);
        let candidates = PORTS.cycle().skip(usize::try_from(first).unwrap_or(0)).take(count);
        for port in candidates {
            if given_out.contains(&port) {
                continue;
            }
            if let Ok(socket) = bind(port) {
                given_out.insert(port);
                return Self { socket, port };
            }
        }
        panic!("no free port in {PORTS:?}");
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
