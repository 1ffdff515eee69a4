//! The settings, input events and output actions of the capture state machine.

use rekindle_archive::format::TimelineId;
use rekindle_archive::format::header::Moment;
use rekindle_archive::format::segment::{Auth, Compaction};
use rekindle_archive::{Cut, Witness};
use rekindle_client::Event as WatchEvent;
use rekindle_etcd::{MemberId, Revision};
use std::collections::BTreeSet;
use std::time::Duration;

/// Intervals and limits of continuous backup.
#[derive(Clone, Copy, Debug)]
pub struct Settings {
    /// Interval at which received changes are written to the archives.
    pub flush_every: Duration,
    /// Approximate number of buffered bytes that triggers an early flush.
    pub flush_bytes: usize,
    /// Maximum lag in revisions when a watch starts. A running watch may lag ten times as much. A
    /// watch that exceeds the limit is abandoned.
    pub behind_max: i64,
    /// Maximum time that a watch may lag before it is abandoned.
    pub behind_time: Duration,
    /// Minimum interval between snapshots. It is shortened if snapshots are fast.
    pub snapshots_every: Duration,
    /// Interval between base backups.
    pub bases_every: Duration,
    /// Interval between HashKV checks of the members. `None` disables them.
    pub witnesses_every: Option<Duration>,
}

impl Default for Settings {
    fn default() -> Self {
        Self {
            flush_every: Duration::from_secs(5),
            // Several segments are in memory at once, in addition to a merged segment.
            flush_bytes: 4 << 20,
            behind_max: 2000,
            behind_time: Duration::from_secs(2),
            snapshots_every: Duration::from_secs(60),
            bases_every: Duration::from_secs(60 * 60),
            witnesses_every: Some(Duration::from_secs(60 * 60)),
        }
    }
}

/// Delay after a failed snapshot, and the minimum delay after a fast one.
pub(super) const SNAPSHOT_RETRY: Duration = Duration::from_secs(10);
/// Ratio of the pause to a snapshot's duration. It limits the load on a member if snapshots are
/// more frequent than `snapshots_every`.
const SNAPSHOT_SHARE: u32 = 20;
/// Maximum retry delay while an archive's change log is blocked on a base backup.
const NO_LOG_MAX: Duration = Duration::from_secs(5 * 60);

impl Settings {
    /// Returns the retry delay after `failures` earlier consecutive failures. It grows
    /// exponentially to spare etcd.
    pub(super) fn patience(&self, failures: u32, wants_base: bool) -> Duration {
        let longest = if wants_base { NO_LOG_MAX } else { Duration::MAX };
        let longest = longest.min(self.bases_every).max(SNAPSHOT_RETRY);
        SNAPSHOT_RETRY.saturating_mul(1 << failures.min(16)).min(longest)
    }

    /// Returns the minimum pause after a snapshot that took `took`.
    pub(super) fn pause(&self, took: Duration) -> Duration {
        took.saturating_mul(SNAPSHOT_SHARE).max(SNAPSHOT_RETRY).min(self.snapshots_every)
    }
}

/// The time of an event.
#[derive(Clone, Copy, Debug)]
pub struct Now {
    /// Wall-clock time.
    pub wall: Moment,
    /// Monotonic time since capture started.
    pub passed: Duration,
}

/// An input to the state machine.
#[derive(Debug)]
pub enum Event {
    /// Time has passed.
    Tick,
    /// A watch delivered a message.
    Watch {
        /// Sequence number of the watch. Messages from abandoned watches are ignored.
        watch: u64,
        /// The watch's message.
        said: Said,
    },
    /// The cluster's committed revision was read.
    Agreed {
        /// The result of a linearizable read.
        revision: Revision,
    },
    /// A lease lookup finished.
    Lease {
        /// The lease ID.
        id: i64,
        /// The granted TTL in seconds. `None` if the lease has ended or the lookup failed.
        ttl_s: Option<u64>,
    },
    /// An archive is ready for writing.
    Opened {
        /// Index of the archive.
        archive: usize,
        /// Last revision of the archive's change log. `None` if the archive needs a base backup
        /// first.
        end: Option<Revision>,
        /// Whether part of the change log was lost or erased. The journal must not write that part
        /// again.
        has_hole: bool,
        /// Whether the journal is marked as a continuation of this archive's timeline.
        ours: bool,
        /// For an unmarked archive, the revision up to which the journal continued its timeline, if
        /// the journal still has those changes.
        backlog: Option<Revision>,
        /// Age of the archive's newest base backup.
        base_age: Duration,
    },
    /// The end of an archive's change log was compared with this host's journal.
    Seen {
        /// Index of the archive.
        archive: usize,
        /// Whether the journal matches the end of the change log, and therefore continues it.
        goes_on: bool,
    },
    /// An archive was unreachable. Its writer thread will retry.
    Away {
        /// Index of the archive.
        archive: usize,
    },
    /// An archive is temporarily closed for writing, and will be reopened.
    Closed {
        /// Index of the archive.
        archive: usize,
        /// Whether another host has taken over writing to the archive.
        overtaken: bool,
    },
    /// A liveness marker was written to an archive.
    LifeShown {
        /// Index of the archive.
        archive: usize,
    },
    /// A piece of the journal is durably stored in an archive's change log.
    Written {
        /// Index of the archive.
        archive: usize,
        /// Last revision of the piece.
        last: Revision,
    },
    /// The journal no longer has the piece that an archive needs next.
    Missing {
        /// Index of the archive.
        archive: usize,
    },
    /// A snapshot was received.
    Snapshot {
        /// Revision of the snapshot.
        revision: Revision,
        /// Compact revision of the snapshot.
        compact: Option<Revision>,
    },
    /// The snapshot failed. The cause has already been reported.
    NoSnapshot,
    /// A base backup finished or failed.
    Base {
        /// Index of the archive.
        archive: usize,
        /// Revision of the base backup. `None` after a failure, which has already been reported.
        revision: Option<Revision>,
        /// Whether the base backup started a new timeline, in which case the archive is reopened.
        moved: bool,
    },
    /// The members returned their HashKV.
    Hashed {
        /// The revision that was hashed.
        revision: Revision,
        /// Total duration of all members' requests.
        took: Duration,
        /// Members whose hash differs from the majority. They are no longer watched.
        suspects: BTreeSet<MemberId>,
    },
    /// The HashKV check failed. The cause has already been reported.
    NotHashed,
    /// The cluster's authentication status was polled.
    Auth {
        /// The authentication state to record in the change log.
        auth: Auth,
        /// Whether users or roles have changed. Only a base backup stores them.
        wants_base: bool,
    },
    /// The watched member has compacted its history.
    Compacted {
        /// The number of the watch during which it was observed.
        watch: u64,
        /// The compaction.
        compaction: Compaction,
    },
    /// The user requested an immediate base backup.
    BaseWanted,
    /// Shutdown was requested.
    Stop,
}

/// A message from a watch.
#[derive(Debug)]
pub enum Said {
    /// The watch has started.
    Began {
        /// The revision at which the watch starts.
        from: Revision,
        /// The cluster, member and raft term that served the watch.
        witness: Witness,
        /// The newest revision known to exist at that time.
        newest: Revision,
    },
    /// The watch delivered complete revisions.
    Changes {
        /// The events of those revisions, in order.
        events: Vec<WatchEvent>,
        /// The cluster, member and raft term that served the watch.
        witness: Witness,
        /// The newest revision known to exist at that time.
        newest: Revision,
    },
    /// A progress notification: all events up to a revision have been delivered.
    Progress {
        /// The last revision that the notification covers.
        revision: Revision,
    },
    /// The watch has ended.
    Ended {
        /// Whether the watch ended because its start revision was compacted.
        compacted: bool,
    },
}

impl Said {
    /// Whether this is the watch's final message.
    pub(super) fn has_ended(&self) -> bool {
        matches!(self, Self::Ended { .. })
    }
}

/// The start position of a watch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum From {
    /// One revision before the cluster's newest, so that the newest arrives complete; or the newest
    /// itself, if etcd was compacted there. Never a future revision, for which etcd sends no
    /// progress notifications.
    Newest,
    /// A specific revision.
    Revision(Revision),
}

/// An output of the state machine, which the driver executes.
#[derive(Debug, PartialEq, Eq)]
pub enum Action {
    /// Open a watch.
    Watch {
        /// Sequence number of the new watch.
        watch: u64,
        /// Start position of the watch.
        from: From,
        /// Whether to use a different member, because the last watch failed.
        elsewhere: bool,
    },
    /// Close the current watch.
    EndWatch,
    /// Request a progress notification on the watch.
    AskProgress,
    /// Look up a lease's TTL.
    LookUp {
        /// The lease ID.
        lease: i64,
    },
    /// Append a piece to the journal.
    Keep(Cut),
    /// Start a new journal, because the current one belongs to another timeline.
    ClearJournal,
    /// Record that new changes are not known to continue any archive's timeline, until each archive
    /// has a new base backup.
    UnmarkAll,
    /// Record that new changes are not known to continue this archive's timeline.
    Unmark {
        /// Index of the archive.
        archive: usize,
    },
    /// Record that the journal continues this archive's timeline.
    Mark {
        /// Index of the archive.
        archive: usize,
    },
    /// Write the journal piece that contains a revision to an archive.
    Write {
        /// Index of the archive.
        archive: usize,
        /// The first revision that the archive is missing.
        from: Revision,
    },
    /// Write a liveness marker, so that standby hosts do not take over while there is nothing to
    /// write.
    ShowLife {
        /// Index of the archive.
        archive: usize,
    },
    /// Write a heartbeat, which records that no changes have arrived.
    Beat {
        /// Index of the archive.
        archive: usize,
        /// The empty piece to write.
        cut: Cut,
    },
    /// Take a snapshot.
    TakeSnapshot,
    /// Write a base backup from the current snapshot.
    MakeBase {
        /// Index of the archive.
        archive: usize,
        /// Last revision of the archive's change log, if it has one.
        end: Option<Revision>,
        /// Whether the change log is known to belong to the cluster's current timeline. If not, it
        /// is compared with the snapshot, or a new timeline starts.
        followed: bool,
    },
    /// Release the snapshot. Base backups that are in progress keep using it.
    DropSnapshot,
    /// Request each member's HashKV, one member at a time, because the request blocks the member.
    AskMembers,
    /// Store the member hashes in an archive. They are known to belong to its timeline.
    Testify {
        /// Index of the archive.
        archive: usize,
    },
    /// Report a notice to the caller.
    Tell(Notice),
    /// Exit, because everything that could be written has been written.
    End,
}

/// An occurrence that the state machine reports to the user.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Notice {
    /// A watch has started.
    Following {
        /// First revision that the watch will capture.
        from: Revision,
    },
    /// The latest base backup started a new timeline.
    Timeline {
        /// Index of the archive.
        archive: usize,
        /// ID of the new timeline.
        timeline: TimelineId,
    },
    /// The watched member stopped responding, so capture switches to another member.
    Silent {
        /// ID of the unresponsive member.
        member: MemberId,
    },
    /// The watch fell too far behind and was abandoned. A snapshot provides the missing revisions.
    Behind {
        /// The lag in revisions.
        revisions: i64,
    },
    /// The watched member has not reached a revision that the cluster committed some time ago, so
    /// capture switches to another member.
    Lagging {
        /// The committed revision that the member has not reached.
        cluster: Revision,
    },
    /// The watch skipped revisions, or reported progress beyond the events that it delivered.
    Lost {
        /// First missing revision.
        first: Revision,
    },
    /// The cluster's data differs from what was recorded: the cluster was restored or replaced.
    AnotherHistory {
        /// The revision at which the difference was found.
        at: Revision,
    },
    /// A range of revisions cannot be restored from an archive. They were compacted before the
    /// archive received them, or the journal no longer has them.
    Gap {
        /// Index of the archive.
        archive: usize,
        /// First revision of the gap.
        first: Revision,
        /// Last revision of the gap.
        last: Revision,
    },
}
