//! `rekindle history --prefix`: prints when the keys under a prefix were written and deleted.

use super::activity::{Activity, Burst, ChangePoint};
use super::halt::{Halt, ignore_early_stop};
use super::history::{HistoryOptions, HistoryReport, format_gap, format_when, time_json};
use super::lines::LineWriter;
use super::objects;
use super::open::BrowseSource;
use super::render::to_json;
use super::selector::SelectorOptions;
use super::suggest::{SourceCommands, with_key};
use super::typed_key::TypedKey;
use crate::runtime::context::Context;
use crate::runtime::error::Failure;
use crate::runtime::report::Format;
use crate::runtime::text::{count, group_digits};
use crate::runtime::time::format_time;
use rekindle_archive::LogRange;
use rekindle_archive::format::header::Moment;
use rekindle_archive::points::Catalog;
use rekindle_browse::{KeyFilter, Selection, printable, printable_json};
use rekindle_etcd::Revision;
use rekindle_k8s::Decoder;
use rekindle_os::command::ShellCommand;
use rekindle_protocol::exit::Code;
use rekindle_protocol::jobs::browse::Coverage;
use serde::Serialize;

/// The time by which a deletion can begin before its first key is removed, in milliseconds.
/// Kubernetes starts to empty a namespace after 5 s.
const MARK_TO_REMOVAL_MS: i64 = 9000;

/// The changes under a prefix.
struct PrefixHistory<'a> {
    options: &'a HistoryOptions,
    commands: SourceCommands,
    /// The objects that `--namespace` selects.
    selection: Option<Selection>,
    bursts: Vec<Burst>,
    coverage: HistoryReport,
}

pub(super) fn run(
    context: &Context,
    options: &HistoryOptions,
    (source, decoder): (&BrowseSource, &Decoder),
    format: Format,
    lines: &mut LineWriter,
) -> Result<(), Failure> {
    let selection = select_objects(options, source, decoder)?;
    let typed = TypedKey::new(&options.key);
    let is_wanted = |key: &[u8]| match &selection {
        Some(selection) => selection.match_key(key).is_some(),
        None => typed.is_prefix_of(key) && !decoder.is_foreign(key),
    };
    let (mut activity, mut coverage) = (Activity::default(), HistoryReport::default());
    if let Some(point) = source.archived() {
        coverage = HistoryReport::of_point(point, &Catalog::read(&point.archive)?)?;
        coverage.errors = point.archive.scan_versions(
            &coverage.timelines,
            Revision::default(),
            |_| true,
            |key, kv, when| activity.add(decoder, (key, kv), Some(when), is_wanted(kv.key)),
        )?;
    } else {
        ignore_early_stop(source.for_each_version(&mut |key, kv| {
            activity.add(decoder, (key, kv), None, is_wanted(kv.key));
            Ok(())
        }))?;
    }
    let (commands, bursts) = (options.commands(context), activity.finish());
    let history = PrefixHistory { options, commands, selection, bursts, coverage };
    let what = match &options.namespace {
        Some(namespace) => {
            format!("no changes found in namespace {}", printable(namespace.as_bytes()))
        }
        None => format!("no changes found under {}", typed.printable()),
    };
    let missing = history.bursts.is_empty().then(|| Failure::new(Code::NotFound, what));
    history.coverage.check_found(context, options, missing)?;
    ignore_early_stop(history.print(format, lines))?;
    history.coverage.finish(context, options)
}

/// Returns the objects that the arguments select, if a namespace was given.
fn select_objects(
    options: &HistoryOptions,
    source: &BrowseSource,
    decoder: &Decoder,
) -> Result<Option<Selection>, Failure> {
    if options.namespace.is_none() {
        return Ok(None);
    }
    let targets = match objects::parse_resource_args(std::slice::from_ref(&options.key)) {
        _ if options.key.is_empty() => Some(Vec::new()),
        Some(names) => objects::resolve_targets_in_history(&names, source, decoder)?,
        None => None,
    };
    let targets = targets.ok_or_else(|| unknown_type(options))?;
    let selector = SelectorOptions { namespace: options.namespace.clone(), ..Default::default() };
    selector.selection(targets, decoder).map(Some)
}

pub(super) fn unknown_type(options: &HistoryOptions) -> Failure {
    Failure::usage(format!("unknown resource type {}", TypedKey::new(&options.key).printable()))
        .remedy("give a type such as deploy, or '' for all types; for a key prefix, remove -n")
}

impl PrefixHistory<'_> {
    fn print(&self, format: Format, lines: &mut LineWriter) -> Result<(), Halt> {
        match format {
            Format::Table => self.print_table(lines)?,
            Format::Json => lines.write_line(&printable_json(&to_json(&self.json())))?,
            format => {
                for burst in &self.bursts {
                    lines.write_line(&format_values(burst, format))?;
                }
            }
        }
        lines.flush()
    }

    fn print_table(&self, lines: &mut LineWriter) -> Result<(), Halt> {
        let row = |[revisions, from, to, created, modified, deleted]: [&str; 6]| {
            format!("{revisions:>21}  {from:<31} {to:<31} {created:>9} {modified:>9} {deleted:>9}")
        };
        lines.write_line(&row(["REVISIONS", "FROM", "TO", "CREATED", "MODIFIED", "DELETED"]))?;
        let gap_row = |gap: &LogRange| format!("{:>21}  gap: {}", "-", format_gap(gap));
        let mut gaps = self.coverage.gaps.iter().peekable();
        for burst in &self.bursts {
            let (first, last) = (burst.first.revision, burst.last.revision);
            while let Some(gap) = gaps.next_if(|gap| gap.first <= first) {
                lines.write_line(&gap_row(gap))?;
            }
            let (revisions, to) = match first == last {
                true => (first.to_string(), "-".to_owned()),
                false => (format!("{first}-{last}"), format_when(burst.last.time)),
            };
            let [created, modified, deleted] = [burst.created, burst.modified, burst.deleted]
                .map(|count| if count == 0 { "-".to_owned() } else { group_digits(count) });
            let from = format_when(burst.first.time);
            let mark = if burst.incident_end.is_some() { "  incident" } else { "" };
            lines.write_line(
                &(row([&revisions, &from, &to, &created, &modified, &deleted]) + mark),
            )?;
        }
        gaps.try_for_each(|gap| lines.write_line(&gap_row(gap)))?;
        let deletions = || self.bursts.iter().filter(|burst| burst.deleted > 0);
        let incidents = || deletions().filter(|burst| burst.incident_end.is_some());
        // Routine deletions add up over time, so their rate counts.
        let size = |burst: &Burst| burst.incident_end.map_or(burst.peak, |_| burst.deleted);
        let largest =
            deletions().max_by_key(|it| (size(it), it.incident_end.is_some(), it.deleted));
        let newest = incidents().next_back().or_else(|| deletions().next_back());
        let newest = newest.filter(|burst| Some(*burst) != largest);
        for (title, burst) in [("Largest", largest), ("Latest", newest)] {
            let Some(burst) = burst else { continue };
            lines.write_line(&self.describe_deletion(title, burst))?;
        }
        Ok(())
    }

    fn describe_deletion(&self, title: &str, burst: &Burst) -> String {
        let mut text = format!(
            "\n{title} deletion: {}, starting at revision {}",
            count(burst.deleted, "key"),
            burst.first.revision
        );
        if burst.first.time.is_some() {
            text += &format!(" ({})", format_when(burst.first.time));
        }
        match self.suggestions(burst) {
            Some((_, commands)) => {
                let [diff, undo] = commands.map(|command| self.commands.context.shorten(&command));
                format!("{text}\nShow what changed:\n  {diff}\nPlan its undo:\n  {undo}")
            }
            None => {
                format!("{text}\nTo restore these keys, use a backup from before that revision.")
            }
        }
    }

    /// Returns the last restore point before a burst, the command that shows the burst's changes,
    /// and the command that plans to undo them.
    fn suggestions(&self, burst: &Burst) -> Option<(String, [ShellCommand; 2])> {
        let previous = Revision::new(burst.first.revision.get() - 1)?;
        let before = self.coverage.source_at(previous)?;
        let gap = self.coverage.gap_at(burst.last.revision);
        let end = gap.map_or(Some(burst.last.revision), |gap| gap.last.later(1));
        let after = end.and_then(|end| self.coverage.source_at(end))?;
        let key = &*TypedKey::new(&self.options.key).argument();
        let prefix = match self.selection.as_ref().map(|it| (it.key_filter(), it.decoder.prefix()))
        {
            None => key.to_owned(),
            Some((KeyFilter::Prefixes(all), _)) if all.len() == 1 => printable(&all[0]),
            Some((_, prefix)) => prefix.to_owned(),
        };
        let diff = ShellCommand::rekindle("diff").location(&before).location(after);
        let diff = with_key(self.commands.with_decoding(diff.arg("--summary")), prefix);
        // Without times, the archive has only base backups of this period.
        let undo = match burst.first.millisecond().zip(burst.last.millisecond()) {
            Some((first, last)) => {
                let (first, last) = burst
                    .incident_end
                    .map_or((first - MARK_TO_REMOVAL_MS, last), |end| (first, end));
                let undo = ShellCommand::rekindle("undo").location(self.coverage.source());
                let undo = undo
                    .flag("--since", format_time(Moment(first)))
                    .flag("--until", format_time(Moment(last)))
                    .arg("--whole-burst");
                self.with_selection(undo, key, |undo| {
                    undo.optional_flag("--prefix", Some(key).filter(|it| !it.is_empty()))
                })
            }
            None if key.is_empty() && self.selection.is_none() => self
                .commands
                .with_access(ShellCommand::rekindle("restore").location(&before).arg("--dry-run")),
            None => {
                let put_back = ShellCommand::rekindle("put-back").location(&before);
                self.with_selection(put_back, key, |it| {
                    with_key(it.flag("--as", "raw").arg("--prefix"), key)
                })
            }
        };
        Some((before, [diff, undo]))
    }

    /// Turns `command` into a dry run for the keys of this history. `with_prefix` selects a key prefix.
    fn with_selection(
        &self,
        command: ShellCommand,
        key: &str,
        with_prefix: impl Fn(ShellCommand) -> ShellCommand,
    ) -> ShellCommand {
        let command = self.commands.with_decoding(command.arg("--dry-run"));
        match &self.options.namespace {
            Some(namespace) => {
                command.flag("--namespace", namespace).args((!key.is_empty()).then_some(key))
            }
            None => with_prefix(command),
        }
    }

    fn json(&self) -> PrefixHistoryJson {
        let point = |point: ChangePoint| {
            let (time, time_is) = time_json(point.time);
            PointJson { revision: point.revision.get(), time, time_is }
        };
        let change = |burst: &Burst| {
            let (source_before, commands) =
                self.suggestions(burst).filter(|_| burst.deleted > 0).unzip();
            BurstJson {
                first: point(burst.first),
                last: point(burst.last),
                created: burst.created,
                modified: burst.modified,
                deleted: burst.deleted,
                incident: burst.incident_end.is_some(),
                source_before,
                commands: commands.map(|commands| commands.map(|command| command.to_string())),
            }
        };
        PrefixHistoryJson {
            coverage: self.coverage.coverage(),
            prefix: TypedKey::new(&self.options.key).printable(),
            namespace: self.options.namespace.clone(),
            changes: self.bursts.iter().map(change).collect(),
        }
    }
}

#[derive(Serialize)]
struct PrefixHistoryJson {
    #[serde(flatten)]
    coverage: Coverage,
    prefix: String,
    namespace: Option<String>,
    changes: Vec<BurstJson>,
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct BurstJson {
    first: PointJson,
    last: PointJson,
    created: u64,
    modified: u64,
    deleted: u64,
    incident: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    source_before: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    commands: Option<[String; 2]>,
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct PointJson {
    revision: i64,
    time: Option<String>,
    time_is: &'static str,
}

/// Formats a burst for `-w fields` or `-w simple`.
fn format_values(burst: &Burst, format: Format) -> String {
    let Burst { created, modified, deleted, .. } = burst;
    let (first, last) = (burst.first.revision, burst.last.revision);
    let (from, to) = (format_when(burst.first.time), format_when(burst.last.time));
    match format {
        Format::Fields => format!(
            "\"FirstRevision\" : {first}\n\"LastRevision\" : {last}\n\"FirstTime\" : \"{from}\"\n\
             \"LastTime\" : \"{to}\"\n\"Created\" : {created}\n\"Modified\" : {modified}\n\
             \"Deleted\" : {deleted}"
        ),
        _ => format!("{first}, {last}, {from}, {to}, {created}, {modified}, {deleted}"),
    }
}
