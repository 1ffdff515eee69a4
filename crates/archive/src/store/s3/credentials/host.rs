//! Fetches the credentials of the container's or the instance's role. These requests never use a
//! proxy.

use super::{Document, Expiring, classify, send, unusable, wrap};
use crate::store::StoreError;
use crate::store::http::{Connector, HostLocal, error_response, fatal};
use bytes::Bytes;
use http::{Method, Request};
use object_store::client::{HttpError, HttpRequestBody};
use reqwest::Url;
use std::path::PathBuf;
use std::time::Duration;

/// Time to wait for an IMDSv2 token before IMDSv1 is tried. The response never reaches a container
/// if the instance's hop limit is 1.
const TOKEN_TIMEOUT: Duration = Duration::from_secs(5);
/// The statuses with which a metadata service says that it has no IMDSv2.
const NO_IMDSV2: [u16; 3] = [403, 404, 405];

/// The credential endpoint of ECS or EKS Pod Identity.
pub(in crate::store::s3) struct Container {
    pub url: Url,
    pub token: Option<String>,
    /// Takes precedence over `token`. It is read for each request, because it is rotated.
    pub token_file: Option<PathBuf>,
}

impl Container {
    pub(super) async fn fetch(&self, connector: &Connector) -> Result<Expiring, StoreError> {
        let token = match &self.token_file {
            Some(path) => {
                let unreadable = |error| unusable(format!("reading {}: {error}", path.display()));
                Some(rekindle_os::fs::read_small_text(path).map_err(unreadable)?)
            }
            None => self.token.clone(),
        };
        let header = token.as_deref().map(|token| ("authorization", token.trim()));
        let body = request(connector, Method::GET, self.url.as_str(), header).await;
        Document::from_json(&body.map_err(|error| classify(&wrap(error)))?)?.checked()
    }
}

/// The instance metadata service (IMDS).
pub(in crate::store::s3) struct MetadataService {
    pub endpoint: Url,
    /// Whether requests are sent without a session token if the service issues none.
    pub allows_v1: bool,
}

impl MetadataService {
    pub(super) async fn fetch(&self, connector: &Connector) -> Result<Expiring, StoreError> {
        let body = self
            .role_document(connector)
            .await
            .map_err(|error| unusable(std::error::Error::source(&error).unwrap_or(&error)))?;
        Document::from_json(&body)?.checked()
    }

    async fn role_document(&self, connector: &Connector) -> Result<Bytes, HttpError> {
        let token = self.session_token(connector).await?;
        let header = token.as_deref().map(|token| ("x-aws-ec2-metadata-token", token));
        let roles = self.url("meta-data/iam/security-credentials/");
        let role = text(&request(connector, Method::GET, &roles, header).await?);
        request(connector, Method::GET, &format!("{roles}{role}"), header).await
    }

    /// Returns `None` to fall back to IMDSv1, in the same cases as the AWS CLI.
    async fn session_token(&self, connector: &Connector) -> Result<Option<String>, HttpError> {
        let url = self.url("api/token");
        let lifetime = ("x-aws-ec2-metadata-token-ttl-seconds", "600");
        let token = request(connector, Method::PUT, &url, Some(lifetime));
        if !self.allows_v1 {
            return Ok(Some(text(&token.await?)));
        }
        let is_refusal =
            |error: &_| error_response(error).is_some_and(|it| NO_IMDSV2.contains(&it.status));
        match tokio::time::timeout(TOKEN_TIMEOUT, token).await {
            Ok(Ok(token)) => Ok(Some(text(&token))),
            Ok(Err(error)) if !is_refusal(&error) => Err(error),
            _ => Ok(None),
        }
    }

    fn url(&self, path: &str) -> String {
        format!("{}/latest/{path}", self.endpoint.as_str().trim_end_matches('/'))
    }
}

async fn request(
    connector: &Connector,
    method: Method,
    url: &str,
    header: Option<(&str, &str)>,
) -> Result<Bytes, HttpError> {
    let mut request = Request::builder().method(method).uri(url).extension(HostLocal);
    if let Some((name, value)) = header {
        request = request.header(name, value);
    }
    send(connector, request.body(HttpRequestBody::empty()).map_err(fatal)?).await
}

fn text(body: &[u8]) -> String {
    String::from_utf8_lossy(body).trim().to_owned()
}
