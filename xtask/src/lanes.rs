//! The benchmarks and slow lanes. Their code is in the package `xtask-lanes`, which is built only
//! when one of them runs.

use std::env;
use std::os::unix::process::CommandExt;
use std::process::{Command, ExitCode};

use anyhow::{Context, Result};

use crate::checkout;

/// A command of `xtask-lanes`.
pub struct Lane {
    /// The word after `cargo xtask`.
    pub name: &'static str,
    /// One-line description, shown in the list of commands.
    pub summary: &'static str,
}

/// Every command of `xtask-lanes`.
pub const LANES: &[Lane] = &[
    Lane {
        name: "stores",
        summary: "Run the storage tests against SeaweedFS, Ceph RGW, Garage and FUSE mounts",
    },
    Lane {
        name: "bench",
        summary: "Benchmark rekindle against etcd's tools, and print medians, ranges and ratios",
    },
    Lane {
        name: "soak",
        summary: "Repeatedly save and restore real clusters, killing rekindle at random times",
    },
    Lane { name: "fuzz", summary: "Fuzz one or all decoders" },
    Lane {
        name: "planted",
        summary: "Plant bugs in a copy of the checkout, and check that the tests detect each one",
    },
    Lane {
        name: "recovery-times",
        summary: "Measure check, replace and recover on real clusters with 1 GB",
    },
    Lane {
        name: "alerts",
        summary: "Test the alerting rules, the Grafana dashboard and delivery to Alertmanager",
    },
    Lane { name: "pages", summary: "Test every dashboard page in Chromium" },
    Lane {
        name: "systemd",
        summary: "Test the units of dist/systemd under a real systemd in an isolated test machine",
    },
    Lane { name: "containers", summary: "Back up and recover etcd in real containers" },
    Lane {
        name: "kubeadm",
        summary: "Follow the incident page on a real kubeadm cluster of three control-plane nodes",
    },
    Lane {
        name: "operator",
        summary: "Install the operator on a real Kubernetes node and test it, including disaster recovery",
    },
    Lane {
        name: "package",
        summary: "Build the static binary, Debian package, container image, SBOM and checksums",
    },
    Lane {
        name: "kubernetes-objects",
        summary: "Check that decoded Kubernetes objects match what the API returns",
    },
    Lane { name: "kubernetes-types", summary: "Generate the table of Kubernetes protobuf types" },
    Lane {
        name: "put-back",
        summary: "Delete a namespace on a real API server and restore it with put-back",
    },
    Lane { name: "undo", summary: "Undo deletions under a real API server and controller manager" },
];

/// Builds `xtask-lanes` and replaces this process with it, so that signals reach the lane. Returns
/// only on failure.
pub(crate) fn run() -> Result<ExitCode> {
    let mut lanes = Command::new(checkout::build_workspace("xtask-lanes")?);
    let error = lanes.args(env::args_os().skip(1)).exec();
    Err(error).with_context(|| checkout::missing(&lanes))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_contributors_guide_lists_every_slow_lane() {
        let guide = std::fs::read_to_string(checkout::root().join("CONTRIBUTING.md")).unwrap();
        for Lane { name, .. } in LANES {
            assert!(guide.contains(&format!("`cargo xtask {name}")), "{name}");
        }
    }
}
