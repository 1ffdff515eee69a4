//! Determines which cluster the given endpoints belong to, and how to reach it while they are down.
//! [`Client::discover`] verifies every endpoint that was not given.

use crate::runtime::context::Context;
use crate::runtime::error::Failure;
use rekindle_capture::snapshot::{foreign_endpoints, query_statuses_within};
use rekindle_client::{Client, Membership};
use rekindle_protocol::health::STATE_FILE;
use serde::Deserialize;
use std::time::Duration;

/// Timeout for an endpoint to report its identity.
pub(crate) const IDENTIFY_TIMEOUT: Duration = Duration::from_secs(2);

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

/// Adds the remembered members if no given voter responds. A given endpoint that responds always
/// determines the cluster, because a restore changes the cluster ID.
pub async fn with_cached_members(context: &Context, given: Client) -> Client {
    let Some(list) = cached_members(context).remembered_list(&given) else { return given };
    let answers = query_statuses_within(&given, IDENTIFY_TIMEOUT).await;
    let mut statuses = answers.iter().filter_map(|answer| answer.status.as_ref().ok());
    if statuses.any(|it| !it.is_learner || it.header.cluster_id != list.header.cluster_id) {
        return given;
    }
    let client = given.discover(&list, IDENTIFY_TIMEOUT).await;
    if client.members().len() > given.members().len() {
        let why = match answers.iter().any(|answer| answer.status.is_ok()) {
            true => "only a learner responds at the configured endpoints",
            false => "no configured endpoint is reachable",
        };
        context.warn(format!(
            "{why}; using other members of the cluster, at their last known addresses"
        ));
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
        context.warn(format!("ignoring {endpoint}: it belongs to a different cluster"));
    }
    Ok(client.only(|endpoint| !others.contains(endpoint))?)
}
