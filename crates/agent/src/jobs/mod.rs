//! Translates a cluster's configuration into scheduled jobs.
//!
//! A job consists of ordinary `rekindle` commands. A user can therefore repeat any job manually,
//! and a failing job does not affect the agent or other jobs.

pub mod claims;
pub mod records;

use jiff::Timestamp;
use rekindle_config::schedule::{Schedule, jittered};
use rekindle_config::units::is_dated;
use rekindle_config::{Archive, Cluster, Defragment, Keep, Snapshots};
use std::time::Duration;

/// Jobs are delayed by up to their interval divided by this value, and at most `JITTER_MAX`, so
/// that many agents do not start at the same second.
const JITTER_DIVISOR: u32 = 10;
const JITTER_MAX: Duration = Duration::from_secs(60);

/// Name of the job that takes base backups with continuous backup.
pub(crate) const BASE_JOB: &str = "base";

/// A task that runs at each scheduled time (slot).
#[derive(Clone, Debug)]
pub struct Job {
    /// Name of the job, unique within the cluster.
    pub name: String,
    /// Schedule that defines when the job runs.
    pub schedule: Schedule,
    /// Maximum delay between a scheduled time and the start of its run.
    pub jitter: Duration,
    /// Seed of the jitter. Differs for each cluster and host.
    pub jitter_seed: String,
    /// Queue in which the job runs.
    pub lane: Lane,
    /// The work that the job performs.
    pub work: JobWork,
    /// URL of the archive or of the snapshot destination.
    pub location: String,
    /// Archive in which agents coordinate who runs the job. If `None`, every agent runs the job
    /// itself.
    pub coordination: Option<Coordination>,
    /// Whether to skip the job if agents cannot coordinate, because two concurrent runs would cause
    /// harm.
    pub is_exclusive: bool,
    /// Whether the job deletes restore points. Such a job is suspended while its archive has data
    /// loss.
    pub is_destructive: bool,
}

/// The archive that agents use to coordinate a job.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Coordination {
    /// The archive with this URL.
    Archive(String),
    /// The cluster's first archive, if it has one.
    Cluster,
}

/// A job queue. Jobs in the same lane run one at a time, and different lanes run concurrently.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Lane {
    /// Base backups. These can wait, because the capture process takes at most one snapshot per
    /// minute.
    Base,
    /// Snapshots, which long-running jobs must not delay.
    Snapshot,
    /// Maintenance, such as pruning, verification and drills.
    Maintenance,
}

/// The work of a job.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum JobWork {
    /// Argument lists of `rekindle` commands. Each command runs only if the previous ones
    /// succeeded.
    Commands(Vec<Vec<String>>),
    /// A base backup, taken by the capture process.
    Base,
}

impl Job {
    /// The archive in which agents coordinate the job. `None` if each agent runs the job itself.
    pub(crate) fn coordinator<'a>(&self, cluster: &'a Cluster) -> Option<&'a Archive> {
        match self.coordination.as_ref()? {
            Coordination::Archive(place) => cluster.archives.iter().find(|it| it.place == *place),
            Coordination::Cluster => cluster.archives.first(),
        }
    }

    /// Whether other agents that use the archive at `place` can do this job in place of this agent.
    /// The same job name is not enough: it may stand for another host's files or local archive.
    pub(crate) fn is_shared_through(&self, cluster: &Cluster, place: &str) -> bool {
        self.work == JobWork::Base || self.coordinator(cluster).is_some_and(|it| it.place == place)
    }

    /// Returns the latest scheduled time after `after`, if its run is due at `now`.
    pub(crate) fn due_slot(&self, after: Timestamp, now: Timestamp) -> Option<Timestamp> {
        let slot = self.schedule.latest(after, now)?;
        (self.start_time(slot) <= now).then_some(slot)
    }

    /// Returns the start time of the run scheduled for `slot`, including jitter.
    pub(crate) fn start_time(&self, slot: Timestamp) -> Timestamp {
        jittered(slot, &self.jitter_seed, self.jitter)
    }
}

/// Builds the scheduled jobs of a cluster.
///
/// # Errors
/// Fails if a schedule is invalid, which cannot happen for a validated configuration.
pub fn jobs_of(cluster: &Cluster) -> Result<Vec<Job>, String> {
    let mut jobs = Vec::new();
    for archive in &cluster.archives {
        jobs.extend(archive_jobs(archive)?);
    }
    let capture = &cluster.capture;
    let base = |name: String, work, place: &str| {
        Ok::<_, String>(Job {
            jitter_seed: String::new(),
            name,
            schedule: Schedule::parse(cluster.base_schedule(), capture.time_zone.as_deref())?,
            jitter: Duration::ZERO,
            lane: Lane::Base,
            work,
            location: place.to_owned(),
            coordination: (!place.is_empty()).then(|| Coordination::Archive(place.to_owned())),
            is_exclusive: false,
            is_destructive: false,
        })
    };
    if cluster.has_capture() {
        jobs.push(base(BASE_JOB.to_owned(), JobWork::Base, "")?);
    } else {
        for Archive { name, place, .. } in &cluster.archives {
            let work = JobWork::Commands(vec![to_args(&["save", place])]);
            jobs.push(base(format!("base-{name}"), work, place)?);
        }
    }
    for snapshots in &cluster.snapshots {
        jobs.extend(snapshot_jobs(snapshots)?);
    }
    if let Some(Defragment { schedule, time_zone, free_bytes, free_percent }) = &cluster.defragment
    {
        let (bytes, percent) =
            (format!("--free-bytes={free_bytes}"), format!("--free-percent={free_percent}"));
        jobs.push(Job {
            name: "defragment".to_owned(),
            jitter_seed: String::new(),
            schedule: Schedule::parse(schedule, time_zone.as_deref())?,
            jitter: Duration::ZERO,
            lane: Lane::Maintenance,
            work: JobWork::Commands(vec![to_args(&["defragment", "--yes", &bytes, &percent])]),
            location: String::new(),
            coordination: Some(Coordination::Cluster),
            is_exclusive: true,
            is_destructive: false,
        });
    }
    for job in &mut jobs {
        // Snapshot jobs with the same schedule start together, so that they share one snapshot.
        let seed = if job.lane == Lane::Snapshot { "snapshots" } else { job.name.as_str() };
        job.jitter_seed = format!("{}/{seed}", cluster.name);
        // Snapshots get only the configured jitter, because users expect them at the exact
        // scheduled time.
        if job.lane != Lane::Snapshot {
            job.jitter = (job.schedule.shortest_interval() / JITTER_DIVISOR).min(JITTER_MAX);
        }
    }
    Ok(jobs)
}

fn to_args(words: &[&str]) -> Vec<String> {
    words.iter().map(ToString::to_string).collect()
}

fn archive_jobs(archive: &Archive) -> Result<Vec<Job>, String> {
    let mut jobs = Vec::new();
    let job = |name: &str, schedule: &str, zone: Option<&str>, commands| {
        Ok::<_, String>(Job {
            name: format!("{name}-{}", archive.name),
            jitter_seed: String::new(),
            schedule: Schedule::parse(schedule, zone)?,
            jitter: Duration::ZERO,
            lane: Lane::Maintenance,
            work: JobWork::Commands(commands),
            location: archive.place.clone(),
            coordination: Some(Coordination::Archive(archive.place.clone())),
            is_exclusive: false,
            is_destructive: false,
        })
    };
    if let Some(prune) = &archive.prune {
        let mut command = to_args(&["archive", "prune", &archive.place, "--yes"]);
        command.extend(retention_flags(&prune.keep));
        let prune = job("prune", &prune.schedule, prune.time_zone.as_deref(), vec![command])?;
        jobs.push(Job { is_destructive: true, ..prune });
    }
    if let Some(verify) = &archive.verify {
        let level = verify.level.name();
        let command = to_args(&["archive", "verify", &archive.place, "--level", level]);
        jobs.push(job("verify", &verify.schedule, verify.time_zone.as_deref(), vec![command])?);
    }
    if let Some(drill) = &archive.drill {
        let mut command = to_args(&["drill", &archive.place]);
        let mut add = |flag: &str, value: String| command.push(format!("--{flag}={value}"));
        if let Some(etcd) = &drill.etcd {
            add("etcd", etcd.display().to_string());
        }
        drill.probes.iter().for_each(|probe| add("probe", probe.clone()));
        if let Some(within) = &drill.within {
            add("max-duration", within.to_string());
        }
        let older = [command.clone(), to_args(&["--random"])].concat();
        let zone = drill.time_zone.as_deref();
        jobs.push(job("drill", &drill.schedule, zone, vec![command, older])?);
    }
    if let Some(files) = &archive.host_files {
        let mut command = to_args(&["save-files", &archive.place]);
        command.extend(files.host.iter().map(|host| format!("--host={host}")));
        command.extend(files.paths.iter().map(|path| path.display().to_string()));
        let zone = files.time_zone.as_deref();
        jobs.push(Job {
            coordination: None,
            ..job("files", &files.schedule, zone, vec![command])?
        });
    }
    Ok(jobs)
}

/// Builds one job per destination, so that a failing destination stops no other and each has its
/// own job history. Jobs that run together share one snapshot.
fn snapshot_jobs(snapshots: &Snapshots) -> Result<Vec<Job>, String> {
    let schedule = Schedule::parse(&snapshots.schedule, snapshots.time_zone.as_deref())?;
    let job = |(number, to): (usize, &String)| {
        let name = match number {
            0 => format!("snapshot-{}", snapshots.name),
            number => format!("snapshot-{}-{}", snapshots.name, number + 1),
        };
        let mut save = to_args(&["save", to]);
        save.extend(snapshots.recipients.iter().map(|key| format!("--recipient={key}")));
        let mut commands = vec![save];
        if !snapshots.keep.is_empty() && is_dated(to) {
            let mut command = to_args(&["prune-snapshots", to, "--yes"]);
            command.extend(retention_flags(&snapshots.keep));
            commands.push(command);
        }
        Job {
            name,
            jitter_seed: String::new(),
            schedule: schedule.clone(),
            jitter: snapshots.jitter.0,
            lane: Lane::Snapshot,
            work: JobWork::Commands(commands),
            location: to.clone(),
            // A local path exists only on this host, so every agent takes its own snapshot.
            coordination: to.contains("://").then_some(Coordination::Cluster),
            is_exclusive: false,
            is_destructive: false,
        }
    };
    Ok(snapshots.to.iter().enumerate().map(job).collect())
}

/// Converts retention rules to command-line flags.
fn retention_flags(keep: &Keep) -> Vec<String> {
    let mut flags = Vec::new();
    let mut add = |flag: &str, value: Option<String>| {
        flags.extend(value.map(|value| format!("--{flag}={value}")));
    };
    let count = |count: usize| (count > 0).then(|| count.to_string());
    add("pitr-window", keep.log.map(|it| it.to_string()));
    add("keep-within", keep.within.map(|it| it.to_string()));
    add("keep-hourly", count(keep.hourly));
    add("keep-daily", count(keep.daily));
    add("keep-weekly", count(keep.weekly));
    add("keep-monthly", count(keep.monthly));
    add("keep-last", count(keep.last));
    add("ttl", keep.max_age_seconds().map(|it| it.to_string()));
    add("max-backups", keep.max_backups.map(|it| it.to_string()));
    flags
}

#[cfg(test)]
mod tests {
    use super::*;
    use rekindle_config::Config;

    #[track_caller]
    fn check(yaml: &str, want: &[(&str, &str)]) {
        let head = "clusters:\n- name: prod\n  endpoints: [127.0.0.1:2379]\n";
        let config = Config::parse(&format!("{head}{yaml}")).unwrap();
        let jobs = jobs_of(&config.clusters[0]).unwrap().into_iter();
        let describe = |job: Job| match job.work {
            JobWork::Base => (job.name, "(capture)".to_owned()),
            JobWork::Commands(commands) => {
                let commands: Vec<_> = commands.iter().map(|words| words.join(" ")).collect();
                (job.name, commands.join(" && "))
            }
        };
        let found: Vec<_> = jobs.map(describe).collect();
        let found: Vec<_> = found.iter().map(|(name, does)| (&**name, &**does)).collect();
        assert_eq!(found, want);
    }

    #[test]
    fn jobs_map_to_command_lines() {
        check(
            "  archives:
  - place: /backup/etcd
    prune: {}
    verify: {level: read}
    drill: {etcd: /usr/bin/etcd, probes: [/registry/pods/=3], within: 5m}
  - name: far
    place: s3://bucket/etcd
    prune: {schedule: '@daily', keep: {ttl: 86400}}
    hostFiles: {host: node-1, paths: [/etc/etcd]}
  snapshots:
  - name: daily
    schedule: '@daily'
    to: ['/snapshots/etcd-%Y%m%d.db', s3://bucket/snapshot.db]
    keep: {last: 7}
  defragment: {freeBytes: 1GiB}
",
            &[
                (
                    "prune-main",
                    "archive prune /backup/etcd --yes --pitr-window=7d --keep-daily=7 --keep-weekly=4 \
                     --keep-monthly=6",
                ),
                ("verify-main", "archive verify /backup/etcd --level read"),
                (
                    "drill-main",
                    "drill /backup/etcd --etcd=/usr/bin/etcd --probe=/registry/pods/=3 --max-duration=5m && \
                     drill /backup/etcd --etcd=/usr/bin/etcd --probe=/registry/pods/=3 --max-duration=5m --random",
                ),
                ("prune-far", "archive prune s3://bucket/etcd --yes --ttl=86400"),
                ("files-far", "save-files s3://bucket/etcd --host=node-1 /etc/etcd"),
                ("base", "(capture)"),
                (
                    "snapshot-daily",
                    "save /snapshots/etcd-%Y%m%d.db && \
                     prune-snapshots /snapshots/etcd-%Y%m%d.db --yes --keep-last=7",
                ),
                ("snapshot-daily-2", "save s3://bucket/snapshot.db"),
                ("defragment", "defragment --yes --free-bytes=1GiB --free-percent=45"),
            ],
        );
    }

    #[test]
    fn schedules_saves_when_capture_is_disabled() {
        check(
            "  capture: {enabled: false, bases: '@every 10m'}
  archives: [{place: /backup/etcd}]
",
            &[("base-main", "save /backup/etcd")],
        );
    }

    /// Jobs that many clusters schedule for midnight start at different seconds, but keep midnight
    /// as their scheduled time.
    #[test]
    fn jitter_spreads_start_times_across_clusters() {
        let yaml = |name: &str| {
            format!(
                "clusters:
- name: {name}
  endpoints: [127.0.0.1:2379]
  archives: [{{place: /backup/etcd, prune: {{schedule: '@daily'}}, verify: {{schedule: '@every 100s'}}}}]
  capture: {{bases: '@daily'}}
  snapshots: [{{name: daily, schedule: '@daily', to: [/a.db]}}]
  defragment: {{schedule: '@daily'}}
"
            )
        };
        let slot: Timestamp = "2026-11-20T00:00:00Z".parse().unwrap();
        let mut begun = std::collections::BTreeSet::new();
        let mut config = Config::parse(&yaml("c")).unwrap();
        for number in 0..20 {
            config.clusters[0].name = format!("c{number}");
            for job in jobs_of(&config.clusters[0]).unwrap() {
                let begins = job.start_time(slot);
                let later = begins.duration_since(slot).as_millis();
                let most = match &*job.name {
                    "snapshot-daily" => 1,
                    "verify-main" => 10_000,
                    _ => 60_000,
                };
                assert!((0..most).contains(&later), "{} begins {later} ms later", job.name);
                begun.extend((most > 1).then_some(begins));
                let before = slot.checked_sub(jiff::SignedDuration::from_secs(1)).unwrap();
                assert_eq!(job.due_slot(before, begins), Some(slot));
            }
        }
        assert!(begun.len() > 70, "80 jobs begin at {} times", begun.len());
    }

    #[test]
    fn a_slot_is_due_with_its_jitter_and_once() {
        let at = |text: &str| text.parse::<Timestamp>().unwrap();
        let job = Job {
            name: "a".to_owned(),
            jitter_seed: "a".to_owned(),
            schedule: Schedule::parse("@hourly", None).unwrap(),
            jitter: Duration::from_secs(600),
            lane: Lane::Snapshot,
            work: JobWork::Base,
            location: String::new(),
            coordination: None,
            is_exclusive: false,
            is_destructive: false,
        };
        let slot = at("2026-11-20T10:00:00Z");
        let begins = job.start_time(slot);
        let before = at("2026-11-20T09:30:00Z");
        assert_eq!(job.due_slot(before, begins), Some(slot));
        let sooner = Timestamp::from_millisecond(begins.as_millisecond() - 1).unwrap();
        assert_eq!(job.due_slot(before, sooner), None);
        assert_eq!(job.due_slot(slot, begins), None);
        // Of several missed slots, only the latest is due.
        let days_later = at("2026-11-23T10:59:00Z");
        assert_eq!(job.due_slot(slot, days_later), Some(at("2026-11-23T10:00:00Z")));
    }
}
