//! What a scenario's host reports.

#![cfg(test)]

use super::facts::{Facts, History, HostFacts};
use crate::etcd_calls::Write;
use crate::member::copies::{CopyState, Origin, RestoredCopy};
use crate::member::data_dir::DataDirState;
use crate::member::fault::DataFault;
use crate::member::{HostReport, MemberDataReport, Obstacle, ReplayReport, RestoredData};
use crate::plan::recover::Voter;
use rekindle_archive::points::MemberEvidence;
use rekindle_ops::runtime::error::FailureKind;
use rekindle_protocol::restore_job::EmptyStart;

const DATA_DIR: &str = "/var/lib/etcd";
/// The ID of the cluster that the scenario's recovery has restored, and that restore's revision.
const RESTORED: (u64, i64) = (0xc9, 80);
/// The number of raft entries that precede the first write.
const FIRST_ENTRIES: u64 = 10;

impl HostFacts {
    /// The ssh destination: `h1` for m1.
    pub(super) fn address(&self) -> String {
        self.name.replace('m', "h")
    }

    pub(super) fn peer_url(&self) -> String {
        let host = if self.local_url { "localhost".to_owned() } else { self.address() };
        format!("http://{host}:2380")
    }

    pub(super) fn client_url(&self) -> String {
        format!("http://{}:2379", self.address())
    }

    /// The member, as the member lists have it. The ID of m1 is a1.
    pub(super) fn voter(&self) -> Voter {
        let id = u64::from_str_radix(&self.name.replace('m', "a"), 16).unwrap();
        let url = self.peer_url().replace("//", if self.moved { "//old-" } else { "//" });
        let url = if self.loopback { "http://localhost:2380".to_owned() } else { url };
        Voter { id, name: self.name.clone(), peer_urls: vec![url] }
    }

    fn is_activated(&self) -> bool {
        self.recovery.as_deref() == Some("activated")
    }

    fn is_fenced(&self) -> bool {
        self.fenced.is_some() || (self.recovery.is_some() && !self.is_activated())
    }

    pub(super) fn is_running(&self) -> bool {
        let is_damaged =
            self.empty || self.unreadable || self.corrupt || self.corrupt_wal.is_some();
        !(self.stopped
            || self.restarting
            || self.off
            || self.left_out
            || is_damaged
            || self.is_fenced())
    }

    /// The data that is in place.
    pub(super) fn present_data(&self) -> History {
        if !self.is_activated() {
            return self.data.clone();
        }
        let (cluster, revision) = RESTORED;
        let revision = revision + self.written;
        History {
            cluster,
            revision,
            fork: Some(RESTORED.1),
            compacted: 1,
            restored: true,
            members: Vec::new(),
        }
    }

    fn fault(&self, is_read: bool) -> Option<(&'static str, FailureKind)> {
        Some(if !is_read {
            ("the data was not inspected, because etcd is running", FailureKind::DataDirInUse)
        } else if self.unreadable {
            ("reading /var/lib/etcd: Input/output error", FailureKind::Unknown)
        } else if self.lacks_data() {
            ("the data directory is empty", FailureKind::NotFound)
        } else if self.corrupt {
            ("the database is corrupt", FailureKind::CorruptDatabase)
        } else if self.corrupt_wal.is_some() {
            ("the WAL is corrupt", FailureKind::CorruptWal)
        } else {
            return None;
        })
    }

    /// Whether the data from before this recovery is missing.
    fn lacks_data(&self) -> bool {
        if self.is_activated() { self.old_data_deleted } else { self.empty || self.unreadable }
    }
}

impl History {
    /// The raft index of the last applied entry.
    pub(super) fn index(&self) -> u64 {
        self.revision as u64 + FIRST_ENTRIES
    }
}

impl Facts {
    /// The hosts of the members that `data` lists.
    pub(super) fn members_of(&self, data: &History) -> impl Iterator<Item = &HostFacts> + Clone {
        let names = if data.members.is_empty() { &self.cluster.members } else { &data.members };
        let names = names.clone();
        self.hosts.values().filter(move |host| names.contains(&host.name))
    }

    /// The voters and the learners that `data` lists.
    pub(super) fn roster(&self, data: &History) -> [Vec<Voter>; 2] {
        [false, true].map(|is_learner| {
            let members = self.members_of(data).filter(|host| host.learner == is_learner);
            members.map(HostFacts::voter).collect()
        })
    }

    /// The reply to `on-host look` for the operation `id`. With `reads_running`, it has the data of a
    /// running etcd too.
    pub(super) fn report(&self, host: &HostFacts, id: &str, reads_running: bool) -> HostReport {
        let is_read =
            (reads_running || !host.is_running() || host.is_activated()) && !host.restarting;
        let fault = host.fault(is_read);
        let mut report = HostReport::default();
        report.name.clone_from(&host.name);
        report.peer_urls = vec![host.peer_url()];
        report.data_dir = DATA_DIR.into();
        report.stops = "systemctl stop etcd".to_owned();
        report.starts = "systemctl start etcd".to_owned();
        report.is_running = host.is_running();
        report.was_running = host.recovery.as_ref().map(|_| true);
        report.is_activated = host.is_activated();
        report.restored_from = (host.recovery.as_deref().filter(|step| *step != "held"))
            .map(|_| format!("/backups@{}", RESTORED.1));
        report.fenced_by = host.fenced.clone().filter(|other| other != id);
        report.data = (is_read && !host.lacks_data()).then(|| self.data_report(host));
        report.fault = fault.map(|(message, kind)| DataFault {
            message: message.to_owned(),
            kind,
            is_unreadable: host.unreadable,
            corrupt_wal_index: host.corrupt_wal.map(|later| host.data.index() + later),
        });
        report.has_moved = host.moved && report.data.is_some();
        report.settings_mismatch = host.misconfigured.then(|| {
            format!("{}: etcd uses the data directory /srv/etcd, not {DATA_DIR}", host.name)
        });
        self.add_disk_and_settings(host, id, &mut report);
        report
    }

    /// Adds what a host knows without reading all of its data.
    fn add_disk_and_settings(&self, host: &HostFacts, id: &str, report: &mut HostReport) {
        let (data, member) = (&host.data, host.voter().id);
        let [voters, learners] = self.roster(data);
        report.restarts_control_plane = self.cluster.kubeadm;
        report.has_api_server = self.cluster.kubeadm;
        report.has_terminal = host.terminal;
        report.client_urls = vec![host.client_url()];
        report.spare_bytes = u64::MAX;
        report.empty_start = EmptyStart::Joins;
        let holder = host.fenced.as_deref().unwrap_or(id);
        report.set_aside = format!("{DATA_DIR}.fenced-{holder}").into();
        report.contents = Some(match host {
            _ if host.is_fenced() => DataDirState::Fenced,
            _ if host.unreadable => DataDirState::Unreadable,
            _ if host.empty => DataDirState::Empty,
            _ => DataDirState::Member(member),
        });
        if !host.lacks_data() {
            let revision = data.revision;
            let status = MemberEvidence::of_status(data.cluster, revision);
            report.evidence = Some(MemberEvidence { member, voters: voters.len(), ..status });
            let digest = data.write_at(revision);
            let last = Write { revision, created: revision, key: Vec::new(), digest };
            report.writes = Vec::from_iter((revision > 1).then_some(last));
            report.is_founded_alone = voters.len() + learners.len() == 1 && !data.restored;
        }
        report.copies.extend(host.kept.map(|revision| RestoredCopy {
            path: format!("{DATA_DIR}.kept-recover-0").into(),
            id: "recover-0".to_owned(),
            state: CopyState::Kept,
            origin: Origin {
                label: "the data of m3".to_owned(),
                revision,
                member: Some("m3".to_owned()),
                location: None,
                evidence: Some(MemberEvidence::of_status(0xc1, revision)),
            },
            voters: voters.clone(),
        }));
        let peers = self.members_of(data).filter(|peer| peer.name != host.name);
        report.initial_peers = peers.map(HostFacts::peer_url).collect();
        report.installed = host.downgraded.clone().map(|version| crate::member::InstalledEtcd {
            version,
            newer_data: report.evidence().map(|_| "3.7".to_owned()),
        });
        if host.fixed {
            report.fixed_settings =
                Some("the start command may not pass its variables to etcd".to_owned());
            report.empty_start = EmptyStart::Unknown;
        }
        report.is_left_out = host.left_out;
        report.rebuild = host.rebuilt.as_deref().map(rebuild_record);
        report.predecessors.extend(host.replaced);
        report.chosen_backup =
            host.chosen.clone().map(Into::into).filter(|_| host.recovery.is_some());
        report.backup_of_fence =
            host.chosen.clone().map(Into::into).filter(|_| host.fenced.is_some());
        report.forces_new_cluster = host.force_new_cluster.then(|| "etcd.service".to_owned());
        report.obstacles.extend(host.lacks_certificate.then(|| {
            let message =
                format!("{}: etcd's --cert-file /etc/etcd/tls.crt does not exist", host.name);
            Obstacle::new(message, &"restore that file; etcd cannot start without it".into(), true)
        }));
        if host.is_activated() {
            let [voters, _] = self.roster(&host.present_data());
            let has_writes = host.written > 0 || host.empty;
            report.restored_cluster = (!host.empty).then_some(RESTORED.0);
            report.predecessors.extend((!host.old_data_deleted).then_some(data.cluster));
            report.restored = Some(RestoredData {
                voters: if host.empty { Vec::new() } else { voters },
                has_writes,
                has_served: has_writes || self.serves(host),
                lacks_old_data: host.old_data_deleted,
                later_recovery: host.later_recovery.clone(),
            });
        }
    }

    fn data_report(&self, host: &HostFacts) -> MemberDataReport {
        let data = &host.data;
        let [members, learners] = self.roster(data);
        let print = |revision: i64| (revision as u64 + FIRST_ENTRIES, data.write_at(revision));
        let replay = ReplayReport {
            revision: data.revision + (host.wal - host.needs_etcd) as i64,
            not_applied: host.needs_etcd,
            stop: (host.needs_etcd > 0).then(|| "an entry changes a role".to_owned()),
        };
        MemberDataReport {
            cluster: data.cluster,
            member: host.voter().id,
            first: if data.restored { 2 } else { 1 },
            restored: data.restored,
            prints: (2..=data.revision).map(print).collect(),
            last_term: 2,
            last_index: data.index() + host.skipped + host.wal,
            applied: data.index() + host.skipped,
            beyond: host.wal,
            revision: data.revision,
            sound: !host.corrupt && host.corrupt_wal.is_none(),
            members,
            learners,
            replay: (host.wal > 0).then_some(replay),
            ..MemberDataReport::default()
        }
    }
}

fn rebuild_record(state: &str) -> crate::member::rebuild::RebuildRecord {
    let replaces = (state == "replacing").then(|| serde_json::json!({"name": "m3"}));
    let choices = serde_json::json!({
        "id": "rebuild-1", "archive": "", "givenPoint": "", "point": "", "hosts": [], "replaces": replaces,
    });
    let progress = serde_json::json!({"choices": choices, "stage": "installed"});
    serde_json::from_value(serde_json::json!({"progress": progress, "holdsControllers": true}))
        .unwrap()
}
