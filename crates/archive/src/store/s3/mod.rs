//! Builds the client for Amazon S3 and compatible servers.

mod checksum;
mod client;
mod credentials;
mod profile;
pub(super) mod region;
pub(super) mod retention;
mod setup;
pub(super) mod versions;

pub(super) use client::{S3Client, if_absent};
pub(super) use setup::{AwsSetup, is_setup_variable};

use super::lock::ObjectLock;
use super::open::{BackendBuilder, retry_config};
use client::{S3Settings, Target};
use object_store::ObjectStore;
use object_store::aws::{AmazonS3Builder, AmazonS3ConfigKey, Checksum};
use region::BucketUrl;
use std::sync::Arc;

impl BackendBuilder<'_> {
    pub(super) fn s3(
        self,
        aws: AwsSetup,
    ) -> object_store::Result<(Arc<dyn ObjectStore>, Option<S3Client>)> {
        let mut builder = AmazonS3Builder::new();
        for (name, value) in self.variables("AWS_") {
            match name.parse() {
                Ok(AmazonS3ConfigKey::Endpoint | AmazonS3ConfigKey::S3Endpoint) | Err(_) => {}
                Ok(key) => builder = builder.with_config(key, value),
            }
        }
        let virtual_host = match &self.endpoint {
            Some(endpoint) => endpoint.virtual_host,
            // A wildcard certificate does not match a bucket name that contains dots.
            None => {
                self.options.virtual_host_style || !(aws.path_style || self.bucket.contains('.'))
            }
        };
        // `object_store` knows only the domain of the main AWS partition.
        let in_partition = region::partition_domain(&aws.region)
            .map(|_| format!("https://{}", region::host("s3", &aws.region)));
        if let Some(url) = self.endpoint.as_ref().map(|it| &it.url).or(in_partition.as_ref()) {
            let endpoint = match virtual_host {
                true => url.replacen("://", &format!("://{}.", self.bucket), 1),
                false => url.clone(),
            };
            builder = builder.with_config(AmazonS3ConfigKey::S3Endpoint, endpoint);
        }
        let builder = builder
            .with_region(&aws.region)
            .with_bucket_name(self.bucket)
            .with_virtual_hosted_style_request(virtual_host)
            // The payload's SHA-256 is computed for the signature anyway, so let the server verify
            // it too.
            .with_checksum_algorithm(Checksum::SHA256)
            // Not every S3-compatible server supports bulk deletion.
            .with_disable_bulk_delete(true)
            .with_allow_http(true)
            .with_retry(retry_config());
        // Requests for credentials must use the plain connector; see `client`.
        let mut credentials =
            credentials::provider(aws.source, &self.connector, &self.options.variables)?;
        if let Some(files) = aws.credential_files {
            let options = self.options.clone();
            let connector = self.connector.clone();
            credentials = files.reloading(credentials, move || {
                let source = AwsSetup::profile_source(&options)?;
                credentials::provider(source, &connector, &options.variables)
                    .map_err(|error| error.to_string())
            });
        }
        let is_set = |key| {
            let value = builder.get_config_value(&key).unwrap_or_default().to_ascii_lowercase();
            ["1", "true", "on", "yes", "y", "requester"].contains(&value.as_str())
        };
        let bucket = self.bucket.to_owned();
        let endpoint = self.endpoint.and(builder.get_config_value(&AmazonS3ConfigKey::S3Endpoint));
        let url = match (endpoint, virtual_host) {
            (Some(endpoint), true) => BucketUrl::Fixed(endpoint),
            (Some(endpoint), false) => BucketUrl::Fixed(format!("{endpoint}/{bucket}")),
            (None, true) => BucketUrl::VirtualHost(bucket),
            (None, false) => BucketUrl::Path(bucket),
        };
        let client = S3Client::new(S3Settings {
            connector: self.connector,
            credentials: (!is_set(AmazonS3ConfigKey::SkipSignature))
                .then(|| Arc::clone(&credentials)),
            target: Target { bucket_url: url.in_region(&aws.region), region: aws.region },
            discovery: self.options.region.is_none().then_some(url),
            prefix: self.prefix.to_owned(),
            create_headers: self.options.new_objects.s3_headers(),
            request_payer: is_set(AmazonS3ConfigKey::RequestPayer),
            lock: self.options.retention.map(ObjectLock::new),
        });
        let s3 =
            builder.with_credentials(credentials).with_http_connector(client.clone()).build()?;
        Ok((Arc::new(s3), Some(client)))
    }
}
