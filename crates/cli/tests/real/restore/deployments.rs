//! Tests restores into the data directories and from the settings that deployments have.

use crate::harness::done;
use crate::restore::command::{only, restore_alone};
use crate::restore::directories::{snapshot, stopped};
use rekindle_testkit::Version;
use rekindle_testkit::etcd::{Cluster, Members, Sites};
use std::fs;
use std::io::{Read, Write};
use std::net::TcpStream;
use std::path::Path;

#[test]
fn other_files_stay_in_the_data_directory() {
    let (cluster, (_kept, snapshot)) = (stopped(&[]), snapshot());
    let member = cluster.member(0);
    let name = member.data_dir().join("name");
    fs::write(&name, "node-a").unwrap();
    let told = done(restore_alone(&snapshot, cluster.sites(), &["--yes"]));
    assert!(told.contains("member.before-") && told.contains("kubelet"), "{told}");
    assert_eq!(fs::read_to_string(&name).unwrap(), "node-a");
    member.start();
    assert_eq!(cluster.etcdctl(["get", "/registry/minions/n1", "--print-value-only"]), "here\n");
    member.stop();

    let data_dir = format!("--data-dir={}", member.data_dir().display());
    done(["restore", "--rollback", "--yes", &data_dir]);
    assert_eq!(fs::read_to_string(&name).unwrap(), "node-a");
    member.start();
    assert_eq!(cluster.etcdctl(["get", "old", "--print-value-only"]), "content\n");
}

#[test]
fn a_configuration_file_supplies_the_member() {
    let (sites, (kept, snapshot)) = (Sites::new(Members(1)), snapshot());
    let (site, file) = (only(&sites), kept.path().join("etcd.conf.yml"));
    let (name, data_dir, url) = (site.name(), site.data_dir().display(), site.peer_url());
    let yaml = format!("name: {name}\ndata-dir: {data_dir}\ninitial-advertise-peer-urls: {url}\n");
    fs::write(&file, yaml).unwrap();
    let flags = [format!("--local-etcd={}", file.display()), format!("--data-dir={data_dir}/")];
    done(["restore", snapshot.to_str().unwrap(), &flags[0], &flags[1]]);
    let cluster = Cluster::with(Version::LATEST).on(sites).start();
    assert_eq!(cluster.etcdctl(["get", "/registry/minions/n1", "--print-value-only"]), "here\n");
}

#[test]
fn refuses_v2_keys_in_the_source_and_in_the_target() {
    let cluster = Cluster::with(Version::V3_5).flag("--enable-v2").start();
    let (member, (_kept, snapshot)) = (cluster.member(0), snapshot());
    let plan = |code, source: &Path, sites: &Sites| {
        crate::harness::exits(code, restore_alone(source, sites, &["--dry-run"]));
    };
    member.stop();
    plan(0, snapshot.as_path(), cluster.sites());

    member.start();
    let url = member.client_url();
    let mut stream = TcpStream::connect(url.trim_start_matches("http://")).unwrap();
    stream.write_all(b"PUT /v2/keys/a?value=1 HTTP/1.0\r\nContent-Length: 0\r\n\r\n").unwrap();
    let mut answer = String::new();
    stream.read_to_string(&mut answer).unwrap();
    assert!(answer.contains("201 Created"), "{answer}");
    member.stop();
    let elsewhere = Sites::new(Members(1));
    plan(4, snapshot.as_path(), cluster.sites());
    plan(4, member.data_dir(), &elsewhere);
}
