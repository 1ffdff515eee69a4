//! What a scenario can state. Each line is `SUBJECT...: FACT...`, and a fact is `name` or `name=value`.
//!
//! A subject is a host (`m1` to `m9`), `all` for every member's host, `cluster` or `archive`. A later
//! fact replaces an earlier one. Without any, m1, m2 and m3 serve cluster c1 at revision 100, and
//! there is no archive. The command runs on m1, and reaches m2 as `h2`.

#![cfg(test)]

use crate::member::history::{HistoryReply, HistoryRequest};
use clap::Parser;
use rekindle_archive::position::Position;
use std::collections::BTreeMap;

/// The revision of the hosts' data and of the archive, unless a scenario states another.
const REVISION: i64 = 100;

/// The state of everything that the planner can ask about.
#[derive(Clone)]
pub(super) struct Facts {
    pub hosts: BTreeMap<String, HostFacts>,
    pub cluster: ClusterFacts,
    pub archive: Option<ArchiveFacts>,
}

/// A copy of the data.
#[derive(Clone, Debug, PartialEq, Parser)]
pub(super) struct History {
    /// The cluster ID.
    #[arg(long, default_value = "c1", value_parser = |text: &str| u64::from_str_radix(text, 16))]
    pub cluster: u64,
    #[arg(long, default_value_t = REVISION)]
    pub revision: i64,
    /// The writes after this revision differ from those of the other copies.
    #[arg(long)]
    pub fork: Option<i64>,
    /// The revisions up to this one are compacted.
    #[arg(long, default_value_t = 1)]
    pub compacted: i64,
    /// The cluster was restored from a backup.
    #[arg(long)]
    pub restored: bool,
    /// The members that this copy lists, if they are not those of `cluster`.
    #[arg(long, value_delimiter = ',')]
    pub members: Vec<String>,
}

/// A host, its etcd and its disk.
#[derive(Clone, Debug, Parser)]
pub(super) struct HostFacts {
    #[arg(skip)]
    pub name: String,
    #[command(flatten)]
    pub data: History,

    /// etcd is not running.
    #[arg(long)]
    pub stopped: bool,
    /// etcd is running, but answers nothing.
    #[arg(long)]
    pub stalled: bool,
    /// The host is switched off, or cut off from the others. It does not even refuse connections.
    #[arg(long)]
    pub off: bool,
    /// A firewall blocks the peer port.
    #[arg(long)]
    pub blocked: bool,
    /// The host rejects ssh.
    #[arg(long)]
    pub no_ssh: bool,
    /// The ssh command gives the host a terminal.
    #[arg(long)]
    pub terminal: bool,
    /// etcd rejects the client certificate.
    #[arg(long)]
    pub rejects: bool,
    /// The member does not vote.
    #[arg(long)]
    pub learner: bool,
    /// The member lists have an earlier address of this host.
    #[arg(long)]
    pub moved: bool,
    /// The member lists have a loopback address as this member's peer URL.
    #[arg(long)]
    pub loopback: bool,
    /// The host has another version of Rekindle.
    #[arg(long)]
    pub incompatible: bool,

    /// etcd is stopped, and has no data.
    #[arg(long)]
    pub empty: bool,
    /// etcd restarts in a loop, and locks its data while that is read.
    #[arg(long)]
    pub restarting: bool,
    /// etcd is stopped, and its disk cannot be read.
    #[arg(long)]
    pub unreadable: bool,
    /// etcd is stopped, and its database is corrupt.
    #[arg(long)]
    pub corrupt: bool,
    /// A salvage of the corrupt data is possible.
    #[arg(long, value_parser = ["complete", "lossy"])]
    pub salvage: Option<String>,
    /// etcd is stopped, and its WAL is corrupt before this many later writes.
    #[arg(long)]
    pub corrupt_wal: Option<u64>,
    /// The number of entries that the member has applied without their writes.
    #[arg(long, default_value_t = 0)]
    pub skipped: u64,
    /// The number of writes that are only in the WAL.
    #[arg(long, default_value_t = 0)]
    pub wal: u64,
    /// How many of them only etcd can apply.
    #[arg(long, default_value_t = 0)]
    pub needs_etcd: u64,

    /// etcd's settings have `--force-new-cluster`.
    #[arg(long)]
    pub force_new_cluster: bool,
    /// etcd's settings name another data directory than the configuration.
    #[arg(long)]
    pub misconfigured: bool,
    /// The host has this etcd, and the data and the backup are from 3.7.
    #[arg(long)]
    pub downgraded: Option<String>,
    /// etcd's start-up settings cannot be changed.
    #[arg(long)]
    pub fixed: bool,
    /// The host's name does not resolve.
    #[arg(long)]
    pub unresolved: bool,
    /// The host itself has a loopback address as its peer URL.
    #[arg(long)]
    pub local_url: bool,
    /// A file that etcd needs is missing.
    #[arg(long)]
    pub lacks_certificate: bool,

    /// Another operation, with this ID, has stopped etcd and fenced its data.
    #[arg(long)]
    pub fenced: Option<String>,
    /// An earlier recovery on this host has replaced the cluster with this ID.
    #[arg(long, value_parser = |text: &str| u64::from_str_radix(text, 16))]
    pub replaced: Option<u64>,
    /// An earlier recovery has left the member stopped.
    #[arg(long)]
    pub left_out: bool,
    /// A rebuild, or the replacement of a lost host, still holds the host's controllers.
    #[arg(long, value_parser = ["unfinished", "replacing"])]
    pub rebuilt: Option<String>,
    /// How far this recovery has come on the host. The facts of the data describe the old data.
    #[arg(long, value_parser = ["held", "staged", "activated"])]
    pub recovery: Option<String>,
    /// The host's record of the recovery is corrupt.
    #[arg(long)]
    pub corrupt_record: bool,
    /// The user chose this backup for the recovery.
    #[arg(long)]
    pub chosen: Option<String>,
    /// The number of writes that the restored cluster has accepted.
    #[arg(long, default_value_t = 0)]
    pub written: i64,
    /// The data that the recovery moved aside was deleted.
    #[arg(long)]
    pub old_data_deleted: bool,
    /// A later recovery, with this ID, has restored the host again.
    #[arg(long)]
    pub later_recovery: Option<String>,
    /// A rollback has kept a copy of the data of m3, which had this revision in cluster c1.
    #[arg(long)]
    pub kept: Option<i64>,
    /// That copy is corrupt.
    #[arg(long)]
    pub kept_corrupt: bool,
}

/// What the members have in common.
#[derive(Clone, Debug, Parser)]
pub(super) struct ClusterFacts {
    #[arg(long, value_delimiter = ',', default_value = "m1,m2,m3")]
    pub members: Vec<String>,
    /// The version of etcd.
    #[arg(long, default_value = "3.6.16")]
    pub etcd: String,
    /// The members serve, but require a password that the command lacks.
    #[arg(long)]
    pub password: bool,
    /// The user may not read the keys.
    #[arg(long)]
    pub keys_denied: bool,
    /// This member stops answering while the members are compared.
    #[arg(long)]
    pub uncompared: Option<String>,
    /// The hosts are control-plane nodes of Kubernetes.
    #[arg(long)]
    pub kubeadm: bool,
    /// The members have different revisions at the same raft index.
    #[arg(long)]
    pub diverged: bool,
    /// The CORRUPT alarm names this member.
    #[arg(long)]
    pub corrupt_alarm: Option<String>,
    /// The members that the alarm does not name have different hashes.
    #[arg(long)]
    pub hashes_differ: bool,
    /// A new host at another address has taken the place of this member, and serves.
    #[arg(long)]
    pub successor: Option<String>,
    /// The member list also has an earlier entry with the URLs of each member.
    #[arg(long)]
    pub stale_entries: bool,
    /// The members serve, but the request for their list fails.
    #[arg(long)]
    pub unlisted: bool,
    /// Automatic recovery has registered a successor of the old cluster.
    #[arg(long)]
    pub superseded: bool,
    /// The command comes from the record of an earlier run.
    #[arg(long)]
    pub recalled: bool,
    /// The command runs on a host that has no member.
    #[arg(long)]
    pub bastion: bool,
}

/// The configured archive, `/backups`. `/backups@80` is its restore point at revision 80.
#[derive(Clone, Debug, Parser)]
pub(super) struct ArchiveFacts {
    #[command(flatten)]
    pub data: History,
    /// Its cluster has succeeded the restored one with this ID.
    #[arg(long, value_parser = |text: &str| u64::from_str_radix(text, 16))]
    pub succeeds: Option<u64>,
    /// Its storage does not answer.
    #[arg(long)]
    pub unreachable: bool,
    /// It receives one revision a second: `live` ones as they are committed, or `late` ones from a journal.
    #[arg(long, value_parser = ["live", "late"])]
    pub receives: Option<String>,
    /// Its values are encrypted with a key that the API server no longer has.
    #[arg(long)]
    pub old_key: bool,
    /// This host has later writes that cannot be uploaded to it.
    #[arg(long)]
    pub omits: bool,
    /// A restore that is not compacted exceeds the quota.
    #[arg(long)]
    pub too_large: bool,
}

impl Facts {
    pub(super) fn parse<'a>(lines: impl Iterator<Item = &'a str>) -> Result<Self, String> {
        let mut stated = Vec::new();
        for line in lines {
            let (subjects, facts) = line.split_once(':').ok_or(format!("no colon in `{line}`"))?;
            stated.extend(subjects.split_whitespace().map(|subject| (subject, facts)));
        }
        let about = |subjects: &[&str]| -> Vec<_> {
            let lines = stated.iter().filter(|(subject, _)| subjects.contains(subject));
            lines.flat_map(|(_, facts)| facts.split_whitespace()).collect()
        };
        let cluster: ClusterFacts = parse(&about(&["cluster"]))?;
        let subjects = stated.iter().map(|(subject, _)| *subject);
        let has_archive = subjects.clone().any(|subject| subject == "archive");
        let archive = has_archive.then(|| parse(&about(&["archive"]))).transpose()?;
        let named = subjects.filter(|subject| !["all", "cluster", "archive"].contains(subject));
        let mut hosts = BTreeMap::new();
        for name in named.chain(cluster.members.iter().map(String::as_str)) {
            if !matches!(name.as_bytes(), [b'm', b'1'..=b'9']) {
                return Err(format!("unknown subject `{name}`"));
            }
            let is_member = cluster.members.iter().any(|member| member == name);
            let host = parse(&about(&[name, if is_member { "all" } else { name }]))?;
            hosts.insert(name.to_owned(), HostFacts { name: name.to_owned(), ..host });
        }
        Ok(Self { hosts, cluster, archive })
    }
}

fn parse<T: Parser>(facts: &[&str]) -> Result<T, String> {
    let flags = facts.iter().map(|fact| format!("--{fact}"));
    let command = T::command().no_binary_name(true).args_override_self(true);
    let matches = command.try_get_matches_from(flags).map_err(|error| error.to_string())?;
    T::from_arg_matches(&matches).map_err(|error| error.to_string())
}

impl History {
    /// The reply to a question about this copy. Each write has created one key.
    pub(super) fn answer(&self, request: HistoryRequest) -> HistoryReply {
        let mut reply = HistoryReply { revision: self.revision, ..HistoryReply::default() };
        match request {
            HistoryRequest::Revision => {}
            HistoryRequest::Sample { after, until } => {
                reply.position = Position::at(self.revision);
                for revision in after.max(self.compacted) + 1..=until.min(self.revision) {
                    reply.position.add_digest(revision, self.write_at(revision));
                }
            }
            HistoryRequest::Changes(after) => reply.keys.created = self.revision.abs_diff(after),
        }
        reply
    }

    /// A number that stands for the write at `revision`.
    pub(super) fn write_at(&self, revision: i64) -> u32 {
        self.fork.filter(|fork| revision > *fork).map_or(0, |fork| fork as u32 + 1)
    }
}
