//! `rekindle keys`: lists keys, or their space usage.

use super::halt::{Halt, ignore_early_stop};
use super::lines::LineWriter;
use super::open::{BrowseOptions, BrowseSource};
use super::render::{KeyRow, base64, format_lease, to_json};
use super::tree;
use super::typed_key::TypedKey;
use crate::runtime::context::Context;
use crate::runtime::error::Failure;
use crate::runtime::options::StorageOptions;
use crate::runtime::report::{Format, Output};
use crate::runtime::text::format_bytes;
use rekindle_browse::{Entry, KeyFilter, Keyspace, printable};
use rekindle_protocol::jobs::browse::{Key, Keys, KeysHeader};
use std::ffi::OsString;
use std::path::PathBuf;

/// The options of `rekindle keys`.
#[derive(Clone, Debug, clap::Args)]
pub struct KeysOptions {
    /// Source to read: a snapshot file or URL, a db file, a stopped member's data directory,
    /// ARCHIVE[@POINT], or `live` for the cluster given by --endpoints or a manifest.
    pub source: PathBuf,
    /// List only the keys with this prefix.
    #[arg(default_value = "")]
    pub prefix: OsString,
    /// Maximum number of keys to list.
    #[arg(long, value_name = "COUNT", conflicts_with = "tree")]
    pub limit: Option<usize>,
    /// Show the total keys and bytes under each prefix that ends with a slash, largest first.
    #[arg(long)]
    pub tree: bool,
    /// Number of prefix levels that --tree shows.
    #[arg(long, value_name = "LEVELS", default_value_t = 2, requires = "tree")]
    pub depth: usize,
    /// Object storage settings.
    #[command(flatten)]
    pub store: StorageOptions,
    /// How the source is opened.
    #[command(flatten)]
    pub access: BrowseOptions,
}

/// Lists the keys.
pub fn list(
    context: &Context,
    options: &KeysOptions,
    format: Format,
    lines: &mut LineWriter,
) -> Result<(), Failure> {
    let source = open(context, options)?;
    // As in etcdctl, 0 means no limit.
    let limit = options.limit.filter(|limit| *limit > 0).unwrap_or(usize::MAX);
    let printer = KeyPrinter { context, lines, format, count: 0, limit };
    let prefix = TypedKey::new(&options.prefix).resolve(&[&source], KeyFilter::prefix)?;
    ignore_early_stop(list_keys(&source, &prefix, printer))
}

/// Sums the space usage by prefix, for `--tree`.
pub fn usage(context: &Context, options: &KeysOptions) -> Result<Output, Failure> {
    let source = open(context, options)?;
    let prefix = TypedKey::new(&options.prefix).resolve(&[&source], KeyFilter::prefix)?;
    tree::run(&source, &prefix, options.depth)
}

fn open(context: &Context, options: &KeysOptions) -> Result<BrowseSource, Failure> {
    options.access.check_connect_flags(&[&options.source])?;
    options.access.open(context, &options.source, &options.store)
}

/// Start of the JSON output. It is written only after a successful read, so that an error does not
/// follow partial JSON.
const JSON_PREFIX: &str = "{\"kvs\":[";

/// Streams keys to the output in key order.
struct KeyPrinter<'a> {
    context: &'a Context,
    lines: &'a mut LineWriter,
    format: Format,
    count: usize,
    limit: usize,
}

fn list_keys(
    source: &BrowseSource,
    prefix: &[u8],
    mut listing: KeyPrinter<'_>,
) -> Result<(), Halt> {
    let key_filter = KeyFilter::prefix(prefix);
    let listed = if source.is_live() {
        source.for_each(&key_filter, &mut |_, kv| listing.add(kv.key, &Entry::new(kv, false)))
    } else {
        let mut keyspace = Keyspace::keys_only(key_filter.clone());
        source.for_each(&key_filter, &mut |key, kv| {
            keyspace.add(key, kv);
            Ok(())
        })?;
        keyspace.finish().iter().try_for_each(|(key, entry)| listing.add(key, entry))
    };
    let is_truncated = match listed {
        Err(Halt::Stopped) if listing.count == listing.limit => true,
        listed => listed.map(|()| false)?,
    };
    // A running cluster's revision may be known only after its first response.
    listing.finish(prefix, is_truncated, source.revision()?.get())
}

impl KeyPrinter<'_> {
    fn add(&mut self, key: &[u8], entry: &Entry) -> Result<(), Halt> {
        if self.count == self.limit {
            return Err(Halt::Stopped);
        }
        let is_first = self.count == 0;
        self.count += 1;
        match self.format {
            Format::Simple => self.lines.write_line(&printable(key)),
            Format::Fields => self.lines.write(format_fields(key, entry).as_bytes()),
            Format::Json => {
                let kv = to_json(&Key {
                    key: base64(key),
                    create_revision: entry.create_revision,
                    mod_revision: entry.mod_revision,
                    version: entry.version,
                    lease: entry.lease,
                    bytes: entry.bytes,
                });
                let before = if is_first { JSON_PREFIX } else { "," };
                self.lines.write(format!("{before}{kv}").as_bytes())
            }
            Format::Table => {
                if is_first {
                    self.lines.write_line(&KeyRow::HEADER.to_string())?;
                }
                let row = KeyRow {
                    revision: &entry.mod_revision.to_string(),
                    version: &entry.version.to_string(),
                    size: &format_bytes(entry.bytes),
                    lease: &format_lease(entry.lease),
                    key: &printable(key),
                };
                self.lines.write_line(&row.to_string())
            }
        }
    }

    fn finish(&mut self, prefix: &[u8], is_truncated: bool, revision: i64) -> Result<(), Halt> {
        match self.format {
            Format::Json => {
                let header = KeysHeader { revision };
                let json = to_json(&Keys {
                    kvs: Vec::new(),
                    more: is_truncated,
                    count: self.count,
                    header,
                });
                // The start of the object was written with the first key.
                let written = if self.count == 0 { "" } else { JSON_PREFIX };
                self.lines.write_line(json.strip_prefix(written).unwrap_or(&json))?;
            }
            Format::Fields => {
                self.lines.write_line(&format!(
                    "\"More\" : {is_truncated}\n\"Count\" : {}",
                    self.count
                ))?;
            }
            _ => {}
        }
        self.lines.flush()?;
        if is_truncated && self.format == Format::Table {
            self.context
                .info(format!("more keys exist: the list was truncated by --limit {}", self.limit));
        }
        if self.count == 0 {
            let filter = if prefix.is_empty() { "" } else { " with this prefix" };
            self.context.info(format!("there are no keys{filter} at revision {revision}"));
        }
        Ok(())
    }
}

/// Formats a key like etcdctl's `-w fields`.
fn format_fields(key: &[u8], entry: &Entry) -> String {
    format!(
        "\"Key\" : \"{}\"\n\"CreateRevision\" : {}\n\"ModRevision\" : {}\n\"Version\" : {}\n\"Lease\" : {}\n\
         \"Bytes\" : {}\n",
        printable(key),
        entry.create_revision,
        entry.mod_revision,
        entry.version,
        entry.lease,
        entry.bytes
    )
}
