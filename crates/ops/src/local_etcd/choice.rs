//! Chooses among the etcd deployments that a search has found.

use super::host::Host;
use super::manifest::KUBEADM_PATH;
use super::model::{LocalEtcd, Supervisor};
use super::settings::SettingSource;
use crate::runtime::error::Failure;
use rekindle_os::advice;
use rekindle_os::advice::Advice;
use rekindle_os::command::quote_for_display;
use rekindle_os::url::{EtcdUrl, canonical_address};

/// The URL that etcdctl connects to by default.
const DEFAULT_URL: EtcdUrl<'static> = EtcdUrl { scheme: "http", host: "127.0.0.1", port: 2379 };

/// What a command does with the local etcd, which decides how certain a search must be.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Purpose {
    /// Connects to etcd or inspects it. The most likely etcd is chosen.
    #[default]
    Connect,
    /// Changes the member's data, and may start and stop etcd. The choice must be certain.
    Manage,
    /// Like `Manage`, but never starts etcd, so a manifest that was moved aside can be used.
    Restore,
}

impl Purpose {
    /// `remedy`, with `--endpoints` as an alternative if that flag helps.
    pub(super) fn remedy(self, remedy: &str) -> Advice {
        match self {
            Self::Connect => {
                advice!(advice::alternative(format!("{remedy}, or ")), "set --endpoints")
            }
            Self::Manage | Self::Restore => advice::alternative(remedy),
        }
    }
}

/// The index of the etcd to use, if there is one. `endpoints` are separated by commas.
pub(super) fn choose(
    host: &Host,
    found: &[LocalEtcd],
    purpose: Purpose,
    endpoints: Option<&str>,
) -> Option<usize> {
    let only = |rule: &dyn Fn(&LocalEtcd) -> bool| {
        let mut matching = found.iter().enumerate().filter(|(_, etcd)| rule(etcd));
        matching.next().filter(|_| matching.next().is_none()).map(|(index, _)| index)
    };
    let kubeadm = SettingSource::Manifest(host.locate(KUBEADM_PATH));
    let is_used = |etcd: &LocalEtcd| etcd.own_api_server().is_some();
    let is_running = |etcd: &LocalEtcd| etcd.pid.is_some();
    let certain = only(&|_| true)
        .or_else(|| only(&|etcd| etcd.origin == kubeadm))
        .or_else(|| only(&|etcd| is_used(etcd) && etcd.supervisor != Supervisor::External))
        .or_else(|| only(&|etcd| etcd.distribution.owns_membership && !holds_events(etcd)));
    if let Some(named) = endpoints.and_then(|list| only(&|etcd| has_endpoint(etcd, list))) {
        // Endpoints name a cluster, not the member to change: `replace` is given the healthy ones.
        // A distribution's member is never changed.
        let is_read_only = purpose == Purpose::Connect || found[named].distribution.owns_membership;
        return (is_read_only || certain == Some(named)).then_some(named);
    }
    if certain.is_some() || purpose != Purpose::Connect {
        return certain;
    }
    let likely = only(&|etcd| is_used(etcd) && is_running(etcd))
        .or_else(|| only(&|etcd| is_default(etcd) && is_running(etcd)));
    if likely.is_some() || found.iter().any(is_used) {
        return likely.or_else(|| only(&is_used));
    }
    match found.iter().any(|etcd| is_running(etcd) && !holds_events(etcd)) {
        true => only(&is_running),
        false => only(&is_default),
    }
}

/// Whether one of the comma-separated `endpoints` is an address of this etcd.
pub(super) fn has_endpoint(etcd: &LocalEtcd, endpoints: &str) -> bool {
    let own: Vec<_> = etcd.endpoint_urls().into_iter().map(canonical_address).collect();
    endpoints.split(',').any(|endpoint| own.contains(&canonical_address(endpoint)))
}

/// Whether etcdctl reaches this etcd without flags, and it is not an events cluster.
fn is_default(etcd: &LocalEtcd) -> bool {
    let urls = etcd.settings.urls("listen-client-urls");
    !holds_events(etcd) && urls.iter().any(|url| url.scheme == "http" && url.accepts(&DEFAULT_URL))
}

/// Whether the names suggest a separate cluster for Kubernetes events.
fn holds_events(etcd: &LocalEtcd) -> bool {
    let origin = etcd.description();
    let flags = ["name", "data-dir", "config-file", "initial-cluster-token"];
    let mut names = flags.iter().filter_map(|name| etcd.flag(name)).chain([origin.as_str()]);
    names.any(|name| name.to_lowercase().contains("event"))
}

/// The refusal that lists the flag for each deployment.
pub(super) fn several_error(found: &[LocalEtcd], purpose: Purpose) -> Failure {
    let lines: String = found.iter().map(|etcd| format!("\n  {}", describe(etcd))).collect();
    Failure::refused(format!("several etcd deployments found on this host:{lines}"))
        .remedy(purpose.remedy("add one of these flags"))
}

/// The flag that selects an etcd, and what distinguishes it.
pub(super) fn describe(etcd: &LocalEtcd) -> String {
    let details = [etcd.description()].into_iter().chain(etcd.client.endpoints.clone());
    let details = details.collect::<Vec<_>>().join(", ");
    match etcd.selector_value() {
        Some(value) => format!("--local-etcd={} ({details})", quote_for_display(&value)),
        None => details,
    }
}
