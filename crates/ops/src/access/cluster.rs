//! Builds the etcd client. Settings come from options, then the configuration or the environment,
//! then the manifest, then etcdctl's defaults.

use super::manifest::{KUBEADM_PATH, Manifest};
use crate::context::Context;
use crate::error::Failure;
use crate::options::ConnectOptions;
use rekindle_client::{Client, Config, Credentials, Timeouts, TlsFiles};
use rekindle_config::{Cluster, parse_duration};
use std::path::{Path, PathBuf};
use std::time::Duration;

pub use crate::error::explain;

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

/// Builds a client from the options, the configuration, the environment and the manifest.
pub fn connect(context: &Context, options: &ConnectOptions) -> Result<Connection, Failure> {
    let configured = context.cluster();
    let path = configured.and_then(|cluster| cluster.manifest.as_ref());
    let manifest = match path.zip(context.state_dir()).filter(|_| options.from_manifest.is_none()) {
        Some((path, state)) => Some(Manifest::read_or_cached(context, path, &state)?),
        None => load_manifest(options, &env_var, configured)?,
    };
    let (config, all_members) =
        build_config(context, options, &env_var, manifest.as_ref(), configured)?;
    let client = Client::new(config).map_err(explain)?;
    Ok(Connection { client, all_members })
}

/// Checks a configured cluster's connection settings offline: the TLS files must exist and match
/// each other.
pub fn check(context: &Context, cluster: &Cluster) -> Result<Client, Failure> {
    let options = ConnectOptions::default();
    let manifest = load_manifest(&options, &env_var, Some(cluster))?;
    let (config, _) = build_config(context, &options, &env_var, manifest.as_ref(), Some(cluster))?;
    Client::new(config).map_err(explain)
}

/// Connection settings from flags, environment and manifest, without a configuration file.
pub struct ResolvedConnection {
    /// The effective settings.
    pub config: Config,
    /// The manifest that was used, if any.
    pub manifest_path: Option<PathBuf>,
    /// The settings that the manifest alone provides.
    pub from_manifest: Option<Config>,
}

/// Resolves the connection settings, so that they can be written to a configuration file.
pub fn resolve(context: &Context, options: &ConnectOptions) -> Result<ResolvedConnection, Failure> {
    let manifest = load_manifest(options, &env_var, None)?;
    let alone = |manifest| {
        build_config(context, &ConnectOptions::default(), &|_| None, Some(manifest), None).ok()
    };
    Ok(ResolvedConnection {
        config: build_config(context, options, &env_var, manifest.as_ref(), None)?.0,
        from_manifest: manifest.as_ref().and_then(alone).map(|(config, _)| config),
        manifest_path: manifest.map(|manifest| manifest.path),
    })
}

/// Reads the requested manifest, or kubeadm's default one if nothing else identifies the cluster.
fn load_manifest(
    options: &ConnectOptions,
    env: EnvLookup<'_>,
    configured: Option<&Cluster>,
) -> Result<Option<Manifest>, Failure> {
    let configured_path = configured.and_then(|cluster| cluster.manifest.as_ref());
    if let Some(path) = options.from_manifest.as_ref().or(configured_path) {
        return Manifest::read(path).map(Some);
    }
    if configured.is_some() {
        return Ok(None);
    }
    let named = options.endpoints.is_some() || etcdctl_var(env, "ENDPOINTS").is_some();
    let kubeadm = Path::new(KUBEADM_PATH);
    let implied = !named && kubeadm.exists();
    implied.then(|| Manifest::read(kubeadm)).transpose()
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
    manifest: Option<&Manifest>,
    configured: Option<&Cluster>,
) -> Result<(Config, bool), Failure> {
    let environment = env;
    // Ignore the environment if a cluster is configured: the variables may describe another
    // cluster.
    let env: EnvLookup<'_> = if configured.is_some() { &|_| None } else { env };
    if options.discovery_srv.is_some() || etcdctl_var(env, "DISCOVERY_SRV").is_some() {
        return Err(Failure::usage("--discovery-srv is not supported")
            .remedy("list the members' client URLs with --endpoints"));
    }
    let configured_endpoints = configured.map(|cluster| cluster.endpoints.join(","));
    let configured_endpoints = configured_endpoints.filter(|endpoints| !endpoints.is_empty());
    let named = options.endpoints.clone().or_else(|| etcdctl_var(env, "ENDPOINTS"));
    // A manifest names one member, but its certificates work for all. A configuration often lists
    // only one member too.
    let all_members = options.cluster
        || (named.is_none() && (manifest.is_some() || configured_endpoints.is_some()));
    let endpoints = match (named.or(configured_endpoints), manifest) {
        (Some(endpoints), _) => endpoints,
        (None, Some(manifest)) => {
            manifest_endpoint(manifest).ok_or_else(|| no_client_url_error(manifest))?
        }
        (None, None) => DEFAULT_ENDPOINT.to_owned(),
    };
    let files = configured.and_then(Cluster::tls).unwrap_or_default();
    let path = |flag: &Option<PathBuf>, file: Option<PathBuf>, name: &str, listed: &str| {
        let given = flag.clone().or(file);
        let given = given.or_else(|| etcdctl_var(env, name).map(PathBuf::from));
        given.or_else(|| manifest?.path_flag(listed))
    };
    let tls = TlsFiles {
        ca_cert: path(&options.cacert, files.ca_cert, "CACERT", "trusted-ca-file"),
        cert: path(&options.cert, files.cert, "CERT", "cert-file"),
        key: path(&options.key, files.key, "KEY", "key-file"),
        insecure_skip_verify: options
            .insecure_skip_tls_verify
            .or_else(|| parse_switch(&etcdctl_var(env, "INSECURE_SKIP_TLS_VERIFY")?))
            .unwrap_or(false),
    };
    let has_tls = tls.ca_cert.is_some() || tls.cert.is_some() || tls.insecure_skip_verify;
    let credentials = match configured.filter(|_| options.user.is_none()) {
        Some(cluster) => cluster.credentials(environment).map_err(Failure::usage)?,
        None => resolve_credentials(context, options, env)?,
    };
    let config = Config {
        tls: (has_tls || tls.key.is_some()).then_some(tls),
        credentials,
        timeouts: resolve_timeouts(options, env)?,
        ..Config::new([endpoints])
    };
    Ok((config, all_members))
}

/// The member's loopback client URL if it has one, else its first client URL.
fn manifest_endpoint(manifest: &Manifest) -> Option<String> {
    let listed = manifest.flag("listen-client-urls").or(manifest.flag("advertise-client-urls"))?;
    let urls: Vec<_> = listed.split(',').map(str::trim).filter(|url| !url.contains("$(")).collect();
    let is_local = |url: &&&str| url.contains("//127.") || url.contains("//localhost");
    urls.iter().find(is_local).or(urls.first()).map(ToString::to_string)
}

/// The error for a manifest without a usable client URL. The default endpoint is not used instead,
/// because another etcd may listen there.
fn no_client_url_error(manifest: &Manifest) -> Failure {
    let path = manifest.path.display();
    Failure::refused(format!("cannot determine etcd's client URL from manifest {path}")).remedy(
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
    use crate::recording::test_context;
    use rekindle_protocol::exit::Code;
    use std::collections::BTreeMap;

    fn resolve_with_env(
        options: &ConnectOptions,
        env: &[(&str, &str)],
        manifest: Option<&Manifest>,
    ) -> Result<(Config, bool), Failure> {
        let env: BTreeMap<_, _> = env.iter().copied().collect();
        build_config(
            &test_context(),
            options,
            &|name| env.get(name).map(ToString::to_string),
            manifest,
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
        let manifest = Manifest::read(&path).unwrap();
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
            let manifest = Manifest::read(&path).unwrap();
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
        assert!(refused.remedy.unwrap().contains("--endpoints"));
    }
}
