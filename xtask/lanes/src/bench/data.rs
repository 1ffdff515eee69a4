//! The benchmark data, which is written once and cached next to the tools. A real etcd writes the snapshots.

use std::fs::{self, File, TryLockError};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail};
use tempfile::TempDir;
use xtask::etcd::{Etcd, Site};
use xtask::interrupt::Interrupt;
use xtask::{checkout, etcd, tools};

use super::rows::Programs;

/// Number of 2 KB keys in a 1 GB database. etcd stores one in each 4 KiB page.
const KEYS_PER_GB: f64 = 250_000.0;

/// A quota of 16 GiB for etcd and `restore`, which is larger than any benchmark database. The default is 2 GiB.
pub const QUOTA: &str = "--quota-backend-bytes=17179869184";
/// Makes a restore write all key versions, as etcdutl does by default.
pub const KEEP_REVISION: &str = "--bump-revision=0";

/// Startup timeout. etcd reads the whole database when it starts.
const START_WITHIN: Duration = Duration::from_secs(120);

/// Source of the program that writes the keys. Snapshots are regenerated when it changes.
const FILLER: &str = "xtask/programs/src/bin/fill.rs";

/// A snapshot used as benchmark input.
#[derive(Clone, Debug)]
pub struct Snapshot {
    pub path: PathBuf,
    pub bytes: u64,
    /// Total number of keys written, including deleted ones.
    pub keys: u64,
}

/// The directory for cached snapshots and outputs, all on one disk. It is locked for this run until dropped.
pub struct Store<'a> {
    root: PathBuf,
    work: PathBuf,
    programs: &'a Programs,
    interrupt: &'a Interrupt,
    _lock: File,
}

impl<'a> Store<'a> {
    pub fn open(programs: &'a Programs, interrupt: &'a Interrupt) -> Result<Self> {
        let root = tools::place("bench")?;
        fs::create_dir_all(&root).with_context(|| format!("cannot create {}", root.display()))?;
        let lock = File::create(root.join(".lock"))?;
        match lock.try_lock() {
            Ok(()) => {}
            Err(TryLockError::WouldBlock) => bail!("another `cargo xtask bench` is running"),
            Err(TryLockError::Error(error)) => return Err(error).context("cannot lock the data"),
        }
        let store = Self { work: root.join("work"), root, programs, interrupt, _lock: lock };
        store.clear_work()?;
        Ok(store)
    }

    /// Removes what an earlier part or a killed run has left, apart from the cached data.
    pub fn clear_work(&self) -> Result<()> {
        remove(&self.work)?;
        Ok(fs::create_dir(&self.work)?)
    }

    /// Returns the path for a job's output.
    pub fn output(&self) -> PathBuf {
        self.work.join("out")
    }

    /// Returns a path for data that several rows share. It is deleted at the end of the part.
    pub fn kept(&self, name: &str) -> PathBuf {
        self.work.join(format!("kept-{name}"))
    }

    /// Returns a snapshot of `size` GB in which each key was written once.
    pub fn plain(&self, size: f64) -> Result<Snapshot> {
        self.snapshot("plain", size)
    }

    /// Like `plain`, but some keys were overwritten or deleted, and the history was compacted.
    pub fn compacted(&self, size: f64) -> Result<Snapshot> {
        self.snapshot("compacted", size)
    }

    fn snapshot(&self, kind: &str, size: f64) -> Result<Snapshot> {
        let keys = keys(size);
        let make = |part: &Path| self.make(kind, keys, part);
        let path = self.cached((&format!("{kind}-{size}"), "db"), FILLER, make)?;
        Ok(Snapshot { bytes: fs::metadata(&path)?.len(), path, keys })
    }

    /// Returns the cached file with this name and extension. `make` writes it if it is missing, or if
    /// `source`, the file of the checkout that determines its contents, has changed.
    pub fn cached(
        &self,
        (name, extension): (&str, &str),
        source: &str,
        make: impl FnOnce(&Path) -> Result<()>,
    ) -> Result<PathBuf> {
        let text = fs::read(checkout::root().join(source))
            .with_context(|| format!("cannot read {source}"))?;
        let digest = tools::digest_of([(source.to_owned(), text)]);
        let path = self.root.join(format!("{name}-{}.{extension}", &digest[..8]));
        if !path.exists() {
            eprint!("creating {}", path.display());
            let (began, part) = (Instant::now(), self.work.join("part"));
            make(&part)?;
            fs::rename(&part, &path)?;
            eprintln!(" — {:.0} s", began.elapsed().as_secs_f64());
            self.remove_older(&format!("{name}-"), &path)?;
        }
        Ok(path)
    }

    fn make(&self, kind: &str, keys: u64, path: &Path) -> Result<()> {
        let server = self.empty_server()?;
        let endpoint = server.endpoint();
        let count = keys.to_string();
        let mut fill = vec![self.programs.fill.as_str(), &endpoint, &count];
        if kind == "compacted" {
            fill.push(kind);
        }
        checkout::run_quietly(&mut etcd::command(&fill))?;
        let target = path.display().to_string();
        let save = [&self.programs.etcdctl, "snapshot", "save", &target, "--endpoints", &endpoint];
        checkout::run_quietly(&mut etcd::command(&save)).map(drop)
    }

    fn remove_older(&self, prefix: &str, newest: &Path) -> Result<()> {
        for entry in fs::read_dir(&self.root)? {
            let path = entry?.path();
            let name = path.file_name().unwrap_or_default().to_string_lossy();
            if name.starts_with(prefix) && path != newest {
                remove(&path)?;
            }
        }
        Ok(())
    }

    /// Starts a server from a snapshot restored with etcdutl.
    pub fn server(&self, snapshot: &Snapshot) -> Result<Server> {
        self.server_in(&self.work, snapshot)
    }

    /// Like `server`, with the data directory under `place`.
    pub fn server_in(&self, place: &Path, snapshot: &Snapshot) -> Result<Server> {
        let folder = tempfile::tempdir_in(place)?;
        let (file, target) = (snapshot.path.display().to_string(), data_dir(&folder));
        let restore = [&self.programs.etcdutl, "snapshot", "restore", &file, "--data-dir", &target];
        checkout::run_quietly(&mut etcd::command(&restore))?;
        self.serve(folder, &[])
    }

    /// Starts an empty server with fsync disabled.
    pub fn empty_server(&self) -> Result<Server> {
        self.serve(self.folder()?, &["--unsafe-no-fsync"])
    }

    /// Starts an empty server with fsync enabled.
    pub fn durable_server(&self) -> Result<Server> {
        self.serve(self.folder()?, &[])
    }

    /// Kills a server and restarts it with its data on a new address.
    pub fn killed(&self, server: Server) -> Result<Server> {
        let Server { _etcd, _folder, .. } = server;
        drop(_etcd);
        self.serve(_folder, &[])
    }

    fn folder(&self) -> Result<TempDir> {
        Ok(tempfile::tempdir_in(&self.work)?)
    }

    fn serve(&self, folder: TempDir, options: &[&str]) -> Result<Server> {
        let [site] = Site::find(["default"])?;
        let mut words = vec![self.programs.etcd.clone()];
        words.extend(site.arguments(&data_dir(&folder)));
        words.push(QUOTA.to_owned());
        words.extend(options.iter().map(|&option| option.to_owned()));
        let log = folder.path().join("log");
        let mut server = Etcd::start(&site, etcd::command(&words), &log)?;
        server.wait_until_healthy(START_WITHIN, self.interrupt)?;
        Ok(Server { site, _etcd: server, _folder: folder })
    }

    /// A copy that a job may modify.
    pub fn copy(&self, snapshot: &Snapshot) -> Result<PathBuf> {
        let copy = self.work.join("copy");
        fs::copy(&snapshot.path, &copy).context("cannot copy the snapshot")?;
        Ok(copy)
    }
}

impl Drop for Store<'_> {
    fn drop(&mut self) {
        // The next run removes anything that is left.
        let _ = remove(&self.work);
    }
}

/// A running etcd server. On drop, the process is stopped before its directory is removed.
pub struct Server {
    site: Site,
    _etcd: Etcd,
    _folder: TempDir,
}

impl Server {
    pub fn endpoint(&self) -> String {
        self.site.endpoint()
    }
}

fn data_dir(folder: &TempDir) -> String {
    folder.path().join("data").display().to_string()
}

/// Removes a file or a directory tree, if it exists.
pub fn remove(path: &Path) -> Result<()> {
    let removed = match fs::symlink_metadata(path) {
        Ok(found) if found.is_dir() => fs::remove_dir_all(path),
        Ok(_) => fs::remove_file(path),
        Err(_) => return Ok(()),
    };
    removed.with_context(|| format!("cannot remove {}", path.display()))
}

/// The number of keys in a database of `size` GB.
pub fn keys(size: f64) -> u64 {
    (size * KEYS_PER_GB).round() as u64
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sizes_make_as_many_keys() {
        assert_eq!([0.1, 0.4, 1.6, 6.0].map(keys), [25_000, 100_000, 400_000, 1_500_000]);
    }
}
