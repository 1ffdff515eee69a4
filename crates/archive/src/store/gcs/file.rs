//! Finds and parses Google's credential files. No error repeats a secret from a file.

use super::subject_token::CredentialSource;
use crate::store::StoreOptions;
use serde::Deserialize;
use serde_json::Value;
use std::fs::File;
use std::io::Read;
use std::path::{Path, PathBuf};

/// Maximum size in bytes of a credential file, a token or a token service's response.
pub(super) const MAX_BYTES: u64 = 1 << 20;
const TYPES: [&str; 5] = [
    "service_account",
    "authorized_user",
    "external_account",
    "external_account_authorized_user",
    "impersonated_service_account",
];

/// The contents of a credential file.
#[derive(Deserialize)]
#[serde(tag = "type", rename_all = "snake_case")]
pub(super) enum Credentials {
    /// A service account key, which `object_store` interprets.
    ServiceAccount(serde_json::Map<String, Value>),
    AuthorizedUser(User),
    ExternalAccount(Box<ExternalAccount>),
    ExternalAccountAuthorizedUser(User),
    ImpersonatedServiceAccount {
        service_account_impersonation_url: String,
        source_credentials: Box<Credentials>,
        delegates: Option<Vec<String>>,
    },
}

/// A user who has logged in with gcloud.
#[derive(Deserialize)]
pub(super) struct User {
    pub client_id: String,
    pub client_secret: String,
    pub refresh_token: String,
    #[serde(alias = "token_uri")]
    pub token_url: Option<String>,
}

/// A workload or workforce identity, whose own token is exchanged for one of Google's.
#[derive(Deserialize)]
pub(super) struct ExternalAccount {
    pub audience: String,
    pub subject_token_type: String,
    pub token_url: Option<String>,
    pub credential_source: CredentialSource,
    pub service_account_impersonation_url: Option<String>,
    pub service_account_impersonation: Option<Impersonation>,
    pub client_id: Option<String>,
    pub client_secret: Option<String>,
    pub workforce_pool_user_project: Option<String>,
}

#[derive(Deserialize)]
pub(super) struct Impersonation {
    pub token_lifetime_seconds: Option<u32>,
}

impl Credentials {
    pub(super) fn parse(text: &str) -> Result<Self, String> {
        let value: Value = serde_json::from_str(text).map_err(|_| "it is not valid JSON")?;
        let name = value["type"].as_str().ok_or("missing field `type`")?;
        if !TYPES.contains(&name) {
            return Err(format!("unsupported type {name:.40}. Use one of: {}", TYPES.join(", ")));
        }
        serde_json::from_value(value).map_err(|error| match error.to_string() {
            missing if missing.starts_with("missing field") => missing,
            // The parser's other messages quote the value.
            _ => "a field has an invalid value".to_owned(),
        })
    }
}

impl StoreOptions {
    /// The file of `gcloud auth application-default login`, if it exists.
    pub fn gcloud_credentials_path(&self) -> Option<PathBuf> {
        let configured = self.variable("CLOUDSDK_CONFIG").map(PathBuf::from);
        let default = self.variable("HOME").map(|home| Path::new(home).join(".config/gcloud"));
        let directories = configured.into_iter().chain(default);
        directories.map(|it| it.join("application_default_credentials.json")).find(|it| it.exists())
    }
}

/// Reads a credential file or a token file.
pub(super) fn read(path: &Path) -> Result<String, String> {
    let mut text = String::new();
    let read = File::open(path).and_then(|file| file.take(MAX_BYTES).read_to_string(&mut text));
    read.map_err(|error| format!("reading {}: {error}", path.display()))?;
    Ok(rekindle_os::text::without_bom(&text).to_owned())
}
