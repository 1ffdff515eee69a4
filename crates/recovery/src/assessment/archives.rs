//! Collects the facts about the configured archives.

use super::findings::{ArchiveFacts, LostWrites, check_history};
use super::writes::{RunningCluster, await_revision};
use crate::archived::Histories;
use crate::etcd_calls::ClusterView;
use crate::health::ObservedCluster;
use crate::member::{LocalMember, data_dir, evidence};
use crate::plan::members::share_url;
use jiff::Timestamp;
use rekindle_archive::format::ObjectFacts;
use rekindle_archive::format::header::Moment;
use rekindle_archive::points::{Catalog, CurrentBackups, LiveCluster, Position, Selector};
use rekindle_archive::{
    Archive, BaseEntry, Expiry, IDLE_HEARTBEAT_INTERVAL, Loss, RestoreNote, Store,
    VerificationLevel, check_stored,
};
use rekindle_client::Client;
use rekindle_config::Alarms;
use rekindle_config::schedule::Schedule;
use rekindle_etcd::{ClusterId, Revision};
use rekindle_ops::access::archive::read_configured;
use rekindle_ops::access::expiry;
use rekindle_ops::access::key_files::{optional_identities, unlock};
use rekindle_ops::access::spool::host_spools;
use rekindle_ops::runtime::calls::CallRunner;
use rekindle_ops::runtime::context::Context;
use rekindle_ops::runtime::error::Failure;
use rekindle_ops::runtime::options::ReadKeyOptions;
use rekindle_ops::source::{ArchivePoint, AuthPolicy, ambiguity_failure};
use rekindle_protocol::exit::Code;
use rekindle_protocol::protection::{
    CLOCK_SKEW_MAX, CheckResult, ClusterPoint, Contents, DestinationEvidence, Lag, Objective,
    SCHEDULED_BACKUP_DELAY,
};
use std::collections::BTreeMap;
use std::thread::JoinHandle;
use std::time::Duration;
use tokio::sync::oneshot;
use tokio::time::{Instant, timeout_at};

/// Number of most recent member hashes to compare.
const WITNESSES_READ_MAX: usize = 50;
/// Time that `check` waits for an archive to open. A storage that hangs must not hide the members' state.
const OPEN_TIMEOUT: Duration = Duration::from_secs(8);
/// Time that `check` waits for an archive that has opened.
const READ_TIMEOUT: Duration = Duration::from_mins(3);
/// Time that an upload of the change log may take, in addition to two flush intervals.
const UPLOAD_DELAY: Duration = Duration::from_secs(5);

/// Returns when the archive in a store was last verified for the named cluster. The caller supplies
/// it, because the job records belong to the agent.
pub type LastVerified = fn(&Store, &str) -> Option<Timestamp>;

/// How much is read from an archive.
#[derive(Clone, Copy)]
pub(crate) enum Depth {
    /// Its histories, for the agent, which follows the restore points itself.
    Histories,
    /// Also its newest restore point, within a deadline, for `check`.
    Backups,
    /// Also what only `doctor` reports.
    Diagnosis(LastVerified),
}

/// The facts about an archive, and its recent timelines.
type Inspected = (ArchiveFacts, Result<Histories, Failure>);

/// Reads the archives of an observed cluster.
#[derive(Clone)]
pub(crate) struct ArchiveReader {
    pub(super) context: Context,
    pub(super) depth: Depth,
    /// The time at which the archives are judged.
    pub(super) now: Timestamp,
    keys: ReadKeyOptions,
    observed: ObservedCluster,
    /// Timeout for the responses of all members.
    timeout: Duration,
}

impl ArchiveReader {
    pub(crate) fn new(
        context: &Context,
        depth: Depth,
        keys: &ReadKeyOptions,
        local: Option<&LocalMember>,
        observed: &ObservedCluster,
        timeout: Duration,
    ) -> Self {
        let disk = local.and_then(|LocalMember { paths, .. }| {
            evidence::of_data_dir(&paths.data_dir, Some(&data_dir::wal_directory(paths)))
        });
        let members = evidence::with_running(disk, &ClusterView::of(observed));
        Self {
            context: context.with_evidence(members),
            depth,
            now: Timestamp::now(),
            keys: keys.clone(),
            observed: observed.clone(),
            timeout,
        }
    }

    /// Reads all archives at once. An error or a timeout becomes a fact about its archive.
    pub(super) fn read_all(&self, calls: &CallRunner, client: Option<&Client>) -> Vec<Inspected> {
        let available = client.and_then(|client| self.of_available_members(client));
        let client = available.as_ref().or(client);
        let start = |archive: &rekindle_config::Archive| {
            let ((on_open, opened), (on_end, ended)) = (oneshot::channel(), oneshot::channel());
            let (reader, client) = (self.clone(), client.map(Client::disconnected));
            let (place, archive) = (archive.place.clone(), archive.clone());
            std::thread::spawn(move || {
                let expiry = matches!(reader.depth, Depth::Diagnosis(_)).then(|| {
                    let archive = archive.clone();
                    std::thread::spawn(move || expiry::find_configured(&archive))
                });
                let inspected = reader.inspect(&archive, client.as_ref(), on_open);
                _ = on_end.send(reader.add_storage_facts(&archive, inspected, expiry));
            });
            (place, opened, ended)
        };
        let archives = self.context.cluster().into_iter().flat_map(|cluster| &cluster.archives);
        let (reads, began) = (Vec::from_iter(archives.map(start)), Instant::now());
        let finish =
            |(place, opened, ended): (String, oneshot::Receiver<()>, oneshot::Receiver<_>)| {
                let answer = calls.wait(async {
                    if !matches!(self.depth, Depth::Backups) {
                        return Ok(ended.await);
                    }
                    _ = timeout_at(began + OPEN_TIMEOUT, opened)
                        .await
                        .map_err(|_| late(OPEN_TIMEOUT))?;
                    timeout_at(began + READ_TIMEOUT, ended).await.map_err(|_| late(READ_TIMEOUT))
                });
                let ended = |_| Failure::new(Code::Failed, "internal error: the reader has ended");
                answer
                    .and_then(|it| it.map_err(ended))
                    .unwrap_or_else(|it| inaccessible(&place, it))
            };
        reads.into_iter().map(finish).collect()
    }

    /// A client for the members that have served a read. The configured endpoint may be down.
    fn of_available_members(&self, client: &Client) -> Option<Client> {
        let members = self.observed.members.iter().filter(|it| it.is_listed() && it.is_serving());
        let urls = Vec::from_iter(members.filter_map(|it| Some(&it.best_probe()?.endpoint)));
        let all = client.with_more(urls.iter().copied()).ok()?;
        all.only(|endpoint| urls.contains(&&endpoint.to_string())).ok()
    }

    fn alerts(&self) -> Alarms {
        self.context.config().map(|(config, _)| config.alarms.clone()).unwrap_or_default()
    }

    /// What `facts` show about the restore points, and what the configuration requires of them.
    pub(super) fn evidence(&self, facts: &ArchiveFacts) -> DestinationEvidence {
        let newest =
            facts.newest.map(|(revision, at)| ClusterPoint { at, revision: Some(revision) });
        let unopened = facts.access_error.as_ref().filter(|it| it.code != Code::NotFound);
        let locked = facts.decrypt_error.clone().filter(|_| !facts.lacks_key);
        let failure = unopened.map(|it| it.message.clone()).or(locked);
        let contents = match failure {
            Some(_) => Contents::Unread { since: self.now },
            None => Contents::Read { at: self.now, valid_for: Duration::MAX, newest },
        };
        let alerts = self.alerts();
        let objective = match self.context.cluster().filter(|cluster| !cluster.has_capture()) {
            None => Objective::Continuous { max_lag: alerts.behind.0, lag: facts.lag },
            Some(cluster) => {
                let zone = cluster.capture.time_zone.as_deref();
                let schedule = Schedule::parse(cluster.base_schedule(), zone).ok().zip(newest);
                let due =
                    schedule.and_then(|(it, last)| it.overdue_at(last.at, alerts.missed_runs));
                let deadline = due.and_then(|due| due.checked_add(SCHEDULED_BACKUP_DELAY).ok());
                Objective::Scheduled { deadline }
            }
        };
        let verification = match (&facts.loss, facts.verified_at) {
            (Some(_), _) => CheckResult::Failed,
            (None, Some(_)) => CheckResult::Passed,
            (None, None) => CheckResult::NotChecked,
        };
        let location = facts.location.clone();
        DestinationEvidence { location, failure, contents, objective, verification }
    }

    /// Adds the storage's announcements and old versions. One that does not answer would only delay the report.
    fn add_storage_facts(
        &self,
        archive: &rekindle_config::Archive,
        inspected: Result<Inspected, Failure>,
        expiry: Option<JoinHandle<Option<Expiry>>>,
    ) -> Inspected {
        let (mut facts, histories) =
            inspected.unwrap_or_else(|it| inaccessible(&archive.place, it));
        let has_answered = |it: &Failure| matches!(it.code, Code::NotFound | Code::BadData);
        if let Some(expiry) = expiry.filter(|_| facts.access_error.iter().all(has_answered)) {
            facts.expiry = expiry.join().ok().flatten().map(|it| it.describe(&archive.place));
            facts.old_versions =
                facts.newest.is_none().then(|| old_versions_note(&self.context, archive)).flatten();
        }
        (facts, histories)
    }

    fn inspect(
        &self,
        archive: &rekindle_config::Archive,
        client: Option<&Client>,
        on_open: oneshot::Sender<()>,
    ) -> Result<Inspected, Failure> {
        let calls = &self.context.calls()?;
        let (opened, mut facts) = self.open(archive)?;
        drop(on_open);
        let opened = opened.with_cached_listing()?;
        if matches!(self.depth, Depth::Diagnosis(_)) {
            // The member hashes are in the read cache by the time they are compared.
            let opened = opened.clone();
            std::thread::spawn(move || drop(opened.last_witnesses(WITNESSES_READ_MAX)));
        }
        let catalog = Catalog::read(&opened)?.with_evidence(self.context.evidence());
        let live = live_cluster(&self.observed, self.observed.at);
        if let Some(current) =
            CurrentBackups::of(&catalog, live, rekindle_ops::runtime::time::now())?
        {
            facts.newest = dated(current.newest.0, current.newest.1);
            (facts.expected, facts.left_history) = (current.expected, current.left);
            let without_backup = live.filter(|live| live.id != current.cluster);
            facts.other_cluster = without_backup.map(|live| (live.id, current.cluster));
            if let Some(client) = client.filter(|_| facts.revision.is_some()) {
                let running = RunningCluster { calls, client, timeout: self.timeout };
                let compared = self.compare_writes(&mut facts, &catalog, &current, running);
                facts.comparison_error =
                    facts.comparison_error.or(compared.err().map(|it| it.message));
            }
            if !matches!(self.depth, Depth::Histories) {
                let loss = self.inspect_points(&mut facts, &catalog, &current)?;
                self.measure_lag(&mut facts, &catalog, &current, loss.as_ref(), calls)?;
            }
        }
        facts.opened = matches!(self.depth, Depth::Diagnosis(_)).then(|| opened.clone());
        facts.is_verification_due = archive.verify.is_some() && !facts.lacks_key;
        Ok((facts, Histories::of(&catalog)))
    }

    /// Opens an archive, with a private key if this host has one that fits.
    fn open(&self, archive: &rekindle_config::Archive) -> Result<(Archive, ArchiveFacts), Failure> {
        let (location, revision) = (archive.place.clone(), self.observed.revision());
        let mut facts = ArchiveFacts { location, revision, ..ArchiveFacts::default() };
        let opened = read_configured(archive)?;
        let failure = match unlock(&self.context, opened.clone(), &self.keys) {
            Ok(unlocked) => return Ok((unlocked, facts)),
            Err(failure) => failure.message,
        };
        let given =
            optional_identities(&self.context, opened.store(), &self.keys).map(|it| it.len());
        facts.lacks_key = !matches!(given, Ok(1..));
        // Only a host that was given no key is meant to do without one.
        facts.comparison_error = (!matches!(given, Ok(0))).then(|| failure.clone());
        facts.decrypt_error = Some(failure);
        Ok((opened, facts))
    }

    /// Adds the archived writes that the cluster lacks, although its revision does not show it.
    fn compare_writes(
        &self,
        facts: &mut ArchiveFacts,
        catalog: &Catalog<'_>,
        current: &CurrentBackups,
        running: RunningCluster<'_>,
    ) -> Result<(), Failure> {
        let (observed, archive) = (&self.observed, catalog.archive());
        // The archive was read after the members, and may have writes that they accepted since.
        if facts.expected.is_some_and(|end| facts.revision < Some(end.revision.get())) {
            facts.revision = facts.revision.max(running.revision()?);
        }
        // Members that differ have their own finding.
        if observed.divergence.is_some() || observed.is_split() {
            return Ok(());
        }
        if let Some(end) = current.continued
            && running.has_left(archive, end)?
        {
            facts.lost_writes = Some(LostWrites { end, is_restored: false, is_proven: true });
        } else if let Some((restore, id)) =
            current.unrecorded_restore.as_ref().zip(observed.cluster)
        {
            let own: Vec<_> = observed.members.iter().flat_map(|it| it.peer_urls.clone()).collect();
            // A restore on other hosts may be a copy. Rekindle's own leaves a note until the first backup.
            if restore.peer_urls.as_ref().is_none_or(|urls| share_url(urls, &own))
                && RestoreNote::find(&host_spools(&self.context, None), ClusterId(id)).is_none()
            {
                facts.lost_writes = running.lost_by(archive, restore)?;
            }
        }
        let records = catalog.records()?;
        match records.ignored.first().filter(|_| records.corrupt > 0) {
            Some(why) => Err(Failure::new(Code::BadData, why)),
            None => Ok(()),
        }
    }

    /// Opens the newest restore point, and reads the results of verifications. Returns the known loss.
    fn inspect_points(
        &self,
        facts: &mut ArchiveFacts,
        catalog: &Catalog<'_>,
        current: &CurrentBackups,
    ) -> Result<Option<Loss>, Failure> {
        let (context, opened) = (&self.context, catalog.archive());
        let describe = |why| ambiguity_failure(context, opened.store().location(), why).message;
        facts.ambiguity = current.ambiguity.as_ref().map(describe);
        let history = opened.verification_history()?;
        facts.verified_at =
            history.last_point_passed(VerificationLevel::HashVerified).and_then(time);
        if let (Depth::Diagnosis(last_verified), Some(cluster)) = (self.depth, context.cluster()) {
            facts.verified_at = facts.verified_at.max(last_verified(opened.store(), &cluster.name));
        }
        // The end of the newest usable base backup's change log, and whether a hole follows it.
        let usable_end = |loss: Option<&Loss>| {
            let survey = opened.survey(loss)?;
            let base = usable_bases(catalog, current, loss).max_by_key(|base| base.time());
            Ok::<_, Failure>(base.and_then(|base| {
                let (last, at) = survey.end_after(base);
                Some((dated(last, at)?, survey.highest_revision(&base.name) > Some(last)))
            }))
        };
        if let Some(loss) = history.loss {
            let since = time(loss.since()).unwrap_or_default();
            facts.loss = Some(format!(
                "the verification at {since} found missing or corrupt data in {}",
                facts.location
            ));
            facts.newest = usable_end(Some(&loss))?.map(|(end, _)| end);
            return Ok(Some(loss));
        }
        if facts.decrypt_error.is_some() {
            // Without the private key, only the host that wrote a base backup knows its packs.
            let base = usable_bases(catalog, current, None).max_by_key(|base| base.time());
            let survey = opened.survey(None)?;
            let mut missing = None;
            for spool in host_spools(context, None) {
                let needs = base.map(|base| opened.needs_of(base, &spool)).transpose()?;
                missing = missing.or_else(|| needs?.find_missing(&survey.objects));
            }
            let end = usable_end(None)?;
            if let Some(object) = missing {
                facts.loss = Some(format!("the newest restore point lacks {object}"));
                facts.newest = None;
            } else if let Some((end, true)) = end {
                facts.loss = Some(format!("the change log has a gap after revision {}", end.0));
                facts.newest = Some(end);
            }
            return Ok(None);
        }
        let latest = Selector::in_cluster(current.cluster, Position::Latest);
        // The point is only reported, not restored, so revoked access does not matter.
        let point = ArchivePoint::open_as_listed(
            context,
            opened.clone(),
            &self.keys,
            &latest,
            AuthPolicy::Unchecked,
        )
        .and_then(|it| Ok(check_stored(&it.archive, &it.entry, &it.base).map(|()| it)?));
        match point {
            // A recovery may have given up the last revisions of that cluster.
            Ok(point) if point.revision() > current.newest.0 => {}
            Ok(point) => facts.newest = dated(point.revision(), point.time()),
            // For example, two histories conflict within one timeline.
            Err(Failure { code: Code::Refused, message, remedy, .. }) => {
                let choices = remedy.map(|remedy| format!("; {remedy}")).unwrap_or_default();
                facts.ambiguity.get_or_insert(message + &choices);
            }
            Err(Failure { code: Code::BadData, message, .. }) => {
                facts.loss = Some(format!("the newest restore point cannot be read: {message}"));
                // Without a hole in the change log, the base backup itself is the unreadable part.
                facts.newest =
                    usable_end(None)?.and_then(|(end, has_hole)| has_hole.then_some(end));
            }
            Err(failure) => return Err(failure),
        }
        if matches!(self.depth, Depth::Diagnosis(_)) {
            let (observed, last_saved) =
                (&self.observed, catalog.bases().iter().map(BaseEntry::time).max());
            let is_replaced = |hash: &ObjectFacts| {
                // A restored cluster may have the member IDs of its predecessor.
                let is_listed = observed.cluster == Some(hash.cluster.0)
                    && observed.members.iter().any(|member| member.id == Some(hash.member.0));
                observed.cluster.is_some() && !is_listed && last_saved > Some(hash.state_at)
            };
            facts.hash_mismatch = find_hash_mismatch(opened, is_replaced)?;
        }
        Ok(None)
    }

    /// Finds out whether the archive has the revision at which the cluster was observed. A writer
    /// uploads it within a few seconds.
    fn measure_lag(
        &self,
        facts: &mut ArchiveFacts,
        catalog: &Catalog<'_>,
        current: &CurrentBackups,
        loss: Option<&Loss>,
        calls: &CallRunner,
    ) -> Result<(), Failure> {
        let bases = usable_bases(catalog, current, loss);
        let Some(cluster) = self.context.cluster().filter(|cluster| cluster.has_capture()) else {
            let is_dated = |it: &(i64, Timestamp)| it.1.duration_since(self.now) <= CLOCK_SKEW_MAX;
            let points = bases.filter_map(|base| dated(base.revision(), base.time()));
            // A backup that is dated in the future counts only if there is no other.
            if points.clone().any(|point| !is_dated(&point)) {
                facts.newest = points.max_by_key(|point| (is_dated(point), point.1));
            }
            return Ok(());
        };
        let Some((revision, (mut newest, at))) = self.observed.revision().zip(facts.newest) else {
            return Ok(());
        };
        // A restored cluster has no write from before its marker.
        let markers = catalog.records()?.valid.iter();
        let own = markers.filter(|marker| Some(marker.cluster.0) == self.observed.cluster);
        let mut since = own.filter_map(|marker| time(marker.time)).fold(at, Timestamp::max);
        let has_lost = check_history(facts, facts.revision.unwrap_or(revision)).is_some();
        let is_own = facts.other_cluster.is_none();
        let patience = cluster.capture.flush_interval.0.saturating_mul(2) + UPLOAD_DELAY;
        // A writer confirms even an unchanged revision regularly.
        let silence = self.now.duration_since(at).try_into().unwrap_or(Duration::ZERO);
        let may_be_written = silence < IDLE_HEARTBEAT_INTERVAL + patience * 2;
        let base = bases
            .filter(|base| current.continued.is_none_or(|end| end.timeline == base.timeline()))
            .max_by_key(|base| base.revision());
        if is_own && !has_lost && may_be_written && newest < revision {
            let archive = catalog.archive().uncached();
            let survey = archive.survey(loss)?;
            if let Some(cursor) = base.and_then(|base| survey.cursor_after(&base.name)) {
                let patience = patience.min(self.alerts().behind.0);
                let reached = await_revision(calls, &archive, cursor, revision, patience)?.get();
                since = if reached > newest { self.now } else { since };
                newest = newest.max(reached);
            }
        }
        // A cluster that was set back can reach the archive's revision with other writes.
        let has_left = facts.lost_writes.is_some_and(|lost| !lost.is_restored);
        let is_complete =
            is_own && (newest == revision && !has_left || newest > revision && !has_lost);
        facts.lag = Some(if is_complete {
            Lag::CompleteAt(self.now)
        } else {
            Lag::Since(since.min(self.now))
        });
        Ok(())
    }
}

fn late(limit: Duration) -> Failure {
    Failure::new(
        Code::Transient,
        format!("the storage did not answer within {} s", limit.as_secs()),
    )
}

fn inaccessible(place: &str, failure: Failure) -> Inspected {
    let (location, access_error) = (place.to_owned(), Some(failure.clone()));
    (ArchiveFacts { location, access_error, ..ArchiveFacts::default() }, Err(failure))
}

/// The base backups of the cluster that an archive stands for, without those that `loss` affects.
fn usable_bases<'a>(
    catalog: &'a Catalog<'_>,
    current: &'a CurrentBackups,
    loss: Option<&'a Loss>,
) -> impl Iterator<Item = &'a BaseEntry> + Clone {
    catalog.bases().iter().filter(move |base| {
        base.cluster() == current.cluster
            && !loss.is_some_and(|loss| loss.affects_base(&base.name, base.time()))
    })
}

/// The running cluster, according to the member with the highest revision.
fn live_cluster(observed: &ObservedCluster, at: Timestamp) -> Option<LiveCluster> {
    let statuses = observed.members.iter().filter_map(|member| member.status());
    let status = statuses.max_by_key(|status| status.header.revision)?;
    Some(LiveCluster {
        id: ClusterId(status.header.cluster_id),
        revision: status.header.revision,
        observed_at: Moment(at.as_millisecond()),
        is_restored: observed.shows_restore(status),
    })
}

fn old_versions_note(context: &Context, archive: &rekindle_config::Archive) -> Option<String> {
    let location = rekindle_archive::Location::parse(&archive.place).ok()?;
    let store = rekindle_ops::access::store::open_configured(&archive.store, &location).ok()?;
    rekindle_ops::access::old_versions::note(context, &store)
}

fn time(moment: Moment) -> Option<Timestamp> {
    Timestamp::from_millisecond(moment.0).ok()
}

fn dated(revision: Revision, at: Moment) -> Option<(i64, Timestamp)> {
    Some((revision.get(), time(at)?))
}

/// Finds two members whose recent hashes of one revision differ. Returns their IDs and the
/// revision. A hash is ignored if `is_replaced` says, from its member and its time, that the member
/// has left the cluster and a base backup has followed.
fn find_hash_mismatch(
    archive: &Archive,
    is_replaced: impl Fn(&ObjectFacts) -> bool,
) -> Result<Option<(String, String, i64)>, Failure> {
    let mut hashes = BTreeMap::new();
    for entry in archive.last_witnesses(WITNESSES_READ_MAX)? {
        let facts = &entry.facts;
        if is_replaced(facts) {
            continue;
        }
        // `archive verify` reports unreadable member hashes.
        let Ok(witness) = archive.read_witness(&entry) else { continue };
        let key = (facts.timeline, facts.last, facts.compact);
        let (other, hash) =
            hashes.entry(key).or_insert_with(|| (facts.member.to_string(), witness.hash)).clone();
        if hash != witness.hash {
            return Ok(Some((other, facts.member.to_string(), facts.last.get())));
        }
    }
    Ok(None)
}
