//! Retention with S3 Object Lock, which prevents the deletion of an object until its lock expires.
//!
//! `object_store` does not support Object Lock. Requests that create an object therefore get two
//! additional headers and are signed again. If a new base backup shares objects with older ones, a
//! separate request extends their locks.

use super::http::Connector;
use super::{Store, StoreError, probe};
use crate::names;
use async_trait::async_trait;
use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use futures_util::{StreamExt, TryStreamExt, stream};
use http::{HeaderValue, Method, Request};
use jiff::{SignedDuration, Timestamp};
use object_store::ClientOptions;
use object_store::aws::{AmazonS3, AwsAuthorizer, AwsCredentialProvider};
use object_store::client::{
    HttpClient, HttpConnector, HttpError, HttpErrorKind, HttpRequest, HttpResponse, HttpService,
};
use object_store::path::Path;
use object_store::signer::Signer;
use std::fmt;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

/// The S3 Object Lock retention mode.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RetentionMode {
    /// Users with the bypass permission can remove the lock.
    Governance,
    /// No user can remove the lock, not even the account owner.
    Compliance,
}

impl fmt::Display for RetentionMode {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Governance => "GOVERNANCE",
            Self::Compliance => "COMPLIANCE",
        })
    }
}

/// The Object Lock settings for new objects in an S3 bucket.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Retention {
    /// The retention mode: governance or compliance.
    pub mode: RetentionMode,
    /// Duration of the lock, counted from the object's creation or from the newest base backup that
    /// shares the object.
    pub period: Duration,
}

/// The longest lock on the probe's own object. It exceeds the 15 minutes of clock skew that S3 tolerates.
const PROBE_PERIOD: Duration = Duration::from_secs(20 * 60);

impl Retention {
    /// The retention of the object at this path or URL.
    fn for_object(self, path: &str) -> Self {
        match path.ends_with(probe::LOCKED_SUFFIX) {
            true => Self { period: self.period.min(PROBE_PERIOD), ..self },
            false => self,
        }
    }

    /// The expiry time of a lock that starts now, in S3's timestamp format.
    fn retain_until(&self) -> String {
        let period = SignedDuration::try_from(self.period).unwrap_or(SignedDuration::MAX);
        let until = Timestamp::now().checked_add(period).unwrap_or(Timestamp::MAX);
        until.strftime("%Y-%m-%dT%H:%M:%SZ").to_string()
    }
}

/// Backoff for retrying a lock extension. The delay starts at `INITIAL_BACKOFF` and doubles; retries stop when
/// it reaches `MAX_BACKOFF`.
const INITIAL_BACKOFF: Duration = Duration::from_millis(200);
const MAX_BACKOFF: Duration = Duration::from_secs(30);

/// Folders whose objects are temporary, and therefore not locked.
const UNLOCKED_FOLDERS: [&str; 2] = [names::PRUNE, probe::FOLDER];

/// An HTTP client that adds Object Lock headers to every request that creates a long-lived object.
#[derive(Clone, Debug)]
pub(super) struct LockingClient {
    pub connector: Connector,
    pub retention: Retention,
    pub region: String,
    /// The prefix of all object names in the store.
    pub prefix: String,
    /// The store's credential provider, set after the store has been built.
    pub credentials: Arc<OnceLock<AwsCredentialProvider>>,
}

impl LockingClient {
    async fn sign(
        &self,
        request: &mut HttpRequest,
        digest: Option<&[u8]>,
    ) -> Result<(), HttpError> {
        let unsigned = |error| HttpError::new(HttpErrorKind::Unknown, error);
        let Some(credentials) = self.credentials.get() else { return Ok(()) };
        let credential = credentials.get_credential().await.map_err(unsigned)?;
        let authorizer = AwsAuthorizer::new(&credential, "s3", &self.region);
        authorizer.try_authorize(request, digest).map_err(unsigned)
    }

    async fn add_lock_headers(&self, request: &mut HttpRequest) -> Result<(), HttpError> {
        let until = self.retention.for_object(request.uri().path()).retain_until();
        let headers = request.headers_mut();
        for (name, value) in [
            ("x-amz-object-lock-mode", self.retention.mode.to_string()),
            ("x-amz-object-lock-retain-until-date", until),
        ] {
            let value = HeaderValue::try_from(value);
            headers.insert(
                name,
                value.map_err(|error| HttpError::new(HttpErrorKind::Unknown, error))?,
            );
        }
        let signed = headers.get("x-amz-content-sha256").and_then(|value| value.to_str().ok());
        let digest = signed.and_then(crate::format::parse_hex::<32>);
        self.sign(request, digest.as_ref().map(<[u8; 32]>::as_slice)).await
    }

    /// Extends the lock of the object at `url` to a full retention period from now.
    async fn extend(&self, url: &str) -> Result<(), HttpError> {
        let Retention { mode, .. } = self.retention;
        let until = self.retention.for_object(url).retain_until();
        let body = format!(
            "<Retention xmlns=\"http://s3.amazonaws.com/doc/2006-03-01/\"><Mode>{mode}</Mode>\
             <RetainUntilDate>{until}</RetainUntilDate></Retention>"
        );
        let digest = ring::digest::digest(&ring::digest::SHA256, body.as_bytes());
        let request = Request::put(format!("{url}?retention="))
            .header("content-type", "application/xml")
            .header("x-amz-sdk-checksum-algorithm", "SHA256")
            .header("x-amz-checksum-sha256", BASE64_STANDARD.encode(digest))
            .body(body.into_bytes().into());
        let request = request.map_err(|error| HttpError::new(HttpErrorKind::Unknown, error));
        let mut request: HttpRequest = request?;
        self.sign(&mut request, None).await?;
        self.connector.call(request).await.map(drop)
    }
}

/// Whether the request creates an object that must be locked. `prefix` is the archive's prefix in
/// the bucket.
fn creates_locked_object(request: &HttpRequest, prefix: &str) -> bool {
    let query = request.uri().query().unwrap_or_default();
    let creates = match *request.method() {
        Method::PUT => query.is_empty(),
        Method::POST => query.starts_with("uploads"),
        _ => false,
    };
    let folder = request.uri().path().rsplit_once('/').map_or("", |(folder, _)| folder);
    let comes_and_goes = UNLOCKED_FOLDERS.iter().any(|unlocked| {
        let above = folder.strip_suffix(unlocked).and_then(|above| above.strip_suffix('/'));
        above.is_some_and(|above| match prefix {
            // Without a prefix, only the bucket name can precede the folder.
            "" => above.matches('/').count() <= 1,
            prefix => above.ends_with(&format!("/{prefix}")),
        })
    });
    creates && (!comes_and_goes || request.uri().path().ends_with(probe::LOCKED_SUFFIX))
}

impl HttpConnector for LockingClient {
    fn connect(&self, _: &ClientOptions) -> object_store::Result<HttpClient> {
        Ok(HttpClient::new(self.clone()))
    }
}

#[async_trait]
impl HttpService for LockingClient {
    async fn call(&self, mut request: HttpRequest) -> Result<HttpResponse, HttpError> {
        if creates_locked_object(&request, &self.prefix) {
            self.add_lock_headers(&mut request).await?;
        }
        self.connector.call(request).await
    }
}

/// Extends the locks of existing objects.
#[derive(Clone, Debug)]
pub(super) struct LockExtender {
    pub s3: Arc<AmazonS3>,
    pub http: LockingClient,
}

impl LockExtender {
    async fn extend(&self, name: &str) -> object_store::Result<()> {
        let path = Path::from(format!("{}/{name}", self.http.prefix));
        let mut url = self.s3.signed_url(Method::PUT, &path, Duration::from_secs(60)).await?;
        url.set_query(None);
        let mut wait = INITIAL_BACKOFF;
        loop {
            match self.http.extend(url.as_str()).await {
                Ok(()) => return Ok(()),
                Err(error) if error.kind() == HttpErrorKind::Request && wait < MAX_BACKOFF => {
                    tokio::time::sleep(wait).await;
                    wait *= 2;
                }
                Err(error) => {
                    let source = Box::new(error);
                    return Err(object_store::Error::Generic { store: "S3", source });
                }
            }
        }
    }
}

impl Store {
    /// Whether new objects are protected with Object Lock.
    pub(crate) fn has_object_lock(&self) -> bool {
        self.inner.lock.is_some()
    }

    /// Extends the locks of existing objects to match those of new objects. Does nothing if Object
    /// Lock is not enabled.
    pub(crate) fn extend_locks(&self, names: &[String]) -> Result<(), StoreError> {
        let Some(lock) = &self.inner.lock else { return Ok(()) };
        let extend = |name: &String| {
            let (name, objects) = (name.clone(), &self.inner);
            async move {
                let extended = lock.extend(&name).await;
                extended.map_err(|error| objects.error("locking", &name, &error))
            }
        };
        let all =
            stream::iter(names.iter().map(extend)).buffer_unordered(super::MAX_CONCURRENT_REQUESTS);
        self.runtime.block_on(all.try_collect())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use object_store::client::HttpRequestBody;

    #[test]
    fn temporary_objects_are_not_locked() {
        let check = |method: &str, path: &str, prefix: &str, want: bool| {
            let uri = format!("http://host{path}");
            let request = Request::builder().method(method).uri(uri);
            let request = request.body(HttpRequestBody::empty()).unwrap();
            assert_eq!(creates_locked_object(&request, prefix), want, "{method} {path} {prefix}");
        };
        check("PUT", "/b/x/archive.json", "x", true);
        check("PUT", "/b/x/prune/1.json", "x", false);
        check("PUT", "/b/x/probe/1", "x", false);
        check("PUT", "/x/prune/1.json", "x", false);
        check("PUT", "/b/prune/1.json", "", false);
        check("PUT", "/prune/1.json", "", false);
        // An archive's own prefix may be named like a temporary folder.
        check("PUT", "/b/probe/archive.json", "probe", true);
        check("PUT", "/b/probe/prune/1.json", "probe", false);
        check("PUT", "/b/a/prune/archive.json", "a/prune", true);
        check("POST", "/b/x/snapshot.db?uploads", "x", true);
        check("PUT", "/b/x/snapshot.db?partNumber=1&uploadId=2", "x", false);
        check("GET", "/b/x/archive.json", "x", false);
    }
}
