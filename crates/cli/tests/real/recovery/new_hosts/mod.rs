//! `rebuild` and `replace --host`, which put fresh hosts in the place of lost ones. Requires root.
//!
//! etcd, sshd and the agent are real. The programs of Kubernetes and systemd are the scripts in
//! `stand_ins`. `cargo xtask kubeadm` and `cargo xtask systemd` run the real ones.

mod host;
mod rebuild;
mod replace;
mod saved_files;
mod site;
mod unfinished;
