//! Reads the settings of a bucket, which `object_store` has no request for.

use super::file::MAX_BYTES;
use bytes::Bytes;
use http_body_util::{BodyExt, Limited};
use object_store::client::HttpClient;
use object_store::gcp::GcpCredentialProvider;
use object_store::{Error, Result};

/// The bucket of a store in the JSON API.
#[derive(Clone)]
pub(in crate::store) struct GcsBucket {
    /// The URL of the bucket's resource.
    pub(super) url: String,
    /// What the keys of the store's objects start with.
    pub root: String,
    pub(super) client: HttpClient,
    pub(super) credentials: GcpCredentialProvider,
}

impl GcsBucket {
    /// The bucket's resource with its lifecycle rules. Needs the permission `storage.buckets.get`.
    pub(in crate::store) async fn read_lifecycle(&self) -> Result<Bytes> {
        let failed = |source| Error::Generic { store: "GCS", source };
        let token = self.credentials.get_credential().await?;
        let request = http::Request::get(format!("{}?fields=name,lifecycle", self.url))
            .header(http::header::AUTHORIZATION, format!("Bearer {}", token.bearer))
            .body(Bytes::new().into())
            .map_err(|error| failed(error.into()))?;
        let response = self.client.execute(request).await.map_err(|error| failed(error.into()))?;
        let body = Limited::new(response.into_body(), MAX_BYTES as usize).collect().await;
        Ok(body.map_err(failed)?.to_bytes())
    }
}
