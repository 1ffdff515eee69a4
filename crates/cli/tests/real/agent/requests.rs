//! Requests for a backup work on every agent of a cluster, and name the backup that they wrote.

use crate::agent::harness::{Guarding, Place};
use crate::agent::snapshots::{TOKEN, run_request};
use crate::harness::{done, endpoints, failed, rekindle, told};
use rekindle_archive::format::header::Moment;
use rekindle_archive::{Archive, BaseRequest, SnapshotOrigin, Store, WriteProgress, prepare_base};
use rekindle_datadir::FileSource;
use rekindle_etcd::{Backend, ClusterId, MemberId};
use rekindle_testkit::Version;
use rekindle_testkit::etcd::{Cluster, Members};
use serde_json::Value;
use std::fs;
use std::io::{Read, Write};
use std::net::TcpStream;
use std::path::Path;
use std::sync::atomic::{AtomicBool, AtomicU64};

const CAPTURE: &str = "  archives: [{url: HERE/archive}]\n  capture: {flushInterval: 1s}\n";

fn backup_now<'a>(config: &'a Path, flags: &[&'a str]) -> Vec<&'a str> {
    [&["agent", "backup-now", "--config", config.to_str().unwrap()], flags].concat()
}

/// The value of `key` at a restore point such as `archive@latest`.
fn value_at(place: &Place, point: &str) -> String {
    done(["get", &place.path(point), "key"]).trim().to_owned()
}

fn base_count(place: &Place) -> usize {
    let listed = done(["archive", "list", &place.path("archive"), "-w=json"]);
    serde_json::from_str::<Value>(&listed).unwrap()["restorePoints"].as_array().unwrap().len()
}

/// Adds a base backup of another cluster, as from a host whose clock is an hour ahead.
fn save_with_clock_ahead(cluster: &Cluster, place: &Place) {
    let file = place.path("snapshot.db");
    done(["save", &file, "--endpoints", &endpoints(cluster)]);
    let archive = Archive::open(Store::directory(place.path("archive").as_ref()).unwrap()).unwrap();
    let now = || Moment(jiff::Timestamp::now().as_millisecond() + 3_600_000);
    let origin = SnapshotOrigin {
        cluster: ClusterId(1),
        member: MemberId(1),
        etcd_version: "3.6.0".to_owned(),
        state_at: now(),
        is_linearizable: true,
    };
    let progress = WriteProgress { bytes_done: &AtomicU64::new(0), stop: &AtomicBool::new(false) };
    let request = BaseRequest::new(&archive, &origin, &now, progress);
    let backend = Backend::open(FileSource::open(file.as_ref()).unwrap()).unwrap();
    prepare_base(&request, &backend).unwrap().publish(now()).unwrap();
}

/// Sends a POST request, and returns the status code.
fn post(address: &str, path: &str) -> String {
    let (mut stream, mut reply) = (TcpStream::connect(address).unwrap(), String::new());
    write!(
        stream,
        "POST {path} HTTP/1.1\r\nHost: localhost\r\nAuthorization: Bearer {TOKEN}\r\n\
         Content-Length: 0\r\nConnection: close\r\n\r\n"
    )
    .unwrap();
    stream.read_to_string(&mut reply).unwrap();
    reply.split(' ').nth(1).unwrap().to_owned()
}

#[test]
fn a_standby_serves_every_request_for_a_backup() {
    let (cluster, place) = (Cluster::start(Version::LATEST, Members(1)), Place::new());
    let mut writer = Guarding::start(&place.configure("writer", &cluster, "", CAPTURE));
    writer.wait_for("saved base backup");
    let users =
        format!("http: {{access: [{{name: a, token: {TOKEN}, roles: [view, operate]}}]}}\n");
    let fields = CAPTURE.replace("HERE/archive", "HERE/archive, verify: {}");
    let config = place.configure("standby", &cluster, &users, &fields);
    let mut standby = Guarding::start(&config);
    let address = standby.address();
    standby.wait_for("standing by");

    cluster.etcdctl(["put", "key", "command"]);
    done(backup_now(&config, &["--name=before-upgrade", "--keep-for=90d"]));
    standby.wait_for("base: job succeeded");
    cluster.etcdctl(["put", "key", "api"]);
    let runs = run_request(&address, "one", "base,verify-main&name=from-api");
    assert!(runs.len() == 2 && runs.iter().all(|run| run["outcome"] == "done"), "{runs:#?}");
    standby.wait_for("base: job succeeded");
    let no_backup = "/api/v1/clusters/prod/requests?id=two&jobs=verify-main&name=nothing";
    assert_eq!(post(&address, no_backup), "400");

    let before = base_count(&place);
    done(backup_now(&config, &["--wait"]));
    standby.wait_for("base: job succeeded");
    done(backup_now(&config, &[]));
    standby.wait_for("base: job succeeded");
    for (path, status) in [("/clusters/prod/runs", "303"), ("/api/v1/clusters/prod/runs", "202")] {
        // The agent logs a run before it accepts the next one. This request ends after both.
        run_request(&address, status, "base");
        standby.wait_for("base: job succeeded");
        assert_eq!(post(&address, &format!("{path}?job=base")), status);
        standby.wait_for("base: job succeeded");
    }
    assert_eq!(base_count(&place), before + 6);
    assert_eq!(value_at(&place, "archive@before-upgrade"), "command");
    assert_eq!(value_at(&place, "archive@from-api"), "api");

    // The writer continues its change log.
    cluster.etcdctl(["put", "key", "last"]);
    writer.stop();
    assert_eq!(value_at(&place, "archive@latest"), "last");
    done(["archive", "verify", &place.path("archive"), "--level=proven"]);
}

#[test]
fn an_agent_that_writes_only_one_archive_backs_up_to_both() {
    let (cluster, place) = (Cluster::start(Version::LATEST, Members(1)), Place::new());
    done(["archive", "init", &place.path("near"), "--unencrypted"]);
    let mut writer = Guarding::start(&place.configure("writer", &cluster, "", CAPTURE));
    writer.wait_for("saved base backup");
    let fields = CAPTURE.replace("}]", "}, {name: near, url: HERE/near}]");
    let config = place.configure("mixed", &cluster, "", &fields);
    let mut mixed = Guarding::start(&config);
    mixed.wait_for_all(&["standing by", "saved base backup"]);

    cluster.etcdctl(["put", "key", "both"]);
    done(backup_now(&config, &["--name=both"]));
    for point in ["archive@both", "near@both"] {
        assert_eq!(value_at(&place, point), "both");
    }

    // A missing archive is a failure, and nothing is written in its place.
    writer.stop();
    mixed.stop();
    fs::rename(place.path("archive"), place.path("elsewhere")).unwrap();
    let mut mixed = Guarding::start(&config);
    mixed.wait_for("writing to archive");
    let output = rekindle(backup_now(&config, &["--name=partial"])).output().unwrap();
    assert!(!output.status.success(), "{}", told(&output));
    assert!(!fs::exists(place.path("archive")).unwrap());
}

#[test]
fn the_name_goes_to_the_backup_that_the_job_wrote() {
    for fields in [CAPTURE, "  archives: [{url: HERE/archive}]\n  capture: {enabled: false}\n"] {
        let (cluster, place) = (Cluster::start(Version::LATEST, Members(1)), Place::new());
        let config = place.configure("agent", &cluster, "", fields);
        let mut agent = Guarding::start(&config);
        agent.wait_for(if fields == CAPTURE { "saved base backup" } else { "metrics are at" });
        save_with_clock_ahead(&cluster, &place);
        cluster.etcdctl(["put", "key", "own"]);
        done(backup_now(&config, &["--name=mine"]));
        assert_eq!(value_at(&place, "archive@mine"), "own");
    }
}

#[test]
fn a_backup_without_its_name_is_a_failure() {
    let (cluster, place) = (Cluster::start(Version::LATEST, Members(1)), Place::new());
    let fields = "  archives: [{url: HERE/archive}]\n  capture: {enabled: false}\n";
    let config = place.configure("agent", &cluster, "", fields);
    let mut agent = Guarding::start(&config);
    agent.address();
    let outcomes = || Vec::from_iter(place.records().iter().map(|run| run["outcome"].clone()));
    done(backup_now(&config, &["--name=used"]));

    // A name that is in use is refused before the job runs.
    let refusal = failed(1, backup_now(&config, &["--name=used"]));
    assert_eq!((outcomes(), base_count(&place)), (vec!["done".into()], 1));
    done(refusal.split('`').nth(1).unwrap().split(' ').skip(1));
    done(backup_now(&config, &["--name=used"]));

    fs::write(place.path("archive/names/corrupt.json"), "{").unwrap();
    let failure = failed(1, backup_now(&config, &["--name=corrupt"]));
    assert!(failure.contains("could not be named"), "{failure}");
    assert_eq!(outcomes().iter().filter(|outcome| *outcome == "failed").count(), 1);
}
