//! The version of the binary, which the packages and the chart take over.

use crate::harness::done;
use serde_json::Value;
use std::path::Path;
use std::process::Command;

const VERSION: &str = env!("CARGO_PKG_VERSION");
const ROOT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../..");

#[test]
fn only_the_flag_adds_the_commit() {
    assert_eq!(done(["version"]), format!("rekindle version: {VERSION}\n"));
    let expected = if Path::new(ROOT).join(".git").exists() {
        let mut git = Command::new("git");
        let head = git.args(["-C", ROOT, "rev-parse", "--short=8", "HEAD"]).output().unwrap();
        format!("rekindle {VERSION} ({})\n", String::from_utf8_lossy(&head.stdout).trim())
    } else {
        format!("rekindle {VERSION}\n")
    };
    assert_eq!(done(["--version"]), expected);
}

#[test]
fn the_chart_has_the_version_of_the_binary() {
    let chart = std::fs::read_to_string(format!("{ROOT}/dist/helm/rekindle/Chart.yaml")).unwrap();
    let chart: Value = serde_saphyr::from_str(&chart).unwrap();
    for field in ["version", "appVersion"] {
        assert_eq!(chart[field], VERSION, "run dist/regenerate.sh");
    }
}
