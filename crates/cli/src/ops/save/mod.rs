//! `rekindle save`: takes a snapshot of a running cluster, and verifies it before it becomes
//! visible as a file, an object or a base backup.

mod base;
mod encrypted;
mod mounts;
mod object;
mod previous;
mod publish;

use super::access::cluster::{connect, explain};
use super::access::key_pin::KeyPin;
use super::access::spool::Spool;
use super::calls::CallRunner;
use super::error::Failure;
use super::snapshots::Storage;
use super::text::{self, group_digits};
use super::time::{self, now};
use crate::args::SaveArgs;
use crate::commands::status::INTACT_MESSAGE;
use crate::output::Output;
use crate::terminal;
use previous::PreviousSnapshot;
use publish::UnpublishedSnapshot;
use rekindle_archive::format::header::Moment;
use rekindle_archive::{EncryptedHeader, Recipient, SnapshotOrigin};
use rekindle_capture::snapshot::{
    self, NoMemberError, ReceiveError, ReceivedSnapshot, Sinks, next_batch, query_statuses,
    receive, status_errors,
};
use rekindle_client::{Client, Error, Member, Status as MemberStatus};
use rekindle_datadir::{Disk, FileSource, NewSnapshot, RealDisk};
use rekindle_etcd::digest::Sha256Digest;
use rekindle_etcd::{Backend, ClusterId, Facts, KeyCount, MemberId, Status, Version, advisories};
use rekindle_protocol::exit::Code;
use std::fs::File;
use std::io::{ErrorKind, Read};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

pub(crate) fn run(args: &SaveArgs) -> Result<(), Failure> {
    let pattern = args.store.location(args.target.as_deref())?;
    let recipients = encrypted::recipients(args, &pattern)?;
    let target = SaveTarget::new(args, pattern.clone(), &recipients)?;
    let connection = connect(&args.connect)?;
    let previous = target.previous(&pattern, args)?;
    let calls = CallRunner::new(terminal::stop_flag()?)?;
    let client = calls.wait(super::access::discovery::single_cluster_client(connection.client))?;
    let client = match connection.all_members {
        true => calls.wait(discover_members(client))?,
        false => client,
    };
    let timeout = args.connect.command_timeout.unwrap_or(Duration::from_secs(5));
    let mut chosen = calls.wait(select_members(&client, args.without_quorum, timeout))?;
    loop {
        let member = chosen.members.remove(0);
        let attempt = SaveAttempt {
            resolve_target_file: &target,
            recipients: &recipients,
            previous: previous.as_ref(),
            min_revision: chosen.min_revision,
            calls: &calls,
        };
        match attempt.save(member) {
            // Another member may be reachable, or have intact data.
            Err(failure)
                if matches!(failure.code, Code::Transient | Code::BadData)
                    && !chosen.members.is_empty() =>
            {
                eprintln!("warning: {}", failure.message);
            }
            Err(failure) => return Err(failure),
            Ok(done) => {
                let SaveOutcome { output, deferred_failure: alarm } = done?;
                output.print(args.output.format())?;
                return alarm.map_or(Ok(()), Err);
            }
        }
    }
}

/// The result of a save, and a problem to report even though the save succeeded.
struct SaveOutcome {
    output: Output,
    deferred_failure: Option<Failure>,
}

/// The destination of a snapshot.
enum SaveTarget {
    File {
        staging_file: PathBuf,
        /// The directory in which known mount points are recorded.
        known: PathBuf,
        /// Holds the plaintext if the file is encrypted.
        spool: Option<Spool>,
    },
    /// A base backup in an archive.
    Archive(Box<base::ArchiveTarget>),
    /// A single object in object storage.
    Object(Box<object::ObjectTarget>),
}

impl SaveTarget {
    fn new(
        args: &SaveArgs,
        mut pattern: String,
        recipients: &[Recipient],
    ) -> Result<Self, Failure> {
        if args.target.is_none() {
            // etcdbrctl's flags name a folder.
            pattern.push('/');
        }
        let is_url = pattern.contains("://");
        let text = if is_url { expand_date_patterns(&pattern)? } else { pattern.clone() };
        if let Some(archive) = super::access::archive::try_open_archive(&text, &args.store)? {
            if !recipients.is_empty() {
                let message = format!(
                    "cannot set recipients for {text}: it is an archive, and an archive's \
                     encryption is set when it is created"
                );
                return Err(
                    Failure::usage(message).remedy("remove --recipient and --recipients-file")
                );
            }
            rekindle_os::fs::set_private_umask();
            return Ok(Self::Archive(Box::new(base::ArchiveTarget::new(archive, args)?)));
        }
        if let Some((place, point)) = text.rsplit_once('@')
            && !point.contains('/')
            && super::access::archive::try_open_archive(place, &args.store)?.is_some()
        {
            let message =
                format!("cannot save to {text}: it names a restore point of archive {place}");
            return Err(Failure::usage(message)
                .remedy(format!("specify the archive without a restore point: {place}")));
        }
        let spool = Spool::new(args.spool.directory(), "any")?;
        KeyPin::ensure_not_pinned(spool.directory(), &text)?;
        if args.keys.fingerprint.is_some() || args.keys.signing_key.is_some() {
            return Err(Failure::usage(format!(
                "{text} is not an archive, so it has no key fingerprint or signing key"
            ))
            .remedy("remove --fingerprint and --signing-key"));
        }
        let spool =
            (!recipients.is_empty()).then(|| object::spool_for(&pattern, args)).transpose()?;
        match text.strip_prefix("file://") {
            Some(path) => Self::for_file(path, spool, args),
            None if is_url => {
                rekindle_os::fs::set_private_umask();
                Ok(Self::Object(Box::new(object::ObjectTarget::new(&text, &pattern, args)?)))
            }
            None => Self::for_file(&text, spool, args),
        }
    }

    fn for_file(text: &str, spool: Option<Spool>, args: &SaveArgs) -> Result<Self, Failure> {
        let file = resolve_target_file(text)?;
        let known = Spool::new(args.spool.directory(), "any")?.directory().to_owned();
        mounts::check(&known, &file)?;
        Ok(Self::File { staging_file: file, known, spool })
    }

    /// The snapshot with which the new one is compared: the one it replaces, or else the newest of the pattern.
    fn previous(
        &self,
        pattern: &str,
        args: &SaveArgs,
    ) -> Result<Option<PreviousSnapshot>, Failure> {
        let (storage, name) = match self {
            Self::File { staging_file: file, .. } => (Storage::Files, file.display().to_string()),
            Self::Object(object) => (Storage::Objects(object.store.clone()), object.name.clone()),
            Self::Archive(_) => return Ok(None),
        };
        if args.allow_history_loss {
            return Ok(None);
        }
        Ok(PreviousSnapshot::replaced_by(storage, &name)?
            .or_else(|| PreviousSnapshot::newest_in_series(pattern, &args.store)))
    }

    /// The file that receives the stream.
    fn staging_file(&self) -> &Path {
        match self {
            Self::File { staging_file: file, spool: None, .. } => file,
            _ => self.spool().map_or(Path::new(""), |spool| &spool.file),
        }
    }

    /// The staging file, unless the snapshot is written directly to its destination.
    fn spool(&self) -> Option<&Spool> {
        match self {
            Self::File { spool, .. } => spool.as_ref(),
            Self::Archive(place) => Some(&place.spool),
            Self::Object(object) => Some(&object.spool),
        }
    }
}

/// Expands the date fields in a name.
fn expand_date_patterns(text: &str) -> Result<String, Failure> {
    time::fill_pattern(text, jiff::Timestamp::now()).map_err(|fault| {
        Failure::usage(format!("invalid date pattern in \"{text}\": {fault}")).remedy(
            "use % only to start a date field such as %Y, and write %% for a literal percent sign",
        )
    })
}

/// The file that marks a directory as an archive.
const ARCHIVE_MARKER: &str = "archive.json";

/// Expands the date fields in a file name. Refuses a directory, and an existing file that must not
/// be overwritten.
fn resolve_target_file(text: &str) -> Result<PathBuf, Failure> {
    if text.is_empty() || text == "-" {
        return Err(Failure::usage(format!("invalid snapshot file name \"{text}\"")).remedy(
            "specify a file name; a snapshot cannot be written to standard output, because it is \
             verified before it is published",
        ));
    }
    let filled = expand_date_patterns(text)?;
    let path = PathBuf::from(&filled);
    if filled.ends_with('/') || path.is_dir() || path.file_name().is_none() {
        return Err(Failure::usage(format!("{filled} is a directory, but not an archive")).remedy(
            "specify a file name, for example DIR/etcd-%Y%m%dT%H%M%SZ.db, or create an archive in \
             an empty directory with `rekindle archive init`",
        ));
    }
    let folder = path.parent().unwrap_or(Path::new("."));
    if folder.join(ARCHIVE_MARKER).exists() {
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
    match RealDisk.is_locked(path) {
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
async fn discover_members(client: Client) -> Result<Client, Failure> {
    Ok(match client.of_all_members().await {
        Ok(all) => all,
        Err(error) => {
            eprintln!(
                "warning: cannot get the member list, so only the given endpoints are used: \
                       {error}"
            );
            client
        }
    })
}

/// The members that a snapshot can be taken from, best first.
struct SnapshotCandidates {
    members: Vec<(Member, MemberStatus)>,
    /// The snapshot must not be older than this revision.
    min_revision: i64,
}

async fn select_members(
    client: &Client,
    without_quorum: bool,
    timeout: Duration,
) -> Result<SnapshotCandidates, Failure> {
    let min_revision = match client.linearizable_revision().await {
        Ok(revision) => revision,
        Err(error) if without_quorum => {
            eprintln!(
                "warning: the snapshot may be out of date, because a linearizable read failed: \
                 {error}"
            );
            0
        }
        Err(error) => return Err(explain(error)),
    };
    let candidates = query_statuses(client).await;
    for complaint in status_errors(&candidates) {
        eprintln!("warning: {complaint}");
    }
    let picked = snapshot::pick(client, candidates, min_revision, timeout).await;
    let members = picked.map_err(|error| match error {
        NoMemberError::Lagging { .. } => Failure::new(Code::Transient, error.to_string())
            .remedy("list more members in --endpoints, or add --cluster to use all members"),
        NoMemberError::MixedClusters(_) => Failure::usage(error.to_string()),
        NoMemberError::NoneEligible { .. } => Failure::new(Code::Failed, error.to_string()),
    })?;
    Ok(SnapshotCandidates { members, min_revision })
}

/// One attempt to save, from one member.
struct SaveAttempt<'a> {
    resolve_target_file: &'a SaveTarget,
    /// Public keys to encrypt a file or object to; empty for no encryption.
    recipients: &'a [Recipient],
    previous: Option<&'a PreviousSnapshot>,
    min_revision: i64,
    calls: &'a CallRunner,
}

impl SaveAttempt<'_> {
    /// The outer error is a problem with the member, so another member may succeed. The inner error
    /// is any other problem.
    fn save(
        &self,
        (member, member_status): (Member, MemberStatus),
    ) -> Result<Result<SaveOutcome, Failure>, Failure> {
        let role = match member_status.leader == member_status.header.member_id {
            true => "leader",
            false => "follower",
        };
        let version = &member_status.version;
        eprintln!("saving from {} ({role}, etcd {version})", member.endpoint());
        warn_of_version(version);
        if let Some(spool) = self.resolve_target_file.spool()
            && let Err(failure) = spool.check_space(member_status.db_size)
        {
            return Ok(Err(failure));
        }
        let started = Instant::now();
        let mut snapshot = match self.create_file() {
            Ok(snapshot) => snapshot,
            Err(failure) => return Ok(Err(failure)),
        };
        let mut upload = match self.resolve_target_file {
            SaveTarget::Object(object) if self.recipients.is_empty() => Some(object.start_upload()),
            _ => None,
        };
        let received = AtomicU64::new(0);
        let work = || {
            let mut stream = self.calls.wait(member.snapshot())?;
            let sinks = Sinks { snapshot: &mut snapshot, upload: upload.as_mut() };
            let next = move || self.calls.wait(next_batch(&mut stream));
            match receive(next, now, sinks, &received) {
                // Another member would not help with a storage failure.
                Err(ReceiveError::Store(fault)) => Ok(Err(fault.into())),
                received => Ok::<_, Failure>(Ok(received?)),
            }
        };
        let position = || received.load(Ordering::Relaxed);
        let ReceivedSnapshot { digest, crc, state_time: state } =
            match terminal::watching("saving", None, position, work)? {
                Ok(received) => received,
                Err(failure) => return Ok(Err(failure)),
            };
        let streamed = started.elapsed();
        snapshot.flush()?;
        let stream_info = StreamInfo { status: &member_status, crc, taken_at: state };
        let (checked, base) = match self.resolve_target_file {
            SaveTarget::Archive(place) => {
                match self.add_to_archive(place, snapshot.part(), &stream_info)? {
                    Ok((checked, base)) => (checked, Some(base)),
                    Err(failure) => return Ok(Err(failure)),
                }
            }
            _ => (self.check(&mut snapshot)?, None),
        };
        if base.is_none() {
            self.calls.check_interrupted()?;
        }
        let endpoint = member.endpoint().to_string();
        let version = member_status.version;
        let size = received.into_inner();
        let saved = SavedSnapshot {
            digest,
            checked,
            size,
            stream_duration: streamed,
            endpoint,
            role,
            version,
        };
        Ok(match base {
            Some(base) => Ok(SaveOutcome {
                output: base.output(&saved),
                deferred_failure: base.contradiction(),
            }),
            None => self.publish(UnpublishedSnapshot { snapshot, upload, crc }, saved),
        })
    }

    /// Creates the file and its parent directories.
    fn create_file(&self) -> Result<NewSnapshot<'static>, Failure> {
        let missing = missing_directories(self.resolve_target_file.staging_file());
        let begin = match self.resolve_target_file.spool() {
            None => NewSnapshot::create,
            Some(_) => NewSnapshot::passing,
        };
        let snapshot = begin(&RealDisk, self.resolve_target_file.staging_file())?;
        for directory in missing {
            eprintln!("created directory {}", directory.display());
        }
        Ok(snapshot)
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
        let judge = |checked: &CheckedSnapshot| self.validate(checked);
        place.add_base(part, &origin, stream_info.crc, &judge, self.calls.stop())
    }

    /// Verifies the entire file while it is synced to disk.
    fn check(&self, snapshot: &mut NewSnapshot<'_>) -> Result<CheckedSnapshot, Failure> {
        let part = snapshot.part().to_owned();
        let (checked, synced) = std::thread::scope(|threads| {
            let checked = threads.spawn(|| check_snapshot_file(&part));
            let synced = match self.resolve_target_file.spool() {
                None => snapshot.sync(),
                // A staging file needs no sync, because it is removed once the backup is stored.
                Some(_) => Ok(()),
            };
            let panicked = |_| {
                Err(Failure::new(
                    Code::Failed,
                    "internal error: the thread that verifies the snapshot panicked",
                ))
            };
            (checked.join().unwrap_or_else(panicked), synced)
        });
        synced?;
        let checked = checked.map_err(member_failure)?;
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
    let message = format!("the member's database is corrupt, and so is its snapshot: {first}");
    Failure::new(Code::BadData, message).remedy(
        "save from another member (--endpoints), and replace the corrupt member; the snapshot was \
         discarded",
    )
}

fn check_snapshot_file(part: &Path) -> Result<CheckedSnapshot, Failure> {
    let source = FileSource::open(part)
        .map_err(|error| Failure::io("opening", part, &error))?
        .reading_ahead();
    let backend = Backend::open(source)?;
    // Computing the key count this way needs constant memory.
    Ok(CheckedSnapshot { status: backend.status(KeyCount::Reckoned)?, facts: backend.facts()? })
}

fn warn_of_version(version: &str) {
    for advisory in Version::parse(version).into_iter().flat_map(advisories) {
        eprintln!("warning: etcd {version}: {} ({})", advisory.text, advisory.reference);
    }
}

/// A snapshot that was received and verified.
struct SavedSnapshot {
    digest: Sha256Digest,
    checked: CheckedSnapshot,
    /// File size in bytes.
    size: u64,
    stream_duration: Duration,
    endpoint: String,
    role: &'static str,
    version: String,
}

impl SavedSnapshot {
    fn output(&self, target: String) -> Output {
        let status = &self.checked.status;
        let simple = format!("Snapshot saved at {target}\nServer version {}", self.version);
        let mut out = Output { simple, ..Output::default() };
        out.add("file", "File", target.clone());
        out.add("revision", "Revision", self.checked.facts.revision().get());
        out.add("totalKey", "Keys", status.live_keys);
        out.add("records", "Records", status.records);
        out.add("totalSize", "Size", status.total_size);
        out.add("inUse", "Bytes in use", status.report.usage.in_use_bytes());
        out.add("fileSize", "File size", self.size);
        out.add("sha256", "SHA-256", self.digest.to_string());
        out.add("hash", "Hash", status.hash);
        out.add("endpoint", "Endpoint", self.endpoint.clone());
        out.add("role", "Role", self.role);
        out.add("etcdVersion", "Etcd version", self.version.clone());
        let rate = self.size as f64 / self.stream_duration.as_secs_f64().max(1e-9);
        out.text = text::key_value_lines(&[
            ("saved", target),
            ("revision", self.checked.facts.revision().to_string()),
            ("keys", self.keys_line()),
            (
                "size",
                format!(
                    "{} ({} in use), received at {}/s",
                    text::format_bytes(self.size),
                    text::format_bytes(status.report.usage.in_use_bytes()),
                    text::format_bytes(rate as u64)
                ),
            ),
            ("SHA-256", format!("{} (verified)", self.digest)),
            ("hash", format!("{:08x}", status.hash)),
            ("integrity", self.checker_line()),
            ("etcd", format!("{}, {} {}", self.version, self.role, self.endpoint)),
        ]);
        out
    }

    fn keys_line(&self) -> String {
        let records = group_digits(self.checked.status.records);
        match self.checked.status.live_keys {
            Some(keys) => format!("{} ({records} key versions)", group_digits(keys)),
            None => format!("{records} key versions (a compaction is in progress)"),
        }
    }

    fn checker_line(&self) -> String {
        match self.checked.status.report.findings_total {
            0 => INTACT_MESSAGE.to_owned(),
            count => format!(
                "all keys and values are intact, but the database's internal metadata has {} \
                 error(s); the first is: {}",
                group_digits(count),
                self.checked
                    .status
                    .report
                    .findings
                    .first()
                    .map(ToString::to_string)
                    .unwrap_or_default()
            ),
        }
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
