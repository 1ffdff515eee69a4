//! `rekindle check`: reports a cluster's health as a table and an exit code.

use crate::args::OutputArgs;
use crate::output;
use clap::Args as ClapArgs;
use rekindle_config::parse_duration;
use rekindle_ops::context::Context;
use rekindle_ops::error::Failure;
use rekindle_ops::options::ConnectOptions;
use rekindle_ops::report::Output;
use rekindle_recovery::check::{self, CheckOptions};
use rekindle_recovery::health::{ScanPolicy, Thresholds};
use std::io::Write;
use std::path::PathBuf;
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
    pub connect: ConnectOptions,
    #[command(flatten)]
    pub output: OutputArgs,
}

impl From<&CheckArgs> for CheckOptions {
    fn from(args: &CheckArgs) -> Self {
        let CheckArgs {
            deep,
            force_hash_scan,
            watch: _,
            witnesses,
            timeout,
            state,
            fails_after,
            well_after,
            connect,
            output: _,
        } = args;
        Self {
            deep: force_hash_scan
                .then_some(ScanPolicy::Forced)
                .or(deep.then_some(ScanPolicy::IfShort)),
            witnesses: *witnesses,
            timeout: *timeout,
            state: state.clone(),
            thresholds: Thresholds { failures: *fails_after, successes: *well_after },
            connect: connect.clone(),
        }
    }
}

pub(crate) fn run(context: &Context, args: &CheckArgs) -> Result<(), Failure> {
    let print = |report: &Output| output::print_report(report, args.output.format());
    if let Some(interval) = args.watch {
        return check::watch(context, &args.into(), interval, |report| {
            print(report)?;
            let _ = std::io::stdout().flush();
            Ok(())
        });
    }
    let result = check::check(context, &args.into())?;
    print(&result.report)?;
    result.exit_status()
}
