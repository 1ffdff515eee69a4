//! The last step of a command that starts members: the cluster has no alarm, and accepts a write.
//!
//! A failed acceptance is only reported. The cluster is available, so nothing may be rolled back.

use crate::health::ObservedMember;
use crate::remedy::{Action, Remedy};
use rekindle_client::{
    Alarm, AlarmKind, Client, Compare, CompareIs, Error, EtcdFault, Op, Put, Txn,
};
use rekindle_ops::runtime::calls::CallRunner;
use rekindle_ops::runtime::error::Failure;
use rekindle_protocol::exit::Code;
use std::time::{Duration, Instant};

const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// The key of the test write. It is never created.
const TEST_KEY: &str = "rekindle-restore";

/// Checks the started voters `members`, and retries transient errors until `timeout`. Returns a sentence
/// for the result, which says whether the write could be tried.
///
/// # Errors
/// The cluster has an alarm, or accepts no write in time. [`failure_remedy`] is the advice for both.
pub(crate) fn accept(
    calls: &CallRunner,
    members: &Client,
    timeout: Duration,
) -> Result<String, Failure> {
    let deadline = Instant::now() + timeout;
    let why = loop {
        match calls.wait(async { Ok::<_, Failure>(attempt(members).await) })? {
            Ok(alarms) if alarms.is_empty() => {
                return Ok("The cluster has no alarm, and accepted a test write.".to_owned());
            }
            Ok(alarms) => {
                let listed: Vec<_> = alarms.iter().map(describe).collect();
                break format!("rejects writes because of an alarm: {}", listed.join(", "));
            }
            Err(error) if is_denied(&error) => {
                return Ok(format!(
                    "A test write was not tried, because it needs a user with the root role: {error}"
                ));
            }
            Err(error) if error.is_transient() && Instant::now() < deadline => {
                calls.sleep(POLL_INTERVAL)?;
            }
            Err(error) => break format!("did not accept a test write: {error}"),
        }
    };
    Err(Failure::new(Code::Failed, format!("the cluster is running, but {why}")))
}

pub(crate) fn failure_remedy() -> Remedy {
    remedy!["run ", Action::Doctor, ", which shows the cause and what to do"]
}

/// Returns the alarms. Without any, it also makes the test write.
async fn attempt(members: &Client) -> Result<Vec<Alarm>, Error> {
    let alarms = members.alarms().await?;
    if alarms.is_empty() {
        test_write(members).await?;
    }
    Ok(alarms)
}

fn describe(alarm: &Alarm) -> String {
    format!("{} of member {:x}", format!("{:?}", alarm.kind).to_uppercase(), alarm.member_id)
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
