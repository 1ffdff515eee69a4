//! Bugs that other tools have shipped or that this design risks, as source patches, each with the
//! tests that must detect it.

/// A source patch that introduces a bug.
pub struct Bug {
    /// The faulty behaviour.
    pub name: &'static str,
    /// The file to patch.
    pub file: &'static str,
    /// The correct code, which must occur exactly once in the file.
    pub right: &'static str,
    /// The faulty code that replaces it.
    pub wrong: &'static str,
    /// Arguments for `cargo test`, which apply to the workspace unless they name a package. At least
    /// one selected test must fail.
    pub tests: &'static [&'static str],
}

const WATCHING: &str = "crates/capture/src/machine/watching.rs";
const BASES: &str = "crates/capture/src/machine/bases.rs";
const CAPTURE: &[&str] = &["--test", "machine"];
const DATADIR: &[&str] = &["--test", "crash"];
const LOG: &[&str] = &["--test", "archive", "--", "log::"];
/// Names the package, because `--lib` alone would rebuild the unit tests of every dependent crate.
const ARCHIVE_UNIT: &[&str] = &["--package", "rekindle-archive", "--lib"];

pub const BUGS: &[Bug] = &[
    Bug {
        name: "a restored data directory is not synced before it is swapped in",
        file: "crates/datadir/src/restore.rs",
        right: "            sync_tree(disk, &made.path)?;\n",
        wrong: "",
        tests: DATADIR,
    },
    Bug {
        name: "archive writes are not synced",
        file: "crates/archive/src/store/mod.rs",
        right: "        Self::in_directory(path, Durability::Synced)",
        wrong: "        Self::in_directory(path, Durability::Cached)",
        tests: ARCHIVE_UNIT,
    },
    Bug {
        name: "a progress notification ahead of the received revisions counts as caught up",
        file: WATCHING,
        right: "            Ordering::Greater => self.on_skipped_revisions(head.later(1).unwrap_or(head)),\n            Ordering::Equal =>",
        wrong: "            Ordering::Greater | Ordering::Equal =>",
        tests: CAPTURE,
    },
    Bug {
        name: "the changes of one revision are processed separately",
        file: WATCHING,
        right: "        for changes in events.chunk_by(|one, next| revision_of(one) == revision_of(next)) {",
        wrong: "        for changes in events.chunk_by(|_, _| false) {",
        tests: CAPTURE,
    },
    Bug {
        name: "a skipped revision goes unnoticed",
        file: WATCHING,
        right: "if revision > builder.next() {",
        wrong: "if revision > builder.next() && revision.get() % 2 == 0 {",
        tests: CAPTURE,
    },
    Bug {
        name: "a replayed revision is recorded twice",
        file: WATCHING,
        right: "if revision < builder.next() {",
        wrong: "if false {",
        tests: CAPTURE,
    },
    Bug {
        name: "a base backup from a stale snapshot marks the archive as trusted",
        file: BASES,
        right: "        if !stale {\n            self.actions.push_back(Action::Mark { archive });",
        wrong: "        self.actions.push_back(Action::Mark { archive });\n        if !stale {",
        tests: CAPTURE,
    },
    Bug {
        name: "a slow base backup delays those of other archives",
        file: BASES,
        right: "        if job.waiting.is_empty() {",
        wrong: "        if job.waiting.is_empty() && self.archives.iter().all(|it| it.base.running.is_none()) {",
        tests: CAPTURE,
    },
    Bug {
        name: "capture continues the timeline of a restored cluster with the same IDs",
        file: WATCHING,
        right: "            && (tail.contradicts(witness) || newest < tail.revision())",
        wrong: "            && tail.contradicts(witness)",
        tests: CAPTURE,
    },
    Bug {
        name: "a new timeline keeps the previous timeline's journal",
        file: "crates/capture/src/machine/timeline.rs",
        right: "        self.end_watch(Duration::ZERO);\n        self.actions.push_back(Action::ClearJournal);\n",
        wrong: "        self.end_watch(Duration::ZERO);\n",
        tests: CAPTURE,
    },
    Bug {
        name: "an archive stays trusted after another host has written to it",
        file: "crates/capture/src/machine/archives.rs",
        right: "            it.log.is_trusted &= !overtaken;\n",
        wrong: "",
        tests: CAPTURE,
    },
    Bug {
        name: "a segment is acknowledged without checking the writer's claim",
        file: "crates/archive/src/log/writer.rs",
        right: "        self.tenure.check_next_claim()?;\n        self.unconfirmed = None;",
        wrong: "        self.unconfirmed = None;",
        tests: LOG,
    },
    Bug {
        name: "a segment is written twice after a lost response",
        file: "crates/archive/src/log/writer.rs",
        right: "Some((_, created)) if self.tenure.exists(&created.name)? => created,",
        wrong: "Some((_, created)) if self.tenure.exists(&created.name)? && false => created,",
        tests: LOG,
    },
    Bug {
        name: "writes go to a directory that has replaced an unmounted archive",
        file: "crates/archive/src/store/root.rs",
        right: "        if found.is_some() && found == *known {",
        wrong: "        if found.is_some() {",
        tests: LOG,
    },
    Bug {
        name: "a merged segment keeps records that were erased during the merge",
        file: "crates/archive/src/log/merge.rs",
        right: "if let Some(object) = self.tenure.first_missing(&merge.names)? {",
        wrong: "if let Some(object) = self.tenure.first_missing(&merge.names)?.filter(|_| false) {",
        tests: LOG,
    },
    Bug {
        name: "a stalled merge removes its segment although a prune has deleted the sources",
        file: "crates/archive/src/log/merge.rs",
        right: "if !self.is_covered_without_merge(merge)? {",
        wrong: "if false {",
        tests: LOG,
    },
    Bug {
        name: "a merge uses the local journal for segments that another host wrote",
        file: "crates/archive/src/log/merge.rs",
        right: "if merge.epoch != self.tenure.epoch {",
        wrong: "if false {",
        tests: LOG,
    },
    Bug {
        name: "a base backup refers to another host's change log without comparing it",
        file: "crates/archive/src/write/log_reuse.rs",
        right: "        log.timeline == timeline && tail.iter().all(is_fed)",
        wrong: "        log.timeline == timeline && (tail.iter().all(is_fed) || true)",
        tests: LOG,
    },
    Bug {
        name: "a rolled-back cluster continues its timeline",
        file: "crates/archive/src/write/log_reuse.rs",
        right: "(TailState::Readable(range), followed || end <= to, stays),",
        wrong: "(TailState::Readable(range), true, stays),",
        tests: LOG,
    },
    Bug {
        name: "two concurrent first backups start two timelines",
        file: "crates/archive/src/write/mod.rs",
        right: "= (request.expects_first, &choice) {",
        wrong: "= (false, &choice) {",
        tests: LOG,
    },
    Bug {
        name: "a base backup is published although a prune has deleted its shared data",
        file: "crates/archive/src/write/mod.rs",
        right: "        self.withdraw_if_invalidated(&name)?;\n",
        wrong: "",
        tests: &["--test", "archive", "--", "interleaved::", "second_bases::"],
    },
    Bug {
        name: "a base backup is published after its time limit",
        file: "crates/archive/src/write/mod.rs",
        right: "if now.0.saturating_sub(self.started_at.0) > TIME_LIMIT_MS {",
        wrong: "if false {",
        tests: &["--test", "archive", "--", "interleaved::", "second_bases::", "prune::"],
    },
    Bug {
        name: "a prune ends the grace period by one clock alone",
        file: "crates/archive/src/prune/state.rs",
        right: "            age(now, own).min(age(store_now, stores)).max(0) >= grace",
        wrong: "            age(now, own).max(age(store_now, stores)).max(0) >= grace",
        tests: &["--test", "archive", "--", "interleaved::", "prune::"],
    },
    Bug {
        name: "a prune deletes data that a concurrent base backup needs",
        file: "crates/archive/src/prune/mod.rs",
        right: "        let before: BTreeSet<_> = before.union(&needed).cloned().collect();",
        wrong: "        let before: BTreeSet<_> = before.clone();",
        tests: &["--test", "archive", "--", "interleaved::", "prune::"],
    },
    Bug {
        name: "an old journal is uploaded although it may hold erased records",
        file: "crates/archive/src/log/backlog.rs",
        right: "        Ok(!has_erased)",
        wrong: "        Ok(!has_erased || true)",
        tests: LOG,
    },
    Bug {
        name: "a gap between segments is ignored",
        file: "crates/archive/src/plan/cover.rs",
        right: "        (_, Some(missing)) => Err(missing),",
        wrong: "        (pieces, Some(_)) => Ok(pieces),",
        tests: ARCHIVE_UNIT,
    },
    Bug {
        name: "a clock that goes backwards makes a time select too late a revision",
        file: "crates/archive/src/log/segment_builder.rs",
        right: "            Some((marked, before)) if at <= *before => {",
        wrong: "            Some((marked, before)) if at == *before => {",
        tests: ARCHIVE_UNIT,
    },
    Bug {
        name: "a slice of a large segment is returned without verifying its digests",
        file: "crates/archive/src/catalog/index/mod.rs",
        right: "checked.map(|()| stored)",
        wrong: "checked.or(Ok(())).map(|()| stored)",
        tests: LOG,
    },
    Bug {
        name: "a signed segment is accepted from its index alone",
        file: "crates/archive/src/catalog/index/mod.rs",
        right: "if header.flags & FLAG_SIGNED != 0 {",
        wrong: "if false {",
        tests: LOG,
    },
    Bug {
        name: "a partly read large segment counts as verified",
        file: "crates/archive/src/verify/reading.rs",
        right: "self.is_verified |= !is_large(self.bytes);",
        wrong: "self.is_verified = true;",
        tests: LOG,
    },
    Bug {
        name: "a revision bump is mistaken for a gap",
        file: "crates/archive/src/write/timeline.rs",
        right: "most.is_some() && snapshot",
        wrong: "false && snapshot",
        tests: &["--test", "real", "restore_with_same_ids_starts_timeline"],
    },
    Bug {
        name: "capture switches to whichever cluster responds",
        file: "crates/capture/src/driver/cluster_choice.rs",
        right: "self.own.is_empty() || self.own.contains(endpoint)",
        wrong: "true",
        tests: &["--test", "real", "does_not_take_over"],
    },
    Bug {
        name: "the watch's start revision is recorded although its deletes may be compacted",
        file: WATCHING,
        right: "self.continuity.tail.as_ref().map_or(from, Tail::revision).later(1);",
        wrong: "self.continuity.tail.as_ref().map_or(Some(from), |it| it.revision().later(1));",
        tests: &["--test", "real", "partial_transaction_is_not_logged"],
    },
    Bug {
        name: "the watch stays open during shutdown",
        file: "crates/capture/src/machine/shutdown.rs",
        right: "if self.bases.job.is_none() && !matches!(self.watch.state, WatchState::Due { .. }) {",
        wrong: "if false {",
        tests: CAPTURE,
    },
    Bug {
        name: "an idle watch is probed only once per flush interval",
        file: WATCHING,
        right: "last_message + IDLE_PROGRESS_INTERVAL.min(flush)",
        wrong: "last_message + IDLE_PROGRESS_INTERVAL.max(flush)",
        tests: CAPTURE,
    },
    Bug {
        name: "a host that takes over does not compare the change log",
        file: "crates/archive/src/write/mod.rs",
        right: "if !followed || request.journal.is_some() {",
        wrong: "if !followed {",
        tests: LOG,
    },
    Bug {
        name: "a flush between two listings is reported as data loss",
        file: "crates/archive/src/catalog/verified.rs",
        right: "if in_log.is_some() {",
        wrong: "if false {",
        tests: LOG,
    },
    Bug {
        name: "a snapshot is compared with a newer base backup",
        file: "crates/archive/src/write/last_base.rs",
        right: "if facts.ended_at >= request.origin.state_at && facts.last > revision {",
        wrong: "if false {",
        tests: LOG,
    },
    Bug {
        name: "a superseded writer's timestamps hide those of its successor",
        file: "crates/archive/src/read/times.rs",
        right: "followed.chunk_by(|one, next| one.epoch == next.epoch)",
        wrong: "followed.chunk_by(|_, _| true)",
        tests: LOG,
    },
    Bug {
        name: "a host that cannot be asked counts as gone",
        file: "crates/recovery/src/engine/survey/mod.rs",
        right: "map_or(are_named_gone, is_accounted_for)",
        wrong: "map_or(are_named_gone, |member| is_accounted_for(member) || member.id > 0)",
        tests: &["--test", "real", "a_host_that_cannot_be_asked_does_not_count_as_lost"],
    },
    Bug {
        name: "the archive is read only after etcd has been stopped",
        file: "crates/recovery/src/engine/survey/mod.rs",
        right: "&& !self.prepares(goal)",
        wrong: "&& self.prepares(goal)",
        tests: &["--test", "real", "unreadable_archive_fails_before_etcd_is_stopped"],
    },
];
