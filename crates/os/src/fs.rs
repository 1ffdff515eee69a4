//! File permissions and atomic file writes.

/// Sets the umask so that only the owner can read the files that this process creates.
pub fn set_private_umask() {
    rustix::process::umask(rustix::fs::Mode::from_raw_mode(0o077));
}
