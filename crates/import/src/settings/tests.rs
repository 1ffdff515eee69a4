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
    assert_eq!(count, 11);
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
        ("@reboot etcdctl snapshot save /a", "not a recurring schedule"),
        ("etcdctl snapshot save \"/a", "unclosed quote"),
    ] {
        assert!(refused(empty).contains(want), "{empty}: {}", refused(empty));
    }
}

#[track_caller]
fn check(input: &str, form: OutputForm, wanted: &[&str]) {
    let made = convert(input, "file", form).unwrap();
    assert!(!made.contains("canary"), "a secret: {made}");
    for wanted in wanted {
        assert!(made.contains(wanted), "{input}\nlacks {wanted}:\n{made}");
    }
}

#[test]
fn reads_scripts_as_a_shell_does() {
    for (script, destination) in [
        ("SAVE /a/$(date +%F).db", "/a/%F.db"),
        ("SAVE \"/a/`date -u \"+%Y %m\"`.db\"", "/a/%Y %m.db"),
        ("SAVE /a/100%-$(date -I) >/log 2>&1 # /b", "/a/100%%-%F"),
        ("SAVE '/a/x;y'\\ z|tee /log", "/a/x;y z"),
        ("# SAVE /no\necho SAVE /no; SAVE \\\n /a", "/a"),
        ("D=/a/; T=$(date +%s)\nF=\"${D%/}/$T\"; SAVE \"$F\"", "/a/%s"),
        ("SAVE ${D:-/a}/${E-b}", "/a/b"),
        (": ${D:=/a}; cd $D && SAVE ./b", "/a/b"),
        ("D=/a; D=/b true; (D=/c); SAVE $D", "/a"),
        ("export D=/a; sudo bash -ec 'sh -c \"SAVE $D/b\"'", "/a/b"),
        ("C='etcdctl --debug'; A=(snapshot\n save); $C \"${A[@]}\" /a", "/a"),
        ("cat <<E\nit's SAVE /no\nE\nif ! out=$(SAVE /a); then exit 1; fi", "/a"),
        ("f() {\n case $1 in a|b) exit;; esac\n SAVE /a\n}\nf", "/a"),
        ("D=/a; if x; then D=/b; fi; SAVE $D/c", "/UNRESOLVED_D/c"),
        ("D=/a; sh -c 'SAVE $D/c'", "/UNRESOLVED_D/c"),
        (
            "SAVE /a/$(hostname -s)-$(date -d yesterday +%F)",
            "/a/UNRESOLVED_hostname-UNRESOLVED_date",
        ),
    ] {
        let script = script.replace("SAVE", "etcdctl snapshot save");
        let wanted = format!("destinations:\n          - \"{destination}\"\n");
        check(&script, OutputForm::Agent, &[&wanted]);
        let made = convert(&script, "file", OutputForm::Agent).unwrap();
        assert_eq!(made.matches("destinations:").count(), 1, "{made}");
    }
}

#[test]
fn refuses_scripts_that_grow_without_bound() {
    let doubling = format!("A=a\n{}", "A=$A$A\n".repeat(64));
    for start in [doubling, "$(".repeat(1000), "A=(".repeat(1000), "${A:-".repeat(1000)] {
        let script = format!("{start}\netcdctl snapshot save /a");
        assert!(convert(&script, "file", OutputForm::Agent).is_err());
    }
}

#[test]
fn reports_what_a_script_does_not_resolve_or_convert() {
    let line = "@midnight P=canary; DAYS=7; etcdctl --user=u:$P --endpoints=$E snapshot save \
                /b/$(date +\\%F) && find /b -mtime +$DAYS -delete\n@daily logrotate";
    let wanted =
        ["runs: $E", "DAYS, P", "--user", "snapshots): find", "line 2", "paused:", "@daily"];
    check(line, OutputForm::Agent, &wanted);
}

#[test]
fn carries_over_or_lists_nested_settings() {
    let druid = "kind: Etcd\nspec: {backup: {store: {provider: S3, container: b, prefix: p/, \
                 endpointOverride: 'http://s:9000', new: {token: canary}}}}";
    let wanted =
        ["endpointUrl: \"http://s:9000\"", "s3://b/p/rekindle", "spec.backup.store.new.token"];
    check(druid, OutputForm::Agent, &wanted);
    let k3s = "etcd-s3: true\netcd-s3-bucket: b\netcd-s3-folder: /f/\netcd-s3-proxy: canary";
    check(k3s, OutputForm::Agent, &["\"s3://b/f/etcd-snapshot-", "converted: etcd-s3-proxy"]);
    let alauda = "kind: EtcdBackupConfiguration\nspec: {schedule: '@daily', localStorage: {path: \
                  /a, ttl: '3600', x: 1}, remoteStorage: {s3: {bucket: b, secretRef: own}}}";
    check(alauda, OutputForm::Resource, &["name: \"own\"", "ttl: 3600\n", "spec.localStorage.x"]);
    let openshift = "kind: Backup\nspec: {etcd: {schedule: '@daily', retentionPolicy: \
                     {retentionType: RetentionSize, retentionSize: {maxSizeOfBackupsGb: 5}}}}";
    check(openshift, OutputForm::Agent, &["retentionPolicy.retentionSize.maxSizeOfBackupsGb"]);
    check("kind: Backup\nspec: {etcd: {schedule: '@daily'}}", OutputForm::Agent, &["last: 15\n"]);
    let brctl = "- --storage-provider=S3\n- --store-container=b\n- --schedule=0 3 * * *\n\
                 - --etcd-password=canary";
    check(brctl, OutputForm::Agent, &["\"0 3 * * *\"", "converted: --etcd-password"]);
}

#[test]
fn maps_container_paths_to_the_host() {
    let job = r"
kind: CronJob
spec:
  schedule: '@daily'
  concurrencyPolicy: Forbid
  jobTemplate: {spec: {template: {spec: {
    volumes: [{name: out, hostPath: {path: /srv/etcd/}}],
    containers: [{
      env: [{name: DIR, value: /out}, {name: TOKEN, value: canary}],
      command: [etcdctl, snapshot, save, '$(DIR)/a b.db'],
      volumeMounts: [{name: out, mountPath: /out}]}]}}}}
"
    .replace("\n    ", " ");
    let wanted =
        ["\"/srv/etcd/a b.db\"", "converted: TOKEN\n", "converted: spec.concurrencyPolicy\n"];
    check(&job, OutputForm::Agent, &wanted);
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
