//! A host without a running etcd, for the tests of the workflows.

use crate::member::MemberOptions;
use rekindle_ops::runtime::options::ConnectOptions;
use rekindle_testkit::HeldPort;
use std::path::{Path, PathBuf};
use std::time::Duration;
use tempfile::TempDir;

/// The host of the member `m0`. Its client and peer ports refuse connections.
pub(super) struct TestHost {
    directory: TempDir,
    client_port: HeldPort,
    peer_port: HeldPort,
}

impl TestHost {
    pub(super) fn new() -> Self {
        let directory = tempfile::tempdir().unwrap();
        Self { directory, client_port: HeldPort::new(), peer_port: HeldPort::new() }
    }

    /// A path in the host's temporary directory.
    pub(super) fn path(&self, name: &str) -> PathBuf {
        self.directory.path().join(name)
    }

    pub(super) fn peer_url(&self) -> String {
        format!("http://127.0.0.1:{}", self.peer_port.number())
    }

    /// The member. Its data directory is `data`, and its commands create `started` and `stopped`.
    pub(super) fn member(&self) -> MemberOptions {
        let touch = |name| Some(format!("touch '{}'", self.path(name).display()));
        MemberOptions {
            name: Some("m0".to_owned()),
            data_dir: Some(self.path("data")),
            initial_advertise_peer_urls: Some(self.peer_url()),
            start_command: touch("started"),
            stop_command: touch("stopped"),
            ..MemberOptions::default()
        }
    }

    pub(super) fn connect(&self) -> ConnectOptions {
        ConnectOptions {
            endpoints: Some(format!("http://127.0.0.1:{}", self.client_port.number())),
            dial_timeout: Some(Duration::from_millis(200)),
            command_timeout: Some(Duration::from_millis(200)),
            ..ConnectOptions::default()
        }
    }

    /// Whether the host's directory is still empty, so that no command ran and no data was written.
    pub(super) fn is_untouched(&self) -> bool {
        self.directory.path().read_dir().unwrap().next().is_none()
    }
}

/// A file that version 0.1 stored.
pub(super) fn released(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../cli/tests/golden/474910f").join(name)
}
