//! Bugs that others have shipped, or that we were afraid of, as changes of our code; and the tests that have to find them.

/// A bug.
pub struct Bug {
    /// What would be wrong.
    pub name: &'static str,
    /// The file.
    pub file: &'static str,
    /// What is there: once, and nowhere else in the file.
    pub right: &'static str,
    /// What takes its place.
    pub wrong: &'static str,
    /// What `cargo test --workspace` is told: tests of which one has to fail.
    pub tests: &'static [&'static str],
}

const MACHINE: &str = "crates/agent/src/capture/machine.rs";
const BASES: &str = "crates/agent/src/capture/machine/bases.rs";
const FOLLOWED: &[&str] = &["--test", "machine", "--test", "simulated"];
const DATADIR: &[&str] = &["--test", "crash"];
const LOG: &[&str] = &["--test", "log"];

pub const BUGS: &[Bug] = &[
    Bug {
        name: "what was restored is not made durable before it takes its place",
        file: "crates/datadir/src/restore.rs",
        right: "            sync_tree(disk, &made.path)?;\n",
        wrong: "",
        tests: DATADIR,
    },
    Bug {
        name: "what is written into an archive is not synced",
        file: "crates/archive/src/store/mod.rs",
        right: "        Self::in_directory(path, true)",
        wrong: "        Self::in_directory(path, false)",
        tests: &["--test", "log", "--test", "tail", "--lib"],
    },
    Bug {
        name: "a checkpoint is taken from a header's revision, which may be ahead of what has come",
        file: MACHINE,
        right: "            Ordering::Greater => self.lose(head.later(1).unwrap_or(head)),\n            Ordering::Equal =>",
        wrong: "            Ordering::Greater | Ordering::Equal =>",
        tests: FOLLOWED,
    },
    Bug {
        name: "a revision is split over two cuts: one is made of what has come of it",
        file: MACHINE,
        right: "        for changes in events.chunk_by(|one, next| revision_of(one) == revision_of(next)) {",
        wrong: "        for changes in events.chunk_by(|_, _| false) {",
        tests: FOLLOWED,
    },
    Bug {
        name: "a revision that did not come is passed over",
        file: MACHINE,
        right: "            if revision > cutter.next() {\n                let first = cutter.next();",
        wrong: "            if revision > cutter.next() && revision.get() % 2 == 0 {\n                let first = cutter.next();",
        tests: FOLLOWED,
    },
    Bug {
        name: "what was said before is taken twice",
        file: MACHINE,
        right: "            if revision < cutter.next() {",
        wrong: "            if false {",
        tests: FOLLOWED,
    },
    Bug {
        name: "a base counts as proof though its snapshot may be of before what is followed",
        file: BASES,
        right: "        if !stale {\n            self.actions.push_back(Action::Mark { archive });",
        wrong: "        self.actions.push_back(Action::Mark { archive });\n        if !stale {",
        tests: FOLLOWED,
    },
    Bug {
        name: "an archive whose base takes long keeps the others from theirs",
        file: BASES,
        right: "        if job.waiting.is_empty() {",
        wrong: "        if job.waiting.is_empty() && self.archives.iter().all(|it| it.making.is_none()) {",
        tests: FOLLOWED,
    },
    Bug {
        name: "a restored cluster with the same ids is followed on",
        file: MACHINE,
        right: "            && (tail.contradicts(witness) || newest < tail.revision())",
        wrong: "            && tail.contradicts(witness)",
        tests: FOLLOWED,
    },
    Bug {
        name: "another history keeps the journal of the one before",
        file: MACHINE,
        right: "        self.end_watch(Duration::ZERO);\n        self.actions.push_back(Action::ClearJournal);\n        // Until",
        wrong: "        self.end_watch(Duration::ZERO);\n        // Until",
        tests: FOLLOWED,
    },
    Bug {
        name: "an archive into which another host has written since is trusted as before",
        file: MACHINE,
        right: "it.trusted && !overtaken);",
        wrong: "it.trusted);",
        tests: FOLLOWED,
    },
    Bug {
        name: "a segment is acknowledged before the claim is looked at",
        file: "crates/archive/src/log/writer.rs",
        right: "        self.created = Some((own, written.clone()));\n        self.check_turn()?;",
        wrong: "        self.created = Some((own, written.clone()));",
        tests: LOG,
    },
    Bug {
        name: "a lost answer has a segment written twice",
        file: "crates/archive/src/log/writer.rs",
        right: "            Some((_, created)) if self.turn.is_there(&created.name)? => created,",
        wrong: "            Some((_, created)) if self.turn.is_there(&created.name)? && false => created,",
        tests: LOG,
    },
    Bug {
        name: "a directory that has the name of an archive that is away takes what is written",
        file: "crates/archive/src/store/root.rs",
        right: "        if found.is_some() && found == *known {",
        wrong: "        if found.is_some() {",
        tests: LOG,
    },
    Bug {
        name: "a merged segment takes in what was erased meanwhile",
        file: "crates/archive/src/log/merge.rs",
        right: "        if let Some(object) = self.turn.gone(&merge.names)? {",
        wrong: "        if let Some(object) = self.turn.gone(&merge.names)?.filter(|_| false) {",
        tests: LOG,
    },
    Bug {
        name: "a merge that was frozen takes back what a prune has left in the place of all else",
        file: "crates/archive/src/log/merge.rs",
        right: "            if !self.has_others(merge)? {",
        wrong: "            if false {",
        tests: &["--test", "interleaved"],
    },
    Bug {
        name: "a segment is merged from a journal that has another host's place of it",
        file: "crates/archive/src/log/merge.rs",
        right: "        if merge.epoch != self.turn.epoch {",
        wrong: "        if false {",
        tests: LOG,
    },
    Bug {
        name: "a base names log that another host has written and nobody has compared",
        file: "crates/archive/src/write/behind.rs",
        right: "        log.timeline == timeline && behind.iter().all(is_fed)",
        wrong: "        log.timeline == timeline && (behind.iter().all(is_fed) || true)",
        tests: LOG,
    },
    Bug {
        name: "a cluster that went back goes on in its history",
        file: "crates/archive/src/write/behind.rs",
        right: "        Some(range) => (Behind::Known(range), followed || end <= to, stays),",
        wrong: "        Some(range) => (Behind::Known(range), true, stays),",
        tests: LOG,
    },
    Bug {
        name: "two that begin at once begin two histories",
        file: "crates/archive/src/write/mod.rs",
        right: "    if let (true, Choice::GoesOn(timeline)) = (request.first, &choice) {",
        wrong: "    if let (true, Choice::GoesOn(timeline)) = (false, &choice) {",
        tests: LOG,
    },
    Bug {
        name: "a base is published though a prune has taken of what it shares",
        file: "crates/archive/src/write/mod.rs",
        right: "        self.still_there(&name)?;\n",
        wrong: "",
        tests: &["--test", "interleaved", "--test", "second_bases"],
    },
    Bug {
        name: "a base is published however long it took",
        file: "crates/archive/src/write/mod.rs",
        right: "        if now.0.saturating_sub(self.began.0) > TIME_MAX {",
        wrong: "        if false {",
        tests: &["--test", "interleaved", "--test", "second_bases", "--test", "prune"],
    },
    Bug {
        name: "a prune takes by its own clock alone",
        file: "crates/archive/src/prune.rs",
        right: "            age(now, own).min(age(store_now, stores)).max(0) >= grace",
        wrong: "            age(now, own).max(age(store_now, stores)).max(0) >= grace",
        tests: &["--test", "interleaved", "--test", "prune"],
    },
    Bug {
        name: "a prune takes what a base needs that came while it looked",
        file: "crates/archive/src/prune.rs",
        right: "        let before: BTreeSet<_> = before.union(&needed).cloned().collect();",
        wrong: "        let before: BTreeSet<_> = before.clone();",
        tests: &["--test", "interleaved", "--test", "prune"],
    },
    Bug {
        name: "a journal of a day ago is gone on from, with what was erased since",
        file: "crates/archive/src/log/journal.rs",
        right: "        if journal.newest().is_none_or(|kept| kept.is_old(now)) {",
        wrong: "        if journal.newest().is_none() {",
        tests: LOG,
    },
    Bug {
        name: "a part of the log is passed over where no segment has it",
        file: "crates/archive/src/plan/cover.rs",
        right: "        (_, Some(missing)) => Err(missing),",
        wrong: "        (pieces, Some(_)) => Ok(pieces),",
        tests: &["--test", "log", "--test", "tail", "--lib"],
    },
    Bug {
        name: "a clock that goes back is followed, so that a second names a later revision than it should",
        file: "crates/archive/src/log/cut.rs",
        right: "            Some((marked, before)) if at <= *before => {",
        wrong: "            Some((marked, before)) if at == *before => {",
        tests: &["--test", "log", "--test", "tail", "--lib"],
    },
    Bug {
        name: "a slice of a large segment is handed out without a look at its digests",
        file: "crates/archive/src/index/mod.rs",
        right: "checked.map(|()| stored)",
        wrong: "checked.or(Ok(())).map(|()| stored)",
        tests: LOG,
    },
    Bug {
        name: "a signed segment is believed by its index alone",
        file: "crates/archive/src/index/mod.rs",
        right: "if header.flags & FLAG_SIGNED != 0 {",
        wrong: "if false {",
        tests: LOG,
    },
    Bug {
        name: "a large segment passes for verified where a base has read some of it",
        file: "crates/archive/src/verify/reading.rs",
        right: "self.is_compared |= !is_large(self.bytes);",
        wrong: "self.is_compared = true;",
        tests: LOG,
    },
    Bug {
        name: "a raised revision is taken for a gap",
        file: "crates/archive/src/write/timeline.rs",
        right: "most.is_some() && snapshot",
        wrong: "false && snapshot",
        tests: &["--test", "real_capture", "under_the_same_ids"],
    },
    Bug {
        name: "whichever cluster answers is followed",
        file: "crates/agent/src/capture/roster.rs",
        right: "self.own.is_empty() || self.own.contains(endpoint)",
        wrong: "true",
        tests: &["--test", "real_capture", "does_not_take_over"],
    },
    Bug {
        name: "the revision that a watch begins at is taken, though its deletes may be gone",
        file: MACHINE,
        right: "self.tail.as_ref().map_or(from, Tail::revision).later(1);",
        wrong: "self.tail.as_ref().map_or(Some(from), |it| it.revision().later(1));",
        tests: &["--test", "real_capture", "half_a_transaction"],
    },
    Bug {
        name: "a capture that is to end goes on watching",
        file: MACHINE,
        right: "if self.job.is_none() && !matches!(self.watch, Watch::Due { .. }) {",
        wrong: "if false {",
        tests: FOLLOWED,
    },
    Bug {
        name: "a quiet watch is asked only once a flush interval",
        file: MACHINE,
        right: "*heard + QUIET.min(flush)",
        wrong: "*heard + QUIET.max(flush)",
        tests: FOLLOWED,
    },
    Bug {
        name: "whoever takes over compares nothing of the log",
        file: "crates/archive/src/write/mod.rs",
        right: "if !followed || request.log.is_some() {",
        wrong: "if !followed {",
        tests: LOG,
    },
    Bug {
        name: "a flush between two listings is taken for a loss",
        file: "crates/archive/src/verified.rs",
        right: "if in_log.is_some() {",
        wrong: "if false {",
        tests: LOG,
    },
];
