//! The manual's table of contents, its links to headings, and the error messages that it quotes.

use super::Finding;
use super::paths::from_document;
use super::project::Project;

const SUMMARY: &str = "docs/SUMMARY.md";
const TROUBLESHOOTING: &str = "docs/troubleshooting.md";

pub fn check(project: &Project) -> Vec<Finding> {
    let mut findings = check_messages(project);
    for (path, file) in project.files.iter().filter(|(path, _)| path.ends_with(".md")) {
        if let Some(page) = path.strip_prefix("docs/")
            && path != SUMMARY
            && !project.text(SUMMARY).contains(&format!("]({page})"))
        {
            findings.push(Finding::new(path, 1, "manual", format!("add this page to {SUMMARY}")));
        }
        for (number, line) in prose(&file.text) {
            let targets = line.split("](").skip(1).filter_map(|rest| rest.split(')').next());
            for target in targets.filter(|target| !target.contains(':')) {
                let Some((page, anchor)) = target.split_once('#') else { continue };
                let page = if page.is_empty() { path.clone() } else { from_document(path, page) };
                if !anchors(project.text(&page)).iter().any(|known| known == anchor) {
                    let message = format!("{page} has no heading `#{anchor}`");
                    findings.push(Finding::new(path, number, "manual", message));
                }
            }
        }
    }
    findings
}

/// The lines outside code blocks, with their numbers.
fn prose(text: &str) -> impl Iterator<Item = (usize, &str)> {
    let mut fenced = false;
    (1..).zip(text.lines()).filter(move |(_, line)| {
        fenced ^= line.trim_start().starts_with("```");
        !fenced
    })
}

/// The anchors of a page's headings, as GitHub and mdBook derive them. A repeated heading gets `-1`, `-2` and so on.
fn anchors(text: &str) -> Vec<String> {
    let anchor = |line: &str| {
        let title = line.trim_start_matches('#').trim().to_lowercase().replace(' ', "-");
        title.chars().filter(|c| c.is_alphanumeric() || "-_".contains(*c)).collect::<String>()
    };
    let headings = prose(text).filter(|(_, line)| line.starts_with('#'));
    let plain: Vec<_> = headings.map(|(_, line)| anchor(line)).collect();
    let numbered = plain.iter().enumerate().map(|(index, anchor)| {
        match plain[..index].iter().filter(|earlier| *earlier == anchor).count() {
            0 => anchor.clone(),
            repeats => format!("{anchor}-{repeats}"),
        }
    });
    numbered.collect()
}

/// Users search the troubleshooting page for an error's text, so each text in a first column must exist in the product.
fn check_messages(project: &Project) -> Vec<Finding> {
    let product = project.files.iter().filter(|(path, _)| {
        path.starts_with("crates/") && path.contains("/src/") && path.ends_with(".rs")
    });
    // A backslash at the end of a line continues a string literal.
    let pieces = product.flat_map(|(_, file)| file.text.split("\\\n"));
    let code: String = pieces.map(str::trim_start).collect();
    let mut findings = Vec::new();
    for (number, line) in prose(project.text(TROUBLESHOOTING)) {
        let Some(cell) = line.strip_prefix('|').and_then(|row| row.split('|').next()) else {
            continue;
        };
        let parts = cell.split('`').skip(1).step_by(2).flat_map(|quoted| quoted.split('…'));
        for part in parts.map(str::trim).filter(|part| !code.contains(part)) {
            let message = format!("no error message contains `{part}`: quote the current text");
            findings.push(Finding::new(TROUBLESHOOTING, number, "manual", message));
        }
    }
    findings
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tidy::tests;

    #[test]
    fn every_page_is_in_the_table_of_contents() {
        let files = [(SUMMARY, "- [A](a.md)"), ("docs/a.md", ""), ("docs/b.md", ""), ("C.md", "")];
        tests::check(check, &files, &["docs/b.md:1: manual: add this page"]);
    }

    #[test]
    fn a_link_to_a_heading_needs_that_heading() {
        let page = "# One, two\n## One, two\n```\n# code\n```\n[x](#one-two-1) [y](https://a#b)";
        let links = "[x](../A.md#one-two)\n[y](../A.md#code)";
        let files = [("A.md", page), ("sub/b.md", links)];
        tests::check(check, &files, &["sub/b.md:2: manual: A.md has no heading `#code`"]);
    }

    #[test]
    fn a_quoted_error_must_exist() {
        let files = [
            (SUMMARY, "[T](troubleshooting.md)"),
            (TROUBLESHOOTING, "| `disk … is very full` | `--flag` |\n| `disk is gone` | |"),
            ("crates/cli/src/a.rs", "\"disk {name} is \\\n    very full\""),
        ];
        tests::check(check, &files, &["troubleshooting.md:2: manual: no error message contains"]);
    }
}
