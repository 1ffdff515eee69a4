//! Decides which deletions form one incident. `undo`, `history`, the dashboard and the alert all use it.

use super::deletions::Deletion;
use super::facts::{containers_of, is_container};
use super::rates::Pace;
use rekindle_etcd::Revision;
use rekindle_k8s::ObjectKey;
use std::collections::HashMap;

/// A longer pause ends a burst, in milliseconds.
pub const PAUSE_MS: i64 = 10_000;
/// Maximum number of bonds up to which deletions are remembered as those of possible owners.
const BONDS_MAX: usize = 50_000;
/// Time for which the contents of a deleted namespace or CRD, and the dependents of a deleted owner, belong to its
/// incident, in milliseconds.
pub(super) const SWEEP_MS: i64 = 600_000;

/// What a deletion can have in common with an earlier one.
#[derive(Debug, PartialEq, Eq, Hash)]
enum Bond {
    Namespace(String),
    Kind(Box<[u8]>),
    /// A kind, for the keys that do not resemble its series.
    Distinct(Box<[u8]>),
    /// A Kubernetes resource, in any namespace.
    Resource(String),
    /// The deletion of this namespace or CRD.
    Container(Box<ObjectKey>),
    /// The deletion of an owner, which began at this revision.
    Owner(Revision),
    /// The incident that began last.
    Newest,
}

/// Assigns deletions to incidents, in revision order. It remembers only the last minutes.
#[derive(Debug, Default)]
pub(super) struct Grouping {
    /// The incident and the time of the last deletion with each bond.
    last: HashMap<Bond, (usize, i64)>,
    incidents: usize,
    is_undated: bool,
    pruned_at: i64,
}

impl Grouping {
    /// Returns the number of the deletion's incident. Incidents count from 0. A routine deletion has none, unless
    /// its namespace, CRD or owner was deleted.
    pub(super) fn add(&mut self, deletion: &Deletion) -> Option<usize> {
        let at = deletion.at;
        if at.abs_diff(self.pruned_at) > SWEEP_MS.unsigned_abs() {
            self.pruned_at = at;
            self.last.retain(|_, (_, time)| at.abs_diff(*time) <= SWEEP_MS.unsigned_abs());
        }
        let containers = deletion.name.iter().filter(|_| deletion.is_swept).flat_map(containers_of);
        let owner = deletion.owner_deletion.map(Bond::Owner);
        let causes = containers.map(|it| Bond::Container(it.into())).chain(owner);
        let cause = causes.filter_map(|bond| self.within(&bond, at, SWEEP_MS)).max();
        if deletion.is_routine || deletion.pace == Pace::Routine {
            return cause;
        }
        if std::mem::replace(&mut self.is_undated, deletion.is_undated) != deletion.is_undated {
            self.last.retain(|bond, _| matches!(bond, Bond::Container(_) | Bond::Owner(_)));
        }
        let kind = || match deletion.pace {
            Pace::Distinct => Bond::Distinct(deletion.kind().into()),
            _ => Bond::Kind(deletion.kind().into()),
        };
        let pause = if deletion.pace == Pace::Steady { SWEEP_MS } else { PAUSE_MS };
        if deletion.pace.is_of_series()
            && !deletion.name.as_ref().is_some_and(is_container)
            && let Some(own) = self.within(&kind(), at, pause)
        {
            // A series that may be routine joins nothing else.
            self.last.insert(kind(), (own, at));
            return Some(own);
        }
        let scope = deletion.namespace().map_or_else(kind, |name| Bond::Namespace(name.to_owned()));
        let incident = cause.or_else(|| self.by_time(deletion, &scope)).unwrap_or(self.incidents);
        self.incidents = self.incidents.max(incident + 1);
        let container = deletion.name.as_ref().filter(|name| is_container(name));
        let container = container.map(|name| Bond::Container(name.clone().into()));
        let may_own = deletion.name.is_some() && self.last.len() < BONDS_MAX;
        let owner = may_own.then_some(Bond::Owner(deletion.revision));
        let newest = (incident + 1 == self.incidents).then_some(Bond::Newest);
        let bonds = [scope, kind()].into_iter().chain(resource(deletion));
        let bonds = bonds.chain(container).chain(owner).chain(newest);
        self.last.extend(bonds.map(|bond| (bond, (incident, at))));
        Some(incident)
    }

    fn within(&self, bond: &Bond, at: i64, pause: i64) -> Option<usize> {
        let last = self.last.get(bond).filter(|(_, time)| at.saturating_sub(*time) <= pause);
        last.map(|(incident, _)| *incident)
    }

    /// The incident of the burst that `deletion` continues in its `scope`, or of a burst elsewhere.
    fn by_time(&self, deletion: &Deletion, scope: &Bond) -> Option<usize> {
        let at = deletion.at;
        // Helm pauses for the hooks of a chart.
        let uninstall =
            deletion.uninstall.as_ref().filter(|(began, _)| at.saturating_sub(*began) <= SWEEP_MS);
        let (others, pause) = match uninstall {
            Some((_, namespace)) => ([Some(Bond::Namespace(namespace.clone())), None], SWEEP_MS),
            // A loop over namespaces stays together, although another incident has begun since.
            None => ([resource(deletion), Some(Bond::Newest)], PAUSE_MS),
        };
        let mut others = others.iter().flatten().filter_map(|bond| self.within(bond, at, pause));
        let is_of_release =
            uninstall.is_some_and(|(_, of)| deletion.namespace().is_none_or(|own| own == of));
        // Deletions elsewhere never join two bursts of one scope.
        let earlier = self.within(scope, at, i64::MAX).filter(|_| !is_of_release);
        self.within(scope, at, PAUSE_MS).or_else(|| others.find(|other| Some(*other) > earlier))
    }
}

fn resource(deletion: &Deletion) -> Option<Bond> {
    deletion.name.as_ref().map(|name| Bond::Resource(name.resource.clone()))
}
