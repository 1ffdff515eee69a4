//! Invalid backup files produce a precise error and leave the data directory unchanged.

use crate::harness::{bare, done, exits, rekindle};
use rekindle_bolt::{BulkWriter, Layout};
use serde_json::Value;
use sha2::{Digest, Sha256};
use std::fs;
use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::{Output, Stdio};
use tempfile::TempDir;

const PAGE: usize = 1024;

/// A small valid database, with etcd's standard buckets and a few hundred key versions.
fn a_database() -> Vec<u8> {
    let mut writer = BulkWriter::new(Vec::new(), Layout::new(PAGE, PAGE).unwrap()).unwrap();
    for name in ["cluster", "key", "members", "members_removed", "meta"] {
        let mut bucket = writer.bucket(name.as_bytes()).unwrap();
        if name == "key" {
            for revision in 2..200_u64 {
                let mut key = revision.to_be_bytes().to_vec();
                key.push(b'_');
                key.extend(0_u64.to_be_bytes());
                // Fields 1 to 5: key, creation, modification, version, value.
                let mut kv = vec![0x0a, 1, b'k'];
                for (tag, number) in [(0x10, 2), (0x18, revision), (0x20, revision - 1)] {
                    kv.push(tag);
                    kv.extend([(number & 0x7f | 0x80) as u8, (number >> 7) as u8]);
                }
                kv.extend([0x2a, 8]);
                kv.extend([b'v'; 8]);
                bucket.put(&key, &kv).unwrap();
            }
        }
        writer = bucket.finish().unwrap();
    }
    let finished = writer.finish().unwrap();
    let mut bytes = finished.out;
    bytes[..finished.metas.len()].copy_from_slice(&finished.metas);
    bytes
}

/// An old data directory, and room for a bad file.
struct Scene {
    dir: TempDir,
}

impl Scene {
    fn new() -> Self {
        let dir = tempfile::tempdir().unwrap();
        for directory in ["data/member/snap", "data/member/wal"] {
            fs::create_dir_all(dir.path().join(directory)).unwrap();
        }
        fs::write(dir.path().join("data/member/snap/db"), "old").unwrap();
        Self { dir }
    }

    fn file(&self) -> PathBuf {
        self.dir.path().join("bad.db")
    }

    fn run(&self, args: &[&str], bytes: &[u8]) -> Output {
        fs::write(self.file(), bytes).unwrap();
        let mut command = bare();
        command.current_dir(self.dir.path());
        command.args(args).output().unwrap()
    }

    fn restore(&self, bytes: &[u8], more: &[&str]) -> Output {
        let flags = ["restore", "bad.db", "--data-dir=data", "--yes", "--allow-live-peers"];
        self.run(&[&flags, more].concat(), bytes)
    }

    /// Asserts that the old data directory is unchanged and that nothing was created next to it.
    #[track_caller]
    fn check_untouched(&self, what: &str) {
        let old = fs::read(self.dir.path().join("data/member/snap/db")).unwrap();
        assert_eq!(old, b"old", "{what}");
        assert_eq!(names(self.dir.path()), ["bad.db", "data"], "{what}");
        assert_eq!(names(&self.dir.path().join("data/member")), ["snap", "wal"], "{what}");
    }
}

fn names(directory: &Path) -> Vec<String> {
    let entries = fs::read_dir(directory).unwrap();
    let mut names: Vec<_> =
        entries.map(|entry| entry.unwrap().file_name().into_string().unwrap()).collect();
    names.sort();
    names
}

fn stderr(output: &Output) -> String {
    String::from_utf8(output.stderr.clone()).unwrap()
}

#[test]
fn non_database_input_is_identified() {
    let scene = Scene::new();
    let gzip = [&[0x1f, 0x8b, 8, 0][..], &[7; 5000]].concat();
    for (bytes, want) in [
        (&b""[..], "bad.db: the file is empty"),
        (b"once upon a time\n", "looks like a text file"),
        (&gzip, "unpacking bad.db: "),
        (&[0; 9000], "not a bbolt database"),
    ] {
        for output in [
            scene.restore(bytes, &[]),
            scene.restore(bytes, &["--skip-hash-check"]),
            scene.run(&["status", "bad.db"], bytes),
            scene.run(&["hashkv", "bad.db"], bytes),
        ] {
            assert_eq!(output.status.code(), Some(3), "{}", stderr(&output));
            assert!(stderr(&output).contains(want), "{}", stderr(&output));
            assert!(stderr(&output).contains("what to do: "), "{}", stderr(&output));
        }
        scene.check_untouched(want);
    }
}

#[test]
fn rejects_file_truncated_at_any_offset() {
    let scene = Scene::new();
    let whole = a_database();
    // The last page lists free pages and holds no content.
    let content = whole.len() - PAGE;
    for length in (1..content).step_by(PAGE / 4 + 1) {
        let bytes = &whole[..length];
        let output = scene.restore(bytes, &["--skip-hash-check"]);
        assert_eq!(output.status.code(), Some(3), "{length}: {}", stderr(&output));
        assert!(stderr(&output).contains(" at offset "), "{length}: {}", stderr(&output));
        scene.check_untouched(&format!("cut after {length}"));
        let output = scene.run(&["status", "bad.db"], bytes);
        assert_eq!(output.status.code(), Some(3), "{length}: {}", stderr(&output));
    }
    // A file without a checksum may be a copied database. The user must confirm that with a flag.
    let output = scene.restore(&whole, &[]);
    assert_eq!(output.status.code(), Some(3));
    assert!(stderr(&output).contains("has no SHA-256 checksum"), "{}", stderr(&output));
    scene.check_untouched("no digest");
    let output = scene.restore(&whole[..content], &["--skip-hash-check"]);
    assert_eq!(output.status.code(), Some(0), "{}", stderr(&output));
    let stdout = String::from_utf8(output.stdout).unwrap();
    assert!(stdout.contains("no data loss"), "{stdout}");
}

/// A leaf in the middle of the records.
fn a_leaf(whole: &[u8]) -> usize {
    let is_leaf = |page: &usize| whole[page * PAGE + 8] == 2;
    let leaves: Vec<usize> = (2..whole.len() / PAGE).filter(is_leaf).collect();
    leaves[leaves.len() / 2] * PAGE
}

#[test]
fn corrupt_page_is_reported_and_never_restored() {
    let scene = Scene::new();
    let mut bytes = a_database();
    let at = a_leaf(&bytes);
    bytes[at + 8] = 4;
    let page = format!("page {} at offset {at}", at / PAGE);
    for output in [
        scene.restore(&bytes, &["--skip-hash-check"]),
        scene.run(&["status", "bad.db"], &bytes),
        scene.run(&["hashkv", "bad.db"], &bytes),
    ] {
        assert_eq!(output.status.code(), Some(3), "{}", stderr(&output));
        let stdout = String::from_utf8_lossy(&output.stdout).into_owned();
        assert!(format!("{stdout}{}", stderr(&output)).contains(&page), "{output:?}");
        scene.check_untouched("a damaged page");
    }
}

#[test]
fn a_snapshot_is_restored_only_with_the_right_digest() {
    let scene = Scene::new();
    let mut bytes = a_database();
    bytes.extend([7; 32]);
    let output = scene.restore(&bytes, &[]);
    assert_eq!(output.status.code(), Some(3), "{}", stderr(&output));
    scene.check_untouched("a wrong digest");
    // The error reports the correct checksum.
    let told = stderr(&output);
    let (_, right) = told.split_once("computed SHA-256 is ").unwrap();
    let digits = &right.as_bytes()[..64];
    let text = |pair: &[u8]| String::from_utf8(pair.to_vec()).unwrap();
    let digest = digits.chunks(2).map(|pair| u8::from_str_radix(&text(pair), 16).unwrap());
    let data = bytes.len() - 32;
    bytes.truncate(data);
    bytes.extend(digest);
    // Only the checksum detects a changed value.
    let value = bytes.windows(8).position(|window| window == [b'v'; 8]).unwrap();
    bytes[value] ^= 1;
    let output = scene.restore(&bytes, &[]);
    assert_eq!(output.status.code(), Some(3), "{}", stderr(&output));
    scene.check_untouched("a changed value");
    bytes[value] ^= 1;
    let output = scene.restore(&bytes, &[]);
    assert_eq!(output.status.code(), Some(0), "{}", stderr(&output));
}

#[test]
fn reports_snapshot_truncated_within_digest() {
    let scene = Scene::new();
    let whole = a_database();
    for more in [1, 16, 31] {
        let bytes = [&whole[..], &Sha256::digest(&whole)[..more]].concat();
        let output = scene.run(&["status", "bad.db"], &bytes);
        assert_eq!(output.status.code(), Some(3), "{more}: {}", stderr(&output));
        assert!(stderr(&output).contains("the file is truncated"), "{more}: {}", stderr(&output));
        assert!(stderr(&output).contains("do not rely on this one"), "{}", stderr(&output));
        let stdout = String::from_utf8(output.stdout).unwrap();
        assert!(stdout.contains("truncated snapshot or db file"), "{stdout}");
        let output = scene.run(&["hashkv", "bad.db"], &bytes);
        assert_eq!(output.status.code(), Some(0), "{}", stderr(&output));
        assert!(stderr(&output).contains("warning: bad.db: the file is truncated"), "{more}");
    }
    for args in [["status", "bad.db"], ["hashkv", "bad.db"]] {
        let output = scene.run(&args, &whole);
        assert_eq!((output.status.code(), stderr(&output)), (Some(0), String::new()));
    }
}

#[test]
fn bytes_around_a_snapshot_are_counted_and_not_called_truncation() {
    let scene = Scene::new();
    let database = a_database();
    let snapshot = [&database[..], &Sha256::digest(&database)[..]].concat();
    let cut = format!("head -c {} bad.db", snapshot.len());
    // Padding to whole pages leaves a valid db file, which `status` accepts with a warning.
    for (extra, code) in
        [(&b"done\n"[..], 3), (b"\r\n", 3), (&snapshot, 3), (&[0; PAGE - 32], 0), (&[0; PAGE], 0)]
    {
        let bytes = [&snapshot[..], extra].concat();
        let status = scene.run(&["status", "bad.db"], &bytes);
        for (output, code) in [(status, code), (scene.restore(&bytes, &[]), 3)] {
            let message = stderr(&output);
            assert_eq!(output.status.code(), Some(code), "{message}");
            assert!(message.contains(&format!("{} extra bytes", extra.len())), "{message}");
            assert!(message.contains(&cut) && !message.contains("truncated"), "{message}");
        }
    }
    let output = scene.run(&["status", "bad.db"], &[&b"Welcome\n"[..], &snapshot].concat());
    let message = stderr(&output);
    assert_eq!(output.status.code(), Some(3), "{message}");
    assert!(message.contains("8 bytes of text") && message.contains("tail -c +9"), "{message}");
    let output = scene.run(&["status", "bad.db"], &[&database[..], &[0; 544]].concat());
    assert_eq!(output.status.code(), Some(3));
    assert!(stderr(&output).contains("unexpected file size: 544 bytes"), "{}", stderr(&output));
}

#[test]
fn external_wal_is_reported_as_unchecked() {
    let scene = Scene::new();
    let database = scene.dir.path().join("data/member/snap/db");
    fs::write(database, a_database()).unwrap();
    for named in ["--wal-dir=data/member/wal", "--wal-dir=nowhere"] {
        let output = scene.run(&["status", "data", named], b"");
        assert_eq!(output.status.code(), Some(6), "{}", stderr(&output));
    }
    // Test both an empty and a missing WAL directory.
    for is_there in [true, false] {
        if !is_there {
            fs::remove_dir(scene.dir.path().join("data/member/wal")).unwrap();
        }
        let output = scene.run(&["status", "data"], b"");
        assert_eq!(output.status.code(), Some(0), "{}", stderr(&output));
        let stdout = String::from_utf8(output.stdout).unwrap();
        let wal = stdout.lines().find(|line| line.starts_with("WAL ")).expect(&stdout);
        assert!(wal.contains("not found") && wal.contains("--wal-dir"), "{stdout}");
        let output = scene.run(&["status", "data", "-w=json"], b"");
        let stdout = String::from_utf8(output.stdout).unwrap();
        for field in ["walSegments", "walTerm", "walCommit", "walBeyond"] {
            assert!(stdout.contains(&format!("\"{field}\":null")), "{field}: {stdout}");
        }
    }
}

#[test]
fn a_database_that_is_locked_is_not_read() {
    let scene = Scene::new();
    let read = |command| scene.run(&[command, "data/member/snap/db"], b"");
    let database = scene.dir.path().join("data/member/snap/db");
    fs::write(&database, a_database()).unwrap();
    let held = fs::File::open(&database).unwrap();
    held.lock().unwrap();
    for command in ["status", "hashkv"] {
        let output = read(command);
        assert_eq!(output.status.code(), Some(4), "{}", stderr(&output));
        assert!(stderr(&output).contains("locked by a running process"), "{}", stderr(&output));
        assert!(stderr(&output).contains("rekindle save"), "{}", stderr(&output));
    }
    held.unlock().unwrap();
    for command in ["status", "hashkv"] {
        assert_eq!(read(command).status.code(), Some(0));
    }
}

#[test]
fn bit_flip_is_detected_or_harmless() {
    let whole = a_database();
    let mut refused = 0;
    for at in (0..whole.len()).step_by(331) {
        let scene = Scene::new();
        let mut bytes = whole.clone();
        bytes[at] ^= 1 << (at % 8);
        let output = scene.restore(&bytes, &["--skip-hash-check"]);
        match output.status.code() {
            Some(0) => {
                assert_ne!(names(&scene.dir.path().join("data/member/wal")), [""; 0], "{at}");
            }
            Some(3) => {
                refused += 1;
                scene.check_untouched(&format!("bit turned at {at}"));
            }
            code => panic!("{at}: {code:?} {}", stderr(&output)),
        }
    }
    assert!(refused > 0, "no bit mattered");
}

#[test]
fn rejects_invalid_capture_flags() {
    let spool = tempfile::tempdir().unwrap();
    let archive = spool.path().join("none").display().to_string();
    for (flag, value, want) in [
        ("--flush-interval", "500ms", "got 0.5 s, the minimum is 1 s"),
        ("--base-interval", "30s", "got 30 s, the minimum is 60 s"),
        ("--journal", "5KiB", "got 5120 bytes, the minimum is 16MiB"),
        ("--hash-check-interval", "x", "invalid duration"),
    ] {
        let mut command = bare();
        command.args(["capture", "--archive", &archive, flag, value]);
        let output = command.output().unwrap();
        let told = String::from_utf8_lossy(&output.stderr);
        assert_eq!(output.status.code(), Some(2), "{told}");
        assert!(told.contains(flag) && told.contains(want), "{told}");
    }
}

/// The journal would be stored as plaintext inside an encrypted archive, and be included in every
/// copy of it.
#[test]
fn a_spool_within_the_archive_is_refused() {
    let archive = tempfile::tempdir().unwrap();
    fs::write(archive.path().join("archive.json"), "{}").unwrap();
    let mut command = bare();
    command.args(["capture", "--archive", ".", "--spool", "spool"]).current_dir(&archive);
    let output = command.output().unwrap();
    let told = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.code() == Some(2) && told.contains("unencrypted journal"), "{told}");
}

/// Symlinks are resolved before the spool is compared with the archive.
#[test]
fn rejects_spool_symlinked_into_archive() {
    let folder = tempfile::tempdir().unwrap();
    fs::create_dir(folder.path().join("archive")).unwrap();
    fs::write(folder.path().join("archive/archive.json"), "{}").unwrap();
    std::os::unix::fs::symlink("archive", folder.path().join("link")).unwrap();
    for (archive, spool) in [("archive", "link/spool"), ("link", "archive/spool")] {
        let mut command = bare();
        command.args(["capture", "--archive", archive, "--spool", spool]).current_dir(&folder);
        let output = command.output().unwrap();
        let told = String::from_utf8_lossy(&output.stderr);
        assert!(output.status.code() == Some(2) && told.contains("unencrypted journal"), "{told}");
    }
}

/// A name that cannot be an archive is refused with advice that can be followed, and no file is
/// written.
#[test]
fn invalid_archive_names_get_distinct_errors() {
    let directory = tempfile::tempdir().unwrap();
    let run = |args: &[&str]| {
        let mut command = bare();
        command.current_dir(directory.path());
        let output = command.args(args).output().unwrap();
        (output.status.code().unwrap(), String::from_utf8(output.stderr).unwrap())
    };
    for archive in ["one", "other"] {
        let (code, told) = run(&["archive", "init", archive, "--unencrypted"]);
        assert_eq!(code, 0, "{told}");
    }
    let (code, told) = run(&["save", "one@latest", "--spool", "spool"]);
    assert!(code == 2 && told.contains("restore point of archive one"), "{code}: {told}");
    assert!(!directory.path().join("one@latest").exists());
    let (code, told) = run(&["archive", "repair", "one", "--from", "other"]);
    assert!(code == 4 && told.contains("are different archives"), "{code}: {told}");
    let (code, told) = run(&["archive", "copy", "one", "other"]);
    assert!(code == 4 && told.contains("other is a different archive"), "{code}: {told}");
    fs::create_dir(directory.path().join("one/timelines")).unwrap();
    fs::write(directory.path().join("one/timelines/x"), "").unwrap();
    fs::remove_file(directory.path().join("one/archive.json")).unwrap();
    let (code, told) = run(&["archive", "list", "one"]);
    assert!(code == 6 && told.contains("archive.json is missing"), "{code}: {told}");
}

/// With `rekindle ... 2>&1 | head`, the command runs to completion and keeps its exit code.
#[test]
fn closed_output_pipe_does_not_abort_command() {
    let (out, reader) = std::os::unix::net::UnixStream::pair().unwrap();
    drop(reader);
    let out = || Stdio::from(std::os::fd::OwnedFd::from(out.try_clone().unwrap()));
    for words in [&["status", "/nowhere"][..], &["no-such-command"], &["--help"]] {
        let mut command = bare();
        let status = command.args(words).stdout(out()).stderr(out()).status().unwrap();
        assert_ne!(status.code(), Some(101), "{words:?} panics");
    }
}

/// The database with its SHA-256 appended, as in a snapshot.
fn a_snapshot() -> Vec<u8> {
    let database = a_database();
    [&database[..], &Sha256::digest(&database)[..]].concat()
}

fn a_zip(entries: &[(&str, &[u8])]) -> Vec<u8> {
    let mut zip = zip::ZipWriter::new(std::io::Cursor::new(Vec::new()));
    for (name, bytes) in entries {
        zip.start_file(*name, zip::write::SimpleFileOptions::default()).unwrap();
        zip.write_all(bytes).unwrap();
    }
    zip.finish().unwrap().into_inner()
}

impl Scene {
    /// Runs a command line with a spool, and checks its exit code.
    #[track_caller]
    fn check_exit(&self, code: i32, line: &str, bytes: &[u8]) -> Output {
        let args: Vec<_> = line.split(' ').chain(["--spool=spool"]).collect();
        let output = self.run(&args, bytes);
        assert_eq!(output.status.code(), Some(code), "{line}: {}", stderr(&output));
        output
    }

    fn init_archive(&self) {
        assert!(self.run(&["archive", "init", "--unencrypted", "archive"], b"").status.success());
    }
}

#[test]
fn a_missing_hash_fails_every_check_of_it() {
    let scene = Scene::new();
    scene.init_archive();
    let (database, snapshot) = (a_database(), a_snapshot());
    for bytes in [&database, &a_zip(&[("db", &database)])] {
        scene.check_exit(0, "status bad.db", bytes);
        let status = scene.check_exit(3, "status bad.db --verify-hash -w=json", bytes);
        let status: Value = serde_json::from_slice(&status.stdout).unwrap();
        assert_eq!((&status["sound"], &status["sha256Compared"]), (&false.into(), &false.into()));
        for line in ["drill bad.db", "archive import bad.db archive"] {
            scene.check_exit(3, line, bytes);
        }
    }
    for line in ["drill bad.db", "archive import bad.db archive"] {
        scene.check_exit(0, &format!("{line} --skip-hash-check"), &database);
    }
    scene.check_exit(0, "status bad.db --verify-hash", &snapshot);
    scene.check_exit(0, "drill bad.db", &snapshot);

    fs::write(scene.dir.path().join("data/member/snap/db"), &database).unwrap();
    scene.check_exit(2, "status data --verify-hash", b"");
    // The full snapshot of an etcdbrctl backup.
    let backup = scene.dir.path().join("brctl/v2");
    fs::create_dir_all(&backup).unwrap();
    fs::write(backup.join("Full-00000000-00000199-1700000000"), &database).unwrap();
    for line in ["status brctl --verify-hash", "drill brctl", "archive import brctl archive"] {
        scene.check_exit(3, line, b"");
    }
    scene.check_exit(0, "drill brctl --skip-hash-check", b"");
}

#[test]
fn a_bundle_with_several_snapshots_requires_a_choice() {
    let scene = Scene::new();
    scene.init_archive();
    let snapshot = a_snapshot();
    let bundle = a_zip(&[("a.db", &snapshot), ("b@1.db", &snapshot)]);
    for (line, refusal) in [
        ("status SOURCE --verify-hash", 4),
        ("hashkv SOURCE", 4),
        ("keys SOURCE", 4),
        ("get SOURCE k", 4),
        ("diff SOURCE SOURCE", 4),
        ("drill SOURCE", 4),
        ("restore SOURCE --data-dir=restored --allow-live-peers", 4),
        // An import skips what it cannot use, and reports that at the end.
        ("archive import SOURCE archive", 3),
    ] {
        scene.check_exit(refusal, &line.replace("SOURCE", "bad.db"), &bundle);
        let output = scene.check_exit(0, &line.replace("SOURCE", "bad.db#b@1.db"), &bundle);
        assert!(stderr(&output).contains("b@1.db"), "{line}: {}", stderr(&output));
    }
    scene.check_exit(6, "status bad.db#c.db", &bundle);
    scene.check_exit(2, "status bad.db#a.db", &snapshot);

    // The complete snapshot is preferred, although a longer db file comes first.
    let longer = [a_database(), vec![0; 4 * PAGE]].concat();
    let bundle = a_zip(&[("member/snap/db", &longer), ("snapshot.db", &snapshot)]);
    let status = scene.check_exit(0, "status bad.db --verify-hash -w=json", &bundle);
    assert_eq!(serde_json::from_slice::<Value>(&status.stdout).unwrap()["entry"], "snapshot.db");
}

#[test]
fn a_failure_in_json_has_a_kind_and_a_suggestion_that_runs() {
    let directory = tempfile::tempdir().unwrap();
    let snapshot = directory.path().join("a snapshot.db");
    fs::write(&snapshot, a_snapshot()).unwrap();
    let mut get = rekindle(["get", "-w=json"]);
    get.arg(&snapshot).arg("no-such-key");
    let printed = exits(6, get);
    let mut lines = printed.stderr.lines();
    let failure: Value = lines.find_map(|line| serde_json::from_str(line).ok()).unwrap();
    assert_eq!((&failure["code"], &failure["kind"]), (&6.into(), &"NotFound".into()), "{failure}");
    assert!(lines.next().is_some_and(|line| line.starts_with("error: ")), "{}", printed.stderr);
    let argv: Vec<String> =
        serde_json::from_value(failure["suggestions"][0]["argv"].clone()).unwrap();
    assert_eq!(argv, ["rekindle", "keys", snapshot.to_str().unwrap()]);
    assert_ne!(done(rekindle(&argv[1..])), "");
}
