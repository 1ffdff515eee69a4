use super::{ReplaceOptions, replace};
use crate::test_host::TestHost;
use rekindle_ops::runtime::error::Failure;
use rekindle_ops::runtime::recording::{Answer, RecordingUi};
use rekindle_protocol::exit::Code;

/// Runs a replacement that must fail before it asks or changes anything.
fn refused(undo: bool) -> Failure {
    let host = TestHost::new();
    let (ui, context) = RecordingUi::with_context(Answer::Yes);
    let (member, connect) = (host.member(), host.connect());
    let options = ReplaceOptions { member, connect, undo, ..ReplaceOptions::default() };
    let failure = replace(&context, &options, false).unwrap_err();
    assert_eq!(ui.questions(), 0);
    assert!(host.is_untouched());
    failure
}

#[test]
fn unreachable_cluster_stops_the_replacement_before_any_change() {
    let failure = refused(false);
    assert_eq!(failure.code, Code::Transient, "{failure:?}");
    assert!(failure.remedy_text().contains("quorum"));
}

#[test]
fn rollback_needs_an_unfinished_replacement() {
    assert_eq!(refused(true).code, Code::NotFound);
}

#[test]
fn the_data_directory_of_a_distribution_is_refused_before_connecting() {
    for directory in ["rancher/k3s/server/db/etcd", "rancher/rke2/server/db/etcd", "k0s/etcd"] {
        let host = TestHost::new();
        let (_, context) = RecordingUi::with_context(Answer::Yes);
        let (mut member, connect) = (host.member(), host.connect());
        member.data_dir = Some(host.path(directory));
        let options = ReplaceOptions { member, connect, ..ReplaceOptions::default() };
        let failure = replace(&context, &options, false).unwrap_err();
        assert_eq!(failure.code, Code::Refused, "{failure:?}");
        assert!(failure.remedy_text().contains("rekindle runbook"));
        assert!(host.is_untouched());
    }
}
