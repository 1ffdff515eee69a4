//! The steps and flags that a host's release of Rekindle accepts beyond those of the first release.

use super::HostStep;
use super::host_step::OPTIONAL_STEPS;
use serde::{Deserialize, Serialize};

/// What a host offers in its report. The default is what release 474910f offers.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct Features {
    /// `restore --compact` and `restore --compact-revision`.
    pub compacts: bool,
    /// `on-host --framed` and `on-host salvage`.
    pub frames: bool,
    /// `restore --copy`.
    pub copies: bool,
    /// `on-host etcd`, `on-host measure`, `on-host compare --join` and `replace --accept-loss`.
    pub relays: bool,
    /// `on-host history`, and `on-host fence` with `--point` and `--participants`.
    pub compares: bool,
    /// `on-host discard`, `on-host stage --origin`, `on-host fence --serving`, and `--kept` for `on-host history`
    /// and `on-host send`.
    pub keeps_copies: bool,
    /// The names of further steps.
    pub optional_steps: Vec<String>,
}

impl Features {
    /// The features of this release.
    pub(crate) fn current() -> Self {
        Self {
            compacts: true,
            frames: true,
            copies: true,
            relays: true,
            compares: true,
            keeps_copies: true,
            optional_steps: OPTIONAL_STEPS.map(str::to_owned).into(),
        }
    }

    /// Whether the host knows `step`, which is one of the optional steps.
    pub(crate) fn accepts(&self, step: &HostStep) -> bool {
        self.optional_steps.contains(&step.name())
    }
}
