//! Sets up the agents with `rekindle init`, as the manual describes, and shortens their intervals.

use super::choices::{Choices, HOSTS};
use super::receivers::{EXPECTED_WARNING, HEARTBEAT_INTERVAL, Receivers};
use super::{MAX_LAG, VERIFY_INTERVAL};
use crate::setup::IDENTITY;
use crate::world::{CONFIG, PASSWORDS, World, log};
use rekindle_testkit::node::{Node, succeed};
use serde_json::{Value, json};
use std::fs;
use std::time::Duration;

const RECOVERY_KEY: &str = "/etc/rekindle/recovery-key.txt";
const SECOND_ARCHIVE: &str = "/var/backups/second";

/// `variables` has the storage's endpoint and credentials. Returns the contents of the recovery
/// key's file, which no host has any more.
pub fn install(
    world: &World,
    choices: &Choices,
    variables: &[(String, String)],
    receivers: &Receivers,
) -> String {
    let first = world.node(0);
    run_init(world, first, &world.archive(), variables);
    let recovery_key = fs::read_to_string(first.path(RECOVERY_KEY)).unwrap();
    fs::remove_file(first.path(RECOVERY_KEY)).unwrap();
    for host in 1..HOSTS {
        world.node(host).write(IDENTITY, &fs::read_to_string(first.path(IDENTITY)).unwrap());
        run_init(world, world.node(host), &world.archive(), variables);
    }
    if choices.has_second_archive {
        first.run("chmod 755 /var/backups");
        (0..HOSTS).for_each(|host| run_init(world, world.node(host), SECOND_ARCHIVE, &[]));
    }
    for host in 0..HOSTS {
        let node = world.node(host);
        let chat = secret_file(node, "chat-url", &receivers.chat_url(host));
        let heartbeat = secret_file(node, "heartbeat-url", &receivers.heartbeat_url(host));
        edit_config(node, |config| {
            config["webhooks"] = json!([{"format": "slack", "url": chat}]);
            config["heartbeat"] = json!({"url": heartbeat});
            config["alerts"] = json!({"accept": [EXPECTED_WARNING]});
            shorten_intervals(config);
        });
    }
    recovery_key
}

fn run_init(world: &World, node: &Node, archive: &str, variables: &[(String, String)]) {
    let mut init = node.shell(&format!("rekindle init {archive} --yes 2>&1"));
    init.envs(variables.iter().cloned());
    if world.deployment.has_auth {
        init.envs([("ETCDCTL_USER", "root"), ("ETCDCTL_PASSWORD", PASSWORDS[0])]);
    }
    let output = succeed(&mut init);
    log(format!("rekindle init on {}:\n{output}", node.name));
    // The other printed commands are for systemd, whose part the test plays.
    for command in output.lines().map(str::trim).filter(|line| line.starts_with("chown ")) {
        node.run(command);
    }
}

/// Writes a secret to a file of its own. A configuration that contains one is not saved with the host's files.
fn secret_file(node: &Node, name: &str, value: &str) -> Value {
    let path = format!("/etc/rekindle/{name}");
    node.write(&path, value);
    node.run(&format!("chmod 600 {path} && chown --reference={IDENTITY} {path}"));
    json!(format!("file:{path}"))
}

fn edit_config(node: &Node, edit: impl FnOnce(&mut Value)) {
    let path = node.path(CONFIG);
    let mut config: Value = serde_saphyr::from_str(&fs::read_to_string(&path).unwrap()).unwrap();
    edit(&mut config);
    // JSON is valid YAML.
    fs::write(path, format!("{config:#}\n")).unwrap();
}

fn shorten_intervals(config: &mut Value) {
    let seconds = |interval: Duration| format!("{}s", interval.as_secs());
    config["alerts"]["maxLag"] = json!(seconds(MAX_LAG));
    config["heartbeat"]["interval"] = json!(seconds(HEARTBEAT_INTERVAL));
    let cluster = &mut config["clusters"][0];
    cluster["capture"]["flushInterval"] = json!("2s");
    cluster["healthCheck"]["interval"] = json!("8s");
    for archive in cluster["archives"].as_array_mut().unwrap() {
        assert!(archive["hostFiles"].is_object(), "init has not configured host files");
        archive["verify"]["schedule"] = json!(format!("@every {}", seconds(VERIFY_INTERVAL)));
        // These jobs queue behind `verify`, and the timeouts of their requests cannot be shortened.
        for job in ["hostFiles", "drill", "prune"] {
            archive[job]["schedule"] = json!("@every 2m");
        }
    }
}
