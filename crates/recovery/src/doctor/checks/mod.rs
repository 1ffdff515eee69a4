//! Diagnoses problems on a member's host that etcd itself does not report. Each finding has its
//! evidence and a remedy. Pure.

mod certificates;
mod host;
mod host_files;
mod start_settings;
mod verdict;

pub(crate) use certificates::{KeyPair, check_key_pair};
pub(crate) use host::{
    DataDirFacts, check_data_dir, check_disk_latency, check_fragmentation, check_stray_manifests,
};
pub(crate) use host_files::check_host_files;
pub(crate) use start_settings::check_start_settings;
pub(crate) use verdict::{Verdict, conclude};
