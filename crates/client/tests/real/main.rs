//! Tests of the client against real etcd servers.

mod api;
mod auth;
mod failover;
mod peer;
mod snapshot;
mod tls;
mod watch;
