//! The requests of a recovery to etcd. A member's host can make them for a coordinating host that
//! cannot reach the cluster.

mod history;
mod membership;
mod view;

use crate::acceptance::{accept, hashes_agree};
pub(crate) use crate::health::Proof;
use crate::health::observe;
pub(crate) use history::{Write, has_last, is_compacted, relation_to_cluster};
use rekindle_archive::position::Relation;
use rekindle_client::{Client, EtcdFault};
use rekindle_ops::runtime::calls::CallRunner;
use rekindle_ops::runtime::error::Failure;
use serde::{Deserialize, Serialize};
use std::time::Duration;
pub(crate) use view::{ClusterView, MemberState, MemberView, Responder};

/// A request that changes nothing. Its reply is the [`Reply`] named here.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) enum Query {
    /// Queries all members within this time: `Cluster`.
    Observe(Duration),
    /// Lists the members through the quorum: `Done`.
    Reach,
    /// The revision of a linearizable read: `Revision`.
    Revision,
    /// Whether all endpoints have the same HashKV: `Flag`.
    HashesAgree,
    /// Whether the cluster has another history than the one with these writes: `Flag`.
    Lacks(Vec<Write>),
    /// How a copy at this revision, with these writes, relates to the cluster: `Relation`.
    Compare(i64, Vec<Write>),
    /// The HashKV of the first endpoint at this revision: `Hash`.
    Hash(i64),
    /// Checks that there is no alarm, and that a write is accepted within this time: `Text`.
    Accept(Duration),
}

/// A change of the membership. Each is safe to repeat. A number is a member ID.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) enum Change {
    Remove(u64),
    AddLearner(Vec<String>),
    Promote(u64),
    UpdatePeerUrls(u64, Vec<String>),
    /// Clears the CORRUPT alarm of a removed member, if all endpoints have the same HashKV.
    ClearAlarm(u64),
}

/// A query or a change, for some endpoints.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) enum Request {
    /// Without endpoints, the host's own are used.
    Query(Vec<String>, Query),
    Change(Vec<String>, Change),
}

/// The reply to a [`Request`].
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) enum Reply {
    Done,
    Flag(bool),
    Revision(i64),
    Relation(Relation),
    Text(String),
    Cluster(ClusterView),
    Hash { cluster: u64, member: u64, hash: u32, compact_revision: i64 },
}

/// Makes one request. `client` supplies the connection settings.
pub(crate) fn call(
    calls: &CallRunner,
    client: &Client,
    request: &Request,
) -> Result<Reply, Failure> {
    let (Request::Query(endpoints, _) | Request::Change(endpoints, _)) = request;
    let chosen = || client.with_more(endpoints)?.only(|it| endpoints.contains(&it.to_string()));
    let chosen = (!endpoints.is_empty()).then(chosen).transpose()?;
    let client = chosen.as_ref().unwrap_or(client);
    let query = match request {
        Request::Query(_, query) => query,
        Request::Change(_, change) => {
            return calls.wait(membership::apply(client, change)).map(|()| Reply::Done);
        }
    };
    Ok(match query {
        Query::Observe(within) => {
            let observed = async { Ok::<_, Failure>(observe(client, *within).await) };
            Reply::Cluster(ClusterView::of(&calls.wait(observed)?))
        }
        Query::Reach => calls.wait(client.member_list()).map(|_| Reply::Done)?,
        Query::Revision => Reply::Revision(calls.wait(client.linearizable_revision())?),
        Query::HashesAgree => Reply::Flag(calls.wait(hashes_agree(client))?),
        Query::Lacks(writes) => Reply::Flag(calls.wait(history::lacks(client, writes))?),
        Query::Compare(revision, writes) => {
            Reply::Relation(calls.wait(relation_to_cluster(client, *revision, writes))?)
        }
        Query::Hash(revision) => {
            let member = client.members().first().ok_or_else(|| Failure::usage("no endpoint"))?;
            let hash = async { Ok::<_, Failure>(member.hash_kv_at_head(*revision).await) };
            let found = calls.wait(hash)?.map_err(|error| match error.etcd_fault() {
                Some(EtcdFault::Compacted) => Failure {
                    message: format!(
                        "the HashKV check was skipped, because clients have already written, and \
                         etcd cannot hash the compacted revision {revision}. This is not a sign \
                         of corruption"
                    ),
                    ..Failure::from(error)
                },
                _ => Failure::from(error),
            })?;
            Reply::Hash {
                cluster: found.header.cluster_id,
                member: found.header.member_id,
                hash: found.hash,
                compact_revision: found.compact_revision,
            }
        }
        Query::Accept(timeout) => Reply::Text(accept(calls, client, *timeout)?),
    })
}
