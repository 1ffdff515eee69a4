//! Installation recipes. A tool comes from a pinned Go module, Debian packages, pinned npm or pip
//! packages, conda-forge, or `cargo install`.

use std::fs;
use std::path::Path;
use std::process::Command;

use anyhow::{Context, Result, bail};

use super::cache::Place;
use super::versions::Pin;
use crate::checkout;
use crate::prerequisites::{self, GO, NPM, Prerequisite};

/// Describes how to install one tool.
#[derive(Debug)]
pub struct Recipe {
    name: &'static str,
    /// Paths of the binaries, relative to the tool's directory.
    pub binaries: &'static [&'static str],
    /// Whether the tests need it.
    pub for_tests: bool,
    source: Source,
}

#[derive(Debug)]
enum Source {
    /// Packages of the module in `tools/go/NAME`, one per binary, in the order of `binaries`.
    Go(&'static [&'static str]),
    /// Debian packages with their binaries in /usr/bin. The Go module is the fallback.
    Debian { packages: &'static [&'static str], series: &'static str, go: &'static [&'static str] },
    /// Debian's packages, unpacked as a whole tree together with the libraries that this machine lacks.
    DebianTree { packages: &'static [&'static str], series: &'static str },
    /// The conda-forge package of the same name, whose binaries are statically linked.
    Conda,
    /// conda-forge packages that need no library but the machine's libc. Without micromamba, the Go
    /// module is built.
    CondaOrGo { packages: &'static [&'static str], go: &'static [&'static str] },
    /// The npm packages locked in `tools/npm/NAME`. The value is the directory of the binaries. All
    /// packages are kept, because the binaries depend on them.
    Npm(&'static str),
    /// The Python packages locked in `tools/pip/NAME`. The binary requires them in `PYTHONPATH`.
    Pip,
    /// A crate with a binary of the same name.
    Cargo,
}

/// Go packages from which Kubernetes reads its version. The build must set it with linker flags.
const KUBERNETES_VERSIONS: [&str; 2] =
    ["k8s.io/component-base/version", "k8s.io/client-go/pkg/version"];

/// The directory in which npm installs executables.
const NPM_BIN: &str = "node_modules/.bin";

const ETCD: &[&str] = &["etcd", "etcdctl", "etcdutl"];
const ETCD_V3: &[&str] =
    &["go.etcd.io/etcd/server/v3", "go.etcd.io/etcd/etcdctl/v3", "go.etcd.io/etcd/etcdutl/v3"];

const RECIPES: &[Recipe] = &[
    Recipe {
        name: "etcd-3.4",
        binaries: &["etcd", "etcdctl"],
        for_tests: true,
        source: Source::Debian {
            packages: &["etcd-server", "etcd-client"],
            series: "3.4.*",
            go: &["go.etcd.io/etcd", "go.etcd.io/etcd/etcdctl"],
        },
    },
    Recipe { name: "etcd-3.5", binaries: ETCD, for_tests: true, source: Source::Go(ETCD_V3) },
    Recipe { name: "etcd-3.5-old", binaries: ETCD, for_tests: true, source: Source::Go(ETCD_V3) },
    Recipe { name: "etcd-3.6", binaries: ETCD, for_tests: true, source: Source::Go(ETCD_V3) },
    Recipe { name: "etcd-3.7", binaries: ETCD, for_tests: true, source: Source::Go(ETCD_V3) },
    Recipe {
        name: "bbolt",
        binaries: &["bbolt"],
        for_tests: true,
        source: Source::Go(&["go.etcd.io/bbolt/cmd/bbolt"]),
    },
    Recipe { name: "oracle", binaries: &["oracle"], for_tests: true, source: Source::Go(&["."]) },
    Recipe {
        name: "minio",
        binaries: &["minio"],
        for_tests: true,
        source: Source::CondaOrGo { packages: &["minio-server"], go: &["github.com/minio/minio"] },
    },
    Recipe {
        name: "fake-gcs-server",
        binaries: &["fake-gcs-server"],
        for_tests: true,
        source: Source::Go(&["github.com/fsouza/fake-gcs-server"]),
    },
    Recipe {
        name: "azurite",
        binaries: &["azurite-blob"],
        for_tests: true,
        source: Source::Npm(NPM_BIN),
    },
    Recipe { name: "oxlint", binaries: &["oxlint"], for_tests: true, source: Source::Npm(NPM_BIN) },
    Recipe {
        name: "helm",
        binaries: &["helm"],
        for_tests: true,
        source: Source::CondaOrGo {
            packages: &["kubernetes-helm"],
            go: &["helm.sh/helm/v4/cmd/helm"],
        },
    },
    Recipe { name: "garage", binaries: &["garage"], for_tests: false, source: Source::Conda },
    Recipe { name: "seaweedfs", binaries: &["weed"], for_tests: false, source: Source::Conda },
    Recipe {
        name: "ceph",
        binaries: &[
            "usr/bin/ceph-mon",
            "usr/bin/ceph-osd",
            "usr/bin/monmaptool",
            "usr/bin/radosgw",
            "usr/bin/radosgw-admin",
        ],
        for_tests: false,
        source: Source::DebianTree {
            packages: &["ceph-base", "ceph-common", "ceph-mon", "ceph-osd", "librados2", "radosgw"],
            series: "16.2.*",
        },
    },
    Recipe {
        name: "alertmanager",
        binaries: &["usr/bin/prometheus-alertmanager"],
        for_tests: false,
        source: Source::DebianTree { packages: &["prometheus-alertmanager"], series: "0.25.*" },
    },
    Recipe {
        name: "axe-core",
        binaries: &["axe.min.js"],
        for_tests: false,
        source: Source::Npm("node_modules/axe-core"),
    },
    Recipe {
        name: "schemathesis",
        binaries: &["bin/schemathesis"],
        for_tests: false,
        source: Source::Pip,
    },
    Recipe {
        name: "kubernetes-1.34",
        binaries: &[
            "kube-apiserver",
            "kubectl",
            "kubelet",
            "kube-controller-manager",
            "kube-scheduler",
            "kube-proxy",
            "kubeadm",
        ],
        for_tests: false,
        source: Source::CondaOrGo {
            packages: &["kubernetes-client", "kubernetes-node", "kubernetes-server"],
            go: &[
                "k8s.io/kubernetes/cmd/kube-apiserver",
                "k8s.io/kubernetes/cmd/kubectl",
                "k8s.io/kubernetes/cmd/kubelet",
                "k8s.io/kubernetes/cmd/kube-controller-manager",
                "k8s.io/kubernetes/cmd/kube-scheduler",
                "k8s.io/kubernetes/cmd/kube-proxy",
                "k8s.io/kubernetes/cmd/kubeadm",
            ],
        },
    },
    Recipe {
        name: "kubernetes-1.37",
        binaries: &["kube-apiserver", "kubectl"],
        for_tests: false,
        source: Source::Go(&[
            "k8s.io/kubernetes/cmd/kube-apiserver",
            "k8s.io/kubernetes/cmd/kubectl",
        ]),
    },
    Recipe {
        name: "cargo-fuzz",
        binaries: &["cargo-fuzz"],
        for_tests: false,
        source: Source::Cargo,
    },
    Recipe {
        name: "cargo-cyclonedx",
        binaries: &["cargo-cyclonedx"],
        for_tests: false,
        source: Source::Cargo,
    },
    Recipe {
        name: "cargo-deny",
        binaries: &["cargo-deny"],
        for_tests: false,
        source: Source::Cargo,
    },
    Recipe { name: "mdbook", binaries: &["mdbook"], for_tests: false, source: Source::Cargo },
    Recipe {
        name: "promtool",
        binaries: &["promtool"],
        for_tests: false,
        source: Source::Go(&["github.com/prometheus/prometheus/cmd/promtool"]),
    },
];

/// The recipe of a tool.
pub fn of(name: &str) -> Result<&'static Recipe> {
    match RECIPES.iter().find(|recipe| recipe.name == name) {
        Some(recipe) => Ok(recipe),
        None => bail!("no recipe for `{name}`; add one to xtask/src/tools/recipe.rs"),
    }
}

/// Returns a `go` command for the module `tools/go/NAME`. All modules use the same settings, so
/// that shared dependencies are compiled once.
pub fn go(verb: &str, name: &str) -> Command {
    let mut go = Command::new("go");
    // The linker would drop the debug information anyway.
    go.args([verb, "-trimpath", "-buildvcs=false", "-gcflags=all=-dwarf=false"])
        .current_dir(checkout::root().join("tools/go").join(name))
        // Build exactly what go.mod and go.sum pin, with the installed Go. No other toolchain is
        // fetched, and no C library is linked.
        .envs([("GOTOOLCHAIN", "local"), ("GOFLAGS", "-mod=readonly")])
        .envs([("CGO_ENABLED", "0"), ("GOWORK", "off")])
        // Less frequent garbage collection saves a sixth of the compile time, but uses more memory.
        .env("GOGC", "400");
    go
}

impl Recipe {
    /// The toolchain without which [`Self::build`] cannot succeed on this machine, if it is Go or npm.
    pub(super) fn prerequisite(&self) -> Option<Prerequisite> {
        let go_without = |program| prerequisites::find(program).is_none().then_some(GO);
        match self.source {
            Source::Go(_) => Some(GO),
            Source::Debian { .. } => go_without("apt-get"),
            Source::CondaOrGo { .. } => go_without("micromamba"),
            Source::Npm(_) => Some(NPM),
            Source::DebianTree { .. } | Source::Conda | Source::Pip | Source::Cargo => None,
        }
    }

    /// Builds the binaries into `place`, and reports each step through `say`.
    pub fn build(&self, pin: &Pin, place: &Place, say: &mut dyn FnMut(&str)) -> Result<()> {
        match &self.source {
            Source::Go(packages) => self.build_go(packages, pin, place, say),
            Source::Debian { packages, series, go } => {
                say("Debian packages");
                let Err(error) = self.unpack_debian(packages, series, pin, place, say) else {
                    return Ok(());
                };
                say(&format!("unavailable ({error:#}); using the Go module:"));
                self.build_go(go, pin, place, say)
            }
            Source::DebianTree { packages, series } => {
                say("Debian packages");
                download_pinned(packages, series, pin, place, say)?;
                download_missing_libraries(packages, place)?;
                unpack_downloads(place, &place.binaries)
            }
            Source::Conda => self.install_conda(&[self.name], pin, place, say),
            Source::CondaOrGo { packages, go } => {
                let Err(error) = self.install_conda(packages, pin, place, say) else {
                    return Ok(());
                };
                say(&format!("unavailable ({error:#}); using the Go module:"));
                self.build_go(go, pin, place, say)
            }
            Source::Npm(binaries) => self.install_npm(binaries, place, say),
            Source::Pip => self.install_pip(place, say),
            Source::Cargo => self.install_crate(pin, place, say),
        }
    }

    fn build_go(
        &self,
        packages: &[&str],
        pin: &Pin,
        place: &Place,
        say: &mut dyn FnMut(&str),
    ) -> Result<()> {
        let mut flags = "-ldflags=-s -w".to_owned();
        if self.name.starts_with("kubernetes-") {
            for package in KUBERNETES_VERSIONS {
                flags += &format!(" -X {package}.gitVersion=v{}", pin.version);
            }
        }
        for (package, binary) in packages.iter().zip(self.binaries) {
            say(binary);
            let mut go = go("build", self.name);
            go.args([&flags, "-o"]).arg(place.binaries.join(binary)).arg(package);
            checkout::run_quietly(&mut go)?;
        }
        Ok(())
    }

    fn unpack_debian(
        &self,
        packages: &[&str],
        series: &str,
        pin: &Pin,
        place: &Place,
        say: &mut dyn FnMut(&str),
    ) -> Result<()> {
        download_pinned(packages, series, pin, place, say)?;
        let unpacked = place.scratch.join("unpacked");
        unpack_downloads(place, &unpacked)?;
        for binary in self.binaries {
            fs::copy(unpacked.join("usr/bin").join(binary), place.binaries.join(binary))
                .with_context(|| format!("Debian's packages have no /usr/bin/{binary}"))?;
        }
        Ok(())
    }

    fn install_conda(
        &self,
        packages: &[&str],
        pin: &Pin,
        place: &Place,
        say: &mut dyn FnMut(&str),
    ) -> Result<()> {
        say("micromamba create");
        let prefix = place.scratch.join("environment");
        let mut micromamba = Command::new("micromamba");
        micromamba
            .args(["create", "--yes", "--quiet", "--no-deps", "--override-channels"])
            .args(["--channel", "conda-forge"])
            .args(packages.iter().map(|package| format!("{package}=={}", pin.version)))
            .arg("--prefix")
            .arg(&prefix)
            .env("MAMBA_ROOT_PREFIX", place.scratch.join("mamba"));
        checkout::run_quietly(&mut micromamba)?;
        for binary in self.binaries {
            fs::copy(prefix.join("bin").join(binary), place.binaries.join(binary))
                .with_context(|| format!("the conda-forge packages have no bin/{binary}"))?;
        }
        Ok(())
    }

    fn install_npm(&self, binaries: &str, place: &Place, say: &mut dyn FnMut(&str)) -> Result<()> {
        say("npm ci");
        let lock = checkout::root().join("tools/npm").join(self.name);
        for file in ["package.json", "package-lock.json"] {
            fs::copy(lock.join(file), place.binaries.join(file))
                .with_context(|| format!("cannot copy {file} of {}", lock.display()))?;
        }
        let mut npm = Command::new("npm");
        // Install exactly what the lock file pins by hash, and run no install scripts.
        npm.args(["ci", "--ignore-scripts", "--no-audit", "--no-fund", "--loglevel=error"])
            .arg("--cache")
            .arg(place.scratch.join("npm"))
            .current_dir(&place.binaries);
        checkout::run_quietly(&mut npm)?;
        for binary in self.binaries {
            let link = Path::new(binaries).join(binary);
            std::os::unix::fs::symlink(link, place.binaries.join(binary))?;
        }
        Ok(())
    }

    fn install_pip(&self, place: &Place, say: &mut dyn FnMut(&str)) -> Result<()> {
        say("pip install");
        let lock = checkout::root().join("tools/pip").join(self.name).join("requirements.txt");
        let mut pip = Command::new("python3");
        pip.args(["-m", "pip", "install", "--quiet", "--require-hashes", "--no-deps", "--target"])
            .arg(&place.binaries)
            .arg("--requirement")
            .arg(lock);
        checkout::run_quietly(&mut pip).map(drop)
    }

    fn install_crate(&self, pin: &Pin, place: &Place, say: &mut dyn FnMut(&str)) -> Result<()> {
        say("cargo install");
        let mut cargo = checkout::cargo();
        cargo
            .args(["install", "--locked", "--quiet", self.name, "--version", &pin.version])
            .arg("--root")
            .arg(&place.scratch)
            .env("CARGO_TARGET_DIR", place.scratch.join("target"));
        checkout::run_quietly(&mut cargo)?;
        for binary in self.binaries {
            fs::rename(place.scratch.join("bin").join(binary), place.binaries.join(binary))?;
        }
        Ok(())
    }
}

/// Downloads the pinned version of the packages, or the newest of `series` if Debian has replaced it.
fn download_pinned(
    packages: &[&str],
    series: &str,
    pin: &Pin,
    place: &Place,
    say: &mut dyn FnMut(&str),
) -> Result<()> {
    if download(packages, &pin.version, place).is_err() {
        // A fresh machine has no package lists; only root may fetch them.
        let _ = checkout::run_quietly(Command::new("apt-get").args(["update", "--quiet"]));
        if download(packages, &pin.version, place).is_err() {
            download(packages, series, place)?;
            say(&format!("(Debian no longer has {}, using the newest {series})", pin.version));
        }
    }
    Ok(())
}

/// Downloads the libraries that the packages depend on and that are not installed.
fn download_missing_libraries(packages: &[&str], place: &Place) -> Result<()> {
    let mut apt = Command::new("apt-get");
    apt.args(["install", "--simulate", "--no-install-recommends"]).args(packages);
    let plan = String::from_utf8(checkout::run_quietly(&mut apt)?.stdout)?;
    // A new package reads `Inst NAME (VERSION ...)`, an upgrade `Inst NAME [OLD] (VERSION ...)`.
    let libraries: Vec<&str> = plan
        .lines()
        .filter_map(|line| line.strip_prefix("Inst ")?.split_once(' '))
        .filter(|(name, rest)| name.starts_with("lib") && rest.starts_with('('))
        .map(|(name, _)| name)
        .filter(|name| !packages.contains(name))
        .collect();
    if !libraries.is_empty() {
        let mut apt = Command::new("apt-get");
        apt.args(["download", "--quiet"]).args(libraries).current_dir(&place.scratch);
        checkout::run_quietly(&mut apt)?;
    }
    Ok(())
}

fn unpack_downloads(place: &Place, into: &Path) -> Result<()> {
    for deb in files_ending(&place.scratch, ".deb")? {
        checkout::run_quietly(Command::new("dpkg-deb").arg("-x").arg(deb).arg(into))?;
    }
    Ok(())
}

/// Downloads the packages without installing them, because installation would start a server.
fn download(packages: &[&str], version: &str, place: &Place) -> Result<()> {
    let mut apt = Command::new("apt-get");
    apt.args(["download", "--quiet"])
        .args(packages.iter().map(|package| format!("{package}={version}")))
        .current_dir(&place.scratch);
    checkout::run_quietly(&mut apt)?;
    Ok(())
}

fn files_ending(folder: &Path, ending: &str) -> Result<Vec<std::path::PathBuf>> {
    let mut found = Vec::new();
    for entry in fs::read_dir(folder)? {
        let path = entry?.path();
        if path.to_string_lossy().ends_with(ending) {
            found.push(path);
        }
    }
    Ok(found)
}
