//! Asks generated archives for every kind of restore point, and compares the answers with
//! `table.txt`. A difference means that a command would restore other data.
//!
//! In the table, `t0` and `b0` are the first timeline and base backup that were written, and `+21s`
//! is a time after the start of the script. A refusal lists the restore points that it offers; the
//! recommended one is repeated at the end.
//!
//! With `REKINDLE_KEEP_ARCHIVES=DIRECTORY`, the archives stay there for inspection.

mod generator;
#[path = "../../../archive/tests/keyspaces/mod.rs"]
mod keyspaces;
mod listings;
mod periods;
mod private_keys;
mod scripts;
mod seeded;

use generator::{Contents, Event, START, generate};
use rekindle_archive::format::header::Moment;
use rekindle_archive::points::{Catalog, CurrentBackups, LiveCluster};
use rekindle_archive::{Archive, EncryptionMode, Protection, Store};
use rekindle_ops::access::key_files::generate_identity;
use rekindle_ops::runtime::context::Context;
use rekindle_ops::runtime::error::Failure;
use rekindle_ops::runtime::options::{ReadKeyOptions, StorageOptions};
use rekindle_ops::runtime::recording::{Answer, RecordingUi};
use rekindle_ops::runtime::time::{format_time, now};
use rekindle_ops::source::{AuthPolicy, Source, SourceKind, SourceOptions, ambiguity_failure};
use rekindle_protocol::exit::Code;
use serde_json::Value;
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::process::Command;

/// A generated archive.
struct Case {
    archive: Archive,
    location: String,
    keys: ReadKeyOptions,
    contents: Contents,
    context: Context,
}

impl Case {
    fn new(directory: &Path, name: &str, script: &[Event]) -> Self {
        let path = directory.join(name.replace([' ', ','], "-"));
        std::fs::create_dir_all(&path).unwrap();
        let (mut key_file, identity) = generate_identity(&path.with_extension("key")).unwrap();
        key_file.keep();
        let mut keys = ReadKeyOptions::default();
        let mut encryption = EncryptionMode::Unencrypted;
        if name.starts_with("encrypted") {
            keys.identities.push(key_file.path.clone());
            encryption = EncryptionMode::Recipients(vec![identity.public()]);
        }
        let protection = Protection { encryption, signers: Vec::new() };
        let archive = Archive::init(Store::directory(&path).unwrap(), START, &protection).unwrap();
        let contents = generate(&archive, script);
        Self {
            archive: archive.with_identities(&[identity]).unwrap(),
            location: path.display().to_string(),
            keys,
            contents,
            context: RecordingUi::with_context(Answer::No).1,
        }
    }

    /// Every suffix of the archive's location that is asked for.
    fn selectors(&self) -> Vec<String> {
        let contents = &self.contents;
        let beyond = contents.revisions.last().map_or(2, |last| last + 1);
        let revisions = contents.revisions.iter().chain([&beyond]).map(i64::to_string);
        let times = [START].into_iter().chain(contents.times.iter().copied()).map(format_time);
        let points: Vec<_> = revisions.chain(times).collect();
        let mut selectors = vec![String::new(), "@latest".to_owned(), "@ff:latest".to_owned()];
        selectors.extend(points.iter().map(|point| format!("@{point}")));
        let clusters = contents.clusters.iter().map(ToString::to_string);
        let timelines = contents.timelines.iter().map(ToString::to_string);
        for (index, scope) in clusters.chain(timelines).enumerate() {
            selectors.push(format!("@{scope}:latest"));
            let sample = points.iter().skip(index % 2).step_by(2);
            selectors.extend(sample.map(|point| format!("@{scope}:{point}")));
        }
        for (name, revision, time) in &contents.bases {
            let name = name.rsplit('/').next().unwrap();
            selectors.push(format!("@{name}"));
            selectors.push(format!("@{name}:latest"));
            selectors.push(format!("@{name}:{}", revision - 1));
            selectors.push(format!("@{name}:{}", revision + 1));
            selectors.push(format!("@{name}:{}", format_time(Moment(time.0 + 11_000))));
        }
        selectors
    }

    /// The restore point that `restore` would use.
    fn resolve(&self, selector: &str) -> String {
        let options = SourceOptions {
            store: &StorageOptions::default(),
            spool: None,
            keys: &self.keys,
            point: None,
            auth_policy: AuthPolicy::Enforce(None),
        };
        let path = PathBuf::from(format!("{}{selector}", self.location));
        let (opened, warnings) = self
            .context
            .collect_warnings(|context| Source::open_any(context, &path, None, &options));
        match opened.map(|source| source.kind) {
            Ok(SourceKind::Base(point)) => {
                let timeline = point.entry.header.facts.timeline;
                let base = point.entry.name.rsplit('/').next().unwrap();
                let marks = " (warning)".repeat(warnings.len());
                format!("{timeline}:{} from {base}{marks}", point.revision())
            }
            Ok(other) => panic!("{other:?}"),
            Err(failure) => self.describe_failure(&failure),
        }
    }

    fn describe_failure(&self, failure: &Failure) -> String {
        let mut answer = format!("{:?}", failure.code);
        if failure.code == Code::Refused {
            let text = failure.to_string().replace(&self.location, " ");
            for word in text.split_whitespace().filter(|word| word.starts_with('@')) {
                answer += " ";
                answer += word.trim_end_matches(['.', ',', '\'', '`']);
            }
            // The dashboard offers the same restore points as links.
            let offered: BTreeSet<_> = answer.split(" @").skip(1).collect();
            let linked = failure.candidates.iter().map(|candidate| &*candidate.point).collect();
            assert_eq!(offered, linked, "{failure}");
        }
        answer
    }

    /// What `doctor` finds without a running cluster, and with each cluster running.
    fn current_backups(&self) -> Vec<String> {
        let running = self.contents.clusters.iter().map(|id| {
            Some(LiveCluster {
                id: *id,
                revision: 1,
                observed_at: Moment(i64::MAX),
                is_restored: false,
            })
        });
        let catalog = Catalog::read(&self.archive).unwrap();
        let mut lines = Vec::new();
        for live in [None].into_iter().chain(running) {
            let Some(current) = CurrentBackups::of(&catalog, live, now()).unwrap() else {
                continue;
            };
            let refusal =
                current.ambiguity.map(|why| ambiguity_failure(&self.context, &self.location, &why));
            lines.push(format!(
                "doctor, running {}: {}:{}, expects {}, {}",
                live.map_or("none".to_owned(), |live| live.id.to_string()),
                current.cluster,
                current.newest.0,
                current.expected.map(|end| end.revision).unwrap_or_default(),
                refusal.map_or("unique".to_owned(), |why| self.describe_failure(&why)),
            ));
        }
        lines
    }

    /// The ranges that `archive list` prints.
    fn ranges(&self) -> Vec<String> {
        let mut command = Command::new(env!("CARGO_BIN_EXE_rekindle"));
        command.env_clear().args(["archive", "list", &self.location, "-w", "json"]);
        for key_file in &self.keys.identities {
            command.arg("--identity").arg(key_file);
        }
        let output = command.output().unwrap();
        let json = serde_json::Deserializer::from_slice(&output.stdout).into_iter::<Value>().next();
        let json = json.unwrap().unwrap();
        let mut lines = vec![format!("list: exit {}", output.status.code().unwrap())];
        for base in json["restorePoints"].as_array().unwrap() {
            let name = base["object"].as_str().unwrap().rsplit('/').next().unwrap();
            let place = format!("{}:{}:{}", base["cluster"], base["timeline"], base["revision"]);
            lines.push(format!("list: {name} is {place} in history {}", base["history"]));
        }
        for key in ["log", "gaps", "disputed"] {
            let ranges = json[key].as_array().unwrap().iter();
            lines.extend(ranges.map(|range| format!("list: {key} {range}")));
        }
        lines.into_iter().map(|line| line.replace('"', "")).collect()
    }

    /// Replaces IDs, names and times by their short forms.
    fn abbreviate(&self, mut text: String) -> String {
        for (number, (name, ..)) in self.contents.bases.iter().enumerate() {
            text = text.replace(name.rsplit('/').next().unwrap(), &format!("b{number}"));
        }
        for (number, timeline) in self.contents.timelines.iter().enumerate() {
            text = text.replace(&timeline.to_string(), &format!("t{number}"));
        }
        for second in 0..300 {
            let time = format_time(Moment(START.0 + second * 1000));
            text = text.replace(&time, &format!("+{second}s"));
        }
        text
    }

    fn answers(&self) -> String {
        let mut lines = self.ranges();
        lines.extend(self.current_backups());
        // Consecutive selectors with the same answer share a line.
        let answers =
            self.selectors().into_iter().map(|selector| (self.resolve(&selector), selector));
        for same in answers.collect::<Vec<_>>().chunk_by(|one, next| one.0 == next.0) {
            let selectors = same.iter().map(|(_, selector)| match selector.as_str() {
                "" => "bare",
                selector => selector,
            });
            lines.push(format!("{} => {}", selectors.collect::<Vec<_>>().join(" "), same[0].0));
        }
        self.abbreviate(lines.join("\n"))
    }
}

#[test]
fn restore_points_match_the_table() {
    let temporary = keyspaces::a_spool();
    let kept = std::env::var_os("REKINDLE_KEEP_ARCHIVES").map(PathBuf::from);
    let directory = kept.as_deref().unwrap_or(temporary.path());
    let section = |(name, script): &(&str, &[Event])| {
        format!("# {name}\n{}\n\n", Case::new(directory, name, script).answers())
    };
    let table: String = std::thread::scope(|scope| {
        let chunks = scripts::SCRIPTS.chunks(8);
        let threads: Vec<_> = chunks
            .map(|scripts| scope.spawn(move || scripts.iter().map(section).collect::<String>()))
            .collect();
        threads.into_iter().map(|thread| thread.join().unwrap()).collect()
    });
    let actual = Path::new(env!("CARGO_TARGET_TMPDIR")).join("restore_points.txt");
    std::fs::write(&actual, &table).unwrap();
    let expected = "crates/cli/tests/restore_points/table.txt";
    assert!(
        table == include_str!("table.txt"),
        "the answers have changed: diff {expected} {}",
        actual.display()
    );
}
