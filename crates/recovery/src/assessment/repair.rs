//! Takes the advice for a lost host, and for one that has returned, from the planner of `replace`.

use crate::engine::{RealWorld, Replacement};
use crate::health::{Finding, FindingKind, ObservedCluster, ObservedMember};
use crate::member::LocalMember;
use crate::plan::members::share_url;
use crate::remedy::{Action, recover_cluster, turn_host_off};
use rekindle_client::Client;
use rekindle_ops::runtime::context::Context;

/// Corrects the advice of the `findings` about members that are down beside a quorum. `local` is this
/// host's member. No other host is contacted.
pub(crate) fn advise_on_hosts<'a>(
    context: &Context,
    client: &Client,
    observed: &ObservedCluster,
    local: Option<&LocalMember>,
    findings: impl Iterator<Item = &'a mut Finding>,
) {
    if !observed.members.iter().any(ObservedMember::is_serving) {
        return;
    }
    let mut archives = context.cluster().into_iter().flat_map(|cluster| &cluster.archives);
    let has_host_files = archives.any(|archive| archive.host_files.is_some());
    for finding in findings.filter(|finding| finding.kind == FindingKind::Down) {
        let is_meant = |member: &&ObservedMember| finding.member == Some(member.label());
        let Some(member) = observed.members.iter().find(is_meant) else { continue };
        if !member.is_listed() {
            let preview = |local| RealWorld::preview_replacement(context, local, client, observed);
            if local.map(preview) == Some(Replacement::NameIsTaken) {
                finding.remedy = turn_host_off();
            }
        } else if has_host_files
            && !local.is_some_and(|local| share_url(&local.peer_urls, &member.peer_urls))
            && RealWorld::can_replace_host(context, client, observed, &member.peer_urls)
        {
            let replace =
                remedy!["the host is lost, set up a fresh one, and run ", Action::ReplaceHost];
            // A host that refuses connections is running.
            finding.remedy = match observed.proof(member) {
                Some(_) => remedy![finding.remedy.clone(), ". If ", replace],
                None => remedy!["if ", replace, ". If the host is running, ", recover_cluster()],
            };
        }
    }
}
