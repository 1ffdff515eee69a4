//! Recognises a host that has started again after its member was replaced on another host.
//!
//! A rebuild takes the newest files that have the member's name, so this host must not save any.

use super::local_member::is_local_address;
use super::needs::MemberIdentity;
use super::read_back::Reader;
use crate::local_etcd::{LocalEtcd, Supervisor, is_configured_member};
use crate::runtime::context::Context;
use crate::runtime::error::Failure;
use crate::source::visit_wal;
use rekindle_etcd::raft::Metadata;
use rekindle_etcd::wal::Record;
use rekindle_os::url::{host_of, is_loopback_host};
use std::path::{Path, PathBuf};

/// Refuses if a member at another address has the name of this host's member, which has left.
pub(super) fn ensure_not_replaced(
    context: &Context,
    etcd: Option<&LocalEtcd>,
    reader: &Reader<'_>,
) -> Result<(), Failure> {
    let Some(list) = &reader.list else { return Ok(()) };
    let Some((local, wal_dir)) = local_member(context, etcd) else { return Ok(()) };
    let is_here = |url: &String| {
        let host = host_of(url);
        // Every loopback address is local, so only the settings tell such members apart.
        local.addresses().any(|own| own.eq_ignore_ascii_case(host))
            || !is_loopback_host(host) && is_local_address(host)
    };
    let mut namesakes = list.started().filter(|member| member.name == local.name);
    let Some(successor) = namesakes.find(|member| !member.peer_urls.iter().any(is_here)) else {
        return Ok(());
    };
    // A host without data may be the one on which the member is being replaced.
    let Some(own) = wal_owner(&wal_dir) else { return Ok(()) };
    // A recovery changes the cluster ID. But a remembered list may be older than the WAL, and an
    // etcd that only a search has found may belong to an unrelated cluster.
    let is_own_cluster = own.cluster.0 == list.header.cluster_id
        || reader.has_answer() && is_configured_member(context, true);
    // An update of the peer URL keeps the member ID.
    if !is_own_cluster || list.members.iter().any(|member| member.id == own.member.0) {
        return Ok(());
    }
    Err(Failure::refused(format!(
        "the host files were not saved, because this host was replaced: {} is now the member at \
         {}, and this host's member {:x} is no longer in the cluster",
        local.name,
        successor.peer_urls.join(","),
        own.member.0
    ))
    .remedy("turn this host off"))
}

/// The member that this host's settings describe, and its WAL directory.
fn local_member(context: &Context, etcd: Option<&LocalEtcd>) -> Option<(MemberIdentity, PathBuf)> {
    const DEFAULT_WAL_DIR: &str = "member/wal";
    if let Some(member) = context.cluster().and_then(|cluster| cluster.member.as_ref()) {
        let identity =
            MemberIdentity { name: member.name.clone(), peer_urls: member.peer_urls.clone() };
        let wal_dir = member.wal_dir.clone();
        return Some((identity, wal_dir.unwrap_or_else(|| member.data_dir.join(DEFAULT_WAL_DIR))));
    }
    let etcd = etcd.filter(|etcd| etcd.supervisor != Supervisor::External)?;
    let default_wal_dir = || Some(etcd.path_flag("data-dir")?.join(DEFAULT_WAL_DIR));
    MemberIdentity::new(etcd.flag("name"), etcd.flag("initial-advertise-peer-urls"))
        .zip(etcd.path_flag("wal-dir").or_else(default_wal_dir))
}

/// The member and the cluster that a WAL belongs to, if it can be read.
fn wal_owner(directory: &Path) -> Option<Metadata> {
    let mut owner = None;
    let read = visit_wal(directory, |record| {
        if let Record::Metadata(metadata) = record {
            owner = Some(*metadata);
        }
    });
    read.ok().and(owner)
}
