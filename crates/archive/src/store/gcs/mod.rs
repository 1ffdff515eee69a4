//! Builds the client for Google Cloud Storage.

mod aws_source;
mod bucket;
mod client;
pub(super) mod executable;
mod file;
pub(super) mod metadata;
mod subject_token;
#[cfg(test)]
mod tests;
mod token;

pub(super) use bucket::GcsBucket;

use super::StoreOptions;
use super::endpoint::GoogleService;
use super::http::Connector;
use super::open::{BackendBuilder, retry_config};
use super::reload::CredentialFiles;
use file::Credentials;
use metadata::{MetadataServer, NO_TOKEN};
use object_store::client::HttpClient;
use object_store::gcp::{GoogleCloudStorage, GoogleCloudStorageBuilder, GoogleConfigKey};
use std::path::PathBuf;
use std::sync::Arc;
use token::{TokenProvider, TokenSource};

const DEFAULT_URL: &str = "https://storage.googleapis.com";

impl BackendBuilder<'_> {
    pub(super) fn gcs(self) -> object_store::Result<(GoogleCloudStorage, GcsBucket)> {
        let base = self.endpoint.as_ref().map_or(DEFAULT_URL, |endpoint| &endpoint.url);
        let url = format!("{base}/storage/v1/b/{}", self.bucket);
        let root = if self.prefix.is_empty() { String::new() } else { format!("{}/", self.prefix) };
        let client = HttpClient::new(self.connector.clone());
        let objects = self.gcs_objects()?;
        let credentials = Arc::clone(objects.credentials());
        Ok((objects, GcsBucket { url, root, client, credentials }))
    }

    fn gcs_objects(self) -> object_store::Result<GoogleCloudStorage> {
        let mut builder = GoogleCloudStorageBuilder::new()
            .with_bucket_name(self.bucket)
            .with_retry(retry_config())
            .with_http_connector(self.connector.clone());
        for (name, value) in self.variables("GOOGLE_") {
            match name.parse() {
                Ok(GoogleConfigKey::BaseUrl) | Err(_) => {}
                Ok(key) => builder = builder.with_config(key, value),
            }
        }
        if let Some(endpoint) = &self.endpoint {
            builder = builder.with_config(GoogleConfigKey::BaseUrl, &endpoint.url);
        }
        let service = self.endpoint.map_or(GoogleService::Real, |endpoint| endpoint.google);
        if service == GoogleService::Emulator {
            builder = builder.with_bearer_token(NO_TOKEN);
        }
        if builder.get_config_value(&GoogleConfigKey::BearerToken).is_some() {
            return builder.build();
        }
        let options = self.options.clone();
        let setup = CredentialSetup::new(builder, options, self.connector, service);
        let files = CredentialFiles::watch(setup.file.clone());
        let builder = setup
            .builder_with_credentials()
            .map_err(|cause| object_store::Error::Generic { store: "GCS", source: cause.into() })?;
        let first = Arc::clone(builder.clone().build()?.credentials());
        let credentials = files.reloading(first, move || {
            let store = setup.builder_with_credentials()?.build();
            let store = store.map_err(|_| "the Google Cloud credential file has an invalid key")?;
            Ok(Arc::clone(store.credentials()))
        });
        builder.with_credentials(credentials).build()
    }
}

/// The inputs from which the credentials are built, again after each change of their file.
struct CredentialSetup {
    builder: GoogleCloudStorageBuilder,
    options: StoreOptions,
    connector: Connector,
    service: GoogleService,
    /// The service account key or the application default credentials, if they are in a file.
    file: Option<PathBuf>,
}

impl CredentialSetup {
    fn new(
        builder: GoogleCloudStorageBuilder,
        options: StoreOptions,
        connector: Connector,
        service: GoogleService,
    ) -> Self {
        let path = |key| builder.get_config_value(&key).map(PathBuf::from);
        let has_inline_key =
            builder.get_config_value(&GoogleConfigKey::ServiceAccountKey).is_some();
        let default = || {
            path(GoogleConfigKey::ApplicationCredentials)
                .or_else(|| options.gcloud_credentials_path())
        };
        let file =
            path(GoogleConfigKey::ServiceAccount).or_else(|| default().filter(|_| !has_inline_key));
        Self { builder, options, connector, service, file }
    }

    /// Adds a key, the application default credentials or the metadata server's identity.
    fn builder_with_credentials(&self) -> Result<GoogleCloudStorageBuilder, String> {
        let builder = self.builder.clone();
        let text = self.file.as_deref().map(file::read).transpose()?;
        let is_key_file = builder.get_config_value(&GoogleConfigKey::ServiceAccount).is_some();
        let key = text.clone().filter(|_| is_key_file);
        if let Some(key) = key.or(builder.get_config_value(&GoogleConfigKey::ServiceAccountKey)) {
            return require_key(&key).map(|()| builder);
        }
        let source = match self.file.as_ref().zip(text) {
            None => {
                let is_optional = self.service == GoogleService::Unknown;
                TokenSource::Metadata(MetadataServer::new(&self.options, is_optional))
            }
            Some((path, text)) => match Credentials::parse(&text).map_err(|cause| {
                format!("invalid Google Cloud credential file {}: {cause}", path.display())
            })? {
                Credentials::ServiceAccount(key) => {
                    let key = serde_json::Value::Object(key).to_string();
                    return Ok(builder.with_service_account_key(key));
                }
                Credentials::AuthorizedUser(_) => {
                    return Ok(builder.with_application_credentials(path.to_string_lossy()));
                }
                credentials => TokenSource::File(credentials),
            },
        };
        let client = HttpClient::new(self.connector.clone());
        let provider = TokenProvider::new(source, self.options.clone(), client);
        Ok(builder.with_credentials(Arc::new(provider)))
    }
}

/// Refuses other credential types in the `GOOGLE_SERVICE_ACCOUNT` variables. The operator fills them
/// from a Secret, whose author must not get the agent to send a local file to a URL, or to run a
/// program.
fn require_key(text: &str) -> Result<(), String> {
    match Credentials::parse(text) {
        Ok(Credentials::ServiceAccount(_)) | Err(_) => Ok(()),
        Ok(_) => {
            Err("the credential in GOOGLE_SERVICE_ACCOUNT or in the operator's Secret must be \
             a service account key. Other types are read only from GOOGLE_APPLICATION_CREDENTIALS"
                .to_owned())
        }
    }
}
