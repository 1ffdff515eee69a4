//! The names, URLs and data directories of a cluster's members. They are allocated before anything
//! starts, so that they can be passed to a restore.

use std::path::{Path, PathBuf};

use tempfile::TempDir;

use super::{Members, scratch};
use crate::ports::HeldPort;

/// The locations of a cluster's members, in one temporary directory, with their ports reserved.
#[derive(Debug)]
pub struct Sites {
    dir: TempDir,
    sites: Vec<Site>,
}

/// The name, ports and data directory of one member.
#[derive(Debug)]
pub struct Site {
    name: String,
    scheme: &'static str,
    client_port: u16,
    peer_port: u16,
    data_dir: PathBuf,
    held: Vec<HeldPort>,
}

impl Sites {
    /// Allocates sites for members named `m0`, `m1` and so on.
    pub fn new(members: Members) -> Self {
        let dir = scratch("rekindle-etcd-");
        let sites = (0..members.0).map(|index| Site::new(dir.path(), index)).collect();
        Self { dir, sites }
    }

    /// Gives a member another name. Its data directory stays.
    #[must_use]
    pub fn renamed(mut self, index: usize, name: &str) -> Self {
        name.clone_into(&mut self.sites[index].name);
        self
    }

    /// The directory in which member `NAME` has its data directory `NAME`.
    pub fn dir(&self) -> &Path {
        self.dir.path()
    }

    /// How many members there are.
    pub fn len(&self) -> usize {
        self.sites.len()
    }

    /// Whether there is none.
    pub fn is_empty(&self) -> bool {
        self.sites.is_empty()
    }

    /// All sites, ordered by name.
    pub fn iter(&self) -> std::slice::Iter<'_, Site> {
        self.sites.iter()
    }

    pub(super) fn iter_mut(&mut self) -> std::slice::IterMut<'_, Site> {
        self.sites.iter_mut()
    }

    /// The value of `--initial-cluster`: `m0=http://…,m1=http://…`.
    pub fn initial_cluster(&self) -> String {
        let pairs: Vec<_> =
            self.sites.iter().map(|site| format!("{}={}", site.name, site.peer_url())).collect();
        pairs.join(",")
    }
}

impl Site {
    fn new(dir: &Path, index: usize) -> Self {
        let (client, peer) = (HeldPort::new(), HeldPort::new());
        let name = format!("m{index}");
        Self {
            scheme: "http",
            client_port: client.number(),
            peer_port: peer.number(),
            data_dir: dir.join(&name),
            held: vec![client, peer],
            name,
        }
    }

    /// The member's name.
    pub fn name(&self) -> &str {
        &self.name
    }

    /// The URL that it listens on for clients.
    pub fn client_url(&self) -> String {
        format!("{}://127.0.0.1:{}", self.scheme, self.client_port)
    }

    /// The URL that it listens on for its peers.
    pub fn peer_url(&self) -> String {
        format!("http://127.0.0.1:{}", self.peer_port)
    }

    /// Its data directory.
    pub fn data_dir(&self) -> &Path {
        &self.data_dir
    }

    pub(super) fn client_port(&self) -> u16 {
        self.client_port
    }

    pub(super) fn log_path(&self) -> PathBuf {
        // The log is stored next to the data directory, which must contain only etcd's files.
        self.data_dir.with_extension("log")
    }

    pub(super) fn serve_tls(&mut self) {
        self.scheme = "https";
    }

    pub(super) fn release_ports(&mut self) {
        self.held.drain(..).for_each(HeldPort::release);
    }
}
