//! Tests of `rekindle doctor`. Each problem is created for real, and a healthy cluster with
//! backups has no findings.

use crate::harness::{BINARY, done, rekindle, told};
use crate::recovery::harness::{member, pasted};
use rekindle_archive::format::witness::WitnessBody;
use rekindle_archive::{Archive, MemberHash, Store};
use rekindle_etcd::MemberId;
use rekindle_testkit::Version;
use rekindle_testkit::certs::{Ca, CertFiles, Leaf};
use rekindle_testkit::content::program;
use rekindle_testkit::etcd::{Cluster, Host, Hosts, Members, Site};
use serde_json::Value;
use std::fs;
use std::os::unix::fs::{FileExt, PermissionsExt};
use std::path::Path;
use std::process::Command;

/// `doctor` with JSON output. Its `PATH` has no ssh, so it contacts no host.
fn doctor_command() -> Command {
    let mut command = rekindle(["doctor", "-w=json", "--timeout=3s"]);
    command.env("PATH", "/nonexistent");
    command
}

/// Runs `doctor`, and returns its exit code and the names of its findings.
#[track_caller]
fn doctor(words: &[String]) -> (i32, Vec<String>) {
    let output = doctor_command().args(words).output().unwrap();
    let found: Value =
        serde_json::from_slice(&output.stdout).unwrap_or_else(|_| panic!("{}", told(&output)));
    let found = found["findings"].as_array().unwrap().iter();
    let names = found.map(|it| it["name"].as_str().unwrap().to_owned());
    // Disk latency depends on the machine's other load, and no host is reachable without ssh.
    let names = names.filter(|name| name != "SlowDisk" && name != "HostUnreachable").collect();
    (output.status.code().unwrap(), names)
}

fn words(endpoints: &str, name: &str, data_dir: &Path, peer_url: &str) -> Vec<String> {
    let data_dir = data_dir.display();
    vec![
        format!("--endpoints={endpoints}"),
        format!("--name={name}"),
        format!("--data-dir={data_dir}"),
        format!("--initial-advertise-peer-urls={peer_url}"),
    ]
}

#[track_caller]
fn finds(words: &[String], name: &str) {
    let (_, found) = doctor(words);
    assert!(found.iter().any(|it| it == name), "{name} is not in {found:?}");
}

/// Runs the first command in a finding's advice as printed, plus `more`, and expects the finding
/// to be gone.
#[track_caller]
fn advice_clears(words: &[String], name: &str, more: &str) {
    let output = doctor_command().args(words).output().unwrap();
    let report: Value = serde_json::from_slice(&output.stdout).unwrap();
    let finding = report["findings"].as_array().unwrap().iter().find(|it| it["name"] == name);
    let remedy = finding.unwrap_or_else(|| panic!("{name}: {report}"))["remedy"].as_str().unwrap();
    let line = remedy.split('`').nth(1).unwrap();
    done(pasted(&format!("{line} {more}"), tempfile::tempdir().unwrap().path()));
    assert!(!doctor(words).1.iter().any(|it| it == name), "{name} remains after {line}");
}

#[test]
fn a_program_can_run_a_suggestion() {
    let hosts = Hosts::start(Version::LATEST, Members(3), false);
    let host = hosts.host(1);
    let own = member(&hosts, host);
    host.end();
    fs::remove_dir_all(host.data_dir.join("member")).unwrap();
    let output = doctor_command().args(&own).output().unwrap();
    let report: Value = serde_json::from_slice(&output.stdout).unwrap();
    let mut findings = report["findings"].as_array().unwrap().iter();
    let lost = findings.find(|finding| finding["kind"] == "NoData");
    let replace = &lost.unwrap_or_else(|| panic!("{report}"))["suggestions"][0];
    assert!(replace["host"].is_null() && replace["argv"][1] == "replace", "{replace}");
    let argv = replace["argv"].as_array().unwrap().iter().map(|word| word.as_str().unwrap());
    let scratch = tempfile::tempdir().unwrap();
    done(pasted(r#"exec "$0" "$@""#, scratch.path()).args(argv).arg("--yes"));
    assert!(!doctor(&own).1.iter().any(|name| name == "NoData" || name == "Down"));
}

/// Replaces the certificate file while etcd is running.
fn lay(files: &CertFiles, other: &CertFiles) {
    fs::copy(&other.cert, &files.cert).unwrap();
}

#[test]
fn reports_each_certificate_problem() {
    let (ca, other) = (Ca::new("etcd-ca"), Ca::new("other-ca"));
    let server = ca.issue("server", &Leaf::server());
    fs::set_permissions(&server.key, fs::Permissions::from_mode(0o600)).unwrap();
    let setup = Cluster::with(Version::LATEST).mutual_tls(&ca, &server);
    let cluster = setup.flag(format!("--trusted-ca-file={}", ca.path().display())).start();
    let member = cluster.member(0);
    let mut words = words(member.client_url(), member.name(), member.data_dir(), member.peer_url());
    let client = ca.issue("doctor", &Leaf::client("doctor"));
    words.push(format!("--cacert={}", ca.path().display()));
    words.push(format!("--cert={}", client.cert.display()));
    words.push(format!("--key={}", client.key.display()));
    let expected = ["Certificate", "NoKnownBackup"].map(str::to_owned).to_vec();
    assert_eq!(doctor(&words), (10, expected), "it is good for a day only");
    for (name, ca, leaf) in [
        ("Expired", &ca, Leaf::server().expired()),
        ("NotYetValid", &ca, Leaf::server().not_yet_valid()),
        ("HostName", &ca, Leaf::server().named("elsewhere.example")),
        ("KeyUsage", &ca, Leaf::server().for_clients_alone()),
        ("Authority", &other, Leaf::server()),
    ] {
        lay(&server, &ca.issue(&name.to_lowercase(), &leaf));
        finds(&words, name);
    }
    fs::write(&server.cert, "nothing").unwrap();
    finds(&words, "NoCertificate");
    fs::set_permissions(&server.key, fs::Permissions::from_mode(0o644)).unwrap();
    advice_clears(&words, "KeyReadable", "");
}

#[track_caller]
fn damaged_remedy(words: &[String]) -> String {
    let output = doctor_command().args(words).output().unwrap();
    let report: Value = serde_json::from_slice(&output.stdout).unwrap();
    assert_eq!(report["findings"][0]["name"], "Damaged", "{report}");
    report["findings"][0]["remedy"].as_str().unwrap().to_owned()
}

#[test]
fn advises_one_command_for_a_corrupt_single_member() {
    let hosts = Hosts::start(Version::LATEST, Members(1), false);
    hosts.etcdctl(&["put", "/a", "1"]);
    let scratch = tempfile::tempdir().unwrap();
    let host = hosts.host(0);
    let path = host.data_dir.display().to_string();
    // The name and the peer URL come from the data.
    let mut words = member(&hosts, host);
    words.retain(|word| !word.starts_with("--name") && !word.starts_with("--initial"));
    let stop = || {
        // A snapshot makes etcd commit its database.
        hosts.etcdctl(&["snapshot", "save", scratch.path().join("s.db").to_str().unwrap()]);
        host.end();
    };
    let follow_advice = || {
        let remedy = damaged_remedy(&words);
        let line = remedy.split('`').nth(1).unwrap();
        assert!(line.starts_with("rekindle recover --all-members "), "{remedy}");
        let mut command = pasted(&format!("{line} --yes --accept-loss"), scratch.path());
        done(command.env("HOME", scratch.path()));
        assert_eq!(hosts.etcdctl_json(&["get", "/a"])["count"], 1);
    };
    stop();
    fs::remove_dir_all(host.data_dir.join("member/wal")).unwrap();
    follow_advice();

    // The WAL is valid, but ends before the database.
    let wal = host.data_dir.join("member/wal");
    let older = scratch.path().join("wal");
    stop();
    done(pasted(&format!("cp -a {} wal", wal.display()), scratch.path()));
    host.begin();
    hosts.wait_until_they_serve();
    hosts.etcdctl(&["put", "/b", "1"]);
    stop();
    done(pasted(&format!("rm -r {0}; mv {1} {0}", wal.display(), older.display()), scratch.path()));
    follow_advice();

    stop();
    let database = fs::File::options().write(true).open(host.data_dir.join("member/snap/db"));
    database.unwrap().write_all_at(&[0; 8192], 0).unwrap();
    let status = told(&rekindle(["status", &path]).output().unwrap());
    assert!(status.contains(&format!("`rekindle salvage {path} --output ")), "{status}");
    follow_advice();
}

#[test]
fn reports_each_host_problem() {
    let hosts = Hosts::start(Version::LATEST, Members(3), false);
    hosts.etcdctl(&["put", "/a", "1"]);
    let host = hosts.host(1);
    let own = words(&hosts.endpoints(), &host.name, &host.data_dir, &host.peer_url);
    assert_eq!(doctor(&own), (0, vec!["NoKnownBackup".to_owned()]));
    let mut other = own.clone();
    other[3] = "--initial-advertise-peer-urls=http://127.0.0.1:1".to_owned();
    finds(&other, "Flags");
    fs::set_permissions(&host.data_dir, fs::Permissions::from_mode(0o755)).unwrap();
    advice_clears(&own, "DataReadable", "");
    hosts.take_down(1, Host::end);
    finds(&own, "Down");
    // Corrupt the start of every page after the meta pages. Which of them are in use varies.
    let database = host.data_dir.join("member/snap/db");
    let good = fs::read(&database).unwrap();
    let file = fs::File::options().write(true).open(&database).unwrap();
    for page in 2..good.len() as u64 / 4096 {
        file.write_all_at(&[0xff; 64], page * 4096).unwrap();
    }
    finds(&own, "Damaged");
    // The other members are found through the data directory, without any other setting.
    let alone = [format!("--endpoints={}", host.client_url), own[2].clone()];
    assert!(damaged_remedy(&alone).starts_with("run `rekindle replace "));
    fs::write(&database, good).unwrap();
    hosts.etcdctl(&["member", "remove", &hosts.member_id(1)]);
    finds(&own, "Removed");
    // The endpoint belongs to another cluster.
    let foreign = Hosts::start(Version::LATEST, Members(1), false);
    let (single, data) = (foreign.host(0), &host.data_dir);
    finds(&words(&single.client_url, "m1", data, &host.peer_url), "OtherCluster");
    let unfinished = data.with_file_name("data.restore.json");
    fs::write(&unfinished, "{}").unwrap();
    finds(&own, "Unfinished");
    fs::remove_file(unfinished).unwrap();
    fs::rename(data, data.with_extension("aside")).unwrap();
    fs::write(
        data,
        "This file keeps etcd from starting: rekindle has fenced its data directory.\nFence: r1\n",
    )
    .unwrap();
    finds(&own, "Fenced");
}

#[test]
fn warns_on_a_host_without_a_backup() {
    let hosts = Hosts::start(Version::LATEST, Members(1), false);
    let directory = tempfile::tempdir().unwrap();
    let path = |name: &str| directory.path().join(name).display().to_string();
    let output = rekindle(["doctor", "--endpoints", &hosts.endpoints()]).output().unwrap();
    let report = told(&output);
    assert!(output.status.success() && !report.contains("No problems"), "{report}");
    let init = report.split('`').find(|part| part.starts_with("rekindle init")).unwrap();
    let (config, state) = (path("config.yaml"), path("state"));
    let init = init.replace("ARCHIVE", &path("archive"));
    let own = format!("--yes --listen=off --write-config={config} --state-dir={state}");
    done(pasted(&format!("{init} {own}"), directory.path()));
    let own = [format!("--config={config}")];
    assert!(!doctor(&own).1.contains(&"NoKnownBackup".to_owned()));

    let (endpoints, file) = (hosts.endpoints(), path("s.db"));
    let text = format!(
        "stateDir: {state}\nclusters:\n- name: a\n  endpoints: [{endpoints}]\n  \
         snapshots: [{{name: s, schedule: '@daily', destinations: [{file}]}}]\n"
    );
    fs::write(&config, text).unwrap();
    assert_eq!(doctor(&own), (0, ["OneDestination", "NoKnownBackup"].map(str::to_owned).to_vec()));
}

#[test]
fn reports_backup_problems() {
    let hosts = Hosts::start(Version::LATEST, Members(1), false);
    let directory = tempfile::tempdir().unwrap();
    let path = |name: &str| directory.path().join(name).display().to_string();
    let (config, archive) = (path("my agent.yaml"), path("my $(backups)"));
    let text = format!(
        "state: {}\nclusters:\n- name: prod\n  endpoints: [{}]\n  archives: [{{place: {}}}]\n",
        path("state"),
        hosts.endpoints(),
        archive
    );
    fs::write(&config, &text).unwrap();
    let own = [format!("--config={config}")];
    finds(&own, "ArchiveAway");
    done(rekindle(["archive", "init", &archive, "--unencrypted"]));
    for number in 0..5 {
        hosts.etcdctl(&["put", "/a", &number.to_string()]);
    }
    advice_clears(&own, "NoBackup", "");
    let (code, found) = doctor(&own);
    assert_eq!((code, found), (0, vec!["OneDestination".to_owned()]));
    fs::write(&config, text.replace("}]", ", verify: {}}]")).unwrap();
    advice_clears(&own, "Unproven", "");
    // etcd restarts on an empty directory unnoticed.
    let host = hosts.host(0);
    host.lose();
    host.begin_new();
    hosts.wait_until_they_serve();
    finds(&own, "WentBack");
}

/// A static pod manifest with the flags of the host's etcd.
fn load_manifest(host: &Host, image: &str) -> String {
    let flags = [
        format!("--name={}", host.name),
        format!("--data-dir={}", host.data_dir.display()),
        format!("--initial-advertise-peer-urls={}", host.peer_url),
        format!("--advertise-client-urls={}", host.client_url),
        format!("--listen-client-urls={}", host.client_url),
        "--quota-backend-bytes=2147483648".to_owned(),
    ];
    let flags: String = flags.iter().map(|flag| format!("    - {flag}\n")).collect();
    format!(
        "kind: Pod\nspec:\n  containers:\n  - name: etcd\n    image: {image}\n    command:\n    - etcd\n{flags}"
    )
}

#[test]
fn reports_each_static_pod_problem() {
    let hosts = Hosts::start(Version::LATEST, Members(1), false);
    hosts.etcdctl(&["put", "/a", "1"]);
    let host = hosts.host(0);
    let directory = tempfile::tempdir().unwrap();
    let (manifests, held) =
        (directory.path().join("manifests"), directory.path().join("rekindle-held"));
    fs::create_dir(&manifests).unwrap();
    fs::create_dir(&held).unwrap();
    let path = manifests.join("etcd.yaml");
    fs::write(&path, load_manifest(host, "registry.k8s.io/etcd:3.7.3-0")).unwrap();
    let own = [format!("--from-manifest={}", path.display())];
    assert_eq!(doctor(&own), (0, vec!["NoKnownBackup".to_owned()]));
    let reader = held.join("kube-apiserver.yaml");
    fs::write(&reader, "kind: Pod\n").unwrap();
    finds(&own, "Held");
    fs::remove_file(reader).unwrap();
    host.end();
    // The image was downgraded to an older release.
    fs::write(&path, load_manifest(host, "registry.k8s.io/etcd:3.5.9-0")).unwrap();
    finds(&own, "NewerData");
    fs::write(&path, load_manifest(host, "registry.k8s.io/etcd:3.7.3-0")).unwrap();
    host.begin();
    hosts.wait_until_they_serve();
    fs::remove_dir_all(host.data_dir.join("member")).unwrap();
    finds(&own, "FilesGone");
}

#[test]
fn reports_fragmented_database() {
    let hosts = Hosts::start(Version::LATEST, Members(1), false);
    let own = [format!("--endpoints={}", hosts.endpoints())];
    let value = "v".repeat(1_000_000);
    for _ in 0..120 {
        hosts.put("/a", &value);
    }
    let revision = hosts.etcdctl_json(&["get", "/a"])["header"]["revision"].to_string();
    hosts.etcdctl(&["compact", "--physical", &revision]);
    // etcd counts the freed pages only after later commits.
    let deadline = std::time::Instant::now() + crate::harness::DEADLINE;
    let in_use =
        || hosts.etcdctl_json(&["endpoint", "status"])[0]["Status"]["dbSizeInUse"].as_u64();
    while in_use().unwrap() > 5_000_000 {
        hosts.put("/b", "v");
        assert!(rekindle_testkit::poll_again(deadline));
    }
    advice_clears(&own, "Fragmented", "--yes");
}

#[test]
fn reports_mismatched_recorded_hashes() {
    let hosts = Hosts::start(Version::LATEST, Members(1), false);
    let directory = tempfile::tempdir().unwrap();
    let path = |name: &str| directory.path().join(name).display().to_string();
    let (archive, identity, config) = (path("archive"), path("identity"), path("agent.yaml"));
    done(rekindle(["archive", "init", &archive, "--generate-keys", &identity]));
    hosts.etcdctl(&["put", "/a", "1"]);
    done(rekindle(["save", &archive, "--endpoints", &hosts.endpoints()]));
    let text = format!(
        "state: {}\nclusters:\n- name: prod\n  endpoints: [{}]\n  archives: [{{place: {archive}, identities: [{identity}]}}]\n",
        path("state"),
        hosts.endpoints(),
    );
    fs::write(&config, &text).unwrap();
    let own = [format!("--config={config}")];
    // The only private key is on the same host as etcd.
    finds(&own, "IdentitiesOnHost");
    let store = Store::directory(Path::new(&archive)).unwrap();
    let opened = Archive::open(store).unwrap();
    let facts = opened.list().unwrap().bases.remove(0).header.facts;
    for (member, hash) in [(1, 5), (2, 6)] {
        let printed = MemberHash {
            cluster: facts.cluster,
            member: MemberId(member),
            term: facts.term,
            etcd_version: "3.7.3".to_owned(),
            revision: facts.last,
            compact: None,
            at: facts.state_at,
            response: WitnessBody { hash, duration_ms: 1 },
        };
        opened.add_witness(facts.timeline, &printed, facts.state_at).unwrap();
    }
    finds(&own, "WitnessesDiffer");
    // Without a private key, the contents are not checked, and that is no problem.
    let closed = path("closed.yaml");
    fs::write(&closed, text.replace(&format!(", identities: [{identity}]"), "")).unwrap();
    let closed = [format!("--config={closed}"), format!("--identity={identity}")];
    assert_eq!(doctor(&closed[..1]).1, ["OneDestination"]);
    finds(&closed, "WitnessesDiffer");
    // Both members have left the cluster, so a new base backup settles the mismatch.
    done(rekindle(["save", &archive, "--endpoints", &hosts.endpoints()]));
    assert!(!doctor(&closed).1.iter().any(|it| it == "WitnessesDiffer"));
    // `check` shows each member's latest recorded hash.
    let members = hosts.etcdctl_json(&["member", "list"]);
    let id = members["members"][0]["ID"].as_u64().unwrap();
    let check = |words: &[&str]| {
        let output = rekindle(["check", "-w=json"]).args(&own).args(words).output().unwrap();
        serde_json::from_slice::<Value>(&output.stdout).unwrap()["members"][0]["witness"].clone()
    };
    assert_eq!(check(&["--show-recorded-hashes"]), Value::Null);
    let printed = |hash| MemberHash {
        cluster: facts.cluster,
        member: MemberId(id),
        term: facts.term,
        etcd_version: "3.7.3".to_owned(),
        revision: facts.last,
        compact: None,
        at: facts.state_at,
        response: WitnessBody { hash, duration_ms: 1 },
    };
    opened.add_witness(facts.timeline, &printed(5), facts.state_at).unwrap();
    let witness = check(&["--show-recorded-hashes"]);
    assert_eq!((&witness["revision"], &witness["equal"]), (&2.into(), &false.into()), "{witness}");
}

/// One member runs a newer etcd, another has corrupt data, and one endpoint belongs to another
/// cluster.
#[test]
fn reports_version_data_and_cluster_mismatches() {
    let (hosts, other) = (
        Hosts::start(Version::V3_6, Members(3), false),
        Hosts::start(Version::V3_6, Members(1), false),
    );
    finds(&[format!("--endpoints={},{}", hosts.endpoints(), other.endpoints())], "Foreign");
    let own = [format!("--endpoints={}", hosts.endpoints())];
    assert!(!doctor(&own).1.iter().any(|it| ["Foreign", "Versions"].contains(&&**it)));
    hosts.put("/a", "canary-good");
    let [later, damaged] = [1, 2].map(|number| hosts.host(number));
    later.end();
    let run = Path::new(&later.start).with_file_name("run");
    let text = fs::read_to_string(&run).unwrap();
    let [from, to] =
        [Version::V3_6, Version::V3_7].map(|it| it.binary("etcd").display().to_string());
    program(&run, &text.replace(&from, &to));
    later.begin();
    hosts.wait_until_they_serve();
    finds(&own, "Versions");
    damaged.end();
    let database = damaged.data_dir.join("member/snap/db");
    let mut bytes = fs::read(&database).unwrap();
    let (good, bad) = (b"canary-good", b"canary-gone");
    let places: Vec<_> =
        bytes.windows(good.len()).enumerate().filter(|(_, it)| it == good).map(|it| it.0).collect();
    assert!(!places.is_empty());
    places.iter().for_each(|at| bytes[*at..at + bad.len()].copy_from_slice(bad));
    fs::write(&database, bytes).unwrap();
    damaged.begin();
    hosts.wait_until_they_serve();
    let deep = rekindle(["check", "--deep", "-w=json"]).args(&own).output().unwrap();
    assert!(told(&deep).contains("Hashes"), "{}", told(&deep));
    [hosts.host(0), later].into_iter().for_each(Host::end);
    hosts.wait_until_leaderless(2);
    let (_, found) = doctor(&own);
    for name in ["NoLeader", "NotServing", "Complains"] {
        assert!(found.iter().any(|it| it == name), "{name} is not in {found:?}");
    }
}

#[test]
fn reports_a_copy_of_the_manifest() {
    let sites = rekindle_testkit::etcd::Sites::new(Members(1));
    let site = sites.iter().next().unwrap();
    let directory = tempfile::tempdir().unwrap();
    let manifest = directory.path().join("my manifests/etcd.yaml");
    fs::create_dir(manifest.parent().unwrap()).unwrap();
    let flags = words(&site.client_url(), "m0", site.data_dir(), &site.peer_url());
    let command = flags[1..].join("', '");
    let pod = format!(
        "kind: Pod\nmetadata: {{name: etcd}}\nspec:\n  containers:\n  - name: etcd\n    command: [etcd, '{command}']\n"
    );
    fs::write(&manifest, &pod).unwrap();
    fs::write(manifest.with_extension("yaml.bak"), &pod).unwrap();
    let own = [flags[0].clone(), format!("--from-manifest={}", manifest.display())];
    advice_clears(&own, "StrayManifest", "");
}

/// On a host without etcd or data, `doctor` reports findings and does not panic.
#[test]
fn reports_findings_on_host_without_etcd() {
    let site = rekindle_testkit::etcd::Sites::new(Members(1));
    let site: &Site = site.iter().next().unwrap();
    let nowhere = words(&site.client_url(), "m0", site.data_dir(), &site.peer_url());
    let (code, found) = doctor(&nowhere);
    assert_eq!(code, 10);
    assert!(found.contains(&"Unreached".to_owned()), "{found:?}");
    assert!(found.contains(&"NoData".to_owned()), "{found:?}");
    fs::create_dir_all(site.data_dir()).unwrap();
    for (options, name) in [("size=2m", "DiskFull"), ("ro", "NotWritable")] {
        let script = "mount -t tmpfs -o \"$1\" none \"$2\"; shift 2; exec \"$@\"";
        let mut mounted = Command::new("unshare");
        mounted.args(["--map-root-user", "--mount", "sh", "-ec", script, "sh", options]);
        mounted.arg(site.data_dir()).args([BINARY, "doctor"]);
        let printed = told(&mounted.args(&nowhere).output().unwrap());
        assert!(printed.contains(name), "{name}: {printed}");
    }
}
