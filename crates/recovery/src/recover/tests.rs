use super::{DataOptions, HostOptions, OfflineOptions, RecoverOptions};
use crate::member::{HostReport, MemberDataReport, data_dir};
use crate::plan::recover::Voter;
use crate::test_host::{TestHost, released};
use rekindle_ops::runtime::context::Context;
use rekindle_ops::runtime::error::Failure;
use rekindle_ops::runtime::options::SpoolOptions;
use rekindle_ops::runtime::recording::{Answer, RecordingUi, UiEvent};
use rekindle_protocol::diagnostics::CommandFailure;
use rekindle_protocol::exit::Code;
use serde_json::{Value, json};
use std::collections::BTreeSet;
use std::fs;

fn recover(context: &Context, options: &RecoverOptions) -> Result<(), Failure> {
    super::recover(context, options, false).map(drop)
}

/// Stands in for ssh and the other host. It logs each step, and fails to send its data.
const FAKE_SSH: &str = r#"
cd "$(dirname "$0")"
set -- ${2#sudo }
echo "$3" >> steps
case "$3" in
    look) cat report.json ;;
    compare) [ -e refusal ] && cat refusal >&2 && exit 4; echo '[]' ;;
    echo) cat ;;
    salvage) echo 'error: no key was found' >&2; exit 6 ;;
    send) echo 'error: disk full' >&2; exit 1 ;;
esac
"#;

/// Options that restore a single-member cluster from its own data, through [`FAKE_SSH`].
fn remote_options(host: &TestHost) -> RecoverOptions {
    let mut report = HostReport::default();
    (report.name, report.peer_urls) = ("m0".to_owned(), vec![host.peer_url()]);
    let member = Voter { id: 1, name: report.name.clone(), peer_urls: report.peer_urls.clone() };
    let data =
        MemberDataReport { cluster: 1, member: 1, revision: 5, sound: true, ..Default::default() };
    report.data = Some(MemberDataReport { members: vec![member], ..data });
    fs::write(host.path("report.json"), json!(report).to_string()).unwrap();
    fs::write(host.path("ssh"), FAKE_SSH).unwrap();
    RecoverOptions {
        hosts: HostOptions {
            targets: vec!["h0".to_owned()],
            ssh: format!("/bin/sh {}", host.path("ssh").display()),
            remote_command: "rekindle".to_owned(),
            all_members: false,
        },
        data: DataOptions { from: Some("m0".to_owned()), ..DataOptions::default() },
        spool: SpoolOptions::at(host.path("")),
        connect: host.connect(),
        ..RecoverOptions::default()
    }
}

/// The steps that the other host has run.
fn steps(host: &TestHost) -> String {
    fs::read_to_string(host.path("steps")).unwrap().trim_end().replace('\n', " ")
}

fn has_printed(ui: &RecordingUi, part: &str) -> bool {
    ui.events().iter().any(|event| matches!(event, UiEvent::Printed(text) if text.contains(part)))
}

#[test]
fn dry_run_prints_the_plan_and_only_inspects() {
    let host = TestHost::new();
    let (ui, context) = RecordingUi::with_context(Answer::Yes);
    recover(&context, &RecoverOptions { dry_run: true, ..remote_options(&host) }).unwrap();
    assert!(has_printed(&ui, "restored from the data of m0"), "{:?}", ui.events());
    assert_eq!(ui.questions(), 0);
    assert_eq!(steps(&host), "look compare echo measure");
}

#[test]
fn declined_confirmation_changes_nothing() {
    let host = TestHost::new();
    let (ui, context) = RecordingUi::with_context(Answer::No);
    assert_eq!(recover(&context, &remote_options(&host)), Err(Failure::not_confirmed()));
    assert_eq!(ui.questions(), 1);
    assert_eq!(steps(&host), "look compare echo measure");
}

#[test]
fn failed_restore_is_rolled_back() {
    let host = TestHost::new();
    let (_, context) = RecordingUi::with_context(Answer::Yes);
    let failure = recover(&context, &remote_options(&host)).unwrap_err();
    assert_eq!(failure.code, Code::Failed);
    assert!(failure.message.contains("all hosts were rolled back"), "{failure:?}");
    assert_eq!(steps(&host), "look compare echo measure fence send undo");
}

#[test]
fn timeout_reports_the_unit_and_its_log() {
    for state in [None, Some("unit etcd.service has state failed and result exit-code")] {
        let host = TestHost::new();
        let mut options = remote_options(&host);
        options.data.from = Some("start".to_owned());
        options.ready_timeout = std::time::Duration::ZERO;
        let report = fs::read(host.path("report.json")).unwrap();
        let mut report: Value = serde_json::from_slice(&report).unwrap();
        report["unit"] = "etcd.service".into();
        report["unitState"] = state.into();
        fs::write(host.path("report.json"), report.to_string()).unwrap();
        let (_, context) = RecordingUi::with_context(Answer::Yes);
        let message = recover(&context, &options).unwrap_err().message;
        assert!(message.contains("`journalctl -u etcd.service`"), "{message}");
        assert!(message.contains(state.unwrap_or_default()), "{message}");
    }
}

/// The suggestions of the failure with which a recovery ends, in JSON.
fn suggestions(options: &RecoverOptions) -> Value {
    let (_, context) = RecordingUi::with_context(Answer::Yes);
    json!(CommandFailure::from(&recover(&context, options).unwrap_err()).suggestions)
}

fn change_report(host: &TestHost, changes: &Value) {
    let mut report: Value =
        serde_json::from_slice(&fs::read(host.path("report.json")).unwrap()).unwrap();
    report.as_object_mut().unwrap().extend(changes.as_object().unwrap().clone());
    fs::write(host.path("report.json"), report.to_string()).unwrap();
}

#[test]
fn the_suggestions_of_another_host_name_that_host() {
    let host = TestHost::new();
    let options = remote_options(&host);
    let suggested = json!([{"argv": ["systemctl", "start", "kubelet"], "purpose": "start"}]);
    let refusal =
        json!({"rekindle": "failure", "message": "m", "remedy": "r", "suggestions": suggested});
    fs::write(host.path("refusal"), format!("{refusal}\n")).unwrap();
    let want =
        json!([{"argv": ["systemctl", "start", "kubelet"], "host": "h0", "purpose": "start"}]);
    assert_eq!(suggestions(&options), want);

    fs::remove_file(host.path("refusal")).unwrap();
    let obstacle = json!({
        "message": "m", "remedy": [{"text": "r"}], "isBlocking": true, "isOnlyForMoves": false,
        "suggestions": suggested,
    });
    change_report(&host, &json!({"obstacles": [obstacle]}));
    assert_eq!(suggestions(&options), want);
}

#[test]
fn an_unfinished_operation_gets_the_commands_that_end_it() {
    let host = TestHost::new();
    let mut options = RecoverOptions { compact: true, ..remote_options(&host) };
    options.hosts.remote_command = "sudo rekindle".to_owned();
    change_report(&host, &json!({"fencedBy": "replace-1"}));
    let replace = &suggestions(&options)[0];
    assert_eq!(replace["argv"], json!(["sudo", "rekindle", "replace"]));
    assert_eq!(replace["host"], "h0");

    change_report(&host, &json!({"fencedBy": "r1"}));
    let suggested = suggestions(&options);
    for (index, words) in
        [(0, ["--compact", "m0"]), (1, ["--rollback", "--remote-command=sudo rekindle"])]
    {
        let argv = suggested[index]["argv"].as_array().unwrap();
        for word in words.into_iter().chain(["--host=h0", "--resume=r1"]) {
            assert!(argv.contains(&word.into()), "{word}: {argv:?}");
        }
    }
}

#[test]
fn the_kind_of_a_fault_chooses_the_advice() {
    for (fault, kind, want) in [
        ("reworded", "CorruptWal", Some("doctor")),
        ("the WAL of it", "CorruptDatabase", Some("salvage")),
        ("reading the WAL failed", "PermissionDenied", None),
    ] {
        let host = TestHost::new();
        let options = RecoverOptions { data: DataOptions::default(), ..remote_options(&host) };
        let reported = json!({"message": fault, "kind": kind, "isUnreadable": false});
        change_report(&host, &json!({"data": null, "fault": reported}));
        let suggested = suggestions(&options);
        assert_eq!(suggested[0]["argv"].as_array().unwrap().last().unwrap()["input"], "BACKUP");
        assert_eq!(suggested[1]["argv"][1].as_str(), want, "{fault}");
        assert_eq!(suggested[1]["host"].as_str(), want.map(|_| "h0"));
    }
}

fn offline_options(host: &TestHost, other: &TestHost) -> RecoverOptions {
    fs::copy(released("data/snapshot.db"), host.path("snapshot.db")).unwrap();
    RecoverOptions {
        source: Some(host.path("snapshot.db")),
        offline: OfflineOptions {
            members: Some(host.path("members")),
            initial_cluster: Some(format!("m0={},m1={}", host.peer_url(), other.peer_url())),
            ..OfflineOptions::default()
        },
        ..RecoverOptions::default()
    }
}

#[test]
fn offline_recovery_writes_one_cluster_and_its_instructions() {
    let (host, other) = (TestHost::new(), TestHost::new());
    let (_, context) = RecordingUi::with_context(Answer::No);
    recover(&context, &offline_options(&host, &other)).unwrap();
    let [first, second] = ["m0", "m1"].map(|name| {
        let instructions = fs::read_to_string(host.path(&format!("members/{name}.txt"))).unwrap();
        assert!(instructions.contains(&format!("--name={name}\n")));
        let (data, fault) = data_dir::facts(&host.path("members").join(name), None, None).unwrap();
        assert_eq!(fault, None);
        data.to_facts()
    });
    assert_eq!((first.cluster, first.revision), (second.cluster, second.revision));
    assert_ne!(first.member, second.member);
}

#[test]
fn offline_dry_run_writes_nothing() {
    let (host, other) = (TestHost::new(), TestHost::new());
    let (ui, context) = RecordingUi::with_context(Answer::No);
    recover(&context, &RecoverOptions { dry_run: true, ..offline_options(&host, &other) }).unwrap();
    assert!(has_printed(&ui, "m1"), "{:?}", ui.events());
    assert!(!host.path("members").exists());
}

/// A recovery with the ID of an earlier one would resume it.
#[test]
fn recoveries_within_one_second_have_different_ids() {
    let host = TestHost::new();
    let options = RecoverOptions { dry_run: true, ..remote_options(&host) };
    let planned_id = |_| {
        let (ui, context) = RecordingUi::with_context(Answer::Yes);
        recover(&context, &options).unwrap();
        let events = format!("{:?}", ui.events());
        events.split_once("Recovery plan (").unwrap().1.split_once(')').unwrap().0.to_owned()
    };
    let ids: BTreeSet<_> = (0..5).map(planned_id).collect();
    assert_eq!(ids.len(), 5, "{ids:?}");
}
