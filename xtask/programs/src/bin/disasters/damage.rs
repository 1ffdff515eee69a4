//! The damage that a disaster does to a host's files.

use crate::choices::Disk;
use crate::network;
use crate::world::{CONFIG, DATA_DIR, UNIT, World};
use rekindle_testkit::node::{MANIFEST, succeed};
use std::fs::{self, File};
use std::os::unix::fs::FileExt;
use std::process::Command;
use std::sync::atomic::Ordering;

const OLD_COPY: &str = "/var/tmp/old-disk";
const PAGE_BYTES: usize = 4096;

/// Copies the data directory as a snapshot of the disk would, for [`Disk::SetBack`].
pub fn copy_disk(world: &World, host: usize) {
    world.node(host).run(&format!(
        "kill -STOP $(cat /run/etcd.pid); cp -a {DATA_DIR} {OLD_COPY}; kill -CONT $(cat /run/etcd.pid)"
    ));
}

/// Damages the data directory of a stopped etcd.
pub fn damage(world: &World, host: usize, disk: Disk) {
    let node = world.node(host);
    let data = node.path(DATA_DIR);
    let database = data.join("member/snap/db");
    let overwrite = |path, offset: usize, bytes: &[u8]| {
        File::options().write(true).open(path).unwrap().write_all_at(bytes, offset as u64).unwrap();
    };
    match disk {
        Disk::Intact => {}
        Disk::Lost => fs::remove_dir_all(data).unwrap(),
        Disk::SetBack => {
            fs::remove_dir_all(&data).unwrap();
            fs::rename(node.path(OLD_COPY), data).unwrap();
        }
        Disk::CorruptMeta => overwrite(&database, 0, &[0; 2 * PAGE_BYTES]),
        Disk::CorruptPage => {
            // These keys never change, so the oldest one is in use after any compaction.
            let history = world.history();
            let oldest = history.lineage(history.tip).filter(|it| it.is_multiple_of(4)).last();
            let key = format!("/log/{}", oldest.unwrap());
            let bytes = fs::read(&database).unwrap();
            let has_key = |page: &[u8]| page.windows(key.len()).any(|it| it == key.as_bytes());
            for (number, _) in bytes.chunks(PAGE_BYTES).enumerate().filter(|(_, it)| has_key(it)) {
                overwrite(&database, number * PAGE_BYTES, &[0; PAGE_BYTES]);
            }
        }
        Disk::CorruptWal => {
            let files = fs::read_dir(data.join("member/wal")).unwrap().map(|it| it.unwrap().path());
            let segments = files.filter(|path| path.extension().is_some_and(|it| it == "wal"));
            overwrite(&segments.max().unwrap(), 3000, &[0x5a; 64]);
        }
    }
}

/// Gives a host that is off another address, and updates the settings of all hosts.
pub fn move_host(world: &World, host: usize) {
    world.hosts[host].has_moved.store(true, Ordering::SeqCst);
    let [old, new] = [false, true].map(|has_moved| network::address(host, has_moved));
    for other in &world.hosts {
        let files = [CONFIG, MANIFEST, UNIT, "/etc/etcd/run"].map(|file| other.node.path(file));
        let files: Vec<_> = files.into_iter().filter(|file| file.exists()).collect();
        succeed(Command::new("sed").args(["-i", &format!("s/{old}:/{new}:/g")]).args(files));
    }
}
