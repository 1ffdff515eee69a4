//! Deletes blobs with Delete Blob. `object_store` always uses Blob Batch, which also requires the
//! permission to write containers.

use super::connection_string::EMULATOR_ACCOUNT;
use super::settings::{Settings, is_enabled};
use crate::store::http::{Connector, fatal};
use crate::store::retry::with_retries;
use async_trait::async_trait;
use futures_util::stream::BoxStream;
use futures_util::{StreamExt, TryStreamExt};
use object_store::azure::{AzureAuthorizer, AzureConfigKey as Key, MicrosoftAzure};
use object_store::client::{HttpRequestBody, HttpService};
use object_store::path::Path;
use object_store::{
    CopyOptions, Error, GetOptions, GetResult, ListResult, MultipartUpload, ObjectMeta,
    ObjectStore, PutMultipartOptions, PutOptions, PutPayload, PutResult, Result,
};
use reqwest::Url;
use std::fmt;
use std::sync::Arc;

/// An Azure container that differs from `object_store`'s only in how it deletes.
#[derive(Clone, Debug)]
pub(super) struct SingleDeletes {
    store: Arc<MicrosoftAzure>,
    connector: Connector,
    account: String,
    container_url: Url,
    is_signed: bool,
}

impl SingleDeletes {
    /// `settings` are those that `store` was built from. It does not reveal its URL.
    pub(super) fn new(
        store: MicrosoftAzure,
        settings: &Settings,
        container: &str,
        connector: Connector,
    ) -> Result<Self> {
        let account = settings.get(&Key::AccountName).map_or(EMULATOR_ACCOUNT, String::as_str);
        let service = if is_enabled(settings, Key::UseEmulator) {
            let url = std::env::var("AZURITE_BLOB_STORAGE_URL");
            let url = url.as_deref().unwrap_or("http://127.0.0.1:10000");
            format!("{}/{account}", url.trim_end_matches('/'))
        } else if let Some(endpoint) = settings.get(&Key::Endpoint) {
            endpoint.clone()
        } else if is_enabled(settings, Key::UseFabricEndpoint) {
            format!("https://{account}.blob.fabric.microsoft.com")
        } else {
            format!("https://{account}.blob.core.windows.net")
        };
        Ok(Self {
            store: Arc::new(store),
            connector,
            account: account.to_owned(),
            container_url: format!("{service}/{container}").parse().map_err(wrap)?,
            is_signed: !is_enabled(settings, Key::SkipSignature),
        })
    }

    async fn delete_blob(self, name: Path) -> Result<Path> {
        let mut url = self.container_url.clone();
        if let Ok(mut path) = url.path_segments_mut() {
            path.extend(name.parts());
        }
        let credential = if self.is_signed {
            Some(self.store.credentials().get_credential().await?)
        } else {
            None
        };
        let attempt = || async {
            let request = http::Request::delete(url.as_str());
            let mut request = request.body(HttpRequestBody::empty()).map_err(fatal)?;
            if let Some(credential) = &credential {
                let authorizer = AzureAuthorizer::new(credential, &self.account);
                authorizer.try_authorize(&mut request).map_err(fatal)?;
            }
            self.connector.call(request).await
        };
        with_retries(attempt).await.map_err(wrap)?;
        Ok(name)
    }
}

fn wrap(error: impl std::error::Error + Send + Sync + 'static) -> Error {
    Error::Generic { store: "Azure", source: Box::new(error) }
}

impl fmt::Display for SingleDeletes {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(&self.store, f)
    }
}

#[async_trait]
impl ObjectStore for SingleDeletes {
    fn delete_stream(
        &self,
        names: BoxStream<'static, Result<Path>>,
    ) -> BoxStream<'static, Result<Path>> {
        let this = self.clone();
        names.and_then(move |name| this.clone().delete_blob(name)).boxed()
    }

    async fn put_opts(
        &self,
        name: &Path,
        payload: PutPayload,
        options: PutOptions,
    ) -> Result<PutResult> {
        self.store.put_opts(name, payload, options).await
    }

    async fn put_multipart_opts(
        &self,
        name: &Path,
        options: PutMultipartOptions,
    ) -> Result<Box<dyn MultipartUpload>> {
        self.store.put_multipart_opts(name, options).await
    }

    async fn get_opts(&self, name: &Path, options: GetOptions) -> Result<GetResult> {
        self.store.get_opts(name, options).await
    }

    fn list(&self, folder: Option<&Path>) -> BoxStream<'static, Result<ObjectMeta>> {
        self.store.list(folder)
    }

    fn list_with_offset(
        &self,
        folder: Option<&Path>,
        after: &Path,
    ) -> BoxStream<'static, Result<ObjectMeta>> {
        self.store.list_with_offset(folder, after)
    }

    async fn list_with_delimiter(&self, folder: Option<&Path>) -> Result<ListResult> {
        self.store.list_with_delimiter(folder).await
    }

    async fn copy_opts(&self, from: &Path, to: &Path, options: CopyOptions) -> Result<()> {
        self.store.copy_opts(from, to, options).await
    }
}
