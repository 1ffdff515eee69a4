//! Adapts advice to an etcd or an agent that runs in pods or containers, and so has no systemd unit.

use super::Advisor;
use crate::health::Finding;
use crate::host::StartCommand;
use crate::remedy::{Action, Host, Remedy};
use rekindle_ops::access::cluster::env_var;
use rekindle_os::url::host_of;

/// Whether this process runs in a pod. The kubelet sets the variable in every container.
pub(super) fn is_in_pod() -> bool {
    env_var("KUBERNETES_SERVICE_HOST").is_some()
}

/// The namespace in the DNS name of a Service or of a StatefulSet's pod.
pub(crate) fn namespace_of(url: &str) -> Option<&str> {
    let host = host_of(url);
    let (name, _) = host.split_once(".svc.").or_else(|| Some((host.strip_suffix(".svc")?, "")))?;
    Some(name.rsplit_once('.')?.1)
}

impl Advisor<'_> {
    /// The namespace of etcd's pods, if an address of the cluster shows it.
    pub(super) fn namespace(&self) -> Option<&str> {
        let urls = self.observed.members.iter().flat_map(|member| {
            let endpoints = member.probes.iter().map(|probe| &probe.endpoint);
            member.peer_urls.iter().chain(&member.client_urls).chain(endpoints)
        });
        urls.map(String::as_str).find_map(namespace_of)
    }

    /// Whether the start command of this host's member starts a container.
    fn starts_container(&self) -> bool {
        let configured =
            self.context.cluster().and_then(|cluster| cluster.member.as_ref()?.start.as_deref());
        let start = self.member.start_command.as_deref().or(configured);
        start.is_some_and(|start| StartCommand::read(start).uses_container())
    }

    /// The remedy for `finding` if etcd may have no unit. `None` if the usual one applies.
    pub(super) fn pod_remedy(&self, finding: &Finding) -> Option<Remedy> {
        finding.remedy.suggests(Action::EtcdStatus).then_some(())?;
        let host = if finding.member.is_some() { Host::OfMember } else { Host::Each };
        let inspect = if self.etcd.is_some_and(|etcd| etcd.manifest().is_some()) {
            let (list, log) = (Action::ListContainers.on(host), Action::ContainerLog.on(host));
            remedy!["run ", list, " and ", log, " on etcd's host"]
        } else if self.namespace().is_some() {
            remedy!["run ", Action::ListPods, " and ", Action::PodLog]
        } else if self.starts_container() {
            remedy!["check the state and the log of etcd's container"]
        } else if self.etcd.is_none() && is_in_pod() {
            remedy!["check etcd's state and its log"]
        } else {
            return None;
        };
        Some(if finding.member.is_some() {
            inspect.then(
                ". If etcd crashed and its data is intact, restart it instead of replacing it",
            )
        } else {
            remedy!["check the endpoints and the credentials. If they are correct, ", inspect]
        })
    }
}
