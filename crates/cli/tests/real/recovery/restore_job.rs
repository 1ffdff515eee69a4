//! Tests the tasks of an EtcdRestore, in the order in which the operator runs them.

use crate::harness::{done, rekindle};
use rekindle_protocol::restore_job::{Member, Outcome, REQUEST_VARIABLE, Request, Restored, Task};
use rekindle_testkit::Version;
use rekindle_testkit::etcd::{self, Cluster, Members};
use std::fs;
use std::os::unix::fs::PermissionsExt;

/// A cluster with an archive at revision 3, and the request to restore revision 2.
struct Jobs {
    cluster: Cluster,
    request: Request,
}

impl Jobs {
    fn new() -> Self {
        let cluster = Cluster::start(Version::LATEST, Members(3));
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
            data_dir: String::new(),
            wal_dir: None,
            owner: None,
            is_user_assigned: false,
            accept_auth_from: None,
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
        done(command);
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
}

#[test]
fn restores_three_volumes_and_rolls_them_back() {
    let mut jobs = Jobs::new();
    let planned = jobs.run(Task::Plan, 0);
    let Outcome::Planned { backup, cluster, warnings } = planned else { panic!("{planned:?}") };
    assert!(!warnings.concat().contains("rolled back"), "{warnings:?}");
    assert_eq!((backup.revision, backup.bump_revision), (2, 0));
    assert_eq!((cluster.has_quorum, cluster.latest_revision), (Some(true), Some(3)));
    jobs.request.backup = Some(backup);
    jobs.fails(Task::Stage(0), "still uses this volume");
    jobs.on_all(Task::Deactivate, &Outcome::Done);
    jobs.on_all(Task::Reinstate, &Outcome::Done);

    // One volume is intact, one is new and has no etcd data, and one has no data directory.
    jobs.kill();
    let dirs = [0, 1, 2].map(|member| jobs.cluster.member(member).data_dir().to_owned());
    let old_database = fs::read(dirs[0].join("member/snap/db")).unwrap();
    dirs[1..].iter().for_each(|dir| fs::remove_dir_all(dir).unwrap());
    fs::create_dir_all(dirs[1].join("lost+found")).unwrap();
    let id_file = dirs[1].join("member_id");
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
    assert!(!removal_log.exists() && removal_log.with_added_extension("fenced-restore-1").exists());
    jobs.cluster.members().iter().for_each(etcd::Member::start_unready);
    let verify = |expected| Task::Verify { expected, timeout_s: 60 };
    assert_eq!(jobs.run(verify(expected), 0), Outcome::Done);
    assert_eq!(jobs.cluster.etcdctl(["get", "", "--prefix"]).trim(), "key\nrestored");
    let (id, name) = (fs::read_to_string(&id_file).unwrap(), jobs.cluster.member(1).name());
    let listed = jobs.cluster.etcdctl(["member", "list"]);
    assert!(listed.contains(&format!("{}, started, {name},", id.trim())), "{id} {listed}");
    assert_eq!(fs::metadata(&id_file).unwrap().permissions().mode() & 0o777, 0o640);
    jobs.fails(verify(Restored { hash: !expected.hash, ..expected }), "HashKV mismatch");
    jobs.cluster.etcdctl(["put", "key", "new"]);
    jobs.cluster.etcdctl(["compact", "3", "--physical"]);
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
    assert!(listed.contains("was restored by a recovery"), "{listed}");
    write_and_save(&jobs, 5);
    jobs.on_all(Task::Deactivate, &Outcome::Done);
    jobs.on_all(Task::Reinstate, &Outcome::Done);
    write_and_save(&jobs, 1);

    jobs.request.backup = None;
    for point in ["latest".to_owned(), rekindle_ops::time::format_time(rekindle_ops::time::now())] {
        jobs.request.point = point;
        assert_eq!(plan(&jobs).revision, 4);
    }
}
