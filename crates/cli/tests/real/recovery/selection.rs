//! Which backup an EtcdRestore, a backup folder and `doctor` select after etcd was started empty.

use crate::agent::harness::{Guarding, Place};
use crate::harness::{done, endpoints, exits, failed, rekindle};
use crate::restore::command::BUMP;
use flate2::Compression;
use flate2::write::GzEncoder;
use rekindle_protocol::restore_job::{Backup, Outcome, REQUEST_VARIABLE};
use rekindle_testkit::Version;
use rekindle_testkit::etcd::{Cluster, Members};
use serde_json::{Value, json};
use std::fs;
use std::io::Write;

/// One member with five keys, at revision 6.
struct Scene {
    cluster: Cluster,
    place: Place,
}

impl Scene {
    fn new() -> Self {
        let cluster = Cluster::start(Version::LATEST, Members(1));
        (0..5).for_each(|number| _ = cluster.etcdctl(["put", &format!("order/{number}"), "x"]));
        Self { cluster, place: Place::new() }
    }

    fn configure(&self, fields: &str) -> String {
        self.place.configure("agent", &self.cluster, "", fields).display().to_string()
    }

    fn save(&self, target: &str, flags: &[&str]) {
        let mut save = rekindle(["save", target, "--endpoints", &endpoints(&self.cluster)]);
        done(save.args(["--spool", &self.place.path("spool")]).args(flags));
    }

    /// Restarts etcd on an empty directory, or on a restore of `backup`.
    fn restart(&self, backup: Option<&str>) {
        let member = self.cluster.member(0);
        member.stop();
        fs::remove_dir_all(member.data_dir()).unwrap();
        if let Some(backup) = backup {
            let (name, peer) = (member.name(), member.peer_url());
            let mut restore = rekindle(["restore", backup, "--name", name]);
            restore.arg("--data-dir").arg(member.data_dir());
            restore.arg(format!("--initial-cluster={name}={peer}"));
            done(restore.args(["--initial-advertise-peer-urls", peer]));
        }
        member.start();
    }

    /// Runs the Plan Job of an EtcdRestore that was created at `created_s`.
    fn plan(&self, location: &str, point: &str, created_s: Option<i64>) -> Result<Backup, String> {
        let request = json!({
            "id": "r1", "task": "plan", "config": self.place.path("agent.yaml"),
            "location": self.place.path(location), "point": point, "createdS": created_s,
            "dataDir": "/data", "members": [{"name": "kv-0", "peerUrls": ["http://kv-0:2380"]}],
        });
        let file = self.place.path("outcome");
        let mut job = rekindle(["operator", "restore-job", "--outcome-file", &file]);
        // A pod template can set any time zone.
        done(job.env(REQUEST_VARIABLE, request.to_string()).env("TZ", "Asia/Tokyo"));
        match serde_json::from_slice(&fs::read(file).unwrap()).unwrap() {
            Outcome::Planned { backup, .. } => Ok(backup),
            Outcome::Failed { message } => Err(message),
            other => panic!("{other:?}"),
        }
    }
}

/// The value of `field` that a refusal recommends.
#[track_caller]
fn recommended<'a>(refusal: &'a str, field: &str) -> &'a str {
    let (choice, _) = refusal.split_once("\" (recommended").unwrap_or_else(|| panic!("{refusal}"));
    choice.split_once(&format!("{field}: \"")).unwrap_or_else(|| panic!("{refusal}")).1
}

#[test]
fn scheduled_snapshots_of_an_emptied_cluster_are_not_selected_until_it_is_restored() {
    let scene = Scene::new();
    let config = scene.configure(
        "  snapshots: [{name: often, schedule: '@every 1s', destinations: ['HEREbucket/kv-%s.db']}]\n",
    );
    let mut agent = Guarding::start(config.as_ref());
    agent.wait_for("snapshot-often: job succeeded");
    assert_eq!(scene.plan("bucket", "latest", None).unwrap().revision, 6);
    scene.restart(None);
    agent.wait_for("AnotherHistory");
    (0..3).for_each(|_| _ = agent.wait_for("snapshot-often: job succeeded"));
    agent.stop();

    let refusal = scene.plan("bucket", "latest", None).unwrap_err();
    let name = recommended(&refusal, "spec.source.snapshot");
    let backup = scene.plan(&format!("bucket/{name}"), "latest", None).unwrap();
    assert_eq!(backup.revision, 6);
    let report = exits(10, ["doctor", "--config", &config, "-w=json"]).stdout;
    let report: Value = serde_json::from_str(&report).unwrap();
    let mut findings = report["findings"].as_array().unwrap().iter();
    let finding = findings.find(|finding| finding["name"] == "WentBack").unwrap();
    assert!(finding["remedy"].as_str().unwrap().contains(&backup.source), "{finding}");

    // A restored cluster is the successor, even of a snapshot that reached further.
    let later = |seconds| {
        let second = jiff::Timestamp::now().as_second() + seconds;
        scene.place.path(&format!("bucket/kv-{second}.db"))
    };
    scene.restart(Some(&backup.source));
    scene.cluster.etcdctl(["put", "order/5", "x"]);
    scene.save(&later(100), &[]);
    scene.restart(Some(&backup.source));
    let restored = later(200);
    scene.save(&restored, &[]);
    let planned = scene.plan("bucket", "latest", None).unwrap();
    assert_eq!((planned.source, planned.revision), (restored, BUMP + 6));
}

#[test]
fn a_backup_folder_refuses_a_restore_of_an_emptied_cluster_and_warns_a_reader() {
    let scene = Scene::new();
    let path = |name: &str| scene.place.path(name);
    let openshift = |day| path(&format!("openshift/snapshot_2023-11-0{day}_000000.db"));
    let kops = |day| path(&format!("kops/2023-11-0{day}T00:00:00Z-000001/etcd.backup.gz"));
    for day in 1..=5 {
        match day {
            2 => _ = scene.cluster.etcdctl(["put", "order/5", "x"]),
            3 => scene.restart(None),
            _ => {}
        }
        scene.save(&openshift(day), &[]);
        let file = std::path::PathBuf::from(kops(day));
        fs::create_dir_all(file.parent().unwrap()).unwrap();
        fs::write(file.with_file_name("_etcd_backup.meta"), "{}").unwrap();
        let mut packed = GzEncoder::new(fs::File::create(file).unwrap(), Compression::fast());
        packed.write_all(&fs::read(openshift(day)).unwrap()).unwrap();
        packed.finish().unwrap();
    }
    for (folder, wanted) in [(path("openshift"), openshift(2)), (path("kops"), kops(2))] {
        let spool = format!("--spool={}", path("spool"));
        let refusal = failed(4, ["restore", &folder, "--data-dir", &path("restored"), &spool]);
        let line = refusal.lines().find(|line| line.contains("(recommended)")).unwrap();
        assert!(line.contains(&wanted), "{refusal}");
        assert!(exits(0, ["status", &folder, &spool]).stderr.contains(line), "{folder}");
    }
    scene.restart(Some(&openshift(2)));
    assert_eq!(scene.cluster.etcdctl(["get", "order/5", "--print-value-only"]).trim(), "x");
}

#[test]
fn an_etcd_restore_takes_every_restore_point_of_the_command_line() {
    let scene = Scene::new();
    let archive = scene.place.path("archive");
    scene.configure("  archives: [{url: HEREarchive}]\n");
    scene.save(&archive, &["--name", "before-upgrade"]);
    scene.cluster.etcdctl(["put", "order/5", "x"]);
    scene.save(&archive, &[]);
    let revision = |point, created_s| scene.plan("archive", point, created_s).map(|it| it.revision);
    assert_eq!(revision("before-upgrade", None), Ok(6));

    let too_early = revision("1 hour ago", Some(1_700_003_600)).unwrap_err();
    assert!(too_early.contains("2023-11-14T22:13:20"), "{too_early}");
    // At this time in Tokyo, there was no backup yet.
    let without_zone = jiff::Timestamp::now().strftime("%Y-%m-%d %H:%M:%S%.3f").to_string();
    assert_eq!(revision(&without_zone, None), Ok(7));
    for point in ["x@6", "6#entry"] {
        assert!(revision(point, None).unwrap_err().starts_with("invalid restore point"));
    }

    scene.restart(None);
    let mut save = rekindle(["save", &archive, "--endpoints", &endpoints(&scene.cluster)]);
    save.args(["--spool", &scene.place.path("spool")]).output().unwrap();
    let refusal = revision("latest", None).unwrap_err();
    assert_eq!(revision(recommended(&refusal, "spec.point.at"), None), Ok(7), "{refusal}");
}
