//! Tests of the runbook's text. The cluster is never contacted.

use super::{Executable, RunbookFacts, RunbookOptions, runbook};
use rekindle_archive::{Archive, Store};
use rekindle_client::{MemberInfo, Role};
use rekindle_ops::runtime::options::ConnectOptions;
use rekindle_ops::runtime::recording::{Answer, RecordingUi, UiEvent};
use rekindle_ops::runtime::time::now;
use rekindle_protocol::exit::Code;
use std::path::Path;

/// Renders the runbook of a cluster whose archive is `root/archive`, and returns it with the events.
fn render(root: &Path, members: Vec<MemberInfo>) -> (String, Vec<UiEvent>) {
    render_with(root, members, &RunbookOptions::default())
}

fn render_with(
    root: &Path,
    members: Vec<MemberInfo>,
    options: &RunbookOptions,
) -> (String, Vec<UiEvent>) {
    let config = format!(
        "
stateDir: {root}/state
clusters:
- name: prod
  endpoints: ['http://a.invalid:2379']
  archives: [{{place: {root}/archive}}]
  member: {{name: a, peerUrls: ['http://a.invalid:2380'], dataDir: /srv/etcd, unit: db.service}}
",
        root = root.display()
    );
    std::fs::write(root.join("config.yaml"), config).unwrap();
    let (ui, context) = RecordingUi::with_context(Answer::No);
    let context = context.with_config(&root.join("config.yaml"), None).unwrap();
    let facts = RunbookFacts::new(&context, options).unwrap();
    let executable = Executable { path: "/bin/rekindle".to_owned(), digest: "00".to_owned() };
    (RunbookFacts { members, ..facts }.render(&executable), ui.events())
}

fn member(id: u64, name: &str) -> MemberInfo {
    MemberInfo {
        id,
        name: name.to_owned(),
        peer_urls: vec![format!("http://{name}.invalid:2380")],
        client_urls: vec![format!("http://{name}.invalid:2379")],
        role: Role::Voter,
    }
}

#[test]
fn commands_name_the_members_the_archive_and_the_configuration() {
    let directory = tempfile::tempdir().unwrap();
    let archive = directory.path().join("archive");
    std::fs::create_dir(&archive).unwrap();
    Archive::init_unencrypted(Store::scratch(&archive).unwrap(), now()).unwrap();
    let (text, events) = render(directory.path(), vec![member(1, "a"), member(2, "b")]);
    assert_eq!(events, []);
    let root = directory.path().display();
    let recover = format!(
        "rekindle recover --all-members {root}/archive --config {root}/config.yaml \
         --config-cluster prod\n"
    );
    let restore = format!(
        "rekindle restore {root}/archive@POINT --name=b \
         --initial-cluster=a=http://a.invalid:2380,b=http://b.invalid:2380 \
         --initial-advertise-peer-urls=http://b.invalid:2380 --data-dir=/srv/etcd\n"
    );
    let replace = "rekindle replace --endpoints=http://b.invalid:2379 --name=a ";
    for want in [&*recover, &*restore, replace, "systemctl stop db.service", "Not encrypted"] {
        assert!(text.contains(want), "{want}\n{text}");
    }
}

#[test]
fn missing_facts_become_placeholders_and_one_warning() {
    let directory = tempfile::tempdir().unwrap();
    let (text, events) = render(directory.path(), Vec::new());
    let warning = format!(
        "the runbook is incomplete: could not read the cluster's member list, the keys of {}/archive",
        directory.path().display()
    );
    assert_eq!(events, [UiEvent::Warning(warning)]);
    for want in ["**This runbook is incomplete**", "--name=NAME", "--identity=IDENTITY-FILE"] {
        assert!(text.contains(want), "{want}\n{text}");
    }
}

#[test]
fn an_outage_runbook_uses_the_configured_member() {
    let directory = tempfile::tempdir().unwrap();
    let (text, _) = render(directory.path(), Vec::new());
    for want in ["recover --all-members", "--name=a ", "=a=http://a.invalid:2380,NAME="] {
        assert!(text.contains(want), "{want}\n{text}");
    }
    let path = directory.path().join("config.yaml");
    let config = std::fs::read_to_string(&path).unwrap().replace("a.invalid", "localhost");
    std::fs::write(&path, config).unwrap();
    let (_, context) = RecordingUi::with_context(Answer::No);
    let (context, options) = (context.with_config(&path, None).unwrap(), RunbookOptions::default());
    let executable = Executable { path: String::new(), digest: String::new() };
    let text = RunbookFacts::new(&context, &options).unwrap().render(&executable);
    assert!(text.contains("--name=a --initial-cluster=a=http://localhost:2380 "), "{text}");
    for unwanted in ["--name=NAME", "PEER-URL", "--host=", "--remote-command"] {
        assert!(!text.contains(unwanted), "{unwanted}\n{text}");
    }
}

#[test]
fn a_distribution_gets_its_own_procedure_with_the_chosen_point() {
    let directory = tempfile::tempdir().unwrap();
    let root = directory.path().display();
    for (source, want) in [
        ("@42", format!("{root}/archive@42")),
        ("42", format!("{root}/archive@42")),
        ("/srv/other archive@latest", "'/srv/other archive@latest'".to_owned()),
    ] {
        let options = RunbookOptions {
            source: Some(source.to_owned()),
            distribution: Some("talos".to_owned()),
            ..RunbookOptions::default()
        };
        let (text, _) = render_with(directory.path(), Vec::new(), &options);
        assert!(text.contains(&format!("rekindle archive export {want} ")), "{text}");
        assert!(text.contains("bootstrap --recover-from="), "{text}");
        for unwanted in ["rekindle replace", "rekindle recover", "rekindle restore "] {
            assert!(!text.contains(unwanted), "{unwanted}\n{text}");
        }
    }
}

#[test]
fn runbook_requires_a_cluster_or_a_known_distribution() {
    let (_, context) = RecordingUi::with_context(Answer::No);
    let connect =
        ConnectOptions { local_etcd: Some("none".to_owned()), ..ConnectOptions::default() };
    for distribution in [None, Some("k4s".to_owned())] {
        let options = RunbookOptions { source: None, distribution, connect: connect.clone() };
        assert_eq!(runbook(&context, &options).unwrap_err().code, Code::Usage);
    }
}

#[test]
fn a_member_name_adds_no_lines_or_markup() {
    let directory = tempfile::tempdir().unwrap();
    let hostile = MemberInfo { name: "x|`y`\nreboot\x1b".to_owned(), ..member(1, "a") };
    let (text, _) = render(directory.path(), vec![hostile]);
    assert!(!text.contains("\nreboot") && !text.contains('\x1b'), "{text}");
    assert!(text.contains(r"| x\|\`y\`\x0areboot\x1b | 1 |"), "{text}");
}

#[test]
fn an_archive_on_the_command_line_gets_its_section() {
    let directory = tempfile::tempdir().unwrap();
    let archive = Archive::init_unencrypted(Store::scratch(directory.path()).unwrap(), now());
    let (_, context) = RecordingUi::with_context(Answer::No);
    let options = RunbookOptions {
        source: Some(directory.path().display().to_string()),
        distribution: Some("k3s".to_owned()),
        ..RunbookOptions::default()
    };
    let executable = Executable { path: String::new(), digest: String::new() };
    let text = RunbookFacts::new(&context, &options).unwrap().render(&executable);
    assert!(text.contains(&format!("Archive ID {}", archive.unwrap().id())), "{text}");
    assert!(!text.contains("--host=NAME") && !text.contains("ARCHIVE"), "{text}");
}

#[test]
fn a_cluster_in_pods_is_restored_through_the_operator() {
    let directory = tempfile::tempdir().unwrap();
    let peer_urls = vec!["http://kv-0.peers.db.svc.cluster.local:2380".to_owned()];
    let (text, _) = render(directory.path(), vec![MemberInfo { peer_urls, ..member(1, "kv-0") }]);
    let restore = "kubectl rekindle restore STATEFULSET --target-namespace db";
    assert!(text.contains(restore) && !text.contains("systemctl"), "{text}");
}
