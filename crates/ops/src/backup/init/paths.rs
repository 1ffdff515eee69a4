//! The locations of the files that `init` creates.

use super::{DEFAULT_CONFIG_PATH, SetupOptions};
use crate::access::cluster::EnvLookup;
use crate::runtime::error::Failure;
use rekindle_config::risks::RECOVERY_KEY_FILE;
use std::path::{Component, Path, PathBuf};

/// The state directory of root, and of the systemd service.
pub(super) const SYSTEM_STATE_DIR: &str = "/var/lib/rekindle";

/// The names that Rekindle or the file system creates directly in a state directory.
const STATE_ENTRIES: [&str; 13] = [
    "agent.id",
    "agent.lock",
    "check.json",
    "clusters",
    "config.part",
    "config.yaml",
    "lost+found",
    "open-alerts.json",
    "pause.json",
    "pause.part",
    "requests",
    "restored",
    "spool",
];

/// Absolute paths that can be written to a configuration file.
#[derive(Debug)]
pub(super) struct SetupPaths {
    pub config: PathBuf,
    pub keys: PathBuf,
    pub state: PathBuf,
}

impl SetupPaths {
    pub(super) fn new(
        options: &SetupOptions,

        is_root: bool,
        env: EnvLookup<'_>,
    ) -> Result<Self, Failure> {
        let below = |variable: &str, in_home: &str, flag: &str| {
            let set = env(variable).map(PathBuf::from).filter(|path| path.is_absolute());
            let base = set.or_else(|| Some(Path::new(&env("HOME")?).join(in_home)));
            base.map(|base| base.join("rekindle")).ok_or_else(|| {
                Failure::usage("cannot determine a default directory, because HOME is not set")
                    .remedy(format!("pass {flag}"))
            })
        };
        let config = absolute(&match &options.write_config {
            Some(path) => path.clone(),
            None if is_root => DEFAULT_CONFIG_PATH.into(),
            None => below("XDG_CONFIG_HOME", ".config", "--write-config")?.join("config.yaml"),
        })?;
        let state = absolute(&match &options.state_dir {
            Some(path) => path.clone(),
            None if is_root => SYSTEM_STATE_DIR.into(),
            None => below("XDG_STATE_HOME", ".local/state", "--state-dir")?,
        })?;
        let keys = absolute(options.keys_dir.as_deref().or(config.parent()).unwrap_or(&config))?;
        Ok(Self { config, keys, state })
    }

    /// The private key that the agent uses.
    pub(super) fn identity(&self) -> PathBuf {
        self.keys.join("identity.txt")
    }

    /// The private key that the user moves off the host.
    pub(super) fn recovery_key(&self) -> PathBuf {
        self.keys.join(RECOVERY_KEY_FILE)
    }

    /// Refuses locations that overlap each other or etcd's data, and a state directory that holds unrelated files.
    pub(super) fn check(&self, archive: Option<&Path>) -> Result<(), Failure> {
        if let Some(archive) = archive {
            refuse_inside_etcd(archive, "choose an archive location")?;
        }
        let (state, archive) = (canonical_path(&self.state), archive.map(canonical_path));
        // The last value is whether the path must be outside the state directory, whose files the agent replaces.
        for (path, flag, avoids_state) in [
            (&self.config, "--write-config", true),
            (&self.keys, "--keys-dir", true),
            (&self.state, "--state-dir", false),
        ] {
            let action = format!("pass {flag} with a location");
            refuse_inside_etcd(path, &action)?;
            let real = canonical_path(path);
            let container = if archive.as_ref().is_some_and(|archive| real.starts_with(archive)) {
                "the archive"
            } else if avoids_state && real.starts_with(&state) {
                "the state directory"
            } else {
                continue;
            };
            return Err(Failure::usage(format!("{} is inside {container}", path.display()))
                .remedy(format!("{action} outside {container}")));
        }
        // The agent's user becomes the owner of everything in the state directory.
        let is_own = |path: &Path| {
            STATE_ENTRIES.iter().any(|name| path.ends_with(name))
                || rekindle_os::fs::is_partial(path)
                || archive.as_ref().is_some_and(|archive| archive.starts_with(path))
        };
        let entries = std::fs::read_dir(&state).into_iter().flatten().flatten();
        let Some(other) = entries.map(|it| it.path()).find(|path| !is_own(path)) else {
            return Ok(());
        };
        let message = format!(
            "state directory {} contains files that do not belong to Rekindle, such as {}",
            self.state.display(),
            other.display()
        );
        Err(Failure::refused(message).remedy("pass --state-dir with a new or empty directory"))
    }
}

/// Refuses a path inside an etcd data directory. `action` is the start of the remedy.
fn refuse_inside_etcd(path: &Path, action: &str) -> Result<(), Failure> {
    let real = canonical_path(path);
    let Some(data) = real.ancestors().find(|it| it.join("member/snap/db").exists()) else {
        return Ok(());
    };
    let what = format!(
        "{} is inside etcd's data directory {}, which a restore renames and replaces",
        path.display(),
        data.display()
    );
    Err(Failure::refused(what).remedy(format!("{action} outside {}", data.display())))
}

/// Makes a path absolute. Symbolic links are kept, because certificates are often rotated by replacing one.
pub(super) fn absolute(path: &Path) -> Result<PathBuf, Failure> {
    let full = std::path::absolute(path).map_err(|error| Failure::io("resolving", path, &error))?;
    let full: PathBuf = match full.components().any(|part| part == Component::ParentDir) {
        true => canonical_path(&full),
        false => full.components().collect(),
    };
    if full.to_str().is_none_or(|text| text.contains(char::is_control)) {
        let message = format!("invalid path {full:?}: it must be UTF-8 without control characters");
        return Err(Failure::usage(message).remedy("choose another path"));
    }
    Ok(full)
}

/// An absolute path without symbolic links or `..`. The path does not have to exist.
fn canonical_path(path: &Path) -> PathBuf {
    path.components().fold(PathBuf::new(), |mut path, part| {
        match part {
            Component::ParentDir => _ = path.pop(),
            _ => path.push(part),
        }
        path.canonicalize().unwrap_or(path)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn defaults(is_root: bool, variables: &[(&str, &str)]) -> Result<[String; 3], Failure> {
        let env = |name: &str| Some(variables.iter().find(|it| it.0 == name)?.1.to_owned());
        let SetupPaths { config, keys, state } =
            SetupPaths::new(&SetupOptions::default(), is_root, &env)?;
        Ok([config, keys, state].map(|path| path.display().to_string()))
    }

    #[test]
    fn defaults_depend_on_the_user() {
        let home = ("HOME", "/h");
        let root = ["/etc/rekindle/config.yaml", "/etc/rekindle", "/var/lib/rekindle"];
        assert_eq!(defaults(true, &[home]).unwrap(), root);
        let user =
            ["/h/.config/rekindle/config.yaml", "/h/.config/rekindle", "/h/.local/state/rekindle"];
        assert_eq!(defaults(false, &[home, ("XDG_STATE_HOME", "relative")]).unwrap(), user);
        let xdg = [home, ("XDG_CONFIG_HOME", "/c"), ("XDG_STATE_HOME", "/s")];
        assert_eq!(
            defaults(false, &xdg).unwrap(),
            ["/c/rekindle/config.yaml", "/c/rekindle", "/s/rekindle"]
        );
        assert!(defaults(false, &[]).is_err());
    }
}
