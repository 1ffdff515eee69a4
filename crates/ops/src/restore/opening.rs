//! Opens the source of a restore or an export, with the writes that only this host's journal has.

use super::data_dir::rosters;
use super::journal::Journals;
use crate::access::cluster::connect;
use crate::access::spool::host_spools;
use crate::runtime::context::Context;
use crate::runtime::error::Failure;
use crate::runtime::options::ConnectOptions;
use crate::runtime::time::now;
use crate::source::{ArchivePoint, Omission, Source, SourceKind, SourceOptions};
use rekindle_archive::points::Position;
use rekindle_archive::{ArchiveLink, Backlog, Error, JournalContents, JournalEntry};
use rekindle_capture::journals_in;
use rekindle_client::{AtPeerUrl, Client, Timeouts, TlsFiles, at_peer_url};
use rekindle_etcd::Revision;
use rekindle_os::command::quote_for_display;
use rekindle_protocol::exit::Code;
use std::path::{Path, PathBuf};
use std::time::Duration;
use tokio::task::JoinSet;

/// The time after which a member that has not answered counts as down.
const PROBE_TIMEOUT: Duration = Duration::from_secs(5);

/// What a command does with the writes that only this host's journal has.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum JournalUse {
    /// Uploads them, and then selects the restore point again.
    Deliver,
    /// Reports that a real run would upload them.
    Preview,
    /// Never writes to the archive, so they are an omission.
    Omit,
}

impl JournalUse {
    /// The use for a restore with the flags `--copy` and `--dry-run`.
    pub fn of_restore(is_copy: bool, is_dry_run: bool) -> Self {
        match (is_copy, is_dry_run) {
            (true, _) => Self::Omit,
            (false, true) => Self::Preview,
            (false, false) => Self::Deliver,
        }
    }
}

/// A journal with writes that belong into the selected restore point.
struct LaterJournal {
    directory: PathBuf,
    last: Revision,
    /// Why its writes cannot be uploaded, if that is known.
    obstacle: Option<String>,
}

/// Like [`Source::open_any`]. Writes of a journal that the source still lacks are among its omissions.
///
/// # Errors
/// The source cannot be opened, or the user interrupts the command.
pub fn open_for_restore(
    context: &Context,
    path: &Path,
    wal_dir: Option<&Path>,
    options: &SourceOptions<'_>,
    journal_use: JournalUse,
) -> Result<Source, Failure> {
    let context = &context.without_repeats();
    let open = || {
        let source = Source::open_any(context, path, wal_dir, options)?;
        let journals = later_journals(context, &source, options.spool)?;
        Ok::<_, Failure>((source, journals))
    };
    let (mut source, mut journals) = open()?;
    let mut cause = "This command does not write to the archive".to_owned();
    if let SourceKind::Base(point) = &source.kind
        && journals.iter().any(|journal| journal.obstacle.is_none())
    {
        let before = point.revision().get();
        if journal_use == JournalUse::Deliver {
            let found = journals.iter().map(|journal| (journal.directory.clone(), journal.last));
            let found = Journals::of(context, found.collect());
            cause = match found.deliver_into(&point.archive.uncached()) {
                Err(failure) if failure.code == Code::Interrupted => return Err(failure),
                Err(failure) => format!("The upload failed: {}", failure.message),
                Ok(()) => "The journal has grown during the upload".to_owned(),
            };
        }
        // A running capture may have uploaded the writes too.
        (source, journals) = open()?;
        source.is_moved_by_journal = source.last_revision()? != before;
    }
    let SourceKind::Base(point) = &source.kind else { return Ok(source) };
    let (revision, exact) = (point.revision(), quote_for_display(&point.timeline_argument()));
    for LaterJournal { directory, last, obstacle } in journals {
        let finding = format!(
            "this host's journal has changes up to revision {last}, but the archive ends at \
             revision {revision}"
        );
        if journal_use == JournalUse::Preview && obstacle.is_none() {
            context.info(format!("{finding}. A real run will upload and restore them"));
            continue;
        }
        let cause = obstacle.as_ref().unwrap_or(&cause);
        source.omit(Omission::new(
            format!("{finding}. {cause}\n  journal: {}", directory.display()),
            format!(
                "To use only what the archive has, give this restore point as the source: {exact}"
            ),
        ));
    }
    Ok(source)
}

/// The last revision that this host's journals have of the point's cluster, if the archive lacks it.
pub(super) fn unarchived_revision(
    context: &Context,
    point: &ArchivePoint,
    spool: Option<&Path>,
) -> Option<Revision> {
    let own = journals_of(context, point, spool).map(|(_, newest)| newest.last);
    own.max().filter(|last| *last > point.revision() && point.describe_later_changes().is_none())
}

/// The directory and the newest entry of each journal that this host has of the point's cluster.
fn journals_of(
    context: &Context,
    point: &ArchivePoint,
    spool: Option<&Path>,
) -> impl Iterator<Item = (PathBuf, JournalEntry)> + use<> {
    let cluster = point.entry.cluster();
    let all = host_spools(context, spool).into_iter().flat_map(|spool| journals_in(&spool));
    all.filter(move |(_, newest)| newest.source.cluster == cluster)
}

/// The journals on this host that continue the restore point, if their cluster is down.
fn later_journals(
    context: &Context,
    source: &Source,
    spool: Option<&Path>,
) -> Result<Vec<LaterJournal>, Failure> {
    let SourceKind::Base(point) = &source.kind else { return Ok(Vec::new()) };
    let is_open_ended = matches!(point.selector.at, Position::Latest | Position::Time(_));
    if source.is_temporary() || !is_open_ended {
        return Ok(Vec::new());
    }
    // After a revert of the hosts, later writes can have lower revisions.
    let found = journals_of(context, point, spool)
        .filter(|(_, newest)| newest.last > point.revision() || newest.state_at > point.time());
    let mut later = Vec::new();
    for (directory, newest) in found {
        let obstacle = match compare(point, &directory, newest.last) {
            Ok(Continuation::None) => continue,
            Ok(Continuation::Deliverable) => None,
            Ok(Continuation::Stranded) => Some(
                "They cannot be uploaded, because they may belong to another history, follow a \
                 gap, or contain erased keys"
                    .to_owned(),
            ),
            Err(_) if newest.last <= point.revision() => continue,
            Err(error) => Some(format!("They cannot be compared with the archive: {error}")),
        };
        if !is_cluster_up(context, source, point, newest.last)? {
            later.push(LaterJournal { directory, last: newest.last, obstacle });
        }
    }
    Ok(later)
}

/// What a journal adds to a restore point.
enum Continuation {
    /// No write that the point's selector asks for.
    None,
    /// Writes that the archive can take, or has received since the point was selected.
    Deliverable,
    /// Writes that the archive cannot take.
    Stranded,
}

/// Compares the journal in `directory`, which ends at revision `last`, with the restore point.
fn compare(point: &ArchivePoint, directory: &Path, last: Revision) -> Result<Continuation, Error> {
    let (journal, archive) = (JournalContents::read(directory)?, point.archive.uncached());
    let (selector, revision) = (&point.selector, point.revision());
    if let Position::Time(time) = selector.at
        && (last <= revision || journal.first_time_after(revision)? > Some(time))
    {
        return Ok(Continuation::None);
    }
    let is_latest = selector.at == Position::Latest;
    // After a gap, the journal lacks the next revision.
    let ended_at = journal.newest().map(|newest| newest.state_at);
    let backlog = Backlog::find(&archive, &journal, now())?.filter(|backlog| {
        (backlog.timeline(), backlog.archived()) == (point.entry.timeline(), revision)
            || is_latest && backlog.starts_timeline() && !selector.names_timeline()
    });
    Ok(match backlog {
        Some(backlog) if backlog.is_deliverable() => Continuation::Deliverable,
        Some(_) => Continuation::Stranded,
        None if is_latest
            && last > revision
            && archive.log_after(&point.entry)?.last() > revision =>
        {
            Continuation::Deliverable
        }
        // The capture ended before it reached the archive, so nothing shows that its writes were given up.
        None if is_latest
            && last > revision
            && journal.link_to(archive.id()) == ArchiveLink::default()
            && journal.first_time_after(revision)?.or(ended_at) > Some(point.time()) =>
        {
            Continuation::Stranded
        }
        None => Continuation::None,
    })
}

/// Whether the cluster of the restore point still runs. Its journal is then always a little ahead of the
/// archive, and is not the last copy of anything. `last` is the journal's last revision.
fn is_cluster_up(
    context: &Context,
    source: &Source,
    point: &ArchivePoint,
    last: Revision,
) -> Result<bool, Failure> {
    let (cluster, calls) = (point.entry.cluster().0, context.calls()?);
    let mut is_down = false;
    for configured in context.for_host_clusters() {
        let Ok(connection) = connect(&configured, &ConnectOptions::default()) else { continue };
        match calls.wait(serves(&connection.client, cluster, last))? {
            Some(true) => return Ok(true),
            Some(false) => is_down = true,
            None => {}
        }
    }
    // Without a selected cluster, the configured ones may all be others.
    if is_down && context.cluster().is_some() {
        return Ok(false);
    }
    let members = rosters(source)?.into_iter().flat_map(|(_, roster)| roster.members);
    let urls: Vec<_> = members.flat_map(|member| member.peer_urls).collect();
    calls.wait(async {
        let probe = |url: String| async move {
            at_peer_url(&url, TlsFiles::default(), &Timeouts::default()).await
        };
        let found = urls.into_iter().map(probe).collect::<JoinSet<_>>().join_all().await;
        // A server that does not tell its cluster may be any other, so it proves nothing.
        let is_member = |found| matches!(found, Ok(AtPeerUrl::Cluster { id, .. }) if id == cluster);
        Ok::<_, Failure>(found.into_iter().any(is_member))
    })
}

/// Whether a member of `cluster` serves a linearizable read at `revision` or later. `None` if the members
/// reject this client.
async fn serves(
    client: &Client,
    cluster: u64,
    revision: Revision,
) -> Result<Option<bool>, Failure> {
    let read = |member: rekindle_client::Member| async move {
        tokio::time::timeout(PROBE_TIMEOUT, member.linearizable_header()).await
    };
    let mut reads: JoinSet<_> = client.members().iter().cloned().map(read).collect();
    let mut verdict = Some(false);
    while let Some(answer) = reads.join_next().await {
        match answer {
            Ok(Ok(Ok(Some(header)))) if header.cluster_id == cluster => {
                return Ok(Some(header.revision >= revision.get()));
            }
            Ok(Ok(Ok(None))) => verdict = None,
            Ok(Ok(Err(error))) if !error.is_transient() => verdict = None,
            _ => {}
        }
    }
    Ok(verdict)
}
