//! Members that a snapshot can be taken from, waited for while they catch up.

use super::choose::{Candidate, Choice, choose};
use rekindle_client::{Client, Endpoint, Member, Status};
use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::time::{Duration, Instant};

/// How often members that are behind are asked again.
const ASK_AGAIN: Duration = Duration::from_millis(50);

/// Why there is none.
#[derive(Debug, thiserror::Error)]
pub enum NoMember {
    /// None is as far as the cluster was.
    #[error(
        "no member has caught up with revision {floor}: the closest is {nearest}, at revision \
         {revision}"
    )]
    Behind {
        /// What was asked for.
        floor: i64,
        /// The one that is nearest to it.
        nearest: Endpoint,
        /// Its revision.
        revision: i64,
    },
    /// They are not all of one cluster.
    #[error(transparent)]
    Strangers(#[from] Strangers),
    /// None can give one.
    #[error("cannot take a snapshot from any member:{}", lines(.why))]
    Nobody {
        /// Of each why.
        why: Vec<(Endpoint, String)>,
    },
}

/// Endpoints that answer at the same time are of two clusters: no restore brings that about, and nobody can tell which is meant.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "endpoints {one} and {other} belong to different clusters; specify the endpoints of one \
     cluster only"
)]
pub struct Strangers {
    /// One of them.
    pub one: String,
    /// One of the other cluster.
    pub other: String,
}

/// Endpoints that are of another cluster than most of those that answer; `candidates` is what [`ask_all`] has said.
///
/// # Errors
/// [`Strangers`] where as many are of one as of another.
pub fn strangers(client: &Client, candidates: &[Candidate]) -> Result<Vec<Endpoint>, Strangers> {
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
            Err(Strangers { one, other })
        }
        _ => Ok(clusters.into_iter().skip(1).flatten().cloned().collect()),
    }
}

/// Those of another cluster are as good as not there.
fn leave_out_strangers(client: &Client, candidates: &mut [Candidate]) -> Result<(), Strangers> {
    let strangers = strangers(client, candidates)?;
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

/// What every member that a client knows says of itself.
pub async fn ask_all(client: &Client) -> Vec<Candidate> {
    ask_all_within(client, Duration::MAX).await
}

/// The same, where none is waited for longer than this.
pub async fn ask_all_within(client: &Client, time: Duration) -> Vec<Candidate> {
    // One that does not answer delays no other.
    let ask = |member: &Member| {
        let member = member.clone();
        // Alarms come with it: to ask for them would be a write, through raft.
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

/// Members that are at a revision or beyond, the best first. `first` is what [`ask_all`] has said; those
/// that are behind have so much time to catch up.
///
/// # Errors
/// [`NoMember`].
pub async fn pick(
    client: &Client,
    first: Vec<Candidate>,
    floor: i64,
    patience: Duration,
) -> Result<Vec<(Member, Status)>, NoMember> {
    let (deadline, mut candidates) = (Instant::now() + patience, first);
    loop {
        leave_out_strangers(client, &mut candidates)?;
        match choose(&candidates, floor) {
            Choice::From(order) => {
                let member = |index: usize| {
                    let status = candidates.get(index)?.status.as_ref().ok()?.clone();
                    Some((client.members().get(index)?.clone(), status))
                };
                return Ok(order.into_iter().filter_map(member).collect());
            }
            Choice::Behind { .. } if Instant::now() < deadline => {
                tokio::time::sleep(ASK_AGAIN).await;
                candidates = ask_all(client).await;
            }
            Choice::Behind { nearest, revision } => match client.members().get(nearest) {
                Some(member) => {
                    let nearest = member.endpoint().clone();
                    return Err(NoMember::Behind { floor, nearest, revision });
                }
                None => return Err(nobody(client, &candidates)),
            },
            Choice::Nobody => return Err(nobody(client, &candidates)),
        }
    }
}

fn nobody(client: &Client, candidates: &[Candidate]) -> NoMember {
    let why = client.members().iter().zip(candidates).map(|(member, candidate)| {
        let why = match &candidate.status {
            Err(error) => error.clone(),
            Ok(status) if status.is_learner => "the member is a learner".to_owned(),
            Ok(_) => "the member has an active CORRUPT alarm".to_owned(),
        };
        (member.endpoint().clone(), why)
    });
    NoMember::Nobody { why: why.collect() }
}
