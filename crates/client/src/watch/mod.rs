//! etcd's Watch API.
//!
//! - A revision is never split between messages. If all keys are watched, its events are in the
//!   order of their sub-revisions.
//! - A watch never ends silently. It ends with an error, and cannot be used afterwards.
//! - Memory use is one message and one incomplete revision, both with a size limit.

mod assembly;

use std::time::Duration;

use tokio::sync::mpsc;
use tokio::time::timeout;
use tokio_stream::wrappers::ReceiverStream;
use tonic::Streaming;

use crate::client::Client;
use crate::error::{Error, EtcdFault};
use crate::kv::{Header, Keys};
use crate::member::Member;
use crate::method::Method;
use crate::proto::etcdserverpb as pb;
use crate::proto::mvccpb::Event;
use assembly::Assembly;
use pb::watch_request::RequestUnion;

/// Maximum size of a watch message, in bytes. etcd fragments a message that exceeds
/// `--max-request-bytes` (1.5 MiB), but never splits an event. It also does not fragment what it
/// sends while the watch is being created, which can be a thousand revisions
/// (`server/etcdserver/api/v3rpc/watch.go`, `sendLoop`).
const MESSAGE_BYTES_MAX: usize = 512 << 20;

/// The default size limit of a reassembled revision, in bytes. It is over a hundred times etcd's
/// default request size limit.
const REVISION_BYTES_MAX: usize = 256 << 20;

/// Capacity of the request queue, which holds the creation, progress requests and the cancellation.
const REQUEST_QUEUE_CAPACITY: usize = 8;

const WATCH: Method<pb::WatchRequest, pb::WatchResponse> = pb::WATCH.up_to(MESSAGE_BYTES_MAX);

/// The keys, the start revision and the options of a watch.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct WatchRequest {
    keys: Keys,
    start_revision: i64,
    progress_notify: bool,
    prev_kv: bool,
    revision_bytes_max: usize,
}

impl WatchRequest {
    /// Watches all keys, starting with the revision `start_revision`.
    pub fn from_revision(start_revision: i64) -> Self {
        Self {
            keys: Keys::all(),
            start_revision,
            progress_notify: false,
            prev_kv: false,
            revision_bytes_max: REVISION_BYTES_MAX,
        }
    }

    /// Watches only `keys`. The order of events then no longer gives their sub-revisions.
    pub fn keys(self, keys: Keys) -> Self {
        Self { keys, ..self }
    }

    /// Requests periodic progress notifications while no key changes (every 10 minutes by default).
    pub fn progress_notify(self) -> Self {
        Self { progress_notify: true, ..self }
    }

    /// Includes the previous version of the key in each event.
    pub fn prev_kv(self) -> Self {
        Self { prev_kv: true, ..self }
    }

    /// Sets the maximum total size, in bytes, of one revision's keys and values. A larger revision
    /// fails the watch. The default is 256 MiB.
    pub fn revision_bytes_max(self, revision_bytes_max: usize) -> Self {
        Self { revision_bytes_max, ..self }
    }
}

/// An open watch. Dropping it cancels the call.
#[derive(Debug)]
pub struct Watch {
    member: Member,
    requests: mpsc::Sender<pb::WatchRequest>,
    responses: Streaming<pb::WatchResponse>,
    header: Header,
    watch_id: i64,
    assembly: Assembly,
}

/// A message from a [`Watch`].
#[derive(Debug, Clone, PartialEq)]
pub enum WatchMessage {
    /// The events of one or more complete revisions.
    Changes(Changes),
    /// A progress notification.
    Progress {
        /// All events up to and including this revision have been delivered.
        revision: i64,
    },
}

/// The events of one or more complete revisions.
#[derive(Debug, Clone, PartialEq)]
pub struct Changes {
    /// The response header. Its revision is the member's newest, and may be ahead of `events`.
    pub header: Header,
    /// The events, ordered by revision and sub-revision. Never empty.
    pub events: Vec<Event>,
}

impl Changes {
    /// The revision of the last event. All events up to this revision have now been delivered.
    pub fn last_revision(&self) -> i64 {
        self.events.last().map_or(0, assembly::revision)
    }
}

impl Client {
    /// Opens a watch on the first member that accepts it. Opening fails over as a read; an open
    /// watch does not fail over.
    ///
    /// # Errors
    /// Those of [`Member::watch`].
    pub async fn watch(&self, request: WatchRequest) -> Result<Watch, Error> {
        let open = async |member: &Member| member.watch(request.clone()).await;
        self.first(Error::may_succeed_on_another_member, open).await
    }
}

impl Member {
    /// Opens a watch on this member. The member ends the watch if it loses its leader.
    ///
    /// A compacted start revision is reported only by the first call of [`Watch::next`].
    ///
    /// # Errors
    /// [`EtcdFault::PermissionDenied`] if the user may not read all watched keys;
    /// [`EtcdFault::NoLeader`].
    pub async fn watch(&self, request: WatchRequest) -> Result<Watch, Error> {
        let (requests, queue) = mpsc::channel(REQUEST_QUEUE_CAPACITY);
        let assembly = Assembly::new(request.start_revision, request.revision_bytes_max);
        let create = RequestUnion::CreateRequest(pb::WatchCreateRequest {
            key: request.keys.key,
            range_end: request.keys.range_end,
            start_revision: request.start_revision,
            progress_notify: request.progress_notify,
            prev_kv: request.prev_kv,
            watch_id: 0,
            fragment: true,
        });
        // This cannot block or fail: the queue is empty, and its receiver is still here.
        let _ = requests.send(pb::WatchRequest { request_union: Some(create) }).await;
        let within = self.timeouts().command;
        let opened = async {
            let queue = ReceiverStream::new(queue);
            let responses = self.call_bidirectional(within, &WATCH, queue).await?;
            let (member, header) = (self.clone(), Header::default());
            let mut watch = Watch { member, requests, responses, header, watch_id: 0, assembly };
            watch.await_created().await?;
            Ok(watch)
        };
        // The stream can open at once while the watch is created late, so the timeout covers both.
        match timeout(within, opened).await {
            Ok(opened) => opened,
            Err(_) => Err(Error::Deadline {
                endpoint: self.endpoint().clone(),
                call: WATCH.name(),
                after: within,
            }),
        }
    }
}

impl Watch {
    /// The header of the response that created the watch, with the member's revision at that time.
    pub fn header(&self) -> Header {
        self.header
    }

    /// The next message, or `None` if none arrives `within` the timeout. Dropping the future loses
    /// no events.
    ///
    /// # Errors
    /// [`Error::WatchCompacted`] if the next revision has been compacted, because the watch started
    /// too early or fell behind. Others include [`Error::RevisionTooLarge`], [`Error::Lost`] and
    /// [`EtcdFault::NoLeader`].
    pub async fn next(&mut self, within: Duration) -> Result<Option<WatchMessage>, Error> {
        match timeout(within, self.next_message()).await {
            Ok(message) => message.map(Some),
            Err(_) => Ok(None),
        }
    }

    /// Requests a [`WatchMessage::Progress`]. etcd sends one only if it has sent all events, and
    /// the member's revision has reached the start revision
    /// (`server/storage/mvcc/watchable_store.go`, `progressIfSync`).
    ///
    /// # Errors
    /// [`Error::Lost`] when the watch has ended.
    pub async fn request_progress(&self) -> Result<(), Error> {
        self.send(RequestUnion::ProgressRequest(pb::WatchProgressRequest {})).await
    }

    /// Cancels the watch, and waits for the member's confirmation. Events that arrive in the
    /// meantime are discarded.
    ///
    /// # Errors
    /// [`Error::Deadline`] if the member does not confirm in time.
    pub async fn cancel(mut self) -> Result<(), Error> {
        let watch_id = self.watch_id;
        self.send(RequestUnion::CancelRequest(pb::WatchCancelRequest { watch_id })).await?;
        let within = self.member.timeouts().command;
        let confirmed = async {
            while !self.receive().await?.canceled {}
            Ok(())
        };
        match timeout(within, confirmed).await {
            Ok(confirmed) => confirmed,
            Err(_) => Err(Error::Deadline {
                endpoint: self.member.endpoint().clone(),
                call: WATCH.name(),
                after: within,
            }),
        }
    }

    async fn send(&self, request: RequestUnion) -> Result<(), Error> {
        let request = pb::WatchRequest { request_union: Some(request) };
        self.requests.send(request).await.map_err(|_| self.lost("the watch stream is closed"))
    }

    async fn await_created(&mut self) -> Result<(), Error> {
        let response = self.receive().await?;
        if response.canceled {
            return Err(self.canceled(&response));
        }
        if !response.created {
            return Err(self.protocol("watch events before the watch was created"));
        }
        self.watch_id = response.watch_id;
        self.header = response.header.into();
        Ok(())
    }

    async fn next_message(&mut self) -> Result<WatchMessage, Error> {
        loop {
            let response = self.receive().await?;
            if response.canceled {
                return Err(self.canceled(&response));
            }
            let header = Header::from(response.header);
            if response.events.is_empty() && !response.fragment {
                if self.assembly.is_unfinished() {
                    return Err(
                        self.protocol("a progress notification in the middle of a revision")
                    );
                }
                return Ok(WatchMessage::Progress { revision: header.revision });
            }
            let events = self.assembly.add(response.events, response.fragment);
            let events = events.map_err(|too_large| Error::RevisionTooLarge {
                endpoint: self.member.endpoint().clone(),
                revision: too_large.revision,
                limit: self.assembly.limit,
            })?;
            if !events.is_empty() {
                return Ok(WatchMessage::Changes(Changes { header, events }));
            }
        }
    }

    async fn receive(&mut self) -> Result<pb::WatchResponse, Error> {
        match self.responses.message().await {
            Ok(Some(response)) => Ok(response),
            Ok(None) => Err(self.lost("the server closed the watch stream")),
            Err(status) => Err(self.member.explain(&WATCH, &status).await),
        }
    }

    fn canceled(&self, response: &pb::WatchResponse) -> Error {
        let (endpoint, call) = (self.member.endpoint().clone(), WATCH.name());
        if response.compact_revision > 0 {
            return Error::WatchCompacted {
                endpoint,
                start: self.assembly.next_revision,
                compact_revision: response.compact_revision,
            };
        }
        let message = response.cancel_reason.clone();
        let fault = EtcdFault::from_message(&message).unwrap_or(EtcdFault::Canceled);
        Error::Etcd { endpoint, call, fault, message }
    }

    fn lost(&self, cause: &str) -> Error {
        let endpoint = self.member.endpoint().clone();
        Error::Lost { endpoint, call: WATCH.name(), cause: cause.to_owned() }
    }

    fn protocol(&self, what: &'static str) -> Error {
        Error::Protocol { endpoint: self.member.endpoint().clone(), call: WATCH.name(), what }
    }
}
