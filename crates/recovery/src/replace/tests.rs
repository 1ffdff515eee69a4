use super::{ReplaceOptions, replace};
use crate::test_host::TestHost;
use rekindle_ops::error::Failure;
use rekindle_ops::recording::{Answer, RecordingUi};
use rekindle_protocol::exit::Code;

/// Runs a replacement that must fail before it asks or changes anything.
fn refused(undo: bool) -> Failure {
    let host = TestHost::new();
    let (ui, context) = RecordingUi::with_context(Answer::Yes);
    let (member, connect) = (host.member(), host.connect());
    let options = ReplaceOptions { member, connect, undo, ..ReplaceOptions::default() };
    let failure = replace(&context, &options).unwrap_err();
    assert_eq!(ui.questions(), 0);
    assert!(host.is_untouched());
    failure
}

#[test]
fn unreachable_cluster_stops_the_replacement_before_any_change() {
    let failure = refused(false);
    assert_eq!(failure.code, Code::Transient, "{failure:?}");
    assert!(failure.remedy.unwrap().contains("quorum"));
}

#[test]
fn rollback_needs_an_unfinished_replacement() {
    assert_eq!(refused(true).code, Code::NotFound);
}
