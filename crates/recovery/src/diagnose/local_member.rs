//! Collects and checks the facts about this host's member: its data, flags, disk and certificates.

use crate::doctor::{
    DataDirFacts, FlagSource, KeyPair, check_data_dir, check_disk_latency, check_flag_sources,
};
use crate::health::{Finding, ObservedCluster};
use crate::host::{ServiceManager, current_manifest_path, held_manifests};
use crate::member::{EtcdProcess, LocalMember, data_dir, etcd_processes};
use rekindle_datadir::{RealDisk, fence_at};
use rekindle_etcd::{Boots, Version};
use rekindle_ops::access::manifest::{KUBEADM_PATH, Manifest};
use rekindle_ops::context::Context;
use rekindle_ops::error::Failure;
use rekindle_ops::options::ConnectOptions;
use rekindle_ops::source::Source;
use rekindle_os::exec::find_in_path;
use std::collections::BTreeMap;
use std::io::{ErrorKind, Write};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

/// Number of fsync calls in the disk latency test.
const FSYNC_COUNT: usize = 30;
/// Bytes written before each fsync, about the size of one write to etcd's WAL.
const FSYNC_BYTES: usize = 2048;

/// Reads the given, the configured or kubeadm's static pod manifest, if there is one.
pub(super) fn load_manifest(
    context: &Context,
    connect: &ConnectOptions,
) -> Result<Option<Manifest>, Failure> {
    let configured = context.cluster().and_then(|cluster| cluster.manifest.clone());
    let path = connect.from_manifest.clone().or(configured);
    let path = path.or_else(|| {
        current_manifest_path(Path::new(KUBEADM_PATH)).exists().then(|| PathBuf::from(KUBEADM_PATH))
    });
    path.as_deref().map(Manifest::read).transpose()
}

/// Checks the data directory, flags and disk of this host's member.
pub(super) fn check_host(
    local: &LocalMember,
    observed: &ObservedCluster,
    manifest: Option<&Manifest>,
) -> Result<Vec<Finding>, Failure> {
    let ids: Vec<_> = observed.members.iter().filter_map(|member| member.id).collect();
    let listed = observed.cluster.map(|cluster| (cluster, ids.as_slice()));
    let dir = inspect_data_dir(local, manifest)?;
    let mut findings = check_data_dir(&dir, listed, observed.revision());
    findings.extend(check_flag_sources(&collect_flag_sources(
        local,
        observed,
        manifest,
        dir.wal_ids,
    )));
    // The latency test is skipped if the directory is not writable.
    if let Ok(durations) = measure_fsyncs(&disk_test_dir(local)) {
        findings.extend(check_disk_latency(&local.paths.data_dir.display().to_string(), durations));
    }
    Ok(findings)
}

/// A directory on the data directory's file system: its parent, or the data directory itself if
/// that is a mount point.
fn disk_test_dir(local: &LocalMember) -> PathBuf {
    let data_dir = &local.paths.data_dir;
    let is_mount_point = local.paths.exchanged() != data_dir;
    let beside = data_dir.parent().filter(|_| !is_mount_point).unwrap_or(data_dir);
    beside.ancestors().find(|path| path.is_dir()).unwrap_or(Path::new("/")).to_owned()
}

/// The error of a test write in `directory`. A permission error is ignored, because it only
/// concerns the current user.
fn test_write_error(directory: &Path) -> Option<String> {
    let write = || tempfile::tempfile_in(directory)?.write_all(&[0x5a; FSYNC_BYTES]);
    let error = write().err().filter(|error| error.kind() != ErrorKind::PermissionDenied)?;
    Some(error.to_string())
}

fn inspect_data_dir(
    local: &LocalMember,
    manifest: Option<&Manifest>,
) -> Result<DataDirFacts, Failure> {
    let path = &local.paths.data_dir;
    let is_running = data_dir::is_running(&local.paths)?;
    let metadata = std::fs::metadata(path).ok().filter(std::fs::Metadata::is_dir);
    let inside = [path.join("member/snap/db"), data_dir::wal_directory(&local.paths)];
    let owner = metadata.as_ref().map(MetadataExt::uid);
    let foreign_owned = inside
        .into_iter()
        .find(|inside| std::fs::metadata(inside).is_ok_and(|stats| Some(stats.uid()) != owner));
    let has_member = path.join("member").exists();
    let corruption = match has_member && !is_running {
        true => data_dir::verify_data(&local.paths).err().map(|failure| failure.message),
        false => None,
    };
    let (journal, disk) = (local.paths.journal(), disk_test_dir(local));
    Ok(DataDirFacts {
        path: path.display().to_string(),
        fence: fence_at(&RealDisk, &local.paths)?,
        restore_journal: journal.exists().then(|| journal.display().to_string()),
        mode: metadata.map(|stats| stats.mode()),
        foreign_owned_path: foreign_owned.map(|path| path.display().to_string()),
        wal_ids: data_dir::wal_metadata(&data_dir::wal_directory(&local.paths))
            .map(|wal| (wal.cluster.0, wal.member.0)),
        revision: data_dir::revision(&local.paths),
        orphan_pid: find_orphan_pid(local).filter(|_| !has_member && !is_running),
        held_manifests: match &local.host {
            ServiceManager::StaticPod { manifest } => held_manifests(manifest),
            ServiceManager::Command { .. } | ServiceManager::Systemd { .. } => Vec::new(),
        }
        .iter()
        .map(|path| path.display().to_string())
        .collect(),
        incompatible_etcd: match has_member && !is_running && corruption.is_none() {
            true => incompatible_etcd(local, manifest),
            false => None,
        },
        corruption,
        is_empty: !has_member && !is_running,
        free_bytes: rustix::fs::statvfs(&disk).ok().map(|stats| stats.f_bavail * stats.f_frsize),
        write_error: test_write_error(&disk),
        is_running,
    })
}

/// The process ID of an etcd that was started with this data directory.
fn find_orphan_pid(local: &LocalMember) -> Option<u32> {
    find_etcd_process(&local.paths.data_dir, &FlagSource::default()).map(|process| process.pid)
}

/// Describes this host's etcd binary or image if it is too old for the data.
fn incompatible_etcd(local: &LocalMember, manifest: Option<&Manifest>) -> Option<String> {
    let (name, version) = match manifest.and_then(Manifest::image) {
        Some(image) => (image.to_owned(), image.rsplit_once(':')?.1.to_owned()),
        None => {
            let program = find_in_path(Path::new("etcd"))?;
            let output = std::process::Command::new(&program).arg("--version").output().ok()?;
            let output = String::from_utf8_lossy(&output.stdout).into_owned();
            let version = output.lines().next()?.rsplit(' ').next()?.to_owned();
            (program.display().to_string(), version)
        }
    };
    let line = Version::parse(&version)?.line();
    let wal = local.paths.wal.as_ref().map(|wal| wal.wal_dir.as_path());
    let source = Source::open(&local.paths.data_dir, wal).ok()?;
    let marks = source.backend().ok()?.facts().ok()?.marks;
    (marks.boots_on(line) != Boots::Yes).then(|| format!("{name} ({version})"))
}

/// Collects the member's flags from each source: the manifest or configuration, the running process
/// and the member list.
fn collect_flag_sources(
    local: &LocalMember,
    observed: &ObservedCluster,
    manifest: Option<&Manifest>,
    wal_ids: Option<(u64, u64)>,
) -> Vec<FlagSource> {
    let flag = |name: &str, value: String| (name.to_owned(), value);
    let own = match manifest {
        Some(manifest) => {
            let flags = [
                "name",
                "data-dir",
                "wal-dir",
                "initial-advertise-peer-urls",
                "advertise-client-urls",
                "quota-backend-bytes",
            ];
            let flags = flags
                .into_iter()
                .filter_map(|name| Some(flag(name, manifest.flag(name)?.to_owned())));
            FlagSource { description: manifest.path.display().to_string(), flags: flags.collect() }
        }
        None => FlagSource {
            description: "Rekindle's flags or configuration".to_owned(),
            flags: BTreeMap::from([
                flag("name", local.name.clone()),
                flag("data-dir", local.paths.data_dir.display().to_string()),
                flag("initial-advertise-peer-urls", local.peer_urls.join(",")),
            ]),
        },
    };
    let mut sources = vec![own];
    if let Some(EtcdProcess { pid, flags }) = find_etcd_process(&local.paths.data_dir, &sources[0])
    {
        sources.push(FlagSource { description: format!("etcd process {pid}"), flags });
    }
    sources.extend(local.configured_flags().filter(|_| manifest.is_none()));
    let is_own = |id: Option<u64>| wal_ids.is_some_and(|(_, own)| id == Some(own));
    if let Some(member) = observed.members.iter().find(|member| is_own(member.id)) {
        let mut flags = BTreeMap::from([flag("name", member.name.clone())]);
        if !member.client_urls.is_empty() {
            flags.insert("advertise-client-urls".to_owned(), member.client_urls.join(","));
        }
        if !member.peer_urls.is_empty() {
            flags.insert("initial-advertise-peer-urls".to_owned(), member.peer_urls.join(","));
        }
        sources.push(FlagSource { description: "the cluster's member list".to_owned(), flags });
    }
    sources
}

/// Finds the etcd process that uses this data directory.
fn find_etcd_process(data_dir: &Path, own: &FlagSource) -> Option<EtcdProcess> {
    let named = own.flags.get("data-dir").cloned().unwrap_or_default();
    let uses_data_dir = |process: &EtcdProcess| {
        let directory = process.flags.get("data-dir");
        directory.is_some_and(|directory| Path::new(directory) == data_dir || *directory == named)
    };
    etcd_processes().into_iter().find(uses_data_dir)
}

/// The member's client-facing and peer certificates.
pub(super) fn key_pairs(manifest: Option<&Manifest>, local: Option<&LocalMember>) -> Vec<KeyPair> {
    let own = FlagSource::default();
    let process = local.and_then(|local| find_etcd_process(&local.paths.data_dir, &own));
    let flag = |name: &str| {
        let listed = manifest.and_then(|manifest| manifest.path_flag(name));
        listed.or_else(|| process.as_ref()?.flags.get(name).map(PathBuf::from))
    };
    let text = |name: &str| {
        let listed = manifest.and_then(|manifest| manifest.flag(name)).map(str::to_owned);
        listed.or_else(|| process.as_ref()?.flags.get(name).cloned())
    };
    let roles =
        [("", "advertise-client-urls", false), ("peer-", "initial-advertise-peer-urls", true)];
    let pair = |(prefix, urls, is_client): (&str, &str, bool)| {
        let cert = flag(&format!("{prefix}cert-file"))?;
        let key = flag(&format!("{prefix}key-file"));
        let key =
            key.and_then(|key| Some((key.display().to_string(), key.metadata().ok()?.mode())));
        let authorities = flag(&format!("{prefix}trusted-ca-file"));
        let authorities = authorities
            .and_then(|path| Some((path.display().to_string(), std::fs::read(&path).ok()?)));
        let hosts = text(urls).unwrap_or_default();
        let hosts = hosts.split(',').filter_map(url_host).collect();
        let bytes = std::fs::read(&cert).unwrap_or_default();
        Some(KeyPair {
            cert: (cert.display().to_string(), bytes),
            key,
            ca_bundle: authorities,
            hosts,
            is_client,
        })
    };
    roles.into_iter().filter_map(pair).collect()
}

/// Extracts the host name or address from a URL.
fn url_host(url: &str) -> Option<String> {
    let (_, rest) = url.trim().split_once("://")?;
    let rest = rest.split('/').next()?;
    let host = match rest.strip_prefix('[') {
        Some(rest) => rest.split(']').next()?,
        None => rest.rsplit_once(':').map_or(rest, |(host, _)| host),
    };
    Some(host.to_owned())
}

/// Measures the duration of `FSYNC_COUNT` small writes with fsync in `directory`.
fn measure_fsyncs(directory: &Path) -> std::io::Result<Vec<Duration>> {
    let mut file = tempfile::tempfile_in(directory)?;
    let bytes = [0x5a; FSYNC_BYTES];
    let mut durations = Vec::with_capacity(FSYNC_COUNT);
    for _ in 0..FSYNC_COUNT {
        let started = Instant::now();
        file.write_all(&bytes)?;
        file.sync_data()?;
        durations.push(started.elapsed());
    }
    Ok(durations)
}
