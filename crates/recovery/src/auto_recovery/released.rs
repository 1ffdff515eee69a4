//! The statements and the local state that the released automatic recovery wrote stay valid, and
//! this version writes the fields that released hosts read.

use super::ledger::Ledger;
use super::local_state::DurableState;
use super::messages::{
    BeginRecord, DeadDeclaration, DecisionRecord, LedgerId, LedgerPoint, LivenessCall,
    Registration, Suspicion, Vote,
};
use crate::plan::auto_recovery::{Decision, PlanSource};
use rekindle_archive::{Store, verify_statement};
use rekindle_config::Config;
use rekindle_ops::access::key_files::read_signing_key;
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::Value;
use std::collections::BTreeSet;
use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use tempfile::TempDir;

const GOLDEN: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../cli/tests/golden");
/// The releases with recorded data of automatic recovery.
const RELEASES: [&str; 3] = ["9f43257c", "ba051965", "17d1e281"];

fn recorded_directory(release: &str) -> PathBuf {
    Path::new(GOLDEN).join(release).join("data/auto-recovery")
}

/// A copy of the recorded archive and of the files of the host `m1`, with that host's configuration.
fn recorded_host(release: &str) -> (TempDir, Config) {
    let recorded = recorded_directory(release);
    let directory = tempfile::tempdir().unwrap();
    for from in rekindle_testkit::content::files(&recorded) {
        let to = directory.path().join(from.strip_prefix(&recorded).unwrap());
        fs::create_dir_all(to.parent().unwrap()).unwrap();
        fs::write(&to, fs::read(from).unwrap()).unwrap();
        fs::set_permissions(to, fs::Permissions::from_mode(0o600)).unwrap();
    }
    let config = fs::read_to_string(directory.path().join("m1.yaml")).unwrap();
    let config = config.replace("/srv/golden/auto-recovery", directory.path().to_str().unwrap());
    (directory, Config::parse(&config).unwrap())
}

/// Whether `current` has every value of `recorded`.
fn contains(current: &Value, recorded: &Value) -> bool {
    match recorded {
        Value::Object(all) => all.iter().all(|(name, field)| contains(&current[name], field)),
        Value::Array(all) => {
            current.as_array().is_some_and(|items| items.len() == all.len())
                && all.iter().enumerate().all(|(at, item)| contains(&current[at], item))
        }
        _ => current == recorded,
    }
}

fn is_written_again<T: Serialize + DeserializeOwned>(recorded: &[u8]) -> bool {
    let current = serde_json::to_value(serde_json::from_slice::<T>(recorded).unwrap()).unwrap();
    contains(&current, &serde_json::from_slice(recorded).unwrap())
}

#[test]
fn released_statements_lead_to_the_same_decisions() {
    for release in RELEASES {
        let (_directory, config) = recorded_host(release);
        let cluster = &config.clusters[0];
        let settings = cluster.auto_recovery.as_ref().unwrap();
        let contents = Ledger::open(cluster, settings).unwrap().read().unwrap();
        let view = contents.to_view(&settings.hosts, None).unwrap();
        let [power_cut, disk_loss] = &view.rounds[..] else { panic!("{view:?}") };
        assert!(matches!(power_cut.decision, Some(Decision::Resume)));
        let Some(Decision::Plan(plan)) = &disk_loss.decision else { panic!("{disk_loss:?}") };
        assert_eq!(plan.source, PlanSource::Archive);
        assert!(plan.members.iter().eq(["m1", "m2"]) && disk_loss.dead.iter().eq(["m3"]));
        assert_eq!(disk_loss.begun.len(), 2);
    }
}

#[test]
fn released_statements_are_written_and_signed_alike() {
    for release in RELEASES {
        let (directory, _) = recorded_host(release);
        let key = read_signing_key(&directory.path().join("m1.key")).unwrap();
        let store = Store::directory(&directory.path().join("archive")).unwrap();
        let mut kinds = BTreeSet::new();
        for listed in store.list("recovery/unattended/prod").unwrap() {
            let statement = store.read(&listed.name, listed.bytes).unwrap();
            let (signer, payload) = verify_statement(&listed.name, &statement).unwrap();
            if signer == key.public() {
                assert_eq!(key.sign_statement(&listed.name, payload), statement.to_vec());
            }
            let mut parts = listed.name.split('/').skip(3);
            let kind = parts.find(|part| part.parse::<u16>().is_err()).unwrap();
            let check = match kind {
                "ledger" => is_written_again::<LedgerId>,
                "hosts" => is_written_again::<Registration>,
                "suspects" => is_written_again::<Suspicion>,
                "votes" => is_written_again::<Vote>,
                "called" | "answers" => is_written_again::<LivenessCall>,
                "dead" => is_written_again::<DeadDeclaration>,
                "published" => is_written_again::<LedgerPoint>,
                "decision" => is_written_again::<DecisionRecord>,
                "begun" => is_written_again::<BeginRecord>,
                _ => panic!("{}", listed.name),
            };
            assert!(check(payload), "{}", listed.name);
            kinds.insert(kind.to_owned());
        }
        assert_eq!(kinds.len(), 10, "{kinds:?}");
    }
}

#[test]
fn released_local_state_is_read_without_loss() {
    for release in RELEASES {
        let path = recorded_directory(release).join("state-m1/clusters/prod/unattended.json");
        assert!(is_written_again::<DurableState>(&fs::read(path).unwrap()), "{release}");
    }
}

/// Release e9d252d6 added one field to the statements, which it writes only after a fork.
#[test]
fn a_vote_keeps_the_field_that_marks_a_conflict() {
    let disk = serde_json::json!({
        "cluster": 1, "member": 2, "term": 3, "index": 4, "revision": 5,
        "conflictsWithArchive": true, "memberships": [["m1"]],
    });
    let vote = serde_json::json!({ "data": disk, "fault": null });
    assert!(is_written_again::<Vote>(vote.to_string().as_bytes()));
}
