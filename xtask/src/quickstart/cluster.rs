//! Three etcd members on loopback, each in a directory that stands for its host.
//!
//! Keys are read and written through etcd's JSON gateway, so that etcdctl is not needed.

use std::collections::BTreeMap;
use std::fs;

use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};

use super::sandbox::{ProcessStatus, Sandbox};
use crate::etcd::{self, Site};

/// The value of `--ssh` that reaches the members' directories.
pub const SSH: &str = "sh local-ssh.sh";

const SCRIPTS: [(&str, &str); 3] = [
    ("start.sh", include_str!("start.sh")),
    ("stop.sh", include_str!("stop.sh")),
    ("local-ssh.sh", include_str!("local-ssh.sh")),
];

/// Operations in one transaction. etcd accepts at most 128.
const BATCH: usize = 100;

/// The members, and the data that they must have.
pub struct Cluster<'a> {
    sandbox: &'a Sandbox,
    members: [Site; 3],
    /// Every key that was written, with its value, both in base64.
    written: BTreeMap<String, String>,
}

impl<'a> Cluster<'a> {
    /// Starts the members, and waits until all are healthy.
    pub fn start(sandbox: &'a Sandbox) -> Result<Self> {
        for (name, text) in SCRIPTS {
            sandbox.write(name, text)?;
        }
        let members = Site::find(["m1", "m2", "m3"])?;
        let initial = etcd::initial_cluster(&members);
        for member in &members {
            let name = &member.name;
            fs::create_dir(sandbox.path(name))?;
            let arguments = member.arguments("data").join(" ");
            let arguments =
                format!("{arguments} --initial-advertise-peer-urls {}", member.peer_url());
            sandbox.write(&format!("{name}/arguments"), &arguments)?;
            sandbox.run(&format!("ETCD_INITIAL_CLUSTER={initial} sh start.sh {name}"))?;
        }
        let cluster = Self { sandbox, members, written: BTreeMap::new() };
        sandbox.wait_until("etcd is healthy", || {
            cluster.members.iter().try_for_each(|member| cluster.check_is_running(member))?;
            Ok(cluster.members.iter().all(Site::is_healthy).then_some(()))
        })?;
        Ok(cluster)
    }

    /// The client address of the first member.
    pub fn endpoint(&self) -> String {
        self.members[0].endpoint()
    }

    /// Tells Rekindle how each member runs, which it otherwise reads from a systemd unit or a static
    /// pod. `config` is the file that `init` wrote for `archive` on the first member's host.
    pub fn describe_members(&self, config: &str, archive: &str) -> Result<()> {
        let describe = |member: &Site| {
            let name = &member.name;
            json!({
                "name": name,
                "peerUrls": [member.peer_url()],
                "dataDir": self.sandbox.path(name).join("data").to_string_lossy(),
                "start": format!("sh ~/start.sh {name}"),
                "stop": format!("sh ~/stop.sh {name}"),
            })
        };
        // JSON is valid YAML, and the file ends with its only cluster.
        let [first, others @ ..] = &self.members;
        let text = fs::read_to_string(self.sandbox.path(config))?;
        self.sandbox.write(config, &format!("{text}  member: {}\n", describe(first)))?;
        for member in others {
            let endpoint = format!("http://{}", member.endpoint());
            let settings = json!({
                "stateDir": self.sandbox.path(&member.name).join("state").to_string_lossy(),
                "clusters": [{
                    "name": "main",
                    "endpoints": [endpoint],
                    "archives": [{"url": self.sandbox.path(archive).to_string_lossy()}],
                    "member": describe(member),
                }],
            });
            self.sandbox.write(&format!("{}/config.yaml", member.name), &settings.to_string())?;
        }
        Ok(())
    }

    /// Writes `count` keys below `prefix`.
    pub fn write(&mut self, prefix: &str, count: usize) -> Result<()> {
        let pair = |number| (format!("{prefix}{number:04}"), format!("value {number}"));
        let pairs: Vec<_> = (0..count).map(pair).collect();
        pairs.chunks(BATCH).try_for_each(|batch| self.put(0, batch))
    }

    /// Writes one key through each member.
    pub fn write_to_each_member(&mut self, prefix: &str) -> Result<()> {
        (0..self.members.len())
            .try_for_each(|member| self.put(member, &[(format!("{prefix}{member}"), "ok".into())]))
    }

    /// Deletes the keys below `prefix`, and returns their number. They still count as written.
    pub fn delete(&self, prefix: &str) -> Result<u64> {
        number(&self.members[0].call("/v3/kv/deleterange", &range(prefix))?["deleted"])
    }

    /// The cluster's current revision.
    pub fn revision(&self) -> Result<u64> {
        let answer = self.members[0].call("/v3/kv/range", &json!({"key": base64(b"/")}))?;
        number(&answer["header"]["revision"])
    }

    /// Fails unless every member has exactly the written keys and values. Returns their number.
    pub fn check_data(&self) -> Result<usize> {
        for member in &self.members {
            let answer = member.call("/v3/kv/range", &range("/"))?;
            let found = pairs(&answer);
            ensure!(
                found == self.written,
                "{} does not have the data that was written: it has {} keys of {}",
                member.name,
                found.len(),
                self.written.len()
            );
        }
        Ok(self.written.len())
    }

    /// Kills every member and deletes its data.
    pub fn lose_all_disks(&self) -> Result<()> {
        for Site { name, .. } in &self.members {
            self.sandbox.run(&format!("sh stop.sh {name}"))?;
            fs::remove_dir_all(self.sandbox.path(name).join("data"))?;
        }
        Ok(())
    }

    fn put(&mut self, member: usize, pairs: &[(String, String)]) -> Result<()> {
        let mut operations = Vec::new();
        for (key, value) in pairs {
            let key = base64(key.as_bytes());
            let value = base64(value.as_bytes());
            operations.push(json!({"request_put": {"key": key, "value": value}}));
            self.written.insert(key, value);
        }
        self.members[member].call("/v3/kv/txn", &json!({"success": operations})).map(drop)
    }

    fn check_is_running(&self, member: &Site) -> Result<()> {
        let host = self.sandbox.path(&member.name);
        let pid = fs::read_to_string(host.join("pid"))?.trim().parse()?;
        ensure!(
            ProcessStatus::of(pid).is_some_and(|status| !status.has_exited),
            "etcd {} exited:\n{}",
            member.name,
            etcd::log_end(&host.join("etcd.log"))
        );
        Ok(())
    }
}

/// The request for all keys below `prefix`.
fn range(prefix: &str) -> Value {
    let end = [prefix.as_bytes(), &[0xff]].concat();
    json!({"key": base64(prefix.as_bytes()), "range_end": base64(&end)})
}

/// The keys and values of a range response, in base64.
fn pairs(response: &Value) -> BTreeMap<String, String> {
    let text = |field: &Value| field.as_str().unwrap_or_default().to_owned();
    let entries = response["kvs"].as_array().into_iter().flatten();
    entries.map(|entry| (text(&entry["key"]), text(&entry["value"]))).collect()
}

/// Parses a 64-bit integer, which the gateway writes as a string.
fn number(field: &Value) -> Result<u64> {
    let parsed = field.as_str().and_then(|text| text.parse().ok());
    parsed.with_context(|| format!("etcd answered {field} instead of a number"))
}

fn base64(bytes: &[u8]) -> String {
    const DIGITS: &[u8] = b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789+/";
    let mut text = String::new();
    for chunk in bytes.chunks(3) {
        let mut group = [0; 4];
        group[1..=chunk.len()].copy_from_slice(chunk);
        let bits = u32::from_be_bytes(group) as usize;
        for index in 0..4 {
            let digit = DIGITS[(bits >> (18 - 6 * index)) & 63];
            text.push(if index <= chunk.len() { char::from(digit) } else { '=' });
        }
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn base64_matches_rfc_4648() {
        for (plain, encoded) in [("", ""), ("f", "Zg=="), ("fo", "Zm8="), ("foobar", "Zm9vYmFy")] {
            assert_eq!(base64(plain.as_bytes()), encoded);
        }
        assert_eq!(base64(&[0xfb, 0xff]), "+/8=");
    }
}
