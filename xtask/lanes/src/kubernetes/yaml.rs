//! Compares our YAML output with that of the library that kubectl uses.

use std::io::Write;
use std::process::{Command, Stdio};

use anyhow::{Context, Result, bail};
use rekindle_k8s::to_yaml;
use serde_json::{Value, json};
use xtask::checkout;

use crate::soak::chance::Chance;

/// Fragments that YAML may parse as something other than a string, or that cause line folding.
const PIECES: &[&str] = &[
    "a",
    "B",
    "y",
    "no",
    "on",
    "null",
    "~",
    "0",
    "1",
    "7",
    "9",
    "12",
    "60",
    "0x",
    "0b",
    "0o",
    "1e",
    "_",
    ".",
    ".5",
    "+",
    "-",
    "--",
    ":",
    ": ",
    " :",
    "::",
    "#",
    " #",
    " ",
    "  ",
    "\n",
    "\n\n",
    "\n ",
    " \n",
    "\t",
    "'",
    "\"",
    "\\",
    "{",
    "}",
    "[",
    "]",
    ",",
    "&",
    "*",
    "!",
    "|",
    ">",
    "%",
    "@",
    "`",
    "?",
    "? ",
    "- ",
    "=",
    "<<",
    "é",
    "€",
    "😀",
    "\r",
    "\0",
    "T",
    "Z",
    "2026-",
    "2026-12-18",
    "T10:20:30Z",
    " 10:20:30",
    "inf",
    "nan",
    "true",
    "lorem ipsum dolor sit amet consectetur",
    "it's said that ",
    "aVeryLongWordWithoutAnySpaceInItThatGoesOnAndOn",
];

const TEXTS: usize = 40_000;

/// Prints the same hard-to-format values with both implementations and compares the output.
pub fn check() -> Result<()> {
    let mut chance = Chance::of(8);
    let mut values =
        vec![json!(1.5), json!(1_234_567.5), json!(0.000_01), json!(1e21), json!(-7), json!(1e-7)];
    for _ in 0..TEXTS {
        let text: String = (0..=chance.below(8)).map(|_| chance.one_of(PIECES)).collect();
        let other = chance.one_of(PIECES);
        values.push(json!({"k": [text, {"a": text}], text.clone(): {other: [[text]]}}));
    }
    let theirs = printed_by_go(&values)?;
    let differ: Vec<String> = values
        .iter()
        .zip(&theirs)
        .filter(|(value, theirs)| to_yaml(value) != **theirs)
        .map(|(value, theirs)| format!("{value}\nours:\n{}theirs:\n{theirs}", to_yaml(value)))
        .collect();
    println!(
        "YAML: {} of {} values printed identically",
        values.len() - differ.len(),
        values.len()
    );
    if !differ.is_empty() {
        bail!("{}", differ.iter().take(5).map(String::as_str).collect::<Vec<_>>().join("\n"));
    }
    Ok(())
}

fn printed_by_go(values: &[Value]) -> Result<Vec<String>> {
    let mut go = Command::new("go");
    go.args(["run", ".", "yaml"])
        .current_dir(checkout::root().join("tools/go/kubernetes-types"))
        .envs([("GOTOOLCHAIN", "local"), ("GOFLAGS", "-mod=readonly"), ("CGO_ENABLED", "0")])
        .stdin(Stdio::piped())
        .stdout(Stdio::piped());
    let mut running = go.spawn().with_context(|| checkout::missing(&go))?;
    // The Go program reads all input before it writes, so this cannot deadlock.
    running
        .stdin
        .take()
        .context("the Go program has no stdin")?
        .write_all(&serde_json::to_vec(values)?)?;
    let output = running.wait_with_output()?;
    serde_json::from_slice(&output.stdout).context("the Go program did not print a list of strings")
}
