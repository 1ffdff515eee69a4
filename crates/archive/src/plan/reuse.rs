//! Decides which parts (packs and log ranges) of an older base backup are reused, and where new
//! records are written.

use crate::format::base::Part;
use rekindle_etcd::{RecordKey, Revision};

/// A pack or log range is rewritten if more than this share of its records is dead (no longer in
/// the base backup), so that a restore reads at most about twice the live data.
const MAX_DEAD_RATIO: f64 = 0.5;
/// A base backup's part (pack or log range) with fewer live bytes than this counts as small.
const SMALL_PART_BYTES: u64 = 1 << 20;
/// The number of adjacent small packs or log ranges at which they are combined, because each costs
/// a request during a restore.
const MAX_ADJACENT_SMALL_PARTS: usize = 16;
/// One base backup rewrites at most the live bytes of the previous base backup, divided by this
/// number.
const REWRITE_BUDGET_DIVISOR: u64 = 10;
/// The minimum budget, in bytes, for rewriting older packs and log ranges during one base backup.
const MIN_REWRITE_BUDGET_BYTES: u64 = 4 << 20;

/// The destination of a snapshot's records when a base backup is written.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum RouteTarget {
    /// Not written, because the archive already has the records.
    Existing,
    /// Written to packs.
    Pack,
    /// Written to segments. Requires all records of their revisions.
    Log,
}

/// A range of snapshot records with one destination: those after the previous route, up to and
/// including `last`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Route {
    /// The last record of this range of snapshot records, or `None` for all remaining records.
    pub last: Option<RecordKey>,
    pub target: RouteTarget,
}

/// The properties of an older base backup that are needed to plan the next one.
#[derive(Clone, Debug)]
pub(crate) struct PreviousBase {
    pub parts: Vec<Part>,
    /// The older base backup's revision.
    pub revision: Revision,
}

/// Plans the destinations of a base backup's records. `compact` is the snapshot's compact revision.
/// Records after the older base backup go to `rest`.
pub(crate) fn routes(
    older: Option<&PreviousBase>,
    compact: Option<Revision>,
    rest: RouteTarget,
) -> Vec<Route> {
    let Some(older) = older else { return vec![Route { last: None, target: RouteTarget::Pack }] };
    let mut routes = Vec::new();
    for (part, rewritten) in older.parts.iter().zip(select_rewrites(&older.parts)) {
        push(
            &mut routes,
            part.last,
            if rewritten { RouteTarget::Pack } else { RouteTarget::Existing },
        );
    }
    let head = max_key_of(older.revision);
    push(&mut routes, head, RouteTarget::Existing);
    // Revisions compacted since the older backup are incomplete, so they cannot become part of the
    // log.
    if let Some(compact) = compact.filter(|compact| *compact > older.revision) {
        push(&mut routes, max_key_of(compact), RouteTarget::Pack);
    }
    match routes.last_mut() {
        Some(route) if route.target == rest => route.last = None,
        _ => routes.push(Route { last: None, target: rest }),
    }
    routes
}

fn push(routes: &mut Vec<Route>, last: RecordKey, to: RouteTarget) {
    match routes.last_mut() {
        Some(route) if route.target == to => route.last = Some(last),
        _ => routes.push(Route { last: Some(last), target: to }),
    }
}

/// A record key that sorts after every record of `revision`.
fn max_key_of(revision: Revision) -> RecordKey {
    RecordKey { revision, sub: i64::MAX, tombstone: true }
}

/// Returns for each part (pack or log range) of the older base backup whether the new backup
/// rewrites it.
pub(crate) fn select_rewrites(parts: &[Part]) -> Vec<bool> {
    let all: u64 = parts.iter().map(live_bytes).sum();
    let mut budget = (all / REWRITE_BUDGET_DIVISOR).max(MIN_REWRITE_BUDGET_BYTES);
    let mut rewritten = vec![false; parts.len()];
    let mut choose = |number: usize| {
        let (Some(part), Some(chosen)) = (parts.get(number), rewritten.get_mut(number)) else {
            return;
        };
        if let Some(left) = budget.checked_sub(live_bytes(part)).filter(|_| !*chosen) {
            (budget, *chosen) = (left, true);
        }
    };
    let mut dead: Vec<_> = (0..parts.len()).collect();
    dead.retain(|number| parts.get(*number).is_some_and(|part| dead_ratio(part) > MAX_DEAD_RATIO));
    let share = |number: &usize| parts.get(*number).map_or(0.0, dead_ratio);
    dead.sort_by(|one, other| share(other).total_cmp(&share(one)));
    dead.into_iter().for_each(&mut choose);
    for neighbours in
        small_neighbours(parts).filter(|found| found.len() >= MAX_ADJACENT_SMALL_PARTS)
    {
        neighbours.for_each(&mut choose);
    }
    rewritten
}

/// The index ranges of adjacent small parts (packs and log ranges) of a base backup.
fn small_neighbours(parts: &[Part]) -> impl Iterator<Item = std::ops::Range<usize>> {
    let is_small = |part: &Part| live_bytes(part) < SMALL_PART_BYTES;
    let mut start = 0;
    let runs = parts.chunk_by(move |one, next| is_small(one) == is_small(next));
    runs.filter_map(move |run| {
        let range = start..start + run.len();
        start = range.end;
        run.first().is_some_and(is_small).then_some(range)
    })
}

fn dead_ratio(part: &Part) -> f64 {
    part.dead.len() as f64 / part.records.max(1) as f64
}

/// The approximate stored size of the records of a pack or log range that belong to the base
/// backup, in bytes.
fn live_bytes(part: &Part) -> u64 {
    let product = u128::from(part.bytes) * u128::from(part.live_records());
    u64::try_from(product / u128::from(part.records.max(1))).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::format::base::PartKind;
    use crate::format::{ObjectId, TimelineId};

    const MIB: u64 = 1 << 20;

    /// A base backup's pack with 100 revisions of one record each, of which `dead` are dead.
    fn sample_part(number: i64, bytes: u64, dead: u32) -> Part {
        let at = |revision| RecordKey::first_of(Revision::new(revision).unwrap());
        let what =
            PartKind::Pack { id: ObjectId([0; 16]), body_digest: [0; 32], index_digest: [0; 32] };
        Part {
            timeline: TimelineId([0; 16]),
            first: at(number * 100 + 1),
            last: at(number * 100 + 100),
            records: 100,
            bytes,
            dead: (0..dead).collect(),
            kind: what,
        }
    }

    fn parts(of: &[(u64, u32)]) -> Vec<Part> {
        of.iter().zip(0..).map(|((bytes, dead), n)| sample_part(n, *bytes, *dead)).collect()
    }

    fn check_rewritten(of: &[(u64, u32)], want: &[usize]) {
        let rewritten = select_rewrites(&parts(of));
        let got: Vec<_> = (0..of.len()).filter(|number| rewritten[*number]).collect();
        assert_eq!(got, want);
    }

    #[test]
    fn mostly_dead_parts_are_rewritten() {
        check_rewritten(&[], &[]);
        check_rewritten(&[(16 * MIB, 0), (16 * MIB, 50), (16 * MIB, 51)], &[]);
        // 7.8 of 170 MiB.
        let mut many = [(16 * MIB, 0); 12];
        many[3].1 = 51;
        check_rewritten(&many, &[3]);
        // The parts with the most dead records come first, within a tenth of the live bytes: 15.8
        // MiB fits two.
        many[7].1 = 90;
        many[8].1 = 55;
        check_rewritten(&many, &[7, 8]);
        check_rewritten(&[(4 * MIB, 60), (4 * MIB, 0)], &[0]);
        check_rewritten(&[(4 * MIB, 100), (4 * MIB, 0)], &[0]);
    }

    #[test]
    fn adjacent_small_parts_are_combined() {
        let mut small = vec![(16 * MIB, 0)];
        small.extend([(MIB / 10, 0); MAX_ADJACENT_SMALL_PARTS - 1]);
        check_rewritten(&small, &[]);
        small.push((MIB / 10, 10));
        check_rewritten(&small, &(1..=MAX_ADJACENT_SMALL_PARTS).collect::<Vec<_>>());
        small[5].0 = 2 * MIB;
        check_rewritten(&small, &[]);
    }

    fn check_routes(older: &[(u64, u32)], revision: i64, compact: i64, want: &str) {
        let revision = Revision::new(revision).unwrap();
        let older = PreviousBase { parts: parts(older), revision };
        let shown = |route: Route| match route.last {
            Some(last) => format!("{:?} to {}", route.target, last.revision),
            None => format!("{:?}", route.target),
        };
        let routes = routes(Some(&older), Revision::new(compact), RouteTarget::Log);
        assert_eq!(routes.into_iter().map(shown).collect::<Vec<_>>().join(", "), want);
    }

    #[test]
    fn routes_records_to_targets() {
        let first = [Route { last: None, target: RouteTarget::Pack }];
        assert_eq!(routes(None, Revision::new(7), RouteTarget::Log), first);
        let parts = [(9 * MIB, 0), (9 * MIB, 0)];
        check_routes(&parts, 200, -1, "Existing to 200, Log");
        check_routes(&parts, 205, 150, "Existing to 205, Log");
        check_routes(&parts, 205, 205, "Existing to 205, Log");
        check_routes(&parts, 205, 206, "Existing to 205, Pack to 206, Log");
        let dead = [(9 * MIB, 80), (9 * MIB, 0), (9 * MIB, 70)];
        check_routes(&dead, 300, 90, "Pack to 100, Existing to 300, Log");
        check_routes(
            &[(MIB, 0), (MIB, 99)],
            200,
            90,
            "Existing to 100, Pack to 200, Existing to 200, Log",
        );
    }
}
