//! When and with which settings a member without data joins a running cluster.

use crate::member::LocalMember;
use crate::plan::members::share_url;
use crate::plan::reconfigure::{ClusterAnswer, ListedMember};
use rekindle_ops::restore::data_dir::peer_urls::is_same_peer;
use rekindle_ops::runtime::context::Context;
use rekindle_ops::runtime::error::Failure;
use std::time::{Duration, Instant};

/// Time that each earlier member has to start, as a multiple of `--peer-timeout`.
const PEER_TIMEOUTS_PER_TURN: u32 = 4;

/// Waits until the members that join before this one have started, and returns the last member
/// list. The wait is limited, because their hosts may be off.
///
/// A joining etcd asks every member for its version before it answers such requests itself. Two
/// that join at once therefore wait for each other, and etcd 3.4 has no timeout for this request.
pub(super) fn wait_for_turn(
    context: &Context,
    local: &LocalMember,
    peer_timeout: Duration,
    mut answer: ClusterAnswer,
    query_again: impl Fn() -> Result<ClusterAnswer, Failure>,
) -> Result<ClusterAnswer, Failure> {
    let own_urls = listed_peer_urls(&local.peer_urls, &answer);
    let earlier = earlier_members(&answer, &own_urls);
    if earlier.is_empty() {
        return Ok(answer);
    }
    let turns = u32::try_from(earlier.len()).unwrap_or(u32::MAX);
    let limit = peer_timeout.saturating_mul(PEER_TIMEOUTS_PER_TURN.saturating_mul(turns));
    context.info(format!(
        "{}: members join one at a time. Waiting up to {} s for {} to start",
        local.name,
        limit.as_secs(),
        earlier.join(", ")
    ));
    let began = Instant::now();
    while began.elapsed() < limit && !earlier_members(&answer, &own_urls).is_empty() {
        // A query without an answer does not undo the evidence that a cluster exists.
        if let serving @ ClusterAnswer::Serving { .. } = query_again()? {
            answer = serving;
        }
    }
    Ok(answer)
}

/// The names of the members that join before the one with `own_urls`. Empty if that one does not join.
fn earlier_members(answer: &ClusterAnswer, own_urls: &[String]) -> Vec<String> {
    let ClusterAnswer::Serving { members, .. } = answer else { return Vec::new() };
    let joining = members.iter().filter(|member| !member.has_started);
    let Some(own) = joining.clone().find(|it| share_url(&it.peer_urls, own_urls)) else {
        return Vec::new();
    };
    joining.filter(|it| (&it.name, it.id) < (&own.name, own.id)).map(name_of).collect()
}

/// A member that was added has no name until it starts.
fn name_of(member: &ListedMember) -> String {
    if member.name.is_empty() { format!("m{:x}", member.id) } else { member.name.clone() }
}

/// This member's peer URLs as the cluster lists them, which may be by name instead of by address.
pub(super) fn listed_peer_urls(own_urls: &[String], answer: &ClusterAnswer) -> Vec<String> {
    let ClusterAnswer::Serving { members, .. } = answer else { return own_urls.to_vec() };
    if members.iter().any(|member| share_url(&member.peer_urls, own_urls)) {
        return own_urls.to_vec();
    }
    let listed = members.iter().flat_map(|member| &member.peer_urls);
    listed.filter(|url| own_urls.iter().any(|own| is_same_peer(own, url))).cloned().collect()
}

pub(super) fn join_settings(
    local: &LocalMember,
    own_urls: &[String],
    answer: &ClusterAnswer,
) -> Vec<(&'static str, String)> {
    let ClusterAnswer::Serving { members, .. } = answer else { return Vec::new() };
    let pairs = members.iter().flat_map(|it| {
        let own = share_url(&it.peer_urls, own_urls);
        let name = if own { local.name.clone() } else { name_of(it) };
        it.peer_urls.iter().map(move |url| format!("{name}={url}"))
    });
    vec![
        ("initial-cluster", pairs.collect::<Vec<_>>().join(",")),
        ("initial-cluster-state", "existing".to_owned()),
    ]
}
