//! The questions behind "healthy" and "restorable", and the verdict on their answers. Pure.
//!
//! `doctor`, `check` and the agent answer the same questions. An answer is unknown until evidence
//! replaces it, so a check that fails, hangs or is forgotten never gives a green verdict.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::fmt::Display;

/// The kind of an answer or of a verdict, from best to worst.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema,
)]
#[serde(rename_all = "camelCase")]
pub enum Outcome {
    /// This host can never answer the question, because of how it is set up.
    NotApplicable,
    /// Evidence shows that all is well.
    Passed,
    /// The evidence is missing or out of date.
    #[default]
    Unknown,
    /// Evidence shows a problem.
    Failed,
}

/// The answer to one question.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
#[must_use]
pub struct Answer {
    /// The kind of the answer.
    #[serde(rename = "answer")]
    pub outcome: Outcome,
    /// The evidence, or the reason why there is none.
    pub detail: String,
    /// The archive or snapshot location that the answer is about, if it is about one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub location: Option<String>,
}

impl Default for Answer {
    fn default() -> Self {
        Self::unknown("the check has not finished yet")
    }
}

impl Answer {
    fn new(outcome: Outcome, detail: impl Display) -> Self {
        Self { outcome, detail: detail.to_string(), location: None }
    }

    /// The answer "yes".
    pub fn passed(evidence: impl Display) -> Self {
        Self::new(Outcome::Passed, evidence)
    }

    /// The answer "no".
    pub fn failed(evidence: impl Display) -> Self {
        Self::new(Outcome::Failed, evidence)
    }

    /// The answer of a check that could not finish.
    pub fn unknown(reason: impl Display) -> Self {
        Self::new(Outcome::Unknown, reason)
    }

    /// The answer to a question that does not apply.
    pub fn not_applicable(reason: impl Display) -> Self {
        Self::new(Outcome::NotApplicable, reason)
    }

    /// Sets [`Self::location`].
    pub fn about(self, location: &str) -> Self {
        Self { location: Some(location.to_owned()), ..self }
    }

    /// The answer to a question with two parts: the worse one, or the first of equals.
    pub fn and(self, other: Self) -> Self {
        if other.outcome > self.outcome { other } else { self }
    }
}

/// Defines [`Question`] and [`Assessment`] from rows of variant, field and statement.
macro_rules! questions {
    ($($variant:ident, $field:ident: $statement:literal;)+) => {
        /// A question about a cluster or its backups.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub enum Question {
            $(#[doc = concat!("Whether ", $statement, ".")] $variant,)+
        }

        impl Question {
            /// What is true if the question has passed.
            pub fn statement(self) -> &'static str {
                match self {
                    $(Self::$variant => $statement,)+
                }
            }
        }

        /// The answer to each question about a cluster and its backups.
        #[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
        #[serde(rename_all = "camelCase", default)]
        pub struct Assessment {
            $(#[doc = concat!("Whether ", $statement, ".")] pub $field: Answer,)+
        }

        impl Assessment {
            /// Each question with its answer.
            pub fn answers(&self) -> impl Iterator<Item = (Question, &Answer)> + Clone {
                [$((Question::$variant, &self.$field),)+].into_iter()
            }

            /// Adds the answer to a further part of `question`. It can only make the result worse.
            pub fn add(&mut self, question: Question, part: Answer) {
                match question {
                    $(Question::$variant => self.$field = self.$field.clone().and(part),)+
                }
            }
        }
    };
}

questions! {
    Quorum, quorum: "the cluster has a quorum";
    Members, members: "the members are healthy";
    OnlyCluster, only_cluster: "this is the only cluster of these members";
    HasArchivedWrites, has_archived_writes: "the cluster has the newest writes of its backups";
    BackedUp, backed_up: "the cluster's writes are backed up";
    Readable, readable: "the backups can be read";
}

impl Assessment {
    /// The verdict. It is [`Outcome::Passed`] only if every question that applies has passed.
    pub fn verdict(&self) -> Outcome {
        self.answers().map(|(_, answer)| answer.outcome).fold(Outcome::Passed, Outcome::max)
    }

    /// The first question whose answer has this outcome.
    pub fn first(&self, outcome: Outcome) -> Option<(Question, &Answer)> {
        self.answers().find(|(_, answer)| answer.outcome == outcome)
    }

    /// "whether STATEMENT: DETAIL" for the answers with this outcome. Those with one detail share a clause.
    pub fn clauses(&self, outcome: Outcome) -> Vec<String> {
        let answers: Vec<_> = self.answers().filter(|(_, it)| it.outcome == outcome).collect();
        let groups = answers.chunk_by(|(_, one), (_, next)| one.detail == next.detail);
        let clause = |group: &[(Question, &Answer)]| {
            let statements: Vec<_> = group.iter().map(|(it, _)| it.statement()).collect();
            Some(format!(
                "whether {}: {}",
                statements.join(", and whether "),
                group.first()?.1.detail
            ))
        };
        groups.filter_map(clause).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_verdict_is_the_worst_answer_and_unknown_by_default() {
        let green: Assessment = {
            let fields = serde_json::to_value(Assessment::default()).unwrap().to_string();
            serde_json::from_str(&fields.replace("unknown", "passed")).unwrap()
        };
        assert_eq!(green.verdict(), Outcome::Passed);
        assert_eq!(serde_json::from_str::<Assessment>("{}").unwrap().verdict(), Outcome::Unknown);
        for (question, _) in green.answers() {
            let mut assessment = green.clone();
            for (part, want) in [
                (Answer::not_applicable(""), Outcome::Passed),
                (Answer::unknown(""), Outcome::Unknown),
                (Answer::passed(""), Outcome::Unknown),
                (Answer::failed(""), Outcome::Failed),
                (Answer::unknown(""), Outcome::Failed),
            ] {
                assessment.add(question, part);
                assert_eq!(assessment.verdict(), want, "{question:?}");
            }
        }
    }
}
