//! Turns storage flags and environment variables into configuration keys and secret files, so that the agent needs no
//! environment.

use super::config_file::{YamlEntries, file_reference, quote, quote_path};
use super::files::{PUBLIC_MODE, PlannedFile};
use super::paths::{SetupPaths, absolute};
use crate::runtime::error::Failure;
use crate::runtime::options::StorageOptions;
use rekindle_archive::{CaBundle, Location, Provider, RetentionMode, StoreOptions, reads_variable};
use rekindle_config::{Bytes, Period, VariableKind};
use std::path::{Path, PathBuf};

/// Variables that select a proxy or the trusted CAs. The configuration has no keys for them.
pub(super) const NETWORK_VARIABLES: [&str; 10] = [
    "HTTPS_PROXY",
    "https_proxy",
    "HTTP_PROXY",
    "http_proxy",
    "ALL_PROXY",
    "all_proxy",
    "NO_PROXY",
    "no_proxy",
    "SSL_CERT_FILE",
    "SSL_CERT_DIR",
];

/// Variables that name the AWS profile files. They are saved only if the files exist.
const PROFILE_FILES: [&str; 2] = ["AWS_CONFIG_FILE", "AWS_SHARED_CREDENTIALS_FILE"];

/// How the agent will connect to the object storage. Empty for a local directory.
#[derive(Default)]
pub(super) struct StorageSetup {
    pub entries: YamlEntries,
    pub env: YamlEntries,
    pub files: Vec<PlannedFile>,
    /// Existing files that the agent must be able to read.
    pub inputs: Vec<PathBuf>,
    pub warnings: Vec<String>,
    pub is_region_discovered: bool,
}

pub(super) fn resolve(
    options: &StorageOptions,
    location: &Location,
    paths: &SetupPaths,
    discovered_region: Option<String>,
) -> Result<StorageSetup, Failure> {
    let mut storage = StorageSetup {
        is_region_discovered: discovered_region.is_some(),
        ..StorageSetup::default()
    };
    let Location::Bucket { provider, .. } = location else { return Ok(storage) };
    let resolved = options.resolve(location)?;
    let mut add = |key: &str, value: Option<String>| {
        storage.entries.extend(value.map(|value| (key.to_owned(), value)));
    };
    add("endpointUrl", resolved.endpoint_url.as_deref().map(quote));
    add("region", discovered_region.as_deref().or(resolved.region.as_deref()).map(quote));
    add("virtualHostStyle", resolved.virtual_host_style.then(|| "true".to_owned()));
    add("bandwidth", resolved.bandwidth.map(|limit| quote(&Bytes(limit).to_string())));
    add("objectLock", options.object_lock.map(|period| Period(period).to_string()));
    let is_governance = options.object_lock_mode == RetentionMode::Governance;
    add("objectLockMode", is_governance.then(|| "governance".to_owned()));
    add("sse", options.sse.map(|sse| quote(sse.as_str())));
    add("sseKmsKeyId", options.sse_kms_key_id.as_deref().map(quote));
    add("storageClass", options.storage_class.as_deref().map(quote));
    storage.add_ca(options, &resolved, paths)?;
    for (name, value) in &resolved.variables {
        if !value.is_empty() && reads_variable(*provider, name) && !PROFILE_FILES.contains(&&**name)
        {
            storage.add_variable(name, value, paths)?;
        }
    }
    if *provider == Provider::S3 {
        // The service has another home directory, so it would not find the files in `~/.aws`.
        for (name, file) in resolved.aws_profile_files() {
            storage.add_variable(name, &file.to_string_lossy(), paths)?;
        }
    }
    let has_settings = storage.env.iter().any(|(name, _)| !name.ends_with("_ALLOW_EXECUTABLES"));
    if *provider == Provider::Gcs && !has_settings && resolved.endpoint_url.is_none() {
        // The service has another home directory, so it would not find gcloud's default credentials.
        if let Some(file) = resolved.gcloud_credentials_path() {
            storage.add_variable(
                "GOOGLE_APPLICATION_CREDENTIALS",
                &file.to_string_lossy(),
                paths,
            )?;
        }
    }
    let mut set = NETWORK_VARIABLES.to_vec();
    set.retain(|name| resolved.variables.contains_key(*name));
    if !set.is_empty() {
        storage.warnings.push(format!(
            "these environment variables are not saved in the configuration: {}. If the storage \
             requires them, set them for the agent too",
            set.join(", ")
        ));
    }
    Ok(storage)
}

impl StorageSetup {
    fn add_ca(
        &mut self,
        options: &StorageOptions,
        resolved: &StoreOptions,
        paths: &SetupPaths,
    ) -> Result<(), Failure> {
        let Some(ca) = resolved.ca.as_ref().map(CaBundle::pem) else { return Ok(()) };
        let named =
            options.store_ca.clone().or(resolved.variables.get("AWS_CA_BUNDLE").map(PathBuf::from));
        let path = match named.filter(|path| std::fs::read(path).is_ok_and(|found| found == ca)) {
            Some(path) => absolute(&path)?,
            // etcdbrctl's credential files contain the certificate itself.
            None => {
                let path = paths.keys.join("storage-ca.crt");
                let file =
                    PlannedFile::new(path.clone(), "storage CA certificate", PUBLIC_MODE, ca);
                self.files.push(file.keep_if_identical()?);
                path
            }
        };
        self.entries.push(("cacert".to_owned(), quote_path(&path)));
        self.inputs.push(path);
        Ok(())
    }

    fn add_variable(&mut self, name: &str, value: &str, paths: &SetupPaths) -> Result<(), Failure> {
        let kind = VariableKind::of(name);
        let entry = if kind == VariableKind::Path {
            let path = absolute(Path::new(value))?;
            let entry = quote_path(&path);
            self.inputs.push(path);
            entry
        } else if kind == VariableKind::Credential {
            let path = paths.keys.join(name.to_ascii_lowercase().replace('_', "-"));
            let entry = file_reference(&path);
            self.files.push(PlannedFile::secret(path, name, &to_single_line(value))?);
            entry
        } else {
            quote(value)
        };
        if ["AWS_SESSION_TOKEN", "GOOGLE_BEARER_TOKEN", "AZURE_STORAGE_TOKEN"].contains(&name) {
            self.warnings.push(format!(
                "{name} is a temporary credential, and backups will fail when it expires. Use \
                 long-lived credentials or the host's role instead"
            ));
        }
        self.env.push((name.to_owned(), entry));
        Ok(())
    }
}

/// Removes the line breaks from a JSON object, such as a Google service account key.
fn to_single_line(value: &str) -> String {
    match serde_json::from_str(value) {
        Ok(object @ serde_json::Value::Object(_)) => object.to_string(),
        _ => value.to_owned(),
    }
}
