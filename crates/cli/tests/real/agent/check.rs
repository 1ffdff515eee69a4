//! `rekindle agent --check` finds each setting that would stop backups.

use crate::agent::init::{Host, Servers};
use crate::harness::{rekindle, told};
use rekindle_testkit::certs::Ca;
use rekindle_testkit::etcd::{Cluster, Members, ROOT_PASSWORD, ROOT_USER};
use rekindle_testkit::stores::Minio;
use rekindle_testkit::{HeldPort, Version};
use serde_json::json;
use std::fs;
use std::net::TcpListener;

#[test]
fn wrong_settings_fail_only_the_strict_check() {
    let servers = Servers::start();
    let host = Host::new();
    host.expect(0, servers.init(&host).arg("--yes"));
    host.expect(0, &mut host.command(["archive", "init", "other", "--generate-keys=other.txt"]));
    servers.cluster.etcdctl(["user", "add", &format!("reader:{ROOT_PASSWORD}")]);
    fs::write(host.path("wrong"), "canary-secret").unwrap();
    let valid = fs::read_to_string(host.config()).unwrap();
    let snapshots = |to: &str| {
        let storage =
            valid.split_once("    storage:").unwrap().1.split_once("    identityFiles").unwrap().0;
        format!(
            "  snapshots:\n  - name: s\n    schedule: '@daily'\n    unencrypted: true\n    \
             destinations: ['{to}']\n    storage:{storage}  archives:"
        )
    };
    let check = |from: &str, to: &str, strict: &[&str]| {
        assert!(valid.contains(from), "{from}\n{valid}");
        fs::write(host.path("changed.yaml"), valid.replacen(from, to, 1)).unwrap();
        let mut command = rekindle(["agent", "--check", "--config"]);
        command.arg(host.path("changed.yaml")).args(strict).output().unwrap()
    };
    let passed = check("  archives:", &snapshots("s3://backup/snapshots/%F.db"), &["--strict"]);
    assert!(passed.status.success(), "{}", told(&passed));
    for expected in
        ["prune-main", "next run 2", "window: 7d", "snapshots \"s\"", "    base backup  "]
    {
        assert!(told(&passed).contains(expected), "{expected}: {}", told(&passed));
    }

    let (closed, other_ca) = (HeldPort::new(), Ca::new("other"));
    let closed = format!("https://127.0.0.1:{}", closed.number());
    let taken = TcpListener::bind("127.0.0.1:0").unwrap();
    let other_ca = other_ca.path().display().to_string();
    let rows: [(&str, &str, &str); 12] = [
        (servers.cluster.member(0).client_url(), &closed, "etcd"),
        (&servers.etcd_ca.path().display().to_string(), &other_ca, "etcd"),
        ("keys #1/etcd-password", "wrong", "etcd"),
        (&format!("user: \"{ROOT_USER}\""), "user: reader", "etcd"),
        ("s3://backup/", "s3://missing/", "archive \"main\""),
        ("keys #1/aws-secret-access-key", "wrong", "archive \"main\""),
        (&servers.bucket.endpoint_url, &closed, "archive \"main\""),
        (&servers.store_ca.path().display().to_string(), &other_ca, "archive \"main\""),
        ("keys #1/identity.txt", "other.txt", "archive \"main\""),
        ("  archives:", &snapshots("s3://missing/%F.db"), "snapshots \"s\""),
        ("state: 1", "wrong/state", "state directory"),
        ("127.0.0.1:0", &taken.local_addr().unwrap().to_string(), "dashboard"),
    ];
    for (from, to, subject) in rows {
        let strict = check(from, to, &["--strict"]);
        let report = told(&strict);
        assert_eq!(strict.status.code(), Some(1), "{report}");
        assert!(report.contains(&format!("FAILED  {subject}")), "{from}: {report}");
        assert!(!report.contains("canary") && !report.contains("timed out"), "{report}");
        for flag in ["--endpoint", "--cacert", "--store-cacert", "--user", "--identity"] {
            assert!(!report.contains(flag), "{report}");
        }
        if to == closed {
            let lenient = check(from, to, &[]);
            assert!(
                lenient.status.success() && told(&lenient).contains("FAILED"),
                "{}",
                told(&lenient)
            );
        }
    }
}

#[test]
fn credentials_need_the_permissions_that_the_jobs_use() {
    let (cluster, minio, host) =
        (Cluster::start(Version::LATEST, Members(1)), Minio::start(), Host::new());
    let bucket = minio.bucket("backup");
    let mut init = host.command(["archive", "init", "s3://backup/etcd", "--unencrypted"]);
    host.expect(
        0,
        init.args(["--endpoint-url", &bucket.endpoint_url]).envs(bucket.variables.clone()),
    );
    let (read, write) = (
        json!(["s3:GetObject", "s3:ListBucket"]),
        json!(["s3:GetObject", "s3:ListBucket", "s3:PutObject"]),
    );
    for (actions, prune, code) in [
        (&read, "", 1),
        (&write, "", 0),
        (&write, "prune: {}, ", 1),
        (&json!(["s3:*"]), "prune: {}, ", 0),
    ] {
        let config = format!(
            "stateDir: {}\nlisten: off\nclusters:\n- name: a\n  endpoints: ['{}']\n  \
             archives: [{{url: 's3://backup/etcd', {prune}storage: {{endpointUrl: '{}'}}}}]\n",
            host.path("state").display(),
            cluster.member(0).client_url(),
            bucket.endpoint_url
        );
        fs::write(host.path("config.yaml"), config).unwrap();
        let statement = json!({"Effect": "Allow", "Action": actions, "Resource": "arn:aws:s3:::*"});
        let policy = json!({"Version": "2012-10-17", "Statement": [statement]}).to_string();
        let mut check = host.command(["agent", "--check", "--strict", "--config=config.yaml"]);
        host.expect(code, check.envs(minio.limited(&bucket, &policy).variables));
    }
}
