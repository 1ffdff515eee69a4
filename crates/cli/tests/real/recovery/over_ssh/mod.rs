//! Recovery of three hosts through a real sshd, after `init` on only one of them. Requires root.

mod node;
mod split;

use crate::harness::{Logged, done, exits, told};
use node::{Bootstrap, GREETING, Node, cluster};
use rekindle_testkit::content::program;
use rekindle_testkit::node::AS_SERVICE_USER;
use serde_json::Value;
use std::fs;
use std::io::Write;
use std::process::Stdio;

const ARCHIVE: &str = "/var/backups/etcd";
/// Stand-in for systemctl. It starts nothing, and shows only the settings of the agent's unit.
const SYSTEMCTL: &str = r#"unit=/etc/systemd/system/rekindle.service
case "$*" in
'show rekindle.service '*) grep ^User= $unit; sed -n 's/^\(AmbientCapabilities=\)\(.*\)/\1\L\2/p' $unit.d/init.conf;;
daemon-reload | enable*) ;;
*) exit 1;;
esac"#;

/// Follows the getting-started guide. The base backup has the key `/base`.
fn init(node: &Node) {
    program(&node.path("/usr/local/bin/systemctl"), SYSTEMCTL);
    node.etcdctl("put /base 1");
    let report = done(node.shell(&format!("rekindle init {ARCHIVE} --yes -w=json")));
    let report: Value = serde_json::from_str(&report).unwrap();
    for command in report["systemdCommands"].as_array().unwrap() {
        done(node.shell(command.as_str().unwrap()));
    }
    fs::remove_file(node.path(report["recoveryKeyFile"].as_str().unwrap())).unwrap();
}

/// Starts the agent, and waits until the change log has a new key `/log`.
fn start_agent(node: &Node) -> Logged {
    let mut agent = Logged::start(node.shell(&format!("exec {AS_SERVICE_USER} rekindle agent")));
    agent.wait_for_all(&["continuous backup started", "saved base backup"]);
    node.etcdctl("put /log 1");
    node.wait_for(&format!(
        "rekindle keys {ARCHIVE} --config /etc/rekindle/config.yaml | grep -q /log"
    ));
    agent
}

/// The report of `doctor`, and the only command in its verdict.
#[track_caller]
fn ask_doctor(node: &Node) -> (String, String) {
    let report = node.shell("rekindle doctor").output().unwrap();
    assert!(!report.status.success(), "{}", told(&report));
    let report = String::from_utf8(report.stdout).unwrap();
    let verdict = report.split("\n\n").next().unwrap();
    let pieces = verdict.split('`');
    let commands: Vec<_> = pieces.filter(|piece| piece.starts_with("rekindle ")).collect();
    let [command] = commands[..] else { panic!("expected one command:\n{report}") };
    (report.clone(), command.to_owned())
}

/// Runs the command from `doctor` on a terminal, and confirms its plan.
#[track_caller]
fn follow_doctor(node: &Node) {
    let (report, command) = ask_doctor(node);
    let mut terminal = node.shell("exec script --quiet --return --command \"$0\" /dev/null");
    terminal.arg(&command).stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
    let mut child = terminal.spawn().unwrap();
    child.stdin.take().unwrap().write_all(b"yes\nyes\n").unwrap();
    let output = child.wait_with_output().unwrap();
    // The test harness shows this if any later check fails.
    eprintln!("{report}\n{}", told(&output));
    assert!(output.status.success(), "{command}");
}

/// Asserts that the members form one cluster, which has exactly these keys and accepts writes.
#[track_caller]
fn check_cluster(nodes: &[Node], keys: &[&str]) {
    for node in nodes {
        node.wait_until_healthy();
        let found = node.etcdctl("get --prefix / --keys-only");
        assert_eq!(found.split_whitespace().collect::<Vec<_>>(), keys, "{}", node.name);
    }
    nodes[0].etcdctl("put written after");
    for node in nodes {
        assert_eq!(node.etcdctl("get written --print-value-only"), "after\n", "{}", node.name);
    }
}

/// Asserts that no node but the first has the configuration or a private key of the archive.
#[track_caller]
fn check_secrets_stayed([first, others @ ..]: &[Node; 3]) {
    let search = "grep -rlE -D skip --exclude-dir=pod 'AGE-SECRET-KEY-|^clusters:' \
                  /etc /run /tmp /var";
    assert!(done(first.shell(search)).contains("/etc/rekindle/identity.txt"));
    for node in others {
        exits(1, node.shell(search));
        assert!(!node.path("/etc/rekindle").exists(), "{}", node.name);
    }
}

#[test]
fn needs_sshd_the_command_from_doctor_recovers_three_lost_disks() {
    let nodes = cluster(Bootstrap::Joined);
    let [first, second, _] = &nodes;
    let login = done(first.shell(&format!("ssh {} true", second.address)));
    assert_eq!(login.trim(), GREETING);
    init(first);
    let _agent = start_agent(first);
    nodes.iter().for_each(Node::lose_disk);

    follow_doctor(first);
    check_cluster(&nodes, &["/base", "/log"]);
    check_secrets_stayed(&nodes);
}

/// etcd that is started on empty directories forms a healthy cluster with the same IDs.
#[test]
fn needs_sshd_the_command_from_doctor_recovers_a_cluster_that_restarted_empty() {
    let nodes = cluster(Bootstrap::Static);
    init(&nodes[0]);
    nodes.iter().for_each(Node::lose_disk);
    nodes.iter().for_each(|node| node.end_back_off());
    nodes.iter().for_each(Node::wait_until_healthy);

    follow_doctor(&nodes[0]);
    check_cluster(&nodes, &["/base"]);
}

/// The first manifest lists only its own member, which forms a new cluster on an empty directory.
#[test]
fn needs_sshd_the_command_from_doctor_recovers_after_the_first_member_restarted_alone() {
    let nodes = cluster(Bootstrap::Joined);
    init(&nodes[0]);
    nodes.iter().for_each(Node::lose_disk);
    nodes[0].end_back_off();
    nodes[0].wait_until_healthy();

    follow_doctor(&nodes[0]);
    check_cluster(&nodes, &["/base"]);
}

/// The first manifest lists no other member, and no agent has recorded them.
#[test]
fn needs_sshd_replace_finds_the_other_members_in_the_archive() {
    let nodes = cluster(Bootstrap::Joined);
    let [first, others @ ..] = &nodes;
    init(first);
    first.etcdctl("put /unsaved 1");
    first.lose_disk();
    others.iter().for_each(Node::wait_until_healthy);

    done(first.shell("rekindle replace --yes"));
    check_cluster(&nodes, &["/base", "/unsaved"]);
}

/// `recover` opens the archive again when it has found the other hosts.
#[test]
fn needs_sshd_a_restore_point_means_the_same_throughout_a_recovery() {
    let nodes = cluster(Bootstrap::Joined);
    init(&nodes[0]);
    let plan = |point: &str| {
        let recover = "rekindle recover --all-members --allow-healthy-cluster --dry-run";
        exits(0, nodes[0].shell(&format!("{recover} {point}"))).all()
    };
    for point in ["@now", &format!("{ARCHIVE} --config /etc/rekindle/config.yaml --to-time now")] {
        let printed = plan(point);
        assert_eq!(printed.matches(": selected revision ").count(), 1, "{printed}");
    }
    for point in ["@latest", "@Latest"] {
        let printed = plan(point);
        assert!(printed.contains("will be restored from the backup"), "{printed}");
    }
}

/// A restore would lose the key that no backup has.
#[test]
fn needs_sshd_one_lost_member_is_replaced_from_another_host() {
    let nodes = cluster(Bootstrap::Joined);
    let [first, second, third] = &nodes;
    init(first);
    first.etcdctl("put /unsaved 1");
    let untouched = || [first, third].map(|node| done(node.shell("cat /run/etcd.pid")));
    let processes = untouched();
    second.lose_disk();
    for node in [first, third] {
        node.wait_until_healthy();
    }

    done(first.shell("rekindle recover --all-members --yes"));
    check_cluster(&nodes, &["/base", "/unsaved"]);
    assert_eq!(untouched(), processes, "a healthy member was restarted");
    check_secrets_stayed(&nodes);
}

#[test]
fn needs_sshd_a_killed_recovery_is_rolled_back_by_its_id_alone() {
    let nodes = cluster(Bootstrap::Static);
    let [first, _, third] = &nodes;
    init(first);
    first.etcdctl("put /unsaved 1");
    // The first login after the fence hangs, so the recovery cannot get any further.
    third.write(
        "/var/home/.bashrc",
        "if [ -f /var/lib/etcd ] && mkdir /run/hung 2>/dev/null; then exec sleep infinity; fi\n",
    );
    let mut recover = Logged::start(first.shell(&format!(
        "echo $$ >/run/recover.pid
         exec rekindle recover --all-members {ARCHIVE}@latest --unless-newer --allow-healthy-cluster --yes >&2"
    )));
    third.wait_for("test -e /run/hung");
    done(first.shell("kill -KILL $(cat /run/recover.pid)"));
    let fence = fs::read_to_string(first.path("/var/lib/etcd")).unwrap();
    let id = fence.lines().find_map(|line| line.strip_prefix("Fence: ")).unwrap();
    recover.wait_for("blocked it from starting");

    done(first.shell(&format!("rekindle recover --resume {id} --rollback --yes")));
    check_cluster(&nodes, &["/base", "/unsaved"]);
}
