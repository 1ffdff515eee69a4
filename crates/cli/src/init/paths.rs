//! The locations of the files that `init` creates.

use super::SetupArgs;
use crate::agent::CONFIG;
use crate::connect::Env;
use crate::failure::Failure;
use rekindle_agent::surroundings::RECOVERY_KEY_FILE;
use std::path::{Component, Path, PathBuf};

/// The state directory of root, and of the systemd service.
pub(super) const SYSTEM_STATE: &str = "/var/lib/rekindle";

/// Absolute paths that can be written to a configuration file.
#[derive(Debug)]
pub(super) struct Paths {
    pub config: PathBuf,
    pub keys: PathBuf,
    pub state: PathBuf,
}

impl Paths {
    pub(super) fn new(
        args: &SetupArgs,
        config: Option<&Path>,
        is_root: bool,
        env: Env<'_>,
    ) -> Result<Self, Failure> {
        let below = |variable: &str, in_home: &str, flag: &str| {
            let set = env(variable).map(PathBuf::from).filter(|path| path.is_absolute());
            let base = set.or_else(|| Some(Path::new(&env("HOME")?).join(in_home)));
            base.map(|base| base.join("rekindle")).ok_or_else(|| {
                Failure::usage("cannot determine a default directory, because HOME is not set")
                    .remedy(format!("pass {flag}"))
            })
        };
        let config = absolute(&match config {
            Some(path) => path.to_owned(),
            None if is_root => CONFIG.into(),
            None => below("XDG_CONFIG_HOME", ".config", "--write-config")?.join("config.yaml"),
        })?;
        let state = absolute(&match &args.state_dir {
            Some(path) => path.clone(),
            None if is_root => SYSTEM_STATE.into(),
            None => below("XDG_STATE_HOME", ".local/state", "--state-dir")?,
        })?;
        let keys = absolute(args.keys_dir.as_deref().or(config.parent()).unwrap_or(&config))?;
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

    /// Refuses locations inside a local archive, and a state directory that holds unrelated files.
    pub(super) fn check(&self, archive: Option<&Path>) -> Result<(), Failure> {
        let flags = [
            (&self.config, "--write-config"),
            (&self.keys, "--keys-dir"),
            (&self.state, "--state-dir"),
        ];
        for (path, flag) in flags {
            if archive.is_some_and(|archive| resolved(path).starts_with(resolved(archive))) {
                return Err(Failure::usage(format!("{} is inside the archive", path.display()))
                    .remedy(format!("pass {flag} with a location outside the archive")));
            }
        }
        // The agent's user becomes the owner of everything in the state directory.
        let names = std::fs::read_dir(&self.state).into_iter().flatten().flatten();
        let names: Vec<_> =
            names.map(|it| it.file_name()).filter(|it| it != "lost+found").collect();
        if !names.is_empty() && !names.iter().any(|name| name == "clusters" || name == "spool") {
            let what = format!("state directory {} contains unrelated files", self.state.display());
            return Err(
                Failure::refused(what).remedy("pass --state-dir with a new or empty directory")
            );
        }
        Ok(())
    }
}

/// Makes a path absolute. Symbolic links are kept, because certificates are often rotated by replacing one.
pub(super) fn absolute(path: &Path) -> Result<PathBuf, Failure> {
    let full = std::path::absolute(path).map_err(|error| Failure::io("resolving", path, &error))?;
    let full: PathBuf = match full.components().any(|part| part == Component::ParentDir) {
        true => resolved(&full),
        false => full.components().collect(),
    };
    if full.to_str().is_none_or(|text| text.contains(char::is_control)) {
        let what = format!("invalid path {full:?}: it must be UTF-8 without control characters");
        return Err(Failure::usage(what).remedy("choose another path"));
    }
    Ok(full)
}

/// An absolute path without symbolic links or `..`. The path does not have to exist.
fn resolved(path: &Path) -> PathBuf {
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
    use crate::args::{Args, Command};
    use clap::Parser;

    fn defaults(is_root: bool, variables: &[(&str, &str)]) -> Result<[String; 3], Failure> {
        let Command::Init(args) = Args::parse_from(["rekindle", "init", "/a"]).command else {
            panic!("not init")
        };
        let env = |name: &str| Some(variables.iter().find(|it| it.0 == name)?.1.to_owned());
        let Paths { config, keys, state } = Paths::new(&args, None, is_root, &env)?;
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
