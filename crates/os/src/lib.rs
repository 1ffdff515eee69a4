//! Operating system helpers that several crates share: child processes, thread priority, panics,
//! suggested commands, terminal escaping, PATH lookup, file creation and ownership, reloading of
//! credential files, a host-wide lock, backoff, the parts of etcd's URLs and the storage providers.

pub mod advice;
pub mod backoff;
pub mod capabilities;
pub mod child;
pub mod command;
pub mod directory;
pub mod exec;
pub mod fs;
pub mod gentle;
pub mod host_lock;
pub mod hosts;
pub mod panics;
pub mod priority;
pub mod private_sockets;
pub mod provider;
pub mod reload;
pub mod removal;
pub mod text;
pub mod url;
pub mod user;
pub mod watchdog;
