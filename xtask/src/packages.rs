//! Installs the Debian packages that a lane requires.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::process::Command;
use std::sync::{Mutex, PoisonError};

use anyhow::{Result, ensure};

use crate::checkout;

/// Fails with the message `why` unless the process runs as root.
pub fn require_root(why: &str) -> Result<()> {
    ensure!(fs::metadata("/proc/self")?.uid() == 0, "{why}");
    Ok(())
}

/// Installs the missing packages. Each entry is a package name and a file that shows that it is
/// installed.
pub fn install(packages: &[(&str, &str)]) -> Result<()> {
    // Lanes run side by side, and a second apt-get fails at once.
    static INSTALLING: Mutex<()> = Mutex::new(());
    let _installing = INSTALLING.lock().unwrap_or_else(PoisonError::into_inner);
    let missing = packages.iter().filter(|(_, path)| !Path::new(path).exists());
    let missing: Vec<_> = missing.map(|(name, _)| *name).collect();
    if missing.is_empty() {
        return Ok(());
    }
    eprintln!("installing {}", missing.join(", "));
    let install = || {
        let mut apt = Command::new("apt-get");
        apt.args(["install", "--yes", "--quiet", "--no-install-recommends"]).args(&missing);
        checkout::run_quietly(apt.env("DEBIAN_FRONTEND", "noninteractive")).map(drop)
    };
    install().or_else(|_| {
        // A fresh machine has no package lists, and outdated lists name versions that no longer
        // exist.
        let _ = checkout::run_quietly(Command::new("apt-get").args(["update", "--quiet"]));
        install()
    })
}
