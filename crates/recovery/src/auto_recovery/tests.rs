//! Tests of the manual overrides and the start gate, with a ledger in a temporary directory.

use super::ledger::Ledger;
use super::local_state::{DurableState, FencePromise, auto_recovery, open_action_lock};
use super::messages::{LedgerContents, Vote};
use super::{adopt_or_warn, declare_dead, ensure_may_start, local_member, suspend_auto_recovery};
use rekindle_archive::{Archive, SigningKey, Store};
use rekindle_ops::access::key_files::create_signing_key;
use rekindle_ops::runtime::context::Context;
use rekindle_ops::runtime::error::Failure;
use rekindle_ops::runtime::options::ConnectOptions;
use rekindle_ops::runtime::recording::{Answer, RecordingUi, UiEvent};
use rekindle_ops::runtime::time::now;
use rekindle_protocol::exit::Code;
use std::net::TcpListener;
use std::sync::Arc;
use tempfile::TempDir;
use tokio::net::TcpSocket;

/// The host `up` of a two-host cluster. Its peer URL accepts connections, and that of `off` refuses
/// them.
struct Fixture {
    ui: Arc<RecordingUi>,
    context: Context,
    directory: TempDir,
    _ports: (TcpListener, TcpSocket),
}

impl Fixture {
    fn new(answer: Answer) -> Self {
        let directory = tempfile::tempdir().unwrap();
        let root = directory.path();
        let listening = TcpListener::bind("127.0.0.1:0").unwrap();
        // A bound socket that does not listen reserves a port that refuses connections.
        let closed = TcpSocket::new_v4().unwrap();
        closed.bind("127.0.0.1:0".parse().unwrap()).unwrap();
        let (up, off) = (listening.local_addr().unwrap(), closed.local_addr().unwrap());
        std::fs::create_dir(root.join("archive")).unwrap();
        Archive::init_unencrypted(Store::scratch(&root.join("archive")).unwrap(), now()).unwrap();
        let up_key = create_signing_key(&root.join("key")).unwrap();
        let off_key = SigningKey::generate().unwrap().public();
        let config = format!(
            "
stateDir: {root}/state
clusters:
- name: prod
  endpoints: ['http://{off}']
  archives: [{{place: {root}/archive}}]
  member: {{name: up, peerUrls: ['http://{up}'], dataDir: {root}/data, start: 'true', stop: 'true'}}
  autoRecovery:
    signingKey: {root}/key
    coordinationTimeout: 1s
    hosts:
    - {{name: up, peerUrls: ['http://{up}'], key: '{up_key}'}}
    - {{name: 'off', peerUrls: ['http://{off}'], key: '{off_key}'}}
",
            root = root.display()
        );
        std::fs::write(root.join("config.yaml"), config).unwrap();
        let (ui, context) = RecordingUi::with_context(answer);
        let context = context.with_config(&root.join("config.yaml"), None).unwrap();
        std::fs::create_dir_all(context.state_dir().unwrap()).unwrap();
        Self { ui, context, directory, _ports: (listening, closed) }
    }

    fn ledger(&self) -> Ledger {
        let (cluster, settings) = auto_recovery(&self.context).unwrap();
        Ledger::open(cluster, settings).unwrap()
    }

    fn contents(&self) -> LedgerContents {
        self.ledger().read().unwrap()
    }

    fn declare_dead(&self, name: &str, reason: &str, yes: bool) -> Result<(), Failure> {
        declare_dead(&self.context, &[name.to_owned()], reason, yes)
    }

    fn dead_hosts(&self) -> Vec<String> {
        let (_, settings) = auto_recovery(&self.context).unwrap();
        let view = self.contents().to_view(&settings.hosts, None).unwrap();
        view.rounds.into_iter().flat_map(|round| round.dead).collect()
    }
}

#[test]
fn declare_dead_explains_and_asks_before_it_writes() {
    let fixture = Fixture::new(Answer::Yes);
    fixture.declare_dead("off", "burnt", false).unwrap();
    assert_eq!(fixture.dead_hosts(), ["off"]);
    let events = fixture.ui.events();
    let [UiEvent::Info(_), UiEvent::Printed(plan), UiEvent::Question(_), UiEvent::Printed(result)] =
        &*events
    else {
        panic!("{events:?}");
    };
    assert!(plan.starts_with("The cluster will continue without the data on off"), "{plan}");
    assert_eq!(result, "Declared off dead. The current recovery will continue without off.\n");
}

#[test]
fn declare_dead_needs_confirmation_or_yes() {
    let fixture = Fixture::new(Answer::No);
    fixture.declare_dead("off", "burnt", false).unwrap_err();
    assert!(fixture.dead_hosts().is_empty());
    fixture.declare_dead("off", "burnt", true).unwrap();
    assert_eq!(fixture.dead_hosts(), ["off"]);
    assert_eq!(fixture.ui.questions(), 1);
}

#[test]
fn declare_dead_refuses_bad_input_and_live_hosts() {
    let fixture = Fixture::new(Answer::Yes);
    let check = |name: &str, reason: &str, code: Code, message: &str| {
        let failure = fixture.declare_dead(name, reason, true).unwrap_err();
        assert_eq!(failure.code, code, "{}", failure.message);
        assert!(failure.message.contains(message), "{}", failure.message);
    };
    check("off", " ", Code::Usage, "--reason must not be empty");
    check("other", "burnt", Code::Usage, "unknown host other");
    check("up", "burnt", Code::Refused, "still accepts connections");
    fixture.ledger().publish("00000/votes/up", &Vote { data: None, fault: None }).unwrap();
    check("up", "burnt", Code::Refused, "already reported its data");
    assert!(fixture.dead_hosts().is_empty());
    assert!(fixture.ui.events().is_empty());
}

#[test]
fn overrides_without_a_configuration() {
    let (ui, context) = RecordingUi::with_context(Answer::Yes);
    let failure = declare_dead(&context, &["off".to_owned()], "burnt", true).unwrap_err();
    assert_eq!(failure.code, Code::Usage);
    adopt_or_warn(&context, &ConnectOptions::default());
    assert!(suspend_auto_recovery(&context).unwrap().is_none());
    assert!(ui.events().is_empty());
}

#[test]
fn failed_adoption_is_a_warning() {
    let fixture = Fixture::new(Answer::Yes);
    std::fs::remove_file(fixture.directory.path().join("key")).unwrap();
    adopt_or_warn(&fixture.context, &ConnectOptions::default());
    let events = fixture.ui.events();
    let [UiEvent::Warning(warning)] = &*events else { panic!("{events:?}") };
    assert!(warning.contains("rekindle unattended --adopt"), "{warning}");
}

#[test]
fn suspension_holds_the_action_lock() {
    let fixture = Fixture::new(Answer::Yes);
    let suspension = suspend_auto_recovery(&fixture.context).unwrap();
    assert!(suspension.is_some());
    assert!(open_action_lock(&fixture.context).unwrap().try_lock().is_err());
}

#[test]
fn etcd_may_not_start_while_a_promise_is_open() {
    let fixture = Fixture::new(Answer::Yes);
    let local = local_member(&fixture.context, &ConnectOptions::default()).unwrap();
    ensure_may_start(&fixture.context, &local).unwrap();
    let fenced = Some(FencePromise { epoch: 0, is_kept: false });
    DurableState { fenced, ..DurableState::default() }.save(&fixture.context).unwrap();
    assert_eq!(ensure_may_start(&fixture.context, &local).unwrap_err().code, Code::Refused);
}

#[test]
fn etcd_may_start_without_a_state_directory() {
    let fixture = Fixture::new(Answer::Yes);
    let local = local_member(&fixture.context, &ConnectOptions::default()).unwrap();
    std::fs::remove_dir_all(fixture.directory.path().join("state")).unwrap();
    ensure_may_start(&fixture.context, &local).unwrap();
    // The check was recorded, so a restart in the same boot does not need the storage.
    std::fs::remove_dir_all(fixture.directory.path().join("archive")).unwrap();
    ensure_may_start(&fixture.context, &local).unwrap();
}

#[test]
fn etcd_may_start_if_the_check_cannot_be_recorded() {
    let fixture = Fixture::new(Answer::Yes);
    let local = local_member(&fixture.context, &ConnectOptions::default()).unwrap();
    std::fs::create_dir(fixture.context.state_dir().unwrap().join("unattended.boot")).unwrap();
    ensure_may_start(&fixture.context, &local).unwrap();
    assert!(matches!(fixture.ui.events().last(), Some(UiEvent::Warning(_))));
}
