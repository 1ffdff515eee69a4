//! Checks that a remedy asks to repeat the command with a part that callers can leave out.

use super::Finding;
use super::project::Project;

const SENTENCE: &str = ". Then run this command again";
/// The module that defines the part.
const OWNER: &str = "crates/os/src/advice/";

pub fn check(project: &Project) -> Vec<Finding> {
    let mut findings = Vec::new();
    for (path, source) in project.sources().filter(|(path, _)| path.starts_with("crates/")) {
        // The current line, after the lines of a string literal that it continues.
        let mut joined = String::new();
        for ((number, _, test), line) in source.lines().zip(project.text(path).lines()) {
            joined += line.trim_start();
            if joined.ends_with('\\') {
                joined.pop();
                continue;
            }
            if !test && !path.starts_with(OWNER) && joined.contains(SENTENCE) {
                let message = "end the remedy with advice::run_again(), not with its text";
                findings.push(Finding::new(path, number, "advice", message));
            }
            joined.clear();
        }
    }
    findings
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tidy::tests;

    #[test]
    fn the_sentence_is_found_in_product_code() {
        let text = "f(\"wait. Then run \\\n   this command again\");\n";
        tests::check(check, &[("crates/a/src/b.rs", text)], &["b.rs:2: advice: "]);
        tests::check(check, &[("crates/a/tests/b.rs", text)], &[]);
        tests::check(check, &[("crates/os/src/advice/mod.rs", text)], &[]);
    }
}
