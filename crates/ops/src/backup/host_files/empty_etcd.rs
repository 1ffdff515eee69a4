//! Restores host files to `/` so that a restored manifest or unit cannot start an empty etcd.
//!
//! The data directory is known only when all files are in place. So an etcd that is not known to have
//! data is held before the first write, and released after the last one if it has data.

use crate::local_etcd::hold::{self, HOLD_DROP_IN, lacks_data};
use crate::local_etcd::manifest::{KUBEADM_PATH, Manifest};
use crate::local_etcd::process::etcd_processes;
use crate::local_etcd::{LocalEtcd, from_manifest, member_unit, unit_names};
use crate::runtime::error::Failure;
use rekindle_archive::format::files::{FileEntry, FileKind, HostFilesBackup};
use rekindle_config::static_pod::held_path;
use rekindle_os::command::ShellCommand;
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

const KUBELET_CONFIG: &str = "/var/lib/kubelet/config.yaml";

/// The manifests and units that must not start etcd while files are restored.
pub(super) struct Holds {
    /// Paths in the kubelet's directory.
    manifests: Vec<PathBuf>,
    units: Vec<UnitHold>,
    /// The backup, with those manifests in the directory of stopped pods.
    pub files: HostFilesBackup,
}

struct UnitHold {
    name: String,
    /// Whether the unit could start etcd before the restore.
    was_usable: bool,
    /// Whether the unit may lack data before the restore.
    is_held_first: bool,
}

impl Holds {
    /// Decides what to hold, and changes nothing.
    pub(super) fn plan(saved: &HostFilesBackup) -> Result<Self, Failure> {
        let directory = kubelet_directory(saved);
        let mut manifests = Vec::new();
        for entry in &saved.entries {
            let path = Path::new(&entry.path);
            if path.parent() == Some(&directory) && must_hold(path, entry)? {
                manifests.push(path.to_owned());
            }
        }
        let mut files = saved.clone();
        // A hold that was saved with the files belongs to the state of that time.
        files.entries.retain(|entry| {
            let path = Path::new(&entry.path);
            let live = directory.join(path.file_name().unwrap_or_default());
            let is_superseded = path == held_path(&live) && (live.exists() || has(saved, &live));
            !is_superseded && !path.ends_with(HOLD_DROP_IN)
        });
        for entry in &mut files.entries {
            if manifests.iter().any(|path| path == Path::new(&entry.path)) {
                entry.path = held_path(Path::new(&entry.path)).display().to_string();
            }
        }
        Ok(Self { manifests, units: plan_units(saved), files })
    }

    /// Holds etcd. A manifest that is in the way is renamed with `suffix`.
    pub(super) fn begin(&self, suffix: &str) -> Result<(), Failure> {
        for path in self.manifests.iter().filter(|path| path.exists()) {
            let held = held_path(path);
            let move_away = || {
                std::fs::create_dir_all(held.parent().unwrap_or(&held))?;
                if held.exists() {
                    std::fs::rename(&held, format!("{}{suffix}", held.display()))?;
                }
                std::fs::rename(path, &held)
            };
            move_away().map_err(|error| Failure::io("moving", path, &error))?;
        }
        let mut units = self.units.iter().filter(|unit| unit.is_held_first).peekable();
        if units.peek().is_some() {
            units.try_for_each(|unit| hold::hold_unit(&unit.name, None))?;
            hold::reload_units()?;
        }
        Ok(())
    }

    /// Releases each etcd that has data with the restored settings, and returns a sentence for each other one.
    pub(super) fn finish(&self) -> Result<Vec<String>, Failure> {
        let mut held = Vec::new();
        let mut report = |how: String| {
            held.push(format!(
                "etcd has no data on this host, and would start an empty cluster, so {how}. \
                 `rekindle replace`, `rekindle recover` or `rekindle restore` will let etcd start again"
            ));
        };
        for path in &self.manifests {
            let data_dir = from_manifest(Manifest::read(path)?).path_flag("data-dir");
            if data_dir.is_some_and(|path| !lacks_data(&path)) {
                hold::release_manifest(path)?;
            } else {
                report(format!("its manifest is held in {}", held_path(path).display()));
            }
        }
        if self.units.is_empty() {
            return Ok(held);
        }
        hold::reload_units()?;
        let mut to_enable = Vec::new();
        for unit in &self.units {
            if let Some(data_dir) = unit.empty_data_dir() {
                hold::hold_unit(&unit.name, Some(&data_dir))?;
                report(format!("the drop-in {HOLD_DROP_IN} keeps {} from starting", unit.name));
                to_enable.push(&unit.name);
            } else {
                hold::release_unit(&unit.name)?;
            }
        }
        // The link that enables a unit is not among the saved files.
        held.extend(to_enable.into_iter().map(|unit| {
            let enable = ShellCommand::new("systemctl").args(["enable", unit]);
            format!("To start etcd at each boot, run `{enable}`")
        }));
        hold::reload_units().map(|()| held)
    }
}

impl UnitHold {
    /// The unit's data directory, if the unit would start an empty etcd in it.
    fn empty_data_dir(&self) -> Option<PathBuf> {
        let etcd = member_unit(&self.name).filter(is_unguarded)?;
        // Behind a wrapper the path is a guess, which must not block a unit that has worked.
        let is_trusted = !self.was_usable || etcd.directory("data-dir").is_ok();
        etcd.path_flag("data-dir").filter(|path| is_trusted && lacks_data(path))
    }
}

fn has(saved: &HostFilesBackup, path: &Path) -> bool {
    saved.entries.iter().any(|entry| Path::new(&entry.path) == path)
}

fn text(entry: &FileEntry) -> Option<&str> {
    match &entry.kind {
        FileKind::File(bytes) => std::str::from_utf8(bytes).ok(),
        FileKind::Directory | FileKind::Link(_) => None,
    }
}

/// Whether nothing else decides how this etcd starts without data.
fn is_unguarded(etcd: &LocalEtcd) -> bool {
    !etcd.distribution.owns_membership && !etcd.has_start_guard()
}

/// The directory of static pods, according to the saved configuration of the kubelet.
fn kubelet_directory(saved: &HostFilesBackup) -> PathBuf {
    let config = saved.entries.iter().find(|entry| entry.path == KUBELET_CONFIG).and_then(text);
    let mut lines = config.unwrap_or_default().lines();
    match lines.find_map(|line| line.strip_prefix("staticPodPath:")) {
        Some(path) => path.trim().trim_matches(['"', '\'']).into(),
        None => Path::new(KUBEADM_PATH).with_file_name(""),
    }
}

/// Whether `entry` is a manifest of etcd that must stay out of the kubelet's directory for now.
fn must_hold(path: &Path, entry: &FileEntry) -> Result<bool, Failure> {
    let saved = text(entry).and_then(|yaml| Manifest::parse(path, yaml).ok()).map(from_manifest);
    let Some(saved) = saved.filter(is_unguarded) else { return Ok(false) };
    let present = path.exists().then(|| Manifest::read(path).ok()).flatten().map(from_manifest);
    let Some(present) = present else { return Ok(true) };
    let empty_data_dir = |etcd: &LocalEtcd| {
        etcd.directory("data-dir").ok().flatten().filter(|path| lacks_data(path))
    };
    // An etcd whose files were deleted still has its data, as long as it runs.
    let mut processes = etcd_processes().into_iter();
    let is_running = processes
        .any(|it| it.flags.get("data-dir").map(String::as_str) == present.flag("data-dir"));
    if !is_running && empty_data_dir(&present).is_some() {
        return Ok(true);
    }
    match empty_data_dir(&saved)
        .filter(|empty| Some(empty) != present.path_flag("data-dir").as_ref())
    {
        None => Ok(false),
        Some(empty) => Err(Failure::refused(format!(
            "the saved {} would restart this host's etcd on {}, which has no data; nothing was \
             written",
            path.display(),
            empty.display()
        ))
        .remedy("restore into an empty directory, and copy the files that you need from there")),
    }
}

/// The units whose definition or settings the backup may have. Empty without root or systemd.
fn plan_units(saved: &HostFilesBackup) -> Vec<UnitHold> {
    let is_root = rustix::process::geteuid().is_root();
    let Some(listed) = is_root.then(unit_names).flatten() else { return Vec::new() };
    let paths = saved.entries.iter().map(|entry| Path::new(&entry.path));
    let names = paths.filter(|path| path.iter().any(|part| part == "systemd"));
    let names = names.filter_map(|path| Some(path.file_name()?.to_str()?.trim_end_matches(".d")));
    let in_backup: BTreeSet<_> = names
        .filter(|name| name.contains("etcd") && name.ends_with(".service"))
        .filter(|name| !name.ends_with("@.service"))
        .map(str::to_owned)
        .collect();
    let plan = |name: &String| {
        let present = member_unit(name);
        // An alias has no drop-ins of its own.
        let is_alias =
            present.as_ref().is_some_and(|it| it.selector_value().as_ref() != Some(name));
        let has_settings =
            present.as_ref().is_some_and(|etcd| etcd.files().iter().any(|path| has(saved, path)));
        // Optional environment files that are missing now are not among the unit's files.
        let is_concerned = in_backup.contains(name)
            || has_settings
            || present.is_some() && saved.entries.iter().any(|it| it.path.contains("/etcd"));
        let data_dir = present.as_ref().and_then(|etcd| etcd.path_flag("data-dir"));
        (is_concerned && !is_alias && !hold::is_unit_in_recovery(name)).then(|| UnitHold {
            name: name.clone(),
            was_usable: present.is_some() && !hold::is_unit_held(name),
            is_held_first: data_dir.is_none_or(|path| lacks_data(&path)),
        })
    };
    listed.union(&in_backup).filter_map(plan).collect()
}
