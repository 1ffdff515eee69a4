//! Reads the agent's installed systemd unit from its files, so that a change counts before a reload.

use super::DEFAULT_CONFIG_PATH;
use crate::local_etcd::split_words;
use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

/// The directories of units, in order of precedence.
const UNIT_DIRECTORIES: [&str; 4] = [
    "/etc/systemd/system",
    "/run/systemd/system",
    "/usr/lib/systemd/system",
    "/lib/systemd/system",
];

/// The text of `rekindle.service`, followed by its drop-ins.
pub(crate) struct InstalledUnit(String);

/// Returns `None` if the unit is not installed.
pub(crate) fn installed_unit() -> Option<InstalledUnit> {
    let directories = UNIT_DIRECTORIES.map(Path::new);
    let unit =
        directories.iter().find_map(|it| fs::read_to_string(it.join("rekindle.service")).ok())?;
    let lists =
        directories.iter().rev().filter_map(|it| fs::read_dir(it.join("rekindle.service.d")).ok());
    let drop_ins: BTreeMap<_, _> =
        lists.flatten().flatten().map(|it| (it.file_name(), it.path())).collect();
    let drop_ins =
        drop_ins.into_values().filter(|it| it.extension().is_some_and(|it| it == "conf"));
    let texts = std::iter::once(unit).chain(drop_ins.filter_map(|it| fs::read_to_string(it).ok()));
    Some(InstalledUnit(Vec::from_iter(texts).join("\n").replace("\\\n", " ")))
}

impl InstalledUnit {
    /// The words of a setting. An empty assignment resets it.
    fn words(&self, name: &str) -> Vec<String> {
        let settings = self.0.lines().filter_map(|line| line.split_once('='));
        let values =
            Vec::from_iter(settings.filter(|it| it.0.trim() == name).map(|it| it.1.trim()));
        let current = values.rsplit(|value| value.is_empty()).next().unwrap_or_default();
        current.iter().flat_map(|value| split_words(&value.replace("%%", "%"))).collect()
    }

    /// The program that the unit runs.
    pub(super) fn program(&self) -> Option<PathBuf> {
        self.words("ExecStart").first().map(PathBuf::from)
    }

    /// Whether the agent uses the configuration at `path`.
    pub(crate) fn runs(&self, path: &Path) -> bool {
        let words = self.words("ExecStart");
        let mut words = words.iter().flat_map(|word| word.splitn(2, '='));
        let own = words.find(|word| *word == "--config").and_then(|_| words.next());
        let own = Path::new(own.unwrap_or(DEFAULT_CONFIG_PATH)).canonicalize();
        own.is_ok_and(|own| path.canonicalize().is_ok_and(|path| path == own))
    }

    pub(crate) fn can_write(&self, directory: &Path) -> bool {
        let state =
            self.words("StateDirectory").into_iter().map(|it| Path::new("/var/lib").join(it));
        let opened = [self.words("ReadWritePaths"), self.words("BindPaths")].concat();
        let opened = opened.iter().map(|it| it.trim_start_matches(['-', '+']).rsplit(':').next());
        let mut writable = state.chain(opened.flatten().map(PathBuf::from));
        let resolve = |path: &Path| path.canonicalize().unwrap_or_else(|_| path.to_owned());
        self.words("ProtectSystem").last().is_none_or(|mode| mode != "strict")
            || writable.any(|path| resolve(directory).starts_with(resolve(&path)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_state_directory_and_the_opened_paths_are_writable() {
        for (drop_in, directory, want) in [
            ("", "/var/lib/rekindle/archive", true),
            ("", "/backup", false),
            ("ReadWritePaths=/other -\"/my backup\"", "/my backup/etcd", true),
            ("ReadWritePaths=/backup", "/backups", false),
            ("ReadWritePaths=/backup\nReadWritePaths=", "/backup", false),
            ("ProtectSystem=full", "/backup", true),
        ] {
            let unit = InstalledUnit(format!("{}\n{drop_in}", super::super::systemd::UNIT));
            assert_eq!(unit.can_write(directory.as_ref()), want, "{drop_in}: {directory}");
        }
    }
}
