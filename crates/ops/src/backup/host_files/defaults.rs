//! Chooses the files to save.

use super::collect::{Selection, has_size_of_settings};
use super::exclude::{Exclusions, host_configs};
use super::needs::{Importance, Needs, UNIT_DIRECTORIES};
use crate::local_etcd::{
    DISTRIBUTIONS, LocalEtcd, Selector, Supervisor, discover, distributions_on_host,
};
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
/// OpenShift keeps each past revision of its static pods here, as `NAME-pod-REVISION`.
const STATIC_POD_RESOURCES: &str = "/etc/kubernetes/static-pod-resources";

/// The paths that a distribution's restore needs, each with the reason.
pub(super) type RequiredFiles = Vec<(&'static str, &'static str)>;

/// Selects `paths`. The needed files among them are saved first.
pub(super) fn listed_files(context: &Context, paths: &[String], needs: &Needs) -> Selection {
    let is_listed = |file: &&PathBuf| paths.iter().any(|path| file.starts_with(path));
    let needed = needs.at_least(Importance::Renewable).map(|(file, _)| file).filter(is_listed);
    let mut exclusions = Exclusions::new(context);
    exclusions.logs = needs.outputs.iter().filter_map(|it| fs::canonicalize(it).ok()).collect();
    Selection { needed: needed.filter_map(text).collect(), exclusions, ..Selection::of(paths) }
}

/// Selects the standard files, and all that the manifests, units and kubeconfigs name.
pub(super) fn default_files(
    context: &Context,
    etcd: Option<&LocalEtcd>,
    needs: &Needs,
) -> (Selection, RequiredFiles) {
    let (paths, required) = standard_files(context, etcd);
    let mut selection = listed_files(context, &paths, needs);
    selection.exclusions.old_revisions = superseded_revisions(Path::new(STATIC_POD_RESOURCES));
    let named = needs.at_least(Importance::Renewable).map(|(file, _)| file.clone());
    // The agent of a rebuilt host cannot start without the storage's CA.
    let of_storage = host_configs(context)
        .flat_map(|(_, config)| Vec::from_iter(config.stores().filter_map(|it| it.ca.clone())));
    let of_etcd = etcd.into_iter().flat_map(LocalEtcd::files);
    let needed = named
        .chain(of_etcd.chain(of_storage).filter(|file| file.is_file()))
        .chain(required.iter().map(|(path, _)| PathBuf::from(path)));
    selection.needed = needed.filter(|file| file.is_absolute()).filter_map(text).collect();
    let used = needs.files.keys().filter(|file| file.is_file()).chain(&needs.directories);
    selection.used = used.filter(|path| has_size_of_settings(path)).filter_map(text).collect();
    (selection, required)
}

fn text(path: impl AsRef<Path>) -> Option<String> {
    path.as_ref().to_str().map(str::to_owned)
}

/// The files of the distributions on this host and of its etcd, which need not be running.
fn standard_files(context: &Context, etcd: Option<&LocalEtcd>) -> (Vec<String>, RequiredFiles) {
    let distributions = distributions_on_host();
    let required: Vec<_> =
        distributions.iter().flat_map(|found| found.required_files).copied().collect();
    let listed = distributions.iter().flat_map(|found| found.host_files).copied();
    let mut paths = BTreeSet::from(COMMON_PATHS.map(PathBuf::from));
    paths.extend(at_rest_config().map(PathBuf::from));
    paths.retain(|path| fs::symlink_metadata(path).is_ok());
    // These stay selected if they are inaccessible, so that the save reports them.
    let specific = listed.map(PathBuf::from).chain(etcd.into_iter().flat_map(etcd_files));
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
    (paths.into_iter().filter_map(text).collect(), required)
}

/// Whether this host has files of etcd or Kubernetes to save.
pub(crate) fn has_etcd_files(context: &Context) -> bool {
    let (paths, _) = standard_files(context, find_etcd(context).as_ref());
    paths.iter().any(|path| !path.starts_with("/etc/rekindle/"))
}

/// Whether a parent directory of `path` is not searchable.
fn is_inaccessible(path: &Path) -> bool {
    fs::symlink_metadata(path).is_err_and(|error| error.kind() == ErrorKind::PermissionDenied)
}

/// Finds this host's etcd, and warns if that fails.
pub(super) fn find_etcd(context: &Context) -> Option<LocalEtcd> {
    discover(context, Selector::default()).unwrap_or_else(|failure| {
        context.warn(format!(
            "etcd's own settings and certificates may be missing from the saved files: {}",
            failure.message
        ));
        None
    })
}

/// The settings, certificates, unit and drop-ins of this host's etcd.
fn etcd_files(etcd: &LocalEtcd) -> Vec<PathBuf> {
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
fn superseded_revisions(resources: &Path) -> BTreeSet<PathBuf> {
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
    use crate::backup::host_files::collect::collect;

    #[test]
    fn saves_only_the_newest_revision_of_each_static_pod() {
        let directory = tempfile::tempdir().unwrap();
        for name in ["etcd-certs", "etcd-pod-9", "etcd-pod-10", "kube-apiserver-pod-2"] {
            fs::create_dir(directory.path().join(name)).unwrap();
        }
        let requested = [directory.path().display().to_string()];
        let mut selection = Selection::of(&requested);
        selection.exclusions.old_revisions = superseded_revisions(directory.path());
        let found = collect("h", &selection);
        let entries = found.files.entries.iter().skip(1);
        let names: Vec<_> = entries.filter_map(|entry| entry.path.rsplit('/').next()).collect();
        assert_eq!(names, ["etcd-certs", "etcd-pod-10", "kube-apiserver-pod-2"]);
    }
}
