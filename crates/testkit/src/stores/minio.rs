//! MinIO, which speaks S3.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use object_store::aws::{AwsAuthorizer, AwsCredential};
use rustix::process::Signal;

use super::Bucket;
use super::s3::signed_request;
use super::server::{Ready, Server};
use crate::certs::CertFiles;
use crate::tool;

/// MinIO's user and secret. Both contain "canary", so that a leak is easy to detect.
pub(super) const USER: &str = "canary-minio-user";
pub(super) const SECRET: &str = "canary-minio-secret";
/// The domain for virtual-hosted-style bucket addresses.
const DOMAIN: &str = "store.test";
/// The default directory for the buckets, in the server's own directory.
const DRIVE: &str = "drive";

/// A running MinIO.
#[derive(Debug)]
pub struct Minio {
    pub(super) server: Server,
    scheme: &'static str,
    /// The directory with the buckets.
    drive: PathBuf,
}

impl Minio {
    /// Starts MinIO over plain HTTP.
    pub fn start() -> Self {
        Self::start_at("127.0.0.1")
    }

    /// Starts MinIO on another address, or on all addresses, for hosts in their own network
    /// namespaces.
    pub fn start_at(address: &str) -> Self {
        let command = |port, dir: &Path| command(address, port, &dir.join(DRIVE));
        let server = Server::start(Ready::Answers("/minio/health/cluster"), command);
        Self { drive: server.dir().join(DRIVE), server, scheme: "http" }
    }

    /// Starts MinIO with its buckets in `drive`, for benchmarks that choose the disk.
    pub fn start_on(drive: &Path) -> Self {
        let command = |port, _: &Path| command("127.0.0.1", port, drive);
        let server = Server::start(Ready::Answers("/minio/health/cluster"), command);
        Self { drive: drive.to_owned(), server, scheme: "http" }
    }

    /// Starts MinIO that rejects signatures for any other region.
    pub fn start_in_region(region: &str) -> Self {
        let server = Server::start(Ready::Answers("/minio/health/cluster"), |port, dir| {
            let mut command = command("127.0.0.1", port, &dir.join(DRIVE));
            command.env("MINIO_SITE_REGION", region);
            command
        });
        Self { drive: server.dir().join(DRIVE), server, scheme: "http" }
    }

    /// Starts MinIO over TLS with this certificate.
    pub fn start_tls(files: &CertFiles) -> Self {
        // A connection can succeed before MinIO serves. Once it does, it answers plain HTTP with 400.
        let server = Server::start(Ready::Answers("/"), |port, dir| {
            let certs = dir.join("certs");
            fs::create_dir_all(&certs).expect("a directory");
            fs::copy(&files.cert, certs.join("public.crt")).expect("a certificate of ours");
            fs::copy(&files.key, certs.join("private.key")).expect("a key of ours");
            let mut command = command("127.0.0.1", port, &dir.join(DRIVE));
            command.arg("--certs-dir").arg(certs);
            command
        });
        Self { drive: server.dir().join(DRIVE), server, scheme: "https" }
    }

    /// The host and port that it listens on.
    pub fn address(&self) -> String {
        self.server.address()
    }

    /// Stops its execution: connections stay open and nothing answers, until [`Self::thaw`].
    pub fn freeze(&self) {
        self.server.signal(Signal::STOP);
    }

    /// Resumes the server after [`Self::freeze`].
    pub fn thaw(&self) {
        self.server.signal(Signal::CONT);
    }

    /// Makes a bucket.
    pub fn bucket(&self, name: &str) -> Bucket {
        // A directory of its drive is a bucket.
        fs::create_dir_all(self.drive.join(name)).expect("a bucket");
        self.unmade_bucket(name)
    }

    /// The same bucket, with credentials restricted by an AWS policy.
    ///
    /// # Panics
    ///
    /// If MinIO rejects the policy.
    pub fn limited(&self, bucket: &Bucket, policy: &str) -> Bucket {
        let encoded = |byte: u8| match byte.is_ascii_alphanumeric() {
            true => char::from(byte).to_string(),
            false => format!("%{byte:02X}"),
        };
        let policy: String = policy.bytes().map(encoded).collect();
        let body =
            format!("Action=AssumeRole&Version=2011-06-15&DurationSeconds=3600&Policy={policy}");
        let request = http::Request::post(format!("{}://{}/", self.scheme, self.server.address()));
        let mut request = request
            .header("content-type", "application/x-www-form-urlencoded")
            .body(body.clone().into())
            .expect("a request");
        let key =
            AwsCredential { key_id: USER.to_owned(), secret_key: SECRET.to_owned(), token: None };
        AwsAuthorizer::new(&key, "sts", "us-east-1")
            .try_authorize(&mut request, None)
            .expect("it signs");
        let headers = request.headers().iter();
        let headers: Vec<_> = headers
            .filter(|(name, _)| *name != "host")
            .map(|(name, value)| (name.as_str(), value.to_str().expect("a text")))
            .collect();
        let printed = self.server.ask("POST", "/", &headers, &body).expect("it answers");
        let field = |name: &str| {
            let (_, rest) = printed
                .text
                .split_once(&format!("<{name}>"))
                .unwrap_or_else(|| panic!("{}", printed.text));
            rest.split('<').next().unwrap_or_default().to_owned()
        };
        let variables = [
            ("AWS_ACCESS_KEY_ID", field("AccessKeyId")),
            ("AWS_SECRET_ACCESS_KEY", field("SecretAccessKey")),
            ("AWS_SESSION_TOKEN", field("SessionToken")),
            ("AWS_REGION", "us-east-1".to_owned()),
        ];
        let variables = variables.map(|(name, value)| (name.to_owned(), value)).to_vec();
        Bucket { variables, ..bucket.clone() }
    }

    /// Sends an S3 request as MinIO's root user, and returns the response with its headers.
    ///
    /// # Panics
    ///
    /// If the request fails.
    pub fn signed_request(
        &self,
        method: &str,
        path: &str,
        headers: &[(&str, &str)],
        body: &str,
    ) -> String {
        signed_request(&self.server, (USER, SECRET), (method, path), headers, body)
    }

    /// Describes a bucket without creating it, for tests that create it with special options.
    pub fn unmade_bucket(&self, name: &str) -> Bucket {
        let variables = [
            ("AWS_ACCESS_KEY_ID", USER),
            ("AWS_SECRET_ACCESS_KEY", SECRET),
            // Set the region, so that the client needs nothing else from the environment.
            ("AWS_REGION", "us-east-1"),
        ];
        Bucket {
            scheme: "s3",
            name: name.to_owned(),
            endpoint_url: format!("{}://{}", self.scheme, self.server.address()),
            variables: variables.map(|(n, v)| (n.to_owned(), v.to_owned())).to_vec(),
        }
    }

    /// The directories in which MinIO stores the bucket's objects whose names end in `end`.
    pub fn folders(&self, bucket: &str, end: &str) -> Vec<PathBuf> {
        let mut found = Vec::new();
        let mut folders = vec![self.drive.join(bucket)];
        while let Some(folder) = folders.pop() {
            if folder.to_string_lossy().ends_with(end) {
                found.push(folder);
                continue;
            }
            let below = fs::read_dir(&folder).expect("a directory").flatten();
            folders.extend(below.map(|it| it.path()).filter(|path| path.is_dir()));
        }
        found
    }

    /// The number of API requests served, excluding requests for this metric.
    pub fn requests(&self) -> u64 {
        let printed = self.server.ask("GET", "/minio/metrics/v3/api/requests", &[], "");
        let printed = printed.expect("it answers").text;
        let counts = printed.lines().filter(|line| line.starts_with("minio_api_requests_total{"));
        let count = |line: &str| line.rsplit(' ').next()?.parse::<f64>().ok();
        counts.filter_map(count).sum::<f64>() as u64
    }

    /// The number of incomplete multipart uploads, according to MinIO's own files.
    pub fn unfinished_uploads(&self) -> usize {
        let folder = self.drive.join(".minio.sys/multipart");
        fs::read_dir(folder).map_or(0, Iterator::count)
    }
}

fn command(address: &str, port: u16, drive: &Path) -> Command {
    fs::create_dir_all(drive).expect("a directory");
    let mut command = Command::new(tool("minio", "minio"));
    command
        .args(["server", "--quiet", "--address", &format!("{address}:{port}")])
        .arg(drive)
        .env_clear()
        .env("MINIO_ROOT_USER", USER)
        .env("MINIO_ROOT_PASSWORD", SECRET)
        .env("MINIO_DOMAIN", DOMAIN)
        // A static key named `test-key`, for server-side encryption.
        .env("MINIO_KMS_SECRET_KEY", "test-key:AAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAA=")
        // Disable the console and the update check, and allow a drive on the root disk.
        .env("MINIO_BROWSER", "off")
        .env("MINIO_UPDATE", "off")
        .env("MINIO_CI_CD", "1")
        .env("MINIO_PROMETHEUS_AUTH_TYPE", "public");
    command
}
