//! The endpoint of a store, from a flag or the environment, and the check that it leads to the named bucket.
//!
//! Every variable that names an endpoint is resolved here and hidden from `object_store`, which would combine it with
//! the bucket name by other rules.

use super::error::classify_error;
use super::gcs::metadata;
use super::location::Provider;
use super::{StoreError, StoreErrorKind, StoreInner, StoreOptions};
use futures_util::StreamExt;
use rekindle_net::proxy::is_loopback;
use reqwest::Url;

/// `object_store`'s own variable, whose value may include the bucket.
const AWS_ENDPOINT: &str = "AWS_ENDPOINT";
/// Google's variable for an emulator. By convention its value has no scheme.
const GCS_EMULATOR: &str = "STORAGE_EMULATOR_HOST";
/// Another address of the real Google Cloud Storage, such as a private endpoint.
const GCS_BASE_URL: &str = "GOOGLE_BASE_URL";
/// Variables that give Google credentials explicitly, in addition to those of the metadata server.
const GCS_CREDENTIALS: [&str; 5] = [
    "GOOGLE_APPLICATION_CREDENTIALS",
    "GOOGLE_SERVICE_ACCOUNT",
    "GOOGLE_SERVICE_ACCOUNT_PATH",
    "GOOGLE_SERVICE_ACCOUNT_KEY",
    "GOOGLE_BEARER_TOKEN",
];

const MISSING_SCHEME_MESSAGE: &str = "the storage endpoint must start with https:// or http://, for example --endpoint-url \
     https://HOST:PORT";

/// The environment variables that name a provider's endpoint, in order of precedence.
pub fn endpoint_variables(provider: Provider) -> &'static [&'static str] {
    match provider {
        Provider::S3 => &["AWS_ENDPOINT_URL_S3", "AWS_ENDPOINT_URL", AWS_ENDPOINT],
        Provider::Gcs => &[GCS_EMULATOR, "GOOGLE_STORAGE_API_ENDPOINT", GCS_BASE_URL],
        Provider::Azure => {
            &["AZURE_STORAGE_ENDPOINT", "AZURE_STORAGE_API_ENDPOINT", "AZURE_ENDPOINT"]
        }
    }
}

/// An endpoint other than the provider's default.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Endpoint {
    /// The URL, without the bucket and without a trailing slash.
    pub url: String,
    /// Whether the bucket is addressed as `BUCKET.HOST` instead of `HOST/BUCKET`.
    pub virtual_host: bool,
    /// Whether the endpoint is Google Cloud Storage or an emulator of it.
    pub google: GoogleService,
}

/// What is behind an endpoint for Google Cloud Storage.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum GoogleService {
    /// A server that gets credentials.
    Real,
    /// An emulator, for which credentials are neither looked up nor sent.
    Emulator,
    /// A server that gets this host's identity. It is taken for an emulator if there is none.
    Unknown,
}

impl Endpoint {
    /// Resolves the endpoint for a bucket. The flag takes precedence over the environment. An error never repeats the
    /// value, which may contain a secret.
    pub(super) fn resolve(
        options: &StoreOptions,
        provider: Provider,
        bucket: &str,
    ) -> Result<Option<Self>, String> {
        let mut names = endpoint_variables(provider).iter();
        let (variable, value) = match options.endpoint_url.as_deref() {
            Some(value) => (None, value),
            None => match names.find_map(|name| Some((Some(*name), options.variable(name)?))) {
                Some(found) => found,
                None => return Ok(None),
            },
        };
        let endpoint = Self::parse(options, provider, variable, value);
        let endpoint = endpoint.and_then(|endpoint| match variable {
            Some(AWS_ENDPOINT) => endpoint.without_bucket(options, bucket),
            _ => Ok(endpoint),
        });
        endpoint.map(Some).map_err(|cause| match variable {
            Some(name) => format!("{name}: {cause}"),
            None => cause.to_owned(),
        })
    }

    fn parse(
        options: &StoreOptions,
        provider: Provider,
        variable: Option<&str>,
        value: &str,
    ) -> Result<Self, &'static str> {
        // The only case of plain HTTP without `http://`: nothing leaves the host, and no token is sent.
        let is_local_emulator = variable == Some(GCS_EMULATOR)
            && format!("http://{value}").parse().is_ok_and(|url| is_loopback(&url));
        let url = if is_local_emulator { format!("http://{value}") } else { value.to_owned() };
        let Some(("http" | "https", rest)) = url.split_once("://") else {
            return Err(MISSING_SCHEME_MESSAGE);
        };
        if rest.contains(['@', '?', '#']) {
            return Err("the storage endpoint must not contain a user name, a password or query \
                 parameters. Set credentials in environment variables");
        }
        let parsed = Url::parse(&url).map_err(|_| "the storage endpoint is not a valid URL")?;
        let is_azure_account = parsed.host_str().is_some_and(|host| host.contains(".blob.core."));
        if provider == Provider::Azure && is_azure_account && parsed.path() != "/" {
            return Err(
                "the Azure storage endpoint includes a container: remove the path after the host \
                 name",
            );
        }
        let mut credentials = GCS_CREDENTIALS.iter().chain(&metadata::VARIABLES);
        let has_credentials = credentials.any(|name| options.variable(name).is_some());
        let google = if is_local_emulator {
            GoogleService::Emulator
        } else if has_credentials || variable == Some(GCS_BASE_URL) {
            GoogleService::Real
        } else if variable == Some(GCS_EMULATOR) || parsed.scheme() == "http" {
            // A token that the user did not name is never sent unencrypted.
            GoogleService::Emulator
        } else {
            GoogleService::Unknown
        };
        Ok(Self {
            url: url.trim_end_matches('/').to_owned(),
            virtual_host: options.virtual_host_style,
            google,
        })
    }

    /// Removes the bucket from a value of `AWS_ENDPOINT` that includes it.
    fn without_bucket(self, options: &StoreOptions, bucket: &str) -> Result<Self, &'static str> {
        let (scheme, rest) = self.url.split_once("://").unwrap_or_default();
        if let Some(service) = rest.strip_suffix(&format!("/{bucket}")) {
            return Ok(Self { url: format!("{scheme}://{service}"), virtual_host: false, ..self });
        }
        let style = options.variable("AWS_VIRTUAL_HOSTED_STYLE_REQUEST");
        let virtual_host = self.virtual_host || style.is_some_and(|style| style == "true");
        match rest.strip_prefix(&format!("{bucket}.")) {
            Some(service) if virtual_host => {
                Ok(Self { url: format!("{scheme}://{service}"), virtual_host, ..self })
            }
            Some(_) => Err(
                "the host name begins with the bucket name, which is ambiguous. If the host name \
                 already selects the bucket, add --virtual-host-style. Otherwise, set the \
                 endpoint in AWS_ENDPOINT_URL instead",
            ),
            None => Ok(self),
        }
    }
}

impl StoreInner {
    /// Fails if a custom endpoint already selects a bucket, by its host name or its path. The server would take the
    /// named bucket for the start of a key, and store the object in that other bucket.
    ///
    /// Such a server answers a listing of the bucket with `NoSuchKey`. Any other failure is ignored, because an
    /// upload does not require the permission to list.
    pub(super) async fn check_bucket(&self, name: &str) -> Result<(), StoreError> {
        let Some(bucket) = &self.bucket_at_endpoint else { return Ok(()) };
        let Some(Err(error)) = bucket.list(None).next().await else { return Ok(()) };
        let fault = classify_error("uploading", self.full_name(name), &error);
        match fault.kind {
            StoreErrorKind::NotFound => Err(wrong_bucket_error(fault)),
            _ => Ok(()),
        }
    }

    /// Converts the error of a failed listing, and detects an endpoint that already selects a
    /// bucket.
    pub(super) fn listing_error(&self, folder: &str, error: &object_store::Error) -> StoreError {
        let fault = self.error("listing", folder, error);
        match fault.kind {
            StoreErrorKind::NotFound if self.bucket_at_endpoint.is_some() => {
                wrong_bucket_error(fault)
            }
            _ => fault,
        }
    }
}

fn wrong_bucket_error(error: StoreError) -> StoreError {
    let cause = "the storage endpoint (--endpoint-url) also contains a bucket name. Remove the \
     bucket name from the endpoint's host name or path";
    StoreError { kind: StoreErrorKind::InvalidOption, cause: cause.to_owned(), ..error }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn resolve(
        provider: Provider,
        flag: Option<&str>,
        variables: &[(&str, &str)],
    ) -> Result<Option<Endpoint>, String> {
        let variables = variables.iter().map(|(n, v)| ((*n).to_owned(), (*v).to_owned())).collect();
        let endpoint_url = flag.map(str::to_owned);
        let options = StoreOptions { endpoint_url, variables, ..StoreOptions::default() };
        Endpoint::resolve(&options, provider, "bkt")
    }

    #[test]
    fn the_flag_takes_precedence_over_the_environment() {
        let url = |flag, variables| resolve(Provider::S3, flag, variables).unwrap().unwrap().url;
        let all = [
            ("AWS_ENDPOINT", "http://a"),
            ("AWS_ENDPOINT_URL", "http://b:1"),
            ("AWS_ENDPOINT_URL_S3", "https://c/"),
        ];
        assert_eq!(url(None, &all[..1]), "http://a");
        assert_eq!(url(None, &all[..2]), "http://b:1");
        assert_eq!(url(None, &all), "https://c");
        assert_eq!(url(Some("http://d"), &all), "http://d");
        assert_eq!(resolve(Provider::S3, None, &[]), Ok(None));
    }

    #[test]
    fn invalid_endpoints_are_refused_from_every_source() {
        let invalid =
            ["a:1", "a", "ftp://a", "https://user:secret@a", "https://a?x=secret", "https://["];
        for provider in Provider::ALL {
            for value in invalid {
                let cause = resolve(provider, Some(value), &[]).unwrap_err();
                assert!(!cause.contains("secret"), "{cause}");
                for name in endpoint_variables(provider) {
                    let cause = resolve(provider, None, &[(name, value)]).unwrap_err();
                    assert!(cause.contains(name) && !cause.contains("secret"), "{cause}");
                }
            }
        }
        resolve(Provider::Azure, Some("https://a.blob.core.windows.net/other"), &[]).unwrap_err();
        resolve(Provider::Azure, Some("https://a.blob.core.windows.net/"), &[]).unwrap();
    }

    #[test]
    fn only_a_local_emulator_needs_no_scheme_and_it_gets_no_token() {
        let key = ("GOOGLE_SERVICE_ACCOUNT_KEY", "{}");
        for address in ["127.0.0.1:9", "localhost:9", "[::1]:9"] {
            let found = resolve(Provider::Gcs, None, &[(GCS_EMULATOR, address), key]);
            let found = found.unwrap().unwrap();
            assert_eq!(
                (found.url, found.google),
                (format!("http://{address}"), GoogleService::Emulator)
            );
            resolve(Provider::Gcs, Some(address), &[key]).unwrap_err();
        }
        let service = |flag, variables: &[(&str, &str)]| {
            resolve(Provider::Gcs, flag, variables).unwrap().unwrap().google
        };
        let metadata = ("GCE_METADATA_HOST", "127.0.0.1:9");
        assert_eq!(service(None, &[(GCS_EMULATOR, "https://a")]), GoogleService::Emulator);
        assert_eq!(service(None, &[(GCS_EMULATOR, "https://a"), key]), GoogleService::Real);
        assert_eq!(service(None, &[(GCS_BASE_URL, "https://a")]), GoogleService::Real);
        assert_eq!(service(Some("http://a"), &[]), GoogleService::Emulator);
        assert_eq!(service(Some("http://a"), &[metadata]), GoogleService::Real);
        assert_eq!(service(Some("https://a"), &[]), GoogleService::Unknown);
    }

    #[test]
    fn aws_endpoint_may_include_the_bucket() {
        let found = |value, style| {
            let variables = [(AWS_ENDPOINT, value), ("AWS_VIRTUAL_HOSTED_STYLE_REQUEST", style)];
            let found = resolve(Provider::S3, None, &variables).ok()??;
            Some((found.url, found.virtual_host))
        };
        assert_eq!(found("http://a:1/bkt", ""), Some(("http://a:1".to_owned(), false)));
        assert_eq!(found("https://bkt.a", "true"), Some(("https://a".to_owned(), true)));
        assert_eq!(found("https://bkt.a", ""), None);
    }
}
