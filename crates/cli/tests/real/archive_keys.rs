//! Archive keys on the command line: recipients from files, and private keys from the environment.

use crate::harness::rekindle;
use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::PathBuf;
use std::process::Output;
use tempfile::TempDir;

/// Part of the warning about an archive with a single recipient.
const ONE_RECIPIENT: &str = "only one private key";

/// A directory to work in.
struct Desk(TempDir);

impl Desk {
    fn new() -> Self {
        Self(tempfile::tempdir().unwrap())
    }

    fn path(&self, name: &str) -> PathBuf {
        self.0.path().join(name)
    }

    fn rekindle(&self, args: &[&str], env: &[(&str, &str)]) -> Output {
        rekindle(args).current_dir(self.0.path()).envs(env.iter().copied()).output().unwrap()
    }

    /// Runs `rekindle`, asserts the exit code, and returns its stdout and stderr.
    #[track_caller]
    fn run(&self, code: i32, args: &[&str], env: &[(&str, &str)]) -> (String, String) {
        let Output { status, stdout, stderr } = self.rekindle(args, env);
        let [stdout, stderr] = [stdout, stderr].map(|text| String::from_utf8(text).unwrap());
        assert_eq!(status.code(), Some(code), "{args:?}: {stdout}{stderr}");
        assert!(!format!("{stdout}{stderr}").contains("AGE-SECRET"), "a secret was shown");
        (stdout, stderr)
    }

    /// Generates an identity file with this name, and returns its public key.
    fn owner(&self, name: &str) -> String {
        let archive = format!("{name}-archive");
        self.run(0, &["archive", "init", &archive, "--generate-keys", name], &[]);
        let text = fs::read_to_string(self.path(name)).unwrap();
        let public = text.split_whitespace().find(|word| word.starts_with("age1"));
        public.unwrap().to_owned()
    }
}

#[test]
fn recipients_are_read_from_file_and_listed() {
    let desk = Desk::new();
    let (one, other) = (desk.owner("one.txt"), desk.owner("other.txt"));
    let list = format!("# who may read\n{one}\n\n{other}\n{one}\n");
    fs::write(desk.path("owners"), list).unwrap();
    let (told, warned) = desk.run(0, &["archive", "init", "a", "--recipients-file", "owners"], &[]);
    assert!(told.contains(&one) && told.contains(&other), "{told}");
    assert!(!warned.contains(ONE_RECIPIENT), "{warned}");
    let listed = desk.run(0, &["archive", "list", "a", "-w=json"], &[]).0;
    assert!(listed.contains("\"encrypted\":true"), "{listed}");

    fs::write(desk.path("one-owner"), &one).unwrap();
    let (_, warned) = desk.run(0, &["archive", "init", "b", "--recipients-file", "one-owner"], &[]);
    assert!(warned.contains(ONE_RECIPIENT), "{warned}");
    fs::write(desk.path("bad"), "age1nonsense\n").unwrap();
    let (_, told) = desk.run(2, &["archive", "init", "c", "--recipients-file", "bad"], &[]);
    assert!(told.contains("bad"), "{told}");
    assert!(!desk.path("c").exists(), "nothing was made");
    desk.run(2, &["archive", "init", "c"], &[]);
    desk.run(2, &["archive", "init", "c", "--unencrypted", "--recipient", &one], &[]);
}

/// A generated identity file is readable only by its owner, and never overwrites another.
#[test]
fn generated_identity_is_private() {
    let desk = Desk::new();
    desk.owner("one.txt");
    let mode = fs::metadata(desk.path("one.txt")).unwrap().permissions().mode();
    assert_eq!(mode & 0o777, 0o600);
    let before = fs::read(desk.path("one.txt")).unwrap();
    let again = ["archive", "init", "again", "--generate-keys", "one.txt"];
    let (_, told) = desk.run(4, &again, &[]);
    assert!(told.contains("one.txt"), "{told}");
    assert_eq!(fs::read(desk.path("one.txt")).unwrap(), before);
}

#[test]
fn identities_come_from_the_environment() {
    let desk = Desk::new();
    let (one, other) = (desk.owner("one.txt"), desk.owner("other.txt"));
    desk.run(0, &["archive", "init", "a", "--recipient", &one], &[]);
    let add = ["archive", "rekey", "a", "--add", &other, "--yes"];
    let (_, told) = desk.run(2, &add, &[]);
    assert!(told.contains("REKINDLE_IDENTITY"), "{told}");
    let (_, told) = desk.run(4, &add, &[("REKINDLE_IDENTITY", "other.txt")]);
    assert!(told.contains("none of the private keys"), "{told}");
    // The first identity does not match any recipient of the archive.
    let both = [("REKINDLE_IDENTITY", "other.txt:one.txt")];
    let (plan, warned) = desk.run(0, &[&add[..4], &[&other, "--dry-run"]].concat(), &both);
    assert!(plan.contains("Key change plan") && !warned.contains(ONE_RECIPIENT), "{plan}");
    let (_, told) = desk.run(4, &["archive", "rekey", "a", "--add", &other], &both);
    assert!(told.contains("--yes"), "{told}");
    let (added, _) = desk.run(0, &add, &both);
    assert!(added.contains("the same key (generation 1)"), "{added}");
    // The added identity can now decrypt the archive too.
    let remove = ["archive", "rekey", "a", "--remove", &one, "--yes", "--identity", "other.txt"];
    let (told, warned) = desk.run(0, &remove, &[]);
    assert!(told.contains("can still decrypt") && told.contains("a new key"), "{told}");
    assert!(warned.contains(ONE_RECIPIENT), "{warned}");
    fs::set_permissions(desk.path("one.txt"), fs::Permissions::from_mode(0o644)).unwrap();
    let (_, told) = desk.run(4, &add, &[("REKINDLE_IDENTITY", "one.txt")]);
    assert!(told.contains("one.txt"), "{told}");
}

/// A flipped bit in the newest public keys does not prevent the repair of the archive.
#[test]
fn public_keys_are_repaired_from_copy() {
    let desk = Desk::new();
    let (one, other) = (desk.owner("one.txt"), desk.owner("other.txt"));
    let identity = [("REKINDLE_IDENTITY", "one.txt")];
    let owners = ["--recipient", &one, "--recipient", &other];
    desk.run(0, &[&["archive", "init", "a"], &owners[..]].concat(), &[]);
    desk.run(0, &["archive", "rekey", "a", "--remove", &other, "--yes"], &identity);
    desk.run(0, &["archive", "copy", "a", "b"], &identity);
    fs::remove_dir_all(desk.path("a/copies")).unwrap();
    let file = desk.path("a/keys").join(format!("{:020}.json", 2));
    let whole = fs::read(&file).unwrap();
    let text = String::from_utf8(whole.clone()).unwrap();
    for damaged in [None, Some(text.replace("age1", "age2"))] {
        fs::remove_file(&file).unwrap();
        if let Some(text) = damaged {
            fs::write(&file, text).unwrap();
            let (_, told) = desk.run(3, &["archive", "verify", "a"], &identity);
            assert!(told.contains("rekindle archive repair"), "{told}");
        }
        let (_, told) = desk.run(0, &["archive", "repair", "a", "--from", "b"], &identity);
        assert!(told.contains("public key file"), "{told}");
        assert_eq!(fs::read(&file).unwrap(), whole);
    }
}

/// An archive without its encrypted keys can still be opened for a repair.
#[test]
fn missing_encrypted_keys_are_repaired_from_copy() {
    let desk = Desk::new();
    let (one, identity) = (desk.owner("one.txt"), [("REKINDLE_IDENTITY", "one.txt")]);
    desk.run(0, &["archive", "init", "a", "--recipient", &one], &[]);
    desk.run(0, &["archive", "copy", "a", "b"], &identity);
    fs::remove_dir_all(desk.path("a/keys")).unwrap();
    let (_, told) = desk.run(3, &["archive", "verify", "a"], &identity);
    assert!(told.contains("rekindle archive repair"), "{told}");
    desk.run(0, &["archive", "repair", "a", "--from", "b"], &identity);
    let (_, told) = desk.run(6, &["archive", "verify", "a"], &identity);
    assert!(told.contains("no restore point"), "it opens, and is empty: {told}");
}
