//! Makes one attempt to change the membership.

use super::Change;
use crate::acceptance::clear_alarm_of_discarded;
use rekindle_client::{Client, EtcdFault, MemberInfo, Role};
use rekindle_ops::runtime::error::Failure;
use rekindle_protocol::exit::Code;
use std::time::Duration;
use tokio::time::timeout;

/// Timeout for the members to identify themselves in the search for the leader.
const DISCOVER_TIMEOUT: Duration = Duration::from_secs(2);
/// Timeout of one status query in that search.
const STATUS_TIMEOUT: Duration = Duration::from_millis(700);

/// Succeeds if the change has been made, also by an earlier attempt whose response was lost. The
/// failure is transient if another attempt may succeed.
pub(super) async fn apply(client: &Client, change: &Change) -> Result<(), Failure> {
    let attempt = match change {
        Change::Remove(id) => client.member_remove(*id).await,
        Change::AddLearner(urls) => client.member_add(urls.clone(), Role::Learner).await.map(drop),
        // With authentication, a follower of etcd 3.4, or of 3.5 before 3.5.28, cannot forward this.
        Change::Promote(id) => {
            find_leader(client, *id).await.as_ref().unwrap_or(client).member_promote(*id).await
        }
        Change::UpdatePeerUrls(id, urls) => client.member_update(*id, urls.clone()).await,
        Change::ClearAlarm(id) => clear_alarm_of_discarded(client, *id).await.map(drop),
    };
    let Err(error) = attempt else { return Ok(()) };
    if client.member_list().await.is_ok_and(|list| is_done(change, &list.members)) {
        return Ok(());
    }
    Err(match (change, error.etcd_fault()) {
        // etcd derives a member ID from the peer URLs and the current second, so the ID can equal
        // that of the member just removed.
        (Change::AddLearner(_), Some(EtcdFault::MemberNotFound))
        | (Change::Promote(_), Some(EtcdFault::LearnerNotReady)) => {
            Failure::new(Code::Transient, error.to_string())
        }
        _ => error.into(),
    })
}

fn is_done(change: &Change, members: &[MemberInfo]) -> bool {
    let mut members = members.iter();
    match change {
        Change::Remove(id) => members.all(|member| member.id != *id),
        Change::AddLearner(urls) => members.any(|member| member.peer_urls == *urls),
        Change::Promote(id) => members.any(|member| member.id == *id && member.role == Role::Voter),
        Change::UpdatePeerUrls(id, urls) => members.any(|it| it.id == *id && it.peer_urls == *urls),
        Change::ClearAlarm(_) => false,
    }
}

/// A client for the leader alone. The learner is not asked, because it may be receiving a snapshot.
async fn find_leader(client: &Client, learner: u64) -> Option<Client> {
    let mut list = client.known_members().await.ok()?;
    let own =
        list.members.iter().filter(|it| it.id == learner).flat_map(|it| it.client_urls.clone());
    let own: Vec<_> = own.collect();
    list.members.retain(|member| member.id != learner);
    let all = client.discover(&list, DISCOVER_TIMEOUT).await;
    for member in all.members().iter().filter(|it| !own.contains(&it.endpoint().to_string())) {
        if let Ok(Ok(status)) = timeout(STATUS_TIMEOUT, member.status()).await
            && status.leader == status.header.member_id
            && status.header.cluster_id == list.header.cluster_id
        {
            return all.only(|endpoint| endpoint == member.endpoint()).ok();
        }
    }
    None
}
