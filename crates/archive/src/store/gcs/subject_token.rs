//! Reads the token that proves an external identity from a file, a URL, a program or AWS.

use super::client::{TokenRequest, failure};
use super::file::{self, ExternalAccount};
use super::{aws_source, executable};
use crate::store::StoreOptions;
use object_store::Result;
use object_store::client::HttpClient;
use rekindle_net::proxy::is_loopback;
use serde::Deserialize;
use serde_json::Value;
use std::collections::BTreeMap;
use std::path::PathBuf;

/// The `credential_source` of an external account.
#[derive(Deserialize)]
pub(super) struct CredentialSource {
    file: Option<PathBuf>,
    /// The URL of the token or, for AWS, of the instance's roles.
    pub url: Option<String>,
    headers: Option<BTreeMap<String, String>>,
    format: Option<Format>,
    executable: Option<Executable>,
    /// `aws1` for AWS, to which the remaining fields belong.
    environment_id: Option<String>,
    pub region_url: Option<String>,
    pub regional_cred_verification_url: Option<String>,
    pub imdsv2_session_token_url: Option<String>,
}

#[derive(Deserialize)]
struct Format {
    #[serde(rename = "type")]
    kind: Option<String>,
    subject_token_field_name: Option<String>,
}

/// A program that prints the token.
#[derive(Deserialize)]
pub(super) struct Executable {
    pub command: String,
    pub timeout_millis: Option<u32>,
    /// The file in which the program caches its response.
    pub output_file: Option<String>,
}

/// Reads the current subject token. It is never cached, because its issuer rotates it.
pub(super) async fn fetch(
    account: &ExternalAccount,
    options: &StoreOptions,
    client: &HttpClient,
) -> Result<String> {
    let source = &account.credential_source;
    let text = match source {
        CredentialSource { environment_id: Some(id), .. } if id == "aws1" => {
            return aws_source::subject_token(account, options, client).await;
        }
        CredentialSource { environment_id: Some(_), .. } => {
            return Err(failure("unsupported environment_id in credential_source: expected aws1"));
        }
        CredentialSource { file: Some(path), .. } => {
            file::read(path).map_err(|cause| failure(&cause))?
        }
        CredentialSource { url: Some(url), headers, .. } => {
            let headers = headers.iter().flatten().map(|(name, value)| (&**name, &**value));
            let headers = headers.collect();
            let is_host_local = url.parse().is_ok_and(|url| is_loopback(&url));
            TokenRequest { url, headers, is_host_local, ..TokenRequest::default() }
                .send(client)
                .await?
        }
        CredentialSource { executable: Some(program), .. } => {
            let token = executable::subject_token(program, account, options).await;
            return token.map_err(|cause| failure(&cause));
        }
        _ => return Err(failure("credential_source must have file, url, executable or aws1")),
    };
    extract(&text, source.format.as_ref()).map_err(|cause| failure(&cause))
}

fn extract(text: &str, format: Option<&Format>) -> Result<String, String> {
    let token = match format.and_then(|format| format.kind.as_deref()) {
        None | Some("" | "text") => text.trim().to_owned(),
        Some("json") => {
            let field = format.and_then(|format| format.subject_token_field_name.as_deref());
            let field = field.ok_or("the json format needs subject_token_field_name")?;
            let value: Value = serde_json::from_str(text).unwrap_or_default();
            let missing = || format!("the subject token is not JSON with the field {field}");
            value[field].as_str().ok_or_else(missing)?.to_owned()
        }
        Some(_) => return Err("the format of credential_source must be text or json".to_owned()),
    };
    if token.is_empty() { Err("the subject token is empty".to_owned()) } else { Ok(token) }
}
