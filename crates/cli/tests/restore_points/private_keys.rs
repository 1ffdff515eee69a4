//! The places from which the commands that open a restore point take the private key.

use super::generator::Event::{Capture, Write};
use super::{Case, keyspaces};
use rekindle_ops::runtime::options::{ReadKeyOptions, StorageOptions};
use rekindle_ops::source::{AuthPolicy, Source, SourceOptions};
use rekindle_protocol::exit::Code;
use std::io::Write as _;
use std::path::Path;
use std::process::{Command, Stdio};

fn encrypted_archive(directory: &Path) -> Case {
    Case::new(directory, "encrypted", &[Write(1), Capture, Write(2)])
}

#[test]
fn a_restore_without_a_key_uses_that_of_the_default_configuration() {
    let directory = keyspaces::a_spool();
    let case = encrypted_archive(directory.path());
    let key = case.keys.identities[0].display();
    let config = directory.path().join("config.yaml");
    let context = case.context.clone().with_host_configs([config.clone()]);
    let open = |place: &str, keys: &ReadKeyOptions| {
        let archives = format!("[{{place: '{place}', identities: ['{key}']}}]");
        let clusters = format!("[{{name: prod, endpoints: ['a:1'], archives: {archives}}}]");
        std::fs::write(&config, format!("{{state: /s, clusters: {clusters}}}")).unwrap();
        let options = SourceOptions {
            store: &StorageOptions::default(),
            spool: None,
            keys,
            point: None,
            auth_policy: AuthPolicy::Enforce(None),
        };
        let opened = Source::open_any(&context, Path::new(&case.location), None, &options);
        opened.map(drop).map_err(|failure| failure.code)
    };
    let none = &ReadKeyOptions::default();
    assert_eq!(open(&case.location, none), Ok(()));
    assert_eq!(open("/another/archive", none), Err(Code::Usage));
    // A key that the user names is never replaced.
    let missing = ReadKeyOptions { identities: vec![directory.path().join("x")], ..none.clone() };
    assert_eq!(open(&case.location, &missing), Err(Code::NotFound));
}

#[test]
fn a_key_from_a_pipe_opens_both_sources_of_a_diff() {
    let directory = keyspaces::a_spool();
    let case = encrypted_archive(directory.path());
    let (reader, mut writer) = std::io::pipe().unwrap();
    writer.write_all(&std::fs::read(&case.keys.identities[0]).unwrap()).unwrap();
    drop(writer);
    let output = Command::new(env!("CARGO_BIN_EXE_rekindle"))
        .env_clear()
        .args(["diff", &format!("{}@2", case.location), &format!("{}@4", case.location)])
        .args(["--identity", "/dev/stdin", "-w", "json"])
        .stdin(Stdio::from(reader))
        .output()
        .unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    let json: serde_json::Value = serde_json::from_slice(&output.stdout).unwrap();
    assert_eq!(json["revisions"], serde_json::json!([2, 4]), "{json}");
    assert_eq!(json["keys"].as_array().unwrap().len(), 2, "{json}");
}
