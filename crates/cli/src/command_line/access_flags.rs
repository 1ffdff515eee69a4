//! Repeats this process's access flags in the commands that it suggests, so that they reach the
//! same cluster and storage.

use super::old_versions::is_withheld;
use clap::Command;
use rekindle_os::command::ShellCommand;

/// Flags that say how to reach a cluster, a store or a key. Flags that hold a secret are absent.
const ACCESS_FLAGS: [&str; 17] = [
    "--config",
    "--config-cluster",
    "--endpoints",
    "--cacert",
    "--cert",
    "--key",
    "--user",
    "--insecure-skip-tls-verify",
    "--endpoint-url",
    "--region",
    "--virtual-host-style",
    "--store-cacert",
    "--old-versions",
    "--versions-before",
    "--identity",
    "--signing-key",
    "--local-etcd",
];

/// Adds the access flags in `arguments` that a suggested command accepts and does not have yet.
pub(super) fn add(mut root: Command, command: ShellCommand, arguments: &[String]) -> ShellCommand {
    root.build();
    let words = command.words();
    let (mut target, mut names) = (&root, Vec::new());
    for word in words.iter().skip(1) {
        let Some(subcommand) = target.find_subcommand(word) else { break };
        target = subcommand;
        names.push(subcommand.get_name());
    }
    let names = names.join(" ");
    let repeat = |(index, argument): (usize, &String)| {
        let (name, attached) = match argument.split_once('=') {
            Some((name, value)) => (name, Some(value)),
            None => (argument.as_str(), None),
        };
        if !ACCESS_FLAGS.contains(&name)
            || is_withheld(&names, name)
            || words.iter().any(|word| word == name)
        {
            return None;
        }
        let flag = target.get_arguments().find(|flag| flag.get_long() == name.get(2..))?;
        let takes_next = flag.get_action().takes_values() && !flag.is_require_equals_set();
        let next = arguments.get(index + 1).filter(|_| takes_next).map(String::as_str);
        match attached.or(next) {
            None => Some(name.to_owned()),
            // Without the password, the command asks for it.
            Some(user) if name == "--user" => Some(format!("{name}={}", user.split(':').next()?)),
            // The URL may contain credentials.
            Some(url) if url.contains("://") && url.contains('@') => None,
            Some(value) => Some(format!("{name}={value}")),
        }
    };
    command.args(arguments.iter().enumerate().filter_map(repeat))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::command_line::definition;

    #[test]
    fn repeats_accepted_flags_without_secrets() {
        let given = "restore a --identity k --endpoint-url=http://s --virtual-host-style --yes \
                     --endpoints e:1 --user root:secret --password secret";
        let given: Vec<_> = given.split_whitespace().map(str::to_owned).collect();
        let suggest = |subcommand| {
            add(definition(), ShellCommand::rekindle(subcommand).arg("a"), &given).to_string()
        };
        assert_eq!(
            suggest("archive verify"),
            "rekindle archive verify a --identity=k --endpoint-url=http://s --virtual-host-style"
        );
        assert!(suggest("save").ends_with(" --endpoints=e:1 --user=root"), "{}", suggest("save"));
    }
}
