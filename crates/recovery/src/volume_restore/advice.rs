//! Turns advice for the command line into advice that an EtcdRestore can follow.

use rekindle_ops::runtime::error::{Failure, FailureKind};
use rekindle_os::advice::Advice;
use rekindle_protocol::diagnostics::PointCandidate;
use rekindle_protocol::exit::Code;
use rekindle_protocol::restore_job::{
    CHOICES_INTRO, OUTCOME_BYTES_MAX, POINT_FIELD, SNAPSHOT_FIELD,
};

/// Maximum size of the list of candidates. The rest of an outcome is left for the message.
const CHOICES_BYTES_MAX: usize = OUTCOME_BYTES_MAX / 4 * 3;

/// Replaces the remedy of a failure, unless it names no flag or command.
pub(super) fn for_resource(failure: Failure) -> Failure {
    if !failure.candidates.is_empty() {
        return with_choices(failure);
    }
    let is_usable = failure.remedy.as_ref().is_some_and(|remedy| !remedy.needs_command_line());
    let remedy = match failure.kind {
        FailureKind::RevokedAccess => Some(
            "create a new EtcdRestore with spec.overrides.acceptAuthFrom set to latest for the \
             newest users and passwords, or to point for those of the restore point",
        ),
        FailureKind::QuotaExceeded => Some(
            "raise etcd's quota in the StatefulSet's pod template. If it is set elsewhere, create a \
             new EtcdRestore with spec.overrides.quotaBytes",
        ),
        FailureKind::NoSpace => Some(
            "expand that volume, or delete the data that earlier restores left on it (*.fenced-ID \
             and *.undone-ID)",
        ),
        FailureKind::WrongKey => {
            Some("create a new EtcdRestore with the backup's private key in spec.identitySecretRef")
        }
        FailureKind::StorageDenied | FailureKind::StorageUnavailable | FailureKind::NoArchive => {
            Some("check the storage and its credentials in the EtcdBackupConfiguration")
        }
        _ if is_usable && failure.code != Code::NotFound => return failure,
        _ if matches!(failure.code, Code::NotFound | Code::BadData | Code::Refused) => {
            Some("create a new EtcdRestore with another spec.point or spec.source")
        }
        _ => None,
    };
    Failure { remedy: remedy.map(Into::into), ..failure }
}

/// Lists the candidates as values of the spec: the recommended one, and then the newest that fit.
fn with_choices(failure: Failure) -> Failure {
    let mut candidates: Vec<_> = failure.candidates.iter().rev().collect();
    candidates.sort_by_key(|candidate| !candidate.recommended);
    let mut remedy = CHOICES_INTRO.to_owned();
    for (listed, candidate) in candidates.iter().enumerate() {
        let choice = describe_choice(candidate);
        if remedy.len() + choice.len() > CHOICES_BYTES_MAX {
            let omitted = rekindle_os::text::count(candidates.len() - listed, "older choice");
            remedy += &format!("\n  (not listed: {omitted})");
            break;
        }
        remedy += &choice;
    }
    // The later lines list the candidates for the command line.
    let message = failure.message.lines().next().unwrap_or_default().to_owned();
    Failure { message, ..failure }.remedy(remedy)
}

/// The value is quoted, because YAML reads some points as numbers.
fn describe_choice(candidate: &PointCandidate) -> String {
    let (field, value) = match candidate.snapshot_name() {
        Some(name) => (SNAPSHOT_FIELD, name),
        None => (POINT_FIELD, &*candidate.point),
    };
    let mark = if candidate.recommended { "recommended: " } else { "" };
    format!("\n  - {field} {value:?} ({mark}{})", candidate.description)
}

/// A warning without its alternatives, which all need flags.
pub(super) fn warning_for_resource(warning: Advice) -> String {
    warning.without_alternatives(|_| true).to_string()
}

#[cfg(test)]
mod tests {
    use super::*;
    use rekindle_ops::runtime::error::suggest;
    use rekindle_os::advice;

    #[test]
    fn only_a_remedy_that_needs_the_command_line_is_replaced() {
        let refusal = || Failure::refused("changed");
        let general = for_resource(refusal()).remedy;
        assert!(general.as_ref().is_some_and(|remedy| !remedy.needs_command_line()));
        let suggestion = Advice::from(suggest::check_cluster());
        for remedy in [Advice::from("use --latest"), suggestion, advice::mention("status")] {
            assert_eq!(for_resource(refusal().remedy(remedy)).remedy, general);
        }
        let own = refusal().remedy("stop the pod");
        assert_eq!(for_resource(own.clone()), own);
    }

    #[test]
    fn a_warning_loses_its_alternatives() {
        let warning = advice!("a", advice::alternative(". Add --b"));
        assert_eq!(warning_for_resource(warning), "a");
    }

    #[test]
    fn many_candidates_fit_an_outcome_and_the_recommended_one_is_first() {
        let candidate = |number| PointCandidate {
            point: format!("{number}:latest"),
            description: "d".repeat(150),
            recommended: number == 3,
        };
        let failure = Failure::refused("ambiguous\n  s3://bucket/archive@3:latest");
        let failure =
            for_resource(Failure { candidates: (0..99).map(candidate).collect(), ..failure });
        let text = format!(
            "{}; {}",
            failure.message,
            rekindle_os::text::join_lines(&failure.remedy_text())
        );
        let start = format!("ambiguous; {CHOICES_INTRO} spec.point.at: \"3:latest\" (recommended");
        assert!(
            text.starts_with(&start) && text.contains("spec.point.at: \"98:latest\""),
            "{text}"
        );
        assert!(text.ends_with("older choices)") && text.len() < OUTCOME_BYTES_MAX - 500, "{text}");
    }
}
