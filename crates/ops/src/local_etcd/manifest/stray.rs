//! Finds copies of control-plane manifests that the kubelet would run. The kubelet reads every file
//! in its directory whose name does not start with a dot, such as `etcd.yaml.bak`.

use super::MAX_MANIFEST_BYTES;
use rekindle_config::etcd_flags::{flags_from_args, is_etcd};
use rekindle_config::static_pod::current_manifest_path;
use serde_json::Value;
use std::path::{Path, PathBuf};

/// The control-plane components that are stopped together with etcd.
const COMPONENTS: [&str; 3] = ["kube-apiserver", "kube-controller-manager", "kube-scheduler"];
/// The endings of a component's regular manifest in kubeadm, OpenShift and kOps.
const REGULAR_ENDINGS: [&str; 3] = [".yaml", "-pod.yaml", ".manifest"];

/// The other files beside etcd's `manifest` that define the same etcd or a control-plane component.
/// A second etcd with its own pod name and data directory is not a stray.
pub fn stray_manifests(manifest: &Path) -> Vec<PathBuf> {
    let mut strays = stray_etcd_manifests(manifest);
    let copies = neighbors(manifest).filter(|(path, pod)| {
        let is_regular =
            |name| REGULAR_ENDINGS.iter().any(|it| path.ends_with([name, *it].concat()));
        COMPONENTS.into_iter().any(|name| pod.runs(name) && !is_regular(name))
    });
    strays.extend(copies.map(|(path, _)| path));
    strays.sort();
    strays.dedup();
    strays
}

/// The files of [`stray_manifests`] that define etcd. They keep it running when `manifest` is moved.
pub fn stray_etcd_manifests(manifest: &Path) -> Vec<PathBuf> {
    let own = PodSummary::read(&current_manifest_path(manifest));
    let copies = neighbors(manifest).filter(|(_, pod)| {
        let is_same = |own: &PodSummary| own.name == pod.name || own.data_dir() == pod.data_dir();
        pod.programs.iter().any(|name| is_etcd(name)) && own.as_ref().is_none_or(is_same)
    });
    copies.map(|(path, _)| path).collect()
}

fn neighbors(manifest: &Path) -> impl Iterator<Item = (PathBuf, PodSummary)> {
    let directory = manifest.parent().filter(|parent| *parent != Path::new(""));
    let entries = std::fs::read_dir(directory.unwrap_or(Path::new("."))).into_iter().flatten();
    entries
        .flatten()
        .filter(move |entry| Some(&*entry.file_name()) != manifest.file_name())
        .filter(|entry| !entry.file_name().as_encoded_bytes().starts_with(b"."))
        .filter_map(|entry| Some((entry.path(), PodSummary::read(&entry.path())?)))
}

/// The parts of a pod that identify what it runs.
struct PodSummary {
    name: Option<String>,
    /// The name and the executable of each container.
    programs: Vec<String>,
    arguments: Vec<String>,
}

impl PodSummary {
    fn read(path: &Path) -> Option<Self> {
        path.metadata().ok().filter(|it| it.is_file() && it.len() <= MAX_MANIFEST_BYTES)?;
        let pod: Value = serde_saphyr::from_str(&std::fs::read_to_string(path).ok()?).ok()?;
        let containers = pod["spec"]["containers"].as_array().filter(|_| pod["kind"] == "Pod")?;
        let text = |value: &Value| value.as_str().map(str::to_owned);
        let programs = containers.iter().flat_map(|it| [&it["name"], &it["command"][0]]);
        let lists = containers.iter().flat_map(|it| [&it["command"], &it["args"]]);
        Some(Self {
            name: text(&pod["metadata"]["name"]),
            programs: programs.filter_map(text).collect(),
            arguments: lists.filter_map(Value::as_array).flatten().filter_map(text).collect(),
        })
    }

    fn runs(&self, program: &str) -> bool {
        self.programs.iter().any(|own| Path::new(own).ends_with(program))
    }

    fn data_dir(&self) -> Option<String> {
        flags_from_args(self.arguments.iter().map(String::as_str)).remove("data-dir")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_copies_that_the_kubelet_would_run_are_strays() {
        let directory = tempfile::tempdir().unwrap();
        let mut want = Vec::new();
        for (file, name, command, is_stray) in [
            (".etcd.yaml.swp", "etcd", "etcd, --data-dir=/a", false),
            ("api.old", "kube-apiserver", "/bin/kube-apiserver", true),
            ("etcd-events.yaml", "etcd-events", "etcd, --data-dir=/b", false),
            ("etcd.yaml", "etcd", "etcd, --data-dir=/a", false),
            ("etcd.yaml.bak", "etcd", "etcd, --data-dir=/old", true),
            ("kube-apiserver.yaml", "kube-apiserver", "kube-apiserver", false),
            ("kube-vip.yaml", "kube-vip", "kube-vip", false),
            ("renamed", "other", "etcd, --data-dir=/a", true),
        ] {
            let path = directory.path().join(file);
            let spec = format!("{{containers: [{{command: [{command}]}}]}}");
            std::fs::write(&path, format!("kind: Pod\nmetadata: {{name: {name}}}\nspec: {spec}"))
                .unwrap();
            want.extend(is_stray.then_some(path));
        }
        let manifest = directory.path().join("etcd.yaml");
        assert_eq!(stray_manifests(&manifest), want);
        assert_eq!(stray_etcd_manifests(&manifest).len(), 2);
    }
}
