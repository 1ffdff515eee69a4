use super::*;
use crate::ids::RaftTerm;
use crate::lease::Lease;
use crate::log::LogState;
use crate::raft::{Entry, EntryKind};
use crate::revision::{RecordKey, Revision};
use crate::salvage::AuthOutcome;
use crate::wire;
use std::cell::Cell;

fn field(number: u32, content: impl AsRef<[u8]>) -> Vec<u8> {
    let mut out = Vec::new();
    wire::put_bytes(&mut out, number, content.as_ref());
    out
}

fn int(number: u32, value: u64) -> Vec<u8> {
    let mut out = Vec::new();
    wire::put_uint64(&mut out, number, value);
    out
}

fn put(key: &str, value: &str) -> Vec<u8> {
    field(4, [field(1, key), field(2, value)].concat())
}

fn leased_put(key: &str, lease: u64) -> Vec<u8> {
    field(4, [field(1, key), int(3, lease)].concat())
}

fn delete(key: &str, end: &str) -> Vec<u8> {
    field(5, [field(1, key), field(2, end)].concat())
}

/// The requests as the operations of a transaction's branch.
fn branch(number: u32, requests: &[Vec<u8>]) -> Vec<u8> {
    let op = |request: &Vec<u8>| [&[request[0] - (2 << 3)], &request[1..]].concat();
    requests.iter().flat_map(|request| field(number, op(request))).collect()
}

fn txn(requests: &[Vec<u8>]) -> Vec<u8> {
    field(6, branch(2, requests))
}

/// A transaction that puts `key` if its mod revision is `revision`, as Kubernetes writes.
fn update(key: &str, revision: u64, value: &str) -> Vec<u8> {
    let compare = [int(2, 2), field(3, key), int(6, revision)].concat();
    field(6, [field(1, compare), branch(2, &[put(key, value)])].concat())
}

/// A transaction whose condition holds: the version of the key `z` is below 9.
fn conditional(success: &[Vec<u8>], failure: &[Vec<u8>]) -> Vec<u8> {
    field(
        6,
        [
            field(1, [int(1, 2), field(3, "z"), int(4, 9)].concat()),
            branch(2, success),
            branch(3, failure),
        ]
        .concat(),
    )
}

fn at(revision: i64, sub: i64) -> Position {
    Position { revision, sub }
}

/// Reads `REVISION.SUB KEY` (a tombstone) or `REVISION.SUB KEY VALUE CREATED VERSION`.
fn record(text: &str) -> (RecordKey, KeyValue<'_>) {
    let words: Vec<_> = text.split([' ', '.']).collect();
    let number = |index: usize| words[index].parse::<i64>().unwrap();
    let mut kv = KeyValue { key: words[2].as_bytes(), ..KeyValue::default() };
    let tombstone = words.len() == 3;
    if !tombstone {
        (kv.value, kv.mod_revision) = (words[3].as_bytes(), number(0));
        (kv.create_revision, kv.version) = (number(4), number(5));
    }
    (RecordKey { revision: Revision::new(number(0)).unwrap(), sub: number(1), tombstone }, kv)
}

#[derive(Default)]
struct Case {
    entries: Vec<(u64, Vec<u8>)>,
    /// Defaults to the last entry.
    commit: Option<u64>,
    known: Vec<&'static str>,
    gaps: Vec<Range<Position>>,
    compacted_gaps: Vec<Range<Position>>,
    applied: Option<(u64, i64)>,
    consistent: Option<u64>,
    buckets: Buckets,
    has_compacted_loss: bool,
    passes: Cell<u32>,
}

impl Case {
    /// The entries have the indexes from 11 on.
    fn new(requests: &[Vec<u8>], known: &[&'static str]) -> Self {
        let entries = (11..).zip(requests.iter().cloned()).collect();
        Self { entries, known: known.to_vec(), ..Self::default() }
    }

    /// An intact database with the key `a` at revision 2 and index 10.
    fn after_intact(requests: &[Vec<u8>]) -> Self {
        Self { applied: Some((10, 2)), ..Self::new(requests, &["2.0 a 1 2 1"]) }
    }

    fn gap(mut self, gap: Range<Position>) -> Self {
        self.gaps.push(gap);
        self
    }

    #[track_caller]
    fn check(&self, want: &[&str], not_applied: u64) -> Replay {
        let mut state = LogState::default();
        state.hard_state.commit = RaftIndex(self.commit.unwrap_or(self.entries.last().unwrap().0));
        let entries = |visit: &mut dyn FnMut(&Entry<'_>)| {
            for (index, data) in &self.entries {
                let (kind, index) = (EntryKind::Normal, RaftIndex(*index));
                visit(&Entry { kind, term: RaftTerm(2), index, data });
            }
            Ok(())
        };
        let records = |visit: &mut dyn FnMut(RecordKey, &KeyValue<'_>, bool)| {
            self.passes.set(self.passes.get() + 1);
            self.known
                .iter()
                .copied()
                .map(record)
                .for_each(|(key, kv)| visit(key, &kv, kv.value == b"corrupt"));
            Ok(())
        };
        let last = self.known.last().map(|last| Position::from(record(last).0));
        let input = ReplayInput {
            gaps: &self.gaps,
            compacted_gaps: &self.compacted_gaps,
            has_compacted_loss: self.has_compacted_loss,
            end: last.map_or(Position::START, Position::next),
            compact: if self.has_compacted_loss { 2 } else { 0 },
            applied: self.applied.map(|(index, revision)| (RaftIndex(index), revision)),
            consistent_index: self.consistent.map(RaftIndex),
            buckets: &self.buckets,
        };
        let wal = Wal {
            entries: &entries,
            state: &state,
            is_corrupt: false,
            hash_password: |_, _, _| None,
        };
        let result = replay(&wal, &input, &records).unwrap();
        let got: Vec<_> = result.ranges.iter().flat_map(|s| s.records.clone()).collect();
        let want = want.iter().copied().map(record);
        assert_eq!(got, want.map(|(key, kv)| (key.to_bytes(), kv.to_bytes())).collect::<Vec<_>>());
        assert_eq!(result.report.not_applied, not_applied);
        result
    }
}

fn suspected(suspects: &Suspects) -> String {
    let is_suspect =
        |key: &&str| suspects.contains(&KeyValue { key: key.as_bytes(), ..KeyValue::default() });
    ["a", "b", "c", "d", "e", "f"].into_iter().filter(is_suspect).collect()
}

#[test]
fn harmless_entries_need_no_pass_over_the_records() {
    let v2 = [int(1, 7), field(2, "PUT"), field(4, "value")].concat();
    let read = conditional(&[field(3, field(1, "a"))], &[]);
    let case =
        Case::after_intact(&[vec![], v2, read, field(7, ""), field(10, ""), field(1301, "")]);
    assert!(case.check(&[], 0).confirms_end);
    assert_eq!(case.passes.get(), 0);
}

#[test]
fn simple_requests_give_the_records_of_etcd() {
    let requests = [
        put("a", "2"),
        delete("x", ""),
        txn(&[put("c", "3"), txn(&[put("b", "4")])]),
        delete("a", "c"),
        put("a", "5"),
        delete("b", "\0"),
    ];
    let want =
        ["3.0 a 2 2 2", "4.0 c 3 4 1", "4.1 b 4 4 1", "5.0 a", "5.1 b", "6.0 a 5 6 1", "7.0 c"];
    let result = Case::after_intact(&requests).check(&want, 0);
    assert_eq!(result.ranges[0].span, at(3, 0)..at(8, 0));
    assert!(result.confirms_end);
}

#[test]
fn other_requests_end_the_tail() {
    let future_read = field(3, [field(1, "a"), int(4, 9)].concat());
    for (request, keys) in [
        (conditional(&[put("a", "2"), future_read], &[txn(&[delete("c", "e")])]), "acdf"),
        (leased_put("e", 9), "ef"),
        (field(10, int(1, 1)), "f"),
        (field(1000, ""), "f"),
        (field(1100, ""), "f"),
    ] {
        let case = Case::after_intact(&[put("b", "1"), request, put("f", "1")]);
        let result = case.check(&["3.0 b 1 3 1"], 2);
        assert_eq!(result.report.first_not_applied.unwrap().0, RaftIndex(12));
        assert_eq!(suspected(&result.suspects[0]), keys);
    }
    assert!(Case::after_intact(&[vec![0xff]]).check(&[], 1).suspects.is_empty());
}

#[test]
fn comparisons_select_the_branch() {
    let requests = [update("a", 2, "2"), update("a", 2, "stale"), update("b", 0, "1")];
    Case::after_intact(&requests).check(&["3.0 a 2 2 2", "4.0 b 1 4 1"], 0);
}

#[test]
fn a_comparison_on_an_uncertain_key_ends_the_tail() {
    let after_loss = |requests| Case { has_compacted_loss: true, ..Case::after_intact(requests) };
    let (existing, absent) = ([update("a", 2, "2")], [update("b", 0, "1")]);
    after_loss(&existing).check(&[], 1);
    after_loss(&absent).check(&[], 1);
    // A put settles the mod revision, but not the version.
    let requests = [put("z", "1"), update("z", 3, "2"), conditional(&[put("b", "1")], &[])];
    after_loss(&requests).check(&["3.0 z 1 3 1", "4.0 z 2 3 2"], 1);
}

#[test]
fn a_corrupt_value_is_not_copied() {
    let mut case = Case::after_intact(&[field(4, [field(1, "a"), int(5, 1)].concat())]);
    case.check(&["3.0 a 1 2 2"], 0);
    case.known = vec!["2.0 a corrupt 2 1"];
    case.check(&[], 1);
}

#[test]
fn a_gap_is_not_filled_if_a_comparison_depends_on_an_entry_that_may_have_failed() {
    // Either entry may have written revision 3.
    let requests = [put("a", "1"), leased_put("b", 9), update("b", 0, "1"), put("d", "1")];
    Case::new(&requests, &["2.0 a 1 2 1", "4.0 d 1 4 1"]).gap(at(2, 1)..at(4, 0)).check(&[], 2);
}

#[test]
fn a_granted_lease_is_added() {
    let grant = field(8, [int(1, 60), int(2, 9)].concat());
    let result = Case::after_intact(&[grant]).check(&[], 0);
    assert_eq!(result.changes, [Change::Granted(Lease { id: 9, ttl_s: 60 })]);
}

#[test]
fn overwritten_and_uncommitted_entries_are_not_applied() {
    let mut case = Case::after_intact(&[put("b", "1"), put("c", "old"), put("d", "old"), vec![]]);
    case.entries.extend([(12, put("c", "new")), (13, put("e", "1"))]);
    case.commit = Some(12);
    case.check(&["3.0 b 1 3 1", "4.0 c new 4 1"], 1);
}

#[test]
fn an_index_jump_ends_the_tail() {
    let mut case = Case::after_intact(&[put("b", "1")]);
    case.entries.push((20, put("c", "1")));
    assert!(!case.check(&["3.0 b 1 3 1"], 1).confirms_end);
}

#[test]
fn without_the_users_only_root_is_certain() {
    let by = |user, request| [request, field(100, field(2, user))].concat();
    let mut case = Case::after_intact(&[by("root", put("b", "1")), by("app", put("c", "1"))]);
    case.buckets.auth = AuthOutcome::On;
    case.check(&["3.0 b 1 3 1"], 1);
}

#[test]
fn an_empty_delete_after_a_loss_is_uncertain() {
    let case = Case::after_intact(&[delete("x", ""), put("b", "1")]);
    Case { has_compacted_loss: true, ..case }.check(&[], 2);
}

#[test]
fn a_lost_tail_is_aligned_by_content() {
    let requests = [put("a", "1"), put("b", "1"), delete("a", "c"), field(1100, ""), put("a", "2")];
    let case = Case::new(&requests, &["2.0 a 1 2 1", "3.0 b 1 3 1", "4.0 a"]);
    let result = Case { consistent: Some(15), ..case }.check(&["4.1 b", "5.0 a 2 5 1"], 0);
    assert!(result.confirms_end);
}

#[test]
fn repeated_puts_are_ambiguous() {
    let case = Case::new(&[put("a", "1"), put("a", "1"), put("a", "1")], &["2.0 a 1 2 1"]);
    assert!(!Case { consistent: Some(12), ..case }.check(&[], 1).confirms_end);
}

#[test]
fn a_log_from_index_one_needs_no_records() {
    let case = Case { entries: vec![(1, vec![]), (2, put("a", "1"))], ..Case::default() };
    assert!(case.check(&["2.0 a 1 2 1"], 0).confirms_end);
}

#[test]
fn known_revisions_after_the_applied_index_are_not_repeated() {
    let requests = [conditional(&[put("b", "1")], &[]), delete("x", ""), put("c", "1")];
    let mut case = Case::after_intact(&requests);
    case.known.push("3.0 b 1 3 1");
    assert!(case.check(&["4.0 c 1 4 1"], 0).confirms_end);
    for later in ["4.0 c 1 4 1", "5.0 d 1 5 1", "6.0 e 1 6 1"] {
        case.known.push(later);
        assert!(case.check(&[], 0).confirms_end);
    }
}

#[test]
fn a_gap_is_filled_only_if_it_fits() {
    let pair = |a, b| txn(&[put(a, "1"), put(b, "1")]);
    let requests = [pair("a", "b"), put("a", "2"), pair("c", "d")];
    let mut case = Case::new(&requests, &["2.0 a 1 2 1", "4.1 d 1 4 1"]).gap(at(2, 1)..at(4, 1));
    case.buckets.auth = AuthOutcome::On;
    let result = case.check(&["2.1 b 1 2 1", "3.0 a 2 2 2", "4.0 c 1 4 1"], 0);
    assert_eq!(result.ranges[0].span, at(2, 1)..at(4, 1));

    // One of the two puts in the gap was denied.
    let requests = [put("a", "1"), put("b", "1"), put("c", "1"), put("d", "1")];
    let case = Case::new(&requests, &["2.0 a 1 2 1", "4.0 d 1 4 1"]).gap(at(2, 1)..at(4, 0));
    assert_eq!(suspected(&case.check(&[], 2).suspects[0]), "bc");
}

#[test]
fn a_gap_of_conditional_transactions_is_filled_or_names_its_keys() {
    let requests = ["a", "b", "c", "d", "e"].map(|key| conditional(&[put(key, "1")], &[]));
    let known = ["2.0 a 1 2 1", "5.0 d 1 5 1", "6.0 e 1 6 1"];
    let case = Case::new(&requests, &known).gap(at(2, 1)..at(5, 0));
    case.check(&["3.0 b 1 3 1", "4.0 c 1 4 1"], 0);
    let result = Case { has_compacted_loss: true, ..case }.check(&[], 2);
    let [suspects] = result.suspects.as_slice() else { panic!("expected one gap") };
    assert_eq!((suspects.until, suspected(suspects).as_str()), (at(5, 0), "bc"));
    assert_eq!(suspects.written_keys().collect::<Vec<_>>(), [b"b", b"c"]);
    assert!(result.confirms_end);
}

/// The keys that are named for a compacted gap from revision 100 to 199.
fn named(requests: &[Vec<u8>], known: &[&'static str]) -> String {
    let mut case = Case::new(requests, known);
    case.applied = Some((case.entries.last().unwrap().0, 900));
    case.compacted_gaps.push(at(100, 0)..at(200, 0));
    let result = case.check(&[], 0);
    assert!(result.suspects.is_empty());
    String::from_utf8(result.compacted_puts.into_keys().flatten().collect()).unwrap()
}

#[test]
fn a_compacted_gap_names_the_keys_between_the_surviving_puts() {
    let puts = |keys: &str| keys.split(' ').map(|key| put(key, "1")).collect::<Vec<_>>();
    let known = ["3.0 a 1 3 1", "9.0 b 1 9 1", "500.0 y 1 500 1", "900.0 z 1 900 1"];
    // The enclosing entries may have more keys than survived. The output drops those that it has.
    assert_eq!(named(&puts("m a b c d y n z"), &known), "abcdy");
    // The WAL starts inside the gap, and after it.
    assert_eq!(named(&puts("d y n z"), &known), "dy");
    assert_eq!(named(&puts("n"), &known), "");
    // No put follows the gap.
    assert_eq!(named(&puts("m a b c"), &known[..2]), "abc");
    // The put before the gap precedes the WAL, and is repeated later.
    assert_eq!(named(&puts("d b y z"), &known), "bdy");

    for (later, want) in [
        (vec![delete("c", "e")], "y"),
        (vec![conditional(&[delete("c", "e")], &[])], "cdy"),
        (vec![field(9, int(1, 9))], "cdy"),
        // Authentication was on, so the delete may have been denied.
        (vec![delete("c", "e"), field(1011, "")], "cdy"),
    ] {
        let gap = vec![conditional(&[put("c", "1")], &[]), leased_put("d", 9)];
        assert_eq!(named(&[gap, puts("y z"), later].concat(), &known), want);
    }
}

#[test]
fn entries_beyond_the_memory_limit_are_not_applied() {
    let large = put("c", &"x".repeat(33 << 20));
    let result =
        Case::after_intact(&[put("b", "1"), large, put("d", "1")]).check(&["3.0 b 1 3 1"], 2);
    assert!(result.confirms_end && result.suspects.is_empty());
}
