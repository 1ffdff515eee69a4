//! The instructions for a cluster whose members are pods, and so have neither units nor ssh.

use super::RunbookFacts;
use crate::advice::pods::namespace_of;
use crate::deployment::named_endpoints;
use rekindle_os::command::ShellCommand;

impl RunbookFacts<'_> {
    /// The procedures, if the cluster's addresses are those of a Service or its pods.
    pub(super) fn stateful_set_sections(&self) -> Option<String> {
        let endpoints = named_endpoints(self.context, self.connect).unwrap_or_default();
        let peer_urls = self.members.iter().flat_map(|member| &member.peer_urls);
        let namespace =
            peer_urls.map(String::as_str).chain(endpoints.split(',')).find_map(namespace_of)?;
        let kubectl = || ShellCommand::new("kubectl");
        let list = kubectl().flag("--namespace", namespace).args(["get", "statefulsets,pods"]);
        let restore = kubectl()
            .args(["rekindle", "restore", "STATEFULSET"])
            .flag("--target-namespace", namespace)
            .flag("--configuration", "CONFIGURATION");
        Some(format!(
            "\n## One member is lost, and the others are healthy\n\nThe members are pods. No \
             backup is needed. Find the pod, and replace its member with the operator:\n\n    \
             {list}\n    {restore} --member POD\n\n## The quorum is lost, or the data is wrong\n\nRestore the StatefulSet \
             with the operator. Fill in its name, and that of the EtcdBackupConfiguration:\n\n    \
             {restore}\n\nThe command shows its plan first, and verifies every member. Add \
             `--point` to choose a restore point, and `--allow-live-cluster` if the cluster still \
             has quorum.\n"
        ))
    }
}
