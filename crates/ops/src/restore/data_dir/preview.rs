//! Describes a restore that other processes will carry out.

use super::kubernetes::is_kubernetes;
use super::options::RestoreOptions;
use super::target::RestoreSettings;
use super::{open_source, planned_history};
use crate::runtime::context::Context;
use crate::runtime::error::Failure;
use crate::source::{Omissions, SourceKind};
use rekindle_archive::format::header::Moment;
use rekindle_bolt::Scan;
use rekindle_etcd::restore::{Bump, SourceFacts};
use rekindle_etcd::{Facts, Revision, User, schema};

/// A resolved source, and the decisions that all members must share.
#[derive(Clone, Debug)]
pub struct Preview {
    /// A source that selects exactly this data in another process.
    pub source: String,
    /// The facts of the source's database.
    pub facts: Facts,
    /// The time of the restore point, if it is known.
    pub time: Option<Moment>,
    /// The amount by which the revision is raised, or 0.
    pub bump: u64,
    /// The highest revision in the source's archive.
    pub archive_revision: Option<Revision>,
    /// Descriptions of what the archive holds after the restore point.
    pub later_changes: Vec<String>,
    /// The data that the source visibly has, and that the restored cluster would lack.
    pub omissions: Omissions,
    /// Whether the source has leases.
    pub has_leases: bool,
    /// Whether the source holds a Kubernetes cluster.
    pub is_kubernetes: bool,
    /// The users that the restored cluster will have.
    pub users: Vec<User>,
}

/// Resolves an archive's restore point or a snapshot, and checks it. The bump exceeds both
/// the highest known revision and the archive's revisions. Changes nothing.
///
/// # Errors
/// The source is unusable, the options conflict, or the database would exceed the quota.
pub fn preview(context: &Context, options: &RestoreOptions) -> Result<Preview, Failure> {
    let settings = RestoreSettings::new(context, options, None)?;
    let source = open_source(context, options)?;
    source.require_hash()?;
    let point = match &source.kind {
        SourceKind::Base(point) if !source.is_temporary() => Some(point),
        SourceKind::Snapshot(_) => {
            source.verify_digest(&*context.stop_flag()?)?;
            None
        }
        _ => {
            let path = source.path.display();
            return Err(Failure::usage(format!("{path} is neither an archive nor a snapshot")));
        }
    };
    planned_history(context, &source, &settings)?;
    let backend = source.backend()?;
    let (facts, kubernetes) = (backend.facts()?, is_kubernetes(&source, &backend)?);
    let archive_revision = point.map(|point| point.archive.highest_revision()).transpose()?;
    let known = archive_revision.max(settings.highest_revision).unwrap_or_default();
    let highest = known.max(facts.revision());
    let bump = settings.bump.amount(&SourceFacts { facts: &facts, highest });
    let bump = bump.unwrap_or_default();
    Bump::new(facts.revision(), bump).map_err(|error| Failure::usage(error.to_string()))?;
    let mut has_leases = source.later_leases().is_some_and(|leases| !leases.is_empty());
    if let Some(bucket) = backend.bucket(schema::LEASE)? {
        let mut scan = Scan::new(backend.db(), &bucket);
        let first = scan.next_leaf().map_err(rekindle_etcd::Error::from)?;
        has_leases |= first.is_some_and(|leaf| leaf.pairs().next().is_some());
    }
    let later_changes = point.into_iter().flat_map(|point| {
        point.describe_later_changes().into_iter().chain(point.describe_successors())
    });
    Ok(Preview {
        source: point.map_or_else(|| source.path.display().to_string(), |it| it.exact_argument()),
        facts,
        time: point.map(|point| point.time()).or(source.taken_at),
        bump,
        archive_revision,
        later_changes: later_changes.collect(),
        omissions: source.omissions()?,
        has_leases,
        is_kubernetes: kubernetes,
        users: backend.users()?,
    })
}
