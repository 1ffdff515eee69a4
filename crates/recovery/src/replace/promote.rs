//! Promotes the learner. With authentication on, a follower of etcd 3.4, or of 3.5 before 3.5.28, cannot
//! forward the request, so it goes to the leader.

use super::{Replacement, STATUS_TIMEOUT};
use rekindle_client::{Client, Error, EtcdFault};
use rekindle_ops::error::Failure;
use rekindle_protocol::exit::Code;
use std::time::{Duration, Instant};
use tokio::time::timeout;

/// Timeout for the members to identify themselves in the search for the leader.
const DISCOVER_TIMEOUT: Duration = Duration::from_secs(2);

impl Replacement<'_> {
    /// Retries until the learner has caught up, and prints each new reason why it has not.
    pub(super) fn promote(&self, id: u64) -> Result<(), Failure> {
        let deadline = Instant::now() + self.options.catch_up;
        let (mut leader, mut last_error) = (None, String::new());
        loop {
            let promoted = self.calls.wait(async {
                if leader.is_none() {
                    leader = find_leader(&self.client, id).await;
                }
                Ok::<_, Failure>(leader.as_ref().unwrap_or(&self.client).member_promote(id).await)
            })?;
            let error = match promoted {
                Ok(()) | Err(Error::Etcd { fault: EtcdFault::NotLearner, .. }) => return Ok(()),
                Err(error @ Error::Etcd { fault: EtcdFault::LearnerNotReady, .. }) => {
                    error.to_string()
                }
                Err(error) if error.is_transient() => match leader.take() {
                    Some(_) => error.to_string(),
                    None => format!("{error} (the leader is not reachable from this host)"),
                },
                Err(error) => return Err(error.into()),
            };
            if Instant::now() >= deadline {
                let message = format!(
                    "the learner did not catch up with the cluster within {:?}: {error}",
                    self.options.catch_up
                );
                return Err(Failure::new(Code::Transient, message)
                    .remedy("check etcd's log, then run the same command again to resume"));
            }
            if error != last_error {
                self.context.info(format!("  waiting: {error}"));
                last_error = error;
            }
            self.sleep()?;
        }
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
