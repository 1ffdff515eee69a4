//! The environment variables that configure each storage provider.

use super::location::Provider;
use object_store::aws::AmazonS3ConfigKey;
use object_store::azure::AzureConfigKey;
use object_store::gcp::GoogleConfigKey;

impl Provider {
    /// Whether [`Store::open`](super::Store::open) uses this environment variable for the provider.
    #[must_use]
    pub fn reads_variable(self, name: &str) -> bool {
        let key = name.to_ascii_lowercase();
        let is_option = match self {
            Self::S3 => name.starts_with("AWS_") && key.parse::<AmazonS3ConfigKey>().is_ok(),
            Self::Gcs => name.starts_with("GOOGLE_") && key.parse::<GoogleConfigKey>().is_ok(),
            Self::Azure => {
                ["AZURE_STORAGE_ACCOUNT", "AZURE_STORAGE_KEY"].contains(&name)
                    || name.starts_with("AZURE_") && key.parse::<AzureConfigKey>().is_ok()
            }
        };
        is_option || self.endpoint_variables().contains(&name)
    }
}
