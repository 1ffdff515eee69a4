//! Sends requests to token services, and keeps their secrets out of errors.

use super::file::MAX_BYTES;
use crate::store::http::{HostLocal, error_response};
use http::{HeaderValue, Method};
use http_body_util::{BodyExt, Limited};
use object_store::client::{HttpClient, HttpError, HttpErrorKind};
use object_store::{Error, Result};
use std::io;
use std::time::Duration;

/// The delay before each retry of a transient failure, in milliseconds.
const RETRY_DELAYS_MS: [u64; 5] = [200, 500, 1000, 3000, 8000];
/// Length in bytes of the shortest part of a secret that is redacted. Parts matter, because a server
/// may truncate or encode the token that it quotes.
const SECRET_PART_BYTES: usize = 10;

/// A request for a token.
#[derive(Default)]
pub(super) struct TokenRequest<'a> {
    pub method: Method,
    pub url: &'a str,
    pub headers: Vec<(&'a str, &'a str)>,
    pub body: String,
    /// The secrets in the body. The header values are redacted too.
    pub secrets: Vec<&'a str>,
    /// Whether the server belongs to this host, so that no proxy is used.
    pub is_host_local: bool,
}

impl TokenRequest<'_> {
    /// Sends the request, with retries, and returns the body of the response.
    pub(super) async fn send(&self, client: &HttpClient) -> Result<String> {
        let mut delays = RETRY_DELAYS_MS.into_iter();
        let response = loop {
            let mut request = http::Request::builder().method(&self.method).uri(self.url);
            for (name, value) in &self.headers {
                request = request.header(*name, *value);
            }
            if self.is_host_local {
                request = request.extension(HostLocal);
            }
            if self.method != Method::GET {
                request = request.header("content-length", HeaderValue::from(self.body.len()));
            }
            let request = request.body(self.body.clone().into());
            let request =
                request.map_err(|_| failure("invalid URL or header in a token request"))?;
            match (client.execute(request).await, delays.next()) {
                (Ok(response), _) => break response,
                (Err(error), Some(delay)) if error.kind() == HttpErrorKind::Request => {
                    tokio::time::sleep(Duration::from_millis(delay)).await;
                }
                (Err(error), _) => return Err(self.convert_error(error)),
            }
        };
        let body = Limited::new(response.into_body(), MAX_BYTES as usize).collect().await;
        let body = body.map_err(|source| Error::Generic { store: "GCS", source })?;
        Ok(String::from_utf8_lossy(&body.to_bytes()).into_owned())
    }

    /// Converts an error response to text, so that its status cannot pass for that of an object.
    fn convert_error(&self, error: HttpError) -> Error {
        let Some(response) = error_response(&error) else {
            return Error::Generic { store: "GCS", source: Box::new(error) };
        };
        let headers = self
            .headers
            .iter()
            .filter(|(name, _)| !["content-type", "metadata-flavor"].contains(name));
        let query = self.url.split_once('?').map(|(_, query)| query);
        let secrets = headers.map(|(_, value)| *value).chain(query).chain(self.secrets.clone());
        let cause = redact_parts(&response.to_string(), secrets);
        if error.kind() != HttpErrorKind::Request {
            return failure(&cause);
        }
        let source = io::Error::new(io::ErrorKind::TimedOut, message(&cause));
        Error::Generic { store: "GCS", source: Box::new(source) }
    }
}

/// The error for credentials that yield no access token.
pub(super) fn failure(cause: &str) -> Error {
    Error::Unauthenticated { path: String::new(), source: message(cause).into() }
}

fn message(cause: &str) -> String {
    format!("cannot get a Google Cloud access token: {cause}")
}

/// Replaces each run of `text` that also occurs in a secret.
fn redact_parts<'a>(text: &str, secrets: impl Iterator<Item = &'a str>) -> String {
    let mut hidden = vec![false; text.len()];
    // Shorter values, such as `true` in a header, would match ordinary text.
    for secret in secrets.filter(|secret| secret.len() > 4) {
        let len = secret.len().min(SECRET_PART_BYTES);
        for start in 0..text.len() {
            if text.get(start..start + len).is_some_and(|part| secret.contains(part)) {
                hidden[start..start + len].fill(true);
            }
        }
    }
    let mut redacted = String::new();
    for (index, character) in text.char_indices() {
        if !hidden[index] {
            redacted.push(character);
        } else if index == 0 || !hidden[index - 1] {
            redacted.push_str("***");
        }
    }
    redacted
}
