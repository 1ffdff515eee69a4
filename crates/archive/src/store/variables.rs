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

/// Refuses a credential that begins or ends with white space. The storage would only answer that the
/// key or the signature is wrong.
///
/// # Errors
/// The message names the variable, and never contains its value.
pub fn check_credential(name: &str, value: &str) -> Result<(), String> {
    const CREDENTIALS: [&str; 7] =
        ["_KEY", "_ID", "_SECRET", "_TOKEN", "_ACCOUNT", "_ACCOUNT_NAME", "_CREDENTIALS"];
    /// The parsers of these values ignore white space.
    const TRIMMED: [&str; 3] = ["_SAS_", "_SERVICE_ACCOUNT_KEY", "_AUTHORIZATION_TOKEN"];
    let is_used_verbatim = CREDENTIALS.iter().any(|end| name.ends_with(end))
        && !TRIMMED.iter().any(|part| name.contains(part));
    // HTTP ignores the spaces around a header's value.
    let is_header = name.ends_with("_TOKEN") || name.ends_with("_KMS_KEY_ID");
    let value = if is_header { value.trim_matches([' ', '\t']) } else { value };
    if !is_used_verbatim || value.trim() == value {
        return Ok(());
    }
    let side = if value.starts_with(char::is_whitespace) { "begins" } else { "ends" };
    Err(format!("{name} {side} with white space, such as a space or a Windows line ending"))
}
