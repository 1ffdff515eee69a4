//! Runs a command that names none of several configured archives.

use crate::command_line::SeveralArchives;
use rekindle_ops::runtime::context::Context;
use rekindle_ops::runtime::error::Failure;
use rekindle_ops::source::choice::choose_archives;
use rekindle_protocol::exit::Code;

/// Calls `command` with the location of each archive that it needs. Returns the last error.
pub(crate) fn run(
    context: &Context,
    several: &SeveralArchives,
    command: impl Fn(&str) -> Result<(), Failure>,
) -> Result<(), Failure> {
    let Some(cluster) = context.cluster() else { return Ok(()) };
    let places = match several {
        SeveralArchives::Each => cluster.archives.iter().map(|it| it.place.clone()).collect(),
        SeveralArchives::One(wanted) => choose_archives(context, wanted)?,
    };
    let mut failed: Option<Failure> = None;
    for archive in places.iter().filter_map(|place| cluster.archive(place)) {
        if let Some(failure) = &failed {
            context.warn(&failure.message);
        }
        context.info(format!("Using archive {} ({})", archive.name, archive.place));
        let result = command(&archive.place);
        let code = result.as_ref().err().map(|failure| failure.code);
        let goes_on = match several {
            SeveralArchives::Each => code != Some(Code::Interrupted),
            SeveralArchives::One(_) => code == Some(Code::BadData),
        };
        if !goes_on {
            return result;
        }
        failed = result.err().or(failed);
    }
    failed.map_or(Ok(()), Err)
}
