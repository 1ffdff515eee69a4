//! The state of Kubernetes's API servers after a recovery. The field names are a released interface.

use crate::host::Readiness;
use crate::share::{IS, share_with_verb};
use rekindle_os::text::escape_controls;
use serde::Serialize;
use std::fmt::Write;

/// The API servers on the members' hosts.
#[derive(Clone, Debug, Serialize)]
pub(crate) struct ApiServers {
    /// True if all are ready, and false if any is not. `None` if none was found, or one could not be checked.
    ready: Option<bool>,
    hosts: Vec<ApiServer>,
}

#[derive(Clone, Debug, Serialize)]
struct ApiServer {
    /// The name of the member on the same host.
    member: String,
    ready: Option<bool>,
    reason: Option<String>,
}

impl ApiServers {
    /// `found` has the name of each host's member.
    pub(crate) fn of(found: impl Iterator<Item = (String, Readiness)>) -> Self {
        let host = |(member, found): (_, Readiness)| ApiServer {
            member,
            ready: found.is_ready,
            reason: found.reason,
        };
        let hosts: Vec<_> = found.map(host).collect();
        let has = |state| hosts.iter().any(|host| host.ready == state);
        let is_known = has(Some(false)) || (!hosts.is_empty() && !has(None));
        Self { ready: is_known.then(|| !has(Some(false))), hosts }
    }

    pub(crate) fn is_any_unready(&self) -> bool {
        self.ready == Some(false)
    }

    /// The lines for the result.
    pub(crate) fn text(&self) -> String {
        const CHECK: &str = "`kubectl get --raw '/readyz?verbose'`";
        if self.hosts.is_empty() {
            return format!(
                "The API servers were not checked, because kube-apiserver does not run as a \
                 static pod on these hosts. Run {CHECK}.\n"
            );
        }
        let ready = self.hosts.iter().filter(|host| host.ready == Some(true)).count();
        let known = if self.ready.is_none() { "known to be " } else { "" };
        let servers = share_with_verb(ready, self.hosts.len(), "API server", IS);
        let mut text = format!("{servers} {known}ready.\n");
        for ApiServer { member, ready, reason } in &self.hosts {
            let Some(reason) = reason else { continue };
            let state = if ready.is_some() { "not ready" } else { "not checked" };
            let _ =
                writeln!(text, "  {}", escape_controls(&format!("{member}: {state}: {reason}")));
        }
        if self.ready != Some(true) {
            let _ =
                writeln!(text, "Run {CHECK}, and read the log of kube-apiserver if that fails.");
        }
        text
    }
}
