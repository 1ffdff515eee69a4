//! Builds a container image of the static binary without a container engine. The result is a tar of
//! an OCI image layout (OCI image-spec, image-layout.md) with one layer per architecture.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command as Process;

use anyhow::{Context, Result};
use serde_json::{Value, json};
use xtask::{checkout, packages};

use super::Release;

/// CA certificates for object storage and webhooks. The binary does not embed any.
const AUTHORITIES: &str = "/etc/ssl/certs/ca-certificates.crt";

/// The directory of content-addressed files in an image layout.
const BLOBS: &str = "blobs/sha256";

/// An unprivileged user. To read a host's certificates, override it when running the container.
const USER: &str = "65532:65532";

/// The image of one architecture.
pub struct Image {
    blobs: Blobs,
    /// The descriptor of the image's manifest, with its platform.
    manifest: Value,
}

pub fn make(release: &Release, staged: &Path) -> Result<Image> {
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
    manifest["platform"] = json!({"architecture": release.architecture.name, "os": "linux"});
    Ok(Image { blobs, manifest })
}

impl Image {
    /// Writes the archive of this image alone.
    pub fn archive(&self, release: &Release) -> Result<PathBuf> {
        let name = format!("rekindle-{}-{}.oci.tar", release.version, release.architecture.name);
        self.blobs.archive(release, self.manifest.clone(), &name)
    }
}

/// Writes one archive in which the image's name refers to an index of all `images`.
pub fn archive_index(release: &Release, images: &[Image], staged: &Path) -> Result<PathBuf> {
    let blobs = Blobs::new(staged.join("index"))?;
    for image in images {
        for blob in fs::read_dir(image.blobs.folder.join(BLOBS))? {
            let blob = blob?;
            fs::copy(blob.path(), blobs.folder.join(BLOBS).join(blob.file_name()))?;
        }
    }
    let manifests: Vec<Value> = images.iter().map(|image| image.manifest.clone()).collect();
    let descriptor = blobs.add(&index(&manifests), "index.v1+json")?;
    blobs.archive(release, descriptor, &format!("rekindle-{}.oci.tar", release.version))
}

fn index(manifests: &[Value]) -> Value {
    json!({"schemaVersion": 2, "mediaType": media("index.v1+json"), "manifests": manifests})
}

fn config(release: &Release, content: &str) -> Value {
    let created = format!("@{}", release.time);
    let mut date = Process::new("date");
    date.args(["--utc", "--date", &created, "+%Y-%m-%dT%H:%M:%SZ"]);
    let created =
        checkout::run_quietly(&mut date).map(|printed| printed.stdout).unwrap_or_default();
    let created = String::from_utf8_lossy(&created).trim().to_owned();
    json!({
        "created": created, "architecture": release.architecture.name, "os": "linux",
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
    let printed = checkout::run_quietly(Process::new("sha256sum").arg(path))?;
    let printed = String::from_utf8_lossy(&printed.stdout).into_owned();
    printed.split_whitespace().next().map(str::to_owned).context("sha256sum printed nothing")
}

/// An OCI image layout under construction.
struct Blobs {
    folder: PathBuf,
}

impl Blobs {
    fn new(folder: PathBuf) -> Result<Self> {
        fs::create_dir_all(folder.join(BLOBS))?;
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
        fs::rename(path, self.folder.join(BLOBS).join(&digest))?;
        Ok(json!({"mediaType": media(kind), "digest": format!("sha256:{digest}"), "size": size}))
    }

    /// Completes the layout with `root` as its one named image, and writes it to the file `name`.
    fn archive(&self, release: &Release, mut root: Value, name: &str) -> Result<PathBuf> {
        root["annotations"] = json!({
            "org.opencontainers.image.ref.name": release.version,
            "io.containerd.image.name": format!("docker.io/library/rekindle:{}", release.version),
        });
        fs::write(self.folder.join("index.json"), serde_json::to_vec(&index(&[root]))?)?;
        fs::write(self.folder.join("oci-layout"), r#"{"imageLayoutVersion":"1.0.0"}"#)?;
        super::show_all(&self.folder)?;
        let path = release.to.join(name);
        checkout::run_quietly(release.tar(&self.folder).arg("--file").arg(&path).arg("."))?;
        Ok(path)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::package::Architecture;

    fn read(archive: &Path, name: &str) -> Value {
        let mut tar = Process::new("tar");
        tar.args(["--extract", "--to-stdout", "--file"]).arg(archive).arg(format!("./{name}"));
        serde_json::from_slice(&checkout::run_quietly(&mut tar).unwrap().stdout).unwrap()
    }

    #[test]
    fn one_name_refers_to_the_images_of_all_architectures() {
        let folder = tempfile::tempdir().unwrap();
        let to = folder.path();
        let binary = to.join("rekindle");
        fs::write(&binary, "a binary").unwrap();
        let releases = Architecture::ALL.map(|architecture| {
            let (version, binary) = ("1.2.3".to_owned(), binary.clone());
            Release { version, architecture, time: 0, binary, to: to.to_owned() }
        });
        let images = releases
            .each_ref()
            .map(|release| make(release, &to.join(release.architecture.name)).unwrap());
        let archive = archive_index(&releases[0], &images, to).unwrap();
        let follow = |descriptor: &Value| {
            let digest = descriptor["digest"].as_str().unwrap();
            read(&archive, &format!("blobs/{}", digest.replace(':', "/")))
        };

        let root = &read(&archive, "index.json")["manifests"][0];
        assert_eq!(root["mediaType"], media("index.v1+json"));
        let name = &root["annotations"]["io.containerd.image.name"];
        assert_eq!(name, "docker.io/library/rekindle:1.2.3");
        for (position, architecture) in ["amd64", "arm64"].into_iter().enumerate() {
            let manifest = &follow(root)["manifests"][position];
            assert_eq!(manifest["platform"]["architecture"], architecture);
            assert_eq!(follow(&follow(manifest)["config"])["architecture"], architecture);
        }
    }
}
