//! Refuses a restore point whose timeline holds two histories.

use super::point::{point_text, source_argument};
use super::resolution::refuse_with_candidates;
use crate::runtime::context::Context;
use crate::runtime::error::Failure;
use rekindle_archive::points::{Catalog, Position, ResolvedPoint, Selector};

/// Compares a restore point with the base backups of its timeline.
///
/// If the timeline holds two histories, the user must choose one by naming a base backup. The
/// result is then `BASE:REVISION`, with which other hosts select the same data.
pub(super) fn check_one_history(
    context: &Context,
    catalog: &Catalog<'_>,
    selector: &Selector,
    resolved: &ResolvedPoint,
) -> Result<Option<String>, Failure> {
    let to = resolved.revision();
    let found = catalog.archive().check_point(catalog.listing(), &resolved.entry, to)?;
    if let Some(error) = found.not_compared.iter().find_map(|skipped| skipped.error.as_ref()) {
        context.warn(format!(
            "skipped a consistency check: cannot compare this backup with the archive's other \
             backups of revision {to}\n  cause: {error}"
        ));
    }
    let Some(conflict) = found.conflicts.last() else { return Ok(None) };
    let message = format!(
        "conflicting histories in timeline {}: {conflict}. etcd's data was probably rolled back",
        resolved.timeline()
    );
    let selected = Selector::in_base(&resolved.entry, Position::Revision(to));
    if selector.base.is_some() {
        context.warn(message);
        return Ok(Some(point_text(&selected)));
    }
    let facts = &conflict.base.header.facts;
    let revision = if facts.compact < Some(to) { to.min(facts.last) } else { facts.last };
    let conflicting = Selector::in_base(&conflict.base, Position::Revision(revision));
    let location = catalog.archive().store().location();
    let remedy = format!(
        "choose which history to restore, and remove other restore point flags. Use {} to restore \
         revision {revision} from the conflicting base backup. Use {} to restore the originally \
         selected data despite the conflict",
        source_argument(location, &conflicting),
        source_argument(location, &selected)
    );
    let candidates = [
        (conflicting, format!("revision {revision} from the conflicting base backup")),
        (selected, "the originally selected data, despite the conflict".to_owned()),
    ];
    Err(refuse_with_candidates(message, candidates).remedy(remedy))
}
