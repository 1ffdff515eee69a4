//! Runs external commands with a timeout.

use super::{Flags, HostError, StartSettings, env_var_name, forces_new_cluster};
use rekindle_os::exec::is_executable;
use std::fs::File;
use std::io::Read;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// Maximum number of bytes of a command's standard error to include in an error.
const STDERR_BYTES_MAX: u64 = 4096;
/// Size limit of a command's output, in bytes. A unit's command line and environment must fit.
const STDOUT_BYTES_MAX: u64 = 4 << 20;
/// Size limit of a file that is read as a script, in bytes.
pub(super) const SCRIPT_BYTES_MAX: u64 = 64 << 10;
/// Maximum depth of scripts that call other scripts.
pub(super) const SCRIPT_DEPTH_MAX: usize = 3;
/// The words after which a file holds commands or settings, even if it is not executable.
pub(super) const FILE_READERS: [&str; 7] =
    [".", "source", "sh", "bash", "dash", "--config-file", "--env-file"];

/// Runs a user's shell command, with `settings` as `ETCD_*` variables.
pub(super) fn run_shell(
    text: &str,
    settings: &StartSettings,
    timeout: Duration,
    stderr: std::io::Result<File>,
) -> Result<(), HostError> {
    let mut command = Command::new("/bin/sh");
    command.args(["-c", text]);
    for (flag, value) in settings {
        command.env(env_var_name(flag), value);
    }
    run_with(command, text, timeout, stderr).map(drop)
}

/// Whether a shell command, or a script that it names, gives etcd this flag without reading its
/// variable. etcd exits if it gets both.
pub(crate) fn passes_flag(text: &str, flag: &str) -> bool {
    let is_script = |path: &&str| {
        std::fs::metadata(path).is_ok_and(|file| file.is_file() && file.len() <= SCRIPT_BYTES_MAX)
    };
    let paths = text.split_whitespace().map(|word| word.trim_matches(['\'', '"', ';']));
    let scripts = paths.filter(is_script).filter_map(|path| std::fs::read_to_string(path).ok());
    let texts: Vec<_> = scripts.chain([text.to_owned()]).collect();
    let has_word = |word: String| {
        let is_separator = |c: char| !c.is_ascii_alphanumeric() && c != '-' && c != '_';
        texts.iter().flat_map(|text| text.split(is_separator)).any(|found| found == word)
    };
    has_word(format!("--{flag}")) && !has_word(env_var_name(flag))
}

/// Where a start command turns on `force-new-cluster`: in its text, in a script or settings file that
/// it names, or in the environment that it inherits.
pub(crate) fn source_of_force_new_cluster(start: &str) -> Option<String> {
    let inherited = std::env::var(env_var_name("force-new-cluster"));
    find_force_new_cluster(start, "the start command", SCRIPT_DEPTH_MAX).or_else(|| {
        inherited.is_ok_and(|value| is_on(&value)).then(|| "Rekindle's environment".to_owned())
    })
}

fn is_on(value: &str) -> bool {
    forces_new_cluster(&Flags::from([("force-new-cluster".to_owned(), value.to_owned())]))
}

fn find_force_new_cluster(text: &str, source: &str, depth: usize) -> Option<String> {
    let lines = text.lines().filter(|line| !line.trim_start().starts_with('#'));
    let code = lines.map(|line| line.split(" #").next().unwrap_or(line));
    let code = code.collect::<Vec<_>>().join("\n").replace(['"', '\'', '\\'], "");
    let words = code.split(|c: char| c.is_whitespace() || ";&|(),".contains(c));
    let words: Vec<_> = words.filter(|word| !word.is_empty()).collect();
    let turns_on = |(at, word): (usize, &&str)| {
        // The setting may be the value of a variable, as in `FLAGS=--force-new-cluster`.
        let mut parts = word.split('=');
        let names = ["--force-new-cluster", "-force-new-cluster", "ETCD_FORCE_NEW_CLUSTER"];
        match parts.find(|part| names.contains(part)) {
            Some(name) => parts.next().map_or(name.starts_with('-'), is_on),
            None => *word == "force-new-cluster:" && words.get(at + 1).is_some_and(|it| is_on(it)),
        }
    };
    if words.iter().enumerate().any(turns_on) {
        return Some(source.to_owned());
    }
    let depth = depth.checked_sub(1)?;
    let words: Vec<_> = words.iter().flat_map(|word| word.split('=')).collect();
    // Other files are not read: etcd's log repeats the flags of earlier starts.
    std::iter::once(&"").chain(&words).zip(&words).find_map(|(before, word)| {
        let (path, reader) = (Path::new(word), before.rsplit('/').next()?);
        path.metadata().ok().filter(|file| file.is_file() && file.len() <= SCRIPT_BYTES_MAX)?;
        let is_read = is_executable(path) || FILE_READERS.contains(&reader);
        let text = is_read.then(|| std::fs::read_to_string(path).ok())??;
        find_force_new_cluster(&text, word, depth)
    })
}

/// Runs a command and returns its standard output. `text` names the command in errors.
pub(crate) fn run(command: Command, text: &str, timeout: Duration) -> Result<String, HostError> {
    run_with(command, text, timeout, tempfile::tempfile())
}

fn run_with(
    mut command: Command,
    text: &str,
    timeout: Duration,
    stderr: std::io::Result<File>,
) -> Result<String, HostError> {
    let fault = |why: String| HostError::Command { command: text.to_owned(), why, exit_code: None };
    let failed = |error: std::io::Error| fault(error.to_string());
    // Capture the output in files. A background process would keep a pipe open and block the read.
    let (mut stderr, mut printed) =
        (stderr.map_err(failed)?, tempfile::tempfile().map_err(failed)?);
    command.stdin(Stdio::null());
    command.stdout(printed.try_clone().map_err(failed)?);
    command.stderr(stderr.try_clone().map_err(failed)?);
    // A separate process group lets the command finish when the user presses Ctrl-C.
    let mut child = command.process_group(0).spawn().map_err(failed)?;
    let until = Instant::now() + timeout;
    let status = loop {
        match child.try_wait().map_err(failed)? {
            Some(status) => break status,
            None if Instant::now() >= until => {
                let _ = child.kill();
                let _ = child.wait();
                return Err(fault(format!("the command timed out after {} s", timeout.as_secs())));
            }
            None => std::thread::sleep(POLL_INTERVAL),
        }
    };
    if status.success() {
        return read_captured(&mut printed, STDOUT_BYTES_MAX).map_err(failed);
    }
    let stderr = read_captured(&mut stderr, STDERR_BYTES_MAX).map_err(failed)?;
    let stderr = stderr.trim();
    let why = if stderr.is_empty() { status.to_string() } else { format!("{status}: {stderr}") };
    Err(HostError::Command { command: text.to_owned(), why, exit_code: status.code() })
}

fn read_captured(file: &mut File, limit: u64) -> std::io::Result<String> {
    use std::io::{Seek, SeekFrom};
    file.seek(SeekFrom::Start(0))?;
    let mut bytes = Vec::new();
    file.take(limit).read_to_end(&mut bytes)?;
    Ok(String::from_utf8_lossy(&bytes).into_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn finds_the_flags_that_a_start_script_passes_itself() {
        let script = tempfile::NamedTempFile::new().unwrap();
        let passed = |text: &str| {
            std::fs::write(&script, text).unwrap();
            let command = format!("sh '{}'", script.path().display());
            ["initial-cluster", "initial-cluster-state"].map(|flag| passes_flag(&command, flag))
        };
        assert_eq!(passed("etcd --initial-cluster-state=existing &"), [false, true]);
        let moved = "list=$ETCD_INITIAL_CLUSTER; env -i etcd --initial-cluster $list &";
        assert_eq!(passed(moved), [false, false]);
        assert!(passes_flag("etcd --initial-cluster a=http://a:2380 &", "initial-cluster"));
    }

    #[test]
    fn finds_force_new_cluster_in_a_command_and_its_files() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let path = file.path().display().to_string();
        for (text, is_forced) in [
            ("etcd --force-new-cluster &", true),
            ("etcd -force-new-cluster=true\\\n --name a", true),
            ("FLAGS=\"--force-new-cluster\"; etcd $FLAGS", true),
            ("export ETCD_FORCE_NEW_CLUSTER='1'", true),
            ("force-new-cluster: true", true),
            ("force-new-cluster: false", false),
            ("etcd --force-new-cluster=false", false),
            ("ETCD_FORCE_NEW_CLUSTER=\"false\" etcd", false),
            ("unset ETCD_FORCE_NEW_CLUSTER", false),
            ("# etcd --force-new-cluster\netcd # --force-new-cluster", false),
            ("etcd --force-new-cluster-bump-amount=1", false),
        ] {
            assert_eq!(source_of_force_new_cluster(text).is_some(), is_forced, "{text}");
            std::fs::write(&file, text).unwrap();
            for start in [format!("/bin/sh '{path}'"), format!("etcd --config-file={path}")] {
                assert_eq!(source_of_force_new_cluster(&start), is_forced.then(|| path.clone()));
            }
            assert_eq!(source_of_force_new_cluster(&format!("etcd >> {path}")), None);
        }
    }

    #[test]
    fn command_gets_settings_and_reports_failure() {
        let settings = StartSettings::from([("initial-cluster-state", "existing".to_owned())]);
        let run = |text| run_shell(text, &settings, Duration::from_secs(20), tempfile::tempfile());
        run("test \"$ETCD_INITIAL_CLUSTER_STATE\" = existing").unwrap();
        let fault = run("echo broken >&2; exit 3").unwrap_err().to_string();
        assert!(fault.contains("broken") && fault.contains('3'), "{fault}");
        let fault = run_shell(
            "read x </dev/zero",
            &settings,
            Duration::from_millis(50),
            tempfile::tempfile(),
        )
        .unwrap_err();
        assert!(fault.to_string().contains("timed out"), "{fault}");
        // A background process does not delay the result.
        run("sleep 5 &").unwrap();
    }
}
