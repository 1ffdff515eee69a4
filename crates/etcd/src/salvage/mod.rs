//! Recovers what is left of a corrupt database.
//!
//! A record of the `key` bucket never changes, and its key is its revision. So any valid leaf, found
//! anywhere, holds true history, and leaves can be merged by revision:
//!
//! 1. `survey` scans the file once, and `roots` finds the roots of the last transactions.
//! 2. `tree` and `history` turn trees, unreachable leaves and fill sources into runs of records.
//! 3. `coverage` derives the missing and the filled ranges from the spans of the runs.
//! 4. `merge` reads the runs in order, and `select` removes what compaction had removed.
//! 5. `buckets` recovers the other buckets, and `age` decides whether they are as recent as the keys.
//! 6. `values` compares the values with the WAL.
//! 7. `replay` aligns the WAL with the records, and replays the entries that they lack.
//! 8. `output` writes the records, and lists the keys that may differ from the original.

mod age;
mod align;
mod buckets;
mod compacted;
mod content;
mod coverage;
mod history;
mod input;
mod merge;
mod output;
mod ranges;
mod replay;
mod report;
mod roots;
mod run;
mod select;
mod survey;
mod tree;
mod values;

pub use input::{Checksum, Input, OpenRecords, SalvageError};
pub use report::{
    AuthOutcome, BucketReport, Corruption, Doubt, LISTED_KEYS_MAX, Origin, Report, Revisions,
    UncertainKey, WalReport,
};

use crate::backend::Backend;
use crate::ids::RaftIndex;
use crate::kv::KeyValue;
use crate::replay::Wal;
use crate::restore::{self, RebuildError};
use crate::revision::{RecordKey, Revision};
use crate::status::read_record;
use buckets::Buckets;
use compacted::CompactedPuts;
use coverage::Coverage;
use history::History;
use merge::{File, Files, Merge, Merged, ValueState};
use output::{Assessor, Output, Selected};
use ranges::Position;
use rekindle_bolt::{Db, Finished, Layout};
use replay::{ReplayInput, Suspects};
use run::{Content, Run};
use select::{Bounds, Selection, select};
use std::collections::BTreeSet;
use std::io::Write;
use std::ops::Range;
use std::sync::LazyLock;
use survey::Survey;
use values::Findings;

/// A salvage that is ready to be written.
pub struct Plan<'a> {
    files: Files<'a>,
    history: History<'a>,
    analysis: Analysis,
    buckets: Buckets,
    /// Whether the source had no data, so that everything comes from the WAL.
    is_source_empty: bool,
    findings: Findings,
    suspects: Vec<Suspects>,
    compacted_puts: CompactedPuts,
    wal: Option<WalReport>,
}

/// The result of one pass over a history.
struct Analysis {
    coverage: Coverage,
    bounds: Bounds,
    selection: Selection,
}

impl Analysis {
    fn of<'m>(files: &'m Files<'m>, history: &'m History<'m>) -> Result<Self, SalvageError> {
        let History { runs, known_until, is_tree_compacted, .. } = history;
        let compact = history.compact.map_or(0, Revision::get);
        let coverage = Coverage::of(runs, &files.source.survey.index, compact, *known_until);
        let Coverage { last_unknown, .. } = coverage;
        let bounds = Bounds { compact, last_unknown, is_tree_compacted: *is_tree_compacted };
        Ok(Self { coverage, bounds, selection: select(Merge::new(files, runs), bounds)? })
    }

    /// The missing ranges at or below the compact revision.
    fn compacted_gaps(&self) -> impl Iterator<Item = Range<Position>> {
        let end = Position::after(self.bounds.compact);
        let gaps = self.coverage.missing.iter().map(move |gap| gap.start..gap.end.min(end));
        gaps.filter(|gap| !gap.is_empty())
    }

    /// The missing ranges above the compact revision.
    fn recent_gaps(&self) -> impl Iterator<Item = Range<Position>> {
        let start = Position::after(self.bounds.compact);
        let gaps = self.coverage.missing.iter().map(move |gap| gap.start.max(start)..gap.end);
        gaps.filter(|gap| !gap.is_empty())
    }
}

/// Finds out what can be recovered from `source`, the fill sources and the member's WAL.
///
/// # Errors
/// Any [`SalvageError`] but [`SalvageError::Write`].
pub fn plan<'a>(
    source: Input<'a>,
    fills: &[Input<'a>],
    wal: Option<Wal<'a>>,
) -> Result<Plan<'a>, SalvageError> {
    let is_source_empty = fills.is_empty() && is_empty(source.file);
    let survey = Survey::of(if is_source_empty { &*NEW_DATABASE } else { source.file })?;
    if survey.index.leaves.is_empty() && survey.roots.list.is_empty() {
        return Err(SalvageError::NothingFound);
    }
    let mut buckets = Buckets::read(&survey.pages, &survey.roots)?;
    let mut files = Files { source: File { survey, checksum: source.checksum }, fills: Vec::new() };
    let mut fill_buckets = Vec::new();
    for (index, fill) in fills.iter().enumerate() {
        let failed = |error: SalvageError| SalvageError::Fill { index, cause: error.into() };
        let survey = Survey::of(fill.file).map_err(failed)?;
        let theirs = Buckets::read(&survey.pages, &survey.roots).map_err(failed)?;
        buckets.fill_from(&theirs, index);
        fill_buckets.push((index, theirs));
        files.fills.push(File { survey, checksum: fill.checksum });
    }
    let mut history = History::of(&files, fills, &BTreeSet::new())?;
    let mut analysis = Analysis::of(&files, &history)?;
    if !analysis.selection.outdated.is_empty() {
        history = History::of(&files, fills, &analysis.selection.outdated)?;
        analysis = Analysis::of(&files, &history)?;
    }
    let index = files.source.survey.roots.list.first().and_then(|root| root.consistent_index);
    if !history.last_revisions.is_root_recent(index, wal)? {
        fill_buckets.retain(|(index, _)| history.last_revisions.is_fill_recent(*index));
        buckets.mark_outdated(&fill_buckets);
    }
    buckets.finish();
    let mut plan = Plan {
        files,
        history,
        analysis,
        buckets,
        is_source_empty,
        findings: Findings::new(),
        suspects: Vec::new(),
        compacted_puts: CompactedPuts::new(),
        wal: None,
    };
    if let Some(wal) = wal {
        let index = index.unwrap_or_default().0;
        plan.findings = values::compare(&wal, index, &|visit| plan.visit_records(visit))?;
        plan.replay(&wal)?;
    }
    Ok(plan)
}

/// The database of a member that has not applied any entry.
static NEW_DATABASE: LazyLock<Vec<u8>> =
    LazyLock::new(|| Buckets::default().frame(None).unwrap_or_default());

/// Whether `file` has no data, not even in pages that its tree does not reach.
fn is_empty(file: &dyn rekindle_bolt::ReadAt) -> bool {
    Backend::open(file).is_err_and(|error| error.is_empty_database())
        && !Survey::of(file).is_ok_and(|survey| !survey.index.leaves.is_empty())
}

/// Recovers every bucket of `file` but `key`, as a database without keys.
///
/// # Errors
/// [`SalvageError`] if the file has no readable pages.
pub fn recover_frame(file: &dyn rekindle_bolt::ReadAt) -> Result<Vec<u8>, SalvageError> {
    let survey = Survey::of(file)?;
    let mut buckets = Buckets::read(&survey.pages, &survey.roots)?;
    buckets.finish();
    buckets.frame(None)
}

impl Plan<'_> {
    fn selected(&self) -> Selected<'_> {
        let merge = Merge::new(&self.files, &self.history.runs);
        Selected::new(merge, &self.analysis.selection, &self.findings)
    }

    /// Passes each record of the output to `visit`, ascending.
    fn visit_records(
        &self,
        visit: &mut dyn FnMut(&Merged<'_>, RecordKey, &KeyValue<'_>),
    ) -> Result<(), SalvageError> {
        let mut records = self.selected();
        while let Some((record, _)) = records.next()? {
            let (key, kv) = read_record(record.pair).map_err(|_| SalvageError::Changed)?;
            visit(&record, key, &kv);
        }
        Ok(())
    }

    fn replay(&mut self, wal: &Wal<'_>) -> Result<(), SalvageError> {
        let Analysis { coverage, bounds, selection } = &self.analysis;
        let gaps: Vec<_> =
            self.analysis.recent_gaps().filter(|it| it.start < coverage.end).collect();
        let compacted_gaps: Vec<_> = self.analysis.compacted_gaps().collect();
        let newest_root = self.files.source.survey.roots.list.first();
        let input = ReplayInput {
            gaps: &gaps,
            compacted_gaps: &compacted_gaps,
            has_compacted_loss: selection.has_uncertain
                || !selection.disputed.is_empty()
                || !compacted_gaps.is_empty(),
            end: coverage.end,
            compact: bounds.compact,
            applied: self.history.applied,
            consistent_index: newest_root.and_then(|root| root.consistent_index),
            buckets: &self.buckets,
        };
        let visit_records = |visit: &mut dyn FnMut(RecordKey, &KeyValue<'_>, bool)| {
            self.visit_records(&mut |record, key, kv| {
                visit(key, kv, record.value == ValueState::Corrupt);
            })
        };
        let replay = replay::replay(wal, &input, &visit_records)?;
        replay.changes.into_iter().for_each(|change| self.buckets.apply(change));
        if replay.may_enable_auth {
            self.buckets.doubt_disabled_auth();
        }
        self.history.is_end_certain =
            replay.confirms_end || (self.history.is_end_certain && !wal.is_corrupt);
        (self.suspects, self.wal) = (replay.suspects, Some(replay.report));
        self.compacted_puts = replay.compacted_puts;
        if !replay.ranges.is_empty() {
            let runs = replay.ranges.into_iter().map(|range| Run {
                origin: Origin::Wal,
                complete_from: range.span.start,
                span: range.span,
                live_at: 0,
                content: Content::Pairs(range.records),
            });
            self.history.add(runs.collect());
            self.analysis = Analysis::of(&self.files, &self.history)?;
        }
        Ok(())
    }

    /// Whether a loss is already known. [`Report::has_loss`] has the final answer.
    pub fn has_loss(&self) -> bool {
        Report { has_unexplained_checksum: false, ..self.preliminary_report() }.has_loss()
            || self.analysis.selection.has_uncertain
    }

    /// The consistent index in the source's newest readable root.
    pub fn consistent_index(&self) -> Option<RaftIndex> {
        self.files.source.survey.roots.list.first()?.consistent_index
    }

    /// The page size of the source, in bytes.
    pub fn page_size(&self) -> usize {
        self.files.source.survey.pages.page_size()
    }

    /// The report without the parts that need a pass over the records.
    fn preliminary_report(&self) -> Report {
        let File { survey: Survey { pages, roots, .. }, checksum } = &self.files.source;
        let high_water = pages.metas().first().map_or(0, |meta| meta.high_water.0);
        Report {
            revision: self.history.compact.unwrap_or_default().max(Revision::FIRST),
            compact_revision: self.history.compact.max(self.buckets.scheduled_compaction),
            corruption: Corruption {
                meta_pages: 2 - pages.metas().len(),
                is_root_lost: roots.is_root_lost,
                tree_pages: self.history.holes,
                truncated_pages: high_water.saturating_sub(pages.count()),
            },
            is_source_empty: self.is_source_empty,
            filled: self.analysis.coverage.filled.clone(),
            missing: self.analysis.coverage.missing_revisions(),
            is_end_uncertain: !self.history.is_end_certain,
            has_unexplained_checksum: *checksum == Checksum::Invalid,
            buckets: self.buckets.reports.clone(),
            auth: self.buckets.auth,
            may_open_access: self.buckets.may_open_access(),
            wal: self.wal.clone(),
            ..Report::default()
        }
    }

    /// Writes the recovered database into `out`.
    ///
    /// # Errors
    /// After an error, the output must be discarded. [`SalvageError::NoKeys`] if it has no key.
    pub fn write<W: Write>(
        &self,
        layout: Layout,
        out: W,
    ) -> Result<(Finished<W>, Report), SalvageError> {
        let Analysis { coverage, bounds, selection } = &self.analysis;
        let is_explained = |gap: &Range<Position>| {
            let until = if gap.start >= coverage.end { Position::END } else { gap.end };
            self.suspects.iter().any(|suspects| suspects.until == until)
        };
        let unexplained = self.analysis.recent_gaps().filter(|gap| !is_explained(gap)).last();
        let outdated_before = unexplained.map_or_else(Position::default, |gap| gap.end);
        let report = self.preliminary_report();
        let assessor = Assessor::new(
            selection,
            *bounds,
            &self.suspects,
            &self.compacted_puts,
            outdated_before,
            report,
        );
        let mut output = Output { records: self.selected(), assessor };
        // In an intact database, keys may have been detached from their leases on purpose.
        let leased_from = match self.buckets.are_leases_complete {
            true => Revision::new(self.history.tree_end.revision),
            false => Some(Revision::FIRST),
        };
        let db = Db::open(self.buckets.frame(self.history.compact)?)?;
        let source = restore::Source { records: Some(&mut output), leased_from, ..(&db).into() };
        let written = restore::copy(source, None, layout, out).map_err(|error| match error {
            RebuildError::Records(cause) => match cause.downcast::<SalvageError>() {
                Ok(error) => *error,
                Err(cause) => RebuildError::Records(cause).into(),
            },
            error => error.into(),
        })?;
        let (records, unknown_leases) = (written.records, written.unknown_leases);
        let report = Report { records, unknown_leases, ..output.assessor.finish() };
        if report.keys == 0 {
            return Err(SalvageError::NoKeys);
        }
        Ok((written.file, report))
    }
}
