//! Checks a cluster's health, once or repeatedly.

mod checker;
mod last_comparison;
mod next_step;
mod recorded_hashes;

use crate::advice::{Advisor, UnknownIdentity, finding_failure, is_available_snapshot};
use crate::health::{Finding, Health, HealthHistory, ScanPolicy, Thresholds, Verdict};
use crate::health_report::{health_highlights, health_json, health_text, member_prefix};
use crate::member::MemberOptions;
use crate::{assessment, auto_recovery, deployment};
use checker::{Checked, Checker};
use clap::Args;
use recorded_hashes::RecordedHashes;
use rekindle_config::parse_duration;
use rekindle_ops::access::discovery;
use rekindle_ops::runtime::context::Context;
use rekindle_ops::runtime::error::Failure;
use rekindle_ops::runtime::options::{ConnectOptions, ReadKeyOptions};
use rekindle_ops::runtime::report::{Field, Report, Tone};
use rekindle_os::advice::Advice;
use rekindle_os::fs::{Durability, write_atomic};
use rekindle_protocol::assessment::Outcome;
use rekindle_protocol::auto_recovery::{Phase, Standing};
use rekindle_protocol::exit::Code;
use rekindle_protocol::health::HealthReport;
use serde::Serialize;
use std::path::{Path, PathBuf};
use std::time::Duration;

/// Why a cluster without a finding does not count as healthy yet.
const RECOVERING: &str = "a member failed recently and has not yet passed enough consecutive checks (--success-threshold)";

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
    /// Use the kept comparison with the archives only if it has this value, and start none. For the agent
    #[arg(long, hide = true)]
    pub agent_epoch: Option<String>,
    /// Renew the kept comparison with the archives, and record nothing else. For the agent
    #[arg(long, hide = true, requires = "agent_epoch")]
    pub compare_only: bool,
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
    /// The advice for the first answer that is unknown.
    on_unknown: Option<Advice>,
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
    let mut checker = Checker::new(context, options)?;
    // Two processes of the agent write these files.
    let paths = options.state.clone().map(|path| (path.with_added_extension("comparison"), path));
    if let Some((comparison, state)) = &paths {
        // An invalid file must not prevent the check.
        checker.history = Some(HealthHistory::parse(&read(state)?).unwrap_or_default());
        checker.last = serde_json::from_slice(&read(comparison)?).unwrap_or_default();
    }
    let (before, mut recorded) = (checker.last.clone(), None);
    let checked = checker.run(|observed| {
        let hashes = options.witnesses.then(|| RecordedHashes::read(context, observed.cluster));
        recorded = hashes.transpose()?;
        Ok(recorded.as_ref().and_then(|recorded| recorded.mismatch(observed)))
    })?;
    if let Some(((comparison, state), history)) = paths.zip(checker.history.as_ref()) {
        if !options.compare_only {
            write(&state, &history.to_bytes())?;
        }
        if checker.last != before {
            write(&comparison, &serde_json::to_vec(&checker.last).unwrap_or_default())?;
        }
    }
    let mut report = build_report(&checker, &checked);
    if let Some(recorded) = recorded {
        recorded.add_to(&mut report, &checked.observed);
    }
    Ok(report)
}

/// Builds the report. With a history of checks, the report also recommends a next step.
fn build_report(checker: &Checker<'_>, checked: &Checked) -> CheckReport {
    let Checker { context, options, client, .. } = checker;
    let Checked { observed, assessment, .. } = checked;
    let history = checker.history.as_ref().filter(|_| !options.compare_only);
    let mut health = checked.health.clone();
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
    if !is_owned && health.verdict != Verdict::Healthy {
        let local = assessment::related_member(context, connect, observed).1;
        let findings = health.findings.iter_mut();
        assessment::advise_on_hosts(context, client, observed, local.as_ref(), findings);
    }
    let health = &health;
    let findings = advisor.report(&health.findings, is_owned);
    let unanswered = assessment::unanswered_text(assessment);
    let mut text = health_text(observed, health, &findings, history, &unanswered);
    let mut json = HealthReport {
        assessment: assessment.clone(),
        is_comparison_due: checked.is_comparison_due,
        ..health_json(observed, health, findings, history)
    };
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
    let on_unknown =
        assessment.first(Outcome::Unknown).map(|(it, answer)| advisor.on_unknown(it, answer));
    CheckReport { verdict: health.verdict, json, text, on_unknown }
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
    let mut checker = Checker::new(context, options)?;
    checker.history.insert(HealthHistory::default()).membership =
        discovery::cached_members(context);
    let mut before: Option<Health> = None;
    loop {
        let checked = checker.run(|_| Ok(None))?;
        let is_new = before.as_ref().is_none_or(|before| {
            let summary = |health: &Health| {
                let identify = |finding: &Finding| (finding.kind.clone(), finding.member.clone());
                (
                    health.verdict,
                    health.leader,
                    health.findings.iter().map(identify).collect::<Vec<_>>(),
                )
            };
            summary(before) != summary(&checked.health)
        });
        if is_new {
            context.print(&format!("{}\n", checked.observed.at.strftime("%Y-%m-%dT%H:%M:%SZ")))?;
            on_change(&build_report(&checker, &checked))?;
        }
        before = Some(checked.health);
        match checker.calls.sleep(interval) {
            Err(failure) if failure.code == Code::Interrupted => return Ok(()),
            waited => waited?,
        }
    }
}

/// The contents of a state file. Empty before the first check.
fn read(path: &Path) -> Result<Vec<u8>, Failure> {
    match std::fs::read(path) {
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(Vec::new()),
        read => read.map_err(|error| Failure::io("reading", path, &error)),
    }
}

fn write(path: &Path, bytes: &[u8]) -> Result<(), Failure> {
    write_atomic(path, bytes, 0o666, Durability::Cached)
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
            Verdict::Unknown => {
                let unknown = self.json.assessment.clauses(Outcome::Unknown).join("; ");
                let failure = Failure::new(Code::Transient, format!("unknown {unknown}"));
                return Err(failure.remedy(self.on_unknown.clone().unwrap_or_default()));
            }
            Verdict::Degraded => Code::Degraded,
            Verdict::NoQuorum => Code::NoQuorum,
            Verdict::Unreached => Code::Unreachable,
        };
        let Some(worst) = self.json.findings.first() else {
            let failed = self.json.assessment.first(Outcome::Failed);
            return Err(Failure::new(code, failed.map_or(RECOVERING, |(_, it)| &it.detail)));
        };
        let member = member_prefix(worst);
        let failure = finding_failure(code, format!("{member}{}", worst.what), worst);
        Err(
            match self.json.auto_recovery.as_ref().and_then(auto_recovery::advice_for_administrator)
            {
                Some(step) => failure.remedy(step),
                None => failure,
            },
        )
    }
}
