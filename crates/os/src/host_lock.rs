//! A readers-writer lock between the processes of one host, which needs no file.
//!
//! The lock is a set of abstract Unix socket names: a shared holder binds one, and an exclusive
//! holder binds all. The kernel frees them when the holder exits or is killed. They are visible to
//! every user in the network namespace, whatever its mounts, and any process can bind them, so a
//! caller must limit how long it waits.

use std::io::ErrorKind;
use std::os::linux::net::SocketAddrExt;
use std::os::unix::net::{SocketAddr, UnixDatagram};

/// Maximum number of shared holders.
const SLOTS: usize = 32;

/// A held lock, which is released when it is dropped. If this process may not create Unix sockets,
/// locking always succeeds and excludes no process.
#[derive(Debug)]
pub struct HostLock {
    _sockets: Vec<UnixDatagram>,
}

/// Another holder has the slot.
struct InUse;

impl HostLock {
    /// Locks `name`, unless it has an exclusive holder or too many shared ones.
    pub fn try_shared(name: &str) -> Option<Self> {
        let socket = (0..SLOTS).find_map(|slot| bind(name, slot).ok())?;
        Some(Self { _sockets: socket.into_iter().collect() })
    }

    /// Locks `name`, unless it has any holder.
    pub fn try_exclusive(name: &str) -> Option<Self> {
        let sockets = (0..SLOTS).filter_map(|slot| bind(name, slot).transpose());
        Some(Self { _sockets: sockets.collect::<Result<_, _>>().ok()? })
    }
}

fn bind(name: &str, slot: usize) -> Result<Option<UnixDatagram>, InUse> {
    let address = SocketAddr::from_abstract_name(format!("rekindle/{name}/{slot}"));
    match address.and_then(|address| UnixDatagram::bind_addr(&address)) {
        Ok(socket) => Ok(Some(socket)),
        Err(error) if error.kind() == ErrorKind::AddrInUse => Err(InUse),
        Err(error) => {
            tracing::debug!(%error, "cannot lock {name}, continuing without the lock");
            Ok(None)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::{Duration, Instant};

    /// Retries, because a child process that another test is starting holds copies of all sockets.
    fn acquire(try_lock: fn(&str) -> Option<HostLock>, name: &str) -> HostLock {
        let deadline = Instant::now() + Duration::from_secs(30);
        let mut attempts = std::iter::repeat(name).take_while(|_| Instant::now() < deadline);
        attempts.find_map(try_lock).expect("the lock is free")
    }

    #[test]
    fn exclusive_holder_excludes_all_others() {
        let name = format!("test-{}", std::process::id());
        let first = acquire(HostLock::try_shared, &name);
        let second = acquire(HostLock::try_shared, &name);
        drop(first);
        assert!(HostLock::try_exclusive(&name).is_none());
        assert!(HostLock::try_exclusive(&format!("{name}-other")).is_some());
        drop(second);
        let exclusive = acquire(HostLock::try_exclusive, &name);
        assert!(HostLock::try_shared(&name).is_none());
        assert!(HostLock::try_exclusive(&name).is_none());
        drop(exclusive);
        acquire(HostLock::try_shared, &name);
    }
}
