//! Collects and checks the facts about the configured archives.

use super::LastVerified;
use super::checks::{ArchiveFacts, check_archive, check_history};
use super::histories::RunningCluster;
use crate::etcd_calls::ClusterView;
use crate::health::{Finding, FindingKind, ObservedCluster};
use crate::member::{LocalMember, data_dir, evidence};
use crate::remedy::Action;
use jiff::Timestamp;
use rekindle_archive::format::ObjectFacts;
use rekindle_archive::format::header::Moment;
use rekindle_archive::points::{Catalog, CurrentBackups, LiveCluster, Position, Selector};
use rekindle_archive::{
    Archive, BaseEntry, Expiry, IDLE_HEARTBEAT_INTERVAL, Loss, VerificationLevel,
};
use rekindle_config::Cluster;
use rekindle_config::risks::{HostInfo, RiskKind, SetupRisk, find_risks, other_recipients};
use rekindle_config::schedule::Schedule;
use rekindle_etcd::{ClusterId, Revision};
use rekindle_ops::access::archive::open_configured;
use rekindle_ops::access::key_files::{optional_identities, unlock};
use rekindle_ops::runtime::context::Context;
use rekindle_ops::runtime::error::Failure;
use rekindle_ops::runtime::options::ReadKeyOptions;
use rekindle_ops::source::{ArchivePoint, AuthPolicy, ambiguity_failure};
use rekindle_protocol::exit::Code;
use rekindle_protocol::protection::{
    CheckResult, ClusterPoint, Contents, DestinationEvidence, Evidence, Objective, Protection,
    SCHEDULED_BACKUP_DELAY, assess,
};
use std::collections::BTreeMap;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::time::Duration;

/// Number of most recent member hashes to compare.
const WITNESSES_READ_MAX: usize = 50;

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

/// What the checks of the backups have found.
#[derive(Debug, Default)]
pub(super) struct BackupReport {
    pub findings: Vec<Finding>,
    /// The archives for which this host has no private key. That is no problem, but advice must know it.
    pub locked: Vec<Finding>,
    /// What was not checked, and why.
    pub notes: Vec<String>,
    /// What could be restored from the archives. `None` if none is configured.
    pub protection: Option<Protection>,
}

/// How recent the configuration requires an archive's restore points to be.
fn objective(context: &Context, cluster: &Cluster, newest: Option<ClusterPoint>) -> Objective {
    let alerts = context.config().map(|(config, _)| config.alarms.clone()).unwrap_or_default();
    if cluster.has_capture() {
        // The archive records only at this interval that an idle cluster is unchanged, so the next
        // revision may be that much younger than the last restore point.
        let max_lag = alerts.behind.0.saturating_add(IDLE_HEARTBEAT_INTERVAL);
        return Objective::Continuous { max_lag };
    }
    let schedule = Schedule::parse(cluster.base_schedule(), cluster.capture.time_zone.as_deref());
    let due = schedule
        .ok()
        .zip(newest)
        .and_then(|(it, newest)| it.overdue_at(newest.at, alerts.missed_runs));
    Objective::Scheduled {
        deadline: due.and_then(|due| due.checked_add(SCHEDULED_BACKUP_DELAY).ok()),
    }
}

fn evidence_of(
    context: &Context,
    cluster: &Cluster,
    facts: &ArchiveFacts,
    now: Timestamp,
) -> DestinationEvidence {
    let newest = facts.newest.map(|(revision, at)| {
        // The revisions of another cluster say nothing about this one.
        ClusterPoint { at, revision: facts.other_cluster.is_none().then_some(revision) }
    });
    let is_locked = facts.decrypt_error.is_some() && !facts.lacks_key;
    let contents = if is_locked || (facts.access_error.is_some() && !facts.is_missing) {
        Contents::Unread { since: now }
    } else {
        Contents::Read { at: now, valid_for: Duration::MAX, newest }
    };
    let verification = match (&facts.loss, facts.verified_at) {
        (Some(_), _) => CheckResult::Failed,
        (None, Some(_)) => CheckResult::Passed,
        (None, None) => CheckResult::NotChecked,
    };
    DestinationEvidence { contents, objective: objective(context, cluster, newest), verification }
}

/// Checks the configured archives and the risks in the backup configuration.
pub(super) fn check_backups(
    context: &Context,
    observed: &ObservedCluster,
    now: Timestamp,
    keys: &ReadKeyOptions,
    last_verified: LastVerified<'_>,
    running: Option<RunningCluster<'_>>,
) -> BackupReport {
    let Some(cluster) = context.cluster() else { return BackupReport::default() };
    let live = live_cluster(observed, now);
    let point = live.map(|live| ClusterPoint { at: now, revision: Some(live.revision) });
    let (mut findings, mut notes, mut destinations) = (Vec::new(), Vec::new(), Vec::new());
    let mut locked = Vec::new();
    for archive in &cluster.archives {
        let inspected =
            inspect_archive(context, archive, observed, live, running, keys, last_verified);
        let lacks_objects = match &inspected {
            Ok(facts) => facts.newest.is_none(),
            Err(failure) => matches!(failure.code, Code::NotFound | Code::BadData),
        };
        // A storage that does not answer would only delay the report.
        if inspected.is_ok() || lacks_objects {
            findings.extend(expiry_finding(archive));
        }
        let mut facts = inspected.unwrap_or_else(|failure| ArchiveFacts {
            location: archive.place.clone(),
            is_missing: failure.code == Code::NotFound,
            access_error: Some(failure.message),
            ..ArchiveFacts::default()
        });
        facts.old_versions = lacks_objects.then(|| old_versions_note(context, archive)).flatten();
        let revision = settled_revision(&facts, observed, running);
        let evidence = evidence_of(context, cluster, &facts, now);
        let mut found = check_archive(&facts, &evidence.assess(point, now), revision, now);
        locked.extend(
            found.extract_if(.., |it| facts.lacks_key && it.kind == FindingKind::Encrypted),
        );
        findings.extend(found);
        notes.extend(facts.comparison_error.iter().map(|why| {
            format!("the cluster's writes were not compared with archive {}: {why}", archive.place)
        }));
        if facts.newest.is_some()
            && archive.verify.is_none()
            && evidence.verification == CheckResult::NotChecked
        {
            notes.push(format!(
                "the data in archive {} was not checked for corruption, because the configuration \
                 has no `verify` setting for it",
                archive.place
            ));
        }
        destinations.push(evidence);
    }
    if !cluster.snapshots.is_empty() {
        let note = "the snapshot files were not checked. `rekindle top` shows whether the agent finds them";
        notes.push(note.to_owned());
    }
    let device = |path: &Path| {
        path.ancestors()
            .find_map(|path| std::fs::metadata(path).ok())
            .map(|metadata| metadata.dev())
    };
    let at_rest = rekindle_config::risks::at_rest_config();
    let others = |archive: &_| {
        other_recipients(archive, |keys| open_configured(archive).ok()?.with_identities(keys).ok())
    };
    let host =
        HostInfo { at_rest: at_rest.as_deref(), other_recipients: &others, device_id: &device };
    findings.extend(find_risks(cluster, host).into_iter().map(risk_finding));
    let evidence = Evidence { destinations, cluster: point, host_files: CheckResult::NotChecked };
    let protection = (!cluster.archives.is_empty()).then(|| assess(&evidence, now));
    BackupReport { findings, locked, notes, protection }
}

/// `context` with what the members and this host's disk show about their history.
pub(super) fn with_evidence(
    context: &Context,
    local: Option<&LocalMember>,
    observed: &ObservedCluster,
) -> Context {
    let disk = local.and_then(|LocalMember { paths, .. }| {
        evidence::of_data_dir(&paths.data_dir, Some(&data_dir::wal_directory(paths)))
    });
    context.with_evidence(evidence::with_running(disk, &ClusterView::of(observed)))
}

/// Reports the writes in `archive` that the running cluster lacks. Checks nothing else.
pub(super) fn find_lost_writes(
    context: &Context,
    archive: &rekindle_config::Archive,
    local: Option<&LocalMember>,
    observed: &ObservedCluster,
    running: RunningCluster<'_>,
) -> Result<Option<Finding>, Failure> {
    let context = &with_evidence(context, local, observed);
    let (opened, mut facts) = open_archive(context, archive, &ReadKeyOptions::default())?;
    let catalog = Catalog::read(&opened)?.with_evidence(context.evidence());
    let live = live_cluster(observed, observed.at);
    compare_history(&mut facts, &catalog, observed, live, Some(running))?;
    Ok(settled_revision(&facts, observed, Some(running)).and_then(|it| check_history(&facts, it)))
}

/// The cluster's revision. A member without a quorum may only be cut off, so its revision does not count.
fn settled_revision(
    facts: &ArchiveFacts,
    observed: &ObservedCluster,
    running: Option<RunningCluster<'_>>,
) -> Option<i64> {
    let revision = observed.revision()?;
    let is_behind = facts.expected.is_some_and(|end| revision < end.revision.get());
    // The archive was read after the members, and may have writes that they accepted since.
    Some(revision).max(running.filter(|_| is_behind).and_then(RunningCluster::revision))
}

fn risk_finding(risk: SetupRisk) -> Finding {
    let (kind, remedy) = match risk.kind {
        RiskKind::OneDestination => (FindingKind::OneDestination, risk.remedy.into()),
        RiskKind::ArchiveInCluster => (FindingKind::ArchiveInCluster, risk.remedy.into()),
        RiskKind::AtRestKeysUnsaved => (FindingKind::AtRestKeysUnsaved, risk.remedy.into()),
        RiskKind::IdentitiesOnHost => (
            FindingKind::IdentitiesOnHost,
            remedy![
                "move recovery-key.txt (created by `rekindle init`) to another host. Or run ",
                Action::ArchiveRekey,
                " with a public key whose private key is stored elsewhere"
            ],
        ),
    };
    Finding::new(kind, risk.summary, remedy).about(&risk.subject)
}

fn expiry_finding(archive: &rekindle_config::Archive) -> Option<Finding> {
    let message = rekindle_ops::access::expiry::find_configured(archive)?.describe(&archive.place);
    Some(Finding::new(FindingKind::ArchiveExpires, message, Expiry::REMEDY).about(&archive.place))
}

fn old_versions_note(context: &Context, archive: &rekindle_config::Archive) -> Option<String> {
    let location = rekindle_archive::Location::parse(&archive.place).ok()?;
    let store = rekindle_ops::access::store::open_configured(&archive.store, &location).ok()?;
    rekindle_ops::access::old_versions::note(context, &store)
}

/// Opens an archive, with a private key if this host has one that fits.
fn open_archive(
    context: &Context,
    archive: &rekindle_config::Archive,
    keys: &ReadKeyOptions,
) -> Result<(Archive, ArchiveFacts), Failure> {
    let mut facts = ArchiveFacts { location: archive.place.clone(), ..ArchiveFacts::default() };
    let opened = open_configured(archive)?;
    let opened = match opened.is_encrypted().then(|| unlock(context, opened.clone(), keys)) {
        Some(Err(failure)) => {
            facts.decrypt_error = Some(failure.message);
            facts.lacks_key =
                !optional_identities(context, opened.store(), keys).is_ok_and(|it| !it.is_empty());
            opened
        }
        Some(Ok(unlocked)) => unlocked,
        None => opened,
    };
    Ok((opened, facts))
}

/// Adds to `facts` how the running cluster relates to the archive's histories. `None` if the archive
/// has no backup.
fn compare_history(
    facts: &mut ArchiveFacts,
    catalog: &Catalog<'_>,
    observed: &ObservedCluster,
    live: Option<LiveCluster>,
    running: Option<RunningCluster<'_>>,
) -> Result<Option<CurrentBackups>, Failure> {
    let Some(current) = CurrentBackups::of(catalog, live, rekindle_ops::runtime::time::now())?
    else {
        return Ok(None);
    };
    facts.newest = dated(current.newest.0, current.newest.1);
    facts.expected = current.expected;
    facts.left_history = current.left;
    // The cluster may have no backup since it was set back. Members that differ have their own finding.
    let is_comparable =
        observed.revision().is_some() && observed.divergence.is_none() && !observed.is_split();
    if let Some((running, end)) = running.zip(current.continued).filter(|_| is_comparable) {
        match running.has_left(catalog.archive(), end) {
            Ok(has_left) => facts.left_history = current.left.or(has_left.then_some(end)),
            Err(failure) => facts.comparison_error = Some(failure.message),
        }
    }
    Ok(Some(current))
}

fn dated(revision: Revision, time: Moment) -> Option<(i64, Timestamp)> {
    Some((revision.get(), Timestamp::from_millisecond(time.0).ok()?))
}

fn inspect_archive(
    context: &Context,
    archive: &rekindle_config::Archive,
    observed: &ObservedCluster,
    live: Option<LiveCluster>,
    running: Option<RunningCluster<'_>>,
    keys: &ReadKeyOptions,
    last_verified: LastVerified<'_>,
) -> Result<ArchiveFacts, Failure> {
    let (opened, mut facts) = open_archive(context, archive, keys)?;
    let catalog = Catalog::read(&opened)?.with_evidence(context.evidence());
    let Some(current) = compare_history(&mut facts, &catalog, observed, live, running)? else {
        return Ok(facts);
    };
    let location = opened.store().location();
    facts.ambiguity =
        current.ambiguity.map(|why| ambiguity_failure(context, location, &why).message);
    let without_backup = live.filter(|live| live.id != current.cluster);
    facts.other_cluster = without_backup.map(|live| (live.id, current.cluster));
    let by_job = context.cluster().and_then(|cluster| last_verified(opened.store(), &cluster.name));
    let history = opened.verification_history().unwrap_or_default();
    let time = |at: Moment| Timestamp::from_millisecond(at.0).ok();
    let proven = history.last_point_passed(VerificationLevel::HashVerified);
    facts.verified_at = by_job.max(proven.and_then(time));
    facts.is_verification_due = archive.verify.is_some() && !facts.lacks_key;
    // The end of the newest usable base backup's change log, and whether a hole follows it.
    let usable_end = |loss: Option<&Loss>| {
        let is_usable = |base: &&BaseEntry| {
            base.cluster() == current.cluster
                && !loss.is_some_and(|loss| loss.affects_base(&base.name, base.time()))
        };
        let survey = opened.survey(loss)?;
        let base = catalog.bases().iter().filter(is_usable).max_by_key(|base| base.time());
        Ok::<_, Failure>(base.and_then(|base| {
            let (last, at) = survey.end_after(base);
            Some((dated(last, at)?, survey.highest_revision(&base.name) > Some(last)))
        }))
    };
    if let Some(loss) = &history.loss {
        let since = time(loss.since()).unwrap_or_default();
        facts.loss = Some(format!(
            "the verification at {since} found missing or corrupt data in {}",
            archive.place
        ));
        facts.newest = usable_end(Some(loss))?.map(|(end, _)| end);
        return Ok(facts);
    }
    if facts.decrypt_error.is_some() {
        return Ok(facts);
    }
    let latest = Selector::in_cluster(current.cluster, Position::Latest);
    // The point is only reported, not restored, so revoked access does not matter.
    match ArchivePoint::open(context, opened.clone(), keys, &latest, AuthPolicy::Unchecked) {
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
            facts.newest = usable_end(None)?.and_then(|(end, has_hole)| has_hole.then_some(end));
        }
        Err(failure) => return Err(failure),
    }
    let last_saved = catalog.bases().iter().map(BaseEntry::time).max();
    let is_replaced = |hash: &ObjectFacts| {
        // A restored cluster may have the member IDs of its predecessor.
        let is_listed = observed.cluster == Some(hash.cluster.0)
            && observed.members.iter().any(|member| member.id == Some(hash.member.0));
        live.is_some()
            && observed.list_error.is_none()
            && !is_listed
            && last_saved > Some(hash.state_at)
    };
    facts.hash_mismatch = find_hash_mismatch(&opened, is_replaced)?;
    Ok(facts)
}

/// Finds two members whose recent hashes of one revision differ. Returns their IDs and the
/// revision. A hash is ignored if `is_replaced` says, from its member and its time, that the member
/// has left the cluster and a base backup has followed.
fn find_hash_mismatch(
    archive: &Archive,
    is_replaced: impl Fn(&ObjectFacts) -> bool,
) -> Result<Option<(String, String, i64)>, Failure> {
    let mut hashes = BTreeMap::new();
    let mut witnesses = archive.witnesses()?;
    let older = witnesses.len().saturating_sub(WITNESSES_READ_MAX);
    for entry in witnesses.split_off(older) {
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
