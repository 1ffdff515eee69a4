//! Refuses a restore point whose timeline holds two histories.

use super::point::{PointSpec, ResolvedPoint};
use crate::context::Context;
use crate::error::Failure;
use rekindle_archive::{Archive, BaseEntry, Listing};
use rekindle_os::command::quote_for_display;

/// Compares a restore point with the base backups of its timeline.
///
/// If the timeline holds two histories, the user must choose one by naming a base backup. The
/// result is then `BASE:REVISION`, with which other hosts select the same data.
pub(super) fn check_one_history(
    context: &Context,
    archive: &Archive,
    listing: &Listing,
    point: &PointSpec,
    resolved: &ResolvedPoint,
) -> Result<Option<String>, Failure> {
    let to = resolved.target.unwrap_or(resolved.entry.header.facts.last);
    let found = archive.check_point(listing, &resolved.entry, to)?;
    if let Some(error) = found.not_compared.iter().find_map(|skipped| skipped.error.as_ref()) {
        context.warn(format!(
            "revision {to} could not be compared with the other backups of its timeline: {error}"
        ));
    }
    let Some(conflict) = found.conflicts.last() else { return Ok(None) };
    let message = format!(
        "conflicting histories in timeline {}: {conflict}. etcd's data was probably rolled back",
        resolved.entry.header.facts.timeline
    );
    let pinned = format!("{}:{to}", file_name(&resolved.entry));
    if point.selects_base() {
        context.warn(message);
        return Ok(Some(pinned));
    }
    let (location, facts) = (archive.store().location(), &conflict.base.header.facts);
    let revision = if facts.compact < Some(to) { to.min(facts.last) } else { facts.last };
    let conflicting =
        quote_for_display(&format!("{location}@{}:{revision}", file_name(&conflict.base)));
    let selected = quote_for_display(&format!("{location}@{pinned}"));
    Err(Failure::refused(message).remedy(format!(
        "choose which history to restore, and remove other restore point flags. Use \
         {conflicting} to restore revision {revision} from the conflicting base backup. \
         Use {selected} to restore the originally selected data despite the conflict"
    )))
}

fn file_name(base: &BaseEntry) -> &str {
    base.name.rsplit('/').next().unwrap_or_default()
}
