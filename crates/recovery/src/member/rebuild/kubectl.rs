//! Runs kubectl against this host's own API server.

use super::{Api, Rejection, run};
use rekindle_ops::runtime::error::Failure;
use rekindle_protocol::exit::Code;
use serde_json::Value;
use std::io::Write;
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

    /// Makes a change, which `change` describes. Returns false if an admission check has rejected it.
    pub(super) fn change(
        &self,
        change: &str,
        arguments: &[&str],
        rejected: &mut Vec<Rejection>,
    ) -> Result<bool, Failure> {
        let Err(failure) = self.kubectl(arguments) else { return Ok(true) };
        let by = admission_check(&failure.message).ok_or(failure)?;
        rejected.push(Rejection { by, change: change.to_owned() });
        Ok(false)
    }

    pub(super) fn patch(
        &self,
        (namespace, object): (&str, &str),
        patch: &Value,
        rejected: &mut Vec<Rejection>,
    ) -> Result<(), Failure> {
        let patch = patch.to_string();
        let words = ["patch", object, "--namespace", namespace, "--type=merge", "--patch", &patch];
        self.change(&format!("update {object}"), &words, rejected).map(drop)
    }

    /// The admission check that would keep a component from creating `object`. Creates nothing.
    pub(super) fn blocker_of(&self, object: &Value) -> Option<String> {
        let mut file = tempfile::NamedTempFile::new().ok()?;
        file.write_all(object.to_string().as_bytes()).ok()?;
        let flag = format!("--filename={}", file.path().display());
        let created = self.kubectl(&["create", &flag, "--dry-run=server", "--validate=false"]);
        admission_check(&created.err()?.message)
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

/// The webhook or policy that an error of the API server names.
fn admission_check(error: &str) -> Option<String> {
    let named = |kind: &str, quote: char| {
        let (_, rest) = error.split_once(&format!("{kind} {quote}"))?;
        Some(format!("the {kind} {}", rest.split_once(quote)?.0))
    };
    named("webhook", '"').or_else(|| named("ValidatingAdmissionPolicy", '\''))
}

#[cfg(test)]
mod tests {
    #[test]
    fn only_an_admission_check_postpones_a_change() {
        for (error, by) in [
            (
                r#"Internal error occurred: failed calling webhook "a.test": Post "https://a/""#,
                Some("the webhook a.test"),
            ),
            (r#"admission webhook "a.test" denied the request: no"#, Some("the webhook a.test")),
            (
                "ValidatingAdmissionPolicy 'p' with binding 'b' denied request",
                Some("the ValidatingAdmissionPolicy p"),
            ),
            (r#"pods "webhook" is forbidden"#, None),
        ] {
            assert_eq!(super::admission_check(error).as_deref(), by);
        }
    }
}
