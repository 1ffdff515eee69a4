//! Replaces credentials when the files that they were read from change.
//!
//! A token file needs none of this, because it is read for each exchange of the token.

use async_trait::async_trait;
use object_store::CredentialProvider;
use rekindle_os::reload::Reloading;
use std::fmt;
use std::path::PathBuf;
use std::sync::Arc;

type Provider<C> = Arc<dyn CredentialProvider<Credential = C>>;

/// The files from which credentials of type `C` are read.
pub(super) struct CredentialFiles<C>(Reloading<Provider<C>>);

impl<C: Send + Sync + 'static> CredentialFiles<C> {
    /// Call this before the files are read, so that no change is missed.
    pub(super) fn watch(paths: impl IntoIterator<Item = PathBuf>) -> Self {
        Self(Reloading::new(paths))
    }

    /// Returns a provider that starts as `first`, and calls `load` after each change of the files.
    pub(super) fn reloading(
        self,
        first: Provider<C>,
        load: impl Fn() -> Result<Provider<C>, String> + Send + Sync + 'static,
    ) -> Provider<C> {
        Arc::new(FromFiles { current: self.0.starting_with(first), load: Box::new(load) })
    }
}

struct FromFiles<C> {
    current: Reloading<Provider<C>>,
    load: Box<dyn Fn() -> Result<Provider<C>, String> + Send + Sync>,
}

impl<C> fmt::Debug for FromFiles<C> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("FromFiles").finish_non_exhaustive()
    }
}

#[async_trait]
impl<C: Send + Sync + 'static> CredentialProvider for FromFiles<C> {
    type Credential = C;

    async fn get_credential(&self) -> object_store::Result<Arc<C>> {
        let provider = self.current.get(&self.load).map_err(|cause| {
            object_store::Error::Generic { store: "credentials", source: cause.into() }
        })?;
        provider.get_credential().await
    }
}
