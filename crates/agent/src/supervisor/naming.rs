//! Names the base backups of a requested job run.

use super::context::ClusterContext;
use super::requests::PointName;
use crate::jobs::records::{Outcome, Record, now};
use crate::jobs::{Job, Lane};
use rekindle_archive::NamedPoint;
use rekindle_archive::format::header::Moment;
use rekindle_config::Archive;
use rekindle_os::command::ShellCommand;
use rekindle_protocol::jobs::JobOutput;

/// Returns why the backups of `job` cannot get the name, if that is known before the job runs.
pub(super) fn refusal(context: &ClusterContext, job: &Job, wanted: &PointName) -> Option<String> {
    if context.cluster.archives.is_empty() {
        return Some("only a backup in an archive can have a name".to_owned());
    }
    archives_of(context, job).find_map(|archive| {
        // The job reports an archive that cannot be read.
        let point = context.archives.open(archive).ok()?.named_point(&wanted.name).ok()??;
        let is_free = point.is_available_to(wanted.request.as_deref(), moment());
        (!is_free).then(|| name_in_use(context, archive, &wanted.name))
    })
}

/// Names the base backups that a successful job run wrote. Returns the run with the name in its
/// output, or as a failure.
pub(super) fn name_backups(
    context: &ClusterContext,
    job: &Job,
    wanted: &PointName,
    mut record: Record,
) -> Record {
    // Snapshots beside an archive need no name.
    if record.outcome != Outcome::Done || job.lane != Lane::Base {
        return record;
    }
    let named = archives_of(context, job).try_for_each(|archive| {
        let place = &archive.place;
        let base = written_base(&record, place)
            .ok_or_else(|| format!("the job did not report its base backup in {place}"))?;
        add_name(context, archive, base, wanted)
    });
    match named {
        Ok(()) => {
            let output = record.output.as_mut().and_then(serde_json::Value::as_object_mut);
            output.map(|fields| fields.insert("name".to_owned(), wanted.name.as_str().into()));
            record
        }
        Err(why) => {
            let reason = Some(format!(
                "the backup itself was saved, but it could not be named {:?}: {why}",
                wanted.name
            ));
            Record { outcome: Outcome::Failed, reason, ..record }
        }
    }
}

/// The archives to which `job` writes base backups.
fn archives_of<'a>(context: &'a ClusterContext, job: &'a Job) -> impl Iterator<Item = &'a Archive> {
    context.cluster.archives.iter().filter(|archive| {
        job.lane == Lane::Base && (job.location.is_empty() || job.location == archive.place)
    })
}

/// The object name of the base backup that a job run wrote to the archive at `place`.
fn written_base(record: &Record, place: &str) -> Option<String> {
    match record.decoded_output()? {
        JobOutput::Base(base) => Some(base.object),
        JobOutput::CapturedBases(output) => {
            output.bases.into_iter().find(|base| base.archive == place)?.object
        }
        _ => None,
    }
}

fn add_name(
    context: &ClusterContext,
    archive: &Archive,
    base: String,
    wanted: &PointName,
) -> Result<(), String> {
    let PointName { name, keep_for, request } = wanted.clone();
    // The archive has just received a backup, so an earlier failure to open it is out of date.
    let opened = context.archives.open_now(archive).map_err(|failure| failure.message)?;
    let now = moment();
    let expires = NamedPoint::expiry(now, keep_for);
    let point =
        NamedPoint { name: rekindle_config::parse_point_name(&name)?, base, expires, request };
    if opened.add_name(&point, now).map_err(|error| error.to_string())? {
        return Ok(());
    }
    Err(name_in_use(context, archive, &name))
}

fn name_in_use(context: &ClusterContext, archive: &Archive, name: &str) -> String {
    let place = &archive.place;
    let remove = ShellCommand::rekindle("archive remove-name").location(place).arg(name);
    let remove = remove.args(context.program.without_output_flag().extra_args);
    format!(
        "archive {place} already has a restore point named {name:?}. Choose another name. To \
         reuse {name:?} instead, first run `{remove}`"
    )
}

fn moment() -> Moment {
    Moment(now().as_millisecond())
}
