//! Chooses among the configured archives for a command that names none.

use super::point::parse_source;
use super::{ArchivePoint, AuthPolicy};
use crate::runtime::context::Context;
use crate::runtime::error::Failure;
use crate::runtime::options::{ReadKeyOptions, StorageOptions};
use crate::runtime::text::revision_range;
use rekindle_archive::points::{Catalog, Position};
use rekindle_archive::{Archive, check_stored, merge_ranges, subtract_ranges};
use rekindle_etcd::Revision;
use rekindle_protocol::exit::Code;
use std::sync::mpsc::channel;
use std::time::{Duration, Instant};

/// Time that the other archives get once one has the restore point, beyond what that one has needed.
const GRACE_PERIOD: Duration = Duration::from_secs(8);
/// The time by which one archive may be behind another while continuous backup writes to both.
const LAG_MAX_MS: i64 = 60_000;

/// The restore point that a command needs.
#[derive(Clone, Debug)]
pub struct WantedPoint {
    /// The text after the `@`.
    pub point: String,
    /// The keys that decrypt the archives.
    pub keys: ReadKeyOptions,
    /// What the command does with the point.
    pub purpose: Purpose,
}

/// What a command does with a restore point.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Purpose {
    /// It reads the data.
    Read,
    /// It restores the data, so that missing the newest writes would lose them.
    Restore,
    /// It searches the change log up to the point.
    Search,
}

/// A restore point, and the revisions up to it that a search finds.
struct Found {
    point: ArchivePoint,
    logged: Vec<(Revision, Revision)>,
}

impl Found {
    /// The last range of revisions that `other` has and this archive lacks. A short lag does not count.
    fn last_missing(&self, other: &Self) -> Option<(Revision, Revision)> {
        let is_current = other.point.time().0.saturating_sub(self.point.time().0) <= LAG_MAX_MS;
        let mut missing = subtract_ranges(&other.logged, &self.logged);
        missing.retain(|(first, _)| !is_current || *first <= self.point.revision());
        missing.pop()
    }
}

/// What an archive has of a restore point.
enum Answer {
    Has(Box<Found>),
    /// The archive has answered, but does not give the point. The command reports why, if it is chosen.
    Lacks(Failure),
    /// The storage has not answered.
    Unknown(Failure),
}

/// The locations of the archives from which the command can be served, the best one first. The others
/// stand in if that one turns out to be corrupt, or if a search finds nothing in it.
///
/// # Errors
/// The archives have different histories, or one that does not answer may have newer data to restore.
pub fn choose_archives(context: &Context, wanted: &WantedPoint) -> Result<Vec<String>, Failure> {
    let archives = context.cluster().map(|cluster| &cluster.archives[..]).unwrap_or_default();
    let (mut found, mut lacking, mut unknown) = (Vec::new(), Vec::new(), Vec::new());
    for (archive, answer) in archives.iter().zip(ask_all(context, archives, wanted)) {
        match answer {
            Answer::Has(point) => found.push((archive, point)),
            // For example, the point is ambiguous. Another archive must not hide that.
            Answer::Lacks(failure) if failure.code == Code::Refused => {
                return Ok(vec![archive.place.clone()]);
            }
            Answer::Lacks(failure) => lacking.push((archive, failure)),
            Answer::Unknown(failure) => unknown.push((archive, failure)),
        }
    }
    let name_one = || {
        let named = |it: &rekindle_config::Archive| format!("{}@{}", it.name, wanted.point);
        let choices = Vec::from_iter(found.iter().map(|(archive, _)| named(archive)));
        format!("name the archive in the command: {}", choices.join(" or "))
    };
    let last_missing = |own: &Found| {
        let same =
            found.iter().filter(|(_, it)| it.point.entry.cluster() == own.point.entry.cluster());
        let missing =
            same.filter_map(|(archive, other)| Some((own.last_missing(other)?, *archive)));
        missing.max_by_key(|((_, last), _)| *last)
    };
    // A search starts with the newest changes. Of equal points, the first in the configuration is used.
    let rank = |own: &Found| {
        let successors =
            found.iter().filter(|(_, other)| follows(&other.point, &own.point)).count();
        let missing = last_missing(own).map(|((_, last), _)| last);
        (successors, missing, std::cmp::Reverse(own.point.revision()))
    };
    let mut ranked = Vec::from_iter(&found);
    ranked.sort_by_key(|(_, own)| rank(own));
    let Some((chosen, own)) = ranked.first().copied() else {
        // An archive that cannot be read may have the point, so its error comes last.
        lacking.sort_by_key(|(_, failure)| failure.code != Code::NotFound);
        lacking.append(&mut unknown);
        let last = lacking.pop();
        for (archive, failure) in &lacking {
            context.warn(format!("archive {} is not used: {}", archive.name, failure.message));
        }
        return Ok(Vec::from_iter(last.map(|(archive, _)| archive.place.clone())));
    };
    let (best, is_restored) = (&own.point, wanted.purpose == Purpose::Restore);
    for (_, other) in &ranked[1..] {
        ensure_one_history(best, &other.point).map_err(|failure| failure.remedy(name_one()))?;
    }
    let may_be_newer = match best.selector.at {
        Position::Latest => true,
        Position::Time(time) => best.time() < time && best.describe_later_changes().is_none(),
        Position::Revision(_) | Position::Base => false,
    };
    if let Some((archive, failure)) = unknown.first().filter(|_| is_restored && may_be_newer) {
        let message = format!(
            "archive {} cannot be read, and may have newer data: {}",
            archive.name, failure.message
        );
        let remedy = format!("try again when it answers. To go on without it, {}", name_one());
        return Err(Failure::refused(message).remedy(remedy));
    }
    let is_unusable = |(_, failure): &&(_, Failure)| failure.code != Code::NotFound;
    for (archive, failure) in lacking.iter().filter(is_unusable).chain(&unknown) {
        context.warn(format!("archive {} is not used: {}", archive.name, failure.message));
    }
    if let Some(((first, last), other)) = last_missing(own) {
        context.warn(format!(
            "archive {} lacks {}. To search them, name {}@latest in the command",
            chosen.name,
            revision_range(first, last),
            other.name
        ));
    }
    ranked.retain(|(_, found)| {
        let point = &found.point;
        point.entry.cluster() == best.entry.cluster()
            && (!is_restored || point.revision() == best.revision())
    });
    Ok(ranked.into_iter().map(|(archive, _)| archive.place.clone()).collect())
}

/// Whether `later` is of the cluster that has succeeded that of `earlier`.
fn follows(later: &ArchivePoint, earlier: &ArchivePoint) -> bool {
    later.predecessor == Some(earlier.entry.cluster())
}

fn ensure_one_history(best: &ArchivePoint, other: &ArchivePoint) -> Result<(), Failure> {
    let is_revision = matches!(best.selector.at, Position::Revision(_));
    if best.entry.cluster() == other.entry.cluster() || (follows(best, other) && !is_revision) {
        return best.ensure_same_history(other);
    }
    Err(Failure::refused(format!(
        "the archives have backups of different clusters: {} and {}",
        best.exact_argument(),
        other.exact_argument()
    )))
}

/// Asks all archives at once. The answers are in the order of `archives`.
fn ask_all(
    context: &Context,
    archives: &[rekindle_config::Archive],
    wanted: &WantedPoint,
) -> Vec<Answer> {
    let (sender, receiver) = channel();
    for (index, archive) in archives.iter().enumerate() {
        let (context, wanted, sender) = (context.quiet(), wanted.clone(), sender.clone());
        let place = archive.place.clone();
        std::thread::spawn(move || _ = sender.send((index, ask(&context, &place, &wanted))));
    }
    drop(sender);
    let late = || Answer::Unknown(Failure::new(Code::Transient, "the storage does not answer"));
    let mut answers = Vec::from_iter(archives.iter().map(|_| late()));
    let (began, mut patience) = (Instant::now(), Duration::MAX);
    while let Ok((index, answer)) = receiver.recv_timeout(patience) {
        if matches!(answer, Answer::Has(_)) {
            patience = patience.min(began.elapsed() + GRACE_PERIOD);
        }
        answers[index] = answer;
    }
    answers
}

fn ask(context: &Context, place: &str, wanted: &WantedPoint) -> Answer {
    let open = |(archive, selector): (Archive, _)| {
        let keys = &wanted.keys;
        let point = ArchivePoint::open(context, archive, keys, &selector, AuthPolicy::Unchecked)?;
        check_stored(&point.archive, &point.entry, &point.base)?;
        let mut logged = Vec::new();
        if wanted.purpose == Purpose::Search {
            let ranges =
                Catalog::read(&point.archive)?.continuous_ranges(point.entry.timeline())?;
            let (ranges, end) = (ranges.into_iter(), point.revision());
            let ranges = ranges.filter(|it| it.first <= end).map(|it| (it.first, it.last.min(end)));
            logged = merge_ranges(ranges.chain([(end, end)]).collect());
        }
        Ok(Found { point, logged })
    };
    let source =
        parse_source(context, &format!("{place}@{}", wanted.point), &StorageOptions::default());
    match source.and_then(|source| source.map(open).transpose()) {
        Ok(Some(point)) => Answer::Has(Box::new(point)),
        // A mount may be missing.
        Ok(None) => Answer::Unknown(Failure::new(Code::NotFound, format!("{place} is no archive"))),
        Err(failure) if matches!(failure.code, Code::Transient | Code::Failed) => {
            Answer::Unknown(failure)
        }
        Err(failure) => Answer::Lacks(failure),
    }
}
