//! The top-level modules of the upper crates have no import cycles.
//!
//! An import is a path that starts with `crate` or `super`, outside tests. A name that the crate root
//! re-exports counts as an import of the module that it comes from.

use std::collections::{BTreeMap, BTreeSet};

use super::Finding;
use super::project::Project;
use super::source::Source;

const CRATES: &[&str] = &["agent", "archive", "capture", "cli", "ops", "recovery"];

/// For each module, the modules that it imports, with one file that does so.
type Imports<'a> = BTreeMap<&'a str, BTreeMap<String, &'a str>>;

pub fn check(project: &Project) -> Vec<Finding> {
    let mut findings = Vec::new();
    for name in CRATES {
        let imports = imports(project, &format!("crates/{name}/src/"));
        for (module, targets) in &imports {
            for (target, path) in targets {
                if target != module && reaches(&imports, target, module) {
                    let message = format!(
                        "`{module}` imports `{target}`, which depends on `{module}`: move the \
                         shared definitions into the lower module"
                    );
                    findings.push(Finding::new(path, 1, "cycle", message));
                }
            }
        }
    }
    findings
}

fn imports<'a>(project: &'a Project, folder: &str) -> Imports<'a> {
    let (mut imports, mut exported) = (Imports::new(), BTreeMap::new());
    for (path, source) in project.sources() {
        if path.strip_prefix(folder) == Some("lib.rs") {
            for item in product_code(source).split("pub use ").skip(1) {
                let item = item.split(';').next().unwrap_or_default();
                let mut names = item.split(|c| !is_name(c)).filter(|name| !name.is_empty());
                let module = names.next().unwrap_or_default();
                exported.extend(names.map(|name| (name.to_owned(), module.to_owned())));
            }
        }
    }
    let file = |path: &'a str| path.strip_prefix(folder)?.strip_suffix(".rs");
    let files = || project.sources().filter_map(|(path, source)| Some((path, file(path)?, source)));
    let modules: BTreeSet<_> = files().filter_map(|(_, file, _)| file.split('/').next()).collect();
    for (path, file, source) in files().filter(|(_, file, _)| !["lib", "main"].contains(file)) {
        let module: Vec<_> = file.split('/').filter(|part| *part != "mod").collect();
        let code = product_code(source);
        for name in root_names(&code, module.len()) {
            let origin = exported.get(name).filter(|_| !modules.contains(name));
            let target = origin.map_or(name, String::as_str).to_owned();
            imports.entry(module[0]).or_default().entry(target).or_insert(path);
        }
    }
    imports
}

fn product_code(source: &Source) -> String {
    let lines = source.lines().filter(|(.., is_test)| !is_test);
    lines.map(|(_, line, _)| line).collect::<Vec<_>>().join("\n")
}

fn is_name(c: char) -> bool {
    c.is_alphanumeric() || c == '_'
}

/// The names in the crate root that code `depth` modules below the root refers to.
fn root_names(code: &str, depth: usize) -> Vec<&str> {
    let mut names = Vec::new();
    for prefix in ["crate::".to_owned(), "super::".repeat(depth)] {
        for (at, _) in code.match_indices(&prefix) {
            if !code[..at].ends_with(|c| is_name(c) || c == ':') {
                names.extend(first_segments(&code[at + prefix.len()..]));
            }
        }
    }
    names
}

/// The first segment of a path, or of each path in a `{...}` group.
fn first_segments(path: &str) -> Vec<&str> {
    let first = |at: usize| path[at..].trim_start().split(|c| !is_name(c)).next();
    if !path.starts_with('{') {
        return first(0).into_iter().collect();
    }
    let (mut names, mut depth) = (Vec::new(), 0);
    for (at, c) in path.char_indices() {
        depth += i32::from(c == '{') - i32::from(c == '}');
        match (c, depth) {
            (_, 0) => break,
            ('{' | ',', 1) => names.extend(first(at + 1)),
            _ => {}
        }
    }
    names
}

fn reaches(imports: &Imports<'_>, from: &str, to: &str) -> bool {
    let (mut visited, mut pending) = (BTreeSet::new(), vec![from]);
    while let Some(module) = pending.pop() {
        if visited.insert(module) {
            pending.extend(
                imports.get(module).into_iter().flat_map(BTreeMap::keys).map(String::as_str),
            );
        }
    }
    visited.contains(to)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tidy::tests;

    #[track_caller]
    fn check_lower(lower: &str, expected: &[&str]) {
        let files = [
            ("crates/ops/src/lib.rs", "mod a;\nmod b;\npub use a::{Plan, run};\n"),
            ("crates/ops/src/a.rs", "use crate::b::inner::Source;\n"),
            ("crates/ops/src/b/inner.rs", lower),
        ];
        tests::check(check, &files, expected);
    }

    #[test]
    fn a_cycle_is_found_through_each_form_of_import() {
        for import in [
            "use crate::a::Plan;",
            "use crate::{b::{One, Two}, a};",
            "use crate::Plan;",
            "fn f() { super::super::a::run() }",
        ] {
            check_lower(import, &["`a` imports `b`", "`b` imports `a`"]);
        }
    }

    #[test]
    fn tests_comments_and_siblings_are_no_cycle() {
        check_lower("use super::a;\n// crate::a\n", &[]);
        check_lower("#[cfg(test)]\nmod tests {\n    use crate::a;\n}\n", &[]);
    }
}
