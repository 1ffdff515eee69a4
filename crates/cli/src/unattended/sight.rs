//! Whether anybody leads the cluster, as this host sees it.

use super::Host;
use crate::failure::Failure;
use rekindle_client::{Client, Error, Member, Role, Status};
use rekindle_recovery::unattended::{Epoch, Sight};
use std::collections::BTreeSet;
use std::time::{Duration, SystemTime};
use tokio::task::JoinSet;
use tokio::time::timeout;

/// How long a member has to say whether it knows a leader: it does so from memory.
const ANSWER_WITHIN: Duration = Duration::from_secs(2);
const UPTIME: &str = "/proc/uptime";

/// In which epoch somebody was seen to lead. That is looked at more often than the store is read: in between a cluster may begin
/// to serve, and stop again.
#[derive(Debug, Default)]
pub(super) struct Leaders {
    /// The epoch that was open when the store was last read.
    open: Option<Epoch>,
    seen: Option<Epoch>,
}

impl Leaders {
    /// Somebody leads.
    pub(super) fn see(&mut self) {
        self.seen = self.open;
    }

    /// Whether anybody was seen to lead in the epoch that is open now, as the store has just said.
    pub(super) fn seen_in(&mut self, open: Epoch) -> bool {
        self.open = Some(open);
        self.seen == self.open
    }
}

impl Host {
    /// Asks all members; whether nobody has led for long enough. A leader that anybody knows is one: this host may be the one
    /// that is cut off.
    pub(super) fn look(&mut self) -> Result<bool, Failure> {
        let client = &self.client;
        let (sight, versions) = self.calls.wait(async { Ok::<_, Failure>(ask(client).await) })?;
        // Nobody answers this host: others may be answered. A database in which something is committed has a quorum.
        let written = self.last_written();
        let is_written = written.is_some() && self.written.is_some() && written != self.written;
        self.written = written;
        let sight = match sight {
            Sight::Seen { term: 0, .. } if is_written => Sight::Barred,
            sight => sight,
        };
        if let Sight::Seen { is_led: true, .. } = sight {
            let listed =
                async { Ok::<_, Failure>(timeout(ANSWER_WITHIN, client.member_list()).await) };
            let listed = self.calls.wait(listed)?;
            if let Ok(Ok(listed)) = listed {
                let is_new = |member: &&rekindle_client::MemberInfo| {
                    member.role == Role::Learner || member.client_urls.is_empty()
                };
                let coming = listed.members.iter().find(is_new).map(|member| {
                    format!(
                        "a member ({}) was being added when the cluster last had a leader",
                        member.peer_urls.join(",")
                    )
                });
                let several = (versions.len() > 1).then(|| {
                    let versions = versions.into_iter().collect::<Vec<_>>();
                    format!(
                        "etcd was being upgraded (versions {}) when the cluster last had a leader",
                        versions.join(", ")
                    )
                });
                self.unrest = Some(coming.or(several));
            }
        }
        Ok(self.patience.look(self.began.elapsed(), sight))
    }
}

impl Host {
    fn last_written(&self) -> Option<SystemTime> {
        let database = self.here.place.data_dir.join("member/snap/db");
        std::fs::metadata(database).and_then(|found| found.modified()).ok()
    }
}

async fn ask(client: &Client) -> (Sight, BTreeSet<String>) {
    let mut asked = JoinSet::new();
    for member in client.members() {
        let member: Member = member.clone();
        asked.spawn(async move { timeout(ANSWER_WITHIN, member.status()).await });
    }
    let answers: Vec<Result<Status, Error>> =
        asked.join_all().await.into_iter().filter_map(Result::ok).collect();
    let statuses: Vec<_> = answers.iter().filter_map(|it| it.as_ref().ok()).collect();
    let versions = statuses.iter().map(|status| status.version.clone()).collect();
    let is_led = statuses.iter().any(|status| status.leader != 0);
    let is_barred =
        |answer: &Result<Status, Error>| answer.as_ref().is_err_and(|error| !error.is_transient());
    if !is_led && answers.iter().any(is_barred) {
        return (Sight::Barred, versions);
    }
    let term = statuses.iter().map(|status| status.raft_term).max().unwrap_or_default();
    let index = statuses.iter().map(|status| status.raft_index).max().unwrap_or_default();
    (Sight::Seen { is_led, term, index }, versions)
}

/// Right after a boot etcds find each other by themselves.
pub(super) fn why_not_yet(after_boot: Duration) -> Option<String> {
    let text = std::fs::read_to_string(UPTIME).ok()?;
    let up = Duration::try_from_secs_f64(text.split(' ').next()?.parse().ok()?).ok()?;
    let left = after_boot.checked_sub(up).filter(|left| !left.is_zero())?;
    Some(format!(
        "this host has just booted, and the boot grace period ends in {} s",
        left.as_secs() + 1
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// It began to serve after the store was read, and stopped before that was read again: a human was asked why it does not.
    #[test]
    fn a_cluster_that_served_for_less_than_a_minute_has_served() {
        let mut leaders = Leaders::default();
        assert!(!leaders.seen_in(Epoch(6)));
        leaders.see();
        assert!(leaders.seen_in(Epoch(6)));
        // That was before the next decision, and says nothing of what came of it.
        assert!(!leaders.seen_in(Epoch(7)));
    }
}
