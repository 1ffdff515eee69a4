//! A common failure of etcd gives one chat message and one resolution from each agent. The message,
//! the dashboard and the manual have the same command, and that command runs.

use crate::agent::chat::{Chat, assert_in_manual, page};
use crate::agent::dashboard::{install_programs, member_setting, shell};
use crate::agent::harness::{Guarding, Place};
use crate::harness::{DEADLINE, done, failed};
use rekindle_os::fs::{Durability, write_atomic};
use rekindle_testkit::etcd::{Host, Hosts, Members};
use rekindle_testkit::{Version, poll_again};
use rustix::process::Signal;
use std::fs;
use std::time::Instant;

const BACKUPS: &str = "  archives: [{url: HERE/archive}]
  capture: {flushInterval: 1s}
  snapshots: [{name: s, schedule: '@every 10s', destinations: [HERE/NAME.db]}]
";
const NO_CAPTURE: &str = "  archives: [{url: HERE/archive}]\n  capture: {enabled: false}\n";

/// The agent on a member's host. It is given only that member's endpoint, as by `rekindle init`.
struct Agent {
    process: Guarding,
    address: String,
    chat: Chat,
}

fn configure(place: &Place, host: &Host, fields: &str) -> Chat {
    let chat = Chat::start();
    let text = format!(
        "stateDir: HERE/NAME\nlisten: 127.0.0.1:0\nwebhooks: [{}]
alerts: {{maxLag: 30s, accept: [OneDestination]}}
clusters:\n- name: prod\n  endpoints: [{}]\n  member: {}\n  healthCheck: {{interval: 2s}}\n{fields}",
        chat.webhook(),
        host.client_url,
        member_setting(host),
    );
    let text = text.replace("HERE/", &place.path("")).replace("NAME", &host.name);
    fs::write(place.path(&format!("{}.yaml", host.name)), text).unwrap();
    chat
}

impl Agent {
    /// Starts the agent, and waits for its first health check.
    fn start(place: &Place, host: &Host, fields: &str) -> Self {
        let chat = configure(place, host, fields);
        let mut process = Guarding::start(place.path(&format!("{}.yaml", host.name)).as_ref());
        let address = process.address();
        Guarding::wait_for_metric(&address, "rekindle_serving_members{");
        Self { process, address, chat }
    }

    fn wait_for_alert(&self, name: &str) {
        Guarding::wait_for_metric(&self.address, &format!("rekindle_alarm{{name=\"{name}\""));
    }

    /// Expects a message with `title`, and returns its command, which the dashboard and the manual
    /// must have too.
    #[track_caller]
    fn advises(&self, title: &str) -> String {
        let message = self.chat.expect(title);
        let [command] = &message.commands[..] else { panic!("{message:?}") };
        let page = page(&self.address, "/clusters/prod");
        assert!(page.contains(command), "{command} is not in {page}");
        assert_in_manual(command);
        command.clone()
    }

    /// Expects the resolution as the only further message.
    #[track_caller]
    fn resolves(self, title: &str) {
        self.chat.expect(&format!("Resolved: {title}"));
        let deadline = Instant::now() + DEADLINE;
        while Guarding::metrics(&self.address).contains("severity=\"critical\"") {
            assert!(poll_again(deadline), "{}", Guarding::metrics(&self.address));
        }
        self.process.stop();
        self.chat.expect_no_more();
    }
}

/// Three members, of which the last is the leader.
fn three_hosts() -> (Hosts, Place) {
    let (hosts, place) = (Hosts::start(Version::LATEST, Members(3), false), Place::new());
    hosts.move_leader(2);
    hosts.put("/a", "1");
    install_programs(&place);
    (hosts, place)
}

#[test]
fn a_stopped_member() {
    let (hosts, place) = three_hosts();
    let [mut own, mut other] =
        [0, 1].map(|number| Agent::start(&place, hosts.host(number), BACKUPS));
    for agent in [&mut own, &mut other] {
        agent.process.wait_for_any(&["saved base backup", "standing by"]);
    }
    hosts.take_down(0, Host::end);
    // Only the member's own host knows that its data is intact.
    let message = own.chat.expect("Critical: Member is unhealthy");
    assert!(
        message.text.contains("restart etcd") && !message.text.contains("replac"),
        "{message:?}"
    );
    let replace = other.advises("Critical: Member is unhealthy");
    other.wait_for_alert("RecoveryWanted");

    fs::remove_dir_all(&hosts.host(0).data_dir).unwrap();
    // Real hosts have their configurations at the same path.
    done(shell(&place, &format!("{} --yes", replace.replace("m1.yaml", "m0.yaml"))));
    own.resolves("Member is unhealthy");
    other.resolves("Member is unhealthy");
}

#[test]
fn a_lost_quorum() {
    let (hosts, place) = three_hosts();
    let mut agents = [0, 1, 2].map(|number| Agent::start(&place, hosts.host(number), BACKUPS));
    for agent in &mut agents {
        agent.process.wait_for_any(&["saved base backup", "standing by"]);
    }
    hosts.host(0).signal(Signal::KILL);
    hosts.host(1).signal(Signal::KILL);
    let commands =
        agents.each_ref().map(|agent| agent.advises("Critical: Quorum is lost or unreachable"));
    hosts.host(2).signal(Signal::KILL);
    for agent in &agents {
        agent.wait_for_alert("ArchiveBehind");
        agent.wait_for_alert("JobOverdue");
    }
    done(shell(&place, &format!("{} --yes", commands[0])));
    assert_eq!(hosts.etcdctl_json(&["get", "/a"])["count"], 1);
    for agent in agents {
        agent.resolves("Quorum is lost or unreachable");
    }
}

#[test]
fn a_lost_quorum_without_an_archive() {
    let (hosts, place) = (Hosts::start(Version::LATEST, Members(1), false), Place::new());
    install_programs(&place);
    hosts.put("/a", "1");
    let fields = "  snapshots: [{name: s, schedule: '@every 1000h', destinations: [HERE/s.db]}]\n";
    let agent = Agent::start(&place, hosts.host(0), fields);
    done(["agent", "backup-now", "--wait", "--config", &place.path("m0.yaml")]);
    hosts.host(0).lose();
    let message = agent.chat.expect("Critical: Quorum is lost or unreachable");
    done(shell(&place, &format!("{} --yes", message.commands[0])));
    assert_eq!(hosts.etcdctl_json(&["get", "/a"])["count"], 1);
    agent.resolves("Quorum is lost or unreachable");
}

#[test]
fn rejected_credentials() {
    let hosts = Hosts::with(Version::LATEST, Members(1)).flag("--bcrypt-cost=4").start();
    let place = Place::new();
    install_programs(&place);
    hosts.enable_users();
    // A health check that finds the file empty raises another alert.
    let set_password = |password| {
        write_atomic(place.path("password").as_ref(), password, 0o600, Durability::Cached).unwrap();
    };
    set_password("right");
    let fields = format!("{BACKUPS}  user: root\n  password: 'file:HERE/password'\n");
    let mut agent = Agent::start(&place, hosts.host(0), &fields);
    agent.process.wait_for("saved base backup");
    set_password("wrong");
    let check = agent.advises("Critical: Agent is rejected by etcd");
    assert!(done(shell(&place, &check)).contains("FAILED  etcd"));
    agent.wait_for_alert("JobOverdue");
    set_password("right");
    agent.resolves("Agent is rejected by etcd");
}

#[test]
fn a_full_database() {
    let hosts = Hosts::with(Version::LATEST, Members(3)).flag("--quota-backend-bytes=2097152");
    let (hosts, place) = (hosts.start(), Place::new());
    install_programs(&place);
    let value = "x".repeat(100_000);
    let deadline = Instant::now() + DEADLINE;
    while hosts.try_etcdctl(&["put", "/a", &value]).is_ok() {
        assert!(poll_again(deadline), "the database does not fill up");
    }
    let agent = Agent::start(&place, hosts.host(0), NO_CAPTURE);
    let defragment = agent.advises("Critical: Database is full");
    done(shell(&place, &format!("{defragment} --yes")));
    hosts.put("/a", "1");
    agent.resolves("Database is full");
}

#[test]
fn a_split() {
    let (hosts, place) = three_hosts();
    let separated = hosts.host(0);
    Agent::start(&place, separated, NO_CAPTURE).process.stop();
    separated.lose();
    separated.begin_new();
    hosts.wait_until_they_serve();
    let agent = Agent::start(&place, separated, NO_CAPTURE);
    let replace = agent.advises("Critical: Cluster is split");
    separated.end();
    done(shell(&place, &format!("{replace} --yes")));
    assert_eq!(hosts.voters().len(), 3);
    agent.resolves("Cluster is split");
}

#[test]
fn an_accepted_warning_is_shown_and_raises_nothing() {
    let (hosts, place) = (Hosts::start(Version::LATEST, Members(1), false), Place::new());
    let agent = Agent::start(&place, hosts.host(0), "  archives: [{url: HERE/archive}]\n");
    let deadline = Instant::now() + DEADLINE;
    let view = loop {
        let view = page(&agent.address, "/api/v1/clusters/prod");
        let view: serde_json::Value = serde_json::from_str(&view).unwrap();
        if view["standing"] == "well" && view["accepted"][0].is_object() {
            break view;
        }
        assert!(poll_again(deadline), "{view:#}");
    };
    assert_eq!(view["accepted"][0]["name"], "OneDestination");
    assert!(
        page(&agent.address, "/clusters/prod")
            .contains("Accepted warning: Only one backup location")
    );
    assert!(!Guarding::metrics(&agent.address).contains("OneDestination"));
    let config = place.path("m0.yaml");
    let check = ["agent", "--check", "--strict", "--config", &config];
    assert!(done(check).contains("alerts.accept: OneDestination"));
    let report: serde_json::Value =
        serde_json::from_str(&done(["doctor", "-w=json", "--config", &config])).unwrap();
    assert!(!report["findings"].to_string().contains("OneDestination"), "{report:#}");
    assert!(report["notes"].to_string().contains("accepted warning OneDestination"), "{report:#}");
    agent.process.stop();
    agent.chat.expect_no_more();

    let valid = fs::read_to_string(&config).unwrap();
    for name in ["OneDestinaton", "NoQuorum", "JobFailed"] {
        fs::write(&config, valid.replace("OneDestination", name)).unwrap();
        let error = failed(2, check);
        assert!(error.contains("alerts.accept[0]") && error.contains(name), "{error}");
    }
}
