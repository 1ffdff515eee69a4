//! Decides when a command without `--config` uses this host's configuration.
//!
//! A command that repairs or inspects a cluster, or reads its backups, uses it unless its arguments, flags or
//! variables name another cluster or backup. `@POINT` alone always means the configured archive, except in a
//! command that writes to it.

use super::configured_archive::Omission;
use super::table::{Row, Trait};
use super::tokens::Invocation;
use crate::operator_node::operator_config;
use crate::terminal::Terminal;
use rekindle_config::{Cluster, Config};
use rekindle_ops::access::cluster::{DEFAULT_ENDPOINT, EnvLookup, etcdctl_var};
use rekindle_ops::backup::init::DEFAULT_CONFIG_PATH;
use rekindle_ops::inspect::browse::open::LIVE_SOURCE;
use rekindle_ops::local_etcd::{LOCAL_ETCD_VAR, is_configured_member};
use rekindle_ops::runtime::configured;
use rekindle_ops::runtime::context::Context;
use rekindle_ops::runtime::error::Failure;
use rekindle_os::advice::Advice;
use rekindle_os::url::canonical_address;
use std::ffi::OsStr;
use std::path::Path;
use std::sync::Arc;

/// Flags with which the user describes a cluster, a member or a store, which may be another one.
const OVERRIDING_FLAGS: [&str; 12] = [
    "cacert",
    "cert",
    "data-dir",
    "endpoint-url",
    "endpoints",
    "from-manifest",
    "local-etcd",
    "members",
    "name",
    "start-command",
    "unit",
    "user",
];
/// `ETCDCTL_*` variables that a configuration would override.
const ETCDCTL_VARIABLES: [&str; 4] = ["ENDPOINTS", "CACERT", "CERT", "USER"];
/// The flags whose variables keep their effect for the configured endpoints.
pub(super) const CERTIFICATE_FLAGS: [&str; 3] = ["cacert", "cert", "key"];
/// The usual endings of a snapshot's file name.
const SNAPSHOT_SUFFIXES: [&str; 6] = [".age", ".db", ".gz", ".snap", ".snapshot", ".zip"];
/// Other variables that may be meant for another cluster.
const VARIABLES: [&str; 2] = [LOCAL_ETCD_VAR, "REKINDLE_IDENTITY"];

/// The files in which this host's agent may have its configuration. Unit tests must not depend on those.
pub(crate) fn host_configs() -> Vec<&'static str> {
    let paths = [Some(DEFAULT_CONFIG_PATH), operator_config()];
    paths.into_iter().flatten().filter(|_| !cfg!(test)).collect()
}

/// Adds `--config` and `--config-cluster` for the first of `paths` that has a suitable cluster. Returns a note
/// that tells the user what was chosen.
///
/// # Errors
/// The command needs the configured archive, but the file is unusable, or a flag or variable may select another cluster.
pub(super) fn insert(
    invocation: &mut Invocation,
    paths: &[&str],
    env: EnvLookup<'_>,
) -> Result<Option<String>, Failure> {
    let (row, mut omission) = (Row::of(&invocation.command), Omission::of(invocation));
    let is_mistyped = omission.argument.is_some() && names_missing_file(invocation);
    if is_mistyped {
        omission = Omission::default();
    }
    if !applies(invocation, &omission) || env(LOCAL_ETCD_VAR).is_some_and(|which| which == "none") {
        return Ok(None);
    }
    let needs_file = !omission.is_empty() && !invocation.has_flag("resume");
    let flag = overriding_flag(invocation).filter(|_| omission.points.is_empty());
    let found = paths.iter().find_map(|path| {
        let config = configured::read(Path::new(path)).ok()?;
        Some((*path, choose_cluster(path, &config, invocation, &omission)?.clone()))
    });
    let Some((path, cluster)) = found else {
        let is_meant =
            flag.is_none() && (needs_file || named_backup(invocation, &omission).is_none());
        let existing = paths.iter().find(|path| Path::new(path).try_exists().unwrap_or(true));
        if existing.is_some() && is_mistyped && row.has(Trait::AcceptsAnyKey) {
            let how =
                "to list a prefix in the configured archive, run `rekindle keys @latest PREFIX`";
            return Ok(Some(format!("note: the only argument is read as a backup; {how}")));
        }
        let Some(path) = existing.filter(|_| is_meant) else { return Ok(None) };
        let name = invocation.value("config-cluster").and_then(OsStr::to_str);
        return match Context::new(Arc::new(Terminal)).with_config(Path::new(path), name) {
            Ok(_) => Ok(None),
            Err(failure) if needs_file => Err(failure),
            Err(failure) => {
                let remedy = failure.remedy.map(|remedy| format!("\nTo use it, {remedy}"));
                Ok(Some(format!(
                    "warning: the configuration is not used: {}{}",
                    failure.message,
                    remedy.unwrap_or_default()
                )))
            }
        };
    };
    let connects =
        row.has(Trait::ChangesCluster) || invocation.positionals.iter().any(|it| it == LIVE_SOURCE);
    let variable = overriding_variable(env, &cluster).filter(|name| {
        (connects || !needs_file) && !(replaces_host(invocation) && name == "REKINDLE_IDENTITY")
    });
    if let Some(other) = flag.or(variable) {
        let why = format!(
            "{path} and its backups are not used, because {other} may select another cluster"
        );
        let remedy = format!("add --config {path}");
        if needs_file {
            return Err(Failure::usage(why).remedy(format!("{remedy}, or name the archive")));
        }
        return Ok(Some(format!("warning: {why}. To use them, {remedy}")));
    }
    let note = describe_choice(path, &cluster, named_backup(invocation, &omission).as_deref());
    if invocation.connects_to_etcd() && variables_lead_to(env, &cluster) {
        keep_certificates(invocation, env);
    }
    invocation.push_flag("config", path.into());
    if !invocation.has_flag("config-cluster") {
        invocation.push_flag("config-cluster", cluster.name.into());
    }
    Ok(Some(note))
}

fn applies(invocation: &Invocation, omission: &Omission) -> bool {
    let row = Row::of(&invocation.command);
    if !invocation.is_parsed() || invocation.has_flag("config") {
        return false;
    }
    if !omission.points.is_empty() {
        return row.has(Trait::UsesDefaultConfig)
            || (row.archive.is_some() && !row.has(Trait::Writes));
    }
    row.has(Trait::UsesDefaultConfig)
}

/// Whether the only argument is more likely a mistyped backup than a key.
fn names_missing_file(invocation: &Invocation) -> bool {
    let [only] = &invocation.positionals[..] else { return false };
    let text = only.to_string_lossy();
    let is_snapshot = SNAPSHOT_SUFFIXES.iter().any(|suffix| text.ends_with(suffix));
    Row::of(&invocation.command).has(Trait::AcceptsAnyKey)
        || (invocation.command != "undo" && (text.contains('@') || is_snapshot))
}

/// Whether the command is `replace --host`, which needs the configured archive, and not this host's member.
fn replaces_host(invocation: &Invocation) -> bool {
    invocation.command == "replace" && invocation.has_flag("host")
}

/// A flag that describes a cluster, a member or a store.
fn overriding_flag(invocation: &Invocation) -> Option<String> {
    if replaces_host(invocation) {
        return None;
    }
    // The hosts that `recover` is given may belong to any cluster.
    let names_hosts = invocation.command == "recover"
        && invocation.positionals.is_empty()
        && !invocation.has_flag("all-members");
    let flags = OVERRIDING_FLAGS.into_iter().chain(names_hosts.then_some("host"));
    // `replace` always means this host's member, and its endpoints are the other members.
    let mut flags = flags.filter(|flag| (&*invocation.command, *flag) != ("replace", "endpoints"));
    flags.find(|flag| invocation.has_flag(flag)).map(|flag| format!("--{flag}"))
}

/// A variable that the configuration would override. Those that lead to the cluster's own endpoints do not count,
/// unless they name a user.
fn overriding_variable(env: EnvLookup<'_>, cluster: &Cluster) -> Option<String> {
    let is_same = variables_lead_to(env, cluster);
    let etcdctl = ETCDCTL_VARIABLES.into_iter().filter(|name| !is_same || *name == "USER");
    let etcdctl = etcdctl.flat_map(|name| ["REKINDLE", "ETCDCTL"].map(|it| format!("{it}_{name}")));
    etcdctl
        .chain(VARIABLES.map(String::from))
        .find(|name| env(name).is_some_and(|it| !it.is_empty()))
}

/// Whether the variables name endpoints, and only those of `cluster`.
fn variables_lead_to(env: EnvLookup<'_>, cluster: &Cluster) -> bool {
    let is_own = |endpoint: &str| {
        let address = canonical_address(endpoint);
        cluster.endpoints.iter().any(|own| canonical_address(own) == address)
            || (cluster.manifest.is_some() && address == DEFAULT_ENDPOINT)
    };
    etcdctl_var(env, "ENDPOINTS").is_some_and(|list| list.split(',').all(is_own))
}

/// Turns the certificates of the environment into flags, because the configured ones may have fewer rights. Flags take
/// precedence over the configuration, also in child processes and suggested commands.
fn keep_certificates(invocation: &mut Invocation, env: EnvLookup<'_>) {
    for flag in CERTIFICATE_FLAGS {
        let path = etcdctl_var(env, &flag.to_uppercase());
        if let Some(path) = path.filter(|_| !invocation.has_flag(flag)) {
            invocation.push_flag(flag, path.into());
        }
    }
}

/// Completes advice that names a flag with which the next command would no longer use the default configuration.
pub(crate) fn keep_in_advice(failure: Failure, path: &Path) -> Failure {
    let flags = failure.remedy.iter().flat_map(Advice::flags);
    let names_flag = flags
        .filter_map(|flag| flag.strip_prefix("--"))
        .any(|name| OVERRIDING_FLAGS.contains(&name));
    let more = format!("\n  If you add one of these flags, also add --config {}", path.display());
    let remedy = failure.remedy.map(|remedy| if names_flag { remedy.then(more) } else { remedy });
    Failure { remedy, ..failure }
}

/// The backup that the first argument names, with its restore point.
fn named_backup(invocation: &Invocation, omission: &Omission) -> Option<String> {
    let is_omitted = omission.argument == Some(0) || omission.points.contains(&0);
    Some(invocation.positionals.first().filter(|_| !is_omitted)?.to_string_lossy().into_owned())
}

fn without_point(backup: &str) -> &str {
    backup.rsplit_once('@').map_or(backup, |(archive, _)| archive)
}

/// The cluster that has the backup on the command line. Without a backup, the named or only
/// cluster, else one for this host's etcd, preferably with an archive.
fn choose_cluster<'a>(
    path: &str,
    config: &'a Config,
    invocation: &Invocation,
    omission: &Omission,
) -> Option<&'a Cluster> {
    let name = invocation.value("config-cluster");
    let clusters = config.clusters.iter().filter(|it| name.is_none_or(|name| *name == *it.name));
    if let Some(backup) = named_backup(invocation, omission) {
        let owner = clusters.clone().find(|cluster| {
            cluster.archive(without_point(&backup)).is_some()
                || cluster.snapshots_to(&backup).is_some()
        });
        if owner.is_some() || omission.points.is_empty() {
            return owner;
        }
    }
    let is_only = name.is_some() || config.clusters.len() == 1;
    // Without a configuration, `replace` searches this host. The file must not lead it to another etcd.
    let is_same_member = |cluster: &&Cluster| {
        let context = Context::new(Arc::new(Terminal));
        let context = context.with_config(Path::new(path), Some(&cluster.name));
        context.is_ok_and(|context| is_configured_member(&context, is_only))
    };
    let clusters = clusters.filter(|cluster| is_only || cluster.names_local_etcd());
    let clusters = clusters.filter(|it| {
        invocation.command != "replace" || replaces_host(invocation) || is_same_member(it)
    });
    clusters.min_by_key(|cluster| cluster.archives.is_empty())
}

fn describe_choice(path: &str, cluster: &Cluster, backup: Option<&str>) -> String {
    let archives = cluster.archives.iter().map(|archive| &*archive.place);
    let archives = match archives.filter(|_| backup.is_none()).collect::<Vec<_>>()[..] {
        [] => String::new(),
        [archive] => format!(" and archive {archive}"),
        ref several => format!(" and archives {}", several.join(", ")),
    };
    format!("Using cluster \"{}\"{archives} (set in {path})", cluster.name)
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::ffi::OsString;

    const SYSTEM: &str =
        "{state: /s, clusters: [{name: own, localEtcd: auto, archives: [{name: a, place: /own}]}]}";
    const OPERATOR: &str = "{state: /s, clusters: [
        {name: files, localEtcd: auto, snapshots: [{name: a, schedule: '@daily', to: ['/f/%Y%m%d-%H%M%S.db']}]},
        {name: one, localEtcd: auto, archives: [{name: a, place: /b/one}]},
        {name: two, localEtcd: auto, archives: [{name: a, place: /b/two}]}]}";

    /// The cluster that `line` gets from configuration files with these texts.
    fn chosen(texts: &[&str], line: &str, variable: &str) -> Option<String> {
        let directory = tempfile::tempdir().unwrap();
        let mut paths = vec![directory.path().join("missing").display().to_string()];
        for (number, text) in texts.iter().enumerate() {
            paths.push(directory.path().join(number.to_string()).display().to_string());
            std::fs::write(&paths[number + 1], text).unwrap();
        }
        let paths: Vec<_> = paths.iter().map(String::as_str).collect();
        let words: Vec<_> = format!("rekindle {line}").split(' ').map(OsString::from).collect();
        let mut invocation = Invocation::scan(&super::super::definition(), &words).unwrap();
        let env = |name: &str| (name == variable).then(|| "none".to_owned());
        if insert(&mut invocation, &paths, &env).is_err() {
            return Some("refused".to_owned());
        }
        invocation.value("config-cluster").map(|name| name.to_string_lossy().into_owned())
    }

    #[test]
    fn finds_the_configuration_that_describes_the_cluster() {
        for (texts, line, cluster) in [
            (&[OPERATOR][..], "doctor", Some("one")),
            (&["invalid", OPERATOR], "doctor", Some("one")),
            (&[SYSTEM, OPERATOR], "doctor", Some("own")),
            (&[SYSTEM, OPERATOR], "recover /b/two@latest", Some("two")),
            (&[OPERATOR], "put-back /b/two@10m -n shop", Some("two")),
            (&[SYSTEM], "undo deploy/web -n shop", Some("own")),
            (&[SYSTEM], "undo s3://elsewhere/etcd", None),
            (&[OPERATOR], "put-back @10m -n shop", Some("one")),
            (&[OPERATOR], "recover /f/20260101-120000.db", Some("files")),
            (&[OPERATOR], "recover /elsewhere@latest", None),
            (&[SYSTEM], "recover", Some("own")),
            (&[SYSTEM], "recover --all-members --host h", Some("own")),
            (&[SYSTEM], "recover --host h", None),
            (&[OPERATOR], "doctor --endpoints http://127.0.0.1:1", None),
            (&[OPERATOR], "save /b/one", None),
            (&[SYSTEM], "drill", Some("own")),
            (&[SYSTEM], "runbook @10m", Some("own")),
            (&[SYSTEM], "archive list", Some("own")),
            (&[SYSTEM], "history deploy/web -n shop", Some("own")),
            (&[SYSTEM], "diff live @1h", Some("own")),
            (&[SYSTEM], "restore @10:00 --data-dir /d", Some("own")),
            (&[SYSTEM], "archive export @10:00 file", Some("own")),
            // An empty shell variable must not select the production archive.
            (&[SYSTEM], "restore --data-dir /d --yes", None),
            (&[SYSTEM], "archive prune --yes", None),
            (&[SYSTEM], "restore /own --data-dir /d", None),
            (&[SYSTEM], "keys /missing/archive", None),
            (&[SYSTEM], "keys @latest /registry", Some("own")),
            (&[SYSTEM], "history /missing/snapshot.db", None),
            (&[SYSTEM], "history /missing@10m", None),
            (&[SYSTEM], "undo --help", None),
        ] {
            assert_eq!(chosen(texts, line, "").as_deref(), cluster, "{line}");
        }
    }

    #[test]
    fn a_file_is_never_skipped_silently() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let one = "{name: a, endpoints: ['http://127.0.0.1:2379'], archives: [{url: /a}]}";
        let note = |clusters: &str, line: &str, endpoints: &str| {
            std::fs::write(&file, format!("clusters: [{clusters}]")).unwrap();
            let words: Vec<_> = format!("rekindle {line}").split(' ').map(OsString::from).collect();
            let mut invocation = Invocation::scan(&super::super::definition(), &words).unwrap();
            let env = |name: &str| (name == "ETCDCTL_ENDPOINTS").then(|| endpoints.to_owned());
            let note = insert(&mut invocation, &[file.path().to_str().unwrap()], &env);
            note.unwrap_or_else(|failure| Some(failure.to_string())).unwrap_or_default()
        };
        let two = format!("{one}, {{name: b, endpoints: ['h:1'], archives: [{{url: /b}}]}}");
        for (clusters, line, endpoints, expected) in [
            (one, "recover --all-members --data-dir /d", "", "because --data-dir may select"),
            (one, "undo -n shop --user root", "", "or name the archive"),
            (one, "doctor", "other:2379", "because ETCDCTL_ENDPOINTS may select"),
            (one, "undo -n shop", "localhost:2379", "Using cluster \"a\" and archive /a"),
            (one, "keys /registry", "", "rekindle keys @latest PREFIX"),
            (&two, "doctor", "", "--config-cluster: a, b"),
            ("typo", "recover --all-members", "", "invalid configuration"),
        ] {
            let note = note(clusters, line, endpoints);
            assert!(note.contains(expected), "{line}: {note}");
        }
    }

    #[test]
    fn certificates_for_the_configured_endpoints_become_flags() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let text = "clusters: [{name: a, endpoints: ['https://a:1'], archives: [{url: /a}]}]";
        std::fs::write(&file, text).unwrap();
        for (line, endpoints, cert) in [
            ("recover --all-members", "a:1", Some("/own")),
            ("put-back @1h /key --as raw", "a:1", Some("/own")),
            ("diff @1h live", "a:1", Some("/own")),
            ("diff @1h live --cert /flag", "a:1", Some("/flag")),
            ("put-back @1h -n shop", "a:1", None),
            ("archive list", "a:1", None),
            ("doctor --config /named", "a:1", None),
            ("drill", "b:1", None),
        ] {
            let words: Vec<_> = format!("rekindle {line}").split(' ').map(OsString::from).collect();
            let mut invocation = Invocation::scan(&super::super::definition(), &words).unwrap();
            let variables = [("ETCDCTL_ENDPOINTS", endpoints), ("ETCDCTL_CERT", "/own")];
            let env = |name: &str| Some(variables.iter().find(|it| it.0 == name)?.1.to_owned());
            insert(&mut invocation, &[file.path().to_str().unwrap()], &env).unwrap();
            assert_eq!(invocation.value("cert").and_then(OsStr::to_str), cert, "{line}");
        }
    }

    #[test]
    fn advice_to_add_a_flag_keeps_the_configuration() {
        let advice = |text: &str| {
            keep_in_advice(Failure::usage("").remedy(text), Path::new("/c")).remedy_text()
        };
        assert!(advice("add --name, or --unit").ends_with("also add --config /c"));
        assert_eq!(advice("run `x --name n`, or add --names"), "run `x --name n`, or add --names");
    }

    #[test]
    fn environment_variables_keep_their_effect() {
        for variable in [LOCAL_ETCD_VAR, "ETCDCTL_ENDPOINTS", "REKINDLE_IDENTITY"] {
            assert_eq!(chosen(&[OPERATOR], "doctor", variable), None, "{variable}");
        }
        for (line, expected) in [
            ("archive list", Some("own")),
            ("archive list /own", None),
            ("undo -n shop", Some("refused")),
            ("diff @1h live", Some("refused")),
        ] {
            assert_eq!(chosen(&[SYSTEM], line, "ETCDCTL_ENDPOINTS").as_deref(), expected, "{line}");
        }
    }
}
