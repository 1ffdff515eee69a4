//! Tests of the suggested commands' text. The cluster is never contacted.

use super::{Advisor, Topic};
use crate::health::{ObservedCluster, ObservedMember};
use crate::member::MemberOptions;
use rekindle_ops::options::{ConnectOptions, ReadKeyOptions};
use rekindle_ops::recording::{Answer, RecordingUi};

fn fill(template: &str, topic: Topic<'_>) -> String {
    let (_, context) = RecordingUi::with_context(Answer::No);
    let connect = ConnectOptions {
        endpoints: Some("a:2379".to_owned()),
        cacert: Some("/my pki/ca.crt".into()),
        user: Some("root:secret".to_owned()),
        ..ConnectOptions::default()
    };
    let member = ObservedMember {
        id: Some(0xb0),
        name: "$(b)".to_owned(),
        peer_urls: vec!["https://-oProxyCommand=x:2380".to_owned()],
        client_urls: vec!["b:2379".to_owned()],
        ..ObservedMember::default()
    };
    let advisor = Advisor {
        context: &context,
        connect: &connect,
        observed: &ObservedCluster { members: vec![member], ..ObservedCluster::default() },
        etcd: None,
        local: None,
        member: &MemberOptions::default(),
        keys: &ReadKeyOptions::default(),
    };
    advisor.fill(template, topic)
}

#[test]
fn commands_have_the_connection_flags_but_no_password() {
    let access = "'--cacert=/my pki/ca.crt' --user=root";
    let topic = Topic { member: Some("$(b)"), subject: Some("/a {check}"), is_locked: true };
    for (template, want) in [
        ("{replace}", format!("rekindle replace --endpoints=b:2379,a:2379 {access}")),
        ("{member-remove}", format!("etcdctl --endpoints=b:2379,a:2379 {access} member remove b0")),
        ("{save}", format!("rekindle save --endpoints=a:2379 {access} '/a {{check}}'")),
        (
            "{verify}",
            "rekindle archive verify '/a {check}' --identity=IDENTITY-FILE --level=proven".into(),
        ),
    ] {
        assert_eq!(fill(template, topic), want);
    }
    assert!(fill("{recover}", Topic::default()).ends_with(" --host=HOST ARCHIVE"));
}

#[test]
fn every_command_that_a_remedy_names_exists() {
    let sources = [
        include_str!("../check/mod.rs"),
        include_str!("../deployment.rs"),
        include_str!("../diagnose/backups.rs"),
        include_str!("../doctor/backups.rs"),
        include_str!("../doctor/certificates.rs"),
        include_str!("../doctor/corruption.rs"),
        include_str!("../doctor/host.rs"),
        include_str!("../health/judge.rs"),
        include_str!("../next_action.rs"),
    ];
    for piece in sources.iter().flat_map(|text| text.split('`')) {
        if piece.starts_with('{') && piece.ends_with('}') {
            assert!(!fill(piece, Topic::default()).contains('{'), "{piece}");
        }
    }
}
