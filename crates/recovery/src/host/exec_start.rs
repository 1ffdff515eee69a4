//! Determines which program a unit's `ExecStart` runs, and whether appended flags reach etcd.

use super::is_etcd;
use std::path::Path;

/// Programs that execute the rest of their command line unchanged.
const LAUNCHERS: [&str; 8] =
    ["chrt", "env", "ionice", "nice", "numactl", "prlimit", "setpriv", "taskset"];
/// Programs that can run etcd in a way that cannot be edited safely.
const WRAPPERS: [&str; 9] =
    ["ash", "bash", "ctr", "dash", "docker", "nerdctl", "podman", "sh", "zsh"];

/// The one command of a unit.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct ExecStart {
    /// The executable.
    pub path: String,
    /// The command line, as `systemctl show` prints it: joined by spaces, and without the quotes of the unit file.
    pub argv: String,
}

/// How a unit runs etcd.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum LaunchKind {
    /// etcd receives the flags that a drop-in appends.
    Direct,
    /// etcd runs, but would not use appended flags; the text is the reason.
    Indirect(String),
    /// Another program runs; the text is the reason.
    Foreign(String),
}

impl ExecStart {
    /// Reads the value of a unit's `ExecStart` property. The error is the reason why there is not
    /// exactly one command.
    pub(super) fn parse(shown: &str) -> Result<Self, String> {
        let field = |name: &str, end: &str| {
            let (_, rest) = shown.split_once(name)?;
            rest.split_once(end).map(|(value, _)| value.to_owned())
        };
        match (field("path=", " ; "), field("argv[]=", " ; ignore_errors=")) {
            _ if shown.matches("argv[]=").count() > 1 => {
                Err("the unit has several ExecStart commands".into())
            }
            (Some(path), Some(argv)) => Ok(Self { path, argv }),
            _ => Err("the unit has no ExecStart, so it does not exist, is masked, or is not a \
                     service"
                .into()),
        }
    }

    /// Classifies the command. `script` returns the text of an executable that is a script.
    pub(super) fn classify(&self, script: impl Fn(&str) -> Option<String>) -> LaunchKind {
        let words: Vec<_> = self.argv.split(' ').collect();
        let program = file_name(&self.path);
        let etcd = match LAUNCHERS.contains(&program) {
            true => words.iter().position(|word| is_etcd(word)).map(|at| (words[at], at)),
            false => is_etcd(program).then_some((&*self.path, 0)),
        };
        let Some((path, at)) = etcd else {
            let is_wrapper = WRAPPERS.contains(&program) || LAUNCHERS.contains(&program);
            let names_etcd = |word: &&str| !word.starts_with('-') && word.contains("etcd");
            return match program.contains("etcd") || (is_wrapper && words.iter().any(names_etcd)) {
                true => LaunchKind::Indirect(format!("the unit starts etcd through {}", self.path)),
                false => {
                    LaunchKind::Foreign(format!("the unit runs {}, which is not etcd", self.path))
                }
            };
        };
        let passes_flags = |text: &str| {
            (text.contains("$@") || text.contains("${@}")) && !text.contains("config-file")
        };
        if script(path).is_some_and(|text| !passes_flags(&text)) {
            return LaunchKind::Indirect(format!("the unit starts etcd through the script {path}"));
        }
        match words.get(at + 1) {
            Some(command @ (&"gateway" | &"grpc-proxy")) => LaunchKind::Foreign(format!(
                "the unit runs `etcd {command}`, which is not a cluster member"
            )),
            _ if self.argv.contains(['"', '\'', '\\', ';'])
                || has_quoted_word(&words[at + 1..]) =>
            {
                LaunchKind::Indirect("the unit's command line has quoted arguments".to_owned())
            }
            _ => LaunchKind::Direct,
        }
    }
}

fn file_name(path: &str) -> &str {
    Path::new(path).file_name().and_then(|name| name.to_str()).unwrap_or_default()
}

/// Whether an argument was quoted in the unit file. etcd takes only flags and their values, so any
/// other word was an empty argument or part of one that contains a space.
fn has_quoted_word(arguments: &[&str]) -> bool {
    let mut expects_value = false;
    arguments.iter().any(|word| {
        let is_expected = word.starts_with(['-', '$']) || (expects_value && !word.is_empty());
        expects_value = word.starts_with('-') && !word.contains('=');
        !is_expected
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn commands_as_systemctl_shows_them_are_classified() {
        let script = |path: &str| match path {
            "/fixed/etcd" => Some("#!/bin/sh\nexec /usr/bin/etcd --name m1".to_owned()),
            "/passing/etcd" => Some("#!/bin/sh\nexec /usr/bin/etcd \"$@\"".to_owned()),
            _ => None,
        };
        for (argv, want) in [
            ("/usr/bin/etcd", "Direct"),
            ("/usr/bin/etcd $DAEMON_ARGS", "Direct"),
            ("/opt/etcd-v3.5.16 --name m1 --data-dir=/d", "Direct"),
            ("/usr/bin/ionice -c2 -n0 /usr/bin/etcd --name m1", "Direct"),
            ("/usr/bin/env DIR=/var/lib/etcd etcd", "Direct"),
            ("/passing/etcd", "Direct"),
            ("/fixed/etcd", "Indirect"),
            ("/bin/bash -c GOMAXPROCS=$(nproc) /usr/bin/etcd", "Indirect"),
            ("/usr/bin/docker run --name etcd quay.io/coreos/etcd:v3.5.16", "Indirect"),
            ("/usr/lib/coreos/etcd-wrapper $ETCD_OPTS", "Indirect"),
            ("/usr/bin/etcd --data-dir /var/lib/my etcd", "Indirect"),
            ("/usr/bin/etcd --wal-dir  --name m1", "Indirect"),
            ("/usr/bin/etcd grpc-proxy start", "Foreign"),
            ("/usr/local/bin/k3s server --etcd-snapshot-dir /backup/etcd", "Foreign"),
            ("/bin/sh -c k3s server --etcd-expose-metrics", "Foreign"),
        ] {
            let path = argv.split(' ').next().unwrap();
            let shown = format!("{{ path={path} ; argv[]={argv} ; ignore_errors=no ; pid=0 }}\n");
            let launch = ExecStart::parse(&shown).unwrap().classify(script);
            assert!(format!("{launch:?}").starts_with(want), "{argv}: {launch:?}");
            assert!(ExecStart::parse(&shown.repeat(2)).is_err());
        }
        assert!(ExecStart::parse("\n").is_err());
    }
}
