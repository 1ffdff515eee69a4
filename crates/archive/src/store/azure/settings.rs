//! Resolves the account, the credentials, the endpoint and the cloud from the environment.

use super::connection_string::{ConnectionString, EMULATOR_ACCOUNT};
use crate::store::StoreOptions;
use crate::store::endpoint::Endpoint;
use crate::store::location::Provider;
use object_store::azure::{AzureConfigKey as Key, authority_hosts};
use reqwest::Url;
use std::collections::HashMap;

pub(in crate::store) const CONNECTION_STRING: &str = "AZURE_STORAGE_CONNECTION_STRING";
/// The variables that name the cloud, in order of precedence.
const CLOUD_VARIABLES: [&str; 2] = ["AZURE_CLOUD_NAME", "AZURE_ENVIRONMENT"];
/// The part of the host name after the account, such as `blob.core.windows.net`.
const DOMAIN: &str = "AZURE_STORAGE_DOMAIN";

/// An Azure cloud, with its own storage hosts and its own identity service.
struct Cloud {
    /// The names in the Azure CLI, Velero and the SDKs.
    names: [&'static str; 2],
    suffix: &'static str,
    authority: &'static str,
}

static CLOUDS: [Cloud; 3] = [
    Cloud {
        names: ["AzureCloud", "AzurePublicCloud"],
        suffix: "core.windows.net",
        authority: authority_hosts::AZURE_PUBLIC_CLOUD,
    },
    Cloud {
        names: ["AzureChinaCloud", "AzureChina"],
        suffix: "core.chinacloudapi.cn",
        authority: authority_hosts::AZURE_CHINA,
    },
    Cloud {
        names: ["AzureUSGovernment", "AzureUSGovernmentCloud"],
        suffix: "core.usgovcloudapi.net",
        authority: authority_hosts::AZURE_GOVERNMENT,
    },
];

/// The options for `object_store`'s builder.
pub(super) type Settings = HashMap<Key, String>;

/// Whether [`resolve`] uses this environment variable.
pub(in crate::store) fn reads_variable(name: &str) -> bool {
    [CONNECTION_STRING, DOMAIN].contains(&name)
        || CLOUD_VARIABLES.contains(&name)
        || config_key(name).is_some()
}

fn config_key(variable: &str) -> Option<Key> {
    match variable.starts_with("AZURE_").then(|| variable.to_ascii_lowercase())?.as_str() {
        // The variable names of the Azure CLI.
        "azure_storage_account" => Some(Key::AccountName),
        "azure_storage_key" => Some(Key::AccessKey),
        name => name.parse().ok(),
    }
}

/// Resolves the settings. `endpoint` comes from the flag or an endpoint variable, and overrides
/// every other source.
pub(super) fn resolve(options: &StoreOptions, endpoint: Option<&str>) -> Result<Settings, String> {
    let variables = options.variables.iter().filter(|(_, value)| !value.is_empty());
    let mut settings: Settings =
        variables.filter_map(|(name, value)| Some((config_key(name)?, value.clone()))).collect();
    settings.remove(&Key::Endpoint);
    let connection = connection_string(options, &settings)?;
    if let Some(connection) = &connection {
        apply_credentials(connection, &mut settings);
    }
    if let Some(host) = settings.get_mut(&Key::AuthorityHost) {
        // The SDKs accept a bare host name, and AKS sets a URL with a trailing slash.
        let scheme = if host.contains("://") { "" } else { "https://" };
        *host = format!("{scheme}{}", host.trim_end_matches('/'));
    }
    let cloud = named_cloud(options).or_else(|| cloud_of_identity(&settings));
    let endpoint = match endpoint {
        Some(url) => Some(url.to_owned()),
        None => derived_endpoint(options, &settings, connection.as_ref(), cloud)?,
    };
    let cloud = endpoint.as_deref().and_then(cloud_of_endpoint).or(cloud);
    if let Some(cloud) = cloud {
        settings.entry(Key::AuthorityHost).or_insert_with(|| cloud.authority.to_owned());
    }
    if let Some(url) = endpoint {
        // The emulator's fixed address would replace the endpoint.
        settings.remove(&Key::UseEmulator);
        settings.insert(Key::Endpoint, url);
    }
    Ok(settings)
}

pub(super) fn is_enabled(settings: &Settings, key: Key) -> bool {
    let is_true = |value: &str| ["1", "true", "on", "yes", "y"].contains(&value);
    settings.get(&key).is_some_and(|value| is_true(&value.to_ascii_lowercase()))
}

/// The connection string, unless other variables select a different account. It may belong to
/// another program in that case, and must not redirect the backups.
fn connection_string(
    options: &StoreOptions,
    settings: &Settings,
) -> Result<Option<ConnectionString>, String> {
    let Some(text) = options.variable(CONNECTION_STRING) else { return Ok(None) };
    let emulator = is_enabled(settings, Key::UseEmulator).then_some(EMULATOR_ACCOUNT);
    let account = settings.get(&Key::AccountName).map(String::as_str).or(emulator);
    match (ConnectionString::parse(text), account) {
        (Ok(parsed), _) if account.is_none_or(|it| it == parsed.account) => Ok(Some(parsed)),
        (Err(cause), None) => Err(format!("invalid {CONNECTION_STRING}: {cause}")),
        _ => {
            tracing::warn!(
                "{CONNECTION_STRING} is ignored, because it does not name the account in \
                 AZURE_STORAGE_ACCOUNT. Unset one of them"
            );
            Ok(None)
        }
    }
}

/// Sets the account. A key or a signature in the connection string overrides all other credentials.
fn apply_credentials(connection: &ConnectionString, settings: &mut Settings) {
    settings.insert(Key::AccountName, connection.account.clone());
    let (key, value, credential_type) = match (&connection.key, &connection.sas) {
        (Some(key), _) => (Key::AccessKey, key, "access_key"),
        (None, Some(sas)) => (Key::SasKey, sas, "sas_token"),
        (None, None) => return,
    };
    settings.insert(key, value.clone());
    settings.insert(Key::CredentialType, credential_type.to_owned());
}

fn named_cloud(options: &StoreOptions) -> Option<&'static Cloud> {
    CLOUD_VARIABLES.iter().find_map(|variable| {
        let name = options.variable(variable)?.trim();
        let mut clouds = CLOUDS.iter();
        let cloud = clouds.find(|it| it.names.iter().any(|known| known.eq_ignore_ascii_case(name)));
        // Not an error: other programs use AZURE_ENVIRONMENT for values such as `production`.
        if cloud.is_none() {
            tracing::warn!(
                "{variable} is ignored, because it is not AzureCloud, AzureChinaCloud or \
                 AzureUSGovernment"
            );
        }
        cloud
    })
}

/// The cloud of the authority host. A token is valid only there, but a key or a signature may belong
/// to any cloud.
fn cloud_of_identity(settings: &Settings) -> Option<&'static Cloud> {
    if [Key::AccessKey, Key::SasKey, Key::Token].iter().any(|key| settings.contains_key(key)) {
        return None;
    }
    let authority = settings.get(&Key::AuthorityHost)?.to_ascii_lowercase();
    let authority = authority.replace("login.partner.microsoftonline.cn", "login.chinacloudapi.cn");
    CLOUDS.iter().find(|cloud| cloud.authority == authority)
}

fn cloud_of_endpoint(endpoint: &str) -> Option<&'static Cloud> {
    let url = Url::parse(endpoint).ok()?;
    let host = url.host_str()?;
    CLOUDS.iter().find(|cloud| host.ends_with(&format!(".{}", cloud.suffix)))
}

/// The endpoint from the connection string, the domain or the cloud. `None` leaves the choice to
/// `object_store`.
fn derived_endpoint(
    options: &StoreOptions,
    settings: &Settings,
    connection: Option<&ConnectionString>,
    cloud: Option<&Cloud>,
) -> Result<Option<String>, String> {
    let Some(account) = settings.get(&Key::AccountName) else { return Ok(None) };
    let domain = options.variable(DOMAIN);
    let has_fixed_address =
        is_enabled(settings, Key::UseEmulator) || is_enabled(settings, Key::UseFabricEndpoint);
    if connection.is_none() && (has_fixed_address || domain.is_none() && cloud.is_none()) {
        return Ok(None);
    }
    let url = connection.and_then(|it| it.endpoint.clone()).unwrap_or_else(|| {
        let domain = match (connection.and_then(|it| it.suffix.as_deref()), domain) {
            (Some(suffix), _) => format!("blob.{suffix}"),
            (None, Some(domain)) => domain.to_owned(),
            (None, None) => format!("blob.{}", cloud.unwrap_or(&CLOUDS[0]).suffix),
        };
        format!("{}://{account}.{domain}", connection.map_or("https", |it| &it.protocol))
    });
    let source = if connection.is_some() { CONNECTION_STRING } else { "Azure account or domain" };
    let options = StoreOptions { endpoint_url: Some(url), ..StoreOptions::default() };
    let endpoint = Endpoint::resolve(&options, Provider::Azure, "");
    Ok(endpoint.map_err(|cause| format!("invalid {source}: {cause}"))?.map(|it| it.url))
}

#[cfg(test)]
mod tests {
    use super::*;

    const ACCOUNT: (&str, &str) = ("AZURE_STORAGE_ACCOUNT", "a");
    const KEY: (&str, &str) = ("AZURE_STORAGE_KEY", "old");
    const CHINA: &str = "https://a.blob.core.chinacloudapi.cn";
    const GOVERNMENT: &str = "https://a.blob.core.usgovcloudapi.net";
    const PUBLIC: &str = "https://a.blob.core.windows.net";

    fn options(variables: &[(&str, &str)]) -> StoreOptions {
        let variables = variables.iter().map(|(n, v)| ((*n).to_owned(), (*v).to_owned())).collect();
        StoreOptions { variables, ..StoreOptions::default() }
    }

    /// The values of `keys`, separated by spaces, with `-` for an absent one.
    fn values(variables: &[(&str, &str)], endpoint: Option<&str>, keys: &[Key]) -> String {
        let settings = resolve(&options(variables), endpoint).unwrap();
        let values = keys.iter().map(|key| settings.get(key).map_or("-", String::as_str));
        values.collect::<Vec<_>>().join(" ")
    }

    #[test]
    fn reads_every_form_of_connection_string() {
        let check = |text: &str, want: &str| {
            let keys = [Key::AccountName, Key::Endpoint, Key::AccessKey, Key::SasKey];
            let got = values(&[(CONNECTION_STRING, text)], None, &keys);
            assert!(got.starts_with(want), "{text}: {got}");
        };
        check("AccountName=a;AccountKey=k==", &format!("a {PUBLIC} k== -"));
        check("\" accountname=a; ACCOUNTKEY=k==;;\"\n", &format!("a {PUBLIC} k== -"));
        check("AccountName=a;EndpointSuffix=core.chinacloudapi.cn", &format!("a {CHINA} - -"));
        check("DefaultEndpointsProtocol=HTTP;AccountName=a;EndpointSuffix=x", "a http://a.blob.x ");
        check(
            &format!("BlobEndpoint={GOVERNMENT}/;QueueEndpoint=q;SharedAccessSignature=sv=1&sig=s"),
            &format!("a {GOVERNMENT} - sv=1&sig=s"),
        );
        check("BlobEndpoint=http://h:1/a;SharedAccessSignature=s=1", "a http://h:1/a - s=1");
        check("BlobEndpoint=https://cdn.example;AccountName=a", "a https://cdn.example ");
        let emulator =
            |host| format!("{EMULATOR_ACCOUNT} http://{host}:10000/{EMULATOR_ACCOUNT} E");
        check("UseDevelopmentStorage=True;", &emulator("127.0.0.1"));
        check("UseDevelopmentStorage=true;DevelopmentStorageProxyUri=http://h", &emulator("h"));
    }

    #[test]
    fn invalid_connection_strings_are_refused_without_their_secrets() {
        for text in [
            "canary",
            "canary==",
            "AccountKey=canary",
            "AccountName=a;canary",
            "AccountName=a;DefaultEndpointsProtocol=canary",
            "BlobEndpoint=https://a.example?sig=canary",
            "AccountName=a;BlobEndpoint=canary",
        ] {
            let cause = resolve(&options(&[(CONNECTION_STRING, text)]), None).unwrap_err();
            assert!(cause.contains(CONNECTION_STRING) && !cause.contains("canary"), "{cause}");
        }
        let text =
            "AccountName=account;accountkey=canary-1==;SharedAccessSignature=a=1&sig=canary-2";
        let secrets = options(&[(CONNECTION_STRING, text)]).secrets();
        let has = |value: &str| secrets.iter().any(|secret| secret == value);
        assert!(has("canary-1==") && has("canary-2") && !has("account"));
    }

    #[test]
    fn a_connection_string_overrides_credentials_but_not_the_account() {
        let check = |text: &str, endpoint: Option<&str>, want: &str| {
            let keys = [Key::AccountName, Key::AccessKey, Key::CredentialType, Key::Endpoint];
            assert_eq!(values(&[ACCOUNT, KEY, (CONNECTION_STRING, text)], endpoint, &keys), want);
        };
        check("AccountName=a;AccountKey=new", None, &format!("a new access_key {PUBLIC}"));
        check("AccountName=a;SharedAccessSignature=s=1", Some("h"), "a old sas_token h");
        check("AccountName=a;BlobEndpoint=http://other", Some("h"), "a old - h");
        check("AccountName=b;AccountKey=new", None, "a old - -");
        check("invalid", None, "a old - -");
    }

    #[test]
    fn a_cloud_selects_the_storage_suffix_and_the_authority_host() {
        let check = |variables: &[(&str, &str)], endpoint: Option<&str>, want: [&str; 2]| {
            let variables = [&[ACCOUNT], variables].concat();
            let got = values(&variables, endpoint, &[Key::Endpoint, Key::AuthorityHost]);
            assert_eq!(got, want.join(" "), "{variables:?}");
        };
        let china = [CHINA, "https://login.chinacloudapi.cn"];
        let government = [GOVERNMENT, "https://login.microsoftonline.us"];
        let (name, authority) = (("AZURE_CLOUD_NAME", "AzureChinaCloud"), "AZURE_AUTHORITY_HOST");
        check(&[], None, ["-", "-"]);
        check(&[("AZURE_ENVIRONMENT", "production")], None, ["-", "-"]);
        check(&[name], None, china);
        check(&[(DOMAIN, "blob.core.chinacloudapi.cn")], None, china);
        check(&[("AZURE_ENVIRONMENT", "AZUREUSGOVERNMENTCLOUD")], None, government);
        check(&[(authority, "https://login.microsoftonline.us/")], None, government);
        check(&[(authority, "login.microsoftonline.us")], None, government);
        check(&[(authority, government[1]), KEY], None, ["-", government[1]]);
        check(&[name], Some(GOVERNMENT), government);
        check(&[name], Some("https://private"), ["https://private", china[1]]);
        check(&[name, (authority, "https://own")], None, [CHINA, "https://own"]);
    }
}
