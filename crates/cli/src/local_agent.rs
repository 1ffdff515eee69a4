//! Finds this host's agent through its configuration, and asks it for its open alerts.
//!
//! The requests carry no credentials, because any local user can listen on the agent's port while
//! the agent is stopped.

use rekindle_agent::state::alert::{Alarm, AlertName, Severity};
use rekindle_agent::supervisor::saved_config_path;
use rekindle_config::Config;
use rekindle_net::proxy::Proxies;
use rekindle_net::tls::Verifier;
use rekindle_ops::backup::preflight::is_agent_running;
use rekindle_ops::runtime::configured;
use rekindle_ops::runtime::error::Failure;
use reqwest::{Client, StatusCode};
use serde::Deserialize;
use std::net::SocketAddr;
use std::path::Path;
use std::time::Duration;

/// Maximum size of a response, in bytes.
const RESPONSE_BYTES_MAX: usize = 32 << 20;

/// The part of `/api/v1/status` that commands read.
#[derive(Debug, Deserialize)]
pub(crate) struct AgentStatus {
    alarms: Vec<Alarm>,
}

impl AgentStatus {
    /// The alerts that belong to no cluster.
    pub(crate) fn into_agent_alerts(self) -> Vec<Alarm> {
        self.alarms.into_iter().filter(Alarm::is_about_agent).collect()
    }
}

/// The agent's copy of the last valid contents of `path`, if that agent is running.
pub(crate) fn previous_config(path: &Path) -> Option<Config> {
    let text = rekindle_os::fs::read_small_text(path).unwrap_or_default();
    let copy = saved_config_path(&Config::state_dir_from_text(&text));
    configured::read(&copy).ok().filter(is_agent_running)
}

/// Reads a configuration. If the file has become invalid while its agent runs, returns the
/// configuration that the agent still uses. A mistyped path remains an error.
pub(crate) fn read_config(path: &Path) -> Result<Config, Failure> {
    configured::read(path)
        .or_else(|failure| previous_config(path).filter(|_| path.exists()).ok_or(failure))
}

/// The URL of the agent's API. `None` if the configuration disables it.
pub(crate) fn url(config: &Config) -> Result<Option<String>, Failure> {
    let scheme = if config.http.tls.is_some() { "https" } else { "http" };
    Ok(config.listen().map_err(Failure::usage)?.map(|mut listen| {
        if listen.ip().is_unspecified() {
            listen = SocketAddr::from(([127, 0, 0, 1], listen.port()));
        }
        format!("{scheme}://{listen}")
    }))
}

/// Returns the open alerts of the agent of `config`, or `None` if the agent does not answer.
pub(crate) async fn fetch_alerts(config: &Config, timeout: Duration) -> Option<Vec<Alarm>> {
    // Without the file, an agent may be running on a failed disk.
    let has_lock_file = std::fs::File::open(config.state.join("agent.lock")).is_ok();
    if has_lock_file && !is_agent_running(config) {
        return None;
    }
    let url = url(config).ok()??;
    // The certificate is for the names that other hosts use, and the connection stays on this host.
    let client = rekindle_net::http_client(Verifier::insecure(), Proxies::default());
    let client =
        client.redirect(reqwest::redirect::Policy::none()).timeout(timeout).build().ok()?;
    let (status, body) = get(&client, format!("{url}/api/v1/status")).await?;
    if status == StatusCode::OK {
        return serde_json::from_slice(&body).ok().map(|status: AgentStatus| status.alarms);
    }
    // The metrics require no user.
    let (status, body) = get(&client, format!("{url}/metrics")).await?;
    let page = String::from_utf8(body).ok().filter(|_| status == StatusCode::OK)?;
    Some(page.lines().filter_map(alert_of_sample).collect())
}

async fn get(client: &Client, url: String) -> Option<(StatusCode, Vec<u8>)> {
    let (mut response, mut body) = (client.get(url).send().await.ok()?, Vec::new());
    while let Some(chunk) = response.chunk().await.ok()? {
        body.extend_from_slice(&chunk);
        if body.len() > RESPONSE_BYTES_MAX {
            return None;
        }
    }
    Some((response.status(), body))
}

/// The alert that a line of the metrics reports. A sample has no details.
fn alert_of_sample(line: &str) -> Option<Alarm> {
    let (name, rest) = line.strip_prefix("rekindle_alarm{name=\"")?.split_once("\",severity=\"")?;
    let (severity, rest) = rest.split_once('"')?;
    let (cluster, _) = rest.strip_prefix(",cluster=\"")?.split_once('"')?;
    Some(Alarm {
        name: serde_json::from_value::<AlertName>(name.into()).ok()?,
        severity: serde_json::from_value::<Severity>(severity.into()).ok()?,
        cluster: cluster.to_owned(),
        subject: String::new(),
        summary: "the agent log and the dashboard have the details".to_owned(),
        remedy: "follow the advice in the agent log".to_owned(),
        since: jiff::Timestamp::now(),
        cause: None,
        muted: false,
    })
}
