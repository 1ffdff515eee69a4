//! Snapshots of every version, and which member they come from.

use crate::harness::{DEADLINE, Printed, bare, done, endpoints, exits, failed};
use crate::save::cleanup::files_in;
use crate::save::command::Target;
use rekindle_client::{Alarm, AlarmKind, Client, Config, Member};
use rekindle_testkit::certs::{Ca, Leaf};
use rekindle_testkit::etcd::{Cluster, Members, ROOT_PASSWORD, ROOT_USER, etcdutl};
use rekindle_testkit::{Version, poll_again};
use serde_json::Value;
use std::fs;
use std::io::Write;
use std::net::TcpStream;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::time::Instant;

fn write_some_keys(cluster: &Cluster) {
    for key in ["a", "b", "c", "a"] {
        cluster.etcdctl(["put", key, "value"]);
    }
    cluster.etcdctl(["del", "c"]);
}

/// Writes keys after a compaction, so that the counts cover keys from before and after it.
fn compact_and_write_more(cluster: &Cluster) {
    cluster.etcdctl(["compact", "6", "--physical"]);
    cluster.etcdctl(["del", "b"]);
    for key in ["b", "c", "a", "d"] {
        cluster.etcdctl(["put", key, "anew"]);
    }
    cluster.etcdctl(["del", "d"]);
}

/// etcdutl's status of a snapshot.
fn etcds_status(path: &Path) -> Value {
    let path = path.display().to_string();
    serde_json::from_str(&etcdutl(Version::LATEST, ["snapshot", "status", "-w", "json", &path]))
        .unwrap()
}

#[test]
fn etcd_tools_read_snapshots_of_every_version() {
    for version in Version::ALL {
        let cluster = Cluster::start(version, Members(1));
        write_some_keys(&cluster);
        compact_and_write_more(&cluster);
        let target = Target::new();
        let stdout = done(target.save(&endpoints(&cluster)).arg("-w=json"));
        assert_eq!(target.names(), ["snap.db"]);
        let mode = fs::metadata(target.file()).unwrap().permissions().mode();
        assert_eq!(mode & 0o777, 0o600, "it holds all the cluster's secrets");

        let printed: Value = serde_json::from_str(&stdout).unwrap();
        assert_eq!((&printed["revision"], &printed["totalKey"]), (&12.into(), &3.into()));
        let tool = format!("etcd-{}", printed["etcdVersion"].as_str().unwrap());
        assert!(tool.starts_with(&version.to_string()), "{tool}");
        let status = etcds_status(&target.file());
        for field in ["hash", "revision", "totalKey", "totalSize"] {
            assert_eq!(printed[field], status[field], "{version}: {field}");
        }
        // etcdutl's restore verifies the SHA-256.
        let restored = target.dir().join("restored").display().to_string();
        let file = target.file().display().to_string();
        etcdutl(Version::LATEST, ["snapshot", "restore", &file, "--data-dir", &restored]);
    }
}

#[test]
fn with_client_certificates_and_a_password() {
    let ca = Ca::new("etcd-ca");
    let server = ca.issue("server", &Leaf::server());
    let client = ca.issue("client", &Leaf::client("backup"));
    for version in Version::ALL {
        let cluster = Cluster::with(version).mutual_tls(&ca, &server).auth().start();
        let target = Target::new();
        let Printed { stdout, stderr } = exits(
            0,
            target
                .save(&endpoints(&cluster))
                .env("ETCDCTL_CACERT", ca.path())
                .env("ETCDCTL_CERT", &client.cert)
                .env("ETCDCTL_KEY", &client.key)
                .env("ETCDCTL_USER", format!("{ROOT_USER}:{ROOT_PASSWORD}")),
        );
        assert!(stdout.contains("no corruption found"), "{stdout}");
        assert!(!format!("{stdout}{stderr}").contains(ROOT_PASSWORD));
        assert_eq!(target.names(), ["snap.db"]);
    }
}

#[test]
fn prefers_followers_and_skips_dead_members() {
    let cluster = Cluster::start(Version::LATEST, Members(3));
    write_some_keys(&cluster);
    let target = Target::new();
    let save = || {
        let stdout = done(target.save(&endpoints(&cluster)).arg("-w=json"));
        serde_json::from_str::<Value>(&stdout).unwrap()
    };
    let first = save();
    assert_eq!((&first["role"], &first["revision"]), (&"follower".into(), &6.into()));

    // Kill the member that sent the snapshot. The other follower or a newly elected leader takes
    // over.
    let served = |url: &str| first["endpoint"].as_str() == Some(url);
    let gone = cluster.members().iter().find(|member| served(member.client_url())).unwrap();
    gone.kill();
    let second = save();
    assert_ne!(second["endpoint"], first["endpoint"]);
    assert_eq!(second["revision"], 6);

    // With `--cluster`, one endpoint is enough to find all running members.
    let alive = cluster.members().iter().find(|member| !served(member.client_url())).unwrap();
    let stdout = done(target.save(alive.client_url()).args(["--cluster", "-w=json"]));
    let third: Value = serde_json::from_str(&stdout).unwrap();
    assert_eq!(third["role"], "follower");
}

#[test]
fn bit_flip_in_value_is_detected_only_by_digest() {
    let cluster = Cluster::start(Version::LATEST, Members(1));
    cluster.etcdctl(["put", "a", "a-value-that-is-easily-found"]);
    let target = Target::new();
    done(target.save(&endpoints(&cluster)));
    let mut bytes = fs::read(target.file()).unwrap();
    let value = b"easily-found";
    let at = bytes.windows(value.len()).rposition(|window| window == value).unwrap();
    bytes[at] ^= 1;
    fs::write(target.file(), bytes).unwrap();
    let status = |flags: &[&str]| {
        let mut command = bare();
        command.arg("status").arg(target.file()).args(flags);
        command
    };
    let told = done(status(&[]));
    assert!(told.contains("To check them, add --verify-hash"), "{told}");
    let told = done(status(&["-w=json"]));
    let told: Value = serde_json::from_str(&told).unwrap();
    assert_eq!((&told["sound"], &told["sha256Compared"]), (&true.into(), &false.into()));
    let output = status(&["-w=json", "--verify-hash"]).output().unwrap();
    assert_eq!(output.status.code(), Some(3));
    let told: Value = serde_json::from_slice(&output.stdout).unwrap();
    assert_eq!((&told["sound"], &told["sha256Compared"]), (&false.into(), &true.into()));
}

/// Runs a call of our client.
fn call<T>(
    cluster: &Cluster,
    work: impl AsyncFnOnce(Client) -> Result<T, rekindle_client::Error>,
) -> T {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    let client = Client::new(Config::new(cluster.client_urls())).unwrap();
    runtime.block_on(work(client)).unwrap()
}

#[test]
fn skips_corrupt_follower() {
    for version in Version::OLDEST_AND_LATEST {
        let cluster = Cluster::start(version, Members(3));
        write_some_keys(&cluster);
        let target = Target::new();
        let save = || {
            let Printed { stdout, stderr } =
                exits(0, target.save(&endpoints(&cluster)).arg("-w=json"));
            (serde_json::from_str::<Value>(&stdout).unwrap(), stderr)
        };
        let (first, _) = save();
        assert_eq!(first["role"], "follower");
        // Find the member that the next save would try first.
        let member_id = call(&cluster, async |client| {
            let endpoint = first["endpoint"].as_str();
            let is_first = |member: &&Member| Some(&*member.endpoint().to_string()) == endpoint;
            let member_id =
                client.members().iter().find(is_first).unwrap().status().await?.header.member_id;
            client.raise(Alarm { member_id, kind: AlarmKind::Corrupt }).await?;
            Ok(member_id)
        });
        let (second, stderr) = save();
        let warning = format!("warning: member {member_id:x} has an active CORRUPT alarm\n");
        assert!(stderr.contains(&warning), "{version}: {stderr}");
        assert_ne!(second["endpoint"], first["endpoint"], "{version}");
    }
}

/// Waits until a new cluster has recorded its version, which is the last raft entry that it adds by itself.
fn wait_for_cluster_version(cluster: &Cluster) {
    let address = cluster.member(0).client_url().trim_start_matches("http://");
    let deadline = Instant::now() + DEADLINE;
    loop {
        let mut stream = TcpStream::connect(address).unwrap();
        write!(stream, "GET /version HTTP/1.0\r\n\r\n").unwrap();
        let reply = std::io::read_to_string(stream).unwrap();

        let versions: Value =
            serde_json::from_str(reply.split_once("\r\n\r\n").unwrap().1).unwrap();
        let minor = |key: &str| versions[key].as_str().unwrap().split('.').nth(1);
        if minor("etcdcluster") == minor("etcdserver") {
            return;
        }
        assert!(poll_again(deadline), "{versions}");
    }
}

#[test]
fn nothing_is_written_to_the_cluster() {
    for version in Version::ALL {
        let cluster = Cluster::start(version, Members(1));
        write_some_keys(&cluster);
        let target = Target::new();
        let index = || call(&cluster, async |client| client.members()[0].status().await).raft_index;
        wait_for_cluster_version(&cluster);

        let before = index();
        done(target.save(&endpoints(&cluster)));
        assert_eq!(index(), before, "{version}");
    }
}

#[test]
fn save_without_quorum_requires_flag() {
    let cluster = Cluster::start(Version::LATEST, Members(3));
    write_some_keys(&cluster);
    cluster.member(1).kill();
    cluster.member(2).kill();
    let target = Target::new();
    let url = cluster.member(0).client_url();
    let stderr = failed(5, target.save(url).arg("--command-timeout=1s"));
    assert!(stderr.contains("check that the cluster has a leader"), "{stderr}");
    assert!(stderr.contains("rekindle save NEW_FILE --allow-no-quorum"), "{stderr}");
    assert!(target.names().is_empty());
    let command = &mut target.save(url);
    let Printed { stdout, stderr } =
        exits(0, command.args(["--command-timeout=1s", "--allow-no-quorum"]));
    assert!(stderr.contains("warning: the snapshot may be out of date"), "{stderr}");
    assert!(stdout.contains("revision"), "{stdout}");
}

#[test]
fn expands_date_pattern_and_creates_directories() {
    let cluster = Cluster::start(Version::LATEST, Members(1));
    let target = Target::new();
    let daily = target.dir().join("etcd/daily");
    let save = || {
        let mut command = bare();
        command.arg("save").arg(daily.join("etcd-%Y.db"));
        exits(0, command.arg(format!("--endpoints={}", endpoints(&cluster)))).stderr
    };
    let current_name = || jiff::Timestamp::now().strftime("etcd-%Y.db").to_string();
    let name_at_start = current_name();
    let told = save();
    let made: Vec<_> =
        told.lines().filter_map(|line| line.strip_prefix("created directory ")).collect();
    let etcd = target.dir().join("etcd");
    assert_eq!(made, [etcd.to_str().unwrap(), daily.to_str().unwrap()], "{told}");
    assert!(!save().contains("created directory"));

    // The two names differ only if a year has ended meanwhile.
    let expected = [name_at_start, current_name()].map(|name| daily.join(name));
    let found = files_in(&daily);
    assert!(!found.is_empty() && found.iter().all(|path| expected.contains(path)), "{found:?}");
}

/// Writes a kubeadm-style manifest for the test cluster.
fn manifest(directory: &Path, cluster: &Cluster, ca: &Ca, files: [&Path; 2]) -> String {
    let [cert, key] = files;
    let url = cluster.member(0).client_url();
    let pki = directory.display();
    let yaml = format!(
        "
apiVersion: v1
kind: Pod
metadata: {{name: etcd, namespace: kube-system}}
spec:
  containers:
  - name: etcd
    command:
    - etcd
    - --listen-client-urls={url}
    - --trusted-ca-file=/pki/{}
    - --cert-file=/pki/{}
    - --key-file=/pki/{}
    volumeMounts: [{{mountPath: /pki, name: pki}}]
  volumes: [{{name: pki, hostPath: {{path: {pki}}}}}]
",
        ca.path().file_name().unwrap().display(),
        cert.file_name().unwrap().display(),
        key.file_name().unwrap().display(),
    );
    let path = directory.join("etcd.yaml");
    fs::write(&path, yaml).unwrap();
    path.display().to_string()
}

#[test]
fn a_manifest_is_all_that_is_needed() {
    let ca = Ca::new("etcd-ca");
    let server = ca.issue("server", &Leaf::server());
    let cluster = Cluster::with(Version::LATEST).mutual_tls(&ca, &server).start();
    let pki = ca.path().parent().unwrap().to_owned();
    let manifest = manifest(&pki, &cluster, &ca, [&server.cert, &server.key]);
    let target = Target::new();
    let mut command = bare();
    command.arg("save").arg(target.file()).arg(format!("--from-manifest={manifest}"));
    done(&mut command);
    assert_eq!(target.names(), ["snap.db"]);
}
