//! Pause and run-now requests to a running agent, passed as files in its state directory. Write
//! access to that directory is the authorization.

use crate::jobs::records::Record;
use jiff::Timestamp;
use rekindle_os::directory::Directory;
use rekindle_os::fs::{Durability, write_atomic};
use rekindle_protocol::pause::{PAUSE_FILE, Pause};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use std::hash::{BuildHasher, RandomState};
use std::io;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

const REQUESTS_DIR: &str = "requests";
/// Age after which uncollected replies and incomplete files are deleted.
const STALE_FILE_AGE: Duration = Duration::from_secs(24 * 3600);

/// Pauses the agent or the cluster that owns the state directory `state`.
///
/// # Errors
/// Fails if the pause file cannot be written.
pub fn pause(state: &Path, pause: &Pause) -> io::Result<()> {
    Directory::create(state)?;
    write_json(&state.join(PAUSE_FILE), pause)
}

/// Ends a pause. Returns whether a pause file existed.
///
/// # Errors
/// Fails if the pause file cannot be removed.
pub fn resume(state: &Path) -> io::Result<bool> {
    match std::fs::remove_file(state.join(PAUSE_FILE)) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(false),
        removed => removed.map(|()| true),
    }
}

fn write_json(path: &Path, value: &impl Serialize) -> io::Result<()> {
    write_atomic(path, serde_json::to_vec(value)?, 0o666, Durability::Cached)
}

fn read_json<T: DeserializeOwned>(path: &Path) -> Option<T> {
    serde_json::from_slice(&std::fs::read(path).ok()?).ok()
}

/// A request to run a job now.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct JobRequest {
    /// Time of the request, which becomes the scheduled time of the job run.
    pub asked: Timestamp,
    /// Name of the job to run. `None` requests a backup.
    #[serde(default)]
    pub job: Option<String>,
    /// Instead of `job`: the jobs of a named request, which are in one lane and run together.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub jobs: Vec<String>,
    /// The name to give to the new base backups.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub name: Option<PointName>,
}

/// The name of a requested restore point.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct PointName {
    /// The name.
    pub name: String,
    /// The time for which prune keeps the backup. `None` keeps it until the name is removed.
    pub keep_for: Option<Duration>,
    /// The ID under which several agents receive the request.
    pub request: Option<String>,
}

/// The queue of run-now requests for one cluster.
#[derive(Clone, Debug)]
pub(super) struct RequestQueue {
    directory: PathBuf,
}

impl RequestQueue {
    pub(super) fn new(state: &Path) -> Self {
        Self { directory: state.join(REQUESTS_DIR) }
    }

    /// Returns the oldest unanswered request that matches `predicate`.
    pub(super) fn oldest_matching(
        &self,
        predicate: impl Fn(&JobRequest) -> bool,
    ) -> Option<(PathBuf, JobRequest)> {
        let entries = std::fs::read_dir(&self.directory).ok()?;
        let paths = entries.flatten().map(|entry| entry.path());
        let asked = paths.filter(|path| path.extension().is_some_and(|it| it == "json"));
        let read = |path: PathBuf| {
            let request = read_json(&path)?;
            Some((path, request))
        };
        let wanted =
            asked.filter_map(read).filter(|(_, request): &(_, JobRequest)| predicate(request));
        wanted.min_by_key(|(_, request): &(_, JobRequest)| request.asked)
    }

    /// Writes the resulting job runs as the reply, and removes the request.
    pub(super) fn reply(path: &Path, records: &[Record]) {
        let _ = write_json(&path.with_extension("done"), &records);
        let _ = std::fs::remove_file(path);
    }

    /// Removes old uncollected replies, and incomplete files left by killed processes.
    pub(super) fn remove_stale(&self, now: SystemTime) -> io::Result<()> {
        let entries = match std::fs::read_dir(&self.directory) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
            entries => entries?,
        };
        for entry in entries {
            let entry = entry?;
            let path = entry.path();
            let is_left = path.extension().is_some_and(|it| it == "done" || it == "part");
            let age = |written| now.duration_since(written).unwrap_or_default();
            if is_left && age(entry.metadata()?.modified()?) > STALE_FILE_AGE {
                std::fs::remove_file(path)?;
            }
        }
        Ok(())
    }
}

impl JobRequest {
    /// Queues the request in a cluster's state directory. Returns the path at which the reply will
    /// appear.
    ///
    /// # Errors
    /// Fails if the request file cannot be written.
    pub fn submit(&self, state: &Path) -> io::Result<PathBuf> {
        // Several requests can have the same time, also from different processes.
        let name = format!("{}-{:x}", self.asked.as_nanosecond(), RandomState::new().hash_one(0));
        self.submit_as(state, &name)
    }

    /// Returns the job runs of the request `name`, or `None` until it has finished. Queues the
    /// request if it is new, or if it or its reply was lost.
    ///
    /// # Errors
    /// Fails if the request file cannot be written.
    pub(crate) fn poll(&self, state: &Path, name: &str) -> io::Result<Option<Vec<Record>>> {
        let path = state.join(REQUESTS_DIR).join(name);
        // The reply is written before the request is removed, so the request must be read first.
        if read_json::<Self>(&path.with_extension("json")).is_some() {
            return Ok(None);
        }
        match read_json(&path.with_extension("done")) {
            Some(records) => Ok(Some(records)),
            None => self.submit_as(state, name).map(|_| None),
        }
    }

    fn submit_as(&self, state: &Path, name: &str) -> io::Result<PathBuf> {
        let directory = state.join(REQUESTS_DIR);
        Directory::create(&directory)?;
        let path = directory.join(name).with_extension("json");
        write_json(&path, self)?;
        Ok(path.with_extension("done"))
    }

    /// The names of the requested jobs. Without any, the request is for a backup.
    pub(super) fn job_names(&self) -> impl Iterator<Item = &str> {
        self.job.iter().chain(&self.jobs).map(String::as_str)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(second: i64) -> Timestamp {
        Timestamp::from_second(1_000_000 + second).unwrap()
    }

    fn backup(second: i64) -> JobRequest {
        JobRequest { asked: at(second), ..JobRequest::default() }
    }

    #[test]
    fn pause_lasts_until_expired_or_resumed() {
        let directory = tempfile::tempdir().unwrap();
        let state = directory.path();
        assert_eq!(Pause::read(state, at(0)), None);
        let expected = Pause { reason: "upgrade".to_owned(), until: Some(at(10)) };
        pause(state, &expected).unwrap();
        assert_eq!(Pause::read(state, at(9)), Some(expected));
        assert_eq!(Pause::read(state, at(10)), None);
        let expected = Pause { reason: "moving".to_owned(), until: None };
        pause(state, &expected).unwrap();
        assert_eq!(Pause::read(state, at(10)).unwrap().to_string(), "moving");
        assert!(resume(state).unwrap() && !resume(state).unwrap());
        assert_eq!(Pause::read(state, at(10)), None);
        std::fs::write(state.join(PAUSE_FILE), "{").unwrap();
        assert_eq!(Pause::read(state, at(10)), None);
    }

    /// A client that does not wait never collects its reply.
    #[test]
    fn uncollected_replies_expire_after_a_day() {
        let directory = tempfile::tempdir().unwrap();
        let requests = RequestQueue::new(directory.path());
        requests.remove_stale(SystemTime::now()).unwrap();
        let answer = backup(1).submit(directory.path()).unwrap();
        RequestQueue::reply(&requests.oldest_matching(|_| true).unwrap().0, &[]);
        backup(2).submit(directory.path()).unwrap();
        let part = answer.with_file_name("3.part");
        std::fs::write(&part, "{").unwrap();
        requests.remove_stale(SystemTime::now()).unwrap();
        assert!(answer.exists() && part.exists());
        requests
            .remove_stale(SystemTime::now() + STALE_FILE_AGE + Duration::from_secs(60))
            .unwrap();
        assert!(!answer.exists() && !part.exists());
        assert_eq!(
            requests.oldest_matching(|_| true).unwrap().1.asked,
            at(2),
            "an unanswered request must be kept"
        );
    }

    #[test]
    fn requests_with_the_same_time_are_both_kept() {
        let directory = tempfile::tempdir().unwrap();
        let requests = RequestQueue::new(directory.path());
        let replies = [backup(1), backup(1)].map(|it| it.submit(directory.path()).unwrap());
        for _ in &replies {
            RequestQueue::reply(&requests.oldest_matching(|_| true).unwrap().0, &[]);
        }
        assert!(replies.iter().all(|reply| reply.exists()));
    }

    #[test]
    fn named_request_runs_once_and_is_repeated_if_lost() {
        let directory = tempfile::tempdir().unwrap();
        let requests = RequestQueue::new(directory.path());
        let poll = |name| backup(1).poll(directory.path(), name).unwrap();
        let queued = || requests.oldest_matching(|_| true).map(|(path, _)| path);
        assert_eq!([poll("a"), poll("a")], [None, None]);
        let path = queued().unwrap();
        // A power loss can leave an empty file.
        std::fs::write(&path, "").unwrap();
        assert_eq!((poll("a"), queued()), (None, Some(path.clone())));
        RequestQueue::reply(&path, &[]);
        assert_eq!((poll("a"), queued()), (Some(Vec::new()), None));
        assert_eq!(poll("b"), None);
    }

    #[test]
    fn requests_are_answered_in_their_order() {
        let directory = tempfile::tempdir().unwrap();
        let requests = RequestQueue::new(directory.path());
        assert!(requests.oldest_matching(|_| true).is_none());
        let answer = backup(2).submit(directory.path()).unwrap();
        backup(1).submit(directory.path()).unwrap();
        assert!(requests.oldest_matching(|request| request.job.is_some()).is_none());
        let (path, request) = requests.oldest_matching(|_| true).unwrap();
        assert_eq!(request.asked, at(1));
        RequestQueue::reply(&path, &[]);
        let (path, request) = requests.oldest_matching(|_| true).unwrap();
        assert_eq!(request.asked, at(2));
        assert!(!answer.exists());
        RequestQueue::reply(&path, &[]);
        assert_eq!(std::fs::read_to_string(answer).unwrap(), "[]");
        assert!(requests.oldest_matching(|_| true).is_none());
    }
}
