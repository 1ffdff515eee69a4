//! etcd members managed by start and stop scripts, for testing commands that take such scripts.

use std::fs;
use std::io::{self, BufRead, BufReader, Write};
use std::net::TcpStream;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use rustix::process::{Pid, Signal, kill_process};
use serde_json::{Value, json};

use super::{Members, START_DEADLINE, scratch};
use crate::certs::CertFiles;
use crate::content::program;
use crate::poll_again;
use crate::ports::HeldPort;
use crate::tools::Version;

/// Timeout for a write. It exceeds the time for which a frozen member can delay a write to another
/// member.
const PUT_DEADLINE: Duration = Duration::from_secs(5);

/// Hosts, each with one member of a cluster.
#[derive(Debug)]
pub struct Hosts {
    version: Version,
    hosts: Vec<Host>,
    certificates: Option<Certificates>,
    _directory: tempfile::TempDir,
}

/// The certificates that members present to clients and peers, and the CA that they trust.
#[derive(Clone, Debug)]
pub struct Certificates {
    /// The CA that signed all certificates.
    pub ca: PathBuf,
    /// The certificate shared by all members and clients, valid for 127.0.0.1.
    pub own: CertFiles,
}

impl Certificates {
    /// The TLS flags for client tools.
    pub fn flags(&self) -> [String; 3] {
        let Self { ca, own: CertFiles { cert, key, .. } } = self;
        [("cacert", ca), ("cert", cert), ("key", key)]
            .map(|(flag, path)| format!("--{flag}={}", path.display()))
    }
}

/// A shell function: whether the process `$1` has a thread that has not exited. It starts no process,
/// because it is polled.
const RUNS: &str = "runs() { read -r _ _ state _ 2>/dev/null < /proc/$1/stat || return 1; \
                    set -- /proc/$1/task/*; [ $state != Z ] || [ $# -gt 1 ]; }";

/// How etcd is run.
struct Run<'a> {
    etcd: PathBuf,
    supervised: bool,
    certificates: Option<&'a Certificates>,
    flags: &'a [String],
    /// Whether etcd skips its fsyncs. The tests kill processes, which loses nothing that was written.
    skips_fsync: bool,
}

/// The description of a cluster of [`Hosts`]. [`HostsSetup::start`] starts it.
#[derive(Debug)]
pub struct HostsSetup {
    version: Version,
    members: Members,
    supervised: bool,
    through_learners: bool,
    certificates: Option<Certificates>,
    flags: Vec<String>,
}

impl HostsSetup {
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

    /// Starts the cluster and waits until every member is healthy.
    ///
    /// # Panics
    ///
    /// If a member does not become healthy in time.
    pub fn start(self) -> Hosts {
        let Self { version, members, supervised, certificates, .. } = self;
        let directory = scratch("rekindle-hosts-");
        let (etcd, flags) = (version.binary("etcd"), &self.flags);
        let skips_fsync = version != Version::V3_4;
        let run = Run { etcd, supervised, certificates: certificates.as_ref(), flags, skips_fsync };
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
    /// The member's client URL.
    pub client_url: String,
    /// The member's peer URL.
    pub peer_url: String,
    /// Its data directory.
    pub data_dir: PathBuf,
    /// The script that starts etcd in the background, configured by the script's environment.
    pub start: String,
    /// The script that stops etcd and waits for it to exit.
    pub stop: String,
    directory: PathBuf,
}

impl Hosts {
    /// Starts a cluster and waits until it is healthy. A `supervised` member is restarted whenever
    /// it exits, until its stop script runs.
    ///
    /// # Panics
    ///
    /// If a member does not become healthy in time.
    pub fn start(version: Version, members: Members, supervised: bool) -> Self {
        Self::start_with(version, members, supervised, None)
    }

    /// Like [`Self::start`], optionally with mutual TLS.
    ///
    /// # Panics
    ///
    /// If a member does not become healthy in time.
    pub fn start_with(
        version: Version,
        members: Members,
        supervised: bool,
        certificates: Option<Certificates>,
    ) -> Self {
        HostsSetup { supervised, certificates, ..Self::with(version, members) }.start()
    }

    /// Begins the description of a cluster: unsupervised members that start together, over plain HTTP.
    pub fn with(version: Version, members: Members) -> HostsSetup {
        HostsSetup {
            version,
            members,
            supervised: false,
            through_learners: false,
            certificates: None,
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

    /// The host with this index.
    pub fn host(&self, number: usize) -> &Host {
        &self.hosts[number]
    }

    /// All hosts.
    pub fn iter(&self) -> std::slice::Iter<'_, Host> {
        self.hosts.iter()
    }

    /// The client URLs of all members, separated by commas.
    pub fn endpoints(&self) -> String {
        self.hosts.iter().map(|host| &*host.client_url).collect::<Vec<_>>().join(",")
    }

    /// Runs etcdctl against all endpoints and returns its output.
    ///
    /// # Errors
    ///
    /// Returns etcdctl's error message if it fails.
    pub fn try_etcdctl(&self, words: &[&str]) -> Result<String, String> {
        self.try_etcdctl_at(&self.endpoints(), words)
    }

    /// Runs etcdctl against these endpoints and returns its output.
    ///
    /// # Errors
    ///
    /// Returns etcdctl's error message if it fails.
    ///
    /// # Panics
    ///
    /// If etcdctl cannot be started.
    pub fn try_etcdctl_at(&self, endpoints: &str, words: &[&str]) -> Result<String, String> {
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

    /// Runs etcdctl against all endpoints and returns its output.
    ///
    /// # Panics
    ///
    /// If etcdctl fails.
    #[track_caller]
    pub fn etcdctl(&self, words: &[&str]) -> String {
        self.try_etcdctl(words).unwrap_or_else(|printed| panic!("etcdctl {words:?}: {printed}"))
    }

    /// Writes a key through the first member that accepts it.
    ///
    /// # Panics
    ///
    /// If no member accepts the write.
    #[track_caller]
    pub fn put(&self, key: &str, value: &str) {
        // Try a direct HTTP request first, to avoid starting etcdctl hundreds of times.
        let is_put =
            |host: &Host| host.put(key, value).is_ok_and(|status| status.contains(" 200 "));
        if self.certificates.is_some() || !self.hosts.iter().any(is_put) {
            self.etcdctl(&["put", key, value]);
        }
    }

    /// Creates the user root and enables authentication.
    ///
    /// # Panics
    ///
    /// If etcdctl fails.
    #[track_caller]
    pub fn enable_users(&self) {
        self.etcdctl(&["user", "add", "root:right"]);
        self.etcdctl(&["user", "grant-role", "root", "root"]);
        self.etcdctl(&["auth", "enable"]);
    }

    /// Runs etcdctl and parses its JSON output.
    ///
    /// # Panics
    ///
    /// If etcdctl fails or its output is not JSON.
    #[track_caller]
    pub fn etcdctl_json(&self, words: &[&str]) -> Value {
        serde_json::from_str(&self.etcdctl(&[words, &["-w=json"]].concat())).unwrap()
    }

    /// The `--initial-cluster` that lists all hosts.
    pub fn initial_cluster(&self) -> String {
        self.hosts.iter().map(Host::initial).collect::<Vec<_>>().join(",")
    }

    /// The names of the voting members, sorted.
    ///
    /// # Panics
    ///
    /// If the member list is unavailable.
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

    /// A member's ID, in the hexadecimal form that etcdctl accepts.
    ///
    /// # Panics
    ///
    /// If the member is not in the member list.
    #[track_caller]
    pub fn member_id(&self, number: usize) -> String {
        let list = self.etcdctl_json(&["member", "list"]);
        let mut members = list["members"].as_array().unwrap().iter();
        let member = members.find(|member| member["name"] == *self.host(number).name);
        format!("{:x}", member.and_then(|member| member["ID"].as_u64()).expect("a listed member"))
    }

    /// Makes this host's member the leader, so that another member can fail without an election.
    ///
    /// # Panics
    ///
    /// If the transfer fails.
    #[track_caller]
    pub fn move_leader(&self, number: usize) {
        self.etcdctl(&["move-leader", &self.member_id(number)]);
        self.wait_until_they_serve();
    }

    /// Takes one member down with `stop`, such as [`Host::lose`], and waits until every other member
    /// answers a linearizable read.
    ///
    /// The member may be the leader, and etcd drops the writes that arrive before the next one is
    /// elected.
    ///
    /// # Panics
    ///
    /// On timeout.
    #[track_caller]
    pub fn take_down(&self, number: usize, stop: impl FnOnce(&Host)) {
        let down = self.host(number);
        stop(down);
        let names = self.iter().map(|host| &*host.name);
        self.wait_until_serving(&names.filter(|name| *name != down.name).collect::<Vec<_>>());
    }

    /// Waits until every member answers a linearizable read.
    ///
    /// # Panics
    ///
    /// On timeout.
    #[track_caller]
    pub fn wait_until_they_serve(&self) {
        self.wait_until_healthy(&self.endpoints());
    }

    /// Waits until a member of etcd 3.6 or later has recorded its version in its database.
    ///
    /// # Panics
    ///
    /// On timeout.
    pub fn wait_for_storage_version(&self, number: usize) {
        let deadline = Instant::now() + START_DEADLINE;
        let host = self.host(number);
        while !fs::read_to_string(host.directory.join("log"))
            .is_ok_and(|log| log.contains("updated storage version"))
        {
            assert!(poll_again(deadline), "{}", host.log_tail());
        }
    }

    /// Waits until the named members answer a linearizable read.
    ///
    /// # Panics
    ///
    /// On timeout.
    #[track_caller]
    pub fn wait_until_serving(&self, names: &[&str]) {
        let is_named = |host: &&Host| names.contains(&&*host.name);
        let urls: Vec<_> = self.hosts.iter().filter(is_named).map(|it| &*it.client_url).collect();
        self.wait_until_healthy(&urls.join(","));
    }

    /// Waits until a member has noticed that it has no leader, which takes an election timeout.
    ///
    /// # Panics
    ///
    /// On timeout.
    #[track_caller]
    pub fn wait_until_leaderless(&self, number: usize) {
        let host = self.host(number);
        let deadline = Instant::now() + START_DEADLINE;
        loop {
            let status = self.try_etcdctl_at(&host.client_url, &["endpoint", "status", "-w=json"]);
            if status.as_ref().is_ok_and(|status| status.contains("etcdserver: no leader")) {
                return;
            }
            assert!(poll_again(deadline), "{status:?}\n{}", host.log_tail());
        }
    }

    #[track_caller]
    fn wait_until_healthy(&self, endpoints: &str) {
        let deadline = Instant::now() + START_DEADLINE;
        loop {
            match self.try_etcdctl_at(endpoints, &["endpoint", "health"]) {
                Ok(_) => return,
                Err(printed) => {
                    let logs: Vec<_> = self.hosts.iter().map(Host::log_tail).collect();
                    assert!(poll_again(deadline), "{printed}\n{}", logs.join("\n"));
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
        let this = Self {
            client_url: format!("{scheme}://127.0.0.1:{}", client.number()),
            peer_url: format!("{scheme}://127.0.0.1:{}", peer.number()),
            data_dir: directory.join("data"),
            start: directory.join("start").display().to_string(),
            stop: directory.join("stop").display().to_string(),
            directory,
            name,
        };
        drop((client, peer));
        this.write_scripts(run);
        this
    }

    fn write_scripts(&self, run: &Run<'_>) {
        let Self { name, client_url, peer_url, data_dir, directory, .. } = self;
        let etcd = run.etcd.display();
        let (data, at) = (data_dir.display(), directory.display());
        // The long batch interval keeps the database well behind the WAL, so that a killed member
        // shows the lag.
        let flags = format!(
            "--name {name} --data-dir {data} --listen-client-urls {client_url} --advertise-client-urls {client_url} \
             --listen-peer-urls {peer_url} --initial-advertise-peer-urls {peer_url} --quota-backend-bytes 2147483648 --backend-batch-interval 2s\
             {}{} {}",
            if run.skips_fsync { " --unsafe-no-fsync" } else { "" },
            run.certificates.map(flags).unwrap_or_default(),
            run.flags.join(" ")
        );
        let run = match run.supervised {
            false => format!("exec {etcd} {flags}"),
            // Restart etcd as soon as it exits.
            true => format!(
                "while [ ! -e {at}/held ]; do {etcd} {flags} & echo $! > {at}/child; wait $!; done"
            ),
        };
        self.script("run", &format!("echo $$ > {at}/pid\n{run}"));
        self.script(
            "start",
            &format!("rm -f {at}/held\nsetsid {at}/run >> {at}/log 2>&1 < /dev/null &"),
        );
        // A member without quorum takes seconds to shut down, so the script falls back to SIGKILL.
        // A zombie keeps its sockets until all its threads have exited.
        let stop = format!(
            "{RUNS}\ntouch {at}/held\nfor file in {at}/pid {at}/child; do\n[ -e $file ] || continue\npid=$(cat $file)\n\
             kill -CONT $pid 2>/dev/null; kill $pid 2>/dev/null\ntries=0\nwhile runs $pid; do\n\
             tries=$((tries + 1)); [ $tries -lt ${{PATIENCE:-50}} ] || kill -KILL $pid 2>/dev/null\nsleep 0.02\ndone\n\
             rm -f $file\ndone\ntrue"
        );
        self.script("stop", &stop);
    }

    fn script(&self, name: &str, text: &str) {
        program(&self.directory.join(name), text);
    }

    /// Makes the member listen for clients at these URLs too, from its next start.
    ///
    /// # Panics
    ///
    /// If its script cannot be read.
    pub fn also_listen(&self, urls: &str) {
        let flag = "--listen-client-urls ";
        self.edit_start(flag, &format!("{flag}{urls},"));
    }

    /// Replaces a part of etcd's command line, from its next start.
    ///
    /// # Panics
    ///
    /// If the command line does not contain `old`.
    pub fn edit_start(&self, old: &str, new: &str) {
        let script = fs::read_to_string(self.directory.join("run")).unwrap();
        assert!(script.contains(old), "{script}");
        self.script("run", &script.replace(old, new));
    }

    /// The member's entry in `--initial-cluster`.
    pub fn initial(&self) -> String {
        format!("{}={}", self.name, self.peer_url)
    }

    fn run(&self, script: &str, env: &[(&str, &str)]) {
        let mut command = Command::new(script);
        command.envs(env.iter().copied()).stdin(Stdio::null());
        assert!(command.status().expect("a script runs").success(), "{script}");
    }

    /// Starts etcd on its existing data directory.
    pub fn begin(&self) {
        self.run(&self.start, &[]);
    }

    /// Starts etcd with these environment variables.
    pub fn begin_with(&self, env: &[(&str, &str)]) {
        self.run(&self.start, env);
    }

    /// Starts etcd as a new single-member cluster.
    pub fn begin_new(&self) {
        self.run(&self.start, &[("ETCD_INITIAL_CLUSTER", &self.initial())]);
    }

    /// Starts etcd with this initial cluster and initial cluster state.
    pub fn begin_as(&self, initial_cluster: &str, state: &str) {
        let env =
            [("ETCD_INITIAL_CLUSTER", initial_cluster), ("ETCD_INITIAL_CLUSTER_STATE", state)];
        self.run(&self.start, &env);
    }

    /// Stops etcd.
    pub fn end(&self) {
        self.run(&self.stop, &[]);
    }

    /// Stops etcd, and gives it a minute to commit its database and finish a raft snapshot.
    pub fn end_cleanly(&self) {
        self.run(&self.stop, &[("PATIENCE", "3000")]);
    }

    /// Whether an etcd has its database open.
    pub fn runs(&self) -> bool {
        let database = fs::File::open(self.data_dir.join("member/snap/db"));
        database.is_ok_and(|file| matches!(file.try_lock(), Err(fs::TryLockError::WouldBlock)))
    }

    /// Waits until the member has written a database and a WAL. It need not be healthy.
    ///
    /// # Panics
    ///
    /// On timeout.
    pub fn wait_until_it_has_data(&self) {
        let deadline = Instant::now() + START_DEADLINE;
        let has = |path| self.data_dir.join(path).exists();
        while !(self.runs() && has("member/wal/0000000000000000-0000000000000000.wal")) {
            assert!(Instant::now() < deadline, "{}", self.log_tail());
            std::thread::park_timeout(Duration::from_millis(20));
        }
    }

    /// Waits until an unsupervised etcd has exited by itself, and returns the log since the last call.
    ///
    /// # Panics
    ///
    /// On timeout.
    #[track_caller]
    pub fn wait_for_exit(&self) -> String {
        let deadline = Instant::now() + START_DEADLINE;
        let has_exited = |pid: &Pid| {
            let status = fs::read_to_string(format!("/proc/{}/status", pid.as_raw_nonzero()));
            status.map_or(true, |status| status.contains("State:\tZ"))
        };
        while !self.pids().first().is_some_and(has_exited) {
            assert!(poll_again(deadline), "{} did not exit", self.name);
        }
        self.end();
        let path = self.directory.join("log");
        let log = fs::read_to_string(&path).unwrap();
        fs::remove_file(path).unwrap();
        log
    }

    /// Simulates the loss of the host's disk: kills etcd and deletes its data directory.
    ///
    /// # Panics
    ///
    /// If the directory cannot be deleted.
    pub fn lose(&self) {
        self.run(&self.stop, &[("PATIENCE", "0")]);
        fs::remove_dir_all(&self.data_dir).unwrap();
    }

    /// Sends a signal to etcd and its supervisor.
    ///
    /// # Panics
    ///
    /// If neither is running.
    pub fn signal(&self, signal: Signal) {
        let told = self.pids().into_iter().filter(|pid| kill_process(*pid, signal).is_ok()).count();
        assert!(told > 0, "{} does not run", self.name);
    }

    /// Writes a key over HTTP and returns the status line of the response.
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

/// etcd's TLS flags for client and peer connections.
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
        // A frozen process must be resumed before it can handle other signals.
        for pid in self.pids() {
            let _ = kill_process(pid, Signal::CONT);
        }
        let _ = Command::new(&self.stop).env("PATIENCE", "0").stderr(Stdio::null()).status();
    }
}
