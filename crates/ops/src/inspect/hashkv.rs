//! Computes the HashKV of a backup or a data directory.

use crate::runtime::context::Context;
use crate::runtime::error::Failure;
use crate::runtime::error::suggest;
use crate::runtime::options::{ReadKeyOptions, SpoolOptions, StorageOptions};
use crate::runtime::report::{Field, Report};
use crate::runtime::text;
use crate::source::{AuthPolicy, Source, SourceOptions};
use rekindle_etcd::{HashRequest, Revision, TombstonesAtCompaction};
use rekindle_os::advice;
use rekindle_protocol::exit::Code;
use serde::Serialize;
use std::path::PathBuf;

/// The options of [`hashkv`].
#[derive(Clone, Debug, clap::Args)]
pub struct HashkvOptions {
    /// Snapshot file (- for standard input), db file, backup folder, data directory of a stopped
    /// member, or ARCHIVE[@POINT].
    #[arg(required_unless_present = "storage_provider")]
    pub source: Option<PathBuf>,
    /// The directory for a downloaded snapshot.
    #[command(flatten)]
    pub spool: SpoolOptions,
    /// Object storage settings.
    #[command(flatten)]
    pub store: StorageOptions,
    /// Hash the keys up to this revision; 0 means the latest.
    #[arg(long, default_value_t = 0, value_name = "REVISION")]
    pub rev: i64,
    /// Hash as if compacted at this revision [default: the source's compact revision]
    #[arg(long, value_name = "REVISION", allow_negative_numbers = true)]
    pub compact_rev: Option<i64>,
    /// Compute the hash as etcd before 3.4.34 and 3.5.16 does: include keys that were deleted at
    /// exactly the compact revision.
    #[arg(long)]
    pub old_tombstone_rule: bool,
    /// Private keys and the expected fingerprint.
    #[command(flatten)]
    pub keys: ReadKeyOptions,
}

/// Opens the source and computes its hash.
pub fn hashkv(context: &Context, options: &HashkvOptions) -> Result<HashReport, Failure> {
    let revision = |flag: &str, number: i64| {
        Revision::new(number).ok_or_else(|| {
            Failure::usage(format!("invalid {flag} {number}: the revision must not be negative"))
        })
    };
    let request = HashRequest {
        revision: Some(revision("--rev", options.rev)?).filter(|revision| revision.get() > 0),
        compact_revision: options
            .compact_rev
            // etcd reports -1 for a database that was never compacted.
            .map(|number| revision("--compact-rev", if number == -1 { 0 } else { number }))
            .transpose()?,
        tombstones: if options.old_tombstone_rule {
            TombstonesAtCompaction::Hashed
        } else {
            TombstonesAtCompaction::Skipped
        },
    };
    let store = &options.store;
    let path = store.source_path(options.source.as_deref())?;
    let access = SourceOptions {
        store,
        spool: options.spool.spool.as_deref(),
        keys: &options.keys,
        point: None,
        auth_policy: AuthPolicy::Unchecked,
    };
    let source = Source::open_any(context, &path, None, &access)?.with_read_ahead();
    if let Some(fault) = source.length_fault() {
        context.warn(format!("{}: {fault}", source.path.display()));
    }
    let hash = source.hash_kv(&request).map_err(|failure| match failure.code {
        Code::NotFound => failure.remedy(advice!(
            "run ",
            suggest::inspect_backup(),
            " to see the available revisions"
        )),
        _ => failure,
    })?;
    Ok(HashReport {
        hash: hash.hash,
        hash_revision: hash.revision.get(),
        compact_revision: hash.compact_revision.map_or(-1, Revision::get),
    })
}

/// The HashKV of a source, as `etcdutl hashkv` reports it.
#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct HashReport {
    hash: u32,
    hash_revision: i64,
    compact_revision: i64,
}

impl Report for HashReport {
    const FIELDS: &'static [Field] = &[
        ("hash", "Hash"),
        ("hashRevision", "Hash revision"),
        ("compactRevision", "Compact revision"),
    ];
    const COLUMNS: &'static [&'static str] = &["hash", "hashRevision", "compactRevision"];

    fn json(&self) -> impl Serialize {
        self
    }

    fn text(&self) -> String {
        let row = vec![
            self.hash.to_string(),
            self.hash_revision.to_string(),
            self.compact_revision.to_string(),
        ];
        text::table(&["HASH", "HASH REVISION", "COMPACT REVISION"], &[row])
    }
}
