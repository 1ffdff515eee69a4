//! A MinIO server for benchmarks on S3-compatible storage, with a request counter.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::thread;
use std::time::Duration;

use anyhow::Result;
use rekindle_testkit::stores::{self, Bucket};
use xtask::{etcd, tools};

use super::archive_rows::Kept;
use super::rows::line;

/// A local MinIO process with one bucket.
pub struct Minio {
    server: stores::Minio,
    bucket: Bucket,
    drive: PathBuf,
}

impl Minio {
    /// Starts a server that stores its objects in a new directory.
    pub fn start(drive: &Path) -> Result<Self> {
        tools::folder("minio")?;
        let server = stores::Minio::start_on(drive);
        Ok(Self { bucket: server.bucket("bench"), server, drive: drive.to_owned() })
    }

    /// Describes an archive in the bucket, with the spool and the private key of `local`.
    pub fn archive(&self, local: Kept) -> Kept {
        let variables = self.bucket.variables.iter();
        Kept {
            place: self.bucket.url("archive"),
            options: vec!["--endpoint-url".to_owned(), self.bucket.endpoint_url.clone()],
            variables: variables.map(|(name, value)| format!("{name}={value}")).collect(),
            files: self.drive.clone(),
            ..local
        }
    }

    /// The curl command that downloads the object at an `s3://` URL through `endpoint`.
    pub fn download(&self, endpoint: &str, url: &str, file: &str) -> Vec<String> {
        let value =
            |name| self.bucket.variables.iter().find(|it| it.0 == name).map_or("", |it| &it.1);
        let user = format!("{}:{}", value("AWS_ACCESS_KEY_ID"), value("AWS_SECRET_ACCESS_KEY"));
        let object = url.replacen("s3:/", endpoint, 1);
        let signed = ["--aws-sigv4", "aws:amz:us-east-1:s3", "--user", &user];
        let header = ["--header", "x-amz-content-sha256: UNSIGNED-PAYLOAD"];
        let rest = ["--fail", "--silent", "--noproxy", "*", "--output", file, &object];
        line("curl", &[&signed[..], &header, &rest].concat())
    }

    pub fn endpoint_url(&self) -> &str {
        &self.bucket.endpoint_url
    }

    /// Returns the number of S3 requests served since startup. Waits first, because MinIO's metrics are delayed.
    pub fn requests_at_rest(&self) -> Result<u64> {
        thread::sleep(METRICS_LATE);
        Ok(self.requests_by_api()?.values().sum())
    }

    /// Returns the S3 requests served since startup, by API name. Calls must be `METRICS_LATE` apart.
    pub fn requests_by_api(&self) -> Result<BTreeMap<String, u64>> {
        Ok(requests(&etcd::get(&self.server.address(), METRICS)?))
    }
}

/// Time after which MinIO's cached metrics have been refreshed.
pub const METRICS_LATE: Duration = Duration::from_secs(11);
const METRICS: &str = "/minio/v2/metrics/cluster";

/// Parses the request counters, by API name.
fn requests(metrics: &str) -> BTreeMap<String, u64> {
    let of_line = |line: &str| {
        let (api, rest) = line.strip_prefix("minio_s3_requests_total{api=\"")?.split_once('"')?;
        Some((api.to_owned(), rest.rsplit(' ').next()?.parse::<f64>().ok()? as u64))
    };
    metrics.lines().filter_map(of_line).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn requests_are_counted_by_api() {
        let metrics = "# HELP minio_s3_requests_total Total number\n\
                       minio_s3_requests_total{api=\"getobject\",server=\"a\"} 41\n\
                       minio_s3_requests_total{api=\"listobjectsv2\",server=\"a\"} 1\n\
                       minio_s3_requests_rejected_total{server=\"a\"} 7\n";
        let expected = [("getobject".to_owned(), 41), ("listobjectsv2".to_owned(), 1)];
        assert_eq!(requests(metrics), BTreeMap::from(expected));
    }
}
