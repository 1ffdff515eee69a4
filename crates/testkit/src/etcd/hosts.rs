//! Etcds that scripts start and stop, as administrators do: for commands that are told how.

use std::fs;
use std::io::{self, BufRead, BufReader, Write};
use std::net::TcpStream;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use rustix::process::{Pid, Signal, kill_process};
use serde_json::{Value, json};

use super::{Members, START_DEADLINE, scratch};
use crate::certs::CertFiles;
use crate::content::program;
use crate::network::Network;
use crate::ports::HeldPort;
use crate::tools::Version;

/// Longer than one that is frozen may hold up a write that another one takes.
const PUT_DEADLINE: Duration = Duration::from_secs(5);

/// Hosts, each with one member of a cluster.
#[derive(Debug)]
pub struct Hosts {
    version: Version,
    hosts: Vec<Host>,
    certificates: Option<Certificates>,
    _directory: tempfile::TempDir,
}

/// What members show to clients and to each other, and trust.
#[derive(Clone, Debug)]
pub struct Certificates {
    /// The authority that has signed all.
    pub ca: PathBuf,
    /// Of all members, for 127.0.0.1, and of clients.
    pub own: CertFiles,
}

impl Certificates {
    /// The flags of tools that reach them.
    #[must_use]
    pub fn flags(&self) -> [String; 3] {
        let Self { ca, own: CertFiles { cert, key, .. } } = self;
        [("cacert", ca), ("cert", cert), ("key", key)]
            .map(|(flag, path)| format!("--{flag}={}", path.display()))
    }
}

/// How etcd is run.
struct Run<'a> {
    etcd: PathBuf,
    supervised: bool,
    certificates: Option<&'a Certificates>,
    network: Option<&'a Network>,
    flags: &'a [String],
}

/// The description of a cluster of [`Hosts`]. [`HostsSetup::start`] starts it.
#[derive(Debug)]
pub struct HostsSetup<'a> {
    version: Version,
    members: Members,
    supervised: bool,
    through_learners: bool,
    certificates: Option<Certificates>,
    network: Option<&'a Network>,
    flags: Vec<String>,
}

impl HostsSetup<'_> {
    /// Restarts a member whenever it ends, until its stop script runs.
    #[must_use]
    pub fn supervised(self) -> Self {
        Self { supervised: true, ..self }
    }

    /// Grows the cluster as kubeadm does: the first member starts alone, and each other one joins as a learner and is promoted.
    #[must_use]
    pub fn through_learners(self) -> Self {
        Self { through_learners: true, ..self }
    }

    /// Adds a flag to every member's command line. It overrides a default of the test kit, such as the quota.
    #[must_use]
    pub fn flag(mut self, flag: impl Into<String>) -> Self {
        self.flags.push(flag.into());
        self
    }

    /// Starts the cluster and waits until every member serves.
    ///
    /// # Panics
    /// If a member does not serve in time.
    #[must_use]
    pub fn start(self) -> Hosts {
        let Self { version, members, supervised, certificates, network, .. } = self;
        let directory = scratch("rekindle-hosts-");
        let (etcd, flags) = (version.binary("etcd"), &self.flags);
        let run = Run { etcd, supervised, certificates: certificates.as_ref(), network, flags };
        let hosts = (0..members.0).map(|number| Host::new(directory.path(), number, &run));
        let hosts = hosts.collect();
        let cluster = Hosts { version, hosts, certificates, _directory: directory };
        if self.through_learners {
            cluster.grow();
        } else {
            let initial: Vec<_> = cluster.iter().map(Host::initial).collect();
            for host in cluster.iter() {
                host.begin_with(&[("ETCD_INITIAL_CLUSTER", &initial.join(","))]);
            }
        }
        cluster.wait_until_they_serve();
        cluster
    }
}

/// A host: two scripts, and a data directory.
#[derive(Debug)]
pub struct Host {
    /// Its member's name.
    pub name: String,
    /// Where clients reach it.
    pub client_url: String,
    /// Where peers reach it.
    pub peer_url: String,
    /// Its data directory.
    pub data_dir: PathBuf,
    /// Starts it, with what the environment says that it is to be, and returns.
    pub start: String,
    /// Ends it, and returns when it has ended.
    pub stop: String,
    directory: PathBuf,
}

impl Hosts {
    /// A cluster whose members serve; `supervised` ones are started again whenever they end, until they are stopped.
    ///
    /// # Panics
    /// Where they do not come to serve.
    #[must_use]
    pub fn start(version: Version, members: Members, supervised: bool) -> Self {
        Self::start_with(version, members, supervised, None, None)
    }

    /// The same, where nobody is heard without a certificate, and on hosts that have a network of their own.
    ///
    /// # Panics
    /// Where they do not come to serve.
    #[must_use]
    pub fn start_with(
        version: Version,
        members: Members,
        supervised: bool,
        certificates: Option<Certificates>,
        network: Option<&Network>,
    ) -> Self {
        HostsSetup { supervised, certificates, network, ..Self::with(version, members) }.start()
    }

    /// Begins the description of a cluster: unsupervised members that start together, over plain HTTP.
    #[must_use]
    pub fn with(version: Version, members: Members) -> HostsSetup<'static> {
        HostsSetup {
            version,
            members,
            supervised: false,
            through_learners: false,
            certificates: None,
            network: None,
            flags: Vec::new(),
        }
    }

    /// Starts the first member alone, then adds and promotes the others one by one.
    fn grow(&self) {
        let mut initial = Vec::new();
        for (number, host) in self.hosts.iter().enumerate() {
            initial.push(host.initial());
            let learner = (number > 0).then(|| self.add_learner(host));
            host.begin_with(&[
                ("ETCD_INITIAL_CLUSTER", &initial.join(",")),
                ("ETCD_INITIAL_CLUSTER_STATE", if number > 0 { "existing" } else { "new" }),
                // The strict check accepts a new member only five seconds after the previous one.
                ("ETCD_STRICT_RECONFIG_CHECK", "false"),
            ]);
            if let Some(id) = learner {
                self.promote(&id);
            }
            self.wait_until_healthy(&host.client_url);
        }
    }

    /// Returns the learner's ID.
    fn add_learner(&self, host: &Host) -> String {
        let peer_urls = format!("--peer-urls={}", host.peer_url);
        let add = ["member", "add", &host.name, "--learner", &peer_urls, "-w=json"];
        let added = self.try_etcdctl_at(&self.hosts[0].client_url, &add);
        let added = added.unwrap_or_else(|error| panic!("adding {}: {error}", host.name));
        let added: Value = serde_json::from_str(&added).expect("etcdctl prints JSON");
        format!("{:x}", added["member"]["ID"].as_u64().expect("a member ID"))
    }

    /// etcd refuses the promotion until the learner has caught up.
    fn promote(&self, id: &str) {
        let deadline = Instant::now() + START_DEADLINE;
        let first = &self.hosts[0].client_url;
        while let Err(error) = self.try_etcdctl_at(first, &["member", "promote", id]) {
            // An earlier attempt can have timed out and still succeeded.
            if error.trim_end().ends_with("can only promote a learner member") {
                return;
            }
            assert!(Instant::now() < deadline, "promoting {id}: {error}");
            std::thread::park_timeout(Duration::from_millis(50));
        }
    }

    /// One of them.
    #[must_use]
    pub fn host(&self, number: usize) -> &Host {
        &self.hosts[number]
    }

    /// All of them.
    pub fn iter(&self) -> std::slice::Iter<'_, Host> {
        self.hosts.iter()
    }

    /// Where clients reach all of them.
    #[must_use]
    pub fn endpoints(&self) -> String {
        self.hosts.iter().map(|host| &*host.client_url).collect::<Vec<_>>().join(",")
    }

    /// Runs etcdctl with all endpoints; what it printed, or why it failed.
    ///
    /// # Errors
    /// What it said.
    pub fn try_etcdctl(&self, words: &[&str]) -> Result<String, String> {
        self.try_etcdctl_at(&self.endpoints(), words)
    }

    fn try_etcdctl_at(&self, endpoints: &str, words: &[&str]) -> Result<String, String> {
        let mut command = Command::new(self.version.binary("etcdctl"));
        command
            .env_clear()
            .env("ETCDCTL_API", "3")
            .arg(format!("--endpoints={endpoints}"))
            .args(self.certificates.iter().flat_map(Certificates::flags));
        let output = command.args(words).output().expect("etcdctl runs");
        match output.status.success() {
            true => Ok(String::from_utf8_lossy(&output.stdout).into_owned()),
            false => Err(String::from_utf8_lossy(&output.stderr).into_owned()),
        }
    }

    /// The same; it must do it.
    ///
    /// # Panics
    /// Where it does not.
    #[track_caller]
    pub fn etcdctl(&self, words: &[&str]) -> String {
        self.try_etcdctl(words).unwrap_or_else(|said| panic!("etcdctl {words:?}: {said}"))
    }

    /// Writes a key through whichever member takes it.
    ///
    /// # Panics
    /// Where none does.
    #[track_caller]
    pub fn put(&self, key: &str, value: &str) {
        // As a request: hundreds of them cost as many starts of etcdctl otherwise.
        let is_put =
            |host: &Host| host.put(key, value).is_ok_and(|status| status.contains(" 200 "));
        if self.certificates.is_some() || !self.hosts.iter().any(is_put) {
            self.etcdctl(&["put", key, value]);
        }
    }

    /// From now on the cluster has a user, root, and answers nobody else.
    ///
    /// # Panics
    /// Where it does not do that.
    #[track_caller]
    pub fn enable_users(&self) {
        self.etcdctl(&["user", "add", "root:right"]);
        self.etcdctl(&["user", "grant-role", "root", "root"]);
        self.etcdctl(&["auth", "enable"]);
    }

    /// What it prints as JSON.
    ///
    /// # Panics
    /// Where it is none.
    #[track_caller]
    pub fn etcdctl_json(&self, words: &[&str]) -> Value {
        serde_json::from_str(&self.etcdctl(&[words, &["-w=json"]].concat())).unwrap()
    }

    /// The names of those that vote, sorted.
    ///
    /// # Panics
    /// Where no list can be had.
    #[track_caller]
    pub fn voters(&self) -> Vec<String> {
        let list = self.etcdctl_json(&["member", "list"]);
        let members = list["members"].as_array().unwrap().iter();
        let voters = members.filter(|it| it["isLearner"] != Value::Bool(true));
        let mut names: Vec<_> =
            voters.map(|it| it["name"].as_str().unwrap_or_default().to_owned()).collect();
        names.sort();
        names
    }

    /// Waits until each answers a read as of now.
    ///
    /// # Panics
    /// Where one does not in time.
    #[track_caller]
    pub fn wait_until_they_serve(&self) {
        self.wait_until_healthy(&self.endpoints());
    }

    /// The same of some, by their names.
    ///
    /// # Panics
    /// Where one does not in time.
    #[track_caller]
    pub fn wait_until_serving(&self, names: &[&str]) {
        let is_named = |host: &&Host| names.contains(&&*host.name);
        let urls: Vec<_> = self.hosts.iter().filter(is_named).map(|it| &*it.client_url).collect();
        self.wait_until_healthy(&urls.join(","));
    }

    #[track_caller]
    fn wait_until_healthy(&self, endpoints: &str) {
        let deadline = Instant::now() + START_DEADLINE;
        loop {
            match self.try_etcdctl_at(endpoints, &["endpoint", "health"]) {
                Ok(_) => return,
                Err(said) => {
                    let logs: Vec<_> = self.hosts.iter().map(Host::log_tail).collect();
                    assert!(Instant::now() < deadline, "{said}\n{}", logs.join("\n"));
                }
            }
        }
    }
}

impl Host {
    fn new(directory: &Path, number: usize, run: &Run<'_>) -> Self {
        let name = format!("m{number}");
        let directory = directory.join(&name);
        fs::create_dir(&directory).unwrap();
        let scheme = if run.certificates.is_some() { "https" } else { "http" };
        let (client, peer) = (HeldPort::new(), HeldPort::new());
        let (address, client_port, peer_port) = match run.network {
            Some(network) => (network.address(number), 2379, 2380),
            None => ("127.0.0.1".to_owned(), client.number(), peer.number()),
        };
        let this = Self {
            client_url: format!("{scheme}://{address}:{client_port}"),
            peer_url: format!("{scheme}://{address}:{peer_port}"),
            data_dir: directory.join("data"),
            start: directory.join("start").display().to_string(),
            stop: directory.join("stop").display().to_string(),
            directory,
            name,
        };
        drop((client, peer));
        this.write_scripts(run, run.network.map(|network| network.on(number)));
        this
    }

    fn write_scripts(&self, run: &Run<'_>, on: Option<String>) {
        let Self { name, client_url, peer_url, data_dir, directory, .. } = self;
        let etcd = format!("{} {}", on.unwrap_or_default(), run.etcd.display());
        let (data, at) = (data_dir.display(), directory.display());
        // Databases are far behind their logs, so that whoever is killed shows it.
        let flags = format!(
            "--name {name} --data-dir {data} --listen-client-urls {client_url} --advertise-client-urls {client_url} \
             --listen-peer-urls {peer_url} --initial-advertise-peer-urls {peer_url} --quota-backend-bytes 8589934592 --backend-batch-interval 2s --heartbeat-interval 50 \
             --election-timeout 500{} {}",
            run.certificates.map(flags).unwrap_or_default(),
            run.flags.join(" ")
        );
        let run = match run.supervised {
            false => format!("exec {etcd} {flags}"),
            // One that ends is there again at once.
            true => format!(
                "while [ ! -e {at}/held ]; do {etcd} {flags} & echo $! > {at}/child; wait $!; done"
            ),
        };
        self.script("run", &format!("echo $$ > {at}/pid\n{run}"));
        self.script(
            "start",
            &format!("rm -f {at}/held\nsetsid {at}/run >> {at}/log 2>&1 < /dev/null &"),
        );
        // One without a quorum ends after some seconds; nobody waits for that here. A zombie whose threads still end has its
        // sockets.
        let stop = format!(
            "touch {at}/held\nfor file in {at}/pid {at}/child; do\n[ -e $file ] || continue\npid=$(cat $file)\n\
             kill -CONT $pid 2>/dev/null; kill $pid 2>/dev/null\ntries=0\nwhile [ -e /proc/$pid ] && {{ ! grep -q '^State:.Z' /proc/$pid/status || [ -n \"$(ls /proc/$pid/task | grep -v ^$pid$)\" ]; }}; do\n\
             tries=$((tries + 1)); [ $tries -lt ${{PATIENCE:-50}} ] || kill -KILL $pid 2>/dev/null\nsleep 0.02\ndone\n\
             rm -f $file\ndone\ntrue"
        );
        self.script("stop", &stop);
    }

    fn script(&self, name: &str, text: &str) {
        program(&self.directory.join(name), text);
    }

    /// As `--initial-cluster` has it.
    #[must_use]
    pub fn initial(&self) -> String {
        format!("{}={}", self.name, self.peer_url)
    }

    fn run(&self, script: &str, env: &[(&str, &str)]) {
        let mut command = Command::new(script);
        command.envs(env.iter().copied()).stdin(Stdio::null());
        assert!(command.status().expect("a script runs").success(), "{script}");
    }

    /// Starts it with what it has.
    pub fn begin(&self) {
        self.run(&self.start, &[]);
    }

    /// Starts it with these variables in its environment.
    pub fn begin_with(&self, env: &[(&str, &str)]) {
        self.run(&self.start, env);
    }

    /// Starts it as the one member of a cluster of its own.
    pub fn begin_new(&self) {
        self.run(&self.start, &[("ETCD_INITIAL_CLUSTER", &self.initial())]);
    }

    /// Starts it with what it is to be.
    pub fn begin_as(&self, initial_cluster: &str, state: &str) {
        let env =
            [("ETCD_INITIAL_CLUSTER", initial_cluster), ("ETCD_INITIAL_CLUSTER_STATE", state)];
        self.run(&self.start, &env);
    }

    /// Ends it.
    pub fn end(&self) {
        self.run(&self.stop, &[]);
    }

    /// Whether an etcd has its database open.
    #[must_use]
    pub fn runs(&self) -> bool {
        let database = fs::File::open(self.data_dir.join("member/snap/db"));
        database.is_ok_and(|file| matches!(file.try_lock(), Err(fs::TryLockError::WouldBlock)))
    }

    /// Waits until it has written a database and a log, whether it serves or not.
    ///
    /// # Panics
    /// Where it does not in time.
    pub fn wait_until_it_has_data(&self) {
        let deadline = Instant::now() + START_DEADLINE;
        let has = |path| self.data_dir.join(path).exists();
        while !(self.runs() && has("member/wal/0000000000000000-0000000000000000.wal")) {
            assert!(Instant::now() < deadline, "{}", self.log_tail());
            std::thread::park_timeout(Duration::from_millis(20));
        }
    }

    /// The disk of the host is gone: it ends, and nothing is left.
    ///
    /// # Panics
    /// Where it cannot be removed.
    pub fn lose(&self) {
        self.run(&self.stop, &[("PATIENCE", "0")]);
        fs::remove_dir_all(&self.data_dir).unwrap();
    }

    /// Tells its process, and what looks after it.
    ///
    /// # Panics
    /// Where there is none.
    pub fn signal(&self, signal: Signal) {
        let told = self.pids().into_iter().filter(|pid| kill_process(*pid, signal).is_ok()).count();
        assert!(told > 0, "{} does not run", self.name);
    }

    /// Its disk takes so long for each write that is to last, until what is returned goes. That takes strace.
    ///
    /// # Panics
    /// Where it does not run.
    #[must_use]
    pub fn slow_disk(&self, each: Duration) -> SlowDisk {
        let pid = self.pids().pop().expect("it runs").as_raw_nonzero().to_string();
        let syncs = "fsync,fdatasync";
        let inject = format!("inject={syncs}:delay_exit={}", each.as_micros());
        let mut strace = Command::new("strace");
        strace.args([
            "-f",
            "-qq",
            "-o",
            "/dev/null",
            "-e",
            &format!("trace={syncs}"),
            "-e",
            &inject,
        ]);
        SlowDisk(strace.args(["-p", &pid]).stdin(Stdio::null()).spawn().expect("strace runs"))
    }

    /// The status line of the answer.
    fn put(&self, key: &str, value: &str) -> io::Result<String> {
        let body =
            json!({ "key": STANDARD.encode(key), "value": STANDARD.encode(value) }).to_string();
        let address = self.client_url.trim_start_matches("http://");
        let mut stream = TcpStream::connect(address)?;
        stream.set_read_timeout(Some(PUT_DEADLINE))?;
        let head = format!(
            "POST /v3/kv/put HTTP/1.1\r\nHost: {address}\r\nConnection: close\r\nContent-Length: {}\r\n\r\n",
            body.len()
        );
        stream.write_all((head + &body).as_bytes())?;
        let mut status = String::new();
        BufReader::new(stream).read_line(&mut status)?;
        Ok(status)
    }

    fn pids(&self) -> Vec<Pid> {
        let read = |file| fs::read_to_string(self.directory.join(file)).ok()?.trim().parse().ok();
        ["pid", "child"].into_iter().filter_map(read).filter_map(Pid::from_raw).collect()
    }

    fn log_tail(&self) -> String {
        let log = fs::read_to_string(self.directory.join("log")).unwrap_or_default();
        let lines: Vec<_> = log.lines().collect();
        format!("--- {}\n{}", self.name, lines[lines.len().saturating_sub(8)..].join("\n"))
    }
}

/// What makes the disk of a host slow.
#[derive(Debug)]
pub struct SlowDisk(Child);

impl Drop for SlowDisk {
    fn drop(&mut self) {
        // It lets go of etcd first.
        let _ = kill_process(Pid::from_child(&self.0), Signal::TERM);
        let _ = self.0.wait();
    }
}

/// Those of etcd.
fn flags(certificates: &Certificates) -> String {
    let Certificates { ca, own: CertFiles { cert, key, .. } } = certificates;
    let (ca, cert, key) = (ca.display(), cert.display(), key.display());
    let of = |prefix: &str| {
        format!(
            " --{prefix}cert-file {cert} --{prefix}key-file {key} --{prefix}trusted-ca-file {ca} --{prefix}client-cert-auth"
        )
    };
    of("") + &of("peer-")
}

impl Drop for Host {
    fn drop(&mut self) {
        if std::thread::panicking() {
            eprintln!("{}", self.log_tail());
        }
        // One that is frozen hears nothing else.
        for pid in self.pids() {
            let _ = kill_process(pid, Signal::CONT);
        }
        let _ = Command::new(&self.stop).env("PATIENCE", "0").stderr(Stdio::null()).status();
    }
}
