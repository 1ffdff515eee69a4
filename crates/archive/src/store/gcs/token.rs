//! Obtains and renews access tokens for the metadata server, and for the credential types that
//! `object_store` lacks.

use super::client::{TokenRequest, failure};
use super::file::{Credentials, ExternalAccount, User};
use super::metadata::MetadataServer;
use super::subject_token;
use crate::store::StoreOptions;
use async_trait::async_trait;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use http::Method;
use jiff::Timestamp;
use object_store::client::{HttpClient, HttpConnector};
use object_store::gcp::{GcpCredential, GoogleCloudStorageBuilder};
use object_store::{ClientOptions, CredentialProvider, Result};
use serde::Deserialize;
use serde_json::{Value, json};
use std::fmt;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::sync::Mutex;

const SCOPE: &str = "https://www.googleapis.com/auth/cloud-platform";
const STS_URL: &str = "https://sts.googleapis.com/v1/token";
const STS_OAUTH_URL: &str = "https://sts.googleapis.com/v1/oauthtoken";
const OAUTH_URL: &str = "https://oauth2.googleapis.com/token";
const DEFAULT_LIFETIME_SECONDS: u32 = 3600;
/// A token is renewed this long before it expires, or after half its lifetime if that is later.
const RENEWAL_MARGIN: Duration = Duration::from_secs(300);
/// Delay after a failed renewal, while the current token is still valid.
const RENEWAL_RETRY_DELAY: Duration = Duration::from_secs(30);

pub(super) struct Token {
    credential: Arc<GcpCredential>,
    renew_at: Instant,
    expires_at: Instant,
}

impl Token {
    pub(super) fn new(bearer: String, lifetime: Duration) -> Result<Self> {
        if bearer.is_empty() || !bearer.bytes().all(|byte| byte.is_ascii_graphic()) {
            return Err(invalid_response());
        }
        let expires_at = Instant::now() + lifetime;
        let renew_at = expires_at - RENEWAL_MARGIN.min(lifetime / 2);
        Ok(Self { credential: Arc::new(GcpCredential { bearer }), renew_at, expires_at })
    }

    /// Parses the response to an OAuth token request.
    pub(super) fn from_oauth(body: &str) -> Result<Self> {
        #[derive(Deserialize)]
        struct Response {
            access_token: String,
            expires_in: Option<u32>,
        }
        let response: Response = serde_json::from_str(body).map_err(|_| invalid_response())?;
        let seconds = response.expires_in.unwrap_or(DEFAULT_LIFETIME_SECONDS);
        Self::new(response.access_token, Duration::from_secs(seconds.into()))
    }
}

/// Where access tokens come from.
pub(super) enum TokenSource {
    File(Credentials),
    Metadata(MetadataServer),
}

/// Supplies the access token for each storage request.
pub(super) struct TokenProvider {
    source: TokenSource,
    options: StoreOptions,
    client: HttpClient,
    /// Locked during a renewal, so that concurrent requests share it.
    current: Mutex<Option<Token>>,
}

impl fmt::Debug for TokenProvider {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("TokenProvider").finish_non_exhaustive()
    }
}

#[async_trait]
impl CredentialProvider for TokenProvider {
    type Credential = GcpCredential;

    async fn get_credential(&self) -> Result<Arc<GcpCredential>> {
        let mut current = self.current.lock().await;
        if let Some(token) = current.as_ref().filter(|token| Instant::now() < token.renew_at) {
            return Ok(Arc::clone(&token.credential));
        }
        let fetched = match &self.source {
            TokenSource::File(credentials) => self.fetch(credentials).await,
            TokenSource::Metadata(server) => server.fetch(&self.client).await,
        };
        match fetched {
            Ok(token) => Ok(Arc::clone(&current.insert(token).credential)),
            Err(error) => {
                let now = Instant::now();
                let token = current.as_mut().filter(|token| now < token.expires_at).ok_or(error)?;
                token.renew_at = token.expires_at.min(now + RENEWAL_RETRY_DELAY);
                Ok(Arc::clone(&token.credential))
            }
        }
    }
}

impl TokenProvider {
    pub(super) fn new(source: TokenSource, options: StoreOptions, client: HttpClient) -> Self {
        Self { source, options, client, current: Mutex::default() }
    }

    async fn fetch(&self, credentials: &Credentials) -> Result<Token> {
        match credentials {
            Credentials::ServiceAccount(key) => self.sign(Value::Object(key.clone())).await,
            Credentials::AuthorizedUser(user) => self.refresh(user, OAUTH_URL).await,
            Credentials::ExternalAccountAuthorizedUser(user) => {
                self.refresh(user, STS_OAUTH_URL).await
            }
            Credentials::ExternalAccount(account) => {
                let token = self.exchange(account).await?;
                let Some(url) = &account.service_account_impersonation_url else {
                    return Ok(token);
                };
                let impersonation = account.service_account_impersonation.as_ref();
                let seconds = impersonation.and_then(|it| it.token_lifetime_seconds);
                self.impersonate(&token, url, &[], seconds).await
            }
            Credentials::ImpersonatedServiceAccount {
                service_account_impersonation_url: url,
                source_credentials,
                delegates,
            } => {
                let token = Box::pin(self.fetch(source_credentials)).await?;
                self.impersonate(&token, url, delegates.as_deref().unwrap_or_default(), None).await
            }
        }
    }

    /// Has `object_store` sign a token with a service account key, for immediate use.
    async fn sign(&self, key: Value) -> Result<Token> {
        let store = GoogleCloudStorageBuilder::new()
            .with_service_account_key(key.to_string())
            .with_bucket_name("unused")
            .with_http_connector(SharedClient(self.client.clone()))
            .build()
            .map_err(|_| failure("source_credentials is not a valid service account key"))?;
        Token::new(store.credentials().get_credential().await?.bearer.clone(), Duration::ZERO)
    }

    async fn refresh(&self, user: &User, default_url: &str) -> Result<Token> {
        let form = [("grant_type", "refresh_token"), ("refresh_token", &user.refresh_token)];
        let url = user.token_url.as_deref().unwrap_or(default_url);
        let client = (user.client_id.as_str(), user.client_secret.as_str());
        self.post_form(url, &form, Some(client), &user.refresh_token).await
    }

    /// Exchanges a fresh subject token for an access token (RFC 8693).
    async fn exchange(&self, account: &ExternalAccount) -> Result<Token> {
        let subject = subject_token::fetch(account, &self.options, &self.client).await?;
        let client = account.client_id.as_deref().zip(account.client_secret.as_deref());
        // A client ID implies the project that a workforce pool bills.
        let project = account.workforce_pool_user_project.as_ref().filter(|_| client.is_none());
        let options = project.map(|project| json!({"userProject": project}).to_string());
        let mut form = vec![
            ("grant_type", "urn:ietf:params:oauth:grant-type:token-exchange"),
            ("requested_token_type", "urn:ietf:params:oauth:token-type:access_token"),
            ("scope", SCOPE),
            ("audience", &account.audience),
            ("subject_token_type", &account.subject_token_type),
            ("subject_token", &subject),
        ];
        form.extend(options.as_deref().map(|options| ("options", options)));
        self.post_form(account.token_url.as_deref().unwrap_or(STS_URL), &form, client, &subject)
            .await
    }

    /// Sends an OAuth token request. `client` is an ID and its secret, and `secret` is part of `form`.
    async fn post_form(
        &self,
        url: &str,
        form: &[(&str, &str)],
        client: Option<(&str, &str)>,
        secret: &str,
    ) -> Result<Token> {
        let basic = client
            .map(|(id, secret)| format!("Basic {}", STANDARD.encode(format!("{id}:{secret}"))));
        let mut headers = vec![("content-type", "application/x-www-form-urlencoded")];
        headers.extend(basic.as_deref().map(|basic| ("authorization", basic)));
        let body = form_urlencoded::Serializer::new(String::new()).extend_pairs(form).finish();
        let secrets = vec![secret, client.unwrap_or_default().1];
        let request = TokenRequest {
            method: Method::POST,
            url,
            headers,
            body,
            secrets,
            is_host_local: false,
        };
        Token::from_oauth(&request.send(&self.client).await?)
    }

    /// Exchanges `source` for a token of the service account in `url`.
    async fn impersonate(
        &self,
        source: &Token,
        url: &str,
        delegates: &[String],
        seconds: Option<u32>,
    ) -> Result<Token> {
        #[derive(Deserialize)]
        #[serde(rename_all = "camelCase")]
        struct Response {
            access_token: String,
            expire_time: String,
        }
        let seconds = seconds.unwrap_or(DEFAULT_LIFETIME_SECONDS);
        let body =
            json!({"scope": [SCOPE], "lifetime": format!("{seconds}s"), "delegates": delegates});
        let bearer = format!("Bearer {}", source.credential.bearer);
        let request = TokenRequest {
            method: Method::POST,
            url,
            headers: vec![("content-type", "application/json"), ("authorization", &bearer)],
            body: body.to_string(),
            secrets: vec![&source.credential.bearer],
            is_host_local: false,
        };
        let response: Response = serde_json::from_str(&request.send(&self.client).await?)
            .map_err(|_| invalid_response())?;
        let expiry: Timestamp = response.expire_time.parse().map_err(|_| invalid_response())?;
        // The upper bound keeps a slow local clock from extending the lifetime.
        let left = (expiry.as_second() - Timestamp::now().as_second()).clamp(0, seconds.into());
        Token::new(response.access_token, Duration::from_secs(left.unsigned_abs()))
    }
}

fn invalid_response() -> object_store::Error {
    failure("the token service's response contains no valid token")
}

/// Keeps `object_store` from building an HTTP client of its own.
#[derive(Debug)]
struct SharedClient(HttpClient);

impl HttpConnector for SharedClient {
    fn connect(&self, _: &ClientOptions) -> Result<HttpClient> {
        Ok(self.0.clone())
    }
}
