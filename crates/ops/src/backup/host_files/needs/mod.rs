//! Finds the files that a host's manifests, units and kubeconfigs name.
//!
//! The same scan decides what is saved from this host, and what a backup must contain. It reads only
//! through a [`FileTree`].

mod documents;
pub(super) mod paths;
mod pods;
mod units;

pub(super) use units::UNIT_DIRECTORIES;

use super::tree::{FileTree, file_name};
use paths::{is_log, is_system, is_volatile};
use rekindle_launch::UNRESOLVED;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

/// The kubeconfigs that kubeadm writes to `/etc/kubernetes`, except the temporary one.
const KUBEADM_KUBECONFIGS: [&str; 5] =
    ["admin.conf", "controller-manager.conf", "kubelet.conf", "scheduler.conf", "super-admin.conf"];
/// Configuration files of distributions, which pass flags to the components.
const DISTRIBUTION_CONFIGS: [&str; 2] =
    ["/etc/rancher/k3s/config.yaml", "/etc/rancher/rke2/config.yaml"];
/// How the names of flags end whose file a component reads when it starts.
const INPUT_ENDINGS: [&str; 15] = [
    "authfile",
    "cacert",
    "cafile",
    "cert",
    "certfile",
    "certificate",
    "certificateauthority",
    "conf",
    "config",
    "configfile",
    "crlfile",
    "key",
    "keyfile",
    "policyfile",
    "tokenfile",
];
/// How the names of flags end whose path a component writes to, or takes from the system.
const OUTPUT_ENDINGS: [&str; 10] = [
    "dir",
    "directory",
    "lockfile",
    "logfile",
    "logoutput",
    "logoutputs",
    "logpath",
    "pidfile",
    "resolvconf",
    "writekubeconfig",
];
/// Maximum length of a chain of files that name each other.
const DEPTH_MAX: usize = 8;

/// How much a host depends on a file.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Importance {
    /// The file is saved if it exists.
    Optional,
    /// The kubelet needs the file, but the cluster's CA can issue it again.
    Renewable,
    /// A component cannot start without the file.
    Required,
}

/// A file that another file names.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Need {
    pub importance: Importance,
    /// The file that names it. `None` for a manifest, a unit or another file at a standard path.
    pub named_by: Option<PathBuf>,
}

/// A private key and the certificates or public keys of which one must belong to it.
#[derive(Clone, Debug)]
pub(super) struct KeyPair {
    pub key: PemSource,
    pub certificates: Vec<PemSource>,
}

/// A PEM file, or PEM data inside a kubeconfig.
#[derive(Clone, Debug)]
pub(super) struct PemSource {
    pub path: PathBuf,
    pub embedded: Option<Vec<u8>>,
}

/// An etcd member as a host's settings describe it. An empty field is unknown.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct MemberIdentity {
    /// The member's name.
    pub name: String,
    /// The member's URLs for other members.
    pub peer_urls: Vec<String>,
}

impl MemberIdentity {
    /// Takes the values of etcd's flags. `None` if neither is known.
    pub(super) fn new(name: Option<&str>, peer_urls: Option<&str>) -> Option<Self> {
        let is_known = |value: &&str| {
            !value.is_empty() && !value.contains(['$', '%']) && !value.contains(UNRESOLVED)
        };
        let urls = peer_urls.filter(is_known).into_iter().flat_map(|urls| urls.split(','));
        let identity = Self {
            name: name.filter(is_known).unwrap_or_default().to_owned(),
            peer_urls: urls.map(|url| url.trim().to_owned()).collect(),
        };
        (identity != Self::default()).then_some(identity)
    }
}

/// The settings of one etcd.
#[derive(Debug, Default)]
pub(super) struct EtcdSettings {
    pub settings: Vec<Setting>,
    /// The data directory on the host.
    pub data_dir: Option<PathBuf>,
    pub unit: Option<EtcdUnit>,
}

/// A systemd unit that runs etcd.
#[derive(Clone, Debug)]
pub struct EtcdUnit {
    /// The full name, such as `etcd.service`.
    pub name: String,
    /// The program that it starts, which may be a wrapper.
    pub program: String,
    /// The user that it runs as, unless that is root.
    pub user: Option<String>,
}

/// What a host's settings name.
#[derive(Debug, Default)]
pub(super) struct Needs {
    pub files: BTreeMap<PathBuf, Need>,
    /// Directories in which a component finds its files by itself.
    pub directories: BTreeSet<PathBuf>,
    /// The logs and directories that the components write to.
    pub outputs: BTreeSet<PathBuf>,
    /// The directories of static pods.
    pub manifest_dirs: BTreeSet<PathBuf>,
    pub key_pairs: Vec<KeyPair>,
    pub members: Vec<MemberIdentity>,
    pub etcds: Vec<EtcdSettings>,
    /// The directories that must exist for a static pod to start.
    pub mounted: BTreeSet<PathBuf>,
    /// The CA file that the controller manager publishes in every namespace.
    pub root_ca: Option<PathBuf>,
    /// The key prefix of the host's API server, if it has one.
    pub etcd_prefix: Option<String>,
    /// The name of the host's Node, if the kubelet overrides it.
    pub node_name: Option<String>,
}

impl Needs {
    pub(super) fn of(tree: &dyn FileTree) -> Self {
        let mut scan = Scan { tree, needs: Self::default(), read: BTreeSet::new() };
        let has_pods = scan.add_manifests(Path::new(pods::KUBEADM_DIRECTORY));
        scan.add_units(has_pods);
        scan.add_standard_documents(has_pods);
        scan.needs
    }

    /// The files of at least this importance.
    pub(super) fn at_least(&self, least: Importance) -> impl Iterator<Item = (&PathBuf, &Need)> {
        self.files.iter().filter(move |(_, need)| need.importance >= least)
    }
}

/// A flag, variable or field. The name has only lower-case letters and digits, so that all
/// spellings of a setting are equal.
type Setting = (String, String);

fn setting(name: &str, value: &str) -> Setting {
    let letters = name.chars().filter(char::is_ascii_alphanumeric);
    (letters.map(|letter| letter.to_ascii_lowercase()).collect(), value.to_owned())
}

/// The last value of a setting.
pub(super) fn value_of<'a>(settings: &'a [Setting], name: &str) -> Option<&'a str> {
    settings.iter().rfind(|(found, _)| found == name).map(|(_, value)| value.as_str())
}

/// The flags of a command line, including repeated ones.
fn flags_of(words: &[String]) -> Vec<Setting> {
    let mut flags = Vec::new();
    let mut words = words.iter().peekable();
    while let Some(word) = words.next() {
        match word.split_once('=') {
            _ if !word.starts_with('-') => {}
            Some((name, value)) => flags.push(setting(name, value)),
            None => {
                flags.extend(words.next_if(|it| !it.starts_with('-')).map(|it| setting(word, it)));
            }
        }
    }
    flags
}

/// The absolute paths in a value, each with the name of its setting. A value may be a list, and may
/// have settings of its own, as in `jwt,priv-key=/a` or `/a.crt,/a.key:example.com`.
fn paths_in(name: &str, value: &str) -> Vec<Setting> {
    let of_part = |part: &str| {
        let (name, path) = part.split_once('=').unwrap_or((name, part));
        let path = path.split(':').next().filter(|path| path.starts_with('/'))?;
        Some(setting(name, path))
    };
    value.split(',').filter_map(of_part).collect()
}

/// The file and the component that settings belong to.
#[derive(Clone, Copy)]
struct Origin<'a> {
    file: &'a Path,
    /// Maps a path as the component sees it to the host. `None` if it is not on the host.
    to_host: &'a dyn Fn(&Path) -> Option<PathBuf>,
    /// The highest importance of a file that is named here.
    importance: Importance,
    depth: usize,
}

impl<'a> Origin<'a> {
    /// A component that sees the host's paths.
    fn on_host(file: &'a Path, importance: Importance) -> Self {
        Self { file, to_host: &|path| Some(path.to_owned()), importance, depth: 0 }
    }

    fn optional(self) -> Self {
        Self { importance: Importance::Optional, ..self }
    }
}

struct Scan<'a> {
    tree: &'a dyn FileTree,
    needs: Needs,
    /// The documents that were read, each with its importance at that time.
    read: BTreeSet<(PathBuf, Importance)>,
}

impl Scan<'_> {
    fn add_standard_documents(&mut self, has_pods: bool) {
        let kubeconfigs = self.tree.list(Path::new("/etc/kubernetes")).into_iter();
        let kubeconfigs = kubeconfigs.filter(|path| file_name(path).ends_with(".conf"));
        for path in kubeconfigs.chain(DISTRIBUTION_CONFIGS.map(PathBuf::from)) {
            let origin = Origin::on_host(&path, Importance::Required);
            let is_in_use = has_pods && KUBEADM_KUBECONFIGS.contains(&file_name(&path));
            self.add_document(&path, &path, if is_in_use { origin } else { origin.optional() });
        }
    }

    /// Records a file on the host.
    fn add_file(&mut self, path: &Path, importance: Importance, named_by: Option<&Path>) {
        let is_renewed = ["kubelet-client-current.pem", "kubelet-server-current.pem"];
        let importance = match importance {
            Importance::Required if is_renewed.contains(&file_name(path)) => Importance::Renewable,
            other => other,
        };
        let is_transient = importance == Importance::Optional && is_volatile(path);
        let is_known = self.needs.files.get(path).is_some_and(|it| it.importance >= importance);
        if !(is_system(path) || is_log(path) || is_transient || is_known) {
            let need = Need { importance, named_by: named_by.map(Path::to_owned) };
            self.needs.files.insert(path.to_owned(), need);
        }
    }

    /// Records a file that a component reads, and the files that it names. `inside` is its path as
    /// the component sees it.
    fn add_input(&mut self, inside: &Path, origin: Origin<'_>) {
        if let Some(path) = locate(inside, origin) {
            self.add_file(&path, origin.importance, Some(origin.file));
            self.add_document(&path, inside, origin);
        }
    }

    /// Records the files that flags name, and their key pairs.
    fn add_flags(&mut self, flags: &[Setting], origin: Origin<'_>) {
        let paths: Vec<_> = flags.iter().flat_map(|(name, value)| paths_in(name, value)).collect();
        for (name, path) in &paths {
            let path = Path::new(path);
            let ends_with = |endings: &[&str]| endings.iter().any(|ending| name.ends_with(ending));
            if name == "configdir" {
                self.needs.directories.extend(locate(path, origin));
            } else if ends_with(&OUTPUT_ENDINGS) {
                self.needs.outputs.extend(locate(path, origin));
            } else if ends_with(&INPUT_ENDINGS) && name != "bootstrapkubeconfig" {
                self.add_input(path, origin);
            } else {
                self.add_input(path, origin.optional());
            }
        }
        self.add_key_pairs(&paths, origin);
    }

    /// Pairs each key among `paths` with the certificate whose setting has the corresponding name.
    fn add_key_pairs(&mut self, paths: &[Setting], origin: Origin<'_>) {
        if origin.importance == Importance::Optional {
            return;
        }
        let source =
            |path: &str| Some(PemSource { path: locate(Path::new(path), origin)?, embedded: None });
        for (name, key) in paths.iter().filter(|(name, _)| name.contains("key")) {
            // The last of a repeated flag applies.
            if value_of(paths, name) != Some(key.as_str()) {
                continue;
            }
            let partners = if name == "serviceaccountsigningkeyfile" {
                vec!["serviceaccountkeyfile".to_owned()]
            } else {
                let name = name.replace("privatekey", "key");
                vec![name.replace("key", "cert"), name.replace("key", "certificate")]
            };
            let named = paths.iter().filter(|(name, _)| partners.contains(name));
            let certificates: Vec<_> = named.filter_map(|(_, path)| source(path)).collect();
            if let Some(key) = source(key).filter(|_| !certificates.is_empty()) {
                self.needs.key_pairs.push(KeyPair { key, certificates });
            }
        }
    }

    /// Records the files that a component's flags and variables name, and what it is.
    fn add_component(
        &mut self,
        program: &str,
        flags: &[Setting],
        variables: &BTreeMap<String, String>,
        origin: Origin<'_>,
    ) {
        let mut settings = Vec::new();
        for (name, value) in variables {
            match name.strip_prefix("ETCD_").filter(|_| program == "etcd") {
                Some(flag) => settings.push(setting(flag, value)),
                None => self.add_flags(&[setting(name, value)], origin.optional()),
            }
        }
        settings.retain(|(name, _)| value_of(flags, name).is_none());
        settings.extend_from_slice(flags);
        // With a configuration file, etcd ignores all other settings.
        if program == "etcd" && value_of(&settings, "configfile").is_some_and(|it| !it.is_empty()) {
            settings.retain(|(name, _)| name == "configfile");
        }
        self.add_flags(&settings, origin);
        let value = |name| value_of(&settings, name);
        match program {
            "etcd" => self.add_member(&settings, origin),
            "kube-apiserver" => {
                let prefix = value("etcdprefix").unwrap_or("registry").trim_matches('/');
                self.needs.etcd_prefix = Some(format!("/{prefix}"));
            }
            "kube-controller-manager" => {
                let path = value("rootcafile").and_then(|path| locate(Path::new(path), origin));
                self.needs.root_ca = path.or(self.needs.root_ca.take());
            }
            "kubelet" => {
                self.needs.node_name = value("hostnameoverride").map(str::to_lowercase);
                if let Some(directory) = value("podmanifestpath") {
                    self.add_manifests(Path::new(directory));
                }
            }
            _ => {}
        }
    }

    fn add_member(&mut self, settings: &[Setting], origin: Origin<'_>) {
        let data_dir = value_of(settings, "datadir").and_then(|it| locate(Path::new(it), origin));
        self.needs.etcds.push(EtcdSettings { settings: settings.to_vec(), data_dir, unit: None });
        let peer_urls = value_of(settings, "initialadvertisepeerurls");
        self.needs.members.extend(MemberIdentity::new(value_of(settings, "name"), peer_urls));
    }
}

/// The host's path for one that a component sees. `None` if it is not on the host, or depends on a
/// value that is known only at run time.
fn locate(inside: &Path, origin: Origin<'_>) -> Option<PathBuf> {
    let is_fixed = inside.is_absolute() && !inside.to_str()?.contains(['$', '%', '*', '\n', '\0']);
    is_fixed.then(|| (origin.to_host)(inside))?.map(|path| path.components().collect())
}
