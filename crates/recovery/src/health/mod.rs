//! Cluster health checks: querying the members, evaluating their responses, and tracking results
//! over time.

mod alarms;
mod attribute;
mod finding;
mod hashes;
mod history;
mod judge;
mod member_list;
mod membership;
pub mod observe;
mod peer_ports;
mod proof;
mod quota;
mod separation;
mod split;
mod unasked;

pub use finding::Finding;
pub(crate) use finding::defer_to;
pub(crate) use hashes::HashSource;
pub use hashes::ScanPolicy;
pub use history::Thresholds;
pub(crate) use history::{DebouncedState, HealthHistory, Rollback};
pub use judge::{Health, Verdict};
pub(crate) use judge::{evaluate, inconsistency_remedy, split_finding};
pub(crate) use member_list::is_only_local;
#[cfg(test)]
pub(crate) use observe::EndpointProbe;
pub(crate) use observe::{ObservedCluster, ObservedMember, observe, observe_with};
pub(crate) use peer_ports::RunningPeer;
pub(crate) use proof::{Proof, may_lead_to, with_diagnosis};
pub use rekindle_client::Membership;
pub(crate) use rekindle_protocol::health::{FindingKind, Severity};
pub(crate) use split::{Side, Split};
