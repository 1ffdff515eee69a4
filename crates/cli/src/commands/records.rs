//! `rekindle records`: shows the agent's job runs and their results.

use crate::args::OutputArgs;
use crate::output::print_report;
use clap::Args as ClapArgs;
use jiff::Timestamp;
use rekindle_agent::jobs::records::{self, Outcome, Record};
use rekindle_archive::Store;
use rekindle_config::{Archive, parse_duration};
use rekindle_ops::access::archive::try_open_archive;
use rekindle_ops::runtime::context::Context;
use rekindle_ops::runtime::error::Failure;
use rekindle_ops::runtime::options::StorageOptions;
use rekindle_ops::runtime::report::{Field, Report};
use rekindle_ops::runtime::text::{self, group_digits};
use rekindle_ops::runtime::time::parse_time;
use rekindle_os::text::truncate;
use rekindle_protocol::exit::Code;
use serde::Serialize;
use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

/// Maximum length of a failure reason in the table, in characters. `-w json` has the full text.
const MAX_REASON_CHARS: usize = 100;

/// Show the agent's scheduled job runs and their results
///
/// Each job run is recorded on the agent's host and in the cluster's archives.
#[derive(Debug, ClapArgs)]
pub(crate) struct RecordsArgs {
    /// Archive to read the job runs from [default: the archives in --config, and this host's state
    /// directory]
    pub archive: Option<String>,
    /// Show only job runs since this time, such as 24h, yesterday or 2026-11-20
    #[arg(long, value_name = "TIME", default_value = "24h")]
    pub since: String,
    /// Show only job runs of the cluster with this name in the configuration
    #[arg(long, value_name = "NAME")]
    pub cluster: Option<String>,
    /// Show only runs of this job
    #[arg(long, value_name = "NAME")]
    pub job: Option<String>,
    /// Show only job runs that did not succeed
    #[arg(long)]
    pub failed: bool,
    #[command(flatten)]
    pub store: StorageOptions,
    #[command(flatten)]
    pub output: OutputArgs,
}

pub(crate) fn run(context: &Context, args: &RecordsArgs) -> Result<(), Failure> {
    let now = Timestamp::now();
    let since = match parse_duration(&args.since) {
        Ok(age) => now.checked_sub(age).unwrap_or(Timestamp::UNIX_EPOCH),
        Err(_) => parse_time(&args.since, now)?,
    };
    let configured = context.cluster().map(|cluster| cluster.name.clone());
    let cluster = args.cluster.clone().or(configured);
    let mut found = match &args.archive {
        Some(location) => records::since(
            &open_history_store(context, location, args)?,
            cluster.as_deref(),
            since,
        )?,
        None => configured_records(context, args, cluster.as_deref(), since)?,
    };
    let jobs: BTreeSet<_> = found.iter().map(|record| record.job.clone()).collect();
    if let Some(job) = args.job.as_ref().filter(|job| !jobs.contains(*job)) {
        let jobs = jobs.into_iter().collect::<Vec<_>>().join(", ");
        context.warn(format!(
            "no runs of job {job} were recorded in this period; jobs with recorded runs: \
             {jobs}"
        ));
    }
    found.retain(|record| {
        args.job.as_ref().is_none_or(|job| *job == record.job)
            && (!args.failed || record.outcome != Outcome::Done)
    });
    let not_done = found.iter().filter(|record| record.outcome != Outcome::Done).count();
    print_report(
        &RecordsReport { runs: found.len(), not_done, records: found },
        args.output.format(),
    )
}

/// Opens the storage that holds the job runs at `location`.
fn open_history_store(
    context: &Context,
    location: &str,
    args: &RecordsArgs,
) -> Result<Store, Failure> {
    let storage = &args.store;
    let named = storage.location(Some(location))?;
    let archive = try_open_archive(context, &named, storage)?;
    // An agent's state directory also holds job history.
    let own =
        || Path::new(&named).join("records").is_dir().then(|| Store::directory(Path::new(&named)));
    match archive {
        Some(archive) => Ok(archive.store().clone()),
        None => own().transpose()?.ok_or_else(|| {
            Failure::new(
                Code::NotFound,
                format!(
                    "no job runs found: {named} is neither an archive nor an agent's state \
                     directory"
                ),
            )
            .remedy(
                "specify an archive that an agent writes to, or the agent's configuration \
                     with --config",
            )
        }),
    }
}

/// Merges the job runs from the first readable archive with those on this host. Runs from a time
/// when the archive was unreachable exist only on this host.
fn configured_records(
    context: &Context,
    args: &RecordsArgs,
    name: Option<&str>,
    since: Timestamp,
) -> Result<Vec<Record>, Failure> {
    let storage = &args.store;
    let Some(cluster) = context.cluster() else {
        return Err(Failure::usage(
            "no archive or configuration was specified to read the job runs from",
        )
        .remedy("specify an archive, or the agent's configuration with --config"));
    };
    let read = |store: &Store| records::since(store, name, since).map_err(Failure::from);
    let of_archive = |archive: &Archive| match try_open_archive(context, &archive.place, storage)? {
        Some(archive) => read(archive.store()),
        None => Err(Failure::new(
            Code::NotFound,
            format!("cannot read job runs from {}: no archive was found there", archive.place),
        )),
    };
    let warned = |found: Result<Vec<Record>, Failure>| {
        found.inspect_err(|failure| context.warn(&failure.message)).ok()
    };
    let archived = cluster.archives.iter().find_map(|archive| warned(of_archive(archive)));
    let state = context.state_dir().filter(|state| state.is_dir());
    let own = state.map(|state| Store::directory(&state).map_err(Failure::from));
    let own = own.and_then(|own| warned(own.and_then(|own| read(&own))));
    if archived.is_none() && own.is_none() {
        return Err(Failure::new(
            Code::NotFound,
            "cannot read the job runs from any archive or from this host",
        )
        .remedy(
            "run the command on the agent's host as the agent's user, or on a host that can \
                 reach one of the archives",
        ));
    }
    let all = archived.into_iter().chain(own).flatten();
    let key =
        |it: &Record| (it.slot, it.job.clone(), it.cluster.clone(), it.attempt, it.agent.clone());
    let all: BTreeMap<_, _> = all.map(|record| (key(&record), record)).collect();
    Ok(all.into_values().collect())
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct RecordsReport {
    runs: usize,
    not_done: usize,
    records: Vec<Record>,
}

impl Report for RecordsReport {
    const FIELDS: &'static [Field] = &[("runs", "Runs"), ("notDone", "Not done")];
    const COLUMNS: &'static [&'static str] = &["runs", "notDone"];

    fn json(&self) -> impl Serialize {
        self
    }

    fn text(&self) -> String {
        let row = |record: &Record| {
            let took = record.ended.duration_since(record.began);
            let made = match &record.reason {
                Some(reason) => {
                    truncate(reason.lines().next().unwrap_or_default(), MAX_REASON_CHARS)
                }
                None => record.summary().unwrap_or_default(),
            };
            vec![
                record.slot.strftime("%Y-%m-%dT%H:%M:%SZ").to_string(),
                record.cluster.clone(),
                record.job.clone(),
                record.outcome.label().to_owned(),
                format!("{:.1} s", took.as_secs_f64()),
                record.bytes().map(text::format_bytes).unwrap_or_default(),
                record.host.clone(),
                made,
            ]
        };
        let rows: Vec<_> = self.records.iter().map(row).collect();
        let header =
            ["SCHEDULED", "CLUSTER", "JOB", "RESULT", "DURATION", "SIZE", "HOST", "DETAILS"];
        let count = format!(
            "{} in total, {} unsuccessful",
            group_digits(self.runs),
            group_digits(self.not_done)
        );
        text::table(&header, &rows) + &text::key_value_lines(&[("runs", count)])
    }
}
