//! The missing and corrupt objects that verifications have found.

use crate::format::header::Moment;
use crate::names;
use crate::plan::verdict::{Finding, FindingKind, Verdict, VerificationLevel};
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;

/// The data that an archive has lost, until a verification shows that it was repaired.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Loss {
    /// Time when a verification first found the loss, in milliseconds since the Unix epoch.
    since_ms: i64,
    /// Time when a verification last added an object, in milliseconds since the Unix epoch.
    found_ms: i64,
    /// The names of the missing and corrupt objects, and of the base backups that need them.
    objects: BTreeSet<String>,
    /// The lowest and the highest revision of the affected restore points.
    revisions: Option<(i64, i64)>,
    /// The newest base backup of a verification, if it is among them, and the time of that result.
    newest_base: Option<(String, i64)>,
    /// The depth of verification that can show a repair.
    depth: u8,
}

impl Loss {
    /// Returns the loss that is known after `verdict`, given the one that was known `before`. Only a
    /// verification of the whole archive, at no lower level, removes objects from it.
    pub(super) fn after(before: Option<&Self>, verdict: &Verdict, now: Moment) -> Option<Self> {
        let depth = verdict.whole_archive_level.map(depth_of);
        let is_conclusive =
            |before: &&Self| depth >= Some(before.depth) && !verdict.has(FindingKind::Unavailable);
        let kept = before.filter(|before| !is_conclusive(before));
        let mut loss = kept.cloned().unwrap_or_default();
        for finding in verdict.findings.iter().filter(|it| it.kind == FindingKind::Lost) {
            loss.add(finding);
        }
        if loss.objects.is_empty() {
            return None;
        }
        let newest = verdict.points.last().map(|point| &point.entry.name);
        let newest = newest.filter(|name| loss.contains(name));
        match before.filter(|before| loss.objects.is_subset(&before.objects)) {
            Some(known) => {
                loss.found_ms = known.found_ms;
                loss.depth = known.depth;
                loss.newest_base = loss.newest_base.or(newest.and(known.newest_base.clone()));
            }
            None => {
                loss.found_ms = now.0;
                loss.depth = loss.depth.max(depth.unwrap_or(depth_of(VerificationLevel::Read)));
                // A verification of one restore point says nothing about later base backups.
                let newest = newest.filter(|_| depth.is_some());
                loss.newest_base = newest.map(|name| (name.clone(), now.0)).or(loss.newest_base);
            }
        }
        loss.since_ms = before.map_or(now.0, |before| before.since_ms);
        Some(loss)
    }

    fn add(&mut self, finding: &Finding) {
        let bases = finding.affected_bases.iter().filter_map(|name| names::parse_base(name));
        // The revisions of a pack or of a base backup's log range are older than the restore points.
        let is_log = finding.affected_bases.is_empty() && !finding.object.ends_with(".pack");
        let log = finding.revisions.filter(|_| is_log).into_iter().flat_map(<[_; 2]>::from);
        for revision in bases.chain(log).map(rekindle_etcd::Revision::get) {
            let (first, last) = self.revisions.unwrap_or((revision, revision));
            self.revisions = Some((first.min(revision), last.max(revision)));
        }
        self.objects.insert(finding.object.clone());
        self.objects.extend(finding.affected_bases.iter().cloned());
    }

    /// The loss that a release without this record has stored as results of base backups.
    pub(super) fn of_bases<'a>(bases: impl Iterator<Item = (&'a String, Moment)>) -> Option<Self> {
        let (objects, times): (BTreeSet<_>, BTreeSet<_>) =
            bases.map(|(name, at)| (name.clone(), at.0)).unzip();
        let revisions: BTreeSet<_> =
            objects.iter().filter_map(|name| Some(names::parse_base(name)?.get())).collect();
        Some(Self {
            since_ms: *times.first()?,
            found_ms: *times.last()?,
            objects,
            revisions: revisions.first().copied().zip(revisions.last().copied()),
            newest_base: None,
            depth: depth_of(VerificationLevel::Read),
        })
    }

    /// Caps the times at `now`. A result from a fast clock would otherwise cause full backups until
    /// that time.
    pub(super) fn not_later_than(self, now: Moment) -> Self {
        Self { since_ms: self.since_ms.min(now.0), found_ms: self.found_ms.min(now.0), ..self }
    }

    /// The time when a verification first found the loss.
    pub fn since(&self) -> Moment {
        Moment(self.since_ms)
    }

    /// The time when a verification last found more. A base backup after it is written in full.
    pub fn found_at(&self) -> Moment {
        Moment(self.found_ms)
    }

    /// The lowest and the highest revision of the affected restore points, if there are any.
    pub fn revisions(&self) -> Option<(i64, i64)> {
        self.revisions
    }

    /// The names of the missing and corrupt objects, and of the base backups that need them.
    pub fn objects(&self) -> impl Iterator<Item = &str> {
        self.objects.iter().map(String::as_str)
    }

    /// Whether the named object is missing or corrupt, or is a base backup that needs such an object.
    pub fn contains(&self, name: &str) -> bool {
        self.objects.contains(name)
    }

    /// Whether the named base backup, of the cluster's state at `at`, cannot be relied on. One that
    /// was taken during the verification shares its data with the newest one that was verified.
    pub fn affects_base(&self, name: &str, at: Moment) -> bool {
        let follows = |(newest, found_ms): &(String, i64)| {
            names::timeline_of(name) == names::timeline_of(newest)
                && names::parse_base(name) >= names::parse_base(newest)
                && at.0 <= *found_ms
        };
        self.contains(name) || self.newest_base.as_ref().is_some_and(follows)
    }
}

fn depth_of(level: VerificationLevel) -> u8 {
    match level {
        VerificationLevel::Listed => 0,
        VerificationLevel::Read => 1,
        VerificationLevel::HashVerified => 2,
    }
}
