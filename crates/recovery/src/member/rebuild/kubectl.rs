//! Runs kubectl against this host's own API server.

use super::{Api, run};
use rekindle_ops::runtime::error::Failure;
use rekindle_protocol::exit::Code;
use serde_json::Value;
use std::time::{Duration, Instant};

pub(super) const ADMIN_CONF: &str = "--kubeconfig=/etc/kubernetes/admin.conf";
const POLL_INTERVAL: Duration = Duration::from_secs(1);

impl Api {
    pub(super) fn kubectl(&self, arguments: &[&str]) -> Result<String, Failure> {
        let server = format!("--server={}", self.server);
        run("kubectl", &[arguments, &[ADMIN_CONF, &server, "--request-timeout=60s"]].concat())
    }

    /// The object `KIND/NAME`, or null if it does not exist.
    pub(super) fn get(&self, namespace: &str, object: &str) -> Result<Value, Failure> {
        let flags = ["--namespace", namespace, "--ignore-not-found", "--output=json"];
        match self.kubectl(&[&["get", object], &flags[..]].concat())?.trim() {
            "" => Ok(Value::Null),
            text => serde_json::from_str(text).map_err(|error| {
                Failure::new(Code::Failed, format!("kubectl get {object}: invalid output: {error}"))
            }),
        }
    }

    pub(super) fn patch(
        &self,
        namespace: &str,
        object: &str,
        patch: &Value,
    ) -> Result<(), Failure> {
        let flags = ["--namespace", namespace, "--type=merge", "--patch", &patch.to_string()];
        self.kubectl(&[&["patch", object], &flags[..]].concat()).map(drop)
    }

    /// Waits until the object passes `test`. `what` completes "timed out waiting for".
    pub(super) fn wait_for(
        &self,
        what: &str,
        (namespace, object): (&str, &str),
        test: impl Fn(&Value) -> bool,
    ) -> Result<Value, Failure> {
        let began = Instant::now();
        loop {
            match self.get(namespace, object) {
                Ok(found) if test(&found) => return Ok(found),
                last if began.elapsed() >= self.timeout => {
                    let cause = last.err().map(|failure| format!(": {}", failure.message));
                    let message =
                        format!("timed out waiting for {what}{}", cause.unwrap_or_default());
                    return Err(Failure::new(Code::Failed, message).remedy(
                        "read `journalctl -u kubelet` and the logs in /var/log/pods on that host",
                    ));
                }
                _ => std::thread::sleep(POLL_INTERVAL),
            }
        }
    }
}
