//! Turns the answers of [`rekindle_archive::points`] into notes and failures.

use super::point::{explain_time, point_text, source_argument};
use crate::runtime::context::Context;
use crate::runtime::error::{Failure, FailureKind};
use crate::runtime::text;
use crate::runtime::time::{format_time, now};
use rekindle_archive::points::{
    Ambiguity, AmbiguityCause, Catalog, Choice, ClusterSpan, Fork, Note, Outcome, Position, Reason,
    Resolution, ResolvedPoint, Selector, resolve,
};
use rekindle_os::advice;
use rekindle_os::command::ShellCommand;
use rekindle_protocol::diagnostics::PointCandidate;
use rekindle_protocol::exit::Code;
use rekindle_protocol::suggestion::Suggestion;
use std::collections::BTreeSet;

/// Resolves a selector, and tells the user how it was understood.
///
/// # Errors
/// The selector names no restore point or several, or the archive cannot be read.
pub(crate) fn resolve_point(
    context: &Context,
    catalog: &Catalog<'_>,
    selector: &Selector,
) -> Result<ResolvedPoint, Failure> {
    let location = catalog.archive().store().location();
    let Resolution { outcome, notes } = resolve(catalog, selector, now())?;
    for note in notes {
        report_note(context, location, note);
    }
    let failure = match outcome {
        Outcome::Point(point) => return Ok(*point),
        Outcome::Ambiguous(ambiguity) => ambiguity_failure(context, location, &ambiguity),
        Outcome::Unavailable(reason) => unavailable_failure(context, location, reason),
    };
    Err(explain_time(selector, failure))
}

fn report_note(context: &Context, location: &str, note: Note) {
    match note {
        Note::ClusterChosen { cluster, others } => {
            let others = summarize_clusters(&others);
            context.info(format!(
                "using cluster {cluster}; the archive also contains backups of other clusters: {others}"
            ));
        }
        Note::RevisionAfterRestore { cluster, revision, earlier } => {
            let earlier: Vec<_> =
                earlier.iter().map(|selector| source_argument(location, selector)).collect();
            context.warn(format!(
                "revision {revision} exists more than once in the archive, because the cluster \
                 was restored in the past. Using the newer one (cluster {cluster}). For the older \
                 one, use {}",
                earlier.join(" or ")
            ));
        }
        Note::RestoredWithoutBackup { cluster, revision, given_up } => context.warn(format!(
            "using revision {revision}. An earlier restore started cluster {cluster} from \
             revision {revision}, and no backup of the cluster was found since then. For the data \
             from before the restore, use {}",
            source_argument(location, &given_up)
        )),
        Note::Discarded(selector) => context.warn(format!(
            "at the requested time, the cluster had been started empty or rolled back. Using the \
             last state before that happened. For the data that the cluster had at the requested \
             time, use {}",
            source_argument(location, &selector)
        )),
        Note::RecordIgnored(reason) => context.warn(format!(
            "cannot read the details of an earlier recovery from the archive. Cause: {reason}"
        )),
        Note::LaterBaseUnreadable(error) => {
            context.warn(format!("cannot read a later restore point: {error}"));
        }
    }
}

/// Names the cluster that was backed up last, and counts the others. Each restore adds one.
fn summarize_clusters(spans: &[ClusterSpan]) -> String {
    let Some(last) = spans.iter().max_by_key(|span| span.last_seen) else { return String::new() };
    let last_seen = format_time(last.last_seen);
    let named = format!(
        "{} (last backed up {last_seen}, at revision {})",
        last.cluster, last.last_revision
    );
    match spans.iter().map(|span| span.cluster).collect::<BTreeSet<_>>().len() - 1 {
        0 => named,
        more => format!("{named} and {more} more"),
    }
}

fn list_command(context: &Context, location: &str) -> Suggestion {
    let list = ShellCommand::rekindle("archive list").location(location);
    context.suggest(list).purpose("list the restore points")
}

fn unavailable_failure(context: &Context, location: &str, reason: Reason) -> Failure {
    let list = list_command(context, location);
    let not_found = |message| Failure::new(Code::NotFound, message);
    match reason {
        Reason::NoCluster(cluster) => {
            let message = format!("the archive has no backups of cluster {cluster}");
            not_found(message).remedy(advice!("run ", list, " to see the cluster IDs"))
        }
        Reason::NoBase(selector) => not_found(no_base_message(&selector)).remedy(advice!(
            "run ",
            list,
            " to see the restore points"
        )),
        Reason::TooEarly { selector, first } => {
            not_found(no_base_message(&selector)).remedy(advice!(
                format!("choose a time after the first base backup ({}); ", format_time(first)),
                list,
                " shows the restore points"
            ))
        }
        Reason::NoRevision { revision, nearest } => {
            let nearest = nearest.map(|last| format!("; the nearest earlier revision is {last}"));
            let nearest = nearest.unwrap_or_default();
            not_found(format!("revision {revision} is not in the archive{nearest}"))
                .remedy(advice!("run ", list, " to see the restore points"))
        }
        Reason::OutsideBase { first, last } => {
            let message = format!(
                "restore point not found: the selected base backup and its change log cover only \
                 {}",
                text::revision_range(first, last)
            );
            not_found(message).remedy(advice!("run ", list, " to see the restore points"))
        }
        Reason::Unreadable { count, first_error, readable } => {
            let message = format!(
                "cannot read {} that may contain the requested restore point. Cause: {first_error}",
                text::count(count, "archive object")
            );
            let names = ShellCommand::from(&list).flag("-w", "json");
            Failure::new(Code::BadData, message).of_kind(FailureKind::CorruptArchive).remedy(
                advice!(
                    format!(
                        "select a base backup by name, for example ARCHIVE@{readable}\n  - To \
                         include later changes, append :latest to the name.\n  - "
                    ),
                    names.purpose("list the names of the base backups"),
                    " shows the names"
                ),
            )
        }
    }
}

fn no_base_message(selector: &Selector) -> String {
    let wanted = match (&selector.base, selector.at) {
        (Some(name), _) => format!(" named {name}"),
        (None, Position::Revision(revision)) => format!(" at revision {revision}"),
        (None, Position::Time(time)) => format!(" from before {}", format_time(time)),
        (None, Position::Latest | Position::Base) => String::new(),
    };
    let timeline =
        selector.timeline.map(|id| format!(" with timeline ID {id}")).unwrap_or_default();
    let cluster = selector.cluster.map(|id| format!(" for cluster {id}")).unwrap_or_default();
    format!("the archive has no base backup{wanted}{timeline}{cluster}")
}

/// A refusal that offers restore points, each with a description, of which the user must choose one.
pub(super) fn refuse_with_candidates(
    message: String,
    candidates: impl IntoIterator<Item = (Selector, String)>,
) -> Failure {
    let candidate = |(selector, description)| PointCandidate {
        point: point_text(&selector),
        description,
        recommended: false,
    };
    let candidates = candidates.into_iter().map(candidate).collect();
    Failure { candidates, ..Failure::refused(message).of_kind(FailureKind::Ambiguous) }
}

/// The refusal of an ambiguous selector for the archive at `location`.
pub fn ambiguity_failure(context: &Context, location: &str, ambiguity: &Ambiguity) -> Failure {
    let message = match ambiguity.cause {
        AmbiguityCause::Clusters => {
            "the archive has backups of several clusters, so you must choose one".to_owned()
        }
        AmbiguityCause::BasesAtRevision(revision) => format!(
            "revision {revision} exists in several histories, because the cluster was restored"
        ),
        AmbiguityCause::Revision(revision) => {
            format!(
                "revision {revision} exists more than once in this archive, because etcd was \
                 restored or replaced"
            )
        }
        AmbiguityCause::CorruptRecord => "cannot tell which backups to use, because the file that \
             describes an earlier recovery is corrupt"
            .to_owned(),
        AmbiguityCause::RestoredElsewhere(cluster) => format!(
            "the archive has backups of several clusters. The newest cluster, {cluster}, was \
             restored on other hosts, and may be only a test copy"
        ),
        AmbiguityCause::Returned(cluster) => format!(
            "the archive has backups of several clusters. Cluster {cluster} was replaced, but has \
             run again since"
        ),
        AmbiguityCause::Forked(Fork { since, shared, .. }) => format!(
            "the archive has two different series of backups{1}. Cause: at some time before {0}, \
             etcd was started with an empty or old data directory",
            format_time(since),
            shared.map(|shared| format!(" after revision {shared}")).unwrap_or_default(),
        ),
        AmbiguityCause::Overlap { timeline, saved_at, revision, other, later } => {
            let message = format!(
                "two histories cover the requested time: timeline ID {timeline} has revision {revision}, and \
                 {other} has revision {} from {}",
                later.revision,
                format_time(later.at)
            );
            let with_changes = Selector::in_timeline(other, Position::Revision(later.revision));
            let without = Selector::in_timeline(timeline, Position::Revision(revision));
            let rollback = format!("If etcd was rolled back before {}", format_time(saved_at));
            let remedy = format!(
                "use @{} to get the later changes. {rollback}, use @{} instead",
                point_text(&with_changes),
                point_text(&without)
            );
            let candidates = [
                (with_changes, "the history with the later changes".to_owned()),
                (without, "the newer history, which is right if etcd was rolled back".to_owned()),
            ];
            return refuse_with_candidates(message, candidates).remedy(remedy);
        }
        AmbiguityCause::LongerTimeline { started, last, older, reached, may_be_one_history } => {
            let message = format!(
                "etcd was started with an empty or old data directory. The newer backups (since \
                 {}) end at revision {last}, but the older backups end at revision {reached}",
                format_time(started)
            );
            if may_be_one_history {
                let longer = Selector::in_timeline(older, Position::Latest);
                let remedy =
                    format!("use {} to get the later changes", source_argument(location, &longer));
                let candidates = [(longer, "the history with the later changes".to_owned())];
                return refuse_with_candidates(message, candidates).remedy(remedy);
            }
            message
        }
    };
    refuse_with_choices(context, location, message, &ambiguity.choices)
}

/// A refusal that lists the histories, and recommends one if possible.
fn refuse_with_choices(
    context: &Context,
    location: &str,
    message: String,
    choices: &[Choice],
) -> Failure {
    let mut failure = refuse_with_candidates(message, []);
    for choice in choices {
        let description = describe_choice(choice);
        let mark = if choice.is_recommended { " (recommended)" } else { "" };
        let argument = source_argument(location, &choice.selector);
        failure = failure.append(&format!("  {argument}  {description}{mark}"));
        failure.candidates.push(PointCandidate {
            point: point_text(&choice.selector),
            description,
            recommended: choice.is_recommended,
        });
    }
    let Some(best) = choices.iter().find(|choice| choice.is_recommended) else {
        return failure.remedy(advice!(
            "run the command again with one of the listed restore points as the source. ",
            list_command(context, location),
            " shows all backups"
        ));
    };
    let caution = if choices.iter().any(|other| other.span.runs_beside(&best.span)) {
        "check the cluster ID of the recommended backup, because another cluster was backed up at \
         the same time"
    } else {
        "check that the recommended backup has the dates and the number of keys that you expect"
    };
    let source = source_argument(location, &best.selector);
    failure.remedy(advice!(
        format!("{caution}.\n  If it is the right backup, run the command again with {source} as the source."),
        advice::alternative("\n  With that source, do not add --to-time, --to-revision or --timeline")
    ))
}

fn describe_choice(choice: &Choice) -> String {
    let ClusterSpan { cluster, first_seen, last_seen, last_revision, .. } = choice.span;
    let counted = if choice.counted_at == last_revision {
        String::new()
    } else {
        format!(" at revision {}", choice.counted_at)
    };
    format!(
        "backups of {}cluster {cluster} from {} to {}, last revision {last_revision}, {}{counted}",
        if choice.is_restored { "restored " } else { "" },
        format_time(first_seen),
        format_time(last_seen),
        text::count(choice.keys, "key")
    )
}
