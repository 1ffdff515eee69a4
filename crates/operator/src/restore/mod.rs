//! The restore of an etcd cluster that runs in a StatefulSet, without I/O.
//!
//! [`target`] resolves the members and [`source`] the backups. [`machine`] decides each step, and
//! [`jobs`] builds the objects that a step creates.

pub mod jobs;
pub mod machine;
pub mod refusal;
pub mod source;
pub mod target;
