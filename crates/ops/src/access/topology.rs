//! Checks what is behind the given endpoints: a gRPC proxy instead of a member, or data in the v2 store.

use crate::runtime::context::Context;
use crate::runtime::error::Failure;
use rekindle_client::{Client, Endpoint, Member};
use std::time::Duration;
use tokio::task::JoinSet;
use tokio::time::timeout;

/// Time after which a silent endpoint is presumed to be a member that is down.
const PROBE_TIMEOUT: Duration = Duration::from_secs(2);

/// The warning about a member whose v2 store is in use.
pub const V2_KEYS_WARNING: &str =
    "the cluster has keys that were written with the v2 API. Backups do not include them";
/// Advice for [`V2_KEYS_WARNING`].
pub const V2_KEYS_REMEDY: &str =
    "back up the v2 keys separately, or migrate the applications that use them to the v3 API";

/// Removes `etcd grpc-proxy` endpoints from the client of a command that needs real members. A proxy
/// hides the members, picks one for each request, may restrict keys to a namespace, and supports
/// neither watch progress requests nor the promotion of a learner.
///
/// # Errors
/// Every endpoint is a proxy.
pub async fn without_proxies(
    context: &Context,
    client: Client,
    command: &str,
) -> Result<Client, Failure> {
    let is_proxy = |member: Member| async move { member.is_grpc_proxy(PROBE_TIMEOUT).await };
    let proxies = endpoints_where(&client, is_proxy).await;
    let Some(proxy) = proxies.first() else { return Ok(client) };
    let members = client.only(|endpoint| !proxies.contains(endpoint)).map_err(|_| {
        Failure::refused(format!(
            "{proxy} is a gRPC proxy, not an etcd member: `rekindle {command}` needs a direct connection"
        ))
        .remedy(
            "set --endpoints to the members' client URLs, which are in the proxy's own --endpoints; \
             `rekindle save` works through a proxy",
        )
    })?;
    for proxy in &proxies {
        context.warn(format!("ignoring {proxy}: it is a gRPC proxy, not an etcd member"));
    }
    Ok(members)
}

/// Warns once if a member has keys in the v2 store. Errors are ignored.
pub async fn warn_of_v2_keys(context: &Context, client: &Client) {
    let has_keys = |member: Member| async move {
        match timeout(PROBE_TIMEOUT / 2, member.status()).await {
            Ok(Ok(status)) => member.has_v2_keys(&status).await,
            _ => false,
        }
    };
    if !endpoints_where(client, has_keys).await.is_empty() {
        context.warn(format!("{V2_KEYS_WARNING}. To protect them, {V2_KEYS_REMEDY}"));
    }
}

/// Runs `test` on all endpoints concurrently, and returns those that pass.
async fn endpoints_where<F>(client: &Client, test: impl Fn(Member) -> F) -> Vec<Endpoint>
where
    F: Future<Output = bool> + Send + 'static,
{
    let mut tests = JoinSet::new();
    for member in client.members() {
        let (endpoint, passes) = (member.endpoint().clone(), test(member.clone()));
        tests.spawn(async move { passes.await.then_some(endpoint) });
    }
    tests.join_all().await.into_iter().flatten().collect()
}
