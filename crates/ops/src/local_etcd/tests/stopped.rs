//! What is known about an etcd after Rekindle has stopped it.

#![cfg(test)]

use super::{Host, Layout, LocalEtcd, Purpose, data_dir, read_on, search};
use crate::runtime::context::PartOf;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

const CONTAINER: &str = "/usr/bin/docker run --env-file=/e example.test/etcd:3";
const PROCESS: &str = "etcd --name h1 --data-dir /d --quota-backend-bytes 9";

/// Stops process 7 for the recovery `r1`.
fn stop(layout: &Layout) -> LocalEtcd {
    let etcd = layout.only();
    etcd.remember_on(&layout.host(), "r1").unwrap();
    std::fs::remove_dir_all(layout.root.path().join("proc/7")).unwrap();
    etcd
}

fn container() -> Layout {
    let mut layout = Layout::new();
    layout.file("/e", "ETCD_NAME=h1\nETCD_DATA_DIR=/d\nETCD_ROOT_PASSWORD=hunter2\n");
    layout.unit("etcd.service", CONTAINER, "");
    layout.process(7, PROCESS, "etcd.service", 1);
    layout.file("/proc/7/environ", "ETCD_ROOT_PASSWORD=hunter2\0ETCDCTL_USER=root:hunter2\0");
    layout
}

#[test]
fn a_record_stands_in_for_the_process() {
    for (unit, argv) in [
        ("etcd.service", CONTAINER),
        ("store.service", "/bin/sh -c etcd $(cat /flags)"),
        ("store.service", PROCESS),
        ("session.scope", ""),
    ] {
        let mut layout = Layout::new();
        if !argv.is_empty() {
            layout.unit(unit, argv, "");
        }
        layout.process(7, PROCESS, unit, 1);
        let running = stop(&layout);
        let selected = read_on(&layout.host(), &running.selector_value().unwrap()).unwrap();
        for stopped in [layout.only(), selected] {
            assert_eq!(stopped.flags_on_host(), running.flags_on_host(), "{argv}");
            assert_eq!(stopped.setting("name"), Ok(Some("h1")));
            assert_eq!(stopped.directory("wal-dir"), Ok(None));
            assert_eq!(stopped.client().endpoints, running.client().endpoints);
            assert_eq!(stopped.supervisor, running.supervisor);
        }
    }
}

#[test]
fn a_record_stands_in_for_a_file_that_exists_only_while_etcd_runs() {
    let mut layout = Layout::new();
    layout.file("/run/etcd/e", "ETCD_NAME=h1\nETCD_DATA_DIR=/d\n");
    layout.unit(
        "etcd.service",
        "/usr/bin/etcd",
        "EnvironmentFiles=/run/etcd/e (ignore_errors=yes)",
    );
    layout.process(7, PROCESS, "etcd.service", 1);
    stop(&layout);
    std::fs::remove_dir_all(layout.root.path().join("run")).unwrap();
    assert_eq!(data_dir(&layout.only()), Path::new("/d"));
}

#[test]
fn a_record_is_private_and_has_no_secrets() {
    let layout = container();
    stop(&layout);
    let path = layout.root.path().join("var/lib/rekindle-stopped/etcd.service.json");
    assert!(!std::fs::read_to_string(&path).unwrap().contains("hunter2"));
    assert_eq!(path.metadata().unwrap().permissions().mode() & 0o077, 0);
}

#[test]
fn a_record_never_overrides_what_can_be_read() {
    let mut layout = container();
    stop(&layout);
    // An edit voids only its own setting, so that a corrected mistake does not end the recovery.
    layout.file("/e", "ETCD_NAME=h1\nETCD_DATA_DIR=/other\nETCD_LOG_LEVEL=warn\n");
    assert_eq!(layout.only().setting("name"), Ok(Some("h1")));
    assert!(layout.only().directory("data-dir").is_err());

    layout.units.clear();
    layout.unit("etcd.service", "/usr/bin/etcd --data-dir /plain", "");
    assert_eq!(data_dir(&layout.only()), Path::new("/plain"));
    assert_eq!(layout.only().setting("name"), Ok(Some("default")));
    assert_eq!(layout.only().setting("quota-backend-bytes"), Ok(None));

    layout.units.clear();
    layout.unit("etcd.service", CONTAINER, "");
    layout.process(8, "etcd --name h2 --data-dir /new", "etcd.service", 1);
    assert_eq!(data_dir(&layout.only()), Path::new("/new"));
}

#[test]
fn a_record_never_overrides_the_configuration_file_of_its_process() {
    let layout = Layout::new();
    layout.file("/c.yml", "name: h1\ndata-dir: /d\n");
    layout.process(7, "etcd --config-file /c.yml", "session.scope", 1);
    stop(&layout);
    assert_eq!(data_dir(&layout.only()), Path::new("/d"));
    layout.file("/c.yml", "name: h1\ndata-dir: /other\n");
    assert!(layout.only().directory("data-dir").is_err());
}

#[test]
fn after_a_restart_a_record_serves_only_its_own_recovery() {
    let layout = container();
    stop(&layout).release_record_on(&layout.host()).unwrap();
    for (part_of, is_known) in [
        (PartOf::Nothing, false),
        (PartOf::Recovery("r2".to_owned()), false),
        (PartOf::Recovery("r1".to_owned()), true),
    ] {
        let host = Host { part_of, ..layout.host() };
        let etcd = search(&host, Purpose::Manage, None).unwrap().unwrap().chosen;
        assert_eq!(etcd.setting("name").is_ok(), is_known, "{:?}", host.part_of);
    }
}
