//! Recovers revisions from the member's WAL, where the effect of its entries is certain.

use super::align::{Anchor, Evidence, VisitRecords, Walk};
use super::buckets::Buckets;
use super::compacted::{self, CompactedPuts};
use super::input::SalvageError;
use super::ranges::Position;
use super::report::WalReport;
use crate::ids::RaftIndex;
use crate::kv::KeyValue;
use crate::membership::Member;
use crate::replay::access::Access;
use crate::replay::change::Change;
use crate::replay::entries::Log;
use crate::replay::keyspace::{Keyspace, Record};
use crate::replay::replayer::{Leases, Replayer};
use crate::replay::request::{KeySet, Kind, Op, Request, Switch};
use crate::replay::transaction::{Conditions, execute};
use crate::replay::{Undecided, Wal};
use crate::schema;
use crate::user::ROOT;
use std::collections::BTreeSet;
use std::ops::Range;

/// Maximum number of gaps that are searched for in the WAL.
const GAPS_MAX: usize = 1024;
/// Maximum number of known revisions after the applied index that are matched with entries.
const MATCHED_REVISIONS_MAX: i64 = 100_000;

/// What was recovered without the WAL.
pub(super) struct ReplayInput<'a> {
    /// The missing ranges between the compact revision and `end`. Ascending.
    pub gaps: &'a [Range<Position>],
    /// The missing ranges at or below the compact revision. Ascending.
    pub compacted_gaps: &'a [Range<Position>],
    /// Whether keys at or below the compact revision are missing or uncertain.
    pub has_compacted_loss: bool,
    /// The position after the last known record. `sub > 0` if that transaction may be incomplete.
    pub end: Position,
    pub compact: i64,
    /// The consistent index of an intact tree, and its revision.
    pub applied: Option<(RaftIndex, i64)>,
    /// The consistent index of the newest root, whether its tree is intact or not.
    pub consistent_index: Option<RaftIndex>,
    pub buckets: &'a Buckets,
}

/// What the WAL adds.
#[derive(Default)]
pub(super) struct Replay {
    pub ranges: Vec<ReplayedRange>,
    /// The changes to the buckets other than `key`, in their order.
    pub changes: Vec<Change>,
    /// Whether an entry that was not applied may have enabled authentication.
    pub may_enable_auth: bool,
    pub suspects: Vec<Suspects>,
    /// What may have been put in the compacted gaps. `report` does not count these entries.
    pub compacted_puts: CompactedPuts,
    /// Whether the WAL is aligned with the end of the records and readable to its own end. Every
    /// later entry is then applied, or counted as not applied.
    pub confirms_end: bool,
    pub report: WalReport,
}

/// All records of a range, as pairs of the `key` bucket.
pub(super) struct ReplayedRange {
    pub span: Range<Position>,
    pub records: Vec<(Vec<u8>, Vec<u8>)>,
}

/// The keys that the unapplied entries of a gap may have changed.
pub(super) struct Suspects {
    /// The end of the gap; [`Position::END`] for the entries after the last record.
    pub until: Position,
    keys: KeySet,
    written: BTreeSet<Vec<u8>>,
    revoked: BTreeSet<i64>,
}

impl Suspects {
    /// `None` if a request may have changed any key.
    fn of<'a>(requests: impl Iterator<Item = Request<'a>>, until: Position) -> Option<Self> {
        let (mut ops, mut written, mut revoked) = (Vec::new(), BTreeSet::new(), BTreeSet::new());
        for request in requests {
            match request.kind {
                Kind::Unknown => return None,
                Kind::Revoke(id) if id != 0 => _ = revoked.insert(id),
                _ => written.extend(request.puts().map(|(key, ..)| key.to_vec())),
            }
            ops.extend(request.ops);
        }
        Some(Self { until, keys: ops.iter().map(Op::span).collect(), written, revoked })
    }

    pub(super) fn contains(&self, kv: &KeyValue<'_>) -> bool {
        self.keys.contains(kv.key) || self.revoked.contains(&kv.lease)
    }

    /// The keys that may have been created or updated.
    pub(super) fn written_keys(&self) -> impl Iterator<Item = &[u8]> {
        self.written.iter().map(Vec::as_slice)
    }
}

/// The state that determines whether etcd executed a request.
struct Rules {
    committed: u64,
    /// The metadata buckets include the effects of the entries up to this index.
    consistent: u64,
    access: Access,
    /// The last loaded entry up to `consistent` that switched authentication or an alarm. The
    /// buckets do not show the state before that entry.
    last_switch: u64,
}

impl Rules {
    fn of(wal: &Wal<'_>, input: &ReplayInput<'_>) -> Self {
        let buckets = input.buckets;
        let consistent = input.consistent_index.max(input.applied.map(|(index, _)| index));
        let consistent = consistent.unwrap_or_default();
        let members = buckets.get(schema::MEMBERS).map(|(_, json)| Member::parse_json(json));
        let voters = members.filter(|member| !member.as_ref().is_some_and(|m| m.is_learner));
        let voters: Vec<_> = voters.map(|member| member.map(|member| member.id)).collect();
        Self {
            committed: wal.committed(consistent, &voters),
            consistent: consistent.0,
            access: buckets.access(consistent.0, wal.hash_password),
            last_switch: 0,
        }
    }

    /// Whether the request is committed, and [`Self::access`] is not newer than the request.
    fn covers(&self, request: &Request<'_>) -> bool {
        request.index <= self.committed && request.index > self.last_switch
    }

    /// Whether etcd permitted the request; `None` if [`Self::access`] does not show that.
    fn is_permitted(&self, request: &Request<'_>) -> Option<bool> {
        // After `consistent`, an entry in between may have changed the users and roles.
        let is_known = !self.access.is_auth_on
            || request.index <= self.consistent
            || request.caller.user == ROOT;
        let verdict = self.access.permits(request, &|_| Err(Undecided::Lease));
        verdict.ok().filter(|_| is_known && self.covers(request))
    }

    /// Whether no alarm, permission or missing lease can have stopped the request.
    fn admits(&self, request: &Request<'_>) -> bool {
        self.is_permitted(request) == Some(true) && request.puts().all(|(.., lease)| lease == 0)
    }

    fn must_run(&self, request: &Request<'_>) -> bool {
        request.kind == Kind::Simple && self.admits(request)
    }
}

/// A gap, and the entries that may belong to it.
struct Window {
    gap: Range<Position>,
    /// The first entry, and its revision. `None` if the gap is not aligned.
    start: Option<Anchor>,
    /// Whether the gap may also start at a later entry.
    is_ambiguous: bool,
    /// The index after the last loaded entry.
    until: u64,
    /// An index above all entries of the gap, if one is known.
    bound: Option<u64>,
}

/// How to find the first entry of the tail: the entries after the last known record.
struct TailSearch {
    /// The first position that neither a record, the intact tree nor the compaction accounts for.
    start: Position,
    /// The first entry that the intact tree lacks, if the WAL continues the tree.
    after_tree: Option<Anchor>,
    /// Whether at least as many revisions are known after the tree as the WAL can have made, for
    /// example from a newer fill source. The tail is then empty.
    is_past_wal: bool,
}

impl TailSearch {
    fn of(input: &ReplayInput<'_>, log: &Log<'_>) -> Self {
        let tree_end = input.applied.map_or(Position::START, |(_, last)| Position::after(last));
        let start = input.end.max(tree_end).max(Position::after(input.compact));
        let after_tree = input
            .applied
            .map(|(index, _)| index.0.saturating_add(1))
            .filter(|index| log.run_end(*index) > *index || *index == log.end)
            .map(|index| Anchor { index, revision: tree_end.revision });
        let is_past_wal = after_tree.is_some_and(|at| {
            log.run_end(at.index) == log.end && start.revision - at.revision >= log.later_revisions
        });
        Self { start, after_tree, is_past_wal }
    }

    /// The end of the tree, if the known revisions after it are few enough to be matched with the
    /// entries one by one.
    fn match_from(&self) -> Option<Anchor> {
        let is_near = |at: &Anchor| self.start.revision - at.revision <= MATCHED_REVISIONS_MAX;
        self.after_tree.filter(|at| !self.is_past_wal && is_near(at))
    }

    /// Whether records are needed to find the tail. They are not if it directly follows the tree.
    fn needs_records(&self) -> bool {
        !self.is_past_wal
            && self.after_tree.is_none_or(|at| self.start > Position::first_of(at.revision))
    }
}

struct WalSalvage<'a> {
    log: Log<'a>,
    /// The first entry of the cluster, if the WAL has it and the cluster started without data.
    origin: Option<Anchor>,
    rules: Rules,
    evidence: Evidence,
    keyspace: Keyspace,
    /// The compact revision of the records, or 0.
    compact: i64,
    result: Replay,
}

/// Fills gaps from the WAL, and applies the entries after the last record.
pub(super) fn replay(
    wal: &Wal<'_>,
    input: &ReplayInput<'_>,
    records: VisitRecords<'_>,
) -> Result<Replay, SalvageError> {
    let log = Log::open(*wal, input.applied.map(|(index, _)| index.0))?;
    let has_origin = log.run_end(1) > 1 && !wal.state.is_restored();
    let mut this = WalSalvage {
        log,
        origin: has_origin.then_some(Anchor { index: 1, revision: Position::START.revision }),
        rules: Rules::of(wal, input),
        evidence: Evidence::default(),
        keyspace: Keyspace::default(),
        compact: input.compact,
        result: Replay::default(),
    };
    let (windows, tail) = this.align(input, records)?;
    let usable = windows.iter().chain([&tail]).map(|window| this.usable(window));
    this.keyspace = Keyspace::of(usable.flat_map(|entries| this.log.requests(entries)));
    if input.has_compacted_loss {
        this.keyspace.lose(input.compact, None);
    }
    let mut windows = windows.iter().peekable();
    if this.keyspace.needs_records() {
        records(&mut |key, kv, is_corrupt| {
            while let Some(window) = windows.next_if(|next| next.gap.end <= Position::from(key)) {
                this.fill(window);
            }
            this.keyspace.observe(key, kv, is_corrupt);
        })?;
    }
    windows.for_each(|window| this.fill(window));
    if let Some(last) = input.gaps.last().filter(|_| input.gaps.len() > GAPS_MAX) {
        this.keyspace.lose(last.end.revision_before(), None);
    }
    this.replay_tail(&tail, input);
    this.name_compacted(input, records)?;
    this.result.confirms_end &= !wal.is_corrupt;
    Ok(this.result)
}

impl WalSalvage<'_> {
    /// Loads the entries of the gaps and of the tail, and finds where each of them starts.
    fn align(
        &mut self,
        input: &ReplayInput<'_>,
        records: VisitRecords<'_>,
    ) -> Result<(Vec<Window>, Window), SalvageError> {
        let search = TailSearch::of(input, &self.log);
        let gaps = input.gaps.get(..GAPS_MAX).unwrap_or(input.gaps);
        self.collect_evidence(gaps, &search, records)?;

        // Find an anchor before each gap and before the tail.
        let given: Vec<_> = search.after_tree.into_iter().chain(self.origin).collect();
        let mut windows: Vec<_> = gaps.iter().map(|gap| self.window(gap.clone(), &given)).collect();
        let last_known = search.start.revision_before();
        let tree_anchor = search
            .match_from()
            .filter(|at| (at.revision..=last_known).all(|revision| self.evidence.knows(revision)));
        let tail_anchor = match search.is_past_wal {
            true => None,
            false => tree_anchor.or_else(|| self.evidence.anchor_before(search.start, &given)),
        };
        let wal_end = self.log.end;
        let mut tail = Window {
            gap: search.start..Position::END,
            start: tail_anchor,
            is_ambiguous: false,
            until: wal_end,
            bound: Some(wal_end),
        };
        let load_from = tail_anchor.map_or(wal_end, |at| at.index).min(self.first_unsaved(input));
        self.load(&windows, load_from)?;

        // Move each anchor to the start of its gap.
        for window in &mut windows {
            self.advance(window);
        }
        let is_exhausted =
            self.advance(&mut tail) && self.log.usable(load_from..wal_end).end == wal_end;
        // If the entries run out, the tail is empty only if they were matched from the end of the
        // tree. An anchor that was found by content may be a repeated put.
        if search.is_past_wal || (is_exhausted && tree_anchor.is_some()) {
            tail.start = Some(Anchor { index: wal_end, revision: search.start.revision });
        }
        Ok((windows, tail))
    }

    /// Reads the records around the gaps and before the tail, if any are needed.
    fn collect_evidence(
        &mut self,
        gaps: &[Range<Position>],
        search: &TailSearch,
        records: VisitRecords<'_>,
    ) -> Result<(), SalvageError> {
        let tail = search.needs_records().then_some(search.start..Position::END);
        let ranges: Vec<_> = gaps.iter().cloned().chain(tail).collect();
        if !ranges.is_empty() {
            let from =
                search.match_from().map_or(search.start, |at| Position::first_of(at.revision));
            self.evidence = Evidence::collect(&ranges, from..search.start, &self.log, records)?;
        }
        Ok(())
    }

    /// Loads the entries of the aligned windows, and those from the index `tail` on.
    fn load(&mut self, windows: &[Window], tail: u64) -> Result<(), SalvageError> {
        let wanted = windows.iter().filter_map(|window| Some(window.start?.index..window.until));
        self.log.load(wanted.collect(), tail)?;
        let saved = self.log.requests(0..self.rules.consistent.saturating_add(1));
        let switches = saved.filter(|request| matches!(request.kind, Kind::Switch(_)));
        self.rules.last_switch = switches.last().map_or(0, |request| request.index);
        Ok(())
    }

    /// Finds the keys that may have been put in the compacted gaps.
    fn name_compacted(
        &mut self,
        input: &ReplayInput<'_>,
        records: VisitRecords<'_>,
    ) -> Result<(), SalvageError> {
        let gaps = input.compacted_gaps.get(..GAPS_MAX).unwrap_or(input.compacted_gaps);
        if gaps.is_empty() {
            return Ok(());
        }
        let evidence = Evidence::collect_nearest(gaps, &self.log, records)?;
        let (limit, has_origin) = (self.first_unsaved(input), self.origin.is_some());
        let enclose =
            |gap: &Range<Position>| Some((evidence.enclose(gap, limit, has_origin)?, gap.end));
        let windows: Vec<_> = gaps.iter().filter_map(enclose).collect();
        let rules = &self.rules;
        self.result.compacted_puts =
            compacted::find_puts(&self.log, &windows, rules.consistent, |it| rules.must_run(it))?;
        Ok(())
    }

    /// The index of the first entry that the metadata buckets do not include.
    fn first_unsaved(&self, input: &ReplayInput<'_>) -> u64 {
        let is_known = input.consistent_index.is_some() || input.applied.is_some();
        if is_known { self.rules.consistent.saturating_add(1) } else { self.log.end }
    }

    fn window(&self, gap: Range<Position>, given: &[Anchor]) -> Window {
        let start = self.evidence.anchor_before(gap.start, given);
        let first = start.unwrap_or(Anchor { index: 0, revision: 0 });
        let bound = self.evidence.index_after(gap.end).filter(|bound| *bound >= first.index);
        // Without a bound, allow for some entries that produce no revision.
        let entries =
            gap.end.revision.abs_diff(first.revision).saturating_add(16).saturating_mul(4);
        let until = bound.unwrap_or(first.index.saturating_add(entries)).saturating_add(1);
        Window { gap, start, is_ambiguous: false, until, bound }
    }

    /// Moves the start of a window past the known revisions. Returns whether the entries ran out.
    fn advance(&self, window: &mut Window) -> bool {
        let Some(anchor) = window.start.take() else { return false };
        let target = (window.gap.start, window.until);
        let walk = self.evidence.walk(&self.log, anchor, target, |r| self.rules.must_run(r));
        if let Walk::Reached { start, is_ambiguous } = walk {
            (window.start, window.is_ambiguous) = (Some(start), is_ambiguous);
        }
        matches!(walk, Walk::Exhausted)
    }

    fn usable(&self, window: &Window) -> Range<u64> {
        window.start.map_or(0..0, |start| self.log.usable(start.index..window.until))
    }

    /// Fills a gap between known records, or reports what its entries may have changed.
    fn fill(&mut self, window: &Window) {
        if let Some(draft) = self.reproduce(window) {
            for (key, value) in &draft.records {
                self.keyspace.observe(*key, &KeyValue::parse(value).unwrap_or_default(), false);
            }
            self.add_range(draft);
            return;
        }
        let mut changed_keys = None;
        let usable = self.usable(window);
        if let Some(bound) = window.bound.filter(|end| window.start.is_some() && *end <= usable.end)
        {
            let lost = || self.log.requests(usable.start..bound).filter(|r| r.records_max > 0);
            lost().for_each(|request| self.result.report.count(request.index, request.name()));
            let suspects = Suspects::of(lost(), window.gap.end);
            let without_leases = suspects.as_ref().filter(|suspects| suspects.revoked.is_empty());
            changed_keys = without_leases.map(|suspects| suspects.keys.clone());
            self.result.suspects.extend(suspects);
        }
        self.keyspace.lose(window.gap.end.revision_before(), changed_keys);
    }

    /// The records of a gap, if the entries yield exactly the missing revisions and then the next
    /// known record. That also proves that etcd refused none of them, provided that no outcome
    /// depends on an entry that it may have refused.
    fn reproduce(&mut self, window: &Window) -> Option<Draft> {
        let (end, mut draft) = (window.gap.end, Draft::new(&window.gap, window.start?.revision));
        self.keyspace.seek(draft.revision);
        for request in self.log.requests(self.usable(window)).filter(|r| r.records_max > 0) {
            if self.rules.is_permitted(&request) == Some(false) {
                continue;
            }
            let conditions = Conditions {
                revision: draft.revision,
                readable_from: self.compact,
                has_lease: &|_| Some(true),
            };
            let made = match request.kind {
                Kind::Simple | Kind::Complex(_) => {
                    execute(&mut self.keyspace, &request, &conditions).ok()
                }
                Kind::Revoke(lease) => self.keyspace.revoke(lease, draft.revision).ok(),
                _ => None,
            };
            let Some(made) = made else {
                let is_next = end == Position::first_of(draft.revision)
                    && self.evidence.can_come_from(end.revision, &request);
                return is_next.then_some(draft);
            };
            if !made.is_empty() && (window.is_ambiguous || !self.rules.admits(&request)) {
                self.keyspace.assume_from(draft.revision);
            }
            let is_last = draft.revision >= end.revision && !made.is_empty();
            if !draft.joins(&made, &self.evidence)
                || (is_last && !self.evidence.has_edge(&made, end))
            {
                return None;
            }
            draft.add(made);
            if is_last {
                return Some(draft);
            }
        }
        None
    }

    /// Applies the entries after the last known record, up to the first that is not certain.
    fn replay_tail(&mut self, tail: &Window, input: &ReplayInput<'_>) {
        let (unsaved, usable_end) = (self.first_unsaved(input), self.usable(tail).end);
        let first = tail.start.map_or(unsaved, |start| start.index);
        let draft = Draft::new(&tail.gap, tail.start.map_or(0, |start| start.revision));
        let leases = self.leases_before(first, input.buckets);
        self.keyspace.seek(draft.revision);
        let mut applier = TailApplier {
            rules: &self.rules,
            evidence: &self.evidence,
            replayer: Replayer {
                keyspace: &mut self.keyspace,
                revision: draft.revision,
                compact: input.compact,
                leases,
                access: self.rules.access.clone(),
            },
            are_leases_complete: input.buckets.are_leases_complete,
            entries: first..usable_end,
            is_stopped: tail.start.is_none() || tail.is_ambiguous,
            changes: &mut self.result.changes,
            draft,
        };
        let mut first_unapplied = None;
        // The metadata buckets can be older than the records, so leases are tracked from `unsaved`
        // on.
        for request in self.log.requests(first.min(unsaved)..u64::MAX) {
            if !applier.apply(&request) {
                applier.is_stopped = true;
                self.result.may_enable_auth |= request.kind == Kind::Switch(Switch::Auth(true));
                first_unapplied.get_or_insert(request.index.max(first));
                self.result.report.count(request.index, request.name());
            }
        }
        let TailApplier { draft, .. } = applier;
        self.add_range(draft);
        if let (unloaded, Some((index, name))) = self.log.unloaded {
            self.result.report.count(index, name);
            self.result.report.not_applied += unloaded - 1;
        }
        self.result.confirms_end = tail.start.is_some() && self.log.run_end(first) == tail.until;
        let are_all_loaded = self.result.confirms_end && usable_end == tail.until;
        if let Some(from) = first_unapplied.filter(|_| are_all_loaded) {
            let requests = self.log.requests(from..tail.until);
            self.result.suspects.extend(Suspects::of(requests, Position::END));
        }
    }

    /// The leases before the entry `first`, or before the first entry that `buckets` lack.
    fn leases_before(&self, first: u64, buckets: &Buckets) -> Leases {
        let stored = buckets.get(schema::LEASE).filter_map(|(key, _)| key.try_into().ok());
        let exists = buckets.is_certain(schema::LEASE).then_some(true);
        let known = stored.map(|key| (i64::from_be_bytes(key), exists)).collect();
        let mut leases = Leases { known, is_complete: buckets.are_leases_complete };
        // The bucket does not show the state before a change that it includes.
        let saved = first..self.rules.consistent.saturating_add(1);
        if !saved.is_empty() && self.log.usable(saved.clone()) != saved {
            return Leases::default();
        }
        for request in self.log.requests(saved) {
            match request.kind {
                Kind::Grant(lease) => leases.known.insert(lease.id, None),
                Kind::Revoke(id) => leases.known.insert(id, None),
                _ => None,
            };
        }
        leases
    }

    fn add_range(&mut self, draft: Draft) {
        self.result.report.applied += draft.applied;
        let span = draft.gap.start..draft.gap.end.min(Position::first_of(draft.revision));
        if !span.is_empty() {
            let records = draft.records.into_iter().map(|(key, value)| (key.to_bytes(), value));
            self.result.ranges.push(ReplayedRange { span, records: records.collect() });
        }
    }
}

/// The state while the entries of the tail are applied.
struct TailApplier<'a> {
    rules: &'a Rules,
    evidence: &'a Evidence,
    replayer: Replayer<'a>,
    are_leases_complete: bool,
    /// The loaded entries of the tail. The records of earlier entries are known.
    entries: Range<u64>,
    /// Whether the start of the tail or an earlier entry was uncertain.
    is_stopped: bool,
    changes: &'a mut Vec<Change>,
    draft: Draft,
}

impl TailApplier<'_> {
    /// Applies a request if its effect is certain. Returns whether the output has its effect.
    fn apply(&mut self, request: &Request<'_>) -> bool {
        let is_in_buckets = request.index <= self.rules.consistent;
        let is_in_records = request.index < self.entries.start;
        let is_next =
            !self.is_stopped && request.index < self.entries.end && self.rules.covers(request);
        match request.kind {
            // A compaction that is left out loses nothing.
            Kind::Compact(revision) => {
                if is_in_records || !is_next || !self.replay(request) {
                    self.replayer.compact = self.replayer.compact.max(revision);
                }
                true
            }
            Kind::Grant(_) => (is_next && self.replay(request)) || is_in_buckets,
            Kind::Revoke(id) if is_in_records => {
                let is_revoked =
                    self.replayer.access.permits(request, &|_| Err(Undecided::Lease)) == Ok(true);
                self.replayer.leases.known.insert(id, is_revoked.then_some(false));
                true
            }
            _ if request.records_max == 0 && (is_in_buckets || is_in_records) => is_in_buckets,
            _ => is_in_records || (is_next && self.replay(request)),
        }
    }

    /// Adds the effect of a request. Returns `false` if it is not certain.
    fn replay(&mut self, request: &Request<'_>) -> bool {
        let Ok(mut effect) = self.replayer.apply(request) else { return false };
        if request.records_max > 0 && !self.draft.joins(&effect.records, self.evidence) {
            return false;
        }
        let is_saved = request.index <= self.rules.consistent && self.are_leases_complete;
        effect.changes.retain(|change| match change {
            // After a loss, older key versions help to repair the data.
            Change::Compacted(_) => !self.replayer.keyspace.has_loss(),
            _ => !is_saved,
        });
        self.draft.applied += u64::from(!effect.changes.is_empty() && effect.records.is_empty());
        self.changes.extend(effect.changes);
        self.draft.add(effect.records);
        true
    }
}

/// The records that have been replayed for a gap.
struct Draft {
    gap: Range<Position>,
    /// The revision of the next entry that writes.
    revision: i64,
    records: Vec<Record>,
    /// Number of entries that contributed.
    applied: u64,
}

impl Draft {
    fn new(gap: &Range<Position>, revision: i64) -> Self {
        Self { gap: gap.clone(), revision, records: Vec::new(), applied: 0 }
    }

    /// Whether the records of the next entry continue the known part of their transaction, if the
    /// gap starts inside it.
    fn joins(&self, made: &[Record], evidence: &Evidence) -> bool {
        let start = self.gap.start;
        self.revision != start.revision
            || start.sub == 0
            || evidence.has_edge(made, Position { sub: start.sub - 1, ..start })
    }

    fn add(&mut self, mut made: Vec<Record>) {
        self.revision = self.revision.saturating_add(i64::from(!made.is_empty()));
        made.retain(|(key, _)| self.gap.contains(&Position::from(*key)));
        self.applied += u64::from(!made.is_empty());
        self.records.append(&mut made);
    }
}

#[cfg(test)]
mod tests;
