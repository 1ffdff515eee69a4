//! The environment variables that configure each storage provider.

use super::azure;
use super::endpoint::endpoint_variables;
use super::gcs::executable::ALLOW_EXECUTABLES;
use super::gcs::metadata;
use super::location::Provider;
use object_store::aws::AmazonS3ConfigKey;
use object_store::gcp::GoogleConfigKey;

/// Whether [`Store::open`](super::Store::open) uses this environment variable for the provider.
pub fn reads_variable(provider: Provider, name: &str) -> bool {
    let key = name.to_ascii_lowercase();
    let is_option = match provider {
        Provider::S3 => {
            super::s3::is_setup_variable(name)
                || name.starts_with("AWS_") && key.parse::<AmazonS3ConfigKey>().is_ok()
        }
        Provider::Gcs => {
            name == ALLOW_EXECUTABLES
                || metadata::VARIABLES.contains(&name)
                || name.starts_with("GOOGLE_") && key.parse::<GoogleConfigKey>().is_ok()
        }
        Provider::Azure => azure::settings::reads_variable(name),
    };
    is_option || endpoint_variables(provider).contains(&name)
}
