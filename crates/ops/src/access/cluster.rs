//! Builds the etcd client. Settings come from options, then the configuration or the environment,
//! then the local etcd, then etcdctl's defaults.

use crate::local_etcd::manifest::{KUBEADM_PATH, Manifest};
use crate::local_etcd::{self, LOCAL_ETCD_VAR, LocalEtcd, NO_SEARCH};
use crate::runtime::context::Context;
use crate::runtime::error::Failure;
use crate::runtime::options::ConnectOptions;
use rekindle_client::{Client, Config, Credentials, Timeouts, TlsFiles};
use rekindle_config::{Cluster, parse_duration};
use std::io::{Read, Write};
use std::net::TcpStream;
use std::path::{Path, PathBuf};
use std::time::Duration;

pub use crate::runtime::error::explain;

/// The endpoint that etcdctl uses if none is given.
pub const DEFAULT_ENDPOINT: &str = "127.0.0.1:2379";

/// A configured client for one cluster.
pub struct Connection {
    /// The client, which connects on first use.
    pub client: Client,
    /// Whether the command applies to all members, not only to the listed endpoints.
    pub all_members: bool,
}

/// Looks up an environment variable. Tests substitute their own lookup.
pub type EnvLookup<'a> = &'a dyn Fn(&str) -> Option<String>;

impl ConnectOptions {
    /// Whether an option asks for TLS, which endpoints without a scheme then use.
    pub fn has_tls(&self) -> bool {
        [&self.cacert, &self.cert, &self.key].iter().any(|path| path.is_some())
            || self.insecure_skip_tls_verify == Some(true)
    }
}

/// Builds a client from the options, the configuration, the environment and the local etcd.
pub fn connect(context: &Context, options: &ConnectOptions) -> Result<Connection, Failure> {
    let configured = context.cluster();
    let path = configured.and_then(|cluster| cluster.manifest.as_ref());
    let is_overridden = options.from_manifest.is_some()
        || options.local_etcd.as_ref().is_some_and(|which| which != NO_SEARCH);
    let local = match path.zip(context.state_dir()).filter(|_| !is_overridden) {
        Some((path, state)) => {
            Some(local_etcd::from_manifest(Manifest::read_or_cached(context, path, &state)?))
        }
        None => load_local_etcd(context, options, configured)?,
    };
    let (config, all_members) =
        build_config(context, options, &env_var, local.as_ref(), configured)?;
    let client = Client::new(config).map_err(explain)?;
    Ok(Connection { client, all_members })
}

/// Builds a client for a temporary etcd, which has the cluster's users but no TLS.
pub fn connect_without_tls(context: &Context, options: &ConnectOptions) -> Result<Client, Failure> {
    let (config, _) = build_config(context, options, &env_var, None, context.cluster())?;
    Client::new(Config { tls: None, ..config }).map_err(explain)
}

/// Checks a configured cluster's connection settings offline: the TLS files must exist and match
/// each other. Also returns the local etcd that the configuration names.
pub fn check(context: &Context, cluster: &Cluster) -> Result<(Client, Option<LocalEtcd>), Failure> {
    let options = ConnectOptions::default();
    let local = load_local_etcd(context, &options, Some(cluster))?;
    let (config, _) = build_config(context, &options, &env_var, local.as_ref(), Some(cluster))?;
    Ok((Client::new(config).map_err(explain)?, local))
}

/// Connection settings from flags, environment and the local etcd, without a configuration file.
pub struct ResolvedConnection {
    /// The effective settings.
    pub config: Config,
    /// The local etcd that was used, if any.
    pub local: Option<LocalEtcd>,
}

/// Resolves the connection settings, so that they can be written to a configuration file.
pub fn resolve(context: &Context, options: &ConnectOptions) -> Result<ResolvedConnection, Failure> {
    let local = load_local_etcd(context, options, None)?;
    let (config, _) = build_config(context, options, &env_var, local.as_ref(), None)?;
    Ok(ResolvedConnection { config, local })
}

/// Reads the requested local etcd, or searches for one if nothing else identifies the cluster.
fn load_local_etcd(
    context: &Context,
    options: &ConnectOptions,
    configured: Option<&Cluster>,
) -> Result<Option<LocalEtcd>, Failure> {
    let manifest = |path: &Path| Manifest::read(path).map(local_etcd::from_manifest).map(Some);
    if let Some(path) = &options.from_manifest {
        return manifest(path);
    }
    let which = match (options.local_etcd.clone(), configured) {
        (Some(which), _) if which != NO_SEARCH => Some(which),
        (_, Some(Cluster { manifest: Some(path), .. })) => return manifest(path),
        // Only the other members need the certificates, and a sandbox may hide their source.
        (None, Some(cluster)) if cluster.has_only_plain_endpoints() => {
            let which = cluster.local_etcd.as_deref().filter(|which| *which != NO_SEARCH);
            return Ok(which.and_then(|which| {
                local_etcd::read_named(context, which, options.selector()).ok()
            }));
        }
        (_, Some(cluster)) => cluster.local_etcd.clone().filter(|_| cluster.endpoints.is_empty()),
        (which, None) => which.or_else(|| env_var(LOCAL_ETCD_VAR)),
    };
    let has_endpoints = options.endpoints.is_some() || etcdctl_var(&env_var, "ENDPOINTS").is_some();
    match which.as_deref() {
        Some(NO_SEARCH) => Ok(None),
        Some(which) => local_etcd::read_named(context, which, options.selector()).map(Some),
        None if has_endpoints || configured.is_some() => Ok(None),
        None => search(context, options),
    }
}

/// Searches this host. If that yields no endpoint, etcdctl's default applies as long as it answers.
fn search(context: &Context, options: &ConnectOptions) -> Result<Option<LocalEtcd>, Failure> {
    let failure = match local_etcd::search_host(context, options.selector()) {
        Ok(None) => return Ok(None),
        Ok(Some(local)) if local.client().endpoints.is_empty() => no_client_url_error(&local),
        Ok(Some(local)) => {
            let endpoints = local.client().endpoints.join(",");
            context.info(format!("Using etcd at {endpoints}, from {}", local.description()));
            return Ok(Some(local));
        }
        Err(failure) => failure,
    };
    let uses_tls = options.cacert.is_some()
        || options.insecure_skip_tls_verify == Some(true)
        || etcdctl_var(&env_var, "CACERT").is_some();
    if Path::new(KUBEADM_PATH).exists() || !default_endpoint_answers(uses_tls).unwrap_or(false) {
        return Err(failure);
    }
    context.warn(format!("using {DEFAULT_ENDPOINT}; {}", failure.message));
    Ok(None)
}

/// Whether the default endpoint accepts connections and, without TLS, speaks HTTP/2.
fn default_endpoint_answers(uses_tls: bool) -> std::io::Result<bool> {
    /// The client preface and an empty SETTINGS frame.
    const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0";
    const SETTINGS_FRAME: u8 = 4;
    let mut stream = TcpStream::connect(DEFAULT_ENDPOINT)?;
    if uses_tls {
        return Ok(true);
    }
    stream.set_read_timeout(Some(Timeouts::default().dial))?;
    stream.write_all(PREFACE)?;
    let mut header = [0; 4];
    stream.read_exact(&mut header)?;
    Ok(matches!(header, [0, _, _, SETTINGS_FRAME]))
}

/// Reads an environment variable, treating an empty value as unset.
pub fn env_var(name: &str) -> Option<String> {
    std::env::var(name).ok().filter(|value| !value.is_empty())
}

/// Reads `REKINDLE_<name>`, falling back to `ETCDCTL_<name>`.
pub fn etcdctl_var(env: EnvLookup<'_>, name: &str) -> Option<String> {
    env(&format!("REKINDLE_{name}")).or_else(|| env(&format!("ETCDCTL_{name}")))
}

/// Parses a boolean with the spellings that etcdctl accepts.
pub fn parse_switch(text: &str) -> Option<bool> {
    match text {
        "1" | "t" | "T" | "true" | "True" | "TRUE" => Some(true),
        "0" | "f" | "F" | "false" | "False" | "FALSE" => Some(false),
        _ => None,
    }
}

fn build_config(
    context: &Context,
    options: &ConnectOptions,
    env: EnvLookup<'_>,
    local: Option<&LocalEtcd>,
    configured: Option<&Cluster>,
) -> Result<(Config, bool), Failure> {
    let environment = env;
    // Ignore the environment if a cluster is configured: the variables may describe another cluster.
    let env = |name: &str| environment(name).filter(|_| configured.is_none());
    let env: EnvLookup<'_> = &env;
    if options.discovery_srv.is_some() || etcdctl_var(env, "DISCOVERY_SRV").is_some() {
        return Err(Failure::usage("--discovery-srv is not supported")
            .remedy("list the members' client URLs with --endpoints"));
    }
    let configured_endpoints = configured.map(|cluster| cluster.endpoints.join(","));
    let configured_endpoints = configured_endpoints.filter(|endpoints| !endpoints.is_empty());
    let named = options.endpoints.clone().or_else(|| etcdctl_var(env, "ENDPOINTS"));
    // A local etcd is one member, but its certificates work for all. A configuration often lists
    // only one member too.
    let all_members =
        options.cluster || (named.is_none() && (local.is_some() || configured_endpoints.is_some()));
    let files = configured.and_then(Cluster::tls).unwrap_or_default();
    let path = |flag: &Option<PathBuf>, file: Option<PathBuf>, name: &str| {
        flag.clone().or_else(|| etcdctl_var(env, name).map(PathBuf::from)).or(file)
    };
    let given = TlsFiles {
        ca_cert: path(&options.cacert, files.ca_cert, "CACERT"),
        cert: path(&options.cert, files.cert, "CERT"),
        key: path(&options.key, files.key, "KEY"),
        insecure_skip_verify: options
            .insecure_skip_tls_verify
            .or_else(|| parse_switch(&etcdctl_var(env, "INSECURE_SKIP_TLS_VERIFY")?))
            .unwrap_or(false),
    };
    let endpoints = match (named.or(configured_endpoints), local) {
        (Some(endpoints), Some(local)) if given == TlsFiles::default() => {
            local.with_plain_schemes(&endpoints)
        }
        (Some(endpoints), _) => endpoints,
        (None, Some(local)) if local.client().endpoints.is_empty() => {
            return Err(no_client_url_error(local));
        }
        (None, Some(local)) => local.client().endpoints.join(","),
        (None, None) => DEFAULT_ENDPOINT.to_owned(),
    };
    let found = local.map(|local| local.client().clone()).unwrap_or_default();
    let tls = TlsFiles {
        ca_cert: given.ca_cert.or(found.cacert),
        cert: given.cert.or(found.cert),
        key: given.key.or(found.key),
        ..given
    };
    let credentials = match configured.filter(|_| options.user.is_none()) {
        Some(cluster) => cluster.credentials(environment).map_err(Failure::usage)?,
        None => resolve_credentials(context, options, env)?,
    };
    let config = Config {
        tls: (tls != TlsFiles::default()).then_some(tls),
        credentials,
        timeouts: resolve_timeouts(options, env)?,
        ..Config::new([endpoints])
    };
    Ok((config, all_members))
}

/// The error for a local etcd without a usable client URL. The default endpoint is not used
/// instead, because another etcd may listen there.
fn no_client_url_error(local: &LocalEtcd) -> Failure {
    let cause = local.unreadable().map(|it| format!(": {}", it.message)).unwrap_or_default();
    let source = local.description();
    Failure::refused(format!("cannot determine etcd's client URL from {source}{cause}")).remedy(
        "set --endpoints, or endpoints in the configuration; if etcd uses TLS, also set --cacert, \
         --cert and --key",
    )
}

fn resolve_credentials(
    context: &Context,
    options: &ConnectOptions,
    env: EnvLookup<'_>,
) -> Result<Option<Credentials>, Failure> {
    let Some(user) = options.user.clone().or_else(|| etcdctl_var(env, "USER")) else {
        return Ok(None);
    };
    let mut password = options.password.clone().or_else(|| etcdctl_var(env, "PASSWORD"));
    if password.is_none() && !user.contains(':') {
        password = context.password(&user)?;
    }
    Credentials::from_flags(&user, password.as_deref()).map(Some).map_err(explain)
}

fn resolve_timeouts(options: &ConnectOptions, env: EnvLookup<'_>) -> Result<Timeouts, Failure> {
    let default = Timeouts::default();
    let time = |flag: Option<Duration>, name: &str, default| match flag {
        Some(given) => Ok(given),
        None => etcdctl_var(env, name).map_or(Ok(default), |text| {
            parse_duration(&text)
                .map_err(|error| Failure::usage(format!("invalid ETCDCTL_{name}: {error}")))
        }),
    };
    Ok(Timeouts {
        dial: time(options.dial_timeout, "DIAL_TIMEOUT", default.dial)?,
        command: time(options.command_timeout, "COMMAND_TIMEOUT", default.command)?,
        stall: time(options.stall_timeout, "STALL_TIMEOUT", default.stall)?,
        keepalive_time: time(options.keepalive_time, "KEEPALIVE_TIME", default.keepalive_time)?,
        keepalive_timeout: time(
            options.keepalive_timeout,
            "KEEPALIVE_TIMEOUT",
            default.keepalive_timeout,
        )?,
        ..default
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::runtime::recording::test_context;
    use rekindle_protocol::exit::Code;
    use std::collections::BTreeMap;

    fn resolve_with_env(
        options: &ConnectOptions,
        env: &[(&str, &str)],
        local: Option<&LocalEtcd>,
    ) -> Result<(Config, bool), Failure> {
        let env: BTreeMap<_, _> = env.iter().copied().collect();
        build_config(
            &test_context(),
            options,
            &|name| env.get(name).map(ToString::to_string),
            local,
            None,
        )
    }

    fn default_options() -> ConnectOptions {
        ConnectOptions::default()
    }

    #[test]
    fn uses_etcdctl_defaults() {
        let (config, all) = resolve_with_env(&default_options(), &[], None).unwrap();
        assert_eq!((config.endpoints, all), (vec!["127.0.0.1:2379".to_owned()], false));
        assert!(config.tls.is_none() && config.credentials.is_none());
    }

    #[test]
    fn flags_override_rekindle_then_etcdctl_variables() {
        let env = [("ETCDCTL_ENDPOINTS", "a:1"), ("ETCDCTL_CACERT", "/ca")];
        let endpoints = |options: &ConnectOptions, env: &[_]| {
            resolve_with_env(options, env, None).unwrap().0.endpoints
        };
        assert_eq!(endpoints(&default_options(), &env), ["a:1"]);
        let both = [env[0], env[1], ("REKINDLE_ENDPOINTS", "b:1")];
        assert_eq!(endpoints(&default_options(), &both), ["b:1"]);
        let flag = ConnectOptions { endpoints: Some("c:1".to_owned()), ..default_options() };
        assert_eq!(endpoints(&flag, &both), ["c:1"]);
        let tls = resolve_with_env(&flag, &both, None).unwrap().0.tls.unwrap();
        assert_eq!(tls.ca_cert, Some(PathBuf::from("/ca")));
    }

    #[test]
    fn timeouts_fall_back_to_environment() {
        let env = [("ETCDCTL_DIAL_TIMEOUT", "7s"), ("ETCDCTL_COMMAND_TIMEOUT", "1m")];
        let timeouts = resolve_with_env(&default_options(), &env, None).unwrap().0.timeouts;
        assert_eq!(timeouts.dial, Duration::from_secs(7));
        assert_eq!(timeouts.command, Duration::from_secs(60));
        let bad = resolve_with_env(&default_options(), &[("ETCDCTL_DIAL_TIMEOUT", "soon")], None)
            .unwrap_err();
        assert_eq!(bad.code, Code::Usage);
    }

    #[test]
    fn manifest_supplies_endpoint_and_tls_and_selects_all_members() {
        let yaml = "
kind: Pod
spec:
  containers:
  - name: etcd
    command: [etcd, '--listen-client-urls=https://10.0.0.1:2379,https://127.0.0.1:2379',
              --trusted-ca-file=/pki/ca.crt, --cert-file=/pki/server.crt, --key-file=/pki/server.key]
    volumeMounts: [{mountPath: /pki, name: pki}]
  volumes: [{name: pki, hostPath: {path: /etc/pki}}]
";
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("etcd.yaml");
        std::fs::write(&path, yaml).unwrap();
        let manifest = local_etcd::from_manifest(Manifest::read(&path).unwrap());
        let (config, all) = resolve_with_env(&default_options(), &[], Some(&manifest)).unwrap();
        assert_eq!((config.endpoints, all), (vec!["https://127.0.0.1:2379".to_owned()], true));
        let tls = config.tls.unwrap();
        assert_eq!(tls.ca_cert, Some(PathBuf::from("/etc/pki/ca.crt")));
        assert_eq!(tls.key, Some(PathBuf::from("/etc/pki/server.key")));
        let flag = ConnectOptions { endpoints: Some("c:1".to_owned()), ..default_options() };
        let (config, all) = resolve_with_env(&flag, &[], Some(&manifest)).unwrap();
        assert_eq!((config.endpoints, all), (vec!["c:1".to_owned()], false));
    }

    #[test]
    fn a_manifest_without_a_usable_client_url_needs_endpoints() {
        for flag in ["--config-file=/etcd.yaml", "--listen-client-urls=https://$(POD_IP):2379"] {
            let yaml = format!(
                "kind: Pod\nspec:\n  containers:\n  - name: etcd\n    command: [etcd, '{flag}']\n"
            );
            let directory = tempfile::tempdir().unwrap();
            let path = directory.path().join("etcd.yaml");
            std::fs::write(&path, yaml).unwrap();
            let manifest = local_etcd::from_manifest(Manifest::read(&path).unwrap());
            let refused = resolve_with_env(&default_options(), &[], Some(&manifest)).unwrap_err();
            assert_eq!(refused.code, Code::Refused, "{flag}");
            let given = ConnectOptions { endpoints: Some("c:1".to_owned()), ..default_options() };
            assert_eq!(
                resolve_with_env(&given, &[], Some(&manifest)).unwrap().0.endpoints,
                ["c:1"]
            );
        }
    }

    #[test]
    fn srv_discovery_is_refused_with_remedy() {
        let flag =
            ConnectOptions { discovery_srv: Some("example.com".to_owned()), ..default_options() };
        let refused = resolve_with_env(&flag, &[], None).unwrap_err();
        assert_eq!(refused.code, Code::Usage);
        assert!(refused.remedy_text().contains("--endpoints"));
    }
}
