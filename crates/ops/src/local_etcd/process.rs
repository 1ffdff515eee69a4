//! Finds the etcd processes on this host and their flags.

use super::config_file;
use super::container::volumes::paths_on_host;
use super::host::Host;
use super::settings::{HostPath, SettingSource, Settings, Variables};
use super::shell::is_proxy;
use rekindle_config::etcd_flags::{Flags, flags_from_args, is_etcd};
use std::path::{Path, PathBuf};

/// A running etcd member.
#[derive(Clone, Debug)]
pub struct EtcdProcess {
    /// The process ID.
    pub pid: u32,
    /// The flags that the command line, the `ETCD_*` variables or the configuration file set.
    pub flags: Flags,
}

/// All etcd members that are visible in `/proc`, in any network namespace.
pub fn etcd_processes() -> Vec<EtcdProcess> {
    let flags = |mut process: Process| {
        process.settings.values.retain(|_, setting| setting.source != SettingSource::Default);
        EtcdProcess { pid: process.pid, flags: process.settings.flags() }
    };
    Process::all(&Host::local()).into_iter().map(flags).collect()
}

impl EtcdProcess {
    /// Whether the process advertises one of these peer URLs.
    pub fn advertises_any(&self, peer_urls: &[String]) -> bool {
        let own = self.flags.get("initial-advertise-peer-urls").map_or("", String::as_str);
        own.split(',').any(|own| peer_urls.iter().any(|url| url == own.trim()))
    }

    /// Whether the process uses a different data directory. Directories are compared by inode,
    /// because a container may use another path. Returns false if this cannot be determined.
    pub fn has_other_data_than(&self, data_dir: &Path) -> bool {
        self.compare_data_dir(data_dir) == Some(false)
    }

    /// Whether the process certainly uses this data directory.
    pub fn has_data_dir(&self, data_dir: &Path) -> bool {
        self.compare_data_dir(data_dir) == Some(true)
    }

    fn compare_data_dir(&self, data_dir: &Path) -> Option<bool> {
        let host = Host::local();
        let own = host.file_id(through_proc(self.pid, Path::new(self.flags.get("data-dir")?)))?;
        Some(Some(own) == host.file_id(data_dir))
    }
}

/// A running etcd member with the sources of its settings.
pub(super) struct Process {
    pub pid: u32,
    pub settings: Settings,
}

impl Process {
    pub(super) fn all(host: &Host) -> Vec<Self> {
        let pids = host.list("/proc").into_iter().filter_map(|name| name.parse().ok());
        pids.filter_map(|pid| Self::read(host, pid)).collect()
    }

    /// Reads a process. `None` unless it is an etcd member.
    pub(super) fn read(host: &Host, pid: u32) -> Option<Self> {
        let command = host.read(format!("/proc/{pid}/cmdline")).ok()?;
        let words: Vec<_> = command.split_terminator('\0').map(str::to_owned).collect();
        let (program, arguments) = words.split_first()?;
        if !is_etcd(program) || is_proxy(arguments) {
            return None;
        }
        let (source, map) = (SettingSource::Process(pid), |path: &Path| host_path(host, pid, path));
        let mut settings = Settings::default();
        match host.read(format!("/proc/{pid}/environ")) {
            Ok(text) => {
                let pairs = text.split('\0').filter_map(|pair| pair.split_once('='));
                let variables: Variables = pairs
                    .map(|(name, value)| (name.to_owned(), (value.to_owned(), source.clone())))
                    .collect();
                settings.add_variables(&variables, &map);
            }
            Err(failure) => settings.add_unreadable(failure),
        }
        settings.add_flags(&flags_from_args(arguments.iter().map(String::as_str)), &source, &map);
        config_file::follow(host, &mut settings, &map);
        settings.apply_defaults(&map);
        // The configuration file may have been edited since etcd read it.
        if settings.config_file.is_some()
            && let Some(configured) = settings.value("data-dir")
            && let Some(open) = other_open_data_dir(host, pid, Path::new(configured))
        {
            settings.set("data-dir", &open, &source, &map);
        }
        Some(Self { pid, settings })
    }

    /// Whether the process shares our network namespace, unlike an application's etcd in a pod.
    pub(super) fn shares_network(&self, host: &Host) -> bool {
        let pid = self.pid;
        match host.link_target(format!("/proc/{pid}/ns/net")) {
            Some(namespace) => Some(namespace) == host.link_target("/proc/self/ns/net"),
            // Only root can read that link for another user. The files in `net` have an inode per
            // namespace.
            None => {
                host.file_id(format!("/proc/{pid}/net/dev")) == host.file_id("/proc/self/net/dev")
            }
        }
    }

    /// Whether Rekindle started the process, for a drill or to replay a WAL.
    pub(super) fn is_temporary(&self, host: &Host) -> bool {
        let status = host.read(format!("/proc/{}/status", self.pid)).unwrap_or_default();
        let parent = status.lines().find_map(|line| line.strip_prefix("PPid:"));
        let name = parent.and_then(|pid| host.read(format!("/proc/{}/comm", pid.trim())).ok());
        name.is_some_and(|name| name.trim() == "rekindle")
    }

    /// The system service whose control group contains the process.
    pub(super) fn unit(&self, host: &Host) -> Option<String> {
        let groups = |pid: u32| -> Vec<String> {
            let text = host.read(format!("/proc/{pid}/cgroup")).unwrap_or_default();
            let lines = text.lines().filter_map(|line| {
                line.strip_prefix("0::").or_else(|| Some(line.split_once(":name=systemd:")?.1))
            });
            lines.map(str::to_owned).collect()
        };
        let init = groups(1);
        let root = init.iter().find_map(|path| path.strip_suffix("/init.scope")).unwrap_or("");
        groups(self.pid).iter().find_map(|path| {
            // Below anything but slices, a service belongs to another systemd, as in a container.
            let mut parts = path.strip_prefix(root)?.split('/').skip(1);
            let unit = parts.find(|part| !part.ends_with(".slice"))?;
            (unit.ends_with(".service") && !unit.starts_with("user@")).then(|| unit.to_owned())
        })
    }
}

/// The data directory whose database the process has open, unless that is `configured`.
fn other_open_data_dir(host: &Host, pid: u32, configured: &Path) -> Option<String> {
    let directory = format!("/proc/{pid}/fd");
    let open = host.list(&directory).into_iter().find_map(|fd| {
        let file = host.link_target(format!("{directory}/{fd}"))?;
        Some(file.to_str()?.strip_suffix("/member/snap/db")?.to_owned())
    })?;
    let database = |path: &Path| host.file_id(through_proc(pid, &path.join("member/snap")));
    (Some(database(Path::new(&open))?) != database(configured)).then_some(open)
}

/// The path that reaches a process's file in any mount namespace.
fn through_proc(pid: u32, path: &Path) -> PathBuf {
    match path.strip_prefix("/") {
        Ok(below) => Path::new(&format!("/proc/{pid}/root")).join(below),
        Err(_) => Path::new(&format!("/proc/{pid}/cwd")).join(path),
    }
}

fn host_path(host: &Host, pid: u32, path: &Path) -> HostPath {
    let resolved = HostPath::resolve(path, host.link_target(format!("/proc/{pid}/cwd")).as_deref());
    let inside = through_proc(pid, path);
    let is_shared = match (host.file_id(&inside), host.file_id(format!("/proc/{pid}/root"))) {
        (Some(file), _) => host.file_id(&resolved.path) == Some(file),
        (None, Some(root)) => host.file_id("/") == Some(root),
        (None, None) => {
            let doubt = format!("only root can inspect the files of process {pid}");
            return HostPath { doubt: Some(doubt), ..resolved };
        }
    };
    if is_shared {
        return resolved;
    }
    let doubt = format!("{} is a path in the container of process {pid}", path.display());
    let [container, own] = [pid.to_string(), "self".to_owned()]
        .map(|process| host.read(format!("/proc/{process}/mountinfo")).unwrap_or_default());
    let file = host.file_id(&inside);
    let on_volume = paths_on_host(&resolved.path, &container, &own)
        .into_iter()
        .find(|candidate| file.is_some() && host.file_id(candidate) == file);
    HostPath { path: on_volume.unwrap_or(inside), doubt: Some(doubt) }
}
