//! Suggests intact restore points after a restore fails on corrupt archive data.

use super::point::source_argument;
use super::staleness::repair_command;
use crate::runtime::context::Context;
use crate::runtime::error::Failure;
use crate::runtime::text::count;
use crate::runtime::time::{format_time, now};
use rekindle_archive::points::{Position, Selector};
use rekindle_archive::{
    Archive, BaseEntry, FindingKind, PointResult as RestorePoint, Verdict, Verification,
    VerificationLevel, VerifyProgress, VerifyRequest,
};
use rekindle_os::advice;
use rekindle_os::advice::Advice;
use rekindle_protocol::exit::Code;
use std::sync::atomic::{AtomicU64, Ordering};

/// Adds a remedy that names the nearest intact restore point to a corruption failure of `base`.
/// Other failures are returned unchanged.
pub(crate) fn suggest_intact_point(
    context: &Context,
    failure: Failure,
    archive: &Archive,
    base: &BaseEntry,
) -> Failure {
    if failure.code != Code::BadData {
        return failure;
    }
    match verify_listed(context, archive, base) {
        Ok(verdict) if verdict.has(FindingKind::Lost) => {
            let remedy = intact_point_remedy(context, &verdict, base, archive);
            failure.remedy(remedy)
        }
        // No better advice is available.
        Ok(_) | Err(_) => failure,
    }
}

/// A remedy that names the last restore point before a corrupt change log segment; `None` if
/// `failure` concerns something else.
pub(super) fn remedy_before_corruption(
    context: &Context,
    failure: &Failure,
    archive: &Archive,
    entry: &BaseEntry,
) -> Option<Advice> {
    let object = failure.object.as_deref().filter(|_| failure.code == Code::BadData)?;
    let before = archive.log_after(entry).ok()?.last_before_segment(object)?;
    let before = Selector::in_timeline(entry.timeline(), Position::Revision(before));
    Some(advice!(
        format!(
            "use {}, the newest restore point before the corrupt data, or repair the archive with ",
            source_argument(archive.store().location(), &before)
        ),
        repair_command(context, archive)
    ))
}

fn verify_listed(
    context: &Context,
    archive: &Archive,
    base: &BaseEntry,
) -> Result<Verdict, Failure> {
    let request = VerifyRequest { level: VerificationLevel::Listed, only: None, now: now() };
    let (done, stop) = (AtomicU64::new(0), context.stop_flag()?);
    let progress = VerifyProgress { done: &done, stop: &stop };
    let position = || done.load(Ordering::Relaxed);
    let archive = &archive.uncached();
    let verify = || Verification::begin(archive, &request)?.run_for_base(base, progress);
    Ok(context.with_progress("searching for intact restore points", None, position, verify)?)
}

fn intact_point_remedy(
    context: &Context,
    verdict: &Verdict,
    base: &BaseEntry,
    archive: &Archive,
) -> Advice {
    let location = archive.store().location();
    let cluster = base.cluster();
    let of_cluster = || {
        let others = verdict.points.iter().filter(|point| point.entry.name != base.name);
        others.filter(|point| point.entry.cluster() == cluster)
    };
    let intact: Vec<_> = of_cluster().filter(|point| point.level.is_some()).collect();
    let repair = advice!(
        "If you have a copy of the archive (COPY), repair the archive with ",
        repair_command(context, archive)
    );
    // Prefer an earlier restore point: a later one may contain the mistake that the user wants to
    // undo.
    let is_before = |point: &&&RestorePoint| point.entry.revision() <= base.revision();
    let Some(nearest) = intact.iter().rfind(is_before).or(intact.last()) else {
        return advice!(repair, format!("\n  Cluster {cluster} has no other intact restore point"));
    };
    let facts = &nearest.entry.header.facts;
    let point = source_argument(location, &Selector::in_base(&nearest.entry, Position::Base));
    let following = archive.log_after(&nearest.entry).map(|following| following.last());
    let later_hint = match following.ok().filter(|last| *last > facts.last) {
        Some(last) => {
            format!(
                "\n  - To also apply the changes after that backup (up to revision {last}), use \
                 {point}:{last}"
            )
        }
        None => String::new(),
    };
    let restore = format!(
        "restore {point}\n  It is the nearest intact restore point (revision {} from {}). This \
         cluster has {}.{later_hint}\n  - ",
        facts.last,
        format_time(facts.state_at),
        count(intact.len(), "intact restore point"),
    );
    advice!(restore, repair)
}
