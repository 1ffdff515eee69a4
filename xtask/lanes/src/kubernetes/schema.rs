//! Generates `crates/k8s/src/types.txt`, the protobuf schema of the Kubernetes types in every supported minor version.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;
use std::process::Command;

use anyhow::{Context, Result, bail};
use xtask::checkout;

/// The program that reads the types; its go.mod pins the newest minor.
const GENERATOR: &str = "tools/go/kubernetes-types";
const TABLE: &str = "crates/k8s/src/types.txt";

/// Older minor versions, for types that newer ones have removed. Objects of a removed beta API may still be in etcd.
const OLDER: &[&str] = &["0.36.0", "0.35.0", "0.34.1", "0.33.13"];

const MODULES: &[&str] =
    &["api", "apimachinery", "apiextensions-apiserver", "client-go", "kube-aggregator"];

pub fn make() -> Result<()> {
    let pinned = checkout::root().join(GENERATOR);
    let mut table = Table::default();
    println!("newest minor version");
    table.add(&run(&pinned, "readonly")?);
    for version in OLDER {
        println!("{version}");
        let folder = tempfile::tempdir()?;
        fs::copy(pinned.join("main.go"), folder.path().join("main.go"))?;
        fs::write(folder.path().join("go.mod"), "module older\n\ngo 1.26.0\n")?;
        let modules = MODULES.iter().map(|module| format!("k8s.io/{module}@v{version}"));
        checkout::run_quietly(go(folder.path(), "mod").arg("get").args(modules))?;
        checkout::run_quietly(go(folder.path(), "mod").args(["mod", "tidy"]))?;
        table.add(&run(folder.path(), "mod")?);
    }
    let text = table.text()?;
    fs::write(checkout::root().join(TABLE), &text)?;
    println!(
        "{TABLE}: {} kinds, {} types, {} bytes",
        table.kinds.len(),
        table.types.len(),
        text.len()
    );
    Ok(())
}

fn go(folder: &Path, modules: &str) -> Command {
    let mut go = Command::new("go");
    go.current_dir(folder).envs([
        ("GOTOOLCHAIN", "local"),
        ("CGO_ENABLED", "0"),
        ("GOWORK", "off"),
    ]);
    go.env("GOFLAGS", format!("-mod={modules}"));
    go
}

fn run(folder: &Path, modules: &str) -> Result<String> {
    let output = checkout::run_quietly(go(folder, modules).args(["run", "."]))?;
    String::from_utf8(output.stdout).context("the generator's output is not UTF-8")
}

/// The merged types of several minor versions. The version added first takes precedence.
#[derive(Default)]
struct Table {
    head: String,
    /// Type name by API version and kind.
    kinds: BTreeMap<String, String>,
    /// Fields by type name, in the order of the newest version.
    types: BTreeMap<String, Vec<String>>,
}

impl Table {
    fn add(&mut self, text: &str) {
        for line in text.lines() {
            let (first, rest) = line.split_once(' ').unwrap_or((line, ""));
            match (first, rest.rsplit_once(' ')) {
                ("#", _) if self.head.is_empty() => self.head = line.to_owned(),
                ("kind", Some((kind, of))) => {
                    self.kinds.entry(kind.to_owned()).or_insert_with(|| of.to_owned());
                }
                ("type", _) => self.add_type(rest),
                _ => {}
            }
        }
    }

    fn add_type(&mut self, line: &str) {
        let (name, fields) = line.split_once(' ').unwrap_or((line, ""));
        let is_new = !self.types.contains_key(name);
        let known = self.types.entry(name.to_owned()).or_default();
        for field in fields.split_terminator(' ') {
            let number = number(field);
            if is_new {
                known.push(field.to_owned());
            } else if !known.iter().any(|known| self::number(known) == number) {
                // Mark the field optional, because newer versions do not print it when it is absent.
                let rest = field.trim_start_matches(number).trim_start_matches('?');
                known.push(format!("{number}?{rest}"));
            }
        }
    }

    fn text(&self) -> Result<String> {
        let mut text = format!("{}\n", self.head);
        for (kind, of) in &self.kinds {
            text += &format!("kind {kind} {of}\n");
        }
        for (name, fields) in &self.types {
            let Some((package, _)) = name.split_once('.') else { bail!("`{name}` has no package") };
            text += &format!("type {name}");
            for field in fields {
                // Types in the same package are written without the package name.
                text += &format!(" {}", field.replace(&format!(":{package}."), ":"));
            }
            text.push('\n');
        }
        Ok(text)
    }
}

fn number(field: &str) -> &str {
    field.split(|c: char| !c.is_ascii_digit()).next().unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_only_an_older_minor_has_is_added() {
        let mut table = Table::default();
        table.add("# new\nkind v1 Pod core/v1.Pod\ntype core/v1.Pod 1?metadata:meta/v1.ObjectMeta 2spec:core/v1.PodSpec\n");
        table.add(
            "# old\nkind v1 Pod core/v1.Old\nkind v1 Gone core/v1.Gone\n\
             type core/v1.Pod 1other:string 3gone:list:core/v1.Gone\ntype core/v1.Gone\n",
        );
        let expected = "# new\nkind v1 Gone core/v1.Gone\nkind v1 Pod core/v1.Pod\ntype core/v1.Gone\n\
                        type core/v1.Pod 1?metadata:meta/v1.ObjectMeta 2spec:PodSpec 3?gone:list:Gone\n";
        assert_eq!(table.text().unwrap(), expected);
    }
}
