//! The identity of each objection. Code reacts to a reason, never to the wording of a refusal.

/// Defines [`Reason`], and the list from which a test requires a scenario for each.
macro_rules! reasons {
    ($($(#[$doc:meta])+ $name:ident,)+) => {
        /// Why the planner objects. "The named members" are those in [`Objection::members`](super::Objection).
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub(crate) enum Reason {
            $($(#[$doc])+ $name,)+
        }

        #[cfg(test)]
        impl Reason {
            pub(super) const ALL: &[Self] = &[$(Self::$name,)+];
        }
    };
}

reasons! {
    /// A failure of a host, of etcd or of a backup, which the planner only passes on.
    PassedOn,
    /// Kubernetes's controllers wait for a rebuild that has not finished.
    UnfinishedRebuild,
    /// A host lacks Rekindle, or has a version with another protocol.
    IncompatibleHost,

    // The source.
    /// `--from backup` has no backup.
    NoBackupGiven,
    /// `--from start` has no quorum of intact members.
    NoQuorumToStart,
    /// `--from` names a member without intact data.
    SourceNotIntact,
    /// `--from` names no member.
    UnknownSource,
    /// The named members and the backup do not have one history.
    MembersForked,
    /// A cluster that a recovery gave up has writes that its successor lacks.
    GivenUpClusterHasWrites,
    /// A member's WAL may be newer than the backup.
    WalMayBeNewer,
    /// The named members have new peer URLs.
    AddressesChanged,
    /// No host has intact data, and there is no backup.
    NoData,
    /// The only source is a salvage with loss.
    LossySalvage,
    /// The restored data would lack data that the source or a host has.
    Omission,
    /// A part of the source's WAL cannot be applied.
    UnappliedWal,
    /// A member's corrupt WAL may be newer than the source.
    CorruptWalMayBeNewer,

    // Single members and rollbacks.
    /// The member to replace runs, and is only slow or rejects this client.
    MemberMayBeHealthy,
    /// The member to replace is healthy.
    MemberIsHealthy,
    /// The member list cannot be read.
    NoMemberList,
    /// The host has no unfinished replacement to roll back.
    NoReplacement,
    /// The cluster no longer lists the member whose replacement would be rolled back.
    MemberWasRemoved,
    /// No host knows the recovery to roll back.
    RecoveryNotFound,

    // A way out.
    /// A host that the user named does not answer.
    NamedHostUnreached,
    /// A host cannot read its record of the recovery.
    CorruptRecord,
    /// Another operation has fenced a host.
    ForeignFence,

    // Identity.
    /// The configuration contradicts etcd's own settings.
    SettingsMismatch,
    /// A later recovery has restored the cluster again.
    RecoveryOutdated,
    /// No host knows the recovery to resume.
    NothingToResume,
    /// A resume omits the backup that its recovery chose.
    BackupOmitted,
    /// A resume names another source than the one that is restored.
    DifferentSource,
    /// The cluster lists the member's name at another address.
    NameAtOtherAddress,
    /// Another host has taken the place of this one, under the same name.
    NameIsTaken,
    /// The member list has several entries with one peer URL.
    StaleMemberEntries,
    /// The member does not belong to the cluster at the endpoints.
    ForeignCluster,

    // Healthy means equal.
    /// etcd has raised the CORRUPT alarm, and too few members agree.
    CorruptAlarm,
    /// The members of the available cluster have different data.
    RunningMembersDiverged,
    /// The databases of the members to start prove a divergence.
    StoppedMembersDiverged,
    /// A member stopped answering before it was compared with the others.
    MemberUncompared,

    // The newest copy.
    /// The cluster is available.
    ClusterServes,
    /// The named members give no answer, and may be a serving quorum.
    ServiceUnknown,
    /// The named members serve as a second cluster.
    SecondClusterServes,
    /// The restored cluster has, or may have, writes of its own.
    RollbackLosesWrites,
    /// The recovery to resume has finished, and the cluster has failed again.
    RecoveryFinished,
    /// The backup has a higher revision than the available cluster.
    BackupIsAhead,
    /// The available cluster has left the history of its backup.
    BackupHasOtherWrites,
    /// The named member and the backup have different writes.
    ForkedFromBackup,
    /// A serving member lacks writes of the backup, and its disk does not show a fork.
    MemberLacksArchivedWrites,
    /// The named member cannot be proven newer than the backup.
    NotProvenNewer,
    /// An earlier recovery has left out the only member to start.
    MemberWasLeftOut,
    /// The named member has a higher revision than the cluster.
    MemberIsAhead,
    /// The corrupt data of the named member has a higher revision than the cluster.
    CorruptMemberIsAhead,
    /// The named member has committed writes of another history.
    MemberHasOtherWrites,
    /// An unfinished replacement has moved newer data of the named member aside.
    SetAsideDataIsAhead,
    /// The etcd user may not compare the named member with the cluster.
    ComparisonDenied,
    /// An unread backup or corrupt data may be newer than the source.
    SourceMayBeNewer,
    /// The disks of the named members cannot be read.
    UnreadableDisk,
    /// An endpoint leads to a member that is on none of the hosts, and may have newer data.
    ServerLeftOut,

    // No second cluster.
    /// The hosts of some members could not be inspected.
    HostsUnreached,
    /// The host of the only member could not be inspected.
    OnlyHostUnreached,
    /// The named members are down, and the host of one could not be inspected.
    DownMemberUnreached,
    /// The named members are down, and their hosts were not asked.
    DownMemberNotAsked,
    /// The named members have no host in the recovery.
    MembersWithoutHosts,
    /// The named members are a quorum, and may run on other hosts.
    QuorumLeftOut,
    /// The excluded members still commit writes.
    ExcludedQuorumCommits,
    /// etcd's settings have `--force-new-cluster`.
    ForcesNewCluster,

    // Feasible to the end.
    /// Running members lack a leader, and their peer ports are closed.
    PeerPortsBlocked,
    /// `--compact` is given, but nothing would be restored.
    CompactWithoutRestore,
    /// The API server could not decrypt the restored values.
    MissingKey,
    /// An ssh connection does not carry binary data.
    CannotTransfer,
    /// Too few members are available for a membership change.
    NoQuorum,
    /// The removal of a running member would end the quorum.
    NoQuorumAfterRemoval,
    /// etcd allows no further learner.
    OtherLearner,
    /// A serving member cannot be reached at its peer URL, so etcd adds no member.
    PeerUnreachable,
    /// The voters' peer URLs are loopback addresses, so no member on another host can join.
    OnlyLoopbackPeers,
    /// The leader must dial a member with fixed settings, whose peer URL is a loopback or wildcard address.
    PeerUrlIsLocal,
    /// The leader must dial a member with fixed settings, whose name does not resolve.
    PeerNameUnresolved,
    /// Another member is down, so etcd adds no member.
    OtherMemberDown,
    /// Fewer members than a quorum still have the restored data.
    RestoredDataLost,
    /// The data that a rollback needs was deleted.
    OldDataDeleted,
    /// Automatic recovery would stop the cluster that a rollback starts.
    OldClusterSuperseded,
    /// The installed etcd cannot start with the backup.
    BackupTooNew,
    /// The installed etcd cannot start with the member's own data.
    DataTooNew,
    /// The installed etcd cannot join the cluster.
    ClusterTooNew,
}
