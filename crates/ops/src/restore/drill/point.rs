//! Selects the restore point that a drill tests.

use crate::runtime::context::Context;
use crate::runtime::error::{Failure, FailureKind};
use crate::runtime::options::StorageOptions;
use crate::source::point::parse_source;
use crate::source::resolve_point;
use rekindle_archive::BaseEntry;
use rekindle_archive::points::{Catalog, Position, Selector};
use rekindle_protocol::exit::Code;
use std::path::{Path, PathBuf};

/// Resolves `latest` in an archive with several clusters. If the choice is ambiguous, picks the
/// cluster with the most recent backup: a drill overwrites nothing, and a scheduled drill cannot
/// prompt.
pub(super) fn resolve_latest(
    context: &Context,
    path: PathBuf,
    store: &StorageOptions,
) -> Result<PathBuf, Failure> {
    let source = parse_source(context, &path.display().to_string(), store)?;
    let Some((archive, _)) = source.filter(|(_, selector)| *selector == Selector::default()) else {
        return Ok(path);
    };
    let catalog = Catalog::read(&archive)?;
    let newest = catalog.bases().iter().max_by_key(|base| base.time());
    let Some(newest) = newest.filter(|_| catalog.clusters().len() > 1) else { return Ok(path) };
    let cluster = match resolve_point(context, &catalog, &Position::Base.into()) {
        Ok(point) => point.entry.cluster(),
        Err(failure) if failure.kind == FailureKind::Ambiguous => {
            let cluster = newest.cluster();
            context.info(format!("testing cluster {cluster}, which has the most recent backup"));
            cluster
        }
        Err(failure) => return Err(failure),
    };
    Ok(PathBuf::from(format!("{}@{cluster}:latest", archive.store().location())))
}

/// Picks a random base backup other than the newest, and a random revision in the change log after
/// it. Uses the newest base backup if it is the only one.
pub(super) fn pick_random(
    context: &Context,
    path: &Path,
    store: &StorageOptions,
) -> Result<PathBuf, Failure> {
    let text = path.display().to_string();
    let Some((archive, _)) = parse_source(context, &text, store)? else {
        if !path.exists() {
            // The archive may have been deleted, and that error says so.
            crate::access::archive::open_archive_at(context, &text, store)?;
        }
        return Err(Failure::usage(format!(
            "--random requires an archive, but {text} is not an archive"
        ))
        .remedy("remove --random"));
    };
    let mut random = [0; 16];
    getrandom::fill(&mut random).map_err(|error| {
        Failure::new(
            Code::Failed,
            format!("cannot get random numbers from the operating system: {error}"),
        )
    })?;
    let (first, second) = random.split_at(8);
    let number = |bytes: &[u8]| bytes.iter().fold(0_u64, |all, byte| all << 8 | u64::from(*byte));
    let bases = archive.list()?.bases;
    let older = bases.get(..bases.len().saturating_sub(1)).filter(|older| !older.is_empty());
    let candidates: &[BaseEntry] = older.unwrap_or(&bases);
    let index = usize::try_from(number(first).checked_rem(candidates.len() as u64).unwrap_or(0));
    let Some(base) = index.ok().and_then(|index| candidates.get(index)) else {
        return Err(Failure::new(
            Code::NotFound,
            format!("archive {text} contains no restore points"),
        ));
    };
    let facts = &base.header.facts;
    let last = archive.log_after(base)?.last();
    let span = last.get().abs_diff(facts.last.get()).saturating_add(1);
    let offset = number(second) % span;
    let place = archive.store().location();
    Ok(match facts.last.later(offset).filter(|_| offset > 0) {
        Some(revision) => PathBuf::from(format!("{place}@{}:{revision}", facts.timeline)),
        None => {
            let name = base.file_name();
            PathBuf::from(format!("{place}@{name}"))
        }
    })
}
