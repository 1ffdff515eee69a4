//! The last step of a command that starts members: the cluster has no alarm, and accepts a write.
//!
//! A failed acceptance is only reported. The cluster is available, so nothing may be rolled back.

use crate::health::{ObservedCluster, ObservedMember};
use crate::remedy::{Action, Remedy};
use rekindle_client::{
    Alarm, AlarmKind, Client, Compare, CompareIs, Error, EtcdFault, Op, Put, Txn,
};
use rekindle_ops::calls::CallRunner;
use rekindle_ops::error::Failure;
use rekindle_os::advice::Advice;
use rekindle_protocol::exit::Code;
use std::time::{Duration, Instant};

const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// The key of the test write. It is never created.
const TEST_KEY: &str = "rekindle-restore";

/// Checks a cluster whose members have been started.
pub(crate) struct Acceptance<'a> {
    pub calls: &'a CallRunner,
    /// Supplies the connection settings.
    pub client: &'a Client,
    /// The cluster, without the answers of any other.
    pub observed: &'a ObservedCluster,
    /// The ID of a member that this command removed, and whose data it discarded.
    pub discarded_member: Option<u64>,
    /// How long transient errors are retried.
    pub timeout: Duration,
    /// Completes a remedy with the flags of the command.
    pub advise: &'a dyn Fn(&Remedy) -> Advice,
}

impl Acceptance<'_> {
    /// Returns a sentence for the result, which says whether the write could be tried.
    ///
    /// # Errors
    /// The cluster has an alarm, or accepts no write in time.
    pub(crate) fn check(&self) -> Result<String, Failure> {
        let members = serving_voters(self.client, self.observed.members.iter())?;
        let deadline = Instant::now() + self.timeout;
        loop {
            let attempt =
                self.calls.wait(async { Ok::<_, Failure>(self.attempt(&members).await) })?;
            match attempt {
                Ok(alarms) if alarms.is_empty() => {
                    return Ok("The cluster has no alarm, and accepted a test write.".to_owned());
                }
                Ok(alarms) => return Err(self.alarm_failure(&alarms)),
                Err(error) if is_denied(&error) => {
                    return Ok(format!(
                        "A test write was not tried, because it needs a user with the root role: \
                         {error}"
                    ));
                }
                Err(error) if error.is_transient() && Instant::now() < deadline => {
                    self.calls.sleep(POLL_INTERVAL)?;
                }
                Err(error) => {
                    let message = format!("the cluster is running, but accepted no write: {error}");
                    let remedy = (self.advise)(&remedy!["run ", Action::Check, " for details"]);
                    return Err(Failure::new(Code::Failed, message).remedy(remedy));
                }
            }
        }
    }

    fn voters(&self) -> impl Iterator<Item = &ObservedMember> {
        self.observed.members.iter().filter(|member| member.is_voter)
    }

    /// Returns the alarms that remain. Without any, it also makes the test write.
    async fn attempt(&self, members: &Client) -> Result<Vec<Alarm>, Error> {
        let mut alarms = members.alarms().await?;
        if let Some(id) = self.discarded_member.filter(|id| *id != 0)
            && self.voters().all(ObservedMember::is_serving)
            && clear_alarm_of_discarded(members, id).await?
        {
            alarms = members.alarms().await?;
        }
        if alarms.is_empty() {
            test_write(members).await?;
        }
        Ok(alarms)
    }

    fn alarm_failure(&self, alarms: &[Alarm]) -> Failure {
        let describe = |alarm: &Alarm| {
            let kind = format!("{:?}", alarm.kind).to_uppercase();
            format!("{kind} of member {:x}", alarm.member_id)
        };
        let listed: Vec<_> = alarms.iter().map(describe).collect();
        let message = format!(
            "the cluster is running, but rejects writes because of an alarm: {}",
            listed.join(", ")
        );
        let remedy = remedy!["run ", Action::Doctor, ", which shows how to clear the alarm"];
        Failure::new(Code::Failed, message).remedy((self.advise)(&remedy))
    }
}

/// A client with one endpoint for each available voter among `members`.
pub(crate) fn serving_voters<'a>(
    client: &Client,
    members: impl Iterator<Item = &'a ObservedMember>,
) -> Result<Client, Failure> {
    let serving = members.filter(|member| member.is_voter && member.is_serving());
    let endpoints: Vec<_> =
        serving.filter_map(|member| Some(member.best_probe()?.endpoint.clone())).collect();
    let all = client.with_more(endpoints.clone())?;
    Ok(all.only(|endpoint| endpoints.contains(&endpoint.to_string()))?)
}

/// Clears the CORRUPT alarm of a member that was removed and whose data was discarded, if `members`
/// agree. They must be all remaining voters. Returns whether it has cleared an alarm.
pub(crate) async fn clear_alarm_of_discarded(
    members: &Client,
    member_id: u64,
) -> Result<bool, Error> {
    let obsolete = Alarm { member_id, kind: AlarmKind::Corrupt };
    let clears = members.alarms().await?.contains(&obsolete) && hashes_agree(members).await?;
    if clears {
        members.disarm(obsolete).await?;
    }
    Ok(clears)
}

/// Whether all members have the same data. A CORRUPT alarm blocks writes, so the data is constant.
pub(crate) async fn hashes_agree(members: &Client) -> Result<bool, Error> {
    let mut hashes = Vec::new();
    for member in members.members() {
        let found = member.hash_kv(0).await?;
        hashes.push((found.revision, found.compact_revision, found.hash));
    }
    hashes.dedup();
    Ok(hashes.len() == 1)
}

/// Sends a put whose condition never holds. It is committed through raft, and rejected during an
/// alarm, like any write, but it changes neither a key nor the revision.
pub(crate) async fn test_write(client: &Client) -> Result<(), Error> {
    let never = Compare::version(TEST_KEY, CompareIs::Less, 0);
    let txn = Txn::new().when(never).then(Op::Put(Put::new(TEST_KEY, "")));
    client.txn(txn).await.map(drop)
}

/// Whether etcd rejected the user or the client certificate's identity.
pub(crate) fn is_denied(error: &Error) -> bool {
    use EtcdFault::{AuthFailed, PermissionDenied, UserEmpty};
    matches!(error.etcd_fault(), Some(AuthFailed | PermissionDenied | UserEmpty))
}
