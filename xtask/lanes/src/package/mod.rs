//! Builds the release artifacts: a static binary per architecture and the packages that contain it.
//!
//! The build is reproducible. Every file has the commit's timestamp and is owned by root, and
//! archive entries are sorted by name.

mod architecture;
mod image;
mod layout;
mod trial;

use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command as Process, ExitCode};

use anyhow::{Context, Result, ensure};
use lexopt::{Arg, Parser, ValueExt};
use xtask::{checkout, packages, tidy, tools};

use crate::Command;
use architecture::Architecture;
use layout::Layout;

pub const COMMAND: Command = Command {
    name: "package",
    help: "
Usage: cargo xtask package [--arch amd64|arm64] [--to DIR] [--try [--upgrade FILE]]

Builds rekindle as a static binary (musl, profile `dist`) for amd64 and arm64, which takes about 20
minutes each on 2 cores. --arch builds only one of them.
Creates these files in DIR (default target/package):
  rekindle-VERSION-linux-ARCH.tar.gz   the binary, man pages, completions, systemd units, samples
  rekindle_VERSION_ARCH.deb            the same as a Debian package
  rekindle-VERSION-ARCH.oci.tar        a container image (an OCI archive: ctr images import, skopeo, podman load)
  rekindle-VERSION-ARCH.cdx.json       the software bill of materials (SBOM, CycloneDX)
  rekindle-VERSION.oci.tar             the images of both architectures under one image index (not with --arch)
  SHA256SUMS

Checks the dependencies with cargo-deny first. Requires rustup and the Debian package musl-tools.
The other architecture requires its GCC, its musl-dev and qemu-user. As root, missing packages are
installed, after `dpkg --add-architecture`. Each binary must read a snapshot, under QEMU if necessary.

--try tests the artifacts for this machine and requires root. It runs the binary in an empty chroot.
On machines with a real systemd and etcd, it then installs, upgrades and removes the package, and runs
`init`, a backup and a restore. --upgrade names the package of an earlier release to upgrade from. The
default is this build with a lower version. To test the image, run `cargo xtask operator --image FILE`.",
    run,
};

/// The inputs and the output directory of a release build for one architecture.
struct Release {
    version: String,
    architecture: Architecture,
    /// Commit time, in seconds since the Unix epoch.
    time: u64,
    binary: PathBuf,
    to: PathBuf,
}

fn run(mut args: Parser) -> Result<ExitCode> {
    let mut to = checkout::root().join("target/package");
    let (mut is_tried, mut released) = (false, None);
    let mut architectures = Architecture::ALL.to_vec();
    while let Some(arg) = args.next()? {
        match arg {
            Arg::Long("arch") => {
                architectures = vec![Architecture::parse(&args.value()?.string()?)?];
            }
            Arg::Long("to") => to = PathBuf::from(args.value()?),
            Arg::Long("try") => is_tried = true,
            Arg::Long("upgrade") => released = Some(PathBuf::from(args.value()?)),
            other => return Err(other.unexpected().into()),
        }
    }
    ensure!(is_tried || released.is_none(), "--upgrade requires --try");
    if is_tried {
        packages::require_root("--try requires root")?;
        let has_native = architectures.iter().any(|architecture| architecture.is_native());
        ensure!(has_native, "--try requires the architecture of this machine");
    }
    if to.exists() {
        let is_ours = to.join(SUMS).exists() || fs::read_dir(&to)?.next().is_none();
        ensure!(is_ours, "{} contains files other than packages", to.display());
        fs::remove_dir_all(&to)?;
    }
    fs::create_dir_all(&to).with_context(|| format!("cannot create {}", to.display()))?;
    // Mark the directory as ours, so that the next run accepts it even if this one fails.
    fs::write(to.join(SUMS), "")?;
    tidy::deny()?;
    packages::install(&[("dpkg", "/usr/bin/dpkg-deb")])?;
    let staged = tempfile::Builder::new().prefix("rekindle-package-").tempdir()?;
    let (mut made, mut images, mut built) = (Vec::new(), Vec::new(), Vec::new());
    for architecture in architectures {
        let release = Release::build(architecture, to.clone())?;
        let staged = staged.path().join(architecture.name);
        let layout = Layout::make(&release, &staged)?;
        let image = image::make(&release, &staged)?;
        made.extend([
            release.archive(&layout)?,
            release.debian_package(&layout, &release.version)?,
            image.archive(&release)?,
            release.parts()?,
        ]);
        images.push(image);
        built.push((release, layout));
    }
    if let [(release, _), _, ..] = &built[..] {
        made.push(image::archive_index(release, &images, staged.path())?);
    }
    write_sums(&to, &made)?;
    for path in &made {
        let size = fs::metadata(path)?.len();
        println!("{:>12} {}", size, path.display());
    }
    let native = built.iter().find(|(release, _)| release.architecture.is_native());
    if is_tried && let Some((release, layout)) = native {
        trial::run(release, layout, released.as_deref())?;
    }
    Ok(ExitCode::SUCCESS)
}

const SUMS: &str = "SHA256SUMS";
/// A snapshot that each binary must find intact, relative to the checkout root.
const SNAPSHOT: &str = "crates/cli/tests/golden/474910f/data/snapshot.db";

/// Makes all files world-readable and writable only by their owner, regardless of the umask.
fn show_all(folder: &Path) -> Result<()> {
    let mut chmod = Process::new("chmod");
    checkout::run_quietly(chmod.args(["--recursive", "u=rwX,go=rX"]).arg(folder)).map(drop)
}

fn write_sums(to: &Path, made: &[PathBuf]) -> Result<()> {
    let names = made.iter().filter_map(|path| path.file_name());
    let sums = checkout::run_quietly(Process::new("sha256sum").args(names).current_dir(to))?;
    Ok(fs::write(to.join(SUMS), sums.stdout)?)
}

impl Release {
    fn build(architecture: Architecture, to: PathBuf) -> Result<Self> {
        let binary = architecture.build()?;
        let snapshot = checkout::root().join(SNAPSHOT);
        checkout::run_quietly(architecture.command(&binary).arg("status").arg(snapshot))?;
        let printed = checkout::run_quietly(architecture.command(&binary).arg("--version"))?;
        let printed = String::from_utf8_lossy(&printed.stdout).into_owned();
        let version = printed.split_whitespace().nth(1).context("no version in output")?;
        let mut git = Process::new("git");
        git.args(["log", "-1", "--format=%ct"]).current_dir(checkout::root());
        let time = String::from_utf8(checkout::run_quietly(&mut git)?.stdout)?.trim().parse()?;
        Ok(Self { version: version.to_owned(), architecture, time, binary, to })
    }

    /// Returns a command that runs the built binary.
    fn command(&self) -> Process {
        self.architecture.command(&self.binary)
    }

    /// Builds the tarball for systems other than Debian.
    fn archive(&self, layout: &Layout) -> Result<PathBuf> {
        let name = format!("rekindle-{}-linux-{}", self.version, self.architecture.name);
        let path = self.to.join(format!("{name}.tar.gz"));
        let mut tar = self.tar(&layout.root);
        tar.arg(format!("--transform=s,^[.],{name},"))
            // Omit the timestamp from the gzip header.
            .arg("--use-compress-program=gzip --no-name")
            .arg("--file")
            .arg(&path)
            .arg(".");
        checkout::run_quietly(&mut tar)?;
        Ok(path)
    }

    /// Returns a tar command that records neither the building user nor the build time.
    fn tar(&self, from: &Path) -> Process {
        let mut tar = Process::new("tar");
        tar.args(["--create", "--sort=name", "--owner=0", "--group=0", "--numeric-owner"]);
        tar.arg(format!("--mtime=@{}", self.time)).arg("--directory").arg(from);
        tar
    }

    fn debian_package_path(&self, version: &str) -> PathBuf {
        self.to.join(format!("rekindle_{version}_{}.deb", self.architecture.name))
    }

    /// Builds the Debian package. `version` differs from the binary's version in the upgrade test.
    fn debian_package(&self, layout: &Layout, version: &str) -> Result<PathBuf> {
        layout.write_control(self, version)?;
        let path = self.debian_package_path(version);
        let mut dpkg = Process::new("dpkg-deb");
        dpkg.args(["--build", "--root-owner-group", "-Zxz"]).arg(&layout.root).arg(&path);
        dpkg.env("SOURCE_DATE_EPOCH", self.time.to_string());
        checkout::run_quietly(&mut dpkg)?;
        layout.remove_control()?;
        Ok(path)
    }

    /// Writes the SBOM: every crate compiled into the binary, with its version and licence.
    fn parts(&self) -> Result<PathBuf> {
        const NAME: &str = "parts-of-rekindle";
        let cyclonedx = tools::folder("cargo-cyclonedx")?.join("cargo-cyclonedx");
        let mut list = Process::new(cyclonedx);
        list.args(["cyclonedx", "--format", "json", "--target", &self.architecture.target()])
            .args(["--override-filename", NAME, "--quiet"])
            .current_dir(checkout::root())
            .env("SOURCE_DATE_EPOCH", self.time.to_string());
        let listed = checkout::run_quietly(&mut list);
        let path =
            self.to.join(format!("rekindle-{}-{}.cdx.json", self.version, self.architecture.name));
        // cargo-cyclonedx writes an SBOM next to every workspace manifest. Only the CLI's is
        // needed.
        let ours = checkout::root().join("crates/cli").join(format!("{NAME}.json"));
        let read = listed.and_then(|_| fs::read_to_string(&ours).context("no SBOM was generated"));
        for folder in checkout::members()? {
            _ = fs::remove_file(folder.join(format!("{NAME}.json")));
        }
        // Workspace crates are identified by absolute path, so strip the checkout's location.
        fs::write(&path, read?.replace(&checkout::root().display().to_string(), ""))?;
        Ok(path)
    }
}
