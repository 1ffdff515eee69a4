//! etcd's settings, each with its source and with what is uncertain about it.

use crate::runtime::error::Failure;
use rekindle_config::etcd_flags::{Flags, flags_from_env};
use rekindle_os::url::EtcdUrl;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::path::{Path, PathBuf};

/// Where a value was read.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SettingSource {
    /// A static pod manifest.
    Manifest(PathBuf),
    /// The command line or the `Environment=` of a systemd unit.
    Unit(String),
    /// An environment file, a configuration file or a script.
    File(PathBuf),
    /// The command line or the environment of a running process.
    Process(u32),
    /// The standard layout of the named distribution.
    Layout(&'static str),
    /// etcd's default, because nothing sets the value.
    Default,
}

impl fmt::Display for SettingSource {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Manifest(path) => write!(f, "manifest {}", path.display()),
            Self::Unit(unit) => write!(f, "unit {unit}"),
            Self::File(path) => write!(f, "{}", path.display()),
            Self::Process(pid) => write!(f, "process {pid}"),
            Self::Layout(name) => write!(f, "the standard paths of {name}"),
            Self::Default => f.write_str("etcd's default"),
        }
    }
}

/// Environment variables by name, each with its value and source.
pub(super) type Variables = BTreeMap<String, (String, SettingSource)>;

/// A path as etcd sees it, translated to the host.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct HostPath {
    /// The best available path.
    pub path: PathBuf,
    /// The reason why `path` must not be written to, if any.
    pub doubt: Option<String>,
}

impl HostPath {
    /// Resolves a path of a program that shares the host's file system.
    pub(super) fn resolve(path: &Path, working_dir: Option<&Path>) -> Self {
        match working_dir {
            _ if path.is_absolute() => Self { path: path.to_owned(), doubt: None },
            Some(directory) => Self { path: directory.join(path), doubt: None },
            None => {
                let doubt = format!(
                    "path {} is relative to etcd's working directory, which is unknown",
                    path.display()
                );
                Self { path: path.to_owned(), doubt: Some(doubt) }
            }
        }
    }
}

/// Translates a path as etcd sees it to the host.
pub(super) type PathMapper<'a> = &'a dyn Fn(&Path) -> HostPath;

/// The value of one flag.
#[derive(Clone, Debug)]
pub(super) struct Setting {
    pub value: String,
    pub source: SettingSource,
    /// The reason why etcd may use another value, if any.
    pub doubt: Option<String>,
    /// The value as a path on the host, if the flag names a file or a directory.
    pub on_host: Option<HostPath>,
}

/// A flag that the running etcd has with another value than its next start will.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Mismatch {
    /// The flag's name, without dashes.
    pub flag: &'static str,
    /// Both values and their sources.
    pub message: String,
}

/// The flags that decide which member etcd is, and where its data is.
const MEMBER_FLAGS: [&str; 4] = ["data-dir", "wal-dir", "name", "initial-advertise-peer-urls"];

/// All that one or more sources say about an etcd.
#[derive(Clone, Debug, Default)]
pub(super) struct Settings {
    /// etcd's flags by name, without dashes.
    pub values: BTreeMap<String, Setting>,
    /// The `ETCDCTL_*` variables beside them, in lower case and without the prefix.
    pub etcdctl: BTreeMap<String, Setting>,
    /// The names of the flags on a unit's command line, also behind a wrapper.
    pub command_line: Vec<String>,
    /// The reason why a flag that is missing from `values` may still be set, if any.
    pub incomplete: Option<String>,
    /// The error of a source that could not be read.
    pub unreadable: Option<Failure>,
    /// etcd's `--config-file`, on the host.
    pub config_file: Option<PathBuf>,
    /// The files that were read.
    pub files: Vec<PathBuf>,
    /// The differences from the running process.
    pub mismatches: Vec<Mismatch>,
    /// What the sources said by themselves, if a process has confirmed them.
    pub unconfirmed: Option<Unconfirmed>,
}

/// The settings without those of the process.
#[derive(Clone, Debug)]
pub(super) struct Unconfirmed {
    pub flags: Flags,
    /// Whether they leave one of [`MEMBER_FLAGS`] uncertain.
    pub has_doubts: bool,
}

/// Whether a value has a part that is known only at run time. Such a part is kept as `$(…)`.
pub(super) fn is_unknown(value: &str) -> bool {
    value.contains("$(")
}

/// Parses a comma-separated list of URLs, without Unix sockets and hosts that are not known.
pub(super) fn known_urls(list: &str) -> Vec<EtcdUrl<'_>> {
    let urls = list.split(',').filter_map(|url| EtcdUrl::parse(url.trim().trim_end_matches('/')));
    urls.filter(|url| !url.host.contains('$')).collect()
}

impl Setting {
    fn new(value: &str, source: &SettingSource, map: Option<PathMapper<'_>>) -> Self {
        let doubt = is_unknown(value)
            .then(|| format!("the value \"{value}\" is computed when etcd starts"));
        let on_host = map.map(|map| map(Path::new(value)));
        Self { value: value.to_owned(), source: source.clone(), doubt, on_host }
    }

    fn is_uncertain(&self) -> bool {
        self.doubt.is_some() || self.on_host.as_ref().is_some_and(|path| path.doubt.is_some())
    }

    /// Whether two values differ only in their spelling.
    fn is_equivalent(&self, other: &Self) -> bool {
        if let (Some(one), Some(two)) = (&self.on_host, &other.on_host) {
            let real = |path: &Path| path.canonicalize().unwrap_or_else(|_| path.to_owned());
            return Path::new(&self.value) == Path::new(&other.value)
                || real(&one.path) == real(&two.path);
        }
        let items = |list: &str| -> BTreeSet<String> {
            list.split(',').map(|item| item.trim().trim_end_matches('/').to_owned()).collect()
        };
        items(&self.value) == items(&other.value)
    }
}

impl Settings {
    pub(super) fn value(&self, name: &str) -> Option<&str> {
        self.values.get(name).map(|setting| setting.value.as_str())
    }

    pub(super) fn path(&self, name: &str) -> Option<PathBuf> {
        let setting = self.values.get(name)?;
        let on_host = setting.on_host.as_ref().map(|on_host| on_host.path.clone());
        Some(on_host.unwrap_or_else(|| PathBuf::from(&setting.value)))
    }

    pub(super) fn urls(&self, name: &str) -> Vec<EtcdUrl<'_>> {
        known_urls(self.value(name).unwrap_or_default())
    }

    pub(super) fn is_enabled(&self, name: &str) -> bool {
        self.value(name).is_some_and(|value| ["1", "t", "true"].contains(&&*value.to_lowercase()))
    }

    pub(super) fn flags(&self) -> Flags {
        self.values.iter().map(|(name, setting)| (name.clone(), setting.value.clone())).collect()
    }

    /// Sets a flag. An empty value stands for etcd's default.
    pub(super) fn set(
        &mut self,
        name: &str,
        value: &str,
        source: &SettingSource,
        map: PathMapper<'_>,
    ) {
        if value.is_empty() {
            self.values.remove(name);
            return;
        }
        let is_path = name.ends_with("-file") || name.ends_with("-dir");
        self.values.insert(name.to_owned(), Setting::new(value, source, is_path.then_some(map)));
    }

    pub(super) fn add_flags(&mut self, flags: &Flags, source: &SettingSource, map: PathMapper<'_>) {
        for (name, value) in flags {
            self.set(name, value, source, map);
        }
    }

    /// Adds the `ETCD_*` and `ETCDCTL_*` variables. Credentials other than files are left out.
    pub(super) fn add_variables(&mut self, variables: &Variables, map: PathMapper<'_>) {
        for (name, (value, source)) in variables.iter().filter(|(_, (value, _))| !value.is_empty())
        {
            self.add_flags(&flags_from_env([(name.as_str(), value.as_str())]), source, map);
            let (name, is_path) = match name.strip_prefix("ETCDCTL_") {
                Some("CACERT" | "CA_FILE") => ("cacert", true),
                Some("CERT" | "CERT_FILE") => ("cert", true),
                Some("KEY" | "KEY_FILE") => ("key", true),
                Some("ENDPOINTS") => ("endpoints", false),
                _ => continue,
            };
            let setting = Setting::new(value, source, is_path.then_some(map));
            self.etcdctl.entry(name.to_owned()).or_insert(setting);
        }
    }

    /// Records that any flag may differ from what was read.
    pub(super) fn doubt_all(&mut self, reason: &str) {
        for setting in self.values.values_mut() {
            setting.doubt.get_or_insert_with(|| reason.to_owned());
        }
        self.incomplete.get_or_insert_with(|| reason.to_owned());
    }

    /// Records a source that could not be read.
    pub(super) fn add_unreadable(&mut self, failure: Failure) {
        self.doubt_all(&failure.message);
        self.unreadable.get_or_insert(failure);
    }

    /// Fills in etcd's defaults for its identity and addresses, if no source is missing.
    pub(super) fn apply_defaults(&mut self, map: PathMapper<'_>) {
        if self.incomplete.is_some() {
            return;
        }
        let data_dir = format!("{}.etcd", self.value("name").unwrap_or("default"));
        let mut defaults = vec![
            ("name", "default"),
            ("data-dir", &data_dir),
            ("listen-client-urls", "http://localhost:2379"),
            ("listen-peer-urls", "http://localhost:2380"),
        ];
        // An etcd that listens on all addresses advertises that of the default route instead.
        for (listen, advertise, url) in [
            ("listen-client-urls", "advertise-client-urls", "http://localhost:2379"),
            ("listen-peer-urls", "initial-advertise-peer-urls", "http://localhost:2380"),
        ] {
            if !self.urls(listen).iter().any(EtcdUrl::is_wildcard) {
                defaults.push((advertise, url));
            }
        }
        for (name, value) in defaults {
            if !self.values.contains_key(name) {
                self.set(name, value, &SettingSource::Default, map);
            }
        }
    }

    /// Compares a flag with that of the running process, if both values are certain.
    fn mismatch(&self, running: &Self, flag: &'static str) -> Option<Mismatch> {
        let is_certain = |settings: &Self| match settings.values.get(flag) {
            Some(setting) => setting.doubt.is_none(),
            None => flag == "wal-dir" && settings.incomplete.is_none(),
        };
        let (own, theirs) = (self.values.get(flag), running.values.get(flag));
        let is_equal = match (own, theirs) {
            (Some(own), Some(theirs)) => own.is_equivalent(theirs),
            (own, theirs) => own.is_none() && theirs.is_none(),
        };
        if is_equal || !is_certain(self) || !is_certain(running) {
            return None;
        }
        let [own, theirs] = [own, theirs].map(|setting| match setting {
            Some(Setting { value, source, .. }) => format!("{value} (from {source})"),
            None => SettingSource::Default.to_string(),
        });
        let message = format!(
            "--{flag} mismatch: etcd runs with {theirs}, but its next start will use {own}"
        );
        Some(Mismatch { flag, message })
    }

    /// Resolves what is uncertain with the settings of the running process. Exact values stay,
    /// because they apply to the next start, and differences are recorded.
    pub(super) fn confirm_with(&mut self, running: Self) {
        let has_doubt = |name: &&str| match self.values.get(*name) {
            Some(setting) => setting.is_uncertain(),
            None => self.incomplete.is_some(),
        };
        let has_doubts = MEMBER_FLAGS.iter().any(has_doubt);
        self.unconfirmed = Some(Unconfirmed { flags: self.flags(), has_doubts });
        self.mismatches =
            MEMBER_FLAGS.iter().filter_map(|flag| self.mismatch(&running, flag)).collect();
        let is_complete = running.incomplete.is_none();
        if is_complete {
            self.values
                .retain(|name, own| own.doubt.is_none() || running.values.contains_key(name));
        }
        for (name, mut setting) in running.values {
            let own = self.values.get(&name);
            let is_uncertain = own.map_or(self.incomplete.is_some(), Setting::is_uncertain);
            if is_uncertain && (own.is_none() || setting.doubt.is_none()) {
                if let Some(own) = own.filter(|own| own.value == setting.value) {
                    setting.source = own.source.clone();
                }
                self.values.insert(name, setting);
            }
        }
        if is_complete && self.incomplete.take().is_some() {
            self.unreadable = None;
            self.config_file = running.config_file;
            self.files.extend(running.files);
        }
        for (name, setting) in running.etcdctl {
            self.etcdctl.entry(name).or_insert(setting);
        }
    }
}
