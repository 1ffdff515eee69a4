//! The first member has restarted empty, and runs as a cluster of its own beside the other two.

use super::node::{Bootstrap, Node, cluster};
use super::{ask_doctor, check_cluster, follow_doctor, init};
use crate::harness::{done, told};
use rekindle_testkit::node::MANIFEST;
use std::fs;

const KEYS: &[&str] = &["/base", "/newest"];

/// A cluster whose first member has lost its disk, and is stopped. Without a backup, only an old copy
/// of its data lists the others.
fn without_first_disk(has_backup: bool) -> [Node; 3] {
    let nodes = cluster(Bootstrap::Joined);
    let [first, _, last] = &nodes;
    if has_backup {
        init(first);
    } else {
        first.etcdctl("put /base 1");
        done(first.shell("cp -a /var/lib/etcd /var/lib/etcd.old"));
    }
    last.etcdctl("put /newest 1");
    first.lose_disk();
    nodes
}

fn start_alone(node: &Node) {
    node.end_back_off();
    node.wait_until_healthy();
}

/// The last member has no quorum, so the first one cannot be replaced.
#[test]
fn needs_sshd_the_command_from_doctor_ends_a_split_whose_other_side_has_no_quorum() {
    for (has_backup, is_second_lost) in [(true, true), (false, true), (false, false)] {
        let nodes = without_first_disk(has_backup);
        let [first, second, _] = &nodes;
        if is_second_lost {
            second.lose_disk();
        } else {
            second.kill_etcd();
        }
        start_alone(first);

        follow_doctor(first);
        check_cluster(&nodes, KEYS);
    }
}

/// A timeout does not prove that the other side has no quorum. A member without a leader does.
#[test]
fn needs_sshd_doctor_advises_a_recovery_only_if_the_other_side_has_no_quorum() {
    let nodes = without_first_disk(false);
    let [first, second, last] = &nodes;
    // With its old cluster ID, the first member would follow the leader of the others.
    let manifest = fs::read_to_string(first.path(MANIFEST)).unwrap();
    first.write(MANIFEST, &manifest.replace("-cluster-state=new", "-cluster-token=other"));
    start_alone(first);
    last.wait_until_healthy();
    // No host has this hardware address, so connections from the first host to the second time out.
    let neighbour = format!("{} dev eth0", second.address);
    done(first.shell(&format!("ip neigh replace {neighbour} lladdr 02:00:00:00:00:01")));
    let (report, command) = ask_doctor(first);
    assert!(command.starts_with("rekindle replace "), "{report}");

    second.kill_etcd();
    last.wait_until_without_leader();
    let (report, command) = ask_doctor(first);
    assert!(command.starts_with("rekindle recover "), "{report}");

    done(first.shell(&format!("ip neigh delete {neighbour}")));
    follow_doctor(first);
    check_cluster(&nodes, KEYS);
}

/// Neither etcd's settings nor its new data list the other members, and they do not answer.
#[test]
fn needs_sshd_recover_finds_the_other_members_in_data_that_was_moved_aside() {
    let nodes = without_first_disk(false);
    let [first, others @ ..] = &nodes;
    others.iter().for_each(|node| node.kill_etcd());
    start_alone(first);

    let recover = "rekindle recover --all-members --allow-healthy-cluster --yes";
    let output = first.shell(recover).output().unwrap();
    let printed = told(&output);
    assert!(output.status.success() && printed.contains("3 of 3 members"), "{printed}");
    check_cluster(&nodes, KEYS);
}
