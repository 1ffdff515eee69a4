//! What a new host would lack because of the saved files is reported.

use super::site::{ARCHIVE, CONFIG, RECOVERY_KEY, Site};
use crate::harness::{done, exits, told};
use serde_json::{Value, json};

/// A configuration with a secret is not saved, and a rebuild resumes the backups from it.
#[test]
fn needs_sshd_the_routine_check_and_rebuild_report_an_unsaved_configuration() {
    let site = Site::new();
    let hosts = site.cluster::<1>();
    site.back_up(&hosts);
    let [host] = &hosts;
    let save = format!("save-files --config={CONFIG}");
    let gaps = |report: Value| report["check"]["gaps"].as_array().unwrap().clone();
    assert_eq!(gaps(host.report(0, &save)), [Value::Null; 0]);
    done(host.shell("rekindle agent --check --strict"));

    host.run(&format!(
        "echo \"webhooks: [{{url: 'http://127.0.0.1:9093/chat', format: slack}}]\" >>{CONFIG}
         chown rekindle {CONFIG}; chmod 600 {CONFIG}"
    ));
    let found = gaps(host.report(0, &save));
    let [gap] = &found[..] else { panic!("expected one gap: {found:?}") };
    assert_eq!([&gap["kind"], &gap["path"]], ["configNotSaved", CONFIG]);
    let message = gap["message"].as_str().unwrap();
    let check = host.shell("rekindle agent --check --strict").output().unwrap();
    let check = told(&check);
    assert!(check.contains(message), "{check}");
    host.run(&format!("rekindle save --config={CONFIG} {ARCHIVE}"));
    let rebuild = format!("rebuild {ARCHIVE} --identity={RECOVERY_KEY}");
    assert_eq!(site.workstation.report(0, &rebuild)["gaps"], json!([message]));

    host.run(&format!(
        "echo http://127.0.0.1:9093/chat >/etc/rekindle/chat; chmod 600 /etc/rekindle/chat
         sed -i 's|http://127.0.0.1:9093/chat|file:/etc/rekindle/chat|' {CONFIG}"
    ));
    assert_eq!(gaps(host.report(0, &save)), [Value::Null; 0]);
}

/// No package enables such a unit, so etcd would not start at the next boot.
#[test]
fn needs_sshd_restore_files_prints_the_command_that_enables_etcds_unit() {
    let site = Site::new();
    let old = &site.workstation;
    old.write(
        "/etc/systemd/system/etcd.service",
        "[Service]\nExecStart=/usr/bin/etcd --name=m1 --data-dir=/var/lib/etcd\n\
         [Install]\nWantedBy=multi-user.target\n",
    );
    let key = "/var/backups/key.txt";
    old.run(&format!(
        "systemctl enable etcd.service
         rekindle archive init {ARCHIVE} --generate-keys {key}
         rekindle save-files {ARCHIVE}"
    ));

    let new = site.fresh_host("new1", 21);
    let restore =
        format!("rekindle restore-files {ARCHIVE} --identity={key} --host={} --to=/", old.name);
    let printed = exits(0, new.shell(&restore)).all();
    let mut pieces = printed.split(['`', '\n']).map(str::trim);
    let enable = pieces.find(|piece| piece.starts_with("systemctl enable"));
    new.run(enable.unwrap_or_else(|| panic!("no command enables the unit:\n{printed}")));
    new.run("systemctl is-enabled etcd.service");
}
