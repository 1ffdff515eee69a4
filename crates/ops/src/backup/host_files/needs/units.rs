//! Finds the files that the systemd units of etcd and Kubernetes use. It reads the unit files,
//! because a backup has no systemd to ask.

use super::paths::is_volatile;
use super::{EtcdUnit, Importance, Origin, Scan, flags_of};
use crate::backup::host_files::tree::file_name;
use crate::local_etcd::{parse_env_file, split_words};
use rekindle_config::etcd_flags::is_etcd;
use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

/// Directories of unit files, in systemd's order of precedence.
pub const UNIT_DIRECTORIES: [&str; 4] = [
    "/etc/systemd/system",
    "/usr/local/lib/systemd/system",
    "/usr/lib/systemd/system",
    "/lib/systemd/system",
];
/// The components besides etcd. Each unit has the name of its program.
const KUBERNETES_PROGRAMS: [&str; 4] =
    ["kube-apiserver", "kube-controller-manager", "kube-scheduler", "kubelet"];
/// Settings with which a unit sees other paths than the host.
const MOUNT_SETTINGS: [&str; 4] = ["BindPaths", "BindReadOnlyPaths", "RootDirectory", "RootImage"];

/// The merged settings of a unit and its drop-ins.
#[derive(Default)]
struct Unit {
    files: Vec<PathBuf>,
    /// The values of each setting, each with its file.
    settings: BTreeMap<String, Vec<(String, PathBuf)>>,
}

impl Unit {
    fn add(&mut self, path: PathBuf, text: &str) {
        let lines = text.lines().map(str::trim).filter(|line| !line.starts_with(['#', ';']));
        let text = lines.collect::<Vec<_>>().join("\n").replace("\\\n", " ");
        for (name, value) in text.lines().filter_map(|line| line.split_once('=')) {
            let values = self.settings.entry(name.trim().to_owned()).or_default();
            match value.trim() {
                "" => values.clear(),
                value => values.push((value.to_owned(), path.clone())),
            }
        }
        self.files.push(path);
    }

    fn values(&self, name: &str) -> &[(String, PathBuf)] {
        self.settings.get(name).map_or(&[], Vec::as_slice)
    }
}

impl Scan<'_> {
    /// Reads the units of etcd and Kubernetes. Without `has_pods`, the kubelet is not in use here.
    pub(super) fn add_units(&mut self, has_pods: bool) {
        let paths = UNIT_DIRECTORIES.iter().flat_map(|it| self.tree.list(Path::new(it)));
        let unit_name = |path: PathBuf| {
            let name = file_name(&path).trim_end_matches(".d").strip_suffix(".service")?;
            (name.contains("etcd") || KUBERNETES_PROGRAMS.contains(&name)).then(|| name.to_owned())
        };
        for name in paths.filter_map(unit_name).collect::<BTreeSet<_>>() {
            let is_used = name != "kubelet" || has_pods;
            self.add_unit(&name, if is_used { Importance::Required } else { Importance::Optional });
        }
    }

    fn read_unit(&self, name: &str) -> Unit {
        let in_all = |name: String| UNIT_DIRECTORIES.map(|it| Path::new(it).join(&name));
        let with_text = |path: PathBuf| self.tree.read_text(&path).map(|text| (path, text));
        let mut drop_ins = BTreeMap::new();
        for path in in_all(format!("{name}.service.d")).iter().flat_map(|it| self.tree.list(it)) {
            if file_name(&path).ends_with(".conf") {
                drop_ins.entry(file_name(&path).to_owned()).or_insert(path);
            }
        }
        let main = in_all(format!("{name}.service")).into_iter().find_map(with_text);
        let mut unit = Unit::default();
        for (path, text) in main.into_iter().chain(drop_ins.into_values().filter_map(with_text)) {
            // Debian's unit reads `/etc/default/%p`.
            unit.add(path, &text.replace("/%p", &format!("/{}", name.trim_end_matches('@'))));
        }
        unit
    }

    fn add_unit(&mut self, name: &str, importance: Importance) {
        let unit = self.read_unit(name);
        let Some((command, file)) = unit.values("ExecStart").last() else { return };
        let words = split_words(command.trim_start_matches(['-', '+', '!', '@', ':']));
        let program = words.first().map_or("", |word| file_name(Path::new(word)));
        let program = if is_etcd(program) { "etcd" } else { program };
        let component = if name.contains("etcd") { "etcd" } else { name };
        // Units such as `etcd-backup` run something else.
        if component == "etcd" && program != "etcd" && !["etcd", "etcd-events"].contains(&name) {
            return;
        }
        for path in &unit.files {
            self.add_file(path, Importance::Optional, None);
        }
        let variables = self.add_environment(&unit, importance);
        // Behind a wrapper or a mount, a path may not be the host's.
        let is_direct = program == component
            && MOUNT_SETTINGS.iter().all(|setting| unit.values(setting).is_empty());
        let origin = Origin::on_host(file, importance);
        let origin = if is_direct { origin } else { origin.optional() };
        let known = self.needs.etcds.len();
        self.add_component(component, &flags_of(&expand(&words, &variables)), &variables, origin);
        let user = unit.values("User").last().map(|(user, _)| user.clone());
        let own = EtcdUnit {
            name: format!("{name}.service"),
            program: words.first().cloned().unwrap_or_default(),
            user: user.filter(|user| user != "root" && unit.values("DynamicUser").is_empty()),
        };
        for etcd in self.needs.etcds.iter_mut().skip(known).filter(|_| component == "etcd") {
            etcd.unit = Some(own.clone());
        }
    }

    /// Records a unit's environment files, and returns its variables.
    fn add_environment(&mut self, unit: &Unit, importance: Importance) -> BTreeMap<String, String> {
        let mut variables = BTreeMap::new();
        for word in unit.values("Environment").iter().flat_map(|(line, _)| split_words(line)) {
            variables
                .extend(word.split_once('=').map(|(name, it)| (name.to_owned(), it.to_owned())));
        }
        for (value, file) in unit.values("EnvironmentFile") {
            let path = Path::new(value.trim_start_matches('-'));
            if !path.is_absolute() || value.contains(['%', '*', '\0']) {
                continue;
            }
            let is_optional = value.starts_with('-') || is_volatile(path);
            let importance = if is_optional { Importance::Optional } else { importance };
            self.add_file(path, importance, Some(file));
            variables.extend(parse_env_file(&self.tree.read_text(path).unwrap_or_default()));
        }
        variables
    }
}

/// Replaces the word `$NAME` with the words of the variable, and `${NAME}` with its value. Other
/// references remain, because their values are unknown.
fn expand(words: &[String], variables: &BTreeMap<String, String>) -> Vec<String> {
    let expand_word = |word: &String| {
        if let Some(value) = word.strip_prefix('$').and_then(|name| variables.get(name)) {
            return split_words(value);
        }
        let mut parts = word.split("${");
        let mut expanded = parts.next().unwrap_or_default().to_owned();
        for part in parts {
            let known =
                part.split_once('}').and_then(|(name, rest)| Some((variables.get(name)?, rest)));
            match known {
                Some((value, rest)) => expanded.extend([value.as_str(), rest]),
                None => expanded.extend(["${", part]),
            }
        }
        vec![expanded]
    };
    words.iter().flat_map(expand_word).collect()
}
