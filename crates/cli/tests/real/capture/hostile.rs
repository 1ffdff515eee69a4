//! For arbitrary bytes in etcd, the inspection commands terminate, give the same output for every
//! source, and emit no terminal control sequences.

use crate::capture::harness::{Place, Terminal};
use crate::harness::{done, rekindle};
use rekindle_testkit::Version;
use rekindle_testkit::etcd::{Cluster, Members};
use std::ffi::{OsStr, OsString};
use std::io::Write;
use std::os::unix::ffi::{OsStrExt, OsStringExt};
use std::process::{Output, Stdio};

/// Escape sequences that set a terminal's window title and clear its screen.
const ORDER: &str = "\x1b]0;owned\x07\x1b[2J";
/// Just below etcd's request size limit of 1.5 MiB.
const LARGE: usize = 1_500_000;

/// Malicious keys and values.
fn traps() -> Vec<(Vec<u8>, Vec<u8>)> {
    let key = |name: &str| format!("/registry/{name}").into_bytes();
    let escaped = r"\u001b]0;owned\u0007";
    let object =
        |kind: &str, more: &str| format!(r#"{{"apiVersion":"v1","kind":"{kind}",{more}}}"#);
    let named =
        format!(r#""metadata":{{"name":"{escaped}","labels":{{"{escaped}":"{escaped}"}}}}"#);
    let definition = format!(
        r#""spec":{{"group":"{escaped}","scope":"Namespaced","names":{{"plural":"../{escaped}","kind":"{escaped}"}}}}"#
    );
    let hush = format!(r#""data":{{"p":"{}"}}"#, "aHVzaA==".repeat(LARGE / 8 - 20));
    vec![
        (b"traps/\xff\xfe\xc3(".to_vec(), b"\xff\x00\xff".to_vec()),
        (format!("traps/{ORDER}\n\u{202e}").into_bytes(), ORDER.into()),
        (b"traps/large".to_vec(), vec![0x1b; LARGE]),
        ([key("pods/shop/"), ORDER.into()].concat(), object("Pod", &named).into()),
        (key("pods/shop/named"), object("Pod", &named).into()),
        // A protobuf envelope whose type field is truncated.
        (key("pods/shop/cut"), b"k8s\0\x0a\x7f\x0a\x02v1".to_vec()),
        (
            key("pods/shop/longer-than-all"),
            b"k8s\0\x12\xff\xff\xff\xff\xff\xff\xff\xff\x7f".to_vec(),
        ),
        (key("pods/shop/deep"), object("Pod", &format!(r#""a":{}"#, "[".repeat(100_000))).into()),
        (key("secrets/shop/large"), object("Secret", &hush).into()),
        (
            key("apiextensions.k8s.io/customresourcedefinitions/traps"),
            object("CustomResourceDefinition", &definition).into(),
        ),
    ]
}

fn put(cluster: &Cluster, key: &[u8], value: &[u8]) {
    let mut command = cluster.etcdctl_command();
    command.args([OsStr::new("put"), OsStr::new("--"), OsStr::from_bytes(key)]);
    let mut child = command.stdin(Stdio::piped()).stdout(Stdio::null()).spawn().unwrap();
    child.stdin.take().unwrap().write_all(value).unwrap();
    assert!(child.wait().unwrap().success());
}

/// The commands to test. Each has its arguments (with a `SOURCE` placeholder), whether it also
/// applies to a running cluster, and its exit code.
fn questions() -> Vec<(Vec<OsString>, bool, i32)> {
    let words = |line: &str| line.split(' ').map(OsString::from).collect::<Vec<_>>();
    let mut all: Vec<_> = [
        ("keys SOURCE", true, 0),
        ("keys SOURCE -w=fields", true, 0),
        ("keys SOURCE --tree", false, 0),
        ("get SOURCE pods -A", true, 0),
        ("get SOURCE pods -n=shop -o=name", true, 0),
        ("get SOURCE pods/named -n=shop", true, 0),
        ("get SOURCE pods/cut -n=shop", true, 3),
        ("get SOURCE pods/longer-than-all -n=shop", true, 3),
        ("get SOURCE traps -A", true, 6),
        ("get SOURCE -A --kind=secrets -o=yaml", true, 0),
        ("diff SOURCE BEFORE --values", true, 0),
        ("diff BEFORE SOURCE -w=json", true, 0),
        ("history SOURCE traps/large -w=fields", false, 0),
    ]
    .map(|(line, live, code)| (words(line), live, code))
    .into();
    for (key, _) in traps().into_iter().take(2) {
        let key = [OsString::from_vec(key)];
        all.push(([&words("history SOURCE")[..], &key].concat(), false, 0));
        all.push(([&words("get SOURCE -o=name")[..], &key].concat(), true, 0));
    }
    all
}

fn ask(question: &[OsString], source: &str, before: &str, more: &[String]) -> Output {
    let word = |word: &OsString| match word.to_str() {
        Some("SOURCE") => source.into(),
        Some("BEFORE") => before.into(),
        _ => word.clone(),
    };
    let more = more.iter().map(OsString::from);
    rekindle(question.iter().map(word).chain(more)).output().unwrap()
}

/// Asserts that the output contains no terminal control sequences and no secrets.
#[track_caller]
fn assert_tame(question: &[OsString], output: &Output) {
    for bytes in [&output.stdout, &output.stderr] {
        let text = str::from_utf8(bytes).unwrap_or_else(|_| panic!("{question:?}: no text"));
        let obeyed = text.chars().find(|it| it.is_control() && *it != '\n');
        assert_eq!(obeyed, None, "{question:?}: {text:.2000}");
        assert!(!text.contains('\u{202e}') && !text.contains("aHVzaA"), "{question:?}");
    }
}

#[test]
fn all_sources_agree_on_hostile_bytes() {
    let cluster = Cluster::start(Version::V3_6, Members(1));
    let place = Place::new();
    let file = |name: &str| place.path().join(name).display().to_string();
    let (archive, snapshot, before) = (file("archive"), file("snapshot.db"), file("before.db"));
    let endpoints = format!("--endpoints={}", cluster.client_urls().join(","));
    let save = |to: &str| done(["save", to, &endpoints, "--spool", &file("spool")]);
    for (key, _) in traps() {
        put(&cluster, &key, br#"{"what": "was here before"}"#);
    }
    save(&archive);
    save(&before);
    for (key, value) in traps() {
        put(&cluster, &key, &value);
    }
    save(&archive);
    save(&snapshot);

    let check = |source: &str, is_live: bool, more: &[String]| {
        for (question, of_live, code) in questions() {
            if is_live && !of_live {
                continue;
            }
            let want = ask(&question, &snapshot, &before, &[]);
            assert_eq!(want.status.code(), Some(code), "{question:?}: {want:.2000?}");
            assert_tame(&question, &want);
            let got = ask(&question, source, &before, more);
            assert_eq!(got.status.code(), Some(code), "{source} {question:?}: {got:.2000?}");
            assert_tame(&question, &got);
            // The history of an archive also has timestamps, so its output differs.
            if question[0] != "history" {
                assert!(got.stdout == want.stdout, "{source} {question:?}: {got:.2000?}");
            }
        }
    };
    check(&archive, false, &[]);
    check("live", true, std::slice::from_ref(&endpoints));
    check_values(&snapshot);
    cluster.member(0).stop();
    check(&cluster.member(0).data_dir().display().to_string(), false, &[]);
}

/// A value is written to a file byte for byte, but is escaped on a terminal.
fn check_values(snapshot: &str) {
    for (key, value) in traps().into_iter().take(3) {
        let words = [OsStr::new("get"), OsStr::new(snapshot), OsStr::from_bytes(&key)];
        assert!(rekindle(words).output().unwrap().stdout == value);
    }
    for words in [["get", snapshot, "traps/large"], ["get", snapshot, "pods/named"]] {
        let words =
            [&words[..], if words[2] == "pods/named" { &["-n=shop"] } else { &[] }].concat();
        let (code, seen) = Terminal::run(&words).answer("");
        assert_eq!((code, seen.contains('\x1b')), (Some(0), false), "{seen:.2000}");
    }
}
