//! Builds the client for Azure Blob Storage.

pub(super) mod connection_string;
mod delete;
pub(super) mod settings;

use super::open::{BackendBuilder, BackendResult, retry_config};
use delete::SingleDeletes;
use object_store::azure::MicrosoftAzureBuilder;
use std::sync::Arc;

impl BackendBuilder<'_> {
    pub(super) fn azure(self) -> BackendResult {
        let endpoint = self.endpoint.as_ref().map(|endpoint| endpoint.url.as_str());
        let settings = settings::resolve(self.options, endpoint).map_err(|cause| {
            object_store::Error::Generic { store: "Azure", source: cause.into() }
        })?;
        let mut builder = MicrosoftAzureBuilder::new();
        for (key, value) in &settings {
            builder = builder.with_config(*key, value);
        }
        let store = builder
            .with_container_name(self.bucket)
            .with_allow_http(true)
            .with_retry(retry_config())
            .with_http_connector(self.connector.clone())
            .build()?;
        Ok(Arc::new(SingleDeletes::new(store, &settings, self.bucket, self.connector)?))
    }
}
