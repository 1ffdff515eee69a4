//! The flags that suggested commands need to reach the configuration, the cluster and its hosts.

use crate::deployment::named_endpoints;
use crate::member::MemberOptions;
use rekindle_config::LocalMember;
use rekindle_ops::access::cluster::{env_var, etcdctl_var};
use rekindle_ops::context::Context;
use rekindle_ops::local_etcd::LocalEtcd;
use rekindle_ops::options::ConnectOptions;
use rekindle_os::command::ShellCommand;
use rekindle_os::hosts::{LOCAL_HOST, MemberHost, host_values, is_loopback};
use rekindle_protocol::diagnostics::ORIGINAL_CONFIG_VARIABLE;
use std::fmt::Display;
use std::path::{Path, PathBuf};

/// A flag and its value as one argument, which flags with an optional value require.
pub(crate) fn flag(name: &str, value: impl Display) -> String {
    format!("--{name}={value}")
}

/// A path that means the same in every working directory.
pub(crate) fn absolute(path: &Path) -> String {
    std::path::absolute(path).as_deref().unwrap_or(path).display().to_string()
}

/// A flag whose value is a path.
pub(crate) fn path_flag(name: &str, path: &Path) -> String {
    flag(name, absolute(path))
}

/// The flags that select the configuration and its cluster. Empty without a configuration.
pub(crate) fn config_flags(context: &Context) -> Vec<String> {
    let mut flags: Vec<_> =
        context.child_args().iter().map(|it| it.to_string_lossy().into_owned()).collect();
    if let Some(path) = flags.get_mut(1) {
        // The agent passes its private copy, which is named only if the user's file is unusable.
        let cluster = context.cluster().map(|cluster| &*cluster.name);
        let original = std::env::var_os(ORIGINAL_CONFIG_VARIABLE).map(PathBuf::from);
        let original = original.filter(|file| context.with_config(file, cluster).is_ok());
        *path = absolute(original.as_deref().unwrap_or(Path::new(path)));
    }
    flags
}

/// `given`, with the TLS files and the user that the configuration or the environment adds.
pub(crate) fn effective_access(context: &Context, given: &ConnectOptions) -> ConnectOptions {
    let cluster = context.cluster();
    let variable = |name| cluster.is_none().then(|| etcdctl_var(&env_var, name)).flatten();
    let path = |given: &Option<PathBuf>, configured: Option<&PathBuf>, name| {
        given.as_ref().or(configured).cloned().or_else(|| variable(name).map(PathBuf::from))
    };
    ConnectOptions {
        cacert: path(&given.cacert, cluster.and_then(|it| it.cacert.as_ref()), "CACERT"),
        cert: path(&given.cert, cluster.and_then(|it| it.cert.as_ref()), "CERT"),
        key: path(&given.key, cluster.and_then(|it| it.key.as_ref()), "KEY"),
        user: given.user.clone().or_else(|| cluster?.user.clone()).or_else(|| variable("USER")),
        ..given.clone()
    }
}

/// Like [`effective_access`], with the certificates of this host's etcd as the last resort.
pub(crate) fn local_access(
    context: &Context,
    given: &ConnectOptions,
    etcd: Option<&LocalEtcd>,
) -> ConnectOptions {
    let mut access = effective_access(context, given);
    let found = etcd.map(|etcd| etcd.client().clone()).unwrap_or_default();
    access.cacert = access.cacert.or(found.cacert);
    access.cert = access.cert.or(found.cert);
    access.key = access.key.or(found.key);
    access
}

/// The TLS and user flags, which etcdctl shares. The password is left out, so the command asks.
pub(crate) fn access_flags(connect: &ConnectOptions) -> Vec<String> {
    let files = [("cacert", &connect.cacert), ("cert", &connect.cert), ("key", &connect.key)];
    let mut flags: Vec<_> =
        files.iter().filter_map(|(name, path)| Some(path_flag(name, path.as_ref()?))).collect();
    flags.extend(connect.insecure_skip_tls_verify.map(|it| flag("insecure-skip-tls-verify", it)));
    flags.extend(connect.user.iter().filter_map(|it| Some(flag("user", it.split(':').next()?))));
    flags
}

/// An etcdctl command with these connection flags. etcdctl refuses a flag whose environment
/// variable is also set, so such variables are unset.
pub(crate) fn etcdctl(endpoints: Option<String>, access: &ConnectOptions) -> ShellCommand {
    let flags: Vec<_> = endpoints.into_iter().chain(access_flags(access)).collect();
    let names = flags.iter().filter_map(|flag| flag.strip_prefix("--")?.split('=').next());
    let variables = names.map(|name| format!("ETCDCTL_{}", name.to_uppercase().replace('-', "_")));
    let set = variables.filter(|name| env_var(name).is_some());
    let unset: Vec<_> = set.flat_map(|name| ["-u".to_owned(), name]).collect();
    match unset.is_empty() {
        true => ShellCommand::new("etcdctl").args(flags),
        false => ShellCommand::new("env").args(unset).arg("etcdctl").args(flags),
    }
}

/// The flags that repeat the user's description of this host's member.
pub(super) fn member_flags(member: &MemberOptions) -> Vec<String> {
    let values = [
        ("name", member.name.clone()),
        ("data-dir", member.data_dir.as_deref().map(absolute)),
        ("wal-dir", member.wal_dir.as_deref().map(absolute)),
        ("initial-advertise-peer-urls", member.initial_advertise_peer_urls.clone()),
        ("unit", member.unit.clone()),
        ("start-command", member.start_command.clone()),
        ("stop-command", member.stop_command.clone()),
    ];
    values.into_iter().filter_map(|(name, value)| Some(flag(name, value?))).collect()
}

/// `--endpoints` with the members' client `urls` and the endpoints that the user named, apart from
/// those in `lost`. `None` if none remains.
pub(crate) fn endpoints_flag<'a>(
    context: &Context,
    connect: &ConnectOptions,
    urls: impl Iterator<Item = &'a String>,
    lost: &[String],
) -> Option<String> {
    let named = named_endpoints(context, connect).unwrap_or_default();
    let mut endpoints = Vec::new();
    for url in urls.map(|url| url.trim()).chain(named.split(',').map(str::trim)) {
        if !url.is_empty() && !endpoints.contains(&url) && !lost.iter().any(|own| own == url) {
            endpoints.push(url);
        }
    }
    (!endpoints.is_empty()).then(|| flag("endpoints", endpoints.join(",")))
}

/// The configured member, if the configuration implies that the cluster has no other: there is at
/// most one endpoint, and no other host could reach the member.
pub(crate) fn sole_member(context: &Context) -> Option<&LocalMember> {
    let cluster = context.cluster().filter(|cluster| cluster.endpoints.len() <= 1)?;
    cluster.member.as_ref().filter(|member| member.peer_urls.iter().all(|url| is_loopback(url)))
}

/// The flags with which `recover` on this host reaches the members with these names and peer URLs.
pub(crate) fn host_flags<'a>(
    context: &Context,
    members: impl Iterator<Item = (&'a String, &'a Vec<String>)>,
) -> Vec<String> {
    let local = context.cluster().and_then(|cluster| cluster.member.as_ref());
    let members: Vec<_> = members
        .filter(|(_, urls)| !urls.is_empty())
        .map(|(name, urls)| {
            let is_local =
                local.is_some_and(|it| it.peer_urls.iter().any(|url| urls.contains(url)));
            MemberHost { name, urls, is_local }
        })
        .collect();
    let hosts = if members.is_empty() && sole_member(context).is_none() {
        let first = if local.is_some() { LOCAL_HOST } else { "HOST-1" };
        [first, "HOST-2", "HOST-3"].map(str::to_owned).to_vec()
    } else {
        host_values(&members)
    };
    let mut flags: Vec<_> = hosts.iter().map(|host| flag("host", host)).collect();
    if local.is_some() && !flags.is_empty() {
        // The remote shell removes the inner quotes, and the user's shell the outer ones.
        let remote = ShellCommand::new("rekindle").args(config_flags(context));
        flags.push(flag("remote-command", remote));
    }
    flags
}
