//! Runs the watch and the other queries that capture sends to the cluster.

use super::events::{Event, From, Said};
use super::members::Members;
use super::tail::RECENT;
use super::{Report, Reports, Told, compactions, witness};
use rekindle_archive::Witness;
use rekindle_archive::format::header::Moment;
use rekindle_archive::format::segment::Auth;
use rekindle_client::{Error, EtcdFault, Header, LeaseKeys, Watch, WatchMessage, WatchRequest};
use rekindle_etcd::{ClusterId, MemberId, RaftTerm, Revision};
use std::convert::Infallible;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;
use tokio::runtime::Runtime;
use tokio::sync::{Semaphore, mpsc};
use tokio::task::AbortHandle;

/// Timeout for one read from the watch. Progress requests interrupt the read.
const WAIT: Duration = Duration::from_secs(60);
/// Interval between polls for changes to members, users and roles.
const LOOK_EVERY: Duration = Duration::from_secs(10);
/// Capacity of the queue of progress requests. A caller sends one extra request for each response
/// that is still outstanding.
const QUESTIONS: usize = 8;
/// Maximum number of concurrent lease lookups.
const LOOKING_UP: usize = 4;

/// Watches a cluster through one of its members.
pub(super) struct Watcher {
    members: Arc<Members>,
    /// Maximum lag in revisions at which a watch is opened. A watch that starts further behind
    /// would be abandoned immediately.
    behind_max: i64,
    said: mpsc::Sender<Report>,
    reports: Reports,
    /// Index of the watched member, modulo the number of members.
    turn: Arc<AtomicUsize>,
    current: Option<Current>,
    looking_up: Arc<Semaphore>,
}

/// A watch that is open or being opened.
struct Current {
    /// Sequence number of the watch.
    watch: u64,
    task: AbortHandle,
    questions: mpsc::Sender<()>,
}

impl Watcher {
    pub(super) fn new(
        members: Arc<Members>,
        behind_max: i64,
        said: mpsc::Sender<Report>,
        reports: Reports,
    ) -> Self {
        let (turn, looking_up) = (Arc::default(), Arc::new(Semaphore::new(LOOKING_UP)));
        Self { members, behind_max, said, reports, turn, current: None, looking_up }
    }

    /// Opens a watch, replacing the current one.
    pub(super) fn watch(&mut self, runtime: &Runtime, watch: u64, from: From, elsewhere: bool) {
        self.end();
        if elsewhere {
            self.turn.fetch_add(1, Ordering::Relaxed);
        }
        let (questions, asked) = mpsc::channel(QUESTIONS);
        let (members, turn) = (Arc::clone(&self.members), Arc::clone(&self.turn));
        let said_again = i64::try_from(RECENT).unwrap_or_default();
        let beginning =
            Beginning { turn: Arc::clone(&turn), from, behind_max: self.behind_max + said_again };
        let mouth = Mouth { watch, said: self.said.clone() };
        let reports = self.reports.clone();
        let task = runtime.spawn(async move {
            let ended = tokio::select! {
                ended = follow(&members, beginning, asked, &mouth) => ended,
                never = report_compactions(&members, &turn, &mouth) => match never {},
            };
            let compacted = matches!(ended, Ended::Failed(Error::WatchCompacted { .. }));
            if !compacted {
                let _ = reports.send(Report::Told(Told::WatchFailed { cause: ended.to_string() }));
            }
            mouth.say(Said::Ended { compacted }).await;
        });
        self.current = Some(Current { watch, task: task.abort_handle(), questions });
    }

    /// Closes the watch as if it had failed, and returns the event that reports this.
    pub(super) fn break_off(&mut self) -> Option<Event> {
        let watch = self.current.as_ref()?.watch;
        self.end();
        Some(Event::Watch { watch, said: Said::Ended { compacted: false } })
    }

    /// Closes the current watch.
    pub(super) fn end(&mut self) {
        if let Some(current) = self.current.take() {
            current.task.abort();
        }
    }

    /// Requests a progress notification on the current watch.
    pub(super) fn ask_progress(&self) {
        if let Some(current) = &self.current {
            // If the queue is full, callers that need a response ask again.
            let _ = current.questions.try_send(());
        }
    }

    /// Starts a task that polls the members, the authentication status and the committed revision.
    /// A watch reports none of these.
    pub(super) fn look_around(&self, runtime: &Runtime) {
        let (members, reports) = (Arc::clone(&self.members), self.reports.clone());
        runtime.spawn(async move {
            let (mut known, mut answered, mut told) = (None, None, false);
            loop {
                members.call_roll().await;
                members.list().await;
                let client = members.client();
                // A lagging member does not report its own lag.
                let agreed = client.header().await;
                let is_let_in = agreed.is_ok();
                let fault = agreed.as_ref().err().and_then(Error::etcd_fault);
                let wants_user = matches!(
                    fault,
                    Some(
                        EtcdFault::UserEmpty
                            | EtcdFault::AuthFailed
                            | EtcdFault::PermissionDenied
                            | EtcdFault::UserNotFound
                    )
                );
                if !std::mem::replace(&mut told, wants_user) && wants_user {
                    let _ = reports.send(Report::Told(Told::NoUser));
                }
                if let Some(Header { revision: agreed, .. }) =
                    agreed.ok().filter(|it| members.is_own(*it))
                {
                    let _ =
                        reports.send(Report::Event(Event::Agreed { revision: revision(agreed) }));
                }
                // If the status is unavailable, base backups still follow their schedule.
                let found = client.auth_status().await.ok();
                let found =
                    found.map(|it| Auth { enabled: it.enabled, revision: it.auth_revision });
                answered = found.or(answered);
                let guess = match answered {
                    _ if wants_user => Some(shut_out(answered)),
                    // etcd 3.4 has no AuthStatus call, so reset the guess once requests succeed
                    // again.
                    None if is_let_in => known.map(|_| Auth::default()),
                    _ => None,
                };
                known = found.or(guess).or(known);
                if found.or(guess).is_some_and(|auth| reports.send(Report::Auth(auth)).is_err()) {
                    return;
                }
                tokio::time::sleep(LOOK_EVERY).await;
            }
        });
    }

    pub(super) fn members(&self) -> &Members {
        &self.members
    }

    /// Starts a task that requests each member's HashKV.
    pub(super) fn ask_members(&self, runtime: &Runtime, now: fn() -> Moment) {
        let (members, reports) = (Arc::clone(&self.members), self.reports.clone());
        runtime.spawn(async move {
            let asking = tokio::spawn(async move { witness::ask(&members, now).await });
            let said = asking.await.unwrap_or_else(|failed| Err(failed.to_string()));
            let _ = reports.send(Report::Hashed(said));
        });
    }

    /// Starts a task that looks up a lease's TTL.
    pub(super) fn look_up(&self, runtime: &Runtime, id: i64) {
        let (client, reports) = (self.members.client(), self.reports.clone());
        let looking_up = Arc::clone(&self.looking_up);
        runtime.spawn(async move {
            let Ok(_permit) = looking_up.acquire().await else { return };
            let found = client.lease(id, LeaseKeys::Omitted).await.ok().flatten();
            let ttl_s = found.and_then(|lease| u64::try_from(lease.granted_ttl_s).ok());
            let _ = reports.send(Report::Event(Event::Lease { id, ttl_s }));
        });
    }
}

/// Infers the authentication state of a cluster that now rejects this client, from its last
/// response.
fn shut_out(answered: Option<Auth>) -> Auth {
    let Auth { enabled, revision } = answered.unwrap_or_default();
    Auth { enabled: true, revision: revision.saturating_add(enabled.into()) }
}

/// Sends one watch's messages to the driver.
struct Mouth {
    watch: u64,
    said: mpsc::Sender<Report>,
}

impl Mouth {
    async fn say(&self, said: Said) {
        // The receiver is gone only when capture ends.
        let _ = self.said.send(Report::Event(Event::Watch { watch: self.watch, said })).await;
    }
}

/// Parameters for opening a watch.
struct Beginning {
    /// Index of the member to try first. It is updated to the member that accepted the watch.
    turn: Arc<AtomicUsize>,
    from: From,
    /// Maximum lag in revisions at which the watch is opened.
    behind_max: i64,
}

/// The reason why a watch failed.
#[derive(Debug, thiserror::Error)]
enum Ended {
    #[error(transparent)]
    Failed(#[from] Error),
    #[error("the member belongs to a different cluster than the one being backed up")]
    Stranger,
}

/// Opens a watch and forwards its messages until it fails.
async fn follow(
    known: &Members,
    beginning: Beginning,
    mut asked: mpsc::Receiver<()>,
    mouth: &Mouth,
) -> Ended {
    let mut watch = match open(known, beginning, mouth).await {
        Ok(watch) => watch,
        Err(error) => return error,
    };
    loop {
        let message = tokio::select! {
            message = watch.next(WAIT) => message,
            Some(()) = asked.recv() => match watch.request_progress().await {
                Ok(()) => Ok(None),
                Err(error) => Err(error),
            },
        };
        match message {
            Ok(_) if !known.is_own(watch.header()) => return Ended::Stranger,
            Ok(None) => {}
            Ok(Some(message)) => mouth.say(said(message)).await,
            Err(error) => return error.into(),
        }
    }
}

/// Reports each compaction of the watched member. A failed poll is repeated at the next interval.
async fn report_compactions(members: &Members, turn: &AtomicUsize, mouth: &Mouth) -> Infallible {
    let mut known = Revision::default();
    loop {
        tokio::time::sleep(compactions::POLL_INTERVAL).await;
        let client = members.client();
        let watched = turn.load(Ordering::Relaxed).checked_rem(client.members().len());
        let Some(member) = watched.and_then(|index| client.members().get(index)) else { continue };
        if let Ok(Some((compaction, header))) = compactions::newer_than(member, known).await
            && members.is_own(header)
        {
            known = compaction.revision;
            let event = Event::Compacted { watch: mouth.watch, compaction };
            // The receiver is gone only when capture ends.
            let _ = mouth.said.send(Report::Event(event)).await;
        }
    }
}

/// Opens a watch on the first member that accepts it. The cluster's newest revision is read first,
/// which reveals a lagging member or a rolled-back cluster.
async fn open(known: &Members, beginning: Beginning, mouth: &Mouth) -> Result<Watch, Ended> {
    let Beginning { turn, from, behind_max } = beginning;
    let agreed = agreed(known).await?;
    let client = known.client();
    let newest = revision(agreed.revision);
    let from = match from {
        From::Newest => match newest.get() - 1 {
            before if before > 0 && client.has_revision(before).await? => revision(before),
            _ => newest,
        },
        From::Revision(revision) => revision,
    };
    if newest.get().saturating_sub(from.get()) > behind_max {
        // The state machine will abandon this watch. Do not open it, or etcd might first read all
        // the missing revisions.
        mouth.say(Said::Began { from, witness: witness(agreed), newest }).await;
        return std::future::pending().await;
    }
    let (members, first) = (client.members(), turn.load(Ordering::Relaxed));
    let mut failed = Error::NoEndpoints.into();
    for offset in 0..members.len() {
        let Some(member) = members.get((first + offset) % members.len().max(1)) else { continue };
        match member.watch(WatchRequest::from_revision(from.get())).await {
            Ok(watch) if watch.header().cluster_id != agreed.cluster_id => failed = Ended::Stranger,
            Ok(watch) => {
                let header = watch.header();
                if known.is_suspect(MemberId(header.member_id)) && offset + 1 < members.len() {
                    continue;
                }
                turn.store(first + offset, Ordering::Relaxed);
                let newest = newest.max(revision(header.revision));
                // A lagging member reports an older term even though the cluster was not rolled
                // back.
                let header = Header { raft_term: header.raft_term.max(agreed.raft_term), ..header };
                mouth.say(Said::Began { from, witness: witness(header), newest }).await;
                return Ok(watch);
            }
            Err(error) => failed = error.into(),
        }
    }
    Err(failed)
}

/// Returns the header of a linearizable read, which has the cluster's committed revision.
async fn agreed(known: &Members) -> Result<Header, Ended> {
    let answer = known.client().header().await?;
    if known.is_own(answer) {
        return Ok(answer);
    }
    // The other endpoints show whether the cluster was restored or only this endpoint has changed.
    known.call_roll().await;
    let answer = known.client().header().await?;
    known.is_own(answer).then_some(answer).ok_or(Ended::Stranger)
}

fn said(message: WatchMessage) -> Said {
    match message {
        WatchMessage::Progress { revision: it } => Said::Progress { revision: revision(it) },
        WatchMessage::Changes(changes) => Said::Changes {
            events: changes.events,
            witness: witness(changes.header),
            newest: revision(changes.header.revision),
        },
    }
}

fn revision(number: i64) -> Revision {
    Revision::new(number).unwrap_or_default()
}

fn witness(header: Header) -> Witness {
    Witness {
        cluster: ClusterId(header.cluster_id),
        member: MemberId(header.member_id),
        term: RaftTerm(header.raft_term),
    }
}
