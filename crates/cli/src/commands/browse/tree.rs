//! `rekindle keys --tree`: space usage by prefix.

use rekindle_ops::report::Output;

use crate::output::{Format, print_report};
use rekindle_browse::{PrefixUsage, SpaceUsage, UsageTree, printable};
use rekindle_ops::browse::halt::{Halt, ignore_early_stop};
use rekindle_ops::browse::open::BrowseSource;
use rekindle_ops::error::Failure;
use rekindle_ops::text::{format_bytes, group_digits};
use serde_json::{Value, json};

pub(super) fn run(
    source: &BrowseSource,
    top: &[u8],
    depth: usize,
    format: Format,
) -> Result<(), Failure> {
    let mut tree = UsageTree::new(top, depth);
    let add = source.for_each(&tree.key_filter(), &mut |key, kv| {
        tree.add(key, kv);
        Ok::<(), Halt>(())
    });
    ignore_early_stop(add)?;
    let levels = tree.finish();
    let total = levels.first().map_or(SpaceUsage::default(), |level| level.total);
    let mut out =
        Output { simple: format!("{}, {}", total.keys, total.bytes), ..Output::default() };
    out.add("revision", "Revision", source.revision()?.get());
    out.add("keys", "Keys", total.keys);
    out.add("bytes", "Bytes", total.bytes);
    // A running cluster returns only the newest version of each key.
    let has_versions = !source.is_live();
    if has_versions {
        out.add("versions", "Versions", total.records);
        out.add("versionBytes", "Version bytes", total.record_bytes);
    }
    let level = |it: &PrefixUsage| level_json(it, has_versions);
    out.json.insert("levels".to_owned(), levels.iter().map(level).collect());
    out.text = format_table(&levels, has_versions);
    print_report(&out, format)
}

fn level_json(level: &PrefixUsage, has_versions: bool) -> Value {
    let SpaceUsage { keys, bytes, records, record_bytes } = level.total;
    let mut json = json!({
        "prefix": printable(&level.prefix), "depth": level.depth, "keys": keys, "bytes": bytes,
    });
    if has_versions {
        json["versions"] = records.into();
        json["versionBytes"] = record_bytes.into();
    }
    json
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
