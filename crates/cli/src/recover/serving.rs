//! Determines whether the cluster is serving requests, as seen from this host and from each
//! member's host.
//!
//! Invariant: a cluster never counts as unavailable only because this host cannot reach it.

use super::Recovery;
use super::backup::Backup;
use crate::failure::Failure;
use crate::member::{Asked, Seen};
use rekindle_recovery::health::{Observed, ObservedMember};

impl Recovery<'_> {
    /// The highest revision at which any host sees the cluster serve. `None` only if it certainly
    /// does not serve.
    pub(super) fn serves(&self, seen: &[Seen]) -> Result<Option<i64>, Failure> {
        let (observed, _) = self.observe()?;
        let there = seen.iter().filter_map(|it| match it.asked {
            Some(Asked::Serves(revision)) => Some(revision),
            _ => None,
        });
        match observed.revision().into_iter().chain(there).max() {
            Some(revision) => Ok(Some(revision)),
            None if observed.members.iter().any(ObservedMember::serves) => Err(Failure::refused(
                "the cluster is serving requests, but its revision is unknown because it requires \
                 authentication",
            )
            .remedy("add --user and the correct password, or set both in the configuration")),
            None => check_it_can_be_asked(seen, &observed).map(|()| None),
        }
    }

    pub(super) fn check_it_does_not_serve(
        &self,
        seen: &[Seen],
        backup: Option<&Backup>,
    ) -> Result<(), Failure> {
        let begun = seen.iter().any(|it| it.restored_from.is_some());
        if begun || self.args.although_it_serves {
            return Ok(());
        }
        let Some(revision) = self.serves(seen)? else { return Ok(()) };
        Err(match backup.filter(|backup| backup.revision > revision) {
            Some(backup) => Failure::refused(format!(
                "the cluster is serving requests at revision {revision}, but the backup has \
                 revision {}. The cluster was started empty or from older data",
                backup.revision
            ))
            .remedy("add --allow-healthy-cluster to restore the cluster from the backup"),
            None => {
                Failure::refused(format!("the cluster is serving requests (revision {revision})"))
                    .remedy(
                        "run `rekindle replace` if only one member is lost. A replacement loses no \
                     data. To restore from a backup anyway, add --allow-healthy-cluster",
                    )
            }
        })
    }
}

/// Refuses if a running member rejects our queries, because it may still serve other clients.
fn check_it_can_be_asked(seen: &[Seen], observed: &Observed) -> Result<(), Failure> {
    let has_answered = |it: &Seen| {
        let mut members = observed.members.iter();
        members.any(|member| {
            let answers = member.seen.iter().any(|seen| seen.status.is_ok() && !seen.barred);
            answers && member.peer_urls.iter().any(|url| it.peer_urls.contains(url))
        })
    };
    for it in seen.iter().filter(|it| it.runs && !has_answered(it)) {
        if let Some(Asked::Barred(why)) = &it.asked {
            return Err(Failure::refused(format!(
                "cannot determine whether the cluster is serving requests: etcd is running on {}, \
                 but the query failed: {why}",
                it.name
            ))
            .remedy(
                "check --cacert, --cert, --key and --user, here and in that host's \
                     configuration (`rekindle doctor` gives details). If the cluster cannot be \
                     queried at all, add --allow-healthy-cluster",
            ));
        }
    }
    Ok(())
}
