//! The hosts of `lab.sh`: starting them, running commands on them, and stopping them.

use std::fs::{self, File, OpenOptions};
use std::io::Write;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};
use std::{env, thread};

use anyhow::{Context, Result, ensure};
use tempfile::TempDir;
use xtask::interrupt::Interrupt;
use xtask::{checkout, tools};

/// A host's number in `lab.sh`.
pub type Host = u8;

pub const HOSTS: [Host; 3] = [1, 2, 3];
/// The network between the hosts. Clients that run there survive the loss of any host.
pub const OUTSIDE: Host = 0;

/// A host that can join the cluster.
pub const SPARE: Host = 4;
/// An administrator's machine, without etcd or Kubernetes.
pub const BASTION: Host = 9;

pub const KUBERNETES: &str = "kubernetes-1.34";
const SCRIPTS: [(&str, &str); 3] = [
    ("lab.sh", include_str!("lab.sh")),
    ("past.sh", include_str!("past.sh")),
    ("images.sh", include_str!("../images.sh")),
];
const TRANSCRIPT: &str = "transcript.log";
/// The storage credentials, as the manual tells the user to set them.
const STORAGE: [&str; 3] = [
    "AWS_ACCESS_KEY_ID=labuser",
    "AWS_SECRET_ACCESS_KEY=labpassword",
    "AWS_ENDPOINT_URL=http://192.168.77.1:9000",
];
/// Timeout for a command or a condition. The kubelet waits up to 5 minutes to restart a container.
const WITHIN: Duration = Duration::from_secs(420);
/// A poll starts processes, which take CPU from the cluster.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// The result of a shell command.
pub struct Outcome {
    pub code: Option<i32>,
    /// Standard output and standard error, interleaved.
    pub printed: String,
}

/// A running cluster. Dropping it stops the cluster, unless its directory was given.
pub struct Lab {
    /// Whether the hosts run Kubernetes, and not only etcd.
    pub has_kubernetes: bool,
    directory: PathBuf,
    temporary: Option<TempDir>,
    interrupt: Interrupt,
    opened: Instant,
}

impl Lab {
    /// Creates a cluster, or uses the one that runs in `keep`.
    pub fn open(keep: Option<&Path>, interrupt: Interrupt) -> Result<Self> {
        Self::start("up", &[KUBERNETES, "etcd-3.6", "minio"], keep, interrupt)
    }

    /// Creates only the network, for hosts that have the tool `etcd` instead of Kubernetes.
    pub fn open_plain(etcd: &str, keep: Option<&Path>, interrupt: Interrupt) -> Result<Self> {
        Self::start("up_plain", &[etcd, "minio"], keep, interrupt)
    }

    fn start(
        command: &str,
        names: &[&str],
        keep: Option<&Path>,
        interrupt: Interrupt,
    ) -> Result<Self> {
        let (directory, temporary) = if let Some(directory) = keep {
            fs::create_dir_all(directory)?;
            (fs::canonicalize(directory)?, None)
        } else {
            let temporary = tempfile::Builder::new().prefix("rekindle-kubeadm-").tempdir()?;
            (temporary.path().to_owned(), Some(temporary))
        };
        let has_kubernetes = names.contains(&KUBERNETES);
        let lab = Self { has_kubernetes, directory, temporary, interrupt, opened: Instant::now() };
        if lab.path("0.pid").exists() {
            return Ok(lab);
        }
        let is_empty = fs::read_dir(&lab.directory)?.next().is_none();
        ensure!(is_empty, "{} is not empty, and no cluster runs there", lab.directory.display());
        for (name, text) in SCRIPTS {
            fs::write(lab.path(name), text)?;
            fs::set_permissions(lab.path(name), fs::Permissions::from_mode(0o755))?;
        }
        let mut path = names.iter().copied().map(tools::folder).collect::<Result<Vec<_>>>()?;
        path.extend(env::split_paths(&env::var_os("PATH").unwrap_or_default()));
        eprintln!("creating the cluster in {}", lab.directory.display());
        checkout::run_quietly(lab.script(&[command]).env("PATH", env::join_paths(path)?))?;
        Ok(lab)
    }

    /// The path of a file in the lab's directory, which [`OUTSIDE`] sees too.
    pub fn path(&self, name: &str) -> PathBuf {
        self.directory.join(name)
    }

    /// Whether the hosts have their second names and addresses.
    fn has_moved(&self) -> bool {
        self.path("moved").exists()
    }

    /// Whether this host has a name and an address that differ from the others' pattern.
    fn is_renamed(&self, host: Host) -> bool {
        self.path(&format!("renamed-{host}")).exists()
    }

    /// Discards a host. Its successor gets the other of the host's two names and addresses.
    pub fn rename(&self, host: Host) -> Result<()> {
        self.control(&["wipe", &host.to_string()])?;
        self.control(&["rename", &host.to_string()])
    }

    pub fn name(&self, host: Host) -> String {
        let prefix = if self.has_moved() { "node" } else { "cp" };
        format!("{prefix}{host}{}", if self.is_renamed(host) { "-new" } else { "" })
    }

    /// The address of the API servers' load balancer.
    pub fn balancer(&self) -> &'static str {
        if self.has_moved() { "192.168.77.2" } else { "192.168.77.1" }
    }

    pub fn address(&self, host: Host) -> String {
        format!("{}{host}", if self.is_renamed(host) { "192.168.77.3" } else { self.balancer() })
    }

    /// kubectl's flag for the API server of one host.
    pub fn server(&self, host: Host) -> String {
        format!("--server https://{}:6443", self.address(host))
    }

    /// Discards these hosts, if they exist, and boots fresh ones.
    pub fn replace(&self, hosts: &[Host]) -> Result<()> {
        let numbers: Vec<_> = hosts.iter().map(Host::to_string).collect();
        numbers.iter().try_for_each(|number| self.control(&["wipe", number]))?;
        self.control(&Vec::from_iter(
            ["boot"].into_iter().chain(numbers.iter().map(String::as_str)),
        ))
    }

    fn script(&self, words: &[&str]) -> Command {
        let mut script = Command::new(self.path("lab.sh"));
        script.args(words).stdin(Stdio::null());
        script
    }

    /// Runs a command of `lab.sh`.
    pub fn control(&self, words: &[&str]) -> Result<()> {
        self.note(&format!("lab.sh {}", words.join(" ")));
        checkout::run_quietly(&mut self.script(words)).map(drop)
    }

    fn shell(&self, host: Host, line: &str) -> Command {
        let mut shell = self.script(&["on", &host.to_string(), "env"]);
        shell.args(STORAGE).args(["timeout", &WITHIN.as_secs().to_string()]);
        shell.args(["bash", "-ec", &format!("cd; {line}")]);
        shell
    }

    /// Runs a shell command as root, and records it in the transcript.
    pub fn attempt(&self, host: Host, line: &str) -> Result<Outcome> {
        self.interrupt.check()?;
        self.note(&format!("{}# {line}", self.name(host)));
        let output = self.shell(host, &format!("exec 2>&1; {line}")).output()?;
        let printed =
            String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
        self.note(&format!("{}\n{}", output.status, printed.trim_end()));
        Ok(Outcome { code: output.status.code(), printed })
    }

    /// Like [`Self::attempt`], but fails unless the command exits with `code`. Returns its output.
    pub fn expect(&self, code: i32, host: Host, line: &str) -> Result<String> {
        let Outcome { code: found, printed } = self.attempt(host, line)?;
        ensure!(found == Some(code), "`{line}` on host {host} exited with {found:?}:\n{printed}");
        Ok(printed)
    }

    /// Like [`Self::attempt`], but fails if the command fails. Returns its output.
    pub fn run(&self, host: Host, line: &str) -> Result<String> {
        self.expect(0, host, line)
    }

    /// Runs a shell command without recording it, and returns its standard output.
    pub fn query(&self, host: Host, line: &str) -> Result<String> {
        let output = self.shell(host, line).output()?;
        let error = String::from_utf8_lossy(&output.stderr);
        ensure!(output.status.success(), "`{line}` failed ({}): {}", output.status, error.trim());
        Ok(String::from_utf8_lossy(&output.stdout).into_owned())
    }

    /// Runs kubectl through the load balancer.
    pub fn kubectl(&self, arguments: &str) -> Result<String> {
        self.query(OUTSIDE, &format!("kubectl --kubeconfig admin.conf {arguments}"))
    }

    /// Runs etcdctl against the first host's member, with the API servers' certificate.
    pub fn etcdctl(&self, arguments: &str) -> Result<String> {
        let tls = "--cacert pki/etcd/ca.crt --cert pki/apiserver-etcd-client.crt \
                   --key pki/apiserver-etcd-client.key";
        let endpoint = format!("https://{}:2379", self.address(HOSTS[0]));
        self.query(OUTSIDE, &format!("etcdctl --endpoints {endpoint} {tls} {arguments}"))
    }

    /// Sends a signal, such as `KILL`, to the running container of a static pod.
    pub fn signal(&self, host: Host, container: &str, signal: &str) -> Result<()> {
        let ctr = "ctr --namespace k8s.io";
        let label = format!("labels.\"io.kubernetes.container.name\"=={container}");
        let ids = format!("{ctr} containers list --quiet '{label}'");
        // `ctr tasks kill` can fail because the container has exited from its signal.
        let pid = format!("{ctr} tasks list | grep -F \"$({ids})\" | awk '/RUNNING/ {{print $2}}'");
        self.run(host, &format!("kill -{signal} $({pid})")).map(drop)
    }

    /// Copies a file from the machine to a host.
    pub fn upload(&self, file: &Path, host: Host, destination: &str) -> Result<()> {
        let source = File::open(file).with_context(|| format!("cannot open {}", file.display()))?;
        let mut install = self.shell(host, &format!("install /dev/stdin {destination}"));
        checkout::run_quietly(install.stdin(source)).map(drop)
    }

    /// Polls until `condition` succeeds. After the timeout, fails with its last error.
    pub fn wait_for<T>(&self, what: &str, mut condition: impl FnMut() -> Result<T>) -> Result<T> {
        self.note(&format!("waiting until {what}"));
        let deadline = Instant::now() + WITHIN;
        loop {
            self.interrupt.check()?;
            match condition() {
                Err(_) if Instant::now() < deadline => thread::sleep(POLL_INTERVAL),
                result => return result.with_context(|| format!("timeout: {what}")),
            }
        }
    }

    /// Appends to the transcript.
    pub fn note(&self, text: &str) {
        let file = OpenOptions::new().create(true).append(true).open(self.path(TRANSCRIPT));
        let seconds = self.opened.elapsed().as_secs();
        // The transcript only helps to diagnose a failure.
        let _ = file.and_then(|mut file| writeln!(file, "[{seconds:>4} s] {text}"));
    }

    /// The transcript of the last scenario, and the end of the agent's log.
    pub fn diagnostics(&self) -> String {
        let transcript = fs::read_to_string(self.path(TRANSCRIPT)).unwrap_or_default();
        let scenario = transcript.rsplit("===== ").next().unwrap_or_default();
        let agent = self.query(1, "journalctl --no-pager --lines 30 --unit rekindle");
        format!("{scenario}\n{}", agent.unwrap_or_default())
    }
}

impl Drop for Lab {
    fn drop(&mut self) {
        if self.temporary.is_none() {
            eprintln!("To stop the cluster, run {} down", self.path("lab.sh").display());
        } else if let Err(error) = self.control(&["down"]) {
            eprintln!("cannot stop the cluster: {error:#}");
        }
    }
}
