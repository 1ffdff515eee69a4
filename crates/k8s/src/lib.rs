//! Decodes the Kubernetes objects in etcd: parses their keys, and formats their values as kubectl
//! does.
//!
//! Whatever the input, this crate does not panic, recurse without a limit, or trust a stored
//! length. An object that was decoded only in part is marked as such ([`Object::is_whole`]).
#![cfg_attr(
    not(test),
    deny(
        clippy::indexing_slicing,
        clippy::unwrap_used,
        clippy::expect_used,
        clippy::panic,
        clippy::cast_possible_truncation,
        clippy::cast_possible_wrap,
        clippy::cast_sign_loss
    )
)]

mod allocator;
mod conversion;
mod decode;
mod encryption;
mod error;
mod key;
mod lifecycle;
mod object;
mod prefixes;
mod protobuf;
mod resource;
mod scalar;
mod schema;
mod yaml;

pub use allocator::{IpReservation, RangeAllocation, ServiceAddress};
pub use decode::Decoder;
pub use encryption::{Keys, KeysFault, encryption_key_id, encryption_key_of};
pub use error::Fault;
pub use key::ObjectKey;
pub use lifecycle::{
    allocations, has_finished, is_derived, is_left_to_controller, is_routine, is_transient,
};
pub use object::{Object, Owner};
pub use prefixes::{Prefixes, SYSTEM_NAMESPACE};
pub use resource::Resource;
pub use yaml::to_yaml;
