//! Shortens a suggested command by what this host's configuration supplies. A word is left out only if the parser
//! would put it back, so the short form always means the same.

use super::default_config::CERTIFICATE_FLAGS;
use super::tokens::Invocation;
use super::{configured_archive, default_config, definition_for};
use clap::Command;
use rekindle_ops::access::cluster::{EnvLookup, etcdctl_var};
use rekindle_ops::runtime::configured;
use rekindle_os::command::ShellCommand;
use rekindle_protocol::suggestion::Argument;
use std::ffi::OsString;
use std::path::{Path, PathBuf};

const CONFIG_FLAGS: [&str; 2] = ["config", "config-cluster"];

/// A command line, after the configuration has completed it.
#[derive(PartialEq, Eq)]
struct Meaning {
    config: PathBuf,
    cluster: String,
    archives: Vec<String>,
    flags: Vec<(String, Option<OsString>)>,
    positionals: Vec<OsString>,
}

/// The shortest equivalent of `command`, for a shell with these default configurations and variables.
pub(super) fn shorten(command: &ShellCommand, paths: &[&str], env: EnvLookup<'_>) -> ShellCommand {
    let full = command.clone().into_argv();
    let is_own = full.first() == Some(&Argument::from("rekindle"));
    if !is_own || !paths.iter().any(|path| Path::new(path).exists()) {
        return command.clone();
    }
    let root = definition_for(&Vec::from_iter(full.iter().map(Argument::text)));
    let Some(wanted) = meaning(&root, &full, paths, env) else { return command.clone() };
    let is_set = |flag: &&str| etcdctl_var(env, &flag.to_uppercase()).is_some();
    let supplied = CERTIFICATE_FLAGS.into_iter().filter(is_set).chain(CONFIG_FLAGS);
    let plain = without_flags(&full, &supplied.collect::<Vec<_>>());
    let shortest =
        plain.iter().filter_map(|word| without_archive(word, &wanted.archives)).collect();
    let is_same = |words: &Vec<_>| meaning(&root, words, paths, env).as_ref() == Some(&wanted);
    let words = [shortest, plain].into_iter().find(is_same).unwrap_or(full);
    ShellCommand::rekindle("").inputs(words.into_iter().skip(1))
}

fn meaning(
    root: &Command,
    words: &[Argument],
    paths: &[&str],
    env: EnvLookup<'_>,
) -> Option<Meaning> {
    let words: Vec<_> = words.iter().map(|word| OsString::from(word.text())).collect();
    let mut invocation = Invocation::scan(root, &words).filter(Invocation::is_parsed)?;
    default_config::insert(&mut invocation, paths, env).ok()?;
    // A command that chooses its archive may choose another one.
    configured_archive::insert_archive(&mut invocation, None).ok().filter(Option::is_none)?;
    let path = PathBuf::from(invocation.value("config")?);
    let config = configured::read(&path).ok()?;
    let cluster = config.cluster(invocation.value("config-cluster").and_then(|it| it.to_str()))?;
    let flags = invocation.flags().filter(|(name, _)| !CONFIG_FLAGS.contains(name));
    let mut flags: Vec<_> =
        flags.map(|(name, value)| (name.to_owned(), value.map(OsString::from))).collect();
    // Only the order among the values of one flag has a meaning.
    flags.sort_by(|(left, _), (right, _)| left.cmp(right));
    Some(Meaning {
        config: path,
        cluster: cluster.name.clone(),
        archives: cluster.archives.iter().map(|archive| archive.place.clone()).collect(),
        flags,
        positionals: invocation.positionals.clone(),
    })
}

fn without_flags(words: &[Argument], names: &[&str]) -> Vec<Argument> {
    let mut kept = Vec::new();
    let mut words = words.iter();
    while let Some(word) = words.next() {
        let text = word.text();
        let flag = text.strip_prefix("--").and_then(|flag| flag.split('=').next());
        if !flag.is_some_and(|name| names.contains(&name)) {
            kept.push(word.clone());
        } else if !text.contains('=') {
            words.next();
        }
    }
    kept
}

/// `None` for an archive, and `@POINT` for one of its restore points.
fn without_archive(word: &Argument, archives: &[String]) -> Option<Argument> {
    let text = word.text();
    match archives.iter().find_map(|archive| text.strip_prefix(archive.as_str())) {
        Some("") => None,
        Some(point) if point.starts_with('@') => Some(point.to_owned().into()),
        _ => Some(word.clone()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_what_the_default_configuration_supplies_is_left_out() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let text = "clusters: [{name: own, endpoints: ['h:1'], archives: [{url: 's3://b/a'}]}]";
        std::fs::write(&file, text).unwrap();
        let path = file.path().to_str().unwrap();
        let short = |line: &str, variable: &str| {
            let words = line.split(' ').map(|word| word.replace("FILE", path));
            let env = |name: &str| (name == variable).then(|| "h:2".to_owned());
            let command = shorten(&ShellCommand::rekindle("").args(words), &[path], &env);
            command.words()[1..].join(" ").replace(path, "FILE")
        };
        for (line, expected) in [
            ("doctor --config FILE --config-cluster own", "doctor"),
            ("archive list s3://b/a --config=FILE", "archive list"),
            ("undo s3://b/a --namespace shop", "undo --namespace shop"),
            ("recover --all-members s3://b/a@7 --config FILE", "recover --all-members @7"),
            // Without the archive, `recover` would prefer the members' data.
            ("recover --all-members s3://b/a --config FILE", "recover --all-members s3://b/a"),
        ] {
            assert_eq!(short(line, ""), expected);
        }
        for line in [
            "doctor --config /other.yaml",
            "doctor --endpoints h:2 --config FILE",
            "save s3://b/a --config FILE",
            "restore s3://b/a@7",
            "archive list s3://b/other --config FILE",
        ] {
            assert_eq!(short(line, ""), line);
        }
        assert_eq!(short("doctor --config FILE", "ETCDCTL_ENDPOINTS"), "doctor --config FILE");

        let variables = [("ETCDCTL_ENDPOINTS", "h:1"), ("ETCDCTL_CERT", "/own")];
        let env = |name: &str| Some(variables.iter().find(|it| it.0 == name)?.1.to_owned());
        let full = |cert| ShellCommand::rekindle("recover").args([cert, "--yes", "--config", path]);
        assert_eq!(shorten(&full("--cert=/own"), &[path], &env).words()[1..], ["recover", "--yes"]);
        let other = full("--cert=/other");
        assert_eq!(shorten(&other, &[path], &env).words(), other.words());
    }
}
