//! A cluster with certificates on hosts of their own, an archive of it, and what is typed on its hosts.

use rekindle_testkit::Version;
use rekindle_testkit::certs::{Ca, CertFiles, Leaf};
use rekindle_testkit::etcd::{Certificates, Host, Hosts, Members};
use rekindle_testkit::network::Network;
use rekindle_testkit::stores::{Bucket, Minio};
use serde_json::Value;
use std::fs;
use std::io::{BufRead, BufReader, Write};
use std::process::{Child, Command, Output, Stdio};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

const WITHIN: Duration = Duration::from_secs(60);
const LOOK_EVERY: Duration = Duration::from_millis(100);
/// Longer than an election, and shorter than anything gives up.
const CUT_FOR: Duration = Duration::from_secs(3);

pub struct Scene {
    pub hosts: Hosts,
    pub network: Network,
    certificates: Certificates,
    members: usize,
    program: String,
    /// Where archives are, if not beside the hosts.
    store: Option<(Minio, Bucket)>,
    keys: AtomicUsize,
    directory: tempfile::TempDir,
    _ca: Ca,
}

pub fn told(output: &Output) -> String {
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    format!("{}\n{}{}", output.status, text(&output.stdout), text(&output.stderr))
}

impl Scene {
    pub fn new(program: &str, members: usize) -> Self {
        Self::with(program, members, false)
    }

    /// The same with a MinIO that all hosts reach by the network.
    pub fn with_store(program: &str, members: usize) -> Self {
        Self::with(program, members, true)
    }

    fn with(program: &str, members: usize, has_store: bool) -> Self {
        let network = Network::new(members);
        let store = has_store.then(|| {
            let minio = Minio::start_at("0.0.0.0");
            let mut bucket = minio.bucket("nights");
            bucket.endpoint_url = bucket.endpoint_url.replace("127.0.0.1", &network.hub());
            (minio, bucket)
        });
        let ca = Ca::new("etcd-ca");
        let addresses: Vec<_> = (0..members).map(|host| network.address(host)).collect();
        let own = ca.issue("member", &Leaf::server().at(addresses.iter().map(String::as_str)));
        let certificates = Certificates { ca: ca.path(), own };
        let hosts = Hosts::start_with(
            Version::LATEST,
            Members(members),
            true,
            Some(certificates.clone()),
            Some(&network),
        );
        let directory = tempfile::tempdir().unwrap();
        let (program, keys) = (program.to_owned(), AtomicUsize::new(0));
        let scene = Self {
            hosts,
            network,
            certificates,
            members,
            program,
            store,
            keys,
            directory,
            _ca: ca,
        };
        let (archive, identity) = (scene.archive(), scene.path("identity"));
        let keys: &[&str] = match scene.store {
            Some(_) => &["--generate-keys", &identity],
            None => &["--unencrypted"],
        };
        scene.done(scene.rekindle(&[&["archive", "init", &archive], keys].concat()));
        scene.hosts.iter().for_each(|host| scene.configure(host, &serde_json::json!({})));
        scene
    }

    /// The configuration of a host's agent, with more of its cluster.
    pub fn configure(&self, host: &Host, more: &Value) {
        let CertFiles { cert, key, .. } = &self.certificates.own;
        let mut cluster = serde_json::json!({
            "name": "prod", "endpoints": self.hosts.endpoints().split(',').collect::<Vec<_>>(),
            "cacert": self.certificates.ca, "cert": cert, "key": key,
            "member": {
                "name": host.name, "peerUrls": [host.peer_url], "dataDir": host.data_dir,
                "start": host.start, "stop": host.stop,
            },
            "archives": [{"place": self.archive()}],
        });
        if self.store.is_some() {
            cluster["archives"][0]["identities"] = serde_json::json!([self.path("identity")]);
        }
        for (name, value) in more.as_object().into_iter().flatten() {
            cluster[name] = value.clone();
        }
        let state = self.path(&format!("state-{}", host.name));
        let config = serde_json::json!({"state": state, "listen": "off", "clusters": [cluster]});
        // A JSON is a YAML.
        fs::write(self.config(&host.name), config.to_string()).unwrap();
    }

    pub fn config(&self, host: &str) -> String {
        self.path(&format!("{host}.yaml"))
    }

    pub fn store(&self) -> &Minio {
        let (minio, _) = self.store.as_ref().expect("it has a store");
        minio
    }

    /// What reaches the store.
    fn environment(&self) -> Vec<(String, String)> {
        let of = |(_, bucket): &(Minio, Bucket)| {
            let endpoint = ("AWS_ENDPOINT_URL".to_owned(), bucket.endpoint_url.clone());
            bucket.variables.iter().cloned().chain([endpoint]).collect()
        };
        self.store.as_ref().map(of).unwrap_or_default()
    }

    pub fn path(&self, name: &str) -> String {
        self.directory.path().join(name).display().to_string()
    }

    pub fn archive(&self) -> String {
        match &self.store {
            Some((_, bucket)) => bucket.url("archive"),
            None => self.path("archive"),
        }
    }

    fn rekindle(&self, words: &[&str]) -> Command {
        let mut command = Command::new(&self.program);
        command.envs(self.environment()).args(words).stdin(Stdio::null());
        command
    }

    /// Beside the hosts, from where all are reached.
    pub fn here(&self, words: &[&str]) -> Output {
        self.rekindle(words).args(self.reaching()).output().unwrap()
    }

    /// The same of what needs no cluster.
    pub fn here_alone(&self, words: &[&str]) -> Output {
        self.rekindle(words).output().unwrap()
    }

    /// Follows the cluster into the archive.
    pub fn capture(&self) -> Command {
        let mut command = self.rekindle(&["capture", "--archive", &self.archive()]);
        command.args(["--flush-interval=1s", "--spool", &self.path("spool")]).args(self.reaching());
        command
    }

    /// The newest revision.
    pub fn revision(&self) -> i64 {
        let mut revision = 0;
        self.eventually("it is read", || {
            let said = self.etcdctl(&[0], &["get", "/", "-w=json"])?;
            let said: Value = serde_json::from_str(&said).map_err(|it| it.to_string())?;
            revision = said["header"]["revision"].as_i64().ok_or("it has none")?;
            Ok(())
        });
        revision
    }

    /// Whether the archive's log has all of these revisions, or a base the only one; else what it has.
    pub fn has_log(&self, first: i64, last: i64) -> Result<(), String> {
        let listed = self.here_alone(&["archive", "list", "-w=json", &self.archive()]);
        let listed: Value = serde_json::from_slice(&listed.stdout).map_err(|it| it.to_string())?;
        let is_all = |range: &Value| {
            range["first"].as_i64() <= Some(first) && range["last"].as_i64() >= Some(last)
        };
        let is_base = |base: &Value| first == last && base["revision"].as_i64() == Some(last);
        let any = |name: &str, is_it: &dyn Fn(&Value) -> bool| {
            listed[name].as_array().is_some_and(|all| all.iter().any(is_it))
        };
        let has = any("log", &is_all) || any("restorePoints", &is_base);
        has.then_some(()).ok_or_else(|| format!("{listed:#}"))
    }

    /// What a member says of the keyspace at a revision.
    pub fn hash(&self, revision: i64) -> i64 {
        let at = format!("--rev={revision}");
        let said = self.etcdctl(&[0], &["endpoint", "hashkv", &at, "-w=json"]).unwrap();
        let said: Value = serde_json::from_str(&said).unwrap();
        said[0]["HashKV"]["hash"].as_i64().unwrap()
    }

    pub fn command_on(&self, host: usize, words: &[&str]) -> Command {
        let mut command = self.network.command(host, &self.program);
        command.args(["--config", &self.config(&format!("m{host}"))]).args(words);
        command.args(self.certificates.flags()).envs(self.environment()).stdin(Stdio::null());
        command
    }

    pub fn on(&self, host: usize, words: &[&str]) -> Output {
        self.command_on(host, words).output().unwrap()
    }

    fn reaching(&self) -> Vec<String> {
        let endpoints = format!("--endpoints={}", self.hosts.endpoints());
        std::iter::once(endpoints).chain(self.certificates.flags()).collect()
    }

    fn over_ssh(&self, command: &mut Command) {
        command.arg(format!("--ssh={}", self.network.ssh()));
        let folder = self.directory.path().display();
        command.arg(format!("--remote-command={} --config {folder}/$NAME.yaml", self.program));
    }

    /// Of all hosts, from beside them.
    pub fn recover(&self, more: &[&str]) -> Command {
        let mut command = self.rekindle(&["recover", "--yes"]);
        command.args(self.reaching());
        self.over_ssh(&mut command);
        command
            .args((0..self.members).map(|host| format!("--host={}", self.network.address(host))));
        command.args(more);
        command
    }

    /// Of the hosts that are named, from one of them.
    pub fn recover_on(&self, host: usize, more: &[&str]) -> Command {
        let mut command = self.command_on(host, &["recover", "--yes"]);
        self.over_ssh(&mut command);
        command.args(more);
        command
    }

    pub fn done(&self, mut command: Command) -> String {
        let output = command.output().unwrap();
        assert!(output.status.success(), "{command:?}\n{}", told(&output));
        told(&output)
    }

    /// It does it, or has nothing to do.
    pub fn done_or_served(&self, mut command: Command) {
        let output = command.output().unwrap();
        let said = told(&output);
        let serves = ["the cluster is serving requests", "does not need to be replaced"];
        let serves = serves.iter().any(|it| said.contains(it));
        assert!(output.status.success() || serves, "{said}");
    }

    /// Does something once a command has said so many lines, and waits until it has ended; whether it said so many.
    pub fn after(&self, command: Command, lines: usize, then: impl FnOnce(&mut Child)) -> bool {
        self.after_for(command, lines, then, |_| {})
    }

    /// And something else soon after, while it goes on.
    pub fn after_for(
        &self,
        mut command: Command,
        lines: usize,
        then: impl FnOnce(&mut Child),
        later: impl FnOnce(&mut Child),
    ) -> bool {
        let mut child = command.stderr(Stdio::piped()).stdout(Stdio::null()).spawn().unwrap();
        let mut said = BufReader::new(child.stderr.take().unwrap()).lines().map_while(Result::ok);
        let heard = said.by_ref().take(lines).count();
        if heard == lines {
            then(&mut child);
            std::thread::scope(|threads| {
                // Whoever says more and is not heard would wait for that.
                threads.spawn(|| said.for_each(drop));
                let until = Instant::now() + CUT_FOR;
                while Instant::now() < until && child.try_wait().unwrap().is_none() {
                    std::thread::park_timeout(LOOK_EVERY);
                }
                later(&mut child);
                child.wait().unwrap();
            });
        }
        child.wait().unwrap();
        heard == lines
    }

    pub fn save(&self) {
        let output = self.here(&["save", &self.archive()]);
        assert!(output.status.success(), "{}", told(&output));
    }

    pub fn fill(&self, keys: usize) {
        self.put_on(&(0..self.members).collect::<Vec<_>>(), keys);
    }

    /// What the agent of a host is.
    pub fn agent(&self, host: usize) -> Command {
        let mut command = self.network.command(host, &self.program);
        command.args(["--config", &self.config(&format!("m{host}")), "agent"]);
        command.envs(self.environment()).stdin(Stdio::null());
        command
    }

    pub fn etcdctl(&self, hosts: &[usize], words: &[&str]) -> Result<String, String> {
        let mut command = Command::new(Version::LATEST.binary("etcdctl"));
        let endpoints: Vec<_> =
            hosts.iter().map(|host| &*self.hosts.host(*host).client_url).collect();
        command.arg(format!("--endpoints={}", endpoints.join(",")));
        command.args(self.certificates.flags()).args(words).stdin(Stdio::null());
        let output = command.output().unwrap();
        match output.status.success() {
            true => Ok(String::from_utf8_lossy(&output.stdout).into_owned()),
            false => Err(told(&output)),
        }
    }

    /// A value that no command line would hold.
    pub fn put_bytes(&self, key: &str, value: &[u8]) {
        let mut command = Command::new(Version::LATEST.binary("etcdctl"));
        command.arg(format!("--endpoints={}", self.hosts.endpoints()));
        command.args(self.certificates.flags()).args(["put", key]);
        let mut child = command.stdin(Stdio::piped()).stdout(Stdio::null()).spawn().unwrap();
        child.stdin.take().unwrap().write_all(value).unwrap();
        assert!(child.wait().unwrap().success(), "{key}");
    }

    /// More keys, by way of some of the hosts.
    pub fn put_on(&self, hosts: &[usize], keys: usize) {
        for _ in 0..keys {
            let key = format!("/{}", self.keys.fetch_add(1, Ordering::Relaxed));
            self.eventually(&key, || self.etcdctl(hosts, &["put", &key, "value"]).map(drop));
        }
    }

    pub fn eventually(&self, what: &str, mut done: impl FnMut() -> Result<(), String>) {
        let deadline = Instant::now() + WITHIN;
        while let Err(why) = done() {
            assert!(Instant::now() < deadline, "{what}: {why}");
            std::thread::park_timeout(LOOK_EVERY);
        }
    }

    pub fn leader(&self) -> usize {
        let leader = |host: &usize| {
            let said = self.etcdctl(&[*host], &["endpoint", "status", "-w=json"]).unwrap();
            let said: Value = serde_json::from_str(&said).unwrap();
            let status = &said[0]["Status"];
            status["leader"] == status["header"]["member_id"]
        };
        (0..self.members).find(leader).expect("one leads")
    }

    pub fn wait_until_nobody_serves(&self) {
        self.eventually("nobody serves", || {
            let seen = told(&self.here(&["check"]));
            let nobody = format!("0 of {} voting members are available (quorum", self.members);
            if seen.contains(&nobody) { Ok(()) } else { Err(seen) }
        });
    }

    /// Whether all serve, and are one cluster with one history; else what check says.
    pub fn is_one(&self) -> Result<(), String> {
        let deep = told(&self.here(&["check", "--deep"]));
        let all = format!("{0} of {0} voting members are available (quorum", self.members);
        if deep.contains(&all) && !deep.contains("different") { Ok(()) } else { Err(deep) }
    }

    /// That, and they have all keys.
    #[track_caller]
    pub fn is_whole(&self, keys: usize) {
        self.eventually("all are one", || self.is_one());
        for host in 0..self.members {
            let mut found = String::new();
            // Who leads may change yet.
            self.eventually("it is read", || {
                let get = ["get", "--prefix", "/", "--count-only", "-w=fields"];
                self.etcdctl(&[host], &get).map(|said| found = said)
            });
            assert!(found.contains(&format!("\"Count\" : {keys}\n")), "m{host}: {keys}\n{found}");
        }
        assert_eq!(keys, self.keys.load(Ordering::Relaxed), "what was acknowledged");
    }
}
