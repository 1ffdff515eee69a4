//! Suggests intact restore points after a restore fails on corrupt archive data.

use crate::context::Context;
use crate::error::Failure;
use crate::text::group_digits;
use crate::time::{format_time, now};
use rekindle_archive::{
    Archive, BaseEntry, FindingKind, PointResult as RestorePoint, Verdict, Verification,
    VerificationLevel, VerifyProgress, VerifyRequest,
};
use rekindle_os::command::{ShellCommand, quote_for_display};
use rekindle_protocol::exit::Code;
use std::sync::atomic::{AtomicU64, Ordering};

/// Adds a remedy that names the nearest intact restore point to a corruption failure of `base`.
/// Other failures are returned unchanged.
pub fn suggest_intact_point(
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

fn verify_listed(
    context: &Context,
    archive: &Archive,
    base: &BaseEntry,
) -> Result<Verdict, Failure> {
    let request = VerifyRequest { level: VerificationLevel::Listed, only: None, now: now() };
    let (done, stop) = (AtomicU64::new(0), context.stop_flag()?);
    let progress = VerifyProgress { done: &done, stop: &stop };
    let position = || done.load(Ordering::Relaxed);
    let verify = || Verification::begin(archive, &request)?.run_for_base(base, progress);
    Ok(context.with_progress("searching for intact restore points", None, position, verify)?)
}

fn intact_point_remedy(
    context: &Context,
    verdict: &Verdict,
    base: &BaseEntry,
    archive: &Archive,
) -> String {
    let location = archive.store().location();
    let cluster = base.header.facts.cluster;
    let of_cluster = || {
        let others = verdict.points.iter().filter(|point| point.entry.name != base.name);
        others.filter(|point| point.entry.header.facts.cluster == cluster)
    };
    let intact: Vec<_> = of_cluster().filter(|point| point.level.is_some()).collect();
    let repair =
        ShellCommand::rekindle("archive repair").location(location).flag("--from", "OTHER");
    let repair = format!("repair the archive from a copy: {}", context.suggest(repair));
    // Prefer an earlier restore point: a later one may contain the mistake that the user wants to
    // undo.
    let is_before =
        |point: &&&RestorePoint| point.entry.header.facts.last <= base.header.facts.last;
    let Some(nearest) = intact.iter().rfind(is_before).or(intact.last()) else {
        return format!("{repair}; cluster {cluster} has no other intact restore point");
    };
    let (facts, name) = (&nearest.entry.header.facts, nearest.entry.name.rsplit('/').next());
    let point = quote_for_display(&format!("{location}@{}", name.unwrap_or_default()));
    let following = archive.log_after(&nearest.entry).map(|following| following.last());
    let later_hint = match following.ok().filter(|last| *last > facts.last) {
        Some(last) => {
            format!(". To restore a later revision (up to {last}), use {point}:REVISION")
        }
        None => String::new(),
    };
    format!(
        "restore {point}, the nearest intact restore point: {} of the cluster's {} other \
         restore points are intact, and this one is revision {} from {}{later_hint}. Alternatively, \
         {repair}",
        group_digits(intact.len()),
        group_digits(of_cluster().count()),
        facts.last,
        format_time(facts.state_at),
    )
}
