//! Notices that something else has deleted what the newest restore point needs, and writes the
//! archive's small files back. [`super::early_base`] then requests a full backup.
//!
//! Someone may be deleting the archive on purpose, after a key theft. So the agent heals it only if
//! its newest objects are still there, and if nothing more has vanished between two checks.

use super::context::ClusterContext;
use super::requests::JobRequest;
use crate::jobs::records::now;
use crate::log::Level;
use crate::state::alert::RECHECK_INTERVAL;
use crate::state::deletions::Deletions;
use rekindle_archive::{
    Archive, BaseNeeds, Error, ListedObject, RecordedLog, SmallFiles, StoreErrorKind, Survey,
};
use std::collections::BTreeSet;
use std::time::{Duration, Instant};

/// Minimum time between two attempts to record a loss, because each reads all base backups.
const RECORD_INTERVAL: Duration = Duration::from_secs(600);

/// What an agent remembers about one archive between its listings.
#[derive(Default)]
pub(super) struct DeletionWatch {
    /// The archive as it was last opened, with the keys that this host had pinned.
    archive: Option<Archive>,
    files: SmallFiles,
    /// What the newest base backup needs, and the oldest of those objects.
    newest: Option<(BaseNeeds, Vec<String>)>,
    /// The first of the checks since which something is missing, and nothing more has vanished.
    remaining: Option<Remainder>,
    /// The base backup for which a loss was last looked for, and the time of that attempt.
    recorded: Option<(String, Instant)>,
    /// The change log between the base backups in the last listing.
    listed_log: Option<RecordedLog>,
}

/// What a check has found left of an archive.
struct Remainder {
    checked_at: Instant,
    objects: BTreeSet<String>,
    missing_files: Vec<String>,
}

/// One listing of an archive.
pub(super) struct Listing<'a> {
    pub archive: &'a Archive,
    pub survey: &'a Survey<'a>,
    /// The newest base backup that is not known to be lost.
    pub newest_base: Option<&'a ListedObject>,
    /// Whether the newest timeline has revisions that cannot be restored after those that can.
    pub has_hole: bool,
}

/// The archive that is checked, and the agent that checks it.
#[derive(Clone, Copy)]
pub(super) struct Target<'a> {
    pub context: &'a ClusterContext,
    pub config: &'a rekindle_config::Archive,
}

impl Target<'_> {
    fn update<T>(self, change: impl FnOnce(&mut Deletions) -> T) -> T {
        let place = self.config.place.clone();
        self.context
            .with_state(|state| change(&mut state.listings.entry(place).or_default().deletions))
    }

    fn warn(self, text: &str) {
        self.context.log(Level::Warning, None, format!("archive {}: {text}", self.config.place));
    }

    /// Adds the configured private keys, if they decrypt the archive.
    fn unlock(self, archive: &Archive) -> Archive {
        let keys = rekindle_config::risks::read_identities(self.config);
        let unlocked = (!keys.is_empty()).then(|| archive.clone().with_identities(&keys).ok());
        unlocked.flatten().unwrap_or_else(|| archive.clone())
    }
}

impl DeletionWatch {
    /// Checks everything that the newest restore point needs. Returns whether it lacks data, or
    /// needs objects in cold storage.
    pub(super) fn check(
        &mut self,
        target: Target<'_>,
        listing: &Listing<'_>,
    ) -> Result<bool, Error> {
        let Listing { archive, survey, has_hole, .. } = *listing;
        if self.archive.replace(archive.clone()).is_some_and(|known| known.id() != archive.id()) {
            *self = Self { archive: Some(archive.clone()), ..Self::default() };
        }
        self.files = match archive.read_small_files(&survey.timelines(), &self.files) {
            Err(Error::Store(error)) if error.is_read_refused() => SmallFiles::default(),
            files => files?,
        };
        let missing_files = archive.missing_small_files(&self.files, &survey.objects)?;
        self.follow_newest_base(target, listing)?;
        let newest = self.newest.as_ref().map(|(needs, _)| needs);
        let lacks_objects =
            newest.is_some_and(|needs| needs.find_missing(&survey.objects).is_some());
        target.update(|it| it.lacks_objects = lacks_objects || !missing_files.is_empty());
        let lacks_data =
            has_hole || lacks_objects || newest.is_some() && listing.newest_base.is_none();
        let cold = newest.and_then(|needs| needs.find_cold(archive, &survey.objects));
        let was_cold = target.update(|it| std::mem::replace(&mut it.is_cold, cold.is_some()));
        if let Some(name) = cold.as_ref().filter(|_| !was_cold) {
            target.warn(&format!(
                "the newest backup needs {name}, which a lifecycle rule has moved to cold storage. \
                 The next base backup will be a full one"
            ));
        }
        if self.has_lost_log(archive, survey) || lacks_data {
            self.record_loss(target, archive);
        }
        self.heal(target, (archive, survey), &missing_files, lacks_data)?;
        let is_intact = !lacks_data && missing_files.is_empty() && cold.is_none();
        let probes = self.newest.iter().flat_map(|(_, probes)| probes);
        let probes = probes.filter(|_| is_intact).cloned().collect();
        target.update(|it| (it.probes, it.has_failed_probe) = (probes, false));
        Ok(lacks_data || cold.is_some())
    }

    /// Records the change log between the base backups whenever it changes. Returns whether some is
    /// newly missing.
    fn has_lost_log(&mut self, archive: &Archive, survey: &Survey<'_>) -> bool {
        let listed = Some(RecordedLog::between_bases(&survey.objects));
        if listed == self.listed_log {
            return false;
        }
        let recorded = archive.record_log(&survey.objects);
        // A host that only saves may not write verification results.
        if !matches!(&recorded, Err(Error::Store(error)) if error.kind != StoreErrorKind::Denied) {
            self.listed_log = listed;
        }
        let has_lost = recorded.is_ok_and(|log| !log.missing_in(&survey.objects).is_empty());
        self.recorded.take_if(|_| has_lost);
        has_lost
    }

    /// Checks an archive that cannot be opened. If neither `archive.json` nor a copy of it is left,
    /// the files that were last read are written back.
    pub(super) fn check_unopened(&mut self, target: Target<'_>) -> Result<(), Error> {
        target.update(|it| it.probes.clear());
        let is_missing = target.context.with_state(|state| {
            state.checks.get(&target.config.place).is_some_and(|checks| checks.is_missing)
        });
        let Some(archive) = self.archive.clone().filter(|_| is_missing) else { return Ok(()) };
        if !matches!(Archive::open(archive.store().clone()), Err(Error::NoArchive { .. })) {
            return Ok(());
        }
        let survey = archive.survey(None)?;
        let missing_files = archive.missing_small_files(&self.files, &survey.objects)?;
        self.heal(target, (&archive, &survey), &missing_files, false)
    }

    /// Reads what the newest base backup needs, and selects the objects for the probes.
    fn follow_newest_base(
        &mut self,
        target: Target<'_>,
        listing: &Listing<'_>,
    ) -> Result<(), Error> {
        let (archive, Some(object)) = (listing.archive, listing.newest_base) else { return Ok(()) };
        let has_probes = target.update(|it| !it.probes.is_empty() && !it.has_failed_probe);
        let spool = &target.context.archives.spool;
        let known = self.newest.as_ref().filter(|(needs, _)| needs.base == object.name);
        let needs = if let Some((needs, _)) = known {
            let mut needs = needs.clone();
            if !needs.complete(archive, spool) && has_probes {
                return Ok(());
            }
            needs
        } else {
            let entry = archive.read_base_headers(vec![object.clone()])?.bases.pop();
            let Some(entry) = entry else { return Ok(()) };
            target.unlock(archive).needs_of(&entry, spool)?
        };
        let probes = archive.oldest_needed(&needs, &listing.survey.objects)?;
        self.newest = Some((needs, probes));
        Ok(())
    }

    /// Stores the loss in the archive, so that all agents report it and the next backup is full.
    fn record_loss(&mut self, target: Target<'_>, archive: &Archive) {
        let Some((needs, _)) = &self.newest else { return };
        let Target { context, config } = target;
        let is_known = context.with_state(|state| {
            let loss = state.checks.get(&config.place).and_then(|checks| checks.loss.as_ref());
            loss.is_some_and(|loss| loss.contains(&needs.base))
        });
        let is_recent =
            |(base, at): &(String, Instant)| *base == needs.base && at.elapsed() < RECORD_INTERVAL;
        if is_known || self.recorded.as_ref().is_some_and(is_recent) {
            return;
        }
        self.recorded = Some((needs.base.clone(), Instant::now()));
        let recorded = target.unlock(archive).record_deletion(needs, rekindle_archive::now());
        match recorded.and_then(|_| archive.verification_history()) {
            Ok(history) => context.with_state(|state| state.apply_verifications(config, &history)),
            Err(error) => target.warn(&format!("cannot record which data is missing: {error}")),
        }
    }

    /// Decides whether the archive may be healed, and writes the missing files back if so.
    fn heal(
        &mut self,
        target: Target<'_>,
        (archive, survey): (&Archive, &Survey<'_>),
        missing_files: &[String],
        lacks_data: bool,
    ) -> Result<(), Error> {
        let is_intact = missing_files.is_empty() && !lacks_data;
        let newest = target.update(|it| it.intact_at);
        let has_newest = missing_files.is_empty()
            || newest.map_or(survey.lasting_objects().next().is_some(), |it| survey.reaches(it));
        self.remaining.take_if(|_| is_intact || !has_newest);
        let has_ended = !is_intact && has_newest && self.has_deletion_ended(survey, missing_files);
        let lacks_files = !missing_files.is_empty();
        target.update(|it| {
            it.lacks_files = lacks_files && has_newest;
            it.is_in_progress = !is_intact && !has_ended;
        });
        let Some(name) = missing_files.first().filter(|_| has_ended) else { return Ok(()) };
        target.update(|it| it.deleted_file = Some((now(), name.clone())));
        let Target { context, config } = target;
        if context.with_state(|state| state.paused.is_some()) {
            return Ok(());
        }
        let pinned = context.archives.check_pin(config, archive);
        let written = pinned.and_then(|()| {
            archive.write_back(&self.files, missing_files).map_err(|error| error.to_string())
        });
        match written {
            Ok(()) => {
                // Another deletion of the same files needs two checks again.
                self.remaining.iter_mut().for_each(|it| it.missing_files.clear());
                let names = missing_files.join(", ");
                target.warn(&format!("something else has deleted files. Wrote back {names}"));
                // The cleanup may have deleted what only an older restore point needs.
                self.record_loss(target, archive);
                self.recorded = None;
                if let Ok(history) = archive.verification_history() {
                    context.with_state(|state| state.apply_verifications(config, &history));
                }
                save_host_files(context, config);
            }
            Err(error) => {
                target.warn(&format!("cannot write back the deleted file {name}: {error}"));
            }
        }
        Ok(())
    }

    /// Whether an earlier check, long enough ago, has found no object that is gone now.
    fn has_deletion_ended(&mut self, survey: &Survey<'_>, missing_files: &[String]) -> bool {
        let objects: BTreeSet<_> = survey.lasting_objects().map(str::to_owned).collect();
        self.remaining.take_if(|earlier| {
            !earlier.objects.is_subset(&objects)
                || missing_files.iter().any(|name| !earlier.missing_files.contains(name))
        });
        let (checked_at, missing_files) = (Instant::now(), missing_files.to_vec());
        let first = self.remaining.get_or_insert(Remainder { checked_at, objects, missing_files });
        first.checked_at.elapsed() >= RECHECK_INTERVAL
    }
}

/// Requests this host's backup of its files, if it has one. Unchanged files are saved again only if
/// their last backup is gone.
pub(super) fn save_host_files(context: &ClusterContext, archive: &rekindle_config::Archive) {
    let job = format!("files-{}", archive.name);
    if context.jobs.iter().any(|known| known.name == job) {
        // A failing disk has its own alert, and the job still runs on its schedule.
        let _ = JobRequest { asked: now(), job: Some(job), ..JobRequest::default() }
            .submit(&context.directory);
    }
}
