//! The rows of the support matrix in docs/deployments.md: a real etcd with the files of each
//! distribution. `cargo xtask systemd` covers the rows that need systemd.

mod contradictions;
mod control_plane;
mod distributions;
pub mod host;
mod host_files;
mod kubeadm;
mod lost_host;
mod stopped;
