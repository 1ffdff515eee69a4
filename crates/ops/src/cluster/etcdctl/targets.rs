//! The endpoints that `endpoint` and `defrag` act on.

use crate::access::cluster::{DEFAULT_ENDPOINT, connect, env_var, etcdctl_var};
use crate::runtime::calls::CallRunner;
use crate::runtime::context::Context;
use crate::runtime::error::Failure;
use crate::runtime::options::ConnectOptions;
use rekindle_client::{Endpoint, Error, Member};

/// One endpoint.
pub(super) struct EndpointTarget {
    /// The endpoint as the user wrote it, else its URL.
    pub name: String,
    pub member: Member,
}

/// The given endpoints or, with `--cluster`, the client URLs of all members. Members that are down
/// are included, so that they are reported.
pub(super) fn resolve_targets(
    context: &Context,
    options: &ConnectOptions,
    calls: &CallRunner,
) -> Result<Vec<EndpointTarget>, Failure> {
    let client = connect(context, options)?.client;
    let mut members = client.members().to_vec();
    let typed = options.endpoints.clone().or_else(|| etcdctl_var(&env_var, "ENDPOINTS"));
    let mut names = vec![typed.unwrap_or_else(|| DEFAULT_ENDPOINT.to_owned())];
    if options.cluster {
        let list = calls.wait(client.known_members())?;
        let urls: Vec<_> = list.members.iter().flat_map(|it| it.client_urls.clone()).collect();
        let position = |member: &Member| urls.iter().position(|url| has_url(member, url));
        let advertised = client.advertised(&list);
        if !advertised.is_empty() {
            members.retain(|member| position(member).is_some());
        }
        members.extend(advertised);
        members.sort_by_key(position);
        names = urls;
    }
    let target = |member: Member| {
        let name = names.iter().flat_map(|it| it.split(',')).find(|name| has_url(&member, name));
        let name = name.map_or_else(|| member.endpoint().to_string(), |it| it.trim().to_owned());
        EndpointTarget { name, member }
    };
    Ok(members.into_iter().map(target).collect())
}

fn has_url(member: &Member, url: &str) -> bool {
    let endpoint = member.endpoint();
    Endpoint::parse(url, endpoint.is_tls()).is_ok_and(|parsed| parsed == *endpoint)
}

/// Sends a request to all targets at once. The answers are in the order of the targets.
pub(super) fn query_all<T>(
    calls: &CallRunner,
    targets: &[EndpointTarget],
    query: impl AsyncFn(&Member) -> Result<T, Error>,
) -> Result<Vec<Result<T, Error>>, Failure> {
    let queries = targets.iter().map(|target| query(&target.member));
    calls.wait(async { Ok::<_, Failure>(futures_util::future::join_all(queries).await) })
}
