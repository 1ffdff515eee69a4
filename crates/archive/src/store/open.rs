//! Opens a store from its location and connection options.

use super::azure::connection_string;
use super::azure::settings::CONNECTION_STRING;
use super::endpoint::Endpoint;
use super::error::classify_error;
use super::http::Connector;
use super::keys::PrefixedStore;
use super::location::{Location, Provider, invalid_option};
use super::s3::AwsSetup;
use super::variables::{check_credential, reads_variable};
use super::{ObjectSettings, Retention, Store, StoreError, StoreErrorKind};
use crate::format::header::Moment;
use object_store::{BackoffConfig, ObjectStore, RetryConfig};
use rekindle_net::tls::CaBundle;
use std::collections::BTreeMap;
use std::fmt;
use std::num::NonZeroU64;
use std::sync::Arc;
use std::time::Duration;

/// Maximum number of retries of a failed request.
const MAX_RETRIES: usize = 10;
/// Maximum total time for retrying a request.
const RETRY_TIMEOUT: Duration = Duration::from_secs(120);
/// The initial and the maximum delay between retries. Each delay is chosen at random within these
/// bounds.
const BACKOFF_RANGE: (Duration, Duration) = (Duration::from_millis(200), Duration::from_secs(15));
/// Minimum length of a secret that is redacted from messages. Shorter values would match too much
/// ordinary text.
pub(super) const MIN_SECRET_LEN: usize = 6;

/// Connection options for a store. Unset options come from the environment variables that the
/// providers' own tools use.
#[derive(Clone, Default)]
pub struct StoreOptions {
    /// A custom endpoint URL instead of the provider's default. Use `http://` only if no secrets
    /// cross the network.
    pub endpoint_url: Option<String>,
    /// The region of an S3 bucket.
    pub region: Option<String>,
    /// Whether to put the bucket name into the host name even with a custom endpoint.
    pub virtual_host_style: bool,
    /// CA certificates that are trusted in addition to the system's.
    pub ca: Option<CaBundle>,
    /// Whether to accept any server certificate. This allows man-in-the-middle attacks.
    pub skip_tls_verify: bool,
    /// Bandwidth limit in bytes per second, for uploads and downloads combined.
    pub bandwidth: Option<NonZeroU64>,
    /// The Object Lock settings for new objects. Supported only for S3.
    pub retention: Option<Retention>,
    /// The encryption and the storage class of new objects.
    pub new_objects: ObjectSettings,
    /// Whether to read a versioned S3 bucket as it was before objects were deleted or overwritten.
    /// Such a store is read-only.
    pub old_versions: bool,
    /// Ignores the versions and deletions from this time on, by the store's clock. Implies
    /// [`Self::old_versions`].
    pub versions_before: Option<Moment>,
    /// The environment variables to read provider settings and credentials from.
    pub variables: BTreeMap<String, String>,
}

impl fmt::Debug for StoreOptions {
    /// Omits the environment variables, because they contain secrets.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("StoreOptions").field("region", &self.region).finish_non_exhaustive()
    }
}

impl StoreOptions {
    pub(super) fn variable(&self, name: &str) -> Option<&str> {
        self.variables.get(name).map(String::as_str).filter(|value| !value.is_empty())
    }

    /// The secret values in the environment, which must be redacted from messages.
    pub(super) fn secrets(&self) -> Vec<String> {
        let providers = ["AWS_", "GOOGLE_", "AZURE_", "ECS_"];
        let words = ["KEY", "SECRET", "TOKEN", "SAS", "PASSWORD"];
        let is_secret = |name: &str| {
            providers.iter().any(|provider| name.starts_with(provider))
                && words.iter().any(|word| name.contains(word))
                && !name.ends_with("_FILE")
        };
        let variables = self.variables.iter().filter(|(name, _)| is_secret(name));
        let connection = self.variable(CONNECTION_STRING).unwrap_or_default();
        variables
            .map(|(_, value)| value.as_str())
            .chain(connection_string::secrets(connection))
            // The parts of a shared access signature can appear separately in a URL.
            .flat_map(|value| value.split(['&', '?', ',']).chain([value]))
            .flat_map(|part| [part, part.split_once('=').map_or("", |(_, value)| value)])
            .filter(|secret| secret.len() >= MIN_SECRET_LEN)
            .map(str::to_owned)
            .collect()
    }
}

impl Store {
    /// Opens the store at `location`. No request is sent yet, but a local directory must exist.
    ///
    /// # Errors
    /// [`StoreErrorKind::NotFound`] if the directory does not exist;
    /// [`StoreErrorKind::InvalidOption`] or [`StoreErrorKind::InvalidEnvironment`] if the options
    /// are invalid.
    pub fn open(location: &Location, options: &StoreOptions) -> Result<Self, StoreError> {
        let store = Self::open_current(location, options)?;
        match options.old_versions || options.versions_before.is_some() {
            true => store.with_old_versions(options.versions_before),
            false => Ok(store),
        }
    }

    fn open_current(location: &Location, options: &StoreOptions) -> Result<Self, StoreError> {
        let mut options = super::object_settings::resolve(options, location)?;
        let (provider, bucket, prefix) = match location {
            Location::Directory(_) if options.retention.is_some() => {
                let cause = "object lock is supported only for S3 buckets";
                return Err(invalid_option(&location.to_string(), cause));
            }
            Location::Directory(path) => return Self::directory(path),
            Location::Bucket { provider, bucket, prefix } => (*provider, bucket, prefix),
        };
        let shown = location.to_string();
        let settings = |cause: &str| invalid_option(&shown, cause);
        let environment = |cause: &str| StoreError {
            kind: StoreErrorKind::InvalidEnvironment,
            ..settings(cause)
        };
        let mut used = options.variables.iter().filter(|(name, _)| reads_variable(provider, name));
        used.try_for_each(|(name, value)| check_credential(name, value))
            .map_err(|cause| environment(&cause))?;
        let aws = (provider == Provider::S3).then(|| AwsSetup::resolve(&mut options));
        let (aws, options) = (aws.transpose().map_err(|cause| environment(&cause))?, &options);
        let connector = Connector::new(options, provider).map_err(|cause| {
            settings(&format!("cannot load the CA certificates for the storage server: {cause}"))
        })?;
        let endpoint = Endpoint::resolve(options, provider, bucket);
        let endpoint = endpoint.map_err(|cause| settings(&cause))?;
        let has_endpoint = endpoint.is_some();
        if options.retention.is_some() && provider != Provider::S3 {
            return Err(settings("object lock is supported only for S3 buckets"));
        }
        let server_clock = Arc::clone(&connector.clock);
        let builder = BackendBuilder { bucket, prefix, endpoint, options, connector };
        let mut gcs = None;
        let built = match (aws, provider) {
            (Some(aws), _) => builder.s3(aws),
            (None, Provider::Gcs) => builder.gcs().map(|(store, bucket)| {
                gcs = Some(bucket);
                (Arc::new(store) as _, None)
            }),
            (None, _) => builder.azure().map(|store| (store, None)),
        };
        let secrets = options.secrets();
        let (objects, s3) = built.map_err(|error| {
            let cause = classify_error("", String::new(), &error).cause;
            environment(&super::redact(&secrets, &cause))
        })?;
        let bucket_at_endpoint = has_endpoint.then(|| Arc::clone(&objects));
        let objects = PrefixedStore::in_bucket(objects, prefix, provider, options, s3.clone());
        let objects: Arc<dyn ObjectStore> = Arc::new(objects);
        let mut store = Self::new(objects, shown, secrets, s3)?;
        store.inner.gcs = gcs;
        store.inner.bucket_at_endpoint = bucket_at_endpoint;
        store.inner.server_clock = Some(server_clock);
        store.inner.announcements = Some(Arc::default());
        store.inner.offline_class = options.new_objects.offline_class(provider).map(Arc::from);
        Ok(store)
    }
}

/// The settings for building the `object_store` client of a bucket.
pub(super) struct BackendBuilder<'a> {
    pub bucket: &'a str,
    pub prefix: &'a str,
    pub endpoint: Option<Endpoint>,
    pub options: &'a StoreOptions,
    pub connector: Connector,
}

pub(super) type BackendResult = object_store::Result<Arc<dyn ObjectStore>>;

impl BackendBuilder<'_> {
    /// The non-empty environment variables with the prefix `provider`, with their names in lower
    /// case.
    pub(super) fn variables<'a>(
        &'a self,
        provider: &'a str,
    ) -> impl Iterator<Item = (String, &'a str)> {
        let variables = self.options.variables.iter();
        let ours =
            variables.filter(move |(name, value)| name.starts_with(provider) && !value.is_empty());
        ours.map(|(name, value)| (name.to_ascii_lowercase(), value.as_str()))
    }
}

pub(super) fn retry_config() -> RetryConfig {
    let (init_backoff, max_backoff) = BACKOFF_RANGE;
    RetryConfig {
        backoff: BackoffConfig { init_backoff, max_backoff, base: 2. },
        max_retries: MAX_RETRIES,
        retry_timeout: RETRY_TIMEOUT,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn options(variables: &[(&str, &str)]) -> StoreOptions {
        let variables = variables.iter().map(|(n, v)| ((*n).to_owned(), (*v).to_owned()));
        StoreOptions { variables: variables.collect(), ..StoreOptions::default() }
    }

    #[test]
    fn detects_secrets_by_variable_name() {
        let options = options(&[
            ("AWS_SECRET_ACCESS_KEY", "canary-1"),
            ("AZURE_STORAGE_SAS_TOKEN", "?sv=2020-01-01&sig=canary-2"),
            ("AWS_WEB_IDENTITY_TOKEN_FILE", "/a/file"),
            ("AWS_REGION", "eu-west-1"),
            ("MY_SECRET", "canary-3"),
        ]);
        let secrets = options.secrets();
        assert!(secrets.iter().any(|secret| secret == "canary-1"));
        assert!(secrets.iter().any(|secret| secret == "canary-2"));
        assert!(!secrets.iter().any(|secret| ["/a/file", "canary-3"].contains(&secret.as_str())));
        assert!(!format!("{options:?}").contains("canary"));
    }

    #[test]
    fn white_space_around_a_credential_is_reported_by_its_variable() {
        let account = ("AZURE_STORAGE_ACCOUNT", "a");
        for (url, other, name) in [
            ("s3://bucket/x", ("AWS_ACCESS_KEY_ID", "id"), "AWS_SECRET_ACCESS_KEY"),
            ("s3://bucket/x", ("AWS_SECRET_ACCESS_KEY", "key"), "AWS_ACCESS_KEY_ID"),
            ("gs://bucket/x", account, "GOOGLE_APPLICATION_CREDENTIALS"),
            ("az://bucket/x", account, "AZURE_STORAGE_KEY"),
        ] {
            for value in ["canary ", "\tcanary", "canary\r"] {
                let options = options(&[other, (name, value)]);
                let error = Store::open(&Location::parse(url).unwrap(), &options).unwrap_err();
                assert_eq!(error.kind, StoreErrorKind::InvalidEnvironment);
                assert!(
                    error.cause.starts_with(name) && !error.cause.contains("canary"),
                    "{error}"
                );
            }
        }
        assert!(check_credential("AWS_SESSION_TOKEN", "canary ").is_ok());
        // Neither a value that is parsed nor another provider's variable stops a backup.
        let harmless =
            [account, ("AZURE_STORAGE_SAS_TOKEN", "sig=a\n"), ("AWS_ACCESS_KEY_ID", "a ")];
        Store::open(&Location::parse("az://bucket/x").unwrap(), &options(&harmless)).unwrap();
    }

    #[test]
    fn rejects_invalid_settings() {
        let location = Location::parse("s3://bucket/x").unwrap();
        let error = Store::open(&location, &options(&[("AWS_ACCESS_KEY_ID", "canary-id")]));
        let error = error.unwrap_err();
        assert_eq!(error.kind, StoreErrorKind::InvalidEnvironment);
        assert!(error.to_string().contains("SecretAccessKey"), "{error}");
        assert!(!error.to_string().contains("canary"), "{error}");
        let bad = StoreOptions { ca: Some(b"none".to_vec().into()), ..options(&[]) };
        let error = Store::open(&location, &bad).unwrap_err();
        assert_eq!(error.kind, StoreErrorKind::InvalidOption);
        assert!(error.to_string().contains("no PEM certificate"), "{error}");
    }
}
