//! Stops, configures and starts etcd's systemd unit. A drop-in blocks the start, because `mask`
//! does not work on a unit file in `/etc`.

use super::exec_start::{ExecStart, LaunchKind};
use super::{
    Flags, HostError, START_STOP_TIMEOUT, StartSettings, command, env_var_name, flags_from_args,
    flags_from_env, io_error,
};
use rekindle_config::static_pod::diff_lines as lines_of;
use std::collections::BTreeMap;
use std::io::Read;
use std::path::{Path, PathBuf};
use std::process::Command;

/// Directory for the administrator's units and drop-ins.
const UNIT_DIR: &str = "/etc/systemd/system";
/// Name of the drop-in that prevents the unit from starting.
const HOLD_DROP_IN: &str = "90-rekindle-held.conf";
/// Name of the drop-in that sets etcd's flags.
const SETTINGS_DROP_IN: &str = "80-rekindle.conf";
/// Name of the saved copy of [`SETTINGS_DROP_IN`], which systemd ignores. It is empty if that drop-in did
/// not exist.
const SAVED_DROP_IN: &str = "80-rekindle.conf.before";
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
    if !settings.is_empty()
        && let Some(argv) = editable_argv(unit)?
    {
        write(&drop_in(unit, SETTINGS_DROP_IN), &settings_text(&argv, settings))?;
    }
    remove_if_exists(&drop_in(unit, HOLD_DROP_IN))?;
    systemctl(&["daemon-reload"])?;
    // The unit may have hit its start rate limit.
    let _ = systemctl(&["reset-failed", unit]);
    systemctl(&["start", "--no-block", unit]).map(drop)
}

/// The unit's command line, and how it runs etcd.
fn inspect(unit: &str) -> Result<(String, LaunchKind), HostError> {
    let command = match ExecStart::parse(&show_property(unit, "ExecStart")?) {
        Ok(command) => command,
        Err(why) => return Ok((String::new(), LaunchKind::Foreign(why))),
    };
    let mut launch = command.classify(read_script);
    if launch == LaunchKind::Direct {
        if flags(unit).contains_key("config-file") {
            launch = LaunchKind::Indirect(
                "etcd uses --config-file, which makes it ignore all flags".into(),
            );
        } else if let Some(path) =
            overriding_drop_in(&show_property(unit, "DropInPaths")?, read_or_empty)
        {
            launch = LaunchKind::Indirect(format!(
                "drop-in {path} sets ExecStart and would override Rekindle's {SETTINGS_DROP_IN}"
            ));
        }
    }
    Ok((command.argv, launch))
}

/// The command line to add settings to. `None` if added settings would not reach etcd. That is not
/// an error, because a member with data does not need them.
fn editable_argv(unit: &str) -> Result<Option<String>, HostError> {
    match inspect(unit)? {
        (argv, LaunchKind::Direct) => Ok(Some(argv)),
        (_, LaunchKind::Indirect(_)) => Ok(None),
        (_, LaunchKind::Foreign(why)) => Err(unsupported(unit, &why)),
    }
}

pub(super) fn ensure_accepts_settings(unit: &str) -> Result<(), HostError> {
    match inspect(unit)?.1 {
        LaunchKind::Direct => Ok(()),
        LaunchKind::Indirect(why) | LaunchKind::Foreign(why) => Err(unsupported(unit, &why)),
    }
}

fn unsupported(unit: &str, why: &str) -> HostError {
    HostError::Unsupported(format!("cannot set etcd's flags in unit {unit}: {why}"))
}

/// The drop-in whose `ExecStart` would replace the one in Rekindle's drop-in. systemd applies
/// drop-ins in the order of their file names.
fn overriding_drop_in(paths: &str, read: impl Fn(&str) -> String) -> Option<&str> {
    let is_later =
        |path: &&str| path.rsplit('/').next().is_some_and(|name| name > SETTINGS_DROP_IN);
    let sets_command =
        |line: &str| line.split_once('=').is_some_and(|it| it.0.trim() == "ExecStart");
    paths.split_whitespace().filter(is_later).find(|path| read(path).lines().any(sets_command))
}

/// The text of an executable that starts with `#!`.
fn read_script(path: &str) -> Option<String> {
    let mut bytes = Vec::new();
    std::fs::File::open(path).ok()?.take(SCRIPT_BYTES_MAX).read_to_end(&mut bytes).ok()?;
    bytes.starts_with(b"#!").then(|| String::from_utf8_lossy(&bytes).into_owned())
}

fn read_or_empty(path: &str) -> String {
    std::fs::read_to_string(path).unwrap_or_default()
}

pub(super) fn settings_diff(
    unit: &str,
    settings: &StartSettings,
) -> Result<Vec<String>, HostError> {
    let Some(argv) = editable_argv(unit)? else { return Ok(Vec::new()) };
    let text = settings_text(&argv, settings);
    Ok(lines_of(&format!("ExecStart={argv}"), text.lines().last().unwrap_or_default()))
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

/// etcd's flags from the unit's command line, environment and environment files.
pub(super) fn flags(unit: &str) -> Flags {
    let words = ["show", "--property=ExecStart,Environment,EnvironmentFiles", unit];
    let shown = systemctl(&words).unwrap_or_default();
    merge_flags(&shown, read_or_empty)
}

/// Merges the flags. Environment files override the unit's environment, and the command line
/// overrides both.
fn merge_flags(shown: &str, read: impl Fn(&str) -> String) -> Flags {
    let named = |name: &'static str| {
        shown.lines().filter_map(move |line| line.strip_prefix(name)?.strip_prefix('='))
    };
    let own =
        named("Environment").flat_map(str::split_whitespace).map(|word| word.trim_matches('"'));
    let files: String = named("EnvironmentFiles")
        .filter_map(|file| Some(read(file.rsplit_once(" (")?.0) + "\n"))
        .collect();
    let variables = own.chain(files.lines()).filter_map(|line| line.trim().split_once('='));
    let variables: BTreeMap<_, _> =
        variables.map(|(name, value)| (name, value.trim_matches(['"', '\'']))).collect();
    // etcd ignores an empty variable.
    let set = variables.iter().filter(|(_, value)| !value.is_empty());
    let mut flags = flags_from_env(set.map(|(name, value)| (*name, *value)));
    let command = named("ExecStart").find_map(|shown| ExecStart::parse(shown).ok());
    let argv = command.map(|command| command.argv).unwrap_or_default();
    // A word that is one variable, such as Debian's `$DAEMON_ARGS`, can hold flags.
    let words = argv.split_whitespace().flat_map(|word| {
        let name = word.strip_prefix('$').map(|name| name.trim_matches(['{', '}']));
        name.and_then(|name| variables.get(name)).copied().unwrap_or(word).split_whitespace()
    });
    flags.extend(flags_from_args(words));
    // Any other variable stays unknown; a configuration file counts wherever it is.
    flags.retain(|name, value| name == "config-file" || !value.contains('$'));
    flags
}

pub(super) fn chown_to_etcd(unit: &str, directory: &Path) -> Result<(), HostError> {
    let (user, group) = (show_property(unit, "User")?, show_property(unit, "Group")?);
    let (user, group) = (user.trim(), group.trim());
    if user.is_empty() {
        return Ok(());
    }
    let mut command = Command::new("chown");
    // With an empty group, `chown` uses the user's login group.
    command.arg("-R").arg(format!("{user}:{group}")).arg(directory);
    let text = format!("chown -R {user}:{group} {}", directory.display());
    command::run(command, &text, START_STOP_TIMEOUT).map(drop)
}

/// Restores the settings drop-in to its original state.
pub(super) fn restore_settings(unit: &str) -> Result<(), HostError> {
    restore_original(&drop_in(unit, SETTINGS_DROP_IN), &drop_in(unit, SAVED_DROP_IN))
}

/// Removes the temporary settings. An etcd with data ignores them, and the drop-in would hide later
/// changes to the unit.
pub(super) fn finish(unit: &str) -> Result<(), HostError> {
    if !is_unfinished(unit) {
        return Ok(());
    }
    restore_settings(unit)?;
    systemctl(&["daemon-reload"])?;
    remove_if_exists(&drop_in(unit, SAVED_DROP_IN))
}

pub(super) fn unblock_start(unit: &str) -> Result<(), HostError> {
    remove_if_exists(&drop_in(unit, HOLD_DROP_IN))?;
    finish(unit)
}

pub(super) fn is_unfinished(unit: &str) -> bool {
    drop_in(unit, SAVED_DROP_IN).exists()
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
        Ok(text) if text.is_empty() => remove_if_exists(settings),
        Ok(text) => write(settings, &text),
    }
}

fn remove_if_exists(path: &Path) -> Result<(), HostError> {
    match std::fs::remove_file(path) {
        Err(error) if error.kind() != std::io::ErrorKind::NotFound => {
            Err(io_error("removing", path)(error))
        }
        _ => Ok(()),
    }
}

/// Builds a drop-in that runs `argv` with `settings` replacing its flags. The matching variables
/// are unset, because etcd exits if a flag is also set in its environment (`pkg/flags/flag.go`).
fn settings_text(argv: &str, settings: &StartSettings) -> String {
    let mut words = argv.split_whitespace().peekable();
    let mut kept = Vec::new();
    while let Some(word) = words.next() {
        let flag = word.trim_start_matches('-');
        let (name, value) =
            flag.split_once('=').map_or((flag, None), |(name, value)| (name, Some(value)));
        if !word.starts_with('-') || !settings.contains_key(name) {
            kept.push(word.replace('%', "%%"));
        } else if value.is_none() {
            words.next_if(|next| !next.starts_with('-'));
        }
    }
    kept.extend(
        settings.iter().map(|(flag, value)| format!("--{flag}={}", value.replace('%', "%%"))),
    );
    let unset: Vec<_> = settings.keys().map(|flag| env_var_name(flag)).collect();
    format!(
        "# Written by Rekindle. Temporary etcd flags for a \
         recovery.\n[Service]\nUnsetEnvironment={}\nExecStart=\nExecStart={}\n",
        unset.join(" "),
        kept.join(" ")
    )
}

fn drop_in(unit: &str, name: &str) -> PathBuf {
    Path::new(UNIT_DIR).join(format!("{unit}.d")).join(name)
}

fn write(path: &Path, text: &str) -> Result<(), HostError> {
    let parent = path.parent().unwrap_or(Path::new(UNIT_DIR));
    std::fs::create_dir_all(parent).map_err(io_error("creating", parent))?;
    std::fs::write(path, text).map_err(io_error("writing", path))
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

    const EXEC_START: &str = "{ path=/usr/bin/etcd ; argv[]=/usr/bin/etcd --name m1 --initial-cluster m1=http://a:1 \
                         --initial-cluster-state=new -v ; ignore_errors=no ; start_time=[n/a] }";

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
            remove_if_exists(&before).unwrap();
            restore_original(&settings, &before).unwrap();
            assert_eq!(std::fs::read_to_string(&settings).ok().as_deref(), was);
        }
    }

    #[test]
    fn drop_in_changes_only_the_given_flags() {
        let settings = StartSettings::from([
            ("initial-cluster", "m1=http://[fe80::1%eth0]:1".to_owned()),
            ("initial-cluster-state", "existing".to_owned()),
        ]);
        let text = settings_text(&ExecStart::parse(EXEC_START).unwrap().argv, &settings);
        let want = "[Service]\nUnsetEnvironment=ETCD_INITIAL_CLUSTER ETCD_INITIAL_CLUSTER_STATE\nExecStart=\n\
                    ExecStart=/usr/bin/etcd --name m1 -v --initial-cluster=m1=http://[fe80::1%%eth0]:1 \
                    --initial-cluster-state=existing\n";
        assert_eq!(text.split_once('\n').unwrap().1, want);
    }

    #[test]
    fn drop_ins_go_where_systemd_reads_them() {
        for (unit, want) in [
            ("etcd", "etcd.service"),
            ("etcd.service", "etcd.service"),
            ("etcd@main", "etcd@main.service"),
            ("etcd-3.5", "etcd-3.5.service"),
        ] {
            let want = format!("{UNIT_DIR}/{want}.d/{SETTINGS_DROP_IN}");
            assert_eq!(drop_in(&full_name(unit), SETTINGS_DROP_IN), Path::new(&want));
        }
    }

    #[test]
    fn a_later_drop_in_with_a_command_overrides_ours() {
        let read = |path: &str| match path.ends_with("limits.conf") {
            true => "[Service]\nExecStartPre=/bin/true\n".to_owned(),
            false => "[Service]\nExecStart=\nExecStart=/usr/bin/etcd\n".to_owned(),
        };
        assert_eq!(
            overriding_drop_in("/z/10-own.conf /z/80-rekindle.conf /z/limits.conf\n", read),
            None
        );
        assert_eq!(overriding_drop_in("/a/override.conf\n", read), Some("/a/override.conf"));
    }

    #[test]
    fn a_configuration_file_is_found_wherever_it_is_named() {
        for (arguments, environment) in [
            ("--config-file /c", ""),
            ("--config-file=${DIR}/c", ""),
            ("--name m1", "ETCD_CONFIG_FILE=/c"),
            ("$DAEMON_ARGS", "DAEMON_ARGS=\"--config-file /c\""),
        ] {
            let shown = format!(
                "ExecStart={{ path=/etcd ; argv[]=/etcd {arguments} ; ignore_errors=no }}\nEnvironmentFiles=/e (ignore_errors=no)\n"
            );
            let flags = merge_flags(&shown, |_| environment.to_owned());
            assert!(flags.contains_key("config-file"), "{arguments} {environment}");
        }
    }

    #[test]
    fn merges_flags_from_command_line_environment_and_files() {
        let shown = format!(
            "ExecStart={EXEC_START}\nEnvironment=ETCD_QUOTA_BACKEND_BYTES=5 X=1 \"ETCD_NAME=other\" ETCD_WAL_DIR=$X\n\
             EnvironmentFiles=/etc/default/etcd (ignore_errors=yes)\nEnvironmentFiles=/none (ignore_errors=yes)\n"
        );
        let read = |path: &str| match path {
            "/etc/default/etcd" => {
                "# ETCD_X=1\nETCD_DATA_DIR=\"/d\"\nETCD_QUOTA_BACKEND_BYTES=6".to_owned()
            }
            _ => String::new(),
        };
        let found = merge_flags(&shown, read);
        let want = [
            ("data-dir", "/d"),
            ("initial-cluster", "m1=http://a:1"),
            ("initial-cluster-state", "new"),
            ("name", "m1"),
            ("quota-backend-bytes", "6"),
            ("v", "true"),
        ];
        let found: Vec<_> = found.iter().map(|(name, value)| (&**name, &**value)).collect();
        assert_eq!(found, want);
    }
}
