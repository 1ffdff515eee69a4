//! `put-back --until`: opens the restore point at the end of the period.

use super::PutBackOptions;
use crate::inspect::browse::open::BrowseSource;
use crate::inspect::browse::period::{ClusterPoints, PeriodEnd};
use crate::runtime::context::Context;
use crate::runtime::error::Failure;
use crate::runtime::time::format_time;
use crate::source::ArchivePoint;
use rekindle_protocol::exit::Code;

/// Opens the restore point at the end of the period, if there is `--until`.
pub(super) fn open_end(
    context: &Context,
    options: &PutBackOptions,
    start: &BrowseSource,
) -> Result<Option<PeriodEnd>, Failure> {
    let Some(until) = &options.until else { return Ok(None) };
    let context = &context.without_repeats();
    let point = start.archived().ok_or_else(|| {
        Failure::usage("--until requires an archive, because it reads two restore points")
            .remedy("give ARCHIVE@POINT with a point before the change, or remove --until")
    })?;
    let PutBackOptions { access, store, .. } = options;
    let end = ClusterPoints { context, access, store, point }.open_end(until)?;
    let cluster = point.entry.header.facts.cluster;
    let is_later = |end: &ArchivePoint| {
        end.entry.header.facts.cluster == cluster && end.revision() > point.revision()
    };
    if !end.source.archived().is_some_and(is_later) {
        return Err(Failure::usage(format!(
            "--until must be later than the restore point, which is revision {} ({})",
            point.revision(),
            format_time(point.time())
        ))
        .remedy(
            "give a restore point from before the unwanted change (ARCHIVE@TIME). Set --until to a time after that change",
        ));
    }
    Ok(Some(end))
}

/// The failure of a revert whose period ends after the archive.
pub(super) fn ends_early() -> Failure {
    let message = "the revert may be incomplete, because the archive ends before --until";
    Failure::new(Code::Failed, message).remedy(
        "start continuous backup (`rekindle agent`), and then run this command again. To revert \
         only what the archive has, use `--until latest`",
    )
}

pub(super) fn nothing_changed() -> Failure {
    Failure::new(Code::NotFound, "no selected object or key was changed in this period")
        .remedy("check the selection, the restore point and --until")
}
