//! The HTTP layer of every S3 store. It adds the headers that `object_store` cannot send, signs
//! such requests again, and sends the requests that `object_store` does not implement.
//!
//! Invariant: requests for credentials never pass through this layer. Signing needs the credentials,
//! so such a request would wait for itself.

use super::checksum::ChecksumFallback;
use super::credentials::redact_credential;
use super::region::{self, BucketUrl};
use crate::store::StoreErrorKind;
use crate::store::codes::classify_response;
use crate::store::http::{Connector, RequestError, error_response, fatal};
use crate::store::lock::{Lock, ObjectLock};
use crate::store::response::ErrorResponse;
use crate::store::retry::with_retries;
use async_trait::async_trait;
use bytes::Bytes;
use http::header::{AUTHORIZATION, IF_NONE_MATCH};
use http::{HeaderMap, HeaderValue, Method, Request};
use object_store::ClientOptions;
use object_store::aws::{AwsAuthorizer, AwsCredentialProvider};
use object_store::client::{
    HttpClient, HttpConnector, HttpError, HttpRequest, HttpResponse, HttpService,
};
use parking_lot::Mutex;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use std::fmt::{self, Write};
use std::sync::{Arc, OnceLock};

tokio::task_local! {
    /// Set by [`if_absent`]. `object_store` has no option that reaches the request which completes
    /// a multipart upload.
    static IF_ABSENT: ();
}

/// Runs `completion`, the last request of an upload, on the condition that the name is free. This
/// has no effect on other providers, or on a server that does not implement the condition.
pub(in crate::store) async fn if_absent<T>(completion: impl Future<Output = T>) -> T {
    IF_ABSENT.scope((), completion).await
}

/// Where the requests for a bucket go.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(in crate::store) struct Target {
    /// The region that requests are signed for.
    pub region: String,
    /// The URL of the bucket, without a trailing slash.
    pub bucket_url: String,
}

/// The fixed settings of an [`S3Client`].
pub(in crate::store) struct S3Settings {
    pub connector: Connector,
    /// The credentials, from a provider that uses the plain [`Connector`]. `None` if requests are
    /// not signed.
    pub credentials: Option<AwsCredentialProvider>,
    /// The target that `object_store` was configured with.
    pub target: Target,
    /// How to reach the bucket in another region. `None` if the region was given explicitly.
    pub discovery: Option<BucketUrl>,
    /// The prefix of all object names in the store, without a trailing slash.
    pub prefix: String,
    /// Additional headers for every request that creates an object.
    pub create_headers: HeaderMap,
    /// Whether the requester pays for requests, instead of the bucket's owner.
    pub request_payer: bool,
    /// The Object Lock state, if new objects are locked.
    pub lock: Option<ObjectLock>,
}

/// Sends the requests of an S3 store. Clones share their state.
#[derive(Clone)]
pub(in crate::store) struct S3Client {
    settings: Arc<S3Settings>,
    /// The current target. It differs from the configured one after the server has
    /// named another region.
    target: Arc<Mutex<Target>>,
    /// The prefix that replaces the configured one after [`Self::set_prefix`].
    prefix: Arc<OnceLock<String>>,
    checksums: Arc<ChecksumFallback>,
}

impl fmt::Debug for S3Client {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("S3Client").field(&self.target()).finish()
    }
}

impl S3Client {
    pub(in crate::store) fn new(settings: S3Settings) -> Self {
        let target = Arc::new(Mutex::new(settings.target.clone()));
        Self {
            settings: Arc::new(settings),
            prefix: Arc::default(),
            target,
            checksums: Arc::default(),
        }
    }

    pub(in crate::store) fn settings(&self) -> &S3Settings {
        &self.settings
    }

    pub(in crate::store) fn target(&self) -> Target {
        self.target.lock().clone()
    }

    /// Uses `prefix` for all later keys, because release 474910f stored the archive there. The
    /// store's first request finds that out.
    pub(in crate::store) fn set_prefix(&self, prefix: &str) {
        self.prefix.get_or_init(|| prefix.to_owned());
    }

    /// The full key in the bucket of the store's object `name`.
    pub(in crate::store) fn key(&self, name: &str) -> String {
        match self.prefix.get().unwrap_or(&self.settings.prefix).as_str() {
            "" => name.to_owned(),
            prefix => format!("{prefix}/{name}"),
        }
    }

    /// Sends a signed request for the object with the full key `key`, or for the bucket, and returns
    /// the response's headers and body. Transient failures are retried. The key and the query are
    /// given without percent-encoding.
    pub(in crate::store) async fn request(
        &self,
        method: Method,
        key: Option<&str>,
        query: &[(&str, &str)],
        headers: HeaderMap,
        body: Bytes,
    ) -> object_store::Result<(HeaderMap, Bytes)> {
        let url = request_url(&self.settings.target.bucket_url, key, query);
        let attempt = || async {
            let request = Request::builder().method(method.clone()).uri(&url);
            let mut request: HttpRequest = request.body(body.clone().into()).map_err(fatal)?;
            request.headers_mut().clone_from(&headers);
            let (parts, body) = self.call(request).await?.into_parts();
            Ok((parts.headers, body.bytes().await?))
        };
        let result = with_retries(attempt).await;
        result.map_err(|error| object_store::Error::Generic { store: "S3", source: error.into() })
    }

    /// Sends the request that creates the object `name`, with the additional headers.
    async fn create(
        &self,
        name: &str,
        mut request: HttpRequest,
    ) -> Result<HttpResponse, HttpError> {
        let mut headers = self.settings.create_headers.clone();
        let lock = match &self.settings.lock {
            Some(state) => state.for_new_object(self, name).await.map_err(fatal)?,
            None => None,
        };
        headers.extend(lock.map(Lock::headers).unwrap_or_default());
        if !headers.is_empty() {
            request.headers_mut().extend(headers);
            request.headers_mut().remove(AUTHORIZATION);
        }
        let response = self.send(request).await?;
        if let Some((state, lock)) = self.settings.lock.as_ref().zip(lock) {
            state.record(name, lock);
        }
        Ok(response)
    }

    /// Sends a request, and repeats it once if the server names another region.
    async fn send(&self, request: HttpRequest) -> Result<HttpResponse, HttpError> {
        let tried = self.target();
        let mut result = self.send_to(request.clone(), &tried).await;
        let named = result.as_ref().err().and_then(error_response).and_then(region::named);
        let named = named.filter(|region| *region != tried.region);
        if let Some((region, url)) = named.zip(self.settings.discovery.as_ref()) {
            tracing::debug!("the bucket is in region {region}, not {}", tried.region);
            let target = Target { region: region.to_owned(), bucket_url: url.in_region(region) };
            *self.target.lock() = target.clone();
            result = self.send_to(request, &target).await;
        }
        match result {
            Ok(response) => Ok(response),
            Err(error) => Err(self.redact(error).await),
        }
    }

    /// Removes the credentials from a server's message. The store knows only those in variables.
    async fn redact(&self, error: HttpError) -> HttpError {
        let response = error_response(&error).cloned();
        let Some((response, provider)) = response.zip(self.settings.credentials.as_ref()) else {
            return error;
        };
        let Ok(credential) = provider.get_credential().await else { return error };
        let message = redact_credential(&credential, &response.message);
        HttpError::new(error.kind(), RequestError::Response(ErrorResponse { message, ..response }))
    }

    /// Addresses a request for the configured target to `target`, and sends it. It is signed
    /// unless it has a signature that is still valid.
    async fn send_to(
        &self,
        mut request: HttpRequest,
        target: &Target,
    ) -> Result<HttpResponse, HttpError> {
        let configured = &self.settings.target;
        if target != configured {
            let url = request.uri().to_string();
            let url = url.replacen(&configured.bucket_url, &target.bucket_url, 1);
            *request.uri_mut() = url.parse().map_err(fatal)?;
            request.headers_mut().remove(AUTHORIZATION);
        }
        if !request.headers().contains_key(AUTHORIZATION) {
            self.sign(&mut request, &target.region).await?;
        }
        self.settings.connector.call(request).await
    }

    async fn sign(&self, request: &mut HttpRequest, region: &str) -> Result<(), HttpError> {
        let Some(credentials) = &self.settings.credentials else { return Ok(()) };
        let credential = credentials.get_credential().await.map_err(fatal)?;
        // Reuse the payload's digest from an earlier signature.
        let signed = request.headers().get("x-amz-content-sha256");
        let signed = signed.and_then(|value| value.to_str().ok());
        let digest = signed.and_then(crate::format::parse_hex::<32>);
        AwsAuthorizer::new(&credential, "s3", region)
            .with_sign_payload(signed != Some("UNSIGNED-PAYLOAD"))
            .with_request_payer(self.settings.request_payer)
            .try_authorize(request, digest.as_ref().map(<[u8; 32]>::as_slice))
            .map_err(fatal)
    }
}

impl HttpConnector for S3Client {
    fn connect(&self, _: &ClientOptions) -> object_store::Result<HttpClient> {
        Ok(HttpClient::new(self.clone()))
    }
}

#[async_trait]
impl HttpService for S3Client {
    async fn call(&self, request: HttpRequest) -> Result<HttpResponse, HttpError> {
        let S3Settings { target, prefix, .. } = &*self.settings;
        let send = |request: HttpRequest| async move {
            match created_object(&request, &target.bucket_url, prefix) {
                Some(name) => self.create(&name, request).await,
                None => self.send(request).await,
            }
        };
        let is_write = [Method::PUT, Method::POST].contains(request.method());
        if is_write && IF_ABSENT.try_with(|()| ()).is_ok() {
            let mut conditional = request.clone();
            conditional.headers_mut().insert(IF_NONE_MATCH, HeaderValue::from_static("*"));
            conditional.headers_mut().remove(AUTHORIZATION);
            let result = self.checksums.send(conditional, send).await;
            let refusal = result.as_ref().err().and_then(error_response);
            if refusal.map(classify_response) != Some(StoreErrorKind::Unsupported) {
                return result;
            }
        }
        self.checksums.send(request, send).await
    }
}

/// The name, relative to the store, of the object that the request creates or starts to upload.
fn created_object(request: &HttpRequest, bucket_url: &str, prefix: &str) -> Option<String> {
    let query = request.uri().query().unwrap_or_default();
    let creates = match *request.method() {
        Method::PUT => query.is_empty(),
        Method::POST => query.starts_with("uploads"),
        _ => false,
    };
    // Segments are counted instead of compared, because their encoding may differ.
    let above = bucket_url.split('/').skip(3).count() + prefix.split_terminator('/').count();
    let name = request.uri().path().splitn(above + 2, '/').last();
    name.filter(|_| creates).map(str::to_owned)
}

fn request_url(bucket_url: &str, key: Option<&str>, query: &[(&str, &str)]) -> String {
    let segments: Vec<_> = key.unwrap_or_default().split('/').map(percent_encode).collect();
    let mut url = format!("{bucket_url}/{}", segments.join("/"));
    for (index, (name, value)) in query.iter().enumerate() {
        let separator = if index == 0 { '?' } else { '&' };
        let _ = write!(url, "{separator}{}={}", percent_encode(name), percent_encode(value));
    }
    url
}

/// Encodes every byte except the unreserved characters, as Signature Version 4 requires.
fn percent_encode(text: &str) -> String {
    const RESERVED: &AsciiSet =
        &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_').remove(b'~');
    utf8_percent_encode(text, RESERVED).to_string()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::store::{Location, Retention, RetentionMode, Store, StoreOptions};
    use object_store::client::HttpRequestBody;
    use std::io::{self, BufRead, BufReader};
    use std::net::TcpListener;
    use std::time::Duration;

    #[test]
    fn finds_the_name_of_a_created_object() {
        let check = |method: &str, bucket_url: &str, prefix: &str, rest: &str, want| {
            let request = Request::builder().method(method).uri(format!("{bucket_url}/{rest}"));
            let request = request.body(HttpRequestBody::empty()).unwrap();
            assert_eq!(created_object(&request, bucket_url, prefix).as_deref(), want, "{rest}");
        };
        check("PUT", "http://h/b", "x", "x/prune/1.json", Some("prune/1.json"));
        check("PUT", "http://b.h", "", "prune/1.json", Some("prune/1.json"));
        check("PUT", "http://h/api/b", "a/prune", "a/prune/archive.json", Some("archive.json"));
        check("PUT", "http://h/b", "ä", "%C3%A4/probe/1", Some("probe/1"));
        check("POST", "http://h/b", "x", "x/snapshot.db?uploads", Some("snapshot.db"));
        check("PUT", "http://h/b", "x", "x/snapshot.db?partNumber=1&uploadId=2", None);
        check("PUT", "http://h/b", "x", "x/archive.json?retention=", None);
        check("GET", "http://h/b", "x", "x/archive.json", None);
    }

    /// Serves one request as both the instance metadata service and the bucket, and returns its
    /// head.
    fn serve(listener: &TcpListener) -> String {
        let (mut stream, _) = listener.accept().unwrap();
        let lines = BufReader::new(&stream).lines().map(Result::unwrap);
        let head = lines.take_while(|line| !line.is_empty()).collect::<Vec<_>>().join("\n");
        let body = match head.contains("/security-credentials/role ") {
            true => {
                r#"{"AccessKeyId": "id", "SecretAccessKey": "secret", "Token": "token",
                    "Expiration": "2999-01-01T00:00:00Z"}"#
            }
            false => "role",
        };
        let headers = format!("connection: close\r\netag: \"e\"\r\ncontent-length: {}", body.len());
        let response = format!("HTTP/1.1 200 OK\r\n{headers}\r\n\r\n{body}");
        io::Write::write_all(&mut stream, response.as_bytes()).unwrap();
        head
    }

    #[test]
    fn instance_role_works_with_object_lock() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let url = format!("http://{}", listener.local_addr().unwrap());
        let period = Duration::from_secs(3600);
        let options = StoreOptions {
            endpoint_url: Some(url.clone()),
            region: Some("us-east-1".to_owned()),
            retention: Some(Retention { mode: RetentionMode::Compliance, period }),
            variables: [("AWS_METADATA_ENDPOINT".to_owned(), url)].into(),
            ..StoreOptions::default()
        };
        let store = Store::open(&Location::parse("s3://bucket/x").unwrap(), &options).unwrap();
        let (sender, heads) = std::sync::mpsc::channel();
        std::thread::spawn(move || while sender.send(serve(&listener)).is_ok() {});
        let created = store.spawn_create("a", Vec::new());
        let next = || heads.recv_timeout(Duration::from_secs(30)).expect("no deadlock");
        let token = next();
        assert!(token.starts_with("PUT /latest/api/token") && !token.contains("x-amz-"), "{token}");
        let put = std::iter::repeat_with(next).find(|head| head.starts_with("PUT /bucket/x/a "));
        let put = put.unwrap();
        assert!(put.contains("Credential=id/") && put.contains("object-lock-mode: COMPLIANCE"));
        created.wait().unwrap();
    }

    #[test]
    fn encodes_key_and_query() {
        let url = request_url("http://h/b", Some("ä~/a b"), &[("versions", ""), ("p", "a/+")]);
        assert_eq!(url, "http://h/b/%C3%A4~/a%20b?versions=&p=a%2F%2B");
    }
}
