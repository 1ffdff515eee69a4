//! Checks that the restored members' peer URLs are free. A restored member's own URL must be
//! unused. The other URLs may be used only by members of the same new cluster, restored on their
//! own hosts.

use super::target::RestoreSettings;
use crate::runtime::calls::CallRunner;
use crate::runtime::error::Failure;
use crate::runtime::error::suggest;
use crate::source::{Source, SourceKind};
use rekindle_client::{AtPeerUrl, Timeouts, at_peer_url};
use rekindle_datadir::Target;
use rekindle_etcd::{Cluster, ClusterId, Member};
use rekindle_os::advice;
use rekindle_os::advice::Advice;
use rekindle_protocol::exit::Code;
use std::sync::Arc;

/// Refuses to restore `targets`, which are members of `cluster`, if another cluster responds at any
/// peer URL, or if anything responds at a target's own URL.
///
/// If the members reuse the source's IDs (`reuses_ids`), the old cluster has the same cluster ID,
/// so any response is a conflict.
pub(super) fn check(
    cluster: &Cluster,
    reuses_ids: bool,
    targets: &[Target],
    settings: &RestoreSettings,
    source: &Source,
) -> Result<(), Failure> {
    // Nothing has been changed yet, so Ctrl-C can simply end the process.
    let calls = CallRunner::new(Arc::default())?;
    let urls = cluster
        .members
        .iter()
        .flat_map(|member| member.peer_urls.iter().map(move |url| (member, url.as_str())));
    let found =
        calls.wait(probe_peer_urls(urls.clone().map(|(_, url)| url.to_owned()), settings))?;
    let has_started = |member: &Member| {
        let own = found.iter().filter_map(|found| match found {
            AtPeerUrl::Cluster { id, started } if *id == cluster.id.0 => Some(started),
            _ => None,
        });
        own.flatten().any(|id| *id == member.id.0)
    };
    if let Some(target) = targets.iter().find(|target| !reuses_ids && has_started(&target.member)) {
        let message = format!(
            "cannot restore member {} while its cluster is running (cluster ID {}). A restore \
             could lose writes that this member has already acknowledged",
            target.member.name, cluster.id
        );
        let remedy = advice!(
            "choose one:\n  - If only this member lost its data, use ",
            suggest::replace_member(),
            ".\n  - To restore the whole cluster again, first stop etcd on every host."
        );
        return Err(Failure::refused(message).remedy(remedy));
    }
    for ((member, url), found) in urls.zip(found) {
        let restored_here = targets.iter().any(|target| target.member == *member);
        if let Some(server) = describe_conflict(&found, cluster.id, restored_here || reuses_ids) {
            let remedy = remedy(&found, source);
            return Err(refusal(member, url, cluster.id, &server).remedy(remedy).or_again_with(
                ["--allow-live-peers"],
                "restore a copy that will never start at these URLs",
            ));
        }
    }
    Ok(())
}

/// The IDs of the clusters whose members respond at the new cluster's peer URLs.
pub(super) fn running_clusters(settings: &RestoreSettings) -> Result<Vec<ClusterId>, Failure> {
    let urls = settings.initial_cluster.iter().flat_map(|(_, urls)| urls);
    let probes = probe_peer_urls(urls.map(|url| url.as_str().to_owned()), settings);
    let cluster = |found| match found {
        AtPeerUrl::Cluster { id, .. } => Some(ClusterId(id)),
        AtPeerUrl::Unreachable | AtPeerUrl::Unknown(_) => None,
    };
    Ok(CallRunner::new(Arc::default())?.wait(probes)?.into_iter().filter_map(cluster).collect())
}

/// Probes all URLs concurrently, because each host that is down takes the full dial timeout.
async fn probe_peer_urls(
    urls: impl Iterator<Item = String>,
    settings: &RestoreSettings,
) -> Result<Vec<AtPeerUrl>, Failure> {
    let probes = urls.map(|url| {
        let identity = settings.peer_identity.clone();
        tokio::spawn(async move { at_peer_url(&url, identity, &Timeouts::default()).await })
    });
    let mut found = Vec::new();
    for answer in probes.collect::<Vec<_>>() {
        let panicked =
            |error| Failure::new(Code::Failed, format!("cannot check a peer URL: {error}"));
        found.push(answer.await.map_err(panicked)??);
    }
    Ok(found)
}

/// Describes the server that blocks a peer URL, if any. With `any_server_blocks`, every server blocks it;
/// otherwise, members of `cluster_id` do not.
fn describe_conflict(
    found: &AtPeerUrl,
    cluster_id: ClusterId,
    any_server_blocks: bool,
) -> Option<String> {
    match found {
        AtPeerUrl::Unreachable => None,
        AtPeerUrl::Cluster { id, .. } if ClusterId(*id) == cluster_id && !any_server_blocks => None,
        AtPeerUrl::Cluster { id, .. } => {
            Some(format!("a member of cluster {} is running there", ClusterId(*id)))
        }
        AtPeerUrl::Unknown(why) => {
            Some(format!("a server of an unknown cluster is running there ({why})"))
        }
    }
}

fn refusal(member: &Member, url: &str, cluster_id: ClusterId, server: &str) -> Failure {
    let message = format!(
        "peer URL {url} is in use: {server}. Member {} of the restored cluster ({cluster_id}) \
         needs this URL",
        member.name
    );
    Failure::refused(message)
}

fn remedy(found: &AtPeerUrl, source: &Source) -> Advice {
    let stop = "stop etcd on every host of the old cluster before you restore.";
    let allow = "\nIf this is only a test, and the restored members will never start at these peer \
                 URLs, add --allow-live-peers instead";
    // The members that were already restored may have backed up to the archive, which makes their
    // new cluster the default source.
    match (found, &source.kind) {
        (AtPeerUrl::Cluster { id, .. }, SourceKind::Base(base))
            if ClusterId(*id) == base.entry.header.facts.cluster
                && let Some(before) = base.predecessor =>
        {
            let same_backup = format!(
                "\nIf you have just restored the other members from this archive, leave them \
                 running. Restore this member in the same way, from the same backup: \
                 ARCHIVE@{before}:latest"
            );
            advice!(stop, advice::alternative(format!("{allow}.")), same_backup)
        }
        _ => advice!(stop, advice::alternative(allow)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn allows_only_same_cluster_on_other_hosts() {
        let other = "a member of cluster 2 is running there";
        let unknown = "a server of an unknown cluster is running there (silent)";
        let cluster = |id| AtPeerUrl::Cluster { id, started: Vec::new() };
        for (found, here, want) in [
            (AtPeerUrl::Unreachable, true, None),
            (AtPeerUrl::Unreachable, false, None),
            (cluster(1), false, None),
            (cluster(1), true, Some("a member of cluster 1 is running there")),
            (cluster(2), false, Some(other)),
            (cluster(2), true, Some(other)),
            (AtPeerUrl::Unknown("silent".to_owned()), false, Some(unknown)),
            (AtPeerUrl::Unknown("silent".to_owned()), true, Some(unknown)),
        ] {
            assert_eq!(
                describe_conflict(&found, ClusterId(1), here).as_deref(),
                want,
                "{found:?} {here}"
            );
        }
    }
}
