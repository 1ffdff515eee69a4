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
        let members = self.serving_members()?;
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

    /// A client with one endpoint for each available voting member.
    fn serving_members(&self) -> Result<Client, Failure> {
        let serving = self.voters().filter(|member| member.is_serving());
        let endpoints: Vec<_> =
            serving.filter_map(|member| Some(member.best_probe()?.endpoint.clone())).collect();
        let all = self.client.with_more(endpoints.clone())?;
        Ok(all.only(|endpoint| endpoints.contains(&endpoint.to_string()))?)
    }

    fn voters(&self) -> impl Iterator<Item = &ObservedMember> {
        self.observed.members.iter().filter(|member| member.is_voter)
    }

    /// Returns the alarms that remain. Without any, it also makes the test write.
    async fn attempt(&self, members: &Client) -> Result<Vec<Alarm>, Error> {
        let mut alarms = members.alarms().await?;
        let discarded = self.discarded_member.filter(|id| *id != 0);
        let obsolete = discarded.map(|member_id| Alarm { member_id, kind: AlarmKind::Corrupt });
        if let Some(obsolete) = obsolete.filter(|alarm| alarms.contains(alarm))
            && self.voters().all(ObservedMember::is_serving)
            && hashes_agree(members).await?
        {
            members.disarm(obsolete).await?;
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

/// Whether all members have the same data. A CORRUPT alarm blocks writes, so the data is constant.
async fn hashes_agree(members: &Client) -> Result<bool, Error> {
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
