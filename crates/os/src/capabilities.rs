//! Starts programs without the capabilities that systemd grants to the agent.

use rustix::fs::Access;
use rustix::thread::{
    CapabilitySet, CapabilitySets, capabilities, capability_is_in_ambient_set,
    configure_capability_in_ambient_set, set_capabilities,
};
use std::io;
use std::path::Path;
use std::process::{Child, Command};

/// Starts `command` with empty ambient and inheritable sets. Unless its user is root, the program
/// then has no capability. The caller keeps its own.
///
/// The sets of the calling thread are emptied for the duration of the call. A separate thread would
/// not do, because a command that is tied to its parent is killed when that thread exits.
///
/// # Errors
/// The sets cannot be changed, or the program cannot be started.
pub fn spawn_without_capabilities(command: &mut Command) -> io::Result<Child> {
    let own = capabilities(None)?;
    if own.inheritable.is_empty() {
        return command.spawn();
    }
    let is_ambient = |one: &CapabilitySet| capability_is_in_ambient_set(*one) == Ok(true);
    let ambient: Vec<_> = own.inheritable.iter().filter(is_ambient).collect();
    // The kernel removes a capability from the ambient set when it leaves the inheritable set.
    set_capabilities(None, CapabilitySets { inheritable: CapabilitySet::empty(), ..own })?;
    let child = command.spawn();
    // If this fails, later children get fewer capabilities, never more.
    let _ = set_capabilities(None, own);
    for capability in ambient {
        let _ = configure_capability_in_ambient_set(capability, true);
    }
    child
}

/// Whether a child of [`spawn_without_capabilities`] may execute this file or enter this directory.
pub fn is_reachable_without_capabilities(path: &Path) -> bool {
    // access(2) ignores the capabilities of every user but root.
    rustix::fs::access(path, Access::EXEC_OK).is_ok()
}
