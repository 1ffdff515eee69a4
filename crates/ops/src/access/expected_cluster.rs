//! Refuses to back up a cluster only because it answers while the intended one is down.
//!
//! A cluster that has most of the given endpoints is the intended one. Any other cluster needs
//! evidence that it is the one that was backed up before, or that it was restored in its place.

use super::discovery::IDENTIFY_TIMEOUT;
use super::spool::host_spools;
use crate::runtime::context::Context;
use crate::runtime::error::{Failure, suggest};
use rekindle_archive::ancestry::peer_urls;
use rekindle_archive::{Archive, HistoryEvent, RestoreNote};
use rekindle_capture::KnownClusters;
use rekindle_capture::snapshot::{foreign_endpoints, query_statuses_within};
use rekindle_client::{Client, Endpoint, MemberInfo};
use rekindle_etcd::ClusterId;
use rekindle_os::advice;
use rekindle_os::url::canonical_address;
use std::path::Path;

/// The cluster that answers at the given endpoints.
struct Responder {
    cluster: ClusterId,
    /// The given endpoints at which it answers.
    endpoints: Vec<Endpoint>,
    /// The IDs of the members that answer.
    member_ids: Vec<u64>,
    /// The given endpoints that do not answer.
    silent: Vec<Endpoint>,
}

/// Checks that the cluster that answers is the one to back up, and records its endpoints in `spool`.
/// `archives` are opened only if the endpoints leave a doubt. Passes if no cluster answers.
///
/// # Errors
/// Nothing shows that the cluster is the intended one, or the user interrupts.
pub fn ensure_expected_cluster(
    context: &Context,
    client: &Client,
    spool: &Path,
    archives: impl Iterator<Item = Result<Archive, Failure>>,
) -> Result<(), Failure> {
    let given: Vec<_> = client.given().map(|member| member.endpoint().clone()).collect();
    if given.len() < 2 {
        return Ok(());
    }
    let (calls, client) = (context.calls()?, client.disconnected());
    let Some(found) = calls.wait(async { Ok::<_, Failure>(Responder::find(&client).await) })?
    else {
        return Ok(());
    };
    let known = KnownClusters::read(spool);
    // The cluster itself, and the one that it has replaced at its endpoints.
    let is_same = |cluster: ClusterId| {
        cluster == found.cluster || found.endpoints.iter().any(|it| known.at(it) == Some(cluster))
    };
    let absent = found.silent.iter().filter_map(|it| known.at(it)).find(|it| !is_same(*it));
    let is_known = absent.is_none() && found.endpoints.iter().any(|it| known.at(it).is_some());
    if !is_known && !found.silent.is_empty() && found.endpoints.len() * 2 <= given.len() {
        let own = client.only(|endpoint| found.endpoints.contains(endpoint))?;
        let list = calls.wait(async { Ok::<_, Failure>(own.known_members().await) })?;
        let members = list.map(|list| list.members).unwrap_or_default();
        let doubt = Doubt { found: &found, members: &members, absent, given: given.len() };
        if !doubt.is_resolved(context, spool, archives) {
            return Err(found.refusal());
        }
    }
    KnownClusters::record(spool, found.cluster, &given, |endpoint| {
        found.endpoints.contains(endpoint)
            || found.silent.contains(endpoint) && known.at(endpoint).is_some_and(is_same)
    });
    Ok(())
}

impl Responder {
    /// The cluster with the most endpoints. `None` if none answers at a given endpoint, or after a tie.
    async fn find(client: &Client) -> Option<Self> {
        let answers = query_statuses_within(client, IDENTIFY_TIMEOUT).await;
        let foreign = foreign_endpoints(client, &answers).ok()?;
        let mut cluster = None;
        let (mut endpoints, mut member_ids, mut silent) = (Vec::new(), Vec::new(), Vec::new());
        for (member, answer) in client.members().iter().zip(&answers) {
            let endpoint = member.endpoint().clone();
            match &answer.status {
                _ if member.expected().is_some() || foreign.contains(&endpoint) => {}
                Ok(status) => {
                    cluster = Some(ClusterId(status.header.cluster_id));
                    endpoints.push(endpoint);
                    member_ids.push(status.header.member_id);
                }
                Err(_) => silent.push(endpoint),
            }
        }
        Some(Self { cluster: cluster?, endpoints, member_ids, silent })
    }

    fn refusal(&self) -> Failure {
        let join =
            |list: &[Endpoint]| Vec::from_iter(list.iter().map(ToString::to_string)).join(",");
        let (answering, silent) = (join(&self.endpoints), join(&self.silent));
        Failure::refused(format!(
            "unknown cluster at {answering}: its ID is {}, and nothing shows that it is the \
             cluster to back up. These endpoints are unreachable: {silent}",
            self.cluster
        ))
        .remedy(advice!(
            "run ",
            suggest::check_cluster(),
            format!(
                " to see the members. Start the members that are down. If {answering} is the right \
                 cluster, remove the other endpoints from --endpoints or from the configuration"
            )
        ))
    }
}

/// A cluster that answers at no more than half of the given endpoints, and not at a known one.
struct Doubt<'a> {
    found: &'a Responder,
    /// Its member list; empty if that is unavailable.
    members: &'a [MemberInfo],
    /// The other cluster that this host has backed up at the silent endpoints.
    absent: Option<ClusterId>,
    /// The number of given endpoints.
    given: usize,
}

impl Doubt<'_> {
    fn is_resolved(
        &self,
        context: &Context,
        spool: &Path,
        archives: impl Iterator<Item = Result<Archive, Failure>>,
    ) -> bool {
        let note = RestoreNote::find(&host_spools(context, Some(spool)), self.found.cluster);
        if self.lists_most_endpoints() || note.is_some_and(|note| note.copy_of.is_none()) {
            return true;
        }
        let verdicts = archives.map(|archive| self.verdict_of(&archive?));
        let verdicts: Vec<_> = verdicts.map(|verdict| verdict.unwrap_or(Some(false))).collect();
        if verdicts.iter().any(Option::is_some) {
            return verdicts.contains(&Some(true));
        }
        // Nothing was backed up before. A new archive must not begin with a cluster that is too
        // small for the endpoints.
        let is_too_small = !self.members.is_empty() && self.members.len() * 2 < self.given;
        self.absent.is_none() && (verdicts.is_empty() || !is_too_small)
    }

    /// Whether the cluster has most of the given endpoints, counting those of its silent members.
    fn lists_most_endpoints(&self) -> bool {
        let others = self.members.iter().filter(|it| !self.found.member_ids.contains(&it.id));
        let listed: Vec<_> =
            others.flat_map(|it| &it.client_urls).map(|url| canonical_address(url)).collect();
        let is_listed = |it: &&Endpoint| listed.contains(&canonical_address(&it.to_string()));
        let own = self.found.endpoints.len() + self.found.silent.iter().filter(is_listed).count();
        own * 2 > self.given
    }

    /// Whether an archive shows that the cluster is its own. `None` if it has no backups.
    fn verdict_of(&self, archive: &Archive) -> Result<Option<bool>, Failure> {
        let cluster = self.found.cluster;
        let bases = archive.list()?.bases;
        if bases.is_empty() {
            return Ok(None);
        }
        let records = archive.history_records()?.valid;
        let record = records.iter().rfind(|record| record.cluster == cluster);
        let is_restored = record.is_some_and(|record| {
            matches!(
                record.event,
                HistoryEvent::Restore | HistoryEvent::Origin | HistoryEvent::Start
            )
        });
        let newest_of = |cluster| bases.iter().rfind(|base| base.header.facts.cluster == cluster);
        let expected = self.absent.and_then(newest_of).or(newest_of(cluster)).or(bases.last());
        let shares_member = expected.is_some_and(|base| {
            let (facts, urls) = (&base.header.facts, peer_urls(archive, base).unwrap_or_default());
            let is_shared = |member: &MemberInfo| {
                member.id == facts.member.0 || member.peer_urls.iter().any(|url| urls.contains(url))
            };
            facts.cluster == cluster || self.members.iter().any(is_shared)
        });
        Ok(Some(is_restored || shares_member))
    }
}
