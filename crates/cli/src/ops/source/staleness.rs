//! Checks that an archive's newest restore point is the newest that it ever had.

use crate::ops::error::Failure;
use crate::ops::time::format_time;
use rekindle_archive::{Archive, BaseEntry};
use rekindle_etcd::Revision;
use rekindle_protocol::exit::Code;

/// Refuses the newest remaining restore point if later data is missing: part of the change log, or
/// a later base backup. Missing base backups of other timelines only cause a warning.
pub(super) fn ensure_no_later_data_missing(
    archive: &Archive,
    entry: &BaseEntry,
    last: Revision,
) -> Result<(), Failure> {
    let timeline = entry.header.facts.timeline.to_string();
    for (name, at) in
        archive.known_lost_bases().iter().filter(|(name, _)| !name.contains(&timeline))
    {
        let at = format_time(*at);
        eprintln!("warning: base backup {name} is missing: it existed at {at} and was not pruned");
    }
    let Some(had) = archive.lost_revision_after(entry, last)? else { return Ok(()) };
    let message = format!(
        "backup data after revision {last} is missing: the archive previously contained this \
         cluster up to at least revision {had}"
    );
    let left = point_argument(archive, entry, last);
    Err(Failure::new(Code::BadData, message).remedy(format!(
        "run rekindle archive verify to find the missing objects, then rekindle archive repair \
         --from COPY to restore them. Alternatively, use {left}, the newest remaining restore \
         point"
    )))
}

/// A remedy that names the last restore point before a corrupt change log segment; `None` if
/// `failure` concerns something else.
pub(super) fn remedy_before_corruption(
    failure: &Failure,
    archive: &Archive,
    entry: &BaseEntry,
) -> Option<String> {
    let following = archive.log_after(entry).ok().filter(|_| failure.code == Code::BadData)?;
    let before =
        point_argument(archive, entry, following.last_before_named_segment(&failure.message)?);
    Some(format!(
        "use {before}, the newest restore point before the corrupt data, or repair the archive \
         with rekindle archive repair --from COPY"
    ))
}

/// Formats `ARCHIVE@TIMELINE:REVISION`, which is unambiguous whatever else the archive contains.
pub(crate) fn point_argument(archive: &Archive, entry: &BaseEntry, revision: Revision) -> String {
    format!("{}@{}:{revision}", archive.store().location(), entry.header.facts.timeline)
}
