//! The statements and the local state that the released automatic recovery wrote stay valid, and
//! this version writes the fields that released hosts read.

use super::ledger::Ledger;
use super::local_state::DurableState;
use super::messages::{
    BeginRecord, DeadDeclaration, DecisionRecord, LedgerId, LedgerPoint, LivenessCall,
    Registration, Suspicion, Vote,
};
use crate::plan::unattended::{Decision, PlanSource};
use rekindle_archive::{Store, verify_statement};
use rekindle_config::Config;
use rekindle_ops::access::key_files::read_signing_key;
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::Value;
use std::collections::BTreeSet;
use std::fs;
use std::os::unix::fs::PermissionsExt;
use tempfile::TempDir;

const RECORDED: &str =
    concat!(env!("CARGO_MANIFEST_DIR"), "/../cli/tests/golden/9f43257c/data/auto-recovery");

/// A copy of the recorded archive and of the files of the host `m1`, with that host's configuration.
fn recorded_host() -> (TempDir, Config) {
    let directory = tempfile::tempdir().unwrap();
    for from in rekindle_testkit::content::files(RECORDED.as_ref()) {
        let to = directory.path().join(from.strip_prefix(RECORDED).unwrap());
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
        _ => current == recorded,
    }
}

fn is_written_again<T: Serialize + DeserializeOwned>(recorded: &[u8]) -> bool {
    let current = serde_json::to_value(serde_json::from_slice::<T>(recorded).unwrap()).unwrap();
    contains(&current, &serde_json::from_slice(recorded).unwrap())
}

#[test]
fn released_statements_lead_to_the_same_decisions() {
    let (_directory, config) = recorded_host();
    let cluster = &config.clusters[0];
    let settings = cluster.unattended.as_ref().unwrap();
    let contents = Ledger::open(cluster, settings).unwrap().read().unwrap();
    let view = contents.to_view(&settings.hosts, None).unwrap();
    let [power_cut, disk_loss] = &view.rounds[..] else { panic!("{view:?}") };
    assert!(matches!(power_cut.decision, Some(Decision::Resume)));
    let Some(Decision::Plan(plan)) = &disk_loss.decision else { panic!("{disk_loss:?}") };
    assert_eq!(plan.source, PlanSource::Archive);
    assert!(plan.members.iter().eq(["m1", "m2"]) && disk_loss.dead.iter().eq(["m3"]));
    assert_eq!(disk_loss.begun.len(), 2);
}

#[test]
fn released_statements_are_written_and_signed_alike() {
    let (directory, _) = recorded_host();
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

#[test]
fn released_local_state_is_read_without_loss() {
    let state = fs::read(format!("{RECORDED}/state-m1/clusters/prod/unattended.json")).unwrap();
    assert!(is_written_again::<DurableState>(&state));
}
