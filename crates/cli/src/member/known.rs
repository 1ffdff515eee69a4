//! Queries archives for an earlier cluster before etcd starts, and exchanges notes between hosts
//! through the archives' storage.

use crate::archive::{ReadKeys, find};
use crate::args::StoreArgs;
use crate::failure::Failure;
use crate::source::{Access, Kind, Source, Users};
use jiff::Timestamp;
use rekindle_archive::format::TimelineId;
use rekindle_archive::{Archive, StoreFault, StoreFaultKind};
use rekindle_etcd::{ClusterFault, ClusterId, InitialCluster};
use rekindle_recovery::reconfigure::{
    Known, Note, Said, amends, count_gone, is_said, last_cluster,
};
use std::path::Path;
use std::sync::mpsc::channel;
use std::time::Duration;

/// Storage prefix of the notes that hosts exchange.
const NOTES: &str = "recovery/starts";
/// Storage prefix of an archive's timelines.
const TIMELINES: &str = "timelines";
/// Maximum time that storage may delay the start of an etcd with intact data.
const AMENDS_WITHIN: Duration = Duration::from_secs(10);

/// All archives that may hold the cluster.
#[derive(Clone, Debug)]
pub(super) struct Archives {
    pub places: Vec<String>,
    pub meeting: Meeting,
    pub store: StoreArgs,
    pub keys: ReadKeys,
}

/// The hosts of one intended cluster. Hosts with a different member list would restore a different
/// cluster, so they use a different directory.
#[derive(Clone, Debug)]
pub(super) struct Meeting {
    /// Names of all members.
    members: Vec<String>,
    /// Storage directory in which the hosts record the state of their data.
    directory: String,
}

/// The newest restore point found in an archive.
pub(super) struct NewestPoint {
    pub archive: Archive,
    pub revision: i64,
    pub timeline: TimelineId,
    /// Whether the point belongs to the cluster that these hosts were last part of.
    is_of_last: bool,
}

impl Meeting {
    pub(super) fn of(cluster: &InitialCluster) -> Result<Self, ClusterFault> {
        // Derive the ID without a token, because every restored cluster gets a new token.
        let id = cluster.with_token("")?.id;
        let members = cluster.iter().map(|(name, _)| name.to_owned()).collect();
        Ok(Self { members, directory: format!("{NOTES}/{id}") })
    }

    fn notes(&self, archive: &Archive) -> Result<Vec<Note>, StoreFault> {
        let listed = archive.store().list(&self.directory)?;
        let name = |it: &str| Note::parse(it.strip_prefix(&*self.directory)?.strip_prefix('/')?);
        Ok(listed.iter().filter_map(|it| name(&it.name)).collect())
    }

    /// Publishes a note about `member` to all hosts that use this archive.
    pub(super) fn say(
        &self,
        archive: &Archive,
        member: &str,
        said: Said,
    ) -> Result<(), StoreFault> {
        let note = Note { member: member.to_owned(), at: Timestamp::now().as_millisecond(), said };
        let name = format!("{}/{}", self.directory, note.name());
        match archive.store().create(&name, b"{}\n".to_vec()) {
            Err(fault) if fault.kind == StoreFaultKind::Exists => Ok(()),
            created => created,
        }
    }
}

impl Archives {
    /// Looks for an earlier cluster in the archives. If one exists, records there that this host's
    /// data is lost.
    ///
    /// A single unreachable archive makes the result [`Known::Away`], because restoring from
    /// another archive could lose newer writes.
    pub(super) fn know(&self, own: &str) -> Result<(Known, Option<NewestPoint>), Failure> {
        if self.places.is_empty() {
            return Ok((Known::NoArchive, None));
        }
        let point = match self.newest() {
            (_, Some(away)) => return Ok((Known::Away(away), None)),
            (None, None) => return Ok((Known::Nothing, None)),
            (Some(point), None) => point,
        };
        // Only notes in the same archive count, because hosts that use different archives would
        // restore different data.
        let now = Timestamp::now().as_millisecond();
        let (meeting, archive) = (&self.meeting, &point.archive);
        if !is_said(&meeting.notes(archive)?, own, Said::Gone, now) {
            meeting.say(archive, own, Said::Gone)?;
        }
        // List the notes after writing ours, so that two hosts that write at once see each other.
        let all = &meeting.members;
        let gone = count_gone(&meeting.notes(archive)?, own, all, point.revision, now);
        Ok((Known::Cluster { gone, all: all.len() }, Some(point)))
    }

    /// Returns the newest point of all archives, and the error of an archive that could not be
    /// read.
    pub(super) fn newest(&self) -> (Option<NewestPoint>, Option<String>) {
        let (mut newest, mut away) = (None::<NewestPoint>, None);
        for place in &self.places {
            match self.newest_of(place) {
                Ok(Some(point)) => {
                    // A recovered cluster may have a lower revision than its predecessor.
                    let rank = |it: &NewestPoint| (it.is_of_last, it.revision);
                    if newest.as_ref().is_none_or(|newest| rank(&point) > rank(newest)) {
                        newest = Some(point);
                    }
                }
                Ok(None) => {}
                Err(why) => away = Some(why),
            }
        }
        (newest, away)
    }

    /// Returns `None` only if the archive has never held a cluster. Unreadable contents are an
    /// error.
    fn newest_of(&self, place: &str) -> Result<Option<NewestPoint>, String> {
        let archive = find(place, &self.store).map_err(|failure| failure.what)?;
        let archive = archive.ok_or_else(|| format!("no archive found at {place}"))?;
        let listing = archive.list().map_err(|error| error.to_string())?;
        if listing.bases.is_empty() {
            if let Some(error) = listing.unreadable.first() {
                return Err(format!("cannot read the base backups in {place}: {error}"));
            }
            let others = archive.store().list(TIMELINES).map_err(|fault| fault.to_string())?;
            return match others.is_empty() {
                true => Ok(None),
                false => Err(format!(
                    "archive {place} contains data from a cluster, but has no base backup to \
                     restore from"
                )),
            };
        }
        let notes = self.meeting.notes(&archive).map_err(|fault| fault.to_string())?;
        let last = last_cluster(&notes, &self.meeting.members).map(ClusterId);
        let last =
            last.filter(|last| listing.bases.iter().any(|it| it.header.facts.cluster == *last));
        let point = last.map_or_else(|| place.to_owned(), |last| format!("{place}@{last}:latest"));
        let users = Users::Accepted(None);
        let access =
            Access { store: &self.store, spool: None, keys: &self.keys, point: None, users };
        let source =
            Source::open_any(Path::new(&point), None, &access).map_err(|failure| failure.what)?;
        let Kind::Base(base) = source.kind else {
            return Err(format!("{place} is not an archive"));
        };
        Ok(Some(NewestPoint {
            archive,
            revision: base.revision().get(),
            timeline: base.entry.header.facts.timeline,
            is_of_last: last.is_some(),
        }))
    }

    /// Records that this host has data of `cluster`, which supersedes its earlier notes. Failures
    /// only cause warnings, so they never prevent etcd from starting.
    pub(super) fn make_amends(&self, own: &str, cluster: u64) {
        let (done, wait) = channel();
        let (archives, own) = (self.clone(), own.to_owned());
        std::thread::spawn(move || {
            for place in &archives.places {
                if let Err(why) = archives.make_amends_in(place, &own, cluster) {
                    eprintln!(
                        "warning: cannot record in archive {place} that this host has etcd data: \
                         {why}"
                    );
                }
            }
            // The receiver may have timed out.
            let _ = done.send(());
        });
        if wait.recv_timeout(AMENDS_WITHIN).is_err() {
            eprintln!(
                "warning: an archive did not respond in time. Its record of whether this \
                       host has etcd data may be out of date"
            );
        }
    }

    fn make_amends_in(&self, place: &str, own: &str, cluster: u64) -> Result<(), String> {
        let archive = find(place, &self.store).map_err(|failure| failure.what)?;
        let Some(archive) = archive else { return Ok(()) };
        let notes = self.meeting.notes(&archive).map_err(|fault| fault.to_string())?;
        let Some(said) = amends(&notes, own, cluster) else { return Ok(()) };
        self.meeting.say(&archive, own, said).map_err(|fault| fault.to_string())
    }
}
