//! The supported architectures, and how to build and run the binary for each on this machine.

use std::path::{Path, PathBuf};
use std::process::Command as Process;

use anyhow::{Context, Result};
use xtask::{checkout, packages};

/// A processor architecture for which packages are built.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Architecture {
    /// The name in Debian and OCI.
    pub name: &'static str,
    /// The name in Rust's and GCC's target triples, and in QEMU.
    processor: &'static str,
}

impl Architecture {
    pub const ALL: [Self; 2] =
        [Self { name: "amd64", processor: "x86_64" }, Self { name: "arm64", processor: "aarch64" }];

    pub fn parse(name: &str) -> Result<Self> {
        let found =
            Self::ALL.into_iter().find(|known| [known.name, known.processor].contains(&name));
        found.with_context(|| format!("unsupported architecture `{name}`: use amd64 or arm64"))
    }

    /// Returns the Rust target triple.
    pub fn target(self) -> String {
        format!("{}-unknown-linux-musl", self.processor)
    }

    pub fn is_native(self) -> bool {
        self.processor == std::env::consts::ARCH
    }

    /// Builds the static binary and returns its path. Installs the toolchain if it is missing.
    pub fn build(self) -> Result<PathBuf> {
        let mut rustup = Process::new("rustup");
        rustup.args(["target", "add", &self.target()]).current_dir(checkout::root());
        checkout::run_quietly(&mut rustup)?;
        if self.is_native() {
            packages::install(&[("musl-tools", "/usr/bin/musl-gcc")])?;
            return checkout::build_static(&self.target(), &[]);
        }
        self.install_cross_toolchain()?;
        checkout::build_static(&self.target(), &self.cross_environment())
    }

    /// Returns a command that runs a binary of this architecture, under QEMU if necessary.
    pub fn command(self, binary: &Path) -> Process {
        if self.is_native() {
            return Process::new(binary);
        }
        let mut qemu = Process::new(format!("qemu-{}", self.processor));
        qemu.arg(binary);
        qemu
    }

    /// Installs GCC, musl's headers and QEMU. C code must not be compiled with the glibc headers of
    /// the cross compiler, because it is linked with musl.
    fn install_cross_toolchain(self) -> Result<()> {
        let Self { name, processor } = self;
        let wrapper = format!("/usr/bin/{processor}-linux-musl-gcc");
        if !Path::new(&wrapper).exists() {
            checkout::run_quietly(Process::new("dpkg").args(["--add-architecture", name]))?;
        }
        let gcc = format!("gcc-{}-linux-gnu", processor.replace('_', "-"));
        packages::install(&[
            (&gcc, &format!("/usr/bin/{processor}-linux-gnu-gcc")),
            (&format!("musl-dev:{name}"), &wrapper),
            ("qemu-user", &format!("/usr/bin/qemu-{processor}")),
        ])
    }

    /// Returns the variables that select the cross toolchain for Cargo and the `cc` crate.
    fn cross_environment(self) -> [(String, String); 3] {
        let (target, processor) = (self.target().replace('-', "_"), self.processor);
        let linker = format!("CARGO_TARGET_{}_LINKER", target.to_uppercase());
        [
            (format!("CC_{target}"), format!("{processor}-linux-musl-gcc")),
            (format!("AR_{target}"), format!("{processor}-linux-gnu-ar")),
            (linker, format!("{processor}-linux-gnu-gcc")),
        ]
    }
}
