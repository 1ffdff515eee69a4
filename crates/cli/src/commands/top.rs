//! `rekindle top`: a live terminal view of an agent's clusters. It uses the same API as the
//! dashboard's first page.

use crate::color;
use crate::output::{print, print_verbatim};
use crate::screen::{Screen, quit_flag};
use clap::Args as ClapArgs;
use jiff::Timestamp;
use rekindle_agent::monitor::overview::{Standing, headline};
use rekindle_agent::text::{format_age, format_utc};
use rekindle_config::parse_duration;
use rekindle_net::proxy::{Proxies, is_loopback};
use rekindle_net::tls::{Authorities, CaBundle, Verifier};
use rekindle_ops::runtime::calls::CallRunner;
use rekindle_ops::runtime::configured;
use rekindle_ops::runtime::error::Failure;
use rekindle_ops::runtime::report::Tone;
use rekindle_os::advice;
use rekindle_os::command::ShellCommand;
use rekindle_os::text::escape_controls;
use rekindle_protocol::exit::Code;
use reqwest::{Client, StatusCode};
use serde::Deserialize;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

/// The agent's default address.
const DEFAULT_URL: &str = "http://127.0.0.1:8379";
/// Environment variable that holds the API token.
const TOKEN_VARIABLE: &str = "REKINDLE_TOKEN";
/// Request timeout. A healthy agent responds immediately.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);

/// Show a live view of an agent's clusters, worst status first
///
/// Polls the agent's API. Press q or Ctrl-C to quit. If the output is not a terminal, the table is
/// printed once.
#[derive(Debug, ClapArgs)]
pub(crate) struct TopArgs {
    /// URL of the agent's dashboard [default: the listen address in --config, or
    /// http://127.0.0.1:8379]
    #[arg(long, value_name = "URL")]
    pub url: Option<String>,
    /// File containing the API token [default: the value of REKINDLE_TOKEN]
    #[arg(long, value_name = "FILE")]
    pub token_file: Option<PathBuf>,
    /// CA bundle used to verify the agent's TLS certificate
    #[arg(long = "cacert", alias = "ca", value_name = "FILE")]
    pub ca: Option<PathBuf>,
    /// Refresh interval
    #[arg(long = "interval", alias = "every", value_name = "DURATION")]
    #[arg(value_parser = parse_duration, default_value = "2s")]
    pub every: Duration,
}

/// The displayed subset of a cluster in the API's response.
#[derive(Clone, Debug, Deserialize)]
#[serde(rename_all = "camelCase")]
struct ClusterSummary {
    name: String,
    standing: Standing,
    verdict: String,
    newest: Option<PointSummary>,
    proofs: Vec<PointSummary>,
    restore_seconds: Option<f64>,
    destinations: Vec<DestinationSummary>,
    alarms: Vec<AlertSummary>,
}

#[derive(Clone, Debug, Deserialize)]
struct PointSummary {
    at: Timestamp,
}

#[derive(Clone, Debug, Deserialize)]
struct DestinationSummary {
    failure: Option<String>,
}

#[derive(Clone, Debug, Deserialize)]
struct AlertSummary {
    summary: String,
}

/// An error response of the API.
#[derive(Debug, Deserialize)]
struct ApiError {
    error: String,
    remedy: String,
}

pub(crate) fn run(args: &TopArgs, config: Option<&Path>) -> Result<(), Failure> {
    let agent = AgentClient::new(args, config)?;
    let quit = quit_flag()?;
    let calls = CallRunner::new(Arc::clone(&quit))?;
    let mut clusters = calls.wait(agent.fetch_clusters())?;
    if !color::is_capable(&std::io::stdout()) {
        let size = TerminalSize { columns: usize::MAX, rows: usize::MAX };
        return print(&(render_screen(&clusters, Timestamp::now(), size).join("\n") + "\n"));
    }
    let _screen = Screen::enter(quit)?;
    let mut lost: Option<(Timestamp, Failure)> = None;
    loop {
        let now = Timestamp::now();
        let mut lines = render_screen(&clusters, now, TerminalSize::detect());
        if color::is_enabled(&std::io::stdout()) {
            lines = lines.iter().map(|line| highlight(line)).collect();
        }
        if let (Some((since, failure)), Some(first)) = (&lost, lines.first_mut()) {
            *first = format!(
                "\x1b[7mNo response from the agent since {} UTC: {}\x1b[0m",
                format_utc(*since),
                escape_controls(&failure.message)
            );
        }
        // Overwriting each line and erasing its remainder avoids flicker.
        let shown: String = lines.iter().map(|line| format!("{line}\x1b[K\r\n")).collect();
        print_verbatim(&format!("\x1b[H{}\x1b[J", shown.trim_end()))?;
        let asked = calls.wait(async {
            tokio::time::sleep(args.every).await;
            Ok::<_, Failure>(agent.fetch_clusters().await)
        });
        match asked {
            Ok(Ok(found)) => (clusters, lost) = (found, None),
            Ok(Err(failure)) => {
                lost = Some((lost.map_or(now, |(since, _)| since), failure));
                for cluster in &mut clusters {
                    cluster.standing = cluster.standing.min(Standing::Begins);
                }
            }
            // The user quit.
            Err(_) => return Ok(()),
        }
    }
}

/// Colours the status in a line of the table.
fn highlight(line: &str) -> String {
    let tone = |standing| match standing {
        Standing::Lost | Standing::Urgent => Tone::Bad,
        Standing::Warned | Standing::Begins => Tone::Warning,
        Standing::Well => Tone::Good,
    };
    color::highlight(line, &Standing::ALL.map(|it| (it.label().to_owned(), tone(it))))
}

/// A client of the agent's API.
struct AgentClient {
    client: Client,
    url: String,
    /// Read for each request, because the token may be replaced.
    token_file: Option<PathBuf>,
}

impl AgentClient {
    fn new(args: &TopArgs, config: Option<&Path>) -> Result<Self, Failure> {
        let url = match (&args.url, config) {
            (Some(url), _) => url.clone(),
            (None, Some(path)) => configured_url(path)?,
            (None, None) => DEFAULT_URL.to_owned(),
        };
        args.token_file.as_deref().map(read_token).transpose()?;
        let authorities = match &args.ca {
            None => Authorities::system(),
            Some(path) => {
                let bundle =
                    CaBundle::read(path).map_err(|error| Failure::io("reading", path, &error))?;
                Authorities::system_and(Some(bundle)).map_err(|_| {
                    let path = path.display();
                    Failure::usage(format!("{path} is not a valid PEM certificate bundle"))
                })?
            }
        };
        // A proxy cannot reach this host's agent, and must not see its token.
        let is_local = url.parse().is_ok_and(|url| is_loopback(&url));
        let proxies = if is_local { Proxies::default() } else { Proxies::from_env() };
        let client = rekindle_net::http_client(Verifier::new(authorities), proxies);
        let client = client.timeout(REQUEST_TIMEOUT).build();
        let client = client.map_err(|error| {
            Failure::new(Code::Failed, format!("cannot initialize TLS: {error}"))
        })?;
        let token_file = args.token_file.clone();
        Ok(Self { client, url: url.trim_end_matches('/').to_owned(), token_file })
    }

    async fn fetch_clusters(&self) -> Result<Vec<ClusterSummary>, Failure> {
        let unreachable = |error: reqwest::Error| {
            let mut cause: &dyn std::error::Error = &error;
            while let Some(inner) = cause.source() {
                cause = inner;
            }
            Failure::new(
                Code::Transient,
                format!("cannot connect to the agent at {}: {cause}", self.url),
            )
            .remedy(advice!(
                "check that the agent is running (",
                ShellCommand::new("systemctl")
                    .args(["status", "rekindle"])
                    .purpose("show the state of the agent"),
                "), or set its address with --url"
            ))
        };
        let mut request = self.client.get(format!("{}/api/v1/clusters", self.url));
        let token = self.token_file.as_deref().map(read_token).transpose()?;
        if let Some(token) = token.or_else(|| std::env::var(TOKEN_VARIABLE).ok()) {
            request = request.bearer_auth(token.trim());
        }
        let answer = request.send().await.map_err(unreachable)?;
        let status = answer.status();
        let body = answer.bytes().await.map_err(unreachable)?;
        if status == StatusCode::OK
            && let Ok(clusters) = serde_json::from_slice(&body)
        {
            return Ok(clusters);
        }
        Err(match serde_json::from_slice::<ApiError>(&body) {
            Ok(fault) if status == StatusCode::UNAUTHORIZED => Failure::refused(fault.error)
                .remedy(format!(
                    "set {TOKEN_VARIABLE} to a valid API token, or specify a token file with --token-file"
                )),
            Ok(fault) => Failure::refused(fault.error).remedy(fault.remedy),
            Err(_) => Failure::new(
                Code::Failed,
                format!(
                    "unexpected response from {}: the server is not a Rekindle agent of this \
                     version",
                    self.url
                ),
            )
            .remedy("set --url to the address of the agent's dashboard"),
        })
    }
}

/// Reads a text file without its byte order mark.
fn read_file(path: &Path) -> Result<String, Failure> {
    let text = rekindle_os::fs::read_small_text(path)
        .map_err(|error| Failure::io("reading", path, &error))?;
    Ok(text.trim_start_matches('\u{feff}').to_owned())
}

fn read_token(path: &Path) -> Result<String, Failure> {
    let token = read_file(path)?;
    if token.trim().is_empty() {
        return Err(Failure::usage(format!("token file {} is empty", path.display())));
    }
    Ok(token)
}

/// The URL of the local agent, according to its configuration.
fn configured_url(path: &Path) -> Result<String, Failure> {
    let config = configured::read(path)?;
    let scheme = if config.http.tls.is_some() { "https" } else { "http" };
    match config.listen().map_err(Failure::usage)? {
        Some(listen) if listen.ip().is_unspecified() => {
            Ok(format!("{scheme}://{}", SocketAddr::from(([127, 0, 0, 1], listen.port()))))
        }
        Some(listen) => Ok(format!("{scheme}://{listen}")),
        None => Err(Failure::usage(format!(
            "the agent's API is disabled: {} sets listen: off",
            path.display()
        ))
        .remedy("set a listen address in the configuration, or specify another agent with --url")),
    }
}

/// Terminal size in characters.
#[derive(Clone, Copy)]
struct TerminalSize {
    columns: usize,
    rows: usize,
}

impl TerminalSize {
    fn detect() -> Self {
        let found = rustix::termios::tcgetwinsize(std::io::stdout());
        let (columns, rows) = found.map_or((80, 24), |it| (it.ws_col.into(), it.ws_row.into()));
        Self {
            columns: if columns == 0 { 80 } else { columns },
            rows: if rows == 0 { 24 } else { rows },
        }
    }
}

/// Renders the lines of the display.
fn render_screen(clusters: &[ClusterSummary], now: Timestamp, size: TerminalSize) -> Vec<String> {
    let standings: Vec<_> = clusters.iter().map(|it| it.standing).collect();
    let width = clusters.iter().map(|it| it.name.chars().count()).max().unwrap_or(0).clamp(7, 32);
    let row = |name: &str, state: &str, newest: &str, proven: &str, takes: &str, wrong: &str| {
        format!("{name:<width$}  {state:<13}  {newest:<11}  {proven:<9}  {takes:>13}  {wrong}")
    };
    let head = row("CLUSTER", "STATUS", "LAST BACKUP", "VERIFIED", "RESTORE TAKES", "PROBLEM");
    let verdict = match clusters {
        [only] => only.verdict.clone(),
        _ => headline(&standings),
    };
    let mut lines = vec![verdict, format!("{} UTC", format_utc(now)), String::new(), head];
    let room = size.rows.saturating_sub(lines.len() + 1);
    lines.extend(clusters.iter().take(room).map(|it| {
        let age = |point: Option<&PointSummary>, missing: &str| {
            point.map_or(missing.to_owned(), |it| format_age(it.at, now))
        };
        let takes = it.restore_seconds.map_or("unknown".to_owned(), |time| format!("{time:.1} s"));
        let (newest, proven) = (age(it.newest.as_ref(), "none"), age(it.proofs.first(), "not yet"));
        row(&it.name, it.standing.label(), &newest, &proven, &takes, &it.worst_problem())
    }));
    if clusters.len() > room {
        lines.push(format!("and {} more", clusters.len() - room));
    }
    let cut = |line: String| {
        escape_controls(&line).chars().take(size.columns).collect::<String>().trim_end().to_owned()
    };
    lines.into_iter().map(cut).collect()
}

impl ClusterSummary {
    /// The cluster's most severe problem, on one line and with control characters escaped.
    fn worst_problem(&self) -> String {
        let failure = || self.destinations.iter().find_map(|it| it.failure.as_deref());
        let first = match self.alarms.first() {
            Some(alarm) => &alarm.summary,
            None if self.standing <= Standing::Begins => failure().unwrap_or(&self.verdict),
            None => "",
        };
        let text = escape_controls(&first.replace('\n', " ")).into_owned();
        match self.alarms.len() {
            0 | 1 => text,
            all => format!("{text} (and {} more)", all - 1),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const CLUSTERS: &str = r#"[
{"name": "b", "standing": "lost", "verdict": "", "newest": null, "proofs": [], "restoreSeconds": null,
 "destinations": [{"failure": "access\u001b[2J denied"}], "alarms": []},
{"name": "prod", "standing": "warned", "verdict": "", "newest": {"at": "2026-12-18T10:00:00Z"}, "proofs": [{"at": "2026-12-18T08:00:00Z"}],
 "restoreSeconds": 6.31, "destinations": [], "alarms": [{"summary": "one place"}, {"summary": "other"}]},
{"name": "z", "standing": "well", "verdict": "", "newest": {"at": "2026-12-18T10:00:00Z"}, "proofs": [], "restoreSeconds": null,
 "destinations": [], "alarms": []}]"#;

    fn render(columns: usize, rows: usize) -> Vec<String> {
        let clusters: Vec<ClusterSummary> = serde_json::from_str(CLUSTERS).unwrap();
        render_screen(
            &clusters,
            "2026-12-18T10:00:09Z".parse().unwrap(),
            TerminalSize { columns, rows },
        )
    }

    #[test]
    fn lists_worst_cluster_first() {
        let want = [
            "1 of 3 clusters cannot be restored now.",
            "2026-12-18 10:00:09 UTC",
            "",
            "CLUSTER  STATUS         LAST BACKUP  VERIFIED   RESTORE TAKES  PROBLEM",
            r"b        No backup      none         not yet          unknown  access\x1b[2J denied",
            "prod     Warning        9 s ago      2 h ago            6.3 s  one place (and 1 more)",
            "z        Healthy        9 s ago      not yet          unknown",
        ];
        assert_eq!(render(200, 24), want);
    }

    #[test]
    fn a_token_file_may_have_a_bom_but_must_not_be_empty() {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&file, "\u{feff}token\r\n").unwrap();
        assert_eq!(read_token(file.path()).unwrap().trim(), "token");
        std::fs::write(&file, "\u{feff}\r\n").unwrap();
        assert_eq!(read_token(file.path()).unwrap_err().code, Code::Usage);
    }

    #[test]
    fn counts_clusters_that_do_not_fit() {
        let shown = render(20, 6);
        assert_eq!(shown.len(), 6);
        assert_eq!(shown[4..], ["b        No backup", "and 2 more"]);
        assert!(shown.iter().all(|line| line.len() <= 20));
    }
}
