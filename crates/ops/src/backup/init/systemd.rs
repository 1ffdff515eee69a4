//! The files and commands that start the agent as a systemd service.
//!
//! The unit in `dist/systemd` runs as the user `rekindle` in a sandbox. A drop-in opens the sandbox only as far as the
//! configuration requires.

use super::DEFAULT_CONFIG_PATH;
use super::files::{PUBLIC_MODE, PlannedFile};
use super::installed_unit;
use super::paths::{SYSTEM_STATE_DIR, SetupPaths};
use crate::runtime::error::Failure;
use rekindle_os::command::ShellCommand;
use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

pub(super) const UNIT: &str = include_str!("../../../../../dist/systemd/rekindle.service");
/// The program that [`UNIT`] runs.
const UNIT_PROGRAM: &str = "/usr/local/bin/rekindle";

/// The parts of the service that are already installed.
pub(super) struct InstalledService {
    /// The program that the installed unit runs. `None` if the unit is not installed.
    unit_program: Option<PathBuf>,
    has_user: bool,
    /// The running executable.
    program: PathBuf,
}

impl InstalledService {
    pub(super) fn detect(program: &Path) -> Self {
        let users = fs::read_to_string("/etc/passwd").unwrap_or_default();
        Self {
            unit_program: installed_unit().map(|unit| unit.program().unwrap_or(program.to_owned())),
            has_user: users.lines().any(|line| line.starts_with("rekindle:")),
            program: program.to_owned(),
        }
    }
}

/// The files that the agent must have access to.
pub(super) struct ServiceAccess<'a> {
    pub paths: &'a SetupPaths,
    /// The archives that are local directories.
    pub archives: Vec<&'a Path>,
    /// Private files that `init` creates for the agent.
    pub secrets: Vec<&'a Path>,
    /// Existing files, whose owner must not change.
    pub inputs: Vec<&'a Path>,
    /// Whether the agent backs up the host's files, which include private keys.
    pub host_files: bool,
}

/// The files to create next to the configuration, and the shell commands that install them and start the service.
#[derive(Default)]
pub(super) struct ServiceSetup {
    pub files: Vec<PlannedFile>,
    pub commands: Vec<String>,
}

pub(super) fn plan_service(
    access: &ServiceAccess<'_>,
    installed: &InstalledService,
) -> ServiceSetup {
    let run = |program: &str, flags: &[&str], paths: &[&Path]| {
        ShellCommand::new(program)
            .args(flags)
            .args(paths.iter().map(|path| path.display()))
            .to_string()
    };
    let (mut files, mut commands) = (Vec::new(), Vec::new());
    if !installed.has_user {
        commands.push("useradd --system --user-group rekindle".to_owned());
    }
    if !access.secrets.is_empty() {
        commands.push(run("chown", &["rekindle:"], &access.secrets));
    }
    commands.push(run("chown", &["-R", "rekindle:"], &access.writable()));
    let program = installed.unit_program.as_deref().unwrap_or(Path::new(UNIT_PROGRAM));
    if installed.unit_program.is_none() && program != installed.program {
        commands.push(run("install", &[], &[&installed.program, Path::new(UNIT_PROGRAM)]));
    }
    let unit = installed.unit_program.is_none().then(|| UNIT.to_owned());
    for (name, purpose, target, text) in [
        ("rekindle.service", "systemd unit", "rekindle.service", unit),
        (
            "systemd-drop-in.conf",
            "systemd drop-in",
            "rekindle.service.d/init.conf",
            access.drop_in(program),
        ),
    ] {
        let Some(text) = text else { continue };
        let path = access.paths.config.with_file_name(name);
        let target = Path::new("/etc/systemd/system").join(target);
        commands.push(run("install", &["-D", "-m", "644"], &[&path, &target]));
        files.push(PlannedFile::new(path, purpose, PUBLIC_MODE, text.as_bytes()));
    }
    commands
        .extend(["systemctl daemon-reload", "systemctl enable --now rekindle"].map(str::to_owned));
    ServiceSetup { files, commands }
}

/// The drop-in with which the installed service reaches the further archive `name`, if it needs one.
pub(super) fn plan_drop_in(
    access: &ServiceAccess<'_>,
    name: &str,
) -> Result<Option<PlannedFile>, Failure> {
    let unit = installed_unit().filter(|unit| unit.runs(&access.paths.config));
    let Some(text) = unit.and_then(|unit| access.drop_in(&unit.program()?)) else {
        return Ok(None);
    };
    let path = format!("/etc/systemd/system/rekindle.service.d/storage-{name}.conf");
    let file = PlannedFile::new(path.into(), "systemd drop-in", PUBLIC_MODE, text.as_bytes());
    file.keep_if_identical().map(Some)
}

impl ServiceAccess<'_> {
    fn writable(&self) -> Vec<&Path> {
        [&[self.paths.state.as_path()], &self.archives[..]].concat()
    }

    /// The text of the drop-in for the unit. `None` if the unit works unchanged.
    fn drop_in(&self, program: &Path) -> Option<String> {
        let (config, mut text) = (self.paths.config.as_path(), String::new());
        if config != Path::new(DEFAULT_CONFIG_PATH) {
            let [program, config] =
                [program, config].map(|it| quote_for_unit(it).replace('$', "$$"));
            text += &format!("ExecStart=\nExecStart={program} agent --config {config}\n");
        }
        for path in self.writable().into_iter().filter(|path| !path.starts_with(SYSTEM_STATE_DIR)) {
            text += &format!("ReadWritePaths={}\n", quote_for_unit(path));
        }
        let own = [&self.writable()[..], &self.secrets].concat();
        let mut shared = [&self.inputs[..], &[config]].concat();
        shared.extend(Some(program).filter(|it| !it.starts_with("/usr")));
        let is_below = |roots: &[&str]| {
            own.iter().chain(&shared).any(|path| roots.iter().any(|root| path.starts_with(root)))
        };
        if is_below(&["/home", "/root", "/run/user"]) {
            text += "ProtectHome=read-only\n";
        }
        if is_below(&["/tmp", "/var/tmp"]) {
            text += "PrivateTmp=no\n";
        }
        let parents = own.iter().filter_map(|path| path.parent());
        let mut needed =
            parents.filter(|it| !it.starts_with(&self.paths.state)).chain(shared.iter().copied());
        if self.host_files || !needed.all(is_open_to_others) {
            text += "# Read files that only their owner can access, such as etcd's client key.
AmbientCapabilities=CAP_DAC_READ_SEARCH
CapabilityBoundingSet=CAP_DAC_READ_SEARCH
PrivateUsers=no
";
        }
        (!text.is_empty()).then(|| format!("# Created by rekindle init.\n[Service]\n{text}"))
    }
}

/// Whether every user can read a file or enter a directory. Paths that do not exist yet count as
/// accessible, because `init` creates them that way.
fn is_open_to_others(path: &Path) -> bool {
    path.ancestors()
        .filter_map(|path| path.metadata().ok())
        .all(|found| found.permissions().mode() & if found.is_dir() { 0o001 } else { 0o004 } != 0)
}

/// Quotes a path for a unit file, where `%` starts a specifier.
fn quote_for_unit(path: &Path) -> String {
    let text = path.to_string_lossy().replace('\\', "\\\\").replace('"', "\\\"");
    format!("\"{}\"", text.replace('%', "%%"))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn packaged_service(archive: Option<&str>, inputs: &[&Path]) -> ServiceSetup {
        let paths = SetupPaths {
            config: DEFAULT_CONFIG_PATH.into(),
            keys: "/etc/rekindle".into(),
            state: SYSTEM_STATE_DIR.into(),
        };
        let identity = paths.identity();
        let (archive, secrets) = (archive.map(Path::new), vec![identity.as_path()]);
        let access = ServiceAccess {
            paths: &paths,
            archives: Vec::from_iter(archive),
            secrets,
            inputs: inputs.to_vec(),
            host_files: false,
        };
        plan_service(
            &access,
            &InstalledService {
                unit_program: Some("/usr/bin/rekindle".into()),
                has_user: true,
                program: "/usr/bin/rekindle".into(),
            },
        )
    }

    fn drop_in(service: &ServiceSetup) -> String {
        String::from_utf8(service.files[0].content.as_ref().unwrap().to_vec()).unwrap()
    }

    #[test]
    fn the_packaged_unit_needs_no_drop_in_for_a_bucket() {
        let service = packaged_service(None, &[]);
        assert!(service.files.is_empty());
        let commands = [
            "chown rekindle: /etc/rekindle/identity.txt",
            "chown -R rekindle: /var/lib/rekindle",
            "systemctl daemon-reload",
            "systemctl enable --now rekindle",
        ];
        assert_eq!(service.commands, commands);
        assert!(UNIT.contains(&format!("ExecStart={UNIT_PROGRAM} agent\n")));
    }

    #[test]
    fn the_drop_in_grants_only_the_access_that_is_needed() {
        let local = drop_in(&packaged_service(Some("/backup/100% etcd"), &[]));
        assert!(local.ends_with("[Service]\nReadWritePaths=\"/backup/100%% etcd\"\n"), "{local}");
        let key = tempfile::NamedTempFile::new().unwrap();
        assert!(
            drop_in(&packaged_service(None, &[key.path()]))
                .contains("AmbientCapabilities=CAP_DAC_READ_SEARCH")
        );
    }
}
