//! Checks a cluster's health, once or repeatedly.

mod contradictions;
mod next_step;
mod recorded_hashes;

use crate::advice::{Advisor, UnknownIdentity, finding_failure, is_available_snapshot};
use crate::health::{
    Finding, FindingKind, Health, HealthHistory, LastComparison, Membership, ObservedCluster,
    Rollback, ScanPolicy, Subject, Thresholds, Verdict, defer_to, evaluate, observe_with,
};
use crate::health_report::{health_highlights, health_json, health_text, member_prefix};
use crate::member::MemberOptions;
use crate::remedy::{Action, Host};
use crate::{auto_recovery, deployment, doctor};
use clap::Args;
use recorded_hashes::RecordedHashes;
use rekindle_client::Client;
use rekindle_config::parse_duration;
use rekindle_ops::access::cluster::connect;
use rekindle_ops::access::discovery;
use rekindle_ops::runtime::calls::CallRunner;
use rekindle_ops::runtime::context::Context;
use rekindle_ops::runtime::error::Failure;
use rekindle_ops::runtime::options::{ConnectOptions, ReadKeyOptions};
use rekindle_ops::runtime::report::{Field, Report, Tone};
use rekindle_os::advice::Advice;
use rekindle_os::fs::{Durability, write_atomic};
use rekindle_protocol::auto_recovery::{Phase, Standing};
use rekindle_protocol::exit::Code;
use rekindle_protocol::health::HealthReport;
use serde::Serialize;
use std::path::{Path, PathBuf};
use std::time::Duration;

/// The options of [`check`] and [`watch`].
#[derive(Clone, Debug, Args)]
pub struct CheckOptions {
    /// Also compare the HashKV of all members. Scans the databases if that is expected to take
    /// under 50 ms, or else uses the hashes that etcd remembers from a recent compaction
    #[arg(long)]
    pub deep: bool,
    /// Compare the HashKV of all members at the current revision, whatever the database size. Each
    /// member blocks writes while it scans its database. Implies --deep
    #[arg(long, conflicts_with = "watch")]
    pub force_hash_scan: bool,
    /// Repeat the check at this interval, and print only changes [default interval: 5s]
    #[arg(long, value_name = "DURATION", num_args = 0..=1, require_equals = true, default_missing_value = "5s",
          value_parser = parse_duration, conflicts_with = "deep")]
    pub watch: Option<Duration>,
    /// Also show each member's latest HashKV as recorded in the first archive of --config, without
    /// computing new hashes
    #[arg(long = "show-recorded-hashes")]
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
    #[arg(long, value_name = "N", default_value_t = Thresholds::default().failures)]
    pub failure_threshold: u32,
    /// Number of consecutive successful checks before a failed member counts as healthy again
    #[arg(long, value_name = "N", default_value_t = Thresholds::default().successes)]
    pub success_threshold: u32,
    /// Do not use the comparison with the archives that --state has kept. For the agent
    #[arg(long, hide = true)]
    pub compare_again: bool,
    /// How to reach the cluster.
    #[command(flatten)]
    pub connect: ConnectOptions,
    /// Finds the snapshot that a recovery must name, if the configuration has no archive.
    #[arg(skip)]
    pub find_snapshot: Option<FindSnapshot>,
}

/// Returns the path or URL of the agent's last snapshot. The caller supplies it, because the job
/// records belong to the agent.
pub type FindSnapshot = fn(&Context) -> Option<String>;

impl CheckOptions {
    /// How to compare the HashKV of the members. `None` skips the comparison.
    fn scan_policy(&self) -> Option<ScanPolicy> {
        if self.force_hash_scan {
            return Some(ScanPolicy::Forced);
        }
        self.deep.then_some(ScanPolicy::IfShort)
    }

    fn thresholds(&self) -> Thresholds {
        Thresholds { failures: self.failure_threshold, successes: self.success_threshold }
    }
}

/// The result of one check.
#[derive(Debug)]
pub struct CheckReport {
    verdict: Verdict,
    json: HealthReport,
    text: String,
}

impl Report for CheckReport {
    const FIELDS: &'static [Field] = &[
        ("verdict", "Verdict"),
        ("cluster", "Cluster"),
        ("voters", "Voters"),
        ("serving", "Serving"),
        ("quorum", "Quorum"),
        ("leader", "Leader"),
    ];
    const COLUMNS: &'static [&'static str] = &["verdict", "serving", "voters"];

    fn json(&self) -> impl Serialize {
        &self.json
    }

    fn text(&self) -> String {
        self.text.clone()
    }

    fn highlights(&self) -> Vec<(String, Tone)> {
        health_highlights(self.verdict)
    }
}

/// Checks every member once. An unhealthy cluster is a result, and not an error.
///
/// # Errors
/// The connection settings are invalid, the state file or the archive is inaccessible, or the user
/// interrupts.
pub fn check(context: &Context, options: &CheckOptions) -> Result<CheckReport, Failure> {
    let calls = context.calls()?;
    let client = connect(context, &options.connect)?.client;
    let path = options.state.as_deref();
    let mut history = path.map(read_state).transpose()?;
    let (observed, mut health) = match path.zip(history.as_mut()) {
        Some((path, history)) => {
            let checked = check_again(context, options, &calls, &client, history, Some(path))?;
            write_state(path, history)?;
            checked
        }
        None => {
            let members = discovery::cached_members(context);
            let (observed, mut health) = check_once(context, options, &calls, &client, &members)?;
            let found = contradictions::find(context, options, &calls, &client, &observed)?;
            contradictions::add(&found, &mut health);
            (observed, health)
        }
    };
    let recorded =
        options.witnesses.then(|| RecordedHashes::read(context, observed.cluster)).transpose()?;
    if let Some(finding) = recorded.as_ref().and_then(|recorded| recorded.mismatch(&observed)) {
        health.findings.insert(0, finding);
        health.verdict = health.verdict.max(Verdict::Degraded);
    }
    let mut report = build_report(context, options, &client, &observed, &health, history.as_ref());
    if let Some(recorded) = recorded {
        recorded.add_to(&mut report, &observed);
    }
    Ok(report)
}

/// Builds the report. With a history of checks, the report also recommends a next step.
fn build_report(
    context: &Context,
    options: &CheckOptions,
    client: &Client,
    observed: &ObservedCluster,
    health: &Health,
    history: Option<&HealthHistory>,
) -> CheckReport {
    // A healthy cluster needs no advice, so most checks skip the discovery.
    let needs_advice = health.verdict != Verdict::Healthy || !health.findings.is_empty();
    let connect = &options.connect;
    let peer_urls = observed.members.iter().flat_map(|member| &member.peer_urls);
    let etcd = needs_advice.then(|| deployment::related_etcd(context, connect, None, peer_urls));
    let etcd = etcd.and_then(Result::ok).flatten();
    let is_owned = needs_advice && deployment::owner(context, connect, etcd.as_ref()).is_some();
    let snapshot = options.find_snapshot.filter(|_| health.serving == 0);
    let snapshot = snapshot.and_then(|find| find(context));
    let advisor = Advisor {
        context,
        connect,
        observed,
        etcd: etcd.as_ref(),
        local: None,
        member: &MemberOptions::default(),
        unknown: UnknownIdentity::default(),
        keys: &ReadKeyOptions::default(),
        snapshot: snapshot.as_deref().filter(|file| is_available_snapshot(file)),
        moved_manifest: None,
    };
    let findings = advisor.report(&health.findings, is_owned);
    let mut text = health_text(observed, health, &findings, history);
    let mut json = health_json(observed, health, findings, history);
    if let Some(history) = history {
        let next = next_step::recommend(
            context,
            &options.connect,
            client,
            observed,
            health,
            history,
            options.thresholds(),
        );
        let next = if is_owned { next.left_to_distribution() } else { next };
        let next = next.report(&advisor, health);
        text += &next_step::text(&next);
        json.next = Some(next);
    }
    if let Some(standing) = auto_recovery::read_status(context) {
        text += &format_recovery_status(&standing);
        json.auto_recovery = Some(standing);
    }
    CheckReport { verdict: health.verdict, json, text }
}

/// Formats the automatic recovery status that this host's agent last published.
fn format_recovery_status(standing: &Standing) -> String {
    let what = match standing.phase {
        Phase::Ready => "Automatic recovery is ready",
        Phase::NotReady => "Automatic recovery is not ready",
        Phase::AtWork => "Automatic recovery is in progress",
        Phase::Asks => "Automatic recovery needs an administrator",
    };
    let remedy = standing.remedy.as_ref().map(|remedy| format!("   what to do: {remedy}\n"));
    format!("{what}: {}\n{}", standing.what, remedy.unwrap_or_default())
}

fn check_once(
    context: &Context,
    options: &CheckOptions,
    calls: &CallRunner,
    client: &Client,
    membership: &Membership,
) -> Result<(ObservedCluster, Health), Failure> {
    let observation = observe_with(client, membership, options.timeout, options.scan_policy());
    let mut observed = calls.wait(async { Ok::<_, Failure>(observation.await) })?;
    observed.add_local_quota(context, &options.connect);
    let mut health = evaluate(&observed);
    if health.verdict != Verdict::Healthy {
        let local = doctor::related_member(context, &options.connect, &observed).1;
        let probes = doctor::check_peer_ports(client, local.as_ref(), &observed);
        if let Some(finding) = calls.wait(async { Ok::<_, Failure>(probes.await) })? {
            defer_to(&mut health.findings, &finding.kind);
            health.findings.insert(0, finding);
        }
    }
    Ok((observed, health))
}

/// Checks the cluster, and compares the result with `history`, which is stored at `path`.
fn check_again(
    context: &Context,
    options: &CheckOptions,
    calls: &CallRunner,
    client: &Client,
    history: &mut HealthHistory,
    path: Option<&Path>,
) -> Result<(ObservedCluster, Health), Failure> {
    if history.membership != Membership::default()
        && history.membership.remembered_list(client).is_none()
    {
        history.forget_revision();
    }
    let (observed, mut health) = check_once(context, options, calls, client, &history.membership)?;
    let rollback = if observed.is_split() { None } else { history.record_revision(&observed) };
    let subject = Subject::of(&observed, observed.is_split() || rollback.is_some());
    let compare = || contradictions::find(context, options, calls, client, &observed);
    let mut last = history.comparison.take();
    last.iter_mut().filter(|_| options.compare_again).for_each(LastComparison::expire);
    let last = LastComparison::refresh(last, subject, observed.at, compare)?;
    match rollback {
        Some(rollback) if rollback.is_intended(&last.result) => history.forget_revision(),
        Some(rollback) => health.findings.insert(0, rollback_finding(rollback, path)),
        // The member list of a cluster that has replaced the real one is not remembered.
        None if observed.is_split() => {}
        None => observed.remember(client, &mut history.membership),
    }
    contradictions::add(&last.result, &mut health);
    history.comparison = Some(last);
    history.record(&observed, &mut health, options.thresholds());
    Ok((observed, health))
}

fn rollback_finding(Rollback { from, to, .. }: Rollback, state: Option<&Path>) -> Finding {
    let kind = FindingKind::WentBack;
    let message = format!(
        "the cluster's revision went backwards from {from} to {to}: etcd was started on an empty \
         or outdated data directory"
    );
    match state.and_then(|path| std::path::absolute(path).ok()) {
        Some(path) => {
            let remedy = remedy![
                "run ",
                Action::Doctor.on(Host::Each),
                " on each member's host, and restore the lost data. If it was discarded on \
                 purpose, run ",
                Action::RemoveFile,
                " on this host"
            ];
            Finding::new(kind, message, remedy).about(&path.to_string_lossy())
        }
        None => {
            let remedy = remedy![
                "run ",
                Action::Doctor.on(Host::Each),
                " on each member's host, and restore the lost data"
            ];
            Finding::new(kind, message, remedy)
        }
    }
}

/// Repeats the check until interrupted. Whenever the verdict, the leader or the set of findings
/// changes, prints the time and passes the report to `on_change`.
///
/// # Errors
/// The connection settings are invalid, or the output cannot be written.
pub fn watch(
    context: &Context,
    options: &CheckOptions,
    interval: Duration,
    mut on_change: impl FnMut(&CheckReport) -> Result<(), Failure>,
) -> Result<(), Failure> {
    let calls = context.calls()?;
    let client = connect(context, &options.connect)?.client;
    let mut history = HealthHistory::default();
    history.membership = discovery::cached_members(context);
    let mut before: Option<Health> = None;
    loop {
        let (observed, health) =
            check_again(context, options, &calls, &client, &mut history, None)?;
        let is_new = before.as_ref().is_none_or(|before| {
            let summary = |health: &Health| {
                let identify = |finding: &Finding| (finding.kind.clone(), finding.member.clone());
                (
                    health.verdict,
                    health.leader,
                    health.findings.iter().map(identify).collect::<Vec<_>>(),
                )
            };
            summary(before) != summary(&health)
        });
        if is_new {
            context.print(&format!("{}\n", observed.at.strftime("%Y-%m-%dT%H:%M:%SZ")))?;
            on_change(&build_report(
                context,
                options,
                &client,
                &observed,
                &health,
                Some(&history),
            ))?;
        }
        before = Some(health);
        match calls.sleep(interval) {
            Err(failure) if failure.code == Code::Interrupted => return Ok(()),
            waited => waited?,
        }
    }
}

fn read_state(path: &Path) -> Result<HealthHistory, Failure> {
    match std::fs::read(path) {
        // An invalid state file must not prevent the check.
        Ok(bytes) => Ok(HealthHistory::parse(&bytes).unwrap_or_default()),
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(HealthHistory::default()),
        Err(error) => Err(Failure::io("reading", path, &error)),
    }
}

fn write_state(path: &Path, history: &HealthHistory) -> Result<(), Failure> {
    write_atomic(path, history.to_bytes(), 0o666, Durability::Cached)
        .map_err(|error| Failure::io("writing", path, &error))
}

impl CheckReport {
    /// Maps the verdict to the command's exit code.
    ///
    /// # Errors
    /// The cluster is not healthy. The message is the most severe finding.
    pub fn exit_status(&self) -> Result<(), Failure> {
        let code = match self.verdict {
            Verdict::Healthy => return Ok(()),
            Verdict::Degraded => Code::Degraded,
            Verdict::NoQuorum => Code::NoQuorum,
            Verdict::Unreached => Code::Unreachable,
        };
        let Some(worst) = self.json.findings.first() else {
            return Err(Failure::new(
                code,
                "a member failed recently and has not yet passed enough consecutive checks \
             (--success-threshold)",
            ));
        };
        let member = member_prefix(worst);
        let failure = finding_failure(code, format!("{member}{}", worst.what), worst);
        // While the agents act, the advice for a manual recovery would interfere with them.
        Err(match &self.json.auto_recovery {
            Some(Standing { phase: Phase::AtWork, .. }) => failure.remedy(
                "wait for automatic recovery, which is in progress, and run the check again",
            ),
            Some(Standing { phase: Phase::Asks, remedy: Some(remedy), suggestions, .. })
                if !suggestions.is_empty() =>
            {
                failure.remedy(Advice::from(remedy).describing(suggestions.clone()))
            }
            _ => failure,
        })
    }
}
