//! The flags that a restore always needs.

use rekindle_testkit::etcd::{Site, Sites};
use std::path::{Path, PathBuf};

/// The default revision bump of a first restore.
pub const BUMP: i64 = 1_000_000_000;
/// Declines the bump, for a test that compares a HashKV or old revisions with those of the source.
pub const KEEP_REVISION: &str = "--bump-revision=0";

/// The arguments of `restore SOURCE` for one member, using the flags that etcd starts it with.
pub fn restore(source: &Path, sites: &Sites, site: &Site) -> Vec<String> {
    let mut args = vec!["restore".to_owned(), source.display().to_string()];
    args.extend(identity(sites, site));
    args.push(format!("--data-dir={}", site.data_dir().display()));
    args
}

/// The flags that identify a member: its name, its cluster and its peer URL.
pub fn identity(sites: &Sites, site: &Site) -> [String; 3] {
    [
        format!("--name={}", site.name()),
        format!("--initial-cluster={}", sites.initial_cluster()),
        format!("--initial-advertise-peer-urls={}", site.peer_url()),
    ]
}

/// The arguments of `restore SOURCE` for a single-member cluster, followed by `more`.
pub fn restore_alone(source: &Path, sites: &Sites, more: &[&str]) -> Vec<String> {
    let mut args = restore(source, sites, only(sites));
    args.extend(more.iter().map(ToString::to_string));
    args
}

/// The only site of a single-member cluster.
pub fn only(sites: &Sites) -> &Site {
    assert_eq!(sites.len(), 1, "a cluster of one");
    sites.iter().next().unwrap()
}

/// The path of the db file in a data directory.
pub fn database(data_dir: &Path) -> PathBuf {
    data_dir.join("member/snap/db")
}
