//! The flags that suggested commands need to reach the configuration, the cluster and its hosts.

use crate::deployment::named_endpoints;
use crate::plan::members::share_url;
use crate::remedy::input;
use rekindle_config::LocalMember;
use rekindle_ops::access::arguments::ToArgs;
use rekindle_ops::access::cluster::{env_var, etcdctl_var};
use rekindle_ops::local_etcd::LocalEtcd;
use rekindle_ops::runtime::context::Context;
use rekindle_ops::runtime::options::ConnectOptions;
use rekindle_os::command::{Input, ShellCommand};
use rekindle_os::hosts::{MemberHost, destinations, is_loopback};
use rekindle_protocol::diagnostics::ORIGINAL_CONFIG_VARIABLE;
use rekindle_protocol::suggestion::Argument;
use std::fmt::Display;
use std::path::{Path, PathBuf};

/// A flag and its value as one argument, which flags with an optional value require.
pub(crate) fn flag(name: &str, value: impl Display) -> String {
    format!("--{name}={value}")
}

/// Like [`flag`], for a value that may be an input.
pub(crate) fn value_flag(name: &str, value: impl Into<Argument>) -> Argument {
    value.into().between(&format!("--{name}="), "")
}

/// The value if it is known, or else the input that stands for it.
pub(crate) fn known_or(value: Option<impl Into<Argument>>, input: Input) -> Argument {
    value.map_or_else(|| input.into(), Into::into)
}

/// Like [`known_or`], for a path or URL that must not be read as a flag.
pub(crate) fn path_or(path: Option<&str>, input: Input) -> Argument {
    match path {
        Some(path) if path.starts_with('-') => format!("./{path}").into(),
        path => known_or(path, input),
    }
}

/// The archive with a restore point that the user chooses. An argument holds at most one input.
pub(crate) fn at_chosen_point(archive: Argument) -> Argument {
    match archive {
        Argument::Literal(location) => input::POINT.between(&format!("{location}@"), ""),
        Argument::Input { .. } => input::ARCHIVE_AT_POINT.into(),
    }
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
    ConnectOptions { endpoints: None, from_manifest: None, local_etcd: None, ..connect.clone() }
        .suggested_flags()
}

/// An etcdctl command with these connection flags. etcdctl refuses a flag whose environment
/// variable is also set, so such variables are unset.
pub(crate) fn etcdctl(endpoints: Option<String>, access: &ConnectOptions) -> ShellCommand {
    let endpoints = endpoints.map(|it| with_one_scheme(&it).unwrap_or(it));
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

/// An `--endpoints` flag without its plain endpoints, if it also has others with TLS. etcdctl uses
/// the scheme of the first endpoint for all.
fn with_one_scheme(endpoints: &str) -> Option<String> {
    let urls = endpoints.strip_prefix("--endpoints=")?.split(',');
    let others: Vec<_> = urls.filter(|url| !url.starts_with("http://")).collect();
    others
        .iter()
        .any(|url| url.starts_with("https://"))
        .then(|| flag("endpoints", others.join(",")))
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

/// The name and the peer URLs of each member.
pub(crate) type PeerList = Vec<(String, Vec<String>)>;

/// The `--host` value of each member's host.
pub(super) fn member_hosts(context: &Context, peers: &PeerList) -> Vec<Argument> {
    let local = context.cluster().and_then(|cluster| cluster.member.as_ref());
    hosts_from(local.map_or(&[][..], |local| &local.peer_urls), peers)
}

/// [`member_hosts`] for a command that runs on the host with the peer URLs `own_urls`.
pub(super) fn hosts_from(own_urls: &[String], peers: &PeerList) -> Vec<Argument> {
    let members = peers.iter().map(|(name, urls)| {
        let is_local = share_url(own_urls, urls);
        MemberHost { name, urls, is_local }
    });
    let hosts = destinations(&members.collect::<Vec<_>>()).into_iter().zip(1..);
    let known_or_input = |(host, number): (Option<String>, usize)| match host {
        Some(host) => host.into(),
        None if peers.len() == 1 => input::HOST.into(),
        None => input::numbered_host(number),
    };
    hosts.map(known_or_input).collect()
}

/// A `--host` flag for each member whose host `recover` cannot find from its peer URLs.
pub(crate) fn host_flags(context: &Context, peers: &PeerList) -> Vec<Argument> {
    let hosts = member_hosts(context, peers).into_iter();
    let unknown = hosts.filter(|host| matches!(host, Argument::Input { .. }));
    unknown.map(|host| value_flag("host", host)).collect()
}
