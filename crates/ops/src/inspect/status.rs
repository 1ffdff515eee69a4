//! Reports a source's contents and checks its integrity.

use crate::runtime::context::Context;
use crate::runtime::error::{Failure, FailureKind};
use crate::runtime::options::{ReadKeyOptions, SpoolOptions, StorageOptions};
use crate::runtime::outcome::Outcome;
use crate::runtime::report::{Field, Output, Report, Tone};
use crate::runtime::text::{self, group_digits};
use crate::runtime::time::format_time;
use crate::source::{
    AppliedState, AuthPolicy, LengthFault, Source, SourceKind, SourceOptions, WalSummary,
};
use clap::Args;
use rekindle_bolt::Usage;
use rekindle_etcd::digest::Sha256Digest;
use rekindle_etcd::wal::Ending;
use rekindle_etcd::{AlarmKind, Boots, BucketUse, Error, Facts, KeyCount, Line, Member, Status};
use rekindle_os::text::escape_controls;
use rekindle_protocol::exit::Code;
use serde::Serialize;
use std::path::PathBuf;
use std::sync::atomic::AtomicBool;

/// The inputs of [`status`].
#[derive(Clone, Debug, Default, Args)]
pub struct StatusOptions {
    /// Snapshot file (- for standard input), db file, backup folder, data directory of a stopped
    /// member, or ARCHIVE[@POINT].
    #[arg(required_unless_present = "storage_provider")]
    pub source: Option<PathBuf>,
    /// The staging directory for downloads.
    #[command(flatten)]
    pub spool: SpoolOptions,
    /// Settings for object storage.
    #[command(flatten)]
    pub store: StorageOptions,
    /// Also verify the snapshot's SHA-256 checksum. This reads the file again, and is the only
    /// check that covers the bytes of values. Exit code 3 if the file has no checksum.
    #[arg(long)]
    pub verify_hash: bool,
    /// WAL directory of the member, if it is outside the data directory.
    #[arg(long, value_name = "DIR")]
    pub wal_dir: Option<PathBuf>,
    /// Keys for an encrypted backup.
    #[command(flatten)]
    pub keys: ReadKeyOptions,
}

/// The etcd release series for which compatibility is reported.
const RELEASE_LINES: [Line; 4] = [Line::V3_4, Line::V3_5, Line::V3_6, Line::V3_7];

/// The integrity check's result text if it finds no problem.
pub(crate) const INTACT_MESSAGE: &str = "OK: no corruption found in the database's structure";

/// Checks and describes a source. The status is an error if the source is corrupt.
///
/// # Errors
/// The source cannot be opened or read.
pub fn status(context: &Context, options: &StatusOptions) -> Result<Outcome, Failure> {
    let path = options.store.source_path(options.source.as_deref())?;
    let (store, keys) = (&options.store, &options.keys);
    let access = SourceOptions {
        store,
        spool: options.spool.directory(),
        keys,
        point: None,
        auth_policy: AuthPolicy::Unchecked,
    };
    let source =
        Source::open_any(context, &path, options.wal_dir.as_deref(), &access)?.with_read_ahead();
    if options.verify_hash && matches!(source.kind, SourceKind::DataDir(_)) {
        let message =
            format!("{} is a data directory, which has no SHA-256 to verify", path.display());
        return Err(Failure::usage(message).remedy("run the command without --verify-hash"));
    }
    let digest = verify_hash(&source, options.verify_hash);
    let backend = source.backend()?;
    let at = |error: Error| Failure::from(error).with_path(&source.path);
    let status = match source.records()? {
        Some(mut records) => backend.status_of(&mut records, KeyCount::Remembered)?,
        None => backend.status(KeyCount::Remembered).map_err(at)?,
    };
    // Unreadable metadata buckets are one more finding; the rest of the report is still useful.
    let facts = backend.facts();
    let length_fault = unusable_length(&source, backend.db().page_size());
    if let Some(extra) = source.extra_bytes_error().filter(|_| length_fault.is_none()) {
        context.warn(format!("{}; {}", extra.message, extra.remedy_text()));
    }
    let report = StatusReport {
        source: &source,
        status: &status,
        facts: &facts,
        digest: &digest,
        length_fault,
    };
    Ok(Outcome { report: Output::of(&report), status: report.ensure_intact() })
}

/// The fault of a file that does not consist of whole pages.
fn unusable_length(source: &Source, page_size: usize) -> Option<LengthFault> {
    source.length_fault().filter(|_| !source.has_whole_pages(page_size))
}

/// The result of the hash check, if it was requested. A missing hash is a failure. A
/// base backup has digests of its own.
fn verify_hash(source: &Source, is_requested: bool) -> Option<Result<Sha256Digest, Failure>> {
    if let Some(extra) = source.extra_bytes_error().filter(|_| is_requested) {
        return Some(Err(extra));
    }
    if is_requested && source.require_hash().is_err() {
        let message = "cannot verify the SHA-256 checksum, because the file has none: it is a db file or a \
             truncated snapshot";
        return Some(Err(Failure::new(Code::BadData, message)));
    }
    let is_snapshot = matches!(source.kind, SourceKind::Snapshot(_));
    (is_requested && is_snapshot).then(|| source.verify_digest(&AtomicBool::new(false)))
}

/// Fails if the integrity check finds any corruption in `source`.
pub(crate) fn ensure_intact(source: &Source) -> Result<(), Failure> {
    let backend = source.backend()?;
    let status = backend.status(KeyCount::Computed);
    let status = status.map_err(|error| Failure::from(error).with_path(&source.path))?;
    let (facts, length_fault) =
        (backend.facts(), unusable_length(source, backend.db().page_size()));
    StatusReport { source, status: &status, facts: &facts, digest: &None, length_fault }
        .ensure_intact()
}

struct StatusReport<'a> {
    source: &'a Source,
    status: &'a Status,
    facts: &'a Result<Facts, Error>,
    digest: &'a Option<Result<Sha256Digest, Failure>>,
    length_fault: Option<LengthFault>,
}

impl StatusReport<'_> {
    /// All problems found, one line each.
    fn findings(&self) -> Vec<String> {
        let status = self.status;
        let mut findings: Vec<_> = self.length_fault.iter().map(ToString::to_string).collect();
        findings.extend(status.report.findings.iter().map(ToString::to_string));
        findings.extend(status.record_damage.iter().map(ToString::to_string));
        findings.extend(self.facts.as_ref().err().map(ToString::to_string));
        if let Some(Err(failure)) = self.digest {
            findings.push(failure.message.clone());
        }
        findings
    }

    /// The failure for an intact snapshot whose only problem is the data that follows it.
    fn only_extra_bytes(&self) -> Option<Failure> {
        let is_intact = self.status.report.findings_total + self.status.record_damage_total == 0;
        self.source.extra_bytes_error().filter(|_| is_intact && self.facts.is_ok())
    }

    /// Fails with [`Code::BadData`] if any corruption was found.
    fn ensure_intact(&self) -> Result<(), Failure> {
        let count = self.status.report.findings_total
            + self.status.record_damage_total
            + u64::from(self.length_fault.is_some())
            + u64::from(self.facts.is_err())
            + u64::from(matches!(self.digest, Some(Err(_))));
        if count == 0 {
            return Ok(());
        }
        if let Some(failure) = self.only_extra_bytes() {
            return Err(failure);
        }
        let first = self.findings().into_iter().next().unwrap_or_default();
        let message = format!(
            "the database is corrupt (problems found: {}); first problem: {first}",
            group_digits(count)
        );
        let failure = Failure::new(Code::BadData, message).with_path(&self.source.path);
        let is_lossless = self.status.report.content_damage == 0
            && self.status.record_damage_total == 0
            && self.length_fault.is_none()
            && self.facts.is_ok()
            && !matches!(self.digest, Some(Err(_)));
        Err(if is_lossless {
            failure.remedy(
                "restore from this backup as usual: all its keys and values are readable, and the \
                 restore builds a valid database",
            )
        } else if count == 1 && self.digest.is_some() && self.source.require_hash().is_err() {
            Failure::new(Code::BadData, first).with_path(&self.source.path).remedy(
                "fetch the snapshot again; to check only the structure of a db file, omit --verify-hash",
            )
        } else {
            failure
                .of_kind(FailureKind::CorruptDatabase)
                .remedy("take a new backup or use another backup, and do not rely on this one")
        })
    }

    fn is_base(&self) -> bool {
        matches!(self.source.kind, SourceKind::Base(_))
    }

    /// The storage version, as etcdutl prints it.
    fn version(&self) -> String {
        let storage = self.facts.as_ref().ok().and_then(|facts| facts.marks.storage);
        storage.map(|version| version.to_string()).unwrap_or_default()
    }

    fn digest_state(&self) -> &'static str {
        match (&self.source.kind, self.digest) {
            (SourceKind::Snapshot(_), None) => "not compared",
            (SourceKind::Snapshot(_), Some(Ok(_))) => "good",
            (SourceKind::Snapshot(_), Some(Err(_))) => "bad",
            _ => "none",
        }
    }

    /// The size of the file. A base backup has no file and no pages.
    fn size(&self) -> String {
        if self.is_base() { "-".to_owned() } else { text::format_bytes(self.status.total_size) }
    }

    fn wal_json(&self, log: &WalSummary) -> WalJson {
        let if_found = |number: u64| (log.segments > 0).then_some(number);
        WalJson {
            wal_segments: if_found(log.segments as u64),
            wal_term: if_found(log.state.hard_state.term.0),
            wal_commit: if_found(log.state.hard_state.commit.0),
            wal_beyond: if_found(self.unapplied_entries(log)),
        }
    }

    fn unapplied_entries(&self, log: &WalSummary) -> u64 {
        let applied = self.facts.as_ref().ok().and_then(|facts| facts.consistent_index);
        log.state.beyond(applied.unwrap_or_default())
    }

    fn size_line(&self, size: &str) -> String {
        if let SourceKind::Base(base) = &self.source.kind {
            let bytes = text::format_bytes(base.max_size().1);
            let at_most = if !base.is_exactly_base() { "at most " } else { "" };
            return format!("{at_most}{bytes} of keys and values");
        }
        let usage = &self.status.report.usage;
        format!(
            "{size}: {} in use, {} free, page size {} bytes",
            text::format_bytes(usage.in_use_bytes()),
            text::format_bytes(usage.free_bytes()),
            usage.page_size
        )
    }

    /// The `source` value in output for programs, which must not change.
    fn source_field(&self) -> String {
        match self.length_fault {
            Some(LengthFault::Truncated { .. }) => "snapshot or db file that was cut".to_owned(),
            Some(_) => "snapshot or db file with extra bytes".to_owned(),
            None => self.source.status_field(),
        }
    }

    fn source_line(&self) -> String {
        match self.source.length_fault() {
            Some(LengthFault::Truncated { .. }) => {
                return "truncated snapshot or db file".to_owned();
            }
            Some(LengthFault::Unexplained { .. }) => {
                return "snapshot or db file of unexpected size".to_owned();
            }
            Some(LengthFault::ExtraBytes { .. }) => return self.source.describe(),
            None => {}
        }
        let digest = match (&self.source.kind, self.digest) {
            (SourceKind::Snapshot(_), None) => {
                ", SHA-256 present but not verified (use --verify-hash)"
            }
            (SourceKind::Snapshot(_), Some(Ok(_))) => ", SHA-256 verified",
            (SourceKind::Snapshot(_), Some(Err(_))) => ", SHA-256 MISMATCH",
            (SourceKind::Database, _) => {
                "\nwarning: the integrity of this file cannot be verified; it is not a valid \
                 backup if it was copied while etcd was running"
            }
            (SourceKind::DataDir(_) | SourceKind::Base(_), _) => "",
        };
        format!("{}{digest}", self.source.describe())
    }

    fn checker_lines(&self) -> String {
        let findings = self.findings();
        if self.only_extra_bytes().is_some() {
            return "the snapshot itself is intact, and matches its SHA-256".to_owned();
        }
        if findings.is_empty() {
            // The checker validates the page structure, not the contents of values.
            let unproven = match (&self.source.kind, self.digest) {
                (SourceKind::Snapshot(_), None) => {
                    "\nthe values of the keys were not checked for corruption. To check them, add \
                     --verify-hash"
                }
                _ => "",
            };
            if self.is_base() {
                return "OK: no corruption found, and all checksums match".to_owned();
            }
            return format!("{INTACT_MESSAGE}{unproven}");
        }
        let shown = 10;
        let mut lines = vec![format!("CORRUPT: {} found", text::count(findings.len(), "problem"))];
        lines.extend(findings.iter().take(shown).cloned());
        if findings.len() > shown {
            lines
                .push(format!("and {} more; use -w json to list them all", findings.len() - shown));
        }
        lines.join("\n")
    }

    /// Number of live keys. Reports that are printed use `KeyCount::Remembered`, which always
    /// provides it.
    fn live_keys(&self) -> u64 {
        self.status.live_keys.unwrap_or_default()
    }

    fn kubernetes_line(&self) -> String {
        let share = &self.status.kubernetes;
        let records = self.status.records.max(1);
        format!(
            "{}, {} ({} %), {}",
            text::count(share.live_keys.unwrap_or_default(), "key"),
            text::count(share.records, "key version"),
            share.records * 100 / records,
            text::format_bytes(share.bytes)
        )
    }

    fn wal_line(&self, log: &WalSummary) -> String {
        if log.segments == 0 {
            return "not found in this directory; set --wal-dir".to_owned();
        }
        let state = &log.state;
        let mut line = format!(
            "{}, term {}, committed at least up to index {}",
            text::count(log.segments, "file"),
            state.hard_state.term,
            state.hard_state.commit
        );
        let applied = self.facts.as_ref().map(AppliedState::of);
        let fault = log.fault(&applied.unwrap_or_default());
        match self.unapplied_entries(log) {
            0 if fault.is_some() => {}
            0 => line += "; all entries are applied to the database",
            beyond => {
                line += &format!(
                    "\nwarning: the database lacks {}, which may include acknowledged writes. \
                     etcd applies the WAL at startup. To see how much of it a restore from this \
                     directory would apply, run `rekindle restore` with --dry-run",
                    text::count(beyond, "WAL entry")
                );
            }
        }
        if let Some(fault) = fault {
            line += &format!("\nwarning: {fault}");
        } else if let Ending::Torn(torn) = &log.ending {
            line += &format!("\n{torn}; etcd discards it at startup");
        }
        line
    }
}

impl Report for StatusReport<'_> {
    const FIELDS: &'static [Field] = &[
        ("hash", "Hash"),
        ("revision", "Revision"),
        ("totalKey", "Keys"),
        ("totalSize", "Size"),
        ("version", "Version"),
        ("records", "Records"),
        ("erasedRecords", "Erased records"),
        ("tombstones", "Tombstones"),
        ("pairs", "Pairs in all buckets"),
        ("pageSize", "Page size"),
        ("inUse", "Bytes in use"),
        ("free", "Bytes free"),
        ("kubernetesKeys", "Kubernetes keys"),
        ("kubernetesBytes", "Kubernetes bytes"),
        ("source", "Source"),
        ("entry", "Entry"),
        ("sha256", "SHA-256"),
        ("sha256Compared", "SHA-256 compared"),
        ("compactRevision", "Compact revision"),
        ("scheduledCompactRevision", "Scheduled compaction"),
        ("finishedCompactRevision", "Finished compaction"),
        ("consistentIndex", "Raft index"),
        ("term", "Raft term"),
        ("clusterVersion", "Cluster version"),
        ("authEnabled", "Auth enabled"),
        ("walSegments", "WAL segments"),
        ("walTerm", "WAL term"),
        ("walCommit", "WAL commit"),
        ("walBeyond", "Entries not in the db"),
        ("sound", "Sound"),
    ];

    fn json(&self) -> impl Serialize {
        let status = self.status;
        let usage = (!self.is_base()).then_some(&status.report.usage);
        let findings = self.findings();
        StatusJson {
            hash: status.hash,
            revision: status.revision.get(),
            total_key: status.live_keys,
            total_size: usage.map(|_| status.total_size),
            version: self.version(),
            records: status.records,
            erased_records: match &self.source.kind {
                SourceKind::Base(point) if point.base.erased > 0 => Some(point.base.erased),
                _ => None,
            },
            tombstones: status.tombstones,
            pairs: status.pairs(),
            page_size: usage.map(|usage| usage.page_size),
            in_use: usage.map(Usage::in_use_bytes),
            free: usage.map(Usage::free_bytes),
            kubernetes_keys: status.kubernetes.live_keys,
            kubernetes_bytes: status.kubernetes.bytes,
            source: self.source_field(),
            entry: self.source.bundle_entry.clone(),
            backup_time: self.source.taken_at.map(format_time),
            sha256: self.digest_state(),
            sha256_compared: matches!(self.digest_state(), "good" | "bad"),
            facts: self.facts.as_ref().ok().map(facts_json),
            wal: match &self.source.kind {
                SourceKind::DataDir(log) => Some(self.wal_json(log)),
                _ => None,
            },
            sound: findings.is_empty(),
            findings,
            buckets: status.buckets.iter().map(bucket_json).collect(),
        }
    }

    fn text(&self) -> String {
        let size = self.size();
        let status = self.status;
        let header = ["HASH", "REVISION", "TOTAL KEYS", "TOTAL SIZE", "VERSION"];
        let row = vec![
            format!("{:08x}", status.hash),
            status.revision.to_string(),
            self.live_keys().to_string(),
            size.clone(),
            self.version(),
        ];
        let mut rows = vec![
            ("source", self.source_line()),
            ("integrity", self.checker_lines()),
            ("size", self.size_line(&size)),
            (
                "key versions",
                format!(
                    "{} ({})",
                    group_digits(status.records),
                    text::count(status.tombstones, "deletion")
                ),
            ),
        ];
        if status.kubernetes.records > 0 {
            rows.push(("kubernetes", self.kubernetes_line()));
        }
        if let Ok(facts) = self.facts {
            rows.extend(fact_lines(facts));
        }
        if let SourceKind::DataDir(log) = &self.source.kind {
            rows.push(("WAL", self.wal_line(log)));
        }
        let buckets: Vec<_> = status
            .buckets
            .iter()
            .map(|bucket| {
                let name = String::from_utf8_lossy(&bucket.name).into_owned();
                vec![name, group_digits(bucket.pairs), text::format_bytes(bucket.bytes)]
            })
            .collect();
        text::table(&header, &[row])
            + &text::key_value_lines(&rows)
            + &text::table(&["BUCKET", "ENTRIES", "SIZE"], &buckets)
    }

    fn simple(&self) -> String {
        let Status { hash, revision, .. } = self.status;
        format!("{hash:08x}, {revision}, {}, {}, {}", self.live_keys(), self.size(), self.version())
    }

    fn highlights(&self) -> Vec<(String, Tone)> {
        vec![("OK".to_owned(), Tone::Good), ("CORRUPT".to_owned(), Tone::Bad)]
    }
}

/// The first five keys are those of `etcdutl snapshot status`.
#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct StatusJson {
    hash: u32,
    revision: i64,
    total_key: Option<u64>,
    total_size: Option<u64>,
    version: String,
    records: u64,
    #[serde(skip_serializing_if = "Option::is_none")]
    erased_records: Option<u64>,
    tombstones: u64,
    pairs: u64,
    page_size: Option<u64>,
    in_use: Option<u64>,
    free: Option<u64>,
    kubernetes_keys: Option<u64>,
    kubernetes_bytes: u64,
    source: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    entry: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    backup_time: Option<String>,
    sha256: &'static str,
    sha256_compared: bool,
    /// Absent if the metadata buckets are unreadable.
    #[serde(flatten)]
    facts: Option<FactsJson>,
    /// Present only for a data directory.
    #[serde(flatten)]
    wal: Option<WalJson>,
    sound: bool,
    findings: Vec<String>,
    buckets: Vec<BucketJson>,
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct FactsJson {
    compact_revision: i64,
    scheduled_compact_revision: i64,
    finished_compact_revision: i64,
    consistent_index: Option<u64>,
    term: Option<u64>,
    cluster_version: Option<String>,
    auth_enabled: bool,
    boots_on: Vec<String>,
    members: Vec<MemberJson>,
    alarms: Vec<AlarmJson>,
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct MemberJson {
    id: String,
    name: String,
    #[serde(rename = "peerURLs")]
    peer_urls: Vec<String>,
    #[serde(rename = "clientURLs")]
    client_urls: Vec<String>,
    is_learner: bool,
}

#[derive(Serialize)]
struct AlarmJson {
    #[serde(rename = "memberID")]
    member_id: String,
    alarm: String,
}

/// The values are null if the WAL is in another directory.
#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
#[allow(clippy::struct_field_names, reason = "the names are JSON keys")]
struct WalJson {
    wal_segments: Option<u64>,
    wal_term: Option<u64>,
    wal_commit: Option<u64>,
    wal_beyond: Option<u64>,
}

#[derive(Serialize)]
struct BucketJson {
    name: String,
    pairs: u64,
    bytes: u64,
}

fn bucket_json(bucket: &BucketUse) -> BucketJson {
    let name = String::from_utf8_lossy(&bucket.name).into_owned();
    BucketJson { name, pairs: bucket.pairs, bytes: bucket.bytes }
}

/// The revision, or -1 if there is none, as etcd reports it.
fn revision_or_minus_one(revision: Option<rekindle_etcd::Revision>) -> i64 {
    revision.map_or(-1, rekindle_etcd::Revision::get)
}

fn facts_json(facts: &Facts) -> FactsJson {
    let boots_on = RELEASE_LINES.iter().filter(|line| facts.marks.boots_on(**line) == Boots::Yes);
    let members = facts.members.iter().map(|member| MemberJson {
        id: member.id.to_string(),
        name: member.name.clone(),
        peer_urls: member.peer_urls.clone(),
        client_urls: member.client_urls.clone(),
        is_learner: member.is_learner,
    });
    let alarms = facts.alarms.iter().map(|alarm| AlarmJson {
        member_id: alarm.member.to_string(),
        alarm: alarm_name(alarm.kind),
    });
    FactsJson {
        compact_revision: revision_or_minus_one(facts.compaction.revision()),
        scheduled_compact_revision: revision_or_minus_one(facts.compaction.scheduled),
        finished_compact_revision: revision_or_minus_one(facts.compaction.finished),
        consistent_index: facts.consistent_index.map(|index| index.0),
        term: facts.term.map(|term| term.0),
        cluster_version: facts.marks.cluster.map(|version| version.to_string()),
        auth_enabled: facts.auth.enabled,
        boots_on: boots_on.map(ToString::to_string).collect(),
        members: members.collect(),
        alarms: alarms.collect(),
    }
}

/// The name under which etcd reports an alarm.
pub(crate) fn alarm_name(kind: AlarmKind) -> String {
    match kind {
        AlarmKind::NoSpace => "NOSPACE".to_owned(),
        AlarmKind::Corrupt => "CORRUPT".to_owned(),
        AlarmKind::Other(other) => other.to_string(),
    }
}

/// Describes which etcd version wrote the source, and which versions can start on it.
pub(crate) fn compatibility_line(facts: &Facts) -> String {
    let on = |boots| {
        let lines = RELEASE_LINES.iter().filter(|line| facts.marks.boots_on(**line) == boots);
        lines.map(ToString::to_string).collect::<Vec<_>>().join(", ")
    };
    let mut line = match facts.marks.written_by() {
        Some(old) if old < Line::V3_4 => {
            return format!("data written by etcd {old}; restoring it is untested");
        }
        Some(writer) => {
            format!("data written by etcd {writer}; usable with etcd {}", on(Boots::Yes))
        }
        None => format!(
            "the data does not record its etcd version; usable with etcd {}",
            on(Boots::Yes)
        ),
    };
    let refused = on(Boots::No);
    if !refused.is_empty() {
        line += &format!("; not usable with etcd {refused}");
    }
    line
}

fn fact_lines(facts: &Facts) -> Vec<(&'static str, String)> {
    let compaction = match (facts.compaction.revision(), facts.compaction.finished) {
        (None, _) => "never".to_owned(),
        (Some(compact), finished) if finished == Some(compact) => {
            format!("up to revision {compact}")
        }
        (Some(compact), _) => format!("up to revision {compact} (unfinished)"),
    };
    let mut rows = vec![("etcd", compatibility_line(facts)), ("compacted", compaction)];
    if let Some(index) = facts.consistent_index {
        let term = facts.term.map(|term| format!(", term {term}")).unwrap_or_default();
        rows.push(("raft", format!("index {index}{term}")));
    }
    let member = |member: &Member| {
        let learner = if member.is_learner { " (learner)" } else { "" };
        let line = format!("{} {} {}{learner}", member.id, member.name, member.peer_urls.join(","));
        escape_controls(&line).into_owned()
    };
    let members: Vec<_> = facts.members.iter().map(member).collect();
    if !members.is_empty() {
        rows.push(("members", members.join("\n")));
    }
    if facts.auth.enabled {
        rows.push(("auth", "enabled".to_owned()));
    }
    let alarms: Vec<_> = facts
        .alarms
        .iter()
        .map(|alarm| format!("{} on member {}", alarm_name(alarm.kind), alarm.member))
        .collect();
    if !alarms.is_empty() {
        rows.push(("alarms", alarms.join("\n")));
    }
    if let Some(downgrade) = facts.downgrade.as_ref().filter(|downgrade| downgrade.enabled) {
        rows.push(("downgrade", format!("in progress, to etcd {}", downgrade.target)));
    }
    rows
}
