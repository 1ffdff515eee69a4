//! The restore point that a request selects, as `rekindle restore` resolves it.
//!
//! The agent's own listing only draws the time axis. Every restore point that comes with commands is
//! the answer of `rekindle archive resolve`.

use super::Server;
use super::browse::{AT, ArchiveBrowser};
use super::request::ApiRequest;
use super::response::{Fault, Reply};
use super::restore_commands::Command;
use crate::state::activity::{Deletion, Period};
use jiff::Timestamp;
use rekindle_config::Archive;
use rekindle_os::panics;
use rekindle_protocol::restore_point::ResolvedPoint;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// Maximum number of answers that are kept for the live updates of open pages.
const ANSWERS_MAX: usize = 4 * super::LIVE_STREAMS_MAX;
/// Maximum age of an answer that a newly loaded page shows while the archive is read again.
const REUSE_MAX: Duration = Duration::from_secs(60);

/// What a request asks to restore.
pub(super) struct Selection {
    pub archive: Archive,
    pub question: Question,
    /// The deletion that the `deletion` and `at` parameters select together.
    pub deletion: Option<Deletion>,
    /// Why the archive cannot be read or written, if the agent knows of a failure.
    pub storage_failure: Option<String>,
    listed_at: Timestamp,
}

/// The input of the resolver.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Question {
    cluster: Option<String>,
    location: String,
    /// The text after the `@`, or `None` for the newest restore point.
    pub point: Option<String>,
    /// The revision of the selected base backup, whose time is `point`.
    pub base: Option<i64>,
}

/// The resolver's last answer to each question.
#[derive(Default)]
pub(super) struct Answers(BTreeMap<Question, Answer>);

struct Answer {
    asked_at: Instant,
    /// [`Selection::archive_version`] at that time.
    archive_version: (Timestamp, bool),
    /// `None` until the resolver has answered.
    result: Option<Result<ResolvedPoint, Fault>>,
}

impl Selection {
    pub(super) fn of(server: &Server, request: &ApiRequest) -> Result<Self, Reply> {
        let (archive, listed_at, _) = server.select_archive(request)?;
        let (at, chosen) = (request.time(AT.time)?, request.point(AT.point)?);
        let base = request.parse_field("base", |text| text.parse().ok(), "a revision")?;
        let revision = request.field("deletion").and_then(|text| text.parse().ok());
        let activity = super::activity::of_cluster(server, request)?;
        let deletion = at.zip(revision).and_then(|(at, revision)| {
            let mut later = activity.deletions(Period { from: at, to: Timestamp::MAX }).into_iter();
            later.find(|found| (found.second_before(), found.revision_before) == (at, revision))
        });
        // The time axis extends into the future, where the newest restore point is the closest.
        let time = at.filter(|at| base.is_some() || *at <= request.now).map(|at| at.to_string());
        let point = chosen.or_else(|| activity.point_before(deletion?)).or(time);
        let storage_failure = server.with_cluster(request, |_, state| {
            let read = state.listings.get(&archive.place).and_then(|it| it.failure.as_ref());
            let write = state.archives.get(&archive.place).and_then(|it| it.failure.as_ref());
            read.map(|(_, why)| format!("the archive cannot be read: {why}")).or_else(|| {
                write.map(|(_, why)| {
                    format!("the archive cannot be written, and lacks the newest changes: {why}")
                })
            })
        })?;
        let location = archive.place.clone();
        let question = Question { cluster: request.cluster.clone(), location, point, base };
        Ok(Self { archive, question, deletion: deletion.cloned(), storage_failure, listed_at })
    }

    /// Changes when the agent lists the archive again, and when a storage failure begins or ends.
    fn archive_version(&self) -> (Timestamp, bool) {
        (self.listed_at, self.storage_failure.is_some())
    }

    /// Runs the resolver, which reads the archive.
    pub(super) fn resolve(
        &self,
        server: &Server,
        request: &ApiRequest,
    ) -> Result<ResolvedPoint, Reply> {
        let browser = ArchiveBrowser { server, request, archive: self.archive.clone() };
        browser.resolve(self.question.point.as_deref().unwrap_or("latest"), self.question.base)
    }

    /// Returns the last answer of the resolver, or `None` while there is none.
    pub(super) fn answer(&self, server: &Server) -> Option<Result<ResolvedPoint, Fault>> {
        server.answers.lock().0.get(&self.question)?.result.clone()
    }

    /// Returns the commands that restore `resolved`, for the current state of the cluster.
    pub(super) fn commands(
        &self,
        server: &Server,
        request: &ApiRequest,
        resolved: &ResolvedPoint,
    ) -> Result<Vec<Command>, Reply> {
        let commands = server.suggest(request, |commands| {
            let undo = self.deletion.as_ref().and_then(|it| commands.undo(&self.archive, it.began));
            let is_newest = self.question.point.is_none();
            let restore = commands.restore(&self.archive, &resolved.point, is_newest);
            Some(undo.into_iter().chain(restore).collect())
        })?;
        Ok(commands.unwrap_or_default())
    }
}

/// The occasion on which a page is rendered.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Occasion {
    /// The user loads the page, so the archive is read.
    Load,
    /// The archive is read only as often as the agent lists it, because each request may cost money.
    LiveUpdate,
}

/// Prepares [`Selection::answer`] for a page. If the storage is slow, the resolver continues in the
/// background, and a live update delivers its answer.
pub(super) async fn prepare(server: &Arc<Server>, request: &ApiRequest, occasion: Occasion) {
    // The page reports an invalid selection.
    let Ok(selection) = Selection::of(server, request) else { return };
    let archive_version = selection.archive_version();
    let timeout = {
        let answers = &mut server.answers.lock().0;
        if occasion == Occasion::Load {
            let is_old = |answer: &Answer| answer.asked_at.elapsed() > REUSE_MAX;
            if answers.get(&selection.question).is_some_and(is_old) {
                answers.remove(&selection.question);
            }
            Duration::from_secs(10)
        } else if answers.get(&selection.question).map(|answer| answer.archive_version)
            == Some(archive_version)
        {
            return;
        } else {
            Duration::from_secs(1)
        }
    };
    let resolve = async {
        let permit = Arc::clone(&server.resolver_permits).acquire_owned().await;
        server.answers.lock().begin(selection.question.clone(), archive_version);
        let (server, request) = (Arc::clone(server), request.clone());
        tokio::task::spawn_blocking(move || {
            let result = panics::catch(|| selection.resolve(&server, &request));
            let result =
                result.unwrap_or_else(|_| Err(Reply::internal_error())).map_err(Reply::into_fault);
            if let Some(answer) = server.answers.lock().0.get_mut(&selection.question) {
                answer.result = Some(result);
            }
            drop(permit);
        })
        .await
    };
    let _ = tokio::time::timeout(timeout, resolve).await;
}

impl Answers {
    /// Records that the resolver is running. Its previous answer stays until it has finished.
    fn begin(&mut self, question: Question, archive_version: (Timestamp, bool)) {
        let result = self.0.remove(&question).and_then(|answer| answer.result);
        if self.0.len() >= ANSWERS_MAX {
            let oldest = self.0.values().map(|answer| answer.asked_at).min();
            self.0.retain(|_, answer| Some(answer.asked_at) != oldest);
        }
        self.0.insert(question, Answer { asked_at: Instant::now(), archive_version, result });
    }
}
