//! Diagnoses problems on a member's host that etcd itself does not report. Each finding has its
//! evidence and a remedy. Pure.

mod backups;
mod certificates;
mod host;

pub(crate) use backups::{ArchiveFacts, check_archive};
pub(crate) use certificates::{KeyPair, check_key_pair};
pub(crate) use host::{
    DataDirFacts, FlagSource, MUST_MATCH_FLAGS, check_data_dir, check_disk_latency,
    check_flag_sources, check_fragmentation, check_stray_manifests,
};

use crate::health::{Finding, Severity};

fn finding(
    (name, severity): (&'static str, Severity),
    what: impl Into<String>,
    remedy: &'static str,
) -> Finding {
    Finding { name, severity, member: None, what: what.into(), remedy }
}
