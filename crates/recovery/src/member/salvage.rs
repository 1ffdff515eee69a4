//! The recovery step that salvages a member's corrupt data.

use super::LocalMember;
use super::steps::data_paths;
use rekindle_datadir::{Fence, RealDisk};
use rekindle_ops::access::spool::Spool;
use rekindle_ops::restore::salvage::{SalvageOptions, salvage};
use rekindle_ops::runtime::context::Context;
use rekindle_ops::runtime::error::Failure;
use std::io::{BufReader, Write};

/// Size of the buffer, and so of a frame.
const BUFFER_BYTES: usize = 1 << 20;

/// Prints the report of a salvage, and writes its snapshot to `output`. The data is not modified.
pub(super) fn send(
    context: &Context,
    local: &LocalMember,
    id: &str,
    accept_loss: bool,
    output: &mut dyn Write,
) -> Result<(), Failure> {
    let (source, wal_dir) = data_paths(local, &Fence::locate(&RealDisk, &local.paths, id)?)?;
    // A spool that this step created could lock the agent's user out.
    let spool = Spool::new(context, None, "salvage")?;
    let parent = Some(spool.directory().to_owned()).filter(|it| it.is_dir());
    let parent = parent.unwrap_or_else(std::env::temp_dir);
    let directory = tempfile::Builder::new().prefix("salvage-").tempdir_in(&parent);
    let directory = directory.map_err(|error| Failure::io("writing to", &parent, &error))?;
    let file = directory.path().join("salvaged.db");
    let options =
        SalvageOptions { source, wal_dir, output: file.clone(), accept_loss, ..Default::default() };
    let (summary, status) = salvage(context, &options)?;
    context.info(summary.findings().trim_end());
    status?;
    let failed = |error| Failure::io("sending", &file, &error);
    let snapshot = std::fs::File::open(&file).map_err(failed)?;
    std::io::copy(&mut BufReader::with_capacity(BUFFER_BYTES, snapshot), output).map_err(failed)?;
    Ok(())
}
