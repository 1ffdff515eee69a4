//! Tests of `rekindle recover` against real clusters, with a stand-in for ssh.

use crate::harness::{BINARY, done, exits, rekindle, told};
use crate::recovery::harness::{at_a_terminal, killed_after, member, pasted};
use crate::recovery::scene::Scene;
use crate::restore::command::BUMP;
use rekindle_testkit::Version;
use rekindle_testkit::certs::{Ca, Leaf};
use rekindle_testkit::content::program;
use rekindle_testkit::etcd::{Certificates, Host};
use rustix::process::Signal;
use std::fs;
use std::path::Path;
use std::process::Output;

/// Whether the command started a rollback, or completed one on any host.
fn began_rollback(output: &Output) -> bool {
    let text = told(output);
    text.contains("rolling back all hosts") || text.contains(": rolled back\n")
}

#[test]
fn restores_from_archive_after_losing_all_disks() {
    let scene = Scene::grown(Version::LATEST);
    scene.fill(0, 10);
    scene.save();
    let serves = scene.run(&[&scene.path("archive")]);
    assert_eq!(serves.status.code(), Some(4), "{}", told(&serves));
    assert!(
        told(&serves).contains("the cluster is serving requests (revision"),
        "{}",
        told(&serves)
    );
    let typed = on_paper(&scene, "m0", &[], ["rekindle recover", "--all-members"]);
    scene.hosts.iter().for_each(Host::lose);
    let planned = scene.run(&["--dry-run", &scene.path("archive")]);
    assert!(told(&planned).contains("will be restored from the backup"), "{}", told(&planned));
    // Run the runbook's command, changing only how hosts are reached and adding `--yes`.
    let mut command = pasted(&format!("{typed} --yes \"$@\""), scene.path("").as_ref());
    command.arg("bash").args(scene.hosts_reached_by());
    let text = exits(0, command).all();
    assert!(text.contains("3 of 3 members"), "{text}");
    assert!(text.contains("3 of 3 members report this HashKV"), "{text}");
    scene.has(10);
}

/// The runbook command that starts with `words[0]` and contains `words[1]`.
#[track_caller]
fn on_paper(scene: &Scene, name: &str, flags: &[&str], words: [&str; 2]) -> String {
    let config = format!("--config={}", scene.path(&format!("{name}.yaml")));
    let paper = exits(0, rekindle([&["runbook", &config], flags].concat())).all();
    let is_it = |line: &&str| line.starts_with(words[0]) && line.contains(words[1]);
    let line = paper.lines().map(str::trim).find(is_it);
    line.unwrap_or_else(|| panic!("{words:?}: {paper}")).to_owned()
}

/// After a power cut on all hosts, nothing is restored and nothing is lost.
#[test]
fn restarts_intact_quorum_without_data_loss() {
    let scene = Scene::grown(Version::V3_5_16);
    scene.fill(0, 5);
    scene.save();
    scene.fill(5, 9);
    scene.hosts.iter().for_each(Host::end);
    scene.hosts.host(1).lose();
    let text = exits(0, scene.recover(&[&scene.path("archive")])).all();
    assert!(
        text.contains("no data will be lost")
            && text.contains("`rekindle replace` on the host of m1"),
        "{text}"
    );
    let (lost, directory) = (scene.hosts.host(1), scene.path(""));
    // The member returns under a name that a shell would expand.
    let run = Path::new(&lost.start).with_file_name("run");
    let script = fs::read_to_string(&run).unwrap();
    let replace = on_paper(&scene, "m1", &[], ["rekindle replace", "--name=m1 "]);
    done(pasted(&format!("{replace} --yes"), directory.as_ref()));
    lost.end();
    program(&run, &script.replace("--name m1 ", "--name 'm $(touch ran)' "));
    lost.begin();
    scene.hosts.wait_until_they_serve();
    // The runbook is printed with only the endpoint of the member that is then lost.
    let endpoint = format!("--endpoints={}", lost.client_url);
    let replace = on_paper(&scene, "m1", &[&endpoint], ["rekindle replace", "touch"]);
    scene.hosts.take_down(1, Host::lose);
    done(pasted(&format!("{replace} --yes"), directory.as_ref()));
    assert!(!Path::new(&scene.path("ran")).exists());
    scene.has(9);
}

/// The one remaining member has newer data than the backup, so it is the source.
#[test]
fn prefers_surviving_disk_to_older_backup() {
    let scene = Scene::grown(Version::V3_5_16);
    scene.fill(0, 5);
    scene.save();
    scene.fill(5, 9);
    for number in [0, 2] {
        scene.hosts.host(number).lose();
    }
    // The member runs without a quorum. A real run stops it for inspection, and a dry run shows the
    // same plan.
    let planned = exits(0, scene.recover(&["--dry-run", &scene.path("archive")])).all();
    assert!(planned.contains("It will be stopped first"), "{planned}");
    assert!(planned.contains("4 revisions on m1 will be kept"), "{planned}");
    assert!(scene.hosts.host(1).runs());
    let text = exits(0, scene.recover(&[&scene.path("archive")])).all();
    assert!(text.contains("restored from the data of m1"), "{text}");
    assert!(text.contains("4 revisions on m1 will be kept"), "{text}");
    scene.has(9);
    // `--from=backup` overrides that choice.
    let text = exits(
        0,
        scene.recover(&["--from=backup", "--allow-healthy-cluster", &scene.path("archive")]),
    )
    .all();
    // The restored cluster has another ID, but continues the history of this backup.
    assert!(text.contains("will be lost (affected: 4 new keys)"), "{text}");
    scene.has(5);
}

/// Two of three members serve after an interrupted run. A later run that fails early must not roll
/// back their writes.
#[test]
fn failed_resume_does_not_roll_back_serving_cluster() {
    let scene = Scene::new(3);
    scene.fill(0, 5);
    scene.save();
    scene.hosts.iter().for_each(Host::lose);
    let words = ["--resume=r1", &scene.path("archive")];
    let etcdctl = Version::LATEST.binary("etcdctl").display().to_string();
    let serves = format!(
        "until {etcdctl} --endpoints={} --command-timeout=1s get / >/dev/null 2>&1; do :; done; exit 1",
        scene.hosts.endpoints()
    );
    scene.instead("m2", "open", &serves);
    let first = scene.run(&words);
    assert!(!first.status.success() && !began_rollback(&first), "{}", told(&first));
    scene.hosts.etcdctl(&["put", "/new", "1"]);
    scene.instead("m2", "open", "exit 1");
    let second = scene.run(&words);
    assert!(!second.status.success() && !began_rollback(&second), "{}", told(&second));
    scene.instead("nobody", "open", "exit 1");
    done(scene.recover(&words));
    scene.has(6);
    // The archive now holds two clusters, but resuming does not need to open it.
    scene.save();
    let again = exits(0, scene.recover(&words)).all();
    assert!(again.contains("already in place on every host"), "{again}");
    scene.has(6);
}

#[test]
fn a_named_backup_is_restored_on_a_healthy_cluster() {
    let scene = Scene::new(1);
    scene.fill(0, 5);
    scene.save();
    let snapshot = scene.path("s.db");
    done(rekindle(["save", &snapshot, "--endpoints", &scene.hosts.endpoints()]));
    scene.fill(5, 6);
    let latest = format!("{}@latest", scene.path("archive"));
    let text = done(scene.recover(&[&latest, "--allow-healthy-cluster"]));
    assert!(text.contains("accepted a test write"), "{text}");
    assert_eq!(scene.revision(), BUMP + 6);
    scene.has(5);
    scene.fill(5, 6);
    let bumped =
        [&*snapshot, "--allow-healthy-cluster", "--bump-revision=1000", "--mark-compacted"];
    done(scene.recover(&bumped));
    assert_eq!(scene.revision(), 1006);
    scene.has(5);
}

#[test]
fn text_from_a_login_script_does_not_corrupt_the_data() {
    let scene = Scene::new(1);
    scene.fill(0, 5);
    scene.hosts.host(0).end();
    scene.script("lie", "printf 'Welcome\\n[m0] '; /bin/sh -c \"$1\" && echo Goodbye");
    done(scene.recover(&["--from=m0", "--etcd", Version::LATEST.binary("etcd").to_str().unwrap()]));
    scene.has(5);
}

/// Each step on this host is a process of its own, but a pipe can be read only once.
#[test]
fn a_key_from_a_pipe_reaches_the_local_steps() {
    let scene = Scene::new(1);
    let (sealed, identity) = (scene.path("sealed"), scene.path("identity"));
    done(rekindle(["archive", "init", &sealed, "--generate-keys", &identity]));
    scene.fill(0, 5);
    done(rekindle(["save", &sealed, "--endpoints", &scene.hosts.endpoints()]));
    scene.hosts.host(0).lose();
    let line = "rekindle recover sealed --config m0.yaml --identity <(cat identity) --yes";
    done(pasted(line, scene.path("").as_ref()));
    scene.has(5);
}

/// Without room beside etcd, the members stop before they get their data. The archive is read before that.
#[test]
fn unreadable_archive_fails_before_etcd_is_stopped() {
    let scene = Scene::new(1);
    let (sealed, identity) = (scene.path("sealed"), scene.path("identity"));
    done(rekindle(["archive", "init", &sealed, "--generate-keys", &identity]));
    scene.fill(0, 5);
    done(rekindle(["save", &sealed, "--endpoints", &scene.hosts.endpoints()]));
    scene.lie("m", "look", "s/\"spareBytes\":[0-9]*/\"spareBytes\":0/");
    done(std::process::Command::new("sh").args([
        "-c",
        r#"for f in "$0"/timelines/*/packs/*; do
        printf corrupt | dd of="$f" bs=1 seek=$(($(wc -c <"$f") - 40)) conv=notrunc; done"#,
        &sealed,
    ]));
    let with_identity = format!("--identity={identity}");
    let words = [&*with_identity, "--from=backup", "--allow-healthy-cluster", &sealed];
    let refused = scene.run(&words);
    assert!(!refused.status.success(), "{}", told(&refused));
    assert!(!told(&refused).contains("stopped etcd"), "{}", told(&refused));
    assert!(scene.hosts.host(0).runs());
    let theirs = scene.run(&["--resume=unattended-x-1", "--rollback"]);
    assert_eq!(theirs.status.code(), Some(4), "{}", told(&theirs));
    assert!(told(&theirs).contains("do not intervene"), "{}", told(&theirs));
}

/// etcd restarted on empty disks is healthy but has no data, and must not become the source.
#[test]
fn never_recovers_from_cluster_started_empty() {
    let scene = Scene::new(3);
    let archive = scene.path("archive");
    scene.fill(0, 10);
    scene.save();
    scene.hosts.iter().for_each(Host::lose);
    let all: Vec<_> = scene.hosts.iter().map(Host::initial).collect();
    scene.hosts.iter().for_each(|host| host.begin_as(&all.join(","), "new"));
    scene.hosts.wait_until_they_serve();
    let refused = told(&scene.run(&[&archive]));
    assert!(refused.contains("The cluster was started with an empty"), "{refused}");
    // The agent backs up the empty cluster. That newest timeline must not be chosen either.
    scene.save();
    let refused = scene.run(&[&archive, "--allow-healthy-cluster"]);
    assert_eq!(refused.status.code(), Some(4));
    let refused = told(&refused);
    assert!(refused.contains("error: etcd was started with an empty"), "{refused}");
    let recommended = refused.lines().find(|line| line.ends_with("(recommended)")).unwrap();
    let further = recommended.split(['@', ' ']).find(|word| word.ends_with(":latest")).unwrap();
    let restore = rekindle(["restore", &archive, "--data-dir", &scene.path("data"), "--dry-run"])
        .args(["--name=m0", "--initial-cluster=m0=http://127.0.0.1:1"])
        .output()
        .unwrap();
    assert!(told(&restore).contains(further), "{}", told(&restore));
    // A time may select the empty timeline, so it causes a warning.
    let mut by_time = rekindle(["restore", &archive, "--to-time=1ms", "--dry-run", "--data-dir"]);
    let warned = told(&by_time.arg(scene.path("data")).output().unwrap());
    assert!(
        warned.contains("warning: etcd was started with an empty or old data directory"),
        "{warned}"
    );
    let text =
        exits(0, scene.recover(&[&format!("{archive}@{further}"), "--allow-healthy-cluster"]))
            .all();
    assert!(text.contains("will be restored from the backup"), "{text}");
    scene.has(10);
}

/// The disks are intact, but hold unwanted changes.
#[test]
fn restores_explicit_point() {
    let scene = Scene::new(1);
    let archive = scene.path("archive");
    scene.fill(0, 5);
    scene.save();
    scene.fill(3, 9);
    scene.hosts.etcdctl(&["del", "/0"]);
    scene.save();
    let point = format!("{archive}@6");
    let plan = told(&scene.run(&[&point, "--allow-healthy-cluster", "--dry-run"]));
    assert!(plan.contains("will be restored from the backup"), "{plan}");
    let text = exits(0, scene.recover(&[&point, "--allow-healthy-cluster"])).all();
    assert!(text.contains("1 of 1 member reports this HashKV"), "{text}");
    scene.has(5);
}

/// The restored data is in place, but etcd fails to start, for example because of a wrong flag.
#[test]
fn rolls_back_if_etcd_fails_to_start() {
    let scene = Scene::new(1);
    scene.fill(0, 5);
    scene.save();
    scene.fill(5, 7);
    let host = scene.hosts.host(0);
    let start = Path::new(&host.start);
    let good = fs::read_to_string(start).unwrap();
    let wrong = scene.path("wrong");
    fs::write(&wrong, "").unwrap();
    // The start command fails only once.
    let failing =
        format!("#!/bin/sh\nrm {wrong} 2>/dev/null && {{ echo wrong flag >&2; exit 1; }}\n");
    fs::write(start, good.replacen("#!/bin/sh\n", &failing, 1)).unwrap();
    let words = ["--from=backup", "--allow-healthy-cluster", &scene.path("archive")];
    let failed = scene.run(&words);
    assert!(began_rollback(&failed), "{}", told(&failed));
    let failed = told(&failed);
    assert!(
        failed.contains("wrong flag") && failed.contains("all hosts were rolled back"),
        "{failed}"
    );
    scene.has(7);
    done(scene.recover(&words));
    scene.has(5);
}

/// A wrong flag also keeps etcd from starting on its previous data. That data is back nevertheless,
/// so the output must not call the rollback a failure.
#[test]
fn reports_a_rollback_after_which_etcd_stays_down() {
    let scene = Scene::new(1);
    scene.fill(0, 5);
    scene.save();
    scene.fill(5, 7);
    let host = scene.hosts.host(0);
    let good = fs::read_to_string(&host.start).unwrap();
    // Like the kubelet, this start command succeeds even if etcd exits.
    fs::write(&host.start, "#!/bin/sh\n").unwrap();
    let archive = scene.path("archive");
    let failed =
        scene.run(&["--from=backup", "--allow-healthy-cluster", "--ready-timeout=10s", &archive]);
    let text = told(&failed);
    assert_eq!(failed.status.code(), Some(1), "{text}");
    let outcome =
        "all hosts were rolled back: the members have their previous data, but Rekindle could not";
    assert!(text.contains(outcome), "{text}");
    fs::write(&host.start, good).unwrap();
    host.begin();
    scene.hosts.wait_until_they_serve();
    scene.has(7);
}

/// If one host fails, no host is changed.
#[test]
fn rolls_back_if_a_host_fails_before_activation() {
    let scene = Scene::new(3);
    scene.fill(0, 5);
    scene.save();
    scene.fill(5, 7);
    let config = scene.path("m2.yaml");
    let good = fs::read_to_string(&config).unwrap();
    // The host cannot restore, because a file blocks its staging directory.
    let elsewhere = good.replace(&scene.path("archive"), &scene.path("nowhere"));
    fs::write(&config, elsewhere).unwrap();
    let staged = scene.hosts.host(2).data_dir.parent().unwrap().to_owned();
    let in_the_way = staged.join("data.staged-r1");
    fs::write(&in_the_way, "in the way").unwrap();
    let words = ["--resume=r1", "--from=backup", "--allow-healthy-cluster", &scene.path("archive")];
    let failed = scene.run(&words);
    assert!(!failed.status.success(), "{}", told(&failed));
    assert!(told(&failed).contains("etcd was not stopped"), "{}", told(&failed));
    scene.has(7);
    let left: Vec<_> =
        fs::read_dir(scene.hosts.host(0).data_dir.parent().unwrap()).unwrap().collect();
    let names: Vec<_> =
        left.into_iter().map(|it| it.unwrap().file_name().into_string().unwrap()).collect();
    assert!(
        !names.iter().any(|name| name.contains("fenced") || name.contains("staged")),
        "{names:?}"
    );
    fs::remove_file(in_the_way).unwrap();
    fs::write(&config, good).unwrap();
    done(scene.recover(&words));
    scene.has(5);
    // A completed recovery can also be rolled back.
    done(scene.recover(&["--resume=r1", "--rollback", "--allow-healthy-cluster"]));
    scene.has(7);
}

/// Two of five members remain, and the cluster requires client certificates.
#[test]
fn recovers_five_tls_members_from_two() {
    let ca = Ca::new("etcd-ca");
    let own = ca.issue("member", &Leaf::server());
    let scene = Scene::with(5, Some(Certificates { ca: ca.path(), own }));
    scene.fill(0, 5);
    scene.save();
    scene.fill(5, 12);
    // With the wrong CA, it is unknown whether the cluster is serving.
    let other = Ca::new("other");
    let unknown = [&scene.reaching()[0], &format!("--cacert={}", other.path().display())];
    let unknown = unknown.map(String::clone);
    let rejected = scene.recover_reaching(&unknown, &[&scene.path("archive")]).output().unwrap();
    assert_eq!(rejected.status.code(), Some(4), "{}", told(&rejected));
    assert!(
        told(&rejected).contains("cannot determine whether the cluster is serving"),
        "{}",
        told(&rejected)
    );
    scene.hosts.wait_until_they_serve();
    for number in [0, 2, 4] {
        scene.hosts.host(number).lose();
    }
    let text = exits(0, scene.recover(&[&scene.path("archive")])).all();
    assert!(text.contains("restored from the data of m"), "{text}");
    assert!(text.contains("5 of 5 members report this HashKV"), "{text}");
    scene.has(12);
}

/// Only one of three hosts is given and the others may be running, so nothing is stopped or
/// restored.
#[test]
fn refuses_if_omitted_members_could_form_a_quorum() {
    let scene = Scene::new(3);
    scene.fill(0, 5);
    scene.save();
    scene.hosts.iter().skip(1).for_each(|host| host.signal(Signal::STOP));
    let one = scene.hosts.host(0);
    let recover = |more: &[&str]| {
        let mut recover = rekindle(["recover", "--yes", &scene.path("archive")]);
        recover.args(member(&scene.hosts, one)).args(more).output().unwrap()
    };
    // The voters come first from the running member, and then from the backup.
    for lost in [false, true] {
        let refused = recover(&[]);
        assert_eq!(refused.status.code(), Some(4), "{}", told(&refused));
        assert!(
            told(&refused).contains("--exclude-member m1 --exclude-member m2"),
            "{}",
            told(&refused)
        );
        if lost {
            break;
        }
        one.lose();
    }
    let refused = recover(&["--exclude-member=m1", "--exclude-member=m3"]);
    assert_eq!(refused.status.code(), Some(0), "one of three is no quorum: {}", told(&refused));
    scene.hosts.iter().skip(1).for_each(|host| {
        host.signal(Signal::CONT);
        host.end();
    });
}

/// The command is killed after a number of output lines, and resumes with the same ID.
#[test]
fn killed_recovery_resumes() {
    let scene = Scene::new(3);
    scene.fill(0, 5);
    scene.save();
    for lines in [1, 4, 7, 9] {
        scene.hosts.iter().for_each(Host::lose);
        let id = format!("--resume=r{lines}");
        let words = [&*id, &scene.path("archive")];
        assert!(killed_after(scene.recover(&words), lines), "it has ended before line {lines}");
        done(scene.recover(&words));
        scene.has(5);
    }
}

/// Follows the instructions of `recover --members`, with separate WAL directories, and gets one
/// cluster.
#[test]
fn manually_copied_member_directories_form_one_cluster() {
    let scene = Scene::new(3);
    scene.fill(0, 5);
    scene.save();
    scene.hosts.iter().for_each(Host::end);
    let all: Vec<_> = scene.hosts.iter().map(Host::initial).collect();
    let (archive, folder) = (scene.path("archive"), scene.path("carried"));
    let mut command = rekindle(["recover", &archive, "--members", &folder]);
    command.args(["--data-dir=/data/etcd", "--wal-dir=/data/log"]);
    command.arg(format!("--initial-cluster={}", all.join(",")));
    done(command);
    for host in scene.hosts.iter() {
        let text = fs::read_to_string(format!("{folder}/{}.txt", host.name)).unwrap();
        let flag = format!("--initial-cluster={}", all.join(","));
        assert!(text.lines().any(|line| line == flag), "{text}");
        let (data, log) =
            (host.data_dir.display().to_string(), host.data_dir.with_file_name("log-dir"));
        let log = log.display().to_string();
        let is_ours = |line: &&str| !line.starts_with('#') && line.contains("/data/");
        let typed = text.lines().filter(is_ours).map(|line| {
            let line = line.replace("/data/etcd", &data).replace("/data/log", &log);
            line.replace("rsync -a", "cp -a").replace("root@HOST:", "")
        });
        let typed = typed.collect::<Vec<_>>().join("\n");
        let ran = std::process::Command::new("/bin/sh").args(["-ec", &typed]).output().unwrap();
        assert!(ran.status.success(), "{typed}\n{}", told(&ran));
        assert!(host.data_dir.join("member.before/snap/db").exists());
        host.begin_with(&[
            ("ETCD_INITIAL_CLUSTER", &all.join(",")),
            ("ETCD_INITIAL_CLUSTER_STATE", "existing"),
            ("ETCD_WAL_DIR", &log),
        ]);
    }
    scene.has(5);
}

/// A single host, described by flags instead of a configuration.
#[test]
fn restores_single_member_from_snapshot_file() {
    let scene = Scene::new(1);
    scene.fill(0, 5);
    let snapshot = scene.path("snapshot.db");
    done(rekindle(["save", &snapshot, "--endpoints", &scene.hosts.endpoints()]));
    let host = scene.hosts.host(0);
    let packed = format!("{snapshot}.gz");
    let gzip = format!("gzip < {snapshot} > {packed}");
    assert!(std::process::Command::new("/bin/sh").args(["-ec", &gzip]).status().unwrap().success());
    let (cut, bytes) = (scene.path("cut.db"), fs::read(&snapshot).unwrap());
    fs::write(&cut, &bytes[..bytes.len() - 32]).unwrap();
    for (flags, code) in [(&[][..], 3), (&["--skip-hash-check"], 0)] {
        let mut command = rekindle(["recover", &cut, "--dry-run", "--allow-healthy-cluster"]);
        let output = command.args(member(&scene.hosts, host)).args(flags).output().unwrap();
        assert_eq!(output.status.code(), Some(code), "{}", told(&output));
    }
    // Generated IDs have a resolution of one second, so both runs could get the same one.
    for (id, file) in [("--resume=plain", &snapshot), ("--resume=packed", &packed)] {
        host.lose();
        let mut command = rekindle(["recover", file, "--yes", id]);
        command.args(member(&scene.hosts, host));
        done(command);
        scene.has(5);
        assert!(Path::new(file).exists());
    }
}

/// Two members that restarted empty keep their IDs, but must not count as a quorum with intact
/// data.
#[test]
fn emptied_members_form_no_quorum_with_intact_ones() {
    let scene = Scene::new(3);
    scene.fill(0, 10);
    let all: Vec<_> = scene.hosts.iter().map(Host::initial).collect();
    let emptied = [scene.hosts.host(0), scene.hosts.host(2)];
    scene.hosts.iter().for_each(Host::end);
    for host in emptied {
        fs::remove_dir_all(&host.data_dir).unwrap();
        host.begin_as(&all.join(","), "new");
    }
    scene.hosts.wait_until_serving(&["m0", "m2"]);
    scene.hosts.iter().for_each(Host::end);
    let text = exits(0, scene.recover(&[])).all();
    assert!(text.contains("restored from the data of m1"), "{text}");
    scene.has(10);
    // If only one member restarted empty, the others are a quorum and start without it.
    scene.hosts.iter().for_each(Host::end);
    fs::remove_dir_all(&scene.hosts.host(0).data_dir).unwrap();
    scene.hosts.host(0).begin_as(&all.join(","), "new");
    scene.hosts.host(0).wait_until_it_has_data();
    let text = exits(0, scene.recover(&[])).all();
    assert!(text.contains("no data will be lost"), "{text}");
    assert!(text.contains("m0 will not be started"), "{text}");
    let host = scene.hosts.host(0);
    assert!(!host.runs());
    // Automatic repair would restart this member, because its data looks intact.
    let mut start = rekindle(["on-host"]);
    let start = start.args(member(&scene.hosts, host)).arg("start").output().unwrap();
    assert_eq!(start.status.code(), Some(4), "{}", told(&start));
    let mut replace = rekindle(["replace", "--yes"]);
    replace.args(member(&scene.hosts, host));
    done(replace);
    scene.has(10);
}

/// The endpoints are unreachable from here, but the hosts see the cluster serve.
#[test]
fn detects_serving_cluster_unreachable_from_this_host() {
    let scene = Scene::new(1);
    scene.fill(0, 5);
    scene.save();
    scene.fill(5, 7);
    let nowhere = ["--endpoints=http://127.0.0.1:1".to_owned()];
    let archive = scene.path("archive");
    let refused = scene.recover_reaching(&nowhere, &[&archive]).output().unwrap();
    assert_eq!(refused.status.code(), Some(4), "{}", told(&refused));
    assert!(
        told(&refused).contains("the cluster is serving requests (revision 8)"),
        "{}",
        told(&refused)
    );
    scene.has(7);
    // The member's host checks the recovered cluster.
    let words = ["--from=backup", "--allow-healthy-cluster", &archive];
    let text = done(scene.recover_reaching(&nowhere, &words));
    assert!(text.contains("1 of 1 member reports this HashKV"), "{text}");
    scene.has(5);
}

/// Declining the plan restarts only the members that were running.
#[test]
fn declining_restarts_only_members_that_were_running() {
    let scene = Scene::new(3);
    scene.fill(0, 5);
    let [stopped, lost, running] = [0, 1, 2].map(|number| scene.hosts.host(number));
    stopped.end();
    lost.lose();
    let words: Vec<_> =
        scene.recover(&[]).get_args().map(|it| it.to_string_lossy().into_owned()).collect();
    let words = words.iter().filter(|word| *word != "--yes").map(|word| format!("'{word}'"));
    let command = format!("{BINARY} {}", words.collect::<Vec<_>>().join(" "));
    let printed = at_a_terminal(&command, "yes\nno\n");
    assert!(
        printed.contains("no data will be lost") && printed.contains("not confirmed"),
        "{printed}"
    );
    running.wait_until_it_has_data();
    assert_eq!([stopped, lost].map(Host::runs), [false, false], "{printed}");
    // After a confirmed run, no fence blocks the replacement of the member without data.
    done(scene.recover(&[]));
    let mut replace = rekindle(["replace", "--yes"]);
    replace.args(member(&scene.hosts, lost));
    done(replace);
    scene.has(5);
}

#[test]
fn rollback_shows_a_plan_and_needs_a_started_recovery() {
    let scene = Scene::new(1);
    scene.fill(0, 5);
    scene.save();
    scene.fill(5, 7);
    let archive = scene.path("archive");
    done(scene.recover(&["--resume=r1", "--from=backup", "--allow-healthy-cluster", &archive]));
    let config = scene.path("m0.yaml");
    let good = fs::read_to_string(&config).unwrap();
    fs::write(&config, good.replace("m0/data", "m0/date")).unwrap();
    let wrong = scene.run(&["--from=backup", "--allow-healthy-cluster", &archive]);
    assert_eq!(wrong.status.code(), Some(4), "{}", told(&wrong));
    assert!(told(&wrong).contains("data directory mismatch"), "{}", told(&wrong));
    assert!(scene.hosts.host(0).runs(), "it was stopped");
    fs::write(&config, good).unwrap();
    let unknown = scene.run(&["--resume=r2", "--rollback"]);
    assert_eq!(unknown.status.code(), Some(6), "{}", told(&unknown));
    let refused = scene.run(&["--resume=r1", "--rollback"]);
    assert_eq!(refused.status.code(), Some(4), "{}", told(&refused));
    let planned = exits(
        0,
        scene.recover(&["--resume=r1", "--rollback", "--allow-healthy-cluster", "--dry-run"]),
    )
    .all();
    assert!(
        planned.contains("move the restored data aside, then move the old data back"),
        "{planned}"
    );
    scene.has(5);
    // The stop command returns before etcd has exited.
    let host = scene.hosts.host(0);
    let slow = format!("(sleep 0.5; exec {}) >/dev/null 2>&1 &", host.stop);
    scene.configure(host, &scene.script("slow", &slow), "");
    done(scene.recover(&["--resume=r1", "--rollback", "--allow-healthy-cluster"]));
    scene.has(7);
}

/// A rollback also removes the restored data from a host that had no data directory. Otherwise it
/// would serve next to the old cluster.
#[test]
fn rollback_removes_restored_data_from_empty_host() {
    let scene = Scene::new(3);
    scene.fill(0, 5);
    scene.save();
    let [left, gone, other] = [0, 1, 2].map(|number| scene.hosts.host(number));
    gone.lose();
    other.lose();
    left.end();
    let archive = scene.path("archive");
    done(scene.recover(&["--resume=r1", "--from=backup", &archive]));
    scene.has(5);
    done(scene.recover(&["--resume=r1", "--rollback", "--allow-healthy-cluster"]));
    assert_eq!([gone, other].map(Host::runs), [false, false]);
    assert!(!gone.data_dir.join("member").exists() && !other.data_dir.join("member").exists());
    // A host fenced by an interrupted recovery must not count as a host without data.
    done(scene.recover(&["--resume=r2", "--from=backup", &archive]));
    fs::remove_dir_all(gone.data_dir.with_added_extension("fenced-r2")).unwrap();
    gone.end();
    fs::remove_dir_all(&gone.data_dir).unwrap();
    fs::write(
        &gone.data_dir,
        "This file keeps etcd from starting: rekindle has fenced its data directory.\nFence: r2\n",
    )
    .unwrap();
    let refused = scene.run(&["--allow-healthy-cluster", &archive]);
    assert!(told(&refused).contains("--resume r2"), "{}", told(&refused));
}

/// The restored files keep the old owner, so that an etcd that does not run as root can read them.
#[test]
fn needs_root_restored_files_keep_their_owner() {
    rekindle_testkit::require_root();
    use std::os::unix::fs::{MetadataExt, chown};
    let owner = 1234;
    let scene = Scene::new(3);
    scene.fill(0, 5);
    scene.save();
    let owner_of = |path: &Path| fs::metadata(path).unwrap().uid();
    for host in scene.hosts.iter() {
        for path in ["", "member", "member/snap", "member/snap/db"] {
            chown(host.data_dir.join(path), Some(owner), None).unwrap();
        }
    }
    done(scene.recover(&["--from=backup", "--allow-healthy-cluster", &scene.path("archive")]));
    for host in scene.hosts.iter() {
        for path in ["", "member", "member/snap/db", "member/wal"] {
            assert_eq!(owner_of(&host.data_dir.join(path)), owner, "{path}");
        }
    }
    let host = scene.hosts.host(1);
    scene.hosts.take_down(1, Host::end);
    let mut replace = rekindle(["replace", "--yes"]);
    replace.args(member(&scene.hosts, host));
    done(replace);
    assert_eq!(owner_of(&host.data_dir), owner);
    scene.has(5);
    // A data directory that a fence moved aside can be a restore source.
    scene.fill(5, 7);
    let beside = fs::read_dir(host.data_dir.parent().unwrap()).unwrap();
    let mut beside = beside.map(|it| it.unwrap().path().display().to_string());
    let aside = beside.find(|path| path.contains(".fenced-replace-")).unwrap();
    done(scene.recover(&[&aside, "--allow-healthy-cluster"]));
    scene.has(5);
}
