//! Chooses the files to save if the user names none.

use crate::local_etcd::{DISTRIBUTIONS, Selector, Supervisor, discover, distributions_on_host};
use crate::runtime::context::Context;
use rekindle_config::risks::at_rest_config;
use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

/// Paths that help to rebuild a host of any layout.
const COMMON_PATHS: [&str; 11] = [
    "/etc/default/etcd",
    "/etc/etcd",
    "/etc/etcd.env",
    "/etc/kubernetes",
    "/etc/rekindle/config.yaml",
    "/etc/systemd/system/etcd.service",
    "/etc/systemd/system/kubelet.service.d",
    "/usr/lib/systemd/system/kubelet.service.d",
    "/var/lib/kubelet/config.yaml",
    // Without it, kubeadm 1.34 cannot load the node's configuration.
    "/var/lib/kubelet/instance-config.yaml",
    "/var/lib/kubelet/kubeadm-flags.env",
];
/// Directories of unit files, in systemd's order of precedence.
const UNIT_DIRECTORIES: [&str; 4] = [
    "/etc/systemd/system",
    "/usr/local/lib/systemd/system",
    "/usr/lib/systemd/system",
    "/lib/systemd/system",
];
/// OpenShift keeps each past revision of its static pods here, as `NAME-pod-REVISION`.
const STATIC_POD_RESOURCES: &str = "/etc/kubernetes/static-pod-resources";

/// The default selection of files on this host.
#[derive(Debug, Default)]
pub(super) struct DefaultFiles {
    /// The paths to save.
    pub paths: Vec<String>,
    /// Directories inside `paths` that are left out.
    pub excluded: Vec<PathBuf>,
    /// The paths that a restore needs, each with the reason.
    pub required: Vec<(&'static str, &'static str)>,
}

/// Selects the files of the distributions on this host and of its etcd, which need not be running.
pub(super) fn default_files(context: &Context) -> DefaultFiles {
    let distributions = distributions_on_host();
    let required: Vec<_> =
        distributions.iter().flat_map(|found| found.required_files).copied().collect();
    let listed = distributions.iter().flat_map(|found| found.host_files).copied();
    let mut paths = BTreeSet::from(COMMON_PATHS.map(PathBuf::from));
    paths.extend(at_rest_config().map(PathBuf::from));
    paths.retain(|path| fs::symlink_metadata(path).is_ok());
    // These stay selected if they are inaccessible, so that the save reports them.
    let specific = listed.map(PathBuf::from).chain(etcd_files(context));
    paths.extend(specific.filter(|path| is_inaccessible(path) || path.symlink_metadata().is_ok()));
    for unknown in DISTRIBUTIONS.iter().filter(|known| !distributions.contains(known)) {
        for (path, why) in unknown.required_files.iter().filter(|it| is_inaccessible(it.0.as_ref()))
        {
            context.warn(format!(
                "cannot check for {path}: permission denied. If this host runs {}, run the \
                 command as root, because {why}",
                unknown.name
            ));
        }
    }
    paths.extend(required.iter().map(|(path, _)| PathBuf::from(path)));
    DefaultFiles {
        paths: paths.into_iter().filter_map(|path| path.to_str().map(str::to_owned)).collect(),
        excluded: superseded_revisions(Path::new(STATIC_POD_RESOURCES)),
        required,
    }
}

/// Whether this host has files of etcd or Kubernetes to save.
pub(crate) fn has_etcd_files(context: &Context) -> bool {
    default_files(context).paths.iter().any(|path| !path.starts_with("/etc/rekindle/"))
}

/// Whether a parent directory of `path` is not searchable.
fn is_inaccessible(path: &Path) -> bool {
    fs::symlink_metadata(path).is_err_and(|error| error.kind() == ErrorKind::PermissionDenied)
}

/// The settings, certificates, unit and drop-ins of this host's etcd.
fn etcd_files(context: &Context) -> Vec<PathBuf> {
    let etcd = discover(context, Selector::default()).unwrap_or_else(|failure| {
        context.warn(format!(
            "etcd's own settings and certificates may be missing from the saved files: {}",
            failure.message
        ));
        None
    });
    let Some(etcd) = etcd else { return Vec::new() };
    let mut files = etcd.files();
    if let Some(procedure) = etcd.distribution.procedure {
        let (listed, data_dir) = (etcd.distribution.host_files, etcd.path_flag("data-dir"));
        files
            .extend(listed.iter().filter_map(|path| procedure.relocate(path, data_dir.as_deref())));
    }
    if let Supervisor::Systemd { unit } = &etcd.supervisor {
        let named =
            |name: String| UNIT_DIRECTORIES.map(|directory| Path::new(directory).join(&name));
        // An instance such as `etcd@main.service` may use its template's files.
        let template = unit.split_once('@').map(|(prefix, _)| format!("{prefix}@.service"));
        for name in std::iter::once(unit.clone()).chain(template) {
            files.extend(named(format!("{name}.d")));
            files.extend(named(name).into_iter().find(|path| path.exists()));
        }
    }
    files.retain(|path| path.is_absolute());
    files
}

/// The revisions of each static pod in `resources` other than its newest. Together they could exceed
/// the size limit, and OpenShift's restore script expects one revision of each pod.
fn superseded_revisions(resources: &Path) -> Vec<PathBuf> {
    let mut pods: BTreeMap<String, BTreeMap<u64, PathBuf>> = BTreeMap::new();
    let entries = fs::canonicalize(resources).and_then(fs::read_dir);
    for entry in entries.into_iter().flatten().flatten() {
        let name = entry.file_name().to_string_lossy().into_owned();
        if let Some((pod, revision)) = name.rsplit_once("-pod-")
            && let Ok(revision) = revision.parse()
        {
            pods.entry(pod.to_owned()).or_default().insert(revision, entry.path());
        }
    }
    pods.into_values().flat_map(|revisions| revisions.into_values().rev().skip(1)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::backup::host_files::collect::collect_except;

    #[test]
    fn saves_only_the_newest_revision_of_each_static_pod() {
        let directory = tempfile::tempdir().unwrap();
        for name in ["etcd-certs", "etcd-pod-9", "etcd-pod-10", "kube-apiserver-pod-2"] {
            fs::create_dir(directory.path().join(name)).unwrap();
        }
        let requested = [directory.path().display().to_string()];
        let excluded = superseded_revisions(directory.path());
        let found = collect_except("h", &requested, &excluded).unwrap();
        let entries = found.files.entries.iter().skip(1);
        let names: Vec<_> = entries.filter_map(|entry| entry.path.rsplit('/').next()).collect();
        assert_eq!(names, ["etcd-certs", "etcd-pod-10", "kube-apiserver-pod-2"]);
    }
}
