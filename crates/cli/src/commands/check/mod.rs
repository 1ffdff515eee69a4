//! `rekindle check`: reports a cluster's health as a table and an exit code.

mod witness;

use crate::args::{ConnectArgs, OutputArgs};
use crate::color::Tone;
use crate::ops::access::cluster::connect;
use crate::ops::access::discovery;
use crate::ops::calls::CallRunner;
use crate::ops::error::Failure;
use crate::ops::text;
use crate::ops::time::parse_duration;
use crate::output::{self, Output};
use crate::recovery::{next_action, participant};
use crate::terminal;
use clap::Args as ClapArgs;
use rekindle_client::Client;
use rekindle_protocol::exit::Code;
use rekindle_protocol::unattended::{Phase, Standing};
use rekindle_recovery::health::{
    DebouncedState, Finding, Health, HealthHistory, Membership, ObservedCluster, ObservedMember,
    Severity, Thresholds, Verdict, evaluate, observe_with,
};
use serde_json::{Value, json};
use std::io::Write;
use std::path::{Path, PathBuf};
use std::time::Duration;

/// Check the health of every cluster member, and suggest fixes
///
/// Queries all members in parallel for their status, certificate and clock, and sends each a
/// linearizable read, which needs a quorum.
///
/// Exit codes: 0 healthy; 10 available, but with a critical problem; 11 no quorum; 12 no endpoint
/// is reachable, so the endpoints are wrong or no member is running. With --state, a cluster that
/// was reachable in an earlier check gives 11 instead of 12.
#[derive(Debug, ClapArgs)]
pub(crate) struct CheckArgs {
    /// Also compare the HashKV of all members. Each member blocks writes while it computes its hash
    #[arg(long)]
    pub deep: bool,
    /// Repeat the check at this interval, and print only changes [default interval: 5s]
    #[arg(long, value_name = "DURATION", num_args = 0..=1, require_equals = true, default_missing_value = "5s",
          value_parser = parse_duration, conflicts_with = "deep")]
    pub watch: Option<Duration>,
    /// Also show each member's latest HashKV as recorded in the first archive of --config, without
    /// computing new hashes
    #[arg(long = "show-recorded-hashes", alias = "witnesses")]
    pub witnesses: bool,
    /// Timeout for the responses of all members
    #[arg(long, value_name = "DURATION", value_parser = parse_duration, default_value = "4s")]
    pub timeout: Duration,
    /// Keep check results in this file between runs, so that a member counts as failed only after
    /// --failure-threshold failed checks. Use this flag when a timer or cron job runs the check
    #[arg(long, value_name = "FILE")]
    pub state: Option<PathBuf>,
    /// Number of consecutive failed checks before a member counts as failed (with --state or
    /// --watch)
    #[arg(long = "failure-threshold", alias = "fails-after", value_name = "N", default_value_t = Thresholds::default().failures)]
    pub fails_after: u32,
    /// Number of consecutive successful checks before a failed member counts as healthy again
    #[arg(long = "success-threshold", alias = "well-after", value_name = "N", default_value_t = Thresholds::default().successes)]
    pub well_after: u32,
    #[command(flatten)]
    pub connect: ConnectArgs,
    #[command(flatten)]
    pub output: OutputArgs,
}

pub(crate) fn run(args: &CheckArgs) -> Result<(), Failure> {
    let calls = CallRunner::new(terminal::stop_flag()?)?;
    let client = connect(&args.connect)?.client;
    if let Some(interval) = args.watch {
        return watch(args, &calls, &client, interval);
    }
    let mut history = args.state.as_deref().map(read_state).transpose()?;
    let membership = match &mut history {
        Some(history) => &mut history.membership,
        None => &mut discovery::cached_members(),
    };
    let (observed, mut health) = check_once(args, &calls, &client, membership)?;
    if let (Some(history), Some(path)) = (&mut history, &args.state) {
        history.record(&observed, &mut health, args.thresholds());
        write_state(path, history)?;
    }
    let mut out = args.build_report(&observed, &health, history.as_ref());
    if args.witnesses {
        witness::add_recorded_hashes(&mut out, &observed)?;
    }
    out.print(args.output.format())?;
    exit_status(&health)
}

impl CheckArgs {
    fn thresholds(&self) -> Thresholds {
        Thresholds { failures: self.fails_after, successes: self.well_after }
    }

    /// Builds the report. With a history of checks, the report also recommends a next step.
    fn build_report(
        &self,
        observed: &ObservedCluster,
        health: &Health,
        history: Option<&HealthHistory>,
    ) -> Output {
        let mut out = told(observed, health, history);
        if let Some(history) = history {
            let next =
                next_action::recommend(&self.connect, observed, health, history, self.thresholds());
            out.json.insert("next".to_owned(), next.json());
            out.text += &next.text();
        }
        if let Some(standing) = participant::read_status() {
            out.text += &format_recovery_status(&standing);
            out.json.insert("unattended".to_owned(), json!(standing));
        }
        out
    }
}

/// Formats the automatic recovery status that this host's agent last published.
fn format_recovery_status(standing: &Standing) -> String {
    let what = match standing.phase {
        Phase::Ready => "Automatic recovery is ready",
        Phase::NotReady => "Automatic recovery is not ready",
        Phase::AtWork => "Automatic recovery is in progress",
        Phase::Asks => "Automatic recovery needs an administrator",
    };
    let remedy = standing.remedy.as_ref().map(|it| format!("   what to do: {it}\n"));
    format!("{what}: {}\n{}", standing.what, remedy.unwrap_or_default())
}

fn check_once(
    args: &CheckArgs,
    calls: &CallRunner,
    client: &Client,
    membership: &mut Membership,
) -> Result<(ObservedCluster, Health), Failure> {
    let seen = observe_with(client, membership, args.timeout, args.deep);
    let observed = calls.wait(async { Ok::<_, Failure>(seen.await) })?;
    membership.update(client, &observed);
    let health = evaluate(&observed);
    Ok((observed, health))
}

/// Repeats the check until interrupted, and prints a report whenever the verdict, the leader or the
/// set of findings changes.
fn watch(
    args: &CheckArgs,
    calls: &CallRunner,
    client: &Client,
    interval: Duration,
) -> Result<(), Failure> {
    let mut history = HealthHistory::default();
    history.membership = discovery::cached_members();
    let mut before: Option<Health> = None;
    loop {
        let (observed, mut health) = check_once(args, calls, client, &mut history.membership)?;
        history.record(&observed, &mut health, args.thresholds());
        let is_new = before.as_ref().is_none_or(|before| {
            let names = |health: &Health| {
                let of = |it: &Finding| (it.name, it.member.clone());
                (health.verdict, health.leader, health.findings.iter().map(of).collect::<Vec<_>>())
            };
            names(before) != names(&health)
        });
        if is_new {
            output::print(&format!("{}\n", observed.at.strftime("%Y-%m-%dT%H:%M:%SZ")))?;
            args.build_report(&observed, &health, Some(&history)).print(args.output.format())?;
            let _ = std::io::stdout().flush();
        }
        before = Some(health);
        let wait = async {
            tokio::time::sleep(interval).await;
            Ok::<_, Failure>(())
        };
        match calls.wait(wait) {
            Err(failure) if failure.code == Code::Interrupted => return Ok(()),
            waited => waited?,
        }
    }
}

fn read_state(path: &Path) -> Result<HealthHistory, Failure> {
    match std::fs::read(path) {
        // An unreadable state file is discarded. Losing the check history is harmless.
        Ok(bytes) => Ok(HealthHistory::parse(&bytes).unwrap_or_default()),
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(HealthHistory::default()),
        Err(error) => Err(Failure::io("reading", path, &error)),
    }
}

fn write_state(path: &Path, history: &HealthHistory) -> Result<(), Failure> {
    let part = path.with_added_extension("part");
    std::fs::write(&part, history.to_bytes())
        .and_then(|()| std::fs::rename(&part, path))
        .map_err(|error| Failure::io("writing", path, &error))
}

/// Maps the verdict to the command's exit code.
fn exit_status(health: &Health) -> Result<(), Failure> {
    let code = match health.verdict {
        Verdict::Healthy => return Ok(()),
        Verdict::Degraded => Code::Degraded,
        Verdict::NoQuorum => Code::NoQuorum,
        Verdict::Unreached => Code::Unreachable,
    };
    let Some(worst) = health.findings.first() else {
        return Err(Failure::new(
            code,
            "a member failed recently and has not yet passed enough consecutive checks \
             (--success-threshold)",
        ));
    };
    let whose = worst.member.as_ref().map(|member| format!("{member}: ")).unwrap_or_default();
    Err(Failure::new(code, format!("{whose}{}", worst.what)).remedy(worst.remedy))
}

fn verdict_label(verdict: Verdict) -> &'static str {
    match verdict {
        Verdict::Healthy => "healthy",
        Verdict::Degraded => "degraded",
        Verdict::NoQuorum => "no quorum",
        Verdict::Unreached => "unreached",
    }
}

/// Colours the signs that mark critical findings and warnings.
pub(crate) fn highlight_findings(out: &mut Output) {
    out.highlight("!!", Tone::Bad);
    out.highlight("!", Tone::Warning);
}

pub(crate) fn told(
    observed: &ObservedCluster,
    health: &Health,
    history: Option<&HealthHistory>,
) -> Output {
    let Health { verdict, voters, serving, quorum, leader, findings } = health;
    let verdict = verdict_label(*verdict);
    let mut out = Output { simple: format!("{verdict}, {serving}, {voters}"), ..Output::default() };
    out.add("verdict", "Verdict", verdict);
    out.add("cluster", "Cluster", observed.cluster.map(|id| format!("{id:x}")));
    out.add("voters", "Voters", *voters);
    out.add("serving", "Serving", *serving);
    out.add("quorum", "Quorum", *quorum);
    out.add("leader", "Leader", leader.map(|id| format!("{id:x}")));
    let members: Vec<_> = observed.members.iter().map(|it| member_json(it, history)).collect();
    out.json.insert("members".to_owned(), members.into());
    let listed: Vec<_> = findings.iter().filter_map(|it| serde_json::to_value(it).ok()).collect();
    out.json.insert("findings".to_owned(), listed.into());
    let rows: Vec<_> = observed.members.iter().map(|it| member_row(it, *leader, history)).collect();
    let header = [
        "MEMBER",
        "ENDPOINT",
        "LATENCY",
        "VERSION",
        "ROLE",
        "TERM",
        "APPLIED",
        "LAG",
        "DB",
        "CERT EXPIRY",
    ];
    out.text = text::table(&header, &rows);
    highlight_findings(&mut out);
    let tone = match health.verdict {
        Verdict::Healthy => Tone::Good,
        Verdict::Degraded => Tone::Warning,
        Verdict::NoQuorum | Verdict::Unreached => Tone::Bad,
    };
    out.highlight(verdict, tone);
    out.highlight("unreachable", Tone::Bad);
    for finding in findings {
        let sign = if finding.severity == Severity::Urgent { "!!" } else { "! " };
        let whose = finding.member.as_ref().map(|it| format!("{it}: ")).unwrap_or_default();
        out.text += &format!("{sign} {whose}{}\n   what to do: {}\n", finding.what, finding.remedy);
    }
    for member in observed.members.iter().filter(|member| member.is_unchecked) {
        out.text += &format!(
            "note: {} was not checked, because it cannot be reached at {} from this host ({}). To check it, add one of its \
             endpoints to --endpoints or to the configuration.\n",
            member.label(),
            member.client_urls.join(", "),
            member
                .probes
                .iter()
                .find_map(|seen| seen.status.as_ref().err())
                .map_or("", String::as_str)
        );
    }
    let unchecked = observed.members.iter().filter(|it| it.is_unchecked && it.is_voter).count();
    out.text += &match health.verdict {
        Verdict::Unreached => {
            "unreachable: cannot get the member list from any endpoint\n".to_owned()
        }
        _ if unchecked > 0 => format!(
            "{verdict}: {serving} of {voters} voting members are available, and {unchecked} were not checked (quorum: {quorum})\n"
        ),
        _ => format!(
            "{verdict}: {serving} of {voters} voting members are available (quorum: {quorum})\n"
        ),
    };
    out
}

fn member_row(
    member: &ObservedMember,
    leader: Option<u64>,
    history: Option<&HealthHistory>,
) -> Vec<String> {
    let best = member.best_probe();
    let status = member.status();
    let of = |text: Option<String>| text.unwrap_or_else(|| "-".to_owned());
    let serves = match best.map(|seen| &seen.read) {
        Some(Ok(took)) => format!("{:.0} ms", took.as_secs_f64() * 1000.0),
        _ if member.is_unchecked => "unknown".to_owned(),
        _ => "unavailable".to_owned(),
    };
    let failing = history.map(|history| history.streak(&member.label()));
    let serves = match failing.filter(|streak| streak.fate == DebouncedState::Fails) {
        Some(_) => format!("{serves}, marked as failed"),
        None => serves,
    };
    let role = match (member.is_voter, member.id.is_some() && member.id == leader) {
        (false, _) if !member.is_listed() && !status.is_some_and(|it| it.is_learner) => "-",
        (false, _) => "learner",
        (true, true) => "leader",
        (true, false) => "follower",
    };
    vec![
        member.label(),
        of(best.map(|seen| seen.endpoint.clone())),
        serves,
        of(status.map(|status| status.version.clone())),
        role.to_owned(),
        of(status.map(|status| status.raft_term.to_string())),
        of(status.map(|status| status.raft_applied_index.to_string())),
        of(status
            .map(|status| status.raft_index.saturating_sub(status.raft_applied_index).to_string())),
        of(status.map(|status| text::format_bytes(status.db_size))),
        of(best.and_then(|seen| Some(seen.cert_expiry?.strftime("%Y-%m-%d").to_string()))),
    ]
}

fn member_json(member: &ObservedMember, history: Option<&HealthHistory>) -> Value {
    let best = member.best_probe();
    let status = member.status();
    let read = best.map(|seen| &seen.read);
    json!({
        "name": member.name,
        "id": member.id.map(|id| format!("{id:x}")),
        "endpoint": best.map(|seen| seen.endpoint.clone()),
        "serves": member.is_serving(),
        "unchecked": member.is_unchecked,
        "votes": member.is_voter,
        "readSeconds": read.and_then(|read| Some(read.as_ref().ok()?.as_secs_f64())),
        "error": best.and_then(|seen| seen.status.as_ref().err().or(seen.read.as_ref().err()).cloned()),
        "version": status.map(|it| it.version.clone()),
        "term": status.map(|it| it.raft_term),
        "revision": status.map(|it| it.header.revision),
        "raftIndex": status.map(|it| it.raft_index),
        "appliedIndex": status.map(|it| it.raft_applied_index),
        "dbSize": status.map(|it| it.db_size),
        "dbSizeInUse": status.map(|it| it.db_size_in_use),
        "dbSizeQuota": status.map(|it| it.db_size_quota),
        "certificateExpires": best.and_then(|seen| seen.cert_expiry),
        "clockAheadSeconds": best.and_then(|seen| Some(seen.clock_skew?.as_secs_f64())),
        "hash": best.and_then(|seen| Some(seen.fetch_hash.clone()?.ok()?.hash)),
        "fails": history.map(|history| history.streak(&member.label()).fate == DebouncedState::Fails),
    })
}
