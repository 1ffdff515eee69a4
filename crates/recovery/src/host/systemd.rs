//! Stops, configures and starts etcd's systemd unit. A drop-in blocks the start, because `mask`
//! does not work on a unit file in `/etc`.

use super::exec_start::{ExecStart, Launch};
use super::manifest::difference as lines_of;
use super::{Fault, Flags, Settings, WITHIN, at, command, of_variables, of_words, variable};
use std::collections::BTreeMap;
use std::io::Read;
use std::path::{Path, PathBuf};
use std::process::Command;

/// Directory for the administrator's units and drop-ins.
const UNITS: &str = "/etc/systemd/system";
/// Name of the drop-in that prevents the unit from starting.
const HELD: &str = "90-rekindle-held.conf";
/// Name of the drop-in that sets etcd's flags.
const SETTINGS: &str = "80-rekindle.conf";
/// Name of the saved copy of [`SETTINGS`], which systemd ignores. It is empty if that drop-in did
/// not exist.
const BEFORE: &str = "80-rekindle.conf.before";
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
const SCRIPT_MAX: u64 = 1 << 20;

/// `systemctl` accepts `etcd` for `etcd.service`, but systemd reads drop-ins only under the full name.
pub(super) fn full_name(unit: &str) -> String {
    match unit.rsplit_once('.') {
        Some((_, suffix)) if UNIT_TYPES.contains(&suffix) => unit.to_owned(),
        _ => format!("{unit}.service"),
    }
}

pub(super) fn stop(unit: &str) -> Result<(), Fault> {
    keep_before(&drop_in(unit, SETTINGS), &drop_in(unit, BEFORE))?;
    let path = drop_in(unit, HELD);
    let text = format!(
        "# Written by Rekindle. Prevents {unit} from starting while its data is being \
         replaced.\n[Unit]\nAssertPathExists=!{}\n",
        path.display()
    );
    write(&path, &text)?;
    systemctl(&["daemon-reload"])?;
    systemctl(&["stop", unit]).map(drop)
}

pub(super) fn start(unit: &str, settings: &Settings) -> Result<(), Fault> {
    if !settings.is_empty()
        && let Some(argv) = editable_argv(unit)?
    {
        write(&drop_in(unit, SETTINGS), &settings_text(&argv, settings))?;
    }
    remove(&drop_in(unit, HELD))?;
    systemctl(&["daemon-reload"])?;
    // The unit may have hit its start rate limit.
    let _ = systemctl(&["reset-failed", unit]);
    systemctl(&["start", "--no-block", unit]).map(drop)
}

/// The unit's command line, and how it runs etcd.
fn inspect(unit: &str) -> Result<(String, Launch), Fault> {
    let command = match ExecStart::parse(&show(unit, "ExecStart")?) {
        Ok(command) => command,
        Err(why) => return Ok((String::new(), Launch::Foreign(why))),
    };
    let mut launch = command.launch(script);
    if launch == Launch::Direct {
        if flags(unit).contains_key("config-file") {
            launch =
                Launch::Indirect("etcd uses --config-file, which makes it ignore all flags".into());
        } else if let Some(path) = overriding(&show(unit, "DropInPaths")?, read_or_empty) {
            launch = Launch::Indirect(format!(
                "drop-in {path} sets ExecStart and would override Rekindle's {SETTINGS}"
            ));
        }
    }
    Ok((command.argv, launch))
}

/// The command line to add settings to. `None` if etcd would not get them, which a member with data does not need.
fn editable_argv(unit: &str) -> Result<Option<String>, Fault> {
    match inspect(unit)? {
        (argv, Launch::Direct) => Ok(Some(argv)),
        (_, Launch::Indirect(_)) => Ok(None),
        (_, Launch::Foreign(why)) => Err(unsupported(unit, &why)),
    }
}

pub(super) fn ensure_takes_settings(unit: &str) -> Result<(), Fault> {
    match inspect(unit)?.1 {
        Launch::Direct => Ok(()),
        Launch::Indirect(why) | Launch::Foreign(why) => Err(unsupported(unit, &why)),
    }
}

fn unsupported(unit: &str, why: &str) -> Fault {
    Fault::Unsupported(format!("cannot set etcd's flags in unit {unit}: {why}"))
}

/// The drop-in whose `ExecStart` would replace ours. systemd applies drop-ins in the order of their file names.
fn overriding(paths: &str, read: impl Fn(&str) -> String) -> Option<&str> {
    let is_later = |path: &&str| path.rsplit('/').next().is_some_and(|name| name > SETTINGS);
    let sets_command =
        |line: &str| line.split_once('=').is_some_and(|it| it.0.trim() == "ExecStart");
    paths.split_whitespace().filter(is_later).find(|path| read(path).lines().any(sets_command))
}

/// The text of an executable that starts with `#!`.
fn script(path: &str) -> Option<String> {
    let mut bytes = Vec::new();
    std::fs::File::open(path).ok()?.take(SCRIPT_MAX).read_to_end(&mut bytes).ok()?;
    bytes.starts_with(b"#!").then(|| String::from_utf8_lossy(&bytes).into_owned())
}

fn read_or_empty(path: &str) -> String {
    std::fs::read_to_string(path).unwrap_or_default()
}

pub(super) fn difference(unit: &str, settings: &Settings) -> Result<Vec<String>, Fault> {
    let Some(argv) = editable_argv(unit)? else { return Ok(Vec::new()) };
    let text = settings_text(&argv, settings);
    Ok(lines_of(&format!("ExecStart={argv}"), text.lines().last().unwrap_or_default()))
}

pub(super) fn is_to_run(unit: &str) -> Result<bool, Fault> {
    let state = show(unit, "ActiveState")?;
    Ok(["active", "activating", "reloading"].contains(&state.trim()))
}

/// A unit that crashed is `failed` or about to restart, so `inactive` means a deliberate stop
/// (systemd.unit(5)).
pub(super) fn is_stopped_by_hand(unit: &str) -> Result<bool, Fault> {
    Ok(show(unit, "ActiveState")?.trim() == "inactive")
}

/// etcd's flags from the unit's command line, environment and environment files.
pub(super) fn flags(unit: &str) -> Flags {
    let words = ["show", "--property=ExecStart,Environment,EnvironmentFiles", unit];
    let shown = systemctl(&words).unwrap_or_default();
    flags_of(&shown, read_or_empty)
}

/// Merges the flags. Environment files override the unit's environment, and the command line
/// overrides both.
fn flags_of(shown: &str, read: impl Fn(&str) -> String) -> Flags {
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
    let mut flags = of_variables(set.map(|(name, value)| (*name, *value)));
    let command = named("ExecStart").find_map(|shown| ExecStart::parse(shown).ok());
    let argv = command.map(|command| command.argv).unwrap_or_default();
    // A word that is one variable, such as Debian's `$DAEMON_ARGS`, can hold flags.
    let words = argv.split_whitespace().flat_map(|word| {
        let name = word.strip_prefix('$').map(|name| name.trim_matches(['{', '}']));
        name.and_then(|name| variables.get(name)).copied().unwrap_or(word).split_whitespace()
    });
    flags.extend(of_words(words));
    // Any other variable stays unknown; a configuration file counts wherever it is.
    flags.retain(|name, value| name == "config-file" || !value.contains('$'));
    flags
}

pub(super) fn give(unit: &str, directory: &Path) -> Result<(), Fault> {
    let (user, group) = (show(unit, "User")?, show(unit, "Group")?);
    let (user, group) = (user.trim(), group.trim());
    if user.is_empty() {
        return Ok(());
    }
    let mut command = Command::new("chown");
    // With an empty group, `chown` uses the user's login group.
    command.arg("-R").arg(format!("{user}:{group}")).arg(directory);
    let text = format!("chown -R {user}:{group} {}", directory.display());
    command::run(command, &text, WITHIN).map(drop)
}

/// Restores the settings drop-in to its original state.
pub(super) fn restore_settings(unit: &str) -> Result<(), Fault> {
    restore(&drop_in(unit, SETTINGS), &drop_in(unit, BEFORE))
}

/// Removes the temporary settings. An etcd with data ignores them, and the drop-in would hide later
/// changes to the unit.
pub(super) fn finish(unit: &str) -> Result<(), Fault> {
    if !is_unfinished(unit) {
        return Ok(());
    }
    restore_settings(unit)?;
    systemctl(&["daemon-reload"])?;
    remove(&drop_in(unit, BEFORE))
}

pub(super) fn let_go(unit: &str) -> Result<(), Fault> {
    remove(&drop_in(unit, HELD))?;
    finish(unit)
}

pub(super) fn is_unfinished(unit: &str) -> bool {
    drop_in(unit, BEFORE).exists()
}

/// Saves a copy of the settings drop-in. An existing copy is kept, because it predates all changes.
fn keep_before(settings: &Path, before: &Path) -> Result<(), Fault> {
    if before.exists() {
        return Ok(());
    }
    let text = match std::fs::read_to_string(settings) {
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => String::new(),
        text => text.map_err(at("reading", settings))?,
    };
    write(before, &text)
}

fn restore(settings: &Path, before: &Path) -> Result<(), Fault> {
    match std::fs::read_to_string(before) {
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(()),
        Err(error) => Err(at("reading", before)(error)),
        Ok(text) if text.is_empty() => remove(settings),
        Ok(text) => write(settings, &text),
    }
}

fn remove(path: &Path) -> Result<(), Fault> {
    match std::fs::remove_file(path) {
        Err(error) if error.kind() != std::io::ErrorKind::NotFound => {
            Err(at("removing", path)(error))
        }
        _ => Ok(()),
    }
}

/// Builds a drop-in that runs `argv` with `settings` replacing its flags. The matching variables
/// are unset, because etcd exits if a flag is also set in its environment (`pkg/flags/flag.go`).
fn settings_text(argv: &str, settings: &Settings) -> String {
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
    let unset: Vec<_> = settings.keys().map(|flag| variable(flag)).collect();
    format!(
        "# Written by Rekindle. Temporary etcd flags for a \
         recovery.\n[Service]\nUnsetEnvironment={}\nExecStart=\nExecStart={}\n",
        unset.join(" "),
        kept.join(" ")
    )
}

fn drop_in(unit: &str, name: &str) -> PathBuf {
    Path::new(UNITS).join(format!("{unit}.d")).join(name)
}

fn write(path: &Path, text: &str) -> Result<(), Fault> {
    let parent = path.parent().unwrap_or(Path::new(UNITS));
    std::fs::create_dir_all(parent).map_err(at("creating", parent))?;
    std::fs::write(path, text).map_err(at("writing", path))
}

fn show(unit: &str, property: &str) -> Result<String, Fault> {
    systemctl(&["show", &format!("--property={property}"), "--value", unit])
}

fn systemctl(words: &[&str]) -> Result<String, Fault> {
    let mut command = Command::new("systemctl");
    command.args(words);
    command::run(command, &format!("systemctl {}", words.join(" ")), WITHIN)
}

#[cfg(test)]
mod tests {
    use super::*;

    const SHOWN: &str = "{ path=/usr/bin/etcd ; argv[]=/usr/bin/etcd --name m1 --initial-cluster m1=http://a:1 \
                         --initial-cluster-state=new -v ; ignore_errors=no ; start_time=[n/a] }";

    #[test]
    fn what_it_was_to_be_comes_back() {
        let directory = tempfile::tempdir().unwrap();
        let (settings, before) = (directory.path().join(SETTINGS), directory.path().join(BEFORE));
        for was in [None, Some("was")] {
            if let Some(was) = was {
                write(&settings, was).unwrap();
            }
            keep_before(&settings, &before).unwrap();
            write(&settings, "is").unwrap();
            keep_before(&settings, &before).unwrap();
            restore(&settings, &before).unwrap();
            assert_eq!(std::fs::read_to_string(&settings).ok().as_deref(), was);
            remove(&before).unwrap();
            restore(&settings, &before).unwrap();
            assert_eq!(std::fs::read_to_string(&settings).ok().as_deref(), was);
        }
    }

    #[test]
    fn only_what_etcd_is_to_be_changes() {
        let settings = Settings::from([
            ("initial-cluster", "m1=http://[fe80::1%eth0]:1".to_owned()),
            ("initial-cluster-state", "existing".to_owned()),
        ]);
        let text = settings_text(&ExecStart::parse(SHOWN).unwrap().argv, &settings);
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
            let want = format!("{UNITS}/{want}.d/{SETTINGS}");
            assert_eq!(drop_in(&full_name(unit), SETTINGS), Path::new(&want));
        }
    }

    #[test]
    fn a_later_drop_in_with_a_command_overrides_ours() {
        let read = |path: &str| match path.ends_with("limits.conf") {
            true => "[Service]\nExecStartPre=/bin/true\n".to_owned(),
            false => "[Service]\nExecStart=\nExecStart=/usr/bin/etcd\n".to_owned(),
        };
        assert_eq!(overriding("/z/10-own.conf /z/80-rekindle.conf /z/limits.conf\n", read), None);
        assert_eq!(overriding("/a/override.conf\n", read), Some("/a/override.conf"));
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
            let flags = flags_of(&shown, |_| environment.to_owned());
            assert!(flags.contains_key("config-file"), "{arguments} {environment}");
        }
    }

    #[test]
    fn flags_are_read_of_command_line_environment_and_files() {
        let shown = format!(
            "ExecStart={SHOWN}\nEnvironment=ETCD_QUOTA_BACKEND_BYTES=5 X=1 \"ETCD_NAME=other\" ETCD_WAL_DIR=$X\n\
             EnvironmentFiles=/etc/default/etcd (ignore_errors=yes)\nEnvironmentFiles=/none (ignore_errors=yes)\n"
        );
        let read = |path: &str| match path {
            "/etc/default/etcd" => {
                "# ETCD_X=1\nETCD_DATA_DIR=\"/d\"\nETCD_QUOTA_BACKEND_BYTES=6".to_owned()
            }
            _ => String::new(),
        };
        let found = flags_of(&shown, read);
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
