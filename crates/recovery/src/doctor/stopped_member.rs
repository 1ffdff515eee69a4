//! Inspects a stopped member's files for the states in which etcd cannot start.

use crate::advice::UnknownIdentity;
use crate::health::ObservedCluster;
use crate::member::Corruption;
use crate::member::raft_log::RaftLog;
use crate::member::{MemberOptions, data_dir};
use crate::remedy::input;
use rekindle_datadir::Place;
use rekindle_etcd::salvage::recover_frame;
use rekindle_etcd::{Backend, BoltError, BoltReason, Error, KeyCount};
use rekindle_ops::restore::data_dir::resolve_directories;
use rekindle_ops::runtime::error::Failure;
use rekindle_ops::source::{AppliedState, Source};

/// Completes `member`, which names only a data directory, with the member's name and peer URLs.
/// If neither the cluster nor the database has them, they get dummy values and count as unknown.
pub(super) fn identify(
    member: &MemberOptions,
    observed: &ObservedCluster,
) -> Option<(MemberOptions, UnknownIdentity)> {
    let place = resolve_directories(member.data_dir.as_deref()?, member.wal_dir.as_deref()).ok()?;
    let id = data_dir::wal_metadata(&data_dir::wal_directory(&place)).map(|wal| wal.member.0);
    let listed = observed.members.iter().find(|member| member.is_listed() && member.id == id);
    let recorded = || {
        let source = Source::open(&place.data_dir.join("member/snap/db"), None).ok()?;
        let salvaged = || Backend::open(&recover_frame(&source).ok()?[..]).ok()?.roster().ok();
        let roster = source.backend().ok().and_then(|backend| backend.roster().ok());
        let members = roster.or_else(salvaged)?.members;
        let is_alone = members.len() == 1;
        let own = members.into_iter().find(|member| id.map_or(is_alone, |id| member.id.0 == id))?;
        Some((own.name, own.peer_urls.join(",")))
    };
    let listed = listed.map(|member| (member.name.clone(), member.peer_urls.join(",")));
    let found = listed.or_else(recorded);
    if found.is_none() && data_dir::is_running(&place).unwrap_or_default() {
        return None;
    }
    let unknown = UnknownIdentity {
        name: found.is_none() && member.name.is_none(),
        peer_urls: found.is_none() && member.initial_advertise_peer_urls.is_none(),
    };
    let (name, urls) =
        found.unwrap_or_else(|| (input::NAME.name.to_owned(), input::PEER_URL.name.to_owned()));
    let mut member = member.clone();
    member.name.get_or_insert(name);
    member.initial_advertise_peer_urls.get_or_insert(urls);
    Some((member, unknown))
}

/// The corruption that matters most for the recovery: that of the database comes first.
pub(super) fn find_corruption(place: &Place) -> Option<Corruption> {
    inspect(place).unwrap_or_else(|failure| Some(Corruption::Unreadable(failure.message)))
}

fn inspect(place: &Place) -> Result<Option<Corruption>, Failure> {
    let directory = place.data_dir.join("member/snap");
    let read_log = |applied| RaftLog::read(&directory, &data_dir::wal_directory(place), applied);
    let database = directory.join("db");
    let is_lost = database.metadata().map_or_else(
        |error| error.kind() == std::io::ErrorKind::NotFound,
        |_| Source::open(&database, None).is_ok_and(|source| source.is_empty_database()),
    );
    if is_lost {
        let log = read_log(AppliedState::default())?;
        return Ok(Some(Corruption::NoDatabase { can_rebuild: log.can_rebuild_database() }));
    }
    let (applied, freelist) =
        match check_database(&Source::open(&database, None)?.with_read_ahead()) {
            Ok(checked) => checked,
            Err(corruption) => return Ok(Some(corruption)),
        };
    Ok(match read_log(applied)?.corruption() {
        milder @ (None | Some(Corruption::RaftSnapshot { .. })) => freelist.or(milder),
        worse => worse,
    })
}

/// Checks the whole database, and returns its applied state and any corruption of its freelist.
fn check_database(source: &Source) -> Result<(AppliedState, Option<Corruption>), Corruption> {
    let backend = Backend::open(source).map_err(classify)?;
    let status = backend.status(KeyCount::Computed).map_err(classify)?;
    let damage = status.report.findings.first();
    if let Some(damage) = damage.filter(|_| status.report.content_damage > 0) {
        return Err(classify(Error::Bolt(damage.clone().into())));
    }
    if let Some(record) = status.record_damage.first() {
        return Err(Corruption::Value(record.to_string()));
    }
    let applied = AppliedState::of(&backend.facts().map_err(classify)?);
    Ok((applied, damage.map(|damage| Corruption::Freelist(damage.to_string()))))
}

fn classify(error: Error) -> Corruption {
    let text = error.to_string();
    match error {
        Error::Bolt(BoltError::NotBolt { .. }) => Corruption::MetaPages,
        Error::Bolt(BoltError::Damaged(damage)) => match damage.reason {
            BoltReason::FileEnds { .. } => Corruption::Truncated(text),
            _ => Corruption::Page(text),
        },
        Error::Record(_) | Error::Pair { .. } => Corruption::Value(text),
        // A bad sector, or a root page without etcd's buckets.
        _ => Corruption::Page(text),
    }
}
