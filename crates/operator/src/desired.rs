//! What there should be, of what there is: agents for all configurations, as objects of Kubernetes.
//!
//! Nothing here asks or does anything. Agents of this cluster's etcd run on its control-plane nodes, one on each for all
//! configurations; those of other clusters are packed many to an agent, where each has processes of its own. A configuration that
//! is not good, or not good any more, changes nothing for the others, and what agents were told of it before goes on to hold.

use crate::orders::{Archive, Fault, GIVEN, Orders, STATE, Secrets};
use crate::resources::EtcdBackupConfiguration;
use crate::workloads::{self, Volumes};
use k8s_openapi::api::core::v1::Secret;
use kube::ResourceExt;
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// Agents on control-plane nodes.
pub const CONTROL_PLANE: &str = "rekindle-control-plane";
/// Those of other clusters, with a number.
pub const FLEET: &str = "rekindle-fleet-";
/// So many clusters share an agent; its Secret has room for their files.
const PACKED_MAX: usize = 20;
/// Bytes of files in a Secret, which has room for 1 MiB in all.
const FILES_MAX: usize = 700_000;
/// The name by which agents are asked.
pub const AGENT: &str = "rekindle-agent";
/// Where agents serve their API.
pub const PORT: u16 = 8379;

/// The keys of an agents' Secret.
pub const CONFIG: &str = "config.json";
/// See [`Archive`].
pub const ARCHIVES: &str = "archives.json";

/// How agents are asked, and know who asks: the keys `tls.crt`, `tls.key` and `token` of a Secret that the operator makes once.
pub type Access = BTreeMap<String, Vec<u8>>;

/// What does not change while an operator runs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Settings {
    /// Where all of it lives.
    pub namespace: String,
    /// What agents are started from: the operator's own image.
    pub image: String,
    /// Where no operator has worked before, it begins with a configuration of its own: [`first`](crate::resources::first).
    pub begins: bool,
    /// What each agent of other clusters keeps its state in; without one, that goes with its pod.
    pub volume: Option<Volume>,
}

/// A volume that a cluster provides.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Volume {
    /// How large it is to be, as Kubernetes writes it: `20Gi`.
    pub size: String,
    /// Its storage class; without one, the cluster's default.
    pub class: Option<String>,
}

/// What there is.
#[derive(Clone, Debug, Default)]
pub struct World {
    /// All configurations.
    pub configurations: Vec<Arc<EtcdBackupConfiguration>>,
    /// All Secrets of the namespace, those of agents among them.
    pub secrets: Secrets,
    /// How agents are asked.
    pub access: Access,
}

/// What there should be.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Desired {
    /// Objects, as they are applied.
    pub objects: Vec<Value>,
    /// What was found of each configuration.
    pub verdicts: BTreeMap<String, Verdict>,
}

/// What was found of a configuration.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Verdict {
    /// The workload whose agents guard it.
    pub agents: Option<String>,
    /// The cluster as they are told of it.
    pub cluster: Value,
    /// Why it is not taken; what was told before holds, if anything was.
    pub faults: Vec<Fault>,
    /// What cannot be done of it, while the rest is.
    pub lacks: Vec<Fault>,
}

/// What there should be.
#[must_use]
pub fn desired(world: &World, settings: &Settings) -> Desired {
    let before = Before::of(&world.secrets);
    let mut configurations = world.configurations.clone();
    configurations.sort_by_key(|it| it.name_any());
    let mut groups: BTreeMap<String, Vec<Orders>> = BTreeMap::new();
    let mut result = Desired::default();
    let mut places = Places::new(&configurations, &before);
    let mut owners = BTreeMap::new();
    // Those that agents know already have had their names first.
    let (known, new): (Vec<_>, Vec<_>) =
        configurations.iter().partition(|it| before.orders.contains_key(&it.name_any()));
    for configuration in known.into_iter().chain(new) {
        let name = configuration.name_any();
        let mut verdict = Verdict::default();
        let known = before.orders(&name);
        let orders = Orders::of(configuration, &world.secrets, known.as_ref());
        let orders = orders.and_then(|orders| {
            orders.check_names(&owners)?;
            let group = places.of(&name, configuration.spec.etcd.is_none());
            check_room(groups.get(&group).into_iter().flatten(), &orders)?;
            Ok((group, orders))
        });
        let orders = orders.or_else(|faults| {
            verdict.faults = faults;
            before.orders.get(&name).cloned().ok_or(())
        });
        if let Ok((group, orders)) = orders {
            owners.extend(orders.names().map(|place| (place, name.clone())));
            verdict.cluster = orders.cluster.clone();
            verdict.lacks = orders.lacks.clone();
            verdict.agents = Some(group.clone());
            groups.entry(group).or_default().push(orders);
        }
        result.verdicts.insert(name, verdict);
    }
    for (group, orders) in &mut groups {
        orders.sort_by(|one, other| one.name().cmp(other.name()));
        result.objects.push(secret(group, orders, world, settings));
        result.objects.push(match &**group {
            CONTROL_PLANE => {
                let keeps_files = orders.iter().any(Orders::keeps_files);
                workloads::control_plane(settings, &volumes(orders), keeps_files)
            }
            _ => workloads::fleet(group, settings),
        });
        if let Some(volume) = settings.volume.as_ref().filter(|_| *group != CONTROL_PLANE) {
            result.objects.push(workloads::claim(group, volume, settings));
        }
    }
    result
}

/// Of each group a Secret has the files of all; where these are too many, those that there are go on.
fn check_room<'a>(told: impl Iterator<Item = &'a Orders>, new: &Orders) -> Result<(), Vec<Fault>> {
    let bytes = |orders: &Orders| orders.files.values().map(Vec::len).sum::<usize>();
    match told.map(bytes).sum::<usize>() + bytes(new) > FILES_MAX {
        false => Ok(()),
        true => Err(vec![Fault {
            field: "remoteStorage".to_owned(),
            what: "the referenced Secrets are too large for the agent's Secret, which other \
                   configurations share; put only the storage server's CA certificate in \
                   caSecretRef"
                .to_owned(),
        }]),
    }
}

/// The directories of nodes that backups go to.
fn volumes(orders: &[Orders]) -> Volumes {
    let places = orders.iter().flat_map(|orders| {
        let snapshots = orders.cluster["snapshots"].as_array().into_iter().flatten();
        let snapshots = snapshots.filter_map(|job| job["to"][0].as_str());
        let archives = orders.archives.iter().map(|archive| &*archive.place);
        snapshots.chain(archives).filter(|place| place.starts_with('/'))
    });
    places.filter_map(|place| Some(place.rsplit_once('/')?.0.to_owned())).collect()
}

/// What agents of a workload are told.
fn secret(group: &str, orders: &[Orders], world: &World, settings: &Settings) -> Value {
    let clusters: Vec<_> = orders.iter().map(|orders| &orders.cluster).collect();
    let archives: Vec<&Archive> = orders.iter().flat_map(|orders| &orders.archives).collect();
    let config = json!({
        "state": STATE,
        "listen": format!("0.0.0.0:{PORT}"),
        "http": {
            "tls": {"cert": format!("{GIVEN}/tls.crt"), "key": format!("{GIVEN}/tls.key")},
            "hosts": [AGENT, "${POD_IP}"],
            "access": [{
                "name": "operator", "token": format!("file:{GIVEN}/token"), "roles": ["view", "operate"],
            }],
        },
        "clusters": clusters,
    });
    let pretty = |value: &Value| serde_json::to_vec_pretty(value).unwrap_or_default();
    let mut files = world.access.clone();
    files.extend(orders.iter().flat_map(|orders| orders.files.clone()));
    files.insert(CONFIG.to_owned(), pretty(&config));
    files.insert(ARCHIVES.to_owned(), pretty(&json!(archives)));
    let data = files.into_iter().map(|(name, value)| (name, k8s_openapi::ByteString(value)));
    json!({
        "apiVersion": "v1", "kind": "Secret",
        "metadata": workloads::metadata(group, settings),
        "data": data.collect::<BTreeMap<_, _>>(),
    })
}

/// What agents have been told before.
struct Before {
    /// By the configuration's name: the workload, and what its agents were told.
    orders: BTreeMap<String, (String, Orders)>,
}

impl Before {
    fn of(secrets: &Secrets) -> Self {
        let mut orders = BTreeMap::new();
        for (group, secret) in secrets {
            if group == CONTROL_PLANE || group.starts_with(FLEET) {
                for found in of_secret(secret) {
                    let name = found.cluster["name"].as_str().unwrap_or_default().to_owned();
                    orders.insert(name, (group.clone(), found));
                }
            }
        }
        Self { orders }
    }

    fn orders(&self, name: &str) -> Option<Orders> {
        self.orders.get(name).map(|(_, orders)| orders.clone())
    }

    fn group(&self, name: &str) -> Option<&str> {
        self.orders.get(name).map(|(group, _)| &**group)
    }
}

/// What a Secret of agents says of each cluster.
fn of_secret(secret: &Secret) -> Vec<Orders> {
    let empty = BTreeMap::new();
    let data = secret.data.as_ref().unwrap_or(&empty);
    let read = |name: &str| {
        let value = data.get(name).map(|bytes| serde_json::from_slice(&bytes.0));
        value.and_then(Result::ok).unwrap_or(Value::Null)
    };
    let archives: Vec<Archive> = serde_json::from_value(read(ARCHIVES)).unwrap_or_default();
    let clusters = read(CONFIG)["clusters"].take();
    let clusters = clusters.as_array().cloned().unwrap_or_default();
    let of_cluster = |cluster: Value| {
        let name = cluster["name"].as_str().unwrap_or_default().to_owned();
        let own = data.iter().filter(|(file, _)| file.starts_with(&format!("{name}.")));
        let files = own.map(|(file, bytes)| (file.clone(), bytes.0.clone())).collect();
        let archives = archives.iter().filter(|it| it.cluster == name).cloned().collect();
        Orders { cluster, files, archives, lacks: Vec::new() }
    };
    clusters.into_iter().map(of_cluster).collect()
}

/// Who is guarded by which agents: where it was before, for moving costs what an agent remembers.
struct Places {
    groups: BTreeMap<String, BTreeSet<String>>,
}

impl Places {
    fn new(configurations: &[Arc<EtcdBackupConfiguration>], before: &Before) -> Self {
        let mut groups: BTreeMap<_, BTreeSet<_>> = BTreeMap::new();
        for configuration in configurations.iter().filter(|it| it.spec.etcd.is_some()) {
            let name = configuration.name_any();
            if let Some(group) = before.group(&name).filter(|group| group.starts_with(FLEET)) {
                groups.entry(group.to_owned()).or_default().insert(name);
            }
        }
        Self { groups }
    }

    fn of(&mut self, name: &str, is_here: bool) -> String {
        if is_here {
            return CONTROL_PLANE.to_owned();
        }
        if let Some((group, _)) = self.groups.iter().find(|(_, names)| names.contains(name)) {
            return group.clone();
        }
        let mut names = (0..).map(|number| format!("{FLEET}{number}"));
        let has_room =
            |group: &String| self.groups.get(group).is_none_or(|names| names.len() < PACKED_MAX);
        let group = names.find(has_room).unwrap_or_else(|| format!("{FLEET}0"));
        self.groups.entry(group.clone()).or_default().insert(name.to_owned());
        group
    }
}
