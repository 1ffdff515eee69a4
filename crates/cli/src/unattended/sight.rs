//! Checks from this host whether the cluster has a leader.

use super::Host;
use crate::failure::Failure;
use rekindle_client::{Client, Error, Member, Role, Status};
use rekindle_recovery::unattended::{Epoch, Sight};
use std::collections::BTreeSet;
use std::time::{Duration, SystemTime};
use tokio::task::JoinSet;
use tokio::time::timeout;

/// Timeout of a status request. A member answers it from memory.
const ANSWER_WITHIN: Duration = Duration::from_secs(2);
const UPTIME: &str = "/proc/uptime";

/// Tracks the last epoch in which a leader was seen. Leader checks are more frequent than ledger
/// reads, so a cluster may gain and lose a leader between two reads.
#[derive(Debug, Default)]
pub(super) struct Leaders {
    /// The epoch that was open at the last ledger read.
    open: Option<Epoch>,
    seen: Option<Epoch>,
}

impl Leaders {
    /// Records that the cluster has a leader now.
    pub(super) fn see(&mut self) {
        self.seen = self.open;
    }

    /// Records the open epoch from a fresh ledger read, and returns whether a leader was seen in
    /// it.
    pub(super) fn seen_in(&mut self, open: Epoch) -> bool {
        self.open = Some(open);
        self.seen == self.open
    }
}

impl Host {
    /// Queries all members, and returns whether the cluster has been leaderless for the whole
    /// timeout. A leader that any member reports counts, because this host may be cut off.
    pub(super) fn look(&mut self) -> Result<bool, Failure> {
        let client = &self.client;
        let (sight, versions) = self.calls.wait(async { Ok::<_, Failure>(ask(client).await) })?;
        // Even if no member answers this host, a changing local database shows that a quorum is
        // committing writes.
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

/// Describes the rest of the boot grace period, if any. Right after a boot, members usually
/// reconnect without help.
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

    /// A leader that appears and disappears between two ledger reads must count. Otherwise an
    /// administrator is wrongly alerted that the cluster never came up.
    #[test]
    fn a_cluster_that_served_for_less_than_a_minute_has_served() {
        let mut leaders = Leaders::default();
        assert!(!leaders.seen_in(Epoch(6)));
        leaders.see();
        assert!(leaders.seen_in(Epoch(6)));
        // A leader in an earlier epoch says nothing about the new one.
        assert!(!leaders.seen_in(Epoch(7)));
    }
}
