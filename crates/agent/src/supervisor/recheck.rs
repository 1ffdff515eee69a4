//! Checks the causes of alerts again that no other thread observes: this host's files, and what
//! others have done in an archive. Each archive has its own thread, so that one that hangs delays
//! nothing else.

use super::context::ClusterContext;
use super::expiry::ExpiryWatch;
use super::opener::OpenFailure;
use super::record_sync::{SYNC_LOOKBACK, import_record};
use super::requests::JobRequest;
use crate::jobs::records::{RecordReader, now};
use crate::jobs::{Job, JobWork, Lane};
use crate::log::Level;
use crate::state::alert::RECHECK_INTERVAL;
use crate::state::evidence::{BUCKET_RESULTS_INTERVAL, evidence_lifetime, is_bucket};
use jiff::{SignedDuration, Timestamp};
use rekindle_archive::{Archive, StoreErrorKind};
use rekindle_config::risks::RiskKind;
use rekindle_config::risks::{HostInfo, at_rest_config, find_risks, other_recipients};
use rekindle_protocol::host_files::Certificate;
use std::collections::{BTreeMap, BTreeSet};
use std::io::ErrorKind;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::time::{Duration, Instant};

/// Interval for reading the keys in object storage while no alert depends on them.
const BUCKET_KEYS_INTERVAL: Duration = Duration::from_secs(3600);
/// The same while the warning about private keys fires, which may be for months.
const KEY_ALERT_INTERVAL: Duration = Duration::from_secs(15);
/// How long before the last search for job runs the next one starts. A run is stored when it ends,
/// but under its scheduled time.
const SEARCH_OVERLAP: SignedDuration = SignedDuration::from_hours(1);

/// Returns the certificates in a file, given its path and contents.
pub type ParseCertificates = fn(&str, &[u8]) -> Vec<Certificate>;

/// For each job that was run out of turn, the time of the event that caused it.
#[derive(Default)]
struct Retries(BTreeMap<String, Timestamp>);

impl Retries {
    /// Requests one run of `job` for the event at `at`.
    fn request(&mut self, context: &ClusterContext, job: &Job, at: Timestamp, reason: &str) {
        if self.0.get(&job.name) == Some(&at) {
            return;
        }
        let request =
            JobRequest { asked: now(), job: Some(job.name.clone()), ..JobRequest::default() };
        // A failing disk has its own alert, and the next check repeats the request.
        if request.submit(&context.directory).is_ok() {
            self.0.insert(job.name.clone(), at);
            context.log(
                Level::Info,
                Some(&job.name),
                format!("running the job now, because {reason}"),
            );
        }
    }
}

/// Checks this host until the agent stops.
pub(super) fn watch_host(context: &ClusterContext, parse: ParseCertificates) {
    let mut retries = Retries::default();
    loop {
        assess_risks(context);
        // `capture` repeats a failed base backup by itself.
        for job in context.jobs.iter().filter(|job| job.work != JobWork::Base && !job.is_exclusive)
        {
            if let Some(at) = context.with_state(|state| state.outage_ended(job, &context.agent.id))
            {
                retries.request(
                    context,
                    job,
                    at,
                    &format!("it failed during an outage, which ended at {at}"),
                );
            }
        }
        reread_certificates(context, parse);
        if context.stop.wait(RECHECK_INTERVAL) {
            return;
        }
    }
}

fn assess_risks(context: &ClusterContext) {
    let at_rest = at_rest_config();
    let other_recipients = |archive: &rekindle_config::Archive| {
        context.with_state(|state| state.checks.get(&archive.place)?.other_recipients)
    };
    let host_info = HostInfo {
        at_rest: at_rest.as_deref(),
        other_recipients: &other_recipients,
        device_id: &device_id,
    };
    // An assessment that started earlier must not overwrite the result of a later one.
    let _exclusive = context.risk_assessment.lock();
    let found = find_risks(&context.cluster, host_info);
    context.with_state(|state| state.risks = found);
}

/// Returns the device ID of `path`, or of its nearest existing ancestor.
fn device_id(path: &Path) -> Option<u64> {
    path.ancestors().find_map(|path| std::fs::metadata(path).ok()).map(|found| found.dev())
}

/// Updates the certificates that the last backup of the host files found. Those of a file that has
/// become unreadable are kept.
fn reread_certificates(context: &ClusterContext, parse: ParseCertificates) {
    let paths: BTreeSet<_> = context.with_state(|state| {
        state.jobs.values().flat_map(|job| &job.certificates).map(|it| it.path.clone()).collect()
    });
    for path in paths {
        let current = match rekindle_os::fs::read_small(&path) {
            // An empty file is probably being rewritten.
            Ok(bytes) if !bytes.is_empty() => parse(&path, &bytes),
            Err(error) if error.kind() == ErrorKind::NotFound => Vec::new(),
            _ => continue,
        };
        context.with_state(|state| {
            for job in state.jobs.values_mut() {
                if job.certificates.iter().any(|it| it.path == path) {
                    job.certificates.retain(|it| it.path != path);
                    job.certificates.extend(current.iter().cloned());
                }
            }
        });
    }
}

/// Checks one archive until the agent stops.
pub(super) fn watch_archive(context: &ClusterContext, config: &rekindle_config::Archive) {
    let is_shared = |job: &&Job| job.is_shared_through(&context.cluster, &config.place);
    let mut watcher = ArchiveWatcher {
        context,
        config,
        jobs: context.jobs.iter().filter(is_shared).collect(),
        opened: None,
        results_read_at: None,
        probed_at: None,
        probes: 0,
        records: RecordReader::default(),
        searched_at: None,
        retries: Retries::default(),
    };
    let mut expiry = ExpiryWatch::default();
    loop {
        let started_at = now();
        let result = watcher.check();
        if let Err(OpenFailure { message: cause, .. }) = &result {
            // Continuous backup, the jobs and the listing report an unreachable archive.
            tracing::debug!(
                cluster = context.cluster.name,
                "cannot check {}: {cause}",
                config.place
            );
            watcher.opened = None;
            watcher.results_read_at = None;
        }
        if context.stop.is_set() {
            return;
        }
        context.with_state(|state| {
            let checks = state.checks.entry(config.place.clone()).or_default();
            checks.is_missing = result.as_ref().is_err_and(|failure| failure.is_missing);
            if checks.is_missing || matches!(result, Ok(true)) {
                checks.read_at = Some(now());
            }
            checks.failure = result.err().map(|failure| failure.message);
            checks.failing_since =
                checks.failure.as_ref().map(|_| checks.failing_since.unwrap_or(started_at));
            for job in &watcher.jobs {
                state.jobs.entry(job.name.clone()).and_modify(|it| it.awaits_shared_runs = false);
            }
        });
        if let Some((archive, _)) = &watcher.opened {
            expiry.poll(context, &config.place, archive);
        }
        if context.stop.wait(RECHECK_INTERVAL) {
            return;
        }
    }
}

struct ArchiveWatcher<'a> {
    context: &'a ClusterContext,
    config: &'a rekindle_config::Archive,
    /// The jobs that agents share through the archive.
    jobs: Vec<&'a Job>,
    /// The archive, and the time when its keys were read.
    opened: Option<(Archive, Instant)>,
    results_read_at: Option<Instant>,
    /// Time of the last probe.
    probed_at: Option<Instant>,
    probes: usize,
    records: RecordReader,
    /// Time of the last successful search for job runs.
    searched_at: Option<Timestamp>,
    retries: Retries,
}

impl ArchiveWatcher<'_> {
    /// Reads what may have changed. Object storage charges for requests, so it is read at every
    /// call only while an alert depends on the answer. Returns whether the storage has confirmed
    /// that the archive is there.
    fn check(&mut self) -> Result<bool, OpenFailure> {
        let context = self.context;
        let is_free = !is_bucket(&self.config.place);
        let archive = self.open(is_free)?;
        let awaited: Vec<_> = context.with_state(|state| {
            let jobs = self.jobs.iter().filter(|job| is_free || state.awaits_success(job, now()));
            jobs.copied().collect()
        });
        if !awaited.is_empty() {
            self.import_runs(&archive, &awaited)?;
        }
        let is_due = self.results_read_at.is_none_or(|at| at.elapsed() >= BUCKET_RESULTS_INTERVAL);
        let has_loss = context.with_state(|state| state.data_loss_since(self.config).is_some());
        let reads_results = is_free
            || is_due
            || has_loss
            || awaited.iter().any(|job| job.lane == Lane::Maintenance);
        if reads_results {
            let history = self.unless_stopped(archive.verification_history())?;
            self.results_read_at = Some(Instant::now());
            context.with_state(|state| state.apply_verifications(self.config, &history));
            self.retry_failed_jobs();
            self.verify_after_corruption();
        }
        // Without continuous backup, the agent sends too few requests to afford more.
        let has_capture = context.cluster.has_capture();
        let interval =
            evidence_lifetime(context.shared.lock().max_lag) / if has_capture { 2 } else { 1 };
        if is_free || self.probed_at.is_none_or(|at| at.elapsed() >= interval) {
            self.probed_at = Some(Instant::now());
            self.probe(&archive, if is_free { usize::MAX } else { has_capture.into() })?;
            return Ok(true);
        }
        Ok(reads_results)
    }

    /// Asks for the oldest object that the newest restore point needs, which a cleanup by age deletes
    /// first. Also asks for `others` of the oldest objects of other kinds, in turn. If one is gone or cold,
    /// the archive is listed again.
    fn probe(&mut self, archive: &Archive, others: usize) -> Result<(), String> {
        let (context, place) = (self.context, &self.config.place);
        let probes =
            context.with_state(|state| Some(state.listings.get(place)?.deletions.probes.clone()));
        let Some((oldest, rest)) = probes.as_deref().and_then(<[String]>::split_first) else {
            return self.unless_stopped(archive.check_location());
        };
        self.probes = self.probes.wrapping_add(1);
        let start = self.probes.checked_rem(rest.len()).unwrap_or_default();
        let rest = rest.iter().cycle().skip(start).take(others.min(rest.len()));
        for name in [oldest].into_iter().chain(rest) {
            let found = archive.store().modified(name);
            let is_gone = found.as_ref().is_err_and(|it| it.kind == StoreErrorKind::NotFound);
            // The copies of `archive.json` and the keys are as young as the newest base backup.
            let is_cold =
                super::restarts::timeline_of(name).is_some() && archive.store().is_cold(name);
            if !is_gone && !is_cold {
                self.unless_stopped(found)?;
                continue;
            }
            context.with_state(|state| {
                state.listings.entry(place.clone()).or_default().deletions.has_failed_probe = true;
            });
            return self.unless_stopped(archive.check_location());
        }
        context.with_state(|state| state.confirm_intact(place));
        Ok(())
    }

    /// Requests a verification if this agent's run of another job has found corrupt data.
    fn verify_after_corruption(&mut self) {
        let context = self.context;
        let name = format!("verify-{}", self.config.name);
        let Some(job) = self.jobs.iter().find(|job| job.name == name).copied() else { return };
        let found_at = context.with_state(|state| {
            let found_at = state.corruption_found_at(self.config)?;
            let mut runs = state.jobs.values().filter_map(|job| job.failing.as_ref());
            let is_own =
                runs.any(|(_, run)| run.ended == found_at && run.agent == context.agent.id);
            let verify = state.jobs.get(&name).filter(|job| job.running_since.is_none())?;
            let is_news = verify.last_run.as_ref().is_none_or(|run| run.ended < found_at);
            // A known loss explains the failure, and suspends prune with the same error.
            let is_known = state.data_loss_since(self.config).is_some();
            (is_own && is_news && !is_known && state.paused.is_none()).then_some(found_at)
        });
        if let Some(at) = found_at {
            self.retries.request(
                context,
                job,
                at,
                &format!("another job found corrupt data at {at}"),
            );
        }
    }

    /// Discards an answer that arrives after the cluster's threads were stopped, because the state
    /// may belong to a new configuration by then.
    fn unless_stopped<T>(&self, answer: Result<T, impl ToString>) -> Result<T, String> {
        if self.context.stop.is_set() {
            return Err("the agent is stopping".to_owned());
        }
        answer.map_err(|error| error.to_string())
    }

    /// Returns the archive. If its keys are due to be read, opens it again and counts them.
    fn open(&mut self, is_free: bool) -> Result<Archive, OpenFailure> {
        let (context, place) = (self.context, &self.config.place);
        let has_key_alert = context.with_state(|state| {
            state
                .risks
                .iter()
                .any(|it| it.kind == RiskKind::IdentitiesOnHost && it.subject == *place)
        });
        let is_failing = context.with_state(|state| {
            state.archives.get(place).is_some_and(|it| it.failure.is_some())
                || state.listings.get(place).is_some_and(|it| it.failure.is_some())
                || state.checks.get(place).is_some_and(|it| it.key_failure.is_some())
        });
        let is_due = is_free || is_failing || context.archives.is_skipped(place);
        let interval = if has_key_alert { KEY_ALERT_INTERVAL } else { BUCKET_KEYS_INTERVAL };
        let is_current = |(_, at): &&(_, Instant)| !is_due && at.elapsed() < interval;
        if let Some((archive, _)) = self.opened.as_ref().filter(is_current) {
            return Ok(archive.clone());
        }
        let archive = context.archives.open_now(self.config)?;
        let mut key_error = None;
        let others = other_recipients(self.config, |keys| {
            archive.clone().with_identities(keys).map_err(|error| key_error = Some(error)).ok()
        });
        let key_error = self.unless_stopped(match key_error {
            Some(error @ rekindle_archive::Error::Store(_)) => Err(error),
            error => Ok(error),
        })?;
        context.with_state(|state| {
            let checks = state.checks.entry(place.clone()).or_default();
            checks.other_recipients = others;
            let since = checks.key_failure.as_ref().map_or_else(now, |(since, _)| *since);
            checks.key_failure = key_error.map(|error| (since, error.to_string()));
        });
        assess_risks(context);
        self.opened = Some((archive.clone(), Instant::now()));
        Ok(archive)
    }

    fn import_runs(&mut self, archive: &Archive, jobs: &[&Job]) -> Result<(), String> {
        let (context, now) = (self.context, now());
        let from = match self.searched_at {
            Some(at) => at.min(now).checked_sub(SEARCH_OVERLAP),
            None => now.checked_sub(SYNC_LOOKBACK),
        };
        let names: Vec<_> = jobs.iter().map(|job| job.name.as_str()).collect();
        let from = from.unwrap_or(Timestamp::UNIX_EPOCH);
        let runs = self.records.read_new(archive.store(), &context.cluster.name, &names, from);
        for record in self.unless_stopped(runs)? {
            import_record(context, &self.config.place, record);
        }
        self.searched_at = Some(now);
        Ok(())
    }

    /// Requests a run of each job that failed before the archive passed a check.
    fn retry_failed_jobs(&mut self) {
        let context = self.context;
        for job in self.jobs.iter().filter(|job| job.lane == Lane::Maintenance) {
            let passed =
                context.with_state(|state| state.retry_reason(job, &context.agent.id, now()));
            if let Some(at) = passed {
                self.retries.request(
                    context,
                    job,
                    at,
                    &format!("the archive passed a check at {at}"),
                );
            }
        }
    }
}
