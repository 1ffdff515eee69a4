//! Computes the desired Kubernetes objects (the agents) from the current configurations.
//!
//! This module does no I/O. For the cluster's own etcd, each control-plane node runs one agent that
//! handles all configurations. External clusters share agents, in which each cluster has its own
//! processes. An invalid configuration does not affect the others, and its last valid version stays
//! in effect.

use crate::agent_config::{Archive, CONFIG_DIR, ClusterPlan, FieldError, STATE_DIR, Secrets};
use crate::resources::{EtcdBackupConfiguration, PodTemplate};
use crate::settings::{AGENT, CONTROL_PLANE, PORT, Settings};
use crate::workloads::{self, NodeMounts, Volumes};
use k8s_openapi::api::core::v1::Secret;
use kube::ResourceExt;
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// Name prefix of the agents for external clusters. A number follows it.
pub(crate) const FLEET_PREFIX: &str = "rekindle-fleet-";
/// Maximum number of clusters per agent, chosen so that their files fit in its Secret.
const CLUSTERS_PER_AGENT_MAX: usize = 20;
/// Maximum total bytes of files in an agent's Secret. Kubernetes limits a Secret to 1 MiB.
const FILE_BYTES_MAX: usize = 700_000;

/// Key of the agent configuration in an agent's Secret.
pub const CONFIG_KEY: &str = "config.json";
/// Key of the [`Archive`] list in an agent's Secret.
pub const ARCHIVES_KEY: &str = "archives.json";

/// Credentials for the agents' API: the keys `tls.crt`, `tls.key` and `token` of a Secret that the
/// operator creates once.
pub type Access = BTreeMap<String, Vec<u8>>;

/// The current state of the namespace: the input of [`desired`].
#[derive(Clone, Debug, Default)]
pub struct CurrentState {
    /// All configurations in the namespace.
    pub configurations: Vec<Arc<EtcdBackupConfiguration>>,
    /// All Secrets in the namespace, including those of the agents.
    pub secrets: Secrets,
    /// Credentials for the agents' API.
    pub access: Access,
}

/// The desired state of the namespace: the result of [`desired`].
#[derive(Clone, Debug, Default, PartialEq)]
pub struct DesiredState {
    /// Kubernetes objects to apply.
    pub objects: Vec<Value>,
    /// Validation result of each configuration, by name.
    pub verdicts: BTreeMap<String, Verdict>,
}

/// Validation result and agent assignment of one configuration.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Verdict {
    /// Name of the workload whose agents run the configuration.
    pub workload: Option<String>,
    /// The cluster's entry in the agent configuration.
    pub cluster: Value,
    /// Errors for which the configuration was rejected. Its last valid version, if any, stays in
    /// effect.
    pub errors: Vec<FieldError>,
    /// Errors that affect only a part of the configuration. The rest runs.
    pub partial_errors: Vec<FieldError>,
    /// Why the API server has rejected the workload. The controller sets it.
    pub rejection: Option<String>,
}

/// Computes the objects that should exist, and a verdict for each configuration.
pub fn desired(current: &CurrentState, settings: &Settings) -> DesiredState {
    let before = Deployed::from_secrets(&current.secrets);
    let mut configurations = current.configurations.clone();
    configurations.sort_by_key(|it| it.name_any());
    let mut groups: BTreeMap<String, Vec<ClusterPlan>> = BTreeMap::new();
    let mut result = DesiredState::default();
    let build = |configuration: &EtcdBackupConfiguration| {
        let deployed = before.plans(&configuration.name_any());
        ClusterPlan::build(configuration, &current.secrets, deployed.as_ref())
    };
    let mut plans: BTreeMap<_, _> =
        configurations.iter().map(|it| (it.name_any(), build(it))).collect();
    let mut places = Assignments::new(&configurations, &plans, &before);
    let mut owners = BTreeMap::new();
    // Configurations that are already deployed take precedence in a conflict over snapshot names.
    let (known, new): (Vec<_>, Vec<_>) =
        configurations.iter().partition(|it| before.plans.contains_key(&it.name_any()));
    for configuration in known.into_iter().chain(new) {
        let name = configuration.name_any();
        let mut verdict = Verdict::default();
        let Some(orders) = plans.remove(&name) else { continue };
        let orders = orders.and_then(|orders| {
            orders.ensure_unique_patterns(&owners)?;
            let group =
                places.assign(&name, configuration.spec.etcd.is_none(), orders.pod_template());
            ensure_secret_fits(groups.get(&group).into_iter().flatten(), &orders)?;
            Ok((group, orders))
        });
        let orders = orders.or_else(|faults| {
            verdict.errors = faults;
            before.plans.get(&name).cloned().ok_or(())
        });
        if let Ok((group, orders)) = orders {
            owners.extend(orders.snapshot_patterns().map(|place| (place, name.clone())));
            verdict.cluster = orders.cluster.clone();
            verdict.partial_errors = orders.partial_errors.clone();
            verdict.partial_errors.extend(template_conflict(groups.get(&group), &orders));
            verdict.workload = Some(group.clone());
            groups.entry(group).or_default().push(orders);
        }
        result.verdicts.insert(name, verdict);
    }
    for (group, orders) in &mut groups {
        let template = template_owner(orders).map(ClusterPlan::pod_template).unwrap_or_default();
        orders.sort_by(|one, other| one.name().cmp(other.name()));
        result.objects.push(agent_secret(group, orders, current, settings));
        let mut workload = if group == CONTROL_PLANE {
            let node = NodeMounts {
                storages: host_volumes(orders),
                settings: orders.iter().map(ClusterPlan::node_settings).collect(),
                has_host_files: orders.iter().any(ClusterPlan::has_host_files),
            };
            workloads::control_plane_daemon_set(settings, &node)
        } else {
            workloads::fleet_deployment(group, settings)
        };
        template.apply(&mut workload["spec"]["template"]);
        result.objects.push(workload);
        if let Some(volume) = settings.volume.as_ref().filter(|_| *group != CONTROL_PLANE) {
            result.objects.push(workloads::volume_claim(group, volume, settings));
        }
    }
    result
}

/// The first configuration that has a pod template, which the agents use.
fn template_owner(plans: &[ClusterPlan]) -> Option<&ClusterPlan> {
    plans.iter().find(|plan| plan.pod_template() != PodTemplate::default())
}

/// The configurations of the control plane share their agents even if their templates differ.
fn template_conflict(accepted: Option<&Vec<ClusterPlan>>, new: &ClusterPlan) -> Option<FieldError> {
    let owner = template_owner(accepted?)?;
    let is_applied = [PodTemplate::default(), owner.pod_template()].contains(&new.pod_template());
    (!is_applied).then(|| FieldError {
        field: "podTemplate".to_owned(),
        message: format!(
            "this configuration shares its agents with configuration {}, whose podTemplate is \
             used. Set the same podTemplate in both",
            owner.name()
        ),
    })
}

/// Rejects `new` if its files do not fit in the Secret that all configurations of one agent share.
/// The configurations that were already accepted keep running.
fn ensure_secret_fits<'a>(
    accepted: impl Iterator<Item = &'a ClusterPlan>,
    new: &ClusterPlan,
) -> Result<(), Vec<FieldError>> {
    let bytes = |orders: &ClusterPlan| orders.files.values().map(Vec::len).sum::<usize>();
    match accepted.map(bytes).sum::<usize>() + bytes(new) > FILE_BYTES_MAX {
        false => Ok(()),
        true => Err(vec![FieldError {
            field: "remoteStorage".to_owned(),
            message:
                "the referenced Secrets are too large to copy into the agent's Secret, which is \
                   shared with other configurations. Put only the storage server's CA certificate \
                   in caSecretRef"
                    .to_owned(),
        }]),
    }
}

/// Returns the host directories that backups are written to.
fn host_volumes(orders: &[ClusterPlan]) -> Volumes {
    let places = orders.iter().flat_map(|orders| {
        let snapshots = orders.cluster["snapshots"].as_array().into_iter().flatten();
        let snapshots = snapshots.filter_map(|job| job["to"][0].as_str());
        let archives = orders.archives.iter().map(|archive| &*archive.place);
        snapshots.chain(archives).filter(|place| place.starts_with('/'))
    });
    places.filter_map(|place| Some(place.rsplit_once('/')?.0.to_owned())).collect()
}

/// Builds the Secret with the configuration and files for one workload's agents.
fn agent_secret(
    group: &str,
    orders: &[ClusterPlan],
    current: &CurrentState,
    settings: &Settings,
) -> Value {
    let clusters: Vec<_> = orders.iter().map(|orders| &orders.cluster).collect();
    let archives: Vec<&Archive> = orders.iter().flat_map(|orders| &orders.archives).collect();
    let config = json!({
        "state": STATE_DIR,
        "listen": format!("0.0.0.0:{PORT}"),
        "http": {
            "tls": {"cert": format!("{CONFIG_DIR}/tls.crt"), "key": format!("{CONFIG_DIR}/tls.key")},
            "hosts": [AGENT, "${POD_IP}"],
            "access": [{
                "name": "operator", "token": format!("file:{CONFIG_DIR}/token"), "roles": ["view", "operate"],
            }],
        },
        "clusters": clusters,
    });
    let pretty = |value: &Value| serde_json::to_vec_pretty(value).unwrap_or_default();
    let mut files = current.access.clone();
    files.extend(orders.iter().flat_map(|orders| orders.files.clone()));
    files.insert(CONFIG_KEY.to_owned(), pretty(&config));
    files.insert(ARCHIVES_KEY.to_owned(), pretty(&json!(archives)));
    let data = files.into_iter().map(|(name, value)| (name, k8s_openapi::ByteString(value)));
    json!({
        "apiVersion": "v1", "kind": "Secret",
        "metadata": workloads::metadata(group, settings),
        "data": data.collect::<BTreeMap<_, _>>(),
    })
}

/// The agent configurations that are currently deployed.
struct Deployed {
    /// The workload and the deployed settings, by configuration name.
    plans: BTreeMap<String, (String, ClusterPlan)>,
}

impl Deployed {
    fn from_secrets(secrets: &Secrets) -> Self {
        let mut orders = BTreeMap::new();
        for (group, secret) in secrets {
            if group == CONTROL_PLANE || group.starts_with(FLEET_PREFIX) {
                for found in plans_from_secret(secret) {
                    let name = found.cluster["name"].as_str().unwrap_or_default().to_owned();
                    orders.insert(name, (group.clone(), found));
                }
            }
        }
        Self { plans: orders }
    }

    fn plans(&self, name: &str) -> Option<ClusterPlan> {
        self.plans.get(name).map(|(_, orders)| orders.clone())
    }
}

/// Reads each cluster's deployed settings back from an agent Secret.
fn plans_from_secret(secret: &Secret) -> Vec<ClusterPlan> {
    let empty = BTreeMap::new();
    let data = secret.data.as_ref().unwrap_or(&empty);
    let read = |name: &str| {
        let value = data.get(name).map(|bytes| serde_json::from_slice(&bytes.0));
        value.and_then(Result::ok).unwrap_or(Value::Null)
    };
    let archives: Vec<Archive> = serde_json::from_value(read(ARCHIVES_KEY)).unwrap_or_default();
    let clusters = read(CONFIG_KEY)["clusters"].take();
    let clusters = clusters.as_array().cloned().unwrap_or_default();
    let of_cluster = |cluster: Value| {
        let name = cluster["name"].as_str().unwrap_or_default().to_owned();
        let own = data.iter().filter(|(file, _)| file.starts_with(&format!("{name}.")));
        let files = own.map(|(file, bytes)| (file.clone(), bytes.0.clone())).collect();
        let archives = archives.iter().filter(|it| it.cluster == name).cloned().collect();
        ClusterPlan { cluster, files, archives, partial_errors: Vec::new() }
    };
    clusters.into_iter().map(of_cluster).collect()
}

/// Assignment of configurations to agents. Those that share an agent have the same pod template. An
/// assignment is stable, because moving a cluster loses the agent's state for it.
struct Assignments {
    groups: BTreeMap<String, (PodTemplate, BTreeSet<String>)>,
}

impl Assignments {
    fn new(
        configurations: &[Arc<EtcdBackupConfiguration>],
        plans: &BTreeMap<String, Result<ClusterPlan, Vec<FieldError>>>,
        before: &Deployed,
    ) -> Self {
        let mut deployed = Vec::new();
        for name in
            configurations.iter().filter(|it| it.spec.etcd.is_some()).map(|it| it.name_any())
        {
            let Some((group, old)) = before.plans.get(&name) else { continue };
            let template =
                plans.get(&name).and_then(|it| it.as_ref().ok()).unwrap_or(old).pod_template();
            if group.starts_with(FLEET_PREFIX) {
                deployed.push((template != old.pod_template(), group, template, name));
            }
        }
        // The configurations whose template is unchanged keep their agent.
        deployed.sort_by_key(|(is_changed, ..)| *is_changed);
        let mut groups = BTreeMap::new();
        for (_, group, template, name) in deployed {
            let (shared, names) =
                groups.entry(group.clone()).or_insert_with(|| (template.clone(), BTreeSet::new()));
            names.extend((*shared == template).then_some(name));
        }
        Self { groups }
    }

    fn assign(&mut self, name: &str, is_control_plane: bool, template: PodTemplate) -> String {
        if is_control_plane {
            return CONTROL_PLANE.to_owned();
        }
        if let Some((group, _)) = self.groups.iter().find(|(_, (_, names))| names.contains(name)) {
            return group.clone();
        }
        let mut names = (0..).map(|number| format!("{FLEET_PREFIX}{number}"));
        let fits = |group: &String| {
            self.groups.get(group).is_none_or(|(shared, names)| {
                *shared == template && names.len() < CLUSTERS_PER_AGENT_MAX
            })
        };
        let group = names.find(fits).unwrap_or_else(|| format!("{FLEET_PREFIX}0"));
        let (_, names) = self.groups.entry(group.clone()).or_insert((template, BTreeSet::new()));
        names.insert(name.to_owned());
        group
    }
}
