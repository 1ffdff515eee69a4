//! The catalogue of metrics.

/// The fixed properties of a metric.
pub(super) struct MetricDefinition {
    /// The released name.
    pub name: &'static str,
    /// The Prometheus type: `gauge` or `counter`.
    pub kind: &'static str,
    pub help: &'static str,
}

/// Defines [`Metric`] from rows of variant, type, released name and help text.
macro_rules! metrics {
    ($($variant:ident: $kind:ident $name:literal, $help:literal;)+) => {
        /// A metric of the agent. Metrics are printed in the order of the variants.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
        pub(super) enum Metric {
            $($variant,)+
        }

        impl Metric {
            pub(super) const ALL: &[Self] = &[$(Self::$variant),+];

            pub(super) fn definition(self) -> MetricDefinition {
                match self {
                    $(Self::$variant => {
                        MetricDefinition { name: $name, kind: stringify!($kind), help: $help }
                    })+
                }
            }
        }
    };
}

metrics! {
    AgentStartTimeSeconds: gauge "rekindle_agent_start_time_seconds",
        "Start time of the agent, in seconds since the Unix epoch.";
    ConfigGood: gauge "rekindle_config_good",
        "1 if the configuration file is valid, 0 if the agent rejected a changed configuration.";
    Alarm: gauge "rekindle_alarm",
        "1 for each agent alert that is firing. Alerts with one cause have the same label cause.";
    NotificationFailuresTotal: counter "rekindle_notification_failures_total",
        "Number of failed attempts to deliver an alert or a heartbeat, by receiver.";
    ClusterPaused: gauge "rekindle_cluster_paused",
        "1 while the cluster's scheduled jobs are paused.";
    Protected: gauge "rekindle_protected",
        "1 if a usable backup is known to be as recent as `alerts.maxLag` or the schedule requires. \
         0 if it is older, if none exists, or if the backups cannot be read.";
    CaptureRunning: gauge "rekindle_capture_running",
        "1 while the continuous backup (capture) process is running.";
    CaptureStartsTotal: counter "rekindle_capture_starts_total",
        "Number of times the continuous backup (capture) process was started.";
    HeadRevision: gauge "rekindle_head_revision",
        "Latest revision that continuous backup has received from the cluster.";
    BehindRevisions: gauge "rekindle_behind_revisions",
        "Number of the cluster's revisions that continuous backup has not received yet.";
    HistoriesBegunTotal: counter "rekindle_histories_begun_total",
        "Number of new timelines started because the cluster was restored or replaced.";
    HeardTimeSeconds: gauge "rekindle_heard_time_seconds",
        "Time when continuous backup last had a response from the cluster, in seconds since the \
         Unix epoch.";
    ArchiveRevision: gauge "rekindle_archive_revision",
        "Latest revision that is durably stored in the archive.";
    ArchiveLagSeconds: gauge "rekindle_archive_lag_seconds",
        "Seconds since the archive was last known to have all of the cluster's changes in a usable \
         backup. A disaster now could lose the changes of this period.";
    ArchiveStandingBy: gauge "rekindle_archive_standing_by",
        "1 while this agent is on standby because another host writes to the archive.";
    ArchiveRecordBytesTotal: counter "rekindle_archive_record_bytes_total",
        "Bytes that the current capture process has written to the archive's change log, before \
         compression.";
    ArchiveStoredBytesTotal: counter "rekindle_archive_stored_bytes_total",
        "Bytes that the current capture process has written to the archive's change log, as \
         stored after compression.";
    ArchiveGapRevisionsTotal: counter "rekindle_archive_gap_revisions_total",
        "Number of revisions that are missing from the archive's change log and cannot be \
         restored.";
    BaseRevision: gauge "rekindle_base_revision",
        "Revision of the newest base backup.";
    BaseTimeSeconds: gauge "rekindle_base_time_seconds",
        "Time of the cluster state in the newest base backup, in seconds since the Unix epoch.";
    BaseProvenRevision: gauge "rekindle_base_proven_revision",
        "Latest revision at which the archive was verified to match a snapshot of the cluster.";
    ArchiveVerifiedTimeSeconds: gauge "rekindle_archive_verified_time_seconds",
        "Time when a verification or drill last read a backup in the archive and found it intact, \
         in seconds since the Unix epoch. Includes those of `rekindle init` and of administrators.";
    BasesTotal: counter "rekindle_bases_total",
        "Number of base backups attempted, by result.";
    JobRunsTotal: counter "rekindle_job_runs_total",
        "Number of runs of the job on this agent, by result.";
    JobRunning: gauge "rekindle_job_running",
        "1 while the job is running.";
    JobSuccessTimeSeconds: gauge "rekindle_job_success_time_seconds",
        "Time of the job's last success on any agent that shares the job, in seconds since the Unix \
         epoch.";
    JobNextTimeSeconds: gauge "rekindle_job_next_time_seconds",
        "Time of the job's next scheduled run, in seconds since the Unix epoch.";
    JobPeriodSeconds: gauge "rekindle_job_period_seconds",
        "Interval between the job's scheduled runs, in seconds.";
    JobDurationSeconds: gauge "rekindle_job_duration_seconds",
        "Duration of the job's last run, in seconds.";
    JobBytes: gauge "rekindle_job_bytes",
        "Bytes written by the job's last run.";
    RestoreSeconds: gauge "rekindle_restore_seconds",
        "Duration of the last drill's restore, in seconds. Measured until etcd responded or, in a \
         drill without etcd, until the data was verified.";
    ArchiveForks: gauge "rekindle_archive_forks",
        "Number of revision ranges for which the change log has conflicting data, as found by the \
         archive's last verification.";
    CheckTimeSeconds: gauge "rekindle_check_time_seconds",
        "Time of the last health check of the members, in seconds since the Unix epoch.";
    VotingMembers: gauge "rekindle_voting_members",
        "Number of voting members in the cluster.";
    ServingMembers: gauge "rekindle_serving_members",
        "Number of voting members that answered a linearizable read in the last health check.";
    QuorumMembers: gauge "rekindle_quorum_members",
        "Number of voting members required for a quorum.";
    MemberServes: gauge "rekindle_member_serves",
        "1 if the member answered a linearizable read in the last health check.";
    MemberReadSeconds: gauge "rekindle_member_read_seconds",
        "Duration of the linearizable read from the member in the last health check, in seconds.";
    MemberRevision: gauge "rekindle_member_revision",
        "Current revision of the member.";
    MemberUnappliedEntries: gauge "rekindle_member_unapplied_entries",
        "Number of raft log entries that the member has not yet applied to its database.";
    MemberDbBytes: gauge "rekindle_member_db_bytes",
        "Size of the member's database file, in bytes.";
    MemberDbInUseBytes: gauge "rekindle_member_db_in_use_bytes",
        "Bytes in use in the member's database file.";
    MemberDbQuotaBytes: gauge "rekindle_member_db_quota_bytes",
        "Database quota of the member, in bytes. Reported by etcd 3.6 and later.";
    MemberClockAheadSeconds: gauge "rekindle_member_clock_ahead_seconds",
        "Seconds by which the member's clock is ahead of the agent's clock.";
    MemberCertificateExpiryTimeSeconds: gauge "rekindle_member_certificate_expiry_time_seconds",
        "Expiry time of the member's server certificate, in seconds since the Unix epoch.";
    CertificateExpiryTimeSeconds: gauge "rekindle_certificate_expiry_time_seconds",
        "Earliest expiry time of the certificates in a backed-up host file, in seconds since the \
         Unix epoch.";
}
