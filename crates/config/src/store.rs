//! Settings for object storage, and the comparison of storage locations.

use crate::{Bytes, Period, Secret};
use rekindle_archive::{
    CaBundle, Location, ObjectSettings, Retention, RetentionMode, ServerSideEncryption,
    StoreOptions,
};
use schemars::JsonSchema;
use serde::Deserialize;
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

/// Connection settings for object storage.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
#[schemars(rename = "Storage")]
pub struct Store {
    /// Endpoint URL, such as `https://minio:9000`. If omitted, the provider's public endpoint is
    /// used.
    pub endpoint_url: Option<String>,
    /// Region of the bucket.
    pub region: Option<String>,
    /// Use virtual-hosted-style URLs (BUCKET.HOST) instead of path-style URLs (HOST/BUCKET).
    #[serde(default)]
    pub virtual_host_style: bool,
    /// Additional CA bundle that verifies the storage server's certificate.
    #[serde(rename = "cacert", alias = "ca")]
    pub ca: Option<PathBuf>,
    /// Do not verify the storage server's certificate. This is insecure: an attacker on the network
    /// can read and intercept unencrypted snapshots. Set `cacert` instead.
    #[serde(default)]
    pub skip_tls_verify: bool,
    /// Bandwidth limit for uploads and downloads, in bytes per second.
    pub bandwidth: Option<Bytes>,
    /// Object Lock period for new objects. A locked object cannot be deleted until the period ends.
    pub object_lock: Option<Period>,
    /// Object Lock mode, which decides whether privileged users can remove a lock.
    #[serde(default)]
    pub object_lock_mode: RetentionMode,
    /// Server-side encryption of new objects in S3. If omitted, the bucket's default applies.
    pub sse: Option<Sse>,
    /// ID, alias or ARN of the KMS key that encrypts new objects. Implies `sse: aws:kms`.
    pub sse_kms_key_id: Option<String>,
    /// Storage class or Azure access tier of new objects, such as `STANDARD_IA`, `NEARLINE` or
    /// `Cool`. If omitted, the bucket's default applies.
    pub storage_class: Option<String>,
    /// Environment variables for the storage provider, such as `AWS_ACCESS_KEY_ID` and
    /// `AWS_SECRET_ACCESS_KEY`. If you set one variable of a provider here, set all that it needs:
    /// the agent then ignores that provider's variables in its own environment. The `AWS_`
    /// variables for the region, encryption, CA bundle and URL style replace only that setting.
    #[serde(rename = "env", alias = "variables", default)]
    pub variables: BTreeMap<String, Secret>,
}

impl Store {
    /// The files that [`Self::options`] reads.
    pub fn files(&self) -> impl Iterator<Item = PathBuf> {
        self.variables.values().filter_map(Secret::file).map(PathBuf::from).chain(self.ca.clone())
    }

    /// Combines these settings with the process environment into options for opening the store.
    ///
    /// # Errors
    /// A secret or the CA file cannot be read.
    pub fn options(
        &self,
        mut environment: BTreeMap<String, String>,
    ) -> Result<StoreOptions, String> {
        let own: Vec<_> = self.variables.keys().map(|name| group_of(name)).collect();
        let mut variables = BTreeMap::new();
        for (name, secret) in &self.variables {
            let value = secret.reveal(&|name| environment.get(name).cloned());
            let value = value.map_err(|fault| format!("{name}: {fault}"))?;
            if let Some(path) = secret.file() {
                rekindle_archive::check_credential(name, &value).map_err(|fault| {
                    format!("{fault}: remove it from line 1 of {}", path.display())
                })?;
            }
            variables.insert(name.clone(), value);
        }
        environment
            .retain(|name, _| !own.contains(&provider_of(name)) && !own.contains(&group_of(name)));
        environment.append(&mut variables);
        let mode = self.object_lock_mode;
        Ok(StoreOptions {
            endpoint_url: self.endpoint_url.clone(),
            region: self.region.clone(),
            virtual_host_style: self.virtual_host_style,
            ca: self.ca.as_deref().map(read).transpose()?,
            skip_tls_verify: self.skip_tls_verify,
            bandwidth: self.bandwidth.map(|it| it.0),
            retention: self.object_lock.map(|period| Retention { mode, period: period.0 }),
            new_objects: ObjectSettings {
                sse: self.sse.map(ServerSideEncryption::from),
                sse_kms_key_id: self.sse_kms_key_id.clone(),
                storage_class: self.storage_class.clone(),
            },
            variables: environment,
            ..StoreOptions::default()
        })
    }
}

/// What the value of a storage provider's variable is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum VariableKind {
    /// The path of a file.
    Path,
    /// A secret, or the ID of a key.
    Credential,
    /// Any other setting.
    Setting,
}

impl VariableKind {
    /// Classifies a variable by its name.
    pub fn of(name: &str) -> Self {
        const PATHS: [&str; 4] =
            ["_FILE", "_PATH", "_APPLICATION_CREDENTIALS", "GOOGLE_SERVICE_ACCOUNT"];
        const CREDENTIALS: [&str; 7] =
            ["KEY", "SECRET", "TOKEN", "SAS", "PASSWORD", "PROXY", "CONNECTION_STRING"];
        if PATHS.iter().any(|end| name.ends_with(end)) {
            Self::Path
        } else if CREDENTIALS.iter().any(|part| name.contains(part)) {
            Self::Credential
        } else {
            Self::Setting
        }
    }
}

fn provider_of(variable: &str) -> &str {
    variable.split('_').next().unwrap_or_default()
}

/// The group of variables in the process environment that a configured variable replaces. By default
/// this is the whole provider, so that credentials are never mixed or sent to another endpoint.
fn group_of(variable: &str) -> &str {
    match variable {
        "AWS_SERVER_SIDE_ENCRYPTION" | "AWS_SSE_KMS_KEY_ID" => "AWS encryption",
        "AWS_REGION" | "AWS_DEFAULT_REGION" => "AWS region",
        "AWS_CA_BUNDLE" | "AWS_VIRTUAL_HOSTED_STYLE_REQUEST" => variable,
        _ => provider_of(variable),
    }
}

/// The kind of server-side encryption in S3.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize, JsonSchema)]
pub enum Sse {
    /// SSE-S3, with keys that the service manages.
    #[serde(rename = "AES256")]
    Aes256,
    /// SSE-KMS, with a key in the key management service.
    #[serde(rename = "aws:kms")]
    Kms,
    /// DSSE-KMS, which encrypts twice.
    #[serde(rename = "aws:kms:dsse")]
    KmsDsse,
}

impl From<Sse> for ServerSideEncryption {
    fn from(sse: Sse) -> Self {
        match sse {
            Sse::Aes256 => Self::Aes256,
            Sse::Kms => Self::Kms,
            Sse::KmsDsse => Self::KmsDsse,
        }
    }
}

/// Whether two paths or URLs name the same location.
pub fn is_same_location(one: &str, other: &str) -> bool {
    let canonical = |text: &str| match Location::parse(text) {
        // A directory that does not exist yet cannot be canonicalised.
        Ok(Location::Directory(path)) => std::fs::canonicalize(&path)
            .or_else(|_| std::path::absolute(&path))
            .map_or(path, |canonical| canonical.components().collect()),
        place => place.map_or_else(|_| text.to_owned(), |it| it.to_string()).into(),
    };
    one == other || canonical(one) == canonical(other)
}

fn read(path: &Path) -> Result<CaBundle, String> {
    CaBundle::read(path).map_err(|error| format!("reading {}: {error}", path.display()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Cluster, Config};

    fn cluster(yaml: &str) -> Cluster {
        let head = "clusters:\n- name: a\n  endpoints: [127.0.0.1:2379]\n";
        Config::parse(&format!("{head}{yaml}")).unwrap().clusters.remove(0)
    }

    #[test]
    fn encryption_and_storage_class_keep_the_credentials() {
        let cluster = cluster(
            "  archives:
  - place: s3://bucket/etcd
    store: {sse: 'aws:kms', sseKmsKeyId: alias/a, storageClass: STANDARD_IA}
",
        );
        let environment = BTreeMap::from([("AWS_ROLE_ARN".to_owned(), "role".to_owned())]);
        let options = cluster.archives[0].store.options(environment.clone()).unwrap();
        assert_eq!(options.variables, environment);
        let want = ObjectSettings {
            sse: Some(ServerSideEncryption::Kms),
            sse_kms_key_id: Some("alias/a".to_owned()),
            storage_class: Some("STANDARD_IA".to_owned()),
        };
        assert_eq!(options.new_objects, want);
    }

    #[test]
    fn white_space_in_a_credential_file_is_reported_with_its_path() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("key").display().to_string();
        let cluster = cluster(&format!(
            "  archives:\n  - url: s3://bucket/etcd\n    storage: {{env: {{AWS_SECRET_ACCESS_KEY: 'file:{path}'}}}}\n"
        ));
        let fault = |text: &str| {
            std::fs::write(&path, text).unwrap();
            cluster.archives[0].store.options(BTreeMap::new()).err()
        };
        assert_eq!(fault("canary\r\n"), None);
        for text in ["canary \n", " canary", "canary\t\r\n"] {
            let fault = fault(text).unwrap();
            assert!(fault.contains(&path) && !fault.contains("canary"), "{fault}");
        }
    }

    #[test]
    fn settings_in_variables_keep_the_credentials() {
        let (role, region, key) = ("AWS_ROLE_ARN", "AWS_REGION", "AWS_SSE_KMS_KEY_ID");
        let environment = [role, region, key].map(|name| (name.to_owned(), "agent".to_owned()));
        for (configured, inherited) in [
            ("AWS_SERVER_SIDE_ENCRYPTION", &[region, role][..]),
            (key, &[region, role]),
            ("AWS_DEFAULT_REGION", &[role, key]),
            ("AWS_CA_BUNDLE", &[region, role, key]),
            ("AWS_ENDPOINT_URL", &[]),
            ("AWS_PROFILE", &[]),
        ] {
            let cluster = cluster(&format!(
                "  archives:\n  - place: s3://bucket/etcd\n    store: {{env: {{{configured}: '${{OWN}}'}}}}\n"
            ));
            let mut environment = BTreeMap::from(environment.clone());
            environment.insert("OWN".to_owned(), "own".to_owned());
            let mut variables = cluster.archives[0].store.options(environment).unwrap().variables;
            assert_eq!(variables[configured], "own");
            variables.retain(|_, value| value == "agent");
            assert_eq!(variables.keys().collect::<Vec<_>>(), inherited, "{configured}");
        }
    }

    #[test]
    fn store_credentials_override_environment() {
        let cluster = cluster(
            "  archives:
  - place: s3://bucket/etcd
    store: {endpointUrl: 'http://minio', variables: {AWS_ACCESS_KEY_ID: '${KEY}'}}
  snapshots:
  - {name: s, schedule: '@daily', to: ['s3://other/a/%Y.db'], store: {region: there}}
",
        );
        let environment = [("KEY", "k"), ("AWS_SESSION_TOKEN", "of another"), ("AZURE_X", "x")];
        let environment = environment.map(|(name, value)| (name.to_owned(), value.to_owned()));
        let environment = BTreeMap::from(environment);
        let store = cluster.store_of("s3://bucket/etcd").unwrap();
        let options = store.options(environment.clone()).unwrap();
        assert_eq!(options.endpoint_url.as_deref(), Some("http://minio"));
        assert_eq!(options.variables["AWS_ACCESS_KEY_ID"], "k");
        assert!(!options.variables.contains_key("AWS_SESSION_TOKEN"));
        assert_eq!(options.variables["AZURE_X"], "x");
        let missing = store.options(BTreeMap::new()).unwrap_err();
        assert_eq!(missing, "AWS_ACCESS_KEY_ID: environment variable KEY is not set");
        let of_snapshots = cluster.store_of("s3://other/a/2026.db").unwrap();
        assert_eq!(of_snapshots.region.as_deref(), Some("there"));
        assert!(cluster.store_of("s3://others/a").is_none());
    }
}
