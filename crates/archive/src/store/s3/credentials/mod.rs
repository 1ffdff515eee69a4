//! Fetches AWS credentials from their source, and renews them before they expire.

mod host;
mod process;
mod source;

pub(super) use source::{Chain, Source};

use crate::store::error::classify_error;
use crate::store::http::Connector;
use crate::store::open::retry_config;
use crate::store::{StoreError, StoreErrorKind as K, redact};
use async_trait::async_trait;
use bytes::Bytes;
use host::{Container, MetadataService};
use http::header::CONTENT_TYPE;
use jiff::{SignedDuration, Timestamp};
use object_store::CredentialProvider;
use object_store::aws::{AmazonS3Builder, AwsAuthorizer, AwsCredential, AwsCredentialProvider};
use object_store::client::{HttpError, HttpErrorKind, HttpRequest, HttpRequestBody, HttpService};
use serde::Deserialize;
use source::Role;
use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

/// Credentials are renewed this long before they expire, or halfway if they are shorter-lived.
const RENEWAL_MARGIN: SignedDuration = SignedDuration::from_mins(5);
/// Delays between the attempts of a request for credentials.
const RETRY_DELAYS: [Duration; 3] =
    [Duration::from_millis(200), Duration::from_secs(1), Duration::from_secs(4)];

/// Credentials and the time at which they expire, if they do.
type Expiring = (Arc<AwsCredential>, Option<Timestamp>);

/// Credentials as a process, STS, a container endpoint and the metadata service return them.
#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Document {
    version: Option<u64>,
    access_key_id: String,
    secret_access_key: String,
    #[serde(alias = "Token")]
    session_token: Option<String>,
    expiration: Option<String>,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct AssumeRoleResponse {
    assume_role_result: AssumeRoleResult,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct AssumeRoleResult {
    credentials: Document,
}

impl Document {
    /// The parser's error is not shown, because it could quote a secret.
    fn from_json(bytes: &[u8]) -> Result<Self, StoreError> {
        serde_json::from_slice(bytes)
            .map_err(|_| unusable("expected a JSON object with AccessKeyId and SecretAccessKey"))
    }

    fn checked(self) -> Result<Expiring, StoreError> {
        let token = self.session_token.as_deref();
        let keys = source::keys(&self.access_key_id, &self.secret_access_key, token);
        let expiry = self.expiration.filter(|time| !time.is_empty()).map(|time| time.parse());
        let expiry = expiry.transpose().map_err(|_| unusable("Expiration is not an RFC 3339 time"));
        Ok((keys.map_err(unusable)?, expiry?))
    }
}

/// Creates the provider for a source. `variables` are the environment of a `credential_process`.
pub(super) fn provider(
    source: Source,
    connector: &Connector,
    variables: &BTreeMap<String, String>,
) -> object_store::Result<AwsCredentialProvider> {
    let fetcher = match source {
        Source::WebIdentity(settings) => {
            let builder =
                AmazonS3Builder::new().with_bucket_name("unused").with_retry(retry_config());
            let builder =
                settings.into_iter().fold(builder, |all, (key, it)| all.with_config(key, it));
            let client = builder.with_http_connector(connector.clone()).build()?;
            return Ok(Arc::clone(client.credentials()));
        }
        Source::Instance { service, tried } => Fetcher::Instance { service, tried },
        Source::Keys(keys) => Fetcher::Keys(keys),
        Source::Process(words) => Fetcher::Process { words, variables: variables.clone() },
        Source::Container(container) => Fetcher::Container(container),
        Source::Role(role, source) => {
            Fetcher::Role { role, source: provider(*source, connector, variables)? }
        }
    };
    let cached = tokio::sync::Mutex::default();
    Ok(Arc::new(Renewing { fetcher, connector: connector.clone(), cached }))
}

/// Replaces the parts of `credential` in `text` with `***`.
pub(super) fn redact_credential(credential: &AwsCredential, text: &str) -> String {
    let parts = [&credential.key_id, &credential.secret_key].into_iter().chain(&credential.token);
    let parts = parts.filter(|part| part.len() >= crate::store::open::MIN_SECRET_LEN);
    redact(&parts.cloned().collect::<Vec<_>>(), text)
}

enum Fetcher {
    Keys(Arc<AwsCredential>),
    Process {
        words: Vec<String>,
        variables: BTreeMap<String, String>,
    },
    Container(Container),
    /// The last source of the chain. Its error lists the sources that were `tried` before.
    Instance {
        service: Option<MetadataService>,
        tried: String,
    },
    Role {
        role: Role,
        source: AwsCredentialProvider,
    },
}

struct Cached {
    credential: Arc<AwsCredential>,
    expiry: Timestamp,
    renew_at: Timestamp,
}

impl Cached {
    fn new(credential: Arc<AwsCredential>, expiry: Timestamp) -> Self {
        let margin = (expiry.duration_since(Timestamp::now()) / 2).min(RENEWAL_MARGIN);
        Self { credential, expiry, renew_at: expiry.checked_sub(margin).unwrap_or(expiry) }
    }
}

/// Caches the credentials of a fetcher. Concurrent requests share one fetch.
struct Renewing {
    fetcher: Fetcher,
    connector: Connector,
    cached: tokio::sync::Mutex<Option<Cached>>,
}

impl fmt::Debug for Renewing {
    /// Omits all fields, because they contain secrets.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Renewing").finish_non_exhaustive()
    }
}

#[async_trait]
impl CredentialProvider for Renewing {
    type Credential = AwsCredential;

    async fn get_credential(&self) -> object_store::Result<Arc<AwsCredential>> {
        let mut cached = self.cached.lock().await;
        if let Some(cached) = cached.as_ref().filter(|cached| Timestamp::now() < cached.renew_at) {
            return Ok(Arc::clone(&cached.credential));
        }
        let fetched = self.fetch().await;
        let valid = cached.take().filter(|cached| Timestamp::now() < cached.expiry);
        let (credential, expiry) = match (fetched, valid) {
            (Ok((credential, expiry)), _) => (credential, expiry.unwrap_or(Timestamp::MAX)),
            (Err(error), Some(valid)) => {
                tracing::warn!("cannot renew the AWS credentials: {}", error.cause);
                (valid.credential, valid.expiry)
            }
            (Err(error), None) => return Err(wrap(error)),
        };
        *cached = Some(Cached::new(Arc::clone(&credential), expiry));
        Ok(credential)
    }
}

impl Renewing {
    async fn fetch(&self) -> Result<Expiring, StoreError> {
        let (result, context) = match &self.fetcher {
            Fetcher::Keys(keys) => return Ok((Arc::clone(keys), None)),
            Fetcher::Process { words, variables } => {
                let result = run_process(words.clone(), variables.clone()).await;
                let result = result.map_err(|error| match error.kind {
                    K::NoCredentials => StoreError { kind: K::CredentialProcess, ..error },
                    _ => error,
                });
                (result, "credential_process failed".to_owned())
            }
            Fetcher::Container(container) => {
                let result = container.fetch(&self.connector).await;
                (result, "cannot get the container's credentials".to_owned())
            }
            Fetcher::Instance { service, tried } => {
                let outcome = match service {
                    None => "is disabled by AWS_EC2_METADATA_DISABLED".to_owned(),
                    Some(service) => match service.fetch(&self.connector).await {
                        Ok(credentials) => return Ok(credentials),
                        Err(error) => format!("provided none ({})", error.cause),
                    },
                };
                let error = unusable(format!("{tried}the instance metadata service {outcome}"));
                (Err(error), "no storage credentials were found".to_owned())
            }
            Fetcher::Role { role, source } => {
                (self.assume(role, source).await, format!("cannot assume role {}", role.arn))
            }
        };
        result.map_err(|error| StoreError { cause: format!("{context}: {}", error.cause), ..error })
    }

    async fn assume(
        &self,
        role: &Role,
        source: &AwsCredentialProvider,
    ) -> Result<Expiring, StoreError> {
        let credential = source.get_credential().await.map_err(|error| classify(&error))?;
        let mut form = role.endpoint.clone();
        form.query_pairs_mut()
            .clear()
            .extend_pairs([("Action", "AssumeRole"), ("Version", "2011-06-15")])
            .append_pair("RoleArn", &role.arn)
            .extend_pairs(&role.parameters);
        let mut request = http::Request::post(role.endpoint.as_str())
            .header(CONTENT_TYPE, "application/x-www-form-urlencoded")
            .body(HttpRequestBody::from(form.query().unwrap_or_default().to_owned()))
            .map_err(unusable)?;
        let signer = AwsAuthorizer::new(&credential, "sts", &role.region);
        signer.try_authorize(&mut request, None).map_err(unusable)?;
        let body = send(&self.connector, request).await.map_err(|error| {
            let error = classify(&wrap(error));
            StoreError { cause: redact_credential(&credential, &error.cause), ..error }
        })?;
        let response: AssumeRoleResponse = quick_xml::de::from_reader(&body[..])
            .map_err(|_| unusable("the response contains no credentials"))?;
        response.assume_role_result.credentials.checked()
    }
}

/// Sends a request, and repeats it after transient failures.
async fn send(connector: &Connector, request: HttpRequest) -> Result<Bytes, HttpError> {
    let mut delays = RETRY_DELAYS.into_iter();
    loop {
        let result = match connector.call(request.clone()).await {
            Ok(response) => response.into_body().bytes().await,
            Err(error) => Err(error),
        };
        match (result, delays.next()) {
            (Err(error), Some(delay)) if error.kind() == HttpErrorKind::Request => {
                tokio::time::sleep(delay).await;
            }
            (result, _) => return result,
        }
    }
}

async fn run_process(
    words: Vec<String>,
    variables: BTreeMap<String, String>,
) -> Result<Expiring, StoreError> {
    let run = move || process::run(&words, &variables, process::TIMEOUT);
    let output = tokio::task::spawn_blocking(run).await.map_err(unusable)?.map_err(unusable)?;
    let document = Document::from_json(&output)?;
    if document.version != Some(1) {
        return Err(unusable("its output must have \"Version\": 1"));
    }
    match document.checked()? {
        (_, Some(expiry)) if expiry <= Timestamp::now() => Err(StoreError {
            kind: K::ExpiredCredentials,
            ..unusable(format!("it returned credentials that expired at {expiry}"))
        }),
        credentials => Ok(credentials),
    }
}

/// Classifies a failed request for credentials. It says nothing about objects or the bucket.
fn classify(error: &object_store::Error) -> StoreError {
    let error = classify_error("", String::new(), error);
    match error.kind {
        K::InvalidCredentials
        | K::ExpiredCredentials
        | K::ClockSkew
        | K::Certificate
        | K::Unreachable
        | K::Throttled
        | K::Unavailable => error,
        _ => unusable(error.cause),
    }
}

/// An error for a source that gave no credentials. The store adds the operation and the object.
fn unusable(cause: impl fmt::Display) -> StoreError {
    StoreError {
        doing: "",
        object: String::new(),
        kind: K::NoCredentials,
        cause: cause.to_string(),
    }
}

fn wrap(error: impl std::error::Error + Send + Sync + 'static) -> object_store::Error {
    object_store::Error::Generic { store: "S3", source: Box::new(error) }
}
