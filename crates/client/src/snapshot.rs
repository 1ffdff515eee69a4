//! Streams a snapshot of a member's database.

use std::time::Duration;

use bytes::Bytes;
use tokio::time::timeout;
use tonic::Streaming;

use crate::error::Error;
use crate::exclusion::StreamGuard;
use crate::member::Member;
use crate::method::Method;
use crate::proto::etcdserverpb as pb;

/// Maximum size of a chunk, in bytes. etcd sends 32 KiB
/// (`server/etcdserver/api/v3rpc/maintenance.go`). The limit allows larger chunks in the future,
/// but stops a server from exhausting our memory.
const CHUNK_BYTES_MAX: usize = 4 << 20;

const SNAPSHOT: Method<pb::SnapshotRequest, pb::SnapshotResponse> =
    pb::SNAPSHOT.up_to(CHUNK_BYTES_MAX);

/// A snapshot stream: a point-in-time copy of a member's database, followed by its SHA-256.
///
/// Chunks arrive in order, with the sizes that the server chose. The last 32 bytes of the stream
/// are the checksum. etcd sends them as a separate chunk, but only the end of the stream
/// distinguishes them from data. The caller must verify the checksum: nothing else detects a stream
/// that the server ends early without an error.
///
/// Dropping the stream cancels the call.
#[derive(Debug)]
pub struct SnapshotStream {
    member: Member,
    stream: Streaming<pb::SnapshotResponse>,
    stall: Duration,
    received: u64,
    guard: Option<StreamGuard>,
}

/// A chunk of a [`SnapshotStream`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SnapshotChunk {
    /// The content of the chunk.
    pub blob: Bytes,
    /// Number of database bytes that follow, without the checksum. 0 does not mean the end of the
    /// stream.
    pub remaining_bytes: u64,
    /// The storage version of the database, such as `3.6.0`. Empty before etcd 3.6, and in the
    /// first seconds of a new cluster.
    pub version: String,
}

impl Member {
    /// Requests a snapshot of the member's own state, which may lag behind the cluster. Backups use
    /// [`Member::guarded_snapshot`].
    ///
    /// # Errors
    /// [`EtcdFault::PermissionDenied`](crate::EtcdFault::PermissionDenied) without the root role,
    /// here or at the first chunk. [`Error::Deadline`] if there is no response within the stall
    /// timeout.
    pub async fn snapshot(&self) -> Result<SnapshotStream, Error> {
        let stall = self.timeouts().stall;
        let stream = self.call_streaming(stall, &SNAPSHOT, pb::SnapshotRequest {}).await?;
        Ok(SnapshotStream { member: self.clone(), stream, stall, received: 0, guard: None })
    }
}

impl SnapshotStream {
    pub(crate) fn with_guard(self, guard: StreamGuard) -> Self {
        Self { guard: Some(guard), ..self }
    }

    /// The next chunk, or `None` when the server has ended the stream without an error.
    ///
    /// # Errors
    /// [`Error::Stalled`] if no chunk arrives within the stall timeout. The timeout starts with
    /// this call, so a slow stream does not fail. [`Error::Lost`] if the connection ends before the
    /// stream.
    pub async fn next(&mut self) -> Result<Option<SnapshotChunk>, Error> {
        if let Some(guard) = &mut self.guard {
            guard.check(&self.member).await?;
        }
        let message = match timeout(self.stall, self.stream.message()).await {
            Ok(Ok(message)) => message,
            Ok(Err(status)) => return Err(self.member.explain(&SNAPSHOT, &status).await),
            Err(_) => {
                return Err(Error::Stalled {
                    endpoint: self.member.endpoint().clone(),
                    call: SNAPSHOT.name(),
                    after: self.stall,
                    received: self.received,
                });
            }
        };
        let Some(pb::SnapshotResponse { blob, remaining_bytes, version, .. }) = message else {
            return Ok(None);
        };
        self.received += blob.len() as u64;
        Ok(Some(SnapshotChunk { blob, remaining_bytes, version }))
    }

    /// Number of bytes received so far.
    pub fn received(&self) -> u64 {
        self.received
    }

    /// The member that sends the snapshot.
    pub fn member(&self) -> &Member {
        &self.member
    }
}
