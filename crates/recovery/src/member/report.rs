//! The state that a host reports before and during a cluster recovery.

use super::addresses::OldAddress;
use super::copies::{self, RestoredCopy};
use super::data_dir::{self, DataDirState, MemberDataReport};
use super::fault::{DataFault, classify_fault};
use super::rebuild::RebuildRecord;
use super::record::Record;
use super::steps::{data_paths, holder_id};
use super::{
    Availability, BackupLabel, InstalledEtcd, LocalMember, Obstacle, REPLACE_FENCE_PREFIX,
    Rejection, RestoredData, StagedSummary, evidence,
};
use crate::etcd_calls::{Proof, Write};
use crate::health::{ObservedCluster, ObservedMember, observe, with_diagnosis};
use crate::host::{ServiceManager, StartSettings, api_server_manifest};
use crate::plan::members::share_url;
use rekindle_archive::points::MemberEvidence;
use rekindle_client::is_starting;
use rekindle_datadir::{Fence, RealDisk, fence_at};
use rekindle_etcd::Revision;
use rekindle_ops::access::cluster::connect;
use rekindle_ops::runtime::context::Context;
use rekindle_ops::runtime::error::{Failure, FailureKind};
use rekindle_ops::runtime::options::ConnectOptions;
use rekindle_os::exec::find_in_path;
use rekindle_protocol::restore_job::EmptyStart;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::Duration;

/// Timeout for the cluster query that a host makes.
const QUERY_TIMEOUT: Duration = Duration::from_secs(3);

/// A host's reply to `on-host look`.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct HostReport {
    /// The member's name.
    pub name: String,
    /// The member's peer URLs.
    pub peer_urls: Vec<String>,
    /// The member's advertised client URLs, if its flags are known.
    pub client_urls: Vec<String>,
    /// The member's data directory.
    pub data_dir: PathBuf,
    /// Description of how etcd is stopped on the host.
    pub stops: String,
    /// Description of how etcd is started on the host.
    pub starts: String,
    /// Whether etcd is running.
    pub is_running: bool,
    /// Whether etcd was running when this recovery stopped it. `None` if this recovery has not
    /// changed the host.
    pub was_running: Option<bool>,
    /// The cluster's availability from this host. `None` if etcd is not running.
    pub availability: Option<Availability>,
    /// Label of the source that this recovery has already restored on the host.
    pub restored_from: Option<String>,
    /// The summary of the data that this recovery has restored on the host.
    pub(crate) summary: Option<StagedSummary>,
    /// Whether the restored data has been moved into place.
    pub is_activated: bool,
    /// ID of another operation's fence on this host.
    pub fenced_by: Option<String>,
    /// The member's data. `None` if it is missing, unreadable or was not inspected.
    pub data: Option<MemberDataReport>,
    /// etcd flags that should be equal on all hosts. `None` if the flags are unknown.
    pub flags: Option<BTreeMap<String, String>>,
    /// An etcd binary on the host that can apply entries that are only in the WAL.
    pub etcd: Option<PathBuf>,
    /// Why the member's data is unreadable or corrupt.
    pub(crate) fault: Option<DataFault>,
    /// Why the host cannot be recovered as configured: etcd's own settings name another member or
    /// data directory.
    pub settings_mismatch: Option<String>,
    /// The ID of the restored cluster, once its data is in place.
    pub restored_cluster: Option<u64>,
    /// What the member's data shows about its history, even if it is in use or corrupt. Use [`Self::evidence`].
    pub(crate) evidence: Option<MemberEvidence>,
    /// Whether the host's journal has writes that an archive lacks, or that cannot be compared with
    /// an unreachable archive. Such a host accepts `on-host deliver`.
    pub has_journal: bool,
    /// Whether the member's data lists it at outdated addresses. The coordinator sets this.
    #[serde(skip)]
    pub has_moved: bool,
    /// What is at the other address that the member's data lists. The coordinator sets this.
    #[serde(skip)]
    pub(crate) old_address: OldAddress,
    /// Conditions that may keep etcd from starting again.
    pub obstacles: Vec<Obstacle>,
    /// A sentence with the state of etcd's unit.
    pub unit_state: Option<String>,
    /// etcd's systemd unit.
    pub(crate) unit: Option<String>,
    /// Whether etcd is a static pod.
    pub(crate) is_static_pod: bool,
    /// What is in place of the data directory now, if that is known.
    pub(crate) contents: Option<DataDirState>,
    /// Where this operation, or an unfinished replacement, keeps the old data.
    pub(crate) set_aside: PathBuf,
    /// Puts that identify the history of the member's data.
    pub(crate) writes: Vec<Write>,
    /// The backup that the user chose for this recovery.
    pub(crate) chosen_backup: Option<BackupLabel>,
    /// Whether the member founded its cluster alone and empty, and no other has ever joined.
    pub(crate) is_founded_alone: bool,
    /// The IDs of the clusters whose data a restore has moved aside on this host.
    pub(crate) predecessors: Vec<u64>,
    /// Whether a recovery has left the member stopped, so that it must not start with its data.
    pub(crate) is_left_out: bool,
    /// The peer URLs of the other members in etcd's `--initial-cluster`.
    pub(crate) initial_peers: Vec<String>,
    /// Where etcd's settings have `--force-new-cluster`.
    pub(crate) forces_new_cluster: Option<String>,
    /// Whether components that were stopped together with etcd are still stopped.
    pub(crate) has_stopped_clients: bool,
    /// The present state of the restored data, once that is in place.
    pub(crate) restored: Option<RestoredData>,
    /// The free space that a running etcd will not need.
    pub(crate) spare_bytes: u64,
    /// Whether this recovery has staged data beside etcd, and has not stopped etcd since.
    pub(crate) is_prepared: bool,
    /// Whether kube-apiserver is stopped and started together with etcd.
    pub(crate) restarts_control_plane: bool,
    /// Whether kube-apiserver is a static pod on the host.
    pub(crate) has_api_server: bool,
    /// What etcd does without data.
    pub(crate) empty_start: EmptyStart,
    /// Whether the restored data is in place, and is that of Kubernetes.
    pub(crate) has_restored_kubernetes: bool,
    /// The backup that the user chose for the recovery in `fenced_by`.
    pub(crate) backup_of_fence: Option<BackupLabel>,
    /// Whether the report came through a terminal. The coordinator sets this.
    #[serde(skip)]
    pub(crate) has_terminal: bool,
    /// Why the running member is not part of a serving quorum.
    pub(crate) proof: Option<Proof>,
    /// The members that this recovery stops, as in etcd's `--initial-cluster`.
    pub(crate) participants: Option<String>,
    /// The etcd that the host will start, if that is known.
    pub(crate) installed: Option<InstalledEtcd>,
    /// Whether a new member would lack the space for its WAL.
    pub(crate) is_disk_full: bool,
    /// Some of the deletions after the last of `writes`.
    pub(crate) deletions: Vec<Write>,
    /// The rebuild that has set up this host.
    pub(crate) rebuild: Option<RebuildRecord>,
    /// Why a new member joins with unchanged settings, if it does.
    pub(crate) fixed_settings: Option<String>,
    /// Restored data that may be the last copy of its source.
    pub(crate) copies: Vec<RestoredCopy>,
    /// Whether the member served requests when this recovery stopped it.
    pub(crate) was_serving: bool,
}

impl HostReport {
    /// The obstacles to an operation that moves the member's data aside, or to one that does not.
    pub(crate) fn obstacles_if(&self, moves_data: bool) -> impl Iterator<Item = &Obstacle> {
        self.obstacles.iter().filter(move |obstacle| moves_data || !obstacle.is_only_for_moves)
    }

    /// What the member's data shows about its history. The WAL may be ahead of the database.
    pub(crate) fn evidence(&self) -> Option<MemberEvidence> {
        let Some(data) = self.data.as_ref().map(MemberDataReport::to_facts) else {
            return self.evidence.clone();
        };
        Some(MemberEvidence {
            cluster: data.cluster,
            member: data.member,
            revision: data.revision,
            term: data.last_entry.0,
            voters: data.voters.len(),
            sample: self.evidence.clone().unwrap_or_default().sample,
        })
    }

    pub(crate) fn fault_kind(&self) -> Option<FailureKind> {
        self.fault.as_ref().map(|fault| fault.kind)
    }

    pub(crate) fn fault_message(&self) -> Option<&str> {
        self.fault.as_ref().map(|fault| &*fault.message)
    }

    /// See [`DataFault::is_unreadable`].
    pub(crate) fn is_unreadable(&self) -> bool {
        self.fault.as_ref().is_some_and(|fault| fault.is_unreadable)
    }
}

/// Options for inspecting a host.
#[derive(Clone, Copy, Debug)]
pub(crate) struct InspectOptions<'a> {
    /// ID of the recovery.
    pub id: &'a str,
    /// Count the keys that changed after this revision.
    pub since: Option<Revision>,
    pub depth: Depth,
}

/// When all of a member's data is read and verified. A few pages are read in any case.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Depth {
    /// Only if it is in place, and etcd is stopped.
    InPlace,
    /// Unless etcd is running on it.
    Stopped,
    Always,
}

pub(crate) fn inspect_host(
    local: &LocalMember,
    options: InspectOptions<'_>,
) -> Result<HostReport, Failure> {
    let InspectOptions { id, since, depth } = options;
    let fence = Fence::locate(&RealDisk, &local.paths, id)?;
    let (stops, starts) = local.host.describe_actions();
    let runs = data_dir::is_running(&local.paths)?;
    let record = Record::read(&fence)?;
    let fenced_by = fence_at(&RealDisk, &local.paths)?;
    let opened = record.source.is_some() && fenced_by.is_none();
    let facts = if runs { data_dir::inspect_running } else { data_dir::inspect_stopped };
    let is_skipped = match depth {
        Depth::InPlace => runs || fenced_by.is_some(),
        Depth::Stopped => runs && !opened,
        Depth::Always => false,
    };
    let found = if is_skipped {
        Err(Failure::refused("the data was not inspected, because etcd is running")
            .of_kind(FailureKind::DataDirInUse))
    } else {
        data_paths(local, &fence).and_then(|(data, wal)| facts(&data, wal.as_deref(), since))
    };
    let (data, fault) = match found {
        Ok((data, fault)) => (Some(data), fault),
        Err(fault) => (None, Some(fault)),
    };
    let fault = fault.map(|failure| {
        let paths = data_paths(local, &fence).ok().filter(|_| !runs);
        let corrupt_wal_index =
            paths.and_then(|(data, wal)| data_dir::corrupt_wal_index(&data, wal.as_deref()));
        DataFault { corrupt_wal_index, ..classify_fault(local, failure, data.is_some()) }
    });
    let mut obstacles = start_obstacles(local);
    obstacles.extend(replaced_data(local).filter(|_| !runs && data.is_none()));
    let holder = holder_id(local, id)?;
    let holder = Fence::locate(&RealDisk, &local.paths, &holder)?;
    let (own, set_aside) = (data_paths(local, &holder).ok(), holder.set_aside());
    let [writes, deletions] =
        own.as_ref().map(|(data, _)| evidence::sample_writes(data)).unwrap_or_default();
    Ok(HostReport {
        name: local.name.clone(),
        peer_urls: local.peer_urls.clone(),
        client_urls: client_urls(local),
        data_dir: local.paths.data_dir.clone(),
        stops,
        starts,
        is_running: runs,
        was_running: record.was_running,
        was_serving: record.was_serving,
        copies: copies::list(&local.paths, id)?,
        is_prepared: record.is_only_prepared(),
        spare_bytes: super::built::spare_bytes(local),
        availability: None,
        proof: None,
        has_restored_kubernetes: opened && super::restored::is_kubernetes(local, &record),
        restored_from: record.source,
        summary: record.summary,
        is_static_pod: matches!(local.host, ServiceManager::StaticPod { .. }),
        is_activated: opened,
        backup_of_fence: fenced_by.as_deref().and_then(|other| chosen_backup(local, other)),
        has_terminal: false,
        fenced_by: fenced_by.filter(|other| other != id),
        data,
        settings_mismatch: local.ensure_settings_match().err().map(|failure| failure.message),
        flags: local.cluster_wide_flags(),
        etcd: find_in_path(Path::new("etcd")),
        fault,
        unit: match &local.host {
            ServiceManager::Systemd { unit } => Some(unit.clone()),
            _ => None,
        },
        restored_cluster: local.identity().filter(|_| opened).map(|member| member.cluster),
        evidence: own.as_ref().and_then(|(data, wal)| evidence::of_data_dir(data, wal.as_deref())),
        installed: (local.host.etcd_version())
            .map(|version| InstalledEtcd::new(version, own.as_ref().map(|(data, _)| &**data))),
        has_journal: false,
        has_moved: false,
        old_address: OldAddress::Unused,
        contents: data_dir::classify(&local.paths).ok(),
        set_aside,
        writes,
        deletions,
        rebuild: RebuildRecord::read(Some(&local.paths.data_dir)),
        fixed_settings: local.fixed_settings(),
        is_disk_full: super::built::is_disk_full(local),
        chosen_backup: record.chosen.map(BackupLabel::from),
        participants: record.participants,
        is_founded_alone: own.is_some_and(|(data, _)| evidence::is_founded_alone(&data)),
        predecessors: predecessors(local),
        is_left_out: super::steps::excluded_marker_path(&local.paths).exists(),
        initial_peers: local.initial_peers(),
        empty_start: local.empty_start(),
        forces_new_cluster: local.forces_new_cluster(),
        has_stopped_clients: local.host.is_unfinished(),
        has_api_server: api_server_manifest(&local.host).is_some(),
        restarts_control_plane: local.host.restarts_control_plane(),
        restored: opened.then(|| RestoredData::read(local, &fence, id)).transpose()?,
        unit_state: local.host.unit_state(),
        obstacles,
    })
}

fn client_urls(local: &LocalMember) -> Vec<String> {
    let advertised = local.etcd.as_ref().and_then(|etcd| etcd.flag("advertise-client-urls"));
    advertised.iter().flat_map(|urls| urls.split(',')).map(str::to_owned).collect()
}

fn start_obstacles(local: &LocalMember) -> Vec<Obstacle> {
    let unstartable =
        local.host.ensure_startable(&local.paths.data_dir).map_err(Failure::from).err();
    let unstartable = unstartable.map(|failure| {
        let message = format!("{}: {}", local.name, failure.message);
        Obstacle::new(message, &failure.remedy.unwrap_or_default(), true)
    });
    let others = local.obstacles(&StartSettings::new());
    unstartable.into_iter().chain(others).chain(local.exit_warning()).collect()
}

/// The backup that the user chose for the recovery `id`.
fn chosen_backup(local: &LocalMember, id: &str) -> Option<BackupLabel> {
    Record::read(&Fence::locate(&RealDisk, &local.paths, id).ok()?)
        .ok()?
        .chosen
        .map(BackupLabel::from)
}

fn predecessors(local: &LocalMember) -> Vec<u64> {
    let is_restore = |path: &Path| {
        let name = path.file_name().unwrap_or_default().to_string_lossy();
        name.split_once(".fenced-").is_some_and(|(_, id)| !id.starts_with(REPLACE_FENCE_PREFIX))
    };
    let aside = super::known_peers::data_directories(local).into_iter().skip(1);
    let wals = aside.filter(|(data, _)| is_restore(data)).map(|(_, wal)| wal);
    wals.filter_map(|wal| Some(data_dir::wal_metadata(&wal)?.cluster.0)).collect()
}

/// A warning about the data that the last replacement has moved aside. It may be the newest copy that is left.
fn replaced_data(local: &LocalMember) -> Option<Obstacle> {
    let (path, wal) = super::known_peers::data_directories(local).into_iter().nth(1)?;
    path.to_string_lossy().contains(&format!(".fenced-{REPLACE_FENCE_PREFIX}")).then_some(())?;
    let revision = evidence::of_data_dir(&path, Some(&wal))?.revision;
    let message = format!(
        "{}: this member was replaced earlier. Its old data (up to revision {revision}) is still in {}",
        local.name,
        path.display()
    );
    let remedy = "if you need writes from that directory (DIR), restore the whole cluster from it. \
                  On the member's host, run `rekindle recover --all-members DIR`";
    (revision > 1).then(|| Obstacle::new(message, &remedy.into(), false))
}

/// Queries the cluster from this host, because the coordinating host may be cut off from a healthy
/// cluster. Sets the report's `availability` and `proof`.
pub(super) fn query_availability(
    context: &Context,
    options: &ConnectOptions,
    local: &LocalMember,
    report: &mut HostReport,
) -> Result<(), Failure> {
    let client = match connect(context, options) {
        Ok(connection) => connection.client,
        Err(failure) => {
            report.availability = Some(Availability::Rejected(Rejection::Other(failure.message)));
            return Ok(());
        }
    };
    // No proxy or firewall is in front of the URLs at which the process listens.
    let process = super::drain::own_process(local);
    let urls = |flag: &str, advertised: &[String]| {
        let listed = process.as_ref().and_then(|process| process.flags.get(flag));
        listed.map_or_else(
            || advertised.to_vec(),
            |it| it.split(',').map(|url| url.trim().to_owned()).collect(),
        )
    };
    let peer_urls = urls("listen-peer-urls", &report.peer_urls);
    let client_urls = urls("listen-client-urls", &report.client_urls);
    let identity = client.tls_files();
    let query = with_diagnosis(
        observe(&client, QUERY_TIMEOUT),
        is_starting(&peer_urls, &client_urls, &identity),
    );
    let (observed, is_starting) = context.calls()?.wait(async { Ok::<_, Failure>(query.await) })?;
    let own = observed.members.iter().find(|it| share_url(&it.peer_urls, &report.peer_urls));
    let is_starting = is_starting == Some(true) && !own.is_some_and(ObservedMember::is_serving);
    let advertised = urls("advertise-client-urls", &report.client_urls);
    let proof = observed.own_proof(&report.peer_urls, &[client_urls, advertised].concat());
    report.proof = proof.or(is_starting.then_some(Proof::Starting));
    report.availability = Some(availability(&observed));
    Ok(())
}

fn availability(observed: &ObservedCluster) -> Availability {
    let serving = observed.members.iter().filter(|member| member.is_serving());
    if let Some(revision) = serving.filter_map(|it| Some(it.status()?.header.revision)).max() {
        return Availability::Serves(revision);
    }
    if observed.members.iter().any(ObservedMember::is_serving) {
        return Availability::Rejected(Rejection::NeedsPassword);
    }
    let mut probes = observed.members.iter().flat_map(|it| &it.probes);
    let rejection = probes.find(|it| it.is_rejected).and_then(|it| it.read.clone().err());
    rejection.map(Rejection::Other).map_or(Availability::Silent, Availability::Rejected)
}
