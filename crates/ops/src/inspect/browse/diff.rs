//! `rekindle diff`: compares two keyspaces.

use super::halt::{Halt, ignore_early_stop};
use super::lines::LineWriter;
use super::objects::KubernetesOptions;
use super::open::{BrowseOptions, BrowseSource};
use super::prefix::Subject;
use super::render::{change_json, format_change, to_json};
use super::typed_key::TypedKey;
use crate::runtime::context::Context;
use crate::runtime::error::Failure;
use crate::runtime::options::{OtherStorageOptions, StorageOptions};
use crate::runtime::report::Format;
use crate::runtime::text::{format_bytes, group_digits};
use rekindle_archive::HistoryReader;
use rekindle_browse::undo::kind_of;
use rekindle_browse::{
    ChangeKind, Comparison, DiffTotals, Difference, Differences, DigestSeed, Entry, FieldChange,
    KeyFilter, KeyGroup, KeyGrouper, KeyMetadata, Keyspace, RevisionDiff, Secrets, StoredValue,
    printable, printable_json,
};
use rekindle_etcd::{KeyValue, Revision};
use rekindle_k8s::Decoder;
use rekindle_protocol::exit::Code;
use rekindle_protocol::jobs::browse::{self as json, KeyState, Sum, Totals};
use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsString;
use std::path::PathBuf;

/// The options of `rekindle diff`.
#[derive(Clone, Debug, clap::Args)]
pub struct DiffOptions {
    /// First source: a snapshot file or URL, a db file, a stopped member's data directory,
    /// ARCHIVE[@POINT], or `live` for the cluster given by --endpoints or a manifest.
    pub a: PathBuf,
    /// Second source, in any of the forms that A accepts.
    pub b: PathBuf,
    /// Compare only the keys with this prefix.
    #[arg(default_value = "")]
    pub prefix: OsString,
    /// Print only the summary, without the list of keys.
    #[arg(long = "summary")]
    pub sums: bool,
    /// Also show the changes inside each value.
    #[arg(long, conflicts_with = "sums")]
    pub values: bool,
    /// How Kubernetes objects are decoded.
    #[command(flatten)]
    pub kubernetes: KubernetesOptions,
    /// Object storage settings.
    #[command(flatten)]
    pub store: StorageOptions,
    /// Object storage settings that differ for the second location.
    #[command(flatten)]
    pub other: OtherStorageOptions,
    /// How the source is opened.
    #[command(flatten)]
    pub access: BrowseOptions,
}

/// Prints the differences between two sources.
pub fn run(
    context: &Context,
    options: &DiffOptions,
    format: Format,
    lines: &mut LineWriter,
) -> Result<(), Failure> {
    let access = &options.access;
    access.check_connect_flags(&[&options.a, &options.b])?;
    let store = &options.store;
    let a = access.open_one_of_two(context, &options.a, &store.for_first())?;
    let b = access.open_one_of_two(context, &options.b, &store.for_second(&options.other))?;
    let prefix = TypedKey::new(&options.prefix).resolve(&[&a, &b], KeyFilter::prefix)?;
    let key_filter = KeyFilter::prefix(&prefix);
    let differences = match diff_from_log(&a, &b, &key_filter)? {
        Some(differences) => differences,
        None => diff_keyspaces(&a, &b, key_filter)?,
    };
    let values = match options.values {
        true => {
            Some((read_changed_entries(&a, &differences)?, read_changed_entries(&b, &differences)?))
        }
        false => None,
    };
    let kubernetes = &options.kubernetes;
    // The keys of one group have the same prefix.
    let mut groups = BTreeSet::new();
    let keys = differences.iter().map(|it| it.key).filter(|key| groups.insert(kind_of(key, true)));
    let keys: BTreeSet<_> = keys.map(<[u8]>::to_vec).collect();
    let (decoder, _) = kubernetes.resolve((context, access), &a, Subject::Displayed(&keys))?;
    let report = DiffReport {
        options,
        decoder,
        secrets: kubernetes.secrets(),
        differences: &differences,
        changed_entries: values,
        revisions: (a.revision()?, b.revision()?),
    };
    ignore_early_stop(report.print(format, lines))
}

/// Computes the differences from the change log. Returns `None` unless both sources are in one
/// history of an archive, which has every revision between them.
fn diff_from_log(
    a: &BrowseSource,
    b: &BrowseSource,
    key_filter: &KeyFilter,
) -> Result<Option<Differences>, Failure> {
    let Some((one, other)) = a.archived().zip(b.archived()) else { return Ok(None) };
    if one.archive.id() != other.archive.id() {
        return Ok(None);
    }
    let is_back = one.revision() > other.revision();
    let (earlier, later) = if is_back { (other, one) } else { (one, other) };
    let [timeline, last_timeline] = [earlier, later].map(|it| it.entry.header.facts.timeline);
    let (first, last) = (earlier.revision(), later.revision());
    let others = if timeline == last_timeline { 0 } else { usize::MAX };
    let catalog =
        earlier.catalog_up_to(&later.archive, later.base_revision.unwrap_or(last), others)?;
    let history = HistoryReader::new(&catalog)?;
    if !catalog.histories()?.is_confirmed(timeline, last_timeline) {
        return Ok(None);
    }
    let mut between = RevisionDiff::since(first, key_filter.clone());
    let has_all = history.for_each_change(timeline, first, last, |key, value| {
        let kv = KeyValue::parse(value).map_err(|fault| {
            Failure::new(
                Code::BadData,
                format!("corrupt key version {key} in the change log: {fault}"),
            )
        })?;
        between.add(key, &kv);
        Ok::<_, Failure>(())
    })?;
    let found = || if is_back { between.finish().reversed() } else { between.finish() };
    Ok(has_all.then(found))
}

fn diff_keyspaces(
    a: &BrowseSource,
    b: &BrowseSource,
    key_filter: KeyFilter,
) -> Result<Differences, Failure> {
    let mut seed = [0; 32];
    getrandom::fill(&mut seed).map_err(|error| {
        Failure::new(
            Code::Failed,
            format!("cannot get random bytes from the operating system: {error}"),
        )
    })?;
    let mut comparison = Comparison::new(DigestSeed(seed), key_filter.clone());
    ignore_early_stop(a.for_each(&key_filter, &mut |key, kv| {
        comparison.before(key, kv);
        Ok(())
    }))?;
    ignore_early_stop(b.for_each(&key_filter, &mut |key, kv| {
        comparison.after(key, kv);
        Ok(())
    }))?;
    let mut found = comparison.finish();
    if !found.is_empty() {
        ignore_early_stop(a.for_each(&key_filter, &mut |key, kv| {
            found.add_before(key, kv);
            Ok(())
        }))?;
        ignore_early_stop(b.for_each(&key_filter, &mut |key, kv| {
            found.add_after(key, kv);
            Ok(())
        }))?;
    }
    Ok(found.finish())
}

/// One source's entries for the changed keys.
type ChangedEntries = BTreeMap<Box<[u8]>, Entry>;

fn read_changed_entries(
    source: &BrowseSource,
    differences: &Differences,
) -> Result<ChangedEntries, Failure> {
    let changed = differences.iter().filter(|it| it.change == ChangeKind::Changed);
    let key_filter = KeyFilter::Keys(changed.map(|it| it.key.to_vec()).collect());
    let mut keyspace = Keyspace::with_values(key_filter.clone());
    ignore_early_stop(source.for_each(&key_filter, &mut |key, kv| {
        keyspace.add(key, kv);
        Ok(())
    }))?;
    Ok(keyspace.finish())
}

/// The end of the JSON output, after its last key.
const JSON_END: &str = "]}";

struct DiffReport<'a> {
    options: &'a DiffOptions,
    decoder: Decoder,
    secrets: Secrets,
    differences: &'a Differences,
    changed_entries: Option<(ChangedEntries, ChangedEntries)>,
    revisions: (Revision, Revision),
}

impl DiffReport<'_> {
    fn print(&self, format: Format, lines: &mut LineWriter) -> Result<(), Halt> {
        let total = self.differences.total();
        match format {
            Format::Table => self.print_text(lines)?,
            Format::Json => self.print_json(lines)?,
            Format::Fields => lines.write_line(&format!(
                "\"Added\" : {}\n\"Removed\" : {}\n\"Changed\" : {}",
                total.added, total.removed, total.changed
            ))?,
            Format::Simple => {
                lines.write_line(&format!(
                    "{}, {}, {}",
                    total.added, total.removed, total.changed
                ))?;
            }
        }
        lines.flush()
    }

    fn group_totals(&self) -> BTreeMap<KeyGroup, DiffTotals> {
        let mut groups = KeyGrouper::new(self.decoder.clone());
        self.differences.totals_by(|key| groups.group_of(key))
    }

    fn field_changes(&self, difference: &Difference<'_>) -> Vec<FieldChange> {
        let key = difference.key;
        let entries = self.changed_entries.as_ref().and_then(|(a, b)| a.get(key).zip(b.get(key)));
        let Some((before, after)) = entries else { return Vec::new() };
        let stored =
            |entry: &'_ Entry| (entry.value.clone().unwrap_or_default(), entry.mod_revision);
        let (one, other) = (stored(before), stored(after));
        let one = StoredValue { key, value: &one.0, mod_revision: one.1 };
        let other = StoredValue { key, value: &other.0, mod_revision: other.1 };
        one.changes(&other, &self.decoder, self.secrets)
    }

    fn print_text(&self, lines: &mut LineWriter) -> Result<(), Halt> {
        if self.differences.is_empty() {
            return lines.write_line("no differences");
        }
        if !self.options.sums {
            for difference in self.differences.iter() {
                let mark = match difference.change {
                    ChangeKind::Added => '+',
                    ChangeKind::Removed => '-',
                    ChangeKind::Changed => '~',
                };
                let size = format_size_change(difference.before, difference.after);
                lines.write_line(&format!("{mark} {size:>18}  {}", printable(difference.key)))?;
                let changes = self.field_changes(&difference);
                for found in &changes {
                    lines.write_line(&format!("{:>24}{}", "", format_change(found)))?;
                }
                let is_same = self.changed_entries.is_some() && changes.is_empty();
                if is_same && difference.change == ChangeKind::Changed {
                    lines.write_line(&format!("{:>24}rewritten with the same content", ""))?;
                }
            }
            lines.write_line("")?;
        }
        let line = |sum: [&str; 3], size: &str, group: &str| {
            let [added, removed, changed] = sum;
            format!("{added:>9} {removed:>9} {changed:>9} {size:>18}  {group}")
        };
        lines.write_line(&line(["ADDED", "REMOVED", "CHANGED"], "SIZE", "GROUP"))?;
        let sums = self.group_totals();
        let (total, known) = (self.differences.total(), self.known_sizes());
        for (group, sum) in sums
            .iter()
            .map(|(group, sum)| (format_group(group), sum))
            .chain([("total".to_owned(), &total)])
        {
            let counts = [sum.added, sum.removed, sum.changed].map(group_digits);
            let size = match known {
                (true, true) => {
                    format!(
                        "{} -> {}",
                        format_bytes(sum.bytes_before),
                        format_bytes(sum.bytes_after)
                    )
                }
                (true, false) => format_bytes(sum.bytes_before),
                (false, true) => format_bytes(sum.bytes_after),
                (false, false) => "-".to_owned(),
            };
            lines.write_line(&line([&counts[0], &counts[1], &counts[2]], &size, &group))?;
        }
        Ok(())
    }

    /// Whether all value sizes are known for the first and for the second source. The change log
    /// has only the sizes at the later restore point.
    fn known_sizes(&self) -> (bool, bool) {
        let all = || self.differences.iter();
        (
            all().all(|it| it.change == ChangeKind::Added || it.before.is_some()),
            all().all(|it| it.change == ChangeKind::Removed || it.after.is_some()),
        )
    }

    fn print_json(&self, lines: &mut LineWriter) -> Result<(), Halt> {
        let (a, b) = self.revisions;
        let known = self.known_sizes();
        let sums = self.group_totals();
        let without_keys = to_json(&json::Differences {
            revisions: [a.get(), b.get()],
            total: sum_json(&self.differences.total(), known),
            sums: sums.iter().map(|(group, sum)| group_json(group, sum_json(sum, known))).collect(),
            keys: Vec::new(),
        });
        // The keys are the last member of the object, and are streamed into its empty list.
        lines.write(
            printable_json(without_keys.strip_suffix(JSON_END).unwrap_or_default()).as_bytes(),
        )?;
        let all = self.differences.iter().filter(|_| !self.options.sums);
        for (number, difference) in all.enumerate() {
            let mut key = key_json(&difference);
            if self.changed_entries.is_some() {
                key.changes =
                    Some(self.field_changes(&difference).iter().map(change_json).collect());
            }
            lines.write(if number == 0 { b"" } else { b"," })?;
            lines.write(printable_json(&to_json(&key)).as_bytes())?;
        }
        lines.write_line(JSON_END)
    }
}

fn format_size_change(before: Option<KeyMetadata>, after: Option<KeyMetadata>) -> String {
    let shown = |seen: KeyMetadata| format_bytes(u64::from(seen.bytes));
    match (before, after) {
        (Some(before), Some(after)) => format!("{} -> {}", shown(before), shown(after)),
        (Some(seen), None) | (None, Some(seen)) => shown(seen),
        (None, None) => "-".to_owned(),
    }
}

fn format_group(group: &KeyGroup) -> String {
    match group {
        KeyGroup::Objects { resource, namespace: Some(namespace) } => {
            printable(format!("{resource} in {namespace}").as_bytes())
        }
        KeyGroup::Objects { resource, namespace: None } => printable(resource.as_bytes()),
        KeyGroup::Prefix(prefix) if prefix.is_empty() => "keys without a slash".to_owned(),
        KeyGroup::Prefix(prefix) => printable(prefix),
    }
}

fn sum_json(sum: &DiffTotals, (before, after): (bool, bool)) -> Totals {
    Totals {
        added: sum.added,
        removed: sum.removed,
        changed: sum.changed,
        bytes_before: before.then_some(sum.bytes_before),
        bytes_after: after.then_some(sum.bytes_after),
    }
}

fn group_json(group: &KeyGroup, totals: Totals) -> Sum {
    match group {
        KeyGroup::Objects { resource, namespace } => Sum {
            totals,
            resource: Some(resource.clone()),
            namespace: Some(namespace.clone()),
            prefix: None,
        },
        KeyGroup::Prefix(prefix) => {
            Sum { totals, resource: None, namespace: None, prefix: Some(printable(prefix)) }
        }
    }
}

fn key_json(difference: &Difference<'_>) -> json::Difference {
    let change = match difference.change {
        ChangeKind::Added => "added",
        ChangeKind::Removed => "removed",
        ChangeKind::Changed => "changed",
    };
    let state = |key: KeyMetadata| KeyState { mod_revision: key.mod_revision, bytes: key.bytes };
    json::Difference {
        key: printable(difference.key),
        change: change.to_owned(),
        before: difference.before.map(state),
        after: difference.after.map(state),
        changes: None,
    }
}
