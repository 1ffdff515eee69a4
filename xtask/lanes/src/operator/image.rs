//! The image for the operator and its agents: built from the local binary, or a release image.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result};
use serde_json::Value;

use super::node::{Node, output_of};

/// Name of the image built from the local binary.
pub const BUILT: &str = "localhost/rekindle:tried";
/// Name of the image built from the binary of an earlier release.
pub const EARLIER: &str = "localhost/rekindle:earlier";
/// Name of the image that stands in for Bitnami's.
pub const BITNAMI: &str = "localhost/bitnami/etcd:pinned";

/// Returns the image's line for `up.sh`: the binary and its shared libraries.
pub fn built(name: &str, rekindle: &Path) -> Result<String> {
    let (file, libraries) = (name.replace(['/', ':'], "-"), libraries(rekindle)?);
    let binary = rekindle.display();
    Ok(format!(
        "{file} {name} /usr/local/bin/rekindle {binary}=usr/local/bin/rekindle{libraries}\n"
    ))
}

/// Returns the line of an image that takes etcd's settings from variables and has a health check
/// script, as Bitnami's does. `tools` is the directory with etcd, and `scratch` receives the script.
pub fn like_bitnami(tools: &Path, scratch: &Path) -> Result<String> {
    let script = scratch.join("healthcheck.sh");
    let check = "#!/bin/sh\nread -r password <\"$ETCD_ROOT_PASSWORD_FILE\"\n\
                 exec etcdctl endpoint health --command-timeout=4s --user \"root:$password\"\n";
    fs::write(&script, check)?;
    let (tools, script, libraries) =
        (tools.display(), script.display(), libraries(Path::new("/bin/sh"))?);
    Ok(format!(
        "bitnami {BITNAMI} /usr/local/bin/etcd {tools}/etcd=usr/local/bin/etcd \
         {tools}/etcdctl=usr/local/bin/etcdctl /bin/sh=bin/sh \
         {script}=opt/bitnami/scripts/etcd/healthcheck.sh{libraries}\n"
    ))
}

/// The shared libraries of a program, as arguments for an image's line.
fn libraries(program: &Path) -> Result<String> {
    let mut words = String::new();
    let linked = output_of(Command::new("ldd").arg(program))?;
    for line in linked.lines() {
        let path = line.split_whitespace().find(|word| word.starts_with('/'));
        let Some(path) = path else { continue };
        let at = fs::canonicalize(path).with_context(|| format!("cannot find {path}"))?;
        words += &format!(" {}={}", at.display(), path.trim_start_matches('/'));
    }
    Ok(words)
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
        let index = output_of(&mut tar)
            .with_context(|| format!("{shown} is not a rekindle image archive"))?;
        let index: Value = serde_json::from_str(&index)?;
        let name = &index["manifests"][0]["annotations"]["io.containerd.image.name"];
        let name = name.as_str().with_context(|| format!("{shown} has no image name"))?;
        Ok(Self { name: name.to_owned(), archive })
    }

    /// Imports the image into the node, as a user without a registry would. Returns the image name.
    pub fn import(self, node: &Node) -> Result<String> {
        let archive = self.archive.display().to_string();
        output_of(&mut node.enter(["ctr", "-n", "k8s.io", "images", "import", &archive]))?;
        Ok(self.name)
    }
}
