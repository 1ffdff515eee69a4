//! Finds the binary that etcd's static pod runs, in the root directory of its container.
//!
//! A scheduled pod can copy the static pod's name, labels, annotations, image name, command and
//! volumes, so none of them is evidence. It cannot choose these:
//!
//! - The place of its root directory. Only containerd's own state directory is searched.
//! - Its UID, which the kubelet puts in the container's cgroup path. The API server assigns UUIDs,
//!   with dashes. The kubelet gives a static pod a hash, without dashes.
//!
//! Among the static pods, which only root can define, the manifest's command selects the member.

use super::host::Host;
use super::manifest::Manifest;
use super::manifest::pod::{ResolvedContainer, has_reference};
use rekindle_config::etcd_flags::is_etcd;
use rekindle_os::exec::is_executable;
use serde::Deserialize;
use std::fs;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

#[cfg(test)]
mod tests;
pub(super) mod volumes;

const MOUNT_TABLE: &str = "/proc/self/mountinfo";
/// containerd's directories with one bundle for each container of Kubernetes: the default, and RKE2's.
const BUNDLE_DIRECTORIES: [&str; 2] = [
    "/run/containerd/io.containerd.runtime.v2.task/k8s.io",
    "/run/k3s/containerd/io.containerd.runtime.v2.task/k8s.io",
];
/// Number of hexadecimal digits in the UID of a static pod.
const STATIC_UID_DIGITS: usize = 32;

/// The path on this host of the binary that the pod of `manifest` runs. The error explains why it
/// cannot be identified.
pub(crate) fn static_pod_binary(manifest: &Manifest) -> Result<PathBuf, String> {
    find_binary(&Host::local(), manifest)
}

fn find_binary(host: &Host, manifest: &Manifest) -> Result<PathBuf, String> {
    // The table of a busy node can exceed the size limit of `Host::read`.
    let table = fs::read(host.locate(MOUNT_TABLE))
        .map_err(|error| format!("cannot read {MOUNT_TABLE}: {error}"))?;
    let table = String::from_utf8_lossy(&table);
    let mut roots: Vec<_> = table.lines().filter_map(ContainerRoot::parse).collect();
    roots.sort();
    roots.dedup();
    if roots.is_empty() {
        return Err("no container of containerd is visible in /run/containerd".to_owned());
    }
    let mut members = Vec::new();
    for root in roots {
        let spec = root.read_spec(host)?;
        let spec = spec.filter(|spec| spec.is_in_static_pod() && spec.runs(&manifest.etcd));
        members.extend(spec.map(|spec| (root, spec)));
    }
    let path = manifest.path.display();
    match members.as_slice() {
        [(root, spec)] => root.find_program(host, spec),
        [] => Err(format!("no running static pod matches {path}")),
        _ => Err(format!("{} containers run the command in {path}", members.len())),
    }
}

/// The mounted root directory of a container.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct ContainerRoot<'a> {
    path: &'a Path,
    /// The overlay's directory with the files that were written since the container started.
    writable_layer: Option<&'a Path>,
}

impl<'a> ContainerRoot<'a> {
    /// Parses a line of the mount table (proc_pid_mountinfo(5)). `None` for any other mount.
    fn parse(line: &'a str) -> Option<Self> {
        let path = Path::new(line.split(' ').nth(4)?);
        let bundles = path.parent()?.parent()?.to_str()?;
        let mut options = line.rsplit(' ').next()?.split(',');
        let writable_layer = options.find_map(|option| option.strip_prefix("upperdir="));
        (path.ends_with("rootfs") && BUNDLE_DIRECTORIES.contains(&bundles))
            .then(|| Self { path, writable_layer: writable_layer.map(Path::new) })
    }

    /// `None` if the container is being created or removed.
    fn read_spec(&self, host: &Host) -> Result<Option<RuntimeSpec>, String> {
        let path = self.path.with_file_name("config.json");
        match fs::read(host.locate(&path)) {
            Ok(bytes) => Ok(serde_json::from_slice(&bytes).ok()),
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
            Err(error) => Err(format!("cannot read {}: {error}", path.display())),
        }
    }

    /// Resolves the container's program as its runtime did. Links cannot lead out of the container.
    fn find_program(&self, host: &Host, spec: &RuntimeSpec) -> Result<PathBuf, String> {
        let container = Host::mounted_at(&host.locate(self.path));
        for candidate in spec.program_candidates() {
            if spec.mounts.iter().any(|mount| candidate.starts_with(&mount.destination)) {
                return Err(format!("{} is on a volume of the pod", candidate.display()));
            }
            let found = container.follow_links(&candidate).filter(|path| is_executable(path));
            let Some(found) = found else { continue };
            let inside = found.strip_prefix(&container.root).unwrap_or(&found);
            if self.writable_layer.is_some_and(|layer| host.exists(layer.join(inside))) {
                return Err(format!("{} was modified in the container", candidate.display()));
            }
            return Ok(found);
        }
        Err(format!("etcd's binary is missing in {}", self.path.display()))
    }
}

/// The needed fields of a container's `config.json`, from the OCI runtime specification.
#[derive(Deserialize)]
struct RuntimeSpec {
    process: SpecProcess,
    #[serde(default)]
    mounts: Vec<SpecMount>,
    linux: SpecLinux,
}

#[derive(Deserialize)]
struct SpecProcess {
    args: Vec<String>,
    #[serde(default)]
    env: Vec<String>,
    cwd: PathBuf,
}

#[derive(Deserialize)]
struct SpecMount {
    destination: PathBuf,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct SpecLinux {
    /// `/kubepods/QOS/podUID/ID` or, with systemd's driver, `kubepods-QOS-podUID.slice:RUNTIME:ID`,
    /// where the dashes of a UID become underscores.
    cgroups_path: String,
}

impl RuntimeSpec {
    fn is_in_static_pod(&self) -> bool {
        let path = &self.linux.cgroups_path;
        let uid = match path.split_once(".slice:") {
            Some((slice, _)) => slice.rsplit_once("-pod"),
            None => path.rsplit_once('/').and_then(|(pod, _)| pod.rsplit_once("/pod")),
        };
        uid.is_some_and(|(_, uid)| {
            uid.len() == STATIC_UID_DIGITS && uid.bytes().all(|digit| digit.is_ascii_hexdigit())
        })
    }

    /// Whether the program is etcd, with the manifest's arguments and variables.
    fn runs(&self, etcd: &ResolvedContainer) -> bool {
        let SpecProcess { args, env, .. } = &self.process;
        // The image's entrypoint precedes the arguments of a manifest without a command.
        let Some(start) = args.len().checked_sub(etcd.argv.len()) else { return false };
        let is_same = |(word, actual): (&String, &String)| word == actual || has_reference(word);
        let is_set = |(name, value): (&String, &String)| {
            has_reference(value) || env.contains(&format!("{name}={value}"))
        };
        args.first().is_some_and(|program| is_etcd(program))
            && etcd.argv.iter().zip(&args[start..]).all(is_same)
            && etcd.variables.iter().all(is_set)
    }

    /// The paths in the container at which the runtime looks for the program, in order.
    fn program_candidates(&self) -> Vec<PathBuf> {
        let SpecProcess { args, env, cwd } = &self.process;
        let Some(program) = args.first() else { return Vec::new() };
        if program.contains('/') {
            return vec![cwd.join(program)];
        }
        let path = env.iter().rev().find_map(|variable| variable.strip_prefix("PATH="));
        let directories = path.unwrap_or_default().split(':');
        directories.map(|directory| cwd.join(directory).join(program)).collect()
    }
}
