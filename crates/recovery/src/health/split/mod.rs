//! Finds endpoints that claim to be one cluster, but are several. Copies of one data directory have
//! the same cluster ID and member IDs, so only answers that contradict each other tell them apart.

mod evidence;

use super::observe::EndpointProbe;
use evidence::{Answer, Series};
pub(crate) use evidence::{Side, Split};
use rekindle_client::{Identity, Member, Status};
use rekindle_ops::member_hashes::{SCAN_TIME_MAX, estimate_scan_time};
use std::time::Duration;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

/// Number of consecutive rounds of requests in which a contradiction must hold, and their interval.
const ROUNDS: usize = 3;
const ROUND_INTERVAL: Duration = Duration::from_millis(100);

/// An endpoint to compare, and what it is asked for.
#[derive(Clone)]
struct Target {
    member: Member,
    /// The endpoint's status in the health check.
    status: Status,
    /// Whether the endpoint served a linearizable read in the health check.
    is_serving: bool,
    /// Whether the user gave this endpoint and another one with the same member ID.
    has_twin: bool,
    /// Whether such an endpoint has the same revision too.
    has_equal_twin: bool,
}

/// Compares the endpoints that answered the health check. A healthy cluster is asked only once.
/// `within` is the timeout of each step, after which an endpoint is left out.
pub(super) async fn find_split(
    members: &[Member],
    probes: &[EndpointProbe],
    within: Duration,
) -> Option<Split> {
    let new = |target: Target| {
        let endpoint = target.member.endpoint().to_string();
        (target, Series { endpoint, answers: Vec::new() })
    };
    let mut asked: Vec<_> = targets(members, probes).into_iter().map(new).collect();
    let mut split = None;
    for round in 0..ROUNDS {
        if asked.len() < 2 {
            return None;
        }
        if round > 0 {
            sleep(ROUND_INTERVAL).await;
        }
        // Every first status is read before any endpoint is asked again.
        let first = ask_all(asked, within, |(target, series)| async move {
            Some((target.member.status().await.ok()?, target, series))
        });
        asked = ask_all(first.await, within, |(before, target, mut series)| async move {
            series.answers.push(target.answer(before).await?);
            Some((target, series))
        })
        .await;
        split = Some(Split::find(asked.iter().map(|(_, series)| series))?);
    }
    split
}

/// A proxy is left out, because it may answer from its cache.
fn targets(members: &[Member], probes: &[EndpointProbe]) -> Vec<Target> {
    let direct = members.iter().zip(probes).filter(|(_, probe)| !probe.is_proxy);
    let answered =
        direct.filter_map(|(member, probe)| Some((member, probe, probe.status.as_ref().ok()?)));
    let given = answered.clone().filter(|(member, ..)| member.expected().is_none());
    let target = |(member, probe, status): (&Member, &EndpointProbe, &Status)| {
        let mut twins = given.clone().filter(|(other, _, theirs)| {
            member.expected().is_none()
                && other.endpoint() != member.endpoint()
                && theirs.header.member_id == status.header.member_id
        });
        Target {
            member: member.clone(),
            status: status.clone(),
            is_serving: probe.read.is_ok(),
            has_twin: twins.clone().next().is_some(),
            has_equal_twin: twins.any(|(.., twin)| twin.header.revision == status.header.revision),
        }
    };
    answered.map(target).collect()
}

/// Runs `ask` for all items at once, and returns the answers that arrive in time, in their order.
async fn ask_all<T, A, F>(items: Vec<T>, within: Duration, ask: impl Fn(T) -> F) -> Vec<A>
where
    A: Send + 'static,
    F: Future<Output = Option<A>> + Send + 'static,
{
    let mut requests = JoinSet::new();
    for (number, item) in items.into_iter().enumerate() {
        let request = timeout(within, ask(item));
        requests.spawn(async move { Some((number, request.await.ok()??)) });
    }
    let mut answers: Vec<_> = requests.join_all().await.into_iter().flatten().collect();
    answers.sort_by_key(|(number, _)| *number);
    answers.into_iter().map(|(_, answer)| answer).collect()
}

impl Target {
    /// `None` if the status fails, or if the endpoint passes its requests to several members.
    async fn answer(&self, before: Status) -> Option<Answer> {
        let member = &self.member;
        let read =
            if self.is_serving { member.linearizable_header().await.ok().flatten() } else { None };
        let (after, list) = tokio::join!(member.status(), member.known_members());
        let (after, list) = (after.ok()?, list.ok());
        let headers = [before.header, after.header].into_iter().chain(read);
        let mut headers = headers.chain(list.as_ref().map(|list| list.header));
        if headers.any(|header| Identity::from(header) != self.status.header.into()) {
            return None;
        }
        let started =
            if self.has_twin { member.start_time(after.header.member_id).await } else { None };
        Some(Answer {
            is_current: read.is_some(),
            members: list.map(|list| list.members),
            started,
            hash: self.hash(&after).await,
            before,
            after,
        })
    }

    /// The HashKV and its compact revision. A scan blocks writes, so only a small database that
    /// receives none is scanned.
    async fn hash(&self, status: &Status) -> Option<(u32, i64)> {
        let revision = self.status.header.revision;
        if !self.has_equal_twin
            || status.header.revision != revision
            || estimate_scan_time(&self.member, status).await.ok()? >= SCAN_TIME_MAX
        {
            return None;
        }
        let hash = self.member.hash_kv_at_head(revision).await.ok()?;
        let is_own = Identity::from(hash.header) == status.header.into();
        is_own.then_some((hash.hash, hash.compact_revision))
    }
}
