//! Builds a container image of the static binary without a container engine. The result is a tar of
//! an OCI image layout (OCI image-spec, image-layout.md) with one layer.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command as Process;

use anyhow::{Context, Result};
use serde_json::{Value, json};

use super::Release;
use crate::{checkout, packages};

/// CA certificates for object storage and webhooks. The binary does not embed any.
const AUTHORITIES: &str = "/etc/ssl/certs/ca-certificates.crt";

/// An unprivileged user. To read a host's certificates, override it when running the container.
const USER: &str = "65532:65532";

pub fn make(release: &Release, staged: &Path) -> Result<PathBuf> {
    packages::install(&[("ca-certificates", AUTHORITIES)])?;
    let root = staged.join("image");
    for folder in ["usr/bin", "etc/ssl/certs", "tmp"] {
        fs::create_dir_all(root.join(folder))?;
    }
    fs::copy(&release.binary, root.join("usr/bin/rekindle"))?;
    fs::copy(AUTHORITIES, root.join(AUTHORITIES.trim_start_matches('/')))?;
    let users = "root:x:0:0::/:/sbin/nologin\nrekindle:x:65532:65532::/tmp:/sbin/nologin\n";
    fs::write(root.join("etc/passwd"), users)?;
    super::show_all(&root)?;
    let mut chmod = Process::new("chmod");
    checkout::run_quietly(chmod.arg("1777").arg(root.join("tmp")))?;

    let blobs = Blobs::new(staged.join("oci"))?;
    let plain = staged.join("layer.tar");
    checkout::run_quietly(release.tar(&root).arg("--file").arg(&plain).arg("."))?;
    let content = digest(&plain)?;
    checkout::run_quietly(Process::new("gzip").args(["-6", "--no-name"]).arg(&plain))?;
    let layer = blobs.take(&staged.join("layer.tar.gz"), "layer.v1.tar+gzip")?;
    let config = blobs.add(&config(release, &content), "config.v1+json")?;
    let manifest = json!({
        "schemaVersion": 2, "mediaType": media("manifest.v1+json"), "config": config, "layers": [layer],
    });
    let mut manifest = blobs.add(&manifest, "manifest.v1+json")?;
    let name = format!("rekindle:{}", release.version);
    manifest["platform"] = json!({"architecture": release.debian, "os": "linux"});
    manifest["annotations"] = json!({
        "org.opencontainers.image.ref.name": release.version,
        "io.containerd.image.name": format!("docker.io/library/{name}"),
    });
    blobs.finish(&json!({
        "schemaVersion": 2, "mediaType": media("index.v1+json"), "manifests": [manifest],
    }))?;
    super::show_all(&blobs.folder)?;
    let path = release.to.join(format!("rekindle-{}-{}.oci.tar", release.version, release.debian));
    checkout::run_quietly(release.tar(&blobs.folder).arg("--file").arg(&path).arg("."))?;
    Ok(path)
}

fn config(release: &Release, content: &str) -> Value {
    let created = format!("@{}", release.time);
    let mut date = Process::new("date");
    date.args(["--utc", "--date", &created, "+%Y-%m-%dT%H:%M:%SZ"]);
    let created = checkout::run_quietly(&mut date).map(|said| said.stdout).unwrap_or_default();
    let created = String::from_utf8_lossy(&created).trim().to_owned();
    json!({
        "created": created, "architecture": release.debian, "os": "linux",
        "config": {
            "User": USER, "Entrypoint": ["/usr/bin/rekindle"], "WorkingDir": "/",
            "Env": ["PATH=/usr/bin", "HOME=/tmp"],
            "Labels": {
                "org.opencontainers.image.title": "rekindle",
                "org.opencontainers.image.version": release.version,
                "org.opencontainers.image.licenses": "Apache-2.0",
            },
        },
        "rootfs": {"type": "layers", "diff_ids": [format!("sha256:{content}")]},
        "history": [{"created": created, "created_by": "cargo xtask package"}],
    })
}

fn media(kind: &str) -> String {
    format!("application/vnd.oci.image.{kind}")
}

/// The SHA-256 of a file, in hex.
fn digest(path: &Path) -> Result<String> {
    let said = checkout::run_quietly(Process::new("sha256sum").arg(path))?;
    let said = String::from_utf8_lossy(&said.stdout).into_owned();
    said.split_whitespace().next().map(str::to_owned).context("sha256sum printed nothing")
}

/// An OCI image layout under construction.
struct Blobs {
    folder: PathBuf,
}

impl Blobs {
    fn new(folder: PathBuf) -> Result<Self> {
        fs::create_dir_all(folder.join("blobs/sha256"))?;
        Ok(Self { folder })
    }

    fn add(&self, value: &Value, kind: &str) -> Result<Value> {
        let path = self.folder.join("blob");
        fs::write(&path, serde_json::to_vec(value)?)?;
        self.take(&path, kind)
    }

    /// Moves a file to its content-addressed path, and returns its OCI descriptor.
    fn take(&self, path: &Path, kind: &str) -> Result<Value> {
        let (digest, size) = (digest(path)?, fs::metadata(path)?.len());
        fs::rename(path, self.folder.join("blobs/sha256").join(&digest))?;
        Ok(json!({"mediaType": media(kind), "digest": format!("sha256:{digest}"), "size": size}))
    }

    fn finish(&self, index: &Value) -> Result<()> {
        fs::write(self.folder.join("index.json"), serde_json::to_vec(index)?)?;
        Ok(fs::write(self.folder.join("oci-layout"), r#"{"imageLayoutVersion":"1.0.0"}"#)?)
    }
}
