//! `rekindle archive repair --accept-loss`: gives up the restore points that are lost.

use super::repair::RepairOptions;
use super::verify::{ensure_intact, run_verification, save_result, unreadable_failure};
use crate::access::archive::open_archive;
use crate::access::key_files::{optional_identities, unlock, with_signing_key};
use crate::runtime::context::Context;
use crate::runtime::error::{Failure, FailureKind, suggest};
use crate::runtime::options::WriteKeyOptions;
use crate::runtime::outcome::Outcome;
use crate::runtime::report::{Field, Report};
use crate::runtime::text;
use crate::runtime::time::now;
use rekindle_archive::undelete::{self, ChangeKind, UndeleteRequest};
use rekindle_archive::{
    Archive, Error, GiveUpPlan, Location, LostKind, Obstacle, StoreErrorKind, VerificationLevel,
    VerifyProgress, VerifyRequest, plan_give_up,
};
use rekindle_config::is_same_location;
use rekindle_os::advice;
use rekindle_os::command::ShellCommand;
use rekindle_os::fs::set_private_umask;
use rekindle_os::text::escape_controls_in_lines;
use rekindle_protocol::exit::Code;
use rekindle_protocol::suggestion::Suggestion;
use serde::Serialize;
use std::collections::BTreeSet;
use std::sync::atomic::{AtomicU64, Ordering};

/// Plans and executes the command. The status is an error unless the archive then passes
/// verification, or the plan of a dry run would make it pass.
pub(super) fn run(context: &Context, options: &RepairOptions) -> Result<Outcome, Failure> {
    let archive = open_archive(context, &options.archive, &options.store)?;
    let mut archive = unlock(context, archive, &options.keys)?;
    set_private_umask();
    let (done, stop) = (AtomicU64::new(0), context.stop_flag()?);
    let progress = VerifyProgress { done: &done, stop: &stop };
    let position = || done.load(Ordering::Relaxed);
    let plan = || plan_give_up(&archive, now(), progress);
    let plan = context.with_progress("verifying", None, position, plan)?;
    let sources = find_sources(context, &archive, &plan, options);
    let mut report = LossReport { plan, sources, is_executed: false };
    let deleted_log = archive.deleted_log()?;
    for range in &deleted_log {
        context.info(format!(
            "The change log of revisions {} to {} in timeline {} is missing, and will be given up.",
            range.first, range.last, range.timeline
        ));
    }
    if options.dry_run || report.plan.obstacle.is_some() {
        return Ok(Outcome::new(&report, ensure_complete(&archive, &report.plan)));
    }
    if report.plan.writes_objects() {
        let keys = WriteKeyOptions { signing_key: options.signing_key.clone(), fingerprint: None };
        archive = with_signing_key(context, archive, &keys)?;
    }
    if !report.plan.objects.is_empty() || !deleted_log.is_empty() {
        context.show(&report.text());
        if !options.yes {
            context.confirm("The lost restore points will be given up.")?;
        }
    }
    done.store(0, Ordering::Relaxed);
    let execute = || report.plan.execute(&archive, now(), progress);
    report.plan = context.with_progress("deleting", None, position, execute).map_err(|error| {
        Failure::from(error).append(
            "the loss is not accepted yet, and the intact restore points are unchanged. You can \
             run the command again",
        )
    })?;
    if report.plan.obstacle.is_some() {
        return Ok(Outcome::new(&report, ensure_complete(&archive, &report.plan)));
    }
    report.is_executed = true;
    // The corrupt segments that were given up are missing now too.
    archive.release_log(&archive.deleted_log()?)?;
    super::repair::write_back_small_files(context, &archive)?;
    let status = verify_and_record(context, &archive, &report.plan);
    Ok(Outcome::new(&report, status))
}

/// Verifies what remains, and stores the result. That ends the loss for the agents.
fn verify_and_record(
    context: &Context,
    archive: &Archive,
    plan: &GiveUpPlan,
) -> Result<(), Failure> {
    let request = VerifyRequest { level: VerificationLevel::HashVerified, only: None, now: now() };
    let verdict = run_verification(context, archive, &request)?;
    save_result(archive, &request, &verdict).map_err(|error| {
        Failure::from(error)
            .append("the verification result was not stored, so the agents still report the loss")
    })?;
    ensure_complete(archive, plan)?;
    ensure_intact(&verdict)
}

/// Fails if the plan has an obstacle, or leaves a missing or corrupt object.
fn ensure_complete(archive: &Archive, plan: &GiveUpPlan) -> Result<(), Failure> {
    let backup_first = || {
        advice!(
            "take a new backup with ",
            suggest::save_base_backup(),
            ". Then run ",
            suggest::accept_loss(),
            " again"
        )
    };
    let corrupt =
        |message| Failure::new(Code::BadData, message).of_kind(FailureKind::CorruptArchive);
    Err(match (&plan.obstacle, plan.left.first()) {
        (None, None) => return Ok(()),
        (None, Some(left)) => corrupt(format!(
            "cannot give up {}, because intact restore points use it: {}",
            left.object, left.reason
        ))
        .remedy(advice!(
            "repair the archive from a copy with ",
            suggest::repair_archive(),
            ". Without a copy, run this command again after a prune has deleted those restore points"
        )),
        (Some(Obstacle::Unreadable(found)), _) => {
            let message = format!(
                "nothing was given up: {} cannot be read, but may be intact ({})",
                found.object, found.reason
            );
            unreadable_failure(archive, found, message)
        }
        (Some(Obstacle::CorruptMark(found)), _) => {
            corrupt(format!("nothing was given up: {}", found.reason))
        }
        (Some(Obstacle::NothingIntact), _) => {
            Failure::refused("nothing was given up: the archive has no intact base backup")
                .remedy(backup_first())
        }
        (Some(Obstacle::ActiveWriter(host)), _) => Failure::refused(format!(
            "nothing was given up: continuous backup on {host} is writing changes that cannot be \
             restored without a new base backup"
        ))
        .remedy(backup_first()),
        (Some(Obstacle::Outdated), _) => Failure::new(
            Code::Transient,
            "nothing was given up: more data was lost after the plan was made",
        )
        .remedy(advice!("run ", suggest::accept_loss(), " again")),
    })
}

/// A location from which lost objects can be recovered.
#[derive(Serialize)]
struct Source {
    /// `copy` or `oldVersions`.
    kind: &'static str,
    location: String,
    /// The number of lost objects that the location has.
    objects: usize,
    command: Suggestion,
}

/// Finds the configured copies and the old object versions that have lost objects. A location that
/// cannot be checked causes a warning.
fn find_sources(
    context: &Context,
    archive: &Archive,
    plan: &GiveUpPlan,
    options: &RepairOptions,
) -> Vec<Source> {
    if plan.objects.is_empty() && plan.left.is_empty() {
        return Vec::new();
    }
    let here = archive.store().location();
    let mut sources = Vec::new();
    let mut add = |kind, location: &str, command, found: Result<usize, Failure>| match found {
        Ok(0) => {}
        Ok(objects) => {
            let command = context.suggest(command).purpose("recover the lost objects");
            sources.push(Source { kind, location: location.to_owned(), objects, command });
        }
        Err(failure) => {
            let what = if kind == "copy" { "" } else { "the old object versions in " };
            context.warn(format!(
                "cannot check {what}{location} for the lost data: {}",
                failure.message
            ));
        }
    };
    let clusters = context.config().into_iter().flat_map(|(config, _)| &config.clusters);
    let places: BTreeSet<_> = clusters.flat_map(|it| &it.archives).map(|it| &it.place).collect();
    for place in places.into_iter().filter(|place| !is_same_location(place, here)) {
        let repair = ShellCommand::rekindle("archive repair").location(here).flag("--from", place);
        add("copy", place, repair, count_in_copy(context, (archive, plan), place, options));
    }
    let undelete = ShellCommand::rekindle("archive undelete").location(here);
    add("oldVersions", here, undelete, count_old_versions(context, archive, plan, options));
    sources
}

/// The number of lost objects at `place`, if it holds a copy of the archive.
fn count_in_copy(
    context: &Context,
    (archive, plan): (&Archive, &GiveUpPlan),
    place: &str,
    options: &RepairOptions,
) -> Result<usize, Failure> {
    let storage = options.store.for_second(&options.other).read_only();
    let other = Archive::open(storage.open(context, &Location::parse(place)?)?)?;
    if other.id() != archive.id() {
        return Ok(0);
    }
    Ok(plan.count_in(&other)?)
}

/// The number of lost objects that an undelete would recover.
fn count_old_versions(
    context: &Context,
    archive: &Archive,
    plan: &GiveUpPlan,
    options: &RepairOptions,
) -> Result<usize, Failure> {
    let identities = optional_identities(context, archive.store(), &options.keys)?;
    let request = UndeleteRequest { before: None, identities: &identities };
    let changes = match undelete::plan(archive.store(), &request) {
        // This kind of storage has no object versions.
        Err(Error::Store(error)) if error.kind == StoreErrorKind::InvalidOption => return Ok(0),
        planned => planned?.changes,
    };
    let recovered = changes.iter().filter(|change| change.kind != ChangeKind::Added);
    Ok(recovered.filter(|change| plan.lacks(&change.name)).count())
}

/// The plan, or the result once it has been executed.
struct LossReport {
    plan: GiveUpPlan,
    sources: Vec<Source>,
    is_executed: bool,
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct LossJson<'a> {
    sources: &'a [Source],
    executed: bool,
    objects: usize,
    given_up: Vec<ObjectJson<'a>>,
    lost_revisions: Vec<RangeJson>,
    new_bases: Vec<i64>,
    left: Vec<&'a str>,
    intact_bases: usize,
    newest_revision: Option<i64>,
}

#[derive(Serialize)]
struct ObjectJson<'a> {
    object: &'a str,
    kind: &'static str,
}

#[derive(Serialize)]
struct RangeJson {
    timeline: String,
    first: i64,
    last: i64,
}

/// The name of a kind in JSON, its label, and its description for people.
fn describe(kind: LostKind) -> (&'static str, &'static str, &'static str) {
    match kind {
        LostKind::Base => ("base", "base backups", "cannot be restored"),
        LostKind::MissingBase => ("missingBase", "missing backups", "no longer in the archive"),
        LostKind::Name => ("name", "names", "corrupt, or of a lost backup"),
        LostKind::StrandedSegment => {
            ("strandedSegment", "later segments", "after a gap in the change log")
        }
        LostKind::Segment => ("segment", "segments", "corrupt"),
        LostKind::MemberHash => ("memberHash", "member hashes", "corrupt"),
        LostKind::HostFiles => ("hostFiles", "host files", "corrupt"),
        LostKind::HistoryMarker => ("historyMarker", "history markers", "corrupt"),
    }
}

impl LossReport {
    fn sources_text(&self) -> String {
        let line = |source: &Source| {
            let holder = match source.kind {
                "copy" => format!("The copy {} has", source.location),
                _ => format!("Old object versions in {} have", source.location),
            };
            let (objects, command) =
                (text::count(source.objects, "lost object"), ShellCommand::from(&source.command));
            format!("{holder} {objects}. To recover the data instead, run `{command}`\n")
        };
        self.sources.iter().map(line).collect()
    }

    /// One row for each kind of object. Only the plan names the objects.
    fn object_rows(&self) -> Vec<(&'static str, String)> {
        let row = |objects: &[rekindle_archive::LostObject]| {
            let kind = objects.first()?.kind;
            let (_, label, reason) = describe(kind);
            let count = text::group_digits(objects.len());
            if self.is_executed {
                return Some((label, format!("{count} given up")));
            }
            let action = if kind == LostKind::MissingBase { "given up" } else { "deleted" };
            let names: Vec<_> = objects.iter().map(|object| &object.name).collect();
            let names = text::name_some(&names).replace(", ", "\n");
            Some((label, format!("{count} will be {action} ({reason}):\n{names}")))
        };
        self.plan.objects.chunk_by(|one, next| one.kind == next.kind).filter_map(row).collect()
    }
}

impl Report for LossReport {
    const FIELDS: &'static [Field] = &[
        ("executed", "Executed"),
        ("objects", "Objects"),
        ("intactBases", "Intact base backups"),
        ("newestRevision", "Newest revision"),
    ];
    const COLUMNS: &'static [&'static str] = &["objects", "intactBases"];

    fn json(&self) -> impl Serialize {
        let plan = &self.plan;
        let objects = plan.objects.iter();
        let ranges = plan.revisions.iter().map(|range| RangeJson {
            timeline: range.timeline.to_string(),
            first: range.first.get(),
            last: range.last.get(),
        });
        LossJson {
            sources: &self.sources,
            executed: self.is_executed,
            objects: plan.objects.len(),
            given_up: objects
                .map(|object| ObjectJson { object: &object.name, kind: describe(object.kind).0 })
                .collect(),
            lost_revisions: ranges.collect(),
            new_bases: plan.new_bases().iter().map(|revision| revision.get()).collect(),
            left: plan.left.iter().map(|found| &*found.object).collect(),
            intact_bases: plan.intact_bases,
            newest_revision: plan.newest.map(rekindle_etcd::Revision::get),
        }
    }

    fn text(&self) -> String {
        let plan = &self.plan;
        let sources = if self.is_executed { String::new() } else { self.sources_text() };
        if plan.obstacle.is_some() {
            return escape_controls_in_lines(&sources).into_owned();
        }
        let ranges = plan.revisions.iter().map(|range| {
            let revisions = text::revision_range(range.first, range.last);
            format!("{revisions} of timeline {}\n", range.timeline)
        });
        let ranges: String = ranges.collect();
        let lost = if ranges.is_empty() {
            "no revision that another backup does not have".to_owned()
        } else {
            ranges
        };
        let mut rows = vec![("lost", lost)];
        rows.extend(self.object_rows());
        for revision in plan.new_bases() {
            let verb = if self.is_executed { "was" } else { "will be" };
            let line =
                format!("revision {revision} {verb} saved from the intact part of a lost one");
            rows.push(("new base backup", line));
        }
        rows.extend(plan.left.iter().map(|it| ("not given up", it.object.clone())));
        let intact = text::count(plan.intact_bases, "base backup");
        let newest = plan.newest.unwrap_or_default();
        rows.push(("intact", format!("{intact}; the newest restore point is revision {newest}")));
        escape_controls_in_lines(&(sources + &text::key_value_lines(&rows))).into_owned()
    }
}
