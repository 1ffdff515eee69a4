//! Reads a start command and its scripts, to tell whether its variables can reach etcd.

use super::command::{FILE_READERS, SCRIPT_BYTES_MAX, SCRIPT_DEPTH_MAX};
use super::unit::words;
use rekindle_ops::local_etcd::programs::{RUNTIMES, file_name};
use rekindle_os::exec::is_executable;
use std::path::Path;

/// The spellings of `initial-cluster-state` as a variable, a flag and a key.
const STATE_NAMES: [&str; 3] =
    ["ETCD_INITIAL_CLUSTER_STATE", "--initial-cluster-state", "initial-cluster-state:"];

/// The text of a start command, followed by that of the scripts and settings files that it names.
pub(crate) struct StartCommand(pub(super) String);

impl StartCommand {
    pub(crate) fn read(start: &str) -> Self {
        Self(with_files(start, SCRIPT_DEPTH_MAX).replace("\\\n", " "))
    }

    /// Whether the command calls a container runtime.
    pub(crate) fn uses_container(&self) -> bool {
        words(&self.0).map(file_name).any(is_runtime)
    }

    /// The part of the command that keeps the join settings from etcd, such as `docker start`. `None` if
    /// there is none, or if the command provides those settings itself.
    pub(crate) fn join_barrier(&self) -> Option<String> {
        let all: Vec<_> = words(&self.0).collect();
        let sets_state = |pair: &[&str]| STATE_NAMES.contains(&pair[0]) && pair[1] != "new";
        let is_expanded =
            |word: &&str| word.contains('$') && word.contains("ETCD_INITIAL_CLUSTER_STATE");
        if all.windows(2).any(sets_state) || all.iter().any(is_expanded) {
            return None;
        }
        let lines = self.0.lines().filter(|line| !line.trim_start().starts_with('#'));
        lines.flat_map(|line| line.split([';', '&', '|'])).find_map(barrier_in)
    }
}

fn is_runtime(program: &str) -> bool {
    RUNTIMES.contains(&program.trim_end_matches("-compose"))
}

/// The barrier in one simple command.
fn barrier_in(command: &str) -> Option<String> {
    let names: Vec<_> = words(command).map(file_name).collect();
    let clears = |pair: &[&str]| matches!(pair, ["env", "-i" | "-" | "--ignore-environment"]);
    if names.windows(2).any(clears) && command.to_lowercase().contains("etcd") {
        return Some("env -i".to_owned());
    }
    let mut rest = names.into_iter();
    let runtime = rest.find(|name| is_runtime(name))?;
    let verb = rest.find(|name| ["start", "restart", "run", "up", "exec"].contains(name))?;
    verb.ends_with("start").then(|| format!("{runtime}'s {verb} command"))
}

fn with_files(text: &str, depth: usize) -> String {
    let mut texts = vec![text.to_owned()];
    let mut reader = "";
    for word in words(text).filter(|_| depth > 0) {
        let path = Path::new(word);
        let is_small =
            path.metadata().is_ok_and(|file| file.is_file() && file.len() <= SCRIPT_BYTES_MAX);
        // Other files are not read: etcd's log repeats the settings of earlier starts.
        if is_small
            && (is_executable(path) || FILE_READERS.contains(&reader))
            && let Ok(script) = std::fs::read_to_string(path)
        {
            texts.push(with_files(&script, depth - 1));
        }
        // A shell's own options precede its script.
        if !word.starts_with('-') || word.starts_with("--") {
            reader = file_name(word);
        }
    }
    texts.join("\n")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn finds_what_keeps_the_join_settings_from_etcd() {
        let script = tempfile::NamedTempFile::new().unwrap();
        for (text, has_barrier) in [
            ("docker start etcd", true),
            ("sudo /opt/podman container restart etcd", true),
            ("docker-compose -f /opt/compose.yaml \\\n start etcd", true),
            ("ctr -n db task start -d etcd", true),
            ("setsid env -i etcd --initial-cluster-state=new &", true),
            ("env -i etcd --initial-cluster-state existing &", false),
            ("echo $ETCD_INITIAL_CLUSTER_STATE >/opt/state; docker start etcd", false),
            ("ETCD_INITIAL_CLUSTER_STATE=existing docker start etcd", false),
            ("systemctl start docker; docker compose up -d etcd", false),
            ("docker ps && systemctl start etcd", false),
            ("# true; docker start etcd\netcd &", false),
        ] {
            std::fs::write(&script, text).unwrap();
            for start in [text.to_owned(), format!("sh -e {}", script.path().display())] {
                let barrier = StartCommand::read(&start).join_barrier();
                assert_eq!(barrier.is_some(), has_barrier, "{text}");
            }
        }
    }
}
