//! Simulated hosts on one bridge. Each has a network namespace, an sshd, and a link that can be
//! cut.
//!
//! The calling process must be root in its own network and mount namespaces (`unshare --net
//! --mount`). The machine's network is not touched, and everything is removed with the namespaces.

use std::fs;
use std::net::TcpStream;
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

/// A range reserved for documentation (RFC 5737), so no real machine uses it.
const NET: &str = "192.0.2";
const BRIDGE: &str = "hub";
const SSHD: &str = "/usr/sbin/sshd";
const SSH_WITHIN: Duration = Duration::from_secs(20);

/// The hosts' network. This process is on its bridge, and reaches all of them.
#[derive(Debug)]
pub struct Network {
    hosts: usize,
    directory: tempfile::TempDir,
    sshd: Vec<Child>,
}

impl Network {
    /// Creates the network.
    ///
    /// # Panics
    ///
    /// If the setup fails.
    #[must_use]
    pub fn new(hosts: usize) -> Self {
        run("mount", &["-t", "tmpfs", "tmpfs", "/run"]);
        fs::create_dir_all("/run/netns").unwrap();
        fs::create_dir_all("/run/sshd").unwrap();
        run("ip", &["link", "set", "lo", "up"]);
        run("ip", &["link", "add", BRIDGE, "type", "bridge"]);
        run("ip", &["addr", "add", &format!("{NET}.1/24"), "dev", BRIDGE]);
        run("ip", &["link", "set", BRIDGE, "up"]);
        let directory = tempfile::tempdir().unwrap();
        let mut this = Self { hosts, directory, sshd: Vec::new() };
        for host in 0..hosts {
            this.add(host);
        }
        this.start_sshd();
        this
    }

    fn add(&self, host: usize) {
        let (name, link) = (Self::name(host), Self::link(host));
        run("ip", &["netns", "add", &name]);
        run("ip", &["link", "add", &link, "type", "veth", "peer", "name", "eth0", "netns", &name]);
        run("ip", &["link", "set", &link, "master", BRIDGE, "up"]);
        let address = format!("{}/24", self.address(host));
        run("ip", &["-n", &name, "addr", "add", &address, "dev", "eth0"]);
        run("ip", &["-n", &name, "link", "set", "eth0", "up"]);
        run("ip", &["-n", &name, "link", "set", "lo", "up"]);
    }

    fn name(host: usize) -> String {
        format!("m{host}")
    }

    fn link(host: usize) -> String {
        format!("to-m{host}")
    }

    /// The IP address of a host.
    ///
    /// # Panics
    ///
    /// If `host` is out of range.
    #[must_use]
    pub fn address(&self, host: usize) -> String {
        assert!(host < self.hosts);
        format!("{NET}.{}", 11 + host)
    }

    /// The address at which all hosts reach this process.
    #[must_use]
    pub fn hub(&self) -> String {
        format!("{NET}.1")
    }

    /// The command prefix that runs a program on a host.
    #[must_use]
    pub fn on(&self, host: usize) -> String {
        assert!(host < self.hosts);
        format!("ip netns exec {}", Self::name(host))
    }

    /// A command on a host.
    #[must_use]
    pub fn command(&self, host: usize, program: &str) -> Command {
        let mut command = Command::new("ip");
        command.args(["netns", "exec", &Self::name(host), program]);
        command
    }

    /// Disconnects a host. Its packets are dropped silently.
    pub fn cut(&self, host: usize) {
        run("ip", &["link", "set", &Self::link(host), "nomaster"]);
    }

    /// Reconnects a host after [`Self::cut`].
    pub fn mend(&self, host: usize) {
        run("ip", &["link", "set", &Self::link(host), "master", BRIDGE]);
    }

    /// Partitions two hosts from each other. All other hosts still reach both.
    pub fn part(&self, one: usize, other: usize) {
        for (here, there) in [(one, other), (other, one)] {
            let (name, address) = (Self::name(here), self.address(there));
            run("ip", &["-n", &name, "route", "add", "blackhole", &address]);
        }
    }

    /// Heals the partition between two hosts.
    pub fn join(&self, one: usize, other: usize) {
        for (here, there) in [(one, other), (other, one)] {
            let (name, address) = (Self::name(here), self.address(there));
            run("ip", &["-n", &name, "route", "del", "blackhole", &address]);
        }
    }

    /// The ssh command that logs in to a host as root, given the host's address.
    #[must_use]
    pub fn ssh(&self) -> String {
        format!("ssh -F {}", self.path("ssh_config").display())
    }

    fn path(&self, name: &str) -> PathBuf {
        self.directory.path().join(name)
    }

    /// Starts an sshd on each host. Remote commands find the host's name in `$NAME`.
    fn start_sshd(&mut self) {
        let (host_key, key) = (self.path("host_key"), self.path("key"));
        for key in [&host_key, &key] {
            run("ssh-keygen", &["-q", "-t", "ed25519", "-N", "", "-f", &key.display().to_string()]);
        }
        fs::copy(key.with_extension("pub"), self.path("authorized")).unwrap();
        let config = format!(
            "User root\nIdentityFile {}\nIdentitiesOnly yes\nBatchMode yes\nStrictHostKeyChecking no\nUserKnownHostsFile /dev/null\n\
             LogLevel ERROR\nConnectTimeout 3\nServerAliveInterval 1\nServerAliveCountMax 3\n",
            key.display()
        );
        fs::write(self.path("ssh_config"), config).unwrap();
        for host in 0..self.hosts {
            let name = Self::name(host);
            let config = self.path(&format!("sshd-{name}"));
            let text = format!(
                "ListenAddress {}\nHostKey {}\nAuthorizedKeysFile {}\nStrictModes no\nUsePAM no\nPermitRootLogin yes\n\
                 PidFile none\nSetEnv NAME={name}\n",
                self.address(host),
                host_key.display(),
                self.path("authorized").display()
            );
            fs::write(&config, text).unwrap();
            let mut sshd = self.command(host, SSHD);
            sshd.args(["-D", "-e", "-f"]).arg(config).stdin(Stdio::null()).stderr(Stdio::null());
            self.sshd.push(sshd.spawn().expect("sshd is installed"));
        }
        for host in 0..self.hosts {
            let deadline = Instant::now() + SSH_WITHIN;
            while TcpStream::connect((self.address(host), 22)).is_err() {
                assert!(Instant::now() < deadline, "no sshd on m{host}");
                std::thread::park_timeout(Duration::from_millis(20));
            }
        }
    }
}

impl Drop for Network {
    fn drop(&mut self) {
        for sshd in &mut self.sshd {
            let _ = sshd.kill();
            let _ = sshd.wait();
        }
        let ended = |words: &[&str]| Command::new("ip").args(words).status();
        for host in 0..self.hosts {
            let _ = ended(&["link", "del", &Self::link(host)]);
            let _ = ended(&["netns", "del", &Self::name(host)]);
        }
        let _ = ended(&["link", "del", BRIDGE]);
    }
}

#[track_caller]
fn run(program: &str, words: &[&str]) {
    let output = Command::new(program).args(words).stdin(Stdio::null()).output();
    let output = output.unwrap_or_else(|error| panic!("{program}: {error}"));
    let said = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{program} {words:?}: {said}");
}
