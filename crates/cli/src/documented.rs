//! Checks that every command in the documentation parses.

use crate::command_line::check_syntax;
use std::fs;
use std::path::{Path, PathBuf};

/// Collects all pages except the generated command reference.
fn collect_pages(folder: &Path, found: &mut Vec<PathBuf>) {
    for entry in fs::read_dir(folder).unwrap() {
        let path = entry.unwrap().path();
        if path.is_dir() {
            collect_pages(&path, found);
        } else if path.extension().is_some_and(|it| it == "md") && !path.ends_with("commands.md") {
            found.push(path);
        }
    }
}

/// The `rekindle` commands in a page's code blocks, including blocks that are indented in a list.
fn commands_in(text: &str) -> impl Iterator<Item = &str> {
    let blocks = text.split("```").skip(1).step_by(2);
    blocks.flat_map(str::lines).map(str::trim_start).filter(|line| line.starts_with("rekindle "))
}

#[test]
fn every_documented_command_parses() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("../..");
    let mut all = vec![root.join("README.md")];
    collect_pages(&root.join("docs"), &mut all);
    let (mut count, mut wrong) = (0, Vec::new());
    for page in all {
        let text = fs::read_to_string(&page).unwrap().replace("\\\n", " ");
        for line in commands_in(&text) {
            count += 1;
            if let Err(error) = check_syntax(line) {
                wrong.push(format!("{}: {line}\n{error}", page.display()));
            }
        }
    }
    assert!(wrong.is_empty() && count > 90, "{count} commands\n{}", wrong.join("\n"));
}
