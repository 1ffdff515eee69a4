//! `rekindle archive resolve`: opens a restore point as a restore does, and prints what it found.
//! The command is hidden. The dashboard runs it, and reads its JSON.

use crate::access::key_files::optional_identities;
use crate::restore::opening::{JournalUse, open_for_restore};
use crate::runtime::context::Context;
use crate::runtime::error::{Failure, FailureKind};
use crate::runtime::options::{ReadKeyOptions, StorageOptions};
use crate::source::point::{parse_source, point_text};
use crate::source::{AuthPolicy, SourceKind, SourceOptions, resolve_point};
use jiff::Timestamp;
use rekindle_archive::points::{Catalog, Position, Selector};
use rekindle_archive::{Archive, UsersSource};
use rekindle_protocol::exit::Code;
use rekindle_protocol::restore_point::ResolvedPoint;

/// The options of `rekindle archive resolve`.
#[derive(Clone, Debug, clap::Args)]
pub struct ResolveOptions {
    /// ARCHIVE[@POINT].
    pub source: String,
    /// Select the base backup that has this revision and exactly the time in POINT.
    #[arg(long, value_name = "REVISION")]
    pub base: Option<i64>,
    /// Object storage settings.
    #[command(flatten)]
    pub store: StorageOptions,
    /// Private keys and the expected fingerprint.
    #[command(flatten)]
    pub keys: ReadKeyOptions,
}

/// Prints the restore point.
pub fn run(context: &Context, options: &ResolveOptions) -> Result<(), Failure> {
    let (archive, mut selector) = parse_source(context, &options.source, &options.store)?
        .ok_or_else(|| not_found("archive", options))?;
    if let Some(revision) = options.base {
        let bases = archive.list()?.bases.into_iter().filter(|base| {
            base.revision().get() == revision && Position::Time(base.time()) == selector.at
        });
        let base = bases.max_by_key(|base| base.header.facts.has_erased);
        let base = base.ok_or_else(|| not_found("base backup", options))?;
        selector = Selector::in_base(&base, Position::Base);
    }
    let has_key = || {
        optional_identities(context, archive.store(), &options.keys)
            .is_ok_and(|identities| !identities.is_empty())
    };
    let (resolved, warnings) = context.without_repeats().collect_warnings(|context| {
        if archive.is_encrypted() && !has_key() {
            return resolve_without_key(context, &archive, &selector);
        }
        let source = format!("{}@{}", archive.store().location(), point_text(&selector));
        match open(context, &source, options, None) {
            Err(failure) if failure.code == Code::Refused && failure.candidates.is_empty() => {
                let resolved = open(context, &source, options, Some(UsersSource::Point))?;
                context.warn(
                    "a restore may grant access that was later revoked, and is refused until you \
                     add --accept-auth-from=latest or --accept-auth-from=point",
                );
                Ok(resolved)
            }
            opened => opened,
        }
    });
    let mut resolved = resolved?;
    resolved.warnings.extend(warnings.iter().map(ToString::to_string));
    if selector.at == Position::Base {
        resolved.point = point_text(&selector);
    }
    context.print_data(&format!("{}\n", serde_json::json!(resolved)))
}

fn not_found(what: &str, options: &ResolveOptions) -> Failure {
    Failure::new(Code::NotFound, format!("{what} not found: {}", options.source))
        .remedy("check that the storage is available, and that the backup was not pruned")
}

fn open(
    context: &Context,
    source: &str,
    options: &ResolveOptions,
    users: Option<UsersSource>,
) -> Result<ResolvedPoint, Failure> {
    let access = SourceOptions {
        store: &options.store,
        spool: None,
        keys: &options.keys,
        point: None,
        auth_policy: AuthPolicy::Enforce(users),
    };
    let source = open_for_restore(context, source.as_ref(), None, &access, JournalUse::Omit)?;
    let SourceKind::Base(point) = &source.kind else { return Err(not_found("archive", options)) };
    let exact = point.exact_argument();
    Ok(ResolvedPoint {
        point: exact.rsplit('@').next().unwrap_or_default().to_owned(),
        revision: Some(point.revision().get()),
        time: Timestamp::from_millisecond(point.time().0).ok(),
        warnings: source.omissions()?.descriptions().collect(),
    })
}

/// Applies the same rules to the object names and headers, which are not encrypted.
fn resolve_without_key(
    context: &Context,
    archive: &Archive,
    selector: &Selector,
) -> Result<ResolvedPoint, Failure> {
    let archive = archive.with_cached_listing()?;
    let catalog = Catalog::read(&archive)?;
    let warnings = vec![
        "the backup's contents were not checked, because this host has no private key. The \
         commands check them, and print the revision"
            .to_owned(),
    ];
    let point = match resolve_point(context, &catalog, selector) {
        // The times of the revisions inside a segment are encrypted.
        Err(failure) if failure.kind == FailureKind::WrongKey => {
            return Ok(ResolvedPoint {
                point: point_text(selector),
                revision: None,
                time: None,
                warnings,
            });
        }
        resolved => resolved?,
    };
    let revision = point.revision();
    let end = catalog.log_after(&point.entry)?.newest()?.filter(|end| end.revision == revision);
    let time = end.map(|end| end.at).or(point.target.is_none().then(|| point.entry.time()));
    Ok(ResolvedPoint {
        point: point_text(&Selector::in_base(&point.entry, Position::Revision(revision))),
        revision: Some(revision.get()),
        time: time.and_then(|time| Timestamp::from_millisecond(time.0).ok()),
        warnings,
    })
}
