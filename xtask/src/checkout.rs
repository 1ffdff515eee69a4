//! Locates the checkout, and builds and runs programs in it.

use std::env;
use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::process::{Command, Output, Stdio};

use anyhow::{Context, Result, bail};
use serde_json::Value;

use crate::prerequisites::{GO, NPM};

/// All crates but the fuzz targets, which are linked with libFuzzer.
pub const TESTED: [&str; 3] = ["--workspace", "--exclude", "rekindle-fuzz"];

/// Returns the root directory of the checkout.
pub fn root() -> PathBuf {
    // Cargo sets the variable for `run` and `test`. The constant is the fallback for a binary
    // started directly.
    let manifest = env::var_os("CARGO_MANIFEST_DIR")
        .unwrap_or_else(|| OsString::from(env!("CARGO_MANIFEST_DIR")));
    let mut directories = Path::new(&manifest).ancestors();
    directories.find(|it| it.join("Cargo.lock").exists()).map(Path::to_path_buf).unwrap_or_default()
}

/// Returns a command for the cargo that started xtask, running in the checkout root.
pub fn cargo() -> Command {
    let mut command = Command::new(env::var_os("CARGO").unwrap_or_else(|| "cargo".into()));
    command.current_dir(root());
    // Remove the variables that cargo set for xtask. Some build scripts (ring's) track them, so
    // alternating between `cargo` and `cargo xtask` would cause rebuilds.
    for (name, _) in env::vars_os() {
        let text = name.to_string_lossy();
        if ["CARGO_PKG_", "CARGO_MANIFEST_"].iter().any(|prefix| text.starts_with(prefix)) {
            command.env_remove(&name);
        }
    }
    command
}

/// Builds rekindle in release mode and returns the path of the binary.
pub fn build_rekindle() -> Result<PathBuf> {
    let mut build = cargo();
    build.args(["build", "--release", "--locked", "--package", "rekindle"]);
    build_binary(build, "rekindle")
}

/// Builds the static rekindle binary for distribution, with additional environment variables.
pub fn build_static(target: &str, environment: &[(String, String)]) -> Result<PathBuf> {
    let mut build = cargo();
    build.envs(environment.iter().cloned());
    build.args([
        "build",
        "--profile=dist",
        "--locked",
        "--package",
        "rekindle",
        "--target",
        target,
    ]);
    build_binary(build, "rekindle")
}

/// Returns the directories of the workspace's crates.
pub fn members() -> Result<Vec<PathBuf>> {
    let mut metadata = cargo();
    metadata.args(["metadata", "--no-deps", "--format-version", "1"]);
    let metadata: Value = serde_json::from_slice(&run_quietly(&mut metadata)?.stdout)?;
    let packages = metadata["packages"].as_array().into_iter().flatten();
    let manifests = packages.filter_map(|package| package["manifest_path"].as_str());
    Ok(manifests.filter_map(|path| Path::new(path).parent().map(Path::to_path_buf)).collect())
}

/// Builds a binary with the same workspace selection as the tests, and returns its path.
pub fn build_workspace(name: &str) -> Result<PathBuf> {
    let mut build = cargo();
    build.args(["build", "--locked", "--bin", name]).args(TESTED);
    build_binary(build, name)
}

/// Builds one of the programs in `xtask/programs` in release mode.
pub fn build_program(name: &str) -> Result<PathBuf> {
    let mut build = cargo();
    build.args(["build", "--release", "--locked", "--package", "xtask-programs", "--bin", name]);
    build_binary(build, name)
}

/// Builds the unit tests of all libraries, as `cargo xtask test` does, and returns the binary of one.
pub fn build_unit_tests(library: &str) -> Result<PathBuf> {
    let mut build = cargo();
    build.args(["test", "--locked", "--no-run", "--lib"]).args(TESTED);
    build_binary(build, library)
}

/// Runs a build with cargo's progress output visible, and returns cargo's JSON messages.
pub(crate) fn build(cargo: &mut Command) -> Result<Vec<Value>> {
    cargo.arg("--message-format=json-render-diagnostics").stderr(Stdio::inherit());
    let output = cargo.output().with_context(|| missing(cargo))?;
    if !output.status.success() {
        bail!("`{}` failed ({})", show(cargo), output.status);
    }
    let lines = output.stdout.split(|byte| *byte == b'\n');
    Ok(lines.filter_map(|line| serde_json::from_slice(line).ok()).collect())
}

/// Runs a build, and returns the path of the binary `name`.
fn build_binary(mut cargo: Command, name: &str) -> Result<PathBuf> {
    executable(&build(&mut cargo)?, name)
        .with_context(|| format!("`{}` did not produce `{name}`", show(&cargo)))
}

/// Finds the path of a binary in cargo's JSON messages.
fn executable(messages: &[Value], name: &str) -> Option<PathBuf> {
    messages
        .iter()
        .filter(|message| message["target"]["name"] == name)
        .find_map(|message| message["executable"].as_str().map(PathBuf::from))
}

/// Runs a program and captures its output. If the program fails, the error includes its stderr.
pub fn run_quietly(command: &mut Command) -> Result<Output> {
    let shown = show(command);
    let output = command.output().with_context(|| missing(command))?;
    if !output.status.success() {
        let printed = String::from_utf8_lossy(&output.stderr);
        bail!("`{shown}` failed ({}):\n{}", output.status, printed.trim_end());
    }
    Ok(output)
}

/// Returns the error message for a program that cannot be started, with installation advice.
pub fn missing(command: &Command) -> String {
    let program = command.get_program().to_string_lossy().into_owned();
    match program.as_str() {
        "go" | "gofmt" => format!("cannot run `{program}`: {}", GO.advice),
        "npm" => format!("cannot run `npm`: {}", NPM.advice),
        "micromamba" => {
            "cannot run `micromamba`, which gets packages from conda-forge: install it and put it in PATH"
                .to_owned()
        }
        "git" => "cannot run `git`: install it, and run this in a git checkout".to_owned(),
        _ => format!("cannot run `{program}`"),
    }
}

/// Formats a command line without the program's directory, working directory or environment.
pub fn show(command: &Command) -> String {
    let program = Path::new(command.get_program()).file_name().unwrap_or_default();
    let mut words = vec![program.to_string_lossy()];
    words.extend(command.get_args().map(|arg| arg.to_string_lossy()));
    words.join(" ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_binary_is_found_in_cargos_messages() {
        let messages = r#"{"reason":"compiler-artifact","target":{"name":"bytes"},"executable":null}
{"reason":"compiler-artifact","target":{"name":"drain"},"executable":"/t/drain"}
{"reason":"build-finished","success":true}"#;
        let messages = &Vec::from_iter(messages.lines().map(|line| line.parse().unwrap()));
        assert_eq!(executable(messages, "drain"), Some("/t/drain".into()));
        assert_eq!(executable(messages, "bytes"), None);
    }
}
