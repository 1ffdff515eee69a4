//! The listeners of a temporary etcd.
//!
//! A temporary etcd serves a cluster's data without TLS, and every local user can connect to a loopback port. It
//! therefore listens only on Unix sockets, in a directory that only its user may enter.

use rustix::fs::{Mode, OFlags};
use std::fs::File;
use std::io;
use std::os::fd::AsRawFd;
use std::os::unix::net::UnixListener;
use std::path::{Path, PathBuf};
use std::process::Command;

/// The peer URL of a temporary etcd. etcd requires the form of a host and a port, and uses it as a file name in its
/// working directory.
pub const PEER_URL: &str = "unix://localhost:1";
const CLIENT_SOCKET: &str = "localhost:0";

/// An open directory for the sockets of one temporary etcd.
#[derive(Debug)]
pub struct SocketDirectory(File);

impl SocketDirectory {
    /// Opens a directory that the caller has created with mode 0700.
    ///
    /// # Errors
    /// The path is not a directory.
    pub fn open(directory: &Path) -> io::Result<Self> {
        let flags = OFlags::PATH | OFlags::DIRECTORY | OFlags::NOFOLLOW | OFlags::CLOEXEC;
        Ok(Self(rustix::fs::open(directory, flags, Mode::empty())?.into()))
    }

    /// A path to the open directory, for this process. It is short enough for a socket's address, and whoever
    /// replaces the directory's name cannot make it lead elsewhere.
    pub fn pinned_path(&self) -> PathBuf {
        format!("/proc/self/fd/{}", self.0.as_raw_fd()).into()
    }

    /// Tests whether the file system supports sockets.
    ///
    /// # Errors
    /// A socket cannot be created.
    pub fn check(&self) -> io::Result<()> {
        let socket = self.pinned_path().join(CLIENT_SOCKET);
        UnixListener::bind(&socket).and_then(|_| std::fs::remove_file(&socket))
    }

    /// Makes `etcd` run in this directory, as the only member `name`, and listen only here. The paths in the command
    /// must not be relative to another directory. Returns the client endpoint, which is valid while `self` exists.
    pub fn configure(&self, etcd: &mut Command, name: &str) -> String {
        // A variable can add a listener, or name a configuration file that replaces all flags.
        for (variable, _) in std::env::vars_os() {
            if variable.as_encoded_bytes().starts_with(b"ETCD_")
                && variable != "ETCD_UNSUPPORTED_ARCH"
            {
                etcd.env_remove(variable);
            }
        }
        let client = format!("unix://{CLIENT_SOCKET}");
        etcd.current_dir(self.pinned_path());
        etcd.args(["--name", name, "--initial-cluster", &format!("{name}={PEER_URL}")]);
        etcd.args(["--listen-client-urls", &client, "--advertise-client-urls", &client]);
        etcd.args(["--listen-peer-urls", PEER_URL, "--initial-advertise-peer-urls", PEER_URL]);
        format!("unix://{}/{CLIENT_SOCKET}", self.pinned_path().display())
    }
}
