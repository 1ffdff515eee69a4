//! Determines whether the cluster is serving requests, as seen from this host and from each
//! member's host.
//!
//! Invariant: a cluster never counts as unavailable only because this host cannot reach it.

use super::Recovery;
use crate::health::{ObservedCluster, ObservedMember};
use crate::member::{Availability, HostReport};
use crate::remedy::Action;
use rekindle_ops::error::Failure;
use rekindle_os::advice;

impl Recovery<'_> {
    /// The highest revision at which any host sees the cluster serve. `None` only if it certainly
    /// does not serve.
    pub(super) fn serving_revision(&self, reports: &[HostReport]) -> Result<Option<i64>, Failure> {
        let (observed, _) = self.observe()?;
        let from_hosts = reports.iter().filter_map(|report| match report.availability {
            Some(Availability::Serves(revision)) => Some(revision),
            _ => None,
        });
        match observed.revision().into_iter().chain(from_hosts).max() {
            Some(revision) => Ok(Some(revision)),
            None if observed.members.iter().any(ObservedMember::is_serving) => Err(Failure::refused(
                "the cluster is serving requests, but its revision is unknown because it requires \
                 authentication",
            )
            .remedy("add --user and the correct password, or set both in the configuration")),
            None => self.ensure_queries_allowed(reports, &observed).map(|()| None),
        }
    }

    /// Refuses if a running member rejects our queries, because it may still serve other clients.
    fn ensure_queries_allowed(
        &self,
        reports: &[HostReport],
        observed: &ObservedCluster,
    ) -> Result<(), Failure> {
        let has_answered = |report: &HostReport| {
            let mut members = observed.members.iter();
            members.any(|member| {
                let answers =
                    member.probes.iter().any(|probe| probe.status.is_ok() && !probe.is_rejected);
                answers && member.peer_urls.iter().any(|url| report.peer_urls.contains(url))
            })
        };
        for (host, report) in self.hosts.iter().zip(reports) {
            if let Some(Availability::Barred(why)) = &report.availability
                && report.is_running
                && !has_answered(report)
            {
                return Err(Failure::refused(format!(
                "cannot determine whether the cluster is serving requests: etcd is running on {}, \
                 but the query failed: {why}",
                report.name
            ))
            .remedy(
                advice!("check --cacert, --cert, --key and --user, here and in that host's \
                    configuration (", host.suggest("doctor", Action::Doctor.purpose()), " gives details). If the cluster cannot be queried at \
                    all, add --allow-healthy-cluster")
            ));
            }
        }
        Ok(())
    }
}
