//! Checks that an archive's newest restore point is the newest that it ever had.

use super::AuthPolicy;
use super::candidates::{Candidates, ambiguous};
use super::point::PointSpec;
use crate::context::Context;
use crate::error::Failure;
use crate::time::format_time;
use rekindle_archive::format::TimelineId;
use rekindle_archive::format::header::Moment;
use rekindle_archive::{Archive, BaseEntry, Listing};
use rekindle_etcd::Revision;
use rekindle_os::command::quote_for_display;
use rekindle_protocol::exit::Code;
use std::collections::BTreeMap;

/// Refuses the newest remaining restore point if later data is missing: part of the change log, or
/// a later base backup. Missing base backups of other timelines only cause a warning.
pub(super) fn ensure_no_later_data_missing(
    context: &Context,
    archive: &Archive,
    entry: &BaseEntry,
    last: Revision,
) -> Result<(), Failure> {
    let timeline = entry.header.facts.timeline.to_string();
    for (name, at) in
        archive.known_lost_bases().iter().filter(|(name, _)| !name.contains(&timeline))
    {
        let at = format_time(*at);
        context
            .warn(format!("base backup {name} is missing: it existed at {at} and was not pruned"));
    }
    let Some(had) = archive.lost_revision_after(entry, last)? else { return Ok(()) };
    let message = format!(
        "backup data after revision {last} is missing: the archive previously contained this \
         cluster up to at least revision {had}"
    );
    let left = quote_for_display(&point_argument(archive, entry, last));
    Err(Failure::new(Code::BadData, message).remedy(format!(
        "run rekindle archive verify ARCHIVE to find the missing objects, then rekindle archive \
         repair ARCHIVE --from COPY to restore them. Alternatively, use {left}, the newest \
         remaining restore point"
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
    let before = quote_for_display(&before);
    Some(format!(
        "use {before}, the newest restore point before the corrupt data, or repair the archive \
         with rekindle archive repair ARCHIVE --from COPY"
    ))
}

/// Formats `ARCHIVE@TIMELINE:REVISION`, which is unambiguous whatever else the archive contains.
pub(crate) fn point_argument(archive: &Archive, entry: &BaseEntry, revision: Revision) -> String {
    format!("{}@{}:{revision}", archive.store().location(), entry.header.facts.timeline)
}

/// Checks whether an older timeline reached a higher revision. A restore is refused; other commands
/// only warn.
pub(super) fn check_no_longer_timeline(
    context: &Context,
    archive: &Archive,
    listing: &Listing,
    (entry, last): (&BaseEntry, Revision),
    scope: &PointSpec,
    policy: AuthPolicy,
) -> Result<(), Failure> {
    match (longer_timeline_error(archive, listing, entry, last, scope)?, policy) {
        (Some(failure), AuthPolicy::Enforce(_)) => return Err(failure),
        (Some(failure), AuthPolicy::Unchecked | AuthPolicy::Warn) => context.warn(failure.message),
        (None, _) => {}
    }
    Ok(())
}

/// Returns a refusal if another timeline of the cluster reached a higher revision than `last`. etcd
/// started on an empty directory creates a nearly empty timeline, which is unlikely to be the one
/// to restore. The refusal lists the candidates in `scope`.
pub(super) fn longer_timeline_error(
    archive: &Archive,
    listing: &Listing,
    entry: &BaseEntry,
    last: Revision,
    scope: &PointSpec,
) -> Result<Option<Failure>, Failure> {
    let own = &entry.header.facts;
    let mut newest = BTreeMap::new();
    for base in &listing.bases {
        let facts = &base.header.facts;
        if facts.cluster == own.cluster && facts.timeline != own.timeline {
            let known = newest.entry(facts.timeline).or_insert(base);
            if known.header.facts.last < facts.last {
                *known = base;
            }
        }
    }
    let mut longer = Vec::new();
    for (timeline, base) in newest {
        let reached = archive.log_after(base)?.last();
        longer.extend((reached > last).then_some((reached, timeline)));
    }
    if longer.is_empty() {
        return Ok(None);
    }
    let histories = archive.histories(listing)?;
    let candidates = Candidates::of_histories(archive, listing, &histories)?;
    let rivals = candidates.not_replaced(own.cluster);
    longer.retain(|(_, timeline)| {
        !histories.is_confirmed(*timeline, own.timeline)
            && rivals.iter().any(|rival| rival.id == histories.newest_of(*timeline))
    });
    let Some((reached, timeline)) = longer.into_iter().max() else { return Ok(None) };
    let since = format_time(timeline_start(listing, own.timeline).unwrap_or(own.state_at));
    let failure = ambiguous(format!(
        "the cluster's newest timeline (started {since}) reached only revision {last}, but an \
         older timeline reached revision {reached}: etcd was started empty, or restored from older \
         data"
    ));
    if histories.newest_of(timeline) == histories.newest_of(own.timeline) {
        // Both timelines may be one history, but that cannot be confirmed.
        let longer =
            quote_for_display(&format!("{}@{timeline}:latest", archive.store().location()));
        return Ok(Some(failure.remedy(format!("use {longer} to get the later changes"))));
    }
    Ok(Some(candidates.explain(failure, scope)?))
}

/// The time of a timeline's first base backup.
fn timeline_start(listing: &Listing, timeline: TimelineId) -> Option<Moment> {
    let on_timeline = listing.bases.iter().filter(|base| base.header.facts.timeline == timeline);
    on_timeline.map(|base| base.header.facts.state_at).min()
}
