//! The pod fields that determine how etcd or another component starts, interpreted as the kubelet does.

use rekindle_config::etcd_flags::{Flags, flags_from_args, flags_from_env, is_etcd};
use rekindle_launch::{EnvValue, Word};
use serde::Deserialize;
use serde::de::IgnoredAny;
use std::collections::BTreeMap;
use std::path::{Component, Path, PathBuf};

/// The manifest of a static pod.
#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Pod {
    #[serde(default)]
    pub(super) kind: String,
    /// The pod's identity.
    pub metadata: Option<Metadata>,
    spec: PodSpec,
}

/// The identity of a pod.
#[derive(Deserialize)]
pub struct Metadata {
    /// The name, to which the kubelet appends the node's.
    pub name: Option<String>,
    /// `None` means `default`.
    pub namespace: Option<String>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct PodSpec {
    containers: Vec<Container>,
    init_containers: Option<Vec<IgnoredAny>>,
    #[serde(default)]
    volumes: Vec<Volume>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Container {
    #[serde(default)]
    name: String,
    image: Option<String>,
    #[serde(default)]
    command: Vec<String>,
    #[serde(default)]
    args: Vec<String>,
    working_dir: Option<PathBuf>,
    #[serde(default)]
    env: Vec<EnvVar>,
    #[serde(default)]
    env_from: Vec<IgnoredAny>,
    #[serde(default)]
    volume_mounts: Vec<VolumeMount>,
    readiness_probe: Option<Probe>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Probe {
    http_get: Option<HttpGet>,
}

/// The request of an HTTP probe.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(default)]
pub struct HttpGet {
    /// `None` means the pod's address.
    pub host: Option<String>,
    /// `HTTP` or `HTTPS`.
    pub scheme: Option<String>,
    /// A number, or the name of a container port.
    pub port: serde_json::Value,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct EnvVar {
    name: String,
    value: Option<String>,
    value_from: Option<IgnoredAny>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct VolumeMount {
    name: String,
    mount_path: PathBuf,
    sub_path: Option<String>,
    sub_path_expr: Option<String>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Volume {
    name: String,
    host_path: Option<HostPath>,
}

#[derive(Deserialize)]
pub(crate) struct HostPath {
    pub path: PathBuf,
    /// What the kubelet requires at the path, such as `File`.
    #[serde(rename = "type")]
    pub kind: Option<String>,
}

/// A container, as the kubelet would start it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ResolvedContainer {
    /// The container's name in the pod.
    pub name: String,
    /// The image, such as `registry.k8s.io/etcd:3.6.5-0`.
    pub image: Option<String>,
    /// The expanded command line.
    pub argv: Vec<String>,
    /// The expanded environment.
    pub variables: BTreeMap<String, String>,
    /// etcd's `--config-file`, as a path in the container.
    pub config_file: Option<String>,
    /// etcd's flags, from the command line and the environment. A value that only the running pod knows remains as `$(NAME)`.
    pub flags: Flags,
    /// The flags that the environment sets.
    pub from_env: Flags,
    /// The reason why the command line and environment do not determine etcd's settings, if any.
    pub opaque_reason: Option<String>,
    /// The reason why a flag missing from `flags` may still be set at run time, if any.
    pub incomplete_reason: Option<&'static str>,
    /// Whether other containers of the pod run before this one.
    pub has_init_containers: bool,
    /// The readiness probe, if it uses HTTP.
    pub readiness_probe: Option<HttpGet>,
    working_dir: Option<PathBuf>,
    /// Volume mounts as (container path, host path if known), deepest container path first.
    pub mounts: Vec<(PathBuf, Option<PathBuf>)>,
}

impl Pod {
    /// Parses a manifest. `None` if it is not that of a pod.
    pub fn parse(yaml: &str) -> Option<Self> {
        serde_saphyr::from_str(yaml).ok()
    }

    /// Resolves the etcd container. The error explains why the pod has no single etcd container.
    pub(super) fn resolve_etcd(&self) -> Result<ResolvedContainer, &'static str> {
        self.resolve(self.etcd_container()?)
    }

    /// Resolves the container of a component such as `kube-apiserver`: the one with that name, else
    /// the one that runs that program, else the only one.
    pub fn resolve_component(&self, name: &str) -> Option<ResolvedContainer> {
        let all = &self.spec.containers;
        let runs_it = |container: &&Container| {
            container.argv().next().is_some_and(|program| Path::new(program).ends_with(name))
        };
        let named = all.iter().find(|container| container.name == name);
        let only = all.first().filter(|_| all.len() == 1);
        self.resolve(named.or_else(|| all.iter().find(runs_it)).or(only)?).ok()
    }

    /// Resolves every container, whatever it runs. Init containers are left out.
    pub fn resolve_all(&self) -> impl Iterator<Item = ResolvedContainer> {
        self.spec.containers.iter().filter_map(|container| self.resolve(container).ok())
    }

    /// The pod's `hostPath` volumes.
    pub(crate) fn host_paths(&self) -> impl Iterator<Item = &HostPath> {
        self.spec.volumes.iter().filter_map(|volume| volume.host_path.as_ref())
    }

    fn resolve(&self, container: &Container) -> Result<ResolvedContainer, &'static str> {
        let expanded = rekindle_launch::Container::new(container.variables(), container.argv())
            .map_err(|_| "the container's variables and arguments are too large")?;
        let argv: Vec<_> = expanded.argv.iter().map(Word::text_with_references).collect();
        let mut variables = BTreeMap::new();
        for (name, value) in &expanded.environment {
            variables.insert(name.clone(), value.text_with_references());
        }
        // etcd ignores an empty variable.
        let set = variables.iter().filter(|(_, value)| !value.is_empty());
        let from_env = flags_from_env(set.map(|(name, value)| (name.as_str(), value.as_str())));
        let mut flags = from_env.clone();
        flags.extend(flags_from_args(argv.iter().map(String::as_str)));
        let mut opaque = container.indirection_reason(&argv);
        let config_file = flags.get("config-file").filter(|file| !file.is_empty()).cloned();
        if let Some(file) = &config_file {
            opaque = Some(format!("etcd reads all its settings from --config-file {file}"));
            flags.clear();
        }
        let incomplete = if !container.env_from.is_empty() {
            Some("the container's envFrom may set this flag")
        } else if container.command.is_empty() && !container.runs_etcd() {
            Some("the image's entrypoint may set this flag")
        } else {
            None
        };
        let mount =
            |mount: &VolumeMount| (mount.mount_path.clone(), self.mount_source(mount, &expanded));
        let mut mounts: Vec<_> = container.volume_mounts.iter().map(mount).collect();
        mounts.sort_by_key(|(inside, _)| std::cmp::Reverse(inside.components().count()));
        Ok(ResolvedContainer {
            has_init_containers: self.spec.init_containers.iter().flatten().next().is_some(),
            name: container.name.clone(),
            image: container.image.clone(),
            readiness_probe: container.readiness_probe.as_ref().and_then(|it| it.http_get.clone()),
            argv,
            variables,
            config_file,
            flags,
            from_env,
            opaque_reason: opaque,
            incomplete_reason: incomplete,
            working_dir: container.working_dir.clone(),
            mounts,
        })
    }

    fn etcd_container(&self) -> Result<&Container, &'static str> {
        let all = || self.spec.containers.iter();
        let named = all().find(|container| container.name == "etcd");
        let mut running = all().filter(|container| container.runs_etcd());
        match (named, running.next(), running.next()) {
            (Some(container), ..) | (None, Some(container), None) => Ok(container),
            (None, Some(_), Some(_)) => Err("several containers run etcd, and none is named etcd"),
            (None, None, _) => Err("no container in the pod runs etcd"),
        }
    }

    /// The host directory behind a mount; `None` unless the volume is a `hostPath` with a fixed
    /// path.
    fn mount_source(
        &self,
        mount: &VolumeMount,
        container: &rekindle_launch::Container,
    ) -> Option<PathBuf> {
        let volume = self.spec.volumes.iter().find(|volume| volume.name == mount.name)?;
        let expanded = mount
            .sub_path_expr
            .as_deref()
            .map(|text| container.expand(text).text_with_references());
        let below = expanded.or_else(|| mount.sub_path.clone()).unwrap_or_default();
        let root = &volume.host_path.as_ref()?.path;
        (root.is_absolute() && !has_reference(&below)).then(|| join(root, Path::new(&below)))
    }
}

impl Container {
    fn argv(&self) -> impl Iterator<Item = &str> {
        self.command.iter().chain(&self.args).map(String::as_str)
    }

    fn runs_etcd(&self) -> bool {
        let mut argv = self.argv();
        argv.next().is_some_and(is_etcd)
            && argv.next().is_none_or(|word| word.starts_with(['-', '$']))
    }

    fn variables(&self) -> impl Iterator<Item = (String, EnvValue)> {
        self.env.iter().map(|EnvVar { name, value, value_from }| {
            let value = match (value.as_deref().unwrap_or_default(), value_from) {
                ("", Some(_)) => EnvValue::Unknown,
                (text, _) => EnvValue::Template(text.to_owned()),
            };
            (name.clone(), value)
        })
    }

    /// The reason why the expanded `argv` is not simply etcd and its flags, if any.
    fn indirection_reason(&self, argv: &[String]) -> Option<String> {
        let arguments = match argv.split_first() {
            Some((program, arguments)) if is_etcd(program) => arguments,
            Some((program, _)) if !self.command.is_empty() || !program.starts_with('-') => {
                return Some(format!(
                    "the container runs {program} instead of running etcd directly"
                ));
            }
            _ => argv,
        };
        let mut expects_value = false;
        let is_no_flag = arguments.iter().any(|word| {
            let name = word.split('=').next().unwrap_or_default().trim_start_matches('-');
            let is_name = |c: char| c.is_ascii_alphanumeric() || "-_.".contains(c);
            let is_flag = word.starts_with('-') && !name.is_empty() && name.chars().all(is_name);
            let is_expected = is_flag || expects_value;
            expects_value = is_flag && !word.contains('=');
            !is_expected
        });
        is_no_flag.then(|| {
            "cannot parse etcd's command line: an argument is not a single flag".to_owned()
        })
    }
}

impl ResolvedContainer {
    /// The flags on the command line of any program, including those in a script for `sh -c`.
    pub fn command_flags(&self) -> Flags {
        let words = self.argv.iter().flat_map(|word| {
            let is_script = !word.starts_with('-');
            word.split(move |letter: char| is_script && letter.is_whitespace())
        });
        flags_from_args(words.filter(|word| !word.is_empty()))
    }

    pub(super) fn mounts_wal(&self) -> bool {
        self.mounts.iter().any(|(mount, _)| mount.ends_with("member/wal"))
    }

    /// Whether the container has volumes, and an absolute path is certainly on none of them.
    pub(in crate::local_etcd) fn is_outside_volumes(&self, path: &Path) -> bool {
        let is_related = |mount: &PathBuf| path.starts_with(mount) || mount.starts_with(path);
        // In many images, /var/run is a link to /run.
        let is_plain = path.is_absolute()
            && !path.starts_with("/var/run")
            && path.components().all(|part| part != Component::ParentDir);
        is_plain && !self.mounts.is_empty() && !self.mounts.iter().any(|(it, _)| is_related(it))
    }

    /// Maps a container path to the host. The error explains why the host path is unknown.
    pub(crate) fn host_path(&self, path: &Path) -> Result<PathBuf, String> {
        let shown = path.display();
        let inside = match &self.working_dir {
            _ if path.is_absolute() => path.to_owned(),
            Some(directory) => directory.join(path),
            None => {
                return Err(format!(
                    "path {shown} is relative to the image's working directory, which is unknown"
                ));
            }
        };
        if inside.components().any(|component| component == Component::ParentDir) {
            return Err(format!("path {shown} contains \"..\""));
        }
        if self.mounts.iter().any(|(mount, _)| mount.starts_with(inside.join("member"))) {
            return Err(format!("another volume is mounted inside {shown}"));
        }
        let mounted = self.mounts.iter().find_map(|(mount, host)| {
            let below = inside.strip_prefix(mount).ok()?;
            Some(host.as_ref().map(|host| join(host, below)))
        });
        match mounted {
            Some(Some(host)) => Ok(host),
            // A manifest without any mount only lists flags, and its paths are the host's.
            None if self.mounts.is_empty() => Ok(inside),
            Some(None) | None => {
                Err(format!("{shown} is not on a hostPath volume with a fixed path"))
            }
        }
    }
}

/// Joins without adding a trailing slash.
fn join(root: &Path, below: &Path) -> PathBuf {
    if below.as_os_str().is_empty() { root.to_owned() } else { root.join(below) }
}

/// Whether a value still has a `$(NAME)` after the expansion.
pub(in crate::local_etcd) fn has_reference(value: &str) -> bool {
    value.contains("$(")
}
