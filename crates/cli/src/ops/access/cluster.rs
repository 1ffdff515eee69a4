//! Builds the etcd client and translates its errors into advice. Settings come from flags, then the
//! environment, then the manifest, then etcdctl's defaults.

use super::manifest::{KUBEADM_PATH, Manifest};
use crate::args::ConnectArgs;
use crate::command_line::parse_switch;
use crate::ops::configured;
use crate::ops::error::Failure;
use crate::ops::time::parse_duration;
use rekindle_client::{
    Client, Config, Credentials, DialFault, Error, EtcdFault, FileRole, Timeouts, TlsFault,
    TlsFiles,
};
use rekindle_config::Cluster;
use rekindle_protocol::exit::Code;
use std::io::IsTerminal;
use std::path::{Path, PathBuf};
use std::time::Duration;

pub(crate) const DEFAULT_ENDPOINT: &str = "127.0.0.1:2379";

/// A configured client for one cluster.
pub(crate) struct Connection {
    pub client: Client,
    /// Whether the command applies to all members, not only to the listed endpoints.
    pub all_members: bool,
}

/// Looks up an environment variable. Tests substitute their own lookup.
pub(crate) type EnvLookup<'a> = &'a dyn Fn(&str) -> Option<String>;

pub(crate) fn connect(args: &ConnectArgs) -> Result<Connection, Failure> {
    let configured = configured::cluster();
    let path = configured.and_then(|cluster| cluster.manifest.as_ref());
    let manifest = match path.zip(configured::state_dir()).filter(|_| args.from_manifest.is_none())
    {
        Some((path, state)) => Some(Manifest::read_or_cached(path, &state)?),
        None => load_manifest(args, &env_var, configured)?,
    };
    let (config, all_members) = build_config(args, &env_var, manifest.as_ref(), configured)?;
    let client = Client::new(config).map_err(explain)?;
    Ok(Connection { client, all_members })
}

/// Checks a configured cluster's connection settings offline: the TLS files must exist and match
/// each other.
pub(crate) fn check(cluster: &Cluster) -> Result<Client, Failure> {
    let args = ConnectArgs::default();
    let manifest = load_manifest(&args, &env_var, Some(cluster))?;
    let (config, _) = build_config(&args, &env_var, manifest.as_ref(), Some(cluster))?;
    Client::new(config).map_err(explain)
}

/// Connection settings from flags, environment and manifest, without a configuration file.
pub(crate) struct ResolvedConnection {
    pub build_config: Config,
    /// The manifest that was used, if any.
    pub load_manifest: Option<PathBuf>,
    /// The settings that the manifest alone provides.
    pub from_manifest: Option<Config>,
}

/// Resolves the connection settings, so that they can be written to a configuration file.
pub(crate) fn resolve(args: &ConnectArgs) -> Result<ResolvedConnection, Failure> {
    let manifest = load_manifest(args, &env_var, None)?;
    let alone =
        |manifest| build_config(&ConnectArgs::default(), &|_| None, Some(manifest), None).ok();
    Ok(ResolvedConnection {
        build_config: build_config(args, &env_var, manifest.as_ref(), None)?.0,
        from_manifest: manifest.as_ref().and_then(alone).map(|(config, _)| config),
        load_manifest: manifest.map(|manifest| manifest.path),
    })
}

/// Reads the requested manifest, or kubeadm's default one if nothing else identifies the cluster.
fn load_manifest(
    args: &ConnectArgs,
    env: EnvLookup<'_>,
    configured: Option<&Cluster>,
) -> Result<Option<Manifest>, Failure> {
    let configured_path = configured.and_then(|cluster| cluster.manifest.as_ref());
    if let Some(path) = args.from_manifest.as_ref().or(configured_path) {
        return Manifest::read(path).map(Some);
    }
    if configured.is_some() {
        return Ok(None);
    }
    let named = args.endpoints.is_some() || etcdctl_var(env, "ENDPOINTS").is_some();
    let kubeadm = Path::new(KUBEADM_PATH);
    let implied = !named && kubeadm.exists();
    implied.then(|| Manifest::read(kubeadm)).transpose()
}

/// Reads an environment variable, treating an empty value as unset.
pub(crate) fn env_var(name: &str) -> Option<String> {
    std::env::var(name).ok().filter(|value| !value.is_empty())
}

/// Reads `REKINDLE_<name>`, falling back to `ETCDCTL_<name>`.
pub(crate) fn etcdctl_var(env: EnvLookup<'_>, name: &str) -> Option<String> {
    env(&format!("REKINDLE_{name}")).or_else(|| env(&format!("ETCDCTL_{name}")))
}

fn build_config(
    args: &ConnectArgs,
    env: EnvLookup<'_>,
    manifest: Option<&Manifest>,
    configured: Option<&Cluster>,
) -> Result<(Config, bool), Failure> {
    let environment = env;
    // Ignore the environment if a cluster is configured: the variables may describe another
    // cluster.
    let env: EnvLookup<'_> = if configured.is_some() { &|_| None } else { env };
    if args.discovery_srv.is_some() || etcdctl_var(env, "DISCOVERY_SRV").is_some() {
        return Err(Failure::usage("--discovery-srv is not supported")
            .remedy("list the members' client URLs with --endpoints"));
    }
    let of_configured = configured.map(|cluster| cluster.endpoints.join(","));
    let of_configured = of_configured.filter(|endpoints| !endpoints.is_empty());
    let named = args.endpoints.clone().or_else(|| etcdctl_var(env, "ENDPOINTS"));
    // A manifest names one member, but its certificates work for all. A configuration often lists
    // only one member too.
    let all_members =
        args.cluster || (named.is_none() && (manifest.is_some() || of_configured.is_some()));
    let endpoints = match (named.or(of_configured), manifest) {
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
        ca_cert: path(&args.cacert, files.ca_cert, "CACERT", "trusted-ca-file"),
        cert: path(&args.cert, files.cert, "CERT", "cert-file"),
        key: path(&args.key, files.key, "KEY", "key-file"),
        insecure_skip_verify: args
            .insecure_skip_tls_verify
            .or_else(|| parse_switch(&etcdctl_var(env, "INSECURE_SKIP_TLS_VERIFY")?))
            .unwrap_or(false),
    };
    let has_tls = tls.ca_cert.is_some() || tls.cert.is_some() || tls.insecure_skip_verify;
    let credentials = match configured.filter(|_| args.user.is_none()) {
        Some(cluster) => cluster.credentials(environment).map_err(Failure::usage)?,
        None => resolve_credentials(args, env)?,
    };
    let config = Config {
        tls: (has_tls || tls.key.is_some()).then_some(tls),
        credentials,
        timeouts: resolve_timeouts(args, env)?,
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

/// The default endpoint is no substitute: another etcd may listen there.
fn no_client_url_error(manifest: &Manifest) -> Failure {
    let path = manifest.path.display();
    Failure::refused(format!("cannot determine etcd's client URL from manifest {path}")).remedy(
        "set --endpoints, or endpoints in the configuration; if etcd uses TLS, also set --cacert, \
         --cert and --key",
    )
}

fn resolve_credentials(
    args: &ConnectArgs,
    env: EnvLookup<'_>,
) -> Result<Option<Credentials>, Failure> {
    let Some(user) = args.user.clone().or_else(|| etcdctl_var(env, "USER")) else {
        return Ok(None);
    };
    let mut password = args.password.clone().or_else(|| etcdctl_var(env, "PASSWORD"));
    if password.is_none() && !user.contains(':') && std::io::stdin().is_terminal() {
        let prompted = rpassword::prompt_password(format!("Password for {user}: "));
        let failed = |error| Failure::new(Code::Failed, format!("reading the password: {error}"));
        password = Some(prompted.map_err(failed)?);
    }
    Credentials::from_flags(&user, password.as_deref()).map(Some).map_err(explain)
}

fn resolve_timeouts(args: &ConnectArgs, env: EnvLookup<'_>) -> Result<Timeouts, Failure> {
    let default = Timeouts::default();
    let time = |flag: Option<Duration>, name: &str, default| match flag {
        Some(given) => Ok(given),
        None => etcdctl_var(env, name).map_or(Ok(default), |text| {
            parse_duration(&text)
                .map_err(|fault| Failure::usage(format!("invalid ETCDCTL_{name}: {fault}")))
        }),
    };
    Ok(Timeouts {
        dial: time(args.dial_timeout, "DIAL_TIMEOUT", default.dial)?,
        command: time(args.command_timeout, "COMMAND_TIMEOUT", default.command)?,
        stall: time(args.stall_timeout, "STALL_TIMEOUT", default.stall)?,
        keepalive_time: time(args.keepalive_time, "KEEPALIVE_TIME", default.keepalive_time)?,
        keepalive_timeout: time(
            args.keepalive_timeout,
            "KEEPALIVE_TIMEOUT",
            default.keepalive_timeout,
        )?,
        ..default
    })
}

/// Converts a client error into a failure with an exit code and a remedy.
pub(crate) fn explain(error: Error) -> Failure {
    let failure = Failure::new(exit_code(&error), error.to_string());
    match remedy(&error) {
        Some(remedy) => failure.remedy(remedy),
        None => failure,
    }
}

fn exit_code(error: &Error) -> Code {
    match error {
        Error::Endpoint { .. }
        | Error::NoEndpoints
        | Error::NoPassword { .. }
        | Error::HalfIdentity { .. } => Code::Usage,
        error if error.is_transient() => Code::Transient,
        _ => Code::Failed,
    }
}

fn remedy(error: &Error) -> Option<String> {
    let text = match error {
        Error::Endpoint { .. } | Error::NoEndpoints => {
            "set --endpoints in the same format as for etcdctl, for example https://10.0.0.1:2379"
        }
        Error::NoPassword { .. } => "use --user NAME:PASSWORD, or set ETCDCTL_PASSWORD",
        Error::HalfIdentity { .. } => "set both --cert and --key, or neither",
        Error::KeyMismatch { .. } => "set --key to the private key of the certificate in --cert",
        Error::File { role, .. } => {
            let flag = tls_file_flag(*role);
            return Some(format!(
                "check that {flag} names a PEM file that the current user can read (with kubeadm, \
                 the files are in /etc/kubernetes/pki/etcd and only root can read them)"
            ));
        }
        Error::Unreachable { fault, .. } => dial_remedy(fault),
        Error::Tls { fault, .. } => return tls_remedy(fault).map(str::to_owned),
        Error::Etcd { fault, .. } => return etcd_remedy(*fault).map(str::to_owned),
        Error::Stalled { .. } => {
            "check the member's disk and network, increase --stall-timeout, or list several \
             --endpoints so that another member can be tried"
        }
        Error::Deadline { .. } => {
            "check that the cluster has a leader (etcdctl endpoint status), or increase \
             --command-timeout; if there is no leader, rekindle save --allow-no-quorum saves the \
             data of one member"
        }
        Error::AllFailed { failures } => return failures.iter().find_map(remedy),
        _ => return None,
    };
    Some(text.to_owned())
}

fn tls_file_flag(role: FileRole) -> &'static str {
    match role {
        FileRole::CaCert => "--cacert",
        FileRole::Cert => "--cert",
        FileRole::Key => "--key",
    }
}

fn dial_remedy(fault: &DialFault) -> &'static str {
    match fault {
        DialFault::UnknownHost { .. } => "check the host name in --endpoints",
        DialFault::Refused => {
            "check the address and port in --endpoints, and that etcd is running on that host"
        }
        DialFault::TimedOut(_) => {
            "check the address in --endpoints, the firewall rules, and that etcd is running on \
             that host"
        }
        _ => "check --endpoints and the network connection",
    }
}

fn tls_remedy(fault: &TlsFault) -> Option<&'static str> {
    Some(match fault {
        TlsFault::UnknownAuthority { .. } => {
            "set --cacert to the CA certificate that signed the server's certificate (kubeadm: \
             /etc/kubernetes/pki/etcd/ca.crt)"
        }
        TlsFault::Expired { .. } => {
            "renew the server's certificate (kubeadm certs renew etcd-server), or correct this \
             host's clock if it is wrong"
        }
        TlsFault::NotYetValid { .. } => "correct the clock on this host or on the server",
        TlsFault::WrongName { .. } => {
            "use a host name or IP address from the server's certificate in --endpoints, or \
             reissue the certificate to include this address"
        }
        TlsFault::ClientCertificateWanted => {
            "set --cert and --key to a client certificate and its key (kubeadm: \
             /etc/kubernetes/pki/etcd/healthcheck-client.crt and .key)"
        }
        TlsFault::ClientCertificateRefused { .. } => {
            "set --cert and --key to a client certificate that has not expired and is signed by a \
             CA that the server trusts"
        }
        TlsFault::PeerIsPlain => "use http:// in --endpoints, because the server does not use TLS",
        TlsFault::PeerIsTls => "use https:// in --endpoints, because the server requires TLS",
        _ => return None,
    })
}

fn etcd_remedy(fault: EtcdFault) -> Option<&'static str> {
    Some(match fault {
        EtcdFault::AuthFailed => "check --user and --password",
        EtcdFault::PermissionDenied => {
            "use an etcd user with the root role, which snapshots require: etcdctl user \
             grant-role NAME root"
        }
        EtcdFault::UserEmpty => {
            "set --user, or use the client certificate of an etcd user, because authentication is \
             enabled"
        }
        EtcdFault::NoLeader | EtcdFault::TimedOut => {
            "check the members with etcdctl endpoint status: the cluster has no leader. To save \
             the data of one member anyway, run rekindle save --allow-no-quorum"
        }
        _ => return None,
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeMap;

    fn resolve_with_env(
        args: &ConnectArgs,
        env: &[(&str, &str)],
        manifest: Option<&Manifest>,
    ) -> Result<(Config, bool), Failure> {
        let env: BTreeMap<_, _> = env.iter().copied().collect();
        build_config(args, &|name| env.get(name).map(ToString::to_string), manifest, None)
    }

    fn default_args() -> ConnectArgs {
        ConnectArgs::default()
    }

    #[test]
    fn uses_etcdctl_defaults() {
        let (config, all) = resolve_with_env(&default_args(), &[], None).unwrap();
        assert_eq!((config.endpoints, all), (vec!["127.0.0.1:2379".to_owned()], false));
        assert!(config.tls.is_none() && config.credentials.is_none());
    }

    #[test]
    fn flags_override_rekindle_then_etcdctl_variables() {
        let env = [("ETCDCTL_ENDPOINTS", "a:1"), ("ETCDCTL_CACERT", "/ca")];
        let endpoints =
            |args: &ConnectArgs, env: &[_]| resolve_with_env(args, env, None).unwrap().0.endpoints;
        assert_eq!(endpoints(&default_args(), &env), ["a:1"]);
        let both = [env[0], env[1], ("REKINDLE_ENDPOINTS", "b:1")];
        assert_eq!(endpoints(&default_args(), &both), ["b:1"]);
        let flag = ConnectArgs { endpoints: Some("c:1".to_owned()), ..default_args() };
        assert_eq!(endpoints(&flag, &both), ["c:1"]);
        let tls = resolve_with_env(&flag, &both, None).unwrap().0.tls.unwrap();
        assert_eq!(tls.ca_cert, Some(PathBuf::from("/ca")));
    }

    #[test]
    fn timeouts_fall_back_to_environment() {
        let env = [("ETCDCTL_DIAL_TIMEOUT", "7s"), ("ETCDCTL_COMMAND_TIMEOUT", "1m")];
        let timeouts = resolve_with_env(&default_args(), &env, None).unwrap().0.timeouts;
        assert_eq!(timeouts.dial, Duration::from_secs(7));
        assert_eq!(timeouts.command, Duration::from_secs(60));
        let bad = resolve_with_env(&default_args(), &[("ETCDCTL_DIAL_TIMEOUT", "soon")], None)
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
        let (config, all) = resolve_with_env(&default_args(), &[], Some(&manifest)).unwrap();
        assert_eq!((config.endpoints, all), (vec!["https://127.0.0.1:2379".to_owned()], true));
        let tls = config.tls.unwrap();
        assert_eq!(tls.ca_cert, Some(PathBuf::from("/etc/pki/ca.crt")));
        assert_eq!(tls.key, Some(PathBuf::from("/etc/pki/server.key")));
        let flag = ConnectArgs { endpoints: Some("c:1".to_owned()), ..default_args() };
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
            let refused = resolve_with_env(&default_args(), &[], Some(&manifest)).unwrap_err();
            assert_eq!(refused.code, Code::Refused, "{flag}");
            let given = ConnectArgs { endpoints: Some("c:1".to_owned()), ..default_args() };
            assert_eq!(
                resolve_with_env(&given, &[], Some(&manifest)).unwrap().0.endpoints,
                ["c:1"]
            );
        }
    }

    #[test]
    fn srv_discovery_is_refused_with_remedy() {
        let flag = ConnectArgs { discovery_srv: Some("example.com".to_owned()), ..default_args() };
        let refused = resolve_with_env(&flag, &[], None).unwrap_err();
        assert_eq!(refused.code, Code::Usage);
        assert!(refused.remedy.unwrap().contains("--endpoints"));
    }
}
