//! Cluster health checks: querying the members, evaluating their responses, and tracking results
//! over time.

mod attribute;
mod history;
mod judge;
mod membership;
mod observe;

pub use history::{Fate, History, Streak, Thresholds};
pub use judge::{Finding, Health, Severity, Verdict, judge};
pub use membership::Membership;
pub use observe::{Observed, ObservedMember, Seen, Unhashed, observe, observe_with};
