//! A host made of namespaces, with its own files, processes, network and sshd. Requires root.
//!
//! A node starts without a network link, so it reaches only what its test connects it to.

use crate::content::program;
use crate::poll_again;
use std::fs;
use std::io::{BufRead, BufReader};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Output, Stdio};
use std::sync::Mutex;
use std::time::{Duration, Instant};

/// The `PATH` of every process on a node.
pub const SEARCH_PATH: &str = "/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin";
/// The path of etcd's static pod manifest.
pub const MANIFEST: &str = "/etc/kubernetes/manifests/etcd.yaml";
/// Prefix of a command that runs with the user and the capability of the agent's unit.
pub const AS_SERVICE_USER: &str = "setpriv --reuid=rekindle --regid=rekindle --clear-groups \
                                   --inh-caps=+dac_read_search --ambient-caps=+dac_read_search";

const PASSWD: &str = "root:*:0:0::/var/home:/bin/bash\nsshd:*:989:989::/run/sshd:/bin/false\n\
                      rekindle:*:990:990::/var/lib/rekindle:/bin/false\n";
/// The default key exchange takes most of the CPU time of a login.
const SSHD_CONFIG: &str = "HostKey /etc/ssh/key\nAuthorizedKeysFile /etc/ssh/authorized\n\
                           StrictModes no\nKexAlgorithms curve25519-sha256\n";
const DEADLINE: Duration = Duration::from_secs(120);

/// One ssh key pair, which is both the host key and the login key of a group of nodes.
#[derive(Debug)]
pub struct SshKey {
    private: String,
    public: String,
}

impl SshKey {
    /// Generates a key pair.
    ///
    /// # Panics
    /// If `ssh-keygen` fails.
    pub fn generate() -> Self {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("key");
        succeed(
            Command::new("ssh-keygen").args(["-q", "-t", "ed25519", "-N", "", "-f"]).arg(&path),
        );
        let read = |path: &Path| fs::read_to_string(path).unwrap();
        Self { private: read(&path), public: read(&path.with_extension("pub")) }
    }
}

/// One host. Its files outlast a loss of power.
#[derive(Debug)]
pub struct Node {
    /// The host name.
    pub name: String,
    /// Files and directories of the test, each with its path on the node.
    mounts: Vec<(PathBuf, &'static str)>,
    /// The `unshare` process that owns the namespaces, while the node is on.
    owner: Mutex<Option<Child>>,
    root: tempfile::TempDir,
}

impl Node {
    /// Creates a node that is switched off, and that accepts logins with `key`.
    ///
    /// # Panics
    /// If its files cannot be written.
    pub fn new(name: &str, key: &SshKey, mounts: Vec<(PathBuf, &'static str)>) -> Self {
        let root = tempfile::tempdir().unwrap();
        let node = Self { name: name.to_owned(), mounts, owner: Mutex::default(), root };
        for (path, text) in [
            ("/etc/passwd", PASSWD),
            ("/etc/group", "root:x:0:\nrekindle:x:990:\n"),
            ("/etc/hosts", "127.0.0.1 localhost\n"),
        ] {
            node.write(path, text);
            fs::set_permissions(node.path(path), fs::Permissions::from_mode(0o644)).unwrap();
        }
        node.write("/etc/ssh/sshd_config", SSHD_CONFIG);
        node.write("/etc/ssh/authorized", &key.public);
        node.write("/etc/ssh/key", &key.private);
        node
    }

    /// Lets root on this node log in to the nodes that were created with `key`.
    pub fn allow_logins_to(&self, key: &SshKey) {
        self.write("/var/home/.ssh/id_ed25519", &key.private);
        self.write("/var/home/.ssh/known_hosts", &format!("* {}", key.public));
    }

    /// Boots the node, and starts its sshd.
    ///
    /// # Panics
    /// If the machine lacks root, namespaces, iproute2 or OpenSSH.
    pub fn power_on(&self) {
        let mut unshare = Command::new("unshare");
        unshare.env_clear().env("PATH", SEARCH_PATH);
        unshare.args(["--net", "--uts", "--mount", "--pid", "--fork", "--mount-proc"]);
        unshare.args(["--kill-child=KILL", "sh", "-c", include_str!("boot.sh"), "sh"]);
        unshare.arg(self.root.path()).arg(&self.name);
        for (outside, inside) in &self.mounts {
            unshare.arg(outside).arg(inside);
        }
        let mut owner = unshare.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
        let mut line = String::new();
        BufReader::new(owner.stdout.take().unwrap()).read_line(&mut line).unwrap();
        *self.owner.lock().unwrap() = Some(owner);
        assert_eq!(line, "ready\n", "a node needs root, namespaces, iproute2 and OpenSSH");
    }

    /// Kills every process of the node at once.
    pub fn power_off(&self) {
        let owner = self.owner.lock().ok().and_then(|mut owner| owner.take());
        // `wait` closes the input of process 1, and the kernel then ends all other processes.
        let _ = owner.map(|mut owner| owner.wait());
    }

    /// The ID of a process in the node's network namespace. `None` while the node is off.
    ///
    /// # Panics
    /// If another thread has panicked while it switched the node.
    pub fn pid(&self) -> Option<u32> {
        self.owner.lock().unwrap().as_ref().map(Child::id)
    }

    /// Starts a stand-in for a supervisor, which runs `command` while the file `unit` exists. The
    /// process ID is in `/run/etcd.pid`, and the output in `/var/log/etcd`.
    pub fn supervise(&self, unit: &str, command: &str) {
        program(&self.path("/var/lib/pod/etcd-command"), command);
        self.write("/var/lib/pod/supervisor", include_str!("supervisor.sh"));
        self.run(&format!(
            "setsid -f bash /var/lib/pod/supervisor {unit} /var/lib/pod/etcd-command \
             >>/var/log/etcd 2>&1"
        ));
    }

    /// Starts a stand-in for the kubelet, which runs `/var/lib/pod/etcd` with the flags in
    /// [`MANIFEST`]. As on a kubeadm host, that binary is not in `PATH`.
    pub fn start_kubelet(&self) {
        let flags = format!(r"$(sed -n 's/^ *- \(--.*\)/\1/p' {MANIFEST})");
        self.supervise(MANIFEST, &format!("flags={flags}\nPATH=/var/lib/pod exec etcd $flags"));
    }

    /// Kills etcd. The supervisor backs off until [`Self::end_back_off`], or until its unit changes.
    pub fn kill_etcd(&self) {
        self.run(
            "touch /run/back-off
             pid=$(cat /run/etcd.pid 2>/dev/null) || exit 0
             kill -KILL -$pid 2>/dev/null || :",
        );
        self.wait_for("! kill -0 $(cat /run/etcd.pid)");
    }

    /// Lets the supervisor start etcd on whatever data there is.
    pub fn end_back_off(&self) {
        let _ = fs::remove_file(self.path("/run/back-off"));
    }

    /// Where the test sees one of the node's files.
    pub fn path(&self, inside: &str) -> PathBuf {
        self.root.path().join(inside.trim_start_matches('/'))
    }

    /// Creates or replaces, in one step, a file that only root can read.
    ///
    /// # Panics
    /// If the file cannot be written.
    pub fn write(&self, inside: &str, text: &str) {
        let path = self.path(inside);
        let directory = path.parent().unwrap();
        fs::create_dir_all(directory).unwrap();
        let file = tempfile::NamedTempFile::new_in(directory).unwrap();
        fs::write(&file, text).unwrap();
        file.persist(path).unwrap();
    }

    /// Root's shell on this node, which runs `script` and stops at the first failure.
    ///
    /// # Panics
    /// If the node is off.
    pub fn shell(&self, script: &str) -> Command {
        let owner = self.pid().unwrap_or_else(|| panic!("{} is off", self.name));
        let mut command = Command::new("nsenter");
        command.env_clear().env("PATH", SEARCH_PATH).env("HOME", "/var/home").stdin(Stdio::null());
        command.arg(format!("--target={owner}")).args(["--net", "--uts", "--mount"]);
        command.arg(format!("--pid=/proc/{owner}/ns/pid_for_children"));
        command.args(["sh", "-ec", script]);
        command
    }

    /// Runs `script`, and returns its standard output.
    ///
    /// # Panics
    /// If the script fails.
    #[track_caller]
    pub fn run(&self, script: &str) -> String {
        succeed(&mut self.shell(script))
    }

    /// Repeats `script` until it succeeds.
    ///
    /// # Panics
    /// If it does not succeed in time.
    #[track_caller]
    pub fn wait_for(&self, script: &str) {
        let deadline = Instant::now() + DEADLINE;
        loop {
            let output = self.shell(script).output().unwrap();
            if output.status.success() {
                return;
            }
            assert!(poll_again(deadline), "{}: {script}: {}", self.name, describe(&output));
        }
    }

    /// The last `count` lines of a log, without etcd's lines of the level `info`.
    pub fn log_tail(&self, log: &str, count: usize) -> String {
        let text =
            String::from_utf8_lossy(&fs::read(self.path(log)).unwrap_or_default()).into_owned();
        let lines: Vec<_> = text.lines().filter(|line| !line.contains("\"info\"")).collect();
        let last = lines[lines.len().saturating_sub(count)..].join("\n");
        format!("--- {}: {log}\n{last}", self.name)
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        self.power_off();
        if std::thread::panicking() {
            for log in ["/var/log/sshd", "/var/log/etcd"] {
                eprintln!("{}", self.log_tail(log, 4));
            }
        }
    }
}

/// Runs a command, and returns its standard output.
///
/// # Panics
/// If the command fails.
#[track_caller]
pub fn succeed(command: &mut Command) -> String {
    let output = command.output().unwrap();
    assert!(output.status.success(), "{command:?}: {}", describe(&output));
    String::from_utf8_lossy(&output.stdout).into_owned()
}

/// The exit status and all output of a command.
pub fn describe(output: &Output) -> String {
    let text = String::from_utf8_lossy;
    format!("{}\n{}{}", output.status, text(&output.stdout), text(&output.stderr))
}

/// A static pod manifest with one container. Each mount is a host path and a container path.
pub fn manifest(name: &str, command: &[String], mounts: &[(&str, &str)]) -> String {
    let mut text = format!(
        "apiVersion: v1\nkind: Pod\nmetadata:\n  name: {name}\n  namespace: kube-system\nspec:\n  \
         hostNetwork: true\n  containers:\n  - name: {name}\n    command:\n"
    );
    text.extend(command.iter().map(|word| format!("    - {word}\n")));
    text += "    volumeMounts:\n";
    for (number, (_, inside)) in mounts.iter().enumerate() {
        text += &format!("    - {{name: v{number}, mountPath: {inside}}}\n");
    }
    text += "  volumes:\n";
    for (number, (outside, _)) in mounts.iter().enumerate() {
        text += &format!("  - {{name: v{number}, hostPath: {{path: {outside}}}}}\n");
    }
    text
}
