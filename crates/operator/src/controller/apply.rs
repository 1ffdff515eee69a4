//! Applies the desired objects, and deletes the objects of agents that are no longer needed.

use super::cache::WatchCache;
use crate::agent_config::Secrets;
use crate::desired::Access;
use crate::resources::{EtcdBackupConfiguration, default_configuration};
use crate::typed::from_json;
use crate::workloads::MANAGER;
use k8s_openapi::api::core::v1::{Pod, Secret};
use kube::api::{DeleteParams, DynamicObject, Patch, PatchParams, PostParams};
use kube::core::GroupVersionKind;
use kube::discovery::ApiResource;
use kube::{Api, Client};
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// Name of the Secret with the credentials that the operator and its agents use to authenticate
/// each other.
const ACCESS_SECRET: &str = "rekindle-access";
const ACCESS_KEYS: [&str; 3] = ["tls.crt", "tls.key", "token"];

pub(super) struct Applier {
    client: Client,
    namespace: String,
    /// Each workload as last applied, with its generation at that time.
    workloads: BTreeMap<String, (Value, Option<i64>)>,
    /// Why the API server rejected an object in the last pass, by name.
    rejections: BTreeMap<String, String>,
}

impl Applier {
    pub(super) fn new(client: Client, namespace: &str) -> Self {
        Self {
            client,
            namespace: namespace.to_owned(),
            workloads: BTreeMap::new(),
            rejections: BTreeMap::new(),
        }
    }

    /// Returns the reason why the API server has rejected a workload or its Secret.
    pub(super) fn rejection(&self, workload: &str) -> Option<String> {
        self.rejections.get(workload).cloned()
    }

    /// Whether this is the first start of an operator in the namespace.
    pub(super) fn is_first_start(&self, secrets: &Secrets) -> bool {
        !secrets.contains_key(ACCESS_SECRET)
    }

    /// Creates the default configuration if the namespace has no configuration.
    pub(super) async fn create_default(
        &self,
        configurations: &[Arc<EtcdBackupConfiguration>],
    ) -> Result<(), kube::Error> {
        if !configurations.is_empty() {
            return Ok(());
        }
        let api: Api<EtcdBackupConfiguration> =
            Api::namespaced(self.client.clone(), &self.namespace);
        match api.create(&PostParams::default(), &default_configuration()).await {
            Ok(_) => Ok(()),
            Err(kube::Error::Api(answer)) if answer.code == 409 => Ok(()),
            Err(error) => Err(error),
        }
    }

    /// Returns the credentials for the agents' API. The first operator creates them.
    pub(super) async fn ensure_access(&self, secrets: &Secrets) -> Result<Access, kube::Error> {
        if let Some(access) =
            secrets.get(ACCESS_SECRET).and_then(|secret| access_from_secret(secret))
        {
            return Ok(access);
        }
        let api: Api<Secret> = Api::namespaced(self.client.clone(), &self.namespace);
        let made = generate_access();
        let data =
            made.iter().map(|(name, value)| (name.clone(), k8s_openapi::ByteString(value.clone())));
        let secret = Secret {
            metadata: kube::api::ObjectMeta {
                name: Some(ACCESS_SECRET.to_owned()),
                ..Default::default()
            },
            data: Some(data.collect()),
            ..Default::default()
        };
        match api.create(&PostParams::default(), &secret).await {
            Ok(_) => Ok(made),
            Err(kube::Error::Api(answer)) if answer.code == 409 => {
                let found = api.get(ACCESS_SECRET).await?;
                // The Secret exists but is incomplete, so replace it.
                let Some(access) = access_from_secret(&found) else {
                    api.delete(ACCESS_SECRET, &DeleteParams::default()).await?;
                    return api.create(&PostParams::default(), &secret).await.map(|_| made);
                };
                Ok(access)
            }
            Err(error) => Err(error),
        }
    }

    /// Applies the objects that differ and deletes obsolete ones. Continues after an error, and
    /// returns the first.
    pub(super) async fn apply(
        &mut self,
        objects: &[Value],
        watched: &WatchCache,
    ) -> Result<(), kube::Error> {
        let mut result = Ok(());
        let secrets = watched.secrets();
        let mut wanted = BTreeSet::new();
        self.rejections.clear();
        for object in objects {
            let (kind, name) =
                (str_or_empty(&object["kind"]), str_or_empty(&object["metadata"]["name"]));
            wanted.insert((kind, name));
            let exists = match kind {
                "Secret" => secrets.get(name).is_some_and(|it| json!(it.data) == object["data"]),
                _ => self.workloads.get(name).is_some_and(|(applied, generation)| {
                    applied == object && watched.generation(kind, name) == *generation
                }),
            };
            if exists {
                continue;
            }
            let how = PatchParams::apply(MANAGER).force();
            let applied = async {
                self.ensure_pod_is_admitted(name, &object["spec"]["template"]).await?;
                self.api(kind).patch(name, &how, &Patch::Apply(object)).await
            };
            match applied.await {
                Ok(now) => {
                    let generation = now.metadata.generation;
                    self.workloads.insert(name.to_owned(), (object.clone(), generation));
                }
                Err(error) => {
                    if let kube::Error::Api(answer) = &error
                        && matches!(answer.code, 400 | 403 | 422)
                    {
                        self.rejections.insert(name.to_owned(), answer.message.clone());
                    }
                    result = result.and(Err(error));
                }
            }
        }
        for (kind, name) in watched.managed_objects() {
            if wanted.contains(&(kind, &*name)) {
                continue;
            }
            match self.api(kind).delete(&name, &DeleteParams::background()).await {
                Ok(_) => {}
                Err(kube::Error::Api(answer)) if answer.code == 404 => {}
                Err(error) => result = result.and(Err(error)),
            }
        }
        result
    }

    /// Creates a workload's pod in a dry run. A workload whose pods are rejected, for example for a
    /// missing service account, must not replace agents that run.
    async fn ensure_pod_is_admitted(
        &self,
        name: &str,
        template: &Value,
    ) -> Result<(), kube::Error> {
        let Ok(mut pod @ Pod { spec: Some(_), .. }) = from_json(template) else {
            return Ok(());
        };
        pod.metadata.name = Some(format!("{name}-dry-run"));
        let api: Api<Pod> = Api::namespaced(self.client.clone(), &self.namespace);
        match api.create(&PostParams { dry_run: true, ..PostParams::default() }, &pod).await {
            // The old pod still counts against a quota.
            Err(kube::Error::Api(it)) if it.message.contains("exceeded quota") => Ok(()),
            created => created.map(drop),
        }
    }

    fn api(&self, kind: &str) -> Api<DynamicObject> {
        let group = if matches!(kind, "Secret" | "PersistentVolumeClaim") { "" } else { "apps" };
        let resource = ApiResource::from_gvk(&GroupVersionKind::gvk(group, "v1", kind));
        Api::namespaced_with(self.client.clone(), &self.namespace, &resource)
    }
}

fn str_or_empty(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}

fn access_from_secret(secret: &Secret) -> Option<Access> {
    let data = secret.data.as_ref()?;
    let of = |name: &&str| Some(((*name).to_owned(), data.get(*name)?.0.clone()));
    ACCESS_KEYS.iter().map(of).collect()
}

/// Generates a self-signed certificate and a random token.
fn generate_access() -> Access {
    let (made, mut token) =
        (rcgen::generate_simple_self_signed([crate::settings::AGENT.to_owned()]), [0; 32]);
    // These fail only for an invalid host name or if the system has no source of randomness.
    let (Ok(made), Ok(())) = (made, getrandom::fill(&mut token)) else { return Access::new() };
    let token: String = token.iter().map(|byte| format!("{byte:02x}")).collect();
    Access::from([
        ("tls.crt".to_owned(), made.cert.pem().into_bytes()),
        ("tls.key".to_owned(), made.signing_key.serialize_pem().into_bytes()),
        ("token".to_owned(), token.into_bytes()),
    ])
}
