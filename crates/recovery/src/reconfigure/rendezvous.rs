//! Queries archives for an earlier cluster before etcd starts, and exchanges notes between hosts
//! through the archives' storage.

use crate::plan::reconfigure::{
    ArchiveState, Choice, HostNote, NoteState, announced_bump, chosen_restores, correcting_note,
    count_lost_hosts, is_loss_noted, last_cluster, last_note,
};
use jiff::Timestamp;
use rekindle_archive::format::TimelineId;
use rekindle_archive::points::{Catalog, Selector};
use rekindle_archive::{Archive, StoreError, StoreErrorKind};
use rekindle_etcd::{ClusterFault, ClusterId, InitialCluster};
use rekindle_ops::access::archive::{open_archive_at, try_open_archive};
use rekindle_ops::restore::journal::Journals;
use rekindle_ops::runtime::context::Context;
use rekindle_ops::runtime::error::Failure;
use rekindle_ops::runtime::options::{ReadKeyOptions, StorageOptions};
use rekindle_ops::source::{ArchivePoint, AuthPolicy};
use rekindle_protocol::exit::Code;
use std::sync::mpsc::channel;
use std::time::Duration;

/// Storage prefix of the notes in which hosts tell each other the state of their data.
const NOTES_PREFIX: &str = "recovery/starts";
/// Storage prefix of an archive's timelines.
const TIMELINES_PREFIX: &str = "timelines";
/// Maximum time that storage may delay the start of an etcd with intact data.
const NOTE_TIMEOUT: Duration = Duration::from_secs(10);

/// All archives that may hold the cluster.
#[derive(Clone, Debug)]
pub(super) struct CandidateArchives {
    pub context: Context,
    pub locations: Vec<String>,
    pub rendezvous: Rendezvous,
    pub store: StorageOptions,
    pub keys: ReadKeyOptions,
}

/// The hosts of one intended cluster. Hosts with a different member list would restore a different
/// cluster, so they use a different directory.
#[derive(Clone, Debug)]
pub(super) struct Rendezvous {
    /// Names of all members.
    members: Vec<String>,
    /// Storage directory in which the hosts record the state of their data.
    directory: String,
    /// The revision bump that this host offers for a restore.
    offered_bump: u64,
}

/// The restore point to use from an archive: the one that other hosts have chosen, or else the
/// newest.
pub(super) struct NewestPoint {
    pub archive: Archive,
    cluster: ClusterId,
    /// Whether another host is restoring this point, or has restored it.
    is_chosen: bool,
    pub revision: i64,
    /// The revision bump that another host has chosen, or else that all hosts have announced. `None`
    /// if the hosts restore as older releases do.
    pub bump: Option<u64>,
    /// The archive's newest point, which may be later than `revision`.
    opened: ArchivePoint,
    pub timeline: TimelineId,
    /// Whether the point belongs to the cluster that these hosts were last part of.
    is_from_last_cluster: bool,
}

impl Rendezvous {
    pub(super) fn new(cluster: &InitialCluster, offered_bump: u64) -> Result<Self, ClusterFault> {
        // Derive the ID without a token, because every restored cluster gets a new token.
        let id = cluster.with_token("")?.id;
        let members = cluster.iter().map(|(name, _)| name.to_owned()).collect();
        Ok(Self { members, directory: format!("{NOTES_PREFIX}/{id}"), offered_bump })
    }

    fn read_notes(&self, archive: &Archive) -> Result<Vec<HostNote>, StoreError> {
        let listed = archive.store().list(&self.directory)?;
        let prefix = format!("{}/", self.directory);
        let names: Vec<_> =
            listed.iter().filter_map(|object| object.name.strip_prefix(&*prefix)).collect();
        Ok(HostNote::parse_all(&names))
    }

    /// The restores of `cluster` that other hosts have chosen.
    fn chosen_by_others(
        &self,
        notes: &[HostNote],
        own_name: &str,
        cluster: ClusterId,
    ) -> Vec<Choice> {
        let now = Timestamp::now().as_millisecond();
        chosen_restores(notes, own_name, &self.members, cluster.0, now)
    }

    /// Announces that this host restores `point`. Fails if another host has chosen differently: of
    /// two that announce at once, at least one sees the other.
    pub(super) fn choose(&self, point: &NewestPoint, own_name: &str) -> Result<(), Failure> {
        self.publish_note(
            &point.archive,
            own_name,
            NoteState::Restoring(point.revision),
            point.bump,
        )?;
        let notes = self.read_notes(&point.archive)?;
        let chosen = self.chosen_by_others(&notes, own_name, point.cluster);
        let own = Choice { revision: point.revision, bump: point.bump };
        let Some(other) = chosen.into_iter().find(|choice| *choice != own) else {
            return Ok(());
        };
        self.publish_loss(&point.archive, own_name)?;
        let message = if other.revision == own.revision {
            format!("{own_name}: another host has chosen a different revision bump")
        } else {
            format!(
                "{own_name}: another host has chosen to restore revision {} instead of {}",
                other.revision, own.revision
            )
        };
        Err(Failure::new(Code::Transient, message)
            .remedy("wait. This check runs again each time the service manager restarts etcd"))
    }

    /// Reports that `member`'s data is lost, and offers this host's revision bump.
    fn publish_loss(&self, archive: &Archive, member: &str) -> Result<(), StoreError> {
        self.publish_note(archive, member, NoteState::DataLost, Some(self.offered_bump))
    }

    /// Publishes a note about the state of `member`'s data to all hosts that use this archive.
    pub(super) fn publish_note(
        &self,
        archive: &Archive,
        member: &str,
        state: NoteState,
        bump: Option<u64>,
    ) -> Result<(), StoreError> {
        let at_ms = Timestamp::now().as_millisecond();
        let note = HostNote { member: member.to_owned(), at_ms, state, bump };
        // The bump comes first, so that the note is never stored without it.
        for name in note.bump_name().into_iter().chain([note.name()]) {
            match archive.store().create(&format!("{}/{name}", self.directory), b"{}\n".to_vec()) {
                Err(error) if error.kind == StoreErrorKind::Exists => {}
                created => created?,
            }
        }
        Ok(())
    }
}

impl CandidateArchives {
    /// Looks for an earlier cluster in the archives. If one exists, records there that this host's
    /// data is lost.
    ///
    /// A single unreachable archive makes the result [`ArchiveState::Unreachable`], because restoring from
    /// another archive could lose newer writes.
    pub(super) fn find_prior_cluster(
        &self,
        own_name: &str,
    ) -> Result<(ArchiveState, Option<NewestPoint>), Failure> {
        if self.locations.is_empty() {
            return Ok((ArchiveState::NoArchive, None));
        }
        // The note tells the other hosts that this one has nothing more to deliver.
        let open = |location: &String| open_archive_at(&self.context, location, &self.store);
        let delivery =
            Journals::find(&self.context).deliver_to(self.locations.iter().map(open), &self.keys);
        if let Err(failure) = delivery.ensure_settled() {
            return Ok((ArchiveState::Unreachable(failure.message), None));
        }
        let found = self.report_data_lost(own_name)?;
        match found {
            // The last host may have delivered its journal after this one had read the archives.
            (ArchiveState::Cluster { gone, all }, _) if gone >= all => {
                self.report_data_lost(own_name)
            }
            _ => Ok(found),
        }
    }

    /// Finds the point to restore, records in its archive that this host's data is lost, and counts
    /// the hosts that have done so.
    fn report_data_lost(
        &self,
        own_name: &str,
    ) -> Result<(ArchiveState, Option<NewestPoint>), Failure> {
        let point = match self.newest_point(own_name) {
            (_, Some(unreachable)) => return Ok((ArchiveState::Unreachable(unreachable), None)),
            (None, None) => return Ok((ArchiveState::Empty, None)),
            (Some(point), None) => point,
        };
        // Only notes in the same archive count, because hosts that use different archives would
        // restore different data.
        let now = Timestamp::now().as_millisecond();
        let (rendezvous, archive) = (&self.rendezvous, &point.archive);
        if !is_loss_noted(&rendezvous.read_notes(archive)?, own_name, rendezvous.offered_bump, now)
        {
            rendezvous.publish_loss(archive, own_name)?;
        }
        // List the notes after writing ours, so that two hosts that write at once see each other.
        let all = &rendezvous.members;
        let gone =
            count_lost_hosts(&rendezvous.read_notes(archive)?, own_name, all, point.revision, now);
        Ok((ArchiveState::Cluster { gone, all: all.len() }, Some(point)))
    }

    /// Returns the newest point of all archives, and the error of an archive that could not be
    /// read.
    fn newest_point(&self, own_name: &str) -> (Option<NewestPoint>, Option<String>) {
        let (mut newest, mut unreachable) = (None::<NewestPoint>, None);
        for location in &self.locations {
            match self.newest_point_in(location, own_name) {
                Ok(Some(point)) => {
                    let compared =
                        newest.as_ref().map(|it| it.opened.ensure_same_history(&point.opened));
                    if let Some(Err(failure)) = compared {
                        unreachable = Some(failure.message);
                    }
                    // A recovered cluster may have a lower revision than its predecessor.
                    let rank =
                        |it: &NewestPoint| (it.is_from_last_cluster, it.is_chosen, it.revision);
                    if newest.as_ref().is_none_or(|newest| rank(&point) > rank(newest)) {
                        newest = Some(point);
                    }
                }
                Ok(None) => {}
                Err(why) => unreachable = Some(why),
            }
        }
        (newest, unreachable)
    }

    /// Returns `None` only if the archive has never held a cluster. Unreadable contents are an
    /// error.
    fn newest_point_in(
        &self,
        location: &str,
        own_name: &str,
    ) -> Result<Option<NewestPoint>, String> {
        let archive = try_open_archive(&self.context, location, &self.store)
            .map_err(|failure| failure.message)?;
        let archive = archive.ok_or_else(|| format!("no archive found at {location}"))?;
        let catalog = Catalog::read(&archive).map_err(|error| error.to_string())?;
        if catalog.bases().is_empty() {
            if let Some(error) = catalog.listing().unreadable.first() {
                return Err(format!("cannot read the base backups in {location}: {error}"));
            }
            let others =
                archive.store().list(TIMELINES_PREFIX).map_err(|error| error.to_string())?;
            return match others.is_empty() {
                true => Ok(None),
                false => Err(format!(
                    "archive {location} contains data from a cluster, but has no base backup to \
                     restore from"
                )),
            };
        }
        let notes = self.rendezvous.read_notes(&archive).map_err(|error| error.to_string())?;
        let last = last_cluster(&notes, &self.rendezvous.members).map(ClusterId);
        let last = last.filter(|last| catalog.has_cluster(*last));
        let latest = Selector { cluster: last, ..Selector::default() };
        let policy = AuthPolicy::Enforce(None);
        let point = ArchivePoint::open(&self.context, archive.clone(), &self.keys, &latest, policy)
            .map_err(|failure| failure.message)?;
        // What has reached the archive since another host chose its point is left out.
        let (cluster, newest) = (point.entry.cluster(), point.revision().get());
        let chosen = self.rendezvous.chosen_by_others(&notes, own_name, cluster);
        let chosen = chosen.first().copied().filter(|chosen| chosen.revision <= newest);
        let announced = || announced_bump(&notes, &self.rendezvous.members);
        Ok(Some(NewestPoint {
            archive,
            cluster,
            is_chosen: chosen.is_some(),
            revision: chosen.map_or(newest, |chosen| chosen.revision),
            bump: chosen.map_or_else(announced, |chosen| chosen.bump),
            timeline: point.entry.timeline(),
            is_from_last_cluster: last.is_some(),
            opened: point,
        }))
    }

    /// Records that this host joins `cluster`. A member that joins acknowledges writes, so it must
    /// not be restored from the newest point later. Failures are ignored.
    pub(super) fn report_join(&self, own_name: &str, cluster: u64) {
        if let (Some(point), _) = self.newest_point(own_name) {
            let state = NoteState::Restored { revision: point.revision, cluster };
            let _ = self.rendezvous.publish_note(&point.archive, own_name, state, point.bump);
        }
    }

    /// Records that this host has data of `cluster`, which supersedes its earlier notes. Failures
    /// only cause warnings, so they never prevent etcd from starting.
    pub(super) fn report_data_present(&self, own_name: &str, cluster: u64) {
        let (done, wait) = channel();
        let (archives, own_name) = (self.clone(), own_name.to_owned());
        std::thread::spawn(move || {
            for location in &archives.locations {
                if let Err(why) = archives.report_data_present_in(location, &own_name, cluster) {
                    archives.context.warn(format!(
                        "cannot record in archive {location} that this host has etcd data: \
                         {why}"
                    ));
                }
            }
            // The receiver may have timed out.
            let _ = done.send(());
        });
        if wait.recv_timeout(NOTE_TIMEOUT).is_err() {
            self.context.warn(
                "an archive did not respond in time. That archive may not show yet that this \
                 host has etcd data",
            );
        }
    }

    fn report_data_present_in(
        &self,
        location: &str,
        own_name: &str,
        cluster: u64,
    ) -> Result<(), String> {
        let archive = try_open_archive(&self.context, location, &self.store)
            .map_err(|failure| failure.message)?;
        let Some(archive) = archive else { return Ok(()) };
        let notes = self.rendezvous.read_notes(&archive).map_err(|error| error.to_string())?;
        let Some(state) = correcting_note(&notes, own_name, cluster) else { return Ok(()) };
        // The note that completes an interrupted restore keeps its bump.
        let restoring =
            last_note(&notes, own_name).filter(|_| matches!(state, NoteState::Restored { .. }));
        let bump = restoring.and_then(|note| note.bump);
        self.rendezvous
            .publish_note(&archive, own_name, state, bump)
            .map_err(|error| error.to_string())
    }
}
