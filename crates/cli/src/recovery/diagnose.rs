//! `rekindle doctor`: diagnoses the cluster, this host's member and the backups.

use super::member::{EtcdProcess, LocalMember, MemberArgs, data_dir, etcd_processes};
use crate::args::keys::ReadKeyArgs;
use crate::args::{ConnectArgs, OutputArgs};
use crate::ops::access::archive::open_configured;
use crate::ops::access::cluster::connect;
use crate::ops::access::key_files::unlock;
use crate::ops::access::manifest::{KUBEADM_PATH, Manifest};
use crate::ops::calls::CallRunner;
use crate::ops::configured;
use crate::ops::drill::find_in_path;
use crate::ops::error::Failure;
use crate::ops::source::{AuthPolicy, Source, SourceKind, SourceOptions};
use crate::ops::time::parse_duration;
use crate::output::Output;
use crate::terminal;
use clap::Args as ClapArgs;
use jiff::Timestamp;
use rekindle_agent::jobs::records::{self, Outcome};
use rekindle_archive::{Archive, BaseEntry, Listing};
use rekindle_config::risks::{HostInfo, find_risks, other_recipients};
use rekindle_datadir::{RealDisk, fence_at};
use rekindle_etcd::{Boots, Version};
use rekindle_protocol::exit::Code;
use rekindle_recovery::doctor::{
    ArchiveFacts, DataDirFacts, FlagSource, KeyPair, check_archive, check_data_dir,
    check_disk_latency, check_flag_sources, check_fragmentation, check_key_pair,
};
use rekindle_recovery::health::{Finding, ObservedCluster, Severity, evaluate, observe_with};
use rekindle_recovery::host::{ServiceManager, current_manifest_path, held_manifests};
use std::collections::BTreeMap;
use std::io::{ErrorKind, Write};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

/// Number of fsync calls in the disk latency test.
const FSYNC_COUNT: usize = 30;
/// Number of most recent member hashes to compare.
const WITNESSES_READ_MAX: usize = 50;
/// Bytes written before each fsync, about the size of one write to etcd's WAL.
const FSYNC_BYTES: usize = 2048;

/// Diagnose problems with the cluster, this host's member, certificates and backups
///
/// Each finding comes with evidence and a suggested fix. For the most complete result, run the
/// command as root on a member's host. It writes a small temporary file next to the data directory
/// to measure disk latency, and changes nothing else.
///
/// Exit codes: 0 no critical problem; 10 at least one critical problem.
#[derive(Debug, ClapArgs)]
pub(crate) struct DoctorArgs {
    /// Timeout for the responses of all members
    #[arg(long, value_name = "DURATION", value_parser = parse_duration, default_value = "4s")]
    pub timeout: Duration,
    #[command(flatten)]
    pub member: MemberArgs,
    #[command(flatten)]
    pub keys: ReadKeyArgs,
    #[command(flatten)]
    pub connect: ConnectArgs,
    #[command(flatten)]
    pub output: OutputArgs,
}

pub(crate) fn run(args: &DoctorArgs) -> Result<(), Failure> {
    let calls = CallRunner::new(terminal::stop_flag()?)?;
    let now = Timestamp::now();
    let mut found = Vec::new();
    let observed = match connect(&args.connect) {
        Ok(connection) => {
            let remembered = crate::ops::access::discovery::cached_members();
            let seen = observe_with(&connection.client, &remembered, args.timeout, false);
            let observed = calls.wait(async { Ok::<_, Failure>(seen.await) })?;
            found.extend(evaluate(&observed).findings);
            observed
        }
        Err(failure) => {
            found.push(critical_finding("Connection", failure.message));
            ObservedCluster::default()
        }
    };
    for member in &observed.members {
        found.extend(
            member.status().and_then(|status| check_fragmentation(&member.label(), status)),
        );
    }
    let manifest = load_manifest(args)?;
    let here = args.member.resolve_paths(&args.connect).ok();
    if let Some(here) = &here {
        found.extend(check_host(here, &observed, manifest.as_ref())?);
    }
    for pair in key_pairs(manifest.as_ref(), here.as_ref()) {
        found.extend(check_key_pair(&pair, now));
    }
    let revision =
        observed.members.iter().filter_map(|it| it.status()).map(|it| it.header.revision).max();
    found.extend(check_backups(revision, now, &args.keys));
    found.sort_by_key(|finding| std::cmp::Reverse(finding.severity));
    build_report(&found, here.is_some()).print(args.output.format())?;
    match found.first().filter(|worst| worst.severity == Severity::Urgent) {
        Some(worst) => Err(Failure::new(Code::Degraded, worst.what.clone()).remedy(worst.remedy)),
        None => Ok(()),
    }
}

fn critical_finding(name: &'static str, what: String) -> Finding {
    let remedy = "check --endpoints, --cacert, --cert and --key";
    Finding { name, severity: Severity::Urgent, member: None, what, remedy }
}

fn load_manifest(args: &DoctorArgs) -> Result<Option<Manifest>, Failure> {
    let configured = configured::cluster().and_then(|cluster| cluster.manifest.clone());
    let path = args.connect.from_manifest.clone().or(configured);
    let path = path.or_else(|| {
        current_manifest_path(Path::new(KUBEADM_PATH)).exists().then(|| PathBuf::from(KUBEADM_PATH))
    });
    path.as_deref().map(Manifest::read).transpose()
}

/// Checks the data directory, flags and disk of this host's member.
fn check_host(
    here: &LocalMember,
    observed: &ObservedCluster,
    manifest: Option<&Manifest>,
) -> Result<Vec<Finding>, Failure> {
    let ids: Vec<_> = observed.members.iter().filter_map(|member| member.id).collect();
    let listed = observed.cluster.map(|cluster| (cluster, ids.as_slice()));
    let dir = inspect_data_dir(here, manifest)?;
    let mut found = check_data_dir(&dir, listed, observed.revision());
    found.extend(check_flag_sources(&collect_flag_sources(here, observed, manifest, dir.wal_ids)));
    // The latency test is skipped if the directory is not writable.
    if let Ok(took) = measure_fsyncs(&disk_test_dir(here)) {
        found.extend(check_disk_latency(&here.paths.data_dir.display().to_string(), took));
    }
    Ok(found)
}

/// A directory on the data directory's file system: its parent, or the data directory itself if
/// that is a mount point.
fn disk_test_dir(here: &LocalMember) -> PathBuf {
    let data_dir = &here.paths.data_dir;
    let is_mount_point = here.paths.exchanged() != data_dir;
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
    here: &LocalMember,
    manifest: Option<&Manifest>,
) -> Result<DataDirFacts, Failure> {
    let path = &here.paths.data_dir;
    let runs = data_dir::is_running(&here.paths)?;
    let metadata = std::fs::metadata(path).ok().filter(std::fs::Metadata::is_dir);
    let inside = [path.join("member/snap/db"), data_dir::wal_directory(&here.paths)];
    let owner = metadata.as_ref().map(MetadataExt::uid);
    let stranger = inside
        .into_iter()
        .find(|inside| std::fs::metadata(inside).is_ok_and(|found| Some(found.uid()) != owner));
    let has_member = path.join("member").exists();
    let damage = match has_member && !runs {
        true => data_dir::verify_data(&here.paths).err().map(|failure| failure.message),
        false => None,
    };
    let (journal, disk) = (here.paths.journal(), disk_test_dir(here));
    Ok(DataDirFacts {
        path: path.display().to_string(),
        fence: fence_at(&RealDisk, &here.paths)?,
        restore_journal: journal.exists().then(|| journal.display().to_string()),
        mode: metadata.map(|found| found.mode()),
        foreign_owned_path: stranger.map(|path| path.display().to_string()),
        wal_ids: data_dir::wal_metadata(&data_dir::wal_directory(&here.paths))
            .map(|it| (it.cluster.0, it.member.0)),
        revision: data_dir::revision(&here.paths),
        orphan_pid: find_orphan_pid(here).filter(|_| !has_member && !runs),
        held_manifests: match &here.host {
            ServiceManager::StaticPod { manifest } => held_manifests(manifest),
            ServiceManager::Command { .. } | ServiceManager::Systemd { .. } => Vec::new(),
        }
        .iter()
        .map(|path| path.display().to_string())
        .collect(),
        incompatible_etcd: match has_member && !runs && damage.is_none() {
            true => incompatible_etcd(here, manifest),
            false => None,
        },
        corruption: damage,
        is_empty: !has_member && !runs,
        free_bytes: rustix::fs::statvfs(&disk).ok().map(|found| found.f_bavail * found.f_frsize),
        write_error: test_write_error(&disk),
        is_running: runs,
    })
}

/// The process ID of an etcd that was started with this data directory.
fn find_orphan_pid(here: &LocalMember) -> Option<u32> {
    find_etcd_process(&here.paths.data_dir, &FlagSource::default()).map(|process| process.pid)
}

/// Describes this host's etcd binary or image if it is too old for the data.
fn incompatible_etcd(here: &LocalMember, manifest: Option<&Manifest>) -> Option<String> {
    let (name, version) = match manifest.and_then(Manifest::image) {
        Some(image) => (image.to_owned(), image.rsplit_once(':')?.1.to_owned()),
        None => {
            let program = find_in_path(Path::new("etcd"))?;
            let said = std::process::Command::new(&program).arg("--version").output().ok()?;
            let said = String::from_utf8_lossy(&said.stdout).into_owned();
            let version = said.lines().next()?.rsplit(' ').next()?.to_owned();
            (program.display().to_string(), version)
        }
    };
    let line = Version::parse(&version)?.line();
    let wal = here.paths.wal.as_ref().map(|wal| wal.wal_dir.as_path());
    let source = Source::open(&here.paths.data_dir, wal).ok()?;
    let marks = source.backend().ok()?.facts().ok()?.marks;
    (marks.boots_on(line) != Boots::Yes).then(|| format!("{name} ({version})"))
}

/// Collects the member's flags from each source: the manifest or configuration, the running process
/// and the member list.
fn collect_flag_sources(
    here: &LocalMember,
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
                flag("name", here.name.clone()),
                flag("data-dir", here.paths.data_dir.display().to_string()),
                flag("initial-advertise-peer-urls", here.peer_urls.join(",")),
            ]),
        },
    };
    let mut claims = vec![own];
    if let Some(EtcdProcess { pid, flags }) = find_etcd_process(&here.paths.data_dir, &claims[0]) {
        claims.push(FlagSource { description: format!("etcd process {pid}"), flags });
    }
    claims.extend(here.configured_flags().filter(|_| manifest.is_none()));
    let is_own = |id: Option<u64>| wal_ids.is_some_and(|(_, own)| id == Some(own));
    if let Some(member) = observed.members.iter().find(|it| is_own(it.id)) {
        let mut flags = BTreeMap::from([flag("name", member.name.clone())]);
        if !member.client_urls.is_empty() {
            flags.insert("advertise-client-urls".to_owned(), member.client_urls.join(","));
        }
        if !member.peer_urls.is_empty() {
            flags.insert("initial-advertise-peer-urls".to_owned(), member.peer_urls.join(","));
        }
        claims.push(FlagSource { description: "the cluster's member list".to_owned(), flags });
    }
    claims
}

/// Finds the etcd process that uses this data directory.
fn find_etcd_process(data_dir: &Path, own: &FlagSource) -> Option<EtcdProcess> {
    let named = own.flags.get("data-dir").cloned().unwrap_or_default();
    let is_it = |it: &EtcdProcess| {
        let directory = it.flags.get("data-dir");
        directory.is_some_and(|it| Path::new(it) == data_dir || *it == named)
    };
    etcd_processes().into_iter().find(is_it)
}

/// The member's client-facing and peer certificates.
fn key_pairs(manifest: Option<&Manifest>, here: Option<&LocalMember>) -> Vec<KeyPair> {
    let own = FlagSource::default();
    let process = here.and_then(|here| find_etcd_process(&here.paths.data_dir, &own));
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
    let mut took = Vec::with_capacity(FSYNC_COUNT);
    for _ in 0..FSYNC_COUNT {
        let began = Instant::now();
        file.write_all(&bytes)?;
        file.sync_data()?;
        took.push(began.elapsed());
    }
    Ok(took)
}

/// Checks the configured archives and the risks in the backup configuration.
fn check_backups(revision: Option<i64>, now: Timestamp, keys: &ReadKeyArgs) -> Vec<Finding> {
    let Some(cluster) = configured::cluster() else { return Vec::new() };
    let mut found = Vec::new();
    for archive in &cluster.archives {
        let seen =
            inspect_archive(archive, &cluster.name, keys).unwrap_or_else(|failure| ArchiveFacts {
                location: archive.place.clone(),
                access_error: Some(failure.message),
                ..ArchiveFacts::default()
            });
        found.extend(check_archive(&seen, revision, now));
    }
    let device = |path: &Path| {
        path.ancestors().find_map(|path| std::fs::metadata(path).ok()).map(|found| found.dev())
    };
    let at_rest = rekindle_config::risks::at_rest_config();
    let others = |archive: &_| other_recipients(archive, || open_configured(archive).ok());
    let look =
        HostInfo { at_rest: at_rest.as_deref(), other_recipients: &others, device_id: &device };
    found.extend(find_risks(cluster, look).into_iter().map(|warning| Finding {
        name: warning.name,
        severity: Severity::Warning,
        member: None,
        what: warning.summary,
        remedy: warning.remedy,
    }));
    found
}

fn inspect_archive(
    archive: &rekindle_config::Archive,
    cluster: &str,
    keys: &ReadKeyArgs,
) -> Result<ArchiveFacts, Failure> {
    let mut seen = ArchiveFacts { location: archive.place.clone(), ..ArchiveFacts::default() };
    let opened = open_configured(archive)?;
    let opened = match opened.is_encrypted().then(|| unlock(opened.clone(), keys)) {
        Some(Err(failure)) => {
            seen.decrypt_error = Some(failure.message);
            opened
        }
        Some(Ok(unlocked)) => unlocked,
        None => opened,
    };
    let listing = opened.list()?;
    let Some(last) = listing.bases.iter().max_by_key(|base| base.header.facts.state_at) else {
        return Ok(seen);
    };
    if seen.decrypt_error.is_some() {
        let facts = &last.header.facts;
        let time = Timestamp::from_millisecond(facts.state_at.0).unwrap_or_default();
        seen.newest = Some((facts.last.get(), time));
        seen.highest_revision = highest_revision(&opened, &listing).ok().flatten();
        return Ok(seen);
    }
    let store = crate::args::StoreArgs::default();
    // The point is only reported, not restored, so revoked access does not matter.
    let users = AuthPolicy::Unchecked;
    let access =
        SourceOptions { store: &store, spool: None, keys, point: None, auth_policy: users };
    if let SourceKind::Base(base) = Source::open_any(Path::new(&archive.place), None, &access)?.kind
    {
        let time = Timestamp::from_millisecond(base.time().0).unwrap_or_default();
        seen.newest = Some((base.revision().get(), time));
    }
    seen.highest_revision = highest_revision(&opened, &listing)?;
    seen.hash_mismatch = find_hash_mismatch(&opened)?;
    let is_proof = |record: &&records::Record| {
        let output = record.output.as_ref();
        record.outcome == Outcome::Done
            && output.is_some_and(|it| it["level"] == "proven" && it["verdict"] == "OK")
    };
    let kept =
        records::latest_per_job(opened.store(), cluster, Timestamp::UNIX_EPOCH).unwrap_or_default();
    seen.verified_at = kept.iter().filter(is_proof).map(|record| record.ended).max();
    Ok(seen)
}

/// The highest revision in any timeline of the archive.
fn highest_revision(archive: &Archive, listing: &Listing) -> Result<Option<i64>, Failure> {
    let mut newest: BTreeMap<_, &BaseEntry> = BTreeMap::new();
    for base in &listing.bases {
        let known = newest.entry(base.header.facts.timeline).or_insert(base);
        if known.header.facts.last < base.header.facts.last {
            *known = base;
        }
    }
    let mut farthest = None;
    for base in newest.into_values() {
        farthest = farthest.max(Some(archive.log_after(base)?.last().get()));
    }
    Ok(farthest)
}

/// Finds two members whose recent hashes of one revision differ. Returns their IDs and the
/// revision.
fn find_hash_mismatch(archive: &Archive) -> Result<Option<(String, String, i64)>, Failure> {
    let mut said = BTreeMap::new();
    let mut witnesses = archive.witnesses()?;
    let older = witnesses.len().saturating_sub(WITNESSES_READ_MAX);
    for entry in witnesses.split_off(older) {
        let facts = &entry.facts;
        // `archive verify` reports unreadable member hashes.
        let Ok(testimony) = archive.read_witness(&entry) else { continue };
        let of = (facts.timeline, facts.last, facts.compact);
        let (other, hash) =
            said.entry(of).or_insert_with(|| (facts.member.to_string(), testimony.hash)).clone();
        if hash != testimony.hash {
            return Ok(Some((other, facts.member.to_string(), facts.last.get())));
        }
    }
    Ok(None)
}

fn build_report(found: &[Finding], is_host: bool) -> Output {
    let urgent = found.iter().filter(|it| it.severity == Severity::Urgent).count();
    let mut out = Output { simple: format!("{urgent}, {}", found.len()), ..Output::default() };
    out.add("urgent", "Urgent", urgent);
    out.add("findings", "Findings", serde_json::to_value(found).unwrap_or_default());
    crate::commands::check::highlight_findings(&mut out);
    out.highlight("No problems", crate::color::Tone::Good);
    for finding in found {
        let sign = if finding.severity == Severity::Urgent { "!!" } else { "! " };
        let wal_ids = finding.member.as_ref().map(|it| format!("{it}: ")).unwrap_or_default();
        out.text += &format!(
            "{sign} {}: {wal_ids}{}\n   what to do: {}\n",
            finding.name, finding.what, finding.remedy
        );
    }
    if !is_host {
        out.text += "note: no etcd member was found on this host, so its data, flags and disk were not \
             checked. To check them, add --from-manifest, or set `member` in the configuration.\n";
    }
    if found.is_empty() {
        out.text += "No problems were found from this host.\n";
    }
    out
}
