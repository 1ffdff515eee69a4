//! Checks that the sandbox of the agent's systemd unit lets it write to its directories.

use crate::access::agent::is_agent_job;
use crate::backup::init::installed_unit;
use crate::runtime::error::Failure;
use rekindle_protocol::exit::Code;
use std::path::Path;

/// Fails if the installed service runs the configuration at `config`, and sees `directory` as read-only.
pub(super) fn ensure_writable(config: &Path, directory: &Path) -> Result<(), Failure> {
    // `init` runs the check before the user installs its drop-in.
    if is_agent_job()
        || installed_unit().is_none_or(|unit| !unit.runs(config) || unit.can_write(directory))
    {
        return Ok(());
    }
    let directory = directory.display();
    let message = format!("rekindle.service may not write to {directory}");
    Err(Failure::new(Code::Failed, message).remedy(format!(
        "run `systemctl edit rekindle`, add `ReadWritePaths={directory}` below `[Service]`, and \
         restart the service"
    )))
}
