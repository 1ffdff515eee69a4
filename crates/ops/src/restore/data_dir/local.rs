//! The parts of a restore that depend on how etcd is deployed on this host.

use super::options::RestoreOptions;
use super::target::{RestoreSettings, TargetDirectories, is_same_path};
use crate::local_etcd::hold::release_restored;
use crate::local_etcd::manifest::{KUBEADM_PATH, stray_manifests};
use crate::local_etcd::{LocalEtcd, Purpose, Selector, Supervisor};
use crate::local_etcd::{discover, distributions_on_host, selected};
use crate::runtime::context::Context;
use crate::runtime::error::Failure;
use rekindle_config::static_pod::current_manifest_path;
use rekindle_datadir::Place;
use rekindle_os::command::ShellCommand;
use rekindle_protocol::exit::Code;
use std::path::{Path, PathBuf};
use std::process::Command;

/// The etcd that `--from-manifest` or `--local-etcd` selects. Without these flags, a restore has
/// etcdutl's defaults, whatever runs on the host.
pub(super) fn select(
    context: &Context,
    options: &RestoreOptions,
) -> Result<Option<LocalEtcd>, Failure> {
    let from_manifest = options.target.from_manifest.as_deref();
    let local_etcd = options
        .target
        .local_etcd
        .as_deref()
        .or(options.target.unit.as_deref())
        .filter(|which| *which != "none");
    if from_manifest.is_none() && local_etcd.is_none() {
        return Ok(None);
    }
    let lacks_kubeadm = from_manifest.is_some_and(|path| {
        path == Path::new(KUBEADM_PATH) && !current_manifest_path(path).exists()
    });
    let found = selected(
        context,
        Selector { from_manifest, local_etcd, purpose: Purpose::Restore, ..Selector::default() },
    );
    let found = found.map_err(|failure| match lacks_kubeadm {
        true => failure.remedy(
            "name the manifest with --from-manifest=FILE. To search this host for etcd's \
             settings, use --local-etcd instead",
        ),
        false => failure,
    })?;
    let Some(local) = found else { return Ok(None) };
    if matches!(local.supervisor, Supervisor::External) {
        let message =
            format!("etcd does not run on this host, according to {}", local.description());
        return Err(Failure::refused(message).remedy("run this command on each etcd host"));
    }
    if local_etcd.is_some() && options.target.data_dir.is_none() && options.target.members.is_none()
    {
        local.ensure_not_owned("restore")?;
        local.ensure_matches_process()?;
    }
    Ok(Some(local))
}

/// Warnings for the plan about what etcd's deployment will do with the restored data.
pub(super) fn warnings(
    context: &Context,
    options: &RestoreOptions,
    settings: &RestoreSettings,
    local: Option<&LocalEtcd>,
) -> Vec<String> {
    let TargetDirectories::One { data_dir, .. } = &settings.directories else { return Vec::new() };
    let mut warnings = Vec::new();
    if local.is_none() && options.target.data_dir.is_none() {
        warnings.push(format!(
            "no --data-dir was given, so the data will be restored to ./{}. To restore the etcd \
             of this host, add --local-etcd",
            data_dir.display()
        ));
    }
    let found = local.is_none().then(|| owner_of(context, data_dir)).flatten();
    let Some(local) = local.or(found.as_ref()) else { return warnings };
    if local.distribution.owns_membership {
        warnings.push(format!(
            "{} manages etcd's membership and may reject or overwrite the restored data. Run \
             rekindle runbook to see how to restore such a cluster",
            local.distribution.name
        ));
    }
    if let Some(manifest) = local.manifest() {
        warnings.extend(stray_manifest_warnings(&manifest.path));
    }
    warnings
}

/// The distribution's etcd, if a distribution manages the member in `data_dir`.
fn owner_of(context: &Context, data_dir: &Path) -> Option<LocalEtcd> {
    distributions_on_host().iter().find(|distribution| distribution.owns_membership)?;
    let local = discover(context, Selector::default()).ok()??;
    is_same_path(&local.path_flag("data-dir")?, data_dir).then_some(local)
}

fn stray_manifest_warnings(manifest: &Path) -> Vec<String> {
    // For a restore by hand, the manifest has been moved out of the kubelet's directory.
    let kubeadm = Path::new(KUBEADM_PATH);
    let is_moved = manifest.parent() != kubeadm.parent() && manifest.starts_with("/etc/kubernetes");
    let strays = stray_manifests(if is_moved { kubeadm } else { manifest });
    let warning = |stray: &PathBuf| {
        format!(
            "stray manifest {}: this copy can start etcd or the control plane with other \
             settings. The kubelet runs every file in its manifest directory. Move the file \
             elsewhere",
            stray.display()
        )
    };
    strays.iter().map(warning).collect()
}

/// The directories that a restore of `place` creates or replaces. Call it before the restore: the
/// first missing directory above the data stands for everything below it.
pub(super) fn written_directories(place: &Place) -> Vec<PathBuf> {
    let wal_dir = place.wal.as_ref().map(|wal| wal.wal_dir.as_path());
    let top = |path: &Path| {
        path.ancestors().take_while(|above| !above.exists()).last().unwrap_or(path).to_owned()
    };
    std::iter::once(place.swapped()).chain(wal_dir).map(top).collect()
}

/// Lets etcd start on the restored data, if it was held for lack of data.
pub(super) fn release_held_etcd(
    context: &Context,
    settings: &RestoreSettings,
    local: Option<&LocalEtcd>,
) -> Result<(), Failure> {
    let TargetDirectories::One { data_dir, .. } = &settings.directories else { return Ok(()) };
    let changes = release_restored(local, |path| is_same_path(path, data_dir));
    for change in changes.map_err(|failure| failure.with_progress("the data was restored"))? {
        context.info(change);
    }
    Ok(())
}

/// Gives `directories` to the `User=` of etcd's unit, if it has one.
pub(super) fn chown_to_unit_user(
    local: Option<&LocalEtcd>,
    directories: &[PathBuf],
) -> Result<(), Failure> {
    let Some(Supervisor::Systemd { unit }) = local.map(|local| &local.supervisor) else {
        return Ok(());
    };
    let failure = |reason: String| {
        let message = format!(
            "the data was restored, but its owner cannot be changed to the user of unit {unit}: {reason}"
        );
        Failure::new(Code::Failed, message)
    };
    let mut show = Command::new("systemctl");
    show.args(["show", "--property=User,Group,DynamicUser", unit]);
    let Some(owner) = unit_owner(&run(&mut show).map_err(failure)?) else { return Ok(()) };
    run(Command::new("chown").args(["-R", &owner]).args(directories)).map(drop).map_err(|reason| {
        let paths = directories.iter().map(|path| path.display());
        let chown = ShellCommand::new("chown").arg("-R").arg(&owner).args(paths);
        failure(reason).remedy(format!("run as root: {chown}"))
    })
}

/// The owner argument of `chown` for the output of `systemctl show`. An empty group stands for the
/// user's login group. systemd itself sets the owner for a dynamic user.
fn unit_owner(properties: &str) -> Option<String> {
    let value = |name: &str| {
        let mut pairs = properties.lines().filter_map(|line| line.split_once('='));
        pairs.find(|(key, _)| *key == name).map_or("", |(_, value)| value.trim())
    };
    let (user, group) = (value("User"), value("Group"));
    // chown cannot look up the login group of a numeric user.
    let is_bare = group.is_empty() && user.parse::<u32>().is_ok();
    let owner = if is_bare { user.to_owned() } else { format!("{user}:{group}") };
    (!user.is_empty() && value("DynamicUser") != "yes").then_some(owner)
}

/// The standard output of `command`, or the reason why it failed.
fn run(command: &mut Command) -> Result<String, String> {
    let program = command.get_program().display().to_string();
    let output = command.output().map_err(|error| format!("cannot run {program}: {error}"))?;
    match output.status.success() {
        true => Ok(String::from_utf8_lossy(&output.stdout).into_owned()),
        false => {
            let errors = String::from_utf8_lossy(&output.stderr);
            Err(format!("{program} failed: {}", errors.lines().next().unwrap_or_default()))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_owner_is_the_static_user_of_the_unit() {
        for (shown, want) in [
            ("User=etcd\nGroup=\nDynamicUser=no\n", Some("etcd:")),
            ("User=etcd\nGroup=data\n", Some("etcd:data")),
            ("User=998\nGroup=\n", Some("998")),
            ("User=\nGroup=\nDynamicUser=no\n", None),
            ("User=etcd\nGroup=etcd\nDynamicUser=yes\n", None),
        ] {
            assert_eq!(unit_owner(shown).as_deref(), want, "{shown}");
        }
    }
}
