//! Chooses the endpoint and the certificates for connecting to a local etcd.

use super::host::Host;
use super::model::{ClientSettings, LocalEtcd};
use super::settings::{SettingSource, Settings, known_urls};
use rekindle_os::url::EtcdUrl;
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use x509_parser::extensions::GeneralName;
use x509_parser::pem::{Pem, parse_x509_pem};

/// A certificate and its key.
#[derive(Clone)]
struct KeyPair {
    cert: PathBuf,
    key: PathBuf,
    source: SettingSource,
}

pub(super) fn choose(host: &Host, etcd: &LocalEtcd) -> ClientSettings {
    let mut client = ClientSettings::default();
    if let Some((endpoints, source)) = endpoints(host, etcd) {
        (client.endpoints, client.endpoints_source) = (endpoints, Some(source));
    }
    // The other members may need certificates although this endpoint does not. But a file that is
    // missing must not stop a command that works without it.
    let is_optional = etcd.manifest.is_none() && client.is_plain();
    let is_kept = |path: &Path| !is_optional || !host.is_missing(path);
    (client.cacert, client.cacert_source) = ca(host, etcd).filter(|(ca, _)| is_kept(ca)).unzip();
    let pair = key_pair(host, etcd).filter(|pair| is_kept(&pair.cert) && is_kept(&pair.key));
    if let Some(KeyPair { cert, key, source }) = pair {
        (client.cert, client.key, client.cert_source) = (Some(cert), Some(key), Some(source));
    }
    client
}

impl ClientSettings {
    /// Whether a CA or a client certificate was found.
    pub fn has_tls_files(&self) -> bool {
        self.cacert.is_some() || self.cert.is_some()
    }

    /// Whether no endpoint uses TLS.
    pub(crate) fn is_plain(&self) -> bool {
        self.endpoints.iter().all(|url| url.starts_with("http://") || url.starts_with("unix:"))
    }
}

impl LocalEtcd {
    /// Every URL by which a client may name this etcd.
    pub fn endpoint_urls(&self) -> Vec<&str> {
        let lists = ["advertise-client-urls", "listen-client-urls"].map(|name| self.flag(name));
        let urls = lists.into_iter().flatten().flat_map(|list| list.split(','));
        self.client.endpoints.iter().map(String::as_str).chain(urls).collect()
    }

    /// Adds `http://` to those of the comma-separated `endpoints` that have no scheme, if this etcd's
    /// listeners show that they are plain. With its certificates, they would use TLS.
    pub fn with_plain_schemes(&self, endpoints: &str) -> String {
        let listeners = self.settings.urls("listen-client-urls");
        let is_plain = |endpoint: &str| {
            let plain = format!("http://{endpoint}");
            let url = EtcdUrl::parse(&plain);
            let url = url.unwrap_or(EtcdUrl { scheme: "http", host: endpoint, port: 2379 });
            if let Some(own) = listeners.iter().find(|listener| listener.accepts(&url)) {
                return own.scheme == "http";
            }
            // The other members are expected to use the same ports.
            let has_tls = listeners.iter().any(|it| it.port == url.port && it.scheme == "https");
            !has_tls && !self.client.endpoints.is_empty() && self.client.is_plain()
        };
        let complete = |endpoint: &str| {
            let has_scheme = ["://", "unix:", "unixs:"].iter().any(|it| endpoint.contains(it));
            if self.client.has_tls_files() && !has_scheme && is_plain(endpoint.trim()) {
                format!("http://{}", endpoint.trim())
            } else {
                endpoint.to_owned()
            }
        };
        endpoints.split(',').map(complete).collect::<Vec<_>>().join(",")
    }
}

fn endpoints(host: &Host, etcd: &LocalEtcd) -> Option<(Vec<String>, SettingSource)> {
    if let Some(url) = member_endpoint(host, etcd) {
        let source =
            etcd.source_of("listen-client-urls").or(etcd.source_of("advertise-client-urls"));
        return Some((vec![url], source?.clone()));
    }
    let listed = etcd.own_api_server().and_then(|it| it.settings.values.get("servers"));
    let listed = listed.or(etcd.settings.etcdctl.get("endpoints"))?;
    let urls = known_urls(&listed.value).iter().map(ToString::to_string).collect();
    Some((urls, listed.source.clone()))
}

/// The member's client URL: one that its certificate covers, and loopback if possible.
fn member_endpoint(host: &Host, etcd: &LocalEtcd) -> Option<String> {
    let settings = &etcd.settings;
    let (wildcards, mut urls): (Vec<_>, Vec<_>) =
        settings.urls("listen-client-urls").into_iter().partition(EtcdUrl::is_wildcard);
    urls.sort_by_key(|url| !url.is_loopback());
    let advertised = settings.urls("advertise-client-urls");
    let loopback = wildcards
        .iter()
        .flat_map(|url| ["127.0.0.1", "localhost"].map(|host| EtcdUrl { host, ..*url }));
    let certificate = server_certificate(settings).and_then(|(path, _)| read_pem(host, &path));
    // Without the certificate, the advertised URL is the one that it most likely covers.
    if certificate.is_none() && wildcards.iter().any(|url| url.scheme == "https") {
        urls.extend(advertised.iter().filter(|url| !url.is_wildcard()));
    }
    urls.extend(loopback.chain(advertised).chain(wildcards.iter().copied()));
    let is_usable = |url: &&EtcdUrl<'_>| {
        url.scheme == "http" || certificate.as_ref().is_none_or(|pem| covers(pem, url.host))
    };
    match urls.iter().find(is_usable).or(urls.first()) {
        Some(url @ EtcdUrl { scheme: "http", host: "localhost", .. })
            if etcd.manifest.is_none() =>
        {
            Some(EtcdUrl { host: "127.0.0.1", ..*url }.to_string())
        }
        Some(url) => Some(url.to_string()),
        None => {
            let mut listed = settings.value("listen-client-urls")?.split(',');
            listed.find(|url| url.starts_with("unix") && !url.contains('$')).map(str::to_owned)
        }
    }
}

fn file(settings: &Settings, name: &str) -> Option<(PathBuf, SettingSource)> {
    Some((settings.path(name)?, settings.values.get(name)?.source.clone()))
}

fn etcdctl_file(settings: &Settings, name: &str) -> Option<(PathBuf, SettingSource)> {
    let setting = settings.etcdctl.get(name)?;
    Some((setting.on_host.as_ref()?.path.clone(), setting.source.clone()))
}

fn server_certificate(settings: &Settings) -> Option<(PathBuf, SettingSource)> {
    file(settings, "cert-file").or_else(|| {
        let (data_dir, source) =
            file(settings, "data-dir").filter(|_| settings.is_enabled("auto-tls"))?;
        Some((data_dir.join("fixtures/client/cert.pem"), source))
    })
}

fn ca(host: &Host, etcd: &LocalEtcd) -> Option<(PathBuf, SettingSource)> {
    let settings = &etcd.settings;
    let trusted = file(settings, "trusted-ca-file");
    let layout = SettingSource::Layout(etcd.distribution.name);
    let standard = etcd.distribution.client_files.map(|[ca, ..]| (PathBuf::from(ca), layout));
    let candidates = [
        // A manifest is self-contained: a pod that mounts it may not see the other files.
        trusted.clone().filter(|_| etcd.manifest.is_some()),
        etcdctl_file(settings, "cacert"),
        etcd.own_api_server().and_then(|api_server| file(&api_server.settings, "ca-file")),
        trusted,
        standard.filter(|(path, _)| host.exists(path)),
    ];
    let candidates: Vec<_> = candidates.into_iter().flatten().collect();
    let found = candidates.iter().find(|(path, _)| host.is_readable(path)).or(candidates.first());
    // Without a CA, the server's own certificate identifies it.
    let is_pinned = etcd.manifest.is_none() || settings.value("cert-file").is_none();
    found.cloned().or_else(|| server_certificate(settings).filter(|_| is_pinned))
}

fn key_pair(host: &Host, etcd: &LocalEtcd) -> Option<KeyPair> {
    let settings = &etcd.settings;
    let is_optional = settings.incomplete.is_none()
        && settings.value("trusted-ca-file").is_none()
        && !settings.is_enabled("client-cert-auth");
    let pair = |cert: Option<(PathBuf, SettingSource)>, key: Option<(PathBuf, SettingSource)>| {
        cert.zip(key).map(|((cert, source), (key, _))| KeyPair { cert, key, source })
    };
    let of_etcdctl = pair(etcdctl_file(settings, "cert"), etcdctl_file(settings, "key"));
    let is_usable = |pair: &KeyPair| {
        host.is_readable(&pair.key)
            && host.is_readable(&pair.cert)
            && read_pem(host, &pair.cert).is_none_or(|pem| allows_client_auth(&pem))
    };
    if is_optional && etcd.manifest.is_none() {
        // Another member may require the certificate that is named for clients.
        return of_etcdctl.filter(is_usable);
    }
    let of = |settings: &Settings| pair(file(settings, "cert-file"), file(settings, "key-file"));
    let server = of(settings);
    let candidates = [
        // With authentication, the certificate selects the user. For a manifest that is the user
        // of the server certificate, to whom existing clusters have granted the root role.
        server.clone().filter(|_| {
            etcd.manifest.is_some()
                && settings.config_file.is_none()
                && !etcd.distribution.owns_membership
        }),
        of_etcdctl,
        standard_pair(host, etcd),
        etcd.own_api_server().and_then(|api_server| of(&api_server.settings)),
        server,
        pair(file(settings, "client-cert-file"), file(settings, "client-key-file")),
        pair(file(settings, "peer-cert-file"), file(settings, "peer-key-file")),
        pair(file(settings, "peer-client-cert-file"), file(settings, "peer-client-key-file")),
    ];
    let candidates: Vec<_> = candidates.into_iter().flatten().collect();
    candidates.iter().find(|pair| is_usable(pair)).or(candidates.first()).cloned()
}

/// The distribution's client certificate, preferably the one for this member's node.
fn standard_pair(host: &Host, etcd: &LocalEtcd) -> Option<KeyPair> {
    let [_, cert, key] = etcd.distribution.client_files?;
    let mut found = host.expand_wildcard(cert);
    found.sort_by_key(|(_, node)| Some(node.as_str()) != etcd.flag("name"));
    let source = SettingSource::Layout(etcd.distribution.name);
    let mut pairs = found.into_iter().map(|(cert, node)| KeyPair {
        cert,
        key: key.replace('*', &node).into(),
        source: source.clone(),
    });
    pairs.find(|pair| host.exists(&pair.key))
}

fn read_pem(host: &Host, path: &Path) -> Option<Pem> {
    parse_x509_pem(host.read(path).ok()?.as_bytes()).ok().map(|(_, pem)| pem)
}

fn allows_client_auth(pem: &Pem) -> bool {
    let Ok(certificate) = pem.parse_x509() else { return true };
    let usage = certificate.extended_key_usage().ok().flatten();
    usage.is_none_or(|usage| usage.value.any || usage.value.client_auth)
}

/// Whether a certificate is valid for the host of a URL.
fn covers(pem: &Pem, host: &str) -> bool {
    let Ok(certificate) = pem.parse_x509() else { return true };
    let Ok(Some(names)) = certificate.subject_alternative_name() else { return true };
    let address = host.trim_matches(['[', ']']).parse::<IpAddr>().ok();
    names.value.general_names.iter().any(|name| match (name, address) {
        (GeneralName::IPAddress(bytes), Some(IpAddr::V4(address))) => *bytes == address.octets(),
        (GeneralName::IPAddress(bytes), Some(IpAddr::V6(address))) => *bytes == address.octets(),
        (GeneralName::DNSName(name), None) => match name.strip_prefix("*.") {
            Some(domain) => host.split_once('.').is_some_and(|(_, rest)| rest == domain),
            None => name.eq_ignore_ascii_case(host),
        },
        _ => false,
    })
}
