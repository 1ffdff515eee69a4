//! Stores what a recovery has decided as history records in the archives. A failure to do so is
//! never more than a warning.

use crate::access::archive::try_open_archive_or_snapshot;
use crate::access::key_files::{unlock, with_signing_key};
use crate::restore::data_dir::RestoreOptions;
use crate::restore::data_dir::rosters::base_roster;
use crate::runtime::context::Context;
use crate::runtime::error::Failure;
use crate::runtime::options::WriteKeyOptions;
use crate::runtime::time::now;
use crate::source::point::{parse_selector, selector_from_options};
use rekindle_archive::points::{
    Catalog, Decision, DecisionSource, Outcome, Position, ResolvedPoint, Selector, record_decision,
    resolve,
};
use rekindle_archive::{HistoryEvent, HistoryPoint, Location};
use std::collections::BTreeSet;
use std::path::Path;
use std::sync::mpsc::channel;
use std::time::{Duration, Instant};

/// Maximum time for which a recovery waits for its records. The storage may be part of the outage.
const TIMEOUT: Duration = Duration::from_secs(20);

/// Records a decision in the archive that `backup` names, and in the configured archives. Unless
/// the decision has a source, that is the restore point of `backup`, if it is an exact one.
pub fn record(context: &Context, decision: &Decision, backup: &RestoreOptions) {
    record_at(context, decision, backup, &[]);
}

/// Like [`record`], for a restore to `peer_urls` that may have created a copy. Unless the restore
/// point has a member at one of these URLs, or the hosts had its cluster's data, the record gives
/// nothing up.
pub fn record_at(
    context: &Context,
    decision: &Decision,
    backup: &RestoreOptions,
    peer_urls: &[String],
) {
    let (named, selector) = split_source(backup);
    let is_copy = decision.event == HistoryEvent::Copy;
    // In the archives of its own configuration, a copy is the real cluster.
    let configured = context.cluster().into_iter().flat_map(|it| &it.archives).filter(|_| !is_copy);
    let locations = configured.map(|archive| archive.place.clone()).chain(named);
    let normalize = |text: String| Location::parse(&text).map_or(text, |it| it.to_string());
    let mut pending = Vec::new();
    for location in BTreeSet::from_iter(locations.map(normalize)) {
        let (sender, result) = channel();
        pending.push((location.clone(), result));
        let recorder = Recorder {
            context: context.clone(),
            decision: decision.clone(),
            backup: backup.clone(),
            selector: selector.clone(),
            peer_urls: peer_urls.to_vec(),
        };
        let write = move || _ = sender.send(recorder.write(&location));
        // If the thread cannot start, its channel is closed.
        let _ = std::thread::Builder::new().spawn(write);
    }
    let deadline = Instant::now() + TIMEOUT;
    for (location, result) in pending {
        let reason = match result.recv_timeout(deadline.saturating_duration_since(Instant::now())) {
            Ok(Ok(())) => continue,
            Ok(Err(failure)) => failure.message,
            Err(_) => format!("no response within {} s", TIMEOUT.as_secs()),
        };
        // A copy's hosts need no permission to write to the archive of its original.
        if !is_copy {
            context.warn(format!(
                "cannot record this recovery in the archive {location}. The recovery is not affected, but a later restore may ask you to choose a cluster. Cause: {reason}"
            ));
        }
    }
}

/// The location of a backup, and the restore point in it.
fn split_source(backup: &RestoreOptions) -> (Option<String>, Selector) {
    let Some(text) = backup.source.as_deref().and_then(Path::to_str) else {
        return Default::default();
    };
    let (location, point) = match text.rsplit_once('@').filter(|_| !Path::new(text).exists()) {
        Some((location, point)) => (location, parse_selector(point, now()).ok()),
        None => (text, selector_from_options(&backup.point, now()).ok().flatten()),
    };
    (Some(location.to_owned()), point.unwrap_or_default())
}

/// The inputs of the thread that writes to one archive.
struct Recorder {
    context: Context,
    decision: Decision,
    backup: RestoreOptions,
    selector: Selector,
    peer_urls: Vec<String>,
}

impl Recorder {
    fn write(self, location: &str) -> Result<(), Failure> {
        let Self { context, mut decision, backup, selector, peer_urls } = self;
        let Some(archive) = try_open_archive_or_snapshot(&context, location, &backup.store)? else {
            return Ok(());
        };
        let archive = with_signing_key(&context, archive, &WriteKeyOptions::default())?;
        // A private key only makes the comparison of histories more exact.
        let archive = unlock(&context, archive.clone(), &backup.keys).unwrap_or(archive);
        let catalog = Catalog::read(&archive)?;
        let point = exact_point(&catalog, &selector)?;
        let cluster = point.as_ref().map(|point| point.entry.cluster().0);
        if !peer_urls.is_empty() && decision.replaced.iter().all(|it| Some(it.cluster) != cluster) {
            let roster = point.as_ref().and_then(|point| base_roster(&archive, &point.entry));
            let mut known =
                roster.into_iter().flat_map(|it| it.members).flat_map(|it| it.peer_urls);
            if !known.any(|url| peer_urls.contains(&url)) {
                decision.event = HistoryEvent::Origin;
            }
        }
        let point =
            point.map(|it| HistoryPoint { timeline: it.timeline(), revision: it.revision() });
        decision.source = decision.source.or(point.map(DecisionSource::Point));
        Ok(record_decision(&catalog, &decision, now())?)
    }
}

/// The restore point of a selector that means the same whatever has reached the archive since.
fn exact_point(
    catalog: &Catalog<'_>,
    selector: &Selector,
) -> Result<Option<ResolvedPoint>, Failure> {
    if !selector.names_timeline() || !matches!(selector.at, Position::Revision(_)) {
        return Ok(None);
    }
    Ok(match resolve(catalog, selector, now())?.outcome {
        Outcome::Point(point) => Some(*point),
        Outcome::Ambiguous(_) | Outcome::Unavailable(_) => None,
    })
}
