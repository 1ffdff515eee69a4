//! Memory use of an idle agent, which matters because it runs on control-plane nodes.
//!
//! `cargo xtask bench --only 'many clusters'` measures its CPU use, with a release build.

use crate::agent::harness::{Guarding, Place};
use rekindle_testkit::Version;
use rekindle_testkit::etcd::{Cluster, Members};

/// Limit for the anonymous memory of the agent and its processes, in bytes.
const MEMORY_MAX: u64 = 64 << 20;

#[test]
fn idle_agent_uses_little_memory() {
    let cluster = Cluster::start(Version::LATEST, Members(3));
    let place = Place::new();
    let fields = "  archives:
  - {place: HERE/archive, prune: {}, verify: {}}
  snapshots:
  - {name: daily, schedule: '@daily', to: [HERE/etcd-%Y.db]}
";
    let mut agent = Guarding::start(&place.configure("agent", &cluster, "", fields));
    let address = agent.address();
    agent.wait_for("writing to archive");
    Guarding::wait_for_metric(&address, "rekindle_archive_revision{");
    assert!(agent.memory() <= MEMORY_MAX, "{}", agent.memory());
    agent.stop();
}
