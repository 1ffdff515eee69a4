//! The advice for a host that lacks Rekindle, or has a version with another protocol.

use crate::engine::options::DEFAULT_REMOTE_COMMAND;
use rekindle_ops::runtime::error::Failure;
use rekindle_os::advice;
use rekindle_os::advice::Advice;
use rekindle_os::command::ShellCommand;
use rekindle_os::exec::shell_quote;
use std::path::PathBuf;

/// The name of the binary in the PATH of other hosts.
pub(super) const PROGRAM: &str = "rekindle";
/// A copy of this binary in the home directory of the ssh login. It needs no root, and leaves the host's
/// installation and its running agent as they are.
pub(super) const HOME_COPY: &str = concat!("./rekindle-", env!("CARGO_PKG_VERSION"));
/// The place for a host that must have the binary in its PATH.
const INSTALLED: &str = "/usr/local/bin/rekindle";
/// The advice for a host with another architecture, or with a `noexec` mount.
const PACKAGE: &str = ". If it cannot run there, install the package of this version";

/// How this binary gets to another host.
pub(super) struct Installer {
    pub binary: PathBuf,
    /// The words of `--ssh`.
    pub ssh: Vec<String>,
    /// The value of `--remote-command`.
    pub remote_command: String,
}

impl Installer {
    /// Adds the way to copy this binary to the failure of the host `target`.
    pub(super) fn advise(&self, target: &str, failure: Failure) -> Failure {
        let (destination, then) = match &*self.remote_command {
            DEFAULT_REMOTE_COMMAND => (HOME_COPY, PACKAGE),
            PROGRAM => (INSTALLED, PACKAGE),
            _ => (HOME_COPY, ". Install it there as the program that --remote-command runs"),
        };
        let copy = self.copy_command(target, destination).purpose("copy this binary to the host");
        let other = failure.remedy.clone().map(|other| advice!(other, ". Otherwise, "));
        failure.remedy(advice!(
            other.unwrap_or_default(),
            format!("copy this binary to {target}: "),
            copy,
            Advice::from(then)
        ))
    }

    /// The copy takes its name only if it runs on that host. A rename also works while the old binary runs.
    fn copy_command(&self, target: &str, destination: &str) -> ShellCommand {
        // A terminal would change the bytes.
        let ssh = self.ssh.iter().map(String::as_str).filter(|word| !["-t", "-tt"].contains(word));
        let new = format!("{destination}.new");
        let line = format!(
            "{} \"cat >{new} && chmod +x {new} && {new} --version && mv {new} {destination}\" <{}",
            Vec::from_iter(ssh.chain([target]).map(shell_quote)).join(" "),
            shell_quote(&self.binary.to_string_lossy())
        );
        ShellCommand::new("sh").arg("-c").arg(line)
    }
}
