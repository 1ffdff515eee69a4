//! Turns Ctrl-C into a flag to poll, so that child processes are also stopped after an interrupt.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use signal_hook::consts::{SIGHUP, SIGINT, SIGTERM};

const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Records SIGINT and SIGTERM. After `listen`, these signals no longer terminate the process.
#[derive(Clone, Debug)]
pub struct Interrupt(Arc<AtomicBool>);

impl Interrupt {
    /// Installs the signal handlers.
    pub fn listen() -> Result<Self> {
        let flag = Arc::new(AtomicBool::new(false));
        for signal in [SIGINT, SIGTERM] {
            signal_hook::flag::register(signal, Arc::clone(&flag))
                .context("cannot listen for Ctrl-C")?;
        }
        Ok(Self(flag))
    }

    /// Also records SIGHUP, which a closed terminal sends. Long runs omit this, so that `nohup` works.
    pub fn with_hangup(self) -> Result<Self> {
        signal_hook::flag::register(SIGHUP, Arc::clone(&self.0))
            .context("cannot listen for SIGHUP")?;
        Ok(self)
    }

    /// Fails if a signal has been received. Call this between steps.
    pub fn check(&self) -> Result<()> {
        if self.0.load(Ordering::Relaxed) {
            bail!("interrupted");
        }
        Ok(())
    }

    /// Polls `look` until it returns a value. Fails on a timeout or an interrupt.
    pub fn until<T>(
        &self,
        what: &str,
        within: Duration,
        mut look: impl FnMut() -> Result<Option<T>>,
    ) -> Result<T> {
        let deadline = Instant::now() + within;
        loop {
            self.check()?;
            if let Some(found) = look()? {
                return Ok(found);
            }
            ensure!(Instant::now() < deadline, "timeout ({} s): {what}", within.as_secs());
            thread::sleep(POLL_INTERVAL);
        }
    }
}
