//! Checks that etcd is reachable and permits a backup, without putting load on it.

use crate::runtime::calls::CallRunner;
use crate::runtime::error::Failure;
use rekindle_capture::snapshot::{foreign_endpoints, query_statuses_within};
use rekindle_client::{Client, EtcdFault};
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

/// Timeout for each member's status.
const STATUS_TIMEOUT: Duration = Duration::from_secs(2);

/// Returns a description of the cluster, or the reason why a backup would fail.
pub(crate) fn check_etcd(client: &Client) -> Result<String, Failure> {
    CallRunner::new(Arc::default())?.wait(check(client))
}

async fn check(client: &Client) -> Result<String, Failure> {
    let revision = client.linearizable_revision().await?;
    let list = client.known_members().await.ok();
    let all_members = match &list {
        Some(list) => Some(client.discover(list, STATUS_TIMEOUT).await),
        None => None,
    };
    let client = all_members.as_ref().unwrap_or(client);
    let answers = query_statuses_within(client, STATUS_TIMEOUT).await;
    let foreign =
        foreign_endpoints(client, &answers).map_err(|tie| Failure::usage(tie.to_string()))?;
    let members = client.members().iter().zip(&answers);
    let members = members.filter(|(member, _)| !foreign.contains(member.endpoint()));
    let reachable: Vec<_> =
        members.filter_map(|(member, it)| Some((member, it.status.as_ref().ok()?))).collect();
    // Newer servers also require the root role for the status request.
    let member = reachable.first().map(|(member, _)| *member).or(client.members().first());
    // HashKV requires the same role as a snapshot. etcd rejects a future revision before it reads any data.
    if let Some(member) = member
        && let Err(error) = member.hash_kv(i64::MAX).await
        && (reachable.is_empty()
            || matches!(
                error.etcd_fault(),
                Some(EtcdFault::PermissionDenied | EtcdFault::UserEmpty)
            ))
    {
        return Err(error.into());
    }
    let first = reachable
        .first()
        .map(|(member, status)| format!("{}, etcd {}, ", member.endpoint(), status.version));
    // A member can answer at several endpoints, such as loopback and its advertised URL.
    let ids: BTreeSet<_> = reachable.iter().map(|(_, status)| status.header.member_id).collect();
    let reached = match list.filter(|list| !list.is_from_proxy()) {
        Some(list) => format!(", reachable members: {} of {}", ids.len(), list.members.len()),
        None => String::new(),
    };
    Ok(format!("{}revision {revision}{reached}", first.unwrap_or_default()))
}
