//! `put-back --until`: opens the restore point at the end of the period.

use super::PutBackOptions;
use crate::inspect::browse::open::{BrowseSource, FLUSH_TIMEOUT};
use crate::runtime::context::Context;
use crate::runtime::error::Failure;
use crate::source::ArchivePoint;
use crate::source::point::{absolute_point, parse_selector};

use crate::runtime::time::{format_time, now};

use rekindle_archive::points::Position;
use rekindle_protocol::exit::Code;
use std::path::Path;
use std::time::Duration;

const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Opens the restore point at the end of the period, if there is `--until`.
pub(super) fn open_end(
    context: &Context,
    options: &PutBackOptions,
    start: &BrowseSource,
) -> Result<Option<BrowseSource>, Failure> {
    let Some(until) = &options.until else { return Ok(None) };
    let context = &context.without_repeats();
    let point = start.archived().ok_or_else(|| {
        Failure::usage("--until requires an archive, because it reads two restore points")
            .remedy("give ARCHIVE@POINT with a point before the change, or remove --until")
    })?;
    let (location, cluster) = (point.archive.store().location(), point.entry.header.facts.cluster);
    let open = |at: &str| {
        options.access.open(context, Path::new(&format!("{location}@{at}")), &options.store)
    };
    let until = absolute_point(until, &jiff::Zoned::now())?;
    let selector = parse_selector(&until, now()).ok();
    if let Some(Position::Time(time)) = selector.as_ref().map(|it| it.at) {
        if time > now() {
            return Err(Failure::usage(format!("--until is in the future: {}", format_time(time)))
                .remedy("use `--until latest` for everything up to the archive's end"));
        }
        // Continuous backup may not have uploaded the last changes yet.
        while let Some(newest) =
            open(&cluster.to_string())?.archived().filter(|it| it.time() < time)
        {
            let age = Duration::from_millis(now().0.abs_diff(time.0));
            if age >= FLUSH_TIMEOUT {
                context.warn(format!(
                    "the archive's last change is from {}. Later ones are not reverted",
                    format_time(newest.time())
                ));
                break;
            }
            context.calls()?.sleep(POLL_INTERVAL)?;
        }
    }
    // The name of a restore point takes no cluster ID.
    let end = if selector.is_some() { open(&format!("{cluster}:{until}"))? } else { open(&until)? };
    let is_later = |end: &ArchivePoint| {
        end.entry.header.facts.cluster == cluster && end.revision() > point.revision()
    };
    if !end.archived().is_some_and(is_later) {
        return Err(Failure::usage(format!(
            "--until must be later than the restore point, which is revision {} ({})",
            point.revision(),
            format_time(point.time())
        ))
        .remedy(
            "give ARCHIVE@POINT with a point before the change, and --until with a time after it",
        ));
    }
    Ok(Some(end))
}

pub(super) fn nothing_changed() -> Failure {
    Failure::new(Code::NotFound, "no selected object or key was changed in this period")
        .remedy("check the selection, the restore point and --until")
}
