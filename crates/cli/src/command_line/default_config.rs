//! Supplies `--config` from this host when a command is about a cluster that the file describes.

use super::table::{Row, Trait};
use super::tokens::Invocation;
use crate::operator_node::operator_config;
use rekindle_config::{Cluster, Config};
use rekindle_ops::access::cluster::{EnvLookup, env_var, etcdctl_var};
use rekindle_ops::backup::init::DEFAULT_CONFIG_PATH;
use rekindle_ops::local_etcd::LOCAL_ETCD_VAR;
use rekindle_ops::runtime::configured;
use std::path::Path;

/// Flags with which the user describes a cluster, a member or a store, which may be another one.
const OVERRIDING_FLAGS: [&str; 13] = [
    "cacert",
    "cert",
    "config",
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
/// Other variables that a configuration would override.
const VARIABLES: [&str; 2] = [LOCAL_ETCD_VAR, "REKINDLE_IDENTITY"];

/// The files in which this host's agent may have its configuration. Unit tests must not depend on those.
pub(crate) fn host_configs() -> Vec<&'static str> {
    let paths = [Some(DEFAULT_CONFIG_PATH), operator_config()];
    paths.into_iter().flatten().filter(|_| !cfg!(test)).collect()
}

/// Calls [`insert_from`] with this host's files.
pub(super) fn insert(invocation: &mut Invocation) -> Option<String> {
    insert_from(invocation, &host_configs(), &env_var)
}

/// Adds `--config` and `--config-cluster` for the first of `paths` that has a suitable cluster.
/// Files that are unreadable or invalid are skipped. Returns a note for the user about the file.
fn insert_from(invocation: &mut Invocation, paths: &[&str], env: EnvLookup<'_>) -> Option<String> {
    let needed =
        if invocation.positionals.is_empty() { Trait::DescribesHost } else { Trait::ReadsBackup };
    // The hosts that `recover` is given may belong to any cluster.
    let recovers_own = invocation.command == "recover"
        && invocation.positionals.is_empty()
        && (invocation.has_flag("all-members") || !invocation.has_flag("host"));
    if !(recovers_own || Row::of(&invocation.command).has(needed))
        || OVERRIDING_FLAGS.iter().any(|flag| invocation.has_flag(flag))
        || env(LOCAL_ETCD_VAR).is_some_and(|which| which == "none")
    {
        return None;
    }
    let (path, cluster) = paths.iter().find_map(|path| {
        let config = configured::read(Path::new(path)).ok()?;
        Some((*path, choose_cluster(&config, invocation)?.name.clone()))
    })?;
    if ETCDCTL_VARIABLES.iter().any(|name| etcdctl_var(env, name).is_some())
        || VARIABLES.iter().any(|name| env(name).is_some())
    {
        return Some(format!(
            "Not using the configuration {path}, because environment variables select a cluster \
             or a key. To use it, add --config {path}"
        ));
    }
    let note = format!("Using cluster {cluster} of the configuration {path}");
    invocation.push_flag("config", path.into());
    if !invocation.has_flag("config-cluster") {
        invocation.push_flag("config-cluster", cluster.into());
    }
    Some(note)
}

/// The cluster that has the backup on the command line. Without a backup, the named or only
/// cluster, else one for this host's etcd, preferably with an archive.
fn choose_cluster<'a>(config: &'a Config, invocation: &Invocation) -> Option<&'a Cluster> {
    let name = invocation.value("config-cluster");
    let mut clusters =
        config.clusters.iter().filter(|it| name.is_none_or(|name| *name == *it.name));
    // The first argument of `undo` may be an object.
    let is_object = |argument: &&std::ffi::OsString| {
        invocation.command == "undo" && !super::configured_archive::is_source(argument)
    };
    let source = invocation.positionals.first().filter(|it| !is_object(it));
    let source = source.map(|it| it.to_string_lossy()).unwrap_or_default();
    let archive = source.rsplit_once('@').map_or(&*source, |(archive, _)| archive);
    if !archive.is_empty() {
        return clusters.find(|cluster| {
            cluster.archive(archive).is_some() || cluster.snapshots_to(&source).is_some()
        });
    }
    let is_only = name.is_some() || config.clusters.len() == 1;
    let clusters = clusters.filter(|cluster| is_only || cluster.names_local_etcd());
    clusters.min_by_key(|cluster| cluster.archives.is_empty())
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
        insert_from(&mut invocation, &paths, &|name| (name == variable).then(|| "none".to_owned()));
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
        ] {
            assert_eq!(chosen(texts, line, "").as_deref(), cluster, "{line}");
        }
    }

    #[test]
    fn environment_variables_keep_their_effect() {
        for variable in [LOCAL_ETCD_VAR, "ETCDCTL_ENDPOINTS", "REKINDLE_IDENTITY"] {
            assert_eq!(chosen(&[OPERATOR], "doctor", variable), None, "{variable}");
        }
    }
}
