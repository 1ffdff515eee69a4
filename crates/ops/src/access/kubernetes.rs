//! Builds the client for the Kubernetes API. `kube`'s own client takes no certificate verifier and
//! ignores `NO_PROXY`, so its layers are assembled here.

use http::Uri;
use hyper::rt::{Read, Write};
use hyper_rustls::{FixedServerNameResolver, HttpsConnectorBuilder};
use hyper_timeout::TimeoutConnector;
use hyper_util::client::legacy::connect::proxy::Tunnel;
use hyper_util::client::legacy::connect::{Connection, HttpConnector};
use hyper_util::client::proxy::matcher::Matcher;
use hyper_util::rt::{TokioExecutor, TokioTimer};
use kube::client::retry::RetryPolicy;
use kube::client::{Body, ConfigExt};
use kube::{Client, Config, Error};
use rekindle_net::proxy::Proxies;
use rekindle_net::tls::{Authorities, CaBundle, INVALID_CERTIFICATE, Trust, Verifier};
use std::sync::Arc;
use tower::retry::RetryLayer;
use tower::{BoxError, Service, ServiceBuilder};

/// Creates a client for `config`. It must be called inside an async runtime.
///
/// # Errors
/// The certificates, the credentials or the proxy cannot be used.
pub fn client(config: Config) -> Result<Client, Error> {
    let mut direct = HttpConnector::new();
    direct.enforce_http(false);
    let Some(proxy) = proxy_url(&config) else { return with_connector(config, direct) };
    // The matcher separates the proxy's address from its user and password.
    let proxy = Matcher::builder().all(proxy).build().intercept(&config.cluster_url);
    let proxy = proxy.filter(|proxy| matches!(proxy.uri().scheme_str(), Some("http" | "https")));
    let proxy = proxy.ok_or_else(|| invalid("the proxy's URL must use http:// or https://"))?;
    let tls = Verifier::new(Authorities::system()).into_config().with_no_client_auth();
    let to_proxy = HttpsConnectorBuilder::new().with_tls_config(tls).https_or_http();
    let mut tunnel =
        Tunnel::new(proxy.uri().clone(), to_proxy.enable_http1().wrap_connector(direct));
    if let Some(credentials) = proxy.basic_auth() {
        tunnel = tunnel.with_auth(credentials.clone());
    }
    with_connector(config, tunnel)
}

/// The kubeconfig's `proxy-url`, or else the proxy that the environment selects. A pod that uses
/// its service account has none.
fn proxy_url(config: &Config) -> Option<String> {
    let configured = config.proxy_url.as_ref()?;
    // `kube` fills in these variables if the kubeconfig names no proxy.
    let mut variables = ["HTTPS_PROXY", "https_proxy"].into_iter().flat_map(std::env::var);
    if !variables.any(|value| value.parse::<Uri>().is_ok_and(|url| url == *configured)) {
        return Some(configured.to_string());
    }
    let server = config.cluster_url.to_string().parse().ok()?;
    Proxies::from_env().for_url(&server).map(ToString::to_string)
}

fn verifier(config: &Config) -> Result<Verifier, Error> {
    if config.accept_invalid_certs {
        return Ok(Verifier::insecure());
    }
    Ok(Verifier::new(match (&config.root_cert_file, &config.root_cert) {
        // The kubelet replaces a pod's CA file when the CA is rotated.
        (Some(path), _) => {
            Authorities::only(CaBundle::read(path).map_err(invalid)?).map_err(invalid)?
        }
        (None, Some(certificates)) => {
            let trust = Trust::new(certificates.iter().cloned().map(Into::into).collect());
            let cause = || invalid(format!("invalid certificate-authority: {INVALID_CERTIFICATE}"));
            Arc::new(trust.ok_or_else(cause)?).into()
        }
        (None, None) => Authorities::system(),
    }))
}

fn with_connector<C>(mut config: Config, connector: C) -> Result<Client, Error>
where
    C: Service<Uri> + Clone + Send + Sync + 'static,
    C::Response: Connection + Read + Write + Send + Unpin + 'static,
    C::Future: Send + 'static,
    C::Error: Into<BoxError>,
{
    let verifier = Arc::new(verifier(&config)?);
    // `kube` supplies only the client certificate.
    config.root_cert = Some(Vec::new());
    config.root_cert_file = None;
    let mut tls = config.rustls_client_config()?;
    tls.dangerous().set_certificate_verifier(verifier);
    let mut https = HttpsConnectorBuilder::new().with_tls_config(tls).https_or_http();
    if let Some(name) = config.tls_server_name.clone() {
        let name = name.try_into().map_err(|_| invalid("tls-server-name is not a host name"))?;
        https = https.with_server_name_resolver(FixedServerNameResolver::new(name));
    }
    let mut connector = TimeoutConnector::new(https.enable_http1().wrap_connector(connector));
    connector.set_connect_timeout(config.connect_timeout);
    connector.set_read_timeout(config.read_timeout);
    connector.set_write_timeout(config.write_timeout);
    connector.set_reset_reader_on_write(config.reset_reader_on_write);
    let transport = hyper_util::client::legacy::Builder::new(TokioExecutor::new())
        .pool_timer(TokioTimer::new())
        .build::<_, Body>(connector);
    let service = ServiceBuilder::new()
        .layer(config.base_uri_layer())
        .option_layer(config.default_retry.then(|| RetryLayer::new(RetryPolicy::server_retry())))
        .option_layer(config.auth_layer()?)
        .layer(config.extra_headers_layer()?)
        .map_err(BoxError::from)
        .service(transport);
    Ok(Client::new(service, config.default_namespace))
}

fn invalid(cause: impl Into<BoxError>) -> Error {
    Error::Service(cause.into())
}
