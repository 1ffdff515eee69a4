//! Chooses a member and receives a snapshot from it.

mod choose;
mod pick;
mod receive;

pub use choose::{Candidate, Choice, choose, complaints};
pub use pick::{NoMember, Strangers, ask_all, ask_all_within, pick, strangers};
pub use receive::{ReceiveFault, Received, Sinks, next_batch, receive};
