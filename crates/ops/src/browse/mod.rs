//! Reads keys and Kubernetes objects from a backup or a running cluster.

pub mod activity;
pub mod halt;
pub mod lines;
pub mod live;
pub mod objects;
pub mod open;
pub mod render;
pub mod selector;
pub mod suggest;
