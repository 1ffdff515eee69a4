//! Real etcd servers, faulty disks, generators and oracles for the tests.
//!
//! Development only: nothing that ships depends on this crate. Failures panic and print the logs of
//! the servers involved, because a test cannot recover from them.
//!
//! No function sleeps for a fixed time. Each waits for a condition, up to a deadline.

pub mod certs;
pub mod content;
pub mod doubles;
pub mod etcd;
pub mod fault_store;
pub mod http_mock;
pub mod node;
pub mod oracle;
mod ports;
pub mod proxy;
mod seeds;
mod serving;
pub mod sim_disk;
pub mod stores;
mod tools;
pub mod turns;
pub mod watch_proxy;

pub use ports::HeldPort;
pub use seeds::seeds;
use std::time::{Duration, Instant};
pub use tools::{Version, tool};

/// Sleeps for one polling interval and returns whether the deadline is still ahead. A busy loop
/// would take a core from the process that the test waits for.
pub fn poll_again(deadline: Instant) -> bool {
    const POLL_INTERVAL: Duration = Duration::from_millis(100);
    std::thread::sleep(POLL_INTERVAL);
    Instant::now() < deadline
}

/// Fails the calling test unless it runs as root.
///
/// The test's name must start with `needs_root_`, or with `needs_sshd_` if it boots a [`node`].
/// `cargo xtask test` reports such tests as skipped where they cannot run.
///
/// # Panics
///
/// If the test has another name, or the user is not root.
#[track_caller]
pub fn require_root() {
    let thread = std::thread::current();
    // The harness names each thread after its test, unless it runs all tests on the main thread.
    if let Some(test) = thread.name().filter(|name| *name != "main") {
        let is_marked = test.contains("needs_root_") || test.contains("needs_sshd_");
        assert!(is_marked, "the name of a test that requires root must start with needs_root_");
    }
    assert!(
        rustix::process::geteuid().is_root(),
        "this test requires root; `cargo xtask test` skips it for other users"
    );
}

/// Makes ring the TLS provider of this process.
///
/// rustls panics where two providers are compiled in and none was chosen, so everything here that
/// speaks TLS calls this first. Calling it again does nothing.
pub fn install_crypto_provider() {
    // The only failure is that a provider is already installed.
    let _ = rustls::crypto::ring::default_provider().install_default();
}
