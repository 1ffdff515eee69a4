//! Stops, configures and starts etcd's systemd unit. A drop-in blocks the start, because `mask`
//! does not work on a unit file in `/etc`.

use super::join::{JoinPlan, is_plain_value};
use super::unit::{PROPERTIES, Unit, is_isolator, is_missing};
use super::{HostError, START_STOP_TIMEOUT, StartSettings, command, edited_files, io_error};
use rekindle_ops::local_etcd::hold::{HOLD_DROP_IN, SAVED_DROP_IN, drop_in_dir};
use rekindle_ops::local_etcd::programs::file_name;
use rekindle_ops::local_etcd::properties::Properties;
use rekindle_ops::local_etcd::read_unit;
use rekindle_os::command::ShellCommand;
use rekindle_os::directory::Owner;
use rekindle_os::fs::{Durability, remove_if_exists, write_atomic_as};
use std::path::{Path, PathBuf};
use std::process::Command;

/// Name of the drop-in that passes settings to a joining member. systemd applies drop-ins in the order
/// of their names, and this one must be last.
const JOIN_DROP_IN: &str = "zzz-rekindle.conf";
/// Name of the environment file that [`JOIN_DROP_IN`] adds.
const JOIN_VARIABLES: &str = "zzz-rekindle.env";
/// Name of the record of the files that were edited for a joining member.
const JOIN_EDITS: &str = "zzz-rekindle.json";
/// Settings that etcd rejects in combination with `--initial-cluster`.
const DISCOVERY_FLAGS: [&str; 4] =
    ["discovery", "discovery-srv", "discovery-token", "discovery-endpoints"];
/// Name of the drop-in in which release 474910f sets etcd's flags. A resumed operation removes it.
/// [`SAVED_DROP_IN`] is its saved copy, which systemd ignores, and is empty if it did not exist.
const SETTINGS_DROP_IN: &str = "80-rekindle.conf";
/// The suffixes of unit names (systemd.unit(5)).
const UNIT_TYPES: [&str; 11] = [
    "automount",
    "device",
    "mount",
    "path",
    "scope",
    "service",
    "slice",
    "socket",
    "swap",
    "target",
    "timer",
];
/// Size limit of a script that is read, in bytes.
const SCRIPT_BYTES_MAX: u64 = 1 << 20;

/// The unit's name with its suffix. `systemctl` accepts `etcd` for `etcd.service`, but systemd
/// reads drop-ins only under the full name.
pub(super) fn full_name(unit: &str) -> String {
    match unit.rsplit_once('.') {
        Some((_, suffix)) if UNIT_TYPES.contains(&suffix) => unit.to_owned(),
        _ => format!("{unit}.service"),
    }
}

pub(super) fn stop(unit: &str) -> Result<(), HostError> {
    save_original(&drop_in(unit, SETTINGS_DROP_IN), &drop_in(unit, SAVED_DROP_IN))?;
    let path = drop_in(unit, HOLD_DROP_IN);
    let text = format!(
        "# Written by Rekindle. Prevents {unit} from starting while its data is being \
         replaced.\n[Unit]\nAssertPathExists=!{}\n",
        path.display()
    );
    write(&path, &text)?;
    systemctl(&["daemon-reload"])?;
    systemctl(&["stop", unit]).map(drop)
}

pub(super) fn start(unit: &str, settings: &StartSettings) -> Result<(), HostError> {
    if !settings.is_empty() {
        save_original(&drop_in(unit, SETTINGS_DROP_IN), &drop_in(unit, SAVED_DROP_IN))?;
        // An interrupted run may have left its own changes.
        restore_settings(unit)?;
        systemctl(&["daemon-reload"])?;
        apply(unit, &plan_join(unit, settings)?)?;
    }
    remove(&drop_in(unit, HOLD_DROP_IN))?;
    systemctl(&["daemon-reload"])?;
    // The unit may have hit its start rate limit.
    let _ = systemctl(&["reset-failed", unit]);
    // `start` would wait for the end of `RestartSec`.
    let state = systemctl(&["show", "--property=SubState", unit]).unwrap_or_default();
    let verb = if state.trim() == "SubState=auto-restart" { "restart" } else { "start" };
    systemctl(&[verb, "--no-block", unit]).map(drop)
}

fn apply(unit: &str, plan: &JoinPlan) -> Result<(), HostError> {
    let variables = drop_in(unit, JOIN_VARIABLES);
    write(&variables, &plan.variables)?;
    let text = format!(
        "# Written by Rekindle. Temporary settings of a member that joins its cluster.\n\
         [Service]\nEnvironmentFile=-{}\n{}",
        variables.display(),
        plan.directives
    );
    // The text can repeat the unit's command line and variables, which `systemctl show` also shows.
    write(&drop_in(unit, JOIN_DROP_IN), &text)?;
    edited_files::apply(&drop_in(unit, JOIN_EDITS), &plan.files)
}

pub(super) fn load(unit: &str) -> Result<Unit, HostError> {
    let shown = systemctl(&["show", &format!("--property={PROPERTIES}"), unit])?;
    let own = [JOIN_DROP_IN, JOIN_VARIABLES].map(|name| drop_in(unit, name));
    Ok(Unit::parse(&shown, |path| read_text(path).filter(|_| own.iter().all(|own| own != path))))
}

/// The contents of a regular file, unless it is large or not text.
fn read_text(path: &Path) -> Option<String> {
    path.metadata().ok().filter(|file| file.is_file() && file.len() <= SCRIPT_BYTES_MAX)?;
    std::fs::read_to_string(path).ok()
}

pub(super) fn ensure_startable(unit: &str, data_dir: &Path) -> Result<(), HostError> {
    load(unit)?.check(data_dir).map_err(|why| HostError::CannotStart { unit: unit.to_owned(), why })
}

pub(super) fn may_supply(unit: &str, path: &Path) -> bool {
    load(unit).ok().is_none_or(|unit| unit.may_supply(path))
}

/// A sentence with the unit's state and the result of its last run.
pub(super) fn describe_state(unit: &str) -> Option<String> {
    let shown = systemctl(&["show", "--property=ActiveState,SubState,Result", unit]).ok()?;
    format_state(unit, &Properties(shown))
}

fn format_state(unit: &str, shown: &Properties) -> Option<String> {
    let state = shown.get("ActiveState")?;
    let detail = shown.get("SubState").filter(|detail| *detail != state);
    let detail = detail.map(|detail| format!(" ({detail})")).unwrap_or_default();
    let result = shown.get("Result").unwrap_or("unknown");
    Some(format!("unit {unit} has state {state}{detail} and result {result}"))
}

/// Plans the changes that pass `settings` to the unit's etcd.
pub(super) fn plan_join(unit: &str, settings: &StartSettings) -> Result<JoinPlan, HostError> {
    let unsupported =
        |why| HostError::Unsupported(format!("cannot set etcd's flags in unit {unit}: {why}"));
    if let Some(value) = settings.values().find(|value| !is_plain_value(value)) {
        return Err(unsupported(format!("{value:?} contains special characters")));
    }
    let (definition, etcd) = (load(unit)?, read_unit(unit).ok());
    let is_set =
        |flag: &&str| etcd.as_ref().and_then(|it| it.flag(flag)).is_some_and(|it| !it.is_empty());
    let mut settings = settings.clone();
    let discovery = DISCOVERY_FLAGS.into_iter().filter(is_set);
    let plan = match etcd.as_ref().and_then(|etcd| etcd.config_file()) {
        Some(path) if definition.generates(path) => {
            Err(format!("the unit writes {} at each start", path.display()))
        }
        Some(path) => {
            settings.extend(discovery.map(|flag| (flag, String::new())));
            let text = read_text(path).ok_or_else(|| format!("cannot read {}", path.display()));
            text.and_then(|text| JoinPlan::for_config_file(path, &text, &settings))
        }
        None if *definition.last_drop_in > *JOIN_DROP_IN => Err(format!(
            "drop-in {} would override Rekindle's {JOIN_DROP_IN}",
            definition.last_drop_in
        )),
        None => {
            settings.extend(discovery.map(|flag| (flag, "''".to_owned())));
            JoinPlan::for_unit(&definition, &settings)
        }
    };
    plan.map_err(unsupported)
}

/// Why `settings` cannot be passed to the unit's etcd. `None` if they can, or if etcd may not start at all.
pub(super) fn settings_barrier(unit: &str, settings: &StartSettings) -> Option<String> {
    let Err(HostError::Unsupported(why)) = plan_join(unit, settings) else { return None };
    let definition = load(unit).ok()?;
    let can_start = match read_unit(unit) {
        Ok(etcd) => {
            etcd.config_file().is_none_or(|path| !is_missing(path) || definition.may_supply(path))
        }
        Err(_) => definition.words().iter().any(|word| is_isolator(file_name(word))),
    };
    can_start.then_some(why)
}

/// Whether the unit exists and is not running. False if there is no systemd.
pub(super) fn is_down(unit: &str) -> bool {
    is_loaded(unit) && should_be_running(unit).is_ok_and(|runs| !runs)
}

/// Whether the unit exists. False if there is no systemd.
pub(super) fn is_loaded(unit: &str) -> bool {
    show_property(unit, "LoadState").is_ok_and(|state| ["loaded", "masked"].contains(&state.trim()))
}

/// Restarts the unit unless it is stopped.
pub(super) fn restart_if_running(unit: &str) -> Result<(), HostError> {
    systemctl(&["try-restart", unit]).map(drop)
}

pub(super) fn should_be_running(unit: &str) -> Result<bool, HostError> {
    let state = show_property(unit, "ActiveState")?;
    Ok(["active", "activating", "reloading"].contains(&state.trim()))
}

/// Whether the unit was stopped deliberately, which the state `inactive` shows. A unit that crashed
/// is `failed` or about to restart (systemd.unit(5)).
pub(super) fn is_stopped_manually(unit: &str) -> Result<bool, HostError> {
    Ok(show_property(unit, "ActiveState")?.trim() == "inactive")
}

pub(super) fn chown_to_etcd(unit: &str, directory: &Path) -> Result<(), HostError> {
    let (user, group) = (show_property(unit, "User")?, show_property(unit, "Group")?);
    let (user, group) = (user.trim(), group.trim());
    // systemd itself changes the owner of a dynamic user's directories.
    if user.is_empty() || show_property(unit, "DynamicUser")?.trim() == "yes" {
        return Ok(());
    }
    let mut command = Command::new("chown");
    // With an empty group, `chown` uses the user's login group.
    command.arg("-R").arg(format!("{user}:{group}")).arg(directory);
    let text = ShellCommand::new("chown")
        .arg("-R")
        .arg(format!("{user}:{group}"))
        .location(directory.display())
        .to_string();
    command::run(command, &text, START_STOP_TIMEOUT).map(drop)
}

/// Restores the unit and the edited files to their original state.
pub(super) fn restore_settings(unit: &str) -> Result<(), HostError> {
    edited_files::restore(&drop_in(unit, JOIN_EDITS))?;
    remove(&drop_in(unit, JOIN_DROP_IN))?;
    remove(&drop_in(unit, JOIN_VARIABLES))?;
    restore_original(&drop_in(unit, SETTINGS_DROP_IN), &drop_in(unit, SAVED_DROP_IN))
}

/// Removes the temporary settings. An etcd with data ignores them, and the drop-in would hide later
/// changes to the unit.
pub(super) fn finish(unit: &str) -> Result<(), HostError> {
    if !drop_in(unit, SAVED_DROP_IN).exists() {
        return Ok(());
    }
    restore_settings(unit)?;
    systemctl(&["daemon-reload"])?;
    remove(&drop_in(unit, SAVED_DROP_IN))
}

pub(super) fn unblock_start(unit: &str) -> Result<(), HostError> {
    remove(&drop_in(unit, HOLD_DROP_IN))?;
    finish(unit)
}

/// Saves a copy of the settings drop-in. An existing copy is kept, because it predates all changes.
fn save_original(settings: &Path, before: &Path) -> Result<(), HostError> {
    if before.exists() {
        return Ok(());
    }
    let text = match std::fs::read_to_string(settings) {
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => String::new(),
        text => text.map_err(io_error("reading", settings))?,
    };
    write(before, &text)
}

fn restore_original(settings: &Path, before: &Path) -> Result<(), HostError> {
    match std::fs::read_to_string(before) {
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(()),
        Err(error) => Err(io_error("reading", before)(error)),
        Ok(text) if text.is_empty() => remove(settings),
        Ok(text) => write(settings, &text),
    }
}

fn remove(path: &Path) -> Result<(), HostError> {
    remove_if_exists(path).map_err(io_error("removing", path))
}

fn drop_in(unit: &str, name: &str) -> PathBuf {
    drop_in_dir(unit).join(name)
}

/// Writes durably: after a power loss, a unit without its hold or its settings could start empty.
fn write(path: &Path, text: &str) -> Result<(), HostError> {
    let parent = path.parent().unwrap_or(path);
    std::fs::create_dir_all(parent).map_err(io_error("creating", parent))?;
    write_atomic_as(Owner::Creator, path, text.as_bytes(), 0o644, Durability::Synced)
        .map_err(io_error("writing", path))
}

fn show_property(unit: &str, property: &str) -> Result<String, HostError> {
    systemctl(&["show", &format!("--property={property}"), "--value", unit])
}

fn systemctl(words: &[&str]) -> Result<String, HostError> {
    let mut command = Command::new("systemctl");
    command.args(words);
    command::run(command, &format!("systemctl {}", words.join(" ")), START_STOP_TIMEOUT)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn restores_original_drop_in() {
        let directory = tempfile::tempdir().unwrap();
        let (settings, before) =
            (directory.path().join(SETTINGS_DROP_IN), directory.path().join(SAVED_DROP_IN));
        for was in [None, Some("was")] {
            if let Some(was) = was {
                write(&settings, was).unwrap();
            }
            save_original(&settings, &before).unwrap();
            write(&settings, "is").unwrap();
            save_original(&settings, &before).unwrap();
            restore_original(&settings, &before).unwrap();
            assert_eq!(std::fs::read_to_string(&settings).ok().as_deref(), was);
            remove(&before).unwrap();
            restore_original(&settings, &before).unwrap();
            assert_eq!(std::fs::read_to_string(&settings).ok().as_deref(), was);
        }
    }

    #[test]
    fn state_includes_the_result() {
        for (shown, want) in [
            (
                "Result=resources\nActiveState=failed\nSubState=failed",
                Some("failed and result resources"),
            ),
            (
                "Result=exit-code\nActiveState=activating\nSubState=auto-restart",
                Some("activating (auto-restart) and result exit-code"),
            ),
            ("", None),
        ] {
            let want = want.map(|want| format!("unit a.service has state {want}"));
            assert_eq!(format_state("a.service", &Properties(shown.to_owned())), want);
        }
    }

    #[test]
    fn drop_ins_go_where_systemd_reads_them() {
        for (unit, want) in [
            ("etcd", "etcd.service"),
            ("etcd.service", "etcd.service"),
            ("etcd@main", "etcd@main.service"),
            ("etcd-3.5", "etcd-3.5.service"),
        ] {
            let want = format!("/etc/systemd/system/{want}.d/{SETTINGS_DROP_IN}");
            assert_eq!(drop_in(&full_name(unit), SETTINGS_DROP_IN), Path::new(&want));
        }
    }
}
