//! Compiles the test binaries, and lists their tests.

use std::fmt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;

use anyhow::Result;
use serde_json::Value;

use super::libtest;
use crate::checkout;

/// A compiled test binary.
#[derive(Debug, Default)]
pub struct Binary {
    /// The package's directory name and the target: `cli/real`, or `cli/src` for the unit tests.
    pub label: String,
    pub path: PathBuf,
    pub package_directory: PathBuf,
}

/// One test function.
#[derive(Clone, Debug)]
pub struct Test {
    pub binary: Arc<Binary>,
    pub name: String,
}

impl Test {
    /// By convention, the targets that require `cargo xtask tools` are named `real*`.
    pub fn runs_real_servers(&self) -> bool {
        self.binary.label.contains("/real")
    }
}

impl fmt::Display for Test {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {}", self.binary.label, self.name)
    }
}

/// Returns `cargo test` for all packages that have tests.
pub fn cargo_test() -> Command {
    let mut cargo = checkout::cargo();
    cargo.args(["test", "--locked"]).args(checkout::TESTED);
    // The programs have no tests, and each would be linked as an empty test binary.
    cargo.args(["--exclude", "xtask-programs"]);
    cargo
}

/// Compiles what has changed, and returns all tests except the examples in documentation.
pub fn build_and_list() -> Result<Vec<Test>> {
    let mut cargo = cargo_test();
    cargo.args(["--no-run", "--tests"]);
    let messages = checkout::build(&mut cargo)?;

    let mut tests = Vec::new();
    for binary in messages.iter().filter_map(test_binary).map(Arc::new) {
        let listing = checkout::run_quietly(Command::new(&binary.path).arg("--list"))?;
        let listing = String::from_utf8_lossy(&listing.stdout);
        let test = |name: &str| Test { binary: Arc::clone(&binary), name: name.to_owned() };
        tests.extend(libtest::listed(&listing).map(test));
    }
    Ok(tests)
}

/// Returns the test binary that one of cargo's messages announces.
fn test_binary(message: &Value) -> Option<Binary> {
    if message["profile"]["test"] != true {
        return None;
    }
    let package_directory = Path::new(message["manifest_path"].as_str()?).parent()?;
    let is_integration_test = message["target"]["kind"][0] == "test";
    let target = if is_integration_test { message["target"]["name"].as_str()? } else { "src" };
    Some(Binary {
        label: format!("{}/{target}", package_directory.file_name()?.display()),
        path: message["executable"].as_str()?.into(),
        package_directory: package_directory.to_owned(),
    })
}

/// Parses a test as it is displayed, without a binary.
#[cfg(test)]
pub fn example(displayed: &str) -> Test {
    let (label, name) = displayed.split_once(' ').unwrap();
    let binary = Binary { label: label.to_owned(), ..Binary::default() };
    Test { binary: Arc::new(binary), name: name.to_owned() }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn only_test_binaries_are_taken_from_cargos_messages() {
        let label = |kind: &str, name: &str, is_test: bool| {
            let message = json!({
                "manifest_path": "/checkout/crates/cli/Cargo.toml", "executable": "/target/a",
                "target": {"kind": [kind], "name": name}, "profile": {"test": is_test},
            });
            test_binary(&message).map(|binary| binary.label)
        };
        assert_eq!(label("test", "real", true).unwrap(), "cli/real");
        assert_eq!(label("bin", "rekindle", true).unwrap(), "cli/src");
        assert_eq!(label("bin", "rekindle", false), None);
    }
}
