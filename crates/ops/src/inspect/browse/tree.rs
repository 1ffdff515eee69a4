//! `rekindle keys --tree`: space usage by prefix.

use super::halt::{Halt, ignore_early_stop};
use super::open::BrowseSource;
use crate::runtime::error::Failure;
use crate::runtime::report::{Field, Output, Report};
use crate::runtime::text::{format_bytes, group_digits};
use rekindle_browse::{PrefixUsage, SpaceUsage, UsageTree, printable};
use rekindle_protocol::jobs::browse::{Prefix, Prefixes};
use serde::Serialize;

pub(super) fn run(source: &BrowseSource, top: &[u8], depth: usize) -> Result<Output, Failure> {
    let mut tree = UsageTree::new(top, depth);
    let add = source.for_each(&tree.key_filter(), &mut |key, kv| {
        tree.add(key, kv);
        Ok::<(), Halt>(())
    });
    ignore_early_stop(add)?;
    let report = UsageReport {
        revision: source.revision()?.get(),
        levels: tree.finish(),
        has_versions: !source.is_live(),
    };
    Ok(Output::of(&report))
}

/// The space that the keys under each prefix use.
struct UsageReport {
    revision: i64,
    /// The requested prefix, then its sub-prefixes.
    levels: Vec<PrefixUsage>,
    /// False for a running cluster, which returns only the newest version of each key.
    has_versions: bool,
}

impl Report for UsageReport {
    const FIELDS: &'static [Field] = &[
        ("revision", "Revision"),
        ("keys", "Keys"),
        ("bytes", "Bytes"),
        ("versions", "Versions"),
        ("versionBytes", "Version bytes"),
    ];
    const COLUMNS: &'static [&'static str] = &["keys", "bytes"];

    fn json(&self) -> impl Serialize {
        let total = self.levels.first().map_or(SpaceUsage::default(), |level| level.total);
        let levels = self.levels.iter().map(|level| Prefix {
            prefix: printable(&level.prefix),
            depth: level.depth,
            keys: level.total.keys,
            bytes: level.total.bytes,
            versions: self.has_versions.then_some(level.total.records),
            version_bytes: self.has_versions.then_some(level.total.record_bytes),
        });
        Prefixes {
            revision: self.revision,
            keys: total.keys,
            bytes: total.bytes,
            versions: self.has_versions.then_some(total.records),
            version_bytes: self.has_versions.then_some(total.record_bytes),
            levels: levels.collect(),
        }
    }

    fn text(&self) -> String {
        format_table(&self.levels, self.has_versions)
    }
}

/// Formats the table. It shows the size of all retained versions next to that of the current keys,
/// because old versions also fill the database.
fn format_table(levels: &[PrefixUsage], has_versions: bool) -> String {
    let line = |keys: &str, size: &str, versions: &str, all: &str, prefix: &str| match has_versions
    {
        true => format!("{keys:>12} {size:>8} {versions:>12} {all:>8}  {prefix}\n"),
        false => format!("{keys:>12} {size:>8}  {prefix}\n"),
    };
    let mut text = line("KEYS", "SIZE", "VERSIONS", "SIZE", "PREFIX");
    for PrefixUsage { depth, prefix, total } in levels {
        let prefix = match (printable(prefix), depth) {
            (prefix, 0) if prefix.is_empty() => "(all)".to_owned(),
            (prefix, depth) => "  ".repeat(*depth) + &prefix,
        };
        let (size, all) = (format_bytes(total.bytes), format_bytes(total.record_bytes));
        text +=
            &line(&group_digits(total.keys), &size, &group_digits(total.records), &all, &prefix);
    }
    text
}
