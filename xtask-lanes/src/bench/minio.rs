//! A MinIO server for benchmarks on S3-compatible storage, with a request counter.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::{Child, Stdio};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail};
use xtask::etcd::{self, Site};
use xtask::interrupt::Interrupt;
use xtask::{checkout, tools};

use super::archive_rows::Kept;

const START_WITHIN: Duration = Duration::from_secs(60);
/// Interval between readiness checks.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

const USER: &str = "bench-user";
const SECRET: &str = "bench-secret";
const BUCKET: &str = "bench";

/// A local MinIO process.
pub struct Minio {
    child: Child,
    site: Site,
    drive: PathBuf,
}

impl Minio {
    /// Starts a server that stores its objects in a new directory.
    pub fn start(folder: &Path, interrupt: &Interrupt) -> Result<Self> {
        let program = tools::folder("minio")?.join("minio");
        let [site] = Site::find(["minio"])?;
        let drive = folder.join("drive");
        // MinIO treats each directory of its drive as a bucket.
        fs::create_dir_all(drive.join(BUCKET))?;
        let log = File::create(folder.join("log"))?;
        let drive_text = drive.display().to_string();
        let endpoint = site.endpoint();
        let words = ["server", "--quiet", "--address", &endpoint, &drive_text];
        let mut command = etcd::command(&[&[&*program.display().to_string()], &words[..]].concat());
        command
            .env_clear()
            .env("HOME", folder)
            .env("MINIO_ROOT_USER", USER)
            .env("MINIO_ROOT_PASSWORD", SECRET)
            .env("MINIO_BROWSER", "off")
            .env("MINIO_UPDATE", "off")
            .env("MINIO_CI_CD", "1")
            .env("MINIO_PROMETHEUS_AUTH_TYPE", "public")
            .stdin(Stdio::null())
            .stdout(log.try_clone()?)
            .stderr(log);
        let child = command.spawn().with_context(|| checkout::missing(&command))?;
        let mut minio = Self { child, site, drive };
        minio.wait_until_ready(interrupt)?;
        Ok(minio)
    }

    fn wait_until_ready(&mut self, interrupt: &Interrupt) -> Result<()> {
        let deadline = Instant::now() + START_WITHIN;
        let is_ready = |minio: &Self| {
            let answer = etcd::get(&minio.site.endpoint(), "/minio/health/ready");
            answer.is_ok_and(|answer| answer.starts_with("HTTP/1.1 200"))
        };
        while !is_ready(self) {
            interrupt.check()?;
            if let Some(status) = self.child.try_wait()? {
                bail!("MinIO exited ({status})");
            }
            if Instant::now() > deadline {
                bail!("MinIO was not ready after {} s", START_WITHIN.as_secs());
            }
            thread::sleep(POLL_INTERVAL);
        }
        Ok(())
    }

    /// Describes an archive in the bucket, with the spool and the private key of `local`.
    pub fn archive(&self, local: Kept) -> Kept {
        Kept {
            place: format!("s3://{BUCKET}/archive"),
            options: vec!["--endpoint-url".to_owned(), format!("http://{}", self.site.endpoint())],
            variables: vec![
                format!("AWS_ACCESS_KEY_ID={USER}"),
                format!("AWS_SECRET_ACCESS_KEY={SECRET}"),
                "AWS_REGION=us-east-1".to_owned(),
            ],
            files: self.drive.clone(),
            ..local
        }
    }

    /// Returns the number of S3 requests served since startup. Waits first, because MinIO's metrics are delayed.
    pub fn requests_at_rest(&self) -> Result<u64> {
        thread::sleep(METRICS_LATE);
        Ok(self.requests_by_api()?.values().sum())
    }

    /// Returns the S3 requests served since startup, by API name. Calls must be `METRICS_LATE` apart.
    pub fn requests_by_api(&self) -> Result<BTreeMap<String, u64>> {
        Ok(requests(&etcd::get(&self.site.endpoint(), METRICS)?))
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

impl Drop for Minio {
    fn drop(&mut self) {
        // This fails only if the process has already exited.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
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
