//! The places in which this host has recorded the other members of its cluster.

use super::{LocalMember, data_dir, recorded_peers};
use crate::host::{ServiceManager, current_manifest_path};
use rekindle_client::Client;
use rekindle_ops::access::discovery::cached_members;
use rekindle_ops::local_etcd::manifest::KUBEADM_PATH;
use rekindle_ops::local_etcd::{self, Selector};
use rekindle_ops::runtime::context::Context;
use std::path::{Path, PathBuf};

/// The peer URLs of present and former members: one list from etcd's settings, and one from its data.
pub(crate) fn present_lists(local: &LocalMember) -> [Vec<String>; 2] {
    [
        [local.initial_peers(), local.peer_urls.clone()].concat(),
        recorded_peers::read(&local.paths.data_dir, &data_dir::wal_directory(&local.paths)),
    ]
}

/// The lists of peer URLs that outlast the member's data: that of the agent's last health check, and one
/// from each data directory that was moved aside.
pub(crate) fn earlier_lists(
    context: &Context,
    client: &Client,
    local: Option<&LocalMember>,
) -> Vec<Vec<String>> {
    let remembered = cached_members(context).remembered_list(client);
    let remembered =
        remembered.map(|list| list.members.into_iter().flat_map(|it| it.peer_urls).collect());
    let aside = local.into_iter().flat_map(data_directories).skip(1);
    remembered
        .into_iter()
        .chain(aside.map(|(data, wal)| recorded_peers::read(&data, &wal)))
        .collect()
}

/// The `--etcd-servers` of this host's kube-apiserver.
pub(crate) fn apiserver_endpoints(context: &Context, local: &LocalMember) -> Vec<String> {
    let beside = match &local.host {
        ServiceManager::StaticPod { manifest } => manifest,
        _ => Path::new(KUBEADM_PATH),
    };
    let path = current_manifest_path(&beside.with_file_name("kube-apiserver.yaml"));
    let Some(path) = path.to_str().filter(|_| path.exists()) else { return Vec::new() };
    let found =
        local_etcd::selected(context, Selector { local_etcd: Some(path), ..Selector::default() });
    found.ok().flatten().map(|etcd| etcd.client().endpoints.clone()).unwrap_or_default()
}

/// The data and WAL directories of the member, then those of data that was moved aside, newest first.
pub(crate) fn data_directories(local: &LocalMember) -> Vec<(PathBuf, PathBuf)> {
    let (data, wal) = (&local.paths.data_dir, data_dir::wal_directory(&local.paths));
    let mut aside = Vec::new();
    for original in [data.clone(), data.join("member")] {
        let name = original.file_name().unwrap_or_default().to_string_lossy();
        let entries = original.parent().and_then(|parent| parent.read_dir().ok());
        for entry in entries.into_iter().flatten().flatten() {
            let Some(suffix) = entry.file_name().to_str().and_then(|it| {
                it.strip_prefix(&*name).filter(|rest| rest.starts_with('.')).map(str::to_owned)
            }) else {
                continue;
            };
            let separate = PathBuf::from(format!("{}{suffix}", wal.display()));
            let wals = [entry.path().join("member/wal"), entry.path().join("wal"), separate];
            let wal = wals.into_iter().find(|wal| wal.is_dir());
            aside.extend(wal.map(|wal| (entry.path(), wal)));
        }
    }
    aside.sort_by_cached_key(|(_, wal)| wal.metadata().and_then(|it| it.modified()).ok());
    std::iter::once((data.clone(), wal)).chain(aside.into_iter().rev()).collect()
}
