//! What a recovery does for Kubernetes once etcd runs: it checks the API servers, and restarts kubelets.

use super::Executor;
use crate::engine::plan::{ApiServers, Kind, Plan, Step};
use crate::engine::world::{HostChange, for_each};
use crate::host::Readiness;
use crate::member::framing::parse_reply;
use crate::member::{HostStep, StagedSummary};
use rekindle_ops::runtime::error::{Failure, FailureKind};
use rekindle_os::text::escape_controls;
use rekindle_protocol::exit::Code;
use serde::de::DeserializeOwned;

impl Executor<'_> {
    /// Waits for the API servers that the plan has affected. `serving` are the hosts whose members are available.
    /// `None` unless the plan has started a Kubernetes cluster's etcd.
    pub(super) fn check_api_servers(
        &mut self,
        plan: &Plan,
        serving: &[usize],
    ) -> Option<ApiServers> {
        let hosts = match plan.kind {
            Kind::Repair => &plan.replaced(),
            _ => serving,
        };
        let is_kubernetes = self.staged.as_ref().is_some_and(StagedSummary::is_kubernetes)
            || self.survey.reports().any(|host| host.has_api_server);
        if !is_kubernetes || hosts.is_empty() {
            return None;
        }
        self.ui.info("checking the API servers");
        let step = HostStep::Readyz { ready_timeout: self.goal.options.ready_timeout };
        let unknown = |failure: Failure| Readiness {
            has_api_server: true,
            is_ready: None,
            reason: Some(failure.message),
        };
        let replies = self.ask_each::<Readiness>(hosts, &step);
        let is_any_silent = replies.iter().any(Result::is_err);
        let found = hosts.iter().zip(replies).map(|(at, reply)| {
            (self.survey.hosts[*at].name.clone(), reply.unwrap_or_else(unknown))
        });
        let servers = ApiServers::of(found.filter(|(_, readiness)| readiness.has_api_server));
        if servers.is_any_unready() || is_any_silent {
            let state = if is_any_silent { "is not known to be" } else { "is not" };
            let message = format!("Kubernetes {state} ready, although etcd is available");
            let failure =
                Failure::new(Code::Failed, message).of_kind(FailureKind::KubernetesNotReady);
            let remedy =
                "read the log of kube-apiserver. etcd needs no rollback and no further repair";
            self.shortfall.get_or_insert(failure.remedy(remedy));
        }
        Some(servers)
    }

    /// Restarts the kubelets of `hosts`. A failure does not stop the rollback, whose advice names what is left.
    pub(super) fn restart_kubelets(&mut self, hosts: &[usize]) {
        for (at, reply) in
            hosts.iter().zip(self.ask_each::<[bool; 1]>(hosts, &HostStep::RestartKubelet))
        {
            let host = &self.survey.hosts[*at];
            match reply {
                Ok([true]) => {
                    self.ui.info(format!("{}: restarted the kubelet", host.host.name()));
                    self.restarted_kubelets.push(escape_controls(&host.name).into_owned());
                }
                Ok([false]) => {}
                Err(failure) => {
                    let message = format!("a kubelet was not restarted: {}", failure.message);
                    self.ui.warn(&message);
                    let remedy =
                        "run `systemctl restart kubelet` on that host. etcd was rolled back";
                    self.shortfall
                        .get_or_insert(Failure::new(Code::Failed, message).remedy(remedy));
                }
            }
        }
    }

    /// What the user must restart after the rollback `plan`.
    pub(super) fn restart_advice(&self, plan: &Plan) -> Option<String> {
        if !plan.steps.iter().any(|step| matches!(step, Step::RestartKubelets(_))) {
            let advice = "A rollback lowers the revision. Clients that watch keys will miss all \
                 changes until you restart them.";
            return plan.expected.has_clients_ahead.then(|| advice.to_owned());
        }
        let restarted = self.restarted_kubelets.join(", ");
        let is_restarted = self.survey.reports().all(|host| host.restarts_control_plane);
        let kubelets = if is_restarted && !restarted.is_empty() {
            format!("the kubelet on every node except {restarted} (systemctl restart kubelet)")
        } else {
            "the kubelet on every node (systemctl restart kubelet)".to_owned()
        };
        let mut steps = Vec::new();
        if !is_restarted {
            steps.push(
                "kube-apiserver, kube-controller-manager and kube-scheduler on every control plane node",
            );
        }
        steps.push(kubelets.as_str());
        steps.push(
            "kube-proxy, network plugins, controllers and other clients that watch the API server",
        );
        let steps: Vec<_> =
            steps.iter().enumerate().map(|(at, step)| format!("  {}. {step}", at + 1)).collect();
        Some(format!(
            "A rollback lowers the revision. Kubernetes clients will miss all changes until you \
             restart them.\nNext, restart in this order:\n{}",
            steps.join("\n")
        ))
    }

    /// The reply of each of `hosts` to a step. A failure does not affect the others.
    fn ask_each<T: DeserializeOwned + Send>(
        &self,
        hosts: &[usize],
        step: &HostStep,
    ) -> Vec<Result<T, Failure>> {
        for_each(self.world, hosts, |at| {
            let host = &self.survey.hosts[*at];
            let failure = |why| Failure::new(Code::Failed, format!("{}: {why}", host.host.name()));
            let change = HostChange::Step(step.clone());
            parse_reply(&self.change_host(*at, change)?)
                .map_err(|error| failure(format!("invalid reply from `rekindle on-host`: {error}")))
        })
    }
}
