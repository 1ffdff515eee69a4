//! Takes a snapshot of a running cluster, and verifies it before it becomes visible as a file, an
//! object or a base backup.

mod base;
mod encrypted;
mod mounts;
mod object;
mod previous;
mod publish;
mod recipients;
mod report;
mod shared;
#[cfg(test)]
mod tests;

use crate::access::agent::state_owner;
use crate::access::archive::try_open_archive_or_snapshot;
use crate::access::cluster::{Connection, connect, explain};
use crate::access::discovery::single_cluster_client;
use crate::access::expected_cluster::ensure_expected_cluster;
use crate::access::host_pins::HostPins;
use crate::access::snapshots::Storage;
use crate::access::spool::Spool;
use crate::access::topology::warn_of_v2_keys;
use crate::runtime::calls::CallRunner;
use crate::runtime::context::Context;
use crate::runtime::error::Failure;
use crate::runtime::error::suggest;
use crate::runtime::options::{
    ConnectOptions, EncryptOptions, SpoolOptions, StorageOptions, WriteKeyOptions,
};
use crate::runtime::outcome::Outcome;
use crate::runtime::time::now;
use crate::runtime::ui::STANDARD_STREAM;
use clap::Args;
use rekindle_os::advice;

use jiff::Timestamp;
use previous::PreviousSnapshot;
use publish::UnpublishedSnapshot;
use recipients::DefaultEncryption;
use rekindle_archive::format::header::Moment;
use rekindle_archive::{EncryptedHeader, Recipient, SnapshotOrigin, Upload};
use rekindle_capture::snapshot::{
    self, NoMemberError, ReceiveError, ReceivedSnapshot, Sinks, next_batch, query_statuses,
    receive, status_errors,
};
use rekindle_client::{Client, Error, Member, Status as MemberStatus};
use rekindle_datadir::{FileSource, NewSnapshot, RealDisk, is_in_use};
use rekindle_etcd::{Backend, ClusterId, Facts, KeyCount, MemberId, Status, Version, advisories};
use rekindle_os::command::ShellCommand;
use rekindle_os::directory::Owner;
use rekindle_protocol::exit::Code;
use report::SavedSnapshot;
use std::fs::File;
use std::io::{ErrorKind, Read};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

/// The inputs of [`save`].
#[derive(Clone, Debug, Default, Args)]
pub struct SaveOptions {
    /// File, URL or archive to write to. Date patterns such as %Y-%m-%d are expanded in UTC. An
    /// existing file or object is replaced after the new one is complete. With -, the verified
    /// snapshot goes to standard output and the report to standard error.
    #[arg(required_unless_present = "storage_provider")]
    pub target: Option<String>,
    /// The staging directory for a snapshot that is encrypted, uploaded or added to an archive.
    #[command(flatten)]
    pub spool: SpoolOptions,
    /// Share one snapshot with the other saves that name this directory. Used by the agent.
    #[arg(long, hide = true, value_name = "DIR")]
    pub shared_directory: Option<PathBuf>,
    /// Settings for a target in object storage.
    #[command(flatten)]
    pub store: StorageOptions,
    /// For an archive: write a full backup that shares no data with older restore points. Use this
    /// if older data may be corrupt.
    #[arg(long)]
    pub full: bool,
    /// The name of the new restore point.
    #[command(flatten)]
    pub naming: crate::source::point_names::NameOptions,
    /// Save from a member even if the cluster has no quorum. The snapshot may be out of date.
    #[arg(long = "allow-no-quorum")]
    pub without_quorum: bool,
    /// Overwrite the existing snapshot even if it contains revisions that the cluster no longer
    /// has. By default, such a snapshot is kept as NAME.kept-TIME-rREVISION. In an archive, record
    /// that the cluster's current data is kept, although it lacks earlier writes.
    #[arg(long)]
    pub allow_history_loss: bool,
    /// The public keys to which a file or object is encrypted.
    #[command(flatten)]
    pub encryption: EncryptOptions,
    /// Keys for writing to an archive.
    #[command(flatten)]
    pub keys: WriteKeyOptions,
    /// The connection to the cluster.
    #[command(flatten)]
    pub connect: ConnectOptions,
}

/// Saves a snapshot from the best member, and tries the next one if a member fails. The status is
/// an error if the snapshot was saved but conflicts with the archive or with another member.
///
/// # Errors
/// The target is unusable, or no member supplies an intact and current snapshot.
pub fn save(context: &Context, options: &SaveOptions) -> Result<Outcome, Failure> {
    save_from(context, options, || connect(context, &options.connect))
}

/// Like [`save`], with a connection from `connect` instead of one from the options.
pub(crate) fn save_from(
    context: &Context,
    options: &SaveOptions,
    connect: impl FnOnce() -> Result<Connection, Failure>,
) -> Result<Outcome, Failure> {
    let pattern = options.store.location(options.target.as_deref())?;
    let requested = recipients::requested(context, options, &pattern)?;
    if let Some(outcome) = shared::save(context, options, &pattern, requested.as_deref())? {
        return Ok(outcome);
    }
    let named_at = Timestamp::now();
    let target = SaveTarget::new(
        context,
        options,
        pattern.clone(),
        requested.as_deref().unwrap_or_default(),
        named_at,
    )?;
    if options.naming.name.is_some() && !matches!(target, SaveTarget::Archive(_)) {
        return Err(Failure::usage(
            "--name requires an archive, and the target is a snapshot file",
        )
        .remedy("remove --name, and put the name into the file's name"));
    }
    let connection = connect()?;
    let previous = target.protected_snapshot(context, &pattern, options)?;
    let calls = context.calls()?;
    let spool = Spool::new(context, options.spool.directory(), "any")?;
    let archive = match &target {
        SaveTarget::Archive(archive) => Some(Ok(archive.reader.clone())),
        _ => None,
    };
    ensure_expected_cluster(context, &connection.client, spool.directory(), archive.into_iter())?;
    let client = calls.wait(single_cluster_client(context, connection.client))?;
    let client = match connection.all_members {
        true => calls.wait(discover_members(context, client))?,
        false => client,
    };
    let timeout = options.connect.command_timeout.unwrap_or(Duration::from_secs(5));
    let mut candidates =
        calls.wait(select_members(context, &client, options.without_quorum, timeout))?;
    let default = DefaultEncryption {
        context,
        options,
        target: &target,
        pattern: &pattern,
        previous: previous.as_ref(),
        cluster_id: candidates.members.first().map(|(_, status)| status.header.cluster_id),
    };
    let recipients = requested.map_or_else(|| default.recipients(), Ok)?;
    let mut is_requeued = false;
    loop {
        let member = candidates.members.remove(0);
        let attempt = SaveAttempt {
            context,
            target: &target,
            recipients: &recipients,
            previous: previous.as_ref(),
            pattern: &pattern,
            store: &options.store,
            min_revision: candidates.min_revision,
            calls: &calls,
            met_defragmentation: AtomicBool::new(false),
            sharing: options.shared_directory.as_deref().map(|directory| (directory, named_at)),
        };
        let result = attempt.save(member.clone());
        if attempt.met_defragmentation.into_inner() && !is_requeued {
            // The member serves the next request as soon as it is defragmented.
            candidates.members.push(member);
            is_requeued = true;
        }
        match result {
            // Another member may be reachable, or have intact data.
            Err(failure)
                if matches!(failure.code, Code::Transient | Code::BadData)
                    && !candidates.members.is_empty() =>
            {
                context.warn(&failure.message);
            }
            result => {
                let Outcome { report, status } = result??;
                return Ok(Outcome { report, status: status.and(candidates.status) });
            }
        }
    }
}

/// The destination of a snapshot.
enum SaveTarget {
    File {
        path: PathBuf,
        /// The directory in which known mount points are recorded.
        known: PathBuf,
        /// Holds the plaintext if the file is encrypted.
        spool: Option<Spool>,
    },
    /// A base backup in an archive.
    Archive(Box<base::ArchiveTarget>),
    /// A single object in object storage.
    Object(Box<object::ObjectTarget>),
    /// Standard output, which receives the snapshot once it is verified in the spool.
    Stdout(Spool),
}

impl SaveTarget {
    fn new(
        context: &Context,
        options: &SaveOptions,
        mut pattern: String,
        recipients: &[Recipient],
        named_at: Timestamp,
    ) -> Result<Self, Failure> {
        if options.target.is_none() {
            // etcdbrctl's flags name a folder.
            pattern.push('/');
        }
        if pattern == STANDARD_STREAM {
            return Self::for_stdout(context, options);
        }
        let is_url = pattern.contains("://");
        let text = if is_url { expand_date_patterns(&pattern, named_at)? } else { pattern.clone() };
        if let Some(archive) =
            try_open_archive_or_snapshot(context, &text, &options.store.with_read_cache())?
        {
            if !recipients.is_empty() || (options.encryption.unencrypted && archive.is_encrypted())
            {
                let message = format!(
                    "cannot set the encryption for {text}: it is an archive, and an archive's \
                     encryption is set when it is created"
                );
                return Err(Failure::usage(message)
                    .remedy("remove --recipient, --recipients-file and --unencrypted"));
            }
            rekindle_os::fs::set_private_umask();
            return Ok(Self::Archive(Box::new(base::ArchiveTarget::new(
                context, archive, options,
            )?)));
        }
        if let Some((place, point)) = text.rsplit_once('@')
            && !point.contains('/')
            && try_open_archive_or_snapshot(context, place, &options.store)?.is_some()
        {
            let message =
                format!("cannot save to {text}: it names a restore point of archive {place}");
            return Err(Failure::usage(message)
                .remedy(format!("specify the archive without a restore point: {place}")));
        }
        // An archive's location has no date pattern.
        if is_url && text == pattern && !text.starts_with("file://") {
            let store = options.store.open(context, &rekindle_archive::Location::parse(&text)?)?;
            crate::access::old_versions::ensure_no_deleted_archive(context, &store)?;
        }
        let spool = Spool::new(context, options.spool.directory(), "any")?;
        HostPins::ensure_none(context, spool.directory(), &text)?;
        refuse_archive_keys(&text, &options.keys)?;
        let spool = (!recipients.is_empty())
            .then(|| object::spool_for(context, &pattern, options))
            .transpose()?;
        match text.strip_prefix("file://") {
            Some(path) => Self::for_file(context, path, spool, options, named_at),
            None if is_url => {
                rekindle_os::fs::set_private_umask();
                Ok(Self::Object(Box::new(object::ObjectTarget::new(
                    context, &text, &pattern, options,
                )?)))
            }
            None => Self::for_file(context, &text, spool, options, named_at),
        }
    }

    fn for_stdout(context: &Context, options: &SaveOptions) -> Result<Self, Failure> {
        refuse_archive_keys("standard output", &options.keys)?;
        options.store.new_objects().check(None).map_err(Failure::usage)?;
        // Refuse a terminal before the cluster does any work.
        context.binary_output()?;
        rekindle_os::fs::set_private_umask();
        Ok(Self::Stdout(object::spool_for(context, "standard-output", options)?))
    }

    fn for_file(
        context: &Context,
        text: &str,
        spool: Option<Spool>,
        options: &SaveOptions,
        named_at: Timestamp,
    ) -> Result<Self, Failure> {
        options.store.new_objects().check(None).map_err(Failure::usage)?;
        let file = resolve_target_file(text, named_at)?;
        let known = Spool::new(context, options.spool.directory(), "any")?.directory().to_owned();
        mounts::check(&known, &file)?;
        Ok(Self::File { path: file, known, spool })
    }

    /// The previous snapshot, unless the user allows the loss of its history.
    fn protected_snapshot(
        &self,
        context: &Context,
        pattern: &str,
        options: &SaveOptions,
    ) -> Result<Option<PreviousSnapshot>, Failure> {
        if options.allow_history_loss { Ok(None) } else { self.previous(context, pattern, options) }
    }

    /// The snapshot with which the new one is compared: the one it replaces, or else the newest
    /// that matches the target's date pattern.
    fn previous(
        &self,
        context: &Context,
        pattern: &str,
        options: &SaveOptions,
    ) -> Result<Option<PreviousSnapshot>, Failure> {
        let (storage, name) = match self {
            Self::File { path: file, .. } => (Storage::Files, file.display().to_string()),
            Self::Object(object) => (Storage::Objects(object.store.clone()), object.name.clone()),
            Self::Archive(_) | Self::Stdout(_) => return Ok(None),
        };
        Ok(PreviousSnapshot::replaced_by(context, storage, &name)?
            .or_else(|| PreviousSnapshot::newest_in_series(context, pattern, &options.store)))
    }

    /// The file that receives the stream.
    fn staging_file(&self) -> &Path {
        match self {
            Self::File { path: file, spool: None, .. } => file,
            _ => self.spool().map_or(Path::new(""), |spool| &spool.file),
        }
    }

    /// The staging file, unless the snapshot is written directly to its destination.
    fn spool(&self) -> Option<&Spool> {
        match self {
            Self::File { spool, .. } => spool.as_ref(),
            Self::Archive(place) => Some(&place.spool),
            Self::Object(object) => Some(&object.spool),
            Self::Stdout(spool) => Some(spool),
        }
    }
}

/// Whether the configuration has a snapshot job that writes, or has written, a file of this name.
fn is_scheduled_snapshot(context: &Context, path: &Path) -> bool {
    let name = std::path::absolute(path).unwrap_or_default().display().to_string();
    let jobs = context.cluster().into_iter().flat_map(|cluster| &cluster.snapshots);
    jobs.flat_map(|job| &job.to).any(|destination| {
        let pattern = destination.strip_prefix("file://").unwrap_or(destination);
        let current = expand_date_patterns(pattern, Timestamp::now());
        current.is_ok_and(|current| Path::new(&current) == Path::new(&name))
            || rekindle_config::parse_date_from_name(pattern, &name).is_some()
    })
}

/// Rejects the keys of an archive for a target that is not one.
fn refuse_archive_keys(target: &str, keys: &WriteKeyOptions) -> Result<(), Failure> {
    if keys.fingerprint.is_none() && keys.signing_key.is_none() {
        return Ok(());
    }
    let message =
        format!("{target} is not an archive, so it has no key fingerprint or signing key");
    Err(Failure::usage(message).remedy("remove --fingerprint and --signing-key"))
}

/// Expands the date fields in a name.
fn expand_date_patterns(text: &str, at: Timestamp) -> Result<String, Failure> {
    rekindle_config::fill_pattern(text, at).map_err(|fault| {
        Failure::usage(format!("invalid date pattern in \"{text}\": {fault}")).remedy(
            "use % only to start a date field such as %Y, and write %% for a literal percent sign",
        )
    })
}

/// Expands the date fields in a file name. Refuses a directory, and an existing file that must not
/// be overwritten.
fn resolve_target_file(text: &str, named_at: Timestamp) -> Result<PathBuf, Failure> {
    if text.is_empty() {
        return Err(Failure::usage("invalid snapshot file name \"\"")
            .remedy("specify a file name, or - for standard output"));
    }
    let filled = expand_date_patterns(text, named_at)?;
    let path = PathBuf::from(&filled);
    if filled.ends_with('/') || path.is_dir() || path.file_name().is_none() {
        return Err(Failure::usage(format!("{filled} is a directory, but not an archive")).remedy(
            advice!(
                "do one of these:\n  - To save a snapshot, specify a file name, such as \
            etcd-%Y%m%dT%H%M%SZ.db\n  - To create an archive, choose an empty directory and run ",
                suggest::create_archive(),
                suggest::RECIPIENT_HINT
            ),
        ));
    }
    let folder = path.parent().unwrap_or(Path::new("."));
    if rekindle_archive::is_archive_directory(folder) {
        let message = format!("cannot save a snapshot file inside archive {}", folder.display());
        return Err(Failure::usage(message)
            .remedy("specify the archive itself, or a file outside the archive"));
    }
    ensure_replaceable(&path)?;
    if path.exists() && !is_snapshot_or_empty(&path)? {
        let message = format!("refusing to overwrite {filled}: the file is not an etcd snapshot");
        return Err(Failure::refused(message)
            .remedy("choose another file name, or remove the existing file first"));
    }
    Ok(path)
}

/// Whether a file is empty, starts with bbolt's magic number (`common/meta.go`), or is a snapshot
/// that `save` encrypted.
fn is_snapshot_or_empty(path: &Path) -> Result<bool, Failure> {
    const MAGIC_AT: usize = 16;
    const MAGIC: [u8; 4] = 0xed0c_daed_u32.to_le_bytes();
    let mut start = Vec::new();
    let read = File::open(path)
        .and_then(|file| file.take(EncryptedHeader::BYTES as u64).read_to_end(&mut start));
    read.map_err(|error| Failure::io("reading", path, &error))?;
    let is_encrypted =
        EncryptedHeader::parse(&start).is_some_and(|header| header.lineage.is_some());
    Ok(start.is_empty()
        || is_encrypted
        || start.get(MAGIC_AT..MAGIC_AT + MAGIC.len()) == Some(&MAGIC))
}

/// Refuses anything but a regular file, and a locked file, such as the database of a running etcd.
///
/// # Errors
/// The file must not be replaced, or cannot be inspected.
pub(crate) fn ensure_replaceable(path: &Path) -> Result<(), Failure> {
    let found = match std::fs::symlink_metadata(path) {
        Ok(found) => found.file_type(),
        Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory) => {
            return Ok(());
        }
        Err(error) => return Err(Failure::io("inspecting", path, &error)),
    };
    let refused = |message: &str| Failure::refused(format!("{} is {message}", path.display()));
    if found.is_symlink() {
        return Err(refused("a symbolic link, which the snapshot would replace")
            .remedy("specify the link's target instead"));
    }
    if !found.is_file() {
        return Err(refused("not a regular file (it is a device, FIFO or socket)")
            .remedy("specify a regular file"));
    }
    match is_in_use(&RealDisk, path) {
        Ok(false) => Ok(()),
        Ok(true) => Err(refused("locked by another process, possibly a running etcd")
            .remedy("choose another file name")),
        Err(error) => Err(Failure::io("inspecting", path, &error)),
    }
}

/// The missing parent directories of a file, outermost first.
pub(crate) fn missing_directories(target: &Path) -> Vec<&Path> {
    let above = target.ancestors().skip(1).filter(|path| !path.as_os_str().is_empty());
    let mut missing: Vec<_> = above.take_while(|path| !path.exists()).collect();
    missing.reverse();
    missing
}

/// A client for all members. Falls back to the given endpoints if the members cannot be listed.
async fn discover_members(context: &Context, client: Client) -> Result<Client, Failure> {
    Ok(match client.of_all_members().await {
        Ok(all) => all,
        Err(error) => {
            context.warn(format!(
                "cannot get the member list, so only the given endpoints are used: \
                       {error}"
            ));
            client
        }
    })
}

/// The members that a snapshot can be taken from, best first.
struct SnapshotCandidates {
    members: Vec<(Member, MemberStatus)>,
    /// The snapshot must not be older than this revision.
    min_revision: i64,
    /// An error if the members have different data. The snapshot is still saved.
    status: Result<(), Failure>,
}

async fn select_members(
    context: &Context,
    client: &Client,
    without_quorum: bool,
    timeout: Duration,
) -> Result<SnapshotCandidates, Failure> {
    let min_revision = match client.linearizable_revision().await {
        Ok(revision) => revision,
        Err(error) if without_quorum => {
            context.warn(format!(
                "the snapshot may be out of date. etcd could not confirm that its data is current. \
                 Details: {error}"
            ));
            0
        }
        Err(error) if only_learners_respond(client, &error).await => {
            let message = "only a learner responds, and a learner can lag behind the cluster";
            return Err(Failure::refused(message)
                .remedy("add a voting member to --endpoints. To save the learner's data, add --allow-no-quorum")
                .or_again_with(["--allow-no-quorum"], "save the learner's data"));
        }
        Err(error) => return Err(explain(error)),
    };
    let (candidates, (), divergence) = tokio::join!(
        query_statuses(client),
        warn_of_v2_keys(context, client),
        client.describe_divergence()
    );
    let divergence = divergence.map(|why| format!("the backup may have wrong data, because {why}"));
    let status = match divergence {
        Some(message) if !without_quorum => {
            let doctor =
                ShellCommand::rekindle("doctor").purpose("find the member with the right data");
            Err(Failure::new(Code::BadData, message).remedy(advice!(
                "before you replace any member, run ",
                doctor,
                " on a member's host"
            )))
        }
        accepted => {
            accepted.iter().for_each(|message| context.warn(message));
            Ok(())
        }
    };
    for error in status_errors(&candidates) {
        context.warn(error);
    }
    let picked = snapshot::pick(client, candidates, min_revision, timeout).await;
    let members = picked.map_err(|error| match error {
        NoMemberError::Lagging { .. } => Failure::new(Code::Transient, error.to_string())
            .remedy("list more members in --endpoints, or add --cluster to use all members"),
        NoMemberError::MixedClusters(_) => Failure::usage(error.to_string()),
        NoMemberError::NoneEligible { .. } => Failure::new(Code::Failed, error.to_string()),
    })?;
    Ok(SnapshotCandidates { members, min_revision, status })
}

/// Whether a read failed with `error` because no endpoint that responds is a voter.
async fn only_learners_respond(client: &Client, error: &Error) -> bool {
    let failures = match error {
        Error::AllFailed { failures } => failures.as_slice(),
        error => std::slice::from_ref(error),
    };
    if !failures.iter().any(Error::is_refused_by_learners) {
        return false;
    }
    let candidates = query_statuses(client).await;
    let statuses: Vec<_> = candidates.into_iter().filter_map(|it| it.status.ok()).collect();
    !statuses.is_empty() && statuses.iter().all(|status| status.is_learner)
}

/// One attempt to save, from one member.
struct SaveAttempt<'a> {
    context: &'a Context,
    target: &'a SaveTarget,
    /// Public keys to encrypt a file or object to; empty for no encryption.
    recipients: &'a [Recipient],
    previous: Option<&'a PreviousSnapshot>,
    /// The target with its date fields.
    pattern: &'a str,
    store: &'a StorageOptions,
    min_revision: i64,
    calls: &'a CallRunner,
    /// Set if the stream was cancelled because the member started a defragmentation.
    met_defragmentation: AtomicBool,
    /// The directory in which to leave the snapshot for other saves, and the time in its name.
    sharing: Option<(&'a Path, Timestamp)>,
}

impl SaveAttempt<'_> {
    /// Saves a snapshot from the member. The outer error is a problem with the member, so another
    /// member may succeed. The inner error is any other problem.
    fn save(
        &self,
        (member, member_status): (Member, MemberStatus),
    ) -> Result<Result<Outcome, Failure>, Failure> {
        let role = match member_status.leader == member_status.header.member_id {
            true => "leader",
            false if member_status.is_learner => "learner",
            false => "follower",
        };
        let version = &member_status.version;
        self.context.info(format!("saving from {} ({role}, etcd {version})", member.endpoint()));
        warn_of_version(self.context, version);
        if let Some(spool) = self.target.spool()
            && let Err(failure) = spool.check_space(member_status.db_size)
        {
            return Ok(Err(failure));
        }
        let started = Instant::now();
        let mut snapshot = match self.create_file() {
            Ok(snapshot) => snapshot,
            Err(failure) => return Ok(Err(failure)),
        };
        let mut upload = self.start_upload();
        let received = AtomicU64::new(0);
        let sinks = Sinks { snapshot: &mut snapshot, upload: upload.as_mut() };
        let ReceivedSnapshot { digest, crc, state_time } =
            match self.receive(&member, &member_status, sinks, &received)? {
                Ok(received) => received,
                Err(failure) => return Ok(Err(failure)),
            };
        let stream_duration = started.elapsed();
        snapshot.close()?;
        let stream_info = StreamInfo { status: &member_status, crc, taken_at: state_time };
        let (checked, base) = match self.target {
            SaveTarget::Archive(place) => {
                match self.add_to_archive(place, snapshot.part(), &stream_info)? {
                    Ok((checked, base)) => (checked, Some(base)),
                    Err(failure) => return Ok(Err(failure)),
                }
            }
            _ => (self.check(&snapshot)?, None),
        };
        if base.is_none() {
            self.calls.check_interrupted()?;
        }
        let endpoint = member.endpoint().to_string();
        let (version, role) = (member_status.version, role.to_owned());
        let size = received.into_inner();
        let saved =
            SavedSnapshot { digest, checked, size, stream_duration, endpoint, role, version };
        Ok(match base {
            Some(base) => Ok(Outcome {
                report: base.output(&saved),
                status: base.apply_name().and_then(|()| base.contradiction().map_or(Ok(()), Err)),
            }),
            None => self.publish(UnpublishedSnapshot { snapshot, upload, crc }, saved),
        })
    }

    /// Streams the member's snapshot into `sinks`, and counts its bytes in `received`. The nested
    /// errors are as in [`Self::save`].
    fn receive(
        &self,
        member: &Member,
        status: &MemberStatus,
        sinks: Sinks<'_, '_>,
        received: &AtomicU64,
    ) -> Result<Result<ReceivedSnapshot, Failure>, Failure> {
        let work = || {
            let mut stream = self.calls.wait(member.guarded_snapshot(status.header.into()))?;
            let note = |error: &Error| {
                let is_defragmenting = matches!(error, Error::Defragmenting { .. });
                self.met_defragmentation.store(is_defragmenting, Ordering::Relaxed);
            };
            let next =
                move || self.calls.wait(async { next_batch(&mut stream).await.inspect_err(note) });
            match receive(next, now, sinks, received) {
                // Another member would not help with a storage failure.
                Err(ReceiveError::Store(error)) => Ok(Err(error.into())),
                result => Ok(Ok(result?)),
            }
        };
        self.context.with_progress("saving", None, || received.load(Ordering::Relaxed), work)
    }

    /// Starts the upload of an unencrypted object, which runs while the snapshot is received.
    fn start_upload(&self) -> Option<Upload> {
        match self.target {
            SaveTarget::Object(object) if self.recipients.is_empty() => Some(object.start_upload()),
            _ => None,
        }
    }

    /// Creates the file and its parent directories.
    fn create_file(&self) -> Result<NewSnapshot<'static>, Failure> {
        let missing = missing_directories(self.target.staging_file());
        let snapshot = match self.target.spool() {
            Some(spool) => NewSnapshot::staged(&spool.file)?.gentle(),
            None => self.create_destination(self.target.staging_file())?,
        };
        for directory in missing {
            self.context.info(format!("created directory {}", directory.display()));
        }
        Ok(snapshot)
    }

    /// Creates a snapshot file. It stays with its creator, unless the configuration makes it one of
    /// the agent's scheduled snapshots.
    fn create_destination(&self, path: &Path) -> Result<NewSnapshot<'static>, Failure> {
        let agent = self.context.config().and_then(|(config, _)| state_owner(config));
        let snapshot = match agent.filter(|_| is_scheduled_snapshot(self.context, path)) {
            Some((user, group)) => NewSnapshot::for_agent(path, Owner::User(user, group))?,
            None => NewSnapshot::create(&RealDisk, path)?,
        };
        Ok(snapshot.gentle())
    }

    /// Stores the file as a base backup. The nested errors are as in [`Self::save`].
    fn add_to_archive<'p>(
        &self,
        place: &'p base::ArchiveTarget,
        part: &Path,
        stream_info: &StreamInfo<'_>,
    ) -> Result<Result<(CheckedSnapshot, base::SavedBase<'p>), Failure>, Failure> {
        let header = &stream_info.status.header;
        let origin = SnapshotOrigin {
            cluster: ClusterId(header.cluster_id),
            member: MemberId(header.member_id),
            etcd_version: stream_info.status.version.clone(),
            state_at: stream_info.taken_at,
            is_linearizable: self.min_revision > 0,
        };
        let validate = |checked: &CheckedSnapshot| self.validate(checked);
        place.add_base(self.context, part, &origin, stream_info.crc, &validate, self.calls.stop())
    }

    /// Verifies the entire file.
    fn check(&self, snapshot: &NewSnapshot<'_>) -> Result<CheckedSnapshot, Failure> {
        let checked = check_snapshot_file(snapshot.part()).map_err(member_failure)?;
        self.validate(&checked)?;
        Ok(checked)
    }

    /// Checks that the snapshot is recent enough and not corrupt.
    fn validate(&self, CheckedSnapshot { status, facts }: &CheckedSnapshot) -> Result<(), Failure> {
        let revision = facts.revision();
        if revision.get() < self.min_revision {
            let message = format!(
                "the snapshot is out of date: it has revision {revision}, but the cluster had \
                 already reached revision {}",
                self.min_revision
            );
            return Err(Failure::new(Code::Transient, message));
        }
        if status.report.content_damage > 0 || status.record_damage_total > 0 {
            let findings = status.report.findings.iter().map(ToString::to_string);
            let records = status.record_damage.iter().map(ToString::to_string);
            let first = findings.chain(records).next().unwrap_or_default();
            return Err(corrupt_member_error(&first));
        }
        Ok(())
    }
}

/// The facts about a snapshot that come from the member and the stream.
struct StreamInfo<'a> {
    status: &'a MemberStatus,
    /// CRC-32C of the received bytes.
    crc: u32,
    taken_at: Moment,
}

/// The results of verifying a snapshot.
struct CheckedSnapshot {
    status: Status,
    facts: Facts,
}

/// Attributes corruption in a snapshot to the member's database.
fn member_failure(failure: Failure) -> Failure {
    match failure.code {
        Code::BadData => corrupt_member_error(&failure.message),
        _ => failure,
    }
}

fn corrupt_member_error(first: &str) -> Failure {
    let message = format!(
        "the member's database is corrupt, so its snapshot was discarded. Details: {first}"
    );
    Failure::new(Code::BadData, message)
        .remedy("save from another member (--endpoints). Then replace the corrupt member")
}

fn check_snapshot_file(part: &Path) -> Result<CheckedSnapshot, Failure> {
    let source = FileSource::open(part)
        .map_err(|error| Failure::io("opening", part, &error))?
        .reading_ahead();
    let backend = Backend::open(source)?;
    // Computing the key count this way needs constant memory.
    Ok(CheckedSnapshot { status: backend.status(KeyCount::Computed)?, facts: backend.facts()? })
}

fn warn_of_version(context: &Context, version: &str) {
    for advisory in Version::parse(version).into_iter().flat_map(advisories) {
        context.warn(format!("etcd {version}: {} ({})", advisory.text, advisory.reference));
    }
}

impl From<ReceiveError<Self>> for Failure {
    fn from(fault: ReceiveError<Self>) -> Self {
        match fault {
            ReceiveError::Stream(failure) => failure,
            ReceiveError::File(error) => error.into(),
            ReceiveError::Store(fault) => fault.into(),
            fault @ (ReceiveError::Corrupt(_) | ReceiveError::Stalled(_)) => {
                Self::new(Code::Transient, fault.to_string())
            }
            fault @ ReceiveError::Panicked => Self::new(Code::Failed, fault.to_string()),
        }
    }
}

/// Adds an exit code and a remedy to an error of the etcd client.
impl From<Error> for Failure {
    fn from(error: Error) -> Self {
        explain(error)
    }
}
