//! Supplies the archive argument from `--config` when the command line leaves it out.

use super::table::{ArchiveArgument, Row, Trait};
use super::tokens::Invocation;
use crate::several_archives::SeveralArchives;
use rekindle_config::is_same_location;
use rekindle_ops::inspect::browse::objects::names_built_in_types;
use rekindle_ops::runtime::configured;
use rekindle_ops::runtime::error::Failure;
use rekindle_ops::runtime::options::ReadKeyOptions;
use rekindle_ops::source::choice::{Purpose, WantedPoint};
use std::ffi::{OsStr, OsString};
use std::path::Path;

/// The places in which a command line leaves out the archive.
#[derive(Debug, Default)]
pub(super) struct Omission {
    /// The positions of the arguments that are only `@POINT`.
    pub points: Vec<usize>,
    /// The position of the archive argument, if it is missing.
    pub argument: Option<usize>,
    /// Whether `--archive` is missing.
    flag: bool,
}

impl Omission {
    pub(super) fn of(invocation: &Invocation) -> Self {
        let row = Row::of(&invocation.command);
        let has_any = |flags: &[&str]| flags.iter().any(|flag| invocation.has_flag(flag));
        let resumes_restore = invocation.command != "recover" && invocation.has_flag("resume");
        if !invocation.is_parsed() || has_any(&["storage-provider", "rollback"]) || resumes_restore
        {
            return Self::default();
        }
        if row.archive == Some(ArchiveArgument::Flag) {
            return Self { flag: !invocation.has_flag("archive"), ..Self::default() };
        }
        let sources = if row.archive == Some(ArchiveArgument::EitherOfTwo) { 2 } else { 1 };
        let points = (0..sources).filter(|index| is_point(invocation.positionals.get(*index)));
        let points: Vec<_> = points.filter(|_| !row.has(Trait::TakesNoPoint)).collect();
        let argument = missing_archive_position(row, invocation).filter(|_| points.is_empty());
        Self { points, argument, flag: false }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.points.is_empty() && self.argument.is_none() && !self.flag
    }
}

impl SeveralArchives {
    fn of(invocation: &Invocation, omission: &Omission) -> Option<Self> {
        let row = Row::of(&invocation.command);
        let text = |value: &OsStr| value.to_string_lossy().into_owned();
        let given = omission.points.first().map(|index| text(&invocation.positionals[*index]));
        let given = given.and_then(|point| Some(point.strip_prefix('@')?.to_owned()));
        let given = given
            .or_else(|| invocation.value("to-revision").or(invocation.value("to-time")).map(text));
        if row.has(Trait::RunsInEachArchive) && given.is_none() {
            return Some(Self::Each);
        }
        if row.has(Trait::Writes) || row.has(Trait::NeedsArchiveNamed) {
            return None;
        }
        let identities = invocation.flags().filter(|(name, _)| *name == "identity");
        let identities = identities.filter_map(|(_, path)| Some(path?.into())).collect();
        Some(Self::One(WantedPoint {
            point: given.unwrap_or_else(|| "latest".to_owned()),
            keys: ReadKeyOptions { identities, fingerprint: None },
            purpose: match row {
                // `undo` itself makes sure that its archive has reached the cluster's revision.
                _ if row.has(Trait::SearchesLog) => Purpose::Search,
                _ if row.has(Trait::Restores) || row.has(Trait::ChangesCluster) => Purpose::Restore,
                _ => Purpose::Read,
            },
        }))
    }
}

/// Adds the configured archive where it is missing, and expands `@POINT` to `ARCHIVE@POINT`. Of several
/// archives, it adds the `chosen` one. Without a choice it adds the first, and returns how to choose.
pub(super) fn insert_archive(
    invocation: &mut Invocation,
    chosen: Option<&str>,
) -> Result<Option<SeveralArchives>, Failure> {
    let omission = Omission::of(invocation);
    if omission.is_empty() || !invocation.has_flag("config") {
        return Ok(None);
    }
    let archives = configured_archives(invocation)?;
    if omission.flag {
        archives
            .into_iter()
            .for_each(|archive| invocation.push_flag("archive", archive.place.into()));
        return Ok(None);
    }
    let mut several = None;
    if archives.len() > 1 && chosen.is_none() {
        several = Some(SeveralArchives::of(invocation, &omission).ok_or_else(|| {
            let places = Vec::from_iter(archives.iter().map(|archive| &*archive.place));
            Failure::usage(
                "the configuration has more than one archive, and this command changes one",
            )
            .remedy(format!("add one of them as an argument: {}", places.join(", ")))
        })?);
    }
    let Some(archive) = chosen.or(archives.first().map(|it| &*it.place)).map(OsString::from) else {
        return Ok(None);
    };
    for index in omission.points {
        let point = std::mem::replace(&mut invocation.positionals[index], archive.clone());
        invocation.positionals[index].push(point);
    }
    if let Some(index) = omission.argument {
        // The archive itself was given, so another argument is missing. clap names it.
        let is_configured =
            |given: &OsString| archives.iter().any(|it| is_same_archive(given, &it.place));
        if invocation.positionals.iter().any(is_configured) {
            return Ok(None);
        }
        invocation.positionals.insert(index, archive);
    }
    Ok(several)
}

/// Replaces the name of a configured archive with its location: in `NAME@POINT`, and alone in the commands
/// that manage an archive. An existing path takes precedence. `defaults` are this host's configurations.
pub(super) fn expand_names(invocation: &mut Invocation, defaults: &[&str]) {
    let row = Row::of(&invocation.command);
    let sources = match row.archive {
        None | Some(ArchiveArgument::Flag | ArchiveArgument::Second) => 0,
        Some(_) if row.has(Trait::TakesNoPoint) => 0,
        Some(ArchiveArgument::EitherOfTwo) => 2,
        Some(_) => 1,
    };
    let is_alone = invocation.command.starts_with("archive ")
        && (row.archive == Some(ArchiveArgument::Only) || invocation.positionals.len() > 1);
    for index in 0..sources.min(invocation.positionals.len()) {
        let text = invocation.positionals[index].to_string_lossy().into_owned();
        let name = text.split('@').next().unwrap_or_default();
        if !(is_alone || text.contains('@')) || name.is_empty() || is_source(text.as_ref()) {
            continue;
        }
        let given = invocation.value("config").map(Path::new);
        let paths =
            given.map_or_else(|| Vec::from_iter(defaults.iter().map(Path::new)), |it| vec![it]);
        let cluster = invocation.value("config-cluster").and_then(OsStr::to_str);
        let found = paths.into_iter().find_map(|path| {
            let config = configured::read(path).ok()?;
            let archive = config.cluster(cluster)?.archives.iter().find(|it| it.name == name)?;
            Some((path.to_owned(), archive.place.clone()))
        });
        let Some((path, place)) = found else { continue };
        invocation.positionals[index] = text.replacen(name, &place, 1).into();
        // The other commands find the configuration by the location.
        if !invocation.has_flag("config") && !row.has(Trait::UsesDefaultConfig) {
            invocation.push_flag("config", path.into());
        }
    }
}

/// The position of the archive argument, if it was left out.
fn missing_archive_position(row: Row, invocation: &Invocation) -> Option<usize> {
    match (row.archive?, &invocation.positionals[..]) {
        // Otherwise `recover` prefers the members' data, and decides after inspecting the hosts.
        (ArchiveArgument::IfBackupIsChosen, []) => {
            let has_point = ["to-time", "to-revision", "latest", "timeline"];
            let from_backup = invocation.value("from").is_some_and(|from| from == "backup");
            (from_backup || has_point.iter().any(|flag| invocation.has_flag(flag))).then_some(0)
        }
        (_, []) if row.has(Trait::ResemblesLiveQuery) && invocation.has_flag("endpoints") => None,
        (ArchiveArgument::Only | ArchiveArgument::BeforeOptionalKey, [])
        | (ArchiveArgument::BeforeDestination, [_]) => Some(0),
        // A source must not be taken for a key, which `archive forget` would then never erase. With
        // more arguments, a mistyped source would silently select another backup.
        (ArchiveArgument::BeforeKey | ArchiveArgument::BeforeOptionalKey, [only]) => {
            (!is_source(only)).then_some(0)
        }
        (ArchiveArgument::BeforeOptionalKey, several @ [first, ..]) => {
            // Only the archive knows the custom types. Other commands would take an unknown type for a key.
            let are_objects = names_built_in_types(several)
                .is_some_and(|is_built_in| is_built_in || row.has(Trait::TakesOnlyObjects));
            (are_objects && !is_source(first)).then_some(0)
        }
        (ArchiveArgument::Second, [_]) => Some(1),
        _ => None,
    }
}

fn is_same_archive(given: &OsStr, archive: &str) -> bool {
    let given = given.to_string_lossy();
    is_same_location(given.split('@').next().unwrap_or_default(), archive)
}

fn is_point(argument: Option<&OsString>) -> bool {
    argument.is_some_and(|it| it.as_encoded_bytes().starts_with(b"@") && !Path::new(it).exists())
}

/// Whether an argument names a backup or a cluster, as opposed to a key or a Kubernetes object.
fn is_source(argument: &OsStr) -> bool {
    let text = argument.to_string_lossy();
    let before_point = text.split('@').next().unwrap_or_default();
    text.contains("://")
        || before_point == rekindle_ops::inspect::browse::open::LIVE_SOURCE
        || text == rekindle_ops::runtime::ui::STANDARD_STREAM
        || (text != "/" && (Path::new(argument).exists() || Path::new(before_point).exists()))
}

fn configured_archives(invocation: &Invocation) -> Result<Vec<rekindle_config::Archive>, Failure> {
    let path = Path::new(invocation.value("config").unwrap_or_default());
    let name = invocation.value("config-cluster").map(OsStr::to_string_lossy);
    let config = configured::read(path)?;
    let cluster = configured::select_cluster(&config, path, name.as_deref())?;
    Ok(cluster.archives.clone())
}
