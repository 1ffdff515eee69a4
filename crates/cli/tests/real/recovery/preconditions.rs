//! Tests of what `recover` and `replace` refuse before their first change, and of the advice.

use crate::harness::{done, failed, rekindle};
use crate::recovery::harness::{member, pasted};
use crate::recovery::scene::Scene;
use rekindle_testkit::Version;
use rekindle_testkit::content::program;
use rekindle_testkit::etcd::{Host, Hosts, Members};
use std::fs;
use std::path::Path;

/// The first command in backticks that contains `part`.
#[track_caller]
pub(super) fn suggested<'a>(refusal: &'a str, part: &str) -> &'a str {
    let mut commands = refusal.split('`').skip(1).step_by(2);
    commands.find(|command| command.contains(part)).unwrap_or_else(|| panic!("{part}: {refusal}"))
}

/// The disks are intact, but list peer URLs at which the members no longer find each other.
#[test]
fn members_at_new_addresses_are_restored_instead_of_started() {
    let scene = Scene::new(2);
    scene.fill(0, 5);
    scene.hosts.iter().for_each(Host::end);
    let new_url = |host: &Host| host.peer_url.replace("127.0.0.1", "127.0.0.2");
    for host in scene.hosts.iter() {
        let moved =
            |path: &Path| fs::read_to_string(path).unwrap().replace(&host.peer_url, &new_url(host));
        let run = Path::new(&host.start).with_file_name("run");
        program(&run, &moved(&run));
        let config = scene.path(&format!("{}.yaml", host.name));
        fs::write(&config, moved(config.as_ref())).unwrap();
    }

    failed(4, scene.recover(&["--dry-run"]));
    let refusal = failed(4, scene.recover(&[]));
    assert!(!scene.hosts.iter().any(Host::runs), "{refusal}");
    let restore = suggested(&refusal, "--from=m");
    done(pasted(&format!("{restore} --yes"), scene.path("").as_ref()));
    scene.has(5);
    let members = scene.hosts.etcdctl(&["member", "list"]);
    assert!(scene.hosts.iter().all(|host| members.contains(&new_url(host))), "{members}");
}

#[test]
fn a_standby_host_with_the_same_name_is_not_the_original_member() {
    let scene = Scene::new(1);
    scene.fill(0, 5);
    let snapshot = scene.path("s.db");
    done(rekindle(["save", &snapshot, "--endpoints", &scene.hosts.endpoints()]));
    let standby = Scene::new(1);
    let host = standby.hosts.host(0);
    assert_eq!(host.name, scene.hosts.host(0).name);
    host.lose();
    let recover = || {
        let mut command = rekindle(["recover", &snapshot, "--yes"]);
        command.args(member(&standby.hosts, host));
        command
    };

    failed(4, recover().arg("--dry-run"));
    let refusal = failed(4, recover());
    assert!(!host.data_dir.exists(), "{refusal}");
    let exclude = ["--exclude-member", &host.name];
    assert!(refusal.contains(&exclude.join(" ")), "{refusal}");
    scene.hosts.host(0).end();
    done(recover().args(exclude));
    standby.has(5);
}

/// etcd 3.5.16 adds no member while a voting member is down.
#[test]
fn a_member_is_not_removed_if_etcd_would_refuse_to_add_it() {
    let scene = Scene::of(Hosts::start(Version::V3_5_16, Members(5), false), None);
    let hosts = &scene.hosts;
    scene.fill(0, 5);
    let lost = [hosts.host(3), hosts.host(4)];
    lost.into_iter().for_each(Host::lose);
    hosts.wait_until_serving(&["m0", "m1", "m2"]);
    let replace = |host| {
        let mut command = rekindle(["replace", "--yes"]);
        command.args(member(hosts, host));
        command
    };

    failed(4, replace(lost[0]).arg("--dry-run"));
    let refusal = failed(4, replace(lost[0]));
    assert_eq!(hosts.voters().len(), 5, "{refusal}");
    done(pasted(suggested(&refusal, "member remove"), scene.path("").as_ref()));
    for host in lost {
        done(replace(host));
    }
    assert_eq!(hosts.voters().len(), 5);
    scene.has(5);
}
