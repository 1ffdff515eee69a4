//! The result of a diagnosis, as text and as JSON.

use crate::assessment::unanswered_text;
use crate::health::Severity;
use crate::health_report::{finding_highlights, findings_text};
use rekindle_ops::local_etcd::LocalEtcd;
use rekindle_ops::runtime::error::Failure;
use rekindle_ops::runtime::report::{Field, Report, Tone};
use rekindle_os::advice::Advice;
use rekindle_os::text::{escape_controls, join_lines};
use rekindle_protocol::assessment::Assessment;
use rekindle_protocol::exit::Code;
use rekindle_protocol::health::Finding;
use rekindle_protocol::protection::Protection;
use rekindle_protocol::suggestion::Suggestion;
use serde::Serialize;

/// The result of [`diagnose`](super::diagnose).
#[derive(Debug)]
pub struct Diagnosis {
    /// The state of the cluster, in one line.
    pub(super) verdict: String,
    /// The answers from which the verdict follows.
    pub(super) assessment: Assessment,
    /// What could be restored from the configured archives.
    pub(super) protection: Option<Protection>,
    /// What to do first. `None` if no finding is critical, and no answer is unknown.
    pub(super) next_step: Option<Advice>,
    /// Whether that step is for a critical problem.
    pub(super) is_critical: bool,
    /// The problems, most severe first.
    pub(super) findings: Vec<Finding>,
    /// This host's etcd, if it belongs to the cluster.
    pub(super) etcd: Option<LocalEtcd>,
    /// What was not checked, and why.
    pub(super) notes: Vec<String>,
    /// The recovery procedure of the distribution that owns etcd, or where to find it.
    pub(super) procedure: Option<String>,
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct DiagnosisJson<'a> {
    verdict: &'a str,
    assessment: &'a Assessment,
    protection: Option<Protection>,
    remedy: Option<String>,
    suggestions: Vec<&'a Suggestion>,
    urgent: usize,
    findings: &'a [Finding],
    local_etcd: Option<String>,
    notes: &'a [String],
    procedure: Option<&'a str>,
}

impl Report for Diagnosis {
    const FIELDS: &'static [Field] = &[("urgent", "Urgent"), ("findings", "Findings")];

    fn json(&self) -> impl Serialize {
        DiagnosisJson {
            verdict: &self.verdict,
            assessment: &self.assessment,
            protection: self.protection,
            remedy: self.next_step.as_ref().map(Advice::to_string),
            suggestions: self.next_step.iter().flat_map(Advice::suggestions).collect(),
            urgent: self.urgent_count(),
            findings: &self.findings,
            local_etcd: self.etcd.as_ref().map(LocalEtcd::summary),
            notes: &self.notes,
            procedure: self.procedure.as_deref(),
        }
    }

    fn text(&self) -> String {
        let next_step = self.next_step.as_ref().map(Advice::to_string);
        let mut lead = format!("{}\n", escape_controls(&self.verdict));
        lead.extend(next_step.iter().map(|step| format!("What to do: {step}\n")));
        lead.extend(self.protection.map(|it| format!("Backups: {}.\n", it.summary())));
        let title = |Finding { name, .. }: &Finding| format!("{} ({name}): ", name.title());
        let mut details = findings_text(&self.findings, title, next_step.as_deref());
        details += &unanswered_text(&self.assessment);
        details.extend(self.notes.iter().map(|note| format!("note: {note}\n")));
        let etcd = self.etcd.as_ref().map(|etcd| format!("{}\n", etcd.summary().trim_end()));
        let sections = [lead, details].into_iter().chain(etcd).chain(self.procedure.clone());
        sections.filter(|section| !section.is_empty()).collect::<Vec<_>>().join("\n")
    }

    fn simple(&self) -> String {
        format!("{}, {}", self.urgent_count(), self.findings.len())
    }

    fn highlights(&self) -> Vec<(String, Tone)> {
        let mut highlights = finding_highlights();
        highlights.push(("Healthy".to_owned(), Tone::Good));
        highlights.push(("Partly checked".to_owned(), Tone::Warning));
        highlights.push(("Unknown".to_owned(), Tone::Warning));
        highlights.push(("Critical".to_owned(), Tone::Bad));
        highlights
    }
}

impl Diagnosis {
    fn urgent_count(&self) -> usize {
        self.findings.iter().filter(|finding| finding.severity == Severity::Urgent).count()
    }

    /// Maps the findings to the command's exit code.
    ///
    /// # Errors
    /// The verdict, if a finding is critical or an answer is unknown.
    pub fn exit_status(&self) -> Result<(), Failure> {
        let Some(step) = &self.next_step else { return Ok(()) };
        // The commands are complete, so they must not inherit this command's flags.
        let remedy = Advice::from(step.to_string()).describing(step.suggestions().cloned());
        let code = if self.is_critical { Code::Degraded } else { Code::Transient };
        Err(Failure::new(code, &self.verdict).remedy(remedy))
    }
}

/// A note on one line about a check that an error prevented.
pub(super) fn note(consequence: &str, error: &str) -> String {
    format!("{consequence}: {}", escape_controls(&join_lines(error)))
}

#[cfg(test)]
mod tests {
    #[test]
    fn a_note_joins_the_lines_of_an_error_and_escapes_other_controls() {
        let note = super::note("not checked", "two errors:\n  one\n  two\x1b");
        assert_eq!(note, r"not checked: two errors: one; two\x1b");
    }
}
