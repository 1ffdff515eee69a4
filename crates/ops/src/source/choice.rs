//! Chooses among the configured archives for a command that names none.

use super::point::parse_source;
use super::{ArchivePoint, AuthPolicy};
use crate::runtime::context::Context;
use crate::runtime::error::Failure;
use crate::runtime::options::{ReadKeyOptions, StorageOptions};
use rekindle_archive::points::Position;
use rekindle_archive::{Archive, check_stored};
use rekindle_protocol::exit::Code;
use std::sync::mpsc::channel;
use std::time::{Duration, Instant};

/// Time that the other archives get once one has the restore point, beyond what that one has needed.
const GRACE_PERIOD: Duration = Duration::from_secs(8);

/// The restore point that a command needs.
#[derive(Clone, Debug)]
pub struct WantedPoint {
    /// The text after the `@`.
    pub point: String,
    /// The keys that decrypt the archives.
    pub keys: ReadKeyOptions,
    /// Whether the command restores the data, so that missing the newest writes would lose them.
    pub is_restored: bool,
}

/// What an archive has of a restore point.
enum Answer {
    Has(Box<ArchivePoint>),
    /// The archive has answered, but does not give the point. The command reports why, if it is chosen.
    Lacks(Failure),
    /// The storage has not answered.
    Unknown(Failure),
}

/// The locations of the archives from which the command can be served, the best one first. The others
/// stand in if that one turns out to be corrupt.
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
    // Of equal points, the first in the configuration is used.
    let rank = |point: &ArchivePoint| {
        let successors = found.iter().filter(|(_, other)| follows(other, point)).count();
        (successors, std::cmp::Reverse(point.revision()))
    };
    let mut ranked = Vec::from_iter(&found);
    ranked.sort_by_key(|(_, point)| rank(point));
    let Some((_, best)) = ranked.first().copied() else {
        let first = lacking.iter().chain(&unknown).next();
        return Ok(Vec::from_iter(first.map(|(archive, _)| archive.place.clone())));
    };
    for (_, other) in &ranked[1..] {
        ensure_one_history(best, other).map_err(|failure| failure.remedy(name_one()))?;
    }
    let may_be_newer = match best.selector.at {
        Position::Latest => true,
        Position::Time(time) => best.time() < time && best.describe_later_changes().is_none(),
        Position::Revision(_) | Position::Base => false,
    };
    if let Some((archive, failure)) = unknown.first().filter(|_| wanted.is_restored && may_be_newer)
    {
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
    ranked.retain(|(_, point)| {
        point.entry.cluster() == best.entry.cluster()
            && (!wanted.is_restored || point.revision() == best.revision())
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
        Ok(point)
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
