//! `rekindle undo`: writes deleted keys back into the running cluster, byte for byte.

mod execute;
mod report;
mod search;

use crate::browse::live::LiveCluster;
use crate::browse::objects::KubernetesOptions;
use crate::browse::open::{BrowseOptions, BrowseSource};
use crate::context::Context;
use crate::error::Failure;
use crate::options::StorageOptions;
use crate::put_back::PutBackFormat;
use crate::source::ArchivePoint;
use crate::time::{format_time, parse_time};
use clap::Args;
use execute::Undo;
use rekindle_k8s::Decoder;
use report::Report;
use search::Search;
use std::ffi::OsString;
use std::path::PathBuf;
use std::time::{Duration, Instant};

/// Time to wait for continuous backup to upload the newest changes: three default flush intervals.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(15);
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Settings of [`run`].
#[derive(Clone, Debug, Args)]
pub struct UndoOptions {
    /// Archive with the cluster's change log.
    #[arg(value_name = "ARCHIVE")]
    pub source: PathBuf,
    /// Deleted Kubernetes objects as RESOURCE/NAME..., RESOURCE NAME... or RESOURCE[,RESOURCE...]
    #[arg(value_name = "OBJECT")]
    pub what: Vec<OsString>,
    /// Select the deletions in this namespace, and that of the namespace itself [default: all
    /// namespaces]
    #[arg(short, long, value_name = "NAME")]
    pub namespace: Option<String>,
    /// Select the deleted keys with this prefix.
    #[arg(long, value_name = "PREFIX", conflicts_with_all = ["what", "namespace"])]
    pub prefix: Option<OsString>,
    /// Undo the last deletion of each selected key since this time, such as 10m or "2026-11-20 14:00"
    /// [default: only the latest burst of deletions]
    #[arg(long, value_name = "TIME")]
    pub since: Option<String>,
    /// Ignore the deletions that began after this time.
    #[arg(long, value_name = "TIME")]
    pub until: Option<String>,
    /// Also replace terminating objects, except pods, by their versions from before the deletion.
    #[arg(long)]
    pub include_terminating: bool,
    /// Print the plan without changing anything.
    #[arg(long)]
    pub dry_run: bool,
    /// Do not ask for confirmation. Requires a selection or --since.
    #[arg(long)]
    pub yes: bool,
    /// Output format of the plan and the result.
    #[arg(
        short = 'w',
        long = "write-out",
        value_enum,
        value_name = "FORMAT",
        default_value = "table",
        help_heading = "Output"
    )]
    pub format: PutBackFormat,
    /// How objects are decoded.
    #[command(flatten)]
    pub kubernetes: KubernetesOptions,
    /// Object storage settings.
    #[command(flatten)]
    pub store: StorageOptions,
    /// How the archive and the cluster are opened.
    #[command(flatten)]
    pub access: BrowseOptions,
}

impl UndoOptions {
    fn has_selection(&self) -> bool {
        !self.what.is_empty() || self.namespace.is_some() || self.prefix.is_some()
    }

    fn check(&self) -> Result<(), Failure> {
        // An empty shell variable must not select everything.
        if self.prefix.as_ref().is_some_and(|it| it.is_empty())
            || self.namespace.as_deref() == Some("")
        {
            return Err(Failure::usage("--prefix and --namespace must not be empty"));
        }
        if self.yes && !self.dry_run && !self.has_selection() && self.since.is_none() {
            let message = "--yes requires a selection or --since, because the latest deletion may \
                           not be the one that you mean";
            return Err(Failure::usage(message).remedy(
                "add -n NAMESPACE, RESOURCE/NAME, --prefix PREFIX or --since TIME, or remove --yes \
                 to see the recent deletions",
            ));
        }
        Ok(())
    }
}

fn archive_point(source: &BrowseSource) -> Result<&ArchivePoint, Failure> {
    source.archived().ok_or_else(|| {
        Failure::usage("undo requires an archive, because it reads the change log")
            .remedy("use `rekindle put-back` to restore objects or keys from a snapshot")
    })
}

/// Opens the archive once it has reached the cluster's revision. Before that, its latest deletion may
/// be another one than the user means, or only a part of it.
fn open_current(
    context: &Context,
    options: &UndoOptions,
) -> Result<(BrowseSource, LiveCluster), Failure> {
    let open = || options.access.open(context, &options.source, &options.store);
    let mut source = open()?;
    archive_point(&source)?;
    let live = LiveCluster::connect(context, &options.access.connect)?;
    let has_end = options.source.to_string_lossy().contains('@') && !options.source.exists();
    let (calls, deadline) = (context.calls()?, Instant::now() + FLUSH_TIMEOUT);
    let until =
        options.until.as_ref().map(|text| parse_time(text, jiff::Timestamp::now())).transpose()?;
    loop {
        let point = archive_point(&source)?;
        let has_period = until.is_some_and(|until| until.as_millisecond() <= point.time().0);
        if has_end || has_period || point.revision() >= live.revision() {
            return Ok((source, live));
        }
        if Instant::now() >= deadline {
            let message = format!(
                "the archive ends at revision {} ({}), but the cluster is at revision {}. Later \
                 deletions are unknown",
                point.revision(),
                format_time(point.time()),
                live.revision()
            );
            if options.yes && !options.dry_run && until.is_none() {
                return Err(Failure::refused(message).remedy(
                    "start continuous backup, or remove --yes and check the plan, or add --until TIME",
                ));
            }
            context.warn(message);
            return Ok((source, live));
        }
        calls.sleep(POLL_INTERVAL)?;
        source = open()?;
    }
}

/// Finds the selected deletions, prints the plan, and undoes them after confirmation.
pub fn run(context: &Context, options: &UndoOptions) -> Result<(), Failure> {
    options.check()?;
    let (source, live) = open_current(context, options)?;
    let point = archive_point(&source)?;
    let decoder = options.kubernetes.decoder(&source)?;
    let search = Search::new(context, options, point, &decoder)?;
    let selection = search.select(&source)?;
    let found = search.read_deleted(&selection.deletions)?;
    let present = Decoder::new(decoder.prefix()).with_keys(options.kubernetes.present_keys()?);
    let undo = Undo { context, options, live: &live, decoder: &decoder, present, found: &found };
    undo.ensure_same_cluster()?;
    let steps = undo.plan()?;
    let mut report = Report::new(context, options, live.endpoint(), &selection.bursts, &steps);
    report.show_plan()?;
    let mut result = Ok(());
    if !options.dry_run && report.planned() > 0 {
        if !options.yes {
            result = context.confirm("The deletion will be undone as shown above.");
        }
        result = result.and_then(|()| undo.execute(steps.clone(), &mut report));
    }
    report.finish(result)
}
