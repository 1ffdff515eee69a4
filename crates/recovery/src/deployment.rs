//! Relates the cluster that a command inspects to this host's etcd, and adapts advice to the
//! distribution that owns the cluster.

use crate::health::{Finding, FindingKind};
use crate::remedy::{Action, Host, Remedy};
use rekindle_ops::access::cluster::{DEFAULT_ENDPOINT, env_var};
use rekindle_ops::local_etcd::procedure::Procedure;
use rekindle_ops::local_etcd::{
    LOCAL_ETCD_VAR, LocalEtcd, Selector, discover, distributions_on_host, selected,
};
use rekindle_ops::runtime::context::Context;
use rekindle_ops::runtime::error::Failure;
use rekindle_ops::runtime::options::ConnectOptions;
use rekindle_os::url::{canonical_address, host_of, is_loopback_host};

/// This host's etcd, if it belongs to the cluster whose members have `peer_urls`.
///
/// An etcd that the flags or the configuration name always belongs to it. An etcd that a search
/// finds may be unrelated to the endpoints that the user gave.
pub(crate) fn related_etcd<'a>(
    context: &Context,
    connect: &ConnectOptions,
    unit: Option<&str>,
    peer_urls: impl Iterator<Item = &'a String>,
) -> Result<Option<LocalEtcd>, Failure> {
    let selector = Selector { unit, ..connect.selector() };
    if let Some(etcd) = selected(context, selector)? {
        return Ok(Some(etcd));
    }
    let found = discover(context, selector)?;
    let Some(endpoints) = named_endpoints(context, connect) else { return Ok(found) };
    let peer_urls: Vec<_> = peer_urls.map(String::as_str).collect();
    Ok(found.filter(|etcd| {
        let peers = etcd.flag("initial-advertise-peer-urls");
        let peers: Vec<_> = peers.into_iter().flat_map(|urls| urls.split(',')).collect();
        let clients = etcd.endpoint_urls();
        is_same_cluster((&endpoints, &peer_urls), (&clients, &peers))
    }))
}

/// The endpoints from the flags, the configuration or the environment, separated by commas.
pub(crate) fn named_endpoints(context: &Context, connect: &ConnectOptions) -> Option<String> {
    connect.selector().named_endpoints(context)
}

/// Compares a cluster's endpoints and peer URLs with a local etcd's client and peer URLs.
fn is_same_cluster(
    (endpoints, peer_urls): (&str, &[&str]),
    (own_clients, own_peers): (&[&str], &[&str]),
) -> bool {
    let endpoints: Vec<_> = endpoints.split(',').map(canonical_address).collect();
    let is_reached = own_clients.iter().any(|url| endpoints.contains(&canonical_address(url)));
    // Unrelated single members on different hosts have the same loopback peer URL.
    let has_local_endpoint = endpoints.iter().any(|endpoint| is_loopback_host(host_of(endpoint)));
    let is_listed = own_peers.iter().map(|url| canonical_address(url)).any(|own| {
        (has_local_endpoint || !is_loopback_host(host_of(&own)))
            && peer_urls.iter().any(|url| canonical_address(url) == own)
    });
    is_reached || is_listed
}

/// The procedure of the distribution that owns the cluster, if one does. `etcd` is the result of
/// [`related_etcd`].
pub(crate) fn owner(
    context: &Context,
    connect: &ConnectOptions,
    etcd: Option<&LocalEtcd>,
) -> Option<&'static Procedure> {
    if let Some(etcd) = etcd {
        return etcd.distribution.procedure;
    }
    // k3s keeps etcd's settings in the data directory, so they are lost with the data.
    let which = connect.local_etcd.clone().or_else(|| context.cluster()?.local_etcd.clone());
    let may_search = which.or_else(|| env_var(LOCAL_ETCD_VAR)).is_none();
    let is_local = named_endpoints(context, connect)
        .is_none_or(|list| list.split(',').any(|url| canonical_address(url) == DEFAULT_ENDPOINT));
    let found = (may_search && is_local).then(distributions_on_host)?;
    found.into_iter().find_map(|distribution| distribution.procedure)
}

/// The advice in place of a repair that would work against the distribution.
pub(crate) fn runbook_remedy() -> Remedy {
    remedy![
        "run ",
        Action::Runbook,
        " for the distribution's own procedure, because the distribution manages etcd's members"
    ]
}

/// The remedy for `finding` if a distribution owns etcd. `None` if the usual one applies.
pub(crate) fn distribution_remedy(finding: &Finding) -> Option<Remedy> {
    let suggests = |action| finding.remedy.suggests(action);
    Some(if finding.kind == FindingKind::Damaged && suggests(Action::Recover) {
        remedy![
            "follow the distribution's own procedure, which ",
            Action::Runbook,
            " prints. Without a backup or a healthy member, create a snapshot with ",
            Action::Salvage,
            ", and follow ",
            Action::RunbookSalvaged
        ]
    } else if finding.kind == FindingKind::KnowsMore {
        remedy![
            "do not start this member. Copy its data directory to a safe location, and add the \
             copy to the archive with ",
            Action::ArchiveImport,
            ". Then follow ",
            Action::Runbook
        ]
    } else if finding.kind == FindingKind::FilesGone {
        remedy![
            "do not restart etcd. Run ",
            Action::SaveMember,
            " while it still responds, then follow ",
            Action::Runbook
        ]
    } else if finding.kind == FindingKind::NoData {
        remedy![
            "check that etcd's disk is mounted",
            Action::ListMounts.described(Host::Here),
            ". If the data is lost, follow the distribution's own procedure, which ",
            Action::Runbook,
            " prints"
        ]
    } else if suggests(Action::EtcdStatus) {
        remedy![
            "check the endpoints, and the distribution's service and its log on each member's \
             host. If a member's data is lost, follow ",
            Action::Runbook
        ]
    } else if suggests(Action::RenewCertificates) || finding.kind == FindingKind::AuthorityExpired {
        remedy!["renew the certificate with the distribution's own certificate rotation"]
    } else if suggests(Action::MemberUpdate) {
        remedy![
            "correct the distribution's configuration, and restart its service to apply the change"
        ]
    } else if suggests(Action::MemberPromote) {
        remedy!["wait for the distribution to promote the learner, or check its log"]
    } else if finding.remedy.actions().any(Action::changes_members) {
        runbook_remedy()
    } else {
        return None;
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::doctor::checks::{DataDirFacts, check_data_dir};
    use crate::engine::Replacement;
    use crate::member::Corruption;

    #[test]
    fn a_local_etcd_belongs_only_to_its_own_cluster() {
        let (own, default) = ("https://10.0.0.1:2380", "http://localhost:2380");
        for (endpoints, listed, own_peer, want) in [
            ("localhost:2379", "", own, true),
            ("https://10.0.0.2:2379", "https://10.0.0.1:2380/", own, true),
            ("https://10.9.0.1:2379", "https://10.9.0.1:2380", own, false),
            ("https://10.9.0.1:2379", default, default, false),
            ("127.0.0.1:2383", "https://10.0.0.1:2382", own, false),
        ] {
            let local = (&["https://127.0.0.1:2379/"][..], &[own_peer][..]);
            assert_eq!(is_same_cluster((endpoints, &[listed]), local), want, "{endpoints}");
        }
    }

    #[test]
    fn no_remedy_works_against_a_distribution() {
        let dir = DataDirFacts {
            is_empty: true,
            corruption: Some(Corruption::MetaPages),
            wal_ids: Some((7, 2)),
            ..DataDirFacts::default()
        };
        let mut findings = check_data_dir(&dir, Some((7, &[1])));
        let orphan = DataDirFacts {
            orphan_pid: Some(1),
            replacement: Replacement::WouldLose { why: String::new(), has_other_history: false },
            ..dir
        };
        findings.extend(check_data_dir(&orphan, Some((7, &[1]))));
        for finding in findings {
            let remedy = distribution_remedy(&finding).unwrap();
            assert!(remedy.suggests(Action::Runbook), "{remedy:?}");
            assert!(!remedy.actions().any(Action::changes_members), "{remedy:?}");
        }
    }
}
