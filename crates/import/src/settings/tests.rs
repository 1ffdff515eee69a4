//! Compares each converted sample with its expected output. After an intended change, run
//! `REKINDLE_WRITE_SAMPLES=1 cargo test -p rekindle-import` and review the diff.

use super::*;
use std::fs;
use std::path::Path;

#[test]
fn samples_match_expected_output() {
    let samples = Path::new(env!("CARGO_MANIFEST_DIR")).join("samples");
    let mut count = 0;
    for entry in fs::read_dir(&samples).unwrap() {
        let path = entry.unwrap().path();
        let name = path.file_name().unwrap().to_str().unwrap().to_owned();
        let forms = [(OutputForm::Agent, "agent.yaml"), (OutputForm::Resource, "resource.yaml")];
        if forms.iter().any(|(_, end)| name.ends_with(end)) {
            continue;
        }
        for (form, end) in forms {
            let made = convert(&fs::read_to_string(&path).unwrap(), &name, form).unwrap();
            assert!(!made.contains("canary"), "a secret: {made}");
            let agreed = path.with_extension(end);
            if std::env::var_os("REKINDLE_WRITE_SAMPLES").is_some() {
                fs::write(&agreed, &made).unwrap();
            }
            assert_eq!(made, fs::read_to_string(&agreed).unwrap(), "{name}");
        }
        count += 1;
    }
    assert_eq!(count, 9);
}

#[test]
fn rejects_unrecognized_input() {
    let refused = |text: &str| convert(text, "file", OutputForm::Agent).unwrap_err().to_string();
    for other in ["", "text", "{", "kind: Pod", "a: b", "[1, 2]", "etcdctl get a", "\0"] {
        assert!(refused(other).contains("unrecognized input"), "{other}");
    }
    for (empty, want) in [
        ("kind: Etcd", "spec.backup.store is missing"),
        ("kind: Backup", "spec.etcd.schedule is missing"),
        ("kind: EtcdBackupConfiguration\nspec: {schedule: '@daily'}", "no storage location"),
        ("kind: CronJob", "does not run etcdctl snapshot save"),
        ("etcd-disable-snapshots: true", "snapshots are disabled"),
        ("* * * * * etcdctl snapshot save", "no destination file"),
        ("etcdctl snapshot save /a", "does not start with a schedule"),
    ] {
        assert!(refused(empty).contains(want), "{empty}: {}", refused(empty));
    }
}

#[test]
fn converts_shell_dates_to_name_patterns() {
    let check = |command: &str, want: &str| assert_eq!(cron::replace_date_calls(command), want);
    check("/a/$(date +%F).db", "/a/%F.db");
    check("/a/`date -u \"+%Y %m\"`.db", "/a/%Y %m.db");
    check("/a/$(hostname -s)-$(date +'%F').db", "/a/$(hostname_-s)-%F.db");
    check("/a/$(date", "/a/$(date");
}

/// Only `localStorage` has a `ttl` field, so a resource without it needs a retention rule.
#[test]
fn ttl_becomes_retention_without_local_storage() {
    let text = include_str!("../../samples/alauda.yaml");
    let local = "  localStorage:\n    path: /cpaas\n    ttl: 7776000\n";
    assert!(text.contains(local));
    let remote = text.replace(local, "  localStorage: {ttl: 7776000}\n");
    let made = convert(&remote, "alauda.yaml", OutputForm::Resource).unwrap();
    assert!(made.contains("retention:\n    within: 7776000s\n"), "{made}");
    assert!(!made.contains("localStorage:"), "{made}");
}

/// A listing of all CronJobs in a cluster also contains unrelated ones.
#[test]
fn skips_unrelated_cron_jobs() {
    let job = include_str!("../../samples/cronjob.yaml");
    let text = format!("kind: CronJob\nspec: {{schedule: '@daily'}}\n---\n{job}---\nkind: Pod\n");
    let made = convert(&text, "jobs.yaml", OutputForm::Agent).unwrap();
    assert!(made.contains("# - Skipped: found a CronJob, but"), "{made}");
    assert_eq!(made.matches("schedule:").count(), 1, "{made}");
}

#[test]
fn joins_continued_lines() {
    let job = r"
kind: CronJob
spec:
  schedule: '@daily'
  jobTemplate:
    spec:
      template:
        spec:
          containers:
          - env: [{name: ETCDCTL_CACERT, value: /certs/ca.crt}, {name: OTHER, value: a}]
            args:
            - |
              etcdctl endpoint health && etcdctl \
                --endpoints=https://a:2379 \
                snapshot save /b/x.db
";
    let made = convert(job, "job.yaml", OutputForm::Agent).unwrap();
    for wanted in
        ["https://a:2379", "destinations:\n          - \"/b/x.db\"", "cacert: \"/certs/ca.crt\""]
    {
        assert!(made.contains(wanted), "{made}");
    }
}

#[test]
fn reads_etcdctl_variables_like_flags() {
    let text = "ETCDCTL_ENDPOINTS=https://a:2379\n@daily root ETCDCTL_KEY=/k sh -c 'etcdctl snapshot save /b/x.db'\n";
    let made = convert(text, "crontab", OutputForm::Agent).unwrap();
    for wanted in ["https://a:2379", "- \"/b/x.db\"", "key: \"/k\""] {
        assert!(made.contains(wanted), "{made}");
    }
}
