//! Asks the kube-apiserver that runs as a static pod on this host whether it is ready.

use super::{ServiceManager, current_manifest_path};
use rekindle_client::probe_http;
use rekindle_config::static_pod::KUBEADM_PATH;
use rekindle_ops::local_etcd::manifest::pod::{HttpGet, Pod};
use rekindle_ops::runtime::calls::CallRunner;
use rekindle_ops::runtime::error::Failure;
use serde::{Deserialize, Serialize};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

const POLL_INTERVAL: Duration = Duration::from_millis(500);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);

/// The reply to `on-host readyz`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Readiness {
    /// Whether the host has the manifest of an API server.
    pub has_api_server: bool,
    /// `None` if that could not be found out.
    pub is_ready: Option<bool>,
    /// Why the API server is not known to be ready.
    pub reason: Option<String>,
}

/// The manifest of the API server on the host of this etcd, if there is one.
pub(crate) fn api_server_manifest(host: &ServiceManager) -> Option<PathBuf> {
    let etcd = match host {
        ServiceManager::StaticPod { manifest } => manifest,
        _ => Path::new(KUBEADM_PATH),
    };
    let manifest = current_manifest_path(&etcd.with_file_name("kube-apiserver.yaml"));
    manifest.exists().then_some(manifest)
}

/// Waits until the API server is ready, for at most `timeout`.
pub(crate) fn wait_until_ready(
    calls: &CallRunner,
    host: &ServiceManager,
    timeout: Duration,
) -> Result<Readiness, Failure> {
    let Some(manifest) = api_server_manifest(host) else { return Ok(Readiness::default()) };
    let found = |is_ready, reason| Ok(Readiness { has_api_server: true, is_ready, reason });
    let Some(url) = std::fs::read_to_string(&manifest).ok().and_then(|text| address(&text)) else {
        return found(None, Some(format!("no port was found in {}", manifest.display())));
    };
    let began = Instant::now();
    loop {
        let request = probe_http(&url, "/readyz", REQUEST_TIMEOUT);
        let reason = match calls.wait(async { Ok::<_, Failure>(request.await) })? {
            Ok((200, _)) => return found(Some(true), None),
            // A server that has just started denies access until it has read its roles.
            Ok((status @ (401 | 403), _)) if status == 401 || began.elapsed() >= timeout => {
                return found(None, Some(format!("{url}/readyz requires a login")));
            }
            Ok((status, body)) => {
                let failed = body.lines().filter_map(|line| line.strip_prefix("[-]"));
                let checks: Vec<_> = failed.filter_map(|line| line.split(' ').next()).collect();
                match &*checks {
                    [] => format!("{url}/readyz returns HTTP {status}"),
                    _ => format!("{url}/readyz fails these checks: {}", checks.join(", ")),
                }
            }
            Err(why) => why,
        };
        if began.elapsed() >= timeout {
            return found(Some(false), Some(reason));
        }
        calls.sleep(POLL_INTERVAL)?;
    }
}

/// The URL of the API server in a manifest: that of its readiness probe, completed from its flags.
fn address(manifest: &str) -> Option<String> {
    let container = Pod::parse(manifest)?.resolve_component("kube-apiserver")?;
    let flags = container.command_flags();
    let HttpGet { host, scheme, port } = container.readiness_probe.unwrap_or_default();
    let port = port.as_u64().or_else(|| flags.get("secure-port")?.parse().ok())?;
    let bound = flags.get("bind-address").filter(|it| !["0.0.0.0", "::"].contains(&&***it));
    let host = host.as_ref().or(bound).map_or("127.0.0.1", String::as_str);
    let scheme = scheme.map_or("https".to_owned(), |scheme| scheme.to_lowercase());
    Some(if host.contains(':') {
        format!("{scheme}://[{host}]:{port}")
    } else {
        format!("{scheme}://{host}:{port}")
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_address_comes_from_the_probe_or_from_the_flags() {
        let named = "readinessProbe: {httpGet: {host: 'fd00::1', port: probe-port, scheme: HTTPS}}";
        for (container, want) in [
            ("readinessProbe: {httpGet: {host: 10.0.0.1, port: 443}}", Some("10.0.0.1:443")),
            (&format!("command: [a, --secure-port=6443], {named}"), Some("[fd00::1]:6443")),
            ("args: [--secure-port=1, --bind-address=0.0.0.0]", Some("127.0.0.1:1")),
            ("command: [a]", None),
        ] {
            let found = address(&format!("spec: {{containers: [{{{container}}}]}}"));
            assert_eq!(found, want.map(|it| format!("https://{it}")), "{container}");
        }
    }

    #[test]
    fn the_probe_of_a_sidecar_is_not_that_of_the_api_server() {
        let manifest = "spec: {containers: [{name: kms, readinessProbe: {httpGet: {port: 8080}}}, \
                        {command: [/bin/kube-apiserver, --secure-port=6443]}]}";
        assert_eq!(address(manifest).unwrap(), "https://127.0.0.1:6443");
    }
}
