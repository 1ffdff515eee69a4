//! Keeps an etcd without data from starting, because it would found an empty cluster.
//!
//! A static pod's manifest waits in the directory of stopped pods, and a unit gets a drop-in. A
//! recovery stops etcd with the same files, so it also releases what is held here.

use super::host::{run_systemctl, unit_properties};
use super::manifest::{KUBEADM_PATH, Manifest};
use super::model::{LocalEtcd, Supervisor};
use super::select::{from_manifest, read_unit};
use crate::runtime::error::Failure;
use rekindle_config::static_pod::held_path;
use rekindle_os::command::ShellCommand;
use rekindle_os::directory::Owner;
use rekindle_os::fs::{Durability, remove_if_exists, write_atomic_as};
use rekindle_protocol::exit::Code;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

/// Directory for the administrator's units and drop-ins.
const UNIT_DIR: &str = "/etc/systemd/system";
/// Name of the drop-in that prevents a unit from starting.
pub const HOLD_DROP_IN: &str = "90-rekindle-held.conf";
/// Name of the file among a unit's drop-ins that marks an unfinished recovery or replacement.
pub const SAVED_DROP_IN: &str = "80-rekindle.conf.before";

/// The directory of a unit's drop-ins.
pub fn drop_in_dir(unit: &str) -> PathBuf {
    Path::new(UNIT_DIR).join(format!("{unit}.d"))
}

/// Path of the copy of a manifest that an unfinished recovery or replacement keeps.
pub fn original_path(manifest: &Path) -> PathBuf {
    held_path(manifest).with_added_extension("before")
}

/// Whether `data_dir` certainly has no member data. That includes a fenced directory.
pub fn lacks_data(data_dir: &Path) -> bool {
    match std::fs::read_dir(data_dir.join("member")) {
        Ok(mut entries) => entries.next().is_none(),
        Err(error) => matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory),
    }
}

/// The commands that move the manifest at `now` to the directory of stopped pods. `manifest` is its
/// path in the kubelet's directory.
pub fn hold_commands(now: &Path, manifest: &Path) -> Vec<ShellCommand> {
    let held = held_path(manifest);
    vec![
        ShellCommand::new("mkdir").arg("-p").location(held.parent().unwrap_or(&held).display()),
        ShellCommand::new("mv").location(now.display()).location(held.display()),
    ]
}

impl LocalEtcd {
    /// Whether `rekindle reconfigure` runs before each start, and decides what an empty member does.
    pub fn has_start_guard(&self) -> bool {
        match &self.supervisor {
            Supervisor::Systemd { unit } => {
                let shown = unit_properties(unit, "ExecStartPre,ExecStart");
                shown.0.split_whitespace().any(|word| word == "reconfigure")
            }
            _ => self.manifest().is_some_and(Manifest::runs_reconfigure),
        }
    }
}

/// Prevents `unit` from starting until `data_dir` has member data. Without `data_dir`, it never
/// starts. A running etcd is not stopped. systemd must reload its units afterwards.
pub fn hold_unit(unit: &str, data_dir: Option<&Path>) -> Result<(), Failure> {
    let directory = drop_in_dir(unit);
    let path = directory.join(HOLD_DROP_IN);
    let condition = match data_dir {
        Some(data_dir) => data_dir.join("member/snap").display().to_string(),
        None => format!("!{}", path.display()),
    };
    let text = format!(
        "# Written by Rekindle. Without data, etcd would start an empty cluster.\n\
         [Unit]\nAssertPathExists={}\n",
        condition.replace('%', "%%")
    );
    std::fs::create_dir_all(&directory)
        .and_then(|()| {
            write_atomic_as(Owner::Creator, &path, text.as_bytes(), 0o644, Durability::Synced)
        })
        .map_err(|error| Failure::io("writing", &path, &error))
}

/// Removes the drop-in of [`hold_unit`]. systemd must reload its units afterwards.
pub(crate) fn release_unit(unit: &str) -> Result<(), Failure> {
    let path = drop_in_dir(unit).join(HOLD_DROP_IN);
    remove_if_exists(&path).map_err(|error| Failure::io("removing", &path, &error))
}

/// Whether a recovery or a replacement has stopped `unit`, and so owns its drop-in.
pub(crate) fn is_unit_in_recovery(unit: &str) -> bool {
    drop_in_dir(unit).join(SAVED_DROP_IN).exists()
}

pub(crate) fn is_unit_held(unit: &str) -> bool {
    drop_in_dir(unit).join(HOLD_DROP_IN).exists()
}

pub(crate) fn reload_units() -> Result<(), Failure> {
    run_systemctl(&["daemon-reload"]).map(drop).map_err(|reason| {
        Failure::new(Code::Failed, format!("cannot reload systemd's units: {reason}"))
    })
}

/// Moves a held manifest into the kubelet's directory, unless a recovery holds it. Returns whether
/// it did.
pub(crate) fn release_manifest(manifest: &Path) -> Result<bool, Failure> {
    let held = held_path(manifest);
    if manifest.exists() || !held.exists() || original_path(manifest).exists() {
        return Ok(false);
    }
    std::fs::rename(&held, manifest).map_err(|error| Failure::io("moving back", &held, &error))?;
    Ok(true)
}

/// Releases the etcd whose data was just restored, and returns a line for each change. `selected` is
/// the etcd that the restore took its settings from, and `is_restored` tests a data directory.
pub(crate) fn release_restored(
    selected: Option<&LocalEtcd>,
    is_restored: impl Fn(&Path) -> bool,
) -> Result<Vec<String>, Failure> {
    let is_meant = |etcd: &LocalEtcd| {
        selected.is_some_and(|selected| selected.origin == etcd.origin)
            || etcd.path_flag("data-dir").is_some_and(|path| is_restored(&path))
    };
    let mut changes = Vec::new();
    let named = selected.and_then(LocalEtcd::manifest).map(|manifest| manifest.path.as_path());
    for path in named.into_iter().chain([Path::new(KUBEADM_PATH)]) {
        if held_path(path).exists()
            && Manifest::read(path).is_ok_and(|manifest| is_meant(&from_manifest(manifest)))
            && release_manifest(path)?
        {
            changes.push(format!("moved etcd's manifest back to {}", path.display()));
        }
    }
    changes.extend(release_units(is_meant)?);
    Ok(changes)
}

/// Releases the units that are held for lack of data and that `is_meant` selects. Returns a line for
/// each.
pub fn release_units(is_meant: impl Fn(&LocalEtcd) -> bool) -> Result<Vec<String>, Failure> {
    let mut changes = Vec::new();
    for entry in std::fs::read_dir(UNIT_DIR).into_iter().flatten().flatten() {
        let name = entry.file_name();
        if let Some(unit) = name.to_str().and_then(|name| name.strip_suffix(".d"))
            && is_unit_held(unit)
            && !is_unit_in_recovery(unit)
            && read_unit(unit).is_ok_and(|etcd| is_meant(&etcd))
        {
            release_unit(unit)?;
            reload_units()?;
            changes.push(format!("removed the drop-in that kept {unit} from starting"));
        }
    }
    Ok(changes)
}
