//! Runs suggested commands as they are printed, and checks that names from etcd are escaped.

use crate::harness::{BINARY, CleanEnv, done, failed, rekindle};
use crate::restore::command::only;
use crate::restore::sources::Source;
use rekindle_testkit::Version;
use rekindle_testkit::etcd::{Cluster, Members, Sites};
use std::path::Path;
use std::process::{Command, Stdio};

/// A file name that a shell splits and expands unless it is quoted.
const NAME: &str = "it's a $(touch ran)";

/// Runs a line in bash and expects success.
#[track_caller]
fn paste(line: &str, directory: &Path) {
    let binary = Path::new(BINARY).parent().unwrap();
    let mut bash = Command::new("/bin/bash");
    bash.args(["-c", line]).current_dir(directory).clean_env().stdin(Stdio::null());
    bash.env("REKINDLE_LOCAL_ETCD", "none");
    let output = bash.env("PATH", format!("{}:/usr/bin:/bin", binary.display())).output().unwrap();
    assert!(output.status.success(), "{line}\n{}", String::from_utf8_lossy(&output.stderr));
    assert!(!directory.join("ran").exists(), "{line}");
}

#[track_caller]
fn between<'a>(text: &'a str, start: &str, end: &str) -> &'a str {
    text.split_once(start).and_then(|(_, rest)| rest.split_once(end)).expect(text).0
}

#[test]
fn rollback_hint_runs_as_printed() {
    let sites = Sites::new(Members(1));
    let (snapshot, data) = (Source::kubernetes().write(sites.dir()), sites.dir().join(NAME));
    let mut args = vec!["restore".to_owned(), snapshot.display().to_string(), "--yes".to_owned()];
    args.extend(crate::restore::command::identity(&sites, only(&sites)));
    args.extend([format!("--data-dir={}", data.display()), "--bump-revision=0".to_owned()]);
    done(&args);
    let marker = data.join("member/marker");
    std::fs::write(&marker, "").unwrap();
    let result = done(&args);
    assert!(!marker.exists());
    paste(&format!("{} --yes", between(&result, "to roll back, run: ", "\n")), sites.dir());
    assert!(marker.exists());
}

#[test]
fn advice_about_an_archive_runs_as_printed() {
    let directory = tempfile::tempdir().unwrap();
    let [archive, spool] =
        [NAME, "spool"].map(|it| directory.path().join(it).display().to_string());
    done(["archive", "init", "--unencrypted", &archive]);
    let clusters = [(); 2].map(|()| Cluster::start(Version::LATEST, Members(1)));
    // Backups that overlap in time make the archive ambiguous.
    for cluster in clusters.iter().cycle().take(4) {
        cluster.etcdctl(["put", "key", "value"]);
        done(["save", &archive, "--endpoints", cluster.member(0).client_url(), "--spool", &spool]);
    }
    let data = directory.path().join("data").display().to_string();
    let restore = ["restore", &archive, "--data-dir", &data, "--spool", &spool, "--dry-run"];
    let ambiguous = String::from_utf8(rekindle(restore).output().unwrap().stderr).unwrap();
    let candidate = between(&ambiguous, "\n  '", "  ");
    paste(&format!("rekindle status '{candidate} --spool spool"), directory.path());

    let missing =
        failed(6, ["status", &format!("{archive}@0123456789abcdef:latest"), "--spool", &spool]);
    paste(between(&missing, "run `", "` to see"), directory.path());
}

#[test]
fn member_name_is_escaped() {
    let name = "m\x1b[2J\nforged";
    let sites = Sites::new(Members(1));
    let members = format!("--initial-cluster={name}={}", only(&sites).peer_url());
    let identity = [format!("--name={name}"), members];
    let cluster =
        Cluster::with(Version::LATEST).on(sites).flag(&identity[0]).flag(&identity[1]).start();
    let (member, directory) = (cluster.member(0), tempfile::tempdir().unwrap());
    let [snapshot, data] =
        ["s.db", "data"].map(|it| directory.path().join(it).display().to_string());
    done(["save", &snapshot, "--endpoints", member.client_url()]);
    for args in [
        &["check", "--endpoints", member.client_url()][..],
        &["status", &snapshot][..],
        &["restore", &snapshot, "--data-dir", &data, "--dry-run"][..],
    ] {
        let output = rekindle(args).output().unwrap();
        let text = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
        assert!(text.contains(r"m\x1b[2J\x0aforged"), "{args:?}: {text}");
        assert!(!text.contains('\x1b') && !text.contains("\nforged"), "{args:?}: {text}");
    }
}
