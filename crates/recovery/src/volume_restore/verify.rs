//! Verifies that every member serves the restored data.

use super::{USER_REMEDY, client_at};
use crate::acceptance::{is_denied, test_write};
use rekindle_client::{Client, Error, EtcdFault, HashKv, Member};
use rekindle_etcd::ClusterId;
use rekindle_ops::runtime::context::Context;
use rekindle_ops::runtime::error::Failure;
use rekindle_protocol::exit::Code;
use rekindle_protocol::restore_job::{Request, Restored};
use std::collections::BTreeSet;
use std::time::{Duration, Instant};

const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// A restored member. Its client has no other endpoint.
struct Target<'a> {
    name: &'a str,
    client: Client,
    member: Member,
}

impl Target<'_> {
    /// A starting member may return any error, so only a rejected user is final.
    fn failure(&self, error: &Error) -> Failure {
        let message = format!("member {}: {error}", self.name);
        match is_denied(error) {
            true => Failure::refused(message).remedy(USER_REMEDY),
            false => pending(message),
        }
    }

    /// The member's hash, or `None` if `revision` is already compacted.
    async fn hash(&self, revision: i64) -> Result<Option<HashKv>, Failure> {
        match self.member.hash_kv_at_head(revision).await {
            Err(error) if error.etcd_fault() == Some(EtcdFault::Compacted) => Ok(None),
            answer => answer.map(Some).map_err(|error| self.failure(&error)),
        }
    }
}

/// A failure after which the check is repeated.
fn pending(message: String) -> Failure {
    Failure::new(Code::Transient, message)
}

pub(super) fn verify(
    context: &Context,
    request: &Request,
    expected: Restored,
    timeout: Duration,
) -> Result<(), Failure> {
    let mut targets = Vec::new();
    for member in &request.members {
        let name = &*member.name;
        let no_url = || Failure::usage(format!("member {name} has no client URL"));
        let client = client_at(context, member.client_url.as_deref().ok_or_else(no_url)?)?;
        let member = client.members().first().cloned().ok_or_else(no_url)?;
        targets.push(Target { name, client, member });
    }
    let retry = Retry { context, started: Instant::now(), timeout };
    context.calls()?.wait(async {
        retry.until("every member responds", async || identify(&targets, expected).await).await?;
        retry
            .until("every member's HashKV matches", async || {
                compare_hashes(&targets, expected).await
            })
            .await?;
        retry.until("every member accepts a write", async || write(&targets).await).await
    })
}

/// Repeats checks until one shared timeout.
struct Retry<'a> {
    context: &'a Context,
    started: Instant,
    timeout: Duration,
}

impl Retry<'_> {
    async fn until(
        &self,
        goal: &str,
        check: impl AsyncFn() -> Result<(), Failure>,
    ) -> Result<(), Failure> {
        let mut logged = String::new();
        loop {
            let reason = match check().await {
                Ok(()) => break,
                Err(failure) if failure.code == Code::Transient => failure.message,
                Err(failure) => return Err(failure),
            };
            if self.started.elapsed() >= self.timeout {
                let seconds = self.timeout.as_secs();
                let message = format!("timed out after {seconds} s waiting until {goal}: {reason}");
                return Err(Failure::new(Code::Failed, message).remedy(
                    "check etcd's log. If etcd needs more time, create a new EtcdRestore with a \
                     higher spec.startTimeoutSeconds",
                ));
            }
            if reason != logged {
                self.context.info(format!("waiting until {goal}: {reason}"));
                logged = reason;
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        self.context.info(format!("check passed: {goal}"));
        Ok(())
    }
}

/// Checks that each URL leads to a different member of the restored cluster, and that it has quorum.
async fn identify(targets: &[Target<'_>], expected: Restored) -> Result<(), Failure> {
    let mut seen = BTreeSet::new();
    for target in targets {
        let (name, failure) = (target.name, |error| target.failure(&error));
        let header = target.member.status().await.map_err(failure)?.header;
        // DNS may still return the address of an old pod, so neither fault is final.
        if header.cluster_id != expected.cluster_id {
            return Err(pending(format!(
                "member {name} belongs to cluster {}, not to the restored cluster {}",
                ClusterId(header.cluster_id),
                ClusterId(expected.cluster_id)
            )));
        }
        if !seen.insert(header.member_id) {
            return Err(pending(format!("another member answers at the client URL of {name}")));
        }
        target.member.read_as_of_now().await.map_err(failure)?;
    }
    Ok(())
}

async fn compare_hashes(targets: &[Target<'_>], expected: Restored) -> Result<(), Failure> {
    let mut is_compacted = false;
    for target in targets {
        match target.hash(expected.revision).await? {
            Some(found) if found.hash == expected.hash => {}
            Some(found) if found.compact_revision <= expected.compact_revision => {
                return Err(mismatch(target.name, &found, "the restored data", expected.hash));
            }
            // A compaction since the restore changes the hash.
            _ => is_compacted = true,
        }
    }
    if is_compacted { compare_members(targets).await } else { Ok(()) }
}

/// Compares the members with each other at the current revision.
async fn compare_members(targets: &[Target<'_>]) -> Result<(), Failure> {
    let Some(first) = targets.first() else { return Ok(()) };
    let revision = first.client.linearizable_revision().await;
    let revision = revision.map_err(|error| first.failure(&error))?;
    let compacting = || pending("a compaction is in progress".to_owned());
    let reference = first.hash(revision).await?.ok_or_else(compacting)?;
    for target in targets.iter().skip(1) {
        target.member.read_as_of_now().await.map_err(|error| target.failure(&error))?;
        let found = target.hash(revision).await?;
        let found = found.filter(|found| found.compact_revision == reference.compact_revision);
        let found = found.ok_or_else(compacting)?;
        if found.hash != reference.hash {
            return Err(mismatch(target.name, &found, first.name, reference.hash));
        }
    }
    Ok(())
}

fn mismatch(name: &str, found: &HashKv, other: &str, hash: u32) -> Failure {
    let message = format!(
        "HashKV mismatch: {name} reports {} at revision {}, but {other} has {hash}",
        found.hash, found.revision
    );
    Failure::new(Code::BadData, message)
        .remedy("create a new EtcdRestore with another restore point")
}

/// Sends each member a test write.
async fn write(targets: &[Target<'_>]) -> Result<(), Failure> {
    for target in targets {
        test_write(&target.client).await.map_err(|error| target.failure(&error))?;
    }
    Ok(())
}
