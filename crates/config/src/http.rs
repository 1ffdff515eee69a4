//! TLS and access control settings for the dashboard and the API.

use crate::Secret;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::path::PathBuf;

/// TLS and access control for the dashboard and the API. If `access` is empty, every local user has
/// read access. Remote access requires both `tls` and `access`. The metrics endpoint requires
/// neither.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct Http {
    /// Server certificate for the dashboard, the API and the metrics.
    pub tls: Option<ServerTls>,
    /// Additional host names and addresses that browsers may use to reach the agent. `localhost`
    /// and the `listen` address are always allowed.
    #[serde(rename = "allowedHosts", alias = "hosts", default)]
    pub hosts: Vec<String>,
    /// Users and their roles. If the list is not empty, anonymous access is denied. Only listed
    /// users can browse the contents of backups.
    #[serde(default)]
    pub access: Vec<Access>,
}

/// TLS settings of the agent's HTTP server.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct ServerTls {
    /// Server certificate file, including any intermediate certificates.
    pub cert: PathBuf,
    /// Private key file of the server certificate.
    pub key: PathBuf,
    /// CA bundle that verifies client certificates.
    pub client_ca: Option<PathBuf>,
}

/// A user of the dashboard and the API.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct Access {
    /// User name, as shown in the agent log.
    pub name: String,
    /// Access token of at least 16 characters. The user sends it as `Authorization: Bearer TOKEN`
    /// or enters it in the dashboard.
    pub token: Option<Secret>,
    /// Common name (CN) of the user's client certificate, as an alternative to a token.
    pub certificate: Option<String>,
    /// Roles granted to the user.
    #[serde(default = "view")]
    pub roles: Vec<Role>,
}

/// A permission for the dashboard and the API.
#[derive(
    Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema,
)]
#[serde(rename_all = "camelCase")]
pub enum Role {
    /// View everything except secret values.
    View,
    /// Read the values of Kubernetes Secrets and other sensitive keys. Includes `view`.
    #[serde(rename = "readSecrets", alias = "seeSecrets")]
    SeeSecrets,
    /// Start backups, verifications and drills on demand. Includes `view`.
    Operate,
}

impl Role {
    /// Every role.
    pub const ALL: [Self; 3] = [Self::View, Self::SeeSecrets, Self::Operate];

    /// The role's name in the configuration.
    pub fn name(self) -> &'static str {
        match self {
            Self::View => "view",
            Self::SeeSecrets => "readSecrets",
            Self::Operate => "operate",
        }
    }
}

fn view() -> Vec<Role> {
    vec![Role::View]
}
