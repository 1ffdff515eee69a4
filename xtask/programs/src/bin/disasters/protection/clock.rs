//! Steps the wall clock of a host's agent and `doctor`, with libfaketime. etcd is linked statically,
//! and keeps the real time.

use crate::world::World;
use rekindle_testkit::node::{AS_SERVICE_USER, Node};
use std::process::Command;

/// The file with a host's offset, which libfaketime reads again once a second.
const OFFSET_FILE: &str = "/etc/faketimerc";
const VARIABLES: &str = "LD_PRELOAD='/usr/$LIB/faketime/libfaketimeMT.so.1' NO_FAKE_STAT=1 \
                         FAKETIME_DONT_FAKE_MONOTONIC=1 FAKETIME_CACHE_DURATION=1";

/// Gives a host a clock that can be stepped.
pub fn install(node: &Node) {
    // libfaketime would share its state by process ID, and the hosts have the same IDs.
    node.run("mount -t tmpfs -o ro tmpfs /dev/shm");
    set_offset(node, 0);
    let output = shell(node, "date").output().unwrap();
    assert!(output.stderr.is_empty(), "clock steps require the package faketime: {output:?}");
}

pub fn set_offset(node: &Node, seconds: i64) {
    node.run(&format!("echo {seconds:+} >{OFFSET_FILE}.new; mv {OFFSET_FILE}.new {OFFSET_FILE}"));
}

/// [`Node::shell`] with the host's clock.
pub fn shell(node: &Node, script: &str) -> Command {
    node.shell(&format!("[ ! -e {OFFSET_FILE} ] || export {VARIABLES}\n{script}"))
}

/// [`World::start_agent`] with the host's clock.
pub fn start_agent(world: &World, host: usize) {
    let start = format!(
        "setsid {AS_SERVICE_USER} rekindle agent >>/var/log/agent 2>&1 & echo $! >/run/agent.pid"
    );
    rekindle_testkit::node::succeed(&mut shell(world.node(host), &start));
}
