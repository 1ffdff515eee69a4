//! Derives the status of restore points from the observed state of the objects that they need.

use crate::archive::BaseEntry;
use rekindle_etcd::Revision;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::Arc;

/// The depth to which a restore point is verified.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Level {
    /// Every required object exists and has the expected size.
    Listed,
    /// Every byte of the required objects matches its digest.
    Read,
    /// The records produce the same HashKV as the original snapshot.
    Proven,
}

/// The category of a finding, most severe first. The `Display` text appears in JSON output and must
/// not change.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Word {
    /// The object is missing or corrupt.
    Lost,
    /// A member reported a HashKV that differs from the archived data.
    Contradicts,
    /// Another segment or base backup holds different records for the same revisions.
    Forked,
    /// The store failed to return the object. A retry may succeed.
    Delayed,
    /// No base backup refers to this recent object yet: a save is running or was interrupted.
    Uploading,
    /// No base backup refers to the object.
    Orphan,
}

impl fmt::Display for Word {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Lost => "LOST",
            Self::Contradicts => "CONTRADICTS",
            Self::Forked => "FORKED",
            Self::Delayed => "DELAYED",
            Self::Uploading => "UPLOADING",
            Self::Orphan => "ORPHAN",
        })
    }
}

/// A problem or anomaly found by verification.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Finding {
    /// The category of the finding.
    pub word: Word,
    /// The name of the affected object or base backup.
    pub object: String,
    /// A human-readable description of the finding.
    pub reason: String,
    /// The first and last revision in the object, if known from its name or from a base backup.
    pub revisions: Option<(Revision, Revision)>,
    /// The names of the base backups that cannot be restored without the object.
    pub takes: Vec<String>,
    /// Whether the object is an intact base backup whose required log range, `revisions`, is
    /// missing.
    pub is_gap: bool,
}

/// A restore point and its verification result.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Point {
    /// The restore point's base backup.
    pub entry: BaseEntry,
    /// The level that the restore point passed, or `None` if it cannot currently be restored.
    pub level: Option<Level>,
}

/// The result of a verification.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Verdict {
    /// The restore points that were verified, oldest first.
    pub points: Vec<Point>,
    /// The number of member hashes that match the archived data.
    pub witnesses: usize,
    /// The names of the base backups that a member hash contradicts. They match their snapshots,
    /// but may not match the cluster.
    pub contradicted: BTreeSet<String>,
    /// Base backups that could not be compared with the rest of their timeline, by object name, with the reason.
    pub not_compared: BTreeMap<String, String>,
    /// All findings, most severe first.
    pub findings: Vec<Finding>,
}

impl Verdict {
    /// Sorts the findings, most severe first.
    pub(crate) fn sort(&mut self) {
        self.findings.sort_by(|one, other| {
            (one.word, &one.object, &one.reason).cmp(&(other.word, &other.object, &other.reason))
        });
    }

    /// Whether any finding has this category.
    #[must_use]
    pub fn has(&self, word: Word) -> bool {
        self.findings.iter().any(|found| found.word == word)
    }
}

/// The observed state of an object.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Sight {
    Good,
    /// The object is missing or corrupt, for this reason.
    Bad(String),
    /// The store failed to return the object, for this reason.
    Withheld(String),
    /// No base backup needs the object, but a running save may. After the grace period it is `Old`.
    Young,
    Old,
}

/// The observed state of a restore point.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Seen {
    pub entry: BaseEntry,
    /// The names of the objects that the restore point needs, other than the base backup itself.
    pub needs: Vec<Arc<str>>,
    /// A problem that the restore point has even if all those objects are intact.
    pub trouble: Option<Trouble>,
}

/// A problem of a restore point as a whole, rather than of one object.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Trouble {
    pub word: Word,
    pub reason: String,
    /// The log range that is incomplete, if that is the problem.
    pub revisions: Option<(Revision, Revision)>,
}

/// All observations of a verification.
#[derive(Clone, Debug, Default)]
pub(crate) struct Observed {
    pub points: Vec<Seen>,
    /// The state of each object, by name.
    pub objects: BTreeMap<Arc<str>, Sight>,
    /// The names of the base backups whose headers cannot be read.
    pub headless: BTreeSet<Arc<str>>,
    /// The revision range of each object, if known.
    pub revisions: BTreeMap<Arc<str>, (Revision, Revision)>,
    /// The names of the objects marked for deletion.
    pub marked: BTreeSet<String>,
}

impl Observed {
    /// The names of the base backups that cannot be restored without this object.
    fn needing(&self, name: &Arc<str>) -> Vec<String> {
        let needs = |point: &&Seen| *point.entry.name == **name || point.needs.contains(name);
        let headless = self.headless.get(name).into_iter().map(ToString::to_string);
        let needing = self.points.iter().filter(needs).map(|point| point.entry.name.clone());
        headless.chain(needing).collect()
    }

    /// Whether an object is marked for deletion and no base backup needs it, so that its loss is
    /// harmless.
    pub(crate) fn is_left_over(&self, name: &Arc<str>) -> bool {
        self.marked.contains(&**name) && self.needing(name).is_empty()
    }
}

/// Turns the observations made at `level` into a verdict.
pub(crate) fn judge(level: Level, observed: &Observed) -> Verdict {
    let mut verdict = Verdict::default();
    let mut taken = BTreeSet::new();
    for (name, sight) in &observed.objects {
        let (word, reason) = match sight {
            Sight::Good => continue,
            _ if observed.is_left_over(name) => {
                (Word::Orphan, "not required by any base backup, and marked for deletion by prune")
            }
            Sight::Bad(reason) => (Word::Lost, reason.as_str()),
            Sight::Withheld(reason) => (Word::Delayed, reason.as_str()),
            Sight::Young => (Word::Uploading, "not referenced by any base backup yet"),
            Sight::Old => (Word::Orphan, "not referenced by any base backup"),
        };
        let takes = observed.needing(name);
        taken.extend(takes.iter().cloned());
        let revisions = observed.revisions.get(name).copied();
        let (object, reason) = (name.to_string(), reason.to_owned());
        let is_gap = false;
        verdict.findings.push(Finding { word, object, reason, revisions, takes, is_gap });
    }
    for Seen { entry, trouble, .. } in &observed.points {
        // Do not report a restore point again if a finding about one of its objects already covers
        // it.
        if let Some(trouble) = trouble.as_ref().filter(|_| !taken.contains(&entry.name)) {
            verdict.findings.push(Finding {
                word: trouble.word,
                object: entry.name.clone(),
                reason: trouble.reason.clone(),
                revisions: trouble.revisions,
                takes: vec![entry.name.clone()],
                is_gap: trouble.revisions.is_some(),
            });
        }
        let lost = trouble.is_some() || taken.contains(&entry.name);
        let level = (!lost).then_some(level);
        verdict.points.push(Point { entry: entry.clone(), level });
    }
    verdict.sort();
    verdict
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::format::header::tests::some_facts;
    use crate::format::{DIGEST, Generation, Header, Kind};

    fn a_point(name: &str, needs: &str, trouble: Option<Word>) -> Seen {
        let header = Header {
            facts: some_facts(Kind::Base),
            flags: 0,
            generation: Generation::default(),
            body_bytes: 1,
            body_digest: [0; DIGEST],
        };
        Seen {
            entry: BaseEntry { name: name.to_owned(), bytes: 1, header },
            needs: needs.split_whitespace().map(Into::into).collect(),
            trouble: trouble.map(|word| Trouble { word, reason: "why".into(), revisions: None }),
        }
    }

    /// Asserts the findings and the restorable points for two base backups: `x` needs `a` and `b`,
    /// and `y` needs `b` and `c`.
    fn check(objects: &[(&str, Sight)], trouble: Option<Word>, want: &[&str]) {
        let objects = objects.iter().map(|(name, sight)| ((*name).into(), sight.clone()));
        let observed = Observed {
            points: vec![a_point("x", "a b", trouble), a_point("y", "b c", None)],
            objects: objects.collect(),
            headless: BTreeSet::from(["z".into()]),
            revisions: BTreeMap::new(),
            marked: BTreeSet::from(["b".to_owned(), "m".to_owned()]),
        };
        let verdict = judge(Level::Read, &observed);
        let findings = verdict
            .findings
            .iter()
            .map(|found| format!("{} {}: {}", found.word, found.object, found.takes.join(" ")));
        let remains = verdict.points.iter().filter(|point| point.level.is_some());
        let remains: Vec<_> = remains.map(|point| point.entry.name.as_str()).collect();
        let got: Vec<_> = findings.chain([remains.join(" ")]).collect();
        assert_eq!(got, want);
        let levels = verdict.points.iter().filter_map(|point| point.level);
        assert!(levels.into_iter().all(|level| level == Level::Read));
    }

    #[test]
    fn points_are_lost_with_what_they_need() {
        let bad = || Sight::Bad("the object is missing".to_owned());
        let withheld = || Sight::Withheld("timed out".to_owned());
        check(&[], None, &["x y"]);
        check(&[("a", Sight::Good), ("x", Sight::Good)], None, &["x y"]);
        check(&[("a", bad())], None, &["LOST a: x", "y"]);
        check(&[("b", bad())], None, &["LOST b: x y", ""]);
        check(&[("y", bad())], None, &["LOST y: y", "x"]);
        check(&[("z", bad())], None, &["LOST z: z", "x y"]);
        check(&[("timeline.json", bad())], None, &["LOST timeline.json: ", "x y"]);
        check(&[("c", withheld())], None, &["DELAYED c: y", "x"]);
        check(&[("c", withheld()), ("a", bad())], None, &["LOST a: x", "DELAYED c: y", ""]);
        // Unreferenced objects affect no restore point.
        let rest = [("o", Sight::Old), ("n", Sight::Young)];
        check(&rest, None, &["UPLOADING n: ", "ORPHAN o: ", "x y"]);
        // Neither do marked objects, even if corrupt, unless a base backup needs them again.
        check(&[("m", Sight::Good)], None, &["x y"]);
        check(&[("m", bad())], None, &["ORPHAN m: ", "x y"]);
        check(&[("m", withheld())], None, &["ORPHAN m: ", "x y"]);
        check(&[("m", Sight::Young)], None, &["ORPHAN m: ", "x y"]);
        // A restore point that fails because of an object is reported only once.
        check(&[], Some(Word::Lost), &["LOST x: x", "y"]);
        check(&[], Some(Word::Delayed), &["DELAYED x: x", "y"]);
        check(&[("a", bad())], Some(Word::Lost), &["LOST a: x", "y"]);
        check(&[("c", bad())], Some(Word::Lost), &["LOST c: y", "LOST x: x", ""]);
    }
}
