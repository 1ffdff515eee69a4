//! `rekindle history --since`: lists what was created, changed and deleted between two times.

use super::halt::ignore_early_stop;
use super::history::{HistoryOptions, HistoryReport, format_gap};
use super::lines::LineWriter;
use super::objects;
use super::open::BrowseSource;
use super::period::{ClusterPoints, time_of};
use super::render::{format_object_key, to_json};
use super::reverts::{RevertCommands, Reverts};
use super::typed_key::TypedKey;
use crate::runtime::context::Context;
use crate::runtime::error::Failure;
use crate::runtime::report::Format;
use crate::runtime::text::{group_digits, name_some};
use crate::runtime::time::format_time;
use crate::source::ArchivePoint;
use rekindle_archive::WriteTime;
use rekindle_archive::format::header::Moment;
use rekindle_archive::points::Catalog;
use rekindle_browse::{
    ChangeAction, ChangeList, KeyFilter, Keyspace, ListedChange, Target, printable, printable_json,
};
use rekindle_etcd::{KeyValue, RecordKey, Revision};
use rekindle_k8s::Decoder;
use rekindle_os::command::ShellCommand;
use rekindle_protocol::exit::Code;
use rekindle_protocol::jobs::browse::{ChangeGroup, PeriodChange, PeriodChanges};
use std::collections::{BTreeMap, BTreeSet};

/// The selected keys between two restore points.
struct Period<'a> {
    options: &'a HistoryOptions,
    decoder: &'a Decoder,
    /// `None` if KEY is no Kubernetes resource.
    targets: Option<Vec<Target>>,
    start: &'a BrowseSource,
    end: &'a ArchivePoint,
    coverage: HistoryReport,
}

fn point_of(source: &BrowseSource) -> Result<&ArchivePoint, Failure> {
    source.archived().ok_or_else(|| {
        Failure::usage("--since requires an archive, because it reads the change log")
            .remedy("compare two snapshots with `rekindle diff`")
    })
}

pub(super) fn run(
    context: &Context,
    options: &HistoryOptions,
    (source, decoder): (&BrowseSource, &Decoder),
    since: &str,
    format: Format,
    lines: &mut LineWriter,
) -> Result<(), Failure> {
    let HistoryOptions { access, store, .. } = options;
    let context = &context.without_repeats();
    let points = ClusterPoints { context, access, store, point: point_of(source)? };
    let until = options.until.as_deref().map(|until| points.open_end(until)).transpose()?;
    let until = until.map(|end| end.source);
    let end = point_of(until.as_ref().unwrap_or(source))?;
    let mut coverage = HistoryReport::of_point(end, &Catalog::read(&end.archive)?)?;
    let first =
        coverage.bases.first().filter(|it| time_of(since).is_some_and(|at| at < it.state_at));
    let start = match first {
        Some(first) => {
            let time = format_time(first.state_at);
            context.warn(format!(
                "changes before {time} are not listed, because the selected backups \
                     start at that time"
            ));
            points.open(&format!("{}:{}", first.timeline, first.last))?
        }
        None => points.open(since)?,
    };
    let (from, timeline) = (start.revision()?, point_of(&start)?.entry.timeline());
    if from > end.revision() || coverage.timelines.iter().all(|(id, _)| *id != timeline) {
        let message = "cannot list the changes: the period ends before it starts, or a restore or rollback \
             happened during it";
        return Err(Failure::new(Code::NotFound, message).remedy(
            "check both times. Across a restore, compare two points with `rekindle diff`",
        ));
    }
    let targets = match objects::parse_resource_args(std::slice::from_ref(&options.key)) {
        Some(names) if !options.key.is_empty() => {
            objects::resolve_targets_in_history(&names, source, decoder)?
        }
        _ => None,
    };
    if targets.is_none()
        && options.namespace.is_some()
        && options.key.as_encoded_bytes().first().is_some_and(|it| *it != b'/')
    {
        return Err(super::prefix_history::unknown_type(options));
    }
    coverage.gaps.retain(|gap| gap.last > from);
    let period = Period { options, decoder, targets, start: &start, end, coverage };
    let list = period.read(from)?;
    let RevertCommands { commands: revert, omitted } = Reverts {
        options,
        coverage: &period.coverage,
        end: end.revision(),
        has_targets: period.targets.is_some(),
    }
    .commands(context, &list);
    let printed = match format {
        Format::Json => vec![printable_json(&to_json(&period.json(&list, &revert)))],
        Format::Table => {
            let revert = Vec::from_iter(revert.iter().map(|it| context.shorten(it)));
            period.table(&list, &revert, &omitted)
        }
        _ => return Err(Failure::usage("--since prints only a table or JSON")),
    };
    ignore_early_stop(
        printed.iter().try_for_each(|line| lines.write_line(line)).and_then(|()| lines.flush()),
    )?;
    let gaps = Vec::from_iter(period.coverage.gaps.iter().map(format_gap));
    if gaps.is_empty() {
        return Ok(());
    }
    let message =
        format!("changes may be missing, and the times shown may be too late: {}", gaps.join("; "));
    Err(Failure::new(Code::Failed, message)
        .remedy("compare the restore points before and after the gap with `rekindle diff`"))
}

impl<'a> Period<'a> {
    fn is_selected(&self, key: &[u8]) -> bool {
        let HistoryOptions { namespace, key: typed, .. } = self.options;
        let is_in = |wanted: &String| {
            self.decoder.key(key).is_some_and(|name| match &name.namespace {
                Some(own) => own == wanted,
                None => {
                    self.targets.is_some()
                        || (name.resource == "namespaces" && name.name == *wanted)
                }
            })
        };
        !self.decoder.is_foreign(key)
            && namespace.as_ref().is_none_or(is_in)
            && match &self.targets {
                Some(all) => {
                    self.decoder.key(key).is_some_and(|name| all.iter().any(|it| it.matches(&name)))
                }
                None => typed.is_empty() || TypedKey::new(typed).is_prefix_of(key),
            }
    }

    fn read(&self, from: Revision) -> Result<ChangeList<'a>, Failure> {
        let scan = |visit: &mut dyn FnMut(RecordKey, &KeyValue<'_>, WriteTime)| {
            let (timelines, first) = (&self.coverage.timelines, from.later(1).unwrap_or(from));
            let errors = self.end.archive.scan_versions(
                timelines,
                first,
                |key| self.is_selected(key),
                visit,
            )?;
            errors.into_iter().next().map_or(Ok(()), |error| Err(Failure::from(error)))
        };
        let mut keys = BTreeMap::new();
        scan(&mut |_, kv, _| {
            if !keys.contains_key(kv.key) {
                keys.insert(kv.key.to_vec(), ChangeList::needs_earlier_value(self.decoder, kv));
            }
        })?;
        keys.retain(|_, is_needed| *is_needed);
        let (is_empty, keys) = (keys.is_empty(), KeyFilter::Keys(keys.into_keys().collect()));
        let mut earlier = Keyspace::with_values(keys.clone());
        if !is_empty {
            ignore_early_stop(self.start.for_each(&keys, &mut |record, kv| {
                earlier.add(record, kv);
                Ok(())
            }))?;
        }
        let mut list = ChangeList::new(self.decoder, earlier.finish().into_iter().collect());
        scan(&mut |record, kv, when| list.add(record, kv, when.moment().0))?;
        list.finish();
        Ok(list)
    }

    fn table(
        &self,
        list: &ChangeList<'_>,
        revert: &[ShellCommand],
        omitted: &[ListedChange],
    ) -> Vec<String> {
        let mut lines = vec![format!(
            "Changes up to revision {} ({}):",
            self.end.revision(),
            format_time(self.end.time())
        )];
        lines.extend(groups(list).map(group_line));
        let none = if list.routine.is_empty() {
            "none; check the times and the selection"
        } else {
            "none"
        };
        lines.extend(list.changes.is_empty().then(|| none.to_owned()));
        if !list.routine.is_empty() {
            let counts = list.routine.iter().map(|(kind, count)| {
                format!("{} ({})", printable(kind.as_bytes()), group_digits(count))
            });
            lines.push(format!(
                "Frequent automatic updates are not shown: {}",
                Vec::from_iter(counts).join(", ")
            ));
        }
        if !revert.is_empty() {
            lines.push("Each command below reverts some of these changes. Run only those that you need. Each asks for confirmation.".to_owned());
            lines.extend(revert.iter().map(|command| format!("  {command}")));
        }
        if !omitted.is_empty() {
            let names = name_some(&Vec::from_iter(omitted.iter().map(name)));
            lines.push(format!("No command is shown for the changes to: {names}"));
            lines.push(
                "To get the command for one of these, run `rekindle history` again with its name \
                 and the same times."
                    .to_owned(),
            );
        }
        lines
    }

    fn json(&self, list: &ChangeList<'_>, revert: &[ShellCommand]) -> PeriodChanges {
        let change = |change: &ListedChange| PeriodChange {
            revision: change.revision.get(),
            time: format_time(Moment(change.at)),
            key: printable(&change.key),
            name: name(change),
            action: verb(change.action).to_owned(),
            managers: change.managers.iter().cloned().collect(),
            fields: change.fields.clone(),
        };
        PeriodChanges {
            changes: list.changes.iter().map(change).collect(),
            groups: groups(list).collect(),
            routine: list.routine.clone(),
            gaps: self.coverage.coverage().gaps,
            commands: revert.iter().map(ShellCommand::words).collect(),
        }
    }
}

fn name(change: &ListedChange) -> String {
    change.name.as_ref().map_or_else(|| printable(&change.key), format_object_key)
}

fn verb(action: ChangeAction) -> &'static str {
    match action {
        ChangeAction::Created => "created",
        ChangeAction::Changed => "changed",
        ChangeAction::Deleted => "deleted",
    }
}

fn groups(list: &ChangeList<'_>) -> impl Iterator<Item = ChangeGroup> {
    list.groups().into_iter().filter_map(|group| {
        let (first, last) = (group.first()?, group.last()?);
        let names: BTreeSet<_> = group.iter().map(|change| name(change)).collect();
        let action = if first.is_temporary { "created and deleted" } else { verb(first.action) };
        Some(ChangeGroup {
            time: format_time(Moment(first.at)),
            until: format_time(Moment(last.at)),
            writes: group.len(),
            action: action.to_owned(),
            names: name_some(&Vec::from_iter(names)),
            managers: printable(name_some(&Vec::from_iter(&first.managers)).as_bytes()),
            fields: printable(name_some(&first.fields).as_bytes()),
        })
    })
}

fn group_line(group: ChangeGroup) -> String {
    let ChangeGroup { time, until, writes, action, names, managers, fields } = group;
    let mut line = format!("{time}  {action}  {names}");
    line.extend((!managers.is_empty()).then(|| format!("  (client: {managers})")));
    line.extend((!fields.is_empty()).then(|| format!("  (fields: {fields})")));
    line.extend(
        (writes > 1).then(|| format!("  ({} writes, the last at {until})", group_digits(writes))),
    );
    line
}
