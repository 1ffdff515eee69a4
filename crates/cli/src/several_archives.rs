//! Runs a command that names none of several configured archives.

use rekindle_ops::runtime::context::Context;
use rekindle_ops::runtime::error::Failure;
use rekindle_ops::source::choice::{Purpose, WantedPoint, choose_archives};
use rekindle_protocol::exit::Code;

/// How a command uses a configuration with several archives.
#[derive(Clone, Debug)]
pub(crate) enum SeveralArchives {
    /// It runs once in each.
    Each,
    /// It runs in one that has this restore point.
    One(WantedPoint),
}

/// Calls `command` with the location of each archive that it needs. Returns the first error
/// other than "not found", if there is one.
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
    let (mut failed, mut previous): (Option<Failure>, Option<String>) = (None, None);
    for archive in places.iter().filter_map(|place| cluster.archive(place)) {
        if let Some(failure) = previous.take() {
            context.warn(failure);
        }
        context.info(format!("Using archive {} ({})", archive.name, archive.place));
        let result = command(&archive.place);
        let code = result.as_ref().err().map(|failure| failure.code);
        let goes_on = match several {
            SeveralArchives::Each => code != Some(Code::Interrupted),
            SeveralArchives::One(wanted) => {
                code == Some(Code::BadData)
                    || code == Some(Code::NotFound) && wanted.purpose == Purpose::Search
            }
        };
        if !goes_on {
            return result;
        }
        previous = result.as_ref().err().map(|failure| failure.message.clone());
        // Finding nothing in one archive does not outweigh corrupt data in another.
        failed = failed.take_if(|it| it.code != Code::NotFound).or(result.err()).or(failed);
    }
    failed.map_or(Ok(()), Err)
}
