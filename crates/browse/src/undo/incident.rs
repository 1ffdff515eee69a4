//! Finds the bursts that a selection touches, and the selected part of them.

use super::deletions::{Deletion, DeletionBurst, deletions_during, find_bursts};
use super::rates::Pace;
use std::cmp::Reverse;
use std::collections::{BTreeMap, HashSet};

/// Deletions that are further than this from every selected one are not examined, in milliseconds.
/// In a busy cluster, a burst may never end.
pub const REACH_MS: i64 = 3_600_000;
/// Routine deletions this close to a burst may belong to it, in milliseconds.
const MARGIN_MS: i64 = 2000;
/// Maximum number of earlier bursts that are listed, and of later ones.
const BURSTS_SHOWN_MAX: usize = 10;

/// The times that an undo is limited to, in milliseconds since the Unix epoch.
#[derive(Clone, Copy, Debug)]
pub struct Period {
    /// The start. Without one, only the latest burst is selected.
    pub since: Option<i64>,
    /// The end.
    pub until: i64,
    /// Whether a burst that reaches into the period is selected from its start to its end.
    pub has_whole_bursts: bool,
}

/// How a burst relates to the selection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BurstRole {
    /// It has matching deletions that are not selected.
    Earlier,
    /// It has selected deletions.
    Selected,
    /// It has matching deletions after the period.
    Later,
}

/// A burst, as it is listed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ListedBurst {
    /// The time of the first deletion.
    pub first: i64,
    /// The time of the last deletion that is not routine.
    pub last: i64,
    /// What was deleted.
    pub description: String,
    /// Whether the burst is undone.
    pub role: BurstRole,
}

/// The bursts that have selected deletions.
#[derive(Clone, Debug, Default)]
pub struct Incident {
    /// The latest selected deletion of each key.
    pub selected: Vec<Deletion>,
    /// The latest deletion of each other key in those bursts.
    pub others: Vec<Deletion>,
    /// Those bursts, and the nearest ones that also have matching deletions.
    pub bursts: Vec<ListedBurst>,
    /// The number of matching routine deletions of each kind since the incident began.
    pub unrelated: BTreeMap<String, usize>,
    /// The deletions of a series that happened during those bursts and in their namespaces, in revision order. If
    /// nothing is selected, all matching ones of the period.
    pub routine: Vec<Deletion>,
}

impl Incident {
    /// Groups `all` deletions, which are in revision order, and then applies the selection. If
    /// `is_named`, the latest deletion of each matching key is selected, whatever its burst.
    pub fn find(
        all: &[Deletion],
        is_match: impl Fn(&Deletion) -> bool,
        period: Period,
        is_named: bool,
    ) -> Self {
        let times = period.since.unwrap_or(i64::MIN)..=period.until;
        let matching: Vec<_> = all.iter().filter(|it| is_match(it)).collect();
        let during: HashSet<_> = deletions_during(&matching, &times).into_iter().collect();
        let is_eligible = |deletion: &Deletion| {
            during.contains(deletion) || (period.has_whole_bursts && is_match(deletion))
        };
        let bursts = find_bursts(all);
        let mut parts: Vec<(&DeletionBurst<'_>, Vec<&Deletion>)> = Vec::new();
        for burst in &bursts {
            let overlaps = burst.first.at <= *times.end() && burst.last_at >= *times.start();
            let is_taken = |it: &&Deletion| during.contains(it) || (overlaps && is_eligible(it));
            let part: Vec<_> = burst.deletions.iter().copied().filter(is_taken).collect();
            parts.extend((!part.is_empty()).then_some((burst, part)));
        }
        let is_latest_only = period.since.is_none() && !is_named;
        let first_chosen = if is_latest_only { parts.len().saturating_sub(1) } else { 0 };
        // A long series that began before the period is not the incident of that period.
        let is_background = |burst: &DeletionBurst<'_>| {
            let mut earlier = burst.deletions.iter().take_while(|it| it.at < *times.start());
            period.has_whole_bursts && earlier.any(|it| it.pace == Pace::Steady)
        };
        let has_other = parts.iter().any(|(burst, _)| !is_background(burst));
        let chosen = parts
            .iter()
            .skip(first_chosen)
            .filter(|(burst, _)| !has_other || !is_background(burst));
        let chosen = chosen.map(|(_, part)| part.as_slice());
        let mut seen = HashSet::new();
        let routine = matching.iter().copied().filter(|it| is_eligible(it));
        let selected = latest_of_each_key(with_routine(chosen, routine), &mut seen);

        let is_selected: HashSet<&Deletion> = selected.iter().collect();
        let is_touched = |burst: &DeletionBurst<'_>| {
            burst.deletions.iter().any(|deletion| is_selected.contains(deletion))
        };
        let touched = bursts.iter().filter(|it| is_touched(it)).map(|it| it.deletions.as_slice());
        let mut others = with_routine(touched, all.iter());
        let at = || selected.iter().map(|deletion| deletion.at);
        let (first, last) = (at().min().unwrap_or_default(), at().max().unwrap_or_default());
        let reach = first.saturating_sub(REACH_MS)..=last.saturating_add(REACH_MS);
        others.retain(|deletion| reach.contains(&deletion.at));
        let others = latest_of_each_key(others, &mut seen);

        let is_later = |burst: &&DeletionBurst<'_>| {
            burst.first.at > period.until && burst.deletions.iter().any(|it| is_match(it))
        };
        let listed = list(parts.iter().map(|it| it.0), is_touched, bursts.iter().filter(is_later));
        let is_left_out = |it: &&Deletion| !it.is_routine && !seen.contains(&*it.key);
        let mut unrelated = BTreeMap::new();
        for deletion in during.iter().copied().filter(is_left_out) {
            if deletion.pace == Pace::Routine && deletion.at >= first {
                *unrelated.entry(deletion.describe_kind()).or_default() += 1;
            }
        }
        let whole = Vec::from_iter(selected.iter().chain(&others));
        let namespaces: HashSet<_> = whole.iter().map(|it| it.namespace()).collect();
        let touched = bursts.iter().filter(|it| is_touched(it));
        let spans = Spans::of(touched.map(|it| it.deletions.as_slice()));
        let is_near = |it: &&Deletion| {
            if selected.is_empty() {
                return during.contains(it);
            }
            let has_scope = it.namespace().is_some() || is_match(it);
            has_scope && namespaces.contains(&it.namespace()) && spans.include(it.at)
        };
        let routine = all.iter().filter(|it| it.pace.is_of_series()).filter(is_near);
        let routine = routine.filter(is_left_out).cloned().collect();
        Self { selected, others, bursts: listed, unrelated, routine }
    }

    /// The times of the first and the last deletion of the selected bursts.
    pub fn span(&self) -> (i64, i64) {
        let own = || self.bursts.iter().filter(|burst| burst.role == BurstRole::Selected);
        let first = own().map(|burst| burst.first).min().unwrap_or_default();
        (first, own().map(|burst| burst.last).max().unwrap_or_default())
    }
}

impl ListedBurst {
    fn new(burst: &DeletionBurst<'_>, role: BurstRole) -> Self {
        let undated = if burst.first.is_undated {
            " (exact times unknown, no later than the time shown)"
        } else {
            ""
        };
        Self {
            first: burst.first.at,
            last: burst.last_at,
            description: burst.describe() + undated,
            role,
        }
    }
}

/// The `matching` bursts that are selected or recent, and the first `later` ones.
fn list<'a, 'd: 'a>(
    matching: impl DoubleEndedIterator<Item = &'a DeletionBurst<'d>>,
    is_selected: impl Fn(&DeletionBurst<'_>) -> bool,
    later: impl Iterator<Item = &'a DeletionBurst<'d>>,
) -> Vec<ListedBurst> {
    let mut listed = Vec::new();
    for (age, burst) in matching.rev().enumerate() {
        if is_selected(burst) {
            listed.push(ListedBurst::new(burst, BurstRole::Selected));
        } else if age < BURSTS_SHOWN_MAX {
            listed.push(ListedBurst::new(burst, BurstRole::Earlier));
        }
    }
    listed.reverse();
    listed.extend(later.take(BURSTS_SHOWN_MAX).map(|it| ListedBurst::new(it, BurstRole::Later)));
    listed
}

/// The first and the last time of each of several bursts, sorted. Each has the latest end of those that start no later.
struct Spans(Vec<(i64, i64)>);

impl Spans {
    fn of<'a>(parts: impl Iterator<Item = &'a [&'a Deletion]>) -> Self {
        let span = |part: &[&Deletion]| {
            let times = || part.iter().filter(|it| !it.is_routine).map(|it| it.at);
            times().min().zip(times().max())
        };
        let mut spans = Vec::from_iter(parts.filter_map(span));
        spans.sort_unstable();
        let mut latest = i64::MIN;
        for (_, end) in &mut spans {
            latest = latest.max(*end);
            *end = latest;
        }
        Self(spans)
    }

    /// Whether `at` is within [`MARGIN_MS`] of a burst.
    fn include(&self, at: i64) -> bool {
        let started = self.0.partition_point(|(start, _)| start.saturating_sub(MARGIN_MS) <= at);
        let span = started.checked_sub(1).and_then(|last| self.0.get(last));
        span.is_some_and(|(_, end)| at <= end.saturating_add(MARGIN_MS))
    }
}

/// The deletions of `parts`, and the routine ones among `candidates` that happened during a part.
fn with_routine<'a>(
    parts: impl Iterator<Item = &'a [&'a Deletion]> + Clone,
    candidates: impl Iterator<Item = &'a Deletion>,
) -> Vec<&'a Deletion> {
    let spans = Spans::of(parts.clone());
    let is_during =
        |it: &&Deletion| it.is_routine && it.pace != Pace::Routine && spans.include(it.at);
    parts.flatten().copied().chain(candidates.filter(is_during)).collect()
}

/// The latest deletion of each key that is not in `seen`. Adds the keys to `seen`.
fn latest_of_each_key<'a>(
    mut deletions: Vec<&'a Deletion>,
    seen: &mut HashSet<&'a [u8]>,
) -> Vec<Deletion> {
    deletions.sort_by_key(|deletion| Reverse(deletion.revision));
    deletions.into_iter().filter(|deletion| seen.insert(&deletion.key)).cloned().collect()
}
