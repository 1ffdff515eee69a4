//! Simulates a hypervisor that returns hosts to an earlier state, and a second host that writes.

use super::{Content, PendingSegment, Revision, World};

/// The disks of the capturing host and of etcd at one time.
#[derive(Clone)]
pub(super) struct Image {
    journal: Vec<PendingSegment>,
    links: Vec<Link>,
    history: Vec<Content>,
    compact: i64,
    term: u64,
}

/// What the spool records about one archive.
#[derive(Clone, Copy)]
struct Link {
    fed: Option<u64>,
    fed_until: Option<(u64, Revision)>,
    common: i64,
}

impl World {
    pub(super) fn take_image(&mut self) {
        let links = self.archives.iter();
        let links =
            links.map(|it| Link { fed: it.fed, fed_until: it.fed_until, common: it.common });
        self.images.push(Image {
            journal: self.journal.clone(),
            links: links.collect(),
            history: self.cluster.histories.last().unwrap().clone(),
            compact: self.cluster.compact,
            term: self.cluster.term,
        });
    }

    /// Returns the capturing host to an image, alone or together with etcd. The host was the writer
    /// or a standby, depending on the image's links.
    pub(super) fn revert(&mut self) {
        let number = self.chance.below(self.images.len().max(1) as i64) as usize;
        let Some(image) = self.images.get(number).cloned() else { return };
        self.journal = image.journal;
        for (archive, link) in self.archives.iter_mut().zip(image.links) {
            (archive.fed, archive.fed_until, archive.common) =
                (link.fed, link.fed_until, link.common);
            (archive.left, archive.begins) = (false, false);
        }
        if self.chance.once_in(3) {
            self.seen.count("host reverted");
        } else {
            self.seen.count("all reverted");
            self.cluster.histories.push(image.history);
            (self.cluster.compact, self.cluster.term) = (image.compact, image.term + 1);
        }
        self.kill();
    }

    /// While this host has not opened an archive, another host extends it, if it has the cluster's
    /// history.
    pub(super) fn write_from_another_host(&mut self) {
        let history = self.cluster.histories.last().unwrap();
        for archive in self.archives.iter_mut().filter(|it| !it.open && it.making.is_none()) {
            let is_own =
                |(at, content): (&i64, &Content)| history.get((at - 2) as usize) == Some(content);
            if archive.base > 0 && !archive.has_hole && archive.log.iter().all(is_own) {
                archive.log.extend((2..).zip(history.iter().cloned()));
                archive.end = self.cluster.head();
                self.seen.count("another writer");
            }
        }
    }
}
