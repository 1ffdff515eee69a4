//! Restores for an etcd that has its own user.

use crate::harness::{done, rekindle};
use crate::restore::command::restore_alone;
use crate::restore::directories::{check_is_restored, snapshot, stopped};
use crate::restore::listing::listing;
use std::fs::{self, Permissions};
use std::os::unix::fs::{PermissionsExt, chown};
use std::process::Command;

const FLAGS: [&str; 2] = ["--bump-revision=0", "--yes"];

#[test]
fn needs_root_new_files_get_the_owner_of_etcds_files() {
    rekindle_testkit::require_root();
    let cluster = stopped(&[]);
    let data_dir = cluster.member(0).data_dir();
    let member = data_dir.join("member");
    fs::set_permissions(data_dir, Permissions::from_mode(0o777)).unwrap();
    for entry in listing(&member) {
        chown(member.join(entry.path), Some(12_345), Some(23_456)).unwrap();
    }
    let (top, owner) = (listing(data_dir).remove(0), listing(&member)[0].owner);
    let (_kept, snapshot) = snapshot();
    done(restore_alone(&snapshot, cluster.sites(), &FLAGS));
    let restored = listing(data_dir);
    assert_eq!((restored[0].owner, restored[0].mode), (top.owner, top.mode));
    assert!(restored[1..].iter().all(|entry| entry.owner == owner), "{restored:?}");
    check_is_restored(&cluster);
}

#[test]
fn a_user_restores_into_an_empty_directory_with_a_read_only_parent() {
    let cluster = stopped(&[]);
    let data_dir = cluster.member(0).data_dir();
    fs::remove_dir_all(data_dir.join("member")).unwrap();
    let (_kept, snapshot) = snapshot();
    let restore = rekindle(restore_alone(&snapshot, cluster.sites(), &FLAGS));
    // In this namespace, the process owns the test's files but has no privileges.
    let mut unprivileged = Command::new("unshare");
    unprivileged.args(["--map-user=1001", "--map-group=1001"]);
    unprivileged.arg(restore.get_program()).args(restore.get_args());
    unprivileged.envs(restore.get_envs().filter_map(|(name, value)| Some((name, value?))));
    let set_mode =
        |mode| fs::set_permissions(data_dir.parent().unwrap(), Permissions::from_mode(mode));
    set_mode(0o555).unwrap();
    let output = unprivileged.output().unwrap();
    set_mode(0o700).unwrap();
    assert!(output.status.success(), "{output:?}");
    check_is_restored(&cluster);
}
