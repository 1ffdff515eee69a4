//! Which files are installed, and where.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::Command as Process;

use anyhow::{Context, Result, ensure};
use xtask::checkout;

use super::Release;

/// The binary's path in a manual installation, which the systemd units use, and in a package.
const BY_HAND: &str = "/usr/local/bin/rekindle";
const PACKAGED: &str = "/usr/bin/rekindle";

/// The directory for the package's control file and the maintainer scripts from dist/debian.
const CONTROL: &str = "DEBIAN";
const SCRIPTS: [&str; 3] = ["postinst", "prerm", "postrm"];

/// A staging directory with all files at their installation paths.
pub struct Layout {
    pub root: PathBuf,
}

impl Layout {
    pub fn make(release: &Release, staged: &Path) -> Result<Self> {
        let layout = Self { root: staged.join("root") };
        let binary = layout.place("usr/bin/rekindle")?;
        fs::copy(&release.binary, &binary).context("cannot copy the binary")?;
        layout.manual(release)?;
        for (shell, path) in [
            ("bash", "usr/share/bash-completion/completions/rekindle"),
            ("zsh", "usr/share/zsh/vendor-completions/_rekindle"),
            ("fish", "usr/share/fish/vendor_completions.d/rekindle.fish"),
        ] {
            let script = checkout::run_quietly(release.command().args(["completion", shell]))?;
            fs::write(layout.place(path)?, script.stdout)?;
        }
        layout.units()?;
        let samples = checkout::root().join("dist/samples");
        for sample in fs::read_dir(samples).context("cannot list dist/samples")? {
            let sample = sample?;
            let name = sample.file_name().to_string_lossy().into_owned();
            let path = layout.place(&format!("usr/share/doc/rekindle/examples/{name}"))?;
            fs::copy(sample.path(), path)?;
        }
        fs::copy(
            checkout::root().join("LICENSE"),
            layout.place("usr/share/doc/rekindle/copyright")?,
        )?;
        super::show_all(&layout.root)?;
        Ok(layout)
    }

    /// Returns the staging path for the installation path `path`, and creates its parent directory.
    fn place(&self, path: &str) -> Result<PathBuf> {
        let path = self.root.join(path);
        fs::create_dir_all(path.parent().unwrap_or(&self.root))?;
        Ok(path)
    }

    fn manual(&self, release: &Release) -> Result<()> {
        let pages = self.place("usr/share/man/man1/rekindle.1")?;
        let folder = pages.parent().unwrap_or(&self.root);
        checkout::run_quietly(release.command().args(["manual", "--man"]).arg(folder))?;
        let mut pages = Vec::new();
        for page in fs::read_dir(folder)? {
            pages.push(page?.path());
        }
        let mut gzip = Process::new("gzip");
        gzip.args(["-9", "--no-name"]).args(pages);
        checkout::run_quietly(&mut gzip).map(drop)
    }

    fn units(&self) -> Result<()> {
        let units = checkout::root().join("dist/systemd");
        for unit in fs::read_dir(units).context("cannot list dist/systemd")? {
            let unit = unit?;
            let name = unit.file_name().to_string_lossy().into_owned();
            let text = fs::read_to_string(unit.path())?;
            let starts = text.lines().filter(|line| line.starts_with("Exec")).count() > 0;
            ensure!(!starts || text.contains(BY_HAND), "{name} does not run {BY_HAND}");
            let path = self.place(&format!("usr/lib/systemd/system/{name}"))?;
            fs::write(path, text.replace(BY_HAND, PACKAGED))?;
        }
        Ok(())
    }

    /// Writes the Debian control file and maintainer scripts.
    pub fn write_control(&self, release: &Release, version: &str) -> Result<()> {
        let folder = self.root.join(CONTROL);
        fs::create_dir_all(&folder)?;
        let mut size = Process::new("du");
        size.args(["--summarize", "--apparent-size", "--block-size=1024"])
            .arg(self.root.join("usr"));
        let size = String::from_utf8(checkout::run_quietly(&mut size)?.stdout)?;
        let size = size.split_whitespace().next().unwrap_or("0").to_owned();
        let control = format!(
            "Package: rekindle\nVersion: {version}\nArchitecture: {}\nInstalled-Size: {size}\n{}",
            release.architecture.name,
            include_str!("../../../../dist/debian/control")
        );
        fs::write(folder.join("control"), control)?;
        for script in SCRIPTS {
            let path = folder.join(script);
            fs::copy(checkout::root().join("dist/debian").join(script), &path)?;
            fs::set_permissions(&path, fs::Permissions::from_mode(0o755))?;
        }
        super::show_all(&folder)
    }

    pub fn remove_control(&self) -> Result<()> {
        Ok(fs::remove_dir_all(self.root.join(CONTROL))?)
    }
}
