//! Checks for the start of this host's etcd. Before the start, etcd must be able to receive its
//! settings. After the start, it must be the expected member.
//!
//! An etcd that starts without its data or its settings forms a healthy, empty cluster at the clients' address. The founding member of
//! a cluster even gets the old cluster ID that way, so the member ID and the data directory are checked too.

use super::{LocalMember, data_dir};
use crate::host::{
    ServiceManager, StartSettings, forces_new_cluster, passes_flag, source_of_force_new_cluster,
};
use rekindle_client::{AtPeerUrl, Timeouts, TlsFiles, at_peer_url};
use rekindle_etcd::raft::Metadata;
use rekindle_etcd::{ClusterId, InitialCluster, MemberId};
use rekindle_ops::local_etcd::manifest::Manifest;
use rekindle_ops::local_etcd::process::etcd_processes;
use rekindle_ops::local_etcd::{LocalEtcd, Selector, selected};
use rekindle_ops::runtime::calls::CallRunner;
use rekindle_ops::runtime::context::Context;
use rekindle_ops::runtime::error::Failure;
use rekindle_os::advice;
use rekindle_protocol::exit::Code;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

/// Timeout of the request to the peer URL. An etcd that is still loading its database does not answer.
const PEER_TIMEOUT: Duration = Duration::from_secs(1);

/// The IDs of a member and of its cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MemberIdentity {
    /// The cluster ID.
    pub cluster: u64,
    /// The member ID.
    pub member: u64,
}

impl From<Metadata> for MemberIdentity {
    fn from(metadata: Metadata) -> Self {
        Self { cluster: metadata.cluster.0, member: metadata.member.0 }
    }
}

impl From<MemberIdentity> for Metadata {
    fn from(ids: MemberIdentity) -> Self {
        Self { member: MemberId(ids.member), cluster: ClusterId(ids.cluster) }
    }
}

impl fmt::Display for MemberIdentity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "member {:x} of cluster {:x}", self.member, self.cluster)
    }
}

impl LocalMember {
    /// The identity in the data directory's WAL.
    pub fn identity(&self) -> Option<MemberIdentity> {
        data_dir::wal_metadata(&data_dir::wal_directory(&self.paths)).map(MemberIdentity::from)
    }

    /// The part of `settings` that etcd gets when it starts with data. A unit gets none, because etcd
    /// then ignores them. A manifest keeps them, and so stays true to the cluster. A start command gets
    /// those that it does not pass as flags, as that of a member that once joined often does.
    pub(crate) fn settings_with_data(&self, mut settings: StartSettings) -> StartSettings {
        match &self.host {
            ServiceManager::Systemd { .. } | ServiceManager::Pod { .. } => settings.clear(),
            ServiceManager::Command { start, .. } => {
                settings.retain(|flag, _| !passes_flag(start, flag));
            }
            ServiceManager::StaticPod { .. } => {
                // Another order of the members is no reason to edit the manifest.
                let items = |text: &str| BTreeSet::from_iter(text.split(',').map(str::to_owned));
                let own = |flag: &str| self.etcd.as_ref()?.flag(flag).map(items);
                settings.retain(|flag, value| own(flag) != Some(items(value)));
            }
        }
        settings
    }

    /// Where `force-new-cluster` is turned on for this member, such as `the static pod manifest`.
    pub fn forces_new_cluster(&self) -> Option<String> {
        let configured = self.configured_flags().filter(|it| forces_new_cluster(&it.flags));
        configured.map(|it| it.description).or_else(|| match &self.host {
            ServiceManager::Command { start, .. } => source_of_force_new_cluster(start),
            _ => None,
        })
    }

    fn would_drop_members(&self, source: &str) -> Failure {
        let message = format!(
            "{}: etcd has --force-new-cluster in {source}, so it would drop all other members when it starts",
            self.name
        );
        Failure::refused(message).remedy("remove that flag, and run this command again")
    }

    /// Refuses if a start on the present data would drop other members. The unit or manifest is read
    /// again, because a rollback or the user may have changed it.
    pub(crate) fn ensure_start_keeps_members(&self, context: &Context) -> Result<(), Failure> {
        let reread = |selector| selected(context, selector).ok().flatten();
        let etcd = match &self.host {
            ServiceManager::Systemd { unit } => {
                reread(Selector { unit: Some(unit), ..Selector::default() })
            }
            ServiceManager::StaticPod { manifest } => {
                reread(Selector { from_manifest: Some(manifest), ..Selector::default() })
            }
            ServiceManager::Command { .. } | ServiceManager::Pod { .. } => None,
        };
        let current = Self { etcd: etcd.or_else(|| self.etcd.clone()), ..self.clone() };
        match current.forces_new_cluster() {
            Some(source) if !data_dir::is_only_member(&self.paths) => {
                Err(self.would_drop_members(&source))
            }
            _ => Ok(()),
        }
    }

    /// Refuses if etcd could not be started on restored data. Returns the changes to its manifest.
    pub(crate) fn ensure_can_start(
        &self,
        settings: &StartSettings,
    ) -> Result<Vec<String>, Failure> {
        self.host.ensure_startable(&self.paths.data_dir)?;
        let has_several =
            |members: &String| InitialCluster::parse(members).is_ok_and(|it| it.iter().count() > 1);
        if settings.get("initial-cluster").is_some_and(has_several)
            && let Some(source) = self.forces_new_cluster()
        {
            return Err(self.would_drop_members(&source));
        }
        let difference = self.host.settings_diff(&self.settings_with_data(settings.clone()))?;
        if let Some(manifest) = self.static_pod() {
            manifest.ensure_patch_applies(settings)?;
        }
        Ok(difference)
    }

    /// Refuses if an etcd without data would not start with `settings`, which make it join the cluster.
    /// Returns the changes to its unit or manifest.
    pub(crate) fn ensure_can_join(&self, settings: &StartSettings) -> Result<Vec<String>, Failure> {
        self.ensure_can_start(settings)?;
        Ok(self.host.settings_diff(settings)?)
    }

    /// Refuses if etcd could not be started as a learner with the settings that it has.
    pub(super) fn ensure_can_start_unchanged(&self) -> Result<(), Failure> {
        self.host.ensure_startable(&self.paths.data_dir)?;
        self.forces_new_cluster().map_or(Ok(()), |source| Err(self.would_drop_members(&source)))
    }

    /// The manifest, if the kubelet starts etcd.
    pub(super) fn static_pod(&self) -> Option<&Manifest> {
        let is_pod = matches!(self.host, ServiceManager::StaticPod { .. });
        self.etcd.as_ref().filter(|_| is_pod).and_then(LocalEtcd::manifest)
    }

    /// The certificate that the member presents to its peers, as far as it is known.
    pub(crate) fn peer_identity(&self) -> TlsFiles {
        let file = |flag| self.etcd.as_ref()?.path_flag(flag);
        TlsFiles { cert: file("peer-cert-file"), key: file("peer-key-file"), ..TlsFiles::default() }
    }

    /// Whether etcd runs on this data directory as `expected`. If it has started as anything else, it is stopped and this fails.
    pub(crate) fn is_running_as(&self, expected: MemberIdentity) -> Result<bool, Failure> {
        // In this order: etcd locks its database before it answers its peers.
        let answers_as = self.cluster_at_peer_url()?;
        let runs = data_dir::is_running(&self.paths)?;
        let is_elsewhere = || {
            let own = etcd_processes()
                .into_iter()
                .find(|process| process.advertises_any(&self.peer_urls));
            own.is_some_and(|process| process.has_other_data_than(&self.paths.data_dir))
        };
        let actual = match (self.identity(), answers_as) {
            (Some(found), _) if found != expected => found.to_string(),
            (_, Some(cluster)) if cluster != expected.cluster => {
                format!("a member of cluster {cluster:x}")
            }
            (Some(_), _) if runs => return Ok(true),
            _ if !runs && is_elsewhere() => "a member with another data directory".to_owned(),
            // One that has just crashed also answered without holding the lock, but does not answer again.
            (_, Some(_)) if !runs && self.is_serving_other_data()? => {
                "a member with another data directory".to_owned()
            }
            _ => return Ok(false),
        };
        let message = format!("{}: etcd started as {actual} instead of {expected}", self.name);
        Err(self.stop_after_failure(Failure::new(Code::Failed, message).remedy(advice!(
            "make sure that etcd is started with this data directory and with the given \
             --initial-cluster and --initial-cluster-state. A start command receives these values \
             as ETCD_INITIAL_CLUSTER and ETCD_INITIAL_CLUSTER_STATE",
            advice::run_again()
        ))))
    }

    /// Handles a start that timed out. If a process listens at the peer URL but does not use this
    /// data directory, its identity is unknown, so etcd is stopped. Returns `failure` with the
    /// result added.
    pub(crate) fn stop_if_unidentified(&self, failure: Failure) -> Failure {
        match self.is_listening() && !data_dir::is_running(&self.paths).unwrap_or(false) {
            true => self.stop_after_failure(failure),
            false => failure,
        }
    }

    pub(super) fn stop_after_failure(&self, failure: Failure) -> Failure {
        match self.host.stop() {
            Ok(()) if matches!(self.host, ServiceManager::Pod { .. }) => failure,
            Ok(()) => {
                self.wait_for_peer_urls_closed();
                failure.append("etcd was stopped again, so that no client can use it")
            }
            Err(error) => failure.append(&format!(
                "stop this etcd manually now, because Rekindle could not stop it: {error}"
            )),
        }
    }

    fn is_serving_other_data(&self) -> Result<bool, Failure> {
        Ok(self.cluster_at_peer_url()?.is_some() && !data_dir::is_running(&self.paths)?)
    }

    /// The cluster ID that the member's peer URL reports. `None` if nothing answers, or if the
    /// server requires a client certificate that this host does not know.
    fn cluster_at_peer_url(&self) -> Result<Option<u64>, Failure> {
        let Some(url) = self.peer_urls.first() else { return Ok(None) };
        let timeouts =
            Timeouts { dial: PEER_TIMEOUT, command: PEER_TIMEOUT, ..Timeouts::default() };
        let request = at_peer_url(url, self.peer_identity(), &timeouts);
        match CallRunner::new(Arc::default())?.wait(async { Ok::<_, Failure>(request.await) })? {
            Ok(AtPeerUrl::Cluster { id, .. }) => Ok(Some(id)),
            Ok(AtPeerUrl::Unreachable | AtPeerUrl::Unknown(_)) | Err(_) => Ok(None),
        }
    }
}
