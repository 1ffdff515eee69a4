//! Kubernetes objects as etcd has them: what a key names, and the value as kubectl would print it.
//!
//! Whatever the bytes are, nothing here panics, recurses without a bound, or believes a length. A value
//! that cannot be read whole says so ([`Object::is_whole`]): it never looks like an object that has less.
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

mod conversion;
mod decode;
mod encryption;
mod error;
mod key;
mod object;
mod protobuf;
mod resource;
mod scalar;
mod schema;
mod yaml;

pub use decode::Decoder;
pub use encryption::{Keys, KeysFault};
pub use error::Fault;
pub use key::ObjectKey;
pub use object::{Object, Owner};
pub use resource::Resource;
pub use yaml::to_yaml;
