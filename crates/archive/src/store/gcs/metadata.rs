//! Gets the access token of the instance's or the pod's service account from the metadata server.

use super::client::TokenRequest;
use super::token::Token;
use crate::store::StoreOptions;
use crate::store::http::RequestError;
use object_store::client::{HttpClient, HttpError};
use object_store::{Error, Result};
use std::error::Error as _;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

/// The variables that replace the default addresses, in the order in which they are tried.
pub(in crate::store) const VARIABLES: [&str; 3] =
    ["GCE_METADATA_HOST", "GCE_METADATA_ROOT", "GCE_METADATA_IP"];
const DEFAULT_HOSTS: [&str; 2] = ["metadata.google.internal", "169.254.169.254"];
const TOKEN_PATH: &str = "computeMetadata/v1/instance/service-accounts/default/token";
/// The token for an emulator, which checks none.
pub(super) const NO_TOKEN: &str = "none";
/// Interval at which a host without an identity asks for one again.
const RECHECK_INTERVAL: Duration = Duration::from_secs(3600);

pub(super) struct MetadataServer {
    hosts: Vec<String>,
    /// Whether the storage may be an emulator, so that a host without an identity can continue.
    /// The first token ends this.
    is_optional: AtomicBool,
}

impl MetadataServer {
    pub(super) fn new(options: &StoreOptions, is_optional: bool) -> Self {
        let mut hosts: Vec<_> =
            VARIABLES.iter().filter_map(|name| options.variable(name)).collect();
        if hosts.is_empty() {
            hosts = DEFAULT_HOSTS.to_vec();
        }
        Self {
            hosts: hosts.into_iter().map(str::to_owned).collect(),
            is_optional: is_optional.into(),
        }
    }

    pub(super) async fn fetch(&self, client: &HttpClient) -> Result<Token> {
        let mut response = Ok(String::new());
        for host in &self.hosts {
            let url = format!("http://{host}/{TOKEN_PATH}");
            let headers = vec![("metadata-flavor", "Google")];
            let request = TokenRequest { url: &url, headers, ..TokenRequest::default() };
            response = request.send(client).await;
            if !response.as_ref().is_err_and(is_unreachable) {
                break;
            }
        }
        match response.and_then(|body| Token::from_oauth(&body)) {
            Ok(token) => {
                self.is_optional.store(false, Ordering::Relaxed);
                Ok(token)
            }
            Err(_) if self.is_optional.load(Ordering::Relaxed) => {
                tracing::warn!(
                    "no Google Cloud credentials were found, so storage requests are sent without \
                     credentials. For an emulator, set STORAGE_EMULATOR_HOST to skip the search"
                );
                Token::new(NO_TOKEN.to_owned(), RECHECK_INTERVAL)
            }
            Err(error) => Err(error),
        }
    }
}

fn is_unreachable(error: &Error) -> bool {
    let error = error.source().and_then(|source| source.downcast_ref::<HttpError>());
    let cause = error.and_then(|error| error.source()?.downcast_ref());
    matches!(cause, Some(RequestError::Unreachable { .. }))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::store::Provider;
    use crate::store::http::Connector;
    use rekindle_testkit::HeldPort;

    #[test]
    fn only_a_possible_emulator_works_without_a_metadata_server() {
        let closed = HeldPort::new();
        let variables =
            [(VARIABLES[0].to_owned(), format!("127.0.0.1:{}", closed.number()))].into();
        let options = StoreOptions { variables, ..StoreOptions::default() };
        let client = HttpClient::new(Connector::new(&options, Provider::Gcs).unwrap());
        let runtime = crate::store::shared_runtime().unwrap();
        let fetch = |is_optional| {
            runtime.block_on(MetadataServer::new(&options, is_optional).fetch(&client))
        };
        assert!(fetch(true).is_ok());
        assert!(fetch(false).is_err_and(|error| is_unreachable(&error)));
    }
}
