//! Reads a start command and its scripts, to tell whether its variables can reach etcd.

use super::command::{FILE_READERS, SCRIPT_BYTES_MAX, SCRIPT_DEPTH_MAX};
use super::unit::{is_isolator, words};
use super::{env_var_name, is_etcd};
use rekindle_ops::local_etcd::programs::{RUNTIMES, file_name};
use rekindle_os::exec::is_executable;
use std::path::Path;

/// The settings with which an etcd without data joins a cluster.
const JOIN_FLAGS: [&str; 2] = ["initial-cluster", "initial-cluster-state"];
/// The words that run the next one with the same environment.
const PREFIXES: [&str; 5] = ["exec", "setsid", "nohup", "do", "then"];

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

    /// Why the join settings may not reach etcd. `None` if the command passes their variables on, or runs
    /// etcd in its own environment.
    pub(super) fn settings_barrier(&self) -> Option<String> {
        let lines = self.0.lines().filter(|line| !line.trim_start().starts_with('#'));
        let code = Vec::from_iter(lines).join("\n");
        let all: Vec<_> = words(&code).collect();
        // `rekindle reconfigure` supplies the settings itself.
        if all.contains(&"reconfigure") {
            return None;
        }
        let is_passed = |flag: &str| uses(&code, &env_var_name(flag)).any(|next| next != Some('='));
        let is_set = |flag: &str| {
            let spellings = [format!("--{flag}"), format!("{flag}:"), env_var_name(flag)];
            spellings.iter().any(|spelling| all.contains(&&**spelling))
        };
        if let Some(flag) = JOIN_FLAGS.into_iter().find(|flag| is_set(flag) && !is_passed(flag)) {
            return Some(format!("the start command sets {flag} itself"));
        }
        if JOIN_FLAGS.into_iter().any(is_passed) {
            return None;
        }
        let is_direct = code.split(['\n', ';', '&', '|']).any(runs_etcd)
            && !all
                .iter()
                .any(|word| word.ends_with("-config-file") || *word == "ETCD_CONFIG_FILE")
            && !all.iter().any(|word| is_isolator(file_name(word)))
            && !all.windows(2).any(clears_environment);
        (!is_direct).then(|| "the start command may not pass its variables to etcd".to_owned())
    }
}

/// The character after each occurrence of the variable `name`.
fn uses<'a>(code: &'a str, name: &'a str) -> impl Iterator<Item = Option<char>> + 'a {
    let next = code.split(name).skip(1).map(|rest| rest.chars().next());
    next.filter(|next| !next.is_some_and(|c| c.is_alphanumeric() || c == '_'))
}

fn is_runtime(program: &str) -> bool {
    RUNTIMES.contains(&program.trim_end_matches("-compose"))
}

/// Whether the program of one simple command is etcd.
fn runs_etcd(command: &str) -> bool {
    let is_prefix = |word: &&str| PREFIXES.contains(word) || word.contains('=');
    let program = command.split_whitespace().find(|word| !is_prefix(word));
    program.is_some_and(|program| is_etcd(program.trim_matches(['"', '\''])))
}

fn clears_environment(pair: &[&str]) -> bool {
    matches!((file_name(pair[0]), pair[1]), ("env", "-i" | "-" | "--ignore-environment"))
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
            ("env -i etcd --initial-cluster-state existing &", true),
            ("ETCD_INITIAL_CLUSTER=a=http://a:2380 etcd &", true),
            ("etcd --config-file /missing.yml &", true),
            ("docker run -e ETCD_INITIAL_CLUSTER -e ETCD_INITIAL_CLUSTER_STATE etcd", false),
            ("while true; do A=b /opt/etcd --initial-cluster-token t; done &", false),
            ("echo $ETCD_INITIAL_CLUSTER_STATE >/opt/state; docker start etcd", false),
            ("ETCD_INITIAL_CLUSTER_STATE=existing docker start etcd", true),
            ("systemctl start docker; docker compose up -d etcd", true),
            ("rekindle reconfigure --env-file e && docker start etcd", false),
            ("docker ps && systemctl start etcd", true),
            ("# true; docker start etcd\netcd &", false),
        ] {
            std::fs::write(&script, text).unwrap();
            for start in [text.to_owned(), format!("sh -e {}", script.path().display())] {
                let barrier = StartCommand::read(&start).settings_barrier();
                assert_eq!(barrier.is_some(), has_barrier, "{text}");
            }
        }
    }
}
