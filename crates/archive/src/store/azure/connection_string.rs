//! Parses an Azure Storage connection string. No error repeats a part of it, because a misplaced
//! separator can put the secret anywhere.

use reqwest::Url;
use std::collections::BTreeMap;

/// The emulator's account, which `UseDevelopmentStorage=true` selects.
pub(super) const EMULATOR_ACCOUNT: &str = "devstoreaccount1";
/// The emulator's fixed key, which Microsoft publishes.
const EMULATOR_KEY: &str =
    "Eby8vdM02xNOcqFlqUwJPLlmEtlCDXJ1OUzFT50uSRZ6IFsuFq2UVErCz4I6tq/K1SZFPTOtr/KBHBeksoGMGw==";
const EMULATOR_PORT: u16 = 10000;

/// The settings of a connection string that concern Blob Storage.
pub(super) struct ConnectionString {
    pub account: String,
    pub key: Option<String>,
    pub sas: Option<String>,
    /// The value of `BlobEndpoint`, or the emulator's URL.
    pub endpoint: Option<String>,
    /// The value of `EndpointSuffix`, such as `core.windows.net`.
    pub suffix: Option<String>,
    /// `http` or `https`. Applies only without `endpoint`.
    pub protocol: String,
}

impl ConnectionString {
    pub(super) fn parse(text: &str) -> Result<Self, &'static str> {
        let settings: Option<BTreeMap<_, _>> = settings(text).collect();
        let settings = settings.ok_or("expected NAME=VALUE pairs, separated by semicolons")?;
        let get = |name: &str| {
            settings.get(name).filter(|value| !value.is_empty()).map(|value| (*value).to_owned())
        };
        let protocol = get("defaultendpointsprotocol").as_deref().unwrap_or("https").to_lowercase();
        if !["http", "https"].contains(&protocol.as_str()) {
            return Err("DefaultEndpointsProtocol must be https or http");
        }
        let (mut account, mut key) = (get("accountname"), get("accountkey"));
        let mut endpoint = get("blobendpoint");
        if get("usedevelopmentstorage").is_some_and(|value| value.eq_ignore_ascii_case("true")) {
            endpoint = Some(emulator_url(get("developmentstorageproxyuri").as_deref())?);
            (account, key) = (Some(EMULATOR_ACCOUNT.to_owned()), Some(EMULATOR_KEY.to_owned()));
        }
        let account = account.or_else(|| account_of(endpoint.as_deref()?));
        Ok(Self {
            account: account.ok_or("expected AccountName, or a URL in BlobEndpoint")?,
            key,
            sas: get("sharedaccesssignature"),
            endpoint,
            suffix: get("endpointsuffix"),
            protocol,
        })
    }
}

/// The account key and the shared access signature in `text`, even if the rest is invalid.
pub(in crate::store) fn secrets(text: &str) -> impl Iterator<Item = &str> {
    let is_secret = |name: &str| ["accountkey", "sharedaccesssignature"].contains(&name);
    settings(text).flatten().filter(move |(name, _)| is_secret(name)).map(|(_, value)| value)
}

/// Each setting's name in lower case and its value, or `None` for a part without `=`.
fn settings(text: &str) -> impl Iterator<Item = Option<(String, &str)>> {
    // The env files of Docker and Kubernetes keep the quotes that a shell would remove.
    let parts = text.trim().trim_matches(['"', '\'']).split(';');
    parts.filter(|part| !part.trim().is_empty()).map(|part| {
        let (name, value) = part.split_once('=')?;
        Some((name.trim().to_ascii_lowercase(), value.trim()))
    })
}

fn emulator_url(proxy: Option<&str>) -> Result<String, &'static str> {
    let invalid = "DevelopmentStorageProxyUri is not a valid URL";
    let url = Url::parse(proxy.unwrap_or("http://127.0.0.1")).map_err(|_| invalid)?;
    let (host, port) = (url.host_str().ok_or(invalid)?, url.port().unwrap_or(EMULATOR_PORT));
    Ok(format!("{}://{host}:{port}/{EMULATOR_ACCOUNT}", url.scheme()))
}

/// The account in an endpoint: the first label of the host name, or the path for an emulator.
fn account_of(endpoint: &str) -> Option<String> {
    let url = Url::parse(endpoint).ok()?;
    let host = url.host_str()?;
    let in_path =
        url.path_segments()?.next().filter(|it| !it.is_empty() && !host.contains(".blob."));
    in_path.or(host.split('.').next()).map(str::to_owned)
}
