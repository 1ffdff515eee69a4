//! `rekindle doctor`: diagnoses the cluster, this host's member and the backups.

use crate::args::OutputArgs;
use crate::output;
use clap::Args as ClapArgs;
use jiff::Timestamp;
use rekindle_agent::jobs::records::{self, Outcome};
use rekindle_archive::Store;
use rekindle_ops::runtime::context::Context;
use rekindle_ops::runtime::error::Failure;
use rekindle_protocol::jobs::JobOutput;
use rekindle_recovery::doctor::{DoctorOptions, diagnose};

/// Diagnose problems with the cluster, this host's member, certificates and backups
///
/// The report starts with a verdict and the command to run, followed by the findings and their
/// evidence. For the most complete result, run the command as root on a member's host. It writes a
/// small temporary file next to the data directory to measure disk latency, and changes nothing
/// else. On a healthy cluster, it uses ssh to test that a recovery could reach the other members'
/// hosts. If a distribution manages etcd and a recovery is needed, the command prints that
/// distribution's own procedure.
///
/// Exit codes: 0 no critical problem; 10 at least one critical problem.
#[derive(Debug, ClapArgs)]
pub(crate) struct DoctorArgs {
    #[command(flatten)]
    pub options: DoctorOptions,
    #[command(flatten)]
    pub output: OutputArgs,
}

pub(crate) fn run(context: &Context, args: &DoctorArgs) -> Result<(), Failure> {
    let options = DoctorOptions { last_snapshot: last_snapshot(context), ..args.options.clone() };
    let diagnosis = diagnose(context, &options, &last_verified)?;
    output::print_verdict(&diagnosis, args.output.format(), diagnosis.exit_status())
}

/// File and revision of the snapshot that this host's last save recommends, for a cluster without
/// archives.
pub(super) fn last_snapshot(context: &Context) -> Option<(String, i64)> {
    let cluster = context.cluster().filter(|cluster| cluster.archives.is_empty())?;
    let state = context.state_dir().filter(|state| state.join("records").is_dir())?;
    let store = Store::directory(&state).ok()?;
    let mut runs = records::latest_per_job(&store, &cluster.name, Timestamp::UNIX_EPOCH).ok()?;
    runs.retain(|run| run.outcome == Outcome::Done);
    runs.sort_by_key(|run| std::cmp::Reverse(run.ended));
    runs.iter().find_map(|run| match JobOutput::decode(run.output.as_ref()?)? {
        JobOutput::Snapshot(output) => Some(output.into_recommended()),
        _ => None,
    })
}

/// When a job last proved that the archive can be restored, according to the agent's job records.
fn last_verified(store: &Store, cluster: &str) -> Option<Timestamp> {
    let is_proof = |record: &&records::Record| {
        let output = record.output.as_ref().and_then(JobOutput::decode);
        record.outcome == Outcome::Done
            && matches!(output, Some(JobOutput::Verify(it)) if it.level == "proven" && it.verdict == "OK")
    };
    let latest = records::latest_per_job(store, cluster, Timestamp::UNIX_EPOCH).ok()?;
    latest.iter().filter(is_proof).map(|record| record.ended).max()
}
