//! A systemd unit as it is written, and the checks that it can start etcd.

use super::{HostError, START_STOP_TIMEOUT, command, is_etcd};
use rekindle_os::exec::is_executable;
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::Command;

/// The properties that [`Unit::parse`] reads.
pub(super) const PROPERTIES: &str = "LoadState,ExecStart,EnvironmentFiles,FragmentPath,DropInPaths,\
    User,DynamicUser,RootDirectory,RootImage,RefuseManualStart,RefuseManualStop,\
    UnsetEnvironment,ExecStartPre";
/// Programs that run a script.
const SHELLS: [&str; 5] = ["ash", "bash", "dash", "sh", "zsh"];
/// Programs that execute the rest of their command line with the same environment.
const LAUNCHERS: [&str; 8] =
    ["chrt", "env", "ionice", "nice", "numactl", "prlimit", "setpriv", "taskset"];
/// Programs that do not pass their environment on.
pub(super) const ISOLATORS: [&str; 6] = ["ctr", "docker", "nerdctl", "podman", "rkt", "sudo"];
/// Words that are followed by a file with shell code or variables.
pub(super) const INCLUDES: [&str; 4] = [".", "source", "--env-file", "cat"];
/// Maximum number of scripts and included files that are read.
const SCRIPTS_MAX: usize = 32;

/// The definition of etcd's unit, without Rekindle's own drop-ins.
#[derive(Debug, Default)]
pub(super) struct Unit {
    properties: BTreeMap<String, String>,
    /// The executable of `ExecStart`.
    program: String,
    /// The number of `ExecStart` commands.
    commands: usize,
    /// The command line as `systemctl show` prints it: specifiers resolved, and without quotes.
    pub argv: String,
    /// The command line as it is written in the unit's files, if they are readable.
    pub exec_start: Option<String>,
    /// The `ExecStartPre` commands, as `systemctl show` prints them.
    preparations: String,
    /// The values of `Environment=`, as they are written.
    pub environment: Vec<String>,
    /// The text of each readable `EnvironmentFile=`.
    pub environment_files: BTreeMap<PathBuf, String>,
    /// The mandatory environment files that are missing.
    missing_files: Vec<String>,
    /// The text of the scripts that the command runs, and of the files that they include.
    pub scripts: BTreeMap<PathBuf, String>,
    /// The file name of the last drop-in that sets the command or an environment file.
    pub last_drop_in: String,
}

impl Unit {
    /// Parses the output of `systemctl show` for [`PROPERTIES`]. `read` returns the text of a file.
    pub(super) fn parse(shown: &str, read: impl Fn(&Path) -> Option<String>) -> Self {
        let mut unit = Self::default();
        for (name, value) in shown.lines().filter_map(|line| line.split_once('=')) {
            let field = |name, end| Some(value.split_once(name)?.1.split_once(end)?.0.to_owned());
            match (name, value.rsplit_once(" (")) {
                ("ExecStart", _) => {
                    unit.commands += value.matches("argv[]=").count();
                    unit.program = field("path=", " ; ").unwrap_or_default();
                    unit.argv = field("argv[]=", " ; ignore_errors=").unwrap_or_default();
                }
                ("ExecStartPre", _) => unit.preparations += value,
                ("EnvironmentFiles", Some((path, options))) => match read(Path::new(path)) {
                    Some(text) => _ = unit.environment_files.insert(path.into(), text),
                    None if options.contains("=no") && !path.contains(['*', '?', '[']) => {
                        unit.missing_files.push(path.to_owned());
                    }
                    None => {}
                },
                _ => _ = unit.properties.insert(name.to_owned(), value.to_owned()),
            }
        }
        let files = format!("{} {}", unit.property("FragmentPath"), unit.property("DropInPaths"));
        for path in files.split_whitespace() {
            unit.read_directives(path, &read(Path::new(path)).unwrap_or_default());
        }
        unit.read_scripts(&format!("{} {}", unit.program, unit.argv), &read);
        unit
    }

    fn read_directives(&mut self, path: &str, text: &str) {
        let lines = text.lines().map(str::trim).filter(|line| !line.starts_with(['#', ';']));
        let text = lines.collect::<Vec<_>>().join("\n").replace("\\\n", " ");
        for (name, value) in text.lines().filter_map(|line| line.split_once('=')) {
            let (name, value) = (name.trim(), value.trim().to_owned());
            if path.ends_with(".conf") && ["ExecStart", "EnvironmentFile"].contains(&name) {
                file_name(path).clone_into(&mut self.last_drop_in);
            }
            match name {
                "ExecStart" => self.exec_start = Some(value).filter(|it| !it.is_empty()),
                "Environment" if value.is_empty() => self.environment.clear(),
                "Environment" => self.environment.push(value),
                _ => {}
            }
        }
    }

    /// Reads the scripts and included files that `text` names by absolute path, recursively.
    fn read_scripts(&mut self, text: &str, read: &impl Fn(&Path) -> Option<String>) {
        let mut previous = "";
        for word in words(text) {
            let is_included = INCLUDES.contains(&previous) || SHELLS.contains(&file_name(previous));
            if word.starts_with('/')
                && self.scripts.len() < SCRIPTS_MAX
                && !self.scripts.contains_key(Path::new(word))
                && let Some(script) = read(Path::new(word))
                && (is_included || script.starts_with("#!"))
            {
                self.scripts.insert(word.into(), script.clone());
                self.read_scripts(&script, read);
            }
            if !word.starts_with('-') || INCLUDES.contains(&word) {
                previous = word;
            }
        }
    }

    /// The value of a property; empty if it is not set.
    pub(super) fn property(&self, name: &str) -> &str {
        self.properties.get(name).map_or("", String::as_str)
    }

    /// The words of the command line and of its scripts.
    pub(super) fn words(&self) -> Vec<&str> {
        std::iter::once(&self.argv).chain(self.scripts.values()).flat_map(|it| words(it)).collect()
    }

    /// Whether one of the unit's commands or scripts redirects its output to `path`.
    pub(super) fn generates(&self, path: &Path) -> bool {
        let forms = [">", "> ", "> \"", "tee "].map(|form| format!("{form}{}", path.display()));
        let mut texts = [&self.argv, &self.preparations].into_iter().chain(self.scripts.values());
        texts.any(|text| forms.iter().any(|form| text.contains(form)))
    }

    /// Fails with the reason if the unit cannot be stopped and started, or does not run a member.
    pub(super) fn check(&self) -> Result<(), String> {
        match self.property("LoadState") {
            "" | "loaded" => {}
            "not-found" => return Err("the unit does not exist".to_owned()),
            "masked" => return Err("the unit is masked".to_owned()),
            state => return Err(format!("systemd cannot load the unit ({state})")),
        }
        if self.commands != 1 {
            return Err(format!("the unit has {} ExecStart commands instead of 1", self.commands));
        }
        let mut refusals = ["RefuseManualStart", "RefuseManualStop"].into_iter();
        if let Some(name) = refusals.find(|name| self.property(name) == "yes") {
            return Err(format!("the unit sets {name}=yes"));
        }
        self.check_program()?;
        self.check_files()?;
        let user = self.property("User");
        let is_name = user.parse::<u32>().is_err() && self.property("DynamicUser") != "yes";
        match !user.is_empty() && is_name && is_unknown_user(user) {
            true => Err(format!("user {user} does not exist")),
            false => Ok(()),
        }
    }

    fn check_program(&self) -> Result<(), String> {
        let (program, words) = (file_name(&self.program), self.words());
        let is_proxy =
            |pair: &&[&str]| is_etcd(pair[0]) && ["gateway", "grpc-proxy"].contains(&pair[1]);
        if let Some(pair) = words.windows(2).find(is_proxy) {
            return Err(format!("the unit runs `etcd {}`, which is not a cluster member", pair[1]));
        }
        let is_wrapper = [&SHELLS[..], &LAUNCHERS, &ISOLATORS].concat().contains(&program)
            || self.scripts.contains_key(Path::new(&self.program));
        let names_etcd = |word: &&str| match is_wrapper {
            true => !word.starts_with('-') && word.to_lowercase().contains("etcd"),
            false => is_etcd(word) && is_executable(Path::new(word)),
        };
        match program.contains("etcd") || words.iter().any(names_etcd) {
            true => Ok(()),
            false => Err(format!("the unit runs {}, which is not etcd", self.program)),
        }
    }

    fn check_files(&self) -> Result<(), String> {
        if let Some(path) = self.missing_files.iter().find(|path| is_missing(path)) {
            return Err(format!("environment file {path} does not exist"));
        }
        if ["RootDirectory", "RootImage"].iter().any(|name| !self.property(name).is_empty()) {
            return Ok(());
        }
        let words = self.words();
        let is_on_host = !words.iter().any(|word| ISOLATORS.contains(&file_name(word)));
        let is_binary = |word: &&str| is_on_host && is_etcd(word) && word.contains("bin/");
        let wrapped: Vec<_> = words.into_iter().filter(is_binary).collect();
        let is_broken = |path: &&str| path.starts_with('/') && !is_executable(Path::new(path));
        // A script may try several locations.
        let wrapped = wrapped.first().copied().filter(|_| wrapped.iter().all(is_broken));
        if let Some(path) = Some(&*self.program).filter(is_broken).or(wrapped) {
            return Err(format!("{path} does not exist or is not executable"));
        }
        Ok(())
    }
}

/// The words of shell code outside comment lines, without quotes and operators.
pub(super) fn words(text: &str) -> impl Iterator<Item = &str> {
    let lines = text.lines().filter(|line| !line.trim_start().starts_with('#'));
    let is_separator = |c: char| c.is_whitespace() || "\"'`;&|()=\\".contains(c);
    lines.flat_map(move |line| line.split(is_separator)).filter(|word| !word.is_empty())
}

pub(super) fn file_name(path: &str) -> &str {
    path.rsplit('/').next().unwrap_or(path)
}

fn is_missing(path: &str) -> bool {
    Path::new(path).try_exists().is_ok_and(|exists| !exists)
}

/// Whether the system's user database certainly lacks this user.
fn is_unknown_user(user: &str) -> bool {
    let mut id = Command::new("id");
    id.args(["-u", "--", user]);
    let result = command::run(id, "id", START_STOP_TIMEOUT);
    matches!(result, Err(HostError::Command { why, .. }) if why.starts_with("exit status"))
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;

    /// A unit with this `ExecStart`, these further properties, and these files.
    pub(in crate::host) fn unit(command: &str, more: &str, files: &[(&str, &str)]) -> Unit {
        let (path, argv) = (command.split(' ').next().unwrap(), command.replace('"', ""));
        let shown = format!(
            "ExecStart={{ path={path} ; argv[]={argv} ; ignore_errors=no ; pid=0 }}\n\
             FragmentPath=/unit\n{more}"
        );
        let fragment = format!("[Service]\nExecStart={command}\n");
        Unit::parse(&shown, |path| {
            let mut all = files.iter().copied().chain([("/unit", &*fragment)]);
            all.find(|file| path == Path::new(file.0)).map(|file| file.1.to_owned())
        })
    }

    #[test]
    fn a_unit_that_cannot_start_etcd_is_refused() {
        let shell = "/bin/sh -c \"GOMAXPROCS=$(nproc) etcd\"";
        for (command, more, want) in [
            (shell, "LoadState=loaded\nUser=root", ""),
            (shell, "User=no-such-user\nDynamicUser=yes", ""),
            (shell, "EnvironmentFiles=/none (ignore_errors=yes)", ""),
            (shell, "EnvironmentFiles=/none (ignore_errors=no)", "/none does not exist"),
            (shell, "LoadState=masked", "masked"),
            (shell, "LoadState=not-found", "does not exist"),
            (shell, "User=no-such-user", "user no-such-user"),
            (shell, "RefuseManualStart=yes", "RefuseManualStart"),
            ("/none/etcd", "", "not executable"),
            ("/bin/sh -c /none/bin/etcd", "", "/none/bin/etcd"),
            ("/usr/bin/etcd grpc-proxy start", "", "not a cluster member"),
            ("/usr/local/bin/k3s server --etcd-snapshot-dir /backup/etcd", "", "is not etcd"),
            ("/bin/sh -c \"k3s server --etcd-expose-metrics\"", "", "is not etcd"),
        ] {
            let why = unit(command, more, &[]).check().err().unwrap_or_default();
            assert!(
                why.contains(want) && why.is_empty() == want.is_empty(),
                "{command} {more}: {why}"
            );
        }
    }
}
