//! The etcd that a drill starts: where its binary comes from, and which privileges it has.

use crate::agent::harness::Place;
use crate::harness::{BINARY, CleanEnv, done, exits};
use rekindle_testkit::Version;
use rekindle_testkit::content::program;
use rekindle_testkit::etcd::{Cluster, Members};
use serde_json::{Value, json};
use std::fs;
use std::path::Path;
use std::process::Command;

const BUNDLES: &str = "/run/containerd/io.containerd.runtime.v2.task/k8s.io";
const STATIC_UID: &str = "5d41402abc4b2a76b9719d911017c592";
const SCHEDULED_UID: &str = "5d41402a-bc4b-4a76-b971-9d911017c592";
const COMMAND: [&str; 3] = ["etcd", "--name=cp1", "--listen-client-urls=http://127.0.0.1:1"];
/// Runs a command as a user other than root, with ambient capabilities, as systemd runs the agent.
const AS_SERVICE: &str = "unshare --map-user=4321 --map-group=4321 --keep-caps";

/// A control-plane node with a backup. Its commands run in a namespace with the containers' mounts.
struct Node {
    place: Place,
    /// The shell commands that create the mounts.
    mounts: String,
}

impl Node {
    fn new() -> Self {
        let (cluster, place) = (Cluster::start(Version::LATEST, Members(1)), Place::new());
        cluster.etcdctl(["put", "/shop/1", "x"]);
        let (archive, spool) = (place.path("archive"), place.path("spool"));
        done(["save", &archive, "--spool", &spool, "--endpoints", cluster.member(0).client_url()]);
        let pod =
            json!({"kind": "Pod", "spec": {"containers": [{"name": "etcd", "command": COMMAND}]}});
        fs::write(place.path("etcd.yaml"), pod.to_string()).unwrap();
        let mounts =
            "mount -t tmpfs tmpfs /run; mkdir /run/bin; ln -s $(command -v setpriv) /run/bin";
        Self { place, mounts: mounts.to_owned() }
    }

    /// Adds a container with the manifest's command. Its `etcd` records its capabilities in the file
    /// `ID.ran`, and becomes the real etcd.
    fn add_container(&mut self, id: &str, pod_uid: &str) {
        let bundle = self.place.path(id);
        fs::create_dir_all(format!("{bundle}/rootfs/bin")).unwrap();
        let spec = json!({
            "process": {"args": COMMAND, "env": ["PATH=/usr/local/bin:/bin"], "cwd": "/"},
            "linux": {"cgroupsPath": format!("/kubepods/burstable/pod{pod_uid}/{id}")},
        });
        fs::write(format!("{bundle}/config.json"), spec.to_string()).unwrap();
        let etcd = Version::LATEST.binary("etcd");
        let script =
            format!("grep ^Cap /proc/$$/status >>{bundle}.ran\nexec {} \"$@\"", etcd.display());
        program(Path::new(&format!("{bundle}/rootfs/bin/etcd")), &script);
        self.mounts += &format!(
            "\nmkdir -p {BUNDLES}/{id}/rootfs; cp {id}/config.json {BUNDLES}/{id}
             mount --bind {id}/rootfs {BUNDLES}/{id}/rootfs"
        );
    }

    /// Runs a shell script, in which `$DRILL` is a drill without `--spool`.
    fn shell(&self, script: &str) -> Command {
        let mut command = Command::new("unshare");
        command.args(["--map-root-user", "--mount", "sh", "-ec"]);
        command.arg(format!("{}\n{script}", self.mounts)).current_dir(self.place.path(""));
        command.clean_env().env("PATH", "/usr/bin:/bin").env("REKINDLE_LOCAL_ETCD", "./etcd.yaml");
        // The machine may have an etcd in PATH.
        command.env("DRILL", format!("env PATH=/run/bin {BINARY} drill archive -w=json"));
        command
    }

    /// Runs a drill that must pass. Returns its report and its warnings.
    #[track_caller]
    fn drill(&self, script: &str) -> (Value, String) {
        let printed = exits(0, self.shell(script));
        (serde_json::from_str(&printed.stdout).unwrap(), printed.stderr)
    }

    fn has_run(&self, id: &str) -> bool {
        Path::new(&self.place.path(&format!("{id}.ran"))).exists()
    }
}

#[test]
fn a_drill_starts_the_binary_of_the_static_pod_and_of_no_scheduled_pod() {
    let mut node = Node::new();
    node.add_container("imitation", SCHEDULED_UID);
    let (report, warnings) = node.drill("$DRILL --spool spool");
    assert_eq!((&report["booted"], &report["etcd"]), (&json!(false), &Value::Null));
    assert!(warnings.contains("no running static pod"), "{warnings}");
    let refused = exits(2, node.shell("$DRILL --spool spool --probe /shop/")).stderr;
    assert!(refused.contains("no running static pod"), "{refused}");

    node.add_container("member", STATIC_UID);
    let (report, _) = node.drill("$DRILL --spool spool --probe /shop/");
    assert_eq!((&report["booted"], &report["writable"]), (&json!(true), &json!(true)));
    assert_eq!(report["etcd"], format!("{BUNDLES}/member/rootfs/bin/etcd"));
    assert!(node.has_run("member") && !node.has_run("imitation"));

    // A binary that cannot run on the host says nothing about the backup.
    let (report, warnings) = node.drill(
        "mkdir /run/spool; mount -t tmpfs -o noexec tmpfs /run/spool; $DRILL --spool /run/spool",
    );
    assert_eq!(report["booted"], false);
    assert!(warnings.contains("does not run in /run/spool"), "{warnings}");
}

/// Only the agent's capability gives access to the container and to the spool.
#[test]
fn the_temporary_etcd_has_no_capability() {
    let mut node = Node::new();
    node.add_container("member", STATIC_UID);
    for flags in [String::new(), format!("--etcd {BUNDLES}/member/rootfs/bin/etcd")] {
        let (report, _) = node.drill(&format!(
            "mkdir -p /run/closed/spool; chmod 0 /run/closed /run/containerd
             {AS_SERVICE} $DRILL --spool /run/closed/spool {flags}"
        ));
        assert_eq!((&report["booted"], &report["writable"]), (&json!(true), &json!(true)));
    }
    let recorded = fs::read_to_string(node.place.path("member.ran")).unwrap();
    let sets: Vec<_> = recorded.lines().filter(|line| !line.starts_with("CapBnd")).collect();
    assert!(sets.iter().any(|set| set.starts_with("CapAmb")), "{recorded}");
    assert!(sets.iter().all(|set| set.ends_with("0000000000000000")), "{recorded}");
}

/// The drill has a network without interfaces, in which etcd could not be reached over TCP. The spool's path is
/// longer than a socket's address may be.
#[test]
fn the_temporary_etcd_listens_only_on_private_sockets() {
    for version in Version::ALL {
        let (cluster, place) = (Cluster::start(version, Members(1)), Place::new());
        cluster.etcdctl(["put", "/shop/1", "x"]);
        let (file, spool) = (place.path("snapshot.db"), place.path(&"long".repeat(40)));
        done(["save", &file, "--endpoints", cluster.member(0).client_url()]);
        let (etcd, recorded) = (place.path("etcd"), place.path("recorded"));
        let script = format!(
            "echo $(stat -c %a .) \"$@\" $(env | grep ^ETCD_) >{recorded}\nexec {} \"$@\"",
            version.binary("etcd").display()
        );
        program(Path::new(&etcd), &script);
        let mut drill = Command::new("unshare");
        drill.args([
            "--map-root-user",
            "--net",
            BINARY,
            "drill",
            &file,
            "--probe=/shop/",
            "-w=json",
        ]);
        drill.args(["--spool", &spool, "--etcd", &etcd]).clean_env().env("PATH", "/usr/bin:/bin");
        drill.env("REKINDLE_LOCAL_ETCD", "none");
        drill.env("ETCD_LISTEN_CLIENT_HTTP_URLS", "http://127.0.0.1:2379");
        let report: Value = serde_json::from_str(&done(drill)).unwrap();
        assert_eq!((&report["booted"], &report["writable"]), (&json!(true), &json!(true)));
        let recorded = fs::read_to_string(recorded).unwrap();
        assert!(recorded.starts_with("700 ") && !recorded.contains("http:"), "{recorded}");
    }
}
