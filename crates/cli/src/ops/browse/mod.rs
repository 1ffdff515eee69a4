//! Reads keys and Kubernetes objects from a backup or a running cluster.

pub(crate) mod halt;
pub(crate) mod live;
pub(crate) mod objects;
pub(crate) mod open;
pub(crate) mod render;
pub(crate) mod selector;
