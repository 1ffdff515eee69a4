//! Collects and checks the facts about this host's member: its data, flags, disk and certificates.

use super::checks::{DataDirFacts, KeyPair, check_data_dir, check_disk_latency};
use super::stopped_member::find_corruption;
use crate::engine::Replacement;
use crate::health::{Finding, FindingKind, ObservedCluster, ObservedMember, Severity};
use crate::host::{ServiceManager, held_manifests, version_of};
use crate::member::{
    FlagSource, InstalledEtcd, LocalMember, MUST_MATCH_FLAGS, check_flag_sources,
    check_given_flags, data_dir,
};
use crate::plan::members::share_url;
use crate::remedy::Action;
use rekindle_datadir::{RealDisk, fence_at};
use rekindle_ops::local_etcd::process::{EtcdProcess, etcd_processes};
use rekindle_ops::local_etcd::{LocalEtcd, Mismatch, Supervisor};
use rekindle_ops::restore::data_dir::real_path;
use rekindle_ops::runtime::error::Failure;
use rekindle_os::exec::find_in_path;
use rekindle_os::url::host_of;
use std::collections::BTreeMap;
use std::io::{ErrorKind, Write};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

/// Number of fsync calls in the disk latency test.
const FSYNC_COUNT: usize = 30;
/// Bytes written before each fsync, about the size of one write to etcd's WAL.
const FSYNC_BYTES: usize = 2048;

/// Checks the data directory, flags and disk of this host's member.
pub(super) fn check_host(
    local: &LocalMember,
    observed: &ObservedCluster,
    etcd: Option<&LocalEtcd>,
    replacement: Replacement,
) -> Result<Vec<Finding>, Failure> {
    // The configured directories say nothing about an etcd that runs on other ones.
    let changed = check_changed_directories(etcd.map_or(&[], LocalEtcd::mismatches));
    if !changed.is_empty() {
        return Ok(changed);
    }
    let ids: Vec<_> = observed.members.iter().filter_map(|member| member.id).collect();
    let listed = observed.cluster.map(|cluster| (cluster, ids.as_slice()));
    let is_serving = observed.members.iter().any(ObservedMember::is_serving);
    let unfinished_recovery = local.unfinished_recovery(is_serving)?;
    let dir = DataDirFacts { replacement, unfinished_recovery, ..inspect_data_dir(local, etcd)? };
    let mut findings = check_data_dir(&dir, listed);
    let sources = collect_flag_sources(local, observed, etcd, dir.wal_ids);
    let given = FlagSource::given([
        ("name", local.name.clone()),
        ("initial-advertise-peer-urls", local.peer_urls.join(",")),
        ("data-dir", real_text(&local.paths.data_dir)),
    ]);
    findings.extend(check_flag_sources(&sources));
    findings.extend(check_given_flags(&given, &sources));
    findings.extend(super::checks::check_start_settings(local, etcd, observed));
    findings.extend(crate::member::v2_store::check_upgrade(&local.paths));
    // The latency test is skipped if the directory is not writable.
    if let Ok(durations) = measure_fsyncs(&disk_test_dir(local)) {
        findings.extend(check_disk_latency(&local.paths.data_dir.display().to_string(), durations));
    }
    Ok(findings)
}

/// Reports the directories that were changed in etcd's settings after it had started.
fn check_changed_directories(mismatches: &[Mismatch]) -> Vec<Finding> {
    let remedy = "change the setting back before etcd restarts. If the change is intended, stop \
         etcd and move its files to the new directory";
    let report = |mismatch: &Mismatch| Finding {
        severity: Severity::Urgent,
        ..Finding::new(FindingKind::Flags, &*mismatch.message, remedy)
    };
    mismatches.iter().filter(|mismatch| mismatch.flag.ends_with("-dir")).map(report).collect()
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
    etcd: Option<&LocalEtcd>,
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
        true => find_corruption(&local.paths),
        false => None,
    };
    let (journal, disk) = (local.paths.journal(), disk_test_dir(local));
    Ok(DataDirFacts {
        path: path.display().to_string(),
        is_unconfirmed: !etcd.is_some_and(|etcd| matches!(etcd.directory("data-dir"), Ok(Some(_)))),
        fence: fence_at(&RealDisk, &local.paths)?,
        restore_journal: journal.exists().then(|| journal.display().to_string()),
        mode: metadata.map(|stats| stats.mode()),
        foreign_owned_path: foreign_owned.map(|path| path.display().to_string()),
        wal_ids: data_dir::wal_metadata(&data_dir::wal_directory(&local.paths))
            .map(|wal| (wal.cluster.0, wal.member.0)),
        orphan_pid: find_etcd_process(local, None)
            .map(|process| process.pid)
            .filter(|_| !has_member && !is_running),
        held_manifests: match &local.host {
            ServiceManager::StaticPod { manifest } => held_manifests(manifest),
            _ => Vec::new(),
        }
        .iter()
        .map(|path| path.display().to_string())
        .collect(),
        incompatible_etcd: match has_member
            && corruption.is_none()
            && (!is_running || is_manager_known(local))
        {
            true => incompatible_etcd(local, etcd),
            false => None,
        },
        corruption,
        is_empty: !has_member && !is_running,
        free_bytes: rustix::fs::statvfs(&disk).ok().map(|stats| stats.f_bavail * stats.f_frsize),
        write_error: test_write_error(&disk),
        is_running,
        replacement: Replacement::Refused,
        unfinished_recovery: None,
    })
}

/// This host's etcd, if it is too old for the data.
fn incompatible_etcd(local: &LocalMember, etcd: Option<&LocalEtcd>) -> Option<String> {
    let version = if is_manager_known(local) {
        local.host.etcd_version()?
    } else {
        // A distribution brings its own etcd, whatever is in PATH.
        version_of(&find_in_path(Path::new("etcd")).filter(|_| etcd.is_none())?)?
    };
    let installed = InstalledEtcd::new(version, Some(&local.paths.data_dir));
    installed.newer_data.map(|line| format!("etcd {line}, but this host has etcd {version}"))
}

/// Whether the member's unit is more than an assumption.
fn is_manager_known(local: &LocalMember) -> bool {
    !matches!(local.host, ServiceManager::Systemd { .. })
        || local.etcd.as_ref().is_some_and(|it| matches!(it.supervisor, Supervisor::Systemd { .. }))
}

/// Says why etcd has exited. The checks of the data advise on the causes that lie there, so those are only notes.
pub(super) fn check_exit(
    local: &LocalMember,
    observed: &ObservedCluster,
    findings: &mut Vec<Finding>,
    notes: &mut Vec<String>,
) {
    let mut own = observed.members.iter().filter(|it| share_url(&it.peer_urls, &local.peer_urls));
    let may_be_down = is_manager_known(local) && !own.any(|member| member.status().is_some());
    let exit = may_be_down.then(|| local.awaited_exit()).flatten();
    let Some(exit) = exit.filter(crate::host::EtcdExit::is_current) else { return };
    let lacks_data = |it: &Finding| matches!(it.kind, FindingKind::NoData | FindingKind::Damaged);
    match exit.cause_outside_data() {
        Some(cause) if findings.iter().any(lacks_data) => {
            notes.push(format!("{}\n   what to do: {}", exit.describe(), cause.remedy));
        }
        Some(cause) => {
            let remedy = remedy![
                cause.remedy,
                "\n  Then start etcd. If the member is still down, run ",
                Action::Recover
            ];
            findings.push(Finding::new(FindingKind::FailsToStart, exit.describe(), remedy));
        }
        None => notes.push(exit.describe()),
    }
}

/// Collects the member's flags from each source: etcd's settings, Rekindle's settings, the running
/// process and the member list. Directories are real paths on the host.
fn collect_flag_sources(
    local: &LocalMember,
    observed: &ObservedCluster,
    etcd: Option<&LocalEtcd>,
    wal_ids: Option<(u64, u64)>,
) -> Vec<FlagSource> {
    let flag = |name: &str, value: String| (name.to_owned(), value);
    let mut sources = Vec::from_iter(etcd.map(settings_source));
    if let Some(process) = find_etcd_process(local, etcd) {
        let mut flags = process.flags.clone();
        for name in ["data-dir", "wal-dir"] {
            let path = process_path(&process, name, etcd);
            flags.extend(path.map(|path| flag(name, real_text(&path))));
        }
        sources.push(FlagSource { description: format!("etcd process {}", process.pid), flags });
    }
    let is_own = |id: Option<u64>| wal_ids.is_some_and(|(_, own)| id == Some(own));
    if let Some(member) = observed.members.iter().find(|member| is_own(member.id)) {
        let mut flags = BTreeMap::from([flag("name", member.name.clone())]);
        if !member.client_urls.is_empty() {
            flags.insert("advertise-client-urls".to_owned(), member.client_urls.join(","));
        }
        if !member.peer_urls.is_empty() {
            flags.insert("initial-advertise-peer-urls".to_owned(), member.peer_urls.join(","));
        }
        sources.push(FlagSource::listed(flags));
    }
    sources
}

/// The settings of `etcd` that are known exactly.
fn settings_source(etcd: &LocalEtcd) -> FlagSource {
    let value = |name: &str| match name.ends_with("-dir") {
        true => Some(real_text(&etcd.directory(name).ok()??)),
        false => Some(etcd.setting(name).ok()??.to_owned()),
    };
    let flags = MUST_MATCH_FLAGS.iter().filter_map(|name| Some(((*name).to_owned(), value(name)?)));
    FlagSource { description: etcd.description(), flags: flags.collect() }
}

fn real_text(path: &Path) -> String {
    real_path(path).as_deref().unwrap_or(path).display().to_string()
}

/// The path on the host that a flag of `process` names. The process may run in a container, whose
/// mounts `etcd` knows.
fn process_path(process: &EtcdProcess, name: &str, etcd: Option<&LocalEtcd>) -> Option<PathBuf> {
    let path = Path::new(process.flags.get(name)?);
    let same = etcd.filter(|etcd| etcd.flag(name).map(Path::new) == Some(path));
    same.and_then(|etcd| etcd.path_flag(name)).or_else(|| {
        let directory = std::fs::read_link(format!("/proc/{}/cwd", process.pid));
        Some(directory.unwrap_or_default().join(path))
    })
}

/// Finds the etcd process that uses the member's data directory.
fn find_etcd_process(local: &LocalMember, etcd: Option<&LocalEtcd>) -> Option<EtcdProcess> {
    let own = real_text(&local.paths.data_dir);
    etcd_processes().into_iter().find(|process| {
        process_path(process, "data-dir", etcd).is_some_and(|path| real_text(&path) == own)
    })
}

/// The member's client-facing and peer certificates.
pub(super) fn key_pairs(etcd: Option<&LocalEtcd>, local: Option<&LocalMember>) -> Vec<KeyPair> {
    let process = local.and_then(|local| find_etcd_process(local, etcd));
    let flag = |name: &str| {
        let listed = etcd.and_then(|etcd| etcd.path_flag(name));
        let path = listed.or_else(|| process_path(process.as_ref()?, name, None));
        // An empty setting turns TLS off.
        path.filter(|path| !path.as_os_str().is_empty() && !path.is_dir())
    };
    let text = |name: &str| {
        let listed = etcd.and_then(|etcd| etcd.setting(name).ok()?).map(str::to_owned);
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
        let urls = hosts.split(',').map(str::trim).filter(|url| url.starts_with("https://"));
        let hosts = urls.map(|url| host_of(url).to_owned()).collect();
        let bytes = match std::fs::read(&cert) {
            // This says nothing about the user that runs etcd.
            Err(error) if error.kind() == ErrorKind::PermissionDenied => return None,
            read => read.unwrap_or_default(),
        };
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_changed_directory_replaces_the_checks_of_the_data() {
        for (flag, count) in [("data-dir", 1), ("wal-dir", 1), ("name", 0)] {
            let mismatch = Mismatch { flag, message: String::new() };
            assert_eq!(check_changed_directories(&[mismatch]).len(), count, "{flag}");
        }
    }
}
