//! Finds and reads the end of etcd's log: in the journal, of a pod or a container, or of a start command.

use crate::host::command;
use crate::host::unit::words;
use crate::host::{ServiceManager, StartCommand, current_manifest_path, systemd};
use rekindle_ops::local_etcd::manifest::pod::{Metadata, Pod};
use rekindle_ops::local_etcd::programs::file_name;
use rustix::fs::OFlags;
use serde_json::Value;
use std::collections::BTreeMap;
use std::fs::File;
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::io::{self, Read, Seek, SeekFrom};
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, SystemTime};

/// How much is read of a log. The stacks of all threads can follow the fatal line.
const TAIL_BYTES: u64 = 128 << 10;
const TAIL_LINES: &str = "600";
const READ_TIMEOUT: Duration = Duration::from_secs(5);
const POD_LOGS: &str = "/var/log/pods";

#[derive(Debug, PartialEq, Eq)]
pub(super) enum Log {
    Journal(String),
    File(PathBuf),
    /// A file in the format of the container runtime interface.
    Pod(PathBuf),
    /// The words of the command that prints a container's log.
    Container(Vec<String>),
}

/// The places that may have the log of the etcd which `manager` starts.
pub(super) fn of(manager: &ServiceManager) -> Vec<Log> {
    match manager {
        ServiceManager::Systemd { unit } => {
            let files =
                systemd::load(unit).map(|unit| output_files(&unit.words())).unwrap_or_default();
            files.into_iter().chain([Log::Journal(unit.clone())]).collect()
        }
        ServiceManager::StaticPod { manifest } => Vec::from_iter(pod_log(manifest).map(Log::Pod)),
        ServiceManager::Pod { .. } => Vec::new(),
        ServiceManager::Command { start, .. } => {
            let is_own = |path: &PathBuf| {
                let user = rustix::process::geteuid().as_raw();
                path.symlink_metadata().is_ok_and(|file| file.uid() == user)
            };
            let mut logs = named_in(&StartCommand::read(start).0);
            logs.extend(Some(output_path(start)).filter(is_own).map(Log::File));
            logs
        }
    }
}

/// The file for the standard error of a start command. An etcd in the background keeps writing to it, so it gets
/// a name unless that output goes to a log that the command names.
pub(in crate::host) fn keep_output(start: &str) -> io::Result<File> {
    let text = StartCommand::read(start).0;
    let is_redirected =
        text.lines().any(|line| line.contains("2>&1") && !named_in(line).is_empty());
    if is_redirected || named_in(&text).iter().any(|log| !matches!(log, Log::File(_))) {
        return tempfile::tempfile();
    }
    let kept = tempfile::NamedTempFile::new()?.persist(output_path(start));
    Ok(kept.unwrap_or_else(|error| error.file.into_file()))
}

fn output_path(start: &str) -> PathBuf {
    let hash = BuildHasherDefault::<DefaultHasher>::default().hash_one(start);
    std::env::temp_dir().join(format!("rekindle-start-{hash:016x}.log"))
}

/// The logs that shell code names.
fn named_in(code: &str) -> Vec<Log> {
    let code = with_paths(code).replace('>', " > ").replace("file://", " > ");
    let mut logs = Vec::new();
    let lines = code.lines().filter(|line| !line.trim_start().starts_with('#'));
    for command in lines.flat_map(|line| line.split([';', '&', '|'])) {
        let words: Vec<_> = words(command).collect();
        logs.extend(output_files(&words));
        logs.extend(words.split(|word| [">", "2"].contains(word)).next().and_then(log_of_command));
    }
    logs
}

/// Replaces the variables to which shell code assigns an absolute path.
fn with_paths(code: &str) -> String {
    /// Maximum length of a path, in bytes.
    const PATH_MAX: usize = 4096;
    // In reverse order, `$LOG_DIR` comes before `$LOG`.
    let expand = |text: &str, paths: &BTreeMap<&str, String>| {
        paths.iter().rev().fold(text.to_owned(), |text, (name, path)| {
            text.replace(&format!("${{{name}}}"), path).replace(&format!("${name}"), path)
        })
    };
    let mut paths = BTreeMap::new();
    for (name, value) in code.split([' ', '\t', '\n', ';']).filter_map(|it| it.split_once('=')) {
        let path = expand(value.trim_matches(['"', '\'']), &paths);
        if !name.is_empty() && path.starts_with('/') && !path.contains('$') && path.len() < PATH_MAX
        {
            paths.insert(name, path);
        }
    }
    expand(code, &paths)
}

/// The files to which a command line sends etcd's log.
fn output_files(words: &[&str]) -> Vec<Log> {
    let lists = words.windows(2).filter(|pair| [">", "--log-outputs"].contains(&pair[0]));
    let outputs = lists.flat_map(|pair| pair[1].split(','));
    let paths = outputs.filter(|path| path.starts_with('/') && !path.starts_with("/dev/"));
    paths.map(|path| Log::File(path.into())).collect()
}

/// The log of the unit or container that one command starts.
fn log_of_command(words: &[&str]) -> Option<Log> {
    const PROGRAMS: [&str; 5] = ["systemctl", "docker", "docker-compose", "podman", "nerdctl"];
    let words = &words[words.iter().position(|word| PROGRAMS.contains(&file_name(word)))?..];
    let verb = words.iter().position(|word| ["start", "restart", "up", "run"].contains(word))?;
    let name = match &words[verb..] {
        ["run", rest @ ..] => rest.windows(2).find(|pair| pair[0] == "--name")?[1],
        [_, .., last] if !last.starts_with('-') => last,
        _ => return None,
    };
    if file_name(words[0]) == "systemctl" {
        return Some(Log::Journal(name.to_owned()));
    }
    let mut command = words[..verb].to_vec();
    let is_compose = command.iter().any(|word| word.ends_with("compose"));
    command.extend(["logs", "--timestamps", "--tail", TAIL_LINES]);
    command.extend(is_compose.then_some("--no-log-prefix").into_iter().chain([name]));
    Some(Log::Container(command.into_iter().map(str::to_owned).collect()))
}

/// The newest log of the static pod. The kubelet writes it to `NAMESPACE_POD-NODE_UID/CONTAINER/RESTARTS.log`.
fn pod_log(manifest: &Path) -> Option<PathBuf> {
    let text = std::fs::read_to_string(current_manifest_path(manifest)).ok()?;
    let pod = Pod::parse(&text)?;
    let container = pod.resolve_component("etcd")?.name;
    let Metadata { name, namespace } = pod.metadata?;
    let prefix = format!("{}_{}-", namespace.as_deref().unwrap_or("default"), name?);
    let list = |path: &Path| path.read_dir().into_iter().flatten().flatten();
    let pods = list(Path::new(POD_LOGS))
        .filter(|it| it.file_name().to_string_lossy().starts_with(&prefix));
    let files = pods.flat_map(|pod| list(&pod.path().join(&container))).map(|file| file.path());
    let files = files.filter(|path| path.extension().is_some_and(|it| it == "log"));
    files.max_by_key(|path| path.metadata().and_then(|file| file.modified()).ok())
}

impl Log {
    /// The last lines, each with its time. The lines of a plain file all have the time of the last one.
    pub(super) fn read(&self) -> Option<Vec<(SystemTime, String)>> {
        let output = |program: &str, arguments: &[&str]| {
            let mut command = Command::new(program);
            command.args(arguments);
            command::run(command, program, READ_TIMEOUT).ok()
        };
        let timed = |line: &str, columns: usize| {
            let mut parts = line.splitn(columns, ' ');
            let at: jiff::Timestamp = parts.next()?.parse().ok()?;
            Some((at.into(), parts.nth(columns - 2)?.to_owned()))
        };
        Some(match self {
            Self::Journal(unit) => {
                let format = ["--all", "--output=json", "--output-fields=MESSAGE,PRIORITY,PACKAGE"];
                let selection = ["--boot", "--unit", unit, "--lines", TAIL_LINES];
                let text = output("journalctl", &[&format[..], &selection].concat())?;
                text.lines().filter_map(journal_line).collect()
            }
            Self::File(path) => {
                let (at, text) = tail(path).ok()?;
                text.lines().map(|line| (at, line.to_owned())).collect()
            }
            Self::Pod(path) => tail(path).ok()?.1.lines().filter_map(|it| timed(it, 4)).collect(),
            Self::Container(words) => {
                let mut arguments = vec!["-c", "exec \"$@\" 2>&1", "sh"];
                arguments.extend(words.iter().map(String::as_str));
                output("/bin/sh", &arguments)?.lines().filter_map(|it| timed(it, 2)).collect()
            }
        })
    }
}

fn journal_line(json: &str) -> Option<(SystemTime, String)> {
    let entry: Value = serde_json::from_str(json).ok()?;
    let microseconds = entry["__REALTIME_TIMESTAMP"].as_str()?.parse().ok()?;
    let at = SystemTime::UNIX_EPOCH.checked_add(Duration::from_micros(microseconds))?;
    let message = entry["MESSAGE"].as_str()?;
    // etcd 3.4 gives the journal its level and its package as fields.
    Some(match (entry["PACKAGE"].as_str(), entry["PRIORITY"].as_str()) {
        (Some(package), Some("2")) => (at, format!("C | {package}: {}", message.trim_end())),
        (Some(package), _) => (at, format!("I | {package}: {}", message.trim_end())),
        (None, _) => (at, message.to_owned()),
    })
}

/// The time of a file's last change, and its end. A pipe cannot seek, so it is not read.
fn tail(path: &Path) -> io::Result<(SystemTime, String)> {
    let flags = OFlags::NONBLOCK.bits().cast_signed();
    let mut file = File::options().read(true).custom_flags(flags).open(path)?;
    let (metadata, mut bytes) = (file.metadata()?, Vec::new());
    let length = metadata.len().min(TAIL_BYTES);
    file.seek(SeekFrom::Start(metadata.len() - length))?;
    file.take(length).read_to_end(&mut bytes)?;
    Ok((metadata.modified()?, String::from_utf8_lossy(&bytes).into_owned()))
}

#[cfg(test)]
mod tests {
    use super::*;

    const FATAL: &str = r#"{"level":"fatal","msg":"discovery failed","error":"no space"}"#;

    fn fatal_line(log: &[(SystemTime, String)]) -> (u64, String) {
        let line = super::super::fatal_line::find(log).unwrap();
        (line.at.duration_since(SystemTime::UNIX_EPOCH).unwrap().as_secs(), line.text)
    }

    #[test]
    fn the_logs_of_pods_and_containers_have_a_time_for_each_line() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let cat = ["cat".to_owned(), file.path().display().to_string()];
        for (log, columns) in
            [(Log::Pod(file.path().into()), " stderr F"), (Log::Container(cat.into()), "")]
        {
            let text =
                format!("of a cut line\n1970-01-01T01:00:07.000000123+01:00{columns} {FATAL}\n");
            std::fs::write(file.path(), text).unwrap();
            assert_eq!(fatal_line(&log.read().unwrap()), (7, "no space".to_owned()), "{log:?}");
        }
    }

    #[test]
    fn the_journal_has_the_level_in_the_message_or_in_a_field() {
        for mut entry in [
            serde_json::json!({"MESSAGE": FATAL, "PRIORITY": "6"}),
            serde_json::json!({"MESSAGE": "no space\n", "PRIORITY": "2", "PACKAGE": "etcdmain"}),
        ] {
            entry["__REALTIME_TIMESTAMP"] = "7000000".into();
            let line = journal_line(&entry.to_string()).unwrap();
            assert_eq!(fatal_line(&[line]), (7, "no space".to_owned()), "{entry}");
        }
    }

    #[test]
    fn a_start_command_names_its_log() {
        let container = |line: &str| Log::Container(line.split(' ').map(str::to_owned).collect());
        for (code, log) in [
            ("etcd >>/var/log/etcd.log 2>&1 </dev/null &", Log::File("/var/log/etcd.log".into())),
            ("L=/l; L_2=\"${L}/2\"\netcd >>\"$L_2\" 2>&1 &", Log::File("/l/2".into())),
            ("etcd --log-outputs=stderr,/l", Log::File("/l".into())),
            ("ctr task start -d --log-uri file:///l etcd", Log::File("/l".into())),
            ("sudo systemctl start etcd3 2>/dev/null", Log::Journal("etcd3".into())),
            (
                "docker rm e; docker run --name=e image",
                container("docker logs --timestamps --tail 600 e"),
            ),
            (
                "docker compose -f /c.yaml up -d e",
                container(
                    "docker compose -f /c.yaml logs --timestamps --tail 600 --no-log-prefix e",
                ),
            ),
        ] {
            assert_eq!(named_in(code), [log]);
        }
    }
}
