//! Supplies the archive argument from `--config` when the command line leaves it out.

use super::table::{ArchiveArgument, Row, Trait};
use super::tokens::Invocation;
use rekindle_config::is_same_location;
use rekindle_ops::inspect::browse::objects::names_built_in_types;
use rekindle_ops::runtime::configured;
use rekindle_ops::runtime::error::Failure;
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

/// Adds the configured archive where it is missing, and expands `@POINT` to `ARCHIVE@POINT`.
pub(super) fn insert_archive(invocation: &mut Invocation) -> Result<(), Failure> {
    let omission = Omission::of(invocation);
    if omission.is_empty() || !invocation.has_flag("config") {
        return Ok(());
    }
    if omission.flag {
        for archive in configured_archives(invocation)? {
            invocation.push_flag("archive", archive.into());
        }
        return Ok(());
    }
    let Some(archive) = only_archive(invocation)? else { return Ok(()) };
    for index in omission.points {
        let point = std::mem::replace(&mut invocation.positionals[index], archive.clone());
        invocation.positionals[index].push(point);
    }
    if let Some(index) = omission.argument {
        // The archive itself was given, so another argument is missing. clap names it.
        if invocation.positionals.iter().any(|given| is_same_archive(given, &archive)) {
            return Ok(());
        }
        invocation.positionals.insert(index, archive);
    }
    Ok(())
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

fn is_same_archive(given: &OsStr, archive: &OsStr) -> bool {
    let given = given.to_string_lossy();
    is_same_location(given.split('@').next().unwrap_or_default(), &archive.to_string_lossy())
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

/// The selected cluster's archive. Fails if it has several: the choice is the user's.
fn only_archive(invocation: &Invocation) -> Result<Option<OsString>, Failure> {
    match &configured_archives(invocation)?[..] {
        [] => Ok(None),
        [archive] => Ok(Some(archive.into())),
        several => Err(Failure::usage("the configuration has more than one archive")
            .remedy(format!("add one of them as an argument: {}", several.join(", ")))),
    }
}

fn configured_archives(invocation: &Invocation) -> Result<Vec<String>, Failure> {
    let path = Path::new(invocation.value("config").unwrap_or_default());
    let name = invocation.value("config-cluster").map(OsStr::to_string_lossy);
    let config = configured::read(path)?;
    let cluster = configured::select_cluster(&config, path, name.as_deref())?;
    Ok(cluster.archives.iter().map(|archive| archive.place.clone()).collect())
}
