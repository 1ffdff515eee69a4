//! Pause and run-now requests to a running agent, passed as files in its state directory. Write
//! access to that directory is the authorization.

use jiff::Timestamp;
use serde::{Deserialize, Serialize};
use std::fmt;
use std::fs::DirBuilder;
use std::io;
use std::os::unix::fs::{DirBuilderExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

const PAUSE: &str = "pause.json";
const REQUESTS: &str = "requests";
/// Age after which uncollected replies and incomplete files are deleted.
const LEFT: Duration = Duration::from_secs(24 * 3600);

/// A pause of scheduled jobs.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Pause {
    /// Reason that the user gave for the pause.
    pub reason: String,
    /// End of the pause. If `None`, the pause lasts until it is ended manually.
    pub until: Option<Timestamp>,
}

impl fmt::Display for Pause {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.reason)?;
        match self.until {
            Some(until) => write!(f, " (until {until})"),
            None => Ok(()),
        }
    }
}

impl Pause {
    /// Returns the pause in effect at `now`. An unreadable pause file counts as no pause.
    #[must_use]
    pub fn read(state: &Path, now: Timestamp) -> Option<Self> {
        let bytes = std::fs::read(state.join(PAUSE)).ok()?;
        let pause: Self = serde_json::from_slice(&bytes).ok()?;
        pause.until.is_none_or(|until| now < until).then_some(pause)
    }
}

/// Pauses the agent or the cluster that owns the state directory `state`.
///
/// # Errors
/// Fails if the pause file cannot be written.
pub fn pause(state: &Path, pause: &Pause) -> io::Result<()> {
    DirBuilder::new().recursive(true).mode(0o700).create(state)?;
    put(&state.join(PAUSE), pause)
}

/// Ends a pause. Returns whether a pause file existed.
///
/// # Errors
/// Fails if the pause file cannot be removed.
pub fn resume(state: &Path) -> io::Result<bool> {
    match std::fs::remove_file(state.join(PAUSE)) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(false),
        removed => removed.map(|()| true),
    }
}

fn put(path: &Path, value: &impl Serialize) -> io::Result<()> {
    let part = path.with_extension("part");
    std::fs::write(&part, serde_json::to_vec(value)?)?;
    let state = path.parent().unwrap_or(Path::new("/"));
    give(&part, state)?;
    std::fs::rename(&part, path)
}

/// If running as root, gives `path` the owner of `like`, so that an unprivileged agent can read it.
fn give(path: &Path, like: &Path) -> io::Result<()> {
    if !rustix::process::geteuid().is_root() {
        return Ok(());
    }
    let owner = std::fs::metadata(like)?;
    std::os::unix::fs::chown(path, Some(owner.uid()), Some(owner.gid()))
}

/// A request to run a job now.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Request {
    /// Time of the request, which becomes the slot of the job run.
    pub asked: Timestamp,
    /// Name of the job to run. `None` requests a backup.
    #[serde(default)]
    pub job: Option<String>,
}

/// The queue of run-now requests for one cluster.
#[derive(Clone, Debug)]
pub(super) struct Requests {
    directory: PathBuf,
}

impl Requests {
    pub(super) fn of(state: &Path) -> Self {
        Self { directory: state.join(REQUESTS) }
    }

    /// Returns the oldest unanswered request that matches `such`.
    pub(super) fn first(&self, such: impl Fn(&Request) -> bool) -> Option<(PathBuf, Request)> {
        let entries = std::fs::read_dir(&self.directory).ok()?;
        let paths = entries.flatten().map(|entry| entry.path());
        let asked = paths.filter(|path| path.extension().is_some_and(|it| it == "json"));
        let read = |path: PathBuf| {
            let request = serde_json::from_slice(&std::fs::read(&path).ok()?).ok()?;
            Some((path, request))
        };
        let wanted = asked.filter_map(read).filter(|(_, request): &(_, Request)| such(request));
        wanted.min_by_key(|(_, request): &(_, Request)| request.asked)
    }

    /// Writes the resulting job runs as the reply, and removes the request.
    pub(super) fn answer(path: &Path, records: &[crate::records::Record]) {
        let _ = put(&path.with_extension("done"), &records);
        let _ = std::fs::remove_file(path);
    }

    /// Removes old uncollected replies, and incomplete files left by killed processes.
    pub(super) fn tidy(&self, now: SystemTime) -> io::Result<()> {
        let entries = match std::fs::read_dir(&self.directory) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
            entries => entries?,
        };
        for entry in entries {
            let entry = entry?;
            let path = entry.path();
            let is_left = path.extension().is_some_and(|it| it == "done" || it == "part");
            let age = |written| now.duration_since(written).unwrap_or_default();
            if is_left && age(entry.metadata()?.modified()?) > LEFT {
                std::fs::remove_file(path)?;
            }
        }
        Ok(())
    }
}

impl Request {
    /// Queues the request in a cluster's state directory. Returns the path at which the reply will
    /// appear.
    ///
    /// # Errors
    /// Fails if the request file cannot be written.
    pub fn ask(&self, state: &Path) -> io::Result<PathBuf> {
        let directory = state.join(REQUESTS);
        DirBuilder::new().recursive(true).mode(0o700).create(&directory)?;
        give(&directory, state)?;
        let name = self.asked.as_nanosecond().to_string();
        let path = directory.join(&name).with_extension("json");
        put(&path, self)?;
        Ok(path.with_extension("done"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(second: i64) -> Timestamp {
        Timestamp::from_second(1_000_000 + second).unwrap()
    }

    fn backup(second: i64) -> Request {
        Request { asked: at(second), job: None }
    }

    #[test]
    fn a_pause_holds_until_it_is_over() {
        let directory = tempfile::tempdir().unwrap();
        let state = directory.path();
        assert_eq!(Pause::read(state, at(0)), None);
        let told = Pause { reason: "upgrade".to_owned(), until: Some(at(10)) };
        pause(state, &told).unwrap();
        assert_eq!(Pause::read(state, at(9)), Some(told));
        assert_eq!(Pause::read(state, at(10)), None);
        let told = Pause { reason: "moving".to_owned(), until: None };
        pause(state, &told).unwrap();
        assert_eq!(Pause::read(state, at(10)).unwrap().to_string(), "moving");
        assert!(resume(state).unwrap() && !resume(state).unwrap());
        assert_eq!(Pause::read(state, at(10)), None);
        std::fs::write(state.join(PAUSE), "{").unwrap();
        assert_eq!(Pause::read(state, at(10)), None);
    }

    /// Root makes the request, and the agent runs as another user.
    #[test]
    fn what_root_asks_belongs_to_whom_the_state_does() {
        if !rustix::process::geteuid().is_root() {
            return;
        }
        let directory = tempfile::tempdir().unwrap();
        let state = directory.path();
        std::os::unix::fs::chown(state, Some(12), Some(34)).unwrap();
        backup(2).ask(state).unwrap();
        pause(state, &Pause { reason: "upgrade".to_owned(), until: None }).unwrap();
        let (path, _) = Requests::of(state).first(|_| true).unwrap();
        for path in [&*state.join(PAUSE), &*state.join(REQUESTS), &*path] {
            let found = std::fs::metadata(path).unwrap();
            assert_eq!((found.uid(), found.gid()), (12, 34), "{}", path.display());
        }
    }

    /// A client that does not wait never collects its reply.
    #[test]
    fn answers_that_nobody_fetches_go_after_a_day() {
        let directory = tempfile::tempdir().unwrap();
        let requests = Requests::of(directory.path());
        requests.tidy(SystemTime::now()).unwrap();
        let answer = backup(1).ask(directory.path()).unwrap();
        Requests::answer(&requests.first(|_| true).unwrap().0, &[]);
        backup(2).ask(directory.path()).unwrap();
        let part = answer.with_file_name("3.part");
        std::fs::write(&part, "{").unwrap();
        requests.tidy(SystemTime::now()).unwrap();
        assert!(answer.exists() && part.exists());
        requests.tidy(SystemTime::now() + LEFT + Duration::from_secs(60)).unwrap();
        assert!(!answer.exists() && !part.exists());
        assert_eq!(
            requests.first(|_| true).unwrap().1.asked,
            at(2),
            "an unanswered request must be kept"
        );
    }

    #[test]
    fn requests_are_answered_in_their_order() {
        let directory = tempfile::tempdir().unwrap();
        let requests = Requests::of(directory.path());
        assert!(requests.first(|_| true).is_none());
        let answer = backup(2).ask(directory.path()).unwrap();
        backup(1).ask(directory.path()).unwrap();
        assert!(requests.first(|request| request.job.is_some()).is_none());
        let (path, request) = requests.first(|_| true).unwrap();
        assert_eq!(request.asked, at(1));
        Requests::answer(&path, &[]);
        let (path, request) = requests.first(|_| true).unwrap();
        assert_eq!(request.asked, at(2));
        assert!(!answer.exists());
        Requests::answer(&path, &[]);
        assert_eq!(std::fs::read_to_string(answer).unwrap(), "[]");
        assert!(requests.first(|_| true).is_none());
    }
}
