//! Entry point of the container that finds a node's etcd for the agent in the same pod.
//!
//! Only this container sees the node's files. It opens no connection, and passes on nothing but
//! etcd's settings and one client certificate.

use crate::logging::{self, LogFormat, Mode};
use rekindle_agent::log::{Level, LogLine};
use rekindle_operator::nodes::{EXPORT_DIR, HOST_PATHS_FIELD, HOST_ROOT};
use rekindle_ops::local_etcd;
use rekindle_ops::runtime::error::Failure;
use signal_hook::consts::SIGTERM;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

/// Interval between searches, which pick up renewed certificates and changed settings.
const SEARCH_INTERVAL: Duration = Duration::from_secs(5);

pub(super) fn run() -> Result<(), Failure> {
    logging::set_mode(Mode::Service(LogFormat::Text));
    // As process 1 of the container, this process would otherwise ignore the signal.
    _ = signal_hook::flag::register_conditional_shutdown(
        SIGTERM,
        0,
        Arc::new(AtomicBool::new(true)),
    );
    let advice = format!(
        "list the directories with etcd's settings and certificates in {HOST_PATHS_FIELD}, \
         or select other nodes with spec.nodeSelector"
    );
    let mut previous = String::new();
    loop {
        let text = local_etcd::export(Path::new(HOST_ROOT), Path::new(EXPORT_DIR), &advice)?;
        if text != previous {
            previous.clone_from(&text);
            logging::log(LogLine { level: Level::Info, cluster: None, job: None, text });
        }
        std::thread::sleep(SEARCH_INTERVAL);
    }
}
