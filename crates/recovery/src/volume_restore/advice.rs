//! Turns advice for the command line into advice that an EtcdRestore can follow.

use rekindle_ops::runtime::error::{Failure, FailureKind};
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
    let own = failure.remedy.as_ref().map(ToString::to_string);
    let own = own.filter(|remedy| !names_command_line(remedy));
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
        _ if own.is_some() && failure.code != Code::NotFound => own.as_deref(),
        _ if matches!(failure.code, Code::NotFound | Code::BadData | Code::Refused) => {
            Some("create a new EtcdRestore with another spec.point or spec.source")
        }
        _ => None,
    };
    let message = without_command_line(&failure.message);
    Failure { message, remedy: remedy.map(Into::into), ..failure }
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
    let message = without_command_line(failure.message.lines().next().unwrap_or_default());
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

fn names_command_line(text: &str) -> bool {
    let is_flag = |word: &str| word.trim_start_matches(['`', '(']).starts_with("--");
    text.contains("`rekindle ")
        || text.contains("`systemctl ")
        || text.split_whitespace().any(is_flag)
}

/// Drops the sentences and clauses that name a flag or a command. The first one states the fact,
/// and stays.
pub(super) fn without_command_line(text: &str) -> String {
    let mut parts = text.split_inclusive(". ").flat_map(|it| it.split_inclusive("; "));
    let first = parts.next().into_iter();
    let kept: String = first.chain(parts.filter(|part| !names_command_line(part))).collect();
    kept.trim_end_matches([' ', ';', '.']).to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn advice_names_no_flag() {
        let failure = Failure::new(Code::NotFound, "no such time. Try --to-revision; it is old")
            .remedy("use --latest to select the newest restore point");
        let Failure { message, remedy, .. } = for_resource(failure);
        assert_eq!(message, "no such time. it is old");
        assert!(remedy.unwrap().to_string().contains("spec.point"));
        let own = for_resource(Failure::refused("changed").remedy("stop the pod"));
        assert_eq!(own.remedy.unwrap().to_string(), "stop the pod");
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
