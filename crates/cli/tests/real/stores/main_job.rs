//! The main job, as a user runs it: an agent backs up a busy cluster into an encrypted archive on S3,
//! all disks are lost, and `recover` restores the cluster to a chosen second.
//! `cargo xtask stores` runs these tests against SeaweedFS and Ceph.

use crate::harness::{BINARY, Background, done, wait_until_found};
use crate::stores::command::{endpoint, with_bucket};
use jiff::{SignedDuration, Timestamp};
use rekindle_client::{Client, Compaction, Config, Keys, Put};
use rekindle_testkit::content::{noise, program};
use rekindle_testkit::etcd::{Hosts, Members};
use rekindle_testkit::stores::{Bucket, S3Server};
use rekindle_testkit::{Version, poll_again};
use serde_json::{Value, json};
use std::ops::Range;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

const QUOTA: u64 = 8 << 20;
const KEYS: u64 = 20;
const VALUE_BYTES: usize = 32_000;
/// About 1.3 MB, so that the history of seven rounds exceeds the quota.
const PUTS_PER_ROUND: u64 = 40;

struct Deployment {
    hosts: Hosts,
    bucket: Bucket,
    directory: tempfile::TempDir,
}

impl Deployment {
    /// Starts the cluster, creates the archive, and writes a configuration for each host.
    fn new(bucket: Bucket) -> Self {
        let hosts = Hosts::with(Version::V3_5_16, Members(3)).supervised().through_learners();
        let hosts = hosts.flag(format!("--quota-backend-bytes={QUOTA}")).start();
        let this = Self { hosts, bucket, directory: tempfile::tempdir().unwrap() };
        let (archive, identity) = (this.archive(), this.path("identity"));
        let mut init = with_bucket(&this.bucket);
        init.args(["archive", "init", &archive, "--generate-keys", &identity]);
        done(init.arg(endpoint(&this.bucket)));
        for host in this.hosts.iter() {
            let member = json!({
                "name": host.name, "peerUrls": [host.peer_url], "dataDir": host.data_dir,
                "start": host.start, "stop": host.stop,
            });
            let store = json!({ "endpointUrl": this.bucket.endpoint_url });
            let cluster = json!({
                "name": "prod", "endpoints": [host.client_url], "member": member,
                "capture": { "flushInterval": "1s" },
                "archives": [{ "place": archive, "identities": [identity], "store": store }],
            });
            let config = json!({ "state": this.path(&host.name), "listen": "127.0.0.1:0", "clusters": [cluster] });
            std::fs::write(this.config(&host.name), config.to_string()).unwrap();
        }
        // Takes a host and a command, as ssh does.
        program(this.path("ssh").as_ref(), "export NAME=$1\nexec /bin/sh -c \"$2\"");
        this
    }

    fn archive(&self) -> String {
        self.bucket.url("etcd")
    }

    fn path(&self, name: &str) -> String {
        self.directory.path().join(name).display().to_string()
    }

    fn config(&self, host: &str) -> String {
        self.path(&format!("{host}.yaml"))
    }

    /// A command on the first host.
    fn command(&self, words: &[&str]) -> Command {
        let mut command = with_bucket(&self.bucket);
        command.args(["--config", &self.config(&self.hosts.host(0).name)]).args(words);
        command
    }

    /// Each round updates all keys, deletes one, and compacts. Returns the last revision.
    fn write(&self, prefix: &str, rounds: Range<u64>) -> i64 {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        let client = Client::new(Config::new([self.hosts.host(0).client_url.clone()])).unwrap();
        let mut revision = 0;
        for round in rounds {
            runtime.block_on(async {
                for number in round * PUTS_PER_ROUND..(round + 1) * PUTS_PER_ROUND {
                    let key = format!("{prefix}{}", number % KEYS);
                    client.put(Put::new(key, noise(number, VALUE_BYTES))).await.unwrap();
                }
                let deleted = client.delete(Keys::one(format!("{prefix}{round}"))).await;
                revision = deleted.unwrap().header.revision;
                client.compact(revision - 1, Compaction::Finished).await.unwrap();
            });
        }
        revision
    }

    fn keys(&self) -> Value {
        self.hosts.etcdctl_json(&["get", "--prefix", "/"])["kvs"].clone()
    }

    fn wait_until_archived(&self, revision: i64) {
        let point = format!("{}@{revision}", self.archive());
        wait_until_found(|| self.command(&["hashkv", &point]));
    }
}

/// Returns a whole second that is after all earlier writes and before all later ones.
pub fn choose_a_second() -> Timestamp {
    let second = Timestamp::from_second(Timestamp::now().as_second() + 1).unwrap();
    let deadline = Instant::now() + Duration::from_secs(60);
    while Timestamp::now() < second + SignedDuration::from_millis(100) {
        assert!(poll_again(deadline), "the clock stands still");
    }
    second
}

fn check_recovery_to_a_second(prefix: &str) {
    let server = S3Server::start();
    let deployment = Deployment::new(server.bucket("bucket"));
    let hosts = &deployment.hosts;
    let agent = Background(deployment.command(&["agent"]).stdout(Stdio::null()).spawn().unwrap());
    deployment.wait_until_archived(deployment.write(prefix, 0..1));
    deployment.wait_until_archived(deployment.write(prefix, 1..9));
    let (keys, second) = (deployment.keys(), choose_a_second());
    deployment.wait_until_archived(deployment.write(prefix, 9..11));
    assert_ne!(deployment.keys(), keys);
    hosts.iter().for_each(rekindle_testkit::etcd::Host::lose);

    let mut recover = deployment.command(&["recover", &deployment.archive(), "--yes"]);
    recover.arg(format!("--to-time={second}")).arg(format!("--ssh={}", deployment.path("ssh")));
    let remote = format!("{BINARY} --config {}", deployment.config("$NAME"));
    recover.arg(format!("--remote-command={remote}"));
    done(recover.args(hosts.iter().map(|host| format!("--host={}", host.name))));

    assert!(deployment.keys() == keys, "the keys differ from those at {second}");
    assert_eq!(hosts.voters().len(), 3);
    hosts.etcdctl(&["put", "written", "after the recovery"]);
    assert_eq!(hosts.etcdctl(&["alarm", "list"]).trim(), "");
    drop(agent);
    done(deployment.command(&["archive", "verify", &deployment.archive(), "--level=proven"]));
}

#[test]
fn point_in_time_recovery_of_kubernetes_cluster() {
    check_recovery_to_a_second("/registry/configmaps/default/");
}

#[test]
fn point_in_time_recovery_of_plain_cluster() {
    check_recovery_to_a_second("/service/");
}
