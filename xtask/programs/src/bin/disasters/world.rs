//! The hosts, the store and the history of one seed, and the operations of the outside world.

use crate::choices::{Backup, Deployment, Supervisor};
use crate::history::{HEAD, History, Tip};
use crate::network;
use crate::writer::Writer;
use rekindle_testkit::certs::{Ca, CertFiles, Leaf};
use rekindle_testkit::node::{AS_SERVICE_USER, MANIFEST, Node, SshKey, describe};
use rekindle_testkit::stores::{Bucket, Minio};
use std::fs;
use std::io::{Read, Write};
use std::net::TcpStream;
use std::path::Path;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Mutex, MutexGuard, OnceLock};
use std::time::{Duration, Instant};

/// The password of etcd's root user, before and after a change.
pub const PASSWORDS: [&str; 2] = ["first-password", "second-password"];
pub const CONFIG: &str = "/etc/rekindle/config.yaml";
pub const DATA_DIR: &str = "/var/lib/etcd";
pub const PKI: &str = "/etc/kubernetes/pki/etcd";
/// With [`Supervisor::Commands`], etcd runs while this file exists.
pub const UNIT: &str = "/etc/etcd/unit";
pub const METRICS_PORT: u16 = 8379;
/// Timeout for anything that must happen eventually. Many seeds share the machine.
pub const WAIT_TIMEOUT: Duration = Duration::from_secs(120);
/// Where the manual puts the manifest of a static pod that `replace` will start again.
const HELD: &str = "/etc/kubernetes/rekindle-held";
/// Sends `$signal` to each of the agent's processes, and sets `$found` if there is one.
const SIGNAL_AGENT: &str = r#"session=$(cat /run/agent.pid) found=
for file in /proc/[0-9]*/stat; do
    read -r pid _ _ _ _ own _ <"$file" || continue
    if [ "$own" = "$session" ]; then found=yes; kill -"$signal" "$pid" || :; fi
done"#;

pub struct World {
    pub deployment: Deployment,
    pub hosts: Vec<Host>,
    pub ca: Ca,
    /// The certificate of every member and client.
    pub certificate: CertFiles,
    pub store: Option<(Minio, Bucket)>,
    /// Index of the configured password in [`PASSWORDS`].
    pub password: AtomicUsize,
    pub has_lease: AtomicBool,
    pub attempts: AtomicUsize,
    /// The host that ran the last recovery, and its ID.
    pub last_recovery: Mutex<Option<(usize, String)>>,
    history: Mutex<History>,
    is_store_down: AtomicBool,
    /// The directory that all hosts mount at `/var/backups`.
    pub share: tempfile::TempDir,
}

pub struct Host {
    pub node: Node,
    pub has_moved: AtomicBool,
    pub is_cut_off: AtomicBool,
    pub has_agent: AtomicBool,
}

/// Prints a line of the seed's log.
pub fn log(text: impl AsRef<str>) {
    static BEGAN: OnceLock<Instant> = OnceLock::new();
    println!("{:6.1} {}", BEGAN.get_or_init(Instant::now).elapsed().as_secs_f64(), text.as_ref());
}

/// Polls `attempt` until it succeeds, and returns its last error after `timeout`.
pub fn poll<T, E>(timeout: Duration, mut attempt: impl FnMut() -> Result<T, E>) -> Result<T, E> {
    let began = Instant::now();
    loop {
        match attempt() {
            // The interval grows, because an attempt may start processes.
            Err(_) if began.elapsed() < timeout => std::thread::park_timeout(
                (began.elapsed() / 4).clamp(Duration::from_millis(20), Duration::from_secs(2)),
            ),
            result => return result,
        }
    }
}

impl World {
    /// Creates the network, the store, and hosts that are switched off.
    pub fn new(rekindle: &Path, deployment: Deployment) -> Self {
        network::create();
        let store = (deployment.backup == Backup::S3).then(|| {
            let minio = Minio::start_at("0.0.0.0");
            let mut bucket = minio.bucket("backups");
            bucket.endpoint_url = bucket.endpoint_url.replace("127.0.0.1", network::STORE_ADDRESS);
            (minio, bucket)
        });
        let share = tempfile::tempdir().unwrap();
        let key = SshKey::generate();
        let host = |number| {
            let mounts = vec![
                (rekindle.to_owned(), "/usr/local/bin/rekindle"),
                (deployment.version.binary("etcd"), "/var/lib/pod/etcd"),
                (deployment.version.binary("etcdctl"), "/usr/local/bin/etcdctl"),
                (share.path().to_owned(), "/var/backups"),
            ];
            let node = Node::new(&format!("m{number}"), &key, mounts);
            node.allow_logins_to(&key);
            Host {
                node,
                has_moved: false.into(),
                is_cut_off: false.into(),
                has_agent: false.into(),
            }
        };
        let hosts: Vec<_> = (0..deployment.hosts()).map(host).collect();
        let addresses = (0..hosts.len())
            .flat_map(|host| [false, true].map(|moved| network::address(host, moved)));
        let addresses: Vec<_> = addresses.chain(["127.0.0.1".to_owned()]).collect();
        let ca = Ca::new("etcd-ca");
        let leaf = Leaf::server().at(addresses.iter().map(String::as_str)).valid_for_a_year();
        Self {
            certificate: ca.issue("member", &leaf),
            deployment,
            hosts,
            ca,
            store,
            password: 0.into(),
            has_lease: false.into(),
            attempts: 0.into(),
            last_recovery: Mutex::default(),
            history: Mutex::default(),
            is_store_down: false.into(),
            share,
        }
    }

    pub fn history(&self) -> MutexGuard<'_, History> {
        self.history.lock().unwrap()
    }

    pub fn node(&self, host: usize) -> &Node {
        &self.hosts[host].node
    }

    pub fn address(&self, host: usize) -> String {
        network::address(host, self.hosts[host].has_moved.load(Ordering::SeqCst))
    }

    pub fn url(&self, address: &str, port: u16) -> String {
        format!("{}://{address}:{port}", if self.deployment.has_tls { "https" } else { "http" })
    }

    pub fn client_url(&self, host: usize) -> String {
        self.url(&self.address(host), 2379)
    }

    pub fn peer_url(&self, host: usize) -> String {
        self.url(&self.address(host), 2380)
    }

    pub fn archive(&self) -> String {
        self.store.as_ref().map_or("/var/backups/etcd".to_owned(), |(_, bucket)| bucket.url("etcd"))
    }

    pub fn running(&self) -> Vec<usize> {
        (0..self.hosts.len()).filter(|host| self.node(*host).pid().is_some()).collect()
    }

    pub fn is_configured(&self, host: usize) -> bool {
        self.node(host).path(CONFIG).exists()
    }

    /// The hosts that are on and run an agent.
    pub fn agents(&self) -> Vec<usize> {
        let mut hosts = self.running();
        hosts.retain(|host| self.hosts[*host].has_agent.load(Ordering::SeqCst));
        hosts
    }

    /// A host that is on and has the configuration.
    pub fn configured_node(&self) -> &Node {
        self.node(self.running().into_iter().find(|host| self.is_configured(*host)).unwrap())
    }

    /// Switches a host on, with its supervisor and its agent.
    pub fn power_on(&self, host: usize) {
        let node = self.node(host);
        node.power_on();
        network::connect(node, host, &self.address(host));
        self.apply_partition();
        match self.deployment.supervisor {
            Supervisor::Kubelet => node.start_kubelet(),
            Supervisor::Commands | Supervisor::Reconfigure => {
                node.supervise(UNIT, "exec sh -e /etc/etcd/run");
            }
        }
        if self.hosts[host].has_agent.load(Ordering::SeqCst) {
            self.start_agent(host);
        }
    }

    /// Stops etcd as the manual describes.
    pub fn stop_etcd(&self, host: usize) {
        log(format!("the administrator stops etcd on m{host}"));
        match self.deployment.supervisor {
            Supervisor::Kubelet => self.node(host).wait_for(&format!(
                "mkdir -p {HELD}; [ ! -e {MANIFEST} ] || mv {MANIFEST} {HELD}; ! grep -qsx etcd /proc/[0-9]*/comm"
            )),
            Supervisor::Commands | Supervisor::Reconfigure => _ = self.node(host).run("stop-etcd"),
        }
    }

    pub fn power_off(&self, host: usize) {
        if self.node(host).pid().is_some() {
            network::disconnect(self.node(host));
            self.node(host).power_off();
        }
    }

    /// Separates the hosts that are cut off from the others. The writers and the store reach all.
    pub fn apply_partition(&self) {
        let side = |host: usize| self.hosts[host].is_cut_off.load(Ordering::SeqCst);
        for host in self.running() {
            let others = (0..self.hosts.len()).filter(|other| side(*other) != side(host));
            let others: Vec<_> = others.map(|other| self.address(other)).collect();
            network::drop_packets(self.node(host), &others);
        }
    }

    /// Makes the storage backend unavailable or available. An unavailable directory behaves like an
    /// unmounted share: its mount point is empty.
    pub fn set_store_down(&self, is_down: bool) {
        if self.is_store_down.swap(is_down, Ordering::SeqCst) == is_down {
            return;
        }
        if self.store.is_some() {
            return network::set_store_reachable(!is_down);
        }
        let [mounted, hidden] = ["etcd", ".unmounted"].map(|name| self.share.path().join(name));
        if is_down {
            return fs::rename(mounted, hidden).unwrap();
        }
        let mount = || {
            // The mount hides whatever was written to the mount point.
            let _ = fs::remove_dir_all(&mounted);
            fs::rename(&hidden, &mounted)
        };
        poll(WAIT_TIMEOUT, mount).unwrap();
    }

    pub fn start_agent(&self, host: usize) {
        self.hosts[host].has_agent.store(true, Ordering::SeqCst);
        let user = if self.deployment.has_service_user { AS_SERVICE_USER } else { "" };
        self.node(host).run(&format!(
            "setsid {user} rekindle agent >>/var/log/agent 2>&1 & echo $! >/run/agent.pid"
        ));
    }

    /// Restarts the agent as `systemctl restart` does, so that it writes its buffer to the journal.
    pub fn restart_agent(&self, host: usize) {
        self.node(host).run("kill -TERM $(cat /run/agent.pid) || :");
        self.node(host).wait_for("! kill -0 $(cat /run/agent.pid)");
        self.kill_agent(host);
        self.start_agent(host);
    }

    /// Kills all of the agent's processes at once, as systemd does.
    pub fn kill_agent(&self, host: usize) {
        self.node(host).wait_for(&format!("signal=KILL\n{SIGNAL_AGENT}\n[ -z \"$found\" ]"));
    }

    /// Stops or resumes all of the agent's processes.
    pub fn set_agent_frozen(&self, host: usize, is_frozen: bool) {
        let signal = if is_frozen { "STOP" } else { "CONT" };
        // The second pass reaches a child that was started during the first.
        self.node(host).run(&format!("signal={signal}\n{SIGNAL_AGENT}\n{SIGNAL_AGENT}"));
    }

    /// The samples of one of an agent's metrics, each as its labels and its value.
    pub fn metric(&self, host: usize, name: &str) -> Result<Vec<String>, String> {
        let fetch = || {
            let mut stream = TcpStream::connect((self.address(host), METRICS_PORT))?;
            stream.set_read_timeout(Some(WAIT_TIMEOUT))?;
            stream.write_all(b"GET /metrics HTTP/1.0\r\nHost: localhost\r\n\r\n")?;
            let mut text = String::new();
            stream.read_to_string(&mut text).map(|_| text)
        };
        let text = fetch().map_err(|error| format!("the agent of m{host}: {error}"))?;
        if !text.contains("rekindle_agent_start_time_seconds") {
            return Err(format!("the agent of m{host}: {text}"));
        }
        let samples = text.lines().filter_map(|line| line.strip_prefix(name));
        Ok(samples.filter(|rest| rest.starts_with('{')).map(str::to_owned).collect())
    }

    /// Makes `count` writes through a host, and returns the last one.
    pub fn write(&self, host: usize, count: usize) -> Tip {
        let mut writer = Writer::new(self, host);
        let mut write =
            || poll(WAIT_TIMEOUT, || writer.write(0)).expect("the member accepts a write");
        (0..count).map(|_| write()).max()
    }

    /// Runs `rekindle` with the configuration, on a host that has it.
    pub fn rekindle(&self, args: &str) -> Result<String, String> {
        let output = self
            .configured_node()
            .shell(&format!("rekindle {args} --config {CONFIG}"))
            .output()
            .unwrap();
        if !output.status.success() {
            return Err(format!("rekindle {args}: {}", describe(&output)));
        }
        Ok(String::from_utf8_lossy(&output.stdout).into_owned())
    }

    /// Runs `action` on the archive, or on the restore point that its failure recommends.
    pub fn with_latest<T>(&self, action: impl Fn(&str) -> Result<T, String>) -> Result<T, String> {
        action(&self.archive()).or_else(|why| {
            let recommended = why.lines().find(|line| line.ends_with("(recommended)"));
            let point = recommended.and_then(|line| line.split_whitespace().next());
            point.map_or_else(|| Err(why.clone()), &action)
        })
    }

    /// The last write in a backup or a data directory.
    pub fn tip_in(&self, source: &str) -> Result<Tip, String> {
        Ok(self.rekindle(&format!("get {source} {HEAD}"))?.trim().parse().ok())
    }

    /// Waits until the archive's latest point has the write `tip`. Without agents, saves a backup.
    pub fn back_up(&self, tip: Tip) -> Result<(), String> {
        let archive = self.archive();
        if !self.deployment.has_change_log() {
            return poll(WAIT_TIMEOUT / 4, || self.rekindle(&format!("save {archive}"))).map(drop);
        }
        poll(WAIT_TIMEOUT, || {
            let archived = self.with_latest(|point| self.tip_in(point))?;
            let history = self.history();
            if history.contains(archived, tip) {
                return Ok(());
            }
            Err(format!(
                "the archive ends at {}, and lacks {}",
                history.describe(archived),
                history.describe(tip)
            ))
        })
    }

    /// Prints the end of each etcd's log, and the last `agent_lines` of each agent's.
    pub fn print_logs(&self, agent_lines: usize) {
        for host in &self.hosts {
            println!("{}", host.node.log_tail("/var/log/etcd", 12));
            println!("{}", host.node.log_tail("/var/log/agent", agent_lines));
        }
    }
}
