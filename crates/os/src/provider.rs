//! The object storage APIs, and the names by which URLs and custom resources select them.

/// The API that an object storage service implements. Code that depends on the provider matches this
/// type without a wildcard, so that the compiler finds every place for a new variant.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Provider {
    /// Amazon S3 or an S3-compatible service.
    S3,
    /// Google Cloud Storage.
    Gcs,
    /// Azure Blob Storage.
    Azure,
}

impl Provider {
    /// All supported providers. The operator's default storage is the first configured one in this order.
    pub const ALL: [Self; 3] = [Self::S3, Self::Gcs, Self::Azure];

    /// The provider's URL scheme, without `://`.
    pub fn scheme(self) -> &'static str {
        match self {
            Self::S3 => "s3",
            Self::Gcs => "gs",
            Self::Azure => "az",
        }
    }

    /// The provider's field in `remoteStorage` of an `EtcdBackupConfiguration`.
    pub fn resource_field(self) -> &'static str {
        match self {
            Self::S3 => "s3",
            Self::Gcs => "gcs",
            Self::Azure => "azure",
        }
    }

    /// The provider with this URL scheme.
    pub fn from_scheme(scheme: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|provider| provider.scheme() == scheme)
    }

    /// The provider of a URL. `None` for a path or an unsupported scheme.
    pub fn of_url(url: &str) -> Option<Self> {
        Self::from_scheme(url.split_once("://")?.0)
    }

    /// The URL of `path`, which starts with the bucket.
    pub fn url(self, path: &str) -> String {
        format!("{}://{path}", self.scheme())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn url_identifies_its_provider() {
        for provider in Provider::ALL {
            assert_eq!(Provider::of_url(&provider.url("bucket/a")), Some(provider));
        }
        for other in ["s3", "/s3/a", "file:///a", "gcs://bucket"] {
            assert_eq!(Provider::of_url(other), None, "{other}");
        }
    }
}
