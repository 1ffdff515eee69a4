//! Tests of the suggested commands. The cluster is never contacted.

use super::{Advisor, Topic, UnknownIdentity};
use crate::health::{Finding, FindingKind, ObservedCluster, ObservedMember, Side, Split};
use crate::member::MemberOptions;
use crate::remedy::{Action, Host, Remedy};
use rekindle_ops::runtime::options::{ConnectOptions, ReadKeyOptions};
use rekindle_ops::runtime::recording::{Answer, RecordingUi};
use rekindle_os::advice::Advice;
use rekindle_protocol::suggestion::Argument;
use serde_json::json;

fn member(name: &str, peer_url: &str) -> ObservedMember {
    ObservedMember {
        id: Some(0xb0),
        name: name.to_owned(),
        peer_urls: vec![peer_url.to_owned()],
        client_urls: vec!["b:2379".to_owned()],
        ..ObservedMember::default()
    }
}

fn advise(members: &[ObservedMember], remedy: impl Into<Remedy>, topic: Topic<'_>) -> Advice {
    with_advisor(members, |advisor| advisor.advise(&remedy.into(), topic))
}

fn with_advisor<T>(members: &[ObservedMember], ask: impl FnOnce(&Advisor<'_>) -> T) -> T {
    with_advisor_of(&ObservedCluster { members: members.to_vec(), ..Default::default() }, ask)
}

fn with_advisor_of<T>(observed: &ObservedCluster, ask: impl FnOnce(&Advisor<'_>) -> T) -> T {
    let (_, context) = RecordingUi::with_context(Answer::No);
    let connect = ConnectOptions {
        endpoints: Some("a:2379".to_owned()),
        cacert: Some("/my pki/ca.crt".into()),
        user: Some("root:secret".to_owned()),
        ..ConnectOptions::default()
    };
    let advisor = Advisor {
        context: &context,
        connect: &connect,
        observed,
        etcd: None,
        local: None,
        member: &MemberOptions::default(),
        unknown: UnknownIdentity::default(),
        keys: &ReadKeyOptions::default(),
        snapshot: None,
        moved_manifest: None,
    };
    ask(&advisor)
}

#[test]
fn commands_have_the_connection_flags_but_no_password() {
    let members = [member("$(b)", "https://-oProxyCommand=x:2380")];
    let access = "'--cacert=/my pki/ca.crt' --user=root";
    let topic = Topic { member: Some("$(b)"), subject: Some("/a b"), is_locked: true };
    for (action, want) in [
        (Action::Replace, format!("rekindle replace --endpoints=b:2379,a:2379 {access}")),
        (
            Action::MemberRemove,
            format!("etcdctl --endpoints=b:2379,a:2379 {access} member remove b0"),
        ),
        (Action::Save, format!("rekindle save --endpoints=a:2379 {access} '/a b'")),
        (
            Action::ArchiveVerify,
            "rekindle archive verify '/a b' --identity=IDENTITY-FILE --level=proven".into(),
        ),
    ] {
        assert_eq!(advise(&members, action, topic).to_string(), format!("`{want}`"));
    }
    let recover = advise(&members, Action::Recover, Topic::default()).to_string();
    assert!(recover.ends_with(" --host=HOST`"), "{recover}");
    let members = [member("a", "https://10.0.0.1:2380"), member("b", "https://10.0.0.2:2380")];
    assert_eq!(
        advise(&members, Action::Recover, Topic::default()).to_string(),
        format!("`rekindle recover --all-members --endpoints=a:2379 {access}`")
    );
}

#[test]
fn another_host_does_not_join_a_side_of_a_split_at_a_loopback_address() {
    let side = |endpoint: &str, client_url: &str| Side {
        endpoint: endpoint.to_owned(),
        name: String::new(),
        peer_urls: Vec::new(),
        client_urls: vec![client_url.to_owned()],
        revision: None,
        is_alone: true,
        running: Vec::new(),
    };
    let sides = vec![side("https://127.0.0.1:2379", "https://a:2379"), side("b:2379", "c:2379")];
    let split = Some(Split { sides, evidence: String::new() });
    let commands = with_advisor_of(&ObservedCluster { split, ..Default::default() }, |advisor| {
        [advisor.join_side(0), advisor.join_side(1), advisor.save_side(0)].map(|it| it.to_string())
    });
    let wanted = ["https://a:2379", "b:2379", "https://127.0.0.1:2379"];
    for (command, endpoint) in commands.iter().zip(wanted) {
        assert!(command.contains(&format!(" --endpoints={endpoint} ")), "{command}");
    }
}

#[test]
fn etcdctl_gets_endpoints_of_one_scheme() {
    for (given, want) in [("http://a,https://b", "https://b"), ("http://a,b", "http://a,b")] {
        let endpoints = Some(format!("--endpoints={given}"));
        let command = super::flags::etcdctl(endpoints, &ConnectOptions::default());
        assert!(command.to_string().ends_with(&format!("etcdctl --endpoints={want}")), "{command}");
    }
}

/// A program must never pass a placeholder as if it were a value.
#[test]
fn every_unknown_value_is_an_input() {
    for action in Action::ALL {
        let advice = advise(&[], *action, Topic::default());
        for argument in advice.suggestions().flat_map(|suggestion| &suggestion.argv) {
            let Argument::Literal(word) = argument else { continue };
            let capitals = word.chars().filter(char::is_ascii_uppercase).count();
            assert!(capitals < 2 && !word.is_empty() && !word.ends_with('='), "{action:?}: {word}");
        }
    }
}

#[test]
fn a_command_for_other_hosts_is_shown_once_and_suggested_for_each() {
    let members = [member("a", "https://127.0.0.1:2380"), member("b", "https://10.0.0.2:2380")];
    let hosts = |members: &[ObservedMember], host, member| {
        let advice =
            advise(members, Action::EtcdStatus.on(host), Topic { member, ..Topic::default() });
        assert_eq!(advice.to_string(), "`systemctl status etcd`");
        json!(Vec::from_iter(advice.suggestions().map(|suggestion| &suggestion.host)))
    };
    assert_eq!(hosts(&members, Host::Here, Some("b")), json!([null]));
    assert_eq!(hosts(&members, Host::OfMember, Some("b")), json!(["10.0.0.2"]));
    assert_eq!(hosts(&members, Host::Each, None), json!([null, "10.0.0.2"]));
    assert_eq!(hosts(&members, Host::OfMember, None)[0]["input"], "HOST");
    assert_eq!(hosts(&[], Host::Each, None)[0]["input"], "HOST");
}

#[test]
fn members_in_pods_are_inspected_with_kubectl() {
    for url in ["http://kv-0.peers.db.svc:2380", "https://kv-0.peers.db.svc.cluster.local:2380"] {
        let findings = [Finding::new(FindingKind::Down, "down", Action::EtcdStatus.on(Host::Each))];
        let reported = with_advisor(&[member("kv-0", url)], |it| it.report(&findings, false));
        let want =
            "`kubectl --namespace=db get pods --output=wide` and `kubectl --namespace=db logs POD`";
        assert!(reported[0].remedy.ends_with(want), "{}", reported[0].remedy);
    }
}
