//! `rekindle undo`: writes deleted keys back into the running cluster, byte for byte.

mod collector;
mod execute;
mod identity;
mod report;
mod routine;
mod search;
mod text;

use crate::inspect::browse::live::LiveCluster;
use crate::inspect::browse::objects::KubernetesOptions;
use crate::inspect::browse::open::{BrowseOptions, BrowseSource, FLUSH_TIMEOUT};
use crate::inspect::browse::prefix::Subject;
use crate::inspect::browse::suggest::SourceCommands;
use crate::inspect::browse::typed_key::TypedKey;
use crate::restore::put_back::PutBackFormat;
use crate::restore::put_back::addresses::ensure_reserved;
use crate::runtime::context::Context;
use crate::runtime::error::Failure;
use crate::runtime::options::StorageOptions;
use crate::runtime::time::{format_time, now, parse_time};
use crate::source::ArchivePoint;
use clap::Args;
use execute::Undo;
use rekindle_browse::KeyFilter;
use rekindle_browse::undo::{PAUSE_MS, Period};
use rekindle_k8s::Decoder;
use rekindle_os::command::ShellCommand;
use report::Report;
use search::{Found, Search};
use std::ffi::OsString;
use std::path::PathBuf;
use std::time::{Duration, Instant};

/// Time for which `--whole-burst` waits until a burst ends.
const BURST_TIMEOUT: Duration = Duration::from_secs(60);
/// Each of the three merges of the change log can make a revision's time up to 100 ms later. A printed time must
/// select the same deletions afterwards.
const TIME_SHIFT_MS: i64 = 300;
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
    /// Select the deletions in this namespace, including the namespace itself [default: all
    /// namespaces]
    #[arg(short, long, value_name = "NAME")]
    pub namespace: Option<String>,
    /// Select the deleted keys with this prefix.
    #[arg(long, value_name = "PREFIX", conflicts_with_all = ["what", "namespace"])]
    pub prefix: Option<OsString>,
    /// Undo the last deletion of each selected key since this time, such as 10m or "2026-11-20 14:00"
    /// [default: only the latest incident]
    #[arg(long, value_name = "TIME")]
    pub since: Option<String>,
    /// Ignore the deletions that began after this time.
    #[arg(long, value_name = "TIME")]
    pub until: Option<String>,
    /// Undo all deletions of an incident, even if it began before --since or ended after --until.
    #[arg(long)]
    pub whole_burst: bool,
    /// Do not clear the cache of the Kubernetes garbage collector. Use this if you have restarted
    /// kube-controller-manager since the deletion.
    #[arg(long)]
    pub skip_gc_reset: bool,
    /// Also replace terminating objects, except pods, with their versions from before the deletion.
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

    fn key_prefix(&self) -> &[u8] {
        self.prefix.as_ref().map_or(&[], |prefix| TypedKey::new(prefix).common_prefix())
    }

    /// Whether the source names a restore point, after which nothing is read.
    fn has_fixed_end(&self) -> bool {
        self.source.to_string_lossy().contains('@') && !self.source.exists()
    }

    fn period(&self) -> Result<Period, Failure> {
        let now = jiff::Timestamp::now();
        let parse = |text: &String| parse_time(text, now).map(jiff::Timestamp::as_millisecond);
        let since = self.since.as_ref().map(parse).transpose()?;
        let until = self.until.as_ref().map(parse).transpose()?.unwrap_or(i64::MAX);
        if since > Some(until) {
            return Err(Failure::usage("--since is later than --until"));
        }
        let until = until.saturating_add(if self.whole_burst { TIME_SHIFT_MS } else { 0 });
        Ok(Period { since, until, has_whole_bursts: self.whole_burst })
    }

    /// Builds the decoder for the cluster that the selection means, and the options for suggested commands.
    fn resolve(
        &self,
        context: &Context,
        source: &BrowseSource,
        period: Period,
    ) -> Result<(Decoder, Self), Failure> {
        let keys = KeyFilter::prefix(self.key_prefix());
        let since = period.since.filter(|_| self.whole_burst && !self.has_selection());
        let deleted = || {
            search::deleted_between(archive_point(source)?, since.unwrap_or_default(), period.until)
        };
        let subject = match (&self.prefix, since) {
            (Some(_), _) => Subject::Keys(&keys),
            (None, Some(_)) => Subject::Incident(&deleted),
            (None, None) => Subject::Objects,
        };
        let (decoder, kubernetes) =
            self.kubernetes.resolve((context, &self.access), source, subject)?;
        Ok((decoder, Self { kubernetes, ..self.clone() }))
    }

    /// Adds the flags with which a suggested command reads the same archive.
    fn with_decoding(&self, context: &Context, command: ShellCommand) -> ShellCommand {
        let (source, store) = (self.source.clone(), self.store.clone());
        let (kubernetes, context) = (self.kubernetes.clone(), context.clone());
        SourceCommands { source, store, kubernetes, context }.with_decoding(command)
    }

    fn check(&self) -> Result<(), Failure> {
        // An empty shell variable must not select everything.
        if self.prefix.as_ref().is_some_and(|it| it.is_empty())
            || self.namespace.as_deref() == Some("")
        {
            return Err(Failure::usage("the value of --prefix or --namespace is empty"));
        }
        if self.yes && !self.dry_run && !self.has_selection() && self.since.is_none() {
            let message = "with --yes, you must say what to restore. The latest deletion may not be the one that you mean";
            return Err(Failure::usage(message).remedy(
                "add one of these:\n  - -n NAMESPACE\n  - RESOURCE/NAME\n  - --prefix PREFIX\n  \
                 - --since TIME\nTo list the recent deletions, remove --yes",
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
    until: i64,
) -> Result<(BrowseSource, LiveCluster), Failure> {
    let open = || options.access.open(context, &options.source, &options.store);
    let mut source = open()?;
    archive_point(&source)?;
    let live = LiveCluster::connect(context, &options.access.connect)?;

    // A user with rights on some keys cannot ask for the revision directly.
    let revision = match live.revision() {
        revision if revision.get() > 0 => revision,
        _ => live.position(options.key_prefix())?.1,
    };
    let (calls, deadline) = (context.calls()?, Instant::now() + FLUSH_TIMEOUT);

    let has_period = |point: &ArchivePoint| !options.whole_burst && until <= point.time().0;
    loop {
        let point = archive_point(&source)?;
        if options.has_fixed_end() || has_period(point) || point.revision() >= revision {
            return Ok((source, live));
        }
        if Instant::now() >= deadline {
            let message = format!(
                "the archive ends at revision {} ({}), but the cluster is at revision {revision}. The newest deletions may be missing from the archive",
                point.revision(),
                format_time(point.time())
            );
            if options.yes && !options.dry_run {
                return Err(Failure::refused(message).remedy(
                    "choose one:\n  - To continue anyway, run the command without --yes, check \
                     the plan, and confirm it.\n  - To include the newest deletions, start \
                     continuous backup (`rekindle agent`), and then run this command again. The \
                     agent reads the missing revisions from etcd, unless etcd has compacted them.",
                ));
            }
            context.warn(message);
            return Ok((source, live));
        }
        calls.sleep(POLL_INTERVAL)?;
        source = open()?;
    }
}

/// Finds the selected deletions. With `--whole-burst`, it waits for a burst that is still under way.
fn find(
    context: &Context,
    options: &UndoOptions,
) -> Result<(Found, LiveCluster, Decoder, UndoOptions), Failure> {
    let (period, deadline) = (options.period()?, Instant::now() + BURST_TIMEOUT);
    let awaits_end = options.whole_burst && !options.dry_run && !options.has_fixed_end();
    loop {
        let began = now();
        let (source, live) = open_current(context, options, period.until)?;
        let (decoder, resolved) = options.resolve(context, &source, period)?;
        let mut search = Search::new(context, &resolved, &source, &decoder)?;
        let incident = search.select(period)?;
        let is_under_way = awaits_end && began.0.saturating_sub(incident.span().1) <= PAUSE_MS;
        if !is_under_way || Instant::now() >= deadline {
            let found = Found { is_under_way, ..search.finish(incident, period)? };
            identity::ensure_same_cluster(options, &source, (&live, &decoder), &found)?;
            return Ok((found, live, decoder, resolved));
        }
        context.info("the last deletion was only seconds ago; waiting until the deletions stop");
        context.calls()?.sleep(Duration::from_millis(PAUSE_MS.unsigned_abs()))?;
    }
}

/// Finds the selected deletions, prints the plan, and undoes them after confirmation.
pub fn run(context: &Context, options: &UndoOptions) -> Result<(), Failure> {
    options.check()?;
    let (found, live, decoder, options) = find(&context.without_repeats(), options)?;
    let options = &options;
    let present = decoder.clone().with_keys(options.kubernetes.present_keys()?);
    let undo = Undo { context, options, live: &live, decoder: &decoder, present, found: &found };
    let steps = undo.plan()?;
    let mut report = Report::new(context, options, (live.endpoint(), decoder.prefix()), &found);
    report.add(&steps, true);
    report.add(&undo.plan_rest()?, false);
    report.show_plan()?;
    let mut result = Ok(());
    if !options.dry_run && report.planned() > 0 {
        if !options.yes {
            result = context.confirm("The deletion will be undone as shown above.");
        }
        result = result.and_then(|()| undo.execute(steps, &mut report));
    }
    let services = if options.dry_run { Vec::new() } else { report.existing_services() };
    report.finish(result)?;
    ensure_reserved(context, (&live, &decoder), &services)
}
