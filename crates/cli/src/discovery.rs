//! Determines which cluster the given endpoints belong to, and how to reach it while they are down.
//! [`Client::discover`] verifies every endpoint that was not given.

use crate::configured;
use crate::failure::Failure;
use rekindle_agent::health::STATE_FILE;
use rekindle_agent::snapshot::{ask_all_within, strangers};
use rekindle_client::Client;
use rekindle_recovery::health::{History, Membership};
use std::time::Duration;

/// Timeout for an endpoint to report its identity.
const IDENTIFY_TIMEOUT: Duration = Duration::from_secs(2);

/// The members that this host's agent remembers of the configured cluster; empty without `--config`.
pub(crate) fn remembered() -> Membership {
    let bytes = configured::state().and_then(|state| std::fs::read(state.join(STATE_FILE)).ok());
    bytes.and_then(|bytes| History::parse(&bytes)).unwrap_or_default().membership
}

/// Adds the remembered members if no given endpoint responds. A given endpoint that responds always
/// determines the cluster, because a restore changes the cluster ID.
pub(crate) async fn or_remembered(given: Client) -> Client {
    let Some(list) = remembered().list(&given) else { return given };
    if ask_all_within(&given, IDENTIFY_TIMEOUT).await.iter().any(|it| it.status.is_ok()) {
        return given;
    }
    let client = given.discover(&list, IDENTIFY_TIMEOUT).await;
    if client.members().len() > given.members().len() {
        eprintln!(
            "warning: no configured endpoint is reachable; using other members of the cluster"
        );
    }
    client
}

/// A client for exactly one cluster: [`or_remembered`], minus the endpoints whose cluster ID
/// differs from the majority's. Such an endpoint could otherwise receive a failed-over request, or
/// supply the member list.
pub(crate) async fn one_cluster(given: Client) -> Result<Client, Failure> {
    let client = or_remembered(given).await;
    if client.members().len() == 1 {
        return Ok(client);
    }
    let answers = ask_all_within(&client, IDENTIFY_TIMEOUT).await;
    let others = strangers(&client, &answers).map_err(|tie| Failure::usage(tie.to_string()))?;
    for endpoint in &others {
        eprintln!("warning: ignoring {endpoint}: it belongs to another cluster");
    }
    Ok(client.only(|endpoint| !others.contains(endpoint))?)
}
