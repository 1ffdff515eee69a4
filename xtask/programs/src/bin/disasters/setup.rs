//! Installs a deployment on the hosts: etcd, the archive, the configuration and the agents.

use crate::choices::{Agents, Bootstrap, Supervisor};
use crate::world::{
    CONFIG, DATA_DIR, METRICS_PORT, PASSWORDS, PKI, UNIT, WAIT_TIMEOUT, World, log, poll,
};
use crate::writer::Writer;
use rekindle_client::Role;
use rekindle_testkit::content::program;
use rekindle_testkit::node::{MANIFEST, manifest};
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::fs;
use std::ops::Range;
use std::sync::atomic::Ordering;

pub const IDENTITY: &str = "/etc/rekindle/identity.txt";
const PASSWORD_FILE: &str = "/etc/rekindle/password";
const SIGNING_KEY: &str = "/etc/rekindle/host.key";
/// Starts etcd with the settings in its environment.
const START: &str = r#"{ echo ": $$"; export -p | grep ETCD_ || :; } >/etc/etcd/unit.new; mv /etc/etcd/unit.new /etc/etcd/unit"#;
const STOP: &str =
    "rm -f /etc/etcd/unit; while kill -0 \"$(cat /run/etcd.pid)\"; do sleep 0.1; done 2>/dev/null";

/// Stand-in for systemctl, which shows only the user and the capability of the agent's unit.
const SYSTEMCTL: &str = r#"[ "$1 $2" = 'show rekindle.service' ] || exit 1
printf 'User=rekindle\nAmbientCapabilities=cap_dac_read_search\n'"#;

/// What [`Setup::install`] needs beyond the deployment.
pub struct Setup<'a> {
    pub world: &'a World,
    /// etcd's quota in bytes.
    pub quota: usize,
    /// Cluster settings that are merged into each configuration.
    pub settings: Value,
}

impl Setup<'_> {
    /// Intervals that let a seed end within a minute or two.
    pub fn short_intervals() -> Value {
        json!({
            "capture": {"flushInterval": "1s"},
            "healthCheck": {"interval": "8s", "failureThreshold": 2, "successThreshold": 1},
            "autoRecovery": {"leaderlessTimeout": "10s", "bootGracePeriod": "0s", "coordinationTimeout": "30s"},
        })
    }

    /// Boots all hosts, and starts the first `members` of them as a cluster.
    pub fn install(&self, members: usize) {
        self.boot();
        self.create_archive();
        self.configure();
        self.start_cluster(members);
    }

    /// Gives all hosts their certificates, and switches them on.
    pub fn boot(&self) {
        let world = self.world;
        for host in 0..world.hosts.len() {
            let files = [
                (&world.ca.path(), "ca.crt"),
                (&world.certificate.cert, "server.crt"),
                (&world.certificate.key, "server.key"),
            ];
            for (from, name) in files.into_iter().filter(|_| world.deployment.has_tls) {
                world
                    .node(host)
                    .write(&format!("{PKI}/{name}"), &fs::read_to_string(from).unwrap());
            }
            if world.deployment.has_service_user {
                fs::create_dir_all(world.node(host).path("/usr/local/bin")).unwrap();
                program(&world.node(host).path("/usr/local/bin/systemctl"), SYSTEMCTL);
            }
            world.power_on(host);
        }
    }

    /// Starts the first `members` hosts as a cluster.
    pub fn start_cluster(&self, members: usize) {
        let world = self.world;
        let founders = if world.deployment.bootstrap == Bootstrap::Static { members } else { 1 };
        (0..founders).for_each(|host| self.start_etcd(host, 0..founders, "new"));
        (0..founders).for_each(|host| _ = world.write(host, 1));
        (founders..members).for_each(|host| self.join(host));
        if world.deployment.has_auth {
            let password = PASSWORDS[0];
            self.etcdctl(&format!("user add root:{password}"));
            self.etcdctl("user grant-role root root");
            self.etcdctl("auth enable");
        }
        log("the cluster is running");
    }

    fn create_archive(&self) {
        let world = self.world;
        if !world.deployment.has_archive() {
            return;
        }
        let mut init = world.node(0).shell(&format!(
            "mkdir -p /etc/rekindle; chmod 755 /var/backups
             rekindle archive init {} --generate-keys {IDENTITY}",
            world.archive()
        ));
        if let Some((_, bucket)) = &world.store {
            init.envs(bucket.variables.clone()).env("AWS_ENDPOINT_URL", &bucket.endpoint_url);
        }
        rekindle_testkit::node::succeed(&mut init);
        if world.deployment.has_service_user {
            world.node(0).run("chown -R rekindle: /var/backups");
        }
    }

    /// Writes the configuration of each host that needs one.
    pub fn configure(&self) {
        let world = self.world;
        let deployment = &world.deployment;
        let all = 0..world.hosts.len();
        let roster_entry = |host: usize| {
            let node = world.node(host);
            let key = node.run(&format!(
                "mkdir -p /etc/rekindle
                 [ -e {SIGNING_KEY} ] || rekindle unattended --generate-key {SIGNING_KEY} >{SIGNING_KEY}.pub
                 cat {SIGNING_KEY}.pub"
            ));
            json!({"name": node.name, "peerUrls": [world.peer_url(host)], "key": key.trim()})
        };
        let roster: Vec<_> =
            all.clone().filter(|_| deployment.has_auto_recovery).map(roster_entry).collect();
        let is_everywhere =
            deployment.supervisor != Supervisor::Kubelet || deployment.agents == Agents::All;
        for host in all.filter(|host| *host == 0 || is_everywhere) {
            let mut cluster = self.cluster_settings(host);
            if deployment.has_auto_recovery {
                cluster["autoRecovery"]["signingKey"] = json!(SIGNING_KEY);
                cluster["autoRecovery"]["hosts"] = json!(roster);
            } else {
                cluster.as_object_mut().unwrap().remove("autoRecovery");
            }
            // JSON is valid YAML.
            let config =
                json!({"listen": format!("0.0.0.0:{METRICS_PORT}"), "clusters": [cluster]});
            install_config(world, host, &config.to_string(), 0);
        }
    }

    fn cluster_settings(&self, host: usize) -> Value {
        let world = self.world;
        let mut cluster = self.settings.clone();
        cluster["name"] = json!("main");
        if world.deployment.supervisor == Supervisor::Kubelet {
            cluster["manifest"] = json!(MANIFEST);
        } else {
            cluster["endpoints"] =
                (0..world.deployment.voters).map(|host| world.client_url(host)).collect();
            cluster["member"] = json!({
                "name": world.node(host).name, "peerUrls": [world.peer_url(host)], "dataDir": DATA_DIR,
                "start": "/usr/local/bin/start-etcd", "stop": "/usr/local/bin/stop-etcd",
            });
            let files = [("cacert", "ca.crt"), ("cert", "server.crt"), ("key", "server.key")];
            for (key, name) in files.into_iter().filter(|_| world.deployment.has_tls) {
                cluster[key] = json!(format!("{PKI}/{name}"));
            }
        }
        if world.deployment.has_auth {
            cluster["user"] = json!("root");
            cluster["password"] = json!(format!("file:{PASSWORD_FILE}"));
        }
        if world.deployment.has_archive() {
            cluster["archives"] = json!([{"url": world.archive(), "identityFiles": [IDENTITY]}]);
        } else {
            cluster.as_object_mut().unwrap().remove("capture");
            // A configuration needs a backup, but no agent runs that would save this one.
            cluster["snapshots"] = json!([{"name": "never", "schedule": "0 4 * * *", "destinations": ["/var/backups/%Y.db"]}]);
        }
        if let Some((_, bucket)) = &world.store {
            let env = BTreeMap::from_iter(bucket.variables.clone());
            cluster["archives"][0]["storage"] =
                json!({"endpointUrl": bucket.endpoint_url, "env": env});
        }
        cluster
    }

    /// Adds a host's member with etcd's own API, and starts it.
    pub fn join(&self, host: usize) {
        let world = self.world;
        let role = if host < world.deployment.voters { Role::Voter } else { Role::Learner };
        let mut first = Writer::new(world, 0);
        let urls = vec![world.peer_url(host)];
        // etcd refuses a new member until the others have been connected for five seconds.
        let add = || {
            first.call(async |client| {
                if !client.member_list().await?.members.iter().any(|it| it.peer_urls == urls) {
                    client.member_add(urls.clone(), role).await?;
                }
                Ok(())
            })
        };
        poll(WAIT_TIMEOUT, add).unwrap();
        self.start_etcd(host, 0..host + 1, "existing");
        if role == Role::Voter {
            world.write(host, 1);
        } else {
            let mut learner = Writer::new(world, host);
            poll(WAIT_TIMEOUT, || learner.role()).unwrap();
        }
    }

    fn start_etcd(&self, host: usize, members: Range<usize>, state: &str) {
        let (world, node) = (self.world, self.world.node(host));
        let members = members.map(|host| format!("m{host}={}", world.peer_url(host)));
        let members = members.collect::<Vec<_>>().join(",");
        let mut command = self.etcd_command(host);
        if world.deployment.supervisor == Supervisor::Kubelet {
            command.push(format!("--initial-cluster={members}"));
            command.push(format!("--initial-cluster-state={state}"));
            return node
                .write(MANIFEST, &manifest("etcd", &command, &[(DATA_DIR, DATA_DIR), (PKI, PKI)]));
        }
        let mut run = format!(
            "export ETCD_INITIAL_CLUSTER={members} ETCD_INITIAL_CLUSTER_STATE={state}\n. {UNIT}\n"
        );
        if world.deployment.supervisor == Supervisor::Reconfigure {
            run += &format!(
                "rekindle reconfigure --config {CONFIG} --initial-cluster {members} --env-file /run/etcd.env\n\
                 set -a; . /run/etcd.env\n"
            );
        }
        node.write(
            "/etc/etcd/run",
            &format!("{run}PATH=/var/lib/pod exec {}\n", command.join(" ")),
        );
        program(&node.path("/usr/local/bin/start-etcd"), START);
        program(&node.path("/usr/local/bin/stop-etcd"), STOP);
        node.run("start-etcd");
    }

    fn etcd_command(&self, host: usize) -> Vec<String> {
        let world = self.world;
        let (client, peer) = (world.client_url(host), world.peer_url(host));
        let mut command = vec![
            "etcd".to_owned(),
            format!("--name=m{host}"),
            format!("--data-dir={DATA_DIR}"),
            format!("--listen-client-urls={},{client}", world.url("127.0.0.1", 2379)),
            format!("--advertise-client-urls={client}"),
            format!("--listen-peer-urls={peer}"),
            format!("--initial-advertise-peer-urls={peer}"),
            format!("--quota-backend-bytes={}", self.quota),
            "--heartbeat-interval=200".to_owned(),
            "--bcrypt-cost=4".to_owned(),
            "--logger=zap".to_owned(),
        ];
        if world.deployment.has_raft_snapshots {
            command.push("--snapshot-count=60".to_owned());
        }
        for side in ["", "peer-"].into_iter().filter(|_| world.deployment.has_tls) {
            command.push(format!("--{side}client-cert-auth=true"));
            command.push(format!("--{side}trusted-ca-file={PKI}/ca.crt"));
            command.push(format!("--{side}cert-file={PKI}/server.crt"));
            command.push(format!("--{side}key-file={PKI}/server.key"));
        }
        command
    }

    /// Runs etcdctl against the first host's member.
    pub fn etcdctl(&self, args: &str) {
        let world = self.world;
        let mut flags = format!("--endpoints={}", world.client_url(0));
        if world.deployment.has_tls {
            flags +=
                &format!(" --cacert={PKI}/ca.crt --cert={PKI}/server.crt --key={PKI}/server.key");
        }
        world.node(0).run(&format!("etcdctl {flags} {args}"));
    }
}

/// Gives a host a configuration, with the secrets of the host `from`.
pub fn install_config(world: &World, host: usize, config: &str, from: usize) {
    let node = world.node(host);
    if let Ok(identity) = fs::read_to_string(world.node(from).path(IDENTITY)) {
        node.write(IDENTITY, &identity);
    }
    node.write(PASSWORD_FILE, PASSWORDS[world.password.load(Ordering::SeqCst)]);
    node.write(CONFIG, config);
    let owner = if world.deployment.has_service_user { "rekindle" } else { "root" };
    node.run(&format!(
        "install -d -m 700 -o {owner} /var/lib/rekindle; chown -R {owner} /etc/rekindle"
    ));
}

/// Removes a host from the configurations that name it, and restarts their agents.
pub fn remove_host_from_configs(world: &World, gone: usize) {
    let address = format!("{}:", world.address(gone));
    for host in world.running().into_iter().filter(|host| world.is_configured(*host)) {
        let path = world.node(host).path(CONFIG);
        let mut config: Value = serde_json::from_slice(&fs::read(&path).unwrap()).unwrap();
        let before = config.clone();
        for list in ["/clusters/0/endpoints", "/clusters/0/autoRecovery/hosts"] {
            if let Some(Value::Array(entries)) = config.pointer_mut(list) {
                entries.retain(|entry| !entry.to_string().contains(&address));
            }
        }
        if config != before {
            fs::write(path, config.to_string()).unwrap();
            if world.agents().contains(&host) {
                world.restart_agent(host);
            }
        }
    }
}

/// Puts one of [`PASSWORDS`] into every configuration.
pub fn configure_password(world: &World, password: usize) {
    world.password.store(password, Ordering::SeqCst);
    for host in (0..world.hosts.len()).filter(|host| world.is_configured(*host)) {
        fs::write(world.node(host).path(PASSWORD_FILE), PASSWORDS[password]).unwrap();
    }
}
