//! The drill's working directory and its temporary etcd process.

use crate::access::spool::Spool;
use crate::runtime::error::Failure;
use crate::runtime::error::suggest;
use rekindle_os::advice;
use rekindle_os::capabilities::{is_reachable_without_capabilities, spawn_without_capabilities};
use rekindle_os::child::command_tied_to_parent;
use rekindle_os::directory::{Directory, open_lock_file};
use rekindle_os::gentle::{WorkFile, WriteLimit};
use rekindle_os::private_sockets::SocketDirectory;
use rekindle_protocol::exit::Code;
use std::fs::{DirBuilder, File, OpenOptions};
use std::io::{self, Read, Seek, SeekFrom};
use std::os::unix::fs::{DirBuilderExt, MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

/// Number of bytes read from the end of etcd's log when etcd fails to start.
const LOG_TAIL_BYTES: u64 = 2000;
/// The copy of an etcd binary, relative to the drill's directory.
const COPY: &str = "./etcd";
const DATA_DIR: &str = "data";

/// An etcd binary that is ready to start.
pub(super) struct EtcdProgram {
    /// The binary that was chosen.
    pub origin: PathBuf,
    /// The path to execute: [`COPY`], or the absolute path of `origin`.
    executable: PathBuf,
    /// Whether the binary is a container's. It then gets none of the host's variables.
    is_from_container: bool,
}

/// The drill's locked working directory, which is removed on drop.
pub(super) struct DrillDirectory {
    directory: PathBuf,
    handle: SocketDirectory,
    _lock: File,
}

impl DrillDirectory {
    /// Locks and creates the directory, removing anything that an interrupted drill left.
    pub(super) fn new(spool: &Spool) -> Result<Self, Failure> {
        let parent = spool.directory();
        let path = spool.file.with_extension("lock");
        let lock = open_lock_file(&path).map_err(|error| Failure::io("opening", &path, &error))?;
        if lock.try_lock().is_err() {
            let message = format!("another drill is already running in {}", parent.display());
            return Err(Failure::new(Code::Transient, message));
        }
        // The directory holds decrypted data, so it stays with its creator.
        let name = spool.file.file_name().unwrap_or_default();
        let name = Directory::open(parent).and_then(|parent| parent.private_name(name));
        let name = name.map_err(|error| Failure::io("inspecting", parent, &error))?;
        let directory = parent.join(name);
        remove(&directory).map_err(|error| Failure::io("removing", &directory, &error))?;
        let handle =
            create(&directory).map_err(|error| Failure::io("creating", &directory, &error))?;
        Ok(Self { directory, handle, _lock: lock })
    }

    /// Prepares a binary of the host. It is copied if only a capability gives access to it.
    pub(super) fn prepare_installed(&self, path: &Path) -> Result<EtcdProgram, Failure> {
        self.check_sockets().map_err(|reason| {
            Failure::new(Code::Failed, reason)
                .remedy("choose a directory on a local disk with --spool")
        })?;
        let executable = if is_reachable_without_capabilities(path) {
            std::path::absolute(path).map_err(|error| Failure::io("resolving", path, &error))?
        } else {
            self.copy_program(path).map_err(|error| Failure::io("copying", path, &error))?;
            COPY.into()
        };
        Ok(EtcdProgram { origin: path.to_owned(), executable, is_from_container: false })
    }

    /// Copies a container's binary, because running it in place would keep the container's root
    /// from being unmounted. The error explains why the copy does not run on this host.
    pub(super) fn prepare_from_container(&self, path: &Path) -> Result<EtcdProgram, String> {
        let directory = self.directory.display();
        self.copy_program(path)
            .map_err(|error| format!("cannot copy {} to {directory}: {error}", path.display()))?;
        self.check_sockets()?;
        let program = EtcdProgram {
            origin: path.to_owned(),
            executable: COPY.into(),
            is_from_container: true,
        };
        // The spool may be mounted with noexec, and the binary may need the image's libraries.
        let mut command = self.command(&program);
        command.arg("--version").stderr(Stdio::piped());
        let reason =
            match spawn_without_capabilities(&mut command).and_then(Child::wait_with_output) {
                Ok(output) if output.status.success() => return Ok(program),
                Ok(output) => {
                    let printed = String::from_utf8_lossy(&output.stderr);
                    printed.lines().next().map_or_else(|| output.status.to_string(), str::to_owned)
                }
                Err(error) => error.to_string(),
            };
        Err(format!("a copy of the pod's binary does not run in {directory}: {reason}"))
    }

    fn check_sockets(&self) -> Result<(), String> {
        let directory = self.directory.display();
        self.handle
            .check()
            .map_err(|error| format!("cannot create a socket in {directory}: {error}"))
    }

    fn copy_program(&self, path: &Path) -> io::Result<()> {
        if self.handle.pinned_path().metadata()?.uid() != rustix::process::geteuid().as_raw() {
            return Err(io::Error::other("the drill's directory belongs to another user"));
        }
        let mut options = OpenOptions::new();
        options.write(true).create_new(true).mode(0o700);
        let (mut program, copy) =
            (File::open(path)?, options.open(self.handle.pinned_path().join(COPY))?);
        io::copy(&mut program, &mut WriteLimit::default().writer(&copy)).map(drop)
    }

    fn command(&self, program: &EtcdProgram) -> Command {
        let mut command = command_tied_to_parent(&program.executable);
        // The owner of the spool can replace the directory's name, and must not choose a program for root to run.
        command.current_dir(self.handle.pinned_path());
        if program.is_from_container {
            command.env_clear();
        }
        // etcd would report its own readiness to the agent's systemd unit.
        command.env_remove("NOTIFY_SOCKET");
        command.stdin(Stdio::null()).stdout(Stdio::null());
        command
    }

    pub(super) fn data_dir(&self) -> PathBuf {
        self.directory.join(DATA_DIR)
    }

    pub(super) fn start_etcd(
        &self,
        program: &EtcdProgram,
        quota: i64,
    ) -> Result<EtcdProcess, Failure> {
        let etcd_log = self.directory.join("etcd.log");
        let mut options = OpenOptions::new();
        let log = options.read(true).write(true).create(true).truncate(true).open(&etcd_log);
        let log = log.map_err(|error| Failure::io("opening", &etcd_log, &error))?;
        let output = log.try_clone().map_err(|error| Failure::io("opening", &etcd_log, &error))?;
        let mut command = self.command(program);
        let endpoint = self.handle.configure(&mut command, "drill");
        command.arg("--data-dir");
        if is_reachable_without_capabilities(&self.directory) {
            command.arg(self.data_dir());
        } else {
            // etcd makes a relative path absolute, and could not pass the spool's parents.
            command.arg(format!("/proc/self/cwd/{DATA_DIR}"));
        }
        command.arg(format!("--quota-backend-bytes={quota}"));
        let child = spawn_without_capabilities(command.stderr(output)).map_err(|error| {
            Failure::io("starting", &program.origin, &error)
                .remedy("set --etcd to an etcd binary of the cluster's version")
        })?;
        Ok(EtcdProcess { endpoint, child, log })
    }
}

impl Drop for DrillDirectory {
    fn drop(&mut self) {
        let _ = remove(&self.directory);
    }
}

/// Creates a directory that only its owner may enter, and opens it.
fn create(directory: &Path) -> io::Result<SocketDirectory> {
    DirBuilder::new().mode(0o700).create(directory)?;
    SocketDirectory::open(directory)
}

/// The database of a drill. If it is removed while the result exists, its space is freed gently.
pub(super) fn database_of(data_dir: &Path) -> Option<WorkFile> {
    WorkFile::open(&data_dir.join("member/snap/db"))
}

fn remove(directory: &Path) -> io::Result<()> {
    let _database = database_of(&directory.join(DATA_DIR));
    match std::fs::remove_dir_all(directory) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        removed => removed,
    }
}

/// The temporary etcd process, which is killed on drop.
pub(super) struct EtcdProcess {
    /// Where this process reaches etcd.
    pub endpoint: String,
    child: Child,
    log: File,
}

impl EtcdProcess {
    /// Handles a failed readiness poll. Fails with the end of etcd's log if etcd has exited or
    /// `is_late` is set; otherwise the caller polls again.
    pub(super) fn check_startup(
        &mut self,
        failure: &Failure,
        is_late: bool,
    ) -> Result<(), Failure> {
        let ended = self.child.try_wait().ok().flatten();
        let message = match ended {
            Some(status) => format!("etcd exited after starting on the restored data ({status})"),
            None if is_late => {
                format!("etcd did not become ready on the restored data: {}", failure.message)
            }
            None => return Ok(()),
        };
        let end = self.log.seek(SeekFrom::End(0)).unwrap_or(0);
        let mut etcd_log = Vec::new();
        let _ = self.log.seek(SeekFrom::Start(end.saturating_sub(LOG_TAIL_BYTES)));
        let _ = self.log.read_to_end(&mut etcd_log);
        let etcd_log = String::from_utf8_lossy(&etcd_log);
        let last: Vec<_> = etcd_log.lines().rev().take(3).collect();
        let message = format!(
            "{message}. Last lines of etcd's log: {}",
            last.into_iter().rev().collect::<Vec<_>>().join(" ")
        );
        Err(Failure::new(Code::BadData, message).remedy(advice!(
            "check that --etcd matches the cluster's version. If it does, this restore point is \
             unusable: keep your other backups, and run ",
            suggest::prove_archive()
        )))
    }
}

impl Drop for EtcdProcess {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}
