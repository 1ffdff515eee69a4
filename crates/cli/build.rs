//! Sets `REKINDLE_VERSION` for `--version`: the package's version, and the commit if it is known. Also
//! sets how a debug build is linked.

use std::path::Path;
use std::process::Command;

/// The root of the workspace, relative to this package.
const ROOT: &str = "../..";

fn main() {
    println!("cargo::rerun-if-changed=build.rs");
    // Relocating the unoptimised binary takes a large part of each start, and the tests start it
    // thousands of times.
    if std::env::var("PROFILE").is_ok_and(|profile| profile == "debug")
        && std::env::var("CARGO_CFG_TARGET_ENV").is_ok_and(|libc| libc == "gnu")
    {
        println!("cargo::rustc-link-arg-bins=-no-pie");
    }
    let commit = commit().map(|commit| format!(" ({commit})")).unwrap_or_default();
    println!("cargo::rustc-env=REKINDLE_VERSION={}{commit}", env!("CARGO_PKG_VERSION"));
}

fn commit() -> Option<String> {
    // Unpacked sources can be inside another repository, whose commit is not ours.
    if !Path::new(ROOT).join(".git").exists() {
        return None;
    }
    // A checkout changes HEAD, and a commit changes the reflog.
    for name in ["HEAD", "logs/HEAD"] {
        let path = Path::new(ROOT).join(git(&["rev-parse", "--git-path", name])?);
        if path.exists() {
            println!("cargo::rerun-if-changed={}", path.display());
        }
    }
    git(&["rev-parse", "--short=8", "HEAD"])
}

fn git(args: &[&str]) -> Option<String> {
    let output = Command::new("git").args(args).current_dir(ROOT).output().ok()?;
    output.status.success().then(|| String::from_utf8_lossy(&output.stdout).trim().to_owned())
}
