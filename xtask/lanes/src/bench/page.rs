//! Replaces the sections of one part in docs/internals/benchmarks.md.

use super::parts::{PARTS, Part};
use super::report::{Finding, Section};

pub const PATH: &str = "docs/internals/benchmarks.md";

const METHOD: &str = "\
# Benchmarks

`cargo xtask bench --write` generates this page, and `--only PART` limits it to one part. The line below each table names its \
part, commit and machine. Compare times only if the processor is the same. Recovery of whole clusters is measured in \
[Recovery times](recovery-times.md).

## Method

Times cover whole processes. A restore of data that is not Kubernetes's has `--bump-revision 0`, unless its row names a bump. \
Each is the median of the timed runs, with the minimum and maximum in brackets. \
Rekindle and the tools it is compared with run in turn, after one warm-up run. Unless a section states otherwise, the \
database has 400,000 keys of 2 KB (1.65 GB).";

/// Figures of a tool that this benchmark cannot run.
const RECORDED: &str = "\
## etcdbrctl

This benchmark does not run etcdbrctl. These figures were recorded separately with version 0.44.

| Work | etcdbrctl |
|---|---|
| restore of 300,000 updates of 1 KB | 7,500 revisions/s, 793 MB of memory |
| backup at 13,000 writes/s | 412 MB of memory |
| backup of 300,000 updates of 1 KB | 130 MB of resident memory |
| maximum data loss with default settings | 20 s or 10 MiB of writes |
";

/// The results of one part.
pub struct Measured<'a> {
    pub part: &'a Part,
    pub findings: &'a [Finding],
    pub runs: usize,
    /// The commit and the machine; see [`super::machine::describe`].
    pub setting: &'a str,
}

impl Measured<'_> {
    /// One section of the part as Markdown. `None` if it has no rows.
    pub fn render(&self, section: &Section) -> Option<String> {
        let Self { part, findings, runs, setting } = self;
        let own = findings.iter().filter(|finding| finding.section == section);
        let table = section.render(own.map(|finding| finding.cells.clone()));
        let origin = format!("Part `{}`, measured with `--runs {runs}` {setting}.", part.name);
        (!table.is_empty()).then(|| format!("{table}\n{origin}"))
    }

    /// The page with this part's sections replaced. The other sections keep their text.
    pub fn replace_in(&self, page: &str) -> String {
        let mut texts = vec![METHOD.to_owned()];
        for section in PARTS.iter().flat_map(|part| part.sections) {
            let is_own = self.part.sections.contains(section);
            texts.extend(if is_own { self.render(section) } else { find(page, section) });
        }
        texts.push(RECORDED.to_owned());
        texts.join("\n\n")
    }
}

/// The text of a section in a page, from its heading to the next one.
fn find(page: &str, section: &Section) -> Option<String> {
    let is_it = |text: &&str| text.lines().next() == Some(section.title);
    page.split("\n## ").find(is_it).map(|text| format!("## {}", text.trim_end()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::bench::week;

    const PAGE: &str = include_str!("../../../../docs/internals/benchmarks.md");

    fn with_week(page: &str, findings: &[Finding]) -> String {
        let part = PARTS.iter().find(|part| part.name == week::NAME).unwrap();
        Measured { part, findings, runs: 2, setting: "at commit `1234`, on a Z80" }.replace_in(page)
    }

    #[test]
    fn a_part_replaces_only_its_own_sections() {
        let findings = [week::SECTION.finding(vec!["a".to_owned(), "b".to_owned()])];
        let new = week::SECTION.head()
            + "| a | b |\n\nPart `busy week`, measured with `--runs 2` at commit `1234`, on a Z80.";
        let expected = PAGE.replace(&find(PAGE, &week::SECTION).unwrap(), &new);
        assert_eq!(with_week(PAGE, &findings), expected);
        // A section that the page lacks is inserted at its place.
        assert_eq!(with_week(&with_week(PAGE, &[]), &findings), expected);
    }

    #[test]
    fn each_section_of_the_page_has_its_method_part_and_commit() {
        for part in PARTS {
            for section in part.sections {
                let Some(text) = find(PAGE, section) else { continue };
                assert!(text.starts_with(&section.head()), "{}", section.head());
                let origin = text.lines().last().unwrap();
                let start = format!("Part `{}`, ", part.name);
                assert!(origin.starts_with(&start) && origin.contains(" at commit `"), "{origin}");
            }
        }
    }
}
