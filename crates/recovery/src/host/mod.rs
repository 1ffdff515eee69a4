//! How the etcd of this host is kept from starting, stopped, told what it is to be, and started.

mod command;
mod exec_start;
mod flags;
mod manifest;
mod static_pod;
mod systemd;

pub use exec_start::is_etcd;
pub use flags::{Flags, forces_new_cluster, of_variables, of_words, variable};
pub use manifest::patch;
pub use static_pod::{held_manifests, manifest_now};

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

/// How long whoever is asked to stop or to start has.
const WITHIN: Duration = Duration::from_secs(120);

/// What starts and stops an etcd here.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Host {
    /// The user's own commands, for a shell; what the etcd is to be is in their environment, as etcd names it.
    Command {
        /// Starts it, and returns.
        start: String,
        /// Stops it, and keeps whatever starts it anew from that.
        stop: String,
    },
    /// A unit of systemd.
    Systemd {
        /// Its full name, with the suffix: see [`Host::systemd`].
        unit: String,
    },
    /// A static pod of the kubelet.
    StaticPod {
        /// Its manifest, in the kubelet's directory.
        manifest: PathBuf,
    },
}

/// What an etcd is to be when it starts: etcd's flags, by their names without dashes.
pub type Settings = BTreeMap<&'static str, String>;

/// Why a host did not do as it was told.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum Fault {
    /// A file.
    #[error("{doing} {}: {cause}", path.display())]
    Io {
        /// What was tried.
        doing: &'static str,
        /// With what.
        path: PathBuf,
        /// What came back.
        cause: io::Error,
    },
    /// A command.
    #[error("{command}: {why}")]
    Command {
        /// What was run.
        command: String,
        /// How it ended, and what it said.
        why: String,
    },
    /// What is there is not as it should be.
    #[error("{0}")]
    Unfit(String),
    /// etcd cannot be started with the settings that it needs. Nothing was changed.
    #[error("{0}")]
    Unsupported(String),
}

impl Host {
    /// The unit that `systemctl` means by this name.
    #[must_use]
    pub fn systemd(unit: &str) -> Self {
        Self::Systemd { unit: systemd::full_name(unit) }
    }

    /// Checks that a unit's etcd would use the settings of [`Self::start`]. An etcd without data needs them to join its cluster.
    ///
    /// # Errors
    /// [`Fault::Unsupported`] if it would not.
    pub fn ensure_takes_settings(&self) -> Result<(), Fault> {
        match self {
            Self::Systemd { unit } => systemd::ensure_takes_settings(unit),
            Self::Command { .. } | Self::StaticPod { .. } => Ok(()),
        }
    }

    /// Keeps the etcd from being started, and stops it. It may take a while until it has ended.
    ///
    /// # Errors
    /// [`Fault`].
    pub fn stop(&self) -> Result<(), Fault> {
        match self {
            Self::Command { stop, .. } => command::shell(stop, &Settings::new(), WITHIN),
            Self::Systemd { unit } => systemd::stop(unit),
            Self::StaticPod { manifest } => static_pod::stop(manifest),
        }
    }

    /// Lets it be started again, as what it is to be, and starts it: alone, where others would read it at once.
    ///
    /// # Errors
    /// [`Fault`].
    pub fn start(&self, settings: &Settings) -> Result<(), Fault> {
        match self {
            Self::Command { start, .. } => command::shell(start, settings, WITHIN),
            Self::Systemd { unit } => systemd::start(unit, settings),
            Self::StaticPod { manifest } => static_pod::start(manifest, settings),
        }
    }

    /// What [`Self::start`] would change of what it is told now: lines that go, and lines that come.
    ///
    /// # Errors
    /// [`Fault`]: it cannot be told that, and could not be started.
    pub fn difference(&self, settings: &Settings) -> Result<Vec<String>, Fault> {
        match self {
            Self::Command { .. } => Ok(Vec::new()),
            Self::Systemd { unit } => systemd::difference(unit, settings),
            Self::StaticPod { manifest } => static_pod::difference(manifest, settings),
        }
    }

    /// Whether it is meant to run, whatever it does at this moment; none where only its process tells.
    ///
    /// # Errors
    /// [`Fault`].
    pub fn is_to_run(&self) -> Result<Option<bool>, Fault> {
        match self {
            Self::Command { .. } => Ok(None),
            Self::Systemd { unit } => systemd::is_to_run(unit).map(Some),
            Self::StaticPod { manifest } => Ok(Some(manifest.exists())),
        }
    }

    /// Whether somebody has stopped it, or taken it away: it has not ended by itself. No where only its process tells.
    ///
    /// # Errors
    /// [`Fault`].
    pub fn is_stopped_by_hand(&self) -> Result<bool, Fault> {
        match self {
            Self::Command { .. } => Ok(false),
            Self::Systemd { unit } => systemd::is_stopped_by_hand(unit),
            Self::StaticPod { manifest } => Ok(!manifest.exists()),
        }
    }

    /// Flags that its etcd has by its unit, as far as they can be read. `None` without a unit, or with a configuration file.
    #[must_use]
    pub fn flags(&self) -> Option<Flags> {
        match self {
            Self::Systemd { unit } => {
                Some(systemd::flags(unit)).filter(|flags| !flags.contains_key("config-file"))
            }
            Self::Command { .. } | Self::StaticPod { .. } => None,
        }
    }

    /// Gives a directory that was made for it, where there was none, to whom it runs as.
    ///
    /// # Errors
    /// [`Fault`].
    pub fn give(&self, directory: &Path) -> Result<(), Fault> {
        match self {
            Self::Systemd { unit } => systemd::give(unit, directory),
            Self::Command { .. } | Self::StaticPod { .. } => Ok(()),
        }
    }

    /// Takes back what [`Self::start`] has told it to be, without starting it.
    ///
    /// # Errors
    /// [`Fault`].
    pub fn restore_settings(&self) -> Result<(), Fault> {
        match self {
            Self::Command { .. } => Ok(()),
            Self::Systemd { unit } => systemd::restore_settings(unit),
            Self::StaticPod { manifest } => static_pod::restore_settings(manifest),
        }
    }

    /// It stays stopped, as it was before: nothing keeps others from starting it.
    ///
    /// # Errors
    /// [`Fault`].
    pub fn let_go(&self) -> Result<(), Fault> {
        match self {
            Self::Systemd { unit } => systemd::let_go(unit),
            // A manifest in the kubelet's directory would start it.
            Self::Command { .. } | Self::StaticPod { .. } => Ok(()),
        }
    }

    /// It serves: whoever reads it and was stopped with it runs again, and what it was told before is forgotten.
    ///
    /// # Errors
    /// [`Fault`].
    pub fn finish(&self) -> Result<(), Fault> {
        match self {
            Self::Command { .. } => Ok(()),
            Self::Systemd { unit } => systemd::finish(unit),
            Self::StaticPod { manifest } => static_pod::finish(manifest),
        }
    }

    /// It was stopped, and [`Self::finish`] has not been since.
    #[must_use]
    pub fn is_unfinished(&self) -> bool {
        match self {
            Self::Command { .. } => false,
            Self::Systemd { unit } => systemd::is_unfinished(unit),
            Self::StaticPod { manifest } => static_pod::is_unfinished(manifest),
        }
    }

    /// What stops it, and what starts it, in words.
    #[must_use]
    pub fn words(&self) -> (String, String) {
        match self {
            Self::Command { start, stop } => (stop.clone(), start.clone()),
            Self::Systemd { unit } => (
                format!("systemctl stop {unit}, with a drop-in that blocks restarts"),
                format!("systemctl start {unit}"),
            ),
            Self::StaticPod { manifest } => {
                let held = static_pod::held(manifest);
                (
                    format!(
                        "move {} and the other control-plane manifests to {}",
                        manifest.display(),
                        held.parent().unwrap_or(&held).display()
                    ),
                    format!("move {} back", manifest.display()),
                )
            }
        }
    }
}

fn at(doing: &'static str, path: &Path) -> impl FnOnce(io::Error) -> Fault {
    let path = path.to_owned();
    move |cause| Fault::Io { doing, path, cause }
}
