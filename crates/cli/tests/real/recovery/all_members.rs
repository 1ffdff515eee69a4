//! Tests of `rekindle recover` that name no host: it finds the hosts, and plans what loses least.

use crate::harness::{done, exits, rekindle, told};
use crate::recovery::harness::pasted;
use crate::recovery::scene::Scene;
use rekindle_testkit::etcd::Host;
use std::fs;
use std::process::Command;

/// `recover` on the host of m0. The members share an address, so their names are the destinations.
pub(super) fn recover(scene: &Scene, more: &[&str]) -> Command {
    let mut command = rekindle(["recover", "--yes", "--config", &scene.path("m0.yaml")]);
    command.args(scene.hosts_reached_by()).args(more).env("HOME", scene.path(""));
    command
}

/// The command in the advice of a failure that contains this text.
pub(super) fn advised(text: &str, containing: &str) -> String {
    let advice = &text[text.rfind("what to do").unwrap_or_else(|| panic!("{text}"))..];
    let command = advice.split('`').skip(1).step_by(2).find(|it| it.contains(containing));
    command.unwrap_or_else(|| panic!("{text}")).to_owned()
}

pub(super) fn make_unreachable(scene: &Scene, name: &str) {
    let script = format!("[ $NAME != {name} ] || {{ echo 'no route' >&2; exit 255; }}");
    scene.script("lie", &format!("{script}\nexec /bin/sh -c \"$1\""));
}

#[test]
fn other_hosts_need_neither_the_archive_nor_its_key() {
    let scene = Scene::new(3);
    let (sealed, identity) = (scene.path("sealed"), scene.path("identity"));
    done(rekindle(["archive", "init", &sealed, "--generate-keys", &identity]));
    scene.fill(0, 5);
    done(rekindle(["save", &sealed, "--endpoints", &scene.hosts.endpoints()]));
    scene.hosts.iter().for_each(Host::lose);
    let log = scene.path("sent");
    scene.script("lie", &format!("echo \"$1\" >> {log}; exec /bin/sh -c \"$1\""));
    let text = done(recover(&scene, &[&sealed, "--identity", &identity]));
    assert!(text.contains("3 of 3 members report this HashKV"), "{text}");
    let sent = fs::read_to_string(log).unwrap();
    assert!(sent.contains("on-host stage") && !sent.contains(&identity), "{sent}");
    assert!(!sent.contains(&format!("-- {sealed}")), "{sent}");
    scene.has(5);
}

/// The archive's disk can be lost together with etcd's.
#[test]
fn a_missing_archive_blocks_no_recovery_from_other_data() {
    let scene = Scene::new(3);
    let (snapshot, config) = (scene.path("snapshot.db"), scene.path("m0.yaml"));
    scene.fill(0, 5);
    done(["save", &snapshot, "--endpoints", &scene.hosts.endpoints()]);
    scene.fill(5, 8);
    fs::remove_dir_all(scene.path("archive")).unwrap();
    for command in ["check", "doctor"] {
        exits(10, [command, "--config", &config]);
    }

    scene.hosts.take_down(0, Host::lose);
    done(["replace", "--yes", "--config", &config]);
    scene.has(8);

    scene.hosts.iter().for_each(Host::end);
    done(recover(&scene, &["--all-members", &snapshot]));
    scene.has(8);

    scene.hosts.iter().for_each(Host::lose);
    done(recover(&scene, &["--all-members", &snapshot]));
    scene.has(5);
}

#[test]
fn starts_and_replaces_members_without_a_restore() {
    let scene = Scene::new(3);
    scene.fill(0, 5);
    scene.save();
    scene.fill(5, 8);
    exits(4, recover(&scene, &[]));

    scene.hosts.take_down(1, Host::end);
    let text = done(recover(&scene, &[]));
    assert!(text.contains("will be started with its data"), "{text}");

    scene.hosts.take_down(2, Host::lose);
    let text = done(recover(&scene, &["--dry-run"]));
    assert!(text.contains("will be replaced") && !scene.hosts.host(2).runs(), "{text}");
    let text = done(recover(&scene, &[]));
    assert!(text.contains("3 of 3 members are available"), "{text}");
    scene.has(8);

    // After a power cut, one disk is gone. It is on the host that runs the command.
    scene.hosts.iter().for_each(Host::end);
    scene.hosts.host(0).lose();
    let text = done(recover(&scene, &[]));
    assert!(text.contains("m0 will then be replaced"), "{text}");
    assert!(text.contains("3 of 3 members are available"), "{text}");
    scene.has(8);
}

#[test]
fn a_host_that_cannot_be_asked_does_not_count_as_lost() {
    let scene = Scene::new(3);
    scene.fill(0, 5);
    scene.save();
    scene.hosts.iter().for_each(Host::end);
    make_unreachable(&scene, "m2");
    let text = exits(1, recover(&scene, &[])).all();
    assert!(text.contains("2 of 3 members") && text.contains("a member is still down"), "{text}");

    // The only intact data is on the unreachable host.
    scene.hosts.iter().take(2).for_each(Host::lose);
    for flags in [&["--dry-run"][..], &[]] {
        let text = exits(4, recover(&scene, flags)).all();
        assert!(text.contains("the host of m2 could not be inspected"), "{text}");
        assert!(text.contains("--all-members --exclude-member m2"), "{text}");
    }
    let text = done(recover(&scene, &["--all-members", "--exclude-member=m2"]));
    assert!(text.contains("2 of 2 members are available"), "{text}");
}

#[test]
fn the_id_alone_resumes_the_chosen_point_and_rolls_back() {
    let scene = Scene::new(3);
    scene.fill(0, 5);
    scene.save();
    scene.fill(5, 7);
    let by_id = |more: &[&str]| {
        let mut command = rekindle(["recover", "--yes", "--resume=r1"]);
        command.args(more).env("HOME", scene.path(""));
        command
    };
    // Without room, the hosts are fenced first. One then loses its connection, and stays away.
    let away = scene.path("away");
    let script = format!(
        "case \"$NAME $1\" in m2*' on-host stage '*) touch {away};; esac\n\
         [ $NAME != m2 ] || [ ! -e {away} ] || exit 255\n\
         case \"$1\" in *' on-host look '*) /bin/sh -c \"$1\" | sed 's/spareBytes\":[0-9]*/spareBytes\":0/'; exit;; esac\n\
         exec /bin/sh -c \"$1\""
    );
    scene.script("lie", &script);
    let latest = format!("{}@latest", scene.path("archive"));
    let words = [&*latest, "--allow-healthy-cluster", "--resume=r1"];
    let text = exits(5, recover(&scene, &words)).all();
    assert!(text.contains("run `rekindle recover` with `--resume r1`"), "{text}");
    // The other two serve again, and a newer backup reaches the archive.
    scene.hosts.wait_until_serving(&["m0", "m1"]);
    scene.save();
    fs::remove_file(scene.path("lie")).unwrap();
    done(by_id(&[]));
    scene.has(5);

    exits(4, by_id(&["--rollback"]));
    let text = done(by_id(&["--rollback", "--allow-healthy-cluster"]));
    assert!(text.contains("The previous cluster is serving requests again"), "{text}");
    scene.has(7);
}

#[test]
fn salvages_only_corrupt_data_and_asks_before_a_loss() {
    let scene = Scene::new(1);
    scene.fill(0, 5);
    let host = scene.hosts.host(0);
    host.end();
    // Without its WAL, nothing proves that the database has the last writes.
    for segment in fs::read_dir(host.data_dir.join("member/wal")).unwrap() {
        fs::write(segment.unwrap().path(), [0xff; 4096]).unwrap();
    }
    let refused = recover(&scene, &[]).output().unwrap();
    assert_eq!(refused.status.code(), Some(4), "{}", told(&refused));
    let command = advised(&told(&refused), "--accept-loss");
    let text = done(pasted(&format!("{command} --yes"), scene.path("").as_ref()));
    assert!(text.contains("restored from the salvaged data of m0"), "{text}");
    scene.has(5);
}

#[test]
fn the_configuration_sets_the_revision_bump() {
    let scene = Scene::new(1);
    scene.fill(0, 5);
    scene.save();
    let host = scene.hosts.host(0);
    host.lose();
    scene.configure(host, &host.stop, "  recover: {bumpRevision: 1000}\n");
    exits(2, recover(&scene, &[]));
    scene.configure(host, &host.stop, "  recover: {bumpRevision: 1000, markCompacted: true}\n");
    done(recover(&scene, &[]));
    assert_eq!(scene.hosts.etcdctl_json(&["get", "/0"])["header"]["revision"], 1006);
    host.lose();
    scene.configure(host, &host.stop, "  recover: {bumpRevision: 0}\n");
    done(recover(&scene, &[]));
    assert_eq!(scene.revision(), 6);
}

/// Asserts a refusal for `reason`, in a dry run too, and then runs the command that it advises.
#[track_caller]
fn refuses_until_chosen(scene: &Scene, reason: &str, flag: &str) {
    exits(4, recover(scene, &["--all-members", "--dry-run"]));
    let text = exits(4, recover(scene, &["--all-members"])).all();
    assert!(text.contains("or member may have newer data") && text.contains(reason), "{text}");
    done(pasted(&format!("{} --yes", advised(&text, flag)), scene.path("").as_ref()));
}

#[test]
fn an_archive_that_cannot_be_opened_may_be_newer() {
    let scene = Scene::new(1);
    scene.fill(0, 5);
    scene.save();
    let (sealed, identity) = (scene.path("sealed"), scene.path("identity"));
    done(rekindle(["archive", "init", &sealed, "--generate-keys", &identity]));
    scene.fill(5, 7);
    done(rekindle(["save", &sealed, "--endpoints", &scene.hosts.endpoints()]));
    let config = fs::read_to_string(scene.path("m0.yaml")).unwrap();
    let both = format!("archives: [{{name: other, place: {sealed}}}, ");
    fs::write(scene.path("m0.yaml"), config.replace("archives: [", &both)).unwrap();
    scene.hosts.host(0).lose();
    refuses_until_chosen(&scene, "a backup cannot be opened", "--to-revision");
    scene.has(5);
}

#[test]
fn a_journal_that_is_not_uploaded_may_be_newer_than_a_survivor() {
    let scene = Scene::new(3);
    scene.fill(0, 5);
    scene.save();
    scene.fill(5, 7);
    scene.has(7);
    scene.hosts.iter().for_each(Host::end);
    scene.hosts.iter().skip(1).for_each(Host::lose);
    let claim = "/bin/sh -c \"$1\" | sed 's/\"hasJournal\":false/\"hasJournal\":true/'";
    let steps = format!("*' on-host deliver'*) exit 1;; *' on-host look '*) {claim};;");
    scene.script("lie", &format!("case \"$1\" in {steps} *) exec /bin/sh -c \"$1\";; esac"));
    let text = exits(4, recover(&scene, &[])).all();
    assert!(text.contains("an upload failed"), "{text}");
    done(pasted(&format!("{} --yes", advised(&text, "--from")), scene.path("").as_ref()));
    scene.has(7);
}

#[test]
fn corrupt_data_may_be_newer_than_a_survivor() {
    let scene = Scene::new(3);
    scene.fill(0, 5);
    scene.has(5);
    scene.hosts.take_down(0, Host::end);
    scene.fill(5, 9);
    scene.hosts.iter().skip(1).for_each(Host::end);
    let corrupt = r#"s/"sound":true/"sound":false/; s/"fault":null/"fault":{"message":"corrupt","kind":"CorruptDatabase","isUnreadable":false}/"#;
    scene.lie("m", "look", corrupt);
    refuses_until_chosen(&scene, "the corrupt data of m1", "--from");
    scene.has(5);
}
