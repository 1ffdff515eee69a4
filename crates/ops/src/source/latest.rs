//! What `latest` means in an archive, for commands that report on it and restore nothing.

use super::candidates::{Candidate, Candidates};
use super::point::PointSpec;
use super::staleness::longer_timeline_error;
use crate::context::Context;
use crate::error::Failure;
use crate::time::now;
use rekindle_archive::format::header::Moment;
use rekindle_archive::{Archive, Listing};
use rekindle_etcd::{ClusterId, Revision};
use rekindle_protocol::exit::Code;

/// A running cluster that is compared with an archive.
#[derive(Clone, Copy, Debug)]
pub struct LiveCluster {
    /// The cluster's ID.
    pub id: ClusterId,
    /// The highest revision that a member reported.
    pub revision: i64,
    /// A time just before the members were queried.
    pub observed_at: Moment,
    /// Whether the cluster is proven to have started with a restore.
    pub is_restored: bool,
}

/// The backups of the cluster that an archive stands for.
#[derive(Clone, Debug)]
pub struct CurrentBackups {
    /// The running cluster if it has backups. Otherwise the one that `latest` selects or recommends.
    pub cluster: ClusterId,
    /// The last revision of that cluster's newest history, and when it was last seen.
    pub newest: (Revision, Moment),
    /// The revision that the running cluster must have reached, unless it was emptied or rolled back.
    pub expected_revision: Option<Revision>,
    /// The refusal that a restore of `latest` would get, with its candidates.
    pub ambiguity: Option<Failure>,
}

impl CurrentBackups {
    /// Returns `None` if the archive has no base backup. Needs no private key.
    ///
    /// # Errors
    /// A storage request fails.
    pub fn read(
        context: &Context,
        archive: &Archive,
        listing: &Listing,
        live: Option<LiveCluster>,
    ) -> Result<Option<Self>, Failure> {
        let candidates = Candidates::of_histories(archive, listing, &archive.histories(listing)?)?;
        let all: Vec<_> = candidates.all.iter().collect();
        let Some(recommended) = candidates.recommend(&all) else { return Ok(None) };
        let (selected, ambiguity) = match PointSpec::Latest.resolve(context, archive, listing) {
            Ok(point) => {
                let (facts, scope) = (&point.entry.header.facts, &PointSpec::Latest);
                let last = point.target.unwrap_or(facts.last);
                let refusal = longer_timeline_error(archive, listing, &point.entry, last, scope)?;
                (Some(facts.cluster).filter(|_| refusal.is_none()), refusal)
            }
            // Corrupt data is not a matter of choice, and reading the restore point reports it.
            Err(failure) => (None, Some(failure).filter(|it| it.code == Code::Refused)),
        };
        let newest_of = |cluster| candidates.of_cluster(cluster).last();
        let current = live.and_then(|live| newest_of(live.id));
        let current = current.or_else(|| newest_of(selected?)).unwrap_or(recommended).span;
        Ok(Some(Self {
            cluster: current.cluster,
            newest: (current.last_revision, current.last_seen),
            expected_revision: live.and_then(|live| expected(&candidates, recommended, live)),
            ambiguity,
        }))
    }
}

/// The highest revision of the cluster's own histories, and of the history that it has displaced
/// without a restore.
fn expected(
    candidates: &Candidates<'_>,
    recommended: &Candidate,
    live: LiveCluster,
) -> Option<Revision> {
    let own = candidates.not_replaced(live.id);
    let is_displaced = recommended.span.cluster != live.id
        && !live.is_restored
        && !own.iter().any(|it| it.is_restored || it.span.runs_beside(&recommended.span));
    let compared = own.into_iter().chain(is_displaced.then_some(recommended));
    // Changes may have reached the archive since the members were queried.
    let settled = compared.filter(|it| !(live.observed_at..=now()).contains(&it.last_written));
    settled.map(|candidate| candidate.span.last_revision).max()
}
