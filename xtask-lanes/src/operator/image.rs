//! The image for the operator and its agents: built from the local binary, or a release image.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result};
use serde_json::Value;

use crate::node::machine::{Node, said};

/// Name of the image built from the local binary.
pub const BUILT: &str = "localhost/rekindle:tried";

/// Returns the image's line for `up.sh`: the binary and its shared libraries.
pub fn built(rekindle: &Path) -> Result<String> {
    let mut words = format!(
        "rekindle {BUILT} /usr/local/bin/rekindle {}=usr/local/bin/rekindle",
        rekindle.display()
    );
    let linked = said(Command::new("ldd").arg(rekindle))?;
    for line in linked.lines() {
        let path = line.split_whitespace().find(|word| word.starts_with('/'));
        let Some(path) = path else { continue };
        let at = fs::canonicalize(path).with_context(|| format!("cannot find {path}"))?;
        words += &format!(" {}={}", at.display(), path.trim_start_matches('/'));
    }
    Ok(words + "\n")
}

/// An image built by `cargo xtask package`.
pub struct Packaged {
    archive: PathBuf,
    name: String,
}

impl Packaged {
    pub fn read(archive: &Path) -> Result<Self> {
        let shown = archive.display();
        let archive = fs::canonicalize(archive).with_context(|| format!("cannot find {shown}"))?;
        let mut tar = Command::new("tar");
        tar.args(["--extract", "--to-stdout", "--file"]).arg(&archive).arg("./index.json");
        let index =
            said(&mut tar).with_context(|| format!("{shown} is not a rekindle image archive"))?;
        let index: Value = serde_json::from_str(&index)?;
        let name = &index["manifests"][0]["annotations"]["io.containerd.image.name"];
        let name = name.as_str().with_context(|| format!("{shown} has no image name"))?;
        Ok(Self { name: name.to_owned(), archive })
    }

    /// Imports the image into the node, as a user without a registry would. Returns the image name.
    pub fn import(self, node: &Node) -> Result<String> {
        let archive = self.archive.display().to_string();
        said(&mut node.enter(["ctr", "-n", "k8s.io", "images", "import", &archive]))?;
        Ok(self.name)
    }
}
