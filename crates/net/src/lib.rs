//! The network rules that every client shares: which server certificates are trusted, and which
//! requests use a proxy.

pub mod proxy;
pub mod tls;

use proxy::Proxies;
use tls::Verifier;

/// Starts to build an HTTP/1.1 client that verifies servers with `verifier` and uses `proxies`.
pub fn http_client(verifier: Verifier, proxies: Proxies) -> reqwest::ClientBuilder {
    reqwest::Client::builder()
        .tls_backend_preconfigured(verifier.into_config().with_no_client_auth())
        .http1_only()
        // This also turns off reqwest's own reading of the proxy variables.
        .proxy(reqwest::Proxy::custom(move |url| proxies.for_url(url).cloned()))
        .user_agent(concat!("rekindle/", env!("CARGO_PKG_VERSION")))
}
