//! `rekindle top`: a live terminal view of an agent's clusters. It uses the same API as the
//! dashboard's first page.

use crate::color;
use crate::local_agent::{self, AgentStatus};
use crate::output::{print, print_json, print_verbatim};
use crate::screen::{Screen, quit_flag};
use clap::{Args as ClapArgs, ValueEnum};
use jiff::Timestamp;
use rekindle_agent::monitor::overview::{ClusterView, Standing, headline};
use rekindle_agent::state::alert::{Alarm, Severity};
use rekindle_agent::text::{format_age, format_utc};
use rekindle_config::parse_duration;
use rekindle_net::proxy::{Proxies, is_loopback};
use rekindle_net::tls::{Authorities, CaBundle, Verifier};
use rekindle_ops::runtime::calls::CallRunner;
use rekindle_ops::runtime::error::Failure;
use rekindle_ops::runtime::report::Tone;
use rekindle_os::advice;
use rekindle_os::command::ShellCommand;
use rekindle_os::text::escape_controls;
use rekindle_protocol::exit::Code;
use reqwest::{Client, StatusCode};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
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
/// Polls the agent's API. Alerts about the agent itself are shown above the table. Press q or Ctrl-C to quit. If the output is not a terminal, the table is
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
    #[arg(long = "cacert", value_name = "FILE")]
    pub ca: Option<PathBuf>,
    /// Refresh interval
    #[arg(long = "interval", value_name = "DURATION")]
    #[arg(value_parser = parse_duration, default_value = "2s")]
    pub every: Duration,
    /// Output format. JSON is printed once
    #[arg(short = 'w', long = "write-out", value_enum, value_name = "FORMAT")]
    #[arg(default_value = "table", help_heading = "Output")]
    pub format: TopFormat,
}

/// The output formats of `top`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum TopFormat {
    Table,
    Json,
}

/// What `top` shows.
#[derive(Debug, Serialize)]
struct Overview {
    /// The state of all clusters as a sentence.
    verdict: String,
    /// The alerts about the agent itself.
    alarms: Vec<Alarm>,
    clusters: Vec<ClusterView>,
}

impl Overview {
    fn new(alarms: Vec<Alarm>, clusters: Vec<ClusterView>) -> Self {
        let verdict = match &*clusters {
            [only] => only.verdict.clone(),
            all => headline(&Vec::from_iter(all.iter().map(|view| view.standing))),
        };
        Self { verdict, alarms, clusters }
    }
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
    let mut overview = calls.wait(agent.fetch_overview())?;
    if args.format == TopFormat::Json {
        return print_json(&(serde_json::to_string(&overview).unwrap_or_default() + "\n"));
    }
    if !color::is_capable(&std::io::stdout()) {
        let size = TerminalSize { columns: usize::MAX, rows: usize::MAX };
        return print(&(render_screen(&overview, Timestamp::now(), size).join("\n") + "\n"));
    }
    let _screen = Screen::enter(quit)?;
    let mut lost: Option<(Timestamp, Failure)> = None;
    loop {
        let now = Timestamp::now();
        let mut lines = render_screen(&overview, now, TerminalSize::detect());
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
            Ok::<_, Failure>(agent.fetch_overview().await)
        });
        match asked {
            Ok(Ok(found)) => (overview, lost) = (found, None),
            Ok(Err(failure)) => {
                lost = Some((lost.map_or(now, |(since, _)| since), failure));
                for cluster in &mut overview.clusters {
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

    async fn fetch_overview(&self) -> Result<Overview, Failure> {
        let status: AgentStatus = self.fetch("status").await?;
        Ok(Overview::new(status.into_agent_alerts(), self.fetch("clusters").await?))
    }

    async fn fetch<T: DeserializeOwned>(&self, resource: &str) -> Result<T, Failure> {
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
        let mut request = self.client.get(format!("{}/api/v1/{resource}", self.url));
        let token = self.token_file.as_deref().map(read_token).transpose()?;
        if let Some(token) = token.or_else(|| std::env::var(TOKEN_VARIABLE).ok()) {
            request = request.bearer_auth(token.trim());
        }
        let answer = request.send().await.map_err(unreachable)?;
        let status = answer.status();
        let body = answer.bytes().await.map_err(unreachable)?;
        if status == StatusCode::OK
            && let Ok(parsed) = serde_json::from_slice(&body)
        {
            return Ok(parsed);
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

fn read_token(path: &Path) -> Result<String, Failure> {
    let token = rekindle_os::fs::read_small_text(path)
        .map_err(|error| Failure::io("reading", path, &error))?;
    if token.trim().is_empty() {
        return Err(Failure::usage(format!("token file {} is empty", path.display())));
    }
    Ok(token)
}

/// The URL of the local agent, according to its configuration.
fn configured_url(path: &Path) -> Result<String, Failure> {
    let config = local_agent::read_config(path)?;
    local_agent::url(&config)?.ok_or_else(|| {
        Failure::usage(format!("the agent's API is disabled: {} sets listen: off", path.display()))
            .remedy(
                "set a listen address in the configuration, or specify another agent with --url",
            )
    })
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
fn render_screen(overview: &Overview, now: Timestamp, size: TerminalSize) -> Vec<String> {
    let clusters = &overview.clusters;
    let width = clusters.iter().map(|it| it.name.chars().count()).max().unwrap_or(0).clamp(7, 32);
    let row = |name: &str, state: &str, newest: &str, proven: &str, takes: &str, wrong: &str| {
        format!("{name:<width$}  {state:<13}  {newest:<11}  {proven:<9}  {takes:>13}  {wrong}")
    };
    let head = row("CLUSTER", "STATUS", "LAST BACKUP", "VERIFIED", "RESTORE TAKES", "PROBLEM");
    let mut lines = vec![overview.verdict.clone(), format!("{} UTC", format_utc(now))];
    // At least half of the remaining lines are left for the table.
    let alert_room = size.rows.saturating_sub(lines.len() + 2) / 2;
    lines.extend(overview.alarms.iter().flat_map(alert_lines).take(alert_room));
    lines.extend([String::new(), head]);
    let room = size.rows.saturating_sub(lines.len() + 1);
    lines.extend(clusters.iter().take(room).map(|it| {
        let age = |at: Option<Timestamp>, missing: &str| {
            at.map_or(missing.to_owned(), |at| format_age(at, now))
        };
        let takes = it.restore_seconds.map_or("unknown".to_owned(), |time| format!("{time:.1} s"));
        let newest = age(it.newest.as_ref().map(|newest| newest.at), "none");
        let proven = age(it.proofs.first().map(|proof| proof.at), "not yet");
        row(&it.name, it.standing.label(), &newest, &proven, &takes, &worst_problem(it))
    }));
    if clusters.len() > room {
        lines.push(format!("and {} more", clusters.len() - room));
    }
    let cut = |line: String| {
        escape_controls(&line).chars().take(size.columns).collect::<String>().trim_end().to_owned()
    };
    lines.into_iter().map(cut).collect()
}

/// The lines of an alert about the agent.
fn alert_lines(alarm: &Alarm) -> [String; 3] {
    let severity = if alarm.severity == Severity::Critical { "Critical" } else { "Warning" };
    [
        format!("{severity}: {}", alarm.name.label(&alarm.subject)),
        format!("  {}", alarm.summary),
        format!("  What to do: {}", alarm.remedy),
    ]
}

/// The cluster's most severe problem, on one line and with control characters escaped.
fn worst_problem(view: &ClusterView) -> String {
    let failure = || view.destinations.iter().find_map(|it| it.failure.as_deref());
    let first = match view.alarms.first() {
        // The lines above the table have the details.
        Some(alarm) if alarm.is_about_agent() => alarm.name.title(),
        Some(alarm) => &alarm.summary,
        None if view.standing <= Standing::Begins => failure().unwrap_or(&view.verdict),
        None => "",
    };
    let text = escape_controls(&first.replace('\n', " ")).into_owned();
    match view.alarms.len() {
        0 | 1 => text,
        all => format!("{text} (and {} more)", all - 1),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const CLUSTERS: &str = r#"[
{"name": "b", "standing": "lost", "verdict": "", "proofs": [], "alarms": [],
 "destinations": [{"name": "", "place": "", "isArchive": true, "standsBy": false, "failure": "access\u001b[2J denied"}]},
{"name": "prod", "standing": "warned", "verdict": "", "newest": {"at": "2026-12-18T10:00:00Z", "place": ""},
 "proofs": [{"how": "read", "at": "2026-12-18T08:00:00Z", "place": "", "words": ""}], "restoreSeconds": 6.31, "destinations": [], "alarms": []},
{"name": "z", "standing": "well", "verdict": "Restorable up to now, with no alerts.", "newest": {"at": "2026-12-18T10:00:00Z", "place": ""},
 "protection": {"state": "current", "protected": true, "verification": "passed", "hostFiles": "passed"},
 "proofs": [], "destinations": [], "alarms": []}]"#;

    fn alert(name: &str, severity: &str, cluster: &str, summary: &str) -> Alarm {
        let alarm = serde_json::json!({
            "name": name, "severity": severity, "cluster": cluster, "subject": "",
            "summary": summary, "remedy": "fix it", "since": "2026-12-18T10:00:00Z",
        });
        serde_json::from_value(alarm).unwrap()
    }

    fn clusters() -> Vec<ClusterView> {
        let mut clusters: Vec<ClusterView> = serde_json::from_str(CLUSTERS).unwrap();
        let warning = |summary| alert("OneDestination", "warning", "prod", summary);
        clusters[1].alarms = vec![warning("one place"), warning("other")];
        clusters
    }

    fn render(overview: &Overview, columns: usize, rows: usize) -> Vec<String> {
        let now = "2026-12-18T10:00:09Z".parse().unwrap();
        render_screen(overview, now, TerminalSize { columns, rows })
    }

    #[test]
    fn shows_an_alert_about_the_agent_with_and_without_clusters() {
        let alarms = vec![alert("StateDiskFailing", "critical", "", "disk\x1b full")];
        let mut affected = clusters().split_off(2);
        affected[0].add_alerts(&alarms);
        for clusters in [affected, Vec::new()] {
            let overview = Overview::new(alarms.clone(), clusters);
            let screen = render(&overview, 200, 24).join("\n");
            assert!(screen.contains(r"disk\x1b full") && !screen.contains("no alerts"), "{screen}");
            assert!(render(&overview, 200, 6).len() <= 6);
        }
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
        assert_eq!(render(&Overview::new(Vec::new(), clusters()), 200, 24), want);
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
        let shown = render(&Overview::new(Vec::new(), clusters()), 20, 6);
        assert_eq!(shown.len(), 6);
        assert_eq!(shown[4..], ["b        No backup", "and 2 more"]);
        assert!(shown.iter().all(|line| line.len() <= 20));
    }
}
