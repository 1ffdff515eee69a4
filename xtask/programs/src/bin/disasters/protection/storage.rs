//! The bucket or the shared directory of a seed, and the damage to its objects.

use super::choices::{Damage, OldFiles};
use super::event;
use crate::network::STORE_ADDRESS;
use crate::world::World;
use rekindle_archive::{Location, Store, StoreErrorKind, StoreOptions};
use rekindle_testkit::stores::{Bucket, Minio, S3Proxy};
use std::net::SocketAddr;
use std::time::Duration;

const PORT: u16 = 9000;
/// The archive's prefix in the bucket.
const PREFIX: &str = "etcd";
/// The object whose creation creates an archive.
const ARCHIVE_FILE: &str = "etcd/archive.json";
const OBJECT_BYTES_MAX: u64 = 64 << 20;
/// The time that a slow store adds to each request, like a bucket on another continent.
const DELAY: Duration = Duration::from_millis(150);
/// The time that a distant store adds to each request, like a bucket in another region.
const DISTANCE: Duration = Duration::from_millis(50);

/// MinIO behind a proxy, through which the hosts and the administrator reach it, or a directory
/// that all of them have mounted.
pub struct Storage<'a> {
    server: Option<&'a (Minio, Bucket)>,
    proxy: Option<S3Proxy>,
    /// The delay of each request while the store has no fault.
    latency: Duration,
    /// The test's own access to the objects, without the proxy.
    objects: Store,
    /// The names and the original contents of the damaged objects.
    copies: Vec<(String, Vec<u8>)>,
    /// The objects that are old enough for a cleanup job.
    old: Vec<String>,
}

impl<'a> Storage<'a> {
    pub fn new(world: &'a World, is_distant: bool) -> Self {
        let latency = if is_distant { DISTANCE } else { Duration::ZERO };
        let server = world.store.as_ref();
        let objects =
            server.map_or_else(|| Store::directory(world.share.path()).unwrap(), Self::open);
        let mut storage =
            Self { server, proxy: None, latency, objects, copies: Vec::new(), old: Vec::new() };
        if server.is_some() {
            storage.set_stopped(false);
        }
        storage
    }

    fn minio(&self) -> &'a Minio {
        &self.server.unwrap().0
    }

    fn open((minio, bucket): &(Minio, Bucket)) -> Store {
        let options = StoreOptions {
            endpoint_url: Some(format!("http://{}", minio.address())),
            variables: bucket.variables.iter().cloned().collect(),
            ..StoreOptions::default()
        };
        let root = Location::parse(bucket.url("").trim_end_matches('/')).unwrap();
        Store::open(&root, &options).unwrap()
    }

    /// The environment variables with which a command reaches the bucket.
    pub fn variables(&self) -> Vec<(String, String)> {
        let endpoint = format!("http://{STORE_ADDRESS}:{PORT}");
        let bucket = self.server.map(|(_, bucket)| bucket.clone());
        bucket.map(|it| it.with("AWS_ENDPOINT_URL", &endpoint).variables).unwrap_or_default()
    }

    /// A stopped store refuses connections.
    pub fn set_stopped(&mut self, is_stopped: bool) {
        let listen = SocketAddr::new(STORE_ADDRESS.parse().unwrap(), PORT);
        self.proxy = (!is_stopped).then(|| S3Proxy::start_at(listen, self.minio().address()));
        self.proxy.iter().for_each(|proxy| proxy.delay(self.latency));
    }

    /// A hanging store accepts connections, and answers only after the repair.
    pub fn set_hanging(&self, is_hanging: bool) {
        if is_hanging {
            self.minio().freeze();
        } else {
            self.minio().thaw();
        }
    }

    pub fn set_slow(&self, is_slow: bool) {
        self.proxy.as_ref().unwrap().delay(if is_slow { DELAY } else { self.latency });
    }

    pub fn set_read_only(&self, is_read_only: bool) {
        self.proxy.as_ref().unwrap().reject(move |request| {
            let is_read = request.starts_with("GET ") || request.starts_with("HEAD ");
            (is_read_only && !is_read).then_some((403, "AccessDenied"))
        });
    }

    /// The sorted names of the archive's objects that end in `suffix`.
    fn names(&self, suffix: &str) -> Vec<String> {
        let names = self.objects.list(PREFIX).unwrap().into_iter().map(|object| object.name);
        names.filter(|name| name.ends_with(suffix)).collect()
    }

    pub fn base_backups(&self) -> Vec<String> {
        self.names(".base")
    }

    pub fn has_archive(&self) -> bool {
        !self.names(ARCHIVE_FILE).is_empty()
    }

    /// Copies the objects that `damage` affects, and then damages them.
    pub fn damage(&mut self, damage: Damage) {
        let names = match damage {
            Damage::PacksZeroed | Damage::PacksDeleted => self.names(".pack"),
            Damage::BasesDeleted => self.names(".base"),
            Damage::SegmentsDeleted => self.names(".seg"),
            Damage::LastSegmentDeleted => {
                let segments = self.names(".seg").into_iter();
                // A name ends with `-<last revision>-<id>.seg`, and the number has a fixed width.
                let last = segments.max_by_key(|name| name.rsplit('-').nth(1).map(str::to_owned));
                last.into_iter().collect()
            }
            Damage::ArchiveDeleted => self.names(""),
        };
        self.copy_and_remove(&names);
        assert!(!self.copies.is_empty(), "the archive has no object for {damage:?}");
        if damage == Damage::PacksZeroed {
            for (name, contents) in &self.copies {
                self.objects.create(name, vec![0; contents.len()]).unwrap();
            }
        }
        // Objects that an agent has written meanwhile would make this a cleanup of old files.
        while damage == Damage::ArchiveDeleted && !self.names("").is_empty() {
            self.copy_and_remove(&self.names(""));
        }
        event(format!("{} objects are damaged", self.copies.len()));
    }

    fn copy_and_remove(&mut self, names: &[String]) {
        for name in names {
            match self.objects.read(name, OBJECT_BYTES_MAX) {
                // The agents delete their temporary objects.
                Err(error) if error.kind == StoreErrorKind::NotFound => {}
                found => self.copies.push((name.clone(), found.unwrap().to_vec())),
            }
        }
        for name in names {
            self.objects.remove(name).unwrap();
        }
    }

    /// Makes the present objects old enough for a cleanup job.
    pub fn age(&mut self) {
        self.old = self.names("");
    }

    /// Deletes the old objects of one kind.
    pub fn clean_up(&mut self, files: OldFiles) {
        let suffix = match files {
            OldFiles::All => "",
            OldFiles::Packs => ".pack",
            OldFiles::Segments => ".seg",
            OldFiles::Keys => ".age",
        };
        self.old.retain(|name| name.ends_with(suffix));
        assert!(!self.old.is_empty(), "the archive has no old object for {files:?}");
        self.old.iter().for_each(|name| self.objects.remove(name).unwrap());
        event(format!("{} old objects are deleted", self.old.len()));
    }

    /// A small file that the cleanup has deleted, and that no agent has written back.
    pub fn missing_small_file(&self) -> Option<&String> {
        let is_small = |name: &&String| *name == ARCHIVE_FILE || name.starts_with("etcd/keys/");
        let existing = self.names("");
        self.old.iter().filter(is_small).find(|name| !existing.contains(name))
    }

    /// Puts back the copies. The archive exists again only when all its other objects do.
    pub fn put_back(&mut self) {
        self.copies
            .sort_by_key(|(name, _)| (name.ends_with("/archive.json"), name != ARCHIVE_FILE));
        for (name, contents) in self.copies.drain(..) {
            if name.ends_with(".pack") {
                self.objects.remove(&name).unwrap();
            }
            match self.objects.create(&name, contents) {
                // An agent has written a newer claim or result.
                Err(error) if error.kind == StoreErrorKind::Exists => {}
                created => created.unwrap(),
            }
        }
    }
}
