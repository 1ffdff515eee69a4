//! Host files: backup on change, listing, comparison, restore, and the alerts about gaps and expiry.

use crate::agent::harness::{Guarding, Place};
use crate::harness::{BINARY, CleanEnv, done, rekindle, told};
use rekindle_testkit::Version;
use rekindle_testkit::certs::{Ca, Leaf};
use rekindle_testkit::etcd::{Cluster, Members};
use serde_json::Value;
use std::fs;
use std::os::unix::fs::{MetadataExt, PermissionsExt};

/// An encrypted archive, and a host directory with a private key.
struct Scene {
    place: Place,
    identity: String,
}

impl Scene {
    fn new() -> Self {
        let place = Place::new();
        let (identity, other) = (place.path("one.txt"), place.path("other.txt"));
        let init = ["archive", "init", &place.path("sealed")];
        let init =
            init.iter().copied().chain(["--generate-keys", &identity, "--generate-keys", &other]);
        done(init);
        fs::create_dir_all(place.path("etc/pki")).unwrap();
        fs::write(place.path("etc/pki/ca.key"), "canary").unwrap();
        fs::set_permissions(place.path("etc/pki/ca.key"), fs::Permissions::from_mode(0o600))
            .unwrap();
        Self { place, identity }
    }

    fn restore(&self, more: &[&str]) -> std::process::Output {
        let sealed = self.place.path("sealed");
        let words = ["restore-files", &sealed, "--host", "node-1", "--identity", &self.identity];
        rekindle(words.iter().chain(more)).output().unwrap()
    }
}

#[test]
fn host_files_are_saved_on_change_and_restored() {
    let scene = Scene::new();
    let place = &scene.place;
    let authority = Ca::new("etcd-ca");
    let expired = authority.issue("expired", &Leaf::server().expired());
    fs::copy(&expired.cert, place.path("etc/pki/server.crt")).unwrap();
    let cluster = Cluster::start(Version::LATEST, Members(1));
    let fields = "  archives:
  - place: HERE/sealed
    identities: [HERE/one.txt, HERE/other.txt]
    hostFiles: {schedule: '@every 1s', host: node-1, paths: [HERE/etc]}
  capture: {enabled: false, bases: '@every 1h'}
";
    let mut agent = Guarding::start(&place.configure("agent", &cluster, "", fields));
    let address = agent.address();
    let line = agent.wait_for("CertificateExpires");
    assert!(line.contains("server.crt") && line.contains("expired at"), "{line}");
    let path = place.path("etc/pki/server.crt");
    let metric =
        "rekindle_certificate_expiry_time_seconds{cluster=\"prod\",job_name=\"files-main\",path=";
    Guarding::wait_for_metric(&address, &format!("{metric}\"{path}\"}}"));
    for _ in 0..2 {
        agent.wait_for("files-main: job succeeded");
    }
    let hosts = || -> Vec<Value> {
        let listed = done(["restore-files", &place.path("sealed"), "-w=json"]);
        let listed: Value = serde_json::from_str(&listed).unwrap();
        listed["files"].as_array().unwrap().clone()
    };
    assert_eq!(hosts().len(), 1, "unchanged files are saved only once");
    fs::write(place.path("etc/pki/new"), "new").unwrap();
    agent.wait_for("files-main: job succeeded");
    agent.wait_for("files-main: job succeeded");
    let printed = agent.stop();
    assert_eq!(hosts().len(), 2);
    // The unencrypted job history must not reveal the host's file names.
    let kept = place.records_in("sealed");
    assert!(!kept.is_empty() && !format!("{kept:?}").contains("server.crt"), "{kept:#?}");
    assert!(printed.iter().any(|line| line.contains("IdentitiesOnHost")), "{printed:#?}");

    fs::write(place.path("etc/pki/ca.key"), "other").unwrap();
    let different = scene.restore(&["--diff", "-w=simple"]);
    assert_eq!(String::from_utf8_lossy(&different.stdout), "1\n", "{}", told(&different));
    let refused = scene.restore(&["--to", "/"]);
    assert_eq!(refused.status.code(), Some(4), "{}", told(&refused));
    assert_eq!(fs::read_to_string(place.path("etc/pki/ca.key")).unwrap(), "other");
    let restored = scene.restore(&["--to", &place.path("back")]);
    assert!(restored.status.success(), "{}", told(&restored));
    let key = format!("{}{}", place.path("back"), place.path("etc/pki/ca.key"));
    assert_eq!(fs::read_to_string(&key).unwrap(), "canary");
    assert_eq!(fs::metadata(&key).unwrap().mode() & 0o777, 0o600);
    assert!(scene.restore(&["--to", "/", "--replace"]).status.success());
    assert_eq!(fs::read_to_string(place.path("etc/pki/ca.key")).unwrap(), "canary");
    // The first backup, from before the new file existed.
    let at = hosts()[0]["time"].as_str().unwrap().to_owned();
    let first = scene.restore(&["--to-time", &at, "--list", "-w=json"]);
    assert!(
        !told(&first).contains("pki/new") && told(&first).contains("pki/ca.key"),
        "{}",
        told(&first)
    );
}

/// Host files cannot be listed without a private key, and are never saved to an unencrypted
/// archive.
#[test]
fn host_files_require_encryption_and_identity() {
    let scene = Scene::new();
    let place = &scene.place;
    let (etc, sealed) = (place.path("etc"), place.path("sealed"));
    let save = |archive: &str, more: &[&str]| {
        let words = ["save-files", archive, &etc, "--host", "node-1", "--spool"];
        rekindle(words.iter().chain(&[&*place.path("spool")]).chain(more)).output().unwrap()
    };
    let refused = save(&place.path("archive"), &[]);
    assert_eq!(refused.status.code(), Some(4), "{}", told(&refused));
    assert!(told(&refused).contains("is not encrypted"), "{}", told(&refused));
    assert!(save(&sealed, &[]).status.success());
    let words = ["restore-files", &sealed, "--host", "node-1", "--list"];
    let closed = rekindle(words).output().unwrap();
    assert!(!closed.status.success() && !told(&closed).contains("ca.key"), "{}", told(&closed));
    let lacking = save(&sealed, &["/no/such/path"]);
    assert_eq!(lacking.status.code(), Some(6), "{}", told(&lacking));
    assert!(told(&lacking).contains("cannot save /no/such/path"), "{}", told(&lacking));
}

/// Agents report the same gaps, also after a restart, until a host repairs them. A host without
/// a private key cannot check.
#[test]
fn a_gap_is_an_alert_until_it_is_repaired() {
    const ALERT: &str = "HostFilesIncomplete";
    let scene = Scene::new();
    let place = &scene.place;
    let cluster = Cluster::start(Version::LATEST, Members(3));
    let configure = |index: usize, keys: &str| {
        let host = cluster.member(index).name();
        let fields = format!(
            "  archives:
  - url: HERE/sealed
    identityFiles: [{keys}]
    hostFiles: {{schedule: '@every 1000h', host: {host}, paths: [HERE/etc]}}
  capture: {{enabled: false, baseBackupSchedule: '@every 1000h'}}
"
        );
        place.configure(host, &cluster, "", &fields)
    };
    let configs = [configure(0, "HERE/one.txt"), configure(1, "HERE/one.txt"), configure(2, "")];
    let save = |index: usize| {
        done(["save-files", &place.path("sealed"), "--config", configs[index].to_str().unwrap()])
    };
    let wait_for_alert = |agent: &mut Guarding, text: &str| {
        while !agent.wait_for(ALERT).contains(text) {}
    };
    save(1);
    let mut agents = [0, 1].map(|index| Guarding::start(&configs[index]));
    let last = format!("files from the host of member {}", cluster.member(2).name());
    wait_for_alert(&mut agents[0], &last);
    let [first, second] = agents;
    first.stop();
    let mut agents = [Guarding::start(&configs[0]), second];
    let address = agents[0].address();
    wait_for_alert(&mut agents[0], &last);
    assert!(save(2).contains("not checked"));
    agents.iter_mut().for_each(|agent| wait_for_alert(agent, "resolved"));

    let ca = Ca::new("ca");
    let [one, other] =
        ["one", "other"].map(|name| ca.issue(name, &Leaf::server().valid_for_a_year()));
    let key = place.path("etc/pki/server.key");
    fs::copy(one.cert, place.path("etc/pki/server.crt")).unwrap();
    fs::copy(other.key, &key).unwrap();
    save(0);
    agents.iter_mut().for_each(|agent| wait_for_alert(agent, &key));
    let alerts: Value =
        serde_json::from_str(&super::alerts::get(&address, "/api/v1/status")).unwrap();
    let alerts = alerts.to_string();
    let advice = alerts.split('`').find(|part| part.starts_with("rekindle save-files")).unwrap();
    fs::copy(one.key, &key).unwrap();
    let script = advice.replacen("rekindle", BINARY, 1);
    assert!(
        std::process::Command::new("sh")
            .args(["-c", &script])
            .clean_env()
            .status()
            .unwrap()
            .success()
    );
    agents.iter_mut().for_each(|agent| wait_for_alert(agent, "resolved"));
    for agent in agents {
        agent.stop();
    }
    assert!(!format!("{:?}", place.records_in("sealed")).contains("server.key"));
}
