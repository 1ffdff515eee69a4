//! Data directories that are mount points, and cannot be renamed.

use crate::harness::{protocol, rekindle};
use crate::restore::command::restore_alone;
use crate::restore::directories::{check_is_restored, check_is_the_old_one, snapshot, stopped};
use crate::restore::listing::{aside, listing, names};
use rekindle_testkit::Version;
use rekindle_testkit::etcd::{Hosts, Members};
use std::path::Path;
use std::process::{Command, Output};

/// Runs `rekindle` in a mount namespace in which `directories` are mount points, as on a host with
/// dedicated disks for etcd. Outside the namespace, they are ordinary directories.
fn with_mounts(directories: &[&Path], args: impl IntoIterator<Item = String>) -> Output {
    let command = rekindle(args);
    let script =
        "while [ \"$1\" != -- ]; do mount --bind \"$1\" \"$1\"; shift; done; shift; \"$@\"";
    let mut unshare = Command::new("unshare");
    unshare.args(["--map-root-user", "--mount", "sh", "-ec", script, "sh"]).args(directories);
    unshare.arg("--").arg(command.get_program()).args(command.get_args()).output().unwrap()
}

#[track_caller]
fn check_done(output: &Output) {
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
}

#[test]
fn mount_point_contents_are_replaced_and_rolled_back() {
    let logs = tempfile::tempdir().unwrap();
    let wal_dir = logs.path().join("wal");
    let wal_flag = format!("--wal-dir={}", wal_dir.display());
    let cluster = stopped(std::slice::from_ref(&wal_flag));
    let data_dir = cluster.member(0).data_dir().to_owned();
    let mounts = [data_dir.as_path(), wal_dir.as_path()];
    let (_kept, snapshot) = snapshot();

    let flags = ["--bump-revision=0", "--yes", &wal_flag];
    let output = with_mounts(&mounts, restore_alone(&snapshot, cluster.sites(), &flags));
    check_done(&output);
    // Nothing is moved next to a mount point, because its parent may be on another file system.
    assert!(aside(&data_dir, "before").is_empty() && aside(&wal_dir, "before").is_empty());
    let members = names(&data_dir);
    assert!(members.len() == 2 && members[1].starts_with("member.before-"), "{members:?}");
    check_is_restored(&cluster);

    let data_dir_flag = format!("--data-dir={}", data_dir.display());
    let back = ["restore", "--rollback", "--yes", &data_dir_flag, &wal_flag];
    check_done(&with_mounts(&mounts, back.map(str::to_owned)));
    let members = names(&data_dir);
    assert!(members.len() == 2 && members[1].starts_with("member.undone-"), "{members:?}");
    check_is_the_old_one(&cluster);
}

/// `recover` and `replace` move the data aside with the same step, which must fail before it stops etcd.
#[test]
fn a_member_with_a_mount_point_below_its_data_directory_is_not_fenced() {
    let hosts = Hosts::start(Version::LATEST, Members(1), false);
    let host = hosts.host(0);
    let on_host = |step: &str| {
        let words = [
            "on-host".to_owned(),
            format!("--endpoints={}", host.client_url),
            format!("--name={}", host.name),
            format!("--data-dir={}", host.data_dir.display()),
            format!("--initial-advertise-peer-urls={}", host.peer_url),
            format!("--start-command={}", host.start),
            format!("--stop-command={}", host.stop),
            step.to_owned(),
            protocol(),
            "--id=r1".to_owned(),
        ];
        with_mounts(&[&host.data_dir.join("member/wal")], words)
    };
    let report: serde_json::Value = serde_json::from_slice(&on_host("look").stdout).unwrap();
    let obstacle = &report["obstacles"][0];
    assert!(obstacle["isBlocking"] == true && obstacle["isOnlyForMoves"] == true, "{report}");
    let refused = on_host("fence");
    assert_eq!(refused.status.code(), Some(4), "{refused:?}");
    hosts.put("alive", "1");
}

/// A mount would follow the renamed directory, and the next boot would put the old data back.
#[test]
fn a_mount_point_below_the_data_directory_is_refused() {
    let cluster = stopped(&[]);
    let (_kept, snapshot) = snapshot();
    let before = listing(cluster.sites().dir());
    for below in ["member", "member/wal"] {
        let mount = cluster.member(0).data_dir().join(below);
        let output = with_mounts(&[&mount], restore_alone(&snapshot, cluster.sites(), &["--yes"]));
        assert_eq!(output.status.code(), Some(4), "{output:?}");
        assert_eq!(listing(cluster.sites().dir()), before);
    }
    check_is_the_old_one(&cluster);
}
