//! A TLS cluster on separate hosts, with an archive and helpers to run commands on the hosts.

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
/// Duration of a cut: longer than an election, and shorter than any timeout.
const CUT_FOR: Duration = Duration::from_secs(3);

pub struct Scene {
    pub hosts: Hosts,
    pub network: Network,
    certificates: Certificates,
    members: usize,
    program: String,
    /// Object storage for the archive. `None` if the archive is a local directory.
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

    /// Like [`Self::new`], with a MinIO server that all hosts reach over the network.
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

    /// Writes a host's agent configuration. `more` holds extra cluster settings.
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
        // JSON is valid YAML.
        fs::write(self.config(&host.name), config.to_string()).unwrap();
    }

    pub fn config(&self, host: &str) -> String {
        self.path(&format!("{host}.yaml"))
    }

    pub fn store(&self) -> &Minio {
        let (minio, _) = self.store.as_ref().expect("it has a store");
        minio
    }

    /// Environment variables for accessing the storage.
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

    /// Runs a command outside the hosts, where all members are reachable.
    pub fn here(&self, words: &[&str]) -> Output {
        self.rekindle(words).args(self.reaching()).output().unwrap()
    }

    /// Like [`Self::here`], without connection flags.
    pub fn here_alone(&self, words: &[&str]) -> Output {
        self.rekindle(words).output().unwrap()
    }

    /// The command for continuous backup into the archive.
    pub fn capture(&self) -> Command {
        let mut command = self.rekindle(&["capture", "--archive", &self.archive()]);
        command.args(["--flush-interval=1s", "--spool", &self.path("spool")]).args(self.reaching());
        command
    }

    /// The cluster's current revision.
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

    /// Succeeds if the change log covers these revisions, or a base backup has the only one. The
    /// error is the archive's listing.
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

    /// The first member's HashKV at a revision.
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

    /// A `recover` command for all hosts, run from outside them.
    pub fn recover(&self, more: &[&str]) -> Command {
        let mut command = self.rekindle(&["recover", "--yes"]);
        command.args(self.reaching());
        self.over_ssh(&mut command);
        command
            .args((0..self.members).map(|host| format!("--host={}", self.network.address(host))));
        command.args(more);
        command
    }

    /// A `recover` command that runs on `host`, for the hosts given in `more`.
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

    /// Asserts that the command succeeds, or is refused because no repair is needed.
    pub fn done_or_served(&self, mut command: Command) {
        let output = command.output().unwrap();
        let said = told(&output);
        let serves = ["the cluster is serving requests", "does not need to be replaced"];
        let serves = serves.iter().any(|it| said.contains(it));
        assert!(output.status.success() || serves, "{said}");
    }

    /// Calls `then` after the command has printed `lines` lines, and waits for it to exit. Returns
    /// whether it printed that many.
    pub fn after(&self, command: Command, lines: usize, then: impl FnOnce(&mut Child)) -> bool {
        self.after_for(command, lines, then, |_| {})
    }

    /// Like [`Self::after`], and calls `later` after `CUT_FOR` or when the command exits.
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
                // Keep reading standard error, or the command would block on a full pipe.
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

    /// The command that runs a host's agent.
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

    /// Writes a value that is too large for a command line.
    pub fn put_bytes(&self, key: &str, value: &[u8]) {
        let mut command = Command::new(Version::LATEST.binary("etcdctl"));
        command.arg(format!("--endpoints={}", self.hosts.endpoints()));
        command.args(self.certificates.flags()).args(["put", key]);
        let mut child = command.stdin(Stdio::piped()).stdout(Stdio::null()).spawn().unwrap();
        child.stdin.take().unwrap().write_all(value).unwrap();
        assert!(child.wait().unwrap().success(), "{key}");
    }

    /// Writes `keys` new keys through the given hosts.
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

    /// Succeeds if all members are available and have the same data. The error is the output of
    /// `check`.
    pub fn is_one(&self) -> Result<(), String> {
        let deep = told(&self.here(&["check", "--force-hash-scan"]));
        let all = format!("{0} of {0} voting members are available (quorum", self.members);
        if deep.contains(&all) && !deep.contains("different") { Ok(()) } else { Err(deep) }
    }

    /// Waits for [`Self::is_one`], and asserts that every member has all keys.
    #[track_caller]
    pub fn is_whole(&self, keys: usize) {
        self.eventually("all are one", || self.is_one());
        for host in 0..self.members {
            let mut found = String::new();
            // The leader may still change.
            self.eventually("it is read", || {
                let get = ["get", "--prefix", "/", "--count-only", "-w=fields"];
                self.etcdctl(&[host], &get).map(|said| found = said)
            });
            assert!(found.contains(&format!("\"Count\" : {keys}\n")), "m{host}: {keys}\n{found}");
        }
        assert_eq!(keys, self.keys.load(Ordering::Relaxed), "what was acknowledged");
    }
}
