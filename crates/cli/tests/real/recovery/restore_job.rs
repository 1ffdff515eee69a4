//! Tests the tasks of an EtcdRestore, in the order in which the operator runs them.

use crate::harness::{done, rekindle};
use crate::restore::command::BUMP;
use rekindle_datadir::{Fence, Place, RealDisk};
use rekindle_protocol::restore_job::{
    EmptyStart, Member, Outcome, REQUEST_VARIABLE, Request, Restored, Task,
};
use rekindle_testkit::Version;
use rekindle_testkit::etcd::{self, Cluster, Members, ROOT_PASSWORD};
use std::collections::BTreeSet;
use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::process::Command;

/// A cluster with an archive at revision 3, and the request to restore revision 2.
struct Jobs {
    cluster: Cluster,
    request: Request,
}

impl Jobs {
    fn new() -> Self {
        Self::of(Cluster::start(Version::LATEST, Members(3)))
    }

    fn of(cluster: Cluster) -> Self {
        let path = |name| cluster.sites().dir().join(name).display().to_string();
        cluster.etcdctl(["put", "key", "restored"]);
        cluster.etcdctl(["put", "key", "old"]);
        let url = cluster.member(0).client_url();
        cluster.etcdctl_for(cluster.member(0)).args(["get", "key"]).output().unwrap();
        done(rekindle(["archive", "init", &path("archive"), "--unencrypted"]));
        done(rekindle(["save", &path("archive"), "--endpoints", url, "--spool", &path("spool")]));
        let config = format!(
            "stateDir: {}\nclusters:\n- name: test\n  endpoints: [\"{url}\"]\n  archives:\n  - url: {}\n",
            path("state"),
            path("archive")
        );
        fs::write(path("config.yaml"), config).unwrap();
        let members = cluster.members().iter().map(|member| Member {
            name: member.name().to_owned(),
            peer_urls: vec![member.peer_url().to_owned()],
            client_url: Some(member.client_url().to_owned()),
        });
        let request = Request {
            id: "restore-1".to_owned(),
            task: Task::Plan,
            config: path("config.yaml"),
            location: path("archive"),
            point: "2".to_owned(),
            created_s: None,
            members: members.collect(),
            empty_start: EmptyStart::Token("testkit".to_owned()),
            resets_root_password: false,
            data_dir: String::new(),
            wal_dir: None,
            owner: None,
            is_user_assigned: false,
            restart_port: None,
            accept_auth_from: None,
            accepts_loss: false,
            quota_bytes: None,
            etcd_version: None,
            bump_revision: None,
            backup: None,
        };
        Self { cluster, request }
    }

    fn run(&self, task: Task, member: usize) -> Outcome {
        let data_dir = self.cluster.member(member).data_dir().display().to_string();
        let request = Request { task, data_dir, ..self.request.clone() };
        let file = self.cluster.sites().dir().join("outcome.json");
        let mut command = rekindle(["operator", "restore-job", "--outcome-file"]);
        command.arg(&file).env(REQUEST_VARIABLE, serde_json::to_string(&request).unwrap());
        let log = done(command);
        assert!(!log.contains("next:"), "the operator starts etcd, not the user:\n{log}");
        serde_json::from_slice(&fs::read(file).unwrap()).unwrap()
    }

    #[track_caller]
    fn on_all(&self, task: fn(usize) -> Task, expected: &Outcome) {
        for member in 0..3 {
            assert_eq!(&self.run(task(member), member), expected, "{:?}", task(member));
        }
    }

    #[track_caller]
    fn fails(&self, task: Task, text: &str) {
        let outcome = self.run(task, 0);
        assert!(
            matches!(&outcome, Outcome::Failed { message } if message.contains(text)),
            "{outcome:?}"
        );
    }

    fn kill(&self) {
        self.cluster.members().iter().for_each(etcd::Member::kill);
    }

    /// Runs all tasks of a restore, and leaves the members running.
    #[track_caller]
    fn restore(&mut self, id: &str) -> Restored {
        (self.request.id, self.request.backup) = (id.to_owned(), None);
        let planned = self.run(Task::Plan, 0);
        let Outcome::Planned { backup, .. } = planned else { panic!("{planned:?}") };
        self.request.backup = Some(backup);
        self.kill();
        let staged = self.run(Task::Stage(0), 0);
        let Outcome::Staged(expected) = staged else { panic!("{staged:?}") };
        (1..3).for_each(|member| assert_eq!(self.run(Task::Stage(member), member), staged));
        self.on_all(Task::Activate, &Outcome::Done);
        self.cluster.members().iter().for_each(etcd::Member::start_unready);
        assert_eq!(self.run(Task::Verify { expected, timeout_s: 120 }, 0), Outcome::Done);
        expected
    }

    /// The cluster ID and the member IDs.
    fn ids(&self) -> (u64, BTreeSet<u64>) {
        let list = self.cluster.etcdctl_json(["member", "list"]);
        let members = list["members"].as_array().unwrap().iter();
        let members = members.map(|member| member["ID"].as_u64().unwrap()).collect();
        (list["header"]["cluster_id"].as_u64().unwrap(), members)
    }

    fn log_in_as(&self, user: &str, password: &str) {
        let Request { config, .. } = &self.request;
        let text = fs::read_to_string(config).unwrap();
        let rest = text.split("  user:").next().unwrap();
        fs::write(config, format!("{rest}  user: {user}\n  password: {password}\n")).unwrap();
    }
}

#[test]
fn a_source_that_lacks_data_is_planned_only_if_the_loss_is_accepted() {
    let mut jobs = Jobs::new();
    let directory = jobs.cluster.sites().dir();
    let (snapshot, tar) = (directory.join("snapshot.db"), directory.join("backups.tar"));
    done(rekindle(["save", "--endpoints", jobs.cluster.member(0).client_url()]).arg(snapshot));
    fs::write(directory.join("newer.db.age"), "age-encryption.org/v1\n").unwrap();
    let files = ["snapshot.db", "newer.db.age"];
    done(Command::new("tar").arg("-cf").arg(&tar).arg("-C").arg(directory).args(files));
    (jobs.request.location, jobs.request.point) = (tar.display().to_string(), String::new());
    jobs.fails(Task::Plan, "acceptLoss");
    jobs.request.accepts_loss = true;
    let outcome = jobs.run(Task::Plan, 0);
    assert!(matches!(outcome, Outcome::Planned { .. }), "{outcome:?}");
}

#[test]
fn a_restore_takes_over_the_fence_of_an_unfinished_replacement() {
    let mut jobs = Jobs::new();
    jobs.kill();
    let place = Place::new(jobs.cluster.member(1).data_dir(), None, &[]);
    Fence::locate(&RealDisk, &place, "replace-one").unwrap().put(&RealDisk, "test").unwrap();
    jobs.restore("restore-1");
    assert!(place.data_dir.with_added_extension("fenced-restore-1").join("member").is_dir());
}

/// Version 0.4 exchanged only `member` in Bitnami's data directory.
#[test]
fn a_restore_that_began_beside_a_member_id_file_is_finished_and_rolled_back_there() {
    let mut jobs = Jobs::new();
    jobs.kill();
    let place = Place::new(jobs.cluster.member(0).data_dir(), None, &[]);
    let read = |name: &str| fs::read(place.data_dir.join(name)).unwrap();
    fs::write(place.data_dir.join("member_id"), "1\n").unwrap();
    let old_database = read("member/snap/db");
    Fence::locate(&RealDisk, &place, "restore-1").unwrap().put(&RealDisk, "test").unwrap();
    jobs.restore("restore-1");
    assert!(read("member.fenced-restore-1/snap/db") == old_database);
    let id = String::from_utf8(read("member_id")).unwrap();
    assert!(jobs.ids().1.contains(&u64::from_str_radix(id.trim(), 16).unwrap()), "{id}");

    jobs.kill();
    jobs.on_all(Task::Deactivate, &Outcome::Done);
    jobs.on_all(Task::Reinstate, &Outcome::Done);
    assert!(read("member/snap/db") == old_database);
    assert_eq!(read("member_id"), b"1\n");
}

#[test]
fn a_rollback_keeps_the_staged_data_only_if_the_backup_is_gone() {
    let mut jobs = Jobs::new();
    let Outcome::Planned { backup, .. } = jobs.run(Task::Plan, 0) else { panic!("no plan") };
    jobs.request.backup = Some(backup);
    jobs.kill();
    let kept =
        |member| jobs.cluster.member(member).data_dir().with_added_extension("kept-restore-1");
    (0..2).for_each(|member| _ = jobs.run(Task::Stage(member), member));
    assert_eq!(jobs.run(Task::Reinstate(0), 0), Outcome::Done);
    assert!(!kept(0).exists());

    fs::rename(&jobs.request.location, jobs.cluster.sites().dir().join("gone")).unwrap();
    assert_eq!(jobs.run(Task::Reinstate(1), 1), Outcome::Done);
    assert!(done(rekindle(["get"]).arg(kept(1)).arg("key")).contains("restored"));
}

#[test]
fn restores_three_volumes_and_rolls_them_back() {
    let mut jobs = Jobs::new();
    let planned = jobs.run(Task::Plan, 0);
    let Outcome::Planned { backup, cluster, warnings } = planned else { panic!("{planned:?}") };
    assert!(!warnings.concat().contains("rolled back"), "{warnings:?}");
    assert_eq!((backup.revision, backup.bump_revision.cast_signed()), (2, BUMP));
    assert_eq!((cluster.has_quorum, cluster.latest_revision), (Some(true), Some(3)));
    jobs.request.backup = Some(backup);
    jobs.fails(Task::Stage(0), "still uses this volume");
    jobs.on_all(Task::Deactivate, &Outcome::Done);
    jobs.on_all(Task::Reinstate, &Outcome::Done);

    // One volume is intact and Bitnami's, one is new and has no etcd data, and one has no data directory.
    jobs.kill();
    let dirs = [0, 1, 2].map(|member| jobs.cluster.member(member).data_dir().to_owned());
    let old_database = fs::read(dirs[0].join("member/snap/db")).unwrap();
    dirs[1..].iter().for_each(|dir| fs::remove_dir_all(dir).unwrap());
    fs::create_dir_all(dirs[1].join("lost+found")).unwrap();
    let id_file = dirs[0].join("member_id");
    fs::write(&id_file, "1\n").unwrap();
    fs::set_permissions(&id_file, fs::Permissions::from_mode(0o640)).unwrap();
    let staged = jobs.run(Task::Stage(0), 0);
    let Outcome::Staged(expected) = staged else { panic!("{staged:?}") };
    fs::write(dirs[0].with_added_extension("staged-restore-1.restore.json"), "{").unwrap();
    jobs.on_all(Task::Stage, &staged);
    jobs.cluster.member(0).start_unready();
    jobs.cluster.member(0).wait_for_log("not a directory");
    jobs.cluster.member(0).kill();

    jobs.request.id = "restore-2".to_owned();
    jobs.fails(Task::Stage(0), "restore-1");
    assert_eq!(jobs.run(Task::Reinstate(0), 0), Outcome::Done);
    jobs.request.id = "restore-1".to_owned();

    let removal_log = dirs[0].with_file_name("member_removal.log");
    fs::write(&removal_log, "Member 1 removed from cluster 2").unwrap();
    jobs.on_all(Task::Activate, &Outcome::Done);
    jobs.on_all(Task::Activate, &Outcome::Done);
    // Bitnami's script deletes the data directory if etcd fails on the restored data.
    assert!(dirs[0].with_added_extension("fenced-restore-1").join("member/snap/db").exists());
    assert!(!removal_log.exists() && removal_log.with_added_extension("fenced-restore-1").exists());
    jobs.cluster.members().iter().for_each(etcd::Member::start_unready);
    let verify = |expected| Task::Verify { expected, timeout_s: 60 };
    assert_eq!(jobs.run(verify(expected), 0), Outcome::Done);
    assert_eq!(jobs.cluster.etcdctl(["get", "", "--prefix"]).trim(), "key\nrestored");
    let (id, name) = (fs::read_to_string(&id_file).unwrap(), jobs.cluster.member(0).name());
    let listed = jobs.cluster.etcdctl(["member", "list"]);
    assert!(listed.contains(&format!("{}, started, {name},", id.trim())), "{id} {listed}");
    assert_eq!(fs::metadata(&id_file).unwrap().permissions().mode() & 0o777, 0o640);
    jobs.fails(verify(Restored { hash: !expected.hash, ..expected }), "HashKV mismatch");
    jobs.cluster.etcdctl(["put", "key", "new"]);
    jobs.cluster.etcdctl(["compact", &(BUMP + 3).to_string(), "--physical"]);
    assert_eq!(jobs.run(verify(expected), 0), Outcome::Done);

    jobs.kill();
    fs::remove_file(&jobs.request.config).unwrap();
    jobs.on_all(Task::Deactivate, &Outcome::Done);
    assert!(dirs[0].is_file() && dirs[1].join("member").is_file());
    jobs.on_all(Task::Reinstate, &Outcome::Done);
    jobs.on_all(Task::Reinstate, &Outcome::Done);
    assert!(fs::read(dirs[0].join("member/snap/db")).unwrap() == old_database);
    assert!(dirs[0].with_added_extension("undone-restore-1").join("member/snap/db").exists());
    assert!(dirs[1..].iter().all(|dir| dir.is_dir() && !dir.join("member").exists()));
    assert_eq!(fs::read_to_string(id_file).unwrap(), "1\n");
}

#[test]
fn the_plan_starts_with_a_warning_if_etcd_rejects_the_credentials() {
    let mut jobs = Jobs::new();
    jobs.cluster.enable_auth();
    let planned = jobs.run(Task::Plan, 0);
    let Outcome::Planned { cluster, warnings, .. } = planned else { panic!("{planned:?}") };
    assert_eq!(cluster.has_quorum, Some(true));
    assert!(warnings[0].starts_with("etcd rejects the credentials"), "{warnings:?}");
}

/// The restored cluster and the old one were backed up in turn, so only the records tell them apart.
#[test]
fn the_old_cluster_is_the_latest_after_a_rollback() {
    let mut jobs = Jobs::new();
    let plan = |jobs: &Jobs| match jobs.run(Task::Plan, 0) {
        Outcome::Planned { backup, .. } => backup,
        failed => panic!("{failed:?}"),
    };
    let write_and_save = |jobs: &Jobs, writes: usize| {
        jobs.cluster.members().iter().for_each(etcd::Member::start_unready);
        jobs.cluster.wait_until_they_serve();
        (0..writes).for_each(|_| _ = jobs.cluster.etcdctl(["put", "key", "later"]));
        done(rekindle(["save", &jobs.request.location, "--config", &jobs.request.config]));
        jobs.kill();
    };
    jobs.request.backup = Some(plan(&jobs));
    jobs.kill();
    let staged = jobs.run(Task::Stage(0), 0);
    jobs.on_all(Task::Stage, &staged);
    jobs.on_all(Task::Activate, &Outcome::Done);
    let listed = done(rekindle(["archive", "list", &jobs.request.location]));
    assert!(listed.contains("was restored during a recovery"), "{listed}");
    write_and_save(&jobs, 5);
    jobs.on_all(Task::Deactivate, &Outcome::Done);
    jobs.on_all(Task::Reinstate, &Outcome::Done);
    write_and_save(&jobs, 1);

    jobs.request.backup = None;
    for point in [
        "latest".to_owned(),
        rekindle_ops::runtime::time::format_time(rekindle_ops::runtime::time::now()),
    ] {
        jobs.request.point = point;
        assert_eq!(plan(&jobs).revision, 4);
    }
}

fn a_restored_cluster_is_as_safe_as_before(version: Version) {
    let mut jobs = Jobs::of(Cluster::start(version, Members(3)));
    let (original, members) = jobs.ids();
    let mut clusters = BTreeSet::from([original]);
    jobs.request.bump_revision = Some(0);
    // Both restores reach revision 3 again, with the same member IDs and other data.
    for id in ["first", "second"] {
        let restored = jobs.restore(id);
        assert_eq!(jobs.ids(), (restored.cluster_id, members.clone()));
        assert!(clusters.insert(restored.cluster_id));
        jobs.cluster.etcdctl(["put", "key", id]);
        jobs.cluster.etcdctl_for(jobs.cluster.member(0)).args(["get", "key"]).output().unwrap();
        done(rekindle(["save", &jobs.request.location, "--config", &jobs.request.config]));
        let point = format!("{original:x}:3");
        for (point, value) in [(&*point, "old"), ("latest", id)] {
            let source = format!("{}@{point}", jobs.request.location);
            assert_eq!(done(rekindle(["get", &source, "key"])).lines().last(), Some(value));
        }
        jobs.request.point = format!("{original:x}:2");
    }
    done(rekindle(["archive", "verify", &jobs.request.location]));

    // The old data has the same member ID, and a higher term.
    let [first, second, third] = jobs.cluster.members() else { panic!("three members") };
    jobs.cluster.take_down(2, etcd::Member::kill);
    fs::remove_dir_all(third.data_dir()).unwrap();
    fs::rename(third.data_dir().with_added_extension("fenced-first"), third.data_dir()).unwrap();
    third.start_unready();
    third.wait_for_log("cluster ID mismatch");
    let read = |member, args: &[&str]| {
        let output = jobs.cluster.etcdctl_for(member).args(["get", "key"]).args(args).output();
        String::from_utf8(output.unwrap().stdout).unwrap()
    };
    assert_eq!(read(first, &[]), "key\nsecond\n");
    assert_eq!(read(third, &["--command-timeout=1s"]), "");

    for emptied in [second, third] {
        emptied.kill();
        fs::remove_dir_all(emptied.data_dir()).unwrap();
    }
    for emptied in [second, third] {
        emptied.start_unready();
        emptied.wait_for_log("has already been bootstrapped");
    }
}

#[test]
fn emptied_and_old_members_stay_out_on_etcd_3_4() {
    a_restored_cluster_is_as_safe_as_before(Version::V3_4);
}

#[test]
fn emptied_and_old_members_stay_out_on_etcd_3_5() {
    a_restored_cluster_is_as_safe_as_before(Version::V3_5);
}

#[test]
fn emptied_and_old_members_stay_out_on_etcd_3_6() {
    a_restored_cluster_is_as_safe_as_before(Version::V3_6);
}

#[test]
fn emptied_and_old_members_stay_out_on_the_latest_etcd() {
    a_restored_cluster_is_as_safe_as_before(Version::LATEST);
}

#[test]
fn the_plan_warns_if_the_member_ids_are_unknown() {
    let mut jobs = Jobs::new();
    for empty_start in [jobs.request.empty_start.clone(), EmptyStart::Joins, EmptyStart::Unknown] {
        jobs.request.empty_start = empty_start;
        let planned = jobs.run(Task::Plan, 0);
        let Outcome::Planned { warnings, .. } = planned else { panic!("{planned:?}") };
        let warns = warnings.concat().contains("ETCD_INITIAL_CLUSTER_STATE");
        assert_eq!(warns, jobs.request.empty_start == EmptyStart::Unknown, "{warnings:?}");
    }
}

#[test]
fn a_new_root_password_is_refused_unless_the_restore_sets_it() {
    for version in Version::OLDEST_AND_LATEST {
        let cluster = Cluster::with(version).members(Members(3)).flag("--bcrypt-cost=4").start();
        let mut jobs = Jobs::of(cluster);
        jobs.cluster.etcdctl(["user", "add", "app:its-own"]);
        jobs.cluster.enable_auth();
        let snapshot = jobs.cluster.sites().dir().join("backup.db").display().to_string();
        jobs.log_in_as("root", ROOT_PASSWORD);
        done(rekindle(["save", &snapshot, "--config", &jobs.request.config]));
        (jobs.request.location, jobs.request.point) = (snapshot, "latest".to_owned());
        assert!(matches!(jobs.run(Task::Plan, 0), Outcome::Planned { .. }));
        jobs.kill();
        for (user, password, resets, refusal) in [
            ("nobody", "any", false, "user \"nobody\" does not exist"),
            ("app", "its-own", false, "lacks the root role"),
            ("app", "its-own", true, "requires the user name"),
            ("root", "generated", false, "set spec.resetRootPassword to true"),
        ] {
            jobs.log_in_as(user, password);
            jobs.request.resets_root_password = resets;
            jobs.fails(Task::Plan, refusal);
        }

        jobs.request.resets_root_password = true;
        jobs.restore("reset");
        let databases = jobs.cluster.members().iter().map(|member| {
            let file = fs::read(member.data_dir().join("member/snap/db")).unwrap();
            rekindle_etcd::Backend::open(&file).unwrap().users().unwrap()
        });
        let mut users: Vec<_> = databases.collect();
        users.dedup();
        assert_eq!(users.len(), 1);
        let logs_in = |user: &str| {
            let mut command = Command::new(jobs.cluster.etcdctl_command().get_program());
            command.args(["--endpoints", jobs.cluster.member(1).client_url(), "--user", user]);
            let name = user.split(':').next().unwrap();
            command
                .args(["--dial-timeout=30s", "user", "get", name])
                .output()
                .unwrap()
                .status
                .success()
        };
        assert!(logs_in("root:generated") && logs_in("app:its-own"));
        assert!(!logs_in(&format!("root:{ROOT_PASSWORD}")));
    }
}

#[test]
fn advice_for_pods_has_no_systemctl() {
    let cluster = Cluster::start(Version::LATEST, Members(1));
    let url = cluster.member(0).client_url();
    cluster.member(0).kill();
    for (subcommand, advice) in [("check", "etcd's state and its log"), ("doctor", "Unreached")] {
        let mut command = rekindle([subcommand, "--endpoints", url]);
        let output = command.env("KUBERNETES_SERVICE_HOST", "127.0.0.1").output().unwrap();
        let text = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
        assert!(text.contains(advice) && !text.contains("systemctl"), "{text}");
    }
}
