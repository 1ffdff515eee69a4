//! Chooses a member and receives a snapshot from it.

mod choose;
pub(crate) mod pick;
pub mod receive;

pub use choose::{Candidate, MemberChoice, choose, status_errors};
pub use pick::{
    MixedClusters, NoMemberError, foreign_endpoints, pick, query_statuses, query_statuses_within,
};
pub use receive::{ReceiveError, ReceivedSnapshot, Sinks, next_batch, receive};
