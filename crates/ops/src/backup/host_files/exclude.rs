//! Recognises the files that are never saved: logs, programs, etcd's data and Rekindle's own secrets.

use super::needs::paths::is_log;
use super::tree::file_name;
use crate::backup::init::DEFAULT_CONFIG_PATH;
use crate::runtime::configured;
use crate::runtime::context::Context;
use rekindle_archive::format::files::MAX_FILES_BYTES;
use rekindle_config::Config;
use rekindle_etcd::header::has_magic;
use rekindle_import::{UnpackError, Unpacked, unpack};
use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io::{self, Read};
use std::path::{Path, PathBuf};

/// Number of bytes by which the contents of a file are recognised.
const HEAD_BYTES: u64 = 4096;
/// How the lines of Rekindle's private keys and signing keys start.
const KEY_PREFIXES: [&[u8]; 2] = [b"AGE-SECRET-KEY-1", b"REKINDLE-SIGNING-KEY-"];

/// The reason why a path is left out on purpose.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Exclusion {
    Log,
    Special,
    Executable,
    EtcdData,
    OwnSecret,
    OwnData,
    OldRevision,
}

impl Exclusion {
    pub(super) fn describe(self) -> &'static str {
        match self {
            Self::Log => "a log",
            Self::Special => "a socket, pipe or device",
            Self::Executable => "an executable",
            Self::EtcdData => "a copy of etcd's data",
            Self::OwnSecret => "a key or credential of Rekindle",
            Self::OwnData => "an archive or the agent's state",
            Self::OldRevision => "an old revision of a static pod",
        }
    }

    /// Whether the backup names the path. The other kinds come and go, which must not cause a save.
    pub(super) fn is_recorded(self) -> bool {
        !matches!(self, Self::Log | Self::Special | Self::OldRevision)
    }
}

/// Why a path is a candidate for the backup.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Interest {
    /// A component needs it.
    Needed,
    /// It was requested by name.
    Listed,
    /// A component may use it.
    Used,
    /// It is in a requested directory.
    Found,
}

/// The paths that are left out for another reason than their contents. All are canonical.
#[derive(Debug, Default)]
pub(super) struct Exclusions {
    pub logs: BTreeSet<PathBuf>,
    pub old_revisions: BTreeSet<PathBuf>,
    secrets: BTreeSet<PathBuf>,
    state_dirs: BTreeSet<PathBuf>,
}

/// The given configuration and this host's default one, with their paths.
pub(super) fn host_configs(context: &Context) -> impl Iterator<Item = (&Path, Config)> {
    let given = context.config().map(|(_, path)| path);
    let paths = context.host_configs().iter().map(PathBuf::as_path).chain(given);
    paths.filter_map(|path| Some((path, configured::read(path).ok()?)))
}

impl Exclusions {
    /// Excludes the secrets and the state of the given configuration and of this host's default one.
    pub(super) fn new(context: &Context) -> Self {
        let mut this = Self::default();
        host_configs(context).for_each(|(path, config)| this.add_config(path, &config));
        this
    }

    fn add_config(&mut self, path: &Path, config: &Config) {
        // A variable such as GOOGLE_APPLICATION_CREDENTIALS names a file with credentials.
        let variables = config.stores().flat_map(|store| store.variables.values());
        let literals = variables.filter(|value| value.file().is_none());
        let named: Vec<_> = literals.filter_map(|value| value.reveal(&|_| None).ok()).collect();
        let named = named.iter().map(Path::new).filter(|path| path.is_absolute());
        let own = config.has_secrets().then_some(path);
        let secrets = config.secret_files().into_iter().chain(named).chain(own);
        self.secrets.extend(secrets.filter_map(|path| fs::canonicalize(path).ok()));
        self.state_dirs.extend(fs::canonicalize(&config.state));
    }

    pub(super) fn of_directory(&self, path: &Path) -> Option<Exclusion> {
        let is_archive =
            rekindle_archive::is_archive_directory(path) && path.join("timelines").is_dir();
        if self.old_revisions.contains(path) {
            Some(Exclusion::OldRevision)
        } else if self.state_dirs.contains(path) || is_archive {
            Some(Exclusion::OwnData)
        } else {
            is_member_directory(path).then_some(Exclusion::EtcdData)
        }
    }

    /// Examines a regular file of `bytes` bytes.
    pub(super) fn of_file(
        &self,
        path: &Path,
        bytes: u64,
        interest: Interest,
    ) -> io::Result<Option<Exclusion>> {
        if interest > Interest::Needed && (self.secrets.contains(path) || is_own_file(path)) {
            return Ok(Some(Exclusion::OwnSecret));
        }
        if interest > Interest::Listed && (self.logs.contains(path) || is_log(path)) {
            return Ok(Some(Exclusion::Log));
        }
        let head = read_head(path)?;
        let is_key = |line: &[u8]| KEY_PREFIXES.iter().any(|prefix| line.starts_with(prefix));
        // etcd preallocates its next WAL segment under such a name.
        let is_unused_segment =
            ["0.tmp", "1.tmp"].contains(&file_name(path)) && head.iter().all(|byte| *byte == 0);
        Ok(
            if has_magic(&head) || is_wal(&head) || is_unused_segment || is_packed_data(path, bytes)
            {
                Some(Exclusion::EtcdData)
            } else if interest != Interest::Listed && head.starts_with(b"\x7fELF") {
                Some(Exclusion::Executable)
            } else if interest > Interest::Needed && head.split(|byte| *byte == b'\n').any(is_key) {
                Some(Exclusion::OwnSecret)
            } else {
                None
            },
        )
    }
}

/// Whether `path` is beside the default configuration, where `init` puts keys and credentials, and
/// is not a configuration, a unit or a certificate.
fn is_own_file(path: &Path) -> bool {
    let is_public =
        [".yaml", ".service", ".conf", ".crt"].iter().any(|it| file_name(path).ends_with(it));
    path.parent() == Path::new(DEFAULT_CONFIG_PATH).parent() && !is_public
}

fn read_head(path: &Path) -> io::Result<Vec<u8>> {
    let mut head = Vec::new();
    File::open(path)?.take(HEAD_BYTES).read_to_end(&mut head)?;
    Ok(head)
}

/// Whether `head` is the start of a WAL segment: a short frame with a record of the type CRC.
fn is_wal(head: &[u8]) -> bool {
    matches!(head, [4..=8, 0, 0, 0, 0, 0, 0, _, 0x08, 0x04, 0x10, ..])
}

/// Whether `path` is laid out like etcd's `member` directory, has a database in it, and nothing else.
fn is_member_directory(path: &Path) -> bool {
    let database = path.join("snap/db");
    let has_database = database.is_file() && read_head(&database).is_ok_and(|it| has_magic(&it));
    let is_part = |entry: fs::DirEntry| entry.file_name() == "snap" || entry.file_name() == "wal";
    has_database && fs::read_dir(path).is_ok_and(|entries| entries.flatten().all(is_part))
}

/// Whether `path` is a compressed database, or a tar or zip file that contains one. A file above
/// the size limit is left out in any case, and is not examined.
fn is_packed_data(path: &Path, bytes: u64) -> bool {
    let Some(file) = File::open(path).ok().filter(|_| bytes <= MAX_FILES_BYTES as u64) else {
        return false;
    };
    matches!(
        unpack(file, None, &mut io::empty(), MAX_FILES_BYTES as u64),
        Ok(Unpacked::Snapshot { .. })
            | Err(UnpackError::NotSelected { .. } | UnpackError::TooLarge { .. })
    )
}
