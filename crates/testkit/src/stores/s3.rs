//! An S3 server that sends no vendor headers. The environment selects the implementation.

use std::env;

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use object_store::aws::{AwsAuthorizer, AwsCredential};
use sha2::{Digest, Sha256};

use super::ceph::Ceph;
use super::garage::Garage;
use super::s3_proxy::S3Proxy;
use super::seaweedfs::{self, SeaweedFs};
use super::server::{Answer, Server};
use super::{Bucket, Minio, minio};

/// The variable by which `cargo xtask stores` selects `seaweedfs`, `ceph` or `garage`.
const SELECTOR: &str = "REKINDLE_TEST_S3";

/// The test user's credentials on SeaweedFS and Ceph. Tests check that the word "canary" is never printed.
pub(super) const ACCESS_KEY: &str = "canary-s3-user";
pub(super) const SECRET_KEY: &str = "canary-s3-secret";
const REGION: &str = "us-east-1";

/// A running S3 server: MinIO behind an [`S3Proxy`], or the one that `REKINDLE_TEST_S3` names.
pub struct S3Server(Implementation);

enum Implementation {
    Minio(S3Proxy, Minio),
    SeaweedFs(SeaweedFs),
    Ceph(Box<Ceph>),
    Garage(Garage),
}

impl S3Server {
    /// Starts the server that `REKINDLE_TEST_S3` selects: `minio` (the default), `seaweedfs`,
    /// `ceph` or `garage`.
    pub fn start() -> Self {
        match env::var(SELECTOR).unwrap_or_default().as_str() {
            "" | "minio" => Self::minio(),
            "seaweedfs" => Self(Implementation::SeaweedFs(SeaweedFs::start())),
            "ceph" => Self(Implementation::Ceph(Box::new(Ceph::start()))),
            "garage" => Self(Implementation::Garage(Garage::start())),
            other => panic!("{SELECTOR}={other}: expected minio, seaweedfs, ceph or garage"),
        }
    }

    /// Starts MinIO behind the proxy, whatever the environment selects.
    pub fn minio() -> Self {
        let minio = Minio::start();
        Self(Implementation::Minio(S3Proxy::start(minio.address()), minio))
    }

    /// Starts a server that ignores `If-None-Match`: Garage if `REKINDLE_TEST_S3` selects it, and
    /// otherwise MinIO behind a proxy that reports success anyway.
    pub fn without_conditional_writes() -> Self {
        if env::var(SELECTOR).is_ok_and(|name| name == "garage") {
            return Self::start();
        }
        let server = Self::minio();
        server.proxy().ignore_if_none_match();
        server
    }

    /// Creates a bucket.
    pub fn bucket(&self, name: &str) -> Bucket {
        match &self.0 {
            Implementation::Minio(proxy, minio) => proxy.in_front_of(minio.bucket(name)),
            Implementation::Garage(server) => server.bucket(name),
            _ => self.create_bucket(name, &[]),
        }
    }

    /// Creates a bucket with versioning and object lock.
    pub fn locked_bucket(&self, name: &str) -> Bucket {
        self.create_bucket(name, &[("x-amz-bucket-object-lock-enabled", "true")])
    }

    /// Whether the server ignores `If-None-Match` in a versioned bucket only, as Ceph 16 does.
    pub fn ignores_conditions_if_versioned(&self) -> bool {
        matches!(self.0, Implementation::Ceph(_))
    }

    fn create_bucket(&self, name: &str, headers: &[(&str, &str)]) -> Bucket {
        self.signed_request("PUT", &format!("/{name}"), headers, "");
        match &self.0 {
            Implementation::Minio(proxy, minio) => proxy.in_front_of(minio.unmade_bucket(name)),
            _ => unmade_bucket(self.administered().0, name),
        }
    }

    /// Sends an S3 request as the server's administrator, and returns the response with its headers.
    ///
    /// # Panics
    ///
    /// If the request fails, or if the server is Garage.
    pub fn signed_request(
        &self,
        method: &str,
        path: &str,
        headers: &[(&str, &str)],
        body: &str,
    ) -> String {
        let (server, credentials) = self.administered();
        signed_request(server, credentials, (method, path), headers, body)
    }

    /// Replaces the lifecycle configuration of a bucket by these `<Rule>` elements, or removes it if there are none.
    pub fn set_lifecycle(&self, bucket: &str, rules: &str) {
        let path = format!("/{bucket}?lifecycle=");
        if rules.is_empty() {
            self.signed_request("DELETE", &path, &[], "");
            return;
        }
        let body = format!("<LifecycleConfiguration>{rules}</LifecycleConfiguration>");
        let checksum = BASE64_STANDARD.encode(Sha256::digest(&body));
        let headers =
            [("x-amz-sdk-checksum-algorithm", "SHA256"), ("x-amz-checksum-sha256", &checksum)];
        self.signed_request("PUT", &path, &headers, &body);
    }

    /// Tries to delete each version of each object permanently. Returns the number of refusals.
    pub fn delete_versions(&self, bucket: &str) -> usize {
        let (server, credentials) = self.administered();
        let listing = self.signed_request("GET", &format!("/{bucket}?versions="), &[], "");
        let is_refused = |version: &&str| {
            let element = |name: &str| {
                let (_, rest) = version.split_once(&format!("<{name}>")).expect("an element");
                rest.split_once('<').expect("its end").0
            };
            let path = format!("/{bucket}/{}?versionId={}", element("Key"), element("VersionId"));
            send_signed(server, credentials, ("DELETE", &path), &[], "").status >= 400
        };
        listing.split("<Version>").skip(1).filter(is_refused).count()
    }

    /// The S3 gateway, and the key ID and secret of its administrator.
    fn administered(&self) -> (&Server, (&str, &str)) {
        match &self.0 {
            Implementation::Minio(_, minio) => (&minio.server, (minio::USER, minio::SECRET)),
            Implementation::SeaweedFs(server) => (&server.server, (seaweedfs::ADMIN, SECRET_KEY)),
            Implementation::Ceph(server) => (&server.gateway, (ACCESS_KEY, SECRET_KEY)),
            Implementation::Garage(_) => panic!("Garage has no administrator in its S3 API"),
        }
    }

    /// The same bucket with credentials restricted by an AWS policy, on a server that was started
    /// by [`Self::minio`].
    pub fn limited(&self, bucket: &Bucket, policy: &str) -> Bucket {
        match &self.0 {
            Implementation::Minio(_, minio) => minio.limited(bucket, policy),
            _ => panic!("only MinIO issues restricted credentials"),
        }
    }

    /// The proxy of a server that was started by [`Self::minio`].
    pub fn proxy(&self) -> &S3Proxy {
        match &self.0 {
            Implementation::Minio(proxy, _) => proxy,
            _ => panic!("only MinIO runs behind the proxy"),
        }
    }
}

/// Sends an S3 request that is signed with a key ID and its secret. Returns the response with its
/// headers, and panics if the request fails.
pub(super) fn signed_request(
    server: &Server,
    credentials: (&str, &str),
    request: (&str, &str),
    headers: &[(&str, &str)],
    body: &str,
) -> String {
    let response = send_signed(server, credentials, request, headers, body);
    response.succeed();
    response.text
}

/// Sends a signed request, and returns the response whatever its status.
fn send_signed(
    server: &Server,
    (key_id, secret_key): (&str, &str),
    (method, path): (&str, &str),
    headers: &[(&str, &str)],
    body: &str,
) -> Answer {
    let url = format!("http://{}{path}", server.address());
    let request = http::Request::builder().method(method).uri(url);
    let request = headers.iter().fold(request, |it, (name, value)| it.header(*name, *value));
    let mut request = request.body(body.to_owned().into()).expect("a request");
    let key =
        AwsCredential { key_id: key_id.to_owned(), secret_key: secret_key.to_owned(), token: None };
    AwsAuthorizer::new(&key, "s3", REGION).try_authorize(&mut request, None).expect("a signature");
    let headers = request.headers().iter().filter(|(name, _)| *name != "host");
    let headers: Vec<_> =
        headers.map(|(name, value)| (name.as_str(), value.to_str().expect("a text"))).collect();
    server.ask(method, path, &headers, body).expect("a response")
}

/// Describes a bucket with the test user's credentials, without creating it.
fn unmade_bucket(server: &Server, name: &str) -> Bucket {
    let endpoint_url = format!("http://{}", server.address());
    let variables = [
        ("AWS_ACCESS_KEY_ID", ACCESS_KEY),
        ("AWS_SECRET_ACCESS_KEY", SECRET_KEY),
        ("AWS_REGION", REGION),
    ];
    let variables = variables.map(|(name, value)| (name.to_owned(), value.to_owned())).to_vec();
    Bucket { scheme: "s3", name: name.to_owned(), endpoint_url, variables }
}
