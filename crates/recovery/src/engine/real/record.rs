//! Stores the command line of a recovery, so that its ID alone resumes it or rolls it back.
//!
//! A record names commands to run, so only its owner uses it. It contains no secrets.

use crate::engine::{Goal, RecoverOptions};
use crate::member::BackupLabel;
use clap::{Args, Command, FromArgMatches};
use rekindle_ops::access::arguments::ToArgs;
use rekindle_ops::backup::init::DEFAULT_CONFIG_PATH;
use rekindle_ops::runtime::context::Context;
use rekindle_ops::runtime::error::Failure;
use rekindle_os::directory::Owner;
use rekindle_os::fs::{Durability, read_bounded, write_atomic_as};
use rekindle_protocol::exit::Code;
use serde::{Deserialize, Serialize};
use std::fs::File;
use std::os::unix::fs::{DirBuilderExt, MetadataExt};
use std::path::{Path, PathBuf};

/// What a later run needs to know about a recovery.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Record {
    /// The configuration file, and the name of the cluster in it.
    config: Option<(PathBuf, String)>,
    /// The arguments of `recover`. They select the restore point exactly, once it is chosen.
    args: Vec<String>,
    /// The source and the restore point as the user gave them.
    given_source: Vec<String>,
    /// The label of the backup, once it is chosen.
    source_label: Option<BackupLabel>,
    /// Whether the cluster served requests before the recovery.
    was_serving: bool,
    /// Whether all data gets a revision bump by default. Version 0.4 and earlier do not write it.
    #[serde(default)]
    bumps_all_data: bool,
}

/// Completes a command that has only the ID of a recovery. A command that describes the hosts
/// itself stays as it is. Returns `None` if the recovery was not started by this user on this host.
pub(crate) fn recall(
    context: &Context,
    given: &RecoverOptions,
) -> Result<Option<(Context, Goal)>, Failure> {
    let Some(record) = given.interrupted.id.as_deref().and_then(|id| read(context, id)) else {
        return Ok(None);
    };
    let recorded = Goal {
        was_serving: record.was_serving,
        bumps_only_kubernetes: !record.bumps_all_data,
        ..Goal::default()
    };
    let config = absolute_config(context);
    let is_default = config.as_ref().is_none_or(|(path, _)| path == Path::new(DEFAULT_CONFIG_PATH));
    let source = given_source(given);
    if !given.hosts.targets.is_empty()
        || !given.member.suggested_flags().is_empty()
        || !(is_default || config == record.config)
        || !(source.is_empty() || source == record.given_source)
    {
        return Ok(Some((context.clone(), Goal { options: given.clone(), ..recorded })));
    }
    let words = [given.access_flags(), given.host_flags(), given.policy_flags()].concat();
    let command = Command::new("recover").no_binary_name(true).args_override_self(true);
    let mut options = RecoverOptions::augment_args(command)
        .try_get_matches_from(record.args.iter().chain(&words))
        .and_then(|matches| RecoverOptions::from_arg_matches(&matches))
        .map_err(|error| {
            let message =
                format!("cannot use the stored options of this recovery: {}", error.kind());
            Failure::new(Code::Usage, message).remedy("run the original command with --resume")
        })?;
    options.interrupted = given.interrupted.clone();
    options.interrupted.source_label = record.source_label;
    options.yes = given.yes;
    options.data.from = given.data.from.clone().or(options.data.from);
    if given.interrupted.rollback {
        // The user agreed to replace the old cluster, but not yet the recovered one.
        options.allow_healthy_cluster = given.allow_healthy_cluster;
        options.data.accept_loss = given.data.accept_loss;
    }
    // Secrets and pipes have no flags to pass on.
    options.connect.user = given.connect.user.clone().or(options.connect.user);
    options.connect.password.clone_from(&given.connect.password);
    if !given.keys.identities.is_empty() {
        options.keys = given.keys.clone();
    }
    let context = match &record.config {
        Some((path, cluster)) => context.with_config(path, Some(cluster))?,
        None => context.without_config(),
    };
    Ok(Some((context, Goal { options, is_recalled: true, ..recorded })))
}

/// Stores the record of `goal`, which the user gave as `given`. A failure is only a warning, because the
/// original command with `--resume` still works.
pub(super) fn store(context: &Context, goal: &Goal, given: &RecoverOptions) -> bool {
    let Some(path) = path(context, &goal.id) else { return false };
    let earlier = read(context, &goal.id).filter(|_| goal.is_recalled);
    let options = &goal.options;
    let mut args = [options.access_flags(), options.host_flags(), options.policy_flags()].concat();
    args.extend(options.point.suggested_flags());
    args.extend(options.data.from.iter().map(|from| format!("--from={from}")));
    args.extend(options.source.as_deref().map(absolute_location));
    let record = Record {
        config: absolute_config(context),
        args,
        source_label: options.interrupted.source_label.clone(),
        was_serving: goal.was_serving,
        bumps_all_data: !goal.bumps_only_kubernetes,
        given_source: earlier.map_or_else(|| given_source(given), |it| it.given_source),
    };
    let warn = |error: &std::io::Error| {
        context.warn(format!(
            "cannot store the options of this recovery ({error}). To resume it or roll it back, \
             repeat all flags"
        ));
    };
    write(&path, &record).inspect_err(warn).is_ok()
}

/// Removes the record of a recovery that left nothing to resume or roll back.
pub(super) fn remove(context: &Context, id: &str) {
    if let Some(path) = path(context, id) {
        let _ = std::fs::remove_file(path);
    }
}

fn given_source(options: &RecoverOptions) -> Vec<String> {
    let source = options.source.as_deref().map(absolute_location);
    source.into_iter().chain(options.point.suggested_flags()).collect()
}

fn absolute_location(location: &Path) -> String {
    let text = location.to_string_lossy();
    if text.contains("://") { text.into_owned() } else { crate::advice::flags::absolute(location) }
}

fn absolute_config(context: &Context) -> Option<(PathBuf, String)> {
    let path = std::path::absolute(context.config()?.1).ok()?;
    Some((path, context.cluster()?.name.clone()))
}

fn path(context: &Context, id: &str) -> Option<PathBuf> {
    let variable = |name| std::env::var_os(name).map(PathBuf::from).filter(|it| it.is_absolute());
    let own = variable("XDG_STATE_HOME").or_else(|| Some(variable("HOME")?.join(".local/state")));
    let state = own.map(|state| state.join("rekindle")).or_else(|| context.state_dir());
    // Unit tests share one home directory.
    let state = state.filter(|_| !id.contains('/') && !cfg!(test))?;
    Some(state.join(format!("recoveries/{id}.json")))
}

fn read(context: &Context, id: &str) -> Option<Record> {
    let file = File::open(path(context, id)?).ok()?;
    let is_own = file.metadata().ok()?.uid() == rustix::process::geteuid().as_raw();
    let bytes = read_bounded(file).ok().filter(|_| is_own)?;
    serde_json::from_slice(&bytes).ok()
}

fn write(path: &Path, record: &Record) -> std::io::Result<()> {
    let directory = path.parent().unwrap_or(path);
    std::fs::DirBuilder::new().recursive(true).mode(0o700).create(directory)?;
    write_atomic_as(
        Owner::Creator,
        path,
        &serde_json::to_vec_pretty(record)?,
        0o600,
        Durability::Synced,
    )
}
