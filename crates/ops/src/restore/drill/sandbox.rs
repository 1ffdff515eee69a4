//! The drill's working directory and its temporary etcd process.

use crate::access::spool::Spool;
use crate::runtime::error::Failure;
use crate::runtime::error::suggest;
use rekindle_os::advice;
use rekindle_os::child::command_tied_to_parent;
use rekindle_os::directory::{Directory, open_lock_file};
use rekindle_protocol::exit::Code;
use std::fs::{File, OpenOptions};
use std::io::{Read, Seek, SeekFrom};
use std::net::TcpListener;
use std::path::{Path, PathBuf};
use std::process::{Child, Stdio};

/// Number of bytes read from the end of etcd's log when etcd fails to start.
const LOG_TAIL_BYTES: u64 = 2000;

/// A URL with a loopback port that is currently free.
pub(super) fn free_loopback_url() -> Result<String, Failure> {
    let address = TcpListener::bind("127.0.0.1:0").and_then(|listener| listener.local_addr());
    address.map(|address| format!("http://127.0.0.1:{}", address.port())).map_err(|error| {
        Failure::new(
            Code::Failed,
            format!("cannot find a free port on the loopback interface: {error}"),
        )
    })
}

/// The drill's locked working directory, which is removed on drop.
pub(super) struct DrillDirectory {
    directory: PathBuf,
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
        let this = Self { directory: parent.join(name), _lock: lock };
        this.clear().map_err(|error| Failure::io("removing", &this.directory, &error))?;
        let made = std::fs::create_dir(&this.directory);
        made.map_err(|error| Failure::io("creating", &this.directory, &error))?;
        Ok(this)
    }

    fn clear(&self) -> std::io::Result<()> {
        match std::fs::remove_dir_all(&self.directory) {
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(()),
            removed => removed,
        }
    }

    pub(super) fn data_dir(&self) -> PathBuf {
        self.directory.join("data")
    }

    pub(super) fn start_etcd(
        &self,
        program: &Path,
        client: &str,
        peer: &str,
        quota: i64,
    ) -> Result<EtcdProcess, Failure> {
        let etcd_log = self.directory.join("etcd.log");
        let mut options = OpenOptions::new();
        let log = options.read(true).write(true).create(true).truncate(true).open(&etcd_log);
        let log = log.map_err(|error| Failure::io("opening", &etcd_log, &error))?;
        let output = log.try_clone().map_err(|error| Failure::io("opening", &etcd_log, &error))?;
        let mut command = command_tied_to_parent(program);
        command.args(["--name", "drill", "--data-dir"]).arg(self.data_dir());
        command.args(["--listen-client-urls", client, "--advertise-client-urls", client]);
        command.args(["--listen-peer-urls", peer, "--initial-advertise-peer-urls", peer]);
        command.args(["--initial-cluster", &format!("drill={peer}")]);
        command.arg(format!("--quota-backend-bytes={quota}"));
        // etcd would report its own readiness to the agent's systemd unit.
        command.env_remove("NOTIFY_SOCKET");
        command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(output);
        let child = command.spawn().map_err(|error| {
            Failure::io("starting", program, &error)
                .remedy("set --etcd to an etcd binary of the cluster's version")
        })?;
        Ok(EtcdProcess { child, log })
    }
}

impl Drop for DrillDirectory {
    fn drop(&mut self) {
        let _ = self.clear();
    }
}

/// The temporary etcd process, which is killed on drop.
pub(super) struct EtcdProcess {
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
