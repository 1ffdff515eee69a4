//! The programs that a command needs and cannot fetch. They are checked before anything is built, so
//! that the user learns of all missing ones at once.

use std::env;
use std::ffi::OsStr;
use std::os::unix::fs::PermissionsExt;
use std::path::{self, Path, PathBuf};
use std::process::{Command, Stdio};

use anyhow::{Result, bail};

/// A major and a minor version number.
pub type Release = (u32, u32);

/// A program that the user must install.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Prerequisite {
    /// The name in `PATH`, or an absolute path.
    pub program: &'static str,
    /// The variable that names another program to use.
    pub variable: Option<&'static str>,
    /// The argument that prints the version, and the oldest version that works.
    pub oldest: Option<(&'static str, Release)>,
    /// How to get the program.
    pub advice: &'static str,
}

/// Compiles the C code of ring, zstd, xz and mimalloc.
pub const C_COMPILER: Prerequisite = Prerequisite {
    variable: Some("CC"),
    ..Prerequisite::new("cc", "install a C compiler (Debian package: build-essential)")
};

/// Builds etcd and most other servers.
pub const GO: Prerequisite = Prerequisite {
    oldest: Some(("version", (1, 26))),
    ..Prerequisite::new("go", "install Go 1.26 or newer (https://go.dev/dl)")
};

/// Fetches Azurite.
pub const NPM: Prerequisite =
    Prerequisite::new("npm", "install Node.js 20.19 or newer, with npm (https://nodejs.org)");

impl Prerequisite {
    /// A program of which any version works.
    pub const fn new(program: &'static str, advice: &'static str) -> Self {
        Self { program, variable: None, oldest: None, advice }
    }

    /// Describes why the program cannot be used, or returns `None` if it can.
    fn problem(&self, search_path: &OsStr) -> Option<String> {
        let chosen = self.variable.and_then(|name| env::var(name).ok()).unwrap_or_default();
        let program = chosen.split_whitespace().next().unwrap_or(self.program);
        let Some(path) = find_in(search_path, program) else {
            return Some(format!("{program} was not found"));
        };
        let (argument, oldest) = self.oldest?;
        // The builds use the installed Go, so it must not switch to another toolchain here.
        match release_of(Command::new(path).arg(argument).env("GOTOOLCHAIN", "local")) {
            Some(release) if release >= oldest => None,
            Some((major, minor)) => Some(format!("{program} {major}.{minor} is too old")),
            None => Some(format!("{program} does not report its version")),
        }
    }
}

/// Fails with one message that names every missing program of `cargo xtask COMMAND`.
pub fn check(command: &str, needed: &[Prerequisite]) -> Result<()> {
    check_in(&env::var_os("PATH").unwrap_or_default(), command, needed)
}

fn check_in(search_path: &OsStr, command: &str, needed: &[Prerequisite]) -> Result<()> {
    let mut lines = Vec::new();
    for (index, prerequisite) in needed.iter().enumerate() {
        if !needed[..index].contains(prerequisite)
            && let Some(problem) = prerequisite.problem(search_path)
        {
            lines.push(format!("  {problem}: {}", prerequisite.advice));
        }
    }
    if !lines.is_empty() {
        bail!("missing tools for `cargo xtask {command}`:\n{}", lines.join("\n"));
    }
    Ok(())
}

/// Returns the absolute path of an executable in `PATH`.
pub fn find(program: &str) -> Option<PathBuf> {
    find_in(&env::var_os("PATH").unwrap_or_default(), program)
}

fn find_in(search_path: &OsStr, program: &str) -> Option<PathBuf> {
    let is_executable = |path: &Path| {
        path.metadata().is_ok_and(|file| file.is_file() && file.permissions().mode() & 0o111 != 0)
    };
    let mut paths = env::split_paths(search_path).map(|folder| folder.join(program));
    path::absolute(paths.find(|path| is_executable(path))?).ok()
}

/// Runs a command that prints a version. Returns `None` if it fails or prints none.
pub fn release_of(command: &mut Command) -> Option<Release> {
    let output = command.stdin(Stdio::null()).output().ok()?;
    parse_release(&String::from_utf8_lossy(&output.stdout)).filter(|_| output.status.success())
}

/// Finds the first version in the first line of `text`.
fn parse_release(text: &str) -> Option<Release> {
    text.lines().next()?.split(|c: char| !c.is_ascii_digit() && c != '.').find_map(|word| {
        let mut numbers = word.split('.');
        Some((numbers.next()?.parse().ok()?, numbers.next()?.parse().ok()?))
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::fs;
    use std::os::unix::fs::symlink;

    /// `echo` as a program that reports the version `printed`, and must have at least 1.26.
    fn reporting(printed: &'static str) -> Prerequisite {
        Prerequisite { oldest: Some((printed, (1, 26))), ..Prerequisite::new("echo", "upgrade it") }
    }

    fn problems(needed: &[Prerequisite]) -> Option<String> {
        let folder = tempfile::tempdir().unwrap();
        symlink(find("echo").unwrap(), folder.path().join("echo")).unwrap();
        fs::write(folder.path().join("npm"), "not executable").unwrap();
        check_in(folder.path().as_os_str(), "test", needed).err().map(|error| error.to_string())
    }

    #[test]
    fn one_message_names_each_missing_program_once() {
        assert_eq!(
            problems(&[GO, reporting("go1.9.7"), NPM, GO, reporting("unknown")]).unwrap(),
            "missing tools for `cargo xtask test`:
  go was not found: install Go 1.26 or newer (https://go.dev/dl)
  echo 1.9 is too old: upgrade it
  npm was not found: install Node.js 20.19 or newer, with npm (https://nodejs.org)
  echo does not report its version: upgrade it"
        );
    }

    #[test]
    fn programs_that_are_new_enough_pass() {
        let any = Prerequisite::new("echo", "install it");
        assert_eq!(problems(&[any, reporting("go1.26.0"), reporting("v2.0.1")]), None);
    }

    #[test]
    fn a_release_is_read_from_each_programs_output() {
        for (text, release) in [
            ("go version go1.26rc1 linux/amd64\n", Some((1, 26))),
            ("v22.3.0\n", Some((22, 3))),
            ("etcd Version: 3.4.23\nGo Version: go1.19.8\n", Some((3, 4))),
            ("etcd Version: unknown\nGo Version: go1.19.8\n", None),
            ("", None),
        ] {
            assert_eq!(parse_release(text), release, "{text}");
        }
    }
}
