//! A member has a plain listener beside TLS. The other members are reached only with the
//! certificates that its settings name.

use crate::harness::{done, exits, rekindle};
use crate::recovery::harness::pasted;
use rekindle_testkit::certs::{Ca, Leaf};
use rekindle_testkit::etcd::{Certificates, Host, Hosts, Members};
use rekindle_testkit::{HeldPort, Version};
use serde_json::{Value, json};
use std::fs;

/// Three members with mutual TLS, of which m0 and m2 also listen without TLS.
struct Site {
    hosts: Hosts,
    certificates: Certificates,
    plain: [String; 3],
    directory: tempfile::TempDir,
    _ca: Ca,
}

impl Site {
    fn start() -> Self {
        let ca = Ca::new("etcd-ca");
        let own = ca.issue("etcd", &Leaf::server().valid_for_a_year());
        let certificates = Certificates { ca: ca.path(), own };
        let hosts =
            Hosts::start_with(Version::LATEST, Members(3), false, Some(certificates.clone()));
        let ports = [(); 3].map(|()| HeldPort::new());
        let plain = ports.each_ref().map(|port| format!("http://127.0.0.1:{}", port.number()));
        drop(ports);
        let site =
            Self { hosts, certificates, plain, directory: tempfile::tempdir().unwrap(), _ca: ca };
        site.hosts.host(0).also_listen(&format!("{},{}", site.plain[0], site.socket()));
        site.hosts.host(2).also_listen(&site.plain[2]);
        site.hosts.take_down(0, Host::end);
        site.hosts.host(0).begin();
        site.hosts.wait_until_they_serve();
        site
    }

    fn path(&self, name: &str) -> String {
        self.directory.path().join(name).display().to_string()
    }

    fn socket(&self) -> String {
        format!("unix://{}", self.path("etcd.sock"))
    }

    fn write(&self, name: &str, text: &str) -> String {
        fs::write(self.path(name), text).unwrap();
        self.path(name)
    }

    /// A member's flags, apart from those for its clients' TLS.
    fn flags(&self, number: usize) -> Vec<(&'static str, String)> {
        let host = self.hosts.host(number);
        vec![
            ("name", host.name.clone()),
            ("data-dir", host.data_dir.display().to_string()),
            ("listen-client-urls", format!("{},{}", self.plain[number], host.client_url)),
            ("advertise-client-urls", host.client_url.clone()),
            ("initial-advertise-peer-urls", host.peer_url.clone()),
            ("initial-cluster", self.hosts.initial_cluster()),
        ]
    }

    fn tls_flags(&self) -> Vec<(&'static str, String)> {
        let Certificates { ca, own } = &self.certificates;
        let files = [("trusted-ca-file", ca), ("cert-file", &own.cert), ("key-file", &own.key)];
        files.map(|(flag, path)| (flag, path.display().to_string())).to_vec()
    }

    fn environment_file(&self, name: &str, flags: Vec<(&str, String)>) -> String {
        let line = |prefix: &str, (flag, value): (&str, String)| {
            format!("ETCD_{prefix}{}={value}\n", flag.to_uppercase().replace('-', "_"))
        };
        let own = flags.into_iter().chain(self.tls_flags()).map(|flag| line("", flag));
        let peer = self.tls_flags().into_iter().map(|flag| line("PEER_", flag));
        self.write(name, &own.chain(peer).collect::<String>())
    }

    /// The flags that select m0's settings, in each of their forms.
    fn sources(&self) -> Vec<Vec<String>> {
        let mut yaml = Value::from_iter(self.flags(0));
        yaml["client-transport-security"] = Value::from_iter(self.tls_flags());
        let socket = ["listen-client-urls", "advertise-client-urls"].map(|it| (it, self.socket()));
        let environment = self.environment_file("m0.env", self.flags(0));
        let files = [
            environment.clone(),
            self.write("m0.yaml", &yaml.to_string()),
            self.environment_file("socket.env", socket.to_vec()),
        ];
        let mut sources = files.map(|file| vec![format!("--local-etcd={file}")]).to_vec();
        let no_scheme = self.plain[0].replace("http://", "--endpoints=");
        sources.push(vec![format!("--local-etcd={environment}"), no_scheme]);
        // An earlier `init` wrote no certificates for a plain endpoint.
        let cluster = json!({
            "name": "prod", "localEtcd": environment, "endpoints": [self.plain[0]],
            "snapshots": [{"name": "daily", "schedule": "@daily", "destinations": [self.path("d.db")]}],
        });
        let config = json!({"stateDir": self.path("old-state"), "clusters": [cluster]});
        sources.push(vec![format!("--config={}", self.write("old.yaml", &config.to_string()))]);
        sources
    }
}

/// Runs `check`, and returns whether each member serves, and the name of each finding.
#[track_caller]
fn check(code: i32, flags: &[String]) -> Value {
    let report = exits(code, rekindle(["check", "-w=json"]).args(flags)).stdout;
    let report: Value = serde_json::from_str(&report).unwrap();
    let column = |list: &str, field: &str| {
        Value::from_iter(report[list].as_array().unwrap().iter().map(|it| it[field].clone()))
    };
    json!([column("members", "serves"), column("findings", "name")])
}

#[test]
fn the_other_members_are_checked_and_replaced() {
    let site = Site::start();
    let (hosts, mut sources) = (&site.hosts, site.sources());
    let mut init = rekindle(["init", "archive", "--yes", "--listen=127.0.0.1:0"]);
    init.args(["--write-config=new.yaml", "--keys-dir=keys", "--state-dir=state"]);
    done(init.args(&sources[0]).current_dir(site.path("")));
    // The agent's sandbox may hide the settings, so the configuration names the certificates.
    assert!(fs::read_to_string(site.path("new.yaml")).unwrap().contains("cacert: "));
    sources.push(vec![format!("--config={}", site.path("new.yaml"))]);
    for flags in &sources {
        assert_eq!(check(0, flags), json!([[true, true, true], []]), "{flags:?}");
    }

    let without_files = [format!("--endpoints={}", site.plain[0])];
    assert_eq!(check(0, &without_files), json!([[true, false, false], ["Unasked"]]));
    for (command, start) in [("check", "not checked: "), ("doctor", "Partly checked")] {
        let text = done(rekindle([command]).args(&without_files).env("PATH", "/nonexistent"));
        let first = text.lines().next().unwrap();
        assert!(
            first.starts_with(start) && first.contains("m1, m2 could not be queried"),
            "{text}"
        );
    }

    hosts.take_down(2, Host::lose);
    for flags in &sources {
        assert_eq!(check(10, flags), json!([[true, true, false], ["Down"]]), "{flags:?}");
    }
    assert_eq!(check(10, &without_files), json!([[true, false, false], ["Down", "Unasked"]]));

    let lost = hosts.host(2);
    let member = [
        format!("--local-etcd={}", site.environment_file("m2.env", site.flags(2))),
        format!("--start-command={}", lost.start),
        format!("--stop-command={}", lost.stop),
    ];
    let doctor = exits(10, rekindle(["doctor", "-w=json"]).args(&member)).stdout;
    let doctor: Value = serde_json::from_str(&doctor).unwrap();
    let line = doctor["remedy"].as_str().unwrap().split('`').nth(1).unwrap();
    assert!(line.starts_with("rekindle replace"), "{doctor:#}");
    done(pasted(&format!("{line} --dry-run"), site.directory.path()));
    done(rekindle(["replace", "--yes"]).args(&member));
    hosts.wait_until_they_serve();
    assert_eq!(hosts.voters(), ["m0", "m1", "m2"]);
    hosts.put("after", "v");
}
