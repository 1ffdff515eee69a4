//! `rekindle hashkv`: computes etcd's HashKV from a backup.

use crate::args::HashkvArgs;
use crate::ops::error::Failure;
use crate::ops::source::{AuthPolicy, Source, SourceOptions};
use crate::ops::text;
use crate::output::Output;
use rekindle_etcd::{HashRequest, Revision, TombstonesAtCompaction};
use rekindle_protocol::exit::Code;

pub(crate) fn run(args: &HashkvArgs) -> Result<(), Failure> {
    let revision = |flag: &str, number: i64| {
        Revision::new(number).ok_or_else(|| {
            Failure::usage(format!("invalid {flag} {number}: the revision must not be negative"))
        })
    };
    let request = HashRequest {
        revision: Some(revision("--rev", args.rev)?).filter(|revision| revision.get() > 0),
        compact_revision: args
            .compact_rev
            // etcd reports -1 for a database that was never compacted.
            .map(|number| revision("--compact-rev", if number == -1 { 0 } else { number }))
            .transpose()?,
        tombstones: match args.old_tombstone_rule {
            true => TombstonesAtCompaction::Hashed,
            false => TombstonesAtCompaction::Skipped,
        },
    };
    let path = args.store.source_path(args.source.as_deref())?;
    let (store, keys) = (&args.store, &args.keys);
    let access = SourceOptions {
        store,
        spool: args.spool.directory(),
        keys,
        point: None,
        auth_policy: AuthPolicy::Unchecked,
    };
    let source = Source::open_any(&path, None, &access)?.with_read_ahead();
    let backend = source.backend()?;
    if let Some(cut) = source.describe_truncation(backend.db().page_size()) {
        eprintln!("warning: {}: {cut}", source.path.display());
    }
    let hash = source.hash_kv(&request).map_err(|failure| match failure.code {
        Code::NotFound => failure.remedy("run rekindle status to see the available revisions"),
        _ => failure,
    })?;
    let compact = hash.compact_revision.map_or(-1, Revision::get);
    let (number, revision) = (hash.hash, hash.revision.get());
    let mut out =
        Output { simple: format!("{number}, {revision}, {compact}"), ..Output::default() };
    out.add("hash", "Hash", number);
    out.add("hashRevision", "Hash revision", revision);
    out.add("compactRevision", "Compact revision", compact);
    let row = [number.to_string(), revision.to_string(), compact.to_string()];
    out.text = text::table(&["HASH", "HASH REVISION", "COMPACT REVISION"], &[row.to_vec()]);
    out.print(args.output.format())
}
