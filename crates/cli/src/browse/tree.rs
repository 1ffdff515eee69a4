//! `rekindle keys --tree`: space usage by prefix.

use super::open::Opened;
use crate::args::Format;
use crate::failure::Failure;
use crate::output::{Halt, Output, bytes, grouped, until_enough};
use rekindle_browse::{Level, Tree, Use, printable};
use serde_json::{Value, json};

pub(super) fn run(
    source: &Opened,
    top: &[u8],
    depth: usize,
    format: Format,
) -> Result<(), Failure> {
    let mut tree = Tree::of(top, depth);
    let add = source.each(&tree.wanted(), &mut |key, kv| {
        tree.add(key, kv);
        Ok::<(), Halt>(())
    });
    until_enough(add)?;
    let levels = tree.finish();
    let total = levels.first().map_or(Use::default(), |level| level.total);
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
    let level = |it: &Level| level_json(it, has_versions);
    out.json.insert("levels".to_owned(), levels.iter().map(level).collect());
    out.text = text(&levels, has_versions);
    out.print(format)
}

fn level_json(level: &Level, has_versions: bool) -> Value {
    let Use { keys, bytes, records, record_bytes } = level.total;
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
fn text(levels: &[Level], has_versions: bool) -> String {
    let line = |keys: &str, size: &str, versions: &str, all: &str, prefix: &str| match has_versions
    {
        true => format!("{keys:>12} {size:>8} {versions:>12} {all:>8}  {prefix}\n"),
        false => format!("{keys:>12} {size:>8}  {prefix}\n"),
    };
    let mut text = line("KEYS", "SIZE", "VERSIONS", "SIZE", "PREFIX");
    for Level { depth, prefix, total } in levels {
        let prefix = match (printable(prefix), depth) {
            (prefix, 0) if prefix.is_empty() => "(all)".to_owned(),
            (prefix, depth) => "  ".repeat(*depth) + &prefix,
        };
        let (size, all) = (bytes(total.bytes), bytes(total.record_bytes));
        text += &line(&grouped(total.keys), &size, &grouped(total.records), &all, &prefix);
    }
    text
}
