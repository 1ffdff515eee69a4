//! An administrator on another machine, who has only the archive and the recovery key.

use super::choices::HOSTS;
use super::{MAX_LAG, Rule, Violation, event};
use crate::history::{HEAD, Tip};
use crate::network;
use crate::world::{PASSWORDS, World, log};
use base64::prelude::{BASE64_STANDARD, Engine};
use rekindle_testkit::node::{Node, SshKey, describe};
use serde_json::Value;
use std::collections::BTreeMap;
use std::path::Path;
use std::time::{Duration, Instant};

const RECOVERY_KEY: &str = "/var/home/recovery-key.txt";
const MEMBER: &str = "--name copy --data-dir /var/tmp/restored \
                      --initial-cluster copy=http://127.0.0.1:2380 \
                      --initial-advertise-peer-urls http://127.0.0.1:2380";

pub struct Oracle<'a> {
    world: &'a World,
    node: Node,
    /// The storage's endpoint and credentials.
    variables: Vec<(String, String)>,
}

/// Why the oracle cannot restore to within `alerts.maxLag`.
pub enum Shortfall {
    RestoreFailed,
    /// The restored data lacks the writes since this time.
    Behind(Instant),
}

impl<'a> Oracle<'a> {
    pub fn new(
        world: &'a World,
        rekindle: &Path,
        recovery_key: &str,
        variables: Vec<(String, String)>,
    ) -> Self {
        let version = world.deployment.version;
        let mounts = vec![
            (rekindle.to_owned(), "/usr/local/bin/rekindle"),
            (version.binary("etcd"), "/var/lib/pod/etcd"),
            (version.binary("etcdctl"), "/usr/local/bin/etcdctl"),
            (world.share.path().to_owned(), "/var/backups"),
        ];
        let node = Node::new("admin", &SshKey::generate(), mounts);
        node.write(RECOVERY_KEY, recovery_key);
        node.power_on();
        network::connect(&node, HOSTS, &network::address(HOSTS, false));
        Self { world, node, variables }
    }

    /// Restores the latest point, and compares its age with `alerts.maxLag`.
    pub fn shortfall(&self, time_limit: Duration) -> Result<Option<Shortfall>, Violation> {
        let began = Instant::now();
        let Ok(restored) = self.restore(time_limit)? else {
            return Ok(Some(Shortfall::RestoreFailed));
        };
        let history = self.world.history();
        let missing = history.lineage(history.tip).take_while(|write| Some(*write) > restored);
        let since = missing.last().map(|write| history.write(write).began);
        Ok(since.filter(|since| *since + MAX_LAG < began).map(Shortfall::Behind))
    }

    /// Restores the latest point. Returns its last write, or the reason why the command failed.
    /// A restore that succeeds with other keys than those of that write is a violation.
    pub fn restore(&self, time_limit: Duration) -> Result<Result<Tip, String>, Violation> {
        let restore = |point: &str| {
            let mut command = self.node.shell(&format!(
                "rm -rf /var/tmp/restored*
                 exec timeout --verbose --signal=KILL {} \
                     rekindle restore {point} --identity {RECOVERY_KEY} {MEMBER} --yes",
                time_limit.as_secs()
            ));
            let output = command.envs(self.variables.clone()).output().unwrap();
            if output.status.success() { Ok(()) } else { Err(describe(&output)) }
        };
        if let Err(why) = self.world.with_latest(restore) {
            let error = why.lines().find(|line| line.starts_with("error"));
            event(format!("the oracle cannot restore: {}", error.or(why.lines().last()).unwrap()));
            log(&why);
            return Ok(Err(why));
        }
        let keys = self.restored_keys()?;
        let tip = keys.get(HEAD).and_then(|(value, _)| value.parse().ok());
        let history = self.world.history();
        event(format!("the oracle restores write {tip:?}; the last write is {:?}", history.tip));
        let expected = history.keys(tip);
        match keys.keys().chain(expected.keys()).find(|key| keys.get(*key) != expected.get(*key)) {
            Some(key) => Err(Rule::CorrectData.broken(format!(
                "the restored {key} is {:?} instead of {:?}",
                keys.get(key),
                expected.get(key)
            ))),
            None => Ok(Ok(tip)),
        }
    }

    /// Starts etcd on the restored data, and returns its keys with their values and leases.
    fn restored_keys(&self) -> Result<BTreeMap<String, (String, i64)>, Violation> {
        let mut command = self.node.shell(&format!(
            "export GOMAXPROCS=1
             /var/lib/pod/etcd {MEMBER} --listen-peer-urls http://127.0.0.1:2380 \
                 --listen-client-urls http://127.0.0.1:2379 \
                 --advertise-client-urls http://127.0.0.1:2379 >/var/log/etcd 2>&1 &
             trap 'kill -KILL $! || :; wait' EXIT
             for attempt in $(seq 20); do
                 etcdctl get / --prefix -w json && exit
                 kill -0 $!
             done
             exit 1"
        ));
        if self.world.deployment.has_auth {
            command.env("ETCDCTL_USER", format!("root:{}", PASSWORDS[0]));
        }
        let output = command.output().unwrap();
        if !output.status.success() {
            log(self.node.log_tail("/var/log/etcd", 20));
            let why = describe(&output);
            return Err(Rule::CorrectData.broken(format!("etcd cannot read the restore: {why}")));
        }
        let found: Value = serde_json::from_slice(&output.stdout).unwrap();
        let text = |field: &Value| {
            let bytes = BASE64_STANDARD.decode(field.as_str().unwrap_or_default()).unwrap();
            String::from_utf8_lossy(&bytes).into_owned()
        };
        let entry = |pair: &Value| {
            (text(&pair["key"]), (text(&pair["value"]), pair["lease"].as_i64().unwrap_or_default()))
        };
        Ok(found["kvs"].as_array().into_iter().flatten().map(entry).collect())
    }
}
