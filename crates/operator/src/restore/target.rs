//! Resolves the members of an etcd cluster from the pod template of its StatefulSet.

mod hazards;
mod launch;
mod one_member;
mod owner;
#[cfg(test)]
mod tests;

use super::refusal::Refusal;
use crate::resources::{EtcdRestoreSpec, MemberOverride, PodTemplate};
use k8s_openapi::api::apps::v1::{StatefulSet, StatefulSetSpec};
use k8s_openapi::api::core::v1::{self as core, ConfigMap, Container, PodSpec};
use launch::{Launch, Pod, is_unresolved};
use rekindle_os::url::EtcdUrl;
use rekindle_protocol::restore_job::EmptyStart;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::path::{Component, Path, PathBuf};

/// Maximum number of members. It bounds the work for one StatefulSet and the size of the status.
const MEMBERS_MAX: usize = 15;
/// etcd's defaults.
const DEFAULT_NAME: &str = "default";
const DEFAULT_PEER_URL: &str = "http://localhost:2380";
const DEFAULT_TOKEN: &str = "etcd-cluster";
const DEFAULT_CLIENT_PORT: u16 = 2379;
/// The flags with which etcd finds its members without `--initial-cluster`.
const DISCOVERY_FLAGS: [&str; 3] = ["discovery", "discovery-srv", "discovery-endpoints"];
/// The defaults of Bitnami's image.
const BITNAMI_DATA_DIR: &str = "/bitnami/etcd/data";
const SET_MEMBERS: &str = "create a new EtcdRestore with the name and peerURLs of each pod's \
                           member in spec.overrides.members";

/// The objects from which a pod template takes environment variables.
#[derive(Clone, Debug, Default)]
pub struct EnvSources {
    /// Those of [`referenced_config_maps`] that exist, by name.
    pub config_maps: BTreeMap<String, ConfigMap>,
}

/// The etcd cluster that a StatefulSet runs.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct Target {
    /// One member for each pod, in the order of the ordinals.
    pub members: Vec<TargetMember>,
    /// The index of the member in `spec.member`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub replaced: Option<usize>,
    /// What a member does if it loses its volume.
    #[schemars(skip)]
    pub empty_start: EmptyStart,
    /// Whether root gets the present password in the restored data.
    pub resets_root_password: bool,
    /// The data directory in etcd's container.
    pub data_dir: String,
    /// The WAL directory in etcd's container, if it is not the default.
    pub wal_dir: Option<String>,
    /// The name of etcd's container.
    pub container: String,
    /// The user that etcd runs as, if it is known.
    pub user: Option<i64>,
    /// Whether the platform or the image chooses etcd's user, which is not root.
    pub is_user_assigned: bool,
    /// The group that etcd runs as, if it is known.
    pub group: Option<i64>,
    /// etcd's `--quota-backend-bytes`, if it is set.
    pub quota_bytes: Option<u64>,
    /// The version of etcd, if the image's tag starts with one.
    pub etcd_version: Option<String>,
    /// The configuration's settings for the Jobs, which a rollback needs even without it.
    pub pod_template: PodTemplate,
    /// Sentences about settings that may disturb the restore.
    pub warnings: Vec<String>,
}

/// A member and its pod.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct TargetMember {
    /// The name of the pod.
    pub pod: String,
    /// etcd's `--name`.
    pub name: String,
    /// etcd's `--initial-advertise-peer-urls`.
    pub peer_urls: Vec<String>,
    /// The URL at which other pods reach this member. Unset if only the pod's IP address will do.
    pub client_url: Option<String>,
    /// The scheme for clients: `http` or `https`.
    pub client_scheme: String,
    /// The port for clients.
    pub client_port: u16,
    /// The mounts that hold the data directory and the WAL directory. Two may share a claim.
    pub volumes: Vec<MemberVolume>,
}

/// A mount of a member's PersistentVolumeClaim.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct MemberVolume {
    /// The name of the volumeClaimTemplate.
    pub template: String,
    /// The name of the claim.
    pub claim: String,
    /// The path in etcd's container.
    pub mount_path: String,
    /// The directory of the volume that is mounted, if it is not the root.
    pub sub_path: Option<String>,
}

/// Returns the names of the ConfigMaps that [`resolve`] may need.
pub fn referenced_config_maps(set: &StatefulSet) -> BTreeSet<String> {
    let pod = set.spec.template.spec.as_ref();
    let mut names = BTreeSet::new();
    for container in pod.iter().flat_map(|pod| &pod.containers) {
        let maps = container.env_from.iter().flatten();
        names.extend(maps.filter_map(|from| Some(from.config_map_ref.as_ref()?.name.clone())));
        let keys = container.env.iter().flatten().filter_map(|env| env.value_from.as_ref());
        names.extend(keys.filter_map(|from| Some(from.config_map_key_ref.as_ref()?.name.clone())));
    }
    names
}

/// Resolves the members, or returns the reason to refuse the restore and its remedy. `pods` are
/// the StatefulSet's existing pods, which may be from an older template.
pub fn resolve(
    set: &StatefulSet,
    pods: &[core::Pod],
    spec: &EtcdRestoreSpec,
    sources: &EnvSources,
) -> Result<Target, Refusal> {
    let set_spec = &set.spec;
    let pod_spec = set_spec.template.spec.as_ref().ok_or("the StatefulSet has no pod template")?;
    let container = etcd_container(pod_spec, spec.stateful_set.container.as_deref())?;
    let overrides = spec.overrides.clone().unwrap_or_default();
    let start = i64::from(set_spec.ordinals.as_ref().and_then(|range| range.start).unwrap_or(0));
    let read = |ordinal| {
        Launch::read(&Pod { set, template: &set_spec.template, container, ordinal }, sources)
    };
    let first = read(start)?;
    let mut warnings = Vec::new();
    let count = member_count(set_spec, &first, overrides.members.len(), &mut warnings)?;
    let launches = (start..).take(count).map(read).collect::<Result<Vec<_>, _>>()?;
    let replaced = match &spec.member {
        Some(member) => {
            let index = one_member::find(&launches, &member.pod)?;
            // The other warnings concern the scaling.
            warnings = one_member::check(set, pods, container, &launches[index], spec, sources)?;
            Some(index)
        }
        None => {
            hazards::check(set_spec, &launches)?;
            if !spec.owner_paused {
                hazards::check_owner(set)?;
            }
            if count > 1 && !spec.allow_pre_stop_hook {
                hazards::check_hook(container, &launches)?;
                hazards::check_pods(set, pods, &container.name, sources)?;
            }
            warnings.extend(hazards::warnings(&first, spec));
            None
        }
    };

    let mut members = members(&launches, &overrides.members)?;
    let data_dir = directory(&launches, "dataDir", overrides.data_dir.as_deref(), data_dir_of)?
        .ok_or_else(|| {
            Refusal::needs_overrides(
                "cannot resolve the data directory: it is not set; create a new EtcdRestore with \
                 spec.overrides.dataDir",
            )
        })?;
    let wal_dir = directory(&launches, "walDir", overrides.wal_dir.as_deref(), wal_dir_of)?
        .filter(|wal_dir| Path::new(wal_dir) != Path::new(&data_dir).join("member/wal"));
    for (member, launch) in members.iter_mut().zip(&launches) {
        for (field, path) in [("dataDir", Some(&data_dir)), ("walDir", wal_dir.as_ref())] {
            let Some(path) = path else { continue };
            member.volumes.push(volume(set_spec, container, launch, field, Path::new(path))?);
        }
        member.volumes.dedup();
    }
    let owner = owner::resolve(pod_spec, container, pods, &overrides, first.is_bitnami);
    warnings.extend(owner.warning.map(str::to_owned));
    // Even if a configuration file may set another quota, the template's is the best estimate.
    let quota = first.declared("quota-backend-bytes").ok().flatten();
    let quota = quota.and_then(|text| text.parse().ok());
    let quota = overrides.quota_bytes.map(i64::unsigned_abs).or(quota);
    Ok(Target {
        replaced,
        empty_start: match replaced {
            Some(index) if only_joins(&launches[index]) => EmptyStart::Joins,
            _ => empty_start(&launches, &members),
        },
        resets_root_password: spec.reset_root_password,
        members,
        data_dir,
        wal_dir,
        container: container.name.clone(),
        user: owner.user,
        is_user_assigned: owner.is_assigned,
        group: owner.group,
        quota_bytes: quota.filter(|bytes| *bytes > 0),
        pod_template: PodTemplate::default(),
        etcd_version: container.image.as_deref().and_then(image_version),
        warnings,
    })
}

fn etcd_container<'a>(pod: &'a PodSpec, name: Option<&str>) -> Result<&'a Container, String> {
    let named = |name| pod.containers.iter().find(|container| container.name == name);
    let found = match (name, pod.containers.as_slice()) {
        (Some(name), _) => named(name),
        (None, [only]) => Some(only),
        (None, _) => named("etcd"),
    };
    found.ok_or_else(|| {
        let names: Vec<_> =
            pod.containers.iter().map(|container| container.name.as_str()).collect();
        format!(
            "container {} not found: create a new EtcdRestore with spec.statefulSet.container set \
             to one of {}",
            name.unwrap_or("etcd"),
            names.join(", ")
        )
    })
}

/// The version at the start of an image's tag, as in `etcd:v3.5.21` or `etcd:3.5.21-debian-12-r0`.
fn image_version(image: &str) -> Option<String> {
    let (_, tag) = image.split('@').next()?.rsplit('/').next()?.split_once(':')?;
    let version = tag.trim_start_matches('v').split(['-', '_']).next()?;
    let parts = version.split('.').map(|part| part.parse::<u32>().ok());
    matches!(parts.collect::<Option<Vec<_>>>()?.as_slice(), [3, _, _]).then(|| version.to_owned())
}

/// The member names in `--initial-cluster`, if it is set and known.
fn initial_names(launch: &Launch) -> Option<BTreeSet<String>> {
    let cluster = launch.effective("initial-cluster").ok()??;
    let entries = cluster.split(',').filter_map(|entry| entry.split_once('='));
    let names: BTreeSet<_> = entries.map(|(name, _)| name.trim().to_owned()).collect();
    (!names.is_empty()).then_some(names)
}

/// What the pods do without data. The token counts only if it gives each pod the ID of its member.
fn empty_start(launches: &[Launch], members: &[TargetMember]) -> EmptyStart {
    let token = |(launch, member): (&Launch, &TargetMember)| {
        let cluster = launch.effective("initial-cluster").ok()??;
        let entries = cluster.split(',').filter_map(|entry| entry.trim().split_once('='));
        let urls = entries.filter(|(name, _)| *name == member.name).map(|(_, url)| url);
        let is_listed =
            urls.collect::<BTreeSet<_>>() == member.peer_urls.iter().map(String::as_str).collect();
        let discovers = DISCOVERY_FLAGS.iter().any(|flag| launch.declared(flag) != Ok(None));
        let token = launch.effective("initial-cluster-token").ok()?;
        (is_listed && !discovers).then(|| token.unwrap_or_else(|| DEFAULT_TOKEN.to_owned()))
    };
    let mut tokens: BTreeSet<_> = launches.iter().zip(members).map(token).collect();
    match tokens.pop_first().flatten() {
        Some(token) if tokens.is_empty() => EmptyStart::Token(token),
        _ if launches.iter().all(only_joins) => EmptyStart::Joins,
        _ => EmptyStart::Unknown,
    }
}

fn only_joins(launch: &Launch) -> bool {
    launch.effective("initial-cluster-state").is_ok_and(|it| it.as_deref() == Some("existing"))
}

/// The number of members. `overridden` is the length of `spec.overrides.members`.
fn member_count(
    spec: &StatefulSetSpec,
    launch: &Launch,
    overridden: usize,
    warnings: &mut Vec<String>,
) -> Result<usize, Refusal> {
    let replicas = usize::try_from(spec.replicas.unwrap_or(1)).unwrap_or(0);
    let listed = initial_names(launch).map(|names| names.len());
    let is_standalone = DISCOVERY_FLAGS
        .iter()
        .chain(&["initial-cluster"])
        .all(|flag| launch.effective(flag) == Ok(None));
    let count = match (overridden, listed) {
        (0, Some(listed)) if listed < replicas => {
            return Err(Refusal::needs_overrides(format!(
                "the StatefulSet has {}, but its initial cluster lists {listed}: \
                 correct one of them, or {SET_MEMBERS}",
                rekindle_os::text::count(replicas, "replica")
            )));
        }
        (0, Some(listed)) => listed,
        (0, None) => replicas.max(usize::from(is_standalone)),
        _ if replicas == 0 || overridden == replicas => overridden,
        _ if overridden > replicas && listed == Some(overridden) => overridden,
        _ => {
            return Err(Refusal::needs_overrides(format!(
                "spec.overrides.members lists {}, but the StatefulSet has {}: create a new \
                 EtcdRestore with one member for each pod, in the order of the pods",
                rekindle_os::text::count(overridden, "member"),
                rekindle_os::text::count(replicas, "replica")
            )));
        }
    };
    if count == 0 {
        return Err(Refusal::needs_overrides(format!(
            "cannot resolve the number of members: the StatefulSet has no replicas and no known \
             initial cluster; scale it up, or {SET_MEMBERS}"
        )));
    }
    if count > MEMBERS_MAX {
        return Err(
            format!("too many members: {count}; at most {MEMBERS_MAX} can be restored").into()
        );
    }
    if count != replicas {
        warnings.push(format!("The StatefulSet will be scaled from {replicas} to {count}."));
    }
    if count > 1 && is_standalone {
        warnings.push(format!(
            "The pod template has no initial cluster. The {count} pods will form one cluster."
        ));
    }
    Ok(count)
}

fn members(
    launches: &[Launch],
    overrides: &[MemberOverride],
) -> Result<Vec<TargetMember>, Refusal> {
    let mut members = Vec::new();
    for (index, launch) in launches.iter().enumerate() {
        let given = overrides.get(index);
        let (name, peer_urls) = match given {
            Some(given) => (given.name.clone(), given.peer_urls.clone()),
            None => identity(launch).map_err(|reason| {
                Refusal::needs_overrides(format!(
                    "cannot resolve the member of pod {}: {reason}; {SET_MEMBERS}",
                    launch.pod
                ))
            })?,
        };
        let is_named = |launch: &Launch| match launch.effective("name") {
            Ok(Some(own)) => own == name,
            _ => launch.pod == name,
        };
        if given.is_some()
            && !is_named(launch)
            && let Some(other) = launches.iter().find(|other| is_named(other))
        {
            return Err(Refusal::needs_overrides(format!(
                "member {name} belongs to pod {}, not {}: create a new EtcdRestore with \
                 spec.overrides.members in the order of the pods",
                other.pod, launch.pod
            )));
        }
        let given_url = given.and_then(|given| given.client_url.clone());
        if let Some(url) = given_url.as_deref().filter(|url| parse_url(url).is_none()) {
            return Err(Refusal::needs_overrides(format!(
                "invalid clientURL {url:?} in spec.overrides.members: {URL_FORM}"
            )));
        }
        let client_url = given_url.or_else(|| own_client_url(launch, launches));
        let (client_scheme, client_port) = client_listener(launch, client_url.as_deref());
        members.push(TargetMember {
            pod: launch.pod.clone(),
            name,
            peer_urls,
            client_url,
            client_scheme,
            client_port,
            volumes: Vec::new(),
        });
    }
    check_members(&members)
        .map_err(|reason| Refusal::needs_overrides(format!("{reason}; {SET_MEMBERS}")))?;
    Ok(members)
}

/// The name and the peer URLs of a pod's member.
fn identity(launch: &Launch) -> Result<(String, Vec<String>), String> {
    let name = launch.effective("name")?.unwrap_or_else(|| DEFAULT_NAME.to_owned());
    let urls = launch.effective("initial-advertise-peer-urls")?;
    if initial_names(launch).is_some_and(|names| !names.contains(&name)) {
        return Err(format!("its name {name} is not in the initial cluster"));
    }
    Ok((name, split_urls(urls.as_deref().unwrap_or(DEFAULT_PEER_URL))))
}

fn check_members(members: &[TargetMember]) -> Result<(), String> {
    let (mut names, mut urls) = (BTreeSet::new(), BTreeSet::new());
    for TargetMember { name, peer_urls, .. } in members {
        if name.is_empty() || name.contains([',', '=']) {
            return Err(format!("invalid member name {name:?}"));
        }
        if !names.insert(name) {
            return Err(format!("duplicate member name {name}"));
        }
        if peer_urls.is_empty() {
            return Err(format!("member {name} has no peer URL"));
        }
        for url in peer_urls {
            if parse_url(url).is_none() {
                return Err(format!("invalid peer URL {url:?}: {URL_FORM}"));
            }
            if !urls.insert(url) {
                return Err(format!("duplicate peer URL {url}"));
            }
        }
    }
    Ok(())
}

const URL_FORM: &str = "expected http://HOST:PORT or https://HOST:PORT";

/// Parses a URL in etcd's flags. The host may be unresolved.
fn parse_url(text: &str) -> Option<EtcdUrl<'_>> {
    let url = EtcdUrl::parse(text)?;
    (!url.host.is_empty() && !url.host.contains([',', '/', '@', ' '])).then_some(url)
}

fn split_urls(list: &str) -> Vec<String> {
    list.split(',').map(str::trim).filter(|url| !url.is_empty()).map(str::to_owned).collect()
}

/// The URLs of a flag, with their unresolved parts.
fn urls_of(launch: &Launch, flag: &str) -> Vec<String> {
    split_urls(&launch.text(flag).ok().flatten().unwrap_or_default())
}

/// The first advertised client URL at which another pod reaches this member and no other.
fn own_client_url(launch: &Launch, launches: &[Launch]) -> Option<String> {
    let advertised = |launch: &Launch| urls_of(launch, "advertise-client-urls");
    advertised(launch).into_iter().find(|text| {
        // A pod's bare name has no DNS record.
        let is_reachable = parse_url(text)
            .is_some_and(|url| !url.is_loopback() && !url.is_wildcard() && url.host != launch.pod);
        let users = launches.iter().filter(|other| advertised(other).contains(text));
        is_reachable && !is_unresolved(text) && users.count() == 1
    })
}

/// The scheme and the port for a client that connects to the pod's IP address.
fn client_listener(launch: &Launch, client_url: Option<&str>) -> (String, u16) {
    let (listened, advertised) =
        (urls_of(launch, "listen-client-urls"), urls_of(launch, "advertise-client-urls"));
    let urls = listened.iter().map(String::as_str).chain(client_url);
    let urls = urls.chain(advertised.iter().map(String::as_str)).filter_map(parse_url);
    let url = urls.min_by_key(EtcdUrl::is_loopback);
    url.map_or(("http".to_owned(), DEFAULT_CLIENT_PORT), |url| (url.scheme.to_owned(), url.port))
}

fn data_dir_of(launch: &Launch) -> launch::Setting {
    let default = launch.is_bitnami.then(|| BITNAMI_DATA_DIR.to_owned());
    Ok(launch.effective("data-dir")?.or(default))
}

/// A separate WAL directory is rare, so one that the template cannot show gets only a warning.
fn wal_dir_of(launch: &Launch) -> launch::Setting {
    launch.declared("wal-dir")
}

/// Resolves a directory that is the same in all pods. `given` is the override named `field`.
fn directory(
    launches: &[Launch],
    field: &str,
    given: Option<&str>,
    read: fn(&Launch) -> launch::Setting,
) -> Result<Option<String>, Refusal> {
    let known: BTreeSet<_> = launches.iter().filter_map(|launch| read(launch).ok()).collect();
    if known.len() > 1 {
        return Err(format!(
            "the pods differ in their {field}: use one path in all pods, and subPathExpr for a \
             directory that is named after the pod"
        )
        .into());
    }
    let refusal = |reason: String| {
        Refusal::needs_overrides(format!(
            "cannot resolve {field}: {reason}; create a new EtcdRestore with spec.overrides.{field}"
        ))
    };
    let path = match (given, launches.first()) {
        (None, Some(launch)) => read(launch).map_err(refusal)?,
        _ => given.map(str::to_owned),
    };
    let Some(path) = path else { return Ok(None) };
    let components = || Path::new(&path).components();
    if !path.starts_with('/') || components().any(|part| part == Component::ParentDir) {
        return Err(refusal(format!("{path:?} is not an absolute path without `..`")));
    }
    Ok(Some(components().collect::<PathBuf>().to_string_lossy().into_owned()))
}

/// The mount that holds the directory `path`, whose override is named `field`.
fn volume(
    spec: &StatefulSetSpec,
    container: &Container,
    launch: &Launch,
    field: &str,
    path: &Path,
) -> Result<MemberVolume, Refusal> {
    let mounts = || container.volume_mounts.iter().flatten();
    let member_dir = path.join("member");
    if let Some(inner) =
        mounts().find(|mount| Path::new(&mount.mount_path).starts_with(&member_dir))
    {
        return Err(format!(
            "a volume is mounted inside the data directory, at {}: mount it elsewhere",
            inner.mount_path
        )
        .into());
    }
    let templates = || spec.volume_claim_templates.iter().flatten();
    let mount = mounts()
        .filter(|mount| path.starts_with(&mount.mount_path))
        .max_by_key(|mount| Path::new(&mount.mount_path).components().count())
        .filter(|mount| templates().any(|claim| claim.metadata.name.as_ref() == Some(&mount.name)))
        .ok_or_else(|| {
            Refusal::needs_overrides(format!(
                "{} is not on a volumeClaimTemplate: give each pod a persistent volume there, or \
                 create a new EtcdRestore with spec.overrides.{field} if etcd uses another \
                 directory",
                path.display()
            ))
        })?;
    let sub_path = match mount.sub_path_expr.as_deref().filter(|text| !text.is_empty()) {
        Some(text) => Some(launch.expand(text).ok_or_else(|| {
            format!("cannot resolve subPathExpr {text}: use subPath in the mount {}", mount.name)
        })?),
        None => mount.sub_path.clone().filter(|text| !text.is_empty()),
    };
    Ok(MemberVolume {
        template: mount.name.clone(),
        claim: format!("{}-{}", mount.name, launch.pod),
        mount_path: mount.mount_path.clone(),
        sub_path,
    })
}
