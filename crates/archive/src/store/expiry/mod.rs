//! Finds out whether the storage will delete an archive's objects by itself, or move them to cold
//! storage, as a lifecycle rule does.
//!
//! There are two sources. The lifecycle configuration of a bucket is complete, but reading it
//! needs its own permission. A response header is about one object only, so a sample is asked.
//!
//! Invariant: a check never fails. A request without an answer is no finding.

mod gcs;
mod header;
mod rules;
mod sample;

pub(super) use header::{Announcements, attach};

use super::error::{classify_error, lacks_error_code};
use super::keys::object_path;
use super::{Store, StoreErrorKind, probe, redact};
use crate::names;
use jiff::Timestamp;
use object_store::GetOptions;
use rekindle_os::text::escape_controls;
use rules::{Lifecycle, Rule};
use serde::Serialize;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// Timeout for a request of the check, including its retries.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(4);
/// Maximum number of objects whose announcements a check remembers.
const MAX_REMEMBERED: usize = 64;
/// Maximum length of a rule's ID in S3, in characters.
const MAX_RULE_CHARS: usize = 255;

/// The storage's announcement that it will delete current objects, or make them unreadable.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
pub struct Expiry {
    /// The earliest date that was found. An object that was not examined may expire sooner.
    pub date: Timestamp,
    /// The ID of the lifecycle rule, if the storage names it.
    pub rule: Option<String>,
    /// The cold storage class, if the objects will be moved and not deleted.
    #[serde(rename = "storageClass", skip_serializing_if = "Option::is_none")]
    pub storage_class: Option<String>,
}

impl Expiry {
    fn deletion(date: Timestamp, rule: Option<String>) -> Self {
        Self { date, rule, storage_class: None }
    }

    /// The advice for every expiry.
    pub const REMEDY: &str = "remove the lifecycle rule from the bucket, or limit it to a prefix \
        outside the archive. A rule that expires only noncurrent versions is safe. To delete old \
        backups, use the archive's prune setting instead";

    /// Describes the danger for the archive at `location`, on one line.
    pub fn describe(&self, location: &str) -> String {
        let cause = match &self.rule {
            Some(rule) => format!("lifecycle rule \"{}\"", escape_controls(rule)),
            None => "a lifecycle rule or an expiry time of the storage".to_owned(),
        };
        let date = self.date.strftime("%Y-%m-%d %H:%M UTC");
        match &self.storage_class {
            Some(class) => format!(
                "{cause} will move objects of archive {location} to {class} (date: {date}). A restore \
                 that needs them must then wait for hours, until the storage has restored them"
            ),
            None => format!(
                "{cause} will delete objects of archive {location} (expiry date: {date}). New backups \
                 share old objects, so even the newest backup can be lost"
            ),
        }
    }
}

/// The result of an [`ExpiryCheck`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum ExpiryStatus {
    /// The storage has not answered.
    #[default]
    Unknown,
    /// The storage has announced nothing. It may delete objects without an announcement.
    NotAnnounced,
    /// The storage will delete objects of the archive.
    Announced(Expiry),
}

impl Store {
    /// Checks once whether the storage will delete objects of an archive at this location. The
    /// archive does not have to exist yet.
    pub fn announced_expiry(&self, now: Timestamp) -> Option<Expiry> {
        ExpiryCheck::default().find_announced(self, now)
    }
}

/// The evidence for an expiry, which a later check can confirm with one request.
#[derive(Debug, PartialEq, Eq)]
enum Evidence {
    /// The rules that cover the archive.
    Rules(Vec<Rule>),
    /// The name of the object with the announcement.
    Object(String),
}

/// A check that can be repeated. It remembers enough to keep later runs cheap.
#[derive(Debug, Default)]
pub struct ExpiryCheck {
    /// The objects whose last response had an announcement.
    announced: BTreeMap<String, Expiry>,
    /// Whether a response has contradicted `announced` since the last run.
    has_news: bool,
    finding: Option<(Expiry, Evidence)>,
    requests: u32,
    /// Whether the last run could not read the bucket's rules.
    lacks_rules: bool,
}

impl ExpiryCheck {
    /// Whether the responses to other reads of `store` show that a rule was added, changed or removed
    /// since the last run. Sends no request.
    pub fn has_news(&mut self, store: &Store) -> bool {
        for (name, expiry) in store.inner.announcements.iter().flat_map(|it| it.take()) {
            self.remember(name, expiry);
        }
        self.has_news
    }

    /// The number of requests that the last run sent.
    pub fn requests(&self) -> u32 {
        self.requests
    }

    /// Whether the last run could not read the bucket's rules, so that it may have missed one.
    pub fn lacks_rules(&self) -> bool {
        self.lacks_rules
    }

    /// Like [`Self::run`], for a caller that needs only an announcement.
    pub fn find_announced(&mut self, store: &Store, now: Timestamp) -> Option<Expiry> {
        match self.run(store, now) {
            ExpiryStatus::Announced(expiry) => Some(expiry),
            ExpiryStatus::Unknown | ExpiryStatus::NotAnnounced => None,
        }
    }

    /// Runs the check. Sends no request to a directory.
    pub fn run(&mut self, store: &Store, now: Timestamp) -> ExpiryStatus {
        self.requests = 0;
        if store.inner.announcements.is_none() || store.inner.view.is_some() {
            return ExpiryStatus::NotAnnounced;
        }
        self.lacks_rules = true;
        let found = store.runtime.block_on(self.find(store, now));
        self.has_news = false;
        let Ok(found) = found else { return ExpiryStatus::Unknown };
        self.finding = found;
        let Some((expiry, _)) = &self.finding else { return ExpiryStatus::NotAnnounced };
        let shorten = |rule: &String| {
            redact(&store.inner.secrets, rule).chars().take(MAX_RULE_CHARS).collect()
        };
        ExpiryStatus::Announced(Expiry {
            rule: expiry.rule.as_ref().map(shorten),
            ..expiry.clone()
        })
    }

    fn remember(&mut self, name: String, expiry: Option<Expiry>) {
        let previous = self.announced.remove(&name);
        if let Some(previous) = previous.as_ref().filter(|it| Some(*it) != expiry.as_ref()) {
            self.announced.retain(|_, other| other.rule != previous.rule);
            self.has_news = true;
        }
        let Some(expiry) = expiry else { return };
        let is_known = self.announced.values().any(|other| other.rule == expiry.rule);
        self.has_news |= previous.is_none() && !is_known;
        if self.announced.len() >= MAX_REMEMBERED {
            self.announced.pop_last();
        }
        self.announced.insert(name, expiry);
    }

    async fn find(
        &mut self,
        store: &Store,
        now: Timestamp,
    ) -> Result<Option<(Expiry, Evidence)>, NoAnswer> {
        self.has_news(store);
        // This request comes first, because it also determines the prefix of the keys.
        let has_archive = self.ask(store, names::ARCHIVE).await?;
        if !has_archive && self.finding.is_some() {
            // Credentials that were revoked do not show that the rule is gone.
            return Err(NoAnswer);
        }
        let lifecycle = rules::read(&store.inner, &mut self.requests).await;
        let lifecycle = match (lifecycle, &self.finding) {
            (Err(NoAnswer), Some((_, Evidence::Rules(_)))) => return Err(NoAnswer),
            (lifecycle, _) => lifecycle.unwrap_or(Lifecycle::Unreadable),
        };
        self.lacks_rules = lifecycle == Lifecycle::Unreadable;
        let previous = self.finding.as_ref().filter(|(it, _)| !self.has_news && it.date > now);
        let rules = lifecycle.covering_rules();
        if !rules.is_empty() {
            let expiry = match previous {
                Some((expiry, Evidence::Rules(known))) if *known == rules => Some(expiry.clone()),
                _ => {
                    let objects = sample::list(store, &mut self.requests).await;
                    rules::first_expiry(&rules, &objects.unwrap_or_default(), now)
                }
            };
            return Ok(expiry.map(|expiry| (expiry, Evidence::Rules(rules))));
        }
        if let Some((expiry, Evidence::Object(name))) = previous {
            let (expiry, name) = (expiry.clone(), name.clone());
            if name != names::ARCHIVE {
                self.ask(store, &name).await?;
            }
            if self.announced.get(&name) == Some(&expiry) && !lifecycle.refutes(&expiry) {
                return Ok(Some((expiry, Evidence::Object(name))));
            }
        }
        self.find_in_headers(store, &lifecycle, has_archive).await
    }

    /// Asks the objects that may have an announcement, and returns the earliest one.
    async fn find_in_headers(
        &mut self,
        store: &Store,
        lifecycle: &Lifecycle,
        has_archive: bool,
    ) -> Result<Option<(Expiry, Evidence)>, NoAnswer> {
        let known = self.announced.iter().filter(|(name, _)| sample::is_needed(name));
        let known = known.filter(|(_, expiry)| !lifecycle.refutes(expiry));
        let earliest = known.min_by_key(|(_, expiry)| *expiry).map(|(name, _)| name.clone());
        let mut asked = BTreeSet::from_iter(earliest);
        let mut is_complete = true;
        if *lifecycle == Lifecycle::Unreadable {
            let objects = sample::list(store, &mut self.requests).await;
            is_complete = objects.is_ok();
            asked.extend(sample::choose(&objects.unwrap_or_default()));
        }
        for name in asked.iter().filter(|name| *name != names::ARCHIVE) {
            if self.ask(store, name).await.is_err() {
                is_complete = false;
                break;
            }
        }
        // The only objects of a new location are those of a probe.
        let counts = |name: &String| {
            name == names::ARCHIVE
                || asked.contains(name)
                || (!has_archive && name.starts_with(probe::FOLDER))
        };
        let found = self.announced.iter().filter(|(name, _)| counts(name));
        match found.filter(|(_, it)| !lifecycle.refutes(it)).min_by_key(|(_, expiry)| *expiry) {
            Some((name, expiry)) => Ok(Some((expiry.clone(), Evidence::Object(name.clone())))),
            None if is_complete => Ok(None),
            None => Err(NoAnswer),
        }
    }

    /// Remembers the announcement of one object. Returns `false` if the object is missing, or if the
    /// credentials may not read it.
    async fn ask(&mut self, store: &Store, name: &str) -> Result<bool, NoAnswer> {
        self.requests += 1;
        let path = object_path(name);
        let options = GetOptions { head: true, ..GetOptions::default() };
        match answer(store.inner.store.get_opts(&path, options)).await? {
            Ok(found) => {
                self.remember(name.to_owned(), found.extensions.get().cloned());
                Ok(true)
            }
            // The response to a HEAD request has no body, and so no error code.
            Err(error) if lacks_error_code(&error) || is_absent(&error) => {
                self.announced.remove(name);
                Ok(false)
            }
            Err(_) => Err(NoAnswer),
        }
    }
}

/// A request has failed in a way that says nothing about the storage's settings.
#[derive(Debug)]
struct NoAnswer;

/// Waits for a response. The inner error is a refusal, which a retry would not change.
async fn answer<T>(
    request: impl Future<Output = object_store::Result<T>>,
) -> Result<object_store::Result<T>, NoAnswer> {
    use StoreErrorKind as K;
    match tokio::time::timeout(REQUEST_TIMEOUT, request).await.map_err(|_| NoAnswer)? {
        Err(error) if matches!(kind(&error), K::Unavailable | K::Throttled | K::Unreachable) => {
            Err(NoAnswer)
        }
        result => Ok(result),
    }
}

fn kind(error: &object_store::Error) -> StoreErrorKind {
    classify_error("", String::new(), error).kind
}

fn is_absent(error: &object_store::Error) -> bool {
    matches!(kind(error), StoreErrorKind::NotFound | StoreErrorKind::Denied)
}
