//! Reads what the archives have of a cluster, within a deadline. The storage may be part of the outage.

use crate::engine::backup::Backup;
use crate::engine::world::Archived;
use crate::etcd_calls::{ClusterView, Write};
use rekindle_archive::Archive;
use rekindle_archive::points::{Catalog, CurrentBackups, LiveCluster, MemberEvidence};
use rekindle_etcd::ClusterId;
use rekindle_ops::access::archive::read_configured;
use rekindle_ops::access::key_files::unlock;
use rekindle_ops::runtime::context::Context;
use rekindle_ops::runtime::error::Failure;
use rekindle_ops::runtime::options::ReadKeyOptions;
use rekindle_ops::runtime::time::now;
use rekindle_ops::source::SourceKind;
use rekindle_protocol::exit::Code;
use std::sync::mpsc::{Receiver, Sender, channel};
use std::time::{Duration, Instant};

const TIMEOUT: Duration = Duration::from_secs(10);

/// The question to one archive.
#[derive(Clone)]
struct Request {
    context: Context,
    /// The private keys, if the cluster is available for a comparison of writes.
    keys: Option<ReadKeyOptions>,
    live: LiveCluster,
    members: Vec<MemberEvidence>,
}

/// What each configured archive, and that of `backup`, has of `cluster`. Only the writes need a private key.
pub(super) fn read(
    context: &Context,
    keys: &ReadKeyOptions,
    cluster: &ClusterView,
    members: &[MemberEvidence],
    backup: Option<&Backup>,
) -> Vec<Result<Archived, Failure>> {
    let Some(id) = cluster.id.map(ClusterId) else { return Vec::new() };
    let revision = cluster.revision.unwrap_or_default();
    let request = Request {
        context: context.clone(),
        keys: cluster.is_serving.then(|| keys.clone()),
        live: LiveCluster { id, revision, observed_at: now(), is_restored: cluster.is_restored },
        members: members.to_vec(),
    };
    let mut reads = Vec::new();
    for archive in context.cluster().into_iter().flat_map(|cluster| cluster.archives.clone()) {
        reads.push((archive.place.clone(), request.start(move || read_configured(&archive))));
    }
    if let Some(SourceKind::Base(point)) = backup.and_then(|it| Some(&it.point.as_ref()?.kind)) {
        let (place, archive) = (point.archive.store().location(), point.archive.uncached());
        if reads.iter().all(|(configured, _)| configured != place) {
            reads.push((place.to_owned(), request.start(move || Ok(archive))));
        }
    }
    let deadline = Instant::now() + TIMEOUT;
    let finish = |(place, answers): (String, Receiver<Result<Archived, Failure>>)| {
        let next = || answers.recv_timeout(deadline.saturating_duration_since(Instant::now())).ok();
        std::iter::from_fn(next).last().unwrap_or_else(timed_out).map_err(|failure| Failure {
            message: format!("cannot read archive {place}: {}", failure.message),
            ..failure
        })
    };
    reads.into_iter().map(finish).collect()
}

fn timed_out<T>() -> Result<T, Failure> {
    let message = format!("the storage did not answer within {} s", TIMEOUT.as_secs());
    Err(Failure::new(Code::Transient, message))
}

impl Request {
    /// Reads an archive in the background. Each answer replaces the previous one.
    fn start(
        &self,
        open: impl FnOnce() -> Result<Archive, Failure> + Send + 'static,
    ) -> Receiver<Result<Archived, Failure>> {
        let (answers, receiver) = channel();
        let request = self.clone();
        std::thread::spawn(move || {
            let _ = answers.send(open().and_then(|archive| request.answer(archive, &answers)));
        });
        receiver
    }

    /// `partial` gets the revisions first, because the writes take longer to read.
    fn answer(
        &self,
        archive: Archive,
        partial: &Sender<Result<Archived, Failure>>,
    ) -> Result<Archived, Failure> {
        let keys = self.keys.as_ref().filter(|_| !archive.can_decrypt());
        let unlocked = keys.and_then(|keys| unlock(&self.context, archive.clone(), keys).ok());
        let archive = unlocked.unwrap_or(archive);
        let catalog = Catalog::read(&archive)?.with_evidence(&self.members);
        let Some(current) = CurrentBackups::of(&catalog, Some(self.live), now())? else {
            return Ok(Archived::default());
        };
        let (revision, time) = current.newest;
        let continued = current.continued.filter(|_| self.keys.is_some());
        let mut archived = Archived {
            expected: current.expected,
            left: current.left,
            continued: continued.map(|end| (end, timed_out())),
            newest: (current.cluster == self.live.id).then_some((revision.get(), time)),
        };
        let _ = partial.send(Ok(archived.clone()));
        archived.continued = continued.map(|end| (end, Write::last_in(&archive, end)));
        Ok(archived)
    }
}
