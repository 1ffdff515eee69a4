//! Queries members for a snapshot source, and waits for lagging members to catch up.

use super::choose::{Candidate, MemberChoice, choose};
use rekindle_client::{Client, Endpoint, Member, Status};
use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::time::{Duration, Instant};

/// Interval for polling lagging members.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// The reason why no member can supply a snapshot.
#[derive(Debug, thiserror::Error)]
pub enum NoMemberError {
    /// No member has reached the cluster's revision.
    #[error(
        "no member has caught up with revision {floor}: the closest is {nearest}, at revision \
         {revision}"
    )]
    Lagging {
        /// The minimum revision required.
        floor: i64,
        /// The endpoint with the highest revision.
        nearest: Endpoint,
        /// The revision of the `nearest` endpoint.
        revision: i64,
    },
    /// The endpoints belong to different clusters.
    #[error(transparent)]
    MixedClusters(#[from] MixedClusters),
    /// No member is eligible.
    #[error("cannot take a snapshot from any member:{}", lines(.why))]
    NoneEligible {
        /// Each endpoint, with the reason why it cannot supply a snapshot.
        why: Vec<(Endpoint, String)>,
    },
}

/// Endpoints of two clusters respond at the same time. A restore cannot cause this, and the
/// intended cluster cannot be determined.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "endpoints {one} and {other} belong to different clusters; specify the endpoints of one \
     cluster only"
)]
pub struct MixedClusters {
    /// An endpoint of the first cluster.
    pub one: String,
    /// An endpoint of the second cluster.
    pub other: String,
}

/// Returns the endpoints whose cluster differs from that of most responding endpoints. `candidates`
/// is the result of [`query_statuses`].
///
/// # Errors
/// [`MixedClusters`] if two clusters have the same number of endpoints.
pub fn foreign_endpoints(
    client: &Client,
    candidates: &[Candidate],
) -> Result<Vec<Endpoint>, MixedClusters> {
    let mut clusters: BTreeMap<u64, Vec<&Endpoint>> = BTreeMap::new();
    for (member, candidate) in client.members().iter().zip(candidates) {
        if let Ok(status) = &candidate.status {
            clusters.entry(status.header.cluster_id).or_default().push(member.endpoint());
        }
    }
    let mut clusters: Vec<_> = clusters.into_values().collect();
    clusters.sort_by_key(|members| Reverse(members.len()));
    match &clusters[..] {
        [one, other, ..] if one.len() == other.len() => {
            let first = |members: &[&Endpoint]| members.first().map(ToString::to_string);
            let (one, other) = (first(one).unwrap_or_default(), first(other).unwrap_or_default());
            Err(MixedClusters { one, other })
        }
        _ => Ok(clusters.into_iter().skip(1).flatten().cloned().collect()),
    }
}

/// Marks the endpoints of other clusters as unavailable.
fn exclude_foreign(client: &Client, candidates: &mut [Candidate]) -> Result<(), MixedClusters> {
    let strangers = foreign_endpoints(client, candidates)?;
    for (member, candidate) in client.members().iter().zip(candidates) {
        if strangers.contains(member.endpoint()) {
            candidate.status = Err("the endpoint belongs to a different cluster".to_owned());
        }
    }
    Ok(())
}

fn lines(why: &[(Endpoint, String)]) -> String {
    why.iter().map(|(endpoint, why)| format!("\n  {endpoint}: {why}")).collect()
}

/// Queries the status of every member of the client.
pub async fn query_statuses(client: &Client) -> Vec<Candidate> {
    query_statuses_within(client, Duration::MAX).await
}

/// Like [`query_statuses`], with a timeout for each member.
pub async fn query_statuses_within(client: &Client, time: Duration) -> Vec<Candidate> {
    // Members are queried concurrently, so an unresponsive member does not delay the others.
    let ask = |member: &Member| {
        let member = member.clone();
        // The status includes alarms. Listing them separately would be a write through raft.
        tokio::spawn(async move { tokio::time::timeout(time, member.status()).await })
    };
    let asked: Vec<_> = client.members().iter().map(ask).collect();
    let mut answers = Vec::new();
    for answer in asked {
        let status = match answer.await {
            Ok(Err(late)) => Err(late.to_string()),
            Ok(Ok(status)) => status.map_err(|error| error.to_string()),
            Err(failed) => Err(failed.to_string()),
        };
        answers.push(Candidate { status });
    }
    answers
}

/// Returns the members whose revision is at least `floor`, best first. `first` is the result of
/// [`query_statuses`]. Waits up to `catch_up_timeout` for lagging members.
pub async fn pick(
    client: &Client,
    first: Vec<Candidate>,
    floor: i64,
    catch_up_timeout: Duration,
) -> Result<Vec<(Member, Status)>, NoMemberError> {
    let (deadline, mut candidates) = (Instant::now() + catch_up_timeout, first);
    loop {
        exclude_foreign(client, &mut candidates)?;
        match choose(&candidates, floor) {
            MemberChoice::Eligible(order) => {
                let member = |index: usize| {
                    let status = candidates.get(index)?.status.as_ref().ok()?.clone();
                    Some((client.members().get(index)?.clone(), status))
                };
                return Ok(order.into_iter().filter_map(member).collect());
            }
            MemberChoice::Lagging { .. } if Instant::now() < deadline => {
                tokio::time::sleep(POLL_INTERVAL).await;
                candidates = query_statuses(client).await;
            }
            MemberChoice::Lagging { nearest, revision } => match client.members().get(nearest) {
                Some(member) => {
                    let nearest = member.endpoint().clone();
                    return Err(NoMemberError::Lagging { floor, nearest, revision });
                }
                None => return Err(none_eligible_error(client, &candidates)),
            },
            MemberChoice::NoneEligible => return Err(none_eligible_error(client, &candidates)),
        }
    }
}

fn none_eligible_error(client: &Client, candidates: &[Candidate]) -> NoMemberError {
    let why = client.members().iter().zip(candidates).map(|(member, candidate)| {
        let why = match &candidate.status {
            Err(error) => error.clone(),
            Ok(_) => "the member has an active CORRUPT alarm. To copy its data for a comparison, \
                      use `etcdctl snapshot save`"
                .to_owned(),
        };
        (member.endpoint().clone(), why)
    });
    NoMemberError::NoneEligible { why: why.collect() }
}
