//! Determines which cluster the given endpoints belong to, and how to reach it while they are down.
//! [`Client::discover`] verifies every endpoint that was not given.

use crate::context::Context;
use crate::error::Failure;
use rekindle_capture::snapshot::{foreign_endpoints, query_statuses_within};
use rekindle_client::{Client, Membership};
use rekindle_protocol::health::STATE_FILE;
use serde::Deserialize;
use std::time::Duration;

/// Timeout for an endpoint to report its identity.
const IDENTIFY_TIMEOUT: Duration = Duration::from_secs(2);

/// The part of the health state file that lists the members.
#[derive(Deserialize)]
struct HealthState {
    format: u32,
    #[serde(default)]
    membership: Membership,
}

/// The members that this host's agent remembers of the configured cluster; empty without `--config`.
pub fn cached_members(context: &Context) -> Membership {
    let bytes = context.state_dir().and_then(|state| std::fs::read(state.join(STATE_FILE)).ok());
    let state = bytes.and_then(|bytes| serde_json::from_slice::<HealthState>(&bytes).ok());
    let state = state.filter(|state| state.format == Membership::STATE_FORMAT);
    state.map(|state| state.membership).unwrap_or_default()
}

/// Adds the remembered members if no given endpoint responds. A given endpoint that responds always
/// determines the cluster, because a restore changes the cluster ID.
pub async fn with_cached_members(context: &Context, given: Client) -> Client {
    let Some(list) = cached_members(context).remembered_list(&given) else { return given };
    if query_statuses_within(&given, IDENTIFY_TIMEOUT).await.iter().any(|it| it.status.is_ok()) {
        return given;
    }
    let client = given.discover(&list, IDENTIFY_TIMEOUT).await;
    if client.members().len() > given.members().len() {
        context.warn("no configured endpoint is reachable; using other members of the cluster");
    }
    client
}

/// A client for exactly one cluster: [`with_cached_members`], minus the endpoints whose cluster ID
/// differs from the majority's. Such an endpoint could otherwise receive a failed-over request, or
/// supply the member list.
pub async fn single_cluster_client(context: &Context, given: Client) -> Result<Client, Failure> {
    let client = with_cached_members(context, given).await;
    if client.members().len() == 1 {
        return Ok(client);
    }
    let answers = query_statuses_within(&client, IDENTIFY_TIMEOUT).await;
    let others =
        foreign_endpoints(&client, &answers).map_err(|tie| Failure::usage(tie.to_string()))?;
    for endpoint in &others {
        context.warn(format!("ignoring {endpoint}: it belongs to another cluster"));
    }
    Ok(client.only(|endpoint| !others.contains(endpoint))?)
}
