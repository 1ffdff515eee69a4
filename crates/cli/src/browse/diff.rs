//! `rekindle diff`: compares two keyspaces.

use super::objects::KubernetesArgs;
use super::open::{Opened, Reach};
use super::shown::{change, change_json, key_bytes};
use crate::args::{Format, OtherStoreArgs, OutputArgs, StoreArgs};
use crate::failure::{Code, Failure};
use crate::output::{Halt, Lines, bytes, grouped, until_enough};
use clap::Args as ClapArgs;
use rekindle_browse::{
    Between, Change, Comparison, Difference, Differences, Entry, FieldChange, Group, Groups,
    Keyspace, Seed, Seen, Stored, Sum, Wanted, printable, printable_json,
};
use rekindle_etcd::{KeyValue, Revision};
use rekindle_k8s::Decoder;
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::ffi::OsString;
use std::path::PathBuf;

/// Compare the keys of two snapshots, stopped members, restore points or running clusters.
///
/// A key is marked + if only B has it, - if only A has it, and ~ if its value or lease differs. A
/// summary groups Kubernetes objects by kind and namespace, and other keys by prefix. For two
/// restore points on the same timeline of an archive, only the change log between them is read. In
/// that case, a rewritten key counts as changed even if its value is the same.
#[derive(Debug, ClapArgs)]
pub(crate) struct DiffArgs {
    /// First source: a snapshot file or URL, a db file, a stopped member's data directory,
    /// ARCHIVE[@POINT], or `live` for the cluster given by --endpoints or a manifest.
    pub a: PathBuf,
    /// Second source, in any of the forms that A accepts.
    pub b: PathBuf,
    /// Compare only the keys with this prefix.
    #[arg(default_value = "")]
    pub prefix: OsString,
    /// Print only the summary, without the list of keys.
    #[arg(long = "summary", alias = "sums")]
    pub sums: bool,
    /// Also show the changes inside each value.
    #[arg(long, conflicts_with = "sums")]
    pub values: bool,
    #[command(flatten)]
    pub kubernetes: KubernetesArgs,
    #[command(flatten)]
    pub store: StoreArgs,
    #[command(flatten)]
    pub other: OtherStoreArgs,
    #[command(flatten)]
    pub reach: Reach,
    #[command(flatten)]
    pub output: OutputArgs,
}

pub(crate) fn run(args: &DiffArgs) -> Result<(), Failure> {
    args.reach.check(&[&args.a, &args.b])?;
    let a = args.reach.open_beside(&args.a, &args.store.first())?;
    let b = args.reach.open_beside(&args.b, &args.store.other(&args.other))?;
    let wanted = Wanted::prefix(key_bytes(&args.prefix));
    let differences = match between(&a, &b, &wanted)? {
        Some(differences) => differences,
        None => compare(&a, &b, wanted)?,
    };
    let values = match args.values {
        true => Some((values(&a, &differences)?, values(&b, &differences)?)),
        false => None,
    };
    let decoder = args.kubernetes.decoder()?;
    let report = Report {
        args,
        decoder,
        differences: &differences,
        values,
        revisions: (a.revision()?, b.revision()?),
    };
    until_enough(report.print())
}

/// Computes the differences from the change log. Returns `None` unless both sources are on one
/// timeline of an archive and the log between them is complete.
fn between(a: &Opened, b: &Opened, wanted: &Wanted) -> Result<Option<Differences>, Failure> {
    let Some((one, other)) = a.archived().zip(b.archived()) else { return Ok(None) };
    let timeline = one.entry.header.facts.timeline;
    if one.archive.id() != other.archive.id() || other.entry.header.facts.timeline != timeline {
        return Ok(None);
    }
    let (first, last) =
        (one.revision().min(other.revision()), one.revision().max(other.revision()));
    let mut between = Between::behind(first, wanted.clone());
    let has_all = one.archive.between(timeline, first, last, |key, value| {
        let kv = KeyValue::parse(value).map_err(|fault| {
            Failure::new(
                Code::BadData,
                format!("corrupt key version {key} in the change log: {fault}"),
            )
        })?;
        between.add(key, &kv);
        Ok::<_, Failure>(())
    })?;
    let is_back = one.revision() > other.revision();
    let found = || if is_back { between.finish().reversed() } else { between.finish() };
    Ok(has_all.then(found))
}

fn compare(a: &Opened, b: &Opened, wanted: Wanted) -> Result<Differences, Failure> {
    let mut seed = [0; 32];
    getrandom::fill(&mut seed).map_err(|error| {
        Failure::new(
            Code::Failed,
            format!("cannot get random bytes from the operating system: {error}"),
        )
    })?;
    let mut comparison = Comparison::new(Seed(seed), wanted.clone());
    until_enough(a.each(&wanted, &mut |key, kv| {
        comparison.before(key, kv);
        Ok(())
    }))?;
    until_enough(b.each(&wanted, &mut |key, kv| {
        comparison.after(key, kv);
        Ok(())
    }))?;
    let mut found = comparison.finish();
    if !found.is_empty() {
        until_enough(a.each(&wanted, &mut |key, kv| {
            found.before(key, kv);
            Ok(())
        }))?;
        until_enough(b.each(&wanted, &mut |key, kv| {
            found.after(key, kv);
            Ok(())
        }))?;
    }
    Ok(found.finish())
}

/// One source's entries for the changed keys.
type Values = BTreeMap<Box<[u8]>, Entry>;

fn values(source: &Opened, differences: &Differences) -> Result<Values, Failure> {
    let changed = differences.iter().filter(|it| it.change == Change::Changed);
    let wanted = Wanted::Keys(changed.map(|it| it.key.to_vec()).collect());
    let mut keyspace = Keyspace::with_values(wanted.clone());
    until_enough(source.each(&wanted, &mut |key, kv| {
        keyspace.add(key, kv);
        Ok(())
    }))?;
    Ok(keyspace.finish())
}

struct Report<'a> {
    args: &'a DiffArgs,
    decoder: Decoder,
    differences: &'a Differences,
    values: Option<(Values, Values)>,
    revisions: (Revision, Revision),
}

impl Report<'_> {
    fn print(&self) -> Result<(), Halt> {
        let mut lines = Lines::new();
        let total = self.differences.total();
        match self.args.output.format() {
            Format::Table => self.text(&mut lines)?,
            Format::Json => self.json(&mut lines)?,
            Format::Fields => lines.line(&format!(
                "\"Added\" : {}\n\"Removed\" : {}\n\"Changed\" : {}",
                total.added, total.removed, total.changed
            ))?,
            Format::Simple => {
                lines.line(&format!("{}, {}, {}", total.added, total.removed, total.changed))?;
            }
        }
        lines.flush()
    }

    fn sums(&self) -> BTreeMap<Group, Sum> {
        let mut groups = Groups::new(self.decoder.clone());
        self.differences.sums(|key| groups.of(key))
    }

    fn changes(&self, difference: &Difference<'_>) -> Vec<FieldChange> {
        let key = difference.key;
        let entries = self.values.as_ref().and_then(|(a, b)| a.get(key).zip(b.get(key)));
        let Some((before, after)) = entries else { return Vec::new() };
        let stored =
            |entry: &'_ Entry| (entry.value.clone().unwrap_or_default(), entry.mod_revision);
        let (one, other) = (stored(before), stored(after));
        let one = Stored { key, value: &one.0, mod_revision: one.1 };
        let other = Stored { key, value: &other.0, mod_revision: other.1 };
        one.changes(&other, &self.decoder, self.args.kubernetes.secrets())
    }

    fn text(&self, lines: &mut Lines) -> Result<(), Halt> {
        if self.differences.is_empty() {
            return lines.line("no differences");
        }
        if !self.args.sums {
            for difference in self.differences.iter() {
                let mark = match difference.change {
                    Change::Added => '+',
                    Change::Removed => '-',
                    Change::Changed => '~',
                };
                let size = size(difference.before, difference.after);
                lines.line(&format!("{mark} {size:>18}  {}", printable(difference.key)))?;
                let changes = self.changes(&difference);
                for found in &changes {
                    lines.line(&format!("{:>24}{}", "", change(found)))?;
                }
                let is_same = self.values.is_some() && changes.is_empty();
                if is_same && difference.change == Change::Changed {
                    lines.line(&format!("{:>24}rewritten with the same content", ""))?;
                }
            }
            lines.line("")?;
        }
        let line = |sum: [&str; 3], size: &str, group: &str| {
            let [added, removed, changed] = sum;
            format!("{added:>9} {removed:>9} {changed:>9} {size:>18}  {group}")
        };
        lines.line(&line(["ADDED", "REMOVED", "CHANGED"], "SIZE", "GROUP"))?;
        let sums = self.sums();
        let (total, known) = (self.differences.total(), self.known());
        for (group, sum) in sums
            .iter()
            .map(|(group, sum)| (shown(group), sum))
            .chain([("total".to_owned(), &total)])
        {
            let counts = [sum.added, sum.removed, sum.changed].map(grouped);
            let size = match known {
                (true, true) => {
                    format!("{} -> {}", bytes(sum.bytes_before), bytes(sum.bytes_after))
                }
                (true, false) => bytes(sum.bytes_before),
                (false, true) => bytes(sum.bytes_after),
                (false, false) => "-".to_owned(),
            };
            lines.line(&line([&counts[0], &counts[1], &counts[2]], &size, &group))?;
        }
        Ok(())
    }

    /// Whether all value sizes are known for the first and for the second source. The change log
    /// has only the sizes at the later restore point.
    fn known(&self) -> (bool, bool) {
        let all = || self.differences.iter();
        (
            all().all(|it| it.change == Change::Added || it.before.is_some()),
            all().all(|it| it.change == Change::Removed || it.after.is_some()),
        )
    }

    fn json(&self, lines: &mut Lines) -> Result<(), Halt> {
        let (a, b) = self.revisions;
        let known = self.known();
        let total = sum_json(&self.differences.total(), known);
        let sums = self.sums();
        let sums: Vec<_> =
            sums.iter().map(|(group, sum)| group_json(group, sum_json(sum, known))).collect();
        let (revisions, sums) = (json!([a.get(), b.get()]), Value::from(sums));
        lines.write(format!("{{\"revisions\":{revisions},\"total\":{total},").as_bytes())?;
        lines.write(format!("\"sums\":{sums},\"keys\":[").as_bytes())?;
        let all = self.differences.iter().filter(|_| !self.args.sums);
        for (number, difference) in all.enumerate() {
            let mut key = key_json(&difference);
            if self.values.is_some() {
                key["changes"] = self.changes(&difference).iter().map(change_json).collect();
            }
            lines.write(if number == 0 { b"" } else { b"," })?;
            lines.write(printable_json(&key.to_string()).as_bytes())?;
        }
        lines.line("]}")
    }
}

fn size(before: Option<Seen>, after: Option<Seen>) -> String {
    let shown = |seen: Seen| bytes(u64::from(seen.bytes));
    match (before, after) {
        (Some(before), Some(after)) => format!("{} -> {}", shown(before), shown(after)),
        (Some(seen), None) | (None, Some(seen)) => shown(seen),
        (None, None) => "-".to_owned(),
    }
}

fn shown(group: &Group) -> String {
    match group {
        Group::Objects { resource, namespace: Some(namespace) } => {
            format!("{resource} in {namespace}")
        }
        Group::Objects { resource, namespace: None } => resource.clone(),
        Group::Below(prefix) if prefix.is_empty() => "keys without a slash".to_owned(),
        Group::Below(prefix) => printable(prefix),
    }
}

fn sum_json(sum: &Sum, (before, after): (bool, bool)) -> Value {
    json!({
        "added": sum.added, "removed": sum.removed, "changed": sum.changed,
        "bytesBefore": before.then_some(sum.bytes_before),
        "bytesAfter": after.then_some(sum.bytes_after),
    })
}

fn group_json(group: &Group, mut json: Value) -> Value {
    match group {
        Group::Objects { resource, namespace } => {
            json["resource"] = resource.as_str().into();
            json["namespace"] = namespace.as_deref().into();
        }
        Group::Below(prefix) => json["prefix"] = printable(prefix).into(),
    }
    json
}

fn key_json(difference: &Difference<'_>) -> Value {
    let change = match difference.change {
        Change::Added => "added",
        Change::Removed => "removed",
        Change::Changed => "changed",
    };
    let seen = |seen: Seen| json!({"modRevision": seen.mod_revision, "bytes": seen.bytes});
    json!({
        "key": printable(difference.key), "change": change,
        "before": difference.before.map(seen), "after": difference.after.map(seen),
    })
}
