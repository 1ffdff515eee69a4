//! Helpers that run an agent and read its log, metrics and job history.

use crate::agent::slow_schedules;
use crate::harness::{BINARY, DEADLINE, Logged, done, rekindle};
use rekindle_testkit::etcd::Cluster;
use rekindle_testkit::poll_again;
use serde_json::Value;
use std::fs;
use std::io::{Read, Write};
use std::net::TcpStream;
use std::ops::{Deref, DerefMut};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Instant;

/// A temporary directory with an archive and the agents' state directories.
pub struct Place {
    directory: tempfile::TempDir,
}

impl Place {
    pub fn new() -> Self {
        let this = Self { directory: tempfile::tempdir().unwrap() };
        done(["archive", "init", &this.path("archive"), "--unencrypted"]);
        this
    }

    pub fn path(&self, name: &str) -> String {
        self.directory.path().join(name).display().to_string()
    }

    /// Writes an agent configuration with one cluster. `more` adds top-level YAML and `fields` adds
    /// cluster settings. `HERE` is replaced by this directory.
    pub fn configure(&self, agent: &str, cluster: &Cluster, more: &str, fields: &str) -> PathBuf {
        let endpoints = cluster.client_urls().join(", ");
        let state = self.path(agent);
        let text = format!(
            "state: {state}\nlisten: 127.0.0.1:0\n{more}clusters:\n- name: prod\n  endpoints: [{endpoints}]\n{fields}"
        );
        let path = PathBuf::from(self.path(&format!("{agent}.yaml")));
        fs::write(&path, text.replace("HERE", &self.path(""))).unwrap();
        path
    }

    /// Returns the job runs stored in the archive.
    pub fn records(&self) -> Vec<Value> {
        self.records_in("archive")
    }

    pub fn records_in(&self, place: &str) -> Vec<Value> {
        let told = done(["records", &self.path(place), "-w=json"]);
        let told: Value = serde_json::from_str(&told).unwrap();
        told["records"].as_array().unwrap().clone()
    }
}

/// A running agent and its log.
pub struct Guarding(Logged);

impl Deref for Guarding {
    type Target = Logged;

    fn deref(&self) -> &Logged {
        &self.0
    }
}

impl DerefMut for Guarding {
    fn deref_mut(&mut self) -> &mut Logged {
        &mut self.0
    }
}

impl Guarding {
    pub fn start(config: &Path) -> Self {
        Self::run(rekindle(["agent".as_ref(), "--config".as_ref(), config.as_os_str()]))
    }

    /// Starts an agent with a 2 MiB file system mounted at `place`, containing a new archive.
    pub fn start_with_little_room(config: &Path, place: &str, archive: &str) -> Self {
        let script = "mount -t tmpfs -o size=2m none \"$1\" && \"$0\" archive init --unencrypted \"$2\" \
                      >/dev/null && exec \"$0\" agent --config \"$3\"";
        let mut command = Command::new("unshare");
        command.args(["--map-root-user", "--mount", "sh", "-c", script]);
        command.args([BINARY, place, archive]).arg(config);
        Self::run(command)
    }

    /// Runs a command that is or starts an agent. An argument that ends in `.yaml` is its
    /// configuration, whose [slow jobs are postponed](slow_schedules).
    pub fn run(command: Command) -> Self {
        let directory = command.get_current_dir().unwrap_or(Path::new(""));
        let args = command.get_args().map(|arg| arg.to_str().unwrap());
        let paths = args.map(|arg| directory.join(arg.trim_start_matches("--config=")));
        paths
            .filter(|path| path.extension().is_some_and(|it| it == "yaml") && path.is_file())
            .for_each(|config| slow_schedules::postpone_in(&config));

        Self(Logged::start(command))
    }

    /// Tells the agent to read its changed configuration.
    pub fn reload(&self, config: &Path) {
        slow_schedules::postpone_in(config);
        self.signal("-HUP");
    }

    /// Fetches `/metrics` from the agent at `address`.
    pub fn metrics(address: &str) -> String {
        let mut stream = TcpStream::connect(address).unwrap();
        write!(stream, "GET /metrics HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\r\n").unwrap();
        let mut page = String::new();
        stream.read_to_string(&mut page).unwrap();
        assert!(page.starts_with("HTTP/1.1 200"), "{page}");
        page
    }

    /// Waits until the agent logs its HTTP address, and returns the address.
    pub fn address(&mut self) -> String {
        let line = self.wait_for("metrics are at http://");
        let (_, rest) = line.split_once("http://").unwrap();
        rest.trim_end_matches("/metrics").to_owned()
    }

    /// Waits until a line of the metrics starts with `want`.
    pub fn wait_for_metric(address: &str, want: &str) {
        let deadline = Instant::now() + DEADLINE;
        loop {
            let page = Self::metrics(address);
            if page.lines().any(|line| line.starts_with(want)) {
                return;
            }
            assert!(poll_again(deadline), "{want} is not in {page}");
        }
    }

    /// Anonymous memory of the agent and its processes, in bytes.
    pub fn memory(&self) -> u64 {
        let mut bytes = 0;
        for pid in self.processes() {
            let status = fs::read_to_string(format!("/proc/{pid}/status")).unwrap_or_default();
            let anonymous = status.lines().find_map(|line| line.strip_prefix("RssAnon:"));
            let kib =
                anonymous.and_then(|text| text.trim().trim_end_matches(" kB").parse::<u64>().ok());
            bytes += kib.unwrap_or_default() << 10;
        }
        bytes
    }

    /// Process IDs of the agent and all its descendants.
    fn processes(&self) -> Vec<String> {
        let (mut found, mut next) = (Vec::new(), vec![self.pid().to_string()]);
        while let Some(pid) = next.pop() {
            let tasks = fs::read_dir(format!("/proc/{pid}/task")).into_iter().flatten().flatten();
            for task in tasks {
                let children = fs::read_to_string(task.path().join("children")).unwrap_or_default();
                next.extend(children.split_whitespace().map(str::to_owned));
            }
            found.push(pid);
        }
        found
    }

    /// Kills the agent with SIGKILL.
    pub fn kill(self) {
        self.0.kill();
    }

    /// Stops the agent with SIGTERM, asserts a clean exit and returns its log.
    pub fn stop(self) -> Vec<String> {
        self.0.end("-TERM", 0)
    }
}
