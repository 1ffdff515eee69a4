//! Names of restore points: the flags that give one, and `rekindle archive remove-name`.

use crate::access::archive::open_archive;
use crate::runtime::context::Context;
use crate::runtime::error::Failure;
use crate::runtime::options::StorageOptions;
use crate::runtime::time::{format_time, now};
use clap::Args;
use rekindle_archive::points::{Position, Selector};
use rekindle_archive::{Archive, NamedPoint};
use rekindle_config::{parse_duration, parse_point_name};
use rekindle_os::advice;
use rekindle_os::command::ShellCommand;
use rekindle_protocol::exit::Code;
use std::time::Duration;

/// The name of a new restore point.
#[derive(Clone, Debug, Default, Args)]
pub struct NameOptions {
    /// For an archive: name the backup. ARCHIVE@NAME then selects it, and prune keeps it.
    #[arg(long, value_name = "NAME", value_parser = parse_point_name)]
    pub name: Option<String>,
    /// Keep the named backup for this duration, such as 30d [default: until the name is removed]
    #[arg(long, value_name = "DURATION", value_parser = parse_duration, requires = "name")]
    pub keep_for: Option<Duration>,
}

impl NameOptions {
    /// Fails if the archive has the name already. A host that may not read finds out only later.
    pub(crate) fn ensure_free(&self, archive: &Archive) -> Result<(), Failure> {
        let known = self.name.as_ref().and_then(|name| archive.named_point(name).ok()?);
        match known.filter(|point| !point.has_expired(now())) {
            Some(point) => Err(name_in_use(archive, &point.name)),
            None => Ok(()),
        }
    }

    /// Gives the name, if there is one, to the base backup with the object name `base`.
    pub(crate) fn apply(&self, archive: &Archive, base: &str) -> Result<(), Failure> {
        let Some(name) = self.name.clone() else { return Ok(()) };
        let expires = NamedPoint::expiry(now(), self.keep_for);
        let point = NamedPoint { name, base: base.to_owned(), expires, request: None };
        let named = match archive.add_name(&point, now()) {
            Ok(true) => Ok(()),
            Ok(false) => Err(name_in_use(archive, &point.name)),
            Err(error) => Err(error.into()),
        };
        named.map_err(|failure| failure.with_progress("the backup was saved without a name"))
    }
}

fn name_in_use(archive: &Archive, name: &str) -> Failure {
    let remove = ShellCommand::rekindle("archive remove-name").location(archive.store().location());
    Failure::refused(format!("the archive already has a restore point named {name:?}")).remedy(
        advice!(
            "choose another name.\n  To reuse this name, first remove it from the old restore point with ",
            remove.arg(name).purpose("remove the name")
        ),
    )
}

/// The selector of the restore point with a name.
pub(crate) fn select(
    context: &Context,
    archive: &Archive,
    name: &str,
) -> Result<Selector, Failure> {
    let list = ShellCommand::rekindle("archive list").location(archive.store().location());
    let choose = advice!(
        "choose a name, a revision or a time from ",
        context.suggest(list).purpose("list the restore points")
    );
    let found = parse_point_name(name).is_ok().then(|| archive.named_point(name));
    let Some(point) = found.transpose()?.flatten() else {
        let message =
            format!("the archive has no restore point named {name:?}{}", other_names(archive));
        return Err(Failure::usage(message).remedy(choose));
    };
    let listing = archive.list()?;
    let base = point.find(&listing.bases).ok_or_else(|| {
        let reason = match point.expires.filter(|_| point.has_expired(now())) {
            Some(expires) => format!("its name expired at {}", format_time(expires)),
            None => "it was deleted, or an older release pruned it".to_owned(),
        };
        let message = format!("the backup named {name} is no longer in the archive: {reason}");
        Failure::new(Code::NotFound, message).remedy(choose)
    })?;
    Ok(Selector::in_base(base, Position::Base))
}

/// The end of the error for an unknown name, which lists some names that the archive has.
fn other_names(archive: &Archive) -> String {
    const NAMES_SHOWN_MAX: usize = 10;
    let points = archive.named_points().unwrap_or_default();
    let valid = points.iter().filter(|point| !point.has_expired(now()));
    let mut names: Vec<_> = valid.map(|point| point.name.as_str()).collect();
    if names.len() > NAMES_SHOWN_MAX {
        names.truncate(NAMES_SHOWN_MAX);
        names.push("...");
    }
    if names.is_empty() {
        String::new()
    } else {
        format!(". Available names: {}", names.join(", "))
    }
}

/// The options of `rekindle archive remove-name`.
#[derive(Clone, Debug, Args)]
pub struct RemoveNameOptions {
    /// Archive directory or URL.
    pub archive: String,
    /// Name of the restore point.
    #[arg(value_parser = parse_point_name)]
    pub name: String,
    /// Object storage settings.
    #[command(flatten)]
    pub store: StorageOptions,
}

/// Removes a name, so that the retention rules decide about its backup.
pub fn remove(context: &Context, options: &RemoveNameOptions) -> Result<(), Failure> {
    let RemoveNameOptions { archive, name, store } = options;
    let archive = open_archive(context, archive, store)?;
    // A corrupt name stops every prune, so it must be removable.
    if matches!(archive.named_point(name), Ok(None)) {
        let message = format!("the archive has no restore point named {name}");
        return Err(Failure::new(Code::NotFound, message).remedy(advice!(
            "list the names with ",
            crate::runtime::error::suggest::list_points()
        )));
    }
    archive.remove_name(name)?;
    context.info(format!(
        "Removed the name {name:?}. The next prune may delete the backup that had this name."
    ));
    Ok(())
}
