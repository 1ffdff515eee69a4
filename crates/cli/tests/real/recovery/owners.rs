//! A recovery for an etcd that has its own user.

use crate::harness::done;
use crate::recovery::scene::Scene;
use std::fs::{self, Permissions};
use std::os::unix::fs::{MetadataExt, PermissionsExt, chown};

#[test]
fn needs_root_recovered_files_get_the_owner_of_etcds_files() {
    rekindle_testkit::require_root();
    let scene = Scene::new(1);
    scene.fill(0, 3);
    scene.save();
    let host = scene.hosts.host(0);
    host.end();
    fs::set_permissions(&host.data_dir, Permissions::from_mode(0o777)).unwrap();
    let paths = ["member", "member/wal", "member/snap/db"].map(|path| host.data_dir.join(path));
    for path in &paths {
        chown(path, Some(12_345), None).unwrap();
    }
    let owners = || paths.each_ref().map(|path| path.metadata().unwrap().uid());
    let before = owners();
    done(scene.recover(&[&scene.path("archive"), "--from=backup", "--resume=r1"]));
    assert!(host.data_dir.with_added_extension("fenced-r1").is_dir());
    assert_eq!(owners(), before);
    scene.has(3);
}
