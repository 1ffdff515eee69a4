//! What an archive can restore, and which restore point the user means.
//!
//! A [`Catalog`] holds the facts, and [`resolve()`] chooses the point that a [`Selector`] names. The
//! rules print nothing, read no clock, and reach the storage only through the catalogue.
//!
//! The history records and the evidence of the members come first: `standing.rs` removes the
//! histories that a position cannot mean, and `periods.rs` finds those that have returned after
//! they were replaced. Three rules choose among the rest, and differ on purpose:
//!
//! | Rule | Chooses | Where |
//! |---|---|---|
//! | `current_at` | The cluster to restore, only if the evidence is conclusive. | `resolve.rs` |
//! | `recommend` | The likeliest candidate of an ambiguity. Nothing is restored from it unasked. | `candidates.rs` |
//! | [`CurrentBackups`] | The cluster to report on: the running one, else one of the above. | `newest.rs` |

mod candidates;
mod catalog;
mod decision;
mod evidence;
mod forks;
mod lineage;
mod newest;
mod periods;
mod ranges;
mod resolution;
mod resolve;
mod selector;
mod standing;
mod succession;
#[cfg(test)]
mod tests;
mod view;

pub use catalog::{Catalog, ClusterSpan};
pub use decision::{Decision, DecisionSource, record_decision};
pub use evidence::MemberEvidence;
pub use forks::Fork;
pub use lineage::UnrecordedRestore;
pub use newest::{CurrentBackups, HistoryEnd, LiveCluster, displaced_history, other_writers};
pub use resolution::{
    Ambiguity, AmbiguityCause, Choice, Note, Outcome, Reason, Resolution, ResolvedPoint,
};
pub use resolve::resolve;
pub use selector::{Position, Selector};
pub use succession::{ClusterEvidence, Succession, succession};
