//! The settings for connecting to etcd and to object storage, and the Secrets that they copy.

use super::{CONFIG_DIR, FieldError, PlanBuilder, bucket_url, field_error, set_if_some};
use crate::resources::{Azure, Etcd, Gcs, NamedSecret, S3};
use crate::url_policy;
use rekindle_os::provider::Provider;
use serde_json::{Value, json};

/// The variables that Azure's workload identity sets in a pod. An agent ignores its environment once
/// the account is configured, so the configuration refers to them.
const AZURE_IDENTITY: [&str; 4] =
    ["AZURE_CLIENT_ID", "AZURE_TENANT_ID", "AZURE_FEDERATED_TOKEN_FILE", "AZURE_AUTHORITY_HOST"];

impl PlanBuilder<'_> {
    /// Adds the endpoints and credentials of an external cluster to `cluster`.
    pub(super) fn add_connection(
        &mut self,
        cluster: &mut Value,
        etcd: &Etcd,
    ) -> Result<(), FieldError> {
        for endpoint in &etcd.endpoints {
            url_policy::check_url(endpoint)
                .map_err(|message| field_error("etcd.endpoints", message))?;
        }
        cluster["endpoints"] = json!(etcd.endpoints);
        let tls = etcd.tls_secret_ref.as_ref().map(|secret| ("etcd.tlsSecretRef", secret));
        let ca = etcd.ca_secret_ref.as_ref().map(|secret| ("etcd.caSecretRef", secret));
        if let Some((field, secret)) = ca.or(tls) {
            cluster["cacert"] = self.add_file(field, secret, "ca.crt", "etcd")?.into();
        }
        if let Some((field, secret)) = tls
            && (ca.is_some() || self.uses_key(secret, "tls.crt", "etcd"))
        {
            cluster["cert"] = self.add_file(field, secret, "tls.crt", "etcd")?.into();
            cluster["key"] = self.add_file(field, secret, "tls.key", "etcd")?.into();
        }
        if let Some(secret) = &etcd.user_secret_ref {
            let field = "etcd.userSecretRef";
            let password = self.add_file(field, secret, "password", "etcd")?;
            let user = match &etcd.username {
                Some(name) => name.clone().into_bytes(),
                None => self.read_secret_key(field, secret, "username").map_err(|error| {
                    field_error(field, format!("{}, or set etcd.username", error.message))
                })?,
            };
            cluster["user"] = String::from_utf8_lossy(&user).trim().into();
            cluster["password"] = format!("file:{password}").into();
        }
        Ok(())
    }

    pub(super) fn s3(
        &mut self,
        field: &str,
        name: &str,
        s3: &S3,
    ) -> Result<(String, Value), FieldError> {
        let mut store = json!({});
        if let Some(secret) = &s3.secret_ref {
            for (variable, key) in
                [("AWS_ACCESS_KEY_ID", "ACCESS_KEY"), ("AWS_SECRET_ACCESS_KEY", "SECRET_KEY")]
            {
                let path = self.add_file(&format!("{field}.secretRef"), secret, key, name)?;
                store["variables"][variable] = format!("file:{path}").into();
            }
        }
        if let Some(endpoint) = &s3.endpoint {
            store["endpointUrl"] = endpoint.trim_end_matches('/').into();
        }
        set_if_some(&mut store, "region", s3.region.as_ref());
        set_if_some(&mut store, "sse", s3.sse.as_ref());
        set_if_some(&mut store, "sseKmsKeyId", s3.sse_kms_key_id.as_ref());
        set_if_some(&mut store, "storageClass", s3.storage_class.as_ref());
        if let Some(secret) = &s3.ca_secret_ref {
            store["ca"] =
                self.add_file(&format!("{field}.caSecretRef"), secret, "ca.crt", name)?.into();
        }
        if s3.skip_tls_verify {
            store["skipTlsVerify"] = true.into();
        }
        Ok((bucket_url(Provider::S3, &s3.bucket, s3.dir.as_deref()), store))
    }

    pub(super) fn gcs(
        &mut self,
        field: &str,
        name: &str,
        gcs: &Gcs,
    ) -> Result<(String, Value), FieldError> {
        let mut store = json!({});
        if let Some(secret) = &gcs.secret_ref {
            let key = self.add_file(&format!("{field}.secretRef"), secret, "key.json", name)?;
            // This variable accepts only a key. Other credential types can name files and programs.
            store["variables"]["GOOGLE_SERVICE_ACCOUNT"] = key.into();
        }
        set_if_some(&mut store, "storageClass", gcs.storage_class.as_ref());
        Ok((bucket_url(Provider::Gcs, &gcs.bucket, gcs.dir.as_deref()), store))
    }

    pub(super) fn azure(
        &mut self,
        field: &str,
        name: &str,
        azure: &Azure,
    ) -> Result<(String, Value), FieldError> {
        let mut variables = json!({});
        set_if_some(&mut variables, "AZURE_STORAGE_ACCOUNT_NAME", azure.account.as_ref());
        if let Some(secret) = &azure.secret_ref {
            let has_token = self.uses_key(secret, "SAS_TOKEN", name)
                && !self.uses_key(secret, "ACCOUNT_KEY", name);
            for (variable, key, is_used) in [
                ("AZURE_STORAGE_ACCOUNT_NAME", "ACCOUNT", azure.account.is_none()),
                ("AZURE_STORAGE_ACCOUNT_KEY", "ACCOUNT_KEY", !has_token),
                ("AZURE_STORAGE_SAS_TOKEN", "SAS_TOKEN", has_token),
                ("AZURE_CLOUD_NAME", "CLOUD_NAME", self.uses_key(secret, "CLOUD_NAME", name)),
            ] {
                if is_used {
                    let path = self.add_file(&format!("{field}.secretRef"), secret, key, name)?;
                    variables[variable] = format!("file:{path}").into();
                }
            }
        } else if azure.account.is_some() {
            AZURE_IDENTITY.iter().for_each(|name| variables[name] = format!("${{{name}}}").into());
        } else {
            return Err(field_error(field, "set secretRef, or set account for workload identity"));
        }
        let mut store = json!({"variables": variables});
        set_if_some(&mut store, "storageClass", azure.storage_class.as_ref());
        Ok((bucket_url(Provider::Azure, &azure.container, azure.dir.as_deref()), store))
    }

    /// Whether an optional key is set. While the Secret is missing, the deployed files decide.
    fn uses_key(&self, secret: &NamedSecret, key: &str, of: &str) -> bool {
        secret.keys.contains_key(key)
            || match self.secrets.get(&secret.id()) {
                Some(found) => found.data.as_ref().is_some_and(|data| data.contains_key(key)),
                None => self.deployed_file(&self.file_name(key, of)).is_some(),
            }
    }

    fn file_name(&self, key: &str, of: &str) -> String {
        format!("{}.{of}.{key}", self.name)
    }

    fn deployed_file(&self, name: &str) -> Option<&Vec<u8>> {
        self.deployed?.files.get(name)
    }

    fn read_secret_key(
        &self,
        field: &str,
        secret: &NamedSecret,
        standard: &str,
    ) -> Result<Vec<u8>, FieldError> {
        let (id, key) = (secret.id(), secret.key(standard));
        let found =
            self.secrets.get(&id).ok_or_else(|| field_error(field, self.not_found(secret)))?;
        let data = found.data.clone().unwrap_or_default();
        if let Some(value) = data.get(key).filter(|value| !value.0.is_empty()) {
            return Ok(value.0.clone());
        }
        let keys: Vec<_> = data.into_keys().collect();
        let (keys, alternative) = if keys.is_empty() {
            ("none".to_owned(), String::new())
        } else {
            (keys.join(", "), format!(", or name another key in keys.{standard}"))
        };
        let message = format!(
            "Secret {id} has no value for the key {key} (keys found: {keys}); add the key{alternative}"
        );
        Err(field_error(field, message))
    }

    fn not_found(&self, secret: &NamedSecret) -> String {
        let (name, own) = (&secret.name, self.namespace);
        let Some(namespace) = &secret.namespace else {
            return format!("Secret {name} not found in this namespace; create the Secret");
        };
        format!(
            "Secret {namespace}/{name} was not found, or the operator may not read it; to allow that, \
             run `kubectl -n {namespace} create role rekindle-{name} --verb=get --resource=secrets \
             --resource-name={name} && kubectl -n {namespace} create rolebinding rekindle-{name} \
             --role=rekindle-{name} --serviceaccount={own}:rekindle-operator`"
        )
    }

    /// Adds one key of a Secret to the agent's files, and returns its path in the pod.
    pub(super) fn add_file(
        &mut self,
        field: &str,
        secret: &NamedSecret,
        key: &str,
        of: &str,
    ) -> Result<String, FieldError> {
        let name = self.file_name(key, of);
        let value = match self.read_secret_key(field, secret, key) {
            Ok(value) => value,
            // Keep using the deployed value, and report the missing Secret or key.
            Err(fault) => {
                let Some(deployed) = self.deployed_file(&name).cloned() else { return Err(fault) };
                if !self.plan.partial_errors.contains(&fault) {
                    self.plan.partial_errors.push(fault);
                }
                deployed
            }
        };
        let path = format!("{CONFIG_DIR}/{name}");
        self.plan.files.insert(name, value);
        Ok(path)
    }
}
